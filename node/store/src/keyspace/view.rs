//! Reads under a root: key lookups and database counts.

use cairn_protocol::once::SenderKind;
use cairn_protocol::slot::{SlotId, slot_of};

use super::{ByKey, Db, KEY_OVERHEAD_BYTES, Key, low_cell, row_bytes, word_of};
use crate::blob::{Record, Type, Value};
use crate::error::Result;
use crate::hash::siphash13;
use crate::heap::{Cell, Offset, expect};
use crate::layout::pool::{HEADER, derived, kind, root, slots, state};
use crate::persist::Mem;
use crate::trie;

/// Lookups prefetched together, to overlap their cache misses.
const PREFETCH_BATCH: usize = 16;

/// A read-only view of a root: either the live root, under the shard's lock, or a pinned root,
/// which needs no lock.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(crate) mem: &'a Mem,
    pub(crate) root: Offset,
    /// A cached lookup: a database and its root block, or 0.
    pub(crate) known: (Db, Offset),
    /// The snapshot catalog, or 0 if this view has none.
    pub(crate) catalogue: Offset,
    pub(crate) hash_key: [u64; 2],
    /// Hash fields expired at this time are hidden; 0 shows all stored fields.
    pub(crate) now_ms: u64,
}

impl<'a> View<'a> {
    /// Creates a view of `root`.
    pub(crate) fn new(mem: &'a Mem, root: Offset, hash_key: [u64; 2]) -> View<'a> {
        View { mem, root, known: (Db::STAGE, 0), catalogue: 0, hash_key, now_ms: 0 }
    }

    /// Returns a view of the same pool in which all databases are empty.
    #[must_use]
    pub fn emptied(self) -> View<'a> {
        View::new(self.mem, 0, self.hash_key)
    }

