//! The bytes that a trial in place has written over, so that they can be put back.

use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::{OFFSET_BITS, OFFSET_MASK};
use crate::persist::Mem;

/// A buffer that grew beyond this is not kept for the next trial.
const KEPT_BYTES: usize = 256 << 10;

/// Notes of old bytes. A word with their place and length follows them, so the notes are read from the end.
#[derive(Debug, Default)]
pub(crate) struct Undo {
    notes: Vec<u8>,
    pub(crate) is_on: bool,
}

impl Undo {
    /// Notes what lies at `at`, before it is written over.
    pub(crate) fn save(&mut self, mem: &Mem, at: Offset, len: usize) -> Result<()> {
        self.notes.extend_from_slice(mem.bytes(at, len)?);
        self.notes.extend_from_slice(&(at | (len as u64) << OFFSET_BITS).to_le_bytes());
        Ok(())
    }

    /// How long the notes are.
    pub(crate) fn len_bytes(&self) -> usize {
        self.notes.len()
    }

    /// Puts all noted bytes back, the newest first.
    pub(crate) fn put_back(&self, mem: &Mem) -> Result<()> {
        let mut notes = &self.notes[..];
        while let Some((before, word)) = notes.split_last_chunk() {
            let word = u64::from_le_bytes(*word);
            let (older, old) = before.split_at(before.len() - (word >> OFFSET_BITS) as usize);
            mem.store(word & OFFSET_MASK, old)?;
            notes = older;
        }
        Ok(())
    }

    /// Forgets the notes, and takes no more.
    pub(crate) fn end(&mut self) {
        self.is_on = false;
        self.notes.clear();
        self.notes.shrink_to(KEPT_BYTES);
    }
}
