//! The data over several shards: how many there are, where their replicas lie, and which has which keys.
//!
//! All of that is one map ([`ShardMap`]), which the first shard keeps for all nodes. Its leader alone changes it
//! ([`steering`], [`plan`]): when an operator orders something, and when nodes come, go or fill up. It knows them by what
//! each node says of itself ([`standing`]). Everybody else does what the map says: nodes begin and end replicas
//! ([`hosting`]), who leads a shard takes in its members ([`tending`]), shares out the memory ([`memory`]), and
//! moves keys away that another is to have ([`crate::background::moving`]). So a step that was interrupted is
//! taken again by whoever comes next. Snapshots and flushes of all shards are recorded there too ([`operation`]).

mod backup;
mod health;
mod hosting;
mod layout;
mod memory;
#[cfg(test)]
mod model;
mod operation;
mod plan;
mod reach;
mod removal;
mod safety;
pub mod standing;
mod steering;
mod tending;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_protocol::cluster::Reply;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::ShardMap;
use futures_util::future::{BoxFuture, join, select};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::ops::metrics::Shard as Stats;
use crate::raft::runtime::Instant;
use crate::routing::Shards;
use crate::routing::router::Router;
use crate::shard::recovery::Member;
use crate::shard::replica::{Replica, ReplicaConfig};
use crate::transport::SharedTransport;
pub use backup::SpreadBackup;
pub use hosting::ReplicaHost;
pub use layout::Troubles;
use standing::{Standing, Standings};
pub use steering::{ORDER_WITHIN, Order};

/// With whom replicas of other shards than the first agree; for the one that begins its group, with itself.
pub type Configure = Box<dyn Fn(bool) -> ReplicaConfig + Send + Sync>;

/// Told of each replica that this node begins, before clients reach it.
pub type Adopt = Box<dyn Fn(&Arc<Replica>) + Send + Sync>;

/// What is done in the background for each replica, for as long as this node has it.
pub type Attend = Box<dyn Fn(Arc<Router>, &mut JoinSet<()>) + Send + Sync>;

/// Told when this node has no replica of some shard any more, and so does not hear what changes there.
pub type Lose = Box<dyn Fn() + Send + Sync>;

/// Has another node lead the first shard; false if none took over.
pub type Switchover = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// What a node is to its shards.
#[derive(Default)]
pub struct Settings {
    /// What it may hold (`--memory`).
    pub capacity_bytes: u64,
    /// Where clients reach a lone node: host and port.
    pub address: (String, u16),
    /// Where it stands: what fails together has the same zone (`--zone`).
    pub zone: String,
    /// Where clients of Redis Cluster reach it: see [`Standing::direct`].
    pub direct: String,
    /// The same for clients of Redis Sentinel.
    pub sentinel: String,
    /// How many replicas a shard is to have, where nobody has said otherwise.
    pub replicas: u16,
    /// How many shards a cluster begins with; 1 until somebody orders more.
    pub shards: usize,
    /// There were no data before this start: whatever is there by now came after it.
    pub is_new: bool,
    /// It has a `requirepass` at the moment.
    pub has_password: AtomicBool,
}

/// A node's part in what is said above.
pub struct Keeper {
    host: Arc<dyn ReplicaHost>,
    shards: Shards,
    settings: Settings,
    /// The way to the other nodes, and who this one is to them; None of a lone one.
    peers: Option<(SharedTransport, Member)>,
    configure: Configure,
    adopt: Adopt,
    attend: Attend,
    lose: Lose,
    standings: Standings,
    health: health::Health,
    /// Hands over the leadership of the first shard with regard for this node's clients.
    switchover: OnceLock<Switchover>,
    /// The entry of the first shard's log up to which its map was looked at.
    looked_upto: AtomicU64,
    /// What is done for each replica.
    tasks: Mutex<BTreeMap<ShardId, JoinSet<()>>>,
    /// Held by whoever changes the map.
    steering: tokio::sync::Mutex<()>,
    /// Held while an operation on all shards runs, and taken before `steering`.
    operating: tokio::sync::Mutex<()>,
    /// The nodes that are to get something, and since when.
    due: Mutex<BTreeMap<Option<NodeId>, Instant>>,
    stats: Arc<Stats>,
    stop: Notify,
}

impl fmt::Debug for Keeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keeper").field("shards", &self.shards).finish_non_exhaustive()
    }
}

impl Keeper {
    /// Of a node with that host. Nothing is done before [`Keeper::begin`].
    pub fn new(
        host: Arc<impl ReplicaHost + 'static>,
        shards: Shards,
        settings: Settings,
        peers: Option<(SharedTransport, Member)>,
        configure: Configure,
        (adopt, attend, lose): (Adopt, Attend, Lose),
        stats: Arc<Stats>,
    ) -> Arc<Keeper> {
        let (standings, looked_upto, tasks, steering, operating, due, stop) = Default::default();
        Arc::new(Keeper {
            host,
            shards,
            settings,
            peers,
            configure,
            adopt,
            attend,
            lose,
            standings,
            health: health::Health::default(),
            switchover: OnceLock::new(),
            looked_upto,
            tasks,
            steering,
            operating,
            due,
            stats,
            stop,
        })
    }

