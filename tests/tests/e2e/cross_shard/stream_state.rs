//! A stream keeps all of its state wherever it is moved or copied.

use cairn_tests::node::standalone_node;
use cairn_tests::resp::{Conn, Reply, ask};

use super::{call_text, expect, reshard, start};

/// Too long to be stored as it is.
const UUID: &str = "123e4567-e89b-12d3-a456-426614174000";

fn add_all(conn: &mut Conn, key: &str) -> [String; 3] {
    ["IDMP p short".to_owned(), format!("IDMP {UUID} {UUID}"), "IDMPAUTO p".to_owned()]
        .map(|producer| call_text(conn, &format!("XADD {key} {producer} * f v")))
}

/// Creates the stream `a`, and returns its entry IDs.
fn create(conn: &mut Conn) -> [String; 3] {
    expect(
        conn,
        "XGROUP CREATE a g 0 MKSTREAM; XCFGSET a IDMP-DURATION 900 IDMP-MAXSIZE 7",
        "OK OK",
    );
    let ids = add_all(conn, "a");
    call_text(conn, "XREADGROUP GROUP g reader STREAMS a >");
    let nack = format!("XGROUP CREATECONSUMER a g idle; XNACK a g FAIL IDS 1 {}", ids[1]);
    expect(conn, &nack, "1 1");
    ids
}

/// Returns the stream's description, without the fields about its storage.
fn state(conn: &mut Conn, key: &str) -> Vec<Reply> {
    let info = ask(conn, &["XINFO", "STREAM", key, "FULL"]);
    let fields = info.items().chunks(2).filter(|field| !field[0].text().starts_with("radix"));
    fields.flatten().cloned().collect()
}

fn dump_and_restore(conn: &mut Conn, from: &str, to: &str) {
    let payload = ask(conn, &["DUMP", from]);
    ask(conn, &[b"RESTORE", to.as_bytes(), b"0", payload.bytes().expect("a payload")]);
}

// Promise: reference/redis-compatibility.md#dump-restore-and-migrate
#[test]
fn producers_and_nacked_entries_survive_every_move() {
    let (_scratch, node) = start(&[]);
    let conn = &mut node.connect();
    let ids = create(conn);
    let wanted = state(conn, "a");
    expect(conn, "COPY a b; MULTI; COPY b c; RENAME c d; EXEC; COPY a {a}2", "1 OK [1 OK] 1");
    dump_and_restore(conn, "a", "restored");
    expect(conn, "RENAME a c", "OK");
    reshard(&node, 2);
    for key in ["b", "c", "d", "{a}2", "restored"] {
        assert_eq!(state(conn, key), wanted, "{key}");
        assert_eq!(add_all(conn, key), ids, "{key}");
    }
}

#[test]
fn a_dump_in_the_format_of_redis_7_keeps_active_times() {
    let (_scratch, node) = standalone_node();
    let conn = &mut node.connect();
    expect(conn, "XGROUP CREATE a g 0 MKSTREAM; XGROUP CREATECONSUMER a g idle", "OK 1");
    dump_and_restore(conn, "a", "b");
    assert_eq!(state(conn, "b"), state(conn, "a"));
}

#[test]
fn a_merge_keeps_the_producers_of_both_sides() {
    let (_scratch, node) = standalone_node();
    let (conn, branched) = (&mut node.connect(), &mut node.connect());
    call_text(conn, "XADD a 1-1 f v");
    let branch = call_text(conn, "CAIRN.DB BRANCH");
    expect(branched, &format!("SELECT {branch}"), "OK");
    call_text(conn, "XADD a 2-1 f v");
    let ids = add_all(branched, "a");
    ask(conn, &["CAIRN.DB", "MERGE", &branch]);
    assert_eq!(add_all(conn, "a"), ids);
    expect(conn, "XLEN a", "5");
}

#[test]
fn a_group_that_has_read_past_a_deleted_entry_has_no_lag() {
    let (_scratch, node) = standalone_node();
    let conn = &mut node.connect();
    expect(conn, "XADD a 1 f v; XADD a 2 f v; XADD a 3 f v; XGROUP CREATE a g 0", "1-0 2-0 3-0 OK");
    call_text(conn, "XREADGROUP GROUP g c COUNT 1 STREAMS a >");
    expect(conn, "XDEL a 2", "1");
    call_text(conn, "XREADGROUP GROUP g c STREAMS a >");
    let groups = ask(conn, &["XINFO", "GROUPS", "a"]);
    let field = |name| groups.items()[0].field(name).and_then(Reply::int);
    assert_eq!([field("entries-read"), field("lag")], [Some(3), Some(0)]);
}
