//! Who is in a group and how it stands; handing leadership over, proving by a round to the peers
//! that this node leads.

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

use super::change::Changing;
use crate::ops::config::PEER_PORT_OFFSET;
use crate::raft::consensus::{Consensus, Look};
use crate::raft::runtime;
use crate::shard::message_throttle::MessageThrottle;
use crate::shard::replica::Replica;

/// How long handing leadership over may take.
const HAND_OVER: Duration = Duration::from_secs(1);
/// How long a round to the peers may take, what is being applied meanwhile not counted: a leader that
/// can agree on nothing never gets to its end.
const ROUND: Duration = Duration::from_secs(1);

/// Entries that a member may lack when it is asked to lead: on a long line so many are under way.
const UNDER_WAY: u64 = 256;

/// When nobody has led for so long, nobody will soon.
const UNLED: Duration = Duration::from_secs(2);
/// Who has not answered its leader for so long is not there.
const IS_THERE: Duration = Duration::from_secs(1);
/// Who has not answered its leader for so long is gone: a restart, or a machine's, is over by then.
const IS_GONE: Duration = Duration::from_secs(600);

/// One of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// Who.
    pub node: NodeId,
    /// HOST:PORT of its peer port.
    pub address: String,
    /// HOST:PORT for clients, where it says so itself.
    pub client_address: Option<String>,
    /// Whether its vote counts, be it only before or after a change that is under way.
    pub is_voter: bool,
    /// The last entry that its leader knows it to have; None elsewhere.
    pub matched: Option<LogIndex>,
    /// Milliseconds since it answered its leader, or 0 for that; None elsewhere, and for never.
    pub seen_ms: Option<u64>,
    /// Milliseconds since it answered its leader, or since that began to lead; None elsewhere.
    pub missing_ms: Option<u64>,
    /// Milliseconds after which one that has not answered is not there.
    pub missed_ms: u64,
}

impl GroupMember {
    /// The only one of its group.
    fn alone(node: NodeId) -> GroupMember {
        GroupMember {
            node,
            address: String::new(),
            client_address: None,
            is_voter: true,
            matched: None,
            seen_ms: Some(0),
            missing_ms: Some(0),
            missed_ms: IS_THERE.as_millis() as u64,
        }
    }

    /// Host and port for clients: what it says, else those of its peer port, which is 10000 above unless
    /// it was given.
    pub fn for_clients(&self) -> (String, u16) {
        let address = self.client_address.as_ref().unwrap_or(&self.address);
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let port = port.parse::<u16>().unwrap_or_default();
        let offset = if self.client_address.is_some() { 0 } else { PEER_PORT_OFFSET };
        (host.to_owned(), port.checked_sub(offset).unwrap_or(port))
    }

    /// Whether it has answered its leader a moment ago, or is the leader. To be asked there.
    pub fn is_there(&self) -> bool {
        self.seen_ms.is_some_and(|ms| ms < self.missed_ms)
    }

    /// Whether it has not answered its leader for so long that it may not come back by itself. To be
    /// asked there.
    pub fn is_gone(&self) -> bool {
        self.missing_ms.is_some_and(|ms| ms >= IS_GONE.as_millis() as u64)
    }
}

/// How a group stands, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// This node.
    pub node: NodeId,
    /// The term it is in.
    pub term: Term,
    /// The last entry in its log.
    pub last: Option<LogIndex>,
    /// The last entry that is agreed.
    pub committed: Option<LogIndex>,
    /// The last entry that its log no longer holds.
    pub purged: Option<LogIndex>,
    /// Milliseconds for which it may still answer reads by itself.
    pub lease_ms: u64,
    /// Milliseconds after which a leader that is not heard is missed.
    pub election_ms: u64,
    /// Milliseconds since its leader was heard; 0 on the leader, None for never.
    pub heard_ms: Option<u64>,
    /// Milliseconds since it had all that its leader said was agreed: reads here may be that old. 0 on
    /// a leader that a majority answers, None for never.
    pub stale_ms: Option<u64>,
}

