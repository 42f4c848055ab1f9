//! The compaction walk: traverses the live data and copies blocks out of victim slabs.
//!
//! Each step reads one leaf, and owns its path only if something must move. Steps are idempotent.

use super::database_table::TREES;
use super::lookup::Lookups;
use super::{CompactionStats, any_must_move};
use crate::blob::{Chunks, Record, Roots, Type, Value};
use crate::btree::{Btree, chunk_len};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Heap, Offset};
use crate::keyspace::{Db, ExpiryTree, cursor_at, slot_id};
use crate::layout::pool::{HEADER, OFFSET_MASK, blob as layout, dropped, root, slots};
use crate::list::{Chunk, Sequence};
use crate::persist::Mem;
use crate::pool::Store;
use crate::trie::{self, Position};
use crate::value_types::Trees;
use crate::zset_order;
use cairn_protocol::slot::SlotId;

/// The largest collection that is read from the disk at once.
const WANTED_BYTES_MAX: u64 = 512 << 10;

/// The position of a pass.
pub(super) struct Cursor {
    /// Epoch of the newest snapshot when the pass began.
    keep_upto: u64,
    db: Db,
    part: WalkPhase,
    /// Key blobs have been prefetched up to this cursor.
    fetched: u64,
}

enum WalkPhase {
    /// [Lookups](super::lookup) instead of a walk.
    Lookups(Lookups),
    /// The walk has not started.
    NotStarted,
    /// In the database table: the tree, and the rank of the next leaf.
    Table(usize, u64),
    /// In the expiry tree, at the leaf with this rank.
    Expiry(u64),
    /// In a slot's key trie.
    Keys(Keys),
}

#[derive(Clone, Copy, Default)]
struct Keys {
    slot: u64,
    leaf: Leaf,
    /// If inside a value: its key's hash and the position within it.
    value: Option<(u64, ValuePosition)>,
}

/// A trie leaf, and the progress through its nested values.
#[derive(Clone, Copy, Default)]
struct Leaf {
    hash: u64,
    /// The hash of the last entry completed.
    done: Option<u64>,
}

/// A position below a key's blob.
#[derive(Clone, Copy, Default)]
struct ValuePosition {
    /// The position in a collection's members or a list's chunks. For lists, `hash` is a rank.
    leaf: Leaf,
    /// In a sorted set's order tree or a hash's expiry tree, once its members are done.
    order: Option<u64>,
    /// Whether the walk has finished a stream's entries and is in its second list.
    is_second: bool,
    /// If inside a member or list element: its hash or index, and the position in its chunks.
    member: Option<(u64, ChunkPosition)>,
    /// The position in the chunks of an overflow key or large string.
    chunks: ChunkPosition,
}

/// A position in the chunks of a blob's key, and then of its value.
#[derive(Clone, Copy, Default)]
struct ChunkPosition {
    is_value: bool,
    rank: u64,
}

impl ChunkPosition {
    const VALUE: ChunkPosition = ChunkPosition { is_value: true, rank: 0 };

    /// Returns the current chunk tree of the blob at `at`, or 0.
    fn tree(self, mem: &Mem, at: Offset) -> Result<Offset> {
        let record = Record::read(mem, at)?;
        Ok(match record.value() {
            _ if !self.is_value => record.key_tree(),
            Value::Chunked(chunks) => chunks.tree,
            _ => 0,
        })
    }

    /// Advances from the key to the value. Returns false if already there.
    fn advance(&mut self) -> bool {
        !std::mem::replace(self, ChunkPosition::VALUE).is_value
    }
}

impl Cursor {
    pub(super) fn new(keep_upto: u64) -> Cursor {
        Cursor { keep_upto, db: Db(0), part: WalkPhase::NotStarted, fetched: 0 }
    }

    pub(super) fn of_lookups(keep_upto: u64) -> Cursor {
        Cursor { part: WalkPhase::Lookups(Lookups::default()), ..Cursor::new(keep_upto) }
    }

    /// Whether a snapshot has been taken since the walk began.
    pub(super) fn is_stale(&self, keep_upto: u64) -> bool {
        keep_upto > self.keep_upto
    }

