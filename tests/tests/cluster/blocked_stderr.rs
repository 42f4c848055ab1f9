//! Blocked or broken log output must not stall a node.

use std::process::Command;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::scratch::{Medium, Scratch};

// Promise: reference/failure-modes.md#slow-disks-commands-and-networks
#[test]
#[ignore = "slow"]
fn nodes_with_blocked_stderr_elect_a_leader_and_stop_gracefully() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    // A full pipe, a closed pipe and a full disk.
    let ways = ["2> >(exec sleep 20)", "2> >(exec true)", "2>/dev/full"];
    let options = ways.iter().enumerate().map(|(at, way)| {
        let script = format!("exec \"$@\" {way}");
        plan.options(at).within(&["bash", "-c", &script, "node"]).set("log-level", "debug")
    });
    let mut cluster = Cluster::of(options.collect()).started();
    let addresses = cluster.addresses();
    call_ok(addresses[0], &["SET", "key", "1"]);
    for round in 0..3 {
        let leader = cluster.leader();
        cluster.kill9(leader);
        let other = (leader + 1) % 3;
        call_ok(addresses[other], &["SET", "key", &round.to_string()]);
        cluster.up(leader);
    }
    for at in 0..3 {
        // Simulate closing the terminal.
        let pid = cluster.node(at).pid().to_string();
        let sent = Command::new("kill").args(["-HUP", &pid]).status().expect("kill runs");
        assert!(sent.success());
    }
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(call_ok(addresses[1], &["GET", "key"]).text(), "2");
    cluster.assert_equal();
}
