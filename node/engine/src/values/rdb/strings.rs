//! Decoding of RDB lengths and strings.

use cairn_protocol::number::IntText;

use super::{RdbError, STRING_BYTES_MAX, Source, array, lzf};

/// A decoded length prefix.
enum Length {
    Plain(u64),
    /// An integer-encoded or compressed string follows.
    Special(u8),
}

fn length_or_special(source: &mut impl Source) -> Result<Length, RdbError> {
    let first = byte(source)?;
    let big_endian = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    Ok(match first >> 6 {
        0 => Length::Plain(first.into()),
        1 => Length::Plain(u64::from(first & 0x3f) << 8 | u64::from(byte(source)?)),
        2 if first == 0x80 => Length::Plain(big_endian(bytes(source, 4)?)),
        2 if first == 0x81 => Length::Plain(big_endian(bytes(source, 8)?)),
        2 => return Err(RdbError::Malformed),
        _ => Length::Special(first & 0x3f),
    })
}

/// Reads a length or count.
///
/// # Errors
/// [`RdbError::Malformed`] if the input is not a valid length.
pub fn read_length(source: &mut impl Source) -> Result<u64, RdbError> {
    match length_or_special(source)? {
        Length::Plain(length) => Ok(length),
        Length::Special(_) => Err(RdbError::Malformed),
    }
}

/// Reads a string. The result borrows from `source`, or from `scratch` if the string was compressed
/// or integer-encoded.
///
/// # Errors
/// [`RdbError::Malformed`] if the string is invalid or larger than 512 MiB.
pub fn read_string<'s>(
    source: &'s mut impl Source,
    scratch: &'s mut Vec<u8>,
) -> Result<&'s [u8], RdbError> {
    let number = match length_or_special(source)? {
        Length::Plain(len) if len <= STRING_BYTES_MAX => return bytes(source, len),
        Length::Special(0) => i64::from(byte(source)? as i8),
        Length::Special(1) => i64::from(i16::from_le_bytes(array(&mut bytes(source, 2)?)?)),
        Length::Special(2) => i64::from(i32::from_le_bytes(array(&mut bytes(source, 4)?)?)),
        Length::Special(3) => {
            let (packed, len) = (read_length(source)?, read_length(source)?);
            if packed.max(len) > STRING_BYTES_MAX {
                return Err(RdbError::Malformed);
            }
            lzf::decompress(bytes(source, packed)?, len, scratch)?;
            return Ok(scratch);
        }
        _ => return Err(RdbError::Malformed),
    };
    scratch.clear();
    scratch.extend_from_slice(IntText::signed(number).as_bytes());
    Ok(scratch)
}

pub(super) fn bytes(source: &mut impl Source, len: u64) -> Result<&[u8], RdbError> {
    source.take(len).ok_or(RdbError::Malformed)
}

pub(super) fn byte(source: &mut impl Source) -> Result<u8, RdbError> {
    Ok(bytes(source, 1)?[0])
}

/// Skips a string.
///
/// # Errors
/// See [`read_string`].
pub(super) fn skip_string(source: &mut impl Source) -> Result<(), RdbError> {
    let len = match length_or_special(source)? {
        Length::Plain(len) => len,
        Length::Special(width @ 0..=2) => 1 << width,
        Length::Special(3) => {
            let packed = read_length(source)?;
            read_length(source)?;
            packed
        }
        Length::Special(_) => return Err(RdbError::Malformed),
    };
    if len > STRING_BYTES_MAX {
        return Err(RdbError::Malformed);
    }
    bytes(source, len).map(drop)
}
