//! Everything that a tenant stores in its shard counts against its memory limit. Most of these
//! checks apply to home databases too.

use std::time::Duration;

use cairn_protocol::command::{Flags, TABLE};
use cairn_tests::artifacts::put;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::unix_client::Local;

use crate::backup::{back_up, restore, text};
use crate::databases::{TIMEOUT, pipeline};
use crate::import_export::cairn;
use crate::shards::{call_text, check};
use crate::tenant_scripts::{Tenant, tenant};
use crate::tenants::{Login, call, tenant_info_field};

const LIMIT_BYTES: i64 = 1 << 20;
/// The limit, plus a 25% grace margin, plus one command.
const MAX_USED_BYTES: i64 = LIMIT_BYTES + LIMIT_BYTES / 4 + (64 << 10);

/// Returns a numeric field of CAIRN.DB INFO, or -2 while there is no leader.
fn db_info_field(conn: &mut Conn, name: &str) -> i64 {
    call(conn, "CAIRN.DB INFO").field(name).and_then(Reply::int).unwrap_or(-2)
}

fn family_bytes(conn: &mut Conn) -> i64 {
    db_info_field(conn, "family-bytes")
}

/// Sends `commands` for each number below `count`. `#` expands to the number and `%` to 10,000
/// bytes. Returns the number of OOM errors.
#[track_caller]
fn repeat(conn: &mut Conn, commands: &str, count: usize) -> usize {
    let long = "x".repeat(10_000);
    let lines = (0..count)
        .flat_map(|n| commands.split("; ").map(move |it| it.replace('#', &n.to_string())));
    let replies = pipeline(conn, lines.map(|line| line.replace('%', &long)));
    let errors: Vec<_> = replies.iter().filter(|it| it.is_error()).map(Reply::text).collect();
    assert_eq!(errors.iter().find(|it| !it.starts_with("OOM")), None, "{commands:.80}");
    errors.len()
}

fn home(node: &Node, name: &str, rules: &str) -> Conn {
    let mut conn = node.connect();
    check(
        &mut conn,
        &[
            (&format!("ACL SETUSER {name} on nopass ~* +@all -@admin home={name}"), "OK"),
            (&format!("CAIRN.IN {name} CAIRN.DB SET {rules}"), "OK"),
            (&format!("AUTH {name} x"), "OK"),
        ],
    );
    conn
}

fn tenant_and_home(node: &Node) -> [Conn; 2] {
    [tenant(node, "a", "MAXMEMORY 1mb"), home(node, "h", "MAXMEMORY 1mb")]
}

/// Leaves 400 KB in live keys and another 400 KB that only a snapshot retains.
fn make_history(conn: &mut Conn) {
    repeat(conn, "SET k# old%", 40);
    repeat(conn, "CAIRN.DB SNAPSHOT s", 1);
    assert!(family_bytes(conn) < LIMIT_BYTES / 2, "shared blocks count once");
    assert_eq!(repeat(conn, "SET k# new%", 40), 0);
}

#[track_caller]
fn assert_history_counts(conn: &mut Conn) {
    assert!(
        eventually(TIMEOUT, || (800_000..LIMIT_BYTES).contains(&family_bytes(conn))),
        "{}",
        family_bytes(conn)
    );
    assert!(repeat(conn, "SET more# %", 40) > 10);
    check(conn, &[("CAIRN.IN 0 AT s GET k7", "old*"), ("CAIRN.DB DROP s", "*")]);
    assert_eq!(repeat(conn, "SET more# %", 40), 0);
}

// Promise: reference/tenants.md#memory
#[test]
fn snapshots_count_for_a_tenant_and_not_for_a_home() {
    let (_scratch, node) = standalone_node();
    let rewrite = |conn: &mut Conn, round| {
        repeat(conn, &format!("SET k# {round}%"), 40)
            + repeat(conn, &format!("CAIRN.DB SNAPSHOT s{round}"), 1)
    };
    let [a, h] = &mut tenant_and_home(&node);
    // The limit holds even if usage is not measured between the rounds.
    assert!((0..12).map(|round| rewrite(a, round)).sum::<usize>() > 8 * 40);
    assert!(
        eventually(TIMEOUT, || (LIMIT_BYTES * 9 / 10..LIMIT_BYTES * 7 / 4)
            .contains(&family_bytes(a))),
        "{}",
        family_bytes(a)
    );
    assert!((0..12).all(|round| rewrite(h, round) == 0));
    check(a, &[("CAIRN.DB FORGET", "OK")]);
    assert_eq!(family_bytes(a), 0);
}

#[test]
#[ignore = "slow"]
fn a_key_that_is_rewritten_under_a_snapshot_counts_twice_at_most() {
    let (_scratch, node) = standalone_node();
    let a = &mut tenant(&node, "a", "MAXMEMORY 1mb");
    make_history(a);
    assert_eq!(repeat(a, "SET k1 #%", 1000), 0);
    assert_history_counts(a);
}

