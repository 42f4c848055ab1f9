//! Redis Cluster clients on the direct port find every key at its shard's leader.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, call_ok, layout};
use cairn_tests::external_programs;
use cairn_tests::node::NodeOptions;
use cairn_tests::ports;
use cairn_tests::process::eventually;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs redis-py's client for Redis Cluster.
pub(crate) fn redis_cluster(port: u16, phase: &str) -> Child {
    let python = external_programs::python_with(Path::new(env!("CARGO_TARGET_TMPDIR")), "redis");
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/clients");
    let mut command = Command::new(python);
    command.arg("-B").arg(folder.join("redis_cluster.py")).args([&port.to_string(), phase]);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.spawn().expect("Python can be run")
}

#[track_caller]
pub(crate) fn assert_succeeds(client: Child) {
    let output = client.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.ends_with("ok\n"), "{text}");
}

/// Starts a three-node cluster with consecutive direct ports. Also returns the first port.
pub(crate) fn with_direct_ports(scratch: &Scratch) -> (Cluster, u16) {
    let mut cluster = Cluster::plan(scratch.path());
    let first = ports::claim(3);
    for at in 0..3 {
        cluster.set_for(at, "direct-port", &(first + at as u16).to_string());
    }
    (cluster.started(), first)
}

/// Waits until there are `count` data shards and their leaders are stable.
pub(crate) fn await_stable_leaders(cluster: &Cluster, count: usize) {
    let address = cluster.node(0).address();
    let (mut before, mut since) = (Vec::new(), Instant::now());
    let is_calm = || {
        let layout = layout(address);
        let shards = layout["shards"].as_array().expect("shards").iter();
        let leaders: Vec<String> = shards.map(|shard| shard["leader"].to_string()).collect();
        if leaders != before || layout["is_moving"] != false {
            (before, since) = (leaders, Instant::now());
        }
        before.len() == count + 1 && since.elapsed() > Duration::from_secs(2)
    };
    assert!(eventually(TIMEOUT, is_calm));
}

// Promise: reference/guarantees.md#multiple-shards
#[needs(python)]
#[test]
fn cluster_clients_count_correctly_through_resharding_and_failover() {
    let scratch = Scratch::new(Medium::Memory);
    let (mut cluster, port) = with_direct_ports(&scratch);
    let methods = redis_cluster(port, "methods");
    assert_succeeds(methods);
    let mut counting = redis_cluster(port, "count");
    let mut said = String::new();
    let lines = counting.stdout.as_mut().expect("it is piped");
    BufReader::new(lines).read_line(&mut said).expect("it says that it has begun");
    call_ok(cluster.node(0).address(), &["CAIRN.CLUSTER", "SHARDS", "6"]);
    await_stable_leaders(&cluster, 6);
    let leader = cluster.leader();
    cluster.kill9(leader);
    std::thread::sleep(Duration::from_secs(2));
    cluster.up(leader);
    await_stable_leaders(&cluster, 6);
    drop(counting.stdin.take());
    assert_succeeds(counting);
    assert_succeeds(redis_cluster(port + 1, "methods"));
}

