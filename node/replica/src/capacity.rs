//! Admission by pool capacity: whether a proposal will fit.
//!
//! An operation that runs out of space during apply forces every replica to rewind, so the leader
//! checks first. A write that does not fit waits for checkpoints and compaction, triggers eviction
//! if the policy allows, and is finally denied. The entry itself lists the operations that fail
//! with `OOM`, so all replicas agree.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_engine::{
    Engine, Estimate, demand_at_most, denied_by, encode_deny, is_amplifying, is_slow_read,
    required_reserve,
};
use cairn_protocol::command::{AnsweredBy, CommandId, Flags};
use cairn_protocol::op::{EntryRef as Entry, OpRef, Ops, operations};
use cairn_store::layout::pool::CHUNK_BYTES;
use cairn_store::{Demand, FreeSpace, SpaceReserve, Store, Usage};

use super::batch::{Batch, Submission};

/// Size limit for the operations in one log record.
pub const RECORD_BYTES: usize = 4 << 20;
/// Size of one staged chunk: a multiple of the pool's chunk size.
pub const STAGE_CHUNK_BYTES: usize = (1_usize << 20).next_multiple_of(CHUNK_BYTES);
/// Space for the tree path to a stage, and the record of its dropped subtree.
const STAGE_BYTES: u64 = 16 << 10;

/// Maximum number of times that a batch waits for a checkpoint and compaction to free space.
const MAX_WAIT_ROUNDS: u32 = 3;

/// Bytes visited, copied or removed at which operations count as slow: about 20,000 elements, or
/// tens of milliseconds.
pub(crate) const SLOW_BYTES: u64 = 2 << 20;
/// If an operation processes at least this many bytes (a few milliseconds of work), readers use a
/// read snapshot while it runs.
const LONG_BYTES: u64 = 512 << 10;
/// The work assumed for a small operation, expressed in bytes processed.
pub(crate) const SHORT_BYTES: u64 = 100;

/// The quick upper bound on a batch's space is used only if this multiple of it is free, because
/// the bound far exceeds real use and stays reserved until the batch is applied.
const QUICK_BOUND_FACTOR: u64 = 8;

/// The result of checking a batch's operations against the free space.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceCheck {
    /// The pool space that the admitted operations need.
    pub demand: Demand,
    /// The indexes of the denied operations.
    pub denied: Vec<u32>,
    /// The space needed to admit those denied operations that could ever fit.
    pub wanted: Option<Demand>,
}

/// Returns a quick upper bound on a batch's pool space, derived from its size, if that much fits.
/// `before` is the space already reserved.
pub(crate) fn quick_demand(engine: &Engine, batch: &Batch, before: Demand) -> Option<Demand> {
    let most = demand_at_most(batch.write_bytes() as u64, batch.work().into());
    demand_if_ample(engine, most, before).filter(|_| !batch.is_wide() && !engine.has_derived())
}

/// Estimates the pool space that a batch needs, including its deliveries to blocked clients.
pub(crate) fn estimate(engine: &Engine, batch: &Batch) -> Estimate {
    batch.estimate().unwrap_or_else(|| engine.estimate(operations(&batch.logged())))
}

/// Returns the space that must be free to admit a write without speculative execution. This is the
/// low estimate, since the pool can grow if more is needed, or the full estimate if the device is
/// full.
pub(crate) fn required(estimate: &Estimate, store: &Store) -> Demand {
    if store.is_storage_full() { estimate.demand(store) } else { estimate.min_demand(store) }
}

/// Whether `demand` fits in the pool, leaving `spare`.
pub fn has_space(store: &Store, demand: &Demand, spare: SpaceReserve) -> bool {
    store.fits_free_slabs(demand, spare) || store.free_space().fits(demand, spare)
}

/// Whether the current speculative execution left the headroom that `ops` require, plus `more`.
pub(crate) fn has_headroom_left(engine: &Engine, ops: Ops<'_>, more: Demand) -> bool {
    let (store, more) = (engine.store(), more.and(engine.store().demand_of_snapshots()));
    if engine.speculation_may_exceed() && store.can_exceed() {
        // A pool grows to at most twice its limit, and a follower's pool may need more space than
        // this one.
        return store.usage().used_bytes + more.bytes <= store.usage().capacity_bytes / 8 * 15;
    }
    if store.fits_free_slabs(&more, SpaceReserve::Deletes) {
        return true;
    }
    let writes =
        leaf_operations(ops).filter(|op| op.command.spec().answered_by != AnsweredBy::Read);
    let spare = writes.map(|op| required_reserve(op.command)).max();
    spare.is_none_or(|spare| store.free_space().fits(&more, spare))
}

