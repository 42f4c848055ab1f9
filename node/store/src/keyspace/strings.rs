//! Partial writes to strings.

use super::{Db, Key, Store};
use crate::blob::{self, Body, ChunkWriter, Encoding, Meta, Record, Value};
use crate::error::Result;
use crate::heap::{Cell, Offset};
use cairn_protocol::checksum::Checksums;
use std::sync::Arc;

impl Store {
    /// Appends to a value and returns its new length. Only the last chunk is rewritten.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`] (nothing is changed).
    pub fn append(
        &mut self,
        db: Db,
        key: &Key<'_>,
        encoding: Encoding,
        bytes: &[u8],
    ) -> Result<u64> {
        let len = self.get(db, key)?.map_or(0, |record| record.value().len());
        self.write_at(db, key, encoding, len, bytes)
    }

    /// Writes `bytes` at `offset`, zero-filling any gap, and returns the new length. A missing key
    /// counts as an empty string without a TTL.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`] (nothing is changed).
    pub fn write_at(
        &mut self,
        db: Db,
        key: &Key<'_>,
        encoding: Encoding,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64> {
        self.within(db, |store| store.write_at_within(db, key, encoding, offset, bytes))
    }

    /// Supplies precomputed checksums for large values. The caller must set `None` before releasing
    /// the bytes that they cover.
    pub fn set_checksums(&mut self, checksums: Option<Arc<Checksums>>) {
        self.heap.checksums = checksums;
    }

    fn write_at_within(
        &mut self,
        db: Db,
        key: &Key<'_>,
        encoding: Encoding,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64> {
        self.recycle(16);
        let mem = self.heap.mem.clone();
        let old = match self.get(db, key)? {
            Some(record) => Some(Record::read(&mem, record.at)?),
            None => None,
        };
        let meta = match old {
            Some(record) => Meta { encoding, ..record.meta },
            None => Meta { ty: blob::Type::String, encoding, deadline_ms: None },
        };
        let old_len = old.map_or(0, |record| record.value().len());
        let end = offset.saturating_add(bytes.len() as u64);
        let len = old_len.max(end);
        self.check_lengths(key, len)?;
        if let Some(record) = old.filter(|record| record.meta == meta && len == old_len)
            && blob::patch(&mut self.heap, &record, offset, bytes)?
        {
            return Ok(len);
        }
        match old.map(|record| record.value()) {
            Some(Value::Chunked(chunks)) => {
                self.write_in_tree(db, key, meta, chunks.tree, len, offset, bytes)?;
            }
            inline if blob::is_inline(key.bytes.len(), len) => {
                let mut whole = vec![0; len as usize];
                if let Some(old) = inline.and_then(|value| value.as_inline()) {
                    whole[..old.len()].copy_from_slice(old);
                }
                whole[offset as usize..end as usize].copy_from_slice(bytes);
                self.put(db, key, meta, &whole)?;
            }
            inline => {
                let first = inline.and_then(|value| value.as_inline()).unwrap_or_default();
                let at = self.write_blob(key, meta, &Body::Chunks { tree: 0, len })?;
                self.fill_chunks(at, |heap, writing| {
                    writing.write(heap, 0, first)?;
                    writing.write(heap, offset, bytes)
                })?;
                self.install(db, key, at)?;
            }
        }
        Ok(len)
    }

    /// Modifies a large value by moving its chunk tree to a new blob and writing into it.
    #[allow(clippy::too_many_arguments)]
    fn write_in_tree(
        &mut self,
        db: Db,
        key: &Key<'_>,
        meta: Meta,
        tree: Offset,
        len: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<()> {
        self.recycle_for_chunks(bytes.len() as u64);
        let body = Body::Chunks { tree, len };
        let at = self.write_blob(key, meta, &body)?;
        let record = Record::read(&self.heap.mem, at)?;
        let (blob_len, cell) = (record.len(), Cell { at: record.fields_at() });
        // Modifying the tree may free the old blob's root, so link the new blob even on error.
        // Bytes that did not fit are left unwritten.
        let done = ChunkWriter { cell }.write(&mut self.heap, offset, bytes);
        self.heap.seal(at, blob_len)?;
        if let Some(old) = self.link_blob(db, key, at)? {
            self.free_blob_shallow(old)?;
        }
        done
    }
}
