//! One budget bounds a node's requests, copies, query rows and replies. The keys `a`, `b`, `c` and
//! `d` are each on a different one of four shards.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);
const BUDGET: (&str, &str) = ("CAIRN_BUFFER_MEMORY", "24mb");
/// The budget, and as much for the threads and the memory that malloc retains.
const GROWTH_MIB_MAX: u64 = 48;

fn start(shards: usize) -> (Scratch, Node) {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("memory", "64mb").env(BUDGET.0, BUDGET.1);
    let node = options.set("shards", &shards.to_string()).start();
    if shards > 1 {
        await_sharded(node.address(), shards, TIMEOUT);
    }
    (scratch, node)
}

fn connect(node: &Node) -> Conn {
    Conn::open_within(node.address(), TIMEOUT).expect("the node listens")
}

/// Runs `work`, and asserts that the heap of no node grows by much more than its budget.
#[track_caller]
fn within_budget<T: Send>(nodes: &[&Node], work: impl FnOnce() -> T + Send) -> T {
    let before: Vec<u64> = nodes.iter().map(|node| node.anonymous_bytes()).collect();
    let mut grown_mib = 0;
    let done = std::thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            for (node, before) in nodes.iter().zip(&before) {
                grown_mib = grown_mib.max(node.anonymous_bytes().saturating_sub(*before) >> 20);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        work.join()
    });
    eprintln!("the heap grew by {grown_mib} MiB");
    assert!(grown_mib <= GROWTH_MIB_MAX, "the heap grew by {grown_mib} MiB");
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `client` on `count` connections at once.
fn on_many(node: &Node, count: usize, client: impl Fn(usize, &mut Conn) + Sync) {
    std::thread::scope(|scope| {
        for (number, mut conn) in (0..count).map(|number| (number, connect(node))) {
            let client = &client;
            scope.spawn(move || client(number, &mut conn));
        }
    });
}

fn queue_transaction(conn: &mut Conn, commands: &[Vec<&str>]) {
    conn.queue(&["MULTI"]);
    commands.iter().for_each(|command| conn.queue(command));
    conn.queue(&["EXEC"]);
    conn.flush().expect("it is sent");
}

fn exec(conn: &mut Conn, commands: &[Vec<&str>]) -> Reply {
    queue_transaction(conn, commands);
    (0..commands.len() + 2).map(|_| conn.receive().expect("a reply")).last().expect("EXEC's")
}

#[track_caller]
fn assert_refused(reply: &Reply) {
    assert!(reply.is_error(), "it was executed");
    assert!(reply.text().starts_with("OOM") && reply.text().contains("buffer-memory"), "{reply:?}");
}

#[track_caller]
fn assert_all_released(node: &Node) {
    let used = || node.number("buffer_memory_used");
    assert!(eventually(TIMEOUT, || used() == 0), "{} bytes are still reserved", used());
}

/// Stores a set of 2 MB at `a`, and one of its members at `b`.
fn add_sets(conn: &mut Conn) {
    let members: Vec<String> = (0..500).map(|number| format!("{number:4000}")).collect();
    for members in members.chunks(100) {
        ask(conn, &[&["SADD".to_owned(), "a".to_owned()], members].concat());
    }
    ask(conn, &["SADD", "b", &members[0]]);
}

/// Stores 1 MiB at each of `keys`.
fn add_strings(conn: &mut Conn, keys: &[&str]) {
    keys.iter().for_each(|key| drop(ask(conn, &["SET", key, &key[..1].repeat(MIB)])));
}

// Promise: reference/limits.md#buffer-budget
#[test]
#[ignore = "slow"]
fn a_transaction_copies_each_input_once() {
    let (_scratch, node) = start(4);
    let conn = &mut connect(&node);
    add_sets(conn);
    let counts = vec![vec!["SINTERCARD", "2", "a", "b"]; 300];
    for first in [vec!["SCARD", "b"], vec!["SETNX", "c", "1"], vec!["SADD", "b", "other"]] {
        let reply = within_budget(&[&node], || exec(conn, &[&[first][..], &counts].concat()));
        assert_eq!(Vec::from_iter(reply.items().iter().map(Reply::int)), [Some(1); 301]);
    }
    let stores = vec![vec!["SINTERSTORE", "d", "a", "b"]; 5];
    assert_eq!(within_budget(&[&node], || exec(conn, &stores)).items()[4].int(), Some(1));
    assert_refused(&within_budget(&[&node], || {
        exec(conn, &vec![vec!["COPY", "a", "d", "REPLACE"]; 100])
    }));
    assert_eq!(ask(conn, &["SCARD", "d"]).int(), Some(1));
    assert_all_released(&node);
}

