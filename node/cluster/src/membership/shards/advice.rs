//! Explains what keeps a cluster from using its nodes, and what would help.

use cairn_host::units::human_bytes;
use cairn_protocol::database::CLASSIC;
use cairn_protocol::ids::ShardId;
use cairn_protocol::slot_map::ShardMap;

use super::lost_shards::{listed, named};
use super::node_status::ShardStatus;
use super::plan::{self, ClusterView};
use super::{ShardManager, auto_sharding};
use crate::membership::placement::{NodeState, forecast};

/// A shard counts as full from this percentage of its limit.
const FULL_PERCENT: u64 = 90;
/// A full cluster should use at least this percentage of its memory.
const WELL_USED_PERCENT: u64 = 85;
pub(super) const SPREAD_NAMED: &str =
    "Spread its keys over several databases, or move them to one of databases 0 to 15.";

/// A problem with the layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// The problem, as a sentence.
    pub what: String,
    /// The recommended action, as a sentence.
    pub remedy: String,
    /// Whether a change that was requested cannot complete.
    pub is_blocking: bool,
}

fn is_full(shard: &ShardStatus) -> bool {
    shard.limit_bytes > 0 && shard.bytes >= shard.limit_bytes / 100 * FULL_PERCENT
}

/// Returns the one of databases 0 to 15 that has most of a shard's data, if any.
fn main_database(shard: &ShardStatus) -> Option<u64> {
    (0..CLASSIC).find(|db| shard.bytes_of(*db) > shard.bytes / 2)
}

/// Returns the shards that take half of a full node, while other nodes lack them.
fn confined_shards<'a>(map: &ShardMap, seen: &'a ClusterView) -> Vec<&'a ShardStatus> {
    let capacities = seen.capacities();
    let large_bytes = capacities.iter().min().map_or(u64::MAX, |bytes| bytes / 2);
    let is_confined = |led: &&ShardStatus| {
        is_full(led) && led.bytes >= large_bytes && led.voters.len() < capacities.len()
    };
    map.shards.keys().filter_map(|shard| seen.working(*shard)).filter(is_confined).collect()
}

/// Returns those of databases 0 to 15 that are whole, and have most of such a shard.
fn confined_databases(map: &ShardMap, seen: &ClusterView) -> Vec<u64> {
    let databases = confined_shards(map, seen).into_iter().filter_map(main_database);
    databases.filter(|db| !map.sharded().contains(*db)).collect()
}

/// Returns those of databases 0 to 15 that take over a quarter of the smallest node.
pub(super) fn large_databases(seen: &ClusterView) -> Vec<u64> {
    let large_bytes = seen.capacities().into_iter().min().map_or(u64::MAX, |bytes| bytes / 4);
    let bytes = |db| seen.led.values().map(|led| led.bytes_of(db)).sum::<u64>();
    (0..CLASSIC).filter(|db| bytes(*db) > large_bytes).collect()
}

/// Returns those that are whole.
pub(super) fn large_whole_databases(map: &ShardMap, seen: &ClusterView) -> Vec<u64> {
    large_databases(seen).into_iter().filter(|db| !map.sharded().contains(*db)).collect()
}

/// Advises more shards if a node is full, and the shards are too large to fill the others.
pub(super) fn to_split(map: &ShardMap, seen: &ClusterView) -> Option<Advice> {
    let held_bytes = seen.held_bytes(map);
    let has_full_node = held_bytes.iter().any(|(node, bytes)| {
        let capacity_bytes = seen.capacity_bytes(*node);
        capacity_bytes > 0 && *bytes >= capacity_bytes / 100 * FULL_PERCENT
    });
    let capacities = seen.capacities();
    let percent = 100 * held_bytes.values().sum::<u64>() / capacities.iter().sum::<u64>().max(1);
    let is_too_coarse = has_full_node
        && percent < WELL_USED_PERCENT
        && capacities.len() > map.replicas.into()
        && !plan::is_resharding(map)
        && confined_databases(map, seen).is_empty()
        && forecast(&seen.placement_state(map)).copy_bytes == 0;
    let wanted = is_too_coarse.then(|| auto_sharding::wanted_count(map, seen))?;
    (wanted > plan::shard_count(map)).then(|| Advice {
        what: format!(
            "A node is nearly full, but the shards are too large to use more than {percent}% of the cluster's memory."
        ),
        remedy: format!("Run `cairn cluster shards {wanted}`, or `cairn cluster shards auto`."),
        is_blocking: false,
    })
}

