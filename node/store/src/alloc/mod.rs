//! The slab allocator: extents, slabs and size classes.
//!
//! The bitmaps here are the writer's *working* copies: a bit is set from allocation until the block
//! may be reused. They run ahead of the durable bitmaps, so the checkpointer (`pool::seal_state`)
//! computes those from each epoch's events instead. A crash loses all of this module's state; slabs
//! load lazily from their records.

pub(crate) mod compaction_victims;
mod paged;
mod preallocation;
pub mod slab_record;
pub(crate) mod space_check;
pub(crate) mod sparse;
mod wipe;

use crate::error::{Result, StoreError};
use crate::layout::pool::{
    CLASS_BY_WORDS, CLASS_BYTES, EXTENT, OFFSET_MASK, RECORDS_PER_EXTENT_BYTES, SLAB,
    SLABS_PER_EXTENT, capacity_within, extent_at, extent_of, file_bytes, records_at,
};
use crate::persist::{Mem, prefetch};
use crate::resume::{Savepoints, Slabs};
use crate::speculation::{AllocCounts, AllocMark, GenerationLog};
use preallocation::Preallocation;
use slab_record::{Bits, CheckpointedEpochs};
use sparse::FreePages;
use std::collections::{BTreeSet, VecDeque};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// Encoding of an epoch's allocation events. Each is one word, with the event type in the top bits
/// and an offset in the low 48.
pub mod event {
    #![allow(missing_docs)]
    /// A block was allocated; its CRC is still to be filled in.
    pub const ALLOC: u64 = 0 << 60;
    /// A block was allocated and carries its CRC.
    pub const ALLOC_SEALED: u64 = 1 << 60;
    /// A block of this epoch was freed and may be reused immediately.
    pub const FREE: u64 = 2 << 60;
    /// A block from an earlier epoch was freed, but cannot be reused yet.
    pub const DEAD: u64 = 3 << 60;
    /// A slab was assigned to the size class in bits 48-55.
    pub const FORMAT: u64 = 4 << 60;
    pub const TAG: u64 = 7 << 60;
}

/// Maximum extents to load in search of free space before growing the file instead, so that one
/// allocation never scans the whole pool.
const LOADS_BEFORE_GROWTH: usize = 8;

/// Free slabs required before a change starts: one per block size that it may need, plus a margin.
const SLABS_PER_CHANGE: usize = 24;

/// Multiple of its capacity that a pool may grow to in order to apply committed entries.
const OVERGROWTH_FACTOR: u64 = 2;

/// Spare extents allowed above current usage while a pool is over capacity.
const SHRINK_HEADROOM_EXTENTS: u64 = 3;

/// Number of extents that may be added beyond the capacity, so that compaction can start in a
/// completely full pool.
const EMERGENCY_EXTENTS: u64 = 2;

const NO_CLASS: u8 = u8::MAX;

/// Bytes to prefetch of the next block to be allocated.
const PREFETCH_BYTES: u64 = 256;

struct Slab {
    class: u8,
    used: u16,
    /// The bitmap word at which to start searching for a free block.
    hint: u16,
    /// On its class's list of partial slabs.
    listed: bool,
    /// Being compacted: takes no allocations until it is empty or compaction ends.
    leaving: bool,
    /// Holds blocks visible to snapshots, so it cannot be compacted.
    stuck: bool,
    /// Its record is corrupt: existing blocks stay, and nothing more is allocated here.
    is_corrupt: bool,
    bits: Bits,
}

impl Slab {
    fn empty() -> Slab {
        Slab {
            class: NO_CLASS,
            used: 0,
            hint: 0,
            listed: false,
            leaving: false,
            stuck: false,
            is_corrupt: false,
            bits: Box::default(),
        }
    }

    /// A slab whose record is corrupt: full, with no class.
    fn unreadable() -> Slab {
        Slab { is_corrupt: true, ..Slab::empty() }
    }

    /// Whether the slab is empty and not corrupt.
    fn is_unused(&self) -> bool {
        self.used == 0 && !self.is_corrupt
    }

    fn is_full(&self) -> bool {
        self.used as usize == slab_record::capacity(self.class)
    }

    /// Allocates the first free block at or after the hint, and returns its index.
    #[inline]
    fn take(&mut self) -> Option<usize> {
        let capacity = slab_record::capacity(self.class);
        if self.used as usize == capacity {
            return None;
        }
        let (words, mut word) = (self.bits.len(), self.hint as usize);
        for _ in 0..words {
            let bit = (!self.bits[word]).trailing_zeros() as usize;
            let index = word * 64 + bit;
            if bit < 64 && index < capacity {
                self.bits[word] |= 1 << bit;
                self.used += 1;
                self.hint = word as u16;
                return Some(index);
            }
            word = if word + 1 == words { 0 } else { word + 1 };
        }
        None
    }

    /// The next free block, if it is near the hint.
    #[inline]
    fn next(&self) -> Option<usize> {
        let near = self.bits.iter().enumerate().skip(self.hint as usize).take(3);
        let mut free = near.filter(|(_, bits)| **bits != u64::MAX);
        free.next().map(|(word, bits)| word * 64 + (!bits).trailing_zeros() as usize)
    }
}

