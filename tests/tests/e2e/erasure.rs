//! `cairn db erase`, judged by searching the bytes of the nodes' files and of new backups.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_tests::artifacts;
use cairn_tests::cluster::{Cluster, call_ok, open};
use cairn_tests::continuous_backup::{Repository, await_point, start_nodes};
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::resp::{Conn, ask};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

/// Part of every value that is to be erased.
const SECRET: &str = "zqsecretxj";

/// Runs `cairn` with these arguments. Returns its output, or its error message.
fn cairn(address: SocketAddr, line: &str) -> Result<String, String> {
    let line = format!("{line} --port={} --host={}", address.port(), address.ip());
    let ran = tool::run(&Vec::from_iter(line.split(' ')));
    if ran.is_ok() { Ok(ran.stdout) } else { Err(ran.stderr) }
}

/// Returns the files at or below `path` that contain the secret.
fn files_with_secret(path: &Path) -> Vec<PathBuf> {
    let mut grep = Command::new("grep");
    let found = grep.env("LC_ALL", "C").args(["-rlaF", SECRET]).arg(path).output();
    String::from_utf8(found.expect("grep runs").stdout)
        .expect("paths")
        .lines()
        .map(Into::into)
        .collect()
}

#[track_caller]
fn assert_gone(dir: &Path, address: SocketAddr) {
    assert_eq!(files_with_secret(dir), [] as [PathBuf; 0]);
    assert!(!backup_has_secret(address));
}

fn backup_has_secret(address: SocketAddr) -> bool {
    let backups = Scratch::new(Medium::Memory);
    cairn(address, &format!("backup --to {}", backups.path().display())).expect("a backup");
    !files_with_secret(backups.path()).is_empty()
}

fn connect(address: SocketAddr, db: &str) -> Conn {
    let mut conn = open(address, Duration::from_secs(20)).expect("a connection");
    ask(&mut conn, &["SELECT", db]);
    conn
}

/// Writes values of every type and many sizes that consist of `word`, and replaces some, so that
/// later writes reuse their blocks.
fn write_all_types(conn: &mut Conn, word: &str) {
    for round in 0..40 {
        let text = format!("{word} ").repeat([1, 5, 9, 40, 150, 1400, 4000][round % 7]);
        let (name, json) = (format!("{word}{round}"), format!("{{\"a\":\"{text}\"}}"));
        let requests = [
            vec!["SET", "string", &text],
            vec!["HSET", "hash", &name, &text],
            vec!["HSET", "doc:1", "text", &text],
            vec!["RPUSH", "list", &name, &text],
            vec!["SADD", "set", &text],
            vec!["ZADD", "zset", "1", &text],
            vec!["JSON.SET", "json", "$", &json],
            vec!["LTRIM", "list", "1", "-1"],
        ];
        requests.iter().for_each(|request| conn.queue(request));
        conn.settle(requests.len() as u64);
    }
}

// Promise: reference/guarantees.md#erasure
#[test]
fn an_erased_database_is_in_no_snapshot_backup_or_file() {
    let (scratch, node) = standalone_node();
    let address = node.address();
    ask(&mut connect(address, "bob"), &["SET", "tea", "green"]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "before-ada"]);
    let mut ada = connect(address, "ada");
    write_all_types(&mut ada, SECRET);
    ask(&mut ada, &["XADD", "stream", "*", "text", SECRET]);
    artifacts::put(&mut ada, "file", SECRET.repeat(500).as_bytes()).expect("stored");
    write_all_types(&mut connect(address, "bob"), "plain");
    ask(&mut ada, &["CAIRN.DB", "SNAPSHOT", "monday"]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "nightly"]);

    let refusal = cairn(address, "db erase ada --yes").expect_err("snapshots hold the data");
    assert!(refusal.contains("monday") && refusal.contains("nightly"), "{refusal}");
    assert!(!refusal.contains("before-ada"), "{refusal}");
    let unconfirmed = cairn(address, "db erase ada --drop-snapshots").expect_err("unconfirmed");
    assert!(unconfirmed.contains("--yes"), "{unconfirmed}");
    let mistyped = cairn(address, "db erase adda --yes").expect_err("no such name");
    assert!(mistyped.contains("no such database"), "{mistyped}");
    assert_eq!(ask(&mut ada, &["HLEN", "hash"]).int(), Some(40));
    assert!(backup_has_secret(address) && files_with_secret(scratch.path()).len() >= 3);

    cairn(address, "db erase ada --drop-snapshots --yes").expect("erased");
    assert_gone(scratch.path(), address);
    assert_eq!(call_ok(address, &["CAIRN.SNAPSHOT", "LIST"]).items().len(), 1);
    let node = node.kill9().start();
    assert_eq!(ask(&mut connect(node.address(), "bob"), &["HLEN", "hash"]).int(), Some(40));
    assert_eq!(ask(&mut connect(node.address(), "ada"), &["DBSIZE"]).int(), Some(0));
}

