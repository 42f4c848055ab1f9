//! A short, seeded piece of what `cargo bench -p cairn-tests --bench faults` does for half an hour:
//! nodes in network namespaces, a leader killed, cut off and paused under a judge; and nodes killed while keys
//! are spread over shards. Only root can.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::rig::scene::{Scene, Setup};
use cairn_tests::rig::switch::Link;
use cairn_tests::rng::seeds;
use cairn_tests::scratch::Medium;

/// The namespaces of a process bear its name: one test at a time has them.
fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Three nodes, and the seed that chance follows from.
fn three_nodes() -> (Scene, u64) {
    let seed = seeds(1)[0];
    println!("CAIRN_SEED={seed}");
    let setup = Setup { seed, nodes: 3, spare: 0, medium: Medium::Memory, disk_mib: None };
    (Scene::start(&setup, |_, options| options).expect("a cluster"), seed)
}

#[needs(namespaces)]
#[test]
fn every_slot_has_one_owner_while_keys_move_and_nodes_are_killed() {
    let _turn = turn();
    let (mut scene, seed) = three_nodes();
    scene.load(5000);
    scene.order(&["SHARDS", "6"]);
    scene.pause_for(0..600);
    let steering = scene.leader();
    scene.cluster.kill9(steering);
    scene.pause_for(300..900);
    scene.cluster.up(steering);
    scene.pause_for(0..600);
    let all = scene.up();
    all.iter().for_each(|at| scene.cluster.kill9(*at));
    scene.cluster.up_all(all);
    let report = scene.judge().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    println!("{report:?}");
}

// Promise: consistency.md#in-a-cluster
#[needs(namespaces)]
#[test]
fn a_cluster_stays_linearizable_when_its_leader_is_killed_cut_off_and_paused() {
    let _turn = turn();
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
    let report = scene.judge().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    println!("{report:?}");
    assert!(report.follower_reads > 0, "seed {seed}: no read at a follower was judged");
    // Elections take half a second; the machine that runs this may be busy.
    let longest = report.gaps.iter().max().expect("two were measured");
    assert!(*longest < Duration::from_secs(10), "seed {seed}: no writes for {longest:?}");
}
