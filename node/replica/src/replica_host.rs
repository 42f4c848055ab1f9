//! Hosts all replicas of this node on one log, with a checkpointer, a scrubber and a driver thread
//! for each worker. Replicas of all shards but the first are started and removed at runtime.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_config::{Durability, MIN_MEMORY_BYTES};
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_host::workers;
use cairn_protocol::ids::ShardId;
use cairn_raft::runtime::{Alarm, Executor};
use cairn_raft::state_machine::GroupError;
use cairn_store::log::Log;
use cairn_store::media::Medium;
use cairn_store::{Checkpointer, StoreError};
use parking_lot::Mutex;

use super::checkpoints::NodeCheckpointStats;
use super::pool_file::PoolFile;
use super::recovery::{
    Member, OpenPool, Options, left_pools, open_pools, other_pools, pool_path, recover_with_log,
};
use super::replica::{Replica, ReplicaConfig};
use super::start::start;
use super::threads::checkpointer::{CheckpointPolicy, CheckpointerThread};
use super::threads::driver::DriverThread;
use super::threads::scrubber::{ScrubStats, Scrubber};

/// Configuration shared by all replicas of a node.
pub struct HostConfig {
    /// The node's directory.
    pub dir: PathBuf,
    /// The durability mode for file storage.
    pub durability: Durability,
    /// Total capacity of all pools.
    pub capacity_bytes: u64,
    /// The checkpoint schedule.
    pub pace: CheckpointPolicy,
    /// Scrub rate, in bytes per second.
    pub scrub_rate: u64,
    /// The log's storage type.
    pub log_medium: Medium,
    /// The number of driver threads.
    pub workers: usize,
    /// Creates the metrics for a new thread.
    pub new_stats: Box<dyn Fn() -> Arc<Stats> + Send + Sync>,
    /// Called when a replica fails.
    pub on_stop: Arc<dyn Fn(&GroupError) + Send + Sync>,
}

/// The background threads shared by all replicas.
struct Threads {
    checkpointer: CheckpointerThread,
    drivers: Vec<DriverThread>,
    scrubber: Scrubber,
}

/// Hosts a node's replicas.
pub struct Host {
    shared: HostConfig,
    log: Arc<Log>,
    /// Each worker's alarm, which wakes its driver thread.
    alarms: Vec<Arc<Alarm>>,
    /// Checkpoint statistics.
    pub commits: Arc<NodeCheckpointStats>,
    /// Number of log entries replayed for all shards but the first.
    pub replayed_entries: AtomicU64,
    /// Keys that the further replicas had when they started.
    pub recovered_keys: AtomicU64,
    /// Scrub progress.
    pub scrubbing: Arc<ScrubStats>,
    /// `None` once the threads have been stopped.
    threads: Mutex<Option<Threads>>,
}

