//! Maintains the expiry index: a write records its key's expiry time in the [nodes above the
//! key](crate::trie::earliest_expiry).
//!
//! Before engine version 4 the key is instead *listed* in the database's expiry tree: a B+tree
//! keyed by (expiry time, slot, hash), whose value counts the keys that share all three. Listed
//! keys are migrated out one by one, except in snapshots. The tree remains in use for hash
//! [`fields`](super::field_expiry_index), whose entries sort after those of keys.

use super::field_expiry_index::first_field_expiry;
use super::{Cell, Db, FIELD_EXPIRY_FLAG, Key, Record, SlotEntry, Store, View, word_of};
use crate::btree::Btree;
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::{HEADER, root, slots};
use crate::persist::Mem;
use crate::trie;
use crate::trie::earliest_expiry::{EarliestExpiry, ExpiryChange, body_words};
use cairn_protocol::compat::Rule;
use cairn_protocol::slot::SlotId;

pub(crate) type ExpiryTree = Btree<3, 1>;

/// An expiry tree entry: an expiry time and the identity of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpiryEntry {
    pub(super) db: Db,
    /// Expiry time, slot, hash.
    pub(super) entry: [u64; 3],
}

impl ExpiryEntry {
    /// The expiry time, in ms since the Unix epoch.
    pub fn ms(&self) -> u64 {
        self.entry[0] & !FIELD_EXPIRY_FLAG
    }
}

/// Matches a trie's blob by hash and expiry time.
struct ByExpiry {
    hash: u64,
    deadline_ms: u64,
    hash_key: [u64; 2],
}

impl trie::Entries for ByExpiry {
    fn is_key(&self, mem: &Mem, entry: Offset) -> Result<bool> {
        let record = Record::read(mem, entry)?;
        let deadline_ms = match self.deadline_ms & FIELD_EXPIRY_FLAG {
            0 => record.deadline_ms(),
            _ => first_field_expiry(mem, &record)?,
        };
        Ok(deadline_ms == Some(self.deadline_ms) && record.key_hash(&self.hash_key) == self.hash)
    }

    fn hash_of(&self, mem: &Mem, entry: Offset) -> Result<u64> {
        Ok(Record::read(mem, entry)?.key_hash(&self.hash_key))
    }
}

impl Store {
    pub(crate) fn expiry_tree_cell(&self, db: Db) -> Result<Cell> {
        Ok(word_of(self.row(db)?, root::EXPIRY))
    }

