//! Requests through followers: transactions, WAIT, read staleness, pipelines during restarts, and
//! large replies.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_tests::cluster::{Cluster, await_sharded, call_ok, call_retrying, open};
use cairn_tests::process;
use cairn_tests::resp::{Conn, Reply, push_request};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn unwatched_keys_abort_nothing() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let addresses = cluster.addresses();
    call_ok(addresses[follower], &["MSET", "a", "1", "k", "1"]);
    let mut conn = open(addresses[follower], TIMEOUT).expect("a connection");
    let endings: [&[&str]; 4] = [
        &["UNWATCH"],
        &["MULTI", "DISCARD"],
        &["MULTI", "SET k", "EXEC"],
        &["MULTI", "GET a", "EXEC"],
    ];
    let transactions: [&[&str]; 3] = [&["GET a"], &["PING", "SET b 1"], &["SET b 2", "GET a"]];
    for ending in endings {
        for transaction in transactions {
            conn.say("WATCH k");
            ending.iter().for_each(|command| drop(conn.say(command)));
            call_ok(addresses[follower], &["INCR", "k"]);
            conn.say("MULTI");
            transaction.iter().for_each(|command| drop(conn.say(command)));
            let reply = conn.say("EXEC");
            assert_eq!(reply.items().len(), transaction.len(), "{ending:?}: {reply:?}");
        }
    }
    // A change to a key that is still watched does abort the transaction.
    for transaction in transactions {
        conn.say("WATCH k");
        call_ok(addresses[follower], &["INCR", "k"]);
        conn.say("MULTI");
        transaction.iter().for_each(|command| drop(conn.say(command)));
        assert!(conn.say("EXEC").is_null(), "{transaction:?}");
    }

    // The leader drops watches after EXEC, UNWATCH, a disconnect or a node crash.
    let kept = |cluster: &Cluster| cluster.node(leader).info("watching_clients_of_peers");
    let is_gone = |cluster: &Cluster| process::eventually(TIMEOUT, || kept(cluster) == "0");
    assert!(is_gone(&cluster), "{}", kept(&cluster));
    conn.say("WATCH k a");
    assert_eq!(kept(&cluster), "1");
    conn.say("UNWATCH");
    assert!(is_gone(&cluster), "{}", kept(&cluster));
    conn.say("WATCH k");
    drop(conn);
    assert!(is_gone(&cluster), "{}", kept(&cluster));
    let mut left = open(addresses[follower], TIMEOUT).expect("a connection");
    left.say("WATCH k");
    cluster.kill9(follower);
    cluster.up(follower);
    if cluster.leader() == leader {
        let mut conn = open(addresses[follower], TIMEOUT).expect("a connection");
        call_ok(addresses[follower], &["GET", "a"]);
        conn.say("WATCH a");
        assert_eq!(kept(&cluster), "1", "that of the node's former life is gone");
    }
}

/// WATCH does not wait for an unresponsive leader, even after an UNWATCH.
#[test]
#[ignore = "slow"]
fn watch_does_not_wait_for_a_leader_that_is_gone() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let address = cluster.node((leader + 1) % 3).address();
    call_ok(address, &["SET", "k", "1"]);
    let mut conns = [(); 2].map(|()| open(address, TIMEOUT).expect("a connection"));
    conns[1].say("WATCH k");
    process::pause(cluster.node(leader).pid());
    conns[1].say("UNWATCH");
    let since = Instant::now();
    for conn in &mut conns {
        conn.queue(&["WATCH", "k"]);
        conn.flush().expect("sent");
    }
    conns.iter_mut().for_each(|conn| assert_eq!(conn.receive().expect("answered").text(), "OK"));
    let waited = since.elapsed();
    process::signal(cluster.node(leader).pid(), "CONT");
    process::assert_in_time(waited, Duration::from_secs(3));
}

