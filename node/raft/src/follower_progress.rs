//! Tracks the replication progress of the followers that accept appends.
//!
//! openraft purges nothing while such a follower needs an entry in the purge range, so a
//! persistently slow follower would fill the leader's disk. The log is therefore purged only up to
//! the slowest follower. If one falls behind the purge point anyway, its appends are failed, and
//! openraft sends it a snapshot.

use std::collections::BTreeMap;

use cairn_protocol::ids::{LogIndex, NodeId};
use parking_lot::Mutex;

/// The refusal of a member that has discarded its pool. Leaders match this exact text.
pub const NEEDS_FULL_SYNC: &str = "this member has discarded its pool, and needs a full sync";

/// The replication progress of one group's followers.
#[derive(Debug, Default)]
pub struct FollowerPositions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The last entry of each follower whose last append succeeded.
    reached: BTreeMap<NodeId, LogIndex>,
    purged: LogIndex,
    is_full_sync_requested: bool,
}

impl FollowerPositions {
    /// Records a successful append. Returns false if the follower is behind the purge point, so
    /// that the append should be reported as failed. Never returns false twice in a row, so the
    /// follower progresses even if openraft has not seen the purge.
    pub(super) fn record_match(&self, node: NodeId, last: LogIndex) -> bool {
        let mut state = self.0.lock();
        let is_left_behind = state.reached.insert(node, last).is_some() && last < state.purged;
        if is_left_behind {
            state.reached.remove(&node);
        }
        !is_left_behind
    }

    /// Records a [`NEEDS_FULL_SYNC`] refusal.
    pub(super) fn request_full_sync(&self) {
        self.0.lock().is_full_sync_requested = true;
    }

    /// Returns whether a follower has requested a full sync since the last call.
    pub fn take_full_sync_request(&self) -> bool {
        std::mem::take(&mut self.0.lock().is_full_sync_requested)
    }

    /// Stops tracking a follower that is not accepting appends.
    pub(super) fn forget(&self, node: NodeId) {
        self.0.lock().reached.remove(&node);
    }

    /// Returns the last index of the slowest follower that is not behind the purge point.
    pub fn slowest(&self) -> Option<LogIndex> {
        let state = self.0.lock();
        state.reached.values().copied().filter(|last| *last >= state.purged).min()
    }

    /// Records the last purged index. Followers that are behind it no longer hold back purging.
    pub fn set_purged(&self, upto: LogIndex) {
        self.0.lock().purged = upto;
    }
}
