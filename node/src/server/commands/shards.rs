//! CAIRN.CLUSTER: the placement of shards and replicas.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Argv;

use super::replication::named;
use super::{Context, lossy};
use crate::cluster::shards::Order;

/// Parses a subcommand that changes the layout.
pub(super) fn order(
    cx: &Context<'_>,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> Result<Order, WireError> {
    let count = |at: usize| parse_u64(&argv[at]).ok_or(WireError::NotInteger);
    let members = cx.shared.first_replica().members();
    let node = |at: usize| -> Result<NodeId, WireError> {
        named(&lossy(&argv[at]), &members).map_err(WireError::Custom)
    };
    Ok(match spec.id {
        CommandId::LayoutShards => Order::Shards(count(2)?.try_into().unwrap_or(usize::MAX)),
        CommandId::LayoutReplicas => Order::Replicas(count(2)?.try_into().unwrap_or(u16::MAX)),
        CommandId::LayoutDrain => Order::Drain(node(2)?, true),
        CommandId::LayoutUndrain => Order::Drain(node(2)?, false),
        CommandId::LayoutMove => {
            let shard = count(2)?.try_into().unwrap_or(u32::MAX);
            Order::Move(ShardId(shard), node(3)?, node(4)?)
        }
        _ => return Err(WireError::Syntax),
    })
}