#[test]
#[ignore = "slow"]
fn an_empty_transaction_without_a_leader_has_one_reply() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let left = (leader + 1) % 3;
    let address = cluster.node(left).address();
    call_ok(address, &["SET", "key", "value"]);
    cluster.kill9(leader);
    cluster.kill9((leader + 2) % 3);
    // Use a failing read to wait until the node has given up on its leader. A write sent before
    // then would wait 30 seconds with an unknown outcome.
    assert!(cluster.node(left).connect().say("GET key").is_error());
    // A request sent to a leader that just died may have been executed, so the connection is
    // closed.
    let (mut conn, reply) = (0..10)
        .find_map(|_| {
            let mut conn = open(address, TIMEOUT).expect("a connection");
            conn.say("MULTI");
            let reply = conn.call(&["EXEC"]).ok()?;
            Some((conn, reply))
        })
        .expect("answered");
    assert!(!reply.is_null(), "{reply:?}");
    assert_eq!(conn.say("PING").text(), "PONG");
    assert!(reply.text().starts_with("CLUSTERDOWN"), "{reply:?}");
}

#[test]
#[ignore = "slow"]
fn wait_is_answered_through_any_node_and_ends_with_its_client() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    for address in cluster.addresses() {
        let mut conn = open(address, Duration::from_secs(10)).expect("a connection");
        for _ in 0..20 {
            conn.say("INCR counted");
            assert_eq!(conn.say("WAIT 2 0").int(), Some(2));
            assert_eq!(conn.say("WAITAOF 1 2 0").items()[1].int(), Some(2));
        }
        let since = Instant::now();
        assert_eq!(conn.say("WAIT 3 100").int(), Some(2));
        assert!(since.elapsed() >= Duration::from_millis(100));
        // Earlier commands in the pipeline are answered while WAIT blocks.
        let since = Instant::now();
        conn.queue(&["INCR", "counted"]);
        conn.queue(&["WAIT", "3", "1000"]);
        conn.flush().expect("sent");
        assert!(conn.receive().expect("answered").int().is_some());
        process::assert_in_time(since.elapsed(), Duration::from_millis(900));
        assert_eq!(conn.receive().expect("answered").int(), Some(2));
    }
    // A client blocked in WAIT is exempt from the idle `timeout`.
    let mut patient = open(cluster.node(leader).address(), TIMEOUT).expect("a connection");
    patient.say("CONFIG SET timeout 1");
    assert_eq!(patient.say("WAIT 3 3500").int(), Some(2));
    patient.say("CONFIG SET timeout 0");
    drop(patient);
    // An unbounded WAIT ends when its client disconnects, and does not delay shutdown.
    let clients =
        || cluster.node(leader).info("connected_clients").parse::<u32>().expect("a number");
    for asked_behind in [None, Some("PING")] {
        let mut gone = open(cluster.node(leader).address(), TIMEOUT).expect("a connection");
        gone.queue(&["WAIT", "9", "0"]);
        gone.flush().expect("sent");
        assert!(process::eventually(TIMEOUT, || clients() == 2));
        if let Some(command) = asked_behind {
            // Wait, so that this command arrives separately from the first.
            std::thread::sleep(Duration::from_millis(200));
            gone.queue(&[command]);
            gone.flush().expect("sent");
        }
        drop(gone);
        assert!(process::eventually(TIMEOUT, || clients() == 1), "it waits for nobody");
    }
    let mut stays = open(cluster.node(leader).address(), TIMEOUT).expect("a connection");
    stays.queue(&["WAIT", "9", "0"]);
    stays.flush().expect("sent");
    assert!(process::eventually(TIMEOUT, || clients() == 2));
    let since = Instant::now();
    cluster.stop(leader);
    process::assert_in_time(since.elapsed(), Duration::from_secs(3));
    assert_eq!(stays.receive().expect("answered").int(), Some(2));
}

