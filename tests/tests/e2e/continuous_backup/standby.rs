//! `cairn restore --follow`, and a node's takeover of its directory.

use cairn_tests::cluster::await_sharded;
use cairn_tests::continuous_backup::scenario::start_resharding;
use cairn_tests::continuous_backup::{
    TIMEOUT, await_point, dataset, now_ms, sleep_ms, start_nodes,
};
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

use super::{directory, light_writers, objects, run};

#[test]
fn a_node_takes_over_from_a_running_standby() {
    let ((_scratch, node), (_files, repository)) = (standalone_node(), directory());
    let dir = Scratch::new(Medium::Memory);
    run(&node, "INCR count");
    let uploader = repository.uploader(&node, &[]);
    let first_ms = await_point(&node);
    let standby = repository.standby(dir.path());
    standby.await_applied(first_ms);
    run(&node, "INCR count");
    let written_ms = now_ms();
    uploader.stop();
    standby.await_applied(written_ms);
    let successor = NodeOptions::new(dir.path()).start();
    standby.succeeds();
    assert_eq!(run(&successor, "INCR count"), "3");
    let options = successor.kill9();
    // A supervisor may restart the standby, which must leave the node's data alone.
    let restarted = repository.standby(dir.path());
    sleep_ms(300);
    drop(restarted);
    assert_eq!(run(&options.start(), "GET count"), "3");
}

#[test]
#[ignore = "slow"]
fn a_node_takes_over_from_a_standby_that_was_killed_at_any_moment() {
    let (scratch, (_files, repository)) = (Scratch::new(Medium::Memory), directory());
    let cluster = start_nodes(scratch.path(), 1, 4, &[]);
    let mut writers = light_writers(&cluster.addresses());
    let _uploader = repository.uploader(cluster.node(0), &["--base-every", "3s"]);
    let first_ms = await_point(cluster.node(0));
    for seed in seeds(6) {
        let (mut rng, dir) = (Rng::new(seed), Scratch::new(Medium::ALL[seed as usize % 2]));
        let interrupted = repository.standby(dir.path());
        sleep_ms(rng.below(100));
        drop(interrupted);
        let standby = repository.standby(dir.path());
        standby.await_applied(first_ms);
        sleep_ms(rng.below(1000));
        let applied_ms = standby.applied_ms();
        drop(standby);
        // A standby is mostly idle, so also kill it while it catches up after a restart.
        await_point(cluster.node(0));
        for _ in 0..rng.below(4) {
            let _killed = repository.standby(dir.path());
            sleep_ms(rng.below(60));
        }
        let successor = NodeOptions::new(dir.path()).start();
        writers.assert_state_within(successor.address(), applied_ms..=now_ms());
    }
    writers.stop();
}

#[test]
#[ignore = "slow"]
fn a_standby_follows_resharding_and_new_bases() {
    let (scratch, (files, repository)) = (Scratch::new(Medium::Memory), directory());
    let cluster = start_nodes(scratch.path(), 1, 1, &[]);
    let (node, dir) = (cluster.node(0), scratch.path().join("standby"));
    dataset::fill(node.address(), "0", 0..5000);
    let mut writers = light_writers(&cluster.addresses());
    let _uploader = repository.uploader(node, &["--base-every", "3s"]);
    let first_ms = await_point(node);
    let standby = repository.standby(&dir);
    standby.await_applied(first_ms);
    for shards in [4, 2] {
        start_resharding(node, shards);
        await_sharded(node.address(), shards, TIMEOUT);
        standby.await_applied(now_ms());
    }
    let bases = objects(files.path(), "/bases/").len();
    assert!(eventually(TIMEOUT, || objects(files.path(), "/bases/").len() > bases), "no new base");
    let last_ms = await_point(node);
    standby.await_applied(last_ms);
    let successor = NodeOptions::new(&dir).start();
    standby.succeeds();
    writers.stop();
    writers.assert_state_within(successor.address(), last_ms..=now_ms());
    dataset::assert_filled(successor.address(), "0", 0..5000);
    await_sharded(successor.address(), 2, TIMEOUT);
}
