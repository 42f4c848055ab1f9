//! What those who propose know of the room in the pool without a look at it, and who waits for more.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_engine::Engine;
use cairn_protocol::ids::Epoch;
use cairn_store::{Demand, Spare, Store};
use parking_lot::{Condvar, Mutex};

/// Room that is little: all of a batch must find room before any of it frees some.
const SCARCE_ROOM_BYTES: u64 = 8 << 20;
/// A cache borrows such a part of its limit at a time for its snapshots, and such a part in all.
const BORROWED_PARTS: (u64, u64) = (8, 2);

/// Whoever changes the room takes note of it here, so that whoever asks need not lock the engine.
#[derive(Default)]
pub(super) struct PoolRoom {
    /// Nothing is proposed before another entry has been applied: what those on their way may take
    /// leaves too little room, and mostly they take far less.
    is_promised: AtomicBool,
    is_scarce: AtomicBool,
    /// The pool's medium has no room for it to grow into.
    is_medium_full: AtomicBool,
    /// What writers wait for the pool to have room for.
    wanted: Mutex<Option<Demand>>,
    /// By how much the pool may be longer until its snapshots are gone.
    borrowed_bytes: AtomicU64,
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

    /// Lets a pool grow whose snapshots leave its cache no room; false if it may not.
    pub(super) fn borrow(&self, store: &Store) -> bool {
        let (step_bytes, most_bytes) =
            (store.limit_bytes() / BORROWED_PARTS.0, store.limit_bytes() / BORROWED_PARTS.1);
        let more = |bytes: u64| (bytes < most_bytes).then(|| (bytes + step_bytes).min(most_bytes));
        has_snapshots(store)
            && !store.refuses_to_grow()
            && self.borrowed_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    /// The bytes that the pool has borrowed and still needs.
    pub(super) fn borrowed_bytes(&self, store: &Store) -> u64 {
        if !has_snapshots(store) {
            self.borrowed_bytes.store(0, Ordering::Relaxed);
        }
        self.borrowed_bytes.load(Ordering::Relaxed)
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

/// Whether there are snapshots, or blocks that dropped ones have kept.
fn has_snapshots(store: &Store) -> bool {
    store.newest_snapshot() != Epoch(0) || store.usage().kept_bytes > 0
}
