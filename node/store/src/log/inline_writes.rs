//! Inline writes by the calling thread: for logs in memory, on DAX and in the page cache.
//!
//! A caller queues its records, then writes chunks until its own is written, unless another caller
//! does so first. The lock is released for system calls and large copies. Small copies into a
//! mapping keep it, since they are faster than waking a thread.

use std::sync::Arc;

use parking_lot::MutexGuard;

use super::state::{Chunk, Position, State, write, write_ahead};
use super::{Entry, Inner, LogError, LogKind, Result};

type Locked<'a> = MutexGuard<'a, State>;

impl Inner {
    pub(super) fn append_now(&self, entries: &[Entry<'_>]) -> Result<()> {
        // Keep the first checksum separate, so that the usual single-entry append does not
        // allocate.
        let first = entries.first().map(Entry::payload_crc);
        let others: Vec<_> = entries.iter().skip(1).map(Entry::payload_crc).collect();
        let mut state = self.state.lock();
        state.admit(entries)?;
        for ((at, entry), crc) in entries.iter().enumerate().zip(first.into_iter().chain(others)) {
            if self.should_write_ahead(entry) {
                self.append_ahead(&mut state, entry, crc)?;
                // The lock was released, so revalidate the remaining entries.
                state.admit(&entries[at + 1..])?;
            } else {
                state.append(entry, crc);
            }
        }
        self.drain(&mut state)
    }

    /// Whether to write a payload directly to the segment instead of buffering it. With default
    /// segments the threshold is 32 KiB. Page-cached files always buffer, since each payload slice
    /// would cost a system call.
    fn should_write_ahead(&self, entry: &Entry<'_>) -> bool {
        self.kind != LogKind::FileEverySec
            && entry.payload_len() as u64 >= (self.spares.segment_bytes / 512).max(128)
    }

    fn append_ahead(&self, state: &mut Locked<'_>, entry: &Entry<'_>, crc: u32) -> Result<()> {
        let (segment, offset) = state.reserve(entry, crc);
        // The segment has no file until its opening batch is written.
        self.write_upto(state, (segment.seq, 1))?;
        let written = MutexGuard::unlocked(state, || write_ahead(&segment, offset, entry.payload));
        written.map_err(|e| self.poison(state, e))?;
        // This thread writes the header too: on DAX only its own fence makes the payload durable.
        self.write_upto(state, (segment.seq, offset))?;
        let end = state.mark_filled();
        self.write_upto(state, end)
    }

    /// Blocks until everything currently queued is written.
    pub(super) fn drain(&self, state: &mut Locked<'_>) -> Result<()> {
        self.write_upto(state, state.head())?;
        self.sync_early(state);
        Ok(())
    }

    fn write_upto(&self, state: &mut Locked<'_>, upto: Position) -> Result<()> {
        if self.kind == LogKind::Dax {
            // Sync the data from earlier runs even if nothing is queued, because callers use an
            // empty append to request that.
            self.sync_inherited_locked(state)?;
        }
        let is_marker = |chunk: &Chunk| chunk.buf.is_empty();
        while state.poison.is_none()
            && (state.written < upto || state.queue.front().is_some_and(is_marker))
        {
            let is_ready = state.queue.front().is_some_and(|next| next.filling.is_none());
            match (is_ready && state.inflight.is_none()).then(|| state.close_next()).flatten() {
                Some(chunk) => self.write_chunk(state, chunk).map_err(|e| self.poison(state, e))?,
                None => self.progress.wait(state),
            }
        }
        state.poison.clone().map_or(Ok(()), Err)
    }

    fn write_chunk(&self, state: &mut Locked<'_>, mut chunk: Chunk) -> Result<()> {
        if chunk.sync {
            self.sync_inherited_locked(state)?;
        }
        if self.kind == LogKind::FileEverySec || chunk.is_opening() {
            // While the chunk is in `inflight`, readers find its entries there and other writers
            // wait.
            let shared = Arc::clone(state.inflight.insert(Arc::new(chunk)));
            MutexGuard::unlocked(state, || write(&shared, &self.spares))?;
            state.inflight = None;
            chunk = Arc::into_inner(shared).expect("readers copy under the lock");
        } else {
            write(&chunk, &self.spares)?;
        }
        state.mark_written(&chunk, &self.spares);
        state.reuse(chunk.buf);
        self.progress.notify_all();
        Ok(())
    }

    /// Poisons the log and wakes all waiters.
    pub(super) fn poison(&self, state: &mut State, error: LogError) -> LogError {
        state.fail(&error);
        self.progress.notify_all();
        error
    }
}
