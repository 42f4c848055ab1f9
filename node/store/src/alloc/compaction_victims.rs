//! Selects victim slabs for compaction.
//!
//! A survey builds a per-class occupancy histogram, a few extents at a time. The victims are then
//! the emptiest slabs, as many as needed, plus all slabs past the point where the file could be
//! truncated. Victims take no new allocations. This module moves no blocks.
//!
//! Moved blocks go into the surviving slabs, so if occupancy is uniform some slabs are kept as
//! targets. Using new slabs would gain no more, and since a slab is freed only when its last block
//! moves, such a pass would run out of slabs halfway in a full pool.

use super::{Alloc, NO_CLASS, SLABS_PER_CHANGE, Slab, slab_at, slab_of, slab_record};
use crate::error::Result;
use crate::layout::pool::{
    BIRTH_MASK, CLASS_BYTES, EXTENT, RECORDS_PER_EXTENT_BYTES, SLAB, SLABS_PER_EXTENT, kind,
};

/// Number of occupancy buckets.
const OCCUPANCY_BUCKETS: usize = 32;
/// New slabs that a few deletes may need: one per node size, plus their total bytes.
const SLABS_PER_DELETE: u64 = 14;
/// Number of blocks whose birth epoch is read per survey step. The time budget is checked between
/// steps.
const BIRTHS_PER_STEP: u64 = 256;

/// Totals for the slabs in one occupancy bucket of one class.
#[derive(Clone, Copy, Default)]
struct Tally {
    slabs: u64,
    blocks: u64,
    free_blocks: u64,
}

/// Slab occupancy statistics.
pub(crate) struct Survey {
    /// The next extent to survey.
    next: u64,
    /// Tallies by size class and occupancy. Unmovable slabs count as full.
    tallies: Vec<[Tally; OCCUPANCY_BUCKETS]>,
    /// Free blocks in unmovable slabs, by class.
    unmovable_free_blocks: Vec<u64>,
    slabs: u64,
    /// Number of non-empty slabs in each extent.
    in_use: Vec<u8>,
    /// One past the last extent with an unmovable slab.
    unmovable_upto: u64,
}

impl Default for Survey {
    fn default() -> Survey {
        Survey {
            next: 0,
            tallies: vec![[Tally::default(); OCCUPANCY_BUCKETS]; CLASS_BYTES.len()],
            unmovable_free_blocks: vec![0; CLASS_BYTES.len()],
            slabs: 0,
            in_use: Vec::new(),
            unmovable_upto: 0,
        }
    }
}

/// The selection of victim slabs.
pub(crate) struct VictimSelection {
    /// Per class, slabs in occupancy buckets below this are victims.
    below: Vec<usize>,
    /// Per class, the number of slabs in the fullest victim bucket that are kept to receive moved
    /// blocks.
    stay: Vec<u64>,
    /// All slabs from this extent on are victims.
    cut: u64,
}

/// Describes the blocks that cannot be moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unmovable {
    /// Blocks born up to this epoch are visible to a snapshot, so moving would only duplicate them.
    pub(crate) upto: u64,
    /// Whether any snapshots or snapshot garbage exist.
    pub(crate) any: bool,
}

fn occupancy_bucket(slab: &Slab) -> usize {
    (usize::from(slab.used) * OCCUPANCY_BUCKETS / slab_record::capacity(slab.class))
        .min(OCCUPANCY_BUCKETS - 1)
}

/// Offsets of a slab's allocated blocks, including dead ones.
fn blocks(number: u64, slab: &Slab) -> impl Iterator<Item = u64> {
    let bytes = u64::from(CLASS_BYTES[slab.class as usize]);
    let taken = (0..slab_record::capacity(slab.class))
        .filter(|at| slab.bits[at / 64] >> (at % 64) & 1 == 1);
    taken.map(move |at| slab_at(number) + at as u64 * bytes)
}

impl VictimSelection {
    /// Selects every slab that can be emptied.
    pub(crate) fn everything() -> VictimSelection {
        let classes = CLASS_BYTES.len();
        VictimSelection {
            below: vec![OCCUPANCY_BUCKETS; classes],
            stay: vec![0; classes],
            cut: u64::MAX,
        }
    }

