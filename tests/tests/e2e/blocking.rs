//! Blocked clients: delivery order compared with redis-server, and the ways to unblock.

mod scenario_runner;

use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::process::{self, eventually};
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

use scenario_runner::{Play, Server};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Scenarios with lines of the form `client: command; command`. A `!` after the client means that
/// the command is always answered, if only by a timeout. The scenarios cover Redis's own tests of
/// blocking lists and sorted sets, and its documented order of serving clients.
const SCRIPTS: &[&str] = &[
    // An element is available immediately, from the first non-empty key.
    "w: RPUSH l a b c d
     a: BLPOP l 1
     a: BRPOP l 1
     a: BLPOP none l 1
     w: DEL l; RPUSH l1 a b c; RPUSH l2 d e f
     a: BLPOP l1 l2 1
     a: BRPOP l2 l1 1
     a: BLMPOP 1 2 l2 l1 LEFT COUNT 2
     a: BLMPOP 1 2 l2 l1 RIGHT COUNT 9
     a: BLMOVE l1 l2 LEFT RIGHT 1
     a: BRPOPLPUSH l2 l2 1
     w: ZADD z1 1 a 2 b 3 c; ZADD z2 4 d
     a: BZPOPMIN none z1 1
     a: BZPOPMAX z1 z2 1
     a: BZMPOP 1 2 z1 z2 MAX COUNT 5",
    // First come, first served; each element goes to one client.
    "a: BLPOP l 0
     b: BRPOP l 0
     c: BLPOP l 0
     w: RPUSH l 1
     w: RPUSH l 2 3 4
     a: BLPOP l 0
     w: LLEN l",
    // A client blocked on several keys is served only once, from the first key that is written.
    "a: BLPOP x y z 0
     b: BLPOP z y 0
     w: RPUSH y 1 2 3
     w: RPUSH z 4
     w: LRANGE y 0 -1; LRANGE z 0 -1",
    // LPUSH of several elements, popped from either end.
    "a: BLPOP l 0
     w: LPUSH l foo bar
     w: LRANGE l 0 -1
     a: BRPOP m 0
     w: LPUSH m foo bar
     w: LRANGE m 0 -1",
    // A push and a delete in one transaction wake no client.
    "a: BLPOP l 0
     w: MULTI; LPUSH l a; DEL l; EXEC
     w: MULTI; LPUSH l a; DEL l; SET l foo; EXEC
     w: DEL l; LPUSH l b",
    // Blocked clients see only the final state of a transaction.
    "a: BLPOP l 0
     w: MULTI; LPUSH l a; LPUSH l b; LPUSH l c; EXEC
     w: LRANGE l 0 -1",
    // Writes that add nothing keep the order of the wait queue.
    "a: BLPOP l m 0
     b: BRPOP l m 0
     w: LPUSHX l 1; LMOVE none l LEFT LEFT; RPUSH l 2; RPUSH m 3
     w: ZADD l 1 x
     a: BLPOP l m 0
     b: BRPOP l m 0
     w: LMOVE l l LEFT RIGHT; RPUSH other 4; RENAME other l; RPUSH m 5",
    // The same key several times.
    "a: BLPOP l l l 0
     w: RPUSH l a
     w: RPUSH l b; LLEN l",
    // The pusher's next command cannot take a blocked client's element.
    "a: BLPOP l 0
     w: RPUSH l a; LPOP l; LLEN l; RPUSH l b
     w: LLEN l",
    // Commands do not block inside a transaction.
    "a: MULTI; BLPOP l 0; BRPOP l 0; BLMOVE l m LEFT LEFT 0; BRPOPLPUSH l m 0; BLMPOP 0 1 l LEFT; \
         BZPOPMIN z 0; BZPOPMAX z 0; BZMPOP 0 1 z MIN; EXEC
     w: RPUSH l a b c d e; ZADD z 1 a 2 b 3 c
     a: MULTI; BLPOP l 0; BRPOP l 0; BLMOVE l m LEFT LEFT 0; BRPOPLPUSH l m 0; BLMPOP 0 1 l LEFT; \
         BZPOPMIN z 0; BZPOPMAX z 0; BZMPOP 0 1 z MIN; PING; BLPOP m x; BLPOP z 0; EXEC
     a: LRANGE m 0 -1",
    // A move serves clients blocked on its destination.
    "a: BLPOP target 0
     b: BRPOPLPUSH l target 0
     w: RPUSH l foo
     w: EXISTS target l",
    "a: BRPOPLPUSH l1 l2 0
     b: BRPOPLPUSH l2 l3 0
     w: RPUSH l1 foo
     w: LRANGE l1 0 -1; LRANGE l2 0 -1; LRANGE l3 0 -1",
    "a: BRPOPLPUSH l1 l2 0
     b: BRPOPLPUSH l2 l1 0
     w: RPUSH l1 foo
     w: LRANGE l1 0 -1; LRANGE l2 0 -1",
    "a: BLMOVE l l LEFT RIGHT 0
     b: BLPOP l 0
     w: RPUSH l 1 2 3
     w: LRANGE l 0 -1",
    "a: BLMOVE l t LEFT LEFT 0
     b: BLMOVE l t RIGHT RIGHT 0
     w: RPUSH l 1 2 3
     w: LRANGE t 0 -1; LRANGE l 0 -1",
    // A destination of the wrong type is an error, and the element remains for the next client.
    "w: SET t nolist
     a: BRPOPLPUSH l t 0
     b: BLPOP l 0
     w: RPUSH l a b c
     w: LRANGE l 0 -1",
    // A source of the wrong type is an immediate error, but blocked clients stay blocked.
    "w: SET s x
     a: BLPOP s 0
     a: BLMOVE s t LEFT LEFT 0
     a: BLPOP l 0
     w: SET l x
     w: ZADD z 1 a",
    "a: BLPOP k 0
     b: BZPOPMIN k 0
     w: ZADD k 1 a 2 b
     w: DEL k; RPUSH k c d
     w: EXISTS k",
    "a: BZPOPMIN k 0
     b: BLPOP k 0
     w: RPUSH k a b
     w: DEL k; ZADD k 1 c",
    // Keys created by commands other than pushes.
    "a: BLPOP l 0
     b: BLPOP l 0
     w: RPUSH other 1 2 3
     w: RENAME other l
     w: LRANGE l 0 -1",
    "a: BLPOP l 0
     w: RPUSH other 3 1 2; SORT other STORE l
     w: LRANGE l 0 -1",
    "a: BLPOP l 0
     w: RPUSH other 3; COPY other l
     w: EXISTS l other",
    "a: BLPOP l 0
     w: SELECT 9; RPUSH l a b; SWAPDB 0 9; LLEN l; SELECT 0; LLEN l",
    "a: BLPOP l 0
     w: SELECT 9; RPUSH l a; MOVE l 0; SELECT 0; EXISTS l",
    "a: BZPOPMIN z 0
     b: BZPOPMAX z 0
     w: ZADD o 1 a 2 b 3 c; ZUNIONSTORE z 1 o
     w: ZRANGE z 0 -1 WITHSCORES
     a: BZPOPMIN n 0
     w: ZRANGESTORE n o 0 0
     a: BZPOPMIN n 0
     w: ZINCRBY n 2.5 m",
    "a: BZPOPMIN z1 z2 0
     b: BZPOPMAX z2 0
     c: BZMPOP 0 2 z2 z1 MIN COUNT 2
     w: ZADD z2 1 a 2 b 3 c 4 d 5 e
     w: ZRANGE z2 0 -1; ZADD z1 CH 1 x",
    // Writes that change nothing, and a push that fails.
    "a: BLPOP l 0
     w: LPUSHX l a; LINSERT l BEFORE x y; FLUSHALL; FLUSHDB; LTRIM l 0 0
     b: BLPOP l 0
     w: RPUSH l a
     w: RPUSH l b",
    // An expired key serves no client.
    "a: BLPOP l 0
     w: MULTI; RPUSH l a; PEXPIREAT l 1; EXEC
     w: RPUSH l b",
    // COUNT takes several elements, and the next client gets the rest.
    "a: BLMPOP 0 1 l LEFT COUNT 2
     b: BLMPOP 0 1 l RIGHT COUNT 10
     c: BLPOP l 0
     w: RPUSH l 1 2 3 4 5
     w: RPUSH l 6",
    // A client that gets an error leaves the element for the clients queued behind it.
    "w: ZADD z 1 m
     a: BRPOPLPUSH l z 0
     b: BRPOPLPUSH l z 0
     c: BRPOPLPUSH l m 0
     w: RPUSH l 1",
    // A push's deliveries finish before the pusher's next command.
    "a: BRPOPLPUSH k3 k2 0
     c: BLMOVE k2 k3 RIGHT RIGHT 0
     e: BLPOP k3 k2 k1 0
     d: BLMOVE k3 k1 RIGHT RIGHT 0
     w: RPUSH k3 13 y z; RPUSH k2 65; EXISTS k1 k2 k3",
    // Errors have the same precedence as in Redis.
    "a: BLPOP l abc; BLPOP l -1; BLPOP l; BLPOP l 1.5x; BLMOVE a b LEFT X 1; BLMOVE a b LEFT LEFT -1
     a: BLMPOP -1 0 l LEFT; BLMPOP 1 0 l LEFT; BLMPOP 1 1 l MID; BLMPOP 1 1 l LEFT COUNT 0
     a: BLMPOP 1 2 l LEFT; BZMPOP 1 1 z LEFT; BZMPOP x 1 z MIN; BZPOPMIN z nan; BRPOPLPUSH a b x
     a: CLIENT UNBLOCK 99999; CLIENT UNBLOCK x; CLIENT UNBLOCK 1 foo; CLIENT UNBLOCK 1 ERROR x",
    // A timeout returns each command's form of null.
    "a!: BLPOP l 0.01
     a!: BLMOVE l m LEFT LEFT 0.01
     a!: BLMPOP 0.01 1 l LEFT
     a!: BZPOPMIN z 0.01
     a!: BZMPOP 0.01 1 z MIN",
    // WATCH is triggered by a delivery, but not by blocking.
    "a: BRPOPLPUSH src dst 0
     w: WATCH dst; MULTI; GET x; EXEC
     w: WATCH dst; RPUSH src a; MULTI; GET x; EXEC",
];

