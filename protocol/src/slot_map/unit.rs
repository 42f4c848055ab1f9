//! Units, the granularity of ownership and migration.
//!
//! Every cluster has the *base* units: each hash slot of database 0 with the database families that
//! map to that slot, and each of the databases 1 to 15 with its family. Sharding one of those
//! databases adds a unit for each of its slots, and leaves its base unit without its keys. A
//! [key group](super::key_groups) likewise adds a unit for its keys in each slot. While database 0 is
//! whole, all its keys are in the base unit of its family, which is slot 0.

use std::fmt;

use crate::database::{self, CLASSIC};
use crate::slot::{SLOTS, SlotId, slot_of};

/// The databases that are divided by hash slot in a sharded cluster. It includes database 0 unless
/// [`with_zero`](Self::with_zero) has removed it, which sets bit 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardedDatabases(u16);

impl ShardedDatabases {
    /// Returns the set whose bit N stands for database N.
    #[must_use]
    pub const fn from_bits(bits: u16) -> ShardedDatabases {
        ShardedDatabases(bits & !1)
    }

    /// Returns the bits of the databases other than 0.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0 & !1
    }

    /// Returns the set with or without database 0.
    #[must_use]
    pub const fn with_zero(self, is_sharded: bool) -> ShardedDatabases {
        ShardedDatabases(self.bits() | !is_sharded as u16)
    }

    /// Whether `db` is sharded.
    #[must_use]
    #[inline]
    pub const fn contains(self, db: u64) -> bool {
        db < CLASSIC && (self.0 ^ 1) >> db & 1 == 1
    }

    /// Returns the set with the databases 1 to 15 of `other` too.
    #[must_use]
    pub const fn union(self, other: ShardedDatabases) -> ShardedDatabases {
        ShardedDatabases(self.0 | other.bits())
    }

    /// Iterates over the databases.
    pub fn all(self) -> impl Iterator<Item = u64> {
        (0..CLASSIC).filter(move |db| self.contains(*db))
    }

    /// Iterates over the databases other than 0.
    pub fn others(self) -> impl Iterator<Item = u64> {
        (1..CLASSIC).filter(move |db| self.contains(*db))
    }

    /// Returns the unit of a slot of a database, which lacks the slot's keys that are in groups.
    #[must_use]
    pub fn unit_of_slot(self, db: u64, slot: SlotId) -> Unit {
        if self.contains(db) { Unit::slot(db, slot) } else { Unit::of_family(db) }
    }

    /// Returns the units that hold the keys of a database, besides those of its key groups.
    #[must_use]
    pub fn units_of(self, db: u64) -> UnitRange {
        let first = self.unit_of_slot(db, SlotId::default());
        let number = if self.contains(db) { SLOTS - 1 } else { first.number };
        UnitRange { first, last: Unit { number, ..first } }
    }

    /// Whether `unit` can hold keys, as all can but the base unit of a sharded database from 1 to 15.
    #[must_use]
    pub const fn has_keys(self, unit: Unit) -> bool {
        unit.is_slot() || !self.contains(unit.db())
    }

    /// Whether `unit` holds all keys of [its database](Unit::db).
    #[must_use]
    pub fn is_whole(self, unit: Unit) -> bool {
        !self.contains(unit.db()) && unit == Unit::of_family(unit.db())
    }

    /// Iterates over the slots in which `unit` holds keys of [its database](Unit::db).
    pub fn slots_of(self, unit: Unit) -> impl ExactSizeIterator<Item = SlotId> {
        let slots = match self.contains(unit.db()) && unit.is_slot() {
            true => unit.number..unit.number + 1,
            false if self.is_whole(unit) => 0..SLOTS,
            false => 0..0,
        };
        slots.map(|slot| SlotId::new(slot).unwrap_or_default())
    }

    /// Iterates over ranges that cover all units but those of key groups, in order.
    pub(super) fn all_units(self) -> impl Iterator<Item = UnitRange> {
        [UnitRange::ALL].into_iter().chain(self.others().map(move |db| self.units_of(db)))
    }
}

