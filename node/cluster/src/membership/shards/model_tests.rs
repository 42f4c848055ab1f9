//! Tests the coordinator and membership changes against a model of Raft groups, in which nodes die
//! at any step.
//!
//! A node may die whenever each shard with keys keeps a majority. It then returns, is replaced, or
//! stays down. All changes must complete. `CAIRN_SEED=n` repeats one history; `CAIRN_SEEDS=n` runs
//! that many.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::seeds::seeds;
use cairn_protocol::slot_map::{ShardMap, ShardPlacement};
use cairn_replica::replica::GroupMember;
use cairn_store::log::crash_disk::Rng;

use super::membership::{MembershipStep, next_step};
use super::node_status::ShardStatus;
use super::plan::{self, ClusterView};
use super::reshard::reshard;
use crate::membership::placement::{self, Node, NodeState};

/// Ticks of silence until changes stop waiting for a node, and until it counts as gone.
const LOST_TICKS: u64 = 10;
const GONE_TICKS: u64 = 40;
/// Ticks with admin commands and crashes, and ticks allowed for recovery.
const TROUBLE_TICKS: u64 = 150;
const HEALING_TICKS: u64 = 1500;

type Nodes = BTreeSet<NodeId>;

#[derive(Debug, Default)]
struct Group {
    voters: Nodes,
    /// The new voters during joint consensus.
    next: Option<Nodes>,
    learners: Nodes,
    leader: Option<NodeId>,
}

impl Group {
    fn has_majority(&self, is_up: impl Fn(&NodeId) -> bool) -> bool {
        let mut sets = [&self.voters].into_iter().chain(&self.next);
        sets.all(|set| set.iter().filter(|node| is_up(node)).count() * 2 > set.len())
    }

    fn all_voters(&self) -> Nodes {
        self.voters.iter().chain(self.next.iter().flatten()).copied().collect()
    }
}

