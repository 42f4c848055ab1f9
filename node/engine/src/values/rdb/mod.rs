//! Redis's RDB serialization of values, used by DUMP and in RDB files.
//!
//! [`read_value`] streams a value part by part. Declared lengths are untrusted: memory is allocated
//! only as the bytes arrive. [`write`] produces encodings that Redis 4 and later can read. A
//! [`payload`] is a value with its footer. [`FileReader`] and [`FileWriter`] handle the file
//! structure around the values.
//!
//! ```text
//! payload: type u8 | value | version u16 | CRC-64 u64 of all before it     little-endian
//! length:  00 + 6 bits | 01 + 14 bits | 0x80 + u32 | 0x81 + u64            big-endian
//! string:  length, bytes | 0xc0 i8 | 0xc1 i16 | 0xc2 i32                   little-endian
//!          | 0xc3, compressed length, length, LZF
//! ```
//!
//! This module handles only bytes, not the keyspace or the file system. Sources: Redis's
//! documentation and the "RDB file format" pages, the listpack specification, LibLZF.

mod cbor;
mod crc64;
pub mod downgrade;
mod file;
pub mod hash_field_ttls;
mod hash_templates;
pub(crate) mod hnsw_graph;
mod intset;
mod listpack;
mod lzf;
pub mod modules;
mod normalize;
pub mod payload;
mod read;
mod skip;
pub mod stream;
mod strings;
pub(crate) mod vector_sets_and_suggestions;
pub mod write;
mod ziplist;
mod zipmap;

#[cfg(test)]
pub(crate) mod tests;

pub use crc64::Crc64;
pub use file::{FileError, FileKey, FileReader, FileValue, FileWriter, Item, LIBRARY};
pub use read::{Part, PartVisitor, read_value};
pub use stream::{EntriesRead, EntryId, StreamPart};
use strings::skip_string;
pub use strings::{read_length, read_string};

use cairn_protocol::number::IntText;

/// Maximum string length, compressed or not.
const STRING_BYTES_MAX: u64 = 512 << 20;

/// The server that will load a value. This matters only for a stream with a string of 16,378,
/// 2,097,146 or 268,435,450 bytes: servers encode it differently, and crash on each other's
/// encoding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Target {
    /// Redis 8.8 and later. Such a stream gets an RDB type that all other servers reject.
    #[default]
    Redis,
    /// Valkey 9.1 and later.
    Valkey,
    /// Earlier versions of Redis and Valkey. Also used in Cairn's log.
    Older,
}

/// A source of serialized bytes.
///
/// Lengths are untrusted, so a file source must not allocate for a request before the bytes arrive.
/// On an I/O error, it stores the error and reports end of input.
pub trait Source {
    /// Returns the next `len` bytes, valid until the next call, or `None` if fewer remain.
    fn take(&mut self, len: u64) -> Option<&[u8]>;
}

impl Source for &[u8] {
    fn take(&mut self, len: u64) -> Option<&[u8]> {
        let (head, tail) = self.split_at_checked(usize::try_from(len).ok()?)?;
        *self = tail;
        Some(head)
    }
}

/// Why a value cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RdbError {
    /// The value is invalid for its type, or truncated.
    Malformed,
    /// This build does not support the described type.
    Unknown(&'static str),
}

/// An entry of a compact encoding, such as a listpack.
#[derive(Clone, Copy)]
enum Entry<'b> {
    Text(&'b [u8]),
    Number(IntText),
}

impl Entry<'_> {
    fn number(value: i64) -> Self {
        Entry::Number(IntText::signed(value))
    }

    fn as_bytes(&self) -> &[u8] {
        match self {
            Entry::Text(text) => text,
            Entry::Number(text) => text.as_bytes(),
        }
    }
}

/// Splits off the next `len` bytes.
fn split<'b>(bytes: &mut &'b [u8], len: usize) -> Result<&'b [u8], RdbError> {
    let (head, tail) = bytes.split_at_checked(len).ok_or(RdbError::Malformed)?;
    *bytes = tail;
    Ok(head)
}

/// Splits off the next `N` bytes.
fn array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], RdbError> {
    let (head, tail) = bytes.split_first_chunk().ok_or(RdbError::Malformed)?;
    *bytes = tail;
    Ok(*head)
}

/// Decodes a signed 24-bit little-endian integer.
fn i24([low, middle, high]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)
}
