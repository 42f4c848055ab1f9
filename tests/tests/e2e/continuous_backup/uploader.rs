//! The uploader's restarts, competing uploaders, and retention.

use cairn_tests::continuous_backup::{TIMEOUT, await_point, start_nodes, time_arg};
use cairn_tests::node::standalone_node;
use cairn_tests::process::{self, eventually};
use cairn_tests::scratch::{Medium, Scratch};

use super::{directory, light_writers, objects, run};

#[test]
#[ignore = "slow"]
fn a_restarted_uploader_continues_without_a_new_base() {
    let (scratch, (files, repository)) = (Scratch::new(Medium::Memory), directory());
    let cluster = start_nodes(scratch.path(), 1, 3, &[]);
    let node = cluster.node(0);
    let mut writers = light_writers(&cluster.addresses());
    let stopped = repository.uploader(node, &[]);
    await_point(node);
    stopped.stop();
    let bases = objects(files.path(), "/bases/");
    writers.await_progress();
    let killed = repository.uploader(node, &[]);
    let between_ms = await_point(node);
    drop(killed);
    let last = repository.uploader(node, &[]);
    await_point(node);
    writers.stop();
    last.stop();
    assert_eq!(objects(files.path(), "/bases/"), bases);
    repository.verify();
    writers.assert_restored(&repository.restore_at(between_ms));
    writers.assert_complete(repository.restore(&[]).node.address());
}

// Promise: reference/guarantees.md#continuous-backup
#[test]
#[ignore = "slow"]
fn two_uploaders_cause_no_wrong_restore() {
    let (scratch, (_files, repository)) = (Scratch::new(Medium::Memory), directory());
    let cluster = start_nodes(scratch.path(), 3, 3, &[]);
    let node = cluster.node(2);
    let mut writers = light_writers(&cluster.addresses());
    let [first, second] = [0, 1].map(|at| repository.uploader(cluster.node(at), &[]));
    let mut times_ms = vec![await_point(node)];
    // Pausing each in turn suspends the active one at least once, and it resumes with stale state.
    for paused in [&first, &second] {
        process::pause(paused.pid());
        times_ms.push(await_point(node));
        process::signal(paused.pid(), "CONT");
        times_ms.extend([await_point(node), await_point(node)]);
    }
    writers.stop();
    await_point(node);
    first.stop();
    second.stop();
    repository.verify();
    for time_ms in times_ms {
        writers.assert_restored(&repository.restore_at(time_ms));
    }
    writers.assert_complete(repository.restore(&[]).node.address());
}

#[test]
#[ignore = "slow"]
fn retention_deletes_old_objects_and_the_rest_is_restorable() {
    let (scratch, (files, repository)) = (Scratch::new(Medium::Memory), directory());
    let cluster = start_nodes(scratch.path(), 1, 2, &[]);
    let mut writers = light_writers(&cluster.addresses());
    let uploader = repository.uploader(cluster.node(0), &["--keep", "4s", "--base-every", "2s"]);
    let first_ms = await_point(cluster.node(0));
    let old = ["/bases/", "/log/"].map(|kind| objects(files.path(), kind));
    let is_pruned = || {
        let has_deletions = old.iter().all(|paths| paths.iter().any(|path| !path.exists()));
        has_deletions && repository.ranges()[0].first_ms > first_ms
    };
    assert!(eventually(TIMEOUT, is_pruned), "{:?}", repository.ranges());
    writers.stop();
    uploader.stop();
    repository.verify();
    repository.assert_restore_fails(&["--at", &time_arg(first_ms)], &["no restore point"]);
    let oldest = repository.restore_at(repository.ranges()[0].first_ms);
    writers.assert_restored(&oldest);
    let newest = repository.restore(&[]);
    writers.assert_complete(newest.node.address());
    assert!(newest.time_ms - oldest.time_ms >= 3000, "too much is deleted");
}

#[test]
#[ignore = "slow"]
fn retention_by_count_keeps_the_newest_backups() {
    let ((_scratch, node), (_files, repository)) = (standalone_node(), directory());
    let times_ms = [1, 2, 3].map(|version| {
        run(&node, &format!("SET version {version}"));
        repository.back_up(&node, &["--keep", "2"])
    });
    repository.verify();
    repository.assert_restore_fails(&["--at", &time_arg(times_ms[0])], &["no restore point"]);
    assert_eq!(run(&repository.restore_at(times_ms[1]).node, "GET version"), "2");
    assert_eq!(run(&repository.restore(&[]).node, "GET version"), "3");
}