    /// Skips past corruption.
    pub(super) fn skip(&mut self) {
        match &mut self.part {
            WalkPhase::Lookups(_) => {}
            WalkPhase::NotStarted | WalkPhase::Table(..) => self.part = WalkPhase::Expiry(0),
            WalkPhase::Expiry(_) => self.part = WalkPhase::Keys(Keys::default()),
            WalkPhase::Keys(keys) => match keys.value.take() {
                Some((hash, _)) => keys.leaf.done = Some(hash),
                None => *keys = Keys { slot: keys.slot + 1, ..Keys::default() },
            },
        }
    }
}

/// Matches a trie entry by its hash alone.
struct ByHash {
    hash: u64,
    hash_key: [u64; 2],
}

impl trie::Entries for ByHash {
    fn is_key(&self, mem: &Mem, entry: Offset) -> Result<bool> {
        Ok(self.hash_of(mem, entry)? == self.hash)
    }

    fn hash_of(&self, mem: &Mem, entry: Offset) -> Result<u64> {
        Ok(Record::read(mem, entry)?.key_hash(&self.hash_key))
    }
}

/// Locates a key's blob, so that it and its path can be owned.
#[derive(Clone, Copy)]
struct KeyAt {
    db: Db,
    slot: SlotId,
    hash: u64,
}

/// The owner of a chunk tree: a key, a member or a list element. Elements of a stream's metadata
/// list are never chunked.
#[derive(Clone, Copy)]
enum ChunkOwner {
    Key,
    Member(u64),
    Element(u64),
}

/// The result of inspecting a trie leaf.
struct LeafScan {
    next: Position,
    /// Whether any block must move.
    leaving: bool,
    /// The lowest hash among the entries whose nested trees are not yet compacted.
    nested: Option<u64>,
}

/// Whether a blob has trees below it. Corruption is reported when the blob is moved.
fn is_nested(mem: &Mem, blob: Offset) -> Result<bool> {
    let aux = (mem.word(blob)? >> 56) as u8;
    let has_key_tree = || Record::read(mem, blob).is_ok_and(|record| record.key_tree() != 0);
    Ok(aux & layout::NESTED != 0 || aux & layout::LONG_KEY != 0 && has_key_tree())
}

/// Returns the cell in a blob that holds the root of its value's first tree.
fn tree_cell(mem: &Mem, at: Offset) -> Result<Cell> {
    Ok(Cell { at: Record::read(mem, at)?.fields_at() })
}

/// Moves the blob that `cell` points to, if needed. A corrupt blob stays in place.
fn move_blob(heap: &mut Heap, cell: Cell, done: &mut CompactionStats) -> Result<()> {
    let at = heap.get(cell)? & OFFSET_MASK;
    if !heap.must_move(at) {
        return Ok(());
    }
    match Record::read(&heap.mem, at).map(|record| record.len()) {
        Ok(len) => {
            heap.own_at(cell, len)?;
            done.record_move(len);
        }
        Err(error) => done.record_error(&error),
    }
    Ok(())
}

/// Moves a sorted set member if needed, updating the order tree.
fn move_zset_member(
    heap: &mut Heap,
    order: Cell,
    cell: Cell,
    done: &mut CompactionStats,
) -> Result<()> {
    let word = heap.get(cell)?;
    let at = word & OFFSET_MASK;
    if !heap.must_move(at) {
        return Ok(());
    }
    let len = match Record::read(&heap.mem, at) {
        Ok(record) => record.len(),
        Err(error) => {
            done.record_error(&error);
            return Ok(());
        }
    };
    let copy = copy_zset_member(heap, order, at, len)?;
    heap.set(cell, word & !OFFSET_MASK | copy)?;
    heap.free(at, len)?;
    done.record_move(len);
    Ok(())
}

/// Copies a sorted set member's blob and points the order tree at the copy.
fn copy_zset_member(heap: &mut Heap, order: Cell, at: Offset, len: usize) -> Result<Offset> {
    let copy = heap.copy(at, len)?;
    if let Err(error) = zset_order::repoint(heap, order, at, copy) {
        heap.free(copy, len)?;
        return Err(error);
    }
    Ok(copy)
}

