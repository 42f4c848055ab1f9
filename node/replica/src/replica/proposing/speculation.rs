//! The leader executes scripts speculatively and proposes their writes (`cairn_engine::Speculation`).
//!
//! Speculation starts from the applied state, so scripts wait until nothing is in flight. All
//! waiting scripts then run in sequence in one speculation and form one entry. The speculation is
//! rolled back unless it is [kept](super::adopt_speculation).

use std::collections::{BTreeSet, VecDeque};
use std::iter;
use std::sync::Arc;

use cairn_engine::{Engine, EntryApplier, Fatal, OpEnv};
use cairn_store::{Db, Demand, SpaceReserve};
use parking_lot::RwLockWriteGuard;

use super::keep_speculation::{adopt_speculation, log_speculation};
use super::{MAX_ENTRY_BYTES, MAX_ENTRY_OPS, Proposer, propose};
use crate::batch::speculation::{SpeculationContext, SpeculationEnd};
use crate::batch::{BatchProgress, Submission, SubmissionOutcome};
use crate::eviction;
use crate::eviction::ProjectedUsage;
use crate::replica::in_flight::InFlight;
use crate::replica::scripting::inline::{Interruption, LockedEngine};
use crate::replica::scripting::long_running::{FinishedScript, ScriptOutcome};
use crate::replica::scripting::{
    MAX_LOCK_HOLD, SpeculationUsage, is_out_of_space, script_error_reply,
};
use crate::replica::{Replica, refuse};

/// Eviction rounds for the scripts at the head of the queue before they get an OOM error.
const MAX_EVICTION_ROUNDS: u32 = 8;

/// Extra bytes to free beyond what the scripts' speculation needed. This margin doubles with each
/// eviction round.
const INITIAL_EVICTION_BYTES: u64 = 64 << 10;

/// If a speculation runs out of space after allocating this many bytes, a checkpoint would not free
/// enough, so the pool may grow for the retry.
const LARGE_BYTES: u64 = 1 << 20;

/// The outcome of the scripts of one speculation.
struct SpeculationOutcome {
    /// The submissions that ran to completion.
    submissions: Vec<Arc<Submission>>,
    /// Why the next submission did not complete.
    stopped: Option<Interruption>,
    /// The error that stopped it, if any.
    fatal: Option<Fatal>,
}

impl Proposer {
    /// Executes the waiting scripts and builds an entry from their writes. An entry without
    /// submissions is not proposed. Returns `None` if the scripts must wait for in-flight entries
    /// or for space.
    pub(super) fn speculate(&mut self, replica: &Replica) -> Option<(InFlight, u32)> {
        if !replica.in_flight.is_empty() || !replica.is_standalone() && !replica.leads() {
            return None;
        }
        let at = OpEnv { now_ms: self.now_ms, seed: self.seeds.next_seed() };
        let entry = |submissions| InFlight::new(at.now_ms, at.seed, submissions);
        let mut engine = replica.pool.engine.write();
        let mark = engine.store().garbage_mark();
        engine.set_evicts_after(self.evicts_afterwards);
        engine.begin_speculation(false);
        let (before, is_in_place) =
            (SpeculationUsage::of(&engine), engine.store().is_speculating_in_place());
        let SpeculationOutcome { submissions, stopped, fatal } =
            self.run_scripts(replica, &mut engine, at);
        let mut tried =
            InFlight { evicts_afterwards: self.evicts_afterwards, ..entry(submissions) };
        // An interrupted script has left partial writes in the speculation.
        let is_whole = stopped.is_none() && fatal.is_none();
        if is_whole && let Some(applying) = log_speculation(replica, &engine, &mut tried) {
            self.script_evictions = 0;
            self.space_wait.reset();
            adopt_speculation(replica, engine, applying, tried, mark);
            return Some((entry(Vec::new()), 0));
        }
        let taken = before.since(&engine);
        if let Err(damage) = engine.end_speculation() {
            replica.halt(format!("{damage}; this shard no longer accepts writes"));
        }
        let submissions = tried.submissions;
        if submissions.is_empty() {
            let is_short = stopped.is_none() && fatal.as_ref().is_some_and(is_out_of_space);
            // If the script ran out of space, retry it on a worker thread. There it writes to a
            // branch, which reuses freed space, so it may fit.
            let stopped =
                if is_short && is_in_place { Some(Interruption::TooSlow) } else { stopped };
            return match (stopped, fatal) {
                (Some(Interruption::TooSlow), _) => {
                    drop(engine);
                    let evicts = (self.may_evict_for_script(replica), self.evicts_afterwards);
                    if let Some(first) = self.take_slow_batch() {
                        replica.scripting.run_offloaded(replica, first, at, evicts);
                    }
                    Some((entry(submissions), 0))
                }
                (Some(Interruption::Full), _) => {
                    self.evict_for_script(replica, &engine, taken.content_bytes)
                }
                _ if is_short => self.find_space_for_speculation(replica, &engine, taken),
                (None, Some(fatal)) => {
                    if let Some(failed) = self.taken.pop_front() {
                        refuse(&failed, &script_error_reply(&fatal));
                    }
                    Some((entry(submissions), 0))
                }
                (Some(Interruption::Retry), _) | (None, None) => Some((entry(submissions), 0)),
            };
        }
        self.script_evictions = 0;
        Some(self.finish_speculation(replica, engine, submissions, at, taken))
    }

