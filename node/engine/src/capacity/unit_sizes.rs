//! The accounted size of migration units.

use cairn_protocol::slot_map::{Unit, UnitRange};
use cairn_store::Db;

use crate::entry::engine::Engine;
use crate::keyspace::ownership::databases_in;

/// Status reports are frequent, and a shard can have millions of databases.
const SAMPLED_DATABASES: usize = 256;

impl Engine {
    /// Returns how much of the shard's content these units are. A sharded database's indexes
    /// are apportioned by size, and unreadable parts count as empty. The keys of a group count as
    /// part of their slot, if the shard has that.
    pub fn bytes_in_units(&self, run: UnitRange) -> u64 {
        let (view, db) = (self.store.view(), Db(run.first.db()));
        let key_bytes: u64 = match view.is_empty(db) || !self.units.sharded().contains(db.0) {
            true => 0,
            false => {
                let is_main = run.first.series() == self.units.groups().main_series(db.0);
                let slots = self.units.slots_with_keys(run);
                let own =
                    slots.filter(|(unit, slot)| is_main || !self.units.shares_slot(*unit, *slot));
                own.map(|(_, slot)| view.slot_bytes(db, slot)).sum()
            }
        };
        let share = key_bytes as f64 / view.content_bytes(db).max(1) as f64;
        let index_bytes = (share * view.content_bytes(db.derived()) as f64) as u64;
        let is_whole =
            |db: &Db| !self.units.sharded().contains(db.0) && run.contains(Unit::of_family(db.0));
        let whole = Db::classic().filter(is_whole).map(|db| view.bytes_with_derived(db));
        let in_table = databases_in(&view, run).unwrap_or_default().into_iter();
        let in_table = in_table.map(|db| view.db_totals(db).map_or(0, |totals| totals.bytes));
        key_bytes + index_bytes + whole.chain(in_table).sum::<u64>()
    }

    /// Returns the size of the largest family among the first databases beyond 15.
    pub fn largest_family_bytes(&self) -> u64 {
        let (mut family, mut largest_bytes, mut seen) = ((Unit::default(), 0), 0, 0);
        // Unreadable parts count as empty.
        let _ = self.store.view().databases(0, &mut |db, view| {
            let (unit, bytes) = (Unit::of_family(db.0), view.db_totals(db)?.bytes);
            family = (unit, if family.0 == unit { family.1 + bytes } else { bytes });
            largest_bytes = largest_bytes.max(family.1);
            seen += 1;
            Ok(seen < SAMPLED_DATABASES)
        });
        largest_bytes
    }

    /// Returns the size of the units that are being imported, or were released and not yet deleted.
    pub fn bytes_in_transit(&self) -> u64 {
        let hidden = self.units.runs().filter(|(_, state)| state.is_hidden());
        hidden.map(|(run, _)| self.bytes_in_units(run)).sum()
    }

    /// Counts import transactions, so that [`Self::bytes_in_transit`] can be cached between them.
    pub fn imports_applied(&self) -> u64 {
        self.admission.imports_applied
    }
}
