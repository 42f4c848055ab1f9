//! Clients of all nodes blocked on the same keys.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, blocked, call_ok, open};
use cairn_tests::process::{eventually, pause, signal};
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(30);

fn second(conn: &mut Conn) -> String {
    let reply = conn.receive().expect("answered");
    reply.items().get(1).unwrap_or_else(|| panic!("{reply:?}")).text()
}

// Promise: reference/guarantees.md#blocking-commands
#[test]
#[ignore = "slow"]
fn blocked_clients_are_served_in_order_through_any_node() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let addresses = cluster.addresses();
    call_ok(addresses[0], &["SET", "warm", "up"]);
    let mut waiting: Vec<Conn> = (0..9)
        .map(|at| blocked(TIMEOUT, addresses[at % 3], &["BLPOP", "other", "queue", "0"]))
        .collect();
    for at in 0..3 {
        let job = format!("{at}");
        assert_eq!(call_ok(addresses[at], &["RPUSH", "queue", &job]).int(), Some(1));
        assert_eq!(second(&mut waiting[at]), job);
    }
    call_ok(addresses[1], &["RPUSH", "queue", "3", "4", "5", "6"]);
    for (at, conn) in waiting[3..7].iter_mut().enumerate() {
        assert_eq!(second(conn), (at + 3).to_string());
    }
    // Disconnected clients leave the wait queue.
    let left = waiting.split_off(7);
    drop(left);
    let waits =
        |address| call_ok(address, &["INFO", "clients"]).text().contains("blocked_clients:0");
    assert!(eventually(TIMEOUT, || addresses.iter().all(|address| waits(*address))));
    assert_eq!(call_ok(addresses[2], &["RPUSH", "queue", "kept"]).int(), Some(1));
    assert_eq!(call_ok(addresses[0], &["LLEN", "queue"]).int(), Some(1));
    // Other blocking commands, through a follower.
    let follower = addresses[(cluster.leader() + 1) % 3];
    let mut moved = blocked(TIMEOUT, follower, &["BLMOVE", "from", "to", "LEFT", "RIGHT", "0"]);
    let mut last = blocked(TIMEOUT, follower, &["BZPOPMAX", "set", "0"]);
    call_ok(addresses[0], &["RPUSH", "from", "x"]);
    call_ok(addresses[0], &["ZADD", "set", "1", "a", "2", "b"]);
    assert_eq!(moved.receive().expect("answered").text(), "x");
    assert_eq!(second(&mut last), "b");
    let timed = open(follower, TIMEOUT).and_then(|mut c| c.call(&["BLPOP", "none", "0.05"]));
    assert!(timed.expect("answered").is_null());
    cluster.assert_equal();
}

/// A blocking command, a write that would serve it, and a count of what is left for other clients.
/// `#` stands for the case's key.
const DELIVERIES: [(&str, &str, &str); 8] = [
    ("BLPOP # 0", "RPUSH # job", "LLEN #"),
    ("BRPOP {#}none # 0", "EVAL redis.call('RPUSH',KEYS[1],'job') 1 #", "LLEN #"),
    ("BLMPOP 0 1 # LEFT COUNT 5", "LPUSH # job", "LLEN #"),
    ("BLMOVE # {#}active LEFT LEFT 0", "RPUSH # job", "LLEN #"),
    ("BRPOPLPUSH # {#}active 0", "RPUSH # job", "LLEN #"),
    ("BZPOPMIN # 0", "ZADD # 1 job", "ZCARD #"),
    ("BZMPOP 0 1 # MAX", "ZADD # 1 job", "ZCARD #"),
    (
        "XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS # >",
        "XADD # * job 1",
        "EVAL return(redis.call('XREADGROUP','GROUP','g','d','STREAMS',KEYS[1],'>'))and(1)or(0) 1 #",
    ),
];

/// Calls `run` with the words of `line` for the case `at`.
fn with_words<T>(line: &str, at: usize, run: impl FnOnce(&[&str]) -> T) -> T {
    run(&line.replace('#', &format!("jobs{at}")).split(' ').collect::<Vec<_>>())
}

/// Blocks clients at `doomed`, lets it `fail`, and checks that no job is taken for them.
fn assert_jobs_stay(doomed: SocketAddr, survivor: SocketAddr, fail: impl FnOnce()) {
    let call = |line, at| with_words(line, at, |words| call_ok(survivor, words));
    call("XGROUP CREATE # g $ MKSTREAM", DELIVERIES.len() - 1);
    let cases = || DELIVERIES.into_iter().enumerate();
    let block = |line, at| with_words(line, at, |words| blocked(TIMEOUT, doomed, words));
    let _waiting: Vec<Conn> = cases().map(|(at, (line, ..))| block(line, at)).collect();
    let _first = blocked(TIMEOUT, doomed, &["BLPOP", "shared", "0"]);
    let mut next = blocked(TIMEOUT, survivor, &["BLPOP", "shared", "0"]);
    fail();
    std::thread::scope(|scope| {
        scope.spawn(|| call_ok(survivor, &["RPUSH", "shared", "job"]));
        cases().for_each(|(at, (_, push, _))| drop(scope.spawn(move || call(push, at))));
    });
    let lost = cases().filter(|(at, (.., count))| call(count, *at).int() != Some(1));
    assert_eq!(lost.map(|(_, (line, ..))| line).collect::<Vec<_>>(), [""; 0]);
    assert_eq!(second(&mut next), "job");
}

