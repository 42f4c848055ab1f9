//! Repairs replica sets, regardless of balance: too few or too many replicas, replicas on dead or
//! draining nodes, and poor zone spread.

use std::cmp::Reverse;

use super::NodeState::{Draining, Lost, Unreachable, Up};
use super::planning_state::{Ledger, NodeIndex, PlannedMove, ShardIndex};

/// Plans all repairs, most urgent first, and applies them to `ledger`.
pub(super) fn plan(ledger: &mut Ledger) -> Vec<PlannedMove> {
    let is_free = |shard: &ShardIndex| !ledger.shards[*shard].is_changing;
    let mut shards: Vec<_> = (0..ledger.shards.len()).filter(is_free).collect();
    // Place large shards first, so that small ones can even out the remaining imbalance.
    shards.sort_by_cached_key(|shard| {
        (ledger.live_count(*shard), Reverse(ledger.shards[*shard].bytes as u64), *shard)
    });
    let mut planned = Vec::new();
    for repair in [replace_lost, spread_across_zones] {
        for &shard in &shards {
            while let Some((from, to)) = repair(ledger, shard) {
                let next = PlannedMove { shard, from, to };
                // Apply all of the shard's changes, to reserve their capacity. Only the first may
                // start, since the others depend on it.
                if !ledger.shards[shard].is_changing {
                    planned.push(next);
                }
                ledger.apply_move(next);
            }
        }
    }
    planned
}

type Change = (Option<NodeIndex>, Option<NodeIndex>);

/// Returns the next change towards full replication on staying nodes. Each change adds a staying
/// replica or drops a leaving one, so the sequence ends.
fn replace_lost(ledger: &Ledger, shard: ShardIndex) -> Option<Change> {
    let members = ledger.shards[shard].members.len();
    let count = |states: &[_]| ledger.members_in(shard, states).count();
    let (up, remaining, live) = (count(&[Up]), count(&[Up, Unreachable]), ledger.live_count(shard));
    if !is_majority(live, members) {
        return None;
    }
    let gone = ledger.members_in(shard, &[Lost]).next();
    let draining = ledger.members_in(shard, &[Draining]).next();
    if remaining < ledger.copies {
        let missing = members < ledger.copies;
        let from = gone.or(draining.filter(|_| !missing));
        if let Some(to) = ledger.best_target(shard, from) {
            return Some((from, Some(to)));
        }
    }
    if let Some(gone) = gone {
        // No replacement is available. Keep the dead member, which may return, unless it raises the
        // quorum size or blocks a drain.
        let should_remove = majority(members - 1) < majority(members) || draining.is_some();
        let is_surplus = remaining >= ledger.copies && members > ledger.replication_factor;
        let is_dropped = should_remove || is_surplus || !ledger.nodes[gone].is_known;
        return is_dropped.then_some((Some(gone), None));
    }
    let surplus = match draining {
        Some(draining) => (up >= ledger.copies).then_some(draining),
        None => (up > ledger.copies).then(|| most_dispensable(ledger, shard)).flatten(),
    };
    // Unreachable members do not count towards the quorum.
    let surplus = surplus.filter(|_| is_majority(live - 1, members - 1));
    surplus.map(|node| (Some(node), None))
}

/// Returns a move of one replica to a zone with fewer replicas of the shard, if any.
fn spread_across_zones(ledger: &Ledger, shard: ShardIndex) -> Option<Change> {
    if ledger.zone_count == 1 || !is_fully_replicated(ledger, shard) {
        return None;
    }
    let from = most_dispensable(ledger, shard)?;
    let in_zone = |node: NodeIndex| ledger.count_in_zone(shard, ledger.nodes[node].zone);
    if in_zone(from) < 2 {
        return None;
    }
    let to = ledger.best_target(shard, Some(from))?;
    (in_zone(to) + 2 <= in_zone(from)).then_some((Some(from), Some(to)))
}

/// Whether a shard has all its replicas on healthy nodes. Otherwise they move only for repair.
pub(super) fn is_fully_replicated(ledger: &Ledger, shard: ShardIndex) -> bool {
    let members = ledger.shards[shard].members.len();
    members == ledger.copies && ledger.members_in(shard, &[Up]).count() == members
}

/// Picks the best replica to remove. Prefers the zone with the most replicas, then a follower, then
/// the fullest node.
fn most_dispensable(ledger: &Ledger, shard: ShardIndex) -> Option<NodeIndex> {
    let rank = |node: &NodeIndex| {
        let in_zone = ledger.count_in_zone(shard, ledger.nodes[*node].zone);
        (in_zone, ledger.shards[shard].leader != Some(*node))
    };
    let fill = |node: &NodeIndex| ledger.fill(*node, 0.0);
    let members = ledger.members_in(shard, &[Up]);
    members.max_by(|a, b| rank(a).cmp(&rank(b)).then(fill(a).total_cmp(&fill(b))))
}

fn majority(members: usize) -> usize {
    members / 2 + 1
}

fn is_majority(live: usize, members: usize) -> bool {
    members > 0 && live >= majority(members)
}
