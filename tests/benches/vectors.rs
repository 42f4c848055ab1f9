//! The cost of vector search in memory, on hashes with a 384-dimensional vector, a tag, a text and
//! a timestamp.
//!
//! `cargo bench -p cairn-tests --bench vectors`; `CAIRN_BENCH_KEYS` (100,000),
//! `CAIRN_BENCH_SECONDS` (per measurement, 5). If `CAIRN_PYTHON` has numpy and usearch, their exact
//! searches are timed too. `CAIRN_BENCH_ONLY=lone` skips the three-node run, which needs 9 KB of
//! memory per vector.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_tests::bench::{Table, is_wanted, seconds, send_pipelined};
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{cpu_seconds, setting};
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};

const DIMENSIONS: usize = 384;
const DEFINITION: &str = "FT.CREATE i PREFIX 1 doc: SCHEMA user TAG seen NUMERIC text TEXT \
                          v VECTOR FLAT 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE";

fn words(text: &str) -> Vec<Vec<u8>> {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Generates a vector whose components are roughly normally distributed, like an embedding's.
fn vector(rng: &mut Rng) -> Vec<u8> {
    let number =
        |_| rng.bits().to_le_bytes().map(|byte| f32::from(byte) - 127.5).iter().sum::<f32>();
    (0..DIMENSIONS).map(number).flat_map(f32::to_le_bytes).collect()
}

fn document(rng: &mut Rng, number: u64) -> Vec<Vec<u8>> {
    let (user, word) = (rng.below(100), rng.below(1000));
    let mut request = words(&format!("HSET doc:{number} user u{user} seen 0 text note,w{word} v"));
    request.push(vector(rng));
    request
}

fn search(rng: &mut Rng, filter: &str) -> Vec<Vec<u8>> {
    let mut request = words("FT.SEARCH i query RETURN 1 d DIALECT 2 PARAMS 2 v");
    request[2] = format!("{filter}=>[KNN 10 @v $v AS d]").into_bytes();
    request.push(vector(rng));
    request
}

fn main() {
    let keys = setting("CAIRN_BENCH_KEYS").unwrap_or(100_000);
    let (scratch, mut table) = (Scratch::new(Medium::Memory), Table::new(&["", "result"]));
    let node = NodeOptions::new(scratch.path()).set("memory", "6gb").start();
    let mut row = |name: &str, result: String| table.row(vec![name.to_owned(), result]);
    assert_eq!(node.connect().call(&words(DEFINITION)).expect("answered").text(), "OK");
    let mut rng = Rng::new(1);
    let cpu_us = cost(&node, keys, |number| document(&mut rng, number));
    let bytes = node.number("used_memory") / keys;
    row("a new document", format!("{cpu_us:.1} us of CPU, {bytes} bytes with its index"));
    let cpu_us = cost(&node, 100_000, |n| words(&format!("HSET doc:{} seen {n}", rng.below(keys))));
    row("a new timestamp", format!("{cpu_us:.1} us of CPU"));
    for (name, filter) in [("10 nearest of all", "*"), ("10 nearest of 1 %", "@user:{u7}")] {
        for clients in [1, 2] {
            row(&format!("{name}, {clients} at a time"), searches(node.address(), filter, clients));
        }
    }
    let query = search(&mut rng, "@user:{u7}");
    let wanted = node.connect().call(&query).expect("answered");
    let until_right = |node: &Node, start| until_right(node.address(), &query, &wanted, start);
    let (options, start) = (node.kill9(), Instant::now());
    let node = options.start();
    row("the 10 nearest of 1 % after kill -9", until_right(&node, start));
    let mut conn = node.connect();
    conn.call_all(&["CAIRN.SNAPSHOT CREATE s", "FT.DROPINDEX i"].map(words)).expect("answered");
    let start = Instant::now();
    conn.call(&words("CAIRN.SNAPSHOT ROLLBACK s")).expect("answered");
    row("the same after a rollback", until_right(&node, start));
    drop((node, scratch));
    if is_wanted("leader") {
        row("the same at a new leader", at_new_leader(keys));
    }
    println!("\n{keys} vectors of {DIMENSIONS}:\n");
    table.print();
    if let Ok(python) = std::env::var("CAIRN_PYTHON") {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/vectors.py");
        let ran = Command::new(python).args([script, &keys.to_string()]).status();
        assert!(ran.is_ok_and(|status| status.success()), "numpy or usearch is missing");
    }
}

/// Returns the time from `start` until the query returns `wanted`.
fn until_right(address: SocketAddr, query: &[Vec<u8>], wanted: &Reply, start: Instant) -> String {
    let ask = || Conn::open(address).and_then(|mut conn| conn.call(query));
    while !ask().is_ok_and(|reply| reply == *wanted) {
        assert!(start.elapsed() < Duration::from_secs(60), "it is never right again");
    }
    format!("{} ms", start.elapsed().as_millis())
}

/// Kills the leader of three nodes, and returns the time from the election to a correct reply.
fn at_new_leader(keys: u64) -> String {
    let (scratch, mut rng) = (Scratch::new(Medium::Memory), Rng::new(1));
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("memory", "4gb");
    let mut cluster = cluster.started();
    let first = cluster.leader();
    let address = cluster.node(first).address();
    call_ok(address, &DEFINITION.split(' ').collect::<Vec<_>>());
    send_pipelined(address, (0..keys).map(|number| document(&mut rng, number))).expect("taken");
    let query = search(&mut rng, "@user:{u7}");
    let wanted = cluster.node(first).connect().call(&query).expect("answered");
    let (killed, leads) = (Instant::now(), |node: &&Node| node.info("role") == "master");
    cluster.kill9(first);
    let others = (0..3).filter(|at| *at != first).map(|at| cluster.node(at));
    let leader = others.cycle().find(leads).expect("one is elected");
    let (election_ms, start) = (killed.elapsed().as_millis(), Instant::now());
    let right = until_right(leader.address(), &query, &wanted, start);
    format!("{right}, after {election_ms} ms for the election")
}

/// Returns the server's CPU time per write, in microseconds.
fn cost(node: &Node, count: u64, write: impl FnMut(u64) -> Vec<Vec<u8>>) -> f64 {
    let before = cpu_seconds(node.pid());
    send_pipelined(node.address(), (0..count).map(write)).expect("taken");
    (cpu_seconds(node.pid()) - before) * 1e6 / count as f64
}

/// Formats the search throughput and p99 latency with `clients` clients.
fn searches(address: SocketAddr, filter: &str, clients: u64) -> String {
    let (start, time) = (Instant::now(), seconds(5.0));
    let client = |seed: u64| {
        let (mut conn, mut rng) = (Conn::open(address).expect("it answers"), Rng::new(100 + seed));
        let mut took_ms = Vec::new();
        while start.elapsed() < time {
            let (request, sent) = (search(&mut rng, filter), Instant::now());
            assert_eq!(conn.call(&request).expect("answered").items().len(), 21);
            took_ms.push(sent.elapsed().as_secs_f64() * 1e3);
        }
        took_ms
    };
    let mut took_ms: Vec<f64> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|seed| scope.spawn(move || client(seed))).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("it ends")).collect()
    });
    took_ms.sort_by(f64::total_cmp);
    let per_second = took_ms.len() as f64 / start.elapsed().as_secs_f64();
    format!("{per_second:.0} a second, p99 {:.1} ms", took_ms[took_ms.len() * 99 / 100])
}
