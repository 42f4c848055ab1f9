//! The initial sync of a new replica.
//!
//! Its node may have been in the same group before. The log that it receives then starts with that
//! old membership, so for a while it could take itself for a voter, even the only one, and lead a
//! separate group. It therefore does not campaign until it has all entries up to the first commit
//! index it received. A marker file preserves this across restarts. The marker is removed before
//! that progress is acknowledged, and so before the replica's vote is needed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The state of a replica's initial sync.
#[derive(Debug, Default)]
pub(super) struct InitialSync {
    is_on: AtomicBool,
    /// The first commit index received; 0 until then.
    upto: AtomicU64,
}

impl InitialSync {
    /// Creates the state at startup.
    pub fn new(is_on: bool) -> InitialSync {
        InitialSync { is_on: is_on.into(), upto: AtomicU64::new(0) }
    }

    /// Whether the initial sync is in progress.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Marks the initial sync as complete.
    pub fn end(&self) {
        self.is_on.store(false, Ordering::Release);
    }

    /// Whether a log that ends at `last` completes the sync. `committed` is the leader's commit
    /// index.
    pub fn ends_with(&self, committed: u64, last: u64) -> bool {
        let first = self.upto.compare_exchange(0, committed, Ordering::AcqRel, Ordering::Acquire);
        last >= first.map_or_else(|upto| upto, |_| committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_at_the_first_commit_index_received() {
        let sync = InitialSync::new(true);
        assert!(!sync.ends_with(47, 3));
        assert!(!sync.ends_with(60, 46));
        assert!(sync.ends_with(90, 47));
    }
}
