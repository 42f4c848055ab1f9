//! Speculative execution: writes that can be undone without a trace. Undoing costs as much as the
//! writes, regardless of the pool's size. There are two modes.
//!
//! **In place.** Writes proceed normally, and the heap logs the bytes that they overwrite. Freed
//! blocks are not reused until the end. The writes may also be kept.
//!
//! **On a branch.** The writes form their own generation, so every existing block is copied before
//! it is modified. The speculation may be paused, and readers then see and may pin the earlier
//! data. Freed blocks are reused immediately, which suits a nearly full pool.
//!
//! Both modes share the allocator, so nothing else may be written, sealed, compacted or truncated
//! until the end: [`Store::seal`] and background work do nothing and retry later. Blocks that died
//! long ago may still be reused meanwhile.

use crate::alloc::space_check::{Demand, SpaceReserve};
use crate::alloc::{Alloc, Leaked, event, slab_of};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::OFFSET_MASK;
use crate::pool::Store;

/// An inactive generation: the base of a speculation, or a paused speculation.
#[derive(Debug)]
pub(crate) struct Generation {
    root: u64,
    epoch: u64,
    kept: Vec<Offset>,
    counted: GenerationLog,
}

/// The allocator counters that a speculation changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AllocCounts {
    pub(crate) epoch_bytes: u64,
    pub(crate) epoch_dead_bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) kept_bytes: u64,
    pub(crate) leaked: Leaked,
}

/// The allocator's events and counts for one generation.
#[derive(Debug)]
pub(crate) struct GenerationLog {
    pub(crate) events: Vec<u64>,
    pub(crate) counts: AllocCounts,
}

/// The allocator's state at the start of an in-place speculation.
#[derive(Debug)]
pub(crate) struct AllocMark {
    /// Number of events at that point.
    pub(crate) events: usize,
    pub(crate) counts: AllocCounts,
}

/// A speculative execution in progress.
#[derive(Debug)]
pub(crate) enum Speculation {
    /// Holds the state to restore.
    InPlace { root: u64, kept_count: usize, dropped_trees: u64, mark: AllocMark },
    /// Holds the inactive generation.
    OnBranch { other: Generation, is_paused: bool },
}

/// Free space required for an in-place speculation, which cannot reuse the blocks that it frees.
/// Few scripts free more than this within the time limit.
const IN_PLACE_BYTES: u64 = 2 << 20;

impl Store {
    /// Starts a speculation: [`undo_speculation`](Self::undo_speculation) reverts all later writes. With
    /// `may_pause`, the current generation ends first, so that readers can pin it.
    pub fn begin_speculation(&mut self, may_pause: bool) {
        assert!(self.speculation.is_none(), "speculations do not nest");
        if !may_pause
            && self.fits_free_slabs(&Demand::of_nodes(IN_PLACE_BYTES), SpaceReserve::Deletes)
        {
            self.heap.undo.is_on = true;
            self.speculation = Some(Speculation::InPlace {
                root: self.root,
                kept_count: self.heap.kept.len(),
                dropped_trees: self.dropped_trees,
                mark: self.heap.alloc.mark(),
            });
            return;
        }
        if may_pause && self.heap.alloc.epoch_events() > 0 {
            self.end_generation();
        }
        let other = Generation {
            root: self.root,
            epoch: self.heap.epoch + 1,
            kept: Vec::new(),
            counted: self.heap.alloc.empty_generation_log(),
        };
        self.speculation = Some(Speculation::OnBranch { other, is_paused: false });
        self.swap_generations();
    }

    /// Whether an in-place speculation is running. If it runs out of space, a retry in branch mode
    /// may succeed, because that mode reuses freed blocks.
    pub fn is_speculating_in_place(&self) -> bool {
        matches!(self.speculation, Some(Speculation::InPlace { .. }))
    }

    /// Whether the speculation can be kept: it is in place, and has left the delete reserve intact.
    pub fn may_keep_speculation(&self) -> bool {
        self.is_speculating_in_place()
            && self.fits_free_slabs(&Demand::default(), SpaceReserve::Deletes)
    }

