//! Seeded placement simulation: nodes join, die, return and drain while shards grow, and moves take
//! time and may fail. Each action is checked when it starts, and the cluster once it has converged.
//!
//! `CAIRN_SEED` repeats one run. `CAIRN_SEEDS` sets the number of runs, adds clusters of up to
//! 1,000 nodes to every tenth, and prints each event's cost.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::seeds::seeds;
use cairn_store::log::crash_disk::Rng;

use super::{Action, ClusterState, Node, NodeState, Replicas, place, step};

const GIB: u64 = 1 << 30;
/// Step budget per replica of the busiest target, which receives one at a time. Allows for failures
/// and changes elsewhere.
const STEPS_PER_REPLICA_MAX: usize = 30;

/// A replica move in progress.
#[derive(Debug)]
struct PendingMove {
    ends_at: u64,
    shard: ShardId,
    from: Option<NodeId>,
    to: Option<NodeId>,
    before: Vec<NodeId>,
    sender: Option<NodeId>,
}

struct World {
    seed: u64,
    kind: ClusterShape,
    rng: Rng,
    now: u64,
    situation: ClusterState,
    /// Mean shard sizes. Reported sizes jitter around them.
    sizes: BTreeMap<ShardId, u64>,
    pending_moves: Vec<PendingMove>,
    /// One in this many actions fails.
    fails_once_in: u64,
    /// Replicas that have moved since the last event.
    arrived: BTreeSet<(ShardId, NodeId)>,
    moves: usize,
    /// Total moves made and the minimum needed, over the events whose minimum is known.
    total: (usize, usize),
    leads: usize,
    moved_twice: usize,
}

/// The parameters of a simulated cluster.
#[derive(Clone, Copy, Debug)]
struct ClusterShape {
    nodes: u64,
    replicas_per_node: u64,
    /// Each zone's share of the nodes, in tenths. Empty without zones.
    zones: &'static [u64],
    /// Whether all nodes have the same capacity.
    is_equal: bool,
    /// Memory utilization.
    full_percent: u64,
}

impl World {
    fn new(seed: u64, kind: ClusterShape) -> World {
        let situation = ClusterState { replicas: 3, ..ClusterState::default() };
        let mut world = World {
            seed,
            kind,
            rng: Rng(seed),
            now: 0,
            situation,
            sizes: BTreeMap::new(),
            pending_moves: Vec::new(),
            fails_once_in: 10,
            arrived: BTreeSet::new(),
            moves: 0,
            total: (0, 0),
            leads: 0,
            moved_twice: 0,
        };
        for _ in 0..kind.nodes {
            world.join();
        }
        let shards = (kind.nodes * kind.replicas_per_node / 3) as usize;
        for (id, nodes) in (0..).zip(place(&world.situation, shards)) {
            let leader = Some(nodes[world.rng.below(nodes.len() as u64) as usize]);
            let replicas = Replicas { nodes, leader, bytes: 0, is_changing: false, is_down: false };
            world.situation.shards.insert(ShardId(id), replicas);
            let average = 64 * GIB / kind.replicas_per_node * kind.full_percent / 100;
            world.sizes.insert(ShardId(id), average / 2 + world.rng.below(average));
        }
        world
    }

    fn join(&mut self) -> NodeId {
        let kind = self.kind;
        let id = NodeId(self.situation.nodes.last_key_value().map_or(1, |(id, _)| id.0 + 1));
        let mut at = id.0 * 7 % 10;
        let zone = kind.zones.iter().position(|size| {
            let is_within = at < *size;
            at = at.saturating_sub(*size);
            is_within
        });
        let capacity_bytes =
            if kind.is_equal { 64 } else { [48, 64, 96][self.rng.below(3) as usize] };
        let zone = zone.map_or(String::new(), |zone| format!("zone-{zone}"));
        let capacity_bytes = capacity_bytes * GIB;
        self.situation.nodes.insert(
            id,
            Node { capacity_bytes, zone, prefers_follower: false, state: NodeState::Up },
        );
        id
    }

