//! Tests resharding and placement together on full clusters, with keys spread evenly over the slots.

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::ShardMap;

use super::coordinator::GRANULARITY_DIVISOR;
use super::node_status::ShardStatus;
use super::plan::{self, ClusterView};
use super::reshard::reshard;
use super::{advice, auto_sharding, lost_shards};
use crate::membership::placement::{self, Node, NodeState};

const GIB: u64 = 1 << 30;

/// A cluster in which every change completes at once.
struct Model {
    map: ShardMap,
    /// The capacity of each node, by id.
    capacities: Vec<u64>,
    slot_bytes: u64,
}

impl Model {
    /// Creates an unsharded, full cluster.
    fn new(replicas: u16, gib: &[u64]) -> Model {
        let capacities = gib.iter().map(|gib| gib * GIB).collect();
        let mut model = Model { map: ShardMap::unsharded(replicas), capacities, slot_bytes: 1 };
        model.fill();
        model
    }

    fn view(&self) -> ClusterView {
        let mut seen =
            ClusterView { granularity_bytes: GIB / GRANULARITY_DIVISOR, ..ClusterView::default() };
        for (id, &capacity_bytes) in (0..).map(NodeId).zip(&self.capacities) {
            let state =
                if self.map.draining.contains(&id) { NodeState::Draining } else { NodeState::Up };
            seen.nodes.insert(
                id,
                Node { capacity_bytes, zone: String::new(), prefers_follower: false, state },
            );
        }
        let counts = self.map.slot_counts();
        let shards = self.map.shards.iter().map(|(shard, placed)| (*shard, placed.nodes.clone()));
        for (shard, voters) in
            shards.chain([(ShardId::FIRST, seen.nodes.keys().copied().collect())])
        {
            let slots = counts.get(&shard).map_or(0, |count| *count as u64);
            let (bytes, members) = (slots * self.slot_bytes, voters.clone());
            seen.led.insert(
                shard,
                ShardStatus { voters, members, bytes, slots, ..ShardStatus::default() },
            );
        }
        seen
    }

    /// Returns the utilization of the fullest node.
    fn fullest(&self) -> f64 {
        let mut held = vec![0; self.capacities.len()];
        for led in self.view().led.values() {
            led.voters.iter().for_each(|node| held[node.0 as usize] += led.bytes);
        }
        held.iter()
            .zip(&self.capacities)
            .map(|(held, all)| *held as f64 / *all as f64)
            .fold(0.0, f64::max)
    }

    /// Writes until a node is slightly above its limit.
    fn fill(&mut self) {
        self.slot_bytes = (self.slot_bytes as f64 * 1.005 / self.fullest()) as u64;
    }

    fn settle(&mut self) {
        for _ in 0..2000 {
            let (before, seen) = (self.map.clone(), self.view());
            plan::record_progress(&mut self.map, &seen);
            plan::retire_emptied(&mut self.map);
            for action in placement::step(&seen.placement_state(&self.map)) {
                plan::apply_action(&mut self.map, &seen, action);
            }
            assert!(self.fullest() < 1.021, "a node is filled to {}", self.fullest());
            if self.map == before {
                return;
            }
        }
        panic!("it does not converge: {}", self.map.encode());
    }

    fn reshard(&mut self, count: usize) -> Result<(), String> {
        let seen = self.view();
        reshard(&mut self.map, &seen, count)?;
        self.settle();
        assert_eq!(self.map.shards.len(), count);
        Ok(())
    }

    fn follow_data(&mut self) {
        match auto_sharding::wanted_count(&self.map, &self.view()) {
            count if count == self.map.shards.len() => self.settle(),
            count => self.reshard(count).expect("it fits"),
        }
    }

    /// Grows to `nodes` nodes of the given sizes in turn, and checks how much fits then.
    fn grow(&mut self, nodes: usize, gib: &[u64]) {
        self.capacities = gib.iter().cycle().take(nodes).map(|gib| gib * GIB).collect();
        for _ in 0..4 {
            self.follow_data();
            self.fill();
        }
        let bytes = self.slot_bytes * u64::from(SLOTS) * u64::from(self.map.replicas);
        let usable = bytes as f64 / self.fullest() / self.capacities.iter().sum::<u64>() as f64;
        let (shards, replicas) = (self.map.shards.len(), self.map.replicas);
        println!("{nodes} nodes of {gib:?} GiB, {shards} shards of {replicas}: {usable:.3} usable");
        assert!(usable >= 0.9);
    }
}

// Promise: operations/scaling.md#grow-a-cluster
#[test]
fn full_clusters_grow_into_nine_tenths_of_their_memory_and_shrink_back() {
    for (replicas, gib) in [(3, [2, 2, 2]), (3, [2, 3, 4]), (1, [2, 2, 2]), (1, [2, 3, 4])] {
        let mut model = Model::new(replicas, &gib);
        let first_bytes = model.slot_bytes;
        [6, 7, 12].into_iter().for_each(|nodes| model.grow(nodes, &gib));
        let shards = model.map.shards.len();
        model.map.draining.extend((3..12).map(NodeId));
        assert!(advice::unplaced_bytes(&model.map, &model.view()) > 0);
        model.slot_bytes = first_bytes / 2;
        assert_eq!(advice::unplaced_bytes(&model.map, &model.view()), 0);
        model.follow_data();
        assert!(model.map.shards.len() < shards);
        assert!(model.map.shards.values().flat_map(|it| &it.nodes).all(|node| node.0 < 3));
    }
}

