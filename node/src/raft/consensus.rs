//! openraft's one face: what a replica asks of it, and what it says of itself.

use std::collections::{BTreeMap, BTreeSet};
use std::future::IntoFuture;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::checksum::Summed;
use cairn_protocol::cluster::message::{self as m, Refused};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{LogIndex, NodeId, ShardId, Term};
use cairn_store::Imported;
use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::Precondition;
use openraft::storage::Snapshot;
use openraft::{BasicNode, ChangeMembers, Config, RaftMetrics, ReadPolicy, SnapshotPolicy};

use super::log_store::LogStore;
use super::messages;
use super::network::{self, Network};
use super::responder::ProposalResponder;
use super::runtime::{Executor, Instant, Ref};
use super::state_machine::{Applier, SnapshotData, StateMachine, meta_of};
use super::steady::{self, Steady};
use super::timeouts::Timeouts;
use super::types::{Batch, Membership, Metrics, RaftLogId, TypeConfig, lasting_voters};

pub(super) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Between heartbeats.
pub const HEARTBEAT: Duration = Duration::from_millis(100);
/// For so long at least a member that has heard from its leader gives nobody else its vote, however
/// near the others are.
const FAITHFUL_MS: u64 = 310;
/// From the sending of what a majority has answered: for so long no other leader is elected, with a
/// fifth of it taken off for clocks that run at different speeds.
pub const LEASE: Duration = Duration::from_millis(FAITHFUL_MS * 4 / 5);
/// For so long after its start a member gives no vote.
pub const ABSTAIN: Duration = Duration::from_millis(FAITHFUL_MS * 6 / 5);
/// Commits that wait while an entry is applied for long: when there is no place for more, openraft
/// stands still, and with it the answers to heartbeats. They are small, and take no place before.
const APPLIES_QUEUED: u64 = 1 << 20;
const SNAPSHOT_MS: u64 = 24 * 3600 * 1000;
/// How long a member that is taken out has to hear of it.
const HEAR_WITHIN: Duration = Duration::from_millis(500);

fn config(timeouts: Timeouts) -> Result<Arc<Config>, String> {
    let (election_timeout_min, election_timeout_max) = timeouts.election_ms();
    let config = Config {
        cluster_name: "cairn".to_owned(),
        // Those are sent without openraft's doing: to it this is the time within which they are to be
        // answered.
        heartbeat_interval: timeouts.heartbeat_limit_ms(),
        enable_heartbeat: false,
        election_timeout_min,
        election_timeout_max,
        // The committed epoch is the snapshot: there is nothing to build, and whoever commits says
        // when there is a new one.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        // Each run of a leader has a term of its own.
        enable_leader_restore: Some(false),
        // Who was cut off comes back without unseating the leader.
        enable_pre_vote: Some(true),
        // A snapshot is as long as it is; its pieces have deadlines of their own.
        install_snapshot_timeout: SNAPSHOT_MS,
        state_machine_channel_size: Some(APPLIES_QUEUED),
        ..Config::default()
    };
    let config = config.validate().map_err(|error| format!("raft's configuration: {error}"))?;
    Ok(Arc::new(config))
}

/// A group's openraft. Whatever is async here is to be awaited inside the group's executor.
#[derive(Clone)]
pub struct Consensus {
    raft: Raft,
    metrics: Metrics,
    steady: Arc<Steady>,
}

/// Who leads, who agrees, and how far each has come: what openraft said of itself last.
pub struct Look<'a>(Ref<'a, RaftMetrics<TypeConfig>>);

