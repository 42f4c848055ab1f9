//! The shard map: key ownership and replica placement.
//!
//! A cluster that was never sharded has no map: its first shard owns all [units](Unit).

mod assignment;
mod databases;
mod grouping;
mod key_groups;
mod unit;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

pub use self::grouping::{GROUPS_MAX, PATTERNS_MAX};
pub use self::key_groups::{KeyGroup, KeyGroups, KeyPattern, PATTERN_BYTES_MAX, has_tag};
pub use self::unit::{ShardedDatabases, Unit, UnitRange};
use crate::ids::{NodeId, ShardId};
use crate::operation::{Action, Committed, Operation};

/// The first line of an encoded map, with the format version.
const FORMAT_HEADER: &str = "cairn-shards 1";
/// Maximum number of shards. Each costs memory on every node that hosts one of its replicas.
pub const SHARDS_MAX: usize = 1024;

/// The target placement of a shard's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardPlacement {
    /// The nodes assigned a replica of the shard.
    pub nodes: Vec<NodeId>,
    /// The node that bootstraps the shard's Raft group and adds the others; `None` once that is
    /// done.
    pub seed: Option<NodeId>,
}

/// The ownership of a range of units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeOwner {
    /// The range of units.
    pub run: UnitRange,
    /// The owner, or the target of a migration.
    pub shard: ShardId,
    /// The previous owner, which still holds the units that have not migrated yet.
    pub before: ShardId,
}

/// Maps keys to shards, and shards to nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardMap {
    /// Increases with each change.
    pub revision: u64,
    /// The target number of replicas per shard. Shards have fewer if there are not enough nodes.
    pub replicas: u16,
    /// Nodes being drained.
    pub draining: BTreeSet<NodeId>,
    /// The data shards. Excludes the first shard, which stores the cluster-wide metadata.
    pub shards: BTreeMap<ShardId, ShardPlacement>,
    /// The cluster-wide operation in progress. A new coordinator resumes it.
    pub operation: Option<Operation>,
    /// The last committed cluster-wide operation.
    pub committed: Committed,
    /// Whether the number of shards follows the data; `None` if it never has.
    pub is_auto: Option<bool>,
    /// The new shards that will take all their slots from one shard, each with that shard.
    pub splits: BTreeMap<ShardId, ShardId>,
    /// The migration targets that are assigned units of a discarded shard. Their sources create
    /// the units that they do not hold, empty.
    pub recovering: BTreeSet<ShardId>,
    /// How many times shards have been discarded.
    pub discards: u32,
    /// The patterns that an operator has removed from key groups, with their databases, oldest
    /// first. They are not learned again.
    pub ungrouped: Vec<(u64, KeyPattern)>,
    sharded: ShardedDatabases,
    groups: KeyGroups,
    /// Sorted ranges that cover every unit exactly once.
    owned: Vec<RangeOwner>,
}

/// A shard map parse error, with the offending line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseMapError(pub String);

impl ShardMap {
    /// Returns the map of a cluster that is about to be sharded: the first shard owns all units.
    #[must_use]
    pub fn unsharded(replicas: u16) -> ShardMap {
        let first = ShardId::FIRST;
        let owned = vec![RangeOwner { run: UnitRange::ALL, shard: first, before: first }];
        ShardMap { replicas, owned, ..ShardMap::default() }
    }

    /// Returns a map that only divides these databases by slot, and knows no owners or key groups.
    #[must_use]
    pub fn by_slot(sharded: ShardedDatabases) -> ShardMap {
        ShardMap { sharded, ..ShardMap::default() }
    }

    /// Returns the key groups.
    #[must_use]
    #[inline]
    pub fn groups(&self) -> &KeyGroups {
        &self.groups
    }

    /// Returns the unit of a key.
    #[must_use]
    #[inline]
    pub fn unit_of(&self, db: u64, key: &[u8]) -> Unit {
        self.groups.unit_of(self.sharded, db, key)
    }

    /// Whether one shard can execute a command on both units: they are the same, or in one key
    /// group that is not migrating.
    #[must_use]
    #[inline]
    pub fn are_together(&self, one: Unit, other: Unit) -> bool {
        let is_gathered =
            |owned: RangeOwner| owned.shard == owned.before && owned.run.contains(other);
        one == other || one.is_grouped() && is_gathered(self.owner(one))
    }

    /// Returns the ownership of all ranges, in order.
    #[must_use]
    pub fn owned(&self) -> &[RangeOwner] {
        &self.owned
    }

