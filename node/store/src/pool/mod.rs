//! One shard's pool: opening, sealing epochs, and recycling dead blocks.
//!
//! `Store` is the writer's handle and, when shared, the readers'. `Checkpointer` makes sealed epochs
//! durable in the background. The two interact only in [`Store::seal`] and [`Store::release`], both
//! O(1) apart from handing over lists.

mod checkpoint;
mod dead_blocks;
mod placeholder;
mod shared_memory;
mod shrink;
mod space;
mod superblock;
#[cfg(test)]
mod tests;
mod wipe;

pub use checkpoint::{Checkpointer, DurableEpoch, SealedEpoch};
pub use shared_memory::MemorySharing;
pub use superblock::{
    ChosenSuperblock, Superblock, SuperblockCopy, SuperblockInfo, choose_superblock,
    inspect_superblocks,
};

use crate::alloc::slab_record::CheckpointedEpochs;
use crate::alloc::{Alloc, Usage};
use crate::blob::{LargeValue, Record, Value};
use crate::compaction::FutilePass;
use crate::databases::ActiveDb;
use crate::error::{Corrupt, Result, StoreError};
use crate::heap::Heap;
use crate::keyspace::{Db, View, check_root};
use crate::layout::pool::{
    self, BIRTH_MASK, EXTENT, OFFSET_MASK, SUPERBLOCK_AT, capacity_within, file_bytes, sb,
};
use crate::media::{DeviceMedia, FileMedia, exists, is_device};
use crate::persist::Mem;
use crate::rewind::SealState;
use crate::snapshot::CatalogSummary;
use crate::speculation::Speculation;
use cairn_protocol::ids::{Epoch, LogIndex, Term};
use dead_blocks::{DeadBlocks, NextDead};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// Epoch numbers reserved by each open. After a crash, numbering continues past them, so none is
/// reused.
pub const EPOCHS_AHEAD: u64 = 1 << 24;
/// Maximum number of blocks retained for a snapshot that are buffered in memory before being added
/// to its dead list.
const RETAINED_BATCH: usize = 512;
/// Headroom for the largest entries and the dead blocks that they leave until a checkpoint.
const LOW_SPACE_BYTES: u64 = 3 << 20;
/// Prefetch distance for the slab state of dead blocks.
const PREFETCH_DISTANCE: usize = 12;
/// Address space is reserved for this multiple of the capacity, so that `--memory` can be raised at
/// run time.
const RESERVE_FACTOR: u64 = 4;

/// Options for opening a pool.
#[derive(Debug, Clone, Copy)]
pub struct PoolOptions {
    /// Maximum storage for the pool, in bytes.
    pub capacity_bytes: u64,
    /// The hash key to use if the pool is newly created.
    pub new_hash_key: [u64; 2],
    /// The UUID to use if the pool is newly created.
    pub new_uuid: [u8; 16],
}

/// The result of opening a pool.
#[derive(Debug, Clone)]
pub struct Opened {
    /// Whether the pool was newly created.
    pub created: bool,
    /// Epoch of the checkpointed root.
    pub epoch: Epoch,
    /// The last log entry the root contains.
    pub applied: (Term, LogIndex),
    /// A message to log about a repair made while opening.
    pub note: Option<String>,
    /// Why the pool is read-only and must not be checkpointed, if so.
    pub read_only: Option<String>,
}

