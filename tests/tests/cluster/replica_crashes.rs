//! Nodes that crash while removing a replica.

use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, layout};
use cairn_tests::pool_inspection::{path_of, shards_in};
use cairn_tests::process::eventually;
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
