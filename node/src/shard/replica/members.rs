//! Group membership and status, leadership transfer, and leadership confirmation by quorum.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::ids::{LogIndex, NodeId, ShardId, Term};
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::membership_change::MembershipChange;
use crate::ops::config::PEER_PORT_OFFSET;
use crate::raft::consensus::{Consensus, RaftStatus};
use crate::raft::runtime;
use crate::shard::message_throttle::MessageThrottle;
use crate::shard::replica::Replica;

/// Timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a confirmation round, excluding slow applies. A leader that cannot commit would never
/// finish one.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Entries by which a transfer target may lag. This many can be in flight on a high-latency link.
const MAX_TRANSFER_LAG: u64 = 256;

/// After this long without a leader, none is expected soon.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that has not answered its leader for this long counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);
/// A member that has not answered for this long counts as gone. Covers a restart or reboot.
const GONE_AFTER: Duration = Duration::from_secs(600);

/// A member of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// The member's node id.
    pub node: NodeId,
    /// The member's peer address, as HOST:PORT.
    pub address: String,
    /// HOST:PORT for clients, if advertised.
    pub client_address: Option<String>,
    /// Whether it votes, in either configuration during joint consensus.
    pub is_voter: bool,
    /// Its match index. Known only on the leader.
    pub matched: Option<LogIndex>,
    /// Milliseconds since its last reply; 0 for the leader. `None` on followers, or if it never
    /// replied.
    pub seen_ms: Option<u64>,
    /// Milliseconds since its last reply, or else since the leader's election. `None` on followers.
    pub missing_ms: Option<u64>,
    /// Milliseconds of silence after which it counts as unreachable.
    pub missed_ms: u64,
}

impl GroupMember {
    /// Returns the member of a standalone group.
    fn standalone(node: NodeId) -> GroupMember {
        GroupMember {
            node,
            address: String::new(),
            client_address: None,
            is_voter: true,
            matched: None,
            seen_ms: Some(0),
            missing_ms: Some(0),
            missed_ms: UNREACHABLE_AFTER.as_millis() as u64,
        }
    }

    /// Returns the client host and port: as advertised, or else the peer address with the port
    /// minus 10000.
    pub fn client_host_port(&self) -> (String, u16) {
        let address = self.client_address.as_ref().unwrap_or(&self.address);
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let port = port.parse::<u16>().unwrap_or_default();
        let offset = if self.client_address.is_some() { 0 } else { PEER_PORT_OFFSET };
        (host.to_owned(), port.checked_sub(offset).unwrap_or(port))
    }

    /// Whether it is the leader or has replied recently. Valid only on the leader.
    pub fn is_reachable(&self) -> bool {
        self.seen_ms.is_some_and(|ms| ms < self.missed_ms)
    }

    /// Whether it has been silent so long that it may not return. Valid only on the leader.
    pub fn is_gone(&self) -> bool {
        self.missing_ms.is_some_and(|ms| ms >= GONE_AFTER.as_millis() as u64)
    }
}

/// A group's Raft status, as known to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// This node's id.
    pub node: NodeId,
    /// The current term.
    pub term: Term,
    /// The index of the last log entry.
    pub last: Option<LogIndex>,
    /// The commit index.
    pub committed: Option<LogIndex>,
    /// The index of the last purged entry.
    pub purged: Option<LogIndex>,
    /// Remaining lease time, in milliseconds.
    pub lease_ms: u64,
    /// The election timeout, in milliseconds.
    pub election_ms: u64,
    /// Time since the leader's last message; 0 on the leader, and `None` if none has arrived.
    pub heard_ms: Option<u64>,
    /// Maximum staleness of local reads, in milliseconds. 0 on a leader with a quorum; `None` if it
    /// never caught up.
    pub stale_ms: Option<u64>,
}

impl GroupStatus {
    /// Whether a leader was heard within the election timeout.
    pub fn hears_leader(&self) -> bool {
        self.heard_ms.is_some_and(|ms| ms <= self.election_ms)
    }
}

/// The voters of the last applied membership.
#[derive(Debug, Default)]
struct CommittedVoters {
    /// The log index of the committed membership, plus one; 0 if there is none.
    from: AtomicU64,
    voters: Mutex<BTreeSet<NodeId>>,
}

