//! All replicas of this node, on one log and three threads: one commits their pools, one drives them when
//! nobody else does, one looks for damage. Those of other shards than the first are begun and ended while the
//! node runs.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_protocol::ids::ShardId;
use cairn_store::log::Log;
use cairn_store::media::Medium;
use cairn_store::{Committer, StoreError};
use parking_lot::Mutex;

use super::commits::AllCommits;
use super::pool_file::PoolFile;
use super::recovery::{Member, Options, left_pools, other_pools, pool_path, recover_beside};
use super::replica::{Replica, ReplicaConfig};
use super::start::start;
use super::threads::committer::{CommitterThread, Pace};
use super::threads::driver::DriverThread;
use super::threads::scrubber::{ScrubStats, Scrubber};
use crate::ops::config::{Durability, MEMORY_MIN};
use crate::ops::metrics::Shard as Stats;
use crate::raft::runtime::{Alarm, Executor};
use crate::raft::state_machine::GroupError;

/// What all replicas of a node have in common.
pub struct Shared {
    /// The node's directory.
    pub dir: PathBuf,
    /// When a write is durable on files.
    pub durability: Durability,
    /// What all pools together may take.
    pub capacity_bytes: u64,
    /// When pools are committed.
    pub pace: Pace,
    /// At which rate they are scrubbed, in bytes a second.
    pub scrub_rate: u64,
    /// What the log lies on.
    pub log_medium: Medium,
    /// Has the thread that drives them look at once.
    pub alarm: Arc<Alarm>,
    /// Makes counters for a thread.
    pub new_stats: Box<dyn Fn() -> Arc<Stats> + Send + Sync>,
    /// Told when one has failed.
    pub on_stop: Arc<dyn Fn(&GroupError) + Send + Sync>,
}

/// The replicas' threads.
struct Threads {
    committer: CommitterThread,
    driver: DriverThread,
    scrubber: Scrubber,
}

/// A node's replicas.
pub struct Host {
    shared: Shared,
    log: Arc<Log>,
    /// What commits of the pools have cost.
    pub commits: Arc<AllCommits>,
    /// Log entries that were replayed for other shards than the first.
    pub replayed_entries: AtomicU64,
    /// How far scrubbing has come.
    pub scrubbing: Arc<ScrubStats>,
    /// None once they were stopped.
    threads: Mutex<Option<Threads>>,
}

impl Host {
    /// Begins with the first replica, which runs already.
    ///
    /// # Errors
    /// The system refuses a thread.
    pub fn start(
        shared: Shared,
        first: &Arc<Replica>,
        committer: Committer,
    ) -> Result<Host, String> {
        let (replica, pace) = (|| Arc::clone(first), shared.pace);
        let committer = CommitterThread::start(replica(), committer, pace)
            .map_err(|error| format!("cannot start the thread that commits: {error}"))?;
        let driver = DriverThread::start([replica()])
            .map_err(|error| format!("cannot start the thread that drives the shards: {error}"))?;
        let scrubber = Scrubber::start(replica(), shared.scrub_rate)
            .map_err(|error| format!("cannot start the thread that scrubs: {error}"))?;
        let log = Arc::clone(first.log());
        let (commits, scrubbing) = (Arc::<AllCommits>::default(), scrubber.stats());
        commits.add(first.shard(), committer.stats());
        let threads = Mutex::new(Some(Threads { committer, driver, scrubber }));
        Ok(Host { shared, log, commits, replayed_entries: AtomicU64::new(0), scrubbing, threads })
    }

    /// Whether the pool of a shard lies here.
    pub fn has_pool(&self, shard: ShardId) -> bool {
        pool_path(&self.shared.dir, shard).exists()
    }