    /// Whether this selection needs free slabs to move blocks into, in a pool of `extents` extents.
    pub(crate) fn needs_slabs(&self, extents: u64) -> bool {
        self.cut < extents
    }

    /// Whether this slab is a victim. Call for each slab in order.
    fn select(&mut self, slab: &Slab, extent: u64) -> bool {
        let (class, fullest) = (slab.class as usize, occupancy_bucket(slab) + 1);
        let stays = fullest == self.below[class] && self.stay[class] > 0;
        self.stay[class] -= u64::from(stays);
        extent >= self.cut || (fullest <= self.below[class] && !stays)
    }
}

impl Survey {
    fn add(&mut self, slab: &Slab) {
        let (class, capacity) = (slab.class as usize, slab_record::capacity(slab.class) as u64);
        let free_blocks = capacity - u64::from(slab.used);
        self.slabs += 1;
        if slab.stuck {
            self.unmovable_free_blocks[class] += free_blocks;
            return;
        }
        let tally = &mut self.tallies[class][occupancy_bucket(slab)];
        tally.slabs += 1;
        tally.blocks += u64::from(slab.used);
        tally.free_blocks += free_blocks;
    }

    /// Returns how many slabs of `class` are in occupancy buckets below `limit`, and how many of
    /// those must be kept to receive the blocks of the rest.
    fn emptied(&self, class: usize, limit: usize) -> (u64, u64) {
        let sum = |tallies: &[Tally]| {
            tallies.iter().fold(Tally::default(), |sum, more| Tally {
                slabs: sum.slabs + more.slabs,
                blocks: sum.blocks + more.blocks,
                free_blocks: sum.free_blocks + more.free_blocks,
            })
        };
        let (emptied, rest) = self.tallies[class].split_at(limit);
        let (emptied, rest) = (sum(emptied), sum(rest));
        let displaced =
            emptied.blocks.saturating_sub(rest.free_blocks + self.unmovable_free_blocks[class]);
        // Each kept slab ends up full: it holds its own blocks, and moved blocks fill its free
        // space.
        let stay = displaced.div_ceil(slab_record::capacity(class as u8) as u64);
        (emptied.slabs, stay.min(emptied.slabs))
    }

    /// Finds the bucket limit up to `most` that frees the most slabs of a class.
    fn best(&self, class: usize, most: usize) -> ClassSelection {
        let all = (1..=most).map(|limit| {
            let (slabs, stay) = self.emptied(class, limit);
            ClassSelection { limit, stay, gain: slabs - stay }
        });
        // On a tie, prefer the lowest limit. It moves the fewest blocks, and ensures that all kept
        // slabs are in the fullest victim bucket.
        all.fold(
            ClassSelection::default(),
            |best, next| if next.gain > best.gain { next } else { best },
        )
    }

    /// Selects the emptiest slabs across all classes, to free at least `wanted` slabs or as many as
    /// possible.
    fn emptiest(&self, wanted: u64) -> Vec<ClassSelection> {
        let classes = 0..self.tallies.len();
        let mut chosen = vec![ClassSelection::default(); classes.len()];
        for most in 1..=OCCUPANCY_BUCKETS {
            if gain(&chosen) >= wanted {
                break;
            }
            chosen = classes.clone().map(|class| self.best(class, most)).collect();
        }
        chosen
    }

    /// Returns the smallest extent count, at least `fit`, to which the file can shrink. The used
    /// slabs past that point must fit in free slabs before it, and `spare` slabs must remain free
    /// during the move.
    fn truncation_point(&self, fit: u64, extents: u64, spare: u64) -> u64 {
        let in_use = |extent: u64| {
            let counted = self.in_use.get(extent as usize);
            counted.map_or(SLABS_PER_EXTENT, |&slabs| u64::from(slabs))
        };
        let mut free: u64 = (0..extents).map(|extent| SLABS_PER_EXTENT - in_use(extent)).sum();
        let (all, mut behind, mut cut) = (free, 0, extents);
        while cut > fit {
            behind += in_use(cut - 1);
            free -= SLABS_PER_EXTENT - in_use(cut - 1);
            if behind > free || behind + spare > all {
                break;
            }
            cut -= 1;
        }
        cut
    }
}

