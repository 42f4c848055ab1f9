//! The safety checks that operators and tools run before they stop, replace or remove a node.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout, open};
use cairn_tests::http;
use cairn_tests::node::{is_healthy, standalone_node};
use cairn_tests::process::{self, eventually};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;
use serde_json::Value;

use crate::shards::call_text;

const TIMEOUT: Duration = Duration::from_secs(60);

fn sharded(scratch: &Scratch, nodes: u16, shards: usize, replicas: &str) -> Cluster {
    let mut cluster = Cluster::plan_of(scratch.path(), nodes);
    cluster.set("http-port", "0");
    cluster.set("replicas", replicas);
    cluster.set("shards", &shards.to_string());
    let cluster = cluster.started();
    await_sharded(cluster.node(0).address(), shards, TIMEOUT);
    call_ok(cluster.node(0).address(), &["DEBUG", "POPULATE", "200"]);
    cluster.await_ready();
    cluster
}

/// Runs a subcommand against a node. Returns whether it succeeded, and its output.
fn cairn(name: &str, address: SocketAddr, words: &[&str]) -> (bool, String) {
    let ran = tool::run(&[&[name, "--port", &address.port().to_string()], words].concat());
    (ran.is_ok(), ran.said())
}

fn probe(cluster: &Cluster, at: usize, path: &str) -> u16 {
    http::get(cluster.node(at).console(), path, &[]).expect("answered").status
}

fn data_shards(layout: &Value) -> &[Value] {
    &layout["shards"].as_array().expect("shards")[1..]
}

fn ids(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().flatten().map(|node| node.info("raft_node")).collect()
}

fn remove(cluster: &Cluster, at: usize, words: &str) -> String {
    let mut conn = open(cluster.node(at).address(), TIMEOUT).expect("it listens");
    call_text(&mut conn, &format!("CAIRN.RAFT REMOVE {words}"))
}

// Promise: operations/high-availability.md#replace-a-node
#[test]
#[ignore = "slow"]
fn disks_can_be_replaced_in_turn_as_soon_as_the_node_is_ready() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = sharded(&scratch, 3, 4, "3");
    for at in 0..3 {
        cluster.kill9(at);
        cluster.wipe(at);
        cluster.up(at);
        let address = cluster.node(at).address();
        assert!(eventually(TIMEOUT, || match at {
            1 => probe(&cluster, at, "/ready") == 200,
            _ => is_healthy(address, &["--ready"]),
        }));
        let (layout, own) = (layout(address), cluster.node(at).info("raft_node"));
        let votes = |shard: &Value| {
            shard["voters"].as_array().is_some_and(|all| all.contains(&own.as_str().into()))
        };
        assert!(data_shards(&layout).iter().all(votes), "node {own} is ready: {layout:#}");
    }
    assert_eq!(call_ok(cluster.node(0).address(), &["DBSIZE"]).int(), Some(200));
}

// Promise: operations/high-availability.md#health-checks
#[test]
#[ignore = "slow"]
fn a_node_is_safe_to_stop_only_while_every_shard_keeps_a_majority_without_it() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = sharded(&scratch, 3, 4, "3");
    let first = cluster.node(0).address();
    let is_safe = || is_healthy(first, &["--safe-to-stop"]);
    assert!(eventually(TIMEOUT, || is_safe() && probe(&cluster, 0, "/safe-to-stop") == 200));

    // The very next probe reflects the failure.
    cluster.kill9(1);
    assert!(!is_safe());
    assert_eq!(probe(&cluster, 0, "/safe-to-stop"), 503);
    cluster.await_ready();
    let says_why = || cairn("health", first, &["--safe-to-stop"]).1.contains("has 1 of 3 replicas");
    assert!(eventually(TIMEOUT, says_why));

    cluster.wipe(1);
    cluster.up(1);
    assert!(eventually(TIMEOUT, is_safe));
    cluster.kill9(2);
    assert_eq!(call_ok(first, &["DBSIZE"]).int(), Some(200));

    let (_scratch, alone) = standalone_node();
    let (is_safe, why) = cairn("health", alone.address(), &["--safe-to-stop"]);
    assert!(!is_safe && why.contains("the only replica"), "{why}");
}

