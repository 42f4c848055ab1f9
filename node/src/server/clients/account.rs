//! A tenant on this node: its connections, what they hold, and what they have used.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_protocol::WireError;
use parking_lot::Mutex;

use super::pace::Pace;
use super::registry::{Client, close_largest};
use crate::ops::clock;
use crate::server::acl::tenant::Tenant;
use crate::server::stop::Stop;

/// The memory of a subscription, or of a key that is watched or waited for, beside its name.
pub const KEPT_NAME_BYTES: usize = 400;
/// A full tenant's connections may still keep this part of [`Tenant::buffer_bytes_max`].
const KEPT_PART: u64 = 8;
/// A connection that waits looks so often whether its limits have changed.
const LOOK: Duration = Duration::from_millis(100);
/// For so long a tenant is shown as being at a limit that it has met.
const AT_LIMIT_MS: u64 = 10_000;

/// A count since the node's start.
#[derive(Clone, Copy, Debug)]
pub enum Count {
    /// Commands.
    Operations,
    /// Their processor time.
    CpuNs,
    /// Bytes of requests.
    BytesIn,
    /// Bytes of replies and messages.
    BytesOut,
    /// Commands and connections that a limit has refused or closed.
    Refusals,
    /// The time for which its rates have held the tenant back.
    ThrottledNs,
}

/// A tenant's account.
#[derive(Debug)]
pub struct Account {
    /// The tenant's name.
    pub name: String,
    pub(super) state: Mutex<State>,
    /// Connections that have to wait stand in line here.
    line: tokio::sync::Mutex<()>,
    /// Those with long messages to send stand here.
    senders: tokio::sync::Mutex<()>,
    /// The bytes of its data, as last seen.
    pub data_bytes: AtomicU64,
    /// The keys of its first databases, as last asked for by a node without a replica of them.
    pub remote_keys: Mutex<Vec<u64>>,
    kept_bytes: AtomicU64,
    client_bytes: AtomicU64,
    cursor_bytes: AtomicU64,
    pub(super) holdings: super::holdings::Holdings,
}

#[derive(Debug)]
pub(super) struct State {
    pub limits: Tenant,
    pub clients: BTreeMap<u64, Arc<Client>>,
    pace: Pace,
    counts: [u64; Count::ThrottledNs as usize + 1],
    /// The limit that it has met last, and when.
    met: Option<(&'static str, u64)>,
}

impl Account {
    /// That of a tenant which has done nothing yet.
    pub fn new(name: &[u8], limits: Tenant) -> Account {
        let (clients, pace, counts) = Default::default();
        let (line, data_bytes, remote_keys, kept_bytes, client_bytes, cursor_bytes) =
            Default::default();
        let state = Mutex::new(State { limits, clients, pace, counts, met: None });
        let name = String::from_utf8_lossy(name).into_owned();
        Account {
            name,
            state,
            line,
            senders: Default::default(),
            data_bytes,
            remote_keys,
            kept_bytes,
            client_bytes,
            cursor_bytes,
            holdings: Default::default(),
        }
    }

    /// The tenant's limits.
    pub fn limits(&self) -> Tenant {
        self.state.lock().limits
    }

    /// Its connections, by rising number.
    pub fn clients(&self) -> Vec<Arc<Client>> {
        self.state.lock().clients.values().cloned().collect()
    }

    /// How many those are.
    pub fn connections(&self) -> u64 {
        self.state.lock().clients.len() as u64
    }

    /// One of its counts.
    pub fn get(&self, count: Count) -> u64 {
        self.state.lock().counts[count as usize]
    }

    /// Raises one of them.
    pub fn add(&self, count: Count, amount: u64) {
        self.state.lock().counts[count as usize] += amount;
    }

    /// The bytes that its connections, cursors, drafts and ids of CAIRN.ONCE hold.
    pub fn buffer_bytes(&self) -> u64 {
        self.client_bytes.load(Relaxed) + self.cursor_bytes.load(Relaxed) + self.holdings.bytes()
    }

    /// The same with its data.
    pub fn held_bytes(&self) -> u64 {
        self.buffer_bytes() + self.data_bytes.load(Relaxed)
    }

    /// Counts a refusal by the limit of that name.
    pub fn refuse(&self, limit: &'static str) {
        self.meet(limit, Count::Refusals, 1);
    }

    fn meet(&self, limit: &'static str, count: Count, amount: u64) {
        let mut state = self.state.lock();
        state.counts[count as usize] += amount;
        state.met = Some((limit, clock::wall_ms()));
    }

    /// The limit that it has met in the last seconds.
    pub fn at_limit(&self) -> Option<&'static str> {
        let (limit, met_ms) = self.state.lock().met?;
        (clock::wall_ms().abs_diff(met_ms) < AT_LIMIT_MS).then_some(limit)
    }

