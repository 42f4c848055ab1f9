//! Lua scripts, end to end: standalone, in a cluster, with concurrent clients, and in infinite
//! loops.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{assert_in_time, eventually};
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::rng::{self, Rng};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

/// Releases a lock if the caller still holds it, as client libraries do.
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
/// Increments a counter by read-modify-write.
const COUNT: &str = "local n = tonumber(redis.call('get', KEYS[1]) or '0') + 1 \
                     redis.call('set', KEYS[1], n) return n";
const INFINITE_LOOP: &str = "redis.call('set', 'half', 'done') while true do end";

fn refused(conn: &mut Conn, request: &[&str]) -> String {
    let reply = conn.call(request).expect("the node answers");
    assert!(reply.is_error(), "{request:?}: {reply:?}");
    reply.text()
}

fn start(scratch: &Scratch) -> Node {
    NodeOptions::new(scratch.path()).start()
}

// Promise: reference/guarantees.md#scripts
#[test]
fn scripts_survive_a_crash_and_a_flush() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = start(&scratch);
        let mut conn = node.connect();
        let release = ask(&mut conn, &["SCRIPT", "LOAD", RELEASE]).text();
        ask(&mut conn, &["EVAL", COUNT, "1", "n"]);
        ask(&mut conn, &["SET", "lock", "mine"]);
        assert_eq!(ask(&mut conn, &["EVALSHA", &release, "1", "lock", "other"]).int(), Some(0));
        assert_eq!(ask(&mut conn, &["EVALSHA", &release, "1", "lock", "mine"]).int(), Some(1));
        ask(&mut conn, &["FLUSHALL"]);
        let node = node.kill9().start();
        let mut conn = node.connect();
        assert_eq!(ask(&mut conn, &["EVALSHA", &release, "1", "lock", "mine"]).int(), Some(0));
        let exists = ask(&mut conn, &["SCRIPT", "EXISTS", &release, "nosuch"]);
        assert_eq!(exists.items().iter().map(Reply::int).collect::<Vec<_>>(), [Some(1), Some(0)]);
        assert_eq!(ask(&mut conn, &["DBSIZE"]).int(), Some(0));
        ask(&mut conn, &["SCRIPT", "FLUSH"]);
        let gone = refused(&mut conn, &["EVALSHA", &release, "1", "lock", "mine"]);
        assert_eq!(gone, "NOSCRIPT No matching script. Please use EVAL.");
        node.stop();
    }
}

/// Each script updates a string, a large list and a large hash. A standalone node on memory storage
/// applies these writes before it logs them.
// Promise: reference/guarantees.md#scripts
#[test]
#[ignore = "slow"]
fn scripts_are_atomic_and_durable_across_kills() {
    const ADD: &str = "local n = redis.call('incr', KEYS[1]) redis.call('rpush', 'list', n) \
                       redis.call('hset', 'hash', n, string.rep('x', 100)) return n";
    let seed = rng::seeds(1)[0];
    println!("replay with CAIRN_SEED={seed}");
    let (scratch, mut rng) = (Scratch::new(Medium::Memory), Rng::new(seed));
    let mut node = start(&scratch);
    for _ in 0..8 {
        let mut conn = node.connect();
        let adding = std::thread::spawn(move || {
            let (requests, mut last) = (vec![vec!["EVAL", ADD, "1", "n"]; 8], 0);
            while let Ok(replies) = conn.call_all(&requests) {
                last = replies[7].int().expect("a number");
            }
            last
        });
        std::thread::sleep(Duration::from_millis(50 + rng.below(150)));
        let options = node.kill9();
        let answered = adding.join().expect("it ends with the node");
        node = options.start();
        let mut conn = node.connect();
        let counts = [&["INCRBY", "n", "0"][..], &["LLEN", "list"], &["HLEN", "hash"]]
            .map(|request| ask(&mut conn, request).int().expect("a number"));
        assert!(counts == [counts[0]; 3] && counts[0] >= answered, "{counts:?} after {answered}");
    }
    node.stop();
    tool::check_deep(scratch.path()).assert_ok();
}

