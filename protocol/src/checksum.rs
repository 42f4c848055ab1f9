//! Checksum reuse. A node computes the CRC-32 of a large entry once, and derives the checksums for
//! messages, the log and the pool from it.
//!
//! A CRC is linear, so its states before and after a chunk determine the chunk's effect on any
//! other state.

use std::ops::Deref;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use crc32fast::Hasher;

use crate::command::CommandId;
use crate::op::{ENTRY_HEADER_BYTES, OpRef, op_chunks};

/// The pool splits a large value into chunks of this size, each with a checksum.
pub const CHUNK_BYTES: usize = (16 << 10) - 16;
/// Below this size, recomputing a checksum is faster than combining two.
pub(crate) const PRECOMPUTE_BYTES_MIN: usize = 32 << 10;

/// The checksum of a buffer, and of each full chunk of the values in it.
///
/// Chunks are identified by address, so this is valid only while the buffer is borrowed.
#[derive(Debug, Default)]
pub struct Checksums {
    crc: u32,
    /// Sorted by address.
    chunks: Vec<Chunk>,
}

#[derive(Debug)]
struct Chunk {
    address: usize,
    crc_before: u32,
    crc_after: u32,
}

impl Checksums {
    /// Computes the checksums of `head` followed by one value.
    #[must_use]
    pub fn of_value(head: &[u8], value: &[u8]) -> Checksums {
        let mut all = Checksums::default();
        all.add(head, value);
        all
    }

    /// A buffer that is not a valid entry still gets a checksum, but no chunks.
    fn of_entry(entry: &[u8]) -> Checksums {
        let (mut all, mut rest) = (Checksums::default(), entry);
        for op in large_operations(entry.get(ENTRY_HEADER_BYTES..).unwrap_or_default()) {
            let body = op.argv().get(1).filter(|_| op.command == CommandId::InternalExec);
            let parts =
                large_operations(body.unwrap_or_default()).chain(body.is_none().then_some(op));
            let values = parts.flat_map(|part| part.argv().iter());
            for value in values.filter(|value| value.len() >= CHUNK_BYTES) {
                let (head, behind) = rest.split_at(value.as_ptr().addr() - rest.as_ptr().addr());
                all.add(head, value);
                rest = &behind[value.len()..];
            }
        }
        all.add(rest, &[]);
        all
    }

    fn add(&mut self, head: &[u8], value: &[u8]) {
        let (chunks, tail) = value.as_chunks::<CHUNK_BYTES>();
        self.crc = update(self.crc, head);
        self.chunks.extend(chunks.iter().map(|chunk| {
            let crc_before = self.crc;
            self.crc = update(crc_before, chunk);
            Chunk { address: chunk.as_ptr().addr(), crc_before, crc_after: self.crc }
        }));
        self.crc = update(self.crc, tail);
    }

    /// Returns the checksum of the whole buffer.
    #[must_use]
    pub fn crc(&self) -> u32 {
        self.crc
    }

    /// Computes [`update`] without reading the bytes. Returns `None` if they are not a known chunk.
    #[must_use]
    pub fn update(&self, crc: u32, bytes: &[u8]) -> Option<u32> {
        /// Entry `i` is the change in the CRC after a chunk when bit `i` of the CRC before it is
        /// flipped.
        static SHIFTED: LazyLock<[u32; 32]> =
            LazyLock::new(|| std::array::from_fn(|bit| combine(1 << bit, 0, CHUNK_BYTES)));
        let found = self.chunks.binary_search_by_key(&bytes.as_ptr().addr(), |it| it.address);
        let chunk = &self.chunks[found.ok().filter(|_| bytes.len() == CHUNK_BYTES)?];
        let differs = crc ^ chunk.crc_before;
        let effects = SHIFTED.iter().zip(0..).map(|(effect, bit)| effect * (differs >> bit & 1));
        let derived = effects.fold(chunk.crc_after, |all, effect| all ^ effect);
        debug_assert_eq!(derived, update(crc, bytes), "a chunk has changed since it was summed");
        Some(derived)
    }
}

fn large_operations(body: &[u8]) -> impl Iterator<Item = OpRef<'_>> {
    op_chunks(body, 1).filter(|op| op.len() > CHUNK_BYTES).flat_map(OpRef::decode)
}

/// Extends the running checksum `crc` with `bytes`.
#[must_use]
#[inline]
pub fn update(crc: u32, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new_with_initial(crc);
    hasher.update(bytes);
    hasher.finalize()
}

