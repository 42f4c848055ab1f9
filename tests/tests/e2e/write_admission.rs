//! Writes stay atomic when a node, a database or a cluster is full.

use std::time::Duration;

use cairn_tests::cluster::{Cluster, blocked, call_ok, open};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

use crate::shards::{call_text, check};

const TIMEOUT: Duration = Duration::from_secs(60);
const MOVES_JOB: &str = "return redis.call('LPUSH', KEYS[2], redis.call('RPOP', KEYS[1]))";
/// Deletes its key, and creates `ARGV[1]` strings of 100 KB.
const SWELLS: &str = "redis.call('DEL', KEYS[1]) \
    for n = 1, ARGV[1] do redis.call('SET', KEYS[1] .. n, string.rep('x', 100000)) end return 'done'";

fn start(policy: &str) -> (Scratch, Node) {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("memory", "16mb");
    let node = options.set("maxmemory-policy", policy).start();
    (scratch, node)
}

/// Runs `test` under a node's memory limit, and then under a database's. Writes may overshoot
/// either limit by a margin of at most 1 MiB.
fn under_each_limit(test: impl Fn(&Node, &mut Conn, &str)) {
    for db in ["0", "42"] {
        let (_scratch, node) = start("noeviction");
        let mut conn = node.connect();
        check(&mut conn, &[(&format!("SELECT {db}"), "OK")]);
        if db != "0" {
            check(&mut conn, &[("CAIRN.DB SET MAXMEMORY 8mb", "OK")]);
        }
        check(&mut conn, &[("RPUSH {q}jobs a b c d", "4"), ("SET {q}kept precious", "OK")]);
        test(&node, &mut conn, db);
        assert_eq!(node.info("stopped"), "");
    }
}

/// Fills memory to just over the limit.
fn fill(conn: &mut Conn) {
    for (name, bytes) in [("large", 200_000), ("small", 5000)] {
        let value = "x".repeat(bytes);
        let mut keys = (0..1000).map(|n| format!("{{q}}{name}:{n}"));
        assert!(keys.any(|key| is_oom(&ask(conn, &["SET", &key, &value]))), "it is never full");
        if name == "large" {
            check(conn, &[("DEL {q}large:0 {q}large:1", "2")]);
        }
    }
}

fn ask(conn: &mut Conn, words: &[&str]) -> Reply {
    conn.call(words).expect("a reply")
}

fn is_oom(reply: &Reply) -> bool {
    reply.is_error() && reply.text().starts_with("OOM ")
}

/// Runs a script and returns the first word of its reply.
fn eval(conn: &mut Conn, script: &str, rest: &str) -> String {
    let words: Vec<&str> = ["EVAL", script].into_iter().chain(rest.split(' ')).collect();
    first_word(&ask(conn, &words))
}

fn first_word(reply: &Reply) -> String {
    reply.text().split(' ').next().unwrap_or_default().to_owned()
}

/// Runs a transaction and returns the first word of each reply.
fn exec(conn: &mut Conn, commands: &[&[&str]]) -> String {
    ask(conn, &["MULTI"]);
    for words in commands {
        assert_eq!(ask(conn, words).text(), "QUEUED");
    }
    let reply = ask(conn, &["EXEC"]);
    assert!(!reply.is_error(), "{}", reply.text());
    reply.items().iter().map(first_word).collect::<Vec<_>>().join(" ")
}