/// A handle to one shard's pool. The writer uses it exclusively, and readers through shared
/// references.
pub struct Store {
    pub(crate) heap: Heap,
    pub(crate) root: u64,
    /// The snapshot catalog, or 0.
    pub(crate) catalogue: u64,
    /// Cached summary of the catalog.
    pub(crate) chains: CatalogSummary,
    pub(crate) hash_key: [u64; 2],
    pub(crate) limit_bytes: u64,
    /// The features that the pool uses, or has used: bits of [`INCOMPAT`](crate::layout::pool::INCOMPAT).
    pub(crate) features: u32,
    /// Trees dropped for lazy freeing since the pool was opened.
    pub(crate) dropped_trees: u64,
    /// Artifact references written since the pool was opened, including staged ones.
    pub(crate) artifact_puts: u64,
    /// Rollbacks to a snapshot since the pool was opened.
    pub(crate) rollbacks: u64,
    applied: (Term, LogIndex),
    clock_ms: u64,
    pub(crate) membership: Vec<u8>,
    uuid: [u8; 16],
    /// The last epoch that this run may use.
    pub(crate) ceiling: u64,
    /// Whether a log entry is being applied.
    pub(crate) is_applying_entry: bool,
    /// The epoch and allocator events of each generation that ended since the last seal. Taking a
    /// pin or a snapshot ends a generation.
    pub(crate) sealed: Vec<(u64, Vec<u64>)>,
    /// The state at the last seal, or when the pool was opened.
    pub(crate) last_seal: SealState,
    /// Dead blocks awaiting reuse.
    dead: DeadBlocks,
    /// Epoch of the previous checkpoint, the fallback for a corrupt superblock.
    fallback_epoch: u64,
    /// The last log entry that the fallback checkpoint includes.
    fallback_applied: (Term, LogIndex),
    /// The superblock of the last released checkpoint, or from the open.
    committed: Superblock,
    pins: Arc<Pins>,
    /// The epoch in which tail extents were last dropped. The file is truncated once both
    /// superblocks have reached it.
    truncation_epoch: u64,
    /// Compaction is waiting for checkpoints to free dead blocks.
    pub(crate) draining: bool,
    /// Corruption has stopped snapshot garbage collection.
    pub(crate) is_garbage_stuck: bool,
    /// Corruption has stopped fork cleanup.
    pub(crate) are_forks_stuck: bool,
    /// Checkpoints are due, even without changes, until the fallback has reached this epoch.
    checkpoints_due_upto: u64,
    /// A writer is waiting for space.
    space_wanted: bool,
    pub(crate) memory_sharing: MemorySharing,
    /// Reclamation is waiting for dead blocks to be freed.
    pub(crate) reclaim_waits: bool,
    /// Space usage after the last compaction pass that freed nothing. No new pass starts until the
    /// usage changes.
    pub(crate) futile_pass: Option<FutilePass>,
    /// The speculative execution in progress.
    pub(crate) speculation: Option<Speculation>,
    /// The database currently being modified, if it has its own root block.
    pub(crate) entered: Option<ActiveDb>,
}

/// The current epoch's counters at some point: see [`Store::garbage_mark`].
#[derive(Clone, Copy, Debug)]
pub struct GarbageMark {
    allocated_bytes: u64,
    dead_bytes: u64,
}

/// Reference counts of the epochs that readers have pinned.
#[derive(Default)]
struct Pins {
    held: parking_lot::Mutex<BTreeMap<u64, u32>>,
}

impl Pins {
    /// Returns the pinned epochs, oldest first.
    fn epochs(&self) -> Vec<u64> {
        self.held.lock().keys().copied().collect()
    }
}

/// A guard that prevents reuse of a sealed epoch's blocks while a reader uses them.
pub struct Pin {
    epoch: u64,
    root: u64,
    catalogue: u64,
    hash_key: [u64; 2],
    pins: Arc<Pins>,
    mem: Arc<Mem>,
}

impl Pin {
    /// The pinned pool's memory.
    pub fn mem(&self) -> &Arc<Mem> {
        &self.mem
    }

    /// Returns a view of the pinned state.
    pub fn view(&self) -> View<'_> {
        View::new(&self.mem, self.root, self.hash_key).with_catalog(self.catalogue)
    }

    /// Whether both pins are in the same pool. Offsets in different pools are unrelated.
    pub fn is_same_pool(&self, other: &Pin) -> bool {
        Arc::ptr_eq(&self.mem, &other.mem)
    }

    /// Resolves a handle found in this pin's view. Any other handle gives an error or a wrong
    /// value.
    pub fn large_value(&self, long: LargeValue) -> Value<'_> {
        long.resolve(&self.mem)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut held = self.pins.held.lock();
        if let Some(count) = held.get_mut(&self.epoch) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.epoch);
            }
        }
    }
}

