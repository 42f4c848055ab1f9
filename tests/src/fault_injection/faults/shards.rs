//! Resharding and replica moves while nodes fail.

use std::time::Duration;

use serde_json::Value;

use super::{DEFAULTS, Fault, disks, network, partitions};
use crate::cluster::{DISCONNECTED, call_retrying};
use crate::fault_injection::scenario::Scenario;
use crate::fault_injection::sharding_checks::placement;
use crate::process;
use crate::scratch::Medium;

pub(super) static FAULTS: &[Fault] = &[
    Fault {
        name: "reshard, coordinator killed",
        round: |s, _| reshard(s, kill_coordinator),
        ..SHARDS
    },
    Fault { name: "reshard, coordinator cut off", round: |s, _| reshard(s, cut_off), ..SHARDS },
    Fault { name: "reshard, coordinator paused", round: |s, _| reshard(s, pause), ..SHARDS },
    Fault { name: "reshard, any node killed", round: |s, _| reshard(s, kill_any), ..SHARDS },
    Fault { name: "reshard, bad network", round: |s, _| reshard(s, bad_network), ..SHARDS },
    Fault { name: "reshard, all killed", round: |s, _| reshard(s, kill_all), ..SHARDS },
    Fault { name: "join, source killed", round: |s, _| joins(s, kill_source), ..JOINS },
    Fault { name: "join, target killed", round: |s, _| joins(s, kill_target), ..JOINS },
    Fault { name: "join, coordinator killed", round: |s, _| joins(s, kill_coordinator), ..JOINS },
    Fault { name: "drain, source killed", round: |s, _| drain(s, kill_source), ..DRAINS },
    Fault { name: "drain, target killed", round: |s, _| drain(s, kill_target), ..DRAINS },
    Fault { name: "drain, coordinator killed", round: |s, _| drain(s, kill_coordinator), ..DRAINS },
    Fault { name: "drain, all killed", round: |s, _| drain(s, kill_all), ..DRAINS },
    Fault { name: "rebalance, any node killed", round: |s, _| rebalance(s, kill_any), ..DRAINS },
    Fault {
        name: "only replica moves, unheard",
        rounds: 3,
        adapt: |_, options| options.set("replicas", "1"),
        round: |s, _| only_replicas_move(s),
        ..SHARDS
    },
    Fault {
        name: "replicas come and go",
        rounds: 20,
        nodes: 4,
        is_final: false,
        round: move_back_and_forth,
        ..DRAINS
    },
    Fault { name: "two join at once", spare: 2, round: |s, _| two_join(s), ..SHARDS },
    Fault {
        name: "reshard, disk full",
        medium: Medium::File,
        disk_mib: Some(700),
        round: |s, _| disk_full(s),
        ..SHARDS
    },
    Fault {
        name: "reshard, memory full",
        adapt: |at, options| options.set("memory", if at == 2 { "48mb" } else { "256mb" }),
        round: |s, _| memory_full(s),
        ..SHARDS
    },
    Fault {
        name: "split and merge when full",
        adapt: |_, options| options.set("memory", "24mb").set("maxmemory-policy", "noeviction"),
        round: |s, _| split_and_merge_when_full(s),
        ..SHARDS
    },
];

const SHARDS: Fault = Fault { family: "shards", is_final: true, ..DEFAULTS };
const JOINS: Fault = Fault { spare: 1, ..SHARDS };
/// With two replicas per shard, one of three nodes can be drained.
const DRAINS: Fault = Fault { adapt: |_, options| options.set("replicas", "2"), ..SHARDS };

/// Number of 1,000-byte keys: enough for a migration to take seconds.
const KEYS: u64 = 20_000;
/// Faults injected per migration.
const HITS: u32 = 4;

/// Reshards from one shard to sixteen.
fn reshard(scene: &mut Scenario, hit: fn(&mut Scenario)) {
    scene.load(KEYS);
    scene.cluster_command(&["SHARDS", "16"]);
    while_moving(scene, hit);
}

/// Adds a fourth node, which receives its share of the replicas.
fn joins(scene: &mut Scenario, hit: fn(&mut Scenario)) {
    reshard_to_six(scene);
    scene.join(1, 3);
    while_moving(scene, hit);
}

/// Drains a node.
fn drain(scene: &mut Scenario, hit: fn(&mut Scenario)) {
    reshard_to_six(scene);
    let at = scene.follower();
    let id = scene.status(at).expect("it is up").node;
    scene.cluster_command(&["DRAIN", &id]);
    while_moving(scene, hit);
    let layout = scene.layout(scene.leader()).expect("it is well");
    let is_left = layout["shards"].as_array().into_iter().flatten().skip(1).all(|shard| {
        shard["voters"].as_array().into_iter().flatten().all(|node| *node != id.as_str())
    });
    assert!(is_left, "node {id} is not empty: {layout:#}");
}

