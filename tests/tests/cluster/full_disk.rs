//! A member with a full disk is not ready while the others keep serving. Once space is freed, it
//! recovers without intervention.

use std::fs;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::mount::Mounted;
use cairn_tests::node::is_healthy;
use cairn_tests::process::{assert_in_time, eventually};
use cairn_tests::scratch::{Medium, Scratch};

// Promise: reference/failure-modes.md#disk-full
#[needs(mount, ext4)]
#[test]
fn a_member_recovers_from_a_full_disk() {
    let scratch = Scratch::new(Medium::File);
    let small = Mounted::create(Scratch::new(Medium::File), "ext4", 128).expect("it is mounted");
    let plan = Cluster::plan(scratch.path());
    let first = plan.options(0).in_dir(&small.at().join("data"));
    let mut cluster = Cluster::of(vec![first, plan.options(1), plan.options(2)]).started();
    let addresses = cluster.addresses();
    let is_ready = |at: usize| is_healthy(addresses[at], &["--ready"]);
    call_ok(addresses[0], &["SET", "before", "1"]);
    assert!(eventually(Duration::from_secs(10), || (0..3).all(is_ready)));

    let ballast = small.at().join("ballast");
    let mut file = fs::File::create(&ballast).expect("a file");
    while file.write_all(&[0; 4096]).is_ok() {}
    drop(file);
    let value = "v".repeat(100_000);
    let mut written = 0;
    while is_ready(0) {
        assert!(written < 2000, "it takes everything: {}", cluster.node(0).log());
        for _ in 0..20 {
            call_ok(addresses[1 + written % 2], &["SET", &format!("key:{written}"), &value]);
            written += 1;
        }
    }
    assert!(is_ready(1) && is_ready(2), "the others have room");
    call_ok(addresses[0], &["SET", "through-the-full-one", "1"]);
    assert_eq!(call_ok(addresses[0], &["GET", "through-the-full-one"]).text(), "1");

    fs::remove_file(&ballast).expect("the ballast goes");
    let is_back = eventually(Duration::from_secs(20), || is_ready(0));
    assert!(is_back, "{}", cluster.node(0).log());
    // Restart the other two nodes in turn, so that the quorum depends on the recovered node.
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let start = Instant::now();
                call_ok(addresses[0], &["INCR", "count"]);
                assert_in_time(start.elapsed(), Duration::from_secs(5));
            }
        });
        for at in [1, 2] {
            cluster.stop(at);
            cluster.up(at);
            assert!(eventually(Duration::from_secs(20), || is_ready(at)), "node {at}");
        }
        stop.store(true, Ordering::Relaxed);
    });
    cluster.assert_equal();
}

/// The log retention limit applies across restarts.
// Promise: reference/failure-modes.md#catching-up
#[test]
#[ignore = "slow"]
fn the_log_grows_no_further_however_often_a_member_is_started() {
    const KEEP: u64 = 4 << 20;
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let lone = plan.options(0).without("join").without("expect").set("epoch-ms", "20");
    lone.start().stop();
    let member = lone.set("log-keep", &KEEP.to_string());
    member.clone().set("expect", "1").start().stop();
    let value = "v".repeat(100_000);
    for run in 0..8 {
        let node = member.start();
        // Each run writes less than `log-keep`.
        for number in 0..30 {
            call_ok(node.address(), &["SET", &format!("key:{number}"), &value]);
        }
        let held = || node.number("log_held_bytes");
        let is_purged = || {
            // Each checkpoint purges the entries that the previous one covers.
            call_ok(node.address(), &["SET", "another", "commit"]);
            held() < KEEP + (2 << 20)
        };
        assert!(eventually(Duration::from_secs(10), is_purged), "{} bytes in run {run}", held());
        node.kill9();
    }
}
