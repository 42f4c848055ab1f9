//! Inserting, replacing and removing keys.

use super::{Db, Delta, DropList, Key, SlotEntry, Store};
use crate::blob::{self, Body, ChunkWriter, Meta, Record, Value};
use crate::collection::field_order;
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Heap, Offset};
use crate::layout::pool;
use crate::layout::pool::blob::{KEY_INLINE_MAX, PACKED_MAX, TABLE_MAX};
use crate::{artifacts, trie};
use cairn_protocol::compat::Rule;

impl Store {
    /// Sets the pool's feature bit for a type that is about to be written, and counts artifact
    /// puts.
    pub(crate) fn mark_type_used(&mut self, ty: blob::Type) {
        self.features |= ty.feature();
        if ty == blob::Type::Artifact {
            self.artifact_puts += 1;
        }
    }

    /// Inserts a key, or replaces its value, type, encoding and TTL.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`] (nothing is changed).
    pub fn put(&mut self, db: Db, key: &Key<'_>, meta: Meta, value: &[u8]) -> Result<()> {
        self.within(db, |store| store.put_within(db, key, meta, value))
    }

    fn put_within(&mut self, db: Db, key: &Key<'_>, meta: Meta, value: &[u8]) -> Result<()> {
        self.check_lengths(key, value.len() as u64)?;
        self.mark_type_used(meta.ty);
        if meta.ty == blob::Type::Json {
            if !blob::is_inline(key.bytes.len(), value.len() as u64) {
                // Only strings are chunked. A document that does not fit inline becomes a
                // one-element list.
                return self.build(db, key, meta, |edit| edit.list_push_back(value));
            }
        } else if meta.ty == blob::Type::Artifact {
            artifacts::check_key(meta.ty, key.bytes)?;
            // The fast path would not count the artifact's file size.
            let at = self.write_blob(key, meta, &Body::Inline(value))?;
            return self.install(db, key, at);
        } else if meta.ty != blob::Type::String
            && value.len() > PACKED_MAX
            && !self.fits_as_table(key, meta.ty, value.len())
        {
            return Err(StoreError::TooLong {
                what: "a packed collection",
                len_bytes: value.len() as u64,
                max_bytes: PACKED_MAX as u64,
            });
        }
        self.recycle(16);
        if blob::is_inline(key.bytes.len(), value.len() as u64) {
            if key.bytes.len() <= KEY_INLINE_MAX {
                return self.put_inline(db, key, meta, value);
            }
            let at = self.write_blob(key, meta, &Body::Inline(value))?;
            return self.install(db, key, at);
        }
        let body = Body::Chunks { tree: 0, len: value.len() as u64 };
        let at = self.write_blob(key, meta, &body)?;
        self.fill_chunks(at, |heap, writing| writing.write(heap, 0, value))?;
        self.install(db, key, at)
    }

    /// Whether a collection of `len` bytes can be stored in this key's blob as a table of integers.
    fn fits_as_table(&self, key: &Key<'_>, ty: blob::Type, len: usize) -> bool {
        matches!(ty, blob::Type::Set | blob::Type::ZSet)
            && self.supports(Rule::CompactEncodings)
            && len <= TABLE_MAX
            && blob::is_inline(key.bytes.len(), len as u64)
    }

