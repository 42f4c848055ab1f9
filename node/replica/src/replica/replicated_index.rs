//! Estimates the entries that all members have, so that they need not be retained.
//!
//! A restart reads the whole log, and beside a pool larger than memory it comes from the disk. A
//! follower knows only which members respond. A wrong estimate costs a full sync, and no data.

use std::collections::VecDeque;

use cairn_protocol::ids::LogIndex;

/// Time for a returning member to catch up.
const CATCH_UP_SECONDS: usize = 20;
/// Longer than it takes to notice that a member has failed.
const DELAY_SECONDS: usize = 5;

/// The indexes of the last seconds in which all members responded, newest first.
#[derive(Debug, Default)]
pub(super) struct ReplicatedIndex(VecDeque<LogIndex>);

impl ReplicatedIndex {
    /// Records this second's index, or `None` if a member is absent.
    pub(super) fn record(&mut self, index: Option<LogIndex>) {
        let Some(index) = index else { return self.0.clear() };
        self.0.push_front(index);
        self.0.truncate(CATCH_UP_SECONDS);
    }

    /// Returns the last entry that all members are expected to have.
    pub(super) fn get(&self) -> Option<LogIndex> {
        // A new leader learns of slow members, so a later index can be lower.
        let lowest = self.0.iter().take(DELAY_SECONDS + 1).min();
        lowest.copied().filter(|_| self.0.len() == CATCH_UP_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_trails_and_starts_over_after_an_absence() {
        let mut replicated = ReplicatedIndex::default();
        let mut record = |index: Option<u64>| {
            replicated.record(index.map(LogIndex));
            replicated.get().map(|index| index.0)
        };
        assert!((1..20).all(|index| record(Some(index)).is_none()));
        assert_eq!([20, 21, 3].map(|index| record(Some(index))), [15, 16, 3].map(Some));
        assert_eq!([None, Some(22)].map(record), [None, None]);
    }
}
