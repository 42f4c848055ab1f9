//! Records when a shard's leaders applied each entry, which bounds the instant of a restore point.

use std::ops::RangeInclusive;

use cairn_protocol::ids::LogIndex;

/// The world time at which each entry was first applied on a leader, by index.
#[derive(Default)]
pub struct ApplyTimes(Vec<u64>);

impl ApplyTimes {
    pub(super) fn record(&mut self, applied: LogIndex, now: u64) {
        self.0.resize(self.0.len().max(applied.0 as usize + 1), now);
    }

    /// Returns the times at which `index` was the last applied entry, or `None` if it never was.
    pub fn while_last(&self, index: u64) -> Option<RangeInclusive<u64>> {
        let time = |index: u64| self.0.get(index as usize).copied();
        Some(time(index)?..=time(index + 1).unwrap_or(u64::MAX))
    }
}
