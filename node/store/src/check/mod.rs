//! Offline pool check: every reachable block must be valid, counted correctly and marked as in use,
//! and no other block may be marked.

mod databases;
mod scrub;
pub mod statistics;

pub use scrub::ScrubResult;
pub use statistics::Shape;

use statistics::{ClassUse, DatabaseShape};

use crate::alloc::slab_record::{self, Bits, CheckpointedEpochs};
use crate::alloc::{Alloc, slab_of};
use crate::artifacts::Reference;
use crate::blob::{Chunks, Record, Roots, Type, Value};
use crate::btree::chunk_len;
use crate::collection::{
    ENTRY_BYTES, LIST_BYTES, RANK_BYTES, field_ttl_bytes, names_are_sorted, stream_accounted_bytes,
};
use crate::error::{Result, StoreError};
use crate::hash::siphash13;
use crate::heap::{Cell, Offset, expect};
use crate::keyspace::{
    Db, ExpiryTree, FIELD_EXPIRY_FLAG, TreeBlock, field_expiry_tree, kind_of, since_of,
};
use crate::layout::pool::{
    self as layout, CLASS_BYTES, HEADER, OFFSET_MASK, SLABS_PER_EXTENT, btree, derived, dropped,
    kind, root, slots,
};
use crate::list::{self, Sequence};
use crate::media;
use crate::persist::Mem;
use crate::pool::{Store, Superblock};
use crate::snapshot::Snapshot;
use crate::trie;
use crate::trie::earliest_expiry::{EarliestExpiry, body_words};
use crate::value_types::Trees;
use crate::zset_order;
use cairn_protocol::ids::{LogIndex, Term};
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

/// Maximum number of problems to list. Further ones are only counted.
const LISTED_MAX: usize = 100;

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Epoch of the root that was walked.
    pub epoch: u64,
    /// The last log entry that the root contains.
    pub applied: (Term, LogIndex),
    /// Keys reached.
    pub keys: u64,
    /// Blocks reached.
    pub blocks: u64,
    /// Bytes of the blocks reached.
    pub live_bytes: u64,
    /// Number of allocated but unreachable blocks.
    pub leaked_blocks: u64,
    /// Whether checksums were verified.
    pub deep: bool,
    /// An issue that opening the pool would repair automatically.
    pub note: Option<String>,
    /// Statistics by block kind, type, database and size.
    pub shape: Shape,
    /// Snapshots, the newest first.
    pub snapshots: Vec<Snapshot>,
    /// The blobs that reference artifacts.
    pub artifacts: Vec<Reference>,
    /// The first hundred problems.
    pub problems: Vec<String>,
    /// Total number of problems.
    pub problem_count: u64,
}

impl Report {
    /// Whether the check found no problems or leaks.
    pub fn is_clean(&self) -> bool {
        self.problem_count == 0 && self.leaked_blocks == 0
    }

    fn problem(&mut self, what: String) {
        self.problem_count += 1;
        if self.problems.len() < LISTED_MAX {
            self.problems.push(what);
        }
    }
}

/// Checks the pool at `path`, a file or a devdax device, without modifying it. `progress` receives
/// the keys checked so far and the total.
///
/// # Errors
/// If the pool cannot be opened. Other corruption goes into the report.
pub fn check_file(path: &Path, deep: bool, progress: &mut dyn FnMut(u64, u64)) -> Result<Report> {
    check(Arc::new(Mem::new(media::inspect(path)?)), deep, progress)
}

/// Like [`check_file`], but for an already mapped pool. The pool is not modified.
///
/// # Errors
/// As [`check_file`].
pub fn check(mem: Arc<Mem>, deep: bool, progress: &mut dyn FnMut(u64, u64)) -> Result<Report> {
    let (store, committed, extents, note) = Store::open_read_only(mem)?;
    let mut walk = Checker::of(&store, committed, deep, progress);
    walk.report.note = note;
    walk.check_all();
    walk.try_part(|walk| walk.store.artifacts().map(|found| walk.report.artifacts = found));
    walk.compare(extents);
    Ok(walk.report)
}

