//! Computes each node's fair share of the data.
//!
//! Shares are proportional to capacity, subject to anti-affinity: three replicas in three zones put
//! a full copy in each zone, however small, and no node can hold more than one full copy. This is
//! water-filling: all nodes fill to one level, except zones and nodes that reach an upper or lower
//! bound.
//!
//! A temporarily unreachable node keeps its share, so the other shares do not change.

use super::NodeState;
use super::planning_state::{Ledger, NodeIndex};

/// Bisection steps to find a level, which is tiny in a nearly empty cluster.
const BISECTION_STEPS: usize = 48;

/// A zone, with lower and upper bounds on its share.
struct Zone {
    nodes: Vec<NodeIndex>,
    min: f64,
    max: f64,
}

/// Sets each remaining node's fair share of the shards in `ledger`, plus new shards of total weight
/// `new_weight`.
pub(super) fn assign(ledger: &mut Ledger, new_weight: f64) {
    // The weight of one full copy of the data.
    let copy = new_weight + ledger.shards.iter().map(|shard| shard.weight).sum::<f64>();
    let total = copy * ledger.copies as f64;
    let share = |node: &NodeIndex, level: f64| {
        let node = &ledger.nodes[*node];
        (node.capacity_bytes * level).min(node.limit_bytes).min(copy)
    };
    let allocated =
        |zone: &Zone, level: f64| -> f64 { zone.nodes.iter().map(|node| share(node, level)).sum() };
    let mut zones = zones(ledger, copy);
    for zone in &mut zones {
        let zone_capacity = allocated(zone, 1.0);
        (zone.min, zone.max) = (zone.min.min(zone_capacity), zone.max.min(zone_capacity));
    }
    if zones.iter().map(|zone| zone.max).sum::<f64>() < total {
        // A zone is too small for its share. The others take the rest, at the cost of zone spread.
        zones.iter_mut().for_each(|zone| zone.max = f64::INFINITY);
    }
    let held = |zone: &Zone, level: f64| allocated(zone, level).max(zone.min).min(zone.max);
    let level = level_of(total, |level| zones.iter().map(|zone| held(zone, level)).sum());
    let mut shares = Vec::new();
    for zone in &zones {
        let level = level_of(held(zone, level), |level| allocated(zone, level));
        shares.extend(zone.nodes.iter().map(|node| (*node, share(node, level))));
    }
    for (node, share) in shares {
        ledger.nodes[node].fair_weight = share;
    }
}

/// Returns the zones, with their bounds under maximum zone spread.
fn zones(ledger: &Ledger, copy: f64) -> Vec<Zone> {
    let mut zones = vec![Vec::new(); ledger.zone_count];
    for (index, node) in ledger.nodes.iter().enumerate() {
        if matches!(node.state, NodeState::Up | NodeState::Unreachable) {
            zones[node.zone].push(index);
        }
    }
    // Whether all replicas of a shard fit with at most `max` per zone.
    let has_slots = |max: &usize| {
        zones.iter().map(|nodes| nodes.len().min(*max)).sum::<usize>() >= ledger.copies
    };
    let max = (1..ledger.copies).find(has_slots).unwrap_or(ledger.copies);
    let slots = zones.iter().map(|nodes| nodes.len().min(max)).sum::<usize>();
    let spare = slots.saturating_sub(ledger.copies);
    let zones = zones.into_iter().map(|nodes| {
        let zone_max = nodes.len().min(max);
        // The fewest replicas of a shard that this zone must hold, even if all other zones hold
        // their maximum.
        let zone_min = nodes.len().min(max - 1).max(zone_max.saturating_sub(spare));
        Zone { nodes, min: zone_min as f64 * copy, max: zone_max as f64 * copy }
    });
    zones.collect()
}

/// Returns the fraction of capacity at which `held` reaches `total`, or 1 if it never does.
fn level_of(total: f64, held: impl Fn(f64) -> f64) -> f64 {
    let (mut low, mut high) = (0.0, 1.0);
    for _ in 0..BISECTION_STEPS {
        let middle = (low + high) / 2.0;
        if held(middle) < total { low = middle } else { high = middle }
    }
    high
}
