//! Tree-backed collections: those too large for their key's blob. Members are stored in a trie, by
//! name.
//!
//! A member is a blob like any key, holding a field value, a score, or nothing. [`Tree`] reads a
//! collection. [`Edit`] modifies one whose path from the root is owned, and updates the ancestors'
//! counts once, at the end.

mod batch_lookup;
pub(crate) mod field_order;
mod field_ttl;
mod list;
mod stream;
mod zset;

pub(crate) use field_ttl::field_ttl_bytes;
pub(crate) use list::{LIST_BYTES, ListPart};
pub use stream::{NameCursor, STREAM_WORDS};
pub(crate) use stream::{names_are_sorted, stream_accounted_bytes};
pub(crate) use zset::RANK_BYTES;

use crate::blob::{
    self, Body, Encoding, Meta, Record, Roots, StreamFields, Type, Value, content_bytes,
};
use crate::error::{Result, StoreError};
use crate::hash::{mix, siphash13};
use crate::heap::{Cell, Offset};
use crate::keyspace::CURSOR_HASH_BITS;
use crate::keyspace::{ByKey, Db, Key, View, Visit, first_field_expiry};
use crate::layout::pool::{blob as fields, dropped};
use crate::persist::Mem;
use crate::pool::Store;
use crate::trie::{self, Position, visit_from};
use crate::value_types::Trees;
use std::result::Result as Outcome;

/// Maximum size of a collection packed into its key's blob, in bytes.
pub const PACKED_MAX_BYTES: usize = fields::PACKED_MAX;

/// Per-member overhead: an entry in a two-thirds-full leaf, plus its share of the directories.
pub(crate) const ENTRY_BYTES: u64 = 16;

/// Maximum number of expired fields skipped per scan step.
const EXPIRED_SKIP_MAX: u64 = 1000;

/// Metadata of a member's blob.
const MEMBER: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

impl Roots {
    /// Appends the trees of a collection of type `ty`, each with its dropped-tree kind.
    pub(crate) fn trees(&self, ty: Type, out: &mut Vec<(u64, u64)>) -> Result<()> {
        match ty.trees() {
            Trees::Members => out.push((self.tree, dropped::KEYS)),
            Trees::Fields => {
                out.extend([(self.tree, dropped::KEYS), (self.order, dropped::EXPIRY)])
            }
            Trees::Scored => out.extend([(self.tree, dropped::KEYS), (self.order, dropped::ORDER)]),
            Trees::List => out.push((self.tree, dropped::LIST)),
            Trees::TwoLists => {
                out.extend([(self.tree, dropped::LIST), (self.order, dropped::LIST)])
            }
            Trees::None => {
                let what = "a collection of a type that has no trees";
                return Err(StoreError::corrupt(what, self.tree));
            }
        }
        Ok(())
    }
}

/// Accounted size of a member, in bytes. Depends only on content.
pub(crate) fn member_bytes(name_len: usize, value_len: u64) -> u64 {
    content_bytes(name_len, value_len, false) + ENTRY_BYTES
}

/// Read access to a tree-backed collection.
#[derive(Clone, Copy)]
pub struct Tree<'a> {
    pub(crate) view: View<'a>,
    pub(crate) roots: Roots,
    /// Offset of the blob fields that hold the roots.
    fields: Offset,
    is_hash: bool,
    /// Number of hash fields that have expired but are still stored.
    due: u64,
    /// For a small hash that keeps insertion order, the sequence number of the next new field.
    next_number: u16,
}

impl<'a> View<'a> {
    /// Returns the collection of a record in this view, or `None` if it is packed or not a
    /// collection.
    pub fn tree(&self, record: &Record<'a>) -> Option<Tree<'a>> {
        match record.value() {
            Value::Tree(roots) => Some(Tree {
                view: *self,
                roots,
                fields: record.fields_at(),
                is_hash: record.ty() == Type::Hash,
                due: field_ttl::count_expired_in(self, record),
                next_number: field_order::next_number(self.mem, record),
            }),
            _ => None,
        }
    }
}

impl<'a> Tree<'a> {
    /// Number of elements.
    pub fn len(&self) -> u64 {
        self.roots.len.saturating_sub(self.due)
    }