/// The best victim selection for one class.
#[derive(Clone, Copy, Default)]
struct ClassSelection {
    limit: usize,
    stay: u64,
    gain: u64,
}

fn gain(chosen: &[ClassSelection]) -> u64 {
    chosen.iter().map(|best| best.gain).sum()
}

impl Alloc {
    /// Whether the block's slab is being compacted.
    #[inline]
    pub(crate) fn is_compacting(&self, block: u64) -> bool {
        self.slabs_compacting > 0 && self.is_in_victim(block)
    }

    fn is_in_victim(&self, block: u64) -> bool {
        let Some((slab, _)) = slab_of(block) else { return false };
        let extent = self.extents.get((slab / SLABS_PER_EXTENT) as usize);
        let extent = extent.and_then(Option::as_ref);
        extent.is_some_and(|slabs| slabs[(slab % SLABS_PER_EXTENT) as usize].leaving)
    }

    /// Whether any slab is being compacted.
    pub(crate) fn has_victims(&self) -> bool {
        self.slabs_compacting > 0
    }

    /// Number of slabs being compacted.
    pub(crate) fn victim_count(&self) -> u64 {
        self.slabs_compacting
    }

    /// Returns a slab's blocks if it is being compacted.
    pub(crate) fn victim_blocks(&self, slab: u64) -> Vec<u64> {
        let state = self.loaded_slab(slab_at(slab)).filter(|state| state.leaving);
        state.map_or(Vec::new(), |state| blocks(slab, state).collect())
    }

    /// Number of slabs currently receiving allocations, which may be partly empty.
    pub(crate) fn slabs_being_filled(&self) -> u64 {
        self.classes.iter().filter(|class| class.current.is_some()).count() as u64
    }

    /// Whether free slabs are so low that they should be left to writers.
    pub(crate) fn is_low_on_slabs(&self) -> bool {
        self.free_slab_bytes() < self.low_water_slabs() * SLAB
    }

    fn low_water_slabs(&self) -> u64 {
        2 * SLABS_PER_CHANGE as u64 + self.reserved_bytes.div_ceil(SLAB)
    }

    /// Whether deletes have space, beyond the reserve for dropping snapshots.
    pub(crate) fn has_slabs_for_deletes(&self) -> bool {
        self.available_slabs() >= SLABS_PER_DELETE + self.held_slabs
    }

    /// Extents that the limit and the address range allow. While the storage is full, at most the
    /// current number.
    pub(crate) fn extents_allowed(&self) -> u64 {
        let most = self.extents_in_limit();
        if self.preallocation.is_full() { most.min(self.extents()) } else { most }
    }

    /// Extents that the limit and the address range allow, regardless of free storage.
    pub(crate) fn extents_in_limit(&self) -> u64 {
        (self.capacity_bytes / (EXTENT + RECORDS_PER_EXTENT_BYTES)).min(self.extents_mapped_at_most)
    }

    /// Target extent count for `slabs` slabs, with headroom for concurrent changes.
    pub(crate) fn extents_for(slabs: u64) -> u64 {
        (slabs + slabs / 16).div_ceil(SLABS_PER_EXTENT) + 1
    }

    /// Surveys the next few extents. Returns whether more remain.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the records of an extent are corrupt; it counts as full.
    pub(crate) fn survey(&mut self, survey: &mut Survey, stuck: Unmovable) -> Result<bool> {
        let mut births = BIRTHS_PER_STEP;
        for _ in 0..64 {
            let extent = survey.next;
            if extent >= self.extents() {
                return Ok(false);
            }
            survey.next += 1;
            survey.in_use.push(SLABS_PER_EXTENT as u8);
            let loads = self.extents[extent as usize].is_none();
            if let Err(error) = self.load(extent as usize) {
                survey.unmovable_upto = extent + 1;
                survey.slabs += SLABS_PER_EXTENT;
                return Err(error);
            }
            self.survey_extent(survey, extent, stuck, &mut births)?;
            if loads || births == 0 {
                break;
            }
        }
        Ok(true)
    }

