//! A cache that is full: it keeps what is used, whoever leads, and no estimate costs it a write or a key.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_tests::bench::pour;
use cairn_tests::cluster::{Cluster, await_spread, insist};
use cairn_tests::hot_keys::HotKeys;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};

use crate::shards::check;

const PATIENCE: Duration = Duration::from_secs(60);
/// 16 MB hold four rounds of it.
const LOAD: HotKeys = HotKeys { hot: 20_000, new: 20_000 };

fn start(medium: Medium, memory: &str, policy: &str) -> (Scratch, Node) {
    let scratch = Scratch::new(medium);
    let options = NodeOptions::new(scratch.path()).set("memory", memory);
    let node = options.set("maxmemory-policy", policy).start();
    (scratch, node)
}

fn number(node: &Node, field: &str) -> u64 {
    node.info(field).parse().expect("a number")
}

/// Fills a cache whose hot keys were written first, and read last.
fn warm_up(address: SocketAddr) {
    LOAD.read(address);
    (0..4).for_each(|round| LOAD.write(address, round));
    assert_eq!(LOAD.read(address), 0, "it is not full yet");
}

/// Has keys evicted before any hot one is read again.
fn assert_warm(address: SocketAddr) {
    (4..6).for_each(|round| LOAD.write(address, round));
    let keys = insist(address, &["DBSIZE"]).int().expect("a number");
    assert!(keys < 120_000, "{keys} keys are left of 140,000");
    assert_eq!(LOAD.read(address), 0, "hot keys were evicted");
}

// Promise: cache.md#what-a-cache-keeps
#[test]
fn a_cache_of_many_keys_misses_none_of_the_hot_ones() {
    let (_scratch, node) = start(Medium::Memory, "96mb", "allkeys-lru");
    let load = HotKeys { hot: 120_000, new: 120_000 };
    assert_eq!(load.run(node.address(), 0..7), load.hot, "they are missing at first");
    assert!(number(&node, "evicted_keys") > 250_000);
}

// Promise: cache.md#after-a-restart-or-a-failover
#[test]
fn a_cache_is_warm_after_a_kill() {
    for medium in [Medium::Memory, Medium::File] {
        let (scratch, node) = start(medium, "16mb", "allkeys-lru");
        let kept = || std::fs::metadata(scratch.path().join("shard-0.pool.recency")).ok();
        warm_up(node.address());
        if medium == Medium::File {
            // The first copy from now on may have begun before the last read.
            for _ in 0..2 {
                let before = kept().map(|it| it.modified().expect("a time"));
                insist(node.address(), &["TOUCH", "hot:000000000000"]);
                assert!(eventually(PATIENCE, || kept().map(|it| it.modified().expect("a time"))
                    != before));
            }
        }
        let node = node.kill9().start();
        assert_warm(node.address());
    }
}

// Promise: cache.md#after-a-restart-or-a-failover
#[test]
fn a_cache_is_warm_at_a_new_leader() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("memory", "16mb");
    cluster.set("maxmemory-policy", "allkeys-lru");
    let mut cluster = cluster.started();
    let (leader, addresses) = (cluster.leader(), cluster.addresses());
    warm_up(addresses[leader]);
    // A follower that has learned a later read has learned those of the hot keys, too.
    let late = "new:000000000000";
    std::thread::sleep(Duration::from_secs(2));
    for follower in [1, 2].map(|step| addresses[(leader + step) % 3]) {
        let mut conn = Conn::open(follower).expect("it listens");
        check(&mut conn, &[("READONLY", "OK")]);
        assert!(eventually(PATIENCE, || {
            insist(addresses[leader], &["TOUCH", late]);
            conn.call(&["OBJECT", "IDLETIME", late]).expect("a reply").int() == Some(0)
        }));
    }
    cluster.kill9(leader);
    let other = addresses[(leader + 1) % 3];
    insist(other, &["DEL", late]);
    assert_warm(other);
    cluster.up(leader);
    cluster.assert_equal();
}

