//! A tenant's resource accounting on this node: connections, memory and usage counters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_acl::tenant::Tenant;
use cairn_host::clock;
use cairn_protocol::WireError;
use parking_lot::Mutex;

use super::rate_limit::RateLimiter;
use super::registry::{Client, close_largest};
use crate::acl::tenant_usage::{self, Counts};
use crate::shutdown_signal::Stop;

/// Memory overhead of a subscription, watched key or blocking key, excluding its name.
pub const NAME_OVERHEAD_BYTES: usize = 400;
/// Even at its memory limit, a tenant may keep session state of up to [`Tenant::buffer_bytes_max`]
/// divided by this.
const RETAINED_QUOTA_DIVISOR: u64 = 8;
/// How often a throttled connection rechecks its limits.
const LIMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a tenant is reported as at a limit after hitting it.
const AT_LIMIT_MS: u64 = 10_000;

/// A usage counter. The order is that of the stored [`Counts`].
#[derive(Clone, Copy, Debug)]
pub enum UsageCounter {
    /// Number of commands.
    Operations,
    /// CPU time of commands.
    CpuNs,
    /// Bytes of requests.
    BytesIn,
    /// Bytes of replies and messages.
    BytesOut,
    /// Commands rejected, and connections rejected or closed, because of a limit.
    Refusals,
    /// Time spent throttled by rate limits.
    ThrottledNs,
}

/// A tenant's resource usage on this node.
#[derive(Debug)]
pub struct Account {
    /// The tenant's name.
    pub name: String,
    pub(super) state: Mutex<State>,
    /// FIFO queue of throttled connections.
    throttle_queue: tokio::sync::Mutex<()>,
    /// FIFO queue of connections with large messages to send.
    senders: tokio::sync::Mutex<()>,
    /// The last observed size of the tenant's data.
    pub data_bytes: AtomicU64,
    /// Key counts of the tenant's first 16 databases, cached when this node has no replica of them.
    pub remote_keys: Mutex<Vec<u64>>,
    kept_bytes: AtomicU64,
    client_bytes: AtomicU64,
    cursor_bytes: AtomicU64,
    pub(super) reservations: super::quota_reservations::Reservations,
}

#[derive(Debug)]
pub(super) struct State {
    pub limits: Tenant,
    pub clients: BTreeMap<u64, Arc<Client>>,
    rate_limiter: RateLimiter,
    /// The counters since startup.
    counts: Counts,
    /// This node's counters from before startup, once they have been read.
    earlier_counts: Option<Counts>,
    /// The cumulative counters that were last stored.
    saved_counts: Counts,
    /// The limit hit most recently, and when.
    last_limit_hit: Option<(&'static str, u64)>,
}

impl Account {
    /// Creates an account with no usage.
    pub fn new(name: &[u8], limits: Tenant) -> Account {
        let (clients, rate_limiter, counts) = Default::default();
        let (line, data_bytes, remote_keys, kept_bytes, client_bytes, cursor_bytes) =
            Default::default();
        let state = Mutex::new(State {
            limits,
            clients,
            rate_limiter,
            counts,
            earlier_counts: None,
            saved_counts: Counts::default(),
            last_limit_hit: None,
        });
        let name = String::from_utf8_lossy(name).into_owned();
        Account {
            name,
            state,
            throttle_queue: line,
            senders: Default::default(),
            data_bytes,
            remote_keys,
            kept_bytes,
            client_bytes,
            cursor_bytes,
            reservations: Default::default(),
        }
    }

    /// The tenant's limits.
    pub fn limits(&self) -> Tenant {
        self.state.lock().limits
    }

    /// Returns the connections, ordered by client id.
    pub fn clients(&self) -> Vec<Arc<Client>> {
        self.state.lock().clients.values().cloned().collect()
    }

    /// Returns the number of connections.
    pub fn connections(&self) -> u64 {
        self.state.lock().clients.len() as u64
    }

    /// Returns this node's cumulative counters, given the `stored` ones. The first call must come
    /// before the first save.
    pub fn cumulative(&self, stored: Counts) -> Counts {
        let state = &mut *self.state.lock();
        if state.earlier_counts.is_none() {
            state.saved_counts = stored;
        }
        tenant_usage::sum(*state.earlier_counts.get_or_insert(stored), state.counts)
    }

    /// Whether the counters have grown since they were stored.
    pub fn has_unsaved_usage(&self) -> bool {
        let state = self.state.lock();
        state.saved_counts
            != tenant_usage::sum(state.earlier_counts.unwrap_or_default(), state.counts)
    }

    /// Records that these cumulative counters are stored.
    pub fn mark_saved(&self, counts: Counts) {
        self.state.lock().saved_counts = counts;
    }

    /// Whether the tenant's data has nearly reached a quota that rejects writes.
    pub fn is_full(&self) -> bool {
        self.limits().is_full(self.data_bytes.load(Relaxed))
    }

    /// Returns a counter's value since startup.
    pub fn get(&self, count: UsageCounter) -> u64 {
        self.state.lock().counts[count as usize]
    }

    /// Adds to a counter.
    pub fn add(&self, count: UsageCounter, amount: u64) {
        self.state.lock().counts[count as usize] += amount;
    }

    /// Returns the memory held by the tenant's connections, cursors, drafts and CAIRN.ONCE ids.
    pub fn buffer_bytes(&self) -> u64 {
        self.client_bytes.load(Relaxed)
            + self.cursor_bytes.load(Relaxed)
            + self.reservations.bytes()
    }

