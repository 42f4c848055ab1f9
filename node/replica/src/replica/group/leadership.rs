//! This node's view of leadership: role, lease, quorum, and stepping down for a healthier member.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_protocol::cluster::Request;
use cairn_protocol::cluster::envelope::PREFERS_FOLLOWER;
use cairn_protocol::ids::{LogIndex, NodeId, Term};
use cairn_raft::consensus::{self, Consensus, RaftStatus};
use cairn_raft::lease::Lease;
use cairn_raft::runtime::Instant;
use cairn_store::StoreError;
use parking_lot::Mutex;

use super::{GroupMember, RaftGroup};
use crate::replica::apply_progress::Progress;
use crate::replica::shard_suffix;

/// How long a stopped member trusts a leader's last message.
const LEADER_HINT_TTL: Duration = Duration::from_secs(1);

/// Minimum interval between leadership transfers caused by a pool that is too corrupt to send as a
/// snapshot.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(60);

/// On a full disk: how long to wait for a leadership transfer, and the interval between attempts.
const TRANSFER_WAIT: Duration = Duration::from_secs(1);
const TRANSFER_INTERVAL: Duration = Duration::from_secs(30);

/// Entries by which a transfer target may lag. This many can be in flight on a high-latency link.
const MAX_TRANSFER_LAG: u64 = 256;

/// This node's role in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// This node leads.
    Leader,
    /// It follows the given leader, if one is known.
    Follower(Option<NodeId>),
}

impl Default for Role {
    fn default() -> Role {
        Role::Follower(None)
    }
}

/// Leadership state that openraft does not keep.
#[derive(Default)]
pub(super) struct Leadership {
    /// The last leader heard by a stopped member, and when.
    leader_hint: Mutex<Option<(NodeId, Instant)>>,
    /// When the pool was last reported as too corrupt to send as a snapshot.
    unsendable_at: Mutex<Option<Instant>>,
    /// When a leadership transfer was last requested because this node's disk is full.
    stepped_down_at: Mutex<Option<Instant>>,
    /// One plus the log index of the last membership whose addresses were passed to the transport.
    addresses_from: AtomicU64,
}

impl RaftGroup {
    /// Returns this node's role.
    pub fn role(&self) -> Role {
        match self.view.leads() {
            true => Role::Leader,
            false if self.is_stopped() => Role::Follower(self.leader_hint()),
            false => Role::Follower(self.view.leader()),
        }
    }

    /// Returns the leader that a stopped member heard recently.
    fn leader_hint(&self) -> Option<NodeId> {
        let (leader, at) = (*self.leadership.leader_hint.lock())?;
        (self.executor.now() - at < self.timeouts.scale(LEADER_HINT_TTL, 2)).then_some(leader)
    }

    /// Records the leader from a request to a stopped member.
    pub(crate) fn record_leader_hint(&self, request: &Request) {
        let vote = match request {
            Request::Append(append) => Some(append.vote),
            Request::Heartbeat(heartbeat) => {
                let own = heartbeat.groups.iter().find(|beat| beat.shard == self.shard);
                own.map(|beat| beat.vote)
            }
            _ => None,
        };
        if let Some(leader) = vote.filter(|vote| vote.committed).and_then(|vote| vote.node) {
            *self.leadership.leader_hint.lock() = Some((leader, self.executor.now()));
        }
    }

    /// Returns the read lease, if held. A read is valid only if [`Self::still_holds`] confirms
    /// the lease afterwards.
    #[inline]
    pub fn lease(&self) -> Option<Lease> {
        self.view.lease(|| self.executor.now())
    }

    /// Whether `lease`, obtained before a read, is still valid after it.
    #[inline]
    pub fn still_holds(&self, lease: Lease) -> bool {
        self.view.lease(|| self.executor.now()) == Some(lease)
    }

