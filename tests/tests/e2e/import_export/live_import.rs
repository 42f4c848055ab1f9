//! Edge cases for a live import that follows its source: idle disconnects, very large transactions
//! and scripts, old servers, and databases that the target lacks.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use cairn_needs::needs;
use cairn_tests::process;

use super::*;

/// Waits until `key` has `value` on the node.
pub(super) fn await_value(node: &Node, key: &str, value: &str) {
    let mut conn = node.connect();
    let has = || conn.call(&["GET", key]).is_ok_and(|reply| reply.text() == value);
    assert!(process::eventually(Duration::from_secs(20), has), "{key} does not arrive");
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_live_import_survives_idle_disconnects() {
    let scene = Fixture::new(&[]);
    ask(&mut scene.redis.connect(), &["SET", "before", "x"]);
    let mut moving = LiveImport::start(&scene, &[]);
    moving.wait_for("Now following writes");
    for round in 0..3 {
        let key = format!("after:{round}");
        ask(&mut scene.redis.connect(), &["SELECT", "3"]);
        ask(&mut scene.redis.connect(), &["SET", &key, "y"]);
        await_value(&scene.node, &key, "y");
        // Simulates the idle timeout of the target or of a load balancer.
        ask(&mut scene.node.connect(), &["CLIENT", "KILL", "TYPE", "normal"]);
        std::thread::sleep(Duration::from_millis(round * 700));
    }
    process::signal(moving.child.id(), "INT");
    let (is_well, said) = moving.end();
    assert!(is_well && said.contains("0 bytes behind after 3 writes"), "{said}");
}

/// A transaction, a script and single commands that each exceed a log record of the target.
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn transactions_scripts_and_commands_of_any_length_are_followed() {
    let scene = Fixture::new(&[]);
    let mut conn = scene.redis.connect();
    let value = "v".repeat(40);
    conn.queue(&["MULTI"]);
    for n in 0..100_000 {
        conn.queue(&["SET", &format!("key:{n}"), &value]);
    }
    conn.queue(&["EXEC"]);
    let script = "for n = 1, 100000 do redis.call('RPUSH', 'list', ARGV[1] .. n) end";
    conn.queue(&["EVAL", script, "0", &value]);
    let numbers: Vec<String> = (0..300_000).map(|n| format!("{n:020}")).collect();
    let words = |head: &[&'static str]| {
        let head = head.iter().copied().chain(numbers.iter().map(String::as_str));
        head.collect::<Vec<_>>()
    };
    conn.queue(&words(&["SADD", "set"]));
    conn.queue(&words(&["HSET", "hash"]));
    // The requests are encoded first, because a pause of one second ends the import.
    let mut moving = LiveImport::start(&scene, &["--until-caught-up"]);
    moving.wait_for("Now following writes");
    conn.settle(100_005);
    let (is_well, said) = moving.end();
    assert!(is_well && said.contains("0 bytes behind after"), "{said}");
    assert_eq!(assert_same(scene.redis.address(), scene.node.address()), 100_003);
}

/// A source that is running a script does not report its offset, and replicates the script's writes
/// only at the end.
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_source_that_is_busy_is_waited_for() {
    let scene = Fixture::new(&["--busy-reply-threshold", "100"]);
    let mut moving = LiveImport::start(&scene, &["--until-caught-up"]);
    moving.wait_for("Now following writes");
    let script = "local function now() return tonumber(redis.call('TIME')[1]) end \
                  local start = now() while now() < start + 5 do end redis.call('SET', 'late', 'x')";
    ask(&mut scene.redis.connect(), &["EVAL", script, "0"]);
    let (is_well, said) = moving.end();
    assert!(is_well, "{said}");
    assert_same(scene.redis.address(), scene.node.address());
    await_value(&scene.node, "late", "x");
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn databases_that_the_target_lacks_are_left_out_and_counted() {
    let mut scene = Fixture::new(&["--databases", "32", "--repl-diskless-sync-delay", "0"]);
    // With `databases` at 16 or more, the target would accept every database number.
    scene.node = scene.node.kill9().set("databases", "8").start();
    let mut conn = scene.redis.connect();
    for (db, key) in [("0", "here"), ("20", "there"), ("31", "there too")] {
        ask(&mut conn, &["SELECT", db]);
        ask(&mut conn, &["SET", key, "x"]);
    }
    let (file, to) = (scene.saved(), scene.to());
    let from = format!("redis://{}", scene.redis.address());
    for source in [text(&file), &from] {
        let refused =
            cairn(&["import", source, "--to", &to, "--replace"]).expect_err("it lacks some");
        let parts = ["'there' of database 20", "no database 20", "--skip-unsupported"];
        assert!(parts.iter().all(|part| refused.contains(part)), "{refused}");
    }
    let skipping = ["--skip-unsupported", "--replace"];
    let said = cairn(&[&["import", text(&file), "--to", &to], &skipping[..]].concat());
    let said = said.expect("the rest is imported");
    assert!(said.contains("1 key imported") && said.contains("; 2 could not be stored"), "{said}");

    let more = [&skipping[..], &["--until-caught-up"]].concat();
    let mut moving = LiveImport::start(&scene, &more);
    moving.wait_for("Now following writes");
    for (db, key) in [("20", "later"), ("1", "later")] {
        ask(&mut conn, &["SELECT", db]);
        ask(&mut conn, &["SET", key, "x"]);
    }
    let (is_well, said) = moving.end();
    assert!(is_well && said.contains("left out: 1 write to database 20"), "{said}");
    let mut target = scene.node.connect();
    assert_eq!(ask(&mut target, &["DBSIZE"]).int(), Some(1));
    ask(&mut target, &["SELECT", "1"]);
    assert_eq!(ask(&mut target, &["GET", "later"]).text(), "x");

    scene.node = scene.node.kill9().without("databases").start();
    let mut target = scene.node.connect();
    ask(&mut target, &["FLUSHALL"]);
    ask(&mut target, &["CAIRN.IN", "31", "SET", "own", "x"]);
    let refused = cairn(&["import", text(&file), "--to", &scene.to()]).expect_err("it has a key");
    assert!(refused.contains("holds keys already"), "{refused}");
    ask(&mut conn, &["SELECT", "31"]);
    ask(&mut conn, &["EXPIRE", "there too", "1000"]);
    let (is_well, said) = LiveImport::start(&scene, &["--replace", "--until-caught-up"]).end();
    assert!(is_well, "{said}");
    let left = ask(&mut target, &["CAIRN.IN", "31", "TTL", "there too"]).int();
    assert!(matches!(left, Some(1..=1000)), "{left:?}");
}

/// An RDB file as Redis 4 sends it to a replica. It contains scripts, which later commands
/// reference only by digest.
const OLD_FILE: &[u8] =
    b"REDIS0008\xfa\x03lua\x2aredis.call('SET',KEYS[1],ARGV[1]) return 1\xfe\0\0\x01a\x01b\
    \xff\0\0\0\0\0\0\0\0";

/// Mocks a Redis 4 master.
fn mock_old_server(mut peer: TcpStream, writes: &[u8]) {
    let mut request = [0; 4096];
    while let Ok(len @ 1..) = peer.read(&mut request) {
        let asked = String::from_utf8_lossy(&request[..len]).into_owned();
        let answer = match () {
            () if asked.contains("PSYNC") => {
                let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "0".repeat(40), OLD_FILE.len());
                [head.as_bytes(), OLD_FILE, writes].concat()
            }
            () if asked.contains("INFO") => {
                let text = format!("master_repl_offset:{}\r\n", writes.len());
                format!("${}\r\n{text}\r\n", text.len()).into_bytes()
            }
            () if asked.contains("ACK") => continue,
            () => b"+OK\r\n".to_vec(),
        };
        if peer.write_all(&answer).is_err() {
            return;
        }
    }
}

/// Imports from a mock master that replicates `requests`. Returns whether the import succeeded, and
/// its output.
fn import_from_mock(node: &Node, requests: &[&[&str]]) -> (bool, String) {
    let mut writes = Vec::new();
    requests.iter().for_each(|words| cairn_tests::resp::push_request(&mut writes, words));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for peer in listener.incoming().flatten() {
            let writes = writes.clone();
            std::thread::spawn(move || mock_old_server(peer, &writes));
        }
    });
    LiveImport::between(address, &node.address().to_string(), &["--until-caught-up"]).end()
}

