//! Status reports between nodes, so that any node's console can show the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::forward::{PeerRequest, REPORT};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_transport::{Call, Class, SharedTransport};

/// Returns this node's status as JSON, or `None` during shutdown.
pub type Reporter = Arc<dyn Fn() -> Option<Bytes> + Send + Sync>;

/// Requests a node's status report.
///
/// # Errors
/// Why the call failed.
pub async fn ask(
    transport: &SharedTransport,
    shard: ShardId,
    node: NodeId,
    deadline: Duration,
) -> Result<Bytes, String> {
    let request = Request::Forward(PeerRequest::Report.into());
    let call = Call { to: node, class: Class::Replication, shard, request, deadline };
    match transport.call(call).await {
        Ok(Reply::Forward(Forwarded::Done { payload, .. })) => Ok(payload),
        Ok(_) => Err(format!("node {node} sent an invalid reply")),
        Err(error) => Err(error.to_string()),
    }
}

/// Wraps a report in a reply.
pub fn answer(report: Bytes) -> Reply {
    Reply::Forward(Forwarded::Done { count: 0, flags: REPORT, payload: report })
}
