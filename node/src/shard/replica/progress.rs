//! How far a replica has applied what its group has agreed on, for those who do not want to wait for the engine.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::{Db, Demand};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Replica;
use super::scripting::HOLD;

/// What is known of the entry that was applied last, and of the one that is being applied.
#[derive(Debug)]
pub(super) struct Progress {
    /// The term of the last entry applied: that of its leader.
    pub(super) term: AtomicU64,
    /// The index of that entry.
    pub(super) index: AtomicU64,
    /// The index of the last entry whose operations have begun: readers may have seen a part of it.
    pub(super) begun: AtomicU64,
    /// Tells that `index` has risen.
    risen: Notify,
    /// The next one is being applied aside, or none may be applied yet.
    pub(super) is_aside: AtomicBool,
    /// Whoever applies it has let go of the engine in the middle of it.
    pub(super) is_halfway: AtomicBool,
    /// What it may take of the pool, aside or not.
    pub(super) demand: Mutex<Demand>,
    /// The long script or write that other writes wait for.
    pub(super) long_work: super::long_work::Board,
}

impl Progress {
    /// Of a replica that has applied this entry last.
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
    /// Whether an entry is being applied that takes long, or none may be applied yet.
    pub(crate) fn is_aside(&self) -> bool {
        self.progress.is_aside.load(Ordering::SeqCst)
    }

    /// Whether something waits for the next entry to be applied. It never waits for the engine.
    pub(crate) fn has_waiting(&self) -> bool {
        self.is_aside() || self.owes_answers()
    }

    /// Takes note of the last entry applied, for those who do not want to wait for the engine.
    pub(crate) fn note_applied(&self, term: Term, index: LogIndex) {
        let before = self.progress.term.swap(term.0, Ordering::AcqRel);
        // A thread that sees an entry applied also sees its deliveries for clients that wait.
        let has_found = self.waiters.note_applied(index);
        self.progress.index.store(index.0, Ordering::Release);
        self.progress.risen.notify_waiters();
        if has_found {
            self.waiters.tell();
        }
        if before != term.0 {
            self.give_back_older(term);
            self.waiters.begin_term(term);
        }
    }

    /// The last entry of which a reader may have seen anything here.
    pub(super) fn visible(&self) -> LogIndex {
        LogIndex(self.progress.begun.load(Ordering::Acquire)).max(self.applied())
    }

    /// Waits until the entry `upto` is applied; false if that takes longer than `patience`.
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
            () = self.executor.rest(patience) => false,
        }
    }

    /// Whether a reader would wait for long: an entry is applied aside, or a trial is in one long command.
    pub(crate) fn is_engine_taken(&self) -> bool {
        self.is_aside() || self.scripting.is_running() && !self.engine.is_free_within(4 * HOLD)
    }

    /// Ends the script that takes long, if there is one, as SCRIPT KILL does.
    pub fn end_script(&self) {
        self.read_data().running().kill(Db(0));
    }
}
