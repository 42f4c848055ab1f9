//! Writes conditional on the current value: DELEX, DELIFEQ, and the conditions of SET.

use cairn_protocol::WireError;
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::compat::newer_syntax::COMPARISONS;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Key, Type, Value};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::values::{digest, string};

/// Chunk size for comparing large values.
const COMPARE_CHUNK_BYTES: u64 = 256 << 10;

/// IFEQ, IFNE, IFDEQ or IFDNE with its argument.
pub(super) struct Comparison<'a> {
    word: &'static str,
    argument: &'a [u8],
    /// The argument's index, needed if it was staged.
    position: usize,
}

impl<'a> Comparison<'a> {
    /// Parses a comparison if one is next.
    pub(super) fn take(args: &mut Args<'a>) -> Option<Comparison<'a>> {
        COMPARISONS.into_iter().find_map(|word| {
            let argument = args.keyword_with_value(word)?;
            Some(Comparison { word, argument, position: args.position() - 1 })
        })
    }

    /// Whether both comparisons use the same keyword, ignoring their arguments.
    pub(super) fn is_like(&self, other: &Comparison<'_>) -> bool {
        self.word == other.word
    }

    /// Returns whether this tests for equality.
    fn is_equality(&self) -> bool {
        matches!(self.word, "IFEQ" | "IFDEQ")
    }

    /// Evaluates the condition. A missing key is unequal to every value.
    pub(super) fn holds(&self, cx: &mut WriteContext<'_>, key: &Key<'_>) -> Outcome<bool> {
        let is_staged = cx.staged.is_some_and(|op| op.staged(self.position).is_some());
        let is_same = cx.find_in(cx.db, key, |view, record| {
            string::require(record)?;
            if matches!(self.word, "IFDEQ" | "IFDNE") {
                if self.argument.len() != digest::DIGITS {
                    return Err(Failure::reply("ERR must be exactly 16 hexadecimal characters"));
                }
                let digest = digest::of(record.value())?;
                return Ok(self.argument.eq_ignore_ascii_case(digest.as_bytes()));
            }
            if !is_staged {
                return Ok(is_same(record.value(), Value::Inline(self.argument))?);
            }
            match view.get(Db::STAGE, &view.key(self.argument))? {
                Some(stage) => Ok(is_same(record.value(), stage.value())?),
                None => Err(crate::keyspace::staged_arguments::missing()),
            }
        })?;
        Ok(is_same.unwrap_or(false) == self.is_equality())
    }
}

/// Whether two strings are the same.
fn is_same(a: Value<'_>, b: Value<'_>) -> cairn_store::Result<bool> {
    if a.len() != b.len() {
        return Ok(false);
    }
    if let (Some(a), Some(b)) = (a.as_inline(), b.as_inline()) {
        return Ok(a == b);
    }
    let (mut at, mut chunks) = (0, [Vec::new(), Vec::new()]);
    while at < a.len() {
        let end = a.len().min(at + COMPARE_CHUNK_BYTES);
        for (value, chunk) in [a, b].iter().zip(&mut chunks) {
            chunk.clear();
            value.read(at..end, |part| chunk.extend_from_slice(part))?;
        }
        if chunks[0] != chunks[1] {
            return Ok(false);
        }
        at = end;
    }
    Ok(true)
}

/// DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
pub(crate) fn delex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    let should_delete = match argv.len() {
        2 => cx.exists(&key)?,
        4 => match cx.read(&key, |record| Ok(record.ty()))? {
            None => false,
            Some(Type::String) => {
                let comparison = Comparison::take(&mut Args::new(argv, 2));
                let comparison = comparison.ok_or(Failure::reply(
                    "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
                ))?;
                comparison.holds(cx, &key)?
            }
            Some(_) => {
                return Err(Failure::reply(
                    "ERR Key should be of string type if conditions are specified",
                ));
            }
        },
        _ => return Err(WireError::WrongArity(CommandId::DelEx.spec().name).into()),
    };
    w.int((should_delete && cx.remove(&key)?).into());
    Ok(())
}