/// An extent whose slab records have been loaded.
struct Extent {
    slabs: Box<[Slab]>,
    /// At least one slab record is corrupt. Cached to avoid checking each slab.
    has_corruption: bool,
}

impl Deref for Extent {
    type Target = [Slab];

    fn deref(&self) -> &[Slab] {
        &self.slabs
    }
}

impl DerefMut for Extent {
    fn deref_mut(&mut self) -> &mut [Slab] {
        &mut self.slabs
    }
}

impl FromIterator<Slab> for Extent {
    fn from_iter<I: IntoIterator<Item = Slab>>(slabs: I) -> Extent {
        let slabs: Box<[Slab]> = slabs.into_iter().collect();
        let has_corruption = slabs.iter().any(|slab| slab.is_corrupt);
        Extent { slabs, has_corruption }
    }
}

/// Result of reading a slab's record.
enum RecordLookup {
    /// The slab has never been used.
    Nothing,
    Record(slab_record::SlabRecord),
    /// The slab's record is corrupt.
    Corrupt,
}

#[derive(Default)]
struct Class {
    current: Option<u64>,
    /// Slabs with free blocks; entries may be stale and are validated on use. FIFO, because the
    /// oldest has accumulated more free blocks, which improves write locality.
    partial: VecDeque<u64>,
    /// In a pool that keeps its holes, the number of leading entries of `partial` that are chosen.
    prepared: usize,
}

/// Space usage, for INFO and `inspect`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// Bytes of data extents in the file.
    pub extents_bytes: u64,
    /// Bytes of slabs that hold blocks, including slabs not yet loaded.
    pub used_bytes: u64,
    /// Bytes of live blocks, rounded up to their size classes.
    pub live_bytes: u64,
    /// Bytes of dead blocks that are not yet reusable.
    pub dead_bytes: u64,
    /// Bytes of dead blocks retained for snapshots.
    pub kept_bytes: u64,
    /// Configured capacity, in bytes.
    pub capacity_bytes: u64,
}

/// The allocator's in-memory state. Only the single writer uses it.
pub struct Alloc {
    mem: Arc<Mem>,
    committed: CheckpointedEpochs,
    extents: Vec<Option<Extent>>,
    classes: Vec<Class>,
    /// Free slabs, allocated lowest first: contiguous dirty pages sync ten times faster, and the
    /// end of the file drains.
    free_slabs: BTreeSet<u64>,
    /// Slabs assigned to a class, in the loaded extents.
    slabs_in_use: u64,
    /// Slabs being compacted.
    slabs_compacting: u64,
    extents_loaded: u64,
    /// The first extent that might still be unloaded.
    unloaded: usize,
    capacity_bytes: u64,
    /// Number of extents that fit in the reserved address range. The pool cannot grow past this,
    /// even if its memory limit is raised further.
    extents_mapped_at_most: u64,
    /// Free-space state of the underlying storage.
    preallocation: Preallocation,
    /// Set if free slabs are holes in the file.
    sparse: Option<FreePages>,
    /// The highest extent count that either superblock may record.
    pub(crate) counted_extents: u64,
    /// Extent limit while the pool is over capacity, including working space for compaction.
    temporary_extent_limit: u64,
    live_bytes: u64,
    dead_bytes: u64,
    kept_bytes: u64,
    events: Vec<u64>,
    epoch_bytes: u64,
    epoch_dead_bytes: u64,
    /// Space reserved for committed operations, which compaction must not use.
    pub(crate) reserved_bytes: u64,
    /// Slabs reserved for dropping snapshots.
    pub(crate) held_slabs: u64,
    /// Whether the pool is in cache mode, where keys are evicted to free space.
    pub(crate) is_cache: bool,
    /// The current writes belong to a committed entry and must not run out of space.
    pub(crate) is_applying_committed: bool,
    /// Dead blocks that cannot be freed.
    pub(crate) leaked: Leaked,
    /// Blocks of the current epoch freed since the last savepoint; `None` if frees are not
    /// deferred.
    freed: Option<Vec<u64>>,
    /// Used to invalidate the last savepoint if the blocks in `freed` must be reused early.
    savepoints: Option<Arc<Savepoints>>,
    /// The length of `freed` when the current in-place speculative execution began. A rollback
    /// truncates `freed` to this length.
    pub(crate) freed_before_speculation: Option<usize>,
    /// The current writes are on a speculative branch and will be undone.
    pub(crate) is_on_branch: bool,
    /// Slab state inherited from the previous process, kept until the slabs are loaded.
    pub(crate) resumed: Slabs,
}

/// Dead blocks that cannot be freed because an ancestor or their slab record is corrupt. They stay
/// marked as in use, also after a restart, and are never overwritten.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leaked {
    /// Number of leaked subtrees.
    pub pieces: u64,
    /// File offset of the first one.
    pub first_at: Option<u64>,
}

impl Leaked {
    /// Records a leaked block.
    pub(crate) fn record(&mut self, at: u64) {
        self.pieces += 1;
        self.first_at.get_or_insert(at);
    }
}

