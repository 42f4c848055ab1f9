//! What of the pool operations may take: bounds from above, so that whoever proposes them knows that
//! they will find room wherever they are applied. One that found none in its middle would stop its
//! replica.
//!
//! Under copy-on-write an operation takes what it adds, and a copy of whatever it changes: what it
//! changes dies, and is of use again two commits later.

use cairn_protocol::command::keys::{keys_and_flags, keys_of};
use cairn_protocol::command::spec::{Effort, KeyFlags, Space};
use cairn_protocol::command::{CommandId, Flags, Spec, databases};
use cairn_protocol::number::{parse_i64, parse_u64};
use cairn_protocol::op::{OpRef, Ops, operations};
use cairn_protocol::resp::Argv;
use cairn_store::databases::WAY_BYTES;
use cairn_store::layout::pool::blob::KEY_INLINE_MAX;
use cairn_store::{Db, Demand, PACKED_MAX, Record, Spare, Store, Type, Ways};

use crate::added::Added;
use crate::apply::Engine;
use crate::commands::databases::internal::DatabaseChange;
use crate::commands::snapshots;
use crate::deliveries::is_newer_trim;
use crate::failure::foresee;
use crate::json_room;

/// The way to a key: its table of slots, directories, leaf and what splits of them, and the note of a
/// tree that is dropped. What leads to all keys alike an entry copies once.
const PATH_BYTES: u64 = 5 << 10;
/// The nodes of a deadline, and what splits of them, where an old one goes and a new one comes.
const DEADLINE_BYTES: u64 = 5 << 10;
/// An argument of a command on which nothing else is known.
const ELEMENT_BYTES: u64 = 5 << 10;
/// A key or a value that lies in one block, or a packed collection that becomes a tree.
const SHORT_BYTES: u64 = 16 << 10;
/// The notes of what hung below a key that goes.
const NOTES_BYTES: u64 = 2 << 10;
/// The fixed part of a block, and what rounding to a size of block adds to small ones.
const BLOCK_BYTES: u64 = 64;
/// Header, fields and names in a block beside a value.
const BESIDE_BYTES: u64 = 96;
/// Digits of the longest floating point number, with its key.
const NUMBER_BYTES: u64 = 6 << 10;
/// Bytes of an encoded operation for each argument, at the least.
const ARGUMENT_BYTES: u64 = 4;
/// A bit below this one stretches a string by less than [`SHORT_BYTES`].
const NEAR_BITS: u64 = 8 * (SHORT_BYTES - (1 << 10));

/// The copies on the way to a key and to its deadline, among those of many keys. The mean is below half of this.
const KEY_BYTES: u64 = 2 << 10;

/// Operations of `bytes` encoded bytes, none of which [`is_wide`]: what they may take at most,
/// whatever they are.
pub fn demand_at_most(bytes: u64, ops: u64) -> Demand {
    let each = 2 * SHORT_BYTES + PATH_BYTES + DEADLINE_BYTES;
    let arguments = bytes / ARGUMENT_BYTES * (ELEMENT_BYTES + BLOCK_BYTES);
    Demand::of_any_size(bytes * 2 + ops * each + arguments)
}

/// Whether an operation may take more than its encoded bytes tell.
pub fn is_wide(op: &OpRef<'_>) -> bool {
    let (spec, argv) = (op.command.spec(), op.argv());
    op.has_staged()
        || match spec.effort {
            Effort::Operations => {
                operations(argv.get(1).unwrap_or_default()).flatten().any(|part| is_wide(&part))
            }
            _ => is_wide_with(spec, argv),
        }
}

/// The same of a command with such arguments, none of them staged.
pub fn is_wide_with(spec: &Spec, argv: Argv<'_>) -> bool {
    use Effort::*;
    let is_wide = match spec.effort {
        Short if is_newer_trim(spec, argv) => true,
        Short | Lent | Long | Operations => false,
        Count => argv.len() > 2,
        LastCount => argv.get(argv.len() - 1).and_then(parse_u64).is_some_and(|count| count > 1),
        // More arguments name several fields.
        Bits => argv.len() != 4 || parse_u64(&argv[2]).is_none_or(|bit| bit >= NEAR_BITS),
        Paths => !json_room::names_whole_documents(spec.id, argv),
        Keys | Ranks | Scores | Names | Area | Deliveries | Payload | Offset | Expired
        | Documents => true,
    };
    // One that rolls back writes all that it keeps.
    is_wide && spec.is_write() || spec.id == CommandId::SnapshotRollback
}