/// A replica's membership state.
#[derive(Default)]
pub(super) struct Membership {
    pub(super) changing: MembershipChange,
    pub(super) confirming: Mutex<Confirmations>,
    /// Throttles log messages about failed admissions.
    pub(super) not_admitted: MessageThrottle,
    /// Whether this node has ever been a voter.
    pub(super) has_voted: AtomicBool,
    /// This node was removed from the group.
    taken_out: AtomicBool,
    /// The engine version that the first shard has switched to, which every node therefore
    /// supports.
    pub(super) cluster_version: AtomicU16,
    /// Log index, plus one, of the membership whose addresses the transport has.
    pub(super) named_for: AtomicU64,
    /// The committed voters, cached so that readers do not wait for a slow apply.
    agreed: CommittedVoters,
}

/// Callers waiting for a leadership confirmation. A round is valid only for requests made before
/// it, so later ones share the next round.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    is_under_way: bool,
    waiting: Vec<oneshot::Sender<bool>>,
}

impl Confirmations {
    /// Queues `answer` for the next round. Returns true if the caller must start it.
    fn wait(&mut self, answer: oneshot::Sender<bool>) -> bool {
        self.waiting.push(answer);
        !std::mem::replace(&mut self.is_under_way, true)
    }

    /// Takes the callers for the next round. If there are none, the rounds end.
    fn next_round(&mut self) -> Vec<oneshot::Sender<bool>> {
        self.is_under_way = !self.waiting.is_empty();
        std::mem::take(&mut self.waiting)
    }
}

/// Runs confirmation rounds while callers are waiting.
async fn confirm_all(replica: Weak<Replica>, consensus: Consensus) {
    loop {
        let Some(waiting) =
            replica.upgrade().map(|replica| replica.membership.confirming.lock().next_round())
        else {
            return;
        };
        if waiting.is_empty() {
            return;
        }
        let proof = pin!(consensus.confirm_leadership());
        let leads = match select(proof, pin!(takes_too_long(&replica))).await {
            Either::Left((leads, _)) => leads,
            Either::Right(_) => false,
        };
        for answer in waiting {
            // The caller may have been cancelled.
            let _ = answer.send(leads);
        }
    }
}

/// Resolves when a leadership confirmation round times out.
async fn takes_too_long(replica: &Weak<Replica>) {
    let is_applying = || {
        replica.upgrade().is_some_and(|replica| replica.progress.is_aside.load(Ordering::SeqCst))
    };
    let round = replica
        .upgrade()
        .map_or(CONFIRM_TIMEOUT, |replica| replica.timeouts.scale(CONFIRM_TIMEOUT, 2));
    runtime::sleep(round).await;
    while is_applying() {
        runtime::sleep(round).await;
    }
}

impl Replica {
    /// Returns the group's members, as known to this node.
    pub fn members(&self) -> Vec<GroupMember> {
        if let Some(alone) = self.alone.get() {
            return vec![GroupMember::standalone(alone.node())];
        }
        let Some(consensus) = self.consensus.get() else { return Vec::new() };
        let (look, now) = (consensus.status(), self.executor.now());
        let (voters, leads) = (look.voters(), look.leads());
        let seen_ms = |node| look.acked_by(node).map(|acked| (now - acked).as_millis() as u64);
        let clients = |node| self.transport()?.client_address(node);
        let missed_ms = self.timeouts.scale(UNREACHABLE_AFTER, 3).as_millis() as u64;
        let led_ms = self.view.led_for(now).map(|led| led.as_millis() as u64);
        let member = |(node, address): (NodeId, &str)| {
            let seen_ms = if leads && node == look.node() { Some(0) } else { seen_ms(node) };
            GroupMember {
                node,
                address: address.to_owned(),
                client_address: clients(node),
                is_voter: voters.contains(&node),
                matched: look.matched(node),
                seen_ms,
                missing_ms: seen_ms.or(led_ms),
                missed_ms,
            }
        };
        look.members().map(member).collect()
    }

    /// Returns the voters of the applied membership; during joint consensus, those in both
    /// configurations. Never waits for an apply.
    pub fn committed_voters(&self) -> BTreeSet<NodeId> {
        match self.is_standalone() {
            true => self.members().into_iter().map(|member| member.node).collect(),
            false => self.membership.agreed.voters.lock().clone(),
        }
    }

