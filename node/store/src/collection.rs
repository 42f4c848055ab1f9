//! Collections too large for their key's blob: members in a trie below it, by name.
//!
//! A member is a blob like any key, with its field's value, its score, or nothing. [`Tree`] reads
//! a collection, [`Edit`] changes one whose path from the root is owned; what the change did to
//! the counts above is entered once, at its end.

mod expiring;
mod list;
pub(crate) mod numbered;
mod ranked;
mod stream;

pub(crate) use expiring::deadlines_bytes;
pub(crate) use list::LIST_BYTES;
pub(crate) use ranked::RANK_BYTES;
pub use stream::STREAM_WORDS;
pub(crate) use stream::{are_in_order, count_of_lists};

use crate::blob::{
    self, Body, Encoding, Meta, Record, Roots, StreamFields, Type, Value, content_bytes,
};
use crate::error::{Result, StoreError};
use crate::hash::{mix, siphash13};
use crate::heap::{Cell, Offset};
use crate::keyspace::CURSOR_HASH_BITS;
use crate::keyspace::{ByKey, Db, Key, View, Visit, first_of_fields};
use crate::layout::pool::{blob as fields, dropped};
use crate::persist::Mem;
use crate::pool::Store;
use crate::trie::{self, Position, visit_from};
use crate::types::Trees;
use std::result::Result as Outcome;

/// The longest collection that is packed into its key's blob, in bytes.
pub const PACKED_MAX: usize = fields::PACKED_MAX;

/// What a member's entry takes in a leaf two thirds full, and its share of the directories.
pub(crate) const ENTRY_BYTES: u64 = 16;

/// Expired fields that a step of a scan passes over.
const HIDDEN_MAX: u64 = 1000;

/// A member beside its value.
const MEMBER: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

