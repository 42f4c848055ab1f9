//! Checkpointing of a replica's pool, in separate steps that a simulation can interleave with other
//! work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_host::clock;
use cairn_protocol::ids::ShardId;
use cairn_store::log::LogId;
use cairn_store::{Checkpointer, CompactionStats, SealedEpoch, StoreError};
use parking_lot::Mutex;

use super::replica::Replica;

/// Checkpoint statistics, for INFO.
#[derive(Debug, Default)]
pub struct CheckpointStats {
    /// Checkpoints since the start.
    pub count: AtomicU64,
    /// Duration of the last checkpoint.
    pub last_us: AtomicU64,
    /// Duration of the slowest checkpoint.
    pub max_us: AtomicU64,
    /// When the last checkpoint finished, in Unix milliseconds; 0 before the first.
    pub at_ms: AtomicU64,
    /// The last log index covered by a checkpoint.
    pub applied_index: AtomicU64,
    /// Compaction counters.
    pub compacted: Mutex<CompactionStats>,
    /// Whether a compaction pass is running.
    pub compacting: AtomicBool,
}

/// Checkpoint statistics summed over all pools of a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckpointTotals {
    /// Checkpoints since the start.
    pub count: u64,
    /// Duration of the most recent checkpoint of any pool.
    pub last_us: u64,
    /// Duration of the slowest checkpoint.
    pub max_us: u64,
    /// When the last checkpoint finished, in Unix milliseconds; 0 before the first.
    pub at_ms: u64,
    /// Compaction counters.
    pub compacted: CompactionStats,
    /// Whether a compaction pass is running.
    pub is_compacting: bool,
}

impl CheckpointTotals {
    fn add(&mut self, pool: &CheckpointStats) {
        let read = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
        self.count += read(&pool.count);
        self.max_us = self.max_us.max(read(&pool.max_us));
        if read(&pool.at_ms) > self.at_ms {
            (self.at_ms, self.last_us) = (read(&pool.at_ms), read(&pool.last_us));
        }
        let (sum, more) = (&mut self.compacted, *pool.compacted.lock());
        sum.passes += more.passes;
        sum.blocks += more.blocks;
        sum.bytes += more.bytes;
        sum.missed_slabs += more.missed_slabs;
        sum.damaged += more.damaged;
        self.is_compacting |= pool.compacting.load(Ordering::Relaxed);
    }
}

/// The statistics of each pool, plus the totals of removed pools, so that counters are monotonic.
#[derive(Debug, Default)]
pub struct NodeCheckpointStats(Mutex<(BTreeMap<ShardId, Arc<CheckpointStats>>, CheckpointTotals)>);

impl NodeCheckpointStats {
    /// Registers a shard's pool.
    pub fn add(&self, shard: ShardId, stats: Arc<CheckpointStats>) {
        self.0.lock().0.insert(shard, stats);
    }

    /// Unregisters a shard's pool, keeping its totals.
    pub fn remove(&self, shard: ShardId) {
        let (pools, gone) = &mut *self.0.lock();
        if let Some(pool) = pools.remove(&shard) {
            gone.add(&pool);
            gone.is_compacting = false;
        }
    }

    /// Returns the totals over all pools.
    pub fn totals(&self) -> CheckpointTotals {
        let (pools, gone) = &*self.0.lock();
        let mut totals = *gone;
        pools.values().for_each(|pool| totals.add(pool));
        totals
    }

    /// Returns the last log index covered by a shard's checkpoint.
    pub fn checkpointed_index(&self, shard: ShardId) -> u64 {
        self.0.lock().0.get(&shard).map_or(0, |pool| pool.applied_index.load(Ordering::Relaxed))
    }
}

/// Checkpoints a replica's pool, and switches to the new pool if a full sync replaces it.
pub struct Checkpoints {
    replica: Arc<Replica>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) stats: Arc<CheckpointStats>,
}

impl Checkpoints {
    /// Pairs a replica with its pool's checkpointer.
    pub fn new(replica: Arc<Replica>, checkpointer: Checkpointer) -> Checkpoints {
        Checkpoints { replica, checkpointer, stats: Arc::default() }
    }

    /// Makes the pool writable and allows applying entries. Idempotent.
    ///
    /// # Errors
    /// The storage failed.
    pub(crate) fn begin(&mut self) -> Result<(), StoreError> {
        if !self.checkpointer.is_writable() {
            self.checkpointer.begin()?;
            self.replica.progress.set_offloaded(false);
        }
        Ok(())
    }

    /// Seals the epoch and makes it durable.
    pub(crate) fn checkpoint(&mut self) -> Result<(), StoreError> {
        let Some(sealed) = self.seal() else {
            // A slow member may have caught up since the last write.
            self.replica.purge_unneeded();
            return Ok(());
        };
        self.publish(sealed)
    }

    /// Seals the epoch of the replica's current pool. Returns `None` if nothing has changed.
    pub fn seal(&mut self) -> Option<SealedEpoch> {
        self.switch_pool();
        let sealed = self.replica.seal()?;
        if !self.checkpointer.is_same_pool(&sealed) {
            // The pool was replaced in between.
            self.switch_pool();
        }
        self.checkpointer.is_same_pool(&sealed).then_some(sealed)
    }

    /// Makes an epoch durable, frees its dead blocks and purges the log.
    ///
    /// A member may apply committed entries before its own log has synced them. The pool must not
    /// get ahead of the log, or recovery would treat the log as truncated.
    ///
    /// # Errors
    /// The storage failed.
    pub fn publish(&mut self, sealed: SealedEpoch) -> Result<(), StoreError> {
        let start = clock::now();
        let durable = self.replica.log().wait_durable(self.replica.shard(), sealed.applied().1);
        durable.map_err(|error| StoreError::Stopped(error.to_string()))?;
        let published = self
            .checkpointer
            .checkpoint_gradually(sealed, &|| self.replica.pool.pace.is_paused())?;
        let (term, index) = published.purge_upto;
        let applied = published.applied.1;
        if !self.replica.pool.release(published) {
            return Ok(());
        }
        if index.0 > 0 {
            self.replica.purge(LogId::new(term, index));
        }
        let us = clock::nanos_since(start) / 1000;
        self.stats.count.fetch_add(1, Ordering::Relaxed);
        self.stats.last_us.store(us, Ordering::Relaxed);
        self.stats.max_us.fetch_max(us, Ordering::Relaxed);
        self.stats.applied_index.store(applied.0, Ordering::Relaxed);
        self.stats.at_ms.store(self.replica.wall_ms(), Ordering::Relaxed);
        Ok(())
    }

    /// Resumes writers that were waiting for a checkpoint.
    pub fn resume(&self) {
        self.replica.resume();
    }

    /// Switches to the replica's new pool, if it was replaced.
    pub(crate) fn switch_pool(&mut self) {
        if let Some(checkpointer) = self.replica.pool.take_checkpointer() {
            self.checkpointer = checkpointer;
        }
    }
}
