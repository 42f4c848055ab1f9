//! Chooses the number of shards for `--shards auto`, as a pure function of data and nodes.
//!
//! Each replica costs CPU and RAM, and each shard divides the clients' pipelines. So there are as
//! few as let placement fill the nodes evenly.

use std::iter::repeat_n;

use cairn_protocol::database::CLASSIC;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{SHARDS_MAX, ShardMap};

use super::advice::unplaced_bytes;
use super::plan::{ClusterView, is_resharding, shard_count};
use super::reshard;
use crate::membership::placement::{self, ClusterState, Replicas, final_balance, forecast};

/// Memory is short from this fill on, which leaves time to move the data.
const SHORT_FILL: f64 = 0.7;
/// Shards merge below this fill of the whole cluster, so that the data can triple without a split.
const MERGE_FILL: f64 = 0.2;
/// A split is useless if one whole database has more than this share of the data.
const INDIVISIBLE_SHARE: f64 = 0.95;
/// No node should hold more than this multiple of its fair share.
const SKEW_MAX: f64 = 1.085;
/// A split that misses that aim must still divide the fullest node's data by this much. The skew would
/// not do: it counts empty shards too, so more of them always reduce it.
const GAIN_MIN: f64 = 1.03;
/// The parts of a shard are unequal, so a drain counts on them being larger by this fraction.
const DRAIN_MARGIN_DIVISOR: u64 = 16;
/// The replicas that a node starts with if fewer would not be even, and that the smallest holds at most.
const REPLICAS_PER_NODE: (u64, u64) = (3, 20);

/// Whether data of this size leaves too little of a limit.
pub(super) fn is_short(bytes: u64, limit_bytes: u64) -> bool {
    limit_bytes > 0 && bytes as f64 >= SHORT_FILL * limit_bytes as f64
}

/// Whether the only shard is short of memory, and several would have more.
pub(super) fn needs_first_split(map: &ShardMap, seen: &ClusterView) -> bool {
    let (capacities, replicas) = (seen.capacities(), u64::from(map.replicas.max(1)));
    let sharded_bytes: u64 = capacities.iter().map(|bytes| bytes / replicas).sum();
    map.shards.is_empty()
        && seen.has_spare_nodes(map)
        && seen.led.get(&ShardId::FIRST).is_some_and(|first| {
            is_short(first.bytes, first.limit_bytes) && sharded_bytes > first.limit_bytes
        })
}

/// Returns the number of shards that sharded data should have.
pub(super) fn wanted_count(map: &ShardMap, seen: &ClusterView) -> usize {
    let (current, capacities) = (shard_count(map), seen.capacities());
    let (nodes, replicas) = (capacities.len() as u64, u64::from(map.replicas.max(1)));
    let Some(smallest_bytes) = capacities.iter().min() else { return current };
    if !map.draining.is_empty() && current > 0 && unplaced_bytes(map, seen) > 0 {
        return count_for_drain(map, seen).unwrap_or(current);
    }
    if nodes <= replicas {
        return 1;
    }
    // One tiny node must not multiply the replicas on all others.
    let capacity_bytes = capacities.iter().fold(0, |sum, bytes| bytes.saturating_add(sum));
    let small_nodes = capacity_bytes / (capacity_bytes / nodes / 2).max(*smallest_bytes);
    let count_for = |all_replicas: u64| (all_replicas.div_ceil(replicas) as usize).min(SHARDS_MAX);
    let most = count_for(REPLICAS_PER_NODE.1 * small_nodes);
    let even_from = |least: usize, capacities: &[u64]| {
        let enough = count_for(REPLICAS_PER_NODE.0 * capacities.len() as u64).max(least);
        (least..enough).find(|count| is_even(*count, replicas, capacities)).unwrap_or(enough)
    };
    if current == 0 && seen.joining > 0 {
        // They take whole replicas afterward. Until then, no member may hold every shard.
        let joining = repeat_n(capacity_bytes / nodes, seen.joining);
        let all = Vec::from_iter(capacities.iter().copied().chain(joining));
        return even_from(nodes.div_ceil(nodes - replicas) as usize, &all);
    }
    let fewest = even_from(2, &capacities);
    let bytes: u64 = map.shards.keys().chain([&ShardId::FIRST]).map(|it| seen.bytes(*it)).sum();
    let is_sparse = (bytes as f64) * (replicas as f64) < MERGE_FILL * capacity_bytes as f64;
    if current > most || current > fewest && is_sparse {
        return fewest;
    }
    let situation = ClusterState { is_resharding: false, ..seen.placement_state(map) };
    let parents = match current {
        0 => first_shards(map, seen, &situation, fewest),
        _ => existing_shards(map, seen),
    };
    let balance = |parts| final_balance(&after_split(&situation, &parents, parts));
    let (count, now) = (parents.len().max(1), balance(1));
    let (is_needed, mut best) = (now.fullest >= SHORT_FILL, (1, now));
    if is_needed && current > 0 && best.1.skew > SKEW_MAX {
        // A few more shards may do, where dividing each would at least double them.
        let more = even_from(current, &capacities) - current;
        if more > 0
            && is_even(current + more, replicas, &capacities)
            && reshard::split_evenly(map, seen, more).is_ok_and(|even| even.is_some())
        {
            return current + more;
        }
    }
    if is_needed {
        for parts in fewest.div_ceil(count).max(2)..=most / count {
            if best.1.skew <= SKEW_MAX {
                break;
            }
            let then = balance(parts);
            if then.skew <= SKEW_MAX || then.fullest * GAIN_MIN <= best.1.fullest {
                best = (parts, then);
            }
        }
    }
    current.max(fewest * usize::from(current == 0)) * best.0
}

