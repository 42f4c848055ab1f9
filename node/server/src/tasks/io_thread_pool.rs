//! The I/O thread pool: how many threads are active, and which gets each connection.
//!
//! The more connections are ready per wakeup, the fewer system calls each request costs: with 50
//! unpipelined clients, two threads use a quarter more CPU time than one. A node therefore starts
//! with one thread, adds more while all are saturated and cores are idle, and scales down again.
//! Connections move between requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_host::{clock, host};
use parking_lot::{Mutex, RwLock};

use super::io_thread::IoThread;
use crate::Shared;
use crate::connection::thread::IncomingConnection;

/// Interval between load samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(400);
/// Consecutive samples required to scale down.
const SCALE_DOWN_SAMPLES: u32 = 5;
/// Utilization at which a thread counts as saturated.
const SATURATED: f64 = 0.9;
/// Maximum utilization after scaling down.
const TARGET_UTILIZATION: f64 = 0.6;
/// Idle cores required to add a thread. Clients on the same machine leave less CPU idle than this,
/// and more threads would only compete with them.
const SCALE_UP_IDLE_CORES: f64 = 0.65;
/// Below this many idle cores, threads compete for CPU time.
const CONTENDED_IDLE_CORES: f64 = 0.1;

/// The threads that serve connections.
#[derive(Debug, Default)]
pub struct IoThreads {
    threads: RwLock<Vec<IoThread>>,
    /// Number of active threads, counted from the first. The rest get no connections.
    serving: AtomicUsize,
    /// Incremented whenever `serving` is set.
    version: AtomicU64,
    /// Round-robin counter for new connections.
    next: AtomicUsize,
    autoscaler: Mutex<Autoscaler>,
}

/// The last load sample and the scaling state.
#[derive(Debug, Default)]
struct Autoscaler {
    at: Option<Instant>,
    /// Each thread's CPU time at the last sample.
    used: Vec<Duration>,
    /// Total CPU idle time, if it was sampled.
    idle: Option<Duration>,
    /// Consecutive samples that allowed scaling down, and the highest thread count among them.
    scale_down_streak: (u32, usize),
    /// A thread count that could not be started.
    refused: Option<usize>,
}

impl IoThreads {
    /// Starts the initial threads.
    ///
    /// # Errors
    /// A thread or its runtime cannot be created.
    pub fn start(&self, shared: &Arc<Shared>) -> io::Result<()> {
        self.serve_with(shared.config.get().io_threads.unwrap_or(1), shared)
    }

    /// Adjusts the number of active threads. Called periodically.
    pub fn autoscale(&self, shared: &Arc<Shared>) {
        let mut autoscaler = self.autoscaler.lock();
        let serving = self.serving();
        let wanted = match shared.config.get().io_threads {
            Some(count) => count,
            None => match autoscaler.sample(serving, &self.threads.read()) {
                Some(count) => count.min(host::cores()),
                None => return,
            },
        };
        if wanted == serving || autoscaler.refused.is_some_and(|count| count <= wanted) {
            return;
        }
        if let Err(error) = self.serve_with(wanted, shared) {
            autoscaler.refused = Some(wanted);
            tracing::warn!("{serving} threads serve connections, and not {wanted}: {error}");
        }
    }

