//! Client-side caching (CLIENT TRACKING), compared with redis-server and through a follower. Also
//! MONITOR and CLIENT PAUSE.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::Cluster;
use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

use super::pubsub::{drain_until_ping, is_hello_reply};

/// A marker key. Its invalidation follows those of all earlier changes.
const MARKER_KEY: &str = "~settled";

/// Several connections to a server. The first uses RESP2, and the others RESP3.
struct Scenario {
    conns: Vec<Conn>,
    ids: Vec<String>,
    /// Receives the invalidations of [`MARKER_KEY`].
    listener: Conn,
}

impl Scenario {
    fn of(address: SocketAddr) -> Scenario {
        let open = |proto| Conn::open_with(address, proto).expect("it listens");
        // Advance the client ids so that they cannot collide with other numbers in replies.
        (0..1000).for_each(|_| drop(Conn::open(address).expect("it listens")));
        let mut conns: Vec<Conn> = [2, 3, 3, 3].map(open).into();
        let id = |conn: &mut Conn| conn.call(&["CLIENT", "ID"]).expect("answered").text();
        let ids = conns.iter_mut().map(id).collect();
        let mut listener = open(3);
        let track = ["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", MARKER_KEY];
        listener.call(&track).expect("answered");
        Scenario { conns, ids, listener }
    }

    /// Sends a step's requests on one connection and returns what each connection received. `idN`
    /// stands for the client id of connection N.
    fn play(&mut self, number: usize, step: &str) -> String {
        let (who, requests) = step.split_once(' ').expect("a number and requests");
        let who: usize = who.parse().expect("a number");
        let id = |word: &str| match word.strip_prefix("id") {
            Some(at) => self.ids[at.parse::<usize>().expect("a connection")].clone(),
            None => word.to_owned(),
        };
        for request in requests.split("; ") {
            let words: Vec<String> = request.split(' ').map(id).collect();
            self.conns[who].queue(&words);
        }
        let mut sent = format!("{step}:");
        let word = format!("settled-{number}");
        let mut replies = drain_until_ping(&mut self.conns[who], &word);
        self.listener.queue(&["SET", MARKER_KEY, &word]);
        self.listener.flush().expect("it is taken");
        // The listener also receives invalidations for flushes.
        let (mut is_answered, mut is_told) = (false, false);
        while !(is_answered && is_told) {
            let reply = self.listener.receive().expect("answered or told");
            is_answered |= reply.items().is_empty();
            is_told |= reply.items().get(1).is_some_and(|keys| !keys.is_null());
        }
        for (at, conn) in self.conns.iter_mut().enumerate() {
            let mut all = if at == who { std::mem::take(&mut replies) } else { Vec::new() };
            all.extend(drain_until_ping(conn, &word));
            all.retain(|reply| !is_hello_reply(reply));
            sent.push_str(&format!("\n  {at} is sent {all:?}"));
        }
        for (at, id) in self.ids.iter().enumerate() {
            sent = sent.replace(&format!(":{id}"), &format!(":id{at}"));
        }
        sent
    }
}

