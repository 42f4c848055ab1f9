//! BITCOUNT and BITPOS.

use std::ops::Range;

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{READ_BYTES_MAX, ReadContext, Touch};
use crate::values::{bits, string};

/// BITCOUNT key [start end [BYTE | BIT]]
pub(crate) fn bitcount(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    // Redis 8 validates the arguments before it looks at the key.
    let places = match argv.len() {
        2 => None,
        4 | 5 => Some((int(&argv[2])?, int(&argv[3])?, unit(argv.get(4))?)),
        _ => return Err(WireError::Syntax.into()),
    };
    let Some(record) = cx.find(&argv[1], Touch::Use)? else {
        w.int(0);
        return Ok(());
    };
    string::require(&record)?;
    let len = record.value().len();
    let range = match places {
        None => 0..len * 8,
        // Indexes are clamped to the start, so without this case "-1 -5" on a short string would
        // select its first byte. BITPOS does behave that way.
        Some((start, end, _)) if start < 0 && end < 0 && start > end => 0..0,
        Some((start, end, unit)) => bit_range(start, end, len, unit),
    };
    let bytes = bits::bytes_of(&range);
    cx.check_scan_budget(bytes.end - bytes.start)?;
    w.int(bits::count_ones(record.value(), &range)? as i64);
    Ok(())
}

/// BITPOS key bit [start [end [BYTE | BIT]]]
pub(crate) fn bitpos(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let ones = match int(&argv[2])? {
        0 => false,
        1 => true,
        _ => return Err(Failure::reply("ERR The bit argument must be 1 or 0.")),
    };
    let (start, end, unit) = match argv.len() {
        3 => (0, -1, BYTE_BITS),
        4 => (int(&argv[3])?, -1, BYTE_BITS),
        5 | 6 => {
            let (start, unit) = (int(&argv[3])?, unit(argv.get(5))?);
            (start, int(&argv[4])?, unit)
        }
        _ => return Err(WireError::Syntax.into()),
    };
    let Some(record) = cx.find(&argv[1], Touch::Use)? else {
        // A missing key is an infinite run of zeros.
        w.int(if ones { -1 } else { 0 });
        return Ok(());
    };
    string::require(&record)?;
    let (value, len) = (record.value(), record.value().len());
    let range = bit_range(start, end, len, unit);
    if range.is_empty() {
        w.int(-1);
        return Ok(());
    }
    // The bit is usually near the start, even in a large string.
    let near = range.start..range.end.min(range.start + READ_BYTES_MAX * 8);
    let mut found = bits::first_bit(value, &near, ones)?;
    if found.is_none() && near.end < range.end {
        cx.check_scan_budget(range.end / 8 - range.start / 8)?;
        found = bits::first_bit(value, &(near.end..range.end), ones)?;
    }
    // Without an explicit end, the string counts as zero-padded.
    let behind = (!ones && argv.len() < 5).then_some(range.end);
    w.int(found.or(behind).map_or(-1, |bit| bit as i64));
    Ok(())
}

fn int(text: &[u8]) -> Outcome<i64> {
    Ok(parse_i64(text).ok_or(WireError::NotInteger)?)
}

/// Bits per byte, the default index unit.
const BYTE_BITS: u64 = 8;

/// Parses BYTE or BIT into the number of bits per index.
fn unit(word: Option<&[u8]>) -> Outcome<u64> {
    match word {
        None => Ok(BYTE_BITS),
        Some(word) if word.eq_ignore_ascii_case(b"byte") => Ok(BYTE_BITS),
        Some(word) if word.eq_ignore_ascii_case(b"bit") => Ok(1),
        Some(_) => Err(WireError::Syntax.into()),
    }
}

