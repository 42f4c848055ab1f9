//! This node's part in a shard's Raft group. It knows nothing of the engine or of submissions, and
//! never runs the executor's tasks.

mod copied_state;
mod elections;
mod initial_sync;
mod leadership;
mod membership;
mod status;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use cairn_protocol::cluster::Request;
use cairn_protocol::cluster::message::{AppendEntries, LogId, Vote};
use cairn_protocol::ids::{LogIndex, ShardId};

use self::elections::Elections;
use self::leadership::Leadership;
pub use self::leadership::Role;
use self::membership::Membership;
pub use self::status::{GroupMember, GroupStatus};
use cairn_raft::append_pacing::Pacing;
use cairn_raft::consensus::Consensus;
use cairn_raft::follower_progress::FollowerPositions;
use cairn_raft::lease::LeaderView;
use cairn_raft::log_store::LogStore;
use cairn_raft::network::Network;
use cairn_raft::quorum_check::QuorumCheck;
use cairn_raft::runtime::Executor;
use cairn_raft::standalone::StandaloneLeader;
use cairn_raft::state_machine::GroupError;
use cairn_raft::timeouts::Timeouts;
use cairn_transport::SharedTransport;

/// A leader's vote and commit index.
pub(super) type Commit = (Vote, LogId);

/// A shard's Raft group, as seen by this node.
pub struct RaftGroup {
    shard: ShardId,
    executor: Arc<Executor>,
    /// Set on a cluster member.
    consensus: OnceLock<Consensus>,
    /// Replaces `consensus` on a standalone node.
    standalone: OnceLock<Arc<StandaloneLeader>>,
    view: LeaderView,
    /// Tracks whether this leader still has a quorum.
    quorum: Arc<QuorumCheck>,
    pacing: Arc<Pacing>,
    timeouts: Timeouts,
    /// The peer transport.
    transport: OnceLock<SharedTransport>,
    membership: Membership,
    leadership: Leadership,
    elections: Elections,
    stopped: AtomicBool,
    stop_reason: OnceLock<GroupError>,
}

impl RaftGroup {
    pub(super) fn new(
        shard: ShardId,
        executor: &Arc<Executor>,
        timeouts: Timeouts,
        pacing: Pacing,
        is_in_initial_sync: bool,
    ) -> RaftGroup {
        RaftGroup {
            shard,
            executor: Arc::clone(executor),
            consensus: OnceLock::new(),
            standalone: OnceLock::new(),
            view: LeaderView::default(),
            quorum: Arc::new(QuorumCheck::new(timeouts)),
            pacing: Arc::new(pacing),
            timeouts,
            transport: OnceLock::new(),
            membership: Membership::default(),
            leadership: Leadership::default(),
            elections: Elections::new(is_in_initial_sync),
            stopped: AtomicBool::new(false),
            stop_reason: OnceLock::new(),
        }
    }

    /// Completes the startup of a standalone node. Call once.
    pub(super) fn set_standalone(&self, leader: Arc<StandaloneLeader>) {
        let _ = self.standalone.set(leader);
        self.view.set_standalone();
    }

    /// Attaches a member's transport, and returns openraft's network on top of it. Call once.
    pub(super) fn connect(
        &self,
        transport: SharedTransport,
        positions: Arc<FollowerPositions>,
        log: &LogStore,
    ) -> Network {
        let _ = self.transport.set(Arc::clone(&transport));
        let (quorum, pacing) = (Arc::clone(&self.quorum), Arc::clone(&self.pacing));
        Network::new(self.shard, transport, quorum, pacing, positions, log.steady(), self.timeouts)
    }

    /// Completes the startup of a member. Call once.
    pub(super) fn set_consensus(&self, consensus: Consensus) {
        let _ = self.consensus.set(consensus);
    }

    #[inline]
    pub(super) fn consensus(&self) -> Option<&Consensus> {
        self.consensus.get()
    }

    #[inline]
    pub(super) fn standalone(&self) -> Option<&Arc<StandaloneLeader>> {
        self.standalone.get()
    }

    #[inline]
    pub(super) fn transport(&self) -> Option<&SharedTransport> {
        self.transport.get()
    }

    #[inline]
    pub(super) fn view(&self) -> &LeaderView {
        &self.view
    }

    #[inline]
    pub(super) fn timeouts(&self) -> Timeouts {
        self.timeouts
    }

    #[inline]
    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn stop_reason(&self) -> Option<&GroupError> {
        self.stop_reason.get()
    }

    /// Marks this member as stopped. Returns false if it already was.
    pub(super) fn mark_stopped(&self, reason: String) -> bool {
        if self.stop_reason.set(GroupError { reason }).is_err() {
            return false;
        }
        self.stopped.store(true, Ordering::Release);
        if !self.view.is_standalone() {
            self.view.update(false, None, 0, None);
        }
        true
    }

    /// Advances openraft's commit index by feeding it the empty AppendEntries that the leader would
    /// send. Has no effect if the committed entry has not arrived.
    pub(super) fn inject_commit(
        &self,
        (vote, id): Commit,
        applied: LogIndex,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let consensus = self.consensus.get().filter(|_| applied < id.index)?;
        let status = consensus.status();
        let is_news = (status.term(), status.leader()) == (vote.term, vote.node)
            && status.committed() < Some(id.index);
        drop(status);
        let append = AppendEntries { vote, prev: Some(id), commit: Some(id), entries: Vec::new() };
        let (consensus, shard) = (is_news.then(|| consensus.clone())?, self.shard);
        Some(async move { drop(consensus.answer(shard, Request::Append(append)).await) })
    }

    /// Returns openraft's applied index.
    fn known_applied(&self) -> u64 {
        let applied = self.consensus.get().and_then(|consensus| consensus.status().applied());
        applied.map_or(0, |index| index.0)
    }
}
