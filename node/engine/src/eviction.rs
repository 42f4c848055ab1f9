//! What to give up when memory is full: the choice, made by whoever proposes.
//!
//! It looks at the [record of use](crate::Recency), which is not replicated, so it is never made
//! while applying: the keys it names go into the log, and every replica deletes just those.

mod choice;
#[cfg(test)]
mod tests;
mod victims;

use cairn_store::{Db, StoreError};

use self::choice::Among;
pub use self::victims::{Going, Victims};
use crate::apply::Engine;
use crate::recency::RecencyPolicy;

/// Which keys make room when memory is full (`maxmemory-policy`). Pools store the numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// None: writes that need room are refused.
    #[default]
    NoEviction = 0,
    /// Those unused for longest.
    AllKeysLru = 1,
    /// Those used least often.
    AllKeysLfu = 2,
    /// Any.
    AllKeysRandom = 3,
    /// Of those with a deadline, the ones unused for longest.
    VolatileLru = 4,
    /// Of those with a deadline, the ones used least often.
    VolatileLfu = 5,
    /// Any with a deadline.
    VolatileRandom = 6,
    /// Those whose deadlines come first.
    VolatileTtl = 7,
    /// Those unused for longest, where each use lets a key stay longer.
    AllKeysLrfu = 8,
    /// The same of those with a deadline.
    VolatileLrfu = 9,
}

impl EvictionPolicy {
    /// Redis's names, in its order, and ours.
    pub const NAMES: [(&str, EvictionPolicy); 10] = [
        ("volatile-lru", EvictionPolicy::VolatileLru),
        ("volatile-lfu", EvictionPolicy::VolatileLfu),
        ("volatile-random", EvictionPolicy::VolatileRandom),
        ("volatile-ttl", EvictionPolicy::VolatileTtl),
        ("allkeys-lru", EvictionPolicy::AllKeysLru),
        ("allkeys-lfu", EvictionPolicy::AllKeysLfu),
        ("allkeys-random", EvictionPolicy::AllKeysRandom),
        ("noeviction", EvictionPolicy::NoEviction),
        ("volatile-lrfu", EvictionPolicy::VolatileLrfu),
        ("allkeys-lrfu", EvictionPolicy::AllKeysLrfu),
    ];

    /// The one that a pool stores as this number.
    pub(crate) fn of_number(number: u8) -> EvictionPolicy {
        let mut all = EvictionPolicy::NAMES.into_iter().map(|(_, policy)| policy);
        all.find(|policy| *policy as u8 == number).unwrap_or_default()
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        let named = EvictionPolicy::NAMES.iter().find(|(_, policy)| *policy == self);
        named.map_or("noeviction", |(name, _)| name)
    }

    /// The measure that the record of use keeps for it.
    pub fn recency(self) -> RecencyPolicy {
        match self {
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => RecencyPolicy::Frequency,
            EvictionPolicy::AllKeysLrfu | EvictionPolicy::VolatileLrfu => RecencyPolicy::Blend,
            _ => RecencyPolicy::LastUse,
        }
    }

    pub(crate) fn only_expiring(self) -> bool {
        use EvictionPolicy::{VolatileLfu, VolatileLrfu, VolatileLru, VolatileRandom, VolatileTtl};
        matches!(self, VolatileLru | VolatileLfu | VolatileLrfu | VolatileRandom | VolatileTtl)
    }
}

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
        match policy {
            EvictionPolicy::NoEviction => false,
            _ if policy.only_expiring() => {
                Db::classic().any(|db| view.expires(db) > 0) || view.totals().expires > 0
            }
            _ => Db::classic().any(|db| view.len(db) > 0) || view.totals().keys > 0,
        }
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
        self.choose(rules, bytes, (now_ms, seed), but, Among::All)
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
        self.choose(rules, bytes, draw, but, Among::Freeing)
    }

    /// The same among the keys of a database's family.
    pub(crate) fn choose_in_family(
        &self,
        db: Db,
        rules: Eviction,
        bytes: u64,
        draw: (u64, u64),
    ) -> Result<Victims, StoreError> {
        self.choose(rules, bytes, draw, &Going::default(), Among::Family(db))
    }
}
