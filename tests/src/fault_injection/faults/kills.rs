//! Nodes are killed with `kill -9` and restarted.

use super::{DEFAULTS, Fault};
use crate::fault_injection::scenario::Scenario;

pub(super) static FAULTS: &[Fault] = &[
    Fault { name: "leader", rounds: 100, round: leader, ..KILLS },
    Fault { name: "follower", rounds: 100, round: follower, ..KILLS },
    Fault { name: "majority", rounds: 100, round: majority, ..KILLS },
    Fault { name: "all", rounds: 100, round: everybody, ..KILLS },
];

const KILLS: Fault = Fault { family: "kills", ..DEFAULTS };

/// Kills the `fallen` nodes, and restarts them after a delay.
fn kill_and_restart(scene: &mut Scenario, fallen: &[usize], away_ms: std::ops::Range<u64>) {
    scene.measured(|scene| {
        fallen.iter().for_each(|at| scene.cluster.kill9(*at));
        scene.pause_for(away_ms);
    });
    fallen.iter().for_each(|at| scene.cluster.up(*at));
    scene.steady();
    scene.pause_for(50..300);
}

fn leader(scene: &mut Scenario, _: u64) {
    let leader = scene.leader();
    kill_and_restart(scene, &[leader], 1200..1500);
}

fn follower(scene: &mut Scenario, _: u64) {
    let follower = scene.follower();
    kill_and_restart(scene, &[follower], 500..1000);
}

/// The surviving minority must not make progress.
fn majority(scene: &mut Scenario, round: u64) {
    let leader = scene.leader();
    let other = scene.follower();
    let fallen = match round % 2 {
        0 => vec![leader, other],
        _ => scene.up().into_iter().filter(|at| *at != leader).collect(),
    };
    let left: Vec<usize> = scene.up().into_iter().filter(|at| !fallen.contains(at)).collect();
    fallen.iter().for_each(|at| scene.cluster.kill9(*at));
    // Entries replicated before the kill may still be acknowledged.
    scene.pause_for(50..51);
    scene.in_minority(&left, |scene| scene.pause_for(0..1500));
    fallen.iter().for_each(|at| scene.cluster.up(*at));
    scene.steady();
    scene.pause_for(50..300);
}

fn everybody(scene: &mut Scenario, _: u64) {
    let all = scene.up();
    kill_and_restart(scene, &all, 0..300);
}