/// Calls `inspect` with a read-only store at the pool's last checkpoint.
///
/// # Errors
/// If the pool cannot be opened; any error from `inspect`.
pub fn with_read_only<T>(mem: Arc<Mem>, inspect: impl FnOnce(&Store) -> Result<T>) -> Result<T> {
    inspect(&Store::open_read_only(mem)?.0)
}

/// Like [`with_read_only`], for the pool at `path`.
///
/// # Errors
/// As [`with_read_only`].
pub fn with_read_only_file<T>(path: &Path, inspect: impl FnOnce(&Store) -> Result<T>) -> Result<T> {
    with_read_only(Arc::new(Mem::new(media::inspect(path)?)), inspect)
}

/// A slab of an imported pool with unreachable blocks marked as in use.
pub(crate) struct ImportedSlab {
    /// The slab's number.
    pub(crate) number: u64,
    /// The slab's size class.
    pub(crate) class: u8,
    /// The reachable blocks.
    pub(crate) needed: Bits,
}

/// Deep-checks an imported pool whose superblocks, given as `superblock`, are not written yet.
/// Unreachable blocks are not reported as problems; their slabs are returned instead.
///
/// # Errors
/// If the pool cannot be opened, or a slab record is corrupt.
pub(crate) fn check_imported(
    mem: Arc<Mem>,
    superblock: &Superblock,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(Report, Vec<ImportedSlab>)> {
    let (store, committed) = Store::open_read_only_with(mem, superblock)?;
    let mut walk = Checker::of(&store, committed, true, progress);
    walk.check_all();
    let mut slabs = Vec::new();
    for number in 0..superblock.extents * SLABS_PER_EXTENT {
        let slab = walk.slab(number)?;
        let needed: Bits = slab.reached.iter().zip(&slab.kept).map(|(a, b)| a | b).collect();
        if needed != slab.marked {
            slabs.push(ImportedSlab { number, class: slab.class, needed });
        }
    }
    Ok((walk.report, slabs))
}

struct Slab {
    class: u8,
    marked: Bits,
    /// Blocks that are live or waiting to be freed.
    reached: Bits,
    /// Dead, but retained for snapshots.
    kept: Bits,
    /// Retained blocks that were reached from a snapshot.
    seen: Bits,
}

/// The owner of a tree that is walked block by block.
#[derive(Clone, Copy)]
enum TreeOwner {
    /// The live root: each block is reached exactly once.
    Live,
    /// Like `Live`, but for a database or fork that has a parent. Blocks shared with the parent
    /// were already visited through it.
    Descendant,
    /// An abandoned tree. Only the blocks born after this epoch belong to it.
    Since(u64),
    /// A snapshot.
    BySnapshot,
}

struct Checker<'a> {
    store: &'a Store,
    committed: CheckpointedEpochs,
    reached: HashMap<u64, Slab>,
    report: Report,
    progress: &'a mut dyn FnMut(u64, u64),
    total: u64,
    /// The walk is inside a dropped tree.
    dropping: bool,
    /// Whether the walk found a drop list entry that frees a single block without its children.
    has_unsorted: bool,
}

/// A walk's position in a trie.
#[derive(Clone, Copy)]
struct TriePosition {
    /// Depth below the trie's root.
    depth: usize,
    /// Whether the trie holds a collection's members rather than keys.
    is_nested: bool,
}

impl TriePosition {
    fn below(self) -> TriePosition {
        TriePosition { depth: self.depth + 1, ..self }
    }
}

/// Counts below a slot.
#[derive(Default)]
struct SlotCounts {
    /// Number of non-empty slots.
    slots: u64,
    keys: u64,
    deadlines: u64,
    bytes: u64,
    /// Hashes that have fields with a TTL.
    expiring: u64,
    /// Nodes whose earliest expiry time differs from their children's minimum.
    wrong_expiry: u64,
}

impl SlotCounts {
    fn check_earliest(
        &mut self,
        mem: &Mem,
        node: Offset,
        children: impl Iterator<Item = EarliestExpiry>,
    ) {
        let earliest = children.min().unwrap_or(EarliestExpiry::NEVER);
        self.wrong_expiry += u64::from(EarliestExpiry::below(mem, node) != earliest);
    }
}

