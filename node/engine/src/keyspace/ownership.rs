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
use cairn_protocol::slot::{SlotId, hash_tag, slot_of};
use cairn_protocol::slot_map::{KeyGroup, KeyGroups, ShardedDatabases, Unit, UnitRange};
use cairn_store::{Change, Db, Record, Rules, Store, StoreError, View, cursor_at};

use crate::keyspace::locks::{LockName, Locks};
use crate::keyspace::policies::Policy;
use crate::keyspace::system_records::UNITS;
use crate::keyspace::transaction_records::read_locks;

/// Encoded size of a range: first unit, last unit, series and state in one byte, and the state's
/// argument.
const RUN_BYTES: usize = 13;
/// Begins the record once there have been key groups. The length of their text (4) and that text
/// follow, and each range ends in one more byte: its series divided by 16.
const WITH_GROUPS: &[u8] = &[0xff; 2];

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

    /// Whether clients may see the unit's keys.
    pub fn is_visible(self) -> bool {
        matches!(self, UnitState::Owned | UnitState::Paused)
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
    /// The key groups whose units `runs` covers.
    groups: KeyGroups,
    pub(crate) locks: Locks,
}

/// Ownership of all units.
pub(crate) static ALL: Units = Units {
    runs: Vec::new(),
    sharded: ShardedDatabases::from_bits(0),
    groups: KeyGroups::NONE,
    locks: Locks::NONE,
};

impl Units {
    fn of_all(state: UnitState) -> Units {
        ALL.with_runs([(UnitRange::ALL, state)])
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
        Units::decode(&bytes).unwrap_or_else(|| Units::of_all(UnitState::Unowned))
    }