/// DELIFEQ key value
pub(crate) fn delifeq(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    let should_delete = cx.find(&key, |record| {
        string::require(record)?;
        Ok(is_same(record.value(), Value::Inline(&argv[2]))?)
    })?;
    w.int((should_delete == Some(true) && cx.remove(&key)?).into());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    const DIGEST: &str = "-ERR must be exactly 16 hexadecimal characters";

    #[test]
    fn set_compares_the_current_value() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET s hello", "+OK"),
            ("SET s new IFEQ x", "$-1"),
            ("SET s new IFEQ hello", "+OK"),
            ("SET s new2 ifeq new GET", "$3|new"),
            ("SET s new3 IFEQ new GET", "$4|new2"),
            ("SET s new3 IFNE new GET", "$4|new2"),
            ("SET s new4 IFNE new3", "$-1"),
            ("GET s", "$4|new3"),
            ("SET none a IFEQ b", "$-1"),
            ("SET none a IFDEQ b", "$-1"),
            ("EXISTS none", ":0"),
            ("SET none a IFNE b", "+OK"),
            ("SET none2 a IFDNE b GET", "$-1"),
            ("GET none2", "$1|a"),
            ("SET s hello", "+OK"),
            ("SET s more IFDEQ 9555E8555c62dcfd EX 100 GET", "$5|hello"),
            ("SET s most IFEQ more KEEPTTL", "+OK"),
            ("TTL s", ":100"),
            ("SET s x IFDNE zzzzzzzzzzzzzzzz", "+OK"),
            ("SET s 5 IFEQ x", "+OK"),
            ("SET s 6 IFEQ 05", "$-1"),
            ("SET s 6 IFEQ 5", "+OK"),
            ("OBJECT ENCODING s", "$3|int"),
        ]);
    }

    #[test]
    fn conditions_of_set_go_together_as_in_redis() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET s v", "+OK"),
            // A trailing NX or XX applies too.
            ("SET s a IFEQ v NX", "$-1"),
            ("SET s a IFNE v XX", "$-1"),
            ("SET s a IFEQ v XX", "+OK"),
            ("SET new a IFNE v NX", "+OK"),
            // If a condition is repeated, the last one wins.
            ("SET s b IFEQ x IFEQ a", "+OK"),
            ("SET s c IFEQ b IFEQ a", "$-1"),
            ("SET s a NX IFEQ v", "-ERR syntax error"),
            ("SET s a XX IFEQ v", "-ERR syntax error"),
            ("SET s a IFEQ v IFNE w", "-ERR syntax error"),
            ("SET s a IFEQ", "-ERR syntax error"),
            ("SET s a IFDEQ x EX 0", "-ERR invalid expire time in 'set' command"),
            ("SET s a IFDEQ x", DIGEST),
            ("SET s a IFDNE 0123456789abcde GET", DIGEST),
            ("SET s a IFDEQ x NX", "$-1"),
            ("RPUSH l a", ":1"),
            ("SET l a IFEQ a", WRONG),
            ("SET l a IFDNE x", WRONG),
            ("SET l a IFEQ a NX", "$-1"),
            ("GET s", "$1|b"),
        ]);
    }

    #[test]
    fn keys_are_deleted_if_they_hold_a_value() {
        let mut fixture = TestEngine::new();
        let arity = "-ERR wrong number of arguments for 'delex' command";
        let condition = "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
        let string = "-ERR Key should be of string type if conditions are specified";
        fixture.check(&[
            ("DELEX none", ":0"),
            ("DELEX none FOO bar", ":0"),
            ("DELEX none IFNE a", ":0"),
            ("DELEX none FOO", arity),
            ("RPUSH l a", ":1"),
            ("DELEX l FOO a", string),
            ("DELEX l", ":1"),
            ("SET s hello", "+OK"),
            ("DELEX s IFEQ", arity),
            ("DELEX s IFEQ a IFEQ", arity),
            ("DELEX s FOO a", condition),
            ("DELEX s IFDEQ xyz", DIGEST),
            ("DELEX s IFEQ x", ":0"),
            ("DELEX s IFNE hello", ":0"),
            ("DELEX s IFDNE 9555e8555c62dcfd", ":0"),
            ("DELEX s ifdeq 9555e8555c62dcfd", ":1"),
            ("EXISTS s", ":0"),
            ("SET s hello PX 5", "+OK"),
            ("DELIFEQ s hell", ":0"),
            ("DELIFEQ s hello", ":1"),
            ("DELIFEQ s hello", ":0"),
            ("RPUSH l a", ":1"),
            ("DELIFEQ l a", WRONG),
            ("SET s hello PX 5", "+OK"),
        ]);
        fixture.advance_ms(5);
        fixture.check(&[("DELEX s IFEQ hello", ":0"), ("DELIFEQ s hello", ":0"), ("DBSIZE", ":1")]);
    }

    #[test]
    fn large_values_are_compared_and_digested_in_place() {
        let mut fixture = TestEngine::new();
        let (long, mut other) = (vec![b'a'; 2_000_000], vec![b'a'; 2_000_000]);
        other[1_999_999] = b'b';
        fixture.run(&[b"SET", b"s", &long]);
        assert_eq!(fixture.run(&[b"DIGEST", b"s"]), b"$16\r\n293afa13cbf0d7d6\r\n");
        assert_eq!(fixture.run(&[b"DELIFEQ", b"s", &other]), b":0\r\n");
        // Large arguments are staged before their command.
        fixture.stage(7, &other);
        let set: &[&[u8]] = &[b"SET", b"s", b"v", b"IFEQ", &other];
        assert_eq!(fixture.run_staged(set, &[(4, 7)]), b"$-1\r\n");
        fixture.stage(8, &long);
        fixture.stage(9, &other);
        let set: &[&[u8]] = &[b"SET", b"s", &other, b"IFEQ", &long];
        assert_eq!(fixture.run_staged(set, &[(2, 9), (4, 8)]), b"+OK\r\n");
        fixture.stage(10, &other);
        let delete: &[&[u8]] = &[b"DELEX", b"s", b"IFEQ", &other];
        assert_eq!(fixture.run_staged(delete, &[(3, 10)]), b":1\r\n");
        assert_eq!(fixture.engine.store().len(cairn_store::Db::STAGE), 0);
    }
}
