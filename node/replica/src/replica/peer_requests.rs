//! Handles Raft requests from other members, through openraft or directly.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_protocol::cluster::envelope::ENGINE_6;
use cairn_protocol::cluster::message::{AppendReply, Refused, RefusedCode};
use cairn_protocol::cluster::{Reply, Request};
use cairn_raft::consensus::Consensus;
use cairn_store::log::LogError;
use cairn_transport::BoxFuture;
use tokio::sync::oneshot;

use crate::replica::Replica;

/// What a member reports when it finds that its data was reverted to an earlier state.
const REVERTED: &str = "entries that this node had acknowledged to its leader are gone: the data \
                        in its --dir is older than what it last ran with";

/// Returns a request's commit index, or 0, and whether it is in the leader's own term.
fn leader_commit(request: &Request) -> (u64, bool) {
    let sent = match request {
        Request::Append(append) => append.commit.map(|commit| (commit, append.vote)),
        Request::Heartbeat(heartbeat) => {
            heartbeat.groups.iter().find_map(|beat| beat.commit.map(|commit| (commit, beat.vote)))
        }
        _ => None,
    };
    sent.map_or((0, false), |(commit, vote)| (commit.index.0, commit.term == vote.term))
}

/// Whether the reply to a heartbeat reports a log conflict. A heartbeat refers to this member's
/// last acknowledged entry, so a conflict means that the member has lost that entry.
fn has_lost(reply: &Reply) -> bool {
    let is_gone = |outcome: &Option<AppendReply>| matches!(outcome, Some(AppendReply::Conflict));
    matches!(reply, Reply::Heartbeat(reply) if reply.groups.iter().any(|group| is_gone(&group.outcome)))
}