impl Store {
    /// Opens the pool in the file or on the devdax device at `path`, creating it when there is none.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Corrupt`], [`StoreError::Newer`]: each names the file.
    pub fn open_file(path: &Path, options: &PoolOptions) -> Result<(Store, Checkpointer, Opened)> {
        make_writable(Store::open_file_early(path, options)?)
    }

    /// Like [`Store::open_file`], without waiting for the disk. The pool is readable at once, and
    /// writable after [`Checkpointer::begin`].
    ///
    /// # Errors
    /// As [`Store::open_file`].
    pub fn open_file_early(
        path: &Path,
        options: &PoolOptions,
    ) -> Result<(Store, Checkpointer, Opened)> {
        if is_device(path) {
            let media = DeviceMedia::open(path)?;
            return Store::open_early(Arc::new(Mem::new(Box::new(media))), options);
        }
        let reserve = address_space(options.capacity_bytes);
        // Never replace a pool just because it is inaccessible.
        let file_exists = exists(path)
            .map_err(|e| StoreError::io(format!("looking for the pool {}", path.display()), e))?;
        if path.is_symlink() && !file_exists {
            // The symlink's target may be missing only temporarily, so do not create an empty pool
            // in its place.
            let operation =
                format!("following the dangling symlink {} to the pool", path.display());
            return Err(StoreError::io(operation, std::io::ErrorKind::NotFound.into()));
        }
        if !file_exists {
            create_file(path, options)?;
            let (media, _) = FileMedia::open(path, reserve)?;
            let (store, checkpointer, opened) =
                Store::open_early(Arc::new(Mem::new(Box::new(media))), options)?;
            return Ok((store, checkpointer, Opened { created: true, ..opened }));
        }
        let (media, _) = FileMedia::open(path, reserve)?;
        Store::open_early(Arc::new(Mem::new(Box::new(media))), options)
    }

    /// Opens the pool on a medium, creating it on an empty one.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Corrupt`], [`StoreError::Newer`].
    pub fn open(mem: Arc<Mem>, options: &PoolOptions) -> Result<(Store, Checkpointer, Opened)> {
        make_writable(Store::open_early(mem, options)?)
    }

    /// Like [`Store::open_file_early`], for the file of a partial pool.
    ///
    /// # Errors
    /// As [`Store::open_file`].
    pub fn open_partial(
        path: &Path,
        options: &PoolOptions,
        partial: Arc<crate::Partial>,
    ) -> Result<(Store, Checkpointer, Opened)> {
        let (media, _) = FileMedia::open(path, address_space(options.capacity_bytes))?;
        Store::open_early(Arc::new(Mem::of_partial(Box::new(media), partial)), options)
    }

    fn open_early(mem: Arc<Mem>, options: &PoolOptions) -> Result<(Store, Checkpointer, Opened)> {
        let created = mem.media().is_empty();
        if created {
            create(&mem, options)?;
        }
        let chosen = choose_superblock(&mem)?;
        check_length(&mem, &chosen.superblock)?;
        let superblock = chosen.superblock;
        let is_fallback = chosen.other_is_bad.is_some();
        let committed = CheckpointedEpochs { is_fallback, ..checkpointed_epochs(&superblock) };
        if superblock.root | superblock.snapshots != 0 {
            mem.verify_on_access(superblock.epoch);
        }
        mem.set_current_epoch(superblock.ceiling + 1);
        mem.set_values_sealed_from(superblock.epoch + 1);
        check_root(&mem, superblock.root & OFFSET_MASK)?;
        let mut store = Store::new(mem.clone(), &superblock, &committed, options);
        store.heap.alloc.detect_holes();
        let read_only = match store.load_snapshot_state() {
            Err(StoreError::Corrupt(corruption)) => Some(unknown_snapshots(corruption)),
            found => found.map(|()| None)?,
        };
        let opened = Opened {
            created,
            epoch: Epoch(superblock.epoch),
            applied: superblock.applied,
            note: chosen
                .other_is_bad
                .map(|bad| format!("{bad}; opened epoch {} from the other copy", superblock.epoch)),
            read_only,
        };
        let checkpointer = Checkpointer::for_opened_pool(mem, superblock, committed, chosen.copy);
        Ok((store, checkpointer, opened))
    }

