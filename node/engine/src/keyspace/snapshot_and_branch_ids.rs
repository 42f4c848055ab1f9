//! Tracks the numbers that families assign to snapshots and branches, so that none is reused.
//!
//! A family's counter is in its first root block and is deleted with the family. Keeping a counter
//! for every past family would grow without bound. Instead each unit has one row, which migrates
//! with it and survives FLUSHALL and rollbacks. The row holds the two highest family counters and a
//! floor above all others. A recreated family starts at the floor. The top two do not raise it, so
//! no single family can exhaust its neighbours' numbers. This is the Space-Saving summary of
//! Metwally, Agrawal and El Abbadi.

use cairn_protocol::slot_map::{Unit, UnitRange};
use cairn_store::{Db, StoreError, View};

use crate::keyspace::system_records::NUMBERS;

/// Units per system record. Keeps both the size and the number of records small.
const UNITS_PER_RECORD: u16 = 64;
/// Size of a row: the unit (u16), `is_rolled_back` (u16), the floor (u32), and two pairs of family
/// and counter (u32 each).
const ROW_BYTES: usize = 24;

/// A family and its next member number; 0 means unset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    family: u32,
    next: u32,
}

/// The counters of one unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Row {
    unit: u16,
    /// Whether a rollback of all data may have rewound the counters in root blocks.
    is_rolled_back: bool,
    floor: u32,
    /// The two highest family counters, in ascending order.
    farthest: [Count; 2],
}

impl Row {
    fn decode(bytes: &[u8; ROW_BYTES]) -> Row {
        let words = bytes.as_chunks().0;
        let word = |at: usize| u32::from_le_bytes(words[at]);
        Row {
            unit: word(0) as u16,
            is_rolled_back: word(0) >> 16 != 0,
            floor: word(1),
            farthest: [2, 4].map(|at| Count { family: word(at), next: word(at + 1) }),
        }
    }

    fn encode(&self) -> impl Iterator<Item = u8> + use<> {
        let ([low, high], head) =
            (self.farthest, u32::from(self.unit) | u32::from(self.is_rolled_back) << 16);
        let words = [head, self.floor, low.family, low.next, high.family, high.next];
        words.into_iter().flat_map(u32::to_le_bytes)
    }

    fn place_of(&self, family: u32) -> Option<usize> {
        self.farthest.iter().position(|count| count.family == family && count.next > 0)
    }

    /// Returns the next number to assign, given the root block's counter `own`.
    fn next(&self, family: u32, own: u32) -> u32 {
        match self.place_of(family) {
            Some(at) => own.max(self.farthest[at].next),
            None if own == 0 || self.is_rolled_back => own.max(self.floor),
            None => own,
        }
    }

    /// Records an increased counter.
    fn raise(&mut self, count: Count) {
        let at = self.place_of(count.family).unwrap_or_else(|| {
            self.floor = self.floor.max(count.next.min(self.farthest[0].next));
            0
        });
        if count.next > self.farthest[at].next {
            self.farthest[at] = count;
        }
        self.farthest.sort_by_key(|count| count.next);
    }
}

/// The rows of one record, sorted by unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberNumbers(Vec<Row>);

impl MemberNumbers {
    /// Loads the record that contains the row for `db`'s family.
    pub(crate) fn of(view: &View<'_>, db: Db) -> Result<MemberNumbers, StoreError> {
        MemberNumbers::at(view, &name_of(Unit::of_family(db.0).get()))
    }

    /// Loads the named record; empty if it is missing.
    pub(crate) fn at(view: &View<'_>, name: &[u8]) -> Result<MemberNumbers, StoreError> {
        let bytes = view.get(Db::STAGE, &view.key(name))?.map(|record| record.value().to_vec());
        Ok(MemberNumbers::decode(&bytes.transpose()?.unwrap_or_default()))
    }

    /// Loads the rows for the units in `run`, grouped by record.
    pub(crate) fn within(
        view: &View<'_>,
        run: UnitRange,
    ) -> Result<Vec<MemberNumbers>, StoreError> {
        let units = run.first.get()..=run.last.get();
        let of_record = |record: u16| {
            let mut rows = MemberNumbers::at(view, &name_of(record * UNITS_PER_RECORD))?;
            rows.0.retain(|row| units.contains(&row.unit));
            Ok(rows)
        };
        (units.start() / UNITS_PER_RECORD..=units.end() / UNITS_PER_RECORD).map(of_record).collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> MemberNumbers {
        MemberNumbers(bytes.as_chunks().0.iter().map(Row::decode).collect())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(Row::encode).collect()
    }

    /// Returns the record's name, or `None` if there are no rows.
    pub(crate) fn name(&self) -> Option<Vec<u8>> {
        self.0.first().map(|row| name_of(row.unit))
    }

    /// Returns the next number for a database's family. `own` is its root block's counter, or 0.
    pub(crate) fn next(&self, db: Db, own: u64) -> u64 {
        self.row_of(db).next(db.family().0 as u32, own as u32).into()
    }

    /// Records that a family has assigned the numbers below `next`. Returns false if already
    /// recorded.
    pub(crate) fn note(&mut self, db: Db, next: u64) -> bool {
        let is_news = next > self.next(db, 0);
        if is_news {
            let mut row = self.row_of(db);
            row.raise(Count { family: db.family().0 as u32, next: next as u32 });
            self.put(row);
        }
        is_news
    }

    /// Imports the rows of units migrating from another shard.
    pub(crate) fn import(&mut self, rows: &MemberNumbers) {
        rows.0.iter().for_each(|row| self.put(*row));
    }

    /// Flags every row after a rollback of all data, which may have rewound the counters in root
    /// blocks.
    pub(crate) fn rolled_back(mut self) -> MemberNumbers {
        self.0.iter_mut().for_each(|row| row.is_rolled_back = true);
        self
    }

    fn row_of(&self, db: Db) -> Row {
        let unit = Unit::of_family(db.0).get();
        let found = self.0.binary_search_by_key(&unit, |row| row.unit);
        found.map_or(Row { unit, ..Row::default() }, |at| self.0[at])
    }

    fn put(&mut self, row: Row) {
        match self.0.binary_search_by_key(&row.unit, |row| row.unit) {
            Ok(at) => self.0[at] = row,
            Err(at) => self.0.insert(at, row),
        }
    }
}

fn name_of(unit: u16) -> Vec<u8> {
    [NUMBERS, &(unit / UNITS_PER_RECORD).to_le_bytes()].concat()
}
