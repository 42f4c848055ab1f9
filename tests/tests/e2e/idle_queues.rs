//! Workers that poll an idle queue cause no log entries, and their replies stay linearizable.

use std::time::{Duration, Instant};

use cairn_tests::cluster::{Cluster, blocked, call_ok, open};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{pause, signal};
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

use crate::databases::pipeline;
use crate::shards::{call_text, check};

const TIMEOUT: Duration = Duration::from_secs(60);
const ROUNDS: u64 = 20;

/// Pipelines of `|`-separated commands, each with its expected last reply.
const POLLS: [(&str, &str); 22] = [
    ("XREADGROUP GROUP g c COUNT 10 STREAMS stream >", ""),
    ("XREADGROUP GROUP g c STREAMS stream 0", "[[stream []]]"),
    ("XAUTOCLAIM stream g c 60000 0", "[0-0 [] []]"),
    ("XTRIM stream MAXLEN 1000", "0"),
    ("ZREMRANGEBYSCORE delayed -inf 100", "0"),
    ("ZPOPMIN none", "[]"),
    ("RPOP none", ""),
    ("LMOVE none active RIGHT LEFT", ""),
    ("RPOPLPUSH none active", ""),
    ("SPOP none", ""),
    ("DEL none", "0"),
    ("SET lock other NX PX 30000", ""),
    ("MULTI|ZRANGEBYSCORE delayed 0 100|ZREMRANGEBYSCORE delayed 0 100|EXEC", "[[] 0]"),
    ("WATCH delayed|MULTI|ZREM delayed none|EXEC", "[0]"),
    ("LPOP none|GET lock|LPOP none|ZCARD delayed", "1"),
    ("EVAL redis.call('XREADGROUP','GROUP','g','c','STREAMS','stream','>') 0", ""),
    ("BRPOP none other 0.002", ""),
    ("BZPOPMIN none 0.002", ""),
    ("BLMOVE none active RIGHT LEFT 0.002", ""),
    ("BRPOPLPUSH none active 0.002", ""),
    ("XREADGROUP GROUP g c BLOCK 2 STREAMS stream >", ""),
    ("XREAD BLOCK 2 STREAMS stream $", ""),
];

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::List(_, Some(items)) => {
            format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        reply => reply.text(),
    }
}

fn set_up(conn: &mut Conn) {
    check(conn, &[("XGROUP CREATE stream g $ MKSTREAM", "OK"), ("ZADD delayed 5000 job", "1")]);
    check(conn, &[("XGROUP CREATECONSUMER stream g c", "1"), ("SET lock owner", "OK")]);
}

/// Repeats each poll and asserts that the leader logs no entries for it.
fn assert_unlogged(conn: &mut Conn, leader: &Node) {
    let logged = POLLS.iter().filter(|(lines, wanted)| {
        let mut entries = || {
            let before = leader.number("raft_applied_index");
            for _ in 0..ROUNDS {
                let replies = pipeline(conn, lines.split('|'));
                assert_eq!(shown(replies.last().expect("a reply")), *wanted, "{lines}");
            }
            leader.number("raft_applied_index") - before
        };
        // Retry, since background work or an election may log an entry too.
        !(0..5).any(|_| entries() == 0)
    });
    assert_eq!(logged.map(|(lines, _)| *lines).collect::<Vec<_>>(), [""; 0]);
}

/// Returns the consumer's idle time in milliseconds.
fn idle_ms(conn: &mut Conn) -> u128 {
    let consumers = ask(conn, &["XINFO", "CONSUMERS", "stream", "g"]);
    consumers.items()[0].field("idle").and_then(Reply::int).expect("a time") as u128
}

fn assert_consumer_is_seen(conn: &mut Conn) {
    std::thread::sleep(Duration::from_millis(300));
    let start = Instant::now();
    call_text(conn, POLLS[0].0);
    assert!(idle_ms(conn) <= start.elapsed().as_millis() + 1);
}

