//! Computes the next shard map, as a pure function of the current map and the coordinator's view.
//!
//! No step may wait for a node that never returns. A change blocked by such a node is rolled back,
//! and [`placement`] replans with the remaining nodes.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{ShardMap, ShardPlacement};
use cairn_replica::replica::node_memory::reserve_bytes;

use super::node_status::ShardStatus;
use crate::membership::placement::{self, Action, ClusterState, Node, NodeState, Replicas};

/// The coordinator's view of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterView {
    /// The cluster's members.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Members unresponsive for so long that membership changes no longer wait for them.
    pub silent: BTreeSet<NodeId>,
    /// The last report of each shard's leader. A silent leader counts as having no quorum.
    pub led: BTreeMap<ShardId, ShardStatus>,
    /// See [`ClusterState::small_shard_bytes`].
    pub granularity_bytes: u64,
    /// The number of nodes that are waiting to join. Only the coordinator knows of them.
    pub joining: usize,
    pub same_owners: SameOwners,
}

/// The last revisions of the map in which no unit has changed its owner, as far as this node has
/// committed them. Each operation on all shards adds revisions, so under a stream of them no report
/// is ever about the newest.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SameOwners {
    first: u64,
    last: u64,
}

impl SameOwners {
    /// Records that `new` was committed after `old`.
    pub fn extend(&mut self, old: &ShardMap, new: &ShardMap) {
        let is_same = old.revision + 1 == new.revision
            && (old.owned(), old.groups()) == (new.owned(), new.groups());
        let first = if is_same { self.first_like(old) } else { new.revision };
        *self = SameOwners { first, last: new.revision };
    }

    /// Returns the first revision that is known to have the owners of `map`.
    fn first_like(self, map: &ShardMap) -> u64 {
        if self.last == map.revision { self.first } else { map.revision }
    }
}

impl ClusterView {
    /// Returns a shard's status if its leader has a quorum.
    pub fn working(&self, shard: ShardId) -> Option<&ShardStatus> {
        self.led.get(&shard).filter(|led| !led.is_quorum_lost)
    }

    /// Whether a shard has reported its size and its snapshots since the last operation.
    pub fn is_current(&self, map: &ShardMap, shard: ShardId) -> bool {
        self.working(shard).is_some_and(|led| led.revision >= map.committed.revision)
    }

    /// Returns a shard's last reported size.
    pub fn bytes(&self, shard: ShardId) -> u64 {
        self.led.get(&shard).map_or(0, |led| led.bytes)
    }

    /// Returns the view in which each shard is as large as a rollback can make it.
    pub fn with_snapshots(mut self) -> ClusterView {
        self.led.values_mut().for_each(|led| led.bytes = led.bytes.max(led.rollback_bytes));
        self
    }

    /// Returns the size of the replicas on each node that has any.
    pub fn held_bytes(&self, map: &ShardMap) -> BTreeMap<NodeId, u64> {
        let mut held = BTreeMap::new();
        for (shard, placed) in &map.shards {
            for node in &placed.nodes {
                *held.entry(*node).or_default() += self.bytes(*shard);
            }
        }
        held
    }

