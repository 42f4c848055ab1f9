//! Clients that read and write unique values on all nodes, and record a history.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::history::{Operation, State, Value};
use crate::resp::{Conn, Reply};
use crate::rng::Rng;

/// Number of keys in use at a time.
const KEYS: u64 = 6;
/// Keys rotate at this interval, to bound each key's history.
const KEY_ROTATION_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum think time, so as not to saturate the machine. Test builds are slower than benchmark
/// builds, and share the machine with other tests.
pub(super) const PAUSE_US: u64 = if cfg!(debug_assertions) { 24_000 } else { 6000 };
/// Reply timeouts, assigned to clients in rotation. The first is long enough to outlast a node's
/// internal retries.
const REPLY_TIMEOUTS: [Duration; 3] =
    [Duration::from_secs(12), Duration::from_secs(3), Duration::from_secs(3)];

/// An operation, and the node it was sent to.
#[derive(Clone, Copy, Debug)]
pub struct Record {
    /// The operation, with times in nanoseconds since the clients started.
    pub operation: Operation,
    /// The node it was sent to.
    pub node: usize,
}

/// The clients' recorded operations and failures.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    /// Writes that may have taken effect, and answered reads.
    pub records: Vec<Record>,
    /// Number of requests that got an error reply.
    pub failed: u64,
    /// Number of requests that got no reply.
    pub unknown: u64,
    /// The first distinct error replies.
    pub errors: Vec<String>,
}

impl Recorded {
    fn add(&mut self, other: Recorded) {
        self.records.extend(other.records);
        self.failed += other.failed;
        self.unknown += other.unknown;
        for error in other.errors {
            self.note(error);
        }
    }

    fn note(&mut self, error: String) {
        if self.errors.len() < 8 && !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    /// Returns all operations, for the checker.
    pub fn history(&self) -> Vec<Operation> {
        self.records.iter().map(|record| record.operation).collect()
    }

    /// Returns the sorted times at which writes were acknowledged.
    pub fn acknowledged(&self) -> Vec<u64> {
        let writes = self.records.iter().map(|r| r.operation).filter(|op| op.wrote.is_some());
        let mut times: Vec<u64> = writes.filter_map(|op| op.returned).collect();
        times.sort_unstable();
        times
    }
}

/// Returns the longest gap between acknowledged writes that overlaps `from..until`. `acknowledged`
/// holds their sorted times.
pub fn gap(acknowledged: &[u64], from: u64, until: u64) -> Duration {
    let first = acknowledged.partition_point(|time| *time <= from).saturating_sub(1);
    let end = acknowledged.partition_point(|time| *time < until);
    let longest =
        acknowledged[first..].windows(2).take(end - first).map(|two| two[1] - two[0]).max();
    let open = acknowledged.last().map_or(until - from, |last| until.saturating_sub(*last));
    Duration::from_nanos(longest.unwrap_or(0).max(open))
}

struct Shared {
    addresses: Mutex<Vec<SocketAddr>>,
    start: Instant,
    values: AtomicU64,
    stop: AtomicBool,
}

impl Shared {
    fn now(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn value(&self) -> Value {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    fn address(&self, node: usize) -> SocketAddr {
        self.addresses.lock().expect("no client panics")[node]
    }
}

/// Running clients.
pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Recorded>>,
}

impl Clients {
    /// Starts `count` clients, each with a preferred node.
    pub fn start(addresses: Vec<SocketAddr>, count: usize, seed: u64) -> Clients {
        let shared = Arc::new(Shared {
            addresses: Mutex::new(addresses),
            start: Instant::now(),
            values: AtomicU64::new(1),
            stop: AtomicBool::new(false),
        });
        let threads = (0..count).map(|id| {
            let client = Client::new(id, Arc::clone(&shared), seed);
            std::thread::spawn(move || client.run())
        });
        let threads = threads.collect();
        Clients { shared, threads }
    }

    /// Returns the current time on the clock that timestamps operations.
    pub fn now(&self) -> u64 {
        self.shared.now()
    }

    /// Adds a node for clients to use.
    pub fn add(&self, address: SocketAddr) {
        self.shared.addresses.lock().expect("no client panics").push(address);
    }

