//! Membership changes: adding a node, removing one, and completing a previous leader's change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::consensus::Consensus;
use cairn_raft::runtime::{self, Executor, Instant};
use parking_lot::Mutex;

use crate::logging_throttle::MessageThrottle;
use crate::replica::{GroupMember, Replica, shard_suffix};

/// Minimum interval between attempts to complete a previous leader's change.
const LEAVE_JOINT_INTERVAL: Duration = Duration::from_millis(100);
/// A learner is promoted once it lags by at most this many entries.
const MAX_LAG_ENTRIES: u64 = 1000;
/// A learner is promoted only if it has replied within this time.
const MAX_ACK_AGE: Duration = Duration::from_secs(1);
/// A learner that is silent for this long is abandoned.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// A learner that replies but makes no progress for this long, for example on a full disk, is
/// removed. It may not rejoin for the same duration.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// A node no longer counts as waiting once it has not asked for this long.
const WAITING_FOR: Duration = Duration::from_secs(5);
/// Timeout for removing a member.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for committing address changes.
const READDRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks the membership change in progress. Only one runs at a time.
pub struct MembershipChange {
    shard: ShardId,
    executor: Arc<Executor>,
    state: Mutex<ChangeState>,
    failure_log: MessageThrottle,
}

#[derive(Debug, Default)]
struct ChangeState {
    in_progress: Option<Arc<Newcomer>>,
    /// Learners abandoned for lack of progress, and when.
    stuck: BTreeMap<NodeId, Instant>,
    /// The nodes that are waiting to join, and when each last asked.
    waiting: BTreeMap<NodeId, Instant>,
    /// Until when new nodes have to wait.
    deferred_until: Option<Instant>,
}

/// The node being added, or a placeholder while a previous leader's change is being completed.
#[derive(Debug, Default)]
struct Newcomer {
    node: NodeId,
    address: String,
    /// Another node has taken over its address.
    is_replaced: AtomicBool,
}

impl MembershipChange {
    pub(super) fn new(shard: ShardId, executor: &Arc<Executor>) -> MembershipChange {
        MembershipChange {
            shard,
            executor: Arc::clone(executor),
            state: Mutex::default(),
            failure_log: MessageThrottle::default(),
        }
    }

    /// Logs why a node could not be added. Rate-limited, because the node keeps retrying.
    pub fn log_not_admitted(&self, node: NodeId, error: &dyn std::fmt::Display) {
        let text = format!("node {node} is not a voter{} yet: {error}", shard_suffix(self.shard));
        if self.failure_log.should_log(self.executor.now(), &text) {
            tracing::warn!("{text}");
        }
    }

    /// Makes nodes that are not members yet wait for `duration`, from now on.
    pub fn defer_joins(&self, duration: Duration) {
        self.state.lock().deferred_until = Some(self.executor.now() + duration);
    }

    /// Returns the number of nodes that are waiting to be added.
    pub fn waiting_count(&self) -> usize {
        let (mut changes, now) = (self.state.lock(), self.executor.now());
        changes.waiting.retain(|_, at| now - *at < WAITING_FOR);
        changes.waiting.len()
    }

    /// Whether a new node has to wait.
    fn defers(&self, node: NodeId) -> bool {
        let (mut changes, now) = (self.state.lock(), self.executor.now());
        let defers = changes.deferred_until.is_some_and(|until| now < until);
        if defers && changes.waiting.insert(node, now).is_none() {
            tracing::info!("node {node} is waiting to be added: the data is being sharded first");
        }
        defers
    }

