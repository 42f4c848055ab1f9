//! Spare segment files, new or recycled, ready to become the next segment.
//!
//! Creating one takes milliseconds (16 MiB of zeros and two syncs), so a background thread does it
//! in advance. This module's lock may be taken under the log's, never the reverse.

use super::error::{LogError, Result};
use super::medium::{LogFile, LogMedium};
use super::record::Header;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A segment file, with the number in its name.
#[derive(Clone)]
pub(crate) struct SegmentFile {
    pub number: u32,
    pub name: Arc<str>,
    pub file: Arc<dyn LogFile>,
}

/// Returns the name of segment file `number`.
pub(crate) fn file_name(number: u32) -> String {
    format!("{number:06}.seg")
}

/// Name suffix of a file being created.
pub(crate) const TEMP_SUFFIX: &str = "new.tmp";

/// Maximum number of spare files. Extra files are deleted, to release space after a burst.
const SPARES_MAX: usize = 3;
/// The maximum for small segments, which are chosen where space is short.
const SMALL_SPARES_MAX: usize = 2;
/// Spares kept once the storage has been full.
const SPARES_MAX_WHEN_FULL: usize = 1;

/// Surplus files are deleted once they have been unused for this long. Under heavy writes, each
/// checkpoint frees many files that are needed again immediately, and creating a file costs more
/// than filling it.
const LINGER: Duration = Duration::from_millis(300);

/// Retry interval for creating a file on full storage.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

struct SpareState {
    files: Vec<SegmentFile>,
    /// Files beyond the limit. The background thread removes them, since that is slow too.
    surplus: Vec<SegmentFile>,
    /// Files that a wipe keeps from being reused.
    discarded: Vec<SegmentFile>,
    /// This many at the start of `surplus` have been there for the whole current wait.
    unused: usize,
    keep: usize,
    next_number: u32,
    /// The background thread is creating a file.
    making: bool,
    /// A new file has been requested.
    wanted: bool,
    /// Why the last creation failed.
    refusal: Option<LogError>,
    stop: bool,
}

pub(crate) struct Spares {
    medium: Arc<dyn LogMedium>,
    uuid: [u8; 16],
    pub(crate) segment_bytes: u64,
    /// Whether the background thread runs.
    ahead: bool,
    state: Mutex<SpareState>,
    /// No spare is ready. Readable without the lock.
    has_no_spare: AtomicBool,
    changed: Condvar,
    /// Held while discarded files are deleted. Taken before `state`.
    removing: Mutex<()>,
}

impl Spares {
    pub(crate) fn new(
        medium: Arc<dyn LogMedium>,
        uuid: [u8; 16],
        segment_bytes: u64,
        ahead: bool,
        files: Vec<SegmentFile>,
        next_number: u32,
    ) -> Self {
        let (surplus, making, wanted, stop) = (Vec::new(), false, false, false);
        let has_no_spare = AtomicBool::new(files.is_empty());
        let is_small = segment_bytes == crate::layout::log::SMALL_SEGMENT_BYTES;
        let (keep, refusal) = (if is_small { SMALL_SPARES_MAX } else { SPARES_MAX }, None);
        let state = SpareState {
            files,
            surplus,
            discarded: Vec::new(),
            unused: 0,
            keep,
            next_number,
            making,
            wanted,
            refusal,
            stop,
        };
        let (state, changed) = (Mutex::new(state), Condvar::new());
        let removing = Mutex::new(());
        Self { medium, uuid, segment_bytes, ahead, state, has_no_spare, changed, removing }
    }

    /// Takes a spare, waits for the one being created, or creates one now.
    pub(crate) fn take(&self) -> Result<SegmentFile> {
        let mut state = self.state.lock();
        loop {
            if let Some(file) = state.files.pop() {
                let next = state.surplus.pop();
                state.files.extend(next);
                state.unused = state.unused.min(state.surplus.len());
                self.has_no_spare.store(state.files.is_empty(), Ordering::Release);
                state.wanted = self.ahead && state.files.is_empty();
                if state.wanted {
                    self.changed.notify_all();
                }
                return Ok(file);
            }
            if !state.making {
                break;
            }
            self.changed.wait(&mut state);
        }
        let number = state.number();
        drop(state);
        self.make(number)
    }

