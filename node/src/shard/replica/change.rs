//! Changing who agrees: taking a node in, taking one out, and bringing to its end what an earlier
//! leader began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::ids::NodeId;

use crate::raft::consensus::Consensus;
use crate::raft::runtime::{self, Instant};
use crate::shard::replica::{GroupMember, Replica};

/// Between two looks at how a change goes, and two tries to bring one to its end.
const RETRY: Duration = Duration::from_millis(100);
/// A newcomer votes once its log is at most so many entries short.
const CAUGHT_UP: u64 = 1000;
/// A newcomer votes only if it has answered so lately.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);
/// A newcomer that has not answered for so long is given up.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// A newcomer that has answered and taken nothing for so long is given up too (it has no room, say),
/// and others go first for as long again.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// How long taking a member out may take.
const REMOVE: Duration = Duration::from_secs(10);
/// How long the group may take to agree on where its members are.
const READDRESS: Duration = Duration::from_secs(2);

/// The one change of members that is under way.
#[derive(Debug, Default)]
pub(super) struct Changing(parking_lot::Mutex<Changes>);

#[derive(Debug, Default)]
struct Changes {
    under_way: Option<Arc<Newcomer>>,
    /// Who took nothing, and when it was given up.
    stuck: BTreeMap<NodeId, Instant>,
    /// Who asks meanwhile, and was told of in the log.
    waiting: BTreeSet<NodeId>,
}

/// Who is being taken in; nobody in particular while another change is brought to its end.
#[derive(Debug, Default)]
struct Newcomer {
    node: NodeId,
    address: String,
    /// Another node has come in its place.
    is_replaced: AtomicBool,
}

impl Changing {
    /// Begins a change; None while another is under way, which is told if this one replaces it, or
    /// for who was given up not long before `now`.
    fn begin(&self, node: NodeId, address: &str, now: Instant) -> Option<Arc<Newcomer>> {
        let mut changes = self.0.lock();
        if let Some(other) = changes.under_way.clone() {
            let is_replaced = !address.is_empty() && other.address == address && other.node != node;
            other.is_replaced.fetch_or(is_replaced, Ordering::Relaxed);
            let is_news = !address.is_empty() && other.node != node && changes.waiting.insert(node);
            if is_news {
                tracing::info!("node {node} waits to be taken in: {other} first");
            }
            return None;
        }
        changes.stuck.retain(|_, at| now - *at < STUCK_AFTER);
        if changes.stuck.contains_key(&node) {
            return None;
        }
        let newcomer = Newcomer::new(node, address);
        changes.under_way = Some(Arc::clone(&newcomer));
        Some(newcomer)
    }

    fn end(&self) {
        let mut changes = self.0.lock();
        changes.under_way = None;
        changes.waiting.clear();
    }

    /// Others go first for a while.
    fn note_stuck(&self, node: NodeId, now: Instant) {
        self.0.lock().stuck.insert(node, now);
    }
}

impl std::fmt::Display for Newcomer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.address.is_empty() {
            true => f.write_str("an earlier change of members is brought to its end"),
            false => write!(f, "node {} is taken in", self.node),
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
    /// Why it will not: it is gone, or takes nothing, or is replaced, or this node does not lead any
    /// more.
    async fn catch_up(&self, consensus: &Consensus, replica: &Weak<Replica>) -> Result<(), String> {
        let mut seen = runtime::now();
        let (mut moved, mut had) = (seen, None);
        loop {
            let (leads, answered, matched, last) = {
                let look = consensus.look();
                let (answered, matched) = (look.acked_by(self.node), look.matched(self.node));
                (look.leads(), answered, matched, look.last().unwrap_or_default())
            };
            if !leads {
                return Err("this node does not lead any more".to_owned());
            }
            seen = answered.map_or(seen, |at| seen.max(at));
            if matched != had {
                (moved, had) = (runtime::now(), matched);
            }
            let Some(replica) = replica.upgrade() else {
                return Err("the group is gone".to_owned());
            };
            moved = moved.max(replica.retention.offers.got_further(self.node).unwrap_or(moved));
            let lately = replica.timeouts.allow(ANSWERED_WITHIN, 3);
            let answers = answered.is_some_and(|at| runtime::now() - at < lately);
            if answers && matched.is_some_and(|index| index.0 + CAUGHT_UP >= last.0) {
                return Ok(());
            }
            if self.is_replaced.load(Ordering::Relaxed) {
                return Err("another node has come in its place".to_owned());
            }
            let lost_after = replica.timeouts.allow(LOST_AFTER, 3);
            if runtime::now() - seen > lost_after {
                return Err(format!("it has not answered for {} s", lost_after.as_secs()));
            }
            if runtime::now() - moved > STUCK_AFTER {
                replica.membership.changing.note_stuck(self.node, replica.executor.now());
                let s = STUCK_AFTER.as_secs();
                return Err(format!("it has taken nothing for {s} s: its own log says why"));
            }
            drop(replica);
            runtime::sleep(RETRY).await;
        }
    }
}

