//! The cost of documents and indexes, in memory:
//!
//! - `documents`: writing and reading 1 KB of JSON, compared with hashes of the same size, and
//!   merging a flag into a 200 KB checkpoint document;
//! - `index`: writing hashes of five tags and two numbers, with and without an index; searching
//!   with and without concurrent writers; and the time from kill -9 to the first correct search.
//!
//! `cargo bench -p cairn-tests --bench documents`; `CAIRN_BENCH_KEYS` (indexed hashes, 1,000,000),
//! `CAIRN_BENCH_SECONDS` (per measurement, 5), `CAIRN_BENCH_ONLY` (one of the names above).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_tests::bench::servers::{Sample, Server};
use cairn_tests::bench::{Table, is_wanted, seconds, send_pipelined};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{cpu_seconds, setting};
use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};

/// Requests in flight per client.
const PIPELINE: u64 = 16;
/// Number of members in a 1 KB document.
const MEMBERS: u64 = 16;
const TAGS: [(&str, u64); 5] =
    [("source", 4), ("agent", 100), ("user", 10_000), ("session", 100_000), ("run", 1_000_000)];

fn main() {
    if is_wanted("documents") {
        documents();
    }
    if is_wanted("index") {
        index();
    }
}

fn options(scratch: &Scratch) -> NodeOptions {
    NodeOptions::new(scratch.path()).set("memory", "4gb")
}

/// Sends the requests that `next` generates, and returns the throughput and CPU cost.
fn run(server: &Server, mut next: impl FnMut(u64) -> Vec<Vec<u8>>) -> Sample {
    let (mut conn, time) = (Conn::open(server.address).expect("it answers"), seconds(5.0));
    let (start, cpu, mut count) = (Instant::now(), cpu_seconds(server.pid), 0);
    while start.elapsed() < time {
        (0..PIPELINE).for_each(|_| conn.queue(&next(count)));
        conn.flush().expect("sent");
        for _ in 0..PIPELINE {
            let reply = conn.receive().expect("answered");
            assert!(!reply.text().starts_with("ERR"), "{reply:?}");
        }
        count += PIPELINE;
    }
    let (took, cpu) = (start.elapsed().as_secs_f64(), cpu_seconds(server.pid) - cpu);
    Sample { per_second: count as f64 / took, cpu_us: cpu * 1e6 / count as f64 }
}