#[test]
#[ignore = "slow"]
fn a_follower_redirects_to_the_leader() {
    let scratch = Scratch::new(Medium::Memory);
    let (cluster, port) = with_direct_ports(&scratch);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let open = |at: usize| {
        let address = ([127, 0, 0, 1], port + at as u16).into();
        Conn::open(address).expect("it listens")
    };
    let mut conn = open(follower);
    let mut ask = |command: &str| conn.say(command).text();
    // Wait until the node knows its peers' direct ports.
    let moved = format!("MOVED 12182 127.0.0.1:{}", port + leader as u16);
    assert!(eventually(TIMEOUT, || ask("GET foo") == moved), "{}", ask("GET foo"));
    let role = |at: usize| open(at).call(&["ROLE"]).expect("answered").items()[0].text();
    assert_eq!((role(leader), role(follower)), ("master".to_owned(), "slave".to_owned()));
    assert_eq!(ask("MULTI"), "OK");
    assert_eq!(ask("SET foo 1"), moved);
    assert!(ask("EXEC").starts_with("EXECABORT"));
    assert!(ask("FLUSHALL").starts_with("READONLY"));
    assert!(ask("MGET foo bar").starts_with("CROSSSLOT"));
    assert_eq!(open(leader).call(&["SET", "foo", "1"]).expect("answered").text(), "OK");
    // READONLY reads are not redirected.
    assert_eq!(ask("READONLY"), "OK");
    assert!(eventually(TIMEOUT, || ask("GET foo") == "1"));
    assert_eq!(ask("SET foo 2"), moved);
    assert_eq!(ask("READWRITE"), "OK");
    assert_eq!(ask("GET foo"), moved);
    // The main port answers CLUSTER SLOTS with the direct ports, but is otherwise not in cluster
    // mode.
    let mut plain = cluster.node(follower).connect();
    let slots = plain.call(&["CLUSTER", "SLOTS"]).expect("answered");
    assert_eq!(slots.items()[0].items()[2].items()[1].int(), Some(i64::from(port) + leader as i64));
    assert!(plain.call(&["CLUSTER", "NODES"]).expect("answered").is_error());
    assert_eq!(plain.call(&["GET", "foo"]).expect("answered").text(), "1");
}

#[needs(python)]
#[test]
fn a_standalone_node_is_a_cluster_with_a_stable_id() {
    let scratch = Scratch::new(Medium::Memory);
    let port = ports::claim(1);
    let options = NodeOptions::new(scratch.path()).set("direct-port", &port.to_string());
    let node = options.start();
    assert_succeeds(redis_cluster(port, "methods"));
    let id = || {
        let mut conn = Conn::open(([127, 0, 0, 1], port).into()).expect("it listens");
        conn.call(&["CLUSTER", "MYID"]).expect("answered").text()
    };
    let before = id();
    let _node = node.kill9().start();
    assert_eq!((before.len(), id()), (40, before));
}

/// Redis Cluster clients subscribe to keyspace events on every node, and must get each once. On the
/// main port, every node sends all events.
#[test]
fn only_the_leader_sends_keyspace_events_on_the_direct_port() {
    const EVENTS: u32 = 20;
    let scratch = Scratch::new(Medium::Memory);
    let (cluster, port) = with_direct_ports(&scratch);
    let nodes = 0..3u16;
    let mut listeners: Vec<[Conn; 2]> = nodes
        .map(|at| {
            let ordinary = cluster.node(at.into()).address();
            call_ok(ordinary, &["CONFIG", "SET", "notify-keyspace-events", "KA"]);
            [ordinary, ([127, 0, 0, 1], port + at).into()].map(|address| {
                let mut conn = Conn::open(address).expect("it listens");
                conn.call(&["PSUBSCRIBE", "__keyspace@0__:key:*"]).expect("answered");
                conn
            })
        })
        .collect();
    for number in 0..EVENTS {
        call_ok(cluster.node(0).address(), &["SET", &format!("key:{number}"), "v"]);
    }
    let mut told = Vec::new();
    for [ordinary, direct] in &mut listeners {
        for number in 0..EVENTS {
            let event = ordinary.receive().expect("every node tells it");
            assert_eq!(event.items()[2].text(), format!("__keyspace@0__:key:{number}"));
        }
        // By now any events have been sent to both connections.
        direct.queue(&["PING"]);
        direct.flush().expect("it is taken");
        let next = || direct.receive().expect("told or answered").items().len();
        told.push(std::iter::repeat_with(next).take_while(|parts| *parts == 4).count() as u32);
    }
    let mut wanted = [0; 3];
    wanted[cluster.leader()] = EVENTS;
    assert_eq!(told, wanted);
}
