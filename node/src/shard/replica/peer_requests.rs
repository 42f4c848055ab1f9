//! Answers what other members ask, by openraft or by what the replica knows itself.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_protocol::cluster::message::{AppendReply, Refused, RefusedCode, Vote};
use cairn_protocol::cluster::{Reply, Request};
use cairn_store::Imported;
use cairn_store::log::LogError;
use tokio::sync::oneshot;

use crate::raft::consensus::Consensus;
use crate::shard::replica::Replica;
use crate::transport::{self, BoxFuture};

/// Why a member stops that was put back to an earlier state.
const REVERTED: &str = "entries that this node had acknowledged to its leader are gone: what lies in \
                        its --dir is older than what it last ran with (a restored copy, or a machine \
                        put back to a snapshot?); start it with an empty --dir, and it joins again as \
                        a new member";

/// The last entry that a leader says is agreed, and whether it is of the leader's own term; 0 for none,
/// or for who says nothing of it.
fn agreed_by(request: &Request) -> (u64, bool) {
    let said = match request {
        Request::Append(append) => append.commit.map(|commit| (commit, append.vote)),
        Request::Heartbeat(heartbeat) => {
            heartbeat.groups.iter().find_map(|beat| beat.commit.map(|commit| (commit, beat.vote)))
        }
        _ => None,
    };
    said.map_or((0, false), |(commit, vote)| (commit.index.0, commit.term == vote.term))
}

/// Whether it says that what the asker knows this member to have is not there: a heartbeat names what
/// the member has acknowledged last, so that is lost.
fn has_lost(reply: &Reply) -> bool {
    let is_gone = |outcome: &Option<AppendReply>| matches!(outcome, Some(AppendReply::Conflict));
    matches!(reply, Reply::Heartbeat(reply) if reply.groups.iter().any(|group| is_gone(&group.outcome)))
}

/// Whether it says that the asker is followed.
fn is_followed(reply: &Reply) -> bool {
    match reply {
        Reply::Append(reply) => *reply == AppendReply::Success,
        Reply::Heartbeat(reply) => {
            reply.groups.iter().any(|group| group.outcome == Some(AppendReply::Success))
        }
        _ => false,
    }
}

impl Replica {
    /// Answers what another member asks.
    pub fn answer(self: &Arc<Self>, request: Request) -> BoxFuture<Result<Reply, Refused>> {
        let unavailable = |text: &str| {
            let refused = transport::refused(RefusedCode::Unavailable, text);
            Box::pin(std::future::ready(Err(refused))) as BoxFuture<_>
        };
        if let Some(stopped) = self.stop_reason() {
            self.hear_leader(&request);
            return unavailable(&stopped.reason);
        }
        let is_refused = match request {
            Request::TransferLeader(_) => {
                self.progress.is_aside.load(Ordering::SeqCst) || self.stuck().is_some()
            }
            // openraft would install it behind the entry that is stuck.
            Request::SnapshotBegin(_) | Request::SnapshotChunk(_) | Request::SnapshotEnd(_) => {
                self.stuck().is_some()
            }
            _ => false,
        };
        if is_refused {
            return unavailable("what is agreed cannot be applied for now");
        }
        if let Request::Append(append) = &request
            && !append.entries.is_empty()
            && let Some(refusal) = self.log.refusal()
        {
            // What is left of its log is for votes.
            return unavailable(&refusal.to_string());
        }
        if self.abstains(&request) {
            return unavailable("started a moment ago: earlier promises may still bind");
        }
        let Some(consensus) = self.consensus.get() else {
            return unavailable("the group is starting");
        };
        if let Request::SnapshotBegin(_) | Request::SnapshotChunk(_) | Request::SnapshotEnd(_) =
            request
        {
            return Box::pin(Arc::clone(self).receive(request));
        }
        let shard = self.shard;
        let is_promise = matches!(request, Request::Append(_) | Request::Vote(_));
        let (agreed, is_whole) = agreed_by(&request);
        let request = self.hold_back_commit(request);
        if let Request::Append(append) = &request
            && self.log.has_taken_over()
            && consensus.accept(&self.executor, append)
        {
            self.note_followed(agreed, is_whole);
            self.drive();
            return Box::pin(std::future::ready(Ok(Reply::Append(AppendReply::Success))));
        }
        let consensus = consensus.clone();
        let task = async move { consensus.answer(shard, request).await };
        let answer = self.executor.within(|| self.executor.spawn(task));
        // Here and now, rather than by a thread that would have to be woken.
        self.drive();
        let replica = Arc::clone(self);
        Box::pin(async move {
            let reply = answer.await.unwrap_or_else(|_| {
                Err(transport::refused(RefusedCode::Failed, "failed inside; see the node's log"))
            });
            if is_promise && !replica.log.has_taken_over() {
                replica.take_over_log().await?;
            }
            if reply.as_ref().is_ok_and(is_followed) {
                replica.note_followed(agreed, is_whole);
            }
            if reply.as_ref().is_ok_and(has_lost) {
                replica.stop(REVERTED.to_owned());
            }
            reply
        })
    }

