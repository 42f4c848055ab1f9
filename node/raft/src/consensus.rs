//! A replica's interface to openraft: commands and status.

use std::collections::{BTreeMap, BTreeSet};
use std::future::IntoFuture;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::checksum::ChecksummedBytes;
use cairn_protocol::cluster::message::{self as m, Refused};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{LogIndex, NodeId, ShardId, Term};
use cairn_store::Imported;
use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::Precondition;
use openraft::storage::Snapshot;
use openraft::{BasicNode, ChangeMembers, Config, RaftMetrics, ReadPolicy, SnapshotPolicy};
use parking_lot::Mutex;

use super::entry_cache::EntryCache;
use super::fast_append::{self, FastAppend};
use super::log_store::LogStore;
use super::messages;
use super::network::{self, Network};
use super::proposal_responder::ProposalResponder;
use super::runtime::{Executor, Instant, Ref};
use super::state_machine::{Applier, SnapshotData, StateMachine, meta_of};
use super::timeouts::Timeouts;
use super::types::{Batch, Membership, Metrics, RaftLogId, TypeConfig, lasting_voters};

pub(super) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Heartbeat interval.
pub const HEARTBEAT: Duration = Duration::from_millis(100);
/// Minimum time after hearing from its leader during which a member grants no vote, regardless of
/// the round-trip time.
const LEADER_STICKINESS_MS: u64 = 310;
/// Lease duration, counted from the send time of a message that a majority acknowledged. A fifth is
/// deducted for clock drift.
pub const LEASE: Duration = Duration::from_millis(LEADER_STICKINESS_MS * 4 / 5);
/// How long a member grants no vote after it starts.
pub const STARTUP_VOTE_DELAY: Duration = Duration::from_millis(LEADER_STICKINESS_MS * 6 / 5);
/// Capacity of the apply queue. If it fills during a slow apply, openraft stalls and stops
/// answering heartbeats. Items are small and not preallocated.
const APPLY_QUEUE_CAPACITY: u64 = 1 << 20;
const SNAPSHOT_TIMEOUT_MS: u64 = 24 * 3600 * 1000;
/// How long to wait for a removed member to learn of its removal.
const REMOVAL_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

fn config(timeouts: Timeouts) -> Result<Arc<Config>, String> {
    let (election_timeout_min, election_timeout_max) = timeouts.election_ms();
    let config = Config {
        cluster_name: "cairn".to_owned(),
        // Heartbeats are triggered externally, so openraft uses this only as their timeout.
        heartbeat_interval: timeouts.heartbeat_limit_ms(),
        enable_heartbeat: false,
        election_timeout_min,
        election_timeout_max,
        // The checkpoint is the snapshot: there is nothing to build, and the checkpointer announces
        // new ones.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        // A restarted leader must win a new term.
        enable_leader_restore: Some(false),
        // A member that was reverted to a copy is caught up like any other.
        allow_log_reversion: Some(true),
        // A partitioned member rejoins without deposing the leader.
        enable_pre_vote: Some(true),
        // Snapshots can be any size; each chunk has its own timeout.
        install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
        state_machine_channel_size: Some(APPLY_QUEUE_CAPACITY),
        ..Config::default()
    };
    let config = config.validate().map_err(|error| format!("raft's configuration: {error}"))?;
    Ok(Arc::new(config))
}

/// A group's openraft instance. Async methods must be awaited within the group's executor.
#[derive(Clone)]
pub struct Consensus {
    raft: Raft,
    metrics: Metrics,
    steady: Arc<FastAppend>,
    entry_cache: Arc<Mutex<EntryCache>>,
}

/// openraft's latest metrics: leadership, membership and replication progress.
pub struct RaftStatus<'a>(Ref<'a, RaftMetrics<TypeConfig>>);

