//! The cluster as Redis Cluster clients see it: masters with slots, and their replicas.
//!
//! A Cairn node may lead some shards and follow others. Redis has no such role, and clients keep
//! whichever they read first. A node that leads any shard is therefore a master, and only one that
//! leads none is a replica.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cairn_cluster::routing::ShardRoute;
use cairn_config::PEER_PORT_OFFSET;
use cairn_protocol::ids::NodeId;
use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::Unit;
use cairn_replica::recovery::STANDALONE_NODE;
use cairn_replica::replica::GroupMember;

use crate::Shared;
use crate::clients::registry::Client;

/// A node as presented to Redis Cluster clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The 40-digit hex node id, stable while the node is a member.
    pub id: String,
    /// The internal node id.
    pub node: NodeId,
    /// The host advertised to Redis Cluster clients.
    pub host: String,
    /// The direct port.
    pub port: u16,
    /// The peer port.
    pub peer_port: u16,
    /// The node's `--zone`; empty if unset.
    pub zone: String,
    /// Whether it has responded recently.
    pub is_reachable: bool,
    /// Its master, if it is a replica.
    pub master: Option<NodeId>,
}

/// A contiguous range of slots on the same nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slots {
    /// The first slot.
    pub first: u16,
    /// The last slot, inclusive.
    pub last: u16,
    /// The shard's leader.
    pub master: NodeId,
    /// The followers that lead no shard.
    pub replicas: Vec<NodeId>,
}

/// The topology as this node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// This node's id.
    pub own: Option<NodeId>,
    /// The nodes that clients can reach.
    pub nodes: Vec<Node>,
    /// The slot ranges led by those nodes.
    pub slots: Vec<Slots>,
    /// Increases with leader changes and slot map changes.
    pub epoch: u64,
    /// The first shard's applied index on this node.
    pub applied: u64,
}

impl Topology {
    /// Returns the current topology as presented to `client`, which is redirected for the keys of
    /// `direct_db`, if any.
    pub fn of(shared: &Shared, client: &Client, direct_db: Option<u64>) -> Topology {
        let (shards, first) = (&shared.shards, shared.first_replica());
        let table = shards.is_sharded().then(|| shards.table());
        let known = first.members();
        let members: Vec<NodeId> = match &shared.peers {
            Some(_) => known.iter().map(|member| member.node).collect(),
            None => vec![STANDALONE_NODE],
        };
        let nodes: Vec<Node> = members
            .iter()
            .filter_map(|node| {
                let (host, port) = address_of(shared, *node, client.local.ip())?;
                Some(Node {
                    id: id_of(shared, *node),
                    node: *node,
                    host,
                    port,
                    peer_port: peer_port(shared, &known, *node),
                    zone: shared.shard_manager.zone(*node),
                    is_reachable: shared.shard_manager.is_responsive(*node),
                    master: None,
                })
            })
            .collect();
        let leader = |route: &ShardRoute| {
            shared.shard_manager.leader(route).filter(|leader| is_in(&nodes, *leader))
        };
        let mut slots: Vec<Slots> = Vec::new();
        match &table {
            None => {
                let first = ShardRoute::Local(shards.first().clone());
                if let Some(master) = leader(&first) {
                    slots.push(Slots { first: 0, last: SLOTS - 1, master, replicas: members });
                }
            }
            Some(table) => {
                // For a home or a whole database, all slots map to the leader of its shard.
                let whole = direct_db.filter(|db| !table.map.sharded().contains(*db));
                let home =
                    client.user().and_then(|user| user.home()).or(whole).map(Unit::of_family);
                let mut last = None;
                for unit in (0..SLOTS).filter_map(Unit::new) {
                    let (slot, shard) = (unit.get(), table.holder(home.unwrap_or(unit)));
                    if last == Some(shard) {
                        if let Some(slots) = slots.last_mut().filter(|slots| slots.last + 1 == slot)
                        {
                            slots.last = slot;
                        }
                        continue;
                    }
                    last = Some(shard);
                    if let Some(master) = table.route(shard).and_then(leader) {
                        let replicas = match table.map.shards.get(&shard) {
                            Some(placed) => placed.nodes.clone(),
                            // Every node has the first shard.
                            None => members.clone(),
                        };
                        slots.push(Slots { first: slot, last: slot, master, replicas });
                    }
                }
            }
        }
        let epoch = first.status().term.0 + table.map_or(0, |table| table.map.revision);
        let seen = Topology::new(Some(first.status().node), nodes, slots, epoch);
        Topology { applied: first.applied().0, ..seen }
    }

