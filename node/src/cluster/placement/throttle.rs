//! How much is done at a time: one change a shard, and a node sends one replica and receives one.
//!
//! A shard's leader sends the copy. The node that a replica leaves counts as a sender too, but only among
//! the actions of one step: the situation does not say whom a change that is under way takes a replica from.

use super::ledger::{Ledger, NodeIndex, PlannedMove, ShardIndex};
use super::{Action, NodeState};

/// Nodes and shards that have enough to do.
pub(super) struct Throttle {
    sends: Vec<bool>,
    receives: Vec<bool>,
    /// What nodes hold now: replicas that are planned to leave still take their room.
    held_bytes: Vec<f64>,
    has_action: Vec<bool>,
}

impl Throttle {
    /// With the changes that are under way.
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
            // The situation does not say which of them is new.
            let others = shard.members.iter().filter(|member| shard.leader != Some(**member));
            others.for_each(|member| throttle.receives[*member] = true);
        }
        throttle
    }

    /// Whether nothing is done with `shard` yet; from now on something is.
    pub fn take_shard(&mut self, shard: ShardIndex) -> bool {
        !std::mem::replace(&mut self.has_action[shard], true)
    }

    /// Adds a planned move to `actions` if it can begin now.
    pub fn begin(&mut self, ledger: &Ledger, planned: PlannedMove, actions: &mut Vec<Action>) {
        let senders = senders(ledger, planned);
        let bytes = ledger.shards[planned.shard].bytes;
        let can_receive = |to: NodeIndex| {
            !self.receives[to] && self.held_bytes[to] + bytes <= ledger.nodes[to].limit_bytes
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

    /// Keeps the nodes of a planned repair free, so that moves which only even shares out do not make it
    /// wait longer. The node that it goes to gives nothing away before: how full it will be is not sure yet.
    pub fn reserve(&mut self, ledger: &Ledger, planned: PlannedMove) {
        self.occupy(ledger, planned);
        planned.to.into_iter().for_each(|node| self.sends[node] = true);
    }

    fn occupy(&mut self, ledger: &Ledger, planned: PlannedMove) {
        senders(ledger, planned).into_iter().for_each(|node| self.sends[node] = true);
        planned.to.into_iter().for_each(|node| self.receives[node] = true);
    }
}

/// Who is busy with sending; nobody where a replica is only dropped.
fn senders(ledger: &Ledger, planned: PlannedMove) -> Vec<NodeIndex> {
    let Some(to) = planned.to else { return Vec::new() };
    let shard = &ledger.shards[planned.shard];
    let mut senders = match shard.leader {
        Some(leader) => vec![leader],
        None => shard.members.iter().copied().filter(|member| *member != to).collect(),
    };
    senders.extend(planned.from);
    let is_live =
        |node: &NodeIndex| matches!(ledger.state(*node), NodeState::There | NodeState::Draining);
    senders.retain(is_live);
    senders
}