    /// Starts adding `node`. Returns `None` if `node` recently stalled as a learner, or if another
    /// change is running. If that change's learner has the same address, it is marked as replaced.
    fn begin(&self, node: NodeId, address: &str) -> Option<Arc<Newcomer>> {
        let (mut changes, now) = (self.state.lock(), self.executor.now());
        if let Some(other) = changes.in_progress.clone() {
            let is_replaced = !address.is_empty() && other.address == address && other.node != node;
            other.is_replaced.fetch_or(is_replaced, Ordering::Relaxed);
            let is_news = !address.is_empty()
                && other.node != node
                && changes.waiting.insert(node, now).is_none();
            if is_news {
                tracing::info!("node {node} is waiting to be added: {other} first");
            }
            return None;
        }
        changes.waiting.remove(&node);
        changes.stuck.retain(|_, at| now - *at < STUCK_AFTER);
        if changes.stuck.contains_key(&node) {
            return None;
        }
        let newcomer = Newcomer::new(node, address);
        changes.in_progress = Some(Arc::clone(&newcomer));
        Some(newcomer)
    }

    fn end(&self) {
        self.state.lock().in_progress = None;
    }

    /// Bars `node` for a while, so that others can join.
    fn mark_stalled(&self, node: NodeId) {
        self.state.lock().stuck.insert(node, self.executor.now());
    }
}

impl std::fmt::Display for Newcomer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.address.is_empty() {
            true => f.write_str("an earlier membership change must complete"),
            false => write!(f, "node {} must be added", self.node),
        }
    }
}

impl Newcomer {
    fn new(node: NodeId, address: &str) -> Arc<Newcomer> {
        Arc::new(Newcomer { node, address: address.to_owned(), ..Newcomer::default() })
    }

    /// Waits until the learner has caught up.
    ///
    /// # Errors
    /// It is unreachable, stalled or replaced, or this node no longer leads.
    async fn catch_up(&self, consensus: &Consensus, replica: &Weak<Replica>) -> Result<(), String> {
        let (mut seen, mut backoff) = (runtime::now(), Backoff::request());
        let (mut moved, mut had) = (seen, None);
        loop {
            let (leads, answered, matched, last) = {
                let status = consensus.status();
                let (answered, matched) = (status.acked_by(self.node), status.matched(self.node));
                (status.leads(), answered, matched, status.last().unwrap_or_default())
            };
            if !leads {
                return Err("this node is no longer the leader".to_owned());
            }
            seen = answered.map_or(seen, |at| seen.max(at));
            if matched != had {
                (moved, had) = (runtime::now(), matched);
            }
            let Some(replica) = replica.upgrade() else {
                return Err("the Raft group is gone".to_owned());
            };
            moved = moved.max(replica.retention.offers.last_progress(self.node).unwrap_or(moved));
            let lately = replica.timeouts().scale(MAX_ACK_AGE, 3);
            let answers = answered.is_some_and(|at| runtime::now() - at < lately);
            if answers && matched.is_some_and(|index| index.0 + MAX_LAG_ENTRIES >= last.0) {
                return Ok(());
            }
            if self.is_replaced.load(Ordering::Relaxed) {
                return Err("another node has replaced it".to_owned());
            }
            let lost_after = replica.timeouts().scale(LOST_AFTER, 3);
            if runtime::now() - seen > lost_after {
                return Err(format!("it has not answered for {} s", lost_after.as_secs()));
            }
            if runtime::now() - moved > STUCK_AFTER {
                replica.membership_change.mark_stalled(self.node);
                let s = STUCK_AFTER.as_secs();
                return Err(format!("it has made no progress for {s} s: its own log says why"));
            }
            drop(replica);
            runtime::sleep(backoff.next_delay()).await;
        }
    }
}

