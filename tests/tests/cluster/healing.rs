//! Nodes that die during a reconfiguration or are down at startup: the cluster heals, and reports
//! being degraded until then. The planner's model test covers every step; these cover some with
//! real processes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout, open};
use cairn_tests::mount::Mounted;
use cairn_tests::node::{NodeOptions, is_healthy};
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;
use cairn_tests::{artifacts, http, pool_inspection};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(90);
const KEYS: usize = 100;

fn write_keys(address: SocketAddr) {
    (0..KEYS).for_each(|key| drop(call_ok(address, &["SET", &format!("key:{key}"), "value"])));
}

fn assert_keys(address: SocketAddr) {
    for key in 0..KEYS {
        assert_eq!(call_ok(address, &["GET", &format!("key:{key}")]).text(), "value");
    }
}

fn names(list: &Value) -> BTreeSet<&str> {
    list.as_array().expect("a list").iter().filter_map(Value::as_str).collect()
}

fn shards(layout: &Value) -> &[Value] {
    layout["shards"].as_array().expect("shards")
}

/// Waits until every shard's voters are exactly the three members.
fn await_fully_replicated(cluster: &Cluster, through: usize) {
    let node = cluster.node(through);
    let is_whole = || {
        let layout = layout(node.address());
        let members = names(&shards(&layout)[0]["nodes"]);
        let is_on_all = |shard: &Value| names(&shard["voters"]) == members;
        members.len() == 3 && shards(&layout).iter().all(is_on_all)
    };
    assert!(eventually(TIMEOUT, is_whole), "{:#}", layout(node.address()));
    let is_told =
        || node.info("shards_short_of_replicas") == "0" && node.info("shards_down") == "0";
    assert!(eventually(TIMEOUT, is_told));
}

/// A new node replays the first shard's log from before resharding. It must not conclude from those
/// entries that the cluster has only one shard.
#[test]
#[ignore = "slow"]
fn a_new_node_counts_all_keys_from_its_first_reply_on() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let (address, victim) = (cluster.node(leader).address(), (leader + 1) % 3);
    write_keys(address);
    for _ in 0..50 {
        call_ok(address, &["EVAL", "for n = 1, 2000 do redis.call('SET', 'key:0', n) end", "0"]);
    }
    assert!(!call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "3"]).is_error());
    await_sharded(address, 3, TIMEOUT);
    cluster.kill9(victim);
    cluster.wipe(victim);
    cluster.up(victim);
    assert_eq!(call_ok(cluster.node(victim).address(), &["DBSIZE"]).text(), KEYS.to_string());
}

/// The start of the log that the new node replays lists voters that have since left.
// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn a_new_node_replicates_an_artifact_to_the_current_voters() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let address = cluster.node(leader).address();
    for _ in 0..50 {
        call_ok(address, &["EVAL", "for n = 1, 2000 do redis.call('SET', 'key:0', n) end", "0"]);
    }
    for victim in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.kill9(victim);
        cluster.wipe(victim);
        cluster.up(victim);
        let conn = &mut open(cluster.node(victim).address(), TIMEOUT).expect("it listens");
        artifacts::put(conn, "weights", b"123").expect("two voters take it");
        let new = cluster.node(victim).info("raft_node");
        assert!(eventually(TIMEOUT, || {
            let layout = layout(address);
            let voters = names(&shards(&layout)[0]["voters"]);
            voters.len() == 3 && voters.contains(&*new)
        }));
    }
}

// Promise: reference/failure-modes.md#node-failure-during-resharding
#[test]
#[ignore = "slow"]
fn a_node_loses_its_disk_while_a_replica_moves_to_it() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), 3, 3, "3");
    let leader = cluster.leader();
    let (address, victim) = (cluster.node(leader).address(), (leader + 1) % 3);
    write_keys(address);
    let replace = |cluster: &mut Cluster| {
        cluster.kill9(victim);
        cluster.wipe(victim);
        cluster.up(victim);
    };
    replace(&mut cluster);
    let new = cluster.node(victim).info("raft_node");
    let is_on_its_way = || {
        shards(&layout(address))[1..].iter().any(|shard| {
            names(&shard["nodes"]).contains(&*new) && !names(&shard["voters"]).contains(&*new)
        })
    };
    assert!(eventually(TIMEOUT, is_on_its_way), "{:#}", layout(address));
    replace(&mut cluster);
    let new = cluster.node(victim).info("raft_node");
    let has_joined = || names(&shards(&layout(address))[0]["voters"]).contains(&*new);
    assert!(eventually(TIMEOUT, has_joined));
    await_fully_replicated(&cluster, leader);
    assert_keys(cluster.node(victim).address());
}

