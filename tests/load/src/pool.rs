//! Open-loop and closed-loop load on a pool of connections, from one thread. Each connection has
//! at most one batch in flight: WAIT blocks its connection, so more would favor servers that need
//! no WAIT.

use std::collections::VecDeque;
use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};

use crate::latencies::Latencies;
use crate::resp::scan;
use crate::workload::{Workload, encode_template};

/// Longer than the 30 seconds after which Cairn gives up on a command.
const TIMEOUT: Duration = Duration::from_secs(40);
const READ_BYTES: usize = 64 << 10;
const TIMER: Token = Token(usize::MAX);
/// An open loop that is behind schedule stops sending after this multiple of its duration.
const OVERTIME: f64 = 1.2;
/// An open loop continues for this share of its duration, without recording latency. Otherwise
/// its last WAITAOF could wait a second for a replica's periodic acknowledgement.
const COOL_DOWN: f64 = 0.05;

/// How fast to send, and for how long. The first limit that is reached ends the load.
#[derive(Clone, Copy, Debug)]
pub struct Limits<'a> {
    /// Batches per second, evenly spaced, or 0 to keep all connections busy.
    pub rate: u64,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The number of requests, which is rounded up to whole batches.
    pub requests: u64,
    /// Set by another thread to end the load.
    pub is_stopped: &'a AtomicBool,
}

/// The result of a load.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Requests that were answered, including the rejected ones and those of the cool-down.
    pub requests: u64,
    /// Requests that got the workload's rejection.
    pub rejected: u64,
    /// The time from when each batch was due, which includes the wait for a free connection, to
    /// its last reply. A batch that was never sent counts as waiting until the end.
    pub latencies: Latencies,
    /// The time until the last reply.
    pub elapsed: Duration,
}

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    output: Vec<u8>,
    written_bytes: usize,
    input: Vec<u8>,
    /// When the batch in flight was due, from the start of the load.
    due: Option<Duration>,
    replies: u64,
}

impl Connection {
    /// Writes as much as the socket takes.
    fn flush(&mut self) -> Result<()> {
        while self.written_bytes < self.output.len() {
            match self.stream.write(&self.output[self.written_bytes..]) {
                Ok(len) => self.written_bytes += len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.written_bytes = 0;
        Ok(())
    }

    /// Reads what has arrived, and calls `on_reply` with each complete reply.
    fn receive(
        &mut self,
        buffer: &mut [u8],
        mut on_reply: impl FnMut(u64, &[u8], bool) -> Result<()>,
    ) -> Result<()> {
        let mut len = buffer.len();
        // A short read has emptied the socket, which saves the call that would say so.
        while len == buffer.len() {
            len = match self.stream.read(buffer) {
                Ok(0) => return Err(Error::other("the server closed a connection")),
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                other => other?,
            };
            self.input.extend_from_slice(&buffer[..len]);
        }
        let mut at = 0;
        while let Some(frame) = scan(&self.input[at..])? {
            on_reply(self.replies, &self.input[at..at + frame.len_bytes], frame.is_failure)?;
            at += frame.len_bytes;
            self.replies += 1;
        }
        self.input.drain(..at);
        Ok(())
    }
}

/// Connections to servers on this machine.
#[derive(Debug)]
pub struct Pool {
    poll: Poll,
    connections: Vec<Connection>,
    /// The connections that send requests and have none in flight.
    idle: VecDeque<usize>,
    subscribers: u64,
    buffer: Vec<u8>,
}

impl Pool {
    /// Makes an empty pool.
    pub fn new() -> Result<Pool> {
        let (connections, idle, buffer) = (Vec::new(), VecDeque::new(), vec![0; READ_BYTES]);
        Ok(Pool { poll: Poll::new()?, connections, idle, subscribers: 0, buffer })
    }

    /// Adds a connection that sends requests, after running the commands of the template `setup`.
    pub fn add_client(&mut self, port: u16, setup: &str) -> Result<()> {
        self.idle.push_back(self.connections.len());
        self.connect(port, setup)
    }

    /// Adds a connection that must receive one message on `channel` for each request.
    pub fn add_subscriber(&mut self, port: u16, channel: &str) -> Result<()> {
        self.subscribers += 1;
        self.connect(port, &format!("SUBSCRIBE {channel}"))
    }

    fn connect(&mut self, port: u16, setup: &str) -> Result<()> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let ((output, commands), start) = (encode_template(setup, 0), Instant::now());
        let mut connection =
            Connection { stream, output, written_bytes: 0, input: vec![], due: None, replies: 0 };
        connection.flush()?;
        while connection.replies < commands {
            fail_after_timeout(start.elapsed())?;
            connection.receive(&mut self.buffer, |_, reply, is_failure| match is_failure {
                true => Err(Error::other(format!("the setup got {}", reply.escape_ascii()))),
                false => Ok(()),
            })?;
        }
        connection.stream.set_nonblocking(true)?;
        let (fd, token) = (connection.stream.as_raw_fd(), Token(self.connections.len()));
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut SourceFd(&fd), token, interest)?;
        self.connections.push(connection);
        Ok(())
    }

