//! Copy-on-write blocks: allocation, ownership and freeing.
//!
//! A block born (written) in the current epoch is *owned*, and is modified in place. An older block
//! is copied first, as is its path up to the root.
//!
//! The unused bytes of a block are zeros. Otherwise they would carry deleted data into copies and
//! backups, beyond the reach of a [wipe](crate::pool::Store::wipe_slab).

use crate::alloc::{Alloc, event};
use crate::error::{Result, StoreError};
use crate::layout::pool::{BIRTH_MASK, BLOCK_CRC, HEADER, OFFSET_BITS, OFFSET_MASK};
use crate::persist::{Mem, is_value_block};
use crate::resume::Resume;
use crate::undo::Undo;
use cairn_protocol::checksum::Checksums;
use std::ops::Range;
use std::sync::Arc;

/// A block's offset in the pool file, or 0 for null.
pub type Offset = u64;

/// A word inside an owned block that holds a pointer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    /// Byte offset of the word.
    pub at: Offset,
}

impl Cell {
    /// Returns the cell for word `index` of `block`. The header is words 0 and 1.
    pub fn new(block: Offset, index: usize) -> Cell {
        Cell { at: block + index as u64 * 8 }
    }
}

/// A decoded block header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockHeader {
    /// Epoch the block was written in.
    pub birth: u64,
    /// One of `layout::pool::kind`.
    pub kind: u8,
    /// Kind-specific byte.
    pub aux: u8,
    /// Kind-specific 32-bit field.
    pub count: u32,
}

impl BlockHeader {
    #[inline(always)]
    fn decode(word: u64, count: u32) -> BlockHeader {
        let (kind, aux) = ((word >> 48) as u8, (word >> 56) as u8);
        BlockHeader { birth: word & BIRTH_MASK, kind, aux, count }
    }

    /// Decodes the header of a block that was copied out of the pool.
    pub(crate) fn of_copy(block: &[u8]) -> Option<BlockHeader> {
        let (word, rest) = block.split_first_chunk()?;
        let count = u32::from_le_bytes(*rest.first_chunk()?);
        Some(BlockHeader::decode(u64::from_le_bytes(*word), count))
    }
}

/// Reads a block's header.
///
/// # Errors
/// [`StoreError::Corrupt`] when it is outside the pool.
#[inline(always)]
pub fn head(mem: &Mem, block: Offset) -> Result<BlockHeader> {
    Ok(BlockHeader::decode(mem.word(block)?, mem.half(block + 8)?))
}

/// Reads a block's header and checks its kind.
///
/// # Errors
/// [`StoreError::Corrupt`] if the kind is not `kind`.
#[inline(always)]
pub fn expect(mem: &Mem, block: Offset, kind: u8, name: &str) -> Result<BlockHeader> {
    let head = head(mem, block)?;
    if head.kind == kind { Ok(head) } else { Err(wrong_kind_error(block, head.kind, name)) }
}

#[cold]
#[inline(never)]
fn wrong_kind_error(block: Offset, kind: u8, name: &str) -> StoreError {
    StoreError::corrupt(format!("a block of kind {kind} where {name} should be"), block)
}

/// The writer's copy-on-write block heap.
pub struct Heap {
    pub(crate) mem: Arc<Mem>,
    pub(crate) alloc: Alloc,
    /// The current epoch, which new blocks get as their birth epoch.
    pub(crate) epoch: u64,
    /// Epoch of the newest snapshot, or 0. Blocks born up to this epoch are retained when freed.
    pub(crate) keep_upto: u64,
    /// Blocks retained for the newest snapshot, but not yet added to its list in the pool.
    pub(crate) kept: Vec<Offset>,
    /// Epoch of the parent fork of the database being modified, or 0. Blocks born up to this epoch
    /// belong to a fork.
    pub(crate) shared_upto: u64,
    /// Fork blocks that the database has released, each tagged with its length. Not yet recorded in
    /// the pool.
    pub(crate) left: Vec<u64>,
    /// State from which the next process can resume.
    pub(crate) resume: Option<Resume>,
    /// Undo log for in-place speculative execution.
    pub(crate) undo: Undo,
    /// Precomputed checksums for the large values in the log entry being applied.
    pub(crate) checksums: Option<Arc<Checksums>>,
    /// Reused for encoding each new list element.
    pub(crate) element_buffer: Vec<u8>,
}

