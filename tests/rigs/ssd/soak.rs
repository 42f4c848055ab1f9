//! A rate-limited mix of commands on three nodes, with kills, checked against a model.

use std::collections::BTreeMap;
use std::io::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use cairn_load::Latencies;
use cairn_tests::resp::Conn;
use parking_lot::{Mutex, MutexGuard};

use crate::measure::percentiles;
use crate::model::{INITIAL_ITEMS, KEYS_PER_LARGE, Key, Model, Op};
use crate::options::{MB, Options};
use crate::replies::{NIL, TIMEOUT, array, bulk, is_refusal};
use crate::servers::{self, Elections, Node};
use crate::{data, fail, is_interrupted};

/// Each worker has its own keys, so each key's history is sequential.
const WORKERS: u64 = 6;
const KEYS_PER_JOB: u64 = 100;
/// Every so many keys one is hot. Coprime with the period of the kinds, so all kinds are.
const HOT_KEY_STRIDE: u64 = 21;
const COMMANDS_PER_CONNECTION: u32 = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
const PRINTED_VIOLATIONS: u64 = 20;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().expect("a clock after 1970").as_millis() as u64
}

#[derive(Default)]
struct Stats {
    latencies: Latencies,
    reads: u64,
    empty_reads: u64,
    failures: u64,
    failures_without_fault: u64,
    elections: u64,
    elections_without_fault: u64,
    restarts: Latencies,
    peak_anonymous_bytes: u64,
    violations: u64,
    /// When the last fault ended; `None` during one. The cluster's start counts as a fault.
    healthy_since: Option<Instant>,
}

struct Soak<'a> {
    options: &'a Options,
    nodes: &'a [Node],
    keys_per_worker: u64,
    start: Instant,
    stats: Mutex<Stats>,
    is_aborted: AtomicBool,
}