#[test]
fn script_writes_reach_watchers_subscribers_and_blocked_clients() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let (mut conn, mut other) = (node.connect(), node.connect());
    let push = ["EVAL", "return redis.call('rpush', KEYS[1], 'job')", "1", "queue"];
    ask(&mut conn, &["SCRIPT", "LOAD", push[1]]);

    other.queue(&["BLPOP", "queue", "0"]);
    other.flush().expect("it is taken");
    assert!(eventually(Duration::from_secs(10), || node.info("blocked_clients") == "1"));
    ask(&mut conn, &push);
    assert_eq!(other.receive().expect("the job comes").items()[1].text(), "job");

    ask(&mut other, &["WATCH", "queue"]);
    ask(&mut conn, &push);
    ask(&mut other, &["MULTI"]);
    assert!(ask(&mut other, &["EXEC"]).is_null());

    ask(&mut conn, &["CONFIG", "SET", "notify-keyspace-events", "El"]);
    ask(&mut other, &["SUBSCRIBE", "__keyevent@0__:rpush"]);
    ask(&mut conn, &push);
    assert_eq!(other.receive().expect("the event comes").items()[2].text(), "queue");
}

/// Increments one key by script from many clients. Returns the highest value that any of them saw.
fn count(addresses: &[SocketAddr], clients: usize, times: u64) -> u64 {
    std::thread::scope(|scope| {
        let counting = (0..clients).map(|client| {
            let address = addresses[client % addresses.len()];
            scope.spawn(move || {
                let mut conn = Conn::open(address).expect("the node listens");
                let mut last = 0;
                for _ in 0..times {
                    let told = ask(&mut conn, &["EVAL", COUNT, "1", "counter"]).int();
                    let told = told.expect("a number") as u64;
                    assert!(told > last, "{told} after {last}");
                    last = told;
                }
                last
            })
        });
        let counting: Vec<_> = counting.collect();
        counting.into_iter().map(|client| client.join().expect("counts")).max().unwrap_or(0)
    })
}

#[test]
#[ignore = "slow"]
fn concurrent_scripts_on_one_key_lose_no_update() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = start(&scratch);
        assert_eq!(count(&[node.address()], 20, 50), 1000);
        let node = node.kill9().start();
        assert_eq!(ask(&mut node.connect(), &["GET", "counter"]).text(), "1000");
        node.stop();
    }
}

#[test]
fn commands_around_a_script_keep_their_order() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    let requests: Vec<Vec<&str>> = [
        "SET k 1",
        "EVAL incr 0",
        "GET k",
        "INCR k",
        "MULTI",
        "INCR k",
        "EVAL incr 0",
        "GET k",
        "EXEC",
        "EVAL get 0",
        "GET k",
    ]
    .iter()
    .map(|request| request.split(' ').collect())
    .collect();
    let script = |word: &str| match word {
        "incr" => "return redis.call('incr', 'k')".to_owned(),
        "get" => "return redis.call('get', 'k')".to_owned(),
        word => word.to_owned(),
    };
    let requests: Vec<Vec<String>> =
        requests.iter().map(|words| words.iter().map(|word| script(word)).collect()).collect();
    let replies = conn.call_all(&requests).expect("the node answers");
    let numbers = |replies: &[Reply]| -> Vec<String> { replies.iter().map(Reply::text).collect() };
    assert_eq!(numbers(&replies[..4]), ["OK", "2", "2", "3"]);
    assert_eq!(numbers(replies[8].items()), ["4", "5", "5"]);
    assert_eq!(numbers(&replies[9..]), ["5", "5"]);
    // A transaction that contains a script respects WATCH.
    ask(&mut conn, &["WATCH", "k"]);
    ask(&mut node.connect(), &["EVAL", "return redis.call('incr', 'k')", "0"]);
    ask(&mut conn, &["MULTI"]);
    ask(&mut conn, &["EVAL", "return redis.call('set', 'k', 'x')", "0"]);
    assert!(ask(&mut conn, &["EXEC"]).is_null());
    assert_eq!(ask(&mut conn, &["GET", "k"]).text(), "6");
    node.stop();
}

