//! The route to a shard without a local replica.
//!
//! The leader is found by asking the replicas' nodes, and cached. Replicas can move while clients
//! wait, so each shard has one such route for the node's lifetime, which is updated in place.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{LogIndex, NodeId, ShardId};
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use parking_lot::RwLock;

use super::forwarder::{AttemptError, Forwarder, LEADER_BUSY, classify_error};
use super::remote_waits::RemoteWaits;
use super::retry::RetryTarget;
use super::router::{ForwardLimit, Router, UnknownOutcome};
use crate::ops::metrics::ThreadMetrics as Stats;
use crate::shard::batch::{Submission, Ticket};
use crate::shard::replica::Replica;
use crate::transport::{CallError, Class};

/// Initial and maximum retry delay.
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(100);
/// Interval between liveness checks while a reply is pending.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(200);

/// The route to a shard without a local replica.
#[derive(Debug)]
pub struct RemoteShard {
    shard: ShardId,
    /// This node's replica of the first shard, which all nodes have.
    pub(super) near: Arc<Replica>,
    places: RwLock<ReplicaLocations>,
    /// The presumed leader, which is asked first.
    asked: AtomicU64,
    /// Whether a call has failed since a leader last answered.
    is_unreachable: AtomicBool,
    limit: ForwardLimit,
    /// Local clients blocked on its keys.
    pub(super) waits: RemoteWaits,
    /// The last node known to keep deliveries for remote clients.
    pub(super) known: AtomicU64,
}

/// The locations of a shard's replicas.
#[derive(Debug, Default)]
struct ReplicaLocations {
    /// The nodes that host, or are assigned, a replica.
    nodes: Vec<NodeId>,
    /// The router of the local replica, once there is one.
    here: Weak<Router>,
}

impl RemoteShard {
    /// Creates the route. It sends nothing before [`RemoteShard::set_replicas`] is called.
    pub fn new(shard: ShardId, near: Arc<Replica>) -> RemoteShard {
        let (places, asked, is_unreachable, limit, waits, known) = Default::default();
        RemoteShard { shard, near, places, asked, is_unreachable, limit, waits, known }
    }

    /// Updates the replica locations. The previous leader is still asked first, since it knows its
    /// successor.
    pub fn set_replicas(&self, nodes: &[NodeId], here: Option<&Arc<Router>>) {
        if self.leader().0 == 0 {
            self.set_leader(nodes.first().copied().unwrap_or(NodeId(0)));
        }
        let here = here.map(Arc::downgrade).unwrap_or_default();
        *self.places.write() = ReplicaLocations { nodes: nodes.to_vec(), here };
    }

    /// Returns the router of the local replica, if that is usable.
    pub(super) fn local(&self) -> Option<Arc<Router>> {
        let here = self.places.read().here.upgrade()?;
        here.fallback().is_none().then_some(here)
    }

    /// Returns the shard's id.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the presumed leader.
    pub fn leader(&self) -> NodeId {
        NodeId(self.asked.load(Ordering::Relaxed))
    }

    /// Sets the presumed leader.
    pub fn set_leader(&self, leader: NodeId) {
        self.asked.store(leader.0, Ordering::Relaxed);
    }

