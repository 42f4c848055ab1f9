//! Merges on a running node: notifications, permissions and a full pool.

use std::time::Duration;

use cairn_client::commands::merges::{MergeOptions, Winner};
use cairn_client::{Client, Options};
use cairn_tests::cluster::blocked;
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, ask};
use cairn_tests::scratch::{Medium, Scratch};

use crate::shards::{call_text, check};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a branch, runs the commands in it, and returns its number.
fn branch_with(conn: &mut Conn, lines: &[&str]) -> String {
    let branch = call_text(conn, "CAIRN.DB BRANCH");
    for line in lines {
        let line = format!("CAIRN.IN {branch} {line}");
        ask(conn, &line.split(' ').collect::<Vec<_>>());
    }
    branch
}

// Promise: reference/databases.md#merges
#[test]
fn clients_that_watch_wait_or_listen_learn_of_a_merge() {
    let (_scratch, node) = standalone_node();
    let [mut conn, mut listener, mut touched, mut untouched] = [(); 4].map(|()| node.connect());
    check(
        &mut conn,
        &[("MSET gone 1 same 1", "OK"), ("CONFIG SET notify-keyspace-events Kg", "OK")],
    );
    let branch = branch_with(&mut conn, &["DEL gone", "SET same 1", "RPUSH jobs a b"]);
    ask(&mut listener, &["PSUBSCRIBE", "__keyspace@0__:*"]);
    for (watcher, watch) in [(&mut touched, "WATCH gone"), (&mut untouched, "WATCH same")] {
        check(watcher, &[(watch, "OK"), ("MULTI", "OK"), ("INCR n", "QUEUED")]);
    }
    let mut waiter = blocked(TIMEOUT, node.address(), &["BLPOP", "jobs", "0"]);
    ask(&mut conn, &["CAIRN.DB", "MERGE", &branch]);
    assert_eq!(waiter.receive().unwrap().items()[1].text(), "a");
    assert!(ask(&mut touched, &["EXEC"]).is_null());
    assert!(!ask(&mut untouched, &["EXEC"]).is_null());
    assert_eq!([(); 2].map(|()| listener.receive().unwrap().items()[3].text()), ["del", "merge"]);
}

#[test]
fn a_branch_is_merged_by_its_name() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    for line in [
        "SELECT ada",
        "CAIRN.DB BRANCH NAME run",
        "CAIRN.IN /run SET k v",
        "CAIRN.DB CHANGES k DB /run",
        "CAIRN.DB MERGE ada/run FORGET",
    ] {
        ask(&mut conn, &line.split(' ').collect::<Vec<_>>());
    }
    check(&mut conn, &[("GET k", "v"), ("CAIRN.DB MERGE /run", "NOSUCHDB*")]);
}

#[test]
fn a_script_sees_the_merge_of_its_transaction() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let merge = format!("CAIRN.DB MERGE {}", branch_with(&mut conn, &["RPUSH l theirs"]));
    for line in ["RPUSH l ours", "MULTI", &merge, &merge, "EVAL return(redis.call('LLEN','l')) 0"] {
        call_text(&mut conn, line);
    }
    assert_eq!(ask(&mut conn, &["EXEC"]).items()[2].int(), Some(2));
    let node = node.kill9().start();
    check(&mut node.connect(), &[(&merge, "*"), ("LLEN l", "2")]);
}

// Promise: reference/databases.md#diffs
#[test]
fn values_are_for_users_who_may_read_them() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    check(&mut conn, &[("SELECT 100", "OK")]);
    let branch = branch_with(&mut conn, &["MSET open 1 secret 2"]);
    let merge = format!("CAIRN.DB MERGE {branch} DRYRUN");
    let secret = format!("CAIRN.DB CHANGES secret DB {branch}");
    for rules in ["~* home=101", "~open %W~secret home=100"] {
        check(&mut node.connect(), &[(&format!("ACL SETUSER u reset on >p +@all {rules}"), "OK")]);
        conn = node.connect();
        check(&mut conn, &[("AUTH u p", "OK"), (&merge, "NOPERM*"), (&secret, "NOPERM*")]);
    }
    let open = ask(&mut conn, &["CAIRN.IN", &branch, "CAIRN.DB", "CHANGES", "open", "DB", "0"]);
    assert_eq!(open.field("count").unwrap().int(), Some(1));
}

// Promise: reference/databases.md#merges
#[test]
#[ignore = "slow"]
fn a_full_pool_refuses_a_merge_atomically() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("memory", "64mb").start();
    let mut conn = node.connect();
    let fill = |conn: &mut Conn, db: &str, byte: &str| {
        let value = byte.repeat(100_000);
        (0..200).all(|n| call_text(conn, &format!("CAIRN.IN {db} SET k{n} {value}")) == "OK")
    };
    assert!(fill(&mut conn, "0", "a"));
    let branch = branch_with(&mut conn, &[]);
    assert!(fill(&mut conn, &branch, "b"));
    // Overwrites do not increase the data size, so only the pool itself can fill up.
    let others = [(); 8].map(|()| branch_with(&mut conn, &[]));
    assert!(!others.iter().all(|other| fill(&mut conn, other, "c")));
    // The pool may grow beyond its limit for one large write. This merge uses up that allowance, so
    // the next merge is refused.
    ask(&mut conn, &["CAIRN.DB", "MERGE", &others[0]]);
    let merge = format!("CAIRN.DB MERGE {branch} THEIRS FORGET");
    check(&mut conn, &[(&merge, "OOM*"), ("GETRANGE k0 0 0", "c")]);
    for other in others {
        check(&mut conn, &[(&format!("CAIRN.IN {other} CAIRN.DB FORGET"), "OK")]);
    }
    assert!(eventually(TIMEOUT, || !call_text(&mut conn, &merge).starts_with("OOM")));
    check(&mut conn, &[("GETRANGE k0 0 0", "b"), ("GETRANGE k99 0 0", "b")]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_client_library_merges_compares_and_schedules() {
    let (_scratch, node) = standalone_node();
    let own = Client::open(Options::new(node.address().to_string())).await.unwrap().database(100);
    let branch = own.new_branch(None).await.unwrap();
    let (id, plain) = (|| branch.database_id(), MergeOptions::default());
    own.set("k", "ours").await.unwrap();
    branch.set("k", "theirs").await.unwrap();
    assert_eq!(branch.db_diff_from_base(0).await.unwrap().added, [b"k"]);
    let told = branch.db_changes("k", None, 0).await.unwrap();
    assert_eq!((&*told.old_type, told.changes[0].new.as_deref()), ("none", Some(&b"theirs"[..])));
    assert_eq!(own.db_adopt_if_unchanged(id()).await.unwrap_err().code(), Some("CONFLICT"));
    assert_eq!(own.db_merge(id(), plain).await.unwrap_err().code(), Some("CONFLICT"));
    let options = MergeOptions { winner: Some(Winner::Theirs), forget: true, ..plain };
    let merged = own.db_merge(id(), options).await.unwrap();
    assert_eq!((merged.changed, &*merged.conflicts[0].key), (1, &b"k"[..]));
    own.db_schedule(1, 3).await.unwrap();
    let mut conn = node.connect();
    let listing = ["CAIRN.IN", "100", "CAIRN.DB", "SNAPSHOTS"];
    assert!(eventually(TIMEOUT, || ask(&mut conn, &listing).items().len() == 1));
}
