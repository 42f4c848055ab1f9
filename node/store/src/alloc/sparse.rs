//! Sparse pools, whose free slabs are holes in a tmpfs file.
//!
//! Free slabs and [preallocation](super::preallocation) take about 12 MiB, too much RAM to spend on
//! each of a node's many pools. A sparse pool allocates a slab's pages when it formats the slab, and
//! returns them soon after the slab is freed. In place of their own preallocation, all pools share
//! a margin of free space in the file system.

use std::collections::BTreeSet;

use super::{Alloc, SLABS_PER_CHANGE, slab_at};
use crate::error::{Result, StoreError};
use crate::layout::pool::{
    EXTENT, GROUP, RECORDS_PER_EXTENT_BYTES, SLAB, SLABS_PER_EXTENT, file_bytes,
};

/// With less free space, the file system counts as full. It covers a new log segment and the
/// entries that are already committed.
pub const SPARSE_MARGIN_BYTES: u64 = 24 << 20;

/// Which free slabs have pages. Those in neither set are holes.
#[derive(Default)]
pub(super) struct FreePages {
    allocated: BTreeSet<u64>,
    unknown: BTreeSet<u64>,
    /// Holes that deletes may fill while the file system is full.
    fillable_slabs: u64,
}

impl FreePages {
    pub(super) fn on_vacated(&mut self, slab: u64) {
        self.allocated.insert(slab);
    }

    pub(super) fn on_loaded(&mut self, slab: u64) {
        self.unknown.insert(slab);
    }

    pub(super) fn forget(&mut self, slab: u64) {
        self.allocated.remove(&slab);
        self.unknown.remove(&slab);
    }

    /// Whether a free slab is known to have pages.
    pub(super) fn is_allocated(&self, slab: u64) -> bool {
        self.allocated.contains(&slab)
    }

    /// Takes the next slab to punch. The lowest are allocated first, so they keep their pages.
    fn pop_surplus(&mut self, keep_slabs: usize) -> Option<u64> {
        match self.allocated.len() > keep_slabs {
            true => self.allocated.pop_last(),
            false => self.unknown.pop_last(),
        }
    }
}

impl Alloc {
    /// Makes the pool sparse, if it is on tmpfs.
    pub(crate) fn make_sparse(&mut self) {
        let media = self.mem.media();
        let Some(holes) = media.holes().filter(|_| self.sparse.is_none()) else { return };
        holes.preserve();
        // Release the preallocation, which lies past the end of the file.
        holes.punch(media.len(), GROUP);
        self.sparse = Some(FreePages { unknown: self.free_slabs.clone(), ..FreePages::default() });
    }

    /// Keeps a pool sparse that an earlier process has left with holes: a store into one would kill
    /// the process if the file system is full.
    pub(crate) fn detect_holes(&mut self) {
        let media = self.mem.media();
        let Some(allocated_bytes) = media.holes().and_then(|holes| holes.allocated_bytes()) else {
            return;
        };
        // Count the extents added since the last checkpoint too, or their pages would mask holes.
        let mut extents = self.extents();
        while file_bytes(extents + 1) <= media.len() {
            extents += 1;
        }
        if allocated_bytes < extents * (EXTENT + RECORDS_PER_EXTENT_BYTES) {
            self.make_sparse();
        }
    }

    /// Takes the lowest free slab, and ensures that it has pages.
    pub(super) fn take_free_slab(&mut self) -> Result<Option<u64>> {
        let (Some(pages), Some(&lowest)) = (&mut self.sparse, self.free_slabs.first()) else {
            return Ok(self.free_slabs.pop_first());
        };
        let (mut slab, is_hole) = (lowest, !pages.allocated.contains(&lowest));
        if is_hole && let Err(error) = self.mem.preallocate(&[(slab_at(slab), SLAB)]) {
            self.preallocation.record_error(&error);
            slab = *pages.allocated.first().ok_or(error)?;
        }
        pages.forget(slab);
        self.free_slabs.remove(&slab);
        if is_hole {
            self.preallocate();
        }
        Ok(Some(slab))
    }

