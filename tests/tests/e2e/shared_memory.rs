//! A node's shards behave as one memory and one cache, also while their keys migrate.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, layout};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, ask};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(120);
const MEMORY_BYTES: u64 = 16 << 20;
const VALUE_BYTES: usize = 4000;
/// About this many keys fill a node.
const FULL: usize = 4050;

/// Starts a standalone node or a cluster, with one shard.
fn start(scratch: &Scratch, nodes: u16, policy: &str) -> Cluster {
    let mut cluster = match nodes {
        1 => Cluster::of(vec![NodeOptions::new(scratch.path())]),
        _ => Cluster::plan_of(scratch.path(), nodes),
    };
    cluster.set("memory", &MEMORY_BYTES.to_string());
    cluster.set("maxmemory-policy", policy);
    if nodes > 3 {
        // It would shard by itself once it is full.
        cluster.set("shards", "1");
    }
    cluster.up_all(0..nodes.into());
    cluster
}

fn reshard(node: &Node, count: usize) {
    ask(&mut node.connect(), &["CAIRN.CLUSTER", "SHARDS", &count.to_string()]);
    await_sharded(node.address(), count, TIMEOUT);
}

/// Runs `command` on each key, and returns how many replies are neither null nor OOM.
fn for_keys(conn: &mut Conn, command: &[&str], prefix: &str, keys: Range<usize>) -> usize {
    let names: Vec<String> = keys.map(|key| format!("{prefix}:{key}")).collect();
    let requests: Vec<Vec<&str>> =
        names.iter().map(|name| [&[command[0], name], &command[1..]].concat()).collect();
    let replies = requests.chunks(50).flat_map(|some| conn.call_all(some).expect("replies"));
    let is_done = |reply: &cairn_tests::resp::Reply| {
        assert!(!reply.is_error() || reply.text().starts_with("OOM"), "{reply:?}");
        !reply.is_error() && !reply.is_null()
    };
    replies.filter(is_done).count()
}

fn write(conn: &mut Conn, prefix: &str, keys: Range<usize>) -> usize {
    for_keys(conn, &["SET", &"v".repeat(VALUE_BYTES)], prefix, keys)
}

fn read(conn: &mut Conn, prefix: &str, keys: Range<usize>) -> usize {
    for_keys(conn, &["GET"], prefix, keys)
}

fn key_count(conn: &mut Conn) -> usize {
    ask(conn, &["DBSIZE"]).int().expect("a count") as usize
}

/// Returns the size of the data on the fullest node.
fn fullest_bytes(node: &Node) -> u64 {
    let layout = layout(node.address());
    let nodes = layout["nodes"].as_array().expect("nodes").iter();
    nodes.filter_map(|node| node["used_bytes"].as_u64()).max().expect("a size")
}

/// Waits until the fullest node is within its memory, and nearly fills it.
fn await_full(node: &Node) {
    let is_full = || (MEMORY_BYTES / 100 * 85..=MEMORY_BYTES).contains(&fullest_bytes(node));
    assert!(eventually(TIMEOUT, is_full), "{:#}", layout(node.address()));
}

#[test]
fn any_shard_can_use_all_free_memory_and_no_more() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = start(&scratch, 1, "noeviction");
    let (mut conn, large) = (cluster.node(0).connect(), "v".repeat(12 << 20));
    reshard(cluster.node(0), 4);
    for (key, other) in [("a", "b"), ("b", "c")] {
        assert_eq!(ask(&mut conn, &["SET", key, &large]).text(), "OK");
        assert!(conn.call(&["SET", other, &large]).expect("a reply").text().starts_with("OOM"));
        assert_eq!(ask(&mut conn, &["DEL", key]).int(), Some(1));
    }
    let stored = write(&mut conn, "key", 0..FULL + 500);
    assert!(stored.abs_diff(FULL) < FULL / 50, "{stored}");
}

