//! ROLE, READONLY, READWRITE and CAIRN.RAFT: replication role and membership.

use cairn_protocol::WireError;
use cairn_protocol::ids::NodeId;
use cairn_protocol::resp::{Argv, Writer};
use cairn_replica::replica::{GroupMember, Role};

use super::{Context, FollowUp};
use crate::Shared;
use crate::clients::reported_role::is_master;

/// ROLE. The leader reports as master and the others as replicas, except to clients that need every
/// node to be a master.
pub(super) fn role(cx: &mut Context<'_>, w: &mut Writer<'_>) {
    let replica = cx.shared.first_replica();
    let offset = i64::try_from(replica.read_data().store().applied().1.0).unwrap_or(i64::MAX);
    let (role, members) = (replica.raft.role(), replica.members());
    let is_master = match cx.session.is_direct {
        true => leads_any_shard(cx.shared),
        // A leader without a quorum must not report `master`, or Ruby's redis-client would never
        // ask Sentinel for the new one.
        false if cx.shared.identity.sentinel_port > 0 && replica.raft.has_lost_quorum() => false,
        false => is_master(role, &cx.shared.config.get(), &cx.client.names()),
    };
    if is_master {
        let own = replica.status().node;
        let others: Vec<&GroupMember> = members.iter().filter(|m| m.node != own).collect();
        w.array(3);
        w.bulk(b"master");
        w.int(offset);
        w.array(others.len());
        for member in others {
            let (host, port) = member.client_host_port();
            w.array(3);
            w.bulk(host.as_bytes());
            w.bulk(port.to_string().as_bytes());
            let matched = member.matched.map_or(0, |index| index.0);
            w.bulk(matched.to_string().as_bytes());
        }
        return;
    }
    let leader = members.iter().find(|member| role == Role::Follower(Some(member.node)));
    let (host, port) = leader.map_or_else(Default::default, |leader| leader.client_host_port());
    w.array(5);
    w.bulk(b"slave");
    w.bulk(host.as_bytes());
    w.int(port.into());
    let is_link_up = leader.is_some() && replica.status().hears_leader();
    w.bulk(if is_link_up { b"connected" } else { &b"connect"[..] });
    w.int(offset);
}

/// Whether this node leads a shard with data, which makes it a master to Redis Cluster clients.
pub(super) fn leads_any_shard(shared: &Shared) -> bool {
    shared.shards.with_data().iter().any(|router| router.replica().leads())
}

/// READONLY, READWRITE
pub(super) fn read_only(
    cx: &mut Context<'_>,
    allowed: bool,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    if cx.shared.first_replica().is_standalone() && !cx.session.is_direct {
        return Err(no_cluster());
    }
    cx.session.readonly = allowed;
    w.ok();
    Ok(())
}

/// The error for Redis Cluster commands outside cluster mode.
pub(super) fn no_cluster() -> WireError {
    WireError::Static("ERR This instance has cluster support disabled")
}

/// CAIRN.RAFT REMOVE node|address [FORCE]
pub(super) fn remove(cx: &mut Context<'_>, argv: Argv<'_>) -> Result<FollowUp, WireError> {
    let is_forced = match argv.len() {
        3 => false,
        4 if argv[3].eq_ignore_ascii_case(b"force") => true,
        _ => return Err(WireError::Syntax),
    };
    let found = find_member(&super::lossy(&argv[2]), &cx.shared.first_replica().members());
    found.map(|node| FollowUp::Remove { node, is_forced }).map_err(WireError::Custom)
}

/// Finds a member by id, peer address or client address, as shown by CAIRN.RAFT STATUS.
pub(super) fn find_member(text: &str, members: &[GroupMember]) -> Result<NodeId, String> {
    let is_match = |member: &&GroupMember| {
        let (host, port) = member.client_host_port();
        member.node.to_string() == text
            || member.address.eq_ignore_ascii_case(text)
            || format!("{host}:{port}").eq_ignore_ascii_case(text)
    };
    let list = |members: &[&GroupMember]| {
        let each = members.iter().map(|member| format!("{} at {}", member.node, member.address));
        each.collect::<Vec<_>>().join(", ")
    };
    let matching: Vec<&GroupMember> = members.iter().filter(is_match).collect();
    match matching[..] {
        [member] => Ok(member.node),
        [] => {
            let all: Vec<&GroupMember> = members.iter().collect();
            Err(format!("ERR there is no member '{text}'; there are {}", list(&all)))
        }
        _ => Err(format!("ERR '{text}' may be any of {}: give the node ID", list(&matching))),
    }
}

