//! Hashes that have fields with a deadline, in the expiry tree of their database.
//!
//! Each has an entry there: the deadline of the first of its fields
//! to expire. So the hashes that have expired fields are found without looking at any other.

use super::expiry::{Deadline, Deadlines};
use super::{Db, Key, Record, Store, View};
use crate::blob::{Type, Value};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::root;
use crate::persist::Mem;

/// Set in the deadline of an entry that stands for a hash's fields, and in no key's: these entries come
/// behind all of keys, so that a key's rank is the same with and without them.
pub(crate) const OF_FIELDS: u64 = 1 << 63;

/// The tree of a hash's fields by deadline; 0 where none has one, and for all else.
#[inline]
pub(crate) fn deadlines_of_fields(record: &Record<'_>) -> Offset {
    match record.value() {
        Value::Tree(roots) if record.ty() == Type::Hash => roots.order,
        _ => 0,
    }
}

/// The deadline by which the expiry tree knows a hash for its fields' sake.
#[inline]
pub(crate) fn first_of_fields(mem: &Mem, record: &Record<'_>) -> Result<Option<u64>> {
    let deadlines = deadlines_of_fields(record);
    if deadlines == 0 {
        return Ok(None);
    }
    let first = Deadlines::seek(mem, deadlines, &[0; 3])?;
    Ok(first.map(|(entry, _)| entry[0] | OF_FIELDS))
}

/// How many of a hash's fields have expired at `now_ms`, by the tree of their deadlines.
pub(crate) fn due_fields(mem: &Mem, deadlines: Offset, now_ms: u64) -> Result<u64> {
    Deadlines::rank(mem, deadlines, &[now_ms.saturating_add(1), 0, 0])
}

impl Store {
    /// A key's own deadline, and the one by which the expiry tree knows its fields.
    #[inline]
    pub(super) fn deadlines_of(&self, record: &Record<'_>) -> Result<[Option<u64>; 2]> {
        Ok([record.deadline_ms(), first_of_fields(&self.heap.mem, record)?])
    }

    /// Has the expiry tree know a hash by the deadlines that its fields have now, where it knew it by
    /// `old`. The root must be owned.
    pub(crate) fn renote_fields(
        &mut self,
        db: Db,
        key: &Key<'_>,
        old: Option<u64>,
        at: Offset,
    ) -> Result<()> {
        let new = first_of_fields(&self.heap.mem, &Record::read(&self.heap.mem, at)?)?;
        self.redate_fields(db, key, old, new)
    }

    /// The same where the new deadline is known.
    #[inline]
    pub(super) fn redate_fields(
        &mut self,
        db: Db,
        key: &Key<'_>,
        old: Option<u64>,
        new: Option<u64>,
    ) -> Result<()> {
        if new == old {
            return Ok(());
        }
        if let Some(deadline_ms) = new {
            self.note_deadline(db, key, deadline_ms)?;
        }
        match old {
            Some(deadline_ms) => self.forget_deadline(db, key, deadline_ms),
            None => Ok(()),
        }
    }
}

impl<'a> View<'a> {
    /// The same root as it looks at `now_ms`: fields that have expired by then are not shown, and do not
    /// count.
    #[must_use]
    pub fn at(self, now_ms: u64) -> View<'a> {
        View { now_ms, ..self }
    }

    /// Whether all fields of a hash have expired: as a key it does not exist any more.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the tree of its fields' deadlines is corrupt. Whoever
    /// has asked may believe what the hash says of its length.
    #[inline]
    pub fn is_spent(&self, record: &Record<'_>) -> Result<bool> {
        match (deadlines_of_fields(record), record.value()) {
            (0, _) => Ok(false),
            (deadlines, Value::Tree(roots)) => {
                Ok(due_fields(self.mem, deadlines, self.now_ms)? == roots.len)
            }
            _ => Ok(false),
        }
    }

    /// When the first field expires of the hash that `rank` others of its database come before in
    /// that; `None` behind the last. [`View::key_of`] tells which hash it is.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the expiry tree is corrupt on the way to it.
    pub fn deadline_of_fields(&self, db: Db, rank: u64) -> Result<Option<Deadline>> {
        let tree = self.row_word(db, root::EXPIRY)?;
        let keys = Deadlines::rank(self.mem, tree, &[OF_FIELDS, 0, 0])?;
        let found = Deadlines::select(self.mem, tree, keys + rank)?;
        Ok(found.map(|(entry, ..)| Deadline { db, entry }))
    }
}
