//! The policies by which keys make room under a limit.

use crate::observe::recency::RecencyPolicy;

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
    /// Those unchanged for longest. No pool stores it.
    AllKeysLrm = 10,
    /// The same of those with a TTL.
    VolatileLrm = 11,
}

impl EvictionPolicy {
    /// Redis 7's names, in its order, and the later ones.
    pub const NAMES: [(&str, EvictionPolicy); 12] = [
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
        ("volatile-lrm", EvictionPolicy::VolatileLrm),
        ("allkeys-lrm", EvictionPolicy::AllKeysLrm),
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
            EvictionPolicy::AllKeysLrm | EvictionPolicy::VolatileLrm => RecencyPolicy::LastWrite,
            _ => RecencyPolicy::LastUse,
        }
    }

    pub(crate) fn only_expiring(self) -> bool {
        use EvictionPolicy as P;
        matches!(
            self,
            P::VolatileLru
                | P::VolatileLfu
                | P::VolatileLrfu
                | P::VolatileLrm
                | P::VolatileRandom
                | P::VolatileTtl
        )
    }
}