const STEPS: &[&str] = &[
    "1 CLIENT TRACKINGINFO; CLIENT GETREDIR; CLIENT CACHING YES",
    "1 CLIENT TRACKING ON; CLIENT TRACKINGINFO; CLIENT GETREDIR; CLIENT CACHING YES",
    "2 MSET a 1 b 2 c 3",
    "1 GET a; MGET a b; EXISTS nosuch",
    "2 SET a 2",
    "2 SET a 3",
    "2 SET nosuch 1; DEL b c",
    "1 GET a; HGETALL h; LRANGE l 0 -1",
    "2 HSET h f 1; RPUSH l x; EXPIRE a 100",
    "1 MULTI; GET a; GET c; EXEC",
    "2 SET c 1; RENAME a b",
    "1 GET b",
    "2 FLUSHALL",
    "1 CLIENT TRACKING ON NOLOOP; CLIENT TRACKINGINFO; GET a; SET a 1; GET a",
    "2 SET a 2",
    "1 CLIENT TRACKING OFF; GET a; CLIENT TRACKINGINFO",
    "2 SET a 3",
    "1 CLIENT TRACKING ON OPTIN; GET a; CLIENT CACHING YES; GET b; GET c; CLIENT CACHING NO",
    "1 CLIENT CACHING YES; CLIENT TRACKINGINFO; MULTI; GET d; GET e; EXEC; GET f",
    "2 MSET a 1 b 1 c 1 d 1 e 1 f 1",
    "1 CLIENT CACHING YES; CLIENT TRACKING OFF; CLIENT TRACKING ON OPTOUT; GET a",
    "2 SET a 2",
    "1 CLIENT TRACKING OFF; CLIENT TRACKING ON OPTIN",
    "1 CLIENT TRACKING ON OPTOUT; CLIENT TRACKING ON BCAST; CLIENT TRACKING OFF",
    "1 CLIENT TRACKING ON OPTOUT; GET a; CLIENT CACHING NO; CLIENT TRACKINGINFO; GET b",
    "2 MSET a 1 b 1",
    "1 CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST PREFIX a PREFIX b; CLIENT TRACKINGINFO",
    "2 SET a1 1",
    "2 SET b1 1",
    "2 SET c1 1",
    "1 CLIENT TRACKING ON BCAST PREFIX a1; CLIENT TRACKING ON BCAST PREFIX x PREFIX xy",
    "1 CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST PREFIX a NOLOOP; SET a1 1",
    "2 SET a1 2",
    "1 CLIENT TRACKING OFF",
    "0 CLIENT TRACKING ON; GET a; CLIENT GETREDIR",
    "2 SET a 1",
    "0 CLIENT TRACKING ON REDIRECT id3; GET a; CLIENT GETREDIR; CLIENT TRACKINGINFO",
    "2 SET a 1",
    "3 HELLO 2; SUBSCRIBE __redis__:invalidate",
    "0 GET a; GET b",
    "2 SET a 1",
    "2 FLUSHDB",
    "0 CLIENT TRACKING ON REDIRECT 99999999; CLIENT TRACKING ON PREFIX a; CLIENT TRACKING x",
    "0 CLIENT TRACKING ON OPTIN OPTOUT; CLIENT TRACKING ON REDIRECT; CLIENT TRACKING ON BCAST",
    "0 RESET; CLIENT TRACKINGINFO",
];

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn invalidations_match_redis() {
    let oracle = Peer::oracle();
    let (_scratch, node) = standalone_node();
    let mut scenes = [node.address(), oracle.address()].map(Scenario::of);
    for (number, step) in STEPS.iter().enumerate() {
        let [ours, theirs] = scenes.each_mut().map(|scene| scene.play(number, step));
        assert_eq!(ours, theirs);
    }
}

/// Returns the keys of the next invalidation, or `None` if it covers all keys.
fn next_invalidation(conn: &mut Conn) -> Option<Vec<String>> {
    let message = conn.receive().expect("it is told");
    let [kind, keys] = message.items() else { panic!("{message:?}") };
    assert_eq!(kind.text(), "invalidate");
    let names = keys.items().iter().map(cairn_tests::resp::Reply::text).collect();
    (!keys.is_null()).then_some(names)
}

