//! Moving data between redis-server and a node: `cairn import` from files and from a running
//! server, `cairn export`, and MIGRATE. Every key is compared.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::await_sharded;
use cairn_tests::external_programs;
use cairn_tests::generate::{Step, stream};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::SetOnDrop;
use cairn_tests::process::assert_in_time;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::soak::now_ms;
use cairn_tests::tool;

use crate::backup::text;

mod export_losses;
mod live_import;
mod rdb_compatibility;
mod redis_directory_takeover;
mod repeated_import;
mod saving;
mod tenant_export;

/// Starts a redis-server with its data in `dir`.
fn redis(dir: &Path, options: &[&str]) -> Peer {
    let program = external_programs::program("redis-server");
    let plain = ["--save", "", "--appendonly", "no", "--enable-debug-command", "yes"];
    Peer::start(&program, dir, &[&plain[..], options].concat())
}

pub(crate) fn cairn(args: &[&str]) -> Result<String, String> {
    let ran = tool::run(args);
    if ran.is_ok() { Ok(ran.stderr) } else { Err(ran.stderr) }
}

/// Whether a generated command works on its own and does not wipe the data.
fn is_about_data(args: &[Vec<u8>]) -> bool {
    let others =
        ["SELECT", "SWAPDB", "MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH", "FLUSHALL", "FLUSHDB"];
    !others.iter().any(|other| args[0].eq_ignore_ascii_case(other.as_bytes()))
}

/// Executes random commands on all types, in some databases.
fn fill(address: SocketAddr, seeds: std::ops::Range<u64>) {
    let mut conn = Conn::open(address).expect("it listens");
    for seed in seeds {
        ask(&mut conn, &["SELECT", &(seed % 5 * 3).to_string()]);
        for step in stream(seed, 300) {
            let Step::Call(args) = step else { continue };
            if is_about_data(&args) {
                conn.call(&args).expect("an answer");
            }
        }
    }
}

/// Formats a collection in a canonical order.
fn value(conn: &mut Conn, key: &[u8], ty: &str) -> String {
    let mut call = |args: &[&[u8]]| conn.call(args).expect("an answer");
    let sorted = |reply: Reply, width: usize| {
        let mut parts: Vec<String> =
            reply.items().chunks(width).map(|part| format!("{part:?}")).collect();
        parts.sort();
        parts.join(" ")
    };
    match ty {
        "list" => format!("{:?}", call(&[b"LRANGE", key, b"0", b"-1"])),
        "set" => sorted(call(&[b"SMEMBERS", key]), 1),
        "hash" => sorted(call(&[b"HGETALL", key]), 2),
        "zset" => {
            // Redis 7.0 prints more digits than needed, and distances computed by each server may
            // differ in the last bit.
            let scored = call(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]);
            let score = |text: String| text.parse::<f64>().expect("a score");
            let pairs = scored.items().chunks(2);
            let pairs = pairs.map(|pair| format!("{:?} {:.12e}", pair[0], score(pair[1].text())));
            pairs.collect::<Vec<_>>().join(", ")
        }
        "stream" => {
            let groups = call(&[b"XINFO", b"GROUPS", key]);
            let mut all = format!("{:?}", call(&[b"XRANGE", key, b"-", b"+"]));
            for group in groups.items() {
                let name = group.items()[1].bytes().expect("a name");
                // Compare only the group's name, consumers, pending count and last id, because
                // Redis 7.0 does not replicate `entries-read`.
                all += &format!("{:?}", &group.items()[..8]);
                let pending = call(&[b"XPENDING", key, name, b"-", b"+", b"100000"]);
                // Skip the idle time, which keeps growing.
                let pending = pending.items().iter().map(|each| {
                    let parts = each.items();
                    format!("{:?} {:?} {:?}", parts[0], parts[1], parts[3])
                });
                all += &pending.collect::<Vec<_>>().join(",");
            }
            all
        }
        other => panic!("a key of type {other}"),
    }
}

/// Maps (database, key) to (value, expiry time).
type Contents = BTreeMap<(u8, Vec<u8>), (String, Option<i64>)>;