    /// Returns the databases that are divided by slot.
    #[must_use]
    #[inline]
    pub fn sharded(&self) -> ShardedDatabases {
        self.sharded
    }

    /// Returns the ownership of a unit. An unmapped unit belongs to the first shard.
    #[must_use]
    pub fn owner(&self, unit: Unit) -> RangeOwner {
        let at = self.owned.partition_point(|owned| owned.run.last < unit);
        let first = ShardId::FIRST;
        let nobody =
            RangeOwner { run: UnitRange { first: unit, last: unit }, shard: first, before: first };
        self.owned.get(at).copied().filter(|owned| owned.run.contains(unit)).unwrap_or(nobody)
    }

    /// Whether any units have yet to migrate.
    #[must_use]
    pub fn is_migrating(&self) -> bool {
        self.owned.iter().any(|owned| owned.shard != owned.before)
    }

    /// Whether the first shard still has units, as it does until the first split is complete.
    #[must_use]
    pub fn has_units_on_first(&self) -> bool {
        self.owned.iter().any(|owned| owned.before == ShardId::FIRST)
    }

    /// Whether one shard has all data, and no database but 0 is divided into units.
    #[must_use]
    pub fn is_undivided(&self) -> bool {
        let Some(RangeOwner { shard, .. }) = self.owned.first() else { return false };
        let is_there = |it: &RangeOwner| it.shard == *shard && it.before == *shard;
        self.owned.iter().all(|owned| is_there(owned) && owned.run.first.series() == 0)
    }

    /// Returns the shards that own units of a database, including migration sources and targets.
    #[must_use]
    pub fn shards_of(&self, db: u64) -> BTreeSet<ShardId> {
        let of_db = |RangeOwner { run, .. }: &&RangeOwner| {
            run.overlap(self.sharded.units_of(db)) > 0
                || run.first.is_grouped() && run.first.db() == db
        };
        self.owned.iter().filter(of_db).flat_map(|owned| [owned.shard, owned.before]).collect()
    }

    /// Records that these units have migrated to `shard`.
    pub fn mark_migrated(&mut self, run: UnitRange, shard: ShardId) {
        for owned in std::mem::take(&mut self.owned) {
            let is_target = owned.shard == shard && owned.before != shard;
            let Some(done) = owned.run.intersection(run).filter(|_| is_target) else {
                self.push(owned);
                continue;
            };
            let rest = |run| RangeOwner { run, ..owned };
            let parts = [
                owned.run.before(done.first).map(rest),
                Some(RangeOwner { run: done, shard, before: shard }),
                owned.run.after(done.last).map(rest),
            ];
            parts.into_iter().flatten().for_each(|part| self.push(part));
        }
    }

    /// Appends the next range. Slots join the previous one if possible; whole databases never do.
    fn push(&mut self, next: RangeOwner) {
        match self.owned.last_mut() {
            Some(last)
                if (last.shard, last.before) == (next.shard, next.before)
                    && last.run.last.series() == next.run.first.series()
                    && next.run.first.is_slot() =>
            {
                last.run.last = next.run.last;
            }
            _ => self.owned.push(next),
        }
    }