/// Ignores databases above 15.
impl FromIterator<u64> for ShardedDatabases {
    fn from_iter<I: IntoIterator<Item = u64>>(databases: I) -> ShardedDatabases {
        let classic = databases.into_iter().filter(|db| *db < CLASSIC);
        ShardedDatabases::from_bits(classic.fold(0, |bits, db| bits | 1 << db))
    }
}

/// A migration unit: keys that always move between shards together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Unit {
    series: u8,
    number: u16,
}

impl Unit {
    /// Number of base units.
    pub const COUNT: u16 = SLOTS + CLASSIC as u16 - 1;
    /// The last base unit.
    pub const LAST: Unit = Unit { series: 0, number: Unit::COUNT - 1 };
    /// Number of series that a database has for key groups.
    pub(super) const GROUP_SERIES: usize = 15;

    /// Returns the base unit with this number, if it is in range.
    #[must_use]
    pub const fn new(number: u16) -> Option<Unit> {
        Unit::in_series(0, number)
    }

    /// Returns the unit with this [series](Self::series) and number, if they are in range.
    #[must_use]
    pub const fn in_series(series: u8, number: u16) -> Option<Unit> {
        let count = if series == 0 { Unit::COUNT } else { SLOTS };
        if number < count { Some(Unit { series, number }) } else { None }
    }

    #[inline]
    fn slot(db: u64, slot: SlotId) -> Unit {
        Unit { series: db as u8, number: slot.get() }
    }

    /// Returns a slot's unit in a series.
    #[must_use]
    #[inline]
    pub const fn of_series(series: u8, slot: SlotId) -> Unit {
        Unit { series, number: slot.get() }
    }

    /// Iterates over the series that a database has for key groups.
    pub(super) fn group_series(db: u64) -> impl Iterator<Item = u8> {
        (1..=Unit::GROUP_SERIES as u64).map(move |index| (index * CLASSIC + db) as u8)
    }

    /// Returns the base unit of a key. Only [`ShardMap::unit_of`](super::ShardMap::unit_of) knows
    /// of key groups and other sharded databases.
    #[must_use]
    pub fn of(db: u64, key: &[u8]) -> Unit {
        Unit::of_slot(db, slot_of(key))
    }

    /// Returns the base unit of a slot of a database.
    #[must_use]
    pub fn of_slot(db: u64, slot: SlotId) -> Unit {
        ShardedDatabases::default().unit_of_slot(db, slot)
    }

    /// Returns the unit of a database's family. A sharded database itself spans all slots.
    #[must_use]
    pub fn of_family(db: u64) -> Unit {
        match database::family(db) {
            whole @ 1..CLASSIC => Unit { series: 0, number: SLOTS + whole as u16 - 1 },
            _ => Unit::slot(0, database::slot(db)),
        }
    }

    /// Returns 0 for a base unit, and otherwise the database whose slot the unit is, plus a
    /// multiple of 16 for a key group.
    #[must_use]
    #[inline]
    pub const fn series(self) -> u8 {
        self.series
    }

    /// Returns the unit's number within its series.
    #[must_use]
    #[inline]
    pub const fn get(self) -> u16 {
        self.number
    }

    /// Whether the unit belongs to a key group.
    #[must_use]
    #[inline]
    pub const fn is_grouped(self) -> bool {
        self.series as u64 >= CLASSIC
    }

    /// Whether the unit is a hash slot rather than a whole database.
    #[must_use]
    pub const fn is_slot(self) -> bool {
        self.number < SLOTS
    }

    /// Returns the unit's database, from 0 to 15.
    #[must_use]
    pub const fn db(self) -> u64 {
        if self.is_slot() { self.series as u64 % CLASSIC } else { (self.number - SLOTS + 1) as u64 }
    }