    /// Updates the expiry index for a key, after its trie and counts. Its path must be owned.
    #[inline(always)]
    pub(super) fn update_expiry(
        &mut self,
        (db, key, entry): (Db, &Key<'_>, SlotEntry),
        old_ms: Option<u64>,
        new_ms: Option<u64>,
    ) -> Result<()> {
        if old_ms == new_ms {
            return Ok(());
        }
        if !self.supports(Rule::ExpiryInTrie) {
            new_ms.map_or(Ok(()), |ms| self.insert_expiry_entry(db, key, ms))?;
            return old_ms.map_or(Ok(()), |ms| self.remove_expiry_entry(db, key, ms));
        }
        self.remove_if_listed(db, key, old_ms)?;
        if let Some((entered, new_ms)) = self.entered.as_mut().zip(new_ms) {
            entered.due_ms = entered.due_ms.min(new_ms);
        }
        let redating =
            ExpiryChange { old: EarliestExpiry::of(old_ms), new: EarliestExpiry::of(new_ms) };
        self.update_path_expiry((db, key, entry), redating)
    }

    /// Updates the earliest expiry times in the nodes above a key.
    pub(super) fn update_path_expiry(
        &mut self,
        (db, key, entry): (Db, &Key<'_>, SlotEntry),
        redating: ExpiryChange,
    ) -> Result<()> {
        let trie = self.heap.get(entry.trie)?;
        redating.update_path(&mut self.heap, trie, key.hash, 0)?;
        if db.is_flat() {
            return Ok(());
        }
        let high = self.heap.get(word_of(self.row(db)?, root::SLOTS))?;
        let number = usize::from(key.slot.get()) / slots::FANOUT;
        let low = self.heap.get(Cell::new(high, HEADER / 8 + number))?;
        for (table, len, step, changed) in
            [(low, slots::LOW_LEN, slots::ENTRY_WORDS, trie), (high, slots::HIGH_LEN, 1, low)]
        {
            redating.update_node(&mut self.heap, table, |mem| {
                if EarliestExpiry::below(mem, changed) == redating.old {
                    return Ok(redating.old);
                }
                let children = body_words(mem, table, len)?.step_by(step);
                Ok(redating.old.min_over(mem, children, EarliestExpiry::below))
            })?;
        }
        Ok(())
    }

    /// Removes a key from the expiry tree, if it is listed. The root must be owned.
    #[inline]
    pub(super) fn remove_if_listed(
        &mut self,
        db: Db,
        key: &Key<'_>,
        ms: Option<u64>,
    ) -> Result<()> {
        let cell = word_of(self.row(db)?, root::EXPIRES);
        let expires = self.heap.get(cell)?;
        if expires & root::UNLISTED != 0 {
            return Ok(());
        }
        if let Some(ms) = ms
            && self.view().is_listed(db, key, ms)?
        {
            self.remove_expiry_entry(db, key, ms)?;
        }
        if self.supports(Rule::ExpiryInTrie) && matches!(self.view().expiry_entry(db, 0), Ok(None))
        {
            self.heap.set(cell, expires | root::UNLISTED)?;
        }
        Ok(())
    }

    /// Moves a key's expiry time from the expiry tree to the nodes above it. Returns whether it was
    /// listed.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when even the reserve is exhausted.
    pub fn unlist(&mut self, db: Db, key: &Key<'_>) -> Result<bool> {
        let deadline_ms = self.get(db, key)?.and_then(|record| record.deadline_ms());
        let Some(ms) = deadline_ms.filter(|_| self.supports(Rule::ExpiryInTrie)) else {
            return Ok(false);
        };
        if !self.view().is_listed(db, key, ms)? {
            return Ok(false);
        }
        self.recycle(16);
        self.within(db, |store| {
            let entry = store.own_slot(db, key.slot)?;
            trie::own_path(&mut store.heap, entry.trie, key.hash, &mut |_, _| Ok(()))?;
            store.update_expiry((db, key, entry), None, deadline_ms)?;
            store.remove_if_listed(db, key, deadline_ms).map(|()| true)
        })
    }

    /// Inserts an expiry tree entry. The root must be owned.
    pub(super) fn insert_expiry_entry(
        &mut self,
        db: Db,
        key: &Key<'_>,
        deadline_ms: u64,
    ) -> Result<()> {
        let cell = self.expiry_tree_cell(db)?;
        let entry = [deadline_ms, u64::from(key.slot.get()), key.hash];
        if let Some(entered) = &mut self.entered {
            entered.due_ms = entered.due_ms.min(deadline_ms & !FIELD_EXPIRY_FLAG);
        }
        let sharers = ExpiryTree::get(&self.heap.mem, self.heap.get(cell)?, &entry)?;
        let count = sharers.map_or(0, |[count]| count) + 1;
        ExpiryTree::insert(&mut self.heap, cell, &entry, &[count]).map(|_| ())
    }

    /// Removes an expiry tree entry. The root must be owned.
    pub(super) fn remove_expiry_entry(
        &mut self,
        db: Db,
        key: &Key<'_>,
        deadline_ms: u64,
    ) -> Result<()> {
        let cell = self.expiry_tree_cell(db)?;
        let entry = [deadline_ms, u64::from(key.slot.get()), key.hash];
        match ExpiryTree::get(&self.heap.mem, self.heap.get(cell)?, &entry)? {
            Some([count]) if count > 1 => {
                ExpiryTree::insert(&mut self.heap, cell, &entry, &[count - 1]).map(|_| ())
            }
            Some(_) => ExpiryTree::remove(&mut self.heap, cell, &entry).map(|_| ()),
            None => Err(StoreError::corrupt("a TTL that is missing from the expiry tree", cell.at)),
        }
    }
}

impl<'a> View<'a> {
    /// Whether the expiry tree lists the key with this expiry time.
    pub(super) fn is_listed(&self, db: Db, key: &Key<'_>, deadline_ms: u64) -> Result<bool> {
        let entry = [deadline_ms, u64::from(key.slot.get()), key.hash];
        Ok(ExpiryTree::get(self.mem, self.row_word(db, root::EXPIRY)?, &entry)?.is_some())
    }

    /// Whether a database's expiry tree may list any key.
    pub fn may_list(&self, db: Db) -> bool {
        self.row_word(db, root::EXPIRES).is_ok_and(|word| word != 0 && word & root::UNLISTED == 0)
    }

    /// Counts a database's expiry tree entries at or before `now_ms`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the expiry tree is corrupt.
    pub fn listed(&self, db: Db, now_ms: u64) -> Result<u64> {
        let after_ms = now_ms.saturating_add(1).min(FIELD_EXPIRY_FLAG);
        ExpiryTree::rank(self.mem, self.row_word(db, root::EXPIRY)?, &[after_ms, 0, 0])
    }

    /// Returns the key entry at `rank` in a database's expiry tree, if any.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the expiry tree is corrupt.
    pub fn expiry_entry(&self, db: Db, rank: u64) -> Result<Option<ExpiryEntry>> {
        let tree = self.row_word(db, root::EXPIRY)?;
        let found = ExpiryTree::select(self.mem, tree, rank)?;
        let found = found.filter(|(entry, ..)| entry[0] < FIELD_EXPIRY_FLAG);
        Ok(found.map(|(entry, ..)| ExpiryEntry { db, entry }))
    }

    /// Returns a key that matches an expiry tree entry.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the expiry tree and the keys disagree.
    pub fn key_of(&self, deadline: &ExpiryEntry) -> Result<Record<'a>> {
        let ExpiryEntry { db, entry: [deadline_ms, slot, hash] } = *deadline;
        let slot = SlotId::new(slot as u16).ok_or_else(|| {
            StoreError::corrupt("an expiry entry with an invalid slot", self.root)
        })?;
        let by_deadline = ByExpiry { hash, deadline_ms, hash_key: self.hash_key };
        match trie::find(self.mem, self.trie_of(db, slot)?, hash, &by_deadline)? {
            Some(at) => Record::read(self.mem, at),
            None => Err(StoreError::corrupt("an expiry entry without its key", self.root)),
        }
    }
}