/// Returns the size of the replicas that would find no space, even once all members respond.
pub(super) fn unplaced_bytes(map: &ShardMap, seen: &ClusterView) -> u64 {
    let mut situation = seen.placement_state(map);
    situation.is_resharding = false;
    // Until the first split is complete, the shards lack their part of the first shard's keys.
    let pending_bytes = if map.has_units_on_first() { seen.bytes(ShardId::FIRST) } else { 0 };
    for shard in situation.shards.values_mut() {
        shard.bytes += pending_bytes / map.shards.len() as u64;
    }
    let largest = seen.capacities().into_iter().max().unwrap_or_default();
    for node in situation.nodes.values_mut().filter(|node| node.state == NodeState::Unreachable) {
        node.state = NodeState::Up;
        if node.capacity_bytes == 0 {
            node.capacity_bytes = largest;
        }
    }
    forecast(&situation).unplaced_bytes
}

impl ShardManager {
    /// Explains why unsharded data that needs more memory is not being sharded.
    pub(super) fn advice_to_shard(&self, seen: &ClusterView) -> Option<Advice> {
        let (growth, nodes) = (self.possible_growth(seen), seen.capacities().len());
        match self.plan_first_split(growth, seen, false) {
            Ok(Some(_)) if !growth.is_auto => Some(Advice {
                what: format!(
                    "The cluster is short of memory, and each of its {nodes} nodes holds all data."
                ),
                remedy: "Run `cairn cluster shards auto` to use the memory of all nodes."
                    .to_owned(),
                is_blocking: false,
            }),
            planned => planned.err(),
        }
    }

    /// Returns the layout's problems, according to the last reports.
    pub fn advice(&self) -> Vec<Advice> {
        let map = self.map().unwrap_or_else(|| ShardMap::unsharded(self.settings.replicas));
        let seen = self.local_view();
        let mut all: Vec<Advice> = self.advice_to_shard(&seen).into_iter().collect();
        if !self.is_auto(&map) {
            all.extend(to_split(&map, &seen));
        }
        let mut add = |is_blocking, what, remedy: &str| {
            all.push(Advice { what, remedy: remedy.to_owned(), is_blocking });
        };
        if !map.shards.is_empty()
            && self.is_auto(&map)
            && seen.has_snapshots(&map)
            && let wanted = auto_sharding::wanted_count(&map, &seen)
            && wanted != plan::shard_count(&map)
        {
            let what = format!(
                "The data should be in {wanted} shards, but no shard splits or merges while cluster snapshots exist."
            );
            add(false, what, "Drop them with CAIRN.SNAPSHOT DROP.");
        }
        for shard in [&ShardId::FIRST].into_iter().chain(map.shards.keys()) {
            if let Some(why) = seen.working(*shard).and_then(|led| led.blocked.as_ref()) {
                let change = match map.gathered_database() {
                    Some(db) => format!("Making database {db} whole"),
                    None => format!("Migration from shard {shard}"),
                };
                let what = format!("{change} is blocked: {why}.");
                add(true, what, "It resumes automatically once that is resolved.");
            }
            for awaited in seen.working(*shard).into_iter().flat_map(|led| &led.awaited_shards) {
                if seen.working(ShardId(*awaited)).is_some() {
                    let what = format!(
                        "Shard {shard} is slow to finish transactions, whose keys stay locked."
                    );
                    add(
                        false,
                        what,
                        "They resume automatically. Check its nodes' free space and logs.",
                    );
                    continue;
                }
                let what = format!(
                    "Shard {awaited} blocks shard {shard}: transactions keep keys locked until it decides them."
                );
                add(
                    false,
                    what,
                    &format!("Start the nodes of shard {awaited}, or discard it if they are lost."),
                );
            }
        }
        if self.peers.is_none() {
            return all;
        }
        for db in confined_databases(&map, &seen) {
            let what = format!("Database {db} fills its nodes, and cannot use the others");
            let command = format!("shard-db {db}");
            let (what, remedy) = match self.loss(&seen, db, &command) {
                Some((why, remedy)) => (format!("{what}: {why}."), remedy),
                None => (format!("{what}."), format!("Run `cairn cluster {command}`.")),
            };
            add(false, what, &remedy);
        }
        if confined_shards(&map, &seen).iter().any(|led| led.largest_named_bytes > led.bytes / 2) {
            let what = "A named database fills its nodes, and cannot use the others.";
            add(false, what.to_owned(), SPREAD_NAMED);
        }
        if let bytes @ 1.. = unplaced_bytes(&map, &seen) {
            let what = format!("No node has space for {} of replicas.", human_bytes(bytes));
            let remedy =
                "Add a node, delete data, cancel a drain, or lower the replication factor.";
            add(!plan::is_resharding(&map), what, remedy);
        }
        let lost = self.orphaned_shards(&map, &seen);
        if !lost.is_empty() {
            let what = format!("The nodes that held {} have left the cluster.", named(&lost));
            let remedy = format!(
                "Restore a backup into a new cluster, or give up these keys with `cairn cluster discard {}`.",
                listed(&lost)
            );
            add(true, what, &remedy);
        }
        all
    }
}