    /// Takes the first batch, to run it on a worker thread. A tenant's batch is first moved behind
    /// the other batches, once.
    fn take_slow_batch(&mut self) -> Option<Arc<Submission>> {
        let tenant = self.taken.front()?.batch().toggle_late();
        match tenant {
            Some(tenant) => move_tenant_to_back(&mut self.taken, tenant),
            None => return self.taken.pop_front(),
        }
        None
    }

    /// Builds an entry from a speculation. The data must not have changed since. Scripts that wrote
    /// nothing need no entry.
    fn finish_speculation(
        &mut self,
        replica: &Replica,
        engine: RwLockWriteGuard<'_, Engine>,
        submissions: Vec<Arc<Submission>>,
        at: OpEnv,
        taken: SpeculationUsage,
    ) -> (InFlight, u32) {
        let entry = |submissions| InFlight::new(at.now_ms, at.seed, submissions);
        let count = submissions.iter().map(|submission| submission.batch().write_count()).sum();
        if count > 0 {
            self.space_wait.reset();
            let stages = submissions.iter().map(|submission| submission.batch().demand_of_stage());
            let demand = stages.fold(Demand::of_nodes(taken.pool_bytes), Demand::and);
            let projected =
                ProjectedUsage { need: taken.content_bytes, demand, ..ProjectedUsage::default() };
            return (InFlight { projected, ..entry(submissions) }, count);
        }
        drop(engine);
        let (term, lease) = (replica.term(), replica.raft.lease());
        reply_without_entry(replica, &submissions, at);
        if lease.is_some_and(|lease| replica.raft.still_holds(lease)) {
            submissions.iter().for_each(|submission| submission.finish());
        } else {
            submissions.into_iter().for_each(|submission| replica.await_round(term, submission));
        }
        (entry(Vec::new()), 0)
    }

