//! Database and branch names, which are accepted wherever a number is.

use cairn_client::{Client, Error};
use cairn_tests::cluster::{Cluster, await_sharded, blocked, call_ok, open};
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{back_up, restore, text};
use crate::databases::{DENIED, TIMEOUT, pipeline, start, texts};
use crate::import_export::cairn;
use crate::shards::{call_text, check};

/// Lists the names that start with `prefix`, in pages of `count`.
fn listed(conn: &mut Conn, prefix: &str, count: &str) -> Vec<String> {
    let (mut cursor, mut names) = (None::<String>, Vec::new());
    while cursor.as_deref() != Some("0") {
        let from = cursor.as_deref().unwrap_or("0");
        let page = conn
            .call(&["CAIRN.DB", "LIST", from, "PREFIX", prefix, "COUNT", count])
            .expect("answered");
        names.extend(page.items()[1].items().iter().filter_map(|one| texts(one.items()).pop()));
        cursor = Some(page.items()[0].text());
    }
    names.sort();
    names
}

// Promise: reference/databases.md#names
#[test]
#[ignore = "slow"]
fn a_name_is_accepted_wherever_a_number_is() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let rows = [
        ("CAIRN.IN ada EXISTS k", "0"),
        ("CAIRN.IN ada SET k old", "OK"),
        ("CAIRN.IN Ada SET k other", "OK"),
        ("CAIRN.IN ada CAIRN.DB SNAPSHOT s", ""),
        ("CAIRN.IN ada CAIRN.DB BRANCH NAME run", ""),
        ("CAIRN.IN ada CAIRN.DB BRANCH NAME run", "BRANCHEXISTS"),
        ("CAIRN.IN ada CAIRN.DB BRANCH NAME a/b", "ERR a branch name must be"),
        ("CAIRN.IN ada/run SET k new", "OK"),
        ("CAIRN.IN ada/run GET k", "new"),
        ("CAIRN.IN ada/s GET k", "NOSUCHDB"),
        ("CAIRN.IN nobody/run SET k v", "NOSUCHDB"),
        ("CAIRN.IN nobody DBSIZE", "0"),
        ("CAIRN.IN {ada} GET k", "ERR value is not an integer"),
        ("DBSIZE", "0"),
        ("SELECT ada", "OK"),
        ("SELECT /none", "NOSUCHDB"),
        ("CAIRN.DB ADOPT run", "NOSUCHDB no database has that name"),
        ("CAIRN.DB ADOPT /run", "OK"),
        ("GET k", "new"),
        ("CAIRN.IN ada AT s GET k", "old"),
        ("CAIRN.IN ada/run CAIRN.DB FORGET", "OK"),
        ("CAIRN.IN ada/run GET k", "NOSUCHDB"),
        ("CAIRN.DB BRANCH SNAPSHOT s NAME run", ""),
        ("CAIRN.IN ada/run GET k", "old"),
        ("MOVE k nobody", "ERR value is not an integer"),
        ("COPY k copy DB Ada", "1"),
        ("SWAPDB Ada 77", "OK"),
        ("CAIRN.IN 77 CAIRN.DB BRANCH NAME 1", ""),
        ("CAIRN.IN 77/1 GET copy", "new"),
        ("EVAL redis.call('SELECT','ada/run');return(redis.call('GET','k')) 0", "old"),
        ("EVAL redis.call('SELECT','nobody') 0", "NOSUCHDB"),
    ];
    let conn = &mut node.connect();
    for (reply, (line, begins)) in pipeline(conn, rows.map(|row| row.0)).iter().zip(rows) {
        let fits = if begins.is_empty() {
            reply.int().is_some()
        } else {
            reply.text().starts_with(begins)
        };
        assert!(fits, "{line}: {reply:?}");
    }
    let queued =
        ["MULTI", "CAIRN.IN bob DBSIZE", "SELECT bob", "INCR n", "CAIRN.IN ada/run GET k", "EXEC"];
    assert_eq!(texts(pipeline(conn, queued)[5].items()), ["0", "OK", "1", "old"]);
    assert_eq!(listed(conn, "", "1"), ["ada", "ada/run", "bob"]);
    assert_eq!(listed(conn, "b", "1000"), ["bob"]);
    assert_eq!(listed(conn, "ada/", "1"), ["ada/run"]);
    assert_eq!(listed(conn, "77/", "1"), ["77/1"]);

    let mut waiting = blocked(TIMEOUT, node.address(), &["CAIRN.IN", "jobs", "BLPOP", "q", "0"]);
    check(conn, &[("CAIRN.IN jobs RPUSH q job", "1")]);
    assert_eq!(texts(waiting.receive().expect("served").items()), ["q", "job"]);
    let once =
        format!("CAIRN.ONCE id {} CAIRN.IN ada/run CAIRN.DB FORGET", call_text(conn, "CAIRN.ONCE"));
    check(conn, &[(&once, "OK"), (&once, "OK")]);
}

