//! The cluster's state in indexed tables, to which planned moves are applied.

use std::collections::BTreeMap;

use cairn_protocol::ids::{NodeId, ShardId};

use super::{ClusterState, NodeState, fair_share};

/// Moves fill a node to at most this fraction, leaving headroom for growth.
const MAX_FILL: f64 = 0.9;
/// A replica that has no other node may fill its target as far as the fullest node is filled,
/// within these bounds. Full nodes are slightly above their limits, and an empty node of the same
/// size must be able to replace one.
const REQUIRED_FILL: (f64, f64) = (1.02, 1.1);
/// The part of the cluster's capacity that small shards can count for in total.
const SMALL_SHARDS_FILL: f64 = 0.25;
/// Weight of an empty replica, as a fraction of the average capacity per replica. Without it, a new
/// cluster's first keys would look like a large imbalance, and empty shards would gather on one
/// node.
const EMPTY_REPLICA: f64 = 0.001;

/// A node, by its index in [`Ledger::nodes`].
pub(super) type NodeIndex = usize;
/// A shard, by its index in [`Ledger::shards`].
pub(super) type ShardIndex = usize;

/// A node's placement state.
pub(super) struct NodeEntry {
    pub id: NodeId,
    pub state: NodeState,
    pub zone: usize,
    pub prefers_follower: bool,
    /// Listed in the input. Permanently removed nodes are not.
    pub is_known: bool,
    pub capacity_bytes: f64,
    /// A replica may move here only if the node's usage stays within this limit.
    pub limit_bytes: f64,
    pub held_bytes: f64,
    /// The sum of its replicas' weights.
    pub weight: f64,
    /// The node's weight under perfect balance.
    pub fair_weight: f64,
    /// The shards that it hosted before planning.
    pub shards: Vec<ShardIndex>,
}

/// A shard's placement state.
pub(super) struct ShardEntry {
    pub id: ShardId,
    pub members: Vec<NodeIndex>,
    /// The current leader, ignoring plans. During a change it may be a departing node.
    pub leader: Option<NodeIndex>,
    pub bytes: f64,
    /// Its size, at least that of a small shard, plus the weight of an empty replica.
    pub weight: f64,
    /// Whether a membership change is in progress or planned.
    pub is_changing: bool,
    /// Its group cannot commit.
    pub is_down: bool,
}

/// A planned change to a shard's replica set.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedMove {
    pub shard: ShardIndex,
    pub from: Option<NodeIndex>,
    pub to: Option<NodeIndex>,
}

/// Tables of nodes and shards, sorted by id.
pub(super) struct Ledger {
    pub nodes: Vec<NodeEntry>,
    pub shards: Vec<ShardEntry>,
    /// The nodes eligible for new replicas.
    pub eligible: Vec<NodeIndex>,
    pub zone_count: usize,
    /// The replication factor, capped by the available nodes.
    pub copies: usize,
    /// The configured replication factor.
    pub replication_factor: usize,
    /// See [`REQUIRED_FILL`].
    required_fill: f64,
}

impl Ledger {
    pub fn new(situation: &ClusterState) -> Ledger {
        let members = situation.shards.values().flat_map(|replicas| &replicas.nodes);
        let mut ids: Vec<NodeId> = situation.nodes.keys().chain(members).copied().collect();
        ids.sort_unstable();
        ids.dedup();
        let mut zones = BTreeMap::new();
        let nodes: Vec<_> = ids.iter().map(|id| node_entry(situation, *id, &mut zones)).collect();
        let is_up = |index: &NodeIndex| nodes[*index].state == NodeState::Up;
        let eligible: Vec<_> = (0..nodes.len()).filter(is_up).collect();
        let unreachable = nodes.iter().filter(|node| node.state == NodeState::Unreachable).count();
        let replication_factor = situation.replicas.max(1);
        let copies = replication_factor.min(eligible.len() + unreachable).max(1);

        let capacity_bytes: f64 = eligible.iter().map(|index| nodes[*index].capacity_bytes).sum();
        let replica_count = (situation.shards.len() * copies).max(1);
        let empty_weight = (EMPTY_REPLICA * capacity_bytes / replica_count as f64).max(1.0);
        let small_bytes = (SMALL_SHARDS_FILL * capacity_bytes / replica_count as f64)
            .min(situation.small_shard_bytes as f64);
        let index_of = |id: &NodeId| ids.binary_search(id).ok();
        let shards = situation.shards.iter().map(|(id, replicas)| {
            let mut members: Vec<_> = replicas.nodes.iter().filter_map(index_of).collect();
            members.sort_unstable();
            members.dedup();
            let leader = replicas.leader.as_ref().and_then(index_of);
            let bytes = replicas.bytes as f64;
            ShardEntry {
                id: *id,
                leader: leader.filter(|l| replicas.is_changing || members.contains(l)),
                members,
                bytes,
                weight: bytes.max(small_bytes) + empty_weight,
                is_changing: replicas.is_changing || replicas.is_down,
                is_down: replicas.is_down,
            }
        });
        let shards = shards.collect();
        let zone_count = zones.len();
        let mut ledger = Ledger {
            nodes,
            shards,
            eligible,
            zone_count,
            copies,
            replication_factor,
            required_fill: 0.0,
        };
        ledger.add_replicas();
        let sized = ledger.nodes.iter().filter(|node| node.capacity_bytes > 0.0);
        // The extra byte absorbs rounding errors.
        let fills = sized.map(|node| (node.held_bytes + 1.0) / node.capacity_bytes);
        ledger.required_fill = fills.fold(REQUIRED_FILL.0, f64::max).min(REQUIRED_FILL.1);
        fair_share::assign(&mut ledger, 0.0);
        ledger
    }