    /// Whether the collection is empty. Only true while it is being built, or when all fields have
    /// expired.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn mem(&self) -> &'a Mem {
        self.view.mem
    }

    /// Looks up a member. The record's key is the member's name.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn member(&self, name: &[u8]) -> Result<Option<Record<'a>>> {
        let hash_key = self.view.hash_key;
        let hash = siphash13(&hash_key, name);
        let by_name = ByKey { key: name, hash_key };
        match trie::find(self.mem(), self.roots.tree, hash, &by_name)? {
            Some(at) => {
                let member = Record::read(self.mem(), at)?;
                Ok(self.is_visible(&member).then_some(member))
            }
            None => Ok(None),
        }
    }

    /// Visits members in hash order from `cursor` (0 to start), stopping after the leaf in which
    /// `visit` returns `false`. Returns the next cursor, or 0 at the end. A member present
    /// throughout the scan is always visited.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn scan(&self, cursor: u64, visit: &mut Visit<'_, 'a>) -> Result<u64> {
        let from = cursor << (64 - CURSOR_HASH_BITS);
        let (mut go_on, mut hidden) = (true, 0);
        let position = visit_from(self.mem(), self.roots.tree, from, &mut |end, entries| {
            go_on &= self.view.visit_leaf(entries, from, |member| {
                if self.is_visible(member) {
                    return visit(member);
                }
                hidden += 1;
                Ok(hidden < EXPIRED_SKIP_MAX)
            })?;
            // A cursor holds only the upper hash bits. Keep going if this leaf's end needs more,
            // since the scan could not resume there.
            Ok(go_on || end << CURSOR_HASH_BITS != 0)
        })?;
        Ok(match position {
            Position::At(next) => next >> (64 - CURSOR_HASH_BITS),
            Position::End => 0,
        })
    }

    /// Visits all members in hash order until `visit` returns `false`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn for_each(&self, visit: &mut Visit<'_, 'a>) -> Result<()> {
        // Lag by one leaf: prefetch a leaf's members while visiting the previous leaf.
        let (mut waiting, mut go_on) = (trie::Leaf::default(), true);
        visit_from(self.mem(), self.roots.tree, 0, &mut |_, entries| {
            for &entry in entries.iter() {
                self.mem().prefetch(entry);
                self.mem().prefetch(entry + 64);
            }
            go_on = self.visit_members(&waiting, visit)?;
            waiting = *entries;
            Ok(go_on)
        })?;
        if go_on {
            self.visit_members(&waiting, visit)?;
        }
        Ok(())
    }

    /// Like [`for_each`](Self::for_each), but skips most members shared with `other`, which must
    /// be in the same pool.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn for_each_unshared(&self, other: &Tree<'a>, visit: &mut Visit<'_, 'a>) -> Result<()> {
        let (tries, mut position) = ([self.roots.tree, other.roots.tree], Position::At(0));
        while let Position::At(hash) = position {
            let (entries, next) = trie::unshared_entries_at(self.mem(), tries, hash)?;
            position = if self.visit_members(&entries, visit)? { next } else { Position::End };
        }
        Ok(())
    }

    /// Visits a leaf's members in hash order until `visit` returns `false`.
    fn visit_members(&self, entries: &trie::Leaf, visit: &mut Visit<'_, 'a>) -> Result<bool> {
        let mut go_on = true;
        self.view.visit_leaf(entries, 0, |record| {
            if go_on && self.is_visible(record) {
                go_on = visit(record)?;
            }
            Ok(go_on)
        })
    }

    /// Picks a member uniformly at random, or `None` if empty. The result depends only on `seed`
    /// and the members, not on the tree's shape.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn random(&self, seed: u64) -> Result<Option<Record<'a>>> {
        // Rejection sampling: split the hash space into equal windows of 4 to 8 members on average,
        // and draw a window and a position until that position holds a member. About one window in
        // a million has more members than positions.
        const PLACES: u64 = 24;
        // About one draw in four finds a member, so this limit is practically never reached.
        const ATTEMPTS_MAX: u64 = 10_000;
        // If fewer than one in this many stored members is unexpired, scan instead of sampling.
        const STORED_MAX: u64 = 100;
        if self.is_empty() {
            return Ok(None);
        }
        if self.due > 0 && self.roots.len / STORED_MAX > self.len() {
            return self.random_by_scan(seed);
        }
        let bits = (self.roots.len / 4).max(1).ilog2();
        let mut members = Vec::with_capacity(PLACES as usize);
        for attempt in 0..ATTEMPTS_MAX {
            // Mix the seed before adding the attempt number, or consecutive seeds would produce
            // overlapping sequences of draws.
            let draw = mix(mix(seed).wrapping_add(attempt));
            let window = if bits == 0 { 0 } else { draw >> (64 - bits) };
            let (first, last) = hash_range(window, bits);
            members.clear();
            visit_from(self.mem(), self.roots.tree, first, &mut |end, leaf| {
                self.view.by_hash(leaf, first..=last, |member| {
                    members.push(member);
                    Ok(())
                })?;
                Ok(end != 0 && end <= last)
            })?;
            let place = mix(draw) % PLACES.max(members.len() as u64);
            if let Some(&at) = members.get(place as usize) {
                let member = Record::read(self.mem(), at)?;
                if self.is_visible(&member) {
                    return Ok(Some(member));
                }
            }
        }
        Err(StoreError::corrupt(
            "a collection with fewer members than its recorded count",
            self.roots.tree,
        ))
    }
}

