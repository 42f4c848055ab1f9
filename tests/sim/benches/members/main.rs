//! The cost and recovery time of cluster members.
//!
//! - `restart-memory`, `restart-file`: a follower with 10 M keys is stopped (by kill -9 and by
//!   SIGTERM), misses a second of writes, and restarts. Measures from exec to its first PING, to
//!   its first correct READONLY GET (of a key in its pool), and until it has caught up. It must
//!   catch up from the log: a snapshot transfer fails the benchmark.
//! - `snapshot`: a follower that is behind the retained log gets a snapshot of 1 M keys while 50
//!   connections write in pipelines of 16. Measures the leader's throughput and write lock hold
//!   times before, during and after.
//! - `idle`: CPU time and memory of 64 idle groups of three. All members run in this process, over
//!   three real QUIC transports, each with its own pool and log.
//!
//! `cargo bench -p cairn-sim --bench members`; `CAIRN_BENCH_ONLY` (one of the names above),
//! `CAIRN_BENCH_KEYS` (instead of 10 M and 1 M), `CAIRN_BENCH_ROUNDS` (5 restarts, 3 snapshots),
//! `CAIRN_BENCH_SECONDS` (10) for `idle`, `CAIRN_SEED` for the random keys.

mod idle;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_tests::bench::{self, Table, conditions, is_wanted, median, rounds, value};
use cairn_tests::cluster::{Cluster, call_ok, open};
use cairn_tests::load::{self, Command, Shape, key, resp};
use cairn_tests::node::Node;
use cairn_tests::process;
use cairn_tests::resp::Conn;
use cairn_tests::rng;
use cairn_tests::scratch::{Medium, Scratch};

/// Number of keys that are never overwritten, so that their values are known.
const PROBES: u64 = 1000;
const TIMEOUT: Duration = Duration::from_secs(120);
/// The log message of a follower that has installed a snapshot.
const SNAPSHOT_INSTALLED: &str = "took the place of this node's";

fn main() {
    let seed = rng::fresh_seed();
    println!("Keys are drawn from CAIRN_SEED={seed}.");
    for (name, medium) in [("restart-memory", Medium::Memory), ("restart-file", Medium::File)] {
        if is_wanted(name) {
            println!("\n{name}: {}\n", conditions(medium));
            restart(medium, seed);
        }
    }
    if is_wanted("snapshot") {
        println!("\nsnapshot: {}\n", conditions(Medium::Memory));
        snapshot(seed);
    }
    if is_wanted("idle") {
        println!("\nidle: {}\n", conditions(Medium::Memory));
        idle::run();
    }
}

fn keys(usual: u64) -> u64 {
    let text = std::env::var("CAIRN_BENCH_KEYS");
    let keys = text.map_or(usual, |text| text.parse().expect("CAIRN_BENCH_KEYS is a number"));
    keys.max(2 * PROBES)
}

/// Returns a cluster loaded with `keys` keys, and its leader's index.
fn filled(dir: &Scratch, keys: u64, options: &[(&str, &str)]) -> (Cluster, usize) {
    let mut cluster = Cluster::plan(dir.path());
    // Three times the data size, to leave headroom for copy-on-write.
    cluster.set("memory", &(keys * 160 * 3).max(1 << 30).to_string());
    cluster.set("durability", "always");
    options.iter().for_each(|(name, value)| cluster.set(name, value));
    let cluster = cluster.started();
    let leader = cluster.leader();
    let address = cluster.node(leader).address();
    call_ok(address, &["SET", "ready", "1"]);
    let start = Instant::now();
    bench::load(address, keys, 0, key).expect("the leader takes the keys");
    eprintln!("{keys} keys in {:.1} s", start.elapsed().as_secs_f64());
    (cluster, leader)
}

fn writes(keys: u64, seconds: f64, seed: u64) -> Shape {
    let keys = keys - PROBES;
    Shape { command: Command::Set, connections: 50, pipeline: 16, keys, seconds, seed }
}

/// Returns the node's applied index.
fn applied(node: &Node) -> u64 {
    node.info("master_repl_offset").parse().expect("a number")
}