    fn set(&mut self, node: NodeId, state: NodeState) {
        self.situation.nodes.get_mut(&node).expect("a node").state = state;
        if !self.is_live(node) {
            let shards: Vec<_> = self.situation.shards.keys().copied().collect();
            shards.into_iter().for_each(|shard| self.elect(shard));
            for pending in &mut self.pending_moves {
                pending.sender = self.situation.shards[&pending.shard].leader;
            }
        }
    }

    fn is_live(&self, node: NodeId) -> bool {
        let state = self.situation.nodes.get(&node).map(|node| node.state);
        matches!(state, Some(NodeState::Up | NodeState::Draining))
    }

    /// Elects a new leader if the current one is gone.
    fn elect(&mut self, shard: ShardId) {
        let replicas = &self.situation.shards[&shard];
        if replicas.leader.is_some_and(|l| self.is_live(l) && replicas.nodes.contains(&l)) {
            return;
        }
        let is_new =
            |node| self.pending_moves.iter().any(|u| u.shard == shard && u.to == Some(node));
        let can_lead = |node: &NodeId| self.is_live(*node) && !is_new(*node);
        let live: Vec<_> = replicas.nodes.iter().copied().filter(can_lead).collect();
        let chosen = self.rng.below(live.len() as u64) as usize;
        self.situation.shards.get_mut(&shard).expect("a shard").leader = live.get(chosen).copied();
    }

    /// Adds jitter to the reported sizes.
    fn measure(&mut self) {
        for (shard, replicas) in &mut self.situation.shards {
            let size = self.sizes[shard];
            replicas.bytes = size - size / 100 + self.rng.below(size / 50);
        }
    }

    fn held(&self) -> BTreeMap<NodeId, u64> {
        let mut held: BTreeMap<_, _> = self.situation.nodes.keys().map(|node| (*node, 0)).collect();
        for replicas in self.situation.shards.values() {
            replicas.nodes.iter().for_each(|n| *held.entry(*n).or_default() += replicas.bytes);
        }
        held
    }

    fn zones_of(&self, nodes: &[NodeId]) -> usize {
        let zones = nodes.iter().filter_map(|node| self.situation.nodes.get(node));
        zones.map(|node| &node.zone).collect::<BTreeSet<_>>().len()
    }

    /// Runs until placement converges.
    fn settle(&mut self, what: &str) {
        (self.moves, self.leads, self.moved_twice) = (0, 0, 0);
        self.arrived.clear();
        let most = self.situation.nodes.keys().map(|node| self.replicas_at(*node)).max();
        for _ in 0..STEPS_PER_REPLICA_MAX * (most.unwrap_or(0) + 4) {
            self.measure();
            if !self.advance() {
                return;
            }
        }
        panic!("CAIRN_SEED={}: {what} never comes to rest", self.seed);
    }

    /// Runs one planning step. Returns false if nothing is left to do.
    fn advance(&mut self) -> bool {
        let actions = step(&self.situation);
        let is_at_rest = actions.is_empty() && self.pending_moves.is_empty();
        let has_started = !actions.is_empty();
        self.begin(actions);
        // The caller may plan again at once, or after an action completes.
        if !has_started || self.rng.one_in(2) {
            self.finish();
        }
        !is_at_rest
    }