impl Store {
    /// Within a probe, visits the blocks that the next steps of the walk will read.
    pub(super) fn want_for_walk(&self, cursor: &Cursor) -> Result<()> {
        let (view, db) = (self.view(), cursor.db);
        match &cursor.part {
            WalkPhase::Lookups(lookups) => self.want_for_lookups(lookups),
            WalkPhase::Keys(Keys { slot, value: Some((hash, position)), .. }) => {
                let by_hash = ByHash { hash: *hash, hash_key: self.hash_key };
                let trie = view.trie_of(db, slot_id(*slot)?)?;
                let Some(at) = trie::find(view.mem, trie, *hash, &by_hash)? else { return Ok(()) };
                let record = Record::read(view.mem, at)?;
                // A large value is walked a leaf at a time, and strings without reading their chunks.
                let is_at_start = position.leaf.hash == 0 && position.order.is_none();
                if is_at_start && record.value().is_tree() && record.bytes() <= WANTED_BYTES_MAX {
                    view.want_tree(at, dropped::BLOB);
                }
            }
            WalkPhase::Keys(keys) => {
                let want = |blobs: &[Offset]| blobs.iter().for_each(|blob| view.mem.want(*blob));
                view.prefetch_blobs(db, cursor_at(keys.slot, keys.leaf.hash), want)?;
            }
            WalkPhase::NotStarted | WalkPhase::Table(..) | WalkPhase::Expiry(_) => {}
        }
        Ok(())
    }

    /// Runs one step of the walk. Returns false at the end. `left` is the remaining block budget.
    pub(super) fn compact_next(
        &mut self,
        cursor: &mut Cursor,
        done: &mut CompactionStats,
        left: &mut usize,
    ) -> Result<bool> {
        let db = cursor.db;
        if matches!(cursor.part, WalkPhase::Expiry(_) | WalkPhase::Keys(_)) {
            // The pass cannot continue without the table.
            let Ok(shared_upto) = self.view().shared_upto(db) else { return Ok(false) };
            self.heap.shared_upto = shared_upto;
        }
        let stepped = self.compact_phase(cursor, done, left);
        self.heap.shared_upto = 0;
        if !self.heap.left.is_empty() {
            // The step copied blocks shared with a fork, so record them as released. The path to
            // the database's root block is already writable, so `own_block` does not allocate.
            let at = self.own_block(db.of_keys()).inspect_err(|_| self.heap.left.clear())?;
            self.record_released(at)?;
        }
        stepped
    }

    fn compact_phase(
        &mut self,
        cursor: &mut Cursor,
        done: &mut CompactionStats,
        left: &mut usize,
    ) -> Result<bool> {
        let db = cursor.db;
        match &mut cursor.part {
            WalkPhase::Lookups(lookups) => return self.look_up_next(lookups, done, left),
            WalkPhase::NotStarted => {
                *left = left.saturating_sub(1);
                self.compact_roots()?;
                cursor.part = WalkPhase::Table(0, 0);
            }
            WalkPhase::Table(tree, rank) => {
                *left = left.saturating_sub(trie::LEAF_ENTRIES);
                cursor.part = match self.compact_table(TREES[*tree], *rank)? {
                    Some(next) => WalkPhase::Table(*tree, next),
                    None if *tree + 1 < TREES.len() => WalkPhase::Table(*tree + 1, 0),
                    None => WalkPhase::Expiry(0),
                };
            }
            WalkPhase::Expiry(rank) => {
                *left = left.saturating_sub(4);
                match self.compact_expiry_tree(db, *rank)? {
                    Some(next) => *rank = next,
                    None if db.is_flat() => cursor.part = WalkPhase::Keys(Keys::default()),
                    None => {
                        *left = left.saturating_sub(slots::FANOUT);
                        self.compact_slot_tables(db)?;
                        cursor.part = WalkPhase::Keys(Keys::default());
                    }
                }
            }
            WalkPhase::Keys(keys) => {
                *left = left.saturating_sub(trie::LEAF_ENTRIES);
                let at = cursor_at(keys.slot, keys.leaf.hash);
                if at >= cursor.fetched {
                    // Corruption is reported when the walk reaches it.
                    let next = self.view().prefetch_blobs(db, at, |_| {}).unwrap_or(at + 1);
                    cursor.fetched = if next == 0 { u64::MAX } else { next };
                }
                if !self.compact_keys(db, keys, done)? {
                    let Ok(Some(db)) = self.next_to_compact(db) else { return Ok(false) };
                    *cursor = Cursor { db, part: WalkPhase::Expiry(0), fetched: 0, ..*cursor };
                }
            }
        }
        Ok(true)
    }

