//! Writes that can be taken back: the caller makes them, looks at the result, and leaves no trace. The work of
//! taking them back is that of the writes, whatever the pool holds. There are two ways.
//!
//! **In place.** The trial writes as any operation does, and the heap notes the bytes that it writes over. No place
//! that it frees is used again before its end. Such a trial may also be kept.
//!
//! **On a branch.** The trial is a generation of its own. Everything else is older than the trial, and so is copied
//! before it is changed. Such a trial may be paused: readers then see the data from before it, and may hold them. It
//! also uses at once the places that it frees, so it suits a pool with little room.
//!
//! Either way the allocator is shared. So nothing else may be written, sealed, evacuated or cut off until the trial
//! is over: [`Store::seal`] and the background work find nothing to do, and come again. Places of blocks that died
//! long ago may be handed out meanwhile.

use crate::alloc::room::{Demand, Spare};
use crate::alloc::{Alloc, Leaked, event, slab_of};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::OFFSET_MASK;
use crate::pool::Store;

/// A generation that is not the current one: what the trial began on, or a trial that is paused.
#[derive(Debug)]
pub(crate) struct Generation {
    root: u64,
    epoch: u64,
    kept: Vec<Offset>,
    counted: Counted,
}

/// The allocator's numbers that a trial changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counts {
    pub(crate) epoch_bytes: u64,
    pub(crate) epoch_dead_bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) kept_bytes: u64,
    pub(crate) leaked: Leaked,
}

/// The allocator's events and counts for one generation.
#[derive(Debug)]
pub(crate) struct Counted {
    pub(crate) events: Vec<u64>,
    pub(crate) counts: Counts,
}

/// The allocator's state at the beginning of a trial in place.
#[derive(Debug)]
pub(crate) struct Mark {
    /// How many events it had listed.
    pub(crate) events: usize,
    pub(crate) counts: Counts,
}

/// A trial that is under way.
#[derive(Debug)]
pub(crate) enum Trial {
    /// With the state from before it.
    InPlace { root: u64, kept_count: usize, dropped_trees: u64, mark: Mark },
    /// With the generation that is not the current one.
    OnBranch { other: Generation, is_paused: bool },
}

/// The room that a trial in place must find. Hardly any script frees more in the time that such a trial has.
const IN_PLACE_BYTES: u64 = 2 << 20;

impl Store {
    /// Begins a trial: all that is written from here on [`undo_trial`](Self::undo_trial) takes back.
    /// One that `may_pause` ends the generation that is there, so that readers may hold that.
    pub fn begin_trial(&mut self, may_pause: bool) {
        assert!(self.trial.is_none(), "a trial inside a trial");
        if !may_pause && self.has_plenty(&Demand::of_nodes(IN_PLACE_BYTES), Spare::Deletes) {
            self.heap.undo.is_on = true;
            self.trial = Some(Trial::InPlace {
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
            counted: self.heap.alloc.counted_anew(),
        };
        self.trial = Some(Trial::OnBranch { other, is_paused: false });
        self.exchange_generations();
    }

    /// Whether the trial that is under way lies in place. If that finds no room, one on a branch may.
    pub fn is_on_trial_in_place(&self) -> bool {
        matches!(self.trial, Some(Trial::InPlace { .. }))
    }

    /// Whether the trial that is under way can be kept: it lies in place, and has left room for deletes.
    pub fn may_keep_trial(&self) -> bool {
        self.is_on_trial_in_place() && self.has_plenty(&Demand::default(), Spare::Deletes)
    }

    /// A number that grows with each write of a trial in place.
    pub fn trial_progress(&self) -> usize {
        self.heap.undo.len_bytes() + self.heap.alloc.epoch_events()
    }

    /// Makes the trial's writes the beginning of an entry, which [`end_entry`](Self::end_entry) ends.
    ///
    /// # Panics
    /// Unless the trial [may be kept](Self::may_keep_trial).
    pub fn keep_trial(&mut self) {
        assert!(matches!(self.trial.take(), Some(Trial::InPlace { .. })), "a branch never lasts");
        self.heap.undo.end();
        self.heap.alloc.unmark();
        self.begin_entry();
    }

    /// Whether a trial is under way, be it paused.
    pub fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// Shows readers what was there before the trial, until it is resumed. Nothing may be written.
    pub fn pause_trial(&mut self) {
        if matches!(self.trial, Some(Trial::OnBranch { is_paused: false, .. })) {
            self.exchange_generations();
        }
    }

    /// Goes on with a paused trial.
    pub fn resume_trial(&mut self) {
        if matches!(self.trial, Some(Trial::OnBranch { is_paused: true, .. })) {
            self.exchange_generations();
        }
    }

    /// Takes back all that was written since the trial began; does nothing without one.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when what the trial wrote cannot be found again: the pool must not be
    /// written to any more.
    pub fn undo_trial(&mut self) -> Result<()> {
        self.pause_trial();
        match self.trial.take() {
            None => Ok(()),
            Some(Trial::OnBranch { other, .. }) => self.heap.alloc.undo(&other.counted.events),
            Some(Trial::InPlace { root, kept_count, dropped_trees, mark }) => {
                (self.root, self.dropped_trees) = (root, dropped_trees);
                self.heap.kept.truncate(kept_count);
                let put_back = self.heap.undo.put_back(&self.heap.mem);
                self.heap.undo.end();
                let events = self.heap.alloc.go_back_to(&mark);
                self.heap.alloc.unmark();
                put_back.and_then(|()| self.heap.alloc.undo(&events))
            }
        }
    }

    /// Puts the generation that is set aside in the place of the current one.
    fn exchange_generations(&mut self) {
        let Some(Trial::OnBranch { other, is_paused }) = &mut self.trial else { return };
        std::mem::swap(&mut self.root, &mut other.root);
        std::mem::swap(&mut self.heap.epoch, &mut other.epoch);
        std::mem::swap(&mut self.heap.kept, &mut other.kept);
        self.heap.alloc.exchange_counted(&mut other.counted);
        // The first exchange begins the trial.
        *is_paused = other.epoch > self.heap.epoch;
        self.heap.alloc.is_on_branch = !*is_paused;
        self.heap.mem.set_now(self.heap.epoch);
    }
}

impl Alloc {
    /// What is there, with nothing written yet.
    fn counted_anew(&self) -> Counted {
        let counts = Counts { epoch_bytes: 0, epoch_dead_bytes: 0, ..self.counts() };
        Counted { events: Vec::new(), counts }
    }

    /// Frees what was allocated in `events`, which are not the current ones, and forgets what died in
    /// them.
    pub(crate) fn undo(&mut self, events: &[u64]) -> Result<()> {
        for &what in events.iter().rev() {
            let offset = what & OFFSET_MASK;
            match what & event::TAG {
                // Its slab is of the class that it died in: it is still marked as in use.
                event::DEAD => self.revive(offset)?,
                event::ALLOC | event::ALLOC_SEALED => self.free_if_taken(offset)?,
                _ => {}
            }
        }
        // No list that a commit sees says that these slabs were given to a class.
        let formatted = events.iter().filter(|&what| what & event::TAG == event::FORMAT);
        for (slab, _) in formatted.filter_map(|what| slab_of(what & OFFSET_MASK)) {
            self.unformat(slab);
        }
        Ok(())
    }
}
