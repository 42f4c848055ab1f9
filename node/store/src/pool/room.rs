//! What a pool has room for, as whoever proposes operations asks it.

use super::Store;
use crate::alloc::room::{Demand, RoomLeft, Spare};
use crate::error::{Result, StoreError};
use crate::layout::pool::{EXTENT, dropped, root, snapshot};

/// Snapshots that an entry may take at most, and what the blocks of one and what it leaves take.
const SNAPSHOTS_MORE: u64 = 256 + 64;
const SNAPSHOT_BYTES: u64 = 512;
/// The part of the limit that is hardly worth a word.
const LITTLE_PART: u64 = 64;

impl Store {
    /// Whether operations that take `demand` at most find room in free slabs alone, and what is
    /// `spare` is left then. Parts of the pool that were not looked at yet count as full.
    #[inline]
    pub fn has_plenty(&self, demand: &Demand, spare: Spare) -> bool {
        self.heap.alloc.has_plenty(demand, spare)
    }

    /// What there is room for.
    pub fn room_left(&self) -> RoomLeft {
        self.heap.alloc.room_left()
    }

    /// Looks at more of the pool until `demand` finds room or all of it is known; says whether it
    /// does.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the records of an extent are corrupt.
    pub fn look_for_room(&mut self, demand: &Demand, spare: Spare) -> Result<bool> {
        let is_over_limit = !self.room_for(0);
        self.heap.alloc.look_for_room(demand, spare, is_over_limit)
    }

    /// What an entry takes at most for the catalogue of snapshots, whatever it does: what has died
    /// is entered under the newest one, one may be dropped, or all be dropped by a rollback.
    pub fn demand_of_snapshots(&self) -> Demand {
        let lengths = self.catalogue_lengths();
        let mut sum =
            lengths.into_iter().map(Demand::of_block).fold(Demand::default(), Demand::and);
        // A rollback marks what waits to be sorted.
        sum.bytes += self.chains.garbage * Demand::of_block(snapshot::GARBAGE_LEN).bytes;
        sum
    }

    /// No less than [`demand_of_snapshots`](Self::demand_of_snapshots), without a look at them.
    #[inline]
    pub fn demand_at_a_glance(&self) -> Demand {
        if self.catalogue == 0 {
            return Demand::default();
        }
        let kept_bytes = self.heap.kept.len() as u64 * 9;
        let snapshots_bytes = (self.chains.snapshots + SNAPSHOTS_MORE) * SNAPSHOT_BYTES;
        let garbage_bytes = self.chains.garbage * 2 * snapshot::GARBAGE_LEN as u64;
        Demand::of_any_size(snapshots_bytes + garbage_bytes + kept_bytes)
    }

    /// What dropping databases takes at most.
    pub fn demand_of_drop() -> Demand {
        let page = Demand::of_block(dropped::LEN);
        Demand::of_block(root::LEN).and(page).and(page).and(page)
    }

    /// `demand` with what it takes to enter under a snapshot what dies instead of being free: a
    /// word, and what a page has beside those, for each block of 32 bytes at the least.
    pub fn demand_with_kept(&self, demand: Demand) -> Demand {
        if self.heap.keep_upto == 0 || demand.bytes == 0 {
            return demand;
        }
        let mut pages = Demand::of_block(snapshot::PAGE_LEN);
        pages.bytes = demand.bytes / 32 * 9;
        demand.and(pages)
    }

    /// Bytes of the blocks that live, are kept, or have died in this generation. A trial takes what this grows by.
    pub fn taken_bytes(&self) -> u64 {
        let usage = self.usage();
        usage.live_bytes + usage.kept_bytes + self.epoch_dead_bytes()
    }

    /// Bytes that neither the data nor snapshots take of the pool.
    pub fn free_bytes(&self) -> u64 {
        let usage = self.usage();
        usage.capacity_bytes.saturating_sub(usage.live_bytes + usage.kept_bytes)
    }

    /// Whether there is little room in the pool for what snapshots keep, and the limit admits more data.
    pub fn is_filled_by_snapshots(&self) -> bool {
        self.room_for(self.limit_bytes() / LITTLE_PART)
            && self.usage().kept_bytes > self.free_bytes()
    }

    /// Says whether keys are evicted for room. Then room for deletes is lent beside snapshots too.
    pub fn set_is_cache(&mut self, is_cache: bool) {
        self.heap.alloc.is_cache = is_cache;
    }

    /// Has commits free what has died as soon as they can, be there little room or much.
    pub fn want_room(&mut self, wanted: bool) {
        self.room_wanted = wanted;
    }

    /// Has evacuation leave alone what operations will take that are agreed on and not applied yet.
    pub fn promise(&mut self, demand: &Demand) {
        self.heap.alloc.promised_bytes = demand.bytes;
    }

    /// Says whether what is written from here on was agreed on, and must find room: the pool may then
    /// grow to twice what it is allowed, until evacuation gives that back.
    pub fn set_agreed(&mut self, is_agreed: bool) {
        self.heap.alloc.is_agreed = is_agreed;
    }

    /// Asks the medium for the room that should be set aside on it, if some is missing. Some always
    /// should be: what was agreed on must not find the disk full in its middle.
    pub fn ask_medium(&mut self) {
        self.heap.alloc.set_aside();
    }

    /// Whether some is missing.
    pub fn lacks_medium(&self) -> bool {
        self.heap.alloc.lacks_aside()
    }

    /// Whether the medium has no room for the pool to grow into.
    #[inline]
    pub fn refuses_to_grow(&self) -> bool {
        self.heap.alloc.refuses_to_grow()
    }

    /// What the medium said when it had no room for the pool to grow into; until it has some, what is
    /// there is all that there is.
    pub fn medium_refusal(&self) -> Option<StoreError> {
        self.heap.alloc.medium_refusal()
    }

    /// Whether the medium may have room for twice what the pool is allowed.
    pub fn can_exceed(&self) -> bool {
        !self.refuses_to_grow() && self.capacity_bytes_max() / 2 >= self.usage().capacity_bytes
    }

    /// Bytes of extents beyond what the pool is allowed.
    pub fn excess_bytes(&self) -> u64 {
        let alloc = &self.heap.alloc;
        alloc.extents().saturating_sub(alloc.extents_allowed()) * EXTENT
    }
}