/// Several clients in a scripted order, with redis-server as the oracle.
// Promise: reference/guarantees.md#blocking-commands
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn blocked_clients_are_served_as_in_redis() {
    let oracle = Peer::oracle();
    let (_scratch, node) = standalone_node();
    for protocol in [2, 3] {
        for script in SCRIPTS {
            let mut play = Play::start([node.address(), oracle.address()], protocol);
            for line in script.lines() {
                play.step(line.trim());
            }
            play.end();
        }
    }
    node.stop();
}

/// Test cases: each client's blocking command, the writes that follow, and each client's reply from
/// redis-server 8.8. An empty reply means that the client stays blocked.
const SEVERAL_KEYS: &[(&[&str], &str, &[&str])] = &[
    (&["BLPOP b a 0"], BOTH, &["b 2"]),
    (&["BLPOP b a 0"], "RPUSH a 1; RPUSH b 2", &["a 1"]),
    (&["BLPOP b a 0"], "EVAL redis.call('rpush','a',1)redis.call('rpush','b',2) 0", &["b 2"]),
    (&["BLPOP b a 0", "BLPOP b 0"], BOTH, &["b 2", ""]),
    (&["BLPOP b 0", "BLPOP b a 0"], BOTH, &["", "b 2"]),
    (&["BLPOP b a 0", "BLPOP b a 0", "BLPOP a 0"], BOTH, &["b 2", "a 1", ""]),
    // The second client gets the element that the first one leaves, before the writer's next
    // command runs.
    (&["BLPOP b a 0", "BLPOP a 0"], "MULTI; RPUSH a 1; RPUSH b 2; EXEC; LPOP a", &["b 2", "a 1"]),
    (&["BLMOVE a b LEFT LEFT 0", "BLPOP b a 0"], "RPUSH a 1 2", &["1", "b 1"]),
    (&["BLPOP b a 0"], "SET b 2; RPUSH a 1", &["WRONGTYPE"]),
    (&["BLPOP a b 0"], "SET b 2; RPUSH a 1", &["a 1"]),
    (&["BLPOP b a 0"], "SET b 2; LPUSHX a 2", &[""]),
    (&["BLMPOP 0 2 b a LEFT COUNT 2"], BOTH, &["b 2"]),
    (&["BZPOPMIN b a 0"], "MULTI; ZADD a 1 x; ZADD b 2 y; EXEC", &["b y 2"]),
    (&["BZMPOP 0 2 b a MIN"], "MULTI; ZADD a 1 x; ZADD b 2 y; EXEC", &["b y 2"]),
    (
        &["XREAD BLOCK 0 STREAMS b a $ $"],
        "MULTI; XADD a 1-1 f v; XADD b 2-2 f v; EXEC",
        &["b 2-2 f v a 1-1 f v"],
    ),
];
const BOTH: &str = "MULTI; RPUSH a 1; RPUSH b 2; EXEC";