/// Whether what follows an operation copies the way to its keys again: it puts other tables in the place
/// of those that were copied, or has them kept.
pub fn begins_anew(command: CommandId) -> bool {
    use Space::{All, Database, Family, Snapshot, Tables, Units};
    matches!(command.spec().space, All | Database | Family | Snapshot | Tables | Units)
}

/// What must be left when an operation has been applied. What frees may have all there is.
pub fn spare_behind(command: CommandId) -> Spare {
    use Space::*;
    let spec = command.spec();
    match spec.space {
        All | Database | Units | Snapshot | Root => Spare::None,
        Deleted | DeletedString | DeletedIf | Evicted | Expired | Stages | Index => {
            Spare::Snapshots
        }
        Family if !spec.flags.contains(Flags::DENYOOM) => Spare::Snapshots,
        Stage | Family => Spare::Deletes,
        Nothing | Value | Values | ExpiringValues | Number | ExpiringNumber | Arguments
        | Stretched | StretchedToBit | LongestString | Sketch | Deadline | OptionalDeadline
        | OtherDatabase | Elements | Element | MovedElement | Members | MovedMember | Fields
        | Field | ExpiringFields | FieldDeadlines | ScoredMembers | PlacedMembers | Less
        | ListEnds | ListPlaces | Entry | LessEntries | Groups | Copy | Restored | Nearby
        | Sorted | SetOfAll | SetOfLeast | SetOfFirst | ZSetOfAll | ZSetOfLeast | ZSetOfFirst
        | Tables | Operations | Definition | Indexed | Document | Artifact => {
            match spec.flags.contains(Flags::DENYOOM) {
                true => Spare::Deletes,
                false => Spare::AChange,
            }
        }
    }
}

impl Engine {
    /// What operations take that only set or delete whole keys, told by their lengths; None for any others. A rare
    /// entry takes somewhat more, which [`Spare::Deletes`] has room for.
    pub fn demand_of_plain(&self, ops: Ops<'_>) -> Option<Demand> {
        use Space::*;
        let view = self.store.view();
        let (mut bytes, mut shortest, mut longest, mut last_db) = (0, u64::MAX, 0, None);
        for op in ops {
            let op = op.ok().filter(|op| !op.has_staged())?;
            let (args, own) = (op.argv().len() as u64, op.argv().total_bytes() as u64);
            let keys = match op.command.spec().space {
                Value | Number => 1,
                Values | ExpiringValues => args / 2,
                Deleted | Evicted => {
                    bytes += args * KEY_BYTES;
                    0
                }
                _ => return None,
            };
            if keys > 0 {
                bytes += own + own / 4 + keys * KEY_BYTES;
                shortest = shortest.min(if keys > 1 { 0 } else { own / 2 });
                longest = longest.max(own + BESIDE_BYTES);
            }
            if last_db.replace(op.db) != Some(op.db) && view.may_have_block(Db(op.db)) {
                bytes += WAY_BYTES + NOTES_BYTES;
            }
        }
        let blobs = Demand::of_lengths(0, shortest.min(longest)..=longest);
        (!self.has_derived())
            .then(|| self.store.demand_with_kept(Demand::of_nodes(bytes).and(blobs)))
    }

    /// What one operation, no transaction, may take at most, beside what was told of those before it in
    /// its entry: `ways` remembers them. What an entry takes for snapshots, whatever it does, comes on
    /// top ([`Store::demand_of_snapshots`]).
    pub fn demand(&self, op: &OpRef<'_>, ways: &mut Ways) -> Demand {
        foresee(op, || self.demand_by_row(op, ways))
    }

