//! Warns about voters that have been unreachable for a long time.
//!
//! Voters are never removed automatically: only the operator knows whether one will return, and
//! both sides of a partition could remove each other. The leader logs the absence, its effect on
//! the quorum, and the removal command.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::ids::NodeId;
use cairn_replica::replica::{GroupMember, Replica};

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Warns about long-absent voters of `replica`'s group while this node leads. Runs forever.
pub async fn run(replica: &Arc<Replica>) {
    let mut warned = BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // Only the leader warns. After a leader change, the new leader repeats the warnings.
        let members = if replica.leads() { replica.members() } else { Vec::new() };
        for line in new_warnings(&members, &mut warned) {
            tracing::warn!("{line}");
        }
    }
}

/// Returns a warning for each absent voter not yet reported.
fn new_warnings(members: &[GroupMember], warned: &mut BTreeSet<NodeId>) -> Vec<String> {
    let voters = members.iter().filter(|member| member.is_voter);
    let (count, reachable) =
        (voters.clone().count(), voters.clone().filter(|m| m.is_reachable()).count());
    warned.retain(|node| voters.clone().any(|voter| voter.node == *node && voter.is_gone()));
    let gone = voters.filter(|voter| voter.is_gone() && warned.insert(voter.node));
    let line = |voter: &GroupMember| {
        let GroupMember { node, address, .. } = voter;
        format!(
            "node {node} ({address}) has not answered for {} minutes but is still a voter: {} of \
             {count} must be up, and {reachable} are. If it is permanently lost, or was never meant \
             to join, remove it: CAIRN.RAFT REMOVE {node}",
            voter.missing_ms.unwrap_or_default() / 60_000,
            count / 2 + 1
        )
    };
    gone.map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_absent_voter_is_reported_once() {
        let member = |node, missing_ms| GroupMember {
            node: NodeId(node),
            address: format!("host-{node}:16379"),
            client_address: None,
            is_voter: true,
            matched: None,
            seen_ms: (missing_ms < 1000).then_some(missing_ms),
            missing_ms: Some(missing_ms),
            unreachable_after_ms: 1000,
        };
        let (mut warned, mut members) = (BTreeSet::new(), [1, 2, 3, 4].map(|node| member(node, 0)));
        assert!(new_warnings(&members, &mut warned).is_empty());
        members[3] = member(4, 60_000);
        assert!(new_warnings(&members, &mut warned).is_empty(), "it may be starting anew");
        members[3] = member(4, 700_000);
        let [line] = &new_warnings(&members, &mut warned)[..] else { panic!("one is gone") };
        for part in ["node 4 (host-4:16379)", "11 minutes", "3 of 4", "and 3 are", "REMOVE 4"] {
            assert!(line.contains(part), "{line}");
        }
        assert!(new_warnings(&members, &mut warned).is_empty(), "that was said");
        members[3] = member(4, 0);
        assert!(new_warnings(&members, &mut warned).is_empty() && warned.is_empty());
    }
}
