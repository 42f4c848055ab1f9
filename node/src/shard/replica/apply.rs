//! What openraft has agreed on is done to the engine, whoever proposed it, and answered if that was
//! this node.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_engine::{Applying, Engine, Fatal, Unapplied, staged_for, unless_panic};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::op::{EntryHeader, EntryRef as Operations};
use cairn_store::log::LogId;
use cairn_store::{Demand, Imported, StoreError};
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};

use super::epoch_pace::EpochSize;
use super::propose::InFlight;
use super::run::{Run, Source};
use super::stuck::{Failure, Way};
use crate::raft::responder::End;
use crate::raft::snapshot::offer::Offer;
use crate::raft::state_machine::GroupError;
use crate::raft::state_machine::{Agreed, Applier, Aside};
use crate::shard::batch::Outcome;
use crate::shard::replica::Replica;
use crate::shard::room;
use crate::shard::stuck_note::StuckNote;
use crate::shard::write_guard::WriteGuard;

/// What is done aside with an entry.
enum Work {
    /// All of it; these are its bytes in the log.
    Begin(Bytes),
    /// The operation that has failed is taken back.
    GoBack(Failure),
    /// The rest of it.
    GoOn,
}

impl Replica {
    fn apply_agreed(&self, id: LogId, entry: Agreed) -> Result<Option<Aside>, GroupError> {
        if self.failures.is_held()
            && id.index.0 <= self.failures.pulled_upto.load(Ordering::Relaxed)
        {
            // A peer's pool has brought it.
            self.end_hold(id.index);
            return Ok(None);
        }
        match entry {
            Agreed::Operations(payload) => return self.apply_operations(id, payload),
            Agreed::Members(members) => {
                let set = self.engine.write().store_mut().set_membership(&members);
                set.map_err(|error| self.halted_at(id.index.0, &error))?;
            }
            Agreed::Nothing => {}
        }
        self.engine.write().finish_entry(id.term, id.index, 0);
        self.note_applied(id.term, id.index);
        Ok(None)
    }

    fn apply_operations(&self, id: LogId, payload: Bytes) -> Result<Option<Aside>, GroupError> {
        let operations = self.read_entry(id, &payload)?;
        let applying = self.begin_entry(id, operations.header())?;
        self.overtake_script();
        let own = self.begin_applying(operations.header().seed);
        let goes_aside = self.goes_aside(own.as_ref(), &operations, payload.len() as u64);
        let source = own.map_or_else(|| Source::Foreign(payload.clone(), None), Source::own);
        let mut run = Run::new(applying, source);
        if goes_aside {
            return Ok(Some(self.apply_aside(run, Work::Begin(payload))));
        }
        self.unfold(id, &mut run)?;
        let failure = match self.is_alone() {
            true => self.apply_or_go_back(self.engine.write(), &mut run)?,
            false => self.attempt(self.engine.write(), &mut run)?,
        };
        // A replay may take so long that heartbeats must not wait for it.
        Ok(failure.map(|failure| self.apply_aside(run, Work::GoBack(failure))))
    }

    /// Stands before the first operation of an entry.
    pub(super) fn begin_entry(
        &self,
        id: LogId,
        header: &EntryHeader,
    ) -> Result<Applying, GroupError> {
        Applying::new(id.term, id.index, header).map_err(|why| self.halted_at(id.index.0, &why))
    }

    /// Gives another node's entry the operations that it only names. All that were proposed here are at hand.
    fn unfold(&self, id: LogId, run: &mut Run<'_>) -> Result<(), GroupError> {
        if let Source::Foreign(payload, _) = &mut run.source {
            *payload = self.unfolded(id, std::mem::take(payload))?;
        }
        Ok(())
    }

