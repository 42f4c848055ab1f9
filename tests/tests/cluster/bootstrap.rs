//! Cluster bootstrap, and restarts with options that differ from the initial ones.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, SECRET, call_ok};
use cairn_tests::node::{NodeOptions, binary};
use cairn_tests::ports::{self, PEER_PORT_OFFSET};
use cairn_tests::process;
use cairn_tests::resp::Reply;
use cairn_tests::scratch::{Medium, Scratch};

use crate::fill;
use crate::identity::await_voters;

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_node_waiting_for_peers_logs_it_and_stops_gracefully() {
    let scratch = Scratch::new(Medium::Memory);
    // The join addresses are unreachable, and the node serves no clients before bootstrap.
    let mut node = Command::new(binary())
        .args(["--memory", "64mb", "--expect", "3"])
        .args(["--cluster-secret", SECRET, "--join", "127.0.0.1:1,127.0.0.1:2", "--dir"])
        .arg(scratch.path())
        .args(["--port", &ports::claim(1).to_string()])
        // Clear the environment, or the node's log would start with warnings that the tests'
        // variables are unknown options.
        .env_clear()
        .env("CAIRN_HTTP_PORT", "no")
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut lines = BufReader::new(node.stderr.take().expect("its log")).lines();
    // Warnings about the machine come first, such as small UDP buffers for a user other than root.
    let first = lines.by_ref().map_while(Result::ok).find(|line| line.contains(" INFO "));
    let first = first.expect("a line");
    assert!(first.contains("1 of 3 nodes have met at 127.0.0.1:1"), "{first}");
    process::terminate(node.id());
    let status = process::wait(&mut node, TIMEOUT).expect("it ends");
    assert!(status.success(), "{status}");
    // After an abandoned bootstrap, the directory works as a standalone node.
    let lone = NodeOptions::new(scratch.path()).start();
    assert_eq!(call_ok(lone.address(), &["SET", "key", "value"]).text(), "OK");
    assert!(!scratch.path().join("node.json").exists());
}

/// A node must bind its client port before it contacts peers. Otherwise a cluster could bootstrap
/// with a member that can never serve clients.
#[test]
fn a_port_in_use_is_reported_before_discovery() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let port = ports::claim(1);
    let _taken = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
    let refusal = plan.options(0).set("port", &port.to_string()).try_start();
    let refusal = refusal.expect_err("it cannot serve").text;
    assert!(refusal.contains(&format!("cannot listen on 127.0.0.1:{port}")), "{refusal}");
    assert!(!refusal.contains("have met"), "{refusal}");
}

#[test]
fn a_cluster_asked_for_without_addresses_is_refused() {
    let scratch = Scratch::new(Medium::Memory);
    let refusal = NodeOptions::new(scratch.path()).set("expect", "3").try_start();
    let refusal = refusal.expect_err("it would be alone").text;
    assert!(refusal.contains("--join"), "{refusal}");
    // `--expect 1` is refused on an empty directory. Otherwise a founding node that lost its disk
    // would start a second cluster.
    let refusal = NodeOptions::new(scratch.path()).set("expect", "1").try_start();
    let refusal = refusal.expect_err("there is nothing to begin with").text;
    assert!(refusal.contains("holds nothing"), "{refusal}");
}

#[test]
#[ignore = "slow"]
fn the_replicated_memory_limit_overrides_a_members_option() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let agreed = (256u64 << 20).to_string();
    let is_agreed = || cluster.node(1).info("maxmemory") == agreed;
    assert!(process::eventually(TIMEOUT, is_agreed), "{}", cluster.node(1).log());
    cluster.kill9(0);
    cluster.set_for(0, "memory", "300mb");
    cluster.up(0);
    let said = || cluster.node(0).log().contains("CONFIG SET maxmemory");
    assert!(process::eventually(TIMEOUT, said), "{}", cluster.node(0).log());
    assert_eq!(cluster.node(0).info("maxmemory"), agreed);
    assert!(!cluster.node(1).log().contains("CONFIG SET maxmemory"));
}

/// Returns the members' ports according to node `at`, in order.
fn known_ports(cluster: &Cluster, at: usize) -> Vec<u16> {
    let status = call_ok(cluster.node(at).address(), &["CAIRN.RAFT", "STATUS"]);
    let pairs =
        |map: &[Reply]| map.chunks(2).map(|p| (p[0].text(), p[1].clone())).collect::<Vec<_>>();
    let value = |map: &[Reply], name: &str| {
        pairs(map).into_iter().find(|(key, _)| key == name).expect("the field").1
    };
    let members = value(status.items(), "members");
    let port = |member: &Reply| {
        let address = value(member.items(), "address").text();
        address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a port")
    };
    let mut ports: Vec<u16> = members.items().iter().map(port).collect();
    ports.sort_unstable();
    ports
}

/// Returns the nodes' actual peer ports, sorted.
fn peer_ports(cluster: &Cluster) -> Vec<u16> {
    let mut ports: Vec<u16> =
        cluster.addresses().iter().map(|at| at.port() + PEER_PORT_OFFSET).collect();
    ports.sort_unstable();
    ports
}

fn assert_known(cluster: &Cluster) {
    for at in 0..3 {
        let is_known = || known_ports(cluster, at) == peer_ports(cluster);
        assert!(process::eventually(TIMEOUT, is_known), "{}", cluster.node(at).log());
    }
}

