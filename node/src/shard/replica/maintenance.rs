//! Pool maintenance for background threads: sealing epochs, reclaiming, compacting, shrinking and
//! replacing the pool. Each step holds the engine lock briefly. Also the checkpoint pacing of
//! writers.

use std::sync::atomic::Ordering;

use cairn_engine::Engine;
use cairn_protocol::ids::LogIndex;
use cairn_store::log::LogId;
use cairn_store::{
    Checkpointer, Compaction, CompactionProgress, Demand, DurableEpoch, PoolOptions, SealedEpoch,
    SpaceReserve, Store, StoreError, pool_bytes,
};
use parking_lot::RwLockWriteGuard;

use crate::ops::config::MIN_MEMORY_BYTES;
use crate::ops::metrics::{Counter, LockKind, ThreadMetrics as Stats};
use crate::ops::{clock, entropy};
use crate::shard::eviction;
use crate::shard::pinned_read::PinnedRoot;
use crate::shard::replica::{EpochSize, Replica};

/// Dead blocks recycled per lock hold: about 100 us.
const RECYCLE_BLOCKS: usize = 1024;
/// Nodes of dropped trees freed between clock checks, and the time budget per lock hold.
const RECLAIM_NODES: usize = 8;
const RECLAIM_NANOS: u64 = 100_000;
/// Bytes of entries relocated to the log tail after a checkpoint, when a few entries pin much of
/// the log.
const RELOCATED_BYTES: usize = 4 << 20;
/// Blocks that compaction visits between clock checks.
const COMPACT_BLOCKS: usize = 56;

impl Replica {
    /// Returns the options for opening a pool received from a peer.
    pub(crate) fn pool_options(&self) -> PoolOptions {
        let engine = self.read();
        // The peer's pool may have switched to filling the limit in the meantime.
        let capacity_bytes = pool_bytes(engine.store().limit_bytes());
        PoolOptions {
            capacity_bytes: capacity_bytes.max(engine.store().usage().capacity_bytes),
            // The hash key comes with the peer's pool.
            new_hash_key: [0, 0],
            new_uuid: entropy::random_16(),
        }
    }

    /// Requests a checkpoint without waiting for the epoch interval.
    pub(crate) fn request_checkpoint(&self) {
        self.pace.request_checkpoint();
    }

    /// Seals the current epoch for a checkpoint. Returns `None` if nothing has changed. Until
    /// [`Replica::resume`], writers stall once they have filled another epoch.
    pub(crate) fn seal(&self) -> Option<SealedEpoch> {
        let mut engine = self.engine.write();
        // Epochs must end on entry boundaries, because replay applies whole entries.
        while self.progress.is_halfway.load(Ordering::Relaxed) || self.failures.is_held() {
            if self.stopped.load(Ordering::Acquire) || self.failures.is_held() {
                return None;
            }
            RwLockWriteGuard::bump(&mut engine);
        }
        let start = clock::now();
        let sealed = engine.store_mut().seal();
        if sealed.is_some() {
            self.pace.on_sealed();
        }
        self.upkeep.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        sealed
    }

    /// Pins the current root for a slow, lock-free read. `stats` belong to the calling thread.
    pub fn pin(&self, stats: &Stats) -> PinnedRoot {
        self.engine.pin(|engine| {
            let start = clock::now();
            let pinned = PinnedRoot::of(engine);
            stats.record_lock_hold(LockKind::Write, clock::nanos_since(start));
            pinned
        })
    }

    /// Tells the pool that a checkpoint is durable. Returns false if the pool has been replaced
    /// since.
    pub(crate) fn release(&self, published: DurableEpoch) -> bool {
        let mut engine = self.engine.write();
        let start = clock::now();
        let is_this = engine.store_mut().release(published);
        self.pool_room.refresh(&engine);
        self.upkeep.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        is_this
    }