    /// Stops the clients, then reads every key through every node to expose lost writes. All nodes
    /// must be healthy.
    ///
    /// # Errors
    /// If a key cannot be read.
    pub fn finish(mut self) -> Result<Recorded, String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = Recorded::default();
        for thread in self.threads.drain(..) {
            all.add(thread.join().map_err(|_| "a client panicked".to_owned())?);
        }
        let mut keys: Vec<u64> = all.records.iter().map(|record| record.operation.key).collect();
        keys.sort_unstable();
        keys.dedup();
        let nodes = self.shared.addresses.lock().expect("no client panics").len();
        let readers = 1000;
        for node in 0..nodes {
            let failed = |error: &dyn std::fmt::Display| format!("node {node}: {error}");
            let address = self.shared.address(node);
            let mut conn =
                Conn::open_within(address, REPLY_TIMEOUTS[0]).map_err(|error| failed(&error))?;
            for key in &keys {
                let invoked = self.shared.now();
                let reply = conn.call(&["GET", &name(*key)]).map_err(|error| failed(&error))?;
                let saw = state(&reply).ok_or_else(|| failed(&reply.text()))?;
                let client = readers + node as u64;
                let operation = Operation::read(client, *key, saw, invoked, self.shared.now());
                all.records.push(Record { operation, node });
            }
        }
        Ok(all)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // Any panic has already been printed.
            let _ = thread.join();
        }
    }
}

fn name(key: u64) -> String {
    format!("key:{key}")
}

/// Parses a GET reply; `None` for an error.
fn state(reply: &Reply) -> Option<State> {
    if reply.is_error() {
        return None;
    }
    Some(if reply.is_null() { None } else { Some(reply.text().parse().expect("what was written")) })
}

struct Client {
    id: u64,
    shared: Arc<Shared>,
    rng: Rng,
    recorded: Recorded,
    conn: Option<Conn>,
    /// The node that `conn` is connected to.
    node: usize,
}

/// The outcome of a request.
enum RequestOutcome {
    Answered(Reply),
    /// The outcome is unknown: the request may still take effect.
    Open,
    /// The request was not executed.
    Refused,
}

impl Client {
    fn new(id: usize, shared: Arc<Shared>, seed: u64) -> Client {
        let rng = Rng::new(seed ^ (id as u64) << 40);
        Client { id: id as u64, shared, rng, recorded: Recorded::default(), conn: None, node: 0 }
    }

    fn run(mut self) -> Recorded {
        while !self.shared.stop.load(Ordering::Relaxed) {
            if self.connect() {
                self.act();
            }
            std::thread::sleep(Duration::from_micros(self.rng.below(PAUSE_US)));
        }
        self.recorded
    }

    /// Connects to the preferred node or a random one. One client is pinned to each node: otherwise
    /// all could get stuck on a partitioned node, and a write gap would say nothing about the
    /// others.
    fn connect(&mut self) -> bool {
        // Check for a closed connection, as a connection pool would.
        if self.conn.as_ref().is_some_and(|conn| !conn.is_closed()) && !self.rng.once_in(300) {
            return true;
        }
        let nodes = self.shared.addresses.lock().expect("no client panics").len();
        let at_home = !self.rng.once_in(2) || self.id < nodes as u64;
        let home = self.id as usize % nodes;
        self.node = if at_home { home } else { self.rng.below(nodes as u64) as usize };
        let address = self.shared.address(self.node);
        // The connect timeout is shorter than the reply timeout.
        let conn = Conn::open_within(address, Duration::from_secs(1));
        let patience = REPLY_TIMEOUTS[self.id as usize % REPLY_TIMEOUTS.len()];
        self.conn = conn.ok().filter(|c| c.stream().set_read_timeout(Some(patience)).is_ok());
        self.conn.is_some()
    }

    fn act(&mut self) {
        let since = self.shared.start.elapsed();
        let period = (since.as_millis() / KEY_ROTATION_INTERVAL.as_millis()) as u64;
        let key = period * KEYS + self.rng.below(KEYS);
        match self.rng.below(20) {
            0..=8 => self.write(key),
            9..=16 => self.read(key),
            17..=18 => self.swap(key),
            _ => self.compare_and_set(key),
        }
    }