/// Converts inclusive indexes to a bit range. Negative indexes count from the end.
fn bit_range(start: i64, end: i64, len_bytes: u64, unit: u64) -> Range<u64> {
    let len = len_bytes * (BYTE_BITS / unit);
    let from_start = |place: i64| match u64::try_from(place) {
        Ok(place) => place,
        Err(_) => len.saturating_sub(place.unsigned_abs()),
    };
    let end = from_start(end).saturating_add(1).min(len);
    from_start(start).min(end) * unit..end * unit
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    const SYNTAX: &str = "-ERR syntax error";
    const NOT_INTEGER: &str = "-ERR value is not an integer or out of range";

    #[test]
    fn counts() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("BITCOUNT k", ":0"),
            ("BITCOUNT k 0", SYNTAX),
            ("BITCOUNT k 0 x nonsense", NOT_INTEGER),
            ("SET k foobar", "+OK"),
            ("BITCOUNT k", ":26"),
            ("BITCOUNT k 0 0", ":4"),
            ("BITCOUNT k 1 1 BYTE", ":6"),
            ("BITCOUNT k 5 30 bit", ":17"),
            ("BITCOUNT k 5 5 BIT", ":1"),
            ("BITCOUNT k -2 -1", ":7"),
            ("BITCOUNT k -1 -2", ":0"),
            ("BITCOUNT k -100 -99", ":4"),
            ("BITCOUNT k -99 -100", ":0"),
            ("BITCOUNT k -99 -100 hello", SYNTAX),
            ("BITCOUNT k 6 9", ":0"),
            ("BITCOUNT k -9223372036854775808 9223372036854775807", ":26"),
            ("BITCOUNT k 0", SYNTAX),
            ("BITCOUNT k 0 1 hello", SYNTAX),
            ("BITCOUNT k 0 1 bit bit", SYNTAX),
            ("BITCOUNT k a b", NOT_INTEGER),
            ("RPUSH l x", ":1"),
            ("BITCOUNT l", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("BITCOUNT l a b", NOT_INTEGER),
        ]);
    }

    #[test]
    fn finds() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("BITPOS k 0", ":0"),
            ("BITPOS k 1 0 -1", ":-1"),
            ("BITPOS k 2", "-ERR The bit argument must be 1 or 0."),
            ("BITPOS k x", NOT_INTEGER),
            ("BITPOS k 1 x", NOT_INTEGER),
            ("BITPOS k 1 0 x nonsense", SYNTAX),
            ("SETRANGE k 2 x", ":3"),
            ("BITPOS k 1", ":17"),
            ("BITPOS k 1 2", ":17"),
            ("BITPOS k 1 0 1", ":-1"),
            ("BITPOS k 1 18 -1 BIT", ":18"),
            ("BITPOS k 0 18 19 BIT", ":-1"),
            ("BITPOS k 0 3", ":-1"),
            ("BITPOS k 0 2 1", ":-1"),
            ("BITPOS k 1 0 -1 nonsense", SYNTAX),
            ("BITPOS k 1 0 -1 BIT BIT", SYNTAX),
        ]);
        fixture.run(&[b"SET", b"k", b"\xff\xff\xff"]);
        fixture.check(&[
            ("BITPOS k 0", ":24"),
            ("BITPOS k 0 1", ":24"),
            ("BITPOS k 0 0 -1", ":-1"),
            ("BITPOS k 0 0 -1 BIT", ":-1"),
            ("BITPOS k 0 3", ":-1"),
        ]);
        fixture.run(&[b"SET", b"k", b""]);
        fixture.check(&[("BITPOS k 0", ":-1"), ("BITPOS k 1", ":-1"), ("BITCOUNT k", ":0")]);
    }

    #[test]
    fn large_scans_are_deferred() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SETRANGE k 999999 x", ":1000000")]);
        for (command, is_put_off) in [
            ("BITCOUNT k", true),
            ("BITCOUNT k 0 100000", false),
            ("BITCOUNT k 0 100000 BIT", false),
            ("BITPOS k 0", false),
            ("BITPOS k 1", true),
            ("BITPOS k 1 900000", false),
            ("GETBIT k 7999999", false),
            ("BITFIELD_RO k GET u8 7999992", false),
        ] {
            assert_eq!(fixture.defers(command), is_put_off, "{command}");
        }
        fixture.check(&[
            ("BITCOUNT k", ":4"),
            ("BITPOS k 1", ":7999993"),
            ("BITPOS k 1 900000", ":7999993"),
        ]);
    }
}
