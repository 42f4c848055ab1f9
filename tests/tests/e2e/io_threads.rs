//! Active connections move between I/O threads and keep their state.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, push_request};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the I/O thread that serves a client.
fn thread_of(node: &Node, id: i64) -> usize {
    let list = node.connect().call(&["CLIENT", "LIST", "ID", &id.to_string()]);
    let line = list.expect("a reply").text();
    let thread = line.split_ascii_whitespace().find_map(|field| field.strip_prefix("io-thread="));
    thread.expect("a thread").parse().expect("a number")
}

/// Sets the number of I/O threads.
fn serve_with(node: &Node, count: &str) {
    let set = node.connect().call(&["CONFIG", "SET", "io-threads", count]).expect("a reply");
    assert_eq!(set.text(), "OK");
}

fn id(conn: &mut Conn) -> i64 {
    conn.call(&["CLIENT", "ID"]).expect("a reply").int().expect("a number")
}

/// A client keeps its database, name, queued commands, watched keys and any partial request.
#[test]
fn clients_keep_their_state_when_their_threads_change() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("io-threads", "1").start();
    let call = |conn: &mut Conn, words: &[&str]| conn.call(words).expect("a reply").text();
    let mut clients: Vec<(i64, Conn)> = (0..12)
        .map(|_| {
            let mut conn = Conn::open_within(node.address(), TIMEOUT).expect("the node listens");
            (id(&mut conn), conn)
        })
        .collect();
    for (number, (_, conn)) in clients.iter_mut().enumerate() {
        assert_eq!(call(conn, &["SELECT", "3"]), "OK");
        assert_eq!(call(conn, &["CLIENT", "SETNAME", &format!("client-{number}")]), "OK");
        assert_eq!(call(conn, &["WATCH", &format!("watched-{}", number % 2)]), "OK");
        assert_eq!(call(conn, &["MULTI"]), "OK");
    }
    for count in [3, 1, 4, 2] {
        serve_with(&node, &count.to_string());
        let are_spread = || {
            let mut threads = BTreeSet::new();
            for (id, conn) in &mut clients {
                let mut request = Vec::new();
                push_request(&mut request, &["RPUSH", "pushed", "element"]);
                let (head, tail) = request.split_at(17);
                // Send the rest after the thread has read the head, and possibly moved the
                // connection.
                conn.send_raw(head).expect("it is taken");
                std::thread::sleep(Duration::from_millis(2));
                conn.send_raw(tail).expect("it is taken");
                assert_eq!(conn.receive().expect("a reply").text(), "QUEUED");
                threads.insert(thread_of(&node, *id));
            }
            threads.into_iter().eq(0..count)
        };
        assert!(eventually(TIMEOUT, are_spread), "they do not spread over {count} threads");
    }
    let mut other = node.connect();
    assert_eq!(call(&mut other, &["SELECT", "3"]), "OK");
    assert_eq!(call(&mut other, &["SET", "watched-0", "changed"]), "OK");
    let mut pushed = 0;
    for (number, (id, conn)) in clients.iter_mut().enumerate() {
        let reply = conn.call(&["EXEC"]).expect("a reply");
        assert_eq!(reply.is_null(), number % 2 == 0, "client {number}");
        pushed += reply.items().len();
        assert_eq!(call(conn, &["CLIENT", "GETNAME"]), format!("client-{number}"));
        assert_eq!(conn.call(&["CLIENT", "ID"]).expect("a reply").int(), Some(*id));
    }
    assert_eq!(other.call(&["LLEN", "pushed"]).expect("a reply").int(), Some(pushed as i64));
}

/// Subscribers get all messages while they move between threads.
#[test]
#[ignore = "slow"]
fn subscribers_that_move_miss_nothing() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("io-threads", "1").start();
    let mut subscriber = Conn::open_with(node.address(), 3).expect("the node listens");
    subscriber.call(&["SUBSCRIBE", "news"]).expect("a reply");
    let (mut publisher, mut told) = (node.connect(), 0);
    for round in 0..40 {
        serve_with(&node, if round % 2 == 0 { "4" } else { "1" });
        for _ in 0..20 {
            std::thread::sleep(Duration::from_millis(3));
            let reply = publisher.call(&["PUBLISH", "news", &told.to_string()]).expect("a reply");
            assert_eq!(reply.int(), Some(1));
            subscriber.queue(&["PING"]);
            subscriber.flush().expect("it is taken");
            // The message was published before the request was sent.
            let message = subscriber.receive().expect("a message");
            assert_eq!(message.items()[2].text(), told.to_string());
            assert_eq!(subscriber.receive().expect("a reply").text(), "PONG");
            told += 1;
        }
    }
}