impl Roots {
    /// The trees of a collection of type `ty`, and what they are when they are taken apart.
    pub(crate) fn trees(&self, ty: Type, out: &mut Vec<(u64, u64)>) -> Result<()> {
        match ty.trees() {
            Trees::Members => out.push((self.tree, dropped::KEYS)),
            Trees::Fields => {
                out.extend([(self.tree, dropped::KEYS), (self.order, dropped::EXPIRY)])
            }
            Trees::Ranked => out.extend([(self.tree, dropped::KEYS), (self.order, dropped::ORDER)]),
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

/// What a member counts as, in bytes: decided by content alone.
pub(crate) fn member_bytes(name_len: usize, value_len: u64) -> u64 {
    content_bytes(name_len, value_len, false) + ENTRY_BYTES
}

/// A collection in trees, to read.
#[derive(Clone, Copy)]
pub struct Tree<'a> {
    pub(crate) view: View<'a>,
    pub(crate) roots: Roots,
    /// Where the fields are that hold the roots.
    fields: Offset,
    is_hash: bool,
    /// How many fields of a hash have expired and are still stored.
    due: u64,
    /// The number of a small hash's next field.
    next_number: u16,
}

impl<'a> View<'a> {
    /// The collection of a record of this view; `None` when it is packed, or no collection.
    pub fn tree(&self, record: &Record<'a>) -> Option<Tree<'a>> {
        match record.value() {
            Value::Tree(roots) => Some(Tree {
                view: *self,
                roots,
                fields: record.fields_at(),
                is_hash: record.ty() == Type::Hash,
                due: expiring::due_of(self, record),
                next_number: numbered::next_number(self.mem, record),
            }),
            _ => None,
        }
    }
}

impl<'a> Tree<'a> {
    /// Elements.
    pub fn len(&self) -> u64 {
        self.roots.len.saturating_sub(self.due)
    }

    /// Whether there are none: only while it is being filled, or when all have expired.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn mem(&self) -> &'a Mem {
        self.view.mem
    }

    /// The member of that name: its key is the name, its value what lies beside it.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when something on the way is not what it should be.
    pub fn member(&self, name: &[u8]) -> Result<Option<Record<'a>>> {
        let hash_key = self.view.hash_key;
        let hash = siphash13(&hash_key, name);
        let by_name = ByKey { key: name, hash_key };
        match trie::find(self.mem(), self.roots.tree, hash, &by_name)? {
            Some(at) => {
                let member = Record::read(self.mem(), at)?;
                Ok(self.shows(&member).then_some(member))
            }
            None => Ok(None),
        }
    }

    /// Shows `visit` the members from `cursor` (0 begins) on, in hash order, leaf by leaf; after a
    /// leaf in which `visit` said `false` it stops. Returns the cursor to go on from, 0 at the
    /// end. What is there from beginning to end is seen, whatever changes in between.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when something on the way is not what it should be.
    pub fn scan(&self, cursor: u64, visit: &mut Visit<'_, 'a>) -> Result<u64> {
        let from = cursor << (64 - CURSOR_HASH_BITS);
        let (mut go_on, mut hidden) = (true, 0);
        let position = visit_from(self.mem(), self.roots.tree, from, &mut |end, entries| {
            go_on &= self.view.visit_leaf(entries, from, |member| {
                if self.shows(member) {
                    return visit(member);
                }
                hidden += 1;
                Ok(hidden < HIDDEN_MAX)
            })?;
            // A leaf so deep that a cursor cannot name its end does not stop a walk.
            Ok(go_on || end << CURSOR_HASH_BITS != 0)
        })?;
        Ok(match position {
            Position::At(next) => next >> (64 - CURSOR_HASH_BITS),
            Position::End => 0,
        })
    }

    /// Shows `visit` all members in hash order until it says `false`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when something on the way is not what it should be.
    pub fn for_each(&self, visit: &mut Visit<'_, 'a>) -> Result<()> {
        // One leaf behind: its members are on their way from memory while the one before is shown.
        let mut waiting: Vec<Offset> = Vec::with_capacity(trie::LEAF_ENTRIES);
        let mut go_on = true;
        visit_from(self.mem(), self.roots.tree, 0, &mut |_, entries| {
            for &entry in entries {
                self.mem().prefetch(entry);
                self.mem().prefetch(entry + 64);
            }
            go_on = self.show(&waiting, visit)?;
            waiting.clear();
            waiting.extend_from_slice(entries);
            Ok(go_on)
        })?;
        if go_on {
            self.show(&waiting, visit)?;
        }
        Ok(())
    }

    /// As [`for_each`](Self::for_each), without the leaves that `other` has too. Both lie in one pool.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when something on the way is not what it should be.
    pub fn unshared(&self, other: &Tree<'a>, visit: &mut Visit<'_, 'a>) -> Result<()> {
        let (tries, mut position) = ([self.roots.tree, other.roots.tree], Position::At(0));
        while let Position::At(hash) = position {
            let (leaf, next) = trie::unshared_leaf_at(self.mem(), tries, hash)?;
            let entries = leaf.map(|leaf| trie::entries(self.mem(), leaf)).transpose()?;
            let goes_on = entries.map_or(Ok(true), |(all, len)| self.show(&all[..len], visit))?;
            position = if goes_on { next } else { Position::End };
        }
        Ok(())
    }

    /// Shows the members of a leaf, by hash, until `visit` says `false`.
    fn show(&self, entries: &[Offset], visit: &mut Visit<'_, 'a>) -> Result<bool> {
        let mut go_on = true;
        self.view.visit_leaf(entries, 0, |record| {
            if go_on && self.shows(record) {
                go_on = visit(record)?;
            }
            Ok(go_on)
        })
    }

    /// A member drawn by `seed`, each as likely as any other; what is drawn depends on the members
    /// alone, not on the shape of their tree. `None` when there are none.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when something on the way is not what it should be.
    pub fn random(&self, seed: u64) -> Result<Option<Record<'a>>> {
        // The hashes are divided into equal windows of 4 to 8 members on average. A window and a
        // place in it are drawn until there is a member in that place, so each member's chance is
        // the same; that a window has more members than places happens once in a million.
        const PLACES: u64 = 24;
        // One draw in four meets a member.
        const ATTEMPTS_MAX: u64 = 10_000;
        // Of those that are stored one in so many must be there.
        const STORED_MAX: u64 = 100;
        if self.is_empty() {
            return Ok(None);
        }
        if self.due > 0 && self.roots.len / STORED_MAX > self.len() {
            return self.random_of_few(seed);
        }
        let bits = (self.roots.len / 4).max(1).ilog2();
        for attempt in 0..ATTEMPTS_MAX {
            // Seeds that follow one another must not share their attempts.
            let draw = mix(mix(seed).wrapping_add(attempt));
            let window = if bits == 0 { 0 } else { draw >> (64 - bits) };
            // Most draws meet nobody, and that mostly shows before any member is read.
            let most = self.members_at_most(window, bits)?;
            if most <= PLACES && mix(draw) % PLACES >= most {
                continue;
            }
            let mut members = Vec::with_capacity(PLACES as usize);
            self.window(window, bits, &mut members)?;
            let place = mix(draw) % PLACES.max(members.len() as u64);
            if let Some(&(_, at)) = members.get(place as usize) {
                let member = Record::read(self.mem(), at)?;
                if self.shows(&member) {
                    return Ok(Some(member));
                }
            }
        }
        Err(StoreError::corrupt("a collection with fewer members than it counts", self.roots.tree))
    }

