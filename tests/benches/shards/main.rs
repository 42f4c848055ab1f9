//! The cost of sharding, and the effect of adding a node.
//!
//! `cargo bench -p cairn-tests --bench shards`; `CAIRN_BENCH_KEYS` (1,000,000), `CAIRN_BENCH_ONLY`
//! (`reshard`, `restart`, `ports`, `grow` or [`cost`]).

mod cost;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_tests::bench::{Table, conditions, is_wanted};
use cairn_tests::cluster::{Cluster, SECRET, await_sharded, call_ok, layout};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{cpu_seconds, eventually};
use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::{external_programs, ports};

const TIMEOUT: Duration = Duration::from_secs(600);
const CLIENTS: u64 = 4;
/// Duration of the baseline measurement.
const BASELINE: Duration = Duration::from_secs(5);

fn main() {
    println!("{}\n", conditions(Medium::Memory));
    let keys = std::env::var("CAIRN_BENCH_KEYS").unwrap_or_else(|_| "1000000".into());
    let keys: u64 = keys.parse().expect("CAIRN_BENCH_KEYS is a number");
    if is_wanted("spread") {
        reshard(keys);
    }
    if is_wanted("restart") {
        restart(keys);
    }
    if is_wanted("ports") {
        ports();
    }
    if is_wanted("grow") {
        grow();
    }
    if is_wanted("cost") {
        cost::run();
    }
}

/// Clients that overwrite keys, one command at a time.
struct Writers {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    longest_us: Arc<AtomicU64>,
    since: Instant,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    fn begin(addresses: &[SocketAddr], keys: u64) -> Writers {
        let (stop, count, longest_us): (Arc<AtomicBool>, Arc<AtomicU64>, Arc<AtomicU64>) =
            Default::default();
        let write = |number: u64| {
            let address = addresses[number as usize % addresses.len()];
            let (stop, count, longest_us) = (stop.clone(), count.clone(), longest_us.clone());
            std::thread::spawn(move || {
                let (mut conn, mut rng) =
                    (Conn::open(address).expect("it listens"), Rng::new(number + 1));
                let value = "x".repeat(100);
                while !stop.load(Ordering::Relaxed) {
                    let (key, start) = (format!("key:{}", rng.below(keys)), Instant::now());
                    let reply = conn.call(&["SET", &key, &value]).expect("answered");
                    assert_eq!(reply.text(), "OK");
                    count.fetch_add(1, Ordering::Relaxed);
                    let took_us = start.elapsed().as_micros() as u64;
                    longest_us.fetch_max(took_us, Ordering::Relaxed);
                }
            })
        };
        let threads = (0..CLIENTS).map(write).collect();
        Writers { stop, count, longest_us, since: Instant::now(), threads }
    }

    /// Returns writes per second and the maximum latency in ms since the last call.
    fn lap(&mut self) -> (f64, f64) {
        let took = std::mem::replace(&mut self.since, Instant::now()).elapsed();
        let count = self.count.swap(0, Ordering::Relaxed) as f64;
        (count / took.as_secs_f64(), self.longest_us.swap(0, Ordering::Relaxed) as f64 / 1e3)
    }

    fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().expect("all was answered"));
    }
}

fn with_keys(scratch: &Scratch, keys: u64, shards: &str) -> Node {
    let memory = (keys * 400).max(1 << 30).to_string();
    let options = NodeOptions::new(scratch.path()).set("memory", &memory).set("shards", shards);
    options.start()
}

/// Reshards from 1 to 16 shards under write load.
fn reshard(keys: u64) {
    let scratch = Scratch::new(Medium::Memory);
    let node = with_keys(&scratch, keys, "1");
    call_ok(node.address(), &["DEBUG", "POPULATE", &keys.to_string(), "key", "100"]);
    let mut writing = Writers::begin(&[node.address()], keys);
    std::thread::sleep(Duration::from_secs(1));
    writing.lap();
    std::thread::sleep(BASELINE);
    let (before, _) = writing.lap();
    let start = Instant::now();
    call_ok(node.address(), &["CAIRN.CLUSTER", "SHARDS", "16"]);
    await_sharded(node.address(), 16, TIMEOUT);
    let (took, (during, longest_ms)) = (start.elapsed(), writing.lap());
    writing.end();
    println!(
        "{keys} keys go from one shard to 16 in {:.1} s; {CLIENTS} clients write {:.2} times as much \
         meanwhile as before, and wait for {longest_ms:.0} ms at most\n",
        took.as_secs_f64(),
        during / before,
    );
}

/// Kills and restarts a node with 16 shards of `keys` keys each.
fn restart(keys: u64) {
    let scratch = Scratch::new(Medium::Memory);
    let node = with_keys(&scratch, 16 * keys, "16");
    await_sharded(node.address(), 16, TIMEOUT);
    let (address, mut done) = (node.address(), 0);
    while done < 16 * keys {
        let upto = (done + 1000).min(16 * keys);
        let sets = (done..upto).map(|n| ["SET".to_owned(), format!("key:{n}"), "x".repeat(100)]);
        let sets: Vec<Vec<String>> = sets.map(Into::into).collect();
        let replies = node.connect().call_all(&sets).expect("answered");
        assert!(replies.iter().all(|reply| reply.text() == "OK"));
        done = upto;
    }
    let options = node.kill9();
    let start = Instant::now();
    let node = options.set("port", &address.port().to_string()).start();
    let first = start.elapsed();
    // Sample keys from every shard.
    for n in 0..1000 {
        let key = format!("key:{}", n * (16 * keys / 1000));
        assert_eq!(call_ok(node.address(), &["STRLEN", &key]).int(), Some(100));
    }
    println!(
        "16 shards with {keys} keys each after kill -9: ready in {:.2} s, and all of them answer after \
         {:.2} s\n",
        first.as_secs_f64(),
        start.elapsed().as_secs_f64(),
    );
}

