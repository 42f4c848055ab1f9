//! Who leads, as far as this node knows, and under which lease it answers; what a leader owes the
//! others: that they hear from it, and that it gives way to one who can do more.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cairn_protocol::cluster::Request;
use cairn_protocol::ids::NodeId;
use cairn_store::StoreError;
use parking_lot::Mutex;

use crate::raft::consensus::{self, Look, until_next_beat};
use crate::raft::lease::Lease;
use crate::raft::runtime;
use crate::raft::runtime::Instant;
use crate::raft::state_machine::stand_by;
use crate::shard::replica::Replica;

/// For how long whoever said that it leads is believed to, by a member that has stopped.
const HEARD: Duration = Duration::from_secs(1);

/// Between two times that leadership is given up because the pool cannot be sent to a member.
const GIVE_WAY_AGAIN: Duration = Duration::from_secs(60);

/// Who leads a shard, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// This node.
    Leader,
    /// Another, or nobody known.
    Follower(Option<NodeId>),
}

/// What a replica keeps of who leads and who may.
#[derive(Default)]
pub(super) struct Leadership {
    /// Until then no vote is given: one given before this start may still bind.
    votes_from: OnceLock<Instant>,
    /// Who said last that it leads, and when, to a member that has stopped.
    claimed: Mutex<Option<(NodeId, Instant)>>,
    /// When it was last said that this pool cannot be sent to a member.
    unsendable: Mutex<Option<Instant>>,
    /// When another member was last asked to lead because this one's disk is full.
    pub(super) made_way: Mutex<Option<Instant>>,
}

impl Default for Role {
    fn default() -> Role {
        Role::Follower(None)
    }
}

/// Tells whoever reads the log of a node that leads, or led, whether the others answer.
fn tell_of_majority(is_missed: bool) {
    match is_missed {
        true => tracing::warn!(
            "this node leads, and no majority of the members answers it: nothing is written or read \
             until one does (CAIRN.RAFT STATUS tells who was heard when)"
        ),
        false => tracing::info!("there is a majority again, or another node to lead it"),
    }
}

impl Replica {
    /// Who leads, as far as this node knows.
    pub fn role(&self) -> Role {
        match self.view.leads() {
            true => Role::Leader,
            false if self.stopped.load(Ordering::Acquire) => Role::Follower(self.heard_leader()),
            false => Role::Follower(self.view.leader()),
        }
    }

    /// Who said lately that it leads, to a member that has stopped and knows nothing else.
    fn heard_leader(&self) -> Option<NodeId> {
        let (leader, at) = (*self.leadership.claimed.lock())?;
        (self.executor.now() - at < self.timeouts.allow(HEARD, 2)).then_some(leader)
    }

