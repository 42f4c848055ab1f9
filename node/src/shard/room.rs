//! Whether what is about to be proposed will find room in the pool.
//!
//! An operation that runs out of room while it is applied stops its replica: another's pool may be
//! fragmented otherwise, and have room. So whoever proposes looks first. What finds no room waits
//! while the pool is committed and evacuated, has keys evicted where the policy allows, and is denied
//! at last: the entry itself says which of its operations are answered `OOM`, on all replicas alike.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_engine::{
    Engine, begins_anew, demand_at_most, denied_by, encode_deny, is_wide, spare_behind,
};
use cairn_protocol::command::{AnsweredBy, CommandId, Flags};
use cairn_protocol::op::{EntryRef as Entry, OpRef, Ops, operations};
use cairn_store::{Demand, RoomLeft, Spare, Store, Usage, Ways};

use super::batch::{Batch, Submission};

/// Bytes of operations that go into one record.
pub const RECORD_BYTES: usize = 4 << 20;
/// The way to a stage, and the note of what hung below it.
const STAGE_BYTES: u64 = 16 << 10;

/// Times that a batch waits for the pool to be committed and evacuated, when that frees anything.
const ROUNDS: u32 = 3;

/// Bytes that operations walk, copy or remove together, from which on they are held to take long: some
/// 20,000 elements, tens of milliseconds.
pub(crate) const SLOW_BYTES: u64 = 2 << 20;
/// A short operation in that sum.
pub(crate) const SHORT_BYTES: u64 = 100;

/// A bound that is known at a glance is far above what operations take, and is promised until they
/// were applied: it is good enough where so many of them would fit.
const GLANCES: u64 = 8;

/// What became of the operations of a batch that were held against the room there is.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Weighed {
    /// What those may take that find room.
    pub demand: Demand,
    /// Those that find none, by number.
    pub denied: Vec<u32>,
    /// What is wanted of the pool for those of them that could find room some time.
    pub wanted: Option<Demand>,
}

/// The most room that a batch may take, if that is known without a look at the data.
pub(crate) fn at_most(engine: &Engine, batch: &Batch) -> Option<Demand> {
    let (bytes, ops) = (batch.write_bytes() as u64, batch.work().into());
    (!batch.is_wide())
        .then(|| demand_at_most(bytes, ops).and(engine.demand_of_derived_at_most(bytes, ops)))
}

/// The same, if it is known at a glance that there is as much; `before` is promised already.
pub(crate) fn at_a_glance(engine: &Engine, batch: &Batch, before: Demand) -> Option<Demand> {
    let any = with_plenty(engine, at_most(engine, batch)?, before);
    any.or_else(|| of_plain(engine, operations(&batch.logged()), before))
}

/// What operations take that only set or delete keys, if free slabs have that. A full cache lives by this bound.
pub(crate) fn of_plain(engine: &Engine, ops: Ops<'_>, before: Demand) -> Option<Demand> {
    let store = engine.store();
    // A full medium has nothing for the entry that takes more.
    let demand = engine.demand_of_plain(ops).filter(|_| !store.refuses_to_grow())?;
    let room = before.and(demand).and(store.demand_of_snapshots());
    store.has_plenty(&room, Spare::Deletes).then_some(demand)
}

/// Whether the trial that is under way has left the room that must be there behind `ops`, and room for `more`.
pub(crate) fn is_left(engine: &Engine, ops: Ops<'_>, more: Demand) -> bool {
    let (store, more) = (engine.store(), more.and(engine.store().demand_of_snapshots()));
    if store.has_plenty(&more, Spare::Deletes) {
        return true;
    }
    let writes = leaves(ops).filter(|op| op.command.spec().answered_by != AnsweredBy::Read);
    let spare = writes.map(|op| spare_behind(op.command)).max();
    spare.is_none_or(|spare| store.room_left().takes(&more, spare))
}