// Promise: operations/high-availability.md#health-checks
#[test]
#[ignore = "slow"]
fn an_unavailable_shard_leaves_the_nodes_ready_and_has_no_figures_in_the_status() {
    let scratch = Scratch::new(Medium::Memory);
    // The dead node's shards are left with one of their two replicas.
    let mut cluster = sharded(&scratch, 3, 3, "2");
    let dead = (cluster.leader() + 1) % 3;
    let (one, other) = ((dead + 1) % 3, (dead + 2) % 3);
    let mut writers: Vec<_> =
        (0..12).map(|at| cluster.node([one, other][at % 2]).connect()).collect();
    cluster.kill9(dead);
    for (at, writer) in writers.iter_mut().enumerate() {
        writer.send_raw(format!("SET key{at} 1\r\n").as_bytes()).expect("sent");
    }
    // Keep probing until the writes to the unavailable shards have waited longer than the threshold
    // at which a node reports stalled writes.
    let (start, mut probes, mut failures) = (Instant::now(), 0, Vec::new());
    while start.elapsed() < Duration::from_secs(15) {
        for at in [one, other] {
            let address = cluster.node(at).address();
            assert!(is_healthy(address, &[]));
            let (is_ready, why) = cairn("health", address, &["--ready"]);
            if !is_ready || probe(&cluster, at, "/ready") != 200 {
                failures.push((start.elapsed(), why));
            }
            probes += 1;
        }
        std::thread::sleep(Duration::from_millis(300));
    }
    // On a busy machine a follower may be behind for a moment.
    assert!(failures.len() * 10 <= probes, "of {probes} probes: {failures:?}");
    assert!(!is_healthy(cluster.node(one).address(), &["--safe-to-stop"]));

    cluster.stop(one);
    cluster.up(one);
    cluster.await_ready();
    let address = cluster.node(one).address();
    let status = layout(address);
    let unled: Vec<_> = data_shards(&status).iter().filter(|it| it["leader"].is_null()).collect();
    assert!(!unled.is_empty() && unled.iter().all(|shard| shard["keys"].is_null()), "{status:#}");
    let (_, text) = cairn("cluster", address, &["status"]);
    let mut rows = text.lines().filter(|line| line.contains("nobody,")).peekable();
    assert!(
        rows.peek().is_some() && rows.all(|row| row.split_whitespace().nth(1) == Some("?")),
        "{text}"
    );
}

// Promise: operations/high-availability.md#health-checks
#[test]
#[ignore = "slow"]
fn nodes_stay_ready_while_all_of_them_are_given_replicas() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = sharded(&scratch, 3, 3, "1");
    let first = cluster.node(0).address();
    call_ok(first, &["CAIRN.CLUSTER", "REPLICAS", "3"]);
    assert!(eventually(TIMEOUT, || {
        assert!((0..3).any(|at| probe(&cluster, at, "/ready") == 200));
        probe(&cluster, 0, "/safe-to-stop") == 200
    }));
    let status = layout(first);
    assert!(data_shards(&status).iter().all(|shard| shard["voters"][2].is_string()), "{status:#}");
}

// Promise: operations/scaling.md#add-or-remove-a-member
#[test]
#[ignore = "slow"]
fn removing_the_only_replica_of_a_shard_needs_drain_or_force() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = sharded(&scratch, 4, 4, "1");
    let (ids, first) = (ids(&cluster), cluster.node(0).address());
    for (at, force) in [(0, ""), (3, ""), (1, " FORCE")] {
        let refusal = remove(&cluster, at, &format!("{}{force}", ids[3]));
        assert!(refusal.contains("only replica") && refusal.contains("DRAIN"), "{refusal}");
    }
    assert_eq!(remove(&cluster, 0, &format!("{} NOW", ids[3])), "ERR syntax error");
    assert!(cairn("cluster", first, &["drain", &ids[3]]).0);
    call_ok(first, &["CAIRN.RAFT", "REMOVE", &ids[3]]);
    cluster.kill9(3);
    assert_eq!(call_ok(first, &["DBSIZE"]).int(), Some(200));

    // A node that is down needs FORCE, since it may only be restarting.
    cluster.kill9(2);
    assert!(eventually(TIMEOUT, || {
        let refusal = remove(&cluster, 0, &ids[2]);
        assert_ne!(refusal, "OK");
        refusal.contains("FORCE")
    }));
    call_ok(first, &["CAIRN.RAFT", "REMOVE", &ids[2], "FORCE"]);
}

