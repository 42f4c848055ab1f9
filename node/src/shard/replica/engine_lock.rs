//! The lock around a replica's engine. It lets nobody in while an operation lies there half done.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_engine::Engine;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Between two looks whether the engine is whole again.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// An engine and its lock.
pub(super) struct EngineLock {
    lock: RwLock<Engine>,
    /// An operation has failed in its middle. The thread that takes it back may be another one, and a guard cannot
    /// be handed over. This is set and cleared under the write lock.
    is_torn: AtomicBool,
}

impl EngineLock {
    pub(super) fn new(engine: Engine) -> EngineLock {
        EngineLock { lock: RwLock::new(engine), is_torn: AtomicBool::new(false) }
    }

    #[inline]
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Engine> {
        self.whole(|| self.lock.read())
    }

    /// The same for a caller that may hold it for reading already.
    pub(super) fn read_recursive(&self) -> RwLockReadGuard<'_, Engine> {
        self.whole(|| self.lock.read_recursive())
    }

    /// The same without a wait.
    pub(super) fn try_read(&self) -> Option<RwLockReadGuard<'_, Engine>> {
        self.lock.try_read().filter(|_| !self.is_torn.load(Ordering::Relaxed))
    }

    /// The same, which does not give way to a writer that waits.
    pub(super) fn try_read_recursive(&self) -> Option<RwLockReadGuard<'_, Engine>> {
        self.lock.try_read_recursive().filter(|_| !self.is_torn.load(Ordering::Relaxed))
    }

    /// Whether a reader gets in within that time.
    pub(super) fn is_free_within(&self, time: Duration) -> bool {
        self.lock.try_read_for(time).is_some()
    }

    #[inline]
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Engine> {
        self.whole(|| self.lock.write())
    }

    #[inline]
    fn whole<G>(&self, take: impl Fn() -> G) -> G {
        loop {
            let guard = take();
            if !self.is_torn.load(Ordering::Relaxed) {
                return guard;
            }
            drop(guard);
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Keeps all out until [`mend`](Self::mend) is done. The caller holds the write lock.
    pub(super) fn tear(&self) {
        self.is_torn.store(true, Ordering::Relaxed);
    }

    /// Has the engine made whole again, and lets the others in.
    pub(super) fn mend(&self, mend: impl FnOnce(&mut Engine)) {
        let mut engine = self.lock.write();
        mend(&mut engine);
        self.is_torn.store(false, Ordering::Relaxed);
    }
}
