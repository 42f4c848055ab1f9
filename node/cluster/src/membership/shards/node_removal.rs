//! Removes a member from the cluster, unless that would cost a shard its data or its quorum.

use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_protocol::ids::{NodeId, ShardId};

use super::plan::empty_shards;
use super::{AdminCommand, ShardManager, safe_to_stop};

/// How long to retry before refusing: the shards that a dead member led may be electing.
const REELECTION_TIMEOUT: Duration = Duration::from_secs(2);

impl ShardManager {
    /// Removes a member. With `is_forced`, the replicas of an unresponsive member are abandoned.
    ///
    /// # Errors
    /// The removal was rejected, or its outcome is unknown.
    pub async fn remove(&self, node: NodeId, is_forced: bool) -> Result<(), String> {
        let first = self.shards.first();
        if self.peers.is_none() || !self.shards.is_sharded() || first.replica().raft.is_removed() {
            return first.remove(node).await;
        }
        if is_forced {
            let since = self.survey().await;
            if self.statuses.with_report(node, |at, _| at >= since) != Some(true) {
                return first.remove(node).await;
            }
        }
        // The coordinator checks one removal at a time: two that are each safe may not be safe together.
        self.submit_admin(AdminCommand::Remove(node)).await.map(drop)
    }

    pub(super) async fn remove_checked(&self, node: NodeId) -> Result<String, String> {
        let start = self.now();
        let mut backoff = Backoff::slow();
        loop {
            let since = self.survey().await;
            // The first shard checks its own quorum, and a shard without keys is simply replaced.
            let (mut groups, empty) = (self.groups(since), empty_shards(&self.shards.table().map));
            groups.retain(|group| group.shard != ShardId::FIRST && !empty.contains(&group.shard));
            let Some(why) = safe_to_stop::why_not_removable(&groups, node) else { break };
            if self.now() - start >= REELECTION_TIMEOUT {
                let remedy = match self.statuses.with_report(node, |at, _| at >= since) {
                    Some(true) => format!(
                        "start the nodes that are down, or move its replicas first with CAIRN.CLUSTER DRAIN {node}"
                    ),
                    _ => format!(
                        "start the nodes that are down. If this one is permanently lost, \
                         CAIRN.RAFT REMOVE {node} FORCE removes it, and CAIRN.CLUSTER DISCARD \
                         gives up the shard's keys"
                    ),
                };
                return Err(format!("{why}: {remedy}"));
            }
            self.sleep(backoff.next_delay()).await;
        }
        self.shards.first().remove(node).await.map(|()| format!("node {node} was removed"))
    }
}
