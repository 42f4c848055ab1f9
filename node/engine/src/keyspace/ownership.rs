//! Unit ownership. A unit, either a hash slot or whole databases, migrates between shards as one.
//!
//! Ownership is replicated state and is checked when each operation is applied. So at most one
//! shard executes operations on a key at any time, even if callers have stale routes.
//!
//! A migrating unit is first *awaited* at the target, and filled by transactions tagged with the
//! attempt number ([`encode_put`]). The source then marks it *given*, after which no shard serves
//! it. The remaining changes are copied, and the target *takes* it. The source may restart with a
//! new attempt at any time; late writes from earlier attempts are rejected.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec, databases};
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::{SLOTS, hash_tag, slot_of};
use cairn_protocol::slot_map::{ShardedDatabases, Unit, UnitRange};
use cairn_store::{Db, Record, Store, StoreError, View, cursor_at};

use crate::keyspace::locks::{LockName, Locks};
use crate::keyspace::system_records::UNITS;
use crate::keyspace::transaction_records::read_locks;

/// Encoded size of a range: first unit, last unit, series and state in one byte, and the state's
/// argument.
const RUN_BYTES: usize = 13;

/// A unit's ownership state on this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitState {
    /// Not owned.
    Unowned,
    /// Owned.
    Owned,
    /// Handed over to the given shard, which may not have taken it yet.
    Transferred(ShardId),
    /// Being imported, in the given attempt.
    Importing(u64),
    /// Owned, but clients are blocked during an atomic cluster-wide operation.
    Paused,
}

impl UnitState {
    fn to_parts(self) -> (u8, u64) {
        match self {
            UnitState::Unowned => (0, 0),
            UnitState::Owned => (1, 0),
            UnitState::Transferred(shard) => (2, shard.0.into()),
            UnitState::Importing(attempt) => (3, attempt),
            UnitState::Paused => (4, 0),
        }
    }

    fn from_parts(kind: u8, number: u64) -> Option<UnitState> {
        match kind {
            0 => Some(UnitState::Unowned),
            1 => Some(UnitState::Owned),
            2 => Some(UnitState::Transferred(ShardId(number.try_into().ok()?))),
            3 => Some(UnitState::Importing(number)),
            4 => Some(UnitState::Paused),
            _ => None,
        }
    }

    /// Whether the shard may store keys of the unit that clients must not see.
    pub(crate) fn is_hidden(self) -> bool {
        matches!(self, UnitState::Transferred(_) | UnitState::Importing(_))
    }
}

/// The keys that a shard serves: those of the units that it owns, unless they are locked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Units {
    /// Sorted ranges covering every unit; empty if all are owned.
    runs: Vec<(UnitRange, UnitState)>,
    /// The databases whose slots `runs` covers.
    sharded: ShardedDatabases,
    pub(crate) locks: Locks,
}

/// Ownership of all units.
pub(crate) static ALL: Units =
    Units { runs: Vec::new(), sharded: ShardedDatabases::from_bits(0), locks: Locks::NONE };

impl Units {
    fn of_all(state: UnitState) -> Units {
        Units::from_runs([(UnitRange::ALL, state)])
    }

    /// Like [`Self::read`], with the locks. If those are corrupt, no key is served.
    pub(crate) fn read_with_locks(view: &View<'_>, unknown: UnitState) -> Units {
        let units = Units::read(view, unknown);
        match read_locks(view, units.sharded) {
            Ok(locks) => Units { locks, ..units },
            Err(_) if units.owns_all() => units,
            Err(_) => Units::of_all(UnitState::Unowned),
        }
    }

