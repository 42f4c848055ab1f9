//! CAIRN.CLUSTER: the placement of shards and replicas.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Argv;

use super::replication::find_member;
use super::{Context, lossy};
use crate::cluster::shards::AdminCommand;

/// Parses a subcommand that changes the layout.
pub(super) fn parse_layout_change(
    cx: &Context<'_>,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> Result<AdminCommand, WireError> {
    let count = |at: usize| parse_u64(&argv[at]).ok_or(WireError::NotInteger);
    let members = cx.shared.first_replica().members();
    let node = |at: usize| -> Result<NodeId, WireError> {
        find_member(&lossy(&argv[at]), &members).map_err(WireError::Custom)
    };
    Ok(match spec.id {
        CommandId::LayoutShards => AdminCommand::Shards(count(2)?.try_into().unwrap_or(usize::MAX)),
        CommandId::LayoutReplicas => {
            AdminCommand::Replicas(count(2)?.try_into().unwrap_or(u16::MAX))
        }
        CommandId::LayoutDrain => AdminCommand::Drain(node(2)?, true),
        CommandId::LayoutUndrain => AdminCommand::Drain(node(2)?, false),
        CommandId::LayoutMove => {
            let shard = count(2)?.try_into().unwrap_or(u32::MAX);
            AdminCommand::Move(ShardId(shard), node(3)?, node(4)?)
        }
        _ => return Err(WireError::Syntax),
    })
}
