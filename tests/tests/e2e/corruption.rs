//! A pool with a corrupt block: accessing its data is an error, and everything else is served.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use cairn_tests::cluster::await_sharded;
use cairn_tests::node::{Node, NodeOptions, is_healthy};
use cairn_tests::node_log::Fault;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;
use cairn_tests::{http, pool_inspection, process};

const KEYS: usize = 20_000;

/// Flips a bit of `text` in the first shard's pool.
fn corrupt(dir: &Path, text: &str) {
    assert!(corrupt_file(&pool_inspection::path_of(dir, 0), text), "the value is in the pool");
}

/// Flips a bit of `text` in the file at `path`. Returns false if `text` is not found.
fn corrupt_file(path: &Path, text: &str) -> bool {
    let mut bytes = fs::read(path).expect("a pool");
    let at = bytes.windows(text.len()).position(|window| window == text.as_bytes());
    let Some(at) = at else { return false };
    bytes[at + 3] ^= 4;
    fs::write(path, bytes).expect("the pool is writable");
    true
}

fn load(node: &Node) {
    let mut conn = node.connect();
    for i in 0..KEYS {
        conn.queue(&["SET", &format!("key:{i}"), &format!("value-of-{i}-{}", "x".repeat(50))]);
    }
    for i in 0..2000 {
        conn.queue(&["HSET", "hash", &format!("field:{i}"), &format!("content-of-{i}-")]);
    }
    conn.settle(KEYS as u64 + 2000);
}

fn text(conn: &mut Conn, request: &[&str]) -> String {
    conn.call(request).expect("a reply").text()
}

// Promise: reference/failure-modes.md#at-run-time
#[test]
#[ignore = "slow"]
fn a_corrupt_value_is_an_error_and_the_rest_is_served() {
    // The scrubber also reports the corruption.
    for rate in ["0", "1000"] {
        let scratch = Scratch::new(Medium::Memory);
        let options =
            NodeOptions::new(scratch.path()).set("scrub-rate", rate).expecting(Fault::Corruption);
        let node = options.start();
        load(&node);
        let (options, _) = node.stop();
        corrupt(scratch.path(), "value-of-777-");
        let node = options.start();
        let mut conn = node.connect();
        for write in [&["GET", "key:777"][..], &["SET", "key:777", "new"], &["DEL", "key:777"]] {
            let reply = text(&mut conn, write);
            assert!(reply.starts_with("CORRUPT"), "{write:?}: {reply}");
            assert!(reply.contains("at byte") && reply.contains("cairn check --deep"), "{reply}");
        }
        assert_eq!(text(&mut conn, &["MULTI"]), "OK");
        assert_eq!(text(&mut conn, &["SET", "key:776", "new"]), "QUEUED");
        assert!(text(&mut conn, &["SET", "key:777", "new"]).starts_with("CORRUPT"));
        assert!(text(&mut conn, &["EXEC"]).starts_with("EXECABORT"));
        for i in (0..KEYS).filter(|i| *i != 777) {
            conn.queue(&["GET", &format!("key:{i}")]);
        }
        conn.flush().expect("the node takes a pipeline");
        for i in (0..KEYS).filter(|i| *i != 777) {
            let reply = conn.receive().expect("a reply").text();
            assert!(reply.starts_with(&format!("value-of-{i}-")), "{i}: {reply}");
        }
        assert_eq!(text(&mut conn, &["SET", "key:778", "new"]), "OK");
        assert_eq!(text(&mut conn, &["GET", "key:778"]), "new");
        if rate != "0" {
            let found = || node.info("scrub_damaged_blocks") == "1";
            assert!(process::eventually(Duration::from_secs(10), found), "{}", node.log());
            assert_eq!(node.info("scrub_checks_reads"), "1");
        }
    }
}

