//! `--prefer-follower`: hands each shard that this node leads to a member that wants to lead.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_host::clock;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_replica::replica::Replica;

use crate::Shared;
use crate::clients::planned_failover;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long the successor must have been reachable and up to date. This outlasts the shutdown of a
/// leader that has just handed over, and spaces out attempts that fail.
const STABLE_FOR: Duration = Duration::from_secs(3);

/// Never returns.
pub async fn run(shared: &Shared) {
    if !shared.config.get().prefers_follower {
        return std::future::pending().await;
    }
    let mut ready_since = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let before = std::mem::take(&mut ready_since);
        for router in shared.shards.local() {
            let (replica, shard) = (router.replica(), router.replica().shard());
            let Some(to) = willing_successor(replica) else { continue };
            let since = before.get(&shard).copied().unwrap_or_else(clock::now);
            if since.elapsed() < STABLE_FOR {
                ready_since.insert(shard, since);
                continue;
            }
            let has_moved = match shard {
                ShardId::FIRST => {
                    planned_failover::transfer_leadership(shared, Some(to), None).await
                }
                _ => replica.transfer_leadership(Some(to)).await,
            };
            if has_moved {
                tracing::info!("handed shard {shard} to node {to}, because of --prefer-follower");
            }
        }
    }
}

fn willing_successor(replica: &Replica) -> Option<NodeId> {
    let best = replica.raft.successor(None).filter(|_| replica.leads())?.node;
    // Asking for it by name checks that it is up to date.
    replica.raft.successor(Some(best)).filter(|_| replica.raft.wants_to_lead(best)).map(|_| best)
}
