//! Pub/sub: compared with redis-server, with a slow subscriber, and across a cluster that loses a
//! node.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::cluster::Cluster;
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a PING and returns everything received before its reply, which includes all messages
/// published earlier.
pub fn drain_until_ping(conn: &mut Conn, word: &str) -> Vec<Reply> {
    conn.queue(&["PING", word]);
    conn.flush().expect("it is taken");
    let is_answer = |reply: &Reply| {
        reply.text() == word || reply.items().last().is_some_and(|last| last.text() == word)
    };
    std::iter::from_fn(|| {
        let reply = conn.receive().expect("an answer comes");
        Some(reply).filter(|reply| !is_answer(reply))
    })
    .collect()
}

/// Returns whether this is a HELLO reply, which identifies the server's build.
pub fn is_hello_reply(reply: &Reply) -> bool {
    reply.items().first().is_some_and(|first| first.text() == "server")
}

/// Runs `steps` on one RESP2 and two RESP3 connections. A step starts with the connection's index,
/// and requests separated by `;` are pipelined. Returns what each connection received at each step.
fn play(address: SocketAddr, steps: &[&str]) -> Vec<String> {
    let mut conns = [2, 3, 3].map(|proto| Conn::open_with(address, proto).expect("it listens"));
    let mut seen = Vec::new();
    for (number, step) in steps.iter().enumerate() {
        let (who, requests) = step.split_once(' ').expect("a number and requests");
        let who: usize = who.parse().expect("a number");
        for request in requests.split("; ") {
            conns[who].queue(&request.split(' ').collect::<Vec<_>>());
        }
        conns[who].flush().expect("it is taken");
        // Drain the sender first, so that its messages are queued for the others.
        let order = [who].into_iter().chain((0..conns.len()).filter(|other| *other != who));
        for at in order {
            let mut sent = drain_until_ping(&mut conns[at], &format!("settled-{number}"));
            sent.retain(|reply| !is_hello_reply(reply));
            seen.push(format!("{step}: connection {at} is sent {sent:?}"));
        }
    }
    seen
}

#[needs(redis)]
#[test]
fn subscribers_are_answered_as_by_redis() {
    let oracle = Peer::oracle();
    let (_scratch, node) = standalone_node();
    let steps = [
        "0 SUBSCRIBE news news sport",
        "1 SUBSCRIBE news; PSUBSCRIBE n* *x",
        "2 PUBLISH news hello",
        "2 PUBLISH sport 1; PUBLISH fix 2; PUBLISH none 3",
        "2 PUBSUB CHANNELS n*; PUBSUB NUMSUB news sport none; PUBSUB NUMPAT; PUBSUB NUMSUB",
        "2 SPUBLISH news sharded",
        "0 GET x; MULTI; CLIENT ID; HELLO 3; nosuch; GET; PING; SELECT 1",
        "0 SSUBSCRIBE news",
        "2 SPUBLISH news sharded; PUBSUB SHARDCHANNELS; PUBSUB SHARDNUMSUB news x",
        "2 PUBSUB SHARDCHANNELS x*; PUBSUB CHANNELS a b; PUBSUB nosuch; PUBSUB NUMPAT x",
        "0 UNSUBSCRIBE sport nosuch; UNSUBSCRIBE; UNSUBSCRIBE; PUNSUBSCRIBE; SUNSUBSCRIBE",
        "0 GET x; SUNSUBSCRIBE; SUNSUBSCRIBE x; PUNSUBSCRIBE y",
        "2 PUBLISH news left",
        "1 CLIENT REPLY OFF; SUBSCRIBE quiet; PING; CLIENT REPLY ON",
        "1 RESET",
        "2 PUBLISH news nobody; PUBSUB CHANNELS; PUBSUB NUMPAT",
        "1 MULTI; SUBSCRIBE a b; GET x; UNSUBSCRIBE a; EXEC",
        "1 GET x; PING",
        "2 PUBLISH b x; PUBLISH a x",
        "1 UNSUBSCRIBE; HELLO 3; SUBSCRIBE b; GET x",
        "2 PUBLISH b pushed; PSUBSCRIBE *; RESET",
        "0 SUBSCRIBE; PUBLISH a; PUBSUB; UNSUBSCRIBE a b",
        "0 MULTI; SSUBSCRIBE a; MONITOR; PUBLISH a b; EXEC",
    ];
    for (ours, theirs) in play(node.address(), &steps).iter().zip(play(oracle.address(), &steps)) {
        assert_eq!(*ours, theirs);
    }
}

