//! RDB files written by a running node: SAVE, BGSAVE, save points, shutdown, and `redis-cli --rdb`.

use std::process::{Command, Output};

use super::redis_directory_takeover::{check_redis_8, copy_of, names, recorded, with_aof};
use cairn_tests::artifacts;
use cairn_tests::cluster::Cluster;
use cairn_tests::node::binary;
use cairn_tests::node::standalone_node;
use cairn_tests::process::{self, eventually};

use super::*;
use crate::databases::pipeline;
use crate::shards::{call_text, check};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the contents that Redis loads from a copy of the file.
fn loaded_by_redis(file: &Path) -> Contents {
    let scratch = Scratch::new(Medium::Memory);
    fs::copy(file, scratch.path().join("dump.rdb")).expect("the file is there");
    contents(redis(scratch.path(), &[]).address())
}

fn await_saves(node: &Node, count: u64) {
    assert!(eventually(TIMEOUT, || node.number("rdb_saves") >= count), "{}", node.log());
}

// Promise: reference/import-export.md#rdb-saves
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn save_and_bgsave_write_an_rdb_file_where_redis_had_its_files() {
    let scratch = with_aof(&["SET old 1"]);
    let dump = scratch.path().join("dump.rdb");
    // Restart, to check that the node still knows that it took over Redis's files.
    let node = NodeOptions::new(scratch.path()).start().kill9().start();
    let mut conn = node.connect();
    fill(node.address(), 0..10);
    assert!(node.number("rdb_changes_since_last_save") > 100 && node.number("rdb_saves") == 0);
    check(&mut conn, &[("SAVE", "OK")]);
    assert!(assert_equal(contents(node.address()), loaded_by_redis(&dump)) > 10);
    assert_eq!(ask(&mut conn, &["CONFIG", "GET", "dbfilename"]).items()[1].text(), "dump.rdb");

    // The file has all writes before BGSAVE, and none after its reply.
    check(&mut conn, &[("SET last 1", "OK")]);
    let before = contents(node.address());
    check(&mut conn, &[("BGSAVE", "Background saving started"), ("FLUSHALL", "OK")]);
    await_saves(&node, 2);
    assert_equal(before, loaded_by_redis(&dump));
    assert!(node.number("rdb_changes_since_last_save") > 0);

    check(&mut conn, &[("MULTI", "OK"), ("BGSAVE", "QUEUED"), ("ECHO after", "QUEUED")]);
    let replies: Vec<String> = ask(&mut conn, &["EXEC"]).items().iter().map(Reply::text).collect();
    assert_eq!(replies, ["Background saving started", "after"]);
    await_saves(&node, 3);
    assert_eq!(node.number("rdb_changes_since_last_save"), 0);
    assert_eq!(node.info("rdb_bgsave_in_progress"), "0");
}

// Promise: reference/import-export.md#rdb-saves
#[test]
fn a_new_node_writes_a_file_only_when_asked() {
    let scratch = Scratch::new(Medium::Memory);
    let (options, dump) = (NodeOptions::new(scratch.path()), scratch.path().join("dump.rdb"));
    let node = options.start();
    check(&mut node.connect(), &[("SET k 1", "OK")]);
    let node = node.stop().0.start();
    assert!(!dump.exists());
    check(&mut node.connect(), &[("SAVE", "OK"), ("SET k 2", "OK")]);
    let saved = fs::read(&dump).expect("saved");
    assert!(node.stop().0.start().stop().1.success());
    assert!(fs::read(&dump).expect("kept") == saved, "one SAVE starts no automatic saves");
}

// Promise: reference/import-export.md#rdb-saves
#[test]
#[ignore = "slow"]
fn directives_ask_for_a_file_in_a_new_directory() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("save", "1 1").start();
    check(&mut node.connect(), &[("SET k 1", "OK")]);
    assert!(eventually(Duration::from_secs(10), || scratch.path().join("dump.rdb").exists()));

    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("dbfilename", "my.rdb").start();
    assert!(node.stop().1.success() && scratch.path().join("my.rdb").exists());
}

/// Returns the summary of `cairn import --check`.
fn checked(file: &Path) -> String {
    cairn(&["import", text(file), "--check"]).expect("it is whole")
}

