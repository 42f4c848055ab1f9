//! Transactions of clients that contend for the same keys.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

/// Increments `key` by read-modify-write under WATCH. Returns the number of attempts.
fn increment(conn: &mut Conn, key: &str) -> u64 {
    for tries in 1.. {
        ask(conn, &["WATCH", key]);
        let value = ask(conn, &["GET", key]).text().parse().unwrap_or(0u64);
        conn.queue(&["MULTI"]);
        conn.queue(&["SET", key, &(value + 1).to_string()]);
        conn.queue(&["EXEC"]);
        conn.flush().expect("the node reads");
        let replies: Vec<Reply> = (0..3).map(|_| conn.receive().expect("a reply")).collect();
        if !replies[2].is_null() {
            assert_eq!(replies[2].items().len(), 1, "{replies:?}");
            return tries;
        }
    }
    unreachable!("one of those who try succeeds")
}

/// EXEC must detect writes to a watched key that are still in flight, or increments would be lost.
// Promise: reference/guarantees.md#transactions-and-watch
#[test]
#[ignore = "slow"]
fn no_increment_under_watch_is_lost() {
    const CLIENTS: u64 = 4;
    const EACH: u64 = 150;
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let address = node.address();
        let tries = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for _ in 0..CLIENTS {
                scope.spawn(|| {
                    let mut conn = Conn::open(address).expect("the node listens");
                    for _ in 0..EACH {
                        tries.fetch_add(increment(&mut conn, "counter"), Ordering::Relaxed);
                    }
                });
            }
        });
        let tries = tries.into_inner();
        assert_eq!(ask(&mut node.connect(), &["GET", "counter"]).text(), "600");
        assert!(tries > CLIENTS * EACH, "{medium:?}: nobody ever met another in {tries} tries");
        node.stop();
    }
}

/// Repeatedly transfers 1 from the left counter to the right. Returns the number of transfers.
fn transfer(address: SocketAddr, stop: &AtomicBool) -> u64 {
    let mut conn = Conn::open(address).expect("the node listens");
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        for request in [&["MULTI"][..], &["DECR", "left"], &["INCR", "right"], &["EXEC"]] {
            conn.queue(request);
        }
        conn.flush().expect("the node reads");
        for _ in 0..4 {
            conn.receive().expect("a reply");
        }
        done += 1;
    }
    done
}

/// Checks that the sum of the two counters never changes and that reads are monotonic.
fn observe(address: SocketAddr, stop: &AtomicBool, protocol: u8) {
    let mut conn = Conn::open_with(address, protocol).expect("the node listens");
    let mut last = 0;
    while !stop.load(Ordering::Relaxed) {
        for request in [&["MULTI"][..], &["GET", "left"], &["GET", "right"], &["EXEC"]] {
            conn.queue(request);
        }
        conn.flush().expect("the node reads");
        let replies: Vec<Reply> = (0..4).map(|_| conn.receive().expect("a reply")).collect();
        let seen: Vec<i64> =
            replies[3].items().iter().map(|item| item.text().parse().unwrap_or(0)).collect();
        assert_eq!(seen.iter().sum::<i64>(), 0, "half a transaction was seen");
        assert!(seen[1] >= last, "{} after {last}", seen[1]);
        last = seen[1];
    }
}

// Promise: reference/guarantees.md#transactions-and-watch
#[test]
#[ignore = "slow"]
fn transactions_are_atomic_and_durable() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let (address, stop) = (node.address(), &AtomicBool::new(false));
        let done = std::thread::scope(|scope| {
            let writers: Vec<_> = (0..2).map(|_| scope.spawn(|| transfer(address, stop))).collect();
            let readers =
                [2, 3].map(|protocol| scope.spawn(move || observe(address, stop, protocol)));
            std::thread::sleep(std::time::Duration::from_millis(700));
            stop.store(true, Ordering::Relaxed);
            readers.into_iter().for_each(|reader| reader.join().expect("sees no half"));
            writers.into_iter().map(|writer| writer.join().expect("writes")).sum::<u64>()
        });
        assert!(done > 0);
        let node = node.kill9().start();
        let right = ask(&mut node.connect(), &["GET", "right"]);
        assert_eq!(right.text(), done.to_string());
        node.stop();
    }
}

#[test]
fn large_values_work_in_transactions() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let value = vec![b'v'; 3 << 20];
    let mut other = node.connect();
    for broken in [false, true] {
        ask(&mut conn, &["WATCH", "watched"]);
        ask(&mut conn, &["MULTI"]);
        for key in ["a", "b", "c"] {
            let queued = conn.call(&[b"SET", key.as_bytes(), &value]).expect("a reply");
            assert_eq!(queued.text(), "QUEUED");
        }
        ask(&mut conn, &["STRLEN", "b"]);
        if broken {
            ask(&mut other, &["SET", "watched", "x"]);
        }
        let reply = ask(&mut conn, &["EXEC"]);
        match broken {
            false => assert_eq!(reply.items()[3].int(), Some(value.len() as i64)),
            true => assert!(reply.is_null()),
        }
        for key in ["a", "b", "c"] {
            let len = if broken { 0 } else { value.len() as i64 };
            assert_eq!(ask(&mut conn, &["STRLEN", key]).int(), Some(len));
        }
        ask(&mut conn, &["FLUSHALL"]);
    }
    node.stop();
}

#[test]
fn a_disconnect_releases_watches() {
    let (_scratch, node) = standalone_node();
    let watched = |conn: &mut Conn| {
        let info = ask(conn, &["INFO", "clients"]).text();
        let line = info.lines().find_map(|line| line.strip_prefix("total_watched_keys:"));
        line.and_then(|count| count.parse::<u64>().ok()).expect("a field of INFO")
    };
    let mut conn = node.connect();
    let mut other = node.connect();
    ask(&mut other, &["WATCH", "a", "b", "a"]);
    assert_eq!(watched(&mut conn), 2);
    ask(&mut other, &["RESET"]);
    assert_eq!(watched(&mut conn), 0);
    ask(&mut other, &["WATCH", "a"]);
    drop(other);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while watched(&mut conn) > 0 {
        assert!(std::time::Instant::now() < deadline, "the watch outlives its client");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    node.stop();
}

#[test]
#[ignore = "slow"]
fn large_replies_after_a_write_are_ordered_and_not_all_buffered() {
    const READS: usize = 100;
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let long = "x".repeat(1 << 20);
    ask(&mut conn, &["SET", "long", &long]);
    ask(&mut conn, &["SET", "n", "0"]);
    let before = resident_mib(node.pid());
    conn.queue(&["INCR", "n"]);
    for _ in 0..READS {
        for request in [&["GET", "long"][..], &["INCR", "n"], &["GET", "n"], &["PING"]] {
            conn.queue(request);
        }
    }
    conn.flush().expect("the node reads");
    assert_eq!(conn.receive().expect("a reply").int(), Some(1));
    let gathered = resident_mib(node.pid()).saturating_sub(before);
    assert!(gathered < READS as u64 / 2, "{gathered} MiB for {READS} replies of 1 MiB");
    for n in 2..READS + 2 {
        assert_eq!(conn.receive().expect("a reply").text(), long);
        assert_eq!(conn.receive().expect("a reply").int(), Some(n as i64));
        assert_eq!(conn.receive().expect("a reply").text(), n.to_string());
        assert_eq!(conn.receive().expect("a reply").text(), "PONG");
    }
    node.stop();
}

/// Returns a process's anonymous resident memory in MiB.
fn resident_mib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok()).expect("a number of kB") >> 10
}
