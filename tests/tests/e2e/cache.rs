//! A full cache keeps its hot keys across failovers. Overestimating a write's size must not cause
//! it to be refused or keys to be evicted.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_tests::bench::send_pipelined;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::full_cache::FullCache;
use cairn_tests::hot_keys::HotKeys;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::resp::Conn;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

use crate::shards::check;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The workload. Four rounds of it fit in 16 MB.
const LOAD: HotKeys = HotKeys { hot: 20_000, new: 20_000 };

fn start(medium: Medium, memory: &str, policy: &str) -> (Scratch, Node) {
    let scratch = Scratch::new(medium);
    let options = NodeOptions::new(scratch.path()).set("memory", memory);
    let node = options.set("maxmemory-policy", policy).start();
    (scratch, node)
}

/// Fills the cache so that the hot keys are the oldest written and the most recently read.
fn warm_up(address: SocketAddr) {
    LOAD.read(address);
    (0..4).for_each(|round| LOAD.write(address, round));
    assert_eq!(LOAD.read(address), 0, "it is not full yet");
}

/// Causes evictions, and then asserts that all hot keys are present.
fn assert_warm(address: SocketAddr) {
    (4..6).for_each(|round| LOAD.write(address, round));
    let keys = call_ok(address, &["DBSIZE"]).int().expect("a number");
    assert!(keys < 120_000, "{keys} keys are left of 140,000");
    assert_eq!(LOAD.read(address), 0, "hot keys were evicted");
}

// Promise: guides/cache.md#eviction-policies
#[test]
#[ignore = "slow"]
fn a_cache_of_many_keys_misses_none_of_the_hot_ones() {
    let (_scratch, node) = start(Medium::Memory, "96mb", "allkeys-lru");
    let load = HotKeys { hot: 120_000, new: 120_000 };
    assert_eq!(load.run(node.address(), 0..7), load.hot, "they are missing at first");
    assert!(node.number("evicted_keys") > 250_000);
    assert_eq!(node.info("keyspace_hit_ratio"), "0.8571", "six rounds of seven");
    let idle_ms = node.number("evicted_keys_idle_ms") / node.number("evicted_keys");
    assert!((1..=1000 * (node.number("uptime_in_seconds") + 1)).contains(&idle_ms), "{idle_ms}");
}

// Promise: guides/cache.md#restarts-and-failovers
#[test]
#[ignore = "slow"]
fn a_cache_is_warm_after_a_kill() {
    for medium in [Medium::Memory, Medium::File] {
        let (scratch, node) = start(medium, "16mb", "allkeys-lru");
        let kept = || std::fs::metadata(scratch.path().join("shard-0.pool.recency")).ok();
        warm_up(node.address());
        if medium == Medium::File {
            // Wait for two saves of the access metadata, since the first may have started before
            // the last read.
            for _ in 0..2 {
                let before = kept().map(|it| it.modified().expect("a time"));
                call_ok(node.address(), &["TOUCH", "hot:000000000000"]);
                assert!(eventually(TIMEOUT, || kept().map(|it| it.modified().expect("a time"))
                    != before));
            }
        }
        let node = node.kill9().start();
        assert_warm(node.address());
    }
}

// Promise: guides/cache.md#restarts-and-failovers
#[test]
#[ignore = "slow"]
fn a_cache_on_disk_is_warm_after_a_shutdown() {
    let (scratch, node) = start(Medium::File, "16mb", "allkeys-lru");
    warm_up(node.address());
    // Otherwise a periodic save could pass the test.
    let _ = std::fs::remove_file(scratch.path().join("shard-0.pool.recency"));
    let node = node.stop().0.start();
    assert_warm(node.address());
}

// Promise: guides/cache.md#restarts-and-failovers
#[test]
#[ignore = "slow"]
fn the_first_command_after_a_restart_sees_the_access_history() {
    let (_scratch, mut node) = start(Medium::File, "96mb", "allkeys-lfu");
    // These make the history slower to load than a client is to connect.
    HotKeys { hot: 0, new: 400_000 }.write(node.address(), 0);
    call_ok(node.address(), &["SET", "key", "value"]);
    (0..200).for_each(|_| drop(call_ok(node.address(), &["GET", "key"])));
    let mut in_time = 0;
    for _ in 0..12 {
        node = node.stop().0.start();
        // A new key's frequency is 5.
        in_time += u32::from(call_ok(node.address(), &["OBJECT", "FREQ", "key"]).int() > Some(5));
    }
    // On a busy machine, the node's wait may time out.
    assert!(in_time >= 8, "the history was loaded in time in {in_time} of 12 starts");
}