// Promise: reference/import-export.md#rdb-saves
#[test]
#[ignore = "slow"]
fn snapshots_and_branches_do_not_stop_saves() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("save-rdb", "yes").start();
    let (mut conn, dump) = (node.connect(), scratch.path().join("dump.rdb"));
    pipeline(&mut conn, ["SELECT 20", "SET a 1", "CAIRN.DB SNAPSHOT s", "CAIRN.DB BRANCH"]);
    check(&mut conn, &[("SET b 1", "OK"), ("SAVE", "OK")]);
    assert!(checked(&dump).contains("whole: 2 keys"));
    check(&mut conn, &[("SET c 1", "OK")]);
    process::terminate(node.pid());
    let (options, status, log) = node.wait();
    assert!(status.success() && log.contains("all data except 2 snapshots or branches"), "{log}");
    assert!(checked(&dump).contains("whole: 3 keys"));
    // The error warns the operator that the pool holds data that no file has.
    fs::write(&dump, "of Redis").expect("written");
    assert!(options.try_start().expect_err("which one?").text.contains("no file has"));
}

// Promise: reference/import-export.md#rdb-saves
#[test]
#[ignore = "slow"]
fn a_save_without_artifacts_renews_the_file_and_fails_visibly() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("save-rdb", "yes").start();
    let (mut conn, dump) = (node.connect(), scratch.path().join("dump.rdb"));
    check(&mut conn, &[("SET k 1", "OK"), ("SAVE", "OK")]);
    let saved_at = call_text(&mut conn, "LASTSAVE");
    artifacts::put(&mut conn, "model", b"weights").expect("stored");
    std::thread::sleep(Duration::from_millis(1100));
    check(&mut conn, &[("SET new 1", "OK"), ("SAVE", "ERR the RDB file cannot hold 1 artifacts*")]);
    assert!(checked(&dump).contains("whole: 2 keys"));
    assert_eq!((node.info("rdb_last_bgsave_status"), node.number("rdb_saves")), ("err".into(), 1));
    check(&mut conn, &[("LASTSAVE", &saved_at)]);
    process::terminate(node.pid());
    let (options, status, log) = node.wait();
    assert!(!status.success() && log.contains("is NOT up to date"), "{log}");
    let node = options.set("save-rdb-accept-loss", "yes").start();
    check(&mut node.connect(), &[("EXISTS model", "1"), ("SAVE", "OK")]);
}

/// Runs a node on the files in `dir`, gives a hash field a TTL, stops it, and returns its log.
fn stop_with_field_ttl(options: &NodeOptions) -> String {
    let node = options.start();
    check(&mut node.connect(), &[("HSETEX h PXAT 4102444800000 FIELDS 1 f v", "1")]);
    process::terminate(node.pid());
    let (_, status, log) = node.wait();
    assert!(status.success(), "{log}");
    log
}

// Promise: reference/import-export.md#returning-the-directory-to-redis
#[test]
#[ignore = "slow"]
fn the_file_has_the_format_of_the_server_whose_files_were_loaded() {
    let scratch = Scratch::new(Medium::Memory);
    let (options, dump) = (NodeOptions::new(scratch.path()), scratch.path().join("dump.rdb"));
    fs::write(&dump, b"VALKEY080\xfa\x0avalkey-ver\x059.1.0\xff\0\0\0\0\0\0\0\0").expect("written");
    for _ in 0..2 {
        let log = stop_with_field_ttl(&options);
        assert!(log.contains("can take over. The file needs Valkey 9.0"), "{log}");
        assert!(fs::read(&dump).expect("saved").starts_with(b"VALKEY080"));
        let _ = fs::remove_dir_all(scratch.path().join("redis-original"));
    }
    stop_with_field_ttl(&options.set("save-rdb-for", "redis-8.8"));
    assert!(fs::read(&dump).expect("saved").starts_with(b"REDIS0012"));
}

