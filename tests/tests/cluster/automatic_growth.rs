//! A cluster shards by itself when it needs the memory, and only if that takes nothing away.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout};
use cairn_tests::fault_injection::sharding_checks::key_of_each;
use cairn_tests::node::NodeOptions;
use cairn_tests::process::eventually;
use cairn_tests::resp::Reply;
use cairn_tests::scratch::{Medium, Scratch};
use serde_json::json;

use crate::layout_changes::{ask, assert_has, data_shards, fill, tool};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts `founders` small nodes, and plans others up to `all`.
fn founded(scratch: &Scratch, founders: usize, all: usize, options: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::plan_of(scratch.path(), all as u16);
    cluster.set("memory", "16mb");
    cluster.set("expect", "0");
    (0..founders).for_each(|at| cluster.set_for(at, "expect", &founders.to_string()));
    options.iter().for_each(|(name, value)| cluster.set(name, value));
    cluster.up_all(0..founders);
    cluster.await_ready();
    cluster
}

#[track_caller]
fn await_advice(address: SocketAddr, wanted: &str) {
    let advice = || layout(address)["advice"].to_string();
    assert!(eventually(TIMEOUT, || advice().contains(wanted)), "{}", advice());
}

#[track_caller]
fn await_databases(address: SocketAddr, wanted: &[u64]) {
    let are_sharded = || layout(address)["sharded_databases"] == json!(wanted);
    assert!(eventually(TIMEOUT, are_sharded), "{:#}", layout(address));
}

// Promise: operations/scaling.md#grow-a-cluster
#[test]
#[ignore = "slow"]
fn added_nodes_add_memory_and_a_small_cluster_returns_to_one_shard() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = founded(&scratch, 3, 6, &[]);
    let address = cluster.node(0).address();
    call_ok(address, &["RPUSH", "jobs", "first"]);
    call_ok(address, &["CAIRN.IN", "2", "SET", "session", "ada"]);
    let before = fill(address, 1, "old", 2000);
    assert_has(&tool(address, "shards auto"), "stays in one");
    assert_eq!((data_shards(address).len(), &layout(address)["advice"]), (0, &json!([])));

    cluster.up_all(3..6);
    cluster.await_ready();
    await_databases(address, &[1]);
    assert_has(&tool(address, "status"), "Sharded databases: 1.");
    tool(address, "rebalance");
    let mut keys = before;
    // Nodes that joined one by one may fill unevenly, until the shards have split again.
    let has_doubled = || {
        keys += fill(address, 1, &format!("new{keys}:"), 2000);
        keys * 10 >= before * 18
    };
    assert!(eventually(TIMEOUT, has_doubled), "{before} keys, then {keys}");
    assert_eq!(ask(address, "CAIRN.IN 1 DBSIZE"), keys.to_string());

    call_ok(address, &["CAIRN.IN", "1", "FLUSHDB"]);
    let is_empty = |it: &serde_json::Value| it["bytes"].as_u64().is_some_and(|it| it < 1 << 20);
    assert!(eventually(TIMEOUT, || data_shards(address).iter().all(is_empty)));
    let leaving = Vec::from_iter((3..6).map(|at| cluster.node(at).address().to_string()));
    tool(address, &format!("remove {}", leaving.join(" ")));
    await_sharded(address, 1, TIMEOUT);
    assert_eq!(
        [ask(address, "LPOP jobs"), ask(address, "CAIRN.IN 2 GET session")],
        ["first", "ada"]
    );
    await_databases(address, &[]);
    tool(address, "rebalance");
    for command in ["CAIRN.IN 1 CAIRN.DB SNAPSHOT s", "CAIRN.IN 1 CAIRN.DB DROP s", "SWAPDB 1 3"] {
        call_ok(address, &Vec::from_iter(command.split(' ')));
    }
}

