//! Output and exit codes of `cairn check`, `inspect` and `repair` for data directories in every
//! state.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use cairn_store::{Db, PoolOptions, Store};
use cairn_tests::cluster::await_sharded;
use cairn_tests::node::{Node, NodeOptions, binary, standalone_node};
use cairn_tests::scratch::{Medium, Scratch};
use serde_json::Value;

const CLEAN: i32 = 0;
const REPAIRABLE: i32 = 1;
const CORRUPT: i32 = 4;
const REFUSED: i32 = 8;

fn cairn(args: &[&str], dir: &Path) -> Output {
    let mut command = Command::new(binary());
    command.args(args).arg("--dir").arg(dir).env_remove("CAIRN_DIR");
    command.output().expect("the cairn binary can be run")
}

/// Runs a tool and asserts that it exits with `code` and prints all `parts`.
fn assert_output(args: &[&str], dir: &Path, code: i32, parts: &[&str]) -> String {
    let output = cairn(args, dir);
    let text =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let text = text.concat();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    for part in parts {
        assert!(text.contains(part), "{args:?}: {part:?} is missing in: {text}");
    }
    text
}

fn fill(node: &Node) {
    let mut conn = node.connect();
    let mut sent = 0;
    let mut queue = |request: &[&str]| {
        conn.queue(request);
        sent += 1;
    };
    for i in 0..3000 {
        queue(&["SET", &format!("key:{i}"), &"v".repeat(i % 300)]);
        queue(&["HSET", "hash", &format!("field:{i}"), "content"]);
        queue(&["ZADD", "ranking", &i.to_string(), &format!("member:{i}")]);
        queue(&["RPUSH", "list", &format!("element:{i}")]);
    }
    for i in 0..100 {
        queue(&["SET", &format!("brief:{i}"), "x", "EX", "10000"]);
        queue(&["HSET", &format!("small:{i}"), "field", "content"]);
    }
    queue(&["SET", "long", &"z".repeat(100_000)]);
    queue(&["SET", "number", "12345"]);
    conn.settle(sent);
}

/// Creates a data directory with keys of several types, and stops its node gracefully.
fn filled() -> Scratch {
    let (scratch, node) = standalone_node();
    fill(&node);
    node.stop();
    scratch
}

fn flip(path: &Path, at: u64) {
    let file = fs::OpenOptions::new().read(true).write(true).open(path).expect("the file opens");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("a byte");
    file.write_all_at(&[byte[0] ^ 0x10], at).expect("a byte");
}

fn find(path: &Path, needle: &[u8]) -> u64 {
    let bytes = fs::read(path).expect("the file can be read");
    let at = bytes.windows(needle.len()).position(|window| window == needle);
    at.expect("the bytes are in the file") as u64
}

#[test]
fn a_partly_received_pool_is_reported_and_harmless() {
    let scratch = Scratch::new(Medium::Memory);
    NodeOptions::new(scratch.path()).start().stop();
    assert!(!assert_output(&["check"], scratch.path(), CLEAN, &[]).contains("incoming"));
    fs::write(scratch.path().join("shard-0.pool.incoming"), [1; 8192]).expect("written");
    let told = ["shard-0.pool.incoming: 8.00K of an incomplete snapshot transfer"];
    assert_output(&["check"], scratch.path(), CLEAN, &told);
    assert_output(
        &["inspect"],
        scratch.path(),
        CLEAN,
        &["incomplete transfer", "8.00K of a peer's pool, in "],
    );
    let text = assert_output(&["inspect", "--json"], scratch.path(), CLEAN, &[]);
    let found: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(found["incoming"]["allocated_bytes"], 8192);
}

#[test]
fn an_invalid_directory_is_refused_with_advice() {
    let scratch = Scratch::new(Medium::Memory);
    let (none, empty, file) =
        (scratch.path().join("none"), scratch.path().join("empty"), scratch.path().join("file"));
    fs::create_dir(&empty).expect("a directory");
    fs::write(&file, "x").expect("a file");
    for tool in [&["check"][..], &["check", "--deep"], &["inspect"], &["inspect", "--summary"]] {
        assert_output(tool, &none, REFUSED, &["there is no directory", "/none", "--dir"]);
        assert_output(tool, &empty, REFUSED, &["there is no pool in", "shard-0.pool", "--dir"]);
        assert_output(tool, &file, REFUSED, &["is a file", "--dir"]);
    }
    assert_eq!(fs::read_dir(&empty).expect("still there").count(), 0, "looking leaves nothing");
}