    fn serve_with(&self, count: usize, shared: &Arc<Shared>) -> io::Result<()> {
        let mut threads = self.threads.write();
        while threads.len() < count {
            let thread = IoThread::start(threads.len(), Arc::clone(shared))?;
            threads.push(thread);
        }
        self.serving.store(count, Ordering::Relaxed);
        self.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Returns the number of active threads.
    pub fn serving(&self) -> usize {
        self.serving.load(Ordering::Relaxed)
    }

    /// Changes whenever connections must be rebalanced.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Assigns a new connection round-robin.
    pub(crate) fn dispatch(&self, arrival: IncomingConnection) {
        let number = self.next.fetch_add(1, Ordering::Relaxed) % self.serving().max(1);
        // If no thread is left, the node is stopping and the connection is dropped.
        self.assign(number, || Some(arrival));
    }

    /// Sends the connection produced by `leave` to thread `number`, if that thread still exists.
    pub(crate) fn assign(&self, number: usize, leave: impl FnOnce() -> Option<IncomingConnection>) {
        if let Some(thread) = self.threads.read().get(number) {
            leave().map(|arrival| thread.assign(arrival));
        }
    }

    /// Stops assigning connections, so that each thread exits after its last one. Returns the join
    /// handles.
    pub fn finish(&self) -> Vec<JoinHandle<()>> {
        let threads = std::mem::take(&mut *self.threads.write());
        threads.into_iter().map(IoThread::finish).collect()
    }
}

impl Autoscaler {
    /// Takes a sample if one is due, and returns the desired thread count if there is a decision.
    fn sample(&mut self, serving: usize, threads: &[IoThread]) -> Option<usize> {
        let now = clock::now();
        let since = self.at.map_or(Duration::MAX, |at| now.duration_since(at));
        if since < SAMPLE_INTERVAL {
            return None;
        }
        let used: Vec<_> = threads.iter().take(serving).map(IoThread::processor_time).collect();
        let before = std::mem::replace(&mut self.used, used);
        let is_first = self.at.replace(now).is_none() || before.len() != self.used.len();
        let spent: Duration =
            self.used.iter().zip(&before).map(|(now, before)| now.saturating_sub(*before)).sum();
        let busy = spent.as_secs_f64() / since.as_secs_f64();
        if is_first || serving == 1 && busy < SATURATED {
            // This sample cannot change the thread count, so skip reading the CPU idle time.
            self.idle = None;
            return None;
        }
        let idle = host::idle_time();
        let idle_before = self.idle.replace(idle)?;
        let idle = idle.saturating_sub(idle_before).as_secs_f64() / since.as_secs_f64();
        let fitting = desired_threads(serving, busy, idle);
        self.scale_down_streak = match self.scale_down_streak {
            _ if fitting >= serving => (0, 0),
            (samples, most) => (samples + 1, most.max(fitting)),
        };
        match self.scale_down_streak {
            (0, _) => Some(fitting),
            (SCALE_DOWN_SAMPLES.., most) => {
                self.scale_down_streak = (0, 0);
                Some(most)
            }
            _ => None,
        }
    }
}

/// Returns the desired thread count, given that `serving` threads used `busy` cores while `idle`
/// cores were free.
fn desired_threads(serving: usize, busy: f64, idle: f64) -> usize {
    if busy >= SATURATED * serving as f64 {
        return if idle < SCALE_UP_IDLE_CORES {
            serving
        } else {
            serving + (idle.round() as usize).clamp(1, serving)
        };
    }
    let part = if idle < CONTENDED_IDLE_CORES { 1.0 } else { TARGET_UTILIZATION };
    ((busy / part).ceil() as usize).clamp(1, serving)
}

#[cfg(test)]
mod tests {
    use super::desired_threads;

    #[test]
    fn more_threads_serve_while_all_are_busy_and_processors_are_idle() {
        assert_eq!(desired_threads(1, 0.98, 1.0), 2);
        assert_eq!(desired_threads(1, 0.98, 7.0), 2, "twice as many at most");
        assert_eq!(desired_threads(4, 3.9, 3.9), 8);
        assert_eq!(desired_threads(4, 3.9, 0.7), 5);
        assert_eq!(desired_threads(1, 0.98, 0.5), 1, "clients take the rest");
        assert_eq!(desired_threads(1, 0.5, 1.5), 1, "it has time left");
    }

    #[test]
    fn scales_down_when_underutilized() {
        assert_eq!(desired_threads(8, 0.0, 8.0), 1);
        assert_eq!(desired_threads(4, 1.3, 2.0), 3);
        assert_eq!(desired_threads(2, 0.7, 1.0), 2, "one would be too busy");
        assert_eq!(desired_threads(2, 0.95, 0.0), 1, "they only wait for each other");
        assert_eq!(desired_threads(2, 1.4, 0.0), 2);
    }
}