/// Flattens a reply to its strings, or to its error code.
fn flat(reply: &Reply) -> String {
    match reply {
        Reply::List(_, Some(parts)) => parts.iter().map(flat).collect::<Vec<_>>().join(" "),
        reply => reply.text().split(' ').next().unwrap_or_default().to_owned(),
    }
}

// Promise: reference/guarantees.md#blocking-commands
#[test]
#[ignore = "slow"]
fn the_first_key_in_the_clients_order_serves() {
    let (_scratch, node) = standalone_node();
    let words = |command: &'static str| command.split(' ').collect::<Vec<_>>();
    for (waits, writes, wanted) in SEVERAL_KEYS {
        let mut writer = node.connect();
        writer.call(&["FLUSHALL"]).expect("answered");
        let waiting: Vec<_> = waits.iter().map(|wait| blocked(&node, &words(wait))).collect();
        writes.split("; ").for_each(|write| writer.queue(&words(write)));
        writer.flush().expect("it takes them");
        writes.split("; ").for_each(|_| assert!(!writer.receive().expect("a reply").is_error()));
        for ((mut conn, id), wanted) in waiting.into_iter().zip(*wanted) {
            if wanted.is_empty() {
                assert_eq!(ask(&node, &["CLIENT", "UNBLOCK", &id]).int(), Some(1), "{waits:?}");
                conn.receive().expect("a reply");
            } else {
                assert_eq!(flat(&conn.receive().expect("a reply")), *wanted, "{waits:?}: {writes}");
            }
        }
    }
    node.stop();
}

