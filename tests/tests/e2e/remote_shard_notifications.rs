//! Notifications and invalidations for shards without a local replica, while replicas move and
//! nodes die.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, call_ok, layout, open, start_replica_move};
use cairn_tests::process::{eventually, pause, signal};
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for which a client may cache a stale value.
const STALE: Duration = Duration::from_secs(10);
const SHARDS: usize = 4;
const KEYS: u64 = 60;
/// How long clients write and read in each round.
const ROUND: Duration = Duration::from_millis(400);

/// Sends a request. Returns the pushes that preceded its reply, and the reply.
fn ask(conn: &mut Conn, request: &[&str]) -> io::Result<(Vec<Reply>, Reply)> {
    let (mut told, mut reply) = (Vec::new(), conn.call(request)?);
    while let Reply::List(b'>', _) = reply {
        told.push(std::mem::replace(&mut reply, conn.receive()?));
    }
    Ok((told, reply))
}

/// A client-side cache with invalidation.
struct Cache {
    address: SocketAddr,
    conn: Option<Conn>,
    kept: BTreeMap<String, String>,
}

impl Cache {
    fn of(address: SocketAddr) -> Cache {
        Cache { address, conn: None, kept: BTreeMap::new() }
    }

    fn invalidate(&mut self, told: &Reply) {
        let [kind, keys] = told.items() else { panic!("{told:?}") };
        assert_eq!(kind.text(), "invalidate");
        match keys.is_null() {
            true => self.kept.clear(),
            false => keys.items().iter().for_each(|key| drop(self.kept.remove(&key.text()))),
        }
    }

    /// Sends a request, applying any invalidations first. If the connection breaks, clears the
    /// cache and returns `None`.
    fn ask(&mut self, request: &[&str]) -> Option<Reply> {
        let Ok((told, reply)) = ask(self.conn.as_mut()?, request) else {
            self.conn = None;
            self.kept.clear();
            return None;
        };
        told.iter().for_each(|told| self.invalidate(told));
        Some(reply)
    }

    fn read(&mut self, key: String) {
        if self.conn.is_none() {
            self.conn = Conn::open_with(self.address, 3).ok();
            let Some(reply) = self.ask(&["CLIENT", "TRACKING", "ON"]) else {
                return std::thread::sleep(Duration::from_millis(20));
            };
            assert_eq!(reply.text(), "OK");
        }
        if !self.kept.contains_key(&key)
            && let Some(reply) = self.ask(&["GET", &key])
            && !reply.is_error()
        {
            self.kept.insert(key, reply.text());
        }
    }

    /// Applies pending invalidations, and returns the stale entries.
    fn stale(&mut self, truth: &BTreeMap<String, String>) -> Vec<(String, String)> {
        self.ask(&["PING"]);
        let is_stale = |(key, kept): &(&String, &String)| truth.get(*key) != Some(*kept);
        self.kept.iter().filter(is_stale).map(|(key, kept)| (key.clone(), kept.clone())).collect()
    }
}

/// Runs caching readers and writers on all nodes. In each round `disturb` injects a fault and
/// returns whether it succeeded. Afterwards no cache may be stale.
fn check_caches(
    cluster: &mut Cluster,
    rounds: usize,
    mut disturb: impl FnMut(usize, &mut Cluster) -> bool,
) {
    let seed = seeds(1)[0];
    println!("CAIRN_SEED={seed}");
    let addresses = cluster.addresses();
    let mut caches: Vec<Cache> = addresses.iter().map(|address| Cache::of(*address)).collect();
    let mut kept = 0;
    for round in 0..rounds {
        let (is_over, mut is_disturbed) = (AtomicBool::new(false), false);
        std::thread::scope(|scope| {
            for (number, address) in addresses.iter().enumerate() {
                let (is_over, mut rng) = (&is_over, Rng::new(seed ^ (round * 16 + number) as u64));
                scope.spawn(move || {
                    let (mut conn, mut count) = (None, 0);
                    while !is_over.load(Ordering::Relaxed) {
                        count += 1;
                        let key = format!("key:{}", rng.below(KEYS));
                        let value = format!("{round}-{number}-{count}");
                        let Some(open) = conn.get_or_insert_with(|| open(*address, STALE).ok())
                        else {
                            std::thread::sleep(Duration::from_millis(20));
                            conn = None;
                            continue;
                        };
                        if open.call(&["SET", &key, &value]).is_err() {
                            conn = None;
                        }
                        std::thread::sleep(Duration::from_micros(500));
                    }
                });
            }
            for (number, cache) in caches.iter_mut().enumerate() {
                let (is_over, mut rng) =
                    (&is_over, Rng::new(seed ^ (round * 16 + number + 8) as u64));
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        cache.read(format!("key:{}", rng.below(KEYS)));
                    }
                });
            }
            std::thread::sleep(ROUND / 2);
            is_disturbed = disturb(round, cluster);
            std::thread::sleep(ROUND / 2);
            is_over.store(true, Ordering::Relaxed);
        });
        assert!(is_disturbed, "round {round}: {:#}", layout(cluster.addresses()[0]));
        let up = cluster.addresses()[0];
        let keys = (0..KEYS).map(|number| format!("key:{number}"));
        let truth = keys.map(|key| (key.clone(), call_ok(up, &["GET", &key]).text())).collect();
        for (number, cache) in caches.iter_mut().enumerate() {
            let mut stale = Vec::new();
            let is_fresh = eventually(STALE, || {
                stale = cache.stale(&truth);
                stale.is_empty()
            });
            assert!(is_fresh, "round {round}: the client at node {number} keeps {stale:?}");
            kept += cache.kept.len();
        }
    }
    assert!(kept > 0, "nobody ever kept anything");
}

