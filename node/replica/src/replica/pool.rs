//! A replica's pool: its engine, its free space, and the maintenance steps of background threads.
//! Each step holds the engine lock briefly.
//!
//! A full disk is not fatal, since space may return at any time: committed entries wait, new writes
//! are rejected, a leader transfers leadership, and the node reports itself unready.

use std::sync::Arc;

use cairn_config::MIN_MEMORY_BYTES;
use cairn_engine::{Engine, Recency};
use cairn_host::metrics::{Counter, LockKind, ThreadMetrics as Stats};
use cairn_host::{clock, entropy};
use cairn_raft::runtime::Executor;
use cairn_store::log::Log;
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{
    Checkpointer, Compaction, CompactionProgress, Db, Demand, DurableEpoch, Head, PoolOptions,
    SealedEpoch, SpaceReserve, Store, StoreError, pool_bytes,
};
use parking_lot::{Mutex, RwLockWriteGuard};

use super::checkpoint_schedule::EpochPace;
use super::engine_lock::EngineLock;
use super::in_flight::InFlightEntries;
use super::pool_space::PoolSpace;
use crate::eviction;
use crate::logging_throttle::MessageThrottle;
use crate::pool_file::PoolLocation;
use crate::replica::EpochSize;

/// Dead blocks recycled per lock hold: about 100 us.
const RECYCLE_BLOCKS: usize = 1024;
/// Nodes of dropped trees freed between clock checks, and the time budget per lock hold.
const RECLAIM_NODES: usize = 8;
const RECLAIM_NANOS: u64 = 100_000;
/// Blocks that compaction visits between clock checks.
const COMPACT_BLOCKS: usize = 56;

/// RAM that must stay free: the log can grow by two segments before it is purged.
const RAM_MARGIN_BYTES: u64 = 32 << 20;

/// A replica's data. It knows nothing of Raft.
pub struct Pool {
    pub(super) engine: EngineLock,
    pub(super) space: PoolSpace,
    pub pace: EpochPace,
    location: Arc<dyn PoolLocation>,
    /// The log, which usually shares the pool's disk.
    log: Arc<Log>,
    executor: Arc<Executor>,
    /// The checkpointer of a newly installed pool, until the checkpoint thread takes it.
    replaced: Mutex<Option<Checkpointer>>,
    disk_full_log: MessageThrottle,
    /// Counters of the checkpoint thread.
    stats: Arc<Stats>,
}

impl Pool {
    pub(super) fn new(
        engine: Engine,
        location: Arc<dyn PoolLocation>,
        log: &Arc<Log>,
        executor: &Arc<Executor>,
        stats: Arc<Stats>,
    ) -> Pool {
        Pool {
            engine: EngineLock::new(engine),
            space: PoolSpace::default(),
            pace: EpochPace::default(),
            location,
            log: Arc::clone(log),
            executor: Arc::clone(executor),
            replaced: Mutex::default(),
            disk_full_log: MessageThrottle::default(),
            stats,
        }
    }

    #[inline]
    pub(super) fn location(&self) -> &dyn PoolLocation {
        &*self.location
    }

    /// Runs `step` under the write lock, and records the hold time.
    fn timed<T>(
        &self,
        mut engine: RwLockWriteGuard<'_, Engine>,
        step: impl FnOnce(&mut Engine) -> T,
    ) -> T {
        let start = clock::now();
        let result = step(&mut engine);
        self.stats.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        result
    }

    /// Seals the current epoch, unless it is empty. No entry may be partly applied.
    pub(super) fn seal(&self, engine: RwLockWriteGuard<'_, Engine>) -> Option<SealedEpoch> {
        self.timed(engine, |engine| engine.store_mut().seal().inspect(|_| self.pace.on_sealed()))
    }

    /// Records that a checkpoint is durable. Returns false if the pool has been replaced since.
    pub fn release(&self, published: DurableEpoch) -> bool {
        self.timed(self.engine.write(), |engine| {
            let is_same_pool = engine.store_mut().release(published);
            self.space.refresh(engine);
            is_same_pool
        })
    }

    /// Counts a stall of writers that waited for a checkpoint.
    pub(super) fn count_stall(&self, nanos: u64) {
        self.stats.count(Counter::room_waits, 1);
        self.stats.count(Counter::room_wait_usec, nanos / 1000);
    }

