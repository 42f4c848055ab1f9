//! Moving and copying a value to another key.

use super::{Db, Key, Store};
use crate::artifacts;
use crate::blob::{self, Body, Meta, Record, Value};
use crate::error::Result;

impl Store {
    /// Moves a key to another name or database, with its type, encoding and TTL, replacing any
    /// existing key. Returns whether the source existed. A large value is copied only between
    /// databases of which one descends from a fork.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when even the reserve is exhausted.
    pub fn rename(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        if db == to_db {
            return self.within(db, |store| store.move_key(db, from, db, to));
        }
        if self.view().shared_upto(db)? | self.view().shared_upto(to_db)? == 0 {
            return self.move_key(db, from, to_db, to);
        }
        // A block's birth epoch identifies its fork only within its own database.
        Ok(self.copy(db, from, to_db, to)? && self.remove(db, from)?)
    }

    fn move_key(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        self.check_lengths(to, 0)?;
        let Some(record) = self.get(db, from)? else { return Ok(false) };
        if db == to_db && from.bytes == to.bytes {
            return Ok(true);
        }
        let (meta, at) = (record.meta, record.at);
        artifacts::check_key(meta.ty, to.bytes)?;
        if meta.ty != blob::Type::String && !blob::is_inline(to.bytes.len(), record.value().len()) {
            // With the longer key the value no longer fits inline. The copy changes a document's
            // representation, and rejects a table of integers, which the caller must convert.
            self.copy(db, from, to_db, to)?;
            return self.remove(db, from);
        }
        let new = self.shallow_copy_blob(at, to, meta)?;
        let shared = Record::read(self.mem(), at)?.is_nested();
        self.ensure_or_free_shared(new, shared)?;
        if let Some(old) = self.link_blob(to_db, to, new)? {
            self.free_blob(old)?;
        }
        let Some(left) = self.within(db, |store| store.unlink_key(db, from))? else {
            return Ok(true);
        };
        if shared {
            self.free_blob_shallow(left)?;
        } else {
            self.free_blob(left)?;
        }
        Ok(true)
    }

    /// Moves the value of `from` to `to` with new metadata. Returns whether `from` existed. This
    /// turns a staged argument into a value without a copy.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]; [`StoreError::Full`] when even the reserve is exhausted.
    pub fn adopt(
        &mut self,
        db: Db,
        from: &Key<'_>,
        to_db: Db,
        to: &Key<'_>,
        meta: Meta,
    ) -> Result<bool> {
        if !self.rename(db, from, to_db, to)? {
            return Ok(false);
        }
        let Some(record) = self.get(to_db, to)? else { return Ok(false) };
        let at = record.at;
        self.within(to_db, |store| store.rewrite(to_db, to, at, meta))?;
        Ok(true)
    }

    /// Copies a key with its type, encoding and TTL, replacing any existing key. Returns whether
    /// the source existed.
    ///
    /// # Errors
    /// [`StoreError::Full`] (nothing is changed); [`StoreError::Corrupt`].
    pub fn copy(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        self.within(to_db, |store| store.copy_within(db, from, to_db, to))
    }

    fn copy_within(&mut self, db: Db, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Result<bool> {
        let mem = self.heap.mem.clone();
        let Some(record) = self.get(db, from)? else { return Ok(false) };
        let source = Record::read(&mem, record.at)?;
        let (meta, value) = (record.meta, source.value());
        self.check_lengths(to, value.len())?;
        artifacts::check_key(meta.ty, to.bytes)?;
        if let Value::Tree(_) = value {
            return self.copy_collection(&source, to_db, to).map(|()| true);
        }
        let Some(inline) = value.as_inline() else {
            let body = Body::Chunks { tree: 0, len: value.len() };
            let at = self.write_blob(to, meta, &body)?;
            self.fill_chunks(at, |heap, writing| {
                let (mut offset, mut failed) = (0, Ok(()));
                value.read(0..value.len(), |piece| {
                    if failed.is_ok() {
                        failed = writing.write(heap, offset, piece);
                    }
                    offset += piece.len() as u64;
                })?;
                failed
            })?;
            return self.install(to_db, to, at).map(|()| true);
        };
        self.put(to_db, to, meta, inline).map(|()| true)
    }
}
