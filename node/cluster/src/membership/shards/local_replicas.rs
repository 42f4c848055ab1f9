//! Starts the replicas that the map places on this node, and removes the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_engine::read_shard_map;
use cairn_host::backoff::Backoff;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::ids::ShardId;
use cairn_protocol::slot_map::{ShardMap, ShardPlacement};
use cairn_raft::runtime::Instant;
use cairn_replica::recovery::{Member, OpenPool};
use cairn_replica::replica::{Replica, ReplicaConfig};
use cairn_replica::replica_host::Host;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;

use super::ShardManager;
use super::plan::is_abandoned;
use crate::routing::router::Router;

/// Minimum and maximum time that a replica keeps running after it leaves the routing table. It
/// exceeds the minimum only while replies are pending.
const DRAIN_TIME: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));
/// Interval between checks of the map.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The poll interval while the data is unsharded.
const UNSHARDED_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between attempts to start a replica. Each failure is logged.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Provides the pools and threads of a node's replicas. Implemented by [`Host`] and by the
/// simulation.
pub trait ReplicaHost: Send + Sync {
    /// See [`Host::has_pool`].
    fn has_pool(&self, shard: ShardId) -> bool;
    /// See [`Host::open_pools`]. It only saves time, and may omit pools.
    ///
    /// # Errors
    /// A message with the problem and its remedy.
    fn open_pools(
        &self,
        _shards: &[ShardId],
        _member: Option<Member>,
    ) -> Result<BTreeMap<ShardId, OpenPool>, String> {
        Ok(BTreeMap::new())
    }
    /// See [`Host::start_replica`].
    ///
    /// # Errors
    /// Returns the reason why the replica cannot start.
    fn start_replica(
        &self,
        shard: ShardId,
        pool: Option<OpenPool>,
        member: Option<Member>,
        config: ReplicaConfig,
    ) -> Result<Arc<Replica>, String>;
    /// See [`Host::remove_replica`].
    fn remove_replica(&self, replica: Arc<Replica>) -> BoxFuture<'_, ()>;
    /// See [`Host::remove_pools`].
    fn remove_pools(&self, is_over: &dyn Fn(ShardId) -> bool);
    /// See [`Host::finish_removals`].
    fn finish_removals(&self);
    /// See [`Host::replayed_entries`].
    fn replayed_entries(&self) -> u64;
}

impl ReplicaHost for Host {
    fn has_pool(&self, shard: ShardId) -> bool {
        Host::has_pool(self, shard)
    }

    fn open_pools(
        &self,
        shards: &[ShardId],
        member: Option<Member>,
    ) -> Result<BTreeMap<ShardId, OpenPool>, String> {
        Host::open_pools(self, shards, member)
    }

    fn start_replica(
        &self,
        shard: ShardId,
        pool: Option<OpenPool>,
        member: Option<Member>,
        config: ReplicaConfig,
    ) -> Result<Arc<Replica>, String> {
        Host::start_replica(self, shard, pool, member, config)
    }

    fn remove_replica(&self, replica: Arc<Replica>) -> BoxFuture<'_, ()> {
        Box::pin(Host::remove_replica(self, replica))
    }

    fn remove_pools(&self, is_over: &dyn Fn(ShardId) -> bool) {
        Host::remove_pools(self, is_over);
    }

    fn finish_removals(&self) {
        Host::finish_removals(self);
    }

    fn replayed_entries(&self) -> u64 {
        self.replayed_entries.load(Ordering::Relaxed)
    }
}

impl ShardManager {
    /// Adopts the map in the local replica of the first shard. Returns whether it changed.
    pub fn follow_map(&self) -> bool {
        let first = self.shards.first().replica();
        // Add one, to distinguish log index 0 from a map that has never been read.
        let applied = first.applied().0 + 1;
        if self.map_read_index.swap(applied, Ordering::Relaxed) == applied {
            return false;
        }
        let Some(map) = read_shard_map(&first.read().store().view()) else { return false };
        let is_newer =
            !self.shards.is_sharded() || self.shards.table().map.revision != map.revision;
        if is_newer {
            self.adopt_map(map);
        }
        is_newer
    }