/// Takes nodes in: as learners until all have caught up, then as voters. Those of `leaving` that do not answer by
/// then go in the same change, and are returned: a dead voter beside the new ones would raise the majority for nothing.
///
/// # Errors
/// The newcomer that it failed at, and why.
async fn take_in(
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
            // A learner that is gone would be waited for in vain ever after.
            let removed = consensus.remove(newcomer.node).await;
            let why = removed.err().map_or(why.clone(), |error| format!("{why}; {error}"));
            return Err((newcomer.node, why));
        }
    }
    let members = replica.upgrade().map(|replica| replica.members()).unwrap_or_default();
    leaving.retain(|node| members.iter().any(|member| member.node == *node && !member.is_there()));
    let nodes: Vec<NodeId> = newcomers.iter().map(|newcomer| newcomer.node).collect();
    consensus.let_vote(&nodes, &leaving).await.map_err(|why| (nodes[0], why))?;
    Ok(leaving)
}

/// The end of a line about who came: for whom.
fn in_place_of(gone: &BTreeSet<NodeId>) -> String {
    let each: Vec<String> = gone.iter().map(NodeId::to_string).collect();
    if each.is_empty() { String::new() } else { format!(", in the place of {}", each.join(", ")) }
}

impl Replica {
    /// Takes a node into the group, as the leader, in the background: first as a learner, then, when
    /// it has caught up, as a voter. One of the same address under another id is gone for good (its
    /// disk was wiped), and leaves with that; one that answers has moved, and what is known of its
    /// address must change first. Says nothing of how it ended: whoever wants to be in asks again.
    pub fn admit(self: &Arc<Self>, node: NodeId, address: &str) {
        self.admit_all(&[(node, address)], BTreeSet::new());
    }

    /// The same of several nodes, each with its address, which get their votes in one change. The members in `leaving`
    /// go with that change if they do not answer.
    pub fn admit_all(self: &Arc<Self>, nodes: &[(NodeId, &str)], mut leaving: BTreeSet<NodeId>) {
        let members = self.members();
        for (node, address) in nodes {
            let before = || members.iter().filter(|m| m.address == *address && m.node != *node);
            let votes = members.iter().any(|member| member.node == *node && member.is_voter);
            if votes || before().any(GroupMember::is_there) {
                return;
            }
            leaving.extend(before().map(|member| member.node));
        }
        let Some(((node, address), others)) = nodes.split_first() else { return };
        let now = self.executor.now();
        let Some(first) = self.membership.changing.begin(*node, address, now) else { return };
        let others = others.iter().map(|(node, address)| Newcomer::new(*node, address));
        let newcomers: Vec<_> = [first].into_iter().chain(others).collect();
        let weak = Arc::downgrade(self);
        drop(self.ask(move |consensus| async move {
            let admitted = take_in(&newcomers, leaving, &consensus, &weak).await;
            let Some(replica) = weak.upgrade() else { return };
            replica.membership.changing.end();
            match admitted {
                Ok(gone) => newcomers.iter().for_each(|new| replica.tell_admitted(new.node, &gone)),
                Err((node, error)) => replica.tell_not_admitted(node, &error),
            }
        }));
    }

    fn tell_admitted(&self, node: NodeId, gone: &BTreeSet<NodeId>) {
        let voters = self.members().iter().filter(|member| member.is_voter).count();
        tracing::info!(
            "node {node} is a voter{} now{}: {} of {voters} must be there from here on",
            self.among_shards(),
            in_place_of(gone),
            voters / 2 + 1
        );
    }

    /// It asks again and again.
    pub(crate) fn tell_not_admitted(&self, node: NodeId, error: &dyn std::fmt::Display) {
        let text = format!("node {node} is not a voter{} yet: {error}", self.among_shards());
        if self.membership.not_admitted.is_news(self.executor.now(), &text) {
            tracing::warn!("{text}");
        }
    }