/// Flips a bit of each occurrence of `text` in the pool of a running node.
fn corrupt_in_place(node: &Node, text: &[u8]) {
    let path = pool_inspection::path_of(node.dir(), 0);
    let (bytes, pool) =
        (fs::read(&path).expect("a pool"), fs::File::options().write(true).open(path));
    let (pool, mut count) = (pool.expect("the pool is writable"), 0);
    for at in (0..bytes.len()).filter(|at| bytes[*at] == text[0] && bytes[*at..].starts_with(text))
    {
        pool.write_all_at(&[bytes[at + 3] ^ 4], at as u64 + 3).expect("written");
        count += 1;
    }
    assert!(count > 0, "{text:?} is not in the pool");
}

/// Starts a node whose scrubber has found the pool intact, and is too slow to find new corruption.
fn trusting_node(dir: &Path, epoch_ms: &str) -> Node {
    let options = NodeOptions::new(dir).set("scrub-rate", "1").set("epoch-ms", epoch_ms);
    let node = options.expecting(Fault::Corruption).expecting(Fault::AbortedOperation).start();
    assert!(process::eventually(Duration::from_secs(20), || node.info("scrub_checks_reads") == "0"));
    node
}

/// Eviction does not verify the keys that it only looks at.
#[test]
#[ignore = "slow"]
fn eviction_skips_values_that_were_corrupted_after_the_scrub() {
    let scratch = Scratch::new(Medium::Memory);
    let node = trusting_node(scratch.path(), "500");
    let (mut conn, value) = (node.connect(), "x".repeat(2000));
    for (name, setting) in [("maxmemory", "16mb"), ("maxmemory-policy", "allkeys-lru")] {
        assert_eq!(text(&mut conn, &["CONFIG", "SET", name, setting]), "OK");
    }
    (0..20).for_each(|i| conn.queue(&["SET", &format!("old:{i}"), "rotten-value"]));
    conn.settle(20);
    corrupt_in_place(&node, b"rotten-value");
    for round in 0..200 {
        (0..100).for_each(|i| conn.queue(&["SET", &format!("new:{round}:{i}"), &value]));
        conn.settle(100);
    }
    assert!(node.number("evicted_keys") > 10_000);
    assert_eq!(node.number("voided_operations"), 0, "{}", node.log());
    assert!(is_corrupt(&mut conn, "GET old:0"));
}

fn is_corrupt(conn: &mut Conn, command: &str) -> bool {
    text(conn, &command.split(' ').collect::<Vec<_>>()).starts_with("CORRUPT")
}

// Promise: reference/failure-modes.md#at-run-time
#[test]
fn a_flipped_byte_is_neither_returned_nor_sealed() {
    for is_read_first in [true, false] {
        let scratch = Scratch::new(Medium::Memory);
        // No checkpoint comes between the write and the flip.
        let node = trusting_node(scratch.path(), "60000");
        let mut conn = node.connect();
        assert_eq!(text(&mut conn, &["SET", "balance", "1000-dollars"]), "OK");
        corrupt_in_place(&node, b"1000-dollars");
        if !is_read_first {
            assert!(is_corrupt(&mut conn, "APPEND balance !"));
            assert!(node.eventually_logs("checksum does not match"), "{}", node.log());
            // The rollback has rewritten the value from the log.
            assert_eq!(text(&mut conn, &["GET", "balance"]), "1000-dollars");
            assert_eq!(text(&mut conn, &["SET", "other", "x"]), "OK");
            continue;
        }
        assert!(is_corrupt(&mut conn, "GET balance") && is_corrupt(&mut conn, "APPEND balance !"));
        assert_eq!(text(&mut conn, &["SET", "other", "x"]), "OK");
        node.stop();
        assert_eq!(tool::check_deep(scratch.path()).code, Some(4));
    }
}

