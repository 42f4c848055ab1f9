//! Indexes hashes with field TTLs in their database's expiry tree.
//!
//! Each such hash has one entry, for its earliest field expiry, so hashes with expired fields are
//! found without a scan.

use super::expiry::{ExpiryEntry, ExpiryTree};
use super::{Db, Key, Record, Store, View};
use crate::blob::{Type, Value};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::root;
use crate::persist::Mem;

/// Flag in the expiry time of a hash's field entry. It sorts these after all key entries, so that
/// key ranks are unaffected.
pub(crate) const FIELD_EXPIRY_FLAG: u64 = 1 << 63;

/// Returns the root of a hash's field expiry tree; 0 if it has none or is not a hash.
#[inline]
pub(crate) fn field_expiry_tree(record: &Record<'_>) -> Offset {
    match record.value() {
        Value::Tree(roots) if record.ty() == Type::Hash => roots.order,
        _ => 0,
    }
}

/// Returns a hash's earliest field expiry, flagged as in the database's expiry tree.
#[inline]
pub(crate) fn first_field_expiry(mem: &Mem, record: &Record<'_>) -> Result<Option<u64>> {
    let deadlines = field_expiry_tree(record);
    if deadlines == 0 {
        return Ok(None);
    }
    let first = ExpiryTree::seek(mem, deadlines, &[0; 3])?;
    Ok(first.map(|(entry, _)| entry[0] | FIELD_EXPIRY_FLAG))
}

/// Counts the fields in a hash's expiry tree that have expired at `now_ms`.
pub(crate) fn count_expired_fields(mem: &Mem, deadlines: Offset, now_ms: u64) -> Result<u64> {
    ExpiryTree::rank(mem, deadlines, &[now_ms.saturating_add(1), 0, 0])
}

impl Store {
    /// Returns a key's own expiry time and its flagged earliest field expiry.
    #[inline]
    pub(super) fn expiries_of(&self, record: &Record<'_>) -> Result<[Option<u64>; 2]> {
        Ok([record.deadline_ms(), first_field_expiry(&self.heap.mem, record)?])
    }

    /// Replaces a hash's expiry tree entry `old` with its current earliest field expiry. The root
    /// must be owned.
    pub(crate) fn refresh_field_expiry(
        &mut self,
        db: Db,
        key: &Key<'_>,
        old: Option<u64>,
        at: Offset,
    ) -> Result<()> {
        let new = first_field_expiry(&self.heap.mem, &Record::read(&self.heap.mem, at)?)?;
        self.update_field_expiry(db, key, old, new)
    }

    /// Replaces a hash's expiry tree entry `old` with `new`.
    #[inline]
    pub(super) fn update_field_expiry(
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
            self.insert_expiry_entry(db, key, deadline_ms)?;
        }
        match old {
            Some(deadline_ms) => self.remove_expiry_entry(db, key, deadline_ms),
            None => Ok(()),
        }
    }
}

impl<'a> View<'a> {
    /// Returns this view as of `now_ms`: expired fields are hidden and not counted.
    #[must_use]
    pub fn at(self, now_ms: u64) -> View<'a> {
        View { now_ms, ..self }
    }

    /// Whether all fields of a hash have expired, so that the key no longer exists.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] if its field expiry tree is corrupt. After a successful call,
    /// the hash's reported length can be trusted.
    #[inline]
    pub fn all_fields_expired(&self, record: &Record<'_>) -> Result<bool> {
        match (field_expiry_tree(record), record.value()) {
            (0, _) => Ok(false),
            (deadlines, Value::Tree(roots)) => {
                Ok(count_expired_fields(self.mem, deadlines, self.now_ms)? == roots.len)
            }
            _ => Ok(false),
        }
    }

    /// Returns the entry at `rank` among a database's hashes, ordered by earliest field expiry.
    /// [`View::key_of`] resolves it to the hash.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] if the expiry tree is corrupt.
    pub fn field_expiry_entry(&self, db: Db, rank: u64) -> Result<Option<ExpiryEntry>> {
        let tree = self.row_word(db, root::EXPIRY)?;
        let keys = ExpiryTree::rank(self.mem, tree, &[FIELD_EXPIRY_FLAG, 0, 0])?;
        let found = ExpiryTree::select(self.mem, tree, keys + rank)?;
        Ok(found.map(|(entry, ..)| ExpiryEntry { db, entry }))
    }
}