    /// Returns a node's capacity, or 0 if it has not reported one.
    pub fn capacity_bytes(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |node| node.capacity_bytes)
    }

    /// Returns how far a replica of `shard` would take `node` beyond its memory and reserve.
    pub fn lacking_bytes(&self, map: &ShardMap, shard: ShardId, node: NodeId) -> u64 {
        let held = map.shards.iter().filter(|(id, it)| **id == shard || it.nodes.contains(&node));
        let bytes: u64 = held.map(|(id, _)| self.bytes(*id)).sum();
        let memory_bytes = self.capacity_bytes(node);
        bytes.saturating_sub(memory_bytes).saturating_sub(reserve_bytes(memory_bytes))
    }

    /// Whether a shard has cluster snapshots, which tie its keys to it.
    pub fn has_snapshots(&self, map: &ShardMap) -> bool {
        let mut shards = map.shards.keys().chain([&ShardId::FIRST]);
        shards.any(|shard| self.led.get(shard).is_some_and(|led| led.snapshots > 0))
    }

    /// Returns the capacity of each node that is neither draining nor lost, if it has reported one.
    pub fn capacities(&self) -> Vec<u64> {
        let stays = |node: &&Node| matches!(node.state, NodeState::Up | NodeState::Unreachable);
        let capacities = self.nodes.values().filter(stays).map(|node| node.capacity_bytes);
        capacities.filter(|bytes| *bytes > 0).collect()
    }

    /// Whether more nodes respond than a shard has replicas. One that replaces a dead node adds none.
    pub fn has_spare_nodes(&self, map: &ShardMap) -> bool {
        let is_up = |node: &&Node| node.state == NodeState::Up && node.capacity_bytes > 0;
        self.nodes.values().filter(is_up).count() > map.replicas.max(1).into()
    }

    /// Whether one of databases 0 to 15 has snapshots, branches or rules.
    pub fn needs_whole(&self, db: u64) -> bool {
        self.led.values().any(|led| led.whole_databases.contains(&db))
    }

    /// Whether a node was removed, or has been silent for long.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.silent.contains(&node) || !self.nodes.contains_key(&node)
    }

    /// Builds the input for placement.
    pub fn placement_state(&self, map: &ShardMap) -> ClusterState {
        let replicas = |(shard, placed): (&ShardId, &ShardPlacement)| {
            let is_as_wanted = |led: &ShardStatus| {
                all_vote(placed, led) && led.members.len() == placed.nodes.len()
            };
            let working = self.working(*shard);
            let replicas = Replicas {
                nodes: placed.nodes.clone(),
                leader: placed.nodes.first().copied(),
                bytes: self.bytes(*shard),
                is_changing: placed.seed.is_some() || !working.is_some_and(is_as_wanted),
                is_down: working.is_none(),
            };
            (*shard, replicas)
        };
        ClusterState {
            nodes: self.nodes.clone(),
            shards: map.shards.iter().map(replicas).collect(),
            replicas: usize::from(map.replicas),
            small_shard_bytes: self.granularity_bytes,
            // Moving replicas to emptier nodes can free the space that a migration waits for.
            is_resharding: is_resharding(map) && self.led.values().all(|led| led.blocked.is_none()),
        }
    }
}

/// Whether all nodes in `placed` are committed voters.
fn all_vote(placed: &ShardPlacement, led: &ShardStatus) -> bool {
    !led.is_changing && placed.nodes.iter().all(|node| led.voters.contains(node))
}

/// Whether shards are being added, filled or retired.
pub(super) fn is_resharding(map: &ShardMap) -> bool {
    map.is_migrating() || !empty_shards(map).is_empty()
}

/// The number of data shards once resharding is complete.
pub fn shard_count(map: &ShardMap) -> usize {
    let owners = map.slot_counts().into_keys().filter(|shard| *shard != ShardId::FIRST);
    owners.count() + map.new_shards().len()
}

/// The shards that have no units and will get none.
pub(super) fn emptied_shards(map: &ShardMap) -> Vec<ShardId> {
    let new = map.new_shards();
    empty_shards(map).into_iter().filter(|shard| !new.contains(shard)).collect()
}

/// Removes the emptied shards, after which nodes delete their replicas.
pub(super) fn retire_emptied(map: &mut ShardMap) {
    for shard in emptied_shards(map) {
        map.shards.remove(&shard);
    }
}

/// The shards that have no units, and so no keys: new and emptied ones.
pub(super) fn empty_shards(map: &ShardMap) -> Vec<ShardId> {
    let owners: BTreeSet<ShardId> =
        map.owned().iter().flat_map(|owned| [owned.shard, owned.before]).collect();
    map.shards.keys().copied().filter(|shard| !owners.contains(shard)).collect()
}

