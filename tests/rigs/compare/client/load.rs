//! Open-loop and closed-loop load on a connection pool. Each connection has at most one batch in
//! flight: WAIT blocks its connection, so more would favor servers that need no WAIT.

use std::io::{ErrorKind, Result};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use crate::resp::{Connection, Reply, TIMEOUT, request};
use crate::sys::{PollFd, wait_readable};
use crate::workload::Workload;
use crate::{common, fail, timing};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An open loop that is behind schedule stops sending after this multiple of its duration.
const OVERTIME: f64 = 1.2;
/// An open loop continues for this share of its duration, without recording latency. Otherwise
/// its last WAITAOF could wait a second for a replica's periodic acknowledgement.
const COOL_DOWN: f64 = 0.05;

#[derive(Default)]
pub struct Outcome {
    /// Batches that were answered, including those of the cool-down.
    pub batches: u64,
    /// Commands that a full cache rejected with OOM.
    pub rejected: u64,
    pub latencies: Vec<Duration>,
    /// Time until the last measured reply.
    elapsed: Duration,
    pub per_second: f64,
}

struct Client {
    connection: Connection,
    random: u64,
    /// When the batch in flight was due.
    due: Option<Instant>,
    replies: u64,
}

pub struct Pool {
    clients: Vec<Mutex<Client>>,
    workload: Workload,
}

impl Pool {
    pub fn open(port: u16, size: usize, workload: Workload, mut seed: u64) -> Result<Pool> {
        let mut clients = Vec::new();
        for _ in 0..size {
            let mut connection = Connection::open(port)?;
            // Keeps the server's cost of accepting out of the measurement.
            connection.call(&request(&[b"PING"]))?;
            let random = common::next_random(&mut seed);
            clients.push(Mutex::new(Client { connection, random, due: None, replies: 0 }));
        }
        Ok(Pool { clients, workload })
    }

