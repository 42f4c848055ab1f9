//! The lock around a replica's engine. It also blocks access while a failed operation is partly
//! applied.
//!
//! A slow write or speculative execution publishes a read snapshot: an engine on a pinned root with
//! the earlier data, which clients read meanwhile. It is published and withdrawn under the write
//! lock, and the write becomes observable only after that.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_engine::Engine;
use cairn_store::Pin;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Poll interval while the engine is inconsistent.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A read guard on the engine or its read snapshot.
pub type DataGuard<'g> = MappedRwLockReadGuard<'g, Engine>;

/// An engine and its lock.
pub(super) struct EngineLock {
    lock: RwLock<Engine>,
    snapshot: RwLock<Option<Box<(Engine, Pin)>>>,
    /// Whether an operation failed midway, which blocks access to the engine. Holding the lock
    /// instead would not work: another thread may do the rollback, and guards cannot move between
    /// threads. Changed only under the write lock.
    is_poisoned: AtomicBool,
}

impl EngineLock {
    pub(super) fn new(engine: Engine) -> EngineLock {
        EngineLock {
            lock: RwLock::new(engine),
            snapshot: RwLock::default(),
            is_poisoned: AtomicBool::new(false),
        }
    }

    #[inline]
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Engine> {
        self.lock_consistent(|| self.lock.read())
    }

    /// Locks the engine for reading, or returns the read snapshot.
    #[inline]
    pub(super) fn read_data(&self) -> DataGuard<'_> {
        match self.try_read() {
            Some(engine) => RwLockReadGuard::map(engine, |engine| engine),
            None => {
                // Queue fairly, so that a stream of readers cannot block the snapshot's withdrawal.
                drop(self.snapshot.read());
                self.await_data(&|| self.lock.try_read_for(POLL_INTERVAL))
            }
        }
    }

    /// Waits for the engine or a read snapshot. Polls rather than blocks, because the writer that
    /// holds the lock may publish a read snapshot at any time.
    fn await_data<'g>(
        &'g self,
        wait: &dyn Fn() -> Option<RwLockReadGuard<'g, Engine>>,
    ) -> DataGuard<'g> {
        loop {
            if let Some(snapshot) = self.read_snapshot() {
                return snapshot;
            }
            if let Some(engine) = self.lock_consistent(wait) {
                return RwLockReadGuard::map(engine, |engine| engine);
            }
        }
    }

    pub(super) fn read_snapshot(&self) -> Option<DataGuard<'_>> {
        let snapshot = self.snapshot.read_recursive();
        RwLockReadGuard::try_map(snapshot, |it| it.as_ref().map(|it| &it.0)).ok()
    }

    /// Calls `pin` on the read snapshot, or else on the engine.
    pub(super) fn pin<T>(&self, pin: impl FnOnce(&mut Engine) -> T) -> T {
        // New readers take the lock whenever this writer times out, so the timeout must grow until
        // it outlasts their reads.
        let mut wait = POLL_INTERVAL;
        loop {
            if let Some(snapshot) = &mut *self.snapshot.write() {
                return pin(&mut snapshot.0);
            }
            if let Some(mut engine) = self.lock_consistent(|| self.lock.try_write_for(wait)) {
                return pin(&mut engine);
            }
            wait += POLL_INTERVAL;
        }
    }

    /// Publishes a read snapshot of the engine. Not allowed during speculative execution.
    pub(super) fn publish_read_snapshot(&self, engine: &mut Engine) {
        let snapshot = Box::new(engine.read_snapshot());
        *self.snapshot.write() = Some(snapshot);
    }

    /// Withdraws the read snapshot once its readers are done. The caller holds the write lock.
    pub(super) fn withdraw_read_snapshot(&self) {
        *self.snapshot.write() = None;
    }

    /// Tries to lock the engine itself, without blocking.
    #[inline]
    pub(super) fn try_read(&self) -> Option<RwLockReadGuard<'_, Engine>> {
        self.lock.try_read().filter(|_| !self.is_poisoned.load(Ordering::Relaxed))
    }

    /// Tries the engine, then the read snapshot. Does not yield to a waiting writer.
    pub(super) fn try_read_recursive(&self) -> Option<DataGuard<'_>> {
        let engine =
            self.lock.try_read_recursive().filter(|_| !self.is_poisoned.load(Ordering::Relaxed));
        engine
            .map(|engine| RwLockReadGuard::map(engine, |engine| engine))
            .or_else(|| self.read_snapshot())
    }

    /// Whether a read lock can be acquired within `time`.
    pub(super) fn is_free_within(&self, time: Duration) -> bool {
        self.lock.try_read_for(time).is_some()
    }

    #[inline]
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Engine> {
        self.lock_consistent(|| self.lock.write())
    }

    #[inline]
    fn lock_consistent<G>(&self, take: impl Fn() -> G) -> G {
        loop {
            let guard = take();
            if !self.is_poisoned.load(Ordering::Relaxed) {
                return guard;
            }
            drop(guard);
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Blocks all access until [`repair`](Self::repair) has run. The caller holds the write lock.
    pub(super) fn mark_torn(&self) {
        self.is_poisoned.store(true, Ordering::Relaxed);
    }

    /// Restores the engine's consistency and unblocks access.
    pub(super) fn repair(&self, restore: impl FnOnce(&mut Engine)) {
        let mut engine = self.lock.write();
        restore(&mut engine);
        self.is_poisoned.store(false, Ordering::Relaxed);
    }
}
