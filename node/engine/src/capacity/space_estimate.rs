//! Estimates operations' use of the pool and the memory limits from their lengths and
//! [effort](crate::quota::effort).
//!
//! An estimate can only admit a write. If it does not fit, speculative execution measures the
//! actual use. An underestimate consumes some of the pool's [reserve](SpaceReserve) or temporarily grows
//! the pool.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_protocol::command::keys::{keys_and_flags, keys_of};
use cairn_protocol::command::spec::{Categories, KeyFlags, Space, ValueType};
use cairn_protocol::command::{AnsweredBy, CommandId, Flags, databases};
use cairn_protocol::number::parse_u64;
use cairn_protocol::op::{OpRef, Ops, operations};
use cairn_protocol::transaction::Step;
use cairn_store::databases::{INDEXED_BYTES, PATH_BYTES, RELATIVE_BYTES};
use cairn_store::{Db, Demand, SpaceReserve, Store, Trees};

use crate::base::failure::inspect_or_default;
use crate::capacity::effort::{is_amplifying_command, json_paths, renames};
use crate::commands::{bits, patch};
use crate::entry::engine::Engine;
use crate::index::catalogue;
use crate::index::derived::Derived;
use crate::keyspace::admission::limit_of;
use crate::keyspace::{consolidation, database_names, tenant_databases, tenants};
use crate::values::module::attribute_columns;
use crate::values::{string, table};

/// Bytes of tree nodes copied on write to reach one key or member, when many are written together.
/// The average is less than half of this.
const KEY_PATH_BYTES: u64 = 2 << 10;
/// A family's root blocks are adjacent in the table, so any further ones share their paths.
const SCATTERED_BLOCKS_MAX: u64 = 1024;
/// The next three constants bound the total copy-on-write cost of reaching keys: the size of the
/// slot tables, then the bytes per key in the tries and in the expiry tree.
const TABLES_BYTES: u64 = 512 << 10;
const TRIE_SHARE_BYTES: u64 = 32;
const LISTED_SHARE_BYTES: u64 = 80;
/// Copy-on-write bytes for one edit within a value.
const EDIT_COPY_BYTES: u64 = 16 << 10;
/// The overhead of a key, a member or an element.
const OVERHEAD_BYTES: u64 = 96;
/// Growth from converting a packed collection to a tree, or a sparse HyperLogLog to dense.
const UNPACKED_BYTES: u64 = 12 << 10;
/// The size of the largest table of integers as a tree: 512 members, as a set or as a sorted set.
const UNPACKED_SET_BYTES: u64 = 28 << 10;
const UNPACKED_ZSET_BYTES: u64 = 42 << 10;
/// Expansion factor for a value computed from other values or parsed from JSON text.
const COMPUTED_FACTOR: u64 = 4;
/// Expansion factor for copies of scattered elements and for term postings.
const SCATTERED_FACTOR: u64 = 16;
/// Index bytes copied per byte of text: one chunk for every four bytes.
const TEXT_COPY_FACTOR: u64 = 512;
/// A key's existing text up to this size is assumed to be indexed already, without checking. If it
/// is not, the cost of indexing it fits in any limit's margin.
const UNCHECKED_TEXT_BYTES: u64 = 2 << 10;
/// Copies up to this size do not justify speculative execution.
const SMALL_COPY_BYTES: u64 = 256 << 10;

/// The estimated space use of some operations. Sums saturate.
#[derive(Clone, Copy, Debug, Default)]
pub struct Estimate {
    /// Pool space for storing the operations' arguments.
    own: Demand,
    /// Bytes of data that the operations are known to add.
    pub requested_bytes: u64,
    /// Further bytes of data that the operations may add.
    uncertain_bytes: u64,
    keys: u64,
    /// Bytes copied on write within values and within indexes, respectively.
    copied_bytes: u64,
    index_copied_bytes: u64,
    /// Bytes that earlier, unapplied operations may have added to a key.
    unapplied_bytes: u64,
}

fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

impl Estimate {
    /// Creates an empty estimate for operations that will run after pending ones, which add
    /// `unapplied_bytes`.
    pub fn after_pending(unapplied_bytes: u64) -> Estimate {
        Estimate { unapplied_bytes, ..Estimate::default() }
    }

    /// Returns the content bytes that the operations may add.
    pub fn added_bytes(&self) -> u64 {
        self.requested_bytes.saturating_add(self.uncertain_bytes)
    }

    /// Whether the operations may change an index.
    pub(crate) fn is_indexed(&self) -> bool {
        self.index_copied_bytes > 0
    }

    /// Returns the pool space that the operations may need. Copy-on-write copies each block at most
    /// once, so that cost is capped at the size of the existing data.
    pub fn demand(&self, store: &Store) -> Demand {
        // The first keys copy the slot tables and upper nodes that later keys share.
        let path_bytes = self.keys * KEY_PATH_BYTES / 2;
        let mut copies = [
            path_bytes + path_bytes.min(4 * TABLES_BYTES),
            self.copied_bytes,
            self.index_copied_bytes,
        ];
        if copies.iter().any(|bytes| *bytes > SMALL_COPY_BYTES) {
            let (view, totals) = (store.view(), store.view().totals());
            let ways = |db| {
                let listed = if view.may_list(db) { view.expires(db) } else { 0 };
                view.len(db) * TRIE_SHARE_BYTES + listed * LISTED_SHARE_BYTES
            };
            let ways = Db::classic().map(ways).sum::<u64>() + totals.keys * LISTED_SHARE_BYTES;
            let all = [ways, store.usage().live_bytes, 2 * index_bytes(store)];
            copies = std::array::from_fn(|at| copies[at].min(all[at] + TABLES_BYTES));
        }
        let bytes = copies.into_iter().fold(self.added_bytes(), u64::saturating_add);
        let rest = Demand::of_nodes(bytes.saturating_sub(self.own.bytes).min(u64::MAX >> 8));
        store.demand_with_dead_lists(if bytes == 0 { self.own } else { self.own.and(rest) })
    }

    /// Returns the pool space that justifies waiting or evicting keys: the size of the operations'
    /// arguments, plus a small allowance for copy-on-write.
    pub fn min_demand(&self, store: &Store) -> Demand {
        let mut demand = self.demand(store);
        demand.bytes = demand.bytes.min(self.own.bytes.saturating_add(SMALL_COPY_BYTES));
        demand
    }

    /// Adds all of `ops` to the estimate.
    pub fn add_all(&mut self, engine: &Engine, ops: Ops<'_>) {
        ops.flatten().for_each(|op| self.add(engine, &op));
    }

    /// Adds a command or transaction to the estimate.
    pub fn add(&mut self, engine: &Engine, op: &OpRef<'_>) {
        // A request's operations share one dedup record.
        self.keys += u64::from(op.dedup_id().is_some_and(|once| once.step == 0 && once.part <= 1));
        self.keys += u64::from(op.fence().is_some());
        if op.command != CommandId::InternalExec {
            return inspect_or_default(op, || self.add_command(engine, op));
        }
        for part in operations(op.argv().get(1).unwrap_or_default()).flatten() {
            if part.command == CommandId::InternalStoredPart {
                let stored =
                    Step::of(op).and_then(|step| engine.prepared_operations(step.id).ok()?);
                self.add_all(engine, operations(&stored.unwrap_or_default()));
            }
            // Track what each command adds, because later commands can copy that data, and memory
            // limits never stop a transaction partway.
            let before = self.requested_bytes;
            inspect_or_default(&part, || self.add_command(engine, &part));
            self.unapplied_bytes = self.unapplied_bytes.max(self.requested_bytes - before);
        }
    }