/// Returns the lowest and highest hash whose top `bits` bits equal `window`.
fn hash_range(window: u64, bits: u32) -> (u64, u64) {
    match bits {
        0 => (0, u64::MAX),
        _ => (window << (64 - bits), window << (64 - bits) | u64::MAX >> bits),
    }
}

/// The decoded blob of a tree-backed collection. It is also valid for a copy of the blob.
struct BlobHeader {
    len_bytes: usize,
    /// The position of the tree fields within the blob.
    fields_offset: u64,
    roots: Roots,
    meta: Meta,
    next_number: u16,
}

impl BlobHeader {
    /// Reads the blob at `at` and its earliest field expiry, or returns `None` if it has no trees.
    fn read(mem: &Mem, at: Offset) -> Result<Option<(BlobHeader, Option<u64>)>> {
        let record = Record::read_inlined(mem, at)?;
        let Some(header) = BlobHeader::of(mem, &record) else { return Ok(None) };
        Ok(Some((header, first_field_expiry(mem, &record)?)))
    }

    #[inline(always)]
    fn of(mem: &Mem, record: &Record<'_>) -> Option<BlobHeader> {
        let Value::Tree(roots) = record.value() else { return None };
        Some(BlobHeader {
            len_bytes: record.len(),
            fields_offset: record.fields_at() - record.at,
            roots,
            meta: record.meta,
            next_number: field_order::next_number(mem, record),
        })
    }

    /// Starts to edit the owned blob at `at`.
    #[inline]
    fn edit<'s>(&self, store: &'s mut Store, at: Offset) -> Edit<'s> {
        let (Roots { len, bytes, .. }, Meta { ty, encoding, .. }) = (self.roots, self.meta);
        let fields = Cell { at: at + self.fields_offset };
        Edit { store, fields, len, bytes, ty, encoding, now_ms: 0, next_number: self.next_number }
    }
}

/// Write access to a tree-backed collection.
pub struct Edit<'s> {
    pub(crate) store: &'s mut Store,
    /// The location of the tree fields in the owned blob.
    fields: Cell,
    pub(crate) len: u64,
    pub(crate) bytes: u64,
    ty: Type,
    encoding: Encoding,
    /// Hash fields expired at this time are hidden; 0 if no time was set.
    now_ms: u64,
    /// For a small hash that keeps insertion order, the sequence number of the next new field.
    next_number: u16,
}

