//! The head of a transfer, sent before the chunks.

use super::{Result, TransferError, half};
use crate::layout::pool::{
    ENGINE_V5, EXTENT, OFFSET_MASK, RECORDS_PER_EXTENT_BYTES, SLAB, SLABS_PER_EXTENT, SUPERBLOCK,
    sb,
};
use crate::layout::transfer::{SLABS_PER_CHUNK, VERSION, head};
use crate::pool::{Superblock, SuperblockCopy};
use cairn_protocol::ids::{Epoch, LogIndex, Term};
use std::path::Path;

/// Identifies the pool and checkpoint being sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    state: Superblock,
    /// CRC of the superblock as the sender encoded it. Re-encoding could give a different CRC,
    /// because the sender may set feature bits that this build lacks.
    crc: u32,
    /// The slabs to reserve, if the pool is received sparse. Not encoded.
    sparse_slabs: Option<u64>,
}

impl Head {
    /// Builds the head from a checkpoint's superblock.
    pub(super) fn of(state: &Superblock) -> Head {
        let state =
            Superblock { sequence: 0, ceiling: state.epoch, voids: Vec::new(), ..state.clone() };
        let crc = half(&state.encode(), sb::CRC);
        Head { state, crc, sparse_slabs: None }
    }

    /// Encodes the head. The result is identical for the same pool and epoch.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; head::SUPERBLOCK];
        bytes[..8].copy_from_slice(&head::MAGIC);
        for (at, half) in [(head::VERSION, VERSION), (head::CHUNK, SLABS_PER_CHUNK as u32)] {
            bytes[at..at + 4].copy_from_slice(&half.to_le_bytes());
        }
        bytes.extend_from_slice(&self.state.encode());
        bytes
    }

    /// Decodes a head from a peer.
    ///
    /// # Errors
    /// [`TransferError::Corrupt`], [`TransferError::Newer`].
    pub fn decode(bytes: &[u8]) -> Result<Head> {
        let corrupt = |why: &str| TransferError::corrupt(format!("the pool's head ({why})"));
        if bytes.len() != head::LEN || bytes[..7] != head::MAGIC[..7] {
            return Err(corrupt("it does not begin with CAIRNTR, or has the wrong length"));
        }
        let found = (half(bytes, head::VERSION), half(bytes, head::CHUNK));
        if bytes[7] != head::MAGIC[7] || found != (VERSION, SLABS_PER_CHUNK as u32) {
            return Err(TransferError::Newer {
                found: format!("pools in format {} with chunks of {} slabs", found.0, found.1),
                known: format!("format {VERSION} with chunks of {SLABS_PER_CHUNK}"),
            });
        }
        let superblock = &bytes[head::SUPERBLOCK..];
        let state = match Superblock::decode(superblock, Path::new("the peer's pool"))? {
            SuperblockCopy::Good(state) => *state,
            SuperblockCopy::Bad(why) => return Err(corrupt(&why)),
        };
        if Head::of(&state).state != state || state.extents > OFFSET_MASK / EXTENT / 2 {
            return Err(corrupt("its fields are invalid"));
        }
        Ok(Head { state, crc: half(superblock, sb::CRC), sparse_slabs: None })
    }

    /// The checkpoint's epoch.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.state.epoch)
    }

    /// Returns the last log entry that the pool includes.
    pub fn applied(&self) -> (Term, LogIndex) {
        self.state.applied
    }

    /// Returns the pool's Raft membership, as opaque bytes.
    pub fn membership(&self) -> &[u8] {
        &self.state.membership
    }

    /// The replicated memory limit; 0 for none.
    pub fn limit_bytes(&self) -> u64 {
        self.state.limit_bytes
    }

    /// Returns the number of chunks in the transfer.
    pub fn chunks(&self) -> u64 {
        self.state.extents * (SLABS_PER_EXTENT / SLABS_PER_CHUNK)
    }

    /// Pool capacity that the receiver needs.
    pub fn pool_bytes(&self) -> u64 {
        self.state.extents * (EXTENT + RECORDS_PER_EXTENT_BYTES)
    }

    /// Makes an import on tmpfs leave free slabs as holes, if the sender's pool takes only
    /// [`space_bytes`](super::Export::space_bytes). Pools before engine version 5 have no holes.
    #[must_use]
    pub fn sparse(self, space_bytes: u64) -> Head {
        let is_sparse = space_bytes < self.pool_bytes() && self.state.features & ENGINE_V5 != 0;
        let slabs = space_bytes.saturating_sub(self.bytes_with(0)) / SLAB;
        Head { sparse_slabs: is_sparse.then_some(slabs), ..self }
    }

    /// Storage space that the receiver needs.
    pub fn space_bytes(&self) -> u64 {
        self.sparse_slabs.map_or(self.pool_bytes(), |slabs| self.bytes_with(slabs))
    }

    /// Returns the pool's size if only `slabs` have pages.
    pub(super) fn bytes_with(&self, slabs: u64) -> u64 {
        (self.state.extents * RECORDS_PER_EXTENT_BYTES + slabs * SLAB).min(self.pool_bytes())
    }

    /// Returns the slabs to reserve, if the pool is received sparse.
    pub(super) fn sparse_slabs(&self) -> Option<u64> {
        self.sparse_slabs
    }

    /// The superblock.
    pub(super) fn state(&self) -> &Superblock {
        &self.state
    }

    /// The checksum that identifies this head.
    pub(super) fn crc(&self) -> u32 {
        const _: () = assert!(sb::CRC + 4 == SUPERBLOCK);
        self.crc
    }
}
