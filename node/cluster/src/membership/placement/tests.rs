use std::collections::BTreeSet;

use super::*;

const GIB: u64 = 1 << 30;

/// Builds a cluster of 100 GiB nodes, numbered from 1, with the given zones and states.
fn situation(replicas: usize, nodes: &[(&str, NodeState)]) -> ClusterState {
    let node = |(zone, state): &(&str, NodeState)| Node {
        capacity_bytes: 100 * GIB,
        zone: (*zone).to_owned(),
        prefers_follower: false,
        state: *state,
    };
    let nodes = (1..).map(NodeId).zip(nodes.iter().map(node)).collect();
    ClusterState { nodes, replicas, ..ClusterState::default() }
}

/// Adds a shard that the first of `nodes` leads.
fn add(situation: &mut ClusterState, nodes: &[u64], gib: u64) {
    let nodes: Vec<_> = nodes.iter().copied().map(NodeId).collect();
    let id = ShardId(situation.shards.len() as u32);
    let leader = nodes.first().copied();
    let replicas = Replicas { nodes, leader, bytes: gib * GIB, is_changing: false, is_down: false };
    situation.shards.insert(id, replicas);
}

fn moved(shard: u32, from: impl Into<Option<u64>>, to: impl Into<Option<u64>>) -> Action {
    let (from, to) = (from.into().map(NodeId), to.into().map(NodeId));
    Action::Move { shard: ShardId(shard), from, to }
}

use NodeState::{Draining, Lost, Unreachable, Up};

#[test]
fn faulty_replica_sets_are_repaired() {
    type Row<'a> = (&'a str, usize, &'a [NodeState], &'a [u64], &'a [Action]);
    let lead = |to| Action::Lead { shard: ShardId(0), to: NodeId(to) };
    let rows: &[Row<'_>] = &[
        ("nothing", 3, &[Up; 4], &[1, 2, 3], &[]),
        ("one is away", 3, &[Up, Up, Unreachable, Up], &[1, 2, 3], &[]),
        ("one is gone", 3, &[Up, Up, Lost, Up], &[1, 2, 3], &[moved(0, 3, 4)]),
        ("one is missing", 3, &[Up; 3], &[1, 2], &[moved(0, None, 3)]),
        ("one is too many", 3, &[Up, Up, Up, Draining], &[1, 2, 3, 4], &[moved(0, 4, None)]),
        ("a draining node leads", 3, &[Draining, Up, Up, Up], &[1, 2, 3], &[lead(2)]),
        ("a draining node follows", 3, &[Up, Draining, Up, Up], &[1, 2, 3], &[moved(0, 2, 4)]),
        ("a lone replica leaves with its lead", 1, &[Draining, Up], &[1], &[moved(0, 1, 2)]),
        ("no majority is left", 3, &[Up, Lost, Lost, Up, Up], &[1, 2, 3], &[]),
        ("nobody can replace the dead", 3, &[Up, Up, Lost], &[1, 2, 3], &[]),
        (
            "the dead make a majority larger",
            4,
            &[Up, Up, Up, Lost],
            &[1, 2, 3, 4],
            &[moved(0, 4, None)],
        ),
        ("the dead were forgotten", 3, &[Up, Up], &[1, 2, 9], &[moved(0, 9, None)]),
        (
            "fewer nodes stay than replicas",
            3,
            &[Up, Up, Draining],
            &[1, 2, 3],
            &[moved(0, 3, None)],
        ),
        (
            "the dead keep a node from leaving",
            3,
            &[Up, Lost, Draining],
            &[1, 2, 3],
            &[moved(0, 2, None)],
        ),
        ("one that stays is away", 3, &[Up, Unreachable, Draining], &[1, 2, 3], &[]),
        ("the last node drains", 3, &[Draining], &[1], &[]),
    ];
    for (what, replicas, states, nodes, wanted) in rows {
        let states: Vec<_> = states.iter().map(|state| ("", *state)).collect();
        let mut situation = situation(*replicas, &states);
        add(&mut situation, nodes, 10);
        assert_eq!(step(&situation), *wanted, "{what}");
        situation.shards.values_mut().for_each(|shard| shard.is_changing = true);
        assert_eq!(step(&situation), [], "{what}, and a change is under way");
    }
}

#[test]
fn shards_with_the_fewest_live_replicas_come_first() {
    let states = [Up, Up, Up, Up, Lost, Lost, Up, Up];
    let mut situation = situation(5, &states.map(|state| ("", state)));
    add(&mut situation, &[1, 2, 3, 4, 5], 30);
    add(&mut situation, &[1, 2, 3, 5, 6], 10);
    // Node 1 leads both shards and sends only one replica at a time, so the shard with fewer live
    // replicas goes first.
    let [Action::Move { shard, .. }] = step(&situation)[..] else { panic!("one move") };
    assert_eq!(shard, ShardId(1));
}

#[test]
fn replicas_move_to_zones_that_have_none() {
    let zones = ["a", "a", "b", "c"].map(|zone| (zone, Up));
    let mut situation = situation(3, &zones);
    add(&mut situation, &[3, 1, 2], 10);
    let [Action::Move { from: Some(from), to, .. }] = step(&situation)[..] else {
        panic!("a move")
    };
    assert!(from.0 <= 2 && to == Some(NodeId(4)));
    // No move if the replica would not fit.
    situation.nodes.get_mut(&NodeId(4)).expect("a node").capacity_bytes = 11 * GIB;
    assert_eq!(step(&situation), []);
}

