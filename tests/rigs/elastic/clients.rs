//! Clients that write new keys, one at a time, through the nodes that never leave.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_tests::resp::{Conn, Reply};

use crate::dataset::{VALUE_BYTES, new_key};
use crate::options::{Options, REPLICAS};

/// Once a client has added a node's limit divided by this, it deletes its oldest key for each new
/// one. Otherwise a slow shrink would stop fitting.
const BUDGET_DIVISOR: u64 = 30;

/// The clients' writes, errors and latencies.
#[derive(Default)]
pub(crate) struct Written {
    /// The acknowledged keys that they did not delete.
    pub(crate) keys: Vec<u64>,
    pub(crate) waits: Vec<Duration>,
    pub(crate) errors: BTreeMap<String, u64>,
}

struct Client {
    address: SocketAddr,
    conn: Option<Conn>,
    written: Written,
}

impl Client {
    /// Sends a request and records its latency. Returns `None` after recording an error.
    fn call(&mut self, request: &[String]) -> Option<Reply> {
        let start = Instant::now();
        let conn = self.conn.take().map_or_else(|| Conn::open(self.address), Ok);
        let reply =
            conn.and_then(|mut conn| conn.call(request).inspect(|_| self.conn = Some(conn)));
        self.written.waits.push(start.elapsed());
        let error = match reply {
            Ok(reply) if !reply.is_error() => return Some(reply),
            Ok(reply) => reply.text(),
            Err(error) => error.to_string(),
        };
        *self.written.errors.entry(error).or_default() += 1;
        None
    }
}

pub(crate) struct Writers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Written>>,
}

impl Writers {
    pub(crate) fn start(options: &Options, addresses: &[SocketAddr]) -> Writers {
        let (stop, dataset) = (Arc::new(AtomicBool::new(false)), options.dataset);
        let interval = Duration::from_secs(REPLICAS as u64) / options.rate;
        let budget = (options.capacity_bytes(1) / BUDGET_DIVISOR / VALUE_BYTES) as usize;
        let spawn = |&address| {
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                let mut client = Client { address, conn: None, written: Written::default() };
                let mut keys = VecDeque::new();
                while !stop.load(Ordering::Relaxed) {
                    let (key, start) = (new_key(), Instant::now());
                    keys.extend(client.call(&dataset.write(key)).map(|_| key));
                    if keys.len() > budget
                        && let Some(oldest) = keys.pop_front()
                        && client.call(&dataset.delete(oldest)).and_then(|it| it.int()) == Some(0)
                    {
                        // It was evicted or lost, which the next check must count.
                        client.written.keys.push(oldest);
                    }
                    std::thread::sleep(interval.saturating_sub(start.elapsed()));
                }
                client.written.keys.extend(keys);
                client.written
            })
        };
        let threads = addresses.iter().take(REPLICAS).map(spawn).collect();
        Writers { stop, threads }
    }

    pub(crate) fn stop(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Written::default();
        for thread in self.threads {
            let written = thread.join().expect("no client panics");
            all.keys.extend(written.keys);
            all.waits.extend(written.waits);
            for (error, count) in written.errors {
                *all.errors.entry(error).or_default() += count;
            }
        }
        all
    }
}