    /// A counter that increases with each write of an in-place speculation.
    pub fn speculation_progress(&self) -> usize {
        self.heap.undo.len_bytes() + self.heap.alloc.epoch_events()
    }

    /// Keeps the speculative writes as the start of an entry, which [`end_entry`](Self::end_entry)
    /// ends.
    ///
    /// # Panics
    /// Unless the speculation [may be kept](Self::may_keep_speculation).
    pub fn keep_speculation(&mut self) {
        assert!(
            matches!(self.speculation.take(), Some(Speculation::InPlace { .. })),
            "only an in-place speculation is kept"
        );
        self.heap.undo.end();
        self.heap.alloc.unmark();
        self.begin_entry();
    }

    /// Whether a speculation is running or paused.
    pub fn is_speculating(&self) -> bool {
        self.speculation.is_some()
    }

    /// Shows readers the pre-speculation state until it is resumed. Nothing may be written
    /// meanwhile.
    pub fn pause_speculation(&mut self) {
        if matches!(self.speculation, Some(Speculation::OnBranch { is_paused: false, .. })) {
            self.swap_generations();
        }
    }

    /// Resumes a paused speculation.
    pub fn resume_speculation(&mut self) {
        if matches!(self.speculation, Some(Speculation::OnBranch { is_paused: true, .. })) {
            self.swap_generations();
        }
    }

    /// Reverts all writes of the current speculation, if any.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] if its blocks cannot be found; the pool must not be written
    /// again.
    pub fn undo_speculation(&mut self) -> Result<()> {
        self.pause_speculation();
        match self.speculation.take() {
            None => Ok(()),
            Some(Speculation::OnBranch { other, .. }) => {
                self.heap.alloc.undo(&other.counted.events)
            }
            Some(Speculation::InPlace { root, kept_count, dropped_trees, mark }) => {
                (self.root, self.dropped_trees) = (root, dropped_trees);
                self.heap.kept.truncate(kept_count);
                let put_back = self.heap.undo.restore(&self.heap.mem);
                self.heap.undo.end();
                let events = self.heap.alloc.restore_mark(&mark);
                self.heap.alloc.unmark();
                put_back.and_then(|()| self.heap.alloc.undo(&events))
            }
        }
    }

    /// Swaps the current and the inactive generation.
    fn swap_generations(&mut self) {
        let Some(Speculation::OnBranch { other, is_paused }) = &mut self.speculation else {
            return;
        };
        std::mem::swap(&mut self.root, &mut other.root);
        std::mem::swap(&mut self.heap.epoch, &mut other.epoch);
        std::mem::swap(&mut self.heap.kept, &mut other.kept);
        self.heap.alloc.swap_generation_log(&mut other.counted);
        // The speculative generation has the higher epoch, so the speculation is paused when that
        // generation is the inactive one.
        *is_paused = other.epoch > self.heap.epoch;
        self.heap.alloc.is_on_branch = !*is_paused;
        self.heap.mem.set_current_epoch(self.heap.epoch);
    }
}

impl Alloc {
    /// Returns the counters for a new, empty generation.
    fn empty_generation_log(&self) -> GenerationLog {
        let counts = AllocCounts { epoch_bytes: 0, epoch_dead_bytes: 0, ..self.counts() };
        GenerationLog { events: Vec::new(), counts }
    }

    /// Frees the blocks allocated in `events` and revives those that died. `events` is not the
    /// current list.
    pub(crate) fn undo(&mut self, events: &[u64]) -> Result<()> {
        for &what in events.iter().rev() {
            let offset = what & OFFSET_MASK;
            match what & event::TAG {
                // The block is still marked as in use, so its slab has kept its class.
                event::DEAD => self.revive(offset)?,
                event::ALLOC | event::ALLOC_SEALED => self.free_if_taken(offset)?,
                _ => {}
            }
        }
        // Undo the formatting of these slabs too, because the checkpointer will never see the
        // events that assigned their size classes.
        let formatted = events.iter().filter(|&what| what & event::TAG == event::FORMAT);
        for (slab, _) in formatted.filter_map(|what| slab_of(what & OFFSET_MASK)) {
            self.unformat(slab);
        }
        Ok(())
    }
}
