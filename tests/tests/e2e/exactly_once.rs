//! CAIRN.ONCE, and failovers as seen by clients that do not use it. `tests/rigs/once` covers many
//! more faults.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok, open};
use cairn_tests::mount::Mounted;
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::{self, eventually};
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::wall_clock;

const TIMEOUT: Duration = Duration::from_secs(60);
const SECOND_US: i64 = 1_000_000;

/// Requests, and the replies expected for the first attempt and every retry. `!` stands for the
/// CAIRN.ONCE prefix, and `LONG` for a 2 MB value.
const REQUESTS: [(&str, &str); 17] = [
    ("! INCR n", "1"),
    ("! SET p a; ! GET p; ! APPEND p b", "OK a 2"),
    ("MULTI; INCR t; GET t; ! EXEC", "OK QUEUED QUEUED [1 1]"),
    ("WATCH w; MULTI; INCR w; ! EXEC", "OK OK QUEUED [1]"),
    ("WATCH b; SET b 1; MULTI; INCR b; ! EXEC", "OK OK OK QUEUED nil"),
    ("! EVAL return{redis.call('incr',KEYS[1])} 1 s", "[1]"),
    ("! EVAL return(redis.call('get',KEYS[1])) 1 r; ! INCR r", "nil 1"),
    ("! EVAL redis.call('incr',KEYS[1])return{err='TRYAGAIN'} 1 e; GET e", "TRYAGAIN 1"),
    ("WATCH v; MULTI; EVAL return(redis.call('incr',KEYS[1])) 1 v; ! EXEC", "OK OK QUEUED [1]"),
    ("! RPUSH l LONG", "1"),
    ("MULTI; RPUSH m LONG; LLEN m; ! EXEC", "OK QUEUED QUEUED [1 1]"),
    ("! EVAL return(redis.call('incr',KEYS[1])) 1 x LONG LONG LONG", "1"),
    ("! SETRANGE g 299999 x; ! GET g; ! DEL g", "300000 (300000) 1"),
    ("! CAIRN.IN 77 INCR n; ! CAIRN.IN 77 CAIRN.DB SNAPSHOT s", "1 *"),
    ("! CAIRN.IN 77 AT s GET n", "1"),
    ("! LPUSH n x", "WRONGTYPE"),
    ("MULTI; INCR d; ! DISCARD", "OK QUEUED nil"),
];

