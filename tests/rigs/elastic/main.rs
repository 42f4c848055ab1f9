//! Grows and shrinks a full cluster while clients write.
//!
//! `cargo bench -p cairn-tests --bench elastic -- [OPTION VALUE ...]`; see [`options::USAGE`].
//!
//! Each step changes the number of nodes, waits for the rebalancing, checks every key and fills the
//! cluster again. The run fails if a key is lost, a client gets an error other than OOM under
//! `noeviction`, a shrink that does not fit is accepted, or rebalancing times out.

mod clients;
mod dataset;
mod nodes;
mod options;
mod ram;
mod redis;

use std::time::{Duration, Instant};

use cairn_tests::bench::{Table, conditions};
use cairn_tests::fault_injection::faults::distribution;
use cairn_tests::scratch::Medium;

use clients::Writers;
use dataset::{Keys, VALUE_BYTES};
use nodes::Nodes;
use options::Options;

/// Before a shrink, data is deleted until it fills this share of the remaining nodes.
const SHRUNK_SHARE: f64 = 0.6;
const COLUMNS: [&str; 13] = [
    "nodes",
    "shards",
    "usable",
    "keys lost",
    "evicted, MiB",
    "new, MiB",
    "OOM",
    "other errors",
    "p99, ms",
    "max, ms",
    "rebalance, s",
    "Redis, s",
    "shrink when full",
];

struct Run<'o> {
    options: &'o Options,
    nodes: Nodes<'o>,
    keys: Keys,
    failures: Vec<String>,
}

fn main() {
    let options = &Options::parse().unwrap_or_else(|why| {
        eprintln!("{why}\n\n{}", options::USAGE);
        std::process::exit(2)
    });
    println!("{}\n{options:?}\n", conditions(Medium::Memory));
    let nodes = Nodes::start(options);
    let keys = Keys::create(options, nodes.address());
    let mut run = Run { options, nodes, keys, failures: Vec::new() };
    let mut table = Table::new(&COLUMNS);
    let mut ram = Table::new(&["nodes", "each node's peak RAM / --memory, MiB"]);
    for step in 0..options.steps.len() {
        let row = if step == 0 { run.refill() } else { run.resize(step) };
        let Ok(mut row) = row.map_err(|why| run.failures.push(why)) else { break };
        row.resize(COLUMNS.len(), "-".to_owned());
        let peaks = run.nodes.ram.take_peaks().into_iter();
        let peaks =
            peaks.map(|(at, bytes)| format!("{}/{}", bytes >> 20, options.memory_mib_of(at)));
        let peaks = peaks.collect::<Vec<_>>().join(" ");
        eprintln!("{}  RAM {peaks}", row.join("  "));
        ram.row(vec![row[0].clone(), peaks]);
        table.row(row);
    }
    table.print();
    println!();
    ram.print();
    // Stop the nodes first, since exiting runs no destructors.
    drop(run.nodes);
    run.failures.iter().for_each(|failure| eprintln!("FAILED: {failure}"));
    std::process::exit(i32::from(!run.failures.is_empty()));
}

impl Run<'_> {
    /// Fills the cluster. Returns the cells for nodes, shards and the usable share of the limits.
    fn refill(&mut self) -> Result<Vec<String>, String> {
        self.keys.fill(|| self.nodes.evicted_keys())?;
        // Let the coordinator react, and the nodes report their sizes.
        self.nodes.await_rebalance()?;
        let count = self.nodes.count();
        let usable = self.nodes.used_bytes() as f64 / self.options.capacity_bytes(count) as f64;
        Ok(vec![count.to_string(), self.nodes.shards().to_string(), format!("{usable:.2}")])
    }

    /// Runs a step and returns its row.
    fn resize(&mut self, step: usize) -> Result<Vec<String>, String> {
        let (from, to) = (self.nodes.count(), self.options.steps[step]);
        let shrink = if to < from { self.prepare_shrink(to)? } else { "-" };
        let lost_before = self.keys.count_lost(|| self.nodes.evicted_keys());
        let (key_count, evicted_before) = (self.keys.count(), self.nodes.evicted_keys());
        let writers = Writers::start(self.options, &self.nodes.addresses());
        let start = Instant::now();
        let end = self.nodes.resize(to, self.options.shards_at(step));
        let written = writers.stop();
        let took = end? - start;
        let new_keys = written.keys.len() as u64;
        self.keys.extend(written.keys);
        let evicted = self.nodes.evicted_keys() - evicted_before;
        let lost = lost_before + self.keys.count_lost(|| self.nodes.evicted_keys());
        let mut fail = |what: String| self.failures.push(format!("{from} to {to} nodes: {what}"));
        if lost > 0 {
            fail(format!("{lost} keys were lost"));
        }
        let (mut oom, mut others) = (0, 0);
        for (error, count) in written.errors {
            *(if error.starts_with("OOM") { &mut oom } else { &mut others }) += count;
            if self.options.evicts() || !error.starts_with("OOM") {
                fail(format!("{count} times {error}"));
            }
        }
        let redis = self.options.redis.as_ref().map(|it| redis::migrate(it, key_count, from, to));
        let [_, p99, max] = distribution(&written.waits).unwrap_or_default();
        let seconds = |took: Duration| format!("{:.1}", took.as_secs_f64());
        let mib = |keys: u64| format!("{:.2}", (keys * VALUE_BYTES) as f64 / f64::from(1 << 20));
        let mut row = self.refill()?;
        row.extend([
            lost.to_string(),
            mib(evicted),
            mib(new_keys),
            oom.to_string(),
            others.to_string(),
        ]);
        row.extend([p99, max].map(|wait| format!("{:.1}", wait.as_secs_f64() * 1e3)));
        row.extend([seconds(took), redis.map_or("-".to_owned(), seconds), shrink.to_owned()]);
        Ok(row)
    }

    /// Tries to shrink the full cluster, then deletes enough data. Returns the attempt's outcome.
    fn prepare_shrink(&mut self, to: usize) -> Result<&'static str, String> {
        let (used_bytes, capacity_bytes) =
            (self.nodes.used_bytes(), self.options.capacity_bytes(to));
        // A full node may exceed its limit by a small margin.
        let outcome = if used_bytes <= capacity_bytes + capacity_bytes / 10 {
            "not tried: fits"
        } else if self.nodes.refuses_shrink(to) {
            "refused"
        } else {
            self.failures
                .push(format!("{to} nodes with {capacity_bytes} bytes accepted {used_bytes}"));
            "ACCEPTED"
        };
        self.keys.keep_share(SHRUNK_SHARE * capacity_bytes as f64 / used_bytes as f64);
        self.nodes.await_rebalance().map(|_| outcome)
    }
}