    pub(super) fn read_entry<'p>(
        &self,
        id: LogId,
        payload: &'p [u8],
    ) -> Result<Operations<'p>, GroupError> {
        Operations::decode(payload).map_err(|error| self.halted_at(id.index.0, &error))
    }

    /// Whether an entry takes so long, or may have to wait so long for room, that this group's
    /// heartbeats must not wait for it. A lone node has none.
    fn goes_aside(&self, own: Option<&InFlight>, operations: &Operations<'_>, bytes: u64) -> bool {
        if self.is_medium_full() && !self.has_room(operations) {
            return true;
        }
        if self.is_alone() {
            return false;
        }
        if own.map_or_else(|| staged_for(operations), |own| own.staged).is_some() {
            return true;
        }
        let is_quick = match own {
            // An entry that was proposed here has found room before.
            Some(own) => !own.may_take_long,
            None if !self.has_room(operations) => return true,
            None => room::is_quick(&self.engine.read(), operations, bytes),
        };
        match is_quick {
            true => self.executor.sets_aside_at_will(),
            false => room::takes_long(&self.engine.read(), operations),
        }
    }

    fn has_room(&self, operations: &Operations<'_>) -> bool {
        room::fit(&self.engine.read(), operations).is_ok()
    }

    /// Applies an entry where it holds up nobody but those who want the engine. Nothing is proposed
    /// meanwhile: that takes a look at the engine.
    fn apply_aside(&self, mut run: Run<'static>, mut work: Work) -> Aside {
        let replica = self.itself();
        replica.progress.is_aside.store(true, Ordering::SeqCst);
        Box::pin(async move {
            loop {
                let (applying, is_urgent) = (Arc::clone(&replica), matches!(work, Work::GoBack(_)));
                let job = move || (applying.work_on(&mut run, work), run);
                let done = match is_urgent {
                    true => replica.executor.aside_at_once(job).await,
                    false => replica.executor.aside(job).await,
                };
                replica.progress.is_aside.store(false, Ordering::SeqCst);
                let failure;
                (failure, run) =
                    done.ok_or_else(|| replica.halted_at(0, &"its thread has ended"))?;
                let Some(failure) = failure.inspect_err(|_| run.abandon(&replica))? else {
                    return Ok(());
                };
                let way = replica.stand(&failure).await;
                if way.inspect_err(|_| run.abandon(&replica))? == Way::Replaced {
                    // Not sooner: if no pool comes, the rest of the entry is still executed from its batches.
                    run.abandon(&replica);
                    *replica.progress.demand.lock() = Demand::default();
                    replica.end_hold(failure.at.entry);
                    return Ok(());
                }
                replica.progress.is_aside.store(true, Ordering::SeqCst);
                work = Work::GoOn;
            }
        })
    }

    /// Does its part of an entry on a thread that may wait.
    fn work_on(&self, run: &mut Run<'_>, work: Work) -> Result<Option<Failure>, GroupError> {
        let id = LogId::new(run.applying.term(), run.applying.position().entry);
        match work {
            Work::GoBack(failure) => {
                self.go_back(&failure);
                return Ok(Some(failure));
            }
            Work::Begin(payload) => {
                self.unfold(id, run)?;
                match &run.source {
                    Source::Foreign(whole, _) => self.await_room(&self.read_entry(id, whole)?),
                    _ if self.is_medium_full() => self.await_room(&self.read_entry(id, &payload)?),
                    _ => {}
                }
            }
            Work::GoOn => {}
        }
        self.apply_or_go_back(self.engine.write(), run)
    }

    /// Applies what is left of an entry. If an operation fails, a lone node declares it void and goes on. A member
    /// goes back to right before it, and returns the failure.
    pub(super) fn apply_or_go_back(
        &self,
        engine: RwLockWriteGuard<'_, Engine>,
        run: &mut Run<'_>,
    ) -> Result<Option<Failure>, GroupError> {
        let mut failed = self.attempt(engine, run)?;
        while let Some(failure) = failed {
            self.go_back(&failure);
            let Some(alone) = self.alone.get() else { return Ok(Some(failure)) };
            self.void_alone(alone, &failure).inspect_err(|_| run.abandon(self))?;
            failed = self.attempt(self.engine.write(), run)?;
        }
        Ok(None)
    }

    /// Executes what is left of an entry, ends it and answers it: every entry takes effect here. After a failure
    /// the engine is closed to all until the replica [has gone back](Self::go_back).
    fn attempt(
        &self,
        engine: RwLockWriteGuard<'_, Engine>,
        run: &mut Run<'_>,
    ) -> Result<Option<Failure>, GroupError> {
        let dead_before =
            run.dead_before.take().unwrap_or_else(|| engine.store().epoch_dead_bytes());
        let mut turn = WriteGuard::begin(engine, &self.progress.is_halfway, &self.stats);
        let executed = unless_panic(|| run.execute(self, &mut turn));
        let (at, term) = (run.applying.position(), run.applying.term());
        let halted = match executed {
            Ok(Ok(())) => {
                self.finish(turn, run, dead_before);
                return Ok(None);
            }
            Ok(Err(why)) => {
                let failure =
                    self.begin_failure(turn.engine(), (at, term), &why, run.may_have_scripts());
                if failure.is_some() {
                    return Ok(failure);
                }
                drop(turn);
                match why {
                    Unapplied::Failed(fatal) if self.is_alone() => {
                        self.location.note_stuck(Some(&StuckNote::new(at, &fatal)));
                        self.failed_at(at.entry.0, &fatal)
                    }
                    Unapplied::Failed(fatal) => self.failed_at(at.entry.0, &fatal),
                    why => self.halted_at(at.entry.0, &why),
                }
            }
            // No operation is to blame for a panic between two of them.
            Err(panic) => {
                drop(turn);
                self.halted_at(at.entry.0, &panic)
            }
        };
        run.abandon(self);
        Err(halted)
    }

    /// Takes note of the last entry applied, for those who do not want to wait for the engine.
    pub(crate) fn note_applied(&self, term: Term, index: LogIndex) {
        let before = self.progress.term.swap(term.0, Ordering::AcqRel);
        // Who reads that an entry is applied finds there what it has found for clients that wait.
        let has_found = self.waiters.note_applied(index);
        self.progress.index.store(index.0, Ordering::Release);
        if has_found {
            self.waiters.tell();
        }
        if before != term.0 {
            self.waiters.begin_term(term);
        }
    }

    /// Ends an entry whose operations were all executed. `dead_before` had died in the epoch when it began.
    fn finish(&self, mut turn: WriteGuard<'_>, run: &Run<'_>, dead_before: u64) {
        let ((ops, bytes), now_ms) = (run.size, run.applying.at().now_ms);
        // Reading generations begin anew meanwhile, and evacuation leaves dead blocks too: neither counts.
        let dead_bytes = turn.engine().store().epoch_dead_bytes().saturating_sub(dead_before);
        run.applying.finish(turn.engine());
        Replica::follow_limit(turn.engine());
        let tight = turn.engine().store().is_tight();
        self.pool_room.note(turn.engine());
        let has_waiters = !self.waiters.is_idle();
        if has_waiters {
            self.waiters.note_changed(turn.engine(), now_ms);
        }
        let work_nanos = turn.end();
        if has_waiters {
            self.waiters.wake();
        }
        self.pace.note_applied(EpochSize { ops, bytes, dead_bytes, work_nanos }, tight);
        run.answer();
        *self.progress.demand.lock() = Demand::default();
        let index = run.applying.position().entry;
        self.note_applied(run.applying.term(), index);
        if self.failures.is_held() {
            self.end_hold(index);
        }
    }

    /// Halts, because an operation of entry `index` failed; ends the node if all that it lacked was room
    /// on a disk: whatever starts it again finds the entry in the log.
    fn failed_at(&self, index: u64, fatal: &Fatal) -> GroupError {
        if !fatal.source.is_no_room() {
            return self.halted_at(index, fatal);
        }
        let reason = format!(
            "log entry {index} found the disk full when it was half applied: {fatal}; free space \
             there and start the node again"
        );
        self.stop(reason.clone());
        GroupError { reason }
    }

    /// Halts, because entry `index` cannot be applied; returns why.
    pub(super) fn halted_at(&self, index: u64, why: &dyn std::fmt::Display) -> GroupError {
        let reason = format!(
            "log entry {index} could not be applied: {why}; this shard serves no more writes"
        );
        self.halt(reason.clone());
        GroupError { reason }
    }
}

