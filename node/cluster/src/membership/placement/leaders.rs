//! Leader balancing: each node leads in proportion to its replicas, and draining nodes lead
//! nothing.
//!
//! Leaders are counted, not weighted by size: with three replicas per shard, a node should lead a
//! third of its shards. A larger node has more replicas and so leads more, and the goal is always
//! reachable.

use super::planning_state::{Ledger, NodeIndex, ShardIndex};
use super::throttle::Throttle;
use super::{Action, NodeState};

/// Leadership moves only if the leader's surplus (shards led beyond its fair share) exceeds the
/// successor's by this much. A transfer changes the difference by two, so several replicas must
/// move before it would be reversed.
const GAIN: f64 = 1.5;

/// The number of shards that each node leads in excess of its fair share.
pub(super) struct Leaders {
    surplus: Vec<f64>,
}

/// Returns the members that should lead a shard: the live ones, without those that prefer to follow
/// unless all do.
fn candidates(ledger: &Ledger, shard: ShardIndex) -> impl Iterator<Item = NodeIndex> + Clone {
    let live = ledger.members_in(shard, &[NodeState::Up]);
    let all_follow = live.clone().all(|member| ledger.nodes[member].prefers_follower);
    live.filter(move |member| all_follow || !ledger.nodes[*member].prefers_follower)
}

impl Leaders {
    /// Computes the current surpluses.
    pub fn new(ledger: &Ledger) -> Leaders {
        let mut surplus = vec![0.0; ledger.nodes.len()];
        for (index, shard) in ledger.shards.iter().enumerate() {
            let leader = shard.leader.filter(|leader| shard.members.contains(leader));
            let Some(leader) = leader else { continue };
            surplus[leader] += 1.0;
            let eligible = candidates(ledger, index);
            let part = 1.0 / eligible.clone().count().max(1) as f64;
            eligible.for_each(|member| surplus[member] -= part);
        }
        Leaders { surplus }
    }

    /// Transfers leadership off draining nodes before their replicas move. Under-replicated shards
    /// are repaired first.
    pub fn leave_draining_nodes(
        &mut self,
        ledger: &Ledger,
        throttle: &mut Throttle,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        for (index, shard) in ledger.shards.iter().enumerate() {
            let Some(leader) = shard.leader else { continue };
            if ledger.state(leader) != NodeState::Draining
                || ledger.live_count(index) < ledger.copies
            {
                continue;
            }
            let Some(to) = self.successor(ledger, index) else { continue };
            if throttle.take_shard(index) {
                actions.push(self.transfer_leadership(ledger, index, leader, to));
            }
        }
        actions
    }

    /// Balances leaders among shards with no other planned change. A node takes part in one
    /// transfer at a time, because a shard is unavailable during it.
    pub fn balance(&mut self, ledger: &Ledger) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut is_busy = vec![false; ledger.nodes.len()];
        for (index, shard) in ledger.shards.iter().enumerate() {
            let Some(leader) = shard.leader.filter(|_| !shard.is_changing) else { continue };
            let Some(to) = self.successor(ledger, index) else { continue };
            if ledger.state(leader) == NodeState::Up
                && self.surplus[leader] - self.surplus[to] >= GAIN
                && !is_busy[leader]
                && !is_busy[to]
            {
                (is_busy[leader], is_busy[to]) = (true, true);
                actions.push(self.transfer_leadership(ledger, index, leader, to));
            }
        }
        actions
    }

    /// Returns the member with the lowest surplus.
    fn successor(&self, ledger: &Ledger, shard: ShardIndex) -> Option<NodeIndex> {
        candidates(ledger, shard).min_by(|a, b| self.surplus[*a].total_cmp(&self.surplus[*b]))
    }

    fn transfer_leadership(
        &mut self,
        ledger: &Ledger,
        shard: ShardIndex,
        from: NodeIndex,
        to: NodeIndex,
    ) -> Action {
        self.surplus[from] -= 1.0;
        self.surplus[to] += 1.0;
        Action::Lead { shard: ledger.shards[shard].id, to: ledger.nodes[to].id }
    }
}