/// Moves a replica to a node without one. Rebalancing may move it back.
fn move_one(cluster: &Cluster, number: usize) {
    let (address, at) = (cluster.addresses()[0], 1 + number % SHARDS);
    let before = layout(address);
    let shard = &before["shards"][at];
    let (id, has) = (shard["shard"].to_string(), shard["nodes"].as_array().expect("nodes"));
    let mut nodes = before["nodes"].as_array().expect("nodes").iter().map(|node| &node["node"]);
    let to = nodes.find(|node| !has.contains(node)).expect("another");
    let [from, to] =
        [has.last().expect("one"), to].map(|node| node.as_str().expect("its number").to_owned());
    start_replica_move(address, &id, &from, &to);
    let is_on_its_way = || layout(address)["shards"][at]["nodes"] != shard["nodes"];
    assert!(eventually(TIMEOUT, is_on_its_way), "{:#}", layout(address));
}

/// Whether all replicas are in place.
fn is_settled(cluster: &Cluster) -> bool {
    let nodes = |shard: &Value, name: &str| -> BTreeSet<String> {
        shard[name].as_array().into_iter().flatten().map(Value::to_string).collect()
    };
    let layout = layout(cluster.addresses()[0]);
    let mut shards = layout["shards"].as_array().expect("shards").iter().skip(1);
    shards.all(|shard| nodes(shard, "nodes") == nodes(shard, "voters"))
}

/// Clients connect through nodes that lack replicas of some shards.
// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn caches_are_invalidated_across_replica_moves_and_restarts() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), SHARDS, 3, "1");
    check_caches(&mut cluster, 8, |round, cluster| match round {
        2..=4 => {
            move_one(cluster, round);
            eventually(TIMEOUT, || is_settled(cluster))
        }
        6 => {
            cluster.kill9(1);
            cluster.up(1);
            true
        }
        _ => true,
    });
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn caches_are_invalidated_across_failovers() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), SHARDS, 4, "3");
    check_caches(&mut cluster, 8, |round, cluster| match round {
        // Each killed node leads a shard. One stays down for two rounds.
        2 => {
            cluster.kill9(3);
            true
        }
        4 => {
            cluster.up(3);
            true
        }
        6 => {
            cluster.kill9(2);
            cluster.up(2);
            true
        }
        _ => true,
    });
}

fn subscribe_to_sets(address: &SocketAddr) -> Conn {
    call_ok(*address, &["CONFIG", "SET", "notify-keyspace-events", "E$"]);
    let mut conn = Conn::open_with(*address, 3).expect("it listens");
    conn.call(&["SUBSCRIBE", "__keyevent@0__:set"]).expect("answered");
    conn
}

