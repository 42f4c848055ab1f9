//! A replica's apply progress, readable without the engine lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::{Db, Demand};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Replica;
use super::scripting::MAX_LOCK_HOLD;

/// The last applied entry, and the one being applied.
#[derive(Debug)]
pub(super) struct Progress {
    /// The term of the last applied entry.
    pub(super) term: AtomicU64,
    /// The index of the last applied entry.
    pub(super) index: AtomicU64,
    /// The index of the last entry that has started applying. Readers may have seen part of it.
    pub(super) begun: AtomicU64,
    /// Notified when `index` advances.
    risen: Notify,
    /// An apply is offloaded to another thread, or applying is suspended.
    pub(super) is_aside: AtomicBool,
    /// An entry is partly applied, and the engine lock may be released meanwhile.
    pub(super) is_halfway: AtomicBool,
    /// The pool space reserved for the entry being applied.
    pub(super) demand: Mutex<Demand>,
    /// Tracks the slow script or write that is blocking other writes.
    pub(super) long_work: super::long_work::LongWorkTracker,
}

impl Progress {
    /// Starts at the given applied entry.
    pub(super) fn new((term, index): (Term, LogIndex)) -> Progress {
        Progress {
            term: AtomicU64::new(term.0),
            index: AtomicU64::new(index.0),
            begun: AtomicU64::new(index.0),
            risen: Notify::new(),
            is_aside: AtomicBool::new(false),
            is_halfway: AtomicBool::new(false),
            demand: Mutex::default(),
            long_work: Default::default(),
        }
    }
}

impl Replica {
    /// Whether a slow entry is being applied on another thread, or applying is suspended.
    pub(crate) fn is_apply_offloaded(&self) -> bool {
        self.progress.is_aside.load(Ordering::SeqCst)
    }

    /// Whether any work is waiting for an entry to be applied. Never blocks on the engine lock.
    pub(crate) fn has_waiting(&self) -> bool {
        self.is_apply_offloaded() || self.has_pending_submissions()
    }

    /// Publishes the last applied entry.
    pub(crate) fn publish_applied(&self, term: Term, index: LogIndex) {
        let before = self.progress.term.swap(term.0, Ordering::AcqRel);
        // A thread that sees an entry applied also sees its deliveries.
        let has_found = self.waiters.on_applied(index);
        self.progress.index.store(index.0, Ordering::Release);
        self.progress.risen.notify_waiters();
        if has_found {
            self.waiters.publish_deliveries();
        }
        if before != term.0 {
            self.reject_older_terms(term);
            self.waiters.begin_term(term);
        }
    }

    /// Returns the last index whose effects a local reader may have seen, even partially.
    pub(super) fn visible(&self) -> LogIndex {
        LogIndex(self.progress.begun.load(Ordering::Acquire)).max(self.applied())
    }

    /// Waits until the entry `upto` is applied. Returns false if the timeout `patience` expires
    /// first.
    pub(crate) async fn applies_within(&self, upto: LogIndex, patience: Duration) -> bool {
        let applied = async {
            loop {
                let risen = self.progress.risen.notified();
                if self.applied() >= upto {
                    return;
                }
                risen.await;
            }
        };
        tokio::select! {
            biased;
            () = applied => true,
            () = self.executor.sleep(patience) => false,
        }
    }

    /// Whether a reader would block for long: an apply is offloaded, or a dry run is in a slow
    /// command.
    pub(crate) fn is_engine_busy(&self) -> bool {
        self.is_apply_offloaded()
            || self.scripting.is_running() && !self.engine.is_free_within(4 * MAX_LOCK_HOLD)
    }

    /// Kills the running slow script, if any, like SCRIPT KILL.
    pub fn kill_script(&self) {
        self.read_data().running().kill(Db(0));
    }
}
