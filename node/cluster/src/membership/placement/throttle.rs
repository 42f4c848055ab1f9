//! Concurrency limits: one change per shard, and one outgoing and one incoming replica per node.
//!
//! A shard's leader sends the copy. The source node also counts as a sender, but only within one
//! step, because the input does not give the source of a change in progress.

use super::planning_state::{Ledger, NodeIndex, PlannedMove, ShardIndex};
use super::{Action, NodeState};

/// The nodes and shards that are busy.
pub(super) struct Throttle {
    sends: Vec<bool>,
    receives: Vec<bool>,
    /// Current usage per node, including replicas that are planned to leave.
    held_bytes: Vec<f64>,
    has_action: Vec<bool>,
}

impl Throttle {
    /// Starts from the changes in progress.
    pub fn new(ledger: &Ledger) -> Throttle {
        let node_count = ledger.nodes.len();
        let mut throttle = Throttle {
            sends: vec![false; node_count],
            receives: vec![false; node_count],
            held_bytes: ledger.nodes.iter().map(|node| node.held_bytes).collect(),
            has_action: ledger.shards.iter().map(|shard| shard.is_changing).collect(),
        };
        for shard in ledger.shards.iter().filter(|shard| shard.is_changing && !shard.is_down) {
            match shard.leader {
                Some(leader) => throttle.sends[leader] = true,
                None => shard.members.iter().for_each(|member| throttle.sends[*member] = true),
            }
            // The input does not say which member is new, so treat every follower as receiving a
            // replica.
            let others = shard.members.iter().filter(|member| shard.leader != Some(**member));
            others.for_each(|member| throttle.receives[*member] = true);
        }
        throttle
    }

    /// Claims `shard` for an action. Returns false if it already has one.
    pub fn take_shard(&mut self, shard: ShardIndex) -> bool {
        !std::mem::replace(&mut self.has_action[shard], true)
    }

    /// Adds a planned move to `actions` if it can begin now.
    pub fn begin(&mut self, ledger: &Ledger, planned: PlannedMove, actions: &mut Vec<Action>) {
        let senders = senders(ledger, planned);
        let bytes = ledger.shards[planned.shard].bytes;
        let can_receive = |to: NodeIndex| {
            !self.receives[to] && self.held_bytes[to] + bytes <= ledger.limit_for(planned.from, to)
        };
        let is_free =
            senders.iter().all(|node| !self.sends[*node]) && planned.to.is_none_or(can_receive);
        if self.has_action[planned.shard] || !is_free {
            return;
        }
        self.has_action[planned.shard] = true;
        self.occupy(ledger, planned);
        let id = |node: NodeIndex| ledger.nodes[node].id;
        let (from, to) = (planned.from.map(id), planned.to.map(id));
        actions.push(Action::Move { shard: ledger.shards[planned.shard].id, from, to });
    }

    /// Reserves the nodes of a planned repair, so that rebalancing does not delay it. No replica
    /// moves off the target meanwhile, since its final usage is uncertain.
    pub fn reserve(&mut self, ledger: &Ledger, planned: PlannedMove) {
        self.occupy(ledger, planned);
        planned.to.into_iter().for_each(|node| self.sends[node] = true);
    }

    fn occupy(&mut self, ledger: &Ledger, planned: PlannedMove) {
        senders(ledger, planned).into_iter().for_each(|node| self.sends[node] = true);
        planned.to.into_iter().for_each(|node| self.receives[node] = true);
    }
}

/// Returns the nodes that a move occupies as senders; none if it only drops a replica.
fn senders(ledger: &Ledger, planned: PlannedMove) -> Vec<NodeIndex> {
    let Some(to) = planned.to else { return Vec::new() };
    let shard = &ledger.shards[planned.shard];
    let mut senders = match shard.leader {
        Some(leader) => vec![leader],
        None => shard.members.iter().copied().filter(|member| *member != to).collect(),
    };
    senders.extend(planned.from);
    let is_live =
        |node: &NodeIndex| matches!(ledger.state(*node), NodeState::Up | NodeState::Draining);
    senders.retain(is_live);
    senders
}
