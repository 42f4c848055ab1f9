//! Redis's CRC-64.

use arrayvec::ArrayVec;
use crc_fast::CrcAlgorithm::Crc64Redis;
use crc_fast::Digest;

/// An incremental checksum.
#[derive(Clone)]
pub struct Crc64 {
    digest: Digest,
    /// The last short pieces. An update costs as much as hundreds of bytes, and most have a few.
    pending: ArrayVec<u8, 512>,
}

impl Crc64 {
    /// Returns the checksum of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> u64 {
        crc_fast::checksum(Crc64Redis, bytes)
    }

    /// Updates the checksum.
    #[inline]
    pub fn add(&mut self, bytes: &[u8]) {
        if self.pending.try_extend_from_slice(bytes).is_err() {
            self.digest.update(&self.pending);
            self.digest.update(bytes);
            self.pending.clear();
        }
    }

    /// Returns the checksum of the bytes added so far.
    #[must_use]
    pub fn value(&self) -> u64 {
        let mut digest = self.digest;
        digest.update(&self.pending);
        digest.finalize()
    }
}

impl Default for Crc64 {
    fn default() -> Crc64 {
        Crc64 { digest: Digest::new(Crc64Redis), pending: ArrayVec::new() }
    }
}

impl std::fmt::Debug for Crc64 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Crc64({:#x})", self.value())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(Crc64::of(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn checksum_is_independent_of_chunking() {
        let bytes: Vec<u8> = (0..1000u32).map(|n| ((n * n) >> 3) as u8).collect();
        let whole = Crc64::of(&bytes);
        for size in [1, 3, 7, 8, 9, 100] {
            let mut sum = Crc64::default();
            bytes.chunks(size).for_each(|piece| sum.add(piece));
            assert_eq!(sum.value(), whole, "{size}");
        }
    }
}
