//! Free-space queries for admission control.

use super::Store;
use crate::alloc::space_check::{Demand, FreeSpace, SpaceReserve};
use crate::error::{Result, StoreError};
use crate::layout::pool::{EXTENT, dropped, root, snapshot};

/// Maximum snapshots that one entry may take. `SNAPSHOT_BYTES` covers one snapshot's block and its
/// garbage.
const SNAPSHOTS_PER_ENTRY_MAX: u64 = 256 + 64;
const SNAPSHOT_BYTES: u64 = 512;
/// The data counts as having reached the memory limit when less than `limit / NEGLIGIBLE_DIVISOR`
/// remains.
const NEGLIGIBLE_DIVISOR: u64 = 64;

impl Store {
    /// Whether `demand` fits in free slabs alone and leaves the `spare` reserve. Unloaded extents
    /// count as full.
    #[inline]
    pub fn fits_free_slabs(&self, demand: &Demand, spare: SpaceReserve) -> bool {
        self.heap.alloc.fits_free_slabs(demand, spare)
    }

    /// Returns the free space.
    pub fn free_space(&self) -> FreeSpace {
        self.heap.alloc.free_space()
    }

    /// Loads extents until `demand` fits or all are loaded. Returns whether it fits.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the records of an extent are corrupt.
    pub fn find_space(&mut self, demand: &Demand, spare: SpaceReserve) -> Result<bool> {
        let is_over_limit = !self.fits_limit(0);
        self.heap.alloc.find_space(demand, spare, is_over_limit)
    }

    /// Maximum space that any entry needs for the snapshot catalog: to record retained blocks, drop
    /// one snapshot, or drop all in a rollback.
    pub fn demand_of_snapshots(&self) -> Demand {
        let lengths = self.catalog_block_lengths();
        let mut sum =
            lengths.into_iter().map(Demand::of_block).fold(Demand::default(), Demand::and);
        // A rollback rewrites the pending garbage blocks.
        sum.bytes += self.chains.garbage * Demand::of_block(snapshot::GARBAGE_LEN).bytes;
        sum
    }

    /// A cheap upper bound on [`demand_of_snapshots`](Self::demand_of_snapshots).
    #[inline]
    pub fn snapshot_demand_bound(&self) -> Demand {
        if self.catalogue == 0 {
            return Demand::default();
        }
        let kept_bytes = self.heap.kept.len() as u64 * 9;
        let snapshots_bytes = (self.chains.snapshots + SNAPSHOTS_PER_ENTRY_MAX) * SNAPSHOT_BYTES;
        let garbage_bytes = self.chains.garbage * 2 * snapshot::GARBAGE_LEN as u64;
        Demand::of_any_size(snapshots_bytes + garbage_bytes + kept_bytes)
    }

    /// Maximum space needed to drop databases.
    pub fn demand_of_drop() -> Demand {
        let page = Demand::of_block(dropped::LEN);
        Demand::of_block(root::LEN).and(page).and(page).and(page)
    }

    /// Adds to `demand` the space needed to record replaced blocks on a snapshot's dead list.
    /// Assumes the worst case: 9 bytes (an offset plus page overhead) for every 32-byte block.
    pub fn demand_with_dead_lists(&self, demand: Demand) -> Demand {
        if self.heap.keep_upto == 0 || demand.bytes == 0 {
            return demand;
        }
        let mut pages = Demand::of_block(snapshot::PAGE_LEN);
        pages.bytes = demand.bytes / 32 * 9;
        demand.and(pages)
    }

    /// Returns the total size of live blocks, blocks retained for snapshots, and recently dead
    /// blocks. Its growth during a speculative execution is the space that the writes need.
    pub fn taken_bytes(&self) -> u64 {
        let usage = self.usage();
        usage.live_bytes + usage.kept_bytes + self.epoch_dead_bytes()
    }

    /// Capacity used by neither live data nor snapshots.
    pub fn free_bytes(&self) -> u64 {
        let usage = self.usage();
        usage.capacity_bytes.saturating_sub(usage.live_bytes + usage.kept_bytes)
    }

    /// Whether snapshots are what fills the pool: the data is below the memory limit, but snapshots
    /// retain more bytes than are free.
    pub fn is_filled_by_snapshots(&self) -> bool {
        self.fits_limit(self.limit_bytes() / NEGLIGIBLE_DIVISOR)
            && self.usage().kept_bytes > self.free_bytes()
    }

    /// Sets whether keys are evicted to free space. If so, deletes get emergency space even while
    /// snapshots exist.
    pub fn set_is_cache(&mut self, is_cache: bool) {
        self.heap.alloc.is_cache = is_cache;
    }

    /// Makes checkpoints free dead blocks as early as possible, regardless of free space.
    pub fn set_space_wanted(&mut self, wanted: bool) {
        self.space_wanted = wanted;
    }

    /// Reserves space for operations that are committed but not yet applied, so that compaction
    /// does not use it.
    pub fn reserve_for_committed(&mut self, demand: &Demand) {
        self.heap.alloc.reserved_bytes = demand.bytes;
    }

    /// Sets whether the following writes are committed and must not run out of space. If so, the
    /// pool may grow to twice its capacity until compaction shrinks it.
    pub fn set_applying_committed(&mut self, is_applying_committed: bool) {
        self.heap.alloc.is_applying_committed = is_applying_committed;
    }

    /// Tops up the preallocated storage, which keeps a committed operation from hitting a full disk
    /// midway.
    pub fn preallocate(&mut self) {
        self.heap.alloc.preallocate();
    }

    /// Whether the preallocation is incomplete.
    pub fn needs_preallocation(&self) -> bool {
        self.heap.alloc.needs_preallocation()
    }

    /// Whether the storage is too full for the pool to grow.
    #[inline]
    pub fn is_storage_full(&self) -> bool {
        self.heap.alloc.is_storage_full()
    }

    /// Returns the storage's out-of-space error, if any. The pool cannot grow until it clears.
    pub fn storage_full_error(&self) -> Option<StoreError> {
        self.heap.alloc.storage_full_error()
    }

    /// Whether the pool may be able to grow to twice its capacity.
    pub fn can_exceed(&self) -> bool {
        !self.is_storage_full() && self.capacity_bytes_max() / 2 >= self.usage().capacity_bytes
    }

    /// Bytes of extents beyond the capacity.
    pub fn excess_bytes(&self) -> u64 {
        let alloc = &self.heap.alloc;
        alloc.extents().saturating_sub(alloc.extents_allowed()) * EXTENT
    }
}
