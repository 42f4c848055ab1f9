//! Quotas and eviction policies of sharded databases, and defaults by name.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout};
use cairn_tests::fault_injection::sharding_checks::key_of_each;
use cairn_tests::node::NodeOptions;
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

use crate::layout_changes::{
    ask, assert_has, data_shards, fill, host_of, one_shard_per_node, tool,
};
use crate::sharded_databases::select;

const TIMEOUT: Duration = Duration::from_secs(60);
const QUOTA_BYTES: i64 = 4 << 20;
/// The values of [`fill`] that take the quota.
const QUOTA_KEYS: usize = 128;

fn info(conn: &mut Conn, name: &str) -> Option<i64> {
    conn.say("CAIRN.DB INFO").field(name).and_then(Reply::int)
}

/// Writes to a full cache until it has turned over.
fn flood(address: SocketAddr, db: u64) {
    assert_eq!(fill(address, db, "flood", 1200), 1200);
    assert!(select(address, db).say("DBSIZE").int() < Some(1200));
}

// Promise: reference/databases.md#sharded-databases
#[test]
#[ignore = "slow"]
fn the_shards_of_a_database_share_its_quota() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "1");
    let (address, conn) = (cluster.node(0).address(), &mut select(cluster.node(1).address(), 0));
    assert_has(&conn.say("CAIRN.DB SET KEEP 2").text(), "only MAXMEMORY and POLICY");
    assert_has(&conn.say("CAIRN.DB SET POLICY some").text(), "must be one of");
    assert_eq!(conn.say("CAIRN.DB SET MAXMEMORY 4mb").text(), "OK");
    assert_has(&conn.say("EVAL return(redis.call('CAIRN.DB','INFO')) 0").text(), "outside trans");
    for (prefix, shards) in [("spread", 5), ("{together}", 2), ("again", 3)] {
        let keys = fill(address, 0, prefix, 1000);
        assert!((QUOTA_KEYS * 9 / 10..QUOTA_KEYS * 3 / 2).contains(&keys), "{prefix}: {keys}");
        let is_full = |key| conn.say(&format!("SET other{key} v")).text().starts_with("OOM");
        assert!((0..100_000).any(is_full));
        tool(address, &format!("shards {shards}"));
        assert_eq!(conn.say("FLUSHDB").text(), "OK");
    }

    assert_eq!(conn.say("CAIRN.DB SET POLICY allkeys-lru").text(), "OK");
    assert_eq!(fill(address, 0, "{old}", 300), 300);
    assert_eq!(fill(address, 0, "new", 600), 600);
    let is_within = || info(conn, "bytes").is_some_and(|it| it < QUOTA_BYTES / 20 * 21);
    assert!(eventually(TIMEOUT, is_within));
    assert!(info(conn, "bytes") > Some(QUOTA_BYTES / 4 * 3));
    assert_eq!(conn.say("KEYS {old}*").items().len(), 0, "their shard has made room");
}

// Promise: reference/databases.md#sharded-databases
#[test]
#[ignore = "slow"]
fn a_quota_holds_while_other_keys_migrate_or_a_shard_is_down() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = one_shard_per_node(&scratch);
    let address = cluster.node(0).address();
    tool(address, "shard-db 1");
    assert_eq!(ask(address, "CAIRN.DB SET MAXMEMORY 4mb"), "OK");
    fill(address, 1, "other", 600);
    let (conn, value) = (&mut select(address, 0), "v".repeat(32_000));
    let mut accepts = |key: &str| !conn.call(&["SET", key, &value]).expect("answered").is_error();
    let mut keys = fill(address, 0, "key", 1000);
    let gathering = std::thread::spawn(move || tool(address, "unshard-db 1"));
    for number in (0..).take_while(|_| !gathering.is_finished()) {
        keys += usize::from(accepts(&format!("more{number}")));
    }
    gathering.join().expect("gathered");
    assert!(keys < QUOTA_KEYS * 3 / 2, "{keys}");

    assert_eq!(ask(address, "FLUSHDB"), "OK");
    let (shards, tags) = (data_shards(address), key_of_each(&layout(address)));
    let lost = (0..3).find(|at| host_of(&cluster, &shards[*at]) == 2).expect("one on each");
    cluster.kill9(2);
    let live = tags.iter().enumerate().filter(|(at, _)| *at != lost);
    let mut accepts_paced = |key: String| {
        // The promise allows the writes of 20 ms, which would otherwise be half of the quota.
        std::thread::sleep(Duration::from_millis(2));
        accepts(&key)
    };
    let keys: usize = live
        .map(|(_, tag)| (0..1000).take_while(|it| accepts_paced(format!("{{{tag}}}{it}"))).count())
        .sum();
    assert!((QUOTA_KEYS * 9 / 10..QUOTA_KEYS * 3 / 2).contains(&keys), "{keys}");
}

