//! Eviction under each `maxmemory-policy`, and changes to the memory limit.

use std::time::Duration;

use cairn_store::pool_bytes;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process;
use cairn_tests::resp::Conn;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const MEMORY: &str = "20mb";
const VALUE_BYTES: usize = 1000;
/// A number of keys with `VALUE_BYTES` values that exceeds the memory limit.
const FULL: usize = 21_000;

fn node(medium: Medium, policy: &str) -> (Scratch, Node) {
    node_with(medium, MEMORY, policy)
}

fn node_with(medium: Medium, memory: &str, policy: &str) -> (Scratch, Node) {
    let scratch = Scratch::new(medium);
    let options = NodeOptions::new(scratch.path());
    let node = options.set("memory", memory).set("maxmemory-policy", policy).start();
    (scratch, node)
}

/// Pipelines the commands and returns the number of error replies, which must all be OOM.
fn count_refused(conn: &mut Conn, commands: &[Vec<String>]) -> usize {
    let mut refused = 0;
    for commands in commands.chunks(200) {
        for words in commands {
            conn.queue(&words.iter().map(String::as_str).collect::<Vec<_>>());
        }
        conn.flush().expect("the node takes a pipeline");
        for words in commands {
            let reply = conn.receive().expect("a reply");
            if reply.is_error() {
                assert_eq!(reply.text(), OOM, "{words:?}");
                assert_ne!(words[0], "DEL", "a delete is refused: {words:?}");
                refused += 1;
            }
        }
    }
    refused
}

fn sets(keys: std::ops::Range<usize>, name: &str, more: &[&str]) -> Vec<Vec<String>> {
    let value = "x".repeat(VALUE_BYTES);
    keys.map(|n| {
        let words = ["SET", &format!("{name}:{n}"), &value].map(str::to_owned);
        words.into_iter().chain(more.iter().map(|word| (*word).to_owned())).collect()
    })
    .collect()
}

fn int(conn: &mut Conn, words: &[&str]) -> i64 {
    let reply = conn.call(words).expect("a reply");
    reply.int().unwrap_or_else(|| panic!("{words:?} answers {}", reply.text()))
}

fn text(conn: &mut Conn, words: &[&str]) -> String {
    conn.call(words).expect("a reply").text()
}

/// A function that builds the nth command of a workload.
type Command<'a> = dyn Fn(u64) -> Vec<String> + 'a;

