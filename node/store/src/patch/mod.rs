//! Patches: copy a chunked or tree-backed value to another pool in bounded pieces.
//!
//! A patch describes the store's structures (members, lists and chunks) rather than a type's
//! content, so one mechanism serves every type, and the copy has the original's encoding, order and
//! accounted size. If the other pool already has a copy of a related value, the *base*, patches hold
//! only the differences. They are applied copy-on-write, so forks keep sharing the rest.

mod apply;
mod codec;
mod diff;
mod list_diff;

use crate::blob::{Meta, Record, Value};
use crate::collection::{ListPart, STREAM_WORDS};

/// One bounded change to a value, in encoded form.
#[derive(Debug, Clone, Copy)]
pub struct Patch<'a> {
    /// The encoded [`PatchHeader`].
    pub header: &'a [u8],
    /// The encoded steps.
    pub steps: &'a [u8],
}

/// A patch's preconditions on its key, and the metadata that it sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PatchHeader {
    /// The resulting value's metadata.
    pub meta: Meta,
    /// The required length of the current value: bytes of a string, or elements of a collection.
    /// `None` replaces the key.
    pub base_len: Option<u64>,
    /// Number of steps.
    pub steps: u16,
    /// The resulting length of a string.
    pub string_bytes: u64,
    /// The sequence number of a small hash's next field.
    next_number: u16,
    /// The metadata words of a type with two lists.
    words: [u64; STREAM_WORDS],
}

/// A change to one of a value's structures. List indexes account for the preceding steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step<'a> {
    PutMember { name: &'a [u8], value: &'a [u8], deadline_ms: Option<u64>, number: Option<u16> },
    RemoveMember { name: &'a [u8] },
    InsertElement { list: ListPart, index: u64, element: &'a [u8] },
    RemoveElements { list: ListPart, index: u64, count: u64 },
    PutChunk { number: u64, bytes: &'a [u8] },
}

impl Record<'_> {
    /// Whether patches can describe the value. Any other value fits in one block.
    pub fn is_patchable(&self) -> bool {
        self.is_nested()
    }

    /// Returns the bytes of a string, or the stored elements of a tree-backed collection.
    fn patch_len(&self) -> u64 {
        match self.value() {
            Value::Tree(roots) => roots.len,
            value => value.len(),
        }
    }
}