    fn demand_by_row(&self, op: &OpRef<'_>, ways: &mut Ways) -> Demand {
        use Space::*;
        if begins_anew(op.command) {
            *ways = Ways::default();
        }
        let demand = match op.command.spec().space {
            Nothing | Root | Snapshot => return Demand::default(),
            All | Database if self.store.view().may_have_block(Db(op.db)) => {
                Store::demand_of_drop().and(self.demand_of_family(op))
            }
            All | Database => return Store::demand_of_drop(),
            Family => self.demand_of_family(op),
            Tables if op.command == CommandId::SwapDb => {
                self.demand_of_change(op, false, ways).and(self.demand_of_swap(op))
            }
            Units if op.command == CommandId::InternalShardMap => Engine::demand_of_shard_map(op),
            Units => self.demand_of_units(op, PATH_BYTES + DEADLINE_BYTES),
            Tables if op.command == CommandId::SnapshotRollback => {
                let name = op.argv().get(2).unwrap_or_default();
                let users = snapshots::demand_of_users(&self.store, name, PATH_BYTES);
                self.demand_of_change(op, false, ways).and(users)
            }
            // An index has two records, and an alias one.
            Definition | Index => {
                let own = op.argv().total_bytes() as u64 + self.definition_bytes(op);
                Demand::of_any_size(3 * (PATH_BYTES + BESIDE_BYTES) + 2 * own)
            }
            // Its index takes all of it.
            Indexed => Demand::of_nodes(PATH_BYTES),
            Deleted => self.demand_of_removal(op, 1, ways),
            Stages => self.demand_of_removal(op, 1, ways).and(Store::demand_of_drop()),
            Evicted => self.demand_of_removal(op, 2, ways),
            Value | Values | ExpiringValues | Number | ExpiringNumber | Arguments | Stretched
            | StretchedToBit | LongestString | Sketch | Deadline | OptionalDeadline
            | OtherDatabase | Copy | Sorted | DeletedString | DeletedIf | Tables | Stage
            | Expired | Operations | Artifact => self.demand_of_change(op, false, ways),
            Elements | Element | MovedElement | Members | MovedMember | Fields | Field
            | ExpiringFields | FieldDeadlines | ScoredMembers | PlacedMembers | Less | ListEnds
            | ListPlaces | Entry | LessEntries | Groups | Restored | SetOfAll | SetOfLeast
            | SetOfFirst | Nearby | ZSetOfAll | ZSetOfLeast | ZSetOfFirst | Document => {
                self.demand_of_change(op, true, ways)
            }
        };
        let follows = self.has_derived() || self.derived_of_snapshot(Db(op.db)) > 0;
        let derived = if follows { self.demand_of_derived(op, ways) } else { Demand::default() };
        self.store.demand_with_kept(self.with_forks(op, demand.and(derived)))
    }

    /// `demand` with what comes on top where a database descends from a fork: the notes of the blocks that it gives
    /// up, and a copy of a value that changes its database.
    fn with_forks(&self, op: &OpRef<'_>, demand: Demand) -> Demand {
        let (view, spec, argv) = (self.store.view(), op.command.spec(), op.argv());
        let mut dbs = databases::named(spec.id, argv).map(|(_, db)| db).chain([op.db]);
        if !dbs.any(|db| view.shared_upto(Db(db)).is_ok_and(|upto| upto > 0)) {
            return demand;
        }
        let copied_bytes = match spec.space {
            Space::OtherDatabase => self.content_bytes(Db(op.db), &argv[1]),
            Space::LongestString => self.made(op).content_bytes,
            space if space.adopts_values() => self.staged_bytes(op),
            _ => 0,
        };
        let notes = Demand::of_nodes(NOTES_BYTES + demand.bytes / 8);
        demand.and(notes).and(Demand::of_any_size(2 * copied_bytes))
    }

    /// The room for the root blocks of two databases that are exchanged.
    fn demand_of_swap(&self, op: &OpRef<'_>) -> Demand {
        let mut named = databases::named(op.command, op.argv());
        match named.any(|(_, db)| self.store.view().may_have_block(Db(db))) {
            true => Demand::of_any_size(4 * WAY_BYTES),
            false => Demand::default(),
        }
    }

    /// The room for a change of a family's root blocks.
    fn demand_of_family(&self, op: &OpRef<'_>) -> Demand {
        let is_use = op.command == CommandId::InternalDatabase
            && DatabaseChange::read(op.argv()) == Some(DatabaseChange::Use);
        if is_use {
            return Demand::of_nodes(WAY_BYTES);
        }
        // All relatives may go. They are neighbours in the table.
        let (relatives, _) = self.store.view().relatives(Db(op.db)).unwrap_or_default();
        Demand::of_any_size(3 * WAY_BYTES + relatives * NOTES_BYTES)
    }