// Promise: guides/cache.md#restarts-and-failovers
#[test]
#[ignore = "slow"]
fn a_cache_is_warm_at_a_new_leader() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("memory", "16mb");
    cluster.set("maxmemory-policy", "allkeys-lru");
    let mut cluster = cluster.started();
    let (leader, addresses) = (cluster.leader(), cluster.addresses());
    warm_up(addresses[leader]);
    // Read a marker key, and wait until each follower knows of that read. It then also has the
    // access metadata of the hot keys, which were read earlier.
    let late = "new:000000000000";
    std::thread::sleep(Duration::from_secs(2));
    for follower in [1, 2].map(|step| addresses[(leader + step) % 3]) {
        let mut conn = Conn::open(follower).expect("it listens");
        check(&mut conn, &[("READONLY", "OK")]);
        assert!(eventually(TIMEOUT, || {
            call_ok(addresses[leader], &["TOUCH", late]);
            conn.call(&["OBJECT", "IDLETIME", late]).expect("a reply").int() == Some(0)
        }));
    }
    cluster.kill9(leader);
    let other = addresses[(leader + 1) % 3];
    call_ok(other, &["DEL", late]);
    assert_warm(other);
    cluster.up(leader);
    cluster.assert_equal();
}

/// Returns HSETs of `words` words each, from a vocabulary of 5,000.
fn documents(numbers: std::ops::Range<u64>, words: usize) -> Vec<Vec<Vec<u8>>> {
    let document = |n| {
        let mut rng = Rng::new(n);
        let text = Vec::from_iter((0..words).map(|_| format!("w{}", rng.below(5000)))).join(" ");
        ["HSET", &format!("d:{n}"), "t", &text].map(Vec::from).to_vec()
    };
    numbers.map(document).collect()
}

/// The estimated index size is several times the limit.
// Promise: reference/guarantees.md#when-the-pool-is-out-of-space
#[test]
#[ignore = "slow"]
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

// Promise: reference/guarantees.md#when-the-pool-is-out-of-space
#[test]
#[ignore = "slow"]
fn no_estimate_refuses_a_script() {
    let (_scratch, node) = start(Medium::Memory, "32mb", "noeviction");
    let script = "for n = 1, 50000 do redis.call('SADD', 's', 'member' .. n) end return redis.call('SCARD', 's')";
    assert_eq!(node.connect().call(&["EVAL", script, "0"]).expect("a reply").text(), "50000");
}

/// Indexing a document can push memory use over the limit in the middle of a log entry. The entry's
/// remaining writes must still succeed.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_full_cache_with_an_index_takes_every_write_and_stays_full() {
    let (_scratch, node) = start(Medium::Memory, "16mb", "allkeys-lru");
    check(&mut node.connect(), &[("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT", "OK")]);
    (0..5).for_each(|round| LOAD.write(node.address(), round));
    send_pipelined(node.address(), documents(0..12_000, 50)).expect("a cache takes every write");
    assert!(node.number("evicted_keys") > 5000);
    assert!(eventually(TIMEOUT, || node.number("used_memory") < 18 << 20));
    assert!(node.number("used_memory") > 13 << 20, "{}", node.info("used_memory"));
}

/// A migration batch must not be refused because of its estimated size, which assumes that each of
/// its hundreds of documents copies the whole index.
#[test]
#[ignore = "slow"]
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
    assert!(!call_ok(node.address(), &["CAIRN.CLUSTER", "SHARDS", "2"]).is_error());
    await_sharded(node.address(), 2, TIMEOUT);
    for db in ["0", "42"] {
        check(&mut conn, &[(&format!("SELECT {db}"), "OK"), ("DBSIZE", "1000")]);
    }
}

// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_full_cache_takes_all_types_through_snapshots_and_kills() {
    for is_cluster in [false, true] {
        let mut cache = FullCache::start(is_cluster, 64 << 20, seeds(1)[0]);
        (0..9).for_each(|_| cache.round());
        cache.end();
    }
}

