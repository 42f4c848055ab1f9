//! Applies committed entries to the engine, and completes the submissions of those proposed by this
//! node.

mod abort_decision;
mod entry_state;
mod failed_operation;

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{
    ApplyError, Engine, EntryApplier, Fatal, add_lookups_of_ops, catch_panic, staged_for,
};
use cairn_protocol::checksum::ChecksummedBytes;
use cairn_protocol::op::{EntryHeader, EntryRef as Operations};
use cairn_store::log::LogId;
use cairn_store::{GarbageMark, Imported, Store, StoreError};
use futures_util::future::BoxFuture;
use parking_lot::{MappedRwLockReadGuard, RwLockReadGuard, RwLockWriteGuard};

pub(super) use self::abort_decision::OpStatus;
pub(super) use self::entry_state::{EntryRun, EntrySource};
use self::failed_operation::{Failure, Resumption, roll_back};
pub(super) use self::failed_operation::{Failures, ask_status};
use cairn_host::metrics::Counter;
use cairn_raft::proposal_responder::ProposalFailure;
use cairn_raft::snapshot::offer::Offer;
use cairn_raft::state_machine::{Applier, CommittedEntry, GroupError, OffloadedApply};

use crate::batch::SubmissionOutcome;
use crate::capacity;
use crate::failed_operation_marker::StuckNote;
use crate::paging::disk_wait::DiskWait;
use crate::replica::in_flight::InFlight;
use crate::replica::pool::adjust_capacity_to_limit;
use crate::replica::{EpochSize, Replica};
use crate::write_guard::WriteGuard;

/// How many times a remote entry waits for space, and the timeout of each wait.
const SPACE_WAIT_ROUNDS: u32 = 2;
const SPACE_WAIT_TIMEOUT: Duration = Duration::from_millis(500);
/// An entry for a paged pool is offloaded rather than wait longer for the engine lock.
const PAGED_LOCK_TIMEOUT: Duration = Duration::from_millis(1);

/// The offloaded part of applying an entry.
enum OffloadedWork {
    /// Apply the whole entry, given its log payload.
    Begin(ChecksummedBytes),
    /// Roll back the failed operation.
    RollBack(Failure),
    /// Apply the rest of the entry.
    Resume,
}

fn apply_committed(
    replica: &Replica,
    id: LogId,
    entry: CommittedEntry,
) -> Result<Option<OffloadedApply>, GroupError> {
    if replica.raft.lacks_pool() {
        // The awaited snapshot covers every committed entry in this log.
        return Ok(None);
    }
    if replica.failures.is_held() && id.index <= replica.failures.pulled_upto() {
        // The pool pulled from a peer already includes this entry.
        replica.failures.end_hold(replica, id.index);
        return Ok(None);
    }
    // A new pool counts as having applied entry 0, with which Raft's log begins.
    let is_next = id.index == replica.applied().next() || id.index.max(replica.applied()).0 == 0;
    assert!(is_next, "entry {} does not follow the applied {}", id.index, replica.applied());
    match entry {
        CommittedEntry::Operations(payload) => return apply_operations(replica, id, payload),
        CommittedEntry::Membership(members) => {
            let set = replica.pool.engine.write().store_mut().set_membership(&members);
            set.map_err(|error| halt_at(replica, id.index.0, &error))?;
        }
        CommittedEntry::Blank => {}
    }
    replica.pool.engine.write().finish_entry(id.term, id.index, 0);
    replica.publish_applied(id.term, id.index);
    Ok(None)
}