fn contents(address: SocketAddr) -> Contents {
    let (mut conn, mut all) = (Conn::open(address).expect("it listens"), BTreeMap::new());
    for db in 0..16 {
        ask(&mut conn, &["SELECT", &db.to_string()]);
        for keys in ask(&mut conn, &["KEYS", "*"]).items().chunks(500) {
            let keys = keys.iter().map(|key| key.bytes().expect("a name"));
            let ask = |key| ["TYPE", "PEXPIRETIME", "MGET"].map(|word| vec![word.as_bytes(), key]);
            let replies = conn.call_all(&keys.clone().flat_map(ask).collect::<Vec<_>>());
            for (key, [ty, deadline, string]) in keys.zip(replies.expect("answers").as_chunks().0) {
                let value = match ty.text().as_str() {
                    // The key expired after it was listed.
                    "none" => continue,
                    "string" => format!(
                        "string {}",
                        string.items()[0].bytes().unwrap_or_default().escape_ascii()
                    ),
                    ty => format!("{ty} {}", value(&mut conn, key, ty)),
                };
                all.insert((db, key.to_vec()), (value, deadline.int()));
            }
        }
    }
    all
}

fn assert_same(source: SocketAddr, target: SocketAddr) -> usize {
    assert_equal(contents(source), contents(target))
}

fn assert_equal(mut source: Contents, mut target: Contents) -> usize {
    // Keys may have expired between reading the source and the target.
    let now = now_ms().cast_signed();
    let stays = |_: &(u8, Vec<u8>), (_, deadline): &mut (String, Option<i64>)| {
        deadline.is_none_or(|at| at < 0 || at > now)
    };
    source.retain(stays);
    target.retain(stays);
    for (key, value) in &source {
        let name = format!("{} {}", key.0, key.1.escape_ascii());
        let other = target.get(key);
        if other != Some(value) {
            let [one, two] = [Some(value), other].map(|value| format!("{value:?}"));
            let at = one.bytes().zip(two.bytes()).take_while(|(one, two)| one == two).count();
            let [one, two] = [one, two].map(|text| {
                text.chars().skip(at.saturating_sub(100)).take(300).collect::<String>()
            });
            panic!("{name}: {one} in the source, {two} in the target");
        }
    }
    let more: Vec<_> = target.keys().filter(|key| !source.contains_key(*key)).collect();
    assert!(more.is_empty(), "only in the target: {more:?}");
    source.len()
}

struct Fixture {
    here: Scratch,
    _data: Scratch,
    node: Node,
    redis: Peer,
}

impl Fixture {
    fn new(options: &[&str]) -> Fixture {
        let (here, data) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
        let redis = redis(here.path(), options);
        let node = NodeOptions::new(data.path()).start();
        Fixture { here, _data: data, node, redis }
    }

    fn to(&self) -> String {
        self.node.address().to_string()
    }

    fn saved(&self) -> PathBuf {
        ask(&mut self.redis.connect(), &["SAVE"]);
        self.here.path().join("dump.rdb")
    }
}

