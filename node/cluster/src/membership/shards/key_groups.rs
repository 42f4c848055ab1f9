//! Decides which [key groups](cairn_protocol::slot_map::KeyGroups) exist: those that an operator
//! adds, and those that nodes [propose](crate::routing::key_usage) and that are small enough.
//!
//! A change is one commit of the map, between migrations. The shards then move the keys as in any
//! resharding, so a new coordinator has nothing to resume.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_host::units::human_bytes;
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::{KeyGroup, KeyPattern, ShardMap, Unit};
use cairn_raft::runtime::Instant;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::operation::Failure;
use super::plan::ClusterView;
use super::{PendingEvent, ShardManager, reshard};
use crate::routing::ShardRoute;
use crate::routing::key_usage::Proposal;
use crate::routing::multi_shard::{Fanout, ShardReply, integer_in};

/// Interval between checks for proposals.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks whether a learned group has outgrown its shard.
const GROWTH_INTERVAL: Duration = Duration::from_secs(5);
/// How long a rejected proposal is ignored.
const REJECTED_FOR: Duration = Duration::from_secs(30);
/// How long the shards may take to report a size. The map cannot change meanwhile.
const SIZE_TIMEOUT: Duration = Duration::from_secs(2);
/// A group is learned up to this part of the smallest node's memory.
const LEARNED_DIVISOR: u64 = 8;
/// Beyond this part, no group is added, and a learned one is removed.
const OUTGROWN_DIVISOR: u64 = 2;
/// Gathering a group may fill a node this far, which is within its reserve.
const FILL_PERCENT: u64 = 103;
/// Number of removed patterns that the map remembers.
const UNGROUPED_MAX: usize = 256;

fn listed(patterns: &[KeyPattern]) -> String {
    patterns.iter().map(KeyPattern::to_string).collect::<Vec<_>>().join(" ")
}

fn smallest_capacity(seen: &ClusterView) -> u64 {
    seen.capacities().into_iter().min().unwrap_or(0)
}

/// Checks that keys can start to migrate now.
fn check_idle(map: &ShardMap, seen: &ClusterView) -> Result<(), String> {
    reshard::check_idle(map, seen)?;
    let is_known = |shard| seen.is_current(map, shard);
    match () {
        () if seen.has_snapshots(map) => {
            Err("there are snapshots, which block key migration: drop them first".to_owned())
        }
        () if map.shards.keys().copied().all(is_known) && map.recovering.is_empty() => Ok(()),
        () => Err("a shard has not caught up with the last change: try again".to_owned()),
    }
}

/// Whether a pattern overlaps one that an operator has removed.
fn is_ungrouped(map: &ShardMap, db: u64, patterns: &[KeyPattern]) -> bool {
    let mut removed = map.ungrouped.iter().filter(|it| it.0 == db);
    removed.any(|(_, removed)| patterns.iter().any(|pattern| pattern.overlaps(removed)))
}

impl ShardManager {
    /// Samples this node's scripts. As the coordinator, adds and removes learned groups.
    pub(super) async fn learn_key_groups(&self) {
        if !self.settings.learns_key_groups {
            return;
        }
        let (mut rejected, mut measured_at) = (BTreeMap::<Proposal, Instant>::new(), self.now());
        loop {
            self.sleep(POLL_INTERVAL).await;
            for router in self.shards.local().iter().filter(|it| it.replica().leads()) {
                let scripts = router.replica().read_data().command_samples.take();
                for keys in scripts {
                    self.shards
                        .note_used_together(&mut keys.iter().map(|(db, key)| (*db, &key[..])));
                }
            }
            let Some(map) = self.map().filter(|_| self.is_coordinator()) else { continue };
            let seen = self.cluster_view(&map);
            if check_idle(&map, &seen).is_err() {
                continue;
            }
            if self.now() - measured_at >= GROWTH_INTERVAL {
                measured_at = self.now();
                if self.remove_outgrown_group(&map, &seen).await {
                    continue;
                }
            }
            rejected.retain(|_, at| self.now() - *at < REJECTED_FOR);
            let mut open = self.open_proposals(&map).into_iter();
            let is_due =
                |it: &Proposal| map.sharded().contains(it.db) && !rejected.contains_key(it);
            let Some(proposal) = open.find(is_due) else { continue };
            let learned =
                self.change_groups(GroupChange::Learn(&proposal), &PendingEvent::default()).await;
            match learned {
                Ok(done) => tracing::info!("{done}"),
                Err(why) => {
                    tracing::debug!("no key group for {}: {why}", listed(&proposal.wide));
                    rejected.insert(proposal, self.now());
                }
            }
        }
    }