#[test]
fn scripts_that_an_old_server_names_by_their_digests_are_known() {
    let data = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(data.path()).start();
    let digest = "8f4204a710a635f61111385d4d90b55a929428cb";
    let writes = [
        &["SELECT", "0"][..],
        &["EVALSHA", digest, "1", "from the file", "x"],
        &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "count"],
    ];
    let (is_well, said) = import_from_mock(&node, &writes);
    assert!(is_well, "{said}");
    await_value(&node, "a", "b");
    await_value(&node, "from the file", "x");
    await_value(&node, "count", "1");
}

// Promise: reference/import-export.md#live-import
#[test]
#[ignore = "slow"]
fn changes_to_indexes_are_followed_and_end_no_import() {
    let data = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(data.path()).start();
    let writes = [
        "SELECT 0",
        "_FT._CREATEIFNX books PREFIX 1 book: SCHEMA title TEXT",
        "_FT._CREATEIFNX books PREFIX 1 book: SCHEMA title TEXT",
        "_FT._ALTERIFNX books SKIPINITIALSCAN SCHEMA ADD year NUMERIC",
        "_FT._ALIASADDIFNX shelf books",
        "FT._CREATEIFNX brief SCHEMA title TAG",
        "HSET book:1 title Emma year 1815",
        "_FT._DROPIFX brief _FORCEKEEPDOCS",
        "_FT._ALTERIFNX earlier SCHEMA ADD year NUMERIC",
        "_FT._DROPINDEXIFX earlier _FORCEKEEPDOCS",
        "_FT.SYNUPDATE books 1 novel tale",
        "SET last x",
    ];
    let writes = writes.map(|write| write.split(' ').collect::<Vec<_>>());
    let (is_well, said) = import_from_mock(&node, &writes.each_ref().map(Vec::as_slice));
    assert!(is_well && said.contains("left out: '_FT._ALTERIFNX earlier'"), "{said}");
    await_value(&node, "last", "x");
    let mut conn = node.connect();
    let found = ask(&mut conn, &["FT.SEARCH", "shelf", "@year:[1815 1815]", "NOCONTENT"]);
    assert!(format!("{found:?}").contains("book:1"), "{found:?}");
    assert!(conn.call(&["FT.INFO", "brief"]).expect("an answer").is_error());
}

// Promise: reference/import-export.md#live-import
#[test]
#[ignore = "slow"]
fn a_field_whose_ttl_is_extended_in_transit_does_not_expire() {
    let (_data, node) = cairn_tests::node::standalone_node();
    let writes =
        ["HSETEX h PXAT 1000 FIELDS 2 kept 1 gone 1", "HPEXPIREAT h 4102444800000 FIELDS 1 kept"];
    let writes = writes.map(|write| write.split(' ').collect::<Vec<_>>());
    let (is_well, said) = import_from_mock(&node, &writes.each_ref().map(Vec::as_slice));
    assert!(is_well, "{said}");
    let times = ask(&mut node.connect(), &["HPEXPIRETIME", "h", "FIELDS", "2", "kept", "gone"]);
    let times: Vec<_> = times.items().iter().map(Reply::int).collect();
    assert_eq!(times, [Some(4_102_444_800_000), Some(-2)]);
}
