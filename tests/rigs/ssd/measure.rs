//! Drives a workload over unpipelined connections, and prints its row of the table.

use std::io::{ErrorKind, Result};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cairn_load::Latencies;
use cairn_tests::resp::Reply;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use crate::options::{MB, Options};
use crate::replies::{Request, TIMEOUT, bulk, is_refusal};
use crate::servers::{Elections, Node, Usage};
use crate::{data, fail, is_interrupted};

const BYSTANDER_KEY: &str = "bystander";
const BYSTANDER_PAUSE: Duration = Duration::from_millis(5);
/// A sleep that ends this late is worth a note.
const STALL_MS: f64 = 5.0;
/// Longer than the interval of `everysec` and of checkpoints on an idle node.
const QUIET_TIME: Duration = Duration::from_millis(1500);
const QUIET_BYTES: u64 = MB / 2;

pub const HEADER: &str = "\
| row | clients | ops/s | p50 / p99 ms | KB read | KB written | major faults | CPU µs \
| bystander p50 / p99 / max ms | notes |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|---|";

pub trait Workload {
    /// What [`Workload::check`] needs to know about a request.
    type Sent;

    /// Returns the next request, or `None` if there are no more.
    fn next(&mut self) -> Option<(Request, Self::Sent)>;

    /// Verifies a reply, which is `None` if the server refused the request. Returns whether the
    /// key existed.
    fn check(&mut self, sent: Self::Sent, reply: Option<Reply>) -> Result<bool>;
}

#[derive(Default)]
pub struct Outcome {
    /// Of hits only, because a miss needs no read from the disk.
    latencies: Latencies,
    misses: u64,
    refusals: usize,
    elapsed: Duration,
}

impl Outcome {
    pub fn ops_per_second(&self) -> f64 {
        self.latencies.count() as f64 / self.elapsed.as_secs_f64()
    }

    pub fn median_ms(&self) -> f64 {
        percentile_ms(&self.latencies, 50.0)
    }
}

fn percentile_ms(latencies: &Latencies, percent: f64) -> f64 {
    latencies.percentile(percent).as_secs_f64() * 1e3
}

pub fn percentiles(latencies: &Latencies, percents: &[f64]) -> String {
    let times = percents.iter().map(|&percent| format!("{:.2}", percentile_ms(latencies, percent)));
    times.collect::<Vec<_>>().join(" / ")
}

pub struct Bench<'a> {
    pub options: &'a Options,
    pub nodes: &'a [Node],
    pub is_cache: bool,
    /// The bytes that the first node had written when it last settled.
    pub settled_bytes: AtomicU64,
}