    /// Begins a replica of another shard, with what lies here of it. `member` is who this node is to its
    /// group; None for a lone node.
    ///
    /// # Errors
    /// A text that says what is wrong and what to do.
    pub fn begin(
        &self,
        shard: ShardId,
        member: Option<Member>,
        config: ReplicaConfig,
    ) -> Result<Arc<Replica>, String> {
        self.finish_end(shard)?;
        let Shared { dir, durability, capacity_bytes, .. } = &self.shared;
        let (durability, capacity_bytes) = (*durability, *capacity_bytes);
        if !self.has_pool(shard) && matches!(config, ReplicaConfig::Member { first: None, .. }) {
            PoolFile::new(pool_path(dir, shard)).begin_filling()?;
        }
        let options = Options { dir, shard, durability, capacity_bytes, member };
        let recovery = recover_beside(options, &self.log, self.shared.log_medium)?;
        recovery.found.notes.iter().for_each(|note| tracing::warn!("shard {shard}: {note}"));
        // How much it may hold is shared out anew all the time.
        let limit_bytes = recovery.engine.store().limit_bytes().max(MEMORY_MIN);
        let stats = [(self.shared.new_stats)(), (self.shared.new_stats)()];
        let told = Arc::clone(&self.shared.on_stop);
        let on_stop = Box::new(move |error: &GroupError| told(error));
        let executor = Executor::with_alarm(Arc::clone(&self.shared.alarm));
        let (replica, committer, found) =
            start(recovery, executor, config, limit_bytes, stats, on_stop)?;
        tracing::info!(
            "this node has a replica of shard {shard}: {} keys, {} log records replayed",
            found.keys,
            found.replayed_entries
        );
        self.replayed_entries.fetch_add(found.replayed_entries, Ordering::Relaxed);
        if let Some(threads) = &*self.threads.lock() {
            let stats = threads.committer.add(Arc::clone(&replica), committer, self.shared.pace);
            self.commits.add(shard, stats);
            threads.driver.add(Arc::clone(&replica));
            threads.scrubber.add(Arc::clone(&replica));
        }
        Ok(replica)
    }

    /// Ends a replica for good, and removes what lies here of its shard: it is no member of its group any
    /// more.
    pub async fn end(&self, replica: Arc<Replica>) {
        let shard = replica.shard();
        replica.end().await;
        if let Some(threads) = &*self.threads.lock() {
            threads.driver.remove(shard);
            threads.scrubber.remove(shard);
            threads.committer.remove(shard);
        }
        self.commits.remove(shard);
        replica.let_go();
        drop(replica);
        self.remove_pool(shard);
    }

    /// Removes the pools that lie here of shards which are over. No replica of these may run.
    pub fn remove_pools(&self, is_over: impl Fn(ShardId) -> bool) {
        let shards = other_pools(&self.shared.dir).into_iter().map(|(shard, _)| shard);
        shards.filter(|shard| is_over(*shard)).for_each(|shard| self.remove_pool(shard));
    }

    fn remove_pool(&self, shard: ShardId) {
        let left = PoolFile::new(pool_path(&self.shared.dir, shard)).leave();
        match left.and_then(|()| self.finish_end(shard)) {
            Ok(()) => tracing::info!("this node has no replica of shard {shard} any more"),
            Err(error) => tracing::warn!("what is left of shard {shard} stays here: {error}"),
        }
    }

    /// Removes what lies here of a shard that was left: first from the log, whose entries would else be without
    /// their pool.
    fn finish_end(&self, shard: ShardId) -> Result<(), String> {
        let pool = PoolFile::new(pool_path(&self.shared.dir, shard));
        if pool.is_left() {
            let forgotten = self.log.forget(shard).and_then(|()| self.log.flush());
            forgotten.map_err(|error| error.to_string())?;
            pool.remove_left()?;
        }
        Ok(())
    }

    /// The same of all shards that were left when the last process died.
    pub fn finish_ends(&self) {
        for shard in left_pools(&self.shared.dir) {
            if let Err(error) = self.finish_end(shard) {
                tracing::warn!("what is left of shard {shard} stays here: {error}");
            }
        }
    }

    /// Commits all pools a last time and ends the threads. Nothing may be submitted any more.
    ///
    /// # Errors
    /// A last commit failed.
    pub fn stop(&self) -> Result<(), StoreError> {
        let Some(threads) = self.threads.lock().take() else { return Ok(()) };
        threads.scrubber.stop();
        let committed = threads.committer.stop();
        // It has the log purged behind the last commit.
        threads.driver.stop();
        committed
    }
}
