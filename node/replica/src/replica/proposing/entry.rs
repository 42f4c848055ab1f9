//! Builds one entry from the queue: reaches a verdict on each batch, and then acts on it.

use std::sync::Arc;

use cairn_engine::{ENGINE_VERSION_OLDEST, Engine, is_slow_read};
use cairn_raft::runtime::Instant;
use cairn_store::{Demand, SpaceReserve};

use super::admission::{Admission, LimitRisk, Pending, admit, limit_risk};
use super::lock_waits::LockConflict;
use super::space::EntryEvictions;
use super::{MAX_ENTRY_BYTES, MAX_ENTRY_OPS, Proposer, content_bytes};
use crate::batch::{Batch, Submission, SubmissionOutcome, WatchGuard};
use crate::capacity::{self, SpaceCheck};
use crate::eviction::ProjectedUsage;
use crate::replica::in_flight::InFlight;
use crate::replica::{Replica, refuse};

/// What happens to the first batch in the queue.
enum Verdict {
    /// It joins the entry, needs this space, and the operations at these indexes fail with `OOM`.
    Append(Demand, Vec<u32>),
    /// It is executed speculatively first.
    Speculate,
    /// It stays in the queue, and the entry ends.
    NextEntry,
    /// The same, until the blocked clients' nodes have answered a roll call that began then.
    CallRoll(Instant),
    /// The same, after this eviction.
    Evict(Arc<Submission>, ProjectedUsage),
    /// Nothing is proposed until an entry is applied or a checkpoint ends.
    Wait,
    Locked(LockConflict),
    /// Its watched keys have changed.
    Abort,
    Refuse(String),
    /// Another node must lead.
    Redirect,
}

/// An entry under construction.
#[derive(Default)]
struct Draft {
    submissions: Vec<Arc<Submission>>,
    projected: ProjectedUsage,
    /// The entries in flight.
    in_flight: Pending,
    count: u32,
    /// The size of the clients' batches.
    bytes: usize,
    work: u32,
    is_wide: bool,
    reads_long: bool,
    engine_version: u16,
    is_closed: bool,
}

impl Draft {
    fn has_room(&self) -> bool {
        !self.is_closed && self.bytes < MAX_ENTRY_BYTES && self.work < MAX_ENTRY_OPS
    }

    /// Returns what precedes the next batch.
    fn pending(&self) -> Pending {
        let (ahead, before) = (&self.projected, self.in_flight);
        let wide_bytes = if self.is_wide { ahead.demand.bytes } else { 0 };
        let added_bytes = content_bytes(self.bytes, self.work).max(wide_bytes);
        Pending {
            has_ahead: !self.submissions.is_empty(),
            demand: before.demand.and(ahead.demand),
            added_bytes: before.added_bytes.saturating_add(added_bytes),
            freed_bytes: before.freed_bytes + ahead.freed,
            ..before
        }
    }

    /// Adds an eviction or a denial.
    fn push_internal(&mut self, submission: Arc<Submission>) {
        self.count += submission.batch().write_count();
        self.submissions.push(submission);
    }

    /// Counts a client's batch.
    fn count(&mut self, batch: &Batch, demand: Demand) {
        self.projected.demand = self.projected.demand.and(demand);
        self.bytes += batch.write_bytes();
        self.count += batch.write_count();
        self.work += batch.work();
        self.is_wide |= batch.is_wide();
        self.reads_long |=
            batch.has_transaction() && batch.commands().iter().any(|spec| is_slow_read(spec));
        self.engine_version = self.engine_version.max(batch.engine_version());
    }

    fn finish(self, now_ms: u64, seed: u64, evicts: bool) -> (InFlight, u32) {
        let Draft { submissions, mut projected, bytes, work, .. } = self;
        if !evicts || bytes == 0 {
            // Only eviction planning has a better estimate.
            projected.need = content_bytes(bytes, work);
        }
        let work_bytes = bytes as u64 + u64::from(work) * capacity::SHORT_BYTES;
        let entry = InFlight {
            engine_version: self.engine_version.max(ENGINE_VERSION_OLDEST),
            submissions,
            projected,
            may_take_long: self.is_wide || self.reads_long || work_bytes >= capacity::SLOW_BYTES,
            ..InFlight::new(now_ms, seed, Vec::new())
        };
        (entry, self.count)
    }
}