    /// Replaces the store, and calls `publish` before it unlocks the engine.
    pub(super) fn replace(
        &self,
        engine: RwLockWriteGuard<'_, Engine>,
        store: Store,
        checkpointer: Checkpointer,
        publish: impl FnOnce(),
    ) {
        let old = self.timed(engine, |engine| {
            self.engine.withdraw_read_snapshot();
            let store = engine.replace_store(store);
            self.space.refresh(engine);
            let checkpointer = self.replaced.lock().replace(checkpointer);
            publish();
            (store, checkpointer)
        });
        // Unmapping is slow, so it happens outside the lock.
        drop(old);
    }

    /// Takes the new pool's checkpointer, if the pool was replaced since the last call.
    pub(crate) fn take_checkpointer(&self) -> Option<Checkpointer> {
        self.replaced.lock().take()
    }

    /// Returns the options for opening a pool received from a peer. That pool may exceed the local
    /// capacity, because snapshots and failed operations grow a pool. The local limit applies again
    /// after installation.
    pub(crate) fn import_options(&self, head: &Head) -> PoolOptions {
        let engine = self.engine.read();
        // The peer's pool may have switched to filling the limit in the meantime.
        let capacity_bytes = pool_bytes(engine.store().limit_bytes()).max(head.pool_bytes());
        PoolOptions {
            capacity_bytes: capacity_bytes.max(engine.store().usage().capacity_bytes),
            // The hash key comes with the peer's pool.
            new_hash_key: [0, 0],
            new_uuid: entropy::random_16(),
        }
    }