    /// How many members there are at the most whose hashes begin with the `bits` bits of `window`.
    fn members_at_most(&self, window: u64, bits: u32) -> Result<u64> {
        let ((first, last), mut count) = (hashes_of(window, bits), 0);
        visit_from(self.mem(), self.roots.tree, first, &mut |end, entries| {
            count += entries.len() as u64;
            Ok(end != 0 && end <= last)
        })?;
        Ok(count)
    }

    /// The members, by hash, whose hashes begin with the `bits` bits of `window`.
    fn window(&self, window: u64, bits: u32, out: &mut Vec<(u64, Offset)>) -> Result<()> {
        let (first, last) = hashes_of(window, bits);
        visit_from(self.mem(), self.roots.tree, first, &mut |end, entries| {
            let mut sorted = [(0, 0); trie::LEAF_ENTRIES];
            for &(hash, at) in self.view.by_hash(entries, &mut sorted)? {
                if (first..=last).contains(&hash) {
                    out.push((hash, at));
                }
            }
            Ok(end != 0 && end <= last)
        })?;
        Ok(())
    }
}

/// The first and the last hash that begin with the `bits` bits of `window`.
fn hashes_of(window: u64, bits: u32) -> (u64, u64) {
    match bits {
        0 => (0, u64::MAX),
        _ => (window << (64 - bits), window << (64 - bits) | u64::MAX >> bits),
    }
}

/// A collection in trees, being changed.
pub struct Edit<'s> {
    pub(crate) store: &'s mut Store,
    /// The owned blob's fields.
    fields: Cell,
    pub(crate) len: u64,
    pub(crate) bytes: u64,
    ty: Type,
    encoding: Encoding,
    /// Fields of a hash that have expired by then are not there; 0 while nobody has said when it is.
    now_ms: u64,
    /// The number of a small hash's next field.
    next_number: u16,
}