    fn note_followed(&self, agreed: u64, is_whole: bool) {
        self.note_filled(agreed, is_whole);
        self.view.hear(self.executor.now(), agreed, is_whole, self.known_applied());
    }

    /// Waits until what this node has read back from its log is durable. openraft takes it for that
    /// from the start, and would tell a leader of entries, and a candidate of a vote, that a loss of
    /// power can still take.
    async fn take_over_log(&self) -> Result<(), Refused> {
        let (sender, receiver) = oneshot::channel();
        self.log.append(&[], Box::new(move |outcome| drop(sender.send(outcome))));
        match receiver.await {
            Ok(Ok(())) => return Ok(()),
            // Else the node would seem to be well until it is sent the next entry.
            Ok(Err(error)) if error != LogError::Closed => {
                self.stop(format!("what the log holds could not be made durable: {error}"));
            }
            _ => {}
        }
        Err(transport::refused(RefusedCode::Unavailable, "the log has failed"))
    }

    /// The last entry applied, as far as openraft says.
    pub(super) fn known_applied(&self) -> u64 {
        let applied = self.consensus.get().and_then(|consensus| consensus.look().applied());
        applied.map_or(0, |index| index.0)
    }

    /// Puts a peer's pool that has arrived in the place of this node's; the vote that this node has then.
    pub(crate) fn take_over(
        self: &Arc<Self>,
        imported: Imported,
        vote: Vote,
    ) -> impl Future<Output = Result<Vote, String>> + Send + 'static {
        let asked =
            self.ask(move |consensus| async move { consensus.install(imported, vote).await });
        async move { asked.await.unwrap_or_else(|| Err("the group has stopped".to_owned())) }
    }

    /// Runs `ask` with the group's consensus, inside the executor, and waits for what comes of it.
    pub(super) fn ask<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        self: &Arc<Self>,
        ask: impl FnOnce(Consensus) -> F,
    ) -> impl Future<Output = Option<T>> + Send + 'static {
        let task = self.consensus.get().cloned().map(|consensus| {
            let answer = self.executor.within(|| self.executor.spawn(ask(consensus)));
            self.drive();
            answer
        });
        async move { task?.await.ok() }
    }

    /// Ends its consensus alone, for a test.
    #[cfg(test)]
    pub(crate) async fn end_consensus(self: &Arc<Self>) {
        self.ask(|consensus| async move { consensus.stop().await }).await;
    }

    /// Whether clients wait for what was submitted here.
    pub(crate) fn owes_answers(&self) -> bool {
        !self.queue.lock().is_empty() || !self.in_flight.lock().is_empty()
    }

    /// Ends the replica in order: its consensus, and with that what it holds of the log. Nobody is told that it
    /// has stopped.
    pub(crate) fn end(self: &Arc<Self>) -> impl Future<Output = ()> + Send + 'static {
        self.has_left.store(true, Ordering::Release);
        self.refuse_writes("this node has no replica of the shard any more: try again".to_owned());
        let ended = self.ask(|consensus| async move { consensus.stop().await });
        async move {
            ended.await;
        }
    }
}
