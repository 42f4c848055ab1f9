//! BITOP.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Encoding, Store, Value};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{WRITE_CHUNK_BYTES, WriteContext};
use crate::values::bits::BitOp;
use crate::values::string;

/// BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key ...]
pub(crate) fn bitop(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let op = BitOp::named(&argv[1]).ok_or(WireError::Syntax)?;
    if op == BitOp::Not && argv.len() != 4 {
        return Err(Failure::reply("ERR BITOP NOT must be called with a single source key."));
    }
    if matches!(op, BitOp::Diff | BitOp::Diff1 | BitOp::AndOr) && argv.len() < 5 {
        let name = String::from_utf8_lossy(&argv[1]).to_ascii_uppercase();
        let text = format!("ERR BITOP {name} must be called with at least two source keys.");
        return Err(WireError::Custom(text).into());
    }
    let (target, mut len) = (cx.key(&argv[2]), 0);
    for name in argv.iter().skip(3) {
        let key = cx.key(name);
        let found = cx.read(&key, |record| {
            string::require(record)?;
            Ok(record.value().len())
        })?;
        len = len.max(found.unwrap_or(0));
    }
    if len == 0 {
        cx.remove(&target)?;
    } else if len <= WRITE_CHUNK_BYTES {
        let result = op.result(&sources(cx, argv)?, 0..len)?;
        cx.put_string(&target, &result, Encoding::Raw, None)?;
    } else {
        cx.reserve(Store::cost(target.bytes.len(), len))?;
        cx.put_chunked(&target, len, |cx, chunk| Ok(op.result(&sources(cx, argv)?, chunk)?))?;
    }
    w.int(len as i64);
    Ok(())
}

/// Returns the source keys' values. The caller has already looked up the keys.
fn sources<'a>(cx: &'a WriteContext<'_>, argv: Argv<'_>) -> Outcome<Vec<Value<'a>>> {
    let view = cx.store.view();
    let value = |name| {
        let record = view.get(cx.db, &cx.key(name))?;
        Ok(record.map_or(Value::Inline(&[]), |record| record.value()))
    };
    argv.iter().skip(3).map(value).collect()
}

#[cfg(test)]
mod tests {
    use cairn_store::Db;

    use super::*;
    use crate::commands::test::TestEngine;

    #[test]
    fn combines() {
        let mut fixture = TestEngine::new();
        fixture.run(&[b"SET", b"a", b"\xff\x0f\xaa"]);
        fixture.run(&[b"SET", b"b", b"\x0f\xff", b"EX", b"10"]);
        for (command, wanted) in [
            ("BITOP AND d a b", &b"\x0f\x0f\0"[..]),
            ("BITOP or d a b none", b"\xff\xff\xaa"),
            ("BITOP XOR d a b", b"\xf0\xf0\xaa"),
            ("BITOP AND d a b none", b"\0\0\0"),
            ("BITOP NOT d a", b"\0\xf0\x55"),
            ("BITOP AND d a", b"\xff\x0f\xaa"),
            ("BITOP XOR d a a", b"\0\0\0"),
            ("BITOP DIFF d a b", b"\xf0\0\xaa"),
            ("BITOP diff1 d a b", b"\0\xf0\0"),
            ("BITOP DIFF1 d none a b", b"\xff\xff\xaa"),
            ("BITOP ANDOR d a b none", b"\x0f\x0f\0"),
            ("BITOP ONE d a b", b"\xf0\xf0\xaa"),
            ("BITOP ONE d a a a", b"\0\0\0"),
            ("BITOP ONE d a", b"\xff\x0f\xaa"),
        ] {
            fixture.check(&[(command, ":3")]);
            assert_eq!(
                fixture.run(&[b"GET", b"d"]),
                [b"$3\r\n", wanted, b"\r\n"].concat(),
                "{command}"
            );
        }
        fixture.check(&[
            ("OBJECT ENCODING d", "$3|raw"),
            ("BITOP OR b b a", ":3"),
            ("TTL b", ":-1"),
            ("BITOP NOT d none", ":0"),
            ("EXISTS d", ":0"),
            ("BITOP NOT d a b", "-ERR BITOP NOT must be called with a single source key."),
            ("BITOP NAND d a b", "-ERR syntax error"),
            ("BITOP DIFF d none none", ":0"),
            ("BITOP diff d a", "-ERR BITOP DIFF must be called with at least two source keys."),
            ("BITOP DIFF1 d a", "-ERR BITOP DIFF1 must be called with at least two source keys."),
            ("BITOP ANDOR d a", "-ERR BITOP ANDOR must be called with at least two source keys."),
            ("RPUSH l x", ":1"),
            (
                "BITOP OR d a l",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("EXISTS d", ":0"),
            ("BITOP OR l a", ":3"),
            ("TYPE l", "+string"),
        ]);
    }

    #[test]
    fn large_results_are_built_in_chunks() {
        let mut fixture = TestEngine::new();
        let len = 2 * WRITE_CHUNK_BYTES as usize + 1000;
        let a: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
        let b: Vec<u8> = (0..len / 2).map(|n| (n % 241) as u8).collect();
        fixture.run(&[b"SET", b"a", &a]);
        fixture.run(&[b"SET", b"b", &b, b"EX", b"10"]);
        let both = |n: usize| b.get(n).copied().unwrap_or(0);
        let xor: Vec<u8> = (0..len).map(|n| a[n] ^ both(n)).collect();
        let and: Vec<u8> = (0..len).map(|n| xor[n] & both(n)).collect();
        // The destination is also a source.
        for (command, wanted) in
            [("BITOP XOR a a b", xor.clone()), ("BITOP AND b a b", and.clone())]
        {
            fixture.check(&[(command, &format!(":{len}"))]);
            let target = &command.as_bytes()[command.len() - 5..command.len() - 4];
            let reply = fixture.run(&[b"GET", if command.contains("XOR") { b"a" } else { target }]);
            assert!(reply == [format!("${len}\r\n").as_bytes(), &wanted, b"\r\n"].concat());
        }
        fixture.check(&[("TTL b", ":-1"), ("DBSIZE", ":2"), ("OBJECT ENCODING b", "$3|raw")]);
        let diff: Vec<u8> = (0..len).map(|n| xor[n] & !and.get(n).copied().unwrap_or(0)).collect();
        fixture.check(&[("BITOP DIFF d a b", &format!(":{len}"))]);
        let reply = fixture.run(&[b"GET", b"d"]);
        assert!(reply == [format!("${len}\r\n").as_bytes(), &diff, b"\r\n"].concat());
        assert_eq!(fixture.engine.store().len(Db::STAGE), 0);
    }
}