fn words<const N: usize>(words: [&str; N]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

fn member(key: u64, at: u64) -> (String, String) {
    (format!("member{at:02}"), format!("{:040x}", (key + 1) * 7919 + at))
}

fn documents() {
    const KEYS: u64 = 10_000;
    let scratch = Scratch::new(Medium::Memory);
    let options = options(&scratch);
    let server = Server::cairn(scratch, &options);
    let text = |key: u64| {
        let members = (0..MEMBERS).map(|at| member(key, at));
        let members: Vec<String> = members.map(|(n, v)| format!("\"{n}\":\"{v}\"")).collect();
        format!("{{{}}}", members.join(","))
    };
    let hash = |count: u64| {
        let mut request = words(["HSET", &format!("hash:{}", count % KEYS)]);
        for (name, value) in (0..MEMBERS).map(|at| member(count, at)) {
            request.extend([name.into_bytes(), value.into_bytes()]);
        }
        request
    };
    let checkpoint = format!(
        r#"{{"thread_id":"t","has_writes":false,"checkpoint":{{"messages":[{}]}}}}"#,
        vec![format!("\"{}\"", "word ".repeat(100)); 400].join(",")
    );
    let mut table = Table::new(&["", "k ops/s", "CPU us/op"]);
    let mut add = |name: &str, sample: Sample| {
        let numbers = [sample.per_second / 1e3, sample.cpu_us];
        table
            .row([name.to_owned()].into_iter().chain(numbers.map(|n| format!("{n:.1}"))).collect());
    };
    add("HSET of 1 KB", run(&server, hash));
    add(
        "JSON.SET of 1 KB",
        run(&server, |count| {
            words(["JSON.SET", &format!("json:{}", count % KEYS), "$", &text(count)])
        }),
    );
    add("HGETALL", run(&server, |count| words(["HGETALL", &format!("hash:{}", count % KEYS)])));
    add("JSON.GET", run(&server, |count| words(["JSON.GET", &format!("json:{}", count % KEYS)])));
    let mut conn = Conn::open(server.address).expect("it answers");
    conn.call(&["JSON.SET", "checkpoint", "$", &checkpoint]).expect("answered");
    add(
        "JSON.MERGE of a flag into 200 KB",
        run(&server, |count| {
            let flag = format!(r#"{{"has_writes":{}}}"#, count % 2 == 0);
            words(["JSON.MERGE", "checkpoint", "$", &flag])
        }),
    );
    add(
        "JSON.SET of 200 KB",
        run(&server, |_| words(["JSON.SET", "checkpoint", "$", &checkpoint])),
    );
    println!("\nDocuments, 16 requests under way:\n");
    table.print();
}

fn hash_of(rng: &mut Rng, number: u64) -> Vec<Vec<u8>> {
    let mut request = words(["HSET", &format!("doc:{number}")]);
    for (name, values) in TAGS {
        request.extend([
            name.as_bytes().to_vec(),
            format!("{name}-{}", rng.below(values)).into_bytes(),
        ]);
    }
    let (step, at) = (rng.below(1000).to_string(), (number * 1000).to_string());
    request.extend(words(["step", &step, "created_at", &at]));
    request
}

/// Returns a typical search request, which matches about ten documents.
fn search(rng: &mut Rng, keys: u64) -> Vec<Vec<u8>> {
    let user = rng.below(keys.min(TAGS[2].1));
    let query = format!("@user:{{user\\-{user}}} @step:[100 900]");
    words([
        "FT.SEARCH",
        "docs",
        &query,
        "SORTBY",
        "created_at",
        "DESC",
        "LIMIT",
        "0",
        "10",
        "DIALECT",
        "2",
    ])
}

const DEFINITION: &str = "FT.CREATE docs ON HASH PREFIX 1 doc: SCHEMA source TAG agent TAG user TAG session TAG run TAG \
                          step NUMERIC created_at NUMERIC SORTABLE";

fn index() {
    let keys = setting("CAIRN_BENCH_KEYS").unwrap_or(1_000_000);
    let mut table = Table::new(&["", "result"]);
    let mut node = None;
    for is_indexed in [false, true] {
        let scratch = Scratch::new(Medium::Memory);
        let started = options(&scratch).start();
        if is_indexed {
            let definition: Vec<&str> = DEFINITION.split(' ').collect();
            let reply = started.connect().call(&definition).expect("answered");
            assert_eq!(reply.text(), "OK");
        }
        let (before, cpu, mut rng) = (used(&started), cpu_seconds(started.pid()), Rng::new(1));
        send_pipelined(started.address(), (0..keys).map(|number| hash_of(&mut rng, number)))
            .expect("taken");
        let each = (cpu_seconds(started.pid()) - cpu) * 1e6 / keys as f64;
        let bytes = (used(&started) - before) / keys;
        let name = if is_indexed { "with the index" } else { "without an index" };
        table.row(vec![
            format!("HSET {name}"),
            format!("{each:.1} us of CPU, {bytes} bytes a hash"),
        ]);
        node = Some((scratch, started));
    }
    let (_scratch, node) = node.expect("two were started");
    let (count, p99) = searches(node.address(), keys);
    table.row(vec!["searches alone".into(), format!("{count:.0} a second, p99 {p99:.2} ms")]);
    let stop = AtomicBool::new(false);
    let (count, p99) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut conn, mut rng) = (node.connect(), Rng::new(2));
            while !stop.load(Ordering::Relaxed) {
                let number = rng.below(keys);
                conn.call(&hash_of(&mut rng, number)).expect("answered");
            }
        });
        let found = searches(node.address(), keys);
        stop.store(true, Ordering::Relaxed);
        found
    });
    table.row(vec![
        "searches beside a writer".into(),
        format!("{count:.0} a second, p99 {p99:.2} ms"),
    ]);
    let query = search(&mut Rng::new(3), keys);
    let wanted = node.connect().call(&query).expect("answered");
    let options = node.kill9();
    let start = Instant::now();
    let node = options.start();
    let right = || Conn::open(node.address()).and_then(|mut conn| conn.call(&query));
    while right().is_ok_and(|reply| reply != wanted) {
        assert!(start.elapsed() < Duration::from_secs(60), "it is never right again");
    }
    table.row(vec!["right after kill -9".into(), format!("{} ms", start.elapsed().as_millis())]);
    println!("\n{keys} hashes with five tags and two numbers:\n");
    table.print();
}

fn used(node: &Node) -> u64 {
    node.info("used_memory").parse().expect("a number")
}

/// Returns one client's unpipelined searches per second, and their p99 latency in ms.
fn searches(address: SocketAddr, keys: u64) -> (f64, f64) {
    let (mut conn, mut rng) = (Conn::open(address).expect("it answers"), Rng::new(4));
    let (start, time, mut took) = (Instant::now(), seconds(5.0), Vec::new());
    while start.elapsed() < time {
        let request = search(&mut rng, keys);
        let sent = Instant::now();
        let reply = conn.call(&request).expect("answered");
        assert!(reply.items().len() > 1, "{reply:?}");
        took.push(sent.elapsed().as_secs_f64() * 1e3);
    }
    took.sort_by(f64::total_cmp);
    (took.len() as f64 / start.elapsed().as_secs_f64(), took[took.len() * 99 / 100])
}