    /// Compacts the root and the catalog's blocks, except its lists.
    fn compact_roots(&mut self) -> Result<()> {
        if self.root != 0 {
            self.own_root()?;
            if self.heap.get(Cell::new(self.root, root::DERIVED))? != 0 {
                self.own_row(Db(0).derived())?;
            }
            if self.heap.get(Cell::new(self.root, root::TABLE))? != 0 {
                self.own_table(0)?;
            }
        }
        self.compact_snapshots()
    }

    /// Compacts one leaf of an expiry tree. Returns the next leaf's rank.
    fn compact_expiry_tree(&mut self, db: Db, rank: u64) -> Result<Option<u64>> {
        let heap = &self.heap;
        let tree = self.view().row_word(db, root::EXPIRY)?;
        let mut leaving = false;
        let leaf = ExpiryTree::leaf_at(&self.heap.mem, tree, rank, |node| {
            leaving |= heap.must_move(node);
        })?;
        let Some(leaf) = leaf else { return Ok(None) };
        if leaving {
            self.own_row(db)?;
            let cell = self.expiry_tree_cell(db)?;
            ExpiryTree::update(&mut self.heap, cell, rank, |_, _, _| Ok(()))?;
        }
        Ok(Some(leaf.next))
    }

    /// Compacts the slot tables, including empty ones.
    fn compact_slot_tables(&mut self, db: Db) -> Result<()> {
        for table in 0..slots::FANOUT {
            let slot = slot_id((table * slots::FANOUT) as u64)?;
            let [high, low] = self.tables(db, slot)?;
            if low != 0 && any_must_move(&self.heap, &[high, low]) {
                self.own_slot(db, slot)?;
            }
        }
        Ok(())
    }

    /// Returns the two tables on a slot's path; 0 if missing.
    fn tables(&self, db: Db, slot: SlotId) -> Result<[Offset; 2]> {
        let high = self.view().row_word(db, root::SLOTS)?;
        let word = HEADER / 8 + slot.get() as usize / slots::FANOUT;
        Ok([high, if high == 0 { 0 } else { self.heap.get(Cell::new(high, word))? }])
    }

    /// Compacts one leaf of keys, or part of one key's value. Returns false after the last slot.
    fn compact_keys(
        &mut self,
        db: Db,
        keys: &mut Keys,
        done: &mut CompactionStats,
    ) -> Result<bool> {
        let Some((found, trie)) = self.view().next_slot(db, keys.slot)? else { return Ok(false) };
        if found != keys.slot {
            *keys = Keys { slot: found, ..Keys::default() };
        }
        let slot = slot_id(found)?;
        if let Some((hash, inside)) = &mut keys.value {
            let key = KeyAt { db, slot, hash: *hash };
            if !self.compact_value(key, trie, inside, done)? {
                keys.leaf.done = Some(*hash);
                keys.value = None;
            }
            return Ok(true);
        }
        let mut seen = self.inspect_leaf(trie, keys.leaf)?;
        seen.leaving |= self.must_move_path(db, slot)?;
        if seen.leaving {
            self.move_leaf(db, slot, keys.leaf.hash, done)?;
        }
        match (seen.nested, seen.next) {
            (Some(hash), _) => keys.value = Some((hash, ValuePosition::default())),
            (None, Position::At(hash)) => keys.leaf = Leaf { hash, done: None },
            (None, Position::End) => *keys = Keys { slot: found + 1, ..Keys::default() },
        }
        Ok(true)
    }

