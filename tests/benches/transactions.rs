//! The cost of atomicity across shards, with three nodes and 50 unpipelined connections: MULTI in
//! one slot and on several shards, MGET and MSET with and without `atomic-multi-key`, and the time
//! until all keys are writable after the coordinating node is killed.
//!
//! Connections share only the hot keys. Those are on the lowest shards, whose locks are held
//! longest. CPU time is the sum of all nodes.
//!
//! `cargo bench -p cairn-tests --bench transactions`; `CAIRN_BIN`, `CAIRN_BENCH_SECONDS` (3 per
//! case), `CAIRN_BENCH_SHARDS` (16), `CAIRN_BENCH_CONNECTIONS` (50), `CAIRN_BENCH_ROUNDS` (3 kills
//! per case), `CAIRN_BENCH_ONLY` (parts of case names, such as `MGET|hot|kill`).

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_protocol::slot::slot_of;
use cairn_tests::bench::{
    Table, VALUE_BYTES, conditions, is_wanted, median, rounds, seconds, send_pipelined,
};
use cairn_tests::cluster::{Cluster, call_ok, call_retrying, layout};
use cairn_tests::node::is_healthy;
use cairn_tests::process::{cpu_seconds, eventually, setting};
use cairn_tests::resp::{Conn, Reply, push_request};
use cairn_tests::scratch::{Medium, Scratch};

/// Requests that each connection cycles through.
const VARIANTS: usize = 4;
/// Counters start here, so that all replies have the same length and need no parsing.
const COUNTER_START: &str = "1000000000";
const TIMEOUT: Duration = Duration::from_secs(60);

fn main() {
    let shards: usize = setting("CAIRN_BENCH_SHARDS").unwrap_or(16);
    assert!(shards >= 2, "CAIRN_BENCH_SHARDS must be at least 2");
    println!(
        "{} 3 nodes, {shards} shards, {} connections.\n",
        conditions(Medium::Memory),
        connections()
    );
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), shards, 3, "3");
    await_ready(&cluster);
    let tags = tags_by_shard(cluster.node(0).address());

    let mut table = Table::new(&["case", "ops/s", "p50 ms", "p99 ms", "CPU us/op", "retries/op"]);
    for count in [2, 4, 16].into_iter().filter(|count| *count <= shards) {
        for (spans_shards, hot_keys) in [(false, 0), (true, 0), (false, 1), (true, 1), (true, 2)] {
            let case = Increments { count, spans_shards, hot_keys };
            if is_wanted(&case.name()) {
                table.row(measure(&cluster, case.name(), &case.workload(&tags)));
            }
        }
    }
    for (command, count) in [("MGET", 10), ("MGET", 100), ("MSET", 10), ("MSET", 100)] {
        for atomic in ["no", "yes"] {
            let name = format!("{command} of {count}, atomic {atomic}");
            for address in cluster.addresses() {
                call_ok(address, &["CONFIG", "SET", "atomic-multi-key", atomic]);
            }
            if is_wanted(&name) {
                table.row(measure(&cluster, name, &multi_key(command, count)));
            }
        }
    }
    table.print();

    // The case with one slot takes no locks, so it shows the time of the elections alone.
    let mut table = Table::new(&["until all keys are writable", "median ms", "each round"]);
    for spans_shards in [false, true] {
        let case = Increments { count: 2, spans_shards, hot_keys: 0 };
        let (name, workload) = (format!("kill -9, {}", case.placement()), case.workload(&tags));
        if is_wanted(&name) {
            let times: Vec<f64> = (0..rounds(3) as usize)
                .map(|round| recovery_ms(&mut cluster, round % 3, &workload))
                .collect();
            let each = format!("{times:.0?}");
            table.row(vec![name, format!("{:.0}", median(times)), each]);
        }
    }
    println!();
    table.print();
}

fn connections() -> usize {
    setting("CAIRN_BENCH_CONNECTIONS").unwrap_or(50)
}

fn await_ready(cluster: &Cluster) {
    for address in cluster.addresses() {
        assert!(
            eventually(TIMEOUT, || is_healthy(address, &["--ready"])),
            "{address} is not ready"
        );
        call_retrying(address, &["CROSSSLOT"], &["SUNION", "a", "b"]);
    }
}