fn idle_data_gives_way_to_hot_keys(nodes: u16) {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = start(&scratch, nodes, "allkeys-lru");
    let (node, mut conn) = (cluster.node(0), cluster.node(0).connect());
    reshard(node, 4);
    // One slot, and so one shard, fills the cache.
    assert_eq!(write(&mut conn, "{idle}", 0..FULL + 200), FULL + 200);
    assert_eq!(write(&mut conn, "hot", 0..1000), 1000);
    assert_eq!(for_keys(&mut conn, &["SET", &"v".repeat(1 << 20)], "large", 0..4), 4);
    await_full(node);
    assert_eq!((read(&mut conn, "hot", 0..1000), read(&mut conn, "large", 0..4)), (1000, 4));
}

#[test]
fn idle_data_gives_way_to_hot_keys_of_other_shards() {
    idle_data_gives_way_to_hot_keys(1);
}

#[test]
#[ignore = "slow"]
fn idle_data_gives_way_to_hot_keys_of_other_leaders() {
    idle_data_gives_way_to_hot_keys(3);
}

#[test]
fn resharding_a_full_cache_evicts_nothing_and_remembers_the_hot_keys() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = start(&scratch, 1, "allkeys-lru");
    let (node, mut conn) = (cluster.node(0), cluster.node(0).connect());
    // With the default of five, a sample sometimes has too few cold keys.
    ask(&mut conn, &["CONFIG", "SET", "maxmemory-samples", "20"]);
    write(&mut conn, "cold", 0..FULL);
    write(&mut conn, "hot", 0..500);
    let before = key_count(&mut conn);
    reshard(node, 4);
    assert_eq!(key_count(&mut conn), before);
    assert_eq!(write(&mut conn, "new", 0..FULL / 2), FULL / 2);
    await_full(node);
    assert_eq!(read(&mut conn, "hot", 0..500), 500);
}

#[test]
#[ignore = "slow"]
fn a_full_cluster_is_resharded_while_clients_write() {
    for policy in ["noeviction", "allkeys-lru"] {
        let scratch = Scratch::new(Medium::Memory);
        let cluster = start(&scratch, 3, policy);
        let (node, mut conn) = (cluster.node(0), cluster.node(1).connect());
        let stored = write(&mut conn, "old", 0..FULL + 100);
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for from in (0..10_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let written = write(&mut conn, "new", from * 20..(from + 1) * 20);
                    assert!(written == 20 || policy == "noeviction", "a cache returned OOM");
                    let bytes = fullest_bytes(node);
                    assert!(bytes < MEMORY_BYTES / 4 * 5, "{policy}: a node holds {bytes} bytes");
                }
            });
            reshard(node, 2);
            reshard(node, 5);
            is_done.store(true, Ordering::Relaxed);
        });
        assert!(key_count(&mut conn) > FULL / 10 * 9, "{policy}");
        if policy == "noeviction" {
            assert_eq!(read(&mut conn, "old", 0..FULL + 100), stored);
        }
    }
}

#[test]
#[ignore = "slow"]
fn nodes_that_join_a_full_cluster_add_their_memory() {
    let scratch = Scratch::new(Medium::Memory);
    // Until the data is sharded, each of the six nodes has all of it.
    let cluster = start(&scratch, 6, "noeviction");
    let (node, mut conn) = (cluster.node(0), cluster.node(0).connect());
    let stored = write(&mut conn, "old", 0..FULL + 100);
    reshard(node, 8);
    assert_eq!(read(&mut conn, "old", 0..FULL + 100), stored);
    let added = write(&mut conn, "new", 0..FULL / 2 * 3);
    assert!((FULL / 10 * 8..FULL / 10 * 12).contains(&added), "{added}");
}

#[test]
#[ignore = "slow"]
fn a_cache_takes_one_value_of_most_of_its_memory_after_another() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = start(&scratch, 3, "allkeys-lru");
    reshard(cluster.node(0), 4);
    let (conn, value) = (&mut cluster.node(0).connect(), "v".repeat(10 << 20));
    for key in 0..12 {
        assert_eq!(for_keys(conn, &["SET", &value], "large", key..key + 1), 1, "value {key}");
    }
}
