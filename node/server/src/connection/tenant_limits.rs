//! Enforces a tenant's limits on a connection: rate limits and memory quotas.

use cairn_acl::tenant::check_arguments;
use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_replica::batch::Batch;

use super::Disconnected;
use super::caller::Caller;
use super::scratch_buffers::Scratch;
use super::socket::Socket;
use crate::clients::tenant_account::{Account, NAME_OVERHEAD_BYTES, UsageCounter};
use crate::commands::session::Session;
use crate::messages::tracking::Mode;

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

/// Delays a connection until its tenant's rate limits admit more work.
#[derive(Clone, Copy)]
pub(super) struct RateLimiter<'a> {
    caller: &'a Caller,
    socket: &'a Socket,
}

impl<'a> RateLimiter<'a> {
    #[inline(always)]
    pub(super) fn new(caller: &'a Caller, socket: &'a Socket) -> Self {
        RateLimiter { caller, socket }
    }

    /// Waits until the rate limiter admits `ops` requests of `bytes` in total, and charges the
    /// previous run's CPU time in advance.
    pub(super) async fn begin_run(
        self,
        account: &Account,
        scratch: &mut Scratch,
        ops: u64,
        bytes: usize,
    ) -> Result<(), Disconnected> {
        let expected_ns = self.caller.cpu().take_previous_ns();
        account.add(UsageCounter::BytesIn, bytes as u64);
        self.wait(account, scratch, ops, expected_ns).await?;
        self.caller.cpu().set_prepaid(expected_ns);
        self.caller.charge(SYSCALLS_NS + ops * REQUEST_NS + (bytes / BYTES_PER_NS) as u64);
        Ok(())
    }

    /// Waits for the tenant's rate limiter. No command may be pending.
    pub(super) async fn wait(
        self,
        account: &Account,
        scratch: &mut Scratch,
        ops: u64,
        expected_ns: u64,
    ) -> Result<(), Disconnected> {
        self.caller.cpu().begin_time_slice();
        if account.try_begin(ops, expected_ns) {
            return Ok(());
        }
        Box::pin(async {
            self.socket.flush(&mut scratch.out).await?;
            let admitted = account.begin(ops, expected_ns, &self.caller.thread.shared.stop);
            self.socket.wait_sending_messages(admitted).await
        })
        .await
    }

    /// Applies the rate limit between two server commands of a tenant's transaction. Closes the
    /// connection if the reply so far exceeds the buffer quota.
    pub(super) async fn throttle_transaction(self, reply_bytes: usize) -> Result<(), Disconnected> {
        let Some(account) = self.caller.session.account() else { return Ok(()) };
        self.caller.client.note_query(reply_bytes);
        account.recount(&self.caller.client);
        if !self.caller.client.is_killed() && self.caller.cpu().has_used_time_slice() {
            self.caller.cpu().begin_time_slice();
            Box::pin(account.begin(0, 0, &self.caller.thread.shared.stop)).await;
        }
        if self.caller.client.is_killed() { Err(Disconnected) } else { Ok(()) }
    }
}

/// Counts the commands of a batch that a tenant limit rejected.
#[inline]
pub(super) fn record_limit_rejections(session: &Session, batch: &Batch) {
    let Some(account) = session.account() else { return };
    for code in batch.error_codes() {
        match code {
            b"OOM" | b"SNAPSHOTLIMIT" => account.record_rejection("memory"),
            b"TIMELIMIT" => account.record_rejection("time"),
            _ => {}
        }
    }
}

/// Rejects a tenant's command that would exceed a memory quota.
pub(super) fn check_limits(
    caller: &Caller,
    account: &Account,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> Result<(), WireError> {
    use CommandId as Id;
    check_arguments(spec, argv)?;
    let is_queued = caller.session.queue.is_some() && spec.timing.is_queued();
    let at_most = |had_bytes: usize, limit: usize, what: &str| match had_bytes + argv.total_bytes()
        <= limit
    {
        true => Ok(()),
        false => Err(WireError::Custom(format!("ERR a tenant has {limit} bytes for {what}"))),
    };
    let names = match spec.id {
        // Commands after a login would run as a different user than the one they were checked
        // for.
        Id::Auth | Id::Hello | Id::ConfigSet | Id::PSubscribe if is_queued => {
            return Err(WireError::Static("ERR Command not allowed inside a transaction"));
        }
        Id::PSubscribe => {
            let had_bytes = caller.thread.shared.pubsub.pattern_bytes(account.limits().db);
            at_most(had_bytes, PATTERN_BYTES_MAX, "all its patterns on a node")?;
            argv.len()
        }
        Id::ClientSetName | Id::ClientSetInfo | Id::Hello => {
            at_most(0, NAME_BYTES_MAX, "a client's name").map(|()| 0)?
        }
        Id::ClientTracking if argv.len() > 3 => {
            let had_bytes =
                match caller.session.tracked.as_ref().map(|it| &it.tracker.tracking_options.mode) {
                    Some(Mode::Broadcast(prefixes)) => prefixes.iter().map(|it| it.len()).sum(),
                    _ => 0,
                };
            let queued_bytes =
                caller.session.queue.as_ref().map_or(0, |queue| queue.server_bytes());
            at_most(had_bytes + queued_bytes, NAME_BYTES_MAX, "a client's prefixes").map(|()| 0)?
        }
        Id::Subscribe | Id::SSubscribe | Id::Watch => argv.len(),
        _ if may_block(spec, argv) => argv.len(),
        _ => 0,
    };
    if names == 0 && !is_queued {
        return Ok(());
    }
    caller.update_retained_bytes();
    account.check_quota((argv.total_bytes() + names * NAME_OVERHEAD_BYTES) as u64)
}
