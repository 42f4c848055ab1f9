//! The forms in which values are written: a kind, and strings one after the other.
//!
//! - a string: itself, or [`integer`]
//! - a list, a set: how many elements, each a string
//! - a hash: how many fields, each a string with its value behind it
//! - a sorted set: how many members, each a string with its score behind it, a little-endian double
//! - a stream: as [`stream`](super::stream) says, which alone lies in pieces as Redis keeps them
//!
//! A string is its [`length`] and its bytes. Redis reads these forms whatever its own settings are, and
//! makes of them what it keeps.

use cairn_protocol::number::parse_i64;

/// The kind of a string.
pub const STRING: u8 = 0;
/// The kind of a list.
pub const LIST: u8 = 1;
/// The kind of a set.
pub const SET: u8 = 2;
/// The kind of a hash.
pub const HASH: u8 = 4;
/// The kind of a sorted set.
pub const ZSET: u8 = 5;
/// The kind of a stream, as Redis 7.0 has it.
pub const STREAM: u8 = 19;

/// A few bytes.
#[derive(Debug, Clone, Copy)]
pub struct Short {
    bytes: [u8; 9],
    len: u8,
}

impl Short {
    fn new(head: u8, rest: &[u8]) -> Short {
        let mut bytes = [head; 9];
        bytes[1..=rest.len()].copy_from_slice(rest);
        Short { bytes, len: 1 + rest.len() as u8 }
    }

    /// Them.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}

/// A length, or how many of something follow.
#[must_use]
pub fn length(len: u64) -> Short {
    match len {
        0..=0x3f => Short::new(len as u8, &[]),
        0x40..=0x3fff => Short::new(0x40 | (len >> 8) as u8, &[len as u8]),
        0x4000..=0xffff_ffff => Short::new(0x80, &(len as u32).to_be_bytes()),
        _ => Short::new(0x81, &len.to_be_bytes()),
    }
}

/// A whole string that is the text of a short integer.
#[must_use]
pub fn integer(text: &[u8]) -> Option<Short> {
    let value = parse_i64(text)?;
    if let Ok(value) = i8::try_from(value) {
        return Some(Short::new(0xc0, &value.to_le_bytes()));
    }
    if let Ok(value) = i16::try_from(value) {
        return Some(Short::new(0xc1, &value.to_le_bytes()));
    }
    let value = i32::try_from(value).ok()?;
    Some(Short::new(0xc2, &value.to_le_bytes()))
}

/// Appends a string.
pub fn push_string(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(length(text.len() as u64).as_bytes());
    out.extend_from_slice(text);
}
