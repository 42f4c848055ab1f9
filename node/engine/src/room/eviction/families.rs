//! The keys that a family of databases gives up above its own limit.

use std::collections::BTreeSet;

use cairn_store::Db;

use crate::entry::engine::Engine;
use crate::room::eviction::{Eviction, Going, Victims};

/// Families that give up keys for one entry, at most.
const FAMILIES_AT_ONCE: usize = 8;

impl Engine {
    /// Keys of such families. A family is left alone while keys of it are among those that are `going`.
    pub fn victims_of_crowded(&self, samples: usize, draw: (u64, u64), going: &Going) -> Victims {
        let losing: BTreeSet<Db> = going.iter().map(|(db, _)| db.family()).collect();
        let mut victims = Victims::default();
        for &family in self.crowded.difference(&losing).take(FAMILIES_AT_ONCE) {
            victims.join(self.victims_of_family(family, samples, draw));
        }
        victims
    }

    /// Keys that bring the family of a database below its limit. Damage is told by whatever next meets it.
    pub fn victims_of_family(&self, db: Db, samples: usize, draw: (u64, u64)) -> Victims {
        let excess = self.excess_of(db).ok().flatten();
        let Some((bytes, policy)) = excess else { return Victims::default() };
        self.choose_in_family(db, Eviction { policy, samples }, bytes, draw).unwrap_or_default()
    }
}
