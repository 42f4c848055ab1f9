//! Sequential writers that record their histories, against which a restored node is checked.

use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::Mutex;

use super::model::{Version, common_interval_us};
use super::operations::{Generator, KEYS, Operation, read_state};
use super::{Restored, TIMEOUT, now_ms, sleep_ms};
use crate::artifacts;
use crate::process::eventually;
use crate::resp::Conn;
use crate::rng::Rng;

/// Allowed distance between a point's printed time and the instant whose state it has.
const TOLERANCE_MS: u64 = 500;
/// Error replies that a node's failure can cause.
const TRANSIENT: [&str; 4] = ["TRYAGAIN", "CLUSTERDOWN", "NOONCE", "NOREPLICAS"];

/// The intensity and the error handling of [`Writers`].
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Number of writers.
    pub writers: usize,
    /// Sleep after each write.
    pub sleep_ms: u64,
    /// Whether writers retry on another node, with `CAIRN.ONCE`. Otherwise errors fail the test.
    pub retries: bool,
}

impl Load {
    /// A few hundred writes per second, none of which may fail.
    pub const LIGHT: Load = Load { writers: 3, sleep_ms: 10, retries: false };
}

struct Shared {
    addresses: Vec<SocketAddr>,
    load: Load,
    start: Instant,
    start_ms: u64,
    histories: Mutex<Vec<Vec<Version>>>,
    stop: AtomicBool,
}

/// Running writers of all types, large values, artifacts, scripts and transactions.
pub struct Writers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts the writers, and waits until each has written all its keys.
    pub fn start(addresses: &[SocketAddr], load: Load, seed: u64) -> Writers {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let empty = Version { state: Generator::new(0, 0).state, from_us: 0, until_us: u64::MAX };
        let shared = Arc::new(Shared {
            addresses: addresses.to_vec(),
            load,
            start: Instant::now(),
            start_ms: now_ms(),
            histories: Mutex::new(vec![vec![empty]; load.writers]),
            stop: AtomicBool::new(false),
        });
        let mut rng = Rng::new(seed);
        let threads = Vec::from_iter((0..load.writers).map(|writer| {
            let (shared, seed) = (Arc::clone(&shared), rng.bits());
            std::thread::spawn(move || shared.run(writer, seed))
        }));
        let writers = Writers { shared, threads };
        writers.await_progress();
        writers
    }

    /// Returns the number of operations that each writer has sent.
    pub fn steps(&self) -> Vec<usize> {
        self.shared.histories.lock().iter().map(|history| history.len() - 1).collect()
    }

    /// Waits until every writer has completed several more operations.
    #[track_caller]
    pub fn await_progress(&self) {
        let before = self.steps();
        let has_progressed = || {
            assert!(!self.threads.iter().any(JoinHandle::is_finished), "a writer has failed");
            self.steps().iter().zip(&before).all(|(now, before)| *now > before + KEYS)
        };
        assert!(eventually(TIMEOUT, has_progressed), "a writer is stuck");
    }

    /// Stops the writers, and asserts that none has failed.
    #[track_caller]
    pub fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("no writer fails");
        }
    }

    /// Asserts that a node has a state that the cluster had at some instant in `times_ms`. Returns
    /// the Unix time in milliseconds at which the first write that it lacks was acknowledged.
    #[track_caller]
    pub fn assert_state_within(
        &self,
        address: SocketAddr,
        times_ms: RangeInclusive<u64>,
    ) -> Option<u64> {
        let writers = 0..self.shared.load.writers;
        let found = Vec::from_iter(writers.map(|writer| read_state(address, writer)));
        let (from_us, until_us) = match common_interval_us(&self.shared.histories.lock(), &found) {
            Ok(interval) => interval.into_inner(),
            Err(error) => panic!("wrong data for the time {times_ms:?}: {error}"),
        };
        let (from_ms, until_ms) = (from_us / 1000, until_us / 1000);
        assert!(
            from_ms <= times_ms.end() + TOLERANCE_MS
                && *times_ms.start() <= until_ms + TOLERANCE_MS,
            "the data are those of {from_ms}..={until_ms}, not of {times_ms:?}"
        );
        (until_us != u64::MAX).then_some(until_ms)
    }

    /// Like [`Writers::assert_state_within`], for the time that a restore printed.
    #[track_caller]
    pub fn assert_restored(&self, restored: &Restored) -> Option<u64> {
        self.assert_state_within(restored.node.address(), restored.time_ms..=restored.time_ms)
    }

    /// Asserts that a node has every acknowledged write.
    #[track_caller]
    pub fn assert_complete(&self, address: SocketAddr) {
        let lost_ms = self.assert_state_within(address, 0..=now_ms());
        assert_eq!(lost_ms, None, "the writes since this time are lost");
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    /// Returns the Unix time, derived from the monotonic clock so that it orders events.
    fn now_us(&self) -> u64 {
        self.start_ms * 1000 + self.start.elapsed().as_micros() as u64
    }

    fn run(&self, writer: usize, seed: u64) {
        let (mut generator, mut conn) = (Generator::new(writer, seed), None);
        for step in (0_usize..).take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            let mut operation = generator.draw();
            let from_us = self.now_us();
            if let (true, Operation::Commands(commands)) = (self.load.retries, &mut operation) {
                let once =
                    ["CAIRN.ONCE".to_owned(), format!("writer-{writer}"), from_us.to_string()];
                commands.last_mut().expect("a command").splice(0..0, once);
            }
            let version = Version { state: generator.state, from_us, until_us: u64::MAX };
            self.histories.lock()[writer].push(version);
            if self.execute(writer, &mut conn, &operation) {
                let acknowledged_us = self.now_us();
                self.histories.lock()[writer][step].until_us = acknowledged_us;
            }
            sleep_ms(self.load.sleep_ms);
        }
    }

    /// Returns true once `operation` is acknowledged, or false if the writers stop before that.
    fn execute(&self, writer: usize, idle: &mut Option<Conn>, operation: &Operation) -> bool {
        let start = Instant::now();
        for address in self.addresses.iter().cycle().skip(writer) {
            let conn = idle.take().map_or_else(|| Conn::open_within(*address, TIMEOUT), Ok);
            let error = match conn.and_then(|mut conn| send(&mut conn, operation).map(|()| conn)) {
                Ok(conn) => {
                    *idle = Some(conn);
                    return true;
                }
                Err(error) => error,
            };
            let is_transient = crate::cluster::is_disconnect(&error)
                || TRANSIENT.iter().any(|code| error.to_string().starts_with(code));
            let may_retry = self.load.retries && is_transient && start.elapsed() < TIMEOUT;
            assert!(may_retry, "writer {writer}: {error}");
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            sleep_ms(20);
        }
        false
    }
}

fn send(conn: &mut Conn, operation: &Operation) -> io::Result<()> {
    let replies = match operation {
        Operation::Commands(commands) => conn.call_all(commands)?,
        Operation::Artifact(key, contents) => {
            return artifacts::put(conn, key, contents.as_bytes());
        }
    };
    let mut all = replies.iter().flat_map(|reply| reply.items().iter().chain([reply]));
    all.find(|reply| reply.is_error()).map_or(Ok(()), |error| Err(io::Error::other(error.text())))
}