/// Undrains a node, so that replicas are rebalanced to it.
fn rebalance(scene: &mut Scenario, hit: fn(&mut Scenario)) {
    drain(scene, |_| {});
    let layout = scene.layout(scene.leader()).expect("it is well");
    let mut nodes = layout["nodes"].as_array().into_iter().flatten();
    let drained = nodes.find(|node| node["is_draining"] == true).expect("one was emptied");
    scene.cluster_command(&["UNDRAIN", drained["node"].as_str().expect("its number")]);
    while_moving(scene, hit);
}

fn two_join(scene: &mut Scenario) {
    reshard_to_six(scene);
    scene.measured(|scene| {
        scene.join(2, 3);
        scene.await_stable();
    });
}

fn reshard_to_six(scene: &mut Scenario) {
    scene.load(KEYS);
    scene.cluster_command(&["SHARDS", "6"]);
    scene.await_stable();
}

/// Injects faults at random times while keys or replicas move, then waits for recovery.
fn while_moving(scene: &mut Scenario, hit: fn(&mut Scenario)) {
    hit_until_stable(scene, hit);
    scene.steady();
}

/// Like [`while_moving`], but does not require the cluster to accept writes afterwards.
fn hit_until_stable(scene: &mut Scenario, hit: fn(&mut Scenario)) {
    let mut hits = 0;
    scene.measured(|scene| {
        // The coordinator observes an imbalance for a second before it acts.
        while hits < HITS && process::eventually(Duration::from_secs(4), || scene.is_moving()) {
            scene.pause_for(0..400);
            hit(scene);
            hits += 1;
        }
    });
    assert!(hits > 0, "nothing moved");
    scene.switch.heal();
    scene.await_stable();
    scene.note(format!("hit {hits} times while something moved"));
}

/// Kills nodes, and restarts them after a delay.
fn kill(scene: &mut Scenario, fallen: &[usize]) {
    fallen.iter().for_each(|at| scene.cluster.kill9(*at));
    // A node that is down for over three seconds counts as unavailable.
    let longest_ms = if scene.rng.once_in(4) { 4000 } else { 1000 };
    scene.pause_for(0..longest_ms);
    scene.cluster.up_all(fallen.iter().copied());
}

fn kill_coordinator(scene: &mut Scenario) {
    let coordinator = scene.leader();
    kill(scene, &[coordinator]);
}

pub(super) fn kill_any(scene: &mut Scenario) {
    let any = *scene.rng.pick(&scene.up());
    kill(scene, &[any]);
}

fn kill_all(scene: &mut Scenario) {
    let all = scene.up();
    kill(scene, &all);
}

/// Kills the leader of a shard whose replica is moving.
fn kill_source(scene: &mut Scenario) {
    kill_moving(scene, true);
}

/// Kills the target of a replica move.
fn kill_target(scene: &mut Scenario) {
    kill_moving(scene, false);
}

fn kill_moving(scene: &mut Scenario, source: bool) {
    let mut found = None;
    // A timeout is fine: this round might not move any replica.
    let _ = process::eventually(Duration::from_secs(3), || {
        let moving = scene.moving_replicas().into_iter().next();
        let id = moving.and_then(|one| if source { one.source } else { Some(one.target) });
        found = id.and_then(|id| scene.node_of(&id));
        found.is_some()
    });
    if let Some(at) = found {
        kill(scene, &[at]);
    }
}

fn cut_off(scene: &mut Scenario) {
    let coordinator = scene.leader();
    scene.switch.isolate(coordinator);
    scene.in_minority(&[coordinator], |scene| scene.pause_for(1000..4000));
    scene.switch.heal();
}

fn pause(scene: &mut Scenario) {
    let coordinator = scene.leader();
    scene.freeze(coordinator);
    scene.pause_for(100..3000);
    scene.signal(coordinator, "CONT");
}

fn bad_network(scene: &mut Scenario) {
    scene.switch.set_all(network::all_at_once());
    scene.pause_for(2000..4000);
}

/// Moves single-replica shards between nodes. Once the new node leads, messages from the old node
/// are dropped for a while. The old node must keep its replica until its removal is committed.
fn only_replicas_move(scene: &mut Scenario) {
    reshard_to_six(scene);
    for shard in 1..=2 {
        let layout = scene.layout(scene.leader()).expect("it is well");
        let from = layout["shards"][shard]["nodes"][0].as_str().expect("a node").to_owned();
        let at = scene.node_of(&from).expect("it is up");
        let to = (at + 1) % 3;
        let id = scene.status(to).expect("it is up").node;
        scene.cluster_command(&["MOVE", &shard.to_string(), &from, &id]);
        let leads = || {
            let layout = scene.layout(to).unwrap_or_default();
            layout["shards"][shard]["leader"] == id.as_str()
        };
        assert!(process::eventually(Duration::from_secs(30), leads), "shard {shard} stays");
        scene.switch.set(at, to, partitions::CUT);
        scene.pause_for(1500..2500);
        scene.switch.heal();
        scene.await_stable();
    }
}

