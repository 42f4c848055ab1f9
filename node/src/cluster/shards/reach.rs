//! Shard leaders and node addresses, for topology-aware clients.

use std::time::Duration;

use cairn_protocol::ids::NodeId;

use super::Keeper;
use super::standing::Standing;
use crate::routing::Way;

/// A node that is silent for this long counts as unresponsive.
pub(super) const ANSWERS: Duration = Duration::from_secs(3);

impl Keeper {
    /// The leader of a shard; None while none is known.
    pub fn leader(&self, way: &Way) -> Option<NodeId> {
        match way {
            Way::Here(router) => {
                let replica = router.replica();
                let is_led = match replica.leads() {
                    true => !replica.is_missed(),
                    false => replica.status().hears_leader(),
                };
                way.leader().filter(|_| is_led)
            }
            Way::There(_) => {
                let led = self.standings.led(way.shard());
                let leader = led.map(|(leader, _)| leader).or_else(|| way.leader());
                leader.filter(|leader| self.answers(*leader))
            }
        }
    }

    /// The leader of the first shard, which ROLE calls the master.
    pub fn first_leader(&self) -> Option<NodeId> {
        self.leader(&Way::Here(self.shards.first().clone()))
    }

    /// Whether a node has answered lately.
    pub fn answers(&self, node: NodeId) -> bool {
        self.silence(node).is_some_and(|silence| silence < ANSWERS)
    }

    /// The time since a node has answered; None if it never has.
    pub fn silence(&self, node: NodeId) -> Option<Duration> {
        match node == self.shards.node() {
            true => Some(Duration::ZERO),
            false => self.standings.heard(node, |at, _| at).map(|at| self.now() - at),
        }
    }

    /// A node's `--zone`; empty if it has named none.
    pub fn zone(&self, node: NodeId) -> String {
        self.said(node, &self.settings.zone, |said| &said.zone)
    }

    /// Returns a node's address for Redis Cluster clients, if it reported one. An empty host means
    /// the node's usual client host.
    pub fn direct_address(&self, node: NodeId) -> Option<(String, u16)> {
        self.address(node, &self.said(node, &self.settings.direct, |said| &said.direct))
    }

    /// Returns a node's address for Redis Sentinel clients, if it reported one.
    pub fn sentinel_address(&self, node: NodeId) -> Option<(String, u16)> {
        self.address(node, &self.said(node, &self.settings.sentinel, |said| &said.sentinel))
    }

    /// Returns a field of another node's status, or `own` for this node.
    fn said(&self, node: NodeId, own: &str, text: fn(&Standing) -> &String) -> String {
        match node == self.shards.node() {
            true => own.to_owned(),
            false => self.standings.heard(node, |_, said| text(said).clone()).unwrap_or_default(),
        }
    }

    fn address(&self, node: NodeId, said: &str) -> Option<(String, u16)> {
        let (host, port) = said.rsplit_once(':')?;
        let port = port.parse().ok()?;
        if !host.is_empty() || self.peers.is_none() {
            return Some((host.to_owned(), port));
        }
        let members = self.shards.first().replica().members();
        let member = members.iter().find(|member| member.node == node)?;
        Some((member.for_clients().0, port))
    }
}