    /// Replaces the pool with `store`, checkpointed by `committer`. No entry may be partially
    /// applied.
    pub(crate) fn replace(&self, store: Store, committer: Checkpointer) {
        let (term, index) = store.applied();
        self.abandon_in_flight();
        let mut engine = self.engine.write();
        assert!(
            !self.progress.is_halfway.load(Ordering::Relaxed),
            "a pool replaced inside an entry"
        );
        let start = clock::now();
        self.engine.withdraw_read_snapshot();
        let old = engine.replace_store(store);
        self.pool_room.refresh(&engine);
        let unused = self.replaced.lock().replace(committer);
        self.waiters.skip_to(index);
        self.publish_applied(term, index);
        self.upkeep.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        drop(engine);
        // Unmapping is slow, so it happens outside the lock.
        drop((old, unused));
    }

    /// Purges the log up to `upto`, which an installed snapshot covers.
    pub(crate) fn restart_log_after(&self, upto: LogId) -> Result<(), String> {
        self.retention.reset_to(upto);
        if self.failures.is_held() {
            self.failures.end_hold(self, upto.index);
        }
        self.log.purge(self.shard, upto).map_err(|error| error.to_string())
    }

    /// Returns whether the replica pulled its pool from a peer and that pool covers `upto`.
    pub(crate) fn has_pulled(&self, upto: LogIndex) -> bool {
        upto.0 < self.failures.pulled_upto.load(Ordering::Relaxed)
    }

    /// Takes the new pool's checkpointer, if the pool was replaced since the last call.
    pub(crate) fn take_checkpointer(&self) -> Option<Checkpointer> {
        self.replaced.lock().take()
    }

    /// Stalls writers until the next [`resume`](Self::resume).
    pub(crate) fn pause(&self) {
        self.pace.pause();
    }

    /// Resumes stalled writers after a checkpoint.
    pub(crate) fn resume(&self) {
        self.pace.on_checkpoint();
        self.pool_room.notify_checkpoint();
        if let Some(nanos) = self.pace.resume() {
            // The checkpointer must not drive the replica: writers would keep it busy and starve
            // checkpoints.
            let first = self.queue.lock().front().cloned();
            if let Some(first) = first {
                self.upkeep.count(Counter::room_waits, 1);
                self.upkeep.count(Counter::room_wait_usec, nanos / 1000);
                first.wake();
            }
        }
    }