/// Which half runs depends on the server in `PATH`. Redis 7.0 has no field TTLs.
// Promise: reference/import-export.md#returning-the-directory-to-redis
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn the_server_takes_over_with_field_ttls_or_cairn_says_so_and_starts_again() {
    let scratch = Scratch::new(Medium::Memory);
    let (dir, flags) = (scratch.path(), ["--appendonly", "yes", "--appendfsync", "always"]);
    let has_field_ttls = {
        let server = redis(dir, &flags);
        check(&mut server.connect(), &[("SET k 1", "OK")]);
        call_text(&mut server.connect(), "HSETEX old EX 900 FIELDS 1 f v") == "1"
    };
    let options = NodeOptions::new(dir).set("appendonly", "yes");
    let log = stop_with_field_ttl(&options);
    assert_eq!(log.contains("Redis can take over"), has_field_ttls, "{log}");
    let assert_whole = |conn: &mut Conn| {
        let time = ask(conn, &["HPEXPIRETIME", "h", "FIELDS", "1", "f"]);
        assert_eq!(time.items()[0].int(), Some(4_102_444_800_000));
        check(conn, &[("GET k", "1")]);
    };
    if has_field_ttls {
        return assert_whole(&mut redis(dir, &flags).connect());
    }
    let mut server = Command::new(external_programs::program("redis-server"));
    server.args(["--port", "0", "--unixsocket", "socket"]).args(flags);
    let mut server = server.current_dir(dir).stdout(Stdio::null()).spawn().expect("it starts");
    let status = process::wait(&mut server, TIMEOUT);
    let _ = server.kill().and_then(|()| server.wait());
    assert_eq!(status.and_then(|status| status.code()), Some(1), "it refuses the file");
    assert_whole(&mut options.start().connect());
    assert!(!dir.join("appendonlydir").exists());
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn save_points_keep_the_file_up_to_date() {
    let scratch = with_aof(&["SET old 1"]);
    let node = NodeOptions::new(scratch.path()).set("save", "1 1").start();
    // Loaded data counts as changed.
    await_saves(&node, 1);
    check(&mut node.connect(), &[("SET new 1", "OK")]);
    assert!(eventually(TIMEOUT, || node.number("rdb_changes_since_last_save") == 0));
    assert_eq!(loaded_by_redis(&scratch.path().join("dump.rdb")).len(), 2);
    let saves = node.number("rdb_saves");
    std::thread::sleep(Duration::from_millis(2200));
    assert_eq!(node.number("rdb_saves"), saves, "an idle node has nothing to save");
}

// Promise: reference/import-export.md#returning-the-directory-to-redis
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn redis_takes_over_after_a_stop_and_the_stale_pool_is_refused() {
    for appendonly in ["yes", "no"] {
        let scratch = Scratch::new(Medium::Memory);
        let (dir, flags) =
            (scratch.path(), ["--appendonly", appendonly, "--appendfsync", "always"]);
        check(&mut redis(dir, &flags).connect(), &[("INCR n", "1"), ("SAVE", "OK")]);
        let node = NodeOptions::new(dir).set("appendonly", appendonly).start();
        check(&mut node.connect(), &[("INCR n", "2")]);
        // A graceful stop writes an AOF for Redis. The next start must remove it, since any write
        // would make it stale.
        let node = node.stop().0.start();
        assert!(!dir.join("appendonly.aof").exists());
        check(&mut node.connect(), &[("INCR n", "3")]);
        let (options, status) = node.stop();
        assert!(status.success());
        check(&mut redis(dir, &flags).connect(), &[("INCR n", "4"), ("SAVE", "OK")]);

        let refusal = options.try_start().expect_err("the pool is stale").text;
        assert!(refusal.contains("Redis has run here since"), "{refusal}");
        fs::remove_dir_all(dir.join("log")).expect("removed");
        let pools = names(dir).into_iter().filter(|name| name.starts_with("shard-"));
        pools.for_each(|name| fs::remove_file(dir.join(name)).expect("removed"));
        check(&mut options.start().connect(), &[("GET n", "4")]);
    }
}

#[test]
#[ignore = "slow"]
fn the_last_save_is_not_ignored_when_it_is_put_back_and_a_copied_directory_starts() {
    let scratch = with_aof(&["SET k 1"]);
    let (dump, node) = (scratch.path().join("dump.rdb"), NodeOptions::new(scratch.path()).start());
    check(&mut node.connect(), &[("SAVE", "OK"), ("FLUSHALL", "OK")]);
    let (options, backup) = (node.kill9(), fs::read(&dump).expect("saved"));
    let copy = copy_of(scratch.path(), "-r");
    check(&mut NodeOptions::new(copy.path()).start().connect(), &[("DBSIZE", "0")]);
    fs::write(&dump, backup).expect("put back");
    let refusal = options.try_start().expect_err("which one?").text;
    assert!(
        refusal.contains("a backup was put here") && refusal.contains("no file has"),
        "{refusal}"
    );
}

#[test]
fn the_stop_leaves_an_aof_once_config_set_has_asked_for_one() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("save-rdb", "yes").start();
    check(&mut node.connect(), &[("SET k 1", "OK"), ("CONFIG SET appendonly yes", "OK")]);
    assert!(node.stop().1.success() && scratch.path().join("appendonly.aof").exists());
}

