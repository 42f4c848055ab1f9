//! What openraft has agreed on is done to the engine, whoever proposed it, and answered if that was
//! this node.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_engine::{
    At, Engine, Executes, Fatal, LOST_STAGE, Prefetch, Sequence, Unapplied, WINDOW, apply_entry,
    staged_for,
};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::op::{EntryRef as Operations, OpRef};
use cairn_protocol::resp::Writer;
use cairn_store::log::LogId;
use cairn_store::{Demand, Imported, StoreError};
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};

use super::epoch_pace::EpochSize;
use super::propose::InFlight;
use crate::ops::metrics::Counter;
use crate::raft::responder::End;
use crate::raft::snapshot::offer::Offer;
use crate::raft::state_machine::GroupError;
use crate::raft::state_machine::{Agreed, Applier, Aside};
use crate::shard::batch::{Outcome, Submission};
use crate::shard::replica::Replica;
use crate::shard::room;
use crate::shard::waiters::Waiters;
use crate::shard::waiters::hand_over::{self, Address};
use crate::shard::write_guard::WriteGuard;

impl Replica {
    fn apply_agreed(&self, id: LogId, entry: Agreed) -> Result<Option<Aside>, GroupError> {
        match entry {
            Agreed::Operations(payload) => {
                let operations = self.read_entry(id, &payload)?;
                self.overtake_script();
                let own = self.begin_applying(operations.header().seed);
                if self.goes_aside(own.as_ref(), &operations, payload.len() as u64) {
                    return Ok(Some(self.apply_aside(id, payload, own)));
                }
                match own {
                    Some(own) => self.apply_own(id, &own)?,
                    None => {
                        let payload = self.unfolded(id, payload)?;
                        self.apply_foreign(id, &self.read_entry(id, &payload)?, payload.len())?;
                    }
                }
                *self.progress.demand.lock() = Demand::default();
            }
            Agreed::Members(members) => {
                let set = self.engine.write().store_mut().set_membership(&members);
                set.map_err(|error| self.halted_at(id.index.0, &error))?;
                self.apply_blank(id);
            }
            Agreed::Nothing => self.apply_blank(id),
        }
        self.note_applied(id.term, id.index);
        Ok(None)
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
        let looks_easy = match own {
            Some(own) => !own.may_take_long,
            None => room::is_easy(&self.engine.read(), operations, bytes),
        };
        if looks_easy {
            return self.executor.sets_aside_at_will();
        }
        // What was proposed here found room before it was.
        room::takes_long(&self.engine.read(), operations)
            || own.is_none() && !self.has_room(operations)
    }

    fn has_room(&self, operations: &Operations<'_>) -> bool {
        room::fit(&self.engine.read(), operations).is_ok()
    }

    /// Applies an entry where it holds up nobody but those who want the engine. Nothing is proposed
    /// meanwhile: that takes a look at the engine.
    fn apply_aside(&self, id: LogId, payload: Bytes, own: Option<InFlight>) -> Aside {
        let replica = self.itself();
        let submissions = own.as_ref().map(|own| own.submissions.clone()).unwrap_or_default();
        replica.progress.is_aside.store(true, Ordering::SeqCst);
        Box::pin(async move {
            let applying = Arc::clone(&replica);
            let applied = replica.executor.aside(move || applying.apply_blocking(id, payload, own));
            let applied = applied.await.unwrap_or_else(|| {
                let halted = replica.halted_at(id.index.0, &"it failed inside; see the node's log");
                let left = submissions.iter().filter(|submission| !submission.is_done());
                left.for_each(|submission| replica.leave(submission));
                Err(halted)
            });
            *replica.progress.demand.lock() = Demand::default();
            replica.progress.is_aside.store(false, Ordering::SeqCst);
            applied.inspect(|()| replica.note_applied(id.term, id.index))
        })
    }