// Promise: reference/databases.md#homes
#[test]
fn rules_name_databases_and_keep_their_users_out_of_others() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let [admin, home, bound] = &mut [(); 3].map(|()| node.connect());
    check(
        admin,
        &[
            ("ACL SETUSER h on nopass ~* &* +@all HOME=Ada", "OK"),
            ("ACL SETUSER b on nopass ~* +@all db=Ada,7", "OK"),
            ("ACL DRYRUN b SELECT bob", "User b has no permissions to access database bob"),
            ("CAIRN.IN bob SET k secret", "OK"),
            ("CONFIG SET notify-keyspace-events K$", "OK"),
        ],
    );
    let rules = texts(pipeline(admin, ["ACL LIST"])[0].items()).concat();
    assert!(rules.contains(" home=Ada ") && rules.contains(" db=7,Ada "), "{rules}");
    let branch = pipeline(home, ["AUTH h x", "SET k own", "CAIRN.DB BRANCH NAME run"])[2].text();
    check(home, &[("CAIRN.IN 0/run GET k", "own"), ("SELECT 1", "OK")]);
    check(admin, &[("ACL SETUSER h -keys", "OK")]);
    check(
        home,
        &[("DBSIZE", "0"), ("EVAL redis.call('SELECT',0);return(redis.call('GET','k')) 0", "own")],
    );
    check(bound, &[("AUTH b x", "OK"), (&format!("CAIRN.IN {branch} GET k"), "own")]);
    let of_bob = pipeline(admin, ["CAIRN.IN bob CAIRN.DB INFO"])[0].items()[1].text();
    for conn in [&mut *home, bound] {
        check(conn, &[("SELECT Ada", "OK"), ("CAIRN.IN Ada/run GET k", "own")]);
        for other in ["bob", "new", "bob/run", "99/run", &of_bob] {
            for line in ["SELECT %", "CAIRN.IN % GET k", "MOVE k %", "CAIRN.DB DIFF 0 DB %"] {
                check(conn, &[(&line.replace('%', other), DENIED)]);
            }
            check(conn, &[(&format!("EVAL redis.call('SELECT','{other}') 0"), "ERR ACL failure*")]);
        }
    }
    check(
        admin,
        &[
            ("CAIRN.IN bob MOVE k new", "ERR value is not an integer*"),
            ("ACL SETUSER h home=bob", "OK"),
        ],
    );
    check(home, &[("GET k", "secret")]);
    pipeline(home, ["PSUBSCRIBE __keyspace*"]);
    pipeline(admin, ["CAIRN.IN Ada SET unheard v", "CAIRN.IN bob SET heard v"]);
    assert_eq!(home.receive().expect("told").items()[2].text(), "__keyspace@0__:heard");
}

#[test]
#[ignore = "slow"]
fn names_outlive_a_rollback_a_kill_a_backup_and_an_export() {
    let scratch = Scratch::new(Medium::Memory);
    let dir = |name: &str| scratch.path().join(name);
    let node = NodeOptions::new(&dir("first")).start();
    let conn = &mut node.connect();
    pipeline(conn, ["CAIRN.IN ada SET k a", "CAIRN.SNAPSHOT CREATE all", "SELECT late"]);
    for line in ["CAIRN.DB FORGET", "FLUSHALL", "CAIRN.SNAPSHOT ROLLBACK all"] {
        check(conn, &[(line, "OK"), ("INCR n", "1"), ("CAIRN.IN late INCR n", "2")]);
    }
    let (backup, port) =
        (back_up(node.address(), scratch.path()), node.address().port().to_string());
    restore(&["--from", text(&backup), "--dir", text(&dir("restored"))], &[]).expect("restored");
    cairn(&["export", text(&dir("rdb")), "--host", "127.0.0.1", "--port", &port])
        .expect("exported");
    let imported = NodeOptions::new(&dir("imported")).start();
    // Force a collision: `n12304` hashes to the same slot as `ada`, so it takes the database number
    // that `ada` has in the exported file.
    check(&mut imported.connect(), &[("SELECT n12304", "OK")]);
    cairn(&["import", text(&dir("rdb")), "--to", &imported.address().to_string()])
        .expect("imported");
    for node in [node.kill9().start(), NodeOptions::new(&dir("restored")).start(), imported] {
        check(&mut node.connect(), &[("CAIRN.IN ada GET k", "a"), ("CAIRN.IN late GET n", "2")]);
        cairn(&["check", "--deep", "--dir", text(node.stop().0.dir())]).expect("the pool is sound");
    }
}

