//! Values and databases that servers encode differently, or that Redis lacks. Tested against
//! whichever redis-server version is in `PATH`.

use std::process::Command;

use super::*;
use crate::shards::check;
use cairn_tests::node::standalone_node;

/// Lengths near the thresholds at which a listpack entry's backlen field grows.
const LENGTHS: [usize; 9] =
    [125, 126, 4096, 16_377, 16_378, 16_379, 2_097_145, 2_097_146, 2_097_147];

pub(super) fn export(node: &Node, file: &Path, options: &[&str]) -> Result<String, String> {
    let port = node.address().port().to_string();
    cairn(&[&["export", text(file), "--host", "127.0.0.1", "--port", &port], options].concat())
}

/// Returns the `--for` value that matches the server's version.
fn target_of(server: &Peer) -> &'static str {
    let info = ask(&mut server.connect(), &["INFO", "server"]).text();
    let is_since = |field: &str, least: [u32; 2]| {
        let version = info.lines().find_map(|line| line.strip_prefix(field)).unwrap_or("0");
        version.split('.').map(|part| part.parse::<u32>().unwrap_or(0)).ge(least)
    };
    match (is_since("redis_version:", [8, 8]), is_since("valkey_version:", [9, 1])) {
        (true, _) => "redis-8.8",
        (_, true) => "valkey-9.1",
        _ => "older",
    }
}

/// Stores a string of each length in each type, in a listpack wherever Redis can be made to use
/// one.
fn add_lengths(conn: &mut Conn) {
    for len in LENGTHS {
        let (long, key) = ("x".repeat(len), |ty: &str| format!("{ty}:{len}"));
        ask(conn, &["XADD", &key("stream"), "1-1", "f", &long, "g", "after"]);
        ask(conn, &["XADD", &key("stream"), "2-1", &long, "v"]);
        ask(conn, &["XGROUP", "CREATE", &key("stream"), "g", "0"]);
        ask(conn, &["XREADGROUP", "GROUP", "g", "c", "COUNT", "1", "STREAMS", &key("stream"), ">"]);
        ask(conn, &["XGROUP", "CREATECONSUMER", &key("stream"), "g", "idle"]);
        ask(conn, &["RPUSH", &key("list"), "before", &long, "after"]);
        ask(conn, &["HSET", &key("hash"), "f", &long, "g", "after"]);
        ask(conn, &["ZADD", &key("zset"), "1", &long[..len.min(16_379)], "2", "after"]);
        ask(conn, &["SADD", &key("set"), &long[..len.min(16_379)], "after"]);
    }
}

