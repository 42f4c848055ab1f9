//! The values of compact stream entries, in which an integer is stored as a number.
//!
//! | First byte | Value |
//! |---|---|
//! | 0 to 127 | that integer |
//! | 128 to 191 | a 14-bit integer, whose low byte follows |
//! | 192 to 246 | a string of 0 to 54 bytes, which follow |
//! | 247 | a string, after its length as a varint |
//! | 248 to 255 | a zigzag-encoded integer in the next 1 to 8 bytes, little-endian |

use std::borrow::Cow;

use cairn_protocol::number::{IntText, parse_i64};
use cairn_protocol::resp::Writer;

use super::varint::{push_string, take_string};

const MEDIUM_INTEGER: u8 = 128;
const SHORT_STRING: u8 = 192;
const LONG_STRING: u8 = 247;
const LARGE_INTEGER: u8 = 248;

/// A decoded field name or value.
pub(crate) enum Text<'e> {
    Stored(&'e [u8]),
    Integer(i64),
}

impl<'e> Text<'e> {
    pub(super) fn into_bytes(self) -> Cow<'e, [u8]> {
        match self {
            Text::Stored(bytes) => bytes.into(),
            Text::Integer(value) => IntText::signed(value).as_bytes().to_vec().into(),
        }
    }

    /// Writes a bulk string.
    #[inline(always)]
    pub(super) fn reply(self, w: &mut Writer<'_>) {
        match self {
            Text::Stored(bytes) => w.bulk(bytes),
            Text::Integer(value) => w.bulk_int(value),
        }
    }
}

#[inline]
pub(super) fn push(out: &mut Vec<u8>, value: &[u8]) {
    match parse_i64(value) {
        Some(small @ 0..128) => out.push(small as u8),
        Some(medium @ 0..16_384) => {
            out.extend_from_slice(&[MEDIUM_INTEGER | (medium >> 8) as u8, medium as u8]);
        }
        Some(large) => {
            let zigzag = (large << 1 ^ large >> 63) as u64;
            let len = 8 - zigzag.leading_zeros() as u8 / 8;
            out.push(LARGE_INTEGER + (len - 1));
            out.extend_from_slice(&zigzag.to_le_bytes()[..usize::from(len)]);
        }
        None if value.len() < usize::from(LONG_STRING - SHORT_STRING) => {
            out.push(SHORT_STRING + value.len() as u8);
            out.extend_from_slice(value);
        }
        None => {
            out.push(LONG_STRING);
            push_string(out, value);
        }
    }
}

#[inline(always)]
pub(super) fn take<'e>(bytes: &mut &'e [u8]) -> Option<Text<'e>> {
    let first = *bytes.split_off_first()?;
    let integer = match first {
        ..MEDIUM_INTEGER => i64::from(first),
        MEDIUM_INTEGER..SHORT_STRING => {
            i64::from(first - MEDIUM_INTEGER) << 8 | i64::from(*bytes.split_off_first()?)
        }
        SHORT_STRING..LONG_STRING => {
            return bytes.split_off(..usize::from(first - SHORT_STRING)).map(Text::Stored);
        }
        LONG_STRING => return take_string(bytes).map(Text::Stored),
        LARGE_INTEGER.. => {
            let stored = bytes.split_off(..usize::from(first - LARGE_INTEGER) + 1)?;
            let zigzag = stored.iter().rev().fold(0, |sum, &byte| sum << 8 | u64::from(byte));
            (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
        }
    };
    Some(Text::Integer(integer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_and_truncation_is_detected() {
        let (short, long) = ("x".repeat(54), "x".repeat(55));
        let (max, min) = (i64::MAX.to_string(), i64::MIN.to_string());
        let rows = [
            ("0", 1),
            ("127", 1),
            ("128", 2),
            ("16383", 2),
            ("16384", 3),
            ("-1", 2),
            (&max, 9),
            (&min, 9),
            ("9223372036854775808", 20),
            ("", 1),
            ("-0", 3),
            ("07", 3),
            (&short, 55),
            (&long, 57),
        ];
        for (value, len) in rows {
            let mut out = Vec::new();
            push(&mut out, value.as_bytes());
            assert_eq!(out.len(), len, "{value}");
            assert_eq!(take(&mut &out[..]).unwrap().into_bytes(), value.as_bytes());
            assert!(take(&mut &out[..len - 1]).is_none(), "{value}");
        }
    }
}
