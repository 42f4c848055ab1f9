//! Runs a [mixed load](FullCache) for `CAIRN_SOAK_MINUTES` (60), alternating between a node and
//! a cluster at their memory limits.
//!
//! `cargo bench -p cairn-tests --bench cache-soak`

use std::time::{Duration, Instant};

use cairn_tests::full_cache::FullCache;
use cairn_tests::process::setting;
use cairn_tests::rng::fresh_seed;

const LIMIT_BYTES: u64 = 128 << 20;

fn main() {
    let minutes = setting("CAIRN_SOAK_MINUTES").unwrap_or(60);
    let (seed, start) = (fresh_seed(), Instant::now());
    println!("seed {seed} (CAIRN_SEED={seed} repeats its choices)");
    let mut caches =
        [false, true].map(|is_cluster| FullCache::start(is_cluster, LIMIT_BYTES, seed));
    while start.elapsed() < Duration::from_mins(minutes) {
        caches.iter_mut().for_each(FullCache::round);
        caches.iter().for_each(FullCache::settle);
    }
    for (name, cache) in ["standalone", "three nodes"].into_iter().zip(caches) {
        let FullCache { rounds, commands, kills, pool_bytes_max, .. } = &cache;
        println!(
            "{name}: {rounds} rounds, {commands:?} commands, {kills} kills, pools of {} MiB at most",
            pool_bytes_max >> 20
        );
        cache.end();
    }
}