/// HSETs of so many words each, out of 5,000.
fn documents(numbers: std::ops::Range<u64>, words: usize) -> Vec<Vec<Vec<u8>>> {
    let document = |n| {
        let mut rng = Rng::new(n);
        let text = Vec::from_iter((0..words).map(|_| format!("w{}", rng.below(5000)))).join(" ");
        ["HSET", &format!("d:{n}"), "t", &text].map(Vec::from).to_vec()
    };
    numbers.map(document).collect()
}

/// The bound of their index is several times the limit.
// Promise: consistency.md#when-the-limit-admits-a-write-and-the-pool-has-no-room
#[test]
fn no_estimate_refuses_a_transaction_or_evicts_for_it() {
    for policy in ["noeviction", "allkeys-lru"] {
        let (_scratch, node) = start(Medium::Memory, "16mb", policy);
        let mut conn = node.connect();
        check(&mut conn, &[("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT", "OK")]);
        for first in [0, 250] {
            let mut commands = documents(first..first + 250, 200);
            commands.insert(0, vec![b"MULTI".to_vec()]);
            commands.push(vec![b"EXEC".to_vec()]);
            let exec = conn.call_all(&commands).expect("replies").pop().expect("that of EXEC");
            assert!(
                exec.items().iter().all(|reply| reply.int() == Some(1)),
                "{policy}: {}",
                exec.text()
            );
        }
        check(&mut conn, &[("DBSIZE", "500")]);
    }
}

// Promise: consistency.md#when-the-limit-admits-a-write-and-the-pool-has-no-room
#[test]
fn no_estimate_refuses_a_script() {
    let (_scratch, node) = start(Medium::Memory, "32mb", "noeviction");
    let script = "for n = 1, 50000 do redis.call('SADD', 's', 'member' .. n) end return redis.call('SCARD', 's')";
    assert_eq!(node.connect().call(&["EVAL", script, "0"]).expect("a reply").text(), "50000");
}

/// An index adds many times what its document has, and the next write of the entry begins above the limit.
// Promise: consistency.md#memory-limit-and-eviction
#[test]
fn a_full_cache_with_an_index_takes_every_write_and_stays_full() {
    let (_scratch, node) = start(Medium::Memory, "16mb", "allkeys-lru");
    check(&mut node.connect(), &[("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT", "OK")]);
    (0..5).for_each(|round| LOAD.write(node.address(), round));
    pour(node.address(), documents(0..3000, 50)).expect("a cache takes every write");
    assert!(number(&node, "evicted_keys") > 5000);
    assert!(eventually(PATIENCE, || number(&node, "used_memory") < 18 << 20));
    assert!(number(&node, "used_memory") > 13 << 20, "{}", node.info("used_memory"));
}

/// Each document's bound had all of the index copied, and a body holds hundreds of documents.
#[test]
fn indexed_documents_move_to_a_shard_that_has_room_for_them() {
    let (_scratch, node) = start(Medium::Memory, "96mb", "noeviction");
    let mut conn = node.connect();
    for db in ["0", "42"] {
        check(&mut conn, &[(&format!("SELECT {db}"), "OK")]);
        check(
            &mut conn,
            &[("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT t AS a TAG t AS b TEXT t AS c TAG", "OK")],
        );
        let replies = conn.call_all(&documents(0..1000, 30)).expect("replies");
        assert!(replies.iter().all(|reply| reply.int() == Some(1)));
    }
    check(&mut conn, &[("CAIRN.DB SET MAXMEMORY 64kb", "OK")]);
    assert!(!insist(node.address(), &["CAIRN.CLUSTER", "SHARDS", "2"]).is_error());
    await_spread(node.address(), 2, PATIENCE);
    for db in ["0", "42"] {
        check(&mut conn, &[(&format!("SELECT {db}"), "OK"), ("DBSIZE", "1000")]);
    }
}