/// What it takes to stage so many bytes of operations, and to drop the stage. Short ones need none.
pub(crate) fn demand_of_stage(len_bytes: usize, is_staged: bool) -> Demand {
    let to_stage = match (is_staged, len_bytes) {
        (false, ..=RECORD_BYTES) => return Demand::default(),
        (false, bytes) => Demand::of_any_size(bytes as u64 / 4 * 5),
        (true, _) => Demand::default(),
    };
    to_stage.and(Store::demand_of_drop()).and(Demand::of_any_size(STAGE_BYTES))
}

/// The same for operations that take no more than `most` by themselves.
pub(crate) fn with_plenty(engine: &Engine, most: Demand, before: Demand) -> Option<Demand> {
    let most = engine.store().demand_with_kept(most).and(engine.store().demand_at_a_glance());
    let room = before.and(most).and(Demand::of_any_size(most.bytes.saturating_mul(GLANCES - 1)));
    engine.store().has_plenty(&room, Spare::Deletes).then_some(most)
}

/// Holds operations against the room that is left, of which `before` is promised already. Those of a
/// transaction are denied together, and all of them where it `is_full` of content for one: to have done
/// some would be worse than none, and Redis does none.
pub(crate) fn weigh(
    engine: &Engine,
    writes: &[u8],
    room: &RoomLeft,
    before: Demand,
    is_full: bool,
) -> Weighed {
    let (mut weighed, mut ways) = (Weighed::default(), Ways::default());
    // What frees must not be denied for what takes room beside it.
    let frees =
        leaves(operations(writes)).filter(|op| spare_behind(op.command) <= Spare::Snapshots);
    let frees = frees.fold(Demand::default(), |sum, op| sum.and(engine.demand(&op, &mut ways)));
    let all_free = room.takes(&before.and(frees), Spare::Snapshots);
    if all_free {
        weighed.demand = frees;
    } else {
        ways = Ways::default();
    }
    for (number, op) in leaves(operations(writes)).enumerate() {
        let spare = spare_behind(op.command);
        if all_free && spare <= Spare::Snapshots {
            if begins_anew(op.command) {
                ways = Ways::default();
            }
            continue;
        }
        if op.command.spec().answered_by == AnsweredBy::Read {
            continue;
        }
        let demand = engine.demand(&op, &mut ways);
        let sum = weighed.demand.and(demand);
        if room.takes(&before.and(sum), spare) {
            weighed.demand = sum;
            continue;
        }
        weighed.denied.push(u32::try_from(number).unwrap_or(u32::MAX));
        // What it would have copied those behind it copy themselves.
        ways = Ways::default();
        if room.ever_takes(&demand, spare) {
            let wanted = weighed.wanted.unwrap_or(before.and(weighed.demand));
            weighed.wanted = Some(wanted.and(demand));
        }
    }
    deny_whole(writes, &mut weighed.denied, is_full);
    weighed
}

/// Has all operations of a transaction denied of which one is, or that asks for room where it `is_full`.
fn deny_whole(writes: &[u8], denied: &mut Vec<u32>, is_full: bool) {
    let mut end = 0;
    for op in operations(writes).flatten() {
        let start = end;
        if op.command != CommandId::InternalExec {
            end += 1;
            continue;
        }
        let body = || operations(op.argv().get(1).unwrap_or_default()).flatten();
        end += u32::try_from(body().count()).unwrap_or(u32::MAX - start);
        let asks = || body().any(|part| part.command.spec().flags.contains(Flags::DENYOOM));
        let is_hit = denied.iter().any(|number| (start..end).contains(number));
        if is_hit || is_full && asks() {
            denied.retain(|number| !(start..end).contains(number));
            denied.extend(start..end);
        }
    }
    denied.sort_unstable();
}

/// What operations may take at most.
pub(crate) fn demand(engine: &Engine, writes: &[u8]) -> Demand {
    let mut ways = Ways::default();
    leaves(operations(writes))
        .fold(Demand::default(), |sum, op| sum.and(engine.demand(&op, &mut ways)))
}