// Promise: reference/guarantees.md#blocking-commands
#[test]
#[ignore = "slow"]
fn no_job_is_taken_for_the_clients_of_a_killed_node() {
    for is_sharded in [false, true] {
        let scratch = Scratch::new(Medium::Memory);
        let mut cluster = match is_sharded {
            true => Cluster::start_sharded(scratch.path(), 4, 3, "3"),
            false => Cluster::start(scratch.path()),
        };
        let (leader, addresses) = (cluster.leader(), cluster.addresses());
        let doomed = (leader + 1) % 3;
        assert_jobs_stay(addresses[doomed], addresses[leader], || cluster.kill9(doomed));
    }
}

// Promise: reference/guarantees.md#blocking-commands
#[test]
#[ignore = "slow"]
fn jobs_wait_in_their_list_while_their_clients_node_is_paused() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let (leader, addresses) = (cluster.leader(), cluster.addresses());
    let [paused, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut waiting = [0; 2].map(|_| blocked(TIMEOUT, addresses[paused], &["BLPOP", "jobs", "0"]));
    pause(cluster.node(paused).pid());
    // A script's deliveries follow in a later entry.
    call_ok(addresses[other], &["EVAL", "redis.call('RPUSH', 'jobs', 'a', 'b', 'c')", "0"]);
    let first = call_ok(addresses[other], &["LPOP", "jobs"]);
    signal(cluster.node(paused).pid(), "CONT");
    assert_eq!(first.text(), "a");
    let mut received = waiting.each_mut().map(second);
    received.sort();
    assert_eq!(received, ["b", "c"]);
    assert_eq!(call_ok(addresses[leader], &["LLEN", "jobs"]).int(), Some(0));
}

/// The jobs that a worker received.
#[derive(Default)]
struct WorkerLog {
    jobs: BTreeMap<u64, u32>,
    /// Pops that ended with a broken connection or an error.
    unknown: u64,
}

fn work(addresses: &[SocketAddr], first: usize, stop: &AtomicBool) -> WorkerLog {
    let (mut done, mut at, mut conn) = (WorkerLog::default(), first, None);
    while !stop.load(Ordering::Relaxed) {
        let Some(open_conn) = &mut conn else {
            at += 1;
            conn = open(addresses[at % addresses.len()], TIMEOUT).ok();
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        match open_conn.call(&["BLPOP", "jobs", "0.5"]) {
            Ok(reply) if reply.is_null() => {}
            Ok(reply) if !reply.is_error() => {
                let job = reply.items()[1].text().parse().expect("a number");
                *done.jobs.entry(job).or_default() += 1;
            }
            _ => {
                done.unknown += 1;
                conn = None;
            }
        }
    }
    done
}

// Promise: reference/guarantees.md#blocking-commands
#[test]
#[ignore = "slow"]
fn workers_at_all_nodes_lose_no_job_when_the_leader_dies() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let addresses = cluster.addresses();
    call_ok(addresses[0], &["SET", "warm", "up"]);
    let (stop, stop_pushing) = (AtomicBool::new(false), AtomicBool::new(false));
    let pushed = AtomicU64::new(0);
    let (done, acknowledged) = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..6)
            .map(|at| {
                let (addresses, stop) = (&addresses, &stop);
                scope.spawn(move || work(addresses, at, stop))
            })
            .collect();
        let pushing = scope.spawn(|| {
            let (mut conn, mut acknowledged) = (None, Vec::new());
            for job in 0.. {
                if stop_pushing.load(Ordering::Relaxed) {
                    break;
                }
                let address = addresses[job as usize / 50 % 3];
                let mut at = match conn.take().filter(|_| job % 50 != 0) {
                    Some(conn) => conn,
                    None => match open(address, Duration::from_secs(15)) {
                        Ok(conn) => conn,
                        Err(_) => continue,
                    },
                };
                // A push with an unknown outcome may or may not be applied.
                if at.call(&["RPUSH", "jobs", &job.to_string()]).is_ok_and(|r| !r.is_error()) {
                    acknowledged.push(job);
                    pushed.fetch_add(1, Ordering::Relaxed);
                    conn = Some(at);
                }
            }
            acknowledged
        });
        for round in 1..=3 {
            assert!(eventually(TIMEOUT, || pushed.load(Ordering::Relaxed) > round * 300));
            let leader = cluster.leader();
            cluster.kill9(leader);
            let before = pushed.load(Ordering::Relaxed);
            assert!(eventually(TIMEOUT, || pushed.load(Ordering::Relaxed) > before + 100));
            cluster.up(leader);
        }
        stop_pushing.store(true, Ordering::Relaxed);
        let acknowledged: Vec<u64> = pushing.join().expect("it pushes");
        let is_empty = || call_ok(addresses[0], &["LLEN", "jobs"]).int() == Some(0);
        assert!(eventually(TIMEOUT, is_empty), "nobody works");
        stop.store(true, Ordering::Relaxed);
        let done: Vec<WorkerLog> =
            workers.into_iter().map(|w| w.join().expect("it works")).collect();
        (done, acknowledged)
    });
    let unknown: u64 = done.iter().map(|done| done.unknown).sum();
    let mut jobs = BTreeMap::<u64, u32>::new();
    for (job, times) in done.into_iter().flat_map(|done| done.jobs) {
        *jobs.entry(job).or_default() += times;
    }
    let twice: Vec<_> = jobs.iter().filter(|(_, times)| **times > 1).collect();
    let missing = acknowledged.iter().filter(|job| !jobs.contains_key(*job)).count() as u64;
    println!("{} jobs, {missing} of them with {unknown} connections that broke", jobs.len());
    assert!(twice.is_empty(), "given to two: {twice:?}");
    assert!(missing <= unknown, "{missing} lost, and only {unknown} workers could not know");
    cluster.assert_equal();
}
