//! The status of the group and its members, and how far this node has caught up.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_config::PEER_PORT_OFFSET;
use cairn_protocol::ids::{LogIndex, NodeId, Term};

use super::RaftGroup;

/// After this long without a leader, none is expected soon.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);

/// A member that has not answered its leader for this long counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);

/// A member that has not answered for this long counts as gone. Covers a restart or reboot.
const GONE_AFTER: Duration = Duration::from_secs(600);

/// A member of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// The member's node id.
    pub node: NodeId,
    /// The member's peer address, as HOST:PORT.
    pub address: String,
    /// HOST:PORT for clients, if advertised.
    pub client_address: Option<String>,
    /// Whether it votes, in either configuration during joint consensus.
    pub is_voter: bool,
    /// Its match index. Known only on the leader.
    pub matched: Option<LogIndex>,
    /// Milliseconds since its last reply; 0 for the leader. `None` on followers, or if it never
    /// replied.
    pub seen_ms: Option<u64>,
    /// Milliseconds since its last reply, or else since the leader's election. `None` on followers.
    pub missing_ms: Option<u64>,
    /// Milliseconds of silence after which it counts as unreachable.
    pub unreachable_after_ms: u64,
}

impl GroupMember {
    /// Returns the member of a standalone group.
    fn standalone(node: NodeId) -> GroupMember {
        GroupMember {
            node,
            address: String::new(),
            client_address: None,
            is_voter: true,
            matched: None,
            seen_ms: Some(0),
            missing_ms: Some(0),
            unreachable_after_ms: UNREACHABLE_AFTER.as_millis() as u64,
        }
    }

    /// Returns the client host and port: as advertised, or else the peer address with the port
    /// minus 10000.
    pub fn client_host_port(&self) -> (String, u16) {
        let address = self.client_address.as_ref().unwrap_or(&self.address);
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let port = port.parse::<u16>().unwrap_or_default();
        let offset = if self.client_address.is_some() { 0 } else { PEER_PORT_OFFSET };
        (host.to_owned(), port.checked_sub(offset).unwrap_or(port))
    }

    /// Whether it is the leader or has replied recently. Valid only on the leader.
    pub fn is_reachable(&self) -> bool {
        self.seen_ms.is_some_and(|ms| ms < self.unreachable_after_ms)
    }

    /// Whether it has been silent so long that it may not return. Valid only on the leader.
    pub fn is_gone(&self) -> bool {
        self.missing_ms.is_some_and(|ms| ms >= GONE_AFTER.as_millis() as u64)
    }
}

/// A group's Raft status, as known to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// This node's id.
    pub node: NodeId,
    /// The current term.
    pub term: Term,
    /// The index of the last log entry.
    pub last: Option<LogIndex>,
    /// The commit index.
    pub committed: Option<LogIndex>,
    /// The index of the last purged entry.
    pub purged: Option<LogIndex>,
    /// Remaining lease time, in milliseconds.
    pub lease_ms: u64,
    /// The election timeout, in milliseconds.
    pub election_ms: u64,
    /// Time since the leader's last message; 0 on the leader, and `None` if none has arrived.
    pub last_contact_ms: Option<u64>,
    /// Maximum staleness of local reads, in milliseconds. 0 on a leader with a quorum; `None` if it
    /// never caught up.
    pub stale_ms: Option<u64>,
}

impl GroupStatus {
    /// Whether a leader was heard within the election timeout.
    pub fn hears_leader(&self) -> bool {
        self.last_contact_ms.is_some_and(|ms| ms <= self.election_ms)
    }
}

