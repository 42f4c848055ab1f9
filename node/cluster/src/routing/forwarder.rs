//! Sends requests about a shard to other nodes, with or without a local replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_host::buffer_budget::BUFFERS;
use cairn_protocol::cluster::forward::{MORE, PeerRequest, TIMED};
use cairn_protocol::cluster::message::{ForwardKind, Forwarded, RefusedCode};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::runtime::Instant;
use cairn_replica::batch::{Submission, Ticket};
use cairn_replica::replica::Replica;
use cairn_transport::{Call, CallError, Class};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::chunked_replies::split_ticket;
use crate::compat::{NODE_REMOVED, refusal_code};

/// How long a batch searches for a leader, and waits once a leader has accepted it. After this long
/// without a leader, batches fail immediately.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node tries to resolve an unknown outcome. Dedup records are kept much longer.
const IN_DOUBT_TIMEOUT: Duration = Duration::from_secs(30);
/// A gap this long between attempts means that the node was paused, and extends the deadline.
const GRACE: Duration = Duration::from_secs(3);
/// Timeout of a client's command. The caller stops waiting sooner if the leader is gone.
const CLIENT_COMMAND_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Timeout of a liveness probe to a former leader.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// Interval between keepalives for the unread rest of a reply.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(8);
/// Bytes of a large reply that are fetched before any is sent to the client, RAM permitting.
const PREFETCH_BYTES: u64 = 64 << 20;
/// Permits for batches in flight to the leader. The total is slightly below the transport's limit,
/// so that control messages always get through. A batch takes one permit per `PERMIT_BYTES`,
/// rounded up.
const PERMITS: u32 = 1000;
const PERMIT_BYTES: usize = 64 << 10;

/// The error for a batch that timed out because its leader was overloaded.
pub(super) const LEADER_BUSY: &str =
    "TRYAGAIN this shard's leader is overloaded: retry the command";
/// The error for a request that found no leader in time.
pub(super) const NO_LEADER: &str =
    "CLUSTERDOWN no leader is known for this shard: a majority of its nodes cannot be reached";

/// Returns the error for the clients of a removed node.
#[cold]
pub fn removed_error() -> String {
    format!("CLUSTERDOWN {NODE_REMOVED}")
}

/// The fields of [`Forwarded::Done`].
pub(super) struct LeaderReply {
    pub count: u32,
    pub flags: u32,
    pub payload: Bytes,
}

/// The properties of a forwarded batch that determine how its reply is handled.
#[derive(Clone, Copy)]
pub(super) struct BatchKind {
    pub is_read: bool,
    is_transaction: bool,
}

/// Why an attempt ended without replies.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AttemptError {
    /// Not executed, and a retry would fail too.
    Rejected(String),
    /// Safe to retry: no working leader was reached.
    NoLeader,
    /// Safe to retry after a backoff: too much is in flight to the leader.
    Overloaded,
    /// The request may have been executed.
    Unknown,
}

/// The deadline for retrying a batch.
pub(super) struct RetryDeadline {
    until: Instant,
    last_check: Instant,
    has_grace: bool,
}

impl RetryDeadline {
    fn new(now: Instant, timeout: Duration) -> RetryDeadline {
        RetryDeadline { until: now + timeout, last_check: now, has_grace: true }
    }

    /// Whether the deadline has passed. A node that was paused gets one grace period to find the
    /// leader.
    pub fn has_expired(&mut self, now: Instant) -> bool {
        let was_paused = now - std::mem::replace(&mut self.last_check, now) > GRACE;
        if was_paused && now + GRACE > self.until && std::mem::take(&mut self.has_grace) {
            self.until = now + GRACE;
        }
        now > self.until
    }
}

/// Backpressure for forwarded batches: a fair semaphore.
#[derive(Debug)]
pub(super) struct ForwardLimit(Semaphore);

impl Default for ForwardLimit {
    fn default() -> ForwardLimit {
        ForwardLimit(Semaphore::new(PERMITS as usize))
    }
}

impl ForwardLimit {
    /// Acquires the permits for a batch of `len_bytes`.
    pub async fn take(&self, len_bytes: usize) -> Option<SemaphorePermit<'_>> {
        let needed = u32::try_from(len_bytes / PERMIT_BYTES + 1).unwrap_or(PERMITS);
        // The semaphore is never closed.
        self.0.acquire_many(needed.min(PERMITS)).await.ok()
    }
}

/// Sends one shard's requests to other nodes.
#[derive(Clone, Copy)]
pub(super) struct Forwarder<'a> {
    /// Any local replica, which provides the transport and the clock.
    pub any_replica: &'a Arc<Replica>,
    /// The target shard.
    pub shard: ShardId,
}

