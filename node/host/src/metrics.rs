//! Counters, each declared once. Each thread writes only its own [`ThreadMetrics`], which avoids cache line
//! contention; readers sum over all threads.
//!
//! Command latency is measured per run, not per command (two clock reads cost more than a small
//! GET): the server reads the clock when it acquires and releases the shard's lock, and divides the
//! time evenly among the run's commands. A run of one is exact.
//!
//! A command's call count is the sum of its latency buckets, so the histogram costs no more stores
//! than a plain counter.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// One thread's counters.
        #[derive(Debug, Default)]
        struct Counters { $($(#[doc = $doc])+ $name: AtomicU64,)+ }

        /// Identifies a counter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(non_camel_case_types)] // Named as INFO and /metrics print them.
        pub enum Counter { $($(#[doc = $doc])+ $name,)+ }

        impl Counter {
            /// Every counter.
            pub const ALL: &[Counter] = &[$(Counter::$name,)+];

            /// Returns the counter's name, which matches Redis's INFO field if there is one.
            pub fn name(self) -> &'static str {
                match self { $(Counter::$name => stringify!($name),)+ }
            }

            /// Returns the counter's description.
            pub fn doc(self) -> &'static str {
                match self { $(Counter::$name => concat!($($doc),+).trim_ascii(),)+ }
            }
        }

        impl Counters {
            #[inline(always)]
            fn cell(&self, counter: Counter) -> &AtomicU64 {
                match counter { $(Counter::$name => &self.$name,)+ }
            }
        }
    };
}

counters! {
    /// Connections accepted, excluding those rejected by the client limit.
    total_connections_received,
    /// Connections rejected because `maxclients` was reached.
    rejected_connections,
    /// Commands executed.
    total_commands_processed,
    /// Error replies sent.
    total_error_replies,
    /// Bytes read from clients.
    total_net_input_bytes,
    /// Bytes written to clients.
    total_net_output_bytes,
    /// Reads from client sockets.
    total_reads_processed,
    /// Writes to client sockets.
    total_writes_processed,
    /// Keys that a read found.
    keyspace_hits,
    /// Keys that a read did not find.
    keyspace_misses,
    /// Keys removed because their TTL expired.
    expired_keys,
    /// Hash fields removed because their TTL expired.
    expired_subkeys,
    /// Keys evicted to free memory.
    evicted_keys,
    /// Total idle time of evicted keys.
    evicted_keys_idle_ms,
    /// Connections closed because total client memory exceeded `maxmemory-clients`, or because they
    /// stalled while `buffer-memory` was used up.
    evicted_clients,
    /// Linearizable reads that this node served as a follower.
    follower_reads,
    /// Key lookups while the data was larger than memory.
    paged_lookups,
    /// Those among them that waited for the disk.
    disk_lookups,
    /// Bytes read from disk for them.
    disk_read_bytes,
    /// Batches of small writes that ran merged with those of other clients.
    merged_batches,
    /// Batches with an unknown outcome that were resolved by a retry.
    repeated_batches,
    /// Batches whose outcome stayed unknown; their clients were disconnected.
    lost_batches,
    /// Transactions and multi-key writes across slots that this node coordinated.
    cross_shard_transactions,
    /// Reads across slots that this node answered without locks.
    cross_shard_reads,
    /// Attempts at those that were repeated because of a conflict, a migration or a failover.
    cross_shard_retries,
    /// Scripts that this node ran or rerouted, because their first shard could not run them.
    cross_shard_scripts,
    /// Prepared parts that their shard's leader finished, because the coordinating node did not.
    recovered_transactions,
    /// Batches that waited for a key that a cross-shard transaction had locked.
    lock_waits,
    /// Total time that batches waited for locked keys.
    lock_wait_usec,
    /// Times that writers stalled for a checkpoint or compaction.
    room_waits,
    /// Total time that writers stalled for a checkpoint or compaction.
    room_wait_usec,
    /// Committed operations that were aborted because no replica could apply them.
    voided_operations,
    /// Clients closed for too much unparsed input.
    client_query_buffer_limit_disconnections,
    /// Clients closed for replies they did not read.
    client_output_buffer_limit_disconnections,
    /// Failed AUTH and HELLO AUTH attempts.
    acl_access_denied_auth,
    /// Commands denied by ACL command rules.
    acl_access_denied_cmd,
    /// Commands denied by ACL key rules.
    acl_access_denied_key,
    /// Messages and subscriptions denied by ACL channel rules.
    acl_access_denied_channel,
}

/// Number of buckets in a [`Histogram`]. Bucket i counts durations under 2^i nanoseconds.
pub const HISTOGRAM_BUCKETS: usize = 40;

/// A latency histogram with power-of-two buckets, a sum and a maximum.
#[derive(Debug)]
struct Histogram {
    buckets: [AtomicU64; HISTOGRAM_BUCKETS],
    nanos: AtomicU64,
    longest: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        let buckets = std::array::from_fn(|_| AtomicU64::new(0));
        Histogram { buckets, nanos: AtomicU64::new(0), longest: AtomicU64::new(0) }
    }
}

impl Histogram {
    fn record(&self, nanos: u64) {
        let bucket = (64 - nanos.leading_zeros() as usize).min(HISTOGRAM_BUCKETS - 1);
        bump(&self.buckets[bucket], 1);
        bump(&self.nanos, nanos);
        if nanos > self.longest.load(Ordering::Relaxed) {
            self.longest.store(nanos, Ordering::Relaxed);
        }
    }
}

/// Number of latency buckets per command. Kept small, since each is a separate time series.
pub const COMMAND_BUCKETS: usize = 13;

/// Returns the bucket for a latency: under 256 ns, under 1024 ns, and so on by factors of four. The
/// last is unbounded.
fn command_bucket(nanos: u64) -> usize {
    // Treat values below 128 as at least 128, so that 0 needs no special case.
    (((nanos | 128).ilog2() as usize - 6) / 2).min(COMMAND_BUCKETS - 1)
}

/// Returns a bucket's upper bound in nanoseconds; `None` for the last.
pub fn command_bucket_end(bucket: usize) -> Option<u64> {
    (bucket + 1 < COMMAND_BUCKETS).then(|| 256 << (2 * bucket))
}

/// Which lock was held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKind {
    /// The shard's read lock, held for a run of reads.
    Read,
    /// The shard's write lock, held to apply a slice of an entry.
    Write,
}

