//! Redis's serialisation of values: what DUMP answers, and what stands behind each key of an RDB file.
//!
//! [`read_value`] hands a value on part by part. Nothing here makes room for what a payload only claims:
//! a length is believed once as many bytes have come. [`write`] has the forms that all versions since Redis
//! 4 read. A [`payload`] is a value with its footer. [`FileReader`] and [`FileWriter`] have what stands
//! around the values of an RDB file.
//!
//! ```text
//! payload: kind u8 | value | version u16 | CRC-64 u64 of all before it     little-endian
//! length:  00 + 6 bits | 01 + 14 bits | 0x80 + u32 | 0x81 + u64            big-endian
//! string:  length, bytes | 0xc0 i8 | 0xc1 i16 | 0xc2 i32                   little-endian
//!          | 0xc3, packed length, length, LZF
//! ```
//!
//! This room knows bytes alone: no keys, no store, no files. Sources: Redis's RDB format as its
//! documentation and the "RDB file format" pages describe it, the listpack specification, LibLZF.

mod cbor;
mod crc64;
pub(crate) mod entries;
pub mod fields;
mod file;
pub(crate) mod graph;
mod intset;
mod listpack;
mod lzf;
pub mod modules;
pub mod newer;
mod normalize;
pub mod payload;
mod read;
mod skip;
pub mod stream;
mod strings;
mod templates;
pub mod write;
mod ziplist;
mod zipmap;

#[cfg(test)]
pub(crate) mod tests;

pub use crc64::Crc64;
pub use file::{FileError, FileKey, FileReader, FileValue, FileWriter, Item, LIBRARY};
pub use read::{Each, Part, read_value};
pub use stream::{EntriesRead, EntryId, StreamPart};
use strings::skip_string;
pub use strings::{read_length, read_string};

use cairn_protocol::number::IntText;

/// No string is longer, packed or not.
const STRING_BYTES_MAX: u64 = 512 << 20;

/// The server that a value is written for. It matters only for a stream with a string of 16,378, 2,097,146 or
/// 268,435,450 bytes: servers disagree on its encoding, and crash on the one that is not theirs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Target {
    /// Redis since 8.8. Such a stream gets a kind that all other servers refuse.
    #[default]
    Redis,
    /// Valkey since 9.1.
    Valkey,
    /// Earlier versions of both, and the log.
    Older,
}

/// The bytes of a value that is being read.
///
/// Whoever reads a file must not make room for what is asked for before it has come: a length may claim
/// anything. An error of its own such a source keeps, and says that it has ended.
pub trait Source {
    /// The next `len` bytes, to be used before the next call; `None` when there are not so many.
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
pub enum Refused {
    /// It is not what its kind says, or ends too soon.
    Malformed,
    /// It is of a type that this build does not know; which.
    Unknown(&'static str),
}

/// An entry of a small collection that lies in one piece.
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

/// The next bytes of a piece.
fn split<'b>(bytes: &mut &'b [u8], len: usize) -> Result<&'b [u8], Refused> {
    let (head, tail) = bytes.split_at_checked(len).ok_or(Refused::Malformed)?;
    *bytes = tail;
    Ok(head)
}

/// The next bytes, as many as a number has.
fn array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Refused> {
    let (head, tail) = bytes.split_first_chunk().ok_or(Refused::Malformed)?;
    *bytes = tail;
    Ok(*head)
}

/// A little-endian integer of three bytes.
fn i24([low, middle, high]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)
}
