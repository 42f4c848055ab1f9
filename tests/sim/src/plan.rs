//! The parameters of a run, derived from its seed.

use std::time::Duration;

use cairn_config::Reads;
use cairn_store::log::LogKind;
use cairn_tests::rng::Rng;

use super::injected_bugs::Bug;
use super::interrupted_operations::{Fault, OperationKind};
use super::scenarios::Scenario;
use super::workloads::Workload;
use super::world::World;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// The seed of all randomness.
    pub seed: u64,
    /// Initial number of members.
    pub members: u64,
    /// Shard count to reshard to during the run. With 1, keys stay in the first shard.
    pub shards: usize,
    /// Whether the operator also merges shards, and splits them again.
    pub merges: bool,
    /// Whether the operator also adds and removes key groups.
    pub regroups: bool,
    /// Whether the operator also makes the database whole, and shards it again.
    pub unshards: bool,
    /// The clients' database. The operator divides it by slot once the data is sharded.
    pub db: u64,
    /// The storage type of the logs.
    pub kind: LogKind,
    /// Duration of the fault phase.
    pub chaos: Duration,
    /// How leaders confirm their leadership for reads.
    pub reads: Reads,
    /// Bytes of log retained for lagging members.
    pub keep_bytes: u64,
    /// Number of clients.
    pub clients: u64,
    /// Number of keys that the clients use.
    pub keys: u64,
    /// Maximum random padding of a value, in bytes.
    pub tail_bytes: u64,
    /// An additional workload.
    pub workload: Option<Workload>,
    /// Whether clients run cross-shard transactions.
    pub transactions: bool,
    /// Whether cluster snapshots are taken during those transactions. This rules out merges.
    pub snapshots: bool,
    /// Maximum think time between operations, in microseconds.
    pub think_us: u64,
    /// The disk latency model.
    pub disk: Disk,
    /// A thread pauses at one in this many pause points.
    pub pause_once_in: u64,
    /// Maximum interval between faults, in microseconds.
    pub trouble_us: u64,
    /// The enabled faults.
    pub troubles: EnabledFaults,
    /// An additional scripted scenario.
    pub scene: Option<Scenario>,
    /// A cluster-wide operation to interrupt at the start, and the fault to use.
    pub interruption: Option<(OperationKind, Fault)>,
    /// The injected bug.
    pub bug: Option<Bug>,
    /// Whether to return the trace.
    pub keeps_events: bool,
}

/// The fault classes enabled in a run.
#[derive(Clone, Copy, Debug)]
pub struct EnabledFaults {
    /// Message loss, delay, reordering and duplication, and partitions.
    pub network: bool,
    /// Crashes and restarts.
    pub crashes: bool,
    /// Machine pauses.
    pub pauses: bool,
    /// Membership changes and leadership transfers.
    pub members: bool,
}

impl EnabledFaults {
    const NONE: EnabledFaults =
        EnabledFaults { network: false, crashes: false, pauses: false, members: false };
}

/// Disk latencies.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    write_us: u64,
    /// One in this many writes takes a hundred times as long.
    slow_once_in: u64,
    commit_us: u64,
}

impl Disk {
    fn draw(rng: &mut Rng) -> Disk {
        Disk {
            write_us: *rng.pick(&[20, 200, 2000]),
            slow_once_in: *rng.pick(&[1 << 40, 500, 50]),
            commit_us: *rng.pick(&[10_000, 100_000, 1_000_000]),
        }
    }

    /// Draws the latency of the next write.
    pub fn delay_us(&self, world: &World) -> u64 {
        let us = self.write_us / 2 + world.draw(self.write_us);
        if world.draw(self.slow_once_in) == 0 { us * 100 } else { us }
    }

    /// Draws the delay until the next checkpoint.
    pub fn checkpoint_us(&self, world: &World) -> u64 {
        self.commit_us / 2 + world.draw(self.commit_us)
    }
}

impl RunPlan {
    /// Derives a plan from a seed.
    pub fn draw(seed: u64) -> RunPlan {
        // A separate random stream from the run's.
        let rng = &mut Rng::new(seed ^ 0x706c_616e);
        RunPlan {
            seed,
            members: *rng.pick(&[3, 3, 3, 5]),
            shards: 1,
            merges: false,
            regroups: false,
            unshards: false,
            db: 0,
            kind: *rng.pick(&[LogKind::File, LogKind::File, LogKind::File, LogKind::Memory]),
            chaos: Duration::from_secs(2 + rng.below(7)),
            reads: *rng.pick(&[Reads::Lease, Reads::Lease, Reads::Index]),
            keep_bytes: *rng.pick(&[0, 500, 20_000, 1 << 30]),
            clients: 2 + rng.below(4),
            keys: 1 + rng.below(3),
            tail_bytes: *rng.pick(&[0, 0, 100, 2000]),
            workload: None,
            transactions: false,
            snapshots: false,
            think_us: *rng.pick(&[5_000, 50_000, 200_000]),
            disk: Disk::draw(rng),
            pause_once_in: *rng.pick(&[1 << 40, 200, 20]),
            trouble_us: *rng.pick(&[100_000, 500_000, 2_000_000]),
            troubles: EnabledFaults {
                network: !rng.once_in(8),
                crashes: !rng.once_in(8),
                pauses: !rng.once_in(4),
                members: !rng.once_in(3),
            },
            scene: if rng.once_in(3) { Some(*rng.pick(&Scenario::ALL)) } else { None },
            interruption: None,
            bug: None,
            keeps_events: false,
        }
    }