impl Proposer {
    /// Builds one entry, with timestamp and seed, and returns it with its operation count. An entry
    /// without submissions means that all were answered here. Returns `None` if proposing must wait
    /// for pool space.
    pub(super) fn build_entry(&mut self, replica: &Replica) -> Option<(InFlight, u32)> {
        let evicts = replica.eviction().is_on();
        let mut draft = self.begin_draft(replica)?;
        while draft.has_room()
            && let Some(submission) = self.taken.pop_front()
        {
            let verdict = self.check(replica, &mut submission.batch(), &draft);
            if verdict.is_none()
                && draft.submissions.is_empty()
                && self.skip_log(replica, &submission)
            {
                continue;
            }
            let verdict = verdict.unwrap_or_else(|| {
                self.judge_space(replica, &mut submission.batch(), &draft.pending())
            });
            match verdict {
                Verdict::Append(demand, denied) => {
                    self.append(replica, &mut draft, submission, demand, &denied);
                }
                Verdict::Locked(conflict) => conflict.settle(replica, &submission),
                Verdict::Abort => {
                    submission.batch().abort();
                    submission.finish();
                }
                Verdict::Refuse(text) => refuse(&submission, &text),
                Verdict::Redirect => submission.end(SubmissionOutcome::NotLeader),
                Verdict::Speculate if draft.submissions.is_empty() => {
                    self.taken.push_front(submission);
                    return self.speculate(replica);
                }
                later => self.postpone(&mut draft, submission, later)?,
            }
        }
        Some(draft.finish(self.now_ms, self.seeds.next_seed(), evicts))
    }

    /// Starts an entry with the evictions that it needs. Returns `None` if it must wait.
    fn begin_draft(&mut self, replica: &Replica) -> Option<Draft> {
        // Wait for in-flight changes that estimates and lock checks cannot see yet.
        self.awaits_in_flight = self.awaits_in_flight && !replica.in_flight.is_empty();
        if self.awaits_in_flight {
            return None;
        }
        let EntryEvictions { evicting, projected, is_eviction_only } =
            self.plan_evictions(replica)?;
        let (demand, evicts_afterwards) = (replica.in_flight.demand(), self.evicts_afterwards);
        let mut in_flight = Pending { demand, evicts_afterwards, ..Pending::default() };
        for InFlight { projected, may_take_long, .. } in replica.in_flight.lock().iter() {
            let wide_bytes = if *may_take_long { projected.demand.bytes } else { 0 };
            in_flight.has_in_flight = true;
            in_flight.added_bytes =
                in_flight.added_bytes.saturating_add(projected.need.max(wide_bytes));
            in_flight.freed_bytes += projected.freed;
        }
        let mut draft =
            Draft { projected, in_flight, is_closed: is_eviction_only, ..Draft::default() };
        evicting.into_iter().for_each(|evicting| draft.push_internal(evicting));
        Some(draft)
    }

    /// Returns the verdict on a batch that cannot simply be logged, whatever its size.
    fn check(&mut self, replica: &Replica, batch: &mut Batch, draft: &Draft) -> Option<Verdict> {
        if !replica.may_log(batch.engine_version()) {
            return Some(Verdict::Refuse("ERR another node has not been upgraded yet".to_owned()));
        }
        if let Some(conflict) = self.lock_conflict(replica, &replica.pool.engine.read(), batch) {
            return Some(Verdict::Locked(conflict));
        }
        if batch.needs_speculation() {
            return Some(Verdict::Speculate);
        }
        // This locks other batches, so the engine must not be locked.
        self.is_watch_broken(replica, batch.guard()?, &draft.submissions).then_some(Verdict::Abort)
    }

    /// Returns the verdict on any other batch.
    fn judge_space(&mut self, replica: &Replica, batch: &mut Batch, pending: &Pending) -> Verdict {
        let engine = replica.pool.engine.read();
        let risk = limit_risk(&engine, batch, pending);
        if risk != LimitRisk::NeedsSpeculation
            && let Err(called_at) = add_deliveries(replica, &engine, batch, pending)
        {
            return Verdict::CallRoll(called_at);
        }
        let admission = match risk {
            LimitRisk::NeedsSpeculation => Admission::NeedsSpeculation,
            _ => admit(&engine, batch, pending, risk == LimitRisk::IsFull),
        };
        match admission {
            Admission::Fits(demand) => {
                self.space_wait.reset();
                Verdict::Append(demand, Vec::new())
            }
            Admission::NeedsSpeculation => {
                batch.require_speculation();
                Verdict::Speculate
            }
            Admission::NextEntry => Verdict::NextEntry,
            Admission::Waits => Verdict::Wait,
            Admission::Lacks(check) => self.judge_shortage(replica, &engine, batch, check),
        }
    }