impl Heap {
    /// Creates a heap whose current epoch is `epoch`.
    pub(crate) fn new(mem: Arc<Mem>, alloc: Alloc, epoch: u64) -> Heap {
        let (kept, left, undo) = (Vec::new(), Vec::new(), Undo::default());
        Heap {
            mem,
            alloc,
            epoch,
            keep_upto: 0,
            kept,
            shared_upto: 0,
            left,
            resume: None,
            undo,
            checksums: None,
            element_buffer: Vec::new(),
        }
    }

    /// Allocates a block of `len` bytes with a zeroed body.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    #[inline(always)]
    pub fn make(&mut self, kind: u8, aux: u8, count: u32, len: usize) -> Result<Offset> {
        let block = self.alloc.alloc(len, event::ALLOC)?;
        self.write_head(block, kind, aux, count)?;
        self.mem.zero(block + HEADER as u64, Alloc::block_bytes(len) - HEADER)?;
        Ok(block)
    }

    /// Allocates a block whose first `len` bytes the caller writes, and zeroes the padding.
    #[inline(always)]
    fn alloc_padded(&mut self, len: usize, tag: u64) -> Result<Offset> {
        let (block, end) = (self.alloc.alloc(len, tag)?, Alloc::block_bytes(len));
        // Small size classes are a word apart, so one store does without a call.
        match end - len {
            ..=8 => self.mem.store_word(block + end as u64 - 8, 0)?,
            padding => self.mem.zero(block + len as u64, padding)?,
        }
        Ok(block)
    }

    /// Allocates a block that the caller must checksum with [`Heap::seal`], while it is still in
    /// the CPU cache.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    #[inline(always)]
    pub fn make_sealed(&mut self, kind: u8, aux: u8, count: u32, len: usize) -> Result<Offset> {
        let block = self.alloc_padded(len, event::ALLOC_SEALED)?;
        self.write_head(block, kind, aux, count)?;
        Ok(block)
    }

    /// Fills in the CRC of a block of `len` bytes made by [`Heap::make_sealed`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline]
    pub fn seal(&mut self, block: Offset, len: usize) -> Result<()> {
        if self.undo.is_on {
            // A collection's blob is resealed after each change, so a rollback must also restore
            // its CRC.
            self.save_field::<4>(block + BLOCK_CRC as u64)?;
        }
        self.mem.seal_block(block, Alloc::block_bytes(len))
    }