struct World {
    rng: Rng,
    now: u64,
    map: ShardMap,
    /// The members of the cluster, each with the map that it has applied.
    members: BTreeMap<NodeId, ShardMap>,
    /// The dead nodes, with their times of death.
    dead: BTreeMap<NodeId, u64>,
    groups: BTreeMap<ShardId, Group>,
    /// The coordinator's last report on each shard, and its sender.
    reports: BTreeMap<ShardId, (NodeId, ShardStatus)>,
    last_node: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = Rng(seed);
        let (nodes, replicas) = (3 + rng.below(4), [1, 2, 3, 3, 3, 5][rng.below(6) as usize]);
        let (members, dead, groups, reports) = Default::default();
        let map = ShardMap::unsharded(replicas);
        let mut world = World { rng, now: 0, map, members, dead, groups, reports, last_node: 0 };
        (0..nodes).for_each(|_| world.join());
        world
    }

    fn join(&mut self) {
        self.last_node += 1;
        self.members.insert(NodeId(self.last_node), self.map.clone());
    }

    fn is_up(&self, node: NodeId) -> bool {
        !self.dead.contains_key(&node)
    }

    fn pick<T>(&mut self, mut all: Vec<T>) -> Option<T> {
        (!all.is_empty()).then(|| all.swap_remove(self.rng.below(all.len() as u64) as usize))
    }

    fn cluster_view(&self) -> ClusterView {
        let silence = |node: &NodeId| self.dead.get(node).map(|since| self.now - since);
        let node = |id: &NodeId| {
            let state = match silence(id) {
                Some(GONE_TICKS..) => NodeState::Lost,
                _ if self.map.draining.contains(id) => NodeState::Draining,
                Some(_) => NodeState::Unreachable,
                None => NodeState::Up,
            };
            (
                *id,
                Node {
                    capacity_bytes: 1 << 30,
                    zone: String::new(),
                    prefers_follower: false,
                    state,
                },
            )
        };
        let led = |(shard, (by, led)): (&ShardId, &(NodeId, ShardStatus))| {
            (
                *shard,
                ShardStatus {
                    is_quorum_lost: led.is_quorum_lost || silence(by) >= Some(3),
                    ..led.clone()
                },
            )
        };
        let nodes = self.members.keys();
        ClusterView {
            nodes: nodes.clone().map(node).collect(),
            silent: nodes.filter(|node| silence(node) >= Some(LOST_TICKS)).copied().collect(),
            led: self.reports.iter().map(led).collect(),
            granularity_bytes: 1 << 20,
            ..ClusterView::default()
        }
    }

    fn change_map(&mut self, change: impl FnOnce(&mut ShardMap, &ClusterView)) {
        let mut map = self.map.clone();
        change(&mut map, &self.cluster_view());
        if map != self.map {
            assert!(map.owned().iter().all(|owned| owned.shard >= owned.before), "{map:?}");
            map.revision += 1;
            self.map = map;
        }
    }

    fn tick(&mut self) {
        self.now += 1;
        self.change_map(|map, seen| {
            plan::record_progress(map, seen);
            plan::retire_emptied(map);
            plan::roll_back_blocked(map, seen);
            for action in placement::step(&seen.placement_state(map)) {
                plan::apply_action(map, seen, action);
            }
        });
        for (node, known) in &mut self.members {
            if !self.dead.contains_key(node) && !self.rng.one_in(3) {
                known.clone_from(&self.map);
            }
        }
        for (shard, placed) in self.map.shards.clone() {
            let knows = |seed: &NodeId| {
                self.members.get(seed).is_some_and(|map| map.shards.contains_key(&shard))
            };
            if let Some(seed) = placed.seed.filter(|seed| self.is_up(*seed) && knows(seed)) {
                let new_group = || Group { voters: [seed].into(), ..Group::default() };
                self.groups.entry(shard).or_insert_with(new_group);
            }
            let leaving = self.leaving();
            if let Some(mut group) = self.groups.remove(&shard) {
                if !self.rng.one_in(3) {
                    self.run(shard, &mut group, leaving);
                }
                self.groups.insert(shard, group);
            }
        }
        let first = ShardStatus {
            revision: self.map.revision,
            leaving: self.leaving(),
            ..ShardStatus::default()
        };
        self.reports.insert(ShardId::FIRST, (NodeId(0), first));
    }

    /// Models migration, which takes time and advances only while all shards are available.
    fn leaving(&mut self) -> u64 {
        let works = |shard| {
            self.groups.get(shard).is_some_and(|group| group.has_majority(|node| self.is_up(*node)))
        };
        let owners = self.map.owned().iter().map(|owned| &owned.shard);
        let all_work = owners.filter(|shard| **shard != ShardId::FIRST).all(works);
        u64::from(!all_work || self.rng.one_in(2))
    }

    /// Lets a group elect a leader, report its status and take one step.
    fn run(&mut self, shard: ShardId, group: &mut Group, leaving: u64) {
        let works = group.has_majority(|node| self.is_up(*node));
        group.leader = group.leader.filter(|leader| self.is_up(*leader));
        if works && group.leader.is_none() {
            let voters = group.all_voters().into_iter();
            group.leader = self.pick(voters.filter(|node| self.is_up(*node)).collect());
        }
        let Some(leader) = group.leader else { return };
        let known = &self.members[&leader];
        let (revision, placed) = (known.revision, known.shards.get(&shard).cloned());
        let led = ShardStatus {
            voters: group.all_voters().into_iter().collect(),
            members: group.all_voters().union(&group.learners).copied().collect(),
            is_changing: group.next.is_some(),
            is_quorum_lost: !works,
            revision,
            leaving,
            ..ShardStatus::default()
        };
        self.reports.insert(shard, (leader, led));
        if !works {
            return;
        }
        match (group.next.take(), placed) {
            (Some(next), _) => {
                group.leader = Some(leader).filter(|leader| next.contains(leader));
                group.voters = next;
            }
            (None, Some(placed)) => self.reconcile_members(leader, &placed, group),
            (None, None) => {}
        }
    }

    fn reconcile_members(&mut self, leader: NodeId, placed: &ShardPlacement, group: &mut Group) {
        let member = |node: &NodeId| member(*node, group.voters.contains(node), self.is_up(*node));
        let members: Vec<_> = group.voters.union(&group.learners).map(member).collect();
        let is_known = |node| self.members.contains_key(&node);
        match next_step(leader, placed, &members, is_known) {
            Some(MembershipStep::Promote { nodes, leaving }) => {
                let are_filled = nodes.iter().all(|node| group.learners.contains(node));
                if are_filled && nodes.iter().all(|node| self.is_up(*node)) {
                    let remains = |node: &&NodeId| self.is_up(**node) || !leaving.contains(node);
                    group.next =
                        Some(group.voters.iter().filter(remains).chain(&nodes).copied().collect());
                    group.learners.retain(|node| !nodes.contains(node));
                } else {
                    group.learners.extend(nodes);
                }
            }
            Some(MembershipStep::Remove(node)) if group.learners.remove(&node) => {}
            Some(MembershipStep::Remove(node)) => {
                let voters: Nodes = group.voters.iter().copied().filter(|v| *v != node).collect();
                let without = Group { voters, ..Group::default() };
                if without.has_majority(|node| self.is_up(*node)) {
                    group.next = Some(without.voters);
                }
            }
            Some(MembershipStep::TransferLeadership(to)) => {
                let others = group.voters.iter().copied();
                let others = others.filter(|node| *node != leader && self.is_up(*node));
                let next = self.pick(others.filter(|n| to.is_none_or(|to| to == *n)).collect());
                group.leader = next.or(group.leader);
            }
            None => {}
        }
    }

    /// Issues a random admin command.
    fn issue_command(&mut self) {
        let (kind, count) = (self.rng.below(6), 1 + self.rng.below(3));
        let node = self.pick(self.members.keys().copied().collect()).expect("there are members");
        match kind {
            _ if self.map.shards.is_empty() => self.add_shards(count + 1),
            0 if self.map.shards.len() < 6 => self.add_shards(count),
            1 => self.change_map(|map, _| map.replicas = count as u16),
            2 if self.map.draining.is_empty() && self.staying().len() > 3 => {
                self.change_map(|map, _| map.draining.extend([node]));
            }
            4 | 5 => self.reshard(plan::shard_count(&self.map).saturating_sub(count as usize)),
            3 if self.members.len() < 7 => self.join(),
            _ => {}
        }
    }

    fn add_shards(&mut self, count: u64) {
        self.reshard(plan::shard_count(&self.map) + count as usize);
    }

    /// Asks for `count` shards. A refusal, as during another change, must leave the map as it is.
    fn reshard(&mut self, count: usize) {
        let is_full = self.rng.one_in(2);
        self.change_map(|map, seen| {
            let (before, mut seen) = (map.clone(), seen.clone());
            seen.led.values_mut().for_each(|led| led.bytes = u64::from(is_full) << 30);
            match reshard(map, &seen, count) {
                Ok(()) => assert_eq!(plan::shard_count(map), count),
                Err(_) => assert_eq!(*map, before),
            }
        });
    }

    /// Returns the members that are up and not draining.
    fn staying(&self) -> Vec<NodeId> {
        let remains = |node: &NodeId| self.is_up(*node) && !self.map.draining.contains(node);
        self.members.keys().copied().filter(remains).collect()
    }

    /// Kills a random node, unless the cluster or a shard that has or is about to get keys would
    /// lose its majority.
    fn kill(&mut self) {
        let Some(victim) = self.pick(self.members.keys().copied().collect()) else { return };
        let is_up = |node: &NodeId| *node != victim && self.is_up(*node);
        let first = Group { voters: self.members.keys().copied().collect(), ..Group::default() };
        let is_initialized = |(shard, placed): &(&ShardId, &ShardPlacement)| {
            let all_vote =
                |led: &ShardStatus| placed.nodes.iter().all(|node| led.voters.contains(node));
            placed.seed.is_none() || self.reports.get(shard).is_some_and(|(_, led)| all_vote(led))
        };
        let initialized =
            self.map.shards.iter().filter(is_initialized).map(|(shard, _)| &self.groups[shard]);
        let is_available = initialized.chain([&first]).all(|group| group.has_majority(is_up));
        if is_available && self.staying().len() > 1 {
            self.dead.entry(victim).or_insert(self.now);
        }
    }

    /// Restarts a dead member or replaces it with a new node.
    fn restart_or_replace(&mut self) {
        let dead = self.members.keys().copied().filter(|node| !self.is_up(*node));
        let Some(node) = self.pick(dead.collect()) else { return };
        if self.rng.one_in(3) {
            self.dead.remove(&node);
        } else {
            self.members.remove(&node);
            self.join();
        }
    }

    /// Describes a remaining problem, if any.
    fn fault(&self) -> Option<String> {
        if self.map.is_migrating() || !plan::empty_shards(&self.map).is_empty() {
            return Some("keys have yet to move".to_owned());
        }
        let remaining = self.staying();
        let wanted = remaining.len().min(usize::from(self.map.replicas));
        self.map.shards.iter().find_map(|(shard, placed)| {
            let group = &self.groups[shard];
            let is_converged = group.voters == placed.nodes.iter().copied().collect()
                && group.next.is_none()
                && group.learners.is_empty()
                && group.voters.iter().all(|node| self.members.contains_key(node))
                && group.voters.iter().filter(|node| remaining.contains(node)).count() == wanted;
            (!is_converged).then(|| format!("shard {shard} is {group:?}, with {wanted} wanted"))
        })
    }
}

