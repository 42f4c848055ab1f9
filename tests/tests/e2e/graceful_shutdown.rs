//! Graceful shutdown.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use cairn_tests::external_programs;
use cairn_tests::node::{Node, NodeOptions, is_healthy, standalone_node};
use cairn_tests::process;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

// Promise: reference/guarantees.md#restart
#[test]
#[ignore = "slow"]
fn after_sigterm_a_start_replays_nothing_and_has_everything() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let mut conn = node.connect();
        for i in 0..5000 {
            conn.queue(&["SET", &format!("key:{i}"), &format!("value:{i}")]);
        }
        conn.flush().expect("the node takes a pipeline");
        (0..5000).for_each(|_| assert_eq!(conn.receive().expect("a reply").text(), "OK"));
        let (options, status) = node.stop();
        assert!(status.success(), "{status}");
        let node = options.start();
        assert!(node.ready_line().contains("5000 keys"), "{}", node.ready_line());
        assert_eq!(node.info("recovered_log_entries"), "0", "{}", node.ready_line());
        let value = node.connect().call(&["GET", "key:4999"]).expect("a reply");
        assert_eq!(value.text(), "value:4999");
    }
}

#[test]
fn sigint_stops_gracefully() {
    let (_scratch, node) = standalone_node();
    node.connect().call(&["SET", "a", "1"]).expect("a reply");
    process::signal(node.pid(), "INT");
    let mut node = node;
    let ended = process::eventually(Duration::from_secs(10), || !node.is_alive());
    assert!(ended, "SIGINT does not end the node");
    let (log, options) = (node.log(), node.kill9());
    let node = options.start();
    assert_eq!(node.info("recovered_log_entries"), "0", "{log}");
}

#[test]
#[ignore = "slow"]
fn sigterm_during_startup_stops_gracefully() {
    let (scratch, strace) = (Scratch::new(Medium::Memory), external_programs::program("strace"));
    // The node listens between its recovery and its first reply.
    let words =
        [&strace.display().to_string(), "-Dqq", "-etrace=listen", "-einject=listen:signal=TERM"];
    let options = NodeOptions::new(scratch.path()).within(&words);
    let status = options.try_start().map_or_else(|refusal| refusal.status, |node| node.wait().1);
    assert!(status.success(), "{status}");
}

#[test]
fn shutdown_stops_gracefully() {
    let (_scratch, mut node) = standalone_node();
    let mut conn = node.connect();
    conn.call(&["SET", "a", "1"]).expect("a reply");
    let end = conn.call(&["SHUTDOWN"]);
    assert!(end.is_err(), "SHUTDOWN is answered: {end:?}");
    let ended = process::eventually(Duration::from_secs(10), || !node.is_alive());
    assert!(ended, "SHUTDOWN does not end the node");
    let node = node.kill9().start();
    assert_eq!(node.info("recovered_log_entries"), "0");
    assert_eq!(node.connect().call(&["GET", "a"]).expect("a reply").text(), "1");
}

#[test]
fn check_walks_a_pool_and_health_asks_a_node() {
    let (scratch, node) = standalone_node();
    let mut conn = node.connect();
    for i in 0..3000 {
        conn.queue(&["SET", &format!("key:{i}"), "value"]);
    }
    conn.flush().expect("the node takes a pipeline");
    (0..3000).for_each(|_| drop(conn.receive().expect("a reply")));
    let address = node.address();
    assert!(is_healthy(address, &[]) && is_healthy(address, &["--ready"]));
    let held = tool::check_deep(scratch.path()).stderr;
    assert!(held.contains(&node.pid().to_string()), "check of a running node says: {held}");
    let options = node.kill9();
    assert!(!is_healthy(address, &[]));
    tool::check_deep(scratch.path()).assert_ok();
    options.start();
}

/// Measures a shutdown while clients have sent commands but neither read nor disconnect.
fn stop_with(prepare: &[&str], sent: &[&[&str]], then: impl FnOnce(&Node)) -> Duration {
    let (_scratch, node) = standalone_node();
    node.connect().call(prepare).expect("a reply");
    let clients: Vec<Conn> = (0..2)
        .map(|_| {
            let mut client = node.connect();
            sent.iter().for_each(|command| client.queue(command));
            client.flush().expect("the node takes them");
            client
        })
        .collect();
    std::thread::sleep(Duration::from_millis(200));
    then(&node);
    let start = Instant::now();
    assert!(node.stop().1.success());
    drop(clients);
    start.elapsed()
}

// Promise: reference/guarantees.md#restart
#[test]
#[ignore = "slow"]
fn clients_that_do_not_read_do_not_block_shutdown() {
    let long = "x".repeat(1 << 20);
    let publish = |node: &Node| {
        let mut publisher = node.connect();
        (0..25).for_each(|_| drop(publisher.call(&["PUBLISH", "news", &long])));
    };
    let set = ["SET", "key", &long];
    for (sent, took) in [
        ("SUBSCRIBE", stop_with(&["PING"], &[&["SUBSCRIBE", "news"]], publish)),
        ("GET", stop_with(&set, &[&["GET", "key"] as &[&str]; 30], |_| ())),
        ("MULTI", stop_with(&set, &[&["MULTI"], &["GET", "key"]], |_| ())),
    ] {
        println!("{sent}");
        process::assert_in_time(took, Duration::from_secs(3));
    }
}

// Promise: reference/guarantees.md#restart
#[test]
#[ignore = "slow"]
fn unbounded_commands_do_not_block_shutdown() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = silent.local_addr().expect("an address").port().to_string();
    let migrate = ["MIGRATE", "127.0.0.1", &port, "key", "0", "60000"];
    let endless = ["EVAL", "while true do end", "0"];
    for sent in [&migrate[..], &endless, &["WAIT", "1", "0"], &["DEBUG", "SLEEP", "60"]] {
        let took = stop_with(&["SET", "key", "value"], &[sent, sent], |_| ());
        println!("{sent:?}");
        process::assert_in_time(took, Duration::from_secs(4));
    }
}

// Promise: reference/guarantees.md#restart
#[test]
#[ignore = "slow"]
fn a_large_reply_is_completed_during_shutdown() {
    let scratch = Scratch::new(Medium::Memory);
    for (bytes, a_second) in [(30_000_000, 15_000_000), (5_000_000, 1_000_000)] {
        let node = NodeOptions::new(scratch.path()).start();
        node.connect().call(&["SET", "key", &"x".repeat(bytes)]).expect("a reply");
        let mut client = TcpStream::connect(node.address()).expect("the node accepts connections");
        client.write_all(b"GET key\r\n").expect("the node takes it");
        let reader = std::thread::spawn(move || {
            let (mut piece, mut taken) = (vec![0; a_second / 20], 0);
            while let Ok(some @ 1..) = client.read(&mut piece) {
                taken += some;
                std::thread::sleep(Duration::from_secs(1) * some as u32 / a_second as u32);
            }
            taken
        });
        std::thread::sleep(Duration::from_millis(200));
        assert!(node.stop().1.success());
        let reply = format!("${bytes}\r\n\r\n").len() + bytes;
        assert_eq!(reader.join().expect("it reads"), reply, "{a_second} bytes a second");
    }
}