    fn begin(&mut self, actions: Vec<Action>) {
        let mut held = self.held();
        let (mut sources, mut shards) = (BTreeSet::new(), BTreeSet::new());
        let before = self.situation.clone();
        for action in actions {
            let why = format!("CAIRN_SEED={}: {action:?}", self.seed);
            let (Action::Move { shard, .. } | Action::Lead { shard, .. }) = action;
            let replicas = before.shards[&shard].clone();
            assert!(!replicas.is_changing && shards.insert(shard), "{why}: it is changing");
            match action {
                Action::Lead { to, .. } => {
                    assert!(replicas.nodes.contains(&to) && replicas.leader != Some(to), "{why}");
                    assert_eq!(before.nodes[&to].state, NodeState::Up, "{why}");
                    self.leads += 1;
                    if !self.rng.one_in(self.fails_once_in) {
                        self.situation.shards.get_mut(&shard).expect("a shard").leader = Some(to);
                    }
                }
                Action::Move { from, to, .. } => {
                    self.check_move(&why, &replicas, from, to, &held);
                    let sender = to.and(replicas.leader);
                    if let Some(to) = to {
                        *held.entry(to).or_default() += replicas.bytes;
                        let is_free = |u: &PendingMove| {
                            u.to != Some(to) && (sender.is_none() || u.sender != sender)
                        };
                        if let Some(u) = self.pending_moves.iter().find(|u| !is_free(u)) {
                            panic!("{why} by {sender:?}: too much at a time: {u:?}");
                        }
                        let source = from.filter(|from| self.is_live(*from));
                        assert!(source.is_none_or(|from| sources.insert(from)), "{why}: gives two");
                    }
                    let mut nodes = replicas.nodes.clone();
                    nodes.retain(|node| Some(*node) != from);
                    nodes.extend(to);
                    let entry = self.situation.shards.get_mut(&shard).expect("a shard");
                    (entry.nodes, entry.is_changing) = (nodes, true);
                    let ends_at = self.now + 1 + self.rng.below(4);
                    let before = replicas.nodes;
                    self.pending_moves.push(PendingMove {
                        ends_at,
                        shard,
                        from,
                        to,
                        before,
                        sender,
                    });
                }
            }
        }
    }

    fn check_move(
        &self,
        why: &str,
        replicas: &Replicas,
        from: Option<NodeId>,
        to: Option<NodeId>,
        held: &BTreeMap<NodeId, u64>,
    ) {
        let nodes = &self.situation.nodes;
        let live = replicas.nodes.iter().filter(|node| self.is_live(**node)).count();
        assert!(live * 2 > replicas.nodes.len(), "{why}: the group cannot agree");
        assert!(from.is_none_or(|from| replicas.nodes.contains(&from)), "{why}: not there");
        let state = from.and_then(|from| nodes.get(&from)).map(|node| node.state);
        assert_ne!(state, Some(NodeState::Unreachable), "{why}: it may come back");
        let Some(to) = to else {
            let remaining =
                |node: &&Node| matches!(node.state, NodeState::Up | NodeState::Unreachable);
            let copies = self.situation.replicas.min(nodes.values().filter(remaining).count());
            let is_live = from.is_some_and(|from| self.is_live(from));
            assert!(!is_live || live > copies, "{why}: one live replica less");
            return;
        };
        assert!(!replicas.nodes.contains(&to), "{why}: two replicas on a node");
        assert_eq!(nodes[&to].state, NodeState::Up, "{why}");
        let fill_max = if matches!(state, None | Some(NodeState::Draining)) { 1.1 } else { 0.9 };
        assert!(
            (held[&to] + replicas.bytes) as f64 <= nodes[&to].capacity_bytes as f64 * fill_max,
            "{why}: full"
        );
        if state == Some(NodeState::Up) {
            let mut after = replicas.nodes.clone();
            after.retain(|node| Some(*node) != from);
            after.push(to);
            assert!(self.zones_of(&after) >= self.zones_of(&replicas.nodes), "{why}: nearer");
        }
    }

    /// Advances time to the end of the next change.
    fn finish(&mut self) {
        self.now =
            self.pending_moves.iter().map(|pending| pending.ends_at).min().unwrap_or(self.now);
        let now = self.now;
        let ended: Vec<_> = self.pending_moves.extract_if(.., |u| u.ends_at <= now).collect();
        for PendingMove { shard, from, to, before, .. } in ended {
            let fails =
                self.rng.one_in(self.fails_once_in) || to.is_some_and(|to| !self.is_live(to));
            let replicas = self.situation.shards.get_mut(&shard).expect("a shard");
            replicas.is_changing = false;
            if fails {
                replicas.nodes = before;
            } else {
                self.moves += usize::from(to.is_some());
                let again = from.is_some_and(|from| self.arrived.contains(&(shard, from)));
                self.moved_twice += usize::from(again);
                self.arrived.extend(to.map(|to| (shard, to)));
            }
            self.elect(shard);
        }
    }

    fn replicas_at(&self, node: NodeId) -> usize {
        self.situation.shards.values().filter(|replicas| replicas.nodes.contains(&node)).count()
    }