    fn add_command(&mut self, engine: &Engine, op: &OpRef<'_>) {
        use Space::*;
        let (spec, argv) = (op.command.spec(), op.argv());
        let args = argv.len() as u64;
        match spec.space {
            Nothing | Root | Snapshot | Operations => return,
            Values | Number => {
                let keys = if args > 3 { keys_of(spec, argv).count().max(1) as u64 } else { 1 };
                self.keys += keys;
                self.write(engine, op, keys);
            }
            // Evicted keys are often adjacent in the trie, so deleting them copies fewer nodes per
            // key.
            Evicted => self.keys += 4 + args / 4,
            Deleted | Indexed => self.keys += args.saturating_sub(1),
            DeletedIf | Tables => self.keys += 4,
            All if tenants::has_tenants(&engine.store.view()).unwrap_or(false) => {
                let totals = engine.store.view().totals();
                self.own = self.own.and(Store::demand_of_drop());
                add(&mut self.copied_bytes, (totals.databases + totals.snapshots) * RELATIVE_BYTES);
            }
            // A tenant's FLUSHALL also empties its named databases.
            Database if Db(op.db).belongs_to_tenant() && args > 1 => {
                self.own = self.own.and(Store::demand_of_drop());
                self.family(engine, op);
            }
            Names if Db(op.db).belongs_to_tenant() => {
                let (relatives, _) = engine.store.view().relatives(Db(op.db)).unwrap_or_default();
                self.keys += 1;
                self.write(engine, op, 1);
                let changed = relatives.min(tenant_databases::SWEEP_CHANGES_MAX as u64);
                add(&mut self.copied_bytes, changed * KEY_PATH_BYTES);
                if !engine.store.view().is_indexed(Db(op.db)).unwrap_or(true) {
                    add(&mut self.copied_bytes, relatives * INDEXED_BYTES);
                }
            }
            All | Database => self.own = self.own.and(Store::demand_of_drop()),
            Family => self.family(engine, op),
            Patched => self.patch(engine, op),
            Merged => self.merge(engine, op),
            Names => {
                let record = database_names::record_name(cairn_protocol::database::slot(op.db));
                self.keys += 1;
                self.write(engine, op, 1);
                return add(&mut self.uncertain_bytes, engine.content_bytes(Db::STAGE, &record));
            }
            Pages => add(&mut self.index_copied_bytes, consolidation::STEP_COPY_BYTES),
            Units | Index => add(&mut self.copied_bytes, EDIT_COPY_BYTES + engine.effort(op)),
            Stage | Definition | Part | Extended | OtherDatabase | Elements | Moved | FieldTtls
            | RemovedElements | Groups | Document | Copy | Computed | Restored => {
                self.edit(engine, op);
            }
        }
        if engine.store.view().may_have_block(Db(op.db)) {
            add(&mut self.copied_bytes, PATH_BYTES);
        }
        if engine.store.may_have_derived() {
            self.index(engine, op);
        }
    }

    /// Accounts for a command that may change every root block of a family.
    fn family(&mut self, engine: &Engine, op: &OpRef<'_>) {
        let (relatives, _) = engine.store.view().relatives(Db(op.db)).unwrap_or_default();
        let (view, db) = (engine.store.view(), Db(op.db));
        // A command on a tenant's named database leaves the others alone.
        let is_confined = op.command != CommandId::FlushDb
            && db.belongs_to_tenant()
            && db.member() >= Db::CLASSIC;
        let others = if is_confined { 0 } else { relatives.saturating_sub(SCATTERED_BLOCKS_MAX) };
        let bytes = relatives.min(SCATTERED_BLOCKS_MAX) * KEY_PATH_BYTES + others * RELATIVE_BYTES;
        add(&mut self.copied_bytes, PATH_BYTES + bytes);
        if matches!(op.command, CommandId::DbBranch | CommandId::DbRollback | CommandId::DbAdopt)
            && matches!(limit_of(&view, db), Ok(Some(_)))
        {
            // Later commands may copy keys from any database of the family, and speculative
            // execution cannot measure anything after a fork. So assume the size of the largest
            // database.
            let is_adopting = op.command == CommandId::DbAdopt;
            let sources = if is_adopting { view.family(db) } else { view.with_same_owner(db) };
            let sizes = sources.into_iter().flatten().map(|(db, _)| view.bytes_with_derived(db));
            self.unapplied_bytes = sizes.fold(self.unapplied_bytes, u64::max);
        }
    }

