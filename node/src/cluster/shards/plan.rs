//! Computes the next shard map, as a pure function of the current map and the coordinator's view.
//!
//! No step may wait for a node that never returns. A change blocked by such a node is rolled back,
//! and [`placement`] replans with the remaining nodes.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{ShardMap, ShardPlacement};

use super::node_status::ShardStatus;
use crate::cluster::placement::{self, Action, ClusterState, Node, Replicas};

/// The coordinator's view of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterView {
    /// The cluster's members.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Members unresponsive for so long that membership changes no longer wait for them.
    pub silent: BTreeSet<NodeId>,
    /// The last report of each shard's leader. A silent leader counts as having no quorum.
    pub led: BTreeMap<ShardId, ShardStatus>,
    /// Granularity to which shard sizes are rounded up. A smaller difference is not worth a move.
    pub granularity_bytes: u64,
}

impl ClusterView {
    /// Returns a shard's status if its leader has a quorum.
    fn working(&self, shard: ShardId) -> Option<&ShardStatus> {
        self.led.get(&shard).filter(|led| !led.is_quorum_lost)
    }

    fn is_lost(&self, node: NodeId) -> bool {
        self.silent.contains(&node) || !self.nodes.contains_key(&node)
    }

    /// Builds the input for placement.
    pub fn placement_state(&self, map: &ShardMap) -> ClusterState {
        let granularity = self.granularity_bytes.max(1);
        let replicas = |(shard, placed): (&ShardId, &ShardPlacement)| {
            let is_as_wanted = |led: &ShardStatus| {
                all_vote(placed, led) && led.members.len() == placed.nodes.len()
            };
            let working = self.working(*shard);
            let replicas = Replicas {
                nodes: placed.nodes.clone(),
                leader: placed.nodes.first().copied(),
                bytes: (self.led.get(shard).map_or(0, |led| led.bytes) / granularity + 1)
                    * granularity,
                is_changing: placed.seed.is_some() || !working.is_some_and(is_as_wanted),
                is_down: working.is_none(),
            };
            (*shard, replicas)
        };
        ClusterState {
            nodes: self.nodes.clone(),
            shards: map.shards.iter().map(replicas).collect(),
            replicas: usize::from(map.replicas),
        }
    }
}

/// Whether all nodes in `placed` are committed voters.
fn all_vote(placed: &ShardPlacement, led: &ShardStatus) -> bool {
    !led.is_changing && placed.nodes.iter().all(|node| led.voters.contains(node))
}

/// The shards that have no units yet, and so no keys.
pub(super) fn empty_shards(map: &ShardMap) -> Vec<ShardId> {
    let owners: BTreeSet<ShardId> =
        map.owned().iter().flat_map(|owned| [owned.shard, owned.before]).collect();
    map.shards.keys().copied().filter(|shard| !owners.contains(shard)).collect()
}

/// Whether a shard was abandoned before it had keys. Ids only increase, so all later maps agree.
pub(super) fn is_abandoned(map: &ShardMap, shard: ShardId) -> bool {
    let has_later = map.shards.keys().next_back().is_some_and(|last| *last > shard);
    shard != ShardId::FIRST && has_later && !map.shards.contains_key(&shard)
}

/// Records completed changes, and assigns units to new shards once all of them are available.
pub(super) fn record_progress(map: &mut ShardMap, seen: &ClusterView) {
    for (shard, placed) in &mut map.shards {
        if seen.working(*shard).is_some_and(|led| all_vote(placed, led)) {
            placed.seed = None;
        }
    }
    for owned in map.owned().to_vec() {
        if owned.shard != owned.before
            && let Some(led) = seen.led.get(&owned.before)
            && led.revision == map.revision
            && led.leaving == 0
        {
            map.mark_migrated(owned.run, owned.shard);
        }
    }
    map.draining.retain(|node| seen.nodes.contains_key(node));
    let empty = empty_shards(map);
    let works =
        |shard: &ShardId| map.shards[shard].seed.is_none() && seen.working(*shard).is_some();
    // The set of shards must not change during a cluster-wide operation.
    if !empty.is_empty()
        && empty.iter().all(works)
        && !map.is_migrating()
        && map.operation.is_none()
    {
        map.rebalance();
    }
}

