//! The cluster as clients of Redis Cluster see it: masters that have slots, and replicas of theirs.
//!
//! Here a node may lead some shards and follow others. Redis knows no such node, and clients that read of
//! one take it for the first thing they read. So whoever leads something is a master, and only who leads
//! nothing is shown as a replica.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cairn_protocol::ids::NodeId;
use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::Unit;

use crate::ops::config::PEER_PORT_OFFSET;
use crate::routing::Way;
use crate::server::Shared;
use crate::server::clients::registry::Client;
use crate::shard::recovery::LONE_NODE;
use crate::shard::replica::GroupMember;

/// A node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Forty hexadecimal digits, the same for as long as the node is in its cluster.
    pub id: String,
    /// Which one it is to its peers.
    pub node: NodeId,
    /// Where clients of Redis Cluster reach it.
    pub host: String,
    /// The port there.
    pub port: u16,
    /// The port of its peers.
    pub peer_port: u16,
    /// Its `--zone`, or nothing.
    pub zone: String,
    /// Whether it has answered lately.
    pub is_there: bool,
    /// The master whose data it has, if it is none itself.
    pub master: Option<NodeId>,
}

/// Slots that follow each other and lie on the same nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slots {
    /// The first.
    pub first: u16,
    /// The last.
    pub last: u16,
    /// Who leads their shard.
    pub master: NodeId,
    /// Who has them too and leads nothing.
    pub replicas: Vec<NodeId>,
}

/// All of it, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// This node.
    pub own: Option<NodeId>,
    /// Those that clients can reach.
    pub nodes: Vec<Node>,
    /// What is led by one of them.
    pub slots: Vec<Slots>,
    /// Rises with what is agreed on: who leads, and where slots lie.
    pub epoch: u64,
    /// The last entry of the first shard's log that was applied here.
    pub applied: u64,
}

impl Topology {
    /// As it is now, for a client that has reached this node.
    pub fn of(shared: &Shared, client: &Client) -> Topology {
        let (shards, first) = (&shared.shards, shared.first_replica());
        let table = shards.is_spread().then(|| shards.table());
        let known = first.members();
        let members: Vec<NodeId> = match &shared.peers {
            Some(_) => known.iter().map(|member| member.node).collect(),
            None => vec![LONE_NODE],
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
                    zone: shared.keeper.zone(*node),
                    is_there: shared.keeper.answers(*node),
                    master: None,
                })
            })
            .collect();
        let leader = |way: &Way| shared.keeper.leader(way).filter(|leader| is_in(&nodes, *leader));
        let mut slots: Vec<Slots> = Vec::new();
        match &table {
            None => {
                let first = Way::Here(shards.first().clone());
                if let Some(master) = leader(&first) {
                    slots.push(Slots { first: 0, last: SLOTS - 1, master, replicas: members });
                }
            }
            Some(table) => {
                // For a user with a home, the node that leads it has all slots.
                let home = client.user().and_then(|user| user.home()).map(Unit::of_family);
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
                    if let Some(master) = table.way(shard).and_then(leader) {
                        let replicas = match table.map.shards.get(&shard) {
                            Some(placed) => placed.nodes.clone(),
                            // All nodes have the first one.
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

    /// Says who is a replica, and of whom.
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

    /// A node by its number.
    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|known| known.node == node)
    }

    /// A node by what Redis calls its id.
    pub fn by_id(&self, id: &[u8]) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id.as_bytes().eq_ignore_ascii_case(id))
    }

    /// What a master has.
    pub fn slots_of(&self, master: NodeId) -> impl Iterator<Item = &Slots> {
        self.slots.iter().filter(move |slots| slots.master == master)
    }

    /// Those that have slots.
    pub fn masters(&self) -> Vec<&Node> {
        let is_master = |node: &&Node| self.slots_of(node.node).next().is_some();
        self.nodes.iter().filter(is_master).collect()
    }

    /// The replicas of a master.
    pub fn replicas_of(&self, master: NodeId) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.master == Some(master))
    }

    /// How many slots somebody leads.
    pub fn served(&self) -> u32 {
        self.slots.iter().map(|slots| u32::from(slots.last - slots.first) + 1).sum()
    }

    /// Whether that is all of them.
    pub fn is_whole(&self) -> bool {
        self.served() == u32::from(SLOTS)
    }
}

fn is_in(nodes: &[Node], node: NodeId) -> bool {
    nodes.iter().any(|known| known.node == node)
}

/// Where clients of Redis Cluster reach a node; None where nobody has said so, as a node of an older build,
/// which does not speak it. `own` is where a client has reached this one.
pub fn address_of(shared: &Shared, node: NodeId, own: IpAddr) -> Option<(String, u16)> {
    let (host, port) = shared.keeper.direct_address(node)?;
    Some((if host.is_empty() { own.to_canonical().to_string() } else { host }, port))
}

/// What Redis calls a node's id.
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
            is_there: true,
            master: None,
        }
    }

    fn slots(first: u16, last: u16, nodes: &[u64]) -> Slots {
        let replicas = nodes.iter().map(|node| NodeId(*node)).collect();
        Slots { first, last, master: NodeId(nodes[0]), replicas }
    }

    #[test]
    fn only_who_leads_nothing_is_a_replica() {
        let all = vec![node(1), node(2), node(3)];
        let led = vec![slots(0, 8191, &[1, 2, 3]), slots(8192, 16383, &[2, 3, 1])];
        let topology = Topology::new(Some(NodeId(3)), all, led, 7);
        assert!(topology.is_whole());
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
        assert_eq!((topology.served(), topology.is_whole()), (16383, false));
    }
}
