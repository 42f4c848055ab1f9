//! Predicts from the command table which keys an operation may make ready for blocked clients.
//! Anything missed is found after the operation is applied.

use std::collections::BTreeSet;

use cairn_engine::{Engine, KeyId};
use cairn_protocol::command::CommandId;
use cairn_protocol::command::blocking::{moved_count, required_len};
use cairn_protocol::command::databases;
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::{Categories, KeyFlags, Space, ValueType};
use cairn_protocol::op::{OpRef, operations};
use cairn_store::{Db, Type};

use super::delivery_attempt::serves;
use super::queues::Queues;

/// Maximum delivery attempts after a write that may add any number of elements. Further clients are
/// served later if elements remain.
const ASSUMED_COUNT: usize = 16;

/// A key that may receive elements or members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyKey {
    /// The key.
    pub place: KeyId,
    /// Upper bound on the elements added.
    pub count: usize,
    /// The key's resulting type. A list cannot serve a client that is blocked on a sorted set.
    pub from: ValueType,
    /// The key's total length, if known.
    pub len: Option<u64>,
}

impl ReadyKey {
    /// Creates a ready key of unknown length.
    pub fn new(place: KeyId, count: usize, from: ValueType) -> ReadyKey {
        ReadyKey { place, count, from, len: None }
    }

    /// Returns whether the key may serve the blocked operation `tried`.
    pub fn may_serve(&self, tried: &OpRef<'_>) -> bool {
        (self.from == ValueType::Any || self.from == tried.command.spec().value_type)
            && self.len.is_none_or(|len| len >= required_len(tried))
    }
}

/// The keys that earlier, unapplied steps write. The engine cannot tell what they will hold when
/// the next step runs.
#[derive(Debug)]
pub struct WrittenKeys {
    keys: BTreeSet<KeyId>,
    is_all: bool,
}

impl WrittenKeys {
    /// Returns the empty set.
    pub fn nothing() -> WrittenKeys {
        WrittenKeys { keys: BTreeSet::new(), is_all: false }
    }

    /// Returns the set of all keys.
    pub fn anything() -> WrittenKeys {
        WrittenKeys { keys: BTreeSet::new(), is_all: true }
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

    /// Returns the type that the key in argument `at` will have at the next step, or `None` if
    /// unknown.
    fn known_type(&self, engine: &Engine, op: &OpRef<'_>, at: usize) -> Option<Option<Type>> {
        let (db, name) = (Db(op.db), op.argv().get(at)?);
        let is_known = !self.is_all && !self.keys.contains(&(db, engine.hash(name).hash));
        is_known.then(|| engine.key_type(db, name, 0))
    }

    /// Returns whether `op` is certain to add nothing to the key in argument `at`. No delivery
    /// should be scheduled after such a write, or the client would miss the next one.
    fn adds_nothing(&self, engine: &Engine, op: &OpRef<'_>, at: usize) -> bool {
        let spec = op.command.spec();
        let is_source_empty = (spec.space, spec.value_type) == (Space::Moved, ValueType::List)
            && self.known_type(engine, op, 1).is_some_and(|held| held != Some(Type::List));
        let needs_one = matches!(op.command, CommandId::LPushX | CommandId::RPushX);
        let has_no_room_for_it = match self.known_type(engine, op, at) {
            Some(None) => needs_one,
            Some(Some(ty)) => {
                matches!(spec.space, Space::Elements | Space::Moved) && !serves(ty, spec)
            }
            None => false,
        };
        is_source_empty || has_no_room_for_it
    }
}

/// Appends the keys that `op` may make ready, once each and in argument order. `queues` has the
/// awaited keys, and `written` the keys written by earlier steps.
pub fn collect_ready_keys(
    engine: &Engine,
    queues: &Queues,
    op: &OpRef<'_>,
    written: &mut WrittenKeys,
    ready_keys: &mut Vec<ReadyKey>,
) {
    let (spec, argv) = (op.command.spec(), op.argv());
    if op.command == CommandId::InternalExec {
        let body = operations(argv.get(1).unwrap_or_default()).flatten();
        return body
            .for_each(|part| collect_ready_keys(engine, queues, &part, written, ready_keys));
    }
    let databases = other_databases(op);
    if op.command == CommandId::SwapDb {
        written.add(engine, op);
        let places = databases.flat_map(|db| queues.keys_in(db)).take(ASSUMED_COUNT);
        return ready_keys
            .extend(places.map(|place| ReadyKey::new(place, ASSUMED_COUNT, ValueType::Any)));
    }
    // MOVE and COPY may create a key in another database, which they specify by number.
    let moved = argv.get(if op.command == CommandId::Copy { 2 } else { 1 }).unwrap_or_default();
    ready_keys.extend(databases.map(|db| {
        let place = (db, engine.hash(moved).hash);
        ReadyKey::new(place, ASSUMED_COUNT, ValueType::Any)
    }));
    let count = match (spec.space, spec.value_type) {
        (Space::Elements, ValueType::List) => argv.len().saturating_sub(2),
        // Each member comes with a longitude and a latitude.
        (Space::Elements, _) if spec.categories.contains(Categories::GEO) => {
            (argv.len().saturating_sub(2) / 3).max(1)
        }
        // Each member comes with a score.
        (Space::Elements, ValueType::ZSet) => (argv.len().saturating_sub(2) / 2).max(1),
        (Space::Part, ValueType::List) => 1,
        (Space::Moved, ValueType::List) => moved_count(argv).min(ASSUMED_COUNT as u64) as usize,
        _ => ASSUMED_COUNT,
    };
    for (at, flags) in keys_and_flags(spec, argv) {
        if !flags.contains(KeyFlags::INSERT) && !flags.contains(KeyFlags::UPDATE) {
            continue;
        }
        let place = (Db(op.db), engine.hash(&argv[at]).hash);
        if queues.waiting(place).next().is_none() || written.adds_nothing(engine, op, at) {
            continue;
        }
        match ready_keys
            .iter_mut()
            .find(|ready_key| ready_key.place == place && ready_key.from == spec.value_type)
        {
            Some(ready_key) => ready_key.count += count,
            None => ready_keys.push(ReadyKey::new(place, count, spec.value_type)),
        }
    }
    written.add(engine, op);
}

/// Returns the databases that an operation targets besides its own.
fn other_databases<'a>(op: &OpRef<'a>) -> impl Iterator<Item = Db> + use<'a> {
    // Skip CAIRN.DB subcommands: DIFF changes nothing, and ADOPT's argument is only a source.
    let is_target = op.command.spec().parent != Some(CommandId::Db);
    databases::numeric_args(op.command, op.argv()).filter(move |_| is_target).map(|(_, db)| Db(db))
}
