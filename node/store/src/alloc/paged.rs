//! Allocation in a pool on disk that [keeps its holes](crate::persist::Mem::keeps_holes).
//!
//! Filling a single hole writes a whole page, which a [paged](crate::paging) pool must also read. So
//! while free slabs are plentiful, a slab is reused only once half of it is free, and is read ahead.
//! Nothing is copied, and the holes cost about a third more disk space.

use super::{Alloc, slab_at, slab_record};
use crate::layout::pool::{RECORDS_PER_EXTENT_BYTES, SLAB, records_at};

/// Slabs per class that are read ahead.
const PREPARED_SLABS: usize = 4;
/// Each of them is the emptiest among so many.
const CANDIDATES: usize = 8;
/// Holes are filled at any cost once free slabs take less than 1/N of the capacity. This is more
/// than compaction keeps free, so that it need not run.
const SPARE_DIVISOR: u64 = 12;

impl Alloc {
    /// Takes the next of a class's partial slabs, unless a free slab should be used instead.
    pub(super) fn next_partial(&mut self, class: usize) -> Option<u64> {
        if self.mem.keeps_holes() {
            let may_spread = self.may_spread();
            while self.classes[class].prepared < PREPARED_SLABS
                && self.prepare_partial(class, may_spread)
            {}
            if may_spread && self.classes[class].prepared == 0 {
                return None;
            }
        }
        let class = &mut self.classes[class];
        class.prepared = class.prepared.saturating_sub(1);
        class.partial.pop_front()
    }

    fn may_spread(&self) -> bool {
        !self.free_slabs.is_empty()
            && self.available_slabs() * SLAB > self.capacity_bytes / SPARE_DIVISOR
            && !self.is_low_on_slabs()
    }

    /// Starts to read the emptiest of the next few slabs, and moves the others to the back. Returns
    /// false if none is worth filling.
    fn prepare_partial(&mut self, class: usize, may_spread: bool) -> bool {
        let (position, mut best) = (self.classes[class].prepared, None);
        for _ in 0..CANDIDATES.min(self.classes[class].partial.len() - position) {
            let Some(slab) = self.classes[class].partial.remove(position) else { break };
            // The entry may be stale: the slab may have been truncated, emptied or reformatted.
            let state = self.loaded_slab(slab_at(slab));
            let state = state.filter(|state| state.class as usize == class && state.listed);
            let Some(candidate) = state.map(|state| (state.used, slab)) else { continue };
            let loser = best.map(|best| candidate.max(best));
            best = Some(best.map_or(candidate, |best| candidate.min(best)));
            self.classes[class].partial.extend(loser.map(|(_, slab)| slab));
        }
        let Some((used, slab)) = best else { return false };
        if may_spread && usize::from(used) > slab_record::capacity(class as u8) / 2 {
            self.classes[class].partial.push_back(slab);
            return false;
        }
        self.classes[class].partial.insert(position, slab);
        self.classes[class].prepared += 1;
        self.request(slab_at(slab), SLAB);
        true
    }

    /// Keeps the first stores into a free slab from reading its pages.
    pub(super) fn prepare_free_slab(&self, slab: u64) {
        if let Some(cache) = self.mem.media().page_cache().filter(|_| self.mem.is_paged()) {
            cache.prepare_free_slab(slab_at(slab));
        }
    }

    /// Reads all of an extent's slab records in one round trip.
    pub(super) fn read_records_ahead(&self, extent: u64) {
        self.request(records_at(extent), RECORDS_PER_EXTENT_BYTES);
    }

    fn request(&self, offset: u64, len_bytes: u64) {
        if let Some(cache) = self.mem.media().page_cache().filter(|_| self.mem.is_paged()) {
            cache.request(&mut cache.missing(offset, len_bytes));
        }
    }
}