    /// Writes a key's blob without linking it.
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
        let written = ChunkWriter { cell }.write(&mut self.heap, 0, key.bytes);
        self.heap.seal(at, len)?;
        if written.is_err() {
            // Free the blob but not its value's trees, which another blob may share.
            self.free_blob_shallow(at)?;
        }
        written.map(|()| at)
    }

    /// Fills a new blob's chunk tree and updates the blob's CRC.
    pub(crate) fn fill_chunks(
        &mut self,
        at: Offset,
        fill: impl FnOnce(&mut Heap, &ChunkWriter) -> Result<()>,
    ) -> Result<()> {
        let record = Record::read(&self.heap.mem, at)?;
        let (len, cell) = (record.len(), Cell { at: record.fields_at() });
        self.recycle_for_chunks(record.value().len());
        let done = fill(&mut self.heap, &ChunkWriter { cell });
        self.heap.seal(at, len)?;
        if done.is_err() {
            self.free_blob(at)?;
        }
        done
    }

    /// Ensures that there is space to link the new blob at `at`. If there is not, frees the blob
    /// and fails.
    pub(crate) fn ensure_or_free(&mut self, at: Offset) -> Result<()> {
        let ensured = self.heap.alloc.ensure_headroom();
        if ensured.is_err() {
            self.free_blob(at)?;
        }
        ensured
    }

    /// Links a finished blob under its key, and frees the one it replaces.
    pub(crate) fn install(&mut self, db: Db, key: &Key<'_>, at: Offset) -> Result<()> {
        self.ensure_or_free(at)?;
        match self.link_blob(db, key, at) {
            Ok(Some(old)) => self.free_blob(old),
            Ok(None) => Ok(()),
            Err(e) => {
                // The blob was never reachable; its tree, if any, is freed with it.
                self.free_blob(at)?;
                Err(e)
            }
        }
    }

    /// Links a blob under its key. Returns the one it replaces.
    pub(crate) fn link_blob(
        &mut self,
        db: Db,
        key: &Key<'_>,
        at: Offset,
    ) -> Result<Option<Offset>> {
        self.within(db, |store| store.link_blob_within(db, key, at))
    }

    fn link_blob_within(&mut self, db: Db, key: &Key<'_>, at: Offset) -> Result<Option<Offset>> {
        let entry = self.own_slot(db, key.slot)?;
        let entries = self.by_key(key);
        let [new_ms, of_new_fields] =
            self.expiries_of(&Record::read_metadata(&self.heap.mem, at)?)?;
        let place = trie::upsert(&mut self.heap, entry.trie, key.hash, &entries)?;
        place.fill(&mut self.heap, at)?;
        let mut delta = Delta::default();
        delta.add(&Record::read_metadata(&self.heap.mem, at)?, 1);
        let mut old_deadlines = [None; 2];
        if let Some(old) = place.old {
            let record = Record::read(&self.heap.mem, old)?;
            delta.add(&record, -1);
            old_deadlines = self.expiries_of(&record)?;
        }
        self.count(db, entry, delta)?;
        let [old_ms, of_old_fields] = old_deadlines;
        self.update_expiry((db, key, entry), old_ms, new_ms)?;
        self.update_field_expiry(db, key, of_old_fields, of_new_fields)?;
        Ok(place.old)
    }

    /// Makes an existing key's blob and the path to it writable, copying them if needed.
    pub(crate) fn own_blob(&mut self, db: Db, key: &Key<'_>) -> Result<(SlotEntry, Offset)> {
        let entry = self.own_slot(db, key.slot)?;
        let entries = self.by_key(key);
        let place = trie::upsert(&mut self.heap, entry.trie, key.hash, &entries)?;
        let Some(old) = place.old else {
            return Err(StoreError::corrupt(
                "a key that disappeared during an update",
                entry.trie.at,
            ));
        };
        let len = Record::read(&self.heap.mem, old)?.len();
        let at = self.heap.own(old, len)?;
        if at != old {
            place.fill(&mut self.heap, at)?;
        }
        Ok((entry, at))
    }

    /// Like `own_blob`, for a blob known to be at `at`. If it is already owned, so is its path.
    #[inline]
    pub(crate) fn own_blob_at(
        &mut self,
        db: Db,
        key: &Key<'_>,
        at: Offset,
    ) -> Result<(SlotEntry, Offset)> {
        if self.heap.is_mutable_in_place(at)?
            && !db.is_flat()
            && let Some(trie) = self.view().slot_entry(db, key.slot)?
        {
            return Ok((SlotEntry { trie }, at));
        }
        self.own_blob(db, key)
    }

    /// Adds `bytes` to the content counts. The path must be owned.
    pub(crate) fn count_bytes(&mut self, db: Db, entry: SlotEntry, bytes: i64) -> Result<()> {
        self.count(db, entry, Delta { bytes, ..Delta::default() })
    }

    /// Unlinks a key. The caller frees its blob.
    pub(super) fn unlink_key(&mut self, db: Db, key: &Key<'_>) -> Result<Option<Offset>> {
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
        let [deadline_ms, of_fields] = self.expiries_of(&record)?;
        self.count(db, entry, delta)?;
        self.update_expiry((db, key, entry), deadline_ms, None)?;
        self.update_field_expiry(db, key, of_fields, None)?;
        Ok(Some(old))
    }

    /// Deletes a key and returns whether it existed. Large values are freed lazily.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when even the reserve is exhausted.
    pub fn remove(&mut self, db: Db, key: &Key<'_>) -> Result<bool> {
        if db.is_in_table() && self.get(db, key)?.is_none() {
            return Ok(false);
        }
        self.within(db, |store| match store.unlink_key(db, key)? {
            Some(old) => store.free_blob(old).map(|()| true),
            None => Ok(false),
        })
    }

    /// Sets or clears a key's expiry time. Returns whether the key exists.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when even the reserve is exhausted.
    pub fn set_expiry(&mut self, db: Db, key: &Key<'_>, deadline_ms: Option<u64>) -> Result<bool> {
        self.within(db, |store| store.set_expiry_within(db, key, deadline_ms))
    }

    fn set_expiry_within(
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

    /// Rewrites the blob at `at` with new metadata. The new blob takes over a large value's tree.
    pub(crate) fn rewrite(&mut self, db: Db, key: &Key<'_>, at: Offset, meta: Meta) -> Result<()> {
        let new = self.shallow_copy_blob(at, key, meta)?;
        let moved = Record::read(self.mem(), at)?.is_nested();
        self.ensure_or_free_shared(new, moved)?;
        match self.link_blob(db, key, new)? {
            Some(old) if moved => self.free_blob_shallow(old),
            Some(old) => self.free_blob(old),
            None => Ok(()),
        }
    }

    /// Like [`ensure_or_free`](Self::ensure_or_free), for a blob that may share another's tree.
    pub(crate) fn ensure_or_free_shared(&mut self, at: Offset, shared: bool) -> Result<()> {
        if !shared {
            return self.ensure_or_free(at);
        }
        let ensured = self.heap.alloc.ensure_headroom();
        if ensured.is_err() {
            self.free_blob_shallow(at)?;
        }
        ensured
    }

    /// Frees a blob but not its value's trees, which another blob now owns.
    pub(crate) fn free_blob_shallow(&mut self, at: Offset) -> Result<()> {
        let record = Record::read(&self.heap.mem, at)?;
        let (len, key_tree) = (record.len(), record.key_tree());
        self.heap.free(at, len)?;
        match key_tree {
            0 => Ok(()),
            tree => self.drop_tree(DropList::LIVE, tree, pool::dropped::CHUNKS),
        }
    }

    /// Writes a blob with the value at `from`: inline values are copied, trees shared.
    pub(crate) fn shallow_copy_blob(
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
                field_order::inherit_next_number(
                    &mut self.heap,
                    at,
                    field_order::next_number(&mem, &record),
                )?;
                Ok(at)
            }
            Value::Inline(bytes) if blob::is_inline(key.bytes.len(), bytes.len() as u64) => {
                self.write_blob(key, meta, &Body::Inline(bytes))
            }
            Value::Inline(bytes) => {
                let body = Body::Chunks { tree: 0, len: bytes.len() as u64 };
                let at = self.write_blob(key, meta, &body)?;
                self.fill_chunks(at, |heap, writing| writing.write(heap, 0, bytes))?;
                Ok(at)
            }
        }
    }
}
