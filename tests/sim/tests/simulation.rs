//! Deterministic cluster simulations: see [`cairn_sim`].
//!
//! `CAIRN_SEED=n` repeats one run and prints its trace, `CAIRN_SCHEDULES=n` sets the number of
//! runs, and `CAIRN_SCENE` and `CAIRN_BUG` select one scenario or bug: `CAIRN_SCHEDULES=5000 cargo
//! test --release -p cairn-sim --test simulation -- --include-ignored --skip how_often`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use cairn_protocol::seeds::{exactly, setting};
use cairn_sim::injected_bugs::Bug;
use cairn_sim::interrupted_operations::{Fault, OperationKind};
use cairn_sim::plan::RunPlan;
use cairn_sim::scenarios::Scenario;
use cairn_sim::workloads::Workload;
use cairn_sim::{Outcome, run};
use cairn_store::log::LogKind;
use cairn_tests::rng;

/// Number of runs per test under `tests/full`. It is a count, not a time limit, so that the seeds
/// tested do not depend on machine speed.
const DEFAULT_RUNS: u64 = 10;

fn requested_runs() -> Option<u64> {
    setting("CAIRN_SCHEDULES")
}

/// Returns the seeds for a test. `full` is its number of runs under `tests/full`.
fn seeds(full: u64) -> Vec<u64> {
    requested_runs().map_or_else(|| rng::seeds(full), |runs| exactly(runs).collect())
}

/// Whether the environment variable is unset or names `what`.
fn is_named(variable: &str, what: &impl Debug) -> bool {
    std::env::var(variable).map_or(true, |name| name == format!("{what:?}"))
}

fn sum(total: &mut BTreeMap<&'static str, u64>, outcome: &Outcome) {
    outcome.counts.iter().for_each(|(what, count)| *total.entry(what).or_default() += count);
}

#[test]
fn fault_free_cluster_elects_once_and_answers_everything() {
    for seed in rng::seeds(3) {
        let outcome = run(RunPlan::fault_free(seed));
        assert!(outcome.failure.is_none(), "{}", outcome.failure.unwrap_or_default());
        let count = |what| outcome.counts.get(what).copied().unwrap_or(0);
        assert_eq!(count("terms in which somebody led"), 1, "seed {seed}");
        assert_eq!(count("operations without an answer"), 0, "seed {seed}");
        assert!(count("writes acknowledged") > 5, "seed {seed}: {:?}", outcome.counts);
    }
}

/// Returns the counters of a short, fault-free run of three in-memory members with minimal think
/// time.
fn busy(clients: u64, workload: Option<Workload>) -> BTreeMap<&'static str, u64> {
    let (kind, chaos) = (LogKind::Memory, Duration::from_millis(800));
    let plan =
        RunPlan { members: 3, keys: 8, think_us: 100, kind, chaos, ..RunPlan::fault_free(1) };
    let outcome = run(RunPlan { clients, workload, ..plan });
    assert_eq!(outcome.failure, None);
    println!("{:?}", outcome.counts);
    outcome.counts
}

#[test]
#[ignore = "slow"]
fn busy_clients_share_the_entry_of_a_round_trip() {
    let counts = busy(8, None);
    assert!(counts["entries applied"] < counts["writes acknowledged"] * 7 / 10);
}

#[test]
#[ignore = "slow"]
fn a_busy_writer_costs_less_than_an_append_for_each_follower() {
    let counts = busy(0, Some(Workload::FullCache));
    assert!(counts["appends"] < counts["entries applied"] * 2);
    assert!(counts["steady appends"] > counts["appends"] / 4);
}

#[test]
#[ignore = "slow"]
fn two_runs_of_a_seed_are_the_same() {
    let short = |seed| RunPlan { chaos: Duration::from_secs(2), ..RunPlan::draw(seed) }.sharded();
    let spread = fixed(requested_runs().unwrap_or(1)).into_iter().map(short);
    for plan in rng::seeds(5).into_iter().map(RunPlan::draw).chain(spread) {
        let (seed, plan) = (plan.seed, RunPlan { keeps_events: true, ..plan });
        let (one, other) = (run(plan.clone()), run(plan));
        let differs = one.events.iter().zip(&other.events).find(|(one, other)| one != other);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!((one.digest, one.counts), (other.digest, other.counts), "seed {seed}");
    }
}