    /// Whether this node's vote is in `term`. If so, it has not helped to elect a later leader, nor
    /// applied any entry of one.
    #[inline]
    pub fn is_voting_in(&self, term: Term) -> bool {
        let vote = self.consensus.get().and_then(Consensus::vote);
        vote.is_some_and(|vote| vote.term == term) && !self.is_stopped()
    }

    /// Pauses append batching, because a client waits for more than a majority.
    pub fn pause_append_batching(&self) {
        self.pacing.pause_batching(self.executor.now());
    }

    /// Whether this node leads but has lost its quorum.
    pub fn has_lost_quorum(&self) -> bool {
        self.quorum.has_lost_quorum(self.executor.now())
    }

    /// Records whether the group has a live leader. Returns whether this node has lost its quorum.
    pub(crate) fn check_quorum(&self) -> bool {
        let now = self.executor.now();
        let is_lost = self.quorum.has_lost_quorum(now);
        self.view.set_has_leader(self.has_live_leader(now), now);
        is_lost
    }

    /// Whether the group has a leader with a quorum, as far as this node can tell.
    fn has_live_leader(&self, now: Instant) -> bool {
        if self.view.leads() {
            return !self.quorum.has_lost_quorum(now);
        }
        // A stopped member records no heartbeats, but may still know a leader.
        self.stopped.load(Ordering::Relaxed)
            || self.view.heard_ago(now).is_some_and(|ago| ago <= self.timeouts.election())
    }

    /// Returns the reachable voter with the longest log, preferring those that want to lead. If `wanted` is given, only that node
    /// qualifies, once it has caught up: a transfer to a lagging node forces an election and
    /// restarts its snapshot.
    pub fn successor(&self, wanted: Option<NodeId>) -> Option<GroupMember> {
        let (status, members) = (self.status(), self.members().into_iter());
        let reach = |index: LogIndex| LogIndex(index.0 + MAX_TRANSFER_LAG);
        let is_in_step = |member: &GroupMember| {
            member.matched >= status.purged && member.matched.map(reach) >= status.last
        };
        let may_lead = |member: &GroupMember| {
            wanted.is_none_or(|wanted| member.node == wanted && is_in_step(member))
        };
        let others = members.filter(|member| member.is_voter && member.node != status.node);
        let others = others.filter(may_lead);
        let is_willing =
            |member: &GroupMember| is_in_step(member) && self.wants_to_lead(member.node);
        let reachable = others.filter(GroupMember::is_reachable);
        reachable.max_by_key(|member| (is_willing(member), member.matched))
    }

    /// Whether a peer runs without `--prefer-follower`.
    pub fn wants_to_lead(&self, node: NodeId) -> bool {
        !self.transport().is_some_and(|transport| transport.has_feature(node, PREFERS_FOLLOWER))
    }

    /// On the leader: returns the best successor, if its log reaches `applied`.
    fn successor_with(&self, applied: LogIndex) -> Option<GroupMember> {
        self.successor(None).filter(|best| self.view.leads() && best.matched >= Some(applied))
    }

    /// Transfers leadership to a caught-up voter, whose disk may have space. Returns false if there
    /// is none, or a recent attempt failed.
    pub(crate) fn step_down_for_full_disk(&self, applied: LogIndex) -> bool {
        if self.view.is_standalone() {
            return false;
        }
        let now = self.executor.now();
        let mut stepped_down_at = self.leadership.stepped_down_at.lock();
        if let Some(ago) = stepped_down_at.map(|at| now - at).filter(|ago| *ago < TRANSFER_INTERVAL)
        {
            return ago < TRANSFER_WAIT;
        }
        let Some(next) = self.successor_with(applied) else { return false };
        *stepped_down_at = Some(now);
        tracing::warn!("transferring leadership to node {}: this node's disk is full", next.node);
        self.start_leadership_transfer(next.node);
        true
    }

