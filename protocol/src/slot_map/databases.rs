//! Shards one of the databases 0 to 15, and makes it whole again. No migration may be in progress.
//!
//! A database changes between the two only while one shard has all its keys: the owner of its family's
//! unit. Migration spreads them afterward, or gathers them before.

use super::key_groups::{KeyGroup, KeyPattern};
use super::{RangeOwner, ShardMap, Unit};
use crate::slot::SlotId;

impl ShardMap {
    /// Divides a whole database by slot.
    pub fn shard_database(&mut self, db: u64) {
        if self.sharded.contains(db) {
            return;
        }
        // The slots of database 0 have owners already, so its keys start in a group that dissolves.
        let series = Unit::group_series(0).next().filter(|_| db == 0).unwrap_or(db as u8);
        let before = self.owner(Unit::of_family(db)).shard;
        let slots = self.like_slots(0, series).into_iter();
        self.owned.extend(slots.map(|owned| RangeOwner { before, ..owned }));
        self.owned.sort_by_key(|owned| owned.run);
        if self.groups.is_made_whole(db) {
            self.groups.set_made_whole(db, false);
            self.groups.change(|groups, since| {
                groups.extend((db == 0).then(|| KeyGroup {
                    series,
                    since,
                    anchor: SlotId::default(),
                    is_learned: false,
                    is_leaving: true,
                    patterns: vec![KeyPattern::total()],
                }));
            });
        }
        self.index_sharded();
        self.settle_groups();
    }

    /// Starts to migrate all keys of a sharded database to one shard.
    ///
    /// # Errors
    /// Why that is not possible.
    pub fn gather_database(&mut self, db: u64) -> Result<(), String> {
        self.add_group(db, &[KeyPattern::total()], false).map(drop)
    }

    /// Returns a database that is being gathered, or is ready to be made whole.
    #[must_use]
    pub fn gathered_database(&self) -> Option<u64> {
        let mut groups = self.groups.all().iter();
        groups.find(|group| group.is_total() && !group.is_leaving).map(KeyGroup::db)
    }

    /// Makes a database whole, and drops its key groups. One shard must have all its keys.
    pub fn make_whole(&mut self, db: u64) {
        let is_kept = |unit: Unit| unit.series() == 0 || unit.db() != db;
        self.owned.retain(|owned| is_kept(owned.run.first));
        self.groups.set_made_whole(db, true);
        self.groups.change(|groups, _| groups.retain(|group| group.db() != db));
        self.index_sharded();
    }

    /// Derives the sharded databases from the units.
    pub(super) fn index_sharded(&mut self) {
        let series = self.owned.iter().map(|owned| u64::from(owned.run.first.series()));
        self.sharded =
            super::ShardedDatabases::from_iter(series).with_zero(!self.groups.is_made_whole(0));
    }
}

#[cfg(test)]
mod tests {
    use super::super::grouping::tests::{change, split};
    use super::*;

    #[test]
    fn any_database_becomes_whole_and_is_sharded_again() {
        for db in [0, 1, 15] {
            let mut map = ShardMap::unsharded(1);
            map.make_whole(0);
            change(&mut map, db, |map| split(map, 3));
            for shards in [5, 7] {
                assert_eq!(map.shards_of(db).len(), 1);
                change(&mut map, db, |map| map.shard_database(db));
                let patterns = [KeyPattern::new(b"a:*").unwrap()];
                change(&mut map, db, |map| assert!(map.add_group(db, &patterns, true).is_ok()));
                change(&mut map, db, |map| split(map, shards));
                assert_eq!((map.shards_of(db).len(), map.gathered_database()), (shards as _, None));
                change(&mut map, db, |map| map.gather_database(db).unwrap());
                assert_eq!(map.gathered_database(), Some(db));
                assert!(map.add_group(db, &patterns, true).is_err());
                change(&mut map, db, |map| map.make_whole(db));
                assert!(map.sharded().all().next().is_none() && map.groups().all().is_empty());
            }
        }
    }

    #[test]
    fn the_first_databases_start_on_different_shards() {
        let mut map = ShardMap::unsharded(1);
        map.make_whole(0);
        change(&mut map, 0, |map| split(map, 4));
        let owners = [0, 1, 2, 3].map(|db| map.owner(Unit::of_family(db)).shard.0);
        assert_eq!(owners, [1, 4, 3, 2]);
    }
}