/// Runs one plan per seed and returns the summed event counts. Panics if any run fails.
fn run_all(
    seeds: fn(u64) -> Vec<u64>,
    usual: u64,
    plan: impl Fn(u64) -> RunPlan,
) -> BTreeMap<&'static str, u64> {
    let start = Instant::now();
    let (mut runs, mut total, mut failures) = (0, BTreeMap::new(), Vec::new());
    for seed in seeds(requested_runs().unwrap_or(usual)) {
        let keeps_events = std::env::var_os("CAIRN_SEED").is_some();
        let outcome = run(RunPlan { keeps_events, ..plan(seed) });
        outcome.events.iter().for_each(|event| println!("{event}"));
        sum(&mut total, &outcome);
        failures.extend(outcome.failure);
        runs += 1;
    }
    println!("{runs} runs in {:?}", start.elapsed());
    total.iter().for_each(|(what, count)| println!("{count:>10} {what}"));
    for failure in &failures {
        println!("{}", failure.lines().next().unwrap_or_default());
    }
    if let Some(first) = failures.first() {
        panic!("{first}\n{} of {runs} runs failed; CAIRN_SEED=n repeats one", failures.len());
    }
    total
}

// Promise: reference/guarantees.md#replication
#[test]
fn acknowledged_writes_survive_faults() {
    run_all(seeds, 2 * DEFAULT_RUNS, RunPlan::draw);
}

#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_migration() {
    // These runs are slow, so the default is a few fixed seeds.
    let is_chosen = requested_runs().is_some() || std::env::var_os("CAIRN_SEED").is_some();
    let seeds: fn(u64) -> Vec<u64> = if is_chosen { seeds } else { |_| vec![66, 48] };
    run_all(seeds, 2, |seed| RunPlan::draw(seed).sharded());
}

// Promise: operations/scaling.md#choose-the-number-of-shards
#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_merges() {
    let counts = run_all(seeds, 1, |seed| RunPlan::draw(seed).merging());
    assert!(counts.contains_key("merges under faults"), "{counts:?}");
}

// Promise: reference/sharding.md#key-groups
#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_changes_of_key_groups() {
    let plan = |seed| RunPlan { shards: 2, ..RunPlan::draw(seed).sharded() }.regrouping();
    let counts = run_all(seeds, 1, plan);
    assert_covered(&counts, &["key groups under faults"]);
}

// Promise: operations/scaling.md#make-a-database-whole
#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_making_their_database_whole() {
    let counts = run_all(seeds, 4, |seed| {
        RunPlan { shards: 2, db: seed % 2, ..RunPlan::draw(seed).sharded() }.unsharding()
    });
    assert_covered(&counts, &["databases gathered", "databases sharded"]);
}

// Promise: reference/sharding.md#memory
#[test]
#[ignore = "slow"]
fn full_nodes_split_and_merge_under_faults() {
    let counts = run_all(seeds, 1, |seed| RunPlan::draw(seed).full());
    for event in ["writes refused by full nodes during a migration", "ballast keys verified"] {
        assert!(counts.contains_key(event), "{counts:?}");
    }
}

// Promise: operations/scaling.md#shard-another-database
#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_sharding_their_database() {
    let plan = |seed| RunPlan { db: 1 + seed % 15, ..RunPlan::draw(seed).merging() };
    let counts = run_all(seeds, 1, plan);
    assert!(counts.contains_key("databases sharded under faults"), "{counts:?}");
}

// Promise: reference/guarantees.md#replication
#[test]
#[ignore = "slow"]
fn invariants_hold_in_scripted_scenarios() {
    for scene in Scenario::ALL.into_iter().filter(|scene| is_named("CAIRN_SCENE", scene)) {
        println!("{scene:?}");
        run_all(seeds, 3, |seed| RunPlan::for_scenario(seed, scene));
    }
}

/// Returns a plan whose only faults are cancelled transactions.
fn transacting(seed: u64) -> RunPlan {
    let chaos = Duration::from_secs(7);
    RunPlan { members: 3, shards: 2, chaos, ..RunPlan::fault_free(seed) }.transacting()
}

#[track_caller]
fn assert_covered(counts: &BTreeMap<&'static str, u64>, events: &[&str]) {
    for event in events {
        assert!(counts.contains_key(*event), "no run had {event}: {counts:?}");
    }
}

#[test]
#[ignore = "slow"]
fn cross_shard_recovery_and_retries_are_covered_and_deterministic() {
    let [one, other] = [(); 2].map(|()| run(transacting(1)));
    assert!(one.failure.is_none(), "{}", one.failure.unwrap_or_default());
    assert_eq!(one.digest, other.digest);
    let events = [
        "cross_shard_reads",
        "lock_waits",
        "recovered_transactions",
        "saved replies compared",
        "restore points of several shards",
    ];
    assert_covered(&one.counts, &events);
}

