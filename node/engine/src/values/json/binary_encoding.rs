//! The binary encoding of JSON values. Each starts with a tag; numbers are little-endian.
//!
//! ```text
//! 0 null   1 false   2 true
//! 3 i8   4 i16   5 i32   6 i64   7 u64   8 f64     the number
//! 9, 10    string: bytes u8 or u32                  the escaped text, without quotes
//! 11, 12   array: bytes, count, both u8 or u32      the elements
//! 13, 14   object: bytes, count, both u8 or u32     a string and a value for each member
//! 16..     packed array: count u16                  untagged numbers; the tag gives their type
//! ```

use std::cmp::Ordering;

use cairn_store::{Result, StoreError};

use super::packed_arrays::PackedType;

pub(super) const NULL: u8 = 0;
pub(super) const FALSE: u8 = 1;
pub(super) const TRUE: u8 = 2;
const I8: u8 = 3;
const I16: u8 = 4;
const I32: u8 = 5;
const I64: u8 = 6;
const U64: u8 = 7;
const F64: u8 = 8;
const STRING: u8 = 9;
const LONG_STRING: u8 = 10;
const ARRAY: u8 = 11;
const LONG_ARRAY: u8 = 12;
const OBJECT: u8 = 13;
const LONG_OBJECT: u8 = 14;
const PACKED: u8 = 16;

/// Maximum size of a header.
pub(super) const HEADER_BYTES_MAX: usize = 9;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonType {
    Null,
    Boolean,
    Integer,
    Float,
    String,
    Array,
    Object,
}

/// A JSON number, which stays an integer or a float as it was written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Number {
    Signed(i64),
    /// Greater than `i64::MAX`.
    Unsigned(u64),
    /// A finite float.
    Float(f64),
}

impl Number {
    pub(crate) fn as_f64(self) -> f64 {
        match self {
            Number::Signed(value) => value as f64,
            Number::Unsigned(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    /// Compares two numbers, exactly if both are integers.
    pub(super) fn compare(self, other: Number) -> Option<Ordering> {
        let whole = |number| match number {
            Number::Signed(value) => Some(i128::from(value)),
            Number::Unsigned(value) => Some(i128::from(value)),
            Number::Float(_) => None,
        };
        match (whole(self), whole(other)) {
            (Some(one), Some(other)) => Some(one.cmp(&other)),
            _ => self.as_f64().partial_cmp(&other.as_f64()),
        }
    }
}

/// A value's decoded header. Null, booleans and numbers have no body.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Header {
    Null,
    Boolean(bool),
    Number(Number),
    String { bytes: u32 },
    Array { bytes: u32, count: u32 },
    Object { bytes: u32, count: u32 },
    Packed { pack: PackedType, count: u16 },
}

#[cold]
pub(super) fn corrupt_document() -> StoreError {
    StoreError::corrupt("a malformed JSON document", 0)
}

impl Header {
    /// Decodes a header, and returns it with its length. Returns `None` if it is truncated or
    /// invalid.
    #[inline(always)]
    pub(super) fn read(bytes: &[u8]) -> Option<(Header, usize)> {
        let (&tag, rest) = bytes.split_first()?;
        let short = |at: usize| rest.get(at).map(|byte| u32::from(*byte));
        let long = |at: usize| Some(u32::from_le_bytes(*rest.get(at..)?.first_chunk()?));
        let signed = |value: i64| Header::Number(Number::Signed(value));
        Some(match tag {
            NULL => (Header::Null, 1),
            FALSE | TRUE => (Header::Boolean(tag == TRUE), 1),
            I8 => (signed(i8::from_le_bytes(*rest.first_chunk()?).into()), 2),
            I16 => (signed(i16::from_le_bytes(*rest.first_chunk()?).into()), 3),
            I32 => (signed(i32::from_le_bytes(*rest.first_chunk()?).into()), 5),
            I64 => (signed(i64::from_le_bytes(*rest.first_chunk()?)), 9),
            U64 => (Header::Number(Number::Unsigned(u64::from_le_bytes(*rest.first_chunk()?))), 9),
            F64 => (Header::Number(Number::Float(f64::from_le_bytes(*rest.first_chunk()?))), 9),
            STRING => (Header::String { bytes: short(0)? }, 2),
            LONG_STRING => (Header::String { bytes: long(0)? }, 5),
            ARRAY => (Header::Array { bytes: short(0)?, count: short(1)? }, 3),
            LONG_ARRAY => (Header::Array { bytes: long(0)?, count: long(4)? }, 9),
            OBJECT => (Header::Object { bytes: short(0)?, count: short(1)? }, 3),
            LONG_OBJECT => (Header::Object { bytes: long(0)?, count: long(4)? }, 9),
            _ => {
                let pack = *PackedType::ALL.get(usize::from(tag.checked_sub(PACKED)?))?;
                (Header::Packed { pack, count: u16::from_le_bytes(*rest.first_chunk()?) }, 3)
            }
        })
    }

    /// Splits the first value off `bytes`, and returns its header and body.
    #[inline(always)]
    pub(super) fn split<'b>(bytes: &mut &'b [u8]) -> Result<(Header, &'b [u8])> {
        let (head, len) = Header::read(bytes).ok_or_else(corrupt_document)?;
        let (body, rest) =
            bytes[len..].split_at_checked(head.body_bytes()).ok_or_else(corrupt_document)?;
        *bytes = rest;
        Ok((head, body))
    }

    /// Returns the size of the body.
    #[inline(always)]
    pub(super) fn body_bytes(self) -> usize {
        match self {
            Header::Null | Header::Boolean(_) | Header::Number(_) => 0,
            Header::String { bytes }
            | Header::Array { bytes, .. }
            | Header::Object { bytes, .. } => bytes as usize,
            Header::Packed { pack, count } => pack.width() * usize::from(count),
        }
    }

    /// Appends the header in its shortest encoding.
    #[inline(always)]
    pub(super) fn write(self, out: &mut Vec<u8>) {
        match self {
            Header::Null => out.push(NULL),
            Header::Boolean(value) => out.push(if value { TRUE } else { FALSE }),
            Header::Number(Number::Signed(value)) => write_signed(value, out),
            Header::Number(Number::Unsigned(value)) => tagged(U64, value.to_le_bytes(), out),
            Header::Number(Number::Float(value)) => tagged(F64, value.to_le_bytes(), out),
            Header::String { bytes: bytes @ ..=255 } => tagged(STRING, [bytes as u8], out),
            Header::String { bytes } => tagged(LONG_STRING, bytes.to_le_bytes(), out),
            Header::Array { bytes, count } => write_container(ARRAY, bytes, count, out),
            Header::Object { bytes, count } => write_container(OBJECT, bytes, count, out),
            Header::Packed { pack, count } => tagged(PACKED + pack as u8, count.to_le_bytes(), out),
        }
    }
}

#[inline(always)]
fn tagged<const N: usize>(tag: u8, bytes: [u8; N], out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&bytes);
}