/// WAIT ignores other clients' later writes.
#[test]
#[ignore = "slow"]
fn wait_does_not_wait_for_later_writes() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.node(cluster.leader()).address();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for id in 0..4 {
            let stop = &stop;
            scope.spawn(move || {
                let mut conn = open(leader, TIMEOUT).expect("a connection");
                let (key, value) = (format!("steady-{id}"), "v".repeat(1000));
                while !stop.load(Ordering::Relaxed) {
                    (0..16).for_each(|_| conn.queue(&["SET", &key, &value]));
                    conn.flush().expect("sent");
                    (0..16).for_each(|_| drop(conn.receive().expect("answered")));
                }
            });
        }
        let mut conn = open(leader, TIMEOUT).expect("a connection");
        let mut fell_short = 0;
        for _ in 0..30 {
            conn.say("INCR counted");
            fell_short += u32::from(conn.say("WAIT 2 300").int() != Some(2));
        }
        stop.store(true, Ordering::Relaxed);
        assert_eq!(fell_short, 0, "of 30");
    });
}

// Promise: reference/guarantees.md#reads
#[test]
#[ignore = "slow"]
fn a_follower_reports_its_staleness() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let left = (leader + 1) % 3;
    let number = |field: &str| cluster.node(left).info(field).parse::<i64>().expect("a number");
    // `stale_ms` is -1 until the last node to start has heard from the leader and applied its
    // entries.
    let hears = || cluster.node(left).info("master_link_status") == "up" && number("stale_ms") >= 0;
    assert!(process::eventually(TIMEOUT, hears), "{}", cluster.node(left).log());
    assert!(number("stale_ms") < 2000, "{}", number("stale_ms"));
    assert!(number("master_last_io_seconds_ago") < 2);
    assert_eq!(cluster.node(leader).info("stale_ms"), "0");
    let others = [leader, (leader + 2) % 3];
    others.iter().for_each(|at| process::pause(cluster.node(*at).pid()));
    std::thread::sleep(Duration::from_millis(2500));
    let (link, stale) = (cluster.node(left).info("master_link_status"), number("stale_ms"));
    let ago = number("master_last_io_seconds_ago");
    let status = call_ok(cluster.node(left).address(), &["CAIRN.RAFT", "STATUS"]);
    others.iter().for_each(|at| process::signal(cluster.node(*at).pid(), "CONT"));
    assert_eq!(link, "down");
    assert!((2000..20_000).contains(&stale), "{stale}");
    assert!((2..20).contains(&ago), "{ago}");
    let field = status.items().chunks(2).find(|pair| pair[0].text() == "stale_ms");
    assert!(field.and_then(|pair| pair[1].int()) >= Some(stale), "{status:?}");
    let is_fresh = || {
        cluster.node(left).info("role") == "master"
            || cluster.node(left).info("master_link_status") == "up" && number("stale_ms") < 2000
    };
    assert!(process::eventually(TIMEOUT, is_fresh));
}

#[test]
#[ignore = "slow"]
fn chunks_of_an_interrupted_set_are_freed() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("memory", "1gb");
    let mut cluster = plan.started();
    let leader = cluster.leader();
    let used = |cluster: &Cluster, at: usize| cluster.node(at).number("used_memory_dataset");
    let at = (leader + 1) % 3;
    let before = used(&cluster, at);
    let mut conn = open(cluster.node(leader).address(), TIMEOUT).expect("a connection");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let value = "v".repeat(256 << 20);
            // Ignore the result: the node is killed during the call.
            let _ = conn.call(&["SET", "long", &value]);
        });
        let is_on_its_way = || used(&cluster, at) > before + (32 << 20);
        assert!(process::eventually(TIMEOUT, is_on_its_way), "nothing is staged");
        cluster.kill9(leader);
    });
    cluster.up(leader);
    call_ok(cluster.node(at).address(), &["SET", "short", "v"]);
    for at in 0..3 {
        let is_freed = || used(&cluster, at) < before + (4 << 20);
        assert!(process::eventually(TIMEOUT, is_freed), "{}", used(&cluster, at));
    }
    assert_eq!(call_ok(cluster.node(at).address(), &["EXISTS", "long"]).int(), Some(0));
    cluster.assert_equal();
}