    /// What a command takes that changes its keys; `is_collection` says whether those hold hashes, lists,
    /// sets or sorted sets.
    fn demand_of_change(&self, op: &OpRef<'_>, is_collection: bool, ways: &mut Ways) -> Demand {
        let (spec, argv, added) = (op.command.spec(), op.argv(), self.added(op));
        // Keys that none of its specifications finds.
        let names = match spec.space {
            Space::Expired => argv.get(1).map_or(0, le_u64),
            // The staged argument.
            Space::Stage | Space::Artifact => 1,
            // The other database's.
            Space::Copy | Space::OtherDatabase => 1,
            // Where a long one is made.
            Space::LongestString => 1,
            _ => 0,
        };
        // What a command on collections writes is told key by key.
        let mut sum = if is_collection { Demand::default() } else { written(op) };
        for (at, flags) in keys_and_flags(spec, argv) {
            sum = sum.and(self.demand_of_way(op, &argv[at], ways));
            if argv[at].len() > KEY_INLINE_MAX {
                // It lies in chunks, and its blob is as short as any.
                sum = sum.and(Demand::of_any_size(0));
            }
            // A key that is only read may have expired, and then goes. XREADGROUP only says that it reads.
            let has_groups = spec.space == Space::Groups;
            let is_changed = has_groups || !flags.contains(KeyFlags::RO);
            let record = self.record(Db(op.db), &argv[at]).filter(|_| is_changed);
            if is_collection && is_changed {
                let added = match has_groups {
                    true => Some(self.deliveries(op, at).as_added()),
                    false => added.filter(|_| at == Engine::added_to(op.command)),
                };
                sum = sum.and(self.changes_in(op, &argv[at], record.as_ref(), added.as_ref()));
            } else if let Some(record) = &record {
                sum = sum.and(self.copies_of(op, record));
            }
            if record.is_some_and(|record| record.value().as_inline().is_none()) {
                // It may go as a whole.
                sum = sum.and(Demand::of_nodes(NOTES_BYTES));
            }
        }
        let names = Demand::of_nodes((PATH_BYTES + DEADLINE_BYTES) * names);
        let is_counted = added.is_some() || spec.space == Space::Document;
        sum.and(names).and(self.demand_of_staged(op, is_counted)).and(self.made(op).demand)
    }

    /// Bytes of the operation's arguments that were staged and are copied when it is applied.
    pub(crate) fn staged_bytes(&self, op: &OpRef<'_>) -> u64 {
        let argv = op.argv();
        let staged = (0..argv.len()).filter(|&at| op.staged(at).is_some());
        let lengths = staged.map(|at| self.record(Db::STAGE, &argv[at]));
        lengths.map(|record| record.map_or(0, |record| record.bytes())).sum()
    }

    /// What deleting the keys that begin at argument `first` copies of the way to them.
    fn demand_of_removal(&self, op: &OpRef<'_>, first: usize, ways: &mut Ways) -> Demand {
        let (view, db) = (self.store.view(), Db(op.db));
        let names = op.argv().iter().skip(first);
        // Damage is told by the command itself.
        let bytes = names.map(|name| ways.delete(&view, db, &self.store.key(name)).unwrap_or(0));
        Demand::of_nodes(bytes.sum())
    }

    /// What becomes of the operation's arguments that were staged: they are copied, or taken over,
    /// and then only their names are written again, with the value where that lies in their block.
    fn demand_of_staged(&self, op: &OpRef<'_>, is_counted: bool) -> Demand {
        if !op.has_staged() {
            return Demand::default();
        }
        let argv = op.argv();
        let staged = (0..argv.len()).filter(|&at| op.staged(at).is_some());
        let lengths = staged.map(|at| self.record(Db::STAGE, &argv[at]));
        let lengths = lengths.map(|record| record.map_or(0, |record| record.value().len()));
        if !op.command.spec().space.adopts_values() {
            let (stages, bytes) = lengths.fold((0, 0), |(n, sum), len| (n + 1, sum + len));
            let copies = if is_counted { 0 } else { bytes / 4 * 5 };
            return Demand::of_any_size(stages * PATH_BYTES + copies);
        }
        let key = argv.iter().map(<[u8]>::len).max().unwrap_or(0) as u64 + BESIDE_BYTES;
        lengths.fold(Demand::default(), |sum, len| {
            let block = if len < SHORT_BYTES { len + key } else { key };
            let written = 2 * (block + block / 4 + BLOCK_BYTES);
            // It leaves the stage, too.
            sum.and(Demand::of_lengths(PATH_BYTES + written, 0..=block))
        })
    }

