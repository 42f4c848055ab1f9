//! One traffic class's connection to one peer: lazy connect, backoff, and in-flight limits.

use std::future::Future;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_protocol::cluster::Reply;
use cairn_protocol::ids::NodeId;
use futures_util::FutureExt;
use parking_lot::Mutex;
use quinn::Connection;
use tokio::sync::watch;
use tokio::time::{self, Instant};

use super::{CallError, Class, Limits, MessageWriter, Net, close_code, dial, serve, unreachable};
use crate::{LinkState, LinkStatus};

/// A live peer acknowledges a probe within this time, or within three round trips.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// A connection is probed after this much silence while a reply is pending.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Number of probe intervals, plus three round trips, for which a connection may stay silent while
/// the peer replies on other connections. After that it is closed.
const MAX_SILENT_INTERVALS: u32 = 5;

/// Result of a connection attempt. `None` while it is in progress.
type Attempt = Option<Result<Connection, String>>;

enum State {
    Idle,
    Connecting(watch::Sender<Attempt>),
    Up(Connection),
    /// Failed or lost. Not retried before this time.
    Down(Instant),
    /// The peer was removed.
    Forgotten,
}

struct Inner {
    state: State,
    status: LinkStatus,
    waiting_bytes: usize,
    /// Consecutive failed attempts.
    failures: u32,
    /// Failed attempts since the peer was last heard from. Determines the backoff.
    backoff_level: u32,
    was_up: bool,
}

/// One traffic class's connection to one peer.
pub(super) struct Link {
    node: NodeId,
    class: Class,
    inner: Mutex<Inner>,
}

/// The next step for a call that needs a connection.
enum ConnectStep {
    Use(Connection),
    Wait(watch::Receiver<Attempt>),
    /// No attempt is in progress, so this caller starts one.
    Start(watch::Receiver<Attempt>),
    Fail(String),
}

/// Returns the link's connection, connecting if needed.
///
/// # Errors
/// [`CallError::Unreachable`].
pub(super) async fn connection(net: &Arc<Net>, link: &Arc<Link>) -> Result<Connection, CallError> {
    let mut attempt = match link.step() {
        ConnectStep::Use(connection) => return Ok(connection),
        ConnectStep::Fail(why) => return Err(unreachable(link.node, why)),
        ConnectStep::Wait(attempt) => attempt,
        ConnectStep::Start(attempt) => {
            tokio::spawn(attempt_once(net.clone(), link.clone()));
            attempt
        }
    };
    match attempt.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(Ok(connection))) => Ok(connection.clone()),
        Ok(Some(Err(why))) => Err(unreachable(link.node, why.clone())),
        Ok(None) | Err(_) => Err(unreachable(link.node, "it was removed")),
    }
}

/// Dials once, on the class's I/O runtime, and notifies the waiting callers.
async fn attempt_once(net: Arc<Net>, link: Arc<Link>) {
    let peer = net.peer(link.node);
    let addresses = peer.as_ref().map(|peer| peer.addresses()).unwrap_or_default();
    let address = addresses.join(" and ");
    let limit = net.limits.connect_timeout;
    let dialled = dial::dial(&net, Some(link.node), &addresses, Some(link.class));
    let outcome = match time::timeout(limit, dialled).await {
        Ok(Ok((connection, hello))) => {
            if let Some(peer) = peer {
                peer.record_hello(hello);
            }
            Ok(connection)
        }
        Ok(Err(error)) => Err(format!("{address}: {}", error.into_reason())),
        Err(_) => Err(format!("{address} does not answer within {} ms", limit.as_millis())),
    };
    if let Some(connection) = link.finish_attempt(outcome, &net.limits) {
        serve::serve(net, link.node, Some(link.class), connection).await;
    }
}

