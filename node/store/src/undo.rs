//! The undo log for in-place speculative execution.

use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::{OFFSET_BITS, OFFSET_MASK};
use crate::persist::Mem;

/// Maximum buffer capacity retained between speculations.
const RETAINED_CAPACITY_BYTES: usize = 256 << 10;

/// Undo records: the old bytes, then a word with their offset and length. Read from the end.
#[derive(Debug, Default)]
pub(crate) struct Undo {
    notes: Vec<u8>,
    pub(crate) is_on: bool,
}

impl Undo {
    /// Saves the bytes at `at` before they are overwritten.
    pub(crate) fn save(&mut self, mem: &Mem, at: Offset, len: usize) -> Result<()> {
        self.notes.extend_from_slice(mem.bytes(at, len)?);
        self.notes.extend_from_slice(&(at | (len as u64) << OFFSET_BITS).to_le_bytes());
        Ok(())
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.notes.len()
    }

    /// Restores all saved bytes, newest first.
    pub(crate) fn restore(&self, mem: &Mem) -> Result<()> {
        let mut notes = &self.notes[..];
        while let Some((before, word)) = notes.split_last_chunk() {
            let word = u64::from_le_bytes(*word);
            let (older, old) = before.split_at(before.len() - (word >> OFFSET_BITS) as usize);
            mem.store(word & OFFSET_MASK, old)?;
            notes = older;
        }
        Ok(())
    }

    /// Clears and disables the log.
    pub(crate) fn end(&mut self) {
        self.is_on = false;
        self.notes.clear();
        self.notes.shrink_to(RETAINED_CAPACITY_BYTES);
    }
}