    /// Returns the target voters of the latest membership in this node's log.
    pub(crate) fn newest_voters(&self) -> Vec<NodeId> {
        match self.consensus.get().filter(|_| !self.is_standalone()) {
            Some(consensus) => consensus.status().final_voters(),
            None => Vec::from_iter(self.committed_voters()),
        }
    }

    /// Whether the effective membership is committed. Until then, a departing member still votes on
    /// it.
    pub fn is_membership_committed(&self) -> bool {
        self.consensus.get().is_none_or(|consensus| {
            let look = consensus.status();
            look.members_from() <= look.applied().map_or(0, |index| index.0 + 1)
        })
    }

    /// Returns the group's Raft status.
    pub fn status(&self) -> GroupStatus {
        if let Some(alone) = self.alone.get() {
            return GroupStatus {
                node: alone.node(),
                term: alone.term(),
                last: Some(alone.last()),
                committed: Some(alone.applied()),
                purged: alone.purged(),
                lease_ms: self.view.lease_left(self.executor.now()).as_millis() as u64,
                election_ms: self.timeouts.election_ms().1,
                heard_ms: Some(0),
                stale_ms: Some(0),
            };
        }
        let Some(consensus) = self.consensus.get() else { return GroupStatus::default() };
        let (look, now) = (consensus.status(), self.executor.now());
        let applied = look.applied().unwrap_or_default().0;
        let (heard, fresh) = match self.view.leads() {
            // Without a quorum, another node may have been elected.
            true => {
                (Some(Duration::ZERO), Some(self.quorum.quorum_lost_for(now).unwrap_or_default()))
            }
            false => self.view.silence(now, applied),
        };
        let ms = |silence: Duration| silence.as_millis() as u64;
        GroupStatus {
            node: look.node(),
            term: look.term(),
            last: look.last(),
            committed: look.committed(),
            purged: look.purged(),
            lease_ms: self.view.lease_left(now).as_millis() as u64,
            election_ms: self.timeouts.election_ms().1,
            heard_ms: heard.map(ms),
            stale_ms: fresh.map(ms),
        }
    }

    /// Returns how many other members have all acknowledged writes: counted on the leader, inferred
    /// from the quorum size elsewhere.
    pub fn replicas_in_sync(&self) -> usize {
        match self.leads() {
            true => self.replicas_with(self.acknowledged()),
            false => self.members().iter().filter(|member| member.is_voter).count() / 2,
        }
    }

    /// Counts the other members whose match index is at least `upto`. Meaningful only on the
    /// leader.
    pub(crate) fn replicas_with(&self, upto: LogIndex) -> usize {
        let (own, members) = (self.status().node, self.members());
        members.iter().filter(|m| m.node != own && m.matched >= Some(upto)).count()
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
        let look = consensus.status();
        look.has_member(look.node())
    }

    /// Whether `node` is a member, as far as this node knows.
    pub(crate) fn has_member(&self, node: NodeId) -> bool {
        self.consensus.get().is_none_or(|consensus| consensus.status().has_member(node))
    }

    /// Whether this node has applied all entries committed before its start.
    pub fn has_caught_up(&self) -> bool {
        self.is_standalone() || self.view.has_caught_up()
    }

    /// Whether this node lacks committed entries, after a restart or a partition. It may still need
    /// a snapshot, and must not be relied on.
    pub(super) fn is_behind(&self) -> bool {
        let follows = !self.is_standalone() && !self.leads();
        let is_in_step = || self.view.is_in_sync(self.executor.now(), self.known_applied());
        !self.has_caught_up() || follows && !is_in_step()
    }

    /// Whether this replica may serve stale reads. One that never voted is in its initial sync. A
    /// restarted one may have served newer data before, so it must catch up first unless there is
    /// no leader.
    pub fn is_populated(&self) -> bool {
        self.is_standalone()
            || self.membership.has_voted.load(Ordering::Relaxed)
                && (self.view.has_caught_up() || self.cannot_catch_up())
    }