    /// Accounts for a merge, which may copy every key that the branch changed.
    fn merge(&mut self, engine: &Engine, op: &OpRef<'_>) {
        let (keys, bytes) = engine.changes_of_branch(op).unwrap_or_default();
        let bytes = bytes.saturating_add(self.unapplied_bytes);
        self.family(engine, op);
        self.keys += keys;
        add(&mut self.uncertain_bytes, bytes.saturating_mul(COMPUTED_FACTOR));
        add(&mut self.copied_bytes, keys.saturating_mul(EDIT_COPY_BYTES));
        // Count both databases' indexes, since the merge may add the branch's indexes to the origin
        // before it writes the keys.
        let view = engine.store.view();
        let sides = databases::numeric_args(op.command, op.argv()).map(|(_, db)| db).chain([op.db]);
        let mut indexes = BTreeMap::new();
        for db in sides.map(Db) {
            engine.derived.indexes.with(&view, db, |set| {
                let all =
                    set.all().map(|it| ((it.name.clone(), it.encoded.clone()), Arc::clone(it)));
                indexes.extend(all);
            });
        }
        if indexes.is_empty() {
            return;
        }
        // A change in the branch may cause the origin's whole value to be indexed.
        let bytes = bytes.saturating_add(engine.bytes_merged_into(op).unwrap_or_default());
        for index in indexes.values() {
            let words = index.tokenized_bytes(bytes, None);
            let (added, copied) = index.maintenance_bytes(bytes.div_ceil(keys.max(1)));
            add(&mut self.uncertain_bytes, bytes.saturating_add(added.saturating_mul(keys)));
            add(&mut self.uncertain_bytes, words.saturating_mul(SCATTERED_FACTOR));
            add(&mut self.index_copied_bytes, copied.saturating_mul(keys));
            add(&mut self.index_copied_bytes, words.max(bytes).saturating_mul(TEXT_COPY_FACTOR));
        }
    }

    /// Accounts for one piece of a migrating value.
    fn patch(&mut self, engine: &Engine, op: &OpRef<'_>) {
        let Some(header) = patch::header_of(op) else { return };
        let steps = u64::from(header.steps);
        let (count, uncertain_bytes) = match header.meta.ty.trees() {
            Trees::List | Trees::TwoLists => (1 + steps / 4, 2 * Store::list_cost()),
            // Chunks of zeros are accounted, but not sent.
            Trees::None => (
                steps.max(1),
                Store::cost(0, header.string_bytes.saturating_sub(header.base_len.unwrap_or(0))),
            ),
            // A member may also have a TTL or a rank.
            Trees::Members | Trees::Fields | Trees::Scored => {
                (1 + steps, steps * OVERHEAD_BYTES / 2)
            }
        };
        self.keys += 1;
        self.write(engine, op, count);
        add(&mut self.uncertain_bytes, uncertain_bytes);
        if header.base_len.is_some() {
            add(&mut self.copied_bytes, EDIT_COPY_BYTES + 2 * steps * KEY_PATH_BYTES);
        }
    }

    /// Adds a command's arguments, which form `count` keys or elements.
    fn write(&mut self, engine: &Engine, op: &OpRef<'_>, count: u64) {
        let is_adopted = op.command.spec().space.adopts_values();
        let staged_bytes = engine.staged_bytes(op);
        let bytes = op.argv().total_bytes() as u64 + if is_adopted { 0 } else { staged_bytes };
        let each = bytes / count;
        self.own = self.own.and(Demand::of_lengths(bytes, each..=each + OVERHEAD_BYTES / 3));
        self.add_content(bytes + bytes / 8 + count * OVERHEAD_BYTES);
        add(&mut self.unapplied_bytes, staged_bytes);
    }