impl RaftGroup {
    /// Returns the group's members, as known to this node.
    pub fn members(&self) -> Vec<GroupMember> {
        if let Some(standalone) = self.standalone.get() {
            return vec![GroupMember::standalone(standalone.node())];
        }
        let Some(consensus) = self.consensus.get() else { return Vec::new() };
        let (status, now) = (consensus.status(), self.executor.now());
        let (voters, leads) = (status.voters(), status.leads());
        let seen_ms = |node| status.acked_by(node).map(|acked| (now - acked).as_millis() as u64);
        let clients = |node| self.transport()?.client_address(node);
        let unreachable_after_ms = self.timeouts.scale(UNREACHABLE_AFTER, 3).as_millis() as u64;
        let led_ms = self.view.led_for(now).map(|led| led.as_millis() as u64);
        let member = |(node, address): (NodeId, &str)| {
            let seen_ms = if leads && node == status.node() { Some(0) } else { seen_ms(node) };
            GroupMember {
                node,
                address: address.to_owned(),
                client_address: clients(node),
                is_voter: voters.contains(&node),
                matched: status.matched(node),
                seen_ms,
                missing_ms: seen_ms.or(led_ms),
                unreachable_after_ms,
            }
        };
        status.members().map(member).collect()
    }

    /// Returns the group's Raft status.
    pub fn status(&self) -> GroupStatus {
        if let Some(standalone) = self.standalone.get() {
            return GroupStatus {
                node: standalone.node(),
                term: standalone.term(),
                last: Some(standalone.last()),
                committed: Some(standalone.applied()),
                purged: standalone.purged(),
                lease_ms: self.view.lease_left(self.executor.now()).as_millis() as u64,
                election_ms: self.timeouts.election_ms().1,
                last_contact_ms: Some(0),
                stale_ms: Some(0),
            };
        }
        let Some(consensus) = self.consensus.get() else { return GroupStatus::default() };
        let (status, now) = (consensus.status(), self.executor.now());
        let applied = status.applied().unwrap_or_default().0;
        let (heard, fresh) = match self.view.leads() {
            // Without a quorum, another node may have been elected.
            true => {
                (Some(Duration::ZERO), Some(self.quorum.quorum_lost_for(now).unwrap_or_default()))
            }
            false => self.view.silence(now, applied),
        };
        let ms = |silence: Duration| silence.as_millis() as u64;
        GroupStatus {
            node: status.node(),
            term: status.term(),
            last: status.last(),
            committed: status.committed(),
            purged: status.purged(),
            lease_ms: self.view.lease_left(now).as_millis() as u64,
            election_ms: self.timeouts.election_ms().1,
            last_contact_ms: heard.map(ms),
            stale_ms: fresh.map(ms),
        }
    }

    /// Counts the other members whose match index is at least `upto`. Meaningful only on the
    /// leader.
    pub fn replicas_with(&self, upto: LogIndex) -> usize {
        let (own, members) = (self.status().node, self.members());
        members.iter().filter(|m| m.node != own && m.matched >= Some(upto)).count()
    }

    /// Whether this node has applied all entries committed before its start.
    pub fn has_caught_up(&self) -> bool {
        self.view.is_standalone() || self.view.has_caught_up()
    }

    /// Whether this node lacks committed entries, after a restart or a partition. It may still need
    /// a snapshot, and must not be relied on.
    pub fn is_behind(&self) -> bool {
        let follows = !self.view.is_standalone() && !self.view.leads();
        let is_in_step = || self.view.is_in_sync(self.executor.now(), self.known_applied());
        !self.has_caught_up() || self.lacks_pool() || follows && !is_in_step()
    }

    /// Whether this replica may serve stale reads. It may not if it has never been a voter, since
    /// it is still in its initial sync. After a restart it must catch up first, unless there is no
    /// leader, because it may have served newer data before.
    pub fn is_populated(&self) -> bool {
        self.view.is_standalone()
            || self.membership.has_voted()
                && !self.lacks_pool()
                && (self.view.has_caught_up() || self.cannot_catch_up())
    }

    /// Whether this node is a member and has caught up at some point since its start.
    pub fn is_caught_up_member(&self) -> bool {
        self.view.is_standalone() || self.is_member() && self.view.has_caught_up()
    }

    #[cold]
    fn cannot_catch_up(&self) -> bool {
        let unled = self.view.leaderless_for(self.executor.now());
        self.stopped.load(Ordering::Relaxed) || unled >= self.timeouts.scale(LEADERLESS_TIMEOUT, 8)
    }
}