    /// Opens a pool read-only. Also returns the checkpointed epochs, the extent count, and a note
    /// on what a normal open would repair.
    pub(crate) fn open_read_only(
        mem: Arc<Mem>,
    ) -> Result<(Store, CheckpointedEpochs, u64, Option<String>)> {
        let chosen = choose_superblock(&mem)?;
        let (store, committed) = Store::open_read_only_with(mem, &chosen.superblock)?;
        Ok((store, committed, chosen.superblock.extents, chosen.other_is_bad))
    }

    /// Like [`Store::open_read_only`], for a pool whose superblocks, given as `superblock`, are not written
    /// yet.
    pub(crate) fn open_read_only_with(
        mem: Arc<Mem>,
        superblock: &Superblock,
    ) -> Result<(Store, CheckpointedEpochs)> {
        check_length(&mem, superblock)?;
        check_root(&mem, superblock.root & OFFSET_MASK)?;
        let committed = checkpointed_epochs(superblock);
        let options = PoolOptions { capacity_bytes: 0, new_hash_key: [0; 2], new_uuid: [0; 16] };
        let mut store = Store::new(mem, superblock, &committed, &options);
        // Ignore errors here: corruption is reported when the snapshots are read.
        let _ = store.load_snapshot_state();
        Ok((store, committed))
    }

    fn new(
        mem: Arc<Mem>,
        sb: &Superblock,
        committed: &CheckpointedEpochs,
        options: &PoolOptions,
    ) -> Store {
        let alloc = Alloc::new(
            mem.clone(),
            committed.clone(),
            sb.extents,
            sb.live_bytes,
            options.capacity_bytes,
        );
        let store = Store {
            heap: Heap::new(mem, alloc, sb.ceiling + 1),
            root: sb.root,
            catalogue: sb.snapshots,
            chains: CatalogSummary::default(),
            hash_key: sb.hash_key,
            limit_bytes: sb.limit_bytes,
            features: sb.features,
            dropped_trees: 0,
            artifact_puts: 0,
            rollbacks: 0,
            applied: sb.applied,
            clock_ms: sb.clock_ms,
            membership: sb.membership.clone(),
            uuid: sb.uuid,
            ceiling: sb.ceiling + EPOCHS_AHEAD,
            is_applying_entry: false,
            sealed: Vec::new(),
            last_seal: SealState::of(sb),
            dead: DeadBlocks::default(),
            fallback_epoch: sb.epoch,
            fallback_applied: sb.applied,
            committed: sb.clone(),
            pins: Arc::default(),
            // A crash may have left the file longer than the superblocks say.
            truncation_epoch: sb.ceiling + 1,
            draining: false,
            is_garbage_stuck: false,
            are_forks_stuck: false,
            checkpoints_due_upto: 0,
            space_wanted: false,
            memory_sharing: MemorySharing::Exclusive,
            reclaim_waits: false,
            futile_pass: None,
            speculation: None,
            entered: None,
        };
        store.publish_cursor_form();
        store
    }

    /// Returns the term and index of the last applied log entry.
    pub fn applied(&self) -> (Term, LogIndex) {
        self.applied
    }

    /// Returns the last log entry that neither the last checkpoint nor its fallback needs.
    pub fn purgeable_upto(&self) -> (Term, LogIndex) {
        self.fallback_applied
    }

    /// The shard's clock: the latest entry timestamp since it was last set.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Records that the entry at `term` and `index`, with timestamp `clock_ms`, has been applied.
    pub fn set_applied(&mut self, term: Term, index: LogIndex, clock_ms: u64) {
        self.applied = (term, index);
        self.clock_ms = self.clock_ms.max(clock_ms);
    }

    /// Sets the shard's clock, possibly backwards.
    pub fn set_clock_ms(&mut self, clock_ms: u64) {
        self.clock_ms = clock_ms;
    }

    /// Returns the Raft membership as of the last applied entry, as opaque bytes.
    pub fn membership(&self) -> &[u8] {
        &self.membership
    }

