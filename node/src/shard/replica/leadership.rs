//! A replica's view of leadership: role, lease, heartbeats, and transfer to a healthier member.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cairn_protocol::cluster::Request;
use cairn_protocol::ids::NodeId;
use cairn_store::StoreError;
use parking_lot::Mutex;

use crate::raft::consensus::{self, RaftStatus, until_next_beat};
use crate::raft::lease::Lease;
use crate::raft::runtime;
use crate::raft::runtime::Instant;
use crate::raft::state_machine::wait_for_engine;
use crate::shard::replica::Replica;

/// How long a stopped member trusts a leader's last message.
const LEADER_HINT_TTL: Duration = Duration::from_secs(1);

/// Minimum interval between leadership transfers caused by an unsendable pool.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(60);

/// This node's role in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// This node leads.
    Leader,
    /// It follows the given leader, if one is known.
    Follower(Option<NodeId>),
}

/// A replica's leadership state.
#[derive(Default)]
pub(super) struct Leadership {
    /// No vote is granted before this time, since a promise from before the restart may still bind.
    votes_from: OnceLock<Instant>,
    /// The last leader heard by a stopped member, and when.
    claimed: Mutex<Option<(NodeId, Instant)>>,
    /// When the pool was last reported as unsendable.
    unsendable: Mutex<Option<Instant>>,
    /// When a leadership transfer was last requested because this node's disk is full.
    pub(super) made_way: Mutex<Option<Instant>>,
}

impl Default for Role {
    fn default() -> Role {
        Role::Follower(None)
    }
}

/// Logs the loss or recovery of this leader's quorum.
fn log_quorum_change(is_missed: bool) {
    match is_missed {
        true => tracing::warn!(
            "this node is the leader, but no majority of the members answers it: reads and writes \
             are unavailable until one does (CAIRN.RAFT STATUS shows each member's last contact)"
        ),
        false => tracing::info!("the quorum is restored, or another node is the leader"),
    }
}

impl Replica {
    /// Returns this node's role.
    pub fn role(&self) -> Role {
        match self.view.leads() {
            true => Role::Leader,
            false if self.stopped.load(Ordering::Acquire) => Role::Follower(self.leader_hint()),
            false => Role::Follower(self.view.leader()),
        }
    }

    /// Returns the leader that a stopped member heard recently.
    fn leader_hint(&self) -> Option<NodeId> {
        let (leader, at) = (*self.leadership.claimed.lock())?;
        (self.executor.now() - at < self.timeouts.scale(LEADER_HINT_TTL, 2)).then_some(leader)
    }

    /// Records the leader from a request to a stopped member.
    pub(super) fn record_leader_hint(&self, request: &Request) {
        let vote = match request {
            Request::Append(append) => Some(append.vote),
            Request::Heartbeat(heartbeat) => {
                let own = heartbeat.groups.iter().find(|beat| beat.shard == self.shard);
                own.map(|beat| beat.vote)
            }
            _ => None,
        };
        if let Some(leader) = vote.filter(|vote| vote.committed).and_then(|vote| vote.node) {
            *self.leadership.claimed.lock() = Some((leader, self.executor.now()));
        }
    }

    /// Whether this node leads.
    pub fn leads(&self) -> bool {
        self.view.leads()
    }

    /// Returns the read lease, if held. A read is valid only if [`Replica::still_holds`] confirms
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

    /// Pauses append batching, because a client waits for more than a majority.
    pub(crate) fn pause_append_batching(&self) {
        self.pacing.pause_batching(self.executor.now());
    }

