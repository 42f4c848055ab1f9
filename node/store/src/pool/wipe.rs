//! Wiping: overwrites what deleted data has left in a pool's files.
//!
//! Once nothing [is left to reclaim](Store::has_dropped), the caller notes the [epoch](Store::epoch),
//! waits until its [dead blocks are free](Store::free_dead_upto), [wipes](Store::wipe_slab) each
//! slab and [syncs](Mem::sync_wipe). Writes can go on between these calls.

use cairn_protocol::ids::Epoch;

use super::Store;
use crate::alloc::slab_at;
use crate::error::Result;
use crate::layout::pool::SLAB;
use crate::persist::Mem;

/// Dead blocks freed per call, which bounds the time under the writer's lock.
const FREED_BLOCKS_MAX: usize = 16 << 10;

impl Store {
    /// Makes two more checkpoints due, even without changes. The log can then be purged up to the
    /// current entry.
    pub fn request_checkpoints(&mut self) {
        self.checkpoints_due_upto = self.heap.epoch;
    }

    /// Frees some of the blocks that died up to `epoch`. Returns true once all are free, which
    /// takes two checkpoints and the end of all older pins.
    pub fn free_dead_upto(&mut self, epoch: Epoch) -> bool {
        if !self.is_speculating() {
            self.recycle_dead(FREED_BLOCKS_MAX);
        }
        let is_released = self.is_released(epoch.0);
        if !is_released {
            self.request_checkpoints();
        }
        is_released
    }

    /// Zeroes the free space in a slab and returns true. Past the file's last slab, zeroes the
    /// resume file's old undo records instead and returns false.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the slab's record is corrupt.
    pub fn wipe_slab(&mut self, slab: u64) -> Result<bool> {
        if slab_at(slab) + SLAB > self.heap.mem.media().len() {
            self.heap.resume.iter().for_each(|resume| resume.wipe());
            return Ok(false);
        }
        self.heap.alloc.wipe(slab)?;
        // The sync may run on another thread, whose fence would not cover these flushes.
        self.heap.mem.drain();
        Ok(true)
    }
}

impl Mem {
    /// Reads a slab ahead, so that wiping it does not wait for the disk under the writer's lock.
    pub fn prepare_wipe(&self, slab: u64) {
        self.media().warm(slab_at(slab), SLAB);
    }

    /// Makes the wiped slabs durable. Needs no lock.
    ///
    /// # Errors
    /// The storage failed, which also fails the next checkpoint.
    pub fn sync_wipe(&self) -> Result<()> {
        self.fence()
    }
}