    /// Routes by `map`, and redirects the requests that wait for shards that have left it.
    fn adopt_map(&self, map: ShardMap) {
        let before = self.shards.table();
        let starts_move = map.shards.iter().any(|(shard, placed)| {
            let old = before.map.shards.get(shard);
            old.is_some_and(|old| placed.nodes.iter().any(|node| !old.nodes.contains(node)))
        });
        if starts_move {
            *self.move_started_at.lock() = Some(self.now());
        }
        self.shards.set_map(map);
        let gone = before.remotes().filter(|it| self.shards.remote(it.shard()).is_none());
        gone.for_each(|remote| remote.retire());
    }

    /// Fetches and adopts the leader's map. Returns false if no leader answers. `stats` is the
    /// calling thread's.
    pub async fn refresh_map(&self, stats: &Stats) -> bool {
        let Some(map) = self.shards.read_map(stats).await else { return false };
        if let Some(map) = map.filter(|map| map.revision > self.shards.table().map.revision) {
            self.adopt_map(map);
        }
        self.was_map_confirmed.store(true, Ordering::Release);
        true
    }

    /// Whether this node is a member, and has had the current map since it started. Otherwise its
    /// replicas may belong to shards that were discarded in its absence.
    #[inline]
    pub fn is_map_confirmed(&self) -> bool {
        self.was_map_confirmed.load(Ordering::Acquire)
            && !self.shards.first().replica().raft.is_removed()
    }

    /// Starts the replicas whose pools exist locally. Call before accepting clients.
    ///
    /// # Errors
    /// A message with the problem and its remedy.
    pub fn start_existing_replicas(&self) -> Result<(), String> {
        self.host.finish_removals();
        self.follow_map();
        if !self.shards.is_sharded() {
            return Ok(());
        }
        let table = self.shards.table();
        let shards = table.map.shards.keys().copied();
        let existing = Vec::from_iter(shards.filter(|shard| self.host.has_pool(*shard)));
        let mut pools = self.host.open_pools(&existing, self.member())?;
        for shard in existing {
            // The previous process may have crashed before initializing the group.
            let is_seed = table.map.shards[&shard].seed == Some(self.shards.node());
            self.start_replica(shard, pools.remove(&shard), is_seed)?;
        }
        Ok(())
    }

    fn member(&self) -> Option<Member> {
        self.peers.as_ref().map(|(_, member)| *member)
    }

    fn start_replica(
        &self,
        shard: ShardId,
        pool: Option<OpenPool>,
        is_seed: bool,
    ) -> Result<(), String> {
        let replica =
            self.host.start_replica(shard, pool, self.member(), (self.configure)(is_seed))?;
        self.propagate_upgrade(&replica);
        (self.on_replica_start)(&replica);
        self.shards.add(replica);
        Ok(())
    }

    /// Tells a replica which engine version the whole cluster supports. Support within its own
    /// group is not enough, since any node may join that group.
    fn propagate_upgrade(&self, replica: &Replica) {
        replica.record_cluster_version(self.shards.first().replica().engine_version());
    }

    /// Spawns a replica's background tasks, once.
    fn spawn_tasks(&self, router: Arc<Router>) {
        let shard = router.replica().shard();
        self.tasks.lock().entry(shard).or_insert_with(|| {
            let mut tasks = JoinSet::new();
            (self.spawn_replica_tasks)(router, &mut tasks);
            tasks
        });
    }