/// Generates a random line for three keys, five blocking clients and one writer. Clients block on
/// several keys only if the oracle `tries_all_keys`.
fn any_line(rng: &mut Rng, play: &Play, tries_all_keys: bool) -> String {
    let key = |rng: &mut Rng| *rng.pick(&["k1", "k2", "k3"]);
    let end = |rng: &mut Rng| *rng.pick(&["LEFT", "RIGHT"]);
    let (a, b) = (key(rng), key(rng));
    let free: Vec<char> = ('a'..='e').filter(|client| !play.is_waiting(*client)).collect();
    if !free.is_empty() && rng.once_in(2) {
        let client = rng.pick(&free);
        let (second, third) = if tries_all_keys { (b, "k1") } else { (a, a) };
        let command = match rng.below(8) {
            0 => format!("BLPOP {a} 0"),
            1 => format!("BRPOP {a} {second} 0"),
            2 => format!("BLPOP {a} {second} {third} 0"),
            3 => format!("BLMOVE {a} {b} {} {} 0", end(rng), end(rng)),
            4 => format!("BRPOPLPUSH {a} {b} 0"),
            5 => format!("BLMPOP 0 2 {a} {second} {} COUNT {}", end(rng), 1 + rng.below(3)),
            6 => format!("BZPOPMIN {a} {second} 0"),
            _ => format!("BZMPOP 0 1 {a} MAX COUNT 2"),
        };
        return format!("{client}: {command}");
    }
    let writes = (0..1 + rng.below(3)).map(|_| {
        let (a, b, n) = (key(rng), key(rng), rng.below(100));
        match rng.below(14) {
            0 | 1 => format!("RPUSH {a} {n}"),
            2 => format!("LPUSH {a} {n} x{n}"),
            3 => format!("RPUSH {a} {n} y{n} z{n}"),
            4 => format!("LPOP {a}"),
            5 => format!("DEL {a}"),
            6 => format!("ZADD {a} {n} m{n}"),
            7 => format!("ZADD {a} 1 m1 2 m2"),
            8 => format!("LMOVE {a} {b} LEFT RIGHT"),
            9 => format!("LRANGE {a} 0 -1"),
            10 => format!("LPUSHX {a} {n}"),
            11 => format!("LREM {a} 1 {n}"),
            12 => format!("EXISTS {a} {b}"),
            _ => format!("RPUSH other {n}; RENAME other {a}"),
        }
    });
    let writes: Vec<String> = writes.collect();
    match rng.once_in(4) {
        true => format!("w: MULTI; {}; EXEC", writes.join("; ")),
        false => format!("w: {}", writes.join("; ")),
    }
}

