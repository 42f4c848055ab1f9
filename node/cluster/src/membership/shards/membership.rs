//! Reconciles the membership of each shard that this node leads with the map.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::ShardPlacement;
use cairn_raft::runtime::Instant;
use cairn_replica::replica::{GroupMember, Replica};

use super::ShardManager;
use super::node_status::is_joint_consensus;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between attempts to transfer leadership to the preferred node.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(2);

/// The next membership action of a shard's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MembershipStep {
    /// Promote these nodes together. Unreachable members of `leaving` are removed in the same
    /// change.
    Promote { nodes: Vec<NodeId>, leaving: BTreeSet<NodeId> },
    /// Remove this member.
    Remove(NodeId),
    /// Transfer leadership to this voter, or to any.
    TransferLeadership(Option<NodeId>),
}

/// Returns the next step for the leader `own` to reconcile its group with `placed`. `is_known`
/// tests whether a node is a cluster member.
pub(super) fn next_step(
    own: NodeId,
    placed: &ShardPlacement,
    members: &[GroupMember],
    is_known: impl Fn(NodeId) -> bool,
) -> Option<MembershipStep> {
    let votes = |node: &NodeId| members.iter().any(|m| m.node == *node && m.is_voter);
    let missing: Vec<NodeId> = placed.nodes.iter().copied().filter(|node| !votes(node)).collect();
    let surplus = members.iter().filter(|m| m.node != own && !placed.nodes.contains(&m.node));
    if !missing.is_empty() {
        // Wait if a node to be added has left the cluster: the coordinator is about to remove it
        // from the map.
        let are_known = missing.iter().all(|node| is_known(*node));
        let leaving = surplus.map(|member| member.node).collect();
        return are_known.then_some(MembershipStep::Promote { nodes: missing, leaving });
    }
    // Remove an unreachable member first: the others may be needed for the quorum.
    if let Some(member) = surplus.min_by_key(|member| member.is_reachable()) {
        return Some(MembershipStep::Remove(member.node));
    }
    // The first node is the preferred leader. A departing leader transfers leadership, and its
    // successor removes it.
    let is_there = |node: &NodeId| members.iter().any(|m| m.node == *node && m.is_reachable());
    let first = placed.nodes.first().copied().filter(|node| is_there(node) && is_known(*node));
    let leads_on = placed.nodes.contains(&own) && first.is_none_or(|first| first == own);
    (!leads_on).then_some(MembershipStep::TransferLeadership(first))
}

/// Paces the leadership transfers of one shard.
struct TransferTimer {
    /// The last attempt, or when this node first led the shard.
    since: Instant,
    has_tried: bool,
}

impl TransferTimer {
    fn new(now: Instant) -> TransferTimer {
        TransferTimer { since: now, has_tried: false }
    }

    /// Whether to attempt a transfer now. With `is_balancing`, the leader keeps its replica.
    fn try_start(&mut self, now: Instant, is_balancing: bool, has_lagging_member: bool) -> bool {
        let has_waited = now - self.since >= TRANSFER_INTERVAL;
        let is_due = match is_balancing {
            // A successor would start that member's full sync again.
            true => has_waited && !has_lagging_member,
            // A departing leader holds up its move, and those that follow.
            false => has_waited || !self.has_tried,
        };
        if is_due {
            *self = TransferTimer { since: now, has_tried: true };
        }
        is_due
    }
}

impl ShardManager {
    /// Reconciles all groups that this node leads, forever.
    pub(super) async fn reconcile_groups(&self) {
        if self.peers.is_none() {
            return;
        }
        let mut timers = BTreeMap::new();
        loop {
            self.shards.wait_until_sharded().await;
            self.sleep(self.move_interval(POLL_INTERVAL)).await;
            let table = self.shards.table();
            for router in self.shards.local() {
                let replica = router.replica();
                if let Some(placed) = table.map.shards.get(&replica.shard())
                    && replica.leads()
                {
                    let timer = timers
                        .entry(replica.shard())
                        .or_insert_with(|| TransferTimer::new(self.now()));
                    self.reconcile_group(replica, placed, timer).await;
                }
            }
        }
    }

    async fn reconcile_group(
        &self,
        replica: &Arc<Replica>,
        placed: &ShardPlacement,
        timer: &mut TransferTimer,
    ) {
        let first = self.shards.first().replica();
        let (members, known) = (replica.members(), first.members());
        let address = |node: NodeId| known.iter().find(|m| m.node == node).map(|m| &m.address);
        // One change at a time, with no leadership transfer during it. Also, a stale map from
        // before the restart would undo newer changes.
        if is_joint_consensus(replica, &members) || !first.raft.has_caught_up() {
            return;
        }
        let step = if first.raft.is_removed() {
            // This node was removed from the cluster, so it must give up leadership: it gets no map
            // updates, and no node polls its status.
            Some(MembershipStep::TransferLeadership(None))
        } else {
            self.readdress(replica, &members, &known).await;
            next_step(self.shards.node(), placed, &members, |node| address(node).is_some())
        };
        let shard = replica.shard();
        match step {
            Some(MembershipStep::Promote { nodes, leaving }) => {
                let nodes = nodes.iter().filter_map(|node| Some((*node, address(*node)?.as_str())));
                replica.admit_all(&nodes.collect::<Vec<_>>(), leaving);
            }
            Some(MembershipStep::Remove(node)) => match replica.remove(node).await {
                Ok(()) => tracing::info!("node {node} has no replica of shard {shard} any more"),
                Err(why) => tracing::debug!("node {node} stays a member of shard {shard}: {why}"),
            },
            Some(MembershipStep::TransferLeadership(to)) => {
                let is_balancing = to.is_some() && placed.nodes.contains(&self.shards.node());
                let is_willing =
                    !is_balancing || to.is_some_and(|to| replica.raft.wants_to_lead(to));
                if is_willing
                    && timer.try_start(self.now(), is_balancing, replica.has_lagging_member())
                {
                    replica.transfer_leadership(to).await;
                }
            }
            None => {}
        }
    }

    /// Copies changed member addresses from the first shard's group.
    async fn readdress(
        &self,
        replica: &Arc<Replica>,
        members: &[GroupMember],
        known: &[GroupMember],
    ) {
        let moved = known.iter().filter(|new| {
            members.iter().any(|member| member.node == new.node && member.address != new.address)
        });
        let moved: Vec<_> = moved.map(|member| (member.node, member.address.clone())).collect();
        if !moved.is_empty()
            && replica.shard() != ShardId::FIRST
            && let Err(why) = replica.readdress(moved).await
        {
            tracing::debug!("shard {}: {why}", replica.shard());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn leader_balancing_waits_while_a_member_lags() {
        let mut timer = TransferTimer::new(at(0));
        for (seconds, lags, starts) in
            [(1, false, false), (2, true, false), (60, true, false), (61, false, true)]
        {
            assert_eq!(timer.try_start(at(seconds), true, lags), starts, "at {seconds} s");
        }
    }

    #[test]
    fn a_departing_leader_waits_only_between_attempts() {
        let mut timer = TransferTimer::new(at(0));
        for (seconds, starts) in [(0, true), (1, false), (2, true)] {
            assert_eq!(timer.try_start(at(seconds), false, true), starts, "at {seconds} s");
        }
    }
}