/// Whether a shard was retired, discarded or never formed. Ids only increase, so all later maps agree.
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
    // Recovery also ends the operation and the snapshots that the lost shard had a part in.
    if map.operation.is_none() && !seen.has_snapshots(map) {
        let is_whole = |led: &ShardStatus| led.revision == map.revision && led.missing == 0;
        map.recovering.retain(|shard| !seen.working(*shard).is_some_and(is_whole));
    }
    for owned in map.owned().to_vec() {
        if owned.shard != owned.before
            && !map.recovering.contains(&owned.shard)
            && let Some(led) = seen.led.get(&owned.before)
            && (seen.same_owners.first_like(map)..=map.revision).contains(&led.revision)
            && (led.leaving == 0 || owned.run.first.is_grouped() && led.leaving_grouped == 0)
        {
            map.mark_migrated(owned.run, owned.shard);
        }
    }
    map.settle_groups();
    map.draining.retain(|node| seen.nodes.contains_key(node));
    let new = map.new_shards();
    let works =
        |shard: &ShardId| map.shards[shard].seed.is_none() && seen.working(*shard).is_some();
    // The set of shards must not change during a cluster-wide operation.
    if !new.is_empty() && new.iter().all(works) && !map.is_migrating() && map.operation.is_none() {
        map.rebalance();
    }
}

/// Adds a shard and returns its id. The first of `nodes` initializes the group.
pub(super) fn add_shard(map: &mut ShardMap, nodes: Vec<NodeId>) -> ShardId {
    let shard = ShardId(map.shards.keys().next_back().map_or(1, |shard| shard.0 + 1));
    map.shards.insert(shard, ShardPlacement { seed: nodes.first().copied(), nodes });
    shard
}

/// Returns the nodes for `count` new shards.
pub(super) fn place(situation: &ClusterState, count: usize) -> Result<Vec<Vec<NodeId>>, String> {
    let placements = placement::place(situation, count);
    match placements.iter().any(Vec::is_empty) {
        true => Err("no node is available to host a shard".to_owned()),
        false => Ok(placements),
    }
}

/// Rolls back every change that waits for a lost node. Returns a log message for each.
pub(super) fn roll_back_blocked(map: &mut ShardMap, seen: &ClusterView) -> Vec<String> {
    let mut lines = replace_unformed(map, seen);
    let new = map.new_shards();
    for (shard, placed) in &mut map.shards {
        let Some(led) = seen.working(*shard).filter(|led| !led.is_changing) else { continue };
        while (placed.seed.is_none() || !new.contains(shard))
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

/// Replaces new shards that wait for a lost node. The replacements get new ids: the lost node may
/// have initialized the old group, and must not find a second group with that id when it returns.
fn replace_unformed(map: &mut ShardMap, seen: &ClusterView) -> Vec<String> {
    let mut empty = map.new_shards();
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
    let Ok(placements) = place(&situation, empty.len()) else { return Vec::new() };
    for (old, elsewhere) in empty.iter().zip(placements) {
        // A part of a split stays with its parent, since other nodes may have no space for it.
        let (parent, mut nodes) = (map.splits.remove(old), map.shards[old].nodes.clone());
        nodes.retain(|node| parent.is_some() && !seen.is_lost(*node));
        let new = add_shard(map, if nodes.is_empty() { elsewhere } else { nodes });
        map.splits.extend(parent.map(|parent| (new, parent)));
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_ends_by_a_report_since_the_owners_last_changed() {
        let (mut map, mut seen) = (ShardMap::unsharded(1), ClusterView::default());
        let mut commit = |change: fn(&mut ShardMap)| {
            let old = map.clone();
            change(&mut map);
            map.revision += 1;
            seen.same_owners.extend(&old, &map);
        };
        commit(|map| _ = add_shard(map, vec![NodeId(1)]));
        commit(ShardMap::rebalance);
        commit(|_| {});
        commit(|_| {});
        let mut ends = |mut map: ShardMap, revision| {
            seen.led.insert(ShardId::FIRST, ShardStatus { revision, ..ShardStatus::default() });
            record_progress(&mut map, &seen);
            !map.is_migrating()
        };
        assert_eq!([1, 2, 4, 5].map(|it| ends(map.clone(), it)), [false, true, true, false]);
        // Another coordinator may have changed them twice meanwhile.
        map.revision += 2;
        assert_eq!([4, 6].map(|it| ends(map.clone(), it)), [false, true]);
    }
}
