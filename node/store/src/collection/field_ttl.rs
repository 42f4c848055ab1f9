//! Hash fields with a TTL.
//!
//! A field's blob stores its expiry time, as a key's does. The hash also has an expiry tree keyed
//! by (expiry time, hash of the name, tie-breaker), so expired fields can be counted and found
//! without a scan. A hash without TTLs has no such tree, and pays only for checking that.

use super::{ENTRY_BYTES, Edit, MEMBER, Tree};
use crate::blob::{Meta, Record, Type, content_bytes};
use crate::error::{Result, StoreError};
use crate::hash::mix;
use crate::heap::{Cell, Heap, Offset};
use crate::keyspace::{
    ExpiryTree, FIELD_EXPIRY_FLAG, View, count_expired_fields, field_expiry_tree,
};
use crate::layout::pool::FIELD_TTLS;
use crate::persist::Mem;
use crate::pool::Store;
use crate::trie;

/// Per-TTL overhead: a tree entry in two-thirds-full nodes.
pub(crate) const TTL_OVERHEAD_BYTES: u64 = 48;

/// Accounted size of a hash's TTLs: one entry each, plus one in the database's expiry tree.
pub(crate) fn field_ttl_bytes(deadlines: u64) -> u64 {
    if deadlines == 0 { 0 } else { (deadlines + 1) * TTL_OVERHEAD_BYTES }
}

/// Matches a field by hash and expiry time.
struct ByExpiry {
    hash: u64,
    deadline_ms: u64,
    hash_key: [u64; 2],
}

impl trie::Entries for ByExpiry {
    fn is_key(&self, mem: &Mem, entry: Offset) -> Result<bool> {
        let record = Record::read(mem, entry)?;
        Ok(record.deadline_ms() == Some(self.deadline_ms)
            && record.key_hash(&self.hash_key) == self.hash)
    }

    fn hash_of(&self, mem: &Mem, entry: Offset) -> Result<u64> {
        Ok(Record::read(mem, entry)?.key_hash(&self.hash_key))
    }
}

/// Inserts a field's expiry entry. The hash's blob must be owned.
fn insert_expiry_entry(heap: &mut Heap, cell: Cell, deadline_ms: u64, hash: u64) -> Result<()> {
    let mut entry = [deadline_ms, hash, 0];
    while ExpiryTree::get(&heap.mem, heap.get(cell)?, &entry)?.is_some() {
        entry[2] += 1;
    }
    ExpiryTree::insert(heap, cell, &entry, &[1]).map(|_| ())
}

/// Removes a field's expiry entry. If several have the same time and hash, removes the one with the
/// highest tie-breaker.
fn remove_expiry_entry(heap: &mut Heap, cell: Cell, deadline_ms: u64, hash: u64) -> Result<()> {
    let mut entry = [deadline_ms, hash, 0];
    while ExpiryTree::get(&heap.mem, heap.get(cell)?, &[deadline_ms, hash, entry[2] + 1])?.is_some()
    {
        entry[2] += 1;
    }
    match ExpiryTree::remove(heap, cell, &entry)? {
        Some(_) => Ok(()),
        None => Err(StoreError::corrupt("a field TTL that is missing from its hash", cell.at)),
    }
}

/// Returns the number of a record's fields that have expired but are still stored.
#[inline]
pub(super) fn count_expired_in(view: &View<'_>, record: &Record<'_>) -> u64 {
    match field_expiry_tree(record) {
        0 => 0,
        // Ignore corruption: looking up the record has already reported it.
        deadlines => count_expired_fields(view.mem, deadlines, view.now_ms).unwrap_or(0),
    }
}

impl<'a> Tree<'a> {
    /// Whether any field has a TTL.
    pub fn has_ttls(&self) -> bool {
        self.is_hash && self.roots.order != 0
    }

    /// When the next field expires, if any does.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the expiry tree is corrupt.
    pub fn next_expiry(&self) -> Result<Option<u64>> {
        if !self.has_ttls() {
            return Ok(None);
        }
        let next = ExpiryTree::select(self.mem(), self.roots.order, self.due)?;
        Ok(next.map(|(entry, ..)| entry[0]))
    }

