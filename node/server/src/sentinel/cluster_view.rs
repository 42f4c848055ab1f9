//! Sentinel's view of the cluster, and the events that report changes to it.

use std::net::IpAddr;

use cairn_cluster::membership::client_advertise;
use cairn_config::AnnounceRole;
use cairn_protocol::ids::NodeId;
use cairn_replica::replica::GroupMember;

use crate::Shared;
use crate::stats::topology::id_of;

/// A host and port. IPv6 hosts have no brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub host: String,
    pub port: u16,
}

impl Address {
    fn new((host, port): (String, u16)) -> Address {
        Address { host: host.trim_matches(['[', ']']).to_owned(), port }
    }

    /// Formats the address as `host:port`, which is Sentinel's name for a replica.
    pub fn name(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }

    /// Formats the address as in events: `host port`.
    fn words(&self) -> String {
        format!("{} {}", self.host, self.port)
    }
}

/// A node, which is a data server and possibly also a Sentinel.
#[derive(Clone, Debug)]
pub(super) struct Instance {
    pub node: NodeId,
    /// The node's id as 40 hex digits.
    pub id: String,
    pub address: Address,
    pub sentinel: Option<Address>,
    pub is_up: bool,
    pub is_voter: bool,
    /// Time since it last responded to this node.
    pub silent_ms: u64,
    /// The node's match index, which only the leader knows.
    pub offset: u64,
}

/// This node's view of all nodes.
#[derive(Clone, Debug)]
pub(super) struct Deployment {
    pub own: NodeId,
    /// The leader. Without one, the last known leader, marked as down.
    pub master: Instance,
    pub others: Vec<Instance>,
    /// Whether other nodes are listed as replicas. False if all nodes report the master role, since
    /// libraries would reject them.
    has_replicas: bool,
    pub term: u64,
    pub election_ms: u64,
}

/// A Sentinel event: (channel, message).
pub(super) type Event = (&'static str, String);

impl Deployment {
    /// Returns the current cluster; `None` until a member is known. `local` is the address that the
    /// client connected to.
    pub fn of(shared: &Shared, last_master: Option<NodeId>, local: IpAddr) -> Option<Deployment> {
        let (first, leader) = (shared.first_replica(), shared.shard_manager.first_leader());
        let status = first.status();
        let mut others: Vec<Instance> =
            first.members().iter().map(|member| instance(shared, member, local)).collect();
        let position = |node| others.iter().position(|other| Some(other.node) == node);
        let at = [leader, last_master, others.first().map(|any| any.node)]
            .into_iter()
            .find_map(position);
        let mut master = others.remove(at?);
        master.is_up = leader == Some(master.node);
        Some(Deployment {
            own: status.node,
            master,
            others,
            has_replicas: shared.config.get().announce_role == AnnounceRole::Auto,
            term: status.term.0,
            election_ms: status.election_ms,
        })
    }

    pub fn all(&self) -> impl Iterator<Item = &Instance> {
        [&self.master].into_iter().chain(&self.others)
    }

    /// Returns the replicas to advertise. Learners are still catching up, and are omitted.
    pub fn replicas(&self) -> impl Iterator<Item = &Instance> {
        self.others.iter().filter(|other| self.has_replicas && other.is_voter)
    }

    /// The other nodes that have a Sentinel port.
    pub fn sentinels(&self) -> impl Iterator<Item = (&Instance, &Address)> {
        let others = self.all().filter(|other| other.node != self.own);
        others.filter_map(|other| Some((other, other.sentinel.as_ref()?)))
    }

    /// Returns the number of votes needed to win an election.
    pub fn quorum(&self) -> usize {
        self.all().filter(|instance| instance.is_voter).count() / 2 + 1
    }

    /// Returns the events since `before`, in Sentinel's format and order. `name` is the master's.
    pub fn events_since(&self, before: &Deployment, name: &str) -> Vec<Event> {
        let (old, new) = (before.master.address.words(), self.master.address.words());
        let down = |is_up| if is_up { "-sdown" } else { "+sdown" };
        let mut events = Vec::new();
        let has_switched = self.master.is_up && old != new;
        if has_switched {
            events.push(("+failover-end", format!("master {name} {old}")));
            events.push(("+switch-master", format!("{name} {old} {new}")));
        } else if before.master.is_up != self.master.is_up {
            events.push((down(self.master.is_up), format!("master {name} {old}")));
        }
        for Instance { address, is_up, .. } in self.replicas() {
            let known = before.replicas().find(|known| known.address == *address);
            let text = || format!("slave {} {} @ {name} {new}", address.name(), address.words());
            if has_switched || known.is_none() {
                events.push(("+slave", text()));
            }
            if known.is_none_or(|known| known.is_up) != *is_up {
                events.push((down(*is_up), text()));
            }
        }
        for (Instance { id, .. }, address) in self.sentinels() {
            if before.sentinels().all(|(_, known)| known != address) {
                events.push((
                    "+sentinel",
                    format!("sentinel {id} {} @ {name} {new}", address.words()),
                ));
            }
        }
        events
    }
}

/// Returns a node's id. A standalone node uses its run id, since its Redis Cluster id needs the
/// engine's lock.
pub(super) fn id(shared: &Shared, node: NodeId) -> String {
    match shared.peers {
        Some(_) => id_of(shared, node),
        None => shared.identity.run_id.clone(),
    }
}

fn instance(shared: &Shared, member: &GroupMember, local: IpAddr) -> Instance {
    let (node, manager) = (member.node, &shared.shard_manager);
    let address = match shared.peers {
        Some(_) => member.client_host_port(),
        None => client_advertise(&shared.config.get())
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)))
            .unwrap_or_else(|| (local.to_canonical().to_string(), shared.identity.port)),
    };
    Instance {
        node,
        id: id(shared, node),
        address: Address::new(address),
        sentinel: manager.sentinel_address(node).map(Address::new),
        // Prefer Raft's view: the leader hears from members more often than they poll each other.
        is_up: member
            .seen_ms
            .map_or_else(|| manager.is_responsive(node), |_| member.is_reachable()),
        is_voter: member.is_voter,
        silent_ms: manager.silence(node).unwrap_or(shared.identity.started.elapsed()).as_millis()
            as u64,
        offset: member.matched.map_or(0, |index| index.0),
    }
}