// Promise: operations/scaling.md#what-stays-whole
#[test]
#[ignore = "slow"]
fn nothing_is_sharded_that_would_lose_a_feature() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = founded(&scratch, 3, 3, &[("replicas", "1")]);
    let address = cluster.node(0).address();
    ask(address, "SWAPDB 3 4");
    call_ok(address, &["CAIRN.DB", "SNAPSHOT", "kept"]);
    call_ok(address, &["CAIRN.IN", "1", "CAIRN.DB", "SET", "KEEP", "3"]);
    await_known_to_all(&cluster, "SWAPDB");
    fill(address, 0, "key", 40);
    let keys = fill(address, 1, "key", 2000);
    await_advice(address, "commands that would then fail (SWAPDB)");
    // The coordinator stores the commands within a second.
    std::thread::sleep(Duration::from_secs(3));
    (0..3).for_each(|at| cluster.kill9(at));
    cluster.up_all(0..3);
    cluster.await_ready();
    await_advice(address, "commands that would then fail (SWAPDB)");
    assert!(data_shards(address).is_empty());

    tool(address, "shards auto --yes");
    tool(address, "rebalance");
    await_advice(address, "cannot use the others: database 1 has snapshots, branches or rules");
    assert_has(&tool(address, "status"), "Sharded databases: none.");
    assert_eq!(data_shards(address).len(), 3, "more would gain nothing");
    assert_eq!(ask(address, "CAIRN.IN 1 DBSIZE"), keys.to_string());
    assert_eq!(ask(address, "CAIRN.DB ROLLBACK kept"), "OK");
}

// Promise: operations/scaling.md#what-stays-whole
#[test]
#[ignore = "slow"]
fn a_split_that_would_add_nothing_waits_and_remembers_what_it_was_told() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = founded(&scratch, 3, 3, &[("replicas", "1")]);
    let address = cluster.node(0).address();
    call_ok(address, &["FT.CREATE", "i", "SCHEMA", "t", "TAG"]);
    call_ok(address, &["EVAL", "return redis.call('FT.SEARCH', 'i', '*')", "0"]);
    await_known_to_all(&cluster, "FT.SEARCH");
    tool(address, "shards auto --databases 1 --yes");
    call_ok(address, &["CAIRN.IN", "1", "CAIRN.DB", "SNAPSHOT", "kept"]);
    let value = "v".repeat(32_000);
    for key in 0..400 {
        call_ok(address, &["CAIRN.IN", "ada", "SET", &key.to_string(), &value]);
    }
    await_advice(address, "a named database is never divided");
    assert!(data_shards(address).is_empty());
    fill(address, 0, "key", 50);
    assert!(eventually(TIMEOUT, || !data_shards(address).is_empty()), "{:#}", layout(address));
    assert_eq!(layout(address)["sharded_databases"], json!([]));
}

// Promise: operations/scaling.md#grow-a-cluster
#[test]
#[ignore = "slow"]
fn replacing_a_dead_node_shards_nothing() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = founded(&scratch, 3, 5, &[]);
    let address = cluster.node(0).address();
    fill(address, 0, "key", 400);
    let answering = || {
        let nodes = layout(address)["nodes"].take();
        nodes.as_array().into_iter().flatten().filter(|node| node["answers"] == true).count()
    };
    cluster.kill9(2);
    assert!(eventually(TIMEOUT, || answering() == 2));
    cluster.up(3);
    assert!(eventually(TIMEOUT, || answering() == 3));
    assert!(!eventually(Duration::from_secs(8), || !data_shards(address).is_empty()));
    cluster.up(4);
    assert!(eventually(TIMEOUT, || answering() == 4));
    cluster.up(2);
    assert!(eventually(TIMEOUT, || !data_shards(address).is_empty()), "{:#}", layout(address));
}

/// Waits until each node, and so the coordinator, knows of a command that sharding would reject.
fn await_known_to_all(cluster: &Cluster, command: &str) {
    let knows = |at: &SocketAddr| layout(*at)["cross_slot_commands"].to_string().contains(command);
    assert!(eventually(TIMEOUT, || cluster.addresses().iter().all(knows)));
}

// Promise: operations/scaling.md#what-stays-whole
#[test]
#[ignore = "slow"]
fn a_database_that_grows_too_large_is_sharded_later() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = founded(&scratch, 3, 3, &[("replicas", "1")]);
    let address = cluster.node(0).address();
    fill(address, 0, "key", 400);
    await_sharded(address, 3, TIMEOUT);
    call_ok(address, &["FLUSHALL"]);
    let keys = fill(address, 5, "key", 450);
    await_databases(address, &[5]);
    assert_eq!(ask(address, "CAIRN.IN 5 DBSIZE"), keys.to_string());
}

// Promise: operations/scaling.md#what-stays-whole
#[test]
#[ignore = "slow"]
fn database_0_stays_whole_until_it_is_too_large() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = founded(&scratch, 3, 3, &[("replicas", "1")]);
    let address = cluster.node(0).address();
    let small = fill(address, 0, "small", 20);
    fill(address, 1, "key", 400);
    await_sharded(address, 3, TIMEOUT);
    assert_has(&tool(address, "status"), "Sharded databases: 1.");
    call_ok(address, &["CAIRN.IN", "1", "FLUSHDB"]);
    let large = fill(address, 0, "large", 420);
    let is_sharded = || layout(address)["whole_databases"][0] != 0;
    assert!(eventually(TIMEOUT, is_sharded), "{:#}", layout(address));
    tool(address, "rebalance");
    assert_eq!(ask(address, "DBSIZE"), (small + large).to_string());
    assert_has(&ask(address, "CAIRN.CLUSTER UNSHARD-DB 0"), "`auto` would shard it again");
}

