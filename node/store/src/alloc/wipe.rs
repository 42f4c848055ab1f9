//! Zeroing of free space, which still holds the data that was deleted from it.

use super::{Alloc, NO_CLASS, slab_at};
use crate::error::{Result, StoreError};
use crate::layout::pool::{CLASS_BYTES, SLAB, SLABS_PER_EXTENT};
use crate::persist::Mem;

impl Alloc {
    /// Zeroes all of a slab but its allocated blocks. The slab may lie in a tail of the file that
    /// awaits truncation.
    pub(crate) fn wipe(&mut self, slab: u64) -> Result<()> {
        let (extent, start) = (slab / SLABS_PER_EXTENT, slab_at(slab));
        if extent < self.extents() {
            self.load(extent as usize)?;
        }
        let loaded = self.loaded_slab(start);
        if loaded.is_some_and(|slab| slab.is_corrupt) {
            return Err(StoreError::corrupt("a slab whose free blocks are unknown", start));
        }
        let Some(used) = loaded.filter(|slab| slab.class != NO_CLASS) else {
            return match (&self.sparse, self.mem.media().holes()) {
                // Reading a hole would fill it.
                (Some(pages), Some(holes)) if !pages.is_allocated(slab) => {
                    holes.punch(start, SLAB);
                    Ok(())
                }
                _ => zero(&self.mem, start, SLAB),
            };
        };
        let bytes = u64::from(CLASS_BYTES[used.class as usize]);
        let is_free = |index: &u64| used.bits[*index as usize / 64] >> (index % 64) & 1 == 0;
        for index in (0..SLAB / bytes).filter(is_free) {
            zero(&self.mem, start + index * bytes, bytes)?;
        }
        zero(&self.mem, start + SLAB - SLAB % bytes, SLAB % bytes)
    }
}

/// Zeroes a range, without dirtying pages that need no change.
fn zero(mem: &Mem, at: u64, len: u64) -> Result<()> {
    if mem.bytes(at, len as usize)?.iter().fold(0, |any, byte| any | byte) != 0 {
        mem.zero(at, len as usize)?;
        mem.flush(at, len);
    }
    Ok(())
}