    /// Whether this node leads but has lost its quorum.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.quorum.has_lost_quorum(self.executor.now())
    }

    /// Whether the group has a leader with a quorum, as far as this node can tell.
    fn has_live_leader(&self, now: Instant) -> bool {
        if self.leads() {
            return !self.quorum.has_lost_quorum(now);
        }
        // A stopped member records no heartbeats, but may still know a leader.
        self.stopped.load(Ordering::Relaxed)
            || self.view.heard_ago(now).is_some_and(|ago| ago <= self.timeouts.election())
    }

    /// Spawns the task that sends heartbeats while this node leads.
    pub(super) fn spawn_heartbeats(self: &Arc<Self>) {
        let (Some(consensus), weak) = (self.consensus.get().cloned(), Arc::downgrade(self)) else {
            return;
        };
        self.executor.spawn(async move {
            let mut was_missed = false;
            while let Some(replica) = weak.upgrade() {
                let (leads, now) = (replica.leads(), replica.executor.now());
                let is_missed = replica.quorum.has_lost_quorum(now);
                replica.view.set_has_leader(replica.has_live_leader(now), now);
                drop(replica);
                if is_missed != std::mem::replace(&mut was_missed, is_missed) {
                    log_quorum_change(is_missed);
                }
                if leads && !consensus.heartbeat().await {
                    return;
                }
                runtime::sleep(until_next_beat(runtime::now())).await;
            }
        });
    }

    /// Suspends voting and campaigning while a lease from before the restart may be valid, since
    /// openraft does not persist leases. A sole voter campaigns immediately.
    pub(super) fn abstain(&self, votes_alone: bool) {
        let bound = if votes_alone { Duration::ZERO } else { consensus::STARTUP_VOTE_DELAY };
        let _ = self.leadership.votes_from.set(self.executor.now() + bound);
        if let Some(consensus) = self.consensus.get() {
            consensus.enable_elections(false);
            let (consensus, replica) = (consensus.clone(), Weak::clone(&self.itself));
            self.executor.spawn(async move {
                runtime::sleep(bound).await;
                let Some(replica) = replica.upgrade() else { return };
                // A replica that cannot apply yet cannot lead.
                wait_for_engine(&*replica).await;
                replica.may_campaign_again();
                drop(replica);
                if votes_alone {
                    consensus.campaign().await;
                }
            });
        }
    }

    /// Enables elections, unless the startup delay or the initial sync still forbids them.
    pub(super) fn may_campaign_again(&self) {
        let from = self.leadership.votes_from.get();
        let abstains = from.is_some_and(|from| self.executor.now() < *from);
        if let Some(consensus) = self.consensus.get() {
            consensus.enable_elections(!abstains && !self.filling.is_on());
        }
    }

    /// Whether a vote request must be rejected for now.
    pub(super) fn abstains(&self, request: &Request) -> bool {
        let (Request::Vote(vote) | Request::PreVote(vote)) = request else { return false };
        let from = self.leadership.votes_from.get();
        !vote.leadership_transfer && from.is_some_and(|from| self.executor.now() < *from)
    }

    /// Handles corruption that prevents sending a snapshot: logs it, and transfers leadership to a
    /// caught-up voter, if any.
    pub(super) fn step_down_for_corruption(&self, damage: &StoreError) {
        let now = self.executor.now();
        let mut tried = self.leadership.unsendable.lock();
        if tried.is_some_and(|before| now - before < STEP_DOWN_INTERVAL) {
            return;
        }
        *tried = Some(now);
        let applied = self.applied();
        let next =
            self.successor(None).filter(|best| self.leads() && best.matched >= Some(applied));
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
    pub(super) fn start_leadership_transfer(&self, next: NodeId) {
        let Some(consensus) = self.consensus.get().cloned() else { return };
        // Give up the lease first: the other node may lead at any moment.
        self.view.revoke_lease();
        self.executor.spawn(async move { consensus.transfer_leadership(next).await });
    }

    /// Updates the cached view from Raft's status. Requires the driver lock.
    pub(super) fn refresh_view(&self) {
        let (Some(consensus), false) = (self.consensus.get(), self.view.is_standalone()) else {
            return;
        };
        if !self.stopped.load(Ordering::Acquire) {
            self.update_view(&consensus.status());
        }
        // Checked again, since the replica may be stopped concurrently.
        if self.stopped.load(Ordering::Acquire) {
            // This member's data becomes stale from now on.
            self.quorum.update(false, None, || self.executor.now());
            self.view.update(false, None, 0, None);
        }
    }

    fn update_view(&self, look: &RaftStatus<'_>) {
        let own = self.transport.get().map(|transport| transport.node());
        // A joining node learns its leader before the members' addresses.
        let membership = look.members_from();
        let is_new = membership != self.membership.named_for.load(Ordering::Relaxed);
        if (is_new || look.leader() != self.view.leader())
            && let Some(transport) = self.transport.get()
        {
            // openraft registers only the peers that it contacts, but forwarding may target any
            // member.
            self.membership.named_for.store(membership, Ordering::Relaxed);
            let others = look.members().filter(|(node, _)| Some(*node) != own);
            others.for_each(|(node, address)| transport.set_peer(node, address));
            self.pacing.set_voters(look.voters());
            self.detect_removal(look);
        }
        self.cache_committed_voters(look);
        let (leads, term) = (look.leads(), look.term());
        // Only a commit in this term proves that all earlier entries are applied.
        let is_armed = leads && term == self.term();
        // openraft records only other members' acknowledgements.
        let acked = match look.is_sole_voter() {
            true => Some(self.executor.now()),
            false => look.acked(),
        };
        self.quorum.update(leads, acked, || self.executor.now());
        self.view.set_leading(leads, || self.executor.now());
        if is_armed {
            self.view.mark_caught_up();
        }
        let until = acked.filter(|_| is_armed).map(|at| at + consensus::LEASE);
        // A deposed leader must not forward to itself.
        let leader = look.leader().filter(|leader| leads || Some(*leader) != own);
        if leader.is_some() && (leader, term) != (self.view.leader(), self.view.term()) {
            let who = if leads { "this node" } else { "node" };
            let what = self.shard_suffix();
            tracing::info!(
                "{who} {} is the leader{what} in term {term}",
                leader.unwrap_or_default()
            );
            self.failures.record_leader(term, leader.unwrap_or_default());
        }
        self.view.update(leads, leader, term.0, until);
    }

    /// Stops the replica if openraft has stopped, which would otherwise go unnoticed.
    pub(super) fn check_consensus(&self) {
        let Some(consensus) = self.consensus.get() else { return };
        if self.stopped.load(Ordering::Acquire) {
            return;
        }
        if let Some(why) = consensus.stop_reason() {
            self.stop(format!("raft has stopped: {why}; restart the node"));
        }
    }
}