    /// Sets the membership, at most 1,024 bytes.
    ///
    /// # Errors
    /// [`StoreError::TooLong`].
    pub fn set_membership(&mut self, membership: &[u8]) -> Result<()> {
        if membership.len() > sb::MEMBERSHIP_MAX {
            return Err(StoreError::TooLong {
                what: "a membership",
                len_bytes: membership.len() as u64,
                max_bytes: sb::MEMBERSHIP_MAX as u64,
            });
        }
        self.membership = membership.to_vec();
        Ok(())
    }

    /// Sets the maximum storage for this replica's pool.
    pub fn set_capacity_bytes(&mut self, capacity_bytes: u64) {
        self.heap.alloc.set_capacity(capacity_bytes);
    }

    /// The largest effective [`set_capacity_bytes`](Self::set_capacity_bytes) without reopening the
    /// pool.
    pub fn capacity_bytes_max(&self) -> u64 {
        capacity_within(self.heap.mem.media().reserved())
    }

    /// Returns the pool's UUID.
    pub fn uuid(&self) -> [u8; 16] {
        self.uuid
    }

    /// Returns the current epoch, to which new writes belong.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.heap.epoch)
    }

    /// Returns the last epoch known to be durable.
    pub fn checkpointed_epoch(&self) -> Epoch {
        Epoch(self.committed.epoch)
    }

    /// The last superblock's ceiling. Before the first checkpoint, this is the last epoch that the
    /// previous process could have used.
    pub(crate) fn checkpointed_ceiling(&self) -> u64 {
        self.committed.ceiling
    }

    /// Returns the pool's space usage.
    pub fn usage(&self) -> Usage {
        self.heap.alloc.usage()
    }

    /// Returns a shared handle to the pool's mapped memory.
    pub fn mem_arc(&self) -> Arc<Mem> {
        self.heap.mem.clone()
    }

    /// Bytes of blocks that died since the last seal, used to schedule checkpoints.
    pub fn epoch_dead_bytes(&self) -> u64 {
        self.heap.alloc.epoch_dead_bytes()
    }

    /// Returns the start of a span of writes, for [`garbage_bytes_since`](Self::garbage_bytes_since).
    #[inline]
    pub fn garbage_mark(&self) -> GarbageMark {
        let allocated_bytes = self.heap.alloc.epoch_bytes();
        GarbageMark { allocated_bytes, dead_bytes: self.epoch_dead_bytes() }
    }

    /// Estimates the bytes that writes of this epoch have left for checkpoints to free. The size of a
    /// dropped tree is unknown until it is freed, so what was allocated in its place counts instead.
    #[inline]
    pub fn garbage_bytes_since(&self, mark: GarbageMark) -> u64 {
        let dead_bytes = self.epoch_dead_bytes().saturating_sub(mark.dead_bytes);
        let allocated_bytes = self.heap.alloc.epoch_bytes().saturating_sub(mark.allocated_bytes);
        if allocated_bytes > dead_bytes && self.has_dropped() {
            allocated_bytes
        } else {
            dead_bytes
        }
    }

    /// Returns the number of allocator events and the bytes allocated since the last seal.
    pub fn epoch_load(&self) -> (usize, u64) {
        (self.heap.alloc.epoch_events(), self.heap.alloc.epoch_bytes())
    }

    /// Whether space is so low that writers should wait for a checkpoint to free dead blocks, or
    /// for compaction.
    pub fn needs_backpressure(&self) -> bool {
        self.needs_dead_blocks() || self.is_nearly_out_of_slabs() && self.should_compact(true)
    }

    /// Whether almost no free slabs are left.
    pub fn is_nearly_out_of_slabs(&self) -> bool {
        self.heap.alloc.free_slab_bytes() < LOW_SPACE_BYTES
    }

    /// Whether space is low and an old pin prevents dead blocks from being freed.
    pub fn is_blocked_by_pin(&self) -> bool {
        self.needs_dead_blocks() && self.dead.is_stuck()
    }

    fn needs_dead_blocks(&self) -> bool {
        let usage = self.heap.alloc.usage();
        let low_watermark =
            (usage.capacity_bytes / 32).max(LOW_SPACE_BYTES.min(usage.capacity_bytes / 5));
        let alloc = &self.heap.alloc;
        usage.dead_bytes > 0
            && (alloc.free_bytes() < low_watermark || alloc.free_slab_bytes() < LOW_SPACE_BYTES)
    }

    /// Whether an idle pool should checkpoint just to free dead blocks. That is worthwhile if they
    /// take up much of the pool, or may keep an artifact's file from being deleted.
    fn would_checkpoint_free_space(&self) -> bool {
        (self.is_fragmented_with_dead() || self.has_artifacts())
            && self.dead.would_free(self.committed.epoch, &self.pins.epochs())
    }

    /// Whether all blocks that died up to `epoch` have been freed.
    pub(crate) fn is_released(&self, epoch: u64) -> bool {
        self.fallback_epoch >= epoch && !self.dead.awaits(epoch)
    }

    /// Frees up to `budget` dead blocks that checkpoints have released. Returns whether more
    /// remain.
    pub fn recycle_dead(&mut self, budget: usize) -> bool {
        self.recycle(budget);
        self.dead.has_reusable()
    }

    /// Ends the current epoch for a checkpoint. Returns `None` if no checkpoint is due, or during
    /// speculative execution.
    pub fn seal(&mut self) -> Option<SealedEpoch> {
        if self.is_speculating() {
            return None;
        }
        // If the pool is full, the updates stay in memory for the next checkpoint.
        let _ = self.update_catalog();
        let is_new = self.heap.alloc.epoch_events() > 0
            || !self.sealed.is_empty()
            || self.applied != self.sealed_applied();
        // A checkpoint without changes is still useful: it frees the blocks that died in the
        // previous checkpoint. Truncating the file needs two checkpoints.
        let is_dead_awaited =
            self.needs_dead_blocks() || self.draining || self.space_wanted || self.reclaim_waits;
        // The log cannot be purged past the fallback checkpoint. If space is needed, write a
        // checkpoint even without changes, to advance the fallback. Other pools can always use the space.
        let is_wanted = self.space_wanted || self.memory_sharing != MemorySharing::Exclusive;
        let is_log_awaited = is_wanted && self.fallback_applied != self.committed.applied;
        let is_due = is_new
            || self.awaits_truncation()
            || self.fallback_epoch < self.checkpoints_due_upto
            || is_log_awaited
            || self.dead.is_held() && is_dead_awaited
            || self.would_checkpoint_free_space();
        if !is_due {
            // Stay in the current epoch: only a limited range of epoch numbers is reserved, and
            // only a checkpoint extends it.
            return None;
        }
        self.end_generation();
        self.last_seal = self.seal_state();
        let usage = self.heap.alloc.usage();
        let sealed = SealedEpoch {
            uuid: self.uuid,
            epoch: self.heap.epoch - 1,
            events: std::mem::take(&mut self.sealed),
            root: self.root,
            snapshots: self.catalogue,
            applied: self.applied,
            clock_ms: self.clock_ms,
            membership: self.membership.clone(),
            limit_bytes: self.limit_bytes,
            features: self.features,
            extents: self.heap.alloc.extents(),
            live_bytes: usage.live_bytes,
        };
        self.switch_event_area();
        Some(sealed)
    }

    /// Makes all current blocks immutable; later writes copy them.
    pub(crate) fn end_generation(&mut self) {
        assert!(!self.is_speculating(), "speculative writes are never sealed");
        // If the pool is full, the updates stay in memory for the next generation.
        let _ = self.update_catalog();
        if self.heap.alloc.epoch_events() > 0 {
            self.record_events();
            let events = self.heap.alloc.take_events();
            self.sealed.push((self.heap.epoch, events));
        }
        self.heap.epoch += 1;
        self.heap.mem.set_current_epoch(self.heap.epoch);
    }

    /// Whether the pool may hold data derived from keys, such as search indexes.
    #[inline]
    pub fn may_have_derived(&self) -> bool {
        use crate::layout::pool::{DATABASES, DERIVED};
        self.features & (DERIVED | DATABASES) != 0
    }

    /// Pins the current state, for a long read without the lock.
    pub fn pin(&mut self) -> Pin {
        if self.heap.alloc.epoch_events() > 0 {
            self.end_generation();
        }
        self.pin_root(self.root, self.catalogue)
    }

    /// Returns a read snapshot of the current data, for readers during a long write. It may be read
    /// and pinned while the returned pin lives. It must not be written, and has no slab state.
    pub fn read_snapshot(&mut self) -> (Store, Pin) {
        let pin = self.pin();
        let heap = Heap::new(self.mem_arc(), self.heap.alloc.for_read_snapshot(), self.heap.epoch);
        let store = Store {
            heap: Heap { keep_upto: self.heap.keep_upto, ..heap },
            membership: self.membership.clone(),
            sealed: Vec::new(),
            last_seal: self.last_seal.clone(),
            dead: DeadBlocks::default(),
            committed: self.committed.clone(),
            pins: self.pins.clone(),
            futile_pass: None,
            speculation: None,
            entered: None,
            ..*self
        };
        (store, pin)
    }

    /// Pins a sealed root: its blocks are not reused while the pin lives.
    pub(crate) fn pin_root(&self, root: u64, catalogue: u64) -> Pin {
        self.pin_at(self.heap.epoch - 1, root, catalogue)
    }

    /// Pins the last released checkpoint, and returns its superblock.
    pub(crate) fn pin_checkpoint(&self) -> (Pin, &Superblock) {
        let Superblock { epoch, root, snapshots, .. } = self.committed;
        (self.pin_at(epoch, root, snapshots), &self.committed)
    }

    /// Returns the blocks that are still allocated, but that the last released checkpoint no longer
    /// references.
    pub(crate) fn dead_blocks(&self) -> Vec<u64> {
        self.dead.all()
    }

    fn pin_at(&self, epoch: u64, root: u64, catalogue: u64) -> Pin {
        debug_assert!(epoch < self.heap.epoch, "only immutable blocks are pinned");
        *self.pins.held.lock().entry(epoch).or_insert(0) += 1;
        Pin {
            epoch,
            root,
            catalogue,
            hash_key: self.hash_key,
            pins: self.pins.clone(),
            mem: self.heap.mem.clone(),
        }
    }

    /// Records a durable checkpoint: blocks that died before the previous root become reusable once
    /// no reader sees them. Returns false, doing nothing, if the checkpoint belongs to a pool that
    /// this one has replaced.
    pub fn release(&mut self, published: DurableEpoch) -> bool {
        if published.state.uuid != self.uuid {
            return false;
        }
        // Blocks are freed by these epochs, so a release out of order would free live ones.
        assert!(published.state.epoch > self.committed.epoch, "checkpoints are released in order");
        assert!(published.state.epoch < self.heap.epoch, "a checkpointed epoch has ended");
        self.fallback_epoch = self.committed.epoch;
        self.fallback_applied = self.committed.applied;
        let fallback_extents = self.committed.extents;
        self.committed = published.state;
        self.update_ceiling(self.committed.ceiling);
        self.heap.alloc.counted_extents = fallback_extents.max(self.committed.extents);
        self.heap.mem.note_sealed(self.committed.epoch);
        let pinned = self.pins.epochs();
        let is_needed = self.needs_dead_blocks()
            || self.space_wanted
            || self.memory_sharing == MemorySharing::Low;
        self.dead.release(published.dead, self.fallback_epoch, pinned, is_needed);
        true
    }

    /// Frees up to `budget` dead blocks. Each write frees a few, so that the blocks released by a
    /// checkpoint are not all freed in one pause.
    pub(crate) fn recycle(&mut self, budget: usize) {
        if self.heap.kept.len() >= RETAINED_BATCH && !self.is_speculating() {
            let _ = self.record_retained();
        }
        self.reuse_dead(budget);
    }

    /// Frees dead blocks before writing `bytes` in chunks. Chunks need more blocks than a write
    /// normally frees, so the file would otherwise grow despite dead blocks.
    pub(crate) fn recycle_for_chunks(&mut self, bytes: u64) {
        self.reuse_dead(2 * (bytes as usize).div_ceil(crate::layout::pool::CHUNK_BYTES));
    }

    #[inline]
    fn reuse_dead(&mut self, budget: usize) {
        for _ in 0..budget {
            // Slab state is scattered, so prefetch it while freeing other blocks.
            if let Some(block) = self.dead.peek(PREFETCH_DISTANCE) {
                self.heap.alloc.prefetch_slab(block);
            }
            if let Some(block) = self.dead.peek(PREFETCH_DISTANCE / 2) {
                self.heap.alloc.prefetch_bits(block);
            }
            match self.dead.next(&self.heap.mem) {
                NextDead::Free(block) => {
                    // If the allocator rejects the block, leak it rather than risk reusing live
                    // data. `check` reports the leak.
                    drop(self.heap.alloc.reuse(block));
                }
                NextDead::Held => {}
                NextDead::Nothing => return,
            }
        }
    }

    /// Returns a predicate that tells whether deleting a record would free space soon. It is false
    /// while a snapshot, fork or pin still references the record.
    pub fn frees_space(&self, db: Db) -> impl Fn(&Record<'_>) -> bool {
        let oldest = self.pins.held.lock().keys().next().copied().unwrap_or(0);
        let seen_upto =
            self.heap.keep_upto.max(oldest).max(self.view().shared_upto(db).unwrap_or(0));
        move |record| {
            self.heap.mem.word(record.offset()).is_ok_and(|word| word & BIRTH_MASK > seen_upto)
        }
    }
}

