//! Write performance of a full cache, with 50 connections and pipelines of 16.

use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_protocol::resp::frame::reply_end;
use cairn_tests::bench::{Table, is_wanted, seconds};
use cairn_tests::cluster::Cluster;
use cairn_tests::load::{self, BatchFuture, Client, Command, OpenFuture, Sample, Shape};
use cairn_tests::resp::push_request;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{ask, info, keys, programs, start};

/// Time limit for turning the cache over three times. The table shows the turnover reached.
const TURNOVER_TIMEOUT: Duration = Duration::from_secs(120);
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const AMPLE_MEMORY: &str = "8gb";
/// Key count for rows without eviction: about as many as fit in 128 MB.
const AMPLE_MEMORY_KEYS: u64 = 700_000;
const SCRIPT: &str =
    "redis.call('HSET', KEYS[1], 'f', ARGV[1]) return redis.call('EXPIRE', KEYS[1], 1000)";

/// Commands, each with its share in percent.
type Mix = &'static [(u64, &'static str)];

#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    memory: &'static str,
    policy: &'static str,
    medium: Medium,
    /// The command mix. Only the first command is used to fill the cache.
    mix: Mix,
    /// Value sizes in bytes, measured in order.
    sizes: &'static [usize],
    key_bytes: usize,
    /// The key distribution: the percentage of requests for keys used only once, the number of
    /// other keys, and their Zipf exponent.
    keys: (u64, f64, f64),
}

const SET: Mix = &[(100, "SET KEY VALUE")];
const SET_EX: Row = Row {
    name: "SET EX",
    memory: "512mb",
    policy: "allkeys-lru",
    medium: Medium::Memory,
    mix: &[(100, "SET KEY VALUE EX 1000")],
    sizes: &[100],
    key_bytes: 14,
    keys: (100, 1.0, 0.0),
};

/// Returns a workload modelled on one of Twitter's clusters (twitter/cache-trace,
/// `stat/2020Mar.md`).
const fn twitter(
    name: &'static str,
    key_bytes: usize,
    sizes: &'static [usize],
    (once, alpha): (u64, f64),
    mix: Mix,
) -> Row {
    Row { name, memory: "64mb", mix, sizes, key_bytes, keys: (once, 1e7, alpha), ..SET_EX }
}

const ROWS: [Row; 14] = [
    SET_EX,
    Row { name: "sizes drift", memory: "256mb", mix: SET, sizes: &[100, 2000, 300], ..SET_EX },
    Row {
        name: "script",
        memory: "128mb",
        policy: "volatile-lru",
        mix: &[(100, "EVALSHA SHA 1 KEY VALUE")],
        ..SET_EX
    },
    Row {
        name: "long values",
        memory: "256mb",
        policy: "allkeys-lfu",
        mix: SET,
        sizes: &[30_000],
        ..SET_EX
    },
    Row { name: "synced", memory: "128mb", medium: Medium::File, ..SET_EX },
    Row { name: "with room: SET EX", memory: AMPLE_MEMORY, ..SET_EX },
    Row {
        name: "with room: GETEX",
        memory: AMPLE_MEMORY,
        mix: &[(0, "SET KEY VALUE EX 1000"), (100, "GETEX KEY EX 1000")],
        keys: (0, 1e5, 0.0),
        ..SET_EX
    },
    Row { name: "large cache", memory: "4gb", sizes: &[2000], ..SET_EX },
    twitter("Twitter 4", 67, &[2439], (29, 1.1), &[(7, "SET KEY VALUE EX 3600"), (93, "GET KEY")]),
    twitter("Twitter 12", 44, &[1030], (81, 0.3), &[(80, "SET KEY VALUE EX 300"), (20, "GET KEY")]),
    twitter(
        "Twitter 14",
        96,
        &[414],
        (11, 1.3),
        &[(13, "SET KEY VALUE EX 86400"), (65, "GET KEY"), (22, "DEL KEY")],
    ),
    twitter("Twitter 15", 18, &[102], (100, 0.02), &[(100, "SET KEY VALUE EX 30")]),
    twitter(
        "Twitter 19",
        42,
        &[101],
        (7, 0.74),
        &[(25, "SET KEY VALUE EX 25000"), (75, "GET KEY")],
    ),
    twitter(
        "Twitter 23",
        35,
        &[224],
        (1, 0.27),
        &[(34, "SET KEY VALUE EX 120"), (33, "GET KEY"), (33, "INCR COUNTER")],
    ),
];

/// One command per percentage point of the mix.
type Commands = Vec<Vec<Vec<u8>>>;

/// The workload that the connections are currently sending.
static LOAD: Mutex<(Row, Commands)> = Mutex::new((SET_EX, Vec::new()));
/// Error replies since the last table row.
static ERRORS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn measure() {
    let heading = [
        "",
        "value",
        "server",
        "k ops/s",
        "k per CPU s",
        "longest wait ms",
        "keys",
        "turned over",
        "errors",
    ];
    let mut table = Table::new(&heading);
    for row in ROWS.iter().filter(|row| is_wanted(&format!("writes: {}", row.name))) {
        for program in programs() {
            let server = start(&program, row.medium, row.memory, row.policy);
            row.measure(server.name, server.address, &[server.pid], &mut table);
        }
    }
    for memory in ["128mb", AMPLE_MEMORY].into_iter().filter(|_| is_wanted("writes: three nodes")) {
        let scratch = Scratch::new(Medium::Memory);
        let mut cluster = Cluster::plan(scratch.path());
        cluster.set("memory", memory);
        cluster.set("maxmemory-policy", SET_EX.policy);
        let cluster = cluster.started();
        let (leader, pids) =
            (cluster.node(cluster.leader()).address(), [0, 1, 2].map(|at| cluster.node(at).pid()));
        Row { name: "three nodes", memory, ..SET_EX }.measure("cairn", leader, &pids, &mut table);
    }
    table.print();
}

