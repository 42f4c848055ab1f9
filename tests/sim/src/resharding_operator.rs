//! A simulated operator that adds and merges shards, changes key groups and moves replicas.
//! Product code carries out the changes.

use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::membership::shards::AdminCommand;
use cairn_engine::read_shard_map;
use cairn_protocol::ids::NodeId;
use cairn_protocol::slot_map::{KeyPattern, ShardMap};

use super::world::{World, run_on_member};

/// Replicas per shard. In a larger cluster, some nodes have no replica of a shard.
pub const REPLICAS: u16 = 3;

/// The key groups that the operator adds. They divide the keys of all clients in various ways.
const GROUPS: [&str; 4] =
    ["k* a*", "k0 k1* account:*", "k1 k2 k3 tokens:* account:1", "k2* k4* k5* appends:* jobs:*"];

/// Returns the coordinator's shard map; `None` without a coordinator, or with one shard.
pub fn map(world: &World) -> Option<ShardMap> {
    world.leader()?.shard_manager.map()
}

/// Issues admin requests until world time `until`.
pub async fn operate(world: Arc<World>, until: u64) {
    while world.now() < until && !world.is_over() {
        if let Some((leader, order)) = world.leader().zip(next_order(&world)) {
            let done = run_on_member(
                &world,
                &leader,
                Duration::from_secs(3),
                leader.shard_manager.submit_admin(order),
            );
            if let Some(Ok(done)) = done.await {
                match done.split(' ').next() {
                    Some("keeping") => world.count("key groups added"),
                    Some("spreading") => world.count("key groups removed"),
                    Some("making") => world.count("databases gathered"),
                    Some("sharding") => world.count("databases sharded"),
                    _ => {}
                }
                world.record_action(done);
                world.count("orders about shards");
                world.sleep_us(world.draw(2_000_000)).await;
            }
        }
        world.sleep_us(100_000).await;
    }
}

fn next_order(world: &World) -> Option<AdminCommand> {
    let initial = if world.plan().merges { world.plan().shards } else { 2 };
    let Some(map) = map(world) else { return Some(AdminCommand::resharding(Some(initial))) };
    if map.shards.len() < world.plan().shards {
        return Some(AdminCommand::resharding(Some(map.shards.len() + 1)));
    }
    if !map.sharded().contains(world.plan().db) {
        return Some(AdminCommand::ShardDatabase(world.plan().db));
    }
    let db = world.plan().db;
    // Under transactions, a run may have time for only one more order.
    let is_due = || !world.counts().contains_key("databases gathered") || world.draw(2) == 0;
    if world.plan().unshards && map.gathered_database().is_none() && is_due() {
        return Some(AdminCommand::UnshardDatabase(db));
    }
    if world.plan().regroups && (!map.groups().has_any(db) || world.draw(3) > 0) {
        return regroup(world, &map, db);
    }
    if world.plan().merges && !is_merging(&map) {
        return Some(AdminCommand::resharding(Some(map.shards.len() - 1)));
    }
    let (shard, placed) = world.pick(&map.shards)?;
    let to = world
        .pick(world.machines().iter().map(|it| it.id).filter(|id| !placed.nodes.contains(id)))?;
    Some(AdminCommand::Move(*shard, *world.pick(&placed.nodes)?, to))
}

/// Adds a key group, which may overlap others, or removes one.
fn regroup(world: &World, map: &ShardMap, db: u64) -> Option<AdminCommand> {
    if let Some(group) =
        world.pick(map.groups().of(db).filter(|it| !it.is_total())).filter(|_| world.draw(2) == 0)
    {
        return Some(AdminCommand::RemoveGroup(db, group.patterns[0].clone()));
    }
    let patterns =
        world.pick(GROUPS)?.split(' ').filter_map(|it| KeyPattern::new(it.as_bytes()).ok());
    Some(AdminCommand::AddGroup(db, patterns.collect()))
}

/// Whether the oldest shard is being emptied or retired.
pub fn is_merging(map: &ShardMap) -> bool {
    map.shards.keys().next().is_some_and(|oldest| map.owned().iter().all(|it| it.shard > *oldest))
}

/// Whether all replicas are placed as the map says. Only then may a disk be lost permanently.
pub fn are_placed(world: &World) -> bool {
    // A new leader may not have applied the last map yet.
    let Some(leader) = world.leader().filter(|it| it.group.raft.has_caught_up()) else {
        return world.plan().shards == 1;
    };
    let machines = world.machines();
    let exists = |id: &NodeId| machines.iter().any(|machine| machine.id == *id);
    let map = read_shard_map(&leader.group.read().store().view()).unwrap_or_default();
    map.shards.iter().all(|(shard, placed)| {
        let Some(leader) = world.leader_of(*shard) else { return false };
        let voters = leader.group.raft.committed_voters();
        leader.group.raft.is_membership_committed()
            && voters == placed.nodes.iter().copied().collect()
            && voters.iter().filter(|id| exists(id)).count() == usize::from(REPLICAS)
    })
}

/// Whether all replica moves and key migrations are complete.
pub fn are_settled(world: &World) -> bool {
    let has_divided = |map: ShardMap| {
        !map.is_migrating()
            && map.gathered_database().is_none()
            && map.slot_counts().keys().eq(map.shards.keys())
    };
    map(world).is_none_or(has_divided) && are_placed(world)
}
