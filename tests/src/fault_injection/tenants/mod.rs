//! Checks indexes, databases and artifacts against a model, while keys and replicas move and nodes
//! fail.
//!
//! Each tenant is the only client of one family of databases, so it knows their expected contents.
//! A round reconfigures the cluster and injects faults while the tenants work. Then the cluster
//! must heal by itself, and each tenant verifies all its data. The nodes run on loopback, so root
//! is not needed.
//!
//! | file | purpose |
//! |---|---|
//! | `model` | the expected contents of a family |
//! | `steps` | chooses a tenant's next step, and applies it to the model |
//! | `client` | distinguishes replies from unknown outcomes |
//! | `audit` | reads the cluster's contents, and checks the indexes |
//! | `tenant` | resolves steps with an unknown outcome |
//! | `nodes` | checks the cluster's health and its files |
//! | `nemesis` | the reconfiguration and faults of a round |
//! | `journal` | the event log for diagnosing failures |
//!
//! The seed decides each tenant's steps and each round's faults, but not how they interleave.

mod audit;
mod client;
mod journal;
mod model;
mod nemesis;
mod nodes;
mod steps;
mod tenant;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use self::journal::Journal;
use self::nodes::Nodes;
use self::tenant::Tenant;
use super::scenario::Report;
use crate::process::SetOnDrop;
use crate::rng::Rng;

/// Rounds before the cluster is replaced. Keys migrate only when shards are added, and the shard
/// count never shrinks.
const ROUNDS_PER_CLUSTER: u64 = 5;
/// Number of tenants with a database numbered 16 or higher. Two more use database 0 and one of
/// databases 1 to 15.
const LATER_DATABASES: u64 = 3;
/// Maximum time that tenants run per round, so that on a busy machine the cluster can then heal
/// without their load.
const WORK: Duration = Duration::from_secs(15);
/// Timeout for a reply, an index build or the cluster's recovery.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct RigOptions {
    /// The random seed.
    pub seed: u64,
    /// Number of rounds of reconfiguration and faults.
    pub rounds: u64,
    /// Maximum documents per database. An index is built 128 documents at a time.
    pub documents: u64,
}

/// Runs all rounds. After a failure, continues with a new cluster.
///
/// # Errors
/// Lists each failure, with the seed that reruns the failed cluster's rounds.
pub fn run(plan: RigOptions) -> Result<Report, String> {
    let (mut report, mut failures) = (Report::default(), Vec::new());
    for first in (0..plan.rounds).step_by(ROUNDS_PER_CLUSTER as usize) {
        let (seed, journal) = (plan.seed.wrapping_add(first), Journal::new());
        let plan = RigOptions { seed, rounds: ROUNDS_PER_CLUSTER.min(plan.rounds - first), ..plan };
        let outcome = catch_unwind(AssertUnwindSafe(|| run_cluster(plan, &journal)));
        match outcome.unwrap_or_else(|_| Err("the panic above".to_owned())) {
            Ok(one) => report.add(one),
            Err(why) => {
                let failure = format!("seed {seed}: {why}\n{}", journal.save(seed));
                eprintln!("{failure}");
                failures.push(failure);
            }
        }
    }
    if failures.is_empty() { Ok(report) } else { Err(failures.join("\n")) }
}

fn run_cluster(plan: RigOptions, journal: &Journal) -> Result<Report, String> {
    let mut rng = Rng::new(plan.seed);
    let mut nodes = Nodes::start(journal);
    let mut roots = vec![0, 1 + rng.below(15)];
    roots.extend((0..LATER_DATABASES).map(|at| 16 + at + LATER_DATABASES * rng.below(100_000)));
    let tenant = |root| Tenant::new(root, rng.bits(), plan.documents, nodes.addresses(), journal);
    let mut tenants: Vec<Tenant<'_>> = roots.into_iter().map(tenant).collect();
    run_concurrently(&mut tenants, Tenant::warm_up, || Ok(()))?;
    for round in 0..plan.rounds {
        journal.note("cluster", format!("round {round}"));
        run_round(&mut nodes, &mut tenants, round, Rng::new(rng.bits()))
            .map_err(|why| format!("round {round}: {why}"))?;
    }
    nodes.check(tenants[0].keys())?;
    let mut report = Report::default();
    tenants.iter().for_each(|tenant| report.add(tenant.report()));
    Ok(report)
}

fn run_round(
    nodes: &mut Nodes<'_>,
    tenants: &mut [Tenant<'_>],
    round: u64,
    mut rng: Rng,
) -> Result<(), String> {
    let (is_over, start) = (AtomicBool::new(false), Instant::now());
    let goes_on = || !is_over.load(Ordering::Relaxed);
    // The first tenant to detect a failure ends the round.
    let work = |tenant: &mut Tenant<'_>| {
        let worked = tenant.work(|| goes_on() && start.elapsed() < WORK);
        worked.inspect_err(|_| is_over.store(true, Ordering::Relaxed))
    };
    run_concurrently(tenants, work, || {
        let _over = SetOnDrop(&is_over);
        nemesis::disrupt(nodes, round, &mut rng)?;
        nodes.heal(goes_on)
    })?;
    run_concurrently(tenants, Tenant::audit_all, || Ok(()))
}

/// Runs `work` for each tenant on its own thread, and `meanwhile` on this one. Returns all their
/// errors.
fn run_concurrently<'j>(
    tenants: &mut [Tenant<'j>],
    work: impl Fn(&mut Tenant<'j>) -> Result<(), String> + Sync,
    meanwhile: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    let errors: Vec<String> = std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (tenants.iter_mut())
            .map(|tenant| {
                scope.spawn(move || work(tenant).map_err(|why| tenant.report_failure(&why)))
            })
            .collect();
        let own = meanwhile();
        let join = |thread: ScopedJoinHandle<'_, _>| thread.join().expect("no tenant panics");
        let all = [own].into_iter().chain(threads.into_iter().map(join));
        all.filter_map(Result::err).collect()
    });
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}