    /// Takes note of who leads, from what it asks of a member that has stopped.
    pub(super) fn hear_leader(&self, request: &Request) {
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

    /// The lease under which this node may answer reads by itself, if it has one. What was read is
    /// to be answered only if [`Replica::still_holds`] says so afterwards.
    #[inline]
    pub fn lease(&self) -> Option<Lease> {
        self.view.lease(|| self.executor.now())
    }

    /// Whether a lease that was held before a read is held after it.
    #[inline]
    pub fn still_holds(&self, lease: Lease) -> bool {
        self.view.lease(|| self.executor.now()) == Some(lease)
    }

    /// Has all followers get each entry at once for a while, because a client waits for more than a majority.
    pub(crate) fn hurry_followers(&self) {
        self.pacing.hurry(self.executor.now());
    }

    /// Whether it leads, and no majority answers it.
    pub(crate) fn is_missed(&self) -> bool {
        self.quorum.is_missed(self.executor.now())
    }

    /// Whether somebody leads with a majority behind it, as far as this node can know.
    fn is_led(&self, now: Instant) -> bool {
        if self.leads() {
            return !self.quorum.is_missed(now);
        }
        // Who has stopped hears nobody, and may know of a leader all the same.
        self.stopped.load(Ordering::Relaxed)
            || self.view.heard_ago(now).is_some_and(|ago| ago <= self.timeouts.election())
    }

    /// Has the other members hear from this one for as long as it leads.
    pub(super) fn keep_beating(self: &Arc<Self>) {
        let (Some(consensus), weak) = (self.consensus.get().cloned(), Arc::downgrade(self)) else {
            return;
        };
        self.executor.spawn(async move {
            let mut was_missed = false;
            while let Some(replica) = weak.upgrade() {
                let (leads, now) = (replica.leads(), replica.executor.now());
                let is_missed = replica.quorum.is_missed(now);
                replica.view.note_led(replica.is_led(now), now);
                drop(replica);
                if is_missed != std::mem::replace(&mut was_missed, is_missed) {
                    tell_of_majority(is_missed);
                }
                if leads && !consensus.beat().await {
                    return;
                }
                runtime::sleep(until_next_beat(runtime::now())).await;
            }
        });
    }

    /// Neither votes nor campaigns for as long as a vote or a lease may bind that was given before
    /// this start: openraft forgets leases. Nothing binds who votes alone: it leads at once.
    pub(super) fn abstain(&self, votes_alone: bool) {
        let bound = if votes_alone { Duration::ZERO } else { consensus::ABSTAIN };
        let _ = self.leadership.votes_from.set(self.executor.now() + bound);
        if let Some(consensus) = self.consensus.get() {
            consensus.may_campaign(false);
            let (consensus, replica) = (consensus.clone(), Weak::clone(&self.itself));
            self.executor.spawn(async move {
                runtime::sleep(bound).await;
                let Some(replica) = replica.upgrade() else { return };
                // Who may not apply yet could not lead.
                stand_by(&*replica).await;
                replica.may_campaign_again();
                drop(replica);
                if votes_alone {
                    consensus.campaign().await;
                }
            });
        }
    }

    /// Has it campaign from now on when it hears of no leader, unless something speaks against that still.
    pub(super) fn may_campaign_again(&self) {
        let from = self.leadership.votes_from.get();
        let abstains = from.is_some_and(|from| self.executor.now() < *from);
        if let Some(consensus) = self.consensus.get() {
            consensus.may_campaign(!abstains && !self.filling.is_on());
        }
    }

    /// Whether a candidate's request has to be turned away for now.
    pub(super) fn abstains(&self, request: &Request) -> bool {
        let (Request::Vote(vote) | Request::PreVote(vote)) = request else { return false };
        let from = self.leadership.votes_from.get();
        !vote.leadership_transfer && from.is_some_and(|from| self.executor.now() < *from)
    }

    /// Damage keeps this node from ever sending its pool whole: says so, and has a member lead whose
    /// pool may be sound, if another voter has all that is applied here.
    pub(super) fn give_way(&self, damage: &StoreError) {
        let now = self.executor.now();
        let mut tried = self.leadership.unsendable.lock();
        if tried.is_some_and(|before| now - before < GIVE_WAY_AGAIN) {
            return;
        }
        *tried = Some(now);
        let applied = self.applied();
        let next =
            self.successor(None).filter(|best| self.leads() && best.matched >= Some(applied));
        let then = match &next {
            Some(next) => format!("node {} is to lead, and to send its own", next.node),
            None => "no other voter could lead, so the member that asked goes without".to_owned(),
        };
        tracing::error!("this node's pool cannot be sent to a member: {damage}; {then}");
        if let Some(next) = next {
            self.hand_to(next.node);
        }
    }

    /// Asks `next` to lead. Within the executor.
    pub(super) fn hand_to(&self, next: NodeId) {
        let Some(consensus) = self.consensus.get().cloned() else { return };
        // No read is answered by this node alone from here on: the other may lead at any moment.
        self.view.hand_over();
        self.executor.spawn(async move { consensus.hand_to(next).await });
    }

    /// Takes note of what the consensus says of itself. Under the driver's lock.
    pub(super) fn look(&self) {
        let (Some(consensus), false) = (self.consensus.get(), self.view.is_alone()) else { return };
        if !self.stopped.load(Ordering::Acquire) {
            self.note_view(&consensus.look());
        }
        // After that, for whoever stops the group may do so at any moment.
        if self.stopped.load(Ordering::Acquire) {
            // What this member has grows old from here on.
            self.quorum.note(false, None, || self.executor.now());
            self.view.note(false, None, 0, None);
        }
    }

    fn note_view(&self, look: &Look<'_>) {
        let own = self.transport.get().map(|transport| transport.node());
        // Who joins hears of its leader before it knows where the members are.
        let membership = look.members_from();
        let is_new = membership != self.membership.named_for.load(Ordering::Relaxed);
        if (is_new || look.leader() != self.view.leader())
            && let Some(transport) = self.transport.get()
        {
            // openraft names peers to the transport as it comes to talk to them; what is forwarded
            // goes to one that it may never have talked to.
            self.membership.named_for.store(membership, Ordering::Relaxed);
            let others = look.members().filter(|(node, _)| Some(*node) != own);
            others.for_each(|(node, address)| transport.set_peer(node, address));
            self.pacing.set_voters(look.voters());
            self.note_membership(look);
        }
        self.note_agreed(look);
        let (leads, term) = (look.leads(), look.term());
        // Only what this term has committed says that all of earlier terms is applied too.
        let is_armed = leads && term == self.term();
        // openraft takes note of others' answers only.
        let acked = match look.votes_alone() {
            true => Some(self.executor.now()),
            false => look.acked(),
        };
        self.quorum.note(leads, acked, || self.executor.now());
        self.view.note_leading(leads, || self.executor.now());
        if is_armed {
            self.view.note_caught_up();
        }
        let until = acked.filter(|_| is_armed).map(|at| at + consensus::LEASE);
        // One that led, and does not any more, is nobody to send anything to.
        let leader = look.leader().filter(|leader| leads || Some(*leader) != own);
        if leader.is_some() && (leader, term) != (self.view.leader(), self.view.term()) {
            let who = if leads { "this node" } else { "node" };
            let what = self.among_shards();
            tracing::info!("{who} {} leads{what} in term {term}", leader.unwrap_or_default());
            self.failures.note_leader(term, leader.unwrap_or_default());
        }
        self.view.note(leads, leader, term.0, until);
    }

    /// Stops the group if its consensus has ended, which nobody else would notice.
    pub(super) fn look_after_consensus(&self) {
        let Some(consensus) = self.consensus.get() else { return };
        if self.stopped.load(Ordering::Acquire) {
            return;
        }
        if let Some(why) = consensus.end() {
            self.stop(format!("raft has ended: {why}; restart the node"));
        }
    }
}