/// Returns the space to stage `len_bytes` of operations and drop the stage; none for small ones.
pub(crate) fn demand_of_stage(len_bytes: usize, is_staged: bool) -> Demand {
    let to_stage = match (is_staged, len_bytes) {
        (false, ..=RECORD_BYTES) => return Demand::default(),
        (false, bytes) => Demand::of_any_size(bytes as u64 / 4 * 5),
        (true, _) => Demand::default(),
    };
    to_stage.and(Store::demand_of_drop()).and(Demand::of_any_size(STAGE_BYTES))
}

/// Returns the space to reserve for operations that need at most `most`, or `None` unless the pool
/// has several times that much free.
pub(crate) fn demand_if_ample(engine: &Engine, most: Demand, before: Demand) -> Option<Demand> {
    let most =
        engine.store().demand_with_dead_lists(most).and(engine.store().snapshot_demand_bound());
    let free_space = before
        .and(most)
        .and(Demand::of_any_size(most.bytes.saturating_mul(QUICK_BOUND_FACTOR - 1)));
    engine.store().fits_free_slabs(&free_space, SpaceReserve::Deletes).then_some(most)
}

/// Checks each operation's [required space](required) against the free space, of which `before` is
/// reserved. A transaction is denied as a whole, as in Redis: if any part is, or if it may add data
/// while the shard `is_full`.
pub(crate) fn check_space(
    engine: &Engine,
    writes: &[u8],
    free_space: &FreeSpace,
    before: Demand,
    is_full: bool,
) -> SpaceCheck {
    let (mut weighed, mut admitted, mut all) =
        (SpaceCheck::default(), Estimate::default(), Estimate::default());
    let required = |estimate: &Estimate| required(estimate, engine.store());
    // Admit freeing operations first, so that allocating ones cannot crowd them out.
    for frees in [true, false] {
        for (number, op) in (0u32..).zip(leaf_operations(operations(writes))) {
            let is_read = op.command.spec().answered_by == AnsweredBy::Read;
            let is_receipt =
                is_read && op.dedup_id().is_some() || op.command == CommandId::InternalRecall;
            let spare =
                if is_receipt { SpaceReserve::OneChange } else { required_reserve(op.command) };
            if (spare <= SpaceReserve::Snapshots) != frees || is_read && !is_receipt {
                continue;
            }
            let mut sum = admitted;
            sum.add(engine, &op);
            if free_space.fits(&before.and(required(&sum)), spare) {
                admitted = sum;
                continue;
            }
            weighed.denied.push(number);
            if free_space.fits_empty_pool(&required(&sum), spare) {
                all = if weighed.wanted.is_some() { all } else { admitted };
                all.add(engine, &op);
                weighed.wanted = Some(before.and(required(&all)));
            }
        }
    }
    weighed.demand = required(&admitted);
    deny_transactions(writes, &mut weighed.denied, is_full);
    weighed
}

/// Extends `denied` to each whole transaction that has a denied part, or may add data while
/// `is_full`.
fn deny_transactions(writes: &[u8], denied: &mut Vec<u32>, is_full: bool) {
    let mut end = 0;
    for op in operations(writes).flatten() {
        let start = end;
        if op.command != CommandId::InternalExec {
            end += 1;
            continue;
        }
        let count = operations(op.argv().get(1).unwrap_or_default()).flatten().count();
        end += u32::try_from(count).unwrap_or(u32::MAX - start);
        let is_hit = denied.iter().any(|number| (start..end).contains(number));
        if is_hit || is_full && may_add(&op) {
            denied.retain(|number| !(start..end).contains(number));
            denied.extend(start..end);
        }
    }
    denied.sort_unstable();
}

/// Whether a command, or any command in a transaction, may add data.
pub fn may_add(op: &OpRef<'_>) -> bool {
    match op.argv().get(1).filter(|_| op.command == CommandId::InternalExec) {
        Some(body) => operations(body).flatten().any(|part| may_add(&part)),
        None => op.command.spec().flags.contains(Flags::DENYOOM),
    }
}

/// Whether a batch imports keys from another shard.
pub(crate) fn is_import(batch: &Batch) -> bool {
    batch.commands().first().is_some_and(|spec| spec.id == CommandId::InternalUnits)
}

/// Whether a batch has commands that add data to the node's memory. Scripts are not counted.
pub(crate) fn needs_memory(batch: &Batch) -> bool {
    let adds = |op: OpRef<'_>| op.command == CommandId::InternalStage || may_add(&op);
    !is_import(batch) && operations(batch.writes()).flatten().any(adds)
}

/// Whether a cheap check shows that an entry applies quickly.
pub(crate) fn is_quick(engine: &Engine, entry: &Entry<'_>, bytes: u64) -> bool {
    let count = leaf_operations(entry.ops()).try_fold(0, |count, op| {
        (!is_amplifying(&op) && !is_slow_read(op.command.spec())).then_some(count + 1)
    });
    count.is_some_and(|count| bytes + count * SHORT_BYTES < SLOW_BYTES) && !engine.has_derived()
}

