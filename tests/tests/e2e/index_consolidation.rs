//! Idle indexes merge their segments, without changing any answer.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use cairn_tests::bench::send_pipelined;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::node::standalone_node;
use cairn_tests::process::eventually;
use cairn_tests::resp::Reply;
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns words that are rare enough to have a small block in each segment.
fn text(n: u64) -> String {
    let words = (1..10 + n % 40).map(|at| format!("w{} ", (n * n + 7919 * n * at) % 1999));
    words.chain(["all".to_owned()]).collect()
}

fn add(address: SocketAddr, documents: Range<u64>) {
    let request = |n| {
        ["HSET".to_owned(), format!("k{n}"), "text".to_owned(), text(n)]
            .map(String::into_bytes)
            .into()
    };
    send_pipelined(address, documents.map(request)).expect("written");
}

fn create(address: SocketAddr) {
    call_ok(address, &["FT.CREATE", "i", "SCHEMA", "text", "TEXT"]);
}

fn size_mb(address: SocketAddr) -> f64 {
    let info = call_ok(address, &["FT.INFO", "i"]);
    info.field("total_index_memory_sz_mb").expect("a size").text().parse().expect("a number")
}

/// Returns each query's matches, sorted by key because scores have ties.
fn answers(address: SocketAddr) -> [Vec<String>; 4] {
    ["w7", "w7|w1998", "w12*", "all w300"].map(|query| {
        let found = call_ok(address, &["FT.SEARCH", "i", query, "NOCONTENT", "LIMIT", "0", "9999"]);
        let mut keys = Vec::from_iter(found.items()[1..].iter().map(Reply::text));
        assert!(!keys.is_empty(), "{query}");
        keys.sort();
        keys
    })
}

// Promise: reference/search.md#index-consolidation
#[test]
#[ignore = "slow"]
fn an_idle_index_shrinks_once_no_snapshot_shares_it() {
    let (_scratch, node) = standalone_node();
    let address = node.address();
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "s"]);
    create(address);
    add(address, 0..3000);
    let (written_mb, wanted) = (size_mb(address), answers(address));
    assert!(!eventually(Duration::from_secs(3), || size_mb(address) != written_mb));
    call_ok(address, &["CAIRN.SNAPSHOT", "DROP", "s"]);
    assert!(eventually(TIMEOUT, || size_mb(address) < 0.9 * written_mb));
    assert_eq!(answers(address), wanted);
}

#[test]
#[ignore = "slow"]
fn an_index_of_constant_size_is_not_idle_while_documents_are_added() {
    let (_scratch, node) = standalone_node();
    let (address, start) = (node.address(), Instant::now());
    create(address);
    let (mut conn, mut written) = (node.connect(), 0);
    let applied = || node.info("raft_applied_index").parse::<u64>().expect("a number");
    let before = applied();
    // Each transaction is one log entry, and adds more documents than an idle index gets.
    while start.elapsed() < Duration::from_secs(5) {
        let key = |n: u64| format!("k{}", n % 1500);
        let mut commands = vec![vec!["MULTI".to_owned()]];
        for n in 150 * written..150 * (written + 1) {
            commands.push(vec!["DEL".to_owned(), key(n)]);
            commands.push(vec!["HSET".to_owned(), key(n), "text".to_owned(), text(n)]);
        }
        commands.push(vec!["EXEC".to_owned()]);
        assert!(!conn.call_all(&commands).expect("answered").iter().any(Reply::is_error));
        written += 1;
    }
    assert_eq!(applied() - before, written);
}

// Promise: reference/search.md#index-consolidation
#[test]
#[ignore = "slow"]
fn shards_finish_consolidating_after_a_leader_dies() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), 2, 3, "3");
    let leader = cluster.leader();
    let address = cluster.node((leader + 1) % 3).address();
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "s"]);
    create(address);
    add(address, 0..12_000);
    let (written_mb, wanted) = (size_mb(address), answers(address));
    call_ok(address, &["CAIRN.SNAPSHOT", "DROP", "s"]);
    assert!(eventually(TIMEOUT, || size_mb(address) != written_mb));
    cluster.kill9(leader);
    assert!(eventually(TIMEOUT, || {
        assert_eq!(answers(address), wanted);
        size_mb(address) < 0.9 * written_mb
    }));
    // Searches need no coordinator. Until one is elected, SHARDS would go to the killed one.
    cluster.leader();
    cluster.up(leader);
    call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "3"]);
    await_sharded(address, 3, TIMEOUT);
    assert_eq!(answers(cluster.node(leader).address()), wanted);
}