/// Compares random sequences of blocking commands and writes with redis-server.
// Promise: reference/guarantees.md#blocking-commands
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn any_order_of_clients_ends_as_in_redis() {
    let oracle = Peer::oracle();
    let (_scratch, node) = standalone_node();
    // Before 7.2 Redis tries only the key that has changed.
    let about = oracle.connect().call(&["INFO", "server"]).expect("answered").text();
    let tries_all_keys =
        !["redis_version:6.", "redis_version:7.0."].iter().any(|old| about.contains(old));
    for seed in seeds(25) {
        println!("CAIRN_SEED={seed}");
        let mut rng = Rng::new(seed);
        let mut play = Play::start([node.address(), oracle.address()], 2 + (seed % 2) as u8);
        for _ in 0..60 {
            let line = any_line(&mut rng, &play, tries_all_keys);
            play.step(&line);
        }
        play.end();
    }
    node.stop();
}

/// Returns a blocked connection and its client id.
fn blocked(server: &dyn Server, command: &[&str]) -> (Conn, String) {
    let mut conn = Conn::open(server.address()).expect("it listens");
    let id = conn.call(&["CLIENT", "ID"]).expect("answered").text();
    conn.queue(command);
    conn.flush().expect("sent");
    assert!(
        eventually(TIMEOUT, || scenario_runner::is_blocked(server.address(), &id)),
        "{command:?}"
    );
    (conn, id)
}

fn ask(node: &Node, request: &[&str]) -> Reply {
    node.connect().call(request).expect("the node answers")
}

// Promise: reference/guarantees.md#blocking-commands
#[test]
fn a_wait_ends_by_command() {
    let (_scratch, node) = standalone_node();
    let (mut timed, id) = blocked(&node, &["BLPOP", "l", "0"]);
    assert_eq!(node.info("blocked_clients"), "1");
    assert_eq!(ask(&node, &["CLIENT", "UNBLOCK", &id]).int(), Some(1));
    assert!(timed.receive().expect("answered").is_null());
    assert_eq!(ask(&node, &["CLIENT", "UNBLOCK", &id]).int(), Some(0), "it does not wait");
    let (mut failed, id) = blocked(&node, &["BZPOPMIN", "z", "100"]);
    assert_eq!(ask(&node, &["CLIENT", "UNBLOCK", &id, "error"]).int(), Some(1));
    let wanted = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
    assert_eq!(failed.receive().expect("answered").text(), wanted);
    // The connection remains usable afterwards.
    assert_eq!(failed.call(&["PING"]).expect("answered").text(), "PONG");
    let (killed, id) = blocked(&node, &["BLPOP", "l", "0"]);
    assert_eq!(ask(&node, &["CLIENT", "KILL", "ID", &id]).int(), Some(1));
    assert!(eventually(TIMEOUT, || killed.is_closed()));
    let (gone, _) = blocked(&node, &["BLPOP", "l", "0"]);
    drop(gone);
    assert!(eventually(TIMEOUT, || node.info("blocked_clients") == "0"));
    // None of these clients is still waiting for an element.
    assert_eq!(ask(&node, &["RPUSH", "l", "a"]).int(), Some(1));
    assert_eq!(ask(&node, &["LLEN", "l"]).int(), Some(1));
    node.stop();
}

