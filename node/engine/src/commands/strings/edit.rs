//! Changing a string in place.

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Encoding, Key, Meta, Record, Store, Type};

use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;
use crate::values::string;

/// APPEND key value
pub(crate) fn append(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, value) = (cx.key(&argv[1]), &argv[2]);
    let len = match stored(cx, &key)? {
        None => {
            cx.put_string(&key, value, string::encoding_of(value), None)?;
            value.len() as u64
        }
        Some(old) => {
            string::check_len(old.len, value.len())?;
            write_at(cx, &key, old, old.len, value)?
        }
    };
    w.int(len as i64);
    Ok(())
}

/// SETRANGE key offset value
pub(crate) fn setrange(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, value) = (cx.key(&argv[1]), &argv[3]);
    let offset = parse_i64(&argv[2]).ok_or(WireError::NotInteger)?;
    let offset = u64::try_from(offset).map_err(|_| WireError::OffsetOutOfRange)?;
    let old = stored(cx, &key)?.unwrap_or_default();
    if value.is_empty() {
        w.int(old.len as i64);
        return Ok(());
    }
    string::check_len(offset, value.len())?;
    let len = write_at(cx, &key, old, offset, value)?;
    w.int(len as i64);
    Ok(())
}

/// A string up to this length is copied on lookup and rewritten whole, which saves a second lookup.
const SMALL_BYTES: usize = 256;

/// A string's state before an edit. The default represents a missing key.
#[derive(Clone, Copy, Default)]
pub(in crate::commands) struct StoredString {
    pub(in crate::commands) len: u64,
    deadline_ms: Option<u64>,
    /// A copy of the value, if it is small.
    short: Option<[u8; SMALL_BYTES]>,
    /// Bytes of content, as the store counts them.
    bytes: u64,
    /// Whether the encoding is already `raw`, as it is after any edit.
    pub(in crate::commands) is_raw: bool,
}

impl StoredString {
    pub(in crate::commands) fn of(record: &Record<'_>) -> Outcome<StoredString> {
        string::require(record)?;
        let short = record.value().as_inline().filter(|value| value.len() <= SMALL_BYTES);
        Ok(StoredString {
            len: record.value().len(),
            deadline_ms: record.deadline_ms(),
            short: short.map(|value| {
                let mut copy = [0; SMALL_BYTES];
                copy[..value.len()].copy_from_slice(value);
                copy
            }),
            bytes: record.bytes(),
            is_raw: record.encoding() == Encoding::Raw,
        })
    }

    /// Returns the increase in accounted size if the string grows to `len` bytes.
    pub(in crate::commands) fn growth(self, key: &Key<'_>, len: u64) -> u64 {
        Store::cost(key.bytes.len(), len).saturating_sub(self.bytes)
    }
}

fn stored(cx: &mut WriteContext<'_>, key: &Key<'_>) -> Outcome<Option<StoredString>> {
    cx.find(key, StoredString::of)
}