    /// Makes the path to a leaf of keys writable, and moves the leaf's blobs out of victim slabs.
    pub(super) fn move_leaf(
        &mut self,
        db: Db,
        slot: SlotId,
        hash: u64,
        done: &mut CompactionStats,
    ) -> Result<()> {
        let entry = self.own_slot(db, slot)?;
        trie::own_path(&mut self.heap, entry.trie, hash, &mut |heap, cell| {
            move_blob(heap, cell, done)
        })
    }

    /// Inspects a trie leaf and its entries.
    fn inspect_leaf(&self, trie: u64, leaf: Leaf) -> Result<LeafScan> {
        let (mem, heap) = (&*self.heap.mem, &self.heap);
        let mut leaving = false;
        let (at, next) = trie::leaf_at(mem, trie, leaf.hash, |node| {
            leaving |= heap.must_move(node);
        })?;
        let mut seen = LeafScan { next, leaving, nested: None };
        let Some(at) = at else { return Ok(seen) };
        let (entries, count) = trie::entries(mem, at)?;
        entries[..count].iter().for_each(|&entry| mem.prefetch(entry));
        mem.read_blocks_ahead(entries[..count].iter().copied());
        for &entry in &entries[..count] {
            seen.leaving |= heap.must_move(entry);
            if !is_nested(mem, entry)? {
                continue;
            }
            // Corruption is reported when the blob is moved.
            let Ok(record) = Record::read(mem, entry) else { continue };
            let hash = record.key_hash(&self.hash_key);
            let is_left = leaf.done.is_none_or(|done| hash > done);
            if is_left && seen.nested.is_none_or(|best| hash < best) {
                seen.nested = Some(hash);
            }
        }
        Ok(seen)
    }

    /// Whether a block between the root and a slot's trie has to move.
    fn must_move_path(&self, db: Db, slot: SlotId) -> Result<bool> {
        if db.is_flat() || !self.heap.alloc.has_victims() {
            return Ok(false);
        }
        let [high, low] = self.tables(db, slot)?;
        Ok(any_must_move(&self.heap, &[high, low]))
    }

    /// Compacts part of the trees below a key's blob. Returns false when done, or if the key is
    /// gone.
    fn compact_value(
        &mut self,
        key: KeyAt,
        trie: u64,
        inside: &mut ValuePosition,
        done: &mut CompactionStats,
    ) -> Result<bool> {
        let Some(at) = self.find_by_hash(trie, key.hash)? else { return Ok(false) };
        if !inside.chunks.is_value {
            let tree = inside.chunks.tree(&self.heap.mem, at)?;
            if self.compact_chunks(key, ChunkOwner::Key, tree, &mut inside.chunks, done)? {
                return Ok(true);
            }
            inside.chunks.advance();
        }
        let record = Record::read(&self.heap.mem, at)?;
        match (record.value(), record.ty()) {
            (Value::Inline(_), _) => Ok(false),
            (Value::Chunked(chunks), _) => {
                let tree = chunks.tree;
                self.compact_chunks(key, ChunkOwner::Key, tree, &mut inside.chunks, done)
            }
            (Value::Tree(roots), ty) if ty.trees() == Trees::List => {
                self.compact_list(key, roots.tree, inside, done)
            }
            (Value::Tree(roots), ty) if ty.trees() == Trees::TwoLists && inside.is_second => {
                self.compact_list(key, roots.order, inside, done)
            }
            (Value::Tree(roots), ty) if ty.trees() == Trees::TwoLists => {
                if !self.compact_list(key, roots.tree, inside, done)? {
                    let chunks = inside.chunks;
                    *inside = ValuePosition { is_second: true, chunks, ..ValuePosition::default() };
                }
                Ok(true)
            }
            (Value::Tree(roots), ty) => {
                if let Some(rank) = &mut inside.order {
                    return match ty.trees() {
                        Trees::Fields => self.compact_order::<3, 1>(key, roots, rank),
                        _ => self.compact_order::<2, 0>(key, roots, rank),
                    };
                }
                let more = self.compact_members(key, roots, ty, inside, done)?;
                if !more && roots.order != 0 {
                    inside.order = Some(0);
                    return Ok(true);
                }
                Ok(more)
            }
        }
    }