// Promise: reference/guarantees.md#scripts
#[test]
#[ignore = "slow"]
fn an_endless_script_blocks_no_reader_and_has_no_effect() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("busy-reply-threshold", "300").start();
    let mut conn = node.connect();
    assert!(refused(&mut conn, &["SCRIPT", "KILL"]).starts_with("NOTBUSY"));
    ask(&mut conn, &["SET", "k", "v"]);
    let (address, mut slowest) = (node.address(), Duration::ZERO);
    std::thread::scope(|scope| {
        let endless = scope.spawn(move || {
            refused(
                &mut Conn::open(address).expect("the node listens"),
                &["EVAL", INFINITE_LOOP, "0"],
            )
        });
        std::thread::sleep(Duration::from_millis(50));
        let start = Instant::now();
        while start.elapsed() < Duration::from_millis(200) {
            let asked = Instant::now();
            assert_eq!(ask(&mut conn, &["GET", "k"]).text(), "v");
            assert!(ask(&mut conn, &["GET", "half"]).is_null(), "half a script is seen");
            slowest = slowest.max(asked.elapsed());
        }
        let busy = refused(&mut conn, &["SET", "k", "w"]);
        assert!(busy.starts_with("BUSY "), "{busy}");
        ask(&mut conn, &["MULTI"]);
        ask(&mut conn, &["SET", "k", "w"]);
        let busy = refused(&mut conn, &["EXEC"]);
        assert!(busy.starts_with("EXECABORT Transaction discarded because of: BUSY "), "{busy}");
        let running = ask(&mut conn, &["FUNCTION", "STATS"]);
        assert!(!running.items()[1].is_null(), "{running:?}");
        ask(&mut conn, &["SCRIPT", "KILL"]);
        let killed = endless.join().expect("it ends");
        assert!(killed.starts_with("ERR Script killed by user with SCRIPT KILL"), "{killed}");
    });
    println!("the slowest read took {slowest:?}");
    assert_in_time(slowest, Duration::from_millis(500));
    assert!(ask(&mut conn, &["GET", "half"]).is_null());
    ask(&mut conn, &["SET", "k", "w"]);
    let node = node.kill9().start();
    assert!(ask(&mut node.connect(), &["GET", "half"]).is_null());
    node.stop();
}

// Promise: reference/guarantees.md#scripts
#[test]
#[ignore = "slow"]
fn a_slow_script_is_applied_in_full() {
    const MANY: &str = "for i = 1, 100000 do redis.call('set', 'k' .. i % 5000, i) end \
                        return redis.call('dbsize')";
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    assert_eq!(ask(&mut conn, &["EVAL", MANY, "0"]).int(), Some(5000));
    assert_eq!(ask(&mut conn, &["GET", "k0"]).text(), "100000");
    let node = node.kill9().start();
    assert_eq!(ask(&mut node.connect(), &["DBSIZE"]).int(), Some(5000));
    node.stop();
}

#[test]
#[ignore = "slow"]
fn scripts_cannot_exhaust_memory() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("memory", "64mb").start();
    let mut conn = node.connect();
    let bombs = [
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do t[#t + 1] = string.rep('x', 1000000) .. #t end",
        "for i = 1, 1e9 do redis.call('rpush', 'l', string.rep('x', 100000)) end",
    ];
    for bomb in bombs {
        let refusal = refused(&mut conn, &["EVAL", bomb, "0"]);
        println!("{bomb}: {refusal}");
        assert_eq!(ask(&mut conn, &["EVAL", "return 1", "0"]).int(), Some(1));
    }
    ask(&mut conn, &["SET", "k", "v"]);
    node.stop();
}

#[test]
#[ignore = "slow"]
fn keys_are_evicted_for_scripts_too() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path())
        .set("memory", "64mb")
        .set("maxmemory-policy", "allkeys-lru")
        .start();
    let mut conn = node.connect();
    const PUT: &str = "return redis.call('set', KEYS[1], string.rep('x', 100000))";
    for n in 0..2000 {
        assert_eq!(ask(&mut conn, &["EVAL", PUT, "1", &format!("k{n}")]).text(), "OK", "{n}");
    }
    let left = ask(&mut conn, &["DBSIZE"]).int().expect("a number");
    assert!((100..1000).contains(&left), "{left}");
    node.stop();
}