    /// Creates a spare now if none is ready. Returns false if that fails.
    pub(crate) fn ensure_spare(&self) -> bool {
        let mut state = self.state.lock();
        if state.files.is_empty() {
            let number = state.number();
            let Ok(file) = self.make(number) else { return false };
            state.files.push(file);
            self.has_no_spare.store(false, Ordering::Release);
        }
        true
    }

    /// Recycles the file of a segment that is no longer needed.
    pub(crate) fn put(&self, file: SegmentFile) {
        let mut state = self.state.lock();
        if state.files.len() < state.keep {
            state.files.push(file);
            self.notify_ready(&mut state);
            return;
        }
        if self.ahead {
            state.surplus.push(file);
            self.changed.notify_all();
            return;
        }
        drop(state);
        self.remove(&file.name);
    }

    /// Removes all dispensable spares and keeps fewer from now on, to free storage.
    pub(crate) fn release_surplus(&self) {
        let mut state = self.state.lock();
        while state.making {
            // The file being created takes space too, and may be dispensable.
            self.changed.wait(&mut state);
        }
        state.keep = SPARES_MAX_WHEN_FULL;
        let more = state.files.len().saturating_sub(SPARES_MAX_WHEN_FULL);
        let mut files: Vec<_> = state.files.drain(..more).collect();
        files.append(&mut state.surplus);
        state.unused = 0;
        drop(state);
        files.iter().for_each(|file| self.remove(&file.name));
    }

    /// Creates a file that holds no old records.
    pub(crate) fn make_blank(&self) -> Result<SegmentFile> {
        let number = self.state.lock().number();
        self.make(number)
    }

    /// Makes `blank` the only spare, and leaves the others to [`remove_discarded`](Self::remove_discarded).
    pub(crate) fn replace_all(&self, blank: SegmentFile) {
        let state = &mut *self.state.lock();
        state.discarded.append(&mut state.files);
        state.discarded.append(&mut state.surplus);
        state.unused = 0;
        state.files.push(blank);
        self.notify_ready(state);
    }

    /// Sets aside the file of a segment whose records must not outlive it.
    pub(crate) fn discard(&self, file: SegmentFile) {
        self.state.lock().discarded.push(file);
        self.changed.notify_all();
    }

    /// Durably deletes the discarded files.
    pub(crate) fn remove_discarded(&self) -> Result<()> {
        let _removing = self.removing.lock();
        let mut removed = Ok(());
        let mut files = std::mem::take(&mut self.state.lock().discarded);
        files.retain(|file| self.medium.remove(&file.name).map_err(|e| removed = Err(e)).is_err());
        self.state.lock().discarded.append(&mut files);
        let synced = removed.and_then(|()| self.medium.sync_dir());
        synced.map_err(|e| LogError::io("removing segments from", self.medium.location(), 0, &e))
    }

    /// Deletes a file, ignoring errors. If the file survives, the next open finds it again.
    fn remove(&self, name: &str) {
        let _ = self.medium.remove(name);
    }

    fn notify_ready(&self, state: &mut SpareState) {
        state.refusal = None;
        self.has_no_spare.store(false, Ordering::Release);
        self.changed.notify_all();
    }

    /// Returns the number of spare files, including surplus ones.
    pub(crate) fn count(&self) -> usize {
        let state = self.state.lock();
        state.files.len() + state.surplus.len()
    }

