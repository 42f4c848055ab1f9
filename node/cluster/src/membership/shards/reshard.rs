//! Plans a change of the number of shards, as a pure function.
//!
//! Shards of equal size are best, but getting there moves keys between nodes. If a node lacks the
//! space for that, shards split or merge *in place*: among shards on the same nodes, where each
//! migrated chunk frees as much as it takes. Placement then moves whole replicas.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cairn_host::units::human_bytes;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{SHARDS_MAX, ShardMap};

use super::advice::unplaced_bytes;
use super::plan::{self, ClusterView};

/// An even division may fill a node this far. Its sizes are estimates, and clients keep writing.
const EVEN_FILL_PERCENT: u64 = 90;

/// Starts resharding to `count` shards.
pub(super) fn reshard(map: &mut ShardMap, seen: &ClusterView, count: usize) -> Result<(), String> {
    let existing = plan::shard_count(map);
    Err(match count {
        0 => "there must be at least one shard".to_owned(),
        1 if existing <= 1 => "the data is already in one shard".to_owned(),
        _ if count > SHARDS_MAX => format!("there can be {SHARDS_MAX} shards at most"),
        _ if count == existing => format!("there are {existing} shards already"),
        _ if seen.has_snapshots(map) => {
            "there are snapshots, which block key migration: drop them first".to_owned()
        }
        _ if count > existing => return split(map, seen, count - existing),
        _ => return merge(map, seen, count),
    })
}

/// Returns the map with `more` shards that take equal shares, if the nodes have the space.
pub(super) fn split_evenly(
    map: &ShardMap,
    seen: &ClusterView,
    more: usize,
) -> Result<Option<ShardMap>, String> {
    let (mut situation, existing) = (seen.placement_state(map), map.shards.len() as u64);
    for shard in situation.shards.values_mut() {
        shard.bytes = shard.bytes / (existing + more as u64) * existing;
    }
    let mut even = map.clone();
    for nodes in plan::place(&situation, more)? {
        plan::add_shard(&mut even, nodes);
    }
    let mut assigned = even.clone();
    assigned.rebalance();
    Ok(fits(&assigned, &after_migrations(map, seen)).then_some(even))
}

fn split(map: &mut ShardMap, seen: &ClusterView, more: usize) -> Result<(), String> {
    // A large slot could block an even split, and a drain was accepted for the parts of a split in place.
    let even = split_evenly(map, seen, more)?;
    let is_cramped = !map.draining.is_empty() && unplaced_bytes(map, seen) > 0;
    if let Some(even) = even.filter(|_| !is_cramped) {
        *map = even;
        return Ok(());
    }
    check_idle(map, seen)?;
    let mut parents: Vec<_> = map.slot_counts().into_iter().map(|(id, n)| (id, n, 1)).collect();
    for _ in 0..more {
        let largest =
            parents.iter_mut().max_by_key(|(id, slots, parts)| (slots / parts, seen.bytes(*id)));
        let Some((parent, _, parts)) = largest else { break };
        *parts += 1;
        let child = plan::add_shard(map, map.shards[parent].nodes.clone());
        map.splits.insert(child, *parent);
    }
    Ok(())
}

/// Estimates the shards' sizes once the running migrations have ended, which is when a split starts.
fn after_migrations(map: &ShardMap, seen: &ClusterView) -> ClusterView {
    let mut after = seen.clone();
    if !map.is_migrating() {
        return after;
    }
    let (assigned, mut moving_bytes) = (map.slot_counts(), 0);
    let mut missing_slots: BTreeMap<ShardId, u64> = BTreeMap::new();
    for shard in map.shards.keys().chain([&ShardId::FIRST]) {
        let led = after.led.entry(*shard).or_default();
        let wanted = assigned.get(shard).map_or(0, |slots| *slots as u64);
        let held = std::mem::replace(&mut led.slots, wanted);
        let leaving_bytes = led.bytes.saturating_mul(held.saturating_sub(wanted)) / held.max(1);
        led.bytes -= leaving_bytes;
        moving_bytes += leaving_bytes;
        missing_slots.insert(*shard, wanted.saturating_sub(held));
    }
    let moving_slots: u64 = missing_slots.values().sum();
    for (shard, slots) in missing_slots {
        after.led.entry(shard).or_default().bytes +=
            slots.saturating_mul(moving_bytes) / moving_slots.max(1);
    }
    // A database that does not follow the slots of database 0 can be as large as its source.
    let mut counted = BTreeSet::new();
    for owned in map.owned().iter().filter(|owned| owned.shard != owned.before) {
        let db = owned.run.first.db() as usize;
        if db == 0 || moving_slots > 0 && map.sharded().contains(db as u64) {
            continue;
        }
        let keys = seen.led.get(&owned.before).and_then(|led| led.keys.get(db).copied());
        let Some(keys @ (1.., _)) = keys else { continue };
        let target = after.led.entry(owned.shard).or_default();
        if let Some(known) = target.keys.get_mut(db) {
            *known = keys;
        }
        if counted.insert((owned.before, owned.shard)) {
            target.bytes += seen.bytes(owned.before);
        }
    }
    after
}

fn merge(map: &mut ShardMap, seen: &ClusterView, count: usize) -> Result<(), String> {
    check_idle(map, seen)?;
    let mut even = map.clone();
    even.shrink_evenly(count);
    *map = if fits(&even, seen) { even } else { merged_in_place(map, seen, count)? };
    Ok(())
}