/// Each slice of the index build copies parts of the index, which triggers evictions.
#[test]
#[ignore = "slow"]
fn a_full_cache_takes_writes_while_a_new_index_is_filled() {
    let (_scratch, node) = start(Medium::Memory, "16mb", "allkeys-lru");
    let mut rng = Rng::new(seeds(1)[0]);
    let document = |n| {
        let text: String = (0..100).map(|_| format!("word{} ", rng.below(20_000))).collect();
        ["HSET", &format!("d:{n}"), "t", &text].map(Vec::from).to_vec()
    };
    send_pipelined(node.address(), (0..18_000).map(document)).expect("a cache takes every write");
    let mut conn = node.connect();
    check(&mut conn, &[("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT", "OK")]);
    assert!(eventually(2 * TIMEOUT, || {
        check(&mut conn, &[("SET a b", "OK"), ("DEL a", "1")]);
        let found = conn.call(&["FT.SEARCH", "i", "*", "LIMIT", "0", "0"]).expect("a reply");
        found.items()[0].int() > Some(1500)
    }));
    assert_eq!(node.info("last_voided"), "");
}

/// Evicted keys leave gaps that are too small for the new ones.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_full_cache_stays_full_while_sizes_drift() {
    let (_scratch, node) = start(Medium::Memory, "32mb", "allkeys-lru");
    for size in [100, 2000, 300] {
        let set = |n| {
            ["SET", &format!("{size}:{n:010}"), &"v".repeat(size), "EX", "1000"]
                .map(Vec::from)
                .to_vec()
        };
        send_pipelined(node.address(), (0..(40 << 20) / (size + 60)).map(set))
            .expect("a cache takes every write");
        let keys = call_ok(node.address(), &["DBSIZE"]).int().expect("a number") as usize;
        let most_bytes = if size == 100 { 170 } else { size + size / 4 + 70 };
        assert!((32 << 20) / keys <= most_bytes, "{keys} keys with values of {size} bytes");
    }
}

// Promise: guides/ml-stores.md#lmcache
#[test]
#[ignore = "slow"]
fn chunks_of_several_writers_never_find_a_cache_full() {
    let (_scratch, node) = start(Medium::Memory, "128mb", "allkeys-lrfu");
    std::thread::scope(|threads| {
        for writer in 0..4 {
            let mut conn = node.connect();
            threads.spawn(move || {
                for (n, mib) in [1, 4, 16].repeat(5).into_iter().enumerate() {
                    let (key, chunk) = (format!("model@{writer}@{n}"), "c".repeat(mib << 20));
                    assert_eq!(conn.call(&["SET", &key, &chunk]).expect("a reply").text(), "OK");
                }
            });
        }
    });
    assert!(node.number("evicted_keys") > 20);
}

#[test]
#[ignore = "slow"]
fn many_keys_that_expire_together_do_not_count_and_are_reclaimed() {
    let (_scratch, node) = start(Medium::Memory, "32mb", "noeviction");
    let script = "for n = 1, 20000 do redis.call('SET', n, 'v', 'PX', 1) end redis.call('SET', 'stays', 'v', 'EX', 1000)";
    let mut conn = node.connect();
    for (times, db) in (1..).zip(["0", "42"]) {
        check(&mut conn, &[(&format!("SELECT {db}"), "OK")]);
        assert!(conn.call(&["EVAL", script, "0"]).expect("a reply").is_null());
        check(&mut conn, &[("DBSIZE", "1")]);
        assert!(eventually(TIMEOUT, || node.number("expired_keys") == 20_000 * times));
    }
}

fn fill(node: &Node, prefix: &str, count: usize, len: usize, more: &[&str]) {
    let set = |n| {
        let (key, value) = (format!("{prefix}{n}"), "v".repeat(len));
        ["SET", &key, &value].iter().chain(more).map(|word| Vec::from(*word)).collect()
    };
    send_pipelined(node.address(), (0..count).map(set)).expect("a cache takes every write");
}

// Promise: reference/guarantees.md#when-the-pool-is-out-of-space
#[test]
#[ignore = "slow"]
fn a_large_write_needs_few_speculations_and_evicts_little_if_refused() {
    let (_scratch, node) = start(Medium::Memory, "16mb", "allkeys-lru");
    fill(&node, "old", 120_000, 100, &[]);
    let (mut conn, value) = (node.connect(), "v".repeat(10_000));
    let script = "redis.log(3, 'trial of ' .. ARGV[2]) for n = 1, ARGV[2] do redis.call('SET', n, ARGV[1]) end";
    let evicted = node.number("evicted_keys");
    assert!(
        conn.call(&["EVAL", script, "0", &value, "8000"]).expect("a reply").text().contains("OOM")
    );
    assert!(node.number("evicted_keys") < evicted + 3000);
    assert!(conn.call(&["EVAL", script, "0", &value, "1000"]).expect("a reply").is_null());
    assert!(eventually(TIMEOUT, || node.number("pool_bytes") <= 30 << 20));
    assert!((1..8).contains(&node.log().matches("trial of 1000").count()), "{}", node.log());
}