#[test]
#[ignore = "slow"]
fn a_backup_that_is_put_beside_a_pool_is_not_ignored() {
    let scratch = recorded("8.8");
    let (dump, other) = (scratch.path().join("dump.rdb"), Scratch::new(Medium::Memory));
    let node = NodeOptions::new(scratch.path()).start();
    check(&mut node.connect(), &[("SAVE", "OK")]);
    fs::copy(&dump, other.path().join("dump.rdb")).expect("copied");
    std::thread::sleep(Duration::from_millis(1100));
    check(&mut node.connect(), &[("FLUSHALL", "OK"), ("SAVE", "OK")]);
    let options = node.kill9();
    fs::copy(other.path().join("dump.rdb"), &dump).expect("copied");
    assert!(options.try_start().expect_err("which one?").text.contains("a backup was put here"));
    check(&mut options.set("load-redis-files", "no").start().connect(), &[("DBSIZE", "0")]);
    // The file uses the RDB version that supports hash field TTLs.
    assert!(fs::read(&dump).expect("there").starts_with(b"REDIS0012"));
    check_redis_8(NodeOptions::new(other.path()).start().address());
}

fn fetch(program: &Path, address: SocketAddr, file: &Path) -> Output {
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let args = ["-h", &host, "-p", &port, "--rdb", text(file)];
    Command::new(program).args(args).output().expect("it runs")
}

// Promise: reference/import-export.md#rdb-saves
#[needs(redis, redis_tools)]
#[test]
#[ignore = "slow"]
fn redis_cli_fetches_an_rdb_file_and_replicas_are_still_refused() {
    let ((_data, node), here) = (standalone_node(), Scratch::new(Medium::Memory));
    let (file, own_cli) = (here.path().join("fetched"), here.path().join("redis-cli"));
    std::os::unix::fs::symlink(binary(), &own_cli).expect("linked");
    fill(node.address(), 0..5);
    add_large(&mut node.connect());
    for cli in [external_programs::program("redis-cli"), own_cli.clone()] {
        let fetched = fetch(&cli, node.address(), &file);
        assert!(fetched.status.success(), "{fetched:?}");
        assert_equal(contents(node.address()), loaded_by_redis(&file));
        fs::remove_file(&file).expect("removed");
    }
    // Replicas are rejected: they would load the file and then wait forever for writes.
    for first in ["PSYNC ? -1", "REPLCONF listening-port 1"] {
        check(
            &mut node.connect(),
            &[(first, "ERR Cairn does not*"), ("SYNC", "ERR Cairn does not*")],
        );
    }
    let limited = [
        ("ACL SETUSER one on >pw ~* +@all db=1", "OK"),
        ("AUTH one pw", "OK"),
        ("SYNC", "NOPERM*"),
    ];
    check(&mut node.connect(), &limited);
    artifacts::put(&mut node.connect(), "model", b"weights").expect("stored");
    for cli in [external_programs::program("redis-cli"), own_cli] {
        let refused = fetch(&cli, node.address(), &file);
        assert!(!refused.status.success() && !file.exists(), "{refused:?}");
    }
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn every_member_saves_all_data_with_one_shard_and_with_several() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("save-rdb", "yes");
    cluster.set("replicas", "1");
    let cluster = cluster.started();
    let mut conn = cluster.node(cluster.leader()).connect();
    for round in 0..2 {
        for at in 0..3 {
            (0..20).for_each(|key| drop(ask(&mut conn, &["INCR", &format!("k{key}")])));
            check(&mut cluster.node(at).connect(), &[("SAVE", "OK")]);
            let saved = loaded_by_redis(&cluster.node(at).dir().join("dump.rdb"));
            assert_eq!(assert_equal(contents(cluster.node(at).address()), saved), 20);
        }
        if round == 0 {
            ask(&mut conn, &["CAIRN.CLUSTER", "SHARDS", "4"]);
            await_sharded(cluster.node(0).address(), 4, TIMEOUT);
        }
    }
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_standalone_node_shards_what_it_has_loaded_and_saves_it_at_its_stop() {
    let scratch = with_aof(&["MSET a 1 b 2 c 3 d 4", "RENAME a e"]);
    let node = NodeOptions::new(scratch.path()).set("shards", "4").start();
    await_sharded(node.address(), 4, TIMEOUT);
    check(&mut node.connect(), &[("SET f 5", "OK")]);
    let before = contents(node.address());
    assert!(node.stop().1.success());
    assert_eq!(assert_equal(before, loaded_by_redis(&scratch.path().join("dump.rdb"))), 5);
}