impl Alloc {
    /// Creates an allocator for a pool with `extents` data extents, none of them loaded yet.
    pub fn new(
        mem: Arc<Mem>,
        committed: CheckpointedEpochs,
        extents: u64,
        live_bytes: u64,
        capacity_bytes: u64,
    ) -> Alloc {
        let most_bytes = capacity_within(mem.media().reserved());
        Alloc {
            mem,
            committed,
            extents: (0..extents).map(|_| None).collect(),
            classes: CLASS_BYTES.iter().map(|_| Class::default()).collect(),
            free_slabs: BTreeSet::new(),
            slabs_in_use: 0,
            slabs_compacting: 0,
            extents_loaded: 0,
            unloaded: 0,
            capacity_bytes,
            extents_mapped_at_most: most_bytes / (EXTENT + RECORDS_PER_EXTENT_BYTES),
            preallocation: Preallocation::default(),
            sparse: None,
            counted_extents: extents,
            temporary_extent_limit: extents + SHRINK_HEADROOM_EXTENTS,
            live_bytes,
            dead_bytes: 0,
            kept_bytes: 0,
            events: Vec::new(),
            epoch_bytes: 0,
            epoch_dead_bytes: 0,
            reserved_bytes: 0,
            held_slabs: 0,
            is_cache: false,
            is_applying_committed: false,
            leaked: Leaked::default(),
            freed: None,
            savepoints: None,
            freed_before_speculation: None,
            is_on_branch: false,
            resumed: Slabs::new(),
        }
    }

    /// Returns an allocator with the same [usage](Self::usage) and no loaded slabs, for a read
    /// snapshot.
    pub(crate) fn for_read_snapshot(&self) -> Alloc {
        let (mem, committed) = (self.mem.clone(), self.committed.clone());
        Alloc {
            slabs_in_use: self.slabs_in_use,
            extents_loaded: self.extents_loaded,
            dead_bytes: self.dead_bytes,
            kept_bytes: self.kept_bytes,
            ..Alloc::new(mem, committed, self.extents(), self.live_bytes, self.capacity_bytes)
        }
    }

    /// Returns a slab's class and bitmap, or `None` if it is unused or does not exist.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when its record is corrupt.
    pub(crate) fn slab_in_use(&self, slab: u64) -> Result<Option<(u8, Bits)>> {
        match self.extents.get((slab / SLABS_PER_EXTENT) as usize) {
            None => Ok(None),
            Some(Some(extent)) if !extent[(slab % SLABS_PER_EXTENT) as usize].is_corrupt => {
                let slab = &extent[(slab % SLABS_PER_EXTENT) as usize];
                Ok((slab.class != NO_CLASS).then(|| (slab.class, slab.bits.clone())))
            }
            Some(_) => {
                let found = match self.resumed.get(slab as usize) {
                    Some(Some(resumed)) => Some(resumed.clone()),
                    _ => slab_record::read(&self.mem, slab, &self.committed)?,
                };
                Ok(found.map(|record| (record.class, record.bits)))
            }
        }
    }

    /// Returns the number of data extents in the file.
    pub fn extents(&self) -> u64 {
        self.extents.len() as u64
    }

    /// Returns the current usage and capacity.
    pub fn usage(&self) -> Usage {
        Usage {
            extents_bytes: self.extents() * EXTENT,
            used_bytes: (self.extents() - self.extents_loaded) * EXTENT + self.slabs_in_use * SLAB,
            live_bytes: self.live_bytes,
            dead_bytes: self.dead_bytes,
            kept_bytes: self.kept_bytes,
            capacity_bytes: self.capacity_bytes,
        }
    }

    /// Returns the bytes allocated in the current epoch.
    pub fn epoch_bytes(&self) -> u64 {
        self.epoch_bytes
    }

    /// Returns the bytes of the blocks marked dead in the current epoch.
    pub fn epoch_dead_bytes(&self) -> u64 {
        self.epoch_dead_bytes
    }

    /// Returns the number of events in the current epoch.
    pub fn epoch_events(&self) -> usize {
        self.events.len()
    }

    /// Returns the current epoch's events, in order.
    pub(crate) fn events(&self) -> &[u64] {
        &self.events
    }

    /// Ends the epoch and returns its events, in order.
    pub fn take_events(&mut self) -> Vec<u64> {
        (self.epoch_bytes, self.epoch_dead_bytes) = (0, 0);
        let next = Vec::with_capacity(self.events.len().min(1 << 16));
        std::mem::replace(&mut self.events, next)
    }

    /// Sets the capacity, in bytes of data extents and their records. Compaction releases any
    /// excess, as far as the live data allows.
    pub fn set_capacity(&mut self, capacity_bytes: u64) {
        if capacity_bytes < self.capacity_bytes {
            self.temporary_extent_limit = self.extents() + SHRINK_HEADROOM_EXTENTS;
        }
        self.capacity_bytes = capacity_bytes;
    }

    /// Size class for `len` bytes.
    #[inline]
    fn class_of(len: usize) -> usize {
        CLASS_BY_WORDS[len.div_ceil(8)] as usize
    }

    /// Returns the block size of a class, if it exists.
    pub(crate) fn class_bytes(class: u8) -> Option<u64> {
        CLASS_BYTES.get(usize::from(class)).copied().map(u64::from)
    }

    /// Returns `len` rounded up to its size class.
    #[inline]
    pub fn block_bytes(len: usize) -> usize {
        CLASS_BYTES[Self::class_of(len)] as usize
    }

