//! Chooses the seeds of the randomized tests in all of Cairn's crates.
//!
//! | variable | meaning |
//! |---|---|
//! | `CAIRN_TIER=full` | each test runs its full number of seeds, instead of one |
//! | `CAIRN_SEEDS=n` | each test runs `n` seeds |
//! | `CAIRN_SEED_FROM=n` | the first seed, instead of 1 |
//! | `CAIRN_SEED=n` | replays one seed |

use std::ops::Range;
use std::str::FromStr;

/// Returns the seeds for a test. `full` is the number to run in the full tier.
#[must_use]
pub fn seeds(full: u64) -> Range<u64> {
    exactly(setting("CAIRN_SEEDS").unwrap_or(by_tier(1, full)))
}

/// Returns `count` seeds regardless of the tier, or only the seed to replay if `CAIRN_SEED` is set.
#[must_use]
pub fn exactly(count: u64) -> Range<u64> {
    let (first, count) = match setting::<u64>("CAIRN_SEED") {
        Some(seed) => (seed, 1),
        None => (setting("CAIRN_SEED_FROM").unwrap_or(1), count),
    };
    first..first + count
}

/// Returns `quick` or `full`, depending on the current test tier.
///
/// # Panics
/// If `CAIRN_TIER` is not a valid tier.
pub fn by_tier<T>(quick: T, full: T) -> T {
    match std::env::var("CAIRN_TIER").as_deref() {
        Ok("quick") | Err(_) => quick,
        Ok("full") => full,
        Ok(other) => panic!("CAIRN_TIER={other} is neither quick nor full"),
    }
}

/// Parses a numeric environment variable, if it is set.
///
/// # Panics
/// If its value is not a number.
#[must_use]
pub fn setting<T: FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}