// Promise: reference/sharding.md#transactions-across-shards
#[test]
#[ignore = "slow"]
fn cross_shard_transactions_survive_splits_and_merges() {
    let counts = run_all(seeds, 2, |seed| RunPlan::draw(seed).merging().transacting());
    assert_covered(&counts, &["cross_shard_transactions", "merges under faults"]);
}

#[test]
#[ignore = "slow"]
fn cross_shard_transactions_survive_making_their_database_whole() {
    let counts = run_all(seeds, 1, |seed| RunPlan::draw(seed).merging().unsharding().transacting());
    assert_covered(&counts, &["cross_shard_transactions", "databases gathered"]);
}

#[test]
#[ignore = "slow"]
fn cross_shard_transactions_survive_changes_of_key_groups() {
    let counts = run_all(seeds, 1, |seed| RunPlan::draw(seed).merging().regrouping().transacting());
    assert_covered(
        &counts,
        &["cross_shard_transactions", "cross_shard_scripts", "key groups under faults"],
    );
}

#[test]
#[ignore = "slow"]
fn cross_shard_transactions_are_atomic_on_full_nodes() {
    let counts = run_all(seeds, 1, |seed| RunPlan::draw(seed).full().transacting());
    assert_covered(&counts, &["cross_shard_transactions", "transactions refused"]);
}

#[test]
#[ignore = "slow"]
fn cross_shard_transactions_are_atomic_in_snapshots() {
    // Snapshots begin only once the shards have settled.
    let chaos = std::time::Duration::from_secs(14);
    let plan =
        |seed| RunPlan { shards: 2, snapshots: true, chaos, ..RunPlan::draw(seed) }.transacting();
    assert_covered(&run_all(seeds, 1, plan), &["cross_shard_transactions", "snapshots audited"]);
}

/// Interrupts an operation before each of its steps. The seed selects the fault.
fn interrupt(kind: OperationKind) {
    let plan = |seed: u64| {
        RunPlan::interrupted(seed, kind, Fault::ALL[(seed.wrapping_add(kind as u64) % 3) as usize])
    };
    let counts = run_all(seeds, 1, plan);
    let least = if kind == OperationKind::FlushDuringMigration { 0 } else { 8 };
    assert!(counts.get("operations interrupted").copied().unwrap_or(0) >= least, "{counts:?}");
}

// Promise: reference/sharding.md#cluster-wide-operations
#[test]
#[ignore = "slow"]
fn an_interrupted_rollback_is_executed_once_or_not_at_all() {
    interrupt(OperationKind::Rollback);
}

// Promise: reference/sharding.md#cluster-wide-operations
#[test]
#[ignore = "slow"]
fn an_interrupted_flush_is_executed_once_or_not_at_all() {
    interrupt(OperationKind::Flush);
    interrupt(OperationKind::FlushDuringMigration);
}

// Promise: reference/sharding.md#cluster-wide-operations
#[test]
#[ignore = "slow"]
fn an_interrupted_snapshot_is_in_all_shards_or_in_none() {
    interrupt(OperationKind::Create);
    interrupt(OperationKind::Drop);
}

// Promise: reference/search.md#index-consistency
#[test]
#[ignore = "slow"]
fn documents_and_indexes_converge_under_faults() {
    run_with(Workload::Documents, "documents and indexes changed");
}

// Promise: reference/guarantees.md#scripts
#[test]
#[ignore = "slow"]
fn scripts_are_atomic_under_faults() {
    run_with(Workload::Scripts, "writes acknowledged");
}

// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn replicas_evict_the_same_keys_under_faults() {
    run_with(Workload::FullCache, "writes into a full cache");
}

#[test]
#[ignore = "slow"]
fn each_job_goes_to_one_blocked_worker_under_faults() {
    run_with(Workload::Jobs, "waits in line");
}

// Promise: reference/guarantees.md#exactly-once-execution
#[test]
#[ignore = "slow"]
fn execution_is_exactly_once_under_faults() {
    run_with(Workload::Counters, "pipelines counted");
}

#[test]
#[ignore = "slow"]
fn staged_writes_are_atomic_under_faults() {
    run_with(Workload::Staged, "writes staged");
}

/// Covers the fast paths: keeping a script's speculative writes, and staging in place.
#[test]
#[ignore = "slow"]
fn standalone_node_loses_nothing_under_faults() {
    use Workload::{Counters, Documents, FullCache, Jobs, Scripts, Staged};
    let mut counts = BTreeMap::new();
    for workload in [Scripts, Staged, Counters, FullCache, Jobs, Documents].map(Some) {
        println!("{workload:?}");
        let plan = |seed| RunPlan { workload, tail_bytes: 0, ..RunPlan::draw(seed) }.standalone();
        counts.extend(run_all(fixed, 2, plan));
    }
    for path in ["speculations kept", "pieces staged in place"] {
        assert!(counts.contains_key(path), "no run had {path}");
    }
}

