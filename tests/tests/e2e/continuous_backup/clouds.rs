//! Backups behind a proxy that has the rules and the faults of the clouds.

use std::collections::{BTreeMap, BTreeSet};

use cairn_needs::needs;
use cairn_tests::artifacts;
use cairn_tests::continuous_backup::cloud::{Cloud, Fault, Rules, Verb};
use cairn_tests::continuous_backup::{
    TIMEOUT, await_point, dataset, now_ms, sleep_ms, start_nodes, time_arg,
};
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

use super::{light_writers, run};

/// Enough for a base of three parts.
const KEYS: u64 = 9000;

/// Returns the keys of the bucket that contain `part`, in order.
fn keys(cloud: &Cloud, part: &str) -> Vec<String> {
    cloud.bucket().objects.keys().filter(|key| key.contains(part)).cloned().collect()
}

fn delay(cloud: &Cloud, key: &str, until_ms: u64) {
    cloud.bucket().objects.get_mut(key).expect("an object").delay_until(until_ms);
}

/// Returns the time of a segment's last point.
fn time_ms(segment: &str) -> u64 {
    segment.rsplit('/').next().expect("a name")[..13].parse().expect("a time")
}

fn restore_under_random_faults(rules: Rules, seed: u64) {
    let (scratch, cloud) = (Scratch::new(Medium::Memory), Cloud::start(rules));
    let (cluster, repository) = (start_nodes(scratch.path(), 1, 2, &[]), cloud.repository());
    let (node, dir) = (cluster.node(0), scratch.path().join("standby"));
    cloud.inject_random_faults(seed);
    let mut writers = light_writers(&cluster.addresses());
    let uploader = repository.uploader(node, &["--base-every", "4s"]);
    let first_ms = await_point(node);
    let standby = repository.standby(&dir);
    let times_ms = [(); 5].map(|()| await_point(node));
    writers.stop();
    let last_ms = await_point(node);
    drop(uploader);
    standby.await_applied(last_ms);
    let successor = NodeOptions::new(&dir).start();
    standby.succeeds();
    writers.assert_complete(successor.address());
    cloud.await_objects();
    repository.verify();
    writers.assert_complete(repository.restore(&[]).node.address());
    let at_ms = first_ms + Rng::new(seed).below(times_ms[4] - first_ms);
    let restored = repository.restore_at(at_ms);
    assert!(times_ms.iter().all(|ms| *ms > at_ms || *ms <= restored.time_ms), "a point was missed");
    writers.assert_restored(&restored);
}

// Promise: operations/backup.md#faults-of-the-bucket
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn restores_and_standbys_are_right_under_the_faults_of_each_cloud() {
    for seed in seeds(1) {
        std::thread::scope(|scope| {
            for (rules, number) in Rules::ALL.into_iter().zip(0..) {
                let thread = std::thread::Builder::new().name(rules.name.to_owned());
                let test = move || restore_under_random_faults(rules, 4 * seed + number);
                thread.spawn_scoped(scope, test).expect("a thread");
            }
        });
    }
}

// Promise: operations/backup.md#faults-of-the-bucket
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn each_part_survives_every_fault_and_no_transfer_starts_over() {
    let (_scratch, node) = standalone_node();
    let cloud = Cloud::start(Rules { limits_rewrites: false, ..Rules::GCS });
    dataset::fill(node.address(), "0", 0..KEYS);
    let fail_at_first = |verbs: &'static [Verb]| {
        let mut faults = Vec::from_iter(Rules::S3.passing_errors.iter().copied().map(Fault::Error));
        faults.extend([Fault::FlippedBit, Fault::LostReply, Fault::Truncated]);
        let mut left = BTreeMap::new();
        cloud.inject(move |verb, key, _| {
            let left = left.entry((verb, key.to_owned())).or_insert(faults.clone().into_iter());
            let is_hit =
                verbs.contains(&verb) && (key.contains("/bases/") || key.contains("/log/"));
            left.next().filter(|_| is_hit).unwrap_or(Fault::None)
        });
    };
    // The lock refuses the retry after the lost reply.
    cloud.bucket().is_locked = true;
    fail_at_first(&[Verb::Put]);
    cloud.repository().back_up(&node, &[]);
    fail_at_first(&[Verb::Get, Verb::List]);
    dataset::assert_filled(cloud.repository().restore(&[]).node.address(), "0", 0..KEYS);
    let bucket = cloud.bucket();
    let parts = bucket.requests.iter().filter(|it| it.0 == Verb::Put && it.1.contains("/bases/"));
    let folders = BTreeSet::from_iter(parts.map(|it| it.1.rsplit_once('/').expect("a folder").0));
    assert_eq!(folders.len(), 1, "{folders:?}");
}