    /// Whether zone constraints force, or nearly force, a zone to hold a share of the data out of
    /// proportion to its capacity.
    fn zones_bind(&self) -> bool {
        let mut zones: BTreeMap<&str, u64> = BTreeMap::new();
        for node in self.situation.nodes.values().filter(|node| node.state == NodeState::Up) {
            *zones.entry(&node.zone).or_default() += node.capacity_bytes;
        }
        let (most, all) = (zones.values().max().copied(), zones.values().sum::<u64>());
        zones.len() > 1 && most.unwrap_or(0) * self.situation.replicas as u64 * 10 > all * 9
    }

    /// Returns each live node's deviation from the cluster's average, or from its zone's if zones
    /// constrain placement.
    fn errors(&self) -> BTreeMap<NodeId, f64> {
        let (held, zones_bind) = (self.held(), self.zones_bind());
        let mut groups: BTreeMap<&str, Vec<(NodeId, f64)>> = BTreeMap::new();
        for (id, node) in &self.situation.nodes {
            if node.state == NodeState::Up {
                let zone = if zones_bind { node.zone.as_str() } else { "" };
                let fill = held[id] as f64 / node.capacity_bytes as f64;
                groups.entry(zone).or_default().push((*id, fill));
            }
        }
        let of_group = |fills: Vec<(NodeId, f64)>| {
            let average = fills.iter().map(|(_, fill)| fill).sum::<f64>() / fills.len() as f64;
            fills.into_iter().map(move |(node, fill)| (node, fill / average - 1.0))
        };
        groups.into_values().flat_map(of_group).collect()
    }

    /// Returns the largest deviation of any node's leader count from its fair share.
    fn leader_error(&self) -> f64 {
        let mut surplus: BTreeMap<NodeId, f64> = BTreeMap::new();
        for replicas in self.situation.shards.values() {
            for node in &replicas.nodes {
                let leads = f64::from(u8::from(replicas.leader == Some(*node)));
                *surplus.entry(*node).or_default() += leads - 1.0 / replicas.nodes.len() as f64;
            }
        }
        surplus.values().map(|surplus| surplus.abs()).fold(0.0, f64::max)
    }

    /// Finds a move that would clearly improve the balance of two nodes, one of which is over 10%
    /// off its fair share. Returns `None` if the imbalance is due only to shard sizes.
    fn missed_move(&self) -> Option<(ShardId, NodeId, NodeId)> {
        let (held, errors, nodes) = (self.held(), self.errors(), &self.situation.nodes);
        let is_unbalanced = |node: &NodeId| errors[node].abs() > 0.1;
        if !errors.keys().any(is_unbalanced) {
            return None;
        }
        let fill = |node: &NodeId, more: u64| {
            (held[node] + more) as f64 / nodes[node].capacity_bytes as f64
        };
        for (shard, replicas) in &self.situation.shards {
            for from in &replicas.nodes {
                let others: Vec<_> = replicas.nodes.iter().copied().filter(|n| n != from).collect();
                let is_missed = |to: &&NodeId| {
                    let after: Vec<_> = others.iter().copied().chain([**to]).collect();
                    (is_unbalanced(from) || is_unbalanced(to))
                        && !replicas.nodes.contains(to)
                        && fill(to, replicas.bytes) < (fill(from, 0) * 0.95).min(0.9)
                        && self.zones_of(&after) >= self.zones_of(&replicas.nodes)
                };
                if let Some(to) = errors.keys().find(is_missed) {
                    return Some((*shard, *from, *to));
                }
            }
        }
        None
    }

