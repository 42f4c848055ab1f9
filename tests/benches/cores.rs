//! Measures each shared thread's and lock's share of a node's work at 16 shards, and how many cores
//! that allows the node to use.
//!
//! `cargo bench -p cairn-tests --bench cores`; `CAIRN_BENCH_SECONDS` (3) for each of four loads,
//! `CAIRN_BENCH_CONNECTIONS` (24 per core), `CAIRN_BENCH_WORKERS` (8, the default for 16 cores).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_protocol::ids::{LogIndex, ShardId, Term};
use cairn_store::log::{Entry, EntryKind, Log, LogKind, LogOptions};
use cairn_tests::bench::{Table, conditions, key, median, seconds};
use cairn_tests::cluster::{Cluster, await_sharded, layout};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{eventually, setting};
use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::{http, ports};

const SHARDS: usize = 16;
const KEYS: u64 = 100_000;
const VALUE: [u8; 100] = [b'x'; 100];
/// Log size of a SET, including its key and sender id, rounded up.
const OPERATION_BYTES: f64 = 200.0;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Name prefix of the I/O threads, which a node starts on demand.
const IO: &str = "cairn-io";

fn main() {
    println!("{}", conditions(Medium::Memory));
    let scratches = [(); 2].map(|()| Scratch::new(Medium::Memory));
    let (shards, consoles) = (SHARDS.to_string(), ports::claim(4));
    let options = NodeOptions::new(scratches[0].path()).set("memory", "1gb").set("shards", &shards);
    let lone = options.set("http-port", &(consoles + 3).to_string()).start();
    await_sharded(lone.address(), SHARDS, TIMEOUT);
    measure("A lone node", &[&lone]);
    drop(lone);

    let mut cluster = Cluster::plan(scratches[1].path());
    cluster.set("memory", "1gb");
    cluster.set("shards", &shards);
    cluster.set("raft-workers", &setting("CAIRN_BENCH_WORKERS").unwrap_or(8usize).to_string());
    (0..3).for_each(|at| cluster.set_for(at, "http-port", &(consoles + at as u16).to_string()));
    let cluster = cluster.started();
    let address = cluster.node(0).address();
    await_sharded(address, SHARDS, TIMEOUT);
    let is_even = || {
        let nodes = layout(address)["nodes"].take();
        (0..3).all(|at| nodes[at]["leads"].as_u64() >= Some(SHARDS as u64 / 3))
    };
    assert!(eventually(TIMEOUT, is_even), "leaders are not spread: {:#}", layout(address));
    measure("Three nodes, plain clients at all", &[0, 1, 2].map(|at| cluster.node(at)));
    println!(
        "\nThreads: processor time. An engine's lock: time held, which includes waits for a processor. The log's \
         mutex: a whole append of the mean length, timed alone, for each hold of an engine's lock.\n\
         Computed figures assume that shares and the cost of a SET stay as they are here. They are no measurement."
    );
}

/// Usage counters, summed over nodes.
#[derive(Default)]
struct Usage {
    thread_seconds: BTreeMap<String, f64>,
    engine_seconds: f64,
    engine_holds: f64,
}

impl Usage {
    /// Adds the nodes' current counters, multiplied by `sign`. Pass -1 before a load and 1 after it
    /// to get the difference.
    fn add(&mut self, nodes: &[&Node], sign: f64) {
        for node in nodes {
            let tasks = std::fs::read_dir(format!("/proc/{}/task", node.pid())).expect("it runs");
            for task in tasks.flatten() {
                let read = |file| std::fs::read_to_string(task.path().join(file));
                // The thread may have exited since it was listed.
                let (Ok(name), Ok(stat)) = (read("comm"), read("schedstat")) else { continue };
                let name = if name.starts_with(IO) { IO } else { name.trim() };
                *self.thread_seconds.entry(name.to_owned()).or_default() +=
                    sign * first_number(&stat) / 1e9;
            }
            let metrics = http::get(node.console(), "/metrics", &[]).expect("answered").body;
            let holds = |part: &str| {
                let name = format!("cairn_lock_hold_duration_seconds_{part}{{lock=\"write\"}}");
                sign * first_number(metrics.split_once(&name).expect("the metric").1)
            };
            self.engine_seconds += holds("sum");
            self.engine_holds += holds("count");
        }
    }
}