    /// Allocates a block of `len` bytes (at most `BLOCK_MAX`).
    ///
    /// # Errors
    /// [`StoreError::Full`] when the pool may not grow.
    pub fn alloc(&mut self, len: usize, tag: u64) -> Result<u64> {
        let class = Self::class_of(len);
        let current = self.classes[class].current;
        let slab = match current.filter(|&slab| !self.slab(slab).is_full()) {
            Some(slab) => slab,
            None => self.next_slab(class)?,
        };
        let state = self.slab(slab);
        let Some(index) = state.take() else { return Err(StoreError::Full) };
        let next = state.next();
        let (start, bytes) = (slab_at(slab), CLASS_BYTES[class] as u64);
        let offset = start + index as u64 * bytes;
        if let Some(next) = next {
            // The next block is cold; prefetch it while this one is written.
            let next = start + next as u64 * bytes;
            self.mem.prefetch_bytes(next, bytes.min(PREFETCH_BYTES) as usize);
        }
        self.live_bytes += bytes;
        self.epoch_bytes += bytes;
        self.events.push(tag | offset);
        Ok(offset)
    }

    /// Ensures that there are enough free slabs for one change, which copies a few tree paths, so
    /// that it cannot fail halfway.
    ///
    /// # Errors
    /// [`StoreError::Full`] if only the space reserved for deletes is left.
    #[inline]
    pub fn ensure_headroom(&mut self) -> Result<()> {
        if self.free_slabs.len() >= SLABS_PER_CHANGE { Ok(()) } else { self.find_slabs() }
    }

    #[cold]
    fn find_slabs(&mut self) -> Result<()> {
        // In a newly opened pool, free slabs are most likely in the last extent, so load it first.
        if let Some(last) = self.extents.len().checked_sub(1) {
            self.load(last)?;
        }
        let mut loads = 0;
        while self.free_slabs.len() < SLABS_PER_CHANGE {
            self.load_or_grow(&mut loads)?;
        }
        Ok(())
    }

    /// Loads another extent or, after a few loads, grows the pool. If the limit or the disk
    /// prevents growth, keeps searching existing extents.
    fn load_or_grow(&mut self, loads: &mut usize) -> Result<()> {
        if *loads < LOADS_BEFORE_GROWTH && self.load_next()? {
            *loads += 1;
            return Ok(());
        }
        if self.slabs_to_grow_by() == 0 && self.release_freed_early() {
            return Ok(());
        }
        match self.grow() {
            Err(StoreError::Full | StoreError::Io { .. })
                if self.load_next()? || self.release_freed_early() =>
            {
                Ok(())
            }
            grown => grown,
        }
    }

    /// Frees a block of `len` bytes from the current epoch. It is reusable immediately, or after
    /// the next savepoint.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when there is no such block.
    pub fn free_now(&mut self, offset: u64, len: usize) -> Result<()> {
        let bytes = match &mut self.freed {
            // Savepoints never reference a speculative branch's blocks, so those are released
            // immediately.
            Some(freed) if !self.is_on_branch => {
                freed.push(offset);
                Self::block_bytes(len) as u64
            }
            _ => self.release(offset)?,
        };
        self.events.push(event::FREE | offset);
        self.live_bytes = self.live_bytes.saturating_sub(bytes);
        Ok(())
    }

    /// Releases the blocks freed since the last savepoint.
    pub(crate) fn release_freed(&mut self) {
        let Some(mut freed) = self.freed.take() else { return };
        for block in freed.drain(..) {
            if self.release(block).is_err() {
                // Leaking the block is safe.
                self.leaked.record(block);
            }
        }
        self.freed = Some(freed);
    }

    /// Releases the blocks freed since the last savepoint without waiting for the next one. This is
    /// a last resort, because it invalidates that savepoint. Returns whether any were released.
    fn release_freed_early(&mut self) -> bool {
        if self.freed.as_ref().is_none_or(Vec::is_empty) || self.freed_before_speculation.is_some()
        {
            return false;
        }
        self.savepoints.iter().for_each(|savepoints| savepoints.invalidate());
        self.release_freed();
        true
    }

    /// Defers reuse of freed blocks until the next savepoint, because resuming from the last one
    /// needs their contents. `None` turns this off.
    pub(crate) fn defer_frees(&mut self, savepoints: Option<Arc<Savepoints>>) {
        self.release_freed();
        self.freed = savepoints.is_some().then(Vec::new);
        self.savepoints = savepoints;
    }

    /// Records the death of a block of `len` bytes from an earlier epoch.
    ///
    /// Its slab is loaded first, because later checkpoints overwrite the slab's records. If the
    /// record is corrupt the block leaks: neither that record nor that slab is ever written.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when there is no such slab.
    pub fn mark_dead(&mut self, offset: u64, len: usize) -> Result<()> {
        let (slab, _) = slab_of(offset).ok_or_else(|| slab_record::misplaced(offset))?;
        let extent = (slab / SLABS_PER_EXTENT) as usize;
        self.load(extent)?;
        let bytes = Self::block_bytes(len) as u64;
        self.live_bytes = self.live_bytes.saturating_sub(bytes);
        let may_be_corrupt =
            self.extents[extent].as_ref().is_some_and(|extent| extent.has_corruption);
        if may_be_corrupt && self.slab(slab).is_corrupt {
            self.leaked.record(offset);
            return Ok(());
        }
        self.dead_bytes += bytes;
        self.epoch_dead_bytes += bytes;
        self.events.push(event::DEAD | offset);
        Ok(())
    }