/// Whether it is known at a glance that an entry finds room, and that it does not take long.
pub(crate) fn is_easy(engine: &Engine, entry: &Entry<'_>, bytes: u64) -> bool {
    let (mut count, mut wide) = (0, false);
    for op in leaves(entry.ops()) {
        count += 1;
        wide |= is_wide(&op);
    }
    let most = demand_at_most(bytes, count).and(engine.demand_of_derived_at_most(bytes, count));
    let most = engine.store().demand_with_kept(most);
    let most = most.and(engine.store().demand_at_a_glance());
    !wide
        && bytes + count * SHORT_BYTES < SLOW_BYTES
        && (engine.store().has_plenty(&most, Spare::Deletes)
            || of_plain(engine, entry.ops(), Demand::default()).is_some())
}

/// Whether an entry's operations together take long.
pub(crate) fn takes_long(engine: &Engine, entry: &Entry<'_>) -> bool {
    let mut effort = 0u64;
    entry.ops().flatten().any(|op| {
        effort = effort.saturating_add(engine.effort(&op));
        effort >= SLOW_BYTES
    })
}

/// Whether an entry finds room in the pool; else what is wanted for it.
pub(crate) fn fit(engine: &Engine, entry: &Entry<'_>) -> Result<(), Demand> {
    let (mut denied, mut ways) = (BTreeSet::new(), Ways::default());
    let mut sum = engine.store().demand_of_snapshots();
    let mut spare = Spare::None;
    for (number, op) in (0u32..).zip(leaves(entry.ops())) {
        denied.extend(denied_by(&op));
        if !denied.contains(&number) {
            sum = sum.and(engine.demand(&op, &mut ways));
            spare = spare.max(spare_behind(op.command));
        }
    }
    // What frees was admitted to the last room of a full disk, and finds no more by waiting.
    let is_last = engine.store().refuses_to_grow();
    let spare = if is_last { spare.min(Spare::AChange) } else { Spare::AChange };
    let store = engine.store();
    let fits = store.has_plenty(&sum, spare) || store.room_left().takes(&sum, spare);
    if fits { Ok(()) } else { Err(sum) }
}

/// The operation that denies those of such numbers in the batch that follows it, in an entry that
/// begins with the two.
pub(crate) fn denying(numbers: &[u32]) -> Arc<Submission> {
    let submission = Submission::new();
    // It is the entry's first.
    let numbers: Vec<u32> = numbers.iter().map(|number| number + 1).collect();
    let spec = CommandId::InternalDeny.spec();
    submission.batch().push_encoded(spec, |out| encode_deny(out, &numbers));
    submission
}

/// The operations, those of transactions one by one.
pub(super) fn leaves(ops: Ops<'_>) -> impl Iterator<Item = OpRef<'_>> {
    ops.flatten().flat_map(|op| {
        let is_transaction = op.command == CommandId::InternalExec;
        let body = op.argv().get(1).filter(|_| is_transaction).unwrap_or_default();
        operations(body).flatten().chain((!is_transaction).then_some(op))
    })
}

/// Whether to wait once more.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    rounds: u32,
    /// How the pool stood when waiting had brought nothing.
    in_vain: Option<[u64; 4]>,
}

impl Patience {
    /// Whether it is worth to wait (once more) for a pool that stands like this.
    pub(crate) fn waits(&mut self, usage: &Usage) -> bool {
        let Usage { used_bytes, live_bytes, dead_bytes, kept_bytes, .. } = *usage;
        let state = [used_bytes, live_bytes, dead_bytes, kept_bytes];
        if self.in_vain == Some(state) {
            return false;
        }
        self.rounds += 1;
        if self.rounds <= ROUNDS {
            return true;
        }
        *self = Patience { rounds: 0, in_vain: Some(state) };
        false
    }

    /// There was room.
    pub(crate) fn renew(&mut self) {
        *self = Patience::default();
    }
}
