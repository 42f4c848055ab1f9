//! Log replay: at the start of a standalone node, and when a replica rewinds after a failed
//! operation.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::mpsc;

use cairn_config::MIN_MEMORY_BYTES;
use cairn_engine::{
    AbortCause, AbortedOp, ApplyError, Engine, EntryApplier, Fatal, OpPosition, add_lookups_of_ops,
    apply_entry, catch_panic, first_key,
};
use cairn_host::host;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use cairn_protocol::op::{EntryRef as Operations, OpRef, operations};
use cairn_store::log::{Entry, EntryKind, Log, LogError, OwnedEntry};
use cairn_store::{Db, Store, StoreError};

use super::failed_operation_marker::StuckNote;
use super::pool_file::PoolLocation;

/// Bytes of entries read into memory at a time.
const REPLAY_BYTES: usize = 16 << 20;
/// Minimum number of keys for parallel prefaulting.
const WARM_KEYS: usize = 256;
/// Keys that are read from disk together, in a pool that is larger than memory.
const FETCHED_KEYS: usize = 1024;

/// A shard's entries in the node's log.
#[derive(Clone, Copy)]
pub(crate) struct Entries<'l> {
    pub(crate) log: &'l Log,
    pub(crate) shard: ShardId,
}

/// Replay statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct Replayed {
    /// Number of entries replayed.
    pub entries: u64,
    /// Number of operations replayed.
    pub ops: u64,
}

/// Why a replay stopped early.
#[derive(Debug)]
pub enum ReplayError {
    /// The log cannot be read.
    Log(LogError),
    /// The operation at this position, in an entry of this term, cannot be applied.
    At(OpPosition, Term, ApplyError),
}

impl std::fmt::Display for ReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ReplayError::Log(error) => error.fmt(f),
            ReplayError::At(at, _, why) => write!(f, "log entry {}: {why}", at.entry),
        }
    }
}

/// A summary of the log after an entry that cannot be applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lookahead {
    /// Aborted operations, each with the index of its abort record.
    pub(crate) voids: Vec<(AbortedOp, LogIndex)>,
    /// The terms of the entries.
    pub(crate) terms: BTreeSet<Term>,
    /// Whether any entry is a membership change.
    pub(crate) has_members: bool,
}

impl Entries<'_> {
    /// Returns the index after the last entry.
    pub(crate) fn end(self) -> LogIndex {
        self.log.last(self.shard).map_or(LogIndex(0), |last| last.index.next())
    }

    /// Passes the entries of a range to `visit`, in batches.
    fn visit(
        self,
        Range { mut start, end }: Range<LogIndex>,
        mut visit: impl FnMut(&[OwnedEntry]) -> Result<(), ReplayError>,
    ) -> Result<(), ReplayError> {
        while start < end {
            let some =
                self.log.read(self.shard, start..end, REPLAY_BYTES).map_err(ReplayError::Log)?;
            start = some.last().map_or(end, |last| last.index.next());
            visit(&some)?;
        }
        Ok(())
    }

    /// Adds the entries of a range to the summary `ahead`.
    pub(crate) fn look_ahead(
        self,
        range: Range<LogIndex>,
        ahead: &mut Lookahead,
    ) -> Result<(), ReplayError> {
        self.visit(range, |entries| {
            for entry in entries {
                ahead.terms.insert(entry.term);
                ahead.has_members |= entry.kind == EntryKind::Membership;
                let void =
                    AbortedOp::of_entry(&entry.payload).filter(|_| entry.kind == EntryKind::Normal);
                ahead.voids.extend(void.map(|void| (void, entry.index)));
            }
            Ok(())
        })
    }

    /// Applies the entries that the engine lacks: all, or up to the operation at `until`.
    pub(crate) fn replay(
        self,
        engine: &mut Engine,
        until: Option<OpPosition>,
        replayed: &mut Replayed,
    ) -> Result<(), ReplayError> {
        let end = until.map_or_else(|| self.end(), |until| until.entry.next());
        self.visit(engine.store().applied().1.next()..end, |entries| {
            prefault(engine, entries);
            entries.iter().try_for_each(|entry| apply(engine, entry, until, replayed))
        })
    }

    /// Appends an abort record to a standalone node's log, and returns its index.
    fn append_abort(self, void: &AbortedOp) -> Result<LogIndex, String> {
        let last = self.log.last(self.shard).ok_or("the log is empty")?;
        let (shard, term, index) = (self.shard, last.term, last.index.next());
        let (kind, payload) = (EntryKind::Normal, void.entry(0));
        let (tell, told) = mpsc::channel();
        let entry = Entry { shard, term, index, kind, payload: &[&payload], crc: None };
        self.log.append(&[entry], Box::new(move |outcome| drop(tell.send(outcome))));
        let appended = told.recv().map_err(|error| error.to_string())?;
        appended.map(|()| index).map_err(|error| error.to_string())
    }
}