#[test]
#[ignore = "slow"]
fn commands_after_a_blocked_command_run_in_order() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    conn.queue(&["RPUSH", "other", "x"]);
    conn.queue(&["BLPOP", "l", "0"]);
    conn.queue(&["LLEN", "l"]);
    conn.queue(&["BLPOP", "l", "0"]);
    conn.flush().expect("sent");
    assert_eq!(conn.receive().expect("what came before is answered at once").int(), Some(1));
    assert!(eventually(TIMEOUT, || node.info("blocked_clients") == "1"));
    conn.queue(&["PING"]);
    conn.flush().expect("sent");
    ask(&node, &["RPUSH", "l", "1", "2", "3"]);
    let replies: Vec<Reply> = (0..4).map(|_| conn.receive().expect("answered")).collect();
    assert_eq!(replies[0].items()[1].text(), "1");
    assert_eq!(replies[1].int(), Some(2));
    assert_eq!(replies[2].items()[1].text(), "2");
    assert_eq!(replies[3].text(), "PONG");
    // With CLIENT REPLY SKIP, the popped element is discarded, as in Redis.
    conn.queue(&["CLIENT", "REPLY", "SKIP"]);
    conn.queue(&["BLPOP", "l", "0"]);
    conn.queue(&["LLEN", "l"]);
    conn.flush().expect("sent");
    assert_eq!(conn.receive().expect("answered").int(), Some(0));
    node.stop();
}

/// Available elements are popped at once. The first pop that finds none blocks the rest of the
/// pipeline.
#[test]
fn pipelined_pops_drain_the_list_and_then_block() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    ask(&node, &["RPUSH", "l", "1", "2"]);
    for _ in 0..4 {
        conn.queue(&["BRPOP", "none", "l", "0"]);
    }
    conn.queue(&["SET", "behind", "x"]);
    conn.flush().expect("sent");
    let mut next = || conn.receive().expect("answered").items()[1].text();
    assert_eq!([next(), next()], ["2", "1"]);
    assert!(eventually(TIMEOUT, || node.info("blocked_clients") == "1"));
    assert_eq!(ask(&node, &["EXISTS", "behind"]).int(), Some(0));
    // A client that blocks later does not overtake the pipelining client.
    let (mut other, _) = blocked(&node, &["BRPOP", "l", "0"]);
    ask(&node, &["RPUSH", "l", "3"]);
    assert_eq!(next(), "3");
    ask(&node, &["RPUSH", "l", "4"]);
    assert_eq!(other.receive().expect("answered").items()[1].text(), "4");
    ask(&node, &["RPUSH", "none", "5"]);
    assert_eq!(next(), "5");
    assert_eq!(conn.receive().expect("answered").text(), "OK");
    assert!(node.info("cmdstat_brpop").starts_with("calls=5,"), "{}", node.info("cmdstat_brpop"));
    node.stop();
}

#[test]
fn shutdown_closes_blocked_clients_without_popping() {
    let scratch = Scratch::new(Medium::File);
    let node = NodeOptions::new(scratch.path()).start();
    let (conn, _) = blocked(&node, &["BLPOP", "l", "0"]);
    let (options, status) = node.stop();
    assert!(status.success() && conn.is_closed());
    let node = options.start();
    ask(&node, &["RPUSH", "l", "a"]);
    assert_eq!(ask(&node, &["LLEN", "l"]).int(), Some(1));
    node.stop();
}

/// Concurrent blocked workers receive each job exactly once.
// Promise: reference/guarantees.md#blocking-commands
#[test]
#[ignore = "slow"]
fn no_element_is_lost_or_delivered_twice() {
    const JOBS: u64 = 3000;
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let address = node.address();
        let work = move || {
            let mut conn = Conn::open(address).expect("it listens");
            let mut done = Vec::new();
            loop {
                let job = conn.call(&["BLPOP", "urgent", "jobs", "0"]).expect("answered");
                match job.items()[1].text().parse::<u64>() {
                    Ok(job) => done.push(job),
                    Err(_) => return done,
                }
            }
        };
        let workers: Vec<_> = (0..8).map(|_| std::thread::spawn(work)).collect();
        let mut conn = node.connect();
        for job in 0..JOBS {
            let queue = if job % 3 == 0 { "urgent" } else { "jobs" };
            conn.queue(&["RPUSH", queue, &job.to_string()]);
            if job % 17 == 0 {
                conn.flush().expect("sent");
            }
        }
        workers.iter().for_each(|_| conn.queue(&["RPUSH", "jobs", "end"]));
        conn.flush().expect("sent");
        let done = workers.into_iter().map(|worker| worker.join().expect("it works"));
        let mut done: Vec<u64> = done.flatten().collect();
        done.sort_unstable();
        assert_eq!(done, (0..JOBS).collect::<Vec<_>>(), "{medium:?}");
        assert_eq!(ask(&node, &["EXISTS", "jobs", "urgent"]).int(), Some(0));
        node.stop();
    }
}