#[test]
#[ignore = "slow"]
fn many_transactions_wait_for_their_copies_and_those_of_gone_clients_are_dropped() {
    let (_scratch, node) = start(4);
    add_sets(&mut connect(&node));
    let counts = vec![vec!["SINTERCARD", "2", "a", "b"]; 10];
    within_budget(&[&node], || {
        on_many(&node, 51, |_, conn| assert_eq!(exec(conn, &counts).items()[9].int(), Some(1)));
    });
    // An open transaction that is still being sent holds most of the budget.
    let (mut holder, is_done) = (connect(&node), AtomicBool::new(false));
    ask(&mut holder, &["MULTI"]);
    (0..14).for_each(|_| drop(ask(&mut holder, &["SET", "c", &"v".repeat(MIB / 2)])));
    let reads = node.number("cross_shard_reads");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually(TIMEOUT, || {
                ask(&mut holder, &["PING"]);
                is_done.load(Ordering::Relaxed)
            })
        });
        let mut clients: Vec<Conn> = (0..10).map(|_| connect(&node)).collect();
        clients.iter_mut().for_each(|conn| queue_transaction(conn, &counts));
        let have_waited = eventually(TIMEOUT, || node.number("buffer_memory_waiters") == 10);
        drop(clients);
        let have_left = eventually(TIMEOUT, || node.number("buffer_memory_waiters") == 0);
        is_done.store(true, Ordering::Relaxed);
        assert!(have_waited && have_left);
    });
    drop(holder);
    assert_all_released(&node);
    assert_eq!(node.number("cross_shard_reads"), reads);
}

/// Ten clients pipeline large reads and read nothing. Another one gets all its replies meanwhile.
fn unread_pipelines_are_bounded(nodes: &[&Node], keys: [&str; 4]) {
    add_strings(&mut connect(nodes[0]), &keys);
    let (mget, get) = ([&["MGET"][..], &keys].concat(), |at: usize| vec!["GET", keys[at % 4]]);
    within_budget(nodes, || {
        let mut stalled: Vec<Conn> = (0..10).map(|at| connect(nodes[at % nodes.len()])).collect();
        for (number, conn) in stalled.iter_mut().enumerate() {
            if number % 2 == 0 {
                conn.queue(&["SET", keys[0].replace('a', "e").as_str(), "v"]);
            }
            (0..100)
                .for_each(|at| conn.queue(&if number % 3 == 0 { get(at) } else { mget.clone() }));
            conn.flush().expect("it is sent");
        }
        std::thread::sleep(Duration::from_millis(1500));
        for node in nodes {
            for reply in connect(node).call_all(&vec![mget.clone(); 5]).expect("replies") {
                let lens = reply.items().iter().map(|value| value.bytes().map(<[u8]>::len));
                assert_eq!(Vec::from_iter(lens), [Some(MIB); 4], "{:.200}", reply.text());
            }
        }
    });
}

// Promise: reference/limits.md#buffer-budget
#[test]
#[ignore = "slow"]
fn unread_replies_are_bounded_and_starve_nobody() {
    for shards in [1, 4] {
        let (_scratch, node) = start(shards);
        unread_pipelines_are_bounded(&[&node], ["a", "b", "c", "d"]);
        assert_all_released(&node);
    }
}

#[test]
#[ignore = "slow"]
fn unread_replies_are_bounded_on_leaders_and_followers() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let options = (0..3).map(|at| plan.options(at).set("memory", "64mb").env(BUDGET.0, BUDGET.1));
    let cluster = Cluster::of(options.collect()).started();
    unread_pipelines_are_bounded(&[0, 1, 2].map(|at| cluster.node(at)), ["a", "b", "c", "d"]);
}