// Promise: reference/failure-modes.md#at-run-time
#[test]
#[ignore = "slow"]
fn a_flipped_byte_in_any_type_is_an_error() {
    let scratch = Scratch::new(Medium::Memory);
    let node = trusting_node(scratch.path(), "50");
    let mut conn = node.connect();
    for i in 0..300 {
        let name = |ty: &str| format!("#{ty}-{i}-element");
        conn.queue(&["HSET", "hash", &i.to_string(), &name("hash")]);
        conn.queue(&["SADD", "set", &name("set")]);
        conn.queue(&["ZADD", "zset", &i.to_string(), &name("zset")]);
        conn.queue(&["ZADD", "scores", &format!("{i}.123"), &name("scores")]);
        conn.queue(&["RPUSH", "list", &name("list")]);
        conn.queue(&["XADD", "stream", "*", "field", &name("stream")]);
    }
    let (long, pad) = (long_text().repeat(4), "p".repeat(30_000));
    conn.queue(&["SET", "long", &long]);
    conn.queue(&["HSET", "packed", "field", "#packed-value"]);
    conn.queue(&["JSON.SET", "json", "$", &format!(r##"{{"a":"#json-value","b":"{pad}"}}"##)]);
    conn.queue(&["SET", "#key-name", "value"]);
    conn.settle(6 * 300 + 4);
    let applied = node.number("raft_applied_index");
    let is_checkpointed = || node.number("epoch_committed_index") >= applied;
    assert!(process::eventually(Duration::from_secs(20), is_checkpointed));
    // The tree that orders a sorted set holds the scores in this form.
    let score = (77.123f64.to_bits() | 1 << 63).to_le_bytes();
    let rows: [(&[u8], &[&str]); 10] = [
        (b"#hash-77-", &["HGET hash 77", "HGETALL hash", "DUMP hash"]),
        (b"#set-77-", &["SMEMBERS set", "SISMEMBER set #set-77-element"]),
        (b"#zset-77-", &["ZRANGE zset 0 -1", "ZSCORE zset #zset-77-element"]),
        (&score, &["ZRANGE scores 77 77 WITHSCORES"]),
        (b"#list-77-", &["LINDEX list 77", "LRANGE list 0 -1", "SORT_RO list ALPHA"]),
        (b"#stream-77-", &["XRANGE stream - +"]),
        (b"part-777-", &["GET long", "BITCOUNT long"]),
        (b"#packed-value", &["HGET packed field"]),
        (b"#json-value", &["JSON.GET json"]),
        (b"#key-name", &["GET #key-name", "EXISTS #key-name"]),
    ];
    for (bytes, commands) in rows {
        corrupt_in_place(&node, bytes);
        commands.iter().for_each(|command| assert!(is_corrupt(&mut conn, command), "{command}"));
    }
}

// Promise: reference/failure-modes.md#at-run-time
#[test]
#[ignore = "slow"]
fn a_write_that_meets_corruption_fails_alone() {
    let scratch = Scratch::new(Medium::Memory);
    let node = trusting_node(scratch.path(), "50");
    let mut conn = node.connect();
    for i in 0..600 {
        conn.queue(&["RPUSH", "list", &format!("#list-{i}-{}", "v".repeat(80))]);
        conn.queue(&["HSET", "hash", &i.to_string(), &format!("#hash-{i}-")]);
    }
    conn.queue(&["SET", "text", &format!("{}#text-end", "a".repeat(3000))]);
    conn.settle(1201);
    let applied = node.number("raft_applied_index");
    let is_checkpointed = || node.number("epoch_committed_index") >= applied;
    assert!(process::eventually(Duration::from_secs(20), is_checkpointed));
    for bytes in ["#text-end", "#list-77-", "#hash-77-"] {
        corrupt_in_place(&node, bytes.as_bytes());
    }
    let writes =
        ["APPEND text x", "SORT list ALPHA", "SORT list ALPHA STORE out", "HSET hash 77 new"];
    let check = |node: &Node, count: usize| {
        let mut conn = node.connect();
        for (done, write) in writes.into_iter().enumerate() {
            // Its neighbours in the pipeline are applied exactly once.
            conn.queue(&["INCR", "count"]);
            conn.queue(&write.split(' ').collect::<Vec<_>>());
            conn.queue(&["INCR", "count"]);
            conn.flush().expect("the node takes a pipeline");
            let replies = [(); 3].map(|()| conn.receive().expect("a reply").text());
            assert!(replies[1].starts_with("CORRUPT"), "{write}: {replies:?}");
            assert_eq!(replies[2], (count + 2 * done + 2).to_string(), "{write}: {replies:?}");
        }
        assert_eq!(text(&mut conn, &["MULTI"]), "OK");
        assert_eq!(text(&mut conn, &["SET", "out", "x"]), "QUEUED");
        assert_eq!(text(&mut conn, &["HSET", "hash", "77", "new"]), "QUEUED");
        assert!(is_corrupt(&mut conn, "EXEC"));
        assert_eq!(text(&mut conn, &["EXISTS", "out"]), "0");
        assert!(is_corrupt(&mut conn, "GET text") && is_corrupt(&mut conn, "HGET hash 77"));
        assert_eq!(text(&mut conn, &["HGET", "hash", "78"]), "#hash-78-");
        assert_eq!(node.info("stopped"), "");
    };
    check(&node, 0);
    check(&node.kill9().start(), 2 * writes.len());
}

// Promise: reference/failure-modes.md#at-run-time
#[test]
fn corruption_does_not_abort_an_acknowledged_write() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("epoch-ms", "60000");
    let node = options.expecting(Fault::Corruption).start();
    assert_eq!(text(&mut node.connect(), &["SET", "balance", "1000-dollars"]), "OK");
    let node = node.stop().0.start();
    assert_eq!(text(&mut node.connect(), &["COPY", "balance", "copy"]), "1");
    let options = node.kill9();
    remove_resume_files(&scratch);
    while corrupt_file(&pool_inspection::path_of(scratch.path(), 0), "1000-dollars") {}
    let node = options.start();
    let refusal = text(&mut node.connect(), &["SET", "other", "x"]);
    assert!(refusal.starts_with("MISCONF") && refusal.contains("--accept-loss"), "{refusal}");
}

#[test]
#[ignore = "slow"]
fn node_statistics_cover_all_shards() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("shards", "2").set("scrub-rate", "10000");
    let options = options.expecting(Fault::Corruption).expecting(Fault::AbortedOperation);
    let node = options.set("http-port", "0").start();
    await_sharded(node.address(), 2, TIMEOUT);
    let mut conn = node.connect();
    // Key `b` hashes to the first data shard, so the scrubber visits the corrupt pool first and an
    // intact pool afterwards.
    (0..2000).for_each(|i| conn.queue(&["HSET", "b", &format!("f{i}"), &format!("content-{i}-")]));
    conn.settle(2000);
    assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "kept"]), "OK");
    assert_eq!(node.info("snapshots"), "1");
    assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "DROP", "kept"]), "OK");
    let (options, _) = node.stop();
    assert!(corrupt_file(&pool_inspection::path_of(scratch.path(), 1), "content-777-"));

    let node = options.start();
    let passes = || node.number("scrub_passes");
    assert!(process::eventually(TIMEOUT, || passes() >= 3));
    assert_eq!(node.info("scrub_damaged_blocks"), "1");
    let reply = text(&mut node.connect(), &["HSET", "b", "f777", "new"]);
    assert!(reply.starts_with("CORRUPT"), "{reply}");

    // The shard halts if the replay of an acknowledged write meets corruption.
    let node = node.stop().0.set("epoch-ms", "60000").start();
    assert_eq!(text(&mut node.connect(), &["HSET", "b", "f888", "new"]), "0");
    let options = node.kill9();
    remove_resume_files(&scratch);
    while corrupt_file(&pool_inspection::path_of(scratch.path(), 1), "content-888-") {}
    let node = options.start();
    let reply = text(&mut node.connect(), &["HSET", "b", "f1", "new"]);
    assert!(reply.starts_with("MISCONF"), "{reply}");
    let check = |node: &Node| {
        let metrics = http::get(node.console(), "/metrics", &[]).expect("answered").body;
        for line in ["cairn_halted 1", "cairn_ready 0", "cairn_shard_halted{shard=\"1\"} 1"] {
            assert!(metrics.lines().any(|told| told == line), "{line}: {metrics}");
        }
        assert!(node.info("stopped").starts_with("shard 1: "));
        assert!(!is_healthy(node.address(), &["--ready"]));
    };
    check(&node);
    check(&node.kill9().start());
}

