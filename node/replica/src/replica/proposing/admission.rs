//! Admission control: an entry is proposed only if it will fit in the pool.
//!
//! An estimate admits nearly every write. A write whose estimate does not fit is executed
//! speculatively and admitted by its measured usage.

use std::sync::Arc;

use cairn_engine::{Engine, Forecast, ForecastContext, can_speculate, encode_reserve};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::operations;
use cairn_store::log::LogError;
use cairn_store::{Demand, SpaceReserve};

use super::Proposer;
use crate::batch::{Batch, Submission, SubmissionOutcome};
use crate::eviction::ProjectedUsage;
use crate::replica::in_flight::InFlight;
use crate::replica::{Replica, refuse};
use crate::{capacity, eviction};

/// A prepared part may add this much beyond its own size without a reservation.
const UNRESERVED_BYTES_MAX: u64 = 1 << 10;

/// The admission decision for a submission.
pub(super) enum Admission {
    /// The operations fit, and need at most this much space.
    Fits(Demand),
    /// The estimate does not fit but may be far too high, so speculative execution must decide.
    NeedsSpeculation,
    /// It may fit once the submissions before it are applied.
    Later,
    /// It may fit after the in-flight entries are applied, or after a checkpoint and compaction.
    Waits,
    /// It may fit after this eviction is applied.
    Evicts(Arc<Submission>, ProjectedUsage),
    /// These operations do not fit.
    Denied(Vec<u32>, Demand),
}

/// How to handle a batch that may exceed a memory limit by more than the allowed margin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LimitRisk {
    /// Speculative execution will decide.
    NeedsSpeculation,
    /// The batch's transactions may need too much memory and cannot be executed speculatively, so
    /// the shard is treated as full.
    IsFull,
}

impl Proposer {
    /// Pauses proposing until the next in-flight entry is applied or, if there is none, until a
    /// checkpoint and compaction finish. A former leader's in-flight entries may never commit, so
    /// it redirects the submissions instead.
    pub(super) fn wait_for_space(&mut self, replica: &Replica) {
        if !replica.is_standalone() && !replica.leads() {
            return self
                .taken
                .drain(..)
                .for_each(|submission| submission.end(SubmissionOutcome::NotLeader));
        }
        self.requeue(replica);
        {
            let in_flight = replica.in_flight.lock();
            if !in_flight.is_empty() {
                return replica.in_flight.mark_saturated();
            }
        }
        if !replica.pool.pace.has_begun() {
            return;
        }
        replica.pool.pace.pause();
        if replica.raft.is_stopped() {
            // The thread that stopped the replica may have drained the queue already.
            replica.pool.pace.resume();
            return replica.queue.reject(|submission| replica.refuse(submission));
        }
        replica.pool.pace.request_checkpoint();
    }

    /// Handles waiting batches when the log has no free segment. Waits for a checkpoint to free
    /// one, or else transfers leadership or rejects them.
    pub(super) fn await_segment(&mut self, replica: &Replica, refusal: &LogError) {
        let usage = replica.read().store().usage();
        if replica.pool.pace.has_begun() && self.space_wait.should_wait(&usage) {
            // Request a checkpoint, which allows purging the log entries covered by the previous
            // checkpoint.
            replica.pool.space.want(Demand::default());
            return self.wait_for_space(replica);
        }
        let is_elsewhere = replica.raft.step_down_for_full_disk(replica.applied());
        for submission in self.taken.drain(..) {
            if is_elsewhere {
                submission.end(SubmissionOutcome::NotLeader);
                continue;
            }
            refuse(&submission, &format!("MISCONF {refusal}"));
        }
    }

    /// Fast path: admits a batch without a detailed check if there is ample space.
    pub(super) fn admit_fast(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        batch: &Batch,
        ahead: &ProjectedUsage,
    ) -> Option<Admission> {
        let in_flight = replica.in_flight.demand().and(ahead.demand);
        let demand = capacity::quick_demand(engine, batch, in_flight).or_else(|| {
            let store = engine.store();
            let demand =
                capacity::estimate(engine, batch).demand(store).and(batch.demand_of_stage());
            let sum = in_flight.and(store.demand_of_snapshots()).and(demand);
            store.fits_free_slabs(&sum, SpaceReserve::Deletes).then_some(demand)
        })?;
        self.space_wait.reset();
        Some(Admission::Fits(demand))
    }

