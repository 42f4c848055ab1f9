//! A wall clock that was ahead and is corrected.

use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::wall_clock;

/// Asserts that a relative and an absolute TTL behave correctly.
fn assert_expires_on_time(conn: &mut Conn) {
    let mut call = |words: &[&str]| conn.call(words).expect("a reply");
    let now: i64 = call(&["TIME"]).items()[0].text().parse().expect("seconds");
    assert_eq!(call(&["SET", "short", "v", "EX", "1"]).text(), "OK");
    assert_eq!(call(&["SET", "until", "v", "EXAT", &(now + 100).to_string()]).text(), "OK");
    std::thread::sleep(Duration::from_millis(1100));
    assert_eq!(call(&["EXISTS", "short"]).int(), Some(0), "it stays");
    let left = call(&["TTL", "until"]).int().expect("a number");
    assert!((90..=100).contains(&left), "{left} s are left of 100");
}

// Promise: reference/guarantees.md#expiry-and-clocks
#[needs(faketime)]
#[test]
fn keys_expire_on_time_after_the_clock_was_ahead() {
    wall_clock::available().expect("libfaketime");
    let scratch = Scratch::new(Medium::Memory);
    let options = wall_clock::faked(NodeOptions::new(&scratch.path().join("node")));
    wall_clock::set(options.dir(), "+3600");
    let ahead = |node: &Node| {
        let set = node.connect().call(&["SET", "k", "v", "EX", "1800"]).expect("a reply");
        assert_eq!(set.text(), "OK");
    };
    let node = options.start();
    ahead(&node);
    wall_clock::set(options.dir(), "+0");
    assert_expires_on_time(&mut node.connect());
    // Repeat across a restart: the pool persists the time, even a wrong one.
    wall_clock::set(options.dir(), "+3600");
    ahead(&node);
    node.kill9();
    wall_clock::set(options.dir(), "+0");
    assert_expires_on_time(&mut options.start().connect());
}