/// Adds nodes as learners, and promotes them once all have caught up. Unreachable members of
/// `leaving` are removed in the same change and returned, since a dead voter would only raise the
/// quorum.
///
/// # Errors
/// The node that failed, and why.
async fn add_voters(
    newcomers: &[Arc<Newcomer>],
    mut leaving: BTreeSet<NodeId>,
    consensus: &Consensus,
    replica: &Weak<Replica>,
) -> Result<BTreeSet<NodeId>, (NodeId, String)> {
    for newcomer in newcomers {
        let added = consensus.add_learner(newcomer.node, &newcomer.address).await;
        added.map_err(|why| (newcomer.node, why))?;
    }
    for newcomer in newcomers {
        if let Err(why) = newcomer.catch_up(consensus, replica).await {
            // Remove the failed learner, or it would be waited for forever.
            let removed = consensus.remove(newcomer.node).await;
            let why = removed.err().map_or(why.clone(), |error| format!("{why}; {error}"));
            return Err((newcomer.node, why));
        }
    }
    let members = replica.upgrade().map(|replica| replica.members()).unwrap_or_default();
    leaving
        .retain(|node| members.iter().any(|member| member.node == *node && !member.is_reachable()));
    let nodes: Vec<NodeId> = newcomers.iter().map(|newcomer| newcomer.node).collect();
    consensus.promote(&nodes, &leaving).await.map_err(|why| (nodes[0], why))?;
    Ok(leaving)
}

/// Formats the replaced members as a log suffix.
fn in_place_of(gone: &BTreeSet<NodeId>) -> String {
    let each: Vec<String> = gone.iter().map(NodeId::to_string).collect();
    if each.is_empty() { String::new() } else { format!(", replacing {}", each.join(", ")) }
}

fn log_admitted(shard: ShardId, members: &[GroupMember], node: NodeId, gone: &BTreeSet<NodeId>) {
    let voters = members.iter().filter(|member| member.is_voter).count();
    tracing::info!(
        "node {node} is a voter{} now{}: the quorum is {} of {voters}",
        shard_suffix(shard),
        in_place_of(gone),
        voters / 2 + 1
    );
}

/// Checks that a majority of the remaining voters is healthy. Otherwise neither the removal nor
/// any later entry could commit.
fn check_quorum_without(node: NodeId, members: &[GroupMember], last: u64) -> Result<(), String> {
    let stay = members.iter().filter(|member| member.is_voter && member.node != node);
    // A member with a hung disk still replies, but accepts no entries.
    let follows = |member: &GroupMember| {
        member.matched.is_some_and(|matched| matched.0 + MAX_LAG_ENTRIES >= last)
    };
    let (mut there, mut away) = (0, Vec::new());
    for member in stay {
        match member.is_reachable() && follows(member) {
            true => there += 1,
            false => away.push(member.node.to_string()),
        }
    }
    if there + away.len() == 0 {
        return Err("the last voter cannot be removed".to_owned());
    }
    if there <= away.len() {
        return Err(format!(
            "removing node {node} would lose the quorum: of the remaining voters, {there} are \
                 up and {} are unreachable or lagging ({}). Start or remove them first; or try \
                 again if the leader has just changed",
            away.len(),
            away.join(", ")
        ));
    }
    Ok(())
}

impl Replica {
    /// On the leader: adds a node in the background, first as a learner and then as a voter. No
    /// result is reported, since the joining node keeps asking.
    ///
    /// If an existing member has the same address and is unreachable, it has lost its disk and is
    /// replaced. If it is reachable, it has moved, and its address must be updated first.
    pub fn admit(self: &Arc<Self>, node: NodeId, address: &str) {
        let is_known = self.members().iter().any(|it| it.node == node || it.address == address);
        if is_known || !self.membership_change.defers(node) {
            self.admit_all(&[(node, address)], BTreeSet::new());
        }
    }