    /// Reconciles the local replicas with the map, forever.
    pub(super) async fn reconcile_replicas(self: &ShardManager) {
        let mut swept_at = None;
        // The first revision that has excluded each replica. Under a stream of operations on all
        // shards, no leader's report is ever about the newest.
        let mut excluded_at = BTreeMap::new();
        loop {
            let is_current = self.shards.first().replica().raft.has_caught_up();
            self.follow_map();
            self.was_map_confirmed.fetch_or(is_current, Ordering::Release);
            if self.shards.is_sharded() {
                let table = self.shards.table();
                if swept_at.replace(table.map.revision) != Some(table.map.revision) {
                    // Running replicas are removed below.
                    self.host.remove_pools(&|shard| {
                        is_abandoned(&table.map, shard) && self.shards.by_id(shard).is_none()
                    });
                }
                // Start replicas only once the first shard has caught up. A stale map from before a
                // restart could recreate a replica that has since moved away, and reinitialize an
                // existing group.
                for (shard, placed) in &table.map.shards {
                    let runs = self.shards.is_running(*shard);
                    if is_current && !runs && placed.nodes.contains(&self.shards.node()) {
                        self.start_new_replica(*shard, placed).await;
                    }
                }
                excluded_at.retain(|shard, _| {
                    self.shards.is_running(*shard) && self.is_excluded(&table.map, *shard)
                });
                for router in self.shards.local() {
                    self.propagate_upgrade(router.replica());
                    let shard = router.replica().shard();
                    if !self.is_excluded(&table.map, shard) {
                        continue;
                    }
                    let revision = *excluded_at.entry(shard).or_insert(table.map.revision);
                    if self.is_removable(router.replica(), revision, None) {
                        self.remove_replica(router, revision).await;
                    }
                }
            }
            self.shards.local().into_iter().for_each(|router| self.spawn_tasks(router));
            self.sleep(if self.shards.is_sharded() {
                POLL_INTERVAL
            } else {
                UNSHARDED_POLL_INTERVAL
            })
            .await;
        }
    }

    async fn start_new_replica(&self, shard: ShardId, placed: &ShardPlacement) {
        let is_seed = placed.seed == Some(self.shards.node());
        // Opening a pool blocks this thread's other tasks for a few milliseconds.
        if let Err(why) = self.start_replica(shard, None, is_seed) {
            tracing::error!("cannot host the assigned replica of shard {shard}: {why}");
            self.sleep(START_RETRY_INTERVAL).await;
        }
    }

    /// Whether `map` has no place for a replica of `shard` on this node.
    fn is_excluded(&self, map: &ShardMap, shard: ShardId) -> bool {
        let is_elsewhere = |placed: &ShardPlacement| !placed.nodes.contains(&self.shards.node());
        is_abandoned(map, shard) || map.shards.get(&shard).is_some_and(is_elsewhere)
    }

    /// Whether a replica can be removed: the map has excluded it since `revision` and its group has
    /// let it go, according to reports requested at `since` or later. A running backup finishes first.
    fn is_removable(&self, replica: &Arc<Replica>, revision: u64, since: Option<Instant>) -> bool {
        let (shard, own, table) = (replica.shard(), self.shards.node(), self.shards.table());
        if replica.backups.is_running() || !self.is_excluded(&table.map, shard) {
            return false;
        }
        if is_abandoned(&table.map, shard) {
            return true;
        }
        // Trust only the leader: the group needs this replica's vote until the removal is
        // committed, and the replica itself sees the removal too early.
        match since {
            Some(since) => self.statuses.have_removed(own, shard, revision, since),
            None => {
                let led = self.statuses.shard_status(shard);
                led.is_some_and(|(by, led)| by != own && led.has_removed(own, revision))
            }
        }
    }

    async fn remove_replica(&self, router: Arc<Router>, revision: u64) {
        let (replica, start) = (Arc::clone(router.replica()), self.now());
        let shard = replica.shard();
        // Disconnect the replica from its group, then check again: since the last report, the group
        // may have re-added it and relied on its acknowledgements.
        self.shards.withdraw(shard);
        self.refresh_statuses().await;
        if !self.is_removable(&replica, revision, Some(start)) {
            return self.shards.put_back(shard);
        }
        self.shards.remove(shard);
        self.tasks.lock().remove(&shard);
        (self.on_replica_drop)();
        // Drain in-flight commands, however busy the machine is. Their outcome would otherwise be
        // unknown, and their clients disconnected.
        let drained_at = self.now() + DRAIN_TIME.0;
        while self.now() < drained_at {
            self.sleep(POLL_INTERVAL).await;
            // The next move may be of a shard that this node leads.
            self.follow_map();
        }
        let mut backoff = Backoff::fast();
        while (router.is_serving() || replica.has_pending_submissions())
            && self.now() - start < DRAIN_TIME.1
        {
            self.sleep(backoff.next_delay()).await;
        }
        drop(router);
        self.host.remove_replica(replica).await;
    }
}