impl Edit<'_> {
    /// Number of elements.
    pub fn len(&self) -> u64 {
        self.len.saturating_sub(self.expired_count())
    }

    /// Whether the collection is empty. A collection left empty is deleted, unless it is a stream.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn should_delete(&self) -> bool {
        self.is_empty() && !self.ty.has_two_lists()
    }

    /// Returns the encoding reported to clients.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Sets the encoding reported to clients.
    pub fn set_encoding(&mut self, encoding: Encoding) {
        self.encoding = encoding;
    }

    /// Returns a read view of the collection's current state.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when its fields are outside the pool.
    #[inline]
    pub fn tree(&self) -> Result<Tree<'_>> {
        let heap = &self.store.heap;
        let roots = Roots {
            tree: heap.get(self.tree_cell())?,
            len: self.len,
            bytes: self.bytes,
            order: heap.get(self.order_cell())?,
        };
        Ok(Tree {
            view: self.store.view().at(self.now_ms),
            roots,
            fields: self.fields.at,
            is_hash: self.ty == Type::Hash,
            due: self.expired_count(),
            next_number: self.next_number,
        })
    }

    /// Returns the cell that holds the root of the member trie or list.
    pub(crate) fn tree_cell(&self) -> Cell {
        self.fields
    }

    /// Holds the root of a sorted set's order tree, a hash's expiry tree, or a stream's second
    /// list.
    pub(crate) fn order_cell(&self) -> Cell {
        Cell { at: self.fields.at + 24 }
    }

    /// Adds or replaces a member, clearing its TTL. Returns whether it is new.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`] (nothing is changed).
    pub fn put(&mut self, name: &[u8], value: &[u8]) -> Result<bool> {
        let name = self.member_key(name);
        let at = self.write_member(&name, value)?;
        self.replace_member(&name, at)
    }

    /// Links a member's blob and frees the one it replaces. Returns whether the member is new.
    fn replace_member(&mut self, name: &Key<'_>, at: Offset) -> Result<bool> {
        let may_expire = self.expiry_tree()? != 0;
        let Some(old) = self.link_member_or_free(name, at)? else { return Ok(true) };
        let existed = !may_expire || self.was_live(old)?;
        self.store.free_blob(old).map(|()| !existed)
    }

    /// Hashes a member's name into a [`Key`]. Members have no slot.
    pub(crate) fn member_key<'k>(&self, name: &'k [u8]) -> Key<'k> {
        Key { bytes: name, hash: siphash13(&self.store.hash_key, name), ..Key::default() }
    }

    /// Writes a member's blob without linking it.
    pub(crate) fn write_member(&mut self, name: &Key<'_>, value: &[u8]) -> Result<Offset> {
        self.write_member_with_expiry(name, value, None)
    }

    /// Writes a member's blob with an optional expiry time, without linking it.
    fn write_member_with_expiry(
        &mut self,
        name: &Key<'_>,
        value: &[u8],
        deadline_ms: Option<u64>,
    ) -> Result<Offset> {
        self.mark_ttl_feature(deadline_ms);
        let (len, meta) = (value.len() as u64, Meta { deadline_ms, ..MEMBER });
        self.store.check_lengths(name, len)?;
        self.store.recycle(8);
        let at = if blob::is_inline(name.bytes.len(), len) {
            self.store.write_blob(name, meta, &Body::Inline(value))?
        } else {
            let at = self.store.write_blob(name, meta, &Body::Chunks { tree: 0, len })?;
            self.store.fill_chunks(at, |heap, writing| writing.write(heap, 0, value))?;
            at
        };
        self.store.ensure_or_free(at)?;
        Ok(at)
    }

    /// Links a member's blob, or frees it on error. Returns the replaced blob, which the caller
    /// frees.
    pub(crate) fn link_member_or_free(
        &mut self,
        name: &Key<'_>,
        at: Offset,
    ) -> Result<Option<Offset>> {
        let placed = self.link_member(name, at);
        if placed.is_err() {
            self.store.free_blob(at)?;
        }
        placed
    }

    /// Like `link_member_or_free`, but on error the caller frees the new blob.
    fn link_member(&mut self, name: &Key<'_>, at: Offset) -> Result<Option<Offset>> {
        let by_name = ByKey { key: name.bytes, hash_key: self.store.hash_key };
        let cell = self.tree_cell();
        let place = trie::upsert(&mut self.store.heap, cell, name.hash, &by_name)?;
        place.fill(&mut self.store.heap, at)?;
        self.assign_number(at, place.old)?;
        let mem = &self.store.heap.mem;
        let (member, mut old_deadline) = (Record::read_metadata(mem, at)?, None);
        let new_deadline = member.deadline_ms();
        self.bytes += member.bytes() + ENTRY_BYTES;
        match place.old {
            Some(old) => {
                let old = Record::read_metadata(mem, old)?;
                old_deadline = old.deadline_ms();
                self.bytes -= old.bytes() + ENTRY_BYTES;
            }
            None => self.len += 1,
        }
        if new_deadline != old_deadline {
            self.update_expiry(name.hash, old_deadline, new_deadline)?;
        }
        Ok(place.old)
    }

    /// Removes a member. Returns whether it existed.
    ///
    /// # Errors
    /// [`StoreError::Full`] when even the reserve is exhausted; [`StoreError::Corrupt`].
    pub fn remove(&mut self, name: &[u8]) -> Result<bool> {
        let may_expire = self.expiry_tree()? != 0;
        let Some(old) = self.unlink_member(name)? else { return Ok(false) };
        let existed = !may_expire || self.was_live(old)?;
        self.store.free_blob(old).map(|()| existed)
    }

    /// Unlinks a member. The caller frees its blob.
    pub(crate) fn unlink_member(&mut self, name: &[u8]) -> Result<Option<Offset>> {
        let hash_key = self.store.hash_key;
        let (hash, by_name) = (siphash13(&hash_key, name), ByKey { key: name, hash_key });
        let cell = self.tree_cell();
        self.store.recycle(8);
        let Some(old) = trie::remove(&mut self.store.heap, cell, hash, &by_name)? else {
            return Ok(None);
        };
        let member = Record::read(&self.store.heap.mem, old)?;
        let deadline = member.deadline_ms();
        self.bytes -= member.bytes() + ENTRY_BYTES;
        self.len -= 1;
        if deadline.is_some() {
            self.update_expiry(hash, deadline, None)?;
        }
        Ok(Some(old))
    }

    /// Writes the final counts into the blob at `at`.
    fn finish(&mut self, at: Offset, len_bytes: usize) -> Result<()> {
        let heap = &mut self.store.heap;
        for (index, word) in [(1, self.len), (2, self.bytes)] {
            heap.set(Cell { at: self.fields.at + index * 8 }, word)?;
        }
        let count = heap.mem.half(at + 8)?;
        heap.set_count(
            at,
            count & 0xff00 | self.encoding as u32 | u32::from(self.next_number) << 16,
        )?;
        heap.seal(at, len_bytes)
    }
}