    /// Checks a converged cluster and the number of moves. `least` is the minimum needed, if known.
    fn check(&mut self, what: &str, least: Option<usize>) {
        let why = format!("CAIRN_SEED={} {:?} after {what}", self.seed, self.kind);
        let errors = self.errors();
        let error = errors.values().map(|error| error.abs()).fold(0.0, f64::max);
        let (moves, leads, leader_error) = (self.moves, self.leads, self.leader_error());
        if is_long() {
            println!(
                "{:4} nodes, {what}: {moves} moves of {least:?}, {leads} leaders changed, uneven by \
                 {error:.3}, leaders by {leader_error:.2}, moved twice {}",
                errors.len(),
                self.moved_twice,
            );
        }
        let is_up = |node: &NodeId| errors.contains_key(node);
        let zones = self.zones_of(&errors.keys().copied().collect::<Vec<_>>());
        let copies = self.situation.replicas.min(errors.len());
        for (shard, Replicas { nodes, .. }) in &self.situation.shards {
            assert!(nodes.iter().all(is_up), "{why}: {shard} is at {nodes:?}");
            assert_eq!(nodes.iter().collect::<BTreeSet<_>>().len(), copies, "{why}: {shard}");
            assert_eq!(self.zones_of(nodes), zones.min(copies), "{why}: {shard} is at {nodes:?}");
        }
        assert_eq!(self.missed_move(), None, "{why}: uneven by {error}");
        assert!(leader_error < 2.0, "{why}: leaders are uneven by {leader_error}");
        if let Some(least) = least {
            // An event changes every node's fair share, which can push a few more out of tolerance.
            let most = least * 12 / 10 + 1 + errors.len() / 20;
            assert!(moves <= most, "{why}: {moves} moves, {least} were needed");
            self.total = (self.total.0 + moves, self.total.1 + least);
            assert_eq!(self.moved_twice, 0, "{why}: moved twice");
        }
    }

    /// Picks a random healthy node.
    fn any_node(&mut self) -> NodeId {
        let eligible = self.situation.nodes.iter().filter(|(_, node)| node.state == NodeState::Up);
        let eligible: Vec<_> = eligible.map(|(id, _)| *id).collect();
        eligible[self.rng.below(eligible.len() as u64) as usize]
    }

    fn grow(&mut self, percent_max: u64) {
        for size in self.sizes.values_mut() {
            *size += *size * self.rng.below(percent_max) / 100;
        }
    }

    /// Runs events one at a time, converging after each.
    fn run_events(&mut self, rounds: usize) {
        self.settle("birth");
        self.check("its birth", None);
        for _ in 0..rounds {
            let joined = self.join();
            self.settle("a join");
            self.check("a join", Some(self.replicas_at(joined)));

            let dead = self.any_node();
            let lost = self.replicas_at(dead);
            self.set(dead, NodeState::Unreachable);
            self.settle("an absence");
            assert!(self.moves < 3, "CAIRN_SEED={}: it may come back", self.seed);
            self.set(dead, NodeState::Lost);
            self.settle("a death");
            self.check("a death", Some(lost));
            self.set(dead, NodeState::Up);
            self.settle("a return");
            self.check("a return", Some(self.replicas_at(dead)));

            let leaving = self.any_node();
            let held = self.replicas_at(leaving);
            self.set(leaving, NodeState::Draining);
            self.settle("a drain");
            self.check("a drain", Some(held));
            self.situation.nodes.remove(&leaving);

            self.grow(10);
            self.settle("growth");
            self.check("growth", None);
        }
        let (moves, least) = self.total;
        println!("{:?}: {moves} moves, {least} were needed", self.kind);
        assert!(moves * 10 <= least * 12, "CAIRN_SEED={}: too many moves", self.seed);
    }

    /// Runs overlapping events.
    fn storm(&mut self, events: usize) {
        for _ in 0..events {
            let node = self.any_node();
            let others =
                self.situation.nodes.iter().filter(|(_, node)| node.state != NodeState::Up);
            let others: Vec<_> = others.map(|(id, node)| (*id, node.state)).collect();
            match self.rng.below(6) {
                0 | 1 => {
                    self.join();
                }
                2 if others.len() < 2 => self.set(node, NodeState::Unreachable),
                3 if others.len() < 2 => self.set(node, NodeState::Draining),
                _ => self.grow(5),
            }
            for (node, state) in others {
                match state {
                    NodeState::Unreachable if self.rng.one_in(2) => self.set(node, NodeState::Lost),
                    NodeState::Draining if self.replicas_at(node) > 0 => {}
                    NodeState::Lost | NodeState::Draining if self.replicas_at(node) == 0 => {
                        self.situation.nodes.remove(&node);
                    }
                    _ => self.set(node, NodeState::Up),
                }
            }
            for _ in 0..self.rng.below(12) {
                self.measure();
                self.advance();
            }
        }
        // Shards that lost their quorum recover only if their nodes return.
        let nodes: Vec<_> = self.situation.nodes.keys().copied().collect();
        let lost: Vec<_> = nodes.into_iter().filter(|node| !self.is_live(*node)).collect();
        lost.into_iter().for_each(|node| self.set(node, NodeState::Up));
        // Add capacity: a node cannot drain while the others are full.
        for _ in 0..3 {
            self.join();
        }
        self.settle("a storm");
        self.check("a storm", None);
    }
}