    /// Handles corruption that prevents sending a snapshot: logs it, and transfers leadership to a
    /// caught-up voter, if any.
    pub(crate) fn step_down_for_corruption(&self, damage: &StoreError, applied: LogIndex) {
        let now = self.executor.now();
        let mut tried = self.leadership.unsendable_at.lock();
        if tried.is_some_and(|before| now - before < STEP_DOWN_INTERVAL) {
            return;
        }
        *tried = Some(now);
        let next = self.successor_with(applied);
        let then = match &next {
            Some(next) => {
                format!("transferring leadership to node {}, which will send its pool", next.node)
            }
            None => "no other voter could take over, so the member cannot be synced".to_owned(),
        };
        tracing::error!("this node's pool cannot be sent to a member: {damage}; {then}");
        if let Some(next) = next {
            self.start_leadership_transfer(next.node);
        }
    }

    /// Starts a leadership transfer to `next`. Call within the executor.
    pub(crate) fn start_leadership_transfer(&self, next: NodeId) {
        let Some(consensus) = self.consensus.get().cloned() else { return };
        // Give up the lease first: the other node may lead at any moment.
        self.view.revoke_lease();
        self.executor.spawn(async move { consensus.transfer_leadership(next).await });
    }

    /// Updates the cached view from Raft's status. Requires the driver lock.
    pub(crate) fn refresh_view(
        &self,
        progress: &Progress,
        on_new_leader: impl FnOnce(Term, NodeId),
    ) {
        let (Some(consensus), false) = (self.consensus.get(), self.view.is_standalone()) else {
            return;
        };
        if !self.is_stopped() {
            self.update_view(&consensus.status(), progress, on_new_leader);
        }
        // Checked again, since the replica may be stopped concurrently.
        if self.is_stopped() {
            // This member's data becomes stale from now on.
            self.quorum.update(false, None, || self.executor.now());
            self.view.update(false, None, 0, None);
        }
    }

    fn update_view(
        &self,
        status: &RaftStatus<'_>,
        progress: &Progress,
        on_new_leader: impl FnOnce(Term, NodeId),
    ) {
        let own = self.transport.get().map(|transport| transport.node());
        // A joining node learns its leader before the members' addresses.
        let membership = status.members_from();
        let is_new = membership != self.leadership.addresses_from.load(Ordering::Relaxed);
        if (is_new || status.leader() != self.view.leader())
            && let Some(transport) = self.transport.get()
        {
            // openraft registers only the peers that it contacts, but forwarding may target any
            // member.
            self.leadership.addresses_from.store(membership, Ordering::Relaxed);
            let others = status.members().filter(|(node, _)| Some(*node) != own);
            others.for_each(|(node, address)| transport.set_peer(node, address));
            self.pacing.set_voters(status.voters());
            self.membership.detect_removal(self.shard, status);
        }
        self.membership.cache_committed_voters(self.shard, status);
        let (leads, term) = (status.leads(), status.term());
        // Only a commit in this term proves that all earlier entries are applied.
        let is_armed = leads && term == progress.term();
        // openraft records only other members' acknowledgements.
        let acked = match status.is_sole_voter() {
            true => Some(self.executor.now()),
            false => status.acked(),
        };
        self.quorum.update(leads, acked, || self.executor.now());
        self.view.set_leading(leads, || self.executor.now());
        if is_armed {
            self.view.mark_caught_up();
        }
        // Nobody can be elected in place of a sole voter, so its lease depends on no clock.
        let has_lease = is_armed && (self.view.allows_lease() || status.is_sole_voter());
        let until = acked.filter(|_| has_lease).map(|at| at + consensus::LEASE);
        // A deposed leader must not forward to itself.
        let leader = status.leader().filter(|leader| leads || Some(*leader) != own);
        if leader.is_some() && (leader, term) != (self.view.leader(), self.view.term()) {
            let who = if leads { "this node" } else { "node" };
            let what = shard_suffix(self.shard);
            tracing::info!(
                "{who} {} is the leader{what} in term {term}",
                leader.unwrap_or_default()
            );
            on_new_leader(term, leader.unwrap_or_default());
        }
        self.view.update(leads, leader, term.0, until);
    }
}