    fn add_content(&mut self, bytes: u64) {
        add(&mut self.requested_bytes, bytes);
        add(&mut self.unapplied_bytes, bytes);
    }

    /// Adds a command that edits a value or builds one from more than its arguments.
    fn edit(&mut self, engine: &Engine, op: &OpRef<'_>) {
        use Space::*;
        let (spec, argv, unapplied_bytes) = (op.command.spec(), op.argv(), self.unapplied_bytes);
        let (mut args, own_bytes) = (argv.len() as u64, self.own.bytes);
        if op.command == CommandId::Scatter {
            // Each row is a field and a value.
            args += 2 * table::scattered_rows(argv, engine.staged_bytes(op));
        }
        let is_in_order = matches!(spec.value_type, ValueType::List | ValueType::Stream);
        self.keys += 1;
        let is_dense = is_in_order || spec.value_type == ValueType::VectorSet;
        self.write(engine, op, if is_dense { 1 + args / 8 } else { args.max(2) - 1 });
        let own_bytes = self.own.bytes - own_bytes;
        let held = || engine.bytes_of_keys(op).saturating_add(unapplied_bytes);
        let scattered = || engine.extra_effort(op).saturating_mul(SCATTERED_FACTOR);
        let (uncertain_bytes, copied_bytes) = match spec.space {
            // Double the argument size: element names are stored twice, and a stored number may be
            // larger than its text. Splits are rare, so the pool's reserve covers them.
            _ if spec.value_type == ValueType::VectorSet => {
                let column_bytes = 2 * attribute_columns::COLUMNS_MAX as u64 * KEY_PATH_BYTES;
                (2 * own_bytes + UNPACKED_BYTES, 2 * EDIT_COPY_BYTES + column_bytes)
            }
            _ if spec.value_type == ValueType::Suggestions => (2 * own_bytes, 0),
            Elements if is_in_order => (0, scattered()),
            Elements if spec.value_type == ValueType::Set => {
                (0, args * KEY_PATH_BYTES + UNPACKED_SET_BYTES)
            }
            Elements | FieldTtls => (0, args * KEY_PATH_BYTES),
            RemovedElements if spec.value_type == ValueType::List => {
                let count =
                    argv.get(2).and_then(|it| parse_u64(it.strip_prefix(b"-").unwrap_or(it)));
                (
                    0,
                    count
                        .filter(|it| *it > 0)
                        .unwrap_or(u64::MAX)
                        .saturating_mul(EDIT_COPY_BYTES)
                        .min(held()),
                )
            }
            RemovedElements => (0, scattered().saturating_add(args * KEY_PATH_BYTES)),
            // The elements are copied before their old blocks are freed.
            Moved if is_amplifying_command(spec, argv) => {
                let bytes = engine.extra_effort(op).saturating_add(unapplied_bytes);
                self.unapplied_bytes = bytes;
                (bytes, bytes / 4)
            }
            // The definition is rewritten whole, and stores each synonym and its group twice.
            Definition if matches!(op.command, CommandId::FtAlter | CommandId::FtSynUpdate) => {
                let (view, db) = (engine.store.view(), Db(op.db));
                let name = catalogue::resolve(&view, db, &argv[1]).unwrap_or_default();
                let old = catalogue::definition(&view, db, &name).unwrap_or_default();
                let new_bytes = 2 * (own_bytes + args * argv[2].len() as u64);
                (Store::cost(name.len() + 1, old.len() as u64 + new_bytes), 0)
            }
            Groups => (engine.extra_effort(op), scattered()),
            Part if spec.categories.contains(Categories::HYPERLOGLOG) => (UNPACKED_BYTES, 0),
            Part if spec.value_type == ValueType::Stream => (0, scattered()),
            Extended => {
                let len = match op.command {
                    CommandId::SetRange => argv.get(2).and_then(parse_u64).unwrap_or(0),
                    _ => bits::required_len(op),
                };
                if string::check_len(len, 0).is_ok() {
                    self.add_content(Store::cost(0, len).saturating_sub(engine.bytes_of_keys(op)));
                }
                (0, args / 2 * EDIT_COPY_BYTES)
            }
            Document if json_paths::name_whole_documents(op.command, argv) => {
                (COMPUTED_FACTOR * own_bytes, 0)
            }
            Document if json_paths::are_single(op) => {
                let places = if args > 4 || op.command == CommandId::JsonMerge {
                    8 + own_bytes / 4
                } else {
                    8
                };
                // JSON.MSET rewrites the whole document if it names a key twice.
                let max = if op.command == CommandId::JsonMSet {
                    u64::MAX
                } else {
                    places * EDIT_COPY_BYTES
                };
                (COMPUTED_FACTOR * own_bytes + UNPACKED_BYTES, held().min(max))
            }
            // In the worst case, there is one match per byte of the document.
            Document => (held().saturating_mul(own_bytes), held()),
            Restored => {
                self.add_content(engine.restored_bytes(op));
                (0, 0)
            }
            // SORT with GET can store the values of arbitrary keys for each element.
            Computed if is_sort_get_store(op) => (u64::MAX, 0),
            Copy | OtherDatabase | Computed => {
                let (is_copy, mut bytes) = (spec.space != Computed, unapplied_bytes);
                for (at, flags) in keys_and_flags(spec, argv) {
                    if if is_copy { at == 1 } else { flags.contains(KeyFlags::RO) } {
                        add(&mut bytes, engine.content_bytes(Db(op.db), &argv[at]));
                    }
                }
                if !is_copy && keys_of(spec, argv).nth(1).is_none() {
                    return;
                }
                add(&mut self.requested_bytes, bytes);
                let more = bytes
                    .saturating_mul(COMPUTED_FACTOR - 1)
                    .saturating_add(args * UNPACKED_ZSET_BYTES);
                (if is_copy || op.command == CommandId::BitOp { bytes / 4 } else { more }, 0)
            }
            _ => (0, 0),
        };
        add(&mut self.uncertain_bytes, uncertain_bytes);
        add(&mut self.copied_bytes, copied_bytes.saturating_add(EDIT_COPY_BYTES));
    }

