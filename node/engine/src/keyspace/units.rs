//! Which keys the shard has: where data are spread, slots of database 0 and whole databases go from shard to
//! shard.
//!
//! What a shard has is part of its state, and each operation is held against it when it is applied. So there
//! is one shard at any time that executes an operation on a key, whatever its callers believe.
//!
//! A unit on its way is *awaited* where it goes, and filled there by transactions that name the attempt
//! ([`encode_put`]). Then it is *given* away where it was: from there on nobody has it. What had changed
//! meanwhile follows, and it is *taken*. Who gives may begin anew at any time, with another attempt: what is
//! still on its way from an earlier one is refused.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec, databases};
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::{SLOTS, hash_tag, slot_of};
use cairn_protocol::slot_map::{Run, Unit};
use cairn_store::{Db, Record, StoreError, View, cursor_at};

use crate::keyspace::system::UNITS;

/// Bytes of a run there: first unit, last unit, how it stands, and a number that belongs to that.
const RUN_BYTES: usize = 13;

/// How a unit stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holding {
    /// It is elsewhere.
    Nothing,
    /// It is here.
    Own,
    /// It was here, and this shard is to have it, or has it already.
    Given(ShardId),
    /// It comes here, in the attempt of that number.
    Awaited(u64),
    /// It is here, and clients wait until all shards have done something at one moment.
    Still,
}

impl Holding {
    fn to_parts(self) -> (u8, u64) {
        match self {
            Holding::Nothing => (0, 0),
            Holding::Own => (1, 0),
            Holding::Given(shard) => (2, shard.0.into()),
            Holding::Awaited(attempt) => (3, attempt),
            Holding::Still => (4, 0),
        }
    }

    fn from_parts(kind: u8, number: u64) -> Option<Holding> {
        match kind {
            0 => Some(Holding::Nothing),
            1 => Some(Holding::Own),
            2 => Some(Holding::Given(ShardId(number.try_into().ok()?))),
            3 => Some(Holding::Awaited(number)),
            4 => Some(Holding::Still),
            _ => None,
        }
    }

    /// Whether something may lie here that no client is to see.
    fn is_hidden(self) -> bool {
        matches!(self, Holding::Given(_) | Holding::Awaited(_))
    }
}

/// How all units stand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Units {
    /// Every unit once, in order; empty while all are here.
    runs: Vec<(Run, Holding)>,
}

/// All of them are here.
pub(crate) static ALL: Units = Units { runs: Vec::new() };

impl Units {
    fn of_all(holding: Holding) -> Units {
        match holding {
            Holding::Own => Units::default(),
            holding => Units { runs: vec![(Run::ALL, holding)] },
        }
    }

