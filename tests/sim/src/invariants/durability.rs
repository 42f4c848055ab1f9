//! Every applied entry is durable on a majority, so it survives a crash of all members ("before
//! responding to RPCs, servers update their persistent state", Ongaro, Figure 3.1).

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_protocol::ids::{LogIndex, NodeId, ShardId};
use cairn_raft::types::decode_applied_membership;
use cairn_store::log::{Log, LogId};

use super::{Observation, Result, Violation};
use crate::machine::Machine;

/// The newest entry that any member has applied, and the quorum that must have committed it.
#[derive(Default)]
pub(super) struct Durability {
    applied: Option<(LogId, Quorum)>,
    judged: Option<LogId>,
}

/// The voters as of an entry: one set, or two in a joint configuration.
#[derive(Debug)]
struct Quorum {
    sets: Vec<BTreeSet<NodeId>>,
    /// Whether the entry needs a majority of both voter sets, as the entry that begins a joint
    /// configuration does. For later entries either set suffices, since they may be committed after
    /// the joint configuration ends.
    needs_all_sets: bool,
}

impl Quorum {
    fn is_met(&self, has_entry: impl Fn(NodeId) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|voter| has_entry(**voter)).count() * 2 > voters.len()
        };
        let mut sets = self.sets.iter();
        if self.needs_all_sets { sets.all(has_majority) } else { sets.any(has_majority) }
    }
}

impl Durability {
    pub(super) fn record(&mut self, look: &Observation<'_>) {
        let newest = self.applied.as_ref().map_or(LogIndex(0), |(id, _)| id.index);
        if newest < look.applied.index {
            let stored = decode_applied_membership(look.group.read().store().membership());
            let stored = stored.expect("a log begins with a membership");
            let quorum = Quorum {
                sets: stored.membership().get_joint_config().clone(),
                needs_all_sets: stored.log_id().is_some_and(|id| id.index == look.applied.index.0),
            };
            self.applied = Some((look.applied, quorum));
        }
    }

    pub(super) fn check(&mut self, shard: ShardId, machines: &[Arc<Machine>]) -> Result {
        let Some((applied, quorum)) = &self.applied else { return Ok(()) };
        if self.judged == Some(*applied) {
            return Ok(());
        }
        let mut having = Vec::new();
        for machine in machines {
            let log = machine.durable_log().map_err(|error| {
                violation(format!(
                    "what is durable of the log of {} cannot be read: {error}",
                    machine.id
                ))
            })?;
            if has(&log, shard, *applied) {
                having.push(machine.id);
            }
        }
        // Assume that a discarded machine or a removed replica had the entry.
        let is_there = |id: &NodeId| {
            machines.iter().any(|machine| machine.id == *id && !machine.has_removed(shard))
        };
        if !quorum.is_met(|voter| having.contains(&voter) || !is_there(&voter)) {
            return Err(violation(format!(
                "entry {} of term {} was applied and is durable at {having:?} only, of {quorum:?}",
                applied.index, applied.term
            )));
        }
        self.judged = Some(*applied);
        Ok(())
    }
}

fn has(log: &Log, shard: ShardId, id: LogId) -> bool {
    let state = log.shard(shard);
    if state.purged.is_some_and(|purged| purged.index >= id.index) {
        return true;
    }
    let next = LogIndex(id.index.0 + 1);
    let entry = log.read(shard, id.index..next, usize::MAX);
    entry.is_ok_and(|entry| entry.first().is_some_and(|entry| entry.term == id.term))
}

fn violation(what: String) -> Violation {
    Violation { invariant: "applied never beyond durable", what }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_are_no_quorum() {
        let is_met = |sets: &[&[u64]], needs_all_sets, having: &[u64]| {
            let sets = sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
            Quorum { sets, needs_all_sets }.is_met(|voter| having.contains(&voter.0))
        };
        assert!(!is_met(&[&[1, 2]], false, &[1, 9]));
        assert!(!is_met(&[&[1, 2, 3, 4]], false, &[1, 2]));
        assert!(is_met(&[&[1, 2, 3, 4]], false, &[1, 2, 4]));
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 4]];
        assert!(!is_met(joint, false, &[3, 4]));
        assert!(is_met(joint, false, &[1, 4]));
        assert!(!is_met(joint, true, &[1, 4]));
        assert!(is_met(joint, true, &[1, 2]));
    }
}