fn combine(first: u32, second: u32, second_bytes: usize) -> u32 {
    let mut hasher = Hasher::new_with_initial(first);
    hasher.combine(&Hasher::new_with_initial_len(second, second_bytes as u64));
    hasher.finalize()
}

/// An entry's bytes, with precomputed [`Checksums`] if the entry is large.
#[derive(Clone, Debug, Default)]
pub struct ChecksummedBytes {
    bytes: Bytes,
    checksums: Option<Arc<Checksums>>,
}

impl ChecksummedBytes {
    /// Wraps an entry, precomputing its checksums if it is large.
    pub fn new(entry: impl Into<Bytes>) -> ChecksummedBytes {
        let bytes: Bytes = entry.into();
        let checksums =
            (bytes.len() >= PRECOMPUTE_BYTES_MIN).then(|| Arc::new(Checksums::of_entry(&bytes)));
        ChecksummedBytes { bytes, checksums }
    }

    /// Wraps bytes without precomputing, for when only one checksum will be needed.
    pub fn on_demand(bytes: impl Into<Bytes>) -> ChecksummedBytes {
        ChecksummedBytes { bytes: bytes.into(), checksums: None }
    }

    /// Returns the bytes, discarding the checksums.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the checksum, if known.
    #[must_use]
    pub fn crc(&self) -> Option<u32> {
        self.checksums.as_deref().map(Checksums::crc)
    }

    /// Returns the checksums, if they include any chunks.
    #[must_use]
    #[inline]
    pub fn chunks(&self) -> Option<&Arc<Checksums>> {
        self.checksums.as_ref().filter(|all| !all.chunks.is_empty())
    }

    /// Like [`update`], but reuses the known checksum if there is one.
    pub(crate) fn update(&self, crc: u32) -> u32 {
        self.crc().map_or_else(|| update(crc, self), |own| combine(crc, own, self.len()))
    }
}

impl Deref for ChecksummedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl PartialEq for ChecksummedBytes {
    fn eq(&self, other: &ChecksummedBytes) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for ChecksummedBytes {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::{encode_op, operations};
    use crate::resp::Argv;

    fn value(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at % 251) as u8).collect()
    }

    /// Builds an entry that holds an MSET with values of these lengths, and a transaction with the
    /// same MSET.
    fn entry(first: usize, second: usize) -> Vec<u8> {
        let mut set = Vec::new();
        let words: [&[u8]; 5] = [b"MSET", b"a", &value(first), b"b", &value(second)];
        encode_op(&mut set, CommandId::MSet, 0, Argv::from(&words));
        let mut entry = [&[0; ENTRY_HEADER_BYTES][..], &set].concat();
        encode_op(&mut entry, CommandId::InternalExec, 0, Argv::from(&[&b"_exec"[..], &set]));
        entry
    }

    #[test]
    fn only_full_chunks_have_precomputed_checksums() {
        for first in [0, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let summed = ChecksummedBytes::new(entry(first, 40_000));
            assert_eq!(summed.crc(), Some(crc32fast::hash(&summed)));
            assert_eq!(summed.update(7), update(7, &summed));
            let known = summed.chunks().unwrap();
            let ops: Vec<_> = operations(&summed[ENTRY_HEADER_BYTES..]).flatten().collect();
            let inner = OpRef::decode(ops[1].argv().get(1).unwrap()).unwrap();
            let values = ops[0].argv().iter().chain(inner.argv().iter());
            for chunk in values.flat_map(|value| value.chunks(CHUNK_BYTES)) {
                let wanted = (chunk.len() == CHUNK_BYTES).then(|| update(0xdead_beef, chunk));
                assert_eq!(known.update(0xdead_beef, chunk), wanted);
                assert_eq!(known.update(1, &chunk[..chunk.len() - 1]), None);
                assert_eq!(known.update(1, &Bytes::copy_from_slice(chunk)), None);
            }
        }
    }

    #[test]
    fn a_corrupt_entry_has_the_checksum_of_its_bytes() {
        let whole = entry(20_000, 20_000);
        let heads = (0..120).chain(40_050..40_200);
        for (at, bit) in heads.flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            let wanted = crc32fast::hash(&damaged);
            assert_eq!(
                ChecksummedBytes::new(damaged).crc(),
                Some(wanted),
                "bit {bit} of byte {at}"
            );
        }
    }
}