fn member(node: NodeId, is_voter: bool, is_up: bool) -> GroupMember {
    GroupMember {
        node,
        address: String::new(),
        client_address: None,
        is_voter,
        matched: None,
        seen_ms: is_up.then_some(0),
        missing_ms: None,
        unreachable_after_ms: 1000,
    }
}

fn history(seed: u64) {
    let mut world = World::new(seed);
    world.issue_command();
    for _ in 0..TROUBLE_TICKS {
        match world.rng.below(16) {
            0 => world.issue_command(),
            1 | 2 => world.kill(),
            3 => world.restart_or_replace(),
            _ => {}
        }
        world.tick();
    }
    for tick in 0..HEALING_TICKS {
        if tick > GONE_TICKS && world.fault().is_none() {
            return;
        }
        world.tick();
    }
    let World { map, dead, members, groups, .. } = &world;
    let (fault, members, map) = (world.fault().unwrap_or_default(), members.keys(), map.encode());
    panic!("CAIRN_SEED={seed}: {fault}\nmembers {members:?}, dead {dead:?}\n{groups:?}\n{map}");
}

// Promise: reference/failure-modes.md#node-failure-during-resharding
#[test]
fn every_change_completes_despite_crashes() {
    seeds(60).for_each(history);
}

/// Four voters with one dead would lose their quorum permanently if the new one died too.
#[test]
fn a_newcomer_takes_the_vote_of_a_dead_member_in_one_step() {
    let members = [(1, true), (2, true), (3, false)].map(|(n, up)| member(NodeId(n), true, up));
    let placed = ShardPlacement { nodes: [1, 2, 4].map(NodeId).into(), seed: None };
    let step = next_step(NodeId(1), &placed, &members, |_| true);
    assert_eq!(
        step,
        Some(MembershipStep::Promote { nodes: vec![NodeId(4)], leaving: [NodeId(3)].into() })
    );
}

