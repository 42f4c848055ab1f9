//! Cluster backups and copied members: a restored node does not join its source cluster, and a
//! copied `--dir` does not displace a member.

use std::fs;
use std::path::Path;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, SECRET, call_ok};
use cairn_tests::node::NodeOptions;
use cairn_tests::point_in_time::{Writers, assert_point_in_time};
use cairn_tests::ports::{self, PEER_PORT_OFFSET};
use cairn_tests::process;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

use crate::identity::voters;

const TIMEOUT: Duration = Duration::from_secs(30);

fn cairn(args: &[&str]) -> String {
    tool::run(args).assert_ok()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("it is text")
}

/// The restored node uses the source members' command line, including the secret.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn a_backup_taken_through_a_follower_begins_a_cluster_of_its_own() {
    let (scratch, elsewhere) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let asked = cluster.node((leader + 1) % 3).address();
    let writers = Writers::start(&cluster.addresses());
    assert!(process::eventually(TIMEOUT, || writers.acknowledged().iter().all(|n| *n > 100)));
    let least = writers.acknowledged();
    let port = asked.port().to_string();
    let file = cairn(&["backup", "-q", "--port", &port, "--to", text(elsewhere.path())]);
    let most: Vec<u64> = writers.stop().iter().map(|most| most + 1).collect();

    let restored = elsewhere.path().join("restored");
    cairn(&["restore", "-q", "--from", &file, "--dir", text(&restored), "--new-cluster"]);
    let mut born = Cluster::plan(elsewhere.path());
    // Reuse the running cluster's options with new ports.
    let old = cluster.options(0);
    let first = ports::claim(1);
    let same = old
        .in_dir(&restored)
        .set("port", &first.to_string())
        .set("peer-port", &(first + PEER_PORT_OFFSET).to_string());
    let node = same.start();
    assert_point_in_time(node.address(), &least, &most);
    call_ok(node.address(), &["SET", "of", "the new one"]);
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(voters(&cluster, 0).len(), 3, "it has joined the old one");
    assert!(call_ok(cluster.addresses()[0], &["GET", "of"]).is_null());

    born.set("join", &format!("127.0.0.1:{}", first + PEER_PORT_OFFSET));
    born.up(1);
    let joined = || call_ok(born.node(1).address(), &["GET", "of"]).text() == "the new one";
    assert!(process::eventually(TIMEOUT, joined), "{}", born.node(1).log());
    assert_point_in_time(born.node(1).address(), &least, &most);
    cluster.assert_equal();
}

/// A snapshot lets a full cache's pool grow beyond the size that its limit usually allows.
#[test]
#[ignore = "slow"]
fn a_full_cache_with_a_snapshot_is_synced_and_restored_under_the_same_limit() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("memory", "64mb");
    plan.set("maxmemory-policy", "allkeys-lru");
    plan.set("log-keep", "1mb");
    let mut cluster = plan.started();
    let leader = cluster.leader();
    let (address, lagging) = (cluster.node(leader).address(), (leader + 1) % 3);
    let value = "v".repeat(20_000);
    let fill = |address, prefix: &str| {
        (0..4000).for_each(|n| drop(call_ok(address, &["SET", &format!("{prefix}:{n}"), &value])));
    };
    fill(address, "old");
    cluster.kill9(lagging);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "full"]);
    fill(address, "new");

    cluster.up(lagging);
    let member = cluster.node(lagging);
    let is_synced = || member.log().contains("took the place of this node");
    assert!(process::eventually(TIMEOUT, is_synced), "{}", member.log());
    fill(address, "later");

    let port = address.port().to_string();
    let file = cairn(&["backup", "-q", "--port", &port, "--to", text(scratch.path())]);
    let dir = scratch.path().join("restored");
    cairn(&["restore", "-q", "--from", &file, "--dir", text(&dir)]);
    let restored = NodeOptions::new(&dir).set("memory", "64mb");
    let restored = restored.set("maxmemory-policy", "allkeys-lru").start();
    assert_eq!(call_ok(restored.address(), &["GET", "later:3999"]).text(), value);
    fill(restored.address(), "restored");
    cluster.assert_equal();
}

