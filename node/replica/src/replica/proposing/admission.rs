//! Decides whether a batch fits, as pure functions of the applied state and of what precedes it.
//!
//! An estimate admits nearly every write. A write whose estimate does not fit is executed
//! speculatively and admitted by its measured usage.

use cairn_engine::{Engine, Forecast, ForecastContext, can_speculate};
use cairn_protocol::op::operations;
use cairn_store::{Demand, SpaceReserve};

use crate::batch::Batch;
use crate::capacity::{self, SpaceCheck};

/// The writes that will be applied before a batch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pending {
    /// Whether any are in flight.
    pub has_in_flight: bool,
    /// Whether any are in the batch's own entry.
    pub has_ahead: bool,
    /// The pool space reserved for them.
    pub demand: Demand,
    /// The live data that they may add, and that their evictions free.
    pub added_bytes: u64,
    pub freed_bytes: u64,
    /// Whether the batch may exceed the memory limit, because keys will be evicted afterward.
    pub evicts_afterwards: bool,
}

/// Whether a batch fits in the pool.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// It needs at most this much space.
    Fits(Demand),
    /// The estimate does not fit but may be far too high, so speculative execution must decide.
    NeedsSpeculation,
    /// It may fit once the earlier batches of its entry are applied.
    NextEntry,
    /// It may fit once the entries in flight are applied.
    Waits,
    /// Some operations do not fit, unless space is freed.
    Lacks(SpaceCheck),
}

/// Whether a batch stays within the margins of its memory limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LimitRisk {
    None,
    /// Speculative execution will decide.
    NeedsSpeculation,
    /// The batch's transactions may need too much memory and cannot be executed speculatively, so
    /// the shard is treated as full.
    IsFull,
}

/// Checks whether a batch fits in the pool. If `is_full`, transactions that add data are denied.
#[inline]
pub(super) fn admit(engine: &Engine, batch: &Batch, pending: &Pending, is_full: bool) -> Admission {
    match capacity::quick_demand(engine, batch, pending.demand).filter(|_| !is_full) {
        Some(demand) => Admission::Fits(demand),
        None => admit_by_estimate(engine, batch, pending, is_full),
    }
}

#[inline(never)]
fn admit_by_estimate(
    engine: &Engine,
    batch: &Batch,
    pending: &Pending,
    is_full: bool,
) -> Admission {
    let (store, estimate) = (engine.store(), capacity::estimate(engine, batch));
    let (demand, stage) = (estimate.demand(store), batch.demand_of_stage());
    let before = pending.demand.and(store.demand_of_snapshots()).and(stage);
    if !is_full && store.fits_free_slabs(&before.and(demand), SpaceReserve::Deletes) {
        return Admission::Fits(demand.and(stage));
    }
    // Pending writes usually use far less than their estimate, and may free more than they add.
    if pending.has_ahead {
        return Admission::NextEntry;
    }
    if pending.has_in_flight {
        return Admission::Waits;
    }
    let (writes, free_space) = (batch.logged(), store.free_space());
    if !is_full && free_space.fits(&before.and(demand), SpaceReserve::Deletes) {
        return Admission::Fits(demand.and(stage));
    }
    let is_loose = demand != capacity::required(&estimate, store) && !is_full;
    let can_measure = is_loose && !batch.has_deliveries() && can_speculate(operations(&writes));
    if can_measure && free_space.fits(&before, SpaceReserve::Deletes) {
        return Admission::NeedsSpeculation;
    }
    let check = capacity::check_space(engine, &writes, &free_space, before, is_full);
    match check.denied.is_empty() {
        true => Admission::Fits(check.demand.and(stage)),
        // The estimate may be far too high, so ask only for the space to start measuring.
        false if can_measure => Admission::Lacks(SpaceCheck { wanted: Some(before), ..check }),
        false => Admission::Lacks(check),
    }
}

/// Returns the largest estimate that a prepare step reserves without measuring its part. Estimates
/// can be far too high, and a reservation rejects other writes or evicts keys.
pub(super) fn unmeasured_bytes_max(batch: &Batch) -> u64 {
    2 * batch.write_bytes() as u64 + (64 << 10)
}

/// Checks whether a batch may exceed the margins of its memory limits.
#[inline]
pub(super) fn limit_risk(engine: &Engine, batch: &Batch, pending: &Pending) -> LimitRisk {
    if !batch.has_transaction() && !engine.forecasts_commands() {
        return LimitRisk::None;
    }
    if batch.prepares_scripts() {
        return LimitRisk::NeedsSpeculation;
    }
    let context = ForecastContext {
        known: batch.estimate(),
        pending_added_bytes: pending.added_bytes,
        demand_bytes: pending.demand.bytes,
        // A large transaction's stage is dropped before it executes.
        pending_freed_bytes: pending.freed_bytes + batch.staged().map_or(0, |it| it.len_bytes),
        evicts_afterwards: pending.evicts_afterwards,
    };
    let ops = operations(batch.writes());
    let needs_measuring = || {
        batch.prepares()
            && capacity::estimate(engine, batch).added_bytes() > unmeasured_bytes_max(batch)
    };
    match engine.forecast(ops.clone(), &context) {
        Forecast::Fits if !needs_measuring() => LimitRisk::None,
        _ if can_speculate(ops) => LimitRisk::NeedsSpeculation,
        Forecast::Fits => LimitRisk::None,
        Forecast::Unknown if !batch.has_forks() => LimitRisk::None,
        Forecast::Unknown | Forecast::Overshoots => LimitRisk::IsFull,
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;
    use cairn_protocol::resp::Argv;

    use super::*;
    use crate::replica::testing::group_and_checkpointer;

    #[test]
    fn a_batch_that_does_not_fit_waits_for_pending_writes_before_it_is_denied() {
        let dir = tempfile::tempdir().expect("a directory");
        let (replica, _checkpointer) = group_and_checkpointer(dir.path());
        let (small, huge) = (Demand::default(), Demand::of_any_size(1 << 30));
        for (demand, has_ahead, has_in_flight, wanted) in [
            (small, false, false, "Fits"),
            (small, true, true, "Fits"),
            (huge, true, true, "NextEntry"),
            (huge, false, true, "Waits"),
            (huge, false, false, "Lacks"),
        ] {
            let (mut batch, words) = (Batch::default(), [&b"SET"[..], b"key", b"value"]);
            let argv = Argv::from(&words);
            batch.push_write(resolve(argv).expect("a command"), 0, argv, false);
            let pending = Pending { demand, has_ahead, has_in_flight, ..Pending::default() };
            let admission = format!("{:?}", admit(&replica.read(), &batch, &pending, false));
            assert!(admission.starts_with(wanted), "{pending:?}: {admission}");
        }
    }
}
