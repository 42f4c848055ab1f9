//! A standalone node on a disk: I/O stalls, and the bound on log replay at restart.

use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::{await_sharded, open};
use cairn_tests::mount::Mounted;
use cairn_tests::node::NodeOptions;
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::ok;

const TIMEOUT: Duration = Duration::from_secs(20);

// Promise: reference/failure-modes.md#slow-disks-commands-and-networks
#[needs(mount, ext4)]
#[test]
fn reads_are_served_while_the_disk_is_stalled() {
    ["always", "everysec"].into_iter().for_each(check_reads_during_stall);
}

fn check_reads_during_stall(durability: &str) {
    let disk = Mounted::create(Scratch::new(Medium::Memory), "ext4", 256).expect("it is mounted");
    let options = NodeOptions::new(&disk.at().join("data"))
        .set("memory", "16mb")
        .set("durability", durability);
    let node = options.set("io-threads", "1").set("epoch-ms", "60000").start();
    let mut conn = open(node.address(), TIMEOUT).expect("it listens");
    ok(&mut conn, &["CAIRN.IN", "100", "SET", "k", "v"]);
    ok(&mut conn, &["CAIRN.IN", "100", "CAIRN.DB", "SET", "TTL", "9000"]);
    (0..200).for_each(|number| drop(ok(&mut conn, &["SET", "k", &number.to_string()])));
    let frozen = disk.freeze().expect("it freezes");
    conn.queue(&["SET", "k", "late"]);
    conn.flush().expect("sent");
    // Wait until a read of database 100 must log a new access time. That log write must not block
    // the read.
    std::thread::sleep(Duration::from_secs(1));
    let mut reader = open(node.address(), TIMEOUT).expect("it listens");
    let asked =
        [&["PING"][..], &["GET", "k"], &["CAIRN.IN", "100", "GET", "k"], &["INFO", "nothing"]];
    let answers = asked.map(|words| reader.call(words).map(|reply| reply.text()).ok());
    drop(frozen);
    assert_eq!(answers, ["PONG", "199", "v", ""].map(|text| Some(text.to_owned())));
    assert_eq!(conn.receive().expect("answered").text(), "OK");
}

// Promise: reference/guarantees.md#restart
#[needs(strace)]
#[test]
#[ignore = "slow"]
fn the_pools_of_a_restart_wait_for_the_disk_together() {
    const SYNC_US: u64 = 200_000;
    let (scratch, traces) = (Scratch::new(Medium::File), Scratch::new(Medium::Memory));
    let node = NodeOptions::new(scratch.path()).set("memory", "256mb").set("shards", "8").start();
    await_sharded(node.address(), 8, Duration::from_secs(60));
    let mut conn = node.connect();
    (0..100).for_each(|key| drop(ok(&mut conn, &["SET", &key.to_string(), "v"])));

    let (delay, trace) = (format!("delay_enter={SYNC_US}"), traces.path().join("trace"));
    let node = node.stop().0.injecting("msync", &delay, &trace).start();
    assert!(node.ready_line().contains(", 100 keys "), "{}", node.ready_line());
    assert_eq!(ok(&mut node.connect(), &["GET", "99"]), "v");
    // Three syncs for the first pool, and then three for the others.
    assert!(node.number("ready_usec") >= 6 * SYNC_US, "it omits pools: {}", node.ready_line());

    let trace = std::fs::read_to_string(trace).expect("strace has written it");
    let pending = trace.lines().scan(0, |count, line| {
        *count += i32::from(line.contains("<unfinished")) - i32::from(line.contains("resumed>"));
        Some(*count)
    });
    assert!(pending.max() >= Some(4), "{trace}");
    node.kill9();
}

// Promise: reference/guarantees.md#restart
#[test]
fn indexing_work_triggers_a_checkpoint() {
    let (scratch, start) = (Scratch::new(Medium::File), Instant::now());
    let node =
        NodeOptions::new(scratch.path()).set("memory", "4gb").set("epoch-ms", "60000").start();
    let mut conn = node.connect();
    ok(&mut conn, &["FT.CREATE", "i", "SCHEMA", "t", "TEXT"]);
    let before = node.info("epoch_committed_index");
    // These writes stay far below the operation, byte and time limits of an epoch.
    let is_committed = (0..2000).take_while(|_| start.elapsed() < TIMEOUT).any(|number| {
        let words: Vec<String> = (0..1000).map(|word| format!("w{number}x{word}")).collect();
        ok(&mut conn, &["HSET", "document", "t", &words.join(" ")]);
        node.info("epoch_committed_index") != before
    });
    assert!(is_committed);
}