/// Repeatedly merges the smallest shard that has a partner with enough space.
fn merged_in_place(map: &ShardMap, seen: &ClusterView, count: usize) -> Result<ShardMap, String> {
    let (mut merged, mut free) = (map.clone(), free_bytes(map, seen, 100));
    // Each remaining shard's size, and how much of that each node has or has reserved.
    let mut groups: BTreeMap<ShardId, (u64, BTreeMap<NodeId, u64>)> = BTreeMap::new();
    for (shard, placed) in &map.shards {
        let bytes = seen.bytes(*shard);
        groups.insert(*shard, (bytes, placed.nodes.iter().map(|node| (*node, bytes)).collect()));
    }
    while groups.len() > count {
        let needs = |(from, to): (ShardId, ShardId)| {
            let (bytes, held) = &groups[&from];
            map.shards[&to].nodes.iter().map(move |it| (*it, bytes - held.get(it).unwrap_or(&0)))
        };
        let best_pair = |one: &ShardId| {
            let others = groups.keys().filter(|other| *other != one);
            let pairs = others.map(|other| (*one.min(other), *one.max(other)));
            pairs.filter(|pair| needs(*pair).all(|(node, bytes)| bytes <= free[&node])).min_by_key(
                |pair| {
                    let sent: u64 = needs(*pair).map(|(_, bytes)| bytes).sum();
                    sent + groups[&pair.0].0 + groups[&pair.1].0
                },
            )
        };
        let mut by_size: Vec<ShardId> = groups.keys().copied().collect();
        by_size.sort_by_key(|shard| (groups[shard].0, Reverse(*shard)));
        let Some((from, to)) = by_size.iter().find_map(best_pair) else {
            let total: u64 = groups.values().map(|(bytes, _)| bytes).sum();
            return Err(format!(
                "the nodes have no space to merge the data into {count} shards of about {}: keep \
                 at least {} shards, delete data, or give the nodes more memory",
                human_bytes(total / count as u64),
                groups.len()
            ));
        };
        for (node, bytes) in needs((from, to)) {
            free.entry(node).and_modify(|free| *free -= bytes);
        }
        let added = groups.remove(&from).map_or(0, |(bytes, _)| bytes);
        groups.entry(to).and_modify(|(bytes, held)| {
            held.values_mut().chain([bytes]).for_each(|bytes| *bytes += added);
        });
        merged.merge(from, to);
    }
    Ok(merged)
}

/// Checks that the shards' sizes are known, and that their units can be reassigned now.
pub(super) fn check_idle(map: &ShardMap, seen: &ClusterView) -> Result<(), String> {
    if plan::is_resharding(map) {
        return Err("resharding is still in progress: try again when it is complete".to_owned());
    }
    if map.operation.is_some() {
        return Err("an operation on all shards is under way: try again".to_owned());
    }
    match map.shards.keys().find(|shard| seen.working(**shard).is_none()) {
        Some(shard) => Err(format!("shard {shard} has no leader: try again when it has one")),
        None => Ok(()),
    }
}

/// Returns each replica-holding node's free space below `percent` of its capacity.
pub(super) fn free_bytes(
    map: &ShardMap,
    seen: &ClusterView,
    percent: u64,
) -> BTreeMap<NodeId, u64> {
    let free = |node, held| (seen.capacity_bytes(node) / 100 * percent).saturating_sub(held);
    seen.held_bytes(map).into_iter().map(|(node, held)| (node, free(node, held))).collect()
}

/// Whether the map's migrations fit in any order. Space that they free does not count, since full
/// nodes would wait for each other.
fn fits(map: &ShardMap, seen: &ClusterView) -> bool {
    let mut incoming: BTreeMap<(NodeId, ShardId), u64> = BTreeMap::new();
    for owned in map.owned().iter().filter(|owned| owned.shard != owned.before) {
        // Every node already holds the keys of the first shard, which is not in the map.
        let (Some(source), Some(led)) =
            (map.shards.get(&owned.before), seen.led.get(&owned.before))
        else {
            continue;
        };
        let bytes = match owned.run.first.db() as usize {
            // The estimate for the source's slots includes its key groups.
            _ if owned.run.first.is_grouped() => 0,
            0 if map.sharded().is_whole(owned.run.first) => led.bytes,
            0 => led.bytes.saturating_mul(owned.run.count().into()) / led.slots.max(1),
            // These follow the slots of database 0, whose estimate includes them.
            db if map.sharded().contains(db as u64) => 0,
            // With its snapshots and branches, a database can be as large as its shard.
            db if led.keys.get(db).is_some_and(|(keys, _)| *keys > 0) => led.bytes,
            _ => 0,
        };
        for node in map.shards[&owned.shard].nodes.iter().filter(|it| !source.nodes.contains(it)) {
            let sum = incoming.entry((*node, owned.before)).or_default();
            *sum = led.bytes.min(*sum + bytes);
        }
    }
    let mut free = free_bytes(map, seen, EVEN_FILL_PERCENT);
    incoming.into_iter().all(|((node, _), bytes)| {
        let left = free.entry(node).or_default();
        left.checked_sub(bytes).map(|rest| *left = rest).is_some()
    })
}