    /// Returns the number of fields that have expired but are still stored.
    pub fn expired(&self) -> u64 {
        self.due
    }

    /// Whether a member has not expired.
    #[inline]
    pub(super) fn is_visible(&self, member: &Record<'_>) -> bool {
        self.due == 0 || member.deadline_ms().is_none_or(|at| at > self.view.now_ms)
    }

    /// Picks a random member by scanning, for when almost all stored members have expired.
    pub(super) fn random_by_scan(&self, seed: u64) -> Result<Option<Record<'a>>> {
        let (mut rank, mut drawn) = (mix(seed) % self.len().max(1), None);
        self.for_each(&mut |member| {
            if rank == 0 {
                drawn = Some(*member);
            }
            rank = rank.wrapping_sub(1);
            Ok(drawn.is_none())
        })?;
        Ok(drawn)
    }

    /// Returns the field that an expiry entry belongs to.
    fn field_by_expiry(&self, [deadline_ms, hash, _]: [u64; 3]) -> Result<Record<'a>> {
        let by_deadline = ByExpiry { hash, deadline_ms, hash_key: self.view.hash_key };
        match trie::find(self.mem(), self.roots.tree, hash, &by_deadline)? {
            Some(at) => Record::read(self.mem(), at),
            None => Err(StoreError::corrupt("an expiry entry without its field", self.roots.order)),
        }
    }

    /// Checks that [`Edit::remove_expired`] could read the first `most` expired fields. Returns the
    /// number read before any corruption, and the error if there is one.
    pub fn readable_expired(&self, most: u64) -> (u64, Option<StoreError>) {
        for rank in 0..self.due.min(most) {
            let found = ExpiryTree::select(self.mem(), self.roots.order, rank);
            let read = found.and_then(|found| match found {
                Some((entry, ..)) => self.field_by_expiry(entry).map(|_| ()),
                None => Err(StoreError::corrupt(
                    "fewer field TTLs than the recorded count",
                    self.roots.order,
                )),
            });
            if let Err(corruption) = read {
                return (rank, Some(corruption));
            }
        }
        (self.due.min(most), None)
    }
}

