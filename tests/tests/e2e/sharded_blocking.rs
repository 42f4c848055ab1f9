//! Blocking commands through nodes that lead the key's shard, follow it, or have no replica of it.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, blocked, call_ok, layout, open};
use cairn_tests::process::{cpu_seconds, eventually};
use cairn_tests::queue_workload::Queues;
use cairn_tests::resp::Conn;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
const SHARDS: usize = 4;

/// Clients block on keys of shards that their node has no replica of.
#[test]
#[ignore = "slow"]
fn blocked_clients_are_served_in_order_across_nodes() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), SHARDS, 3, "1");
    let addresses = cluster.addresses();
    for key in 0..8 {
        // With one replica per shard, two of the three nodes have none.
        let queue = format!("queue:{key}");
        let mut waiting: Vec<Conn> =
            (0..6).map(|at| blocked(TIMEOUT, addresses[at % 3], &["BLPOP", &queue, "0"])).collect();
        for (at, conn) in waiting.iter_mut().enumerate() {
            let job = at.to_string();
            call_ok(addresses[(at + 1) % 3], &["RPUSH", &queue, &job]);
            assert_eq!(conn.receive().expect("answered").items()[1].text(), job, "{queue}");
        }
        let stream = format!("stream:{key}");
        call_ok(addresses[0], &["XADD", &stream, "*", "f", "old"]);
        let read = ["XREAD", "BLOCK", "0", "STREAMS", &stream, "$"];
        let mut reading: Vec<Conn> =
            addresses.iter().map(|at| blocked(TIMEOUT, *at, &read)).collect();
        call_ok(addresses[key % 3], &["XADD", &stream, "*", "f", "new"]);
        for conn in &mut reading {
            let reply = conn.receive().expect("answered");
            let entries = reply.items()[0].items()[1].items();
            assert_eq!(entries.len(), 1, "{reply:?}");
            assert_eq!(entries[0].items()[1].items()[1].text(), "new");
        }
        // A blocked client stays blocked when the key gets another type, but a new BLPOP fails.
        let mut waits = blocked(TIMEOUT, addresses[key % 3], &["BLPOP", &queue, "0"]);
        call_ok(addresses[0], &["SET", &queue, "text"]);
        let mut refused = open(addresses[key % 3], TIMEOUT).expect("it listens");
        assert!(
            refused
                .call(&["BLPOP", &queue, "0"])
                .expect("answered")
                .text()
                .starts_with("WRONGTYPE")
        );
        call_ok(addresses[0], &["DEL", &queue]);
        call_ok(addresses[0], &["RPUSH", &queue, "list"]);
        assert_eq!(waits.receive().expect("answered").items()[1].text(), "list");
        let timed = refused.call(&["BLPOP", &queue, "0.05"]).expect("answered");
        assert!(timed.is_null());
    }
    cluster.stop(0);
}

/// Returns the node ids in a JSON array of nodes or of ids.
fn names(list: &Value) -> BTreeSet<String> {
    let list = list.as_array().into_iter().flatten();
    let name = |node: &Value| node.as_str().or(node["node"].as_str()).map(str::to_owned);
    list.filter_map(name).collect()
}

/// Moves replicas away from nodes with blocked clients, and back.
#[test]
#[ignore = "slow"]
fn every_element_goes_to_one_client_while_replicas_come_and_go() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 4, "2");
    let addresses = cluster.addresses();
    let seed = seeds(1)[0];
    println!("CAIRN_SEED={seed}");
    let (mut rng, queues) = (Rng::new(seed), Queues::start(addresses.clone(), 4, seed));
    let rounds = std::env::var("CAIRN_ROUNDS").ok().and_then(|n| n.parse().ok()).unwrap_or(8);
    let (mut moved, mut back) = (0, None);
    while moved < rounds {
        let now = layout(addresses[0]);
        let shards = now["shards"].as_array().expect("shards");
        let (shard, from, to) = back.take().unwrap_or_else(|| {
            let shard = rng.pick(&shards[1..]);
            let (there, all) = (names(&shard["nodes"]), names(&now["nodes"]));
            let others: Vec<&String> = all.difference(&there).collect();
            (
                shard["shard"].to_string(),
                rng.pick(&Vec::from_iter(there.clone())).clone(),
                (*rng.pick(&others)).clone(),
            )
        });
        let order = ["CAIRN.CLUSTER", "MOVE", &shard, &from, &to];
        let mut conn = open(addresses[0], TIMEOUT).expect("it listens");
        // Automatic rebalancing may have moved this replica in the meantime.
        if conn.call(&order).expect("answered").is_error() {
            continue;
        }
        let is_calm = || {
            let now = layout(addresses[0]);
            let mut shards = now["shards"].as_array().expect("shards").iter().skip(1);
            shards.all(|shard| names(&shard["nodes"]) == names(&shard["voters"]))
        };
        assert!(eventually(TIMEOUT, is_calm), "{:#}", layout(addresses[0]));
        moved += 1;
        back = (moved % 2 == 1).then_some((shard, to, from));
    }
    let outcome = queues.finish().unwrap_or_else(|wrong| panic!("{wrong}"));
    assert!(outcome.taken > 100 && outcome.broken == 0, "{outcome:?}");
    assert_eq!(outcome.errors, Default::default());
}