    /// Accounts for a dead block of `len` bytes that stays allocated for snapshots.
    pub(crate) fn mark_retained(&mut self, len: usize) {
        let bytes = Self::block_bytes(len) as u64;
        self.live_bytes = self.live_bytes.saturating_sub(bytes);
        self.kept_bytes += bytes;
    }

    /// Marks a retained block as dead once no snapshot sees it. Returns its size.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when there is no such block.
    pub(crate) fn release_retained(&mut self, offset: u64) -> Result<u64> {
        let bytes = self.bytes_at(offset)?;
        self.kept_bytes = self.kept_bytes.saturating_sub(bytes);
        self.dead_bytes += bytes;
        self.events.push(event::DEAD | offset);
        Ok(bytes)
    }

    /// Marks a retained block as live again.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when there is no such block.
    pub(crate) fn revive_retained(&mut self, offset: u64) -> Result<()> {
        let bytes = self.bytes_at(offset)?;
        self.kept_bytes = self.kept_bytes.saturating_sub(bytes);
        self.live_bytes += bytes;
        Ok(())
    }

    /// Sets the retained bytes from the catalog.
    pub(crate) fn set_retained_bytes(&mut self, bytes: u64) {
        self.kept_bytes = bytes;
    }

    /// Sets the live bytes after the live tree was replaced by an earlier one.
    pub(crate) fn set_live_bytes(&mut self, bytes: u64) {
        self.live_bytes = bytes;
    }

    /// Restores the state saved by a previous process.
    pub(crate) fn resume(&mut self, extents: u64, [live, dead]: [u64; 2], slabs: Slabs) {
        let (mem, committed) = (Arc::clone(&self.mem), self.committed.clone());
        let (counted, was_sparse) = (self.counted_extents, self.sparse.is_some());
        *self = Alloc::new(mem, committed, extents, live, self.usage().capacity_bytes);
        self.counted_extents = counted;
        self.dead_bytes = dead;
        self.resumed = slabs;
        self.sparse = was_sparse.then(FreePages::default);
        self.detect_holes();
    }

    /// The epochs whose slab records are valid.
    pub(crate) fn checkpointed(&self) -> &CheckpointedEpochs {
        &self.committed
    }

    /// Returns the size of the block at `offset`, according to its slab's class.
    pub(crate) fn bytes_at(&mut self, offset: u64) -> Result<u64> {
        let (slab, _) = slab_of(offset).ok_or_else(|| slab_record::misplaced(offset))?;
        self.load((slab / SLABS_PER_EXTENT) as usize)?;
        match self.slab(slab).class {
            NO_CLASS => Err(slab_record::misplaced(offset)),
            class => Ok(u64::from(CLASS_BYTES[class as usize])),
        }
    }

    /// Makes a dead block reusable, once no checkpointed root, fallback root or pin can see it.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when there is no such block.
    #[inline(always)]
    pub fn reuse(&mut self, offset: u64) -> Result<()> {
        let bytes = self.release(offset)?;
        self.dead_bytes = self.dead_bytes.saturating_sub(bytes);
        Ok(())
    }

    /// Prefetches the slab state that [`reuse`](Self::reuse) will need for this block.
    #[inline]
    pub(crate) fn prefetch_slab(&self, offset: u64) {
        if let Some(slab) = self.loaded_slab(offset) {
            prefetch(slab);
        }
    }

    /// Second prefetch stage: the block's bitmap word.
    #[inline]
    pub(crate) fn prefetch_bits(&self, offset: u64) {
        let Some((_, within)) = slab_of(offset) else { return };
        let Some(slab) = self.loaded_slab(offset) else { return };
        if let Some(index) = slab_record::index_of(slab.class, within) {
            prefetch(&slab.bits[index / 64]);
        }
    }

    #[inline]
    fn loaded_slab(&self, offset: u64) -> Option<&Slab> {
        let (slab, _) = slab_of(offset)?;
        let extent = self.extents.get((slab / SLABS_PER_EXTENT) as usize)?.as_ref()?;
        Some(&extent[(slab % SLABS_PER_EXTENT) as usize])
    }

    /// Returns the counters that must be restored when a speculative execution is rolled back.
    pub(crate) fn counts(&self) -> AllocCounts {
        let Alloc { epoch_bytes, epoch_dead_bytes, live_bytes, kept_bytes, leaked, .. } = *self;
        AllocCounts { epoch_bytes, epoch_dead_bytes, live_bytes, kept_bytes, leaked }
    }

    fn set_counts(&mut self, counts: AllocCounts) {
        let AllocCounts { epoch_bytes, epoch_dead_bytes, live_bytes, kept_bytes, leaked } = counts;
        (self.epoch_bytes, self.epoch_dead_bytes) = (epoch_bytes, epoch_dead_bytes);
        (self.live_bytes, self.kept_bytes, self.leaked) = (live_bytes, kept_bytes, leaked);
    }

