//! Shard leaders and node addresses, for topology-aware clients.

use std::time::Duration;

use cairn_protocol::ids::NodeId;

use super::ShardManager;
use super::node_status::NodeStatus;
use crate::routing::ShardRoute;

/// A node that is silent for this long counts as unresponsive.
pub(super) const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

impl ShardManager {
    /// Returns a shard's leader, if known.
    pub fn leader(&self, route: &ShardRoute) -> Option<NodeId> {
        match route {
            ShardRoute::Local(router) => {
                let replica = router.replica();
                let is_led = match replica.leads() {
                    true => !replica.raft.has_lost_quorum(),
                    false => replica.status().hears_leader(),
                };
                route.leader().filter(|_| is_led)
            }
            ShardRoute::Remote(_) => {
                let led = self.statuses.shard_status(route.shard());
                let leader = led.map(|(leader, _)| leader).or_else(|| route.leader());
                leader.filter(|leader| self.is_responsive(*leader))
            }
        }
    }

    /// The leader of the first shard, which ROLE calls the master.
    pub fn first_leader(&self) -> Option<NodeId> {
        self.leader(&ShardRoute::Local(self.shards.first().clone()))
    }

    /// Whether a node has responded recently.
    pub fn is_responsive(&self, node: NodeId) -> bool {
        self.silence(node).is_some_and(|silence| silence < LIVENESS_TIMEOUT)
    }

    /// Returns the time since a node last responded, or `None` if it never has.
    pub fn silence(&self, node: NodeId) -> Option<Duration> {
        match node == self.shards.node() {
            true => Some(Duration::ZERO),
            false => self.statuses.with_report(node, |at, _| at).map(|at| self.now() - at),
        }
    }

    /// Returns a node's `--zone`, or an empty string if it reported none.
    pub fn zone(&self, node: NodeId) -> String {
        self.reported(node, &self.settings.zone, |status| &status.zone)
    }

    /// Returns a node's address for Redis Cluster clients, if it reported one. An empty host means
    /// the node's usual client host.
    pub fn direct_address(&self, node: NodeId) -> Option<(String, u16)> {
        self.address(node, &self.reported(node, &self.settings.direct, |status| &status.direct))
    }

    /// Returns a node's address for Redis Sentinel clients, if it reported one.
    pub fn sentinel_address(&self, node: NodeId) -> Option<(String, u16)> {
        self.address(node, &self.reported(node, &self.settings.sentinel, |status| &status.sentinel))
    }

    /// Returns a field of another node's status, or `own` for this node.
    fn reported(&self, node: NodeId, own: &str, text: fn(&NodeStatus) -> &String) -> String {
        match node == self.shards.node() {
            true => own.to_owned(),
            false => self
                .statuses
                .with_report(node, |_, status| text(status).clone())
                .unwrap_or_default(),
        }
    }

    fn address(&self, node: NodeId, status: &str) -> Option<(String, u16)> {
        let (host, port) = status.rsplit_once(':')?;
        let port = port.parse().ok()?;
        if !host.is_empty() || self.peers.is_none() {
            return Some((host.to_owned(), port));
        }
        let members = self.shards.first().replica().members();
        let member = members.iter().find(|member| member.node == node)?;
        Some((member.client_host_port().0, port))
    }
}
