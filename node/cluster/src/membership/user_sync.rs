//! Applies a change of the users on all live nodes before its command is answered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::ShardId;
use cairn_replica::replica::Replica;
use cairn_transport::{BoxFuture, Call, Class, LinkState, PeerStatus, SharedTransport};
use futures_util::future::join_all;

/// How long an unresponsive node can delay the command.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// Completes once this node has applied the given number of user changes, or has given up.
pub type UserSync = Arc<dyn Fn(u64) -> BoxFuture<()> + Send + Sync>;

/// Waits until the other members of the `first` shard have applied `changes` user changes. A node
/// that fails learns them from its log.
pub async fn announce(transport: &SharedTransport, first: &Replica, changes: u64) {
    let is_down = |peer: &PeerStatus| {
        let [link, ..] = &peer.links;
        link.state != LinkState::Connected && !link.last_error.is_empty()
    };
    let members =
        transport.peers().into_iter().filter(|it| first.raft.has_member(it.node) && !is_down(it));
    let calls = members.map(|peer| {
        transport.call(Call {
            to: peer.node,
            class: Class::Replication,
            shard: ShardId::FIRST,
            request: Request::Forward(PeerRequest::Users { changes }.into()),
            deadline: SYNC_TIMEOUT,
        })
    });
    join_all(calls).await;
}

/// Handles a peer's request to apply `changes` user changes. If `follower` is `None`, this node has
/// no clients yet and need not wait.
pub(super) async fn answer(follower: Option<UserSync>, changes: u64) -> Reply {
    if let Some(follow) = follower {
        follow(changes).await;
    }
    Reply::Forward(Forwarded::Done { count: 0, flags: 0, payload: Bytes::new() })
}
