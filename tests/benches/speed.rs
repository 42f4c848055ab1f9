//! Throughput and CPU cost, measured with redis-benchmark and 50 connections:
//!
//! - `memory`, `file-always` and `file-everysec`: GET and SET of 100 B values, pipelines of 1, 16
//!   and 64, a million existing keys;
//! - `default`: redis-benchmark's default suite, one command at a time, pipelines of 1 and 16;
//! - `collections`: reads and writes of collections of 100 and 100,000 elements;
//! - `families`: streams, bitmaps, HyperLogLogs and geo commands;
//! - `cache`: SETs of new keys at the memory limit, so that each causes an eviction;
//! - `tls`: like `memory`, over TLS, against redis-server;
//! - `backup`: like `memory`, Cairn only, while `cairn backup` copies three million keys.
//!
//! In memory, Cairn runs on /dev/shm and acknowledges logged writes; redis-server and Valkey run
//! without persistence. On files, all servers sync before replying or once a second. The server
//! order rotates each round, so that noise affects all alike; results are medians over the rounds.
//! The load generator shares the machine, so operations per server CPU second are a better measure
//! than throughput.
//!
//! `cargo bench -p cairn-tests --bench speed`; `CAIRN_BENCH_ROUNDS` (3), `CAIRN_BENCH_REQUESTS`
//! (percent of the default count, 100), `CAIRN_BENCH_ONLY` (one of the names above, or part of it),
//! `CAIRN_VALKEY` (a valkey-server to use).

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cairn_tests::bench::servers::{Comparison, Sample, Server};
use cairn_tests::bench::{
    Collection, Table, is_wanted, load, median, rounds, send_pipelined, valkey,
};
use cairn_tests::certificate_authority::Authority;
use cairn_tests::external_programs::{self, REDIS_REMEDY};
use cairn_tests::node::{NodeOptions, binary};
use cairn_tests::process::setting;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::{load, ports};

const KEYS: u64 = 1_000_000;

/// The durability of an acknowledged write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Durability {
    /// In memory only.
    Memory,
    /// Queued for a file that is synced every second.
    EverySecond,
    /// Synced to a file.
    Always,
}

impl Durability {
    fn medium(self) -> Medium {
        if self == Durability::Memory { Medium::Memory } else { Medium::File }
    }
}

/// Pipeline depth, requests per run, and requests per run when every write is synced.
const PIPELINES: [(u64, u64, u64); 3] =
    [(1, 200_000, 100_000), (16, 2_000_000, 1_000_000), (64, 3_000_000, 1_500_000)];

fn main() {
    let Some(benchmark) = external_programs::find("redis-benchmark", REDIS_REMEDY) else { return };
    let Some(redis) = external_programs::find("redis-server", REDIS_REMEDY) else { return };
    let valkey = valkey();
    for (name, safety) in [
        ("memory", Durability::Memory),
        ("file-always", Durability::Always),
        ("file-everysec", Durability::EverySecond),
    ] {
        if is_wanted(name) {
            measure(safety, &benchmark, &redis, valkey.as_deref());
        }
    }
    for (name, runs) in [
        ("default", default_runs as fn() -> Vec<Run>),
        ("collections", collection_runs),
        ("families", family_runs),
    ] {
        if is_wanted(name) {
            let servers = servers(Durability::Memory, &redis, valkey.as_deref(), None);
            for server in &servers {
                prepare(server.address).expect("the server takes the collections");
            }
            println!("\n{name}, {}\n", heading(Durability::Memory));
            let mut table = Comparison::default();
            for run in runs() {
                table.add(&run.name(), &servers, |server| run.on(&benchmark, server));
            }
            table.print();
        }
    }
    if is_wanted("tls") {
        tls(&benchmark, &redis);
    }
    if is_wanted("cache") {
        cache(&benchmark, &redis, valkey.as_deref());
    }
    if is_wanted("backup") {
        backup(&benchmark);
    }
}

fn backup(benchmark: &Path) {
    let server = cairn(Durability::Memory, None);
    load(server.address, 3 * KEYS, 0, load::key).expect("the server takes the keys");
    println!("\nbackup, cairn on /dev/shm with its log:\n");
    let mut table = Table::new(&["", "k ops/s", "during a backup", "ratio"]);
    for command in ["get", "set"] {
        for (pipeline, requests, _) in PIPELINES {
            let what = vec!["-t".into(), command.into()];
            let run = Run { what, key_space: KEYS, pipeline, requests };
            let mut samples = [Vec::new(), Vec::new()];
            for turn in 0..2 * rounds(5) {
                // Alternate whether the run with or without a backup goes first.
                let is_taken = matches!(turn % 4, 1 | 2);
                let taker = is_taken.then(|| BackupProcess::start(server.address));
                samples[usize::from(is_taken)].push(run.on(benchmark, &server).per_second / 1e3);
                taker.into_iter().for_each(BackupProcess::stop);
            }
            let [without, during] = samples.map(median);
            let numbers = [without, during, during / without].map(|number| format!("{number:.2}"));
            table.row([run.name()].into_iter().chain(numbers).collect());
            eprintln!("{} done", run.name());
        }
    }
    table.print();
}