    /// Swaps the current generation's events and counters with `other`.
    pub(crate) fn swap_generation_log(&mut self, other: &mut GenerationLog) {
        std::mem::swap(&mut self.events, &mut other.events);
        let counts = std::mem::replace(&mut other.counts, self.counts());
        self.set_counts(counts);
    }

    /// Starts an in-place speculation, during which freed blocks are not reused. Returns the state
    /// to restore.
    pub(crate) fn mark(&mut self) -> AllocMark {
        self.freed_before_speculation = Some(self.freed.get_or_insert_default().len());
        AllocMark { events: self.events.len(), counts: self.counts() }
    }

    /// Restores the counters and lists to `mark`. Returns the events since then.
    pub(crate) fn restore_mark(&mut self, mark: &AllocMark) -> Vec<u64> {
        if let (Some(freed), Some(before)) = (&mut self.freed, self.freed_before_speculation) {
            freed.truncate(before);
        }
        self.set_counts(mark.counts);
        self.events.split_off(mark.events)
    }

    /// Ends an in-place speculation. Without savepoints, deferred frees are released now.
    pub(crate) fn unmark(&mut self) {
        self.freed_before_speculation = None;
        if self.savepoints.is_none() {
            self.defer_frees(None);
        }
    }

    /// Marks a dead block as live again.
    pub(crate) fn revive(&mut self, offset: u64) -> Result<()> {
        let bytes = self.bytes_at(offset)?;
        self.dead_bytes = self.dead_bytes.saturating_sub(bytes);
        Ok(())
    }

    /// Frees a block allocated by a speculation, unless the speculation already freed it. Nothing
    /// else can have allocated it since.
    pub(crate) fn free_if_taken(&mut self, offset: u64) -> Result<()> {
        let (slab, within) = slab_of(offset).ok_or_else(|| slab_record::misplaced(offset))?;
        let state = self.slab(slab);
        let index = slab_record::index_of(state.class, within);
        let is_taken = index.is_some_and(|index| state.bits[index / 64] >> (index % 64) & 1 == 1);
        if is_taken { self.release(offset).map(drop) } else { Ok(()) }
    }

    /// Frees a slab that a speculation formatted, if it is empty again.
    pub(crate) fn unformat(&mut self, slab: u64) {
        let state = self.slab(slab);
        let class = state.class as usize;
        if class == NO_CLASS as usize || state.used > 0 {
            return;
        }
        if self.classes[class].current == Some(slab) {
            self.classes[class].current = None;
        }
        self.vacate(slab);
    }

    #[inline(always)]
    fn release(&mut self, offset: u64) -> Result<u64> {
        let (slab, within) = slab_of(offset).ok_or_else(|| slab_record::misplaced(offset))?;
        self.load((slab / SLABS_PER_EXTENT) as usize)?;
        let state = self.slab(slab);
        let Some(index) = slab_record::index_of(state.class, within) else {
            return Err(slab_record::misplaced(offset));
        };
        let (word, bit) = (index / 64, 1u64 << (index % 64));
        if state.bits[word] & bit == 0 {
            return Err(StoreError::corrupt("a block freed that is not allocated", offset));
        }
        let class = state.class as usize;
        let bytes = CLASS_BYTES[class] as u64;
        state.bits[word] &= !bit;
        state.used -= 1;
        state.hint = state.hint.min(word as u16);
        let (used, listed, leaving) = (state.used, state.listed, state.leaving);
        if self.classes[class].current == Some(slab) {
            return Ok(bytes);
        }
        if used == 0 {
            self.vacate(slab);
        } else if !listed && !leaving {
            self.slab(slab).listed = true;
            self.classes[class].partial.push_back(slab);
        }
        Ok(bytes)
    }

    /// Returns an empty slab to the free list.
    #[cold]
    #[inline(never)]
    fn vacate(&mut self, slab: u64) {
        let left = std::mem::replace(self.slab(slab), Slab::empty());
        self.slabs_compacting -= u64::from(left.leaving);
        self.slabs_in_use -= 1;
        self.free_slabs.insert(slab);
        self.sparse.iter_mut().for_each(|pages| pages.on_vacated(slab));
    }

    fn slab(&mut self, slab: u64) -> &mut Slab {
        let extent = self.extents[(slab / SLABS_PER_EXTENT) as usize].as_mut();
        &mut extent.expect("a listed slab's extent is loaded")[(slab % SLABS_PER_EXTENT) as usize]
    }

    /// Chooses the slab that the next blocks of `class` come from.
    #[cold]
    #[inline(never)]
    fn next_slab(&mut self, class: usize) -> Result<u64> {
        self.classes[class].current = None;
        let mut loads = 0;
        loop {
            while let Some(slab) = self.next_partial(class) {
                // The entry may be stale: the slab may have been truncated, emptied or reformatted.
                if slab / SLABS_PER_EXTENT >= self.extents() {
                    continue;
                }
                let state = self.slab(slab);
                if state.class as usize == class && state.listed {
                    state.listed = false;
                    if !state.is_full() && !state.leaving {
                        self.classes[class].current = Some(slab);
                        return Ok(slab);
                    }
                }
            }
            if let Some(slab) = self.take_free_slab()? {
                self.prepare_free_slab(slab);
                return Ok(self.format(slab, class));
            }
            self.load_or_grow(&mut loads)?;
        }
    }