#[test]
#[ignore = "slow"]
fn a_pool_is_trusted_after_a_clean_scrub() {
    let scratch = Scratch::new(Medium::File);
    let node = NodeOptions::new(scratch.path()).set("scrub-rate", "1000").start();
    load(&node);
    let node = node.kill9().start();
    let trusted = || node.info("scrub_checks_reads") == "0" && node.info("scrub_passes") == "1";
    assert!(process::eventually(Duration::from_secs(20), trusted), "{}", node.log());
    assert_eq!(node.info("scrub_damaged_blocks"), "0");
    // The next scrub pass may already have started.
    let percent = node.number("scrub_progress_percent");
    assert!((1..=100).contains(&percent), "{percent}");
}

fn is_over(node: &Node) -> bool {
    node.info("lazyfree_pending_objects") == "0"
}

/// Returns a large string made of distinguishable parts.
fn long_text() -> String {
    (0..2000).map(|part| format!("part-{part}-{}", "y".repeat(40))).collect()
}

#[test]
#[ignore = "slow"]
fn deleting_corrupt_data_only_leaks_space() {
    for clear in [&["FLUSHALL"][..], &["DEL", "long", "hash", "list"], &["UNLINK", "long", "hash"]]
    {
        let scratch = Scratch::new(Medium::Memory);
        let options =
            NodeOptions::new(scratch.path()).set("scrub-rate", "0").expecting(Fault::Corruption);
        let node = options.start();
        load(&node);
        let mut conn = node.connect();
        assert_eq!(text(&mut conn, &["SET", "long", &long_text()]), "OK");
        for i in 0..500 {
            conn.queue(&["RPUSH", "list", &format!("element-{i}-{}", "z".repeat(2000))]);
        }
        conn.settle(500);
        let (options, _) = node.stop();
        for lost in ["value-of-777-", "content-of-777-", "part-777-", "element-77-"] {
            corrupt(scratch.path(), lost);
        }
        let node = options.start();
        let mut conn = node.connect();
        let reply = text(&mut conn, clear);
        assert!(reply == "OK" || reply.parse::<u64>().is_ok(), "{clear:?}: {reply}");
        let has_leaked = || node.info("pool_leaked_pieces") != "0" && is_over(&node);
        let over = process::eventually(Duration::from_secs(20), has_leaked);
        assert!(over, "{clear:?}: {}", node.log());
        assert!(node.eventually_logs("cannot be freed"), "{}", node.log());
        let live = node.number("pool_live_bytes");
        assert!(clear.len() > 1 || live < 400_000, "{live} bytes stay");
        assert_eq!(text(&mut conn, &["SET", "key:778", "new"]), "OK");
        assert_eq!(node.info("stopped"), "");
        // The blocks leak only once, and a restart works normally.
        let node = node.kill9().start();
        let mut conn = node.connect();
        assert_eq!(text(&mut conn, &["GET", "key:778"]), "new");
        assert_eq!(text(&mut conn, &["SET", "key:779", "new"]), "OK");
        assert!(process::eventually(Duration::from_secs(20), || is_over(&node)), "{}", node.log());
        node.stop();
        let said = tool::run_on(&["check"], scratch.path()).stdout;
        assert!(said.contains("in use but unreachable: the data is correct"), "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn an_expired_key_that_cannot_be_read_stops_neither_writes_nor_expiry() {
    // Corrupt the first key, one in the middle, or the last.
    for lost in [0, 500, 999] {
        let scratch = Scratch::new(Medium::Memory);
        let options =
            NodeOptions::new(scratch.path()).set("scrub-rate", "0").expecting(Fault::Corruption);
        let node = options.start();
        let mut conn = node.connect();
        assert_eq!(text(&mut conn, &["DEBUG", "SET-ACTIVE-EXPIRE", "0"]), "OK");
        for i in 0..1000 {
            let (key, value) = (format!("key:{i}"), format!("value-of-{i}-"));
            conn.queue(&["SET", &key, &value, "PX", &(1000 + i).to_string()]);
        }
        conn.queue(&["SET", "stays", "x"]);
        conn.settle(1001);
        let (options, _) = node.stop();
        corrupt(scratch.path(), &format!("value-of-{lost}-"));
        let node = options.start();
        let mut conn = node.connect();
        let is_reclaimed = |keys: &str| node.info("expired_keys") == keys;
        let reclaimed = process::eventually(Duration::from_secs(20), || is_reclaimed("999"));
        assert!(reclaimed, "{}: {}\n{}", node.info("db0"), node.info("stopped"), node.log());
        assert_eq!(text(&mut conn, &["SET", "another", "one"]), "OK");
        assert_eq!(text(&mut conn, &["SET", "brief", "one", "PX", "1"]), "OK");
        let reclaimed = process::eventually(Duration::from_secs(20), || is_reclaimed("1000"));
        assert!(reclaimed, "{}", node.info("expired_keys"));
        assert!(node.eventually_logs("unreadable expired key"), "{}", node.log());
        // Log replay behaves the same way.
        let node = node.kill9().start();
        assert_eq!(text(&mut node.connect(), &["SET", "another", "two"]), "OK");
        node.stop();
    }
}

// Promise: reference/failure-modes.md#at-run-time
#[test]
fn snapshots_that_cannot_be_read_leave_the_data_readable() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).expecting(Fault::Corruption);
    let node = options.start();
    load(&node);
    let mut conn = node.connect();
    assert_eq!(text(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "name-of-the-snapshot"]), "OK");
    let (options, _) = node.stop();
    let node = options.start();
    assert_eq!(text(&mut node.connect(), &["SET", "key:5", "new"]), "OK");
    let options = node.kill9();
    corrupt(scratch.path(), "name-of-the-snapshot");
    // After a checkpoint, the first match can be a dead copy of the snapshot's record.
    while corrupt_file(&pool_inspection::path_of(scratch.path(), 0), "name-of-the-snapshot") {}
    for _ in 0..2 {
        let node = options.start();
        let mut conn = node.connect();
        assert!(text(&mut conn, &["GET", "key:777"]).starts_with("value-of-777-"));
        assert_eq!(text(&mut conn, &["GET", "key:5"]), "new", "the log is read too");
        let refusal = text(&mut conn, &["SET", "key:6", "new"]);
        assert!(refusal.starts_with("MISCONF") && refusal.contains("snapshots"), "{refusal}");
        assert!(refusal.contains("restore"), "{refusal}");
        assert!(node.info("stopped").contains("snapshots"), "{}", node.info("stopped"));
        let list = text(&mut conn, &["CAIRN.SNAPSHOT", "LIST"]);
        assert!(list.contains("checksum"), "{list}");
        node.kill9();
    }
}

// Promise: reference/failure-modes.md#at-startup
#[test]
fn a_flipped_byte_in_the_last_acknowledged_record_is_refused() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).set("epoch-ms", "60000").start();
        assert_eq!(text(&mut node.connect(), &["SET", "last", "the-last-value"]), "OK");
        let options = node.kill9();
        let segment = scratch.path().join("log/000001.seg");
        assert!(corrupt_file(&segment, "the-last-value"));
        let refusal = options.try_start().expect_err("the write was acknowledged").text;
        assert!(refusal.contains("000001.seg") && refusal.contains("cairn repair"), "{refusal}");
    }
}

/// Makes a killed node replay its log from the last checkpoint.
fn remove_resume_files(scratch: &Scratch) {
    for entry in fs::read_dir(scratch.path()).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.to_string_lossy().ends_with("resume") {
            fs::remove_file(path).expect("removed");
        }
    }
}