impl Bench<'_> {
    /// Keeps one request in flight on each connection. One thread serves them all, to leave the
    /// CPU to the servers.
    pub fn drive(
        &self,
        workload: &mut impl Workload,
        clients: usize,
        time: Duration,
    ) -> Result<Outcome> {
        let targets = if self.options.uses_all_nodes { self.nodes } else { &self.nodes[..1] };
        let connections = targets.iter().cycle().take(clients).map(Node::connect);
        let mut connections = connections.collect::<Result<Vec<_>>>()?;
        let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(clients));
        for (at, connection) in connections.iter().enumerate() {
            let fd = connection.stream().as_raw_fd();
            poll.registry().register(&mut SourceFd(&fd), Token(at), Interest::READABLE)?;
        }
        let mut in_flight: Vec<Option<(_, Instant)>> = (0..clients).map(|_| None).collect();
        let (mut outcome, start) = (Outcome::default(), Instant::now());
        let mut ready: Vec<usize> = (0..clients).collect();
        while !is_interrupted() {
            for &at in &ready {
                if let Some((sent, sent_at)) = in_flight[at].take() {
                    let reply = connections[at].receive()?;
                    let latency = sent_at.elapsed();
                    let is_refused = is_refusal(&reply, self.is_cache);
                    match workload.check(sent, (!is_refused).then_some(reply))? {
                        _ if is_refused => outcome.refusals += 1,
                        true => outcome.latencies.record(latency),
                        false if self.is_cache => outcome.misses += 1,
                        false => return fail("a key or list element is missing"),
                    }
                } else if !events.is_empty() {
                    return fail(format!(
                        "a reply without a request: {:?}",
                        connections[at].receive()
                    ));
                }
                if start.elapsed() < time
                    && let Some((request, sent)) = workload.next()
                {
                    in_flight[at] = Some((sent, Instant::now()));
                    connections[at].send_raw(&request)?;
                }
            }
            if in_flight.iter().all(Option::is_none) {
                outcome.elapsed = start.elapsed();
                return Ok(outcome);
            }
            match poll.poll(&mut events, Some(TIMEOUT)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(()) if events.is_empty() => return Err(ErrorKind::TimedOut.into()),
                other => other?,
            }
            ready = events.iter().map(|event| event.token().0).collect();
        }
        fail("interrupted")
    }

    fn usage(&self) -> Result<Vec<Usage>> {
        self.nodes.iter().map(Node::usage).collect()
    }

    /// Waits for the checkpoints, replication and compaction that earlier commands caused.
    /// Returns false if the disk is still busy at the time limit.
    pub fn settle(&self) -> Result<bool> {
        const SAMPLES: u32 = 6;
        let written_bytes = || self.nodes[0].usage().map(|usage| usage.written_bytes);
        let new_bytes = written_bytes()? - self.settled_bytes.load(Ordering::Relaxed);
        if self.options.kvrocks.is_some() && new_bytes > QUIET_BYTES {
            // Otherwise the next row would pay for this one's write buffer. After reads, a flush
            // would only add a tiny file, which can trigger a compaction.
            let reply = self.nodes[0].call(&[b"FLUSHMEMTABLE"])?;
            if reply.is_error() {
                return fail(format!("FLUSHMEMTABLE: {reply:?}"));
            }
        }
        let (start, mut totals) = (Instant::now(), Vec::new());
        while start.elapsed() < self.options.settle_limit {
            let total: u64 = self.usage()?.iter().map(|u| u.read_bytes + u.written_bytes).sum();
            let earlier = totals.iter().nth_back(SAMPLES as usize - 1);
            if earlier.is_some_and(|earlier| total - earlier < QUIET_BYTES) {
                self.settled_bytes.store(written_bytes()?, Ordering::Relaxed);
                return Ok(true);
            }
            totals.push(total);
            thread::sleep(QUIET_TIME / SAMPLES);
        }
        Ok(false)
    }

    /// Returns the latencies of a hot key, and by how much the pauses between its reads overran.
    fn bystander(&self, value: &Reply, is_done: &AtomicBool) -> Result<[Latencies; 2]> {
        let mut connection = self.nodes[0].connect()?;
        let (mut latencies, mut overruns) = (Latencies::default(), Latencies::default());
        while !is_done.load(Ordering::Relaxed) {
            let start = Instant::now();
            let reply = connection.call(&["GET", BYSTANDER_KEY])?;
            latencies.record(start.elapsed());
            let is_evicted = self.is_cache && reply.is_null();
            if reply != *value && !is_evicted && !is_refusal(&reply, self.is_cache) {
                return fail(format!("the bystander read {reply:?}"));
            }
            let start = Instant::now();
            thread::sleep(BYSTANDER_PAUSE);
            overruns.record(start.elapsed() - BYSTANDER_PAUSE);
        }
        Ok([latencies, overruns])
    }

    /// Measures and prints one row. The nodes must have settled, and have again afterwards.
    pub fn row(
        &self,
        name: &str,
        workload: &mut impl Workload,
        clients: usize,
        note: impl FnOnce(&Outcome) -> Option<String>,
    ) -> Result<Outcome> {
        let value = data::value(BYSTANDER_KEY, 0, 100);
        self.nodes[0].write_key(BYSTANDER_KEY, &value)?;
        let (value, is_done) = (bulk(value), AtomicBool::new(false));
        let mut elections = Elections::follow(self.nodes)?;
        let before = self.usage()?;
        let (outcome, bystander) = thread::scope(|scope| {
            let bystander = scope.spawn(|| self.bystander(&value, &is_done));
            let outcome = self.drive(workload, clients, self.options.row_time);
            is_done.store(true, Ordering::Relaxed);
            (outcome, bystander.join().expect("no panic"))
        });
        let (outcome, [bystander, overruns]) = (outcome?, bystander?);
        let has_settled = self.settle()?;
        let after = self.usage()?;

        let hits = outcome.latencies.count();
        let per_command = |field: fn(&Usage) -> u64, unit: f64, decimals: usize| {
            let costs = before.iter().zip(&after).map(|(before, after)| {
                format!("{:.decimals$}", (field(after) - field(before)) as f64 / unit / hits as f64)
            });
            costs.collect::<Vec<_>>().join(" / ")
        };
        let mut notes = Vec::from_iter(note(&outcome));
        if outcome.elapsed < self.options.row_time {
            notes.push(format!("{hits} values in {:.1} s", outcome.elapsed.as_secs_f64()));
        }
        if outcome.misses > 0 {
            let percent = 100.0 * outcome.misses as f64 / (hits + outcome.misses) as f64;
            notes.push(format!("{percent:.1} % misses"));
        }
        for (count, what) in [(outcome.refusals, "refused"), (elections.poll().len(), "elections")]
        {
            notes.extend((count > 0).then(|| format!("**{count} {what}**")));
        }
        let stall_ms = percentile_ms(&overruns, 99.0);
        notes
            .extend((stall_ms > STALL_MS).then(|| format!("machine stalls: p99 {stall_ms:.0} ms")));
        notes.extend((!has_settled).then(|| "**not settled**".into()));
        println!(
            "| {name} | {clients} | {:.0} | {} | {} | {} | {} | {} | {} | {} |",
            outcome.ops_per_second(),
            percentiles(&outcome.latencies, &[50.0, 99.0]),
            per_command(|usage| usage.read_bytes, 1e3, 1),
            per_command(|usage| usage.written_bytes, 1e3, 1),
            per_command(|usage| usage.major_faults, 1.0, 2),
            per_command(|usage| usage.cpu_us, 1.0, 0),
            percentiles(&bystander, &[50.0, 99.0, 100.0]),
            notes.join("; ")
        );
        Ok(outcome)
    }
}
