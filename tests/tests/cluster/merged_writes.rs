//! Many clients' small writes, merged and carried by unequal numbers of workers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_retrying, layout, open};
use cairn_tests::process::SetOnDrop;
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

/// Applies `fault` to node `at` while it leads a shard, until node 0 has had to repeat a batch. The
/// node can lose its leadership just before the fault, so this may take several attempts.
fn interrupt_leader(
    cluster: &mut Cluster,
    at: usize,
    fault: impl Fn(&mut Cluster),
    recover: impl Fn(&mut Cluster),
) {
    let id = cluster.node(at).info("raft_node");
    let has_repeated = (0..5).any(|_| {
        let leads = || {
            let layout = layout(cluster.node(0).address());
            let mut shards = layout["shards"].as_array().expect("shards").iter();
            shards.any(|shard| shard["leader"] == *id && shard["slots"][0].is_array())
        };
        assert!(eventually(TIMEOUT, leads), "node {at} gets no shard to lead");
        let before = cluster.node(0).number("repeated_batches");
        fault(cluster);
        let has_repeated =
            eventually(TIMEOUT / 8, || cluster.node(0).number("repeated_batches") > before);
        recover(cluster);
        has_repeated
    });
    assert!(has_repeated, "no batch to node {at} was repeated");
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
        let _stop = SetOnDrop(&stops);
        (0..18).for_each(|client| drop(scope.spawn(move || write(client))));
        await_progress();
        call_retrying(address, &["TRYAGAIN"], &["CAIRN.CLUSTER", "SHARDS", "6"]);
        await_sharded(address, 6, TIMEOUT);
        await_progress();
        let merges = || cluster.node(0).number("merged_batches") > 1000;
        assert!(eventually(TIMEOUT, merges), "too few batches are merged");
        let pid = cluster.node(2).pid();
        interrupt_leader(
            &mut cluster,
            2,
            |_| process::pause(pid),
            |_| process::signal(pid, "CONT"),
        );
        await_progress();
        cluster.set_for(1, "raft-workers", "2");
        let restart = |cluster: &mut Cluster| {
            await_progress();
            cluster.up(1);
        };
        interrupt_leader(&mut cluster, 1, |cluster| cluster.kill9(1), restart);
        await_progress();
    });
}
