//! Brings the group of each shard that this node leads to the nodes that the map places it on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::Placed;

use super::Keeper;
use super::standing::is_half_way;
use crate::raft::runtime::Instant;
use crate::shard::replica::{GroupMember, Replica};

/// Between two looks.
const LOOK: Duration = Duration::from_millis(200);
/// Between two attempts to hand a shard's leadership to the node that is to have it.
const HAND_OVER: Duration = Duration::from_secs(2);

/// What a shard's leader does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// These nodes become voters, all at once. Those of `leaving` that do not answer then go in the same change.
    Admit { nodes: Vec<NodeId>, leaving: BTreeSet<NodeId> },
    /// This member goes.
    Remove(NodeId),
    /// Another voter leads: this one, or any.
    HandOver(Option<NodeId>),
}

/// The step by which the leader `own` brings its group nearer to `placed`. `is_known` says whether a node is a member
/// of the cluster.
pub(super) fn next_step(
    own: NodeId,
    placed: &Placed,
    members: &[GroupMember],
    is_known: impl Fn(NodeId) -> bool,
) -> Option<Step> {
    let votes = |node: &NodeId| members.iter().any(|m| m.node == *node && m.is_voter);
    let missing: Vec<NodeId> = placed.nodes.iter().copied().filter(|node| !votes(node)).collect();
    let surplus = members.iter().filter(|m| m.node != own && !placed.nodes.contains(&m.node));
    if !missing.is_empty() {
        // The map is about to strike a node that has left the cluster.
        let are_known = missing.iter().all(|node| is_known(*node));
        let leaving = surplus.map(|member| member.node).collect();
        return are_known.then_some(Step::Admit { nodes: missing, leaving });
    }
    // A silent member goes first: the others may be needed to agree on that.
    if let Some(member) = surplus.min_by_key(|member| member.is_there()) {
        return Some(Step::Remove(member.node));
    }
    // The first of the nodes is to lead. A leader that is to go has another lead, which then takes it out.
    let is_there = |node: &NodeId| members.iter().any(|m| m.node == *node && m.is_there());
    let first = placed.nodes.first().copied().filter(|node| is_there(node) && is_known(*node));
    let leads_on = placed.nodes.contains(&own) && first.is_none_or(|first| first == own);
    (!leads_on).then_some(Step::HandOver(first))
}

impl Keeper {
    /// Tends all groups for as long as the node runs.
    pub(super) async fn tend(&self) {
        if self.peers.is_none() {
            return;
        }
        let mut handed_over = BTreeMap::new();
        loop {
            self.shards.are_spread().await;
            self.rest(LOOK).await;
            let table = self.shards.table();
            for router in self.shards.here() {
                let replica = router.replica();
                if let Some(placed) = table.map.shards.get(&replica.shard())
                    && replica.leads()
                {
                    let last = handed_over.entry(replica.shard()).or_insert_with(|| self.now());
                    self.tend_group(replica, placed, last).await;
                }
            }
        }
    }

    async fn tend_group(&self, replica: &Arc<Replica>, placed: &Placed, handed_over: &mut Instant) {
        let first = self.shards.first().replica();
        let (members, known) = (replica.members(), first.members());
        let address = |node: NodeId| known.iter().find(|m| m.node == node).map(|m| &m.address);
        // One change after the other: the leader stays until it is over. And a map from before the last start would
        // undo what was done since.
        if is_half_way(replica, &members) || !first.has_caught_up() {
            return;
        }
        let step = if first.is_taken_out() {
            // This node hears of no further map, and nobody asks it how its shards stand.
            Some(Step::HandOver(None))
        } else {
            self.readdress(replica, &members, &known).await;
            next_step(self.shards.node(), placed, &members, |node| address(node).is_some())
        };
        let shard = replica.shard();
        match step {
            Some(Step::Admit { nodes, leaving }) => {
                let nodes = nodes.iter().filter_map(|node| Some((*node, address(*node)?.as_str())));
                replica.admit_all(&nodes.collect::<Vec<_>>(), leaving);
            }
            Some(Step::Remove(node)) => match replica.remove(node).await {
                Ok(()) => tracing::info!("node {node} has no replica of shard {shard} any more"),
                Err(why) => tracing::debug!("node {node} stays a member of shard {shard}: {why}"),
            },
            Some(Step::HandOver(to)) if self.now() - *handed_over >= HAND_OVER => {
                *handed_over = self.now();
                replica.hand_over(to).await;
            }
            Some(Step::HandOver(_)) | None => {}
        }
    }

    /// Has a group know its members where the first shard's does.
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
