//! While a lease is valid, no later term has a leader, even if followers fail ("the leader's
//! lease", Ongaro, section 6.4.1).

use super::{Result, Violation};
use crate::replica_host::HostedReplica;

pub(crate) fn check<'a>(members: impl Iterator<Item = &'a HostedReplica>) -> Result {
    let leaders: Vec<_> = members.filter(|m| m.group.leads()).collect();
    if leaders.len() < 2 {
        return Ok(());
    }
    let term = |member: &HostedReplica| member.group.status().term;
    let Some(newest) = leaders.iter().max_by_key(|member| term(member)) else { return Ok(()) };
    let older = leaders.iter().filter(|member| term(member) < term(newest));
    match older
        .filter(|member| member.group.raft.lease().is_some())
        .max_by_key(|member| term(member))
    {
        None => Ok(()),
        Some(older) => Err(Violation {
            invariant: "nobody leads a later term while a lease stands",
            what: format!(
                "{} leads term {}, and the lease of {} in term {} stands for {} ms",
                newest.machine.id,
                term(newest),
                older.machine.id,
                term(older),
                older.group.status().lease_ms
            ),
        }),
    }
}
