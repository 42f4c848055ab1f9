//! Enforces a tenant's limits on a connection: rate limits, CPU accounting and memory quotas.

use std::cell::Cell;
use std::sync::Arc;

use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;

use super::thread::Scratch;
use super::{Connection, Disconnected, Requests};
use crate::server::acl::tenant::check_arguments;
use crate::server::clients::account::{Account, NAME_OVERHEAD_BYTES, UsageCounter};
use crate::server::clients::rate_limit::TIME_SLICE_NS;
use crate::server::messages::tracking::Mode;
use crate::shard::batch::Batch;

/// Maximum requests per time slice of a tenant's connection.
pub(super) const SLICE_REQUESTS: usize = 64;
/// Fixed charges for untimed work: system calls per slice, decoding per request, and copying.
const SYSCALLS_NS: u64 = 5000;
const REQUEST_NS: u64 = 300;
const BYTES_PER_NS: usize = 2;
/// Limit on a tenant's total pattern bytes per node, since every message is matched against them.
const PATTERN_BYTES_MAX: usize = 32 << 10;
/// Size limit for a connection's name, and for its tracking prefixes, which are compared pairwise.
const NAME_BYTES_MAX: usize = 4 << 10;

/// CPU time used in a connection's current time slice.
#[derive(Debug, Default)]
pub(super) struct CpuUsage {
    ns: Cell<u64>,
    /// Time charged in advance and not yet used.
    expected_ns: Cell<u64>,
    /// Time used since the last rate limit check.
    unpaced_ns: Cell<u64>,
}

/// Refunds the unused advance charge on drop, even if the client disconnects.
struct RefundGuard<'a>(&'a mut Connection, Arc<Account>);

impl Drop for RefundGuard<'_> {
    fn drop(&mut self) {
        self.1.charge(0, self.0.spent.expected_ns.take());
        self.0.spent.unpaced_ns.set(0);
    }
}

