//! A leader's reads: by default a majority confirms them, and they rely on no clock.

use std::time::Duration;

use cairn_tests::cluster::{Cluster, call_ok, open};
use cairn_tests::process::{eventually, pause, signal};
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(30);

/// One pipeline for each path that answers without a log entry.
const READS: [&[&[&str]]; 7] = [
    &[&["GET", "key"]],
    &[&["KEYS", "*"]],
    &[&["MULTI"], &["GET", "key"], &["EXEC"]],
    &[&["EVAL", "return redis.call('GET', 'key')", "0"]],
    &[&["LPOP", "none"]],
    &[&["SET", "key", "other", "NX"]],
    &[&["BLPOP", "none", "0.001"]],
];

fn send(conn: &mut Conn, pipeline: &[&[&str]]) {
    pipeline.iter().for_each(|command| conn.queue(command));
    conn.flush().expect("sent");
}

fn assert_answered(conn: &mut Conn, pipeline: &[&[&str]]) {
    for command in pipeline {
        let reply = conn.receive().expect("answered");
        assert!(!reply.is_error(), "{command:?}: {reply:?}");
    }
}

// Promise: reference/guarantees.md#reads
#[test]
#[ignore = "slow"]
fn reads_see_all_earlier_writes_and_only_lease_reads_have_a_lease() {
    for reads in [None, Some("lease")] {
        let scratch = Scratch::new(Medium::Memory);
        let mut plan = Cluster::plan(scratch.path());
        reads.inspect(|reads| plan.set("reads", reads));
        let cluster = plan.started();
        let addresses = cluster.addresses();
        for round in 0..30 {
            let value = round.to_string();
            call_ok(addresses[round % 3], &["SET", "key", &value]);
            for address in &addresses {
                assert_eq!(call_ok(*address, &["GET", "key"]).text(), value);
            }
        }
        let has_lease = || cluster.node(cluster.leader()).number("raft_lease_ms") > 0;
        match reads {
            Some(_) => assert!(eventually(TIMEOUT, has_lease)),
            None => assert!(!has_lease()),
        }
    }
}

/// A leader whose pause was hidden from its clock is in the same position: it has just heard from
/// its followers, which may have elected another.
// Promise: reference/guarantees.md#reads
#[test]
#[ignore = "slow"]
fn a_leader_answers_no_read_until_a_follower_confirms_it() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    call_ok(cluster.node(0).address(), &["SET", "key", "value"]);
    let leader = cluster.leader();
    let followers = [1, 2].map(|step| cluster.node((leader + step) % 3).pid());
    let mut conns = READS.map(|_| open(cluster.node(leader).address(), TIMEOUT).expect("open"));
    followers.into_iter().for_each(pause);
    conns.iter_mut().zip(READS).for_each(|(conn, pipeline)| send(conn, pipeline));
    std::thread::sleep(Duration::from_millis(100));
    let is_answered = |conn: &Conn| {
        conn.stream().set_nonblocking(true).expect("set");
        let mut bytes = [0; 64];
        let len = conn.stream().peek(&mut bytes).unwrap_or(0);
        conn.stream().set_nonblocking(false).expect("set");
        !b"+OK\r\n+QUEUED\r\n".starts_with(&bytes[..len])
    };
    let early: Vec<_> = conns.iter().zip(READS).filter(|(conn, _)| is_answered(conn)).collect();
    let early: Vec<_> = early.into_iter().map(|(_, pipeline)| pipeline).collect();
    signal(followers[0], "CONT");
    conns.iter_mut().zip(READS).for_each(|(conn, pipeline)| assert_answered(conn, pipeline));
    signal(followers[1], "CONT");
    assert!(early.is_empty(), "answered without a majority: {early:?}");
}

// Promise: reference/guarantees.md#no-op-writes
#[test]
#[ignore = "slow"]
fn reads_are_not_logged_whichever_follower_is_paused() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    call_ok(cluster.node(0).address(), &["SET", "key", "value"]);
    for step in [1, 2] {
        let leader = cluster.leader();
        let (node, follower) = (cluster.node(leader), cluster.node((leader + step) % 3).pid());
        let mut conn = open(node.address(), TIMEOUT).expect("open");
        pause(follower);
        // Background work, such as the switch of the engine version, may log an entry too.
        let is_unlogged = (0..5).any(|_| {
            let before = node.number("raft_applied_index");
            for pipeline in READS {
                send(&mut conn, pipeline);
                assert_answered(&mut conn, pipeline);
            }
            node.number("raft_applied_index") == before
        });
        signal(follower, "CONT");
        assert!(is_unlogged);
    }
}