/// As in Redis, the whole limit is available for data.
#[test]
#[ignore = "slow"]
fn nothing_is_refused_before_the_limit_is_filled() {
    let value = |n: u64| "v".repeat((n * 7919 % 2000) as usize);
    let string = |n: u64| vec!["SET".to_owned(), format!("page:{n}"), value(n)];
    let hash = |n: u64| {
        let words = ["name", "Ada Lovelace", "mail", "ada@example.org", "visits", "17"];
        let name = ["HSET".to_owned(), format!("user:{n}")];
        name.into_iter().chain(words.map(str::to_owned)).collect::<Vec<_>>()
    };
    let kinds = [("strings", &string as &Command<'_>), ("hashes", &hash)];
    for (memory, (kind, command)) in
        ["20mb", "64mb"].into_iter().flat_map(|m| kinds.map(|k| (m, k)))
    {
        let (_scratch, node) = node_with(Medium::Memory, memory, "noeviction");
        let mut conn = node.connect();
        let mut parts = (0..).map(|part| (part * 200..(part + 1) * 200).map(command).collect());
        assert!(parts.any(|part: Vec<_>| count_refused(&mut conn, &part) > 0));
        let [used, limit] = ["used_memory", "maxmemory"].map(|field| node.info(field));
        let [used, limit] = [used, limit].map(|bytes| bytes.parse::<u64>().expect("a number"));
        let percent = used * 100 / limit;
        println!("{memory} of {kind}: {percent} %");
        assert!((90..=110).contains(&percent), "{memory} of {kind}: {used} of {limit} are used");
    }
}

// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn every_evicting_policy_stays_writable_for_several_times_the_limit() {
    let policies = [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
    ];
    for policy in policies {
        let medium = if policy == "allkeys-random" { Medium::File } else { Medium::Memory };
        let (_scratch, node) = node(medium, policy);
        let mut conn = node.connect();
        let written = if medium == Medium::Memory { 3 * FULL } else { 2 * FULL };
        let refused = count_refused(&mut conn, &sets(0..written, "key", &["EX", "1000"]));
        assert_eq!(refused, 0, "{policy} on {medium:?}");
        let kept = int(&mut conn, &["DBSIZE"]);
        assert!((17_000..FULL as i64).contains(&kept), "{policy} keeps {kept} keys");
        assert_eq!(node.info("evicted_keys"), (written as i64 - kept).to_string(), "{policy}");
        assert_eq!(node.info("maxmemory_policy"), policy);
    }
}

/// Evicting thousands of tiny keys at once needs space itself, because each delete copies its tree
/// path. The test writes several times the cache's capacity, mixed with reads and deletes.
#[test]
#[ignore = "slow"]
fn tiny_keys_are_evicted_without_a_halt() {
    let (_scratch, node) = node_with(Medium::Memory, "24mb", "allkeys-lru");
    let mut conn = node.connect();
    let mut rng = Rng::new(7);
    for round in 0..500u64 {
        let commands = (0..2000).map(|n| {
            let written = round * 2000 + n;
            let other = format!("tiny:{}", rng.below(written + 1));
            match n % 10 {
                0 => vec!["DEL".to_owned(), other],
                1 => vec!["GET".to_owned(), other],
                _ => vec!["SET".to_owned(), format!("tiny:{written}"), "0123456789".to_owned()],
            }
        });
        let commands: Vec<_> = commands.collect();
        assert_eq!(count_refused(&mut conn, &commands), 0, "round {round}");
        assert_eq!(node.info("stopped"), "", "round {round}");
    }
    let (kept, evicted) = (int(&mut conn, &["DBSIZE"]), node.info("evicted_keys"));
    assert!(evicted != "0" && kept > 100_000, "{kept} kept, {evicted} evicted");
}

/// Uses a new node per command, since mixed sizes would fragment the slabs.
#[test]
#[ignore = "slow"]
fn eviction_frees_space_for_collections_and_transactions() {
    for command in ["HSET", "SADD", "ZADD", "RPUSH", "EXEC"] {
        let (_scratch, node) = node(Medium::Memory, "allkeys-lru");
        let mut conn = node.connect();
        for n in 0..25_000 {
            let (name, field) = (format!("k{}", n / 20), format!("f{n}"));
            let member = field.clone() + &"x".repeat(VALUE_BYTES);
            match command {
                "HSET" => conn.queue(&["HSET", &name, &field, &member]),
                "ZADD" => conn.queue(&["ZADD", &name, "1", &member]),
                "EXEC" => {
                    conn.queue(&["MULTI"]);
                    conn.queue(&["SET", &field, &member]);
                    conn.queue(&["APPEND", &name, &field]);
                    conn.queue(&["EXEC"]);
                }
                _ => conn.queue(&[command, &name, &member]),
            }
            if n % 10 < 9 {
                continue;
            }
            conn.flush().expect("the node takes a pipeline");
            for _ in 0..if command == "EXEC" { 40 } else { 10 } {
                let reply = conn.receive().expect("a reply");
                assert!(!format!("{reply:?}").contains("OOM"), "{command} at {n}: {reply:?}");
            }
        }
        assert_ne!(node.info("evicted_keys"), "0", "{command}");
    }
}

#[test]
#[ignore = "slow"]
fn eviction_frees_space_for_large_values_and_copies() {
    let (_scratch, node) = node_with(Medium::Memory, "64mb", "allkeys-lru");
    let mut conn = node.connect();
    let large = "y".repeat(2 << 20);
    for n in 0..60 {
        assert_eq!(text(&mut conn, &["SET", &format!("large{n}"), &large]), "OK");
        int(&mut conn, &["SETRANGE", &format!("far{n}"), "1000000", "x"]);
        // The source may have been evicted.
        int(&mut conn, &["COPY", &format!("large{n}"), "copy", "REPLACE"]);
    }
    let whole = "z".repeat(65 << 20);
    assert_eq!(text(&mut conn, &["SET", "too large", &whole]), OOM);
    assert_eq!(text(&mut conn, &["SET", "small", "x"]), "OK");
    assert!(int(&mut conn, &["DBSIZE"]) > 1);
}

/// Runs commands of all families with shifting sizes. Only OOM errors are allowed, and the node
/// must keep serving however fragmented its pool is.
fn assert_keeps_serving(memory: &str, policy: &str, commands: u64, seed: u64) {
    println!("{memory}, {policy}, seed {seed}");
    let (_scratch, node) = node_with(Medium::Memory, memory, policy);
    let mut conn = node.connect();
    let mut rng = Rng::new(seed);
    let mut refused = 0;
    for round in 0..commands / 100 {
        let typical = [16_000, 3000, 100, 700, 40][(round / 25 % 5) as usize];
        if rng.once_in(100) && policy == "noeviction" {
            text(&mut conn, &["FLUSHDB"]);
        }
        let words: Vec<_> = (0..100).map(|_| mixed(&mut rng, typical)).collect();
        refused += count_refused(&mut conn, &words);
        assert_eq!(node.info("stopped"), "", "round {round}");
    }
    println!("{refused} refused, {} evicted", node.info("evicted_keys"));
    let (used, live) = (node.info("pool_used_bytes"), node.info("pool_live_bytes"));
    println!("{used} used, {live} live");
    if policy == "noeviction" {
        assert!(refused > 0, "seed {seed}: it was never full");
        assert_eq!(text(&mut conn, &["FLUSHALL"]), "OK");
    }
    assert!(process::eventually(Duration::from_secs(10), || {
        text(&mut conn, &["SET", "small", "x"]) == "OK"
    }));
}

fn mixed(rng: &mut Rng, typical: u64) -> Vec<String> {
    let value = "v".repeat(1 + rng.below(2 * typical) as usize);
    let number = rng.below(2000);
    let key = |ty: &str, keys: u64| format!("{ty}:{}", number % keys);
    let member = format!("member:{}", rng.below(5000));
    match rng.below(16) {
        0..=4 => vec!["SET".into(), key("string", 2000), value],
        5 => vec!["APPEND".into(), key("string", 2000), value],
        6 => vec!["SETRANGE".into(), key("string", 2000), rng.below(50_000).to_string(), value],
        7 | 8 => vec!["HSET".into(), key("hash", 50), member, value],
        9 => vec!["RPUSH".into(), key("list", 50), value],
        10 => vec!["SADD".into(), key("set", 50), member],
        11 => vec!["ZADD".into(), key("zset", 50), number.to_string(), member],
        12 => vec!["DEL".into(), key("string", 2000), key("hash", 50)],
        13 => vec!["PEXPIRE".into(), key("string", 2000), rng.below(3000).to_string()],
        14 => {
            vec!["COPY".into(), key("hash", 50), format!("copy:{}", number / 50), "REPLACE".into()]
        }
        _ => match rng.below(4) {
            0 => vec!["SUNIONSTORE".into(), key("set", 50), "set:1".into(), "set:2".into()],
            1 => vec!["ZREMRANGEBYRANK".into(), key("zset", 50), "0".into(), "20".into()],
            2 => vec!["LTRIM".into(), key("list", 50), "0".into(), "20".into()],
            _ => vec!["SPOP".into(), key("set", 50), "30".into()],
        },
    }
}

#[test]
#[ignore = "slow"]
fn a_fragmented_pool_keeps_serving() {
    for seed in seeds(1) {
        for (memory, policy) in
            [("16mb", "allkeys-lru"), ("32mb", "allkeys-random"), ("16mb", "noeviction")]
        {
            assert_keeps_serving(memory, policy, 8_000, seed);
        }
    }
}

/// Lowering the limit compacts the data and shrinks the pool file.
#[test]
#[ignore = "slow"]
fn a_lower_limit_gives_memory_back() {
    let number = |node: &Node, field| node.info(field).parse::<u64>().expect("a number");
    let follows = |node: &Node, limit_bytes: u64| {
        let is_there = || {
            let [pool, used, live] = ["pool_bytes", "pool_used_bytes", "pool_live_bytes"]
                .map(|field| number(node, field));
            pool <= pool_bytes(limit_bytes) && used <= live / 100 * 125 + (1 << 20)
        };
        let fields = ["pool_bytes", "pool_used_bytes", "pool_live_bytes", "evacuated_blocks"];
        let arrived = process::eventually(Duration::from_secs(30), is_there);
        assert!(arrived, "{:?}", fields.map(|field| (field, number(node, field))));
    };
    // At runtime, with an evicting policy.
    let (_scratch, node) = node_with(Medium::Memory, "96mb", "allkeys-random");
    let mut conn = node.connect();
    assert_eq!(count_refused(&mut conn, &sets(0..4 * FULL, "a", &[])), 0);
    assert!(number(&node, "pool_bytes") > 80 << 20);
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory", "32mb"]), "OK");
    follows(&node, 32 << 20);
    // Raise the limit above its initial value: all of it is usable.
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory", "128mb"]), "OK");
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory-policy", "noeviction"]), "OK");
    assert_eq!(text(&mut conn, &["FLUSHALL"]), "OK");
    assert_eq!(count_refused(&mut conn, &sets(0..4 * FULL, "b", &[])), 0);
    // Delete nine keys in ten evenly, so that every slab keeps some.
    let keys: Vec<Vec<String>> = (0..4 * FULL)
        .filter(|n| n % 10 != 0)
        .map(|n| vec!["DEL".to_owned(), format!("b:{n}")])
        .collect();
    assert_eq!(count_refused(&mut conn, &keys), 0);
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory", "32mb"]), "OK");
    follows(&node, 32 << 20);
    // A limit lowered across a restart releases memory too.
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory", "96mb"]), "OK");
    assert_eq!(count_refused(&mut conn, &sets(0..2 * FULL, "c", &[])), 0);
    drop(conn);
    let (stopped, status) = node.stop();
    assert!(status.success());
    let node = stopped.set("memory", "48mb").set("maxmemory-policy", "allkeys-lru").start();
    follows(&node, 48 << 20);
    assert_eq!(count_refused(&mut node.connect(), &sets(0..1000, "d", &[])), 0);
}

/// Writes several times the cache's capacity while repeatedly reading the hot keys.
fn keeps_hot_keys(policy: &str, more: &[&str]) {
    let (_scratch, node) = node(Medium::Memory, policy);
    let mut conn = node.connect();
    let hot = sets(0..500, "hot", more);
    assert_eq!(count_refused(&mut conn, &hot), 0);
    for round in 0..16 {
        // Access times have a resolution of one second.
        std::thread::sleep(Duration::from_millis(400));
        for _ in 0..3 {
            let reads: Vec<_> = (0..500).map(|n| vec!["GET".into(), format!("hot:{n}")]).collect();
            count_refused(&mut conn, &reads);
        }
        let cold = sets(round * 3000..(round + 1) * 3000, "cold", more);
        assert_eq!(count_refused(&mut conn, &cold), 0, "{policy}");
    }
    let names: Vec<String> = (0..500).map(|n| format!("hot:{n}")).collect();
    let words: Vec<&str> =
        std::iter::once("EXISTS").chain(names.iter().map(String::as_str)).collect();
    let kept = int(&mut conn, &words);
    assert!(kept >= 450, "{policy} keeps {kept} of 500 hot keys");
    assert!(node.info("evicted_keys").parse::<u64>().expect("a number") > 20_000);
}

#[test]
#[ignore = "slow"]
fn lru_keeps_what_is_used() {
    keeps_hot_keys("allkeys-lru", &[]);
}

#[test]
#[ignore = "slow"]
fn lfu_keeps_what_is_used_often() {
    keeps_hot_keys("allkeys-lfu", &[]);
}

#[test]
#[ignore = "slow"]
fn volatile_lru_keeps_what_is_used() {
    keeps_hot_keys("volatile-lru", &["EX", "1000"]);
}

/// Blocks retained by snapshots reduce a cache's capacity. Keys are evicted for them, and no write
/// is refused.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_cache_with_snapshots_takes_every_write() {
    for policy in ["allkeys-lru", "volatile-ttl"] {
        let (_scratch, node) = node_with(Medium::Memory, "64mb", policy);
        let mut conn = node.connect();
        let mut write = |round: usize, rounds: &str| {
            let keys = round * 20_000..(round + 1) * 20_000;
            let refused = count_refused(&mut conn, &sets(keys.clone(), "key", &["EX", "10000"]));
            assert_eq!(refused, 0, "{policy}, {rounds} {round}");
            // The latest writes must be kept too, not only keys shared with a snapshot.
            let name = |n: usize| format!("key:{}", keys.end - 1 - n);
            let kept: i64 = (0..1000).map(|n| int(&mut conn, &["EXISTS", &name(n)])).sum();
            assert!(kept > 500, "{policy}, {rounds} {round}: {kept} of the last 1000 keys");
        };
        // Take a snapshot in each round, and keep the last two.
        for round in 0..10 {
            write(round, "round");
            let mut conn = node.connect();
            let name = |round: usize| format!("s{round}");
            assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", &name(round)]), "OK");
            if round >= 2 {
                assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "DROP", &name(round - 2)]), "OK");
            }
        }
        // Keep writing while the last two snapshots stay in place.
        (10..16).for_each(|round| write(round, "last round"));
    }
}

