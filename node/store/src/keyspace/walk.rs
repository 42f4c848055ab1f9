//! Iterates over a database in hash order: SCAN, KEYS, RANDOMKEY.
//!
//! The order is by slot, then by hash. A cursor is the slot and the upper 48 bits of the next hash,
//! so it needs no server state, survives restarts and failovers, and keeps Redis's guarantee: a key
//! present throughout a scan is returned.

use std::ops::RangeInclusive;

use super::client_cursor::PAGE_HASH_BITS;
use super::{Cell, Db, Record, View};
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::trie::LEAF_ENTRIES;
use crate::layout::pool::{HEADER, root, slots};
use crate::trie::{Leaf, Position, entries, leaf_at, prefetch_leaves, prefetch_node, visit_from};

/// Callback for each key or member; `false` stops the walk.
pub type Visit<'v, 'a> = dyn FnMut(&Record<'a>) -> Result<bool> + 'v;

const SLOTS: u64 = (slots::FANOUT * slots::FANOUT) as u64;
/// Largest single-trie database in which a random key is selected by rank.
const COUNTED_KEYS_MAX: u64 = 1024;
/// Target number of keys per sweep step. The last leaf is always finished, so a step may gather
/// more.
const SWEPT_KEYS: usize = 48;
/// A scan of a paged pool reads as many keys ahead as it has visited, within these bounds.
const AHEAD_KEYS_MIN: usize = 32;
const AHEAD_KEYS_MAX: usize = 256;
/// Hash bits in a cursor. The bits above them hold the slot.
pub const CURSOR_HASH_BITS: u32 = 48;

/// Returns the cursor for a hash within a slot. Hash 0 is the slot's start.
#[inline]
pub fn cursor_at(slot: u64, hash: u64) -> u64 {
    slot << CURSOR_HASH_BITS | hash >> (64 - CURSOR_HASH_BITS)
}

/// Splits a cursor into its slot and starting hash.
#[inline]
pub(super) fn split_cursor(cursor: u64) -> (u64, u64) {
    (cursor >> CURSOR_HASH_BITS, cursor << (64 - CURSOR_HASH_BITS))
}

impl<'a> View<'a> {
    /// Visits keys in hash order from `cursor` (0 to start), stopping after the leaf in which
    /// `visit` returns `false`. Returns the next cursor, or 0 at the end.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn scan(&self, db: Db, cursor: u64, visit: &mut Visit<'_, 'a>) -> Result<u64> {
        let (mut slot, mut from) = split_cursor(cursor);
        let (mut go_on, mut visited, mut covered) = (true, 0, AHEAD_KEYS_MIN);
        let mut next = self.next_slot(db, slot);
        while let Some((found, trie)) = next? {
            if found != slot {
                (slot, from) = (found, 0);
            }
            if !go_on {
                return Ok(cursor_at(slot, 0));
            }
            // A slot has few keys, so the scan would mostly wait for its nodes.
            next = self.next_slot(db, slot + 1);
            if let Ok(Some((_, following))) = next {
                prefetch_node(self.mem, following);
            }
            prefetch_leaves(self.mem, trie, from);
            let position = visit_from(self.mem, trie, from, &mut |end, entries| {
                go_on &= self.visit_leaf(entries, from, &mut *visit)?;
                visited += entries.len();
                if go_on && visited >= covered {
                    covered = visited + visited.min(AHEAD_KEYS_MAX);
                    self.read_keys_ahead(db, cursor_at(slot + u64::from(end == 0), end), visited);
                }
                // A client's cursor holds only the upper hash bits. Keep going if this leaf's end
                // needs more, since the scan could not resume there.
                Ok(go_on || end << PAGE_HASH_BITS != 0)
            })?;
            match position {
                Position::At(next) => {
                    return Ok(cursor_at(slot, next));
                }
                Position::End => (slot, from) = (slot + 1, 0),
            }
        }
        Ok(0)
    }

    /// Reads about `count` keys from `cursor` ahead, in a few round trips to the disk.
    pub(super) fn read_keys_ahead(&self, db: Db, cursor: u64, count: usize) {
        self.mem.read_ahead(|| {
            let ((mut slot, mut from), mut seen) = (split_cursor(cursor), 0);
            // Continue past missing blocks, so that the next ones are read with them.
            while seen < count.min(AHEAD_KEYS_MAX) && slot < SLOTS {
                let Ok(next) = self.next_slot(db, slot) else {
                    slot = (slot + 1).next_multiple_of(slots::FANOUT as u64);
                    seen += self.len(db) as usize / slots::FANOUT;
                    continue;
                };
                let Some((found, trie)) = next else { return };
                let (leaf, next) =
                    leaf_at(self.mem, trie, from, |_| {}).unwrap_or((None, Position::End));
                seen += match leaf.map(|leaf| entries(self.mem, leaf)) {
                    Some(Ok((blobs, len))) => {
                        blobs[..len].iter().for_each(|blob| drop(Record::read(self.mem, *blob)));
                        len
                    }
                    _ => {
                        let len = slot_id(found).and_then(|slot| self.slot_len(db, slot));
                        (len.unwrap_or(1) as usize).min(LEAF_ENTRIES / 2)
                    }
                };
                (slot, from) = match next {
                    Position::At(next) => (found, next),
                    Position::End => (found + 1, 0),
                };
            }
        });
    }

    /// Whether a key from [`View::sample`] or [`View::sweep`] matches its checksum.
    pub fn is_intact(&self, record: &Record<'_>) -> bool {
        Record::read(self.mem, record.at).is_ok()
    }

    /// Cheaply samples one key from the leaf at or after `cursor`. It may not be
    /// [intact](View::is_intact).
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn sample(&self, db: Db, cursor: u64) -> Result<Option<Record<'a>>> {
        let mut slot = if db.is_flat() { 0 } else { cursor >> CURSOR_HASH_BITS };
        // Start from the cursor's hash even in later slots. Starting from 0 would nearly always
        // pick a slot's first leaf when only a few slots have keys.
        let from = cursor << (64 - CURSOR_HASH_BITS);
        let mut drawn = None;
        while drawn.is_none()
            && let Some((found, trie)) = self.next_slot(db, slot)?
        {
            visit_from(self.mem, trie, from, &mut |_, entries| {
                drawn = entries.get(cursor as usize % entries.len().max(1)).copied();
                Ok(drawn.is_none())
            })?;
            slot = found + 1;
        }
        drawn.map(|entry| Record::read_metadata(self.mem, entry)).transpose()
    }

    /// Visits the keys of a few leaves from `cursor`, unordered, with their hashes. Returns the
    /// next cursor, or 0 at the end. A key may be visited twice if leaves merge between calls.
    /// The keys may not be [intact](View::is_intact), since a checksum would read their values too.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn sweep(
        &self,
        db: Db,
        cursor: u64,
        mut visit: impl FnMut(u64, Record<'a>),
    ) -> Result<u64> {
        let (mut blobs, mut count) = ([0; SWEPT_KEYS + LEAF_ENTRIES], 0);
        let next = self.prefetch_blobs(db, cursor, |entries| {
            blobs[count..][..entries.len()].copy_from_slice(entries);
            count += entries.len();
        })?;
        self.mem.read_blocks_ahead(blobs[..count].iter().copied());
        for &blob in &blobs[..count] {
            let record = Record::read_metadata(self.mem, blob)?;
            visit(record.key_hash(&self.hash_key), record);
        }
        Ok(next)
    }

    /// Prefetches the blobs of a few leaves from `cursor`, and passes their offsets to `each`.
    /// Blocks are scattered, so reading them one by one would mostly stall on memory.
    pub(crate) fn prefetch_blobs(
        &self,
        db: Db,
        cursor: u64,
        mut each: impl FnMut(&[Offset]),
    ) -> Result<u64> {
        let (mut slot, mut from) = split_cursor(cursor);
        let mut count = 0;
        while let Some((found, trie)) = self.next_slot(db, slot)? {
            if found != slot {
                (slot, from) = (found, 0);
            }
            if count >= SWEPT_KEYS {
                return Ok(cursor_at(slot, 0));
            }
            if from > 0 {
                prefetch_leaves(self.mem, trie, from);
            } else if !db.is_flat() {
                let ahead = |slots| self.trie_of(db, slot_id((slot + slots) % SLOTS)?);
                prefetch_leaves(self.mem, ahead(1).unwrap_or(0), 0);
                prefetch_node(self.mem, ahead(4).unwrap_or(0));
            }
            let position = visit_from(self.mem, trie, from, &mut |_, entries| {
                for &entry in entries.iter() {
                    // Header, expiry time and a short key may span two cache lines.
                    self.mem.prefetch(entry);
                    self.mem.prefetch(entry + 47);
                }
                each(entries);
                count += entries.len();
                Ok(count < SWEPT_KEYS)
            })?;
            if let Position::At(next) = position {
                return Ok(cursor_at(slot, next).max(cursor + 1));
            }
            (slot, from) = (slot + 1, 0);
        }
        Ok(0)
    }

    /// Visits a leaf's keys in hash order, starting at hash `from`. Returns `false` if `visit`
    /// returned `false` for any of them.
    pub(crate) fn visit_leaf(
        &self,
        leaf: &Leaf,
        from: u64,
        mut visit: impl FnMut(&Record<'a>) -> Result<bool>,
    ) -> Result<bool> {
        for &entry in leaf.iter() {
            self.mem.prefetch(entry);
            self.mem.prefetch(entry + 64);
        }
        self.mem.read_blocks_ahead(leaf.iter().copied());
        let mut go_on = true;
        self.by_hash(leaf, from..=u64::MAX, |entry| {
            go_on &= visit(&Record::read_inlined(self.mem, entry)?)?;
            Ok(())
        })?;
        Ok(go_on)
    }

    /// Visits the entries of a leaf that have these hashes, in hash order.
    #[inline]
    pub(crate) fn by_hash(
        &self,
        leaf: &Leaf,
        hashes: RangeInclusive<u64>,
        visit: impl FnMut(Offset) -> Result<()>,
    ) -> Result<()> {
        let hash_of = |entry| Ok(Record::read(self.mem, entry)?.key_hash(&self.hash_key));
        leaf.visit_in_order(self.mem, hashes, hash_of, visit)
    }

    /// Returns the first non-empty slot at or after `slot`, and its trie.
    pub(crate) fn next_slot(&self, db: Db, slot: u64) -> Result<Option<(u64, u64)>> {
        let high = self.row_word(db, root::SLOTS)?;
        if db.is_flat() {
            return Ok((slot == 0 && high != 0).then_some((0, high)));
        }
        let mut slot = slot;
        while high != 0 && slot < SLOTS {
            let fanout = slots::FANOUT as u64;
            self.mem.verify(high, slots::HIGH_LEN)?;
            let low = self.mem.word(Cell::new(high, HEADER / 8 + (slot / fanout) as usize).at)?;
            let end = (slot / fanout + 1) * fanout;
            if low != 0 {
                self.mem.verify(low, slots::LOW_LEN)?;
                for slot in slot..end {
                    let trie = self.mem.word(super::low_cell(low, (slot % fanout) as usize).at)?;
                    if trie != 0 {
                        return Ok(Some((slot, trie)));
                    }
                }
            }
            slot = end;
        }
        Ok(None)
    }

    /// Picks a key uniformly at random. In a large single-trie database it instead picks the
    /// successor of a random hash, which favors keys after wide gaps.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn random(&self, db: Db, seed: u64) -> Result<Option<Record<'a>>> {
        let keys = self.len(db);
        if keys == 0 {
            return Ok(None);
        }
        if db.is_flat() && keys > COUNTED_KEYS_MAX {
            return self.first_from(db, seed >> (64 - CURSOR_HASH_BITS));
        }
        let mut rank = seed % keys;
        let mut slot = 0;
        while let Some((found, trie)) = self.next_slot(db, slot)? {
            let here = self.slot_len(db, slot_id(found)?)?;
            if rank < here {
                return self.nth_of_slot(trie, rank);
            }
            rank -= here;
            slot = found + 1;
        }
        Err(StoreError::corrupt("a database with fewer keys than its recorded count", self.root))
    }

    /// Returns the first key at or after a cursor, wrapping around at the end.
    fn first_from(&self, db: Db, cursor: u64) -> Result<Option<Record<'a>>> {
        let mut first = None;
        for from in [cursor, 0] {
            if first.is_none() {
                self.scan(db, from, &mut |record| {
                    first = first.or(Some(*record));
                    Ok(false)
                })?;
            }
        }
        Ok(first)
    }

    fn nth_of_slot(&self, trie: u64, rank: u64) -> Result<Option<Record<'a>>> {
        let (mut rank, mut chosen) = (rank as usize, None);
        visit_from(self.mem, trie, 0, &mut |_, entries| {
            if rank >= entries.len() {
                rank -= entries.len();
                return Ok(true);
            }
            let mut ranks = 0..;
            self.by_hash(entries, 0..=u64::MAX, |entry| {
                chosen = chosen.or((ranks.next() == Some(rank)).then_some(entry));
                Ok(())
            })?;
            Ok(false)
        })?;
        match chosen {
            Some(entry) => Record::read(self.mem, entry).map(Some),
            None => Err(StoreError::corrupt(
                "a slot with fewer keys than its recorded count",
                self.root,
            )),
        }
    }
}

pub(crate) fn slot_id(slot: u64) -> Result<cairn_protocol::slot::SlotId> {
    cairn_protocol::slot::SlotId::new(slot as u16)
        .ok_or_else(|| StoreError::corrupt("an invalid slot", slot))
}