/// Awaits `answer` while monitoring `connection` for silence. Returns `None` at the deadline `due`.
pub(super) async fn await_reply<T>(
    due: Instant,
    connection: &Connection,
    answers: &AtomicU64,
    answer: impl Future<Output = T>,
) -> Option<T> {
    let (mut answer, mut silence) = (pin!(answer), SilenceMonitor::default());
    loop {
        let next = Instant::now() + PROBE_INTERVAL;
        if let Ok(answer) = time::timeout_at(next.min(due), &mut answer).await {
            return Some(answer);
        }
        if next >= due {
            return None;
        }
        silence.check(connection, answers);
    }
}

/// Monitors a connection with a pending reply.
///
/// QUIC retransmits with exponential backoff (RFC 9002, section 6.2), so after an outage of a few
/// seconds it notices recovery seconds late. New data is sent immediately, unless the congestion
/// window is full. In that case reconnecting is faster, and is done once the peer responds again.
#[derive(Default)]
pub(super) struct SilenceMonitor {
    /// Two counters as of the last check: datagrams received on this connection, and replies from
    /// the peer on any connection.
    before: Option<(u64, u64)>,
    silent_probes: u32,
}

impl SilenceMonitor {
    /// Checks whether the connection has gone silent. Call every [`PROBE_INTERVAL`].
    pub fn check(&mut self, connection: &Connection, answers: &AtomicU64) {
        let now = (connection.stats().udp_rx.datagrams, answers.load(Ordering::Relaxed));
        let before = self.before.replace(now).unwrap_or(now);
        let is_silent = before.0 == now.0;
        self.silent_probes =
            if is_silent { self.silent_probes + u32::from(before.1 != now.1) } else { 0 };
        let rtt_probes = (connection.rtt() * 3).div_duration_f32(PROBE_INTERVAL) as u32;
        if self.silent_probes >= MAX_SILENT_INTERVALS + rtt_probes {
            connection.close(close_code::REPLACED, b"the peer answers on others");
        } else if is_silent {
            send_probe(connection);
        }
    }
}

/// Sends an ack-eliciting packet by opening and resetting a stream, which costs the peer nothing.
/// If the stream limit is reached, there is enough traffic anyway.
fn send_probe(connection: &Connection) {
    if let Some(Ok((send, _))) = connection.open_bi().now_or_never() {
        drop(MessageWriter::new(send));
    }
}

/// Probes a connection and closes it if the peer is gone, without waiting for the idle timeout.
pub(super) async fn close_if_dead(connection: Connection) {
    let received = connection.stats().udp_rx.datagrams;
    let answer = async {
        send_probe(&connection);
        let mut backoff = Backoff::fast();
        while connection.stats().udp_rx.datagrams == received {
            backoff.wait().await;
        }
    };
    let timeout = PROBE_TIMEOUT.max(connection.rtt() * 3);
    if time::timeout(timeout, answer).await.is_err() {
        connection.close(close_code::REPLACED, b"the peer has come from another address");
    }
}

/// Returns the backoff after `failures` consecutive failures.
fn backoff(failures: u32, limits: &Limits) -> Duration {
    let doubled = 1u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    limits.backoff_min.saturating_mul(doubled).min(limits.backoff_max)
}

impl Link {
    pub fn new(node: NodeId, class: Class) -> Link {
        let (state, status) = (State::Idle, LinkStatus::default());
        let inner =
            Inner { state, status, waiting_bytes: 0, failures: 0, backoff_level: 0, was_up: false };
        Link { node, class, inner: Mutex::new(inner) }
    }

    /// Returns the peer and traffic class that identify this link.
    pub fn key(&self) -> (NodeId, Class) {
        (self.node, self.class)
    }

    fn step(&self) -> ConnectStep {
        let mut inner = self.inner.lock();
        match &inner.state {
            State::Up(connection) if connection.close_reason().is_none() => {
                return ConnectStep::Use(connection.clone());
            }
            State::Connecting(attempt) => return ConnectStep::Wait(attempt.subscribe()),
            State::Down(until) if Instant::now() < *until => {
                return ConnectStep::Fail(inner.status.last_error.clone());
            }
            State::Forgotten => return ConnectStep::Fail("it was removed".to_owned()),
            State::Idle | State::Up(_) | State::Down(_) => {}
        }
        let (attempt, outcome) = watch::channel(None);
        inner.state = State::Connecting(attempt);
        ConnectStep::Start(outcome)
    }

