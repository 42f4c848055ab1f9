//! Databases 0 to 15, divided by hash slot and made whole again.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_retrying, layout, open};
use cairn_tests::fault_injection::sharding_checks::key_of_each;
use cairn_tests::node::NodeOptions;
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

use crate::layout_changes::{ask, assert_has, data_shards, host_of, one_shard_per_node, tool};

const TIMEOUT: Duration = Duration::from_secs(120);
const DOCUMENTS: usize = 60;

pub(crate) fn select(address: SocketAddr, db: u64) -> Conn {
    let mut conn = open(address, TIMEOUT).expect("it listens");
    assert_eq!(conn.say(&format!("SELECT {db}")).text(), "OK");
    conn
}

fn write_documents(conn: &mut Conn) {
    assert_eq!(conn.say("FT.CREATE i SCHEMA t TAG").text(), "OK");
    for number in 0..DOCUMENTS {
        assert_eq!(conn.say(&format!("HSET doc{number} t x")).text(), "1");
    }
}

/// Checks that every way to enumerate the database finds the documents and nothing else.
#[track_caller]
fn check_documents(conn: &mut Conn) {
    let (mut cursor, mut scanned) = ("0".to_owned(), BTreeSet::new());
    loop {
        let page = conn.say(&format!("SCAN {cursor}"));
        scanned.extend(page.items()[1].items().iter().map(Reply::text));
        cursor = page.items()[0].text();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(scanned, (0..DOCUMENTS).map(|number| format!("doc{number}")).collect());
    assert!(scanned.contains(&conn.say("RANDOMKEY").text()));
    let counts = [
        conn.say("DBSIZE").text(),
        conn.say("KEYS *").items().len().to_string(),
        conn.say(&format!("EXISTS {}", Vec::from_iter(scanned).join(" "))).text(),
        conn.say("FT.SEARCH i @t:{x} LIMIT 0 0").items()[0].text(),
    ];
    assert_eq!(counts, [DOCUMENTS; 4].map(|count| count.to_string()));
}

fn await_keys_in_every_shard(address: SocketAddr) {
    let is_spread = || data_shards(address).iter().all(|it| it["keys"].as_u64() > Some(1));
    assert!(eventually(TIMEOUT, is_spread), "{:#}", layout(address));
}

// Promise: operations/scaling.md#shard-another-database
#[test]
fn a_database_is_sharded_with_the_data_unless_it_has_snapshots_or_rules() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let (address, conn) = (node.address(), &mut select(node.address(), 1));
    write_documents(conn);
    assert_eq!(ask(address, "SET doc1 other"), "OK");
    assert_has(&ask(address, "CAIRN.CLUSTER SHARD-DB 1"), "--databases 1");
    assert_has(&ask(address, "CAIRN.CLUSTER SHARD-DB 16"), "only databases 0 to 15");
    for (add, remove) in [("SNAPSHOT s", "DROP s"), ("SET KEEP 1", "SET RESET")] {
        assert!(!conn.say(&format!("CAIRN.DB {add}")).is_error());
        assert_has(&ask(address, "CAIRN.CLUSTER SHARDS 2 DATABASES 1"), "branches or rules");
        assert!(!conn.say(&format!("CAIRN.DB {remove}")).is_error());
    }
    tool(address, "shards 2 --databases 1 --yes");
    await_keys_in_every_shard(address);
    check_documents(conn);
    assert_has(&tool(address, "status"), "Sharded databases: 0, 1.");
    for (command, wanted) in [
        ("RENAME a b", "no such key"),
        ("CAIRN.DB SNAPSHOT s", "database 1 spans all shards"),
        ("SWAPDB 1 2", "not supported"),
        ("EVAL return(redis.call('dbsize')) 0", "60"),
        ("CAIRN.CLUSTER SHARD-DB 1", "sharded already"),
        ("CAIRN.IN 2 MSETNX a 1 b 2", "1"),
        ("CAIRN.IN 2 EVAL return'ran' 2 a b", "ran"),
        ("CAIRN.IN 2 CAIRN.DB SET KEEP 3", "OK"),
        ("CAIRN.CLUSTER SHARD-DB 2", "branches or rules"),
        ("CAIRN.SNAPSHOT CREATE all", "OK"),
        ("CAIRN.CLUSTER SHARD-DB 3", "there are snapshots"),
        ("FLUSHDB", "OK"),
    ] {
        assert_has(&conn.say(command).text(), wanted);
    }
    assert_eq!([conn.say("DBSIZE").text(), ask(address, "GET doc1")], ["0", "other"]);
    for key in key_of_each(&layout(address)) {
        assert_eq!(
            conn.say(&format!("EVAL return(redis.call('incr',KEYS[1])) 1 {key}")).text(),
            "1"
        );
    }
    assert_eq!(ask(address, "CAIRN.SNAPSHOT ROLLBACK all"), "OK");
    let node = node.kill9().start();
    check_documents(&mut select(node.address(), 1));
}

