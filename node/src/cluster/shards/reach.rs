//! The leader of each shard, and the addresses of nodes, for clients that go there by themselves.

use std::time::Duration;

use cairn_protocol::ids::NodeId;

use super::Keeper;
use crate::routing::Way;

/// A node that has said nothing for so long does not answer.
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

    /// Whether a node has answered lately.
    pub fn answers(&self, node: NodeId) -> bool {
        node == self.node()
            || self.standings.heard(node).is_some_and(|(at, _)| self.now() - at < ANSWERS)
    }

    /// Host and port at which clients of Redis Cluster reach a node; None where it has not said so. Without a
    /// host it is where they reach the node anyway.
    pub fn direct_address(&self, node: NodeId) -> Option<(String, u16)> {
        let said = match node == self.node() {
            true => self.settings.direct.clone(),
            false => self.standings.heard(node)?.1,
        };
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