    /// Records an attempt's outcome. Returns the connection if it should be served.
    fn finish_attempt(
        &self,
        outcome: Result<Connection, String>,
        limits: &Limits,
    ) -> Option<Connection> {
        let mut inner = self.inner.lock();
        match (&inner.state, &outcome) {
            (State::Forgotten, Ok(connection)) => {
                connection.close(close_code::PEER_REMOVED, b"the peer was removed");
                None
            }
            (State::Forgotten, Err(_)) => None,
            (_, Ok(connection)) => {
                let connection = connection.clone();
                self.log_recovery(inner.failures);
                inner.up(connection.clone());
                Some(connection)
            }
            (_, Err(why)) => {
                self.log_failure(inner.failures, why);
                inner.failed(why.clone(), limits);
                None
            }
        }
    }

    /// Logs only the first failure, and only for one class, because openraft retries continuously.
    fn log_failure(&self, failures: u32, why: &str) {
        if self.class == Class::Replication && failures == 0 {
            tracing::warn!("node {} cannot be reached, retrying: {why}", self.node);
        }
    }

    fn log_recovery(&self, failures: u32) {
        if self.class == Class::Replication && failures > 0 {
            tracing::info!("node {} is reachable again", self.node);
        }
    }

    /// Adopts an incoming connection from the peer, ending any backoff. Heartbeats still use an
    /// outgoing connection, because incoming ones are driven by the thread that carries bulk data.
    pub fn adopt_inbound(&self, inbound: &Connection) {
        let mut inner = self.inner.lock();
        match &inner.state {
            State::Down(_) if self.class == Class::Heartbeat => inner.state = State::Idle,
            State::Idle | State::Down(_) | State::Connecting(_)
                if self.class != Class::Heartbeat =>
            {
                self.log_recovery(inner.failures);
                inner.up(inbound.clone());
            }
            _ => {}
        }
    }

    /// Returns the current connection's id and the reconnect count, if connected.
    pub fn in_use(&self) -> Option<(usize, u64)> {
        let inner = self.inner.lock();
        let State::Up(connection) = &inner.state else { return None };
        Some((connection.stable_id(), inner.status.reconnects))
    }

    /// Returns the current connection if its remote address differs from `from`.
    pub fn connection_to_other_address(&self, from: IpAddr) -> Option<Connection> {
        match &self.inner.lock().state {
            State::Up(connection) => Some(connection.clone())
                .filter(|up| up.remote_address().ip().to_canonical() != from.to_canonical()),
            _ => None,
        }
    }

    /// Records a closed connection. If it was the current one, the next call reconnects.
    pub fn lost(&self, connection: &Connection, why: &str) {
        let mut inner = self.inner.lock();
        let is_it =
            matches!(&inner.state, State::Up(up) if up.stable_id() == connection.stable_id());
        if is_it {
            why.clone_into(&mut inner.status.last_error);
            inner.state = State::Down(Instant::now());
        }
    }

    /// Resets the backoff, including that of an attempt in progress.
    pub fn reset_backoff(&self) {
        let mut inner = self.inner.lock();
        inner.backoff_level = 0;
        if let State::Down(_) = inner.state {
            inner.state = State::Idle;
        }
    }