/// Returns hash tags of each shard: one for each connection, and one for the hot key.
fn tags_by_shard(address: SocketAddr) -> Vec<Vec<String>> {
    let status = layout(address);
    let tags = status["shards"].as_array().expect("shards").iter().filter_map(|shard| {
        let slots = shard["slots"][0][0].as_u64()?..=shard["slots"][0][1].as_u64()?;
        let all = (0..u32::MAX).map(|number| format!("{{{number}}}"));
        let own = all.filter(|tag| slots.contains(&u64::from(slot_of(tag.as_bytes()).get())));
        Some(own.take(connections() + 1).collect::<Vec<_>>())
    });
    tags.collect()
}

/// A transaction of `count` INCRs.
struct Increments {
    count: usize,
    spans_shards: bool,
    /// The number of keys that all connections share.
    hot_keys: usize,
}

impl Increments {
    fn placement(&self) -> String {
        if self.spans_shards { format!("{} shards", self.count) } else { "one slot".to_owned() }
    }

    fn name(&self) -> String {
        let hot = ["", ", hot key", ", 2 hot keys"][self.hot_keys];
        format!("MULTI of {}, {}{hot}", self.count, self.placement())
    }

    fn workload(&self, tags: &[Vec<String>]) -> Workload {
        let hot = |at: usize| tags[at].last().expect("a tag");
        let others = &tags[self.hot_keys.min(tags.len() - 1)..];
        let key = |conn: usize, variant: usize, at: usize| {
            let shard = conn * VARIANTS + variant + if self.spans_shards { at } else { 0 };
            match self.hot_keys {
                hot_keys if at < hot_keys => hot(at).clone(),
                1 if !self.spans_shards => format!("{}{conn}:{at}", hot(0)),
                _ => format!("{}{at}", others[shard % others.len()][conn]),
            }
        };
        let encode = |out: &mut Vec<u8>, keys: &[String]| {
            push_request(out, &["MULTI"]);
            keys.iter().for_each(|key| push_request(out, &["INCR", key.as_str()]));
            push_request(out, &["EXEC"]);
        };
        let result_at = "+OK\r\n".len() + "+QUEUED\r\n".len() * self.count;
        let reply_bytes = result_at + array_bytes(self.count, &format!(":{COUNTER_START}\r\n"));
        Workload { result_at, reply_bytes, ..Workload::new(self.count, COUNTER_START, key, encode) }
    }
}

fn multi_key(command: &str, count: usize) -> Workload {
    let (value, is_write) = ("v".repeat(VALUE_BYTES), command == "MSET");
    let key = |conn: usize, variant: usize, at: usize| format!("key:{conn}:{variant}:{at}");
    let encode = |out: &mut Vec<u8>, keys: &[String]| {
        let mut words = vec![command];
        for key in keys {
            words.push(key);
            words.extend(is_write.then_some(value.as_str()));
        }
        push_request(out, &words);
    };
    let reply_bytes = match is_write {
        true => "+OK\r\n".len(),
        false => array_bytes(count, &format!("${VALUE_BYTES}\r\n{value}\r\n")),
    };
    Workload { reply_bytes, ..Workload::new(count, &value, key, encode) }
}

fn array_bytes(count: usize, element: &str) -> usize {
    format!("*{count}\r\n").len() + count * element.len()
}

#[derive(Default)]
struct Workload {
    /// The encoded requests of each connection.
    requests: Vec<Vec<Vec<u8>>>,
    keys: BTreeSet<String>,
    initial_value: String,
    /// The length of all replies to a request.
    reply_bytes: usize,
    /// The offset of the last of those.
    result_at: usize,
}

impl Workload {
    /// Encodes requests with `count` keys. `key` takes the connection, variant and position.
    fn new(
        count: usize,
        value: &str,
        key: impl Fn(usize, usize, usize) -> String,
        encode: impl Fn(&mut Vec<u8>, &[String]),
    ) -> Workload {
        let mut workload = Workload { initial_value: value.to_owned(), ..Workload::default() };
        for conn in 0..connections() {
            let mut requests = vec![Vec::new(); VARIANTS];
            for (variant, request) in requests.iter_mut().enumerate() {
                let keys: Vec<String> = (0..count).map(|at| key(conn, variant, at)).collect();
                encode(request, &keys);
                workload.keys.extend(keys);
            }
            workload.requests.push(requests);
        }
        workload
    }

