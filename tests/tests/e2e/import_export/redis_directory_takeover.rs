//! Starting a new node in Redis's data directory, and `cairn import` of the same files.
//!
//! `files/` has AOFs written by Redis 6.2.6 and 8.8.0. Their short TTLs have expired.

use std::fs::OpenOptions;
use std::io::Write;
use std::process::Command;

use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::process::{self, eventually};
use cairn_tests::resp::push_request;

use super::*;
use crate::shards::check;

const TIMEOUT: Duration = Duration::from_secs(60);
const AOF: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// Lists the file names in a directory, except the lock and the socket.
pub(super) fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory").flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.filter(|name| !name.starts_with("cairn.")).collect();
    names.sort();
    names
}

pub(super) fn commands(lines: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    lines.iter().for_each(|line| push_request(&mut out, &line.split(' ').collect::<Vec<_>>()));
    out
}

/// Creates a directory with a single AOF that holds these commands.
pub(super) fn with_aof(lines: &[&str]) -> Scratch {
    let scratch = Scratch::new(Medium::Memory);
    fs::write(scratch.path().join("appendonly.aof"), commands(lines)).expect("written");
    scratch
}

/// Returns a copy of the fixture files written by this Redis version.
pub(super) fn recorded(version: &str) -> Scratch {
    let from =
        format!("{}/tests/e2e/import_export/files/redis-{version}", env!("CARGO_MANIFEST_DIR"));
    copy_of(Path::new(&from), "-r")
}

/// Copies a directory with `cp` and the given flag.
pub(super) fn copy_of(dir: &Path, flag: &str) -> Scratch {
    let scratch = Scratch::new(Medium::Memory);
    let status = Command::new("cp").arg(flag).arg(dir.join(".")).arg(scratch.path()).status();
    assert!(status.expect("cp").success());
    scratch
}

fn append(path: &Path, bytes: &[u8]) {
    OpenOptions::new()
        .append(true)
        .open(path)
        .and_then(|mut it| it.write_all(bytes))
        .expect("written");
}

/// Asserts that two attempts to start fail with `reason` and leave the directory unchanged.
#[track_caller]
fn assert_refused(options: &NodeOptions, reason: &str) {
    let before = names(options.dir());
    for _ in 0..2 {
        let refusal = options.try_start().expect_err("it must not start");
        assert!(!refusal.status.success() && refusal.text.contains(reason), "{refusal:?}");
        assert_eq!(names(options.dir()), before);
    }
}

/// Starts Redis with data in an RDB file, in the AOF base, and in the AOF commands after it.
fn redis_with_history(dir: &Path, options: &[&str]) -> Peer {
    let redis = redis(dir, &[&AOF[..], options].concat());
    let mut conn = redis.connect();
    fill(redis.address(), 0..6);
    ask(
        &mut conn,
        &[
            "FUNCTION",
            "LOAD",
            "#!lua name=l\nredis.register_function('one', function() return 1 end)",
        ],
    );
    ask(&mut conn, &["SAVE"]);
    ask(&mut conn, &["BGREWRITEAOF"]);
    assert!(eventually(TIMEOUT, || {
        ask(&mut conn, &["INFO", "persistence"]).text().contains("aof_rewrite_in_progress:0")
    }));
    fill(redis.address(), 6..12);
    ask(&mut conn, &["RPUSH", "last", "write"]);
    redis
}

// Promise: reference/import-export.md#loading-at-first-start
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_new_node_loads_the_rdb_file_once_and_moves_it_aside() {
    let scratch = Scratch::new(Medium::Memory);
    let redis = redis(scratch.path(), &["--dbfilename", "my.rdb"]);
    fill(redis.address(), 0..10);
    add_large(&mut redis.connect());
    ask(&mut redis.connect(), &["SAVE"]);
    let original = fs::read(scratch.path().join("my.rdb")).expect("saved");
    let node = NodeOptions::new(scratch.path()).set("dbfilename", "my.rdb").start();
    assert!(assert_same(redis.address(), node.address()) > 10);
    assert!(!scratch.path().join("my.rdb").exists());
    assert!(fs::read(scratch.path().join("redis-original/my.rdb")).expect("kept") == original);
    check(&mut node.connect(), &[("FCALL one 0", "1"), ("FLUSHALL", "OK"), ("SET new 1", "OK")]);
    let node = node.kill9().start();
    assert_eq!(contents(node.address()).len(), 1);
}