    /// Decides on a batch that lacks space while nothing is pending: waits, evicts, or else denies.
    #[cold]
    fn judge_shortage(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        batch: &Batch,
        check: SpaceCheck,
    ) -> Verdict {
        if let Some(wanted) = check.wanted {
            if self.is_worth_waiting(replica, engine, wanted) {
                return Verdict::Wait;
            }
            let bytes = engine.store().free_space().shortfall_bytes(&wanted, SpaceReserve::Deletes);
            if let Some((evicting, projected)) = self.evict_for_space(replica, engine, bytes) {
                return Verdict::Evict(evicting, projected);
            }
        }
        if replica.pool.is_disk_full() && replica.raft.step_down_for_full_disk(replica.applied()) {
            return Verdict::Redirect;
        }
        match batch.staged() {
            Some(_) => Verdict::Refuse(engine.oom_error().text().into_owned()),
            None => Verdict::Append(check.demand, check.denied),
        }
    }

    fn append(
        &mut self,
        replica: &Replica,
        draft: &mut Draft,
        submission: Arc<Submission>,
        demand: Demand,
        denied: &[u32],
    ) {
        if !denied.is_empty() {
            draft.push_internal(capacity::denying(denied));
        }
        let batch = submission.batch();
        draft.count(&batch, demand);
        self.awaits_in_flight = batch.redefines() || batch.changes_ownership();
        // Followers look for a reference to staged operations only at the end of an entry.
        draft.is_closed = batch.staged().is_some() || self.awaits_in_flight;
        if let Some(step) = batch.transaction_step() {
            self.note_step(replica, &replica.pool.engine.read(), &submission, step);
        }
        drop(batch);
        draft.submissions.push(submission);
    }

    /// Returns a batch to the queue, and ends the entry. Returns `None` if proposing must wait.
    fn postpone(
        &mut self,
        draft: &mut Draft,
        submission: Arc<Submission>,
        verdict: Verdict,
    ) -> Option<()> {
        if matches!(verdict, Verdict::NextEntry | Verdict::Evict(..) | Verdict::Wait) {
            submission.batch().cancel_deliveries();
        }
        self.taken.push_front(submission);
        draft.is_closed = true;
        match verdict {
            Verdict::Wait => return None,
            Verdict::Evict(evicting, projected) => {
                draft.projected = projected;
                draft.push_internal(evicting);
            }
            // The answers are valid for all batches that have arrived.
            Verdict::CallRoll(now) => {
                self.taken.iter().for_each(|it| _ = it.batch().called_at.get_or_insert(now));
            }
            _ => {}
        }
        Some(())
    }

    /// Returns whether a transaction's watched keys were modified, or may be by earlier pending
    /// writes. Also true after a term change, since other leaders' writes are not tracked.
    pub(super) fn is_watch_broken(
        &self,
        replica: &Replica,
        guard: &WatchGuard,
        ahead: &[Arc<Submission>],
    ) -> bool {
        let in_flight = replica.in_flight.lock();
        let in_flight = in_flight.iter().flat_map(|entry| &entry.submissions);
        let mut before = in_flight.chain(ahead);
        guard.term != replica.term()
            || !replica.is_standalone() && guard.term != replica.view().term()
            || guard.watch.is_dirty(self.now_ms)
            || before.any(|submission| submission.batch().may_touch(&guard.watch))
    }
}

/// Adds the deliveries to blocked clients that a batch causes. Fails with the time if their nodes must
/// first answer a roll call.
fn add_deliveries(
    replica: &Replica,
    engine: &Engine,
    batch: &mut Batch,
    pending: &Pending,
) -> Result<(), Instant> {
    // Nothing may follow staged operations. Blocked clients are served after they are applied.
    if replica.waiters.is_idle() || batch.staged().is_some() || batch.acquires_locks() {
        return Ok(());
    }
    let is_up_to_date = !pending.has_ahead && !pending.has_in_flight;
    let roll_call = replica.roll_call(batch.called_at);
    let is_added = replica.waiters.add_deliveries(engine, batch, is_up_to_date, roll_call);
    is_added.then_some(()).ok_or(roll_call.now)
}