/// With this seed, a script is queued behind an entry that sets the clock back, and openraft
/// rejects that entry.
#[test]
#[ignore = "slow"]
fn leadership_transfer_does_not_spin() {
    run_all(|_| vec![9], 1, |seed| RunPlan { tail_bytes: 0, ..counting(seed) });
}

/// Returns a plan with one contended key, so that reads at different nodes closely follow writes.
fn contended(seed: u64) -> RunPlan {
    let chaos = Duration::from_millis(1500);
    RunPlan {
        members: 3,
        clients: 8,
        keys: 1,
        tail_bytes: 0,
        think_us: 20_000,
        chaos,
        ..RunPlan::fault_free(seed)
    }
}

// Promise: reference/guarantees.md#reads
#[test]
#[ignore = "slow"]
fn followers_answer_reads_as_their_leader_would() {
    for seed in fixed(requested_runs().unwrap_or(2)) {
        let outcome = run(contended(seed));
        assert_eq!(outcome.failure, None);
        assert!(outcome.counts.get("reads at followers") > Some(&10), "{:?}", outcome.counts);
    }
}

fn counting(seed: u64) -> RunPlan {
    RunPlan { workload: Some(Workload::Counters), ..RunPlan::draw(seed) }
}

/// Runs a workload under faults. First checks that a fault-free run is deterministic and increments
/// the event counter named `done`.
fn run_with(workload: Workload, done: &str) {
    let workload = Some(workload);
    let [one, other] =
        [(); 2].map(|()| run(RunPlan { workload, think_us: 50_000, ..RunPlan::fault_free(1) }));
    assert_eq!((one.failure, one.digest), (None, other.digest));
    assert!(one.counts.get(done).is_some_and(|count| *count > 5), "{:?}", one.counts);
    run_all(seeds, DEFAULT_RUNS, |seed| RunPlan { workload, tail_bytes: 0, ..RunPlan::draw(seed) });
}

/// Runs a plan with an injected bug, and returns the resulting violation.
fn run_with_bug(bug: Bug, plan: RunPlan) -> Option<String> {
    let seed = plan.seed;
    let keeps_events = std::env::var_os("CAIRN_SEED").is_some();
    let outcome = run(RunPlan { bug: Some(bug), keeps_events, ..plan.clone() });
    outcome.events.iter().for_each(|event| println!("{event}"));
    let failure = outcome.failure?;
    let what = failure.lines().next().unwrap_or_default();
    println!("{bug:?}, seed {seed}: {what}");
    if keeps_events {
        println!("{plan:?}");
    }
    Some(what.to_owned())
}

/// Returns seeds `0..runs`, or `CAIRN_SEED` if set.
fn fixed(runs: u64) -> Vec<u64> {
    if std::env::var_os("CAIRN_SEED").is_some() { seeds(1) } else { (0..runs).collect() }
}

/// Asserts that the invariant `by` catches `bug` within `runs` runs.
fn assert_caught(bug: Bug, runs: u64, by: &str) {
    let (start, runs) = (Instant::now(), fixed(runs));
    let caught = runs.iter().find_map(|seed| run_with_bug(bug, plan(bug, *seed)));
    let what = caught.unwrap_or_else(|| panic!("{bug:?} is not caught in the runs {runs:?}"));
    assert!(what.contains(by), "{bug:?} is caught by something else: {what}");
    println!("{:?}", start.elapsed());
}

/// Returns the scenario that exposes a bug.
fn scenario_for(bug: Bug) -> Option<Scenario> {
    match bug {
        // These need no scenario.
        Bug::SyncIgnored | Bug::RepetitionUnseen | Bug::FollowerBehind | Bug::FollowerAhead => None,
        // These have dedicated run plans.
        Bug::FenceIgnored
        | Bug::DecisionIgnored
        | Bug::PrepareWithoutLocks
        | Bug::ReadsNotValidated
        | Bug::PointNotConfirmed => None,
        Bug::VoteNotSynced => Some(Scenario::DoubleVote),
        Bug::LeaseLookedAtBefore => Some(Scenario::LateRead),
        Bug::LeaseForgotten => Some(Scenario::ForgottenLease),
        Bug::SnapshotHalf => Some(Scenario::LostSnapshot),
        Bug::EpochReused => Some(Scenario::TornCommit),
        Bug::PauseUnseen => Some(Scenario::StoppedMachine),
    }
}