// Promise: reference/failure-modes.md#node-failure-during-resharding
#[test]
#[ignore = "slow"]
fn a_node_dies_just_after_resharding_starts() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let (address, victim) = (cluster.node(leader).address(), (leader + 1) % 3);
    write_keys(address);
    let all_answer =
        || layout(address)["nodes"].as_array().expect("nodes").iter().all(|n| n["answers"] == true);
    assert!(eventually(TIMEOUT, all_answer));
    call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "3"]);
    cluster.kill9(victim);
    await_sharded(address, 3, TIMEOUT);
    assert_keys(address);
    // A shard briefly counts as down during a leadership transfer.
    assert!(eventually(TIMEOUT, || cluster.node(leader).info("shards_short_of_replicas") == "3"));
    let (port, to) = (address.port().to_string(), scratch.path());
    tool::Ran::of(tool::command(&["backup", "--port", &port, "--to"]).arg(to)).assert_ok();

    cluster.up(victim);
    await_fully_replicated(&cluster, leader);
    let layout = layout(address);
    let numbers = shards(&layout).iter().filter_map(|shard| shard["shard"].as_u64());
    let numbers: BTreeSet<u32> = numbers.map(|number| number as u32).collect();
    for node in cluster.nodes.iter().flatten() {
        let has_no_others = || pool_inspection::shards_in(node.dir()) == numbers;
        assert!(eventually(TIMEOUT, has_no_others), "{:?}", pool_inspection::shards_in(node.dir()));
    }
}

// Promise: operations/upgrading.md#mixed-version-clusters
#[test]
#[ignore = "slow"]
fn after_a_restart_with_a_member_down_all_commands_are_taken() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let await_switch = |cluster: &Cluster| {
        let all = || cluster.nodes.iter().flatten().all(|node| node.info("engine_switched") == "1");
        assert!(eventually(TIMEOUT, all), "nobody has to write for that");
    };
    await_switch(&cluster);
    (0..3).for_each(|at| cluster.kill9(at));
    cluster.up_all(0..2);
    let address = cluster.node(cluster.leader()).address();
    let take_all = |name: &str| {
        call_ok(address, &["SET", "led", "yes"]);
        let mut conn = cluster.node(0).connect();
        for command in [
            &["JSON.SET", name, "$", "{}"][..],
            &["FT.CREATE", name, "SCHEMA", "field", "TAG"],
            &["CAIRN.IN", "100", "SET", name, "value"],
        ] {
            assert_eq!(conn.call(command).expect("answered").text(), "OK", "{command:?}");
        }
    };
    take_all("one");
    call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "2"]);
    await_sharded(address, 2, TIMEOUT);
    await_switch(&cluster);
    take_all("spread");
}

// Promise: reference/failure-modes.md#slow-disks-commands-and-networks
#[needs(mount, ext4)]
#[test]
fn a_node_whose_writes_wait_for_long_is_not_ready() {
    let disk = Mounted::create(Scratch::new(Medium::File), "ext4", 512).expect("it is mounted");
    let options = NodeOptions::new(&disk.at().join("data")).set("memory", "16mb");
    let node = options.set("http-port", "0").start();
    let (mut reader, mut writer) = (node.connect(), node.connect());
    call_ok(node.address(), &["SET", "key", "before"]);
    let is_committed = || node.info("rdb_changes_since_last_save") == "0";
    assert!(eventually(TIMEOUT, is_committed));
    let ready = || http::get(node.console(), "/ready", &[]).expect("answered").status;
    assert_eq!(ready(), 200);

    let frozen = disk.freeze().expect("it can be frozen");
    // Keep a second client active, so that the write is handed to the log thread and only that
    // thread blocks on the frozen disk.
    reader.call(&["GET", "key"]).expect("answered");
    writer.queue(&["SET", "key", "after"]);
    writer.flush().expect("sent");
    let says_so = || node.info("unready").starts_with("writes have waited for ");
    assert!(eventually(TIMEOUT, says_so));
    assert!(!is_healthy(node.address(), &["--ready"]));
    assert_eq!(ready(), 503);
    drop(frozen);
    assert_eq!(writer.receive().expect("answered").text(), "OK");
    assert!(eventually(TIMEOUT, || ready() == 200));
}