#[test]
fn a_nearly_full_zone_is_relieved_without_oscillation() {
    let mut situation = situation(2, &["a", "a", "b"].map(|zone| (zone, Up)));
    for shard in 0..12 {
        add(&mut situation, &[1 + shard % 2, 3], 8);
    }
    let mut moves = 0;
    while let [first, ..] = step(&situation)[..] {
        apply(&mut situation, first);
        moves += usize::from(matches!(first, Action::Move { .. }));
        assert!(moves < 5, "it comes to rest");
    }
    let held = situation.shards.values().filter(|shard| shard.nodes.contains(&NodeId(3))).count();
    assert_eq!((moves, held), (1, 11), "of 96 GiB, 8 had to go");
}

#[test]
fn new_shards_are_placed_evenly_beside_existing_ones() {
    let mut situation = situation(3, &["a", "b", "c", "a", "b", "c"].map(|zone| (zone, Up)));
    add(&mut situation, &[1, 2, 3], 10);
    let placements = place(&situation, 5);
    let mut counts = BTreeMap::from([(NodeId(1), 1), (NodeId(2), 1), (NodeId(3), 1)]);
    for nodes in &placements {
        let zones: BTreeSet<_> = nodes.iter().map(|node| &situation.nodes[node].zone).collect();
        assert_eq!((nodes.len(), zones.len()), (3, 3));
        nodes.iter().for_each(|node| *counts.entry(*node).or_default() += 1);
    }
    assert!(counts.len() == 6 && counts.values().all(|count| *count == 3), "{counts:?}");
    assert_eq!(place(&ClusterState::default(), 2), [vec![], vec![]]);
}

#[test]
fn an_empty_node_replaces_one_that_was_above_its_limit() {
    let mut situation = situation(3, &[("", Up); 3]);
    (0..8).for_each(|_| add(&mut situation, &[1, 2, 9], 13));
    assert_eq!(forecast(&situation), Forecast { copy_bytes: 104 * GIB, unplaced_bytes: 0 });
    for _ in 0..20 {
        step(&situation).into_iter().for_each(|action| apply(&mut situation, action));
    }
    assert!(situation.shards.values().all(|shard| shard.nodes.contains(&NodeId(3))));
}

#[test]
fn balancing_waits_for_the_size_of_a_restarted_shard_but_not_of_a_lost_one() {
    let mut situation = situation(1, &[("", Up), ("", Up), ("", Lost)]);
    [1, 1, 3].into_iter().for_each(|node| add(&mut situation, &[node], 20));
    let mut moves_with_unmeasured_shard_on = |node| {
        let shard = situation.shards.get_mut(&ShardId(2)).expect("added");
        (shard.nodes, shard.leader) = (vec![NodeId(node)], Some(NodeId(node)));
        (shard.is_down, shard.bytes) = (true, 0);
        step(&situation).len()
    };
    assert_eq!([2, 3].map(&mut moves_with_unmeasured_shard_on), [0, 1]);
}

#[test]
fn the_forecast_of_a_drain_has_what_does_not_fit() {
    let mut situation = situation(1, &[("", Up), ("", Draining)]);
    (0..6).for_each(|shard| add(&mut situation, &[1 + shard % 2], 20));
    assert_eq!(forecast(&situation), Forecast { copy_bytes: 40 * GIB, unplaced_bytes: 20 * GIB });
}

fn apply(situation: &mut ClusterState, action: Action) {
    match action {
        Action::Lead { shard, to } => {
            situation.shards.get_mut(&shard).expect("a shard").leader = Some(to);
        }
        Action::Move { shard, from, to } => {
            let replicas = situation.shards.get_mut(&shard).expect("a shard");
            replicas.nodes.retain(|node| Some(*node) != from);
            replicas.nodes.extend(to);
        }
    }
}

/// Placement converges for arbitrary input.
#[test]
fn arbitrary_states_converge() {
    let mut state = 1u64;
    let mut below = |end: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % end
    };
    for round in 0..400 {
        let replicas = [0, 1, 2, 3, 5, usize::MAX][below(6) as usize];
        let mut situation = ClusterState { replicas, ..ClusterState::default() };
        for id in 0..below(9) {
            let capacity_bytes = [0, 1, 1000, 1000, 1200, u64::MAX][below(6) as usize];
            let state = [Up, Up, Up, Unreachable, Lost, Draining][below(6) as usize];
            let zone = ["", "a", "b"][below(3) as usize].to_owned();
            situation
                .nodes
                .insert(NodeId(id), Node { capacity_bytes, zone, prefers_follower: false, state });
        }
        for id in 0..below(12) {
            let nodes = (0..below(6)).map(|_| NodeId(below(10))).collect();
            let leader = Some(NodeId(below(12))).filter(|node| node.0 < 10);
            let bytes = [0, 1, 50, 100, 300, u64::MAX][below(6) as usize];
            let replicas =
                Replicas { nodes, leader, bytes, is_changing: below(9) == 0, is_down: false };
            situation.shards.insert(ShardId(id as u32), replicas);
        }
        place(&situation, 3);
        forecast(&situation);
        let is_at_rest = (0..200).any(|_| {
            let actions = step(&situation);
            actions.iter().for_each(|action| apply(&mut situation, *action));
            actions.is_empty()
        });
        assert!(is_at_rest, "round {round}: {situation:#?} {:?}", step(&situation));
    }
}
