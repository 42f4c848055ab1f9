//! What those who propose know of the room in the pool without a look at it, and who waits for more.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_engine::Engine;
use cairn_store::{Demand, Spare};
use parking_lot::{Condvar, Mutex};

/// Room that is little: all of a batch must find room before any of it frees some.
const SCARCE_ROOM_BYTES: u64 = 8 << 20;

/// Whoever changes the room takes note of it here, so that whoever asks need not lock the engine.
#[derive(Default)]
pub(super) struct PoolRoom {
    /// Nothing is proposed before another entry has been applied: what those on their way may take
    /// leaves too little room, and mostly they take far less.
    is_promised: AtomicBool,
    is_scarce: AtomicBool,
    /// The pool's medium has no room for it to grow into.
    is_medium_full: AtomicBool,
    /// The room that writers wait for.
    wanted: Mutex<Option<Demand>>,
    /// Commits that are over, for who waits for room.
    commits: (Mutex<u64>, Condvar),
}

impl PoolRoom {
    /// Takes note of what there is.
    pub(super) fn note(&self, engine: &Engine) {
        let little = Demand::of_any_size(SCARCE_ROOM_BYTES);
        let is_scarce = !engine.store().has_plenty(&little, Spare::Deletes);
        self.is_scarce.store(is_scarce, Ordering::Relaxed);
        self.is_medium_full.store(engine.store().refuses_to_grow(), Ordering::Relaxed);
    }

    /// Whether there was little room after the last entry or commit.
    pub(super) fn is_scarce(&self) -> bool {
        self.is_scarce.load(Ordering::Relaxed)
    }

    /// Whether the pool's medium has no room for it to grow into.
    pub(super) fn is_medium_full(&self) -> bool {
        self.is_medium_full.load(Ordering::Relaxed)
    }

    /// Whether the room is promised to what is on its way.
    pub(super) fn is_promised(&self) -> bool {
        self.is_promised.load(Ordering::SeqCst)
    }

    pub(super) fn set_promised(&self, is_promised: bool) {
        self.is_promised.store(is_promised, Ordering::SeqCst);
    }

    /// Writers wait for that much.
    pub(super) fn want(&self, wanted: Demand) {
        *self.wanted.lock() = Some(wanted);
    }

    /// What writers wait for, if they do.
    pub(super) fn take_wanted(&self) -> Option<Demand> {
        self.wanted.lock().take()
    }

    /// A commit is over, and what follows it: whoever waits for room looks again.
    pub(super) fn tell_committed(&self) {
        *self.commits.0.lock() += 1;
        self.commits.1.notify_all();
    }

    /// Has `ask` ask for room, and waits for the next commit, `longest` at most. Returns at once what
    /// `ask` says: false when there is no need to wait.
    pub(super) fn await_commit(&self, longest: Duration, ask: impl FnOnce() -> bool) -> bool {
        // No commit ends unnoticed between the question and the wait.
        let mut commits = self.commits.0.lock();
        let waits = ask();
        if waits {
            self.commits.1.wait_for(&mut commits, longest);
        }
        waits
    }
}