    /// Returns the commands that initialize the keys.
    fn sets(&self) -> Vec<Vec<Vec<u8>>> {
        let value = self.initial_value.as_bytes();
        self.keys
            .iter()
            .map(|key| vec![b"SET".to_vec(), key.as_bytes().to_vec(), value.to_vec()])
            .collect()
    }

    /// Runs one connection until `end`, and returns its latencies.
    fn drive(&self, number: usize, address: SocketAddr, end: Instant) -> io::Result<Vec<Duration>> {
        let (mut conn, mut reply) =
            (Conn::open_within(address, TIMEOUT)?, vec![0u8; self.reply_bytes + 256]);
        let (mut latencies, mut sent_at) = (Vec::new(), Instant::now());
        while sent_at < end {
            conn.send_raw(&self.requests[number][latencies.len() % VARIANTS])?;
            let mut len = 0;
            while len < self.reply_bytes {
                match conn.stream_mut().read(&mut reply[len..]) {
                    Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(read) => len += read,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
                assert!(
                    len <= self.reply_bytes && reply[self.result_at] != b'-',
                    "{}",
                    reply[..len].escape_ascii()
                );
            }
            let now = Instant::now();
            latencies.push(now - sent_at);
            sent_at = now;
        }
        Ok(latencies)
    }
}

/// Runs a workload through all nodes, and returns its row.
fn measure(cluster: &Cluster, name: String, workload: &Workload) -> Vec<String> {
    let (addresses, nodes) = (cluster.addresses(), || cluster.nodes.iter().flatten());
    let cpu = || nodes().map(|node| cpu_seconds(node.pid())).sum::<f64>();
    let retries = || nodes().map(|node| node.number("cross_shard_retries")).sum::<u64>();
    send_pipelined(addresses[0], workload.sets()).expect("the keys are set");
    let (retries_before, cpu_before, start) = (retries(), cpu(), Instant::now());
    let end = start + seconds(3.0);
    let mut latencies: Vec<Duration> = std::thread::scope(|scope| {
        let targets = addresses.iter().copied().cycle().take(connections()).enumerate();
        let clients: Vec<_> = targets
            .map(|(number, address)| scope.spawn(move || workload.drive(number, address, end)))
            .collect();
        clients
            .into_iter()
            .flat_map(|it| it.join().expect("no errors").expect("answered"))
            .collect()
    });
    let (elapsed, cpu_used, ops) = (start.elapsed(), cpu() - cpu_before, latencies.len() as f64);
    latencies.sort_unstable();
    let percentile = |rank: usize| latencies[latencies.len() * rank / 100].as_secs_f64() * 1e3;
    vec![
        name,
        format!("{:.0}", ops / elapsed.as_secs_f64()),
        format!("{:.2}", percentile(50)),
        format!("{:.2}", percentile(99)),
        format!("{:.1}", cpu_used * 1e6 / ops),
        format!("{:.2}", (retries() - retries_before) as f64 / ops),
    ]
}

/// Kills the node that coordinates a workload, and returns the time until another node has written
/// all its keys. Then restarts the node.
fn recovery_ms(cluster: &mut Cluster, victim: usize, workload: &Workload) -> f64 {
    let (address, sets) = (cluster.node(victim).address(), workload.sets());
    let mut survivor = cluster.node((victim + 1) % 3).connect();
    let mut write_all = || !survivor.call_all(&sets).expect("answered").iter().any(Reply::is_error);
    assert!(eventually(TIMEOUT, &mut write_all));
    let took = std::thread::scope(|scope| {
        for number in 0..connections() {
            // The kill ends each client with an I/O error.
            scope.spawn(move || workload.drive(number, address, Instant::now() + TIMEOUT));
        }
        std::thread::sleep(Duration::from_secs(1));
        let start = Instant::now();
        cluster.kill9(victim);
        assert!(eventually(TIMEOUT, write_all), "the keys stay locked");
        start.elapsed()
    });
    cluster.up(victim);
    await_ready(cluster);
    took.as_secs_f64() * 1e3
}