    /// Returns this view with a snapshot catalog.
    pub(crate) fn with_catalog(self, catalogue: Offset) -> View<'a> {
        View { catalogue, ..self }
    }

    /// Computes a key's slot and hash.
    #[inline(always)]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        // A pair is returned in registers. Copying a `Key` just written to memory stalls the CPU.
        #[inline(never)]
        fn locate(hash_key: [u64; 2], bytes: &[u8]) -> (SlotId, u64) {
            (slot_of(bytes), siphash13(&hash_key, bytes))
        }
        let (slot, hash) = locate(self.hash_key, bytes);
        Key { bytes, slot, hash }
    }

    pub(crate) fn by_key<'k>(&self, key: &Key<'k>) -> ByKey<'k> {
        ByKey { key: key.bytes, hash_key: self.hash_key }
    }

    /// Reads a word of a database's row, or 0 if it has no row.
    #[inline(always)]
    pub(crate) fn row_word(&self, db: Db, word: usize) -> Result<u64> {
        self.verified_row(db)?.map_or(Ok(0), |row| self.mem.word(word_of(row, word).at))
    }

    /// Like [`row`](Self::row), but handles a missing or corrupt root.
    #[inline(always)]
    pub(crate) fn verified_row(&self, db: Db) -> Result<Option<Cell>> {
        if self.root == 0 {
            return Ok(None);
        }
        self.mem.verify(self.root, root::LEN)?;
        self.row(db)
    }

    /// Returns the start of a database's row.
    #[inline(always)]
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
        expect(self.mem, derived, kind::DERIVED, "derived databases")?;
        Ok(Some(Cell::new(derived, derived::row(origin as usize))))
    }

    /// Returns the trie that holds a slot's keys, or 0 if there is none.
    #[inline(always)]
    pub(crate) fn trie_of(&self, db: Db, slot: SlotId) -> Result<u64> {
        match self.trie_cell(db, slot)? {
            Some(cell) => self.mem.word(cell.at),
            None => Ok(0),
        }
    }

    /// Returns the cell that points to a slot's trie.
    #[inline(always)]
    fn trie_cell(&self, db: Db, slot: SlotId) -> Result<Option<Cell>> {
        if db.is_flat() {
            return Ok(self.verified_row(db)?.map(|row| word_of(row, root::SLOTS)));
        }
        self.slot_entry(db, slot)
    }

    /// Returns a slot's entry, or `None` if no slot in its table has ever had a key.
    #[inline(always)]
    pub(super) fn slot_entry(&self, db: Db, slot: SlotId) -> Result<Option<Cell>> {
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

    /// Looks up a key, even if it has expired.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    #[inline]
    pub fn get(&self, db: Db, key: &Key<'_>) -> Result<Option<Record<'a>>> {
        let root = self.trie_of(db, key.slot)?;
        match trie::find(self.mem, root, key.hash, &self.by_key(key))? {
            Some(at) => Record::read_inlined(self.mem, at).map(Some),
            None => Ok(None),
        }
    }

    /// Prefetches the lookup paths of these keys in lockstep, so that their cache misses overlap.
    /// Corruption is left for `get` to report.
    pub fn prefetch(&self, keys: &[(Db, Key<'_>)]) {
        for keys in keys.chunks(PREFETCH_BATCH) {
            View::prefetch_among(keys.iter().map(|(db, key)| (*self, *db, *key)));
        }
    }

    /// Prefetches up to sixteen keys, which may be in different pools.
    #[inline]
    pub fn prefetch_among<'v>(keys: impl Iterator<Item = (View<'v>, Db, Key<'v>)>) {
        // The slot table does not fit in the inner CPU caches, so prefetch its cells as a batch
        // too.
        let mut cells = [None; PREFETCH_BATCH];
        for (place, (view, db, key)) in cells.iter_mut().zip(keys) {
            if let Ok(Some(cell)) = view.trie_cell(db, key.slot) {
                view.mem.prefetch(cell.at);
                *place = Some((view.mem, cell, key.hash));
            }
        }
        let cells = cells.iter().flatten();
        View::prefetch_paths(
            cells.map(|&(mem, cell, hash)| Some((mem, mem.word(cell.at).ok()?, hash))),
        );
    }

    /// Prefetches members of a collection, if it has a trie.
    pub fn prefetch_members(&self, db: Db, key: &Key<'_>, names: &[&[u8]]) {
        let Ok(Some(record)) = self.get(db, key) else { return };
        let Value::Tree(roots) = record.value() else { return };
        if !matches!(record.ty(), Type::Hash | Type::Set | Type::ZSet) {
            return;
        }
        for names in names.chunks(PREFETCH_BATCH) {
            let root = |name: &&[u8]| Some((self.mem, roots.tree, siphash13(&self.hash_key, name)));
            View::prefetch_paths(names.iter().map(root));
        }
    }

    /// Descends several tries in lockstep, each towards its hash.
    #[inline]
    fn prefetch_paths<'m>(lookups: impl Iterator<Item = Option<(&'m Mem, u64, u64)>>) {
        let mut steps = [None; PREFETCH_BATCH];
        for (step, lookup) in steps.iter_mut().zip(lookups) {
            *step = lookup
                .map(|(mem, root, hash)| (mem, trie::PrefetchCursor::new(mem, root, hash), hash));
        }
        let mut busy = true;
        while busy {
            busy = false;
            for slot in &mut steps {
                let Some((mem, step, hash)) = slot else { continue };
                match trie::step(mem, *hash, step) {
                    Ok(true) => busy = true,
                    _ => *slot = None,
                }
            }
        }
    }

    /// Returns shard setting `number`, or `None` if it has its default value. There are
    /// [`SETTINGS_MAX`](root::SETTINGS_MAX) settings.
    pub fn setting(&self, number: usize) -> Option<u64> {
        if self.root == 0 || number >= root::SETTINGS_MAX {
            return None;
        }
        let given = self.mem.word(Cell::new(self.root, root::SETTINGS_GIVEN).at).ok()?;
        let value = self.mem.word(Cell::new(self.root, root::SETTINGS + number).at).ok()?;
        (given >> number & 1 == 1).then_some(value)
    }

    /// Returns the number of keys in `db`, including expired keys not yet reclaimed.
    pub fn len(&self, db: Db) -> u64 {
        self.row_word(db, root::KEYS).unwrap_or(0)
    }

    /// Whether a database has no keys.
    pub fn is_empty(&self, db: Db) -> bool {
        self.len(db) == 0
    }

    /// Number of keys with a TTL in a database.
    pub fn expires(&self, db: Db) -> u64 {
        self.row_word(db, root::EXPIRES).unwrap_or(0) & !root::UNLISTED
    }

    /// Returns the accounted size of a database's content.
    pub fn content_bytes(&self, db: Db) -> u64 {
        self.verified_row(db).ok().flatten().map_or(0, |row| self.bytes_in(row))
    }

    /// Accounted size of all databases and dedup records.
    #[inline]
    pub fn total_bytes(&self) -> u64 {
        // Called for each write of a script, so look up each block once for all its rows.
        let rows = |first: Db, count: usize| -> u64 {
            let Ok(Some(first)) = self.verified_row(first) else { return 0 };
            let bytes = self.mem.bytes(first.at, count * root::ROW_WORDS * 8).unwrap_or_default();
            let rows = bytes.as_chunks::<8>().0.as_chunks::<{ root::ROW_WORDS }>().0;
            let used = rows.iter().enumerate().filter(|(_, row)| row[root::SLOTS] != [0; 8]);
            used.map(|(at, _)| self.bytes_in(word_of(first, at * root::ROW_WORDS))).sum()
        };
        let classic = Db::CLASSIC as usize;
        // The staging database's row follows those of the user databases.
        rows(Db(0), classic + 1) + rows(Db(0).derived(), classic) + self.totals().bytes
    }

    /// Accounted size of the dedup records for one kind of sender.
    pub fn dedup_bytes(&self, kind: SenderKind) -> u64 {
        self.slot_bytes(Db::STAGE, kind.slot())
    }

    /// Accounted size of a slot's keys, or 0 if the slot is unreadable.
    pub fn slot_bytes(&self, db: Db, slot: SlotId) -> u64 {
        let entry = self.slot_entry(db, slot).ok().flatten();
        entry.and_then(|entry| self.entry_bytes(entry).ok()).unwrap_or(0)
    }

    /// Accounted size of the largest slot of one of the databases 0 to 15.
    pub fn largest_slot_bytes(&self, db: Db) -> u64 {
        let firsts = (0..).step_by(slots::FANOUT).map_while(SlotId::new);
        let tables = firsts.filter_map(|slot| self.slot_entry(db, slot).ok().flatten());
        let entries = tables.flat_map(|first| {
            (0..slots::FANOUT).map(move |at| word_of(first, at * slots::ENTRY_WORDS))
        });
        entries.filter_map(|entry| self.entry_bytes(entry).ok()).max().unwrap_or(0)
    }

    #[inline]
    fn entry_bytes(&self, entry: Cell) -> Result<u64> {
        let count = self.mem.word(entry.at + 8)? & u64::from(u32::MAX);
        Ok(self.mem.word(entry.at + 16)?.saturating_add(count * KEY_OVERHEAD_BYTES))
    }

    #[inline]
    pub(super) fn bytes_in(&self, row: Cell) -> u64 {
        match self.mem.word(word_of(row, root::SLOTS).at) {
            Ok(1..) => row_bytes(self.mem, row).unwrap_or(0),
            _ => 0,
        }
    }

    /// Returns the number of keys in a slot. In families 16 and up, all keys count as slot 0.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a slot table is corrupt.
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
