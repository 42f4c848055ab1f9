//! database -> slot -> trie -> blob: keys by name, with their counts, deadlines and dropped trees.
//!
//! Everything here hangs under one root block. A writer owns the path from the root before it
//! changes a leaf; a reader needs only the root's offset.

pub use cold::Lookup;
pub use db::Db;
pub use differences::EachDifference;
pub(crate) use dropped::{Piece, Pile, kind_of, since_of};
pub use expiry::Deadline;
pub(crate) use expiry::Deadlines;
pub(crate) use fields::{OF_FIELDS, deadlines_of_fields, due_fields, first_of_fields};
pub(crate) use walk::slot_id;

mod cold;
mod db;
mod differences;
mod dropped;
mod due;
mod expiry;
mod fields;
mod short;
mod slot;
pub(crate) mod walk;
mod weights;

use crate::artifacts;
use crate::blob::{
    self, Body, Encoding, Meta, Record, Type, VALUE_MAX, Value, Writing, content_bytes,
};
use crate::collection::numbered;
use crate::error::{Result, StoreError};
use crate::hash::siphash13;
use crate::heap::{Cell, Heap, Offset, expect};
use crate::layout::pool::blob::{KEY_INLINE_MAX, KEY_MAX, PACKED_MAX};
use crate::layout::pool::{self, HEADER, derived, kind, root, slots, state};
use crate::persist::Mem;
use crate::pool::Store;
use crate::trie;
use cairn_protocol::once::SenderKind;
use cairn_protocol::slot::{SlotId, slot_of};

pub use slot::{Change, EachChange};
pub use walk::{CURSOR_HASH_BITS, Visit, cursor_at};
pub use weights::SlotWeights;

/// A key with what its name decides: computed once a command.
#[derive(Debug, Clone, Copy, Default)]
pub struct Key<'a> {
    /// The name.
    pub bytes: &'a [u8],
    /// Its hash slot.
    pub slot: SlotId,
    /// Its keyed hash.
    pub hash: u64,
}

/// Ways to keys whose cache misses overlap.
const FETCHED_TOGETHER: usize = 16;

/// What a key counts as beside its blob: an entry in a leaf two thirds full, and the directory above.
const KEY_BYTES: u64 = 16;
/// The bytes that each deadline of a database counts as while its expiry tree may list keys.
const DEADLINE_BYTES: u64 = 48;

/// Blobs of a trie, looked up by key.
pub(crate) struct ByKey<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) hash_key: [u64; 2],
}

impl trie::Entries for ByKey<'_> {
    #[inline]
    fn is_key(&self, mem: &Mem, entry: Offset) -> Result<bool> {
        blob::has_key(mem, entry, self.key)
    }

    fn hash_of(&self, mem: &Mem, entry: Offset) -> Result<u64> {
        Ok(Record::read(mem, entry)?.key_hash(&self.hash_key))
    }
}

/// A slot's entry in an owned block.
#[derive(Clone, Copy)]
pub(crate) struct SlotEntry {
    pub(crate) trie: Cell,
}

impl SlotEntry {
    /// Adds to the slot's keys, keys with a deadline, and bytes.
    fn count(self, heap: &mut Heap, keys: i64, deadlines: i64, bytes: i64) -> Result<()> {
        let counts = Cell { at: self.trie.at + 8 };
        let old = heap.get(counts)?;
        let new_keys = (old as u32).wrapping_add(keys as u32);
        let new_deadlines = ((old >> 32) as u32).wrapping_add(deadlines as u32);
        heap.set(counts, u64::from(new_keys) | u64::from(new_deadlines) << 32)?;
        let total = Cell { at: self.trie.at + 16 };
        let old = heap.get(total)?;
        heap.set(total, old.wrapping_add(bytes as u64))
    }
}

/// What a change did to the counts.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Delta {
    keys: i64,
    deadlines: i64,
    bytes: i64,
}

impl Delta {
    fn subtract(&mut self, other: Delta) {
        self.keys -= other.keys;
        self.deadlines -= other.deadlines;
        self.bytes -= other.bytes;
    }

    fn add(&mut self, record: &Record<'_>, sign: i64) {
        self.keys += sign;
        self.deadlines += sign * i64::from(record.deadline_ms().is_some());
        self.bytes += sign * record.bytes() as i64;
    }
}

/// A root to read from: the live one under the shard's lock, or a pinned one without.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(crate) mem: &'a Mem,
    pub(crate) root: Offset,
    /// A database whose root block was looked up before, and that block; or 0.
    pub(crate) known: (Db, Offset),
    /// The catalogue of snapshots; 0 when there is none to be seen from here.
    pub(crate) catalogue: Offset,
    pub(crate) hash_key: [u64; 2],
    /// Fields of hashes whose deadline is at or before it are not shown; 0 shows all that is stored.
    pub(crate) now_ms: u64,
}

impl<'a> View<'a> {
    /// Reads from `root`.
    pub(crate) fn new(mem: &'a Mem, root: Offset, hash_key: [u64; 2]) -> View<'a> {
        View { mem, root, known: (Db::STAGE, 0), catalogue: 0, hash_key, now_ms: 0 }
    }

    /// A view of the same pool in which all databases are empty.
    #[must_use]
    pub fn emptied(self) -> View<'a> {
        View::new(self.mem, 0, self.hash_key)
    }

