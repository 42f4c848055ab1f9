//! How far the followers are that take this leader's appends.
//!
//! openraft purges nothing while such a follower needs an entry that is to go. One that is always slower than the
//! majority would so fill the leader's medium. Therefore the log is purged only up to the slowest, and one that is left
//! behind all the same has its appends broken off. openraft then sends it the pool.

use std::collections::BTreeMap;

use cairn_protocol::ids::{LogIndex, NodeId};
use parking_lot::Mutex;

/// The positions of one group's followers.
#[derive(Debug, Default)]
pub struct Positions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The last entry of each follower whose last append succeeded.
    reached: BTreeMap<NodeId, LogIndex>,
    purged: LogIndex,
}

impl Positions {
    /// Notes a successful append; false if it is to count as failed. That never happens twice in a row, so a follower
    /// gets on even if openraft has not heard of the purge.
    pub(super) fn note_reached(&self, node: NodeId, last: LogIndex) -> bool {
        let mut state = self.0.lock();
        let is_left_behind = state.reached.insert(node, last).is_some() && last < state.purged;
        if is_left_behind {
            state.reached.remove(&node);
        }
        !is_left_behind
    }

    /// Notes that a follower takes no appends for now.
    pub(super) fn forget(&self, node: NodeId) {
        self.0.lock().reached.remove(&node);
    }

    /// The last entry of the slowest follower that is not left behind.
    pub fn slowest(&self) -> Option<LogIndex> {
        let state = self.0.lock();
        state.reached.values().copied().filter(|last| *last >= state.purged).min()
    }

    /// Leaves the followers behind that lack this entry.
    pub fn note_purged(&self, upto: LogIndex) {
        self.0.lock().purged = upto;
    }
}