    /// Adds the index maintenance for a command's keys.
    fn index(&mut self, engine: &Engine, op: &OpRef<'_>) {
        use Space::*;
        let (spec, argv, view) = (op.command.spec(), op.argv(), engine.store.view());
        let unnamed = match spec.space {
            Deleted if spec.keys.is_empty() => 1,
            Evicted => 2,
            Indexed => 3,
            Index => {
                return add(&mut self.index_copied_bytes, engine.effort(op) * TEXT_COPY_FACTOR);
            }
            _ => argv.len(),
        };
        let others = databases::numeric_args(spec.id, argv).map(|(_, db)| db);
        let is_hash = spec.categories.contains(Categories::HASH);
        let fields = (is_hash && !op.has_staged()).then_some(argv);
        let keys = keys_of(spec, argv).count().max(1) as u64;
        for db in others.chain([op.db]).map(Db) {
            for name in keys_of(spec, argv).chain(unnamed..argv.len()).filter_map(|at| argv.get(at))
            {
                let all = engine.derived.of(&view, db, name);
                if all.is_empty() {
                    continue;
                }
                let old_bytes = engine.content_bytes(db, name);
                let new_bytes = match spec.space {
                    Indexed => old_bytes,
                    Patched => engine.indexed_by_patch(op),
                    Restored => engine.restored_bytes(op),
                    _ if renames(op) || spec.space == Copy => engine
                        .content_bytes(Db(op.db), &argv[1])
                        .saturating_add(self.unapplied_bytes),
                    // In the worst case, all arguments are written to every value of the document.
                    Document
                        if !json_paths::name_whole_documents(op.command, argv)
                            && !json_paths::are_single(op) =>
                    {
                        let given_bytes = argv.total_bytes() as u64 + engine.staged_bytes(op);
                        given_bytes.saturating_mul(1 + old_bytes / 8)
                    }
                    _ if is_hash || spec.space == Document => {
                        (argv.total_bytes() as u64 + engine.staged_bytes(op)) / keys
                    }
                    _ => 0,
                };
                for derived in all {
                    let words = match new_bytes > 0
                        && derived.tokenized_bytes(old_bytes, None) > UNCHECKED_TEXT_BYTES
                        && derived.lacks_fields(&view, name)
                    {
                        true => derived.tokenized_bytes(new_bytes.saturating_add(old_bytes), None),
                        false => derived.tokenized_bytes(new_bytes, fields),
                    };
                    let (added, copied) = derived.maintenance_bytes(new_bytes.max(old_bytes));
                    add(&mut self.uncertain_bytes, if new_bytes > 0 { added } else { 0 });
                    add(&mut self.index_copied_bytes, copied);
                    add(&mut self.uncertain_bytes, new_bytes);
                    add(&mut self.uncertain_bytes, words.saturating_mul(SCATTERED_FACTOR));
                    let is_kept = fields.is_some() && words == 0;
                    let gone = if is_kept {
                        0
                    } else {
                        derived.tokenized_bytes(old_bytes, None).min(old_bytes)
                    };
                    let copied = words.saturating_add(gone).saturating_mul(TEXT_COPY_FACTOR);
                    add(&mut self.index_copied_bytes, copied.saturating_add(2 * EDIT_COPY_BYTES));
                }
            }
        }
    }
}