/// Evicting keys that a snapshot retains frees no space, so the pool must grow. Otherwise each new
/// key would evict the most recently written keys.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_full_cache_keeps_new_keys_beside_a_snapshot() {
    let (_scratch, node) = node_with(Medium::Memory, "64mb", "allkeys-lru");
    let mut conn = node.connect();
    assert_eq!(count_refused(&mut conn, &sets(0..70_000, "old", &[])), 0);
    assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "full"]), "OK");
    assert_eq!(count_refused(&mut conn, &sets(0..12_000, "new", &[])), 0);
    let kept = conn.call(&["KEYS", "new:*"]).expect("a reply").items().len();
    assert!(kept > 11_000, "{kept} new keys");
    assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "DROP", "full"]), "OK");
    assert!(process::eventually(Duration::from_secs(60), || {
        node.info("pool_bytes").parse::<u64>().expect("a number") <= 84 << 20
    }));
}

/// Large values are freed in the background, which must not cause further evictions.
#[test]
#[ignore = "slow"]
fn a_cache_of_large_values_stays_full_with_a_snapshot() {
    let value = "x".repeat(30_000);
    let forty = "for i = 1, 40 do redis.call('SET', KEYS[1] .. ':' .. i, ARGV[1]) end return 'OK'";
    for (set, each, least) in [(&["SET"][..], 1, 1450), (&["EVAL", forty, "1"], 40, 1200)] {
        let (_scratch, node) = node_with(Medium::Memory, "64mb", "allkeys-lru");
        let mut conn = node.connect();
        for n in (0..5000).step_by(each) {
            if n == 2400 {
                assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "full"]), "OK");
            }
            assert_eq!(text(&mut conn, &[set, &[&n.to_string(), &value]].concat()), "OK");
            let keys = int(&mut conn, &["DBSIZE"]);
            assert!(n < 2400 || keys > least, "{keys} keys of 2,000 after {} {n}", set[0]);
        }
    }
}

