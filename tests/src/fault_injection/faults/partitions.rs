//! Network partitions.

use super::{DEFAULTS, Fault};
use crate::fault_injection::scenario::Scenario;
use crate::fault_injection::switch::Link;

pub(super) static FAULTS: &[Fault] = &[
    Fault { name: "leader, UDP only", rounds: 10, round: leader_udp, ..PARTITIONS },
    Fault { name: "leader, clients too", rounds: 5, round: leader_alone, ..PARTITIONS },
    Fault { name: "follower", rounds: 10, round: follower, ..PARTITIONS },
    Fault { name: "everybody", rounds: 5, round: everybody, ..PARTITIONS },
    Fault { name: "halves of five", rounds: 5, nodes: 5, round: halves, ..PARTITIONS },
    Fault { name: "leader is not heard", rounds: 5, round: |s, _| one_way(s, true), ..PARTITIONS },
    Fault {
        name: "leader does not hear",
        rounds: 5,
        round: |s, _| one_way(s, false),
        ..PARTITIONS
    },
    Fault { name: "bridge", rounds: 5, round: bridge, ..PARTITIONS },
    Fault { name: "ring of five", rounds: 5, nodes: 5, round: ring, ..PARTITIONS },
    Fault { name: "flapping", rounds: 3, round: flapping, ..PARTITIONS },
];

const PARTITIONS: Fault = Fault { family: "partitions", ..DEFAULTS };
pub(super) const CUT: Link = Link {
    cut: true,
    lost_in_1000: 0,
    doubled_in_1000: 0,
    delay: std::time::Duration::ZERO,
    jitter: std::time::Duration::ZERO,
    bytes_per_ms: 0,
};

/// Isolates `at` from its peers but not from clients, measures the write gap, and heals.
fn cut_off(scene: &mut Scenario, at: usize) {
    scene.measured(|scene| {
        scene.switch.isolate(at);
        scene.in_minority(&[at], |scene| scene.pause_for(2000..4000));
        scene.switch.heal();
        scene.pause_for(500..1000);
    });
    scene.steady();
}

fn leader_udp(scene: &mut Scenario, _: u64) {
    let leader = scene.leader();
    cut_off(scene, leader);
}

fn follower(scene: &mut Scenario, _: u64) {
    let follower = scene.follower();
    cut_off(scene, follower);
}

fn leader_alone(scene: &mut Scenario, _: u64) {
    let leader = scene.leader();
    scene.measured(|scene| {
        scene.switch.isolate(leader);
        scene.set_reachable(leader, false);
        scene.pause_for(2000..4000);
        scene.set_reachable(leader, true);
        scene.switch.heal();
        scene.pause_for(500..1000);
    });
    scene.steady();
}

fn everybody(scene: &mut Scenario, _: u64) {
    scene.switch.set_all(CUT);
    let all = scene.up();
    scene.in_minority(&all, |scene| scene.pause_for(1500..3000));
    scene.switch.heal();
    scene.steady();
}

/// Partitions the leader and one follower from the other three nodes.
fn halves(scene: &mut Scenario, _: u64) {
    let few = [scene.leader(), scene.follower()];
    let many: Vec<usize> = scene.up().into_iter().filter(|at| !few.contains(at)).collect();
    scene.measured(|scene| {
        let across = few.iter().flat_map(|a| many.iter().map(move |b| (*a, *b)));
        across.for_each(|(a, b)| scene.switch.set_both(a, b, CUT));
        scene.in_minority(&few, |scene| scene.pause_for(2000..4000));
        scene.switch.heal();
        scene.pause_for(500..1000);
    });
    scene.steady();
}

/// Drops all traffic from the leader, or all traffic to it.
fn one_way(scene: &mut Scenario, from_leader: bool) {
    let leader = scene.leader();
    scene.measured(|scene| {
        for other in scene.up().into_iter().filter(|at| *at != leader) {
            let (from, to) = if from_leader { (leader, other) } else { (other, leader) };
            scene.switch.set(from, to, CUT);
        }
        scene.pause_for(2000..4000);
        scene.switch.heal();
        scene.pause_for(500..1000);
    });
    scene.steady();
}

/// Cuts the link between the leader and one follower. The third node reaches both.
fn bridge(scene: &mut Scenario, _: u64) {
    let (leader, follower) = (scene.leader(), scene.follower());
    scene.measured(|scene| {
        scene.switch.set_both(leader, follower, CUT);
        scene.pause_for(2000..4000);
        scene.switch.heal();
        scene.pause_for(500..1000);
    });
    scene.steady();
}

/// Each of five nodes reaches only its two neighbours, so each sees a different majority.
fn ring(scene: &mut Scenario, _: u64) {
    scene.measured(|scene| {
        (0..5).for_each(|at| scene.switch.set_both(at, (at + 2) % 5, CUT));
        scene.pause_for(3000..5000);
        scene.switch.heal();
        scene.pause_for(500..1000);
    });
    scene.steady();
}

/// Links flap independently for fifteen seconds.
fn flapping(scene: &mut Scenario, _: u64) {
    scene.measured(|scene| {
        for _ in 0..50 {
            let (a, by) = (scene.rng.below(3) as usize, 1 + scene.rng.below(2) as usize);
            let link = if scene.rng.once_in(2) { CUT } else { Link::default() };
            match scene.rng.once_in(2) {
                true => scene.switch.set_both(a, (a + by) % 3, link),
                false => scene.switch.set(a, (a + by) % 3, link),
            }
            scene.pause_for(50..550);
        }
        scene.switch.heal();
        scene.pause_for(500..501);
    });
    scene.steady();
}
