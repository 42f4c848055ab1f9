//! A write that would grow indexes beyond the memory limit is rejected before it is logged,
//! whichever way its keys enter the indexes.

use std::time::{Duration, Instant};

use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, ask};
use cairn_tests::scratch::{Medium, Scratch};

use crate::databases::{pipeline, texts};
use crate::shards::{call_text, check};

const TIMEOUT: Duration = Duration::from_secs(180);
/// The memory limit plus its margin.
const CEILING_BYTES: u64 = 17 << 20;

fn start() -> (Scratch, Node, Conn) {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("memory", "16mb").start();
    let mut conn = Conn::open_within(node.address(), TIMEOUT).expect("it listens");
    check(&mut conn, &[("SELECT 42", "OK")]);
    (scratch, node, conn)
}

/// Returns a schema that indexes one field or path `count` times.
fn schema(count: usize, place: &str, kind: &str) -> String {
    (0..count).map(|n| format!("{place} AS f{n} {kind}")).collect::<Vec<_>>().join(" ")
}

/// Returns about `bytes` bytes of tags unique to `seed`.
fn tags(seed: u64, bytes: u64) -> String {
    let tag = |n: u64| (seed << 20 | n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 36;
    (0..bytes / 8).map(|n| format!("{:07x},", tag(n))).collect()
}

/// Fills memory to within 2 MB of the limit.
fn fill(conn: &mut Conn) {
    for n in 0..15 {
        ask(conn, &["CAIRN.IN", "9", "SETRANGE", &format!("filler{n}"), "1000000", "x"]);
    }
}

/// Gives the database a limit that a single document can exceed.
fn limit(conn: &mut Conn) {
    check(conn, &[("CAIRN.DB SET MAXMEMORY 256kb", "OK")]);
}

#[track_caller]
fn assert_refused(node: &Node, reply: &str) {
    assert!(reply.starts_with("OOM "), "{reply}");
    assert!(node.number("used_memory") <= CEILING_BYTES, "{}", node.info("used_memory"));
    assert!(!node.log().contains("void") && node.info("stopped").is_empty(), "{}", node.log());
}

/// Merges a branch whose keys were written while only its origin had the index.
fn merge(schema: &str, keys: u64, write: impl Fn(u64) -> String, is_full: bool) {
    let (_scratch, node, conn) = &mut start();
    let branch = call_text(conn, "CAIRN.DB BRANCH");
    check(conn, &[(&format!("FT.CREATE i {schema}"), "OK")]);
    let writes = pipeline(conn, (0..keys).map(|n| format!("CAIRN.IN {branch} {}", write(n))));
    assert!(writes.iter().all(|reply| !reply.is_error()));
    if is_full {
        fill(conn);
    }
    assert_refused(node, &call_text(conn, &format!("CAIRN.DB MERGE {branch}")));
    check(conn, &[("DBSIZE", "0"), ("FT.DROPINDEX i", "OK")]);
    ask(conn, &["CAIRN.DB", "MERGE", &branch]);
    check(conn, &[("DBSIZE", &keys.to_string())]);
}

// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_merge_is_refused_for_what_its_tags_add() {
    for fields in [55, 250] {
        let schema = format!("SCHEMA {}", schema(fields, "t", "TAG"));
        merge(&schema, 150, |n| format!("HSET d{n} t {}", tags(n, 4000)), false);
    }
}

#[test]
#[ignore = "slow"]
fn a_merge_is_refused_for_what_its_numbers_add() {
    let schema = format!("SCHEMA {}", schema(250, "n", "NUMERIC"));
    merge(&schema, 1200, |n| format!("HSET d{n} n {n}.37"), true);
}

#[test]
fn a_document_is_refused_for_what_its_array_of_numbers_adds() {
    let (_scratch, node, conn) = &mut start();
    check(
        conn,
        &[(&format!("FT.CREATE i ON JSON SCHEMA {}", schema(250, "$.a", "NUMERIC")), "OK")],
    );
    limit(conn);
    let numbers: Vec<String> = (0..400).map(|n| (n * 7919).to_string()).collect();
    assert_refused(
        node,
        &call_text(conn, &format!("JSON.SET d $ {{\"a\":[{}]}}", numbers.join(","))),
    );
}