fn is_long() -> bool {
    std::env::var_os("CAIRN_SEEDS").is_some()
}

const SMALL: ClusterShape =
    ClusterShape { nodes: 5, replicas_per_node: 16, zones: &[], is_equal: true, full_percent: 50 };

#[test]
fn clusters_converge_to_balance_with_few_moves() {
    let kinds = [
        ClusterShape { nodes: 3, ..SMALL },
        SMALL,
        ClusterShape { nodes: 4, replicas_per_node: 9, ..SMALL },
        ClusterShape { nodes: 10, zones: &[4, 3, 3], full_percent: 35, ..SMALL },
        ClusterShape { nodes: 12, replicas_per_node: 60, ..SMALL },
        ClusterShape { nodes: 30, is_equal: false, ..SMALL },
        ClusterShape { nodes: 40, zones: &[3, 3, 2, 2], is_equal: false, ..SMALL },
        ClusterShape {
            nodes: 60,
            zones: &[5, 2, 2, 1],
            is_equal: false,
            full_percent: 35,
            ..SMALL
        },
    ];
    let large = [
        ClusterShape { nodes: 300, zones: &[3, 3, 2, 2], is_equal: false, ..SMALL },
        ClusterShape { nodes: 1000, ..SMALL },
        ClusterShape { nodes: 1000, zones: &[3, 3, 2, 2], is_equal: false, ..SMALL },
    ];
    for seed in seeds(1) {
        println!("CAIRN_SEED={seed}");
        kinds.iter().for_each(|kind| World::new(seed, *kind).run_events(2));
        if is_long() && seed % 10 == 1 {
            large.iter().for_each(|kind| World::new(seed, *kind).run_events(2));
        }
    }
}

// Promise: operations/scaling.md#large-clusters
#[test]
#[ignore = "slow"]
fn a_hundred_unequal_nodes_converge() {
    for seed in seeds(1) {
        println!("CAIRN_SEED={seed}");
        let kind = ClusterShape { nodes: 100, zones: &[3, 3, 2, 2], is_equal: false, ..SMALL };
        let mut world = World::new(seed, kind);
        world.run_events(1);
        world.storm(10);
    }
}

#[test]
fn overlapping_events_converge() {
    let kinds = [
        SMALL,
        ClusterShape { nodes: 20, is_equal: false, ..SMALL },
        ClusterShape { nodes: 20, zones: &[3, 3, 2, 2], full_percent: 35, ..SMALL },
    ];
    for seed in seeds(1) {
        println!("CAIRN_SEED={seed}");
        kinds.iter().for_each(|kind| World::new(seed, *kind).storm(20));
    }
}

#[test]
fn a_full_cluster_does_what_it_can_until_nodes_join() {
    for seed in seeds(1) {
        println!("CAIRN_SEED={seed}");
        let mut world = World::new(seed, ClusterShape { nodes: 8, full_percent: 80, ..SMALL });
        world.settle("birth");
        let dead = world.any_node();
        world.set(dead, NodeState::Lost);
        world.settle("a death without room");
        world.grow(20);
        world.settle("growth without room");
        for _ in 0..4 {
            world.join();
        }
        world.settle("joins");
        world.check("joins", None);
    }
}

#[test]
fn a_new_zone_takes_a_replica_of_each_shard() {
    for seed in seeds(1) {
        println!("CAIRN_SEED={seed}");
        let kind = ClusterShape { nodes: 10, zones: &[5, 5], full_percent: 30, ..SMALL };
        let mut world = World::new(seed, kind);
        world.settle("birth");
        world.kind.zones = &[1, 1, 8];
        for _ in 0..5 {
            world.join();
        }
        world.settle("a new zone");
        world.check("a new zone", None);
    }
}