// Promise: reference/import-export.md#loading-at-first-start
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_new_node_replays_a_multi_part_aof_in_preference_to_the_rdb_file() {
    for preamble in ["yes", "no"] {
        let scratch = Scratch::new(Medium::Memory);
        let own = [
            "--appenddirname",
            "aof",
            "--appendfilename",
            "a b",
            "--aof-use-rdb-preamble",
            preamble,
        ];
        let redis = redis_with_history(scratch.path(), &own);
        let options = NodeOptions::new(scratch.path()).set("appenddirname", "aof");
        assert_refused(&options, "still writes to Redis's files");
        let scratch = copy_of(scratch.path(), "-a");
        let options = options.in_dir(scratch.path());
        assert_refused(&options, "appendonly.aof.manifest");
        let node = options.set("appendfilename", "a b").set("appendonly", "yes").start();
        assert!(assert_same(redis.address(), node.address()) > 10);
        check(&mut node.connect(), &[("FCALL one 0", "1")]);
        assert_eq!(names(&scratch.path().join("redis-original")), ["aof", "dump.rdb"]);
    }
}

#[needs(redis)]
#[test]
fn appendonly_no_loads_the_rdb_file_and_never_ignores_the_only_data() {
    let scratch = with_aof(&["SET from aof"]);
    let options = NodeOptions::new(scratch.path()).set("appendonly", "no");
    assert_refused(&options, "--appendonly yes");
    check(&mut redis(scratch.path(), &[]).connect(), &[("SET from rdb", "OK"), ("SAVE", "OK")]);
    check(&mut options.start().connect(), &[("GET from", "rdb")]);
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_stale_aof_does_not_win_by_the_time_of_its_copy() {
    let original = with_aof(&["SET from aof"]);
    check(&mut redis(original.path(), &[]).connect(), &[("SET from rdb", "OK"), ("SAVE", "OK")]);
    std::thread::sleep(Duration::from_millis(1100));
    let copy = copy_of(original.path(), "-r");
    assert_refused(&NodeOptions::new(copy.path()), "copied without their times");
    let copy = copy_of(original.path(), "-a");
    check(&mut NodeOptions::new(copy.path()).start().connect(), &[("GET from", "rdb")]);
}

// Promise: reference/import-export.md#load-failures
#[test]
#[ignore = "slow"]
fn a_start_that_fails_after_the_load_leaves_the_files_to_redis() {
    let scratch = with_aof(&["INCR n"]);
    let options = NodeOptions::new(scratch.path());
    assert_refused(&options.clone().set("unixsocket", "/missing/dir/socket"), "back in place");
    check(&mut options.start().connect(), &[("GET n", "1")]);
}

fn check_redis_6(address: SocketAddr) {
    check(
        &mut Conn::open(address).expect("it listens"),
        &[
            ("DBSIZE", "4"),
            ("LINDEX list 2", "c"),
            ("LLEN list", "3"),
            ("ZSCORE z m", "1.5"),
            ("PTTL renewed", "-1"),
            ("GET counter", "5"),
            ("SELECT 3", "OK"),
            ("PEXPIRETIME set", "4102444800000"),
        ],
    );
}

pub(super) fn check_redis_8(address: SocketAddr) {
    let mut conn = Conn::open(address).expect("it listens");
    check(
        &mut conn,
        &[("HLEN small", "3"), ("EXISTS spent", "0"), ("VCARD v", "1"), ("GET n", "3")],
    );
    check(&mut conn, &[("HGET later kept", "2"), ("XACK s g 1-1", "1")]);
    for (key, field, wanted) in [
        ("small", "kept", -1),
        ("small", "plain", -1),
        ("small", "gone", -2),
        ("small", "far", 4_102_444_800_000),
        ("large", "kept", 4_102_444_800_000),
        ("later", "kept", -1),
        ("later", "gone", -2),
    ] {
        let time = ask(&mut conn, &["HPEXPIRETIME", key, "FIELDS", "1", field]);
        assert_eq!(time.items()[0].int(), Some(wanted), "{key} {field}");
    }
}

#[test]
#[ignore = "slow"]
fn aofs_of_redis_6_and_8_are_loaded_and_nothing_expires_during_the_replay() {
    let scratch = recorded("6.2");
    check_redis_6(NodeOptions::new(scratch.path()).start().address());
    let scratch = recorded("8.8");
    check_redis_8(NodeOptions::new(scratch.path()).start().address());
}

#[test]
#[ignore = "slow"]
fn only_the_end_of_the_last_file_may_be_truncated() {
    let scratch = with_aof(&["SET a 1", "MULTI", "INCR a", "EXEC", "MULTI", "INCR a"]);
    append(&scratch.path().join("appendonly.aof"), b"*2\r\n$4\r\nIN");
    let options = NodeOptions::new(scratch.path());
    assert_refused(&options.clone().set("aof-load-truncated", "no"), "aof-load-truncated no");
    let node = options.start();
    check(&mut node.connect(), &[("GET a", "2")]);
    assert!(node.eventually_logs("ends within a command or transaction"));

    let scratch = recorded("8.8");
    let (options, dir) = (NodeOptions::new(scratch.path()), scratch.path().join("appendonlydir"));
    append(&dir.join("appendonly.aof.manifest"), b"file more seq 9 type i\n");
    assert_refused(&options, "more: No such file");
    fs::write(dir.join("more"), "").expect("written");
    append(&dir.join("appendonly.aof.2.incr.aof"), b"*2\r\n");
    assert_refused(&options, "not the last file");
}

// Promise: reference/import-export.md#load-failures
#[test]
#[ignore = "slow"]
fn a_node_does_not_start_on_files_that_it_cannot_load_whole() {
    let scratch = with_aof(&["SET a 1", "BF.ADD filter x", "SET b 2"]);
    let options = NodeOptions::new(scratch.path());
    assert_refused(&options, "`--skip-unsupported yes`");
    let node = options.set("skip-unsupported", "yes").start();
    check(&mut node.connect(), &[("DBSIZE", "2")]);
    assert!(node.eventually_logs("left out: the command 'BF.ADD filter'"));

    let scratch = with_aof(&["SET a 1"]);
    append(
        &scratch.path().join("appendonly.aof"),
        &[b"junk\r\n", &commands(&["SET b 2"])[..]].concat(),
    );
    assert_refused(&NodeOptions::new(scratch.path()), "corrupt after byte 27");

    let base = fs::read(recorded("8.8").path().join("appendonlydir/appendonly.aof.2.base.rdb"));
    let (base, scratch) = (base.expect("recorded"), Scratch::new(Medium::Memory));
    let mut flipped = base.clone();
    *flipped.last_mut().expect("a checksum") ^= 1;
    for (bytes, reason) in
        [(&base[..base.len() - 20], "cut short"), (&flipped, "checksum"), (&[], "shorter")]
    {
        fs::write(scratch.path().join("dump.rdb"), bytes).expect("written");
        assert_refused(&NodeOptions::new(scratch.path()), reason);
    }
}

// Promise: reference/import-export.md#load-failures
#[test]
#[ignore = "slow"]
fn too_little_memory_fails_the_start_and_evicts_nothing() {
    let lines: Vec<String> = (0..45).map(|key| format!("SETRANGE k{key} 1000000 x")).collect();
    let scratch = with_aof(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    let options = NodeOptions::new(scratch.path()).set("maxmemory-policy", "allkeys-lru");
    assert_refused(&options.clone().set("memory", "16mb"), "does not fit in the memory limit");
    assert_refused(&options.clone().set("memory", "32mb"), "the data needs");
    let node = options.set("memory", "64mb").start();
    check(&mut node.connect(), &[("SET more 1", "OK"), ("DBSIZE", "46")]);
    assert_eq!(node.number("maxmemory"), 64 << 20);
}

// Promise: reference/import-export.md#load-failures
#[test]
#[ignore = "slow"]
fn a_load_that_is_killed_or_stopped_begins_again() {
    let scratch = Scratch::new(Medium::Memory);
    let (dir, aof) = (scratch.path(), scratch.path().join("appendonly.aof"));
    let staging = dir.join("redis-load.tmp");
    // Slow scripts ensure that the signal arrives during the load.
    let slow = "EVAL for\ti=1,3e6\tdo\tend 0";
    let lines = [vec!["INCR n"], vec![slow; 300]].concat();
    fs::write(&aof, commands(&lines)).expect("written");
    for signal in ["KILL", "TERM"] {
        let mut node = tool::command(&["--port", "0", "--memory", "64mb", "--dir", text(dir)]);
        let mut node = node.stderr(Stdio::null()).spawn().expect("it runs");
        let holder = || fs::read_to_string(staging.join("cairn.lock")).unwrap_or_default();
        let earlier = holder();
        let has_begun = eventually(TIMEOUT, || staging.join("log").exists() && holder() != earlier);
        process::signal(node.id(), signal);
        assert!(!process::wait(&mut node, TIMEOUT).expect("it ends").success() && has_begun);
        assert!(aof.exists() && !dir.join("shard-0.pool").exists());
    }
    // Simulate Redis running again and changing the AOF.
    fs::write(&aof, commands(&["INCR n", "INCR m"])).expect("written");
    let node = NodeOptions::new(dir).start();
    check(&mut node.connect(), &[("GET n", "1"), ("GET m", "1")]);
    assert!(!staging.exists());
}

#[test]
#[ignore = "slow"]
fn a_takeover_that_ends_between_two_renames_is_completed_or_repeated() {
    let steps = ["redis-files.json", "shard-0.pool", "log", "appendonly.aof"];
    for undone in 1..=steps.len() {
        let scratch = with_aof(&["INCR n"]);
        let (dir, staging) = (scratch.path(), scratch.path().join("redis-load.tmp"));
        let node = NodeOptions::new(dir).set("save-rdb", "no").start();
        let options = node.stop().0.without("save-rdb");
        fs::create_dir(&staging).expect("made");
        let mut wanted = "1";
        for name in &steps[..undone] {
            if *name == "appendonly.aof" {
                // Until the takeover has moved the AOF aside, Redis may run again and append to it.
                fs::rename(dir.join("redis-original").join(name), dir.join(name)).expect("moved");
                append(&dir.join(name), &commands(&["INCR n"]));
                wanted = "2";
            } else {
                fs::rename(dir.join(name), staging.join(name)).expect("moved");
            }
        }
        check(&mut options.start().connect(), &[("GET n", wanted), ("SAVE", "OK")]);
        assert!(dir.join("dump.rdb").exists() && !staging.exists(), "{undone}");
    }
}

// Promise: reference/import-export.md#loading-at-first-start
#[test]
#[ignore = "slow"]
fn a_cluster_does_not_start_empty_on_the_files_of_redis() {
    let scratch = Scratch::new(Medium::Memory);
    let options = Cluster::plan_of(scratch.path(), 1).options(0);
    fs::create_dir(options.dir()).expect("made");
    fs::write(options.dir().join("appendonly.aof"), commands(&["SET old 1"])).expect("written");
    let copy = copy_of(options.dir(), "-a");
    assert_refused(&options, "`--expect 1` and without --join");
    let first = options.clone().without("join").start();
    assert_eq!(call_ok(first.address(), &["GET", "old"]).text(), "1");
    drop(first);

    let ignoring = options.in_dir(copy.path()).set("load-redis-files", "no").start();
    assert_eq!(call_ok(ignoring.address(), &["DBSIZE"]).int(), Some(0));
    assert!(copy.path().join("appendonly.aof").exists());
}

// Promise: reference/import-export.md#loading-at-first-start
#[test]
#[ignore = "slow"]
fn a_node_with_a_pool_ignores_the_files_of_redis_only_if_told_to() {
    let scratch = Scratch::new(Medium::Memory);
    let (options, _) = NodeOptions::new(scratch.path()).start().stop();
    let dump = scratch.path().join("dump.rdb");
    fs::write(&dump, "of Redis").expect("written");
    assert_refused(&options, "a backup was put here");
    let node = options.set("load-redis-files", "no").start().stop().0.start();
    assert!(node.eventually_logs("dump.rdb is not loaded"));
    assert_eq!(fs::read(&dump).expect("left alone"), b"of Redis");
    // SAVE must replace Redis's old dump.rdb, or a backup job would keep copying stale data.
    check(&mut node.connect(), &[("DBSIZE", "0"), ("SAVE", "OK")]);
    assert!(fs::read(&dump).expect("saved").starts_with(b"REDIS"));
    assert_eq!(
        fs::read(scratch.path().join("redis-original/dump.rdb")).expect("kept"),
        b"of Redis"
    );
}

// Promise: reference/import-export.md#file-import
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn import_gives_a_sharded_target_with_keys_the_result_of_an_aof() {
    let (here, data) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let redis = redis_with_history(here.path(), &[]);
    let node = NodeOptions::new(data.path()).set("shards", "4").start();
    await_sharded(node.address(), 4, TIMEOUT);
    let (to, aof_dir) = (node.address().to_string(), here.path().join("appendonlydir"));
    let said = cairn(&["import", text(&aof_dir), "--check"]).expect("it is whole");
    assert!(said.contains("whole: "), "{said}");
    cairn(&["import", text(&aof_dir), "--to", &to]).expect("imported");
    assert_same(redis.address(), node.address());
    // Replaying the AOF's commands on the target would duplicate list elements.
    let manifest = aof_dir.join("appendonly.aof.manifest");
    cairn(&["import", text(&manifest), "--to", &to, "--replace"]).expect("imported");
    assert_same(redis.address(), node.address());

    let flushing = with_aof(&["SET gone 1", "FLUSHALL", "RPUSH last other", "SET new 1"]);
    cairn(&["import", text(flushing.path()), "--to", &to, "--keep"]).expect("imported");
    check(
        &mut node.connect(),
        &[("LINDEX last -1", "write"), ("GET new", "1"), ("EXISTS gone", "0")],
    );
}

#[test]
#[ignore = "slow"]
fn import_reads_the_commands_after_a_preamble_whatever_the_files_name() {
    let (scratch, (_data, node)) = (recorded("6.2"), cairn_tests::node::standalone_node());
    let aof = fs::File::open(scratch.path().join("appendonly.aof")).expect("recorded");
    let mut import =
        tool::command(&["import", "-", "--quiet", "--to", &node.address().to_string()]);
    assert!(import.stdin(aof).status().expect("it runs").success());
    check_redis_6(node.address());

    let (scratch, (_data, node)) = (recorded("8.8"), cairn_tests::node::standalone_node());
    cairn(&["import", text(scratch.path()), "--to", &node.address().to_string()])
        .expect("imported");
    check_redis_8(node.address());
    let base = scratch.path().join("appendonlydir/appendonly.aof.2.base.rdb");
    assert!(cairn(&["import", text(&base), "--check"]).expect("whole").contains("only one part"));
}