#[test]
#[ignore = "slow"]
fn expiry_rollback_and_table_overflow_invalidate_keys() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("tracking-table-max-keys", "3").start();
    let mut conn = Conn::open_with(node.address(), 3).expect("it listens");
    let mut other = node.connect();
    let ask = |conn: &mut Conn, request: &str| conn.say(request);
    ask(&mut conn, "CLIENT TRACKING ON");
    // Retry until a key is read before it expires, however slow the machine is.
    let goes = (0..).map(|number| format!("goes-{number}")).find(|key| {
        ask(&mut other, &format!("SET {key} 1 PX 500"));
        conn.queue(&["GET", key]);
        conn.flush().expect("it is taken");
        // An earlier key's invalidation may arrive first.
        let replies = || conn.receive().expect("answered or told");
        let reply = std::iter::repeat_with(replies).find(|reply| reply.items().is_empty());
        reply.is_some_and(|reply| reply.text() == "1")
    });
    let goes = goes.expect("one of them");
    while next_invalidation(&mut conn) != Some(vec![goes.clone()]) {}
    ask(&mut other, "SET a 1");
    ask(&mut other, "CAIRN.SNAPSHOT CREATE before");
    ask(&mut other, "SET a 2");
    assert_eq!(ask(&mut conn, "GET a").text(), "2");
    ask(&mut other, "CAIRN.SNAPSHOT ROLLBACK before");
    // Skip late invalidations of earlier reads.
    while next_invalidation(&mut conn).is_some() {}
    assert_eq!(ask(&mut conn, "GET a").text(), "1");
    ask(&mut conn, "MGET b c");
    assert_eq!(node.info("tracking_total_keys"), "3");
    ask(&mut conn, "GET d");
    assert_eq!(next_invalidation(&mut conn).map(|keys| keys.len()), Some(1));
    assert_eq!(node.info("tracking_total_keys"), "3");
    ask(&mut other, "CONFIG SET tracking-table-max-keys 1");
    // Two keys are evicted from the table without any further command.
    assert_eq!([(); 2].map(|()| next_invalidation(&mut conn).map(|keys| keys.len())), [Some(1); 2]);
    assert_eq!(node.info("tracking_total_keys"), "1");
    drop(conn);
    assert!(eventually(Duration::from_secs(60), || node.info("tracking_clients") == "0"));
}

/// A client of a follower caches a counter while another client updates it. It must end up with the
/// final value.
// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn no_invalidation_is_missed_through_a_follower() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let mut conn =
        Conn::open_with(cluster.node((leader + 1) % 3).address(), 3).expect("it listens");
    conn.call(&["CLIENT", "TRACKING", "ON"]).expect("answered");
    let mut writer = cluster.node((leader + 2) % 3).connect();
    let last = 2000;
    let writing = std::thread::spawn(move || {
        (1..=last).for_each(|number| {
            let reply = writer.call(&["SET", "n", &number.to_string()]).expect("answered");
            assert_eq!(reply.text(), "OK");
        });
    });
    let mut kept = None;
    while kept != Some(last) {
        conn.queue(&["GET", "n"]);
        conn.flush().expect("it is taken");
        // Skip invalidations of the previous value until the reply arrives.
        let reply = loop {
            let reply = conn.receive().expect("answered, or told before the patience is over");
            if reply.items().is_empty() {
                break reply;
            }
        };
        kept = reply.text().parse().ok();
        if kept != Some(last) {
            // Another write will follow, so an invalidation must arrive.
            assert_eq!(next_invalidation(&mut conn), Some(vec!["n".to_owned()]), "kept {kept:?}");
        }
    }
    writing.join().expect("all was written");
}