/// One command's counters, laid out so that recording a call under a millisecond touches a single
/// cache line.
#[derive(Debug, Default)]
#[repr(C, align(64))]
struct PerCommand {
    nanos: AtomicU64,
    calls: [AtomicU64; COMMAND_BUCKETS],
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// One thread's metrics. Only that thread may update them.
#[derive(Debug)]
pub struct ThreadMetrics {
    counters: Counters,
    command_count: usize,
    /// Most threads record no commands, so totals need not read theirs.
    commands: OnceLock<Box<[PerCommand]>>,
    read_holds: Histogram,
    write_holds: Histogram,
    waits: Histogram,
    disk_waits: Histogram,
}

/// Adds without a locked instruction, which is sound because each cell has a single writer.
fn bump(cell: &AtomicU64, by: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
}

impl ThreadMetrics {
    fn new(commands: usize) -> ThreadMetrics {
        ThreadMetrics {
            counters: Counters::default(),
            command_count: commands,
            commands: OnceLock::new(),
            read_holds: Histogram::default(),
            write_holds: Histogram::default(),
            waits: Histogram::default(),
            disk_waits: Histogram::default(),
        }
    }

    #[inline]
    fn command_at(&self, row: usize) -> Option<&PerCommand> {
        let all = || (0..self.command_count).map(|_| PerCommand::default()).collect();
        self.commands.get_or_init(all).get(row)
    }

    /// Adds `by` to a counter.
    pub fn count(&self, counter: Counter, by: u64) {
        bump(self.counters.cell(counter), by);
    }

    /// Records one call, lasting `nanos`, of the command at index `row` of the command table.
    pub fn command(&self, row: usize, nanos: u64) {
        if let Some(command) = self.command_at(row) {
            bump(&command.calls[command_bucket(nanos)], 1);
            bump(&command.nanos, nanos);
        }
    }

    /// Counts a call rejected before execution (arguments, permission, wrong shard, out of space).
    pub fn command_rejected(&self, row: usize) {
        if let Some(command) = self.command_at(row) {
            bump(&command.rejected, 1);
        }
    }

    /// Counts a call that ran and returned an error.
    pub fn command_failed(&self, row: usize) {
        if let Some(command) = self.command_at(row) {
            bump(&command.failed, 1);
        }
    }

    /// Records how long the shard's lock was held.
    pub fn record_lock_hold(&self, which: LockKind, nanos: u64) {
        match which {
            LockKind::Read => self.read_holds.record(nanos),
            LockKind::Write => self.write_holds.record(nanos),
        }
    }

