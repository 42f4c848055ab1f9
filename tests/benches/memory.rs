//! Memory usage per key, compared with redis-server:
//!
//! - `strings`: 20 B keys with 100 B values, after loading and again after every key was
//!   overwritten three times;
//! - `hashes`: keys with a hash of ten fields each;
//! - `zset`: the members of one sorted set;
//! - `small`: many small sets, sorted sets, streams and lists, beside Valkey too.
//!
//! Each figure excludes the empty server's usage. Cairn's pool is on tmpfs, where blocks use memory
//! whether mapped or not, so its resident size is its anonymous memory plus the pool file's blocks.
//! The log's size is independent of the key count, and is shown as a total.
//!
//! `cargo bench -p cairn-tests --bench memory`; `CAIRN_BENCH_KEYS=100000` for a quick run,
//! `CAIRN_BENCH_ONLY` for one of the names above.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_tests::bench::{
    Collection, Table, is_wanted, key, key_counts, load, send_pipelined, valkey,
};
use cairn_tests::external_programs;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch, disk_bytes};

/// Number of times that each key is overwritten.
const OVERWRITES: u64 = 3;

const HEADING: &[&str] = &[
    "server",
    "keys",
    "when",
    "used_memory B/key",
    "pool file B/key",
    "resident B/key",
    "log MiB",
];

fn main() {
    let mut table = Table::new(HEADING);
    let redis_server = external_programs::find("redis-server", external_programs::REDIS_REMEDY);
    if is_wanted("strings") {
        for keys in key_counts() {
            cairn(keys, &mut table);
            if let Some(program) = &redis_server {
                redis(program, keys, &mut table);
            }
        }
        println!("\nBytes a key, 20 B keys and {} B values:\n", cairn_tests::bench::VALUE_BYTES);
        table.print();
    }
    for shape in [Shape::Hashes, Shape::SortedSet] {
        if is_wanted(shape.name()) {
            shape.measure(redis_server.as_deref());
        }
    }
    if is_wanted("small") {
        let peers = [("redis-server", redis_server), ("valkey-server", valkey())];
        let mut table = Table::new(HEADING);
        for small in SMALL {
            small.measure(&peers, &mut table);
        }
        println!("\nBytes of each key with a small collection:\n");
        table.print();
    }
}

/// A dataset of many small collections.
#[derive(Clone, Copy, Debug)]
enum Small {
    /// 30 integers.
    Set { digits: u32 },
    /// 30 integers, with timestamps as scores.
    SortedSet { digits: u32, units_per_second: u64 },
    /// Entries with the same three numeric fields.
    Stream { entries: u64 },
    /// Twelve messages of random lengths.
    List { min_bytes: u64, max_bytes: u64 },
}

const SMALL: [Small; 10] = [
    Small::Set { digits: 6 },
    Small::Set { digits: 18 },
    Small::SortedSet { digits: 6, units_per_second: 1 },
    Small::SortedSet { digits: 18, units_per_second: 1000 },
    Small::Stream { entries: 100 },
    Small::Stream { entries: 1000 },
    Small::List { min_bytes: 900, max_bytes: 900 },
    Small::List { min_bytes: 1000, max_bytes: 1000 },
    Small::List { min_bytes: 1100, max_bytes: 1100 },
    Small::List { min_bytes: 900, max_bytes: 1100 },
];

impl Small {
    /// Returns enough keys that the fixed tables of Cairn's 16,384 slots matter little.
    fn keys(self) -> u64 {
        let keys = if std::env::var_os("CAIRN_BENCH_KEYS").is_some() {
            key_counts()[0]
        } else {
            1_000_000
        };
        match self {
            Small::Set { .. } | Small::SortedSet { .. } => keys,
            Small::Stream { entries } => (keys * 5).div_ceil(entries),
            Small::List { .. } => keys.div_ceil(50),
        }
    }