impl Forwarder<'_> {
    pub fn now(&self) -> Instant {
        self.any_replica.executor().now()
    }

    pub async fn sleep(&self, duration: Duration) {
        self.any_replica.executor().sleep(duration).await;
    }

    /// Returns the request timeout, scaled to the round-trip time.
    pub fn request_timeout(&self) -> Duration {
        self.any_replica.timeouts().scale(REQUEST_TIMEOUT, 6)
    }

    /// Starts the deadline for finding the leader.
    pub fn search_deadline(&self) -> RetryDeadline {
        RetryDeadline::new(self.now(), self.request_timeout())
    }

    /// Starts the deadline for resolving an unknown outcome.
    pub fn in_doubt_deadline(&self) -> RetryDeadline {
        RetryDeadline::new(self.now(), IN_DOUBT_TIMEOUT.max(self.request_timeout()))
    }

    pub fn probe_timeout(&self) -> Duration {
        self.any_replica.timeouts().scale(PROBE_TIMEOUT, 2)
    }

    pub async fn send(
        &self,
        to: NodeId,
        class: Class,
        request: PeerRequest,
    ) -> Result<Forwarded, CallError> {
        if let PeerRequest::MultiBatch(mut own) = request {
            // A client has one batch at a time.
            let own = own.pop().expect("`pack` adds one batch");
            return self.send_coalesced(to, own).await;
        }
        let Some(transport) = self.any_replica.transport() else {
            return Err(CallError::Unreachable { to, why: "a group of one".into() });
        };
        let is_from_client =
            matches!(&request, PeerRequest::Commands(commands) if commands.session != 0);
        let deadline = if is_from_client { CLIENT_COMMAND_TIMEOUT } else { self.request_timeout() };
        let request = Request::Forward(request.into());
        let call = Call { to, class, shard: self.shard, request, deadline };
        match transport.call(call).await? {
            Reply::Forward(forwarded) => Ok(forwarded),
            other => {
                let why = format!("{:?} came back", other.kind());
                Err(CallError::BadReply { to, why })
            }
        }
    }

    /// Checks whether a node responds.
    pub async fn is_alive(&self, node: NodeId) -> bool {
        // A no-op, since no client has session 0. Any reply counts.
        let probe = self.send(node, Class::Heartbeat, PeerRequest::Unwatch { session: 0 });
        tokio::select! {
            biased;
            response = probe => matches!(response, Ok(_) | Err(CallError::Refused { .. })),
            () = self.sleep(self.probe_timeout()) => false,
        }
    }

    /// Stores `node`'s reply to a forwarded batch in that batch.
    pub async fn store_reply(
        &self,
        node: NodeId,
        submission: &Arc<Submission>,
        BatchKind { is_read, is_transaction }: BatchKind,
        LeaderReply { count, flags, payload }: LeaderReply,
    ) -> Result<(), AttemptError> {
        // Fetch a transaction's reply in full, because it must be split into its commands' replies
        // before any is sent.
        let max_bytes = match is_transaction {
            true => usize::MAX,
            false => {
                let fitting_bytes = (BUFFERS.limit_bytes() / 32).min(PREFETCH_BYTES);
                self.any_replica.paging.limit_prefetched(PREFETCH_BYTES).min(fitting_bytes) as usize
            }
        };
        let (payload, rest) = match flags & MORE {
            0 => (payload, None),
            _ => {
                let fetched = self.fetch(node, payload, max_bytes).await;
                fetched.map_err(|error| classify_fetch_error(&error, is_read))?
            }
        };
        let mut batch = submission.batch();
        batch.take_answer(flags, &payload).map_err(|_| AttemptError::Unknown)?;
        batch.set_rest(rest);
        if flags & TIMED != 0 {
            batch.set_apply_nanos(u64::from(count) * 1000);
        }
        Ok(())
    }

    /// Returns the complete reply that starts with the chunk `first`.
    pub async fn fetch_whole(
        &self,
        node: NodeId,
        flags: u32,
        first: Bytes,
    ) -> Result<Bytes, CallError> {
        match flags & MORE {
            0 => Ok(first),
            _ => self.fetch(node, first, usize::MAX).await.map(|(whole, _)| whole),
        }
    }

    /// Fetches a large reply after its first chunk. Stops at about `max_bytes` and returns a
    /// ticket for the rest.
    async fn fetch(
        &self,
        node: NodeId,
        first: Bytes,
        max_bytes: usize,
    ) -> Result<(Bytes, Option<Ticket>), CallError> {
        let (mut bytes, mut rest) = split_chunk(node, first, MORE)?;
        let mut whole = Vec::new();
        while let Some(ticket) = rest
            && whole.len() + bytes.len() < max_bytes
        {
            whole.extend_from_slice(&bytes);
            (bytes, rest) = self.fetch_rest(ticket).await?;
        }
        whole.extend_from_slice(&bytes);
        Ok((whole.into(), rest))
    }

    /// Fetches a reply's next chunk, and the ticket for the rest.
    pub async fn fetch_rest(&self, from: Ticket) -> Result<(Bytes, Option<Ticket>), CallError> {
        let Ticket { node, number } = from;
        let next =
            self.send(node, Class::Snapshot, PeerRequest::NextChunk { ticket: number }).await?;
        let Forwarded::Done { flags, payload, .. } = next else {
            return Err(CallError::BadReply { to: node, why: "no piece".into() });
        };
        split_chunk(node, payload, flags)
    }

    /// Sleeps, then sends a keepalive for the rest of a reply.
    pub async fn keep_reply_alive(&self, rest: Ticket) {
        self.sleep(KEEPALIVE_INTERVAL).await;
        let Ticket { node, number } = rest;
        // A failure surfaces at the next fetch.
        let _ =
            self.send(node, Class::Snapshot, PeerRequest::KeepReplyAlive { ticket: number }).await;
    }

    /// Builds the request for a batch. A small batch may be coalesced with others.
    pub fn pack(&self, submission: &Submission, session: u64) -> (PeerRequest, BatchKind) {
        let mut batch = submission.batch();
        self.any_replica.assign_dedup_ids(&mut batch, false);
        let commands = batch.pack(session);
        let is_read = commands.kind == ForwardKind::Read;
        let kind = BatchKind { is_read, is_transaction: commands.is_single_transaction };
        let request = match batch.is_short() {
            true => PeerRequest::MultiBatch(vec![commands]),
            false => PeerRequest::Commands(commands),
        };
        (request, kind)
    }
}