#[test]
fn own_messages_arrive_after_the_reply_and_before_unsubscribe() {
    let (_scratch, node) = standalone_node();
    let mut conn = Conn::open_with(node.address(), 3).expect("it listens");
    let requests = ["SUBSCRIBE a", "PUBLISH a 1", "PUBLISH a 2", "UNSUBSCRIBE a", "PUBLISH a 3"];
    let requests = requests.map(|request| request.split(' ').collect::<Vec<_>>());
    requests.iter().for_each(|request| conn.queue(request));
    let sent: Vec<String> =
        drain_until_ping(&mut conn, "settled").iter().map(|reply| format!("{reply:?}")).collect();
    let wanted = [
        ">[$9:subscribe, $1:a, :1]",
        ":1",
        ":1",
        ">[$7:message, $1:a, $1:1]",
        ">[$7:message, $1:a, $1:2]",
        ">[$11:unsubscribe, $1:a, :0]",
        ":0",
    ];
    assert_eq!(sent, wanted);
}

#[test]
fn a_blocked_client_receives_messages() {
    let (_scratch, node) = standalone_node();
    let (mut other, mut conn) = (node.connect(), Conn::open_with(node.address(), 3).unwrap());
    conn.call(&["SUBSCRIBE", "news"]).expect("answered");
    conn.queue(&["BRPOP", "queue", "0"]);
    conn.flush().expect("it is taken");
    assert!(eventually(TIMEOUT, || node.info("blocked_clients") == "1"));
    for text in ["1", "2"] {
        other.call(&["PUBLISH", "news", text]).expect("answered");
        assert_eq!(conn.receive().expect("a message comes").items()[2].text(), text);
    }
    other.call(&["LPUSH", "queue", "job"]).expect("answered");
    assert_eq!(conn.receive().expect("an element comes").items()[1].text(), "job");
}

#[test]
#[ignore = "slow"]
fn a_killed_subscriber_receives_earlier_messages() {
    let (_scratch, node) = standalone_node();
    let mut other = node.connect();
    for number in 0..600 {
        let mut subscriber = Conn::open_with(node.address(), 3).expect("it listens");
        subscriber.call(&["SUBSCRIBE", "news"]).expect("answered");
        if number % 2 == 1 {
            subscriber.queue(&["BRPOP", "queue", "0"]);
            subscriber.flush().expect("it is taken");
        }
        let sent = other.call(&["PUBLISH", "news", "last"]).expect("answered");
        let killed = other.call(&["CLIENT", "KILL", "TYPE", "pubsub"]).expect("answered");
        assert_eq!((sent.int(), killed.int()), (Some(1), Some(1)));
        let got = String::from_utf8_lossy(&subscriber.drain().expect("it ends")).into_owned();
        assert!(got.contains("\r\nlast\r\n"), "{number}: {got}");
    }
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
fn a_slow_subscriber_is_disconnected_without_blocking_others() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path())
        .set("client-output-buffer-limit", "pubsub 1mb 0 0")
        .start();
    let [mut slow, mut fast, mut publisher] = [(); 3].map(|()| node.connect());
    for conn in [&mut slow, &mut fast] {
        conn.call(&["SUBSCRIBE", "news"]).expect("answered");
    }
    let text = "x".repeat(64 << 10);
    let mut receivers = 2;
    // The kernel buffers several megabytes for a client that does not read.
    for number in 0..10_000 {
        let message = format!("{number} {text}");
        receivers =
            publisher.call(&["PUBLISH", "news", &message]).expect("answered").int().unwrap();
        let got = fast.receive().expect("whoever reads gets everything");
        assert_eq!(got.items()[2].text(), message);
        if receivers == 1 {
            break;
        }
    }
    assert_eq!(receivers, 1, "the slow one is closed");
    assert!(slow.drain().is_ok(), "it ends behind what the kernel had taken");
    let closed = || node.info("client_output_buffer_limit_disconnections") == "1";
    assert!(eventually(TIMEOUT, closed));
    let info = publisher.call(&["CLIENT", "LIST", "TYPE", "pubsub"]).expect("answered").text();
    assert_eq!(info.lines().count(), 1, "{info}");
    assert!(info.contains(" flags=P ") && info.contains(" sub=1 psub=0 ssub=0 "), "{info}");
    let killed = publisher.call(&["CLIENT", "KILL", "TYPE", "pubsub"]).expect("answered");
    assert_eq!(killed.int(), Some(1));
    assert!(fast.receive().is_err());
}

