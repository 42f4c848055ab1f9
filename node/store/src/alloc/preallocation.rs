//! Preallocation on the underlying storage, whose free space other programs may take at any time.
//!
//! A committed operation that runs out of space midway can be neither undone nor skipped, so a few
//! extents are always preallocated past the pool's end. If preallocation fails, the storage counts
//! as full and the pool's current size acts as its limit. The proposer admits operations against
//! that limit, and the preallocated space is reserved for those already committed. This ends when a
//! retry restores the full preallocation.

use super::Alloc;
use crate::error::StoreError;

/// Number of extents to preallocate. This is enough for any log entry that is applied without a
/// prior space check.
const PREALLOCATED_EXTENTS: u64 = 4;

/// Preallocation state.
#[derive(Debug, Default)]
pub(super) struct Preallocation {
    /// Extents below this number have space allocated.
    preallocated_extents: u64,
    refusal: Option<OutOfSpace>,
}

/// A saved out-of-space error, for reporting again.
#[derive(Debug)]
struct OutOfSpace {
    operation: String,
    code: Option<i32>,
    kind: std::io::ErrorKind,
}

impl Preallocation {
    /// Whether the last allocation failed for lack of space.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.refusal.is_some()
    }

    /// Whether the extent after the first `extents` is preallocated.
    pub(super) fn is_preallocated(&self, extents: u64) -> bool {
        self.preallocated_extents > extents
    }

    /// Returns the saved error.
    pub(super) fn error(&self) -> Option<StoreError> {
        let OutOfSpace { operation, code, kind } = self.refusal.as_ref()?;
        let source = code.map_or_else(|| (*kind).into(), std::io::Error::from_raw_os_error);
        Some(StoreError::io(operation.clone(), source))
    }

    /// Saves an error if it means out of space.
    pub(super) fn record_error(&mut self, error: &StoreError) {
        if let StoreError::Io { doing: operation, source } = error
            && error.is_out_of_space()
        {
            let (code, kind) = (source.raw_os_error(), source.kind());
            self.refusal = Some(OutOfSpace { operation: operation.clone(), code, kind });
        }
    }
}

impl Alloc {
    /// Tops up the preallocation, if the storage has space.
    pub(crate) fn preallocate(&mut self) {
        let upto = self.preallocation_target();
        let from = self.preallocation.preallocated_extents.max(self.extents());
        let reserved = match self.sparse {
            Some(_) => {
                // The margin outlasts a restart or a truncation, even if it is partly used.
                if self.preallocation.preallocated_extents == 0 {
                    self.preallocation.preallocated_extents = upto;
                }
                self.check_margin()
            }
            None if from >= upto => {
                self.preallocation.refusal = None;
                return;
            }
            None => self.mem.preallocate(&self.ranges(from..upto)),
        };
        match reserved {
            Ok(()) => {
                self.preallocation = Preallocation { preallocated_extents: upto, refusal: None }
            }
            Err(error) => self.preallocation.record_error(&error),
        }
    }

    /// Whether the preallocation is incomplete. A sparse pool must recheck its margin.
    pub(crate) fn needs_preallocation(&self) -> bool {
        self.sparse.is_some()
            || self.preallocation.is_full()
            || self.preallocation.preallocated_extents < self.preallocation_target()
    }

    fn preallocation_target(&self) -> u64 {
        let upto = (self.extents() + PREALLOCATED_EXTENTS).min(self.extents_in_limit());
        // Keep one extent preallocated even at the limit, because a committed entry may temporarily
        // exceed it.
        upto.max(self.extents() + 1).min(self.extents_mapped_at_most)
    }

    /// Resets the preallocation after a truncation, which released it.
    pub(crate) fn reset_preallocation(&mut self) {
        self.preallocation.preallocated_extents = 0;
    }

    /// Whether the storage is full.
    #[inline]
    pub(crate) fn is_storage_full(&self) -> bool {
        self.preallocation.is_full()
    }

    /// Returns the storage's out-of-space error, if it is full.
    pub(crate) fn storage_full_error(&self) -> Option<StoreError> {
        self.preallocation.error()
    }
}
