//! An unnamed temporary file that buffers data between the source and the target.
//!
//! A source disconnects a replica that reads too slowly. So one thread receives at full speed while
//! another forwards.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::retry_on_intr;

/// Consumed data is freed by punching holes of at least this size.
const PUNCH_HOLE_BYTES: u64 = 64 << 20;

/// The file, with its read and write offsets.
pub(super) struct Spool {
    file: File,
    state: Mutex<State>,
    arrived: Condvar,
}

#[derive(Default)]
struct State {
    written: u64,
    read: u64,
    freed: u64,
    /// Set at the end of the stream, with the error if there was one.
    ended: Option<Result<(), String>>,
}

/// The result of waiting for data.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WaitOutcome {
    /// Data is available.
    Ready,
    /// No data yet.
    Nothing,
    /// End of stream.
    Ended(Result<(), String>),
}

impl Spool {
    /// Creates an empty spool in `dir`.
    ///
    /// # Errors
    /// The file cannot be created.
    pub(super) fn create(dir: &Path) -> Result<Arc<Spool>, String> {
        let failed = |error: io::Error| {
            format!("cannot create a file in {}: {error}; choose another --temp", dir.display())
        };
        let file = tempfile::tempfile_in(dir).map_err(failed)?;
        Ok(Arc::new(Spool { file, state: Mutex::default(), arrived: Condvar::new() }))
    }

    /// Appends received bytes.
    ///
    /// # Errors
    /// The file system is full.
    pub(super) fn push(&self, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.read == state.written && state.written > 0 && state.ended.is_none() {
            // Everything was consumed, so restart at offset 0.
            self.file.set_len(0)?;
            *state = State::default();
        }
        self.file.write_all_at(bytes, state.written)?;
        state.written += bytes.len() as u64;
        self.arrived.notify_one();
        Ok(())
    }

    /// Marks the end of the stream.
    pub(super) fn end(&self, why: Result<(), String>) {
        self.state.lock().ended.get_or_insert(why);
        self.arrived.notify_one();
    }

    /// Returns the number of unread bytes.
    pub(super) fn unread_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.written - state.read
    }

    /// Waits for data, for at most `timeout`.
    pub(super) fn wait(&self, timeout: Duration) -> WaitOutcome {
        let mut state = self.state.lock();
        if state.read == state.written && state.ended.is_none() {
            self.arrived.wait_for(&mut state, timeout);
        }
        match &state.ended {
            _ if state.read < state.written => WaitOutcome::Ready,
            Some(why) => WaitOutcome::Ended(why.clone()),
            None => WaitOutcome::Nothing,
        }
    }
}

/// A blocking reader of a spool.
pub(super) struct SpoolReader(pub(super) Arc<Spool>);

impl Read for SpoolReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.wait(Duration::from_secs(60)) {
                WaitOutcome::Ready => break,
                WaitOutcome::Nothing => {}
                WaitOutcome::Ended(Ok(())) => return Ok(0),
                WaitOutcome::Ended(Err(why)) => return Err(io::Error::other(why)),
            }
        }
        let spool = &*self.0;
        let (at, unread) = {
            let state = spool.state.lock();
            (state.read, state.written - state.read)
        };
        let len = into.len().min(usize::try_from(unread).unwrap_or(usize::MAX));
        // No lock is needed: the writer never changes unread data.
        let read = spool.file.read_at(&mut into[..len], at)?;
        let mut state = spool.state.lock();
        state.read += read as u64;
        if state.read - state.freed >= PUNCH_HOLE_BYTES {
            let (from, len) = (state.freed, state.read - state.freed);
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            // Without hole punching, the space is freed at the end.
            let _ = retry_on_intr(|| fallocate(&spool.file, flags, from, len));
            state.freed = state.read;
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reader_gets_all_bytes_and_then_the_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let spool = Spool::create(dir.path()).expect("a file");
        let writer = Arc::clone(&spool);
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        let thread = std::thread::spawn(move || {
            let mut total = (0, 0);
            for number in 0..2000usize {
                let piece = vec![number as u8; number * 13 % 9000];
                total = (total.0 + piece.len(), total.1 + sum(&piece));
                writer.push(&piece).expect("written");
            }
            writer.end(Err("over".to_owned()));
            total
        });
        let (mut reader, mut read, mut buffer) = (SpoolReader(spool), (0, 0), vec![0; 5000]);
        let end = loop {
            match reader.read(&mut buffer) {
                Ok(len) => read = (read.0 + len, read.1 + sum(&buffer[..len])),
                Err(error) => break error.to_string(),
            }
        };
        assert_eq!((end.as_str(), read), ("over", thread.join().expect("it ended")));
        assert_eq!(std::fs::read_dir(dir.path()).expect("there").count(), 0);
    }
}