#[test]
fn a_fork_takes_no_transaction_past_the_limit() {
    let (_scratch, node) = standalone_node();
    for conn in &mut tenant_and_home(&node) {
        for fork in ["BRANCH", "SNAPSHOT t", "ROLLBACK s"] {
            repeat(conn, "CAIRN.DB FORGET; SET k %%%%%%%%%%; CAIRN.DB SNAPSHOT s", 1);
            if fork == "ROLLBACK s" {
                check(conn, &[("DEL k", "1")]);
            }
            pipeline(conn, ["MULTI", &format!("CAIRN.DB {fork}")]);
            repeat(conn, "COPY k c#", 100);
            call(conn, "EXEC");
            assert!(family_bytes(conn) < MAX_USED_BYTES, "{fork}: {}", family_bytes(conn));
        }
    }
}

// Promise: reference/tenants.md#memory
#[test]
#[ignore = "slow"]
fn artifacts_and_their_drafts_count() {
    let (_scratch, node) = standalone_node();
    let op = &mut node.connect();
    let login = Login::of(op, "CREATE a MAXMEMORY 1mb CPU 0 TIMELIMIT 0");
    let (a, bytes) = (&mut login.at(&node), vec![7; 600_000]);
    let mut local = Local::of(&node);
    local.call(&Vec::from_iter(login.0.split(' ')));
    let (reply, file) = local.call(&["CAIRN.CREATE", "k", "600000"]);
    assert!(reply == "+OK" && file.is_none());
    assert!(tenant_info_field(op, "a", "buffer-bytes") >= 600_000);
    check(a, &[("CAIRN.CREATE k 600000", "OOM*")]);
    drop(local);
    assert!(eventually(TIMEOUT, || put(a, "k", &bytes)
        .inspect_err(|error| assert!(error.to_string().starts_with("OOM"), "{error}"))
        .is_ok()));
    assert!(family_bytes(a) > 600_000 && repeat(a, "COPY k c#", 5) >= 4);
    repeat(a, "DEL c0; CAIRN.DB SNAPSHOT s; DEL k", 1);
    assert!(eventually(TIMEOUT, || family_bytes(a) > 600_000));
    check(a, &[("CAIRN.CREATE k 600000", "OOM*"), ("CAIRN.DB DROP s", "*")]);
    put(a, "k", &bytes).expect("there is room again");
    let h = &mut home(&node, "h", "MAXMEMORY 1mb");
    assert!(["j", "k", "l"].iter().all(|key| put(h, key, &bytes).is_ok()));
}

#[test]
fn dedup_records_have_a_separate_limit() {
    let (_scratch, node) = standalone_node();
    let [a, b] = &mut ["a", "b"].map(|name| tenant(&node, name, "MAXMEMORY 1mb"));
    let now = call_text(a, "CAIRN.ONCE");
    let line = |id| format!("CAIRN.ONCE id{id} {now} INCR n");
    assert!(pipeline(a, (0..3000).map(line))[2999].text().starts_with("NOONCE"));
    assert!(tenant_info_field(&mut node.connect(), "a", "buffer-bytes") > 250_000);
    check(a, &[(&line(7), "8")]);
    check(b, &[(&line(7), "1")]);
}

/// Writes that may allocate but are still executed at the limit: the command's name, its setup, and
/// the request.
const GROWING: &[(&str, &str, &str)] = &[
    ("rename", "SET k# v", "RENAME k# #%"),
    ("renamenx", "SET k# v", "RENAMENX k# #%"),
    ("smove", "SADD set #", "SMOVE set #% #"),
    ("xreadgroup", "XADD s * f v", "XREADGROUP GROUP g #% COUNT 1 STREAMS s >"),
    ("xreadgroup", "XADD s * f v; XGROUP CREATE s g# 0", "XREADGROUP GROUP g# c STREAMS s >"),
    ("xclaim", "XADD s 1-# f v", "XCLAIM s g #% 0 1-# FORCE"),
    ("xautoclaim", "XADD s * f v", "XAUTOCLAIM s g #% 0 0"),
    ("xnack", "XADD s 1-# f v; XGROUP CREATE s g# 0", "XNACK s g# FAIL IDS 200 & FORCE"),
];
/// Writes that add nothing, or a few bytes once per key.
const HARMLESS: &str = "
    getdel delex delifeq getex del unlink expire pexpire expireat pexpireat persist flushdb flushall hdel hpersist
    hgetdel lpop rpop lmpop ltrim lrem blpop brpop blmpop srem spop function|delete function|flush zrem
    zremrangebyrank zremrangebyscore zremrangebylex zpopmin zpopmax zmpop bzpopmin bzpopmax bzmpop xdel xtrim xack
    xackdel xcfgset xdelex xgroup|delconsumer xgroup|destroy xgroup|setid json.del json.forget json.clear json.toggle
    json.arrpop json.arrtrim ft.dropindex ft.aliasdel ft.sugdel vrem cairn.db|drop cairn.db|forget";