impl Connection {
    /// Runs requests once the rate limiter admits them, charging the previous run's CPU time in
    /// advance.
    pub(super) async fn run_rate_limited(
        &mut self,
        account: Arc<Account>,
        scratch: &mut Scratch,
        (requests, bytes): (Requests<'_>, usize),
    ) -> Result<(), Disconnected> {
        let (ops, expected_ns) = (requests.len() as u64, self.spent.ns.take());
        account.add(UsageCounter::BytesIn, bytes as u64);
        self.await_rate_limit(&account, scratch, ops, expected_ns).await?;
        self.spent.expected_ns.set(expected_ns);
        self.charge(SYSCALLS_NS + ops * REQUEST_NS + (bytes / BYTES_PER_NS) as u64);
        let turn = RefundGuard(self, account);
        turn.0.run_requests(scratch, requests).await
    }

    /// Waits for the tenant's rate limiter. No command may be pending.
    pub(super) async fn await_rate_limit(
        &self,
        account: &Account,
        scratch: &mut Scratch,
        ops: u64,
        expected_ns: u64,
    ) -> Result<(), Disconnected> {
        self.spent.unpaced_ns.set(0);
        if account.try_begin(ops, expected_ns) {
            return Ok(());
        }
        Box::pin(async {
            self.socket.flush(&mut scratch.out).await?;
            self.socket
                .wait_sending_messages(account.begin(ops, expected_ns, &self.thread.shared.stop))
                .await
        })
        .await
    }

    /// Charges CPU time to the connection's tenant, if any.
    #[inline]
    pub(super) fn charge(&self, nanos: u64) {
        if let Some(account) = self.session.account() {
            let counted_ns = self.spent.expected_ns.get().min(nanos);
            self.spent.expected_ns.update(|ns| ns - counted_ns);
            self.spent.ns.update(|ns| ns + nanos);
            self.spent.unpaced_ns.update(|ns| ns + nanos);
            account.charge(nanos, counted_ns);
        }
    }

    /// Whether the time slice is used up. Checked after potentially slow commands.
    #[inline]
    pub(super) fn has_used_time_slice(&self) -> bool {
        self.spent.unpaced_ns.get() > TIME_SLICE_NS as u64
    }

    /// Applies the rate limit between two server commands of a tenant's transaction. Closes the
    /// connection if the reply so far exceeds the buffer quota.
    pub(super) async fn throttle_transaction(
        &self,
        reply_bytes: usize,
    ) -> Result<(), Disconnected> {
        let Some(account) = self.session.account() else { return Ok(()) };
        self.client.note_query(reply_bytes);
        account.recount(&self.client);
        if !self.client.is_killed() && self.has_used_time_slice() {
            self.spent.unpaced_ns.set(0);
            Box::pin(account.begin(0, 0, &self.thread.shared.stop)).await;
        }
        if self.client.is_killed() { Err(Disconnected) } else { Ok(()) }
    }

    /// Counts the commands of a batch that a tenant limit rejected.
    #[inline]
    pub(super) fn record_limit_rejections(&self, batch: &Batch) {
        let Some(account) = self.session.account() else { return };
        for (_, code) in batch.failed() {
            match code.as_str() {
                "OOM" | "SNAPSHOTLIMIT" => account.record_rejection("memory"),
                "TIMELIMIT" => account.record_rejection("time"),
                _ => {}
            }
        }
    }

    /// Updates the accounting of the connection's retained memory.
    #[inline]
    pub(super) fn update_retained_bytes(&self) {
        let awaited: usize =
            self.waits_for.iter().map(|word| word.len() + NAME_OVERHEAD_BYTES).sum();
        self.client.set_retained_bytes(self.session.retained_bytes() + awaited);
        if let Some(account) = self.session.account() {
            account.recount(&self.client);
        }
    }

    /// Rejects a tenant's command that would exceed a memory quota.
    pub(super) fn check_limits(
        &self,
        account: &Account,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        use CommandId as Id;
        check_arguments(spec, argv)?;
        let is_queued = self.session.queue.is_some() && spec.timing.is_queued();
        let at_most = |had_bytes: usize, most: usize, what: &str| match had_bytes
            + argv.total_bytes()
            <= most
        {
            true => Ok(()),
            false => Err(WireError::Custom(format!("ERR a tenant has {most} bytes for {what}"))),
        };
        let names = match spec.id {
            // Commands after a login would run as a different user than the one they were checked
            // for.
            Id::Auth | Id::Hello | Id::ConfigSet | Id::PSubscribe if is_queued => {
                return Err(WireError::Static("ERR Command not allowed inside a transaction"));
            }
            Id::PSubscribe => {
                let had_bytes = self.thread.shared.pubsub.pattern_bytes(account.limits().db);
                at_most(had_bytes, PATTERN_BYTES_MAX, "all its patterns on a node")?;
                argv.len()
            }
            Id::ClientSetName | Id::ClientSetInfo | Id::Hello => {
                at_most(0, NAME_BYTES_MAX, "a client's name").map(|()| 0)?
            }
            Id::ClientTracking if argv.len() > 3 => {
                let had_bytes =
                    match self.session.tracked.as_ref().map(|it| &it.tracker.wishes.mode) {
                        Some(Mode::Broadcast(prefixes)) => prefixes.iter().map(|it| it.len()).sum(),
                        _ => 0,
                    };
                let queued_bytes =
                    self.session.queue.as_ref().map_or(0, |queue| queue.server_bytes());
                at_most(had_bytes + queued_bytes, NAME_BYTES_MAX, "a client's prefixes")
                    .map(|()| 0)?
            }
            Id::Subscribe | Id::SSubscribe | Id::Watch => argv.len(),
            _ if may_block(spec, argv) => argv.len(),
            _ => 0,
        };
        if names == 0 && !is_queued {
            return Ok(());
        }
        self.update_retained_bytes();
        account.check_quota((argv.total_bytes() + names * NAME_OVERHEAD_BYTES) as u64)
    }
}