// Promise: operations/backup.md#faults-of-the-bucket
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn readers_wait_for_a_late_object_and_end_at_the_last_complete_point() {
    let ((scratch, node), cloud) = (standalone_node(), Cloud::start(Rules::S3));
    let (repository, dir) = (cloud.repository(), Scratch::new(Medium::Memory));
    let uploader = repository.uploader(&node, &[]);
    let standby = repository.standby(dir.path());
    standby.await_applied(await_point(&node));
    let mut is_first = true;
    cloud.inject(move |verb, key, _| match verb == Verb::Put && key.contains("/log/") {
        true if std::mem::take(&mut is_first) => Fault::Late(1_000_000),
        _ => Fault::None,
    });
    for _ in 0..3 {
        run(&node, "INCR count");
        await_point(&node);
    }
    uploader.stop();
    drop((node, scratch));
    let log = keys(&cloud, "/log/");
    let late = log.iter().position(|key| cloud.bucket().objects[key].listed_ms > 0).expect("late");
    let (complete_ms, newest_ms) = (time_ms(&log[late - 1]), time_ms(&log[log.len() - 1]));
    assert_eq!(Vec::from_iter(repository.ranges().iter().map(|it| it.last_ms)), [complete_ms]);
    assert_eq!(repository.restore(&[]).time_ms, complete_ms);
    assert!(eventually(TIMEOUT, || standby.log().contains("is missing")), "{}", standby.log());
    assert_eq!(standby.applied_ms(), complete_ms);

    delay(&cloud, &log[late], now_ms() + 2000);
    let at = time_arg(time_ms(&log[late]));
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(repository.restore(&["--at", &at]).time_ms, time_ms(&log[late])));
        assert_eq!(run(&repository.restore(&[]).node, "GET count"), "3");
    });
    standby.await_applied(newest_ms);
    let range = repository.ranges().remove(0);
    assert_eq!(range.last_ms, newest_ms);

    // No earlier point leads to the first.
    let first = log.iter().find(|key| time_ms(key) >= range.first_ms).expect("a point");
    delay(&cloud, first, now_ms() + 1500);
    assert_eq!(repository.restore_at(time_ms(first)).time_ms, time_ms(first));
    delay(
        &cloud,
        &keys(&cloud, "/bases/").into_iter().find(|it| it.ends_with('0')).expect("a part"),
        u64::MAX,
    );
    assert_eq!(repository.ranges(), []);
}

#[needs(minio)]
#[test]
#[ignore = "slow"]
fn a_restore_ends_before_an_artifact_that_has_not_arrived() {
    let ((_scratch, node), cloud) = (standalone_node(), Cloud::start(Rules::S3));
    let uploader = cloud.repository().uploader(&node, &[]);
    run(&node, "SET before yes");
    await_point(&node);
    artifacts::put(&mut node.connect(), "file", b"contents").expect("it is sealed");
    uploader.stop();
    delay(&cloud, &keys(&cloud, "/artifacts/")[0], u64::MAX);
    assert_eq!(run(&cloud.repository().restore(&[]).node, "EXISTS before file"), "1");
}