    /// The same with the snapshots that there were.
    pub(crate) fn with_catalogue(self, catalogue: Offset) -> View<'a> {
        View { catalogue, ..self }
    }

    /// A key's slot and hash.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { bytes, slot: slot_of(bytes), hash: siphash13(&self.hash_key, bytes) }
    }

    pub(crate) fn by_key<'k>(&self, key: &Key<'k>) -> ByKey<'k> {
        ByKey { key: key.bytes, hash_key: self.hash_key }
    }

    /// A word of what is known of a database; 0 where it has never had anything.
    pub(crate) fn row_word(&self, db: Db, word: usize) -> Result<u64> {
        self.verified_row(db)?.map_or(Ok(0), |row| self.mem.word(word_of(row, word).at))
    }

    /// As [`row`](Self::row), where the root may be missing or damaged.
    #[inline]
    fn verified_row(&self, db: Db) -> Result<Option<Cell>> {
        if self.root == 0 {
            return Ok(None);
        }
        self.mem.verify(self.root, root::LEN)?;
        self.row(db)
    }

    /// Where that begins which is known of a database.
    #[inline]
    pub(crate) fn row(&self, db: Db) -> Result<Option<Cell>> {
        match db.0 < Db::CLASSIC {
            true => Ok(Some(Cell::new(self.root, root::row(db.0 as usize)))),
            false => self.other_row(db),
        }
    }

    #[inline(never)]
    fn other_row(&self, db: Db) -> Result<Option<Cell>> {
        if db == Db::STAGE {
            return Ok(Some(Cell::new(self.root, root::row(Db::CLASSIC as usize))));
        }
        if db.is_in_table() {
            let row = if db.is_derived() { state::DERIVED_ROW } else { state::KEYS_ROW };
            return Ok(self.block_of(db.of_keys())?.map(|at| Cell::new(at, row)));
        }
        let Db(origin @ ..Db::CLASSIC) = db.of_keys() else { return Ok(None) };
        let derived = self.mem.word(Cell::new(self.root, root::DERIVED).at)?;
        if derived == 0 {
            return Ok(None);
        }
        self.mem.verify(derived, derived::LEN)?;
        expect(self.mem, derived, kind::DERIVED, "what follows from databases")?;
        Ok(Some(Cell::new(derived, derived::row(origin as usize))))
    }

    /// The trie that has the keys of a slot; 0 when there is none.
    #[inline]
    pub(crate) fn trie_of(&self, db: Db, slot: SlotId) -> Result<u64> {
        if db.is_flat() {
            return self.row_word(db, root::SLOTS);
        }
        match self.slot_entry(db, slot)? {
            Some(entry) => self.mem.word(entry.at),
            None => Ok(0),
        }
    }

    /// A slot's entry; `None` when neither it nor a neighbour ever had a key.
    #[inline]
    fn slot_entry(&self, db: Db, slot: SlotId) -> Result<Option<Cell>> {
        let high = self.row_word(db, root::SLOTS)?;
        if high == 0 {
            return Ok(None);
        }
        let slot = slot.get() as usize;
        self.mem.verify(high, slots::HIGH_LEN)?;
        let low = self.mem.word(Cell::new(high, HEADER / 8 + slot / slots::FANOUT).at)?;
        if low != 0 {
            self.mem.verify(low, slots::LOW_LEN)?;
        }
        Ok((low != 0).then(|| low_cell(low, slot % slots::FANOUT)))
    }

    /// Looks a key up, whether or not its deadline has passed.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when something on the way is not what it should be.
    #[inline]
    pub fn get(&self, db: Db, key: &Key<'_>) -> Result<Option<Record<'a>>> {
        let root = self.trie_of(db, key.slot)?;
        match trie::find(self.mem, root, key.hash, &self.by_key(key))? {
            Some(at) => Record::read(self.mem, at).map(Some),
            None => Ok(None),
        }
    }

    /// Fetches what looking these keys up will touch, all of them a step at a time, so that their
    /// cache misses overlap. Changes nothing; damage is left for `get` to report.
    pub fn prefetch(&self, keys: &[(Db, Key<'_>)]) {
        for keys in keys.chunks(FETCHED_TOGETHER) {
            let root =
                |(db, key): &(Db, Key<'_>)| Some((self.trie_of(*db, key.slot).ok()?, key.hash));
            self.fetch_together(keys.iter().map(root));
        }
    }

    /// The same for members of the collection at a key, if they have a trie of their own.
    pub fn prefetch_members(&self, db: Db, key: &Key<'_>, names: &[&[u8]]) {
        let Ok(Some(record)) = self.get(db, key) else { return };
        let Value::Tree(roots) = record.value() else { return };
        if !matches!(record.ty(), Type::Hash | Type::Set | Type::ZSet) {
            return;
        }
        for names in names.chunks(FETCHED_TOGETHER) {
            let root = |name: &&[u8]| Some((roots.tree, siphash13(&self.hash_key, name)));
            self.fetch_together(names.iter().map(root));
        }
    }

    /// Goes down tries, each from its root to where a hash belongs, a step in each at a time.
    #[inline]
    fn fetch_together(&self, ways: impl Iterator<Item = Option<(u64, u64)>>) {
        let mut steps: [Option<(trie::Step, u64)>; FETCHED_TOGETHER] = [None; FETCHED_TOGETHER];
        for (step, way) in steps.iter_mut().zip(ways) {
            *step = way.map(|(root, hash)| (trie::Step::new(self.mem, root, hash), hash));
        }
        let mut busy = true;
        while busy {
            busy = false;
            for slot in &mut steps {
                let Some((step, hash)) = slot else { continue };
                match trie::step(self.mem, *hash, step) {
                    Ok(true) => busy = true,
                    _ => *slot = None,
                }
            }
        }
    }

    /// Setting `number` of the shard, where it is not the default; there are
    /// [`SETTINGS_MAX`](root::SETTINGS_MAX).
    pub fn setting(&self, number: usize) -> Option<u64> {
        if self.root == 0 || number >= root::SETTINGS_MAX {
            return None;
        }
        let given = self.mem.word(Cell::new(self.root, root::SETTINGS_GIVEN).at).ok()?;
        let value = self.mem.word(Cell::new(self.root, root::SETTINGS + number).at).ok()?;
        (given >> number & 1 == 1).then_some(value)
    }

    /// Keys in a database, expired ones that were not reclaimed yet included.
    pub fn len(&self, db: Db) -> u64 {
        self.row_word(db, root::KEYS).unwrap_or(0)
    }

    /// Whether a database has no keys.
    pub fn is_empty(&self, db: Db) -> bool {
        self.len(db) == 0
    }

    /// Keys with a deadline in a database.
    pub fn expires(&self, db: Db) -> u64 {
        self.row_word(db, root::EXPIRES).unwrap_or(0) & !root::UNLISTED
    }

    /// The size of a database's content.
    pub fn content_bytes(&self, db: Db) -> u64 {
        self.verified_row(db).ok().flatten().map_or(0, |row| self.bytes_in(row))
    }

    /// The bytes of the receipts for one kind of senders, counted as content is.
    pub fn receipt_bytes(&self, kind: SenderKind) -> u64 {
        let bytes = |entry: Cell| -> Result<u64> {
            let count = self.mem.word(entry.at + 8)? & u64::from(u32::MAX);
            Ok(self.mem.word(entry.at + 16)?.saturating_add(count * KEY_BYTES))
        };
        let entry = self.slot_entry(Db::STAGE, kind.slot()).ok().flatten();
        entry.and_then(|entry| bytes(entry).ok()).unwrap_or(0)
    }

    #[inline]
    fn bytes_in(&self, row: Cell) -> u64 {
        match self.mem.word(word_of(row, root::SLOTS).at) {
            Ok(1..) => row_bytes(self.mem, row).unwrap_or(0),
            _ => 0,
        }
    }

    /// Keys in a slot of a database. In a family from 16 on, all count as being in slot 0.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a slot block is not where it should be.
    pub fn slot_len(&self, db: Db, slot: SlotId) -> Result<u64> {
        if db.is_flat() {
            return Ok(if slot.get() == 0 { self.len(db) } else { 0 });
        }
        match self.slot_entry(db, slot)? {
            Some(entry) => Ok(self.mem.word(entry.at + 8)? & 0xffff_ffff),
            None => Ok(0),
        }
    }
}

impl Store {
    /// The live tree, to read from.
    #[inline]
    pub fn view(&self) -> View<'_> {
        let view = View::new(&self.heap.mem, self.root, self.hash_key);
        let known = self.entered.as_ref().map_or(view.known, |entered| (entered.db, entered.at));
        View { known, catalogue: self.catalogue, ..view }
    }

    /// A key's slot and hash.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        self.view().key(bytes)
    }

    /// The same for a key whose slot is known.
    #[inline]
    pub fn key_in<'k>(&self, slot: SlotId, bytes: &'k [u8]) -> Key<'k> {
        debug_assert_eq!(slot, slot_of(bytes));
        Key { bytes, slot, hash: siphash13(&self.hash_key, bytes) }
    }

    /// The keyed hash of a record's key.
    pub fn hash_of(&self, record: &Record<'_>) -> u64 {
        record.key_hash(&self.hash_key)
    }

    /// Looks a key up in the live tree: [`View::get`].
    ///
    /// # Errors
    /// As [`View::get`].
    #[inline]
    pub fn get(&self, db: Db, key: &Key<'_>) -> Result<Option<Record<'_>>> {
        self.view().get(db, key)
    }

    /// Changes setting `number` of the shard; None makes it the default.
    ///
    /// # Errors
    /// [`StoreError::Full`]; [`StoreError::TooLong`] when there is no such setting.
    pub fn set_setting(&mut self, number: usize, value: Option<u64>) -> Result<()> {
        if number >= root::SETTINGS_MAX {
            return Err(StoreError::TooLong {
                what: "the number of a setting",
                len_bytes: number as u64,
                max_bytes: root::SETTINGS_MAX as u64 - 1,
            });
        }
        self.own_root()?;
        let given = Cell::new(self.root, root::SETTINGS_GIVEN);
        let others = self.heap.get(given)? & !(1 << number);
        self.heap.set(given, others | u64::from(value.is_some()) << number)?;
        self.heap.set(Cell::new(self.root, root::SETTINGS + number), value.unwrap_or(0))
    }

    /// [`View::len`] of the live tree.
    pub fn len(&self, db: Db) -> u64 {
        self.view().len(db)
    }

    /// [`View::is_empty`] of the live tree.
    pub fn is_empty(&self, db: Db) -> bool {
        self.view().is_empty(db)
    }

    /// [`View::expires`] of the live tree.
    pub fn expires(&self, db: Db) -> u64 {
        self.view().expires(db)
    }

    /// [`View::scan`] of the live tree.
    ///
    /// # Errors
    /// As [`View::scan`].
    pub fn scan<'a>(&'a self, db: Db, cursor: u64, visit: &mut Visit<'_, 'a>) -> Result<u64> {
        self.view().scan(db, cursor, visit)
    }

    /// [`View::next_expired`] of the live tree.
    ///
    /// # Errors
    /// As [`View::next_expired`].
    pub fn next_expired(&self, now_ms: u64) -> Result<Option<(Db, Vec<u8>)>> {
        self.view().next_expired(now_ms)
    }

    fn mem(&self) -> &Mem {
        &self.heap.mem
    }

    fn by_key<'k>(&self, key: &Key<'k>) -> ByKey<'k> {
        ByKey { key: key.bytes, hash_key: self.hash_key }
    }

    /// Owns the path from the root to a slot's entry, making it where there is none.
    pub(crate) fn own_slot(&mut self, db: Db, slot: SlotId) -> Result<SlotEntry> {
        let high_cell = word_of(self.own_row(db)?, root::SLOTS);
        if db.is_flat() {
            return Ok(SlotEntry { trie: high_cell });
        }
        let slot = slot.get() as usize;
        let high = self.own_or_make(high_cell, kind::SLOTS_HIGH, slots::HIGH_LEN)?;
        let low_pointer = Cell::new(high, HEADER / 8 + slot / slots::FANOUT);
        let low = self.own_or_make(low_pointer, kind::SLOTS_LOW, slots::LOW_LEN)?;
        Ok(SlotEntry { trie: low_cell(low, slot % slots::FANOUT) })
    }

    pub(crate) fn own_root(&mut self) -> Result<Offset> {
        self.root = match self.root {
            0 => self.heap.make_zeroed(kind::ROOT, 0, 0, root::LEN)?,
            at => self.heap.own(at, root::LEN)?,
        };
        Ok(self.root)
    }

    /// Owns what is known of a database.
    #[inline]
    pub(crate) fn own_row(&mut self, db: Db) -> Result<Cell> {
        if db.0 >= Db::CLASSIC {
            return self.own_other_row(db);
        }
        let shared_upto = std::mem::take(&mut self.heap.shared_upto);
        let root = self.own_root();
        self.heap.shared_upto = shared_upto;
        Ok(Cell::new(root?, root::row(db.0 as usize)))
    }

    #[inline(never)]
    fn own_other_row(&mut self, db: Db) -> Result<Cell> {
        self.apart(|store| {
            if db.is_in_table() {
                return store.own_block(db.of_keys());
            }
            let root = store.own_root()?;
            if !db.is_derived() {
                return Ok(root);
            }
            store.features |= pool::DERIVED;
            store.own_or_make(Cell::new(root, root::DERIVED), kind::DERIVED, derived::LEN)
        })?;
        self.row(db)
    }

    /// The same, where it is owned already.
    #[inline]
    pub(crate) fn row(&self, db: Db) -> Result<Cell> {
        let row = self.view().row(db)?;
        row.ok_or_else(|| StoreError::corrupt("a database that is known nowhere", self.root))
    }

    fn own_or_make(&mut self, cell: Cell, kind: u8, len: usize) -> Result<Offset> {
        if self.heap.get(cell)? != 0 {
            return self.heap.own_at(cell, len);
        }
        let made = self.heap.make_zeroed(kind, 0, 0, len)?;
        self.heap.set(cell, made)?;
        Ok(made)
    }

    /// Adds to the counts of a slot and its database. The path must be owned.
    fn count(&mut self, db: Db, entry: SlotEntry, delta: Delta) -> Result<()> {
        if !db.is_flat() {
            entry.count(&mut self.heap, delta.keys, delta.deadlines, delta.bytes)?;
        }
        let row = self.row(db)?;
        for (word, change) in
            [(root::KEYS, delta.keys), (root::EXPIRES, delta.deadlines), (root::BYTES, delta.bytes)]
        {
            let cell = word_of(row, word);
            let old = self.heap.get(cell)?;
            self.heap.set(cell, old.wrapping_add(change as u64))?;
        }
        Ok(())
    }

    /// A value of this type is about to be written: the pool is marked with types that older builds do not know.
    pub(crate) fn note_type(&mut self, ty: blob::Type) {
        self.features |= ty.feature();
        if ty == blob::Type::Artifact {
            self.artifact_puts += 1;
        }
    }

    /// Inserts a key, or replaces its value, type, encoding and deadline.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`], and then nothing has changed.
    pub fn put(&mut self, db: Db, key: &Key<'_>, meta: Meta, value: &[u8]) -> Result<()> {
        self.within(db, |store| store.put_within(db, key, meta, value))
    }

    fn put_within(&mut self, db: Db, key: &Key<'_>, meta: Meta, value: &[u8]) -> Result<()> {
        self.check_lengths(key, value.len() as u64)?;
        self.note_type(meta.ty);
        if meta.ty == blob::Type::Json {
            if !blob::is_inline(key.bytes.len(), value.len() as u64) {
                // Only strings lie in chunks. A document that does not fit beside its key is a list of one element.
                return self.build(db, key, meta, |edit| edit.list_push_back(value));
            }
        } else if meta.ty == blob::Type::Artifact {
            artifacts::check_key(meta.ty, key.bytes)?;
        } else if meta.ty != blob::Type::String && value.len() > PACKED_MAX {
            return Err(StoreError::TooLong {
                what: "a packed collection",
                len_bytes: value.len() as u64,
                max_bytes: PACKED_MAX as u64,
            });
        }
        self.recycle(16);
        if blob::is_inline(key.bytes.len(), value.len() as u64) {
            if key.bytes.len() <= KEY_INLINE_MAX {
                return self.put_short(db, key, meta, value);
            }
            let at = self.write_blob(key, meta, &Body::Inline(value))?;
            return self.install(db, key, at);
        }
        let body = Body::Chunks { tree: 0, len: value.len() as u64 };
        let at = self.write_blob(key, meta, &body)?;
        self.fill_long(at, |heap, writing| writing.write(heap, 0, value))?;
        self.install(db, key, at)
    }

    /// Writes a key's blob, which nothing leads to yet.
    #[inline]
    pub(crate) fn write_blob(
        &mut self,
        key: &Key<'_>,
        meta: Meta,
        body: &Body<'_>,
    ) -> Result<Offset> {
        if key.bytes.len() <= KEY_INLINE_MAX {
            return blob::write(&mut self.heap, key.bytes, meta, body);
        }
        self.write_overflowing(key, meta, body)
    }

    #[cold]
    fn write_overflowing(&mut self, key: &Key<'_>, meta: Meta, body: &Body<'_>) -> Result<Offset> {
        self.features |= pool::OVERFLOWING_KEYS;
        let at = blob::write_overflowing(&mut self.heap, key.bytes.len(), key.hash, meta, body)?;
        let record = Record::read(&self.heap.mem, at)?;
        let (len, cell) = (record.len(), record.key_cell());
        let written = Writing { cell }.write(&mut self.heap, 0, key.bytes);
        self.heap.seal(at, len)?;
        if written.is_err() {
            // The value may be another blob's, too.
            self.free_block(at)?;
        }
        written.map(|()| at)
    }

    /// Writes into the tree of a fresh long blob and renews the blob's CRC.
    pub(crate) fn fill_long(
        &mut self,
        at: Offset,
        fill: impl FnOnce(&mut Heap, &Writing) -> Result<()>,
    ) -> Result<()> {
        let record = Record::read(&self.heap.mem, at)?;
        let (len, cell) = (record.len(), Cell { at: record.fields_at() });
        let done = fill(&mut self.heap, &Writing { cell });
        self.heap.seal(at, len)?;
        if done.is_err() {
            self.free_blob(at)?;
        }
        done
    }

    /// Makes sure that the place of a blob that nothing leads to yet can be changed, or frees it.
    pub(crate) fn ensure_or_free(&mut self, at: Offset) -> Result<()> {
        let ensured = self.heap.alloc.ensure();
        if ensured.is_err() {
            self.free_blob(at)?;
        }
        ensured
    }

    /// Puts a finished blob in the place of its key, and frees what was there.
    pub(crate) fn install(&mut self, db: Db, key: &Key<'_>, at: Offset) -> Result<()> {
        self.ensure_or_free(at)?;
        match self.place(db, key, at) {
            Ok(Some(old)) => self.free_blob(old),
            Ok(None) => Ok(()),
            Err(e) => {
                // The blob was never reachable; its tree, if any, is freed with it.
                self.free_blob(at)?;
                Err(e)
            }
        }
    }

    /// Puts a blob in the place of its key; returns the one that was there.
    fn place(&mut self, db: Db, key: &Key<'_>, at: Offset) -> Result<Option<Offset>> {
        self.within(db, |store| store.place_within(db, key, at))
    }

    fn place_within(&mut self, db: Db, key: &Key<'_>, at: Offset) -> Result<Option<Offset>> {
        let entry = self.own_slot(db, key.slot)?;
        let entries = self.by_key(key);
        let [new_ms, of_new_fields] = self.deadlines_of(&Record::read(&self.heap.mem, at)?)?;
        let place = trie::upsert(&mut self.heap, entry.trie, key.hash, &entries)?;
        place.fill(&mut self.heap, at)?;
        let mut delta = Delta::default();
        delta.add(&Record::read(&self.heap.mem, at)?, 1);
        let mut old_deadlines = [None; 2];
        if let Some(old) = place.old {
            let record = Record::read(&self.heap.mem, old)?;
            delta.add(&record, -1);
            old_deadlines = self.deadlines_of(&record)?;
        }
        self.count(db, entry, delta)?;
        let [old_ms, of_old_fields] = old_deadlines;
        self.redate((db, key, entry), old_ms, new_ms)?;
        self.redate_fields(db, key, of_old_fields, of_new_fields)?;
        Ok(place.old)
    }

    /// Owns the blob of a key that is there, and the path to it.
    pub(crate) fn own_blob(&mut self, db: Db, key: &Key<'_>) -> Result<(SlotEntry, Offset)> {
        let entry = self.own_slot(db, key.slot)?;
        let entries = self.by_key(key);
        let place = trie::upsert(&mut self.heap, entry.trie, key.hash, &entries)?;
        let Some(old) = place.old else {
            return Err(StoreError::corrupt("a key that went while it was changed", entry.trie.at));
        };
        let len = Record::read(&self.heap.mem, old)?.len();
        let at = self.heap.own(old, len)?;
        if at != old {
            place.fill(&mut self.heap, at)?;
        }
        Ok((entry, at))
    }

    /// The same, where the blob is known to be at `at`. To one of this epoch only blocks of this epoch lead.
    #[inline]
    pub(crate) fn own_blob_at(
        &mut self,
        db: Db,
        key: &Key<'_>,
        at: Offset,
    ) -> Result<(SlotEntry, Offset)> {
        if self.heap.stays(at)?
            && !db.is_flat()
            && let Some(trie) = self.view().slot_entry(db, key.slot)?
        {
            return Ok((SlotEntry { trie }, at));
        }
        self.own_blob(db, key)
    }

    /// Counts that a key's content grew by `bytes`. The path must be owned.
    pub(crate) fn count_bytes(&mut self, db: Db, entry: SlotEntry, bytes: i64) -> Result<()> {
        self.count(db, entry, Delta { bytes, ..Delta::default() })
    }

    /// Takes a key out of its slot; the caller frees its blob.
    fn take(&mut self, db: Db, key: &Key<'_>) -> Result<Option<Offset>> {
        let root = self.view().trie_of(db, key.slot)?;
        if trie::find(self.mem(), root, key.hash, &self.by_key(key))?.is_none() {
            return Ok(None);
        }
        self.recycle(16);
        let entry = self.own_slot(db, key.slot)?;
        let entries = self.by_key(key);
        let old = trie::take(&mut self.heap, entry.trie, key.hash, &entries)?;
        let record = Record::read(&self.heap.mem, old)?;
        let mut delta = Delta::default();
        delta.add(&record, -1);
        let [deadline_ms, of_fields] = self.deadlines_of(&record)?;
        self.count(db, entry, delta)?;
        self.redate((db, key, entry), deadline_ms, None)?;
        self.redate_fields(db, key, of_fields, None)?;
        Ok(Some(old))
    }

    /// Deletes a key; says whether it was there. Large values are freed later, piece by piece.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when not even the reserve has room.
    pub fn remove(&mut self, db: Db, key: &Key<'_>) -> Result<bool> {
        if db.is_in_table() && self.get(db, key)?.is_none() {
            return Ok(false);
        }
        self.within(db, |store| match store.take(db, key)? {
            Some(old) => store.free_blob(old).map(|()| true),
            None => Ok(false),
        })
    }

    /// Sets or clears a key's deadline; says whether the key was there.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when not even the reserve has room.
    pub fn set_deadline(
        &mut self,
        db: Db,
        key: &Key<'_>,
        deadline_ms: Option<u64>,
    ) -> Result<bool> {
        self.within(db, |store| store.set_deadline_within(db, key, deadline_ms))
    }

    fn set_deadline_within(
        &mut self,
        db: Db,
        key: &Key<'_>,
        deadline_ms: Option<u64>,
    ) -> Result<bool> {
        let Some(record) = self.get(db, key)? else { return Ok(false) };
        let meta = Meta { deadline_ms, ..record.meta };
        let at = record.at;
        self.recycle(16);
        self.rewrite(db, key, at, meta)?;
        Ok(true)
    }

    /// Writes the value at `at` again under its key with `meta`; a long value's tree moves over.
    fn rewrite(&mut self, db: Db, key: &Key<'_>, at: Offset, meta: Meta) -> Result<()> {
        let new = self.write_again(at, key, meta)?;
        let moved = Record::read(self.mem(), at)?.is_nested();
        self.ensure_or_give_back(new, moved)?;
        match self.place(db, key, new)? {
            Some(old) if moved => self.free_block(old),
            Some(old) => self.free_blob(old),
            None => Ok(()),
        }
    }

    /// As [`ensure_or_free`](Self::ensure_or_free), for a blob that may share another's tree.
    pub(crate) fn ensure_or_give_back(&mut self, at: Offset, shared: bool) -> Result<()> {
        if !shared {
            return self.ensure_or_free(at);
        }
        let ensured = self.heap.alloc.ensure();
        if ensured.is_err() {
            self.free_block(at)?;
        }
        ensured
    }

    /// Frees a blob whose value, if it lies in trees, lives on elsewhere.
    pub(crate) fn free_block(&mut self, at: Offset) -> Result<()> {
        let record = Record::read(&self.heap.mem, at)?;
        let (len, key_tree) = (record.len(), record.key_tree());
        self.heap.free(at, len)?;
        match key_tree {
            0 => Ok(()),
            tree => self.drop_tree(Pile::LIVE, tree, pool::dropped::CHUNKS),
        }
    }

    /// Writes a blob with the value at `from`: inline values are copied, trees shared.
    pub(crate) fn write_again(
        &mut self,
        from: Offset,
        key: &Key<'_>,
        meta: Meta,
    ) -> Result<Offset> {
        let mem = self.heap.mem.clone();
        let record = Record::read(&mem, from)?;
        match record.value() {
            Value::Chunked(chunks) => {
                let body = Body::Chunks { tree: chunks.tree, len: record.value().len() };
                self.write_blob(key, meta, &body)
            }
            Value::Tree(roots) => {
                let body = Body::Tree(roots, record.stream_fields(&mem)?);
                let at = self.write_blob(key, meta, &body)?;
                numbered::take_over(&mut self.heap, at, numbered::next_number(&mem, &record))?;
                Ok(at)
            }
            Value::Inline(bytes) if blob::is_inline(key.bytes.len(), bytes.len() as u64) => {
                self.write_blob(key, meta, &Body::Inline(bytes))
            }
            Value::Inline(bytes) => {
                let body = Body::Chunks { tree: 0, len: bytes.len() as u64 };
                let at = self.write_blob(key, meta, &body)?;
                self.fill_long(at, |heap, writing| writing.write(heap, 0, bytes))?;
                Ok(at)
            }
        }
    }

    /// Moves a key to another name, database or both, with type, encoding and deadline, replacing
    /// what is there; says whether there was something to move. Copies a long value only if it
    /// changes its database, and either of the two descends from a fork.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when not even the reserve has room.
    pub fn rename(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        if db == to_db {
            return self.within(db, |store| store.move_key(db, from, db, to));
        }
        if self.view().shared_upto(db)? | self.view().shared_upto(to_db)? == 0 {
            return self.move_key(db, from, to_db, to);
        }
        // A block's birth says which forks see it only while it stays in its database.
        Ok(self.copy(db, from, to_db, to)? && self.remove(db, from)?)
    }

    fn move_key(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        self.check_lengths(to, 0)?;
        let Some(record) = self.get(db, from)? else { return Ok(false) };
        if db == to_db && from.bytes == to.bytes {
            return Ok(true);
        }
        let (meta, at) = (record.meta, record.at);
        artifacts::check_key(meta.ty, to.bytes)?;
        if meta.ty == blob::Type::Json && !blob::is_inline(to.bytes.len(), record.value().len()) {
            // The longer key leaves no room for the document, which changes its form for that.
            self.copy(db, from, to_db, to)?;
            return self.remove(db, from);
        }
        let new = self.write_again(at, to, meta)?;
        let shared = Record::read(self.mem(), at)?.is_nested();
        self.ensure_or_give_back(new, shared)?;
        if let Some(old) = self.place(to_db, to, new)? {
            self.free_blob(old)?;
        }
        let Some(left) = self.within(db, |store| store.take(db, from))? else { return Ok(true) };
        if shared {
            self.free_block(left)?;
        } else {
            self.free_blob(left)?;
        }
        Ok(true)
    }

    /// Moves the value of `from` into `to` as a whole new value with `meta`; says whether `from`
    /// was there. This is how a staged argument becomes a value without being copied.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when not even the reserve has room.
    pub fn adopt(
        &mut self,
        db: Db,
        from: &Key<'_>,
        to_db: Db,
        to: &Key<'_>,
        meta: Meta,
    ) -> Result<bool> {
        if !self.rename(db, from, to_db, to)? {
            return Ok(false);
        }
        let Some(record) = self.get(to_db, to)? else { return Ok(false) };
        let at = record.at;
        self.within(to_db, |store| store.rewrite(to_db, to, at, meta))?;
        Ok(true)
    }

    /// Copies a key with its type, encoding and deadline, replacing what is there; says whether
    /// there was something to copy.
    ///
    /// # Errors
    /// [`StoreError::Full`], and then nothing has changed; [`StoreError::Corrupt`].
    pub fn copy(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        self.within(to_db, |store| store.copy_within(db, from, to_db, to))
    }

    fn copy_within(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        let mem = self.heap.mem.clone();
        let Some(record) = self.get(db, from)? else { return Ok(false) };
        let source = Record::read(&mem, record.at)?;
        let (meta, value) = (record.meta, source.value());
        self.check_lengths(to, value.len())?;
        artifacts::check_key(meta.ty, to.bytes)?;
        if let Value::Tree(_) = value {
            return self.copy_collection(&source, to_db, to).map(|()| true);
        }
        let Some(inline) = value.as_inline() else {
            let body = Body::Chunks { tree: 0, len: value.len() };
            let at = self.write_blob(to, meta, &body)?;
            self.fill_long(at, |heap, writing| {
                let (mut offset, mut failed) = (0, Ok(()));
                value.read(0..value.len(), |piece| {
                    if failed.is_ok() {
                        failed = writing.write(heap, offset, piece);
                    }
                    offset += piece.len() as u64;
                })?;
                failed
            })?;
            return self.install(to_db, to, at).map(|()| true);
        };
        self.put(to_db, to, meta, inline).map(|()| true)
    }

    /// Appends to a value that is there; returns its new length. Only its last chunk is written
    /// again.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`], and then nothing has changed.
    pub fn append(
        &mut self,
        db: Db,
        key: &Key<'_>,
        encoding: Encoding,
        bytes: &[u8],
    ) -> Result<u64> {
        let len = self.get(db, key)?.map_or(0, |record| record.value().len());
        self.write_at(db, key, encoding, len, bytes)
    }

    /// Writes `bytes` at `offset` of a value that is there (an absent key counts as an empty
    /// string without a deadline), filling a gap with zeros; returns its new length.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`], and then nothing has changed.
    pub fn write_at(
        &mut self,
        db: Db,
        key: &Key<'_>,
        encoding: Encoding,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64> {
        self.within(db, |store| store.write_at_within(db, key, encoding, offset, bytes))
    }

    fn write_at_within(
        &mut self,
        db: Db,
        key: &Key<'_>,
        encoding: Encoding,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64> {
        self.recycle(16);
        let mem = self.heap.mem.clone();
        let old = match self.get(db, key)? {
            Some(record) => Some(Record::read(&mem, record.at)?),
            None => None,
        };
        let meta = match old {
            Some(record) => Meta { encoding, ..record.meta },
            None => Meta { ty: blob::Type::String, encoding, deadline_ms: None },
        };
        let old_len = old.map_or(0, |record| record.value().len());
        let end = offset.saturating_add(bytes.len() as u64);
        let len = old_len.max(end);
        self.check_lengths(key, len)?;
        if let Some(record) = old.filter(|record| record.meta == meta && len == old_len)
            && blob::patch(&mut self.heap, &record, offset, bytes)?
        {
            return Ok(len);
        }
        match old.map(|record| record.value()) {
            Some(Value::Chunked(chunks)) => {
                self.write_in_tree(db, key, meta, chunks.tree, len, offset, bytes)?;
            }
            inline if blob::is_inline(key.bytes.len(), len) => {
                let mut whole = vec![0; len as usize];
                if let Some(old) = inline.and_then(|value| value.as_inline()) {
                    whole[..old.len()].copy_from_slice(old);
                }
                whole[offset as usize..end as usize].copy_from_slice(bytes);
                self.put(db, key, meta, &whole)?;
            }
            inline => {
                let first = inline.and_then(|value| value.as_inline()).unwrap_or_default();
                let at = self.write_blob(key, meta, &Body::Chunks { tree: 0, len })?;
                self.fill_long(at, |heap, writing| {
                    writing.write(heap, 0, first)?;
                    writing.write(heap, offset, bytes)
                })?;
                self.install(db, key, at)?;
            }
        }
        Ok(len)
    }

    /// Changes a long value: a fresh blob takes the tree over and writes into it.
    #[allow(clippy::too_many_arguments)]
    fn write_in_tree(
        &mut self,
        db: Db,
        key: &Key<'_>,
        meta: Meta,
        tree: Offset,
        len: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<()> {
        let body = Body::Chunks { tree, len };
        let at = self.write_blob(key, meta, &body)?;
        let record = Record::read(&self.heap.mem, at)?;
        let (blob_len, cell) = (record.len(), Cell { at: record.fields_at() });
        // Once the tree is being changed the old blob's root may be gone, so the new blob goes in
        // whatever happens; bytes that did not fit any more are simply not there.
        let done = Writing { cell }.write(&mut self.heap, offset, bytes);
        self.heap.seal(at, blob_len)?;
        if let Some(old) = self.place(db, key, at)? {
            self.free_block(old)?;
        }
        done
    }

    /// Empties a database, and what follows from its keys. Both are freed later, piece by piece.
    ///
    /// # Errors
    /// [`StoreError::Full`] when not even the reserve has room.
    pub fn drop_db(&mut self, db: Db) -> Result<()> {
        self.within(db, |store| {
            store.drop_row(db.derived(), 0)?;
            store.drop_row(db, 0)
        })
    }

    /// Empties a row. Its blocks that were born up to `since` are left alone.
    pub(crate) fn drop_row(&mut self, db: Db, since: u64) -> Result<()> {
        if self.view().row_word(db, root::SLOTS)? | self.view().row_word(db, root::EXPIRY)? == 0 {
            return Ok(());
        }
        let row = self.own_row(db)?;
        for (tree, what) in trees_of_row(self.mem(), row)?.into_iter().filter(|tree| tree.0 != 0) {
            self.drop_tree(Pile::LIVE, tree, what | since << pool::dropped::KIND_BITS)?;
        }
        for word in 0..root::ROW_WORDS {
            self.heap.set(word_of(row, word), 0)?;
        }
        Ok(())
    }

    /// Exchanges two databases of the same [form](Db::is_flat), with what follows from their keys.
    ///
    /// # Errors
    /// [`StoreError::Full`] when not even the reserve has room.
    pub fn swap_db(&mut self, a: Db, b: Db) -> Result<()> {
        if self.view().may_have_block(a) || self.view().may_have_block(b) {
            return self.swap_states(a, b);
        }
        let (one, other) = (a.derived(), b.derived());
        if [one, other].iter().any(|&db| !self.is_empty(db)) {
            self.swap_rows(one, other)?;
        }
        self.swap_rows(a, b)
    }

    fn swap_rows(&mut self, a: Db, b: Db) -> Result<()> {
        let (a, b) = (self.own_row(a)?, self.own_row(b)?);
        for word in 0..root::ROW_WORDS {
            let (a, b) = (word_of(a, word), word_of(b, word));
            let (left, right) = (self.heap.get(a)?, self.heap.get(b)?);
            self.heap.set(a, right)?;
            self.heap.set(b, left)?;
        }
        Ok(())
    }

    /// What the content of all databases counts as, in bytes: decided by content alone, so that
    /// every replica admits the same writes. Receipts do not count, since replicas may keep different replies.
    pub fn content_bytes(&self) -> u64 {
        // Each write of a script asks, so a block is looked up once for all its rows.
        let view = self.view();
        let rows = |first: Db, count: usize| -> u64 {
            let Ok(Some(first)) = view.verified_row(first) else { return 0 };
            let rows = (0..count).map(|at| word_of(first, at * root::ROW_WORDS));
            rows.map(|row| view.bytes_in(row)).sum()
        };
        let classic = Db::CLASSIC as usize;
        // The row of the stages follows those of the keys.
        let all = rows(Db(0), classic + 1) + rows(Db(0).derived(), classic) + view.totals().bytes;
        if self.has_fourth_engine() { all.saturating_sub(self.receipts_bytes()) } else { all }
    }

    /// The bytes of all receipts.
    pub fn receipts_bytes(&self) -> u64 {
        SenderKind::ALL.into_iter().map(|kind| self.view().receipt_bytes(kind)).sum()
    }

    /// The bytes that a key counts as, with its entry in the trie.
    pub fn counted_bytes(record: &Record<'_>) -> u64 {
        record.bytes() + KEY_BYTES
    }

    /// The same with its entry in the expiry tree, if it would get one.
    pub fn cost_of(&self, record: &Record<'_>) -> u64 {
        let is_listed = record.deadline_ms().is_some() && !self.has_fourth_engine();
        Store::counted_bytes(record) + if is_listed { DEADLINE_BYTES } else { 0 }
    }

    /// The longest key, field or member that may be written. Older builds take none that does not fit
    /// in its blob, and the operation of [`Store::fill_limit`] says that there are none any more.
    pub fn key_max(&self) -> usize {
        if self.fills_limit() { KEY_MAX } else { KEY_INLINE_MAX }
    }

    /// Refuses a key, a field or a member that is too long; `what` says which of them it is.
    ///
    /// # Errors
    /// [`StoreError::TooLong`].
    #[inline]
    pub fn check_key(&self, what: &'static str, key: &[u8]) -> Result<()> {
        if key.len() <= KEY_INLINE_MAX || key.len() <= self.key_max() {
            return Ok(());
        }
        let (len_bytes, max_bytes) = (key.len() as u64, self.key_max() as u64);
        Err(StoreError::TooLong { what, len_bytes, max_bytes })
    }

    pub(crate) fn check_lengths(&self, key: &Key<'_>, value_len: u64) -> Result<()> {
        self.check_key("a key", key.bytes)?;
        if value_len > VALUE_MAX {
            return Err(StoreError::TooLong {
                what: "a value",
                len_bytes: value_len,
                max_bytes: VALUE_MAX,
            });
        }
        Ok(())
    }

    /// Upper bound of what a put of such a key adds to [`Store::content_bytes`].
    pub fn cost(key_len: usize, value_len: u64) -> u64 {
        content_bytes(key_len, value_len, true) + KEY_BYTES + DEADLINE_BYTES
    }

    /// Whether a value of that length lies in the blob of its key.
    pub fn holds_inline(key_len: usize, value_len: u64) -> bool {
        blob::is_inline(key_len, value_len)
    }
}

/// A word of what is known of a database, which begins at `row`.
pub(crate) fn word_of(row: Cell, word: usize) -> Cell {
    Cell { at: row.at + word as u64 * 8 }
}

/// The size of a row's content.
pub(crate) fn row_bytes(mem: &Mem, row: Cell) -> Result<u64> {
    let word = |word| mem.word(word_of(row, word).at);
    let entries = word(root::KEYS)?.wrapping_mul(KEY_BYTES);
    let listed = Some(word(root::EXPIRES)?).filter(|word| word & root::UNLISTED == 0);
    let deadlines = listed.unwrap_or(0).wrapping_mul(DEADLINE_BYTES);
    Ok(word(root::BYTES)?.wrapping_add(entries).wrapping_add(deadlines))
}

/// The trees of a row, as a list of dropped trees names them. Only a pointer to a trie has a tag.
pub(crate) fn trees_of_row(mem: &Mem, row: Cell) -> Result<[(u64, u64); 2]> {
    let keys = mem.word(word_of(row, root::SLOTS).at)?;
    let is_trie = keys >> pool::OFFSET_BITS != 0;
    let what = if is_trie { pool::dropped::KEYS } else { pool::dropped::SLOTS_HIGH };
    Ok([(keys, what), (mem.word(word_of(row, root::EXPIRY).at)?, pool::dropped::EXPIRY)])
}

fn low_cell(low: Offset, index: usize) -> Cell {
    Cell::new(low, HEADER / 8 + index * slots::ENTRY_WORDS)
}

/// Checks the root block at `at`.
///
/// # Errors
/// [`StoreError::Corrupt`] when it is not one.
pub(crate) fn check_root(mem: &Mem, at: Offset) -> Result<()> {
    if at != 0 {
        mem.bytes(at, root::LEN)?;
        mem.verify(at, root::LEN)?;
        expect(mem, at, kind::ROOT, "the root of all databases")?;
    }
    Ok(())
}