    /// Records how long a client's batch waited to be logged, replicated and applied.
    pub fn record_wait(&self, nanos: u64) {
        self.waits.record(nanos);
    }

    /// Records how long commands waited for their data to be read from disk.
    pub fn record_disk_wait(&self, nanos: u64) {
        self.disk_waits.record(nanos);
    }
}

/// Totals of one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandTotals {
    /// Calls that ran.
    pub calls: u64,
    /// Total execution time in nanoseconds.
    pub nanos: u64,
    /// Calls rejected before execution.
    pub rejected: u64,
    /// Calls that ran and failed.
    pub failed: u64,
    /// Latency histogram of executed calls; see [`command_bucket_end`].
    pub buckets: [u64; COMMAND_BUCKETS],
}

impl CommandTotals {
    /// Returns the `share` quantile in microseconds, interpolated linearly within its bucket; 0
    /// without calls.
    pub fn quantile_us(&self, share: f64) -> f64 {
        let mut left = self.calls as f64 * share;
        for (bucket, count) in self.buckets.iter().enumerate().filter(|(_, count)| **count > 0) {
            let to = (256u64 << (2 * bucket)) as f64;
            let from = if bucket == 0 { 0.0 } else { to / 4.0 };
            if left <= *count as f64 {
                return (from + (to - from) * left / *count as f64) / 1000.0;
            }
            left -= *count as f64;
        }
        0.0
    }
}

/// Metrics summed over all threads.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    counters: Vec<u64>,
    /// Per-command totals, indexed like the command table.
    pub commands: Vec<CommandTotals>,
    /// Histogram of read lock hold times, in power-of-two nanosecond buckets.
    pub read_holds: Vec<u64>,
    /// Histogram of write lock hold times, with the same buckets.
    pub write_holds: Vec<u64>,
    /// Maximum read lock hold time, in nanoseconds.
    pub read_hold_max: u64,
    /// Maximum write lock hold time, in nanoseconds.
    pub write_hold_max: u64,
    /// Nanoseconds for which the read and the write lock were held.
    pub hold_nanos: [u64; 2],
    /// Histogram of the time that batches waited for their shard, with the same buckets.
    pub waits: Vec<u64>,
    /// Sum of those waits, in nanoseconds.
    pub wait_nanos: u64,
    /// Histogram of the time that commands waited for the disk, with the same buckets.
    pub disk_waits: Vec<u64>,
    /// Sum of those waits, in nanoseconds.
    pub disk_wait_nanos: u64,
    /// Number of error replies per error code.
    pub errors: BTreeMap<String, u64>,
}

impl Totals {
    /// The value of one counter.
    pub fn get(&self, counter: Counter) -> u64 {
        self.counters.get(counter as usize).copied().unwrap_or(0)
    }

    /// Returns the share of the lookups in data larger than memory that waited for the disk.
    pub fn disk_lookup_ratio(&self) -> f64 {
        let from_disk = self.get(Counter::disk_lookups);
        from_disk as f64 / self.get(Counter::paged_lookups).max(from_disk).max(1) as f64
    }

    /// Returns an upper bound on a quantile of those waits, in microseconds.
    pub fn disk_wait_usec(&self, permille: u64) -> u64 {
        Totals::hold_quantile(&self.disk_waits, permille) / 1000
    }

    /// Returns an upper bound, in nanoseconds, on the `permille` quantile of a hold time histogram,
    /// or 0 if it is empty.
    pub fn hold_quantile(holds: &[u64], permille: u64) -> u64 {
        let total: u64 = holds.iter().sum();
        let wanted = (total * permille).div_ceil(1000);
        let mut seen = 0;
        for (bucket, count) in holds.iter().enumerate() {
            seen += count;
            if total > 0 && seen >= wanted {
                return 1 << bucket;
            }
        }
        0
    }
}

/// A subset of the totals since startup that is cheap enough to poll often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActivityTotals {
    /// Commands executed.
    pub commands: u64,
    /// Latency histogram of inline read runs, in power-of-two nanosecond buckets.
    pub reads: [u64; HISTOGRAM_BUCKETS],
    /// Histogram of the time that batches waited for their shard, with the same buckets.
    pub waits: [u64; HISTOGRAM_BUCKETS],
}

impl Default for ActivityTotals {
    fn default() -> ActivityTotals {
        ActivityTotals { commands: 0, reads: [0; HISTOGRAM_BUCKETS], waits: [0; HISTOGRAM_BUCKETS] }
    }
}