    /// Returns whether to wait for the `wanted` pool space: first for in-flight entries, which
    /// usually use far less than their estimate, then for another checkpoint and compaction.
    pub(super) fn is_worth_waiting(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        wanted: Demand,
    ) -> bool {
        if !replica.in_flight.is_empty() {
            return true;
        }
        let waits =
            replica.pool.pace.has_begun() && self.space_wait.should_wait(&engine.store().usage());
        if waits {
            replica.pool.space.want(wanted);
        }
        waits
    }

    /// Checks whether a batch fits in the pool after the in-flight entries and the earlier batches
    /// of its entry. If `is_full`, transactions that add data are denied.
    pub(super) fn admit(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        batch: &Batch,
        has_ahead: bool,
        is_full: bool,
    ) -> Admission {
        if has_ahead {
            return Admission::Later;
        }
        if !replica.in_flight.is_empty() {
            // In-flight entries usually use far less than their estimate, and may free more than
            // they add.
            return Admission::Waits;
        }
        let (store, stage) = (engine.store(), batch.demand_of_stage());
        let before = replica.in_flight.demand().and(store.demand_of_snapshots()).and(stage);
        let (writes, free_space, estimate) =
            (batch.logged(), store.free_space(), capacity::estimate(engine, batch));
        let demand = estimate.demand(store);
        if !is_full && free_space.fits(&before.and(demand), SpaceReserve::Deletes) {
            self.space_wait.reset();
            return Admission::Fits(demand.and(stage));
        }
        let is_loose = demand != capacity::required(&estimate, store) && !is_full;
        let is_tried = is_loose && !batch.has_deliveries() && can_speculate(operations(&writes));
        if is_tried && free_space.fits(&before, SpaceReserve::Deletes) {
            return Admission::NeedsSpeculation;
        }
        let mut weighed = capacity::check_space(engine, &writes, &free_space, before, is_full);
        if weighed.denied.is_empty() {
            self.space_wait.reset();
            return Admission::Fits(weighed.demand.and(stage));
        }
        if is_tried {
            // Ask only for enough space to start speculative execution, since the estimate may be
            // far too high.
            weighed.wanted = Some(before);
        }
        let Some(wanted) = weighed.wanted else {
            return Admission::Denied(weighed.denied, weighed.demand);
        };
        if self.is_worth_waiting(replica, engine, wanted) {
            return Admission::Waits;
        }
        match self.evict_for_space(
            replica,
            engine,
            free_space.shortfall_bytes(&wanted, SpaceReserve::Deletes),
        ) {
            Some((evicting, projected)) => Admission::Evicts(evicting, projected),
            None => Admission::Denied(weighed.denied, weighed.demand),
        }
    }

    /// Returns a batch that evicts keys to free `short_bytes`, or `None` if eviction would not
    /// help. Nothing may be in flight.
    pub(super) fn evict_for_space(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        short_bytes: u64,
    ) -> Option<(Arc<Submission>, ProjectedUsage)> {
        let draw = (self.now_ms, self.seeds.next_seed());
        let victims = eviction::choose_for_space(engine, replica.eviction(), draw, short_bytes);
        if victims.is_empty() {
            return None;
        }
        let evicted =
            eviction::evict(engine, victims, replica.in_flight.demand(), SpaceReserve::Snapshots);
        evicted.inspect(|_| self.space_wait.reset()).ok()
    }
}

/// Returns the largest estimate that a prepare step reserves without measuring its part. Estimates
/// can be far too high, and a reservation rejects other writes or evicts keys.
fn unmeasured_bytes_max(batch: &Batch) -> u64 {
    2 * batch.write_bytes() as u64 + (64 << 10)
}