// Promise: operations/scaling.md#add-or-remove-a-member
#[test]
#[ignore = "slow"]
fn two_removals_do_not_take_the_majority_of_a_shard() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = sharded(&scratch, 5, 2, "3");
    let (ids, status) = (ids(&cluster), layout(cluster.node(0).address()));
    let holders = data_shards(&status)[0]["voters"].as_array().expect("voters");
    let at = |holder: usize| ids.iter().position(|id| holders[holder] == **id).expect("a member");
    let (dead, live, asked) = (at(0), at(1), at(2));
    cluster.kill9(dead);
    assert!(eventually(TIMEOUT, || {
        let refusal = remove(&cluster, asked, &ids[live]);
        assert_ne!(refusal, "OK");
        refusal.contains("which is not a majority")
    }));
    // The dead node can be removed at once, and the live one after its shards are re-replicated.
    call_ok(cluster.node(asked).address(), &["CAIRN.RAFT", "REMOVE", &ids[dead]]);
    assert!(eventually(TIMEOUT, || remove(&cluster, asked, &ids[live]) == "OK"));
    cluster.kill9(live);
    assert_eq!(call_ok(cluster.node(asked).address(), &["DBSIZE"]).int(), Some(200));
}

// Promise: operations/scaling.md#shard-the-data
#[test]
#[ignore = "slow"]
fn the_status_counts_slots_where_they_are_while_they_move() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let first = cluster.node(0).address();
    call_ok(first, &["DEBUG", "POPULATE", "2000"]);
    call_ok(first, &["CAIRN.CLUSTER", "SHARDS", "4"]);
    let held = |shard: &Value| shard["slots_held"].as_u64();
    assert!(eventually(TIMEOUT, || {
        let status = layout(first);
        let shards = data_shards(&status);
        let has_moved = shards.iter().all(|shard| held(shard) == Some(4096));
        assert!(has_moved || status["is_moving"] == true || shards.is_empty(), "{status:#}");
        // Every range of 1024 slots has keys.
        assert!(shards.iter().all(|it| it["keys"] != 0 || held(it) == Some(0)), "{status:#}");
        has_moved
    }));
}

/// Spawns the Helm chart's pre-upgrade hook. `tools` holds a redis-cli wrapper that maps pod names
/// to local ports.
fn pre_upgrade_hook(tools: &Path, force: &str) -> Child {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../docker/kubernetes/chart/files/resize.sh");
    let path = format!("{}:{}", tools.display(), std::env::var("PATH").expect("a PATH"));
    let mut hook = Command::new("sh");
    hook.args([script, "pre"]).env("PATH", path).stdout(Stdio::piped());
    hook.envs([("NAME", "cairn"), ("NODES", "3"), ("REPLICAS_PER_SHARD", "3"), ("FORCE", force)]);
    hook.spawn().expect("a shell")
}

#[needs(redis_tools)]
#[test]
#[ignore = "slow"]
fn the_charts_rollout_waits_for_a_pod_that_is_down() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    (0..3)
        .for_each(|at| cluster.set_for(at, "client-advertise", &format!("cairn-{at}.cairn-peers")));
    let mut cluster = cluster.started();
    cluster.await_ready();
    // The scratch directory may be mounted noexec. The hook's arguments are `-e -h
    // cairn-N.cairn-peers COMMAND...`.
    let tools = Path::new(env!("CARGO_TARGET_TMPDIR")).join("rollout-hook");
    std::fs::create_dir_all(&tools).expect("made");
    let script = format!(
        "#!/bin/sh\nport=$(({} + $(echo \"$3\" | tr -dc 0-9)))\nshift 3\nPATH=${{PATH#*:}} exec redis-cli -e -p $port \"$@\"\n",
        cluster.node(0).address().port()
    );
    for (name, text) in [("redis-cli", script.as_str()), ("getent", "#!/bin/sh\nexit 2\n")] {
        std::fs::write(tools.join(name), text).expect("written");
        std::fs::set_permissions(tools.join(name), PermissionsExt::from_mode(0o755)).expect("set");
    }
    let passes =
        |mut hook: Child| process::wait(&mut hook, TIMEOUT).is_some_and(|end| end.success());
    assert!(passes(pre_upgrade_hook(&tools, "false")));

    cluster.stop(0);
    cluster.await_ready();
    let mut hook = pre_upgrade_hook(&tools, "false");
    let (mut output, mut line) =
        (BufReader::new(hook.stdout.take().expect("piped")), String::new());
    output.read_line(&mut line).expect("read");
    let forced = passes(pre_upgrade_hook(&tools, "true"));
    let was_waiting = hook.try_wait().expect("a child").is_none();
    cluster.up(0);
    assert!(passes(hook) && forced);
    assert!(was_waiting && line.starts_with("Waiting for cairn-0:"), "{line}");

    // The rollout starts with the last pod and may fix it, so that pod may be down.
    cluster.stop(2);
    cluster.await_ready();
    assert!(passes(pre_upgrade_hook(&tools, "false")));
}