impl Look<'_> {
    /// This node.
    pub fn node(&self) -> NodeId {
        self.0.id
    }

    /// Whether it leads.
    pub fn leads(&self) -> bool {
        self.0.state.is_leader()
    }

    /// Who leads, if that is known.
    pub fn leader(&self) -> Option<NodeId> {
        self.0.current_leader
    }

    /// The term that it is in.
    pub fn term(&self) -> Term {
        Term(self.0.current_term)
    }

    /// The last entry of its log.
    pub fn last(&self) -> Option<LogIndex> {
        self.0.last_log_index.map(LogIndex)
    }

    /// The last entry that it knows to be agreed.
    pub fn committed(&self) -> Option<LogIndex> {
        self.0.local_committed.map(index)
    }

    /// The last entry applied.
    pub fn applied(&self) -> Option<LogIndex> {
        self.0.last_applied.map(index)
    }

    /// The last entry that its log no longer holds.
    pub fn purged(&self) -> Option<LogIndex> {
        self.0.purged.map(index)
    }

    /// The place in the log, plus one, of the membership that counts; 0 for none.
    pub fn members_from(&self) -> u64 {
        self.0.membership_config.log_id().map_or(0, |id| id.index + 1)
    }

    fn membership(&self) -> &Membership {
        self.0.membership_config.membership()
    }

    /// Who is in the group, each with its address.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.membership().nodes().map(|(node, at)| (*node, at.addr.as_str()))
    }

    /// Whether `node` is in the group.
    pub fn has_member(&self, node: NodeId) -> bool {
        self.membership().get_node(&node).is_some()
    }

    /// Whose votes count, be it only before or after a change that is under way.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.membership().voter_ids().collect()
    }

    /// Whether this node is the only voter.
    pub fn votes_alone(&self) -> bool {
        self.membership().voter_ids().eq([self.0.id])
    }

    /// Whose votes count before and after it.
    pub fn lasting_voters(&self) -> BTreeSet<NodeId> {
        lasting_voters(self.membership())
    }

    /// The voters once that change is over.
    pub fn final_voters(&self) -> Vec<NodeId> {
        self.membership().get_joint_config().last().into_iter().flatten().copied().collect()
    }

    /// Whether `node` votes once that change is over.
    pub fn will_vote(&self, node: NodeId) -> bool {
        self.membership().get_joint_config().last().is_some_and(|last| last.contains(&node))
    }

    /// Whether a change of voters is agreed on half way: two majorities are needed until its end.
    pub fn has_half_a_change(&self) -> bool {
        let members = &self.0.membership_config;
        self.leads()
            && members.membership().get_joint_config().len() > 1
            && *members.log_id() <= self.0.local_committed
    }

    /// When it sent, as the leader, the newest of what a majority has answered.
    pub fn acked(&self) -> Option<Instant> {
        self.0.last_quorum_acked.map(|at| at.into_inner())
    }

    /// When it sent, as the leader, the newest of what `node` has answered.
    pub fn acked_by(&self, node: NodeId) -> Option<Instant> {
        self.0.heartbeat.as_ref()?.get(&node).copied()?.map(|at| at.into_inner())
    }

    /// The last entry that the leader knows `node` to have.
    pub fn matched(&self, node: NodeId) -> Option<LogIndex> {
        self.0.replication.as_ref()?.get(&node).copied()?.map(index)
    }
}

fn index(id: RaftLogId) -> LogIndex {
    LogIndex(id.index)
}

impl Consensus {
    /// Starts openraft over a group's log and engine.
    ///
    /// # Errors
    /// What lies there cannot be read.
    pub async fn start(
        id: NodeId,
        timeouts: Timeouts,
        network: Network,
        log: LogStore,
        machine: StateMachine,
    ) -> Result<Consensus, String> {
        let steady = log.steady();
        let raft = Raft::new(id, config(timeouts)?, network, log, machine).await;
        let raft = raft.map_err(|error| format!("the group cannot start: {error}"))?;
        let metrics = raft.metrics();
        let known = Arc::clone(&steady);
        // No entry is ahead yet, and an end of openraft is noticed elsewhere.
        let _ =
            raft.with_raft_state(move |it| known.note_vote(messages::to_vote(it.vote_ref()))).await;
        Ok(Consensus { raft, metrics, steady })
    }