impl Applier for Replica {
    fn engine(&self) -> RwLockReadGuard<'_, Engine> {
        self.read()
    }

    fn apply(&self, id: LogId, entry: Agreed) -> Result<Option<Aside>, GroupError> {
        if let Some(stopped) = self.stop_reason() {
            return Err(stopped.clone());
        }
        self.apply_agreed(id, entry)
    }

    fn leads(&self) -> bool {
        Replica::leads(self)
    }

    fn is_set_aside(&self) -> bool {
        self.progress.is_aside.load(Ordering::SeqCst)
    }

    fn purge_upto(&self) -> Option<LogId> {
        self.retention.purge_upto().or_else(|| self.log.purged(self.shard))
    }

    fn offer(&self) -> Arc<Offer> {
        self.retention.offer(self.pace.applied_bytes(), || self.read().store().export())
    }

    fn cannot_send(&self, damage: &StoreError) {
        self.give_way(damage);
    }

    fn install(&self, imported: Imported) -> Result<(), String> {
        Replica::install(self, imported)
    }

    fn give_up(&self, proposal: u64, end: End) {
        let Some(entry) = self.take_in_flight(proposal) else { return };
        let outcome = match end {
            _ if self.is_alone() => {
                return entry.submissions.iter().for_each(|submission| self.refuse(submission));
            }
            End::NotExecuted => Outcome::NotLeader,
            End::Unknown => Outcome::Unknown,
        };
        entry.submissions.iter().for_each(|submission| submission.end(outcome));
    }
}
