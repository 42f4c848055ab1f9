//! A short, seeded subset of `cargo bench -p cairn-tests --bench faults -- --only tenants`.

use cairn_tests::fault_injection::tenants::{RigOptions, run};
use cairn_tests::rng::seeds;

/// The first round migrates keys, and the second moves a replica.
// Promise: reference/databases.md#in-a-cluster
// Promise: reference/search.md#index-consistency
// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn indexes_databases_and_artifacts_follow_their_model_while_data_move_and_nodes_fail() {
    let seed = seeds(1)[0];
    println!("CAIRN_SEED={seed}");
    let report = run(RigOptions { seed, rounds: 2, documents: 200 });
    println!("{:?}", report.unwrap_or_else(|why| panic!("{why}")));
}