/// A `cairn backup` process that discards its output.
struct BackupProcess(Child);

impl BackupProcess {
    /// Starts the backup and gives it time to begin.
    fn start(address: SocketAddr) -> BackupProcess {
        let taker = Command::new(binary())
            .args(["backup", "--quiet", "--to", "-", "--port", &address.port().to_string()])
            .stdout(Stdio::null())
            .spawn()
            .expect("cairn backup can be run");
        std::thread::sleep(SETTLE);
        BackupProcess(taker)
    }

    /// Kills the backup, which must still be running.
    fn stop(mut self) {
        let ended = self.0.try_wait().expect("a child of ours");
        assert!(ended.is_none(), "the backup was over before the measurement: {ended:?}");
        self.0.kill().expect("a child of ours can be killed");
        self.0.wait().expect("a killed child can be waited for");
        std::thread::sleep(SETTLE);
    }
}

/// Time for the node to begin a backup, or to clean up after one.
const SETTLE: Duration = Duration::from_millis(1500);

/// Measures GET and SET over TLS. The keys are loaded in plaintext.
fn tls(benchmark: &Path, redis: &Path) {
    let files = Scratch::new(Medium::Memory);
    Authority::new(files.path()).issue_local("server");
    let file = |name: &str| files.path().join(name).display().to_string();
    let (cert, key) = (file("server.pem"), file("server.key"));
    let ports = ports::claim(3);
    let [ours, theirs] = [ports, ports + 1].map(|port| port.to_string());
    let flags = |port: &str| {
        let files = [("tls-cert-file", cert.clone()), ("tls-key-file", key.clone())];
        [("tls-port", port.to_owned()), ("tls-auth-clients", "no".to_owned())]
            .into_iter()
            .chain(files)
    };
    let dir = Scratch::new(Medium::Memory);
    let plain = (ports + 2).to_string();
    let options = NodeOptions::new(dir.path()).set("memory", "2gb").set("port", &plain);
    let options = flags(&ours).fold(options, |options, (name, value)| options.set(name, &value));
    let mut cairn = Server::cairn(dir, &options);
    cairn.tls_port = ports;

    let dir = Scratch::new(Medium::Memory);
    let named = flags(&theirs).flat_map(|(name, value)| [format!("--{name}"), value]);
    let named: Vec<String> = named.collect();
    let mut args = vec!["--save", "", "--appendonly", "no"];
    args.extend(named.iter().map(String::as_str));
    // Redis requires a CA even without client authentication.
    let ca = file("ca.pem");
    args.extend(["--tls-ca-cert-file", &ca]);
    let mut redis = Server::peer("redis", redis, dir, &args);
    redis.tls_port = ports + 1;
    let servers = [cairn, redis];
    for server in &servers {
        load(server.address, KEYS, 0, load::key).expect("the server takes the keys");
    }
    println!("\nunder TLS, {}\n", heading(Durability::Memory));
    let mut table = Comparison::default();
    for command in ["get", "set"] {
        for (pipeline, requests, _) in PIPELINES {
            let what = vec!["-t".into(), command.into()];
            let run = Run { what, key_space: KEYS, pipeline, requests };
            table.add(&run.name(), &servers, |server| run.on(benchmark, server));
        }
    }
    table.print();
}

/// The memory limit in the cache benchmark, and a key count that exceeds it.
const CACHE: &str = "128mb";
const CACHE_KEYS: u64 = 1_500_000;

fn cache(benchmark: &Path, redis: &Path, valkey: Option<&Path>) {
    let servers = servers(Durability::Memory, redis, valkey, Some(CACHE));
    for server in &servers {
        load(server.address, CACHE_KEYS, 0, load::key).expect("the server takes the keys");
    }
    println!("\nallkeys-lru, {CACHE}, all of it in use; {}\n", heading(Durability::Memory));
    let mut table = Comparison::default();
    for (pipeline, requests, _) in PIPELINES {
        let what = vec!["-t".into(), "set".into()];
        let run = Run { what, key_space: 1_000_000_000, pipeline, requests: requests / 2 };
        table.add(&run.name(), &servers, |server| run.on(benchmark, server));
    }
    table.print();
}