    /// Builds the topology, assigning each replica to a master.
    fn new(own: Option<NodeId>, nodes: Vec<Node>, slots: Vec<Slots>, epoch: u64) -> Topology {
        let mut topology = Topology { own, nodes, slots, epoch, applied: 0 };
        let masters: BTreeSet<NodeId> = topology.slots.iter().map(|slots| slots.master).collect();
        for slots in &mut topology.slots {
            slots.replicas.retain(|node| !masters.contains(node) && is_in(&topology.nodes, *node));
        }
        for node in &mut topology.nodes {
            let mut slots = topology.slots.iter();
            node.master =
                slots.find(|slots| slots.replicas.contains(&node.node)).map(|slots| slots.master);
        }
        topology
    }

    /// Finds a node by its internal id.
    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|known| known.node == node)
    }

    /// Finds a node by its Redis Cluster id.
    pub fn by_id(&self, id: &[u8]) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id.as_bytes().eq_ignore_ascii_case(id))
    }

    /// Returns a master's slot ranges.
    pub fn slots_of(&self, master: NodeId) -> impl Iterator<Item = &Slots> {
        self.slots.iter().filter(move |slots| slots.master == master)
    }

    /// Returns the nodes that have slots.
    pub fn masters(&self) -> Vec<&Node> {
        let is_master = |node: &&Node| self.slots_of(node.node).next().is_some();
        self.nodes.iter().filter(is_master).collect()
    }

    /// The replicas of a master.
    pub fn replicas_of(&self, master: NodeId) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.master == Some(master))
    }

    /// Returns the number of slots that have a leader.
    pub fn served(&self) -> u32 {
        self.slots.iter().map(|slots| u32::from(slots.last - slots.first) + 1).sum()
    }

    /// Whether all slots have a leader.
    pub fn has_full_coverage(&self) -> bool {
        self.served() == u32::from(SLOTS)
    }
}

fn is_in(nodes: &[Node], node: NodeId) -> bool {
    nodes.iter().any(|known| known.node == node)
}

/// Returns a node's direct address; `None` if it has announced none. `own` is
/// the local address that the client connected to.
pub fn address_of(shared: &Shared, node: NodeId, own: IpAddr) -> Option<(String, u16)> {
    let (host, port) = shared.shard_manager.direct_address(node)?;
    Some((if host.is_empty() { own.to_canonical().to_string() } else { host }, port))
}

/// Returns a node's Redis Cluster id.
pub fn id_of(shared: &Shared, node: NodeId) -> String {
    match &shared.peers {
        Some(_) => format!("{:016x}{:.24}", node.0, shared.identity.replication_id),
        None => {
            let uuid = u128::from_be_bytes(shared.first_replica().read_data().store().uuid());
            format!("{uuid:032x}{:08x}", node.0)
        }
    }
}

fn peer_port(shared: &Shared, members: &[GroupMember], node: NodeId) -> u16 {
    let member = members.iter().find(|member| member.node == node);
    let port = member.and_then(|member| member.address.rsplit_once(':')?.1.parse().ok());
    port.unwrap_or_else(|| shared.identity.port.saturating_add(PEER_PORT_OFFSET))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> Node {
        Node {
            id: format!("{number:040x}"),
            node: NodeId(number),
            host: "10.0.0.1".to_owned(),
            port: 7379,
            peer_port: 16379,
            zone: String::new(),
            is_reachable: true,
            master: None,
        }
    }

    fn slots(first: u16, last: u16, nodes: &[u64]) -> Slots {
        let replicas = nodes.iter().map(|node| NodeId(*node)).collect();
        Slots { first, last, master: NodeId(nodes[0]), replicas }
    }

    #[test]
    fn only_a_node_that_leads_no_shard_is_a_replica() {
        let all = vec![node(1), node(2), node(3)];
        let led = vec![slots(0, 8191, &[1, 2, 3]), slots(8192, 16383, &[2, 3, 1])];
        let topology = Topology::new(Some(NodeId(3)), all, led, 7);
        assert!(topology.has_full_coverage());
        assert_eq!(topology.masters().len(), 2);
        assert!(topology.slots.iter().all(|slots| slots.replicas == [NodeId(3)]));
        assert_eq!(topology.node(NodeId(3)).and_then(|node| node.master), Some(NodeId(1)));
        assert_eq!(topology.replicas_of(NodeId(1)).count(), 1);
        assert_eq!(topology.replicas_of(NodeId(2)).count(), 0);
    }

    #[test]
    fn a_node_that_clients_cannot_reach_is_no_replica_either() {
        let led = vec![slots(0, 16382, &[1, 2])];
        let topology = Topology::new(None, vec![node(1)], led, 0);
        assert!(topology.slots[0].replicas.is_empty());
        assert_eq!((topology.served(), topology.has_full_coverage()), (16383, false));
    }
}
