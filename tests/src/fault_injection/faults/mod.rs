//! Faults injected into a cluster under load. [`all`] lists them.

mod clocks;
mod disks;
pub mod interrupted_operations;
mod kills;
mod members;
mod network;
mod partitions;
mod pauses;
mod shards;
mod snapshot_transfers;
pub mod transactions;

use std::time::Duration;

use super::scenario::{Report, Scenario, Setup};
use crate::node::NodeOptions;
use crate::scratch::Medium;

/// One kind of fault.
pub struct Fault {
    /// The fault's family, such as `partitions`.
    pub family: &'static str,
    /// The fault's name within its family.
    pub name: &'static str,
    /// Default number of rounds.
    pub rounds: u64,
    /// Number of nodes in the cluster.
    pub nodes: usize,
    /// Number of nodes that may join.
    pub spare: usize,
    /// The storage for the nodes' data.
    pub medium: Medium,
    /// Size of each node's private disk; `None` if they share storage.
    pub disk_mib: Option<u64>,
    /// Checks the prerequisites. The error says how to install them.
    pub available: fn() -> Result<(), String>,
    /// Whether a round is irreversible, so that each needs a new cluster.
    pub is_final: bool,
    /// Adjusts each node's options.
    pub adapt: fn(usize, NodeOptions) -> NodeOptions,
    /// Runs one round. The cluster is healthy before and after.
    pub round: fn(&mut Scenario, u64),
}

const DEFAULTS: Fault = Fault {
    family: "",
    name: "",
    rounds: 3,
    nodes: 3,
    spare: 0,
    medium: Medium::Memory,
    disk_mib: None,
    available: || Ok(()),
    is_final: false,
    adapt: |_, options| options,
    round: |_, _| {},
};

/// Returns all faults, in execution order.
pub fn all() -> impl Iterator<Item = &'static Fault> {
    let families = [
        kills::FAULTS,
        pauses::FAULTS,
        partitions::FAULTS,
        network::FAULTS,
        clocks::FAULTS,
        members::FAULTS,
        snapshot_transfers::FAULTS,
        disks::FAULTS,
        shards::FAULTS,
        interrupted_operations::FAULTS,
        transactions::FAULTS,
    ];
    families.into_iter().flatten()
}

impl Fault {
    /// Returns `family/name`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.family, self.name)
    }

    /// Runs `rounds` rounds, on one cluster or on a new one each.
    ///
    /// # Errors
    /// The first failed check.
    ///
    /// # Panics
    /// If the cluster does not recover.
    pub fn run(&self, seed: u64, rounds: u64) -> Result<Report, String> {
        let Fault { nodes, spare, medium, disk_mib, .. } = *self;
        let all: Vec<u64> = (0..rounds).collect();
        let mut report = Report::default();
        for rounds in all.chunks(if self.is_final { 1 } else { all.len().max(1) }) {
            let seed = seed.wrapping_add(rounds[0]);
            let setup = Setup { seed, nodes, spare, medium, disk_mib };
            let mut scene = Scenario::start(&setup, self.adapt)?;
            rounds.iter().for_each(|round| (self.round)(&mut scene, *round));
            report.add(scene.check().map_err(|why| format!("seed {seed}: {why}"))?);
        }
        Ok(report)
    }
}

/// Returns the p50, p99 and maximum of `gaps`.
pub fn distribution(gaps: &[Duration]) -> Option<[Duration; 3]> {
    let latencies = cairn_load::Latencies::from_iter(gaps.iter().copied());
    (!gaps.is_empty()).then(|| [50.0, 99.0, 100.0].map(|percent| latencies.percentile(percent)))
}