/// Redis 8.8 gives the same replies, except for the script that overshoots the margin.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_script_is_refused_at_its_first_write_or_not_at_all() {
    under_each_limit(|_, conn, _| {
        let library = format!(
            "#!lua name=l\nlocal function take(KEYS) {MOVES_JOB} end\n\
             redis.register_function('careful', take)\n\
             redis.register_function{{function_name='bold', callback=take, flags={{'allow-oom'}}}}"
        );
        assert_eq!(ask(conn, &["FUNCTION", "LOAD", &library]).text(), "l");
        check(conn, &[(&format!("RPUSH {{q}}long {}", "j".repeat(10_000)), "1")]);
        fill(conn);
        // The push needs more space than the pop has freed.
        let notes_job = "local job = redis.call('RPOP', KEYS[1]) return redis.call('LPUSH', KEYS[2], job .. job)";
        assert_eq!(eval(conn, notes_job, "2 {q}long {q}noted"), "1");
        assert_eq!(eval(conn, MOVES_JOB, "2 {q}jobs {q}taken"), "1");
        for (script, wanted) in [
            ("redis.call('GET', 'k') return redis.call('SET', 'k', 'v')", "OOM"),
            ("redis.pcall('SET', 'k', 'v') return redis.call('SET', 'k', 'v')", "OOM"),
            ("redis.call('PUBLISH', 'c', 'm') return redis.call('SET', 'k', 'v')", "OOM"),
            ("redis.pcall('SET', 'k', 'v') return redis.call('EXISTS', 'k')", "0"),
            ("#!lua\nreturn 1", "OOM"),
            ("#!lua flags=no-writes\nreturn 1", "1"),
            ("#!lua flags=allow-oom\nreturn redis.call('SET', 'k', 'v')", "OK"),
            ("redis.call('DEL', 'none') return redis.call('SET', 'k', 'v')", "OK"),
        ] {
            assert_eq!(eval(conn, script, "0"), wanted, "{script}");
        }
        check(conn, &[("FCALL careful 2 {q}jobs {q}taken", "OOM *")]);
        check(conn, &[("FCALL bold 2 {q}jobs {q}taken", "2"), ("LLEN {q}jobs", "2")]);
        // A refusal does not affect the pipeline's other commands.
        let replies = conn.call_all(&[
            vec!["RPOP", "{q}jobs"],
            vec!["EVAL", SWELLS, "1", "{q}kept", "15"],
            vec!["EVAL", MOVES_JOB, "2", "{q}jobs", "{q}taken"],
            vec!["EVAL", SWELLS, "1", "{q}kept", "400"],
            vec!["GET", "{q}kept"],
        ]);
        let replies: Vec<String> = replies.expect("replies").iter().map(first_word).collect();
        assert_eq!(replies, ["b", "OOM", "3", "OOM", "precious"]);
        check(conn, &[("EXISTS {q}kept1", "0")]);
        // Scripts that start with a delete are rejected once the margin is used up.
        let done = (0..30).filter(|n| eval(conn, SWELLS, &format!("1 s{n}: 1")) == "done").count();
        assert!((4..=10).contains(&done), "{done}");
        assert_eq!(eval(conn, "return redis.call('EXPIRE', KEYS[1], 99)", "1 {q}kept"), "1");
    });
}

// Promise: reference/guarantees.md#transactions-and-watch
#[test]
fn a_transaction_is_admitted_or_refused_atomically() {
    under_each_limit(|_, conn, _| {
        fill(conn);
        let (pop, len) = (&["RPOP", "{q}jobs"][..], &["LLEN", "{q}jobs"][..]);
        let push = &["LPUSH", "{q}taken", "d"][..];
        let script = &["EVAL", "return redis.call('LPUSH', '{q}taken', 'd')", "0"][..];
        assert_eq!(exec(conn, &[pop, len, push]), "OOM 4 OOM");
        assert_eq!(exec(conn, &[pop, len, script]), "OOM 4 OOM");
        assert_eq!(exec(conn, &[script, pop]), "OOM OOM");
        assert_eq!(exec(conn, &[pop, &["EVAL", "return 1", "0"], push]), "OOM OOM OOM");
        check(conn, &[("DEL {q}large:2", "1")]);
        // This transaction starts below the limit but would exceed it by more than the margin. It
        // uses COPY, whose memory use cannot be predicted from its arguments.
        let value = "x".repeat(300_000);
        let (set, names) = (&["SET", "a", &value][..], ["b", "c", "d", "e", "f"]);
        let copies = names.map(|name| ["COPY", "a", name]);
        let mut commands = vec![pop, set];
        commands.extend(copies.iter().map(|words| &words[..]));
        assert_eq!(exec(conn, &commands), ["OOM"; 7].join(" "));
        commands.push(&["CAIRN.DB", "SNAPSHOT", "s"]);
        assert_eq!(exec(conn, &commands), ["OOM"; 8].join(" "));
        check(conn, &[("LLEN {q}jobs", "4"), ("EXISTS a b", "0")]);
        // The transaction is admitted if it deletes the copies again, because only its final memory
        // use counts.
        commands.pop();
        commands.push(&["DEL", "a", "b", "c", "d", "e", "f"]);
        assert_eq!(exec(conn, &commands), "d OK 1 1 1 1 1 6");
        assert_eq!(exec(conn, &[set, pop, script, push]), "OK c 1 2");
        check(conn, &[("SET k v", "OOM *")]);
    });
}

