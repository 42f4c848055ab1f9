//! Adds the effects of commands to a thread's metrics.

use cairn_engine::Effects;
use cairn_host::metrics::{Counter, ThreadMetrics};

/// Counts keyspace hits, misses and expirations.
#[inline(always)]
pub fn count_effects(stats: &ThreadMetrics, effects: &Effects) {
    let count = |counter, by: u32| {
        if by > 0 {
            stats.count(counter, by.into());
        }
    };
    count(Counter::keyspace_hits, effects.hits);
    count(Counter::keyspace_misses, effects.misses);
    count(Counter::expired_keys, effects.expired);
    count(Counter::expired_subkeys, effects.expired_fields);
}