    fn client(&self, index: usize) -> std::sync::MutexGuard<'_, Client> {
        self.clients[index].lock().expect("no thread panics")
    }

    fn send(&self, index: usize, due: Instant, buffer: &mut Vec<u8>) -> Result<()> {
        let mut client = self.client(index);
        buffer.clear();
        self.workload.append_batch(buffer, &mut client.random);
        (client.due, client.replies) = (Some(due), 0);
        client.connection.send(buffer)
    }

    /// Reads from a readable connection. Returns when its batch was due, if now complete.
    fn read(&self, index: usize, outcome: &mut Outcome) -> Result<Option<Instant>> {
        let mut completed = None;
        let mut client = self.client(index);
        client.connection.fill()?;
        while let Some(reply) = client.connection.take()? {
            if client.due.is_none() {
                return fail(format!("unsolicited {reply:?}"));
            }
            match reply {
                Reply::Error(text) if text.starts_with("OOM") => outcome.rejected += 1,
                _ => self.workload.check(client.replies, &reply)?,
            }
            client.replies += 1;
            if client.replies == self.workload.replies_per_batch() {
                completed = client.due.take();
                outcome.batches += 1;
            }
        }
        Ok(completed)
    }

    /// Receives until nothing is in flight and no other thread `is_sending`. Calls `on_idle` with
    /// each connection that completes a batch. Measures the batches that are due within `window`.
    fn receive(
        &self,
        start: Instant,
        window: Duration,
        is_sending: impl Fn() -> bool,
        mut on_idle: impl FnMut(usize) -> Result<()>,
    ) -> Result<Outcome> {
        let all = || 0..self.clients.len();
        let mut fds = Vec::from_iter(all().map(|at| PollFd::new(self.client(at).connection.fd())));
        let (mut outcome, mut last_reply) = (Outcome::default(), start);
        while is_sending() || all().any(|at| self.client(at).due.is_some()) {
            match wait_readable(&mut fds, POLL_INTERVAL) {
                Err(error) if error.kind() != ErrorKind::TimedOut => return Err(error),
                Err(_) if last_reply.elapsed() > TIMEOUT => {
                    return fail(format!("no reply for {TIMEOUT:?}"));
                }
                _ => {}
            }
            for index in all().filter(|&at| fds[at].is_ready()) {
                if let Some(due) = self.read(index, &mut outcome)? {
                    last_reply = Instant::now();
                    if due - start < window {
                        outcome.latencies.push(last_reply - due);
                        outcome.elapsed = last_reply - start;
                    }
                    on_idle(index)?;
                }
            }
        }
        Ok(outcome)
    }

    /// Keeps all connections busy until `duration` has passed or `max_commands` are sent.
    pub fn closed_loop(&self, duration: Duration, max_commands: u64) -> Result<Outcome> {
        let (start, mut sent, mut buffer) = (Instant::now(), 0, Vec::new());
        let mut send_next = |index| {
            if sent >= max_commands || (sent > 0 && start.elapsed() >= duration) {
                return Ok(());
            }
            sent += self.workload.pipeline;
            self.send(index, Instant::now(), &mut buffer)
        };
        (0..self.clients.len()).try_for_each(&mut send_next)?;
        let mut outcome = self.receive(start, Duration::MAX, || false, send_next)?;
        outcome.per_second = (sent - outcome.rejected) as f64 / outcome.elapsed.as_secs_f64();
        Ok(outcome)
    }

    /// Sends `rate` batches per second. Latency counts from when a batch was due, so it includes
    /// the wait for a connection. A batch that was never sent counts as waiting until the end.
    pub fn open_loop(&self, duration: Duration, rate: u64) -> Result<Outcome> {
        let (release, idle) = mpsc::channel();
        (0..self.clients.len()).for_each(|index| release.send(index).expect("the receiver exists"));
        let start = Instant::now();
        let send_all = move || -> Result<()> {
            let mut buffer = Vec::new();
            let schedule = timing::schedule(rate, duration.mul_f64(1.0 + COOL_DOWN));
            for (due, index) in schedule.zip(idle) {
                thread::sleep(due.saturating_sub(start.elapsed()));
                self.send(index, start + due, &mut buffer)?;
                if start.elapsed() > duration.mul_f64(OVERTIME) {
                    break;
                }
            }
            Ok(())
        };
        let mut outcome = thread::scope(|scope| {
            let sender = scope.spawn(send_all);
            // Releasing fails only once the sender has finished.
            let on_idle = move |index| release.send(index).or(Ok(()));
            let outcome = self.receive(start, duration, || !sender.is_finished(), on_idle)?;
            sender.join().expect("no thread panics").map(|()| outcome)
        })?;
        outcome.elapsed = outcome.elapsed.max(duration);
        outcome.per_second = outcome.latencies.len() as f64 / outcome.elapsed.as_secs_f64();
        let unsent = timing::schedule(rate, duration).skip(outcome.latencies.len());
        outcome.latencies.extend(unsent.map(|due| outcome.elapsed - due));
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    const DURATION: Duration = Duration::from_millis(200);

    /// Connects to a server that stalls once, at the first measured request.
    fn pool(stall: Duration, reply: &'static [u8]) -> Pool {
        let bind = |port| TcpListener::bind(("127.0.0.1", port)).ok();
        let listener = (21100..21200).find_map(bind).expect("a free port");
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || -> Result<()> {
            let (mut stream, mut ping) = (listener.accept()?.0, request(&[b"PING"]));
            (0..).try_for_each(|number| {
                stream.read_exact(&mut ping)?;
                thread::sleep(stall * u32::from(number == 1));
                stream.write_all(reply)
            })
        });
        Pool::open(port, 1, Workload::new("PING", "ok", "", 1).unwrap(), 1).unwrap()
    }

    #[test]
    fn a_stall_delays_all_requests_that_were_due_meanwhile() {
        for stall in [DURATION * 3 / 4, DURATION * 2] {
            let mut outcome = pool(stall, b"+OK\r\n").open_loop(DURATION, 500).unwrap();
            assert_eq!(outcome.latencies.len(), 100);
            assert!(timing::percentile(&mut outcome.latencies, 50) >= Some(stall - DURATION / 2));
            assert!(stall < DURATION || outcome.per_second <= 5.0);
        }
    }

    #[test]
    fn a_closed_loop_stops_at_its_limit_and_counts_rejections() {
        let outcome = pool(Duration::ZERO, b"-OOM full\r\n").closed_loop(TIMEOUT, 7).unwrap();
        assert_eq!((outcome.batches, outcome.rejected), (7, 7));
    }

    #[test]
    fn an_error_reply_fails_the_run() {
        assert!(pool(Duration::ZERO, b"-ERR no\r\n").open_loop(DURATION, 500).is_err());
    }
}
