//! Pools that share a node's memory. Their limits are overcommitted, so a pool's own capacity does
//! not tell when memory is low.

use cairn_protocol::compat::Rule;

use super::Store;

/// The state of the memory that a pool uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemorySharing {
    /// The pool is the node's only one.
    #[default]
    Exclusive,
    /// The node has several pools.
    Shared,
    /// The node has several pools, which nearly fill its memory.
    Low,
}

impl Store {
    /// Sets the state of the node's memory. A pool on tmpfs that shares it becomes sparse, and stays
    /// so.
    pub fn set_memory_sharing(&mut self, memory: MemorySharing) {
        self.memory_sharing = memory;
        // An older build expects no holes, and an upgrade can be rolled back until the switch.
        let may_punch = self.supports(Rule::SharedLimit) || self.applied().1.0 == 0;
        if memory != MemorySharing::Exclusive && may_punch {
            self.heap.alloc.make_sparse();
        }
    }

    /// Returns a few free pages of a sparse pool to the system, except for `keep_bytes`. Returns
    /// whether more may remain.
    pub fn release_free_pages(&mut self, keep_bytes: u64) -> bool {
        !self.is_speculating() && self.heap.alloc.release_free_pages(keep_bytes)
    }

    /// Whether a committed entry can take `bytes` from the free space that sparse pools leave in a
    /// full file system.
    pub fn fits_margin(&self, bytes: u64) -> bool {
        self.heap.alloc.fits_margin(bytes)
    }

    /// Whether an extent may have holes, which a huge page would fill.
    pub fn has_holes(&self, extent: u64) -> bool {
        self.heap.alloc.has_holes(extent)
    }
}