impl GroupStatus {
    /// Whether a leader is heard as often as it must be.
    pub fn hears_leader(&self) -> bool {
        self.heard_ms.is_some_and(|ms| ms <= self.election_ms)
    }
}

/// Whose votes count, by a membership that is applied here.
#[derive(Debug, Default)]
struct Agreed {
    /// The log index after that membership's; 0 for none.
    from: AtomicU64,
    voters: Mutex<BTreeSet<NodeId>>,
}

/// What a replica keeps of who belongs to its group, and of this node's place in it.
#[derive(Default)]
pub(super) struct Membership {
    pub(super) changing: Changing,
    pub(super) confirming: Mutex<Confirming>,
    /// What was last said of why a node that wants to vote does not yet.
    pub(super) not_admitted: MessageThrottle,
    /// This node has been a voter.
    pub(super) has_voted: AtomicBool,
    /// This node was taken out of the group.
    taken_out: AtomicBool,
    /// The engine version that the first shard has switched to, and so every node of the cluster has.
    pub(super) cluster_version: AtomicU16,
    /// The place in the log, plus one, of the membership whose addresses the transport knows.
    pub(super) named_for: AtomicU64,
    /// Whose votes count, for who asks while a long command is being applied.
    agreed: Agreed,
}

/// Who waits for a proof that this node leads: a round begun before one asked proves nothing to it,
/// so those who ask during a round share the next one.
#[derive(Debug, Default)]
pub(super) struct Confirming {
    is_under_way: bool,
    waiting: Vec<oneshot::Sender<bool>>,
}

impl Confirming {
    /// Has `answer` wait for the next round; true when the caller has to begin one.
    fn wait(&mut self, answer: oneshot::Sender<bool>) -> bool {
        self.waiting.push(answer);
        !std::mem::replace(&mut self.is_under_way, true)
    }

    /// Those whose round begins now. With none, rounds are over.
    fn next_round(&mut self) -> Vec<oneshot::Sender<bool>> {
        self.is_under_way = !self.waiting.is_empty();
        std::mem::take(&mut self.waiting)
    }
}

/// Runs rounds for as long as somebody waits for one.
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
        let proof = pin!(consensus.proves_to_lead());
        let leads = match select(proof, pin!(takes_too_long(&replica))).await {
            Either::Left((leads, _)) => leads,
            Either::Right(_) => false,
        };
        for answer in waiting {
            // Who has gone needs no answer.
            let _ = answer.send(leads);
        }
    }
}

/// Ends when a round has taken too long.
async fn takes_too_long(replica: &Weak<Replica>) {
    let is_applying = || {
        replica.upgrade().is_some_and(|replica| replica.progress.is_aside.load(Ordering::SeqCst))
    };
    let round = replica.upgrade().map_or(ROUND, |replica| replica.timeouts.allow(ROUND, 2));
    runtime::sleep(round).await;
    while is_applying() {
        runtime::sleep(round).await;
    }
}

