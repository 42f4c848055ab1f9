//! Sharding: the number of shards, the placement of their replicas, and key ownership.
//!
//! One [`ShardMap`], stored in the first shard, holds all three. Only that shard's leader, the
//! coordinator, changes it ([`coordinator`], [`plan`]): on admin commands, and when nodes join, leave
//! or fill up. It relies on each node's status report ([`node_status`]). All nodes reconcile with the
//! map: they start and stop replicas ([`local_replicas`]), and each shard's leader changes its membership
//! ([`membership`]), sets its share of memory ([`memory`]) and migrates keys
//! ([`crate::background::migration`]). The next leader therefore repeats any interrupted step.
//! Cluster-wide snapshots and flushes are also recorded in the map ([`operation`]).

mod advice;
mod auto_sharding;
mod backup;
#[cfg(test)]
mod capacity_tests;
mod continuous_backup;
mod coordinator;
mod copies;
mod cross_slot;
mod database_sharding;
mod debounce;
mod event_log;
mod growth;
mod health;
mod key_groups;
mod keyspace;
mod layout_report;
mod local_replicas;
mod lost_shards;
mod membership;
mod memory;
#[cfg(test)]
mod model_tests;
mod node_removal;
pub mod node_status;
mod operation;
mod plan;
mod progress;
mod quotas;
mod reshard;
mod safe_to_stop;
mod topology;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::cluster::Reply;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{ShardMap, ShardedDatabases};
use cairn_raft::runtime::Instant;
use cairn_replica::recovery::Member;
use cairn_replica::replica::node_memory::SharedLedger;
use cairn_replica::replica::{Replica, ReplicaConfig};
use cairn_transport::SharedTransport;
use futures_util::future::{BoxFuture, join, join3, select};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::routing::Shards;
use crate::routing::router::Router;
pub use advice::Advice;
pub use backup::{ShardBackup, ShardedBackup};
pub use continuous_backup::{BackupStatus, messages as backup_messages};
pub use coordinator::{ADMIN_TIMEOUT, AdminCommand};
pub use event_log::PendingEvent;
pub use layout_report::UnhealthyShards;
pub use local_replicas::ReplicaHost;
use node_status::{NodeStatus, NodeStatuses};
pub use operation::FUNCTIONS_CHANGED;
pub use plan::shard_count;

/// Builds the configuration of a replica of any shard but the first. The argument is true for the
/// group's initial member.
pub type ReplicaConfigFactory = Box<dyn Fn(bool) -> ReplicaConfig + Send + Sync>;

/// Called for each replica that this node starts, before clients can reach it.
pub type OnReplicaStart = Box<dyn Fn(&Arc<Replica>) + Send + Sync>;

/// Spawns a replica's background tasks, which run while this node hosts it.
pub type SpawnReplicaTasks = Box<dyn Fn(Arc<Router>, &mut JoinSet<()>) + Send + Sync>;

/// Called when this node drops a replica, and so stops seeing that shard's changes.
pub type OnReplicaDrop = Box<dyn Fn() + Send + Sync>;

/// Transfers leadership of the first shard. Yields false if no node took over.
pub type Switchover = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// A node's settings for sharding.
#[derive(Default)]
pub struct Settings {
    /// The node's capacity (`--memory`).
    pub capacity_bytes: u64,
    /// Client host and port of a standalone node.
    pub address: (String, u16),
    /// The node's failure domain (`--zone`).
    pub zone: String,
    /// `--prefer-follower`.
    pub prefers_follower: bool,
    /// The address advertised to Redis Cluster clients. See [`NodeStatus::direct`].
    pub direct: String,
    /// The address advertised to Redis Sentinel clients.
    pub sentinel: String,
    /// The default replication factor.
    pub replicas: u16,
    /// The initial number of shards; 1 leaves the data unsharded.
    pub shards: usize,
    /// The number of shards follows the data (`--shards auto`).
    pub auto_shards: bool,
    /// The node has founded a cluster, without `--shards`.
    pub founds_auto: bool,
    /// The replication factor of data that is sharded automatically.
    pub auto_replicas: u16,
    /// The databases to divide by slot when the data is first sharded.
    pub sharded_databases: ShardedDatabases,
    /// Shards whose members have left the cluster are replaced with empty ones.
    pub discards_lost_shards: bool,
    /// Keys that are used together become groups.
    pub learns_key_groups: bool,
    /// The node started without data.
    pub is_new: bool,
    /// Whether `requirepass` is currently set.
    pub has_password: AtomicBool,
}

