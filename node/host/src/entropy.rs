//! Randomness: seeds for replicated operations and identifiers of this run.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::io;

use ring::rand::{SecureRandom, SystemRandom};

/// Returns a random 64-bit value, seeded by the operating system.
pub fn random_u64() -> u64 {
    // Each RandomState is keyed from the system's source; hashing nothing reveals only the key.
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u64(std::process::id().into());
    hasher.finish()
}

/// Returns 16 random bytes, for unique ids.
pub fn random_16() -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&random_u64().to_le_bytes());
    bytes[8..].copy_from_slice(&random_u64().to_le_bytes());
    bytes
}

/// Returns cryptographically secure bytes. The functions above are unsuitable for secrets: the
/// standard library does not wait for the kernel to gather entropy after boot.
///
/// # Errors
/// The system's random source fails.
pub fn secret_32() -> io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| io::Error::other("cannot get random bytes from the system"))
}

/// Generates 40 random hex digits to identify this process, for INFO's `run_id`.
pub fn run_id() -> String {
    hex::encode(&[random_16(), random_16()].as_flattened()[..20])
}

/// A stream of seeds: splitmix64, seeded from the system's randomness.
///
/// Seeds must be distinct but need not be secret: anyone with write access can also read the log.
#[derive(Debug)]
pub struct Seeds(u64);

impl Seeds {
    /// Creates a randomly seeded stream.
    pub fn new() -> Seeds {
        Seeds(random_u64())
    }

    /// Creates a deterministic stream, for simulations.
    pub fn from_seed(seed: u64) -> Seeds {
        Seeds(seed)
    }

    /// The next seed.
    pub fn next_seed(&mut self) -> u64 {
        let seed = cairn_store::hash::mix(self.0);
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        seed
    }
}

impl Default for Seeds {
    fn default() -> Seeds {
        Seeds::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn seeds_do_not_repeat() {
        let mut seeds = Seeds::new();
        let drawn: HashSet<u64> = (0..10_000).map(|_| seeds.next_seed()).collect();
        assert_eq!(drawn.len(), 10_000);
    }

    #[test]
    fn a_run_id_has_forty_hex_digits_and_is_new_each_time() {
        let (a, b) = (run_id(), run_id());
        assert_eq!(a.len(), 40);
        assert!(a.bytes().all(|c| c.is_ascii_hexdigit()));
        assert_ne!(a, b);
    }
}