impl Replica {
    /// Who is in the group, as far as this node knows.
    pub fn members(&self) -> Vec<GroupMember> {
        if let Some(alone) = self.alone.get() {
            return vec![GroupMember::alone(alone.node())];
        }
        let Some(consensus) = self.consensus.get() else { return Vec::new() };
        let (look, now) = (consensus.look(), self.executor.now());
        let (voters, leads) = (look.voters(), look.leads());
        let seen_ms = |node| look.acked_by(node).map(|acked| (now - acked).as_millis() as u64);
        let clients = |node| self.transport()?.client_address(node);
        let missed_ms = self.timeouts.allow(IS_THERE, 3).as_millis() as u64;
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

    /// Whose votes count, by what is agreed and applied here, both before and after a
    /// change of voters that is under way. Waits for no
    /// command that is being applied.
    pub fn agreed_voters(&self) -> BTreeSet<NodeId> {
        match self.is_alone() {
            true => self.members().into_iter().map(|member| member.node).collect(),
            false => self.membership.agreed.voters.lock().clone(),
        }
    }

    /// The voters that the newest membership in this node's log leads to.
    pub(crate) fn newest_voters(&self) -> Vec<NodeId> {
        match self.consensus.get().filter(|_| !self.is_alone()) {
            Some(consensus) => consensus.look().final_voters(),
            None => Vec::from_iter(self.agreed_voters()),
        }
    }

    /// Whether the group has agreed on the membership that counts. Until then a member that leaves votes on it.
    pub fn are_members_agreed(&self) -> bool {
        self.consensus.get().is_none_or(|consensus| {
            let look = consensus.look();
            look.members_from() <= look.applied().map_or(0, |index| index.0 + 1)
        })
    }

    /// How the group stands.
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
        let (look, now) = (consensus.look(), self.executor.now());
        let applied = look.applied().unwrap_or_default().0;
        let (heard, fresh) = match self.view.leads() {
            // Without a majority it cannot know whether another leads by now.
            true => (Some(Duration::ZERO), Some(self.quorum.missed_for(now).unwrap_or_default())),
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

    /// How many other members are known to have every write that was acknowledged before this call:
    /// on the leader those whose log has all that is applied, elsewhere what a majority means.
    pub fn replicas_in_step(&self) -> usize {
        match self.leads() {
            true => self.replicas_with(self.acknowledged()),
            false => self.members().iter().filter(|member| member.is_voter).count() / 2,
        }
    }

    /// How many other members are known, to the leader, to have the entry `upto`.
    pub(crate) fn replicas_with(&self, upto: LogIndex) -> usize {
        let (own, members) = (self.status().node, self.members());
        members.iter().filter(|m| m.node != own && m.matched >= Some(upto)).count()
    }

    /// Whether this node's vote counts, by what is agreed and applied here.
    pub fn is_voter(&self) -> bool {
        self.agreed_voters().contains(&self.status().node)
    }

    /// Whether this node is one of the group, as far as it knows.
    pub fn is_member(&self) -> bool {
        if self.is_taken_out() {
            return false;
        }
        let Some(consensus) = self.consensus.get() else { return true };
        let look = consensus.look();
        look.has_member(look.node())
    }

    /// Whether `node` is one of the group, as far as this one knows.
    pub(crate) fn has_member(&self, node: NodeId) -> bool {
        self.consensus.get().is_none_or(|consensus| consensus.look().has_member(node))
    }

    /// Whether this node has applied all that was agreed before it was started.
    pub fn has_caught_up(&self) -> bool {
        self.is_alone() || self.view.has_caught_up()
    }

    /// Whether this node lacks what the others have agreed on, be it that it was started anew or cut off. It
    /// may yet be sent a whole pool then, and must not be counted on before.
    pub(super) fn is_behind(&self) -> bool {
        let follows = !self.is_alone() && !self.leads();
        let is_in_step = || self.view.is_in_step(self.executor.now(), self.known_applied());
        !self.has_caught_up() || follows && !is_in_step()
    }

    /// Whether this node has all that a client may want to read that does with what is old. One that has
    /// never voted is being filled. One that was started anew may have answered newer things before: it
    /// has to catch up first, unless there is nobody who leads.
    pub fn is_filled(&self) -> bool {
        self.is_alone()
            || self.membership.has_voted.load(Ordering::Relaxed)
                && (self.view.has_caught_up() || self.has_nobody_to_ask())
    }

    /// Whether this node is told by its group what happens, and had all that was agreed at some moment of this
    /// run.
    pub fn is_in_touch(&self) -> bool {
        self.is_alone() || self.is_member() && self.view.has_caught_up()
    }

    #[cold]
    fn has_nobody_to_ask(&self) -> bool {
        let unled = self.view.unled_for(self.executor.now());
        self.stopped.load(Ordering::Relaxed) || unled >= self.timeouts.allow(UNLED, 8)
    }

    /// Has it been a voter, for a test.
    #[cfg(test)]
    pub(crate) fn set_has_voted(&self) {
        self.membership.has_voted.store(true, Ordering::Relaxed);
    }

    /// Whether this node was taken out of the group, as far as it knows.
    pub fn is_taken_out(&self) -> bool {
        self.membership.taken_out.load(Ordering::Relaxed)
    }

    /// Takes note of whose votes count, once that is applied.
    pub(super) fn note_agreed(&self, look: &Look<'_>) {
        let (from, applied) = (look.members_from(), look.applied().map_or(0, |index| index.0 + 1));
        if from <= applied && from != self.membership.agreed.from.load(Ordering::Relaxed) {
            *self.membership.agreed.voters.lock() = look.lasting_voters();
            self.membership.agreed.from.store(from, Ordering::Relaxed);
            self.note_membership(look);
        }
    }

    /// Takes note of whether this node votes, by the newest membership: one that has voted and does not
    /// any more was taken out. (It listens until it knows that.)
    pub(super) fn note_membership(&self, look: &Look<'_>) {
        let (votes, from) = (look.will_vote(look.node()), look.members_from());
        // The next leader may drop the entry that gives a joining node its vote. That node was not taken out then.
        let is_sure =
            self.shard != ShardId::FIRST || from <= look.applied().map_or(0, |index| index.0) + 1;
        let has_voted = self.membership.has_voted.fetch_or(votes && is_sure, Ordering::Relaxed);
        let is_out = has_voted && !votes;
        let is_news = is_out && !self.membership.taken_out.load(Ordering::Relaxed);
        if is_news && self.shard == ShardId::FIRST {
            tracing::warn!(
                "this node was taken out of its cluster: it takes no commands any more. To have it \
                 join again, start it with an empty --dir"
            );
        }
        self.membership.taken_out.store(is_out, Ordering::Relaxed);
    }

    /// The other voter that has most of the log, of those that are there, as the leader knows it; only
    /// `wanted` will do, if given, and only once it is in step. Whoever is asked to lead and lacks entries has
    /// the others vote anew, and the pool that it is being sent starts from the beginning.
    pub(super) fn successor(&self, wanted: Option<NodeId>) -> Option<GroupMember> {
        let (status, members) = (self.status(), self.members().into_iter());
        let reach = |index: LogIndex| LogIndex(index.0 + UNDER_WAY);
        let is_in_step = |member: &GroupMember| {
            member.matched >= status.purged && member.matched.map(reach) >= status.last
        };
        let may_lead = |member: &GroupMember| {
            wanted.is_none_or(|wanted| member.node == wanted && is_in_step(member))
        };
        let others = members.filter(|member| member.is_voter && member.node != status.node);
        let others = others.filter(may_lead);
        others.filter(GroupMember::is_there).max_by_key(|member| member.matched)
    }

    /// Hands leadership to the member `to`, or else to the one that has most of the log, of those that are
    /// there, and waits a moment until it has it; false when this node leads on. Nothing to do for who
    /// does not lead or is alone.
    pub async fn hand_over(self: &Arc<Self>, to: Option<NodeId>) -> bool {
        if self.is_alone() || !self.leads() {
            return false;
        }
        let Some(best) = self.successor(to) else { return false };
        // No read is answered by this node alone from here on: the other may lead at any moment.
        self.view.hand_over();
        let asked = self.ask(move |consensus| async move { consensus.hand_to(best.node).await });
        if asked.await.unwrap_or(false) {
            let start = self.executor.now();
            while self.leads() && self.executor.now() - start < self.timeouts.allow(HAND_OVER, 4) {
                self.executor.rest(Duration::from_millis(2)).await;
            }
        }
        !self.leads()
    }

    /// Waits until this node has proved by a round to its peers that it leads, and has applied what
    /// was committed before: then a read sees all that was acknowledged before this call. False when
    /// it does not lead, or reached too few.
    pub fn confirm(self: &Arc<Self>) -> impl Future<Output = bool> + Send + 'static {
        let is_alone = self.is_alone();
        let (answer, confirmed) = oneshot::channel();
        if !is_alone && self.membership.confirming.lock().wait(answer) {
            let weak = Arc::downgrade(self);
            drop(self.ask(move |consensus| confirm_all(weak, consensus)));
        }
        async move { is_alone || confirmed.await.unwrap_or(false) }
    }
}
