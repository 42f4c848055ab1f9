//! Faults during snapshot transfers.

use std::path::Path;
use std::time::Duration;

use super::{DEFAULTS, Fault};
use crate::fault_injection::scenario::Scenario;
use crate::fault_injection::switch::Link;
use crate::process;
use crate::resp::Conn;

pub(super) static FAULTS: &[Fault] = &[
    Fault {
        name: "receiver killed",
        round: |s, round| interrupted(s, FailingPart::Receiver, round),
        ..SNAPSHOTS
    },
    Fault {
        name: "sender killed",
        round: |s, round| interrupted(s, FailingPart::Sender, round),
        ..SNAPSHOTS
    },
    Fault {
        name: "link cut",
        round: |s, round| interrupted(s, FailingPart::Link, round),
        ..SNAPSHOTS
    },
];

const SNAPSHOTS: Fault = Fault {
    family: "snapshots",
    adapt: |_, options| options.set("log-keep", "1mb").set("epoch-ms", "50"),
    ..DEFAULTS
};

/// The part that fails during a transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailingPart {
    Receiver,
    Sender,
    Link,
}

/// Number of 1,000-byte keys: enough for a sizeable snapshot transfer.
const KEYS: u64 = 20_000;

/// A follower is killed, falls behind the retained log, and restarts on a slow network. Its
/// snapshot transfer is interrupted up to three times.
fn interrupted(scene: &mut Scenario, breaks: FailingPart, round: u64) {
    let away = scene.follower();
    scene.cluster.kill9(away);
    let address = scene.address(scene.leader());
    fill(address, scene.rng.bits());
    let slow = Link { delay: Duration::from_millis(4), lost_in_1000: 5, ..Link::default() };
    scene.switch.set_all(slow);
    scene.cluster.up(away);
    let mut broken = 0;
    for _ in 0..3 {
        let dir = scene.cluster.options(away).dir().to_owned();
        if !process::eventually(Duration::from_secs(5), || has_incoming_snapshot(&dir)) {
            break;
        }
        scene.pause_for(0..150);
        broken += u64::from(has_incoming_snapshot(&dir));
        match breaks {
            FailingPart::Receiver => {
                scene.cluster.kill9(away);
                scene.pause_for(0..300);
                scene.cluster.up(away);
            }
            FailingPart::Sender => {
                let leader = scene.leader();
                scene.cluster.kill9(leader);
                scene.pause_for(0..1000);
                scene.cluster.up(leader);
                scene.leader();
            }
            FailingPart::Link => {
                scene.switch.isolate(away);
                scene.pause_for(500..2000);
                scene.switch.set_all(slow);
            }
        }
    }
    scene.switch.heal();
    scene.steady();
    let log = scene.cluster.node(away).log();
    let arrived = log.contains("took the place");
    scene.note(format!("{broken} times broken on its way; arrived in the last run: {arrived}"));
    // In later rounds the leader may still retain the entries after the last snapshot it sent.
    assert!(broken > 0 || round > 0, "no snapshot was on its way:\n{log}");
}

/// Whether the directory contains an incoming snapshot.
fn has_incoming_snapshot(dir: &Path) -> bool {
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
    names.filter_map(|entry| entry.file_name().into_string().ok()).any(|n| n.contains("incoming"))
}

fn fill(address: std::net::SocketAddr, salt: u64) {
    let mut conn = Conn::open(address).expect("the leader takes connections");
    let value = "v".repeat(1000);
    for from in (0..KEYS).step_by(1000) {
        for key in from..from + 1000 {
            conn.queue(&["SET", &format!("fill:{key}"), &format!("{salt}:{key}:{value}")]);
        }
        conn.settle(1000);
    }
}