    /// What a shard keeps; `unknown` is how all stand where it keeps nothing yet.
    pub(crate) fn read(view: &View<'_>, unknown: Holding) -> Units {
        let unread = || Units::of_all(unknown);
        // Damage is told by whoever scrubs: what cannot be read is served by nobody.
        let Ok(found) = view.get(Db::STAGE, &view.key(UNITS)) else {
            return Units::of_all(Holding::Nothing);
        };
        let Some(record) = found else { return unread() };
        let bytes = record.value().to_vec().unwrap_or_default();
        let runs = bytes.chunks(RUN_BYTES).map(|bytes| {
            let (first, rest) = bytes.split_first_chunk()?;
            let (last, rest) = rest.split_first_chunk()?;
            let run = Run::new(u16::from_le_bytes(*first), u16::from_le_bytes(*last))?;
            let (kind, number) = rest.split_first()?;
            let number = u64::from_le_bytes(number.try_into().ok()?);
            Some((run, Holding::from_parts(*kind, number)?))
        });
        let runs: Option<Vec<_>> = runs.collect();
        runs.map_or_else(|| Units::of_all(Holding::Nothing), |runs| Units { runs }.shorter())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (run, holding) in self.runs() {
            let (kind, number) = holding.to_parts();
            bytes.extend_from_slice(&run.first.get().to_le_bytes());
            bytes.extend_from_slice(&run.last.get().to_le_bytes());
            bytes.push(kind);
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Whether all are here.
    #[inline]
    pub fn has_all(&self) -> bool {
        self.runs.is_empty()
    }

    /// Whether clients wait until all shards have done something at one moment.
    pub fn stand_still(&self) -> bool {
        self.runs.iter().any(|(_, holding)| *holding == Holding::Still)
    }

    /// The same with all that is here standing still, or going on.
    pub(crate) fn held(&self, is_held: bool) -> Units {
        let (from, to) = match is_held {
            true => (Holding::Own, Holding::Still),
            false => (Holding::Still, Holding::Own),
        };
        let change = |(run, holding)| (run, if holding == from { to } else { holding });
        Units { runs: self.runs().map(change).collect() }.shorter()
    }

    /// Every unit once, in order.
    pub fn runs(&self) -> impl Iterator<Item = (Run, Holding)> {
        let all = self.has_all().then_some((Run::ALL, Holding::Own));
        self.runs.iter().copied().chain(all)
    }

    /// How a unit stands.
    pub fn of(&self, unit: Unit) -> Holding {
        let at = self.runs.partition_point(|(run, _)| run.last < unit);
        self.runs.get(at).map_or(Holding::Own, |(_, holding)| *holding)
    }

    /// The first slot of database 0 behind this one that is not here; None where all are.
    pub(crate) fn next_gap(&self, slot: u16) -> Option<u16> {
        let behind = self.runs.iter().filter(|(run, held)| {
            run.first.db() == 0 && run.last.get() >= slot && *held != Holding::Own
        });
        behind.map(|(run, _)| run.first.get().max(slot)).next()
    }

    /// Whether clients may see a key that lies here.
    #[inline]
    pub(crate) fn shows(&self, db: Db, record: &Record<'_>) -> cairn_store::Result<bool> {
        if self.has_all() || db == Db::STAGE {
            return Ok(true);
        }
        Ok(matches!(self.of(Unit::of(db.0, &record.key()?)), Holding::Own | Holding::Still))
    }

    /// The same of a database that lies on one shard.
    pub fn shows_family(&self, db: Db) -> bool {
        matches!(self.of(Unit::of_family(db.0)), Holding::Own | Holding::Still)
    }

    /// Whether keys may lie here that clients must not see.
    pub(crate) fn hides_keys(&self) -> bool {
        self.runs.iter().any(|(_, holding)| holding.is_hidden())
    }

    /// How many keys of a database lie here that clients must not see.
    pub(crate) fn hidden_keys(&self, view: &View<'_>, db: Db) -> u64 {
        let hidden = self.runs.iter().filter(|(_, holding)| holding.is_hidden());
        let units = hidden.flat_map(|(run, _)| run.units()).filter(|unit| unit.db() == db.0);
        let slots = units.flat_map(Unit::slots);
        slots.map(|slot| view.slot_len(db, slot).unwrap_or(0)).sum()
    }

    /// The same with other news of a run.
    pub(crate) fn with(&self, run: Run, holding: Holding) -> Units {
        let before = self.runs().filter(|(old, _)| old.first < run.first).map(|(old, had)| {
            let last = old.last.get().min(run.first.get() - 1);
            (Run { last: Unit::new(last).unwrap_or(old.last), ..old }, had)
        });
        let behind = self.runs().filter(|(old, _)| old.last > run.last).map(|(old, had)| {
            let first = old.first.get().max(run.last.get() + 1);
            (Run { first: Unit::new(first).unwrap_or(old.first), ..old }, had)
        });
        let runs = before.chain([(run, holding)]).chain(behind).collect();
        Units { runs }.shorter()
    }

    /// Neighbours that stand alike as one run.
    fn shorter(self) -> Units {
        let mut runs: Vec<(Run, Holding)> = Vec::with_capacity(self.runs.len());
        for (run, holding) in self.runs {
            match runs.last_mut() {
                Some((last, before)) if *before == holding => last.last = run.last,
                _ => runs.push((run, holding)),
            }
        }
        match &runs[..] {
            [(Run::ALL, Holding::Own)] => Units::default(),
            _ => Units { runs },
        }
    }
}

/// What is to become of units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitsChange {
    /// They come here, in the attempt of that number. The reply is 1 if they are here already, and 0 if they
    /// are awaited now: whatever lay here of them is gone.
    Await(u64),
    /// What follows in the same transaction fills them, in that attempt.
    Put(u64),
    /// They are here now, complete. The reply is 1.
    Take(u64),
    /// They go to that shard: from here on nothing of them changes here. The reply is how many were here.
    Give(ShardId),
    /// They have arrived where they went: what lies here of them is given up.
    Clear,
    /// All that are here stand still: clients wait. The reply is 1.
    Hold,
    /// They go on. The reply is 1, or 0 if they did already.
    Release,
}

impl UnitsChange {
    fn to_parts(self) -> (u8, u64) {
        match self {
            UnitsChange::Await(attempt) => (1, attempt),
            UnitsChange::Put(attempt) => (2, attempt),
            UnitsChange::Take(attempt) => (3, attempt),
            UnitsChange::Give(shard) => (4, shard.0.into()),
            UnitsChange::Clear => (5, 0),
            UnitsChange::Hold => (6, 0),
            UnitsChange::Release => (7, 0),
        }
    }

