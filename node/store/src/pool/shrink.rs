//! Shrinks the file by returning free extents at its end to the file system.
//!
//! 1. The writer drops the free tail extents ([`Store::truncate_tail`]); free means invisible to the
//!    checkpointed root, the fallback root and all pins. Nothing is allocated there unless the pool
//!    regrows: either over extents that a superblock still includes, whose newest records say that
//!    they are empty, or over others, whose records it zeroes first.
//! 2. Two checkpoints later, neither superblock includes them and the checkpointer has no events
//!    for them. A crash until then finds a file at least as long as either superblock says.
//! 3. The file is truncated in steps ([`Store::shrink_step`]). A crash may leave either length,
//!    since bytes past a superblock's extents are ignored.

use super::Store;
use crate::error::Result;
use crate::layout::pool::{EXTENT, file_bytes};

/// Maximum bytes truncated per lock acquisition.
const TRUNCATE_STEP_BYTES: u64 = EXTENT;

impl Store {
    /// Drops free tail extents if the file is much longer than needed, or over capacity.
    pub(crate) fn truncate_tail(&mut self) {
        if self.heap.alloc.truncate_tail() {
            self.truncation_epoch = self.heap.epoch;
        }
    }

    /// File bytes past the last extent.
    fn surplus_bytes(&self) -> u64 {
        let media = self.heap.mem.media();
        if !media.can_shrink() {
            return 0;
        }
        media.len().saturating_sub(file_bytes(self.heap.alloc.extents()))
    }

    /// Whether truncation is waiting for up to two more checkpoints, which may be empty.
    pub(super) fn awaits_truncation(&self) -> bool {
        self.fallback_epoch < self.truncation_epoch
            && self.truncation_epoch != u64::MAX
            && self.surplus_bytes() > 0
    }

    /// Truncates part of the file's tail, if checkpoints allow it. Returns whether more can be
    /// truncated right away.
    ///
    /// # Errors
    /// [`crate::StoreError::Io`] if truncation fails. That is harmless, and is not retried until
    /// more extents are freed.
    pub fn shrink_step(&mut self) -> Result<bool> {
        let surplus = self.surplus_bytes();
        if surplus == 0 || self.fallback_epoch < self.truncation_epoch || self.is_speculating() {
            return Ok(false);
        }
        let len = self.heap.mem.media().len() - surplus.min(TRUNCATE_STEP_BYTES);
        self.heap.mem.shrink(len).inspect_err(|_| self.truncation_epoch = u64::MAX)?;
        self.heap.alloc.reset_preallocation();
        let has_more = surplus > TRUNCATE_STEP_BYTES;
        if !has_more {
            self.heap.alloc.preallocate();
        }
        Ok(has_more)
    }
}