impl Soak<'_> {
    fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock()
    }

    fn say(&self, text: &str) {
        println!("[{:5} s] {text}", self.start.elapsed().as_secs());
    }

    fn violation(&self, text: &str) {
        let mut stats = self.stats();
        stats.violations += 1;
        if stats.violations <= PRINTED_VIOLATIONS {
            self.say(&format!("VIOLATION: {text}"));
        }
    }

    fn is_stopping(&self) -> bool {
        is_interrupted() || self.is_aborted.load(Ordering::Relaxed)
    }

    /// Records the error of a step that the run cannot continue without.
    fn require(&self, result: Result<()>) {
        if let Err(error) = result
            && !self.is_stopping()
        {
            self.is_aborted.store(true, Ordering::Relaxed);
            self.violation(&error.to_string());
        }
    }

    /// Returns false if the run stops first.
    fn sleep_until(&self, time: Instant) -> bool {
        while !self.is_stopping() && Instant::now() < time {
            sleep(POLL_INTERVAL.min(time - Instant::now()));
        }
        !self.is_stopping()
    }

    fn is_after_fault(&self) -> bool {
        self.stats().healthy_since.is_none_or(|at| at.elapsed() < self.options.fault_window)
    }

    fn load(&self) -> Result<()> {
        let jobs = WORKERS * self.keys_per_worker / KEYS_PER_JOB;
        // Deep pipelines can stall an unoptimized build for long enough to cause elections.
        let loaders = if self.options.is_short { 1 } else { data::LOADERS };
        data::load(&self.nodes[0], self.options.is_full, loaders, jobs, |job| {
            let mut pipelines = vec![Vec::new(); INITIAL_ITEMS as usize];
            for offset in 0..KEYS_PER_JOB {
                let key = Key::new(job % WORKERS, job / WORKERS * KEYS_PER_JOB + offset);
                for (pipeline, op) in pipelines.iter_mut().zip(key.initial_ops()) {
                    pipeline.push(key.request(op));
                }
            }
            pipelines
        })
    }

    /// Kills a node, restarts it, and times its first right GET of a value written just before.
    fn kill_and_restart(&self, node: &Node, round: u32) -> Result<()> {
        let value = data::value("probe", round, 1000);
        node.write_key("probe", &value)?;
        let role = node.info("raft_role")?.concat();
        self.stats().healthy_since = None;
        let options = node.kill()?;
        self.sleep_until(Instant::now() + self.options.down_time);
        node.restart(&options)?;
        let get = || match node.call(&[b"GET", b"probe"])? {
            reply if is_refusal(&reply, false) => fail(format!("{reply:?}")),
            reply => Ok(reply),
        };
        let reply = servers::retry("GET after a restart", Duration::from_millis(2), get)?;
        let time = node.age()?;
        self.stats().healthy_since = Some(Instant::now());
        self.stats().restarts.record(time);
        let text = format!("{} ({role}) restarted in {} ms", node.address, time.as_millis());
        if reply != bulk(value) && !(self.options.is_full && reply == NIL) {
            self.violation(&format!("{text}, and returned {reply:?} for the probe key"));
        } else if time.as_millis() > self.options.restart_limit_ms && !self.options.is_short {
            self.violation(&text);
        } else {
            self.say(&text);
        }
        Ok(())
    }

    fn inject_faults(&self, end: Instant) -> Result<()> {
        let mut random = data::random(self.options.seed, WORKERS);
        let mut next = Instant::now();
        for round in 0.. {
            next += self.options.kill_every;
            if next + self.options.down_time >= end || !self.sleep_until(next) {
                break;
            }
            let node = &self.nodes[random.below(self.nodes.len() as u64) as usize];
            self.kill_and_restart(node, round)?;
        }
        Ok(())
    }

    /// Watches elections, memory and processes until `is_done`.
    fn monitor(&self, is_done: &AtomicBool) -> Result<()> {
        let mut elections = Elections::follow(self.nodes)?;
        let mut next_progress = self.start + PROGRESS_INTERVAL;
        while !is_done.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL);
            for line in elections.poll() {
                self.stats().elections += 1;
                if !self.is_after_fault() {
                    self.stats().elections_without_fault += 1;
                    // A slow machine can cause elections, and `--short` asserts no speed.
                    if !self.options.is_short {
                        self.violation(&format!("an election without a fault: {line}"));
                    }
                }
            }
            for node in self.nodes {
                if node.oom_kills()? > 0 {
                    return fail(format!("the server on {} was OOM-killed", node.address));
                }
                // The lock keeps a kill from starting between the two checks.
                let mut stats = self.stats();
                stats.peak_anonymous_bytes =
                    stats.peak_anonymous_bytes.max(node.anonymous_bytes()?);
                if stats.healthy_since.is_some() {
                    node.pid()?;
                }
            }
            if Instant::now() >= next_progress {
                next_progress += PROGRESS_INTERVAL;
                self.say(&self.progress());
            }
        }
        Ok(())
    }

    fn progress(&self) -> String {
        let stats = self.stats();
        format!(
            "{} replies verified, {} of {} reads empty; {} commands failed ({} without a fault); \
             {} restarts; {} elections ({} without a fault); peak anonymous memory {} MB; \
             {} violations",
            stats.latencies.count(),
            stats.empty_reads,
            stats.reads,
            stats.failures,
            stats.failures_without_fault,
            stats.restarts.count(),
            stats.elections,
            stats.elections_without_fault,
            stats.peak_anonymous_bytes / MB,
            stats.violations
        )
    }

    fn run_workers(&self) -> Result<()> {
        self.load()?;
        if self.is_stopping() {
            return Ok(());
        }
        self.say(&format!("loaded {} keys", WORKERS * self.keys_per_worker));
        let end = Instant::now() + self.options.soak_time;
        thread::scope(|scope| {
            for id in 0..WORKERS {
                scope.spawn(move || Worker::new(self, id).run(end));
            }
            self.require(self.inject_faults(end));
        });
        let Stats { reads, empty_reads, .. } = *self.stats();
        if reads == empty_reads {
            return fail("no read returned a value");
        }
        Ok(())
    }

    fn summarize(&self) -> Result<()> {
        let ending = if is_interrupted() { "interrupted" } else { "finished" };
        self.say(&format!("{ending}, seed {}: {}", self.options.seed, self.progress()));
        let stats = std::mem::take(&mut *self.stats());
        for (what, times) in [("command", &stats.latencies), ("restart", &stats.restarts)] {
            println!(
                "{what} time, p50 / p99 / max: {} ms",
                percentiles(times, &[50.0, 99.0, 100.0])
            );
        }
        let oom_kills = self.nodes.iter().map(Node::oom_kills).sum::<Result<u64>>()?;
        println!("OOM kills: {oom_kills}");
        servers::print_disk_info(self.nodes);
        match stats.violations.max(oom_kills) {
            0 if stats.latencies.count() == 0 => fail("no reply was verified"),
            0 => Ok(()),
            count => fail(format!("{count} violations with seed {}", self.options.seed)),
        }
    }
}

struct Worker<'a> {
    soak: &'a Soak<'a>,
    id: u64,
    /// By key index. Keys that are absent have not been used since loading.
    models: BTreeMap<u64, Model>,
    connection: Option<Conn>,
    node: usize,
    commands: u32,
}