/// The command is larger than one log record.
// Promise: reference/guarantees.md#when-the-pool-is-out-of-space
#[test]
#[ignore = "slow"]
fn a_delete_of_very_many_names_is_answered_through_any_node() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let names: Vec<String> = (0..360_000).map(|n| format!("k{n:07}")).collect();
    for (at, command) in [(leader, "DEL"), ((leader + 1) % 3, "UNLINK")] {
        let mut conn = open(cluster.addresses()[at], TIMEOUT).expect("a connection");
        let there = names.iter().step_by(1000);
        let sets: Vec<_> = there.clone().map(|name| vec!["SET", name.as_str(), "v"]).collect();
        conn.call_all(&sets).expect("replies");
        let words: Vec<&str> =
            std::iter::once(command).chain(names.iter().map(String::as_str)).collect();
        let deleted = conn.call(&words).unwrap_or_else(|error| panic!("{command}: {error}"));
        assert_eq!(deleted, Reply::Line(b':', there.count().to_string().into()), "{command}");
        assert_eq!(conn.say("DBSIZE"), Reply::Line(b':', b"0".to_vec()));
    }
}

#[test]
#[ignore = "slow"]
fn a_large_set_survives_failover() {
    let (reply, len) = set_large_value_while_nodes_die(1);
    assert_eq!((&*reply.expect("answered").text(), len), ("OK", Some(256 << 20)));
}

#[test]
#[ignore = "slow"]
fn a_lost_command_does_not_leak_to_the_next_client() {
    let (reply, len) = set_large_value_while_nodes_die(2);
    assert!(!reply.as_ref().is_ok_and(|reply| !reply.is_error()), "{reply:?}");
    assert_eq!(len, Some(0));
}

/// Kills `count` nodes, leader first, during a large SET. Returns the SET's reply, and the value's
/// length as seen by the next client on the same I/O thread.
fn set_large_value_while_nodes_die(count: usize) -> (std::io::Result<Reply>, Option<i64>) {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("memory", "1gb");
    plan.set("io-threads", "1");
    let mut cluster = plan.started();
    let leader = cluster.leader();
    let through = cluster.node((leader + 2) % 3).address();
    let used = |cluster: &Cluster| cluster.node(leader).number("used_memory_dataset");
    let before = used(&cluster);
    let mut conn = open(through, 3 * TIMEOUT).expect("a connection");
    let reply = std::thread::scope(|scope| {
        let value = "v".repeat(256 << 20);
        let set = scope.spawn(move || conn.call(&["SET", "long", &value]));
        let is_on_its_way = || used(&cluster) > before + (16 << 20);
        assert!(process::eventually(TIMEOUT, is_on_its_way), "nothing is staged");
        (0..count).for_each(|at| cluster.kill9((leader + at) % 3));
        set.join().expect("no panic")
    });
    cluster.up(leader);
    // A node that has long been without a majority rejects writes immediately until a leader is
    // elected.
    let written = call_retrying(through, &["CLUSTERDOWN"], &["SETRANGE", "next", "0", "own"]);
    assert_eq!(written.int(), Some(3));
    assert_eq!(call_ok(through, &["GET", "next"]).text(), "own");
    (reply, call_ok(through, &["STRLEN", "long"]).int())
}