    fn decode(bytes: &[u8]) -> Option<Units> {
        let (groups, runs) = match bytes.strip_prefix(WITH_GROUPS) {
            Some(rest) => {
                let (len, rest) = rest.split_first_chunk()?;
                let (text, runs) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
                (KeyGroups::decode(text)?, runs.chunks(RUN_BYTES + 1))
            }
            None => (KeyGroups::NONE, bytes.chunks(RUN_BYTES)),
        };
        let runs = runs.map(|bytes| {
            let (first, rest) = bytes.split_first_chunk()?;
            let (last, rest) = rest.split_first_chunk()?;
            let (kind, rest) = rest.split_first()?;
            let (number, group) = rest.split_first_chunk()?;
            let run = UnitRange::in_series(
                group.first().map_or(0, |group| group << 4) | kind >> 4,
                u16::from_le_bytes(*first),
                u16::from_le_bytes(*last),
            )?;
            Some((run, UnitState::from_parts(kind & 0xf, u64::from_le_bytes(*number))?))
        });
        Some(Units { groups, ..Units::default() }.with_runs(runs.collect::<Option<Vec<_>>>()?))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (mut bytes, groups) = (Vec::new(), self.groups.encode());
        if !groups.is_empty() {
            bytes = [WITH_GROUPS, &(groups.len() as u32).to_le_bytes(), groups.as_bytes()].concat();
        }
        for (run, state) in self.runs() {
            let (kind, number) = state.to_parts();
            bytes.extend_from_slice(&run.first.get().to_le_bytes());
            bytes.extend_from_slice(&run.last.get().to_le_bytes());
            bytes.push(run.first.series() << 4 | kind);
            bytes.extend_from_slice(&number.to_le_bytes());
            bytes.extend((!groups.is_empty()).then_some(run.first.series() >> 4));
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
        self.with_runs(self.runs().map(change))
    }

    /// Returns the databases that this shard knows to be divided by slot.
    #[inline]
    pub fn sharded(&self) -> ShardedDatabases {
        self.sharded
    }

    /// Returns a copy in which those of `databases` from 1 to 15 are sharded too, unless they have
    /// been made whole since.
    #[must_use]
    pub fn with_sharded(&self, databases: ShardedDatabases) -> Units {
        let is_new = |db: &u64| !self.sharded.contains(*db) && !self.groups.is_made_whole(*db);
        let new = databases.others().filter(is_new);
        new.fold(self.clone(), |units, db| units.with(databases.units_of(db), self.of_whole(db)))
    }

    /// Returns the state that each slot of a whole database starts in when it is sharded.
    fn of_whole(&self, db: u64) -> UnitState {
        let state = Some(self.of(Unit::of_family(db))).filter(|state| !state.is_hidden());
        state.unwrap_or(UnitState::Unowned)
    }

    /// Returns the key groups that this shard knows.
    #[inline]
    pub fn groups(&self) -> &KeyGroups {
        &self.groups
    }

    /// Returns a copy with these key groups, if they are newer. A new group's units get the states
    /// of their slots. Those are still the states that it began with, because a shard learns the
    /// groups before it takes part in a migration.
    #[must_use]
    pub fn with_groups(&self, groups: &KeyGroups) -> Units {
        if groups.revision() <= self.groups.revision() {
            return self.clone();
        }
        let is_kept = |unit: Unit| {
            !unit.is_grouped() && (unit.series() == 0 || !groups.is_made_whole(unit.db()))
        };
        let kept = self.runs().filter(|(run, _)| is_kept(run.first));
        let were_whole = (0..Db::CLASSIC).filter(|db| self.groups.is_made_whole(*db));
        let units = Units { groups: groups.clone(), ..Units::default() }
            .with_runs(kept)
            .with_sharded(groups.all().iter().map(KeyGroup::db).chain(were_whole).collect());
        let mut runs: Vec<_> = units.runs().collect();
        for group in groups.all() {
            if self.groups.all().iter().any(|known| known.since == group.since) {
                runs.extend(self.runs_in(group.units()));
            } else if self.sharded.contains(group.db()) {
                let slots = self.runs_in(self.sharded.units_of(group.db()));
                runs.extend(slots.map(|(run, state)| (run.with_series(group.series), state)));
            } else {
                runs.push((group.units(), self.of_whole(group.db())));
            }
        }
        runs.sort_by_key(|(run, _)| *run);
        units.with_runs(runs)
    }

    /// Returns the unit of a key.
    #[inline]
    pub fn unit_of(&self, db: Db, key: &[u8]) -> Unit {
        self.groups.unit_of(self.sharded, db.0, key)
    }

    /// Whether a unit can hold keys of its database.
    pub fn may_have_keys(&self, unit: Unit) -> bool {
        self.sharded.slots_of(unit).len() > 0 && self.groups.may_have_keys(unit)
    }

    /// Whether this shard may store keys of other units in a slot of `unit`.
    pub fn shares_slot(&self, unit: Unit, slot: SlotId) -> bool {
        let groups = self.groups.of(unit.db()).map(|group| Unit::of_series(group.series, slot));
        groups.chain([self.sharded.unit_of_slot(unit.db(), slot)]).any(|other| {
            other != unit && self.may_have_keys(other) && self.of(other) != UnitState::Unowned
        })
    }

    /// Iterates over the slots in which a range can have keys, each with its unit.
    pub fn slots_with_keys(&self, run: UnitRange) -> impl Iterator<Item = (Unit, SlotId)> {
        let units = run.units().filter(|unit| self.groups.may_have_keys(*unit));
        units.flat_map(|unit| self.sharded.slots_of(unit).map(move |slot| (unit, slot)))
    }

    /// Returns the number and size of a unit's keys in one of its slots. Reads the slot's keys if it
    /// is [shared](Self::shares_slot).
    pub fn measure(&self, view: &View<'_>, unit: Unit, slot: SlotId) -> (u64, u64) {
        let db = Db(unit.db());
        if !self.shares_slot(unit, slot) {
            return (view.slot_len(db, slot).unwrap_or(0), view.slot_bytes(db, slot));
        }
        let (mut keys, mut bytes) = (0, 0);
        // The scrubber reports corruption.
        let _ = view.changes_in_slot(None, db, slot, &mut |change| {
            if let Change::Put(record) = change
                && self.unit_of(db, &record.key()?) == unit
            {
                (keys, bytes) = (keys + 1, bytes + record.bytes());
            }
            Ok(())
        });
        (keys, bytes)
    }

    /// Returns the states within a range.
    pub(crate) fn runs_in(&self, range: UnitRange) -> impl Iterator<Item = (UnitRange, UnitState)> {
        self.runs().filter_map(move |(run, state)| Some((run.intersection(range)?, state)))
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
    pub fn of_key(&self, db: Db, key: &[u8]) -> UnitState {
        self.of(self.unit_of(db, key))
    }

    /// Returns the first slot at or after `slot` of which the shard lacks a unit, if `db` is sharded
    /// and has one.
    pub(crate) fn next_gap(&self, db: Db, slot: u16) -> Option<u16> {
        let slots = self.sharded.contains(db.0).then(|| self.groups.main_series(db.0))?;
        let slots = UnitRange::of_series(slots);
        let all = self.groups.of(db.0).map(KeyGroup::units).chain([slots]);
        let runs = all.flat_map(|series| self.runs_in(series));
        let gaps = runs.filter(|(run, state)| *state != UnitState::Owned && run.last.get() >= slot);
        gaps.map(|(gap, _)| gap.first.get().max(slot)).min()
    }

    /// Whether clients may see a locally stored key.
    #[inline]
    pub(crate) fn is_key_visible(&self, db: Db, record: &Record<'_>) -> cairn_store::Result<bool> {
        if self.owns_all() || db == Db::STAGE {
            return Ok(true);
        }
        Ok(self.of_key(db, &record.key()?).is_visible())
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
        self.of(Unit::of_family(db.0)).is_visible()
    }

    /// Whether the shard may store keys that clients must not see.
    pub fn hides_keys(&self) -> bool {
        self.runs.iter().any(|(_, state)| state.is_hidden())
    }

    /// Counts a database's locally stored keys that clients must not see.
    pub(crate) fn hidden_keys(&self, view: &View<'_>, db: Db) -> u64 {
        let hidden = self.runs.iter().filter(|(_, state)| state.is_hidden());
        let units = hidden.flat_map(|(run, _)| run.units()).filter(|unit| unit.db() == db.0);
        let slots = units.flat_map(|it| self.slots_with_keys(UnitRange { first: it, last: it }));
        slots.map(|(unit, slot)| self.measure(view, unit, slot).0).sum()
    }

    /// Returns a copy with `run` set to `state`.
    pub(crate) fn with(&self, run: UnitRange, state: UnitState) -> Units {
        let before = self.runs().filter_map(|(old, had)| Some((old.before(run.first)?, had)));
        let after = self.runs().filter_map(|(old, had)| Some((old.after(run.last)?, had)));
        self.with_runs(before.chain([(run, state)]).chain(after))
    }

    /// Returns a copy with these sorted ranges, merging adjacent ones with the same state.
    fn with_runs(&self, sorted: impl IntoIterator<Item = (UnitRange, UnitState)>) -> Units {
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
        let series = runs.iter().map(|(run, _)| u64::from(run.first.series()));
        let sharded = ShardedDatabases::from_iter(series).with_zero(!self.groups.is_made_whole(0));
        if runs == [(UnitRange::ALL, UnitState::Owned)] {
            runs.clear();
        }
        Units { runs, sharded, groups: self.groups.clone(), locks: Locks::NONE }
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
    /// Adopts the key groups that the operation names, if they are newer, and adds the slot units of
    /// these databases, unless they exist. Replies 1. A shard must learn of both before it imports
    /// any unit.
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

    /// Whether an operation makes keys visible, which must wait while a transaction has locked the
    /// whole shard. That may have read them on their source already.
    pub(crate) fn reveals_keys(op: &OpRef<'_>) -> bool {
        op.command == CommandId::InternalUnits
            && matches!(UnitsChange::read(op.argv()), Some((UnitsChange::FinishImport(_), _)))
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
pub fn encode_unit(unit: Unit) -> Vec<u8> {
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

/// Whether a database is free of snapshots, branches and the rules that need all its keys on one
/// shard.
///
/// # Errors
/// [`StoreError::Corrupt`] if the database table is corrupt.
pub fn is_shardable(store: &Store, db: Db) -> Result<bool, StoreError> {
    let is_plain = |rules: Rules| match store.supports(Rule::DatabasePolicies) {
        true => Policy::default().applied_to(rules) == Rules::default(),
        false => rules == Rules::default(),
    };
    Ok(store.view().family(db)?.iter().all(|(member, info)| *member == db && is_plain(info.rules)))
}

/// Appends the operation for an ownership transition. `deadlines` is the number of keys with a TTL
/// that it drops, on which its running time depends.
pub fn encode_units(out: &mut Vec<u8>, change: UnitsChange, run: UnitRange, deadlines: u64) {
    encode_units_under(out, &KeyGroups::NONE, (change, run), deadlines);
}

/// Like [`encode_units`], for a transition that was planned under these key groups.
pub fn encode_units_under(
    out: &mut Vec<u8>,
    groups: &KeyGroups,
    (change, run): (UnitsChange, UnitRange),
    deadlines: u64,
) {
    let (kind, number) = change.to_parts();
    let change = [&[kind][..], &number.to_le_bytes()].concat();
    let run = [&run.first.get().to_le_bytes()[..], &encode_unit(run.last)].concat();
    let groups = groups.encode();
    let argv = [&b"_units"[..], &deadlines.to_le_bytes(), &change, &run, groups.as_bytes()];
    encode_op(
        out,
        CommandId::InternalUnits,
        0,
        Argv::from(&argv[..5 - usize::from(groups.is_empty())]),
    );
}

/// Appends the first operation of an import transaction.
pub fn encode_put(out: &mut Vec<u8>, attempt: u64, run: UnitRange) {
    encode_units(out, UnitsChange::Import(attempt), run, 0);
}

/// Returns an error if a command cannot run on sharded data, because it would change another
/// database or access keys by pattern.
pub fn cross_shard_error(
    sharded: ShardedDatabases,
    groups: &KeyGroups,
    spec: &Spec,
    db: u64,
    argv: Argv<'_>,
) -> Option<WireError> {
    let unit = |db| (!sharded.contains(db)).then(|| Unit::of_family(db));
    let is_sharded = sharded.contains(db);
    let is_apart = |(_, other)| other != db && (unit(db).is_none() || unit(other) != unit(db));
    let reason: &str = match spec.id {
        CommandId::Sort | CommandId::SortRo if is_sharded => {
            return check_sort_patterns(groups, db, argv);
        }
        CommandId::Select | CommandId::In | CommandId::DbInfo => return None,
        // Snapshots that predate sharding can still be read and dropped.
        CommandId::DbSnapshots | CommandId::DbNumber | CommandId::DbDrop | CommandId::DbList => {
            return None;
        }
        _ if is_sharded && spec.parent == Some(CommandId::Db) => &format!(
            "database {db} spans all shards; use another, or run `cairn cluster unshard-db {db}`"
        ),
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

/// Returns an error if SORT's patterns could match keys outside its key's unit.
fn check_sort_patterns(groups: &KeyGroups, db: u64, argv: Argv<'_>) -> Option<WireError> {
    // A key group takes the key away from the tagged keys of its slot.
    let key = argv.get(1)?;
    let slot = groups.group_of(db, key).is_none().then(|| slot_of(key));
    let is_other = |at: usize| {
        let is_option =
            argv[at].eq_ignore_ascii_case(b"by") || argv[at].eq_ignore_ascii_case(b"get");
        let pattern = argv.get(at + 1).filter(|_| is_option);
        pattern.is_some_and(|pattern| {
            let tag = hash_tag(pattern);
            // A pattern without `*` refers to no key.
            pattern.contains(&b'*') && (tag.contains(&b'*') || Some(slot_of(pattern)) != slot)
        })
    };
    (2..argv.len()).any(is_other).then_some(WireError::Static(
        "ERR BY and GET of SORT need patterns with the {tag} of its key in a sharded cluster, or \
         a database that is not sharded",
    ))
}
