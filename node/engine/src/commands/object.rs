//! Key introspection: OBJECT and MEMORY USAGE.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Encoding;

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{ReadContext, Touch};
use crate::observe::recency::{RecencyPolicy, db_scoped_hash};
use crate::values::string;

/// Redis shares one object for each integer below this, which shows in its reference count.
const SHARED_INTEGERS: i64 = 10_000;
const SHARED_REFERENCES: i64 = i32::MAX as i64;

/// OBJECT ENCODING key
pub(super) fn encoding(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    match cx.find(&argv[2], Touch::Peek)? {
        Some(record) => w.bulk(record.encoding().name().as_bytes()),
        None => w.null(),
    }
    Ok(())
}

/// OBJECT REFCOUNT key: emulates Redis's counts, which clients expect
pub(super) fn refcount(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(record) = cx.find(&argv[2], Touch::Peek)? else {
        w.null();
        return Ok(());
    };
    let shared = record.encoding() == Encoding::Int
        && (0..SHARED_INTEGERS).contains(&string::integer(&record)?);
    w.int(if shared { SHARED_REFERENCES } else { 1 });
    Ok(())
}

/// OBJECT IDLETIME key
pub(super) fn idletime(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if cx.find(&argv[2], Touch::Peek)?.is_none() {
        w.null();
        return Ok(());
    }
    if cx.recency.policy() == RecencyPolicy::Frequency {
        return Err(Failure::reply(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that \
             when switching between policies at runtime LRU and LFU data will take some time to \
             adjust.",
        ));
    }
    let hash = db_scoped_hash(cx.db, cx.view.key(&argv[2]).hash);
    w.int(cx.recency.idle_seconds(hash, cx.now_ms) as i64);
    Ok(())
}

/// OBJECT FREQ key
pub(super) fn freq(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if cx.find(&argv[2], Touch::Peek)?.is_none() {
        w.null();
        return Ok(());
    }
    if cx.recency.policy() != RecencyPolicy::Frequency {
        return Err(Failure::reply(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        ));
    }
    let hash = db_scoped_hash(cx.db, cx.view.key(&argv[2]).hash);
    w.int(cx.recency.frequency(hash, cx.now_ms).into());
    Ok(())
}

/// MEMORY USAGE key [SAMPLES count]
///
/// Reports the exact size in the pool, in bytes, without sampling.
pub(super) fn memory_usage(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let mut args = Args::new(argv, 3);
    while !args.is_empty() {
        if args.left() < 2 || !args.keyword("SAMPLES") || args.int()? < 0 {
            return Err(WireError::Syntax.into());
        }
    }
    match cx.find(&argv[2], Touch::Peek)? {
        Some(record) => w.int(record.bytes() as i64),
        None => w.null(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test::TestEngine;

    #[test]
    fn reports_encodings_and_references() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("OBJECT ENCODING k", "$-1"),
            ("OBJECT REFCOUNT k", "$-1"),
            ("SET k 9999", "+OK"),
            ("OBJECT ENCODING k", "$3|int"),
            ("OBJECT REFCOUNT k", ":2147483647"),
            ("SET k 10000", "+OK"),
            ("OBJECT REFCOUNT k", ":1"),
            ("SET k -1", "+OK"),
            ("OBJECT REFCOUNT k", ":1"),
            ("SET k text", "+OK"),
            ("OBJECT ENCODING k", "$6|embstr"),
            ("OBJECT REFCOUNT k", ":1"),
        ]);
    }

    #[test]
    fn introspection_does_not_reset_idle_time() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET k v", "+OK"), ("OBJECT IDLETIME x", "$-1")]);
        fixture.advance_ms(5_000);
        fixture.check(&[
            ("EXISTS k", ":1"),
            ("TTL k", ":-1"),
            ("TYPE k", "+string"),
            ("OBJECT IDLETIME k", ":5"),
            ("OBJECT IDLETIME k", ":5"),
            ("TOUCH k", ":1"),
            ("OBJECT IDLETIME k", ":0"),
        ]);
        fixture.advance_ms(3_000);
        fixture.check(&[("GET k", "$1|v"), ("OBJECT IDLETIME k", ":0")]);
    }

    #[test]
    fn each_policy_reports_its_own_figure() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET k v", "+OK"), ("OBJECT FREQ x", "$-1")]);
        let reply = fixture.run(&[b"OBJECT", b"FREQ", b"k"]);
        assert!(reply.starts_with(b"-ERR An LFU maxmemory policy is not selected, access freq"));
        fixture.engine.recency().set_policy(RecencyPolicy::Frequency);
        assert!(fixture.run(&[b"OBJECT", b"FREQ", b"k"]).starts_with(b":5"));
        let reply = fixture.run(&[b"OBJECT", b"IDLETIME", b"k"]);
        assert!(reply.starts_with(b"-ERR An LFU maxmemory policy is selected, idle time not"));
    }

    #[test]
    fn memory_usage_counts_the_value() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("MEMORY USAGE k", "$-1"),
            ("MEMORY USAGE k SAMPLES -1", "-ERR syntax error"),
            ("MEMORY USAGE k SAMPLES", "-ERR syntax error"),
            ("MEMORY USAGE k SAMPLES x", "-ERR value is not an integer or out of range"),
            ("MEMORY USAGE k FOO 1", "-ERR syntax error"),
        ]);
        fixture.run(&[b"SET", b"k", &[b'x'; 1000]]);
        let reply = fixture.run(&[b"MEMORY", b"USAGE", b"k", b"SAMPLES", b"0"]);
        let bytes: u64 = String::from_utf8(reply).unwrap()[1..].trim().parse().unwrap();
        assert!((1001..2000).contains(&bytes), "{bytes}");
    }
}
