//! BITFIELD and BITFIELD_RO.

use std::collections::BTreeMap;

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::layout::pool::CHUNK_BYTES;
use cairn_store::{Key, Value};

use super::{BITS_MAX, INVALID_OFFSET, parse_offset};
use crate::base::failure::{Failure, Outcome};
use crate::commands::strings::StoredString;
use crate::keyspace::{ReadContext, Touch, WriteContext};
use crate::values::bitfield::{Field, IntType, Overflow, WORD_BYTES, WordOverlay};
use crate::values::string;

/// One BITFIELD subcommand.
#[derive(Clone, Copy)]
pub(super) struct BitfieldOp {
    field: Field,
    action: Action,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

/// BITFIELD key [GET type offset | [OVERFLOW WRAP | SAT | FAIL] SET | INCRBY type offset value ...]
pub(crate) fn bitfield(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let operations = parse(argv)?;
    let key = cx.key(&argv[1]);
    let found = cx.find(&key, |record| {
        let old = StoredString::of(record)?;
        Ok((old, execute(record.value(), &operations, w)?))
    })?;
    let (old, done) = match found {
        Some(found) => found,
        None => (StoredString::default(), execute(Value::Inline(&[]), &operations, w)?),
    };
    // The string grows to cover every write, even one that failed on overflow.
    let len = required_len(&operations);
    if len > old.len || done.has_changed {
        write(cx, &key, old, len.max(old.len), done.words)?;
    } else if len > 0 && !old.is_raw {
        cx.make_raw(&key)?;
    }
    Ok(())
}

/// BITFIELD_RO key [GET type offset ...]
pub(crate) fn bitfield_ro(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let operations = parse(argv)?;
    if required_len(&operations) > 0 {
        return Err(Failure::reply("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let record = cx.find(&argv[1], Touch::Use)?;
    record.as_ref().map_or(Ok(()), string::require)?;
    let value = record.map_or(Value::Inline(&[]), |record| record.value());
    execute(value, &operations, w)?;
    Ok(())
}

pub(super) fn parse(argv: Argv<'_>) -> Outcome<Vec<BitfieldOp>> {
    let (mut args, mut operations) = (Args::new(argv, 2), Vec::new());
    let mut overflow = Overflow::default();
    while !args.is_empty() {
        if let Some(word) = args.keyword_with_value("OVERFLOW") {
            overflow = overflow_named(word)?;
            continue;
        }
        let left = args.left();
        let is_get = left > 2 && args.keyword("GET");
        let is_set = !is_get && left > 3 && args.keyword("SET");
        let is_known = is_get || is_set || left > 3 && args.keyword("INCRBY");
        if !is_known {
            return Err(WireError::Syntax.into());
        }
        let kind = IntType::parse(args.take()?).ok_or(Failure::reply(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
             but i64 is.",
        ))?;
        let field = Field { offset: parse_field_offset(args.take()?, kind)?, kind };
        if !is_get && field.end() > BITS_MAX {
            return Err(Failure::reply(INVALID_OFFSET));
        }
        let action = match is_set {
            _ if is_get => Action::Get,
            true => Action::Set(args.int()?, overflow),
            false => Action::Add(args.int()?, overflow),
        };
        operations.push(BitfieldOp { field, action });
    }
    Ok(operations)
}

fn overflow_named(word: &[u8]) -> Outcome<Overflow> {
    let all = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
    let found = all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    found.map(|(_, overflow)| overflow).ok_or(Failure::reply("ERR Invalid OVERFLOW type specified"))
}

/// Parses a field's bit offset. `#2` means twice the field's width.
fn parse_field_offset(text: &[u8], kind: IntType) -> Outcome<u64> {
    let Some(number) = text.strip_prefix(b"#") else { return parse_offset(text) };
    let first = parse_offset(number)? * u64::from(kind.bits);
    if first < BITS_MAX { Ok(first) } else { Err(Failure::reply(INVALID_OFFSET)) }
}

/// Returns the string length in bytes that the writes need, or 0 if there are only reads.
pub(super) fn required_len(operations: &[BitfieldOp]) -> u64 {
    let written = operations.iter().filter(|operation| !matches!(operation.action, Action::Get));
    written.map(|operation| operation.field.end().div_ceil(8)).max().unwrap_or(0)
}

/// The words that the operations modified, to be written back.
struct PendingWrites {
    words: BTreeMap<u64, u64>,
    has_changed: bool,
}

/// Executes the operations in order and writes the reply.
fn execute(
    value: Value<'_>,
    operations: &[BitfieldOp],
    w: &mut Writer<'_>,
) -> Outcome<PendingWrites> {
    let (mut canvas, mut has_changed) = (WordOverlay::new(value), false);
    w.array(operations.len());
    for &BitfieldOp { field, action } in operations {
        let old = canvas.get(field)?;
        let (exact, overflow) = match action {
            Action::Get => {
                w.int(old);
                continue;
            }
            Action::Set(value, overflow) => (field.kind.set_operand(value), overflow),
            Action::Add(by, overflow) => (i128::from(old) + i128::from(by), overflow),
        };
        let new = field.kind.fit(exact, overflow);
        canvas.set(field, new.unwrap_or(old))?;
        has_changed |= new.is_some_and(|new| new != old);
        match (new, action) {
            (None, _) => w.null(),
            (Some(_), Action::Set(..)) => w.int(old),
            (Some(new), _) => w.int(new),
        }
    }
    Ok(PendingWrites { words: canvas.into_words(), has_changed })
}

/// Writes `words` into the string, touching each chunk once. `len` is the resulting length in
/// bytes.
fn write(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    old: StoredString,
    len: u64,
    words: BTreeMap<u64, u64>,
) -> Outcome {
    cx.reserve(old.growth(key, len))?;
    let chunk = |number: u64| number * WORD_BYTES / CHUNK_BYTES as u64;
    let mut words = words.into_iter().peekable();
    cx.edit_string(key, |string| {
        while let Some((first, word)) = words.next() {
            let (start, mut bytes) = (first * WORD_BYTES, word.to_be_bytes().to_vec());
            while let Some((number, word)) =
                words.next_if(|(number, _)| chunk(*number) == chunk(first))
            {
                // Preserve the bytes between the two words.
                let at = (number * WORD_BYTES - start) as usize;
                if let Some(record) = string.record()? {
                    let between = start + bytes.len() as u64..start + at as u64;
                    record.value().read(between, |piece| bytes.extend_from_slice(piece))?;
                }
                bytes.resize(at, 0);
                bytes.extend_from_slice(&word.to_be_bytes());
            }
            bytes.truncate((len - start) as usize);
            string.write_at(start, &bytes)?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::Proto;

    use super::*;
    use crate::commands::test::TestEngine;

    const NO_TYPE: &str = "-ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                           supported but i64 is.";
    const OFFSET: &str = "-ERR bit offset is not an integer or out of range";

    #[test]
    fn fields_are_read_set_and_added_to() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("BITFIELD k", "*0"),
            ("BITFIELD k GET u8 0", "*1|:0"),
            ("EXISTS k", ":0"),
            ("BITFIELD k SET i8 0 -100 SET u8 8 200 GET i8 0 GET u8 #1", "*4|:0|:0|:-100|:200"),
            ("BITFIELD k INCRBY u8 8 100", "*1|:44"),
            (
                "BITFIELD k OVERFLOW SAT INCRBY i8 0 -100 OVERFLOW FAIL INCRBY i8 0 -1",
                "*2|:-128|$-1",
            ),
            ("BITFIELD_RO k GET i8 0 GET u16 0", "*2|:-128|:32812"),
            (
                "BITFIELD k SET i64 #1 -9223372036854775808 GET i64 64",
                "*2|:0|:-9223372036854775808",
            ),
            ("STRLEN k", ":16"),
            ("BITFIELD k SET u63 0 -1 GET u63 0", "*2|:4617878467915022336|:9223372036854775807"),
        ]);
        fixture.set_proto(Proto::Resp3);
        fixture.check(&[("BITFIELD k OVERFLOW FAIL INCRBY u63 0 1 SET u8 0 256", "*2|_|_")]);
    }

    #[test]
    fn failed_write_still_extends_the_string() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("BITFIELD k OVERFLOW FAIL SET u4 12 16 GET u8 1000", "*2|$-1|:0"),
            ("GET k", "$2|\0\0"),
            ("SET k a EX 10", "+OK"),
            ("BITFIELD k OVERFLOW FAIL SET u2 22 4", "*1|$-1"),
            ("GET k", "$3|a\0\0"),
            ("TTL k", ":10"),
            ("SET n 7", "+OK"),
            ("BITFIELD n GET u8 0", "*1|:55"),
            ("OBJECT ENCODING n", "$3|int"),
            ("BITFIELD n SET u8 0 55", "*1|:55"),
            ("OBJECT ENCODING n", "$3|raw"),
            ("BITFIELD n SET u8 0 55", "*1|:55"),
        ]);
        assert_eq!(fixture.effects.changed, 0);
    }

    #[test]
    fn invalid_arguments_change_nothing() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("BITFIELD k SET u8 0 1 GET u64 0", NO_TYPE),
            ("BITFIELD k SET i65 0 1", NO_TYPE),
            ("BITFIELD k GET u8 -1", OFFSET),
            ("BITFIELD k GET u8 #-1", OFFSET),
            ("BITFIELD k GET u8 4294967296", OFFSET),
            // This offset times the width is a multiple of 2^64.
            ("BITFIELD k SET i64 #288230376151711744 1", OFFSET),
            ("BITFIELD k GET i64 #67108864", OFFSET),
            ("BITFIELD k SET u8 4294967295 1", OFFSET),
            ("BITFIELD k GET u8 4294967295", "*1|:0"),
            ("BITFIELD k SET u8 0 x", "-ERR value is not an integer or out of range"),
            ("BITFIELD k OVERFLOW never SET u8 0 1", "-ERR Invalid OVERFLOW type specified"),
            ("BITFIELD k OVERFLOW", "-ERR syntax error"),
            ("BITFIELD k SET u8 0", "-ERR syntax error"),
            ("BITFIELD k GET u8", "-ERR syntax error"),
            ("BITFIELD_RO k SET u8 0 1", "-ERR BITFIELD_RO only supports the GET subcommand"),
            ("BITFIELD_RO k OVERFLOW FAIL GET u8 0", "*1|:0"),
            ("EXISTS k", ":0"),
            ("RPUSH l x", ":1"),
            (
                "BITFIELD l GET u8 0",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("BITFIELD_RO l", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn large_string_is_updated_by_chunk() {
        let mut fixture = TestEngine::new();
        let mut bytes: Vec<u8> = (0..100_000u32).map(|n| (n % 251) as u8).collect();
        fixture.run(&[b"SET", b"k", &bytes]);
        // The second field spans two chunks, and the last is past the end of the string.
        let places = [3, CHUNK_BYTES - 4, CHUNK_BYTES + 90, 2 * CHUNK_BYTES - 1, 99_999, 120_000];
        let mut command = "BITFIELD k".to_owned();
        for place in places {
            command += &format!(" SET i64 {} 72623859790382856", place * 8);
        }
        assert!(
            fixture
                .run(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>())
                .starts_with(b"*6")
        );
        bytes.resize(120_008, 0);
        for place in places {
            bytes[place..place + 8].copy_from_slice(&[1, 2, 3, 4, 5, 6, 7, 8]);
        }
        assert!(fixture.run(&[b"GET", b"k"]) == [&b"$120008\r\n"[..], &bytes, b"\r\n"].concat());
    }
}
