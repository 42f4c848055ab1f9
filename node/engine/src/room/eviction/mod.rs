//! What to give up when memory is full: the choice, made by whoever proposes.
//!
//! It looks at the [record of use](crate::Recency), which is not replicated, so it is never made
//! while applying: the keys it names go into the log, and every replica deletes just those.

mod choice;
pub(crate) mod families;
mod shares;
#[cfg(test)]
mod tests;
mod victims;

use cairn_store::{Db, StoreError};

use self::choice::Among;
use crate::entry::engine::Engine;
use crate::keyspace::policy::EvictionPolicy;

pub use self::victims::{Going, Victims};

/// How to choose.
#[derive(Debug, Clone, Copy, Default)]
pub struct Eviction {
    /// Which keys.
    pub policy: EvictionPolicy,
    /// How many are looked at for each that goes (`maxmemory-samples`).
    pub samples: usize,
}

impl Eviction {
    /// Whether it gives up anything at all.
    pub fn is_on(&self) -> bool {
        self.policy != EvictionPolicy::NoEviction
    }
}

impl Engine {
    /// Whether the shard has any key that this policy gives up.
    pub fn has_victims(&self, policy: EvictionPolicy) -> bool {
        let view = self.store.view();
        let has_some =
            |db| if policy.only_expiring() { view.expires(db) > 0 } else { view.len(db) > 0 };
        policy != EvictionPolicy::NoEviction
            && (Db::classic().any(has_some) || self.has_victims_in_table(policy))
    }

    /// Chooses keys that hold `bytes` of content at least, as far as there are such, and none of
    /// those in `but`. Keys that cannot be read are passed over.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the root of the databases is damaged.
    pub fn choose_victims(
        &self,
        rules: Eviction,
        bytes: u64,
        (now_ms, seed): (u64, u64),
        but: &Going,
    ) -> Result<Victims, StoreError> {
        self.choose_by_shares(rules, bytes, (now_ms, seed), but, false)
    }

    /// The same for room in the pool itself: none is chosen that a snapshot sees, or somebody who holds a
    /// root, for its place would not be free.
    ///
    /// # Errors
    /// As [`choose_victims`](Self::choose_victims).
    pub fn choose_for_space(
        &self,
        rules: Eviction,
        bytes: u64,
        draw: (u64, u64),
        but: &Going,
    ) -> Result<Victims, StoreError> {
        self.choose_by_shares(rules, bytes, draw, but, true)
    }

    /// The same among the keys of a database's family.
    pub(crate) fn choose_in_family(
        &self,
        db: Db,
        rules: Eviction,
        bytes: u64,
        draw: (u64, u64),
    ) -> Result<Victims, StoreError> {
        self.choose(rules, bytes, draw, &Going::default(), (Among::Family(db), false))
    }
}
