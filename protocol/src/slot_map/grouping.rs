//! Adds [key groups](super::key_groups) to the map and removes them. No migration may be in
//! progress, and each change starts the one that it needs.

use super::key_groups::{KeyGroup, KeyPattern, without_redundant};
use super::{RangeOwner, ShardMap, Unit, UnitRange};
use crate::slot::{SLOTS, SlotId, slot_of};

/// Maximum number of groups in a database. It leaves one series for the keys that join a group.
pub const GROUPS_MAX: usize = Unit::GROUP_SERIES - 1;
/// Maximum number of patterns in a database, with each of which a key may be compared.
pub const PATTERNS_MAX: usize = 128;

impl ShardMap {
    /// Makes one group of `patterns` and of all groups that they overlap. Returns its anchor.
    ///
    /// # Errors
    /// Why that is not possible.
    pub fn add_group(
        &mut self,
        db: u64,
        patterns: &[KeyPattern],
        is_learned: bool,
    ) -> Result<SlotId, String> {
        let known: Vec<&KeyGroup> = self.groups.of(db).collect();
        let is_joined = |group: &KeyGroup| {
            group.patterns.iter().any(|old| patterns.iter().any(|new| new.overlaps(old)))
        };
        let joined: Vec<&KeyGroup> = known.iter().copied().filter(|it| is_joined(it)).collect();
        let old = || known.iter().flat_map(|group| &group.patterns);
        let mut new = without_redundant(patterns.to_vec());
        new.retain(|pattern| !old().any(|old| old.includes(pattern)));
        let first = patterns.first().ok_or("a key group needs a pattern")?;
        if !self.sharded.contains(db) {
            return Err(format!("database {db} is not sharded, so its keys are together already"));
        }
        if self.groups.total(db).is_some() {
            return Err(format!("all keys of database {db} are migrating: try again afterward"));
        }
        if joined.is_empty() && known.len() >= GROUPS_MAX
            || old().count() + new.len() > PATTERNS_MAX && *first != KeyPattern::total()
        {
            return Err(format!(
                "a database can have {GROUPS_MAX} key groups and {PATTERNS_MAX} patterns at most: \
                 remove a group, or use a shorter prefix"
            ));
        }
        let slots = (slot_of(first.as_bytes()).get()..SLOTS).chain(0..).filter_map(SlotId::new);
        let mut free = slots.filter(|slot| known.iter().all(|group| group.anchor != *slot));
        let anchor = joined.first().map(|group| group.anchor).or_else(|| free.next());
        let series = Unit::group_series(db).find(|it| known.iter().all(|old| old.series != *it));
        let (anchor, series) = anchor.zip(series).ok_or("a key group is still changing")?;
        let is_learned = is_learned && joined.iter().all(|group| group.is_learned);
        if !new.is_empty() {
            self.owned.extend(self.like_slots(db, series));
            self.owned.sort_by_key(|owned| owned.run);
        }
        self.groups.change(|groups, since| {
            for group in groups.iter_mut().filter(|group| group.db() == db && is_joined(group)) {
                (group.anchor, group.is_learned) = (anchor, is_learned);
            }
            let group =
                KeyGroup { series, since, anchor, is_learned, is_leaving: false, patterns: new };
            groups.extend(Some(group).filter(|group| !group.patterns.is_empty()));
        });
        self.follow_anchors();
        self.settle_groups();
        Ok(anchor)
    }

    /// Whether one group has all keys that match `patterns`.
    #[must_use]
    pub fn has_group(&self, db: u64, patterns: &[KeyPattern]) -> bool {
        self.groups.of(db).any(|group| {
            patterns.iter().all(|pattern| group.patterns.iter().any(|it| it.includes(pattern)))
        })
    }

    /// Starts returning the keys of the group that has `pattern` to the owners of their slots, and
    /// returns all its patterns.
    ///
    /// # Errors
    /// There is no such group.
    pub fn remove_group(
        &mut self,
        db: u64,
        pattern: &KeyPattern,
    ) -> Result<Vec<KeyPattern>, String> {
        let group = self.groups.of(db).find(|group| group.patterns.contains(pattern)).cloned();
        let group = group
            .ok_or_else(|| format!("no key group of database {db} has the pattern '{pattern}'"))?;
        let before = self.owner(group.units().first).shard;
        let spread = self.like_slots(db, group.series).into_iter();
        self.owned.retain(|owned| owned.run.first.series() != group.series);
        self.owned.extend(spread.map(|owned| RangeOwner { before, ..owned }));
        self.owned.sort_by_key(|owned| owned.run);
        self.groups.change(|groups, _| {
            groups.iter_mut().for_each(|it| it.is_leaving |= it.series == group.series);
        });
        self.settle_groups();
        Ok(group.patterns)
    }

    /// Once no keys migrate, forgets the groups that have left, and unites those with one anchor.
    /// No key changes its shard.
    pub fn settle_groups(&mut self) {
        if self.is_migrating() {
            return;
        }
        let mut settled: Vec<KeyGroup> = Vec::new();
        for group in self.groups.all().iter().filter(|group| !group.is_leaving) {
            match settled.iter_mut().find(|it| (it.db(), it.anchor) == (group.db(), group.anchor)) {
                Some(it) => *it = it.clone().united(group.clone()),
                None => settled.push(group.clone()),
            }
        }
        if settled != self.groups.all() {
            self.owned.retain(|RangeOwner { run, .. }| {
                !run.first.is_grouped() || settled.iter().any(|it| it.series == run.first.series())
            });
            self.groups.change(|groups, _| *groups = settled);
        }
    }