    /// Lets commands begin, unless the tenant or others of its connections have to wait. Their `expected_ns` count at
    /// once, or all connections would begin long commands before the first has ended.
    pub fn try_begin(&self, ops: u64, expected_ns: u64) -> bool {
        self.line.try_lock().is_ok_and(|_first| self.begin_or_wait(ops, expected_ns).is_none())
    }

    fn begin_or_wait(&self, ops: u64, expected_ns: u64) -> Option<Duration> {
        let state = &mut *self.state.lock();
        let wait = state.pace.wait(clock::now(), &state.limits);
        if wait.is_none() {
            state.pace.take(ops, expected_ns as i64);
            state.counts[Count::Operations as usize] += ops;
        }
        wait
    }

    /// Waits until they may begin. A node that stops holds nobody back.
    pub async fn begin(&self, ops: u64, expected_ns: u64, stop: &Stop) {
        let _first = self.line.lock().await;
        while let Some(wait) = self.begin_or_wait(ops, expected_ns).filter(|_| !stop.has_begun()) {
            if wait.is_zero() {
                // The runtime looks at all sockets before this task goes on.
                tokio::task::yield_now().await;
            } else {
                let start = clock::now();
                tokio::time::sleep(wait.min(LOOK)).await;
                self.meet("rate", Count::ThrottledNs, clock::nanos_since(start));
            }
            self.state.lock().pace.end_turn();
        }
    }

    /// Lets all other clients go first, for each of its connections anew: one message may be for hundreds.
    pub async fn await_turn_to_send(&self) {
        let _first = self.senders.lock().await;
        tokio::task::yield_now().await;
    }

    /// Charges the time of commands, of which `expected_ns` counted before.
    pub fn charge(&self, spent_ns: u64, expected_ns: u64) {
        let mut state = self.state.lock();
        state.pace.take(0, spent_ns as i64 - expected_ns as i64);
        state.counts[Count::CpuNs as usize] += spent_ns;
    }

    /// Refuses so many more bytes of subscriptions, transactions and the like, if they do not fit beside the data.
    ///
    /// # Errors
    /// The reply.
    pub fn check_room(&self, bytes: u64) -> Result<(), WireError> {
        let limits = self.limits();
        let left_bytes = limits.memory_bytes.saturating_sub(self.data_bytes.load(Relaxed));
        let most = left_bytes.max(limits.buffer_bytes_max() / KEPT_PART);
        if self.kept_bytes.load(Relaxed) + self.cursor_bytes.load(Relaxed) + bytes <= most {
            return Ok(());
        }
        self.refuse("memory");
        Err(WireError::Custom(format!(
            "OOM this tenant has room for {most} bytes of subscriptions, watched keys, open transactions and cursors: \
             end some, or have its MAXMEMORY raised"
        )))
    }

    /// Counts anew what a connection holds, and closes the largest ones if all together hold too much. Only the
    /// connection's own task calls this.
    pub fn recount(&self, client: &Client) {
        let grown = self.put_counted(client, client.kept_bytes(), client.memory_bytes());
        if grown && self.client_bytes.load(Relaxed) > self.limits().buffer_bytes_max() {
            self.keep_limit();
        }
    }

    /// Returns whether the connection holds more than before.
    pub(super) fn put_counted(&self, client: &Client, kept_bytes: u64, all_bytes: u64) -> bool {
        let put = |own: &AtomicU64, sum: &AtomicU64, bytes: u64| {
            let before = own.load(Relaxed);
            if before != bytes {
                own.store(bytes, Relaxed);
                sum.fetch_add(bytes.wrapping_sub(before), Relaxed);
            }
            bytes > before
        };
        put(&client.counted_kept_bytes, &self.kept_bytes, kept_bytes);
        put(&client.counted_bytes, &self.client_bytes, all_bytes)
    }

    /// Closes its largest connections until the rest hold no more than they may.
    pub fn keep_limit(&self) {
        for _ in 0..close_largest(self.clients(), self.limits().buffer_bytes_max(), |_| false) {
            self.refuse("memory");
        }
    }

    /// Counts the bytes of a cursor until the result is dropped.
    ///
    /// # Errors
    /// As [`Account::check_room`].
    pub fn hold_cursor(self: &Arc<Self>, bytes: u64) -> Result<HeldCursor, WireError> {
        self.check_room(bytes)?;
        self.cursor_bytes.fetch_add(bytes, Relaxed);
        Ok(HeldCursor(Arc::clone(self), bytes))
    }
}

/// The bytes of a cursor in an account.
#[derive(Debug)]
pub struct HeldCursor(Arc<Account>, u64);

impl Drop for HeldCursor {
    fn drop(&mut self) {
        self.0.cursor_bytes.fetch_sub(self.1, Relaxed);
    }
}