#[test]
fn a_single_replica_becomes_three_without_ever_being_two() {
    let mut world = World::new(0);
    world.map.replicas = 1;
    world.add_shards(3);
    for replicas in [1, 3] {
        world.change_map(|map, _| map.replicas = replicas);
        for _ in 0..200 {
            world.tick();
            let are_two = |group: &Group| group.voters.len() == 2;
            assert!(replicas == 1 || !world.groups.values().any(are_two), "{:?}", world.groups);
        }
        assert_eq!(world.fault(), None);
    }
}

#[test]
fn a_shard_without_a_majority_holds_up_no_repair_of_another() {
    let mut world = World::new(0);
    world.members.clear();
    (world.last_node, world.map.replicas) = (0, 3);
    (0..5).for_each(|_| world.join());
    let placements = [[1, 2, 3], [3, 4, 1]].map(|nodes| nodes.map(NodeId).to_vec());
    for (shard, nodes) in (1..).map(ShardId).zip(placements) {
        let voters = nodes.iter().copied().collect();
        world.groups.insert(shard, Group { voters, ..Group::default() });
        world.map.shards.insert(shard, ShardPlacement { nodes, seed: None });
    }
    world.map.rebalance();
    world.dead.extend([1, 2].map(|node| (NodeId(node), 0)));
    (0..200).for_each(|_| world.tick());
    assert_eq!(world.groups[&ShardId(2)].voters, [3, 4, 5].map(NodeId).into());
}