#[needs(redis)]
#[test]
fn monitor_matches_redis() {
    let oracle = Peer::oracle();
    let (_scratch, node) = standalone_node();
    let requests = [
        "SET a 1",
        "get a",
        "nosuch x",
        "GET",
        "MULTI",
        "SET b 1",
        "GET b",
        "PING",
        "EXEC",
        "MULTI",
        "GET b",
        "EXEC",
        "AUTH hidden",
        "HELLO 3 AUTH default hidden",
        "CONFIG GET port",
        "CLIENT ID",
        "CLIENT LIST",
        "PING",
        "KEYS x*",
        "PUBLISH a b",
        "SELECT 3",
        "MGET a b",
        "LCS a b",
        "EVAL redis.call('set','a',1)redis.pcall('nosuch')redis.call('select',4)redis.call('get','a') 0",
        // This script is interrupted after a millisecond and executed again.
        "EVAL redis.call('incr','a')for\ti=1,1e6\tdo\tend;redis.call('time') 0",
        "BLPOP none 0.01",
        "DEL last",
    ];
    let [ours, theirs] = [node.address(), oracle.address()].map(|address| {
        let [mut monitor, mut conn] = [(); 2].map(|()| Conn::open(address).expect("it listens"));
        assert_eq!(monitor.call(&["MONITOR"]).expect("answered").text(), "OK");
        let requests = requests.map(|request| request.split(' ').collect::<Vec<_>>());
        requests.iter().for_each(|request| drop(conn.call(request).expect("answered")));
        let mut lines = Vec::new();
        while !lines.last().is_some_and(|line: &String| line.ends_with("\"last\"")) {
            let line = monitor.receive().expect("it is shown").text();
            let (time, rest) = line.split_once(" [").expect("a time");
            let (seconds, micros) = time.split_once('.').expect("microseconds");
            assert!(seconds.parse::<u64>().is_ok() && micros.len() == 6, "{line}");
            let (from, command) = rest.split_once("] ").expect("who asks");
            let db = from.split_once(" 127.0.0.1:").map_or(from, |(db, _)| db);
            lines.push(format!("{db} {command}"));
        }
        let refused = monitor.call(&["GET", "a"]).expect("answered");
        assert_eq!(monitor.call(&["RESET"]).expect("answered").text(), "RESET");
        conn.call(&["GET", "a"]).expect("answered");
        (lines, refused, monitor.call(&["GET", "nosuch"]).expect("answered"))
    });
    assert_eq!(ours, theirs);
}

#[test]
fn a_pause_blocks_clients_until_unpause_or_timeout() {
    let (_scratch, node) = standalone_node();
    let [mut conn, mut other] = [(); 2].map(|()| node.connect());
    let ask = |conn: &mut Conn, request: &str| conn.say(request).text();
    assert_eq!(ask(&mut conn, "CLIENT PAUSE 100000 WRITE"), "OK");
    assert_eq!(ask(&mut conn, "EXISTS a"), "0");
    // The reply to the first command shows that the node has received both.
    ["STRLEN a", "SET a 1"]
        .iter()
        .for_each(|request| other.queue(&request.split(' ').collect::<Vec<_>>()));
    other.flush().expect("it is taken");
    assert_eq!(other.receive().expect("answered").text(), "0");
    assert_eq!(ask(&mut conn, "EXISTS a"), "0");
    assert_eq!(ask(&mut conn, "CLIENT UNPAUSE"), "OK");
    assert_eq!(other.receive().expect("it goes on").text(), "OK");
    let start = Instant::now();
    assert_eq!(ask(&mut conn, "CLIENT PAUSE 300"), "OK");
    assert_eq!(ask(&mut other, "PING"), "PONG");
    assert!(start.elapsed() >= Duration::from_millis(300));
    for (request, text) in [
        ("CLIENT PAUSE x", "ERR timeout is not an integer or out of range"),
        ("CLIENT PAUSE -1", "ERR timeout is negative"),
        ("CLIENT PAUSE 1 foo", "ERR CLIENT PAUSE mode must be WRITE or ALL"),
    ] {
        assert_eq!(ask(&mut conn, request), text);
    }
}