// Promise: reference/search.md#verifying-indexes
#[test]
fn a_deep_check_verifies_indexes_against_their_keys() {
    let scratch = Scratch::new(Medium::Memory);
    let (dir, create) = (scratch.path(), "FT.CREATE i SCHEMA t TAG");
    let send = |options: NodeOptions, lines: &[&str]| {
        let node = options.start();
        for line in lines {
            let reply = node.connect().call(&line.split(' ').collect::<Vec<_>>());
            assert!(!reply.expect("a reply").is_error(), "{line}");
        }
        node.stop().0
    };
    let options = send(NodeOptions::new(dir), &[create, "HSET k t red", "CAIRN.SNAPSHOT CREATE s"]);
    assert_output(&["check", "--deep"], dir, CLEAN, &["indexes: 2 checked against their keys"]);
    remove_from_index(&dir.join("shard-0.pool"), b"k");
    let told = ["the index 'i' of database 0 lacks 1 of its keys", create, "all keys are intact"];
    assert_output(&["check", "--deep"], dir, CORRUPT, &told);
    send(options, &["FT.DROPINDEX i", create]);
    assert_output(&["check", "--deep"], dir, CLEAN, &["clean"]);
}

/// Removes a key from index `i` of database 0, leaving all blocks valid.
fn remove_from_index(pool: &Path, key: &[u8]) {
    let kept = PoolOptions { capacity_bytes: 1 << 30, new_hash_key: [0; 2], new_uuid: [0; 16] };
    let (mut store, mut checkpointer, _) = Store::open_file(pool, &kept).expect("it opens");
    let (elements, name) = (store.key(b"ei"), [b"k", key].concat());
    let removed = store.edit(Db(0).derived(), &elements, |edit| edit.remove_named(&name));
    assert_eq!(removed.expect("intact"), Some(true));
    let sealed = store.seal().expect("something has changed");
    store.release(checkpointer.checkpoint(sealed).expect("it is committed"));
}

#[test]
#[ignore = "slow"]
fn a_sound_directory_is_clean_and_stays_as_it_is() {
    let scratch = filled();
    let dir = scratch.path();
    let before = fs::read(dir.join("shard-0.pool")).expect("a pool");
    assert_output(&["check"], dir, CLEAN, &["3205 keys", "not verified", "log", "clean"]);
    assert_output(&["check", "--deep"], dir, CLEAN, &["checksums verified", "clean"]);
    assert_output(
        &["inspect"],
        dir,
        CLEAN,
        &["superblock 0", "slabs by size class", "zset, skiplist"],
    );
    assert!(before == fs::read(dir.join("shard-0.pool")).expect("a pool"), "the pool was changed");
}

#[test]
fn a_running_node_is_not_checked_and_only_partly_inspected() {
    let (scratch, node) = standalone_node();
    fill(&node);
    let pid = node.pid().to_string();
    assert_output(&["check"], scratch.path(), REFUSED, &[&pid, "stop it first"]);
    let text = assert_output(
        &["inspect"],
        scratch.path(),
        CLEAN,
        &["running with pid", &pid, "superblock 1"],
    );
    assert!(!text.contains("slabs by size class"), "a running node's tree was walked: {text}");
    let (options, status) = node.stop();
    assert!(status.success(), "the node was disturbed");
    // The tool left no lock on the directory.
    options.start().stop();
}

#[test]
fn the_epoch_gap_after_a_crash_is_explained() {
    let (scratch, node) = standalone_node();
    fill(&node);
    let node = node.kill9().start();
    node.connect().call(&["SET", "one", "more"]).expect("a reply");
    node.stop();
    for tool in ["check", "inspect"] {
        assert_output(&[tool], scratch.path(), CLEAN, &["the numbers skip 16777216 after a crash"]);
    }
}