/// Starts all servers. `cache` sets a memory limit with LRU eviction.
fn servers(
    safety: Durability,
    redis: &Path,
    valkey: Option<&Path>,
    cache: Option<&str>,
) -> Vec<Server> {
    let mut servers = vec![cairn(safety, cache), peer("redis", redis, safety, cache)];
    servers.extend(valkey.map(|program| peer("valkey", program, safety, cache)));
    servers
}

/// Sizes of the preloaded collections.
const SIZES: [u64; 2] = [100, 100_000];

/// Number of geo members, in a square of ten degrees.
const PLACES: u64 = 100_000;

/// Fills a collection of each type and size, and a geo index.
fn prepare(address: SocketAddr) -> std::io::Result<()> {
    let coordinate = |number: u64| format!("{:.4}", (number % 100_000) as f64 / 10_000.0);
    let place = |number: u64| {
        let (longitude, latitude) = (coordinate(number * 7919), coordinate(number * 104_729));
        ["GEOADD", "places", &longitude, &latitude, &number.to_string()].map(Vec::from).to_vec()
    };
    send_pipelined(address, (0..PLACES).map(place))?;
    for collection in Collection::ALL {
        for size in SIZES {
            collection.fill(address, &format!("{}:{size}", collection.name()), size)?;
        }
    }
    Ok(())
}

/// Returns redis-benchmark's default suite, except streams. LRANGE is run as a custom command,
/// because the built-in LRANGE test first fills its list, and that time would be measured too.
fn default_runs() -> Vec<Run> {
    const TESTS: [&str; 15] = [
        "ping_inline",
        "ping_mbulk",
        "set",
        "get",
        "incr",
        "lpush",
        "rpush",
        "lpop",
        "rpop",
        "sadd",
        "hset",
        "spop",
        "zadd",
        "zpopmin",
        "mset",
    ];
    let named = |test: &&'static str, pipeline, requests| {
        let requests = if *test == "mset" { requests / 5 } else { requests };
        Run { what: vec!["-t".into(), (*test).into()], key_space: 100_000, pipeline, requests }
    };
    let mut runs = Vec::new();
    for (pipeline, requests) in [(1, 100_000), (16, 800_000)] {
        runs.extend(TESTS.iter().map(|test| named(test, pipeline, requests)));
        for count in [100, 300, 500, 600] {
            let what = format!("LRANGE list:100000 0 {}", count - 1);
            runs.push(Run::command(&what, 1, pipeline, requests / 10));
        }
    }
    runs
}

fn family_runs() -> Vec<Run> {
    let mut runs = Vec::new();
    for (pipeline, requests) in [(1, 100_000), (16, 800_000)] {
        for (what, share) in [
            ("XADD events MAXLEN ~ 100000 * field __rand_int__", 1),
            ("XRANGE events - + COUNT 10", 2),
            ("SETBIT bits:__rand_int__ 800 1", 1),
            ("BITCOUNT bits:__rand_int__", 1),
            ("PFADD visitors __rand_int__", 1),
            ("GEOSEARCH places FROMLONLAT 5 5 BYRADIUS 5 km ASC COUNT 10", 10),
        ] {
            runs.push(Run::command(what, 10_000_000, pipeline, requests / share));
        }
    }
    runs
}

fn collection_runs() -> Vec<Run> {
    let mut runs = Vec::new();
    for size in SIZES {
        // Scale the request count so that all runs return about as many elements.
        let whole = 5_000_000 / size;
        for pipeline in [1, 16] {
            for what in ["HGETALL hash", "SMEMBERS set"] {
                runs.push(Run::command(&format!("{what}:{size}"), size, pipeline, whole));
            }
            runs.push(Run::command(&format!("LRANGE list:{size} 0 99"), size, pipeline, 50_000));
            let window = format!("ZRANGEBYSCORE zset:{size} {} {}", size / 2, size / 2 + 99);
            runs.push(Run::command(&window, size, pipeline, 50_000));
            for what in [
                "ZADD zset:SIZE __rand_int__ element:__rand_int__",
                "HSET hash:SIZE element:__rand_int__ __rand_int__",
                "HGET hash:SIZE element:__rand_int__",
                "SADD set:SIZE element:__rand_int__",
                "ZSCORE zset:SIZE element:__rand_int__",
                "ZRANK zset:SIZE element:__rand_int__",
            ] {
                let what = what.replace("SIZE", &size.to_string());
                runs.push(Run::command(&what, size, pipeline, 100_000 * pipeline.min(4)));
            }
        }
    }
    runs
}