impl Edit<'_> {
    /// Elements.
    pub fn len(&self) -> u64 {
        self.len.saturating_sub(self.due())
    }

    /// Whether there are none. What is left so goes with its key, but for a stream.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn goes(&self) -> bool {
        self.is_empty() && !self.ty.has_two_lists()
    }

    /// The encoding to report.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Changes the encoding to report.
    pub fn set_encoding(&mut self, encoding: Encoding) {
        self.encoding = encoding;
    }

    /// The collection as it is now, to read.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when its fields lie outside the pool.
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
            due: self.due(),
            next_number: self.next_number,
        })
    }

    /// Holds the root of the members' trie, or of a list.
    pub(crate) fn tree_cell(&self) -> Cell {
        self.fields
    }

    /// Holds the root of a sorted set's order, of a hash's deadlines, or of a stream's second list.
    pub(crate) fn order_cell(&self) -> Cell {
        Cell { at: self.fields.at + 24 }
    }

    /// Adds a member, or replaces the value of one, and takes its deadline away; says whether it is new.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`], and then nothing has changed.
    pub fn put(&mut self, name: &[u8], value: &[u8]) -> Result<bool> {
        let name = self.member_key(name);
        let at = self.write_member(&name, value)?;
        self.replace_member(&name, at)
    }

    /// Puts a member's blob in its place and frees the one that was there; says whether it is new.
    fn replace_member(&mut self, name: &Key<'_>, at: Offset) -> Result<bool> {
        let may_expire = self.deadlines()? != 0;
        let Some(old) = self.place_member(name, at)? else { return Ok(true) };
        let was_there = !may_expire || self.was_there(old)?;
        self.store.free_blob(old).map(|()| !was_there)
    }

    /// A member's name with its hash. Members have no slot.
    pub(crate) fn member_key<'k>(&self, name: &'k [u8]) -> Key<'k> {
        Key { bytes: name, hash: siphash13(&self.store.hash_key, name), ..Key::default() }
    }

    /// Writes a member's blob, which nothing leads to yet.
    pub(crate) fn write_member(&mut self, name: &Key<'_>, value: &[u8]) -> Result<Offset> {
        self.write_until(name, value, None)
    }

    /// The same of a field with a deadline.
    fn write_until(
        &mut self,
        name: &Key<'_>,
        value: &[u8],
        deadline_ms: Option<u64>,
    ) -> Result<Offset> {
        self.note_feature(deadline_ms);
        let (len, meta) = (value.len() as u64, Meta { deadline_ms, ..MEMBER });
        self.store.check_lengths(name, len)?;
        self.store.recycle(8);
        let at = if blob::is_inline(name.bytes.len(), len) {
            self.store.write_blob(name, meta, &Body::Inline(value))?
        } else {
            let at = self.store.write_blob(name, meta, &Body::Chunks { tree: 0, len })?;
            self.store.fill_long(at, |heap, writing| writing.write(heap, 0, value))?;
            at
        };
        self.store.ensure_or_free(at)?;
        Ok(at)
    }

    /// Puts a member's blob in its place; returns the one that was there, which the caller frees.
    pub(crate) fn place_member(&mut self, name: &Key<'_>, at: Offset) -> Result<Option<Offset>> {
        let placed = self.put_in_place(name, at);
        if placed.is_err() {
            self.store.free_blob(at)?;
        }
        placed
    }

    /// The same, leaving it to the caller to free the blob that found no place.
    fn put_in_place(&mut self, name: &Key<'_>, at: Offset) -> Result<Option<Offset>> {
        let by_name = ByKey { key: name.bytes, hash_key: self.store.hash_key };
        let cell = self.tree_cell();
        let place = trie::upsert(&mut self.store.heap, cell, name.hash, &by_name)?;
        place.fill(&mut self.store.heap, at)?;
        self.number(at, place.old)?;
        let mem = &self.store.heap.mem;
        let (member, mut old_deadline) = (Record::read(mem, at)?, None);
        let new_deadline = member.deadline_ms();
        self.bytes += member.bytes() + ENTRY_BYTES;
        match place.old {
            Some(old) => {
                let old = Record::read(mem, old)?;
                old_deadline = old.deadline_ms();
                self.bytes -= old.bytes() + ENTRY_BYTES;
            }
            None => self.len += 1,
        }
        if new_deadline != old_deadline {
            self.change_deadline(name.hash, old_deadline, new_deadline)?;
        }
        Ok(place.old)
    }

    /// Removes a member; says whether it was there.
    ///
    /// # Errors
    /// [`StoreError::Full`] when not even the reserve has room; [`StoreError::Corrupt`].
    pub fn remove(&mut self, name: &[u8]) -> Result<bool> {
        let may_expire = self.deadlines()? != 0;
        let Some(old) = self.take_member(name)? else { return Ok(false) };
        let was_there = !may_expire || self.was_there(old)?;
        self.store.free_blob(old).map(|()| was_there)
    }

    /// Takes a member out of its place; the caller frees its blob.
    pub(crate) fn take_member(&mut self, name: &[u8]) -> Result<Option<Offset>> {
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
            self.change_deadline(hash, deadline, None)?;
        }
        Ok(Some(old))
    }

    /// Writes what the change has come to into the blob at `at`; returns its bytes as counted.
    fn finish(&mut self, at: Offset) -> Result<u64> {
        let heap = &mut self.store.heap;
        for (index, word) in [(1, self.len), (2, self.bytes)] {
            heap.set(Cell { at: self.fields.at + index * 8 }, word)?;
        }
        let count = heap.mem.half(at + 8)?;
        heap.set_count(
            at,
            count & 0xff00 | self.encoding as u32 | u32::from(self.next_number) << 16,
        )?;
        let record = Record::read(&heap.mem, at)?;
        let (len, bytes) = (record.len(), record.bytes());
        heap.seal(at, len)?;
        Ok(bytes)
    }
}

