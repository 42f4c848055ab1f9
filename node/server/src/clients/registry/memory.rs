//! Per-connection memory accounting and client eviction.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use cairn_host::buffer_budget::{Account, BUFFERS, Reservation};

use super::Client;

/// The memory that a connection has reserved, by purpose.
#[derive(Debug)]
pub struct Buffers {
    /// For a large request, until it has been executed.
    pub request: Reservation,
    /// For the commands after MULTI.
    pub transaction: Reservation,
    /// For replies, until they are sent.
    pub replies: Reservation,
    /// For the requests that arrive while replies are unread.
    pub backlog: Reservation,
    /// Whether input is pending that the backlog has no room for.
    is_backlog_full: AtomicBool,
}

impl Default for Buffers {
    fn default() -> Buffers {
        let account = BUFFERS.account();
        let [request, transaction, replies] = [(); 3].map(|()| account.reservation());
        let (backlog, is_backlog_full) = (account.backlog(), AtomicBool::new(false));
        Buffers { request, transaction, replies, backlog, is_backlog_full }
    }
}

impl Buffers {
    /// Returns the client's account.
    pub fn account(&self) -> &Account {
        self.request.account()
    }

    /// Releases everything, since the client may outlive its connection.
    pub fn release(&self) {
        for reservation in [&self.request, &self.transaction, &self.replies, &self.backlog] {
            reservation.set(0);
        }
    }
}

impl Client {
    /// Records the memory used by the client's subscriptions, transaction, and watched or awaited
    /// keys.
    pub fn set_retained_bytes(&self, bytes: usize) {
        self.kept_bytes.store(bytes as u64, Relaxed);
    }

    /// Returns the bytes of retained session state, including the client's names.
    pub fn retained_bytes(&self) -> u64 {
        self.kept_bytes.load(Relaxed) + self.names_bytes.load(Relaxed)
    }

    /// Returns the retained bytes plus buffered requests, replies and messages.
    pub fn memory_bytes(&self) -> u64 {
        self.retained_bytes()
            + self.query_bytes.load(Relaxed)
            + self.waiting_bytes().max(self.outbox.waiting_bytes())
    }

    /// Records whether input is pending that the backlog has no room for.
    pub fn set_backlog_full(&self, is_full: bool) {
        self.buffers.is_backlog_full.store(is_full, Relaxed);
    }

    /// Whether the node can neither send to the client nor receive from it.
    pub fn is_jammed(&self) -> bool {
        self.waiting_bytes() > 0 && self.buffers.is_backlog_full.load(Relaxed)
    }

    /// Returns the memory that closing the client would free.
    fn buffer_bytes(&self) -> u64 {
        let Buffers { backlog, .. } = &self.buffers;
        self.buffers.account().held_bytes() + backlog.bytes() as u64 + self.outbox.own_bytes()
    }

    /// Returns how long the node has been waiting for the client to read or send more, if it is.
    fn awaited_for(&self, now: Instant) -> Option<Duration> {
        let is_idle = !self.is_being_served() && !self.buffers.account().is_waiting();
        let ms = match self.waiting_bytes() {
            0 if is_idle && self.buffers.account().held_bytes() > 0 => self.idle_ms(now),
            0 => return None,
            _ => self.stalled_ms(now),
        };
        Some(Duration::from_millis(ms))
    }

    /// Whether CLIENT NO-EVICT exempts the client. Ignored for tenants.
    pub fn is_eviction_exempt(&self) -> bool {
        self.no_evict.load(Relaxed) && self.tenant().is_none()
    }
}

/// Closes the largest of the clients that have kept the node waiting for `grace`, until they hold
/// at most `bytes_max` and none of them is first in line for the budget. Returns those closed.
pub fn close_stalled(
    clients: &[Arc<Client>],
    (grace, bytes_max): (Duration, u64),
    now: Instant,
) -> Vec<&Arc<Client>> {
    let is_stalled = |client: &&Arc<Client>| {
        !client.is_killed() && client.awaited_for(now).is_some_and(|time| time >= grace)
    };
    let sized = clients.iter().filter(is_stalled).map(|client| (client.buffer_bytes(), client));
    let mut sized: Vec<_> = sized.filter(|(bytes, _)| *bytes > 0).collect();
    sized.sort_unstable_by_key(|(bytes, client)| (client.is_eviction_exempt(), u64::MAX - bytes));
    let (mut held_bytes, mut closed) = (sized.iter().map(|it| it.0).sum::<u64>(), Vec::new());
    for (bytes, client) in sized {
        if held_bytes > bytes_max || client.buffers.account().is_senior() {
            client.kill();
            held_bytes -= bytes;
            closed.push(client);
        }
    }
    closed
}

/// Closes the clients that use the most memory until the total is at most `bytes_max`. Returns the
/// number closed.
pub fn close_largest(
    clients: Vec<Arc<Client>>,
    bytes_max: u64,
    is_exempt: fn(&Client) -> bool,
) -> u64 {
    let open = clients.into_iter().filter(|client| !client.is_killed() && !is_exempt(client));
    let mut sized: Vec<_> = open.map(|client| (client.memory_bytes(), client)).collect();
    let (mut held_bytes, mut closed) = (sized.iter().map(|(bytes, _)| bytes).sum::<u64>(), 0);
    if held_bytes > bytes_max {
        sized.sort_unstable_by_key(|(bytes, _)| *bytes);
    }
    while let Some((bytes, client)) = sized.pop().filter(|_| held_bytes > bytes_max) {
        client.kill();
        (held_bytes, closed) = (held_bytes - bytes, closed + 1);
    }
    closed
}