/// Returns an index field of CAIRN.RAFT STATUS. `purged_index` is the last entry purged from the
/// log, and `snapshot_index` is the last entry in the pool's durable root.
fn index(node: &Node, name: &str) -> u64 {
    let status = node.connect().call(&["CAIRN.RAFT", "STATUS"]).expect("the node answers");
    let at = status.items().iter().position(|item| item.text() == name);
    at.and_then(|at| status.items()[at + 1].int())
        .and_then(|index| index.try_into().ok())
        .unwrap_or(0)
}

/// Polls until `is_right` holds. Returns the time since `start`.
fn until(start: Instant, mut is_right: impl FnMut() -> bool) -> Duration {
    while !is_right() {
        assert!(start.elapsed() < TIMEOUT, "it does not come back");
        std::thread::sleep(Duration::from_millis(1));
    }
    start.elapsed()
}

/// Reads a key locally at a follower, with READONLY.
fn local_get(address: SocketAddr, key: &[u8]) -> std::io::Result<Option<Vec<u8>>> {
    let mut conn: Conn = open(address, Duration::from_secs(1))?;
    conn.call(&["READONLY"])?;
    Ok(conn.call(&[b"GET".as_slice(), key])?.bytes().map(<[u8]>::to_vec))
}

fn restart(medium: Medium, seed: u64) {
    let (keys, dir) = (keys(10_000_000), Scratch::new(medium));
    let (mut cluster, leader) = filled(&dir, keys, &[]);
    let follower = (leader + 1) % 3;
    // Wait until the probe keys are checkpointed, so that they are readable before catch-up.
    let filled = applied(cluster.node(leader));
    until(Instant::now(), || index(cluster.node(follower), "snapshot_index") >= filled);
    let mut table = Table::new(&["ended by", "until", "median ms", "min ms", "max ms"]);
    for ended_by in ["kill -9", "SIGTERM"] {
        let mut times = [const { Vec::new() }; 4];
        for round in 0..rounds(5) {
            if ended_by == "kill -9" {
                cluster.kill9(follower)
            } else {
                cluster.stop(follower)
            }
            let pids = [cluster.node(leader).pid()];
            let address = cluster.node(leader).address();
            let missed = load::run(address, &pids, resp, writes(keys, 1.0, seed)).per_second;
            let upto = applied(cluster.node(leader));
            let start = Instant::now();
            cluster.up(follower);
            let ready = start.elapsed();
            let node = cluster.node(follower);
            let pong = until(start, || node.connect().call(&["PING"]).is_ok());
            let probe = keys - 1 - round % PROBES;
            let wanted = value(probe, 0);
            let get = until(start, || {
                local_get(node.address(), &key(probe))
                    .is_ok_and(|got| got.as_ref() == Some(&wanted))
            });
            let in_step = until(start, || applied(node) >= upto);
            assert!(
                !node.log().contains(SNAPSHOT_INSTALLED),
                "it took the leader's pool:\n{}",
                node.log()
            );
            let all = [ready, pong, get, in_step];
            times.iter_mut().zip(all).for_each(|(times, time)| times.push(ms(time)));
            eprintln!("{ended_by}: missed {missed:.0} writes; {all:.1?}");
        }
        let whats = ["the ready line", "PING", "a right GET", "in step with the leader"];
        for (what, times) in whats.into_iter().zip(times) {
            let min = times.iter().copied().fold(f64::MAX, f64::min);
            let max = times.iter().copied().fold(0.0, f64::max);
            let numbers = [median(times), min, max].map(|ms| format!("{ms:.1}"));
            let cells = [ended_by, what].map(str::to_owned).into_iter().chain(numbers);
            table.row(cells.collect());
        }
    }
    println!("A follower with {keys} keys, from exec:\n");
    table.print();
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// The leader's statistics over an interval.
struct Window {
    per_second: f64,
    seconds: f64,
    /// p50, p99 and maximum hold time of the write lock, in microseconds.
    holds_us: [f64; 3],
}

/// Collects the leader's statistics while `during` runs.
fn watch(leader: &Node, during: impl FnOnce()) -> Window {
    let reset = leader.connect().call(&["CONFIG", "RESETSTAT"]).expect("the leader answers");
    assert_eq!(reset.text(), "OK");
    let start = Instant::now();
    during();
    let seconds = start.elapsed().as_secs_f64();
    let number = |field: &str| -> f64 { leader.info(field).parse().expect("a number") };
    Window {
        per_second: number("total_commands_processed") / seconds,
        seconds,
        holds_us: ["p50", "p99", "max"]
            .map(|part| number(&format!("write_lock_hold_nsec_{part}")) / 1e3),
    }
}

fn snapshot(seed: u64) {
    /// Maximum lag, in entries, of a caught-up follower: some are always in flight.
    const LAG_MAX: u64 = 200;
    /// Log retention. It must exceed what clients write during a snapshot transfer, because the
    /// leader keeps purging its log meanwhile.
    const LOG_KEEP: &str = "64mb";
    let (keys, dir) = (keys(1_000_000), Scratch::new(Medium::Memory));
    let (mut cluster, leader) = filled(&dir, keys, &[("log-keep", LOG_KEEP)]);
    let follower = (leader + 1) % 3;
    let mut table = Table::new(&[
        "",
        "round",
        "s",
        "k writes/s",
        "x before",
        "hold p50 us",
        "hold p99 us",
        "hold max us",
    ]);
    let (mut of_two, mut of_three) = (Vec::new(), Vec::new());
    for round in 0..rounds(3) {
        let had = applied(cluster.node(follower));
        cluster.kill9(follower);
        let (address, pid) = (cluster.node(leader).address(), cluster.node(leader).pid());
        let over = std::sync::atomic::AtomicBool::new(false);
        let windows = std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut turn = seed;
                while !over.load(std::sync::atomic::Ordering::Relaxed) {
                    load::run_until(address, &[pid], resp, writes(keys, 60.0, turn), &over);
                    turn += 1;
                }
            });
            let is_gone = || index(cluster.node(leader), "purged_index") > had;
            assert!(process::eventually(TIMEOUT, is_gone), "the log still has what it missed");
            let before = watch(cluster.node(leader), || std::thread::sleep(Duration::from_secs(2)));
            let during = {
                let options = cluster.options(follower);
                let mut node = None;
                let window = watch(cluster.node(leader), || {
                    let started = options.start();
                    let in_step = process::eventually(TIMEOUT, || {
                        started.log().contains(SNAPSHOT_INSTALLED)
                            && applied(&started) + LAG_MAX >= applied(cluster.node(leader))
                    });
                    assert!(in_step, "it does not catch up:\n{}", started.log());
                    node = Some(started);
                });
                (window, node)
            };
            let after = watch(cluster.node(leader), || std::thread::sleep(Duration::from_secs(2)));
            over.store(true, std::sync::atomic::Ordering::Relaxed);
            (before, during, after)
        });
        let (before, (during, node), after) = windows;
        cluster.nodes[follower] = node;
        of_two.push(during.per_second / before.per_second);
        of_three.push(during.per_second / after.per_second);
        for (name, window) in
            [("before, two nodes", &before), ("during", &during), ("after, three nodes", &after)]
        {
            let mut row = vec![
                name.to_owned(),
                round.to_string(),
                format!("{:.2}", window.seconds),
                format!("{:.1}", window.per_second / 1e3),
                format!("{:.2}", window.per_second / before.per_second),
            ];
            row.extend(window.holds_us.map(|us| format!("{us:.1}")));
            table.row(row);
        }
        assert_eq!(cluster.leader(), leader, "another leads");
    }
    println!("A follower gets the pool of {keys} keys while 50 connections write:\n");
    table.print();
    // Report both baselines: the nodes share one machine, so a third replica lowers throughput even
    // without a snapshot transfer.
    println!(
        "\nThe leader's throughput meanwhile: {:.2} of what it is with three nodes in step, {:.2} of \
         what it was with two.",
        median(of_three),
        median(of_two)
    );
}