// Promise: reference/guarantees.md#scripts
#[test]
#[ignore = "slow"]
fn any_node_takes_scripts_and_a_dead_leader_loses_none() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let addresses = cluster.addresses();
    let follower = addresses[(leader + 1) % 3];
    let release = call_ok(follower, &["SCRIPT", "LOAD", RELEASE]).text();
    let library = "#!lua name=counters\nredis.register_function('count', function(keys) \
                   return redis.call('incr', keys[1]) end)";
    call_ok(follower, &["FUNCTION", "LOAD", library]);
    assert_eq!(count(&addresses, 9, 20), 180);
    for address in &addresses {
        call_ok(*address, &["SET", "lock", "mine"]);
        assert_eq!(call_ok(*address, &["EVALSHA", &release, "1", "lock", "mine"]).int(), Some(1));
    }
    let stop = AtomicBool::new(false);
    let (acknowledged, lost) = std::thread::scope(|scope| {
        let counting = scope.spawn(|| {
            let (mut acknowledged, mut lost, mut conn) = (0u64, 0u64, None);
            while !stop.load(Ordering::Relaxed) {
                let open = || cairn_tests::cluster::open(follower, Duration::from_secs(15));
                let conn_now = conn.get_or_insert_with(|| open().expect("a connection"));
                match conn_now.call(&["FCALL", "count", "1", "fcalls"]) {
                    Ok(reply) if !reply.is_error() => acknowledged += 1,
                    // The outcome is unknown.
                    _ => (lost, conn) = (lost + 1, None),
                }
            }
            (acknowledged, lost)
        });
        std::thread::sleep(Duration::from_millis(500));
        cluster.kill9(leader);
        std::thread::sleep(Duration::from_secs(3));
        stop.store(true, Ordering::Relaxed);
        counting.join().expect("counts")
    });
    let counted = call_ok(follower, &["GET", "fcalls"]).text().parse::<u64>().expect("a number");
    assert!(
        (acknowledged..=acknowledged + lost).contains(&counted),
        "{acknowledged} {lost} {counted}"
    );
    assert!(acknowledged > 100, "{acknowledged}");
    call_ok(follower, &["SET", "lock", "mine"]);
    assert_eq!(call_ok(follower, &["EVALSHA", &release, "1", "lock", "mine"]).int(), Some(1));
    cluster.up(leader);
    cluster.assert_equal();
}

// Promise: reference/guarantees.md#scripts
#[test]
#[ignore = "slow"]
fn a_leader_with_an_endless_script_is_replaced() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let addresses = cluster.addresses();
    let other = addresses[(leader + 1) % 3];
    call_ok(other, &["SET", "k", "v"]);
    std::thread::scope(|scope| {
        let address = addresses[leader];
        let endless = scope.spawn(move || {
            Conn::open(address).expect("the node listens").call(&["EVAL", INFINITE_LOOP, "0"])
        });
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(cluster.leader(), leader, "heartbeats go on");
        assert_eq!(call_ok(other, &["GET", "k"]).text(), "v");
        cluster.stop(leader);
        drop(endless.join());
    });
    call_ok(other, &["SET", "k", "w"]);
    assert!(call_ok(other, &["EXISTS", "half"]).int() == Some(0));
    cluster.up(leader);
    cluster.assert_equal();
}