    /// Returns the proposals of all nodes that `map` neither has nor rules out.
    fn open_proposals(&self, map: &ShardMap) -> BTreeSet<Proposal> {
        let all = self.statuses.all().into_values().flat_map(|(_, status)| status.proposals);
        let is_open = |it: &Proposal| {
            self.settings.learns_key_groups
                && !map.has_group(it.db, &it.wide)
                && !is_ungrouped(map, it.db, &it.narrow)
        };
        all.filter(is_open).collect()
    }

    /// Removes a learned group that has become too large for one shard. Returns whether there was one.
    async fn remove_outgrown_group(&self, map: &ShardMap, seen: &ClusterView) -> bool {
        let max_bytes = smallest_capacity(seen) / OUTGROWN_DIVISOR;
        for group in map.groups().all().iter().filter(|group| group.is_learned) {
            if seen.bytes(map.owner(group.units().first).shard) > max_bytes
                && self.group_bytes(map, group).await.is_ok_and(|bytes| bytes > max_bytes)
                && let Ok(done) =
                    self.change_groups(GroupChange::Dissolve(group), &PendingEvent::default()).await
            {
                tracing::warn!("{done}, since they exceed {}", human_bytes(max_bytes));
                return true;
            }
        }
        false
    }

    /// Adds the proposed groups to the first map, so that their keys are never apart.
    pub(super) async fn add_initial_groups(&self, map: &mut ShardMap, seen: &ClusterView) {
        for proposal in self.open_proposals(map) {
            // The others remain proposed.
            let _ = self.learn_group(map, seen, &proposal).await;
        }
    }

    /// Commits a change of the groups, as the coordinator. Returns a one-line result.
    pub(super) async fn change_groups(
        &self,
        change: GroupChange<'_>,
        event: &PendingEvent,
    ) -> Result<String, String> {
        // No snapshot may be taken between the check for one and the commit.
        let _idle = self.lock_operations().await.map_err(Failure::into_text)?;
        let _guard = self.map_lock.lock().await;
        let (mut map, seen) = self.survey_for_change(true).await?;
        if map.shards.is_empty() {
            return Err("the data is in one shard, so all keys are together already".to_owned());
        }
        check_idle(&map, &seen)?;
        let spreading = |patterns: &[KeyPattern]| format!("spreading {} by slot", listed(patterns));
        let done = match change {
            GroupChange::Learn(proposal) => self.learn_group(&mut map, &seen, proposal).await?,
            GroupChange::Add(db, patterns) => {
                map.ungrouped
                    .retain(|it| it.0 != db || !patterns.iter().any(|new| new.overlaps(&it.1)));
                self.add_group(&mut map, &seen, (db, patterns), false).await?
            }
            GroupChange::Gather(db) => self.gather_database(&mut map, &seen, db)?,
            GroupChange::Dissolve(group) if map.groups().all().contains(group) => {
                spreading(&map.remove_group(group.db(), &group.patterns[0])?)
            }
            GroupChange::Dissolve(_) => return Err("the group has changed".to_owned()),
            GroupChange::Remove(db, pattern) => {
                let patterns = map.remove_group(db, pattern)?;
                map.ungrouped.extend(patterns.iter().map(|pattern| (db, pattern.clone())));
                map.ungrouped.drain(..map.ungrouped.len().saturating_sub(UNGROUPED_MAX));
                spreading(&patterns)
            }
        };
        self.commit_map(map, event).await.map(|()| done)
    }

    async fn learn_group(
        &self,
        map: &mut ShardMap,
        seen: &ClusterView,
        Proposal { db, wide, narrow }: &Proposal,
    ) -> Result<String, String> {
        let mut learned = Err("it exists already, or an operator has removed it".to_owned());
        for patterns in [wide, narrow] {
            if learned.is_err()
                && !map.has_group(*db, patterns)
                && !is_ungrouped(map, *db, patterns)
            {
                learned = self.add_group(map, seen, (*db, patterns), true).await;
            }
        }
        learned
    }

