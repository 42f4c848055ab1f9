//! Large values stay available, and keep what their snapshots share, while they migrate.

use std::time::Duration;

use cairn_tests::cluster::{await_sharded, call_ok};
use cairn_tests::node::NodeOptions;
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(120);
const FIELDS: usize = 1500;
const SNAPSHOTS: usize = 24;

fn run(conn: &mut Conn, line: &str) -> Reply {
    ask(conn, &line.split(' ').collect::<Vec<_>>())
}

// Promise: reference/databases.md#in-a-cluster
#[test]
#[ignore = "slow"]
fn a_large_hash_with_many_snapshots_migrates_under_writes() {
    let scratch = Scratch::new(Medium::Memory);
    // A copy of the hash for each snapshot would take 150 MB.
    let node = NodeOptions::new(scratch.path()).set("memory", "48mb").start();
    let (conn, address, value) = (&mut node.connect(), node.address(), "v".repeat(4000));
    // An element larger than a log record must be staged.
    let huge = "h".repeat(5 << 20);
    ask(conn, &["RPUSH", "huge", "first", &huge, "last"]);
    run(conn, "SELECT ada");
    run(conn, "FT.CREATE docs ON JSON SCHEMA $.tag AS tag TAG");
    run(conn, &format!(r#"JSON.SET doc $ {{"body":"{}","tag":"red"}}"#, value.repeat(100)));
    (0..FIELDS).for_each(|n| drop(run(conn, &format!("HSET hash f{n} {value}"))));
    (0..100).for_each(|n| drop(run(conn, &format!("RPUSH queue {n}{value}"))));
    for n in 0..SNAPSHOTS {
        run(conn, &format!("CAIRN.DB SNAPSHOT s{n}"));
        run(conn, &format!("HSET hash f{n} changed"));
    }

    call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "2"]);
    let migration = std::thread::spawn(move || await_sharded(address, 2, TIMEOUT));
    let mut count = 0;
    let mut write = || {
        assert_eq!(
            run(conn, "LMOVE queue queue LEFT RIGHT").text(),
            format!("{}{value}", count % 100)
        );
        count += 1;
        assert_eq!(run(conn, "HINCRBY hash count 1").int(), Some(count));
    };
    while !migration.is_finished() {
        write();
        std::thread::sleep(Duration::from_millis(5));
    }
    migration.join().expect("the migration completes");
    (0..100).for_each(|_| write());

    for n in 0..SNAPSHOTS {
        let mut read = |line: &str| run(conn, &format!("CAIRN.IN ada AT s{n} {line}"));
        assert_eq!(read("HLEN hash").int(), Some(FIELDS as i64));
        assert_eq!(read(&format!("HGET hash f{n}")).text(), value);
        assert!(n == 0 || read(&format!("HGET hash f{}", n - 1)).text() == "changed");
    }
    assert_eq!(run(conn, "FT.SEARCH docs @tag:{red} NOCONTENT").items()[0].int(), Some(1));
    assert!(call_ok(address, &["LINDEX", "huge", "1"]).text() == huge);
    assert!(!node.log().contains("a patch does not match"), "{}", node.log());
}

#[test]
fn keys_newer_than_a_snapshot_are_freed_when_deleted_after_a_migration() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let (conn, value) = (&mut node.connect(), "v".repeat(20_000));
    let select = |conn: &mut Conn, db: &str| drop(run(conn, &format!("SELECT {db}")));
    select(conn, "bob");
    run(conn, "SET old 1");
    let branch = run(conn, "CAIRN.DB BRANCH").int().expect("a number").to_string();
    let databases = ["ada", "1", &branch];
    for db in databases {
        select(conn, db);
        run(conn, "SET old 1");
        run(conn, "CAIRN.DB SNAPSHOT saved");
    }
    // The origin of a branch has no snapshot, only the merge base.
    let all = || databases.into_iter().chain(["bob"]);
    for db in all() {
        select(conn, db);
        (0..200).for_each(|key| drop(run(conn, &format!("SET {key} {value}"))));
    }
    run(conn, "CAIRN.CLUSTER SHARDS 2");
    await_sharded(node.address(), 2, TIMEOUT);
    for db in all() {
        select(conn, db);
        (0..200).for_each(|key| assert_eq!(run(conn, &format!("DEL {key}")).int(), Some(1)));
    }
    let used_bytes = || node.number("used_memory");
    assert!(eventually(TIMEOUT, || used_bytes() < 2 << 20), "{} bytes", used_bytes());
    for db in databases {
        assert_eq!(run(conn, &format!("CAIRN.IN {db} AT saved DBSIZE")).int(), Some(1));
    }
}
