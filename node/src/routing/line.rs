//! What is asked of other nodes about a shard, whether this node has a replica of it or not.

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

/// For so long a batch looks for a leader, and waits for what one has accepted. When there has been
/// none for so long it is not looked for again.
const PATIENCE: Duration = Duration::from_secs(10);
/// For so long a node tries to learn what became of a batch. Receipts are kept far longer.
const DOUBT: Duration = Duration::from_secs(30);
const GRACE: Duration = Duration::from_secs(3);
/// A client's command may take so long. Its caller stops waiting sooner if the leader is gone.
const LONG_COMMAND: Duration = Duration::from_secs(24 * 3600);
/// How long a node that does not lead any more has to say that it is still there.
const FAREWELL: Duration = Duration::from_millis(300);
/// How often somebody who is slow to take an answer has the rest of it kept on.
const KEEP_ON: Duration = Duration::from_secs(8);
/// Of a long answer so much is fetched before any of it is sent to the client.
const WHOLE_BYTES: usize = 64 << 20;

/// The refusal for a batch that its leader had no room for in time.
pub(super) const LEADER_BUSY: &str =
    "TRYAGAIN the node that leads this shard has too much to do: send the command again";

/// Why an attempt ended without replies.
pub(super) enum Again {
    /// It was not executed, and another try would end like this one.
    Never(String),
    /// It may be tried again.
    Soon,
    /// The same, but not at once: too much is on its way to the leader already.
    Full,
    /// It may have been executed.
    Unknown,
}

/// The time for which a batch is tried.
pub(super) struct Patience {
    until: Instant,
    looked: Instant,
    has_grace: bool,
}

impl Patience {
    fn new(now: Instant, lasts: Duration) -> Patience {
        Patience { until: now + lasts, looked: now, has_grace: true }
    }

    /// Whether it has run out. A node that has stood still meanwhile gets a moment to find the leader.
    pub fn is_over(&mut self, now: Instant) -> bool {
        let has_stood = now - std::mem::replace(&mut self.looked, now) > GRACE;
        if has_stood && now + GRACE > self.until && std::mem::take(&mut self.has_grace) {
            self.until = now + GRACE;
        }
        now > self.until
    }
}

/// The way to other nodes, for one shard.
#[derive(Clone, Copy)]
pub(super) struct Line<'a> {
    /// A replica of this node's, of that shard or of another: it knows the other nodes, and the time.
    pub near: &'a Arc<Replica>,
    /// The shard that is spoken of.
    pub shard: ShardId,
}

impl Line<'_> {
    pub fn now(&self) -> Instant {
        self.near.executor().now()
    }

    pub async fn rest(&self, duration: Duration) {
        self.near.executor().rest(duration).await;
    }

    /// How long a batch looks for a leader, and waits for what one has accepted.
    pub fn patience(&self) -> Duration {
        self.near.timeouts().allow(PATIENCE, 6)
    }

    /// The patience with a search for the leader that begins now.
    pub fn search(&self) -> Patience {
        Patience::new(self.now(), self.patience())
    }

    /// The patience with a batch that is in doubt from now on.
    pub fn doubt(&self) -> Patience {
        Patience::new(self.now(), DOUBT.max(self.patience()))
    }

    pub fn farewell(&self) -> Duration {
        self.near.timeouts().allow(FAREWELL, 2)
    }

    /// Whether a node has said that it knows a feature.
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
        // Whatever it says to that: no client has this number.
        let asked = self.send(node, Class::Heartbeat, Ask::Forget { session: 0 });
        tokio::select! {
            biased;
            said = asked => matches!(said, Ok(_) | Err(CallError::Refused { .. })),
            () = self.rest(self.farewell()) => false,
        }
    }

    /// Takes what came of a batch that `node` was asked to execute, into the batch.
    pub async fn take(
        &self,
        node: NodeId,
        submission: &Arc<Submission>,
        (is_read, is_alone): (bool, bool),
        forwarded: Forwarded,
    ) -> Result<(), Again> {
        let Forwarded::Done { count, flags, payload } = forwarded else { return Err(Again::Soon) };
        // The replies of a transaction are told apart before any is sent.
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

    /// All that `node` answers, of which it has sent this.
    pub async fn whole(&self, node: NodeId, flags: u32, first: Bytes) -> Result<Bytes, CallError> {
        match flags & MORE {
            0 => Ok(first),
            _ => self.fetch(node, first, usize::MAX).await.map(|(whole, _)| whole),
        }
    }

    /// A long answer, of which `node` has sent the first piece: the whole of it, or about `most`
    /// bytes and where the rest is.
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

    /// The next piece of what another node keeps, and where the rest is.
    pub async fn fetch_rest(&self, from: Ticket) -> Result<(Bytes, Option<Ticket>), CallError> {
        let Ticket { node, number } = from;
        let next = self.send(node, Class::Snapshot, Ask::NextPiece { ticket: number }).await?;
        let Forwarded::Done { flags, payload, .. } = next else {
            return Err(CallError::BadReply { to: node, why: "no piece".into() });
        };
        split_piece(node, payload, flags)
    }

    /// After a while, has another node keep on what is there of an answer.
    pub async fn keep_wanting(&self, rest: Ticket) {
        self.rest(KEEP_ON).await;
        let Ticket { node, number } = rest;
        // Whether it still has it shows when it is fetched.
        let _ = self.send(node, Class::Snapshot, Ask::KeepPiece { ticket: number }).await;
    }

    /// The request for a batch, whether it only reads, and whether it is a transaction alone. A batch that is
    /// soon answered may travel with others.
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

/// Whether, and how, something may be asked again that failed so.
pub(super) fn why_failed(error: &CallError, is_read: bool) -> Again {
    match error {
        CallError::TooLong { .. } => Again::Never(
            "ERR a command is too long to be sent on to the node that leads: split it".to_owned(),
        ),
        CallError::Refused { refused, .. } if refused.text == TAKEN_OUT => {
            Again::Never(format!("CLUSTERDOWN {TAKEN_OUT}"))
        }
        CallError::Refused { refused, .. } if refused.code == RefusedCode::Malformed => {
            Again::Never(format!(
                "ERR the node that leads cannot read this, perhaps for it is of an older build: {}",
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

/// The same of the rest of an answer. What it answers has been executed, whether the question for the
/// rest was heard or not.
fn why_cut_off(error: &CallError, is_read: bool) -> Again {
    if is_read { why_failed(error, true) } else { Again::Unknown }
}

/// A piece's bytes, and where the rest is.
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
