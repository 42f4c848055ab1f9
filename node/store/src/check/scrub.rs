//! Scrubbing: verifies every allocated block of a pool, one slab at a time.
//!
//! Data is always verified on access. Until the first pass completes, so are the blocks that lookups
//! pass through ([`crate::persist`]).

use crate::alloc::slab_at;
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::{BIRTH_MASK, CLASS_BYTES, EXTENT, SLABS_PER_EXTENT, extent_at};
use crate::pool::Store;

/// The result of scrubbing a slab.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubResult {
    /// Blocks with a valid checksum.
    pub sound: u64,
    /// Corrupt blocks.
    pub damaged: u64,
    /// The first corrupt block.
    pub first: Option<Offset>,
}

impl ScrubResult {
    fn add_corrupt(&mut self, at: Offset) {
        self.damaged += 1;
        self.first = self.first.or(Some(at));
    }
}

impl Store {
    /// Returns the pool's current number of extents.
    pub fn extents(&self) -> u64 {
        self.heap.alloc.extents()
    }

    /// Faults in an extent's pages, so that scrubbing it under a lock does not wait for the disk.
    /// Needs no lock.
    pub fn warm_extent(mem: &crate::persist::Mem, extent: u64) {
        mem.media().warm(extent_at(extent), EXTENT);
    }

    /// Requests huge pages for an extent, if the medium supports them:
    /// [`Media::request_huge_pages`](crate::media::Media).
    pub fn request_huge_pages(mem: &crate::persist::Mem, extent: u64) {
        mem.media().request_huge_pages(extent_at(extent), EXTENT);
    }

    /// Verifies the checkpointed blocks in slab `within` (below 32) of an extent.
    pub fn scrub(&self, extent: u64, within: u64) -> ScrubResult {
        let slab = extent * SLABS_PER_EXTENT + within;
        let mut found = ScrubResult::default();
        if self.scrub_slab(slab, &mut found).is_err() {
            found.add_corrupt(slab_at(slab));
        }
        found
    }

    fn scrub_slab(&self, slab: u64, found: &mut ScrubResult) -> Result<()> {
        let Some((class, bits)) = self.heap.alloc.slab_in_use(slab)? else { return Ok(()) };
        let Some(&bytes) = CLASS_BYTES.get(class as usize) else { return Ok(()) };
        for (word, &bits) in bits.iter().enumerate() {
            let mut bits = bits;
            while bits != 0 {
                let index = word as u64 * 64 + u64::from(bits.trailing_zeros());
                bits &= bits - 1;
                self.scrub_block(slab_at(slab) + index * u64::from(bytes), bytes.into(), found)?;
            }
        }
        Ok(())
    }

    fn scrub_block(&self, at: Offset, bytes: usize, found: &mut ScrubResult) -> Result<()> {
        let mem = &self.heap.mem;
        let birth = mem.word(at)? & BIRTH_MASK;
        // Speculative blocks are one epoch ahead of what readers see.
        let newest = self.heap.epoch + u64::from(self.is_speculating());
        if birth > newest {
            found.add_corrupt(at);
        } else if birth <= self.checkpointed_epoch().0 {
            match mem.block_crc_matches(at, bytes)? {
                true => found.sound += 1,
                false => found.add_corrupt(at),
            }
        }
        Ok(())
    }

    /// Marks the extents below `extent` as verified; `None` means all.
    pub fn trust_below(&self, extent: Option<u64>) {
        self.heap.mem.trust(extent.map_or(u64::MAX, extent_at));
    }

    /// Enables verification on access for all checkpointed blocks, after corruption was found.
    pub fn verify_on_access(&self) {
        self.heap.mem.verify_on_access(self.checkpointed_epoch().0);
    }

    /// Whether lookups verify only data, because all blocks were found intact.
    pub fn is_trusted(&self) -> bool {
        self.heap.mem.is_trusted()
    }
}