    /// Wakes the poll at each interval. Its own timeout would be rounded to milliseconds.
    fn start_timer(&self, interval: Duration) -> Result<OwnedFd> {
        let timer =
            rustix::time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
        let interval = interval.try_into().map_err(Error::other)?;
        let times = Itimerspec { it_interval: interval, it_value: interval };
        rustix::time::timerfd_settime(&timer, TimerfdTimerFlags::empty(), &times)?;
        let registry = self.poll.registry();
        registry.register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;
        Ok(timer)
    }

    /// Sends the load, and waits for all replies and messages. Fails on any that is wrong.
    pub fn run(mut self, workload: Workload, limits: Limits<'_>) -> Result<Outcome> {
        let interval =
            (limits.rate > 0).then(|| Duration::from_secs(1).div_f64(limits.rate as f64));
        let start = Instant::now();
        let timer = interval.map(|interval| self.start_timer(interval)).transpose()?;
        let (outcome, mut events) = (Outcome::default(), Events::with_capacity(1024));
        let mut run = Run { workload, limits, interval, start, sent: 0, messages: 0, outcome };
        let mut last_activity = Duration::ZERO;
        loop {
            run.send_due(&mut self)?;
            let sent = run.sent * run.workload.pipeline;
            let is_answered =
                run.outcome.requests == sent && run.messages == sent * self.subscribers;
            if is_answered && run.is_over(start.elapsed()) {
                return Ok(run.finish());
            }
            match self.poll.poll(&mut events, Some(TIMEOUT)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            for event in &events {
                match &timer {
                    // The timer only restarts once it has been read.
                    Some(timer) if event.token() == TIMER => {
                        _ = rustix::io::read(timer, &mut [0; 8]);
                    }
                    _ => {
                        run.serve(&mut self, event.token().0, event.is_readable())?;
                        last_activity = start.elapsed();
                    }
                }
            }
            fail_after_timeout(start.elapsed() - last_activity)?;
        }
    }
}

fn fail_after_timeout(waited: Duration) -> Result<()> {
    if waited < TIMEOUT { Ok(()) } else { Err(Error::other(format!("no reply for {TIMEOUT:?}"))) }
}

/// The progress of a load.
struct Run<'a> {
    workload: Workload,
    limits: Limits<'a>,
    /// The time between the batches of an open loop.
    interval: Option<Duration>,
    start: Instant,
    /// Batches sent.
    sent: u64,
    /// Messages that the subscribers have received.
    messages: u64,
    outcome: Outcome,
}

