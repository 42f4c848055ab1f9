//! Members that start from copies of their directories.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::node::Node;
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Several election timeouts.
const ELECTIONS: Duration = Duration::from_secs(2);

/// Copies the files in `from`. Existing files in `to` keep their inodes.
fn cp(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").args([&from.join("."), to]).status();
    assert!(status.expect("cp runs").success());
}

/// Stops a member, copies its directory and starts it again.
fn take_copy(cluster: &mut Cluster, at: usize) -> PathBuf {
    let dir = cluster.options(at).dir().to_owned();
    let copy = dir.with_extension("copy");
    cluster.stop(at);
    cp(&dir, &copy);
    cluster.up(at);
    copy
}

/// Replaces a stopped member's directory.
fn put_back(cluster: &mut Cluster, at: usize, copy: &Path) {
    cluster.wipe(at);
    cp(copy, cluster.options(at).dir());
}

fn assert_no_leader(cluster: &Cluster) {
    let leads = |node: &Node| node.info("role") == "master";
    assert!(!eventually(ELECTIONS, || cluster.nodes.iter().flatten().any(leads)));
}

fn call(cluster: &Cluster, at: usize, command: &str) -> String {
    call_ok(cluster.node(at).address(), &command.split(' ').collect::<Vec<_>>()).text()
}

// Promise: reference/failure-modes.md#copied-directories
#[test]
#[ignore = "slow"]
fn an_older_copy_does_not_outvote_an_acknowledged_write() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    cluster.await_ready();
    call(&cluster, 0, "SET key old");
    let copy = take_copy(&mut cluster, 1);
    cluster.await_ready();
    cluster.stop(2);
    call(&cluster, 0, "SET key new");
    cluster.kill9(0);
    cluster.kill9(1);
    cp(&copy, cluster.options(1).dir());
    // It remains a copy across a restart.
    cluster.up(1);
    cluster.kill9(1);
    cluster.up_all([1, 2]);
    assert_no_leader(&cluster);

    cluster.up(0);
    assert_eq!(call(&cluster, 1, "GET key"), "new");
    cluster.await_ready();
    cluster.kill9(0);
    assert_eq!(call(&cluster, 2, "SET key newest"), "OK", "the former copy votes");
}

/// The leader knows that the member had more entries.
// Promise: reference/failure-modes.md#copied-directories
#[test]
#[ignore = "slow"]
fn a_running_leader_catches_up_a_reverted_member() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    cluster.await_ready();
    let at = (cluster.leader() + 1) % 3;
    let copy = take_copy(&mut cluster, at);
    for is_detected in [true, false] {
        call(&cluster, at, &format!("SET key {is_detected}"));
        assert_eq!(call(&cluster, at, "GET key"), is_detected.to_string());
        cluster.kill9(at);
        put_back(&mut cluster, at, &copy);
        if !is_detected {
            // As after reverting a machine to a snapshot, the files look like the originals.
            std::fs::remove_file(cluster.options(at).dir().join("log/stamp")).expect("removed");
        }
        cluster.up(at);
        cluster.await_ready();
    }
    cluster.assert_equal();
}

// Promise: reference/failure-modes.md#copied-directories
#[test]
#[ignore = "slow"]
fn one_command_accepts_a_majority_of_copies_and_the_newest_data_wins() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("shards", "2");
    let mut cluster = plan.started();
    await_sharded(cluster.node(0).address(), 2, TIMEOUT);
    cluster.await_ready();
    let older = [0, 1].map(|at| {
        let copy = take_copy(&mut cluster, at);
        cluster.await_ready();
        copy
    });
    // One key in each data shard.
    call(&cluster, 2, "MSET foo new bar new");
    assert_eq!([call(&cluster, 2, "GET foo"), call(&cluster, 2, "GET bar")], ["new"; 2]);
    cluster.stop(2);
    let newest = scratch.path().join("newest");
    cp(cluster.options(2).dir(), &newest);
    (0..2).for_each(|at| cluster.kill9(at));
    for (at, copy) in older.iter().chain([&newest]).enumerate() {
        put_back(&mut cluster, at, copy);
    }
    cluster.up_all(0..3);
    assert_no_leader(&cluster);
    assert!(cluster.node(0).eventually_logs("`cairn cluster accept-copies`"));
    assert!(cluster.node(0).info("unready").contains("accept-copies"));

    let port = cluster.node(0).address().port().to_string();
    tool::run(&["cluster", "accept-copies", "--port", &port]).assert_ok();
    cluster.await_ready();
    assert_eq!([call(&cluster, 0, "GET foo"), call(&cluster, 0, "GET bar")], ["new"; 2]);
}
