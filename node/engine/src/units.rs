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

use std::sync::Arc;

use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::{Group, Merge, Shards};
use cairn_protocol::command::{CommandId, Spec, databases};
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::{OpRef, encode_op, operations};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot::{hash_tag, slot_of};
use cairn_protocol::slot_map::{Run, Unit};
use cairn_store::{CURSOR_HASH_BITS, Db, Record, StoreError, View};

use crate::admission::Verdict;
use crate::apply::Engine;
use crate::effects::Effects;
use crate::keyspace::RECORD;
use crate::search::inquiry::has_whole;
use crate::system::UNITS;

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
    fn read(view: &View<'_>, unknown: Holding) -> Units {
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

    fn encode(&self) -> Vec<u8> {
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
    fn held(&self, is_held: bool) -> Units {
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
    fn with(&self, run: Run, holding: Holding) -> Units {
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
    fn read(argv: Argv<'_>) -> Option<(UnitsChange, Run)> {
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
    view.databases(u64::from(run.first.get()) << CURSOR_HASH_BITS, &mut |db, _| {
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

impl Engine {
    /// The refusal of a command that reaches beyond the keys which the shard has.
    #[inline]
    pub(crate) fn refuses(&self, spec: &Spec, db: Db, argv: Argv<'_>) -> Option<WireError> {
        match self.units.has_all() || self.puts.is_some() || db == Db::STAGE {
            true => None,
            false => reaches_beyond(spec, db.0, argv),
        }
    }

    /// How units stand here.
    pub fn units(&self) -> &Arc<Units> {
        &self.units
    }

    /// Has the shard have nothing until it is given something: any but a cluster's first.
    pub fn begin_with_nothing(&mut self) {
        self.begins_with = Holding::Nothing;
        self.follow_units();
    }

    /// Reads anew what the store says of them.
    pub(crate) fn follow_units(&mut self) {
        self.units = Arc::new(Units::read(&self.store.view(), self.begins_with));
    }

    /// Whether a command names a key that another shard has.
    #[inline]
    pub fn lacks(&self, spec: &Spec, db: Db, argv: Argv<'_>) -> bool {
        !self.units.has_all() && self.puts.is_none() && self.lacks_some(spec, db, argv)
    }

    #[cold]
    fn lacks_some(&self, spec: &Spec, db: Db, argv: Argv<'_>) -> bool {
        // What the hidden database holds is this shard's own, and nodes' own operations are for the shard that
        // they are proposed to.
        if db == Db::STAGE || spec.is_upkeep() {
            return false;
        }
        let is_here = |at: usize| self.has(db, &argv[at]);
        let is_leaving = || self.units.runs().any(|(_, held)| matches!(held, Holding::Given(_)));
        match spec.id {
            CommandId::DbSize
            | CommandId::FlushAll
            | CommandId::FlushDb
            | CommandId::Keys
            | CommandId::RandomKey
            | CommandId::Scan
                if self.units.stand_still() =>
            {
                true
            }
            // The listing knows from its cursor whether it is here.
            CommandId::DbList => false,
            _ if spec.parent == Some(CommandId::Db) || spec.id == CommandId::SwapDb => {
                !self.has(db, b"")
            }
            // A search needs all keys of its database. Where they are spread, a node asks each shard for its part.
            _ if spec.shards == Shards::All(Merge::Documents) => !has_whole(&self.units, db),
            _ if spec.docs.group == Group::Search => {
                self.units.stand_still() || db != Db(0) && !self.has_definitions(spec, db)
            }
            // What is on its way was read before, and would come back.
            CommandId::FlushAll | CommandId::FlushDb if is_leaving() => true,
            // A database from 1 on is here whole, or not at all.
            CommandId::DbSize
            | CommandId::FlushDb
            | CommandId::Keys
            | CommandId::RandomKey
            | CommandId::Scan
                if db != Db(0) =>
            {
                !self.has(db, b"")
            }
            _ => !keys_of(spec.id.spec(), argv).all(is_here),
        }
    }

    /// Whether a command about the definitions of a database from 1 on is for this shard.
    fn has_definitions(&self, spec: &Spec, db: Db) -> bool {
        // Builds before the fourth engine send these ahead of the keys, outside the transactions that fill the unit.
        let is_sent_ahead =
            !db.is_in_table() && matches!(spec.id, CommandId::FtCreate | CommandId::FtAliasAdd);
        match self.units.of(Unit::of_family(db.0)) {
            Holding::Awaited(_) => is_sent_ahead || !self.store.has_fourth_engine(),
            holding => holding == Holding::Own,
        }
    }

    /// Whether a command of a client's transaction is for another shard.
    fn lacks_part(&self, part: &OpRef<'_>) -> bool {
        let (spec, db) = (part.command.spec(), Db(part.db));
        let defines = spec.docs.group == Group::Search && self.store.has_fourth_engine();
        self.lacks(spec, db, part.argv()) || defines && db != Db(0) && !self.has(db, b"")
    }

    /// Whether this shard has the keys that belong with `key`.
    pub fn has(&self, db: Db, key: &[u8]) -> bool {
        self.units.has_all() || self.units.of(Unit::of(db.0, key)) == Holding::Own
    }

    /// Begins a transaction; false when it is not to be executed here, for another shard has some of its
    /// keys. Its operations count as passed over then.
    pub fn begin_exec(&mut self, op: &OpRef<'_>) -> bool {
        let body = || operations(op.argv().get(1).unwrap_or_default()).flatten();
        let first = body().next().filter(|first| first.command == CommandId::InternalUnits);
        let is_here = match first.map(|first| UnitsChange::read(first.argv())) {
            None if self.units.has_all() => true,
            None => !body().any(|part| self.lacks_part(&part)),
            Some(Some((UnitsChange::Put(attempt), run))) => {
                self.puts = Some(run);
                run.units().all(|unit| self.units.of(unit) == Holding::Awaited(attempt))
            }
            // Any other change stands by itself.
            Some(_) => false,
        };
        if !is_here {
            self.puts = None;
            self.number = self.number.wrapping_add(u32::try_from(body().count()).unwrap_or(0));
        } else if self.puts.is_some() && !self.is_deaf {
            // To clients nothing happens to keys that move.
            std::mem::swap(&mut self.watches, &mut self.no_watches);
        }
        if is_here {
            self.admit_transaction(op);
        }
        is_here
    }

    /// Ends it.
    pub fn end_exec(&mut self) {
        self.room.verdict = Verdict::Open;
        if self.puts.take().is_some() && !self.is_deaf {
            std::mem::swap(&mut self.watches, &mut self.no_watches);
        }
    }

    /// _UNITS deadlines change run
    pub(crate) fn change_units(
        &mut self,
        argv: Argv<'_>,
        w: &mut Writer<'_>,
    ) -> Result<Effects, StoreError> {
        let Some((change, run)) = UnitsChange::read(argv) else {
            w.error(&WireError::Syntax);
            return Ok(Effects::default());
        };
        if matches!(change, UnitsChange::Hold | UnitsChange::Release) {
            let was_held = self.units.stand_still();
            self.keep_units(self.units.held(change == UnitsChange::Hold))?;
            w.int((change == UnitsChange::Hold || was_held).into());
            return Ok(Effects::default());
        }
        let all = |holding| run.units().all(|unit| self.units.of(unit) == holding);
        let (holding, reply) = match change {
            UnitsChange::Put(_) => {
                w.ok();
                return Ok(Effects::default());
            }
            UnitsChange::Await(_) | UnitsChange::Take(_) if all(Holding::Own) => {
                w.int(1);
                return Ok(Effects::default());
            }
            UnitsChange::Await(_) if !self.store.snapshots()?.is_empty() => {
                w.error_text(
                    "ERR keys cannot move while there are snapshots, which hold them where they are",
                );
                return Ok(Effects::default());
            }
            UnitsChange::Await(attempt)
                if run.units().all(|unit| {
                    matches!(self.units.of(unit), Holding::Nothing | Holding::Awaited(_))
                }) =>
            {
                self.drop_units(run)?;
                (Holding::Awaited(attempt), 0)
            }
            UnitsChange::Take(attempt) if all(Holding::Awaited(attempt)) => (Holding::Own, 1),
            UnitsChange::Give(shard) if all(Holding::Own) => {
                (Holding::Given(shard), i64::from(run.count()))
            }
            UnitsChange::Clear
                if run.units().all(|unit| matches!(self.units.of(unit), Holding::Given(_))) =>
            {
                self.drop_units(run)?;
                (Holding::Nothing, 0)
            }
            _ => {
                w.error_text("ERR these keys stand otherwise by now");
                return Ok(Effects::default());
            }
        };
        self.keep_units(self.units.with(run, holding))?;
        if let UnitsChange::Give(_) = change {
            // What is watched may change elsewhere from here on.
            self.watches.touch_run(run);
        }
        w.int(reply);
        Ok(Effects::default())
    }

    fn keep_units(&mut self, units: Units) -> Result<(), StoreError> {
        let key = self.store.key(UNITS);
        let mut store = self.door();
        store.put_record(&key, RECORD, &units.encode())?;
        store.note_spread();
        self.units = Arc::new(units);
        self.room.forget();
        Ok(())
    }

    fn drop_units(&mut self, run: Run) -> Result<(), StoreError> {
        // Relatives go before the first of their family.
        for db in databases_in(&self.store.view(), run)?.into_iter().rev() {
            self.door().forget_db(db)?;
        }
        for unit in run.units() {
            let db = Db(unit.db());
            if db != Db(0) {
                self.door().drop_db(db)?;
                continue;
            }
            for slot in unit.slots() {
                self.door().drop_slot(db, slot)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::op::encode_op;

    use super::*;
    use crate::commands::test::Bench;
    use crate::encode_exec;

    const ELSEWHERE: &str = "-ELSEWHERE another shard has this key";

    fn run_of(key: &str) -> Run {
        let unit = Unit::of(0, key.as_bytes());
        Run { first: unit, last: unit }
    }

    fn change(bench: &mut Bench, change: UnitsChange, run: Run) -> String {
        let reply = bench.internal(|out| encode_units(out, change, run, 0));
        String::from_utf8(reply).unwrap().trim_end().to_owned()
    }

    fn put(bench: &mut Bench, attempt: u64, run: Run, words: &[&[u8]]) -> String {
        let mut body = Vec::new();
        encode_put(&mut body, attempt, run);
        encode_op(&mut body, CommandId::Set, 0, Argv::from(words));
        let reply = bench.internal(|out| encode_exec(out, &body));
        String::from_utf8(reply).unwrap().trim_end().replace("\r\n", "|")
    }

    #[test]
    fn runs_are_cut_and_joined() {
        let run = |first, last| Run::new(first, last).unwrap();
        let units = Units::default();
        assert!(units.has_all() && units.of(Unit::LAST) == Holding::Own);
        let given =
            units.with(run(10, 20), Holding::Nothing).with(run(15, 30), Holding::Awaited(7));
        let standing = [9, 10, 14, 15, 30, 31].map(|n| given.of(Unit::new(n).unwrap()));
        use Holding::{Awaited, Nothing, Own};
        assert_eq!(standing, [Own, Nothing, Nothing, Awaited(7), Awaited(7), Own]);
        assert_eq!(given.runs().count(), 4);
        assert!(given.with(run(10, 30), Own).has_all());
        assert!(given.with(Run::ALL, Own).has_all());
    }

    #[test]
    fn a_unit_that_goes_is_executed_nowhere_until_it_is_taken() {
        let (mut here, mut there) = (Bench::new(), Bench::new());
        there.engine.begin_with_nothing();
        let run = run_of("a");
        here.check(&[("MSET a 1 {a}b 2 other 3", "+OK")]);
        there.check(&[("SET a x", ELSEWHERE), ("GET a", ELSEWHERE), ("DBSIZE", ":0")]);
        assert_eq!(there.effects.elsewhere, 0);
        assert_eq!(change(&mut there, UnitsChange::Await(7), run), ":0");
        assert_eq!(put(&mut there, 7, run, &[b"SET", b"a", b"1"]), "*2|+OK|+OK");
        assert_eq!(put(&mut there, 6, run, &[b"SET", b"a", b"late"]), ELSEWHERE);
        there.check(&[
            ("GET a", ELSEWHERE),
            ("DBSIZE", ":0"),
            ("KEYS *", "*0"),
            ("RANDOMKEY", "$-1"),
        ]);
        assert_eq!(change(&mut here, UnitsChange::Give(ShardId(3)), run), ":1");
        here.check(&[
            ("SET a 2", ELSEWHERE),
            ("GET {a}b", ELSEWHERE),
            ("MGET other a", ELSEWHERE),
            ("GET other", "$1|3"),
            ("DBSIZE", ":1"),
        ]);
        assert_eq!(change(&mut there, UnitsChange::Take(7), run), ":1");
        assert_eq!(change(&mut there, UnitsChange::Take(7), run), ":1", "a second word is no harm");
        there.check(&[("GET a", "$1|1"), ("SET a 5", "+OK"), ("DBSIZE", ":1")]);
        // Whoever goes on with an earlier attempt finds that it has arrived.
        assert_eq!(change(&mut there, UnitsChange::Await(8), run), ":1");
        there.check(&[("GET a", "$1|5")]);
        assert_eq!(change(&mut here, UnitsChange::Clear, run), ":0");
        assert_eq!(here.engine.store().len(Db(0)), 1);
        here.check(&[("DBSIZE", ":1"), ("GET a", ELSEWHERE)]);
    }

    #[test]
    fn what_is_held_waits_and_a_snapshot_brings_that_back() {
        let mut bench = Bench::new();
        bench.check(&[("MSET a 1 b 2", "+OK")]);
        assert_eq!(change(&mut bench, UnitsChange::Hold, Run::ALL), ":1");
        for command in ["GET a", "SET a 2", "DBSIZE", "KEYS *", "SCAN 0", "FLUSHALL"] {
            bench.check(&[(command, ELSEWHERE)]);
        }
        bench.check(&[("CAIRN.SNAPSHOT CREATE moment", "+OK")]);
        assert_eq!(change(&mut bench, UnitsChange::Release, Run::ALL), ":1");
        assert_eq!(change(&mut bench, UnitsChange::Release, Run::ALL), ":0", "nobody was held");
        bench.check(&[("SET a 2", "+OK"), ("DBSIZE", ":2")]);
        bench.check(&[("CAIRN.SNAPSHOT ROLLBACK moment", "+OK"), ("GET a", ELSEWHERE)]);
        assert_eq!(change(&mut bench, UnitsChange::Release, Run::ALL), ":1");
        bench.check(&[("GET a", "$1|1")]);
    }

    #[test]
    fn what_reaches_beyond_a_shard_is_refused_in_scripts_too() {
        let mut bench = Bench::new();
        bench.check(&[("SET a 1", "+OK"), ("MOVE a 1", ":1"), ("SET a 1", "+OK")]);
        assert_eq!(change(&mut bench, UnitsChange::Give(ShardId(3)), run_of("b")), ":1");
        for refused in [
            &[&b"MOVE"[..], b"a", b"5"][..],
            &[b"COPY", b"a", b"c", b"DB", b"5"],
            &[b"SWAPDB", b"0", b"1"],
            &[b"SORT", b"a", b"BY", b"w_*"],
            &[b"SORT", b"a", b"GET", b"{w_*}"],
        ] {
            assert!(bench.run(refused).starts_with(b"-ERR"), "{refused:?}");
        }
        bench.check(&[
            ("RPUSH l 3 1 2", ":3"),
            ("MSET {l}1 3 {l}2 2 {l}3 1", "+OK"),
            ("SORT l BY {l}*", "*3|$1|3|$1|2|$1|1"),
            ("SORT l BY nosort GET #", "*3|$1|3|$1|1|$1|2"),
            ("GET a", "$1|1"),
        ]);
    }

    #[test]
    fn a_transaction_is_executed_whole_or_not_at_all() {
        let mut bench = Bench::new();
        assert_eq!(change(&mut bench, UnitsChange::Give(ShardId(1)), run_of("a")), ":1");
        let mut body = Vec::new();
        for key in [&b"other"[..], b"a"] {
            let argv = [&b"SET"[..], key, b"1"];
            encode_op(&mut body, CommandId::Set, 0, Argv::from(&argv));
        }
        let reply = bench.internal(|out| encode_exec(out, &body));
        assert_eq!(String::from_utf8(reply).unwrap().trim_end(), ELSEWHERE);
        assert_eq!(bench.effects.elsewhere, 1);
        bench.check(&[("DBSIZE", ":0")]);
    }

    #[test]
    fn what_concerns_all_keys_minds_those_that_go() {
        let mut bench = Bench::new();
        bench.check(&[("MSET a 1 other 2", "+OK")]);
        let watch = Arc::default();
        bench.engine.watch(&watch, Db(0), b"a", 0).unwrap();
        assert!(!watch.is_broken(0));
        change(&mut bench, UnitsChange::Give(ShardId(1)), run_of("a"));
        assert!(watch.is_broken(0), "it may change elsewhere");
        // What is on its way would come back.
        bench.check(&[("FLUSHALL", ELSEWHERE), ("DBSIZE", ":1")]);
        let slot = Unit::of(0, b"a").get();
        let at = (u64::from(slot) << 48).to_string();
        bench.check(&[(&format!("SCAN {at}"), ELSEWHERE)]);
        let reply = bench.run(&[b"SCAN", b"0", b"COUNT", b"100"]);
        let reply = String::from_utf8(reply).unwrap();
        assert!(reply.contains(&at), "the next shard goes on there: {reply}");
        change(&mut bench, UnitsChange::Clear, run_of("a"));
        bench.check(&[("FLUSHALL", "+OK"), ("DBSIZE", ":0")]);
        // Another database is here whole or not at all.
        let whole = Unit::of(3, b"");
        change(&mut bench, UnitsChange::Give(ShardId(1)), Run { first: whole, last: whole });
        bench.db = Db(3);
        bench.check(&[("DBSIZE", ELSEWHERE), ("KEYS *", ELSEWHERE), ("FLUSHDB", ELSEWHERE)]);
    }

    #[test]
    fn what_is_kept_is_known_again() {
        let mut bench = Bench::new();
        change(&mut bench, UnitsChange::Give(ShardId(4)), Run::new(5, 9).unwrap());
        let units = Arc::clone(bench.engine.units());
        bench.engine.follow_units();
        assert_eq!(*bench.engine.units(), units);
        assert_eq!(units.of(Unit::new(5).unwrap()), Holding::Given(ShardId(4)));
        let wrong = change(&mut bench, UnitsChange::Take(1), Run::new(5, 9).unwrap());
        assert!(wrong.starts_with("-ERR"), "{wrong}");
    }
}
