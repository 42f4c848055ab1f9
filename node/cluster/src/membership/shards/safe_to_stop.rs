//! Decides whether a node can be stopped or removed safely. Pure functions of a survey of the
//! groups.

use std::collections::BTreeSet;

use cairn_protocol::ids::{NodeId, ShardId};

/// The state of a shard's Raft group, from a poll of all nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub shard: ShardId,
    /// The voters. If there is no leader, every node that might be a voter.
    pub voters: BTreeSet<NodeId>,
    /// The cluster members that responded and have an up-to-date, writable replica.
    pub healthy: BTreeSet<NodeId>,
    /// Whether the group has a leader with a quorum.
    pub is_led: bool,
    /// Whether a replica is being copied, or is about to be.
    pub is_rebuilding: bool,
}

impl Group {
    /// Returns an explanation if the group would lack a quorum without `node`.
    fn why_needed(&self, node: NodeId) -> Option<String> {
        let Group { shard, voters, .. } = self;
        let left = voters.intersection(&self.healthy).filter(|voter| **voter != node).count();
        if voters.len() == 1 && voters.contains(&node) {
            Some(format!("node {node} has the only replica of shard {shard}"))
        } else if !self.is_led {
            Some(format!("shard {shard} has no leader"))
        } else if left <= voters.len() / 2 {
            Some(format!(
                "without node {node}, shard {shard} has {left} of {} replicas up and current, \
                 which is not a majority",
                voters.len()
            ))
        } else {
            None
        }
    }
}

/// Returns why `node` must keep running: a shard would lack a majority, or a replica is being
/// rebuilt.
pub(super) fn why_unsafe_to_stop(groups: &[Group], node: NodeId) -> Option<String> {
    groups.iter().find_map(|group| group.why_needed(node)).or_else(|| {
        let group = groups.iter().find(|group| group.is_rebuilding)?;
        Some(format!("a replica of shard {} is being rebuilt or moved", group.shard))
    })
}

/// Returns an explanation if `node` is a voter in a shard that could not replace it.
pub(super) fn why_not_removable(groups: &[Group], node: NodeId) -> Option<String> {
    let own = groups.iter().filter(|group| group.voters.contains(&node));
    own.filter_map(|group| group.why_needed(node)).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(voters: &[u64], healthy: &[u64]) -> Group {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        Group { voters: nodes(voters), healthy: nodes(healthy), is_led: true, ..Group::default() }
    }

    #[test]
    fn a_node_may_go_only_if_its_shards_keep_a_majority() {
        let all = [1, 2, 3, 4, 5];
        let leaderless = |voters| Group { is_led: false, ..group(voters, &all) };
        let rebuilding = Group { is_rebuilding: true, ..group(&[1, 2, 3], &all) };
        // The group, whether node 1 may stop, whether it may be removed.
        for (group, may_stop, may_leave) in [
            (group(&[1, 2, 3], &all), true, true),
            (group(&[1, 2, 3], &[2, 3]), true, true),
            (group(&[1, 2, 3], &[1, 2, 4, 5]), false, false),
            (group(&[1, 2, 3, 4], &[1, 2, 3]), false, false),
            (group(&all, &[1, 2, 3, 4]), true, true),
            (group(&[1, 2], &all), false, false),
            (group(&[1], &all), false, false),
            (group(&[2], &all), true, true),
            (leaderless(&[1, 2, 3]), false, false),
            (leaderless(&[2, 3, 4]), false, true),
            (rebuilding, false, true),
        ] {
            let groups = [group];
            assert_eq!(why_unsafe_to_stop(&groups, NodeId(1)).is_none(), may_stop, "{groups:?}");
            assert_eq!(why_not_removable(&groups, NodeId(1)).is_none(), may_leave, "{groups:?}");
        }
    }
}