/// Whether an entry is expected to be slow to apply.
pub(crate) fn takes_long(engine: &Engine, entry: &Entry<'_>) -> bool {
    let mut effort = 0u64;
    entry.ops().flatten().any(|op| {
        effort = effort.saturating_add(engine.effort(&op));
        effort >= SLOW_BYTES
    })
}

/// Whether a single operation is certain to hold the engine for long.
pub(crate) fn has_long_write(engine: &Engine, entry: &Entry<'_>) -> bool {
    // Internal operations come in small steps, but an indexing step covers a whole document.
    let is_clients = |op: &OpRef<'_>| match op.command {
        CommandId::InternalExec => true,
        CommandId::InternalIndex => cairn_protocol::database::tenant(op.db).is_some(),
        command => !command.spec().is_internal(),
    };
    entry.ops().flatten().filter(is_clients).any(|op| engine.min_effort(&op) >= LONG_BYTES)
}

/// Whether an entry for a paged pool may read much that was not prefetched.
pub(crate) fn may_wait_for_disk(engine: &Engine, entry: &Entry<'_>) -> bool {
    /// About a millisecond of reading.
    const COLD_BYTES: u64 = 64 << 10;
    leaf_operations(entry.ops()).any(|op| {
        matches!(op.command, CommandId::InternalUnits | CommandId::InternalIndex)
            || engine.traversed_bytes(&op) >= COLD_BYTES
    })
}

/// Checks that an entry fits in the pool; otherwise returns the space that it needs.
pub(crate) fn fit(engine: &Engine, entry: &Entry<'_>) -> Result<(), Demand> {
    let (store, said) = (engine.store(), u64::from(entry.header().space_kib) << 10);
    let (mut sum, mut spare) = (Demand::of_nodes(said), SpaceReserve::OneChange);
    if said == 0 || store.is_storage_full() {
        let (mut denied, mut estimate, mut needed) =
            (BTreeSet::new(), Estimate::default(), SpaceReserve::None);
        for (number, op) in (0u32..).zip(leaf_operations(entry.ops())) {
            denied.extend(denied_by(&op));
            if !denied.contains(&number) {
                estimate.add(engine, &op);
                needed = needed.max(required_reserve(op.command));
            }
        }
        sum = required(&estimate, store);
        // A freeing operation may use the last reserve of a full disk; waiting would gain it
        // nothing.
        spare = if store.is_storage_full() { needed.min(spare) } else { spare };
    }
    let sum = sum.and(store.demand_of_snapshots());
    if has_space(store, &sum, spare) || store.fits_margin(sum.bytes) { Ok(()) } else { Err(sum) }
}

/// Builds an operation that makes the next batch's operations at the indexes `numbers` fail with
/// OOM. It must be first in the entry, directly followed by that batch.
pub(crate) fn denying(numbers: &[u32]) -> Arc<Submission> {
    let submission = Submission::new();
    // The deny operation itself has index 0.
    let numbers: Vec<u32> = numbers.iter().map(|number| number + 1).collect();
    let spec = CommandId::InternalDeny.spec();
    submission.batch().push_encoded(spec, |out| encode_deny(out, &numbers));
    submission
}

/// Iterates over operations, flattening transactions.
pub(super) fn leaf_operations(ops: Ops<'_>) -> impl Iterator<Item = OpRef<'_>> {
    ops.flatten().flat_map(|op| {
        let is_transaction = op.command == CommandId::InternalExec;
        let body = op.argv().get(1).filter(|_| is_transaction).unwrap_or_default();
        operations(body).flatten().chain((!is_transaction).then_some(op))
    })
}

/// Limits how often a batch waits for free space.
#[derive(Debug, Default)]
pub(crate) struct SpaceWait {
    rounds: u32,
    /// The pool's usage when waiting last proved futile.
    futile_at: Option<[u64; 4]>,
}

impl SpaceWait {
    /// Whether another wait is worthwhile at this usage.
    pub(crate) fn should_wait(&mut self, usage: &Usage) -> bool {
        let Usage { used_bytes, live_bytes, dead_bytes, kept_bytes, .. } = *usage;
        let state = [used_bytes, live_bytes, dead_bytes, kept_bytes];
        if self.futile_at == Some(state) {
            return false;
        }
        self.rounds += 1;
        if self.rounds <= MAX_WAIT_ROUNDS {
            return true;
        }
        *self = SpaceWait { rounds: 0, futile_at: Some(state) };
        false
    }

    /// Resets the state after a batch fit.
    pub(crate) fn reset(&mut self) {
        *self = SpaceWait::default();
    }
}