/// Returns a larger number of shards with which the draining nodes' replicas would fit on the others.
pub(super) fn count_for_drain(map: &ShardMap, seen: &ClusterView) -> Option<usize> {
    if is_resharding(map) || seen.has_snapshots(map) {
        return None;
    }
    let (situation, mut parents) = (seen.placement_state(map), existing_shards(map, seen));
    parents.iter_mut().for_each(|it| it.bytes += it.bytes / DRAIN_MARGIN_DIVISOR);
    let all_replicas = REPLICAS_PER_NODE.1 as usize * seen.capacities().len();
    let most = (all_replicas / usize::from(map.replicas.max(1))).min(SHARDS_MAX);
    let fits =
        |parts: &usize| forecast(&after_split(&situation, &parents, *parts)).unplaced_bytes == 0;
    (2..=most.checked_div(parents.len())?).find(fits).map(|parts| parts * parents.len())
}

/// Whether `count` shards of equal size can fill the nodes evenly.
fn is_even(count: usize, replicas: u64, capacities: &[u64]) -> bool {
    let all_replicas = count as u64 * replicas;
    let all_bytes: f64 = capacities.iter().map(|bytes| *bytes as f64).sum();
    let most = |bytes: &u64| (SKEW_MAX * all_replicas as f64 * *bytes as f64 / all_bytes) as u64;
    capacities.iter().map(|bytes| most(bytes).min(count as u64)).sum::<u64>() >= all_replicas
}

/// A shard that may split.
struct Parent {
    nodes: Vec<NodeId>,
    bytes: u64,
    /// The sizes of its whole databases and its largest slot, which a split hands to the parts in turn.
    whole_bytes: Vec<u64>,
}

/// Returns the sizes of a shard's databases that are not divided by slot.
fn whole_databases(
    map: &ShardMap,
    seen: &ClusterView,
    shard: ShardId,
) -> impl Iterator<Item = u64> {
    seen.led.get(&shard).into_iter().flat_map(|led| {
        let whole = (0..CLASSIC).filter(|db| !map.sharded().contains(*db));
        whole.map(|db| led.bytes_of(db)).chain([led.largest_named_bytes]).filter(|bytes| *bytes > 0)
    })
}

/// Whether the first split would leave nearly all data together, in one whole database.
pub(super) fn is_indivisible(map: &ShardMap, seen: &ClusterView) -> bool {
    let largest_bytes = whole_databases(map, seen, ShardId::FIRST).max().unwrap_or(0);
    largest_bytes as f64 > INDIVISIBLE_SHARE * seen.bytes(ShardId::FIRST) as f64
}

fn existing_shards(map: &ShardMap, seen: &ClusterView) -> Vec<Parent> {
    let each = map.shards.iter().map(|(shard, placed)| Parent {
        nodes: placed.nodes.clone(),
        bytes: seen.bytes(*shard),
        whole_bytes: whole_databases(map, seen, *shard)
            .chain(seen.led.get(shard).map(|led| led.largest_slot_bytes))
            .collect(),
    });
    each.collect()
}

/// Returns the shards that a first split into `count` would create.
fn first_shards(
    map: &ShardMap,
    seen: &ClusterView,
    situation: &ClusterState,
    count: usize,
) -> Vec<Parent> {
    let whole: Vec<u64> = whole_databases(map, seen, ShardId::FIRST).collect();
    let share_bytes = seen.bytes(ShardId::FIRST).saturating_sub(whole.iter().sum()) / count as u64;
    let each = placement::place(situation, count).into_iter().enumerate().map(|(at, nodes)| {
        let whole_bytes: Vec<u64> = whole.iter().copied().skip(at).step_by(count).collect();
        Parent { nodes, bytes: share_bytes + whole_bytes.iter().sum::<u64>(), whole_bytes }
    });
    each.collect()
}

/// Returns the input of placement once each parent is split into `parts`.
fn after_split(situation: &ClusterState, parents: &[Parent], parts: usize) -> ClusterState {
    let children = parents.iter().flat_map(|parent| {
        let share_bytes =
            parent.bytes.saturating_sub(parent.whole_bytes.iter().sum()) / parts as u64;
        (0..parts).map(move |part| Replicas {
            nodes: parent.nodes.clone(),
            leader: None,
            bytes: share_bytes + parent.whole_bytes.iter().skip(part).step_by(parts).sum::<u64>(),
            is_changing: false,
            is_down: false,
        })
    });
    let shards = (1..).map(ShardId).zip(children).collect();
    ClusterState { shards, nodes: situation.nodes.clone(), ..*situation }
}