    /// Damage is told by the command itself.
    pub(crate) fn record(&self, db: Db, name: &[u8]) -> Option<Record<'_>> {
        self.store.get(db, &self.store.key(name)).ok().flatten()
    }

    /// The way to a key.
    fn demand_of_way(&self, op: &OpRef<'_>, name: &[u8], ways: &mut Ways) -> Demand {
        let (db, key) = (Db(op.db), self.store.key(name));
        // Damage is told by the command itself.
        Demand::of_nodes(ways.write(&self.store.view(), db, &key, may_expire(op)).unwrap_or(0))
    }

    /// What is overwritten of a value is copied where it does not go as a whole.
    fn copies_of(&self, op: &OpRef<'_>, record: &Record<'_>) -> Demand {
        let (space, frees) =
            (op.command.spec().space, spare_behind(op.command) <= Spare::Snapshots);
        let is_replaced = matches!(space, Space::Copy | Space::LongestString);
        if frees || space.adopts_values() || is_replaced {
            return Demand::default();
        }
        let whole = Store::counted_bytes(record) / 4 * 5;
        let longest = whole + op.argv().total_bytes() as u64 + BESIDE_BYTES;
        if record.ty() == Type::String {
            // Of a long one the chunks that are written to, and a part of one at each end; one that
            // becomes long is written twice.
            let some = op.argv().total_bytes() as u64 + 3 * SHORT_BYTES + bit_pieces_bytes(op);
            return Demand::of_lengths((2 * whole).min(some), 0..=longest);
        }
        if record.ty() == Type::Json && op.argv().total_bytes() as u64 + whole > SHORT_BYTES {
            // Beside a longer key it may have to become a list.
            let list = Store::demand_of_places(0, 1);
            return Demand::of_any_size(2 * whole.min(SHORT_BYTES)).and(list);
        }
        // Only its own block is written again, with all of it if it is packed.
        let block = whole.min(SHORT_BYTES);
        Demand::of_lengths(2 * block, 0..=longest.min(SHORT_BYTES)).and(Demand::of_nodes(0))
    }

    /// What a command on collections changes at one of its keys, and what it adds there.
    fn changes_in(
        &self,
        op: &OpRef<'_>,
        name: &[u8],
        record: Option<&Record<'_>>,
        added: Option<&Added>,
    ) -> Demand {
        let key_bytes = name.len() as u64 + BESIDE_BYTES;
        let block = Demand::of_lengths(key_bytes / 4 * 5, key_bytes - BESIDE_BYTES..=key_bytes);
        let blocks = added.map_or(Demand::default(), |added| added.blocks);
        if op.command.spec().space == Space::Document {
            // Its blob is counted with its parts.
            return Demand::default();
        }
        if is_made(op.command.spec().space) {
            // What was there goes as a whole.
            return block;
        }
        if let Some(record) = record
            && let Some(tree) = self.store.view().tree(record)
        {
            let nodes = match record.ty() {
                Type::List => {
                    Store::demand_of_places(record.bytes(), places_changed(op, tree.len()))
                }
                Type::Stream => {
                    let (places, more_bytes) = match added {
                        Some(added) => (added.count, added.content_bytes),
                        None => (places_changed(op, tree.len()), 0),
                    };
                    let bytes = record.bytes().saturating_add(more_bytes);
                    let places = match is_newer_trim(op.command.spec(), op.argv()) {
                        true => places.saturating_add(self.trimmed(op).as_added().count),
                        false => places,
                    };
                    // Its own block has more fields.
                    Store::demand_of_places(bytes, places)
                        .and(Demand::of_any_size(2 * BESIDE_BYTES))
                }
                ty => {
                    let changed =
                        added.map_or_else(|| self.removed(op, tree.len()), |added| added.count);
                    let members = Store::demand_of_members(ty, tree.len(), changed);
                    if !(tree.has_deadlines() || gives_deadlines(op)) {
                        return block.and(blocks).and(members);
                    }
                    members.and(Store::demand_of_deadlines(tree.len(), changed))
                }
            };
            return block.and(blocks).and(nodes);
        }
        let held = record.map_or(2, |record| record.value().len());
        let packed_bytes = held + added.map_or(0, |added| added.packed_bytes);
        let longest = key_bytes + packed_bytes.min(PACKED_MAX as u64);
        let block = Demand::of_lengths(longest / 4 * 5, name.len() as u64..=longest);
        let Some(added) = added else {
            return block.and(Demand::of_nodes(op.argv().len() as u64 * BLOCK_BYTES * 8));
        };
        // It may be a tree when this comes, or become one: what is there lies in blocks of its own then.
        let moved_bytes = record.map_or(0, Engine::unpacked_bytes);
        let moved = match record {
            Some(_) => Demand::of_lengths(moved_bytes, 0..=held + BESIDE_BYTES),
            None => Demand::default(),
        };
        let nodes = match added.ty {
            Type::List => Store::demand_of_places(held, 1),
            Type::Stream => Store::demand_of_places(held, 1)
                .and(Store::demand_of_places(added.content_bytes, added.count))
                .and(Demand::of_any_size(2 * BESIDE_BYTES)),
            ty => {
                let members =
                    Store::demand_of_members(ty, 0, added.count + moved_bytes / BLOCK_BYTES);
                match gives_deadlines(op) {
                    true => members.and(Store::demand_of_deadlines(0, added.count)),
                    false => members,
                }
            }
        };
        block.and(blocks).and(moved).and(nodes)
    }

    /// Members that a command takes out of a collection, at most.
    fn removed(&self, op: &OpRef<'_>, len: u64) -> u64 {
        let (spec, argv) = (op.command.spec(), op.argv());
        if spec.space != Space::Less {
            return argv.len() as u64;
        }
        let removed = match spec.effort {
            Effort::Count => argv.get(2).map_or(1, |count| parse_u64(count).unwrap_or(0)),
            Effort::LastCount => argv.get(argv.len() - 1).and_then(parse_u64).unwrap_or(1),
            Effort::Ranks | Effort::Scores | Effort::Names => self.span(op).unwrap_or(0),
            _ => argv.len() as u64,
        };
        removed.min(len)
    }
}

