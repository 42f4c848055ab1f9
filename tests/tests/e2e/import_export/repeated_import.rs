//! A live import that is interrupted or repeated.

use cairn_tests::node::standalone_node;
use cairn_tests::process::{self, eventually};

use super::live_import::await_value;
use super::*;
use crate::databases::pipeline;
use crate::shards::{call_text, check};

const QUICK_SYNC: [&str; 2] = ["--repl-diskless-sync-delay", "0"];
const LIBRARY: &str = "#!lua name=l\nredis.register_function('one', function() return 1 end)";
const AGAIN: [&str; 2] = ["--replace", "--until-caught-up"];

fn import(from: &Peer, to: &str) -> String {
    let (is_well, said) = LiveImport::between(from.address(), to, &AGAIN).end();
    assert!(is_well, "{said}");
    said
}

// Promise: reference/import-export.md#live-import
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_repeated_import_deletes_what_the_source_has_deleted() {
    let scene = Fixture::new(&QUICK_SYNC);
    let source = &mut scene.redis.connect();
    pipeline(source, ["SET flushed 1"]);
    ask(source, &["FUNCTION", "LOAD", LIBRARY]);
    let mut first = LiveImport::start(&scene, &[]);
    first.wait_for("Now following writes");
    pipeline(source, ["FLUSHALL", "MSET a 1 b 2 flushed 3 stays 4", "RENAME a c", "MOVE b 2"]);
    pipeline(source, ["COPY c d DB 3", "SWAPDB 3 4", "SET last 1"]);
    await_value(&scene.node, "last", "1");
    drop(first);

    pipeline(source, ["FLUSHALL", "MSET stays 5 new 6", "FUNCTION FLUSH"]);
    let said = import(&scene.redis, &scene.to());
    assert_eq!(assert_same(scene.redis.address(), scene.node.address()), 2, "{said}");
    check(&mut scene.node.connect(), &[("FCALL one 0", "ERR Function not found")]);

    // The same holds after an import that ended well, and for the keys of its snapshot.
    ask(source, &["DEL", "new"]);
    import(&scene.redis, &scene.to());
    assert_eq!(assert_same(scene.redis.address(), scene.node.address()), 1);

    let (file, url) = (scene.here.path().join("out.rdb"), format!("redis://{}", scene.to()));
    let said = cairn(&["export", text(&file), "--url", &url]).expect("exported");
    assert!(said.starts_with("1 keys"), "the record of the import is no data: {said}");
}

// Promise: reference/import-export.md#live-import
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_repeated_import_keeps_the_keys_of_other_sources_and_of_the_target() {
    let (here, data) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let node = NodeOptions::new(data.path()).set("shards", "2").start();
    await_sharded(node.address(), 2, Duration::from_secs(60));
    let [one, other] = [(); 2].map(|()| redis(here.path(), &QUICK_SYNC));
    let (to, target) = (node.address().to_string(), &mut node.connect());
    check(target, &[("SET own 1", "OK")]);
    check(&mut one.connect(), &[("MSET a 1 gone 1 moves 1", "OK")]);
    import(&one, &to);
    check(&mut one.connect(), &[("DEL gone moves", "2")]);
    check(&mut other.connect(), &[("MSET b 1 moves 2", "OK")]);
    import(&other, &to);
    let said = import(&one, &to);
    check(target, &[("EXISTS gone", "0"), ("EXISTS own a b moves", "4")]);
    assert!(said.contains("1 key kept that the source lacks"), "{said}");

    let mut following = LiveImport::between(one.address(), &to, &["--replace"]);
    following.wait_for("Now following writes");
    pipeline(&mut one.connect(), ["FLUSHDB", "SET c 1", "FLUSHALL", "SET last 1"]);
    await_value(&node, "last", "1");
    check(target, &[("EXISTS a c", "0"), ("EXISTS own b moves", "3")]);
    process::signal(following.child.id(), "INT");
    following.end();
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn without_a_record_a_repeated_import_fails_if_keys_may_be_stale() {
    let scene = Fixture::new(&QUICK_SYNC);
    check(&mut scene.node.connect(), &[("ACL SETUSER ada on >pw ~* +@all home=4711", "OK")]);
    let to = format!("redis://ada:pw@{}", scene.to());
    check(&mut scene.redis.connect(), &[("MSET a 1 b 2", "OK")]);
    import(&scene.redis, &to);
    check(&mut scene.redis.connect(), &[("DEL a", "1")]);
    let (is_well, said) = LiveImport::between(scene.redis.address(), &to, &AGAIN).end();
    assert!(!is_well && said.contains("1 keys that the source lacks"), "{said}");
}

// Promise: reference/import-export.md#live-import
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn ttls_are_restored_when_the_terminal_closes_or_the_import_is_killed() {
    for signal in ["HUP", "KILL"] {
        let scene = Fixture::new(&QUICK_SYNC);
        let (source, target) = (&mut scene.redis.connect(), &mut scene.node.connect());
        check(source, &[("SET early 1 PXAT 4102444800000", "OK")]);
        let mut moving = LiveImport::start(&scene, &[]);
        moving.wait_for("Now following writes");
        check(source, &[("SET late 1 PXAT 4102444800000", "OK")]);
        await_value(&scene.node, "late", "1");
        process::signal(moving.child.id(), signal);
        moving.end();
        let is_restored = || {
            let mut times = ["PEXPIRETIME early", "PEXPIRETIME late"].into_iter();
            times.all(|line| call_text(target, line) == "4102444800000")
        };
        let timeout = Duration::from_secs(if signal == "HUP" { 0 } else { 20 });
        assert!(eventually(timeout, is_restored), "{signal}");
    }
}

#[test]
fn restore_ttls_ends_the_postponing_of_keys_and_fields() {
    let (_data, node) = standalone_node();
    let (conn, field_ms) = (&mut node.connect(), 4_102_444_800_000_u64 + (1 << 45));
    pipeline(conn, ["SET k 1 PXAT 104102444800000", "SET own 1 PXAT 4102444800001"]);
    pipeline(conn, [format!("HSETEX h PXAT {field_ms} FIELDS 1 f v")]);
    cairn(&["import", "--restore-ttls", "--to", &node.address().to_string()]).expect("restored");
    check(conn, &[("PEXPIRETIME k", "4102444800000"), ("PEXPIRETIME own", "4102444800001")]);
    let time = ask(conn, &["HPEXPIRETIME", "h", "FIELDS", "1", "f"]);
    assert_eq!(time.items()[0].int(), Some(4_102_444_800_000));
}