impl RaftStatus<'_> {
    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.0.id
    }

    /// Whether this node is the leader.
    pub fn leads(&self) -> bool {
        self.0.state.is_leader()
    }

    /// The leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        self.0.current_leader
    }

    /// The current term.
    pub fn term(&self) -> Term {
        Term(self.0.current_term)
    }

    /// The index of the last log entry.
    pub fn last(&self) -> Option<LogIndex> {
        self.0.last_log_index.map(LogIndex)
    }

    /// The commit index known locally.
    pub fn committed(&self) -> Option<LogIndex> {
        self.0.local_committed.map(index)
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> Option<LogIndex> {
        self.0.last_applied.map(index)
    }

    /// The index of the last purged entry.
    pub fn purged(&self) -> Option<LogIndex> {
        self.0.purged.map(index)
    }

    /// Log index of the effective membership, plus one; 0 if there is none.
    pub fn members_from(&self) -> u64 {
        self.0.membership_config.log_id().map_or(0, |id| id.index + 1)
    }

    fn membership(&self) -> &Membership {
        self.0.membership_config.membership()
    }

    /// The members and their addresses.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.membership().nodes().map(|(node, at)| (*node, at.addr.as_str()))
    }

    /// Whether `node` is in the group.
    pub fn has_member(&self, node: NodeId) -> bool {
        self.membership().get_node(&node).is_some()
    }

    /// The voters of either configuration during joint consensus.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.membership().voter_ids().collect()
    }

    /// Whether this node is the only voter.
    pub fn is_sole_voter(&self) -> bool {
        // `voter_ids` allocates, and this runs several times per entry.
        let mut voters = self.membership().get_joint_config().iter().flatten().peekable();
        voters.peek().is_some() && voters.all(|voter| *voter == self.0.id)
    }

    /// Whether `nodes` include a majority of the voters: of both configurations during joint
    /// consensus.
    pub fn is_quorum(&self, nodes: &[NodeId]) -> bool {
        self.membership().get_joint_config().iter().all(|voters| {
            voters.iter().filter(|voter| nodes.contains(voter)).count() > voters.len() / 2
        })
    }

    /// The voters common to both configurations during joint consensus.
    pub fn lasting_voters(&self) -> BTreeSet<NodeId> {
        lasting_voters(self.membership())
    }

    /// The voters after any pending membership change.
    pub fn final_voters(&self) -> Vec<NodeId> {
        self.membership().get_joint_config().last().into_iter().flatten().copied().collect()
    }

    /// Whether `node` votes after any pending membership change.
    pub fn will_vote(&self, node: NodeId) -> bool {
        self.membership().get_joint_config().last().is_some_and(|last| last.contains(&node))
    }

    /// Whether this node leads and has committed a joint configuration. Until it leaves joint
    /// consensus, entries need a majority of both the old and the new voters.
    pub fn has_committed_joint_config(&self) -> bool {
        let members = &self.0.membership_config;
        self.leads()
            && members.membership().get_joint_config().len() > 1
            && *members.log_id() <= self.0.local_committed
    }

    /// On the leader: send time of the latest message acknowledged by a majority.
    pub fn acked(&self) -> Option<Instant> {
        self.0.last_quorum_acked.map(|at| at.into_inner())
    }

    /// On the leader: send time of the latest message acknowledged by `node`.
    pub fn acked_by(&self, node: NodeId) -> Option<Instant> {
        self.0.heartbeat.as_ref()?.get(&node).copied()?.map(|at| at.into_inner())
    }

    /// The leader's match index for `node`.
    pub fn matched(&self, node: NodeId) -> Option<LogIndex> {
        self.0.replication.as_ref()?.get(&node).copied()?.map(index)
    }
}

fn index(id: RaftLogId) -> LogIndex {
    LogIndex(id.index)
}