// Promise: operations/backup.md#faults-of-the-bucket
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn a_failed_restore_continues_where_it_stopped() {
    let ((_scratch, node), cloud) = (standalone_node(), Cloud::start(Rules::S3));
    let (repository, dir) = (cloud.repository(), Scratch::new(Medium::Memory));
    dataset::fill(node.address(), "0", 0..2 * KEYS);
    let uploader = repository.uploader(&node, &[]);
    await_point(&node);
    artifacts::put(&mut node.connect(), "file", b"contents").expect("it is sealed");
    run(&node, "INCR count");
    await_point(&node);
    let was_read = |part: &str| {
        let is_match =
            |it: &(Verb, String, Fault)| it.1.contains("/bases/") && it.1.ends_with(part);
        cloud.bucket().requests.iter().any(is_match)
    };
    for denied in ["000003", "/artifacts/"] {
        cloud.take_counts();
        cloud.inject(move |verb, key, _| match verb == Verb::Get && key.contains(denied) {
            true => Fault::Error((403, "AccessDenied")),
            false => Fault::None,
        });
        repository.spawn_restore_into(dir.path(), &[]).fails_with(&["denied", "continue"]);
        assert_eq!(was_read("000001"), denied == "000003");
    }
    // The next attempt also has a newer point.
    run(&node, "INCR count");
    uploader.stop();
    cloud.inject(|_, _, _| Fault::None);
    cloud.take_counts();
    repository.spawn_restore_into(dir.path(), &[]).succeeds();
    assert!(!was_read("000000") && !was_read("000003"));
    let restored = NodeOptions::new(dir.path()).start();
    dataset::assert_filled(restored.address(), "0", 0..2 * KEYS);
    assert_eq!(run(&restored, "GET count"), "2");
    assert_eq!(run(&restored, "CAIRN.READ file 0 8"), "contents");
}

#[needs(minio)]
#[test]
#[ignore = "slow"]
fn foreign_keys_are_neither_read_nor_deleted() {
    let ((_scratch, node), cloud) = (standalone_node(), Cloud::start(Rules::R2));
    let repository = cloud.repository();
    repository.back_up(&node, &[]);
    let timeline = &repository.ranges()[0].timeline;
    let folders =
        ["log", "log/2001-01-01T00", "bases", "artifacts", "artifact-lists", "in-progress"];
    let own = folders.map(|folder| format!("{timeline}/{folder}/"));
    for dir in own.iter().map(String::as_str).chain(["", "0123456789abcdef/"]) {
        for name in ["", "/dump.sql", "../x", "0", "\u{1}\u{e4} %+&<", "0000000000001-0/../../x"] {
            cloud.bucket().foreign_keys.push(format!("some/prefix/{dir}{name}"));
        }
    }
    run(&node, "SET greeting hello");
    repository.back_up(&node, &["--keep", "1"]);
    repository.verify();
    assert_eq!(repository.ranges().len(), 1);
    assert_eq!(run(&repository.restore(&[]).node, "GET greeting"), "hello");
    let bucket = cloud.bucket();
    let keys_of = |verb| {
        BTreeSet::from_iter(
            bucket.requests.iter().filter(|it| it.0 == verb).map(|it| it.1.as_str()),
        )
    };
    let touched = &keys_of(Verb::Delete) | &keys_of(Verb::Get);
    assert_eq!(&touched - &keys_of(Verb::Put), BTreeSet::from([""]));
}