    /// Adds a group to `map` if it fits on its shard's nodes.
    async fn add_group(
        &self,
        map: &mut ShardMap,
        seen: &ClusterView,
        (db, patterns): (u64, &[KeyPattern]),
        is_learned: bool,
    ) -> Result<String, String> {
        if !Rule::KeyGroups.is_in(self.shards.first().replica().engine_version()) {
            return Err("key groups need all nodes to run this release: upgrade them".to_owned());
        }
        let mut changed = map.clone();
        let anchor = changed.add_group(db, patterns, is_learned)?;
        let parts = changed.groups().of(db).filter(|group| group.anchor == anchor);
        let group = parts.cloned().reduce(KeyGroup::united).ok_or("the group has no keys")?;
        let bytes = self.group_bytes(map, &group).await?;
        let shard = changed.owner(Unit::of_slot(0, anchor)).shard;
        let free = reshard::free_bytes(map, seen, FILL_PERCENT);
        let nodes = map.shards.get(&shard).into_iter().flat_map(|placed| &placed.nodes);
        let divisor = if is_learned { LEARNED_DIVISOR } else { OUTGROWN_DIVISOR };
        let limits = nodes.filter_map(|node| free.get(node).copied());
        let max_bytes = limits.fold(smallest_capacity(seen) / divisor, u64::min);
        let names = listed(&group.patterns);
        if bytes > max_bytes {
            return Err(format!(
                "{names} hold about {}, and one shard has space for a group of {}: use longer \
                 prefixes, or add memory",
                human_bytes(bytes),
                human_bytes(max_bytes)
            ));
        }
        *map = changed;
        Ok(format!("keeping {names} of database {db} together on shard {shard}"))
    }

    /// Estimates the size of a group's keys on all shards.
    async fn group_bytes(&self, map: &ShardMap, group: &KeyGroup) -> Result<u64, String> {
        let (spec, table) = (CommandId::InternalGroupSize.spec(), self.shards.table());
        let patterns = group.patterns.iter().map(KeyPattern::as_bytes);
        let words: Vec<&[u8]> = [spec.name.as_bytes()].into_iter().chain(patterns).collect();
        let (argv, fanout) = (Argv::from(&words[..]), Fanout::of_node(&self.shards, &self.stats));
        let first = ShardRoute::Local(self.shards.first().clone());
        let asks = map.shards_of(group.db()).into_iter().map(|shard| {
            let route = table.route(shard).unwrap_or(&first);
            fanout.ask(route, move |batch| batch.push_read(spec, group.db(), argv, false))
        });
        let answers = tokio::select! {
            biased;
            answers = join_all(asks) => Some(answers),
            () = self.sleep(SIZE_TIMEOUT) => None,
        };
        let bytes = |answers: Vec<Result<_, _>>| -> Option<u64> {
            let each = answers.into_iter().map(Result::ok);
            each.map(|it: Option<ShardReply>| integer_in(&it?.reply).ok().map(i64::unsigned_abs))
                .sum()
        };
        answers.and_then(bytes).ok_or_else(|| "a shard does not answer: try again".to_owned())
    }

    /// Describes the groups, and those that would be added if their database were sharded now.
    pub(super) fn group_report(&self, map: &ShardMap) -> Vec<Value> {
        let texts =
            |patterns: &[KeyPattern]| Vec::from_iter(patterns.iter().map(|it| it.to_string()));
        let describe = |group: &KeyGroup| {
            let shard = (!group.is_leaving).then(|| map.owner(group.units().first).shard.0);
            let state = match map.are_together(group.units().first, group.units().last) {
                _ if group.is_leaving => "spreading",
                true => "together",
                false => "gathering",
            };
            json!({
                "db": group.db(),
                "patterns": texts(&group.patterns),
                "shard": shard,
                "learned": group.is_learned,
                "state": state,
            })
        };
        let is_early = |it: &Proposal| map.shards.is_empty() || !map.sharded().contains(it.db);
        let early = self.open_proposals(map).into_iter().filter(is_early);
        let early = early.map(|it| (it.db, it.wide)).collect::<BTreeSet<_>>().into_iter();
        let proposed = early.map(|(db, patterns)| {
            json!({
                "db": db,
                "patterns": texts(&patterns),
                "shard": null,
                "learned": true,
                "state": "proposed",
            })
        });
        let groups = map.groups().all().iter().filter(|group| !group.is_total());
        groups.map(describe).chain(proposed).collect()
    }
}

/// A change of the key groups.
pub(super) enum GroupChange<'a> {
    /// An operator adds a group to this database.
    Add(u64, &'a [KeyPattern]),
    /// An operator removes the group that has this pattern.
    Remove(u64, &'a KeyPattern),
    Learn(&'a Proposal),
    /// Gathers all keys of this database, which then becomes whole.
    Gather(u64),
    /// Removes a group that has grown too large. It may be learned again once it is small.
    Dissolve(&'a KeyGroup),
}