#[test]
fn one_corrupt_superblock_is_reported_as_repairable() {
    let scratch = filled();
    let pool = scratch.path().join("shard-0.pool");
    flip(&pool, 60);
    assert_output(
        &["check"],
        scratch.path(),
        REPAIRABLE,
        &["superblock 0", "next start", "intact"],
    );
    assert_output(&["inspect", "--summary"], scratch.path(), REPAIRABLE, &["damaged", ", active"]);
    flip(&pool, (1 << 20) + 60);
    assert_output(&["check"], scratch.path(), CORRUPT, &["both superblocks", "restore"]);
    assert_output(&["inspect"], scratch.path(), CORRUPT, &["damaged"]);
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_in_a_value_is_found_by_a_deep_check() {
    let scratch = filled();
    let pool = scratch.path().join("shard-0.pool");
    let at = find(&pool, "v".repeat(250).as_bytes());
    flip(&pool, at + 99);
    assert_output(&["check"], scratch.path(), CLEAN, &["--deep does"]);
    let parts = ["problem: a block whose checksum does not match", "at byte", "damaged"];
    assert_output(&["check", "--deep"], scratch.path(), CORRUPT, &parts);
}

#[test]
fn a_missing_or_corrupt_log_is_detected() {
    // With a long checkpoint interval and a kill, the writes exist only in the log.
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("epoch-ms", "60000").start();
    let mut conn = node.connect();
    conn.call(&["SET", "first", "a-value-to-be-found-in-the-log"]).expect("a reply");
    for _ in 0..10 {
        conn.call(&["SET", "later", "x"]).expect("a reply");
    }
    node.kill9();
    let dir = scratch.path();
    assert_output(&["check"], dir, CLEAN, &["clean"]);
    let segment = dir.join("log/000001.seg");
    let at = find(&segment, b"a-value-to-be-found");
    flip(&segment, at);
    let file = segment.display().to_string();
    assert_output(&["check"], dir, CORRUPT, &["problem: log:", &file, "at offset"]);
    assert_output(&["inspect"], dir, CORRUPT, &[&file]);
    fs::remove_dir_all(dir.join("log")).expect("the log can be removed");
    assert_output(&["check"], dir, CORRUPT, &["log", "missing", "ends at entry 0"]);
}

#[test]
fn too_little_address_space_is_refused_with_what_to_raise() {
    let scratch = Scratch::new(Medium::Memory);
    let script = "ulimit -v 1500000; exec \"$0\" --port 0 --memory 1gb --dir \"$1\"";
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(binary()).arg(scratch.path());
    let output = command.output().expect("a shell");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    for part in ["ulimit -v", "--memory", "addresses", "shard-0.pool"] {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no number"))
}

fn sum(rows: &Value, field: &str) -> u64 {
    rows.as_array().expect("rows").iter().map(|row| number(&row[field])).sum()
}

#[test]
fn inspect_totals_are_consistent() {
    let scratch = filled();
    let output = cairn(&["inspect", "--json"], scratch.path());
    let found: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let walk = &found["walk"];
    assert_eq!(number(&walk["keys"]), 3205);
    assert_eq!(sum(&walk["databases"], "keys"), 3205);
    assert_eq!(sum(&walk["databases"], "deadlines"), 100);
    assert_eq!(sum(&walk["types"], "keys"), 3205);
    assert_eq!(sum(&walk["types"], "bytes"), sum(&walk["databases"], "bytes"));
    assert_eq!(sum(&walk["kinds"], "bytes"), number(&walk["live_bytes"]));
    assert_eq!(sum(&walk["classes"], "live"), number(&walk["blocks"]));
    assert_eq!(sum(&walk["classes"], "leaked"), 0);
    let classes = walk["classes"].as_array().expect("classes").iter();
    let taken: u64 =
        classes.map(|class| number(&class["block_bytes"]) * number(&class["live"])).sum();
    assert_eq!(taken, number(&walk["live_bytes"]));
    let slabs = sum(&walk["classes"], "slabs");
    assert_eq!(slabs * 65536, number(&walk["slab_bytes"]));
    let all = slabs + number(&walk["free_slabs"]);
    let used = number(&found["superblock_in_use"]) as usize;
    let fields = &found["superblocks"][used]["fields"];
    assert_eq!(number(&fields["extents"]) * 32, all);
    let tree = |name: &str| {
        let types = walk["types"].as_array().expect("types").iter();
        let rows = types.filter(|row| row["type"] == name);
        rows.map(|row| (number(&row["trees"]), number(&row["tree_elements"]))).collect::<Vec<_>>()
    };
    assert_eq!(tree("zset"), [(1, 3000)]);
    assert_eq!(tree("list"), [(1, 3000)]);
    let depths = walk["keys_by_trie_depth"].as_array().expect("depths").iter();
    assert_eq!(depths.map(number).sum::<u64>(), 3205);
    let log = &found["log"];
    let shard = &log["shards"][0];
    assert_eq!(number(&shard["last"]["index"]), number(&fields["applied"]["index"]));
    assert_eq!(number(&shard["vote"]["node"]), 1);
    assert!(sum(&log["segments"], "bytes") > 0);
}

#[test]
fn an_empty_pool_file_is_reported_as_corrupt() {
    let scratch = filled();
    fs::write(scratch.path().join("shard-0.pool"), "").expect("the pool is emptied");
    let parts = ["both superblocks are damaged", "shard-0.pool", "restore"];
    assert_output(&["check"], scratch.path(), CORRUPT, &parts);
    assert_output(&["check", "--deep"], scratch.path(), CORRUPT, &parts);
    let text = assert_output(&["inspect"], scratch.path(), CORRUPT, &["the file ends before it"]);
    assert!(!text.contains("ulimit"), "{text}");
}

fn get(node: &Node, key: &str) -> Option<String> {
    let reply = node.connect().call(&["GET", key]).expect("a reply");
    reply.bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

/// Returns the log segment that contains `needle`.
fn segment_with(dir: &Path, needle: &[u8]) -> PathBuf {
    let mut segments =
        fs::read_dir(dir.join("log")).expect("a log").flatten().map(|file| file.path());
    let holds = |path: &PathBuf| {
        let bytes = fs::read(path).expect("a segment");
        bytes.windows(needle.len()).any(|window| window == needle)
    };
    segments.find(holds).expect("the log has it")
}

/// For a log that fails startup, `cairn repair` first reports what it can keep, and repairs only
/// with `--accept-loss`.
// Promise: reference/failure-modes.md#at-startup
#[test]
#[ignore = "slow"]
fn a_corrupt_log_is_repaired_as_far_as_possible() {
    let scratch = Scratch::new(Medium::Memory);
    let dir = scratch.path();
    let node = NodeOptions::new(dir).start();
    node.connect().call(&["SET", "committed", "long ago"]).expect("a reply");
    let (options, _) = node.stop();
    let node = options.set("epoch-ms", "60000").start();
    for key in ["before", "damaged-by-a-bit", "behind"] {
        node.connect().call(&["SET", key, key]).expect("a reply");
    }
    let options = node.kill9();
    assert_output(&["repair"], dir, CLEAN, &["nothing to repair"]);
    let segment = segment_with(dir, b"damaged-by-a-bit");
    flip(&segment, find(&segment, b"damaged-by-a-bit"));
    let refusal = options.try_start().expect_err("the log is damaged");
    assert!(refusal.text.contains("cairn repair"), "{}", refusal.text);

    let parts =
        ["kept: the pool", "kept: entries", " UTC", "lost: ", "cannot be read", "--accept-loss"];
    assert_output(&["repair"], dir, CORRUPT, &parts);
    assert!(options.try_start().is_err(), "nothing was changed");
    // A cluster member is not repaired: it recovers from its peers.
    fs::write(dir.join("node.json"), MEMBER).expect("written");
    assert_output(
        &["repair", "--accept-loss"],
        dir,
        REFUSED,
        &["member", "empty --dir", "node.json"],
    );
    fs::remove_file(dir.join("node.json")).expect("removed");
    assert_output(&["repair", "--accept-loss"], dir, CLEAN, &["repaired", "log.damaged-1"]);
    assert_output(&["check", "--deep"], dir, CLEAN, &["clean"]);

    let node = options.start();
    assert_eq!(get(&node, "committed").as_deref(), Some("long ago"));
    assert_eq!(get(&node, "before").as_deref(), Some("before"));
    assert_eq!(get(&node, "behind"), None);
    node.connect().call(&["SET", "later", "x"]).expect("a reply");
    let node = node.kill9().start();
    assert_eq!(get(&node, "later").as_deref(), Some("x"));
    node.stop();
    assert!(dir.join("log.damaged-1").is_dir());

    // The whole log is lost, so only the pool's data remains.
    fs::remove_dir_all(dir.join("log")).expect("removed");
    assert_output(&["repair"], dir, CORRUPT, &["is missing", "kept: the pool"]);
    let refusal = options.try_start().expect_err("its log was removed");
    assert!(refusal.text.contains("cairn repair"), "{}", refusal.text);
    assert_output(&["repair", "--accept-loss"], dir, CLEAN, &["repaired"]);
    let node = options.start();
    assert_eq!(get(&node, "later").as_deref(), Some("x"));
    node.stop();
}

/// Creates a standalone node with two data shards besides shard 0.
fn create_sharded(dir: &Path) -> NodeOptions {
    let options = NodeOptions::new(dir).set("memory", "256mb").set("shards", "2");
    let node = options.start();
    await_sharded(node.address(), 2, Duration::from_secs(60));
    fill_with(&node, 0..500);
    node.stop().0
}

fn fill_with(node: &Node, numbers: std::ops::Range<usize>) {
    let sets = numbers.map(|n| ["SET".to_owned(), format!("key:{n}"), "x".repeat(50)].to_vec());
    let replies = node.connect().call_all(&sets.collect::<Vec<_>>()).expect("answered");
    assert!(replies.iter().all(|reply| reply.text() == "OK"));
}

#[test]
#[ignore = "slow"]
fn every_pool_of_a_directory_is_inspected() {
    let scratch = Scratch::new(Medium::Memory);
    let dir = scratch.path();
    create_sharded(dir);
    assert_output(&["inspect"], dir, CLEAN, &["shard-0.pool", "shard-1.pool", "shard-2.pool"]);
    let text = assert_output(&["inspect", "--json"], dir, CLEAN, &[]);
    let found: Value = serde_json::from_str(&text).expect("JSON");
    let others = found["other_pools"].as_array().expect("pools").iter();
    let keys: Vec<u64> =
        others.map(|pool| pool["walk"]["databases"][0]["keys"].as_u64().unwrap_or(0)).collect();
    assert!(keys.len() == 2 && keys.iter().all(|keys| *keys > 100), "{keys:?}");
    assert_eq!(keys.iter().sum::<u64>(), 500);
    // Corrupt the last pool's superblocks in turn.
    let pool = dir.join("shard-2.pool");
    flip(&pool, 60);
    assert_output(&["inspect", "--summary"], dir, REPAIRABLE, &["damaged"]);
    flip(&pool, (1 << 20) + 60);
    assert_output(&["inspect"], dir, CORRUPT, &["shard-2.pool"]);
}

/// Entries of other shards after the corruption are kept.
// Promise: reference/failure-modes.md#at-startup
#[test]
#[ignore = "slow"]
fn a_corrupt_log_is_repaired_per_shard() {
    let scratch = Scratch::new(Medium::Memory);
    let dir = scratch.path();
    let node = create_sharded(dir).set("epoch-ms", "60000").start();
    let mut conn = node.connect();
    // One key in each data shard.
    let [there, other] = ["foo", "bar"];
    for (key, value) in
        [(there, "before"), (there, "damaged-by-a-bit"), (there, "lost"), (other, "behind")]
    {
        assert_eq!(conn.call(&["SET", key, value]).expect("a reply").text(), "OK");
    }
    let options = node.kill9();
    assert_output(&["repair"], dir, CLEAN, &["nothing to repair"]);
    let segment = segment_with(dir, b"damaged-by-a-bit");
    flip(&segment, find(&segment, b"damaged-by-a-bit"));
    options.try_start().expect_err("the log is damaged");
    let parts = ["shard 0:", "shard 1:", "shard 2:", "lost: entries", "cannot be read"];
    assert_output(&["repair"], dir, CORRUPT, &parts);
    assert_output(&["repair", "--accept-loss"], dir, CLEAN, &["repaired"]);
    assert_output(&["check", "--deep"], dir, CLEAN, &["clean"]);
    let node = options.start();
    assert_eq!(get(&node, there).as_deref(), Some("before"));
    assert_eq!(get(&node, other).as_deref(), Some("behind"));
    fill_with(&node, 500..600);
    let node = node.kill9().start();
    assert_eq!(node.connect().call(&["DBSIZE"]).expect("a reply").int(), Some(602));
}

/// The `node.json` of a cluster member that has voted.
const MEMBER: &str = r#"{"version": 1, "node": 5, "cluster": "000102030405060708090a0b0c0d0e0f",
    "first_members": [], "promised": null, "has_voted": true}"#;