#[inline]
fn write_signed(value: i64, out: &mut Vec<u8>) {
    if let Ok(value) = i8::try_from(value) {
        tagged(I8, value.to_le_bytes(), out);
    } else if let Ok(value) = i16::try_from(value) {
        tagged(I16, value.to_le_bytes(), out);
    } else if let Ok(value) = i32::try_from(value) {
        tagged(I32, value.to_le_bytes(), out);
    } else {
        tagged(I64, value.to_le_bytes(), out);
    }
}

/// Appends an array or object header. Each element takes at least one byte, so the count fits the
/// same width as the length.
#[inline]
fn write_container(short_tag: u8, bytes: u32, count: u32, out: &mut Vec<u8>) {
    if bytes <= 255 {
        return tagged(short_tag, [bytes as u8, count as u8], out);
    }
    tagged(short_tag + 1, bytes.to_le_bytes(), out);
    out.extend_from_slice(&count.to_le_bytes());
}

/// Appends a string that is already escaped.
#[inline]
pub(super) fn write_string(printed: &[u8], out: &mut Vec<u8>) {
    Header::String { bytes: printed.len() as u32 }.write(out);
    out.extend_from_slice(printed);
}

/// Starts a value, leaving `reserved` bytes for its header. Returns its offset.
#[inline]
pub(super) fn begin(reserved: usize, out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(&[0; HEADER_BYTES_MAX][..reserved]);
    out.len() - reserved
}

/// Writes the header of a value started with [`begin`], moving the body if the reserved size
/// differs.
#[inline]
pub(super) fn end(start: usize, reserved: usize, head: Header, out: &mut Vec<u8>) {
    let end = out.len();
    head.write(out);
    let (mut bytes, len) = ([0; HEADER_BYTES_MAX], out.len() - end);
    bytes[..len].copy_from_slice(&out[end..]);
    if len != reserved {
        out.copy_within(start + reserved..end, start + len);
    }
    out.truncate(end + len - reserved);
    out[start..start + len].copy_from_slice(&bytes[..len]);
}
