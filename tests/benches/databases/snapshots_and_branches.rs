//! The cost of snapshots and branches of one database, under client load.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use cairn_tests::bench::{key, rounds, seconds, send_pipelined, value};
use cairn_tests::node::Node;
use cairn_tests::process::eventually;
use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;

use crate::{Figures, format_latencies, timed, words};

const DB: u64 = 100;
const TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(50);

/// Sets the keys with these numbers.
fn fill(node: &Node, db: u64, numbers: impl Iterator<Item = u64>, generation: u64) {
    let sets = numbers.map(|n| vec![b"SET".to_vec(), key(n), value(n, generation)]);
    let requests = std::iter::once(words(&format!("SELECT {db}"))).chain(sets);
    send_pipelined(node.address(), requests).expect("the node takes the keys");
}

fn selected(address: SocketAddr, db: u64) -> Conn {
    let mut conn = Conn::open(address).expect("the node listens");
    timed(&mut conn, &format!("SELECT {db}"));
    conn
}

/// Runs `work` while one client overwrites `count` keys of the database and another reads a
/// different database. Returns the reader's latencies.
fn under_load(node: &Node, count: u64, work: impl FnOnce()) -> Vec<f64> {
    let (address, over) = (node.address(), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut conn, mut rng) = (selected(address, DB), Rng::new(1));
            while !over.load(Ordering::Relaxed) {
                let set = |n| {
                    let value = value(n, 7);
                    // Mixed value sizes fragment slabs, which triggers compaction.
                    vec![b"SET".to_vec(), key(n), value.repeat(1 + usize::from(value[0] % 3))]
                };
                let sets: Vec<_> = (0..16).map(|_| set(rng.below(count))).collect();
                assert!(conn.call_all(&sets).expect("answered").iter().all(|it| !it.is_error()));
            }
        });
        let reader = scope.spawn(|| {
            let (mut conn, mut times) = (selected(address, DB + 1), Vec::new());
            timed(&mut conn, "SET other value");
            while !over.load(Ordering::Relaxed) {
                times.push(timed(&mut conn, "GET other").1);
                sleep(Duration::from_micros(200));
            }
            times
        });
        work();
        over.store(true, Ordering::Relaxed);
        reader.join().expect("the reader is answered")
    })
}

/// Waits for background freeing to finish and returns the memory in use.
fn settled(node: &Node) -> u64 {
    let mut last = 0;
    let rests = eventually(TIMEOUT, || {
        sleep(Duration::from_millis(500));
        let now = node.number("used_memory");
        node.number("lazyfree_pending_objects") == 0 && std::mem::replace(&mut last, now) == now
    });
    assert!(rests, "the memory never comes to rest");
    last
}

pub fn large(node: Node, count: u64, figures: &mut Figures) {
    fill(&node, DB, 0..count, 0);
    let (mut conn, whole) = (selected(node.address(), DB), settled(&node));
    figures.add("the database, MiB", (whole >> 20).to_string());
    let branch = timed(&mut conn, "CAIRN.DB BRANCH").0.text();
    fill(&node, branch.parse().expect("a number"), (0..count).step_by(100), 1);
    let more = (settled(&node) - whole) as f64 / whole as f64;
    figures.add("a branch with 1 % of the keys changed", format!("{:.1} % more", 100.0 * more));
    let (mut cursor, mut changed, start) = ("0".to_owned(), 0, Instant::now());
    while cursor != "0" || changed == 0 {
        let page = timed(&mut conn, &format!("CAIRN.DB DIFF {cursor} DB {branch} COUNT 1000")).0;
        (cursor, changed) = (page.items()[0].text(), changed + page.items()[2].items().len());
    }
    assert_eq!(changed as u64, count.div_ceil(100));
    figures.add("all its differences, ms", start.elapsed().as_millis().to_string());
    timed(&mut conn, &format!("CAIRN.IN {branch} CAIRN.DB FORGET"));

    let rounds = rounds(20) as u32;
    let alone = under_load(&node, count, || sleep(5 * rounds * PAUSE));
    figures.add("another database's GET, beside writes", format_latencies(alone));
    let mut times = [const { Vec::new() }; 5];
    let beside = under_load(&node, count, || {
        let mut step = |n: usize, line: &str| {
            sleep(PAUSE);
            let (reply, took) = timed(&mut conn, line);
            times[n].push(took);
            reply.text()
        };
        for _ in 0..rounds {
            step(0, "CAIRN.DB SNAPSHOT s");
            let branch = step(1, "CAIRN.DB BRANCH");
            step(2, "CAIRN.DB ROLLBACK s");
            step(3, &format!("CAIRN.IN {branch} CAIRN.DB FORGET"));
            step(4, "CAIRN.DB DROP s");
        }
    });
    let names = ["SNAPSHOT", "BRANCH", "ROLLBACK", "FORGET of a branch", "DROP"];
    names
        .into_iter()
        .zip(times)
        .for_each(|(name, times)| figures.add(name, format_latencies(times)));
    figures.add("the GET meanwhile", format_latencies(beside));
    let beside = under_load(&node, 1000, || {
        let (took, start) = (timed(&mut conn, "CAIRN.DB FORGET").1, Instant::now());
        figures.add("FORGET of the database", format!("{took:.0} us"));
        assert!(eventually(TIMEOUT, || {
            sleep(PAUSE);
            node.number("used_memory") < whole / 20
        }));
        figures.add("its memory is free after, s", format!("{:.1}", start.elapsed().as_secs_f64()));
    });
    figures.add("the GET meanwhile", format_latencies(beside));
}

