//! JSON documents in CBOR (RFC 8949), as written by RedisJSON 8.8 and later.
//!
//! A homogeneous numeric array is a tag followed by a byte string of little-endian numbers (RFC
//! 8746). RedisJSON narrows the type automatically when that is lossless, so floats are converted
//! to their exact value rather than a shorter decimal.

use half::{bf16, f16};

use super::{RdbError, STRING_BYTES_MAX, array, split};
use crate::values::json::{DEPTH_MAX, Number, escape, print_number};

/// Maximum CBOR nesting depth. It exceeds the JSON depth limit, so that a document just over that
/// limit gets the JSON parser's error.
const NESTING_MAX: usize = 2 * DEPTH_MAX;

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;

/// RedisJSON's own tag for an array of bfloat16.
const BF16: u64 = 0x10000;

/// The header of a CBOR item.
struct Head {
    major: u8,
    /// The low five bits of its first byte.
    info: u8,
    /// A number, a length, a tag, or the bits of a float.
    argument: u64,
}

/// Converts a CBOR document, which must fill `bytes`, to JSON text.
pub(super) fn to_json(mut bytes: &[u8]) -> Result<Vec<u8>, RdbError> {
    let mut out = Vec::with_capacity(bytes.len());
    value(&mut bytes, 0, &mut out)?;
    if bytes.is_empty() { Ok(out) } else { Err(RdbError::Malformed) }
}

fn head(bytes: &mut &[u8]) -> Result<Head, RdbError> {
    let [first] = array(bytes)?;
    let (major, info) = (first >> 5, first & 31);
    let argument = match info {
        0..24 => info.into(),
        24..28 => {
            let wide = split(bytes, 1 << (info - 24))?;
            wide.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
        }
        // RedisJSON never writes indefinite lengths.
        _ => return Err(RdbError::Malformed),
    };
    Ok(Head { major, info, argument })
}

/// Reads a string's bytes, checking that its major type is `major`.
fn string<'b>(bytes: &mut &'b [u8], head: &Head, major: u8) -> Result<&'b [u8], RdbError> {
    let len = usize::try_from(head.argument).ok().filter(|_| head.major == major);
    split(bytes, len.ok_or(RdbError::Malformed)?)
}

fn text(bytes: &mut &[u8], head: &Head, out: &mut Vec<u8>) -> Result<(), RdbError> {
    out.push(b'"');
    escape(string(bytes, head, TEXT)?, out);
    out.push(b'"');
    Ok(())
}

/// Converts one value at nesting depth `depth` to JSON, appending it to `out`.
fn value(bytes: &mut &[u8], depth: usize, out: &mut Vec<u8>) -> Result<(), RdbError> {
    let first = head(bytes)?;
    let bits = first.argument;
    match (first.major, first.info) {
        (UNSIGNED, _) => print_number(Number::Unsigned(bits), out),
        (NEGATIVE, _) => {
            let magnitude = i64::try_from(bits).map_err(|_| RdbError::Malformed)?;
            print_number(Number::Signed(-1 - magnitude), out);
        }
        (TEXT, _) => text(bytes, &first, out)?,
        (major @ (ARRAY | MAP), _) if depth < NESTING_MAX => {
            out.push(if major == MAP { b'{' } else { b'[' });
            for at in 0..first.argument {
                separate(at > 0, out)?;
                if major == MAP {
                    let name = head(bytes)?;
                    text(bytes, &name, out)?;
                    out.push(b':');
                }
                value(bytes, depth + 1, out)?;
            }
            out.push(if major == MAP { b'}' } else { b']' });
        }
        (TAG, _) => typed_array(bytes, first.argument, out)?,
        (SIMPLE, 20) => out.extend_from_slice(b"false"),
        (SIMPLE, 21) => out.extend_from_slice(b"true"),
        (SIMPLE, 22) => out.extend_from_slice(b"null"),
        (SIMPLE, 25..28) => float(ieee(bits, 1 << (first.info - 24)), out),
        _ => return Err(RdbError::Malformed),
    }
    Ok(())
}

fn typed_array(bytes: &mut &[u8], tag: u64, out: &mut Vec<u8>) -> Result<(), RdbError> {
    let width = match tag {
        64 | 72 => 1,
        69 | 77 | 84 | BF16 => 2,
        70 | 78 | 85 => 4,
        71 | 79 | 86 => 8,
        _ => return Err(RdbError::Malformed),
    };
    let numbers = head(bytes)?;
    let numbers = string(bytes, &numbers, BYTES)?.chunks_exact(width);
    if !numbers.remainder().is_empty() {
        return Err(RdbError::Malformed);
    }
    out.push(b'[');
    for (at, number) in numbers.enumerate() {
        separate(at > 0, out)?;
        let bits = number.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let unused = 64 - 8 * width;
        match tag {
            64..72 => print_number(Number::Unsigned(bits), out),
            72..80 => print_number(Number::Signed((bits << unused) as i64 >> unused), out),
            BF16 => float(bf16::from_bits(bits as u16).to_f64(), out),
            _ => float(ieee(bits, width), out),
        }
    }
    out.push(b']');
    Ok(())
}

