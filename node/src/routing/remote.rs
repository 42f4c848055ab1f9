//! The way to a shard that this node has no replica of.
//!
//! The nodes that have one know the leader; it is found by asking them, and remembered. Replicas move while
//! clients wait: so there is one of these for a shard for as long as the node runs, and it is told where they are.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::cluster::forward::Ask;
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use parking_lot::RwLock;

use super::line::{Again, LEADER_BUSY, Line, why_failed};
use super::remote_waits::RemoteWaits;
use super::repeat::To;
use super::router::{ForwardLimit, Lost, Router};
use crate::ops::metrics::Shard as Stats;
use crate::shard::batch::{Submission, Ticket};
use crate::shard::replica::Replica;
use crate::transport::{CallError, Class};

/// Between two attempts, at first and at most.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How often somebody who waits for an answer looks whether the node that owes it is there.
const LOOK: Duration = Duration::from_millis(200);

/// A shard as clients of a node reach it that has no replica of it.
#[derive(Debug)]
pub struct RemoteShard {
    shard: ShardId,
    /// This node's replica of the first shard, which all nodes have.
    pub(super) near: Arc<Replica>,
    places: RwLock<Places>,
    /// The one that is asked first.
    asked: AtomicU64,
    limit: ForwardLimit,
    /// Clients of this node that wait for its keys.
    pub(super) waits: RemoteWaits,
    /// The last node that said that its build keeps what is found for them.
    pub(super) known: AtomicU64,
}

/// Where its replicas are.
#[derive(Debug, Default)]
struct Places {
    /// The nodes that have one, or are to have one.
    nodes: Vec<NodeId>,
    /// The way to this node's, once it has one.
    here: Weak<Router>,
}

impl RemoteShard {
    /// To `shard`. Nobody is asked before [`RemoteShard::place`] has said where it lies.
    pub fn new(shard: ShardId, near: Arc<Replica>) -> RemoteShard {
        let (places, asked, limit, waits, known) = Default::default();
        RemoteShard { shard, near, places, asked, limit, waits, known }
    }

    /// Takes note of where its replicas are to be by now. Who has led it so far is still asked first: it knows
    /// who comes after it.
    pub fn place(&self, nodes: &[NodeId], here: Option<&Arc<Router>>) {
        if self.leader().0 == 0 {
            self.note_leader(nodes.first().copied().unwrap_or(NodeId(0)));
        }
        let here = here.map(Arc::downgrade).unwrap_or_default();
        *self.places.write() = Places { nodes: nodes.to_vec(), here };
    }

    /// The way to this node's replica, if it has one that is of use.
    pub(super) fn here(&self) -> Option<Arc<Router>> {
        let here = self.places.read().here.upgrade()?;
        here.left_to_others().is_none().then_some(here)
    }

    /// The shard's number.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Who leads it, as far as this node knows.
    pub fn leader(&self) -> NodeId {
        NodeId(self.asked.load(Ordering::Relaxed))
    }

    /// Takes note of who leads it.
    pub fn note_leader(&self, leader: NodeId) {
        self.asked.store(leader.0, Ordering::Relaxed);
    }