fn apply_operations(
    replica: &Replica,
    id: LogId,
    payload: ChecksummedBytes,
) -> Result<Option<OffloadedApply>, GroupError> {
    let operations = read_entry(replica, id, &payload)?;
    let applying = begin_entry(replica, id, operations.header())?;
    replica.scripting.preempt(replica);
    let own = replica.in_flight.begin_applying(operations.header().seed);
    let (is_offloaded, is_long) =
        choose_apply_mode(replica, own.as_ref(), &operations, payload.len() as u64);
    let source = own.map_or_else(|| EntrySource::Remote(payload.clone(), None), EntrySource::own);
    let mut run = EntryRun { is_long, ..EntryRun::new(applying, source) };
    if is_offloaded {
        return Ok(Some(run.apply_offloaded(replica, OffloadedWork::Begin(payload))));
    }
    run.expand_staged(replica, id)?;
    let failure = match replica.is_standalone() {
        true => run.apply_or_roll_back(replica, replica.pool.engine.write())?,
        false => run.attempt(replica, replica.pool.engine.write())?,
    };
    // Offload the rollback: its replay could delay heartbeats.
    Ok(failure.map(|failure| run.apply_offloaded(replica, OffloadedWork::RollBack(failure))))
}

/// Returns a cursor at the entry's first operation.
pub(super) fn begin_entry(
    replica: &Replica,
    id: LogId,
    header: &EntryHeader,
) -> Result<EntryApplier, GroupError> {
    EntryApplier::new(id.term, id.index, header).map_err(|why| halt_at(replica, id.index.0, &why))
}

fn read_entry<'p>(
    replica: &Replica,
    id: LogId,
    payload: &'p [u8],
) -> Result<Operations<'p>, GroupError> {
    Operations::decode(payload).map_err(|error| halt_at(replica, id.index.0, &error))
}

/// Expands a remote entry by inlining its staged operations.
fn expand_payload(
    replica: &Replica,
    id: LogId,
    payload: ChecksummedBytes,
) -> Result<ChecksummedBytes, GroupError> {
    if !read_entry(replica, id, &payload).is_ok_and(|entry| staged_for(&entry).is_some()) {
        return Ok(payload);
    }
    let whole = replica.read().expand_staged(&payload);
    let whole = whole.map_err(|damage| halt_at(replica, id.index.0, &damage))?;
    Ok(whole.map_or(payload, ChecksummedBytes::on_demand))
}

/// Returns whether to offload the entry, and whether readers get a read snapshot meanwhile. An
/// entry that is slow or must wait for space must not delay heartbeats. A standalone node has no
/// heartbeats.
fn choose_apply_mode(
    replica: &Replica,
    own: Option<&InFlight>,
    operations: &Operations<'_>,
    bytes: u64,
) -> (bool, bool) {
    if own.map_or_else(|| staged_for(operations), |own| own.staged).is_some()
        || replica.paging.is_on() && may_wait_for_disk(replica, operations)
    {
        return (true, true);
    }
    // Locally proposed entries have already passed the space check.
    let may_lack_space = replica.pool.is_disk_full() || own.is_none() && !replica.is_standalone();
    if may_lack_space && !has_space_for(replica, operations) {
        return (true, false);
    }
    let is_quick = match own {
        // Under an index, a small write can remove a large text.
        Some(own) => !own.may_take_long && !replica.pool.engine.read().has_derived(),
        None => {
            replica.is_standalone()
                || capacity::is_quick(&replica.pool.engine.read(), operations, bytes)
        }
    };
    if is_quick {
        return (!replica.is_standalone() && replica.executor.offloads_randomly(), false);
    }
    let was_slow =
        own.and_then(|own| own.submissions.last()).is_some_and(|last| last.batch().was_slow());
    let engine = replica.pool.engine.read();
    let is_long = was_slow || capacity::has_long_write(&engine, operations);
    (is_long || !replica.is_standalone() && capacity::takes_long(&engine, operations), is_long)
}

#[cold]
fn may_wait_for_disk(replica: &Replica, operations: &Operations<'_>) -> bool {
    // Maintenance that holds the lock may be waiting for the disk itself.
    let engine = &replica.pool.engine;
    replica.paging.expects_faults()
        || !engine.is_free_within(PAGED_LOCK_TIMEOUT)
        || capacity::may_wait_for_disk(&engine.read(), operations)
}

fn has_space_for(replica: &Replica, operations: &Operations<'_>) -> bool {
    capacity::fit(&replica.pool.engine.read(), operations).is_ok()
}