/// Applies one entry: all of it, or up to the operation at `until`.
pub fn apply(
    engine: &mut Engine,
    entry: &OwnedEntry,
    until: Option<OpPosition>,
    replayed: &mut Replayed,
) -> Result<(), ReplayError> {
    let OwnedEntry { term, index, .. } = *entry;
    if entry.kind != EntryKind::Normal {
        engine.finish_entry(term, index, 0);
        replayed.entries += 1;
        return Ok(());
    }
    let at_first = |why| ReplayError::At(OpPosition { entry: index, op: 0 }, term, why);
    let whole = engine.expand_staged(&entry.payload);
    let whole = whole.map_err(|source| at_first(Fatal { command: "_long", source }.into()))?;
    let operations = Operations::decode(whole.as_deref().unwrap_or(&entry.payload));
    let operations = operations.map_err(|damage| at_first(ApplyError::Corrupt(damage)))?;
    let mut applying = EntryApplier::new(term, index, operations.header()).map_err(at_first)?;
    let applied = apply_entry(&mut &mut *engine, &operations, &mut applying, until);
    applied.map_err(|why| ReplayError::At(applying.position(), term, why))?;
    if until.is_none_or(|until| until.entry != index) {
        applying
            .finish(engine)
            .map_err(|why| ReplayError::At(applying.position(), term, why.into()))?;
        replayed.entries += 1;
        replayed.ops += u64::from(applying.position().op);
    }
    Ok(())
}

/// Prefaults the entries' keys on all cores. First-touch page faults, at microseconds each,
/// dominate replay time.
fn prefault(engine: &Engine, entries: &[OwnedEntry]) {
    if engine.store().view().is_paged() {
        let mut lookups = Vec::new();
        let normal = entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
        for entry in normal.flat_map(|entry| Operations::decode(&entry.payload)) {
            add_lookups_of_ops(entry.ops(), &mut lookups);
        }
        return lookups
            .chunks(FETCHED_KEYS)
            .for_each(|some| engine.store().view().fetch(some.iter().cloned()));
    }
    let mut keys: Vec<(Db, &[u8])> = Vec::new();
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal) {
        // Applying the entry reports the error.
        let Ok(operations) = Operations::decode(&entry.payload) else { return };
        for op in operations.ops().flatten().flat_map(parts) {
            keys.extend(first_key(op.command.spec(), op.argv()).map(|key| (Db(op.db), key)));
        }
    }
    if keys.len() < WARM_KEYS {
        return;
    }
    let share = keys.len().div_ceil(host::cores());
    std::thread::scope(|scope| {
        for keys in keys.chunks(share) {
            scope.spawn(move || {
                for (db, key) in keys {
                    let _ = catch_panic(|| engine.store().get(*db, &engine.hash(key)).is_ok());
                }
            });
        }
    });
}

/// Returns a transaction's operations, or else the operation itself.
fn parts<'a>(op: OpRef<'a>) -> impl Iterator<Item = OpRef<'a>> {
    let is_transaction = op.command == CommandId::InternalExec;
    let body = op.argv().get(1).filter(|_| is_transaction).unwrap_or_default();
    operations(body).flatten().chain((!is_transaction).then_some(op))
}

/// Returns the cause for aborting an operation that failed with `fatal`, or `None` if the fault is
/// local to this replica or its storage. `is_replay` means that the operation may have been applied
/// before a restart.
pub(crate) fn abort_cause(fatal: &Fatal, store: &Store, is_replay: bool) -> Option<AbortCause> {
    let is_medium_full = fatal.source.is_out_of_space() || store.storage_full_error().is_some();
    let has_outgrown = store.usage().extents_bytes > store.usage().capacity_bytes;
    let lacks_room = fatal.source.is_out_of_space() || matches!(fatal.source, StoreError::Full);
    match fatal.source {
        StoreError::Panicked(_) => Some(AbortCause::Panic),
        _ if lacks_room && (!is_medium_full || has_outgrown && !is_replay) => {
            Some(AbortCause::NoSpace)
        }
        _ => None,
    }
}