    /// Encodes the map as text, one record per line.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text =
            format!("{FORMAT_HEADER}\nrevision {}\nreplicas {}\n", self.revision, self.replicas);
        // Writing to a string does not fail.
        for node in &self.draining {
            let _ = writeln!(text, "draining {node}");
        }
        if let Some(Operation { id, action }) = &self.operation {
            let action = action.as_ref().map_or("prepare".to_owned(), Action::encode);
            let _ = writeln!(text, "operation {id} {action}");
        }
        if let Committed { revision: revision @ 1.., request } = self.committed {
            let _ = writeln!(text, "committed {revision} {request}");
        }
        for (shard, placed) in &self.shards {
            let _ = write!(text, "shard {shard}");
            for node in &placed.nodes {
                let _ = write!(text, " {node}");
            }
            if let Some(seed) = placed.seed {
                let _ = write!(text, " seed {seed}");
            }
            text.push('\n');
        }
        if let Some(is_auto) = self.is_auto {
            let _ = writeln!(text, "auto {is_auto}");
        }
        for (shard, parent) in &self.splits {
            let _ = writeln!(text, "split {shard} {parent}");
        }
        for shard in &self.recovering {
            let _ = writeln!(text, "recovering {shard}");
        }
        if self.discards > 0 {
            let _ = writeln!(text, "discards {}", self.discards);
        }
        text.push_str(&self.groups.encode());
        for (db, pattern) in &self.ungrouped {
            let _ = writeln!(text, "ungrouped {db} {}", pattern.encode());
        }
        for RangeOwner { run, shard, before } in &self.owned {
            let (first, last) = (run.first.get(), run.last.get());
            let _ = match run.first.series() {
                0 => writeln!(text, "units {first} {last} {shard} {before}"),
                series => writeln!(text, "slots {series} {first} {last} {shard} {before}"),
            };
        }
        text
    }

    /// Parses the output of [`ShardMap::encode`], ignoring lines added by newer builds.
    ///
    /// # Errors
    /// The malformed line.
    pub fn decode(text: &str) -> Result<ShardMap, ParseMapError> {
        let mut lines = text.lines();
        let head = lines.next().unwrap_or_default();
        if head != FORMAT_HEADER {
            return Err(ParseMapError(head.to_owned()));
        }
        let mut map = ShardMap::default();
        for line in lines {
            map.read_line(line).ok_or_else(|| ParseMapError(line.to_owned()))?;
        }
        map.index_sharded();
        let mut ranges = map.owned.iter().map(|owned| owned.run);
        for mut rest in map.all_units().map(Some) {
            while let Some(open @ UnitRange { first, .. }) = rest {
                let Some(run) = ranges.next().filter(|run| run.first == first) else {
                    return Err(ParseMapError(format!("units from {first} onward have no owner")));
                };
                rest = open.after(run.last);
            }
        }
        if let Some(run) = ranges.next() {
            return Err(ParseMapError(format!("units {run} have two owners")));
        }
        Ok(map)
    }

    fn read_line(&mut self, line: &str) -> Option<()> {
        let mut words = line.split(' ');
        match words.next()? {
            "revision" => self.revision = words.next()?.parse().ok()?,
            "replicas" => self.replicas = words.next()?.parse().ok()?,
            "draining" => {
                self.draining.insert(NodeId(words.next()?.parse().ok()?));
            }
            "auto" => self.is_auto = Some(words.next()?.parse().ok()?),
            "split" => {
                let mut shard = || words.next()?.parse().ok().map(ShardId);
                self.splits.insert(shard()?, shard()?);
            }
            "recovering" => {
                self.recovering.insert(ShardId(words.next()?.parse().ok()?));
            }
            "discards" => self.discards = words.next()?.parse().ok()?,
            "groups" | "group" | "whole" => self.groups.read_line(line)?,
            "ungrouped" => {
                let db = words.next()?.parse().ok()?;
                self.ungrouped.push((db, KeyPattern::decode(words.next()?)?));
            }
            // Stored by engines before 5.
            "rollback" => {
                let action = Some(Action::decode(&format!("r{}", words.next()?))?);
                self.operation = Some(Operation { id: 0, action });
            }
            "operation" => {
                let id = words.next()?.parse().ok()?;
                let action = match words.next()? {
                    "prepare" => None,
                    action => Some(Action::decode(action)?),
                };
                self.operation = Some(Operation { id, action });
            }
            "committed" => {
                let mut number = || words.next()?.parse().ok();
                self.committed = Committed { revision: number()?, request: number()? };
            }
            "shard" => {
                let shard = ShardId(words.next()?.parse().ok()?);
                let mut placed = ShardPlacement::default();
                while let Some(word) = words.next() {
                    match word {
                        "seed" => placed.seed = Some(NodeId(words.next()?.parse().ok()?)),
                        node => placed.nodes.push(NodeId(node.parse().ok()?)),
                    }
                }
                self.shards.insert(shard, placed);
            }
            kind @ ("units" | "slots") => {
                let series = if kind == "slots" { words.next()?.parse().ok()? } else { 0 };
                let mut number = || words.next()?.parse::<u32>().ok();
                let (first, last) = (number()?, number()?);
                let run =
                    UnitRange::in_series(series, first.try_into().ok()?, last.try_into().ok()?)?;
                let (shard, before) = (ShardId(number()?), ShardId(number()?));
                self.owned.push(RangeOwner { run, shard, before });
            }
            _ => {}
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slot::SLOTS;

    fn unit(number: u16) -> Unit {
        Unit::new(number).unwrap()
    }

    #[test]
    fn a_sharded_database_follows_the_slots_of_database_0() {
        let mut map = ShardMap::unsharded(3);
        let settle = |map: &mut ShardMap| {
            assert_eq!(ShardMap::decode(&map.encode()).as_ref(), Ok(&*map));
            for owned in map.owned().to_vec() {
                map.mark_migrated(owned.run, owned.shard);
            }
            for slot in UnitRange::ALL.slots() {
                let owner = |db| map.owner(map.sharded().unit_of_slot(db, slot)).shard;
                assert!(map.sharded().others().all(|db| owner(db) == owner(0)));
            }
        };
        map.shard_database(15);
        map.shards.extend((1..=5).map(|id| (ShardId(id), ShardPlacement::default())));
        map.rebalance();
        settle(&mut map);
        let source = map.owner(Unit::of_family(7)).shard;
        map.shard_database(7);
        assert!(map.sharded().units_of(7).units().all(|unit| map.owner(unit).before == source));
        settle(&mut map);
        map.shrink_evenly(3);
        settle(&mut map);
        assert_eq!([0, 1, 7, 15].map(|db| map.shards_of(db).len()), [3, 1, 3, 3]);
        assert!(ShardMap::decode(&map.encode().replacen("slots 7 0 ", "slots 7 1 ", 1)).is_err());
    }

    fn with_shards(map: &mut ShardMap, ids: std::ops::RangeInclusive<u32>) {
        for id in ids {
            let placed =
                ShardPlacement { nodes: vec![NodeId(1), NodeId(2)], seed: Some(NodeId(1)) };
            map.shards.insert(ShardId(id), placed);
        }
    }

    fn mark_all_migrated(map: &mut ShardMap) {
        for owned in map.owned().to_vec() {
            map.mark_migrated(owned.run, owned.shard);
        }
    }

    fn counts(map: &ShardMap) -> BTreeMap<u32, u32> {
        let mut counts = BTreeMap::new();
        for owned in map.owned() {
            *counts.entry(owned.shard.0).or_default() += u32::from(owned.run.count());
        }
        counts
    }

    #[test]
    fn keys_belong_to_their_slot_or_to_their_database() {
        assert_eq!(Unit::of(0, b"foo").get(), 12182);
        assert_eq!(Unit::of(0, b"{foo}1"), Unit::of(0, b"foo"));
        assert_eq!((Unit::of(1, b"a"), Unit::of(15, b"b")), (unit(SLOTS), Unit::LAST));
        let slots = |sharded: ShardedDatabases| {
            [unit(0), unit(5), Unit::LAST].map(|unit| sharded.slots_of(unit).len())
        };
        assert_eq!(slots(ShardedDatabases::default()), [1, 1, 16384]);
        assert_eq!(slots(ShardedDatabases::from_iter([15]).with_zero(false)), [16384, 0, 0]);
        assert_eq!((unit(5).to_string(), Unit::LAST.to_string()), ("5".into(), "db15".into()));
    }

    /// Rebalancing moves units only to shards with higher ids. The migrator relies on this to
    /// detect a stale map.
    #[test]
    fn units_only_go_to_newer_shards() {
        let (mut map, mut count) = (ShardMap::unsharded(3), 0);
        for more in [1, 1, 1, 4, 1, 7, 1, 1, 110, 1, 1] {
            with_shards(&mut map, count + 1..=count + more);
            count += more;
            map.rebalance();
            assert!(map.owned().iter().all(|owned| owned.shard >= owned.before), "{count} shards");
            mark_all_migrated(&mut map);
        }
    }

    #[test]
    fn splits_and_merges_of_uneven_shards_move_units_only_to_newer_shards() {
        let mut map = ShardMap::unsharded(3);
        let check = |map: &mut ShardMap, wanted: &[(u32, usize)]| {
            assert!(map.owned().iter().all(|owned| owned.shard >= owned.before));
            mark_all_migrated(map);
            let slots = map.slot_counts();
            map.shards.retain(|shard, _| slots.contains_key(shard));
            assert_eq!(slots.iter().map(|(id, n)| (id.0, *n)).collect::<Vec<_>>(), wanted);
        };
        with_shards(&mut map, 1..=2);
        map.rebalance();
        check(&mut map, &[(1, 8192), (2, 8192)]);
        with_shards(&mut map, 3..=5);
        map.splits.extend((3..=5).map(|shard| (ShardId(shard), ShardId(1))));
        map.rebalance();
        check(&mut map, &[(1, 2048), (2, 8192), (3, 2048), (4, 2048), (5, 2048)]);
        with_shards(&mut map, 6..=6);
        map.rebalance();
        check(&mut map, &[(1, 2048), (2, 4096), (3, 2048), (4, 2048), (5, 2048), (6, 4096)]);
        map.merge(ShardId(2), ShardId(6));
        check(&mut map, &[(1, 2048), (3, 2048), (4, 2048), (5, 2048), (6, 8192)]);
        map.shrink_evenly(3);
        check(&mut map, &[(4, 4096), (5, 4096), (6, 8192)]);
    }

    #[test]
    fn units_are_divided_evenly_and_few_of_them_move() {
        let mut map = ShardMap::unsharded(3);
        with_shards(&mut map, 1..=16);
        map.rebalance();
        assert!(map.is_migrating());
        assert_eq!(
            map.owner(unit(0)),
            RangeOwner {
                run: UnitRange::new(0, 1023).unwrap(),
                shard: ShardId(1),
                before: ShardId(0)
            }
        );
        assert!(counts(&map).values().all(|count| (1024..=1025).contains(count)));
        mark_all_migrated(&mut map);
        assert!(!map.is_migrating());
        let before = map.clone();
        with_shards(&mut map, 17..=20);
        map.rebalance();
        let moved: u32 = map
            .owned()
            .iter()
            .filter(|owned| owned.shard != owned.before)
            .map(|owned| u32::from(owned.run.count()))
            .sum();
        // Four of twenty shards are new.
        assert!((3276..=3290).contains(&moved), "{moved}");
        assert!(counts(&map).values().all(|count| (819..=821).contains(count)));
        mark_all_migrated(&mut map);
        map.rebalance();
        assert!(!map.is_migrating(), "an even map stays as it is");
        assert_ne!(before, map);
    }

    #[test]
    fn migration_completes_range_by_range() {
        let mut map = ShardMap::unsharded(1);
        with_shards(&mut map, 1..=2);
        map.rebalance();
        map.mark_migrated(UnitRange::new(10, 20).unwrap(), ShardId(1));
        let owner = |number| map.owner(unit(number));
        assert_eq!((owner(9).before, owner(10).before), (ShardId(0), ShardId(1)));
        assert_eq!((owner(20).before, owner(21).before), (ShardId(1), ShardId(0)));
        // Only the target shard can complete a migration.
        map.mark_migrated(UnitRange::new(30, 40).unwrap(), ShardId(2));
        assert_eq!(map.owner(unit(35)).before, ShardId(0));
    }

    #[test]
    fn maps_round_trip_and_malformed_ones_are_rejected() {
        let mut map = ShardMap::unsharded(3);
        with_shards(&mut map, 1..=3);
        map.draining.insert(NodeId(9));
        map.committed = Committed { revision: 5, request: u64::MAX };
        (map.revision, map.shards.get_mut(&ShardId(2)).unwrap().seed) = (7, None);
        map.rebalance();
        (map.is_auto, map.discards) = (Some(false), 2);
        map.splits.insert(ShardId(3), ShardId(1));
        map.recovering.insert(ShardId(2));
        let rollback = Some(Action::Rollback { name: b"a \n".to_vec(), drops_later: true });
        for (id, action) in [(6, None), (7, rollback.clone()), (0, rollback)] {
            map.operation = Some(Operation { id, action });
            assert_eq!(ShardMap::decode(&map.encode()).as_ref(), Ok(&map));
        }
        let text = map.encode();
        let stored = text.replace("\noperation 0 rd61200a\n", "\nrollback d61200a\n");
        assert_ne!(stored, text);
        assert_eq!(ShardMap::decode(&stored).as_ref(), Ok(&map), "as engine 4 stored it");
        assert!(ShardMap::decode(&format!("{text}later 5\n")).is_ok(), "a newer build says more");
        let cut = text.trim_end().rsplit_once('\n').unwrap().0;
        for bad in ["", "cairn-shards 2", cut, &text.replace("units 0 ", "units 1 ")] {
            assert!(ShardMap::decode(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_database_0_spans_shards() {
        let mut map = ShardMap::unsharded(1);
        with_shards(&mut map, 1..=4);
        map.rebalance();
        mark_all_migrated(&mut map);
        assert_eq!(map.shards_of(0).len(), 4);
        for db in 1..16 {
            assert_eq!(map.shards_of(db).len(), 1, "{db}");
        }
    }
}