/// When eviction cannot free space, the error and MEMORY DOCTOR advise dropping snapshots.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn oom_caused_by_snapshots_names_them() {
    let (_scratch, node) = node_with(Medium::Memory, "32mb", "noeviction");
    let mut conn = node.connect();
    assert_eq!(count_refused(&mut conn, &sets(0..25_000, "key", &[])), 0);
    assert!(text(&mut conn, &["MEMORY", "DOCTOR"]).starts_with("Nothing is wrong"));
    assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "before"]), "OK");
    let refusal = sets(0..25_000, "key", &[]).iter().find_map(|words| {
        let reply = text(&mut conn, &words.iter().map(String::as_str).collect::<Vec<_>>());
        (reply != "OK").then_some(reply)
    });
    let refusal = refusal.expect("the pool cannot hold all of it twice");
    println!("{refusal}");
    let advice = "drop some (CAIRN.SNAPSHOT LIST, CAIRN.SNAPSHOT DROP) or raise maxmemory";
    assert!(refusal.starts_with("OOM snapshots keep ") && refusal.ends_with(advice), "{refusal}");
    // The node's statistics lag slightly.
    assert!(process::eventually(Duration::from_secs(5), || {
        let doctor = text(&mut conn, &["MEMORY", "DOCTOR"]);
        doctor.starts_with("Snapshots retain ") && doctor.contains("SNAPSHOT DROP")
    }));
    assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "DROP", "before"]), "OK");
    assert!(process::eventually(Duration::from_secs(10), || {
        text(&mut conn, &["SET", "key:0", "x"]) == "OK"
    }));
}

