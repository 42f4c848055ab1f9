//! Status reports between nodes, so that any node's console can show the whole cluster.
//!
//! The request is an empty forwarded batch with its own flag. A build that does not know the flag
//! treats it as a no-op or redirects to the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::forward::{PeerRequest, REPORT};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_transport::{Call, CallError, Class, SharedTransport};

/// Returns this node's status as JSON, or `None` during shutdown.
pub type Reporter = Arc<dyn Fn() -> Option<Bytes> + Send + Sync>;

/// Why a node gave no status report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoReport {
    /// The node is up, but its build does not support the request.
    OtherBuild,
    /// The call failed, for this reason.
    Silent(String),
}

/// Requests a node's status report.
///
/// # Errors
/// [`NoReport`].
pub async fn ask(
    transport: &SharedTransport,
    shard: ShardId,
    node: NodeId,
    deadline: Duration,
) -> Result<Bytes, NoReport> {
    let request = Request::Forward(PeerRequest::Report.into());
    let call = Call { to: node, class: Class::Replication, shard, request, deadline };
    match transport.call(call).await {
        Ok(Reply::Forward(Forwarded::Done { flags, payload, .. })) if flags & REPORT != 0 => {
            Ok(payload)
        }
        Ok(_) | Err(CallError::BadReply { .. }) => Err(NoReport::OtherBuild),
        Err(error) => Err(NoReport::Silent(error.to_string())),
    }
}

/// Wraps a report in a reply.
pub fn answer(report: Bytes) -> Reply {
    Reply::Forward(Forwarded::Done { count: 0, flags: REPORT, payload: report })
}