/// Returns the keys of the events that a subscriber receives, up to and including `last`.
fn events(conn: &mut Conn, last: &str) -> Vec<String> {
    let mut keys = Vec::new();
    while keys.last().is_none_or(|key| key != last) {
        let message = conn.receive().unwrap_or_else(|error| panic!("{error} behind {keys:?}"));
        keys.push(message.items().last().expect("a message").text());
    }
    keys
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn every_node_sends_the_events_of_all_shards_once_and_in_order() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), SHARDS, 4, "3");
    let addresses = cluster.addresses();
    let mut subscribers: Vec<Conn> = addresses[..3].iter().map(subscribe_to_sets).collect();
    // The keys of each hash tag, and thus of one shard, in write order; and the keys with an
    // unknown outcome.
    let (mut written, mut unknown) = (BTreeMap::<u64, Vec<String>>::new(), Vec::new());
    let mut conn = open(addresses[0], STALE).expect("it listens");
    for number in 0..3000 {
        match number {
            300 => move_one(&cluster, 0),
            1500 => {
                assert!(eventually(TIMEOUT, || is_settled(&cluster)));
                cluster.kill9(3);
            }
            _ => {}
        }
        let (tag, key) = (number % 16, format!("{{{}}}:{number}", number % 16));
        match conn.call(&["SET", &key, "value"]) {
            Ok(reply) => {
                assert_eq!(reply.text(), "OK");
                written.entry(tag).or_default().push(key);
            }
            Err(_) => {
                unknown.push(key);
                conn = open(addresses[number as usize % 3], STALE).expect("it listens");
            }
        }
    }
    for (at, subscriber) in subscribers.iter_mut().enumerate() {
        let mut told = BTreeMap::<u64, Vec<String>>::new();
        for tag in 0..16 {
            let last = format!("{{{tag}}}:last-{at}");
            call_ok(addresses[0], &["SET", &last, "value"]);
            for key in events(subscriber, &last) {
                let tag = key[1..].split('}').next().expect("a tag").parse().expect("a number");
                told.entry(tag).or_default().push(key);
            }
        }
        for (tag, keys) in &written {
            let told: Vec<&String> = told[tag]
                .iter()
                .filter(|key| !unknown.contains(key) && !key.contains("last"))
                .collect();
            assert_eq!(told, keys.iter().collect::<Vec<_>>(), "node {at}, tag {tag}");
        }
    }
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
fn every_node_hears_what_scripts_publish_in_any_shard() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 3, "1");
    let subscribe = |address: SocketAddr| {
        let mut conn = open(address, STALE).expect("it listens");
        conn.call(&["SUBSCRIBE", "news"]).expect("answered");
        conn
    };
    let mut subscribers: Vec<Conn> = cluster.addresses().into_iter().map(subscribe).collect();
    // Subscriber counts take a moment to propagate.
    let knows_all = |address: &SocketAddr| {
        call_ok(*address, &["PUBSUB", "NUMSUB", "news"]).items()[1].int() == Some(3)
    };
    assert!(eventually(STALE, || cluster.addresses().iter().all(knows_all)));
    let tags: Vec<String> = (0..16).map(|tag| format!("{{{tag}}}")).collect();
    for tag in &tags {
        let script = "return redis.call('PUBLISH', 'news', KEYS[1])";
        let reply = call_ok(cluster.node(0).address(), &["EVAL", script, "1", tag]);
        assert_eq!(reply.int(), Some(3));
    }
    for subscriber in &mut subscribers {
        let told = tags.iter().map(|_| subscriber.receive().expect("it is told").items()[2].text());
        let mut told: Vec<String> = told.collect();
        told.sort_by_key(|tag| tags.iter().position(|other| other == tag));
        assert_eq!(told, tags);
    }
}

/// Whether an invalidation names exactly this key.
fn is_of(told: &Reply, key: &str) -> bool {
    let keys = told.items()[1].items();
    keys.len() == 1 && keys[0].text() == key
}

#[test]
#[ignore = "slow"]
fn noloop_and_bcast_tracking_work_at_any_node() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 3, "1");
    let mut other = cluster.node(0).connect();
    for address in cluster.addresses() {
        let track = |options: &[&str]| {
            let mut conn = Conn::open_with(address, 3).expect("it listens");
            let request = [&["CLIENT", "TRACKING", "ON"], options].concat();
            assert_eq!(conn.call(&request).expect("answered").text(), "OK");
            conn
        };
        for tag in 0..8 {
            let [own, both] = ["own", "both"].map(|name| format!("{{{tag}}}:{name}"));
            let mut reader = track(&["NOLOOP"]);
            let mut family = track(&["BCAST", "PREFIX", &both]);
            // A node that may have missed a change invalidates everything, which also ends the
            // tracking of earlier reads.
            while !ask(&mut reader, &["MGET", &own, &both]).expect("answered").0.is_empty() {}
            let (told, _) = ask(&mut reader, &["SET", &own, "1"]).expect("answered");
            other.call(&["SET", &both, "1"]).expect("answered");
            // Both keys are in one shard, so an invalidation of the first would arrive first.
            let told = told.into_iter().next();
            let told = told.unwrap_or_else(|| reader.receive().expect("it is told"));
            assert!(told.items()[1].is_null() || is_of(&told, &both), "{told:?}");
            let mut told = (0..).map(|_| family.receive().expect("it is told"));
            let told = told.find(|told| !told.items()[1].is_null());
            assert!(told.is_some_and(|told| is_of(&told, &both)));
        }
    }
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn a_missed_change_invalidates_everything() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 3, "1");
    let (node, mut other) = (cluster.node(0), cluster.node(1).connect());
    let mut conn = Conn::open_with(node.address(), 3).expect("it listens");
    let mut set =
        |key: &str| assert_eq!(other.call(&["SET", key, "1"]).expect("answered").text(), "OK");
    // Find a key without a local replica.
    let key = (0..).map(|tag| format!("{{{tag}}}:kept")).find(|key| {
        set(key);
        conn.call(&["DEBUG", "OBJECT", key]).expect("answered").is_error()
    });
    let key = key.expect("one of them");
    assert_eq!(conn.call(&["CLIENT", "TRACKING", "ON"]).expect("answered").text(), "OK");
    assert_eq!(conn.call(&["GET", &key]).expect("answered").text(), "1");
    // Pause the node so that it misses changes. Its pending poll of the leader receives the first
    // change, and the later changes overflow the leader's backlog.
    pause(node.pid());
    set(&format!("{key}-not"));
    std::thread::sleep(Duration::from_secs(1));
    set(&key);
    let long = "x".repeat(100 << 10);
    (0..200).for_each(|number| set(&format!("{}{long}{number}", &key[..key.len() - 4])));
    signal(node.pid(), "CONT");
    let told = conn.receive().expect("it is told");
    assert!(told.items()[0].text() == "invalidate" && told.items()[1].is_null());
}