/// With mixed block sizes, a snapshot leaves the free space fragmented.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_small_cache_reports_space_held_by_snapshots() {
    let (_scratch, node) = node_with(Medium::Memory, "32mb", "allkeys-lru");
    let mut conn = node.connect();
    let set = |conn: &mut Conn, number: usize| {
        let value = "x".repeat([10, 100, 300, 1000, 3000, 9000][number * 7919 % 6]);
        text(conn, &["SET", &format!("key:{number}"), &value])
    };
    for number in 0..20_000 {
        assert_eq!(set(&mut conn, number), "OK");
    }
    // Each snapshot retains the keys that could otherwise be evicted.
    let mut replies = (20_000..100_000).map(|number| {
        if number % 500 == 0 {
            text(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", &number.to_string()]);
        }
        set(&mut conn, number)
    });
    let refusal = replies.find(|reply| reply != "OK").expect("a refusal");
    assert!(refusal.contains("snapshot") && refusal.contains("CAIRN.SNAPSHOT DROP"), "{refusal}");
    let doctor = text(&mut conn, &["MEMORY", "DOCTOR"]);
    assert!(doctor.contains("CAIRN.SNAPSHOT DROP"), "{doctor}");
}

#[test]
#[ignore = "slow"]
fn volatile_policies_spare_keys_without_a_ttl() {
    for policy in ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"] {
        let (_scratch, node) = node(Medium::Memory, policy);
        let mut conn = node.connect();
        assert_eq!(count_refused(&mut conn, &sets(0..3000, "stays", &[])), 0);
        assert_eq!(count_refused(&mut conn, &sets(0..FULL, "goes", &["EX", "1000"])), 0);
        // Continue until only keys without a TTL are left.
        let refused = count_refused(&mut conn, &sets(3000..FULL, "stays", &[]));
        assert!(refused > 0, "{policy}");
        let keys = int(&mut conn, &["DBSIZE"]);
        assert_eq!(keys, (FULL - refused) as i64, "{policy}: all with a deadline are gone");
        assert_eq!(text(&mut conn, &["SET", "more", &"x".repeat(100_000)]), OOM);
        assert_eq!(int(&mut conn, &["EXISTS", "stays:0", "stays:2999"]), 2);
    }
}

#[test]
#[ignore = "slow"]
fn volatile_ttl_evicts_the_shortest_ttls() {
    let (_scratch, node) = node(Medium::Memory, "volatile-ttl");
    let mut conn = node.connect();
    for n in 0..4 {
        let seconds = ((4 - n) * 1000).to_string();
        let name = format!("group{n}");
        assert_eq!(count_refused(&mut conn, &sets(0..4500, &name, &["EX", &seconds])), 0);
    }
    // Of the 18,000 keys, the last group has the shortest TTLs.
    assert_eq!(count_refused(&mut conn, &sets(0..2500, "new", &[])), 0);
    let count = |conn: &mut Conn, name: &str| -> i64 {
        (0..4500).map(|n| int(conn, &["EXISTS", &format!("{name}:{n}")])).sum()
    };
    assert!(count(&mut conn, "group3") < 4500);
    for whole in ["group0", "group1", "group2"] {
        assert_eq!(count(&mut conn, whole), 4500, "{whole}");
    }
}