#[test]
#[ignore = "slow"]
fn a_full_node_refuses_new_names_or_evicts_for_them() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("memory", "16mb").start();
    let (conn, tenant) = (&mut node.connect(), &mut node.connect());
    check(conn, &[("SELECT ada", "OK"), ("ACL SETUSER h on nopass ~* +@all home=new", "OK")]);
    let value = "v".repeat(10_000);
    assert!((0..).any(|n| call_text(conn, &format!("SET k{n} {value}")).starts_with("OOM")));
    check(
        conn,
        &[("SELECT new", "OOM*"), ("CAIRN.IN new DBSIZE", "0"), ("CAIRN.IN ada EXISTS k0", "1")],
    );
    check(
        tenant,
        &[
            ("AUTH h x", "OK"),
            ("SET k v", "OOM*"),
            ("CONFIG SET maxmemory-policy allkeys-lru", "OK"),
            ("SET k v", "OK"),
        ],
    );
    let replies =
        pipeline(conn, (0..500).map(|n| format!("CAIRN.IN user:{n} SET k {}", &value[..2000])));
    assert_eq!(texts(&replies), ["OK"; 500]);
}

// Promise: reference/databases.md#in-a-cluster
#[test]
#[ignore = "slow"]
fn all_nodes_agree_on_names_that_are_made_while_their_slots_move() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let address = cluster.node(0).address();
    let mut conns =
        [0, 1, 2].map(|at| open(cluster.node(at).address(), TIMEOUT).expect("it listens"));
    assert!(eventually(TIMEOUT, || conns
        .iter_mut()
        .all(|conn| call_text(conn, "SELECT empty") == "OK")));
    let mut names = Vec::new();
    std::thread::scope(|scope| {
        let spreading = scope.spawn(|| {
            call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "4"]);
            await_sharded(address, 4, TIMEOUT);
        });
        while !spreading.is_finished() {
            let new: Vec<_> = (0..4).map(|n| format!("user:{}", names.len() + n)).collect();
            for (conn, count) in conns.iter_mut().zip(["1", "2", "3"]) {
                let replies =
                    pipeline(conn, new.iter().map(|name| format!("CAIRN.IN {name} INCR n")));
                assert_eq!(texts(&replies), [count; 4]);
            }
            call_text(&mut conns[1], &format!("CAIRN.IN {} CAIRN.DB BRANCH NAME b", new[0]));
            names.push(format!("{}/b", new[0]));
            names.extend(new);
        }
    });
    check(&mut conns[1], &[("INCR n", "1")]);
    // The restarted node has an empty name cache.
    cluster.kill9(0);
    cluster.up(0);
    for name in &names {
        assert_eq!(call_ok(address, &["CAIRN.IN", name, "GET", "n"]).text(), "3", "{name}");
    }
    names.sort();
    assert_eq!(listed(&mut conns[2], "user:", "50"), names);
    for branch in names.iter().filter(|name| name.ends_with("/b")).take(10) {
        assert_eq!(listed(&mut conns[2], branch, "1"), [branch.as_str()]);
    }
}

#[tokio::test]
async fn the_client_library_takes_names_in_urls_and_handles() -> Result<(), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let ada = Client::connect(format!("redis://{}/ada%40home", node.address())).await?;
    ada.set("k", "ada's").await?;
    let bob = ada.database("bob");
    bob.new_named_branch("run", None).await?.set("k", "bob's").await?;
    assert_eq!(bob.database("/run").get("k").await?, Some(b"bob's".to_vec()));
    bob.db_adopt("bob/run").await?;
    assert_eq!(ada.db_list_named(0, "bob/").await?.1[0].name, b"bob/run");
    assert_eq!(ada.database(0).get("k").await?, None);
    check(
        &mut node.connect(),
        &[("CAIRN.IN ada@home GET k", "ada's"), ("CAIRN.IN bob GET k", "bob's")],
    );
    Ok(())
}

// Promise: reference/databases.md#names
#[test]
fn real_ids_are_names_and_homes() {
    let (_scratch, node) = standalone_node();
    let names = ["auth0|123", "user:josé", "o'brien@x.org", "李", "id:108234567890123456789"];
    for (n, name) in names.iter().enumerate() {
        let user = format!("ACL SETUSER u{n} on >pw ~* +@all home={name} db={name}");
        check(&mut node.connect(), &[(&format!("CAIRN.IN {name} SET k {n}"), "OK"), (&user, "OK")]);
    }
    let node = node.kill9().start();
    for (n, name) in names.iter().enumerate() {
        let conn = &mut node.connect();
        pipeline(conn, [&format!("AUTH u{n} pw"), &format!("CAIRN.DB BRANCH NAME {name}")]);
        check(conn, &[(&format!("CAIRN.IN {name}/{name} GET k"), &n.to_string())]);
    }
}