/// Classifies a failed call by whether it can be retried.
pub(super) fn classify_error(error: &CallError, is_read: bool) -> AttemptError {
    match error {
        CallError::TooLong { .. } => AttemptError::Rejected(
            "ERR a command is too large to forward to the leader: split it".to_owned(),
        ),
        CallError::Refused { refused, .. } if refusal_code(refused) == RefusedCode::Removed => {
            AttemptError::Rejected(removed_error())
        }
        CallError::Refused { refused, .. } if refused.code == RefusedCode::Malformed => {
            AttemptError::Rejected(format!(
                "ERR the leader cannot decode this request: {}",
                refused.text
            ))
        }
        CallError::Refused { refused, .. } if is_read && refused.code == RefusedCode::Failed => {
            AttemptError::Rejected(format!("ERR {}", refused.text))
        }
        error if error.may_be_executed() && !is_read => {
            tracing::debug!("a write may have been executed: {error}");
            AttemptError::Unknown
        }
        CallError::Full { .. } => AttemptError::Overloaded,
        CallError::Refused { refused, .. } if refused.code == RefusedCode::Busy => {
            AttemptError::Overloaded
        }
        _ => AttemptError::NoLeader,
    }
}

/// Classifies a failure to fetch the rest of a reply. The batch itself has been executed.
fn classify_fetch_error(error: &CallError, is_read: bool) -> AttemptError {
    if is_read { classify_error(error, true) } else { AttemptError::Unknown }
}

/// Splits a chunk into its bytes and the ticket for the rest.
fn split_chunk(
    node: NodeId,
    chunk: Bytes,
    flags: u32,
) -> Result<(Bytes, Option<Ticket>), CallError> {
    if flags & MORE == 0 {
        return Ok((chunk, None));
    }
    let no_ticket = || CallError::BadReply { to: node, why: "no ticket".into() };
    let (number, bytes) = split_ticket(&chunk).ok_or_else(no_ticket)?;
    Ok((chunk.slice_ref(bytes), Some(Ticket { node, number })))
}

#[cfg(test)]
mod tests {
    use cairn_transport::refused;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_removal_is_recognised_by_its_code_or_its_old_text() {
        let text = "this node was taken out of its cluster: ask another, or start this one with an \
                    empty --dir to have it join again";
        for refused in
            [refused(RefusedCode::Removed, "any text"), refused(RefusedCode::Malformed, text)]
        {
            let error = CallError::Refused { to: NodeId(2), refused };
            assert_eq!(classify_error(&error, false), AttemptError::Rejected(removed_error()));
        }
    }

    #[test]
    fn batches_take_permits_by_size() {
        let limit = ForwardLimit::default();
        let take = |len_bytes| limit.take(len_bytes).now_or_never().flatten();
        let mut taken: Vec<_> = (1..PERMITS).map(|_| take(100).expect("a permit")).collect();
        assert!(take(PERMIT_BYTES).is_none(), "it needs two");
        let last = take(0).expect("the last");
        assert!(take(0).is_none());
        drop(last);
        taken.pop();
        assert!(take(PERMIT_BYTES).is_some());
        taken.clear();
        assert!(take(usize::MAX).is_some(), "alone, whatever its length");
    }
}
