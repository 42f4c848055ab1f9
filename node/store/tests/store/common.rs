//! What the tests of the store share: chance that a seed repeats.

pub use cairn_store::log::crash_disk::{Rng, seeds};