/// Idle blocked clients cost nothing, whichever node they are connected to.
#[test]
#[ignore = "slow"]
fn idle_blocked_clients_use_no_cpu_or_log_space() {
    const WAITS: usize = 1000;
    const SAMPLE_PERIOD: Duration = Duration::from_secs(4);
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 3, "1");
    let addresses = cluster.addresses();
    let cpu = || (0..3).map(|at| cpu_seconds(cluster.node(at).pid())).sum::<f64>();
    let log = || {
        let held = |at| cluster.node(at).info("log_held_bytes").parse::<u64>();
        (0..3).map(|at| held(at).expect("a number")).sum::<u64>()
    };
    let cost = || {
        let before = (cpu(), log());
        std::thread::sleep(SAMPLE_PERIOD);
        ((cpu() - before.0) / SAMPLE_PERIOD.as_secs_f64(), log().saturating_sub(before.1))
    };
    let without = cost();
    for address in &addresses {
        let mut waiting = Vec::new();
        for number in 0..WAITS {
            let mut conn = open(*address, TIMEOUT).expect("it listens");
            conn.queue(&["BLPOP", &format!("idle:{number}"), "0"]);
            conn.flush().expect("sent");
            waiting.push(conn);
        }
        let all_wait = format!("blocked_clients:{WAITS}");
        let wait = || call_ok(*address, &["INFO", "clients"]).text().contains(&all_wait);
        assert!(eventually(TIMEOUT, wait), "{address}");
        let with = cost();
        println!("{address}: {with:?}, without: {without:?}");
        // Allow a tenth of a core for measurement noise on a shared machine.
        assert!(with.0 < without.0 + 0.1 && with.1 < without.1 + 20_000, "{with:?} {without:?}");
    }
}

/// During a migration, a script's reply must not be mistaken for an internal redirect.
#[test]
#[ignore = "slow"]
fn no_reply_text_causes_a_script_to_be_retried() {
    const KEYS: usize = 200;
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let address = cluster.addresses()[0];
    let script = "redis.call('INCR', KEYS[1]) return redis.error_reply('ELSEWHERE it is said')";
    let mut conn = open(address, TIMEOUT).expect("it listens");
    call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "4"]);
    let (mut rounds, mut is_over) = (0, false);
    while !is_over {
        is_over = layout(address)["is_moving"] == false && rounds > 0;
        let counted = |key| [format!("count:{key}"), format!("text:{key}")];
        let requests = (0..KEYS).map(counted).flat_map(|[count, text]| {
            [
                ["EVAL", script, "1", &count].map(str::to_owned).to_vec(),
                ["SET", &text, "x"].map(str::to_owned).to_vec(),
            ]
        });
        for replies in conn.call_all(&requests.collect::<Vec<_>>()).expect("answered").chunks(2) {
            assert_eq!([replies[0].text(), replies[1].text()], ["ELSEWHERE it is said", "OK"]);
        }
        rounds += 1;
    }
    for key in 0..KEYS {
        let count = call_ok(address, &["GET", &format!("count:{key}")]).text();
        assert_eq!(count, rounds.to_string(), "count:{key}");
    }
}

/// A client blocks again as soon as it gets an element, racing with the next push.
#[test]
#[ignore = "slow"]
fn a_fast_exchange_loses_no_element() {
    const ELEMENTS: usize = 1500;
    const SOON: Duration = Duration::from_secs(20);
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 3, "1");
    let addresses = cluster.addresses();
    std::thread::scope(|scope| {
        for number in 0..6 {
            let (from, to) = (addresses[number % 3], addresses[number / 2]);
            scope.spawn(move || {
                let queue = format!("queue:{number}");
                let [mut pushing, mut taking] =
                    [from, to].map(|address| open(address, SOON).expect("it listens"));
                for element in 0..ELEMENTS {
                    taking.queue(&["BLPOP", &queue, "0"]);
                    taking.flush().expect("sent");
                    if element % 3 > 0 {
                        std::thread::sleep(Duration::from_micros(300 * (element as u64 % 3)));
                    }
                    let element = element.to_string();
                    pushing.call(&["RPUSH", &queue, &element]).expect("answered");
                    let taken = taking.receive();
                    let taken = taken.unwrap_or_else(|error| panic!("{queue} {element}: {error}"));
                    assert_eq!(taken.items()[1].text(), element);
                }
            });
        }
    });
}