/// Waits for checkpoints and compaction to free space for a remote entry: what fit in the leader's
/// pool may not fit in this one. If the disk is full, waits until it has space. Blocks, so it must
/// be offloaded.
fn await_space(replica: &Replica, operations: &Operations<'_>) {
    let mut round = 0;
    while round < SPACE_WAIT_ROUNDS
        || replica.pool.is_disk_full() && replica.stop_reason().is_none()
    {
        round += 1;
        let lacks_space = || {
            let Err(wanted) = capacity::fit(&replica.pool.engine.read(), operations) else {
                return false;
            };
            replica.pool.space.want(wanted);
            // If the entry still does not fit, the pool grows beyond its capacity.
            replica.pool.pace.request_checkpoint();
            replica.pool.pace.has_begun()
        };
        if !replica.pool.space.await_checkpoint(SPACE_WAIT_TIMEOUT, lacks_space) {
            return;
        }
    }
}

/// Halts the replica after an operation of entry `index` failed. If the cause was a full disk,
/// stops the node instead: a restart replays the entry from the log.
fn fail_at(replica: &Replica, index: u64, fatal: &Fatal) -> GroupError {
    if !fatal.source.is_out_of_space() {
        return halt_at(replica, index, fatal);
    }
    let reason = format!(
        "log entry {index} found the disk full when it was half applied: {fatal}; free space \
         there and start the node again"
    );
    replica.stop(reason.clone());
    GroupError { reason }
}

/// Halts the replica because entry `index` cannot be applied, and returns the error.
fn halt_at(replica: &Replica, index: u64, why: &dyn std::fmt::Display) -> GroupError {
    let reason = format!(
        "log entry {index} could not be applied: {why}; this shard no longer accepts writes"
    );
    replica.halt(reason.clone());
    GroupError { reason }
}

impl EntryRun<'static> {
    /// Applies an entry on a worker thread, blocking only users of the engine. Nothing is proposed
    /// meanwhile, because proposing reads the engine.
    fn apply_offloaded(mut self, replica: &Replica, mut work: OffloadedWork) -> OffloadedApply {
        let replica = replica.itself();
        replica.progress.set_offloaded(true);
        Box::pin(async move {
            loop {
                let (applying, is_urgent) =
                    (Arc::clone(&replica), matches!(work, OffloadedWork::RollBack(_)));
                let job = move || (self.perform(&applying, work), self);
                let done = match is_urgent {
                    true => replica.executor.offload_eagerly(job).await,
                    false => replica.executor.offload(job).await,
                };
                replica.progress.set_offloaded(false);
                let failure;
                (failure, self) =
                    done.ok_or_else(|| halt_at(&replica, 0, &"its thread has ended"))?;
                let Some(failure) = failure.inspect_err(|_| self.abandon(&replica))? else {
                    return Ok(());
                };
                let resumption = replica.failures.wait_until_resolved(&replica, &failure).await;
                if resumption.inspect_err(|_| self.abandon(&replica))? == Resumption::Replaced {
                    // Abandon the batches only once a peer's pool has replaced this one. Until then
                    // they may be needed to execute the rest of the entry.
                    self.abandon(&replica);
                    replica.in_flight.end_applying();
                    replica.failures.end_hold(&replica, failure.at.entry);
                    return Ok(());
                }
                replica.progress.set_offloaded(true);
                work = OffloadedWork::Resume;
            }
        })
    }
}