    /// Closes the link permanently.
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        if let State::Up(connection) = &inner.state {
            connection.close(close_code::PEER_REMOVED, b"the peer was removed");
        }
        inner.state = State::Forgotten;
    }

    /// Returns the link's status, for INFO.
    pub fn status(&self) -> LinkStatus {
        let inner = self.inner.lock();
        let mut status = inner.status.clone();
        (status.state, status.rtt_us) = match &inner.state {
            State::Idle | State::Forgotten => (LinkState::Idle, 0),
            State::Connecting(_) => (LinkState::Connecting, 0),
            State::Up(up) => {
                let rtt_us = u64::try_from(up.rtt().as_micros()).unwrap_or(u64::MAX);
                (LinkState::Connected, rtt_us)
            }
            State::Down(_) => (LinkState::BackingOff, 0),
        };
        status
    }

    /// Admits a call, unless the in-flight limits are reached.
    pub fn admit(self: &Arc<Self>, limits: &Limits, len_bytes: usize) -> Option<CallPermit> {
        let mut inner = self.inner.lock();
        let is_full = inner.status.waiting_calls >= u64::from(limits.calls_max)
            // A request of any size is admitted if nothing else is in flight.
            || inner.waiting_bytes > 0
                && inner.waiting_bytes + len_bytes > limits.calls_bytes_max;
        if is_full {
            inner.status.failed_calls += 1;
            return None;
        }
        inner.status.calls += 1;
        inner.status.waiting_calls += 1;
        inner.waiting_bytes += len_bytes;
        Some(CallPermit { link: self.clone(), len_bytes, received_bytes: None })
    }
}

impl Inner {
    fn up(&mut self, connection: Connection) {
        if self.was_up {
            self.status.reconnects += 1;
        }
        self.was_up = true;
        (self.failures, self.backoff_level) = (0, 0);
        let before = std::mem::replace(&mut self.state, State::Up(connection.clone()));
        if let State::Connecting(attempt) = before {
            attempt.send_replace(Some(Ok(connection)));
        }
    }

    fn failed(&mut self, why: String, limits: &Limits) {
        self.status.last_error.clone_from(&why);
        // If the peer has connected meanwhile, the link is up and no caller is waiting.
        if let State::Connecting(attempt) = &self.state {
            attempt.send_replace(Some(Err(why)));
            self.failures = self.failures.saturating_add(1);
            self.backoff_level = self.backoff_level.saturating_add(1);
            self.state = State::Down(Instant::now() + backoff(self.backoff_level, limits));
        }
    }
}

/// An in-flight call. Dropping it without [`CallPermit::finish`] counts as a failure.
pub(super) struct CallPermit {
    link: Arc<Link>,
    len_bytes: usize,
    received_bytes: Option<usize>,
}

impl CallPermit {
    /// Records the call's outcome.
    pub fn finish(mut self, outcome: &Result<(Reply, usize), CallError>) {
        match outcome {
            Ok((_, len_bytes)) => self.received_bytes = Some(*len_bytes),
            // Store the reason without the node id, because errors built from it later add the id
            // themselves.
            Err(CallError::Unreachable { why, .. }) => {
                why.clone_into(&mut self.link.inner.lock().status.last_error);
            }
            Err(error) => self.link.inner.lock().status.last_error = error.to_string(),
        }
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let mut inner = self.link.inner.lock();
        inner.waiting_bytes -= self.len_bytes;
        inner.status.waiting_calls -= 1;
        inner.status.sent_bytes += self.len_bytes as u64;
        match self.received_bytes {
            Some(len_bytes) => inner.status.received_bytes += len_bytes as u64,
            None => inner.status.failed_calls += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_do_not_nest_the_error_text() {
        let (link, limits) =
            (Arc::new(Link::new(NodeId(7), Class::Replication)), Limits::default());
        assert!(matches!(link.step(), ConnectStep::Start(_)));
        link.finish_attempt(Err("host:1: nobody is there".to_owned()), &limits);
        for _ in 0..3 {
            let ticket = link.admit(&limits, 10).expect("enough capacity");
            let ConnectStep::Fail(why) = link.step() else { panic!("it is tried again at once") };
            let error = unreachable(link.node, why);
            assert_eq!(error.to_string(), "node 7 cannot be reached: host:1: nobody is there");
            ticket.finish(&Err(error));
            assert_eq!(link.status().last_error, "host:1: nobody is there");
        }
    }

    #[test]
    fn backoff_doubles_up_to_the_maximum() {
        let limits = Limits::default();
        let millis = [1, 2, 3, 6, 7, 40, u32::MAX].map(|n| backoff(n, &limits).as_millis());
        assert_eq!(millis, [50, 100, 200, 1600, 2000, 2000, 2000]);
    }
}