fn shown(reply: &Reply) -> String {
    match reply {
        _ if reply.is_null() => "nil".to_owned(),
        Reply::List(..) => {
            format!("[{}]", reply.items().iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        _ if reply.is_error() => reply.text().split(' ').next().unwrap().to_owned(),
        _ if reply.text().len() > 100 => format!("({})", reply.text().len()),
        _ => reply.text(),
    }
}

/// Sends a pipeline, using this sender id and timestamp in its CAIRN.ONCE prefixes.
pub(crate) fn send(conn: &mut Conn, (id, time_us): (&str, i64), pipeline: &str) -> String {
    let (mut requests, mut steps) = (Vec::new(), 0..);
    for command in pipeline.split("; ") {
        let words = command.split(' ').flat_map(|word| match word {
            "!" => {
                vec!["CAIRN.ONCE".into(), id.into(), format!("{time_us}-{}", steps.next().unwrap())]
            }
            "LONG" => vec!["x".repeat(2_000_000)],
            _ => vec![word.to_owned()],
        });
        requests.push(words.collect::<Vec<String>>());
    }
    conn.call_all(&requests).expect("answered").iter().map(shown).collect::<Vec<_>>().join(" ")
}

pub(crate) fn now_us(address: SocketAddr) -> i64 {
    let ask = || open(address, TIMEOUT).unwrap().call(&["CAIRN.ONCE"]).unwrap().int();
    assert!(eventually(TIMEOUT, || ask().is_some()));
    ask().unwrap()
}

#[track_caller]
fn check_all(address: SocketAddr, time_us: i64) {
    let conn = &mut open(address, TIMEOUT).unwrap();
    for (id, (pipeline, wanted)) in REQUESTS.iter().enumerate() {
        let got = send(conn, (&id.to_string(), time_us), pipeline);
        let is_number = |start| got.strip_prefix(start).is_some_and(|it| it.parse::<u64>().is_ok());
        assert!(
            got == *wanted || wanted.strip_suffix('*').is_some_and(is_number),
            "{pipeline}: {got}"
        );
    }
    let state = send(conn, ("", 0), "MGET n p t w s r v x d; LLEN l; LLEN m; CAIRN.IN 77 GET n");
    assert_eq!(state, "[1 ab 1 1 1 1 1 1 nil] 1 1 1");
}

// Promise: reference/guarantees.md#exactly-once-execution
#[test]
#[ignore = "slow"]
fn a_retry_gets_the_first_reply_even_after_a_kill() {
    for medium in [Medium::Memory, Medium::File] {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let time_us = now_us(node.address());
        check_all(node.address(), time_us);
        check_all(node.address(), time_us);
        let node = node.kill9().start();
        check_all(node.address(), time_us);
    }
}

#[test]
fn no_retry_is_executed_whatever_its_reply() {
    let (_scratch, node) = standalone_node();
    let (conn, now) = (&mut node.connect(), now_us(node.address()));
    let rows = [
        ("a", now, "CAIRN.SNAPSHOT CREATE s; ! INCR n; CAIRN.SNAPSHOT ROLLBACK s", "OK 1 OK"),
        ("a", now, "! INCR n; GET n", "1 nil"),
        ("a", now + 1, "! INCR n", "1"),
        ("a", now, "! INCR n", "TOOLATE"),
        ("b", now - 61 * SECOND_US, "! INCR n", "TOOLATE"),
        ("b", now + 120 * SECOND_US, "! INCR n", "NOONCE"),
        ("", now, "! INCR n", "ERR"),
        ("b", -1, "MULTI; INCR n; ! EXEC; GET n", "OK QUEUED ERR 1"),
        ("b", now, "! MULTI; ! EXEC; MULTI; ! INCR n; EXEC", "ERR ERR OK ERR EXECABORT"),
        ("c", now, "RPUSH q a b; ! BLPOP q 0; ! PUBLISH c m", "2 [q a] 0"),
        ("c", now, "! BLPOP q 0; ! PUBLISH c m; LLEN q", "NOREPLY NOREPLY 1"),
        ("d", now, "MULTI; INCR d; PUBLISH c m; ! EXEC", "OK QUEUED QUEUED [1 0]"),
        ("d", now, "MULTI; INCR d; PUBLISH c m; ! EXEC; GET d", "OK QUEUED QUEUED NOREPLY 1"),
        ("e", now, "MULTI; INCR e; ! EXEC", "OK QUEUED [1]"),
        ("e", now, "MULTI; INCR e; ! DISCARD", "OK QUEUED [1]"),
        ("e", now, "WATCH e; INCR e; MULTI; INCR e; ! EXEC", "OK 2 OK QUEUED [1]"),
        ("f", now, "MULTI; INCR f; ! DISCARD", "OK QUEUED nil"),
        ("f", now, "MULTI; INCR f; ! EXEC; GET f", "OK QUEUED nil nil"),
        (
            "a",
            now + 1,
            "ACL SETUSER u on nopass ~n +incr +cairn.once +acl; AUTH u x; ! INCR n; ! DEL n",
            "OK OK 2 NOPERM",
        ),
        ("g", now, "ACL SETUSER u -cairn.once", "OK"),
        ("g", now, "! INCR n", "NOPERM"),
    ];
    for (id, time_us, pipeline, wanted) in rows {
        assert_eq!(send(conn, (id, time_us), pipeline), wanted, "{pipeline}");
    }
    let resp3 = &mut Conn::open_with(node.address(), 3).unwrap();
    assert_eq!(send(resp3, ("a", now + 1), "! INCR n; GET n"), "NOREPLY 2");
    // Both client libraries match this text to distinguish the rejection from a script's error.
    let late = resp3.call(&["CAIRN.ONCE", "a", &format!("{now}-0"), "INCR", "n"]).unwrap().text();
    assert!(late.starts_with("TOOLATE the time is over a minute"), "{late}");
}

#[needs(mount)]
#[test]
fn dedup_records_of_reads_do_not_exhaust_a_disk() {
    let disk = Mounted::tmpfs(Scratch::new(Medium::Memory), 96).unwrap();
    let node = NodeOptions::new(disk.at()).set("memory", "2gb").start();
    let (conn, value) = (&mut node.connect(), "v".repeat(100_000));
    assert_eq!(send(conn, ("", 0), "SETRANGE v 110 x"), "111");
    assert!((0..2000).any(|key| conn.call(&["SET", &key.to_string(), &value]).unwrap().is_error()));
    let (now, reads) = (now_us(node.address()), vec!["! GET v"; 200].join("; "));
    (0..300).for_each(|id| drop(send(conn, (&id.to_string(), now), &reads)));
    assert!(eventually(TIMEOUT, || send(conn, ("", 0), "DEL 0") == "1"));
}

#[needs(faketime)]
#[test]
#[ignore = "slow"]
fn dedup_records_stay_within_their_budget_and_expire() {
    let scratch = Scratch::new(Medium::Memory);
    let node = wall_clock::faked(NodeOptions::new(scratch.path()).set("memory", "32mb")).start();
    let (conn, now) = (&mut node.connect(), now_us(node.address()));
    assert_eq!(send(conn, ("long", now), "SET l LONG; ! GETDEL l"), "OK (2000000)");
    assert_eq!(send(conn, ("long", now), "SET l x; ! GETDEL l; GET l"), "OK NOREPLY x");
    let (reads, mut ids) = (vec!["! GET v"; 500].join("; "), 0..1000);
    assert_eq!(send(conn, ("a", now), "! INCR n; SETRANGE v 110 x"), "1 111");
    assert!(ids.any(|id| send(conn, (&id.to_string(), now), &reads).contains("NOONCE")));
    assert_eq!(send(conn, ("a", now), "! INCR n"), "1");

    wall_clock::set(node.dir(), "+3600");
    assert!(eventually(TIMEOUT, || node.number("receipts_bytes") < 100));
    assert_eq!(send(conn, ("a", now), "! INCR n"), "TOOLATE");
    let later = now_us(node.address());
    assert!(eventually(TIMEOUT, || send(conn, ("b", later), "! INCR n") == "2"));
}

// Promise: reference/guarantees.md#exactly-once-execution
#[test]
#[ignore = "slow"]
fn dedup_records_survive_failover_and_migration() {
    retry_after_failover_and_migration("yes");
}

#[test]
#[ignore = "slow"]
fn dedup_records_of_non_atomic_commands_survive_failover_and_migration() {
    retry_after_failover_and_migration("no");
}

fn retry_after_failover_and_migration(atomic_multi_key: &str) {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("atomic-multi-key", atomic_multi_key);
    let mut cluster = cluster.started();
    let leader = cluster.leader();
    let [one, other] = [1, 2].map(|next| cluster.node((leader + next) % 3).address());
    let time_us = now_us(one).max(now_us(other)) + 50 * SECOND_US;
    check_all(one, time_us);
    cluster.kill9(leader);
    check_all(other, time_us);
    cluster.up(leader);
    let divided = |id| {
        send(
            &mut open(one, TIMEOUT).unwrap(),
            (id, time_us),
            "MSET 1 x 2 x 3 x 4 x; ! DEL 1 2 3 4 5; EXISTS 1 2 3 4",
        )
    };
    assert_eq!(divided("whole"), "OK 4 0");
    for (shards, wanted) in [(2, "OK 4 0"), (3, "OK 4 4")] {
        call_ok(one, &["CAIRN.CLUSTER", "SHARDS", &shards.to_string()]);
        await_sharded(one, shards, TIMEOUT);
        assert_eq!(divided("parts"), wanted);
    }
    assert_eq!(divided("whole"), "OK 4 4");
    check_all(one, time_us);
}

// Promise: reference/guarantees.md#exactly-once-execution
#[test]
#[ignore = "slow"]
fn clients_of_nodes_that_survive_see_only_a_pause() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let script = "EVAL return(redis.call('incr',KEYS[1])) 1 k";
    let pipeline = format!("INCR k; GET k; {script}; MULTI; INCR k; EXEC; GET k");
    for kills in [false, true] {
        let (mut leader, ends, rounds) =
            (cluster.leader(), AtomicBool::new(false), AtomicU64::new(0));
        let count = |client: usize, address| {
            let conn = &mut open(address, TIMEOUT).unwrap();
            let pipeline = pipeline.replace(" k", &format!(" {kills}{client}"));
            for a in (1..).step_by(3).take_while(|_| !ends.load(Ordering::Relaxed)) {
                let (b, c) = (a + 1, a + 2);
                assert_eq!(
                    send(conn, ("", 0), &pipeline),
                    format!("{a} {a} {b} OK QUEUED [{c}] {c}")
                );
                rounds.fetch_add(1, Ordering::Relaxed);
            }
        };
        let goes_on = || {
            let before = rounds.load(Ordering::Relaxed);
            eventually(TIMEOUT, || rounds.load(Ordering::Relaxed) > before + 100)
        };
        std::thread::scope(|scope| {
            for client in (0..12).filter(|client| !kills || client % 3 != leader) {
                let (address, count) = (cluster.node(client % 3).address(), &count);
                now_us(address);
                scope.spawn(move || count(client, address));
            }
            let mut went_on = goes_on();
            if kills {
                cluster.kill9(leader);
            } else {
                // A new cluster may have changed its leader since.
                leader = cluster.leader();
                let pid = cluster.node(leader).pid();
                process::pause(pid);
                went_on &= goes_on();
                process::signal(pid, "CONT");
            }
            went_on &= goes_on();
            ends.store(true, Ordering::Relaxed);
            assert!(went_on);
        });
        let repeated = |next| cluster.node((leader + next) % 3).number("repeated_batches");
        assert!(repeated(1) + repeated(2) > 0);
    }
}

/// Deleting and recreating a user makes its recorded replies inaccessible, whereas changing its
/// password does not.
#[test]
#[ignore = "slow"]
fn a_new_user_gets_no_replies_of_a_deleted_one_with_its_name() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let [first, second, _] = cluster.addresses()[..] else { panic!("three nodes") };
    assert!(eventually(TIMEOUT, || cluster.node(0).info("engine_switched") == "1"));
    let name = ("id", now_us(first));
    let ask = |at, user: &str, password: &str, command: &str| {
        let mut conn = open(at, TIMEOUT).unwrap();
        assert!(eventually(TIMEOUT, || conn
            .call(&["AUTH", user, password])
            .unwrap()
            .is_past("WRONGPASS")));
        send(&mut conn, name, command)
    };
    let make = |password| call_ok(first, &["ACL", "SETUSER", "ada", "on", password, "~*", "+@all"]);
    call_ok(first, &["SET", "k", "private"]);
    make(">one");
    assert_eq!(ask(first, "ada", "one", "! GETDEL k"), "private");
    make(">two");
    assert_eq!(ask(second, "ada", "two", "! GETDEL k"), "private");
    call_ok(first, &["ACL", "DELUSER", "ada"]);
    make(">three");
    assert_eq!(ask(second, "ada", "three", "! GETDEL k"), "nil");
    assert!(!shown(&call_ok(first, &["ACL", "LIST"])).contains("cairn-user"));

    let create = || call_ok(first, &["CAIRN.TENANT", "CREATE", "acme"]).items()[3].text();
    assert_eq!(ask(first, "acme", &create(), "SET k private; ! GETDEL k"), "OK private");
    call_ok(first, &["CAIRN.TENANT", "DELETE", "acme"]);
    assert_eq!(ask(second, "acme", &create(), "! GETDEL k"), "nil");
}