/// The leader does not materialize all large replies of a pipeline at once.
#[test]
#[ignore = "slow"]
fn pipelined_large_reads_through_a_follower_need_little_memory() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("memory", "512mb");
    let cluster = plan.started();
    let leader = cluster.leader();
    let follower = cluster.node((leader + 1) % 3);
    let mut conn = open(follower.address(), TIMEOUT).expect("opens");
    let long = "0123456789abcdef".repeat(10 << 16);
    assert_eq!(conn.call(&["SET", "long", &long]).expect("answered").text(), "OK");
    let gets = 60;
    let (most, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let both = [cluster.node(leader), follower].map(|node| node.anonymous_bytes());
                most.fetch_max(both[0].max(both[1]), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        // The follower answers the first pipeline itself, and forwards the second.
        let answered =
            [&["GET", "none"][..], &["OBJECT", "IDLETIME", "none"]].iter().try_for_each(|short| {
                for _ in 0..gets {
                    conn.queue(&["GET", "long"]);
                    conn.queue(short);
                }
                conn.flush()?;
                for _ in 0..gets {
                    assert!(conn.receive()?.text() == long, "another value");
                    assert!(conn.receive()?.is_null());
                }
                Ok::<(), std::io::Error>(())
            });
        stop.store(true, Ordering::Relaxed);
        answered.expect("answered");
    });
    let most = most.into_inner();
    println!("at most {} MiB of memory of its own", most >> 20);
    assert!(most < 300 << 20, "{most}");
}

/// Value size in the tests below.
const LARGE_BYTES: usize = 48 << 20;

/// Starts a cluster in which a follower's client pipelines a write and three GETs of `long`,
/// without reading those replies. Then overwrites `long`.
fn slow_through_a_follower(mut plan: Cluster) -> (Cluster, usize, TcpStream, Vec<u8>) {
    plan.set("memory", "512mb");
    let cluster = plan.started();
    let leader = cluster.leader();
    let mut conn = open(cluster.node(leader).address(), TIMEOUT).expect("opens");
    let long: Vec<u8> = (0..LARGE_BYTES).map(|at| b'a' + (at / 1000 % 26) as u8).collect();
    let set = conn.call(&[b"SET", &b"long"[..], &long]).expect("answered");
    assert_eq!(set.text(), "OK");
    let follower = cluster.node((leader + 1) % 3).address();
    let mut slow = TcpStream::connect(follower).expect("the node listens");
    let mut requests = Vec::new();
    push_request(&mut requests, &["INCR", "counter"]);
    (0..3).for_each(|_| push_request(&mut requests, &["GET", "long"]));
    slow.write_all(&requests).expect("the node takes a pipeline");
    let mut first = [0; 4];
    slow.read_exact(&mut first).expect("the reply to the write");
    assert_eq!(&first, b":1\r\n");
    assert_eq!(conn.say("SET long short").text(), "OK");
    (cluster, leader, slow, long)
}

/// Waits until a pool has freed the large value.
fn await_freed(cluster: &Cluster, at: usize, patience: Duration) {
    let used = || cluster.node(at).info("pool_used_bytes").parse::<usize>().expect("a number");
    let is_freed = || {
        // Keep checkpoints running, so that dead blocks are freed.
        call_ok(cluster.node(at).address(), &["SET", "tick", "x"]);
        used() < LARGE_BYTES / 2
    };
    assert!(process::eventually(patience, is_freed), "{} bytes used", used());
}

/// A follower's client disconnects in the middle of a large reply.
#[test]
#[ignore = "slow"]
fn an_abandoned_large_reply_is_freed() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let (cluster, leader, slow, _) = slow_through_a_follower(plan);
    drop(slow);
    await_freed(&cluster, leader, Duration::from_secs(45));
}

/// A follower's slow client does not pin the leader's pool, and may stall for over half a minute.
#[test]
#[ignore = "slow"]
fn a_slow_client_of_a_follower_pins_no_space_and_is_answered() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let (cluster, leader, mut slow, long) = slow_through_a_follower(plan);
    let since = Instant::now();
    await_freed(&cluster, leader, Duration::from_secs(15));
    std::thread::sleep(Duration::from_secs(40).saturating_sub(since.elapsed()));
    slow.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let wanted = [format!("${LARGE_BYTES}\r\n").as_bytes(), &long, b"\r\n"].concat();
    let mut taken = vec![0; wanted.len()];
    for reply in 0..3 {
        slow.read_exact(&mut taken).expect("a whole reply");
        assert!(taken == wanted, "reply {reply} is not of the time it was asked for");
    }
}

