//! Cardinality estimation, and the element hash.
//!
//! This uses only addition, multiplication, division and square roots, which IEEE 754 defines
//! exactly, so all machines get the same result. Source: Ertl, "New cardinality estimation
//! algorithms for HyperLogLog sketches", arXiv:1702.01284, algorithm 6; MurmurHash64A by Austin
//! Appleby.

use super::{RANK_BITS, REGISTERS};

/// 1 / (2 ln 2).
const ALPHA: f64 = 0.721_347_520_444_481_7;
/// The highest rank that a hash can have.
const RANK_MAX: usize = RANK_BITS as usize + 1;

/// How many registers hold each value.
pub(super) struct Histogram([u32; 64]);

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram([0; 64])
    }
}

impl Histogram {
    /// Records that `registers` more registers hold the six-bit `value`.
    #[inline]
    pub(super) fn add(&mut self, value: u8, registers: usize) {
        self.0[usize::from(value & 0x3f)] += registers as u32;
    }

    pub(super) fn sum(parts: &[Histogram]) -> Histogram {
        Histogram(std::array::from_fn(|value| parts.iter().map(|part| part.0[value]).sum()))
    }

    /// Returns the estimated cardinality.
    pub(super) fn estimate(&self) -> u64 {
        let all = REGISTERS as f64;
        let of = |value: usize| f64::from(self.0[value]);
        let mut sum = all * tau((all - of(RANK_MAX)) / all);
        for value in (1..RANK_MAX).rev() {
            sum = (sum + of(value)) * 0.5;
        }
        sum += all * sigma(of(0) / all);
        let estimate = (ALPHA * all * all / sum).round();
        // Impossible register values can yield infinity, which Redis reports as `i64::MIN`.
        if estimate.is_finite() { estimate as u64 } else { 1 << 63 }
    }
}

/// Ertl's sigma. `x` is the fraction of registers that are zero.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut sum) = (1.0, x);
    loop {
        let before = sum;
        x *= x;
        sum += x * power;
        power += power;
        if sum == before {
            return sum;
        }
    }
}

/// Ertl's tau. `x` is the fraction of registers below the maximum rank.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut power, mut sum) = (1.0, 1.0 - x);
    loop {
        let before = sum;
        x = x.sqrt();
        power *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * power;
        if sum == before {
            return sum / 3.0;
        }
    }
}

const SEED: u64 = 0xadc8_3b19;
const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;

/// MurmurHash64A with Redis's seed.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let mixed = |hash: u64| hash ^ hash >> 47;
    let (words, rest) = bytes.as_chunks();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = (hash ^ mixed(word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let word = rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    mixed(mixed(hash).wrapping_mul(FACTOR))
}