/// Grows the pool so that the next operation has as much space as in an empty pool. An operation
/// that still does not fit can never have been applied or acknowledged. Returns false if this
/// process cannot map that much.
pub(crate) fn widen(store: &mut Store) -> bool {
    let usage = store.usage();
    // For committed entries, a pool may grow to twice its capacity.
    let wanted =
        store.capacity_under(store.limit_bytes().max(MIN_MEMORY_BYTES)) + usage.used_bytes / 2;
    store.set_capacity_bytes(wanted.max(usage.capacity_bytes));
    2 * wanted <= store.capacity_bytes_max()
}

/// Why a standalone node cannot replay its whole log.
pub(crate) enum IncompleteReplay {
    /// The node must not start.
    Refused(String),
    /// The node serves reads only.
    Halted(String),
}

/// Replays a standalone node's whole log. A failing operation may have been acknowledged, so it is
/// aborted only if it can never have fit in the pool, or if an operator accepts the loss.
pub(crate) fn catch_up(
    engine: &mut Engine,
    entries: Entries<'_>,
    location: &dyn PoolLocation,
) -> (Replayed, Option<IncompleteReplay>) {
    let mut widened = None;
    loop {
        let mut replayed = Replayed::default();
        let Err(stopped) = entries.replay(engine, None, &mut replayed) else {
            location.set_stuck(None);
            return (replayed, None);
        };
        if let Err(behind) = get_past(engine, entries, location, &stopped, &mut widened) {
            return (replayed, Some(behind));
        }
    }
}

/// Rewinds the engine to its last epoch, and arranges that the next replay passes the failed
/// operation.
fn get_past(
    engine: &mut Engine,
    entries: Entries<'_>,
    location: &dyn PoolLocation,
    stopped: &ReplayError,
    widened: &mut Option<(OpPosition, bool)>,
) -> Result<(), IncompleteReplay> {
    let refused = |why: &dyn std::fmt::Display| IncompleteReplay::Refused(why.to_string());
    let ReplayError::At(at, term, why @ (ApplyError::Failed(_) | ApplyError::Executed(_))) =
        stopped
    else {
        return Err(refused(stopped));
    };
    let mut ahead = Lookahead::default();
    entries.look_ahead(at.entry..entries.end(), &mut ahead).map_err(|why| refused(&why))?;
    ahead.voids.retain(|(void, _)| !engine.is_aborted(void.at));
    if let (ApplyError::Failed(fatal), true) = (why, ahead.voids.is_empty()) {
        // An entry of a later term proves that this operation was once applied, because a node
        // starts a new term only after applying its entire log.
        let was_applied = ahead.terms.iter().any(|later| later > term);
        if matches!(fatal.source, StoreError::Full) && widened.is_none_or(|(last, _)| last != *at) {
            let has_room = engine.rewind(|engine| {
                let replayed = entries.replay(engine, Some(*at), &mut Replayed::default());
                replayed.is_ok() && widen(engine.store_mut())
            });
            *widened = Some((*at, has_room.map_err(|why| refused(&why))?));
            return engine.rewind(|_| ()).map_err(|why| refused(&why));
        }
        let cause = abort_cause(fatal, engine.store(), true).filter(|cause| {
            *cause == AbortCause::NoSpace && !was_applied && *widened == Some((*at, true))
        });
        let is_loss_accepted =
            location.stuck().is_some_and(|note| note.at == *at && note.is_loss_accepted);
        let cause = cause.or(is_loss_accepted.then_some(AbortCause::Operator));
        let Some(cause) = cause.filter(|_| !engine.is_aborted(*at)) else {
            location.set_stuck(Some(&StuckNote::new(*at, fatal)));
            return Err(match fatal.source.is_out_of_space() {
                // A restart succeeds once space is freed.
                true => {
                    refused(&format_args!("{stopped}; free space there and start the node again"))
                }
                false => IncompleteReplay::Halted(format!(
                    "{stopped}; this shard no longer accepts writes. Start a build that can apply \
                     the entry, or give it up with `cairn repair --accept-loss`"
                )),
            });
        };
        let void = AbortedOp { at: *at, cause, aborts_later_transactions: true };
        tracing::error!("{at} is void, and is skipped from now on: {fatal}");
        ahead.voids.push((void, entries.append_abort(&void).map_err(IncompleteReplay::Refused)?));
    }
    ahead.voids.into_iter().for_each(|(void, logged_at)| engine.register_abort(void, logged_at));
    engine.rewind(|_| ()).map_err(|why| refused(&why))
}