    fn find_by_hash(&self, trie: u64, hash: u64) -> Result<Option<Offset>> {
        let by_hash = ByHash { hash, hash_key: self.hash_key };
        trie::find(&self.heap.mem, trie, hash, &by_hash)
    }

    /// Compacts one leaf of a collection's members. Returns false after the last.
    fn compact_members(
        &mut self,
        key: KeyAt,
        roots: Roots,
        ty: Type,
        inside: &mut ValuePosition,
        done: &mut CompactionStats,
    ) -> Result<bool> {
        if let Some((hash, place)) = &mut inside.member {
            let tree = match self.find_by_hash(roots.tree, *hash)? {
                Some(at) => place.tree(&self.heap.mem, at)?,
                None => 0,
            };
            if !self.compact_chunks(key, ChunkOwner::Member(*hash), tree, place, done)?
                && !place.advance()
            {
                inside.leaf.done = Some(*hash);
                inside.member = None;
            }
            return Ok(true);
        }
        let seen = self.inspect_leaf(roots.tree, inside.leaf)?;
        if seen.leaving {
            let at = self.own_key(key)?;
            let tree = tree_cell(&self.heap.mem, at)?;
            let order = Cell { at: tree.at + 24 };
            let moved = trie::own_path(
                &mut self.heap,
                tree,
                inside.leaf.hash,
                &mut |heap, cell| match ty {
                    Type::ZSet => move_zset_member(heap, order, cell, done),
                    _ => move_blob(heap, cell, done),
                },
            );
            self.seal_blob(at)?;
            moved?;
        }
        match (seen.nested, seen.next) {
            (Some(hash), _) => inside.member = Some((hash, ChunkPosition::default())),
            (None, Position::At(hash)) => inside.leaf = Leaf { hash, done: None },
            (None, Position::End) => return Ok(false),
        }
        Ok(true)
    }

    /// Compacts one leaf of a sorted set's order tree or a hash's expiry tree. Returns false after
    /// the last.
    fn compact_order<const K: usize, const V: usize>(
        &mut self,
        key: KeyAt,
        roots: Roots,
        rank: &mut u64,
    ) -> Result<bool> {
        let heap = &self.heap;
        let mut leaving = false;
        let leaf = Btree::<K, V>::leaf_at(&self.heap.mem, roots.order, *rank, |node| {
            leaving |= heap.must_move(node);
        })?;
        let Some(leaf) = leaf else { return Ok(false) };
        if leaving {
            let at = self.own_key(key)?;
            let order = Cell { at: tree_cell(&self.heap.mem, at)?.at + 24 };
            let moved = Btree::<K, V>::update(&mut self.heap, order, *rank, |_, _, _| Ok(()));
            self.seal_blob(at)?;
            moved?;
        }
        *rank = leaf.next;
        Ok(true)
    }

    /// Compacts one list chunk and its large elements. Returns false after the last.
    fn compact_list(
        &mut self,
        key: KeyAt,
        list: Offset,
        inside: &mut ValuePosition,
        done: &mut CompactionStats,
    ) -> Result<bool> {
        if let Some((index, place)) = &mut inside.member {
            let tree = self.chunks_of_element(list, *index)?;
            if !self.compact_chunks(key, ChunkOwner::Element(*index), tree, place, done)? {
                inside.leaf.done = Some(*index);
                inside.member = None;
            }
            return Ok(true);
        }
        let (mem, heap) = (self.heap.mem.clone(), &self.heap);
        let mut leaving = false;
        let rank = inside.leaf.hash;
        let leaf = Sequence::leaf_at(&mem, list, rank, |node| {
            leaving |= heap.must_move(node);
        })?;
        let Some(&(start, [pointer])) = leaf.as_ref().and_then(|leaf| leaf.entries.first()) else {
            return Ok(false);
        };
        leaving |= heap.must_move(pointer & OFFSET_MASK);
        let chunk = Chunk::read(&mem, pointer)?;
        let mut nested = None;
        chunk.each_blob_element(&mem, &mut |index, _, blob| {
            leaving |= heap.must_move(blob);
            let index = start + index;
            let is_left = inside.leaf.done.is_none_or(|done| index > done);
            if is_left && nested.is_none() && is_nested(&mem, blob)? {
                nested = Some(index);
            }
            Ok(())
        })?;
        if leaving {
            let at = self.own_key(key)?;
            let first = tree_cell(&mem, at)?;
            let cell = if inside.is_second { Cell { at: first.at + 24 } } else { first };
            let moved = Sequence::update(&mut self.heap, cell, rank, |heap, cell, _| {
                move_list_chunk(heap, cell, done)
            });
            self.seal_blob(at)?;
            moved?;
        }
        match nested {
            Some(index) => inside.member = Some((index, ChunkPosition::VALUE)),
            None => inside.leaf = Leaf { hash: start + chunk.sum.count, done: None },
        }
        Ok(true)
    }

