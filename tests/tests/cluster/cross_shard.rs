//! Prepared transactions whose coordinating node or deciding shard fails.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok, call_retrying, layout};
use cairn_tests::fault_injection::sharding_checks::key_of_each;
use cairn_tests::process::{self, eventually};
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

use crate::layout_changes::{ask, assert_has, data_shards, host_of, one_shard_per_node};

const TIMEOUT: Duration = Duration::from_secs(60);
const UNAVAILABLE: [&str; 2] = ["TRYAGAIN", "CLUSTERDOWN"];
const ADVICE: &str = "Shard 3 blocks shard 1";

/// An MSET from `old` to `new` that shard 1 has prepared. The node of shard 2 coordinates it, and
/// that of shard 3, which decides, is paused.
struct InDoubt {
    cluster: Cluster,
    participant: usize,
    coordinator: usize,
    decider: usize,
    /// One key of each shard.
    keys: Vec<String>,
    _client: Conn,
}

impl InDoubt {
    fn new(scratch: &Scratch) -> InDoubt {
        let cluster = one_shard_per_node(scratch);
        let address = cluster.node(0).address();
        let (shards, keys) = (data_shards(address), key_of_each(&layout(address)));
        let [participant, coordinator, decider] =
            [0, 1, 2].map(|at: usize| host_of(&cluster, &shards[at]));
        // This also tells the coordinating node the shards' leaders.
        call_retrying(
            cluster.node(coordinator).address(),
            &["CROSSSLOT"],
            &["MSETNX", &keys[0], "old", &keys[2], "old"],
        );
        // The gauge is sampled, and must not count that transaction.
        let prepared = || cluster.node(participant).number("prepared_transactions");
        assert!(eventually(TIMEOUT, || prepared() == 0));
        let mut client = cluster.node(coordinator).connect();
        client.queue(&["MSET", &keys[0], "new", &keys[2], "new"]);
        process::pause(cluster.node(decider).pid());
        client.flush().expect("sent");
        assert!(eventually(TIMEOUT, || prepared() == 1), "nothing was prepared");
        InDoubt { cluster, participant, coordinator, decider, keys, _client: client }
    }

    fn address(&self) -> SocketAddr {
        self.cluster.node(self.participant).address()
    }

    fn status(&self) -> String {
        ask(self.address(), "CAIRN.CLUSTER STATUS")
    }

    /// Kills the deciding shard, and checks that the status and the errors name it.
    fn kill_decider(&mut self) {
        self.cluster.kill9(self.decider);
        assert!(eventually(TIMEOUT, || self.status().contains(ADVICE)), "{}", self.status());
        for address in self.cluster.addresses() {
            for command in [format!("SET {} other", self.keys[0]), format!("GET {}", self.keys[0])]
            {
                let error = ask(address, &command);
                assert!(error.starts_with("TRYAGAIN"), "{command}: {error}");
                assert_has(&error, "waits for shard 3");
            }
            // `b` is another key of shard 1.
            call_ok(address, &["MSET", "b", "1", &self.keys[1], "1"]);
        }
    }

    /// Waits until the keys are writable, and returns the values that they had.
    fn await_release(&self) -> Vec<String> {
        let node = self.cluster.node(self.participant);
        assert!(eventually(TIMEOUT, || node.number("prepared_transactions") == 0));
        let (first, last) = (self.keys[0].as_str(), self.keys[2].as_str());
        let values = call_retrying(self.address(), &UNAVAILABLE, &["MGET", first, last]);
        call_retrying(self.address(), &UNAVAILABLE, &["MSET", first, "later", last, "later"]);
        assert!(eventually(TIMEOUT, || !self.status().contains(ADVICE)), "{}", self.status());
        values.items().iter().map(Reply::text).collect()
    }
}

// Promise: reference/failure-modes.md#interrupted-transactions
#[test]
#[ignore = "slow"]
fn locks_are_released_after_the_coordinating_node_is_killed() {
    let scratch = Scratch::new(Medium::Memory);
    let mut stuck = InDoubt::new(&scratch);
    stuck.cluster.kill9(stuck.coordinator);
    process::signal(stuck.cluster.node(stuck.decider).pid(), "CONT");
    let values = stuck.await_release();
    assert!(values == ["old"; 2] || values == ["new"; 2], "{values:?}");
    let participant = stuck.cluster.node(stuck.participant);
    assert!(eventually(TIMEOUT, || participant.number("recovered_transactions") > 0));
}

#[test]
#[ignore = "slow"]
fn a_dead_deciding_shard_is_named_and_its_restart_frees_the_keys() {
    let scratch = Scratch::new(Medium::Memory);
    let mut stuck = InDoubt::new(&scratch);
    stuck.kill_decider();
    stuck.cluster.up(stuck.decider);
    let values = stuck.await_release();
    assert!(values == ["old"; 2] || values == ["new"; 2], "{values:?}");
}

#[test]
#[ignore = "slow"]
fn a_locked_key_fails_no_write_that_was_merged_with_its_own() {
    let scratch = Scratch::new(Medium::Memory);
    let mut stuck = InDoubt::new(&scratch);
    stuck.kill_decider();
    for at in [stuck.participant, stuck.coordinator] {
        let node = stuck.cluster.node(at);
        call_ok(node.address(), &["DEL", "b"]);
        let mut clients = Vec::from_iter((0..8).map(|_| node.connect()));
        for _ in 0..20 {
            // The node finds all requests at once.
            process::pause(node.pid());
            for (client, key) in clients.iter_mut().zip(["b", &stuck.keys[0]].iter().cycle()) {
                client.queue(&["INCR", key]);
                client.flush().expect("sent");
            }
            process::signal(node.pid(), "CONT");
            for [free, locked] in clients.as_chunks_mut().0 {
                let reply = free.receive().expect("a reply");
                assert!(reply.int().is_some(), "{reply:?}");
                assert_has(&locked.receive().expect("a reply").text(), "waits for shard 3");
            }
        }
        assert_eq!(call_ok(node.address(), &["GET", "b"]).text(), "80");
    }
}

#[test]
#[ignore = "slow"]
fn discarding_a_dead_deciding_shard_frees_the_keys() {
    let scratch = Scratch::new(Medium::Memory);
    let mut stuck = InDoubt::new(&scratch);
    stuck.kill_decider();
    let (address, retried) = (stuck.address(), ["ERR nothing was discarded", "ERR some nodes"]);
    call_retrying(address, &retried, &["CAIRN.CLUSTER", "DISCARD", "3"]);
    assert!(eventually(TIMEOUT, || data_shards(address).iter().all(|it| it["shard"] != 3)));
    await_sharded(address, 3, TIMEOUT);
    // The coordinating node may have retried the MSET on the replacement shard.
    let values = stuck.await_release();
    assert!(values == ["old", ""] || values == ["new"; 2], "{values:?}");
}