// Promise: operations/backup.md#versioned-buckets
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn retention_says_when_it_frees_nothing() {
    let (_scratch, node) = standalone_node();
    let log = |cloud: &Cloud, code| {
        cloud.repository().spawn_backup(&node, &["--keep", "1"]).exits_with(code)
    };
    let versioned = Cloud::start(Rules::B2);
    for (prefix, warns) in [("other/", true), ("some/", false)] {
        versioned.bucket().lifecycle = format!(
            "<LifecycleConfiguration><Rule><Filter><Prefix>{prefix}</Prefix></Filter>\
             <Status>Enabled</Status><NoncurrentVersionExpiration><NoncurrentDays>1\
             </NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"
        );
        assert_eq!(log(&versioned, 0).contains("is versioned"), warns);
    }
    let locked = Cloud::start(Rules::R2);
    assert!(!log(&locked, 0).contains("is versioned"));
    locked.bucket().is_locked = true;
    let error = log(&locked, 1);
    assert!(error.contains("the backup is complete") && error.contains("is locked"), "{error}");
    locked.repository().verify();
    locked.bucket().is_locked = false;
    log(&locked, 0);
    assert_eq!(keys(&locked, "/log/").len(), 1);
}

// Promise: operations/backup.md#costs
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn an_idle_standby_lists_rarely_and_catches_up_before_a_takeover() {
    let ((_scratch, node), cloud) = (standalone_node(), Cloud::start(Rules::S3));
    let (repository, dir) = (cloud.repository(), Scratch::new(Medium::Memory));
    let uploader = repository.uploader(&node, &[]);
    let standby = repository.standby(dir.path());
    standby.await_applied(await_point(&node));
    let lists_in = |ms| {
        let start_ms = now_ms();
        cloud.take_counts();
        sleep_ms(ms);
        (cloud.take_counts().get(&Verb::List).copied().unwrap_or(0), now_ms() - start_ms)
    };
    let is_rare = |(lists, ms): (u64, u64)| lists <= 1 + ms / 5000;
    assert!(eventually(TIMEOUT, || is_rare(lists_in(4500))), "the standby never slows down");
    run(&node, "SET last write");
    uploader.stop();
    let successor = NodeOptions::new(dir.path()).start();
    // A busy machine may be too slow for the last poll, which the standby then says.
    let log = standby.exits_with(0);
    assert!(run(&successor, "GET last") == "write" || log.contains("has timed out"), "{log}");
}

// Promise: operations/backup.md#retention
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn retention_trips_no_command_that_is_under_way() {
    let ((_scratch, node), cloud) = (standalone_node(), Cloud::start(Rules::R2));
    let (repository, dir) = (cloud.repository(), Scratch::new(Medium::Memory));
    let hold = |verb: Verb, part: &'static str| {
        let held = std::sync::Arc::new(std::sync::OnceLock::new());
        let key_held = std::sync::Arc::clone(&held);
        cloud.inject(move |asked, key, _| {
            let is_match = asked == verb && key.contains(part);
            match is_match && key_held.get_or_init(|| key.to_owned()) == key {
                true => Fault::Error((503, "SlowDown")),
                false => Fault::None,
            }
        });
        move || held.get().is_some()
    };
    let is_held = hold(Verb::Put, "/log/");
    let slow = repository.spawn_backup(&node, &[]);
    assert!(eventually(TIMEOUT, is_held));
    let bases = keys(&cloud, "/bases/");
    repository.back_up(&node, &["--keep", "1"]);
    assert!(bases.iter().all(|key| cloud.bucket().objects.contains_key(key)), "{bases:?}");

    let is_held = hold(Verb::Get, "/bases/");
    slow.succeeds();
    let restore = repository.spawn_restore_into(dir.path(), &[]);
    // A check first reads a base's index, and holding that would not stop the restore.
    assert!(eventually(TIMEOUT, is_held));
    cloud.take_counts();
    let check = repository.spawn_restore(&["--check"]);
    let is_index = |it: &(Verb, String, Fault)| it.0 == Verb::Get && it.1.ends_with("/index");
    assert!(eventually(TIMEOUT, || cloud.bucket().requests.iter().any(is_index)));
    run(&node, "SET version newest");
    repository.back_up(&node, &["--keep", "1"]);
    cloud.inject(|_, _, _| Fault::None);
    check.succeeds();
    restore.succeeds();
    assert_eq!(run(&NodeOptions::new(dir.path()).start(), "GET version"), "newest");
}