/// Measures pipelines of 1 and 16 against one shard, 16 shards, any node of three, and the direct
/// ports.
fn ports() {
    let Some(benchmark) =
        external_programs::find("redis-benchmark", external_programs::REDIS_REMEDY)
    else {
        return;
    };
    let scratches = [(); 3].map(|()| Scratch::new(Medium::Memory));
    let one = with_keys(&scratches[0], 0, "1");
    let many = with_keys(&scratches[1], 0, "16");
    let mut cluster = Cluster::plan(scratches[2].path());
    cluster.set("shards", "6");
    cluster.set("replicas", "1");
    let direct = ports::claim(3);
    (0..3).for_each(|at| cluster.set_for(at, "direct-port", &(direct + at as u16).to_string()));
    let cluster = cluster.started();
    await_sharded(many.address(), 16, TIMEOUT);
    await_sharded(cluster.node(0).address(), 6, TIMEOUT);
    let nodes: Vec<u32> = (0..3).map(|at| cluster.node(at).pid()).collect();
    let cases = [
        ("a lone node, 1 shard", one.address().port(), vec![one.pid()], false),
        ("a lone node, 16 shards", many.address().port(), vec![many.pid()], false),
        ("three nodes, through any", cluster.node(0).address().port(), nodes.clone(), false),
        ("three nodes, direct", direct, nodes, true),
    ];
    let mut table = Table::new(&["what", "clients at", "a second", "per CPU second"]);
    for (pipeline, requests) in [("1", 50_000), ("16", 400_000)] {
        for test in ["set", "get"] {
            for (name, port, pids, is_direct) in &cases {
                let cpu = || pids.iter().map(|pid| cpu_seconds(*pid)).sum::<f64>();
                let (start, before) = (Instant::now(), cpu());
                let mut command = std::process::Command::new(&benchmark);
                command.args(["-p", &port.to_string(), "-t", test, "-P", pipeline, "-q"]);
                command.args(["-n", &requests.to_string(), "-r", "1000000", "-d", "100"]);
                command.args(is_direct.then_some("--cluster"));
                let output = command.output().expect("redis-benchmark can be run");
                assert!(output.status.success());
                let (took, cpu) = (start.elapsed().as_secs_f64(), cpu() - before);
                let rate = |seconds: f64| format!("{:.0}", f64::from(requests) / seconds);
                let what = format!("{} x {pipeline}", test.to_uppercase());
                table.row(vec![what, (*name).to_owned(), rate(took), rate(cpu)]);
            }
        }
    }
    table.print();
    println!();
}

/// Loads 500 MB into three 256 MB nodes, adds a fourth under write load, then grows the data to 650
/// MB.
fn grow() {
    const VALUE_BYTES: usize = 1000;
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    for (name, value) in [("memory", "256mb"), ("replicas", "1"), ("shards", "12")] {
        cluster.set(name, value);
    }
    let mut cluster = cluster.started();
    let address = cluster.node(0).address();
    await_sharded(address, 12, TIMEOUT);
    let fill = |keys: std::ops::Range<usize>| {
        let mut conn = Conn::open(address).expect("it listens");
        let value = "v".repeat(VALUE_BYTES);
        for first in keys.clone().step_by(200) {
            let some = first..(first + 200).min(keys.end);
            let sets: Vec<Vec<String>> =
                some.map(|n| vec!["SET".to_owned(), format!("big:{n}"), value.clone()]).collect();
            let replies = conn.call_all(&sets).expect("answered");
            assert!(replies.iter().all(|reply| reply.text() == "OK"));
        }
    };
    fill(0..500_000);
    let mut writing = Writers::begin(&cluster.addresses(), 20_000);
    std::thread::sleep(Duration::from_secs(1));
    writing.lap();
    std::thread::sleep(BASELINE);
    let (before, _) = writing.lap();
    let port = ports::claim(1);
    let fourth = cluster.options(0).in_dir(&scratch.path().join("node-3"));
    let fourth =
        fourth.set("port", &port.to_string()).set("expect", "0").set("cluster-secret", SECRET);
    cluster.add(fourth.set("peer-port", &(port + ports::PEER_PORT_OFFSET).to_string()));
    let start = Instant::now();
    cluster.up(3);
    let has_its_share = || {
        let layout = layout(address);
        let mut on: std::collections::BTreeMap<String, usize> = Default::default();
        for shard in layout["shards"].as_array().expect("shards").iter().skip(1) {
            for node in shard["voters"].as_array().expect("voters") {
                *on.entry(node.to_string()).or_default() += 1;
            }
        }
        on.len() == 4 && on.values().all(|count| *count == 3)
    };
    assert!(eventually(TIMEOUT, has_its_share), "{:#}", layout(address));
    let (took, (during, longest_ms)) = (start.elapsed(), writing.lap());
    writing.end();
    fill(500_000..650_000);
    let mut conn = cluster.node(3).connect();
    for first in (0..650_000).step_by(1000) {
        let asked = (first..first + 1000).map(|n| vec!["STRLEN".to_owned(), format!("big:{n}")]);
        let replies = conn.call_all(&asked.collect::<Vec<_>>()).expect("answered");
        assert!(replies.iter().all(|reply| reply.int() == Some(VALUE_BYTES as i64)));
    }
    println!(
        "three nodes of 256 MB hold 500 MB; a fourth has its share {:.1} s after it was started, {CLIENTS} \
         clients write {:.2} times as much meanwhile as before and wait for {longest_ms:.0} ms at most; \
         then 650 MB, every key there\n",
        took.as_secs_f64(),
        during / before,
    );
}