    fn format(&mut self, slab: u64, class: usize) -> u64 {
        let bits = slab_record::empty_bitmap(class as u8);
        *self.slab(slab) = Slab { class: class as u8, bits, ..Slab::empty() };
        self.slabs_in_use += 1;
        self.classes[class].current = Some(slab);
        self.events.push(event::FORMAT | (class as u64) << 48 | slab_at(slab));
        slab
    }

    /// Loads the next extent's slab records. Returns false if all extents are already loaded.
    fn load_next(&mut self) -> Result<bool> {
        while self.unloaded < self.extents.len() {
            let extent = self.unloaded;
            self.unloaded += 1;
            if self.extents[extent].is_none() {
                self.load(extent)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    #[inline]
    fn load(&mut self, extent: usize) -> Result<()> {
        match self.extents.get(extent) {
            Some(Some(_)) => Ok(()),
            _ => self.read_extent(extent),
        }
    }

    #[cold]
    #[inline(never)]
    fn read_extent(&mut self, extent: usize) -> Result<()> {
        if extent >= self.extents.len() {
            let at = extent_at(extent as u64);
            return Err(StoreError::corrupt("a pointer beyond the last extent", at));
        }
        let first = extent as u64 * SLABS_PER_EXTENT;
        let numbers = first..first + SLABS_PER_EXTENT;
        self.read_records_ahead(extent as u64);
        // Read all records before changing any state.
        let found: Vec<RecordLookup> =
            numbers.clone().map(|slab| self.look_up(slab)).collect::<Result<_>>()?;
        for resumed in self.resumed.iter_mut().skip(first as usize).take(SLABS_PER_EXTENT as usize)
        {
            *resumed = None;
        }
        let slabs = numbers.zip(found).map(|(slab, found)| self.load_slab(slab, found));
        self.extents[extent] = Some(slabs.collect());
        self.extents_loaded += 1;
        Ok(())
    }

    /// Reads a slab's record, preferring resumed state.
    fn look_up(&self, slab: u64) -> Result<RecordLookup> {
        if let Some(Some(resumed)) = self.resumed.get(slab as usize) {
            return Ok(RecordLookup::Record(resumed.clone()));
        }
        match slab_record::read(&self.mem, slab, &self.committed) {
            Ok(found) => Ok(found.map_or(RecordLookup::Nothing, RecordLookup::Record)),
            Err(StoreError::Corrupt(_)) if !self.committed.is_fallback => Ok(RecordLookup::Corrupt),
            Err(error) => Err(error),
        }
    }

    fn load_slab(&mut self, slab: u64, found: RecordLookup) -> Slab {
        let found = match found {
            // The slab's free blocks are unknown, so treat it as full. Scrubbing and `check` report
            // the corrupt record.
            RecordLookup::Corrupt => {
                self.slabs_in_use += 1;
                return Slab::unreadable();
            }
            RecordLookup::Record(found) if found.bits.iter().any(|&word| word != 0) => found,
            _ => {
                self.free_slabs.insert(slab);
                self.sparse.iter_mut().for_each(|pages| pages.on_loaded(slab));
                return Slab::empty();
            }
        };
        let used: u32 = found.bits.iter().map(|word| word.count_ones()).sum();
        let listed = (used as usize) < slab_record::capacity(found.class);
        if listed {
            self.classes[found.class as usize].partial.push_back(slab);
        }
        self.slabs_in_use += 1;
        Slab { class: found.class, used: used as u16, listed, bits: found.bits, ..Slab::empty() }
    }

    /// Returns the number of slabs by which the file may still grow. Even a pool over capacity gets
    /// some headroom above its usage, because moving or deleting data copies blocks.
    fn slabs_to_grow_by(&self) -> u64 {
        if self.preallocation.is_full() {
            return 0;
        }
        let mut most = self.extents_allowed();
        if self.extents() > most {
            let used = self.usage().used_bytes.div_ceil(EXTENT) + SHRINK_HEADROOM_EXTENTS;
            let meanwhile = self.temporary_extent_limit.min(self.extents_mapped_at_most);
            most = most.max(used.min(meanwhile));
        }
        most.saturating_sub(self.extents()) * SLABS_PER_EXTENT
    }

    /// Whether the file may temporarily grow beyond its capacity. Every replica must apply a
    /// committed entry, even if it fit only in another replica's pool. Compaction shrinks the file
    /// afterwards.
    fn may_exceed(&self) -> bool {
        if self.preallocation.is_full() {
            return self.is_applying_committed
                && self.preallocation.is_preallocated(self.extents());
        }
        let most = (OVERGROWTH_FACTOR * self.extents_allowed()).max(self.emergency_extent_limit());
        // Use existing free space first.
        let is_known = self.extents_loaded == self.extents();
        self.is_applying_committed
            && is_known
            && self.extents() < most.min(self.extents_mapped_at_most)
    }

    /// Returns the extent limit plus the emergency extents for compaction. If the pool is already
    /// larger than that, because its capacity was lowered, the temporary limit is the base instead.
    fn emergency_extent_limit(&self) -> u64 {
        let emergency_limit = self.extents_allowed() + EMERGENCY_EXTENTS;
        if self.extents() > emergency_limit {
            self.temporary_extent_limit + EMERGENCY_EXTENTS
        } else {
            emergency_limit
        }
    }

    /// Whether the pool has no space left even for deletes, and a checkpoint would not free any. A
    /// pool with snapshots counts as stuck only in cache mode: an operator could drop a snapshot,
    /// but a cache must recover by itself.
    fn is_stuck_full(&self) -> bool {
        !self.has_slabs_for_deletes()
            && (self.held_slabs == 0 || self.is_cache)
            && self.dead_bytes < SLAB
    }

    /// Adds an extent beyond the capacity, so that compaction can start when no slab is free.
    /// Compaction frees more than it uses, so the file shrinks again afterwards. Returns whether an
    /// extent was added.
    pub(crate) fn add_emergency_extent(&mut self) -> bool {
        // On full storage, preallocated space is reserved for committed entries.
        if self.preallocation.is_full()
            || self.extents() >= self.emergency_extent_limit() && !self.is_stuck_full()
        {
            return false;
        }
        let was_applying_committed = std::mem::replace(&mut self.is_applying_committed, true);
        let has_grown = self.may_exceed() && self.grow().is_ok();
        self.is_applying_committed = was_applying_committed;
        has_grown
    }

    /// Adds extents at the end of the file.
    fn grow(&mut self) -> Result<()> {
        let have = self.extents();
        let allowed = growth(have).min(self.slabs_to_grow_by() / SLABS_PER_EXTENT);
        let want = if allowed == 0 && self.may_exceed() { 1 } else { allowed };
        if want == 0 {
            return Err(self.preallocation.error().unwrap_or(StoreError::Full));
        }
        // Allocating storage may write zeros, so skip the extents that a superblock still includes.
        // They already have storage and must keep their contents.
        let backed = self.ranges(have.max(self.counted_extents)..have + want);
        self.mem
            .grow(file_bytes(have + want), &backed)
            .inspect_err(|error| self.preallocation.record_error(error))?;
        for extent in have..have + want {
            if extent < self.counted_extents {
                self.restore_extent(extent);
                continue;
            }
            // Zero any stale slab records. They may date from before a truncation, or from an
            // interrupted checkpoint whose cleanup did not cover this extent.
            self.wipe_records(extent)?;
            self.extents.push(None);
            self.load(extent as usize)?;
        }
        self.preallocate();
        Ok(())
    }

    /// Re-adds a truncated extent that a superblock still includes. Its newest slab records already
    /// mark it as empty. They must not be zeroed, because a crash midway could leave only the
    /// outdated copy.
    fn restore_extent(&mut self, extent: u64) {
        let slabs = extent * SLABS_PER_EXTENT..(extent + 1) * SLABS_PER_EXTENT;
        let slabs = slabs.map(|slab| self.load_slab(slab, RecordLookup::Nothing)).collect();
        self.extents.push(Some(slabs));
        self.extents_loaded += 1;
    }

    fn wipe_records(&self, extent: u64) -> Result<()> {
        let (at, len) = (records_at(extent), RECORDS_PER_EXTENT_BYTES as usize);
        // The checkpointer may still be writing the records of an extent truncated in its epoch.
        let _records = self.mem.records.lock();
        if self.mem.bytes(at, len)?.iter().any(|&byte| byte != 0) {
            self.mem.store(at, &vec![0; len])?;
            self.mem.flush(at, len as u64);
            // Wait for the flush here. The next checkpoint's fence runs on another thread, and
            // would not cover this thread's writes.
            self.mem.drain();
        }
        Ok(())
    }

    /// Bytes of slabs available to any size class; `u64::MAX` until all extents are loaded.
    pub fn free_slab_bytes(&self) -> u64 {
        if self.extents_loaded < self.extents() {
            return u64::MAX;
        }
        self.available_slabs() * SLAB
    }

    /// Capacity minus live, dead and retained bytes.
    pub fn free_bytes(&self) -> u64 {
        let used = self.live_bytes + self.dead_bytes + self.kept_bytes;
        (self.extents_allowed() * EXTENT).saturating_sub(used)
    }

    /// Returns the file ranges to allocate for new extents. A sparse pool needs only their records.
    fn ranges(&self, extents: std::ops::Range<u64>) -> Vec<(u64, u64)> {
        let of = |extent| {
            let slabs = self.sparse.is_none().then(|| (extent_at(extent), EXTENT));
            [(records_at(extent), RECORDS_PER_EXTENT_BYTES)].into_iter().chain(slabs)
        };
        extents.flat_map(of).collect()
    }
}

/// Extents to add to a pool of `have` extents. Small, because the writer waits while the kernel
/// zeroes them.
fn growth(have: u64) -> u64 {
    (have / 64).clamp(1, 2)
}

/// Returns a slab's offset in the pool.
pub fn slab_at(slab: u64) -> u64 {
    extent_at(slab / SLABS_PER_EXTENT) + slab % SLABS_PER_EXTENT * SLAB
}

/// Returns the slab that contains `offset`, and the offset within that slab.
pub fn slab_of(offset: u64) -> Option<(u64, u64)> {
    let offset = offset & OFFSET_MASK;
    let extent = extent_of(offset)?;
    let within = offset - extent_at(extent);
    Some((extent * SLABS_PER_EXTENT + within / SLAB, within % SLAB))
}