impl Host {
    /// Starts the threads for the first replica, which is already running.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub fn start(
        shared: HostConfig,
        first: &Arc<Replica>,
        checkpointer: Checkpointer,
    ) -> Result<Host, String> {
        let (replica, pace) = (|| Arc::clone(first), shared.pace);
        let checkpointer = CheckpointerThread::start(replica(), checkpointer, pace)
            .map_err(|error| format!("cannot start the checkpointer thread: {error}"))?;
        let mut alarms = vec![Arc::clone(first.executor().alarm())];
        alarms.resize_with(shared.workers, Arc::default);
        let start_driver = |(worker, alarm)| {
            DriverThread::of_worker(worker, alarm, Arc::default())
                .map_err(|error| format!("cannot start a shard driver thread: {error}"))
        };
        let drivers: Vec<_> =
            alarms.iter().cloned().enumerate().map(start_driver).collect::<Result<_, _>>()?;
        drivers[0].add(replica());
        let scrubber = Scrubber::start(replica(), shared.scrub_rate)
            .map_err(|error| format!("cannot start the scrubber thread: {error}"))?;
        let log = Arc::clone(first.log());
        let (commits, scrubbing) = (Arc::<NodeCheckpointStats>::default(), scrubber.stats());
        commits.add(first.shard(), checkpointer.stats());
        let threads = Mutex::new(Some(Threads { checkpointer, drivers, scrubber }));
        Ok(Host {
            shared,
            log,
            alarms,
            commits,
            replayed_entries: AtomicU64::new(0),
            recovered_keys: AtomicU64::new(0),
            scrubbing,
            threads,
        })
    }

    /// Whether a shard's pool file exists.
    pub fn has_pool(&self, shard: ShardId) -> bool {
        pool_path(&self.shared.dir, shard).exists()
    }

    /// Opens the existing pools of further shards, for [`Host::start_replica`].
    ///
    /// # Errors
    /// A message with the problem and its remedy.
    pub fn open_pools(
        &self,
        shards: &[ShardId],
        member: Option<Member>,
    ) -> Result<BTreeMap<ShardId, OpenPool>, String> {
        open_pools(shards.iter().map(|shard| self.options(*shard, member)).collect())
    }

    fn options(&self, shard: ShardId, member: Option<Member>) -> Options<'_> {
        let HostConfig { ref dir, durability, capacity_bytes, .. } = self.shared;
        Options { dir, shard, durability, capacity_bytes, member }
    }

    /// Starts a replica of a further shard, recovering any local data. `member` is `None` on a
    /// standalone node. `pool` is opened or created unless given.
    ///
    /// # Errors
    /// A message with the problem and its remedy.
    pub fn start_replica(
        &self,
        shard: ShardId,
        pool: Option<OpenPool>,
        member: Option<Member>,
        config: ReplicaConfig,
    ) -> Result<Arc<Replica>, String> {
        self.finish_removal(shard)?;
        let options = self.options(shard, member);
        if !self.has_pool(shard) && matches!(config, ReplicaConfig::Member { first: None, .. }) {
            PoolFile::new(pool_path(options.dir, shard)).begin_initial_sync()?;
        }
        let recovery = recover_with_log(options, pool, &self.log, self.shared.log_medium)?;
        recovery.found.notes.iter().for_each(|note| tracing::warn!("shard {shard}: {note}"));
        // This limit is only an initial value: per-shard limits are recomputed continuously.
        let limit_bytes = recovery.engine.store().limit_bytes().max(MIN_MEMORY_BYTES);
        let stats = [(self.shared.new_stats)(), (self.shared.new_stats)()];
        let told = Arc::clone(&self.shared.on_stop);
        let on_stop = Box::new(move |error: &GroupError| told(error));
        let worker = workers::of_shard(shard, self.shared.workers);
        let executor = Executor::with_alarm(Arc::clone(&self.alarms[worker]));
        let (replica, checkpointer, found) =
            start(recovery, executor, config, limit_bytes, stats, on_stop)?;
        tracing::info!(
            "this node has a replica of shard {shard}: {} keys, {} log records replayed",
            found.keys,
            found.replayed_entries
        );
        self.replayed_entries.fetch_add(found.replayed_entries, Ordering::Relaxed);
        self.recovered_keys.fetch_add(found.keys, Ordering::Relaxed);
        if let Some(threads) = &*self.threads.lock() {
            let stats = threads
                .checkpointer
                .add(Arc::clone(&replica), checkpointer, self.shared.pace)
                .map_err(|error| format!("cannot start a thread for shard {shard}: {error}"))?;
            self.commits.add(shard, stats);
            threads.drivers[worker].add(Arc::clone(&replica));
            threads.scrubber.add(Arc::clone(&replica));
        }
        Ok(replica)
    }

    /// Stops a replica that has left its group, and deletes its data.
    pub async fn remove_replica(&self, replica: Arc<Replica>) {
        let shard = replica.shard();
        replica.shut_down().await;
        if let Some(threads) = &*self.threads.lock() {
            threads.drivers[workers::of_shard(shard, self.shared.workers)].remove(shard);
            threads.scrubber.remove(shard);
            threads.checkpointer.remove(shard);
        }
        self.commits.remove(shard);
        replica.pool.close();
        drop(replica);
        self.remove_pool(shard);
    }

    /// Deletes the pools of the shards that `is_over` selects. Their replicas must not be running.
    pub fn remove_pools(&self, is_over: impl Fn(ShardId) -> bool) {
        let shards = other_pools(&self.shared.dir).into_iter().map(|(shard, _)| shard);
        shards.filter(|shard| is_over(*shard)).for_each(|shard| self.remove_pool(shard));
    }

    fn remove_pool(&self, shard: ShardId) {
        let left = PoolFile::new(pool_path(&self.shared.dir, shard)).leave();
        match left.and_then(|()| self.finish_removal(shard)) {
            Ok(()) => tracing::info!("this node has no replica of shard {shard} any more"),
            Err(error) => {
                tracing::warn!("cannot remove the remaining data of shard {shard}: {error}")
            }
        }
    }

    /// Deletes a removed replica's data. The log entries go first, so that they are never left
    /// without a pool.
    fn finish_removal(&self, shard: ShardId) -> Result<(), String> {
        let pool = PoolFile::new(pool_path(&self.shared.dir, shard));
        if pool.is_left() {
            let forgotten = self.log.remove_shard(shard).and_then(|()| self.log.flush());
            forgotten.map_err(|error| error.to_string())?;
            pool.remove_left()?;
        }
        Ok(())
    }

    /// Completes the removals that a crash interrupted.
    pub fn finish_removals(&self) {
        for shard in left_pools(&self.shared.dir) {
            if let Err(error) = self.finish_removal(shard) {
                tracing::warn!("cannot remove the remaining data of shard {shard}: {error}");
            }
        }
    }

    /// Writes a final checkpoint of all pools and stops the threads. Nothing may be submitted
    /// afterwards.
    ///
    /// # Errors
    /// A final checkpoint failed.
    pub fn stop(&self) -> Result<(), StoreError> {
        let Some(threads) = self.threads.lock().take() else { return Ok(()) };
        threads.scrubber.stop();
        let committed = threads.checkpointer.stop();
        // Stopped last, because they purge the log after the final checkpoint.
        threads.drivers.into_iter().for_each(DriverThread::stop);
        committed
    }
}
