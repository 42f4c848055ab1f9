//! The voters of the group, and whether this node is one of them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::consensus::RaftStatus;
use parking_lot::Mutex;

use super::RaftGroup;

/// The membership state that this node derives from its log.
#[derive(Default)]
pub(super) struct Membership {
    /// Whether this node has ever been a voter.
    has_voted: AtomicBool,
    /// This node was removed from the group.
    is_removed: AtomicBool,
    /// The voters of the last applied membership, cached so that readers do not wait for a slow
    /// apply.
    voters: Mutex<BTreeSet<NodeId>>,
    /// The log index of that membership, plus one; 0 if there is none.
    voters_from: AtomicU64,
}

impl Membership {
    pub(super) fn has_voted(&self) -> bool {
        self.has_voted.load(Ordering::Relaxed)
    }

    /// Caches the voters once their membership is applied.
    pub(super) fn cache_committed_voters(&self, shard: ShardId, status: &RaftStatus<'_>) {
        let (from, applied) =
            (status.members_from(), status.applied().map_or(0, |index| index.0 + 1));
        if from <= applied && from != self.voters_from.load(Ordering::Relaxed) {
            *self.voters.lock() = status.lasting_voters();
            self.voters_from.store(from, Ordering::Relaxed);
            self.detect_removal(shard, status);
        }
    }

    /// Detects that this node was removed: it was once a voter, but is not one in the newest
    /// membership. A removed node is kept as a learner until it has received that membership.
    pub(super) fn detect_removal(&self, shard: ShardId, status: &RaftStatus<'_>) {
        let (votes, from) = (status.will_vote(status.node()), status.members_from());
        // A new leader may truncate a joining node's promotion, which is not a removal.
        let is_sure =
            shard != ShardId::FIRST || from <= status.applied().map_or(0, |index| index.0) + 1;
        let has_voted = self.has_voted.fetch_or(votes && is_sure, Ordering::Relaxed);
        let is_out = has_voted && !votes;
        let is_news = is_out && !self.is_removed.load(Ordering::Relaxed);
        if is_news && shard == ShardId::FIRST {
            tracing::warn!(
                "this node was removed from its cluster: it no longer accepts commands. To \
                 rejoin, start it with an empty --dir"
            );
        }
        self.is_removed.store(is_out, Ordering::Relaxed);
    }
}

impl RaftGroup {
    /// Returns the voters of the applied membership; during joint consensus, those in both
    /// configurations. Never waits for an apply.
    pub fn committed_voters(&self) -> BTreeSet<NodeId> {
        match self.view.is_standalone() {
            true => self.members().into_iter().map(|member| member.node).collect(),
            false => self.membership.voters.lock().clone(),
        }
    }

    /// Returns the target voters of the latest membership in this node's log.
    pub fn newest_voters(&self) -> Vec<NodeId> {
        match self.consensus.get().filter(|_| !self.view.is_standalone()) {
            Some(consensus) => consensus.status().final_voters(),
            None => Vec::from_iter(self.committed_voters()),
        }
    }

    /// Whether the effective membership is committed. Until then, a departing member still votes on
    /// it.
    pub fn is_membership_committed(&self) -> bool {
        self.consensus.get().is_none_or(|consensus| {
            let status = consensus.status();
            status.members_from() <= status.applied().map_or(0, |index| index.0 + 1)
        })
    }

    /// Whether this node is a voter in the applied membership.
    pub fn is_voter(&self) -> bool {
        self.committed_voters().contains(&self.status().node)
    }

    /// Whether this node is a member, as far as it knows.
    pub fn is_member(&self) -> bool {
        if self.is_removed() {
            return false;
        }
        let Some(consensus) = self.consensus.get() else { return true };
        let status = consensus.status();
        status.has_member(status.node())
    }

    /// Whether `node` is a member, as far as this node knows.
    pub fn has_member(&self, node: NodeId) -> bool {
        self.consensus.get().is_none_or(|consensus| consensus.status().has_member(node))
    }

    /// Whether this node was removed from the group, as far as it knows.
    pub fn is_removed(&self) -> bool {
        self.membership.is_removed.load(Ordering::Relaxed)
    }

    pub(crate) fn has_committed_joint_config(&self) -> bool {
        self.consensus
            .get()
            .is_some_and(|consensus| consensus.status().has_committed_joint_config())
    }

    /// Records that this node has been a voter before.
    pub fn set_has_voted(&self) {
        self.membership.has_voted.store(true, Ordering::Relaxed);
    }
}