    /// Returns the buffer bytes plus the data bytes.
    pub fn held_bytes(&self) -> u64 {
        self.buffer_bytes() + self.data_bytes.load(Relaxed)
    }

    /// Counts a rejection caused by the named limit.
    pub fn record_rejection(&self, limit: &'static str) {
        self.record_limit_hit(limit, UsageCounter::Refusals, 1);
    }

    fn record_limit_hit(&self, limit: &'static str, count: UsageCounter, amount: u64) {
        let mut state = self.state.lock();
        state.counts[count as usize] += amount;
        state.last_limit_hit = Some((limit, clock::wall_ms()));
    }

    /// Returns the limit hit in the last few seconds, if any.
    pub fn at_limit(&self) -> Option<&'static str> {
        let (limit, hit_ms) = self.state.lock().last_limit_hit?;
        (clock::wall_ms().abs_diff(hit_ms) < AT_LIMIT_MS).then_some(limit)
    }

    /// Admits commands unless the tenant is throttled or has connections queued. `expected_ns` is
    /// charged up front; otherwise every connection could start a slow command before the first one
    /// ends.
    pub fn try_begin(&self, ops: u64, expected_ns: u64) -> bool {
        self.throttle_queue
            .try_lock()
            .is_ok_and(|_first| self.begin_or_wait(ops, expected_ns).is_none())
    }

    fn begin_or_wait(&self, ops: u64, expected_ns: u64) -> Option<Duration> {
        let state = &mut *self.state.lock();
        let wait = state.rate_limiter.wait(clock::now(), &state.limits);
        if wait.is_none() {
            state.rate_limiter.take(ops, expected_ns as i64);
            state.counts[UsageCounter::Operations as usize] += ops;
        }
        wait
    }

    /// Waits until the commands are admitted. Throttling stops during shutdown.
    pub async fn begin(&self, ops: u64, expected_ns: u64, stop: &Stop) {
        let _first = self.throttle_queue.lock().await;
        while let Some(wait) = self.begin_or_wait(ops, expected_ns).filter(|_| !stop.is_draining())
        {
            if wait.is_zero() {
                // The runtime polls all sockets before resuming this task.
                tokio::task::yield_now().await;
            } else {
                let start = clock::now();
                tokio::time::sleep(wait.min(LIMIT_POLL_INTERVAL)).await;
                self.record_limit_hit("rate", UsageCounter::ThrottledNs, clock::nanos_since(start));
            }
            self.state.lock().rate_limiter.end_turn();
        }
    }

    /// Makes the tenant's connections take turns sending, and lets other clients run in between.
    /// One message may go to hundreds of connections.
    pub async fn await_turn_to_send(&self) {
        let _first = self.senders.lock().await;
        tokio::task::yield_now().await;
    }

    /// Charges the actual CPU time, less the `expected_ns` already charged.
    pub fn charge(&self, spent_ns: u64, expected_ns: u64) {
        let mut state = self.state.lock();
        state.rate_limiter.take(0, spent_ns as i64 - expected_ns as i64);
        state.counts[UsageCounter::CpuNs as usize] += spent_ns;
    }

    /// Checks that `bytes` more of session state (subscriptions, transactions and so on) fit in the
    /// quota.
    ///
    /// # Errors
    /// An OOM reply.
    pub fn check_quota(&self, bytes: u64) -> Result<(), WireError> {
        let limits = self.limits();
        let left_bytes = limits.memory_bytes.saturating_sub(self.data_bytes.load(Relaxed));
        let max_bytes = left_bytes.max(limits.buffer_bytes_max() / RETAINED_QUOTA_DIVISOR);
        if self.kept_bytes.load(Relaxed) + self.cursor_bytes.load(Relaxed) + bytes <= max_bytes {
            return Ok(());
        }
        self.record_rejection("memory");
        Err(WireError::Custom(format!(
            "OOM this tenant has a quota of {max_bytes} bytes for subscriptions, watched keys, open \
             transactions and cursors: release some, or have its MAXMEMORY raised"
        )))
    }

    /// Updates a connection's memory usage, and closes the largest connections if the quota is
    /// exceeded. Only the connection's own task calls this.
    pub fn recount(&self, client: &Client) {
        let grown = self.set_client_usage(client, client.retained_bytes(), client.memory_bytes());
        if grown && self.client_bytes.load(Relaxed) > self.limits().buffer_bytes_max() {
            self.enforce_buffer_quota();
        }
    }

    /// Updates a connection's memory usage. Returns whether it grew.
    pub(super) fn set_client_usage(
        &self,
        client: &Client,
        kept_bytes: u64,
        all_bytes: u64,
    ) -> bool {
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

    /// Closes the largest connections until the rest are within the quota.
    pub fn enforce_buffer_quota(&self) {
        for _ in 0..close_largest(self.clients(), self.limits().buffer_bytes_max(), |_| false) {
            self.record_rejection("memory");
        }
    }

    /// Charges a cursor's memory to the account until the returned guard is dropped.
    ///
    /// # Errors
    /// See [`Account::check_quota`].
    pub fn reserve_cursor(self: &Arc<Self>, bytes: u64) -> Result<CursorReservation, WireError> {
        self.check_quota(bytes)?;
        self.cursor_bytes.fetch_add(bytes, Relaxed);
        Ok(CursorReservation(Arc::clone(self), bytes))
    }
}

/// A cursor's charge against an account, released on drop.
#[derive(Debug)]
pub struct CursorReservation(Arc<Account>, u64);

impl Drop for CursorReservation {
    fn drop(&mut self) {
        self.0.cursor_bytes.fetch_sub(self.1, Relaxed);
    }
}