    /// Returns the requests that fill key `number`.
    fn requests(self, number: u64) -> Vec<Vec<Vec<u8>>> {
        const START_SECONDS: u64 = 1_790_000_000;
        let request = |command: &str, words: Vec<String>| {
            let words = words.into_iter().map(String::into_bytes);
            [command.into(), key(number)].into_iter().chain(words).collect::<Vec<_>>()
        };
        let member = |digits: u32, n: u64| {
            let min = 10u64.pow(digits - 1);
            (min + 9 * min / 30 * n + number % 1000).to_string()
        };
        match self {
            Small::Set { digits } => {
                vec![request("SADD", (0..30).map(|n| member(digits, n)).collect())]
            }
            Small::SortedSet { digits, units_per_second } => {
                let score = |n: u64| ((START_SECONDS + n * 1800) * units_per_second).to_string();
                vec![request("ZADD", (0..30).flat_map(|n| [score(n), member(digits, n)]).collect())]
            }
            Small::Stream { entries } => (0..entries)
                .map(|n| {
                    let (ms, [a, b, c]) =
                        (START_SECONDS * 1000 + n * 500, [n * 37 % 1000, n % 100, n * 7 % 100]);
                    let entry = format!("{ms}-0 sensor {a} temperature {b} humidity {c}");
                    request("XADD", entry.split(' ').map(str::to_owned).collect())
                })
                .collect(),
            Small::List { min_bytes, max_bytes } => {
                let mut rng = Rng::new(number);
                let mut len = || (min_bytes + rng.below(max_bytes - min_bytes + 1)) as usize;
                (0..12).map(|_| request("RPUSH", vec!["x".repeat(len())])).collect()
            }
        }
    }

    fn measure(self, peers: &[(&str, Option<PathBuf>)], table: &mut Table) {
        let (keys, when) = (self.keys(), format!("{self:?}"));
        let load = |address: SocketAddr| {
            send_pipelined(address, (0..keys).flat_map(|number| self.requests(number)))
                .expect("the server takes the collections");
        };
        {
            let scratch = Scratch::new(Medium::Memory);
            let memory = (keys * 1000).max(1 << 30).to_string();
            let node = NodeOptions::new(scratch.path()).set("memory", &memory).start();
            let empty = of_node(&node);
            load(node.address());
            table.row(settled(&node).row(empty, "cairn", keys, &when));
        }
        for (name, program) in peers {
            let Some(program) = program else { continue };
            let peer = Peer::start(program, Path::new("/"), &["--save", "", "--appendonly", "no"]);
            let empty = of_peer(&peer);
            load(peer.address());
            table.row(of_peer(&peer).row(empty, name, keys, &when));
        }
    }
}

/// A dataset of collections.
#[derive(Clone, Copy)]
enum Shape {
    /// Hashes of ten fields each.
    Hashes,
    /// A single large sorted set.
    SortedSet,
}

impl Shape {
    fn name(self) -> &'static str {
        match self {
            Shape::Hashes => "hashes",
            Shape::SortedSet => "zset",
        }
    }

    /// Returns the number of keys or members: the first value of `CAIRN_BENCH_KEYS`, or a default.
    fn count(self) -> u64 {
        match (std::env::var_os("CAIRN_BENCH_KEYS"), self) {
            (Some(_), _) => key_counts()[0],
            (None, Shape::Hashes) => 1_000_000,
            (None, Shape::SortedSet) => 10_000_000,
        }
    }

    fn load(self, address: SocketAddr) -> std::io::Result<()> {
        let fields = |number: u64| {
            let key = String::from_utf8_lossy(&key(number)).into_owned();
            Collection::Hash.add(&key, number * 10..number * 10 + 10)
        };
        match self {
            Shape::Hashes => send_pipelined(address, (0..self.count()).map(fields)),
            Shape::SortedSet => Collection::SortedSet.fill(address, "zset", self.count()),
        }
    }

    fn measure(self, redis_server: Option<&Path>) {
        let count = self.count();
        let mut table = Table::new(HEADING);
        let scratch = Scratch::new(Medium::Memory);
        let memory = (count * 1000).max(1 << 30).to_string();
        let node = NodeOptions::new(scratch.path()).set("memory", &memory).start();
        let empty = of_node(&node);
        self.load(node.address()).expect("the node takes the collections");
        table.row(settled(&node).row(empty, "cairn", count, "loaded"));
        if let Some(program) = redis_server {
            let peer = Peer::start(program, Path::new("/"), &["--save", "", "--appendonly", "no"]);
            let empty = of_peer(&peer);
            self.load(peer.address()).expect("redis-server takes the collections");
            table.row(of_peer(&peer).row(empty, "redis-server", count, "loaded"));
        }
        println!("\nBytes of each of the {}:\n", self.name());
        table.print();
    }
}

