//! A leader is paused without noticing, as in a suspended machine.

use super::{DEFAULTS, Fault};
use crate::fault_injection::scenario::Scenario;

pub(super) static FAULTS: &[Fault] = &[
    Fault { name: "leader 1 s", rounds: 10, round: |s, _| stop(s, 1000), ..PAUSES },
    Fault { name: "leader 10 s", rounds: 3, round: |s, _| stop(s, 10_000), ..PAUSES },
    Fault { name: "leader 60 s", rounds: 1, round: |s, _| stop(s, 60_000), ..PAUSES },
    Fault { name: "leader, briefly", rounds: 60, round: briefly, ..PAUSES },
];

const PAUSES: Fault = Fault { family: "pauses", ..DEFAULTS };

fn stop(scene: &mut Scenario, ms: u64) {
    let leader = scene.leader();
    scene.measured(|scene| {
        scene.freeze(leader);
        scene.pause_for(ms..ms + 1);
        scene.signal(leader, "CONT");
        scene.pause_for(500..501);
    });
    scene.steady();
}

/// Pauses for about a lease plus an election, so that the leader's pending replies may be stale
/// when it resumes.
fn briefly(scene: &mut Scenario, _: u64) {
    let leader = scene.leader();
    scene.measured(|scene| {
        scene.freeze(leader);
        scene.pause_for(100..900);
        scene.signal(leader, "CONT");
        scene.pause_for(200..201);
    });
    scene.steady();
}