/// Maximum number of distinct error codes tracked. Clients can invent codes, so Redis has the same
/// limit.
const MAX_ERROR_CODES: usize = 128;

/// Number of samples averaged for `instantaneous_ops_per_sec`. They span 1.6 seconds, as in Redis.
const SAMPLES: usize = 16;

/// Rates derived from the last [`SAMPLES`] calls of [`Metrics::sample`].
#[derive(Debug, Default)]
struct Rates {
    last: Option<[u64; 3]>,
    ring: [[u64; 3]; SAMPLES],
    at: usize,
}

/// Recent throughput.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Instantaneous {
    /// Commands per second.
    pub ops: u64,
    /// KiB read per second.
    pub input_kbps: f64,
    /// KiB written per second.
    pub output_kbps: f64,
}

/// All counters of the process.
#[derive(Debug)]
pub struct Metrics {
    commands: usize,
    shards: Mutex<Vec<Arc<ThreadMetrics>>>,
    errors: Mutex<BTreeMap<String, u64>>,
    /// Totals at the last `CONFIG RESETSTAT`. Cells have a single writer, so they are never zeroed;
    /// this baseline is subtracted instead.
    base: Mutex<Totals>,
    rates: Mutex<Rates>,
}

impl Metrics {
    /// Creates metrics for a command table with `commands` rows.
    pub fn new(commands: usize) -> Metrics {
        Metrics {
            commands,
            shards: Mutex::default(),
            errors: Mutex::default(),
            base: Mutex::default(),
            rates: Mutex::default(),
        }
    }

    /// Returns a set of metrics for the calling thread. It continues an abandoned set if there is
    /// one, since replicas come and go for as long as a node runs.
    pub fn register_thread(&self) -> Arc<ThreadMetrics> {
        let mut shards = self.shards.lock();
        if let Some(at) = shards.iter_mut().position(|it| Arc::get_mut(it).is_some()) {
            return Arc::clone(&shards[at]);
        }
        let shard = Arc::new(ThreadMetrics::new(self.commands));
        shards.push(Arc::clone(&shard));
        shard
    }

    /// Counts an error reply by its code, the text's first word.
    pub fn error(&self, code: &str) {
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < MAX_ERROR_CODES {
            errors.insert(code.to_owned(), 1);
        }
    }

    /// Returns the totals since startup or the last reset.
    pub fn totals(&self) -> Totals {
        // Lock the baseline first, so that it never exceeds the totals.
        let base = self.base.lock();
        let mut totals = self.totals_since_start();
        subtract(&mut totals.counters, &base.counters);
        subtract(&mut totals.read_holds, &base.read_holds);
        subtract(&mut totals.write_holds, &base.write_holds);
        subtract(&mut totals.hold_nanos, &base.hold_nanos);
        subtract(&mut totals.waits, &base.waits);
        subtract(&mut totals.disk_waits, &base.disk_waits);
        totals.disk_wait_nanos = totals.disk_wait_nanos.saturating_sub(base.disk_wait_nanos);
        totals.wait_nanos -= base.wait_nanos;
        for (command, old) in totals.commands.iter_mut().zip(&base.commands) {
            subtract(&mut command.buckets, &old.buckets);
            command.calls -= old.calls;
            command.nanos -= old.nanos;
            command.rejected -= old.rejected;
            command.failed -= old.failed;
        }
        totals
    }