    /// Releases the pool of a stopped replica, which idle connections may still reference.
    pub(crate) fn close(&self) {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(MIN_MEMORY_BYTES))));
        let options = PoolOptions {
            capacity_bytes: MIN_MEMORY_BYTES,
            new_hash_key: [0; 2],
            new_uuid: [0; 16],
        };
        if let Ok((store, ..)) = Store::open(mem, &options) {
            *self.engine.write() = Engine::for_data_shard(store);
        }
    }

    /// Replaces the engine's access metadata.
    pub fn set_recency(&self, recency: Arc<Recency>) {
        self.engine.write().set_recency(recency);
    }

    /// Whether the pool has ever referenced an artifact. Never blocks: returns true while the
    /// engine is write-locked.
    pub fn may_have_artifacts(&self) -> bool {
        self.engine.try_read().is_none_or(|engine| engine.store().has_artifacts())
    }

    /// Runs a step of a wipe under the writer's lock.
    pub(crate) fn wipe_step<T>(&self, step: impl FnOnce(&mut Store) -> T) -> T {
        step(self.engine.write().store_mut())
    }

    /// Frees part of the dropped trees. Returns whether more remain.
    pub(crate) fn reclaim(&self) -> Result<bool, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let (mut more, borrowed_bytes) = (true, eviction::borrowed_bytes(&engine));
        // Only the next step's blocks have been read from disk.
        let is_paged = engine.store().view().is_paged();
        while more && clock::nanos_since(start) < RECLAIM_NANOS {
            more = engine.store_mut().reclaim(if is_paged { 1 } else { RECLAIM_NODES })?;
            if is_paged && !engine.store().missing_for_reclaim().is_empty() {
                break;
            }
        }
        if eviction::borrowed_bytes(&engine) < borrowed_bytes {
            // The last snapshot is gone, and there may be no further entry to update the capacity.
            adjust_capacity_to_limit(&mut engine);
        }
        self.stats.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        Ok(more)
    }

    /// Runs one step of a compaction pass, starting a pass if needed. With `last_resort`, uses
    /// space normally reserved for writers.
    pub(crate) fn compact(
        &self,
        pass: &mut Compaction,
        last_resort: bool,
        in_flight: &InFlightEntries,
    ) -> Result<CompactionProgress, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let promised = in_flight.demand();
        engine.store_mut().reserve_for_committed(&promised);
        let mut progress = CompactionProgress::More;
        let is_paged = engine.store().view().is_paged();
        while progress == CompactionProgress::More && clock::nanos_since(start) < RECLAIM_NANOS {
            let blocks = if is_paged { 1 } else { COMPACT_BLOCKS };
            progress = engine.store_mut().compact(pass, blocks, last_resort)?;
            if is_paged && !engine.store().missing_for_compaction(pass).is_empty() {
                break;
            }
        }
        self.stats.record_lock_hold(LockKind::Write, clock::nanos_since(start));
        Ok(progress)
    }

    /// Moves hot keys together, unless they are no longer in memory.
    pub(crate) fn move_together(&self, keys: &[(Db, Vec<u8>)]) {
        self.timed(self.engine.write(), |engine| {
            for (db, name) in keys {
                let (key, view) = (engine.hash(name), engine.store().view());
                if view.probe(|| view.get(*db, &key).is_ok()).is_ok() {
                    // A key that cannot be moved stays where it is, and commands report why.
                    let _ = engine.store_mut().move_to_recent(*db, &key);
                }
            }
        });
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
        self.timed(self.engine.write(), |engine| engine.store_mut().shrink_step())
    }

    /// Returns some free pages to the system, except for `keep_bytes`. Returns whether more remain.
    pub(crate) fn release_free_pages(&self, keep_bytes: u64) -> bool {
        self.timed(self.engine.write(), |engine| engine.store_mut().release_free_pages(keep_bytes))
    }

    /// Recycles some dead blocks released by checkpoints. Returns whether more remain.
    pub(crate) fn recycle(&self) -> bool {
        self.timed(self.engine.write(), |engine| engine.store_mut().recycle_dead(RECYCLE_BLOCKS))
    }

    /// Registers `on_full` to be called whenever an epoch reaches `size`. Call once, before the
    /// first write.
    pub(crate) fn set_pace(&self, size: EpochSize, on_full: Box<dyn Fn() + Send + Sync>) {
        self.pace.begin(size, on_full);
        self.space.refresh(&self.engine.read());
    }

    /// Returns whether space was low after the last entry or checkpoint. If so, batches should be
    /// small.
    #[inline]
    pub fn is_space_low(&self) -> bool {
        self.space.is_low()
    }

    /// Returns the space that writers are waiting for, if any. While they wait, checkpoints free
    /// dead blocks as early as possible.
    pub fn requested_space(&self) -> Option<Demand> {
        let wanted = self.space.take_wanted();
        let mut engine = self.engine.write();
        let evicts = engine.evicts();
        engine.store_mut().set_is_cache(evicts);
        engine.store_mut().set_space_wanted(wanted.is_some());
        if wanted.is_some() {
            // Applying an entry normally adjusts the capacity, but a node that has just started has
            // not applied one yet.
            adjust_capacity_to_limit(&mut engine);
        }
        wanted
    }

    /// Returns whether the pool can satisfy `wanted` now.
    pub(crate) fn find_space(&self, wanted: &Demand) -> Result<bool, StoreError> {
        self.engine.write().store_mut().find_space(wanted, SpaceReserve::Deletes)
    }

    /// Whether the pool's device is too full for the pool to grow.
    #[inline]
    pub(crate) fn is_disk_full(&self) -> bool {
        self.space.is_disk_full()
    }

    /// Whether the files are in RAM and little of it is left. Reads several system files.
    pub(super) fn is_ram_short(&self) -> bool {
        self.location.free_ram_bytes().is_some_and(|bytes| bytes < RAM_MARGIN_BYTES)
    }

    /// Tries to reserve the pool's missing space on the device. Call periodically, since freed
    /// space triggers no notification.
    pub(crate) fn retry_disk_reservation(&self) {
        if self.engine.read().store().needs_preallocation() {
            if self.is_disk_full() {
                self.log.release_spares();
            }
            let mut engine = self.engine.write();
            engine.store_mut().preallocate();
            self.space.refresh(&engine);
        }
        let full = self.disk_full_error();
        if let Some(why) =
            full.filter(|why| self.disk_full_log.should_log(self.executor.now(), why))
        {
            tracing::error!("{why}; writes are limited to what fits until space is freed");
        }
    }

    /// Returns the out-of-space error of the pool's or the log's disk, if any.
    pub(super) fn disk_full_error(&self) -> Option<String> {
        // Status reports call this, so it must not wait for a slow write while there is space.
        let refusal = self.is_disk_full().then(|| self.engine.read().store().storage_full_error());
        let refusal = refusal.flatten().map(|refusal| refusal.to_string());
        refusal.or_else(|| self.log.disk_full_error().map(|refusal| refusal.to_string()))
    }
}

/// Adjusts the pool's capacity to the memory limit. Do not call during replay: acknowledged writes
/// may have been admitted under a higher limit.
pub(super) fn adjust_capacity_to_limit(engine: &mut Engine) {
    let (limit_bytes, usage) = (engine.store().limit_bytes(), engine.store().usage());
    // A lower limit admits less data, but the pool still needs working space.
    let capacity_bytes = engine.store().capacity_under(limit_bytes.max(MIN_MEMORY_BYTES))
        + eviction::borrowed_bytes(engine).max(engine.store().spare_bytes());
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