    /// Frees part of the dropped trees. Returns whether more remain.
    pub(crate) fn reclaim(&self) -> Result<bool, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let (mut more, borrowed_bytes) = (true, eviction::borrowed_bytes(&engine));
        while more && clock::nanos_since(start) < RECLAIM_NANOS {
            more = engine.store_mut().reclaim(RECLAIM_NODES)?;
        }
        if eviction::borrowed_bytes(&engine) < borrowed_bytes {
            // The last snapshot is gone, and there may be no further entry to update the capacity.
            Replica::adjust_capacity_to_limit(&mut engine);
        }
        self.upkeep.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        Ok(more)
    }

    /// Runs one step of a compaction pass, starting a pass if needed. With `last_resort`, uses
    /// space normally reserved for writers.
    pub(crate) fn compact(
        &self,
        pass: &mut Compaction,
        last_resort: bool,
    ) -> Result<CompactionProgress, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let promised = self.in_flight_demand();
        engine.store_mut().reserve_for_committed(&promised);
        let mut progress = CompactionProgress::More;
        while progress == CompactionProgress::More && clock::nanos_since(start) < RECLAIM_NANOS {
            progress = engine.store_mut().compact(pass, COMPACT_BLOCKS, last_resort)?;
        }
        self.upkeep.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        Ok(progress)
    }

    /// Cancels a compaction pass.
    pub(crate) fn stop_compaction(&self, pass: &mut Compaction) {
        self.engine.write().store_mut().stop_compaction(pass);
    }

    /// Abandons a compaction pass after a failure that the next pass would hit too.
    pub(crate) fn abandon_compaction(&self, pass: &mut Compaction) {
        self.engine.write().store_mut().abandon_compaction(pass);
    }

    /// Truncates part of the pool file's free tail. Returns whether more remains.
    pub(crate) fn shrink(&self) -> Result<bool, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let more = engine.store_mut().shrink_step();
        self.upkeep.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        more
    }

    /// Recycles some dead blocks released by checkpoints. Returns whether more remain.
    pub(crate) fn recycle(&self) -> bool {
        let mut engine = self.engine.write();
        let start = clock::now();
        let more = engine.store_mut().recycle_dead(RECYCLE_BLOCKS);
        self.upkeep.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        more
    }

    /// Allows purging the log up to `upto`, which the last two checkpoints no longer need.
    pub(crate) fn purge(&self, upto: LogId) {
        if self.log.is_sparse() && !self.log.lacks_spare() {
            // The next append reports any log error.
            let _ = self.log.relocate(RELOCATED_BYTES);
        }
        self.retention.on_checkpoint(upto, self.pace.applied_bytes());
        self.purge_unneeded();
    }

    /// Purges the entries that neither the pool nor any member needs.
    pub(crate) fn purge_unneeded(&self) {
        let is_full = self.is_disk_full() || self.log.disk_full_error().is_some();
        let pool_bytes = self.read().store().usage().extents_bytes;
        let Some(upto) = self.retention.advance(self.pace.applied_bytes(), pool_bytes, is_full)
        else {
            return;
        };
        if let Some(alone) = self.alone.get() {
            alone.purge(upto);
        } else if let Some(consensus) = self.consensus.get() {
            consensus.on_checkpoint();
        }
    }

    /// Registers `hurry` to be called whenever an epoch reaches `size`. Call once, before the first
    /// write.
    pub(crate) fn set_pace(&self, size: EpochSize, hurry: Box<dyn Fn() + Send + Sync>) {
        self.pace.begin(size, hurry);
        self.pool_room.refresh(&self.read());
    }

    /// Changes the epoch size limits.
    pub(crate) fn set_epoch_size(&self, size: EpochSize) {
        self.pace.set_epoch_size(size);
    }

    /// Returns whether space was low after the last entry or checkpoint. If so, batches should be
    /// small.
    #[inline]
    pub fn is_space_low(&self) -> bool {
        self.pool_room.is_scarce()
    }

    /// Returns the space that writers are waiting for, if any. While they wait, checkpoints free
    /// dead blocks as early as possible.
    pub(crate) fn requested_space(&self) -> Option<Demand> {
        let wanted = self.pool_room.take_wanted();
        let mut engine = self.engine.write();
        let evicts = engine.evicts();
        engine.store_mut().set_is_cache(evicts);
        engine.store_mut().set_space_wanted(wanted.is_some());
        if wanted.is_some() {
            // A node that has just started has applied no entry yet.
            Replica::adjust_capacity_to_limit(&mut engine);
        }
        wanted
    }

    /// Returns whether the pool can satisfy `wanted` now.
    pub(crate) fn find_space(&self, wanted: &Demand) -> Result<bool, StoreError> {
        self.engine.write().store_mut().find_space(wanted, SpaceReserve::Deletes)
    }

    /// Adjusts the pool's capacity to the memory limit. Not for replay: acknowledged writes were
    /// admitted under the limit of their time.
    pub(super) fn adjust_capacity_to_limit(engine: &mut Engine) {
        let (limit_bytes, usage) = (engine.store().limit_bytes(), engine.store().usage());
        // A lower limit admits less data, but the pool still needs working space.
        let capacity_bytes = engine.store().capacity_under(limit_bytes.max(MIN_MEMORY_BYTES))
            + eviction::borrowed_bytes(engine);
        if limit_bytes != 0 && capacity_bytes != usage.capacity_bytes {
            let most_bytes = engine.store().capacity_bytes_max();
            if limit_bytes > most_bytes {
                tracing::warn!(
                    "the shard's memory limit is {limit_bytes} bytes now, and this process can \
                     map {most_bytes} of its pool: restart it with a larger --memory, or its pool \
                     will fill up before the other replicas'"
                );
            }
            engine.store_mut().set_capacity_bytes(capacity_bytes);
        }
    }
}