    /// Resets all metrics, for `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        *self.base.lock() = self.totals_since_start();
        for shard in self.shards.lock().iter() {
            // Maximums cannot be reset by subtracting a baseline, so zero them. A concurrent sample
            // may or may not survive.
            shard.read_holds.longest.store(0, Ordering::Relaxed);
            shard.write_holds.longest.store(0, Ordering::Relaxed);
        }
        self.errors.lock().clear();
        *self.rates.lock() = Rates::default();
    }

    /// Returns the command count and latency histograms since startup.
    pub fn activity_totals(&self) -> ActivityTotals {
        let mut totals = ActivityTotals::default();
        let add = |buckets: &mut [u64; HISTOGRAM_BUCKETS], histogram: &Histogram| {
            let cells = histogram.buckets.iter().map(|cell| cell.load(Ordering::Relaxed));
            buckets.iter_mut().zip(cells).for_each(|(total, count)| *total += count);
        };
        for shard in self.shards.lock().iter() {
            let commands = shard.counters.cell(Counter::total_commands_processed);
            totals.commands += commands.load(Ordering::Relaxed);
            add(&mut totals.reads, &shard.read_holds);
            add(&mut totals.waits, &shard.waits);
        }
        totals
    }

    /// Takes a throughput sample. `elapsed_ms` is the time since the previous one.
    pub fn sample(&self, elapsed_ms: u64) {
        let counters = [
            Counter::total_commands_processed,
            Counter::total_net_input_bytes,
            Counter::total_net_output_bytes,
        ];
        let shards = self.shards.lock();
        let sum = |counter| {
            let cells = shards.iter().map(|shard| shard.counters.cell(counter));
            cells.map(|cell| cell.load(Ordering::Relaxed)).sum::<u64>()
        };
        let now = counters.map(sum);
        drop(shards);
        let mut rates = self.rates.lock();
        let rates = &mut *rates;
        if let Some(last) = rates.last.filter(|_| elapsed_ms > 0) {
            rates.ring[rates.at] =
                std::array::from_fn(|i| now[i].saturating_sub(last[i]) * 1000 / elapsed_ms);
            rates.at = (rates.at + 1) % SAMPLES;
        }
        rates.last = Some(now);
    }

    /// Returns the mean throughput over the recent samples.
    pub fn instantaneous(&self) -> Instantaneous {
        let rates = self.rates.lock();
        let mean =
            |i: usize| rates.ring.iter().map(|sample| sample[i]).sum::<u64>() / SAMPLES as u64;
        Instantaneous {
            ops: mean(0),
            input_kbps: mean(1) as f64 / 1024.0,
            output_kbps: mean(2) as f64 / 1024.0,
        }
    }

    /// Returns monotonic totals that ignore resets, except for maximum hold times and error codes.
    pub fn totals_since_start(&self) -> Totals {
        let mut totals = Totals {
            counters: vec![0; Counter::ALL.len()],
            commands: vec![CommandTotals::default(); self.commands],
            read_holds: vec![0; HISTOGRAM_BUCKETS],
            write_holds: vec![0; HISTOGRAM_BUCKETS],
            read_hold_max: 0,
            write_hold_max: 0,
            hold_nanos: [0; 2],
            waits: vec![0; HISTOGRAM_BUCKETS],
            disk_waits: vec![0; HISTOGRAM_BUCKETS],
            disk_wait_nanos: 0,
            wait_nanos: 0,
            errors: self.errors.lock().clone(),
        };
        for shard in self.shards.lock().iter() {
            add_thread_metrics(&mut totals, shard);
        }
        totals
    }
}

fn add_thread_metrics(totals: &mut Totals, shard: &ThreadMetrics) {
    let read = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
    for counter in Counter::ALL {
        totals.counters[*counter as usize] += read(shard.counters.cell(*counter));
    }
    for (total, command) in
        totals.commands.iter_mut().zip(shard.commands.get().into_iter().flatten())
    {
        for (bucket, cell) in total.buckets.iter_mut().zip(&command.calls) {
            let calls = read(cell);
            *bucket += calls;
            total.calls += calls;
        }
        total.nanos += read(&command.nanos);
        total.rejected += read(&command.rejected);
        total.failed += read(&command.failed);
    }
    let add = |buckets: &mut [u64], histogram: &Histogram| {
        buckets.iter_mut().zip(&histogram.buckets).for_each(|(total, cell)| *total += read(cell));
        read(&histogram.nanos)
    };
    totals.hold_nanos[0] += add(&mut totals.read_holds, &shard.read_holds);
    totals.hold_nanos[1] += add(&mut totals.write_holds, &shard.write_holds);
    totals.wait_nanos += add(&mut totals.waits, &shard.waits);
    totals.disk_wait_nanos += add(&mut totals.disk_waits, &shard.disk_waits);
    totals.read_hold_max = totals.read_hold_max.max(read(&shard.read_holds.longest));
    totals.write_hold_max = totals.write_hold_max.max(read(&shard.write_holds.longest));
}