/// Writes a comma if needed. Fails if the text has outgrown the maximum payload size.
fn separate(is_later: bool, out: &mut Vec<u8>) -> Result<(), RdbError> {
    out.extend(is_later.then_some(b','));
    if out.len() as u64 <= STRING_BYTES_MAX { Ok(()) } else { Err(RdbError::Malformed) }
}

/// Interprets `bits` as an IEEE 754 float of `width` bytes.
fn ieee(bits: u64, width: usize) -> f64 {
    match width {
        2 => f16::from_bits(bits as u16).to_f64(),
        4 => f32::from_bits(bits as u32).into(),
        _ => f64::from_bits(bits),
    }
}

/// Appends a float. JSON has no non-finite numbers, so they become null, as in RedisJSON.
fn float(value: f64, out: &mut Vec<u8>) {
    match value.is_finite() {
        true => print_number(Number::Float(value), out),
        false => out.extend_from_slice(b"null"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;
    use crate::values::rdb::tests::mutated;

    /// The scalars and containers are from appendix A of RFC 8949.
    const DOCUMENTS: &[(&[u8], &str)] = &[
        (b"\x17", "23"),
        (b"\x19\x03\xe8", "1000"),
        (b"\x1b\xff\xff\xff\xff\xff\xff\xff\xff", "18446744073709551615"),
        (b"\x39\x03\xe7", "-1000"),
        (b"\x3b\x7f\xff\xff\xff\xff\xff\xff\xff", "-9223372036854775808"),
        (b"\xf9\x3c\x00", "1.0"),
        (b"\xf9\x00\x01", "5.960464477539063e-8"),
        (b"\xfa\x47\xc3\x50\x00", "100000.0"),
        (b"\xfb\x3f\xf1\x99\x99\x99\x99\x99\x9a", "1.1"),
        (b"\x84\xf4\xf5\xf6\xf9\x7c\x00", "[false,true,null,null]"),
        (b"\x62\x22\x5c", r#""\"\\""#),
        (b"\x62\xc3\xbc", "\"ü\""),
        (b"\xa2\x61\x61\x01\x61\x62\x82\x02\x03", r#"{"a":1,"b":[2,3]}"#),
        (b"\x82\xa0\x80", "[{},[]]"),
        (b"\xd8\x40\x42\x00\xff", "[0,255]"),
        (b"\xd8\x48\x42\x7f\x80", "[127,-128]"),
        (b"\xd8\x45\x42\x01\x80", "[32769]"),
        (b"\xd8\x4d\x42\x01\x80", "[-32767]"),
        (b"\xd8\x46\x44\xff\xff\xff\xff", "[4294967295]"),
        (b"\xd8\x4e\x44\xfe\xff\xff\xff", "[-2]"),
        (b"\xd8\x47\x48\0\0\0\0\0\0\0\x80", "[9223372036854775808]"),
        (b"\xd8\x4f\x48\0\0\0\0\0\0\0\x80", "[-9223372036854775808]"),
        (b"\xd8\x54\x44\xa5\x5c\x00\x38", "[297.25,0.5]"),
        (b"\xda\x00\x01\x00\x00\x42\xc0\x3f", "[1.5]"),
        (b"\xd8\x55\x44\xcd\xcc\xcc\x3d", "[0.10000000149011612]"),
        (b"\xd8\x56\x48\x9a\x99\x99\x99\x99\x99\xb9\x3f", "[0.1]"),
        (b"\xd8\x55\x40", "[]"),
    ];

    #[test]
    fn values_and_typed_arrays_become_text() {
        for (bytes, wanted) in DOCUMENTS {
            assert_eq!(to_json(bytes).as_deref(), Ok(wanted.as_bytes()), "{wanted}");
            assert!(to_json(&bytes[..bytes.len() - 1]).is_err(), "{wanted}");
        }
    }

    #[test]
    fn malformed_input_is_rejected_with_bounded_memory() {
        let deep = [0x81; 100_000];
        for bytes in [
            &b"\x01\x01"[..],
            b"\x41a",
            b"\xa1\x01\x01",
            b"\x9f\xff",
            b"\x3b\x80\0\0\0\0\0\0\0",
            b"\xd8\x41\x40",
            b"\xd8\x55\x43abc",
            b"\xd8\x40\x61a",
            b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\x7b\xff\xff\xff\xff\xff\xff\xff\xff",
            &deep,
        ] {
            assert_eq!(to_json(bytes), Err(RdbError::Malformed), "{}", bytes.escape_ascii());
        }
        for seed in 0..20_000 {
            let mut draws = SeededRng::new(seed);
            let (whole, _) = DOCUMENTS[draws.below(DOCUMENTS.len() as u64) as usize];
            let damaged = mutated(&mut draws, whole);
            let len = to_json(&damaged).map_or(0, |text| text.len());
            assert!(len <= 13 * damaged.len(), "seed {seed}");
        }
    }
}