// Promise: operations/scaling.md#make-a-database-whole
#[test]
fn a_database_that_is_whole_again_has_all_features_and_can_be_sharded_again() {
    let scratch = Scratch::new(Medium::Memory);
    let mut node = NodeOptions::new(scratch.path()).start();
    tool(node.address(), "shards 3 --databases 1");
    for db in [0, 1] {
        let address = node.address();
        let conn = &mut select(address, db);
        write_documents(conn);
        assert_eq!(conn.say("CAIRN.DB SET MAXMEMORY 9mb").text(), "OK");
        tool(address, &format!("add-group doc1* --db {db}"));
        assert_has(&tool(address, &format!("unshard-db {db}")), &format!("database {db} is whole"));
        assert_has(&ask(address, &format!("CAIRN.CLUSTER UNSHARD-DB {db}")), "whole already");
        assert_eq!(layout(address)["key_groups"], serde_json::json!([]));
        assert!(conn.say("CAIRN.DB SNAPSHOT s").int().is_some());
        for (command, wanted) in [
            ("EVAL return(redis.call('FT.SEARCH','i','*','LIMIT',0,0)[1]) 0", "60"),
            ("FLUSHDB", "OK"),
            (&format!("CAIRN.CLUSTER SHARD-DB {db}"), "snapshots, branches or rules"),
        ] {
            assert_has(&conn.say(command).text(), wanted);
        }
        // The merge moves the database with its snapshot.
        for count in [2, 3] {
            tool(address, &format!("shards {count}"));
        }
        node = node.kill9().start();
        let (address, conn) = (node.address(), &mut select(node.address(), db));
        assert_eq!(conn.say("CAIRN.DB ROLLBACK s").text(), "OK");
        check_documents(conn);
        assert!(!conn.say("CAIRN.DB DROP s").is_error());
        tool(address, &format!("shard-db {db} --yes"));
        await_keys_in_every_shard(address);
        check_documents(conn);
        let info = conn.say("CAIRN.DB INFO");
        let fields = ["keys", "maxmemory"].map(|name| info.field(name).and_then(Reply::int));
        assert_eq!(fields, [Some(DOCUMENTS as i64), Some(9 << 20)]);
        assert_eq!(conn.say("FLUSHALL").text(), "OK");
    }
}

// Promise: operations/scaling.md#make-a-database-whole
#[test]
#[ignore = "slow"]
fn a_database_stays_available_while_it_becomes_whole_and_is_sharded() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "1");
    let address = cluster.node(0).address();
    tool(address, "shard-db 1");
    for db in [0, 1] {
        let conn = &mut select(cluster.node(1).address(), db);
        write_documents(conn);
        let mut waiting = select(address, db);
        let waiting = std::thread::spawn(move || waiting.say("BLPOP a b {c}d 0").items()[1].text());
        let mut count = 0;
        for change in ["unshard-db", "shard-db", "unshard-db"] {
            let changing = std::thread::spawn(move || tool(address, &format!("{change} {db}")));
            while !changing.is_finished() {
                count += 1;
                let transaction = ["MULTI", "HINCRBY doc1 n 1", "HINCRBY doc2 n 1", "EXEC"];
                let replies = conn.call_all(&transaction.map(|it| Vec::from_iter(it.split(' '))));
                let sums = replies.expect("answered").pop().expect("EXEC");
                assert_eq!(Vec::from_iter(sums.items().iter().map(Reply::int)), [Some(count); 2]);
                assert_eq!(conn.say("CAIRN.DB SET MAXMEMORY 9mb").text(), "OK");
                check_documents(conn);
            }
            changing.join().expect("changed");
        }
        assert_eq!(conn.say("RPUSH {c}d job").text(), "1");
        assert_eq!(waiting.join().expect("served"), "job");
    }
}