/// Writes that other tests in this file cover.
const TESTED_SEPARATELY: &str =
    "swapdb move cairn.db|rollback cairn.db|adopt cairn.create cairn.write cairn.seal";

// Promise: reference/databases.md#memory-quota
#[test]
#[ignore = "slow"]
fn no_write_that_a_full_family_executes_goes_far_past_its_limit() {
    let lists = GROWING.iter().map(|row| row.0).chain([HARMLESS, TESTED_SEPARATELY]);
    let known: Vec<_> = lists.flat_map(str::split_whitespace).collect();
    for spec in TABLE.iter().filter(|it| it.is_for_tenants() && !it.is_internal()) {
        let is_unasked = spec.flags.contains(Flags::WRITE) && !spec.flags.contains(Flags::DENYOOM);
        assert!(!is_unasked || known.contains(&spec.name), "may {} take room?", spec.name);
    }
    let (_scratch, node) = standalone_node();
    let ids = Vec::from_iter((0..200).map(|n| format!("1-{n}"))).join(" ");
    for conn in &mut tenant_and_home(&node) {
        for (_, needs, grows) in GROWING {
            for way in ["@", "MULTI; @; EXEC", "EVAL return(redis.pcall(unpack(ARGV))) 0 @"] {
                repeat(conn, "FLUSHALL; XGROUP CREATE s g 0 MKSTREAM", 1);
                assert!(repeat(conn, needs, 200) == 0 && repeat(conn, "SET fill# %", 110) > 0);
                let commands = way.replace('@', grows).replace('&', &ids);
                assert!(repeat(conn, &commands, 100) > 0 || way != "@", "{grows} is never refused");
                assert!(
                    family_bytes(conn) < MAX_USED_BYTES,
                    "{commands:.90}: {}",
                    family_bytes(conn)
                );
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn keys_from_a_snapshot_or_branch_respect_the_limit() {
    let (_scratch, node) = standalone_node();
    for conn in &mut tenant_and_home(&node) {
        for commands in [
            "CAIRN.IN # CAIRN.DB ADOPT 0",
            "CAIRN.DB BRANCH NAME b#; CAIRN.IN /b# MOVE k #",
            "CAIRN.DB BRANCH NAME b#; SWAPDB /b# #",
            "MOVE k #; CAIRN.DB ROLLBACK s",
        ] {
            repeat(
                conn,
                &format!("CAIRN.DB FORGET; SET k {}; CAIRN.DB SNAPSHOT s", "%".repeat(30)),
                1,
            );
            for db in 1..16 {
                pipeline(conn, commands.replace('#', &db.to_string()).split("; "));
            }
            let copies = (0..16)
                .filter(|db| call_text(conn, &format!("CAIRN.IN {db} EXISTS k")) == "1")
                .count();
            assert!(copies <= 4, "{commands}: {copies}");
        }
    }
}

#[test]
fn a_worker_empties_a_full_queue() {
    let (_scratch, node) = standalone_node();
    for conn in &mut tenant_and_home(&node) {
        repeat(conn, "XGROUP CREATE s g 0 MKSTREAM", 1);
        assert!(repeat(conn, "XADD s 1-# f %", 150) > 0);
        assert_eq!(
            repeat(conn, "XREADGROUP GROUP g c COUNT 1 STREAMS s >; XACKDEL s g IDS 1 1-#", 150),
            0
        );
        check(conn, &[("XLEN s", "0")]);
    }
}

// Promise: reference/databases.md#deleting-a-database
#[test]
#[ignore = "slow"]
fn settings_survive_forget_and_expiry() {
    let (_scratch, node) = standalone_node();
    let (op, rules) = (&mut node.connect(), "KEEP 2 BRANCHES 3");
    let a = tenant(&node, "a", &format!("MAXMEMORY 0 {rules}"));
    let mut all = [("@a", a), ("h", home(&node, "h", rules)), ("77", home(&node, "77", rules))];
    let kept = |conn: &mut Conn| ["keys", "keep", "branches-max"].map(|it| db_info_field(conn, it));
    for (name, conn) in &mut all {
        for forget in [
            "CAIRN.DB FORGET",
            "MULTI; CAIRN.DB FORGET; EXEC",
            "EVAL redis.pcall('CAIRN.DB','FORGET') 0; FLUSHALL",
        ] {
            repeat(conn, &format!("SET k v; {forget}"), 1);
            assert_eq!(kept(conn), [0, 2, 3], "{name}: {forget}");
        }
        check(op, &[(&format!("CAIRN.IN {name} CAIRN.DB SET TTL 100"), "OK")]);
        for _ in 0..2 {
            check(conn, &[("SET k v", "OK")]);
            assert!(eventually(TIMEOUT, || kept(conn) == [0, 2, 3]), "{name}: {:?}", kept(conn));
        }
    }
    pipeline(op, ["CAIRN.SNAPSHOT CREATE s", "CAIRN.TENANT SET a KEEP 5"]);
    for line in ["CAIRN.SNAPSHOT ROLLBACK s", "FLUSHALL"] {
        check(op, &[(line, "OK")]);
        assert_eq!(kept(&mut all[0].1), [0, 5, 3]);
    }
}

// Promise: reference/tenants.md#when-the-node-is-full
#[test]
#[ignore = "slow"]
fn a_full_node_evicts_from_the_largest_tenant() {
    let (_scratch, node) = standalone_node();
    let op = &mut node.connect();
    check(op, &[("CONFIG SET maxmemory 16mb maxmemory-policy allkeys-lru", "OK")]);
    let [small, large] = &mut ["small", "large"].map(|it| tenant(&node, it, "POLICY allkeys-lru"));
    let strict = &mut tenant(&node, "strict", "");
    // Write the smaller users' keys first, so that they are older than the largest tenant's.
    for (conn, keys) in
        [(&mut *small, 100), (&mut *op, 100), (&mut *large, 3000), (&mut *strict, 600)]
    {
        assert_eq!(repeat(conn, "SET k# %", keys), 0);
    }
    assert!(eventually(TIMEOUT, || db_info_field(large, "keys") < 900));
    assert_eq!([small, op, &mut *strict].map(|conn| db_info_field(conn, "keys")), [100, 100, 600]);
    // A tenant with `noeviction` can grow only to the size of the largest tenant that evicts.
    assert!(repeat(strict, "SET more# %", 500) > 300);
    assert!(repeat(strict, "EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 lua# %", 200) > 100);
    assert!(db_info_field(large, "keys") > 500);
    check(strict, &[("DEL k0", "1"), ("EVAL return(redis.call('DEL','k1')) 0", "1")]);
    assert_eq!(repeat(&mut tenant(&node, "late", ""), "SET k# %", 100), 0);
}

#[test]
#[ignore = "slow"]
fn a_tenant_evicts_unless_its_snapshots_hold_half_its_limit() {
    let (_scratch, node) = standalone_node();
    let a = &mut tenant(&node, "a", "MAXMEMORY 1mb POLICY allkeys-lru");
    assert_eq!(repeat(a, "SET k# %", 300), 0);
    assert!(eventually(TIMEOUT, || family_bytes(a) <= LIMIT_BYTES));
    repeat(a, "CAIRN.DB SNAPSHOT s; FLUSHDB", 1);
    assert!(eventually(TIMEOUT, || family_bytes(a) > LIMIT_BYTES / 2));
    assert!(repeat(a, "SET k# %", 100) > 0);
    repeat(a, "CAIRN.DB DROP s", 1);
    assert_eq!(repeat(a, "SET k# %", 300), 0);
}

// Promise: reference/tenants.md#backups
#[test]
#[ignore = "slow"]
fn accounting_survives_a_restart_and_a_restore() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(&scratch.path().join("first")).unauthenticated().start();
    let a = Tenant::new(node.address(), "a", "MAXMEMORY 1mb");
    make_history(&mut a.at(node.address()));
    let node = node.kill9().start();
    let (backup, restored) =
        (back_up(node.address(), scratch.path()), scratch.path().join("restored"));
    restore(&["--from", text(&backup), "--dir", text(&restored)], &[]).expect("restored");
    for node in [node, NodeOptions::new(&restored).unauthenticated().start()] {
        assert_history_counts(&mut a.at(node.address()));
        cairn(&["check", "--deep", "--dir", text(node.stop().0.dir())]).expect("the pool is sound");
    }
}

#[test]
#[ignore = "slow"]
fn accounting_survives_a_failover_and_a_migration() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let address = cluster.node((leader + 1) % 3).address();
    let [first, others @ ..] = &mut ["a", "b", "c", "d"]
        .map(|name| Tenant::new(address, name, "MAXMEMORY 1mb").at(address));
    let files = &mut Tenant::new(address, "files", "MAXMEMORY 1mb").at(address);
    put(files, "k", &vec![7; 600_000]).expect("stored");
    others.iter_mut().for_each(make_history);
    make_history(first);
    cluster.kill9(leader);
    assert_history_counts(first);
    cluster.up(leader);
    call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "3"]);
    await_sharded(address, 3, Duration::from_secs(60));
    others.iter_mut().for_each(assert_history_counts);
    assert!((600_000..700_000).contains(&family_bytes(files)));
}
