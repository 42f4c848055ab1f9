//! Overflow keys: keys too long for their blob, stored in chunks under a tree like large values.
//!
//! The blob holds the key's length, tree and keyed hash, so the trie can be traversed without
//! reading the key.

use super::{Chunks, Record, blob, key_bytes_in_blob};
use crate::btree::chunk_len;
use crate::error::{Result, StoreError};
use crate::hash::siphash13;
use crate::heap::{Cell, Offset};
use crate::layout::pool::{CHUNK_BYTES, HEADER};
use crate::persist::Mem;
use std::borrow::Cow;
use std::cmp::Ordering;

/// A record's key.
#[derive(Clone, Copy)]
pub(super) enum StoredKey<'a> {
    /// Stored in the blob.
    Inline(&'a [u8]),
    /// Stored in chunks, which are located through the record's blob.
    Overflowing(&'a Mem),
}

// Checks that supporting overflow keys does not make `StoredKey` larger than a plain slice.
const _: () = assert!(size_of::<StoredKey<'_>>() == size_of::<&[u8]>());

impl<'a> Record<'a> {
    /// Returns the key, borrowed from the pool unless it is chunked.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a chunk is corrupt.
    #[inline]
    pub fn key(&self) -> Result<Cow<'a, [u8]>> {
        match self.name {
            StoredKey::Inline(key) => Ok(Cow::Borrowed(key)),
            StoredKey::Overflowing(mem) => self.assemble_key(mem).map(Cow::Owned),
        }
    }

    /// Returns the key's length, in bytes.
    #[inline]
    pub fn key_len(&self) -> usize {
        match self.name {
            StoredKey::Inline(key) => key.len(),
            StoredKey::Overflowing(mem) => {
                // The length precedes the tree fields, and was validated when the record was read.
                mem.word(self.fields_at() - 8).map_or(0, |len| len as usize)
            }
        }
    }

    /// Returns the key's SipHash under `hash_key`.
    #[inline]
    pub(crate) fn key_hash(&self, hash_key: &[u64; 2]) -> u64 {
        match self.name {
            StoredKey::Inline(key) => siphash13(hash_key, key),
            StoredKey::Overflowing(mem) => mem.word(self.overflow_at() + 8).unwrap_or(0),
        }
    }

    /// Compares the record's key with `key` bytewise.
    ///
    /// # Errors
    /// As [`Record::key`].
    #[inline]
    pub(crate) fn compare_key(&self, key: &[u8]) -> Result<Ordering> {
        match self.name {
            StoredKey::Inline(own) => Ok(own.cmp(key)),
            StoredKey::Overflowing(mem) => self.compare_chunks(mem, key),
        }
    }

    /// Returns whether the record's key equals `key`.
    ///
    /// # Errors
    /// As [`Record::key`].
    pub fn has_key(&self, key: &[u8]) -> Result<bool> {
        Ok(self.key_len() == key.len() && self.compare_key(key)?.is_eq())
    }

    /// The tree of the key's chunks, or 0 for an inline key.
    pub(crate) fn key_tree(&self) -> Offset {
        match self.name {
            StoredKey::Inline(_) => 0,
            StoredKey::Overflowing(mem) => mem.word(self.overflow_at()).unwrap_or(0),
        }
    }

    /// The cell that holds the root of an overflow key's tree.
    pub(crate) fn key_cell(&self) -> Cell {
        Cell { at: self.overflow_at() }
    }

    /// Offset of the fields that replace an overflow key in its blob.
    fn overflow_at(&self) -> Offset {
        self.fields_at() + self.nested_fields() as u64
    }

    #[cold]
    fn assemble_key(&self, mem: &'a Mem) -> Result<Vec<u8>> {
        let mut key = Vec::with_capacity(self.key_len().min(blob::KEY_MAX));
        self.for_each_key_chunk(mem, &mut |piece| {
            key.extend_from_slice(piece);
            true
        })?;
        Ok(key)
    }

    #[cold]
    fn compare_chunks(&self, mem: &'a Mem, key: &[u8]) -> Result<Ordering> {
        let (mut rest, mut ordering) = (key, Ordering::Equal);
        self.for_each_key_chunk(mem, &mut |piece| {
            let (now, later) = rest.split_at(piece.len().min(rest.len()));
            (rest, ordering) = (later, piece.cmp(now));
            ordering.is_eq()
        })?;
        Ok(ordering.then(if rest.is_empty() { Ordering::Equal } else { Ordering::Less }))
    }

    /// Visits the key's chunks in order until `each` returns `false`. Unlike a value, a key has no
    /// holes.
    fn for_each_key_chunk(
        &self,
        mem: &'a Mem,
        each: &mut dyn FnMut(&'a [u8]) -> bool,
    ) -> Result<()> {
        let (mut seen, mut go_on) = (0, true);
        Chunks::visit(mem, self.key_tree(), &[0], &mut |&[number], &[chunk]| {
            let piece = mem.bytes(chunk + HEADER as u64, chunk_len(mem, chunk)?)?;
            if number * CHUNK_BYTES as u64 != seen {
                return Err(StoreError::corrupt("a large key with a missing chunk", self.at));
            }
            seen += piece.len() as u64;
            go_on = each(piece);
            Ok(go_on)
        })?;
        if go_on && seen != self.key_len() as u64 {
            return Err(StoreError::corrupt("a large key with an incorrect length", self.at));
        }
        Ok(())
    }
}

/// Accounted size of a key's chunks; 0 for an inline key.
#[inline]
pub(super) fn overflow_bytes(key_len: usize) -> u64 {
    if key_bytes_in_blob(key_len) == key_len { 0 } else { super::chunks_bytes(key_len as u64) }
}