#[test]
#[ignore = "slow"]
fn noeviction_refuses_writes_and_nothing_else() {
    let (_scratch, node) = node(Medium::Memory, "noeviction");
    let mut conn = node.connect();
    let fields: Vec<Vec<String>> = (0..FULL)
        .map(|n| {
            let value = "x".repeat(VALUE_BYTES);
            ["HSET", &format!("h{}", n % 100), &format!("f{n}"), &value].map(str::to_owned).into()
        })
        .collect();
    assert!(count_refused(&mut conn, &fields) > 0);
    // Fill memory until no value of any size fits.
    for bytes in [100_000, 10_000, 1_000, 100, 10, 1] {
        let fills: Vec<_> = (0..200)
            .map(|n| vec!["SET".into(), format!("fill:{bytes}:{n}"), "x".repeat(bytes)])
            .collect();
        assert!(count_refused(&mut conn, &fills) > 0 || bytes < 10);
    }
    let filler = "x".repeat(10_000);
    for words in [
        &["SET", "k", &filler][..],
        &["HSET", "h1", "new", &filler],
        &["SADD", "s", &filler],
        &["ZADD", "z", "1", &filler],
        &["RPUSH", "l", &filler],
        &["APPEND", "fill:10:0", &filler],
        &["SETRANGE", "fill:10:0", "100000", "x"],
        &["COPY", "h1", "copy"],
    ] {
        assert_eq!(text(&mut conn, words), OOM, "{}", words[0]);
    }
    let large = [&["MULTI"][..], &["GET", "none"], &["SET", "k", &filler], &["HDEL", "h1", "f1"]];
    for words in large {
        text(&mut conn, words);
    }
    let reply = format!("{:?}", conn.call(&["EXEC"]).expect("a reply"));
    assert!(reply.contains("OOM"), "{reply}");
    assert_eq!(int(&mut conn, &["EXISTS", "k"]), 0);
    // Reads, expiry and deletes still work.
    assert_eq!(text(&mut conn, &["HGET", "h2", "f2"]).len(), VALUE_BYTES);
    assert_eq!(int(&mut conn, &["PEXPIRE", "h3", "1"]), 1);
    for n in 4..60 {
        assert_eq!(int(&mut conn, &["DEL", &format!("h{n}")]), 1);
    }
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(int(&mut conn, &["EXISTS", "h3"]), 0);
    assert_eq!(text(&mut conn, &["SET", "k", &filler]), "OK");
    assert_eq!(int(&mut conn, &["HSET", "h1", "new", &filler]), 1);
    assert_eq!(node.info("evicted_keys"), "0");
}

/// Deletes never get OOM: in one command or many, with or without TTLs.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn a_full_node_takes_deletes() {
    for more in [&[][..], &["EX", "1000"]] {
        let (_scratch, node) = node_with(Medium::Memory, "32mb", "noeviction");
        let mut conn = node.connect();
        let mut keys = 0;
        loop {
            let words: Vec<Vec<String>> = (keys..keys + 5000)
                .map(|n| {
                    let words = ["SET".to_owned(), format!("k{n}"), "v".to_owned()];
                    words.into_iter().chain(more.iter().map(|word| (*word).to_owned())).collect()
                })
                .collect();
            if count_refused(&mut conn, &words) > 0 {
                break;
            }
            keys += 5000;
        }
        assert!(keys >= 120_000, "{keys} keys");
        let names: Vec<String> = (0..50_000).map(|n| format!("k{}", 2 * n)).collect();
        let mut words = vec!["DEL"];
        words.extend(names.iter().map(String::as_str));
        let reply = conn.call(&words).expect("a reply");
        assert_eq!(reply.int(), Some(50_000), "{}", reply.text());
        let filler: Vec<_> = sets(0..50_000, "filler", more);
        count_refused(&mut conn, &filler);
        for n in (0..50_000).step_by(2) {
            conn.queue(&["DEL", &format!("k{}", n + 1)]);
        }
        conn.flush().expect("the node takes a pipeline");
        for n in 0..25_000 {
            let reply = conn.receive().expect("a reply");
            assert_eq!(reply.int(), Some(1), "delete {n}: {}", reply.text());
        }
        assert_eq!(node.info("stopped"), "");
    }
}

// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn the_limit_changes_while_running_and_outlives_a_kill() {
    let (_scratch, node) = node(Medium::Memory, "noeviction");
    let mut conn = node.connect();
    assert!(count_refused(&mut conn, &sets(0..FULL, "a", &[])) > 0);
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory", "48mb"]), "OK");
    let maxmemory = |conn: &mut Conn| conn.call(&["CONFIG", "GET", "maxmemory"]).expect("a reply");
    assert!(format!("{:?}", maxmemory(&mut conn)).contains("50331648"));
    assert_eq!(count_refused(&mut conn, &sets(0..FULL, "a", &[])), 0);
    assert_eq!(count_refused(&mut conn, &sets(0..FULL, "b", &[])), 0);
    assert_eq!(node.info("maxmemory"), (48 << 20).to_string());
    for (value, reason) in
        [("10tb", "restart with a larger --memory"), ("much", "argument must be a memory value")]
    {
        let reply = text(&mut conn, &["CONFIG", "SET", "maxmemory", value]);
        assert!(reply.starts_with("ERR CONFIG SET failed"), "{reply}");
        assert!(reply.contains(reason), "{reply}");
    }
    // Log replay must admit the same writes as before, although the node restarts with the lower
    // limit from its command line.
    let node = node.kill9().start();
    let mut conn = node.connect();
    assert_eq!(int(&mut conn, &["DBSIZE"]), 2 * FULL as i64);
    assert_eq!(node.info("maxmemory"), (20 << 20).to_string());
    assert_eq!(text(&mut conn, &["SET", "c", "x"]), OOM);
    assert_eq!(int(&mut conn, &["DEL", "a:1"]), 1);
    // From here on, keys are evicted until the rest fits.
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory-policy", "allkeys-random"]), "OK");
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(count_refused(&mut conn, &sets(0..FULL, "c", &[])), 0);
    // Under an eviction policy, lowering the limit rejects no writes.
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory", "32mb"]), "OK");
    assert_eq!(count_refused(&mut conn, &sets(0..2 * FULL, "d", &[])), 0);
    assert_eq!(text(&mut conn, &["CONFIG", "SET", "maxmemory", "20mb"]), "OK");
    assert_eq!(count_refused(&mut conn, &sets(0..1000, "e", &[])), 0);
    assert!(int(&mut conn, &["DBSIZE"]) < FULL as i64);
}

/// If only the transaction's SET were refused, its DEL would remove the old data without storing
/// the replacement.
// Promise: reference/guarantees.md#transactions-and-watch
#[test]
fn a_transaction_on_a_full_node_does_all_or_nothing() {
    let (_scratch, node) = node(Medium::Memory, "noeviction");
    let mut conn = node.connect();
    assert_eq!(text(&mut conn, &["SET", "session", "precious"]), "OK");
    assert!(count_refused(&mut conn, &sets(0..FULL, "f", &[])) > 0, "it is full");
    let value = "x".repeat(VALUE_BYTES);
    let transaction: [&[&str]; 5] =
        [&["MULTI"], &["DEL", "session"], &["GET", "session"], &["SET", "new", &value], &["EXEC"]];
    // Unpipelined, pipelined, and after a no-op delete.
    for before in [None, Some(0), Some(1)] {
        let replies: Vec<_> = if let Some(deletes) = before {
            (0..deletes).for_each(|_| conn.queue(&["DEL", "none"]));
            transaction.iter().for_each(|words| conn.queue(words));
            conn.flush().expect("the node takes a pipeline");
            (0..deletes).for_each(|_| drop(conn.receive().expect("a reply")));
            transaction.iter().map(|_| conn.receive().expect("a reply")).collect()
        } else {
            transaction.iter().map(|words| conn.call(words).expect("a reply")).collect()
        };
        let done: Vec<String> = replies[4].items().iter().map(|reply| reply.text()).collect();
        assert_eq!(done, [OOM, "precious", OOM]);
    }
    assert_eq!(text(&mut conn, &["GET", "session"]), "precious");
    assert_eq!(int(&mut conn, &["EXISTS", "new"]), 0);
    let frees: [&[&str]; 4] = [&["MULTI"], &["DEL", "session"], &["DEL", "f:1"], &["EXEC"]];
    let replies = frees.map(|words| conn.call(words).expect("a reply"));
    assert_eq!(
        replies[3].items().iter().map(|reply| reply.int()).collect::<Vec<_>>(),
        [Some(1); 2]
    );
}

