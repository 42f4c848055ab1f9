//! Invariants checked during and after a run, one per file. They include safety properties from
//! Figure 3.2 of Diego Ongaro, "Consensus: Bridging Theory and Practice" (2014).

mod acknowledged_writes;
mod apply_times;
mod durability;
mod election_safety;
mod leader_completeness;
pub mod leases;
mod log_matching;
pub mod pool_integrity;
mod read_freshness;
mod state_machine_safety;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_replica::replica::Replica;
use cairn_store::log::{LogId, ShardState};

pub use self::acknowledged_writes::Acknowledged;
use self::apply_times::ApplyTimes;
use self::durability::Durability;
use self::election_safety::ElectionSafety;
use self::leader_completeness::LeaderCompleteness;
use self::log_matching::LogMatching;
pub use self::read_freshness::{ReadAttempt, ReadFreshness};
use self::state_machine_safety::StateMachineSafety;
use super::machine::Machine;
use super::replica_host::HostedReplica;
use super::trace::Event;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// The evidence.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} does not hold: {}", self.invariant, self.what)
    }
}

type Result<T = ()> = std::result::Result<T, Violation>;

/// An observation of one replica.
struct Observation<'a> {
    group: &'a Replica,
    id: NodeId,
    term: u64,
    leads: bool,
    log: &'a ShardState,
    applied: LogId,
}

/// A replica's last observed term, leadership, and last, purged and applied entries.
type LastObserved = (u64, bool, Option<LogId>, Option<LogId>, LogId);

/// The invariant checkers of one shard.
#[derive(Default)]
pub struct Invariants {
    seen: BTreeMap<NodeId, LastObserved>,
    election_safety: ElectionSafety,
    log_matching: LogMatching,
    leader_completeness: LeaderCompleteness,
    state_machine_safety: StateMachineSafety,
    durability: Durability,
    /// The acknowledged writes.
    pub acknowledged: Acknowledged,
    /// The states that reads were served from.
    pub fresh_reads: ReadFreshness,
    /// When the leaders applied each entry.
    pub apply_times: ApplyTimes,
}

impl Invariants {
    /// Checks a replica if its state has changed, and returns a trace event for the change.
    ///
    /// # Errors
    /// The violated invariant.
    pub fn check(&mut self, replica: &HostedReplica, now: u64) -> Result<Option<Event>> {
        let (id, group) = (replica.machine.id, &*replica.group);
        let log = group.log().shard(group.shard());
        let (term, leads) = (group.status().term.0, group.leads());
        let (applied_term, index) = group.read().store().applied();
        let applied = LogId::new(applied_term, index);
        let seen = (term, leads, log.last, log.purged, applied);
        if self.seen.insert(id, seen) == Some(seen) {
            return Ok(None);
        }
        let look = Observation { group, id, term, leads, log: &log, applied };
        self.election_safety.check(&look)?;
        self.log_matching.check(&look)?;
        self.state_machine_safety.check(&look)?;
        self.leader_completeness.check(&look, &self.state_machine_safety)?;
        self.durability.record(&look);
        if leads {
            self.apply_times.record(index, now);
        }
        let last = log.last.map_or(0, |last| last.index.0);
        Ok(Some(Event::Stands(id, group.shard(), term, leads, last, index.0)))
    }

    /// Checks durability.
    ///
    /// # Errors
    /// The violated invariant.
    pub fn check_disks(&mut self, shard: ShardId, machines: &[Arc<Machine>]) -> Result {
        self.durability.check(shard, machines)
    }

    /// Resets the observations of a restarted replica.
    pub fn forget(&mut self, id: NodeId) {
        self.seen.remove(&id);
        self.log_matching.forget(id);
        self.state_machine_safety.forget(id);
    }

    /// Checks acknowledged writes and reads at the end of a run.
    ///
    /// # Errors
    /// The violated invariant.
    pub fn check_replies(&self) -> Result {
        let places =
            self.acknowledged.log_indexes(&self.state_machine_safety, &self.log_matching)?;
        self.fresh_reads.check(&places)
    }

    /// Returns the number of terms that had a leader.
    pub fn terms_led(&self) -> usize {
        self.election_safety.terms()
    }

    /// Returns the number of applied entries.
    pub fn entries(&self) -> usize {
        self.state_machine_safety.entries()
    }
}