impl Store {
    /// Calls [`View::tree`] on the live data.
    pub fn tree<'a>(&'a self, record: &Record<'a>) -> Option<Tree<'a>> {
        self.view().tree(record)
    }

    /// Upper bound on the growth of [`Store::content_bytes`] from adding or replacing a member.
    pub fn member_cost(name_len: usize, value_len: u64) -> u64 {
        member_bytes(name_len, value_len)
    }

    /// Replaces a key with a tree-backed collection populated by `fill`. An empty result deletes
    /// the key. If `fill` fails, the key is unchanged.
    ///
    /// # Errors
    /// Any error from `fill`; [`StoreError::Full`] (nothing is changed).
    pub fn build<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        meta: Meta,
        fill: impl FnOnce(&mut Edit<'_>) -> Outcome<T, E>,
    ) -> Outcome<T, E> {
        self.within(db, |store| store.build_within(db, key, meta, fill))
    }

    fn build_within<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        meta: Meta,
        fill: impl FnOnce(&mut Edit<'_>) -> Outcome<T, E>,
    ) -> Outcome<T, E> {
        self.check_lengths(key, 0)?;
        self.mark_type_used(meta.ty);
        let body = Body::Tree(Roots::default(), StreamFields::default());
        let at = self.write_blob(key, meta, &body)?;
        let blob = BlobHeader::of(&self.heap.mem, &Record::read(&self.heap.mem, at)?)
            .ok_or_else(|| StoreError::corrupt("a packed value where trees should be", at))?;
        let mut edit = blob.edit(self, at);
        let done = fill(&mut edit);
        edit.finish(at, blob.len_bytes)?;
        let empty = edit.should_delete();
        if done.is_err() || empty {
            self.free_blob(at)?;
            if done.is_ok() {
                self.remove(db, key)?;
            }
            return done;
        }
        self.install(db, key, at)?;
        done
    }

