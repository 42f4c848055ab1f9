//! The Unix socket, and memory-mapping of values through it.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::unix_client::Local;

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn the_socket_is_private_serves_resp_and_is_removed_on_shutdown() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path());
    let node = options.start().kill9().start();
    let path = scratch.path().join("cairn.sock");
    assert_eq!(path.metadata().expect("it is there").permissions().mode() & 0o777, 0o700);
    let info = Local::of(&node).call(&["CLIENT", "INFO"]).0;
    assert!(info.contains("cairn.sock:0 ") && info.contains(" flags=U "), "{info}");
    assert!(call_ok(node.address(), &["CLIENT", "INFO"]).text().contains(" flags=N "));
    let (other, taken) = (Scratch::new(Medium::Memory), path.to_str().expect("text"));
    assert!(NodeOptions::new(other.path()).set("unixsocket", taken).try_start().is_err());
    let refused = node.connect().call(&["CAIRN.MAP", "k"]).expect("answered").text();
    assert!(refused.contains("requires the Unix socket"), "{refused}");
    assert_eq!(Local::of(&node).call(&["CONFIG", "SET", "requirepass", "secret"]).0, "+OK");
    let mut stranger = Local(UnixStream::connect(&path).expect("it listens"));
    assert!(stranger.call(&["CAIRN.MAP", "k"]).0.starts_with("-NOAUTH"));
    let (options, _) = node.stop();
    assert!(!path.exists());
    assert_eq!(options.set("unixsocket", "no").start().info("unixsocket"), "");
}

// Promise: guides/zero-copy-arrays.md#cairnmap
#[test]
#[ignore = "slow"]
fn readers_share_a_file_until_the_value_changes() {
    let (_scratch, node) = standalone_node();
    let mut local = Local::of(&node);
    for len in [10, 100_000] {
        let first = "a".repeat(len);
        local.call(&["SET", "k", &first]);
        let (text, file) = local.map("k");
        assert_eq!((&text, file), (&first, Local::of(&node).map("k").1));
        local.call(&["CAIRN.SNAPSHOT", "CREATE", "s"]);
        // Each change must invalidate the mapped file, even if the value is modified in place or
        // reuses its old blocks.
        for turn in 0..200 {
            let word = format!("{turn:04}");
            local.call(&["SETRANGE", "k", "0", &word]);
            assert_eq!(local.map("k").0, format!("{word}{}", &first[4..]));
        }
        local.call(&["CAIRN.SNAPSHOT", "ROLLBACK", "s"]);
        assert_eq!(local.map("k").0, first);
        local.call(&["CAIRN.SNAPSHOT", "DROP", "s"]);
    }
    local.call(&["PEXPIREAT", "k", "1"]);
    assert_eq!(local.call(&["CAIRN.MAP", "k"]).0, "$-1");
    local.call(&["SADD", "k", "member"]);
    assert!(local.call(&["CAIRN.MAP", "k"]).0.starts_with("-WRONGTYPE"));
    assert!(eventually(TIMEOUT, || node.info("used_memory_mapped") == "0"));
}

/// Each node leads some shards, follows others, and has no replica of the rest.
// Promise: guides/zero-copy-arrays.md#cairnmap
#[test]
#[ignore = "slow"]
fn any_node_maps_what_was_just_written() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 4, 3, "2");
    let mut locals: Vec<Local> = (0..3).map(|at| Local::of(cluster.node(at))).collect();
    for turn in 0..60 {
        let (key, value) = (format!("k{}", turn % 12), turn.to_string().repeat(10_000));
        call_ok(cluster.node(turn % 3).address(), &["SET", &key, &value]);
        for local in &mut locals {
            assert!(local.map(&key).0 == value, "{key} in turn {turn}");
        }
    }
}
