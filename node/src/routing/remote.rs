//! The route to a shard without a local replica.
//!
//! The leader is found by asking the replicas' nodes, and cached. Replicas can move while clients
//! wait, so each shard has one such route for the node's lifetime, which is updated in place.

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

/// Initial and maximum retry delay.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Interval between liveness checks while a reply is pending.
const LOOK: Duration = Duration::from_millis(200);

/// The route to a shard without a local replica.
#[derive(Debug)]
pub struct RemoteShard {
    shard: ShardId,
    /// This node's replica of the first shard, which all nodes have.
    pub(super) near: Arc<Replica>,
    places: RwLock<Places>,
    /// The presumed leader, which is asked first.
    asked: AtomicU64,
    limit: ForwardLimit,
    /// Local clients blocked on its keys.
    pub(super) waits: RemoteWaits,
    /// The last node known to keep deliveries for remote clients.
    pub(super) known: AtomicU64,
}

/// Where its replicas are.
#[derive(Debug, Default)]
struct Places {
    /// The nodes that have one, or are to have one.
    nodes: Vec<NodeId>,
    /// The router of the local replica, once there is one.
    here: Weak<Router>,
}

impl RemoteShard {
    /// Creates the route. It sends nothing before [`RemoteShard::place`] is called.
    pub fn new(shard: ShardId, near: Arc<Replica>) -> RemoteShard {
        let (places, asked, limit, waits, known) = Default::default();
        RemoteShard { shard, near, places, asked, limit, waits, known }
    }

    /// Updates the replica locations. The previous leader is still asked first, since it knows its
    /// successor.
    pub fn place(&self, nodes: &[NodeId], here: Option<&Arc<Router>>) {
        if self.leader().0 == 0 {
            self.note_leader(nodes.first().copied().unwrap_or(NodeId(0)));
        }
        let here = here.map(Arc::downgrade).unwrap_or_default();
        *self.places.write() = Places { nodes: nodes.to_vec(), here };
    }

    /// Returns the router of the local replica, if that is usable.
    pub(super) fn here(&self) -> Option<Arc<Router>> {
        let here = self.places.read().here.upgrade()?;
        here.left_to_others().is_none().then_some(here)
    }

    /// The shard's number.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the presumed leader.
    pub fn leader(&self) -> NodeId {
        NodeId(self.asked.load(Ordering::Relaxed))
    }

    /// Sets the presumed leader.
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

    /// Whether the shard's events come from a local replica that is to stay.
    pub fn is_heard_here(&self) -> bool {
        let Some(transport) = self.near.transport() else { return true };
        self.places.read().nodes.contains(&transport.node())
            && self.here().is_some_and(|here| here.replica().is_in_touch())
    }

    pub(super) fn line(&self) -> Line<'_> {
        Line { near: &self.near, shard: self.shard }
    }

    /// Moves on from `node`, which does not lead, to the hinted `leader` or the next replica.
    pub(super) fn pass_over(&self, node: NodeId, leader: Option<NodeId>) {
        let nodes = self.nodes();
        let at = nodes.iter().position(|other| *other == node).map_or(0, |at| at + 1);
        let next = nodes.get(at).or(nodes.first()).copied();
        if let Some(next) = leader.filter(|leader| *leader != node).or(next) {
            self.note_leader(next);
        }
    }

    /// Executes a submission at the shard's leader, leaving the replies in its batch.
    ///
    /// # Errors
    /// [`Lost`]; the submission is replaced by an empty one.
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

    /// Like [`Self::run`], but stops at the first attempt with an unknown outcome.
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
                        "CLUSTERDOWN shard {} has no leader: a majority of its nodes cannot be \
                         reached",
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

    /// Sends a request, and waits for the reply only while the node is alive.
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
                // Probe twice, since a busy node may miss one.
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

    /// Registers `session`'s WATCH at the leader; `is_first` replaces earlier keys. On false, its
    /// transaction must abort.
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
                    // No retry: a delayed duplicate could restart the watch after a change.
                    Again::Never(_) | Again::Unknown => return false,
                    Again::Soon => self.pass_over(leader, None),
                    Again::Full => {}
                },
            }
            line.rest(PAUSE).await;
        }
        false
    }

    /// Clears `session`'s WATCH at the leader.
    pub async fn forget(&self, session: u64) {
        // A new leader does not know the session anyway.
        let _ = self.ask(self.leader(), Class::Replication, Ask::Forget { session }).await;
    }

    /// Fetches a reply's next chunk, and the ticket for the rest.
    ///
    /// # Errors
    /// The rest is unavailable. The commands were still executed.
    pub async fn fetch_rest(
        &self,
        from: Ticket,
    ) -> Result<(bytes::Bytes, Option<Ticket>), CallError> {
        self.line().fetch_rest(from).await
    }

    /// Sleeps, then sends a keepalive for the rest of a reply.
    pub async fn keep_wanting(&self, rest: Ticket) {
        self.line().keep_wanting(rest).await;
    }
}