#[test]
#[ignore = "slow"]
fn keys_and_replicas_leave_under_a_stream_of_operations_on_all_shards() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "3");
    let address = cluster.node(0).address();
    let changing = std::thread::spawn(move || {
        ["shard-db 1", "unshard-db 1", "replicas 1"].map(|change| tool(address, change))
    });
    let pools = || {
        let files = (0..3).flat_map(|at| cluster.node(at).dir().read_dir().expect("a directory"));
        files.flatten().filter(|it| it.path().extension() == Some("pool".as_ref())).count()
    };
    let (conn, start) = (&mut select(address, 0), std::time::Instant::now());
    // Each node keeps the first shard.
    while !changing.is_finished() || pools() > 3 + 3 {
        assert_eq!(conn.say("CAIRN.DB SET MAXMEMORY 9mb").text(), "OK");
        assert!(start.elapsed() < TIMEOUT, "{} pools remain", pools());
    }
    changing.join().expect("changed");
}

// Promise: operations/scaling.md#shard-another-database
#[test]
#[ignore = "slow"]
fn a_database_stays_available_while_it_is_sharded_split_and_merged() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "1");
    let address = cluster.node(0).address();
    // This database is on the middle shard, so that its slots migrate in both directions.
    let db = data_shards(address)[1]["databases"][0].as_u64().expect("a database");
    let conn = &mut select(cluster.node(1).address(), db);
    write_documents(conn);
    let keys = key_of_each(&layout(address));
    let wait = |key| {
        let (mut conn, pop) = (select(address, db), format!("BLPOP {{{key}}}queue 0"));
        std::thread::spawn(move || conn.say(&pop).items()[1].text())
    };
    let (waiting, mut count): (Vec<_>, u64) = (keys.iter().map(wait).collect(), 0);
    for change in [format!("shard-db {db}"), "shards 5".to_owned(), "shards 2".to_owned()] {
        let changing = std::thread::spawn(move || tool(address, &change));
        while !changing.is_finished() {
            count += 1;
            for key in &keys {
                assert_eq!(conn.say(&format!("INCR {key}")).text(), count.to_string());
            }
            assert_eq!(conn.say(&format!("EXISTS {}", keys.join(" "))).text(), "3");
            assert_eq!(conn.say("DBSIZE").text(), (DOCUMENTS + 3).to_string());
            std::thread::sleep(Duration::from_millis(2));
        }
        changing.join().expect("changed");
        await_keys_in_every_shard(address);
    }
    for (key, client) in keys.iter().zip(waiting) {
        conn.say(&format!("RPUSH {{{key}}}queue job"));
        assert_eq!(client.join().expect("served"), "job");
    }
    assert_eq!(conn.say(&format!("DEL {}", keys.join(" "))).text(), "3");
    check_documents(conn);
    assert_eq!(conn.say("FT.DROPINDEX i DD").text(), "OK");
    write_documents(conn);
    check_documents(conn);
}

// Promise: operations/scaling.md#discard-a-lost-shard
#[test]
#[ignore = "slow"]
fn the_replacement_of_a_lost_shard_serves_its_slots_of_every_sharded_database() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = one_shard_per_node(&scratch);
    let victim = host_of(&cluster, &data_shards(cluster.node(0).address())[0]);
    let address = cluster.node((victim + 1) % 3).address();
    let conn = &mut select(address, 1);
    write_documents(conn);
    tool(address, "shard-db 1");
    cluster.stop(victim);
    let retried = ["ERR nothing was discarded", "ERR some nodes"];
    call_retrying(address, &retried, &["CAIRN.CLUSTER", "DISCARD", "1"]);
    assert!(eventually(TIMEOUT, || data_shards(address)[0]["shard"] != 1));
    await_sharded(address, 3, TIMEOUT);
    let lost = (0..DOCUMENTS).filter(|it| conn.say(&format!("HSET doc{it} t x")).text() == "1");
    assert!((1..DOCUMENTS / 2).contains(&lost.count()));
    check_documents(conn);
}
