//! `cairn backup` and `cairn restore` across several shards and nodes. A backup is point-in-time
//! across all shards and leaks no resources.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_store::layout::backup::backup_snapshot_name;
use cairn_store::{PoolOptions, Store};
use cairn_tests::cluster::{
    Cluster, SECRET, await_sharded, call_ok, call_retrying, layout, open, start_replica_move,
};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::point_in_time::{Writers, assert_point_in_time_over_shards};
use cairn_tests::ports::{self, PEER_PORT_OFFSET};
use cairn_tests::process::eventually;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{assert_no_node, back_up, ok, restore, text};

const TIMEOUT: Duration = Duration::from_secs(60);
const SHARDS: usize = 5;

/// Starts three nodes, none of which has all shards.
fn sharded_cluster(scratch: &Scratch) -> Cluster {
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("replicas", "1");
    cluster.set("shards", &SHARDS.to_string());
    let cluster = cluster.started();
    await_sharded(cluster.node(0).address(), SHARDS, TIMEOUT);
    let lacks_some = |at: usize| {
        let address = cluster.node(at).address();
        let shards = layout(address)["shards"].as_array().expect("shards").clone();
        let nodes = shards.iter().skip(1).filter_map(|shard| shard["nodes"][0].as_str());
        nodes.collect::<std::collections::BTreeSet<_>>().len() > 1
    };
    assert!(eventually(TIMEOUT, || lacks_some(0)), "{:#}", layout(cluster.node(0).address()));
    cluster
}

/// Returns the number of snapshots per shard, including hidden ones.
fn snapshots(address: SocketAddr) -> u64 {
    call_ok(address, &["CAIRN.SNAPSHOT", "INFO"]).items()[1].int().expect("a number").unsigned_abs()
}

/// Writes sample keys in several databases, a user and a function.
fn add_sample_data(address: SocketAddr) {
    // Retry, because a leader change leaves a command's outcome unknown.
    let add = || {
        let added = try_add_sample_data(address);
        added.inspect_err(|error| println!("once more: {error}")).is_ok()
    };
    assert!(eventually(TIMEOUT, add));
}

fn try_add_sample_data(address: SocketAddr) -> io::Result<()> {
    let mut conn = open(address, TIMEOUT)?;
    let mut call = |args: &[&str]| match conn.call(args)? {
        reply if reply.is_error() => Err(io::Error::other(reply.text())),
        _ => Ok(()),
    };
    call(&["FLUSHALL"])?;
    for n in 0..500 {
        call(&["SET", &format!("old:{n}"), &"x".repeat(2000)])?;
    }
    for db in 1..4 {
        call(&["SELECT", &db.to_string()])?;
        call(&["RPUSH", "list", "a", &db.to_string()])?;
    }
    call(&["SELECT", "0"])?;
    call(&["SET", "brief", "x", "PX", "300"])?;
    call(&["SET", "long", &"z".repeat(2_000_000), "EX", "1000"])?;
    call(&["ACL", "SETUSER", "reader", "on", ">word", "~*", "+get"])?;
    call(&["FUNCTION", "LOAD", "REPLACE", FUNCTION])
}

const FUNCTION: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

fn assert_sample_data(address: SocketAddr) {
    let mut conn = open(address, TIMEOUT).expect("it listens");
    for n in 0..500 {
        assert_eq!(ok(&mut conn, &["GET", &format!("old:{n}")]), "x".repeat(2000));
    }
    for db in 1..4 {
        ok(&mut conn, &["SELECT", &db.to_string()]);
        assert_eq!(ok(&mut conn, &["LINDEX", "list", "1"]), db.to_string());
    }
    ok(&mut conn, &["SELECT", "0"]);
    let has_expired = || ok(&mut conn, &["EXISTS", "brief"]) == "0";
    assert!(eventually(TIMEOUT, has_expired), "its deadline is lost");
    assert_eq!(ok(&mut conn, &["STRLEN", "long"]), "2000000");
    assert!(ok(&mut conn, &["TTL", "long"]).parse::<i64>().expect("a number") > 800);
    assert_eq!(ok(&mut conn, &["FCALL", "one", "0"]), "1");
    ok(&mut conn, &["AUTH", "reader", "word"]);
    assert!(conn.call(&["SET", "a", "1"]).expect("answered").text().starts_with("NOPERM"));
}

// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn a_backup_of_shards_on_several_nodes_is_point_in_time() {
    let (scratch, files) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let cluster = sharded_cluster(&scratch);
    let address = cluster.node(0).address();
    add_sample_data(address);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "early"]);
    // Use enough writers that some write is always in flight, so that shards would be inconsistent
    // unless writes were paused.
    let writers = Writers::start_over_shards(&cluster.addresses().repeat(3));
    let mut taken = Vec::new();
    for at in 0..3 {
        let before = writers.acknowledged();
        let go_on = || writers.acknowledged().iter().zip(&before).all(|(now, n)| *now > n + 300);
        assert!(eventually(TIMEOUT, go_on));
        let least = writers.acknowledged();
        let file = back_up(cluster.node(at).address(), files.path());
        // Each writer may have had one more write in flight.
        let most: Vec<u64> = writers.acknowledged().iter().map(|most| most + 1).collect();
        taken.push((file, least, most));
    }
    writers.stop();
    assert_eq!(snapshots(address), 1, "only the one that somebody wanted is left");
    for (number, (file, least, most)) in taken.iter().enumerate() {
        let dir = files.path().join(format!("new-{number}"));
        let said =
            restore(&["--from", text(file), "--dir", text(&dir)], &[]).expect("it is restored");
        assert!(said.contains(&format!("in {SHARDS} shards")), "{said}");
        let new = NodeOptions::new(&dir).set("memory", "512mb").start();
        assert_point_in_time_over_shards(new.address(), least, most);
        assert_sample_data(new.address());
        assert_eq!(layout(new.address())["shards"].as_array().map(Vec::len), Some(SHARDS + 1));
        let mut conn = new.connect();
        assert_eq!(snapshots(new.address()), 1);
        ok(&mut conn, &["SET", "new", "life"]);
        let new = new.kill9().start();
        let mut conn = new.connect();
        assert_eq!(ok(&mut conn, &["GET", "new"]), "life");
        ok(&mut conn, &["CAIRN.SNAPSHOT", "ROLLBACK", "early"]);
        assert_eq!(ok(&mut conn, &["DBSIZE"]), "501");
        // Resharding is possible again once no snapshot is left.
        ok(&mut conn, &["CAIRN.SNAPSHOT", "DROP", "early"]);
        ok(&mut conn, &["CAIRN.CLUSTER", "SHARDS", "7"]);
        await_sharded(new.address(), 7, TIMEOUT);
        assert_eq!(ok(&mut conn, &["DBSIZE"]), "501");
    }
}

// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn a_corrupt_or_truncated_sharded_backup_is_not_restored() {
    let scratch = Scratch::new(Medium::Memory);
    let node = sharded_node(&scratch.path().join("here"), "4");
    add_sample_data(node.address());
    let file = back_up(node.address(), scratch.path());
    let whole = fs::read(&file).expect("it is there");
    restore(&["--check", "--from", text(&file)], &[]).expect("it is whole");
    let dir = scratch.path().join("there");
    for part in 1..8 {
        let at = whole.len() / 8 * part;
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        for (bytes, said) in [(&whole[..at], "is truncated"), (&damaged[..], "is damaged")] {
            assert_no_node(bytes, said, &dir);
        }
    }
    let refused =
        restore(&["--from", text(&file), "--dir", text(&dir)], &[("CAIRN_MEMORY", "1mb")]);
    assert!(refused.expect_err("it does not fit").contains("--memory"));
    restore(&["--from", text(&file), "--dir", text(&dir)], &[]).expect("it is whole");
    assert_sample_data(NodeOptions::new(&dir).start().address());
}

fn sharded_node(dir: &std::path::Path, shards: &str) -> Node {
    let node = NodeOptions::new(dir).set("memory", "512mb").set("shards", shards).start();
    await_sharded(node.address(), shards.parse().expect("a number"), TIMEOUT);
    node
}

/// Covers backups that start before, during and after a migration.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn a_backup_during_resharding_is_point_in_time() {
    let (scratch, files) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let node = NodeOptions::new(scratch.path()).set("memory", "512mb").start();
    add_sample_data(node.address());
    let writers = Writers::start_over_shards(&[node.address(); 4]);
    let (address, mut taken) = (node.address(), Vec::new());
    // Each resharding waits for the previous backup, since one slow backup could otherwise outlast
    // all three.
    for shards in [3, 6, 9] {
        let spreading = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(150));
            // Retry: a multi-shard backup starts with a snapshot, which blocks resharding.
            call_retrying(
                address,
                &["ERR there are snapshots"],
                &["CAIRN.CLUSTER", "SHARDS", &shards.to_string()],
            );
            await_sharded(address, shards, TIMEOUT);
        });
        let before = taken.len();
        while !spreading.is_finished() || taken.len() == before {
            let least = writers.acknowledged();
            let file = back_up(address, files.path());
            let most: Vec<u64> = writers.acknowledged().iter().map(|most| most + 1).collect();
            taken.push((file, least, most));
        }
        spreading.join().expect("it is spread");
    }
    writers.stop();
    let mut counts = std::collections::BTreeSet::new();
    for (number, (file, least, most)) in taken.iter().enumerate() {
        let dir = files.path().join(format!("new-{number}"));
        restore(&["--from", text(file), "--dir", text(&dir)], &[]).expect("it is restored");
        let new = NodeOptions::new(&dir).set("memory", "512mb").start();
        assert_point_in_time_over_shards(new.address(), least, most);
        assert_sample_data(new.address());
        counts.insert(layout(new.address())["shards"].as_array().map(Vec::len));
    }
    assert!(counts.len() > 1, "{} backups, all of them {counts:?}", taken.len());
}