    /// Starts the migration of each group to the shard that is assigned its anchor, or else its
    /// database's family if that is becoming whole.
    pub(super) fn follow_anchors(&mut self) {
        for group in self.groups.all() {
            let family = self.groups.total(group.db()).map(|_| Unit::of_family(group.db()));
            let shard = self.owner(family.unwrap_or(Unit::of_slot(0, group.anchor))).shard;
            for owned in self.owned.iter_mut().filter(|it| group.units().contains(it.run.first)) {
                owned.shard = shard;
            }
        }
    }

    /// Returns ranges that give each unit of `series` the owners that its slot has in `db`.
    pub(super) fn like_slots(&self, db: u64, series: u8) -> Vec<RangeOwner> {
        let copy = |owned: &RangeOwner| {
            let run = owned.run.intersection(UnitRange::of_series(db as u8))?;
            Some(RangeOwner { run: run.with_series(series), ..*owned })
        };
        self.owned.iter().filter_map(copy).collect()
    }

    /// Returns `unit`, or the one that has its keys if its series no longer exists.
    #[must_use]
    pub fn successor_of(&self, unit: Unit) -> Unit {
        let exists = self.all_units().any(|range| range.contains(unit));
        let slot = unit.as_slot().filter(|_| !exists);
        slot.map_or(unit, |slot| self.sharded.unit_of_slot(unit.db(), slot))
    }

    /// Iterates over ranges that cover all units, in order.
    pub fn all_units(&self) -> impl Iterator<Item = UnitRange> + use<> {
        let groups = self.groups.all().iter().map(KeyGroup::units);
        let mut all: Vec<UnitRange> = self.sharded.all_units().chain(groups).collect();
        all.sort_unstable();
        all.into_iter()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::ids::ShardId;

    fn patterns(words: &str) -> Vec<KeyPattern> {
        words.split(' ').map(|it| KeyPattern::new(it.as_bytes()).expect(it)).collect()
    }

    fn keys() -> impl Iterator<Item = String> {
        (0..200).flat_map(|n| ["a:", "a:b:", "b:", "c:", "a:{t}"].map(|it| format!("{it}{n}")))
    }

    /// Makes a change and completes its migration. Only that migration may move a key.
    pub fn change(map: &mut ShardMap, db: u64, change: impl FnOnce(&mut ShardMap)) {
        let owner = |map: &ShardMap, key: &str| map.owner(map.unit_of(db, key.as_bytes()));
        let old = map.clone();
        change(map);
        assert_eq!(ShardMap::decode(&map.encode()).as_ref(), Ok(&*map));
        let started = map.clone();
        started.owned().iter().for_each(|owned| map.mark_migrated(owned.run, owned.shard));
        map.settle_groups();
        assert_eq!(ShardMap::decode(&map.encode()).as_ref(), Ok(&*map));
        for key in keys().chain([String::new()]) {
            assert_eq!(owner(&started, &key).before, owner(&old, &key).shard, "{key}");
            assert_eq!(owner(&started, &key).shard, owner(map, &key).shard, "{key}");
        }
    }

    pub fn split(map: &mut ShardMap, count: u32) {
        (1..=count).for_each(|id| drop(map.shards.insert(ShardId(id), Default::default())));
        map.rebalance();
    }

    fn are_together(map: &ShardMap, one: &str, other: &str) -> bool {
        map.are_together(map.unit_of(0, one.as_bytes()), map.unit_of(0, other.as_bytes()))
    }

    #[test]
    fn groups_form_grow_follow_resharding_and_dissolve() {
        let mut map = ShardMap::unsharded(1);
        let add = |words| {
            move |map: &mut ShardMap| assert!(map.add_group(0, &patterns(words), true).is_ok())
        };
        change(&mut map, 0, add("a:b:*"));
        change(&mut map, 0, |map| split(map, 4));
        assert!(are_together(&map, "a:b:1", "a:b:2") && !are_together(&map, "a:b:1", "a:2"));
        change(&mut map, 0, add("b:*"));
        assert!(are_together(&map, "b:1", "b:2") && !are_together(&map, "b:1", "a:b:1"));
        change(&mut map, 0, add("a:* b:7"));
        assert_eq!(map.groups().all().len(), 1);
        assert_eq!(map.groups().all()[0].patterns, patterns("a:* b:*"));
        change(&mut map, 0, |map| split(map, 16));
        change(&mut map, 0, |map| map.shrink_evenly(3));
        assert!(are_together(&map, "a:1", "b:2") && !are_together(&map, "a:1", "a:{t}1"));
        change(&mut map, 0, |map| drop(map.remove_group(0, &patterns("b:*")[0]).unwrap()));
        assert!(map.groups().all().is_empty() && !are_together(&map, "a:1", "a:2"));
    }

    #[test]
    fn a_group_is_apart_while_it_migrates() {
        let mut map = ShardMap::unsharded(1);
        change(&mut map, 0, |map| split(map, 4));
        map.add_group(0, &patterns("a:*"), false).unwrap();
        let apart = keys().filter(|key| !are_together(&map, "a:0", key)).count();
        assert!(apart > 800, "{apart}");
    }

    #[test]
    fn groups_are_bounded_and_can_still_grow() {
        let mut map = ShardMap::unsharded(1);
        for n in 0..GROUPS_MAX {
            map.add_group(0, &patterns(&format!("g{n}:*")), false).unwrap();
        }
        let full = map.clone();
        assert!(map.add_group(0, &patterns("more"), false).is_err());
        assert!(map.add_group(1, &patterns("more"), false).is_err());
        assert!(map.remove_group(0, &patterns("g1:1")[0]).is_err());
        assert_eq!(map, full);
        map.add_group(0, &patterns("more g1:*"), true).unwrap();
        assert!(are_together(&map, "more", "g1:1"));
        assert!(map.groups().all().iter().all(|group| !group.is_learned));
    }
}
