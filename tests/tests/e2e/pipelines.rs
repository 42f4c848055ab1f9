//! Long pipelines, sent in full before any reply is read, or during a shutdown.

use std::io::{Read, Write};
use std::time::Duration;

use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::process;
use cairn_tests::resp::{Conn, push_request};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(20);

/// redis-py, Jedis and others read only after sending everything, which can far exceed the socket
/// buffers.
#[test]
#[ignore = "slow"]
fn a_pipeline_may_be_sent_whole_before_its_replies_are_read() {
    const REQUESTS: usize = 60_000;
    let (_scratch, node) = standalone_node();
    let mut conn = Conn::open_within(node.address(), TIMEOUT).expect("the node listens");
    let (key, value) = ("k".repeat(1000), "v".repeat(1000));
    assert_eq!(conn.call(&["SET", &key, &value]).expect("a reply").text(), "OK");
    for request in 0..REQUESTS {
        match request % 100 {
            0 => conn.queue(&["INCR", "counted"]),
            _ => conn.queue(&["GET", &key]),
        }
    }
    conn.flush().expect("all of it is taken");
    for request in 0..REQUESTS {
        let reply = conn.receive().expect("a reply");
        match request % 100 {
            0 => assert_eq!(reply.int(), Some(request as i64 / 100 + 1)),
            _ => assert_eq!(reply.text(), value),
        }
    }
    assert_eq!(conn.call(&["PING"]).expect("a reply").text(), "PONG");
}

/// Eight megabytes of requests, which take a node half a second.
const SLOW_READS: usize = 160_000;

/// Returns a pipeline of reads and the reply to each. They take much longer to execute than to
/// send, so the node always has input pending.
fn slow_reads(node: &Node) -> (Vec<u8>, Vec<u8>) {
    let key = "a-key-of-twenty-bytes";
    let elements: Vec<String> = (0..=100).map(|element| element.to_string()).collect();
    let push: Vec<&str> = ["RPUSH", key].into_iter().chain(elements.iter().map(|e| &**e)).collect();
    assert_eq!(node.connect().call(&push).expect("a reply").int(), Some(101));
    let mut one = Vec::new();
    push_request(&mut one, &["LPOS", key, "100"]);
    (one.repeat(SLOW_READS), b":100\r\n".to_vec())
}

/// If the client is briefly descheduled, the stopping node correctly finds no more input, so the
/// test allows several attempts.
#[test]
#[ignore = "slow"]
fn received_requests_are_answered_before_shutdown() {
    let is_answered = || {
        let scratch = Scratch::new(Medium::Memory);
        let node = NodeOptions::new(scratch.path()).set("io-threads", "1").start();
        let (requests, reply) = slow_reads(&node);
        let conn = node.connect();
        std::thread::scope(|scope| {
            let sent = scope.spawn(|| conn.stream().write_all(&requests));
            let mut first = vec![0; reply.len()];
            conn.stream().read_exact(&mut first).expect("the first reply");
            process::terminate(node.pid());
            let mut replies = vec![0; (SLOW_READS - 1) * reply.len()];
            let received = conn.stream().read_exact(&mut replies);
            sent.join().expect("no panic").is_ok() && received.is_ok()
        })
    };
    assert!((0..10).any(|_| is_answered()));
}