fn first_number(text: &str) -> f64 {
    text.split_whitespace().next().and_then(|word| word.parse().ok()).expect("a number")
}

fn measure(title: &str, nodes: &[&Node]) {
    let addresses: Vec<_> = nodes.iter().map(|node| node.address()).collect();
    let (lasts, count) = (seconds(3.0), nodes.len() as f64);
    load(&addresses, 16, lasts / 2);
    for depth in [1, 16] {
        let mut used = Usage::default();
        used.add(nodes, -1.0);
        let sets = load(&addresses, depth, lasts) as f64;
        used.add(nodes, 1.0);
        let all_seconds: f64 = used.thread_seconds.values().sum();
        let per_core = sets * count / all_seconds;
        println!(
            "\n{title}, {depth} at a time: measured {:.0} SETs a second, {per_core:.0} per CPU second of one node\n",
            sets / lasts.as_secs_f64()
        );
        let entry_bytes = OPERATION_BYTES * (sets * count / used.engine_holds).max(1.0);
        let mut parts: Vec<_> = used.thread_seconds.into_iter().collect();
        parts.retain(|(_, seconds)| *seconds >= all_seconds / 500.0);
        parts.push((
            "the log's mutex".into(),
            used.engine_holds * append_seconds(entry_bytes as usize),
        ));
        parts.push(("one engine's lock".into(), used.engine_seconds / SHARDS as f64));
        parts.sort_by(|one, other| other.1.total_cmp(&one.1));
        let mut table = Table::new(&[
            "part",
            "share",
            "SETs a second on 16 cores a node (computed)",
            "on 64 (computed)",
        ]);
        for (name, seconds) in parts {
            let share = seconds / all_seconds;
            let busy_cores = if name == IO { f64::INFINITY } else { 1.0 / share };
            let allows = |cores: f64| format!("{:.0}", per_core * cores.min(busy_cores));
            table.row(vec![name, format!("{:.1} %", 100.0 * share), allows(16.0), allows(64.0)]);
        }
        table.print();
    }
}

/// Writes random keys in pipelines of `depth` for `lasts`. Returns the number of SETs.
fn load(addresses: &[SocketAddr], depth: u64, lasts: Duration) -> u64 {
    const CONNECTIONS_EACH: usize = 12;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let connections = setting("CAIRN_BENCH_CONNECTIONS").unwrap_or(24 * cores);
    let until = Instant::now() + lasts;
    let client = |number: usize| {
        let addresses = addresses.iter().cycle().take(CONNECTIONS_EACH);
        let mut conns: Vec<_> = addresses.map(|at| Conn::open(*at).expect("it listens")).collect();
        let (mut rng, mut sets) = (Rng::new(number as u64 + 1), 0);
        while Instant::now() < until {
            for conn in &mut conns {
                (0..depth).for_each(|_| conn.queue(&[&b"SET"[..], &key(rng.below(KEYS)), &VALUE]));
                conn.flush().expect("sent");
            }
            conns.iter_mut().for_each(|conn| conn.settle(depth));
            sets += depth * CONNECTIONS_EACH as u64;
        }
        sets
    };
    std::thread::scope(|scope| {
        let numbers = 0..connections.div_ceil(CONNECTIONS_EACH);
        let threads: Vec<_> = numbers.map(|number| scope.spawn(move || client(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("all was answered")).sum()
    })
}

/// Returns the median duration of an uncontended append to an in-memory log.
fn append_seconds(len_bytes: usize) -> f64 {
    let (scratch, payload) = (Scratch::new(Medium::Memory), vec![7; len_bytes]);
    let (log, _) = Log::open(&LogOptions::new(scratch.path(), LogKind::Memory)).expect("opens");
    let time = |number: usize| {
        let (shard, index) =
            (ShardId((number % SHARDS) as u32), LogIndex((number / SHARDS) as u64));
        let entry = Entry {
            shard,
            term: Term(1),
            index,
            kind: EntryKind::Normal,
            payload: &[&payload],
            crc: None,
        };
        let start = Instant::now();
        log.append_now(&[entry]).expect("appends");
        start.elapsed().as_secs_f64()
    };
    median((0..4000).map(time).collect())
}