/// Measures merging a branch into an origin in which a thousand other keys have changed.
pub fn merge(node: Node, count: u64, figures: &mut Figures) {
    fill(&node, DB, 0..count, 0);
    settled(&node);
    let (mut conn, mut generation) = (selected(node.address(), DB), 0);
    for (changed, rounds) in [(10, rounds(100)), (count / 100, 3)] {
        let times = (0..rounds).map(|_| {
            generation += 1;
            // Avoid conflicts: the branch writes even-numbered keys, and its origin odd-numbered
            // ones.
            let numbers =
                |len, odd| (0..len).map(move |n| (generation * 1000 + n) % (count / 2) * 2 + odd);
            let branch = timed(&mut conn, "CAIRN.DB BRANCH").0.text();
            fill(&node, branch.parse().expect("a number"), numbers(changed, 0), generation);
            fill(&node, DB, numbers(1000, 1), generation);
            let (reply, took) = timed(&mut conn, &format!("CAIRN.DB MERGE {branch}"));
            assert_eq!(reply.field("changed").and_then(|it| it.int()), Some(changed as i64));
            timed(&mut conn, &format!("CAIRN.IN {branch} CAIRN.DB FORGET"));
            took
        });
        figures.add(&format!("MERGE of {changed} changed keys"), format_latencies(times.collect()));
    }
}

pub fn churn(node: Node, count: u64, figures: &mut Figures) {
    fill(&node, DB, 0..count, 0);
    let (mut conn, length) = (selected(node.address(), DB), seconds(60.0));
    timed(&mut conn, "CAIRN.DB SET KEEP 10");
    let (mut times, mut used) = (Vec::new(), Vec::new());
    let beside = under_load(&node, count, || {
        let start = Instant::now();
        for n in (1..).take_while(|_| start.elapsed() < length) {
            times.push(timed(&mut conn, &format!("CAIRN.DB SNAPSHOT s{n}")).1);
            if start.elapsed() >= length / 6 * (used.len() as u32 + 1) - PAUSE {
                let [own, all] = [node.anonymous_bytes(), node.number("used_memory")];
                used.push(format!("{}+{}", all >> 20, own >> 20));
            }
            sleep((Duration::from_millis(10) * n).saturating_sub(start.elapsed()));
        }
    });
    figures.add(&format!("snapshots in {length:?}, ten kept"), times.len().to_string());
    figures.add("each", format_latencies(times));
    figures.add("another database's GET", format_latencies(beside));
    figures.add("MiB of the pool + of the process, by sixths", used.join(", "));
    let (used, taken) = (settled(&node) >> 20, node.number("pool_used_bytes") >> 20);
    figures.add("MiB at rest", format!("{used} in slabs of {taken}"));
    assert!(eventually(TIMEOUT, || node.number("evacuation_running") == 0));
    figures.add("passes of evacuation that ended", node.info("evacuation_passes"));
}
