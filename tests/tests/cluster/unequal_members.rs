//! Members that are slower than the others, or prefer not to lead.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok, call_retrying};
use cairn_tests::process::{eventually, signal};
use cairn_tests::scratch::{Medium, Scratch};

use crate::layout_changes::data_shards;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow"]
fn members_that_prefer_to_follow_lead_only_while_nobody_else_can() {
    for shards in [1, 4] {
        let scratch = Scratch::new(Medium::Memory);
        let mut cluster = Cluster::plan(scratch.path());
        cluster.set("shards", &shards.to_string());
        [0, 1].into_iter().for_each(|at| cluster.set_for(at, "prefer-follower", "yes"));
        let mut cluster = cluster.started();
        if shards > 1 {
            await_sharded(cluster.node(2).address(), shards, TIMEOUT);
        }
        let await_third = |cluster: &Cluster| {
            let leads_all = || {
                let node = cluster.node(2);
                let is_led = |shard: &serde_json::Value| shard["leader"] == *node.info("raft_node");
                cluster.leader() == 2
                    && (shards == 1 || data_shards(node.address()).iter().all(is_led))
            };
            assert!(eventually(TIMEOUT, leads_all), "{}", cluster.node(2).log());
        };
        await_third(&cluster);
        cluster.kill9(2);
        call_retrying(
            cluster.node(0).address(),
            &["CLUSTERDOWN", "TRYAGAIN"],
            &["SET", "key", "1"],
        );
        cluster.up(2);
        await_third(&cluster);
        assert_eq!(call_ok(cluster.node(2).address(), &["GET", "key"]).text(), "1");
    }
}

// Promise: reference/failure-modes.md#catching-up
#[test]
#[ignore = "slow"]
fn a_follower_that_applies_slowly_paces_the_leader_until_it_has_caught_up() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let (leader, slow) = (cluster.node(cluster.leader()), cluster.node((cluster.leader() + 1) % 3));
    let mut conn = leader.connect();
    let members = (0..30_000).map(|member| member.to_string());
    let add: Vec<_> = ["SADD", "set"].map(String::from).into_iter().chain(members).collect();
    conn.call(&add).expect("a reply");
    let (is_done, pid) = (AtomicBool::new(false), slow.pid());
    let is_paced = std::thread::scope(|scope| {
        // The follower runs a fifth of the time, and never misses enough heartbeats to campaign.
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                for (name, ms) in [("STOP", 80), ("CONT", 20)] {
                    signal(pid, name);
                    std::thread::sleep(Duration::from_millis(ms));
                }
            }
        });
        let is_paced = eventually(TIMEOUT, || {
            // The flag must be set whatever happens here.
            let _ = conn.call_all(&vec![vec!["SUNIONSTORE", "copy", "set"]; 4]);
            leader.log().contains("they are paced until it has caught up")
        });
        is_done.store(true, Ordering::Relaxed);
        is_paced
    });
    assert!(is_paced, "{}", leader.log());
    assert_eq!(call_ok(leader.address(), &["SCARD", "copy"]).int(), Some(30_000));
    cluster.assert_equal();
}