/// Returns a plan that can expose `bug`.
fn plan(bug: Bug, seed: u64) -> RunPlan {
    let any = match bug {
        Bug::RepetitionUnseen => counting,
        Bug::FollowerBehind | Bug::FollowerAhead => contended,
        Bug::FenceIgnored => {
            |seed| RunPlan::interrupted(seed, OperationKind::Rollback, Fault::Pause)
        }
        Bug::DecisionIgnored
        | Bug::PrepareWithoutLocks
        | Bug::ReadsNotValidated
        | Bug::PointNotConfirmed => transacting,
        _ => RunPlan::draw,
    };
    scenario_for(bug).map_or_else(|| any(seed), |scene| RunPlan::for_scenario(seed, scene))
}

#[test]
fn a_sync_that_is_ignored_is_caught() {
    assert_caught(Bug::SyncIgnored, 30, "applied never beyond durable");
}

#[test]
#[ignore = "slow"]
fn a_reexecuted_retry_is_caught() {
    assert_caught(Bug::RepetitionUnseen, 30, "each command is executed once");
}

#[test]
#[ignore = "slow"]
fn a_follower_that_reads_behind_its_leader_is_caught() {
    assert_caught(Bug::FollowerBehind, 10, "current when it was read");
}

#[test]
#[ignore = "slow"]
fn a_follower_that_reads_ahead_of_its_leader_is_caught() {
    assert_caught(Bug::FollowerAhead, 30, "ahead of the leader");
}

#[test]
#[ignore = "slow"]
fn a_fencing_token_that_is_ignored_is_caught() {
    assert_caught(Bug::FenceIgnored, 3, "an operation is executed once");
}

#[test]
#[ignore = "slow"]
fn a_vote_that_is_not_synced_is_caught() {
    assert_caught(Bug::VoteNotSynced, 10, "election safety");
}

#[test]
#[ignore = "slow"]
fn a_missing_lease_recheck_is_caught() {
    assert_caught(Bug::LeaseLookedAtBefore, 20, "current when it was read");
}

#[test]
#[ignore = "slow"]
fn a_lease_forgotten_on_restart_is_caught() {
    assert_caught(Bug::LeaseForgotten, 10, "while a lease stands");
}

#[test]
#[ignore = "slow"]
fn a_partly_durable_snapshot_is_caught() {
    assert_caught(Bug::SnapshotHalf, 20, "a pool is whole");
}

#[test]
#[ignore = "slow"]
fn an_epoch_that_is_used_again_is_caught() {
    assert_caught(Bug::EpochReused, 30, "a pool is whole");
}

// Promise: reference/guarantees.md#reads
#[test]
#[ignore = "slow"]
fn an_undetected_pause_is_caught() {
    assert_caught(Bug::PauseUnseen, 20, "while a lease stands");
}

#[test]
#[ignore = "slow"]
fn an_ignored_cross_shard_decision_is_caught() {
    assert_caught(Bug::DecisionIgnored, 20, "strict serializability");
}

#[test]
#[ignore = "slow"]
fn a_cross_shard_prepare_without_locks_is_caught() {
    assert_caught(Bug::PrepareWithoutLocks, 20, "strict serializability");
}

#[test]
#[ignore = "slow"]
fn an_unvalidated_cross_shard_read_is_caught() {
    assert_caught(Bug::ReadsNotValidated, 20, "strict serializability");
}

// Promise: reference/guarantees.md#continuous-backup
#[test]
#[ignore = "slow"]
fn an_unconfirmed_restore_point_is_caught() {
    assert_caught(Bug::PointNotConfirmed, 20, "a restore point is one instant");
}

#[test]
#[ignore = "takes minutes; CAIRN_SCHEDULES says how many runs of each kind"]
fn how_often_bugs_are_caught() {
    for bug in Bug::ALL.into_iter().filter(|bug| is_named("CAIRN_BUG", bug)) {
        let plans: [(&str, &dyn Fn(u64) -> RunPlan); 2] =
            [("by chance", &RunPlan::draw), ("in its scene", &|seed| plan(bug, seed))];
        for (how, plan) in plans {
            let (start, runs) = (Instant::now(), fixed(requested_runs().unwrap_or(100)));
            let caught =
                runs.iter().filter(|seed| run_with_bug(bug, plan(**seed)).is_some()).count();
            println!("{bug:?} {how}: in {caught} of {} runs, {:?}", runs.len(), start.elapsed());
            assert!(caught > 0 || how == "by chance", "{bug:?} is not caught");
        }
    }
}
