//! Deadlines in order: a B+tree a database, keyed (deadline, slot, hash); the value counts keys
//! that share all three. Behind those of keys stand those of [`fields`](super::fields).

use super::fields::first_of_fields;
use super::{Cell, Db, Key, OF_FIELDS, Record, Store, View, word_of};
use crate::btree::Btree;
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::root;
use crate::persist::Mem;
use crate::trie;
use cairn_protocol::slot::SlotId;

pub(crate) type Deadlines = Btree<3, 1>;

/// A deadline, and what tells whose it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    pub(super) db: Db,
    /// Deadline, slot, hash.
    pub(super) entry: [u64; 3],
}

impl Deadline {
    /// When it is, in ms since the Unix epoch.
    pub fn ms(&self) -> u64 {
        self.entry[0] & !OF_FIELDS
    }
}

/// A trie's blob with this hash and deadline.
struct ByDeadline {
    hash: u64,
    deadline_ms: u64,
    hash_key: [u64; 2],
}

impl trie::Entries for ByDeadline {
    fn is_key(&self, mem: &Mem, entry: Offset) -> Result<bool> {
        let record = Record::read(mem, entry)?;
        let deadline_ms = match self.deadline_ms & OF_FIELDS {
            0 => record.deadline_ms(),
            _ => first_of_fields(mem, &record)?,
        };
        Ok(deadline_ms == Some(self.deadline_ms) && record.key_hash(&self.hash_key) == self.hash)
    }

    fn hash_of(&self, mem: &Mem, entry: Offset) -> Result<u64> {
        Ok(Record::read(mem, entry)?.key_hash(&self.hash_key))
    }
}

impl Store {
    pub(crate) fn deadlines_cell(&self, db: Db) -> Result<Cell> {
        Ok(word_of(self.row(db)?, root::EXPIRY))
    }

    /// Enters a deadline. The root must be owned.
    pub(super) fn note_deadline(&mut self, db: Db, key: &Key<'_>, deadline_ms: u64) -> Result<()> {
        let cell = self.deadlines_cell(db)?;
        let entry = [deadline_ms, u64::from(key.slot.get()), key.hash];
        if let Some(entered) = &mut self.entered {
            entered.due_ms = entered.due_ms.min(deadline_ms & !OF_FIELDS);
        }
        let sharers = Deadlines::get(&self.heap.mem, self.heap.get(cell)?, &entry)?;
        let count = sharers.map_or(0, |[count]| count) + 1;
        Deadlines::insert(&mut self.heap, cell, &entry, &[count]).map(|_| ())
    }

    /// Takes a deadline out. The root must be owned.
    pub(super) fn forget_deadline(
        &mut self,
        db: Db,
        key: &Key<'_>,
        deadline_ms: u64,
    ) -> Result<()> {
        let cell = self.deadlines_cell(db)?;
        let entry = [deadline_ms, u64::from(key.slot.get()), key.hash];
        match Deadlines::get(&self.heap.mem, self.heap.get(cell)?, &entry)? {
            Some([count]) if count > 1 => {
                Deadlines::insert(&mut self.heap, cell, &entry, &[count - 1]).map(|_| ())
            }
            Some(_) => Deadlines::remove(&mut self.heap, cell, &entry).map(|_| ()),
            None => Err(StoreError::corrupt("a deadline that no expiry tree knows", cell.at)),
        }
    }
}

impl<'a> View<'a> {
    /// The key with the earliest deadline at or before `now_ms`, over the databases 0 to 15 and the hidden ones.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the expiry tree and the keys disagree.
    pub fn next_expired(&self, now_ms: u64) -> Result<Option<(Db, Vec<u8>)>> {
        let mut earliest: Option<([u64; 3], Db)> = None;
        for db in Db::fixed() {
            let tree = self.row_word(db, root::EXPIRY)?;
            if let Some((entry, _)) = Deadlines::seek(self.mem, tree, &[0; 3])?
                && entry[0] <= now_ms.min(OF_FIELDS - 1)
                && earliest.is_none_or(|(best, _)| entry[0] < best[0])
            {
                earliest = Some((entry, db));
            }
        }
        let Some((entry, db)) = earliest else { return Ok(None) };
        Ok(Some((db, self.by_deadline(db, entry)?.key()?.into_owned())))
    }

    /// The key of a database that has `rank` deadlines before its own. Keys that agree in deadline,
    /// slot and hash share a rank, of which only one is shown.
    ///
    /// # Errors
    /// As [`View::next_expired`].
    pub fn expiring(&self, db: Db, rank: u64) -> Result<Option<Record<'a>>> {
        let tree = self.row_word(db, root::EXPIRY)?;
        match Deadlines::select(self.mem, tree, rank)? {
            Some((entry, ..)) if entry[0] < OF_FIELDS => self.by_deadline(db, entry).map(Some),
            _ => Ok(None),
        }
    }

    /// How many deadlines of a database are at or before `now_ms`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the expiry tree is damaged on the way to there.
    pub fn due(&self, db: Db, now_ms: u64) -> Result<u64> {
        let after_ms = now_ms.saturating_add(1).min(OF_FIELDS);
        Deadlines::rank(self.mem, self.row_word(db, root::EXPIRY)?, &[after_ms, 0, 0])
    }

    /// The deadline of a database that `rank` others come before; `None` behind the last.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the expiry tree is damaged on the way to it.
    pub fn deadline(&self, db: Db, rank: u64) -> Result<Option<Deadline>> {
        let tree = self.row_word(db, root::EXPIRY)?;
        let found = Deadlines::select(self.mem, tree, rank)?;
        let found = found.filter(|(entry, ..)| entry[0] < OF_FIELDS);
        Ok(found.map(|(entry, ..)| Deadline { db, entry }))
    }

    /// A key that has this deadline.
    ///
    /// # Errors
    /// As [`View::next_expired`].
    pub fn key_of(&self, deadline: &Deadline) -> Result<Record<'a>> {
        self.by_deadline(deadline.db, deadline.entry)
    }

    fn by_deadline(&self, db: Db, [deadline_ms, slot, hash]: [u64; 3]) -> Result<Record<'a>> {
        let slot = SlotId::new(slot as u16)
            .ok_or_else(|| StoreError::corrupt("a deadline in a slot that cannot be", self.root))?;
        let by_deadline = ByDeadline { hash, deadline_ms, hash_key: self.hash_key };
        match trie::find(self.mem, self.trie_of(db, slot)?, hash, &by_deadline)? {
            Some(at) => Record::read(self.mem, at),
            None => Err(StoreError::corrupt("a deadline without its key", self.root)),
        }
    }
}
