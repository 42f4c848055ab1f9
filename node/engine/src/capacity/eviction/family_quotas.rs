//! Eviction from database families that exceed their own limit.

use std::collections::BTreeSet;

use cairn_store::Db;

use crate::capacity::eviction::{EvictingKeys, Eviction, Victims};
use crate::entry::engine::Engine;

/// Maximum families evicted from per entry.
const FAMILIES_PER_ENTRY: usize = 8;

impl Engine {
    /// Selects victims from over-quota families, skipping families with evictions pending in
    /// `going`.
    pub fn victims_over_quota(
        &self,
        samples: usize,
        draw: (u64, u64),
        going: &EvictingKeys,
    ) -> Victims {
        let losing: BTreeSet<Db> = going.iter().map(|(db, _)| db.family()).collect();
        let mut victims = Victims::default();
        for &family in self.over_quota.difference(&losing).take(FAMILIES_PER_ENTRY) {
            victims.join(self.victims_of_family(family, samples, draw));
        }
        victims
    }

    /// Selects victims that bring a family below its limit. Corruption is left for a later access
    /// to report.
    pub fn victims_of_family(&self, db: Db, samples: usize, draw: (u64, u64)) -> Victims {
        let excess = self.excess_of(db).ok().flatten();
        let Some((bytes, policy)) = excess else { return Victims::default() };
        self.choose_in_family(db, Eviction { policy, samples }, bytes, draw).unwrap_or_default()
    }
}
