//! Discards shards that have lost their majority for good, and replaces them with empty ones.
//!
//! A replacement has a new id, so that an old replica that returns finds no group to join, and is
//! deleted. It gets its units through [migration](crate::background::migration) from a surviving
//! shard, which supplies the scripts, settings and index definitions.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::ShardMap;

use super::ShardManager;
use super::coordinator::LOST_AFTER;
use super::plan::{self, ClusterView};
use crate::membership::identity::RESTORED_SEED;

/// Replaces `lost` in the map.
pub(super) fn replace(
    map: &mut ShardMap,
    seen: &ClusterView,
    lost: &BTreeSet<ShardId>,
) -> Result<String, String> {
    let mut situation = seen.placement_state(map);
    situation.shards.retain(|shard, _| !lost.contains(shard));
    // Only shards that serve slots have current index definitions.
    let has_slots = |shard: &ShardId| seen.led.get(shard).is_none_or(|led| led.slots > 0);
    let empty = plan::empty_shards(map);
    let survivors = situation.shards.keys().copied().filter(|shard| !empty.contains(shard));
    let mut donors: Vec<ShardId> = survivors.filter(has_slots).collect();
    // Prefer working shards, and among them those that a newly sharded database has reached.
    donors.sort_by_key(|shard| {
        Reverse(seen.working(*shard).map(|led| led.served_databases.others().count()))
    });
    // A shard that was being merged away needs no replacement.
    let owners: Vec<ShardId> =
        map.slot_counts().into_keys().filter(|it| lost.contains(it)).collect();
    let placements = plan::place(&situation, owners.len())?;
    let new = placements.into_iter().map(|nodes| plan::add_shard(map, nodes));
    let replacements = owners.into_iter().zip(new).collect();
    map.discard(lost, &replacements, &donors);
    Ok(format!("discarded the keys of {}; their slots restart empty", named(lost)))
}

/// Formats shard ids as command arguments.
pub(super) fn listed(shards: &BTreeSet<ShardId>) -> String {
    shards.iter().map(ShardId::to_string).collect::<Vec<_>>().join(" ")
}

/// Names shards in a sentence.
pub(super) fn named(shards: &BTreeSet<ShardId>) -> String {
    let plural = if shards.len() == 1 { "" } else { "s" };
    format!("shard{plural} {}", listed(shards).replace(' ', ", "))
}

impl ShardManager {
    /// Returns the leaderless shards with keys that have no majority without the nodes that
    /// `is_gone` selects.
    fn without_majority(
        &self,
        map: &ShardMap,
        seen: &ClusterView,
        is_gone: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<ShardId> {
        let empty = plan::empty_shards(map);
        let is_lost = |shard: &ShardId| {
            // Prefer the reported voters: during a move, the map names nodes that have no data yet.
            let (assigned, last) = (&map.shards[shard], self.statuses.last_quorum_status(*shard));
            let lacks_majority = |voters: &[NodeId]| {
                voters.iter().filter(|node| is_gone(**node)).count() * 2 >= voters.len()
            };
            match last {
                Some((_, led)) => lacks_majority(&led.voters),
                None => lacks_majority(&assigned.nodes) || assigned.seed.is_some_and(&is_gone),
            }
        };
        let leaderless = map.shards.keys().copied().filter(|shard| seen.working(*shard).is_none());
        leaderless.filter(|shard| !empty.contains(shard)).filter(is_lost).collect()
    }

    /// Returns the shards whose majority was removed from the cluster or replaced.
    pub(super) fn orphaned_shards(&self, map: &ShardMap, seen: &ClusterView) -> BTreeSet<ShardId> {
        let mut orphaned = self.without_majority(map, seen, |node| !seen.nodes.contains_key(&node));
        // The node of a restored shard may have yet to join.
        orphaned.retain(|shard| map.shards[shard].seed != Some(RESTORED_SEED));
        if !self.shards.first().replica().members().iter().all(|member| member.is_reachable()) {
            // Without a report, an absent member may be the source of an unfinished move.
            orphaned.retain(|shard| self.statuses.last_quorum_status(*shard).is_some());
        }
        orphaned
    }

    /// Discards shards on an operator's command, unless one may be merely electing a leader.
    pub(super) fn discard(
        &self,
        map: &mut ShardMap,
        seen: &ClusterView,
        shards: &BTreeSet<ShardId>,
    ) -> Result<String, String> {
        let lost = self.without_majority(map, seen, |node| seen.is_lost(node));
        for shard in shards.difference(&lost) {
            let led_at = self.statuses.last_quorum_status(*shard).map(|(at, _)| at);
            let is_recent =
                led_at.or(self.first_survey()).is_none_or(|at| self.now() - at < LOST_AFTER);
            let why = match () {
                () if !map.shards.contains_key(shard) => "is not a data shard".to_owned(),
                () if plan::empty_shards(map).contains(shard) => "has no slots".to_owned(),
                () if seen.working(*shard).is_some() => {
                    "has a leader, so it is not lost".to_owned()
                }
                () if is_recent => format!(
                    "may recover: try again once it has had no leader for {} seconds",
                    LOST_AFTER.as_secs()
                ),
                () => continue,
            };
            return Err(format!("nothing was discarded, because shard {shard} {why}"));
        }
        replace(map, seen, shards)
    }
}