/// Whether a command makes a value of others or of a payload, whatever was in its place.
fn is_made(space: Space) -> bool {
    use Space::*;
    matches!(
        space,
        Restored
            | SetOfAll
            | SetOfFirst
            | SetOfLeast
            | Nearby
            | ZSetOfAll
            | ZSetOfFirst
            | ZSetOfLeast
    )
}

/// Whether a command may give fields of a hash deadlines.
fn gives_deadlines(op: &OpRef<'_>) -> bool {
    matches!(op.command.spec().space, Space::ExpiringFields | Space::FieldDeadlines)
}

/// At how many places a command changes a list of `len` elements, at most.
fn places_changed(op: &OpRef<'_>, len: u64) -> u64 {
    if op.command.spec().space != Space::ListPlaces {
        // One at each end.
        return 2;
    }
    match op.argv().get(2).and_then(parse_i64) {
        Some(0) | None => len,
        Some(count) => count.unsigned_abs().min(len),
    }
}

/// The pieces of a long string that SETBIT and BITFIELD write again, beyond three.
pub(crate) fn bit_pieces_bytes(op: &OpRef<'_>) -> u64 {
    if op.command.spec().effort != Effort::Bits {
        return 0;
    }
    // Four arguments name a field, and it may lie across two pieces. A way leads to each.
    (op.argv().len() as u64 / 4) * 2 * (SHORT_BYTES + SHORT_BYTES / 8)
}

/// Whether an operation may give a key a deadline.
fn may_expire(op: &OpRef<'_>) -> bool {
    match op.command.spec().space {
        Space::Value | Space::ExpiringNumber | Space::OptionalDeadline => op.argv().len() > 3,
        // A pair has four.
        Space::ExpiringValues => op.argv().len() > 4,
        Space::Deadline | Space::OtherDatabase | Space::Copy | Space::Restored | Space::Sorted => {
            true
        }
        _ => false,
    }
}

/// The blocks that an operation's arguments are written to.
fn written(op: &OpRef<'_>) -> Demand {
    let argv = op.argv();
    let bytes = argv.total_bytes() as u64;
    let own = bytes + bytes / 4 + argv.len() as u64 * BLOCK_BYTES;
    let own = Demand::of_lengths(own, 0..=BESIDE_BYTES);
    let own = match op.command.spec().space {
        // `1e4900` comes to as many digits.
        Space::ExpiringNumber => own.and(Demand::of_lengths(2 * NUMBER_BYTES, 0..=NUMBER_BYTES)),
        _ => own,
    };
    let names = keys_of(op.command.spec(), argv).map(|at| argv[at].len()).max().unwrap_or(0) as u64;
    argv.iter().skip(1).fold(own, |sum, argument| {
        let len = argument.len() as u64;
        sum.and(Demand::of_lengths(0, len..=len + names + BESIDE_BYTES))
    })
}

fn le_u64(bytes: &[u8]) -> u64 {
    bytes.try_into().map_or(0, u64::from_le_bytes)
}