    /// Executes scripts in sequence, within a speculation that the caller ends.
    fn run_scripts(
        &mut self,
        replica: &Replica,
        engine: &mut Engine,
        at: OpEnv,
    ) -> SpeculationOutcome {
        let mut scripts = replica.scripting.scripts(replica, engine);
        let (mut submissions, mut plain) = (Vec::new(), Vec::new());
        let (mut bytes, mut work, mut written, mut fatal) = (0, 0, 0u64, None);
        let evicts = self.may_evict_for_script(replica);
        let until = replica.executor.now() + MAX_LOCK_HOLD;
        let trace = replica.scripting.begin_trace();
        let mut held =
            LockedEngine { replica, engine: &mut *engine, until, evicts, stopped: None, trace };
        while bytes < MAX_ENTRY_BYTES
            && work < MAX_ENTRY_OPS
            && held.until < until + MAX_LOCK_HOLD
            && let Some(submission) = self.taken.pop_front()
        {
            let mut batch = submission.batch();
            if !batch.needs_speculation() {
                drop(batch);
                plain.push(submission);
                continue;
            }
            if let Some(conflict) = self.lock_conflict(replica, held.engine, &mut batch) {
                drop(batch);
                conflict.settle(replica, &submission);
                continue;
            }
            if batch.guard().is_some_and(|guard| self.is_watch_broken(replica, guard, &submissions))
            {
                batch.abort();
                drop(batch);
                submission.finish();
                continue;
            }
            if batch.needs_long_speculation() {
                held.stopped = Some(Interruption::TooSlow);
                drop(batch);
                self.taken.push_front(submission);
                break;
            }
            // End the speculation after snapshot or branch commands, which it skips and later
            // scripts would not see. Also end it after staged operations, which must be last in
            // their entry, and after a step, whose locks it does not change.
            let is_last = batch.transaction_step().is_some()
                | (!batch.has_scripts() && batch.has_forks())
                | batch.staged().is_some();
            batch.fetch_keys(held.engine);
            let at = OpEnv { seed: at.seed.wrapping_add(written), ..at };
            let (databases, engine_version) = (Db::CLASSIC, replica.engine_version());
            let mut with = SpeculationContext {
                scripts: &mut scripts,
                stage: &mut held,
                databases,
                engine_version,
                hold: Some(MAX_LOCK_HOLD),
            };
            let outcome = batch.speculate(&mut with, &at);
            held.stopped = held.stopped.or(match outcome {
                Ok(SpeculationEnd::Retry) => Some(Interruption::Retry),
                Ok(SpeculationEnd::TooSlow) => Some(Interruption::TooSlow),
                _ => None,
            });
            if outcome.is_err() || held.stopped.is_some() {
                batch.undo_speculation();
                drop(batch);
                scripts.discard_pending();
                self.taken.push_front(submission);
                fatal = outcome.err();
                break;
            }
            self.awaits_in_flight |=
                batch.redefines() || batch.acquires_locks() || batch.changes_ownership();
            scripts.confirm_pending();
            held.trace.flush();
            bytes += batch.write_bytes();
            work += batch.work();
            written += u64::from(batch.write_count());
            drop(batch);
            submissions.push(submission);
            if is_last {
                break;
            }
            // An interrupted batch must run again, so each batch gets the full time budget.
            held.until = replica.executor.now() + MAX_LOCK_HOLD;
        }
        let stopped = held.stopped;
        // Batches without scripts go next, in arrival order.
        plain.into_iter().rev().for_each(|submission| self.taken.push_front(submission));
        SpeculationOutcome { submissions, stopped, fatal }
    }

    /// Discards the speculations of submissions that will not be proposed, and requeues them.
    pub(super) fn discard_speculations(
        &mut self,
        replica: &Replica,
        submissions: impl DoubleEndedIterator<Item = Arc<Submission>>,
    ) {
        for submission in submissions.rev() {
            submission.batch().undo_speculation();
            self.taken.push_front(submission);
        }
        replica.scripting.invalidate_cache();
    }

    /// Proposes the result of a long-running script.
    pub(super) fn propose_script(&mut self, replica: &Arc<Replica>) {
        let Some(ended) = replica.scripting.take_ended() else { return };
        let tenant = ended.submission.batch().tenant();
        if let Some(tenant) = tenant {
            let took = ended.submission.batch().speculation_time();
            replica.queue.drain_into(&mut self.taken);
            replica.tenant_scheduler.record_speculation(tenant, took, &mut self.taken);
        }
        self.propose_ended(replica, ended);
        if let Some(tenant) = tenant {
            replica.queue.drain_into(&mut self.taken);
            move_tenant_to_back(&mut self.taken, tenant);
        }
    }