impl<'a> Checker<'a> {
    fn of(
        store: &'a Store,
        committed: CheckpointedEpochs,
        deep: bool,
        progress: &'a mut dyn FnMut(u64, u64),
    ) -> Checker<'a> {
        let total = store.view().all_keys().saturating_add(store.len(Db::STAGE));
        let (epoch, applied) = (committed.epoch, store.applied());
        let report = Report { epoch, applied, deep, ..Report::default() };
        let reached = HashMap::new();
        Checker {
            store,
            committed,
            reached,
            report,
            progress,
            total,
            dropping: false,
            has_unsorted: false,
        }
    }

    /// Walks everything reachable from the pool's roots.
    fn check_all(&mut self) {
        self.root();
        self.try_part(Checker::snapshots);
    }

    /// Runs `part` and records any error as a problem.
    fn try_part(&mut self, part: impl FnOnce(&mut Self) -> Result<()>) {
        if let Err(e) = part(self) {
            self.report.problem(e.to_string());
        }
    }

    fn mem(&self) -> Arc<Mem> {
        self.store.mem_arc()
    }

    /// Marks a block of `len` bytes as reached. It must be allocated, in the right class, reached
    /// only once and, in a deep check, match its checksum.
    fn reach(&mut self, at: Offset, len: usize) -> Result<()> {
        let (number, within) = slab_of(at).ok_or_else(|| slab_record::misplaced(at))?;
        let bytes = Alloc::block_bytes(len);
        let slab = self.slab(number)?;
        if slab.marked.is_empty() || CLASS_BYTES[slab.class as usize] as usize != bytes {
            return Err(StoreError::corrupt("a block in a slab of the wrong size class", at));
        }
        let index = within as usize / bytes;
        let (word, bit) = (index / 64, 1u64 << (index % 64));
        if !(within as usize).is_multiple_of(bytes) || slab.marked[word] & bit == 0 {
            return Err(StoreError::corrupt("a live block that is marked free", at));
        }
        if slab.reached[word] & bit != 0 {
            return Err(StoreError::corrupt("a block that is referenced twice", at));
        }
        slab.reached[word] |= bit;
        self.report.blocks += 1;
        self.report.live_bytes += bytes as u64;
        let kind = crate::heap::head(&self.mem(), at)?.kind;
        self.report.shape.block(kind, len, bytes, self.dropping);
        if self.report.deep && !self.mem().block_crc_matches(at, bytes)? {
            return Err(StoreError::corrupt("a block whose checksum does not match", at));
        }
        Ok(())
    }

    fn slab(&mut self, number: u64) -> Result<&mut Slab> {
        if !self.reached.contains_key(&number) {
            let found = slab_record::read(&self.mem(), number, &self.committed)?;
            let slab = match found {
                Some(record) => Slab {
                    class: record.class,
                    reached: slab_record::empty_bitmap(record.class),
                    kept: slab_record::empty_bitmap(record.class),
                    seen: slab_record::empty_bitmap(record.class),
                    marked: record.bits,
                },
                None => Slab {
                    class: 0,
                    marked: Bits::default(),
                    reached: Bits::default(),
                    kept: Bits::default(),
                    seen: Bits::default(),
                },
            };
            self.reached.insert(number, slab);
        }
        Ok(self.reached.get_mut(&number).expect("inserted above"))
    }

    fn root(&mut self) {
        let at = self.store.root;
        if at == 0 {
            return;
        }
        self.try_part(|walk| walk.reach(at, root::LEN));
        // Forks come before the databases that descend from them.
        self.try_part(Checker::table);
        for (row, db) in Db::classic().chain([Db::STAGE]).enumerate() {
            self.try_part(|walk| walk.database(at, root::row(row), db));
        }
        self.try_part(Checker::derived);
        self.try_part(Checker::dropped);
    }

    fn word(&self, block: Offset, index: usize) -> Result<u64> {
        self.store.mem_arc().word(Cell::new(block, index).at)
    }

    /// Checks the databases' derived data.
    fn derived(&mut self) -> Result<()> {
        let at = self.word(self.store.root, root::DERIVED)?;
        if at == 0 {
            return Ok(());
        }
        expect(&self.mem(), at, kind::DERIVED, "derived databases")?;
        self.reach(at, derived::LEN)?;
        // These records are not user keys.
        let keys = self.report.keys;
        for db in 0..derived::DATABASES {
            self.try_part(|walk| walk.database(at, derived::row(db), Db(db as u64).derived()));
        }
        self.report.keys = keys;
        Ok(())
    }

    /// Checks a database whose row is in the block at `at`.
    fn database(&mut self, at: Offset, row: usize, db: Db) -> Result<()> {
        let since = self.store.view().shared_upto(db)?;
        if since > 0 {
            return self.descendant(Cell::new(at, row), since, Some(db));
        }
        self.row(at, row, db)
    }

    /// Checks a database that shares no blocks.
    fn row(&mut self, at: Offset, row: usize, db: Db) -> Result<()> {
        let high = self.word(at, row + root::SLOTS)?;
        let mut counted = SlotCounts::default();
        if high >> layout::OFFSET_BITS != 0 {
            self.trie(high, TriePosition { depth: 0, is_nested: false }, &mut counted)?;
        } else if high != 0 {
            self.slots(high, &mut counted)?;
        }
        for (name, word, counted) in [
            ("keys", root::KEYS, counted.keys),
            ("keys with a TTL", root::EXPIRES, counted.deadlines),
            ("bytes", root::BYTES, counted.bytes),
        ] {
            let flag = if word == root::EXPIRES { root::UNLISTED } else { 0 };
            let kept = self.word(at, row + word)? & !flag;
            if kept != counted {
                self.report.problem(format!("{db} records {kept} {name} but has {counted}"));
            }
        }
        let [deadlines, expiring] = self.expiry_tree(self.word(at, row + root::EXPIRY)?)?;
        if self.word(at, row + root::EXPIRES)? & root::UNLISTED == 0 {
            let mut unlisted = 0;
            let _ = self.store.view().unlisted((db, 0), u64::MAX, &mut |found| {
                unlisted += u64::from(found.is_ok());
                unlisted <= counted.deadlines
            });
            if deadlines + unlisted != counted.deadlines {
                self.report.problem(format!(
                    "the expiry tree of {db} has {deadlines} entries and its trie {unlisted}, but {} keys have a TTL",
                    counted.deadlines
                ));
            }
        } else if deadlines + counted.wrong_expiry > 0 {
            self.report.problem(format!(
                "{} nodes of {db} have an incorrect earliest expiry time, and {deadlines} entries remain in its expiry tree",
                counted.wrong_expiry
            ));
        }
        if expiring != counted.expiring {
            self.report.problem(format!(
                "the expiry tree of {db} has {expiring} hashes with field TTLs, but {} exist",
                counted.expiring
            ));
        }
        let SlotCounts { slots, keys, deadlines, bytes, .. } = counted;
        self.report.shape.database(DatabaseShape { db, slots, keys, deadlines, bytes });
        Ok(())
    }

    /// Checks an expiry tree. Returns its numbers of keys and of hashes with expiring fields.
    fn expiry_tree(&mut self, tree: Offset) -> Result<[u64; 2]> {
        let mem = self.mem();
        ExpiryTree::check(&mem, tree, &mut |node| self.reach(node, btree::NODE_LEN))?;
        let mut totals = [0; 2];
        ExpiryTree::visit(&mem, tree, &[0; 3], &mut |entry, [count]| {
            totals[usize::from(entry[0] >= FIELD_EXPIRY_FLAG)] += count;
            Ok(true)
        })?;
        Ok(totals)
    }

    fn slots(&mut self, high: Offset, counted: &mut SlotCounts) -> Result<()> {
        let mem = self.mem();
        expect(&mem, high, kind::SLOTS_HIGH, "a block of slots")?;
        self.reach(high, slots::HIGH_LEN)?;
        let tables = body_words(&mem, high, slots::HIGH_LEN)?;
        counted.check_earliest(&mem, high, tables.map(|low| EarliestExpiry::below(&mem, low)));
        for index in 0..slots::FANOUT {
            let low = self.word(high, HEADER / 8 + index)?;
            if low != 0 {
                self.try_part(|walk| walk.low_slots(low, counted));
            }
        }
        Ok(())
    }

    fn low_slots(&mut self, low: Offset, counted: &mut SlotCounts) -> Result<()> {
        let mem = self.mem();
        expect(&mem, low, kind::SLOTS_LOW, "a block of slots")?;
        self.reach(low, slots::LOW_LEN)?;
        let tries = body_words(&mem, low, slots::LOW_LEN)?.step_by(slots::ENTRY_WORDS);
        counted.check_earliest(&mem, low, tries.map(|trie| EarliestExpiry::below(&mem, trie)));
        for index in 0..slots::FANOUT {
            let entry = HEADER / 8 + index * slots::ENTRY_WORDS;
            let mut here = SlotCounts::default();
            let trie = self.word(low, entry)?;
            let top = TriePosition { depth: 0, is_nested: false };
            self.try_part(|walk| walk.trie(trie, top, &mut here));
            let counts = self.word(low, entry + 1)?;
            if counts != here.keys | here.deadlines << 32
                || self.word(low, entry + 2)? != here.bytes
            {
                self.report.problem(format!("a slot whose counts are wrong at byte {low}"));
            }
            counted.slots += u64::from(here.keys > 0);
            counted.keys += here.keys;
            counted.deadlines += here.deadlines;
            counted.bytes += here.bytes;
            counted.expiring += here.expiring;
            counted.wrong_expiry += here.wrong_expiry;
        }
        (self.progress)(self.report.keys, self.total);
        Ok(())
    }

    fn trie(&mut self, pointer: u64, spot: TriePosition, counted: &mut SlotCounts) -> Result<()> {
        let mem = self.mem();
        let Some(node) = trie::node(&mem, pointer)? else { return Ok(()) };
        self.reach(node.at, node.len)?;
        if spot.depth > trie::HASH_BITS as usize {
            return Err(StoreError::corrupt("a trie that exceeds the maximum depth", node.at));
        }
        if !spot.is_nested && !node.entries.is_empty() {
            self.report.shape.leaf(node.entries.len(), spot.depth);
        }
        // Nearly every block is a cache miss, so prefetch siblings together.
        let below = node.nodes.iter().map(|pointer| pointer & OFFSET_MASK);
        below.chain(node.entries.iter().copied()).for_each(|at| {
            mem.prefetch(at);
            mem.prefetch(at + 64);
        });
        if !spot.is_nested {
            let nodes = node.nodes.iter().map(|pointer| EarliestExpiry::below(&mem, *pointer));
            let keys = node.entries.iter().map(|entry| EarliestExpiry::of_blob(&mem, *entry));
            counted.check_earliest(&mem, node.at, nodes.chain(keys));
        }
        for pointer in node.nodes {
            self.try_part(|walk| walk.trie(pointer, spot.below(), counted));
        }
        for entry in node.entries {
            self.try_part(|walk| walk.blob(entry, spot.is_nested, counted));
        }
        Ok(())
    }

    fn blob(&mut self, at: Offset, is_member: bool, counted: &mut SlotCounts) -> Result<()> {
        let mem = self.mem();
        let record = Record::read(&mem, at)?;
        self.reach(at, record.len())?;
        self.report.keys += 1;
        counted.keys += 1;
        counted.bytes += record.bytes();
        counted.deadlines += u64::from(record.deadline_ms().is_some());
        counted.expiring += u64::from(field_expiry_tree(&record) != 0);
        if !is_member {
            let elements = match record.value() {
                Value::Inline(_) => None,
                Value::Chunked(_) => Some(1),
                Value::Tree(roots) => Some(roots.len),
            };
            let (ty, encoding) = (record.ty(), record.encoding());
            self.report.shape.key(ty, encoding, record.bytes(), elements);
        }
        self.long_key(&record)?;
        match record.value() {
            Value::Inline(_) => Ok(()),
            Value::Chunked(chunks) => self.chunks(chunks.tree),
            Value::Tree(roots) => self.collection(&record, roots),
        }
    }

    /// Checks the chunks and hash of an overflow key.
    fn long_key(&mut self, record: &Record<'_>) -> Result<()> {
        if record.key_tree() == 0 {
            return Ok(());
        }
        self.chunks(record.key_tree())?;
        let hash_key = self.store.hash_key;
        if siphash13(&hash_key, &record.key()?) != record.key_hash(&hash_key) {
            return Err(StoreError::corrupt("a large key with an incorrect hash", record.at));
        }
        Ok(())
    }

    /// Checks a collection's elements against its stored count and size.
    fn collection(&mut self, record: &Record<'_>, roots: Roots) -> Result<()> {
        if record.ty().trees() == Trees::List {
            let sum = self.list(roots.tree)?;
            if (sum.count, LIST_BYTES + list::content_bytes(sum)) != (roots.len, roots.bytes) {
                return Err(StoreError::corrupt(
                    "a list with an incorrect element count",
                    record.at,
                ));
            }
            return Ok(());
        }
        if record.ty().trees() == Trees::TwoLists {
            return self.stream(record, roots);
        }
        let keys = self.report.keys;
        let mut members = SlotCounts::default();
        let top = TriePosition { depth: 0, is_nested: true };
        self.trie(roots.tree, top, &mut members)?;
        self.report.keys = keys;
        let mut entry_bytes = ENTRY_BYTES;
        if record.ty() == Type::ZSet {
            entry_bytes += RANK_BYTES;
            let mem = self.mem();
            let ranks = zset_order::check(&mem, roots.order, &mut |node| {
                self.reach(node, btree::NODE_LEN)
            })?;
            if ranks != members.keys {
                return Err(StoreError::corrupt(
                    "a sorted set whose score index and member count disagree",
                    record.at,
                ));
            }
        }
        let mut bytes = members.bytes + members.keys * entry_bytes;
        if record.ty() == Type::Hash {
            let [deadlines, _] = self.expiry_tree(roots.order)?;
            if deadlines != members.deadlines {
                return Err(StoreError::corrupt(
                    "a hash whose expiry index and field TTLs disagree",
                    record.at,
                ));
            }
            bytes += field_ttl_bytes(deadlines);
        }
        if (members.keys, bytes) != (roots.len, roots.bytes) {
            return Err(StoreError::corrupt(
                "a collection with an incorrect member count",
                record.at,
            ));
        }
        Ok(())
    }

    /// Checks a stream's lists against its stored count and size, and the order of the second list.
    fn stream(&mut self, record: &Record<'_>, roots: Roots) -> Result<()> {
        let (entries, secondary) = (self.list(roots.tree)?, self.list(roots.order)?);
        let mem = self.mem();
        let counted = (roots.bytes, record.stream_fields(&mem)?[0]);
        if (entries.count, stream_accounted_bytes(entries, secondary)) != (roots.len, counted) {
            return Err(StoreError::corrupt("a stream with an incorrect entry count", record.at));
        }
        match names_are_sorted(&mem, roots.order)? {
            true => Ok(()),
            false => Err(StoreError::corrupt("a stream whose groups are out of order", record.at)),
        }
    }

    /// Checks a list's chunks and returns their totals.
    fn list(&mut self, tree: Offset) -> Result<list::Sum> {
        let mem = self.mem();
        Sequence::check(&mem, tree, &mut |node| self.reach(node, Sequence::node_len(&mem, node)?))?;
        let mut sum = list::Sum::default();
        Sequence::walk(&mem, tree, 0, false, &mut |_, &[pointer], _| {
            sum.add(self.list_chunk(pointer)?);
            Ok(true)
        })?;
        Ok(sum)
    }

    /// Checks a list chunk, its totals and its elements' blobs.
    fn list_chunk(&mut self, pointer: u64) -> Result<list::Sum> {
        let mem = self.mem();
        let chunk = list::Chunk::read(&mem, pointer)?;
        self.reach(pointer & OFFSET_MASK, chunk.len)?;
        list::each_blob(&mem, pointer, &mut |blob| self.long_value(blob))?;
        if chunk.sum_of(&mem, 0..chunk.sum.bytes as usize)? != chunk.sum {
            let at = pointer & OFFSET_MASK;
            return Err(StoreError::corrupt("a list chunk with an incorrect count", at));
        }
        Ok(chunk.sum)
    }

    /// Checks the blob of a large element.
    fn long_value(&mut self, at: Offset) -> Result<()> {
        let mem = self.mem();
        let record = Record::read(&mem, at)?;
        self.reach(at, record.len())?;
        match record.value() {
            Value::Chunked(chunks) => self.chunks(chunks.tree),
            _ => Ok(()),
        }
    }

    fn chunks(&mut self, tree: Offset) -> Result<()> {
        let mem = self.mem();
        Chunks::check(&mem, tree, &mut |node| self.reach(node, btree::NODE_LEN))?;
        Chunks::visit(&mem, tree, &[0], &mut |_, &[chunk]| {
            self.reach(chunk, HEADER + chunk_len(&mem, chunk)?)?;
            Ok(true)
        })
    }

    /// Checks that dropped trees are still fully allocated.
    fn dropped(&mut self) -> Result<()> {
        let pages = self.store.dropped_pages()?;
        self.dropping = true;
        let walked = self.walk_blocks(pages, dropped::PAGES, TreeOwner::Live);
        self.dropping = false;
        walked
    }

    /// Checks the catalog's own blocks, the retained blocks and the snapshots' trees.
    fn snapshots(&mut self) -> Result<()> {
        self.report.snapshots = self.store.snapshots()?;
        let parts = self.store.catalog_parts()?;
        for (at, len) in parts.blocks {
            self.try_part(|walk| walk.reach(at, len));
        }
        for (pages, since) in parts.trees {
            self.try_part(|walk| walk.abandoned(pages, since));
        }
        for at in parts.kept {
            self.try_part(|walk| walk.mark_retained(at));
        }
        for root in parts.roots {
            self.try_part(|walk| walk.walk_blocks(root, dropped::ROOT, TreeOwner::BySnapshot));
        }
        // Skip this check while garbage is pending. Blocks awaiting collection count as live, so
        // snapshot walks stop at them and may miss retained blocks below.
        if !parts.garbage && !self.has_unsorted {
            self.try_part(Checker::check_retained_reachable);
        }
        Ok(())
    }

    /// Checks trees abandoned by a rollback: blocks born after the snapshot must still be
    /// allocated.
    fn abandoned(&mut self, pages: u64, since: u64) -> Result<()> {
        let (pages, trees) = self.store.dropped_trees(pages)?;
        for page in pages {
            self.reach(page, dropped::LEN)?;
        }
        for (pointer, what) in trees {
            self.try_part(|walk| walk.walk_blocks(pointer, what, TreeOwner::Since(since)));
        }
        Ok(())
    }

    /// Walks a tree block by block, as reclamation does.
    fn walk_blocks(&mut self, pointer: u64, what: u64, seen: TreeOwner) -> Result<()> {
        let at = pointer & OFFSET_MASK;
        if at != 0 && self.store.heap.is_shared(at, since_of(what)) {
            return if matches!(seen, TreeOwner::Descendant) { self.inherit(at) } else { Ok(()) };
        }
        self.has_unsorted |= self.dropping && (kind_of(what) == dropped::BLOCK);
        let Some(piece) = self.store.view().tree_block(pointer, what)? else { return Ok(()) };
        if !self.enter(&piece, seen)? {
            return Ok(());
        }
        for (pointer, what) in piece.below {
            self.try_part(|walk| walk.walk_blocks(pointer, what, seen));
        }
        Ok(())
    }

    /// Marks a block visited by `walk_blocks`. Returns whether to visit its children.
    fn enter(&mut self, piece: &TreeBlock, seen: TreeOwner) -> Result<bool> {
        match seen {
            TreeOwner::Live | TreeOwner::Descendant => {
                self.reach(piece.at, piece.len).map(|()| true)
            }
            TreeOwner::Since(since) => {
                if crate::heap::head(&self.mem(), piece.at)?.birth <= since {
                    return Ok(false);
                }
                self.reach(piece.at, piece.len).map(|()| true)
            }
            TreeOwner::BySnapshot => self.mark_seen(piece.at, piece.len),
        }
    }

    /// Marks a retained block, which must be neither live nor on another dead list.
    fn mark_retained(&mut self, at: Offset) -> Result<()> {
        let (slab, word, bit) = self.locate_bit(at)?;
        if slab.marked[word] & bit == 0 || slab.reached[word] & bit != 0 {
            return Err(StoreError::corrupt("a retained block that is free or live", at));
        }
        if slab.kept[word] & bit != 0 {
            return Err(StoreError::corrupt("a block that is retained twice", at));
        }
        slab.kept[word] |= bit;
        Ok(())
    }

    /// Marks a block reached from a snapshot. It must be retained, or live with its whole subtree.
    /// Returns whether to descend.
    fn mark_seen(&mut self, at: Offset, len: usize) -> Result<bool> {
        let (slab, word, bit) = self.locate_bit(at)?;
        if slab.reached[word] & bit != 0 || slab.seen[word] & bit != 0 {
            return Ok(false);
        }
        if slab.kept[word] & bit == 0 {
            return Err(StoreError::corrupt("a snapshot block that is not retained", at));
        }
        slab.seen[word] |= bit;
        self.report.blocks += 1;
        if self.report.deep && !self.mem().block_crc_matches(at, Alloc::block_bytes(len))? {
            return Err(StoreError::corrupt("a block whose checksum does not match", at));
        }
        Ok(true)
    }

    /// Returns a block's slab, bitmap word and bit.
    fn locate_bit(&mut self, at: Offset) -> Result<(&mut Slab, usize, u64)> {
        let (number, within) = slab_of(at).ok_or_else(|| slab_record::misplaced(at))?;
        let slab = self.slab(number)?;
        let bytes = CLASS_BYTES[slab.class as usize] as usize;
        if slab.marked.is_empty() || !(within as usize).is_multiple_of(bytes) {
            return Err(slab_record::misplaced(at));
        }
        let index = within as usize / bytes;
        Ok((slab, index / 64, 1 << (index % 64)))
    }

    fn check_retained_reachable(&mut self) -> Result<()> {
        let unseen: u32 = self
            .reached
            .values()
            .flat_map(|slab| slab.kept.iter().zip(slab.seen.iter()))
            .map(|(kept, seen)| (kept & !seen).count_ones())
            .sum();
        if unseen > 0 {
            self.report.problem(format!("{unseen} retained blocks belong to no snapshot"));
        }
        Ok(())
    }

    /// Compares the reachable blocks with the allocation bitmaps.
    fn compare(&mut self, extents: u64) {
        for number in 0..extents * SLABS_PER_EXTENT {
            self.try_part(|walk| {
                let slab = walk.slab(number)?;
                let (class, found) = (slab.class, slab.count());
                if found.live + found.kept + found.leaked == 0 {
                    walk.report.shape.free_slabs += 1;
                    return Ok(());
                }
                walk.report.leaked_blocks += found.leaked;
                let sum = walk.report.shape.class(class);
                sum.slabs += 1;
                sum.capacity += slab_record::capacity(class) as u64;
                sum.live += found.live;
                sum.kept += found.kept;
                sum.leaked += found.leaked;
                Ok(())
            });
        }
    }
}

impl Slab {
    /// Counts the live, retained and leaked blocks.
    fn count(&self) -> ClassUse {
        let mut count = ClassUse::default();
        let needed = self.reached.iter().zip(&self.kept);
        for (marked, (reached, kept)) in self.marked.iter().zip(needed) {
            count.live += u64::from((marked & reached).count_ones());
            count.kept += u64::from((marked & kept & !reached).count_ones());
            count.leaked += u64::from((marked & !reached & !kept).count_ones());
        }
        count
    }
}
