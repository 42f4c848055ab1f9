//! The pool's cached free-space state, and waiting for more space.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_engine::Engine;
use cairn_store::{Demand, SpaceReserve};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::replica::node_memory::ShardMemory;

/// Free space below this is scarce: a whole batch must fit before any of it frees space.
const SCARCE_SPACE_BYTES: u64 = 8 << 20;

/// Free-space flags, updated on each change so that readers need no engine lock.
#[derive(Default)]
pub(super) struct PoolSpace {
    is_low: AtomicBool,
    /// The device is too full for the pool to grow.
    is_disk_full: AtomicBool,
    /// The space that writers wait for.
    wanted: Mutex<Option<Demand>>,
    /// Counts completed checkpoints, for threads that wait for space.
    commits: (Mutex<u64>, Condvar),
    /// Set once the data is sharded.
    pub(super) memory: OnceLock<ShardMemory>,
    pub(super) eviction_requested: Notify,
}

impl PoolSpace {
    /// Refreshes the flags.
    pub(super) fn refresh(&self, engine: &Engine) {
        let little = Demand::of_any_size(SCARCE_SPACE_BYTES);
        let is_low = !engine.store().fits_free_slabs(&little, SpaceReserve::Deletes);
        self.is_low.store(is_low, Ordering::Relaxed);
        self.is_disk_full.store(engine.store().is_storage_full(), Ordering::Relaxed);
        if let Some(memory) = self.memory.get() {
            memory.record(engine);
        }
    }

    /// Whether space was scarce after the last entry or checkpoint.
    pub(super) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Whether the device is too full for the pool to grow.
    pub(super) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Records the space that writers wait for.
    pub(super) fn want(&self, wanted: Demand) {
        *self.wanted.lock() = Some(wanted);
    }

    /// Takes the space that writers wait for, if any.
    pub(super) fn take_wanted(&self) -> Option<Demand> {
        self.wanted.lock().take()
    }

    /// Wakes the threads that wait for space, after a checkpoint and its follow-up work.
    pub(super) fn notify_checkpoint(&self) {
        *self.commits.0.lock() += 1;
        self.commits.1.notify_all();
    }

    /// Calls `ask` to request space. If that returns true, waits for the next checkpoint, at most
    /// `longest`. Returns `ask`'s result.
    pub(super) fn await_checkpoint(&self, longest: Duration, ask: impl FnOnce() -> bool) -> bool {
        // Lock first, so that no checkpoint is missed between the request and the wait.
        let mut commits = self.commits.0.lock();
        let waits = ask();
        if waits {
            self.commits.1.wait_for(&mut commits, longest);
        }
        waits
    }
}