#[test]
#[ignore = "slow"]
fn a_thousand_blocked_clients_cost_little() {
    let (_scratch, node) = standalone_node();
    let before = node.anonymous_bytes();
    let waiting: Vec<Conn> = (0..1000)
        .map(|at| {
            let mut conn = node.connect();
            conn.queue(&["BLPOP", &format!("queue:{at}"), "shared", "0"]);
            conn.flush().expect("sent");
            conn
        })
        .collect();
    assert!(eventually(TIMEOUT, || node.info("blocked_clients") == "1000"));
    let each = node.anonymous_bytes().saturating_sub(before) / 1000;
    assert!(each < 24 << 10, "{each} bytes for each");
    let (since, cpu) = (Instant::now(), process::cpu_seconds(node.pid()));
    std::thread::sleep(Duration::from_secs(1));
    let share = (process::cpu_seconds(node.pid()) - cpu) / since.elapsed().as_secs_f64();
    assert!(share < 0.2, "{share} of a core while nothing happens");
    for (at, mut conn) in waiting.into_iter().enumerate().rev() {
        ask(&node, &["RPUSH", &format!("queue:{at}"), "x"]);
        assert_eq!(conn.receive().expect("answered").items()[1].text(), "x");
    }
    node.stop();
}

/// Expects Redis 7.2's error. Debian's redis-server is older and uses another message.
#[test]
#[ignore = "slow"]
fn blocked_xreadgroup_fails_when_its_group_is_deleted() {
    let (_scratch, node) = standalone_node();
    let mut other = node.connect();
    let await_blocked = |count: &str| {
        while node.info("blocked_clients") != count {
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    // A client blocked on a list of that name is first in the queue, and is not woken.
    let mut first = node.connect();
    first.queue(&["BLPOP", "s", "0"]);
    first.flush().expect("sent");
    await_blocked("1");
    for end in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 5", "DEL s", "PEXPIRE s 50"] {
        other.call(&["FLUSHALL"]).expect("answered");
        other.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]).expect("answered");
        let mut reader = node.connect();
        reader.queue(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]);
        reader.flush().expect("sent");
        await_blocked("2");
        other.say(end);
        let told = reader.receive().expect("answered").text();
        assert!(told.starts_with("NOGROUP No such key 's'"), "{end}: {told}");
    }
}

/// A blocked CLAIM is served when an entry has been idle long enough, or is released with XNACK.
#[test]
#[ignore = "slow"]
fn blocked_claim_gets_idle_and_released_entries() {
    let (_scratch, node) = standalone_node();
    let (mut other, mut reader) = (node.connect(), node.connect());
    let ask = |conn: &mut Conn, line: &str| conn.say(line);
    ask(&mut other, "XADD s 1 f v");
    ask(&mut other, "XGROUP CREATE s g 0");
    ask(&mut other, "XREADGROUP GROUP g other STREAMS s >");
    let since = Instant::now();
    let found = ask(&mut reader, "XREADGROUP GROUP g c BLOCK 0 CLAIM 300 STREAMS s >");
    let entry = found.items()[0].items()[1].items()[0].items().to_vec();
    assert_eq!((entry[0].text().as_str(), entry[3].int()), ("1-0", Some(1)));
    assert!(entry[2].int() >= Some(300) && since.elapsed() >= Duration::from_millis(290));
    reader.queue(
        &"XREADGROUP GROUP g c BLOCK 0 CLAIM 3600000 STREAMS s >".split(' ').collect::<Vec<_>>(),
    );
    reader.flush().expect("sent");
    assert!(eventually(TIMEOUT, || node.info("total_blocking_keys_on_nokey") == "1"));
    assert_eq!(ask(&mut other, "XNACK s g FAIL IDS 1 1").int(), Some(1));
    let found = reader.receive().expect("answered");
    assert_eq!(found.items()[0].items()[1].items()[0].items()[0].text(), "1-0");
    assert!(eventually(TIMEOUT, || node.info("total_blocking_keys") == "0"));
}