    /// The time comes from an executor, so that a simulation can replace it.
    fn now(&self) -> Instant {
        self.shards.first().replica().executor().now()
    }

    async fn rest(&self, duration: Duration) {
        self.shards.first().replica().executor().rest(duration).await;
    }

    /// Has [`Order::HandOver`] carried out by `switchover` from now on.
    pub fn hand_over_by(&self, switchover: Switchover) {
        self.switchover.get_or_init(|| switchover);
    }

    async fn switch_over(&self) -> bool {
        match self.switchover.get() {
            Some(switchover) => switchover().await,
            None => self.shards.first().replica().hand_over(None).await,
        }
    }

    /// How this node stands.
    pub fn standing(&self) -> Standing {
        Standing::of(&self.shards, &self.settings, self.healthy_shards())
    }

    /// Has this node's reports say whether it has a `requirepass`.
    pub fn note_password(&self, has_password: bool) {
        self.settings.has_password.store(has_password, Ordering::Relaxed);
    }

    /// Asks all nodes, and returns one that has a `requirepass`.
    pub async fn node_with_password(&self) -> Option<NodeId> {
        self.ask_all().await;
        self.standings
            .all()
            .into_iter()
            .find(|(_, (_, said))| said.has_password)
            .map(|(node, _)| node)
    }

    /// This node's standing, for a node that asks.
    pub fn tell_standing(&self) -> Reply {
        standing::answer(&self.standing())
    }

    /// Keys of each database in all shards, and those of them with a deadline, as their leaders last reported them.
    pub fn keys(&self) -> Vec<(u64, u64)> {
        let mut all = vec![(0, 0); cairn_store::Db::CLASSIC as usize];
        let shards = self.shards.table();
        for shard in shards.ways().map(crate::routing::Way::shard) {
            let Some((_, led)) = self.standings.last_led(shard) else { continue };
            for (sum, (keys, expires)) in all.iter_mut().zip(led.keys) {
                *sum = (sum.0 + keys, sum.1 + expires);
            }
        }
        all
    }

    /// Log entries that this node has replayed for other shards than the first.
    pub fn replayed_entries(&self) -> u64 {
        self.host.replayed_entries()
    }

    /// What the cluster has agreed on; None while one shard has all keys.
    pub fn map(&self) -> Option<ShardMap> {
        self.shards.is_spread().then(|| self.shards.table().map.clone())
    }

    /// Whether this node steers: it leads the first shard.
    fn steers(&self) -> bool {
        let first = self.shards.first().replica();
        first.leads() && first.is_in_term()
    }

    /// Hears how the nodes stand, again and again while that matters to anybody.
    async fn hear(&self) {
        if self.peers.is_none() {
            self.shards.are_spread().await;
        }
        loop {
            self.ask_all().await;
            self.note_survey();
            tokio::select! {
                biased;
                () = self.shards.are_spread() => self.rest(HEAR).await,
                () = self.rest(HEAR_OF_ONE) => {}
            }
        }
    }

    /// Asks all nodes how they stand.
    async fn ask_all(&self) {
        self.standings.note(self.shards.node(), self.standing(), self.now());
        if let Some((transport, _)) = &self.peers {
            let members = self.shards.first().replica().members();
            let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
            self.standings.ask(transport, &nodes, self.now()).await;
        }
    }

    /// Does the node's part, and never returns.
    pub async fn keep(&self) {
        let groups = join(self.tend(), self.share_memory());
        let coordinating = join(self.steer(), self.resume_operations());
        join(join(self.host_all(), self.hear()), join(groups, coordinating)).await;
    }
}

/// Between two rounds of questions to the other nodes.
const HEAR: Duration = Duration::from_millis(200);
/// The same while there is one shard: then they only tell where clients reach each other.
const HEAR_OF_ONE: Duration = Duration::from_secs(1);

/// The thread that does all that.
pub struct KeeperThread {
    keeper: Arc<Keeper>,
    handle: JoinHandle<()>,
}

impl KeeperThread {
    /// Starts it.
    ///
    /// # Errors
    /// The system refuses a thread.
    pub fn start(keeper: Arc<Keeper>) -> std::io::Result<KeeperThread> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let kept = Arc::clone(&keeper);
        let thread = crate::ops::threads::named("cairn-shards");
        let handle = thread.spawn(move || {
            runtime.block_on(select(pin!(kept.stop.notified()), pin!(kept.keep())));
            // What is under way in the background ends here.
            kept.tasks.lock().clear();
            runtime.shutdown_timeout(Duration::from_secs(1));
        })?;
        Ok(KeeperThread { keeper, handle })
    }

    /// Ends it: replicas stay as they are.
    pub fn stop(self) {
        self.keeper.stop.notify_one();
        // It panics only if a task's clean-up does, and then there is nothing left to end.
        let _ = self.handle.join();
    }
}