    /// Loads the stored ownership, defaulting all units to `unknown`.
    pub(crate) fn read(view: &View<'_>, unknown: UnitState) -> Units {
        let unread = || Units::of_all(unknown);
        // If the record is corrupt, serve nothing. The scrubber reports it.
        let Ok(found) = view.get(Db::STAGE, &view.key(UNITS)) else {
            return Units::of_all(UnitState::Unowned);
        };
        let Some(record) = found else { return unread() };
        let bytes = record.value().to_vec().unwrap_or_default();
        let runs = bytes.chunks(RUN_BYTES).map(|bytes| {
            let (first, rest) = bytes.split_first_chunk()?;
            let (last, rest) = rest.split_first_chunk()?;
            let (kind, number) = rest.split_first()?;
            let run = UnitRange::in_series(
                kind >> 4,
                u16::from_le_bytes(*first),
                u16::from_le_bytes(*last),
            )?;
            let number = u64::from_le_bytes(number.try_into().ok()?);
            Some((run, UnitState::from_parts(kind & 0xf, number)?))
        });
        let runs: Option<Vec<_>> = runs.collect();
        runs.map_or_else(|| Units::of_all(UnitState::Unowned), Units::from_runs)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (run, state) in self.runs() {
            let (kind, number) = state.to_parts();
            bytes.extend_from_slice(&run.first.get().to_le_bytes());
            bytes.extend_from_slice(&run.last.get().to_le_bytes());
            bytes.push(run.first.series() << 4 | kind);
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Whether all units are owned.
    #[inline]
    pub fn owns_all(&self) -> bool {
        self.runs.is_empty()
    }

    /// Whether clients are blocked for an atomic cluster-wide operation.
    pub fn is_paused(&self) -> bool {
        self.runs.iter().any(|(_, state)| *state == UnitState::Paused)
    }

    /// Whether all units are owned, and no key is locked.
    #[inline]
    pub(crate) fn serves_all(&self) -> bool {
        self.owns_all() && self.locks.is_empty()
    }

    /// Returns the locks of cross-shard transactions.
    #[inline]
    pub fn locks(&self) -> &Locks {
        &self.locks
    }

    #[inline]
    pub(crate) fn is_key_locked(&self, db: Db, key: &[u8]) -> bool {
        !self.locks.is_empty()
            && self.locks.holder(LockName::of_key(self.sharded, db, key)).is_some()
    }

    #[inline]
    pub(crate) fn is_record_locked(&self, db: Db, record: &Record<'_>) -> bool {
        !self.locks.is_empty() && record.key().is_ok_and(|key| self.is_key_locked(db, &key))
    }

    /// Whether any units are being imported.
    pub fn is_importing(&self) -> bool {
        self.runs.iter().any(|(_, state)| matches!(state, UnitState::Importing(_)))
    }

    /// Returns a copy with all owned units paused or resumed.
    pub(crate) fn with_paused(&self, is_paused: bool) -> Units {
        let (from, to) = match is_paused {
            true => (UnitState::Owned, UnitState::Paused),
            false => (UnitState::Paused, UnitState::Owned),
        };
        let change = |(run, state)| (run, if state == from { to } else { state });
        Units::from_runs(self.runs().map(change))
    }

    /// Returns the databases that this shard knows to be divided by slot.
    #[inline]
    pub fn sharded(&self) -> ShardedDatabases {
        self.sharded
    }

    /// Returns a copy in which `databases` are sharded too. The owner of a whole database gets all
    /// its slots.
    #[must_use]
    pub fn with_sharded(&self, databases: ShardedDatabases) -> Units {
        let new = databases.others().filter(|db| !self.sharded.contains(*db));
        new.fold(self.clone(), |units, db| {
            let state = Some(self.of(Unit::of_family(db))).filter(|state| !state.is_hidden());
            units.with(databases.units_of(db), state.unwrap_or(UnitState::Unowned))
        })
    }

    /// Returns sorted ranges covering every unit.
    pub fn runs(&self) -> impl Iterator<Item = (UnitRange, UnitState)> {
        let all = self.owns_all().then_some((UnitRange::ALL, UnitState::Owned));
        self.runs.iter().copied().chain(all)
    }

    /// Returns a unit's state.
    pub fn of(&self, unit: Unit) -> UnitState {
        let at = self.runs.partition_point(|(run, _)| run.last < unit);
        match self.runs.get(at) {
            Some((run, state)) if run.first <= unit => *state,
            None if self.owns_all() => UnitState::Owned,
            _ => UnitState::Unowned,
        }
    }

    /// Returns the state of a key's unit.
    pub(crate) fn of_key(&self, db: Db, key: &[u8]) -> UnitState {
        self.of(self.sharded.unit_of(db.0, key))
    }

    /// Returns the first unowned slot at or after `slot`, if `db` is sharded and has one.
    pub(crate) fn next_gap(&self, db: Db, slot: u16) -> Option<u16> {
        let slots = self.sharded.contains(db.0).then(|| self.sharded.units_of(db.0))?;
        let gaps = self.runs.iter().filter(|(_, state)| *state != UnitState::Owned);
        let mut gaps = gaps.filter_map(|(run, _)| run.intersection(slots));
        gaps.find(|gap| gap.last.get() >= slot).map(|gap| gap.first.get().max(slot))
    }

    /// Whether clients may see a locally stored key.
    #[inline]
    pub(crate) fn is_key_visible(&self, db: Db, record: &Record<'_>) -> cairn_store::Result<bool> {
        if self.owns_all() || db == Db::STAGE {
            return Ok(true);
        }
        Ok(matches!(self.of_key(db, &record.key()?), UnitState::Owned | UnitState::Paused))
    }

    /// Whether a stored key and its fields must not expire yet, because it is locked or an import
    /// may still patch it. The source shard may also have extended their TTLs.
    #[inline]
    pub(crate) fn defers_expiry(&self, store: &Store, db: Db, record: &Record<'_>) -> bool {
        let is_imported = |key: &[u8]| matches!(self.of_key(db, key), UnitState::Importing(_));
        self.is_record_locked(db, record)
            || !self.owns_all()
                && db != Db::STAGE
                && record.is_patchable()
                && store.supports(Rule::ValuePatches)
                && record.key().is_ok_and(|key| is_imported(&key))
    }

    /// Whether clients may see a database that is stored whole on one shard.
    pub fn is_family_visible(&self, db: Db) -> bool {
        matches!(self.of(Unit::of_family(db.0)), UnitState::Owned | UnitState::Paused)
    }

    /// Whether the shard may store keys that clients must not see.
    pub fn hides_keys(&self) -> bool {
        self.runs.iter().any(|(_, state)| state.is_hidden())
    }

    /// Counts a database's locally stored keys that clients must not see.
    pub(crate) fn hidden_keys(&self, view: &View<'_>, db: Db) -> u64 {
        let hidden = self.runs.iter().filter(|(_, state)| state.is_hidden());
        let units = hidden.flat_map(|(run, _)| run.units()).filter(|unit| unit.db() == db.0);
        let slots = units.filter(|unit| self.sharded.has_keys(*unit)).flat_map(Unit::slots);
        slots.map(|slot| view.slot_len(db, slot).unwrap_or(0)).sum()
    }

    /// Returns a copy with `run` set to `state`.
    pub(crate) fn with(&self, run: UnitRange, state: UnitState) -> Units {
        let before = self.runs().filter_map(|(old, had)| Some((old.before(run.first)?, had)));
        let after = self.runs().filter_map(|(old, had)| Some((old.after(run.last)?, had)));
        Units::from_runs(before.chain([(run, state)]).chain(after))
    }

    /// Collects sorted ranges, merging adjacent ones with the same state.
    fn from_runs(sorted: impl IntoIterator<Item = (UnitRange, UnitState)>) -> Units {
        let mut runs: Vec<(UnitRange, UnitState)> = Vec::new();
        for (run, state) in sorted {
            match runs.last_mut() {
                Some((last, before))
                    if *before == state && last.last.series() == run.first.series() =>
                {
                    last.last = run.last;
                }
                _ => runs.push((run, state)),
            }
        }
        let sharded = runs.iter().map(|(run, _)| run.first.series().into()).collect();
        match &runs[..] {
            [(UnitRange::ALL, UnitState::Owned)] => Units::default(),
            _ => Units { runs, sharded, locks: Locks::NONE },
        }
    }
}

/// An ownership transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitsChange {
    /// Starts the given import attempt and drops leftover keys. Replies 0, or 1 if the units are
    /// already owned.
    BeginImport(u64),
    /// Marks the rest of the transaction as an import for the given attempt.
    Import(u64),
    /// Completes the import and takes ownership. Replies 1.
    FinishImport(u64),
    /// Hands the units to the given shard and stops changing them here. Replies with their count.
    Transfer(ShardId),
    /// Drops the local keys once the target owns the units.
    Clear,
    /// Pauses all owned units, blocking clients. Replies 1.
    Pause,
    /// Resumes the units. Replies 1, or 0 if they were not paused.
    Resume,
    /// Adds the slot units of these databases, unless they exist. Replies 1. A shard must learn of
    /// a sharded database before it imports any unit of it.
    ShardDatabases(ShardedDatabases),
    /// Changes nothing. Replies 1 if the database [can be sharded](is_shardable), else 0.
    CheckShardable(u64),
}

impl UnitsChange {
    fn to_parts(self) -> (u8, u64) {
        match self {
            UnitsChange::BeginImport(attempt) => (1, attempt),
            UnitsChange::Import(attempt) => (2, attempt),
            UnitsChange::FinishImport(attempt) => (3, attempt),
            UnitsChange::Transfer(shard) => (4, shard.0.into()),
            UnitsChange::Clear => (5, 0),
            UnitsChange::Pause => (6, 0),
            UnitsChange::Resume => (7, 0),
            UnitsChange::ShardDatabases(databases) => (8, databases.bits().into()),
            UnitsChange::CheckShardable(db) => (9, db),
        }
    }