#[test]
#[ignore = "slow"]
fn indexes_do_not_carry_a_write_beyond_the_margin() {
    let (_scratch, node) = start("noeviction");
    let mut conn = node.connect();
    check(&mut conn, &[("SELECT 42", "OK"), ("CAIRN.DB SET MAXMEMORY 256kb", "OK")]);
    let fields: String = (0..20).map(|n| format!(" t AS t{n} TAG")).collect();
    check(&mut conn, &[(&format!("FT.CREATE i PREFIX 1 d: SCHEMA{fields}"), "OK")]);
    let tags: String = (0..500).map(|n| format!("a-tag-with-the-number-{n},")).collect();
    assert!(is_oom(&ask(&mut conn, &["HSET", "d:1", "t", &tags])));
    assert_eq!(
        exec(&mut conn, &[&["HSET", "tmp", "t", &tags], &["RENAME", "tmp", "d:1"]]),
        "OOM OOM"
    );
    check(&mut conn, &[("DBSIZE", "0"), (&format!("HSET tmp t {tags}"), "1")]);
    check(&mut conn, &[("RENAME tmp d:1", "OOM *"), ("HSET d:2 t few,tags", "1"), ("DBSIZE", "2")]);
}

#[test]
#[ignore = "slow"]
fn a_stage_is_freed_when_speculation_refuses_its_write() {
    let (_scratch, node) = start("noeviction");
    let mut conn = node.connect();
    check(&mut conn, &[("SELECT 42", "OK"), ("CAIRN.DB SET MAXMEMORY 1200kb", "OK")]);
    check(&mut conn, &[("FT.CREATE i SCHEMA t TAG", "OK")]);
    // Use dissimilar tags, so that packing does not shrink them.
    let tags: String = (0..3000).map(|n| format!("{n:x<100},")).collect();
    let words = ["HSET", "d", "t", &tags, "more", &"x".repeat(800_000)];
    // Repeat the rejected write often enough to fill the node if its staged arguments were leaked.
    (0..20).for_each(|_| assert!(ask(&mut conn, &words).text().starts_with("OOM this database")));
    check(&mut conn, &[("DBSIZE", "0")]);
}

#[test]
fn an_element_stays_queued_when_its_delivery_gets_oom() {
    under_each_limit(|node, conn, db| {
        fill(conn);
        check(conn, &[("DEL {q}large:2", "1")]);
        let words = ["CAIRN.IN", db, "BLMOVE", "from", "to", "LEFT", "LEFT", "0"];
        let mut waiter = blocked(TIMEOUT, node.address(), &words);
        assert_eq!(ask(conn, &["RPUSH", "from", &"x".repeat(300_000)]).int(), Some(1));
        assert!(is_oom(&waiter.receive().expect("a reply")));
        check(conn, &[("LLEN from", "1"), ("EXISTS to", "0")]);
    });
}

// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_cache_evicts_for_scripts_and_never_for_a_full_database() {
    let (_scratch, node) = start("allkeys-random");
    let (mut conn, value) = (node.connect(), "x".repeat(100_000));
    for n in 0..180 {
        assert_eq!(ask(&mut conn, &["SET", &format!("k{n}"), &value]).text(), "OK");
    }
    for round in 0..3 {
        assert_eq!(eval(&mut conn, SWELLS, &format!("1 large{round}: 30")), "done");
        // Each of these scripts starts above the limit.
        for script in
            ["#!lua\nreturn redis.call('SET', 'k', 'v')", "return redis.call('SET', 'k', 'v')"]
        {
            assert_eq!(
                eval(&mut conn, SWELLS, &format!("1 small{round}{}: 5", script.len())),
                "done"
            );
            assert_eq!(eval(&mut conn, script, "0"), "OK", "{script}");
        }
        assert_eq!(eval(&mut conn, SWELLS, &format!("1 small{round}: 5")), "done");
        check(&mut conn, &[("BLMOVE none to LEFT LEFT 0.001", "")]);
    }
    let keys: Vec<String> = (0..180).map(|n| format!("k{n}")).collect();
    call_text(&mut conn, &format!("DEL {}", keys.join(" ")));
    check(&mut conn, &[("SELECT 42", "OK"), ("CAIRN.DB SET MAXMEMORY 64kb", "OK")]);
    let evicted = node.info("evicted_keys");
    assert_eq!(eval(&mut conn, SWELLS, "1 k 2"), "OOM");
    assert_eq!(node.info("evicted_keys"), evicted);
}

#[test]
#[ignore = "slow"]
fn replicas_and_replays_admit_what_their_leader_did() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("memory", "16mb");
    let mut cluster = cluster.started();
    let (leader, addresses) = (cluster.leader(), cluster.addresses());
    let follower = addresses[(leader + 1) % 3];
    call_ok(follower, &["RPUSH", "{q}jobs", "a", "b", "c"]);
    call_ok(follower, &["SET", "{q}kept", "precious"]);
    let mut conn = open(follower, TIMEOUT).expect("it listens");
    fill(&mut conn);
    assert_eq!(eval(&mut conn, MOVES_JOB, "2 {q}jobs {q}taken"), "1");
    assert_eq!(eval(&mut conn, SWELLS, "1 {q}kept 15"), "OOM");
    cluster.kill9(leader);
    assert_eq!(call_ok(follower, &["LLEN", "{q}taken"]).int(), Some(1));
    let mut conn = open(follower, TIMEOUT).expect("it listens");
    assert_eq!(eval(&mut conn, MOVES_JOB, "2 {q}jobs {q}taken"), "2");
    assert_eq!(exec(&mut conn, &[&["RPOP", "{q}jobs"], &["LPUSH", "{q}taken", "a"]]), "OOM OOM");
    check(&mut conn, &[("GET {q}kept", "precious"), ("LLEN {q}jobs", "1")]);
    cluster.up(leader);
    cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
fn writes_to_a_full_database_are_atomic_when_sharded() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 2, 3, "3");
    call_ok(
        cluster.node(0).address(),
        &["CAIRN.IN", "42", "CAIRN.DB", "SET", "MAXMEMORY", "512kb"],
    );
    let connect = |address| open(address, TIMEOUT).expect("it listens");
    let mut conns: Vec<Conn> = cluster.addresses().into_iter().map(connect).collect();
    conns.iter_mut().for_each(|conn| check(conn, &[("SELECT 42", "OK")]));
    check(&mut conns[0], &[("RPUSH jobs a b c", "3"), ("SET kept precious", "OK")]);
    fill(&mut conns[0]);
    for (n, conn) in (1..).zip(&mut conns) {
        assert_eq!(exec(conn, &[&["RPOP", "jobs"], &["LPUSH", "taken", "a"]]), "OOM OOM");
        assert_eq!(eval(conn, MOVES_JOB, "2 jobs taken"), format!("{n}"));
        assert_eq!(eval(conn, SWELLS, "1 kept 1"), "OOM");
        check(conn, &[("GET kept", "precious")]);
    }
}