    /// Returns the unit's hash slot, if it is one.
    #[must_use]
    pub fn as_slot(self) -> Option<SlotId> {
        SlotId::new(self.number)
    }
}

/// Formats as `SLOT` in database 0, and otherwise as `dbN` or `dbN:SLOT`, after `groupN:` in a
/// key group.
impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_grouped() {
            write!(f, "group{}:", u64::from(self.series) / CLASSIC)?;
        }
        match self.db() {
            0 => write!(f, "{}", self.number),
            db if self.is_slot() => write!(f, "db{db}:{}", self.number),
            db => write!(f, "db{db}"),
        }
    }
}

/// An inclusive range of units of one series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnitRange {
    /// The first unit.
    pub first: Unit,
    /// The last unit.
    pub last: Unit,
}

impl UnitRange {
    /// All base units.
    pub const ALL: UnitRange = UnitRange { first: Unit { series: 0, number: 0 }, last: Unit::LAST };

    /// The base units that are hash slots.
    pub const SLOTS: UnitRange = UnitRange::of_series(0);

    /// Returns the base units `first..=last`, or `None` if the range is empty or out of bounds.
    #[must_use]
    pub fn new(first: u16, last: u16) -> Option<UnitRange> {
        UnitRange::in_series(0, first, last)
    }

    /// Like [`Self::new`], for any series.
    #[must_use]
    pub fn in_series(series: u8, first: u16, last: u16) -> Option<UnitRange> {
        let (first, last) = (Unit::in_series(series, first)?, Unit::in_series(series, last)?);
        (first <= last).then_some(UnitRange { first, last })
    }

    /// Returns all slots of a series.
    #[must_use]
    pub const fn of_series(series: u8) -> UnitRange {
        UnitRange { first: Unit { series, number: 0 }, last: Unit { series, number: SLOTS - 1 } }
    }

    /// Returns the same slots in another series. The range must consist of slots.
    #[must_use]
    pub const fn with_series(self, series: u8) -> UnitRange {
        UnitRange { first: Unit { series, ..self.first }, last: Unit { series, ..self.last } }
    }

    /// Whether the range contains `unit`.
    #[must_use]
    pub fn contains(self, unit: Unit) -> bool {
        (self.first..=self.last).contains(&unit)
    }

    /// Iterates over the units.
    pub fn units(self) -> impl Iterator<Item = Unit> {
        (self.first.number..=self.last.number).map(move |number| Unit { number, ..self.first })
    }

    /// Iterates over the units that are hash slots, all of the first unit's database.
    pub fn slots(self) -> impl Iterator<Item = SlotId> {
        (self.first.number..=self.last.number).map_while(SlotId::new)
    }

    /// Returns the units in both ranges.
    #[must_use]
    pub fn intersection(self, other: UnitRange) -> Option<UnitRange> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(UnitRange { first, last })
    }

    /// Returns the number of units in both ranges.
    #[must_use]
    pub fn overlap(self, other: UnitRange) -> u16 {
        self.intersection(other).map_or(0, UnitRange::count)
    }

    /// Returns the part that precedes `unit`.
    #[must_use]
    pub fn before(self, unit: Unit) -> Option<UnitRange> {
        match self.last < unit {
            true => Some(self),
            false => (self.first < unit)
                .then(|| UnitRange { last: Unit { number: unit.number - 1, ..unit }, ..self }),
        }
    }

    /// Returns the part that follows `unit`.
    #[must_use]
    pub fn after(self, unit: Unit) -> Option<UnitRange> {
        let first = self.first.max(Unit { number: unit.number + 1, ..unit });
        (first <= self.last).then_some(UnitRange { first, ..self })
    }

    /// Returns the number of units.
    #[must_use]
    pub fn count(self) -> u16 {
        self.last.number - self.first.number + 1
    }
}

impl fmt::Display for UnitRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}