// Promise: operations/scaling.md#choose-the-number-of-shards
#[test]
fn shards_split_only_if_that_adds_memory_which_is_needed() {
    let mut model = Model::new(3, &[2; 3]);
    for (nodes, shards) in [(6, 2), (9, 3), (12, 4)] {
        model.grow(nodes, &[2]);
        assert_eq!(model.map.shards.len(), shards, "{nodes} nodes");
    }
    model.slot_bytes /= 2;
    model.capacities.push(2 * GIB);
    model.follow_data();
    assert_eq!(model.map.shards.len(), 4, "half of the memory is free");
    model.slot_bytes /= 4;
    model.map.draining.extend((3..13).map(NodeId));
    model.settle();
    model.follow_data();
    assert_eq!(model.map.shards.len(), 1);
    model.map.draining.clear();
    model.grow(13, &[2]);
}

#[test]
fn a_first_split_suits_the_members_and_the_nodes_that_wait() {
    let model = Model::new(3, &[2; 4]);
    for (joining, shards) in [(0, 4), (1, 5), (2, 4), (5, 6)] {
        let seen = ClusterView { joining, ..model.view() };
        assert_eq!(auto_sharding::wanted_count(&model.map, &seen), shards, "{joining} wait");
    }
}

// Promise: operations/scaling.md#shrink-a-cluster
#[test]
fn shards_split_if_they_are_too_large_for_the_nodes_that_stay() {
    for (nodes, staying) in [(6, 5), (6, 4), (9, 8), (9, 6), (9, 4), (12, 7)] {
        for percent in [50, 65, 80, 105] {
            let mut model = Model::new(3, &[2; 3]);
            model.grow(nodes as usize, &[2]);
            model.slot_bytes = model.slot_bytes * percent / 100 * staying / nodes;
            model.map.draining.extend((staying..nodes).map(NodeId));
            let seen = model.view();
            let is_accepted = advice::unplaced_bytes(&model.map, &seen) == 0
                || auto_sharding::count_for_drain(&model.map, &seen).is_some();
            (0..3).for_each(|_| model.follow_data());
            let is_drained =
                model.map.shards.values().flat_map(|it| &it.nodes).all(|it| it.0 < staying);
            let fits = percent < 100;
            assert_eq!(
                (is_accepted, is_drained),
                (fits, fits),
                "{nodes} to {staying} at {percent}%"
            );
        }
    }
}

#[test]
fn nodes_that_are_added_one_by_one_are_all_used() {
    let mut model = Model::new(3, &[2; 3]);
    (4..=12).for_each(|nodes| model.grow(nodes, &[2]));
}

// Promise: operations/scaling.md#large-clusters
#[test]
#[ignore = "slow"]
fn a_full_cluster_grows_to_a_hundred_nodes() {
    let mut model = Model::new(3, &[2, 3, 4]);
    [25, 100].into_iter().for_each(|nodes| model.grow(nodes, &[2, 3, 4]));
}

#[test]
fn a_full_cluster_splits_and_merges_in_place_until_shards_would_not_fit() {
    let mut model = Model::new(1, &[2; 4]);
    for count in [8, 11, 16, 7, 4] {
        assert_eq!(model.reshard(count), Ok(()));
        model.fill();
    }
    let refusal = model.reshard(3).expect_err("no node holds two shards");
    assert!(refusal.contains("keep at least 4 shards"), "{refusal}");
    model.slot_bytes /= 2;
    assert_eq!(model.reshard(3), Ok(()));
    assert!(model.map.slot_counts().values().all(|slots| (5461..=5462).contains(slots)));
}

#[test]
fn a_split_during_a_migration_counts_the_keys_that_have_yet_to_arrive() {
    for (data_gib, fits) in [(2, true), (7, false)] {
        let mut model = Model::new(1, &[2; 4]);
        model.slot_bytes = data_gib * GIB / u64::from(SLOTS);
        for node in 0..4 {
            plan::add_shard(&mut model.map, vec![NodeId(node)]);
        }
        // All four shards are still empty.
        let seen = model.view();
        model.map.rebalance();
        let outcome = reshard(&mut model.map, &seen, 5);
        assert_eq!(outcome.is_ok(), fits, "{data_gib} GiB: {outcome:?}");
    }
}

#[test]
fn a_discard_takes_index_definitions_from_a_shard_that_the_database_has_reached() {
    let mut model = Model::new(1, &[2; 4]);
    assert_eq!(model.reshard(4), Ok(()));
    let source = *model.map.shards_of(1).first().expect("an owner");
    let reached = *model.map.shards.keys().rfind(|it| **it != source).expect("another shard");
    model.map.shard_database(1);
    let mut seen = model.view();
    seen.led.remove(&source);
    seen.led.get_mut(&reached).expect("a report").served_databases = model.map.sharded();
    lost_shards::replace(&mut model.map, &seen, &[source].into()).expect("nodes are available");
    for owned in model.map.owned().iter().filter(|it| it.run.first.series() == 1) {
        assert!(owned.shard == reached || owned.before == reached, "{owned:?}");
    }
}

#[test]
fn too_few_shards_for_a_new_node_are_reported() {
    let mut model = Model::new(1, &[2, 2, 2]);
    model.reshard(6).expect("it fits");
    model.fill();
    assert_eq!(advice::to_split(&model.map, &model.view()), None);
    model.capacities.push(2 * GIB);
    model.settle();
    let advice = advice::to_split(&model.map, &model.view()).expect("two nodes stay full");
    assert!(advice.remedy.contains("cairn cluster shards 8"), "{advice:?}");
    model.reshard(8).expect("it fits");
    model.fill();
    assert_eq!(advice::to_split(&model.map, &model.view()), None);
}