/// Manages this node's shards according to the map.
pub struct ShardManager {
    host: Arc<dyn ReplicaHost>,
    shards: Shards,
    settings: Settings,
    /// The peer transport and this node's identity; `None` on a standalone node.
    peers: Option<(SharedTransport, Member)>,
    configure: ReplicaConfigFactory,
    on_replica_start: OnReplicaStart,
    spawn_replica_tasks: SpawnReplicaTasks,
    on_replica_drop: OnReplicaDrop,
    statuses: NodeStatuses,
    memory: Arc<SharedLedger>,
    health: health::Health,
    backup_reports: Mutex<continuous_backup::Reports>,
    /// Transfers leadership of the first shard, and handles this node's clients meanwhile.
    switchover: OnceLock<Switchover>,
    /// The first shard's log index at which the map was last read.
    map_read_index: AtomicU64,
    /// See [`ShardManager::is_map_confirmed`].
    was_map_confirmed: AtomicBool,
    progress: Mutex<progress::Progress>,
    ttl_samples: Mutex<keyspace::TtlSamples>,
    /// When each command was last seen in a form that sharding a database rejects.
    cross_slot: Mutex<BTreeMap<(u64, &'static str), Instant>>,
    /// The background tasks of each replica.
    tasks: Mutex<BTreeMap<ShardId, JoinSet<()>>>,
    /// Serializes changes of the map.
    map_lock: tokio::sync::Mutex<()>,
    /// Held during a cluster-wide operation. Acquired before `map_lock`.
    operation_lock: tokio::sync::Mutex<()>,
    debouncer: Mutex<debounce::Debouncer>,
    same_owners: Mutex<plan::SameOwners>,
    /// When this node last saw the map start a replica move.
    move_started_at: Mutex<Option<Instant>>,
    stats: Arc<Stats>,
    stop: Notify,
}

impl fmt::Debug for ShardManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keeper").field("shards", &self.shards).finish_non_exhaustive()
    }
}

impl ShardManager {
    /// Creates the manager. Its management tasks start with [`ShardManager::run`].
    pub fn new(
        host: Arc<impl ReplicaHost + 'static>,
        shards: Shards,
        settings: Settings,
        peers: Option<(SharedTransport, Member)>,
        configure: ReplicaConfigFactory,
        (on_replica_start, spawn_replica_tasks, on_replica_drop): (
            OnReplicaStart,
            SpawnReplicaTasks,
            OnReplicaDrop,
        ),
        stats: Arc<Stats>,
    ) -> Arc<ShardManager> {
        let (statuses, map_read_index, tasks, map_lock, operation_lock, debouncer, stop) =
            Default::default();
        Arc::new(ShardManager {
            memory: SharedLedger::new(settings.capacity_bytes),
            host,
            shards,
            settings,
            peers,
            configure,
            on_replica_start,
            spawn_replica_tasks,
            on_replica_drop,
            statuses,
            health: health::Health::default(),
            backup_reports: Mutex::default(),
            switchover: OnceLock::new(),
            was_map_confirmed: AtomicBool::new(false),
            progress: Mutex::default(),
            ttl_samples: Mutex::default(),
            cross_slot: Mutex::default(),
            map_read_index,
            tasks,
            map_lock,
            operation_lock,
            debouncer,
            same_owners: Mutex::default(),
            move_started_at: Mutex::default(),
            stats,
            stop,
        })
    }

    /// Returns the executor's time, which a simulation can control.
    fn now(&self) -> Instant {
        self.shards.first().replica().executor().now()
    }

    async fn sleep(&self, duration: Duration) {
        self.shards.first().replica().executor().sleep(duration).await;
    }

    /// Sets the handler of [`AdminCommand::TransferLeadership`].
    pub fn set_switchover(&self, switchover: Switchover) {
        self.switchover.get_or_init(|| switchover);
    }

    async fn switch_over(&self) -> bool {
        match self.switchover.get() {
            Some(switchover) => switchover().await,
            None => self.shards.first().replica().transfer_leadership(None).await,
        }
    }

    /// Returns this node's status.
    pub fn node_status(&self) -> NodeStatus {
        let mut status = NodeStatus::of(&self.shards, &self.settings, self.healthy_shards());
        for (shard, led) in &mut status.leads {
            led.mean_ttls_ms =
                self.ttl_samples.lock().means_ms.get(shard).cloned().unwrap_or_default();
        }
        NodeStatus {
            capacity_bytes: self.memory_bytes(),
            cross_slot: self.local_cross_slot_commands(),
            proposals: self.shards.proposals(),
            ..status
        }
    }

    /// Records whether this node has a `requirepass`, for its status reports.
    pub fn set_has_password(&self, has_password: bool) {
        self.settings.has_password.store(has_password, Ordering::Relaxed);
    }

    /// Polls all nodes and returns one with `requirepass` set, if any.
    pub async fn node_with_password(&self) -> Option<NodeId> {
        self.refresh_statuses().await;
        self.statuses
            .all()
            .into_iter()
            .find(|(_, (_, status))| status.has_password)
            .map(|(node, _)| node)
    }