fn dump(conn: &mut Conn, key: &[u8]) -> Vec<u8> {
    ask(conn, &[b"DUMP", key]).bytes().expect("a payload").to_vec()
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn strings_at_the_boundaries_of_listpacks_are_imported_and_restored() {
    let scene = Fixture::new(&[]);
    let (source, target) = (&mut scene.redis.connect(), &mut scene.node.connect());
    ask(source, &["CONFIG", "SET", "list-max-listpack-size", "-5"]);
    for ty in ["hash", "zset", "set"] {
        // Redis 7.0 has no listpacks for sets.
        source
            .call(&["CONFIG", "SET", &format!("{ty}-max-listpack-value"), "3mb"])
            .expect("a reply");
    }
    add_lengths(source);
    cairn(&["import", text(&scene.saved()), "--to", &scene.to()]).expect("imported");
    assert_eq!(assert_same(scene.redis.address(), scene.node.address()), 5 * LENGTHS.len());
    ask(target, &["FLUSHALL"]);
    for key in ask(source, &["KEYS", "*"]).items() {
        let key = key.bytes().expect("a name");
        ask(target, &[b"RESTORE", key, b"0", &dump(source, key)]);
    }
    assert_same(scene.redis.address(), scene.node.address());
}

// Promise: reference/import-export.md#export
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_server_loads_such_strings_or_refuses_them_and_never_crashes() {
    let scene = Fixture::new(&[]);
    let (own, other) = (&mut scene.node.connect(), &mut scene.redis.connect());
    add_lengths(own);
    let (target, dir) = (target_of(&scene.redis), scene.here.path());
    for key in ask(own, &["KEYS", "*"]).items() {
        let (name, key) = (key.text(), key.bytes().expect("a name"));
        let is_ambiguous = ["stream:16378", "stream:2097146"].contains(&name.as_str());
        let reply = other.call(&[b"RESTORE", key, b"0", &dump(own, key)]).expect("a reply");
        assert_eq!(reply.is_error(), is_ambiguous && target != "redis-8.8", "{name}: {reply:?}");
        let ty = name.split(':').next().expect("a type");
        assert!(reply.is_error() || value(other, key, ty) == value(own, key, ty), "{name}");
    }
    let said = export(&scene.node, &dir.join("own.rdb"), &["--for", target]).expect("written");
    assert!(["Redis 8.8", "Valkey 9.1"].iter().any(|name| said.contains(name)), "{said}");
    assert_same(scene.node.address(), redis(dir, &["--dbfilename", "own.rdb"]).address());

    export(&scene.node, &dir.join("default.rdb"), &[]).expect("written");
    if target != "redis-8.8" {
        let mut server = Command::new(external_programs::program("redis-server"));
        server.args(["--port", "0", "--unixsocket", "socket", "--dbfilename", "default.rdb"]);
        let mut server = server.current_dir(dir).stdout(Stdio::null()).spawn().expect("it starts");
        let status = cairn_tests::process::wait(&mut server, Duration::from_secs(30));
        let _ = server.kill().and_then(|()| server.wait());
        assert_eq!(status.and_then(|status| status.code()), Some(1), "it refuses the file");
    }
    for file in ["own.rdb", "default.rdb"] {
        let (_scratch, node) = standalone_node();
        cairn(&["import", text(&dir.join(file)), "--to", &node.address().to_string()])
            .expect("imported");
        assert_same(scene.node.address(), node.address());
    }
}

#[test]
fn such_a_stream_is_restored_by_a_script_and_a_transaction_and_is_replayed() {
    let (_scratch, node) = standalone_node();
    let (conn, long) = (&mut node.connect(), "x".repeat(16_378));
    ask(conn, &["XADD", "s", "1-1", "f", &long]);
    let payload = dump(conn, b"s");
    assert!(payload.windows(3).any(|bytes| bytes == b"x\x7f\xff"), "as Redis 8.8 has it");
    check(
        conn,
        &[("EVAL redis.call('RESTORE','a',0,redis.call('DUMP','s')) 0", ""), ("MULTI", "OK")],
    );
    ask(conn, &[&b"RESTORE"[..], b"b", b"0", &payload]);
    assert_eq!(ask(conn, &["EXEC"]).items()[0].text(), "OK");
    let node = node.kill9().start();
    let conn = &mut node.connect();
    for key in [b"a", b"b"] {
        assert!(value(conn, key, "stream") == value(conn, b"s", "stream"));
    }
}

// Promise: reference/import-export.md#export
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn named_databases_homes_and_tenants_get_numbers_that_redis_loads() {
    let ((scratch, node), (_other, imported)) = (standalone_node(), standalone_node());
    let (conn, dir) = (&mut node.connect(), scratch.path());
    // 12884901893 is database 3 of the user whose home is 5.
    let databases = ["0", "1", "2000000000", "ada", "12884901893", "@a", "@b"];
    for tenant in ["a", "b"] {
        for node in [&node, &imported] {
            ask(&mut node.connect(), &["CAIRN.TENANT", "CREATE", tenant]);
        }
    }
    let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    for db in databases {
        ask(conn, &["SELECT", db]);
        ask(conn, &["SET", "k", db]);
        ask(conn, &["FUNCTION", "LOAD", "REPLACE", library]);
    }
    ask(conn, &["CAIRN.IN", "ada", "CAIRN.DB", "BRANCH"]);
    let said =
        export(&node, &dir.join("dump.rdb"), &["--quiet", "--accept-loss"]).expect("written");
    let loaded = redis(dir, &[]);
    let other = &mut loaded.connect();
    for db in databases {
        let label = match db {
            "12884901893" => "database 3 of the home 5 is database ".to_owned(),
            "2000000000" => format!("database {db} is database "),
            _ => format!("database '{db}' is database "),
        };
        let number = said.lines().find_map(|line| line.strip_prefix(&label)?.split(' ').next());
        check(other, &[(&format!("SELECT {}", number.unwrap_or(db)), "OK"), ("GET k", db)]);
    }
    assert!(said.contains("2 function libraries belong to tenants"), "{said}");
    cairn(&["import", text(&dir.join("dump.rdb")), "--to", &imported.address().to_string()])
        .expect("imported");
    for db in databases {
        let rows = [(&format!("SELECT {db}")[..], "OK"), ("GET k", db), ("FCALL f 0", "1")];
        check(&mut imported.connect(), &rows);
    }
}

#[needs(redis)]
#[test]
fn an_export_names_the_setting_that_it_needs_or_fails() {
    let (scratch, node) = standalone_node();
    let (conn, dir) = (&mut node.connect(), scratch.path());
    check(conn, &[("SET k zero", "OK"), ("CAIRN.IN 42 SET k v", "OK")]);
    let said = export(&node, &dir.join("kept.rdb"), &[]).expect("written");
    assert!(said.contains("`databases 43`"), "{said}");
    let kept = redis(dir, &["--dbfilename", "kept.rdb", "--databases", "43"]);
    check(&mut kept.connect(), &[("SELECT 42", "OK"), ("GET k", "v")]);
    export(&node, &dir.join("dump.rdb"), &["--databases", "16"]).expect("written");
    check(&mut redis(dir, &[]).connect(), &[("GET k", "zero"), ("SELECT 1", "OK"), ("GET k", "v")]);

    let none = dir.join("none.rdb");
    let refused = export(&node, &none, &["--databases", "1"]).expect_err("too few");
    assert!(refused.contains("2 databases have keys"), "{refused}");
    let vector = 1f32.to_le_bytes().repeat(8192);
    ask(conn, &[&b"VADD"[..], b"wide", b"REDUCE", b"4096", b"FP32", &vector, b"e"]);
    let refused = export(&node, &none, &[]).expect_err("no Redis loads it");
    assert!(refused.contains("'wide'") && !none.exists(), "{refused}");
}