    /// Checks that the file system has its margin.
    pub(super) fn check_margin(&mut self) -> Result<()> {
        let media = self.mem.media();
        let free_bytes = media.holes().and_then(|holes| holes.free_bytes()).unwrap_or(u64::MAX);
        let Some(pages) = self.sparse.as_mut().filter(|_| free_bytes < SPARSE_MARGIN_BYTES) else {
            return Ok(());
        };
        pages.fillable_slabs = (free_bytes / SLAB / 2).min(SLABS_PER_CHANGE as u64);
        let (mib, path) = (SPARSE_MARGIN_BYTES >> 20, media.path().unwrap_or("".as_ref()));
        let operation = format!("keeping {mib} MiB free for the pool {}", path.display());
        Err(StoreError::io(operation, std::io::Error::from_raw_os_error(libc::ENOSPC)))
    }

    /// Whether a committed entry can take `bytes` from the margin.
    pub(crate) fn fits_margin(&self, bytes: u64) -> bool {
        let free_bytes = || self.mem.media().holes()?.free_bytes();
        self.sparse.is_some()
            && self.preallocation.is_full()
            && self.preallocation.is_preallocated(self.extents() + bytes / EXTENT)
            && free_bytes().is_some_and(|free| free.saturating_sub(bytes) > SPARSE_MARGIN_BYTES / 3)
    }

    /// Returns the number of free slabs that have pages or can get them.
    #[inline]
    pub(super) fn usable_free_slabs(&self) -> u64 {
        let free_slabs = self.free_slabs.len() as u64;
        match &self.sparse {
            Some(pages) if self.preallocation.is_full() => {
                free_slabs.min(pages.allocated.len() as u64 + pages.fillable_slabs)
            }
            _ => free_slabs,
        }
    }

    /// Returns the pages of a few free slabs to the system, except for `keep_bytes`. Returns whether
    /// more may remain.
    pub(crate) fn release_free_pages(&mut self, keep_bytes: u64) -> bool {
        let (Some(pages), Some(holes)) = (&mut self.sparse, self.mem.media().holes()) else {
            return false;
        };
        // A full file system may not give back the pages that deletes need.
        let for_deletes = if self.preallocation.is_full() { SLABS_PER_CHANGE } else { 0 };
        let keep_slabs = for_deletes.max((keep_bytes / SLAB) as usize);
        for _ in 0..SLABS_PER_EXTENT / 2 {
            let Some(slab) = pages.pop_surplus(keep_slabs) else {
                // Scrubbing reports corrupt slab records.
                return self.load_next().unwrap_or(false);
            };
            holes.punch(slab_at(slab), SLAB);
        }
        true
    }

    /// Returns an upper bound on the slabs in use, if the pool is sparse.
    pub(crate) fn sparse_slabs(&self) -> Option<u64> {
        let slabs =
            (self.extents() * SLABS_PER_EXTENT).saturating_sub(self.free_slabs.len() as u64);
        self.sparse.is_some().then_some(slabs)
    }

    /// Whether an extent may have holes.
    pub(crate) fn has_holes(&self, extent: u64) -> bool {
        let Some(pages) = &self.sparse else { return false };
        let slabs = extent * SLABS_PER_EXTENT..(extent + 1) * SLABS_PER_EXTENT;
        self.extents.get(extent as usize).is_none_or(Option::is_none)
            || self.free_slabs.range(slabs).any(|slab| !pages.allocated.contains(slab))
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::ids::{LogIndex, Term};

    use super::*;
    use crate::layout::pool::extent_at;
    use crate::pool::{PoolOptions, Store};

    #[test]
    fn growth_after_the_last_checkpoint_does_not_mask_holes() {
        let options =
            PoolOptions { capacity_bytes: 64 << 20, new_hash_key: [1, 2], new_uuid: [3; 16] };
        for is_sparse in [false, true] {
            let dir = tempfile::tempdir_in("/dev/shm").unwrap();
            let path = dir.path().join("pool");
            {
                let (mut store, mut checkpointer, _) = Store::open_file(&path, &options).unwrap();
                (0..4).for_each(|_| store.heap.alloc.grow().unwrap());
                store.set_applied(Term(1), LogIndex(1), 0);
                checkpointer.checkpoint_now(&mut store).unwrap();
                let alloc = &mut store.heap.alloc;
                (0..4).for_each(|_| alloc.grow().unwrap());
                if is_sparse {
                    alloc.make_sparse();
                    alloc.mem.media().holes().unwrap().punch(extent_at(1), 3 * EXTENT);
                }
            }
            let (store, ..) = Store::open_file(&path, &options).unwrap();
            assert_eq!(store.heap.alloc.sparse.is_some(), is_sparse);
        }
    }
}