/// CAIRN.RAFT STATUS
pub(super) fn status(cx: &mut Context<'_>, w: &mut Writer<'_>) {
    let replica = cx.shared.first_replica();
    let (status, members, voters) =
        (replica.status(), replica.members(), replica.raft.committed_voters());
    let (role, leader) = match replica.raft.role() {
        Role::Leader => ("leader", Some(status.node)),
        Role::Follower(leader) => ("follower", leader),
    };
    let number = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let index = |index: Option<cairn_protocol::ids::LogIndex>| index.map_or(-1, |i| number(i.0));
    let applied = replica.applied();
    w.map(15);
    w.bulk(b"node");
    w.bulk(status.node.to_string().as_bytes());
    w.bulk(b"shard");
    w.int(replica.shard().0.into());
    w.bulk(b"role");
    w.bulk(role.as_bytes());
    w.bulk(b"leader");
    w.bulk(leader.map_or_else(String::new, |leader| leader.to_string()).as_bytes());
    let numbers = [
        (&b"term"[..], number(status.term.0)),
        (b"last_log_index", index(status.last)),
        (b"commit_index", index(status.committed)),
        (b"applied_index", number(applied.0)),
        (b"purged_index", index(status.purged)),
        (b"snapshot_index", number(cx.shared.commits.checkpointed_index(replica.shard()))),
        (b"lease_ms", number(status.lease_ms)),
        (b"last_io_ms", status.last_contact_ms.map_or(-1, number)),
        (b"stale_ms", status.stale_ms.map_or(-1, number)),
        (b"member", replica.raft.is_member().into()),
    ];
    for (name, value) in numbers {
        w.bulk(name);
        w.int(value);
    }
    w.bulk(b"members");
    w.array(members.len());
    for member in &members {
        let lag = member.matched.zip(status.last).map(|(at, last)| last.0.saturating_sub(at.0));
        let (host, port) = member.client_host_port();
        w.map(8);
        w.bulk(b"node");
        w.bulk(member.node.to_string().as_bytes());
        w.bulk(b"address");
        w.bulk(member.address.as_bytes());
        w.bulk(b"voter");
        w.int(voters.contains(&member.node).into());
        w.bulk(b"match_index");
        w.int(index(member.matched));
        w.bulk(b"lag");
        w.int(lag.map_or(-1, number));
        w.bulk(b"last_ack_ms");
        w.int(member.seen_ms.map_or(-1, number));
        w.bulk(b"state");
        w.bulk(state(member).as_bytes());
        w.bulk(b"client_address");
        w.bulk(format!("{host}:{port}").as_bytes());
    }
}

/// Returns a member's liveness as seen by the leader.
fn state(member: &GroupMember) -> &'static str {
    match member.missing_ms {
        // Only the leader knows.
        None => "unknown",
        Some(_) if member.is_reachable() => "online",
        Some(_) if member.is_gone() => "gone",
        Some(_) => "offline",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_named_by_number_or_by_either_address() {
        let member = |node, address: &str| GroupMember {
            node: NodeId(node),
            address: address.to_owned(),
            client_address: None,
            is_voter: true,
            matched: None,
            seen_ms: None,
            missing_ms: None,
            unreachable_after_ms: 0,
        };
        let members =
            [member(7, "10.0.0.1:16379"), member(8, "db-2:16379"), member(9, "[::1]:26379")];
        let outside = Some("db.example.org:7000".to_owned());
        let published = GroupMember { client_address: outside, ..member(7, "10.0.0.1:16379") };
        assert_eq!(published.client_host_port(), ("db.example.org".to_owned(), 7000));
        for (text, node) in [
            ("7", 7),
            ("10.0.0.1:16379", 7),
            ("10.0.0.1:6379", 7),
            ("DB-2:6379", 8),
            ("[::1]:16379", 9),
        ] {
            assert_eq!(find_member(text, &members), Ok(NodeId(node)), "{text}");
        }
        for text in ["", "6", "07", "10.0.0.1", "10.0.0.1:7", "db-2:26379", "::1:16379"] {
            let refusal = find_member(text, &members).expect_err(text);
            assert!(refusal.ends_with("7 at 10.0.0.1:16379, 8 at db-2:16379, 9 at [::1]:26379"));
        }
        // One member's client port is the other's peer port.
        let odd = [member(7, "a:20000"), member(8, "a:30000")];
        let refusal = find_member("a:20000", &odd).expect_err("it is either");
        assert_eq!(
            refusal,
            "ERR 'a:20000' may be any of 7 at a:20000, 8 at a:30000: give the node ID"
        );
        assert_eq!(find_member("a:30000", &odd), Ok(NodeId(8)));
    }
}
