//! Commands, transactions and scripts larger than a log record are atomic.

use std::time::{Duration, Instant};

use cairn_tests::cluster::{Cluster, open};
use cairn_tests::node::NodeOptions;
use cairn_tests::process::{assert_in_time, eventually};
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(30);
const SETS: usize = 80_000;
const MEMBERS: usize = 100_000;

/// A follower's timeout for its leader's reply, after which it closes the client's connection.
const LEADER_ANSWERS_WITHIN: Duration = Duration::from_secs(10);

/// Returns the reply from `call`. On a busy machine, a large command may outlast the follower's
/// timeout.
fn answered(call: impl FnOnce() -> std::io::Result<Reply>) -> Reply {
    let start = Instant::now();
    let reply = call();
    if reply.is_err() {
        assert_in_time(start.elapsed(), LEADER_ANSWERS_WITHIN);
    }
    reply.expect("a reply")
}

fn ask(conn: &mut Conn, args: &[&str]) -> Reply {
    answered(|| conn.call(args))
}

/// Sends a transaction as one pipeline, as client libraries do, and returns EXEC's reply.
fn exec(conn: &mut Conn, commands: impl Iterator<Item = Vec<String>>) -> std::io::Result<Reply> {
    conn.queue(&["MULTI"]);
    let count = commands.map(|command| conn.queue(&command)).count();
    conn.queue(&["EXEC"]);
    conn.flush()?;
    for _ in 0..=count {
        let queued = conn.receive()?;
        assert!(!queued.is_error(), "{}", queued.text());
    }
    conn.receive()
}

fn sets(generation: usize) -> impl Iterator<Item = Vec<String>> {
    let value = format!("{generation:0>60}");
    (0..SETS).map(move |n| vec!["SET".to_owned(), format!("key:{n}"), value.clone()])
}

/// Builds a command with `MEMBERS` members, using `words` for each.
fn wide(name: &str, key: &str, words: impl Fn(usize) -> Vec<String>) -> Vec<String> {
    let members = (0..MEMBERS).flat_map(words);
    [name.to_owned(), key.to_owned()].into_iter().chain(members).collect()
}

/// Runs every kind of large write, and checks for Redis's replies.
fn write_all(conn: &mut Conn) {
    let done = answered(|| exec(conn, sets(1)));
    assert_eq!(done.items().len(), SETS, "{}", done.text());
    assert!(done.items().iter().all(|reply| reply.text() == "OK"));
    let member = |n: usize| format!("{n:0>50}");
    let commands = [
        wide("HSET", "hash", |n| vec![member(n), "value".into()]),
        wide("ZADD", "zset", |n| vec![n.to_string(), member(n)]),
        wide("SADD", "set", |n| vec![member(n)]),
        wide("RPUSH", "list", |n| vec![member(n)]),
    ];
    for command in commands {
        let reply = answered(|| conn.call(&command));
        assert_eq!(reply.int(), Some(MEMBERS as i64), "{} {}", command[0], reply.text());
    }
    // Large script arguments, such as a job that embeds a file.
    let file = "f".repeat(6 << 20);
    let store = "return redis.call('SET', KEYS[1], ARGV[1])";
    assert_eq!(ask(conn, &["EVAL", store, "1", "file", &file]).text(), "OK");
    let sha = ask(conn, &["SCRIPT", "LOAD", "return redis.call('RPUSH', KEYS[1], ARGV[1])"]).text();
    let job = "j".repeat(1000);
    let jobs = (0..5000).map(|_| ["EVALSHA", &sha, "1", "jobs", &job].map(str::to_owned).to_vec());
    let done = answered(|| exec(conn, jobs));
    assert_eq!(done.items().last().and_then(Reply::int), Some(5000), "{}", done.text());
    let fill = "for i = 1, 200000 do redis.call('SET', 'script:' .. i, 'value') end return 'done'";
    assert_eq!(ask(conn, &["EVAL", fill, "0"]).text(), "done");
    let clear =
        "local n = 0 for i = 1, 199999 do n = n + redis.call('DEL', 'script:' .. i) end return n";
    assert_eq!(ask(conn, &["EVAL", clear, "0"]).int(), Some(199_999));
}