    fn apply_blocking(
        &self,
        id: LogId,
        payload: Bytes,
        own: Option<InFlight>,
    ) -> Result<(), GroupError> {
        // All operations that were proposed here are at hand.
        let payload = if own.is_none() { self.unfolded(id, payload)? } else { payload };
        let operations = self.read_entry(id, &payload)?;
        if own.is_none() || self.is_medium_full() {
            self.await_room(&operations);
        }
        match own {
            Some(own) => self.apply_own(id, &own),
            None => self.apply_foreign(id, &operations, payload.len()),
        }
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

    fn apply_blank(&self, id: LogId) {
        let mut engine = self.engine.write();
        let clock_ms = engine.store().clock_ms();
        engine.finish_entry(id.term, id.index, clock_ms);
    }

    /// Applies an entry that another node proposed, or an earlier run of this one.
    pub(super) fn apply_foreign(
        &self,
        id: LogId,
        operations: &Operations<'_>,
        bytes: usize,
    ) -> Result<(), GroupError> {
        let header = *operations.header();
        let turn = WriteGuard::begin(self.engine.write(), &self.progress.is_halfway, &self.stats);
        let each_bytes = bytes / header.count.max(1) as usize;
        let mut following = Following { turn, waiters: &self.waiters, next_for: None, each_bytes };
        let before = following.engine().store().epoch_dead_bytes();
        let ops = apply_entry(&mut following, operations).map_err(|why| match why {
            Unapplied::Failed(fatal) => self.failed_at(id.index.0, &fatal),
            why => self.halted_at(id.index.0, &why),
        })?;
        let mut turn = following.turn;
        turn.lap();
        self.finish(turn, id, header.now_ms, (ops, bytes as u64), before);
        Ok(())
    }

    /// Ends an entry of so many operations and bytes. `before` is what had died in the epoch when it
    /// began.
    pub(super) fn finish(
        &self,
        mut turn: WriteGuard<'_>,
        id: LogId,
        now_ms: u64,
        (ops, bytes): (u64, u64),
        before: u64,
    ) {
        // Reading generations begin anew meanwhile, and evacuation leaves dead blocks too: neither counts.
        let dead_bytes = turn.engine().store().epoch_dead_bytes().saturating_sub(before);
        turn.engine().finish_entry(id.term, id.index, now_ms);
        Replica::follow_limit(turn.engine());
        let tight = turn.engine().store().is_tight();
        self.pool_room.note(turn.engine());
        let has_waiters = !self.waiters.is_idle();
        if has_waiters {
            self.waiters.note_changed(turn.engine(), now_ms);
        }
        turn.end();
        if has_waiters {
            self.waiters.wake();
        }
        self.pace.note_applied(EpochSize { ops, bytes, dead_bytes }, tight);
    }

    /// Halts, because an operation of entry `index` failed; ends the node if all that it lacked was room
    /// on a disk: whatever starts it again finds the entry in the log.
    pub(super) fn failed_at(&self, index: u64, fatal: &Fatal) -> GroupError {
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

    /// Applies an entry that was proposed here, and answers it.
    pub(super) fn apply_own(&self, id: LogId, entry: &InFlight) -> Result<(), GroupError> {
        let engine = self.engine.write();
        let before = engine.store().epoch_dead_bytes();
        self.apply_under(engine, id, entry, before)
    }

    /// The same under a lock that is held already. `before` is what had died in the epoch when the entry began.
    pub(super) fn apply_under(
        &self,
        engine: RwLockWriteGuard<'_, Engine>,
        id: LogId,
        entry: &InFlight,
        before: u64,
    ) -> Result<(), GroupError> {
        let (mut bytes, mut ops) = (0, 0);
        let mut sequence = Sequence::new(entry.now_ms, entry.seed);
        let mut turn = WriteGuard::begin(engine, &self.progress.is_halfway, &self.stats);
        turn.engine().begin_entry(entry.engine_version);
        let has_staged = entry.staged.map_or(Ok(true), |staged| turn.engine().has_staged(staged));
        let has_staged = has_staged.map_err(|damage| self.halted_at(id.index.0, &damage))?;
        for (at, submission) in entry.submissions.iter().enumerate() {
            if at % WINDOW == 0 {
                prefetch(turn.engine(), &entry.submissions[at..]);
            }
            let mut batch = submission.batch();
            if !has_staged && at + 1 == entry.submissions.len() {
                // The other replicas have not got these operations either.
                batch.fail(LOST_STAGE);
            } else if let Err(fatal) = batch.apply(&mut turn, &mut sequence) {
                drop(batch);
                drop(turn);
                let halted = self.failed_at(id.index.0, &fatal);
                let (done, left) = entry.submissions.split_at(at);
                // Theirs is in the log and was applied.
                done.iter().for_each(|submission| submission.finish());
                left.iter().for_each(|submission| self.leave(submission));
                return Err(halted);
            }
            bytes += batch.write_bytes() as u64;
            ops += u64::from(batch.work());
            if batch.evicted() > 0 {
                self.stats.count(Counter::evicted_keys, batch.evicted().into());
            }
            batch.set_apply_nanos(turn.lap());
            drop(batch);
            if at + 1 < entry.submissions.len() {
                // Lets waiting readers in between two connections' batches.
                turn.give_way();
            }
        }
        self.finish(turn, id, entry.now_ms, (ops, bytes), before);
        entry.submissions.iter().for_each(|submission| submission.finish());
        Ok(())
    }
}

/// Applies what another node has proposed, and keeps what it finds for clients that wait.
struct Following<'f> {
    turn: WriteGuard<'f>,
    waiters: &'f Waiters,
    /// For whom the next operation is.
    next_for: Option<Address>,
    each_bytes: usize,
}

impl Executes for Following<'_> {
    fn engine(&mut self) -> &mut Engine {
        self.turn.engine()
    }

    fn execute(&mut self, op: &OpRef<'_>, at: &At) -> Result<(), Fatal> {
        match self.next_for.take().and_then(|to| Some((to, to.kept?))) {
            Some((to, kept)) => {
                let engine = self.turn.engine();
                let (found, _) = hand_over::execute(engine, op, to.is_first, kept.proto, at)?;
                self.waiters.keep_foreign(engine, op, &to, found);
            }
            None => drop(self.turn.engine().apply(op, at, &mut Writer::suppressed())?),
        }
        self.next_for = Address::decode(op);
        self.turn.ran(op.command.spec(), self.each_bytes);
        Ok(())
    }
}

/// Starts fetching the keys of the next batches that have one command each: those of clients that wait for
/// every reply.
fn prefetch(engine: &Engine, next: &[Arc<Submission>]) {
    if next.len() < 2 {
        return;
    }
    let mut keys = Prefetch::default();
    keys.extend(next.iter().take(WINDOW).filter_map(|next| next.batch().locate(engine)));
    keys.fetch(engine);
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