/// An abandoned backup holds no space and does not block the next one.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn an_abandoned_backup_leaves_nothing_behind() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = sharded_cluster(&scratch);
    let address = cluster.node(0).address();
    add_sample_data(address);
    let mut taker = open(address, TIMEOUT).expect("it listens");
    assert!(!taker.call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered").is_error());
    for _ in 0..3 {
        assert!(taker.call(&["CAIRN.BACKUP", "NEXT"]).expect("answered").bytes().is_some());
    }
    let second = cluster.node(0).connect().call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered");
    assert!(second.text().contains("another backup"), "{second:?}");
    assert_eq!(snapshots(address), 0);
    drop(taker);
    // The abandoned backup must release its pools, so that a new backup can begin through any node.
    let begin = |at: usize| {
        let mut conn = cluster.node(at).connect();
        conn.call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered").is_past("another backup")
    };
    assert!(eventually(Duration::from_secs(10), || begin(1)));
    assert!(eventually(Duration::from_secs(10), || begin(0)));
    // Kill the node that serves the backup.
    let mut taker = open(cluster.node(2).address(), TIMEOUT).expect("it listens");
    assert!(eventually(Duration::from_secs(10), || {
        taker.call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered").is_past("another backup")
    }));
    cluster.kill9(2);
    cluster.up(2);
    let file = || {
        let mut conn = cluster.node(2).connect();
        !conn.call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered").is_error()
    };
    assert!(eventually(TIMEOUT, file), "it takes another one of the same pools");
}

/// A node keeps a replica while a backup reads from it, even after the shard has moved away.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn a_backup_continues_when_its_shards_move() {
    back_up_during_moves(true);
}

/// The map names only the targets, which have no data yet.
#[test]
#[ignore = "slow"]
fn a_backup_begins_while_its_shards_move() {
    back_up_during_moves(false);
}

fn back_up_during_moves(begins_first: bool) {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = sharded_cluster(&scratch);
    let address = cluster.node(0).address();
    add_sample_data(address);
    let mut taker = open(address, TIMEOUT).expect("it listens");
    if begins_first {
        ok(&mut taker, &["CAIRN.BACKUP", "BEGIN"]);
    }
    let before = layout(address);
    let nodes: Vec<&str> =
        before["nodes"].as_array().expect("nodes").iter().filter_map(id).collect();
    for shard in before["shards"].as_array().expect("shards").iter().skip(1) {
        let from = shard["nodes"][0].as_str().expect("a node");
        let to = nodes.iter().find(|node| **node != from).expect("another");
        start_replica_move(address, &shard["shard"].to_string(), from, to);
    }
    if !begins_first {
        ok(&mut taker, &["CAIRN.BACKUP", "BEGIN"]);
    }
    let has_moved = || {
        let now = layout(address);
        let mut pairs = before["shards"]
            .as_array()
            .expect("shards")
            .iter()
            .zip(now["shards"].as_array().expect("shards"));
        pairs.by_ref().next();
        pairs.all(|(old, new)| {
            new["voters"].as_array().is_some_and(|voters| !voters.contains(&old["nodes"][0]))
        })
    };
    assert!(eventually(TIMEOUT, has_moved), "{:#}", layout(address));
    // Longer than the delay before a node deletes an unassigned replica.
    std::thread::sleep(Duration::from_secs(2));
    let (bytes, file) = (read_backup(&mut taker), scratch.path().join("taken"));
    fs::write(&file, bytes).expect("written");
    let dir = scratch.path().join("there");
    restore(&["--from", text(&file), "--dir", text(&dir)], &[]).expect("it is whole");
    assert_sample_data(NodeOptions::new(&dir).set("memory", "512mb").start().address());
}

/// Reads the rest of the backup that the connection has begun.
fn read_backup(taker: &mut Conn) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let piece = taker.call(&["CAIRN.BACKUP", "NEXT"]).expect("answered");
        assert!(!piece.is_error(), "{piece:?}");
        let Some(piece) = piece.bytes() else { return bytes };
        bytes.extend_from_slice(piece);
    }
}