/// CLIENT PAUSE WRITE blocks the same commands as in Redis 8.8.
#[test]
#[ignore = "slow"]
fn a_write_pause_blocks_all_commands_that_may_write() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let mut ask = |request: &[&str]| conn.call(request).expect("answered");
    ask(&["RPUSH", "l", "a", "b"]);
    let rows: &[(bool, &[&str])] = &[
        (true, &["EVAL", "return 1", "0"]),
        (true, &["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"]),
        (true, &["FCALL", "f", "0"]),
        (true, &["FUNCTION", "FLUSH"]),
        (true, &["PUBLISH", "news", "x"]),
        (true, &["SPUBLISH", "news", "x"]),
        (true, &["PFCOUNT", "h"]),
        (true, &["BLPOP", "l", "1"]),
        (true, &["LPOP", "l"]),
        (false, &["EVAL", "#!lua flags=no-writes\nreturn 1", "0"]),
        (false, &["EVAL_RO", "return 1", "0"]),
        (false, &["EVALSHA_RO", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"]),
        (false, &["FCALL_RO", "f", "0"]),
        (false, &["SCRIPT", "EXISTS", "x"]),
        (false, &["LRANGE", "l", "0", "-1"]),
        (false, &["SUBSCRIBE", "news"]),
    ];
    for in_transaction in [false, true] {
        for (waits, request) in rows {
            let is_queued = in_transaction && request[0] != "SUBSCRIBE";
            let mut other = node.connect();
            if is_queued {
                other.call(&["MULTI"]).expect("answered");
                assert_eq!(other.call(request).expect("answered").text(), "QUEUED");
            }
            // The flags of a script in a transaction are ignored.
            let waits = *waits || is_queued && request[0] == "EVAL";
            assert_eq!(ask(&["CLIENT", "PAUSE", "100000", "WRITE"]).text(), "OK");
            let sent: &[&str] = if is_queued { &["EXEC"] } else { request };
            other.queue(sent);
            other.flush().expect("it is taken");
            if waits {
                other.stream().set_read_timeout(Some(Duration::from_millis(30))).expect("a socket");
                assert!(other.stream().peek(&mut [0]).is_err(), "{request:?} goes on");
                other.stream().set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
                ask(&["CLIENT", "UNPAUSE"]);
            }
            other.receive().expect("answered");
            ask(&["CLIENT", "UNPAUSE"]);
        }
    }
}

/// Sends a PING and returns the keys invalidated before its reply.
fn drain_invalidations(conn: &mut Conn) -> Vec<String> {
    conn.queue(&["PING"]);
    conn.flush().expect("it is taken");
    let mut told = Vec::new();
    loop {
        let reply = conn.receive().expect("answered or told");
        match reply.items() {
            [_, keys] => told.extend(keys.items().iter().map(cairn_tests::resp::Reply::text)),
            _ => return told,
        }
    }
}

/// A client that learns of a write out of band and then sends any command must get the invalidation
/// before the reply.
// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn an_invalidation_precedes_the_next_reply() {
    let (_scratch, node) = standalone_node();
    let mut writer = node.connect();
    let mut conn = Conn::open_with(node.address(), 3).expect("it listens");
    conn.call(&["CLIENT", "TRACKING", "ON"]).expect("answered");
    for number in 0..2000 {
        let key = format!("k{}", number % 7);
        conn.call(&["GET", &key]).expect("answered");
        writer.call(&["SET", &key, "v"]).expect("answered");
        assert_eq!(drain_invalidations(&mut conn), [key], "change {number}");
    }
    // The same holds with REDIRECT.
    let mut listener = Conn::open_with(node.address(), 3).expect("it listens");
    let id = listener.call(&["CLIENT", "ID"]).expect("answered").text();
    conn.call(&["CLIENT", "TRACKING", "OFF"]).expect("answered");
    conn.call(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id]).expect("answered");
    for number in 0..500 {
        conn.call(&["GET", "k"]).expect("answered");
        writer.call(&["SET", "k", "v"]).expect("answered");
        assert!(drain_invalidations(&mut conn).is_empty());
        listener.stream().set_nonblocking(true).expect("a socket");
        assert!(listener.stream().peek(&mut [0]).is_ok(), "change {number}");
        listener.stream().set_nonblocking(false).expect("a socket");
        assert_eq!(next_invalidation(&mut listener), Some(vec!["k".to_owned()]));
    }
}