    /// The nodes that have a replica of it, or are to have one.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        match self.shard == self.near.shard() {
            true => self.near.members().into_iter().map(|member| member.node).collect(),
            false => self.places.read().nodes.clone(),
        }
    }

    /// Whether this node learns from a replica of its own what happens in the shard, and is to do so on.
    pub fn is_heard_here(&self) -> bool {
        let Some(transport) = self.near.transport() else { return true };
        self.places.read().nodes.contains(&transport.node())
            && self.here().is_some_and(|here| here.replica().is_in_touch())
    }

    pub(super) fn line(&self) -> Line<'_> {
        Line { near: &self.near, shard: self.shard }
    }

    /// Asks another node the next time than `node`, which does not lead.
    pub(super) fn pass_over(&self, node: NodeId, leader: Option<NodeId>) {
        let nodes = self.nodes();
        let at = nodes.iter().position(|other| *other == node).map_or(0, |at| at + 1);
        let next = nodes.get(at).or(nodes.first()).copied();
        if let Some(next) = leader.filter(|leader| *leader != node).or(next) {
            self.note_leader(next);
        }
    }

    /// Has a submission executed where the shard is led; its replies are then in its batch.
    ///
    /// # Errors
    /// [`Lost`]; an empty submission takes its place.
    pub async fn run(
        &self,
        submission: &mut Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), Lost> {
        match self.deliver(submission, session, stats).await {
            Ok(()) => Ok(()),
            Err(Lost) => Box::pin(To::There(self).repeat(submission, session, stats)).await,
        }
    }

    /// The same, but it ends at the first attempt that may have been executed.
    pub(super) async fn deliver(
        &self,
        submission: &Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), Lost> {
        let line = self.line();
        let (mut patience, mut pause) = (line.search(), PAUSE);
        loop {
            if let Some(here) = self.here() {
                return Box::pin(here.deliver(submission, session, stats)).await;
            }
            let again = match self.try_once(submission, session).await {
                Ok(()) => return Ok(()),
                Err(again) => again,
            };
            match again {
                Again::Unknown => return Err(Lost),
                Again::Never(why) => {
                    submission.batch().fail(&why);
                    return Ok(());
                }
                Again::Full if patience.is_over(line.now()) => {
                    submission.batch().fail(LEADER_BUSY);
                    return Ok(());
                }
                Again::Soon if patience.is_over(line.now()) => {
                    submission.batch().fail(&format!(
                        "CLUSTERDOWN nobody leads shard {}: a majority of its nodes cannot be reached",
                        self.shard
                    ));
                    return Ok(());
                }
                Again::Soon | Again::Full => {
                    line.rest(pause).await;
                    pause = PAUSE_MAX.min(pause * 2);
                }
            }
        }
    }

    async fn try_once(&self, submission: &Arc<Submission>, session: u64) -> Result<(), Again> {
        let line = self.line();
        let len_bytes = submission.batch().held_bytes();
        let place = tokio::select! {
            biased;
            place = self.limit.take(len_bytes) => place,
            () = line.rest(line.patience()) => return Err(Again::Full),
        };
        let (ask, kind) = line.pack(submission, session);
        let leader = self.leader();
        let start = line.now();
        let said = self.ask(leader, Class::Replication, ask).await;
        let took = line.now() - start;
        drop(place);
        match said {
            Ok(Forwarded::NotLeader { leader: known }) => {
                self.pass_over(leader, known);
                Err(Again::Soon)
            }
            Ok(forwarded) => {
                line.take(leader, submission, kind, forwarded).await?;
                submission.batch().note_round_trip(took.as_nanos() as u64);
                Ok(())
            }
            Err(error) => {
                let again = why_failed(&error, kind.0);
                if !matches!(again, Again::Full) {
                    self.pass_over(leader, None);
                }
                Err(again)
            }
        }
    }

    /// Asks a node, and waits for that only while it is there.
    pub(super) async fn ask(
        &self,
        node: NodeId,
        class: Class,
        ask: Ask,
    ) -> Result<Forwarded, CallError> {
        let line = self.line();
        let is_gone = async {
            loop {
                line.rest(LOOK).await;
                // One that is slow to answer once may be busy.
                if !line.still_answers(node).await && !line.still_answers(node).await {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            said = line.send(node, class, ask) => said,
            () = is_gone => Err(CallError::Timeout { to: node, after: line.farewell() }),
        }
    }

    /// Has the leader remember that the client `session` watches these keys, and with `is_first` no
    /// others. False when that did not work, and its transaction must not be executed.
    pub async fn watch(&self, session: u64, db: u64, argv: Argv<'_>, is_first: bool) -> bool {
        let mut keys = Vec::new();
        encode_op(&mut keys, CommandId::Watch, db, argv);
        let line = self.line();
        let start = line.now();
        while line.now() - start < line.patience() {
            let leader = self.leader();
            let ask = Ask::Watch { session, keys: keys.clone().into(), is_first };
            match self.ask(leader, Class::Replication, ask).await {
                Ok(Forwarded::Done { .. }) => return true,
                Ok(Forwarded::NotLeader { leader: known }) => self.pass_over(leader, known),
                Err(error) => match why_failed(&error, false) {
                    // One that is late would begin the watch anew, behind a change.
                    Again::Never(_) | Again::Unknown => return false,
                    Again::Soon => self.pass_over(leader, None),
                    Again::Full => {}
                },
            }
            line.rest(PAUSE).await;
        }
        false
    }

    /// Tells the leader that the client `session` watches nothing any more.
    pub async fn forget(&self, session: u64) {
        // Whoever leads next knows nothing of the session anyway.
        let _ = self.ask(self.leader(), Class::Replication, Ask::Forget { session }).await;
    }

    /// The next piece of what another node keeps of an answer, and where the rest is.
    ///
    /// # Errors
    /// It is not to be had; what was executed has been.
    pub async fn fetch_rest(
        &self,
        from: Ticket,
    ) -> Result<(bytes::Bytes, Option<Ticket>), CallError> {
        self.line().fetch_rest(from).await
    }

    /// After a while, has another node keep on what is there of an answer.
    pub async fn keep_wanting(&self, rest: Ticket) {
        self.line().keep_wanting(rest).await;
    }
}