#[needs(redis)]
#[test]
fn commands_about_scripts_answer_as_redis_does() {
    let oracle = Peer::oracle();
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    const LIBRARY: &str = "#!lua name=l\nredis.register_function('f', function(keys, args) \
                           return {#keys, args[1]} end) redis.register_function{function_name='g', \
                           callback=function() return redis.call('get', 'k') end, \
                           flags={'no-writes'}, description='reads'}";
    let requests: Vec<Vec<&str>> = vec![
        vec!["EVAL", "return {KEYS[1], ARGV[1]}", "1", "a", "b"],
        vec!["EVAL", "return 1", "-1"],
        vec!["EVAL", "return 1", "3"],
        vec!["EVAL", "return 1", "x"],
        vec!["EVALSHA", "abc", "0"],
        vec!["EVALSHA", "abc", "x"],
        vec!["EVALSHA", "ffffffffffffffffffffffffffffffffffffffff", "0"],
        vec!["SCRIPT", "LOAD", "return 'loaded'"],
        vec!["EVALSHA", "8F2BDC1D6A5E1D2A2F0E2BDC0A5C8F2BDC1D6A5E", "0"],
        vec!["SCRIPT", "EXISTS", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"],
        vec!["SCRIPT", "FLUSH", "maybe"],
        vec!["SCRIPT", "FLUSH", "ASYNC", "SYNC"],
        vec!["SCRIPT", "KILL"],
        vec!["SCRIPT", "NOSUCH"],
        vec!["SCRIPT", "DEBUG", "NO"],
        vec!["SCRIPT", "DEBUG", "MAYBE"],
        vec!["EVAL_RO", "return redis.call('set', 'k', 'v')", "0"],
        vec!["EVAL_RO", "#!lua\nreturn 1", "0"],
        vec!["EVAL", "return redis.call('nosuch')", "0"],
        vec!["EVAL", "return redis.call('get')", "0"],
        vec!["EVAL", "return redis.call('multi')", "0"],
        vec!["EVAL", "return redis.call('eval', 'return 1', '0')", "0"],
        vec!["EVAL", "return redis.call('select', '-1')", "0"],
        vec!["EVAL", "redis.call('select', '3') return redis.call('set', 'x', '1')", "0"],
        vec!["EXISTS", "x"],
        vec!["EVAL", "redis.call('set', 'x', '1') error('no')", "0"],
        vec!["EXISTS", "x"],
        vec!["EVAL", "return nosuch", "0"],
        vec!["EVAL", "this is no script", "0"],
        vec!["FUNCTION", "KILL"],
        vec!["FUNCTION", "STATS"],
        vec!["FUNCTION", "LOAD", "no library"],
        vec!["FUNCTION", "LOAD", "NOSUCH", LIBRARY],
        vec!["FUNCTION", "LOAD", LIBRARY],
        vec!["FUNCTION", "LOAD", LIBRARY],
        vec!["FUNCTION", "LOAD", "REPLACE", LIBRARY],
        vec!["FUNCTION", "STATS"],
        vec!["FCALL", "f", "1", "k", "arg"],
        vec!["FCALL", "f", "x"],
        vec!["FCALL", "f", "3"],
        vec!["FCALL", "f", "-1"],
        vec!["FCALL", "nosuch", "0"],
        vec!["FCALL_RO", "f", "0"],
        vec!["FCALL_RO", "g", "0"],
        vec!["FUNCTION", "LIST", "LIBRARYNAME", "x*"],
        vec!["FUNCTION", "LIST", "LIBRARYNAME"],
        vec!["FUNCTION", "LIST", "NOSUCH"],
        vec!["FUNCTION", "DELETE", "nosuch"],
        vec!["FUNCTION", "RESTORE", "nonsense"],
        vec!["FUNCTION", "RESTORE", "nonsense", "MAYBE"],
        vec!["FUNCTION", "FLUSH", "MAYBE"],
        vec!["FUNCTION", "DELETE", "l"],
        vec!["FCALL", "f", "0"],
        vec!["FUNCTION", "FLUSH"],
    ];
    let mut differing = Vec::new();
    for protocol in [2, 3] {
        let open = |address| Conn::open_with(address, protocol).expect("it listens");
        let (mut ours, mut theirs) = (open(node.address()), open(oracle.address()));
        for request in &requests {
            let ours = ours.call(request).expect("the node answers");
            let theirs = theirs.call(request).expect("redis-server answers");
            if ours != theirs {
                differing.push(format!("{request:?}\n  {ours:?}\n  {theirs:?}"));
            }
        }
    }
    assert!(differing.is_empty(), "{}", differing.join("\n"));
    // Cairn restores a function dump from Redis.
    let (mut ours, mut theirs) = (node.connect(), oracle.connect());
    ask(&mut theirs, &["FUNCTION", "LOAD", LIBRARY]);
    let dump = ask(&mut theirs, &["FUNCTION", "DUMP"]);
    let restore = |conn: &mut Conn, dump: &Reply| {
        let request = [&b"FUNCTION"[..], b"RESTORE", dump.bytes().expect("bytes"), b"FLUSH"];
        assert_eq!(conn.call(&request).expect("an answer").text(), "OK");
    };
    restore(&mut ours, &dump);
    let code = |conn: &mut Conn| {
        let list = ask(conn, &["FUNCTION", "LIST", "WITHCODE"]);
        list.items()[0].items().last().map(Reply::text)
    };
    assert_eq!(code(&mut ours).as_deref(), Some(LIBRARY));
    node.stop();
}

/// A script's messages reach subscribers on every node, after its writes.
#[test]
#[ignore = "slow"]
fn messages_from_scripts_reach_every_node() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let open = |address| Conn::open(address).expect("the node listens");
    let mut listeners: Vec<Conn> = cluster.addresses().into_iter().map(open).collect();
    for listener in &mut listeners {
        assert_eq!(ask(listener, &["SUBSCRIBE", "news"]).items().len(), 3);
    }
    let mut conn = open(cluster.addresses()[1]);
    const SAY: &str =
        "redis.call('set', KEYS[1], 'v') return redis.call('publish', 'news', ARGV[1])";
    // Wait for the subscriptions to propagate, because the leader executes the script.
    let counted = |address| call_ok(address, &["PUBSUB", "NUMSUB", "news"]).items()[1].int();
    let is_known = || cluster.addresses().into_iter().all(|address| counted(address) == Some(3));
    assert!(eventually(Duration::from_secs(30), is_known), "three subscribe");
    for n in 0..20 {
        let heard = ask(&mut conn, &["EVAL", SAY, "1", "k", &n.to_string()]);
        assert_eq!(heard.int(), Some(3));
    }
    for listener in &mut listeners {
        for n in 0..20 {
            let message = listener.receive().expect("a message");
            assert_eq!(message.items()[2].text(), n.to_string());
        }
    }
}

