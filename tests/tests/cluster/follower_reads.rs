//! Followers serve reads from their own replicas, with results indistinguishable from the leader's.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::cluster::Cluster;
use cairn_tests::node::Node;
use cairn_tests::process::{self, eventually};
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::wall_clock;

const TIMEOUT: Duration = Duration::from_secs(60);

fn words(command: &str) -> Vec<String> {
    command.split(' ').map(str::to_owned).collect()
}

fn say(conn: &mut Conn, command: &str) -> Reply {
    ask(conn, &words(command))
}

/// Repeats `reads` until a follower serves one locally. On a busy machine it may forward them for a
/// while.
fn at_a_follower<T>(cluster: &Cluster, mut reads: impl FnMut(&Node) -> T) -> T {
    let start = Instant::now();
    loop {
        let follower = cluster.node((cluster.leader() + 1) % 3);
        let before = follower.number("follower_reads");
        let read = reads(follower);
        if follower.number("follower_reads") > before {
            return read;
        }
        assert!(start.elapsed() < TIMEOUT, "all reads are forwarded");
    }
}

// Promise: reference/guarantees.md#reads
#[test]
fn a_follower_answers_each_kind_of_read_with_the_last_write() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let (mut writer, mut round) = (cluster.node(cluster.leader()).connect(), 0);
    say(&mut writer, "FT.CREATE i SCHEMA t TEXT");
    for (write, read) in [
        ("SET k #", "GET k"),
        ("SET k #", "MGET none k"),
        ("SETRANGE long 300000 #", "GET long"),
        ("CAIRN.IN 20 SET k #", "CAIRN.IN 20 GET k"),
        ("SET # v", "KEYS #"),
        ("HSET h t #", "FT.SEARCH i #"),
    ] {
        at_a_follower(&cluster, |follower| {
            round += 1;
            let [write, read] = [write, read].map(|it| it.replace('#', &format!("v{round}")));
            let mut reader = follower.connect();
            say(&mut writer, &write);
            assert!(say(&mut reader, &read) == say(&mut writer, &read), "{read}");
        });
    }
    // A node that cannot reach a leader must not serve linearizable reads.
    let mut reader = cluster.node(0).connect();
    reader.stream().set_read_timeout(Some(Duration::from_millis(700))).unwrap();
    [1, 2].into_iter().for_each(|at| process::pause(cluster.node(at).pid()));
    std::thread::sleep(Duration::from_millis(300));
    assert!(!reader.call(&["GET", "k"]).is_ok_and(|reply| !reply.is_error()));
}

// Promise: reference/guarantees.md#reads
#[test]
#[ignore = "slow"]
fn pipelines_over_shards_never_read_less_than_any_client_has_seen() {
    const KEYS: usize = 12;
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "3");
    let (seen, start) = ([const { AtomicI64::new(0) }; KEYS], Instant::now());
    let answered = || (0..3).map(|at| cluster.node(at).number("follower_reads")).sum::<u64>();
    let client = |at: usize, verbs: [&str; 2]| {
        let mut conn = cluster.node(at).connect();
        let pipeline =
            Vec::from_iter((0..KEYS).map(|key| words(&format!("{} k{key}", verbs[key % 2]))));
        while answered() < 3000 {
            assert!(start.elapsed() < TIMEOUT, "followers answer too few reads");
            for _ in 0..20 {
                let least = seen.each_ref().map(|seen| seen.load(Ordering::SeqCst));
                for (key, reply) in conn.call_all(&pipeline).unwrap().iter().enumerate() {
                    let count = if reply.is_null() { 0 } else { reply.text().parse().unwrap() };
                    assert!(count >= least[key], "k{key} is {count} after {}", least[key]);
                    seen[key].fetch_max(count, Ordering::SeqCst);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let writers = [(0, ["INCR", "GET"]), (1, ["GET", "INCR"])];
        for (at, verbs) in writers.into_iter().chain((0..3).map(|at| (at, ["GET"; 2]))) {
            scope.spawn(move || client(at, verbs));
        }
    });
}

#[test]
#[ignore = "slow"]
fn the_leader_learns_which_keys_and_databases_a_follower_has_read() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let mut leader = cluster.node(cluster.leader()).connect();
    say(&mut leader, "SET k v");
    let dump = say(&mut leader, "DUMP k");
    let is_used =
        |conn: &mut Conn, key: &str| ask(conn, &["OBJECT", "IDLETIME", key]).int() < Some(1000);
    let mut round = 0;
    let mut read_idle_key = |first: &str| {
        at_a_follower(&cluster, |follower| {
            round += 1;
            let (mut conn, key) = (follower.connect(), format!("idle{round}"));
            ask(
                &mut conn,
                &[b"RESTORE", key.as_bytes(), b"0", dump.bytes().unwrap(), b"IDLETIME", b"5000"],
            );
            say(&mut conn, first);
            ask(&mut conn, &["GET", &key]);
            (conn, key)
        })
    };
    let (mut conn, key) = read_idle_key("CLIENT NO-TOUCH ON");
    assert!(!is_used(&mut conn, &key));
    // Retry, because a leader change can lose the follower's report that the key was read.
    assert!((0..3).any(|_| {
        let (_, key) = read_idle_key("PING");
        eventually(TIMEOUT / 6, || is_used(&mut leader, &key))
    }));

    const TTL: Duration = Duration::from_secs(2);
    let mut conn = cluster.node((cluster.leader() + 1) % 3).connect();
    say(&mut conn, "SELECT 20");
    let (mut start, mut used) = (Instant::now(), None::<Instant>);
    while start.elapsed() < TTL * 3 / 2 {
        let asked = Instant::now();
        if say(&mut conn, "GET k").is_null() {
            assert!(used.is_none_or(|used| used.elapsed() > TTL / 2), "it has gone while in use");
            say(&mut conn, "SET k v");
            say(&mut conn, &format!("CAIRN.DB SET TTL {}", TTL.as_millis()));
            start = asked;
        }
        used = Some(asked);
        std::thread::sleep(Duration::from_millis(20));
    }
}

// Promise: reference/guarantees.md#expiry-and-clocks
#[needs(faketime)]
#[test]
#[ignore = "slow"]
fn keys_expire_at_a_follower_by_the_leaders_clock() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let cluster =
        Cluster::of((0..3).map(|at| wall_clock::faked(plan.options(at))).collect()).started();
    say(&mut cluster.node(0).connect(), "SET k v EX 1000");
    // The first read runs inline, and the second goes through the router.
    for read in ["PTTL k", "CAIRN.IN 0 PTTL k"] {
        let is_in_order = |follower: &Node| {
            // A node trusts its own clock if the skew is under a second.
            wall_clock::set(follower.dir(), "-0.8");
            let left_ms = say(&mut cluster.node(cluster.leader()).connect(), read).int();
            say(&mut follower.connect(), read).int() <= left_ms
        };
        // Allow a second attempt, because the shard's clock may step back once after a leader
        // change.
        assert!((0..2).any(|_| at_a_follower(&cluster, is_in_order)), "{read}");
    }
}