/// Writes `value` at `offset`, creating the string if needed. Returns the new length.
pub(in crate::commands) fn write_at(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    old: StoredString,
    offset: u64,
    value: &[u8],
) -> Outcome<u64> {
    let end = offset + value.len() as u64;
    let len = old.len.max(end);
    cx.reserve(old.growth(key, len))?;
    if let Some(mut whole) = old.short.filter(|_| len <= SMALL_BYTES as u64) {
        whole[offset as usize..end as usize].copy_from_slice(value);
        let meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: old.deadline_ms };
        cx.put(key, meta, &whole[..len as usize])?;
        return Ok(len);
    }
    cx.edit_string(key, |string| string.write_at(offset, value))?;
    Ok(len)
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    const TOO_LONG: &str = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)";

    #[test]
    fn appends() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("APPEND k 12", ":2"),
            ("OBJECT ENCODING k", "$3|int"),
            ("APPEND k 3", ":3"),
            ("OBJECT ENCODING k", "$3|raw"),
            ("GET k", "$3|123"),
            ("SET t x EX 10", "+OK"),
            ("APPEND t y", ":2"),
            ("TTL t", ":10"),
        ]);
        fixture.advance_ms(10_000);
        fixture.check(&[
            ("APPEND t z", ":1"),
            ("TTL t", ":-1"),
            ("OBJECT ENCODING t", "$6|embstr"),
        ]);
        assert_eq!(fixture.run(&[b"APPEND", b"t", b""]), b":1\r\n");
        fixture.check(&[("OBJECT ENCODING t", "$3|raw")]);
        assert_eq!(fixture.run(&[b"APPEND", b"empty", b""]), b":0\r\n");
        fixture.check(&[("EXISTS empty", ":1"), ("OBJECT ENCODING empty", "$6|embstr")]);
    }

    #[test]
    fn a_value_grows_from_inline_to_chunks() {
        let mut fixture = TestEngine::new();
        let piece = [b'x'; 5000];
        let mut whole = Vec::new();
        for _ in 0..10 {
            fixture.run(&[b"APPEND", b"k", &piece]);
            whole.extend_from_slice(&piece);
        }
        fixture.check(&[("SETRANGE k 16380 0123456789", ":50000")]);
        whole[16380..16390].copy_from_slice(b"0123456789");
        let reply = fixture.run(&[b"GET", b"k"]);
        assert_eq!(reply, [&b"$50000\r\n"[..], &whole, b"\r\n"].concat());
    }

    #[test]
    fn writes_ranges() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SETRANGE k 3 abc", ":6"),
            ("GET k", "$6|\0\0\0abc"),
            ("OBJECT ENCODING k", "$3|raw"),
            ("SETRANGE k 0 xyz", ":6"),
            ("GET k", "$6|xyzabc"),
            ("SETRANGE k 8 !", ":9"),
            ("GET k", "$9|xyzabc\0\0!"),
            ("SET n 12345", "+OK"),
            ("SETRANGE n 1 x", ":5"),
            ("GET n", "$5|1x345"),
            ("OBJECT ENCODING n", "$3|raw"),
            ("SETRANGE k -1 x", "-ERR offset is out of range"),
            ("SETRANGE k x x", "-ERR value is not an integer or out of range"),
            ("SETRANGE k 536870912 x", TOO_LONG),
            ("SETRANGE k 9223372036854775807 x", TOO_LONG),
            ("SETRANGE new 536870912 x", TOO_LONG),
            ("EXISTS new", ":0"),
        ]);
        for (key, len) in [(&b"k"[..], &b":9\r\n"[..]), (b"absent", b":0\r\n")] {
            assert_eq!(fixture.run(&[b"SETRANGE", key, b"536870912", b""]), len);
        }
        fixture.check(&[("EXISTS absent", ":0")]);
    }

    #[test]
    fn the_longest_string_can_be_made_and_no_longer_one() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SETRANGE k 536870911 x", ":536870912"),
            ("APPEND k y", TOO_LONG),
            ("SETRANGE k 536870911 yz", TOO_LONG),
            ("GETRANGE k -2 -1", "$2|\0x"),
            ("SETRANGE k 0 y", ":536870912"),
            ("GETRANGE k 0 1", "$2|y\0"),
            ("DEL k", ":1"),
        ]);
    }

    #[test]
    fn a_full_store_keeps_what_it_has() {
        let oom = b"-OOM command not allowed when used memory > 'maxmemory'.\r\n";
        let mut fixture = TestEngine::full_at(256 * 1024);
        let value = vec![b'x'; 300 * 1024];
        fixture.check(&[("SET k abc", "+OK")]);
        assert_eq!(fixture.run(&[b"APPEND", b"k", &value]), oom);
        assert_eq!(fixture.run(&[b"SET", b"k", &value]), oom);
        assert_eq!(fixture.run(&[b"SET", b"k", &value, b"GET"]), oom);
        assert_eq!(fixture.run(&[b"SETRANGE", b"k", b"300000", b"x"]), oom);
        assert_eq!(fixture.run(&[b"SETRANGE", b"new", b"300000", b"x"]), oom);
        fixture.check(&[("GET k", "$3|abc"), ("EXISTS new", ":0"), ("DEL k", ":1")]);
    }

    #[test]
    fn edit_needs_free_space_only_for_growth() {
        let mut fixture = TestEngine::full_at(1024 * 1024);
        let value = vec![b'x'; 600 * 1024];
        fixture.run(&[b"SET", b"k", &value]);
        fixture.check(&[("APPEND k y", ":614401"), ("SETRANGE k 614400 z", ":614401")]);
        let reply = fixture.run(&[b"APPEND", b"k", &value]);
        assert!(reply.starts_with(b"-OOM"), "{}", reply.escape_ascii());
        fixture.check(&[("STRLEN k", ":614401")]);
    }
}