/// Publishes until the reply counts `receivers`. Subscriptions propagate between nodes
/// asynchronously.
fn await_receivers(conn: &mut Conn, channel: &str, receivers: i64) {
    let mut last = None;
    let told = eventually(TIMEOUT, || {
        last = conn.call(&["PUBLISH", channel, "probe"]).expect("answered").int();
        last == Some(receivers)
    });
    assert!(told, "{last:?} receivers, not {receivers}");
}

/// Returns the next message, skipping probes.
fn next(conn: &mut Conn) -> String {
    loop {
        let message = conn.receive().expect("a message comes");
        let text = message.items().last().expect("a message").text();
        if text != "probe" {
            return text;
        }
    }
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn messages_reach_all_nodes_and_a_dead_node_blocks_no_publisher() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let mut subscribers: Vec<Conn> =
        (0..3).map(|at| Conn::open_with(cluster.node(at).address(), 3).unwrap()).collect();
    let mut publishers: Vec<Conn> = (0..3).map(|at| cluster.node(at).connect()).collect();
    for (at, conn) in subscribers.iter_mut().enumerate() {
        let [command, name] = if at == 0 { ["PSUBSCRIBE", "n*"] } else { ["SUBSCRIBE", "news"] };
        conn.call(&[command, name]).expect("answered");
    }
    // Blocked clients receive messages too.
    let waiting = (leader + 1) % 3;
    subscribers[waiting].queue(&["WAIT", "7", "0"]);
    subscribers[waiting].flush().expect("it is taken");
    for publisher in &mut publishers {
        await_receivers(publisher, "news", 3);
        let numsub = publisher.call(&["PUBSUB", "NUMSUB", "news"]).expect("answered");
        assert_eq!(numsub.items()[1].int(), Some(2));
        assert_eq!(publisher.call(&["PUBSUB", "NUMPAT"]).expect("answered").int(), Some(1));
    }
    let long = "x".repeat(3 << 20);
    for publisher in &mut publishers {
        for number in 0..50 {
            let sent = publisher.call(&["PUBLISH", "news", &number.to_string()]).expect("answered");
            assert_eq!(sent.int(), Some(3));
        }
        publisher.call(&["PUBLISH", "news", &long]).expect("answered");
        for subscriber in &mut subscribers {
            for number in 0..50 {
                assert_eq!(next(subscriber), number.to_string());
            }
            assert!(next(subscriber) == long, "longer than nodes send each other at once");
        }
    }
    let dead = (leader + 2) % 3;
    cluster.kill9(dead);
    subscribers.remove(dead);
    publishers.remove(dead);
    for number in 0..1000 {
        publishers[0].call(&["PUBLISH", "news", &number.to_string()]).expect("answered at once");
    }
    for subscriber in &mut subscribers {
        for number in 0..1000 {
            assert_eq!(next(subscriber), number.to_string());
        }
    }
    publishers.iter_mut().for_each(|publisher| await_receivers(publisher, "news", 2));
    cluster.up(dead);
    let mut back = cluster.node(dead).connect();
    back.call(&["SUBSCRIBE", "news"]).expect("answered");
    publishers.iter_mut().for_each(|publisher| await_receivers(publisher, "news", 3));
    publishers[1].call(&["PUBLISH", "news", "again"]).expect("answered");
    assert_eq!(next(&mut back), "again");
}
