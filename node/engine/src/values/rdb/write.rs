//! RDB encoding of values: a type byte followed by a sequence of strings.
//!
//! - string: the string, or an [`integer`]
//! - list, set: a count, then each element
//! - hash: a count, then each field and its value
//! - sorted set: a count, then each member and its score as a little-endian double
//! - stream: see [`stream`](super::stream); the only type written as listpacks
//!
//! A string is its [`length`] followed by its bytes. Redis loads these formats regardless of its
//! configuration and converts them to its own encodings.

use cairn_protocol::number::parse_i64;

/// RDB type of a string.
pub const STRING: u8 = 0;
/// RDB type of a list.
pub const LIST: u8 = 1;
/// RDB type of a set.
pub const SET: u8 = 2;
/// RDB type of a hash.
pub const HASH: u8 = 4;
/// RDB type of a sorted set.
pub const ZSET: u8 = 5;
/// RDB type of a stream in Redis 7.0.
pub const STREAM: u8 = 19;

/// An encoded length or integer of up to 9 bytes.
#[derive(Debug, Clone, Copy)]
pub struct EncodedInt {
    bytes: [u8; 9],
    len: u8,
}

impl EncodedInt {
    fn new(head: u8, rest: &[u8]) -> EncodedInt {
        let mut bytes = [head; 9];
        bytes[1..=rest.len()].copy_from_slice(rest);
        EncodedInt { bytes, len: 1 + rest.len() as u8 }
    }

    /// Returns the encoded bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}

/// Encodes a length or count.
#[must_use]
pub fn length(len: u64) -> EncodedInt {
    match len {
        0..=0x3f => EncodedInt::new(len as u8, &[]),
        0x40..=0x3fff => EncodedInt::new(0x40 | (len >> 8) as u8, &[len as u8]),
        0x4000..=0xffff_ffff => EncodedInt::new(0x80, &(len as u32).to_be_bytes()),
        _ => EncodedInt::new(0x81, &len.to_be_bytes()),
    }
}

/// Returns the integer encoding of `text`, if it is an integer that fits in 32 bits.
#[must_use]
pub fn integer(text: &[u8]) -> Option<EncodedInt> {
    let value = parse_i64(text)?;
    if let Ok(value) = i8::try_from(value) {
        return Some(EncodedInt::new(0xc0, &value.to_le_bytes()));
    }
    if let Ok(value) = i16::try_from(value) {
        return Some(EncodedInt::new(0xc1, &value.to_le_bytes()));
    }
    let value = i32::try_from(value).ok()?;
    Some(EncodedInt::new(0xc2, &value.to_le_bytes()))
}

/// Appends a string.
pub fn push_string(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(length(text.len() as u64).as_bytes());
    out.extend_from_slice(text);
}