    /// Modifies a tree-backed collection, deleting it if it is left empty. Returns `None` if the
    /// key is missing, packed or not a collection. Changes made before `change` fails are kept.
    ///
    /// # Errors
    /// Any error from `change`; [`StoreError::Full`] when there is no space for the path.
    pub fn edit<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        change: impl FnOnce(&mut Edit<'_>) -> Outcome<T, E>,
    ) -> Outcome<Option<T>, E> {
        let Some(record) = self.get(db, key)? else { return Ok(None) };
        self.edit_at(db, key, record.at, change)
    }

    /// Like [`Store::edit`], without the lookup. `found` is the key's current [`Record::offset`].
    ///
    /// # Errors
    /// As [`Store::edit`].
    #[inline]
    pub fn edit_at<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: u64,
        change: impl FnOnce(&mut Edit<'_>) -> Outcome<T, E>,
    ) -> Outcome<Option<T>, E> {
        self.within(db, |store| store.edit_within(db, key, found, change))
    }

    fn edit_within<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Offset,
        change: impl FnOnce(&mut Edit<'_>) -> Outcome<T, E>,
    ) -> Outcome<Option<T>, E> {
        debug_assert_eq!(self.get(db, key)?.map(|it| it.at), Some(found), "the key has moved");
        let Some((blob, expires)) = BlobHeader::read(&self.heap.mem, found)? else {
            return Ok(None);
        };
        self.recycle(16);
        let (entry, at) = self.own_blob_at(db, key, found)?;
        let mut edit = blob.edit(self, at);
        let done = change(&mut edit);
        edit.finish(at, blob.len_bytes)?;
        let (empty, deadlines) = (edit.should_delete(), edit.expiry_tree()?);
        let growth_bytes = edit.bytes.wrapping_sub(blob.roots.bytes) as i64;
        self.count_bytes(db, entry, growth_bytes)?;
        if deadlines != 0 || expires.is_some() {
            self.refresh_field_expiry(db, key, expires, at)?;
        }
        if empty {
            self.remove(db, key)?;
        }
        done.map(Some)
    }

    /// Copies a tree-backed collection element by element.
    pub(crate) fn copy_collection(
        &mut self,
        source: &Record<'_>,
        to_db: Db,
        to: &Key<'_>,
    ) -> Result<()> {
        let mem = self.heap.mem.clone();
        let source = Record::read(&mem, source.at)?;
        let Value::Tree(roots) = source.value() else { return Ok(()) };
        let view = View::new(&mem, 0, self.hash_key);
        let (is_hash, next_number) =
            (source.ty() == Type::Hash, field_order::next_number(&mem, &source));
        let tree = Tree { view, roots, fields: source.fields_at(), is_hash, due: 0, next_number };
        self.build(to_db, to, source.meta, |edit| -> Result<()> {
            if source.ty() == Type::ZSet {
                return tree.visit_by_rank(0, false, &mut |name, score| {
                    edit.zset_replace(name, None, score).map(|()| true)
                });
            }
            if source.ty().trees() == Trees::TwoLists {
                edit.copy_stream(&tree)?;
            }
            if matches!(source.ty().trees(), Trees::List | Trees::TwoLists) {
                return tree.elements(0, false, &mut |element| {
                    match element.as_inline() {
                        Some(bytes) => edit.list_push_back(bytes)?,
                        None => edit.list_push_back(&element.to_vec()?)?,
                    }
                    Ok(true)
                });
            }
            if next_number != field_order::UNNUMBERED {
                edit.keep_order();
            }
            tree.for_each_ordered(&mut |member| {
                let deadline_ms = member.deadline_ms();
                match member.value().as_inline() {
                    Some(value) => edit.put_with_expiry(&member.key()?, value, deadline_ms)?,
                    None => edit.put_with_expiry(
                        &member.key()?,
                        &member.value().to_vec()?,
                        deadline_ms,
                    )?,
                };
                Ok(true)
            })
        })
    }
}