#[test]
#[ignore = "slow"]
fn a_read_too_large_to_forward_is_refused_at_once() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let follower = cluster.node((cluster.leader() + 1) % 3);
    let mut conn = open(follower.address(), TIMEOUT).expect("opens");
    let mut words = vec!["TOUCH".to_owned()];
    words.extend((0..900_000).map(|at| format!("a-key-with-a-name-{at:08}")));
    let since = Instant::now();
    let reply = conn.call(&words).expect("answered");
    assert!(reply.is_error() && !reply.text().contains("CLUSTERDOWN"), "{}", reply.text().len());
    process::assert_in_time(since.elapsed(), Duration::from_secs(8));
    assert_eq!(conn.say("PING").text(), "PONG");
}

/// Statistics of a pipelining client.
#[derive(Default)]
struct PipelineStats {
    pipelines: u64,
    /// Number of acknowledged increments.
    counted: u64,
    /// Number of connections closed between pipelines.
    closed: u64,
}

/// The number of reads and then increments in each pipeline.
type PipelineMix = [(u64, u64); 3];
const MIXED: PipelineMix = [(200, 0), (0, 20), (100, 20)];
const READS: PipelineMix = [(500, 0), (500, 0), (500, 1)];

/// Sends pipelines until stopped, moving to the next address when a connection closes. Errors and
/// partial replies fail the test. An unanswered pipeline is retried, and is allowed only with
/// several addresses.
fn pipelines(
    id: usize,
    plan: PipelineMix,
    addresses: &[SocketAddr],
    stop: &AtomicBool,
) -> PipelineStats {
    let (mut seen, mut next) = (PipelineStats::default(), 0);
    let counter = format!("counter-{id}");
    let mut conn: Option<Conn> = None;
    while !stop.load(Ordering::Relaxed) {
        let Some(at) = &mut conn else {
            conn = open(addresses[next % addresses.len()], Duration::from_secs(15)).ok();
            next += usize::from(conn.is_none());
            continue;
        };
        let (reads, writes) = plan[seen.pipelines as usize % plan.len()];
        (0..reads).for_each(|_| at.queue(&["GET", &counter]));
        (0..writes).for_each(|_| at.queue(&["INCR", &counter]));
        let sent = at.flush();
        let mut answered = 0;
        let failure = sent.and_then(|()| {
            for number in 0..reads + writes {
                let reply = at.receive()?;
                answered = number + 1;
                assert!(!reply.is_error(), "client {id}: {reply:?}");
                let value = reply.text().parse::<u64>().unwrap_or(0);
                let wanted = seen.counted + answered.saturating_sub(reads);
                assert_eq!(value, wanted, "client {id}: request {number}");
            }
            Ok(())
        });
        match failure {
            Ok(()) => {
                seen.counted += writes;
                seen.pipelines += 1;
            }
            Err(error) => {
                assert_eq!(answered, 0, "client {id}: {error} in the midst of a pipeline");
                assert!(addresses.len() > 1, "client {id}: its node stays, but {error}");
                seen.closed += 1;
                (conn, next) = (None, next + 1);
            }
        }
    }
    seen
}