    /// Whether no spare is ready. Always false without the background thread.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.ahead && self.has_no_spare.load(Ordering::Acquire)
    }

    /// Returns the last creation error, if any. Requests a spare if needed, without waiting.
    pub(crate) fn creation_error(&self) -> Option<LogError> {
        let mut state = self.state.lock();
        if state.files.is_empty() && !state.making && state.refusal.is_none() {
            state.wanted = true;
            self.changed.notify_all();
        }
        state.refusal.clone()
    }

    /// Requests a spare if none is ready.
    pub(crate) fn request_spare(&self) {
        let mut state = self.state.lock();
        if self.ahead && state.files.is_empty() {
            state.wanted = true;
            self.changed.notify_all();
        }
    }

    /// The background thread: creates and removes files until stopped.
    pub(crate) fn run(&self) {
        let mut state = self.state.lock();
        while !state.stop {
            // After a failure the files stay, and the end of the wipe reports it.
            if !state.discarded.is_empty()
                && MutexGuard::unlocked(&mut state, || self.remove_discarded()).is_ok()
            {
                continue;
            }
            if !state.surplus.is_empty() {
                state.unused = state.surplus.len();
                self.changed.wait_while_for(&mut state, |it| !it.stop && it.unused > 0, LINGER);
                let count = state.unused;
                let unused: Vec<_> = state.surplus.drain(..count).collect();
                let remove = || unused.iter().for_each(|file| self.remove(&file.name));
                MutexGuard::unlocked(&mut state, remove);
                continue;
            }
            if !std::mem::take(&mut state.wanted) {
                if state.refusal.is_none() {
                    self.changed.wait(&mut state);
                } else {
                    let waited = self.changed.wait_for(&mut state, RETRY_INTERVAL);
                    state.wanted |= waited.timed_out() && state.files.is_empty();
                }
                continue;
            }
            state.making = true;
            let number = state.number();
            drop(state);
            let made = self.make(number);
            state = self.state.lock();
            state.making = false;
            match made {
                Ok(file) => {
                    state.files.insert(0, file);
                    self.notify_ready(&mut state);
                }
                // Not fatal yet: the newest segment still has space.
                Err(error) => state.refusal = Some(error),
            }
            self.changed.notify_all();
        }
        let surplus = std::mem::take(&mut state.surplus);
        drop(state);
        surplus.iter().for_each(|file| self.remove(&file.name));
    }

    /// Signals [`run`](Self::run) to return.
    pub(crate) fn stop(&self) {
        self.state.lock().stop = true;
        self.changed.notify_all();
    }

    /// Creates a file under a temporary name and renames it once durable, so that a crash leaves no
    /// partial segment file.
    fn make(&self, number: u32) -> Result<SegmentFile> {
        let name = file_name(number);
        let unfinished = format!("{number:06}.{TEMP_SUFFIX}");
        match self.make_as(number, &unfinished, &name) {
            Ok(file) => {
                file.warm();
                Ok(SegmentFile { number, name: name.into(), file })
            }
            Err((operation, e)) => {
                // Remove the partial file, since the disk may be full.
                self.remove(&unfinished);
                Err(LogError::io(operation, format!("{}/{name}", self.medium.location()), 0, &e))
            }
        }
    }

    /// Does the work of [`make`](Self::make). Errors name the failed step.
    fn make_as(
        &self,
        number: u32,
        unfinished: &str,
        name: &str,
    ) -> std::result::Result<Arc<dyn LogFile>, (&'static str, io::Error)> {
        let head = Header {
            uuid: self.uuid,
            segment_bytes: self.segment_bytes,
            file_number: number,
            ..Header::default()
        };
        let failed = |operation| move |e| (operation, e);
        let medium = &self.medium;
        let file = medium
            .create(unfinished, self.segment_bytes, &head.encode())
            .map_err(failed("making segment"))?;
        medium.rename(unfinished, name).map_err(failed("naming segment"))?;
        // Without this, a power failure could lose the whole file, including acknowledged entries.
        medium.sync_dir().map_err(failed("syncing the directory of"))?;
        Ok(file)
    }
}

impl SpareState {
    fn number(&mut self) -> u32 {
        let number = self.next_number;
        self.next_number += 1;
        number
    }
}