impl Run<'_> {
    /// Returns when the next batch of an open loop is due.
    fn next_due(&self) -> Option<Duration> {
        self.interval.map(|interval| interval * self.sent as u32)
    }

    fn is_over(&self, now: Duration) -> bool {
        let Limits { duration, requests, is_stopped, .. } = self.limits;
        let is_late = self.next_due().map_or(now >= duration, |due| {
            due >= duration.mul_f64(1.0 + COOL_DOWN) || now >= duration.mul_f64(OVERTIME)
        });
        let is_complete = self.sent * self.workload.pipeline >= requests;
        self.sent > 0 && (is_late || is_complete || is_stopped.load(Ordering::Relaxed))
    }

    fn send_due(&mut self, pool: &mut Pool) -> Result<()> {
        while let Some(&index) = pool.idle.front() {
            let now = self.start.elapsed();
            let due = self.next_due().unwrap_or(now);
            if due > now || self.is_over(now) {
                break;
            }
            let connection = &mut pool.connections[index];
            (connection.due, connection.replies) = (Some(due), 0);
            self.workload.append_batch(&mut connection.output);
            connection.flush()?;
            pool.idle.pop_front();
            self.sent += 1;
        }
        Ok(())
    }

    /// Handles a connection that is ready.
    fn serve(&mut self, pool: &mut Pool, index: usize, is_readable: bool) -> Result<()> {
        let connection = &mut pool.connections[index];
        connection.flush()?;
        if !is_readable {
            return Ok(());
        }
        let (due, has_subscribers) = (connection.due, pool.subscribers > 0);
        connection.receive(&mut pool.buffer, |index, reply, is_failure| {
            if due.is_some() && index < self.workload.replies_per_batch() {
                self.outcome.rejected += u64::from(self.workload.check(index, reply, is_failure)?);
            } else if has_subscribers && reply.starts_with(b"*3\r\n$7\r\nmessage") {
                self.messages += 1;
            } else {
                return Err(Error::other(format!("unsolicited {}", reply.escape_ascii())));
            }
            Ok(())
        })?;
        self.outcome.elapsed = self.start.elapsed();
        if let Some(due) = due.filter(|_| connection.replies == self.workload.replies_per_batch()) {
            self.outcome.requests += self.workload.pipeline;
            if self.interval.is_none() || due < self.limits.duration {
                self.outcome.latencies.record(self.outcome.elapsed - due);
            }
            connection.due = None;
            pool.idle.push_back(index);
            // At once, so that the server has work while the other replies are read.
            self.send_due(pool)?;
        }
        Ok(())
    }

    fn finish(mut self) -> Outcome {
        let end = self.start.elapsed();
        while let Some(due) = self.next_due().filter(|due| *due < end.min(self.limits.duration)) {
            self.outcome.latencies.record(end - due);
            self.sent += 1;
        }
        self.outcome
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    const DURATION: Duration = Duration::from_millis(200);
    static RUNNING: AtomicBool = AtomicBool::new(false);
    const OPEN: Limits<'_> =
        Limits { rate: 500, duration: DURATION, requests: u64::MAX, is_stopped: &RUNNING };

    /// Loads a server that stalls once, at the first request.
    fn run(stall: Duration, reply: &'static [u8], limits: Limits<'_>) -> Result<Outcome> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let mut pool = Pool::new()?;
        pool.add_client(listener.local_addr()?.port(), "")?;
        thread::spawn(move || -> Result<()> {
            let (mut stream, mut ping) = (listener.accept()?.0, encode_template("PING", 0).0);
            (0..).try_for_each(|number| {
                stream.read_exact(&mut ping)?;
                thread::sleep(stall * u32::from(number == 0));
                stream.write_all(reply)
            })
        });
        pool.run(Workload::new("PING", 0, "", 1), limits)
    }

    #[test]
    fn a_stall_delays_all_requests_that_were_due_meanwhile() {
        for stall in [DURATION * 3 / 4, DURATION * 2] {
            let outcome = run(stall, b"+OK\r\n", OPEN).unwrap();
            assert_eq!(outcome.latencies.count(), 100);
            assert!(outcome.latencies.percentile(50.0) >= stall - DURATION / 2);
            assert!(stall < DURATION || outcome.requests == 1);
        }
    }

    #[test]
    fn a_closed_loop_stops_at_its_limit_and_counts_rejections() {
        let limits = Limits { rate: 0, duration: TIMEOUT, requests: 7, ..OPEN };
        let outcome = run(Duration::ZERO, b"-OOM full\r\n", limits).unwrap();
        assert_eq!((outcome.requests, outcome.rejected), (7, 7));
    }

    #[test]
    fn an_error_or_a_second_reply_fails_the_run() {
        for reply in [&b"-ERR no\r\n"[..], b"+OK\r\n+OK\r\n"] {
            assert!(run(Duration::ZERO, reply, OPEN).is_err());
        }
    }
}
