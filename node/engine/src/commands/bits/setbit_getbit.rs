//! SETBIT and GETBIT.

use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use super::parse_offset;
use crate::base::failure::{Failure, Outcome};
use crate::commands::strings::{StoredString, write_at};
use crate::keyspace::{ReadContext, Touch, WriteContext};
use crate::values::{bits, string};

/// SETBIT key offset value
pub(crate) fn setbit(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let offset = parse_offset(&argv[2])?;
    let is_set = match parse_i64(&argv[3]) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(Failure::reply("ERR bit is not an integer or out of range")),
    };
    let (key, at, mask) = (cx.key(&argv[1]), offset / 8, 0x80 >> (offset % 8));
    let found = cx
        .find(&key, |record| Ok((StoredString::of(record)?, bits::byte_at(record.value(), at)?)))?;
    let (old, byte) = found.unwrap_or_default();
    let new = if is_set { byte | mask } else { byte & !mask };
    if new != byte || at >= old.len {
        write_at(cx, &key, old, at, &[new])?;
    } else if !old.is_raw {
        cx.make_raw(&key)?;
    }
    w.int((byte & mask != 0).into());
    Ok(())
}

/// GETBIT key offset
pub(crate) fn getbit(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let offset = parse_offset(&argv[2])?;
    let is_set = match cx.find(&argv[1], Touch::Use)? {
        None => false,
        Some(record) => {
            string::require(&record)?;
            bits::bit_at(record.value(), offset)?
        }
    };
    w.int(is_set.into());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    const NO_OFFSET: &str = "-ERR bit offset is not an integer or out of range";
    const NO_BIT: &str = "-ERR bit is not an integer or out of range";

    #[test]
    fn single_bits() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("GETBIT k 100", ":0"),
            ("SETBIT k 7 1", ":0"),
            ("GET k", "$1|\x01"),
            ("SETBIT k 7 0", ":1"),
            ("SETBIT k 17 1", ":0"),
            ("GET k", "$3|\0\0@"),
            ("GETBIT k 17", ":1"),
            ("GETBIT k 16", ":0"),
            ("GETBIT k 4294967295", ":0"),
            ("OBJECT ENCODING k", "$3|raw"),
            ("SETBIT new 20 0", ":0"),
            ("STRLEN new", ":3"),
            ("RPUSH l x", ":1"),
            ("GETBIT l 0", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SETBIT l 0 1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
        for offset in ["-1", "x", "", "#1", "1.0", "4294967296", "9223372036854775808"] {
            for (command, more) in [("SETBIT", &[&b"1"[..]][..]), ("GETBIT", &[])] {
                let words = [&[command.as_bytes(), b"k", offset.as_bytes()], more].concat();
                assert_eq!(fixture.run(&words), format!("{NO_OFFSET}\r\n").as_bytes(), "{offset}");
            }
        }
        fixture.check(&[
            ("SETBIT k 1 2", NO_BIT),
            ("SETBIT k 1 -1", NO_BIT),
            ("SETBIT k 1 x", NO_BIT),
        ]);
    }

    #[test]
    fn edits_make_strings_raw_and_no_ops_are_not_counted() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k 1", "+OK"),
            ("SETBIT k 0 0", ":0"),
            ("OBJECT ENCODING k", "$3|raw"),
            ("SET k a EX 10", "+OK"),
            ("SETBIT k 1 1", ":1"),
            ("TTL k", ":10"),
        ]);
        fixture.check(&[("SETBIT k 1 1", ":1")]);
        assert_eq!(fixture.effects.changed, 0);
        fixture.check(&[("SETBIT k 1 0", ":1")]);
        assert_eq!(fixture.effects.changed, 1);
    }

    #[test]
    #[ignore = "slow"]
    fn the_last_bit_of_the_longest_string() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SETBIT k 4294967295 1", ":0"),
            ("STRLEN k", ":536870912"),
            ("GETBIT k 4294967295", ":1"),
            ("GETBIT k 4294967294", ":0"),
            ("SETBIT k 5 1", ":0"),
            ("GETBIT k 5", ":1"),
            ("BITCOUNT k -1 -1", ":1"),
            ("BITPOS k 1 1", ":4294967295"),
        ]);
    }

    #[test]
    fn full_store_rejects_growth() {
        let mut fixture = TestEngine::full_at(256 * 1024);
        let oom = "-OOM command not allowed when used memory > 'maxmemory'.";
        fixture.check(&[
            ("SETBIT k 1 1", ":0"),
            ("SETBIT k 9000000 1", oom),
            ("BITFIELD k SET u8 9000000 1", oom),
            ("BITFIELD k GET u8 0 SET u8 8 1", "*2|:64|:0"),
            ("STRLEN k", ":2"),
        ]);
    }
}