impl Consensus {
    /// Starts openraft on a group's log and engine.
    ///
    /// # Errors
    /// The stored state cannot be read.
    pub async fn start(
        id: NodeId,
        timeouts: Timeouts,
        network: Network,
        log: LogStore,
        machine: StateMachine,
    ) -> Result<Consensus, String> {
        let (steady, entry_cache) = (log.steady(), log.entry_cache());
        let raft = Raft::new(id, config(timeouts)?, network, log, machine).await;
        let raft = raft.map_err(|error| format!("the Raft group cannot start: {error}"))?;
        let metrics = raft.metrics();
        let known = Arc::clone(&steady);
        // Give the fast append path the stored vote. It has logged nothing yet, so openraft's state
        // is current. An error means that openraft has stopped, which is detected elsewhere.
        let _ =
            raft.with_raft_state(move |it| known.on_vote(messages::to_vote(it.vote_ref()))).await;
        Ok(Consensus { raft, metrics, steady, entry_cache })
    }

    /// Returns the latest metrics. Holding the result blocks their updates.
    pub fn status(&self) -> RaftStatus<'_> {
        RaftStatus(self.metrics.borrow_watched())
    }

    /// Returns this node's vote. Unlike [`Self::status`], it changes before openraft acts on it.
    pub fn vote(&self) -> Option<m::Vote> {
        self.steady.vote()
    }

    /// Returns why openraft has stopped, if it has. Any log or pool error stops it.
    pub fn stop_reason(&self) -> Option<String> {
        match &self.metrics.borrow_watched().running_state {
            Err(why) => Some(why.to_string()),
            Ok(()) if self.metrics.is_orphaned() => {
                Some("internal error, see the node's log".to_owned())
            }
            Ok(()) => None,
        }
    }

    /// Initializes a group with its founding members. Each of them may call this, since the entry
    /// is identical.
    ///
    /// # Errors
    /// The log cannot be written.
    pub async fn initialize(&self, first: Vec<(NodeId, String)>) -> Result<(), String> {
        let first: BTreeMap<_, _> =
            first.into_iter().map(|(node, address)| (node, BasicNode::new(address))).collect();
        let begun = self.raft.initialize(first).await;
        begun.map_err(|error| format!("the Raft group cannot begin: {error}"))
    }

    /// Returns whether `node` is the only voter, and the only member, in the effective membership.
    pub async fn sole_voter_and_member(&self, node: NodeId) -> [bool; 2] {
        let is_so = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            let members = membership.nodes().map(|(id, _)| *id);
            [membership.voter_ids().eq([node]), members.eq([node])]
        });
        // A stopped openraft no longer votes; the stop is detected elsewhere.
        is_so.await.unwrap_or_default()
    }

    /// Proposes operations. `proposer` is notified with `number` if they will not be applied here.
    /// They are rejected unless this node leads in `term`.
    pub fn propose(
        &self,
        operations: ChecksummedBytes,
        term: Term,
        proposer: Weak<dyn Applier>,
        number: u64,
    ) {
        let responder = ProposalResponder::new(proposer, number);
        let write = self.raft.write(Batch(operations)).responder(responder).with_leader(term.0);
        // If the channel is full, dropping the responder reports the failure.
        let _ = write.into_future().now_or_never();
    }

    /// Tells openraft of a new checkpoint, so that it can purge the log.
    pub fn on_checkpoint(&self) {
        // The channel should never be full, and the next checkpoint retries anyway.
        let _ = self.raft.trigger().snapshot().now_or_never();
    }

    /// Handles another member's Raft request for shard `own`.
    ///
    /// # Errors
    /// The request is not a Raft message, or openraft has stopped.
    pub async fn answer(&self, own: ShardId, request: Request) -> Result<Reply, Refused> {
        let (_held, pending_append) = match request {
            Request::Append(_) | Request::Heartbeat(_) => self.steady.hold(),
            _ => (self.steady.pause().await, None),
        };
        match (pending_append, &request) {
            (Some(mut pending_append), Request::Append(next))
                if fast_append::continues(&pending_append, next) =>
            {
                fast_append::extend(&mut pending_append, next);
                return self.feed_logged_entries(pending_append).await.map(Reply::Append);
            }
            (Some(pending_append), _) => drop(self.feed_logged_entries(pending_append).await?),
            (None, _) => {}
        }
        network::answer(&self.raft, own, request).await
    }

    /// Tries to log an AppendEntries request on the [fast path](fast_append), bypassing openraft.
    /// Returns false if it must go through [`Self::answer`] instead. The caller must run the
    /// executor's ready tasks afterwards.
    pub fn accept(&self, executor: &Arc<Executor>, append: &m::AppendEntries) -> bool {
        // The fast path must pause for elections. A sole voter elects itself without any message
        // that would trigger the pause, so it cannot use that path.
        if self.status().is_sole_voter() {
            return false;
        }
        let Some(needs_tick) = self.steady.accept(append) else { return false };
        executor.cover("steady appends");
        if needs_tick {
            let tick_nanos =
                executor.now().nanos().next_multiple_of(fast_append::TICK.as_nanos() as u64);
            let tick = Arc::clone(executor).sleep_until(Instant::from_nanos(tick_nanos));
            let this = self.clone();
            let telling = async move {
                tick.await;
                Some(this.feed_logged_entries(this.steady.tick()?).await)
            };
            drop(executor.within(|| executor.spawn(telling)));
        }
        true
    }

    /// Passes already logged entries to openraft, which cannot reject them unless it has stopped.
    async fn feed_logged_entries(
        &self,
        pending_append: m::AppendEntries,
    ) -> Result<m::AppendReply, Refused> {
        let reply = network::append_entries(&self.raft, pending_append).await;
        if !matches!(reply, Ok(m::AppendReply::Success)) {
            if let Ok(refusal) = &reply {
                tracing::error!("raft has refused entries that are in the log: {refusal:?}");
            }
            self.stop().await;
        }
        reply
    }

    /// Replaces the local pool with a snapshot from the leader in `vote`. Returns this node's
    /// resulting vote.
    ///
    /// # Errors
    /// The snapshot's membership is unreadable by this build, or it could not be installed.
    pub async fn install(&self, imported: Imported, vote: m::Vote) -> Result<m::Vote, String> {
        let meta = meta_of(imported.head())
            .ok_or("the received snapshot has a membership that this build cannot read")?;
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Received(Box::new(imported)) };
        let asked = messages::from_vote(vote);
        let _paused = self.steady.pause().await;
        let installed = self.raft.install_full_snapshot(asked, snapshot).await;
        let reply = installed.map_err(|_| "the received snapshot could not be installed")?;
        if reply.vote > asked {
            // openraft ignored the snapshot. A sender that took this for success would resend the
            // following entries forever.
            return Err("the leader changed while the snapshot was being verified".to_owned());
        }
        Ok(messages::to_vote(&reply.vote))
    }

    /// Confirms leadership with a quorum and waits until the commit index is applied (ReadIndex).
    pub async fn confirm_leadership(&self) -> bool {
        self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok()
    }

    /// Sends heartbeats if this node leads. Returns false once openraft has stopped.
    pub async fn heartbeat(&self) -> bool {
        self.raft.trigger().heartbeat().await.is_ok()
    }

    /// Enables or disables elections on timeout.
    pub fn enable_elections(&self, may: bool) {
        self.raft.runtime_config().elect(may);
    }

    /// Starts or stops openraft's timer, which checks the election timeout 30 times a second.
    pub fn enable_timer(&self, is_on: bool) {
        self.raft.runtime_config().tick(is_on);
    }

    /// Limits the size of the applied entries that stay cached.
    pub fn limit_entry_cache(&self, bytes: u64) {
        self.entry_cache.lock().limit_applied(bytes);
    }

    /// Starts an election immediately.
    pub async fn campaign(&self) {
        let _paused = self.steady.pause().await;
        // Fails only if openraft has stopped, which is detected elsewhere.
        let _ = self.raft.trigger().elect(true).await;
    }

    /// Starts a leadership transfer to `next`. Returns false if it could not be requested.
    pub async fn transfer_leadership(&self, next: NodeId) -> bool {
        self.raft.trigger().transfer_leader(next).await.is_ok()
    }

    /// Shuts openraft down, releasing its log handles.
    pub async fn stop(&self) {
        // Fails only if it has already stopped.
        let _ = self.raft.shutdown().await;
        self.steady.end();
    }

    /// Adds `node` as a learner, without waiting for it to catch up.
    ///
    /// # Errors
    /// This node does not lead, or another change is in progress.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), String> {
        let added = self.raft.add_learner(node, BasicNode::new(address), false).await;
        added.map(drop).map_err(|error| error.to_string())
    }

    /// Promotes learners to voters and removes `gone`.
    ///
    /// # Errors
    /// This node does not lead, or another change is in progress.
    pub async fn promote(&self, nodes: &[NodeId], gone: &BTreeSet<NodeId>) -> Result<(), String> {
        let mut voters = self.status().voters();
        voters.retain(|voter| !gone.contains(voter));
        voters.extend(nodes);
        let changed = self.raft.change_membership(voters, false).await;
        changed.map_err(|error| error.to_string())?;
        // Learners in `gone` must be removed explicitly.
        for node in gone {
            if self.status().has_member(*node) {
                self.remove(*node).await?;
            }
        }
        Ok(())
    }

    /// Removes a voter or learner. A voter is first demoted to learner, so that it learns of its
    /// removal. A leader that removes itself skips that step, since it stops leading once it loses
    /// its vote.
    ///
    /// # Errors
    /// This node does not lead, or the change was not committed.
    pub async fn remove(&self, node: NodeId) -> Result<(), String> {
        let (own, mut voters) = {
            let status = self.status();
            (status.node(), status.voters())
        };
        if voters.remove(&node) {
            let changed = self.raft.change_membership(voters, node != own).await;
            let agreed = changed.map_err(|error| error.to_string())?;
            if node == own {
                return Ok(());
            }
            self.wait_for_replication(node, agreed.log_id.index).await;
        }
        let gone = ChangeMembers::RemoveNodes(BTreeSet::from([node]));
        let changed = self.raft.change_membership(gone, false).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Waits briefly until `node` has replicated the entry `upto`.
    async fn wait_for_replication(&self, node: NodeId, upto: u64) {
        let has_it = |metrics: &RaftMetrics<TypeConfig>| {
            let matched = metrics.replication.as_ref().and_then(|at| at.get(&node));
            matched.is_none_or(|at| at.as_ref().is_some_and(|id| id.index >= upto))
        };
        // Use at least twice the heartbeat timeout, so that a high-latency member can reply.
        let answer = Duration::from_millis(self.raft.config().heartbeat_interval);
        let within = REMOVAL_NOTICE_TIMEOUT.max(answer * 2);
        // The member is removed even if this times out.
        let _ = self
            .raft
            .wait(Some(within))
            .metrics(has_it, "a member was notified of its removal")
            .await;
    }

    /// Leaves joint consensus by committing the new configuration.
    ///
    /// # Errors
    /// This node does not lead.
    pub async fn leave_joint_config(&self) -> Result<(), String> {
        let voters = self.status().membership().get_joint_config().last().cloned();
        let changed = self.raft.change_membership(voters.unwrap_or_default(), false).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Commits new addresses for these members. Never re-adds a removed member.
    ///
    /// # Errors
    /// The change failed and may be retried.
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

/// Returns the time until the next heartbeat. All groups of a node are aligned, so that one message
/// serves them all.
pub fn until_next_beat(now: Instant) -> Duration {
    let every = HEARTBEAT.as_nanos() as u64;
    Duration::from_nanos(every - now.nanos() % every)
}
