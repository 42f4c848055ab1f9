//! The io threads of a node: how many of them serve, and who gets which connection.
//!
//! The more connections a thread finds ready when it wakes, the fewer system calls each request costs: two threads
//! take a quarter more processor time than one for 50 clients that wait for every reply. So a node begins with one.
//! It takes more while those that serve are busy all the time and processors are idle, and gives them up again.
//! Connections move between two of their requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use super::io_thread::IoThread;
use crate::ops::{clock, host};
use crate::server::Shared;
use crate::server::connection::thread::Arrival;

/// Between two looks at how busy they are.
const LOOK: Duration = Duration::from_millis(400);
/// Looks in a row that must find fewer threads enough.
const LOOKS_FOR_FEWER: u32 = 5;
/// The part of the time from which a thread counts as busy all the time.
const FULL: f64 = 0.9;
/// The part of the time that the threads may be busy if there were fewer of them.
const COMFORTABLE: f64 = 0.6;
/// Idle processors that another thread needs. Clients on the same machine leave less: more threads would only
/// take their processor time.
const FREE: f64 = 0.65;
/// So few idle processors that threads wait for each other.
const SCARCE: f64 = 0.1;

/// The threads that serve connections.
#[derive(Debug, Default)]
pub struct IoThreads {
    threads: RwLock<Vec<IoThread>>,
    /// The first so many get connections; the others have given theirs away.
    serving: AtomicUsize,
    /// How often that has changed.
    version: AtomicU64,
    /// The turn of the next new connection.
    next: AtomicUsize,
    look: Mutex<Look>,
}

/// The state of the threads at the last look.
#[derive(Debug, Default)]
struct Look {
    at: Option<Instant>,
    /// Processor time that each thread had used.
    used: Vec<Duration>,
    /// Time that processors had been idle, if somebody asked.
    idle: Option<Duration>,
    /// Looks in a row that found fewer threads enough, and how many would have been for all of them.
    fewer: (u32, usize),
    /// The system has refused to start more than these.
    refused: Option<usize>,
}

impl IoThreads {
    /// Starts those that serve from the beginning.
    ///
    /// # Errors
    /// When the system refuses a thread or its runtime.
    pub fn start(&self, shared: &Arc<Shared>) -> io::Result<()> {
        self.serve_with(shared.config.get().io_threads.unwrap_or(1), shared)
    }

    /// Has as many serve as suits. To be called again and again.
    pub fn keep_up(&self, shared: &Arc<Shared>) {
        let mut look = self.look.lock();
        let serving = self.serving();
        let wanted = match shared.config.get().io_threads {
            Some(count) => count,
            None => match look.again(serving, &self.threads.read()) {
                Some(count) => count.min(host::cores()),
                None => return,
            },
        };
        if wanted == serving || look.refused.is_some_and(|count| count <= wanted) {
            return;
        }
        if let Err(error) = self.serve_with(wanted, shared) {
            look.refused = Some(wanted);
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

    /// How many serve.
    pub fn serving(&self) -> usize {
        self.serving.load(Ordering::Relaxed)
    }

    /// Changes whenever connections are to find a place anew.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Gives a new connection to the thread whose turn it is.
    pub(crate) fn deal(&self, arrival: Arrival) {
        let number = self.next.fetch_add(1, Ordering::Relaxed) % self.serving().max(1);
        // Without threads the node is stopping.
        self.give(number, || Some(arrival));
    }

    /// Gives a thread the connection that `leave` makes ready, if there is such a thread (still).
    pub(crate) fn give(&self, number: usize, leave: impl FnOnce() -> Option<Arrival>) {
        if let Some(thread) = self.threads.read().get(number) {
            leave().map(|arrival| thread.give(arrival));
        }
    }

    /// Tells all of them that nothing more comes: they end when their connections have. The handles tell when.
    pub fn finish(&self) -> Vec<JoinHandle<()>> {
        let threads = std::mem::take(&mut *self.threads.write());
        threads.into_iter().map(IoThread::finish).collect()
    }
}

impl Look {
    /// Looks again, if it is time; says how many threads should serve.
    fn again(&mut self, serving: usize, threads: &[IoThread]) -> Option<usize> {
        let now = clock::now();
        let since = self.at.map_or(Duration::MAX, |at| now.duration_since(at));
        if since < LOOK {
            return None;
        }
        let used: Vec<_> = threads.iter().take(serving).map(IoThread::processor_time).collect();
        let before = std::mem::replace(&mut self.used, used);
        let is_first = self.at.replace(now).is_none() || before.len() != self.used.len();
        let spent: Duration =
            self.used.iter().zip(&before).map(|(now, before)| now.saturating_sub(*before)).sum();
        let busy = spent.as_secs_f64() / since.as_secs_f64();
        if is_first || serving == 1 && busy < FULL {
            // Idle processors do not matter then, and are not asked for.
            self.idle = None;
            return None;
        }
        let idle = host::idle_time();
        let idle_before = self.idle.replace(idle)?;
        let idle = idle.saturating_sub(idle_before).as_secs_f64() / since.as_secs_f64();
        let fitting = fitting(serving, busy, idle);
        self.fewer = match self.fewer {
            _ if fitting >= serving => (0, 0),
            (looks, most) => (looks + 1, most.max(fitting)),
        };
        match self.fewer {
            (0, _) => Some(fitting),
            (LOOKS_FOR_FEWER.., most) => {
                self.fewer = (0, 0);
                Some(most)
            }
            _ => None,
        }
    }
}

/// How many threads suit, where `serving` have used the time of `busy` processors, and `idle` had nothing to do.
fn fitting(serving: usize, busy: f64, idle: f64) -> usize {
    if busy >= FULL * serving as f64 {
        return if idle < FREE {
            serving
        } else {
            serving + (idle.round() as usize).clamp(1, serving)
        };
    }
    let part = if idle < SCARCE { 1.0 } else { COMFORTABLE };
    ((busy / part).ceil() as usize).clamp(1, serving)
}

#[cfg(test)]
mod tests {
    use super::fitting;

    #[test]
    fn more_threads_serve_while_all_are_busy_and_processors_are_idle() {
        assert_eq!(fitting(1, 0.98, 1.0), 2);
        assert_eq!(fitting(1, 0.98, 7.0), 2, "twice as many at most");
        assert_eq!(fitting(4, 3.9, 3.9), 8);
        assert_eq!(fitting(4, 3.9, 0.7), 5);
        assert_eq!(fitting(1, 0.98, 0.5), 1, "clients take the rest");
        assert_eq!(fitting(1, 0.5, 1.5), 1, "it has time left");
    }

    #[test]
    fn fewer_serve_where_those_have_time_enough() {
        assert_eq!(fitting(8, 0.0, 8.0), 1);
        assert_eq!(fitting(4, 1.3, 2.0), 3);
        assert_eq!(fitting(2, 0.7, 1.0), 2, "one would be too busy");
        assert_eq!(fitting(2, 0.95, 0.0), 1, "they only wait for each other");
        assert_eq!(fitting(2, 1.4, 0.0), 2);
    }
}