    /// Returns the nodes that host, or are assigned, a replica of the shard.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        match self.shard == self.near.shard() {
            true => self.near.members().into_iter().map(|member| member.node).collect(),
            false => self.places.read().nodes.clone(),
        }
    }

    /// Whether the shard's events come from a local replica that is to stay.
    pub fn has_local_feed(&self) -> bool {
        let Some(transport) = self.near.transport() else { return true };
        self.places.read().nodes.contains(&transport.node())
            && self.local().is_some_and(|here| here.replica().is_caught_up_member())
    }

    /// Returns the last entry that the local replica has applied, even if it is departing.
    pub fn local_applied(&self) -> Option<LogIndex> {
        let here = self.places.read().here.upgrade()?;
        Some(here.replica().applied())
    }

    pub(super) fn forwarder(&self) -> Forwarder<'_> {
        Forwarder { near: &self.near, shard: self.shard }
    }

    /// Moves on from `node`, which does not lead, to the hinted `leader` or the next replica.
    pub(super) fn skip_node(&self, node: NodeId, leader: Option<NodeId>) {
        let nodes = self.nodes();
        let at = nodes.iter().position(|other| *other == node).map_or(0, |at| at + 1);
        let next = nodes.get(at).or(nodes.first()).copied();
        if let Some(next) = leader.filter(|leader| *leader != node).or(next) {
            self.set_leader(next);
        }
    }

    /// Executes a submission at the shard's leader, leaving the replies in its batch.
    ///
    /// # Errors
    /// [`UnknownOutcome`]; the submission is replaced by an empty one.
    pub async fn run(
        &self,
        submission: &mut Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), UnknownOutcome> {
        match self.deliver(submission, session, stats).await {
            Ok(()) => Ok(()),
            Err(UnknownOutcome) => {
                Box::pin(RetryTarget::There(self).retry(submission, session, stats)).await
            }
        }
    }

    /// Like [`Self::run`], but stops at the first attempt with an unknown outcome.
    pub(super) async fn deliver(
        &self,
        submission: &Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), UnknownOutcome> {
        let line = self.forwarder();
        let (mut patience, mut pause) = (line.search_deadline(), MIN_BACKOFF);
        loop {
            if let Some(here) = self.local() {
                return Box::pin(here.deliver(submission, session, stats)).await;
            }
            let again = match self.try_once(submission, session).await {
                Ok(()) => return Ok(()),
                Err(again) => again,
            };
            match again {
                AttemptError::Unknown => return Err(UnknownOutcome),
                AttemptError::Never(why) => {
                    submission.batch().fail(&why);
                    return Ok(());
                }
                AttemptError::Full if patience.has_expired(line.now()) => {
                    submission.batch().fail(LEADER_BUSY);
                    return Ok(());
                }
                AttemptError::Soon if patience.has_expired(line.now()) => {
                    submission.batch().fail(&format!(
                        "CLUSTERDOWN shard {} has no leader: a majority of its nodes cannot be \
                         reached",
                        self.shard
                    ));
                    return Ok(());
                }
                AttemptError::Soon | AttemptError::Full => {
                    line.sleep(pause).await;
                    pause = MAX_BACKOFF.min(pause * 2);
                }
            }
        }
    }

    async fn try_once(
        &self,
        submission: &Arc<Submission>,
        session: u64,
    ) -> Result<(), AttemptError> {
        let line = self.forwarder();
        let leader = self.leader();
        // A write to a dead node has an unknown outcome, while an unsent one can be rejected.
        let was_unreachable = self.is_unreachable.load(Ordering::Relaxed);
        if was_unreachable && !Box::pin(line.is_alive(leader)).await {
            self.skip_node(leader, None);
            return Err(AttemptError::Soon);
        }
        let len_bytes = submission.batch().held_bytes();
        let place = tokio::select! {
            biased;
            place = self.limit.take(len_bytes) => place,
            () = line.sleep(line.request_timeout()) => return Err(AttemptError::Full),
        };
        // The leader may have changed during the wait, but only the probed node is known to be up.
        let leader = if was_unreachable { leader } else { self.leader() };
        let (ask, kind) = line.pack(submission, session);
        let start = line.now();
        let said = self.ask(leader, Class::Replication, ask).await;
        let took = line.now() - start;
        drop(place);
        match said {
            Ok(Forwarded::NotLeader { leader: known }) => {
                self.skip_node(leader, known);
                Err(AttemptError::Soon)
            }
            Ok(forwarded) => {
                if was_unreachable {
                    self.is_unreachable.store(false, Ordering::Relaxed);
                }
                line.store_reply(leader, submission, kind, forwarded).await?;
                submission.batch().record_round_trip(took.as_nanos() as u64);
                Ok(())
            }
            Err(error) => {
                let again = classify_error(&error, kind.0);
                if matches!(again, AttemptError::Soon | AttemptError::Unknown) {
                    self.is_unreachable.store(true, Ordering::Relaxed);
                }
                if !matches!(again, AttemptError::Full) {
                    self.skip_node(leader, None);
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
        ask: PeerRequest,
    ) -> Result<Forwarded, CallError> {
        let line = self.forwarder();
        let is_gone = async {
            loop {
                line.sleep(LIVENESS_INTERVAL).await;
                // Probe twice, since a busy node may miss one.
                if !line.is_alive(node).await && !line.is_alive(node).await {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            said = line.send(node, class, ask) => said,
            () = is_gone => Err(CallError::Timeout { to: node, after: line.probe_timeout() }),
        }
    }

    /// Registers `session`'s WATCH at the leader; `is_first` replaces earlier keys. On false, its
    /// transaction must abort.
    pub async fn watch(&self, session: u64, db: u64, argv: Argv<'_>, is_first: bool) -> bool {
        let mut keys = Vec::new();
        encode_op(&mut keys, CommandId::Watch, db, argv);
        let line = self.forwarder();
        let start = line.now();
        while line.now() - start < line.request_timeout() {
            let leader = self.leader();
            let ask = PeerRequest::Watch { session, keys: keys.clone().into(), is_first };
            match self.ask(leader, Class::Replication, ask).await {
                Ok(Forwarded::Done { .. }) => return true,
                Ok(Forwarded::NotLeader { leader: known }) => self.skip_node(leader, known),
                Err(error) => match classify_error(&error, false) {
                    // No retry: a delayed duplicate could restart the watch after a change.
                    AttemptError::Never(_) | AttemptError::Unknown => return false,
                    AttemptError::Soon => self.skip_node(leader, None),
                    AttemptError::Full => {}
                },
            }
            line.sleep(MIN_BACKOFF).await;
        }
        false
    }

    /// Clears `session`'s WATCH at the leader.
    pub async fn unwatch(&self, session: u64) {
        // A new leader does not know the session anyway.
        let _ = self.ask(self.leader(), Class::Replication, PeerRequest::Forget { session }).await;
    }

    /// Fetches a reply's next chunk, and the ticket for the rest.
    ///
    /// # Errors
    /// The rest is unavailable. The commands were still executed.
    pub async fn fetch_rest(
        &self,
        from: Ticket,
    ) -> Result<(bytes::Bytes, Option<Ticket>), CallError> {
        self.forwarder().fetch_rest(from).await
    }

    /// Sleeps, then sends a keepalive for the rest of a reply.
    pub async fn keep_reply_alive(&self, rest: Ticket) {
        self.forwarder().keep_reply_alive(rest).await;
    }
}
