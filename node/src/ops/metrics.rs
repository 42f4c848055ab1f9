//! Counters, each declared once. One [`Shard`] a thread, written by that thread alone, so that
//! counting touches no cache line another core writes; whoever asks adds the shards up.
//!
//! Time of commands is measured per run, not per command (two clock reads cost more than a short
//! GET): the server reads the clock when it takes the shard's lock and when it lets go, and shares
//! the time evenly among the commands of that run. A run of one is exact.
//!
//! A command's calls are counted by how long they took: their number is the sum of its buckets, so the
//! histogram costs no store that a plain count would not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_engine::Effects;
use parking_lot::Mutex;

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// One thread's counters.
        #[derive(Debug, Default)]
        struct Counters { $($(#[doc = $doc])+ $name: AtomicU64,)+ }

        /// What is counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(non_camel_case_types)] // Named as INFO and /metrics print them.
        pub enum Counter { $($(#[doc = $doc])+ $name,)+ }

        impl Counter {
            /// Every counter.
            pub const ALL: &[Counter] = &[$(Counter::$name,)+];

            /// The name, as INFO prints it where Redis has the field.
            pub fn name(self) -> &'static str {
                match self { $(Counter::$name => stringify!($name),)+ }
            }

            /// What it counts.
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
    /// Connections accepted, those closed at once for being too many not included.
    total_connections_received,
    /// Connections refused because `maxclients` were there.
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
    /// Keys removed because their time had passed.
    expired_keys,
    /// Fields of hashes removed because their time had passed.
    expired_subkeys,
    /// Keys removed to make room.
    evicted_keys,
    /// The time for which evicted keys had not been used, added up.
    evicted_keys_idle_ms,
    /// Connections closed because all held more than `maxmemory-clients`.
    evicted_clients,
    /// Reads that this node answered as a follower, as fresh as the leader's.
    follower_reads,
    /// Batches that were in doubt, and were answered after they had been sent again.
    repeated_batches,
    /// Batches that stayed in doubt: their clients were disconnected.
    lost_batches,
    /// Times that writers were held up for a commit or for evacuation.
    room_waits,
    /// The time for which they were.
    room_wait_usec,
    /// Operations that were agreed on and that no replica could apply.
    voided_operations,
    /// Clients closed for too much unparsed input.
    client_query_buffer_limit_disconnections,
    /// Clients closed for replies they did not read.
    client_output_buffer_limit_disconnections,
    /// Failed AUTH and HELLO AUTH attempts.
    acl_access_denied_auth,
    /// Commands that their users may not execute.
    acl_access_denied_cmd,
    /// Commands on keys that their users may not touch.
    acl_access_denied_key,
    /// Messages and subscriptions that their users may not have.
    acl_access_denied_channel,
}

/// Buckets of a [`Histogram`]: bucket i counts durations under 2^i nanoseconds.
pub const HISTOGRAM_BUCKETS: usize = 40;

/// Durations by powers of two, their sum, and the longest.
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

/// Buckets of a command's durations: few, since each is a series of its own to who collects them.
pub const COMMAND_BUCKETS: usize = 13;

/// The bucket of a command that took so long: under 256 ns, under 1024 ns, and so on by four; the last
/// has no end.
fn command_bucket(nanos: u64) -> usize {
    // What is under 128 counts as that, so that no case of its own is needed for 0.
    (((nanos | 128).ilog2() as usize - 6) / 2).min(COMMAND_BUCKETS - 1)
}

/// The end of a command's bucket in nanoseconds; None for the last.
pub fn command_bucket_end(bucket: usize) -> Option<u64> {
    (bucket + 1 < COMMAND_BUCKETS).then(|| 256 << (2 * bucket))
}

/// Which lock was held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The shard's read lock, by a run of reads.
    Read,
    /// The shard's write lock, by a slice of an entry being applied.
    Write,
}

/// What calls that end within a millisecond touch is one cache line.
#[derive(Debug, Default)]
#[repr(C, align(64))]
struct PerCommand {
    nanos: AtomicU64,
    calls: [AtomicU64; COMMAND_BUCKETS],
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// One thread's part of the metrics. Only that thread may count into it.
#[derive(Debug)]
pub struct Shard {
    counters: Counters,
    commands: Box<[PerCommand]>,
    read_holds: Histogram,
    write_holds: Histogram,
    waits: Histogram,
}

/// Adds without a locked instruction: sound because each shard has one writer.
fn bump(cell: &AtomicU64, by: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
}

impl Shard {
    fn new(commands: usize) -> Shard {
        Shard {
            counters: Counters::default(),
            commands: (0..commands).map(|_| PerCommand::default()).collect(),
            read_holds: Histogram::default(),
            write_holds: Histogram::default(),
            waits: Histogram::default(),
        }
    }

    /// Adds `by` to a counter.
    pub fn count(&self, counter: Counter, by: u64) {
        bump(self.counters.cell(counter), by);
    }

    /// Counts what commands did to keys.
    #[inline(always)]
    pub fn count_effects(&self, effects: &Effects) {
        let count = |counter, by: u32| {
            if by > 0 {
                self.count(counter, by.into());
            }
        };
        count(Counter::keyspace_hits, effects.hits);
        count(Counter::keyspace_misses, effects.misses);
        count(Counter::expired_keys, effects.expired);
        count(Counter::expired_subkeys, effects.expired_fields);
    }

    /// Counts one executed call of the command with table row `row`, which took `nanos`.
    pub fn command(&self, row: usize, nanos: u64) {
        if let Some(command) = self.commands.get(row) {
            bump(&command.calls[command_bucket(nanos)], 1);
            bump(&command.nanos, nanos);
        }
    }

    /// Counts a call that was refused before it ran (arguments, permission, another shard, no room).
    pub fn command_rejected(&self, row: usize) {
        if let Some(command) = self.commands.get(row) {
            bump(&command.rejected, 1);
        }
    }

    /// Counts a call that ran and answered an error.
    pub fn command_failed(&self, row: usize) {
        if let Some(command) = self.commands.get(row) {
            bump(&command.failed, 1);
        }
    }

    /// Records how long the shard's lock was held.
    pub fn hold(&self, which: Hold, nanos: u64) {
        match which {
            Hold::Read => self.read_holds.record(nanos),
            Hold::Write => self.write_holds.record(nanos),
        }
    }

    /// Records how long a client's batch waited for its shard: for the log, for the other nodes, and to
    /// be executed.
    pub fn wait(&self, nanos: u64) {
        self.waits.record(nanos);
    }
}

/// Totals of one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandTotals {
    /// Calls that ran.
    pub calls: u64,
    /// Nanoseconds they took.
    pub nanos: u64,
    /// Calls refused before they ran.
    pub rejected: u64,
    /// Calls that ran and failed.
    pub failed: u64,
    /// Those that ran by how long they took: see [`command_bucket_end`].
    pub buckets: [u64; COMMAND_BUCKETS],
}

impl CommandTotals {
    /// Under how many microseconds such a share of the calls lies, as if what fell into one bucket lay
    /// evenly in it; 0 without calls.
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

/// All shards added up.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    counters: Vec<u64>,
    /// By table row.
    pub commands: Vec<CommandTotals>,
    /// Holds of the read lock by power of two of nanoseconds.
    pub read_holds: Vec<u64>,
    /// Holds of the write lock by power of two of nanoseconds.
    pub write_holds: Vec<u64>,
    /// The longest hold of the read lock, in nanoseconds.
    pub read_hold_max: u64,
    /// The longest hold of the write lock.
    pub write_hold_max: u64,
    /// Nanoseconds for which the read and the write lock were held.
    pub hold_nanos: [u64; 2],
    /// Waits of clients' batches for their shard by power of two of nanoseconds.
    pub waits: Vec<u64>,
    /// Nanoseconds that these took.
    pub wait_nanos: u64,
    /// Error replies by their code.
    pub errors: BTreeMap<String, u64>,
}

impl Totals {
    /// The value of one counter.
    pub fn get(&self, counter: Counter) -> u64 {
        self.counters.get(counter as usize).copied().unwrap_or(0)
    }

    /// The upper bound in nanoseconds under which `permille` of the holds lie; 0 without holds.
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

/// What was done since the start, for who looks often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulse {
    /// Commands executed.
    pub commands: u64,
    /// Runs of reads that were answered at once, by power of two of nanoseconds.
    pub reads: [u64; HISTOGRAM_BUCKETS],
    /// Waits of clients' batches for their shard, likewise.
    pub waits: [u64; HISTOGRAM_BUCKETS],
}

impl Default for Pulse {
    fn default() -> Pulse {
        Pulse { commands: 0, reads: [0; HISTOGRAM_BUCKETS], waits: [0; HISTOGRAM_BUCKETS] }
    }
}

/// How many different error codes are counted; Redis stops at 128 too, since a client can make
/// codes up.
const MAX_ERROR_CODES: usize = 128;

/// Number of samples behind `instantaneous_ops_per_sec`: 1.6 seconds of them, as in Redis.
const SAMPLES: usize = 16;

/// Rates derived from the last [`SAMPLES`] calls of [`Metrics::sample`].
#[derive(Debug, Default)]
struct Rates {
    last: Option<[u64; 3]>,
    ring: [[u64; 3]; SAMPLES],
    at: usize,
}

/// Events a second and kibibytes a second, lately.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Instantaneous {
    /// Commands a second.
    pub ops: u64,
    /// KiB read a second.
    pub input_kbps: f64,
    /// KiB written a second.
    pub output_kbps: f64,
}

/// All counters of the process.
#[derive(Debug)]
pub struct Metrics {
    commands: usize,
    shards: Mutex<Vec<Arc<Shard>>>,
    errors: Mutex<BTreeMap<String, u64>>,
    /// What `CONFIG RESETSTAT` found: shards have one writer, so a reset subtracts.
    base: Mutex<Totals>,
    rates: Mutex<Rates>,
}

impl Metrics {
    /// Metrics for a table of `commands` rows.
    pub fn new(commands: usize) -> Metrics {
        Metrics {
            commands,
            shards: Mutex::default(),
            errors: Mutex::default(),
            base: Mutex::default(),
            rates: Mutex::default(),
        }
    }

    /// A new shard for the calling thread to count into.
    pub fn shard(&self) -> Arc<Shard> {
        let shard = Arc::new(Shard::new(self.commands));
        self.shards.lock().push(Arc::clone(&shard));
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

    /// All shards added up since the start or the last reset.
    pub fn totals(&self) -> Totals {
        // In this order: counts that a reset has found are never more than those of later.
        let base = self.base.lock();
        let mut totals = self.totals_since_start();
        subtract(&mut totals.counters, &base.counters);
        subtract(&mut totals.read_holds, &base.read_holds);
        subtract(&mut totals.write_holds, &base.write_holds);
        subtract(&mut totals.hold_nanos, &base.hold_nanos);
        subtract(&mut totals.waits, &base.waits);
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

    /// Counts from zero again, for `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        *self.base.lock() = self.totals_since_start();
        for shard in self.shards.lock().iter() {
            // The longest cannot be subtracted; a hold that ends right now may stay or be lost.
            shard.read_holds.longest.store(0, Ordering::Relaxed);
            shard.write_holds.longest.store(0, Ordering::Relaxed);
        }
        self.errors.lock().clear();
        *self.rates.lock() = Rates::default();
    }

    /// How much was done since the start, in few words.
    pub fn pulse(&self) -> Pulse {
        let mut pulse = Pulse::default();
        let add = |buckets: &mut [u64; HISTOGRAM_BUCKETS], histogram: &Histogram| {
            let cells = histogram.buckets.iter().map(|cell| cell.load(Ordering::Relaxed));
            buckets.iter_mut().zip(cells).for_each(|(total, count)| *total += count);
        };
        for shard in self.shards.lock().iter() {
            let commands = shard.counters.cell(Counter::total_commands_processed);
            pulse.commands += commands.load(Ordering::Relaxed);
            add(&mut pulse.reads, &shard.read_holds);
            add(&mut pulse.waits, &shard.waits);
        }
        pulse
    }

    /// Takes a sample for the rates; `elapsed_ms` have passed since the one before.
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

    /// The mean of the last samples.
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

    /// All shards added up, whatever was reset: for who wants counters that only rise. (The longest
    /// holds and the error codes have no such past.)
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
            wait_nanos: 0,
            errors: self.errors.lock().clone(),
        };
        for shard in self.shards.lock().iter() {
            add_shard(&mut totals, shard);
        }
        totals
    }
}

fn add_shard(totals: &mut Totals, shard: &Shard) {
    let read = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
    for counter in Counter::ALL {
        totals.counters[*counter as usize] += read(shard.counters.cell(*counter));
    }
    for (total, command) in totals.commands.iter_mut().zip(&shard.commands) {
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
    fn shards_add_up_and_a_reset_starts_again() {
        let metrics = Metrics::new(3);
        let (a, b) = (metrics.shard(), metrics.shard());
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
        let shard = metrics.shard();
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
        let shard = metrics.shard();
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
        metrics.shard().command(1, 1);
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
        let shard = metrics.shard();
        (0..99).for_each(|_| shard.hold(Hold::Read, 900));
        shard.hold(Hold::Read, 70_000);
        shard.hold(Hold::Read, u64::MAX);
        let holds = metrics.totals().read_holds;
        assert_eq!(Totals::hold_quantile(&holds, 500), 1024);
        assert_eq!(Totals::hold_quantile(&holds, 990), 131_072);
        assert_eq!(metrics.totals().read_hold_max, u64::MAX);
        metrics.reset();
        shard.hold(Hold::Read, 5);
        assert_eq!(metrics.totals().read_hold_max, 5);
        assert_eq!(Totals::hold_quantile(&metrics.totals().write_holds, 990), 0);
    }

    #[test]
    fn rates_are_means_of_samples() {
        let metrics = Metrics::new(0);
        let shard = metrics.shard();
        metrics.sample(0);
        for _ in 0..SAMPLES {
            shard.count(Counter::total_commands_processed, 50);
            metrics.sample(100);
        }
        assert_eq!(metrics.instantaneous().ops, 500);
    }

    #[test]
    fn every_counter_says_what_it_counts() {
        for counter in Counter::ALL {
            assert!(counter.doc().ends_with('.'), "{}", counter.name());
        }
    }
}
