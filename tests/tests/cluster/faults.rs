//! A short, seeded subset of the half-hour `cargo bench -p cairn-tests --bench faults`. In network
//! namespaces, a leader is killed, partitioned and paused, and nodes are killed during resharding.
//! Requires root.

use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::artifacts;
use cairn_tests::cluster::{await_sharded, call_ok, open};
use cairn_tests::fault_injection::faults::transactions;
use cairn_tests::fault_injection::scenario::{Scenario, Setup};
use cairn_tests::fault_injection::switch::Link;
use cairn_tests::node::NodeOptions;
use cairn_tests::process::eventually;
use cairn_tests::rng::seeds;
use cairn_tests::scratch::Medium;

/// Starts three nodes. Also returns the seed.
fn three_nodes() -> (Scenario, u64) {
    three_nodes_with(|_, options| options)
}

fn three_nodes_with(adapt: fn(usize, NodeOptions) -> NodeOptions) -> (Scenario, u64) {
    let seed = seeds(1)[0];
    println!("CAIRN_SEED={seed}");
    let setup = Setup { seed, nodes: 3, spare: 0, medium: Medium::Memory, disk_mib: None };
    (Scenario::start(&setup, adapt).expect("a cluster"), seed)
}

#[needs(namespaces)]
#[test]
fn writes_that_a_full_cluster_refuses_are_never_seen() {
    let (scene, seed) = three_nodes();
    // The switch is slow on a busy machine, so write the value in chunks.
    let (leader, piece) = (scene.address(scene.leader()), "v".repeat(200_000));
    for _ in 0..100 {
        call_ok(leader, &["APPEND", "long", &piece]);
    }
    let limit = |limit| {
        for at in scene.up() {
            call_ok(scene.address(at), &["CONFIG", "SET", "maxmemory", limit]);
        }
    };
    limit("16mb");
    // Wait for enough rejected writes to include a transaction, which only one write in twelve is.
    let nodes = || scene.cluster.nodes.iter().flatten();
    let refused = || nodes().map(|node| node.number("total_error_replies")).sum::<u64>();
    assert!(eventually(Duration::from_secs(60), || refused() > 600), "seed {seed}: it is not full");
    limit("64mb");
    let report = scene.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let has_refused = report.errors.iter().any(|error| error.starts_with("in EXEC: OOM"));
    assert!(has_refused, "seed {seed}: no transaction met the limit: {report:?}");
}

#[needs(namespaces)]
#[test]
fn every_slot_has_one_owner_while_keys_move_and_nodes_are_killed() {
    let (mut scene, seed) = three_nodes();
    scene.load(5000);
    scene.cluster_command(&["SHARDS", "6"]);
    scene.pause_for(0..600);
    let coordinator = scene.leader();
    scene.cluster.kill9(coordinator);
    scene.pause_for(300..900);
    scene.cluster.up(coordinator);
    scene.pause_for(0..600);
    let all = scene.up();
    all.iter().for_each(|at| scene.cluster.kill9(*at));
    scene.cluster.up_all(all);
    let report = scene.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    println!("{report:?}");
}

#[needs(namespaces)]
#[test]
fn cross_shard_transactions_survive_faults_resharding_and_a_restore() {
    let (mut scene, seed) = three_nodes();
    transactions::run(&mut scene, &[if seed.is_multiple_of(2) { 2 } else { 4 }]);
    let report = scene.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    println!("{report:?}");
}

// Promise: reference/guarantees.md#replication
#[needs(namespaces)]
#[test]
fn a_cluster_stays_linearizable_when_its_leader_is_killed_cut_off_and_paused() {
    let (mut scene, seed) = three_nodes();
    let killed = scene.leader();
    scene.measured(|scene| {
        scene.cluster.kill9(killed);
        scene.pause_for(1000..1500);
    });
    scene.cluster.up(killed);
    scene.steady();
    let cut_off = scene.leader();
    scene.measured(|scene| {
        scene.switch.isolate(cut_off);
        scene.in_minority(&[cut_off], |scene| scene.pause_for(1300..1500));
        scene.switch.heal();
    });
    scene.steady();
    let paused = scene.leader();
    scene.switch.set_all(Link { lost_in_1000: 20, ..Link::default() });
    scene.freeze(paused);
    scene.pause_for(300..900);
    scene.signal(paused, "CONT");
    scene.pause_for(500..501);
    let report = scene.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    println!("{report:?}");
    assert!(report.follower_reads > 0, "seed {seed}: no read at a follower was judged");
    // Elections take half a second; the machine that runs this may be busy.
    let longest = report.gaps.iter().max().expect("two were measured");
    assert!(*longest < Duration::from_secs(10), "seed {seed}: no writes for {longest:?}");
}

// Promise: reference/failure-modes.md#catching-up
#[needs(namespaces)]
#[test]
fn a_follower_that_is_always_too_slow_does_not_fill_its_leaders_log() {
    let (mut scene, seed) =
        three_nodes_with(|_, options| options.set("log-keep", "1mb").set("epoch-ms", "50"));
    let (leader, slow) = (scene.leader(), scene.follower());
    scene.switch.set(leader, slow, Link { bytes_per_ms: 4000, ..Link::default() });
    let (value, mut most_bytes) = ("v".repeat(250_000), 0);
    for _ in 0..600 {
        call_ok(scene.address(leader), &["SET", "long", &value]);
        most_bytes = most_bytes.max(scene.cluster.node(leader).number("log_held_bytes"));
        std::thread::sleep(Duration::from_millis(10));
    }
    println!("the log held {most_bytes} bytes");
    assert!(most_bytes < 120_000_000, "seed {seed}: of 150 MB the log held {most_bytes} bytes");
    scene.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
}

// Promise: reference/artifacts.md#guarantees
#[needs(namespaces)]
#[test]
fn a_node_seals_artifacts_while_replicas_move_to_it() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let setup = Setup { seed: 1, nodes: 3, spare: 1, medium: Medium::Memory, disk_mib: None };
    let mut scene = Scenario::start(&setup, |_, options| options).expect("a cluster");
    scene.cluster_command(&["SHARDS", "2"]);
    await_sharded(scene.address(0), 2, TIMEOUT);
    for n in 0..600 {
        call_ok(scene.address(0), &["SET", &format!("long:{n}"), &"v".repeat(100_000)]);
    }
    // Throttle the links, so that transferring a replica takes a minute.
    (0..3).for_each(|at| scene.switch.set(at, 3, Link { bytes_per_ms: 500, ..Link::default() }));
    scene.join(1, 3);
    let is_on_its_way = |scene: &Scenario| !scene.moving_replicas().is_empty();
    assert!(eventually(TIMEOUT, || is_on_its_way(&scene)));
    scene.pause_for(2000..2001);
    let conn = &mut open(scene.address(3), TIMEOUT).expect("it listens");
    for key in ["a", "b", "c", "d"] {
        artifacts::put(conn, key, key.as_bytes()).expect("the voters take it");
        assert_eq!(artifacts::read_ok(scene.address(0), key), Some(key.into()));
    }
    assert!(is_on_its_way(&scene), "the move has ended before the artifacts were sealed");
}