    /// Whether an operation is a transition that must wait until no part is prepared.
    pub fn needs_all_locks(op: &OpRef<'_>) -> bool {
        op.command == CommandId::InternalUnits
            && matches!(
                UnitsChange::read(op.argv()),
                Some((UnitsChange::Transfer(_) | UnitsChange::Pause, _))
            )
    }

    /// Decodes a transition and its unit range.
    pub(crate) fn read(argv: Argv<'_>) -> Option<(UnitsChange, UnitRange)> {
        let (kind, number) = argv.get(2)?.split_first()?;
        let number = u64::from_le_bytes(number.try_into().ok()?);
        let change = match kind {
            1 => UnitsChange::BeginImport(number),
            2 => UnitsChange::Import(number),
            3 => UnitsChange::FinishImport(number),
            4 => UnitsChange::Transfer(ShardId(number.try_into().ok()?)),
            5 => UnitsChange::Clear,
            6 => UnitsChange::Pause,
            7 => UnitsChange::Resume,
            8 => UnitsChange::ShardDatabases(ShardedDatabases::from_bits(number.try_into().ok()?)),
            9 if number < Db::CLASSIC => UnitsChange::CheckShardable(number),
            _ => return None,
        };
        let (first, last) = argv.get(3)?.split_first_chunk()?;
        let last = decode_unit(last)?;
        Some((change, UnitRange::in_series(last.series(), u16::from_le_bytes(*first), last.get())?))
    }
}

/// Encodes a unit as its number, followed by its series unless that is 0.
pub(crate) fn encode_unit(unit: Unit) -> Vec<u8> {
    let series = Some(unit.series()).filter(|series| *series > 0);
    unit.get().to_le_bytes().into_iter().chain(series).collect()
}

pub(crate) fn decode_unit(bytes: &[u8]) -> Option<Unit> {
    match *bytes {
        [low, high] => Unit::new(u16::from_le_bytes([low, high])),
        [low, high, series] => Unit::in_series(series, u16::from_le_bytes([low, high])),
        _ => None,
    }
}

/// Whether a database is free of snapshots, branches and rules, which need all its keys on one
/// shard.
///
/// # Errors
/// [`StoreError::Corrupt`] if the database table is corrupt.
pub fn is_shardable(view: &View<'_>, db: Db) -> Result<bool, StoreError> {
    let family = view.family(db)?;
    Ok(family.iter().all(|(member, info)| *member == db && info.rules == Default::default()))
}

/// Appends the operation for an ownership transition. `deadlines` is the number of keys with a TTL
/// that it drops, on which its running time depends.
pub fn encode_units(out: &mut Vec<u8>, change: UnitsChange, run: UnitRange, deadlines: u64) {
    let (kind, number) = change.to_parts();
    let change = [&[kind][..], &number.to_le_bytes()].concat();
    let run = [&run.first.get().to_le_bytes()[..], &encode_unit(run.last)].concat();
    let argv = [&b"_units"[..], &deadlines.to_le_bytes(), &change, &run];
    encode_op(out, CommandId::InternalUnits, 0, Argv::from(&argv));
}

/// Appends the first operation of an import transaction.
pub fn encode_put(out: &mut Vec<u8>, attempt: u64, run: UnitRange) {
    encode_units(out, UnitsChange::Import(attempt), run, 0);
}

/// Returns an error if a command cannot run on sharded data, because it would change another
/// database or access keys by pattern.
pub fn cross_shard_error(
    sharded: ShardedDatabases,
    spec: &Spec,
    db: u64,
    argv: Argv<'_>,
) -> Option<WireError> {
    let unit = |db| (!sharded.contains(db)).then(|| Unit::of_family(db));
    let is_sharded = sharded.contains(db);
    let is_apart = |(_, other)| other != db && (unit(db).is_none() || unit(other) != unit(db));
    let reason: &str = match spec.id {
        CommandId::Sort | CommandId::SortRo if is_sharded => return check_sort_patterns(argv),
        CommandId::Select | CommandId::In => return None,
        // Snapshots that predate sharding can still be read and dropped.
        CommandId::DbSnapshots | CommandId::DbNumber | CommandId::DbDrop | CommandId::DbList => {
            return None;
        }
        _ if is_sharded && spec.parent == Some(CommandId::Db) => {
            &format!("database {db} spans all shards; use another database or a home")
        }
        CommandId::SwapDb if is_sharded => CROSS_DB_REASON,
        _ if databases::numeric_args(spec.id, argv).any(is_apart) => CROSS_DB_REASON,
        _ => return None,
    };
    Some(WireError::Custom(format!(
        "ERR {} is not supported in a sharded cluster: {reason}",
        spec.name.to_ascii_uppercase().replace('|', " ")
    )))
}

const CROSS_DB_REASON: &str = "two databases may be on different shards";

/// Returns the databases with a root block in these units, grouped by family.
///
/// # Errors
/// [`StoreError::Corrupt`] if the database table is corrupt.
pub fn databases_in(view: &View<'_>, run: UnitRange) -> Result<Vec<Db>, StoreError> {
    let mut all = Vec::new();
    view.databases(cursor_at(u64::from(run.first.get()), 0), &mut |db, _| {
        let is_in = run.contains(Unit::of_family(db.0));
        all.extend(is_in.then_some(db));
        Ok(is_in)
    })?;
    Ok(all)
}

/// Returns an error if SORT's patterns could match keys outside its key's slot.
fn check_sort_patterns(argv: Argv<'_>) -> Option<WireError> {
    let slot = slot_of(argv.get(1)?);
    let is_other = |at: usize| {
        let is_option =
            argv[at].eq_ignore_ascii_case(b"by") || argv[at].eq_ignore_ascii_case(b"get");
        let pattern = argv.get(at + 1).filter(|_| is_option);
        pattern.is_some_and(|pattern| {
            let tag = hash_tag(pattern);
            // A pattern without `*` refers to no key.
            pattern.contains(&b'*') && (tag.contains(&b'*') || slot_of(pattern) != slot)
        })
    };
    (2..argv.len()).any(is_other).then_some(WireError::Static(
        "ERR BY and GET of SORT need patterns with the {tag} of its key in a sharded cluster, or \
         a database that is not sharded",
    ))
}

/// Whether the ranges cover a database exactly once: each of its slots, or its single unit.
pub fn covers_database(db: u64, mut runs: Vec<(u16, u16)>) -> bool {
    runs.sort_unstable();
    let follows =
        |next: u32, run: &(u16, u16)| (u32::from(run.0) == next).then(|| u32::from(run.1) + 1);
    is_whole_database(db, &runs) || runs.iter().try_fold(0, follows) == Some(SLOTS.into())
}

/// Whether the ranges are the single unit of a database that is not sharded.
pub(crate) fn is_whole_database(db: u64, runs: &[(u16, u16)]) -> bool {
    let whole = Unit::of_family(db).get();
    db != 0 && runs == [(whole, whole)]
}

/// Returns the ranges of a database's units that this shard serves.
pub(crate) fn own_units(units: &Units, db: Db) -> Vec<(u16, u16)> {
    let own = units.runs().filter(|(_, state)| *state == UnitState::Owned);
    let own = own.filter_map(|(run, _)| run.intersection(units.sharded.units_of(db.0)));
    own.map(|run| (run.first.get(), run.last.get())).collect()
}

/// Whether a shard has all keys of a database, so that it can answer alone.
pub(crate) fn owns_database(units: &Units, db: Db) -> bool {
    units.owns_all() || covers_database(db.0, own_units(units, db))
}