fn make_writable(mut pool: (Store, Checkpointer, Opened)) -> Result<(Store, Checkpointer, Opened)> {
    pool.1.begin()?;
    Ok(pool)
}

/// Returns the address space to reserve for a pool of `capacity_bytes`, allowing for growth.
fn address_space(capacity_bytes: u64) -> u64 {
    let extents = capacity_bytes / EXTENT + 1;
    file_bytes(extents) * RESERVE_FACTOR
}

/// The operator message for unreadable snapshots.
fn unknown_snapshots(corruption: Corrupt) -> String {
    format!(
        "the snapshots cannot be read: {}; the data is served and nothing is written",
        StoreError::Corrupt(corruption)
    )
}

fn checkpointed_epochs(superblock: &Superblock) -> CheckpointedEpochs {
    let mut voids = superblock.voids.clone();
    if superblock.ceiling > superblock.epoch {
        voids.push((superblock.epoch, superblock.ceiling));
    }
    CheckpointedEpochs { epoch: superblock.epoch, voids, is_fallback: false }
}

fn check_length(mem: &Mem, superblock: &Superblock) -> Result<()> {
    let (have, need) = (mem.media().len(), file_bytes(superblock.extents));
    if have < need {
        return Err(StoreError::Corrupt(Corrupt {
            what: format!("the pool is truncated: it should have {need} bytes but ends"),
            offset: have,
            path: mem.media().path().map(Into::into),
        }));
    }
    Ok(())
}