impl EntryRun<'_> {
    /// Inlines the staged operations of a remote entry. Local entries already have theirs.
    fn expand_staged(&mut self, replica: &Replica, id: LogId) -> Result<(), GroupError> {
        if let EntrySource::Remote(payload, _) = &mut self.source {
            *payload = expand_payload(replica, id, std::mem::take(payload))?;
        }
        Ok(())
    }

    /// Performs `work` on a thread that may block.
    fn perform(
        &mut self,
        replica: &Replica,
        work: OffloadedWork,
    ) -> Result<Option<Failure>, GroupError> {
        let id = LogId::new(self.applying.term(), self.applying.position().entry);
        match work {
            OffloadedWork::RollBack(failure) => {
                roll_back(replica, &failure);
                return Ok(Some(failure));
            }
            OffloadedWork::Begin(payload) => {
                self.expand_staged(replica, id)?;
                match &self.source {
                    EntrySource::Remote(whole, _) => {
                        await_space(replica, &read_entry(replica, id, whole)?)
                    }
                    _ if replica.pool.is_disk_full() => {
                        await_space(replica, &read_entry(replica, id, &payload)?)
                    }
                    _ => {}
                }
                if self.is_long {
                    replica
                        .long_work
                        .begin(&replica.read(), read_entry(replica, id, &payload)?.ops());
                }
            }
            OffloadedWork::Resume => {}
        }
        self.apply_or_roll_back(replica, replica.pool.engine.write())
    }

    /// Applies the rest of the entry. If an operation fails, a standalone node aborts it and
    /// continues. A group member rolls back to just before it and returns the failure.
    pub(super) fn apply_or_roll_back(
        &mut self,
        replica: &Replica,
        engine: RwLockWriteGuard<'_, Engine>,
    ) -> Result<Option<Failure>, GroupError> {
        let mut failed = self.attempt(replica, engine)?;
        while let Some(failure) = failed {
            roll_back(replica, &failure);
            let Some(standalone) = replica.raft.standalone() else { return Ok(Some(failure)) };
            replica
                .failures
                .abort_standalone(replica, standalone, &failure)
                .inspect_err(|_| self.abandon(replica))?;
            failed = self.attempt(replica, replica.pool.engine.write())?;
        }
        Ok(None)
    }

    /// Executes the rest of the entry, finishes it and replies. Every entry takes effect here.
    /// After a failure the engine is inaccessible until the replica [has rolled back](roll_back).
    fn attempt(
        &mut self,
        replica: &Replica,
        engine: RwLockWriteGuard<'_, Engine>,
    ) -> Result<Option<Failure>, GroupError> {
        replica.progress.begin_entry(self.applying.position().entry, self.applying.at().now_ms);
        let mut guard = replica.progress.begin_write(engine, &replica.stats);
        guard.has_read_snapshot = std::mem::take(&mut self.is_long);
        if guard.has_read_snapshot {
            replica.pool.engine.publish_read_snapshot(guard.engine());
            guard.engine().hold_events(true);
        }
        // After the read snapshot, whose pin resets the counters.
        let mark =
            self.garbage_mark.take().unwrap_or_else(|| guard.engine().store().garbage_mark());
        guard.engine().set_checksums(self.source.checksums().cloned());
        let execute = || catch_panic(|| self.execute(replica, &mut guard));
        let (executed, wait) = DiskWait::of(replica.paging.is_on(), execute);
        replica.paging.note_faults(wait.major_faults);
        wait.count(&replica.stats);
        guard.engine().set_checksums(None);
        if guard.has_read_snapshot {
            replica.pool.engine.withdraw_read_snapshot();
            guard.engine().hold_events(false);
            replica.long_work.end();
        }
        let (at, term) = (self.applying.position(), self.applying.term());
        let halted = match executed {
            Ok(Ok(())) => match self.finish(replica, guard, mark) {
                Ok(()) => return Ok(None),
                Err(fatal) => fail_at(replica, at.entry.0, &fatal),
            },
            Ok(Err(why)) => {
                let failure = replica.failures.begin(
                    replica,
                    guard.engine(),
                    (at, term),
                    &why,
                    self.may_have_scripts(),
                );
                if failure.is_some() {
                    return Ok(failure);
                }
                drop(guard);
                match why {
                    ApplyError::Failed(fatal) if replica.is_standalone() => {
                        replica.location().set_stuck(Some(&StuckNote::new(at, &fatal)));
                        fail_at(replica, at.entry.0, &fatal)
                    }
                    ApplyError::Failed(fatal) => fail_at(replica, at.entry.0, &fatal),
                    why => halt_at(replica, at.entry.0, &why),
                }
            }
            // A panic outside an operation cannot be resolved by aborting one.
            Err(panic) => {
                drop(guard);
                halt_at(replica, at.entry.0, &panic)
            }
        };
        self.abandon(replica);
        Err(halted)
    }

    /// Finishes a fully executed entry. `mark` was taken at its start.
    fn finish(
        &self,
        replica: &Replica,
        mut guard: WriteGuard<'_>,
        mark: GarbageMark,
    ) -> Result<(), Fatal> {
        let ((ops, bytes), now_ms) = (self.size, self.applying.at().now_ms);
        // Count only this entry's dead bytes, not those from new reader generations or compaction.
        let dead_bytes = guard.engine().store().garbage_bytes_since(mark);
        self.applying.finish(guard.engine())?;
        adjust_capacity_to_limit(guard.engine());
        let tight = guard.engine().store().needs_backpressure();
        replica.pool.space.refresh(guard.engine());
        if guard.engine().take_has_new_steps() {
            replica.queue.request_unpark();
        }
        let has_waiters = !replica.waiters.is_idle();
        if has_waiters {
            replica.waiters.check_changed_keys(guard.engine(), now_ms);
        }
        let work_nanos = guard.end();
        if has_waiters {
            replica.waiters.wake();
        }
        replica.pool.pace.on_applied(EpochSize { ops, bytes, dead_bytes, work_nanos }, tight);
        self.complete_submissions();
        replica.in_flight.end_applying();
        let index = self.applying.position().entry;
        replica.publish_applied(self.applying.term(), index);
        if replica.failures.is_held() {
            replica.failures.end_hold(replica, index);
        }
        Ok(())
    }
}