#[test]
fn a_small_write_is_refused_for_the_fields_that_it_brings_into_an_index() {
    let (_scratch, node, conn) = &mut start();
    let schema = schema(250, "t", "TAG");
    check(conn, &[(&format!("FT.CREATE i FILTER @on==1 SCHEMA on NUMERIC {schema}"), "OK")]);
    check(conn, &[(&format!("HSET d on 0 t {}", tags(1, 4000)), "2")]);
    limit(conn);
    assert_refused(node, &call_text(conn, "HSET d on 1"));
    check(conn, &[("HGET d on", "0")]);
}

#[test]
#[ignore = "slow"]
fn an_index_build_waits_for_space_and_aborts_no_entry() {
    let (_scratch, node, conn) = &mut start();
    check(conn, &[("FT.CREATE i SCHEMA x TAG", "OK")]);
    pipeline(conn, (0..20).map(|n| format!("HSET d{n} t {}", tags(n, 4000))));
    check(conn, &[(&format!("FT.ALTER i SCHEMA ADD {}", schema(250, "t", "TAG")), "OK")]);
    // Each of these writes causes its key's new fields to be indexed.
    let mut replies = (0..20).map(|n| call_text(conn, &format!("HSET d{n} x y")));
    assert!(replies.any(|reply| reply.starts_with("OOM ")));
    let mut last = (0, Instant::now());
    assert!(eventually(TIMEOUT, || {
        let bytes = node.number("used_memory");
        last = if bytes == last.0 { last } else { (bytes, Instant::now()) };
        last.1.elapsed() > Duration::from_secs(4)
    }));
    assert!(!node.log().contains("void"), "{}", node.log());
    check(conn, &[("FT.DROPINDEX i", "OK"), ("DBSIZE", "20")]);
}

#[test]
#[ignore = "slow"]
fn a_key_is_refused_however_it_comes_under_an_index() {
    let (_scratch, node, conn) = &mut start();
    check(conn, &[(&format!("FT.CREATE i PREFIX 1 d SCHEMA {}", schema(100, "t", "TAG")), "OK")]);
    let tags = tags(1, 4000);
    check(
        conn,
        &[(&format!("HSET k t {tags}"), "1"), (&format!("CAIRN.IN 1 HSET d t {tags}"), "1")],
    );
    limit(conn);
    for line in ["COPY k d", "RENAME k d", "CAIRN.IN 1 MOVE d 42", "CAIRN.IN 1 COPY d d DB 42"] {
        assert_refused(node, &call_text(conn, line));
    }
    let payload = ask(conn, &["DUMP", "k"]);
    let reply = conn.call(&[b"RESTORE", &b"d"[..], b"0", payload.bytes().expect("a payload")]);
    assert_refused(node, &reply.expect("a reply").text());
}

#[test]
#[ignore = "slow"]
fn a_write_is_refused_for_an_index_that_its_pipeline_has_brought() {
    let (create, write) = (
        format!("FT.CREATE i SCHEMA {}", schema(100, "t", "TAG")),
        format!("HSET d t {}", tags(1, 4000)),
    );
    let (here, there) = (&create[..], &format!("CAIRN.IN 43 {create}")[..]);
    for (before, lines) in [
        (&[there][..], &["SWAPDB 42 43", &write][..]),
        (&[there], &["MULTI", "SWAPDB 42 43", &write, "EXEC"]),
        (&[here, "CAIRN.DB SNAPSHOT s", "FT.DROPINDEX i"], &["CAIRN.DB ROLLBACK s", &write]),
        (&[here], &["CAIRN.DB BRANCH", &write]),
        (&[], &[here, &write]),
    ] {
        let (_scratch, node, conn) = &mut start();
        before.iter().for_each(|line| assert!(!pipeline(conn, [line])[0].is_error(), "{line}"));
        limit(conn);
        let last = pipeline(conn, lines).pop().expect("a reply");
        assert_refused(node, &texts(last.items()).pop().unwrap_or_else(|| last.text()));
    }
}