impl<'a> Worker<'a> {
    fn new(soak: &'a Soak<'a>, id: u64) -> Worker<'a> {
        Worker {
            soak,
            id,
            models: BTreeMap::new(),
            connection: None,
            node: id as usize,
            commands: 0,
        }
    }

    /// Moves from node to node, so that values are read from other replicas than they were
    /// written through.
    fn connect(&mut self) -> Option<&mut Conn> {
        self.commands += 1;
        if self.connection.is_none() || self.commands.is_multiple_of(COMMANDS_PER_CONNECTION) {
            let nodes = self.soak.nodes;
            self.connection = nodes.iter().find_map(|_| {
                self.node = (self.node + 1) % nodes.len();
                nodes[self.node].connect().ok()
            });
        }
        self.connection.as_mut()
    }

    /// Runs and checks one command. Returns whether it got a definite reply.
    fn execute(&mut self, index: u64, key: &Key, op: Op) -> bool {
        let (soak, is_cache) = (self.soak, self.soak.options.is_full);
        let Some(connection) = self.connect() else { return false };
        let request = key.request(op);
        let (start, sent_ms) = (Instant::now(), now_ms());
        let reply = connection.send_raw(&request).and_then(|()| connection.receive());
        let latency = start.elapsed();
        let model = self.models.entry(index).or_insert_with(|| Model::loaded(key, is_cache));
        let reply = match reply {
            Ok(reply) if !is_refusal(&reply, is_cache) => reply,
            failure => {
                model.record_unknown(op, now_ms());
                self.connection = None;
                let is_after_fault = soak.is_after_fault();
                let mut stats = soak.stats();
                stats.failures += 1;
                stats.failures_without_fault += u64::from(!is_after_fault);
                if !is_after_fault && stats.failures_without_fault <= PRINTED_VIOLATIONS {
                    soak.say(&format!("{op:?} of {} failed: {failure:?}", key.name));
                }
                return false;
            }
        };
        if model.is_violated() {
            return true;
        }
        let is_empty = reply == NIL || reply == array(Vec::new());
        if let Err(mismatch) = model.record(key, op, reply, sent_ms, now_ms()) {
            soak.violation(&format!("{}: {mismatch}", soak.nodes[self.node].address));
        }
        let mut stats = soak.stats();
        stats.latencies.record(latency);
        stats.reads += u64::from(op == Op::Read);
        stats.empty_reads += u64::from(op == Op::Read && is_empty);
        true
    }

    fn run(&mut self, end: Instant) {
        let Soak { options, keys_per_worker: keys, .. } = *self.soak;
        let mut random = data::random(options.seed, self.id);
        let interval = Duration::from_secs(WORKERS) / options.ops_per_second;
        let mut next = Instant::now();
        let mut written = Vec::new();
        for version in INITIAL_ITEMS.. {
            // No burst after a stall: the rate is a limit.
            next = (next + interval).max(Instant::now());
            if next >= end || !self.soak.sleep_until(next) {
                break;
            }
            let stride = match random.below(1000) {
                0..2 => KEYS_PER_LARGE,
                2..600 => HOT_KEY_STRIDE,
                _ => 1,
            };
            let index = random.below(keys.div_ceil(stride)) * stride;
            let key = Key::new(self.id, index);
            let op = key.draw_op(&mut random, version, now_ms());
            self.execute(index, &key, op);
            written.extend((op != Op::Read).then_some(index));
        }
        self.read_back(written);
    }

    /// Reads written keys at full speed for a limited time. The latest come first, because they
    /// are the least likely to have been read since.
    fn read_back(&mut self, mut written: Vec<u64>) {
        let time = (self.soak.options.soak_time / 7).min(Duration::from_secs(60));
        let (end, mut seen) = (Instant::now() + time, std::collections::HashSet::new());
        let mut is_available = written.is_empty();
        while let Some(index) = written.pop() {
            if self.soak.is_stopping() {
                return;
            }
            if seen.insert(index) {
                is_available = self.execute(index, &Key::new(self.id, index), Op::Read);
            }
            if Instant::now() >= end && (is_available || Instant::now() >= end + TIMEOUT) {
                break;
            }
        }
        if !is_available {
            self.soak.violation("the cluster is unavailable at the end");
        }
    }
}

pub fn run(options: &Options) -> Result<()> {
    let (mut keys_per_worker, mut bytes) = (0, 0);
    while bytes * WORKERS < options.data_bytes || keys_per_worker % KEYS_PER_JOB != 0 {
        bytes += Key::new(0, keys_per_worker).initial_bytes();
        keys_per_worker += 1;
    }
    // A cache gets less than the data, so that it evicts from the start. The constant covers the
    // granularity of small pools.
    let memory_bytes = if options.is_full {
        options.data_bytes * 9 / 10
    } else {
        options.data_bytes * 2 + 64 * MB
    };
    println!(
        "soak with seed {}: {} MB in {} MB of RAM, {} shard(s), {}, {} ops/s for {} s",
        options.seed,
        options.data_bytes / MB,
        options.ram_bytes / MB,
        options.shards,
        if options.is_full { "full cache" } else { "free space" },
        options.ops_per_second,
        options.soak_time.as_secs()
    );
    servers::with_nodes(options, memory_bytes, |nodes| {
        let start = Instant::now();
        let stats = Mutex::new(Stats { healthy_since: Some(start), ..Stats::default() });
        let [is_aborted, is_done] = [false; 2].map(AtomicBool::new);
        let soak = Soak { options, nodes, keys_per_worker, start, stats, is_aborted };
        thread::scope(|scope| {
            scope.spawn(|| soak.require(soak.monitor(&is_done)));
            soak.require(soak.run_workers());
            is_done.store(true, Ordering::Relaxed);
        });
        soak.summarize()
    })
}
