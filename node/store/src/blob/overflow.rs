//! Keys that do not fit in their blob: they lie in chunks below a tree, as long values do.
//!
//! The blob has their length, their tree and their keyed hash, so that a trie finds its way without
//! reading them. What is short never comes here.

use super::{Chunks, Record, blob, in_blob};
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
pub(super) enum Name<'a> {
    /// In the blob.
    Inline(&'a [u8]),
    /// In chunks. The record knows where its blob is.
    Overflowing(&'a Mem),
}

// Records of short keys are no larger for it.
const _: () = assert!(size_of::<Name<'_>>() == size_of::<&[u8]>());

impl<'a> Record<'a> {
    /// The key: borrowed from the pool, but for one that lies there in chunks.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when one of those is not what it should be.
    #[inline]
    pub fn key(&self) -> Result<Cow<'a, [u8]>> {
        match self.name {
            Name::Inline(key) => Ok(Cow::Borrowed(key)),
            Name::Overflowing(mem) => self.put_together(mem).map(Cow::Owned),
        }
    }

    /// Length of the key in bytes.
    #[inline]
    pub fn key_len(&self) -> usize {
        match self.name {
            Name::Inline(key) => key.len(),
            Name::Overflowing(mem) => {
                // It stands before all fields for trees, and was read with the record.
                mem.word(self.fields_at() - 8).map_or(0, |len| len as usize)
            }
        }
    }

    /// The keyed hash of the key.
    #[inline]
    pub(crate) fn key_hash(&self, hash_key: &[u64; 2]) -> u64 {
        match self.name {
            Name::Inline(key) => siphash13(hash_key, key),
            Name::Overflowing(mem) => mem.word(self.overflow_at() + 8).unwrap_or(0),
        }
    }

    /// How the record's key stands to `key`, by their bytes.
    ///
    /// # Errors
    /// As [`Record::key`].
    #[inline]
    pub(crate) fn compare_key(&self, key: &[u8]) -> Result<Ordering> {
        match self.name {
            Name::Inline(own) => Ok(own.cmp(key)),
            Name::Overflowing(mem) => self.compare_chunks(mem, key),
        }
    }

    /// Whether this is the record's key.
    ///
    /// # Errors
    /// As [`Record::key`].
    pub fn has_key(&self, key: &[u8]) -> Result<bool> {
        Ok(self.key_len() == key.len() && self.compare_key(key)?.is_eq())
    }

    /// The tree of the key's chunks; 0 when it lies in the blob.
    pub(crate) fn key_tree(&self) -> Offset {
        match self.name {
            Name::Inline(_) => 0,
            Name::Overflowing(mem) => mem.word(self.overflow_at()).unwrap_or(0),
        }
    }

    /// Holds the root of the key's tree, where the key lies in chunks.
    pub(crate) fn key_cell(&self) -> Cell {
        Cell { at: self.overflow_at() }
    }

    /// Where the fields begin that stand in the place of such a key.
    fn overflow_at(&self) -> Offset {
        self.fields_at() + self.nested_fields() as u64
    }

    #[cold]
    fn put_together(&self, mem: &'a Mem) -> Result<Vec<u8>> {
        let mut key = Vec::with_capacity(self.key_len().min(blob::KEY_MAX));
        self.each_piece(mem, &mut |piece| {
            key.extend_from_slice(piece);
            true
        })?;
        Ok(key)
    }

    #[cold]
    fn compare_chunks(&self, mem: &'a Mem, key: &[u8]) -> Result<Ordering> {
        let (mut rest, mut stands) = (key, Ordering::Equal);
        self.each_piece(mem, &mut |piece| {
            let (now, later) = rest.split_at(piece.len().min(rest.len()));
            (rest, stands) = (later, piece.cmp(now));
            stands.is_eq()
        })?;
        Ok(stands.then(if rest.is_empty() { Ordering::Equal } else { Ordering::Less }))
    }

    /// Shows `each` the key's chunks in order until it says `false`. Unlike a value, a key has no
    /// holes.
    fn each_piece(&self, mem: &'a Mem, each: &mut dyn FnMut(&'a [u8]) -> bool) -> Result<()> {
        let (mut seen, mut go_on) = (0, true);
        Chunks::visit(mem, self.key_tree(), &[0], &mut |&[number], &[chunk]| {
            let piece = mem.bytes(chunk + HEADER as u64, chunk_len(mem, chunk)?)?;
            if number * CHUNK_BYTES as u64 != seen {
                return Err(StoreError::corrupt("a long key with a hole in it", self.at));
            }
            seen += piece.len() as u64;
            go_on = each(piece);
            Ok(go_on)
        })?;
        if go_on && seen != self.key_len() as u64 {
            return Err(StoreError::corrupt("a long key that is not as long as it says", self.at));
        }
        Ok(())
    }
}

/// What the chunks of a key count as; nothing where it lies in its blob.
#[inline]
pub(super) fn overflow_bytes(key_len: usize) -> u64 {
    if in_blob(key_len) == key_len { 0 } else { super::chunks_bytes(key_len as u64) }
}