/// A follower may not yet know that resharding has started or finished.
#[test]
#[ignore = "slow"]
fn a_backup_from_a_follower_during_resharding_is_complete() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    add_sample_data(cluster.node(leader).address());
    let (mut order, mut taker) =
        (cluster.node(leader).connect(), cluster.node((leader + 1) % 3).connect());
    ok(&mut order, &["CAIRN.CLUSTER", "SHARDS", "3"]);
    let begun = taker.call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered");
    assert!(!begun.is_error(), "{begun:?}");
    let (file, dir) = (scratch.path().join("taken"), scratch.path().join("there"));
    fs::write(&file, read_backup(&mut taker)).expect("written");
    restore(&["--from", text(&file), "--dir", text(&dir)], &[]).expect("it is whole");
    assert_sample_data(NodeOptions::new(&dir).set("memory", "512mb").start().address());
}

fn id(node: &serde_json::Value) -> Option<&str> {
    node["node"].as_str()
}

/// Simulates the crash of the node that should have dropped a backup's temporary snapshot.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn an_orphaned_backup_snapshot_is_dropped() {
    let scratch = Scratch::new(Medium::Memory);
    let node = sharded_node(scratch.path(), "2");
    let mut conn = node.connect();
    ok(&mut conn, &["SET", "a", "1"]);
    ok(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "wanted"]);
    let name = String::from_utf8(backup_snapshot_name(&[7; 16])).expect("text");
    let refused = conn.call(&["CAIRN.SNAPSHOT", "CREATE", &name]).expect("answered");
    assert!(refused.text().contains("reserved for backups"), "{refused:?}");
    let (options, _) = node.stop();
    for shard in 1..3 {
        let pool = scratch.path().join(format!("shard-{shard}.pool"));
        let kept = PoolOptions { capacity_bytes: 1 << 30, new_hash_key: [0; 2], new_uuid: [0; 16] };
        let (mut store, mut checkpointer, _) = Store::open_file(&pool, &kept).expect("it opens");
        store.take_snapshot(name.as_bytes(), 1).expect("there is room");
        let sealed = store.seal().expect("something has changed");
        store.release(checkpointer.checkpoint(sealed).expect("it is committed"));
    }
    let node = options.start();
    let held = || layout(node.address())["shards"].clone();
    assert!(eventually(Duration::from_secs(20), || snapshots(node.address()) == 1), "{:#}", held());
    let left = call_ok(node.address(), &["CAIRN.SNAPSHOT", "LIST"]);
    assert_eq!(left.items()[0].items()[1].text(), "wanted");
}

/// Returns the options for a node that joins the cluster at peer port `to`.
fn joining(options: &NodeOptions, to: u16) -> NodeOptions {
    let port = ports::claim(1);
    options
        .clone()
        .set("port", &port.to_string())
        .set("peer-port", &(port + PEER_PORT_OFFSET).to_string())
        .set("join", &format!("127.0.0.1:{to}"))
        .set("cluster-secret", SECRET)
        .set("memory", "512mb")
}

/// Joins two nodes to `first`, which has all shards, and waits until each shard has three replicas.
fn grow(scratch: &Scratch, first: &Node, peer_port: u16) {
    let others = ["b", "c"]
        .map(|name| joining(&NodeOptions::new(&scratch.path().join(name)), peer_port).start());
    let is_everywhere = || {
        let layout = layout(first.address());
        let shards = layout["shards"].as_array().expect("shards").clone();
        shards.len() > 1
            && shards.iter().all(|shard| shard["voters"].as_array().is_some_and(|v| v.len() == 3))
    };
    assert!(eventually(TIMEOUT, is_everywhere), "{:#}", layout(first.address()));
    for node in &others {
        assert_sample_data(node.address());
    }
}

#[test]
#[ignore = "slow"]
fn a_cluster_bootstraps_from_a_restored_or_standalone_node() {
    let scratch = Scratch::new(Medium::Memory);
    let here = sharded_node(&scratch.path().join("here"), "3");
    add_sample_data(here.address());
    let file = back_up(here.address(), scratch.path());
    let (options, _) = here.stop();
    let port = ports::claim(1);
    let as_member = |options: &NodeOptions, port: u16| {
        options
            .clone()
            .set("port", &port.to_string())
            .set("peer-port", &(port + PEER_PORT_OFFSET).to_string())
            .set("cluster-secret", SECRET)
    };
    // Grow a cluster from the standalone node.
    let first = as_member(&options, port).set("expect", "1").start();
    assert_sample_data(first.address());
    grow(&scratch, &first, port + PEER_PORT_OFFSET);
    drop(first);
    // Grow a cluster from its restored backup.
    let (port, elsewhere) = (ports::claim(1), Scratch::new(Medium::Memory));
    let dir = elsewhere.path().join("restored");
    restore(&["--from", text(&file), "--dir", text(&dir), "--new-cluster"], &[]).expect("restored");
    let first = as_member(&NodeOptions::new(&dir).set("memory", "512mb"), port).start();
    assert_sample_data(first.address());
    grow(&elsewhere, &first, port + PEER_PORT_OFFSET);
}