    /// Writes bytes into an owned value block of `len` bytes, and updates its CRC.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    pub(crate) fn store_and_seal(
        &mut self,
        (block, len): (Offset, usize),
        at: Offset,
        bytes: &[u8],
    ) -> Result<()> {
        // The checkpointer does not recompute this CRC, so a resume must restore it.
        self.save_field::<4>(block + BLOCK_CRC as u64)?;
        self.store(at, bytes)?;
        self.mem.seal_block(block, Alloc::block_bytes(len))
    }

    /// Saves bytes about to be overwritten to the savepoint and speculation undo logs. Not needed
    /// for a newly allocated block.
    #[inline(always)]
    fn save_undo(&mut self, at: Offset, len: usize) -> Result<()> {
        if self.undo.is_on {
            self.undo.save(&self.mem, at, len)?;
        }
        match &mut self.resume {
            Some(resume) if !self.alloc.is_on_branch => resume.save(&self.mem, at, len),
            _ => Ok(()),
        }
    }

    /// Like `save_undo`, compiled for one length.
    #[inline(never)]
    fn save_field<const LEN: usize>(&mut self, at: Offset) -> Result<()> {
        self.save_undo(at, LEN)
    }

    /// Writes bytes into an owned block.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when they would be outside the pool.
    #[inline]
    pub(crate) fn store(&mut self, at: Offset, bytes: &[u8]) -> Result<()> {
        self.save_undo(at, bytes.len())?;
        self.mem.store(at, bytes)
    }

    /// Zeroes a range of an owned block that is no longer in use. The range may be empty.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline]
    pub(crate) fn clear(&mut self, range: Range<Offset>) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let len = (range.end - range.start) as usize;
        self.save_undo(range.start, len)?;
        self.mem.zero(range.start, len)
    }

    /// Moves bytes within owned blocks; ranges may overlap.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a range is out of bounds.
    pub(crate) fn shift(&mut self, from: Offset, to: Offset, len: usize) -> Result<()> {
        if len == 0 || from == to {
            return Ok(());
        }
        self.save_undo(to, len)?;
        self.mem.shift(from, to, len)
    }

    /// Rewrites the header of an owned block, with the current epoch as its birth.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline]
    pub fn set_head(&mut self, block: Offset, kind: u8, aux: u8, count: u32) -> Result<()> {
        self.save_undo(block, HEADER)?;
        self.write_head(block, kind, aux, count)
    }

    #[inline]
    fn write_head(&mut self, block: Offset, kind: u8, aux: u8, count: u32) -> Result<()> {
        let word = self.epoch & BIRTH_MASK | u64::from(kind) << 48 | u64::from(aux) << 56;
        self.mem.store_word(block, word)?;
        self.mem.store_half(block + 8, count)
    }

    /// Sets the count of an owned block.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline]
    pub fn set_count(&mut self, block: Offset, count: u32) -> Result<()> {
        if self.mem.half(block + 8)? == count {
            return Ok(());
        }
        self.save_field::<4>(block + 8)?;
        self.mem.store_half(block + 8, count)
    }

    /// Whether the block may be changed in place.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline(always)]
    pub fn owns(&self, block: Offset) -> Result<bool> {
        Ok(self.mem.word(block)? & BIRTH_MASK == self.epoch)
    }

    /// Returns the block if it may be modified in place, or else an owned copy.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    #[inline(always)]
    pub fn own(&mut self, block: Offset, len: usize) -> Result<Offset> {
        if self.is_mutable_in_place(block)? {
            return Ok(block);
        }
        self.replace_by_copy(block, len)
    }

    #[inline(never)]
    fn replace_by_copy(&mut self, block: Offset, len: usize) -> Result<Offset> {
        let copy = self.copy(block, len)?;
        self.free(block, len)?;
        Ok(copy)
    }

    /// Copies a block into the current epoch.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    #[inline]
    pub(crate) fn copy(&mut self, block: Offset, len: usize) -> Result<Offset> {
        // Verify the source first, or the copy's new checksum would hide existing corruption.
        self.mem.verify_data(block, len)?;
        let old = head(&self.mem, block)?;
        let copy = self.alloc_padded(len, event::ALLOC)?;
        self.write_head(copy, old.kind, old.aux, old.count)?;
        self.mem.copy_body(block, copy, len)?;
        if is_value_block(self.mem.word(copy)?) {
            self.seal(copy, len)?;
        }
        Ok(copy)
    }

    /// Whether the block may be modified in place: it is owned, and its slab is not being
    /// compacted.
    #[inline(always)]
    pub(crate) fn is_mutable_in_place(&self, block: Offset) -> Result<bool> {
        Ok(self.owns(block)? && !self.alloc.is_compacting(block))
    }

    /// Whether compaction must move the block. Blocks shared with a fork stay, since the fork would
    /// keep the original alive.
    #[inline]
    pub(crate) fn must_move(&self, block: Offset) -> bool {
        self.alloc.is_compacting(block) && !self.is_shared(block, self.shared_upto)
    }

    /// Whether the block belongs to the fork of epoch `upto` or an older one.
    #[inline]
    pub(crate) fn is_shared(&self, block: Offset, upto: u64) -> bool {
        upto > 0 && self.mem.word(block).is_ok_and(|word| word & BIRTH_MASK <= upto)
    }

    /// Retires a block from an earlier epoch. A block visible to a fork or snapshot is retained.
    #[inline]
    fn retire(&mut self, block: Offset, birth: u64, len: usize) -> Result<()> {
        if birth <= self.shared_upto {
            self.left.push(block | (len as u64) << OFFSET_BITS);
            return Ok(());
        }
        if birth > self.keep_upto {
            return self.alloc.mark_dead(block, len);
        }
        self.kept.push(block);
        self.alloc.mark_retained(len);
        Ok(())
    }

    /// Like [`Heap::own_at`], for a block that no snapshot references, regardless of its birth
    /// epoch.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    pub(crate) fn own_unshared_at(&mut self, cell: Cell, len: usize) -> Result<Offset> {
        let block = self.mem.word(cell.at)?;
        let owned = self.own_unshared(block, len)?;
        if owned != block {
            self.set(cell, owned)?;
        }
        Ok(owned)
    }

    /// Like [`Heap::own`], for a block that no snapshot references, regardless of its birth epoch.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    pub(crate) fn own_unshared(&mut self, block: Offset, len: usize) -> Result<Offset> {
        if self.is_mutable_in_place(block)? {
            return Ok(block);
        }
        let copy = self.copy(block, len)?;
        self.free_unshared(block, len)?;
        Ok(copy)
    }

    /// Like [`Heap::free`], for a block that no snapshot references, regardless of its birth epoch.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if there is no such block.
    pub(crate) fn free_unshared(&mut self, block: Offset, len: usize) -> Result<()> {
        if self.owns(block)? {
            return self.alloc.free_now(block, len);
        }
        self.alloc.mark_dead(block, len)
    }

    /// Makes the block that `cell` points to writable, copying it if needed. The pointer's tag is
    /// preserved.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    #[inline(always)]
    pub fn own_at(&mut self, cell: Cell, len: usize) -> Result<Offset> {
        let pointer = self.mem.word(cell.at)?;
        let block = pointer & OFFSET_MASK;
        let owned = self.own(block, len)?;
        if owned != block {
            self.set(cell, pointer & !OFFSET_MASK | owned)?;
        }
        Ok(owned)
    }

    /// Frees a block of `len` bytes.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when there is no such block.
    #[inline]
    pub fn free(&mut self, block: Offset, len: usize) -> Result<()> {
        let birth = self.mem.word(block)? & BIRTH_MASK;
        if birth == self.epoch {
            return self.alloc.free_now(block, len);
        }
        self.retire(block, birth, len)
    }

    /// Reads the pointer in a cell.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline]
    pub fn get(&self, cell: Cell) -> Result<u64> {
        self.mem.word(cell.at)
    }

    /// Writes a pointer into a cell of an owned block. An unchanged value skips the undo log too.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline]
    pub fn set(&mut self, cell: Cell, pointer: u64) -> Result<()> {
        if self.mem.word(cell.at)? == pointer {
            return Ok(());
        }
        self.save_field::<8>(cell.at)?;
        self.mem.store_word(cell.at, pointer)
    }
}

/// Shared helpers for data structure tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::Heap;
    use crate::alloc::Alloc;
    pub(crate) use crate::log::crash_disk::Rng;
    use crate::media::HeapMedia;
    use crate::persist::Mem;
    pub(crate) use cairn_protocol::seeds::seeds;
    use std::sync::Arc;

    /// Creates a 64 MiB heap in epoch 1.
    pub(crate) fn heap() -> Heap {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(64 << 20))));
        let alloc = Alloc::new(mem.clone(), Default::default(), 0, 0, 60 << 20);
        Heap::new(mem, alloc, 1)
    }
}