/// Whether an operation is a SORT with GET and STORE.
fn is_sort_get_store(op: &OpRef<'_>) -> bool {
    let has = |option: &[u8]| op.argv().iter().any(|word| word.eq_ignore_ascii_case(option));
    op.command == CommandId::Sort && has(b"GET") && has(b"STORE")
}

fn index_bytes(store: &Store) -> u64 {
    let view = store.view();
    Db::classic().map(|db| view.content_bytes(db.derived())).sum::<u64>()
        + view.totals().derived_bytes
}

impl Engine {
    /// Returns the total size of all indexes.
    pub fn index_bytes(&self) -> u64 {
        index_bytes(&self.store)
    }

    /// Estimates operations against the current data.
    pub fn estimate(&self, ops: Ops<'_>) -> Estimate {
        let mut estimate = Estimate::default();
        estimate.add_all(self, ops);
        estimate
    }
}

/// Returns an upper bound on the estimated pool space for `ops` operations whose encodings total
/// `bytes`. The bound does not hold if any of them updates an index or is
/// [amplifying](crate::is_amplifying).
pub fn demand_at_most(bytes: u64, ops: u64) -> Demand {
    Demand::of_any_size(bytes * (KEY_PATH_BYTES / 4) + ops * 4 * EDIT_COPY_BYTES)
}

/// Returns the reserve that must remain after a command. Commands that free space may use it all.
pub fn required_reserve(command: CommandId) -> SpaceReserve {
    use Space::*;
    let spec = command.spec();
    match spec.space {
        All | Database | Units | Snapshot | Root => SpaceReserve::None,
        // A rollback may use the whole reserve: it frees everything written since the snapshot, and
        // it should not fail here after other shards have rolled back.
        _ if command == CommandId::SnapshotRollback => SpaceReserve::None,
        // A step must fit wherever the deletes in its part do.
        _ if command == CommandId::InternalStep => SpaceReserve::Snapshots,
        Deleted | DeletedIf | Evicted | Index => SpaceReserve::Snapshots,
        Stage => SpaceReserve::Deletes,
        _ if spec.answered_by == AnsweredBy::Read => SpaceReserve::None,
        _ if spec.flags.contains(Flags::DENYOOM) => SpaceReserve::Deletes,
        Family => SpaceReserve::Snapshots,
        _ => SpaceReserve::OneChange,
    }
}