// Promise: reference/databases.md#keys-that-must-not-be-evicted
#[test]
#[ignore = "slow"]
fn protected_databases_lose_nothing_to_a_cache_however_they_are_sharded() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("memory", "24mb");
    let mut node = options.set("maxmemory-policy", "allkeys-lru").start();
    for command in [
        "CAIRN.DB SET POLICY noeviction",
        "CAIRN.IN 2 CAIRN.DB SET POLICY noeviction",
        "CAIRN.DB DEFAULT user:* POLICY noeviction",
        "FLUSHALL",
    ] {
        assert_eq!(ask(node.address(), command), "OK");
    }
    let kept = ["0", "2", "user:ada", "user:bob"];
    for db in kept.into_iter().chain(["guest"]) {
        for key in 0..100 {
            call_ok(node.address(), &["CAIRN.IN", db, "SET", &key.to_string(), "v"]);
        }
    }
    for change in ["shards 1", "shards 3 --databases 1", "shard-db 2", "shards 5", "unshard-db 0"] {
        tool(node.address(), change);
        node = node.kill9().start();
        flood(node.address(), 1);
        let size = |db| ask(node.address(), &format!("CAIRN.IN {db} DBSIZE"));
        assert_eq!(kept.map(size), ["100"; 4], "after {change}");
        assert_ne!(size("guest"), "100");
        assert_eq!(ask(node.address(), "CAIRN.IN 1 FLUSHDB"), "OK");
    }
}

// Promise: reference/databases.md#defaults-by-name
#[test]
fn defaults_reach_old_and_new_databases_on_all_shards() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let address = node.address();
    let limit = |name: &str| {
        let conn = &mut select(address, 0);
        assert_eq!(conn.say(&format!("SELECT {name}")).text(), "OK");
        info(conn, "maxmemory").expect("a limit") >> 10
    };
    for (command, wanted) in [
        ("CAIRN.IN user:old SET k v", "OK"),
        ("CAIRN.IN user:own CAIRN.DB SET MAXMEMORY 7kb", "OK"),
        ("CAIRN.DB DEFAULT user:* MAXMEMORY 64kb", "OK"),
        ("CAIRN.DB DEFAULT user:vip* MAXMEMORY 2mb", "OK"),
        ("CAIRN.DB DEFAULT 7 MAXMEMORY 1mb", "use CAIRN.DB SET for a number"),
        ("CAIRN.DB DEFAULT a*b MAXMEMORY 1mb", "a prefix followed by *"),
        ("CAIRN.DB DEFAULT a TTL 5", "takes RESET, MAXMEMORY and POLICY"),
        ("CAIRN.IN user:old SETRANGE k 200000 v", "OOM this database may hold 65536 bytes"),
    ] {
        assert_has(&ask(address, command), wanted);
    }
    let names = ["user:old", "user:new", "user:own", "user:vip1", "other"];
    assert_eq!(names.map(limit), [64, 64, 7, 2048, 0]);
    assert_eq!(ask(address, "CAIRN.CLUSTER SHARDS 4"), "resharding to 4 shards");
    assert_eq!(ask(address, "CAIRN.DB DEFAULT user:vip* RESET"), "OK");
    await_sharded(address, 4, TIMEOUT);
    assert_eq!(names.map(limit), [64, 64, 7, 64, 0]);
    assert_eq!(ask(address, "CAIRN.DB DEFAULT * MAXMEMORY 32kb POLICY allkeys-lru"), "OK");
    tool(address, "shards 7");
    assert!((0..40).all(|number| limit(&format!("n{number}")) == 32));
    let value = "v".repeat(1000);
    for key in 0..200 {
        call_ok(address, &["CAIRN.IN", "user:new", "SET", &key.to_string(), &value]);
    }
    let keys = || call_ok(address, &["CAIRN.IN", "user:new", "DBSIZE"]).int();
    assert!(eventually(TIMEOUT, || (Some(40)..Some(66)).contains(&keys())), "{:?}", keys());
    let defaults = call_ok(address, &["CAIRN.DB", "DEFAULTS"]);
    let pattern = |it: &Reply| it.field("pattern").map(Reply::text).unwrap_or_default();
    assert_eq!(Vec::from_iter(defaults.items().iter().map(pattern)), ["user:*", "*"]);
    for number in 0..63 {
        let reply = ask(address, &format!("CAIRN.DB DEFAULT p{number} MAXMEMORY 1"));
        assert_has(&reply, if number < 62 { "OK" } else { "64 defaults at most" });
    }
}