    /// Returns an element's chunk tree, or 0 if it is no longer chunked.
    fn chunks_of_element(&self, tree: Offset, index: u64) -> Result<Offset> {
        let mem = &self.heap.mem;
        let Some((_, [pointer], within)) = Sequence::select(mem, tree, index)? else {
            return Ok(0);
        };
        let mut found = 0;
        Chunk::read(mem, pointer)?.each_blob_element(mem, &mut |index, _, blob| {
            if index == within {
                found = ChunkPosition::VALUE.tree(mem, blob)?;
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Compacts one leaf of a key's or value's chunk tree. Returns false after the last.
    fn compact_chunks(
        &mut self,
        key: KeyAt,
        home: ChunkOwner,
        tree: Offset,
        ChunkPosition { is_value, rank }: &mut ChunkPosition,
        done: &mut CompactionStats,
    ) -> Result<bool> {
        let heap = &self.heap;
        let mut leaving = false;
        let leaf = Chunks::leaf_at(&self.heap.mem, tree, *rank, |node| {
            leaving |= heap.must_move(node);
        })?;
        let Some(leaf) = leaf else { return Ok(false) };
        let going = leaf.entries.iter().filter(|(_, [chunk])| heap.must_move(*chunk));
        let mut going: Vec<u64> = going.map(|&(rank, _)| rank).collect();
        if leaving && going.is_empty() {
            going.push(*rank);
        }
        if !going.is_empty() {
            let (key_blob, at) = self.own_chunk_owner(key, home)?;
            let record = Record::read(&self.heap.mem, at)?;
            let cell = if *is_value { Cell { at: record.fields_at() } } else { record.key_cell() };
            let moved = going.into_iter().try_for_each(|rank| {
                Chunks::update(&mut self.heap, cell, rank, |heap, cell, _| {
                    move_chunk(heap, cell, done)
                })
            });
            self.seal_blob(at)?;
            self.seal_blob(key_blob)?;
            moved?;
        }
        *rank = leaf.next;
        Ok(true)
    }

    /// Makes a key's blob writable, copying it and its path if needed.
    fn own_key(&mut self, key: KeyAt) -> Result<Offset> {
        let entry = self.own_slot(key.db, key.slot)?;
        self.own_by_hash(entry.trie, key.hash)
    }

    /// Makes the trie entry with this hash writable, copying it if needed. The entry must exist.
    fn own_by_hash(&mut self, root: Cell, hash: u64) -> Result<Offset> {
        let by_hash = ByHash { hash, hash_key: self.hash_key };
        let place = trie::upsert(&mut self.heap, root, hash, &by_hash)?;
        let Some(old) = place.old else {
            return Err(StoreError::corrupt("a key that disappeared during compaction", root.at));
        };
        let len = Record::read(&self.heap.mem, old)?.len();
        let at = self.heap.own(old, len)?;
        place.fill(&mut self.heap, at)?;
        Ok(at)
    }

    /// Makes the sorted set member with this hash writable, and points the order tree at any new
    /// copy. The member must exist.
    fn own_zset_member(&mut self, members: Cell, order: Cell, hash: u64) -> Result<Offset> {
        let by_hash = ByHash { hash, hash_key: self.hash_key };
        let place = trie::upsert(&mut self.heap, members, hash, &by_hash)?;
        let Some(old) = place.old else {
            return Err(StoreError::corrupt(
                "a member that disappeared during compaction",
                members.at,
            ));
        };
        if self.heap.is_mutable_in_place(old)? {
            return Ok(old);
        }
        let len = Record::read(&self.heap.mem, old)?.len();
        let at = copy_zset_member(&mut self.heap, order, old, len)?;
        place.fill(&mut self.heap, at)?;
        self.heap.free(old, len)?;
        Ok(at)
    }

    /// Makes the key's blob and the blob that holds the chunk tree writable, copying them if
    /// needed.
    fn own_chunk_owner(&mut self, key: KeyAt, home: ChunkOwner) -> Result<(Offset, Offset)> {
        let at = self.own_key(key)?;
        let cell = tree_cell(&self.heap.mem, at)?;
        let owned = match home {
            ChunkOwner::Key => Ok(at),
            ChunkOwner::Member(hash) => match Record::read(&self.heap.mem, at)?.ty() {
                Type::ZSet => self.own_zset_member(cell, Cell { at: cell.at + 24 }, hash),
                _ => self.own_by_hash(cell, hash),
            },
            ChunkOwner::Element(index) => {
                Sequence::update(&mut self.heap, cell, index, |heap, cell, within| {
                    own_element(heap, cell, within)
                })
            }
        };
        if owned.is_err() {
            self.seal_blob(at)?;
        }
        Ok((at, owned?))
    }

    /// Recomputes an owned blob's checksum.
    fn seal_blob(&mut self, at: Offset) -> Result<()> {
        let len = Record::read(&self.heap.mem, at)?.len();
        self.heap.seal(at, len)
    }
}

/// Moves the value chunk that `cell` points to, if needed.
fn move_chunk(heap: &mut Heap, cell: Cell, done: &mut CompactionStats) -> Result<()> {
    let at = heap.get(cell)? & OFFSET_MASK;
    if !heap.must_move(at) {
        return Ok(());
    }
    match chunk_len(&heap.mem, at) {
        Ok(len) => {
            heap.own_at(cell, HEADER + len)?;
            done.record_move(HEADER + len);
        }
        Err(error) => done.record_error(&error),
    }
    Ok(())
}

/// Moves the chunk of a list that `cell` points to, and the blobs in it that have to move.
fn move_list_chunk(heap: &mut Heap, cell: Cell, done: &mut CompactionStats) -> Result<()> {
    let old = heap.get(cell)? & OFFSET_MASK;
    let len = Chunk::len_at(&heap.mem, old)?;
    let at = heap.own_at(cell, len)?;
    if heap.must_move(old) {
        done.record_move(len);
    }
    let mem = heap.mem.clone();
    Chunk::read(&mem, heap.get(cell)?)?.each_blob_element(&mem, &mut |_, place, blob| {
        if !heap.must_move(blob) {
            return Ok(());
        }
        match Record::read(&mem, blob).map(|record| record.len()) {
            Ok(len) => {
                let moved = heap.own(blob, len)?;
                Chunk::set_blob_pointer(heap, at, place, moved)?;
                done.record_move(len);
            }
            Err(error) => done.record_error(&error),
        }
        Ok(())
    })
}

/// Makes the blob of large element `within` writable, in the list chunk that `cell` points to.
fn own_element(heap: &mut Heap, cell: Cell, within: u64) -> Result<Offset> {
    let at = heap.own_at(cell, Chunk::len_at(&heap.mem, heap.get(cell)?)?)?;
    let (mem, mut found) = (heap.mem.clone(), None);
    Chunk::read(&mem, heap.get(cell)?)?.each_blob_element(&mem, &mut |index, place, blob| {
        if index == within {
            let len = Record::read(&mem, blob)?.len();
            let moved = heap.own(blob, len)?;
            Chunk::set_blob_pointer(heap, at, place, moved)?;
            found = Some(moved);
        }
        Ok(())
    })?;
    found.ok_or_else(|| StoreError::corrupt("an element that disappeared during compaction", at))
}
