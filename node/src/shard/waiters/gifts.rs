//! What an operation may bring to keys that somebody waits for, as far as its row in the command table
//! tells. What it does not tell is found when the operation has been applied.

use std::collections::BTreeSet;

use cairn_engine::{Engine, KeyId};
use cairn_protocol::command::CommandId;
use cairn_protocol::command::blocking::{least_len, moved_count};
use cairn_protocol::command::databases;
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::{Categories, KeyFlags, Space, ValueType};
use cairn_protocol::op::{OpRef, operations};
use cairn_store::{Db, Type};

use super::hand_over::serves;
use super::queues::Queues;

/// For so many clients at most something is tried behind a write that may bring any number of elements;
/// for the others it is tried when there are more.
const UNKNOWN: usize = 16;

/// Elements or members that may come to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gift {
    /// To which key.
    pub place: KeyId,
    /// How many at most.
    pub count: usize,
    /// The type that the key gets: elements of a list are of no use to a client that waits for a sorted set.
    pub from: ValueType,
    /// How many the key has in all, where that is known.
    pub len: Option<u64>,
}

impl Gift {
    /// One for a key whose length is not known.
    pub fn new(place: KeyId, count: usize, from: ValueType) -> Gift {
        Gift { place, count, from, len: None }
    }

    /// Whether it may be something for `tried`.
    pub fn may_serve(&self, tried: &OpRef<'_>) -> bool {
        (self.from == ValueType::Any || self.from == tried.command.spec().value_type)
            && self.len.is_none_or(|len| len >= least_len(tried))
    }
}

/// Keys that are written before the next step is executed: what they will hold then is not known.
#[derive(Debug)]
pub struct Written {
    keys: BTreeSet<KeyId>,
    is_all: bool,
}

impl Written {
    /// No key so far.
    pub fn nothing() -> Written {
        Written { keys: BTreeSet::new(), is_all: false }
    }

    /// Perhaps each of them.
    pub fn anything() -> Written {
        Written { keys: BTreeSet::new(), is_all: true }
    }

    fn add(&mut self, engine: &Engine, op: &OpRef<'_>) {
        use Space::{All, Database, Family, Merged, Snapshot, Tables, Units};
        self.is_all |= matches!(
            op.command.spec().space,
            All | Database | Family | Merged | Snapshot | Tables | Units
        );
        if self.is_all {
            return;
        }
        let written = keys_and_flags(op.command.spec(), op.argv());
        let written = written.filter(|(_, flags)| !flags.contains(KeyFlags::RO));
        self.keys.extend(written.map(|(at, _)| (Db(op.db), engine.hash(&op.argv()[at]).hash)));
    }

    /// What the key that an argument names holds when the next step is executed; None if that is not known.
    fn held(&self, engine: &Engine, op: &OpRef<'_>, at: usize) -> Option<Option<Type>> {
        let (db, name) = (Db(op.db), op.argv().get(at)?);
        let is_known = !self.is_all && !self.keys.contains(&(db, engine.hash(name).hash));
        is_known.then(|| engine.holds(db, name, 0))
    }

    /// Whether `op` surely adds nothing to its key at `at`. Whoever was called for that would miss what comes
    /// next.
    fn is_in_vain(&self, engine: &Engine, op: &OpRef<'_>, at: usize) -> bool {
        let spec = op.command.spec();
        let is_source_empty = (spec.space, spec.value_type) == (Space::Moved, ValueType::List)
            && self.held(engine, op, 1).is_some_and(|held| held != Some(Type::List));
        let needs_one = matches!(op.command, CommandId::LPushX | CommandId::RPushX);
        let has_no_room_for_it = match self.held(engine, op, at) {
            Some(None) => needs_one,
            Some(Some(ty)) => {
                matches!(spec.space, Space::Elements | Space::Moved) && !serves(ty, spec)
            }
            None => false,
        };
        is_source_empty || has_no_room_for_it
    }
}

/// Adds what `op` may bring, each key once, in the order in which the operation names them. `queues` says
/// which keys are waited for, `written` what the steps before it have written.
pub fn add_gifts(
    engine: &Engine,
    queues: &Queues,
    op: &OpRef<'_>,
    written: &mut Written,
    gifts: &mut Vec<Gift>,
) {
    let (spec, argv) = (op.command.spec(), op.argv());
    if op.command == CommandId::InternalExec {
        let body = operations(argv.get(1).unwrap_or_default()).flatten();
        return body.for_each(|part| add_gifts(engine, queues, &part, written, gifts));
    }
    let databases = other_databases(op);
    if op.command == CommandId::SwapDb {
        written.add(engine, op);
        let places = databases.flat_map(|db| queues.keys_in(db)).take(UNKNOWN);
        return gifts.extend(places.map(|place| Gift::new(place, UNKNOWN, ValueType::Any)));
    }
    // MOVE and COPY name their key's place in another database by its number alone.
    let moved = argv.get(if op.command == CommandId::Copy { 2 } else { 1 }).unwrap_or_default();
    gifts.extend(databases.map(|db| {
        let place = (db, engine.hash(moved).hash);
        Gift::new(place, UNKNOWN, ValueType::Any)
    }));
    let count = match (spec.space, spec.value_type) {
        (Space::Elements, ValueType::List) => argv.len().saturating_sub(2),
        // Each with a longitude and a latitude.
        (Space::Elements, _) if spec.categories.contains(Categories::GEO) => {
            (argv.len().saturating_sub(2) / 3).max(1)
        }
        // Each with its score.
        (Space::Elements, ValueType::ZSet) => (argv.len().saturating_sub(2) / 2).max(1),
        (Space::Part, ValueType::List) => 1,
        (Space::Moved, ValueType::List) => moved_count(argv).min(UNKNOWN as u64) as usize,
        _ => UNKNOWN,
    };
    for (at, flags) in keys_and_flags(spec, argv) {
        if !flags.contains(KeyFlags::INSERT) && !flags.contains(KeyFlags::UPDATE) {
            continue;
        }
        let place = (Db(op.db), engine.hash(&argv[at]).hash);
        if queues.waiting(place).next().is_none() || written.is_in_vain(engine, op, at) {
            continue;
        }
        match gifts.iter_mut().find(|gift| gift.place == place && gift.from == spec.value_type) {
            Some(gift) => gift.count += count,
            None => gifts.push(Gift::new(place, count, spec.value_type)),
        }
    }
    written.add(engine, op);
}

/// The databases that an operation names beside its own.
fn other_databases<'a>(op: &OpRef<'a>) -> impl Iterator<Item = Db> + use<'a> {
    // DIFF changes nothing, and what ADOPT names is its source.
    let is_target = op.command.spec().parent != Some(CommandId::Db);
    databases::named(op.command, op.argv()).filter(move |_| is_target).map(|(_, db)| Db(db))
}