    /// Like [`Self::admit`], for several nodes that are promoted in one change. Unreachable members
    /// of `leaving` are removed with it.
    pub fn admit_all(self: &Arc<Self>, nodes: &[(NodeId, &str)], mut leaving: BTreeSet<NodeId>) {
        let members = self.members();
        for (node, address) in nodes {
            let before = || members.iter().filter(|m| m.address == *address && m.node != *node);
            let votes = members.iter().any(|member| member.node == *node && member.is_voter);
            if votes || before().any(GroupMember::is_reachable) {
                return;
            }
            leaving.extend(before().map(|member| member.node));
        }
        let Some(((node, address), others)) = nodes.split_first() else { return };
        let Some(first) = self.membership_change.begin(*node, address) else { return };
        let others = others.iter().map(|(node, address)| Newcomer::new(*node, address));
        let newcomers: Vec<_> = [first].into_iter().chain(others).collect();
        let weak = Arc::downgrade(self);
        drop(self.with_consensus(move |consensus| async move {
            let admitted = add_voters(&newcomers, leaving, &consensus, &weak).await;
            let Some(replica) = weak.upgrade() else { return };
            replica.membership_change.end();
            match admitted {
                Ok(gone) => {
                    let members = replica.members();
                    for newcomer in &newcomers {
                        log_admitted(replica.shard, &members, newcomer.node, &gone);
                    }
                }
                Err((node, error)) => replica.membership_change.log_not_admitted(node, &error),
            }
        }));
    }

    /// On the leader: commits new member addresses. Never re-adds a removed member.
    ///
    /// # Errors
    /// The change failed and may be retried.
    pub async fn readdress(self: &Arc<Self>, moved: Vec<(NodeId, String)>) -> Result<(), String> {
        let within = self.timeouts().scale(READDRESS_TIMEOUT, 2);
        let asked = self.with_consensus(move |consensus| async move {
            let committed = runtime::within(within, consensus.readdress(moved)).await;
            committed.unwrap_or_else(|| Err(format!("not committed within {} s", within.as_secs())))
        });
        asked.await.unwrap_or_else(|| Err("the Raft group has stopped".to_owned()))
    }

    /// On the leader: removes a member permanently; it can return only by joining again. A leader
    /// may remove itself, and gives up its lease then, since another may be elected at any time.
    ///
    /// # Errors
    /// This node does not lead, the member is unknown, the remaining voters lack a quorum, or the
    /// change timed out.
    pub async fn remove(self: &Arc<Self>, node: NodeId) -> Result<(), String> {
        let members = self.members();
        if !self.leads() {
            return Err("only the leader can remove a member".to_owned());
        }
        let Some(leaves) = members.iter().find(|member| member.node == node) else {
            return Err(format!("there is no member {node}"));
        };
        if leaves.is_voter {
            check_quorum_without(node, &members, self.status().last.map_or(0, |last| last.0))?;
        }
        if Some(node) == self.transport().map(|transport| transport.node()) {
            self.view().revoke_lease();
        }
        let within = self.timeouts().scale(REMOVE_TIMEOUT, 6);
        let asked = self.with_consensus(move |consensus| async move {
            let removed = runtime::within(within, consensus.remove(node)).await;
            removed.unwrap_or_else(|| {
                Err(format!(
                    "not committed within {} s, but it may still commit: check CAIRN.RAFT STATUS",
                    within.as_secs()
                ))
            })
        });
        let removed = asked.await.unwrap_or_else(|| Err("the Raft group has stopped".to_owned()));
        if removed.is_ok() {
            tracing::info!("node {node} was removed as a member{}", shard_suffix(self.shard));
        }
        removed
    }

    /// Completes, in the background, a joint consensus left by a previous leader. Until then,
    /// commits need a majority of both configurations, and one of them may consist mostly of dead
    /// members.
    pub(super) fn finish_joint_consensus(self: &Arc<Self>) {
        if self.is_standalone() || !self.leads() || !self.raft.has_committed_joint_config() {
            return;
        }
        if self.membership_change.begin(NodeId::default(), "").is_none() {
            return;
        }
        let weak = Arc::downgrade(self);
        drop(self.with_consensus(move |consensus| async move {
            if let Err(error) = consensus.leave_joint_config().await {
                tracing::warn!("a membership change could not be completed: {error}");
                // Back off before the next attempt.
                runtime::sleep(LEAVE_JOINT_INTERVAL).await;
            }
            if let Some(replica) = weak.upgrade() {
                replica.membership_change.end();
            }
        }));
    }
}