    /// What an operation asks for, and of which units.
    pub(crate) fn read(argv: Argv<'_>) -> Option<(UnitsChange, Run)> {
        let (kind, number) = argv.get(2)?.split_first()?;
        let number = u64::from_le_bytes(number.try_into().ok()?);
        let change = match kind {
            1 => UnitsChange::Await(number),
            2 => UnitsChange::Put(number),
            3 => UnitsChange::Take(number),
            4 => UnitsChange::Give(ShardId(number.try_into().ok()?)),
            5 => UnitsChange::Clear,
            6 => UnitsChange::Hold,
            7 => UnitsChange::Release,
            _ => return None,
        };
        let (first, last) = argv.get(3)?.split_first_chunk()?;
        let last = u16::from_le_bytes(last.try_into().ok()?);
        Some((change, Run::new(u16::from_le_bytes(*first), last)?))
    }
}

/// Appends the operation that changes how units stand; `deadlines` is how many of the keys that it gives up
/// have one, which is what its time grows with.
pub fn encode_units(out: &mut Vec<u8>, change: UnitsChange, run: Run, deadlines: u64) {
    let (kind, number) = change.to_parts();
    let change = [&[kind][..], &number.to_le_bytes()].concat();
    let run = [run.first.get().to_le_bytes(), run.last.get().to_le_bytes()].concat();
    let argv = [&b"_units"[..], &deadlines.to_le_bytes(), &change, &run];
    encode_op(out, CommandId::InternalUnits, 0, Argv::from(&argv));
}

/// Appends what a transaction begins with that fills units which are awaited.
pub fn encode_put(out: &mut Vec<u8>, attempt: u64, run: Run) {
    encode_units(out, UnitsChange::Put(attempt), run, 0);
}

/// Why a shard that has some of the keys alone cannot execute a command: it would change another database,
/// or look at keys that its arguments only describe. None: it can.
pub fn reaches_beyond(spec: &Spec, db: u64, argv: Argv<'_>) -> Option<WireError> {
    let unit = |db| (db != 0).then(|| Unit::of_family(db));
    let is_apart = |(_, other)| other != db && (unit(db).is_none() || unit(other) != unit(db));
    let why = match spec.id {
        CommandId::Sort | CommandId::SortRo if db == 0 => return describes_others(argv),
        CommandId::Select | CommandId::In => return None,
        // Snapshots from before the data were spread can still be read and dropped.
        CommandId::DbSnapshots | CommandId::DbNumber | CommandId::DbDrop | CommandId::DbList => {
            return None;
        }
        _ if db == 0 && spec.parent == Some(CommandId::Db) => {
            "database 0 lies on all of them; use another, or a home"
        }
        CommandId::SwapDb if db == 0 => APART,
        _ if databases::named(spec.id, argv).any(is_apart) => APART,
        _ => return None,
    };
    Some(WireError::Custom(format!(
        "ERR {} is not possible where the data are spread over several shards: {why}",
        spec.name.to_ascii_uppercase().replace('|', " ")
    )))
}

const APART: &str =
    "each database from 1 on is whole on one of them, and may be on another than the next";

/// The databases with a root block that move with these units, family by family.
///
/// # Errors
/// [`StoreError::Corrupt`] when the table of databases is damaged.
pub fn databases_in(view: &View<'_>, run: Run) -> Result<Vec<Db>, StoreError> {
    let mut all = Vec::new();
    view.databases(cursor_at(u64::from(run.first.get()), 0), &mut |db, _| {
        let is_in = run.contains(Unit::of_family(db.0));
        all.extend(is_in.then_some(db));
        Ok(is_in)
    })?;
    Ok(all)
}

/// The refusal of a SORT that looks at keys which need not be in its key's slot.
fn describes_others(argv: Argv<'_>) -> Option<WireError> {
    let slot = slot_of(argv.get(1)?);
    let is_other = |at: usize| {
        let is_option =
            argv[at].eq_ignore_ascii_case(b"by") || argv[at].eq_ignore_ascii_case(b"get");
        let pattern = argv.get(at + 1).filter(|_| is_option);
        pattern.is_some_and(|pattern| {
            let tag = hash_tag(pattern);
            // Without a star it names no key.
            pattern.contains(&b'*') && (tag.contains(&b'*') || slot_of(pattern) != slot)
        })
    };
    (2..argv.len()).any(is_other).then_some(WireError::Static(
        "ERR BY and GET of SORT need patterns with the {tag} of its key where the data are spread over several \
         shards, or a database from 1 on",
    ))
}

/// The first and the last unit of a database.
pub(crate) fn units_of(db: u64) -> (u16, u16) {
    let whole = Unit::of(db, b"").get();
    if db == 0 { (0, SLOTS - 1) } else { (whole, whole) }
}

/// Whether runs of units have each unit of a database once.
pub fn are_all(db: u64, mut runs: Vec<(u16, u16)>) -> bool {
    runs.sort_unstable();
    let (first, last) = units_of(db);
    let follows =
        |next: u32, run: &(u16, u16)| (u32::from(run.0) == next).then(|| u32::from(run.1) + 1);
    runs.iter().try_fold(first.into(), follows) == Some(u32::from(last) + 1)
}

/// The runs of a database's units that a shard answers for.
pub(crate) fn own_units(units: &Units, db: Db) -> Vec<(u16, u16)> {
    let (first, last) = units_of(db.0);
    let own = units.runs().filter(|(_, holding)| *holding == Holding::Own);
    let cut = own.map(|(run, _)| (run.first.get().max(first), run.last.get().min(last)));
    cut.filter(|(first, last)| first <= last).collect()
}

/// Whether a shard has all keys of a database, so that it can answer alone.
pub(crate) fn has_whole(units: &Units, db: Db) -> bool {
    units.has_all() || are_all(db.0, own_units(units, db))
}