    /// Whether this node is a member and has caught up at some point since its start.
    pub fn is_caught_up_member(&self) -> bool {
        self.is_standalone() || self.is_member() && self.view.has_caught_up()
    }

    #[cold]
    fn cannot_catch_up(&self) -> bool {
        let unled = self.view.leaderless_for(self.executor.now());
        self.stopped.load(Ordering::Relaxed) || unled >= self.timeouts.scale(LEADERLESS_TIMEOUT, 8)
    }

    /// Marks it as a past voter, for tests.
    #[cfg(test)]
    pub(crate) fn set_has_voted(&self) {
        self.membership.has_voted.store(true, Ordering::Relaxed);
    }

    /// Whether this node was removed from the group, as far as it knows.
    pub fn is_removed(&self) -> bool {
        self.membership.taken_out.load(Ordering::Relaxed)
    }

    /// Caches the voters once their membership is applied.
    pub(super) fn cache_committed_voters(&self, look: &RaftStatus<'_>) {
        let (from, applied) = (look.members_from(), look.applied().map_or(0, |index| index.0 + 1));
        if from <= applied && from != self.membership.agreed.from.load(Ordering::Relaxed) {
            *self.membership.agreed.voters.lock() = look.lasting_voters();
            self.membership.agreed.from.store(from, Ordering::Relaxed);
            self.detect_removal(look);
        }
    }

    /// Detects removal: a past voter that does not vote in the newest membership. (It stays a
    /// learner until it has seen that.)
    pub(super) fn detect_removal(&self, look: &RaftStatus<'_>) {
        let (votes, from) = (look.will_vote(look.node()), look.members_from());
        // A new leader may truncate a joining node's promotion, which is not a removal.
        let is_sure =
            self.shard != ShardId::FIRST || from <= look.applied().map_or(0, |index| index.0) + 1;
        let has_voted = self.membership.has_voted.fetch_or(votes && is_sure, Ordering::Relaxed);
        let is_out = has_voted && !votes;
        let is_news = is_out && !self.membership.taken_out.load(Ordering::Relaxed);
        if is_news && self.shard == ShardId::FIRST {
            tracing::warn!(
                "this node was removed from its cluster: it no longer accepts commands. To \
                 rejoin, start it with an empty --dir"
            );
        }
        self.membership.taken_out.store(is_out, Ordering::Relaxed);
    }

    /// Returns the reachable voter with the longest log. If `wanted` is given, only that node
    /// qualifies, once it has caught up: a transfer to a lagging node forces an election and
    /// restarts its snapshot.
    pub(super) fn successor(&self, wanted: Option<NodeId>) -> Option<GroupMember> {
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
        others.filter(GroupMember::is_reachable).max_by_key(|member| member.matched)
    }

    /// Transfers leadership to `to`, or else to the most up-to-date reachable voter, and waits
    /// briefly. Returns false if this node still leads, did not lead, or is standalone.
    pub async fn transfer_leadership(self: &Arc<Self>, to: Option<NodeId>) -> bool {
        if self.is_standalone() || !self.leads() {
            return false;
        }
        let Some(best) = self.successor(to) else { return false };
        // Give up the lease first: the other node may lead at any moment.
        self.view.revoke_lease();
        let asked = self.with_consensus(move |consensus| async move {
            consensus.transfer_leadership(best.node).await
        });
        if asked.await.unwrap_or(false) {
            let start = self.executor.now();
            while self.leads()
                && self.executor.now() - start < self.timeouts.scale(TRANSFER_TIMEOUT, 4)
            {
                self.executor.sleep(Duration::from_millis(2)).await;
            }
        }
        !self.leads()
    }

    /// Confirms leadership with a quorum and waits until earlier commits are applied, so that a
    /// following read is linearizable. Yields false if this node does not lead or has no quorum.
    pub fn confirm_leadership(self: &Arc<Self>) -> impl Future<Output = bool> + Send + 'static {
        let is_alone = self.is_standalone();
        let (answer, confirmed) = oneshot::channel();
        if !is_alone && self.membership.confirming.lock().wait(answer) {
            let weak = Arc::downgrade(self);
            drop(self.with_consensus(move |consensus| confirm_all(weak, consensus)));
        }
        async move { is_alone || confirmed.await.unwrap_or(false) }
    }
}
