//! Replica placement.
//!
//! [`step`] is a pure, stateless function from the cluster's state to the next actions, called
//! again after each change. It plans to completion each time and returns the part that can start
//! now. A replica whose best target is busy therefore waits, rather than going elsewhere and moving
//! twice.
//!
//! Independent of the rest of the node: no Raft, clock or network.

mod balance;
mod fair_share;
mod forecast;
mod leaders;
mod planning_state;
mod repair;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod throttle;

use std::collections::BTreeMap;

use cairn_protocol::ids::{NodeId, ShardId};

pub use forecast::{Balance, Forecast, final_balance, forecast};
use leaders::Leaders;
use planning_state::{Ledger, PlannedMove};
use throttle::Throttle;

/// A node's availability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// Reachable, and eligible for replicas.
    Up,
    /// Unreachable, but may return: it neither gains nor loses replicas.
    Unreachable,
    /// Unresponsive for long enough that its replicas are rebuilt elsewhere.
    Lost,
    /// Its replicas are being moved away so that it can leave.
    Draining,
}

/// The properties of a node that matter for placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its capacity.
    pub capacity_bytes: u64,
    /// Its failure domain. A shard's replicas go to different zones where possible.
    pub zone: String,
    /// Whether it should lead only where no other member can.
    pub prefers_follower: bool,
    /// Its availability.
    pub state: NodeState,
}

/// The replicas of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// The current or target nodes, in no particular order.
    pub nodes: Vec<NodeId>,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// Size of one replica.
    pub bytes: u64,
    /// A membership change is in progress, so no other is started.
    pub is_changing: bool,
    /// No leader has a quorum. No change is started, and one in progress does not count against
    /// throttling.
    pub is_down: bool,
}

/// The input of placement. A node that hosts replicas but is not in `nodes` counts as gone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The nodes of the cluster.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The shards of the cluster.
    pub shards: BTreeMap<ShardId, Replicas>,
    /// The replication factor; capped by the number of nodes.
    pub replicas: usize,
    /// Shards below this size count as equally large, because their differences are not worth a
    /// move.
    pub small_shard_bytes: u64,
    /// Shard sizes are about to change, so replicas move only to replace lost ones.
    pub is_resharding: bool,
}

/// A placement action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Moves a replica. Without `to` it removes one; without `from` it adds one.
    Move {
        /// The replica's shard.
        shard: ShardId,
        /// The source node.
        from: Option<NodeId>,
        /// The target node.
        to: Option<NodeId>,
    },
    /// Transfers leadership to another replica.
    Lead {
        /// The shard.
        shard: ShardId,
        /// The new leader.
        to: NodeId,
    },
}

/// Returns the actions to start now. Call again after any change.
///
/// In order of priority: under-replicated shards, fewest live replicas first; draining nodes and
/// zone spread; balance. A shard without a live majority is skipped, since it cannot commit a
/// change.
pub fn step(situation: &ClusterState) -> Vec<Action> {
    let mut ledger = Ledger::new(situation);
    let mut throttle = Throttle::new(&ledger);
    let mut leaders = Leaders::new(&ledger);
    let mut actions = leaders.leave_draining_nodes(&ledger, &mut throttle);
    let mut repairs = repair::plan(&mut ledger);
    // Until a restarted shard has a leader to report its size, its nodes look emptier than they are.
    let is_up = |node| situation.nodes.get(node).is_some_and(|it| it.state == NodeState::Up);
    let mut unmeasured = situation.shards.values().filter(|it| it.is_down && it.bytes == 0);
    let is_restarting = unmeasured.any(|shard| shard.nodes.iter().all(is_up));
    let moves = match situation.is_resharding || is_restarting {
        true => Vec::new(),
        false => balance::plan(&mut ledger, &mut repairs),
    };
    // A new shard is empty so far, and would move to a node that has no space for its keys.
    let is_drain = |it: &PlannedMove| {
        it.to.is_some() && it.from.is_some_and(|from| ledger.state(from) == NodeState::Draining)
    };
    for planned in repairs.iter().filter(|it| !(situation.is_resharding && is_drain(it))) {
        throttle.begin(&ledger, *planned, &mut actions);
    }
    repairs.into_iter().for_each(|planned| throttle.reserve(&ledger, planned));
    for planned in moves {
        throttle.begin(&ledger, planned, &mut actions);
    }
    actions.extend(leaders.balance(&ledger));
    actions
}

/// Places the replicas of `count` new, empty shards as evenly as possible.
///
/// New shards are expected to grow to the average size. They are placed even if all nodes are full,
/// since they hold nothing yet. If no node is reachable, their node lists are empty.
pub fn place(situation: &ClusterState, count: usize) -> Vec<Vec<NodeId>> {
    let mut ledger = Ledger::new(situation);
    ledger.expect_new_shards(count);
    let mut placements = Vec::new();
    for _ in 0..count {
        placements.push(ledger.place_new_shard());
    }
    placements
}

/// Returns the best node for another replica of `shard`, or `None` if none has capacity.
pub fn next_target(situation: &ClusterState, shard: ShardId) -> Option<NodeId> {
    let ledger = Ledger::new(situation);
    let index = ledger.shards.iter().position(|entry| entry.id == shard)?;
    ledger.best_target(index, None).map(|node| ledger.nodes[node].id)
}