    fn add_replicas(&mut self) {
        for (index, shard) in self.shards.iter().enumerate() {
            for member in &shard.members {
                let node = &mut self.nodes[*member];
                node.held_bytes += shard.bytes;
                node.weight += shard.weight;
                node.shards.push(index);
            }
        }
    }

    /// Treats all changes as complete, so that planning can continue from their result.
    pub fn complete_moves(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.is_changing = false);
        for node in &mut self.nodes {
            (node.held_bytes, node.weight) = (0.0, 0.0);
            node.shards.clear();
        }
        self.add_replicas();
    }

    /// Returns how far a replica from `from` may fill `to`. Only a replica that is missing, or
    /// whose node is draining or removed, may use the headroom: a lost member can still return.
    pub fn limit_for(&self, from: Option<NodeIndex>, to: NodeIndex) -> f64 {
        let from = from.map(|from| &self.nodes[from]);
        match from.is_none_or(|from| from.state == NodeState::Draining || !from.is_known) {
            true => self.nodes[to].capacity_bytes * self.required_fill,
            false => self.nodes[to].limit_bytes,
        }
    }

    /// Returns a node's availability.
    pub fn state(&self, node: NodeIndex) -> NodeState {
        self.nodes[node].state
    }

    /// The members of `shard` that are in one of `states`.
    pub fn members_in(
        &self,
        shard: ShardIndex,
        states: &[NodeState],
    ) -> impl Iterator<Item = NodeIndex> + Clone {
        let members = self.shards[shard].members.iter().copied();
        members.filter(|member| states.contains(&self.state(*member)))
    }

    /// Returns the number of responsive replicas of `shard`.
    pub fn live_count(&self, shard: ShardIndex) -> usize {
        self.members_in(shard, &[NodeState::Up, NodeState::Draining]).count()
    }

    /// Returns the node's weight plus `more`, as a fraction of its fair share.
    pub fn fill(&self, node: NodeIndex, more: f64) -> f64 {
        let node = &self.nodes[node];
        if node.fair_weight > 0.0 { (node.weight + more) / node.fair_weight } else { f64::INFINITY }
    }

    /// Whether a replica of `bytes` fits on a node.
    pub fn has_capacity(&self, node: NodeIndex, bytes: f64) -> bool {
        let node = &self.nodes[node];
        node.held_bytes + bytes <= node.limit_bytes
    }

    /// Counts the replicas of `shard` in `zone`, excluding those on draining or dead nodes.
    pub fn count_in_zone(&self, shard: ShardIndex, zone: usize) -> usize {
        let remaining = self.members_in(shard, &[NodeState::Up, NodeState::Unreachable]);
        remaining.filter(|member| self.nodes[*member].zone == zone).count()
    }

    /// Picks the target for moving a replica of `shard` off `from`. Prefers the zone with the
    /// fewest other replicas, then the node that is least full after the move.
    pub fn best_target(&self, shard: ShardIndex, from: Option<NodeIndex>) -> Option<NodeIndex> {
        let entry = &self.shards[shard];
        let remains = |member: &NodeIndex| {
            Some(*member) != from
                && matches!(self.state(*member), NodeState::Up | NodeState::Unreachable)
        };
        let remaining: Vec<_> = entry.members.iter().copied().filter(remains).collect();
        let fits = |node: NodeIndex| self.has_capacity(node, entry.bytes);
        let fits_tightly = |node: NodeIndex| {
            self.nodes[node].held_bytes + entry.bytes <= self.limit_for(from, node)
        };
        self.best_node(&entry.members, &remaining, entry.weight, fits)
            .or_else(|| self.best_node(&entry.members, &remaining, entry.weight, fits_tightly))
    }

    fn best_node(
        &self,
        members: &[NodeIndex],
        remaining: &[NodeIndex],
        weight: f64,
        fits: impl Fn(NodeIndex) -> bool,
    ) -> Option<NodeIndex> {
        let zones: Vec<_> = remaining.iter().map(|member| self.nodes[*member].zone).collect();
        let mut best: Option<(usize, f64, NodeIndex)> = None;
        for &node in &self.eligible {
            let fill = self.fill(node, weight);
            // This cheap check rules out most nodes.
            if best.is_some_and(|(in_same_zone, least, _)| in_same_zone == 0 && least <= fill) {
                continue;
            }
            let zone = self.nodes[node].zone;
            let in_same_zone = zones.iter().filter(|other| **other == zone).count();
            let is_better =
                best.is_none_or(|(n, f, _)| in_same_zone < n || in_same_zone == n && fill < f);
            if is_better && fits(node) && !members.contains(&node) {
                best = Some((in_same_zone, fill, node));
            }
        }
        best.map(|(.., node)| node)
    }

    /// Whether a move preserves the shard's zone spread.
    pub fn keeps_zone_spread(&self, shard: ShardIndex, from: NodeIndex, to: NodeIndex) -> bool {
        let (from, to) = (self.nodes[from].zone, self.nodes[to].zone);
        from == to || self.count_in_zone(shard, to) < self.count_in_zone(shard, from)
    }

    /// Applies a planned move to the tables.
    pub fn apply_move(&mut self, planned: PlannedMove) {
        let shard = &mut self.shards[planned.shard];
        shard.is_changing = true;
        shard.members.retain(|member| Some(*member) != planned.from);
        shard.members.extend(planned.to);
        let (bytes, weight) = (shard.bytes, shard.weight);
        if let Some(from) = planned.from {
            self.nodes[from].held_bytes -= bytes;
            self.nodes[from].weight -= weight;
        }
        if let Some(to) = planned.to {
            self.nodes[to].held_bytes += bytes;
            self.nodes[to].weight += weight;
        }
    }

    /// Recomputes fair shares to include `count` new shards of average size.
    pub fn expect_new_shards(&mut self, count: usize) {
        fair_share::assign(self, self.new_shard_weight() * count as f64);
    }

    fn new_shard_weight(&self) -> f64 {
        let weight: f64 = self.shards.iter().map(|shard| shard.weight).sum();
        if self.shards.is_empty() { 1.0 } else { weight / self.shards.len() as f64 }
    }

    /// Picks the nodes for a new shard and adds its weight to them.
    pub fn place_new_shard(&mut self) -> Vec<NodeId> {
        let weight = self.new_shard_weight();
        let mut members = Vec::new();
        while members.len() < self.copies {
            let best =
                self.best_node(&members, &members, weight, |node| self.has_capacity(node, 0.0));
            let best = best.or_else(|| self.best_node(&members, &members, weight, |_| true));
            let Some(node) = best else { break };
            self.nodes[node].weight += weight;
            members.push(node);
        }
        members.into_iter().map(|member| self.nodes[member].id).collect()
    }
}

fn node_entry<'a>(
    situation: &'a ClusterState,
    id: NodeId,
    zones: &mut BTreeMap<&'a str, usize>,
) -> NodeEntry {
    let known = situation.nodes.get(&id);
    let next_zone = zones.len();
    let zone = known.map_or("", |node| node.zone.as_str());
    let capacity_bytes = known.map_or(0.0, |node| node.capacity_bytes as f64);
    NodeEntry {
        id,
        state: known.map_or(NodeState::Lost, |node| node.state),
        zone: *zones.entry(zone).or_insert(next_zone),
        prefers_follower: known.is_some_and(|node| node.prefers_follower),
        is_known: known.is_some(),
        capacity_bytes,
        limit_bytes: capacity_bytes * MAX_FILL,
        held_bytes: 0.0,
        weight: 0.0,
        fair_weight: 0.0,
        shards: Vec::new(),
    }
}