    /// Has the group agree, as the leader, on where members are reached from now on. Who is no member
    /// any more does not become one by that.
    ///
    /// # Errors
    /// Why it did not: it may be tried again.
    pub async fn readdress(self: &Arc<Self>, moved: Vec<(NodeId, String)>) -> Result<(), String> {
        let within = self.timeouts.allow(READDRESS, 2);
        let asked = self.ask(move |consensus| async move {
            let agreed = runtime::within(within, consensus.readdress(moved)).await;
            agreed.unwrap_or_else(|| Err(format!("not agreed within {} s", within.as_secs())))
        });
        asked.await.unwrap_or_else(|| Err("the group has stopped".to_owned()))
    }

    /// Takes a member out of the group for good, as the leader: it counts in no majority any more,
    /// and comes back only as a node that joins. A leader may take itself out; it answers no read by
    /// itself from here on, for the others elect another at any moment.
    ///
    /// # Errors
    /// Why not: this node does not lead, or there is no such member, or those who would stay are too
    /// few of them there, or no majority agreed in time.
    pub async fn remove(self: &Arc<Self>, node: NodeId) -> Result<(), String> {
        let members = self.members();
        if !self.leads() {
            return Err("only the leader can take a member out".to_owned());
        }
        let Some(leaves) = members.iter().find(|member| member.node == node) else {
            return Err(format!("there is no member {node}"));
        };
        if leaves.is_voter {
            self.check_quorum_without(node, &members)?;
        }
        if Some(node) == self.transport().map(|transport| transport.node()) {
            self.view.hand_over();
        }
        let within = self.timeouts.allow(REMOVE, 6);
        let asked = self.ask(move |consensus| async move {
            let removed = runtime::within(within, consensus.remove(node)).await;
            removed.unwrap_or_else(|| {
                Err(format!(
                    "not agreed within {} s; it may yet be: look at CAIRN.RAFT STATUS",
                    within.as_secs()
                ))
            })
        });
        let removed = asked.await.unwrap_or_else(|| Err("the group has stopped".to_owned()));
        if removed.is_ok() {
            tracing::info!("node {node} was taken out{}", self.among_shards());
        }
        removed
    }

    /// Whether a majority of the voters that would stay without `node` is there: only they can agree
    /// that it goes, and nothing could be agreed on any more if they were too few.
    fn check_quorum_without(&self, node: NodeId, members: &[GroupMember]) -> Result<(), String> {
        let stay = members.iter().filter(|member| member.is_voter && member.node != node);
        // One whose disk hangs answers on, and takes no entry.
        let last = self.status().last.map_or(0, |last| last.0);
        let follows = |member: &GroupMember| {
            member.matched.is_some_and(|matched| matched.0 + CAUGHT_UP >= last)
        };
        let (mut there, mut away) = (0, Vec::new());
        for member in stay {
            match member.is_there() && follows(member) {
                true => there += 1,
                false => away.push(member.node.to_string()),
            }
        }
        if there + away.len() == 0 {
            return Err("the last voter cannot be taken out".to_owned());
        }
        if there <= away.len() {
            return Err(format!(
                "without node {node} nothing could be agreed on: of the voters that would stay \
                 {there} are there, and {} do not answer or do not keep up ({}). Start them, or take them out first; or try \
                 again, if the leader has just changed",
                away.len(),
                away.join(", ")
            ));
        }
        Ok(())
    }

    /// Brings a change of members to its end, in the background, that an earlier leader agreed on half
    /// way: with the old ones as much as with the new. Until then two majorities are needed, one of
    /// them perhaps of members that are gone.
    pub(super) fn end_change(self: &Arc<Self>) {
        if self.is_alone() || !self.leads() || !self.is_change_agreed_half_way() {
            return;
        }
        if self.membership.changing.begin(NodeId::default(), "", self.executor.now()).is_none() {
            return;
        }
        let weak = Arc::downgrade(self);
        drop(self.ask(move |consensus| async move {
            if let Err(error) = consensus.end_change().await {
                tracing::warn!("a change of members could not be brought to its end: {error}");
                // Not at once again.
                runtime::sleep(RETRY).await;
            }
            if let Some(replica) = weak.upgrade() {
                replica.membership.changing.end();
            }
        }));
    }

    fn is_change_agreed_half_way(&self) -> bool {
        self.consensus.get().is_some_and(|consensus| consensus.look().has_half_a_change())
    }
}