/// A tracking mode, the requests, and the keys that are then expected to be invalidated.
type Row<'a> = (&'a str, &'a [&'a [&'a str]], &'a [&'a str]);

/// Reads in scripts are tracked as in Redis 8.8.
#[test]
fn reads_in_scripts_are_tracked() {
    let (_scratch, node) = standalone_node();
    assert_script_reads_are_tracked(&node);
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn reads_in_scripts_are_tracked_through_a_follower() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let follower = cluster.node((cluster.leader() + 1) % 3);
    assert_script_reads_are_tracked(follower);

    let mut conn = Conn::open_with(follower.address(), 3).expect("it listens");
    assert_eq!(conn.call(&["CLIENT", "TRACKING", "ON"]).expect("answered").text(), "OK");
    let too_many = "for i = 1, 300 do redis.call('get', string.rep('k', 1000) .. i) end return 1";
    assert_eq!(conn.call(&["EVAL", too_many, "0"]).expect("answered").int(), Some(1));
    assert_eq!(next_invalidation(&mut conn), None);
}

fn assert_script_reads_are_tracked(node: &Node) {
    const GET: &str = "return redis.call('get', KEYS[1])";
    let mut writer = node.connect();
    let rows: &[Row<'_>] = &[
        ("", &[&["EVAL", GET, "2", "a", "b"]], &["a"]),
        ("", &[&["EVAL_RO", "return 1", "2", "a", "b"]], &[]),
        (
            "",
            &[&["EVAL", "redis.call('incr', 'a') return redis.call('mget', 'c', 'd')", "0"]],
            &["c", "d"],
        ),
        ("", &[&["EVAL", "redis.call('get', 'a') error('no')", "0"]], &["a"]),
        ("", &[&["MULTI"], &["EVAL", GET, "1", "a"], &["GET", "b"], &["EXEC"]], &["a", "b"]),
        ("OPTIN", &[&["EVAL", GET, "1", "a"]], &[]),
        (
            "OPTIN",
            &[&["CLIENT", "CACHING", "YES"], &["EVAL", GET, "1", "a"], &["EVAL", GET, "1", "b"]],
            &["a"],
        ),
        (
            "OPTOUT",
            &[&["CLIENT", "CACHING", "NO"], &["EVAL", GET, "1", "a"], &["EVAL", GET, "1", "b"]],
            &["b"],
        ),
        ("", &[&["EVAL", "for i = 1, 1e6 do end return redis.call('get', 'd')", "0"]], &["d"]),
    ];
    for (mode, requests, wanted) in rows {
        let mut conn = Conn::open_with(node.address(), 3).expect("it listens");
        let track: Vec<&str> =
            ["CLIENT", "TRACKING", "ON", mode].into_iter().filter(|w| !w.is_empty()).collect();
        assert_eq!(conn.call(&track).expect("answered").text(), "OK");
        let requests: Vec<Vec<&str>> = requests.iter().map(|words| words.to_vec()).collect();
        conn.call_all(&requests).expect("answered");
        assert!(drain_invalidations(&mut conn).is_empty());
        for key in ["a", "b", "c", "d"] {
            writer.call(&["SET", key, "1"]).expect("answered");
        }
        // A follower may apply the writes after their replies.
        let mut local = node.connect();
        let marker = writer.call(&["INCR", "rows"]).expect("answered").text();
        local.call(&["READONLY"]).expect("answered");
        let has_applied = || local.call(&["GET", "rows"]).expect("answered").text() == marker;
        assert!(eventually(Duration::from_secs(30), has_applied));
        assert_eq!(drain_invalidations(&mut conn), *wanted, "{requests:?}");
    }
}

#[test]
fn a_transaction_tracks_the_reads_after_an_invalid_blocking_command() {
    let (_scratch, node) = standalone_node();
    let mut scenario = Scenario::of(node.address());
    scenario.play(0, "1 CLIENT TRACKING ON; MULTI; BLPOP queue never; GET cached; EXEC");
    let received = scenario.play(1, "2 SET cached new");
    assert!(received.contains("invalidate"), "{received}");
}
