//! Wall clocks that jump by an hour.

use super::{DEFAULTS, Fault};
use crate::fault_injection::scenario::Scenario;
use crate::node::NodeOptions;
use crate::wall_clock::{self, available};

pub(super) static FAULTS: &[Fault] = &[
    Fault { name: "leader an hour ahead", round: |s, _| jump(s, true, "+3600"), ..CLOCKS },
    Fault { name: "leader an hour back", round: |s, _| jump(s, true, "-3600"), ..CLOCKS },
    Fault { name: "follower an hour ahead", round: |s, _| jump(s, false, "+3600"), ..CLOCKS },
    Fault { name: "leader jumps and falls", round: jump_and_kill, ..CLOCKS },
];

const CLOCKS: Fault = Fault { family: "clocks", rounds: 3, available, adapt: faked, ..DEFAULTS };

fn faked(_: usize, options: NodeOptions) -> NodeOptions {
    wall_clock::faked(options)
}

fn set(scene: &Scenario, at: usize, offset: &str) {
    wall_clock::set(scene.cluster.options(at).dir(), offset);
}

/// Returns a node's wall clock in seconds, from TIME.
fn clock(scene: &Scenario, at: usize) -> i64 {
    let reply = scene.call(at, &["TIME"]).expect("TIME is answered");
    reply.items()[0].text().parse().expect("TIME answers seconds first")
}

fn jump(scene: &mut Scenario, leader: bool, offset: &str) {
    let at = if leader { scene.leader() } else { scene.follower() };
    let other = (0..3).find(|other| *other != at).expect("there are three");
    scene.call(at, &["SET", "half-an-hour", "x", "EX", "1800"]).expect("a write");
    scene.measured(|scene| {
        set(scene, at, offset);
        scene.pause_for(1000..2000);
        let off = clock(scene, at) - clock(scene, other);
        assert!(off.abs() > 3000, "the clock did not jump, it is off by {off} s");
        scene.pause_for(1000..2000);
        set(scene, at, "+0");
        scene.pause_for(1000..2000);
    });
    let left = scene.call(at, &["TTL", "half-an-hour"]).expect("a read");
    scene.note(format!("of 1800 s to live a key has {left:?} left"));
    scene.steady();
}

/// Kills a leader whose clock is skewed, so that a node with the right time takes over.
fn jump_and_kill(scene: &mut Scenario, round: u64) {
    let leader = scene.leader();
    set(scene, leader, if round.is_multiple_of(2) { "+3600" } else { "-3600" });
    scene.pause_for(500..1000);
    scene.measured(|scene| {
        scene.cluster.kill9(leader);
        scene.pause_for(1500..2000);
    });
    scene.cluster.up(leader);
    scene.pause_for(500..1000);
    set(scene, leader, "+0");
    scene.steady();
}
