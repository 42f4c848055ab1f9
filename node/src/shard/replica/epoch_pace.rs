//! The pace at which writers fill the pool's epochs: when a commit is due, and when writers wait for one,
//! so that a restart replays two epochs at most.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::ops::clock;

/// How much an epoch holds, or may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EpochSize {
    /// Operations, ...
    pub ops: u64,
    /// ... and their bytes, which the log keeps until two commits later.
    pub bytes: u64,
    /// Bytes of blocks that they left dead, which stay so until two commits later. What is written again in the
    /// same epoch leaves none.
    pub dead_bytes: u64,
    /// The time that it took to apply them, which a replay takes again. One indexed write costs as much as hundreds
    /// of plain ones.
    pub work_nanos: u64,
}

impl EpochSize {
    fn each(self) -> [u64; 4] {
        [self.ops, self.bytes, self.dead_bytes, self.work_nanos]
    }
}

/// How far writers are ahead of the pool's commits.
#[derive(Default)]
pub(super) struct EpochPace {
    /// Sums of all that was applied since the start, as [`EpochSize::each`] has it.
    applied: [AtomicU64; 4],
    /// Where that stood when the last epoch was sealed.
    sealed: [AtomicU64; 4],
    /// A sealed epoch is being made durable.
    is_committing: AtomicBool,
    /// Writers wait for a commit: they are a whole epoch ahead of it, or lack room.
    is_paused: AtomicBool,
    /// Since when, for the statistics alone.
    paused_at: Mutex<Option<Instant>>,
    epoch: OnceLock<Epoch>,
}

/// How much an epoch may hold, and whom to tell when it is full.
struct Epoch {
    size: Mutex<EpochSize>,
    hurry: Box<dyn Fn() + Send + Sync>,
}

impl EpochPace {
    /// Calls `hurry` from now on when an epoch has reached `size`. To be called once, before the first write.
    pub(super) fn begin(&self, size: EpochSize, hurry: Box<dyn Fn() + Send + Sync>) {
        // A second pace would be a mistake in the composition root; the first one stays.
        let _ = self.epoch.set(Epoch { size: size.into(), hurry });
    }

    /// Whether somebody commits the pool.
    pub(super) fn has_begun(&self) -> bool {
        self.epoch.get().is_some()
    }

    /// Changes how much an epoch may hold.
    pub(super) fn set_epoch_size(&self, size: EpochSize) {
        if let Some(epoch) = self.epoch.get() {
            *epoch.size.lock() = size;
        }
    }

    /// Has the pool committed without waiting for the epoch's time.
    pub(super) fn hurry(&self) {
        if let Some(epoch) = self.epoch.get() {
            (epoch.hurry)();
        }
    }

    /// Operations applied since the start.
    pub(super) fn applied_ops(&self) -> u64 {
        self.applied[0].load(Ordering::Relaxed)
    }

    /// Bytes of operations applied since the start.
    pub(super) fn applied_bytes(&self) -> u64 {
        self.applied[1].load(Ordering::Relaxed)
    }

    /// Has writers wait for a commit.
    pub(super) fn pause(&self) {
        self.paused_at.lock().get_or_insert_with(clock::now);
        self.is_paused.store(true, Ordering::SeqCst);
    }

    /// Whether writers wait for a commit.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    /// Lets writers go on; says for how many nanoseconds they have waited, if they have.
    pub(super) fn resume(&self) -> Option<u64> {
        let paused_at = self.paused_at.lock().take();
        self.is_paused
            .swap(false, Ordering::SeqCst)
            .then(|| paused_at.map_or(0, clock::nanos_since))
    }

    /// An epoch was sealed, and is being made durable from here on.
    pub(super) fn note_sealed(&self) {
        self.is_committing.store(true, Ordering::SeqCst);
        for (sealed, applied) in self.sealed.iter().zip(&self.applied) {
            sealed.store(applied.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// The commit is over.
    pub(super) fn note_committed(&self) {
        self.is_committing.store(false, Ordering::SeqCst);
    }

    /// Counts what was applied, and has the pool committed when an epoch is full or space is short.
    /// Whoever is a whole epoch ahead of the commit waits; whoever finds space `tight` waits too, for what
    /// has died comes back with a commit.
    pub(super) fn note_applied(&self, more: EpochSize, tight: bool) {
        let mut holds = [0; 4];
        for (at, more) in more.each().into_iter().enumerate() {
            // Only who applies comes here, one at a time: plain loads and stores do.
            let applied = self.applied[at].load(Ordering::Relaxed) + more;
            self.applied[at].store(applied, Ordering::Relaxed);
            holds[at] = applied - self.sealed[at].load(Ordering::Relaxed);
        }
        let Some(epoch) = self.epoch.get() else { return };
        let most = epoch.size.lock().each();
        let epochs = holds.into_iter().zip(most).map(|(has, most)| has / most.max(1));
        let epochs = epochs.max().unwrap_or_default();
        if tight || epochs >= 2 {
            // Before the word to commit, so that the commit's end finds the pause.
            self.pause();
        }
        if tight || epochs >= 1 && !self.is_committing.load(Ordering::SeqCst) {
            return (epoch.hurry)();
        }
        if epochs >= 1 {
            self.pause();
            if !self.is_committing.load(Ordering::SeqCst) {
                // The commit ended in between, and whoever ended it may have seen no pause.
                (epoch.hurry)();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn few_operations_fill_an_epoch_if_they_took_long() {
        let (pace, hurried) = (EpochPace::default(), Arc::<AtomicU64>::default());
        let size = EpochSize { ops: 1000, bytes: 1000, dead_bytes: 1000, work_nanos: 100 };
        let counted = Arc::clone(&hurried);
        pace.begin(size, Box::new(move || _ = counted.fetch_add(1, Ordering::Relaxed)));
        let apply = || {
            pace.note_applied(EpochSize { ops: 1, work_nanos: 50, ..EpochSize::default() }, false);
            (hurried.load(Ordering::Relaxed), pace.is_paused())
        };
        assert_eq!([apply(), apply()], [(0, false), (1, false)]);
        pace.note_sealed();
        assert_eq!(
            [apply(), apply()],
            [(1, false), (1, true)],
            "a whole epoch ahead of the commit"
        );
    }
}