#[test]
#[ignore = "slow"]
fn large_requests_take_turns_and_a_stalled_one_is_closed() {
    let (_scratch, node) = start(1);
    let value = "v".repeat(3 * MIB);
    let mut stalled = connect(&node);
    stalled.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$19000000\r\nv").expect("it is sent");
    // It is closed only if it holds the budget that the others wait for.
    assert!(eventually(TIMEOUT, || node.number("buffer_memory_used") > 18_000_000));
    within_budget(&[&node], || {
        on_many(&node, 36, |number, conn| match number % 3 {
            0 => drop(ask(conn, &["SET", "a", &value])),
            1 => drop(ask(conn, &["MSET", "b", &value[..MIB], "c", &value[..MIB]])),
            _ => assert_eq!(
                exec(conn, &vec![vec!["SET", "d", &value[..MIB / 8]]; 16]).items().len(),
                16
            ),
        });
    });
    assert_eq!(node.number("evicted_clients"), 1);
    assert!(eventually(TIMEOUT, || stalled.is_closed()));
    assert_all_released(&node);
}

#[test]
#[ignore = "slow"]
fn what_cannot_fit_is_refused_before_it_is_allocated() {
    let (_scratch, node) = start(4);
    let (conn, value) = (&mut connect(&node), "v".repeat(MIB));
    add_strings(conn, &["a", "b"]);
    let sets: Vec<_> = (0..100).map(|at| vec!["SET", ["c", "d"][at % 2], &value]).collect();
    within_budget(&[&node], || {
        assert!(exec(conn, &sets).text().starts_with("EXECABORT"));
        let huge = "v".repeat(100 * MIB);
        assert_refused(&connect(&node).call(&["SET", "d", &huge]).expect("an error"));
        for other in ["a", "b"] {
            let mget = [vec!["MGET", other], vec!["a"; 100]].concat();
            assert_refused(&conn.call(&mget).expect("an error"));
            for first in [vec!["GET", other], vec!["APPEND", other, "x"]] {
                assert_refused(&exec(conn, &[vec![first], vec![vec!["GET", "a"]; 100]].concat()));
            }
        }
    });
    assert_eq!(ask(conn, &["EXISTS", "d"]).int(), Some(0));
    assert_eq!(["a", "b"].map(|key| ask(conn, &["STRLEN", key]).int()), [Some(MIB as i64); 2]);
    let small =
        exec(conn, &[vec![vec!["APPEND", "a", "x"]], vec![vec!["STRLEN", "a"]; 100]].concat());
    assert_eq!(small.items()[100].int(), Some(MIB as i64 + 1));
    assert_all_released(&node);
}

#[test]
#[ignore = "slow"]
fn query_rows_and_formatted_json_are_within_the_budget() {
    for shards in [1, 4] {
        let (_scratch, node) = start(shards);
        let conn = &mut connect(&node);
        ask(conn, &["JSON.SET", "doc", "$", &format!("[{}0]", "0,".repeat(2000))]);
        ask(conn, &["FT.CREATE", "i", "ON", "HASH", "SCHEMA", "n", "NUMERIC"]);
        let text = "t".repeat(10_000);
        (0..200).for_each(|at| conn.queue(&["HSET", &format!("h{at}"), "n", "1", "t", &text]));
        conn.settle(200);
        let aggregate = |copies: usize| {
            let format = format!("format('{}'{})", "%s".repeat(copies), ",@t".repeat(copies));
            ["FT.AGGREGATE", "i", "*", "LOAD", "1", "t", "APPLY", &format, "AS", "u"]
                .map(String::from)
        };
        within_budget(&[&node], || {
            assert_refused(
                &conn.call(&["JSON.GET", "doc", "INDENT", &text.repeat(6)]).expect("an error"),
            );
            assert_refused(&conn.call(&aggregate(50)).expect("an error"));
            on_many(&node, 12, |_, conn| {
                assert!(
                    ask(conn, &["JSON.GET", "doc", "INDENT", &text[..2000]]).text().len()
                        > 4_000_000
                );
                assert_eq!(ask(conn, &aggregate(1)).items().len(), 201);
            });
        });
        assert_all_released(&node);
    }
}

#[test]
#[ignore = "slow"]
fn what_reads_and_scripts_collect_is_within_the_budget() {
    let (_scratch, node) = start(1);
    let conn = &mut connect(&node);
    add_sets(conn);
    within_budget(&[&node], || {
        assert_refused(
            &conn.call(&[vec!["ZUNION", "50"], vec!["a"; 50]].concat()).expect("an error"),
        );
        assert_refused(&conn.call(&["SRANDMEMBER", "a", "-30000"]).expect("an error"));
        let script =
            "local t = {} for i = 1, 100 do t[i] = string.rep('x', 2^20) .. i end return #t";
        let error = conn.call(&["EVAL", script, "0"]).expect("an error");
        assert!(error.text().contains("memory"), "{error:?}");
    });
    assert_all_released(&node);
}

