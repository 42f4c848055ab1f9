//! Runs a [mixed load](FullCache) for `CAIRN_SOAK_MINUTES`, alternating between a node and a
//! cluster at their memory limits.

use std::time::{Duration, Instant};

use cairn_tests::full_cache::FullCache;
use cairn_tests::process::setting;
use cairn_tests::rng::fresh_seed;

const LIMIT_BYTES: u64 = 128 << 20;

pub(crate) fn measure() {
    let minutes = setting("CAIRN_SOAK_MINUTES").unwrap_or(60);
    let (seed, start) = (fresh_seed(), Instant::now());
    let mut caches =
        [false, true].map(|is_cluster| FullCache::start(is_cluster, LIMIT_BYTES, seed));
    while start.elapsed() < Duration::from_mins(minutes) {
        caches.iter_mut().for_each(FullCache::round);
        caches.iter().for_each(FullCache::settle);
    }
    for (name, cache) in ["a lone node", "three nodes"].into_iter().zip(caches) {
        let FullCache { rounds, commands, kills, pool_bytes_max, .. } = &cache;
        println!(
            "{name}: {rounds} rounds, {commands:?} commands, {kills} kills, pools of {} MiB at most",
            pool_bytes_max >> 20
        );
        cache.end();
    }
}
