//! Many clients' small writes, merged and carried by unequal numbers of workers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_retrying, open};
use cairn_tests::process::{self, eventually};
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Increments the client's own counters by amounts that no other reply can be mistaken for.
fn write_round(conn: &mut Conn, client: i64, round: i64) {
    let amounts = (0..=client % 6).map(|key| 1000 + 10 * client + key);
    for amount in amounts.clone() {
        conn.queue(&["INCRBY", &format!("counter:{amount}"), &amount.to_string()]);
        conn.queue(&["LPUSH", &format!("counter:{amount}"), "x"]);
    }
    conn.flush().expect("sent");
    for amount in amounts {
        let [sum, error] = [(); 2].map(|()| conn.receive().expect("a reply"));
        assert_eq!(sum.int(), Some(round * amount), "{sum:?}");
        assert!(error.text().starts_with("WRONGTYPE"), "{error:?}");
    }
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow"]
fn each_write_runs_once_through_resharding_and_failovers() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    for (at, workers) in ["4", "3", "1"].into_iter().enumerate() {
        cluster.set_for(at, "raft-workers", workers);
    }
    let mut cluster = cluster.started();
    let (address, stops, rounds) =
        (cluster.node(0).address(), AtomicBool::new(false), AtomicU64::new(0));
    assert!(eventually(TIMEOUT, || cluster.node(0).info("engine_switched") == "1"));
    let write = |client| {
        let mut conn = open(address, TIMEOUT).expect("connects");
        for round in (1..).take_while(|_| !stops.load(Ordering::Relaxed)) {
            write_round(&mut conn, client, round);
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    };
    let await_progress = || {
        let before = rounds.load(Ordering::Relaxed);
        assert!(eventually(TIMEOUT, || rounds.load(Ordering::Relaxed) > before + 500));
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stops);
        (0..18).for_each(|client| drop(scope.spawn(move || write(client))));
        await_progress();
        call_retrying(address, &["TRYAGAIN"], &["CAIRN.CLUSTER", "SHARDS", "6"]);
        await_sharded(address, 6, TIMEOUT);
        await_progress();
        process::pause(cluster.node(2).pid());
        std::thread::sleep(Duration::from_secs(2));
        process::signal(cluster.node(2).pid(), "CONT");
        await_progress();
        cluster.kill9(1);
        await_progress();
        cluster.set_for(1, "raft-workers", "2");
        cluster.up(1);
        await_progress();
    });
    let node = cluster.node(0);
    assert!(node.number("merged_batches") > 1000 && node.number("repeated_batches") > 0);
}
