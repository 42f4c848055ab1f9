//! A node's whole RAM on tmpfs follows `--memory` and its data, however many shards it has.

use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::mount::Mounted;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch, disk_bytes};

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Writes `mib` MiB of new keys. Returns the node's peak RAM, in MiB.
fn peak_mib_while_writing(node: &Node, mib: u64) -> u64 {
    let (mut conn, value, mut peak_bytes) = (node.connect(), "v".repeat(32_000), 0);
    for round in 0..mib * 4 {
        (0..8).for_each(|key| conn.queue(&["SET", &format!("{round}:{key}"), &value]));
        conn.settle(8);
        peak_bytes = u64::max(peak_bytes, node.anonymous_bytes() + disk_bytes(node.dir()));
    }
    peak_bytes.div_ceil(MIB)
}

// Promise: operations/sizing.md#add-headroom
#[test]
#[ignore = "slow"]
fn a_cache_of_64_mib_stays_within_128() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("memory", "64mb");
    let node = options.set("maxmemory-policy", "allkeys-lru").start();
    let peak_mib = peak_mib_while_writing(&node, 200);
    assert!((64..128).contains(&peak_mib), "{peak_mib} MiB");
}

// Promise: operations/sizing.md#add-headroom
#[test]
#[ignore = "slow"]
fn sixteen_shards_stay_within_the_budget_and_return_their_pages() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan_of(scratch.path(), 1);
    plan.set("memory", "128mb");
    plan.set("shards", "16");
    plan.set("maxmemory-policy", "allkeys-lru");
    let cluster = plan.started();
    let node = cluster.node(0);
    await_sharded(node.address(), 16, TIMEOUT);
    let assert_pools_shrink_to = |mib| {
        let pools_bytes = || disk_bytes(node.dir()) - disk_bytes(&node.dir().join("log"));
        assert!(eventually(TIMEOUT, || pools_bytes() < mib * MIB), "{} bytes", pools_bytes());
    };
    assert_pools_shrink_to(24);
    let peak_mib = peak_mib_while_writing(node, 200);
    assert!((128..=128 * 5 / 4 + 64).contains(&peak_mib), "{peak_mib} MiB");
    call_ok(node.address(), &["FLUSHALL"]);
    assert_pools_shrink_to(32);
}

// Promise: reference/failure-modes.md#disk-full
#[needs(mount)]
#[test]
fn sparse_pools_reject_writes_and_allow_deletes_on_a_full_tmpfs() {
    let small = Mounted::tmpfs(Scratch::new(Medium::Memory), 96).expect("it is mounted");
    let options = NodeOptions::new(small.at()).set("memory", "256mb").set("shards", "4");
    let node = options.start();
    await_sharded(node.address(), 4, TIMEOUT);
    let value = "v".repeat(50_000);
    let set = |node: &Node, key: u32| {
        node.connect().call(&["SET", &key.to_string(), &value]).expect("a reply")
    };
    let mut replies = (0..2000).map(|key| (key, set(&node, key)));
    let (written, error) = replies.find(|(_, reply)| reply.is_error()).expect("it fills up");
    assert!(written > 300 && error.text().contains("No space"), "{written}: {error:?}");
    let node = node.kill9().start();
    for key in 0..written {
        assert_eq!(call_ok(node.address(), &["DEL", &key.to_string()]).int(), Some(1));
    }
    assert!(eventually(TIMEOUT, || (0..100).all(|key| !set(&node, key).is_error())));
}