fn subtract(values: &mut [u64], base: &[u64]) {
    for (value, old) in values.iter_mut().zip(base) {
        *value -= old;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_sets_are_reused() {
        let metrics = Metrics::new(1);
        let held = metrics.register_thread();
        for _ in 0..10 {
            assert!(!Arc::ptr_eq(&held, &metrics.register_thread()));
        }
        assert_eq!(metrics.shards.lock().len(), 2);
    }

    #[test]
    fn threads_are_summed_and_reset_clears_the_totals() {
        let metrics = Metrics::new(3);
        let (a, b) = (metrics.register_thread(), metrics.register_thread());
        a.count(Counter::keyspace_hits, 2);
        b.count(Counter::keyspace_hits, 3);
        a.command(1, 500);
        b.command(1, 700);
        b.command_failed(2);
        metrics.error("WRONGTYPE");
        let totals = metrics.totals();
        assert_eq!(totals.get(Counter::keyspace_hits), 5);
        assert_eq!((totals.commands[1].calls, totals.commands[1].nanos), (2, 1200));
        assert_eq!(totals.commands[2].failed, 1);
        assert_eq!(totals.errors["WRONGTYPE"], 1);
        metrics.reset();
        a.command(1, 10);
        let totals = metrics.totals();
        assert_eq!(totals.get(Counter::keyspace_hits), 0);
        assert_eq!(totals.commands[1].calls, 1);
        assert!(totals.errors.is_empty());
    }

    #[test]
    fn calls_fall_into_buckets_by_four() {
        let metrics = Metrics::new(1);
        let shard = metrics.register_thread();
        let mut ends = Vec::new();
        for bucket in 0..COMMAND_BUCKETS {
            let end = command_bucket_end(bucket);
            shard.command(0, end.map_or(u64::MAX / 64, |end| end - 1));
            ends.extend(end);
        }
        assert_eq!((ends[0], ends[1], *ends.last().expect("some")), (256, 1024, 1 << 30));
        assert_eq!(metrics.totals().commands[0].buckets, [1; COMMAND_BUCKETS]);
        shard.command(0, 256);
        assert_eq!(metrics.totals().commands[0].buckets[1], 2);
        assert_eq!(metrics.totals().commands[0].calls, COMMAND_BUCKETS as u64 + 1);
        metrics.reset();
        assert_eq!(metrics.totals().commands, [CommandTotals::default()]);
        assert_eq!(metrics.totals_since_start().commands[0].calls, COMMAND_BUCKETS as u64 + 1);
    }

    #[test]
    fn quantiles_lie_in_their_bucket() {
        let metrics = Metrics::new(1);
        let shard = metrics.register_thread();
        assert_eq!(metrics.totals().commands[0].quantile_us(0.5), 0.0);
        (0..100).for_each(|_| shard.command(0, 5_000));
        let half = metrics.totals().commands[0].quantile_us(0.5);
        assert!((4.096..16.384).contains(&half), "{half}");
        shard.command(0, 20_000_000);
        let last = metrics.totals().commands[0].quantile_us(0.999);
        assert!((16_000.0..70_000.0).contains(&last), "{last}");
    }

    #[test]
    fn a_row_that_does_not_exist_is_not_counted() {
        let metrics = Metrics::new(1);
        metrics.register_thread().command(1, 1);
        assert_eq!(metrics.totals().commands, [CommandTotals::default()]);
    }

    #[test]
    fn made_up_error_codes_are_bounded() {
        let metrics = Metrics::new(0);
        for i in 0..1000 {
            metrics.error(&format!("E{i}"));
        }
        assert_eq!(metrics.totals().errors.len(), MAX_ERROR_CODES);
    }

    #[test]
    fn holds_fall_into_powers_of_two() {
        let metrics = Metrics::new(0);
        let shard = metrics.register_thread();
        (0..99).for_each(|_| shard.record_lock_hold(LockKind::Read, 900));
        shard.record_lock_hold(LockKind::Read, 70_000);
        shard.record_lock_hold(LockKind::Read, u64::MAX);
        let holds = metrics.totals().read_holds;
        assert_eq!(Totals::hold_quantile(&holds, 500), 1024);
        assert_eq!(Totals::hold_quantile(&holds, 990), 131_072);
        assert_eq!(metrics.totals().read_hold_max, u64::MAX);
        metrics.reset();
        shard.record_lock_hold(LockKind::Read, 5);
        assert_eq!(metrics.totals().read_hold_max, 5);
        assert_eq!(Totals::hold_quantile(&metrics.totals().write_holds, 990), 0);
    }

    #[test]
    fn rates_are_means_of_samples() {
        let metrics = Metrics::new(0);
        let shard = metrics.register_thread();
        metrics.sample(0);
        for _ in 0..SAMPLES {
            shard.count(Counter::total_commands_processed, 50);
            metrics.sample(100);
        }
        assert_eq!(metrics.instantaneous().ops, 500);
    }

    #[test]
    fn every_counter_has_a_description() {
        for counter in Counter::ALL {
            assert!(counter.doc().ends_with('.'), "{}", counter.name());
        }
    }
}