/// The expected replies to blocking and server commands are those of Redis 8.8.
#[test]
fn scripts_never_block_and_can_call_server_commands() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    ask(&mut conn, &["RPUSH", "l", "a", "b", "c", "d", "e"]);
    ask(&mut conn, &["ZADD", "z", "1", "x", "2", "y"]);
    ask(&mut conn, &["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    let mut call = |command: &str, words: &str| {
        let words: Vec<String> = words.split(' ').map(|word| format!("'{word}'")).collect();
        let script = format!(
            "local r = redis.pcall({}) if type(r) == 'table' then return r.err or r.ok or \
             cjson.encode(r) end return tostring(r)",
            words.join(", ")
        );
        conn.call(&[command, &script, "0"]).expect("the node answers").text()
    };
    for (words, wanted) in [
        ("BLPOP none 0", "false"),
        ("BLPOP none l 0", r#"["l","a"]"#),
        ("BRPOP l 100", r#"["l","e"]"#),
        ("BLMPOP 0 2 none l LEFT COUNT 2", r#"["l",["b","c"]]"#),
        ("BLMOVE l other LEFT RIGHT 0", "d"),
        ("BRPOPLPUSH l other 0", "false"),
        ("BZPOPMIN z 0", r#"["z","x","1"]"#),
        ("BZMPOP 0 1 z MAX", r#"["z",[["y","2"]]]"#),
        ("BZPOPMAX z 0", "false"),
        ("BLPOP l x", "ERR timeout is not a float or out of range"),
        ("BLPOP l -1", "ERR timeout is negative"),
        ("XREAD BLOCK 0 STREAMS s $", "false"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "false"),
        ("XREAD BLOCK -1 STREAMS s 0", "ERR timeout is negative"),
        ("WAIT 1 0", "0"),
        ("WAIT x 0", "ERR value is not an integer or out of range"),
        ("WAITAOF 0 0 0", "[1,0]"),
        ("PUBSUB NUMPAT", "0"),
        ("MEMORY PURGE", "OK"),
        ("CONFIG GET port", "ERR This Redis command is not allowed from script"),
        ("CLIENT ID", "ERR This Redis command is not allowed from script"),
        ("SUBSCRIBE news", "ERR This Redis command is not allowed from script"),
    ] {
        assert_eq!(call("EVAL", words), wanted, "{words}");
    }
    for words in ["INFO server", "INFO server clients"] {
        assert!(call("EVAL", words).starts_with("# Server\r\nredis_version:"), "{words}");
    }
    for words in ["BLPOP l 0", "PUBLISH a b", "PFCOUNT h"] {
        let refusal = "ERR Write commands are not allowed from read-only scripts.";
        assert_eq!(call("EVAL_RO", words), refusal, "{words}");
    }
    // The pops are durable.
    let node = node.kill9().start();
    let left = ask(&mut node.connect(), &["EVAL", "return redis.call('exists', 'l', 'z')", "0"]);
    assert_eq!(left.int(), Some(0));
    node.stop();
}

/// Rate limiters use TIME as a unique id for each call.
#[test]
fn each_script_sees_a_unique_time() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    const COUNT_CALL: &str = "local t, u = redis.call('time'), redis.call('time') \
        redis.call('zadd', 'calls', t[1], t[1] .. string.format('%06d', t[2])) \
        return {t[1] * 1000000 + t[2], t[2] - u[2]}";
    let requests = vec![vec!["EVAL", COUNT_CALL, "0"]; 300];
    let mut last = 0;
    for told in conn.call_all(&requests).expect("the node answers") {
        let [now_us, apart] = told.items() else { panic!("{told:?}") };
        assert!(now_us.int() > Some(last), "{now_us:?} behind {last}");
        assert_eq!(apart.int(), Some(0), "a script sees one moment");
        last = now_us.int().unwrap_or(0);
    }
    assert_eq!(ask(&mut conn, &["ZCARD", "calls"]).int(), Some(300));
    let clock = ask(&mut conn, &["TIME"]);
    let seconds: i64 = clock.items()[0].text().parse().expect("a number");
    assert!((last / 1_000_000 - seconds).abs() <= 2, "{last} {seconds}");
    node.stop();
}

#[test]
#[ignore = "slow"]
fn loading_an_endless_library_times_out() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    let start = Instant::now();
    let refusal = refused(&mut conn, &["FUNCTION", "LOAD", "#!lua name=l\nwhile true do end"]);
    assert_eq!(refusal, "ERR Error registering functions: ERR FUNCTION LOAD timeout");
    assert!(start.elapsed() >= Duration::from_millis(500), "{:?}", start.elapsed());
    assert!(ask(&mut conn, &["FUNCTION", "LIST"]).items().is_empty());
    ask(&mut conn, &["SET", "k", "v"]);
    node.stop();
}

#[test]
fn function_names_are_case_insensitive() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    let library = "#!lua name=l\nredis.register_function('Greet', function() return 'hello' end)";
    ask(&mut conn, &["FUNCTION", "LOAD", library]);
    assert_eq!(ask(&mut conn, &["FCALL", "gREET", "0"]).text(), "hello");
}

#[test]
fn function_load_is_rejected_when_memory_is_full() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    ask(&mut conn, &["CONFIG", "SET", "maxmemory", "1"]);
    let refusal = refused(&mut conn, &["FUNCTION", "LOAD", library]);
    assert!(refusal.starts_with("OOM command not allowed"), "{refusal}");
    ask(&mut conn, &["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(ask(&mut conn, &["FUNCTION", "LOAD", library]).text(), "l");
    let refusal = refused(&mut conn, &["FUNCTION", "FLUSH", "SYNC", "now"]);
    let wanted =
        "ERR unknown subcommand or wrong number of arguments for 'FLUSH'. Try FUNCTION HELP.";
    assert_eq!(refusal, wanted);
}

#[test]
fn sorting_a_set_in_a_script_is_deterministic() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let mut conn = node.connect();
    ask(&mut conn, &["SADD", "s", "c", "aa", "b", "a"]);
    ask(&mut conn, &["RPUSH", "l", "c", "b"]);
    for (call, wanted) in [
        ("'sort', 's', 'by', '_'", "a aa b c"),
        ("'sort_ro', 's', 'desc', 'by', '_', 'limit', 0, 2", "c b"),
        ("'sort', 's', 'get', '#', 'by', 'nosort'", "a aa b c"),
        ("'sort', 'l', 'by', '_'", "c b"),
    ] {
        let script = format!("return table.concat(redis.call({call}), ' ')");
        assert_eq!(ask(&mut conn, &["EVAL", &script, "2", "s", "l"]).text(), wanted, "{call}");
    }
}

/// All writes batched with a script are executed speculatively, which snapshot commands do not
/// support.
#[test]
fn scripts_see_the_effects_of_pipelined_snapshot_commands() {
    let scratch = cairn_tests::scratch::Scratch::new(cairn_tests::scratch::Medium::Memory);
    let node = cairn_tests::node::NodeOptions::new(scratch.path()).start();
    let mut conn = node.connect();
    let script = vec!["EVAL", "redis.call('incr', 'n') return redis.call('get', 'a')", "0"];
    let mut say = |commands: &[&'static str]| {
        let words = |command: &&'static str| match *command {
            "script" => script.clone(),
            _ => command.split(' ').collect(),
        };
        let replies = conn.call_all(&commands.iter().map(words).collect::<Vec<_>>());
        replies.expect("answered").pop().expect("a reply")
    };
    for family in [
        ["CAIRN.DB SNAPSHOT s", "CAIRN.DB ROLLBACK s", "CAIRN.DB DROP s"],
        ["CAIRN.SNAPSHOT CREATE s", "CAIRN.SNAPSHOT ROLLBACK s", "CAIRN.SNAPSHOT DROP s"],
    ] {
        let [create, roll_back, drop] = family;
        say(&["SET a old", create, "SET a new"]);
        assert_eq!(say(&["SET b 1", roll_back, "script"]).text(), "old", "{roll_back}");
        // A global rollback is not allowed in a transaction.
        if roll_back.starts_with("CAIRN.DB") {
            assert_eq!(say(&["SET a new", "MULTI", roll_back, "EXEC", "script"]).text(), "old");
            let refused = say(&["SET a new", "MULTI", roll_back, "script", "EXEC"]);
            assert!(refused.items()[0].is_error(), "{refused:?}");
            assert_eq!(say(&["GET a"]).text(), "new", "{roll_back} was refused, and done");
        }
        say(&["SET a new"]);
        assert_eq!(say(&["SET b 2", drop, "script"]).text(), "new", "{drop}");
    }
    node.stop();
    let report =
        cairn_store::check::check_file(&scratch.path().join("shard-0.pool"), true, &mut |_, _| {});
    assert!(report.expect("it opens").is_clean());
}

#[test]
fn a_rollback_restores_functions_and_scripts() {
    let (_scratch, node) = cairn_tests::node::standalone_node();
    let mut conn = node.connect();
    let library =
        |n| format!("#!lua name=lib\nredis.register_function('f', function() return {n} end)");
    ask(&mut conn, &["FUNCTION", "LOAD", &library(1)]);
    ask(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "s"]);
    ask(&mut conn, &["FUNCTION", "LOAD", "REPLACE", &library(2)]);
    let sha = ask(&mut conn, &["SCRIPT", "LOAD", COUNT]).text();
    assert_eq!(ask(&mut conn, &["FCALL", "f", "0"]).int(), Some(2));
    ask(&mut conn, &["CAIRN.SNAPSHOT", "ROLLBACK", "s"]);
    assert_eq!(ask(&mut conn, &["FCALL", "f", "0"]).int(), Some(1));
    assert_eq!(ask(&mut conn, &["SCRIPT", "EXISTS", &sha]).items()[0].int(), Some(0));
}

#[test]
fn the_deepest_nesting_fits_a_nodes_stack() {
    let (_scratch, node) = cairn_tests::node::standalone_node();
    let script = r"local function nest(n)
            if n == 0 then return #cmsgpack.unpack(('\145'):rep(1000) .. '\1') end
            return (('x'):gsub('x', function() return nest(n - 1) end))
        end
        return nest(90)";
    assert_eq!(call_ok(node.address(), &["EVAL", script, "0"]).text(), "1");
}