/// A server's memory usage, in bytes.
#[derive(Clone, Copy, Default)]
struct MemoryUsage {
    used: u64,
    pool: u64,
    resident: u64,
    log: u64,
}

impl MemoryUsage {
    fn row(self, empty: MemoryUsage, name: &str, keys: u64, when: &str) -> Vec<String> {
        let each = |now: u64, before: u64| {
            format!("{:.1}", now.saturating_sub(before) as f64 / keys as f64)
        };
        let pool = if self.pool == 0 { "-".into() } else { each(self.pool, empty.pool) };
        let log = if self.log == 0 { "-".into() } else { (self.log >> 20).to_string() };
        vec![
            name.to_owned(),
            keys.to_string(),
            when.to_owned(),
            each(self.used, empty.used),
            pool,
            each(self.resident, empty.resident),
            log,
        ]
    }
}

fn cairn(keys: u64, table: &mut Table) {
    let scratch = Scratch::new(Medium::Memory);
    // Enough capacity not to affect the measurement.
    let memory = (keys * 160 * 4).max(1 << 30).to_string();
    let node = NodeOptions::new(scratch.path()).set("memory", &memory).start();
    let empty = of_node(&node);
    load(node.address(), keys, 0, key).expect("the node takes the keys");
    table.row(settled(&node).row(empty, "cairn", keys, "loaded"));
    for generation in 1..=OVERWRITES {
        load(node.address(), keys, generation, key).expect("the node takes the keys");
    }
    table.row(settled(&node).row(empty, "cairn", keys, "overwritten 3 times"));
}

/// Returns the usage after checkpoints have freed the overwritten blocks.
fn settled(node: &Node) -> MemoryUsage {
    std::thread::sleep(Duration::from_secs(3));
    of_node(node)
}

fn of_node(node: &Node) -> MemoryUsage {
    let files = std::fs::read_dir(node.dir()).into_iter().flatten().flatten();
    let pools = files.map(|entry| entry.path()).filter(|p| p.extension() == Some("pool".as_ref()));
    let pool = pools.map(|path| disk_bytes(&path)).sum();
    MemoryUsage {
        used: node.info("pool_live_bytes").parse().expect("INFO tells pool_live_bytes"),
        pool,
        resident: node.anonymous_bytes() + pool,
        log: disk_bytes(&node.dir().join("log")),
    }
}

fn redis(program: &Path, keys: u64, table: &mut Table) {
    let scratch = Scratch::new(Medium::Memory);
    let args = ["--save", "", "--appendonly", "no"];
    let peer = Peer::start(program, scratch.path(), &args);
    let empty = of_peer(&peer);
    load(peer.address(), keys, 0, key).expect("redis-server takes the keys");
    table.row(of_peer(&peer).row(empty, "redis-server", keys, "loaded"));
    for generation in 1..=OVERWRITES {
        load(peer.address(), keys, generation, key).expect("redis-server takes the keys");
    }
    table.row(of_peer(&peer).row(empty, "redis-server", keys, "overwritten 3 times"));
}

fn of_peer(peer: &Peer) -> MemoryUsage {
    MemoryUsage {
        used: used_memory(&mut peer.connect()),
        resident: process::status_bytes(peer.pid(), "VmRSS"),
        ..MemoryUsage::default()
    }
}

fn used_memory(conn: &mut Conn) -> u64 {
    let info = conn.call(&["INFO", "memory"]).expect("the server answers").text();
    let line = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
    line.and_then(|number| number.trim().parse().ok()).expect("INFO tells used_memory")
}