fn check_all(conn: &mut Conn) {
    let rows = [
        ("HLEN", "hash", MEMBERS),
        ("ZCARD", "zset", MEMBERS),
        ("SCARD", "set", MEMBERS),
        ("LLEN", "list", MEMBERS),
        ("STRLEN", "file", 6 << 20),
        ("LLEN", "jobs", 5000),
        ("STRLEN", "script:200000", 5),
        ("STRLEN", "key:79999", 60),
    ];
    for (command, key, len) in rows {
        assert_eq!(ask(conn, &[command, key]).int(), Some(len as i64), "{command} {key}");
    }
    assert_eq!(ask(conn, &["DBSIZE"]).int(), Some(SETS as i64 + 7));
}

#[test]
#[ignore = "slow"]
fn large_writes_are_applied_and_survive_a_kill() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).set("memory", "1gb").start();
        let mut conn = node.connect();
        write_all(&mut conn);
        check_all(&mut conn);
        let node = node.kill9().start();
        check_all(&mut node.connect());
        node.stop();
    }
}

#[test]
#[ignore = "slow"]
fn large_writes_are_forwarded_and_replicated() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("memory", "1gb");
    // Copying this much data on three nodes saturates a small machine and delays heartbeats.
    cluster.set("peer-rtt-ms", "300");
    let mut cluster = cluster.started();
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    // Look the address up now: the list shrinks when the leader dies.
    let address = cluster.addresses()[follower];
    let mut conn = open(address, TIMEOUT).expect("it listens");
    write_all(&mut conn);
    cluster.kill9(leader);
    let mut conn = open(address, TIMEOUT).expect("it listens");
    cairn_tests::cluster::call_ok(address, &["SET", "key:0", "again"]);
    check_all(&mut conn);
    cluster.up(leader);
    cluster.assert_equal();
}

/// A transaction is atomic whenever the node is killed.
#[test]
#[ignore = "slow"]
fn a_large_transaction_is_atomic() {
    let seed = seeds(1)[0];
    println!("CAIRN_SEED={seed}");
    let mut rng = Rng::new(seed);
    let scratch = Scratch::new(Medium::Memory);
    let mut node = NodeOptions::new(scratch.path()).set("memory", "512mb").start();
    assert_eq!(exec(&mut node.connect(), sets(0)).expect("a reply").items().len(), SETS);
    let mut seen = 0;
    for generation in 1..=5 {
        let mut conn = node.connect();
        let (options, acknowledged) = std::thread::scope(|scope| {
            let writing = scope.spawn(move || exec(&mut conn, sets(generation)).is_ok());
            std::thread::sleep(Duration::from_millis(rng.below(700)));
            (node.kill9(), writing.join().expect("it ends"))
        });
        node = options.start();
        let mut conn = node.connect();
        let names: Vec<String> = (0..SETS).map(|n| format!("key:{n}")).collect();
        let values: Vec<String> = std::iter::once("MGET".to_owned()).chain(names).collect();
        let values = conn.call(&values).expect("a reply");
        let first = values.items()[0].text();
        assert!(values.items().iter().all(|value| value.text() == first), "half of {generation}");
        let found: usize = first.parse().expect("a generation");
        assert!(found == generation || found == seen && !acknowledged, "{found} of {generation}");
        seen = found;
    }
    node.stop();
}

/// An aborted transaction's staged chunks are freed at once, without waiting 15 seconds for the
/// background cleanup.
#[test]
fn an_aborted_large_transaction_leaves_no_stages() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("memory", "1gb").start();
    let (mut conn, mut other) = (node.connect(), node.connect());
    let used = || node.number("used_memory");
    ask(&mut conn, &["WATCH", "key:1"]);
    ask(&mut other, &["SET", "key:1", "before"]);
    let before = used();
    assert!(exec(&mut conn, sets(1)).expect("a reply").is_null());
    let is_gone = || used() < before + (1 << 20);
    assert!(eventually(Duration::from_secs(8), is_gone), "{} bytes, {before} before", used());
    assert_eq!(ask(&mut conn, &["GET", "key:1"]).text(), "before");
}
