//! The baseline: Redis Cluster's atomic slot migration, with as many nodes, replicas and keys.
//!
//! Redis has the easier task. It has no memory limit, persistence or clients, its nodes have
//! already joined, and its keys are strings in database 0, the only one that it supports.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_protocol::slot::slot_of;
use cairn_tests::bench::send_pipelined;
use cairn_tests::cluster::{call_ok, call_retrying};
use cairn_tests::process::eventually;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::ask;
use cairn_tests::scratch::{Medium, Scratch};

use crate::dataset::Dataset;
use crate::options::REPLICAS;

/// Ranges of slots are dealt to the masters in turn, so doubling them moves half of the keys.
const RANGES: usize = 64;
const RANGE_SLOTS: usize = 16384 / RANGES;
const TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the time to redistribute `keys` keys from `from` nodes to `to`.
pub(crate) fn migrate(program: &Path, keys: u64, from: usize, to: usize) -> Duration {
    let dirs: Vec<_> = (0..from.max(to)).map(|_| Scratch::new(Medium::Memory)).collect();
    let args = [
        "--cluster-enabled",
        "yes",
        "--cluster-allow-replica-migration",
        "no",
        "--save",
        "",
        "--repl-diskless-sync-delay",
        "0",
    ];
    let nodes: Vec<_> = dirs.iter().map(|dir| Peer::start(program, dir.path(), &args)).collect();
    let (masters, from, to) = (&nodes[..nodes.len() / REPLICAS], from / REPLICAS, to / REPLICAS);
    form_cluster(&nodes, from);
    for (at, master) in masters.iter().enumerate() {
        let writes = (0..keys).map(|key| Dataset::Numbered(0).write(key));
        let own = writes
            .filter(|it| usize::from(slot_of(it[1].as_bytes()).get()) / RANGE_SLOTS % from == at);
        send_pipelined(master.address(), own.map(|it| it.into_iter().map(Vec::from).collect()))
            .expect("Redis accepts the keys");
    }
    let start = Instant::now();
    for (source, target) in (0..from).flat_map(|source| (0..to).map(move |it| (source, it))) {
        let moves =
            |range: &usize| source != target && (range % from, range % to) == (source, target);
        if (0..RANGES).any(|range| moves(&range)) {
            let mut conn = masters[target].connect();
            let id = ask(&mut conn, &with_ranges("CLUSTER MIGRATION IMPORT", moves)).text();
            let is_complete = || {
                let tasks = ask(&mut conn, &["CLUSTER", "MIGRATION", "STATUS", "ID", &id]);
                tasks.items()[0].field("state").is_some_and(|state| state.text() == "completed")
            };
            assert!(eventually(TIMEOUT, is_complete), "Redis's migration timed out");
        }
    }
    let took = start.elapsed();
    let count = |master: &Peer| call_ok(master.address(), &["DBSIZE"]).int();
    let has_all = || masters[..to].iter().filter_map(count).sum::<i64>() == keys as i64;
    assert!(eventually(TIMEOUT, has_all), "Redis's masters do not hold each key once");
    took
}

/// Appends the first and last slot of each selected range to a command.
fn with_ranges(command: &str, select: impl Fn(&usize) -> bool) -> Vec<String> {
    let slots =
        (0..RANGES).filter(select).flat_map(|it| [it * RANGE_SLOTS, (it + 1) * RANGE_SLOTS - 1]);
    command.split(' ').map(str::to_owned).chain(slots.map(|slot| slot.to_string())).collect()
}

/// Makes the first third of the nodes masters, of which `owners` get slots.
fn form_cluster(nodes: &[Peer], owners: usize) {
    let await_text = |node: &Peer, command: [&str; 2], text: &str| {
        let has_text = || call_ok(node.address(), &command).text().contains(text);
        assert!(eventually(TIMEOUT, has_text), "Redis never reports {text}");
    };
    for (at, node) in nodes.iter().enumerate() {
        call_ok(node.address(), &["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()]);
        if at < owners {
            ask(&mut node.connect(), &with_ranges("CLUSTER ADDSLOTSRANGE", |it| it % owners == at));
        }
        for other in &nodes[..at] {
            call_ok(
                node.address(),
                &["CLUSTER", "MEET", "127.0.0.1", &other.address().port().to_string()],
            );
        }
    }
    let (masters, replicas) = nodes.split_at(nodes.len() / REPLICAS);
    for (replica, master) in replicas.iter().zip(masters.iter().cycle()) {
        let id = call_ok(master.address(), &["CLUSTER", "MYID"]).text();
        call_retrying(replica.address(), &["ERR Unknown node"], &["CLUSTER", "REPLICATE", &id]);
    }
    replicas.iter().for_each(|it| await_text(it, ["INFO", "replication"], "master_link_status:up"));
    nodes.iter().for_each(|it| await_text(it, ["CLUSTER", "INFO"], "cluster_state:ok"));
}