/// A restored standalone node stays separate, whatever cluster options it gets.
#[test]
fn a_restored_standalone_node_does_not_join_its_source_cluster() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    call_ok(cluster.addresses()[0], &["SET", "key", "value"]);
    let port = cluster.addresses()[0].port().to_string();
    let file = cairn(&["backup", "-q", "--port", &port, "--to", text(scratch.path())]);
    let dir = scratch.path().join("lone");
    cairn(&["restore", "-q", "--from", &file, "--dir", text(&dir)]);
    let port = ports::claim(1);
    let same = cluster.options(0).in_dir(&dir).set("port", &port.to_string());
    let same = same.set("peer-port", &(port + PEER_PORT_OFFSET).to_string());
    let refusal = same.try_start().expect_err("it is told to join").text;
    assert!(refusal.contains("holds the data of a standalone node"), "{refusal}");
    let lone = NodeOptions::new(&dir).set("cluster-secret", SECRET).start();
    assert_eq!(call_ok(lone.address(), &["GET", "key"]).text(), "value");
    assert!(!lone.log().contains("belongs to a cluster member"), "{}", lone.log());
    assert_eq!(voters(&cluster, 0).len(), 3);
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("made");
    for entry in fs::read_dir(from).expect("a directory").flatten() {
        let to = to.join(entry.file_name());
        match entry.file_type().expect("known") {
            kind if kind.is_dir() => copy_dir(&entry.path(), &to),
            kind if kind.is_file() => drop(fs::copy(entry.path(), to).expect("copied")),
            // Skip the node's Unix socket.
            _ => {}
        }
    }
}

// Promise: reference/failure-modes.md#lost-raft-state
#[test]
#[ignore = "slow"]
fn a_copy_of_a_running_member_is_refused() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let at = (cluster.leader() + 1) % 3;
    call_ok(cluster.node(at).address(), &["SET", "key", "value"]);
    let has_voted = || {
        let identity = fs::read_to_string(cluster.node(at).dir().join("node.json"));
        identity.is_ok_and(|text| text.contains("\"has_voted\": true"))
    };
    assert!(process::eventually(TIMEOUT, has_voted));
    let dir = cluster.node(at).dir().to_owned();
    cluster.stop(at);
    let copy = scratch.path().join("copy");
    copy_dir(&dir, &copy);
    cluster.up(at);
    call_ok(cluster.node(at).address(), &["SET", "key", "newer"]);
    let port = ports::claim(1);
    let beside = cluster.options(at).in_dir(&copy).set("port", &port.to_string());
    let beside = beside.set("peer-port", &(port + PEER_PORT_OFFSET).to_string());
    // The copy must be refused with the original `--join` list, without `--join`, and when it lists
    // only its own address.
    let own = format!("127.0.0.1:{}", port + PEER_PORT_OFFSET);
    for beside in [
        beside.clone(),
        beside.clone().without("join").without("expect"),
        beside.clone().set("join", &own),
    ] {
        let refusal = beside.try_start().expect_err("the original lives").text;
        assert!(refusal.contains("is a copy of that node's"), "{refusal}");
    }
    let known = call_ok(cluster.node((at + 1) % 3).address(), &["CAIRN.RAFT", "STATUS"]);
    assert!(!format!("{known:?}").contains(&own), "{known:?}");
    assert_eq!(call_ok(cluster.node(at).address(), &["GET", "key"]).text(), "newer");

    // Once the original is stopped, the copy counts as the member at a new address.
    cluster.stop(at);
    fs::remove_dir_all(&copy).expect("removed");
    copy_dir(&dir, &copy);
    let moved = beside.start();
    assert_eq!(call_ok(moved.address(), &["GET", "key"]).text(), "newer");
    // The original is now refused as the copy.
    let is_known = || {
        let known = call_ok(cluster.node((at + 1) % 3).address(), &["CAIRN.RAFT", "STATUS"]);
        format!("{known:?}").contains(&own)
    };
    assert!(process::eventually(TIMEOUT, is_known), "{}", moved.log());
    let refusal = cluster.options(at).try_start().expect_err("the other lives").text;
    assert!(refusal.contains("is a copy of that node's"), "{refusal}");
}
