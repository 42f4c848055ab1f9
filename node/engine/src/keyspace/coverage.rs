//! Checks that the shards which answered a command had each key of its database exactly once.
//!
//! A shard reports the ranges of slots that it serves. For each key group it adds where the group's
//! units differ from those, so a shard that has not learned of a group yet reports correctly too.
//! The differences of all shards must cancel out.

use std::collections::BTreeMap;

use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::{Unit, UnitRange};
use cairn_store::Db;

use super::ownership::{UnitState, Units};

/// Marks a pair that is no range. With a group's series in the low byte, it says that the shard has
/// one more of that group's units from the slot in the second half onward.
const MORE: u16 = 0x8000;
/// The same for one less.
const LESS: u16 = 0x8100;

/// Returns the ranges of a database's units that this shard serves, and its groups' differences.
pub(crate) fn own_units(units: &Units, db: Db) -> Vec<(u16, u16)> {
    let own = |range: UnitRange| {
        let own = units.runs_in(range).filter(|(_, state)| *state == UnitState::Owned);
        own.map(|(run, _)| (run.first.get(), run.last.get()))
    };
    if !units.sharded().contains(db.0) {
        return own(units.sharded().units_of(db.0)).map(|_| (0, SLOTS - 1)).collect();
    }
    let slots = UnitRange::of_series(units.groups().main_series(db.0));
    let mut all: Vec<_> = own(slots).collect();
    for group in units.groups().of(db.0).filter(|group| !group.is_total()) {
        let (more, less) = (MORE | u16::from(group.series), LESS | u16::from(group.series));
        all.extend(own(group.units()).flat_map(|(first, last)| [(more, first), (less, last + 1)]));
        all.extend(own(slots).flat_map(|(first, last)| [(less, first), (more, last + 1)]));
    }
    all
}

/// Returns the first slot from `from` on that the reports do not cover exactly once.
pub(crate) fn first_uncovered(reports: &[(u16, u16)], from: u16) -> Option<u16> {
    let mut steps = BTreeMap::from([((0, 0), -1), ((0, SLOTS), 1)]);
    let mut add =
        |series: u16, slot, step: i64| *steps.entry((series & 0xff, slot)).or_default() += step;
    for &(first, last) in reports {
        match first {
            LESS.. => add(first, last, -1),
            MORE.. => add(first, last, 1),
            _ => {
                add(0, first, 1);
                add(0, last.saturating_add(1), -1);
            }
        }
    }
    // The steps of each series sum to zero, so one running total serves for all.
    let (mut surplus, ends) = (0, steps.keys().skip(1));
    let spans = steps.iter().zip(ends).filter_map(|(((_, start), step), (_, end))| {
        surplus += step;
        (surplus != 0 && *end > from).then_some(from.max(*start))
    });
    spans.min()
}

/// Whether the reports cover a database exactly once: each of its slots, or its single unit.
pub fn covers_database(db: u64, reports: Vec<(u16, u16)>) -> bool {
    is_whole_database(db, &reports) || first_uncovered(&reports, 0).is_none()
}

/// Whether the ranges are the single unit of a whole database, as the previous release reports it.
fn is_whole_database(db: u64, runs: &[(u16, u16)]) -> bool {
    let whole = Unit::of_family(db).get();
    db != 0 && runs == [(whole, whole)]
}

/// Whether a shard has all keys of a database, so that it can answer alone.
pub(crate) fn owns_database(units: &Units, db: Db) -> bool {
    units.owns_all() || covers_database(db.0, own_units(units, db))
}
