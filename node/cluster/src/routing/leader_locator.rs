//! Finds a shard's leader, and watches it while a reply is pending. Only this differs between
//! [forwarding](super::dispatch) with and without a local replica.

use std::time::Duration;

use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::ids::NodeId;
use cairn_replica::replica::Role;
use cairn_transport::{CallError, Class};

use super::ShardRoute;
use super::forwarder::{
    AttemptError, ForwardLimit, Forwarder, LeaderReply, NO_LEADER, classify_error, removed_error,
};
use super::remote_shard::RemoteShard;
use super::router::Router;

/// Interval between checks of a silent or former leader while a reply is pending.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between liveness probes while a reply is pending, without a local replica.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// How this node knows a shard's leader.
#[derive(Clone, Copy)]
pub(super) enum Locator<'a> {
    /// From the Raft state of its replica.
    Raft(&'a Router),
    /// By trying the replicas' nodes and following their hints.
    Hints(&'a RemoteShard),
}

/// A shard's presumed leader.
pub(super) enum Leader<'a> {
    Local(&'a Router),
    Remote(NodeId),
    Unknown,
}

impl<'a> Locator<'a> {
    #[inline]
    pub fn forwarder(self) -> Forwarder<'a> {
        match self {
            Locator::Raft(router) => router.forwarder(),
            Locator::Hints(remote) => remote.forwarder(),
        }
    }

    #[inline]
    pub fn limit(self) -> &'a ForwardLimit {
        match self {
            Locator::Raft(router) => &router.limit,
            Locator::Hints(remote) => &remote.limit,
        }
    }

    #[inline]
    pub fn leader(self) -> Leader<'a> {
        match self {
            Locator::Raft(router) => match router.replica.raft.role() {
                Role::Leader => Leader::Local(router),
                Role::Follower(leader) => leader.map_or(Leader::Unknown, Leader::Remote),
            },
            Locator::Hints(remote) => Leader::Remote(remote.leader()),
        }
    }

    /// Returns the route to use instead, if the local replica has become usable or unusable.
    #[inline]
    pub fn replacement(self) -> Option<ShardRoute> {
        match self {
            Locator::Raft(router) => router.fallback().map(ShardRoute::Remote),
            Locator::Hints(remote) => remote.local().map(ShardRoute::Local),
        }
    }

    /// See [`RemoteShard::is_retired`].
    pub fn is_retired(self) -> bool {
        match self {
            Locator::Raft(router) => router.is_retired(),
            Locator::Hints(remote) => remote.is_retired(),
        }
    }

    /// Returns the error for clients if no leader will ever be found.
    #[inline]
    pub fn permanent_error(self) -> Option<String> {
        let Locator::Raft(Router { replica, .. }) = self else { return None };
        if replica.raft.is_removed() {
            return Some(removed_error());
        }
        let stopped = replica.stop_reason()?;
        (replica.raft.role() == Role::Follower(None)).then(|| format!("MISCONF {stopped}"))
    }

    /// Returns the error for clients when no leader was found in time.
    pub fn no_leader_error(self) -> String {
        match self {
            Locator::Raft(_) => NO_LEADER.to_owned(),
            Locator::Hints(remote) => format!(
                "CLUSTERDOWN shard {} has no leader: a majority of its nodes cannot be reached",
                remote.shard()
            ),
        }
    }

    /// See [`Router::is_long_leaderless`]. Only a replica can tell.
    pub fn is_long_leaderless(self) -> bool {
        matches!(self, Locator::Raft(router) if router.is_long_leaderless())
    }

    /// Whether the presumed leader may be down. A replica learns that from heartbeats instead.
    #[inline]
    pub fn needs_probe(self) -> bool {
        matches!(self, Locator::Hints(remote) if remote.needs_probe())
    }

    pub fn set_needs_probe(self, needs_probe: bool) {
        if let Locator::Hints(remote) = self {
            remote.set_needs_probe(needs_probe);
        }
    }

    /// See [`RemoteShard::skip_node`].
    pub fn skip_node(self, node: NodeId, hint: Option<NodeId>) {
        if let Locator::Hints(remote) = self {
            remote.skip_node(node, hint);
        }
    }

    /// Sends a request to `leader`, and waits for the reply only while it is alive.
    pub async fn ask(
        self,
        leader: NodeId,
        class: Class,
        request: PeerRequest,
    ) -> Result<Forwarded, CallError> {
        let forwarder = self.forwarder();
        tokio::select! {
            biased;
            response = forwarder.send(leader, class, request) => response,
            () = self.wait_until_gone(leader) => {
                Err(CallError::Timeout { to: leader, after: forwarder.probe_timeout() })
            }
        }
    }

    /// Classifies the response of `leader`, and moves on to another node if it may not lead.
    #[inline]
    pub fn handle_response(
        self,
        leader: NodeId,
        response: Result<Forwarded, CallError>,
        is_read: bool,
    ) -> Result<LeaderReply, AttemptError> {
        let (error, hint) = match response {
            Ok(Forwarded::Done { count, flags, payload }) => {
                return Ok(LeaderReply { count, flags, payload });
            }
            Ok(Forwarded::NotLeader { leader: hint }) => (AttemptError::NoLeader, hint),
            Err(error) => (classify_error(&error, is_read), None),
        };
        if error != AttemptError::Overloaded {
            self.skip_node(leader, hint);
        }
        Err(error)
    }

    /// Waits until no reply can be expected from `leader`.
    async fn wait_until_gone(self, leader: NodeId) {
        let forwarder = self.forwarder();
        match self {
            Locator::Raft(Router { replica, .. }) => {
                let (mut silence, silence_max) = (Duration::ZERO, forwarder.probe_timeout());
                while replica.raft.role() == Role::Follower(Some(leader)) {
                    silence = replica.view().heard_ago(forwarder.now()).unwrap_or_default();
                    // No election starts before a long silence, so a long poll rarely wakes up.
                    let quiet = silence_max.saturating_sub(silence);
                    forwarder.sleep(quiet.max(LEADER_CHECK_INTERVAL)).await;
                }
                // The leader has changed. After a leadership transfer the old leader still answers
                // the requests that it accepted, so keep waiting while it is alive. If it was
                // replaced because it went silent, give up immediately.
                while silence < silence_max && forwarder.is_alive(leader).await {
                    forwarder.sleep(LEADER_CHECK_INTERVAL).await;
                }
            }
            Locator::Hints(_) => loop {
                forwarder.sleep(PROBE_INTERVAL).await;
                // Probe twice, since a busy node may miss one.
                if !forwarder.is_alive(leader).await && !forwarder.is_alive(leader).await {
                    return;
                }
            },
        }
    }
}