#[test]
#[ignore = "slow"]
fn a_part_above_500_mib_is_refused_without_being_copied() {
    let (_scratch, node) = start(4);
    let (conn, value) = (&mut connect(&node), "v".repeat(4 * MIB));
    ask(conn, &["CONFIG", "SET", "buffer-memory", "4gb"]);
    ask(conn, &["MULTI"]);
    ask(conn, &["SET", "a", "v"]);
    (0..126).for_each(|_| drop(ask(conn, &["SET", "b", &value])));
    let error = within_budget(&[&node], || conn.call(&["EXEC"]).expect("an error"));
    assert!(error.text().contains("524288000 bytes to each shard"), "{error:?}");
}

#[test]
#[ignore = "slow"]
fn subscribers_that_do_not_read_are_closed_at_the_budget() {
    let (_scratch, node) = start(1);
    let mut subscribers: Vec<Conn> = (0..8).map(|_| connect(&node)).collect();
    subscribers.iter_mut().for_each(|conn| drop(ask(conn, &["SUBSCRIBE", "news"])));
    let (conn, message) = (&mut connect(&node), "m".repeat(900));
    within_budget(&[&node], || {
        for _ in 0..200 {
            (0..100).for_each(|_| conn.queue(&["PUBLISH", "news", &message]));
            conn.settle(100);
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    assert!(node.number("evicted_clients") > 0);
}

#[test]
#[ignore = "slow"]
fn a_long_pipeline_and_a_large_value_need_little_of_the_budget() {
    let (_scratch, node) = start(1);
    let (conn, key, value) = (&mut connect(&node), "k".repeat(500), "v".repeat(2000));
    ask(conn, &["SET", &key, &value]);
    (0..20_000).for_each(|_| conn.queue(&["GET", &key]));
    within_budget(&[&node], || conn.settle(20_000));
    (0..40).for_each(|_| drop(ask(conn, &["APPEND", "large", &"v".repeat(MIB)])));
    let large = within_budget(&[&node], || ask(conn, &["GET", "large"]));
    assert_eq!(large.bytes().map(<[u8]>::len), Some(40 * MIB));
}

/// Queues reads whose replies exceed the socket buffers, then `mib` of writes. Returns the number of
/// requests.
fn queue_long_pipeline(conn: &mut Conn, mib: usize) -> u64 {
    let value = "v".repeat(MIB / 16);
    ask(conn, &["SET", "a", &value]);
    (0..800).for_each(|_| conn.queue(&["GET", "a"]));
    (0..16 * mib).for_each(|_| conn.queue(&["SET", "b", &value]));
    800 + 16 * mib as u64
}

// Promise: reference/limits.md#long-pipelines
#[test]
#[ignore = "slow"]
fn a_pipeline_that_is_sent_before_reading_uses_the_free_budget_or_is_closed() {
    let (_scratch, node) = start(1);
    let conn = &mut connect(&node);
    let count = queue_long_pipeline(conn, 19);
    conn.flush().expect("it is sent");
    assert!(eventually(TIMEOUT, || node.number("buffer_memory_used") > 18 * MIB as u64));
    conn.settle(count);

    queue_long_pipeline(conn, 80);
    let error = within_budget(&[&node], || conn.flush()).expect_err("it cannot fit");
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
    assert!(node.eventually_logs("its pipeline exceeds buffer-memory"));
    assert_eq!(node.number("client_query_buffer_limit_disconnections"), 1);
    assert_all_released(&node);
}

// Promise: reference/limits.md#long-pipelines
#[test]
#[ignore = "slow"]
fn a_pipeline_above_the_budget_only_slows_a_client_that_reads() {
    let (_scratch, node) = start(1);
    let mut writer = connect(&node);
    let mut reader = Conn::over(writer.stream().try_clone().expect("a descriptor"));
    let count = queue_long_pipeline(&mut writer, 64);
    std::thread::scope(|scope| {
        scope.spawn(|| writer.flush().expect("it is sent"));
        // Too slowly for the node's socket to become writable within the timeout.
        for _ in 0..25 {
            reader.settle(1);
            std::thread::sleep(Duration::from_millis(200));
        }
        reader.settle(count - 25);
    });
    assert_all_released(&node);
}