fn measure(safety: Durability, benchmark: &Path, redis: &Path, valkey: Option<&Path>) {
    let servers = servers(safety, redis, valkey, None);
    for server in &servers {
        load(server.address, KEYS, 0, load::key).expect("the server takes the keys");
    }
    println!("\n{}\n", heading(safety));
    let mut table = Comparison::default();
    for command in ["get", "set"] {
        for (pipeline, on_memory, on_file) in PIPELINES {
            let requests = if safety == Durability::Always { on_file } else { on_memory };
            let what = vec!["-t".into(), command.into()];
            let run = Run { what, key_space: KEYS, pipeline, requests };
            table.add(&run.name(), &servers, |server| run.on(benchmark, server));
        }
    }
    table.print();
}

fn heading(safety: Durability) -> &'static str {
    match safety {
        Durability::Memory => {
            "cairn on /dev/shm with its log; redis and valkey without persistence:"
        }
        Durability::EverySecond => {
            "on a file, synced each second (valkey and redis: appendfsync everysec):"
        }
        Durability::Always => {
            "on a file, synced before the answer (valkey and redis: appendfsync always):"
        }
    }
}

fn cairn(safety: Durability, cache: Option<&str>) -> Server {
    let dir = Scratch::new(safety.medium());
    let durability = if safety == Durability::EverySecond { "everysec" } else { "always" };
    let options = NodeOptions::new(dir.path()).set("durability", durability);
    let options = match cache {
        Some(memory) => options.set("memory", memory).set("maxmemory-policy", "allkeys-lru"),
        None => options.set("memory", "2gb"),
    };
    Server::cairn(dir, &options)
}

fn peer(name: &'static str, program: &Path, safety: Durability, cache: Option<&str>) -> Server {
    let dir = Scratch::new(safety.medium());
    let mut args = vec!["--save", "", "--appendonly"];
    args.extend(match safety {
        Durability::Memory => &["no"][..],
        Durability::EverySecond => &["yes", "--appendfsync", "everysec"],
        Durability::Always => &["yes", "--appendfsync", "always"],
    });
    if let Some(memory) = cache {
        args.extend(["--maxmemory", memory, "--maxmemory-policy", "allkeys-lru"]);
    }
    Server::peer(name, program, dir, &args)
}

/// One measurement to be repeated on each server.
struct Run {
    /// `-t` and a redis-benchmark test name, or a command.
    what: Vec<String>,
    /// Exclusive upper bound of the random key numbers.
    key_space: u64,
    pipeline: u64,
    requests: u64,
}

impl Run {
    fn command(text: &str, key_space: u64, pipeline: u64, requests: u64) -> Run {
        let what = text.split(' ').map(str::to_owned).collect();
        Run { what, key_space, pipeline, requests: requests.max(50) }
    }

    fn name(&self) -> String {
        let words = self.what.iter().filter(|word| *word != "-t").map(String::as_str);
        let text = words.collect::<Vec<_>>().join(" ").replace("__rand_int__", "*");
        let text = if self.what[0] == "-t" { text.to_uppercase() } else { text };
        format!("{text} P{}", self.pipeline)
    }

    fn on(&self, benchmark: &Path, server: &Server) -> Sample {
        let requests = (self.requests * percent() / 100).max(self.pipeline);
        let (port, tls): (u16, &[&str]) = match server.tls_port {
            0 => (server.address.port(), &[]),
            port => (port, &["--tls", "--insecure"]),
        };
        let mut command = Command::new(benchmark);
        command
            .args(["-h", "127.0.0.1", "-p", &port.to_string()])
            .args(tls)
            .args(["-c", "50", "-d", "100", "--csv"])
            .args(["-r", &self.key_space.to_string(), "-n", &requests.to_string()])
            .args(["-P", &self.pipeline.to_string()])
            .args(&self.what);
        let (output, sample) = Sample::of(server, requests, || command.output());
        let output = output.expect("redis-benchmark can be run");
        // Exclude redis-benchmark's startup time.
        Sample { per_second: throughput(&String::from_utf8_lossy(&output.stdout)), ..sample }
    }
}

fn percent() -> u64 {
    setting("CAIRN_BENCH_REQUESTS").unwrap_or(100)
}

/// Parses the throughput from the second column of the last CSV line. The names in the first column
/// contain no commas.
fn throughput(csv: &str) -> f64 {
    let number = csv
        .lines()
        .rfind(|line| line.starts_with('"'))
        .and_then(|line| line.split("\",\"").nth(1)?.trim_matches('"').parse().ok());
    number.unwrap_or_else(|| panic!("redis-benchmark printed: {csv}"))
}
