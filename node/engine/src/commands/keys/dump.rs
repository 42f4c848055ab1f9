//! DUMP. The payload can be restored here or on Redis 7.0 and later. Hashes with field TTLs need
//! Redis 7.4, and [some streams](crate::rdb::Target), and those with producers or NACKed entries,
//! need 8.8.

use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::Outcome;
use crate::keyspace::{ReadContext, Touch};
use crate::values::rdb::{Crc64, payload};
use crate::values::rdb_value::RdbValue;
use crate::values::typed::RdbChunk;

/// Larger vector sets are dumped without a graph, because building it would block a transaction too
/// long.
const GRAPH_VECTORS_MAX: u64 = 10_000;

/// DUMP key
pub(crate) fn dump(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(record) = cx.find(&argv[1], Touch::Use)? else {
        w.null();
        return Ok(());
    };
    let value = RdbValue::of(&cx.view, &record)?;
    cx.check_element_budget(value.len())?;
    cx.check_copy_budget(record.bytes())?;
    let value = match value.vectors().filter(|set| set.len() <= GRAPH_VECTORS_MAX) {
        Some(set) => {
            cx.check_element_budget(
                set.len().pow(2) + (set.format.dimensions * set.format.input_dimensions) as u64,
            )?;
            value.with_graph()?
        }
        None => value.for_dump()?,
    };
    // First pass: compute the length for the bulk header.
    let mut bytes = 1;
    value.for_each_chunk(&mut |chunk| {
        bytes += match chunk {
            RdbChunk::Short(bytes) => bytes.len() as u64,
            RdbChunk::Long(value) => value.len(),
        };
        Ok(())
    })?;
    w.bulk_header(bytes as usize + payload::FOOTER_BYTES);
    let mut sum = Crc64::default();
    let mut put = |bytes: &[u8]| {
        sum.add(bytes);
        w.raw(bytes);
    };
    put(&[value.kind()]);
    value.for_each_chunk(&mut |chunk| match chunk {
        RdbChunk::Short(bytes) => {
            put(bytes);
            Ok(())
        }
        RdbChunk::Long(value) => value.read(0..value.len(), &mut put),
    })?;
    w.raw(&payload::footer(sum, value.version()));
    w.end_bulk();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    #[test]
    fn the_bytes_are_those_of_the_format() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET n 10", "+OK"),
            ("SET s abc", "+OK"),
            ("RPUSH l a 12", ":2"),
            ("ZADD z 1.5 m", ":1"),
            ("HSET h f v", ":1"),
            ("DUMP none", "$-1"),
        ]);
        let mut body = |key: &[u8]| {
            let reply = fixture.run(&[b"DUMP", key]);
            let start = reply.iter().position(|&byte| byte == b'\n').unwrap() + 1;
            reply[start..reply.len() - 10].to_vec()
        };
        // The example in Redis's documentation, with a newer RDB version.
        assert_eq!(body(b"n"), b"\x00\xc0\x0a\x0a\x00");
        assert_eq!(body(b"s"), b"\x00\x03abc\x0a\x00");
        assert_eq!(body(b"l"), b"\x01\x02\x01a\x0212\x0a\x00");
        assert_eq!(body(b"z"), b"\x05\x01\x01m\x00\x00\x00\x00\x00\x00\xf8\x3f\x0a\x00");
        assert_eq!(body(b"h"), b"\x04\x01\x01f\x01v\x0a\x00");
    }

    #[test]
    fn large_dumps_are_deferred() {
        let mut fixture = TestEngine::new();
        fixture.run(&[b"SET", b"s", &vec![b'v'; 300_000]]);
        fixture.run(&[b"RPUSH", b"l", &vec![b'v'; 300_000]]);
        fixture.run(&[b"RPUSH", b"short", &vec![b'v'; 3000]]);
        assert!(
            fixture.defers("DUMP s") && fixture.defers("DUMP l") && !fixture.defers("DUMP short")
        );
    }
}
