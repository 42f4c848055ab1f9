//! A short seeded run of the fuzz targets. `CAIRN_SEED` replays a seed, and `CAIRN_ROUNDS`
//! lengthens the run. `tests/fuzz` runs the same targets under a coverage-guided fuzzer.

use cairn_protocol::fuzzing::{Rng, rounds};
use cairn_store::fuzzing;

fn edits(rng: &mut Rng) -> Vec<u8> {
    (0..=rng.below(32)).map(|_| rng.next_u64() as u8).collect()
}

/// Includes mutations with recomputed checksums.
// Promise: reference/failure-modes.md#at-run-time
#[test]
fn no_pool_makes_its_reader_panic() {
    rounds(400, |rng| fuzzing::pool(&edits(rng)));
}

#[test]
fn no_log_makes_its_reader_panic() {
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    // Found by the fuzzer: a segment claims that its predecessor ends within the header.
    let ends_early = [1, 0xde, 0, 1, 0xde, 0xff, 0x19, 0x59, 0, 0, 0, 0xb4, 0x3a, 0x2e];
    fuzzing::log(dir.path(), &ends_early);
    rounds(400, |rng| fuzzing::log(dir.path(), &edits(rng)));
}
