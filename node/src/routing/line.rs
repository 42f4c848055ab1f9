//! Sends requests about a shard to other nodes, with or without a local replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::forward::{Ask, MORE, TIMED};
use cairn_protocol::cluster::message::{ForwardKind, Forwarded, RefusedCode};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};

use super::reply_parts::split_ticket;
use super::router::TAKEN_OUT;
use crate::raft::runtime::Instant;
use crate::shard::batch::{Submission, Ticket};
use crate::shard::replica::Replica;
use crate::transport::{Call, CallError, Class};

/// How long a batch searches for a leader, and waits once a leader has accepted it. After this long
/// without a leader, batches fail immediately.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a node tries to resolve an unknown outcome. Dedup records are kept much longer.
const DOUBT: Duration = Duration::from_secs(30);
const GRACE: Duration = Duration::from_secs(3);
/// Timeout of a client's command. The caller stops waiting sooner if the leader is gone.
const LONG_COMMAND: Duration = Duration::from_secs(24 * 3600);
/// Timeout of a liveness probe to a former leader.
const FAREWELL: Duration = Duration::from_millis(300);
/// Interval between keepalives for the unread rest of a reply.
const KEEP_ON: Duration = Duration::from_secs(8);
/// Bytes of a large reply that are fetched before any is sent to the client.
const WHOLE_BYTES: usize = 64 << 20;

/// The error for a batch that timed out because its leader was overloaded.
pub(super) const LEADER_BUSY: &str =
    "TRYAGAIN this shard's leader is overloaded: retry the command";

/// Why an attempt ended without replies.
pub(super) enum Again {
    /// Not executed, and a retry would fail too.
    Never(String),
    /// Safe to retry.
    Soon,
    /// Safe to retry after a backoff: too much is in flight to the leader.
    Full,
    /// It may have been executed.
    Unknown,
}

/// The deadline for retrying a batch.
pub(super) struct Patience {
    until: Instant,
    looked: Instant,
    has_grace: bool,
}

impl Patience {
    fn new(now: Instant, lasts: Duration) -> Patience {
        Patience { until: now + lasts, looked: now, has_grace: true }
    }

    /// Whether the deadline has passed. A node that was paused gets one grace period to find the
    /// leader.
    pub fn is_over(&mut self, now: Instant) -> bool {
        let has_stood = now - std::mem::replace(&mut self.looked, now) > GRACE;
        if has_stood && now + GRACE > self.until && std::mem::take(&mut self.has_grace) {
            self.until = now + GRACE;
        }
        now > self.until
    }
}

/// Sends one shard's requests to other nodes.
#[derive(Clone, Copy)]
pub(super) struct Line<'a> {
    /// Any local replica, which provides the transport and the clock.
    pub near: &'a Arc<Replica>,
    /// The target shard.
    pub shard: ShardId,
}