    /// Returns this node's status as a reply to a peer.
    pub fn status_reply(&self) -> Reply {
        node_status::answer(&self.node_status())
    }

    /// Returns the number of log entries replayed for all shards but the first.
    pub fn replayed_entries(&self) -> u64 {
        self.host.replayed_entries()
    }

    /// Returns the committed shard map, or `None` while the data is unsharded.
    pub fn map(&self) -> Option<ShardMap> {
        self.shards.is_sharded().then(|| self.shards.table().map.clone())
    }

    /// Whether this node is the coordinator: the first shard's leader.
    fn is_coordinator(&self) -> bool {
        let first = self.shards.first().replica();
        first.leads() && first.is_in_term()
    }

    /// Polls the status of all nodes. A standalone node starts only once it is sharded.
    async fn poll_statuses(&self) {
        if self.peers.is_none() {
            self.shards.wait_until_sharded().await;
        }
        loop {
            self.refresh_statuses().await;
            self.record_survey();
            self.sample_progress();
            self.sample_ttls();
            tokio::select! {
                biased;
                () = self.shards.wait_until_sharded() => self.sleep(self.status_interval()).await,
                () = self.sleep(UNSHARDED_STATUS_INTERVAL) => {}
            }
        }
    }

    /// Only the coordinator waits for reports, so the other nodes of a large cluster poll less often.
    fn status_interval(&self) -> Duration {
        if self.is_coordinator() {
            self.move_interval(STATUS_INTERVAL)
        } else {
            self.scaled_interval(STATUS_INTERVAL)
        }
    }

    /// Shortens the interval of a poll that the phases of a replica move wait for.
    fn move_interval(&self, idle: Duration) -> Duration {
        let started_at = *self.move_started_at.lock();
        match started_at.is_some_and(|at| self.now() - at < MOVE_POLL_WINDOW) {
            true => self.scaled_interval(MOVE_POLL_INTERVAL).min(idle),
            false => idle,
        }
    }

    /// Extends the interval of a message to all nodes, which keeps its cost per node constant.
    fn scaled_interval(&self, interval: Duration) -> Duration {
        let nodes = self.shards.first().replica().members().len() as u32;
        (interval * nodes / SMALL_CLUSTER_NODES).clamp(interval, SCALED_INTERVAL_MAX)
    }

    /// Requests the status of all nodes.
    pub async fn refresh_statuses(&self) {
        self.statuses.record(self.shards.node(), self.node_status(), self.now());
        if let Some((transport, _)) = &self.peers {
            let members = self.shards.first().replica().members();
            let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
            self.statuses.ask(transport, &nodes, self.now()).await;
        }
    }

    /// Runs all shard management tasks. Never returns.
    pub async fn run(&self) {
        let groups = join3(self.reconcile_groups(), self.share_memory(), self.share_quotas());
        let coordinating = join(
            join(self.run_coordinator(), self.resume_operations()),
            join3(
                self.advise_sharding(),
                self.learn_key_groups(),
                self.store_cross_slot_commands(),
            ),
        );
        join(join(self.reconcile_replicas(), self.poll_statuses()), join(groups, coordinating))
            .await;
    }
}

/// Interval between status polls.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between polls just after a replica move has started.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(30);
/// How long that interval applies. A slower move gains little from it, and may be stuck.
const MOVE_POLL_WINDOW: Duration = Duration::from_secs(2);
/// Messages to all nodes become less frequent in clusters larger than this.
const SMALL_CLUSTER_NODES: u32 = 6;
/// Well below the age at which a report is ignored.
const SCALED_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The poll interval with a single shard, when reports only convey client addresses.
const UNSHARDED_STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The thread that runs shard management.
pub struct ShardManagerThread {
    manager: Arc<ShardManager>,
    handle: JoinHandle<()>,
}

impl ShardManagerThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(manager: Arc<ShardManager>) -> std::io::Result<ShardManagerThread> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let kept = Arc::clone(&manager);
        let thread = cairn_host::threads::named("cairn-shards");
        let handle = thread.spawn(move || {
            runtime.block_on(select(pin!(kept.stop.notified()), pin!(kept.run())));
            // Aborts the replicas' background tasks.
            kept.tasks.lock().clear();
            runtime.shutdown_timeout(Duration::from_secs(1));
        })?;
        Ok(ShardManagerThread { manager, handle })
    }

    /// Stops the thread. The replicas keep running.
    pub fn stop(self) {
        self.manager.stop.notify_one();
        // The thread panics only if a task's cleanup does, which leaves nothing to stop.
        let _ = self.handle.join();
    }
}