/// Adds data larger than the generated commands produce.
fn add_large(conn: &mut Conn) {
    ask(conn, &["SELECT", "1"]);
    ask(conn, &["SET", "long", &"z".repeat(3_000_000)]);
    ask(
        conn,
        &[
            "SET",
            "random",
            &(0..30_000u32).map(|n| n.wrapping_mul(2_654_435_761).to_string()).collect::<String>(),
        ],
    );
    ask(conn, &["SET", "brief", "x", "PX", "1"]);
    let mut rng = Rng::new(7);
    for n in 0..3000 {
        let (number, word) =
            (n.to_string(), "w".repeat(1 + rng.below(40) as usize) + &n.to_string());
        conn.queue(&["RPUSH", "list", &word]);
        conn.queue(&["HSET", "hash", &word, &number]);
        conn.queue(&["SADD", "set", &word]);
        conn.queue(&["SADD", "ints", &number]);
        conn.queue(&["ZADD", "zset", &number, &word]);
        conn.queue(&["XADD", "stream", &format!("{}-1", n + 1), "f", &word, "g", &number]);
    }
    conn.settle(18_000);
    ask(conn, &["XGROUP", "CREATE", "stream", "readers", "0"]);
    ask(conn, &["XREADGROUP", "GROUP", "readers", "me", "COUNT", "500", "STREAMS", "stream", ">"]);
    ask(conn, &["XACK", "stream", "readers", "3-1", "4-1"]);
    ask(conn, &["XDEL", "stream", "7-1", "2000-1"]);
    ask(
        conn,
        &[
            "FUNCTION",
            "LOAD",
            "#!lua name=l\nredis.register_function('one', function() return 1 end)",
        ],
    );
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_file_of_redis_is_imported_with_every_key() {
    let scene = Fixture::new(&[]);
    fill(scene.redis.address(), 0..40);
    add_large(&mut scene.redis.connect());
    let (file, to) = (scene.saved(), scene.to());
    let said = cairn(&["import", text(&file), "--to", &to]).expect("it is imported");
    assert!(said.contains("1 function library"), "{said}");
    assert!(assert_same(scene.redis.address(), scene.node.address()) > 30);
    assert_eq!(ask(&mut scene.node.connect(), &["FCALL", "one", "0"]).int(), Some(1));

    // Import again, now that the target is not empty.
    let refused = cairn(&["import", text(&file), "--to", &to]).expect_err("it holds keys");
    assert!(refused.contains("--replace") && refused.contains("--keep"), "{refused}");
    let mut conn = scene.node.connect();
    ask(&mut conn, &["SELECT", "1"]);
    ask(&mut conn, &["SET", "long", "mine"]);
    ask(&mut conn, &["DEL", "list"]);
    let said = cairn(&["import", text(&file), "--to", &to, "--keep"]).expect("it is imported");
    assert!(said.contains("already existed and were kept"), "{said}");
    assert_eq!(ask(&mut conn, &["GET", "long"]).text(), "mine");
    assert_eq!(ask(&mut conn, &["LLEN", "list"]).int(), Some(3000));
    cairn(&["import", text(&file), "--to", &to, "--replace", "--quiet"]).expect("it is imported");
    assert_same(scene.redis.address(), scene.node.address());
}

#[needs(redis)]
#[test]
fn a_corrupt_file_is_an_error_with_its_offset() {
    let scene = Fixture::new(&[]);
    let mut conn = scene.redis.connect();
    (0..5000).for_each(|n| conn.queue(&["SET", &format!("key:{n}"), &n.to_string()]));
    conn.settle(5000);
    let (file, to) = (scene.saved(), scene.to());
    let whole = fs::read(&file).expect("it is there");
    let said = cairn(&["import", text(&file), "--check"]).expect("it is whole");
    assert!(said.contains("whole: 5000 keys"), "{said}");

    let bad = scene.here.path().join("bad.rdb");
    fs::write(&bad, &whole[..whole.len() / 2]).expect("written");
    let refused = cairn(&["import", text(&bad), "--to", &to]).expect_err("it was cut");
    let held = ask(&mut scene.node.connect(), &["DBSIZE"]).int().expect("a number");
    assert!(refused.contains("cut short, at byte"), "{refused}");
    assert!(
        held > 1000 && refused.contains(&format!("in the target: {held} keys")),
        "{held}: {refused}"
    );

    let mut damaged = whole.clone();
    let at = damaged.len() - 20;
    damaged[at] ^= 1;
    fs::write(&bad, &damaged).expect("written");
    let refused = cairn(&["import", text(&bad), "--check"]).expect_err("it is damaged");
    // The error varies, since the corrupted byte may be part of a length.
    let reasons = ["checksum", "damaged", "cut short"];
    assert!(reasons.iter().any(|why| refused.contains(why)), "{refused}");
    fs::write(&bad, b"no file of Redis").expect("written");
    let refused = cairn(&["import", text(&bad), "--to", &to]).expect_err("it is none");
    assert!(refused.contains("not an RDB file"), "{refused}");
    let refused = cairn(&["import", "nosuch.rdb", "--to", &to]).expect_err("there is none");
    assert!(refused.contains("nosuch.rdb"), "{refused}");
}

/// Covers the RDB records that only servers with modules write.
#[test]
fn module_data_is_refused_by_name_or_skipped() {
    let data = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(data.path()).start();
    let (file, to) = (data.path().join("modules.rdb"), node.address().to_string());
    let letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = "MBbloom--"
        .chars()
        .fold(0u64, |id, letter| id << 6 | letters.find(letter).expect("a letter") as u64);
    let mut bytes = b"REDIS0011\x00\x01a\x01v\x07\x04seen\x81".to_vec();
    bytes.extend((id << 10 | 3).to_be_bytes());
    bytes.extend(b"\x05\x02{}\x00\x00\x01b\x01v\xff\0\0\0\0\0\0\0\0");
    fs::write(&file, &bytes).expect("written");
    let refused = cairn(&["import", text(&file), "--to", &to]).expect_err("it cannot hold it");
    assert!(refused.contains("'seen'") && refused.contains("MBbloom--"), "{refused}");
    let said = cairn(&["import", text(&file), "--to", &to, "--replace", "--skip-unsupported"]);
    let said = said.expect("the rest is imported");
    assert!(
        said.contains("2 keys imported") && said.contains("left out: the key 'seen'"),
        "{said}"
    );
    assert_eq!(ask(&mut node.connect(), &["DBSIZE"]).int(), Some(2));
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_target_whose_memory_is_full_says_what_to_do() {
    let scene = Fixture::new(&[]);
    let mut conn = scene.redis.connect();
    let value: String = (0..3000u32).map(|n| n.wrapping_mul(2_654_435_761).to_string()).collect();
    (0..3000).for_each(|n| conn.queue(&["SET", &format!("key:{n}"), &value]));
    conn.settle(3000);
    ask(&mut scene.node.connect(), &["CONFIG", "SET", "maxmemory", "30mb"]);
    let refused = cairn(&["import", text(&scene.saved()), "--to", &scene.to()]);
    let refused = refused.expect_err("there is no room");
    assert!(refused.contains("memory is full") && refused.contains("maxmemory"), "{refused}");
}

/// A `cairn import` from a running server, and its output.
struct LiveImport {
    child: Child,
    said: BufReader<std::process::ChildStderr>,
}

impl LiveImport {
    fn start(scene: &Fixture, more: &[&str]) -> LiveImport {
        LiveImport::between(scene.redis.address(), &scene.to(), more)
    }

    fn between(from: SocketAddr, to: &str, more: &[&str]) -> LiveImport {
        let from = format!("redis://{from}");
        let mut command = tool::command(&["import", &from, "--to", to]);
        let mut child = command.args(more).stderr(Stdio::piped()).spawn().expect("it runs");
        let said = BufReader::new(child.stderr.take().expect("it is piped"));
        LiveImport { child, said }
    }

    /// Waits until the output contains `what`.
    fn wait_for(&mut self, what: &str) {
        let mut said = String::new();
        while !said.contains(what) {
            let read = self.said.read_line(&mut said).expect("it goes on");
            assert!(read > 0, "it ended before it said {what}: {said}");
        }
    }

    fn end(mut self) -> (bool, String) {
        let mut rest = String::new();
        let mut line = String::new();
        while self.said.read_line(&mut line).expect("it goes on") > 0 {
            rest += &std::mem::take(&mut line);
        }
        (self.child.wait().expect("a child of ours").success(), rest)
    }
}

impl Drop for LiveImport {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether Redis replicates all effects of a write. It omits a key created by a no-op BITFIELD, and
/// redeliveries of stream entries.
fn is_replicated(args: &[Vec<u8>]) -> bool {
    // Match substrings, to find commands inside scripts too.
    let has = |word: &[u8]| {
        args.iter().any(|arg| arg.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word)))
    };
    let streams = args.iter().position(|arg| arg.eq_ignore_ascii_case(b"STREAMS"));
    let after = &args[streams.map_or(args.len(), |at| at + 1)..];
    let is_new = after[after.len() / 2..].iter().all(|id| id == b">");
    !has(b"BITFIELD") && (is_new || !has(b"XREADGROUP"))
}

/// Strips consumer counts: Redis does not always replicate consumers without entries.
fn without_consumers(mut all: Contents) -> Contents {
    for (value, _) in all.values_mut() {
        let parts = value.split("consumers, :").enumerate();
        let kept = parts.map(|(i, part)| match i {
            0 => part,
            _ => part.trim_start_matches(|byte: char| byte.is_ascii_digit()),
        });
        *value = kept.collect();
    }
    all
}

/// Writes until `is_over` is set. Returns the number of writes.
fn write_on(address: SocketAddr, seed: u64, is_over: &AtomicBool) -> u64 {
    let mut conn = Conn::open_within(address, Duration::from_secs(60)).expect("it listens");
    let (mut count, counter) = (0, format!("count:{seed}"));
    for number in seed.. {
        conn.call(&["SELECT", &(number % 3).to_string()]).expect("an answer");
        for step in stream(number, 200) {
            if is_over.load(Ordering::Relaxed) {
                return count;
            }
            let Step::Call(args) = step else { continue };
            if is_about_data(&args) && is_replicated(&args) {
                conn.call(&args).expect("an answer");
                conn.call(&["INCR", &counter]).expect("an answer");
                count += 1;
            }
        }
        for words in [&["MULTI"][..], &["INCR", "tx"], &["RPUSH", "log", "entry"], &["EXEC"]] {
            conn.call(words).expect("an answer");
        }
    }
    unreachable!("it goes on until it is over")
}

/// Imports from a server under write load, pauses the writers, and compares every key.
fn import_live(options: &[&str], is_broken_once: bool) {
    let scene = Fixture::new(options);
    fill(scene.redis.address(), 100..120);
    add_large(&mut scene.redis.connect());
    let (is_over, from) = (AtomicBool::new(false), scene.redis.address());
    std::thread::scope(|threads| {
        let over = SetOnDrop(&is_over);
        let writers = [1000, 2000].map(|seed| {
            let is_over = &is_over;
            threads.spawn(move || write_on(from, seed, is_over))
        });
        let mut moving = LiveImport::start(&scene, &["--until-caught-up"]);
        moving.wait_for("Now following writes");
        std::thread::sleep(Duration::from_secs(1));
        let mut conn = scene.redis.connect();
        if is_broken_once {
            let killed = ask(&mut conn, &["CLIENT", "KILL", "TYPE", "replica"]);
            assert_eq!(killed.int(), Some(1));
            moving.wait_for("resumed after");
            std::thread::sleep(Duration::from_millis(500));
        }
        let paused = Instant::now();
        ask(&mut conn, &["CLIENT", "PAUSE", "30000", "WRITE"]);
        let (is_well, said) = moving.end();
        assert!(is_well && said.contains("0 bytes behind after"), "{said}");
        let mut target = scene.node.connect();
        ask(&mut target, &["SET", "first write", "here"]);
        let away = paused.elapsed();
        ask(&mut target, &["DEL", "first write"]);
        println!("nobody could write for {} ms", away.as_millis());
        assert_in_time(away, Duration::from_secs(10));
        let both = [from, scene.node.address()].map(|address| without_consumers(contents(address)));
        let [source, target] = both;
        assert!(assert_equal(source, target) > 30);
        drop(over);
        ask(&mut conn, &["CLIENT", "UNPAUSE"]);
        let counts = writers.map(|writer| writer.join().expect("it ended"));
        assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
    });
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_running_server_is_imported_under_writes() {
    import_live(&["--repl-diskless-sync", "no"], false);
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_live_import_resumes_after_a_disconnect() {
    let diskless = ["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0"];
    // On a busy machine, the import can lag by more than the default backlog of 1 MB.
    import_live(&[&diskless[..], &["--repl-backlog-size", "256mb"]].concat(), true);
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_live_import_reports_source_errors() {
    let scene = Fixture::new(&[]);
    let place = scene.redis.address();
    ask(&mut scene.redis.connect(), &["CONFIG", "SET", "requirepass", "secret word"]);
    let to = scene.to();
    let refused = cairn(&["import", &format!("redis://:wrong@{place}"), "--to", &to]);
    assert!(refused.expect_err("the password is wrong").contains("WRONGPASS"));
    let refused = cairn(&["import", &format!("redis://{place}"), "--to", &to]);
    assert!(refused.expect_err("there is none").contains("NOAUTH"));
    let mut conn = scene.redis.connect();
    ask(&mut conn, &["AUTH", "secret word"]);
    ask(&mut conn, &["SET", "k", "v"]);
    let from = format!("redis://:secret%20word@{place}");
    cairn(&["import", &from, "--to", &to, "--until-caught-up"]).expect("it is moved");
    assert_eq!(ask(&mut scene.node.connect(), &["GET", "k"]).text(), "v");
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn redis_loads_an_export() {
    let data = Scratch::new(Medium::Memory);
    export_from(NodeOptions::new(data.path()).start());
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn redis_loads_an_export_of_several_shards() {
    let data = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(data.path()).set("memory", "512mb").set("shards", "4").start();
    await_sharded(node.address(), 4, Duration::from_secs(60));
    export_from(node);
}

/// Fills a node, exports it while running and stopped, and loads each file into Redis.
fn export_from(node: Node) {
    let there = Scratch::new(Medium::Memory);
    fill(node.address(), 200..230);
    add_large(&mut node.connect());
    let (host, port) = (node.address().ip().to_string(), node.address().port().to_string());
    let file = there.path().join("dump.rdb");
    let said = cairn(&["export", text(&file), "--host", &host, "--port", &port]).expect("written");
    assert!(said.contains("1 function libraries"), "{said}");
    let refused = cairn(&["export", text(&file), "--host", &host, "--port", &port]);
    assert!(refused.expect_err("it is there").contains("already exists"));
    assert_eq!(fs::read_dir(there.path()).expect("it is there").count(), 1, "nothing else is left");
    let loaded = redis(there.path(), &[]);
    assert!(assert_same(node.address(), loaded.address()) > 30);
    assert_eq!(ask(&mut loaded.connect(), &["FCALL", "one", "0"]).int(), Some(1));

    // Export again from the directory of the killed node, where some entries exist only in the log.
    let before = contents(loaded.address());
    let options = node.kill9();
    let again = there.path().join("again.rdb");
    cairn(&["export", text(&again), "--dir", text(options.dir())]).expect("written");
    let options = ["--dbfilename", "again.rdb"];
    let loaded = redis(there.path(), &options);
    assert!(before == contents(loaded.address()));
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn keys_migrate_both_ways() {
    let scene = Fixture::new(&[]);
    fill(scene.node.address(), 300..306);
    add_large(&mut scene.node.connect());
    let before = contents(scene.node.address());
    let migrate = |from: SocketAddr, to: SocketAddr| {
        let (host, port) = (to.ip().to_string(), to.port().to_string());
        let mut conn = Conn::open(from).expect("it listens");
        for db in 0..16 {
            let db = db.to_string();
            ask(&mut conn, &["SELECT", &db]);
            let keys = ask(&mut conn, &["KEYS", "*"]);
            let mut words: Vec<&[u8]> = vec![b"MIGRATE", host.as_bytes(), port.as_bytes(), b""];
            words.extend([db.as_bytes(), b"20000", b"KEYS"]);
            words.extend(keys.items().iter().filter_map(Reply::bytes));
            if !keys.items().is_empty() {
                assert_eq!(conn.call(&words).expect("an answer").text(), "OK");
            }
        }
    };
    for (from, to) in [
        (scene.node.address(), scene.redis.address()),
        (scene.redis.address(), scene.node.address()),
    ] {
        migrate(from, to);
        assert!(contents(from).is_empty());
        let now = contents(to);
        assert!(now.keys().eq(before.keys()));
        for ((key, (value, deadline)), (wanted, then)) in now.iter().zip(before.values()) {
            assert_eq!(value, wanted, "{key:?}");
            // MIGRATE sends a relative TTL.
            let later = deadline.unwrap_or(0) - then.unwrap_or(0);
            assert!((0..10_000).contains(&later), "{key:?}: {later} ms");
        }
    }
}

/// Both servers give the same replies, including errors.
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn migrate_answers_what_redis_answers() {
    let scene = Fixture::new(&[]);
    let other = redis(scene.here.path(), &[]);
    ask(&mut other.connect(), &["CONFIG", "SET", "requirepass", "pw"]);
    let open = redis(scene.here.path(), &[]);
    // A listener that never replies.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = silent.local_addr().expect("an address").port().to_string();
    let [other_port, port] = [&other, &open].map(|peer| peer.address().port().to_string());
    let rows = [
        format!("{port} nosuch 0 500"),
        format!("{port} a 0 500 COPY"),
        format!("{port} a 0 500 COPY"),
        format!("{port} a 0 500 COPY REPLACE"),
        format!("{port} a 99 500 REPLACE"),
        format!("{port} a x 500"),
        format!("{port} a 0 x"),
        format!("{port} a 0 500 WHAT"),
        format!("{port} a 0 500 KEYS b"),
        format!("{port} a 0 500 AUTH pw"),
        format!("{port}  3 500 COPY KEYS a b nosuch"),
        format!("{silent} c 0 100"),
        format!("{other_port} c 0 500 AUTH2 default no"),
        format!("{port}  3 500 KEYS a b c"),
        format!("{other_port} b 0 500"),
        format!("{other_port} b 0 500 AUTH pw"),
    ];
    let mut answers = [scene.node.address(), scene.redis.address()].map(|address| {
        let mut conn = Conn::open(address).expect("it listens");
        for key in ["a", "b", "c"] {
            ask(&mut conn, &["SET", key, "value"]);
        }
        let mut answers = Vec::new();
        for row in &rows {
            let words = format!("MIGRATE 127.0.0.1 {row}");
            let words: Vec<&str> = words.split(' ').collect();
            answers.push(format!("{row}: {:?}", conn.call(&words).expect("an answer")));
            answers.push(format!("{:?}", ask(&mut conn, &["KEYS", "[abc]"]).items().len()));
        }
        for peer in [&other, &open] {
            let mut conn = peer.connect();
            let _ = conn.call(&["AUTH", "pw"]);
            ask(&mut conn, &["FLUSHALL"]);
        }
        answers
    });
    let redis = std::mem::take(&mut answers[1]);
    assert_eq!(answers[0], redis);
}
