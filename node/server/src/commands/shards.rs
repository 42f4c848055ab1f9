//! CAIRN.CLUSTER: the placement of shards and replicas.

use cairn_cluster::membership::shards::AdminCommand;
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::database::CLASSIC;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::KeyPattern;

use super::replication::find_member;
use super::{Context, lossy};

/// Parses a subcommand that changes the layout.
pub(super) fn parse_layout_change(
    cx: &Context<'_>,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> Result<AdminCommand, WireError> {
    let count = |at: usize| parse_u64(&argv[at]).ok_or(WireError::NotInteger);
    let shard = |at: usize| count(at).map(|id| ShardId(id.try_into().unwrap_or(u32::MAX)));
    let members = cx.shared.first_replica().members();
    let node = |at: usize| -> Result<NodeId, WireError> {
        find_member(&lossy(&argv[at]), &members).map_err(WireError::Custom)
    };
    let database = |at: usize| {
        count(at).ok().filter(|db| *db < CLASSIC).ok_or(WireError::Static(
            "ERR only databases 0 to 15 can be sharded: each of the others is on one shard",
        ))
    };
    Ok(match spec.id {
        CommandId::LayoutShards => {
            let shards = match argv[2].eq_ignore_ascii_case(b"auto") {
                true => None,
                false => Some(count(2)?.try_into().unwrap_or(usize::MAX)),
            };
            match argv.len() {
                3 => AdminCommand::resharding(shards),
                5.. if argv[3].eq_ignore_ascii_case(b"databases") => {
                    let databases = (4..argv.len()).map(database).collect::<Result<_, _>>()?;
                    AdminCommand::Shards(shards, databases)
                }
                _ => return Err(WireError::Syntax),
            }
        }
        CommandId::LayoutShardDb => AdminCommand::ShardDatabase(database(2)?),
        CommandId::LayoutUnshardDb => AdminCommand::UnshardDatabase(database(2)?),
        CommandId::LayoutGroup => {
            let pattern =
                |text| KeyPattern::new(text).map_err(|why| WireError::Custom(format!("ERR {why}")));
            match &argv[2].to_ascii_lowercase()[..] {
                b"add" => AdminCommand::AddGroup(
                    database(3)?,
                    argv.iter().skip(4).map(pattern).collect::<Result<_, _>>()?,
                ),
                b"remove" if argv.len() == 5 => {
                    AdminCommand::RemoveGroup(database(3)?, pattern(&argv[4])?)
                }
                _ => return Err(WireError::Syntax),
            }
        }
        CommandId::LayoutReplicas => {
            AdminCommand::Replicas(count(2)?.try_into().unwrap_or(u16::MAX))
        }
        CommandId::LayoutDrain => AdminCommand::Drain(node(2)?, true),
        CommandId::LayoutUndrain => AdminCommand::Drain(node(2)?, false),
        CommandId::LayoutMove => AdminCommand::Move(shard(2)?, node(3)?, node(4)?),
        CommandId::LayoutAcceptCopies => AdminCommand::AcceptCopies,
        CommandId::LayoutDiscard => {
            AdminCommand::Discard((2..argv.len()).map(shard).collect::<Result<_, _>>()?)
        }
        _ => return Err(WireError::Syntax),
    })
}