    fn call(&mut self, args: &[&str]) -> RequestOutcome {
        let Some(mut conn) = self.conn.take() else { return RequestOutcome::Refused };
        match conn.call(args) {
            Ok(reply) if reply.is_error() => {
                self.recorded.failed += 1;
                let text = reply.text();
                // Only CLUSTERDOWN guarantees that the command was not executed.
                let end = if text.starts_with("CLUSTERDOWN") {
                    RequestOutcome::Refused
                } else {
                    RequestOutcome::Open
                };
                self.recorded.note(text);
                end
            }
            Ok(reply) => {
                self.conn = Some(conn);
                RequestOutcome::Answered(reply)
            }
            Err(_) => {
                self.recorded.unknown += 1;
                RequestOutcome::Open
            }
        }
    }

    fn keep(&mut self, operation: Operation) {
        let node = self.node;
        self.recorded.records.push(Record { operation, node });
    }

    fn write(&mut self, key: u64) {
        let (value, invoked) = (self.shared.value(), self.shared.now());
        let end = self.call(&["SET", &name(key), &value.to_string()]);
        let operation = Operation::write(self.id, key, value, invoked, self.shared.now());
        match end {
            RequestOutcome::Answered(_) => self.keep(operation),
            RequestOutcome::Open => self.keep(operation.unanswered()),
            RequestOutcome::Refused => {}
        }
    }

    fn read(&mut self, key: u64) {
        let invoked = self.shared.now();
        if let RequestOutcome::Answered(reply) = self.call(&["GET", &name(key)])
            && let Some(saw) = state(&reply)
        {
            self.keep(Operation::read(self.id, key, saw, invoked, self.shared.now()));
        }
    }

    /// SET with GET, which returns the previous value.
    fn swap(&mut self, key: u64) {
        let (value, invoked) = (self.shared.value(), self.shared.now());
        let end = self.call(&["SET", &name(key), &value.to_string(), "GET"]);
        let returned = self.shared.now();
        let blind = Operation::write(self.id, key, value, invoked, returned);
        match end {
            RequestOutcome::Answered(reply) => {
                let saw = state(&reply).expect("errors are not answers");
                self.keep(Operation { saw: Some(saw), ..blind });
            }
            RequestOutcome::Open => self.keep(blind.unanswered()),
            RequestOutcome::Refused => {}
        }
    }

    /// Runs a compare-and-set with WATCH: the transaction either replaces the value read or aborts.
    fn compare_and_set(&mut self, key: u64) {
        let (name, value) = (name(key), self.shared.value());
        let RequestOutcome::Answered(_) = self.call(&["WATCH", &name]) else { return };
        let read_at = self.shared.now();
        let RequestOutcome::Answered(reply) = self.call(&["GET", &name]) else { return };
        let saw = state(&reply).expect("errors are not answers");
        self.keep(Operation::read(self.id, key, saw, read_at, self.shared.now()));
        let RequestOutcome::Answered(_) = self.call(&["MULTI"]) else { return };
        let RequestOutcome::Answered(_) = self.call(&["SET", &name, &value.to_string()]) else {
            return;
        };
        let invoked = self.shared.now();
        let end = self.call(&["EXEC"]);
        let operation = Operation::swap(self.id, key, (saw, value), invoked, self.shared.now());
        match end {
            // A concurrent write aborted the transaction.
            RequestOutcome::Answered(reply) if reply.is_null() => {}
            // A full node reports the rejected write inside EXEC's reply.
            RequestOutcome::Answered(reply) if reply.items()[0].is_error() => {
                self.recorded.failed += 1;
                self.recorded.note(format!("in EXEC: {}", reply.items()[0].text()));
            }
            RequestOutcome::Answered(_) => self.keep(operation),
            RequestOutcome::Open => self.keep(operation.unanswered()),
            RequestOutcome::Refused => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_the_longest_time_without_an_acknowledged_write() {
        let times = [10, 20, 50, 90];
        assert_eq!(gap(&times, 0, 15), Duration::from_nanos(10));
        assert_eq!(gap(&times, 15, 30), Duration::from_nanos(30));
        assert_eq!(gap(&times, 0, 100), Duration::from_nanos(40));
        assert_eq!(gap(&times, 60, 200), Duration::from_nanos(110));
        assert_eq!(gap(&times, 100, 200), Duration::from_nanos(110));
        assert_eq!(gap(&[], 100, 200), Duration::from_nanos(100));
    }
}