/// Restarted containers keep their disks but get new addresses.
// Promise: reference/failure-modes.md#bootstrap-and-addresses
#[test]
#[ignore = "slow"]
fn members_can_restart_at_new_addresses() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    call_ok(cluster.node(0).address(), &["SET", "key", "value"]);
    assert_known(&cluster);
    (0..3).for_each(|at| cluster.kill9(at));
    // Reuse the directories with new ports.
    let mut cluster = Cluster::plan(scratch.path()).started();
    for address in cluster.addresses() {
        assert_eq!(call_ok(address, &["GET", "key"]).text(), "value");
    }
    assert_known(&cluster);

    // Move one follower to an address that is in no node's --join.
    let at = (cluster.leader() + 1) % 3;
    cluster.kill9(at);
    let port = ports::claim(1);
    cluster.set_for(at, "port", &port.to_string());
    cluster.set_for(at, "peer-port", &(port + PEER_PORT_OFFSET).to_string());
    cluster.up(at);
    assert_known(&cluster);
    let hears = || cluster.node(at).info("master_link_status") == "up";
    assert!(process::eventually(TIMEOUT, hears), "{}", cluster.node(at).log());
    call_ok(cluster.node(at).address(), &["SET", "key", "later"]);
    cluster.assert_equal();
}

/// A standalone node grows to three nodes and keeps all its data.
// Promise: reference/failure-modes.md#bootstrap-and-addresses
#[test]
#[ignore = "slow"]
fn a_standalone_node_grows_into_a_cluster() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let lone = plan.options(0).without("join").without("expect");
    let node = lone.start();
    fill(node.address(), 5000, 1);
    call_ok(node.address(), &["CAIRN.SNAPSHOT", "CREATE", "before"]);
    call_ok(node.address(), &["SET", "session", "alive", "EX", "1000"]);
    node.kill9();
    let refusal = plan.options(0).try_start().expect_err("its data would be lost").text;
    assert!(refusal.contains("--expect 1"), "{refusal}");

    let first = lone.clone().set("expect", "1").start();
    // The first member serves clients before any peer has joined.
    std::thread::sleep(Duration::from_secs(1));
    let mut conn = first.connect();
    assert_eq!(conn.call(&["SET", "later", "x"]).expect("answered").text(), "OK");
    assert_eq!(conn.call(&["DEL", "later"]).expect("answered").int(), Some(1));
    assert_eq!(conn.call(&["DBSIZE"]).expect("answered").int(), Some(5001));
    assert_ne!(first.info("raft_lease_ms"), "0", "{}", first.log());
    first.kill9();
    // From now on its directory records its membership.
    let later = [1, 2].map(|at| plan.options(at).without("expect"));
    let cluster = Cluster::of([lone].into_iter().chain(later).collect()).started();
    await_voters(&cluster, 0, 3);
    let mut cluster = cluster;
    cluster.kill9(0);
    let call = |at: usize, words: &[&str]| call_ok(cluster.node(at).address(), words);
    assert_eq!(call(1, &["GET", "session"]).text(), "alive");
    call(1, &["CAIRN.SNAPSHOT", "ROLLBACK", "before"]);
    assert_eq!(call(2, &["DBSIZE"]).int(), Some(5000));
    cluster.up(0);
    cluster.assert_equal();
}

/// After two disks are lost, the last member can be made standalone and found a new cluster.
// Promise: reference/failure-modes.md#loss-of-quorum
#[test]
#[ignore = "slow"]
fn the_last_member_can_become_standalone() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    fill(cluster.addresses()[0], 2000, 1);
    let leader = cluster.leader();
    (0..3).for_each(|at| cluster.kill9(at));
    [(leader + 1) % 3, (leader + 2) % 3].iter().for_each(|at| cluster.wipe(*at));
    let lone = cluster.options(leader).without("join").without("expect");
    std::fs::remove_file(lone.dir().join("node.json")).expect("it was a member");
    for _ in 0..2 {
        let node = lone.start();
        assert_eq!(call_ok(node.address(), &["DBSIZE"]).int(), Some(2000));
        call_ok(node.address(), &["SET", "fill-new", "x"]);
        call_ok(node.address(), &["DEL", "fill-new"]);
        node.kill9();
    }
    let first = lone.set("expect", "1");
    let later = [1, 2].map(|next| cluster.options((leader + next) % 3).without("expect"));
    let cluster = Cluster::of([first].into_iter().chain(later).collect()).started();
    await_voters(&cluster, 0, 3);
    assert_eq!(call_ok(cluster.node(2).address(), &["DBSIZE"]).int(), Some(2000));
    cluster.assert_equal();
}

#[test]
fn a_new_cluster_takes_the_newest_commands_from_its_first_clients() {
    for _ in 0..cairn_protocol::seeds::by_tier(1, 10) {
        let scratch = Scratch::new(Medium::Memory);
        let plan = Cluster::plan(scratch.path()).unauthenticated();
        let start_and_call = |at: usize| {
            let node = plan.options(at).start();
            call_ok(node.address(), &["CAIRN.ONCE"]);
            call_ok(node.address(), &["CAIRN.TENANT", "CREATE", &format!("tenant-{at}")]);
            node
        };
        std::thread::scope(|scope| {
            let threads = [0, 1, 2].map(|at| scope.spawn(move || start_and_call(at)));
            threads.map(|thread| thread.join().expect("no command is refused"))
        });
    }
}
