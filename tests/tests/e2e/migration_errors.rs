//! The errors that clients get while keys migrate between shards.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout, open};
use cairn_tests::node::standalone_node;
use cairn_tests::process::{self, eventually};
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `client` in a loop on each connection while `meanwhile` runs, and returns its errors.
fn errors_during(
    conns: Vec<Conn>,
    client: impl Fn(&mut Conn, String) -> Option<String> + Sync,
    meanwhile: impl FnOnce() + Send,
) -> Vec<String> {
    let (is_done, client) = (&AtomicBool::new(false), &client);
    std::thread::scope(|scope| {
        let run = |(at, mut conn): (usize, Conn)| {
            scope.spawn(move || {
                let rounds = (0u64..).take_while(|_| !is_done.load(Ordering::Relaxed));
                let errors = rounds.filter_map(|round| client(&mut conn, format!("{at}:{round}")));
                errors.collect::<Vec<_>>()
            })
        };
        let clients: Vec<_> = conns.into_iter().enumerate().map(run).collect();
        let ended = scope.spawn(meanwhile).join();
        is_done.store(true, Ordering::Relaxed);
        assert!(ended.is_ok());
        clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect()
    })
}

#[test]
fn a_script_that_declares_no_keys_follows_its_database() {
    let (_scratch, node) = standalone_node();
    let in_database = |db: u32| {
        let mut conn = open(node.address(), TIMEOUT).expect("it listens");
        conn.call(&["SELECT", &db.to_string()]).expect("answered");
        conn
    };
    let script = |conn: &mut Conn, _| {
        let reply = conn.call(&["EVAL", "return redis.call('INCR', 'n')", "0"]).expect("answered");
        reply.is_error().then(|| reply.text())
    };
    let errors = errors_during([1, 5, 9, 15].map(in_database).into(), script, || {
        call_ok(node.address(), &["CAIRN.CLUSTER", "SHARDS", "4"]);
        await_sharded(node.address(), 4, TIMEOUT);
    });
    assert_eq!(errors.first(), None);
}

// Promise: reference/errors.md#availability-and-storage
#[test]
#[ignore = "slow"]
fn a_migration_that_stalls_shows_clients_no_internal_error() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "1");
    let leader = cluster.leader();
    let (asked, stalled) = (cluster.node(leader).address(), cluster.node((leader + 1) % 3).pid());
    call_ok(asked, &["DEBUG", "POPULATE", "20000"]);
    let conns = (0..12).map(|_| open(asked, TIMEOUT).expect("it listens")).collect();
    let value = "x".repeat(1 << 20);
    // Commands with their own routing: a staged write, and one that the node splits.
    let write = |conn: &mut Conn, name: String| {
        std::thread::sleep(Duration::from_millis(50));
        let reply = match name.starts_with(['0', '2', '4', '6']) {
            true => conn.call(&["SET", &name, &value, "PX", "100"]),
            false => conn.call(&["DEBUG", "POPULATE", "20", &name]),
        };
        Some(reply.expect("answered")).filter(|reply| reply.is_error()).map(|reply| reply.text())
    };
    let errors = errors_during(conns, write, || {
        call_ok(asked, &["CAIRN.CLUSTER", "SHARDS", "9"]);
        assert!(eventually(TIMEOUT, || {
            let status = layout(asked);
            let mut new = status["shards"].as_array().expect("shards").iter().skip(4);
            new.any(|shard| shard["keys"].as_u64() > Some(0))
        }));
        process::pause(stalled);
        // Longer than a node retries for migrating keys.
        std::thread::sleep(Duration::from_secs(11));
        process::signal(stalled, "CONT");
        await_sharded(asked, 9, TIMEOUT);
    });
    let is_known =
        |error: &&String| error.starts_with("TRYAGAIN") || error.starts_with("CLUSTERDOWN");
    assert_eq!(errors.iter().find(|error| !is_known(error)), None);
}
