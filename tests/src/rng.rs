//! Seeded random numbers.

use std::hash::{BuildHasher, RandomState};

use crate::process::setting;

/// SplitMix64: small, fast, and good enough to choose test cases with.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number in `0..end`. `end` must not be 0. Modulo bias does not matter here.
    pub fn below(&mut self, end: u64) -> u64 {
        self.bits() % end
    }

    /// Returns true with probability `1 / times`.
    pub fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// Picks a random element of `choices`, which must not be empty.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len() as u64) as usize]
    }

    /// Returns `len` random bytes.
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.bits() as u8).collect()
    }
}

/// Returns the seeds for a test. `full` is the number to run under `tests/full`; see
/// [`cairn_protocol::seeds`].
pub fn seeds(full: u64) -> Vec<u64> {
    cairn_protocol::seeds::seeds(full).collect()
}

/// Returns the seed for a long run: `CAIRN_SEED` or `CAIRN_SEED_FROM` if set, otherwise a random
/// one.
pub fn fresh_seed() -> u64 {
    let given = setting("CAIRN_SEED").or_else(|| setting("CAIRN_SEED_FROM"));
    given.unwrap_or_else(|| RandomState::new().hash_one(()) >> 24)
}