    fn survey_extent(
        &mut self,
        survey: &mut Survey,
        extent: u64,
        stuck: Unmovable,
        births: &mut u64,
    ) -> Result<()> {
        for slab in extent * SLABS_PER_EXTENT..(extent + 1) * SLABS_PER_EXTENT {
            if self.slab(slab).class == NO_CLASS {
                if self.slab(slab).is_corrupt {
                    survey.slabs += 1;
                    survey.unmovable_upto = extent + 1;
                } else {
                    survey.in_use[extent as usize] -= 1;
                }
                continue;
            }
            let is_stuck = stuck.any && self.is_unmovable(slab, stuck, births)?;
            self.slab(slab).stuck = is_stuck;
            if is_stuck {
                survey.unmovable_upto = extent + 1;
            }
            survey.add(self.slab(slab));
        }
        Ok(())
    }

    /// Whether the slab holds a block that cannot be moved.
    fn is_unmovable(&mut self, slab: u64, stuck: Unmovable, births: &mut u64) -> Result<bool> {
        let mem = self.mem.clone();
        for block in blocks(slab, self.slab(slab)) {
            *births = births.saturating_sub(1);
            let head = mem.word(block)?;
            let is_list = matches!((head >> 48) as u8, kind::KEPT | kind::GARBAGE | kind::DROPPED);
            if is_list || head & BIRTH_MASK <= stuck.upto {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Selects victims to reduce the slab count to `wanted_slabs`, or as far as possible, and to
    /// shorten the file. Returns `None` if there is no gain.
    pub(crate) fn choose_victims(
        &self,
        survey: &Survey,
        wanted_slabs: u64,
    ) -> Option<VictimSelection> {
        let chosen = survey.emptiest(survey.slabs.saturating_sub(wanted_slabs));
        let (gained, extents) = (gain(&chosen), self.extents());
        let slabs = survey.slabs - gained;
        // Shrink a full pool back to its limit, even if that leaves little headroom.
        let most =
            self.extents_allowed().max((slabs + self.low_water_slabs()).div_ceil(SLABS_PER_EXTENT));
        let fit = Alloc::extents_for(slabs).min(most).max(survey.unmovable_upto);
        let shorter = self.is_oversized(fit) || extents > self.extents_allowed();
        let cut = if shorter {
            survey.truncation_point(fit, extents, self.low_water_slabs())
        } else {
            extents
        };
        // If nothing is to be truncated, disable the cutoff, so that extents added later do not
        // become victims.
        let cut = if cut < extents { cut } else { u64::MAX };
        let (below, stay) = chosen.iter().map(|best| (best.limit, best.stay)).unzip();
        (gained > 0 || cut < extents).then_some(VictimSelection { below, stay, cut })
    }

    /// Whether the file exceeds `extents` by enough to be worth truncating.
    pub(crate) fn is_oversized(&self, extents: u64) -> bool {
        self.extents() > extents + 1 + extents / 8
    }

    /// Drops free extents at the end if truncation is worthwhile or the pool exceeds its limit.
    /// Returns whether any were dropped.
    pub(crate) fn truncate_tail(&mut self) -> bool {
        let fit = Alloc::extents_for(self.usage().used_bytes.div_ceil(SLAB));
        if !self.is_oversized(fit) && self.extents() <= self.extents_allowed() {
            return false;
        }
        let (before, keep) = (self.extents(), fit.min(self.extents_allowed()));
        while self.extents() > keep && self.is_last_free() {
            self.drop_last_extent();
        }
        self.extents() < before
    }

    /// Whether the last extent is known to be empty. False if it is not loaded.
    fn is_last_free(&self) -> bool {
        let last = self.extents.last().and_then(Option::as_ref);
        last.is_some_and(|slabs| slabs.iter().all(Slab::is_unused))
    }

    fn drop_last_extent(&mut self) {
        let last = self.extents() - 1;
        for slab in last * SLABS_PER_EXTENT..(last + 1) * SLABS_PER_EXTENT {
            let class = self.slab(slab).class;
            // A class's current slab keeps its class when it is empty.
            if class != NO_CLASS {
                self.classes[class as usize].current = None;
                self.vacate(slab);
            }
            self.free_slabs.remove(&slab);
            self.sparse.iter_mut().for_each(|pages| pages.forget(slab));
        }
        self.extents.pop();
        self.extents_loaded -= 1;
        self.unloaded = self.unloaded.min(self.extents.len());
    }

    /// Marks an extent's victim slabs. Call for each extent in order.
    pub(crate) fn mark_victims(&mut self, choice: &mut VictimSelection, extent: u64) {
        if extent >= self.extents() || self.extents[extent as usize].is_none() {
            return;
        }
        for slab in extent * SLABS_PER_EXTENT..(extent + 1) * SLABS_PER_EXTENT {
            let state = self.slab(slab);
            if state.class == NO_CLASS || state.stuck || state.leaving {
                continue;
            }
            if choice.select(state, extent) {
                self.mark_victim(slab);
            }
        }
    }

    fn mark_victim(&mut self, slab: u64) {
        let state = self.slab(slab);
        state.leaving = true;
        let (class, used) = (state.class as usize, state.used);
        self.slabs_compacting += 1;
        if self.classes[class].current == Some(slab) {
            self.classes[class].current = None;
        }
        if used == 0 {
            self.vacate(slab);
        }
    }

    /// Reopens an extent's remaining victim slabs for allocation. Returns their number.
    pub(crate) fn reopen(&mut self, extent: u64) -> u64 {
        if extent >= self.extents() || self.extents[extent as usize].is_none() {
            return 0;
        }
        let before = self.slabs_compacting;
        for slab in extent * SLABS_PER_EXTENT..(extent + 1) * SLABS_PER_EXTENT {
            let state = self.slab(slab);
            if !state.leaving {
                continue;
            }
            state.leaving = false;
            let list = !state.listed && !state.is_full();
            state.listed |= list;
            let class = state.class as usize;
            self.slabs_compacting -= 1;
            if list {
                self.classes[class].partial.push_back(slab);
            }
        }
        before - self.slabs_compacting
    }
}

#[cfg(test)]
mod tests {
    use crate::alloc::space_check::{Demand, SLABS_FOR_SNAPSHOTS, SpaceReserve};
    use crate::heap::Heap;
    use crate::heap::testing::heap;
    use crate::layout::pool::kind;

    /// After the limit is lowered, a pool keeps its extents plus some headroom. Writers may use
    /// that up before compaction runs, and compaction needs a slab to start.
    #[test]
    fn compaction_can_start_after_a_lower_limit_left_no_headroom() {
        let mut heap = heap();
        let fill = |heap: &mut Heap, extents: u64| {
            while heap.alloc.extents() <= extents && heap.make(kind::LEAF, 0, 0, 4000).is_ok() {}
        };
        fill(&mut heap, 15);
        heap.alloc.set_capacity(8 << 20);
        let before = heap.alloc.extents();
        fill(&mut heap, u64::MAX);
        assert!(heap.alloc.extents() > before && !heap.alloc.has_slabs_for_deletes());
        assert!(heap.alloc.add_emergency_extent(), "{} extents", heap.alloc.extents());
        assert!(heap.alloc.has_slabs_for_deletes());
        while heap.alloc.add_emergency_extent() {}
        assert!(heap.alloc.extents() <= before + 6, "{} extents", heap.alloc.extents());
    }

    #[test]
    fn deletes_fit_in_a_pool_overfilled_by_committed_writes() {
        for (extents, is_cache) in (9..16).flat_map(|extents| [(extents, false), (extents, true)]) {
            let mut heap = heap();
            // In cache mode, also reserve slabs as if a snapshot existed.
            heap.alloc.is_cache = is_cache;
            heap.alloc.held_slabs = if is_cache { SLABS_FOR_SNAPSHOTS } else { 0 };
            heap.alloc.set_capacity(17 << 20);
            heap.alloc.is_applying_committed = true;
            while heap.alloc.extents() < extents || heap.alloc.available_slabs() > 0 {
                heap.make(kind::LEAF, 0, 0, 4000).unwrap();
            }
            heap.alloc.is_applying_committed = false;
            assert!(
                heap.alloc
                    .find_space(&Demand::of_nodes(1), SpaceReserve::Snapshots, false)
                    .unwrap()
            );
            assert!(
                !heap
                    .alloc
                    .find_space(&Demand::of_nodes(4 << 20), SpaceReserve::Deletes, false)
                    .unwrap()
            );
            assert_eq!(heap.alloc.extents(), extents + 1);
        }
    }
}