impl Line<'_> {
    pub fn now(&self) -> Instant {
        self.near.executor().now()
    }

    pub async fn rest(&self, duration: Duration) {
        self.near.executor().rest(duration).await;
    }

    /// Returns the request timeout, scaled to the round-trip time.
    pub fn patience(&self) -> Duration {
        self.near.timeouts().allow(PATIENCE, 6)
    }

    /// Starts the deadline for finding the leader.
    pub fn search(&self) -> Patience {
        Patience::new(self.now(), self.patience())
    }

    /// Starts the deadline for resolving an unknown outcome.
    pub fn doubt(&self) -> Patience {
        Patience::new(self.now(), DOUBT.max(self.patience()))
    }

    pub fn farewell(&self) -> Duration {
        self.near.timeouts().allow(FAREWELL, 2)
    }

    /// Whether a node has advertised a feature.
    pub fn has_feature(&self, node: NodeId, feature: u64) -> bool {
        self.near.transport().is_some_and(|transport| transport.has_feature(node, feature))
    }

    pub async fn send(&self, to: NodeId, class: Class, ask: Ask) -> Result<Forwarded, CallError> {
        if let Ask::Several(mut own) = ask {
            // A client has one batch at a time.
            let own = own.pop().expect("what is packed is there");
            return self.send_together(to, own).await;
        }
        let Some(transport) = self.near.transport() else {
            return Err(CallError::Unreachable { to, why: "a group of one".into() });
        };
        let is_clients = matches!(&ask, Ask::Commands(commands) if commands.session != 0);
        let deadline = if is_clients { LONG_COMMAND } else { self.patience() };
        let request = Request::Forward(ask.into());
        let call = Call { to, class, shard: self.shard, request, deadline };
        match transport.call(call).await? {
            Reply::Forward(forwarded) => Ok(forwarded),
            other => {
                let why = format!("{:?} came back", other.kind());
                Err(CallError::BadReply { to, why })
            }
        }
    }

    /// Whether a node answers at all.
    pub async fn still_answers(&self, node: NodeId) -> bool {
        // A no-op, since no client has session 0. Any reply counts.
        let asked = self.send(node, Class::Heartbeat, Ask::Forget { session: 0 });
        tokio::select! {
            biased;
            said = asked => matches!(said, Ok(_) | Err(CallError::Refused { .. })),
            () = self.rest(self.farewell()) => false,
        }
    }

    /// Stores `node`'s reply to a forwarded batch in that batch.
    pub async fn take(
        &self,
        node: NodeId,
        submission: &Arc<Submission>,
        (is_read, is_alone): (bool, bool),
        forwarded: Forwarded,
    ) -> Result<(), Again> {
        let Forwarded::Done { count, flags, payload } = forwarded else { return Err(Again::Soon) };
        // A transaction's replies must be split before any is sent.
        let most = if is_alone { usize::MAX } else { WHOLE_BYTES };
        let (payload, rest) = match flags & MORE {
            0 => (payload, None),
            _ => {
                let fetched = self.fetch(node, payload, most).await;
                fetched.map_err(|error| why_cut_off(&error, is_read))?
            }
        };
        let mut batch = submission.batch();
        batch.take_answer(flags, &payload).map_err(|_| Again::Unknown)?;
        batch.set_rest(rest);
        if flags & TIMED != 0 {
            batch.set_apply_nanos(u64::from(count) * 1000);
        }
        Ok(())
    }

    /// Returns the complete reply that starts with the chunk `first`.
    pub async fn whole(&self, node: NodeId, flags: u32, first: Bytes) -> Result<Bytes, CallError> {
        match flags & MORE {
            0 => Ok(first),
            _ => self.fetch(node, first, usize::MAX).await.map(|(whole, _)| whole),
        }
    }

    /// Fetches a large reply after its first chunk. Stops at about `most` bytes and returns a
    /// ticket for the rest.
    async fn fetch(
        &self,
        node: NodeId,
        first: Bytes,
        most: usize,
    ) -> Result<(Bytes, Option<Ticket>), CallError> {
        let (mut bytes, mut rest) = split_piece(node, first, MORE)?;
        let mut whole = Vec::new();
        while let Some(ticket) = rest
            && whole.len() + bytes.len() < most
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
        let next = self.send(node, Class::Snapshot, Ask::NextPiece { ticket: number }).await?;
        let Forwarded::Done { flags, payload, .. } = next else {
            return Err(CallError::BadReply { to: node, why: "no piece".into() });
        };
        split_piece(node, payload, flags)
    }

    /// Sleeps, then sends a keepalive for the rest of a reply.
    pub async fn keep_wanting(&self, rest: Ticket) {
        self.rest(KEEP_ON).await;
        let Ticket { node, number } = rest;
        // A failure surfaces at the next fetch.
        let _ = self.send(node, Class::Snapshot, Ask::KeepPiece { ticket: number }).await;
    }

    /// Builds the request for a batch. Also returns whether it is read-only, and whether it is a
    /// single transaction. A small batch may be coalesced with others.
    pub fn pack(&self, submission: &Submission, session: u64) -> (Ask, (bool, bool)) {
        let mut batch = submission.batch();
        self.near.name(&mut batch, false);
        let commands = batch.pack(session);
        let kind = (commands.kind == ForwardKind::Read, commands.is_alone);
        let ask = match batch.is_short() {
            true => Ask::Several(vec![commands]),
            false => Ask::Commands(commands),
        };
        (ask, kind)
    }
}

/// Classifies a failed call by whether it can be retried.
pub(super) fn why_failed(error: &CallError, is_read: bool) -> Again {
    match error {
        CallError::TooLong { .. } => Again::Never(
            "ERR a command is too large to forward to the leader: split it".to_owned(),
        ),
        CallError::Refused { refused, .. } if refused.text == TAKEN_OUT => {
            Again::Never(format!("CLUSTERDOWN {TAKEN_OUT}"))
        }
        CallError::Refused { refused, .. } if refused.code == RefusedCode::Malformed => {
            Again::Never(format!(
                "ERR the leader cannot decode this request, perhaps because it runs an older \
                 build: {}",
                refused.text
            ))
        }
        CallError::Refused { refused, .. } if is_read && refused.code == RefusedCode::Failed => {
            Again::Never(format!("ERR {}", refused.text))
        }
        error if error.may_be_executed() && !is_read => {
            tracing::debug!("a write may have been executed: {error}");
            Again::Unknown
        }
        CallError::Full { .. } => Again::Full,
        CallError::Refused { refused, .. } if refused.code == RefusedCode::Busy => Again::Full,
        _ => Again::Soon,
    }
}

/// Classifies a failure to fetch the rest of a reply. The batch itself has been executed.
fn why_cut_off(error: &CallError, is_read: bool) -> Again {
    if is_read { why_failed(error, true) } else { Again::Unknown }
}

/// Splits a chunk into its bytes and the ticket for the rest.
fn split_piece(
    node: NodeId,
    piece: Bytes,
    flags: u32,
) -> Result<(Bytes, Option<Ticket>), CallError> {
    if flags & MORE == 0 {
        return Ok((piece, None));
    }
    let no_ticket = || CallError::BadReply { to: node, why: "no ticket".into() };
    let (number, bytes) = split_ticket(&piece).ok_or_else(no_ticket)?;
    Ok((piece.slice_ref(bytes), Some(Ticket { node, number })))
}