impl Edit<'_> {
    /// Sets the time for later calls: fields expired at `now_ms` count as missing.
    pub fn at(&mut self, now_ms: u64) -> &mut Self {
        self.now_ms = now_ms;
        self
    }

    /// Returns the number of members that have expired but are still stored.
    #[inline]
    pub(super) fn expired_count(&self) -> u64 {
        match self.expiry_tree() {
            // On corruption, count the fields as live; a write to them reports the error.
            Ok(deadlines) if deadlines != 0 => {
                count_expired_fields(&self.store.heap.mem, deadlines, self.now_ms).unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// The root of the fields' expiry tree; 0 if there are no TTLs or this is not a hash.
    #[inline]
    pub(super) fn expiry_tree(&self) -> Result<Offset> {
        if self.ty == Type::Hash { self.store.heap.get(self.order_cell()) } else { Ok(0) }
    }

    /// Like [`Edit::put`], with an optional expiry time.
    ///
    /// # Errors
    /// As [`Edit::put`].
    pub fn put_with_expiry(
        &mut self,
        name: &[u8],
        value: &[u8],
        deadline_ms: Option<u64>,
    ) -> Result<bool> {
        let name = self.member_key(name);
        let at = self.write_member_with_expiry(&name, value, deadline_ms)?;
        self.replace_member(&name, at)
    }

    /// Returns a field's expiry time, if it exists and has one.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn expiry_of(&self, name: &[u8]) -> Result<Option<u64>> {
        if self.expiry_tree()? == 0 {
            return Ok(None);
        }
        Ok(self.tree()?.member(name)?.and_then(|field| field.deadline_ms()))
    }

    /// Sets or clears a field's expiry time. Returns whether the field exists. A large value is not
    /// copied.
    ///
    /// # Errors
    /// [`StoreError::Full`] (nothing is changed); [`StoreError::Corrupt`].
    pub fn set_expiry_of(&mut self, name: &[u8], deadline_ms: Option<u64>) -> Result<bool> {
        let Some((from, is_nested)) =
            self.tree()?.member(name)?.map(|field| (field.at, field.is_nested()))
        else {
            return Ok(false);
        };
        self.mark_ttl_feature(deadline_ms);
        self.store.recycle(8);
        let meta = Meta { deadline_ms, ..MEMBER };
        let name = self.member_key(name);
        let at = self.store.shallow_copy_blob(from, &name, meta)?;
        self.store.ensure_or_free_shared(at, is_nested)?;
        match self.link_member(&name, at) {
            Ok(Some(old)) if is_nested => self.store.free_blob_shallow(old)?,
            Ok(Some(old)) => self.store.free_blob(old)?,
            Ok(None) => {}
            Err(error) if is_nested => {
                self.store.free_blob_shallow(at)?;
                return Err(error);
            }
            Err(error) => {
                self.store.free_blob(at)?;
                return Err(error);
            }
        }
        Ok(true)
    }

    /// Removes up to `most` expired fields, earliest first, and returns the count. If no live field
    /// remains, the count includes all other expired fields, which are deleted with the key.
    ///
    /// # Errors
    /// As [`Edit::remove`].
    pub fn remove_expired(&mut self, most: u64) -> Result<u64> {
        let mut removed = 0;
        while removed < most {
            let deadlines = self.expiry_tree()?;
            let first = ExpiryTree::seek(&self.store.heap.mem, deadlines, &[0; 3])?;
            let Some((entry, _)) = first.filter(|(entry, _)| entry[0] <= self.now_ms) else {
                break;
            };
            let name = self.tree()?.field_by_expiry(entry)?.key()?.into_owned();
            if let Some(old) = self.unlink_member(&name)? {
                self.store.free_blob(old)?;
            }
            removed += 1;
        }
        Ok(if self.is_empty() { removed + self.expired_count() } else { removed })
    }

    /// Sets the feature bit for field TTLs, which older builds would treat as corruption.
    pub(super) fn mark_ttl_feature(&mut self, deadline_ms: Option<u64>) {
        assert!(
            deadline_ms.is_none_or(|at| at < FIELD_EXPIRY_FLAG),
            "a deadline that marks another entry"
        );
        if deadline_ms.is_some() {
            self.store.features |= FIELD_TTLS;
        }
    }

    /// Whether a just-unlinked member had not yet expired.
    pub(super) fn was_live(&self, member: Offset) -> Result<bool> {
        let deadline_ms = Record::read(&self.store.heap.mem, member)?.deadline_ms();
        Ok(deadline_ms.is_none_or(|at| at > self.now_ms))
    }

    /// Updates the expiry entry of the field with this hash.
    pub(super) fn update_expiry(
        &mut self,
        hash: u64,
        old: Option<u64>,
        new: Option<u64>,
    ) -> Result<()> {
        if let Some(deadline_ms) = new {
            self.add_expiry(deadline_ms, hash)?;
        }
        if let Some(deadline_ms) = old {
            self.remove_expiry(deadline_ms, hash)?;
        }
        Ok(())
    }

    fn add_expiry(&mut self, deadline_ms: u64, hash: u64) -> Result<()> {
        let cell = self.order_cell();
        let before = self.store.heap.get(cell)?;
        insert_expiry_entry(&mut self.store.heap, cell, deadline_ms, hash)?;
        self.bytes += if before == 0 { 2 * TTL_OVERHEAD_BYTES } else { TTL_OVERHEAD_BYTES };
        Ok(())
    }

    fn remove_expiry(&mut self, deadline_ms: u64, hash: u64) -> Result<()> {
        let cell = self.order_cell();
        remove_expiry_entry(&mut self.store.heap, cell, deadline_ms, hash)?;
        let is_last = self.store.heap.get(cell)? == 0;
        self.bytes -= if is_last { 2 * TTL_OVERHEAD_BYTES } else { TTL_OVERHEAD_BYTES };
        Ok(())
    }
}

impl Store {
    /// Upper bound on the growth of [`Store::content_bytes`] from adding or replacing a field with
    /// a TTL.
    pub fn expiring_cost(name_len: usize, value_len: u64) -> u64 {
        content_bytes(name_len, value_len, true) + ENTRY_BYTES + 2 * TTL_OVERHEAD_BYTES
    }
}