impl Row {
    fn measure(self, server: &str, address: SocketAddr, pids: &[u32], table: &mut Table) {
        let sha = ask(address, &["SCRIPT", "LOAD", SCRIPT]);
        let run = |row: Row, mix: &[(u64, &str)], size: usize, time: Duration| {
            let word = |word: &str| match word {
                "SHA" => sha.clone().into_bytes(),
                "VALUE" => vec![b'v'; size],
                _ => Vec::from(word),
            };
            let shares = mix.iter().flat_map(|(share, command)| (0..*share).map(move |_| command));
            let commands = shares.map(|command| command.split(' ').map(word).collect());
            *LOAD.lock().expect("nobody panics") = (row, commands.collect());
            let (seconds, seed) = (time.as_secs_f64(), info(address, "total_commands_processed"));
            let shape = Shape {
                command: Command::Set,
                connections: 50,
                pipeline: 16,
                keys: 1,
                seconds,
                seed,
            };
            load::run(address, pids, open, shape)
        };
        let (start, has_room) = (Instant::now(), self.memory == AMPLE_MEMORY);
        let filling = if has_room { self } else { Row { keys: SET_EX.keys, ..self } };
        let turned = loop {
            run(filling, &[(1, self.mix[0].1)], self.sizes[0], Duration::from_millis(500));
            let turned = info(address, "evicted_keys") as f64 / keys(address) as f64;
            let is_filled = has_room && (self.keys.0 == 0 || keys(address) >= AMPLE_MEMORY_KEYS);
            if is_filled || turned >= 3.0 || start.elapsed() > TURNOVER_TIMEOUT {
                break turned;
            }
        };
        for size in self.sizes {
            let Sample { per_second, cpu_us, max_us, .. } =
                run(self, self.mix, *size, seconds(4.0));
            let mut cells = vec![
                format!("{}, {}", self.name, self.memory),
                size.to_string(),
                server.to_owned(),
            ];
            cells.extend(
                [per_second / 1e3, 1e3 / cpu_us, max_us / 1e3].map(|it| format!("{it:.0}")),
            );
            cells.extend([keys(address).to_string(), format!("{turned:.1}")]);
            cells.push(ERRORS.swap(0, Ordering::Relaxed).to_string());
            eprintln!("{}", cells.join("  "));
            table.row(cells);
        }
    }

    fn key(&self, rng: &mut Rng) -> Vec<u8> {
        let (once, count, alpha) = self.keys;
        let number = match rng.below(100) < once {
            true => rng.below(1 << 39),
            false => {
                // Inverse CDF of the continuous Zipf distribution.
                let part = rng.below(1 << 40) as f64 / (1u64 << 40) as f64;
                (1.0 + part * (count.powf(1.0 - alpha) - 1.0)).powf(1.0 / (1.0 - alpha)) as u64
            }
        };
        format!("s:{number:0width$}", width = self.key_bytes - 2).into_bytes()
    }
}

struct Writer {
    stream: TcpStream,
    pipeline: u64,
    load: (Row, Commands),
    bytes: Vec<u8>,
}

fn open(address: SocketAddr, Shape { pipeline, .. }: Shape) -> OpenFuture {
    let mut load = LOAD.lock().expect("nobody panics").clone();
    if load.0.mix.len() == 1 {
        load.1.truncate(1);
    }
    Box::pin(async move {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(Writer { stream, pipeline, load, bytes: Vec::new() }) as Box<dyn Client>)
    })
}

impl Client for Writer {
    fn batch<'a>(&'a mut self, rng: &'a mut Rng) -> BatchFuture<'a> {
        Box::pin(async move {
            self.bytes.clear();
            for _ in 0..self.pipeline {
                let key = self.load.0.key(rng);
                let words = rng.pick(&self.load.1).iter().map(|word| match &word[..] {
                    b"KEY" => &key[..],
                    b"COUNTER" => &key[1..],
                    word => word,
                });
                push_request(&mut self.bytes, &Vec::from_iter(words));
            }
            self.stream.write_all(&self.bytes).await?;
            self.bytes.clear();
            let (mut at, mut left) = (0, self.pipeline);
            while left > 0 {
                let Some(end) = reply_end(&self.bytes[at..]).map(|len| at + len) else {
                    self.bytes.reserve(16 << 10);
                    let read =
                        tokio::time::timeout(REPLY_TIMEOUT, self.stream.read_buf(&mut self.bytes));
                    if read.await?? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    continue;
                };
                if self.bytes[at] == b'-' {
                    ERRORS.fetch_add(1, Ordering::Relaxed);
                }
                (at, left) = (end, left - 1);
            }
            Ok(())
        })
    }
}