// Promise: reference/guarantees.md#no-op-writes
#[test]
#[ignore = "slow"]
fn polls_of_an_idle_queue_are_not_logged() {
    let scratch = Scratch::new(Medium::File);
    let node = NodeOptions::new(scratch.path()).start();
    for db in ["0", "ada"] {
        let conn = &mut node.connect();
        ask(conn, &["SELECT", db]);
        set_up(conn);
        assert_unlogged(conn, &node);
        assert_consumer_is_seen(conn);
    }
}

#[test]
#[ignore = "slow"]
fn polls_are_not_logged_at_any_node_of_a_cluster() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    set_up(&mut cluster.node(leader).connect());
    for at in [leader, (leader + 1) % 3] {
        let conn = &mut cluster.node(at).connect();
        assert_unlogged(conn, cluster.node(leader));
        assert_consumer_is_seen(conn);
    }
    cluster.assert_equal();
}

#[test]
fn a_poll_that_finds_something_takes_effect_once_and_survives_a_kill() {
    let scratch = Scratch::new(Medium::File);
    let node = NodeOptions::new(scratch.path()).start();
    let conn = &mut node.connect();
    set_up(conn);
    check(conn, &[("RPUSH jobs a b c", "3"), ("XADD stream 1-1 f v", "1-1")]);
    for (lines, wanted) in [
        ("LPOP none|LPOP jobs", "a"),
        ("MULTI|LPOP none|LMOVE jobs active LEFT LEFT|LLEN jobs|EXEC", "[ b 1]"),
        (POLLS[0].0, "[[stream [[1-1 [f v]]]]]"),
        ("XREADGROUP GROUP g new STREAMS stream >", ""),
        (
            "LPOP none|LPOP lock",
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
        ("SET free owner NX", "OK"),
    ] {
        // After a poll that changed something, polls briefly skip speculative execution.
        std::thread::sleep(Duration::from_millis(60));
        assert_eq!(shown(pipeline(conn, lines.split('|')).last().expect("a reply")), wanted);
    }
    let node = node.kill9().start();
    let conn = &mut node.connect();
    check(conn, &[("LLEN jobs", "1"), ("LLEN active", "1"), ("GET free", "owner")]);
    let group = &ask(conn, &["XINFO", "GROUPS", "stream"]).items()[0].clone();
    assert_eq!(
        ["consumers", "pending"].map(|it| group.field(it).and_then(Reply::int)),
        [Some(2), Some(1)]
    );
}

#[test]
#[ignore = "slow"]
fn a_deposed_leader_does_not_answer_a_poll_from_its_old_data() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let (old, addresses) = (cluster.leader(), cluster.addresses());
    let mut conn = open(addresses[old], TIMEOUT).expect("it listens");
    check(&mut conn, &[("SET k v", "OK"), ("LPOP jobs", "")]);
    pause(cluster.node(old).pid());
    call_ok(addresses[(old + 1) % 3], &["RPUSH", "jobs", "job"]);
    conn.queue(&["LPOP", "jobs"]);
    conn.flush().expect("sent");
    signal(cluster.node(old).pid(), "CONT");
    let reply = conn.receive().expect("a reply");
    assert!(reply.text() == "job" || reply.is_error(), "{reply:?}");
}

#[test]
#[ignore = "slow"]
fn clients_that_were_queued_without_an_entry_are_served_by_the_next_leader() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let follower = cluster.addresses()[(leader + 1) % 3];
    call_ok(follower, &["XGROUP", "CREATE", "stream", "g", "$", "MKSTREAM"]);
    call_ok(follower, &["XGROUP", "CREATECONSUMER", "stream", "g", "c"]);
    let waiting = [
        ("BLMOVE jobs active LEFT LEFT 0", "job"),
        ("XREAD BLOCK 0 STREAMS stream $", "[[stream [[1-1 [f v]]]]]"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS stream >", "[[stream [[1-1 [f v]]]]]"),
    ];
    let waiting = waiting.map(|(line, wanted)| {
        (blocked(TIMEOUT, follower, &line.split(' ').collect::<Vec<_>>()), wanted)
    });
    cluster.kill9(leader);
    call_ok(follower, &["XADD", "stream", "1-1", "f", "v"]);
    call_ok(follower, &["RPUSH", "jobs", "job"]);
    for (mut conn, wanted) in waiting {
        assert_eq!(shown(&conn.receive().expect("a reply")), wanted);
    }
}
