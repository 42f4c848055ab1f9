//! Where the replicas of shards are to be.
//!
//! A pure function of the situation: [`step`] says what is to be done now, and is asked again when
//! something has changed. It keeps nothing between two questions. So it plans everything to the end
//! each time, and returns the part that can begin: a replica that has to wait for the node that suits
//! it best is not sent to another one, from where it would have to move again.
//!
//! Imports nothing of the node. Knows no Raft, no clock and no network.

mod balance;
mod fair_share;
mod leaders;
mod ledger;
mod repair;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod throttle;

use std::collections::BTreeMap;

use cairn_protocol::ids::{NodeId, ShardId};

use leaders::Leaders;
use ledger::Ledger;
use throttle::Throttle;

/// How a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It answers, and may be given replicas.
    There,
    /// It does not answer, and may come back: nothing is given to it, nothing taken from it.
    Away,
    /// It has not answered for so long that its replicas are rebuilt elsewhere.
    Gone,
    /// It is to be emptied before it leaves.
    Draining,
}

/// A node, as far as its place for replicas goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// What it can hold.
    pub capacity_bytes: u64,
    /// What fails together with it: replicas of a shard are in different zones where they can be.
    pub zone: String,
    /// How it is.
    pub state: NodeState,
}

/// The replicas of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// Where they are, or are to be: the order means nothing.
    pub nodes: Vec<NodeId>,
    /// Who leads, if that is known.
    pub leader: Option<NodeId>,
    /// What one replica holds.
    pub bytes: u64,
    /// A change of them is under way: no other is begun.
    pub is_changing: bool,
    /// Nobody leads them with a majority: no change is begun, and one that is under way keeps no node busy.
    pub is_down: bool,
}

/// All that decisions depend on. A node that shards name and `nodes` does not is gone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Situation {
    /// The nodes of the cluster.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Its shards.
    pub shards: BTreeMap<ShardId, Replicas>,
    /// How many replicas a shard is to have; fewer where there are fewer nodes.
    pub replicas: usize,
}

/// Something to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A replica of `shard` is to be at `to` instead of at `from`; without `to` there is one less,
    /// without `from` one more.
    Move {
        /// Whose replica it is.
        shard: ShardId,
        /// Who has it.
        from: Option<NodeId>,
        /// Who gets it.
        to: Option<NodeId>,
    },
    /// `to`, which has a replica of it, is to lead `shard`.
    Lead {
        /// What it is to lead.
        shard: ShardId,
        /// Who is to lead.
        to: NodeId,
    },
}

/// What is to be done now. To be asked again when something has changed, or some was done.
///
/// What matters most comes first: shards that lack replicas, those with the fewest live ones before the
/// others, then draining nodes and zones, then even shares. A shard that has no majority of live
/// replicas is left alone: its group could not agree on any change.
pub fn step(situation: &Situation) -> Vec<Action> {
    let mut ledger = Ledger::new(situation);
    let mut throttle = Throttle::new(&ledger);
    let mut leaders = Leaders::new(&ledger);
    let mut actions = leaders.leave_draining_nodes(&ledger, &mut throttle);
    let mut repairs = repair::plan(&mut ledger);
    let moves = balance::plan(&mut ledger, &mut repairs);
    for planned in &repairs {
        throttle.begin(&ledger, *planned, &mut actions);
    }
    repairs.into_iter().for_each(|planned| throttle.reserve(&ledger, planned));
    for planned in moves {
        throttle.begin(&ledger, planned, &mut actions);
    }
    actions.extend(leaders.balance(&ledger));
    actions
}

/// Where the replicas of `count` new, empty shards are to be, as even as can be beside what there is.
///
/// New shards are expected to grow as large as the others are. Where no node has room left they are
/// placed all the same, for they hold nothing yet. Without a node that is there they have no place.
pub fn place(situation: &Situation, count: usize) -> Vec<Vec<NodeId>> {
    let mut ledger = Ledger::new(situation);
    ledger.expect_new_shards(count);
    let mut places = Vec::new();
    for _ in 0..count {
        places.push(ledger.place_new_shard());
    }
    places
}

/// The node that suits one more replica of `shard` best; None where no node has room for it.
pub fn next_place(situation: &Situation, shard: ShardId) -> Option<NodeId> {
    let ledger = Ledger::new(situation);
    let index = ledger.shards.iter().position(|entry| entry.id == shard)?;
    ledger.best_target(index, None).map(|node| ledger.nodes[node].id)
}