/// Precedes each prepare step of an entry with the amount that it must reserve for its commit.
/// Returns the number of operations added.
pub(super) fn add_reservations(replica: &Replica, entry: &mut InFlight) -> u32 {
    if replica.memory().is_none() {
        // The data is unsharded.
        return 0;
    }
    let (spec, mut added) = (CommandId::InternalReserve.spec(), 0);
    // A denial names the operations of the next batch by their positions.
    let is_denial = |first: &Arc<Submission>| {
        first.batch().commands().first().is_some_and(|spec| spec.id == CommandId::InternalDeny)
    };
    for at in (0..entry.submissions.len()).rev() {
        let batch = entry.submissions[at].batch();
        let Some(id) = batch.transaction_step().filter(|_| batch.prepares()).map(|it| it.id) else {
            continue;
        };
        if replica.read().upgraded_version() < Some(spec.engine_version) {
            return 0;
        }
        let growth_bytes = batch.measured_growth_bytes().or_else(|| {
            let estimate = capacity::estimate(&replica.read(), &batch);
            let bytes = estimate
                .added_bytes()
                .min(unmeasured_bytes_max(&batch))
                .max(estimate.requested_bytes);
            // The stored part takes as much as a small one adds.
            Some(bytes).filter(|bytes| *bytes > batch.write_bytes() as u64 + UNRESERVED_BYTES_MAX)
        });
        drop(batch);
        let Some(bytes) = growth_bytes.filter(|_| at != 1 || !is_denial(&entry.submissions[0]))
        else {
            continue;
        };
        let submission = Submission::new();
        submission.batch().push_encoded(spec, |out| encode_reserve(out, id, bytes));
        entry.submissions.insert(at, submission);
        entry.engine_version = entry.engine_version.max(spec.engine_version);
        added += 1;
    }
    added
}

/// Checks whether a batch may exceed the margins of its memory limits, given the in-flight entries
/// and the operations `ahead` of it in its entry, which may add `ahead_bytes`.
pub(super) fn check_limit_risk(
    replica: &Replica,
    engine: &Engine,
    batch: &Batch,
    ahead: &ProjectedUsage,
    (ahead_bytes, evicts_afterwards): (u64, bool),
) -> Option<LimitRisk> {
    if !batch.has_transaction() && !engine.forecasts_commands() {
        return None;
    }
    if batch.prepares_scripts() {
        return Some(LimitRisk::NeedsSpeculation);
    }
    // A large transaction's stage is dropped before it executes.
    let pending_freed_bytes = ahead.freed + batch.staged().map_or(0, |staged| staged.len_bytes);
    let (known, pending_added_bytes, demand_bytes) =
        (batch.estimate(), ahead_bytes, ahead.demand.bytes);
    let mut outlook = ForecastContext {
        known,
        pending_added_bytes,
        demand_bytes,
        pending_freed_bytes,
        evicts_afterwards,
    };
    for InFlight { projected, may_take_long, .. } in replica.in_flight.lock().iter() {
        let wide_bytes = if *may_take_long { projected.demand.bytes } else { 0 };
        outlook.pending_added_bytes =
            outlook.pending_added_bytes.saturating_add(projected.need.max(wide_bytes));
        outlook.demand_bytes = outlook.demand_bytes.saturating_add(projected.demand.bytes);
        outlook.pending_freed_bytes += projected.freed;
    }
    let ops = operations(batch.writes());
    match engine.forecast(ops.clone(), &outlook) {
        Forecast::Fits
            if batch.prepares()
                && capacity::estimate(engine, batch).added_bytes()
                    > unmeasured_bytes_max(batch) =>
        {
            can_speculate(ops).then_some(LimitRisk::NeedsSpeculation)
        }
        Forecast::Fits => None,
        _ if can_speculate(ops) => Some(LimitRisk::NeedsSpeculation),
        Forecast::Unknown if !batch.has_forks() => None,
        Forecast::Unknown | Forecast::Overshoots => Some(LimitRisk::IsFull),
    }
}
