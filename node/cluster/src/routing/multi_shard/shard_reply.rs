//! Materializes one shard's reply to a batch: runs deferred reads and fetches remaining chunks.

use cairn_host::buffer_budget::{Reservation, SMALL_BYTES};
use cairn_protocol::resp::{Proto, Writer};
use cairn_protocol::{WireError, fuel};
use cairn_replica::batch::replies::{SentCommand, ends};
use cairn_replica::batch::{Batch, Submission};
use cairn_replica::pinned_read::PinnedRead;

use super::super::ShardRoute;
use super::super::router::UnknownOutcome;

/// A reply is held here, and where it is merged with those of other shards.
const COPIES: usize = 2;

/// A shard's reply to one command.
#[derive(Clone, Debug, Default)]
pub struct ShardReply {
    /// The whole reply.
    pub reply: Vec<u8>,
    /// Another shard owns some or all of the keys.
    pub is_wrong_shard: bool,
}

/// The replies to a batch.
#[derive(Debug)]
pub struct LaneReplies {
    /// All replies, concatenated.
    pub replies: Vec<u8>,
    /// The end offset of each reply.
    pub ends: Vec<usize>,
    /// For each reply, the command to resend to another shard, if any. Empty if none must be
    /// resent.
    pub again: Vec<Option<SentCommand>>,
}

impl LaneReplies {
    /// Iterates over the replies, each with whether its command must be resent to another shard.
    pub fn each(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).enumerate().map(|(at, (&from, &end))| {
            (&self.replies[from..end], self.again.get(at).is_some_and(Option::is_some))
        })
    }
}

/// Collects the replies of a batch executed through `route`. `take` moves out and counts those
/// already available. `memory` grows with the rest, and a read that does not fit gets an error.
///
/// # Errors
/// [`UnknownOutcome`] if part of them is unavailable.
pub async fn take_lane(
    route: &ShardRoute,
    submission: &Submission,
    memory: &Reservation,
    take: impl FnOnce(&mut Batch, &mut Vec<u8>),
) -> Result<LaneReplies, UnknownOutcome> {
    let (silent, elsewhere, sent, deferred, mut rest, known) = {
        let mut batch = submission.batch();
        let elsewhere = batch.take_misrouted();
        let sent = if elsewhere.is_some() { batch.sent() } else { Vec::new() };
        let (deferred, rest) = (batch.take_deferred(), batch.take_rest());
        let (silent, mut known) = (batch.silent_steps(), Vec::new());
        take(&mut batch, &mut known);
        (silent, elsewhere, sent, deferred, rest, known)
    };
    // These replies exist already, so waiting would only keep them longer.
    let ready = memory.account().reservation();
    ready.set(if known.len() > SMALL_BYTES { COPIES * known.len() } else { 0 });
    memory.absorb(ready);
    let (mut replies, mut from) = (Vec::new(), 0);
    for (at, read) in deferred {
        replies.extend_from_slice(&known[from..at]);
        from = at;
        let (is_silent, _turn) = (read.silent, read.turn().await);
        let reply = run_whole(read, memory).await;
        match reply {
            _ if is_silent => {}
            Ok(reply) if replies.is_empty() => replies = reply,
            Ok(reply) => replies.extend_from_slice(&reply),
            Err(error) => Writer::new(&mut replies, Proto::Resp2).error(&error),
        }
    }
    match replies.is_empty() {
        true => replies = known,
        false => replies.extend_from_slice(&known[from..]),
    }
    while let Some(ticket) = rest {
        let (more, next) = route.fetch_rest(ticket).await.map_err(|_| UnknownOutcome)?;
        memory.grow(COPIES * more.len()).await.map_err(|_| UnknownOutcome)?;
        replies.extend_from_slice(&more);
        rest = next;
    }
    // Each command must have exactly one reply, or later replies would be misattributed.
    let ends = ends(&replies, &silent).ok_or(UnknownOutcome)?;
    let refused = elsewhere.map_or(Vec::new(), |elsewhere| elsewhere.marks(ends.len()));
    let again = sent.into_iter().zip(refused).map(|(sent, no)| sent.filter(|_| no)).collect();
    Ok(LaneReplies { replies, ends, again })
}

/// Runs a deferred read, and adds the copies of its reply to `memory`.
async fn run_whole(read: PinnedRead, memory: &Reservation) -> Result<Vec<u8>, WireError> {
    let work = move || {
        let reply = read.run_whole();
        fuel::need_memory((COPIES - 1) * reply.len());
        reply
    };
    let (reply, reserved) = memory.account().run(work).await?;
    reserved.set(COPIES * reply.len());
    memory.absorb(reserved);
    Ok(reply)
}
