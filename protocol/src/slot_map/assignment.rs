//! Assigns units to shards.
//!
//! Units only ever go to shards with higher ids, by which a migration source recognizes a stale
//! map. The shard with the highest id is therefore never emptied, and no id is reused. The
//! exception is the first migration of a newly sharded database, whose source confirms the map, and
//! that of a changed key group, which the groups' revision fences.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;

use super::{RangeOwner, ShardMap, Unit, UnitRange};
use crate::ids::ShardId;
use crate::slot::SLOTS;

impl ShardMap {
    /// Returns the number of slots assigned to each shard that has any.
    #[must_use]
    pub fn slot_counts(&self) -> BTreeMap<ShardId, usize> {
        let mut counts = BTreeMap::new();
        for RangeOwner { run, shard, .. } in self.owned.iter().filter(|it| it.run.first.db() == 0) {
            *counts.entry(*shard).or_default() += usize::from(run.overlap(UnitRange::SLOTS));
        }
        counts
    }

    /// Returns the shards that have yet to be assigned their first units.
    #[must_use]
    pub fn new_shards(&self) -> BTreeSet<ShardId> {
        let newest_owner = self.owned.iter().map(|owned| owned.shard).max();
        self.shards.keys().copied().filter(|shard| Some(*shard) > newest_owner).collect()
    }

    /// Assigns units to the new shards. Those in [`ShardMap::splits`] share their parent's units
    /// equally, and the others take from the largest shards. No migration may be in progress.
    pub fn rebalance(&mut self) {
        let (mut new, mut owners) = (self.new_shards(), self.owners());
        let (slots, databases) = owners.split_at_mut(SLOTS.into());
        let splits = std::mem::take(&mut self.splits);
        for parent in splits.values().collect::<BTreeSet<_>>() {
            let children = new.extract_if(.., |shard| splits.get(shard) == Some(parent));
            let heirs: Vec<ShardId> = [*parent].into_iter().chain(children).collect();
            let count = slots.iter().filter(|owner| *owner == parent).count();
            for (at, owner) in slots.iter_mut().filter(|owner| *owner == parent).enumerate() {
                *owner = heirs[at * heirs.len() / count];
            }
            let databases = databases.iter_mut().filter(|owner| *owner == parent);
            databases.zip(heirs.iter().cycle()).for_each(|(owner, heir)| *owner = *heir);
        }
        if !new.is_empty() {
            let shards: Vec<ShardId> = self.shards.keys().copied().collect();
            for owners in [slots, databases] {
                share_out(owners, &shards, |shard, held, share| {
                    held < share && !new.contains(&shard)
                });
            }
        }
        self.migrate_to(owners);
    }

    /// Assigns the units of all but the `count` newest shards to those, smallest first. No
    /// migration may be in progress.
    pub fn shrink_evenly(&mut self, count: usize) {
        let skipped = self.shards.len().saturating_sub(count.max(1));
        let staying: Vec<ShardId> = self.shards.keys().copied().skip(skipped).collect();
        let mut owners = self.owners();
        let (slots, databases) = owners.split_at_mut(SLOTS.into());
        for owners in [slots, databases] {
            share_out(owners, &staying, |_, held, share| held > share);
        }
        self.migrate_to(owners);
    }

    /// Assigns the units of the older of two shards to the newer.
    pub fn merge(&mut self, one: ShardId, other: ShardId) {
        for owned in self.owned.iter_mut().filter(|owned| owned.shard == one.min(other)) {
            owned.shard = one.max(other);
        }
    }

    /// Removes the `lost` shards. Those that are assigned units must have `replacements`. The first
    /// of `donors` that is not a lost unit's target becomes its source.
    pub fn discard(
        &mut self,
        lost: &BTreeSet<ShardId>,
        replacements: &BTreeMap<ShardId, ShardId>,
        donors: &[ShardId],
    ) {
        for owned in &mut self.owned {
            if let Some(replacement) = replacements.get(&owned.shard) {
                owned.shard = *replacement;
                self.recovering.insert(owned.shard);
            }
            if lost.contains(&owned.before) {
                let donor = donors.iter().copied().find(|donor| *donor != owned.shard);
                owned.before = donor.unwrap_or(ShardId::FIRST);
                self.recovering.insert(owned.shard);
            }
        }
        self.shards.retain(|shard, _| !lost.contains(shard));
        self.recovering.retain(|shard| !lost.contains(shard));
        // New shards get no units once they are older than an owner.
        let new = self.new_shards();
        self.splits.retain(|shard, _| new.contains(shard));
        self.discards = self.discards.saturating_add(1);
    }

    /// Returns the assigned shard of each base unit.
    fn owners(&self) -> Vec<ShardId> {
        let all = self.owned.iter().flat_map(|owned| owned.run.units().map(|_| owned.shard));
        all.take(Unit::COUNT.into()).collect()
    }

    /// Starts the migration of each base unit to its shard in `owners`. The other units follow.
    fn migrate_to(&mut self, owners: Vec<ShardId>) {
        let before = self.owners();
        let mut grouped = std::mem::take(&mut self.owned);
        grouped.retain(|owned| owned.run.first.is_grouped());
        for (unit, (shard, before)) in UnitRange::ALL.units().zip(owners.into_iter().zip(before)) {
            self.push(RangeOwner { run: UnitRange { first: unit, last: unit }, shard, before });
        }
        for db in self.sharded.others() {
            self.owned.extend(self.like_slots(0, db as u8));
        }
        self.owned.extend(grouped);
        self.follow_anchors();
    }
}

/// Divides `owners` equally among `shards`, moving as few as possible. A shard keeps what it holds
/// instead if `is_exempt` says so, given that number and its share.
fn share_out(
    owners: &mut [ShardId],
    shards: &[ShardId],
    is_exempt: impl Fn(ShardId, usize, usize) -> bool,
) {
    let are_databases = owners.len() < SLOTS.into();
    let mut quotas: BTreeMap<ShardId, usize> = shards.iter().map(|shard| (*shard, 0)).collect();
    for owner in owners.iter() {
        quotas.entry(*owner).and_modify(|held| *held += 1);
    }
    let (mut sharing, mut total) = (shards.to_vec(), owners.len());
    while !sharing.is_empty() {
        let (share, more) = (total / sharing.len(), total % sharing.len());
        let shares = sharing.iter().zip(0..).map(|(it, at)| (*it, share + usize::from(at < more)));
        let (exempt, others): (Vec<_>, Vec<_>) =
            shares.partition(|(shard, share)| is_exempt(*shard, quotas[shard], *share));
        if exempt.is_empty() {
            quotas.extend(others);
            break;
        }
        total -= exempt.iter().map(|(shard, _)| quotas[shard]).sum::<usize>();
        sharing = others.into_iter().map(|(shard, _)| shard).collect();
    }
    let mut surplus = Vec::new();
    for owner in owners {
        match quotas.get_mut(owner) {
            Some(left @ 1..) => *left -= 1,
            _ => surplus.push(owner),
        }
    }
    let recipients = quotas.into_iter().flat_map(|(shard, left)| (0..left).zip(repeat(shard)));
    let mut recipients: Vec<_> = recipients.collect();
    if are_databases {
        // Applications use the lowest numbers, and the first shard has database 0 if that is whole.
        recipients.sort_by_key(|(turn, shard)| (*turn, Reverse(*shard)));
    }
    surplus.into_iter().zip(recipients).for_each(|(owner, (_, shard))| *owner = shard);
}
