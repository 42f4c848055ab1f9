//! Checkpoint scheduling and write backpressure, so that a restart replays at most two epochs.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use cairn_host::clock;
use parking_lot::Mutex;

/// The amount of work in an epoch. Also used for the limits at which an epoch ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EpochSize {
    /// Number of operations.
    pub ops: u64,
    /// Total size of the operations. The log keeps them for two more checkpoints.
    pub bytes: u64,
    /// Bytes of the blocks and values they replaced, which later checkpoints free. Rewrites of a
    /// block within one epoch add none.
    pub dead_bytes: u64,
    /// Time spent applying the operations, which a replay would spend again. One indexed write
    /// costs as much as hundreds of plain ones.
    pub work_nanos: u64,
}

impl EpochSize {
    fn each(self) -> [u64; 4] {
        [self.ops, self.bytes, self.dead_bytes, self.work_nanos]
    }
}

/// How far writers are ahead of the pool's checkpoints.
#[derive(Default)]
pub struct EpochPace {
    /// Totals applied since the start, in the order of [`EpochSize::each`].
    applied: [AtomicU64; 4],
    /// The totals when the last epoch was sealed.
    sealed: [AtomicU64; 4],
    /// Whether a sealed epoch is being made durable.
    is_checkpointing: AtomicBool,
    /// Writers wait for a checkpoint: they are a whole epoch ahead, or out of space.
    is_paused: AtomicBool,
    /// Start of the pause, for statistics only.
    paused_at: Mutex<Option<Instant>>,
    epoch: OnceLock<EpochLimits>,
}

/// An epoch's limits, and the callback that requests a checkpoint.
struct EpochLimits {
    size: Mutex<EpochSize>,
    on_full: Box<dyn Fn() + Send + Sync>,
}

impl EpochPace {
    /// Registers `on_full` to be called whenever an epoch reaches `size`. Call once, before the
    /// first write.
    pub(super) fn begin(&self, size: EpochSize, on_full: Box<dyn Fn() + Send + Sync>) {
        // A second call would be a wiring bug; the first value stays.
        let _ = self.epoch.set(EpochLimits { size: size.into(), on_full });
    }

    /// Whether a checkpointer is attached.
    pub(super) fn has_begun(&self) -> bool {
        self.epoch.get().is_some()
    }

    /// Changes the epoch size limits.
    pub(crate) fn set_epoch_size(&self, size: EpochSize) {
        if let Some(epoch) = self.epoch.get() {
            *epoch.size.lock() = size;
        }
    }

    /// Requests an immediate checkpoint.
    pub(crate) fn request_checkpoint(&self) {
        if let Some(epoch) = self.epoch.get() {
            (epoch.on_full)();
        }
    }

    /// Returns the number of operations applied since startup.
    pub fn applied_ops(&self) -> u64 {
        self.applied[0].load(Ordering::Relaxed)
    }

    /// Returns the total size of the operations applied since startup.
    pub fn applied_bytes(&self) -> u64 {
        self.applied[1].load(Ordering::Relaxed)
    }

    /// Returns the time spent applying since startup.
    pub fn applied_work_nanos(&self) -> u64 {
        self.applied[3].load(Ordering::Relaxed)
    }

    /// Pauses writers until a checkpoint.
    pub(crate) fn pause(&self) {
        self.paused_at.lock().get_or_insert_with(clock::now);
        self.is_paused.store(true, Ordering::SeqCst);
    }

    /// Whether writers wait for a checkpoint.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    /// Resumes writers. Returns the pause in nanoseconds, if there was one.
    pub(super) fn resume(&self) -> Option<u64> {
        let paused_at = self.paused_at.lock().take();
        self.is_paused
            .swap(false, Ordering::SeqCst)
            .then(|| paused_at.map_or(0, clock::nanos_since))
    }

    /// Records that an epoch was sealed and its checkpoint has started.
    pub(super) fn on_sealed(&self) {
        self.is_checkpointing.store(true, Ordering::SeqCst);
        for (sealed, applied) in self.sealed.iter().zip(&self.applied) {
            sealed.store(applied.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// Records the end of the checkpoint.
    pub(super) fn on_checkpoint(&self) {
        self.is_checkpointing.store(false, Ordering::SeqCst);
    }

    /// Counts applied work, and requests a checkpoint when the epoch is full or space is `tight`.
    /// Pauses writers if they are a whole epoch ahead, or if space is tight, since a checkpoint
    /// frees dead blocks.
    pub(super) fn on_applied(&self, more: EpochSize, tight: bool) {
        let mut holds = [0; 4];
        for (at, more) in more.each().into_iter().enumerate() {
            // Only the applying thread writes these, so no read-modify-write is needed.
            let applied = self.applied[at].load(Ordering::Relaxed) + more;
            self.applied[at].store(applied, Ordering::Relaxed);
            holds[at] = applied - self.sealed[at].load(Ordering::Relaxed);
        }
        let Some(epoch) = self.epoch.get() else { return };
        let most = epoch.size.lock().each();
        let epochs = holds.into_iter().zip(most).map(|(has, most)| has / most.max(1));
        let epochs = epochs.max().unwrap_or_default();
        if tight || epochs >= 2 {
            // Pause before the request, so that the checkpoint's end sees the pause.
            self.pause();
        }
        if tight || epochs >= 1 && !self.is_checkpointing.load(Ordering::SeqCst) {
            return (epoch.on_full)();
        }
        if epochs >= 1 {
            self.pause();
            if !self.is_checkpointing.load(Ordering::SeqCst) {
                // The checkpoint has just ended and may have missed the pause. Request another,
                // which resumes the writers.
                (epoch.on_full)();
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
            pace.on_applied(EpochSize { ops: 1, work_nanos: 50, ..EpochSize::default() }, false);
            (hurried.load(Ordering::Relaxed), pace.is_paused())
        };
        assert_eq!([apply(), apply()], [(0, false), (1, false)]);
        pace.on_sealed();
        assert_eq!(
            [apply(), apply()],
            [(1, false), (1, true)],
            "a whole epoch ahead of the commit"
        );
    }
}