    fn propose_ended(
        &mut self,
        replica: &Arc<Replica>,
        FinishedScript { submission, at, term, how }: FinishedScript,
    ) {
        let leads = replica.is_standalone() || term == replica.view().term() && replica.leads();
        let taken = match how {
            ScriptOutcome::Refused(text) => return refuse(&submission, &text),
            ScriptOutcome::Full(_) | ScriptOutcome::NoSpace(_) | ScriptOutcome::Retry => {
                return self.retry_script(replica, submission, &how);
            }
            ScriptOutcome::Completed(taken) if leads => taken,
            _ => return submission.end(SubmissionOutcome::NotLeader),
        };
        self.awaits_in_flight |= submission.batch().acquires_locks();
        self.script_evictions = 0;
        let engine = replica.pool.engine.write();
        let (entry, count) = self.finish_speculation(replica, engine, vec![submission], at, taken);
        if !entry.submissions.is_empty() {
            self.send(replica, InFlight { may_take_long: true, ..entry }, count);
        }
    }

    /// Requeues a script to run again once the space it lacked is available.
    fn retry_script(
        &mut self,
        replica: &Arc<Replica>,
        script: Arc<Submission>,
        how: &ScriptOutcome,
    ) {
        self.taken.push_front(script);
        let evicting = match *how {
            ScriptOutcome::Full(taken) => {
                self.evict_for_script(replica, &replica.pool.engine.read(), taken.content_bytes)
            }
            ScriptOutcome::NoSpace(taken) => {
                self.find_space_for_speculation(replica, &replica.pool.engine.read(), taken)
            }
            _ => return,
        };
        match evicting {
            Some((entry, count)) if !entry.submissions.is_empty() => propose(replica, entry, count),
            Some(_) => {}
            None => self.wait_for_space(replica),
        }
    }

    /// Returns whether another eviction round is allowed for the next script.
    fn may_evict_for_script(&self, replica: &Replica) -> bool {
        replica.eviction().is_on() && self.script_evictions < MAX_EVICTION_ROUNDS
    }

    /// Evicts keys for a script that hit the memory limit, more in each round. When rounds or keys
    /// run out, the script gets the error. Its batch added `grown_bytes` speculatively.
    fn evict_for_script(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        grown_bytes: u64,
    ) -> Option<(InFlight, u32)> {
        let draw = (self.now_ms, self.seeds.next_seed());
        let rules = replica.eviction();
        let wanted = loop {
            let need = grown_bytes + (INITIAL_EVICTION_BYTES << self.script_evictions);
            self.script_evictions += 1;
            let reserve = &mut self.reserve;
            let wanted = eviction::choose(
                engine,
                rules,
                self.budget,
                reserve,
                draw,
                iter::once(need),
                iter::empty(),
            );
            // No victims may mean that `need` is already free but the script needs more, so try a
            // larger amount.
            if !wanted.victims.is_empty() || self.script_evictions >= MAX_EVICTION_ROUNDS {
                break wanted;
            }
        };
        let evicted = match wanted.victims.is_empty() {
            true => None,
            false => {
                match eviction::evict(
                    engine,
                    wanted.victims,
                    Demand::default(),
                    SpaceReserve::Snapshots,
                ) {
                    // A checkpoint frees the space of earlier victims.
                    Err(short) if self.is_worth_waiting(replica, engine, short) => {
                        self.script_evictions -= 1;
                        return None;
                    }
                    evicted => evicted.ok(),
                }
            }
        };
        let (now_ms, seed) = draw;
        let Some((evicting, projected)) = evicted else {
            self.script_evictions = MAX_EVICTION_ROUNDS;
            return Some((InFlight::new(now_ms, seed, Vec::new()), 0));
        };
        if replica.paging.is_on() && projected.freed < wanted.short {
            // A round takes several steps here.
            self.script_evictions -= 1;
            replica.paging.note_eviction();
        }
        self.reserve.record_evicted(wanted.for_reserve_bytes.min(projected.freed));
        let count = evicting.batch().write_count();
        Some((InFlight { projected, ..InFlight::new(now_ms, seed, vec![evicting]) }, count))
    }

