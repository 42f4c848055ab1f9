//! A tenant's latency next to a noisy neighbour, and the cost of many tenants.
//!
//! `cargo bench -p cairn-tests --bench tenants`. `CAIRN_BENCH_ONLY` selects a workload by name, or
//! `many`. `CAIRN_BENCH_SECONDS` (2) is each workload's duration, and `CAIRN_BENCH_TENANTS`
//! (100000) the count for `many`.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use cairn_tests::bench::{Table, conditions, is_wanted, median, seconds};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{cpu_seconds, setting};
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

/// A noisy neighbour's workload: `(name, connections, (setup commands, repetitions), (load
/// commands, pipeline depth))`. In the commands, `#` expands to a counter, `%` expands to 1000
/// bytes, and `;` is the separator.
type Workload = (&'static str, usize, (&'static str, u64), (&'static str, u64));

const NOTHING: (&str, u64) = ("", 0);
const SET: (&str, u64) = ("SADD s #0 #1 #2 #3 #4 #5 #6 #7 #8 #9", 100_000);
const WORKLOADS: &[Workload] = &[
    ("idle", 0, NOTHING, NOTHING),
    ("get-flood", 200, ("SET k v", 1), ("GET k", 500)),
    ("set-flood", 200, NOTHING, ("SET k #", 500)),
    ("scripts", 1, NOTHING, ("SCRIPT LOAD return'#%%%%'", 50)),
    ("snapshots", 1, NOTHING, ("SETRANGE k 1000000 #;CAIRN.DB SNAPSHOT s#;DEL k", 1)),
    (
        "branches",
        1,
        ("SET k# %", 3000),
        ("MULTI;CAIRN.DB BRANCH;FLUSHDB;SETRANGE k 1000000 #;EXEC", 1),
    ),
    (
        "cursors",
        1,
        ("FT.CREATE i SCHEMA n TAG;HSET k# n 1 t %", 500),
        ("FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 1", 1),
    ),
    ("subscribe", 8, NOTHING, ("SUBSCRIBE #%", 50)),
    ("watch", 8, NOTHING, ("WATCH #%", 50)),
    ("multi", 8, NOTHING, ("MULTI;SET # %", 50)),
    ("rename", 1, ("SET k# v", 30_000), ("RENAME k# #%%%%", 50)),
    (
        "xreadgroup",
        1,
        ("XADD s * f v", 20_000),
        ("XGROUP CREATE s g# 0;XREADGROUP GROUP g# %# STREAMS s >", 1),
    ),
    ("artifacts", 1, NOTHING, ("CAIRN.CREATE k# 1000000;CAIRN.SEAL k#", 1)),
    ("endless-script", 8, NOTHING, ("EVAL_RO while(true)do\tend 0", 1)),
    ("long-sort", 1, SET, ("SORT s STORE t", 1)),
    ("long-union", 1, SET, ("SUNIONSTORE t s", 1)),
    (
        "long-search",
        1,
        ("FT.CREATE i SCHEMA n TAG;HSET k# n #", 100_000),
        ("MULTI;SET k v;FT.AGGREGATE i * GROUPBY 1 @n LIMIT 0 1;EXEC", 1),
    ),
];

fn main() {
    println!("{}", conditions(Medium::Memory));
    let mut table = Table::new(&[
        "way",
        "limit MB",
        "account MB",
        "node grew MB",
        "refusals",
        "GET p99, longest ms",
        "SET p99, longest ms",
    ]);
    WORKLOADS
        .iter()
        .filter(|way| is_wanted(way.0))
        .for_each(|way| table.row(measure_neighbour(way)));
    table.print();
    if is_wanted("many") {
        many(setting("CAIRN_BENCH_TENANTS").unwrap_or(100_000));
    }
}

fn start(scratch: &Scratch) -> Node {
    NodeOptions::new(scratch.path())
        .unauthenticated()
        .set("memory", "1gb")
        .set("http-port", "0")
        .start()
}

/// Sends the commands once for each number.
fn send(
    conn: &mut Conn,
    commands: &str,
    numbers: std::ops::Range<u64>,
) -> std::io::Result<Vec<Reply>> {
    let commands = commands.replace('%', &"x".repeat(1000));
    let request = |line: &str, n: u64| {
        line.split(' ').map(|word| word.replace('#', &n.to_string())).collect()
    };
    let requests: Vec<Vec<String>> =
        numbers.flat_map(|n| commands.split(';').map(move |line| request(line, n))).collect();
    conn.call_all(&requests)
}

fn log_in(node: &Node, created: &Reply) -> Conn {
    let ([name, token], mut conn) =
        (["name", "token"].map(|it| created.field(it).expect("made").text()), node.connect());
    ask(&mut conn, &["HELLO", "3", "AUTH", &name, &token]);
    conn
}

/// Returns the total size of the node's pool, heap and artifact files.
fn used_bytes(node: &Node) -> f64 {
    let parts = ["used_memory", "process_anonymous_bytes", "artifacts_hot_bytes"];
    parts.iter().map(|part| node.number(part) as f64).sum()
}

fn measure_neighbour(&(name, connections, before, (each, at_once)): &Workload) -> Vec<String> {
    let scratch = Scratch::new(Medium::Memory);
    let (node, limit_mb) = (start(&scratch), if name.starts_with("long") { 256 } else { 4 });
    let op = &mut node.connect();
    let a = ask(
        op,
        &["CAIRN.TENANT", "CREATE", "a", "CPU", "0", "MAXMEMORY", &format!("{limit_mb}mb")],
    );
    let (b, empty_bytes) = (ask(op, &["CAIRN.TENANT", "CREATE", "b"]), used_bytes(&node));
    let (first, rest) = before.0.split_once(';').unwrap_or(("PING", before.0));
    send(&mut log_in(&node, &a), first, 0..1).expect("answered");
    for from in (0..before.1).step_by(500) {
        send(&mut log_in(&node, &a), rest, from..before.1.min(from + 500)).expect("answered");
    }
    ask(op, &["CAIRN.TENANT", "SET", "a", "CPU", "250"]);
    std::thread::scope(|scope| {
        let conns: Vec<_> = (0..connections).map(|_| log_in(&node, &a)).collect();
        let sockets: Vec<_> =
            conns.iter().map(|it| it.stream().try_clone().expect("open")).collect();
        let probes = [&["GET", "k"][..], &["SET", "k", "v"]].map(|request| {
            let conn = log_in(&node, &b);
            scope.spawn(move || probe(conn, request))
        });
        for mut conn in conns {
            scope.spawn(move || {
                // Lower the priority, or hundreds of load threads would starve the latency probes
                // of CPU.
                rustix::process::nice(19).expect("any thread may step back");
                (0..1 << 30).all(|n| send(&mut conn, each, n * at_once..(n + 1) * at_once).is_ok())
            });
        }
        let waits = probes.map(|probe| probe.join().unwrap_or_else(|_| "an error".to_owned()));
        let (account, grown_bytes) =
            (ask(op, &["CAIRN.TENANT", "INFO", "a"]), used_bytes(&node) - empty_bytes);
        sockets.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
        let number = |field| account.field(field).and_then(Reply::int).expect("told") as f64;
        let mb = |bytes: f64| format!("{:.1}", bytes / f64::from(1 << 20));
        let held = [mb(number("data-bytes") + number("buffer-bytes")), mb(grown_bytes)];
        [
            &[name.to_owned(), limit_mb.to_string()][..],
            &held,
            &[number("refusals").to_string()],
            &waits,
        ]
        .concat()
    })
}

/// Sends a request every millisecond. Latencies are corrected for coordinated omission.
fn probe(mut conn: Conn, request: &[&str]) -> String {
    let (until, mut waits_ms) = (Instant::now() + seconds(2.0), Vec::new());
    while Instant::now() < until {
        let start = Instant::now();
        assert!(!ask(&mut conn, request).is_error());
        let ms = start.elapsed().as_secs_f64() * 1e3;
        waits_ms.extend((0..=ms as u32).map(|missed| ms - f64::from(missed)));
        std::thread::sleep(Duration::from_millis(1));
    }
    waits_ms.sort_by(f64::total_cmp);
    format!("{:.1}, {:.1}", waits_ms[waits_ms.len() * 99 / 100], waits_ms[waits_ms.len() - 1])
}

/// Measures `count` tenants, 1000 of them active, against as many ordinary connections.
fn many(count: u64) {
    let scratch = Scratch::new(Medium::Memory);
    let (node, mut table) = (start(&scratch), Table::new(&["tenants", &count.to_string()]));
    let mut row =
        |what: &str, figure: f64| table.row(vec![what.to_owned(), format!("{figure:.1}")]);
    let (empty_bytes, begun, op) = (used_bytes(&node), Instant::now(), &mut node.connect());
    let created: Vec<_> =
        (0..count).map(|n| ask(op, &["CAIRN.TENANT", "CREATE", &format!("t{n}")])).collect();
    row("us to make one", begun.elapsed().as_secs_f64() * 1e6 / count as f64);
    let idle_bytes = used_bytes(&node);
    row("bytes of an idle one", (idle_bytes - empty_bytes) / count as f64);
    let mut busy: Vec<_> = created.iter().take(1000).map(|it| log_in(&node, it)).collect();
    busy.iter_mut().for_each(|conn| drop(ask(conn, &["SET", "k", "v"])));
    row("bytes more of a connected one", (used_bytes(&node) - idle_bytes) / busy.len() as f64);
    let mut plain: Vec<_> = busy.iter().map(|_| node.connect()).collect();
    ask(op, &["SET", "k", "v"]);
    let cost_us = |conns: &mut [Conn], request: &[&str], depth: u64| {
        let before = cpu_seconds(node.pid());
        for _ in 0..30 {
            for conn in conns.iter_mut() {
                (0..depth).for_each(|_| conn.queue(request));
                conn.flush().expect("sent");
            }
            conns.iter_mut().for_each(|conn| conn.settle(depth));
        }
        (cpu_seconds(node.pid()) - before) * 1e6 / (30 * depth * conns.len() as u64) as f64
    };
    for (request, depth) in
        [(&["GET", "k"][..], 1), (&["GET", "k"], 16), (&["EVAL", "return 1", "0"], 1)]
    {
        let (own, other): (Vec<_>, Vec<_>) = (0..3)
            .map(|_| (cost_us(&mut busy, request, depth), cost_us(&mut plain, request, depth)))
            .unzip();
        row(&format!("CPU us of a tenant's {}, {depth} at a time", request[0]), median(own));
        row("the same of the default user", median(other));
    }
    row(
        "bytes more of one that runs scripts",
        (used_bytes(&node) - idle_bytes) / busy.len() as f64,
    );
    let (options, killed) = (node.kill9(), Instant::now());
    let node = options.start();
    ask(&mut log_in(&node, &created[0]), &["GET", "k"]);
    row("ms from a restart to a tenant's GET", killed.elapsed().as_secs_f64() * 1e3);
    table.print();
}
