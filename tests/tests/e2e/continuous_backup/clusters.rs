//! Backups of three-node clusters: the model, a flush, and the loss of every node.

use cairn_tests::cluster::{Cluster, call_retrying, layout};
use cairn_tests::continuous_backup::{
    Repository, TIMEOUT, await_point, dataset, scenario, start_nodes,
};
use cairn_tests::node::is_healthy;
use cairn_tests::process::eventually;
use cairn_tests::rng::seeds;
use cairn_tests::scratch::{Medium, Scratch};

use super::{directory, light_writers, run};

// Promise: reference/guarantees.md#continuous-backup
#[test]
#[ignore = "slow"]
fn restores_to_random_moments_equal_states_of_the_model() {
    for seed in seeds(1) {
        let (_files, repository) = directory();
        println!("{:?}", scenario::run(&repository, 8, seed));
    }
}

#[test]
#[ignore = "slow"]
fn flushall_is_undone_on_all_shards() {
    let (scratch, (_files, repository)) = (Scratch::new(Medium::Memory), directory());
    // With one replica, the uploader's node must fetch most shards from the others.
    let cluster = start_nodes(scratch.path(), 3, 4, &[("replicas", "1")]);
    let node = cluster.node(0);
    let uploader = repository.uploader(node, &[]);
    await_point(node);
    let mut writers = light_writers(&cluster.addresses());
    writers.stop();
    let before_ms = await_point(node);
    run(node, "FLUSHALL");
    uploader.stop();
    writers.assert_complete(repository.restore_at(before_ms).node.address());
    assert_eq!(run(&repository.restore(&[]).node, "DBSIZE"), "0");
}

/// Destroys all nodes, restores one part on each, and starts them with their old options.
fn lose_and_restore(cluster: &mut Cluster, repository: &Repository, memory: &str) {
    (0..3).for_each(|at| cluster.kill9(at));
    for at in 0..3 {
        cluster.wipe(at);
        let part = format!("{}/3", at + 1);
        let args = ["--new-cluster", "--part", &part, "--memory", memory];
        repository.spawn_restore_into(cluster.options(at).dir(), &args).succeeds();
    }
    cluster.up_all(0..3);
    for address in cluster.addresses() {
        call_retrying(address, &["CLUSTERDOWN", "TRYAGAIN"], &["DBSIZE"]);
    }
}

fn recover_from_total_loss(shards: usize) {
    let (scratch, (_files, repository)) = (Scratch::new(Medium::Memory), directory());
    let mut cluster = start_nodes(scratch.path(), 3, shards, &[]);
    let uploader = repository.uploader(cluster.node(0), &[]);
    let mut writers = light_writers(&cluster.addresses());
    await_point(cluster.node(0));
    writers.await_progress();
    writers.stop();
    await_point(cluster.node(0));
    drop(uploader);
    lose_and_restore(&mut cluster, &repository, "256mb");
    cluster.addresses().into_iter().for_each(|address| writers.assert_complete(address));
    let address = cluster.node(1).address();
    let is_replicated = || {
        let layout = layout(address);
        let shards = layout["shards"].as_array().expect("shards");
        shards.iter().all(|shard| shard["voters"].as_array().map(Vec::len) == Some(3))
    };
    assert!(eventually(TIMEOUT, is_replicated), "{:#}", layout(address));
    // As the manual says. Artifact files are copied after the replicas.
    let is_safe = || cluster.addresses().into_iter().all(|it| is_healthy(it, &["--safe-to-stop"]));
    assert!(eventually(TIMEOUT, is_safe), "{:#}", layout(address));
    cluster.kill9(0);
    writers.assert_complete(address);
    dataset::fill(address, "0", 0..100);
}

#[test]
#[ignore = "slow"]
fn an_unsharded_cluster_recovers_from_the_loss_of_every_node() {
    recover_from_total_loss(1);
}

#[test]
#[ignore = "slow"]
fn a_sharded_cluster_recovers_from_the_loss_of_every_node() {
    recover_from_total_loss(4);
}

#[test]
#[ignore = "slow"]
fn data_that_exceed_one_node_are_restored_in_parts() {
    const KEYS: u64 = 72_000;
    let (scratch, (_files, repository)) = (Scratch::new(Medium::Memory), directory());
    let mut cluster = start_nodes(scratch.path(), 3, 6, &[("replicas", "1"), ("memory", "64mb")]);
    let address = cluster.node(0).address();
    dataset::fill(address, "0", 0..KEYS);
    repository.back_up(cluster.node(0), &[]);
    repository.assert_restore_fails(&["--memory", "64mb"], &["memory"]);
    lose_and_restore(&mut cluster, &repository, "64mb");
    dataset::assert_filled(address, "0", 0..KEYS);
    dataset::fill(address, "0", KEYS..KEYS + 100);
}