impl Applier for Replica {
    fn store(&self) -> MappedRwLockReadGuard<'_, Store> {
        RwLockReadGuard::map(self.read(), Engine::store)
    }

    fn apply(
        &self,
        id: LogId,
        entry: CommittedEntry,
    ) -> Result<Option<OffloadedApply>, GroupError> {
        if let Some(stopped) = self.stop_reason() {
            return Err(stopped.clone());
        }
        apply_committed(self, id, entry)
    }

    fn prefetches(&self) -> bool {
        // A leader has prefetched its own entries before it proposed them.
        self.paging.is_on() && !(Replica::leads(self) && self.is_in_term())
    }

    fn prefetch<'a>(&'a self, payloads: Vec<&'a [u8]>) -> BoxFuture<'a, ()> {
        let mut lookups = Vec::new();
        for entry in payloads.into_iter().flat_map(Operations::decode) {
            add_lookups_of_ops(entry.ops(), &mut lookups);
        }
        self.stats.count(Counter::paged_lookups, lookups.len() as u64);
        Box::pin(Replica::prefetch(self, lookups, &self.stats))
    }

    fn leads(&self) -> bool {
        Replica::leads(self)
    }

    fn is_offloaded(&self) -> bool {
        self.progress.is_offloaded()
    }

    fn purge_upto(&self) -> Option<LogId> {
        self.retention.purge_upto().or_else(|| self.log.purged(self.shard))
    }

    fn offer(&self) -> Arc<Offer> {
        self.retention.offer(self.pool.pace.applied_bytes(), || self.read().store().export())
    }

    fn cannot_send(&self, damage: &StoreError) {
        self.raft.step_down_for_corruption(damage, self.applied());
    }

    fn install(&self, imported: Imported) -> Result<(), String> {
        Replica::install(self, imported)
    }

    fn fail_proposal(&self, proposal: u64, end: ProposalFailure) {
        let outcome = match end {
            ProposalFailure::NotExecuted => SubmissionOutcome::NotLeader,
            ProposalFailure::Discarded => return,
            ProposalFailure::Unknown => SubmissionOutcome::Unknown,
        };
        for submission in self.in_flight.take(proposal).iter().flat_map(|entry| &entry.submissions)
        {
            if self.is_standalone() { self.refuse(submission) } else { submission.end(outcome) }
        }
        // Redirect the queued batches too. If the failed entry was an internal one that they wait
        // for, such as an eviction, the leader would otherwise re-propose it in a busy loop during
        // a leadership transfer.
        if outcome == SubmissionOutcome::NotLeader && !self.is_standalone() {
            self.queue.redirect();
        }
    }
}
