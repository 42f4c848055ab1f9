//! Deterministic pseudo-random numbers from an operation's seed.

/// Spreads neighbouring seeds over all 64 bits (the finalizer of SplitMix64).
#[inline]
pub(crate) fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// A seeded pseudo-random number generator.
#[derive(Debug, Clone)]
pub(crate) struct SeededRng(u64);

impl SeededRng {
    /// Mixes `seed`, so that adjacent seeds give unrelated sequences.
    pub(crate) fn new(seed: u64) -> SeededRng {
        SeededRng(mix(seed))
    }

    /// Returns the next 64 bits.
    #[inline]
    pub(crate) fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(1);
        mix(self.0)
    }

    /// Returns a number in `0..end`; `end` must be nonzero. The bias, `end` in 2^64, is negligible.
    #[inline]
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        cairn_protocol::fuel::burn(1);
        ((u128::from(self.bits()) * u128::from(end)) >> 64) as u64
    }
}

/// An operation's only inputs besides the data: its timestamp and seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpEnv {
    /// Unix milliseconds, stamped by the proposer. Clamped to at least the shard's clock, which
    /// only [`encode_clock`](crate::encode_clock) can set back.
    pub now_ms: u64,
    /// Seed for the operation's random choices.
    pub seed: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_reproducible_and_differ_by_seed() {
        let draws = |seed| {
            let mut draws = SeededRng::new(seed);
            [draws.below(1000), draws.below(1000), draws.below(1000), draws.below(1000)]
        };
        assert_eq!(draws(7), draws(7));
        assert_ne!(draws(7)[1..], draws(8)[..3]);
        assert_ne!(draws(7), draws(8));
    }

    #[test]
    fn distribution_is_roughly_uniform() {
        let mut counts = [0u32; 10];
        let mut draws = SeededRng::new(1);
        for _ in 0..10_000 {
            counts[draws.below(10) as usize] += 1;
        }
        assert!(counts.iter().all(|count| (800..1200).contains(count)), "{counts:?}");
    }
}