#[test]
#[ignore = "slow"]
fn a_pipeline_over_shards_gets_its_own_invalidations_with_its_replies() {
    let scratch = Scratch::new(Medium::Memory);
    // Use a single node, because only a shard's leader guarantees to send a client's invalidations
    // together with its replies.
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 1, "1");
    let mut socket = TcpStream::connect(cluster.node(0).address()).expect("it listens");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    // Returns everything up to the end of the packet that has the last reply.
    let mut exchange = |requests: &str, oks: usize| {
        socket.write_all(requests.as_bytes()).expect("sent");
        let (mut received, mut packet) = (String::new(), [0; 4096]);
        while received.matches("+OK").count() < oks {
            let len = socket.read(&mut packet).expect("answered");
            assert_ne!(len, 0, "closed after {received}");
            received.push_str(&String::from_utf8_lossy(&packet[..len]));
        }
        received
    };
    exchange("HELLO 3\r\nCLIENT TRACKING ON BCAST\r\n", 1);
    for round in 0..20 {
        let keys = ["a", "b", "c", "d"].map(|tag| format!("{{{tag}}}{round}."));
        let received =
            exchange(&keys.each_ref().map(|key| format!("SET {key} 1\r\n")).concat(), keys.len());
        let invalidates_all = received.contains("invalidate\r\n_");
        assert!(invalidates_all || keys.iter().all(|key| received.contains(key)), "{received}");
    }
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn events_are_neither_repeated_nor_reordered_while_replicas_leave_and_return() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), SHARDS, 4, "3");
    let mut subscribers: Vec<Conn> = cluster.addresses().iter().map(subscribe_to_sets).collect();
    let mut conn = open(cluster.node(0).address(), TIMEOUT).expect("it listens");
    let mut set =
        |key: &str| assert_eq!(conn.call(&["SET", key, "1"]).expect("answered").text(), "OK");
    let is_balanced = || {
        let (layout, mut replicas) = (layout(cluster.node(0).address()), BTreeMap::new());
        let shards = layout["shards"].as_array().expect("shards").iter().skip(1);
        for node in shards.flat_map(|shard| shard["nodes"].as_array().expect("nodes")) {
            *replicas.entry(node.to_string()).or_insert(0) += 1;
        }
        replicas.values().all(|count| *count == 3)
    };
    let await_balance = || assert!(eventually(TIMEOUT, || is_balanced() && is_settled(&cluster)));
    let mut written = 0;
    std::thread::scope(|scope| {
        let mover = scope.spawn(|| {
            for _ in 0..5 {
                await_balance();
                // Move a replica of the shard that owns the hash tag `{3}`. Rebalancing then moves
                // one back.
                move_one(&cluster, 0);
            }
            await_balance();
        });
        while !mover.is_finished() {
            set(&format!("{{3}}:{written:08}"));
            written += 1;
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    set("{3}:last");
    for subscriber in &mut subscribers {
        let keys = events(subscriber, "{3}:last");
        assert_eq!(keys.windows(2).find(|pair| pair[0] >= pair[1]), None);
        // A node may miss events when its replica is removed, but its feed must resume.
        assert!(keys.len() > written * 3 / 4, "{} of {written} events", keys.len());
    }
}