    /// Finds space for the first queued batch, which filled the pool during speculation.
    ///
    /// If the batch allocated a lot, the pool may grow for the retry, so that no key is evicted for
    /// a write that ends up rejected. Otherwise waits for a checkpoint (returning `None`), and then
    /// evicts keys. As a last resort, rejects the step that ran out of space.
    fn find_space_for_speculation(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        taken: SpeculationUsage,
    ) -> Option<(InFlight, u32)> {
        let (first, store) = (Arc::clone(self.taken.front()?), engine.store());
        let is_admitted = self.evicts_afterwards
            || store.fits_limit(taken.content_bytes) && store.usage().kept_bytes == 0;
        let may_exceed = first.batch().may_exceed();
        let is_large = taken.pool_bytes > LARGE_BYTES && store.free_bytes() > 4 * LARGE_BYTES;
        if !may_exceed && is_admitted && is_large && replica.pool.pace.has_begun() {
            first.batch().allow_excess();
            // Reclaim dead blocks first.
            replica.pool.space.want(Demand::default());
            return None;
        }
        if !may_exceed || taken.pool_bytes < store.usage().capacity_bytes / 2 {
            // The remaining demand is unknown. Each retry gets 50% more.
            let more_bytes = taken.pool_bytes / 2 + INITIAL_EVICTION_BYTES;
            if self.is_worth_waiting(
                replica,
                engine,
                Demand::of_nodes(taken.pool_bytes + more_bytes),
            ) {
                return None;
            }
            if let Some((evicting, projected)) = self.evict_for_space(replica, engine, more_bytes) {
                let count = evicting.batch().write_count();
                let entry = InFlight::new(self.now_ms, self.seeds.next_seed(), vec![evicting]);
                return Some((InFlight { projected, ..entry }, count));
            }
        }
        let is_new = first.batch().refuse_last_step(engine.oom_error());
        if !is_new {
            // The batch does not fit even with that step rejected.
            self.taken.pop_front();
            refuse(&first, &engine.oom_error().text());
        }
        Some((InFlight::new(self.now_ms, 0, Vec::new()), 0))
    }
}

/// Moves a tenant's batches to the back of the queue, just after other tenants' batches that are
/// waiting for a worker thread.
fn move_tenant_to_back(batches: &mut VecDeque<Arc<Submission>>, tenant: u64) {
    let late: BTreeSet<u64> = batches.iter().filter_map(|it| it.batch().late_tenant()).collect();
    batches.make_contiguous().sort_by_cached_key(|submission| {
        submission
            .batch()
            .tenant()
            .map_or((false, false), |own| (own == tenant, late.contains(&own)))
    });
}

/// Writes the replies of submissions that made no changes.
pub(super) fn reply_without_entry(replica: &Replica, submissions: &[Arc<Submission>], at: OpEnv) {
    let mut guard = replica.progress.begin_write(replica.pool.engine.write(), &replica.stats);
    for submission in submissions {
        let mut batch = submission.batch();
        if let Err(fatal) = batch.apply(
            &mut guard,
            &mut EntryApplier::without_entry(at),
            &mut BatchProgress::default(),
            None,
        ) {
            batch.fail(&format!("CORRUPT {fatal}"));
        }
        batch.set_apply_nanos(guard.lap());
    }
    guard.lap();
    guard.end();
}