/// Writes the superblocks of an empty pool.
fn create(mem: &Arc<Mem>, options: &PoolOptions) -> Result<()> {
    let backed = SUPERBLOCK_AT.map(|at| (at, pool::PAGE));
    mem.grow(file_bytes(0), &backed)?;
    let first = Superblock {
        uuid: options.new_uuid,
        sequence: 1,
        epoch: 1,
        ceiling: 1,
        hash_key: options.new_hash_key,
        ..Superblock::default()
    };
    // One fence suffices, since the pool gets its final name only after both copies are durable.
    first.put(mem, 0)?;
    Superblock { sequence: 2, ..first }.put(mem, 1)?;
    mem.fence()
}

/// Creates a pool under a temporary name and renames it. A pool under its final name therefore has
/// valid superblocks, and their absence means corruption rather than an interrupted creation.
fn create_file(path: &Path, options: &PoolOptions) -> Result<()> {
    let fail = |operation: &str, e| StoreError::io(format!("{operation} {}", path.display()), e);
    let fresh = path.with_extension("new");
    if fresh.exists() {
        std::fs::remove_file(&fresh).map_err(|e| fail("removing an unfinished", e))?;
    }
    {
        let (media, _) = FileMedia::open(&fresh, file_bytes(0))?;
        create(&Arc::new(Mem::new(Box::new(media))), options)?;
    }
    rename_durably(&fresh, path).map_err(|e| fail("creating the pool", e))
}

/// Renames a file within a directory, and syncs the directory.
pub(crate) fn rename_durably(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::rename(from, to)?;
    let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
    std::fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