    /// Returns the log segment size. It is small, so that a run fills many segments, but a
    /// migration's batch must fit in half of one.
    pub(crate) fn segment_bytes(&self) -> u64 {
        if self.transactions || self.workload == Some(Workload::FullNodes) {
            64 << 10
        } else {
            16 << 10
        }
    }

    /// Adds resharding to the plan.
    pub fn sharded(self) -> RunPlan {
        let rng = &mut Rng::new(self.seed ^ 0x7368_6172);
        RunPlan {
            shards: *rng.pick(&[2, 3]),
            keys: 4 + rng.below(5),
            // Creating the shards takes about a second.
            chaos: self.chaos + Duration::from_secs(1),
            workload: Some(if rng.once_in(4) { Workload::Scripts } else { Workload::Counters }),
            ..self
        }
    }

    /// Adds resharding in both directions to the plan.
    pub fn merging(self) -> RunPlan {
        RunPlan { shards: 3, merges: true, ..self.sharded() }
    }

    /// Adds changes of the key groups to a sharded plan.
    pub fn regrouping(self) -> RunPlan {
        RunPlan { regroups: true, ..self }
    }

    /// Adds making the database whole, and sharding it again.
    pub fn unsharding(self) -> RunPlan {
        RunPlan { unshards: true, ..self.regrouping() }
    }

    /// Like [`Self::merging`], on nodes whose memory is full.
    pub fn full(self) -> RunPlan {
        // With more nodes than replicas, a merge may rightly be refused for lack of space.
        RunPlan { members: 3, workload: Some(Workload::FullNodes), ..self.merging() }
    }

    /// Replaces the clients of a sharded plan with ones that run cross-shard transactions.
    pub fn transacting(self) -> RunPlan {
        let workload = self.workload.filter(|it| *it == Workload::FullNodes);
        // Their locks delay the first split, which must end before a merge can begin.
        let chaos = self.chaos + Duration::from_secs(if self.merges { 10 } else { 0 });
        RunPlan { transactions: true, clients: 0, think_us: 150_000, workload, chaos, ..self }
    }

    /// Converts the plan to a standalone in-memory node, which has fast paths.
    pub fn standalone(self) -> RunPlan {
        RunPlan {
            members: 1,
            kind: LogKind::Memory,
            // Slow the clients down, since no replication round trip limits their request rate.
            think_us: self.think_us.max(50_000),
            trouble_us: self.trouble_us / 2,
            troubles: EnabledFaults {
                crashes: true,
                network: false,
                members: false,
                ..self.troubles
            },
            scene: None,
            ..self
        }
    }

    /// Returns whether the run has a single standalone node, which does not use openraft.
    pub fn is_standalone(&self) -> bool {
        self.members == 1
    }

    /// Returns a plan without faults.
    pub fn fault_free(seed: u64) -> RunPlan {
        let chaos = Duration::from_secs(2);
        let (troubles, pause_once_in) = (EnabledFaults::NONE, 1 << 40);
        RunPlan { troubles, chaos, pause_once_in, scene: None, ..RunPlan::draw(seed) }
    }

    /// Returns a plan whose only faults interrupt cluster-wide operations.
    pub fn interrupted(seed: u64, kind: OperationKind, fault: Fault) -> RunPlan {
        let calm = RunPlan::fault_free(seed);
        RunPlan {
            members: 3,
            shards: 2,
            chaos: Duration::ZERO,
            reads: Reads::Lease,
            clients: 0,
            disk: Disk { slow_once_in: 1 << 40, commit_us: 1_000_000, ..calm.disk },
            interruption: Some((kind, fault)),
            ..calm
        }
    }

    /// Returns a plan that only repeats one scenario, with parameters that favour it.
    pub fn for_scenario(seed: u64, scene: Scenario) -> RunPlan {
        let rng = &mut Rng::new(seed ^ 0x7363_656e);
        let (write_us, commit_us) = match scene {
            Scenario::DoubleVote => (2000, 100_000),
            _ => (20, 10_000),
        };
        let (tail_bytes, think_us): (&[u64], &[u64]) = match scene {
            // Use large values and slow clients, so that each checkpoint covers a few scattered
            // writes.
            Scenario::TornCommit => (&[2000], &[20_000, 200_000]),
            _ => (&[0, 100, 2000], &[3_000, 20_000]),
        };
        RunPlan {
            members: 3,
            kind: LogKind::File,
            chaos: Duration::from_secs(4 + rng.below(3)),
            reads: Reads::Lease,
            keep_bytes: 0,
            clients: 4,
            tail_bytes: *rng.pick(tail_bytes),
            think_us: *rng.pick(think_us),
            disk: Disk { write_us, slow_once_in: 1 << 40, commit_us },
            pause_once_in: 1 << 40,
            troubles: EnabledFaults::NONE,
            scene: Some(scene),
            ..RunPlan::draw(seed)
        }
    }
}