    /// What it said of itself last. While that is held it cannot say more.
    pub fn look(&self) -> Look<'_> {
        Look(self.metrics.borrow_watched())
    }

    /// Why it has ended, if it has: it does so over any error of the log or the pool.
    pub fn end(&self) -> Option<String> {
        match &self.metrics.borrow_watched().running_state {
            Err(why) => Some(why.to_string()),
            Ok(()) if self.metrics.is_orphaned() => {
                Some("it failed inside, see the node's log".to_owned())
            }
            Ok(()) => None,
        }
    }

    /// Begins a group with its first members. Every one of them may do so: it is the same entry.
    ///
    /// # Errors
    /// The log cannot be written.
    pub async fn begin(&self, first: Vec<(NodeId, String)>) -> Result<(), String> {
        let first: BTreeMap<_, _> =
            first.into_iter().map(|(node, address)| (node, BasicNode::new(address))).collect();
        let begun = self.raft.initialize(first).await;
        begun.map_err(|error| format!("the group cannot begin: {error}"))
    }

    /// Whether `node` is the only voter, and whether it is the only member, by all that its log holds.
    pub async fn is_by_itself(&self, node: NodeId) -> [bool; 2] {
        let is_so = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            let members = membership.nodes().map(|(id, _)| *id);
            [membership.voter_ids().eq([node]), members.eq([node])]
        });
        // One that has ended votes no more; that is noticed elsewhere.
        is_so.await.unwrap_or_default()
    }

    /// Proposes operations, under a number by which `proposer` is told if they will not be applied here.
    /// A leader of another term than `term` refuses them.
    pub fn propose(
        &self,
        operations: Summed,
        term: Term,
        proposer: Weak<dyn Applier>,
        number: u64,
    ) {
        let responder = ProposalResponder::new(proposer, number);
        let write = self.raft.write(Batch(operations)).responder(responder).with_leader(term.0);
        // What finds no room in the channel is given up as it is dropped, like all that has no other
        // end.
        let _ = write.into_future().now_or_never();
    }

    /// The pool's committed epoch has moved on, and the log may be purged behind it.
    pub fn note_committed(&self) {
        // The channel is wider than anything that goes through it; the next commit asks again.
        let _ = self.raft.trigger().snapshot().now_or_never();
    }

    /// Answers what another member asks of shard `own`.
    ///
    /// # Errors
    /// A refusal: no message for a group, or openraft has stopped.
    pub async fn answer(&self, own: ShardId, request: Request) -> Result<Reply, Refused> {
        let (_held, untold) = match request {
            Request::Append(_) | Request::Heartbeat(_) => self.steady.hold(),
            _ => (self.steady.pause().await, None),
        };
        match (untold, &request) {
            (Some(mut untold), Request::Append(next)) if steady::continues(&untold, next) => {
                steady::extend(&mut untold, next);
                return self.tell(untold).await.map(Reply::Append);
            }
            (Some(untold), _) => drop(self.tell(untold).await?),
            (None, _) => {}
        }
        network::answer(&self.raft, own, request).await
    }

    /// Logs an append [without openraft](steady); false if it must be [answered](Self::answer). The caller then runs
    /// the executor's ready tasks.
    pub fn accept(&self, executor: &Arc<Executor>, append: &m::AppendEntries) -> bool {
        // The only voter elects itself without any message that would pause this.
        if self.look().votes_alone() {
            return false;
        }
        let Some(needs_tick) = self.steady.accept(append) else { return false };
        executor.cover("steady appends");
        if needs_tick {
            let tick_nanos =
                executor.now().nanos().next_multiple_of(steady::TICK.as_nanos() as u64);
            let tick = Arc::clone(executor).sleep_until(Instant::from_nanos(tick_nanos));
            let this = self.clone();
            let telling = async move {
                tick.await;
                Some(this.tell(this.steady.tick()?).await)
            };
            drop(executor.within(|| executor.spawn(telling)));
        }
        true
    }

    /// Gives openraft entries that are in the log. It cannot refuse them, unless it has ended.
    async fn tell(&self, untold: m::AppendEntries) -> Result<m::AppendReply, Refused> {
        let reply = network::append_entries(&self.raft, untold).await;
        if !matches!(reply, Ok(m::AppendReply::Success)) {
            if let Ok(refusal) = &reply {
                tracing::error!("raft has refused entries that are in the log: {refusal:?}");
            }
            self.stop().await;
        }
        reply
    }

    /// Puts a peer's pool, sent by the leader that `vote` names, in the place of this node's; the vote
    /// that this node has then, or why it was not done.
    ///
    /// # Errors
    /// The pool names members that this build cannot read, or could not be installed.
    pub async fn install(&self, imported: Imported, vote: m::Vote) -> Result<m::Vote, String> {
        let meta = meta_of(imported.head())
            .ok_or("the pool that came has members that this build cannot read")?;
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Arrived(Box::new(imported)) };
        let asked = messages::from_vote(vote);
        let _paused = self.steady.pause().await;
        let installed = self.raft.install_full_snapshot(asked, snapshot).await;
        let reply = installed.map_err(|_| "the pool that came could not be installed")?;
        if reply.vote > asked {
            // openraft answers so, and does nothing: whoever took this for an installed pool would
            // send what follows it for ever.
            return Err("another leader was heard of while the pool was checked".to_owned());
        }
        Ok(messages::to_vote(&reply.vote))
    }

    /// Whether it proves by a round to its peers that it leads, and has applied what was agreed before.
    pub async fn proves_to_lead(&self) -> bool {
        self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok()
    }

    /// Has the members hear from this node, if it leads; false once openraft has stopped.
    pub async fn beat(&self) -> bool {
        self.raft.trigger().heartbeat().await.is_ok()
    }

    /// Whether it campaigns when it hears of no leader.
    pub fn may_campaign(&self, may: bool) {
        self.raft.runtime_config().elect(may);
    }

    /// Campaigns at once.
    pub async fn campaign(&self) {
        let _paused = self.steady.pause().await;
        // It fails only where openraft has ended, which is noticed elsewhere.
        let _ = self.raft.trigger().elect(true).await;
    }

    /// Asks `next` to lead; false where that could not be asked.
    pub async fn hand_to(&self, next: NodeId) -> bool {
        self.raft.trigger().transfer_leader(next).await.is_ok()
    }

    /// Ends it, and with it what it holds of the log.
    pub async fn stop(&self) {
        // It fails only where it has ended already.
        let _ = self.raft.shutdown().await;
        self.steady.end();
    }

    /// Takes `node` in as a learner; it has nothing of the log yet when this is agreed.
    ///
    /// # Errors
    /// This node does not lead, or another change is under way.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), String> {
        let added = self.raft.add_learner(node, BasicNode::new(address), false).await;
        added.map(drop).map_err(|error| error.to_string())
    }

    /// Makes voters of learners, in the place of `gone`.
    ///
    /// # Errors
    /// This node does not lead, or another change is under way.
    pub async fn let_vote(&self, nodes: &[NodeId], gone: &BTreeSet<NodeId>) -> Result<(), String> {
        let mut voters = self.look().voters();
        voters.retain(|voter| !gone.contains(voter));
        voters.extend(nodes);
        let changed = self.raft.change_membership(voters, false).await;
        changed.map_err(|error| error.to_string())?;
        // A member that never came to vote stays a learner until it is named.
        for node in gone {
            if self.look().has_member(*node) {
                self.remove(*node).await?;
            }
        }
        Ok(())
    }

    /// Takes `node` out, voter or learner. A voter only listens at first, so that it hears of it; not so
    /// one that takes itself out, who leads no longer once it does not vote.
    ///
    /// # Errors
    /// This node does not lead, or no majority agreed.
    pub async fn remove(&self, node: NodeId) -> Result<(), String> {
        let (own, mut voters) = {
            let look = self.look();
            (look.node(), look.voters())
        };
        if voters.remove(&node) {
            let changed = self.raft.change_membership(voters, node != own).await;
            let agreed = changed.map_err(|error| error.to_string())?;
            if node == own {
                return Ok(());
            }
            self.wait_to_hear(node, agreed.log_id.index).await;
        }
        let gone = ChangeMembers::RemoveNodes(BTreeSet::from([node]));
        let changed = self.raft.change_membership(gone, false).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Waits a moment until `node` has the entry `upto`, if it is there at all.
    async fn wait_to_hear(&self, node: NodeId, upto: u64) {
        let has_it = |metrics: &RaftMetrics<TypeConfig>| {
            let matched = metrics.replication.as_ref().and_then(|at| at.get(&node));
            matched.is_none_or(|at| at.as_ref().is_some_and(|id| id.index >= upto))
        };
        // A far member has the time of two answers.
        let answer = Duration::from_millis(self.raft.config().heartbeat_interval);
        let within = HEAR_WITHIN.max(answer * 2);
        // Who does not hear of it in time is taken out all the same.
        let _ =
            self.raft.wait(Some(within)).metrics(has_it, "a member has heard that it is out").await;
    }

    /// Has those alone vote who do so by the newest of several agreed sets of voters.
    ///
    /// # Errors
    /// This node does not lead.
    pub async fn end_change(&self) -> Result<(), String> {
        let voters = self.look().membership().get_joint_config().last().cloned();
        let changed = self.raft.change_membership(voters.unwrap_or_default(), false).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Has the group agree on where these members are reached from now on. Who is no member any more
    /// does not become one by that.
    ///
    /// # Errors
    /// Why it did not: it may be tried again.
    pub async fn readdress(&self, moved: Vec<(NodeId, String)>) -> Result<(), String> {
        let known = self.metrics.borrow_watched().membership_config.clone();
        let is_known = |node: &NodeId| known.membership().get_node(node).is_some();
        let moved = moved.into_iter().filter(|(node, _)| is_known(node));
        let nodes = moved.map(|(node, address)| (node, BasicNode::new(address))).collect();
        let as_known =
            Precondition::LastMembershipLogId { last_membership_log_id: *known.log_id() };
        let change = ChangeMembers::SetNodes(nodes);
        let changed = self.raft.change_membership_if(change, true, [as_known]).await;
        changed.map(drop).map_err(|error| error.to_string())
    }
}

/// How long it is until the groups of a node have their followers hear from them next: all at the same
/// moments, so that one message does for all.
pub fn until_next_beat(now: Instant) -> Duration {
    let every = HEARTBEAT.as_nanos() as u64;
    Duration::from_nanos(every - now.nanos() % every)
}
