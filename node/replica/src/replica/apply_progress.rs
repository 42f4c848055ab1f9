//! A replica's apply progress, readable without the engine lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_engine::Engine;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::ids::{LogIndex, Term};
use cairn_raft::runtime::Executor;
use parking_lot::RwLockWriteGuard;
use tokio::sync::Notify;

use crate::write_guard::WriteGuard;

/// The last applied entry, and the one being applied.
pub struct Progress {
    executor: Arc<Executor>,
    /// The term of the last applied entry.
    term: AtomicU64,
    /// The index of the last applied entry.
    index: AtomicU64,
    /// The index of the last entry that has started applying. Readers may have seen part of it.
    begun: AtomicU64,
    /// The timestamp of the last entry with operations.
    applied_at_ms: AtomicU64,
    /// Notified when `index` advances.
    advanced: Notify,
    /// An apply is offloaded to another thread, or applying is suspended.
    is_offloaded: AtomicBool,
    /// An entry is partly applied, and the engine lock may be released meanwhile.
    is_partly_applied: AtomicBool,
}

impl Progress {
    /// Starts at the given applied entry.
    pub(super) fn new((term, index): (Term, LogIndex), executor: &Arc<Executor>) -> Progress {
        Progress {
            term: AtomicU64::new(term.0),
            index: AtomicU64::new(index.0),
            begun: AtomicU64::new(index.0),
            applied_at_ms: AtomicU64::new(0),
            advanced: Notify::new(),
            is_offloaded: AtomicBool::new(false),
            is_partly_applied: AtomicBool::new(false),
            executor: Arc::clone(executor),
        }
    }

    #[inline]
    pub(super) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Acquire))
    }

    #[inline]
    pub(super) fn applied(&self) -> LogIndex {
        LogIndex(self.index.load(Ordering::Acquire))
    }

    /// Returns the timestamp of the last entry with operations that has started applying.
    pub fn applied_at_ms(&self) -> u64 {
        self.applied_at_ms.load(Ordering::Relaxed)
    }

    /// Records that the entry `index`, of time `at_ms`, starts to take effect.
    #[inline]
    pub(super) fn begin_entry(&self, index: LogIndex, at_ms: u64) {
        debug_assert!(index > self.applied(), "an entry is applied once");
        self.applied_at_ms.store(at_ms, Ordering::Relaxed);
        self.begun.store(index.0, Ordering::Release);
    }

    /// Publishes an applied entry's term, and returns the previous one. Call before
    /// [`Self::set_applied`].
    #[inline]
    pub(super) fn replace_term(&self, term: Term) -> Term {
        Term(self.term.swap(term.0, Ordering::AcqRel))
    }

    #[inline]
    pub(super) fn set_applied(&self, index: LogIndex) {
        self.index.store(index.0, Ordering::Release);
        self.advanced.notify_waiters();
    }

    /// Whether a slow entry is being applied on another thread, or applying is suspended.
    #[inline]
    pub fn is_offloaded(&self) -> bool {
        self.is_offloaded.load(Ordering::SeqCst)
    }

    /// Marks an apply as offloaded. Also suspends applying for a pool that is not writable yet.
    pub fn set_offloaded(&self, is_offloaded: bool) {
        self.is_offloaded.store(is_offloaded, Ordering::SeqCst);
    }

    #[inline]
    pub(super) fn is_partly_applied(&self) -> bool {
        self.is_partly_applied.load(Ordering::Relaxed)
    }

    /// Marks an entry as partly applied until [`WriteGuard::end`].
    #[inline]
    pub(super) fn begin_write<'g>(
        &'g self,
        engine: RwLockWriteGuard<'g, Engine>,
        stats: &'g Stats,
    ) -> WriteGuard<'g> {
        WriteGuard::begin(engine, &self.is_partly_applied, stats)
    }

    /// Forgets a partly applied entry, whose pool is about to be replaced.
    pub(super) fn abandon_entry(&self) {
        self.is_partly_applied.store(false, Ordering::Relaxed);
    }

    /// Returns the last index whose effects a local reader may have seen, even partially.
    pub(super) fn visible(&self) -> LogIndex {
        LogIndex(self.begun.load(Ordering::Acquire)).max(self.applied())
    }

    /// Waits until the entry `upto` is applied. Returns false if `timeout` expires first.
    pub async fn applies_within(&self, upto: LogIndex, timeout: Duration) -> bool {
        let applied = async {
            loop {
                let advanced = self.advanced.notified();
                if self.applied() >= upto {
                    return;
                }
                advanced.await;
            }
        };
        tokio::select! {
            biased;
            () = applied => true,
            () = self.executor.sleep(timeout) => false,
        }
    }
}