/// Restarts each node and then the leader repeatedly. Every pipeline is answered, for clients of
/// the other nodes and for clients that fail over.
// Promise: reference/guarantees.md#replication
#[test]
#[ignore = "slow"]
fn a_rolling_restart_fails_no_pipeline() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    cluster.leader();
    for round in 0..6 {
        let at = if round < 3 { round } else { cluster.leader() };
        let all = cluster.addresses();
        const CLIENTS: usize = 8;
        for id in 0..CLIENTS {
            call_ok(all[0], &["SET", &format!("counter-{id}"), "0"]);
        }
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            // Stop the clients even on a panic.
            let _stop = process::SetOnDrop(&stop);
            let clients: Vec<_> = (0..CLIENTS)
                .map(|id| {
                    let (plan, addresses) = match id {
                        0..3 => (MIXED, vec![all[(at + 1 + id % 2) % 3]]),
                        _ => (READS, vec![all[at], all[(at + 1) % 3], all[(at + 2) % 3]]),
                    };
                    let stop = &stop;
                    scope.spawn(move || pipelines(id, plan, &addresses, stop))
                })
                .collect();
            std::thread::sleep(Duration::from_millis(300));
            cluster.stop(at);
            std::thread::sleep(Duration::from_millis(200));
            cluster.up(at);
            std::thread::sleep(Duration::from_millis(500));
            stop.store(true, Ordering::Relaxed);
            let (mut count, mut closed) = (0, 0);
            for (id, client) in clients.into_iter().enumerate() {
                let seen = client.join().expect("no request failed");
                let counted = call_ok(all[0], &["GET", &format!("counter-{id}")]).text();
                assert_eq!(counted, seen.counted.to_string(), "client {id}: done twice, or lost");
                (count, closed) = (count + seen.pipelines, closed + seen.closed);
            }
            println!("node {at} restarted: {count} pipelines, {closed} connections closed");
        });
    }
    cluster.assert_equal();
}

/// Reads after WATCH are linearizable even with READONLY, since EXEC depends on them.
// Promise: reference/guarantees.md#reads
#[test]
#[ignore = "slow"]
fn reads_after_watch_are_never_stale() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let mut writer = open(cluster.node(leader).address(), TIMEOUT).expect("opens");
    let mut reader = open(cluster.node((leader + 1) % 3).address(), TIMEOUT).expect("opens");
    assert_eq!(reader.say("READONLY").text(), "OK");
    for n in 0..300 {
        assert_eq!(writer.say(&format!("SET k {n}")).text(), "OK");
        assert_eq!(reader.say("WATCH k").text(), "OK");
        assert_eq!(reader.say("GET k").text(), n.to_string());
        assert_eq!(reader.say("MULTI").text(), "OK");
        assert_eq!(reader.say("GET k").text(), "QUEUED");
        assert_eq!(reader.say("EXEC").items()[0].text(), n.to_string());
    }
}

#[test]
#[ignore = "slow"]
fn multi_shard_reads_after_watch_are_never_stale() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    call_ok(cluster.node(0).address(), &["CAIRN.CLUSTER", "SHARDS", "3"]);
    await_sharded(cluster.node(0).address(), 3, TIMEOUT);
    let [mut writer, mut reader] = [0, 1].map(|at| cluster.node(at).connect());
    assert_eq!(reader.say("READONLY").text(), "OK");
    assert_eq!(reader.say("WATCH a").text(), "OK");
    for n in 0..150 {
        let key = ["a", "b", "c"][n % 3];
        assert_eq!(writer.say(&format!("SET {key} {n}")).text(), "OK");
        assert_eq!(reader.say("MGET a b c").items()[n % 3].text(), n.to_string());
    }
}

#[test]
#[ignore = "slow"]
fn failover_transfers_leadership() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let addresses = cluster.addresses();
    let next = (leader + 1) % 3;
    let mut conn = open(addresses[next], TIMEOUT).expect("a connection");
    let refusal = conn.say("FAILOVER").text();
    assert_eq!(refusal, "ERR FAILOVER is not valid when server is a replica.");
    assert!(conn.say("REPLICAOF NO ONE").text().contains("FAILOVER"));
    let command = format!("FAILOVER TO 127.0.0.1 {}", addresses[next].port());
    let start = Instant::now();
    loop {
        let mut conn = open(addresses[leader], TIMEOUT).expect("a connection");
        let reply = conn.say(&command);
        if !reply.is_error() {
            break;
        }
        // A new cluster's followers may still be catching up.
        assert!(start.elapsed() < TIMEOUT, "{reply:?}");
    }
    let is_master = || cluster.node(next).info("role") == "master";
    while !is_master() {
        assert!(start.elapsed() < TIMEOUT, "{next} does not lead");
        std::thread::sleep(Duration::from_millis(5));
    }
    call_ok(addresses[leader], &["SET", "a", "1"]);
    cluster.assert_equal();
}
