//! Coalesces heartbeats per pair of nodes: simultaneous heartbeats of all groups share one message,
//! and so do their replies.

use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::cluster::message::{
    GroupHeartbeat, GroupHeartbeatReply, Heartbeat, HeartbeatReply,
};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time;

use super::{Call, CallError, Class, Net, Peer};
use crate::{Handler, Incoming};

/// How long to wait for other Raft groups' heartbeats. Applies only if the previous batch had more
/// than one.
const COALESCE_WINDOW: Duration = Duration::from_millis(1);

/// How long to wait for each Raft group's reply. Slower groups are left out of the merged reply, so
/// that they do not delay the others' lease renewals.
const GROUP_REPLY_TIMEOUT: Duration = Duration::from_millis(20);

type Answer = Result<Reply, CallError>;

/// A group's queued heartbeat and its reply channel.
struct QueuedHeartbeat {
    shard: ShardId,
    heartbeat: Heartbeat,
    deadline: Duration,
    answer: oneshot::Sender<Answer>,
}

/// The heartbeats queued for one peer.
#[derive(Default)]
pub(super) struct HeartbeatQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    calls: Vec<QueuedHeartbeat>,
    /// Several heartbeats were coalesced last time.
    was_coalesced: bool,
}

/// Sends a group's heartbeat, coalesced with those of other groups.
///
/// # Errors
/// As for any call. Also [`CallError::Timeout`] if the peer replied only for other groups.
pub(super) async fn send_heartbeat(
    net: Arc<Net>,
    peer: Arc<Peer>,
    shard: ShardId,
    heartbeat: Heartbeat,
    deadline: Duration,
) -> Answer {
    let (to, (answer, answered)) = (peer.node(), oneshot::channel());
    let is_first = {
        let mut waiting = peer.heartbeats.0.lock();
        waiting.calls.push(QueuedHeartbeat { shard, heartbeat, deadline, answer });
        waiting.calls.len() == 1
    };
    if is_first {
        let (lane, gathering) =
            (net.heartbeat_io.runtime.clone(), CoalesceGuard { peer, is_over: false });
        lane.spawn(send_all(net, gathering));
    }
    let stopped = |_| Err(CallError::Broken { to, why: "this node is shutting down".to_owned() });
    answered.await.unwrap_or_else(stopped)
}

/// Guards the queue from the first heartbeat until the batch is sent. If the runtime stops in
/// between, dropping it fails the waiting calls.
struct CoalesceGuard {
    peer: Arc<Peer>,
    is_over: bool,
}

impl CoalesceGuard {
    async fn end(mut self) -> Vec<QueuedHeartbeat> {
        if self.peer.heartbeats.0.lock().was_coalesced {
            time::sleep(COALESCE_WINDOW).await;
        }
        let mut waiting = self.peer.heartbeats.0.lock();
        self.is_over = true;
        waiting.was_coalesced = waiting.calls.len() > 1;
        std::mem::take(&mut waiting.calls)
    }
}

impl Drop for CoalesceGuard {
    fn drop(&mut self) {
        if !self.is_over {
            self.peer.heartbeats.0.lock().calls.clear();
        }
    }
}

async fn send_all(net: Arc<Net>, gathering: CoalesceGuard) {
    let peer = gathering.peer.clone();
    let calls = gathering.end().await;
    let Some(newest) = calls.last() else { return };
    let shard = if calls.len() == 1 { newest.shard } else { ShardId::NONE };
    let groups = calls.iter().flat_map(|queued| queued.heartbeat.groups.iter().cloned()).collect();
    let request = Request::Heartbeat(Heartbeat { groups, ..newest.heartbeat });
    let deadline = calls.iter().map(|queued| queued.deadline).min().unwrap_or_default();
    let (to, class) = (peer.node(), Class::Heartbeat);
    let reply = net.call_peer(&peer, Call { to, class, shard, request, deadline }).await;
    for QueuedHeartbeat { heartbeat, answer, .. } in calls {
        // The caller may have been cancelled.
        let _ = answer.send(extract_reply(&reply, to, &heartbeat));
    }
}

/// Extracts one heartbeat's part of a coalesced reply.
fn extract_reply(reply: &Answer, to: NodeId, heartbeat: &Heartbeat) -> Answer {
    let Ok(Reply::Heartbeat(combined)) = reply else { return reply.clone() };
    let is_requested = |shard: ShardId| {
        heartbeat.groups.iter().any(|group_heartbeat| group_heartbeat.shard == shard)
    };
    let groups: Vec<GroupHeartbeatReply> =
        combined.groups.iter().filter(|answer| is_requested(answer.shard)).cloned().collect();
    if groups.is_empty() {
        return Err(CallError::Timeout { to, after: GROUP_REPLY_TIMEOUT });
    }
    let sequence = heartbeat.sequence;
    Ok(Reply::Heartbeat(HeartbeatReply { sequence, now_ms: combined.now_ms, groups }))
}

/// Dispatches a coalesced heartbeat to each group, and merges the replies that arrive in time.
pub(super) async fn handle_coalesced(
    handler: &dyn Handler,
    from: NodeId,
    heartbeat: Heartbeat,
) -> Reply {
    let Heartbeat { sequence, now_ms, groups } = heartbeat;
    let ask = |group_heartbeat: GroupHeartbeat| {
        let shard = group_heartbeat.shard;
        let request =
            Request::Heartbeat(Heartbeat { sequence, now_ms, groups: vec![group_heartbeat] });
        // Spawned so that it runs to completion even after the timeout.
        let answered = tokio::spawn(handler.handle(Incoming { from, shard, request }));
        async move { (shard, time::timeout(GROUP_REPLY_TIMEOUT, answered).await) }
    };
    let calls: Vec<_> = groups.into_iter().map(ask).collect();
    let mut combined =
        HeartbeatReply { sequence, now_ms: 0, groups: Vec::with_capacity(calls.len()) };
    for (shard, answered) in join_all(calls).await {
        match answered {
            Ok(Ok(Ok(Reply::Heartbeat(one)))) => {
                combined.now_ms = one.now_ms;
                combined.groups.extend(one.groups);
            }
            Ok(_) => combined.groups.push(GroupHeartbeatReply { shard, outcome: None }),
            Err(_) => {}
        }
    }
    Reply::Heartbeat(combined)
}