impl Store {
    /// [`View::tree`] of the live tree.
    pub fn tree<'a>(&'a self, record: &Record<'a>) -> Option<Tree<'a>> {
        self.view().tree(record)
    }

    /// Upper bound of what a new member, or a new value of one, adds to
    /// [`Store::content_bytes`].
    pub fn member_cost(name_len: usize, value_len: u64) -> u64 {
        member_bytes(name_len, value_len)
    }

    /// Makes a key the collection in trees that `fill` fills, whatever it was; left empty, there
    /// is no key. What `fill` returns as an error leaves the key as it was.
    ///
    /// # Errors
    /// What `fill` returns; [`StoreError::Full`], and then nothing has changed.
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
        self.note_type(meta.ty);
        let body = Body::Tree(Roots::default(), StreamFields::default());
        let at = self.write_blob(key, meta, &body)?;
        let mut edit = self.edit_blob(at)?;
        let done = fill(&mut edit);
        edit.finish(at)?;
        let empty = edit.goes();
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

    /// Changes a collection in trees; left empty, it goes. `None` when there is no key, or one
    /// that is packed or no collection. What was changed before `change` returned an error stays.
    ///
    /// # Errors
    /// What `change` returns; [`StoreError::Full`] when there is no room for the path.
    pub fn edit<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        change: impl FnOnce(&mut Edit<'_>) -> Outcome<T, E>,
    ) -> Outcome<Option<T>, E> {
        self.within(db, |store| store.edit_within(db, key, change))
    }

    fn edit_within<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        change: impl FnOnce(&mut Edit<'_>) -> Outcome<T, E>,
    ) -> Outcome<Option<T>, E> {
        let found = match self.get(db, key)? {
            Some(record) if matches!(record.value(), Value::Tree(_)) => record.at,
            _ => return Ok(None),
        };
        self.recycle(16);
        let (entry, at) = self.own_blob_at(db, key, found)?;
        let record = Record::read(&self.heap.mem, at)?;
        let (before, expires) = (record.bytes(), first_of_fields(&self.heap.mem, &record)?);
        let mut edit = self.edit_blob(at)?;
        let done = change(&mut edit);
        let after = edit.finish(at)?;
        let (empty, deadlines) = (edit.goes(), edit.deadlines()?);
        self.count_bytes(db, entry, after.wrapping_sub(before) as i64)?;
        if deadlines != 0 || expires.is_some() {
            self.renote_fields(db, key, expires, at)?;
        }
        if empty {
            self.remove(db, key)?;
        }
        done.map(Some)
    }

    fn edit_blob(&mut self, at: Offset) -> Result<Edit<'_>> {
        let record = Record::read(&self.heap.mem, at)?;
        let Value::Tree(Roots { len, bytes, .. }) = record.value() else {
            return Err(StoreError::corrupt("a packed value where trees should be", at));
        };
        let (fields, Meta { ty, encoding, .. }) = (Cell { at: record.fields_at() }, record.meta);
        let next_number = numbered::next_number(&self.heap.mem, &record);
        Ok(Edit { store: self, fields, len, bytes, ty, encoding, now_ms: 0, next_number })
    }

    /// Copies a collection in trees, element by element.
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
            (source.ty() == Type::Hash, numbered::next_number(&mem, &source));
        let tree = Tree { view, roots, fields: source.fields_at(), is_hash, due: 0, next_number };
        self.build(to_db, to, source.meta, |edit| -> Result<()> {
            if source.ty() == Type::ZSet {
                return tree
                    .ranked(0, false, &mut |name, score| edit.rank_put(name, score).map(|_| true));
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
            if next_number != numbered::UNNUMBERED {
                edit.keep_order();
            }
            tree.for_each_as_listed(&mut |member| {
                let deadline_ms = member.deadline_ms();
                match member.value().as_inline() {
                    Some(value) => edit.put_until(&member.key()?, value, deadline_ms)?,
                    None => {
                        edit.put_until(&member.key()?, &member.value().to_vec()?, deadline_ms)?
                    }
                };
                Ok(true)
            })
        })
    }
}