// Promise: guides/cache.md#eviction-policies
#[test]
#[ignore = "slow"]
fn cold_keys_are_found_in_one_slot_and_in_one_database_of_thousands() {
    let (_scratch, node) = start(Medium::Memory, "16mb", "volatile-lru");
    let mut conn = node.connect();
    fill(&node, "hot", 500, 10, &["EX", "1000"]);
    let touch =
        Vec::from_iter(["TOUCH".to_owned()].into_iter().chain((0..500).map(|n| format!("hot{n}"))));
    for round in 0..10 {
        fill(&node, &format!("{{tag}}{round}:"), 300, 10_000, &["EX", "1000"]);
        assert!(conn.call(&touch).expect("a reply").int() > Some(490), "round {round}");
    }
    check(&mut conn, &[("FLUSHALL", "OK")]);
    let words = |line: String| line.split(' ').map(Vec::from).collect();
    let lasting = (100..3100).map(|db| format!("CAIRN.IN {db} SET key v"));
    let expiring = (0..25_000).map(|n| format!("CAIRN.IN 50 SET {n} {n:01000} EX 1000"));
    send_pipelined(node.address(), lasting.chain(expiring).map(words))
        .expect("a cache takes every write");
}

// Promise: reference/guarantees.md#write-admission
#[test]
#[ignore = "slow"]
fn a_snapshot_does_not_carry_a_transaction_past_its_limit() {
    let (_scratch, node) = start(Medium::Memory, "32mb", "allkeys-lru");
    let mut conn = node.connect();
    let fields: String = (0..20).map(|n| format!(" t AS t{n} TAG")).collect();
    check(
        &mut conn,
        &[
            ("SELECT 20", "OK"),
            ("CAIRN.DB SET MAXMEMORY 1mb", "OK"),
            (&format!("FT.CREATE i SCHEMA{fields}"), "OK"),
        ],
    );
    for (tags, keys) in [(8000, "0"), (1000, "1")] {
        let tags: String = (0..tags).map(|n| format!("tag{n},")).collect();
        let commands = [
            vec!["MULTI"],
            vec!["CAIRN.DB", "SNAPSHOT", "s"],
            vec!["HSET", "d", "t", &tags],
            vec!["EXEC"],
        ];
        let exec = conn.call_all(&commands).expect("replies").pop().expect("that of EXEC");
        assert!(exec.items().iter().all(|reply| reply.is_error() == (keys == "0")), "{exec:?}");
        check(&mut conn, &[("DBSIZE", keys)]);
    }
}

// Promise: operations/sizing.md#what-the-headroom-covers
#[test]
#[ignore = "slow"]
fn a_full_cache_on_disk_takes_spare_space_only_while_ram_is_plentiful() {
    let (limit_bytes, scratch) = (32 << 20, Scratch::new(Medium::File));
    let options = NodeOptions::new(scratch.path()).set("memory", "32mb").set("page-cache", "1gb");
    // Otherwise time would end the epochs of a slow build before they need the space.
    let node = options.set("maxmemory-policy", "allkeys-lru").set("epoch-ms", "5000").start();
    // Compaction may temporarily add two extents.
    let (least_bytes, slack_bytes) = (cairn_store::pool_bytes(limit_bytes), 4 << 20);
    let mut numbers = 0_u64..;
    let mut write = || {
        let set = |n: u64| vec![b"SET".to_vec(), n.to_string().into_bytes(), vec![b'v'; 4000]];
        send_pipelined(node.address(), numbers.by_ref().take(5000).map(set)).expect("replies");
        node.number("pool_bytes")
    };
    assert!(eventually(TIMEOUT, || write() > least_bytes + slack_bytes));
    (0..5).for_each(|_| assert!(write() <= least_bytes + limit_bytes / 8 * 3 + slack_bytes));
    let keys = call_ok(node.address(), &["DBSIZE"]).int();
    // Shrinking takes a few epochs for each pass, and 32 before a fruitless one is repeated.
    let node = node.kill9().without("epoch-ms").start();
    assert_eq!(call_ok(node.address(), &["DBSIZE"]).int(), keys);
    call_ok(node.address(), &["CONFIG", "SET", "page-cache", "56mb"]);
    assert!(eventually(TIMEOUT, || {
        call_ok(node.address(), &["SET", "alive", "1"]);
        node.number("pool_bytes") <= least_bytes + slack_bytes
    }));
}
