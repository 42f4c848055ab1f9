//! The route to a shard without a local replica.
//!
//! The leader is found by asking the replicas' nodes, and cached. Replicas can move while clients
//! wait, so each shard has one such route for the node's lifetime, which is updated in place.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::ids::{LogIndex, NodeId, ShardId};
use cairn_replica::batch::Submission;
use cairn_replica::replica::Replica;
use parking_lot::RwLock;

use super::blocked_clients::RemoteWaits;
use super::forwarder::{ForwardLimit, Forwarder};
use super::leader_locator::Locator;
use super::router::{Router, UnknownOutcome};

/// The route to a shard without a local replica.
#[derive(Debug)]
pub struct RemoteShard {
    shard: ShardId,
    /// This node's replica of the first shard, which all nodes have.
    pub(super) any_replica: Arc<Replica>,
    locations: RwLock<ReplicaLocations>,
    /// The presumed leader, which is asked first.
    leader: AtomicU64,
    /// Whether a call has failed since a leader last answered.
    needs_probe: AtomicBool,
    is_retired: AtomicBool,
    pub(super) limit: ForwardLimit,
    /// Local clients blocked on its keys.
    pub(super) waits: RemoteWaits,
}

/// The locations of a shard's replicas.
#[derive(Debug, Default)]
struct ReplicaLocations {
    /// The nodes that host, or are assigned, a replica.
    nodes: Vec<NodeId>,
    /// The router of the local replica, once there is one.
    router: Weak<Router>,
}

impl RemoteShard {
    /// Creates the route. It sends nothing before [`RemoteShard::set_replicas`] is called.
    pub fn new(shard: ShardId, any_replica: Arc<Replica>) -> RemoteShard {
        let (locations, leader, needs_probe, limit, waits) = Default::default();
        RemoteShard {
            shard,
            any_replica,
            locations,
            leader,
            needs_probe,
            is_retired: AtomicBool::new(false),
            limit,
            waits,
        }
    }

    /// Updates the replica locations. The previous leader is still asked first, since it knows its
    /// successor.
    pub fn set_replicas(&self, nodes: &[NodeId], router: Option<&Arc<Router>>) {
        if self.leader().0 == 0 {
            self.set_leader(nodes.first().copied().unwrap_or(NodeId(0)));
        }
        let router = router.map(Arc::downgrade).unwrap_or_default();
        *self.locations.write() = ReplicaLocations { nodes: nodes.to_vec(), router };
    }

    /// Returns the router of the local replica, if that is usable.
    pub(super) fn local(&self) -> Option<Arc<Router>> {
        let router = self.locations.read().router.upgrade()?;
        router.fallback().is_none().then_some(router)
    }

    /// Records that the shard has left the map, and ends the waits of its blocked clients.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.waits.abandon_all();
    }

    /// Whether the shard has left the map, so that other shards own all its keys.
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Returns the shard's id.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the presumed leader.
    pub fn leader(&self) -> NodeId {
        NodeId(self.leader.load(Ordering::Relaxed))
    }

    /// Sets the presumed leader.
    pub fn set_leader(&self, leader: NodeId) {
        self.leader.store(leader.0, Ordering::Relaxed);
    }

    /// Returns the nodes that host, or are assigned, a replica of the shard.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        match self.shard == self.any_replica.shard() {
            true => self.any_replica.members().into_iter().map(|member| member.node).collect(),
            false => self.locations.read().nodes.clone(),
        }
    }

    /// Whether this node gets the shard's key events from a local replica that has caught up and is
    /// not being removed.
    pub fn has_local_feed(&self) -> bool {
        let Some(transport) = self.any_replica.transport() else { return true };
        self.locations.read().nodes.contains(&transport.node())
            && self.local().is_some_and(|router| router.replica().raft.is_caught_up_member())
    }

    /// Returns the local replica's applied index, even if the replica is being removed.
    pub fn local_applied(&self) -> Option<LogIndex> {
        let router = self.locations.read().router.upgrade()?;
        Some(router.replica().applied())
    }

    pub(super) fn forwarder(&self) -> Forwarder<'_> {
        Forwarder { any_replica: &self.any_replica, shard: self.shard }
    }

    pub(super) fn needs_probe(&self) -> bool {
        self.needs_probe.load(Ordering::Relaxed)
    }

    pub(super) fn set_needs_probe(&self, needs_probe: bool) {
        self.needs_probe.store(needs_probe, Ordering::Relaxed);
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
        match Locator::Hints(self).deliver(submission, session, stats).await {
            Ok(()) => Ok(()),
            Err(UnknownOutcome) => {
                Box::pin(Locator::Hints(self).retry(submission, session, stats)).await
            }
        }
    }
}
