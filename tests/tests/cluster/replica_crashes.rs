//! Restarts of members that crashed with replicas of data shards.

use std::path::Path;
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, DISCONNECTED, await_sharded, call_retrying, layout};
use cairn_tests::pool_inspection::{path_of, shards_in};
use cairn_tests::process::{self, eventually};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node that crashed between leaving a shard and deleting its pool finishes the deletion at
/// startup, and then serves clients.
#[test]
#[ignore = "slow"]
fn a_removed_replicas_pool_is_deleted_at_the_next_start() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("replicas", "1");
    plan.set("shards", "3");
    let mut cluster = plan.started();
    await_sharded(cluster.node(0).address(), 3, TIMEOUT);
    let dir = |at: usize| cluster.options(at).dir().to_owned();
    let others = shards_in(&dir(1));
    let shard = others.difference(&shards_in(&dir(0))).copied().next().expect("it has one alone");
    let (pool, left) = (path_of(&dir(1), shard), path_of(&dir(0), shard));
    let left = left.with_extension("pool.left");
    cluster.kill9(0);
    std::fs::copy(pool, &left).expect("copied");
    cluster.up(0);
    assert!(!left.exists(), "{}", cluster.node(0).log());
    let address = cluster.node(0).address();
    let is_well = || layout(address)["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3);
    assert!(eventually(TIMEOUT, is_well), "{:#}", layout(address));
}

// Promise: reference/guarantees.md#restart
#[needs(strace)]
#[test]
#[ignore = "slow"]
fn a_restarted_member_serves_before_its_pools_are_synced() {
    let scratch = Scratch::new(Medium::File);
    let mut cluster = Cluster::start_sharded(scratch.path(), 4, 3, "3");
    let keys = || (0..100).map(|key| key.to_string());
    // Leaders may be changing.
    let errors = ["CLUSTERDOWN", "TRYAGAIN", DISCONNECTED];
    let call = |address, args: &[&str]| call_retrying(address, &errors, args).text();
    let write_all = |address, value| {
        keys().for_each(|key| assert_eq!(call(address, &["SET", &key, value]), "OK"));
    };
    let assert_all = |address, value| {
        keys().for_each(|key| assert_eq!(call(address, &["GET", &key]), value));
    };
    write_all(cluster.node(0).address(), "old");
    let has_all_pools = || shards_in(cluster.options(2).dir()).len() == 5;
    assert!(eventually(TIMEOUT, has_all_pools));
    cluster.kill9(2);
    write_all(cluster.node(0).address(), "missed");

    let start_with =
        |fault: &str| cluster.options(2).injecting("msync", fault, Path::new("/dev/null")).start();
    // Longer than the test waits for anything.
    let stalled = start_with(&format!("delay_enter={}s", 2 * TIMEOUT.as_secs()));
    assert_all(stalled.address(), "missed");
    write_all(stalled.address(), "new");
    assert_all(stalled.address(), "new");
    process::kill_with_tracer(stalled.pid());
    stalled.kill9();

    // A shutdown waits for the syncs, and then races with the entries that they held back.
    let (_, status) = start_with("delay_enter=3s:when=1").stop();
    assert!(status.success(), "{status}");

    cluster.up(2);
    cluster.kill9(0);
    assert_all(cluster.node(2).address(), "new");
    write_all(cluster.node(2).address(), "last");
    assert_all(cluster.node(2).address(), "last");
}