#[test]
fn values_too_large_to_pass_between_shards_are_noticed() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let (address, rejected) =
        (node.address(), || layout(node.address())["cross_slot_commands"].clone());
    call_ok(address, &["SET", "small", "value"]);
    call_ok(address, &["RENAME", "small", "other"]);
    assert_eq!(rejected(), json!({}));
    call_ok(address, &["SETRANGE", "large", "20000000", "end"]);
    for (from, to) in [("large", "{large}2"), ("{large}2", "other")] {
        call_ok(address, &["RENAME", from, to]);
    }
    assert_eq!(rejected(), json!({"0": ["RENAME"]}));
    call_ok(address, &["EVAL", "return redis.call('COPY', 'other', 'copy')", "0"]);
    assert_eq!(rejected(), json!({"0": ["COPY", "RENAME"]}));
}

#[test]
#[ignore = "slow"]
fn counts_stay_right_while_a_database_is_sharded_and_made_whole() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let (address, mut connection) = (node.address(), node.connect());
    tool(address, "shards 3 --databases 1");
    connection.say("SELECT 1");
    connection.say("FT.CREATE i SCHEMA t TAG");
    (0..500).for_each(|at| drop(connection.say(&format!("HSET h{at} t x"))));
    std::thread::scope(|scope| {
        let steps = ["unshard-db 1", "shard-db 1 --yes"].into_iter().cycle().take(6);
        let changes = scope.spawn(|| steps.for_each(|step| drop(tool(address, step))));
        while !changes.is_finished() {
            let info = connection.say("CAIRN.DB INFO");
            assert_eq!(info.field("keys").and_then(Reply::int), Some(500), "{info:?}");
            assert_eq!(
                connection.say("FT.INFO i").field("num_docs").and_then(Reply::int),
                Some(500)
            );
            let found = connection.say("FT.SEARCH i @t:{x} LIMIT 0 0");
            assert_eq!(found, Reply::List(b'*', Some(vec![Reply::Line(b':', b"500".into())])));
        }
    });
}

#[test]
fn a_rare_command_on_a_busy_connection_is_noticed() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let mut connection = node.connect();
    let mut send = |commands: &[&str]| {
        commands.iter().for_each(|command| drop(connection.say(command)));
    };
    (0..100).for_each(|_| send(&["MGET a b", "MULTI", "SET a 1", "RENAME a b", "EXEC"]));
    assert_eq!(layout(node.address())["cross_slot_commands"], json!({}));
    send(&["SWAPDB 1 2", "MULTI", "SET a 1", "CAIRN.IN 3 FT.SEARCH index *", "EXEC"]);
    send(&[
        "CAIRN.IN ada SET k v",
        "EVAL redis.call('SELECT','ada') 0",
        "CAIRN.IN 4 CAIRN.DB FORGET",
    ]);
    let wanted = json!({"0": ["SELECT", "SWAPDB"], "3": ["EXEC"], "4": ["CAIRN.DB FORGET"]});
    assert_eq!(layout(node.address())["cross_slot_commands"], wanted);
}

// Promise: operations/scaling.md#shrink-a-cluster
#[test]
#[ignore = "slow"]
fn a_drain_splits_shards_that_are_too_large_for_the_other_nodes() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = founded(&scratch, 3, 3, &[("replicas", "1")]);
    let address = cluster.node(0).address();
    let mut keys = fill(address, 0, "key", 400);
    await_sharded(address, 3, TIMEOUT);
    keys += fill(address, 0, "more", 400);
    let leaving = layout(address)["nodes"][2]["node"].to_string();
    tool(address, &format!("drain {}", leaving.trim_matches('"')));
    assert_eq!(data_shards(address).len(), 6);
    assert_eq!(ask(address, "DBSIZE"), keys.to_string());
}