/// Making space for each large value takes tens of thousands of evictions, followed by compaction.
#[test]
#[ignore = "slow"]
fn large_values_displace_tiny_keys_promptly() {
    let (_scratch, node) = node_with(Medium::Memory, "64mb", "allkeys-lru");
    let mut conn = node.connect();
    for n in 0..150 {
        let pairs = (0..10_000).flat_map(|at| [format!("{n}:{at}"), "v".to_owned()]);
        let words: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
        assert_eq!(conn.call(&words).expect("a reply").text(), "OK");
    }
    for (count, bytes) in [(10, 500_000), (5, 2_000_000)] {
        for n in 0..count {
            let since = std::time::Instant::now();
            let name = format!("large:{bytes}:{n}");
            assert_eq!(text(&mut conn, &["SET", &name, &"x".repeat(bytes)]), "OK", "{name}");
            process::assert_in_time(since.elapsed(), Duration::from_secs(20));
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_wide_mset_reserves_no_more_space_than_it_needs() {
    let pairs = |name: &str, count: usize, value: &str| -> Vec<String> {
        let pairs = (0..count).flat_map(|n| [format!("{name}:{n}"), value.to_owned()]);
        std::iter::once("MSET".to_owned()).chain(pairs).collect()
    };
    let keys = |name: &str, count: usize| pairs(name, count, &"v".repeat(40));
    for value in ["v", &"v".repeat(40)] {
        let count = if value.len() == 1 { 200_000 } else { 50_000 };
        let (_empty, node) = node_with(Medium::Memory, "64mb", "noeviction");
        assert_eq!(node.connect().call(&pairs("k", count, value)).expect("a reply").text(), "OK");
    }
    let (_full, node) = node_with(Medium::Memory, "64mb", "allkeys-lru");
    let mut conn = node.connect();
    for n in 0..90 {
        assert_eq!(conn.call(&keys(&format!("old{n}"), 10_000)).expect("a reply").text(), "OK");
    }
    let before = int(&mut conn, &["DBSIZE"]);
    assert!(before < 890_000, "nothing was evicted of {before}");
    assert_eq!(conn.call(&keys("k", 1000)).expect("a reply").text(), "OK");
    let after = int(&mut conn, &["DBSIZE"]);
    assert!(after > before - 20_000, "{before} keys, and {after} after 1000 more");
    // This transaction needs more space than one batch of evictions frees.
    let value = "x".repeat(300_000);
    conn.queue(&["MULTI"]);
    (0..10).for_each(|n| conn.queue(&["SET", &format!("large:{n}"), &value]));
    conn.queue(&["EXEC"]);
    conn.flush().expect("the node takes a pipeline");
    let replies: Vec<_> = (0..12).map(|_| conn.receive().expect("a reply")).collect();
    assert!(replies[11].items().iter().all(|reply| reply.text() == "OK"), "{:?}", replies[11]);
    let left = int(&mut conn, &["DBSIZE"]);
    assert!(left > after - 100_000, "{after} keys, and {left} after 3 MB more");
}

#[test]
#[ignore = "slow"]
fn lrm_keeps_the_keys_that_are_written_and_not_those_that_are_read() {
    for (policy, ttl) in [("allkeys-lrm", &[][..]), ("volatile-lrm", &["EX", "10000"][..])] {
        let (_scratch, node) = node(Medium::Memory, policy);
        let mut conn = node.connect();
        count_refused(&mut conn, &sets(0..100, "lasting", &[]));
        count_refused(
            &mut conn,
            &[sets(0..100, "read", ttl), sets(0..100, "written", ttl)].concat(),
        );
        let each = |words: &[&str]| -> Vec<Vec<String>> {
            (0..100)
                .map(|n| words.iter().map(|word| word.replace('#', &n.to_string())).collect())
                .collect()
        };
        let uses = [each(&["GET", "read:#"]), each(&["SETRANGE", "written:#", "0", "y"])].concat();
        for from in (0..3 * FULL).step_by(1000) {
            assert_eq!(count_refused(&mut conn, &sets(from..from + 1000, "other", ttl)), 0);
            count_refused(&mut conn, &uses);
        }
        let mut left = |name| {
            (0..100).filter(|n| int(&mut conn, &["STRLEN", &format!("{name}:{n}")]) == 1000).count()
        };
        let [read, written, lasting] = ["read", "written", "lasting"].map(&mut left);
        assert!(read < 20 && written > 90, "{policy}: {read} read, {written} written");
        assert_eq!(lasting == 100, policy == "volatile-lrm", "{policy}: {lasting} without a TTL");
    }
}

/// Among large keys, a cache evicts further ahead.
#[test]
fn a_cache_of_large_values_stays_full_and_keeps_its_hot_keys() {
    let (_scratch, node) = node(Medium::Memory, "allkeys-lfu");
    let (mut conn, value) = (node.connect(), "x".repeat(30_000));
    let set = |name: &str, n: usize| vec!["SET".to_owned(), format!("{name}:{n}"), value.clone()];
    let hot: Vec<String> = (0..30).map(|n| format!("hot:{n}")).collect();
    let command = |name| [name].into_iter().chain(hot.iter().map(String::as_str)).collect();
    let [touch, exists]: [Vec<&str>; 2] = ["TOUCH", "EXISTS"].map(command);
    assert_eq!(count_refused(&mut conn, &Vec::from_iter((0..30).map(|n| set("hot", n)))), 0);
    let number = |field| node.info(field).parse::<u64>().expect("a number");
    for round in 0..120 {
        int(&mut conn, &touch);
        let cold = Vec::from_iter((0..16).map(|n| set("cold", round * 16 + n)));
        assert_eq!(count_refused(&mut conn, &cold), 0);
        if round >= 60 {
            let percent = number("used_memory") * 100 / number("maxmemory");
            assert!(percent >= 96, "round {round} left {percent} % of the limit in use");
        }
    }
    assert!(number("evicted_keys") > 1000);
    assert_eq!(int(&mut conn, &exists), 30);
}