/// Adds one shard per list of nodes. The first node of a list initializes the group.
pub(super) fn add_shards(map: &mut ShardMap, placements: Vec<Vec<NodeId>>) {
    let next = map.shards.keys().next_back().map_or(1, |shard| shard.0 + 1);
    for (shard, nodes) in (next..).map(ShardId).zip(placements) {
        let seed = nodes.first().copied();
        map.shards.insert(shard, ShardPlacement { nodes, seed });
    }
}

/// Rolls back every change that waits for a lost node. Returns a log message for each.
pub(super) fn roll_back_blocked(map: &mut ShardMap, seen: &ClusterView) -> Vec<String> {
    let mut lines = replace_unformed(map, seen);
    for (shard, placed) in &mut map.shards {
        let Some(led) = seen.working(*shard).filter(|led| !led.is_changing) else { continue };
        while placed.seed.is_none()
            && let Some((lost, remains)) = obstacle(placed, led, seen)
        {
            exchange(placed, Some(lost), remains);
            lines.push(format!(
                "node {lost} does not answer: the membership change of shard {shard} continues \
                 without it"
            ));
        }
    }
    lines
}

/// Finds a lost node that blocks a membership change, and a departing voter, if any, to retain
/// instead.
fn obstacle(
    placed: &ShardPlacement,
    led: &ShardStatus,
    seen: &ClusterView,
) -> Option<(NodeId, Option<NodeId>)> {
    let lost = || placed.nodes.iter().copied().filter(|node| seen.is_lost(*node));
    let leaving = led.voters.iter().copied().filter(|node| !placed.nodes.contains(node));
    let remains = leaving.min_by_key(|node| seen.is_lost(*node));
    if let Some(newcomer) = lost().find(|node| !led.voters.contains(node)) {
        return Some((newcomer, remains));
    }
    // If half or more of the target nodes are lost, the change cannot finish, because the group
    // needs the departing voter for its majority.
    let is_needed =
        |node: &NodeId| !seen.is_lost(*node) && lost().count() * 2 >= placed.nodes.len();
    let remains = remains.filter(is_needed)?;
    Some((lost().next()?, Some(remains)))
}

/// Replaces empty shards that wait for a lost node. The replacements get new ids: the lost node may
/// have initialized the old group, and must not find a second group with that id when it returns.
fn replace_unformed(map: &mut ShardMap, seen: &ClusterView) -> Vec<String> {
    let mut empty = empty_shards(map);
    empty.retain(|shard| {
        let placed = &map.shards[shard];
        let waits = placed.seed.is_some() || seen.working(*shard).is_none();
        waits && placed.nodes.iter().any(|node| seen.is_lost(*node))
    });
    if empty.is_empty() {
        return Vec::new();
    }
    let mut situation = seen.placement_state(map);
    situation.shards.retain(|shard, _| !empty.contains(shard));
    let placements = placement::place(&situation, empty.len());
    if placements.iter().any(Vec::is_empty) {
        return Vec::new();
    }
    add_shards(map, placements);
    map.shards.retain(|shard, _| !empty.contains(shard));
    let line = |shard| {
        format!("a node of the new shard {shard} does not answer: another shard takes its place")
    };
    empty.iter().map(line).collect()
}

/// Applies a placement action to the map.
pub(super) fn apply_action(map: &mut ShardMap, seen: &ClusterView, action: Action) {
    match action {
        Action::Move { shard, from, to } => {
            let Some(placed) = map.shards.get_mut(&shard) else { return };
            exchange(placed, from, to);
            // A group of two voters tolerates no failure, so grow from one replica directly to
            // three.
            if from.is_none() && placed.nodes.len() == 2 && map.replicas > 2 {
                let third = placement::next_target(&seen.placement_state(map), shard);
                map.shards.entry(shard).and_modify(|placed| placed.nodes.extend(third));
            }
        }
        Action::Lead { shard, to } => {
            let Some(placed) = map.shards.get_mut(&shard) else { return };
            placed.nodes.retain(|node| *node != to);
            placed.nodes.insert(0, to);
        }
    }
}

/// Moves, adds or removes a replica.
pub(super) fn exchange(placed: &mut ShardPlacement, from: Option<NodeId>, to: Option<NodeId>) {
    placed.nodes.retain(|node| Some(*node) != from);
    placed.nodes.extend(to);
}