/// Moves a replica to another node and back under random faults, with clients blocked on the
/// shard's keys on all nodes.
fn move_back_and_forth(scene: &mut Scenario, round: u64) {
    if round == 0 {
        scene.cluster_command(&["SHARDS", "6"]);
        scene.await_stable();
    }
    let layout = scene.layout(scene.leader()).expect("it is well");
    let shards = layout["shards"].as_array().expect("shards").len() as u64;
    let shard = &layout["shards"][1 + scene.rng.below(shards - 1) as usize];
    let there: Vec<&str> = strings(&shard["nodes"]).collect();
    let all = layout["nodes"].as_array().into_iter().flatten();
    let mut others = all.filter_map(|node| node["node"].as_str()).filter(|id| !there.contains(id));
    let (from, to) = (*scene.rng.pick(&there), others.next().expect("four nodes have two each"));
    let number = shard["shard"].to_string();
    for (from, to) in [(from, to), (to, from)] {
        // Automatic rebalancing may have moved this replica already.
        let order = ["CAIRN.CLUSTER", "MOVE", &number, from, to];
        let ordered = scene.call(scene.leader(), &order);
        assert!(ordered.is_ok(), "{ordered:?}");
        scene.pause_for(0..300);
        let hits: [fn(&mut Scenario); 4] = [|_| {}, kill_any, pause_any, cut_off_any];
        scene.rng.pick(&hits)(scene);
        let is_calm = process::eventually(Duration::from_secs(60), || !scene.is_moving());
        assert!(is_calm, "shard {number} does not get from {from} to {to}");
    }
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

pub(super) fn pause_any(scene: &mut Scenario) {
    let any = *scene.rng.pick(&scene.up());
    scene.freeze(any);
    scene.pause_for(300..1500);
    scene.signal(any, "CONT");
}

pub(super) fn cut_off_any(scene: &mut Scenario) {
    let any = *scene.rng.pick(&scene.up());
    scene.switch.isolate(any);
    scene.pause_for(300..1500);
    scene.switch.heal();
}

/// Reshards to sixteen shards while one node's disk is full.
fn disk_full(scene: &mut Scenario) {
    scene.load(KEYS);
    let at = scene.follower();
    let ballast = scene.cluster.options(at).dir().join("ballast");
    disks::fill_disk(&ballast);
    scene.cluster_command(&["SHARDS", "16"]);
    scene.measured(|scene| scene.pause_for(5000..8000));
    let told = scene.cluster.node(at).log();
    let told = told.lines().rev().find(|line| line.contains("No space") || line.contains("ENOSPC"));
    scene.note(format!("node {at} says: {}", told.unwrap_or("nothing of it")));
    std::fs::remove_file(&ballast).expect("it was written");
    disks::restart(scene, at);
}

/// Splits a cluster that refuses writes into six shards and merges them into three, under kills and
/// partitions.
fn split_and_merge_when_full(scene: &mut Scenario) {
    const FILLERS_MAX: usize = 2000;
    scene.load(KEYS / 2);
    let (value, mut fillers) = ("f".repeat(40_000), Vec::new());
    for shards in [6, 3] {
        let at = scene.leader();
        loop {
            let key = format!("filler:{}", fillers.len());
            if !scene.call(at, &["SET", &key, &value]).expect("the node answers").is_past("OOM") {
                break;
            }
            fillers.push(key);
            assert!(fillers.len() < FILLERS_MAX, "the cluster accepts far more than its limit");
        }
        scene.cluster_command(&["SHARDS", &shards.to_string()]);
        hit_until_stable(scene, |scene| {
            let hits: [fn(&mut Scenario); 4] = [kill_any, kill_coordinator, cut_off, cut_off_any];
            scene.rng.pick(&hits)(scene);
        });
        let layout = scene.layout(scene.leader()).expect("the leader answers");
        assert_eq!(placement(&layout).len(), shards, "{layout:#}");
    }
    // The final checks need free memory.
    let call = |words: [&str; 2]| call_retrying(scene.address(0), &[DISCONNECTED], &words);
    for key in &fillers {
        assert!(call(["GET", key]).text() == value, "{key} was lost or changed");
        call(["DEL", key]);
    }
}

/// Reshards while one node has little memory headroom.
fn memory_full(scene: &mut Scenario) {
    scene.load(2 * KEYS);
    scene.cluster_command(&["SHARDS", "16"]);
    scene.await_stable();
}