/// Whether the reply accepts the sender as leader.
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
    /// Handles another member's request.
    pub fn answer(self: &Arc<Self>, request: Request) -> BoxFuture<Result<Reply, Refused>> {
        let unavailable = |text: &str| {
            let refused = cairn_transport::refused(RefusedCode::Unavailable, text);
            Box::pin(std::future::ready(Err(refused))) as BoxFuture<_>
        };
        if let Some(stopped) = self.stop_reason() {
            self.raft.record_leader_hint(&request);
            return unavailable(&stopped.reason);
        }
        if self.confirms_leader(&request) {
            return Box::pin(std::future::ready(Ok(Reply::Append(AppendReply::Success))));
        }
        let is_refused = match request {
            Request::TransferLeader(_) => {
                // A refusal forces an election, and a paged pool offloads entries all the time.
                let is_routine = self.paging.is_on() && !self.pool.is_disk_full();
                self.progress.is_offloaded() && !is_routine
                    || self.raft.lacks_pool()
                    || self.raft.is_copy()
                    || self.failures.stuck().is_some()
            }
            // Reject snapshots while stuck: openraft would queue the installation behind the stuck
            // entry.
            Request::SnapshotBegin(_) | Request::SnapshotChunk(_) | Request::SnapshotEnd(_) => {
                self.failures.stuck().is_some()
            }
            _ => false,
        };
        if is_refused {
            return unavailable("committed entries cannot be applied for now");
        }
        let request = match request {
            Request::Append(append) if self.raft.lacks_pool() && !append.entries.is_empty() => {
                return Box::pin(Arc::clone(self).decline_entries(append));
            }
            other => other,
        };
        if let Request::Append(append) = &request
            && !append.entries.is_empty()
            && let Some(refusal) = self.log.disk_full_error()
        {
            // The remaining log space is reserved for votes.
            return unavailable(&refusal.to_string());
        }
        if self.raft.abstains(&request) {
            return unavailable("just started, or started from a copy: it does not vote yet");
        }
        let Some(consensus) = self.raft.consensus() else {
            return unavailable("the Raft group is starting");
        };
        if let Request::SnapshotBegin(_) | Request::SnapshotChunk(_) | Request::SnapshotEnd(_) =
            request
        {
            return Box::pin(Arc::clone(self).receive_snapshot(request));
        }
        let shard = self.shard;
        let is_promise = matches!(request, Request::Append(_) | Request::Vote(_));
        let (committed, is_in_term) = leader_commit(&request);
        let request =
            self.follower_reads.hold_back_commit(request, |held| self.release_commits(held));
        if let Request::Append(append) = &request
            && self.log.is_inherited_durable()
            && consensus.accept(&self.executor, append)
        {
            self.raft.on_leader_contact(committed, is_in_term, self.location());
            self.drive();
            return Box::pin(std::future::ready(Ok(Reply::Append(AppendReply::Success))));
        }
        let consensus = consensus.clone();
        let task = async move { consensus.answer(shard, request).await };
        let answer = self.executor.within(|| self.executor.spawn(task));
        // Drive inline, to avoid waking a thread.
        self.drive();
        let replica = Arc::clone(self);
        Box::pin(async move {
            let reply = answer.await.unwrap_or_else(|_| {
                Err(cairn_transport::refused(
                    RefusedCode::Failed,
                    "internal error; see the node's log",
                ))
            });
            if is_promise && !replica.log.is_inherited_durable() {
                replica.sync_recovered_log().await?;
            }
            if reply.as_ref().is_ok_and(is_followed) {
                replica.raft.on_leader_contact(committed, is_in_term, replica.location());
            }
            if reply.as_ref().is_ok_and(has_lost) {
                replica.on_reverted();
            }
            reply
        })
    }

    /// Treats this replica as a copy, because its leader knows of entries that it has lost.
    fn on_reverted(&self) {
        let peers = self.transport().map(|transport| transport.peers()).unwrap_or_default();
        let mut hellos = peers.iter().filter_map(|peer| peer.hello.as_ref());
        // A leader of the previous release never resends what was acknowledged.
        if hellos.any(|hello| !hello.has_feature(ENGINE_6)) {
            let remedy = "start it with an empty --dir, and it joins again as a new member";
            return self.stop(format!("{REVERTED}; {remedy}"));
        }
        if !self.raft.is_copy() {
            self.raft.set_copy(true);
            tracing::warn!("{REVERTED}; it does not vote until it has caught up");
            if let Err(error) = self.location().set_copy(true) {
                self.stop(format!("{REVERTED}, and that cannot be recorded: {error}"));
            }
        }
    }

    /// Waits until the log read at startup is durable. openraft assumes that it is, and would
    /// acknowledge entries and votes that a power loss could still undo.
    async fn sync_recovered_log(&self) -> Result<(), Refused> {
        let (sender, receiver) = oneshot::channel();
        self.log.append(&[], Box::new(move |outcome| drop(sender.send(outcome))));
        match receiver.await {
            Ok(Ok(())) => return Ok(()),
            // Otherwise the node would look healthy until the next append.
            Ok(Err(error)) if error != LogError::Closed => {
                self.stop(format!("the log could not be made durable: {error}"));
            }
            _ => {}
        }
        Err(cairn_transport::refused(RefusedCode::Unavailable, "the log has failed"))
    }

    /// Runs `ask` on the executor with the group's consensus, and awaits its result.
    pub(super) fn with_consensus<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        self: &Arc<Self>,
        ask: impl FnOnce(Consensus) -> F,
    ) -> impl Future<Output = Option<T>> + Send + 'static {
        let task = self.raft.consensus().cloned().map(|consensus| {
            let answer = self.executor.within(|| self.executor.spawn(ask(consensus)));
            self.drive();
            answer
        });
        async move { task?.await.ok() }
    }

    /// Stops only openraft, for tests.
    #[cfg(feature = "testing")]
    pub async fn end_consensus(self: &Arc<Self>) {
        self.with_consensus(|consensus| async move { consensus.stop().await }).await;
    }

    /// Whether any submission is queued or in flight.
    pub fn has_pending_submissions(&self) -> bool {
        self.queue.has_delayed() || !self.queue.is_empty() || !self.in_flight.is_empty()
    }

    /// Shuts the replica down gracefully, releasing its log handles. Does not report a failure to
    /// the node.
    pub(crate) fn shut_down(self: &Arc<Self>) -> impl Future<Output = ()> + Send + 'static {
        self.has_left.store(true, Ordering::Release);
        self.refuse_writes("this node has no replica of the shard any more: try again".to_owned());
        let ended = self.with_consensus(|consensus| async move { consensus.stop().await });
        async move {
            ended.await;
        }
    }
}