// Promise: reference/guarantees.md#erasure
#[test]
#[ignore = "slow"]
fn erased_keys_leave_indexes_branches_and_the_rdb_file_on_disk() {
    let scratch = Scratch::new(Medium::File);
    let node = NodeOptions::new(scratch.path()).set("save-rdb", "yes").start();
    let (address, mut conn) = (node.address(), connect(node.address(), "3"));
    let schema = "FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT tag TAG";
    ask(&mut conn, &schema.split(' ').collect::<Vec<_>>());
    for number in 2..60 {
        ask(&mut conn, &["HSET", &format!("doc:{number}"), "text", "plain zebra", "tag", "plain"]);
    }
    ask(&mut conn, &["CAIRN.DB", "SNAPSHOT", "early"]);
    ask(&mut conn, &["CAIRN.DB", "BRANCH", "NAME", "old"]);
    write_all_types(&mut conn, SECRET);
    ask(&mut conn, &["HSET", "doc:1", "tag", SECRET]);
    ask(&mut connect(address, "3/old"), &["SET", "string", SECRET]);
    ask(&mut conn, &["CAIRN.DB", "BRANCH", "NAME", "new"]);
    ask(&mut conn, &["SAVE"]);
    assert!(files_with_secret(scratch.path()).iter().any(|path| path.ends_with("dump.rdb")));

    let keys = ["string", "hash", "doc:1", "list", "set", "zset", "json"];
    let erase = format!("db erase 3 --yes --only {}", keys.join(" --only "));
    let refusal = cairn(address, &erase).expect_err("a merge base holds the data");
    assert!(refusal.contains("branch new") && !refusal.contains("early"), "{refusal}");
    let mistyped = cairn(address, "db erase 3 --yes --only strung").expect_err("no such key");
    assert!(mistyped.contains("no key strung"), "{mistyped}");

    let originals = scratch.path().join("redis-original");
    fs::create_dir(&originals).expect("created");
    let incomplete = cairn(address, &format!("{erase} --drop-snapshots")).expect_err("old files");
    assert!(incomplete.contains("redis-original"), "{incomplete}");
    fs::remove_dir(&originals).expect("removed");
    cairn(address, &format!("{erase} --deleted")).expect("erased");
    assert_gone(scratch.path(), address);
    assert_eq!(ask(&mut connect(address, "3/old"), &["DBSIZE"]).int(), Some(58));
    let found = ask(&mut conn, &["FT.SEARCH", "docs", "zebra", "LIMIT", "0", "0"]);
    assert_eq!(found.items()[0].int(), Some(58));
}

// Promise: reference/guarantees.md#erasure
#[test]
#[ignore = "slow"]
fn an_erasure_reaches_every_node_of_a_busy_sharded_cluster_or_fails() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), 3, 4, "3");
    let address = cluster.node(0).address();
    write_all_types(&mut connect(address, "ada"), SECRET);
    call_ok(address, &["SET", "user:17", SECRET]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "nightly"]);
    cluster.stop(3);
    let down = cairn(address, "db erase ada --drop-snapshots --yes").expect_err("a node is down");
    assert!(down.contains("all nodes must take part"), "{down}");
    cluster.up(3);
    cluster.await_ready();
    let stop = AtomicBool::new(false);
    let erased = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut conn = connect(address, "0");
            while !stop.load(Ordering::Relaxed) {
                write_all_types(&mut conn, "plain");
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        let erased = cairn(address, "db erase ada --drop-snapshots --yes --timeout 90");
        stop.store(true, Ordering::Relaxed);
        erased
    });
    erased.expect("erased");
    cairn(address, "db erase 0 --only user:17 --yes").expect("a key of a sharded database");
    assert_gone(scratch.path(), address);
    cairn(address, "db erase 0 --yes").expect("a sharded database");
    assert_eq!(call_ok(address, &["DBSIZE"]).int(), Some(0));
    cluster.assert_equal();
}

// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
fn a_backup_holds_no_deleted_value() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    for number in 0..300 {
        let field = number.to_string();
        conn.queue(&["HSET", "hash", &field, &SECRET.repeat(10)]);
        conn.queue(&["RPUSH", "list", SECRET, "plain"]);
    }
    conn.settle(600);
    assert!(backup_has_secret(node.address()));
    ask(&mut conn, &["HSET", "hash", "other", "plain"]);
    (0..300).for_each(|number| conn.queue(&["HDEL", "hash", &number.to_string()]));
    conn.settle(300);
    ask(&mut conn, &["LREM", "list", "0", SECRET]);
    assert!(!backup_has_secret(node.address()));
}

// Promise: reference/guarantees.md#erasure
#[test]
#[ignore = "slow"]
fn a_deleted_tenant_is_erased_from_snapshots_and_the_slow_log() {
    let (scratch, node) = standalone_node();
    let address = node.address();
    call_ok(address, &["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    call_ok(address, &["CAIRN.TENANT", "CREATE", "acme"]);
    call_ok(address, &["CAIRN.IN", "@acme:ada", "SET", "key", SECRET]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "nightly"]);
    call_ok(address, &["CAIRN.TENANT", "DELETE", "acme"]);
    for is_recreated in [false, true] {
        if is_recreated {
            call_ok(address, &["CAIRN.TENANT", "CREATE", "acme"]);
        }
        for name in ["@acme", "@acme:ada"] {
            let refusal = cairn(address, &format!("db erase {name} --yes")).expect_err("held");
            assert!(refusal.contains("nightly"), "{refusal}");
        }
    }
    let is_logged = || {
        let entries = call_ok(address, &["SLOWLOG", "GET", "-1"]);
        let mut words = entries.items().iter().flat_map(|entry| entry.items()[3].items());
        words.any(|word| word.text() == SECRET)
    };
    assert!(is_logged());
    cairn(address, "db erase @acme --yes --drop-snapshots").expect("erased");
    assert_gone(scratch.path(), address);
    assert!(!is_logged());
    cairn(address, "db erase nobody --deleted --yes").expect("a name that was released");
}

// Promise: reference/guarantees.md#erasure
#[test]
#[ignore = "slow"]
fn an_erasure_on_idle_nodes_leaves_no_gap_in_a_continuous_backup() {
    for (nodes, shards) in [(1, 1), (3, 2)] {
        let [scratch, backups] = [Medium::Memory; 2].map(Scratch::new);
        let cluster = start_nodes(scratch.path(), nodes, shards, &[]);
        let (node, repository) = (cluster.node(0), Repository::in_directory(backups.path()));
        let uploader = repository.uploader(node, &[]);
        await_point(node);
        call_ok(node.address(), &["CAIRN.IN", "ada", "SET", "key", SECRET]);
        cairn(node.address(), "db erase ada --yes --timeout 60").expect("erased");
        assert_eq!(files_with_secret(scratch.path()), [] as [PathBuf; 0]);
        call_ok(node.address(), &["SET", "key", "later"]);
        await_point(node);
        uploader.stop();
        assert_eq!(repository.ranges().len(), 1);
    }
}

// Promise: reference/guarantees.md#erasure
#[test]
#[ignore = "slow"]
fn an_index_keeps_no_term_of_an_erased_key() {
    let (scratch, node) = standalone_node();
    let address = node.address();
    call_ok(address, &["CAIRN.TENANT", "CREATE", "acme", "TIMELIMIT", "60000"]);
    let mut conn = connect(address, "@acme");
    ask(&mut conn, &["EVAL", "return 1", "0"]);
    ask(&mut conn, &["FT.CREATE", "people", "SCHEMA", "name", "TEXT", "email", "TAG"]);
    // Every other term is erased, so that many of them name a page, also during merges of segments.
    for number in 0..3000 {
        let word = format!("w{number:04}{}", if number % 2 == 0 { SECRET } else { "plain" });
        conn.queue(&["HSET", &number.to_string(), "name", &word, "email", &word]);
    }
    conn.settle(3000);
    let keys = (0..3000).step_by(2).map(|number| format!(" --only {number}")).collect::<String>();
    cairn(address, &format!("db erase @acme --yes{keys}")).expect("erased");
    assert_gone(scratch.path(), address);
    for (query, count) in [("w2999plain", 1), ("@email:{w0001plain}", 1), ("w01*", 50)] {
        let found = ask(&mut conn, &["FT.SEARCH", "people", query, "LIMIT", "0", "0"]);
        assert_eq!(found.items()[0].int(), Some(count), "{query}");
    }
    cairn(address, "db erase @acme --yes").expect("a tenant that has a script");
}
