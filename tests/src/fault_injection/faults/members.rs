//! Membership changes, rolling restarts, and members that restart with an empty disk.

use super::{DEFAULTS, Fault};
use crate::fault_injection::scenario::Scenario;

pub(super) static FAULTS: &[Fault] = &[
    Fault { name: "rolling restart", rounds: 5, round: rolling, ..MEMBERS },
    Fault {
        name: "added, then leader killed",
        rounds: 1,
        spare: 2,
        is_final: true,
        round: added,
        ..MEMBERS
    },
    Fault { name: "removed, then taken in", round: removed, ..MEMBERS },
    Fault { name: "leader taken out", rounds: 5, round: leader_removed, ..MEMBERS },
    Fault { name: "follower's disk wiped", rounds: 5, round: |s, _| wiped(s, false), ..MEMBERS },
    Fault { name: "leader's disk wiped", rounds: 5, round: |s, _| wiped(s, true), ..MEMBERS },
];

const MEMBERS: Fault = Fault { family: "members", ..DEFAULTS };

fn rolling(scene: &mut Scenario, _: u64) {
    for at in 0..3 {
        scene.measured(|scene| {
            scene.cluster.stop(at);
            scene.pause_for(100..300);
            scene.cluster.up(at);
        });
        scene.steady();
        scene.pause_for(200..300);
    }
}

/// Adds two nodes in turn, then kills the leader and a follower of the five.
fn added(scene: &mut Scenario, _: u64) {
    for _ in 0..2 {
        scene.measured(|scene| {
            scene.join(1, 3);
            scene.steady();
            scene.pause_for(500..1000);
        });
    }
    let fallen = [scene.leader(), scene.follower()];
    scene.measured(|scene| {
        fallen.iter().for_each(|at| scene.cluster.kill9(*at));
        scene.pause_for(2000..2500);
    });
    fallen.iter().for_each(|at| scene.cluster.up(*at));
    scene.steady();
}

/// Removes a dead member, leaving two. It then rejoins with an empty disk.
fn removed(scene: &mut Scenario, _: u64) {
    let at = scene.follower();
    let id = scene.status(at).expect("it is up").node;
    scene.measured(|scene| {
        scene.cluster.kill9(at);
        let answer = scene.call(scene.leader(), &["CAIRN.RAFT", "REMOVE", &id]);
        assert!(answer.as_ref().is_ok_and(|reply| reply.text() == "OK"), "{answer:?}");
        scene.cluster.wipe(at);
        scene.pause_for(300..600);
        scene.cluster.up(at);
        scene.steady();
    });
}

/// The leader removes itself and keeps running for a while. It then rejoins with an empty disk.
fn leader_removed(scene: &mut Scenario, _: u64) {
    let at = scene.leader();
    let id = scene.status(at).expect("it is up").node;
    scene.measured(|scene| {
        let answer = scene.call(at, &["CAIRN.RAFT", "REMOVE", &id]);
        assert!(answer.as_ref().is_ok_and(|reply| reply.text() == "OK"), "{answer:?}");
        scene.pause_for(1000..1500);
    });
    scene.cluster.kill9(at);
    scene.cluster.wipe(at);
    scene.cluster.up(at);
    scene.steady();
    scene.pause_for(200..500);
}

/// A node restarts at the same address with an empty disk, and replaces its old member.
fn wiped(scene: &mut Scenario, leader: bool) {
    let at = if leader { scene.leader() } else { scene.follower() };
    scene.measured(|scene| {
        scene.cluster.kill9(at);
        scene.cluster.wipe(at);
        scene.pause_for(500..1500);
        scene.cluster.up(at);
        scene.steady();
    });
    scene.pause_for(200..500);
}