// Promise: operations/scaling.md#shrink-a-cluster
#[test]
#[ignore = "slow"]
fn a_drain_is_refused_if_no_split_would_divide_a_large_slot() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = founded(&scratch, 3, 3, &[("replicas", "1")]);
    let address = cluster.node(0).address();
    fill(address, 0, "key", 400);
    await_sharded(address, 3, TIMEOUT);
    call_ok(address, &["FLUSHALL"]);
    for tag in key_of_each(&layout(address)) {
        assert_eq!(fill(address, 0, &format!("{{{tag}}}"), 280), 280);
    }
    let is_reported = || data_shards(address).iter().all(|shard| shard["keys"] == 280);
    assert!(eventually(TIMEOUT, is_reported));
    let leaving = layout(address)["nodes"][2]["node"].to_string();
    let drain = format!("CAIRN.CLUSTER DRAIN {}", leaving.trim_matches('"'));
    // The coordinator's reports can be older than this node's.
    std::thread::sleep(Duration::from_secs(1));
    assert_has(&ask(address, &drain), "would not fit on any node");
}

// Promise: operations/scaling.md#grow-a-cluster
#[test]
#[ignore = "slow"]
fn five_founders_still_tolerate_two_failures_once_sharded() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = founded(&scratch, 5, 6, &[]);
    let address = cluster.node(0).address();
    fill(address, 0, "key", 400);
    cluster.up(5);
    assert!(eventually(TIMEOUT, || !data_shards(address).is_empty()));
    assert_eq!(layout(address)["replicas"], 5);
}

// Promise: operations/scaling.md#choose-the-number-of-shards
#[test]
#[ignore = "slow"]
fn an_existing_cluster_keeps_its_setting_until_it_is_told() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = founded(&scratch, 3, 3, &[("replicas", "1"), ("shards", "1")]);
    (0..3).for_each(|at| cluster.stop(at));
    cluster.set("shards", "");
    cluster.up_all(0..3);
    cluster.await_ready();
    let address = cluster.node(0).address();
    fill(address, 1, "key", 2000);
    await_advice(address, "Run `cairn cluster shards auto`");
    assert_eq!(layout(address)["is_auto"], false);
    assert_has(&tool(address, "shards auto"), "resharding is complete");
    assert_eq!(layout(address)["sharded_databases"], json!([1]));
    assert_has(&tool(address, "shards 3"), "stays at 3");
    // A follower shows the map once it has applied it.
    assert!(eventually(TIMEOUT, || layout(address)["is_auto"] == false));
}

// Promise: operations/scaling.md#choose-the-number-of-shards
#[test]
#[ignore = "slow"]
fn one_shard_keeps_everything_through_a_restart_and_splits_again() {
    let scratch = Scratch::new(Medium::Memory);
    let mut node = NodeOptions::new(scratch.path()).start();
    tool(node.address(), "shards 3 --databases 1");
    tool(node.address(), "add-group q:*");
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    call_ok(node.address(), &["FUNCTION", "LOAD", library]);
    for command in ["FT.CREATE i SCHEMA t TAG", "CAIRN.IN ada SET k v", "CAIRN.IN 2 SET k v"] {
        assert_eq!(ask(node.address(), command), "OK");
    }
    for (round, count) in [1, 1, 4].into_iter().enumerate() {
        let (address, keys) = (node.address(), 50 * (round + 1));
        for at in keys - 50..keys {
            for command in [format!("HSET h{at} t x"), format!("MSET q:{at} 1 s{at} 2")] {
                call_ok(address, &Vec::from_iter(command.split(' ')));
            }
            call_ok(address, &["CAIRN.IN", "1", "SET", &at.to_string(), "v"]);
        }
        if data_shards(address).len() != count {
            tool(address, &format!("shards {count}"));
        }
        node = node.kill9().start();
        let address = node.address();
        for (command, wanted) in [
            ("DBSIZE", (3 * keys).to_string()),
            ("CAIRN.IN 1 DBSIZE", keys.to_string()),
            ("EVAL return#redis.call('KEYS','q:*') 0", keys.to_string()),
            ("CAIRN.IN ada GET k", "v".to_owned()),
            ("CAIRN.IN 2 GET k", "v".to_owned()),
            ("FCALL f 0", "7".to_owned()),
            ("RENAME s0 s00", "OK".to_owned()),
            ("RENAME s00 s0", "OK".to_owned()),
            ("CAIRN.SNAPSHOT CREATE s", "OK".to_owned()),
            ("FLUSHALL", "OK".to_owned()),
            ("CAIRN.SNAPSHOT ROLLBACK s", "OK".to_owned()),
            ("CAIRN.SNAPSHOT DROP s", "OK".to_owned()),
        ] {
            assert_eq!(ask(address, command), wanted, "{command} on {count} shards");
        }
        let found = call_ok(address, &["FT.SEARCH", "i", "@t:{x}", "LIMIT", "0", "0"]);
        assert_eq!(found.items()[0].int(), Some(keys as i64));
    }
}
