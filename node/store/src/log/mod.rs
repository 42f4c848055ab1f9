//! A node's Raft write-ahead log, shared by all its shards so that one sync serves them all.
//!
//! Covers segments, records, votes and recovery. Entries are opaque bytes with a shard, a term and
//! an index; the log knows nothing of leaders or commits. It depends only on ids, `layout::log` for
//! the format, and `media` for mapping and cache-line write-back. It reads no clock.
//!
//! * [`record`]: record and header encoding.
//! * [`index`]: per-shard in-memory state.
//! * [`state`]: the write path.
//! * [`spare_segments`]: preallocated segment files.
//! * [`recovery`]: opening a log.
//! * [`sync_after_recovery`]: syncing what recovery found.
//! * [`salvage`]: recovering entries from a corrupt log.
//! * [`medium`]: file access.
//! * `crash_disk`: a simulated disk, with the feature `testing`.
//!
//! # Structure
//! Entries, votes, truncations and purges of all shards form one chain of records, in call order.
//! Opening replays the chain. Nothing is modified in place, so a truncation is durable before any
//! later append, even if they share a write.
//!
//! # Locks
//! One mutex guards [`State`]; only the [`spare_segments`] mutex may be taken under it. Callbacks, entry
//! checksums and file writes run outside both. [`inline_writes`] describes the copies made under the
//! lock.

#[cfg(any(test, feature = "testing"))]
pub mod crash_disk;
mod error;
mod index;
mod inline_writes;
pub mod medium;
mod record;
mod recovery;
mod replay;
mod salvage;
mod spare_segments;
mod state;
mod sync_after_recovery;
#[cfg(test)]
mod tests;

pub use error::{LogError, Result};
pub use record::{EntryKind, LogId};
pub use salvage::{Hole, Salvage};

use crate::layout::log as layout;
use crate::media::cache_lines::WriteBack;
use crate::media::mmap::Sharing;
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use index::Loc;
use medium::{Access, DirMedium, LogMedium};
use parking_lot::{Condvar, Mutex, MutexGuard};
use record::Record;
use spare_segments::Spares;
use state::{LogConfig, Segment, State, crc_of, write};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Completion callback: called once, when the write is as durable as the log's kind promises, or
/// has failed. Callbacks run in submission order, with no log lock held.
pub type Done = Box<dyn FnOnce(Result<()>) + Send>;

/// The durability mode, which determines when an append counts as durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogKind {
    /// Durable once its cache lines are written back and fenced. Requires a DAX file system.
    Dax,
    /// On tmpfs: as soon as it is stored. Survives the process, not the machine.
    Memory,
    /// On a file system: when the write has reached the disk (`O_DSYNC`).
    File,
    /// On a file system: once it is in the page cache, which is synced every second. Votes are
    /// still synced immediately.
    FileEverySec,
}

/// Options for opening a log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The node's directory. Segments are in its `log/` subdirectory, which is created if missing.
    pub dir: PathBuf,
    /// The durability mode.
    pub kind: LogKind,
    /// Segment length in bytes. An existing log keeps its own.
    pub segment_bytes: u64,
    /// UUID for a new log; an existing log keeps its own. It must be random and hidden from
    /// clients: it salts checksums, so that a value cannot be crafted to look like a record.
    pub uuid: [u8; 16],
    /// The machine's boot id, or zeros if unused.
    pub boot_id: [u8; 16],
}

impl LogOptions {
    /// Returns options for a log in `dir/log` with the default segment length.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>, kind: LogKind) -> Self {
        let (uuid, boot_id) = ([0; 16], [0; 16]);
        Self { dir: dir.into(), kind, segment_bytes: layout::SEGMENT_BYTES, uuid, boot_id }
    }
}

/// The result of recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The state of each shard in the log.
    pub shards: BTreeMap<ShardId, ShardState>,
    /// The log's UUID.
    pub uuid: [u8; 16],
    /// The machine's boot ID when the log was last written.
    pub boot_id: [u8; 16],
    /// Whether the log was newly created.
    pub created: bool,
    /// Number of live segments.
    pub segments: usize,
    /// Bytes scanned during recovery.
    pub scanned_bytes: u64,
    /// An incomplete last batch, which was never acknowledged and has been dropped.
    pub cut: Option<TornTail>,
}

/// The location of a dropped incomplete batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The file's path.
    pub file: String,
    /// Byte offset of the batch.
    pub offset: u64,
}

/// A shard's log state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardState {
    /// The last vote saved.
    pub vote: Option<Vec<u8>>,
    /// The last entry purged.
    pub purged: Option<LogId>,
    /// The first retained entry.
    pub first: Option<LogIndex>,
    /// The last entry, even if it has been purged.
    pub last: Option<LogId>,
}

/// A segment file, as [`Log::inspect`] finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The file's path.
    pub file: String,
    /// Its position in segment order; 0 if never used.
    pub generation: u64,
    /// The file's length.
    pub len_bytes: u64,
    /// Whether recovery needs it. Otherwise it is a spare.
    pub is_needed: bool,
}

/// A log's storage usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// Size of all segment files, including spares.
    pub file_bytes: u64,
    /// Size of the unpurged entries.
    pub held_bytes: u64,
}

/// An entry to append. Its payload is the concatenation of its parts.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// The shard that the entry belongs to.
    pub shard: ShardId,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The log index, which must follow the shard's last. A shard's first entry may have any index.
    pub index: LogIndex,
    /// The entry's kind.
    pub kind: EntryKind,
    /// The payload, as slices to concatenate.
    pub payload: &'a [&'a [u8]],
    /// The payload's CRC-32, if already known.
    pub crc: Option<u32>,
}

impl Entry<'_> {
    /// Returns the entry's term and index.
    #[must_use]
    pub fn log_id(&self) -> LogId {
        LogId::new(self.term, self.index)
    }

    fn payload_crc(&self) -> u32 {
        debug_assert!(self.crc.is_none_or(|crc| crc == crc_of(self.payload)));
        self.crc.unwrap_or_else(|| crc_of(self.payload))
    }

    fn payload_len(&self) -> usize {
        self.payload.iter().map(|part| part.len()).sum()
    }
}

/// An entry read from the log, with an owned payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedEntry {
    /// The shard that the entry belongs to.
    pub shard: ShardId,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's log index.
    pub index: LogIndex,
    /// The entry's kind.
    pub kind: EntryKind,
    /// The entry's payload.
    pub payload: Vec<u8>,
}

/// An entry borrowed for the duration of a replay callback.
#[derive(Debug, Clone, Copy)]
pub struct EntryRef<'a> {
    /// The shard that the entry belongs to.
    pub shard: ShardId,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's log index.
    pub index: LogIndex,
    /// The entry's kind.
    pub kind: EntryKind,
    /// The entry's payload.
    pub payload: &'a [u8],
}

/// The log. One per node; thread-safe.
pub struct Log {
    inner: Arc<Inner>,
    threads: Vec<JoinHandle<()>>,
}

struct Inner {
    kind: LogKind,
    state: Mutex<State>,
    spares: Spares,
    /// Whether the log has no background threads and is stepped by its caller.
    is_manual: bool,
    /// Whether all writes go through the log's thread, rather than being made inline by callers.
    /// Changed under the state lock.
    is_queued: AtomicBool,
    /// Signalled when work is queued or the log is closing.
    work: Condvar,
    /// Signalled when the unsynced bytes exceed the threshold, or the log is closing.
    unsynced: Condvar,
    /// Signalled when more of the log becomes durable.
    progress: Condvar,
}

/// How often a [`LogKind::FileEverySec`] log is synced.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Number of unsynced bytes that triggers an early sync. This shortens the sync at the end of a
/// segment, which blocks appends.
const SYNC_EARLY_BYTES: u32 = 4 << 20;

impl Log {
    /// Opens or creates the log.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::Newer`] or [`LogError::Foreign`] for bad files, and
    /// [`LogError::Io`] for failed system calls. Each names the file and the remedy. Existing files
    /// are left unchanged.
    pub fn open(options: &LogOptions) -> Result<(Self, Recovered)> {
        let dir = options.dir.join("log");
        let access = match options.kind {
            LogKind::Dax => {
                let no = "this CPU has no cache-line write-back instruction";
                let write_back = WriteBack::of_this_cpu();
                Access::Dax(write_back.ok_or(LogError::Options(no.into()))?, Sharing::Sync)
            }
            LogKind::Memory => Access::Mapped,
            LogKind::File => Access::WriteThrough,
            LogKind::FileEverySec => Access::PageCache,
        };
        Self::open_with(options, &dir, access)
    }

    /// Like [`open`](Self::open) for a DAX log, but on any file system that supports mapping. For
    /// tests.
    #[cfg(test)]
    pub(crate) fn open_as_dax(options: &LogOptions) -> Result<(Self, Recovered)> {
        let write_back = WriteBack::of_this_cpu().expect("an instruction that writes back");
        let access = Access::Dax(write_back, Sharing::Shared);
        Self::open_with(options, &options.dir.join("log"), access)
    }

    /// Opens the log on `medium` without threads, for tests and simulations. The caller drives it
    /// with [`write_next`](Self::write_next). The options' directory and the kind's file access
    /// mode are ignored.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_without_threads(
        medium: Arc<dyn LogMedium>,
        options: &LogOptions,
    ) -> Result<(Self, Recovered)> {
        let (inner, recovered) = Inner::open(medium, options, false)?;
        Ok((Self { inner: Arc::new(inner), threads: Vec::new() }, recovered))
    }

    /// Writes the oldest queued batch and runs its callbacks. Returns whether there was one. For
    /// logs [without threads](Self::open_without_threads).
    pub fn write_next(&self) -> bool {
        self.inner.step()
    }

    /// Whether a batch is queued, or data from earlier runs still needs syncing.
    #[must_use]
    pub fn has_queued(&self) -> bool {
        let state = self.inner.state.lock();
        state.inherited.is_some() || !state.queue.is_empty()
    }

    /// Whether the data recovered from earlier runs is durable. Until then this node must not
    /// acknowledge having it. An empty [`append`](Self::append) completes once it is durable, or
    /// fails if it never will be. In-memory and every-second logs only promise that it is readable.
    #[must_use]
    pub fn is_inherited_durable(&self) -> bool {
        if matches!(self.inner.kind, LogKind::Memory | LogKind::FileEverySec) {
            return true;
        }
        let state = self.inner.state.lock();
        state.inherited.is_none() && state.poison.is_none()
    }

    fn open_with(options: &LogOptions, dir: &Path, access: Access) -> Result<(Self, Recovered)> {
        let medium = DirMedium::new(dir, access)
            .map_err(|e| LogError::io("making directory", dir.display().to_string(), 0, &e))?;
        let (inner, recovered) = Inner::open(Arc::new(medium), options, true)?;
        let inner = Arc::new(inner);
        let mut log = Self { inner, threads: Vec::new() };
        log.start("cairn-log-spare", |inner| inner.spares.run())?;
        match options.kind {
            LogKind::Memory | LogKind::Dax => {}
            LogKind::File => log.start("cairn-log", Inner::run_writer)?,
            LogKind::FileEverySec => {
                log.start("cairn-log", Inner::run_writer)?;
                log.start("cairn-log-sync", Inner::run_syncer)?;
            }
        }
        log.inner.spares.request_spare();
        Ok((log, recovered))
    }

    /// Verifies the log directory `dir` as an open would, without modifying it. Returns the
    /// recovery result and the segment files in order of use.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn inspect(dir: &Path) -> Result<(Recovered, Vec<SegmentInfo>)> {
        let medium: Arc<dyn LogMedium> = Arc::new(DirMedium::read_only(dir));
        recovery::inspect(&medium)
    }

    fn start(&mut self, name: &str, run: impl FnOnce(&Inner) + Send + 'static) -> Result<()> {
        let inner = Arc::clone(&self.inner);
        let body = move || {
            let _guard = PanicGuard(&inner);
            run(&inner);
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(body);
        let thread = thread.map_err(|e| LogError::io("starting a thread for", name, 0, &e))?;
        self.threads.push(thread);
        Ok(())
    }

    /// Whether appends complete before they are synced, which happens within a second.
    pub fn is_lazy(&self) -> bool {
        self.inner.kind == LogKind::FileEverySec
    }

    /// Moves all writes to the log's thread, because a stalled disk can block even page-cache
    /// writes. A disk log is then no longer [immediate](Self::is_immediate), so call this before
    /// the first call to `is_immediate`.
    pub fn queue_appends(&self) {
        if self.is_lazy() && !self.inner.is_manual {
            let mut state = self.inner.state.lock();
            // Let callers that are writing inline finish first.
            while self.is_immediate() && (state.inflight.is_some() || !state.queue.is_empty()) {
                self.inner.progress.wait(&mut state);
            }
            self.inner.is_queued.store(true, Ordering::Relaxed);
        }
    }

    /// Whether appends complete synchronously: on return, they are as durable as the log's
    /// durability mode promises.
    #[must_use]
    pub fn is_immediate(&self) -> bool {
        self.inner.immediate()
    }

    /// Appends all of `entries` or none, and calls `done` once they are durable: before returning
    /// if the log [is immediate](Self::is_immediate). They are readable when this returns. After a
    /// crash before `done`, recovery may find any prefix of them.
    ///
    /// # Errors
    /// Passed to `done`: [`LogError::OutOfOrder`] or [`LogError::TooLarge`] if nothing was
    /// appended; [`LogError::Io`], which poisons the log.
    pub fn append(&self, entries: &[Entry<'_>], done: Done) {
        let crcs: Vec<u32> = entries.iter().map(Entry::payload_crc).collect();
        let append = |state: &mut State| {
            state.admit(entries)?;
            entries.iter().zip(crcs).for_each(|(entry, crc)| state.append(entry, crc));
            Ok(())
        };
        self.inner.submit(append, done);
    }

    /// Appends `entries` and returns once they are durable. If another thread concurrently changes
    /// the end of their shard's log, only a prefix may be appended.
    ///
    /// # Errors
    /// [`LogError::NotImmediate`] unless the log [is immediate](Self::is_immediate). Otherwise, see
    /// [`append`](Self::append).
    pub fn append_now(&self, entries: &[Entry<'_>]) -> Result<()> {
        if !self.inner.immediate() {
            return Err(LogError::NotImmediate);
        }
        self.inner.append_now(entries)
    }

    /// Saves a shard's vote of up to [`MAX_VOTE_BYTES`](layout::MAX_VOTE_BYTES). It is synced
    /// immediately in every durability mode.
    ///
    /// # Errors
    /// Errors are passed to `done`. See [`append`](Self::append).
    pub fn save_vote(&self, shard: ShardId, vote: &[u8], done: Done) {
        self.inner.submit(|state| state.save_vote(shard, vote), done);
    }

    /// Discards the entries after `keep`, or all entries if it is `None`. This becomes durable
    /// before any later append.
    ///
    /// # Errors
    /// Errors are passed to `done`: [`LogError::OutOfOrder`] if `keep` has been purged, or those of
    /// [`append`](Self::append).
    pub fn truncate_after(&self, shard: ShardId, keep: Option<LogId>, done: Done) {
        self.inner.submit(|state| state.truncate(shard, keep), done);
    }

    /// Drops the entries up to `upto`. If that is past the last entry, the log continues after it,
    /// as needed after a snapshot transfer. The purge becomes durable with later writes, so a crash
    /// may restore the entries. Idempotent.
    ///
    /// # Errors
    /// As [`append`](Self::append).
    pub fn purge(&self, shard: ShardId, upto: LogId) -> Result<()> {
        let mut state = self.inner.state.lock();
        state.purge(shard, upto)?;
        self.inner.dispatch(&mut state)
    }

    /// Removes all state of a shard whose replica has left this node: entries, vote and last log
    /// id. If the shard returns, it starts empty.
    ///
    /// # Errors
    /// As [`append`](Self::append).
    pub fn remove_shard(&self, shard: ShardId) -> Result<()> {
        let mut state = self.inner.state.lock();
        state.remove_shard(shard)?;
        self.inner.dispatch(&mut state)
    }

    /// Reads entries in `range`, up to `max_bytes` of payload but at least one.
    ///
    /// # Errors
    /// [`LogError::NotHeld`] when the range begins where no entry is held, or reaches beyond the
    /// last; [`LogError::Corrupt`] and [`LogError::Io`].
    pub fn read(
        &self,
        shard: ShardId,
        range: Range<LogIndex>,
        max_bytes: usize,
    ) -> Result<Vec<OwnedEntry>> {
        // A single lookup, so that the result is consistent.
        let found = self.inner.locate(shard, range, max_bytes, usize::MAX)?;
        found.into_iter().map(LocatedEntry::owned).collect()
    }

    /// Visits the entries of `shard` in order from `from` to the end, holding only a few in memory.
    ///
    /// # Errors
    /// As [`read`](Self::read); [`LogError::Stopped`] with the error from `visit`.
    pub fn replay(
        &self,
        shard: ShardId,
        from: LogIndex,
        mut visit: impl FnMut(EntryRef<'_>) -> std::result::Result<(), String>,
    ) -> Result<()> {
        let Some(last) = self.last(shard) else { return Ok(()) };
        let mut buf = Vec::new();
        let mut at = from;
        while at <= last.index {
            let piece = self.inner.locate(
                shard,
                at..LogIndex(last.index.0 + 1),
                REPLAY_BYTES,
                REPLAY_ENTRIES,
            )?;
            for found in piece {
                let (record, kind) = found.read(&mut buf)?;
                let payload = &buf[layout::RECORD_BYTES..];
                let (term, index) = (Term(record.term), LogIndex(record.index));
                let entry = EntryRef { shard, term, index, kind, payload };
                visit(entry).map_err(LogError::Stopped)?;
                at = LogIndex(at.0 + 1);
            }
        }
        Ok(())
    }

    /// Returns a shard's state, including queued writes.
    #[must_use]
    pub fn shard(&self, shard: ShardId) -> ShardState {
        let state = self.inner.state.lock();
        state.shards.get(&shard).map(ShardState::of).unwrap_or_default()
    }

    /// Returns the shards that have any state.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardId> {
        self.inner.state.lock().shards.keys().copied().collect()
    }

    /// Returns the ID of `shard`'s last entry, even if it has been purged.
    #[must_use]
    pub fn last(&self, shard: ShardId) -> Option<LogId> {
        self.inner.state.lock().shards.get(&shard)?.last
    }

    /// Returns the ID of `shard`'s last purged entry.
    #[must_use]
    pub fn purged(&self, shard: ShardId) -> Option<LogId> {
        self.inner.state.lock().shards.get(&shard)?.purged
    }

    /// Returns `shard`'s last saved vote.
    #[must_use]
    pub fn vote(&self, shard: ShardId) -> Option<Vec<u8>> {
        self.inner.state.lock().shards.get(&shard)?.vote.clone()
    }

    /// Whether no spare segment is ready. Heavy writers should then check
    /// [`disk_full_error`](Self::disk_full_error) before each append.
    #[inline]
    #[must_use]
    pub fn lacks_spare(&self) -> bool {
        self.inner.spares.is_exhausted()
    }

    /// Returns the disk-full error if no spare segment can be created and the largest entry may not
    /// fit in the current one. The remaining space is for in-flight writes and votes. Running out
    /// of segments poisons the log, so writers must wait until this returns `None`.
    #[must_use]
    pub fn disk_full_error(&self) -> Option<LogError> {
        if !self.lacks_spare() || self.inner.state.lock().fits_max_entry() {
            return None;
        }
        self.inner.spares.creation_error()
    }

    /// Number of live segments. If it grows although most shards purge, one shard is pinning them:
    /// see [`relocate`](Self::relocate).
    #[must_use]
    pub fn segments(&self) -> usize {
        self.inner.state.lock().chain_len()
    }

    /// Whether live segments are mostly empty, because a shard that rarely purges pins an old
    /// segment and all later ones. See [`relocate`](Self::relocate).
    #[must_use]
    pub fn is_sparse(&self) -> bool {
        let state = self.inner.state.lock();
        let ((segments, held_bytes), segment_bytes) =
            (state.in_use(), self.inner.spares.segment_bytes);
        if self.inner.kind == LogKind::Memory && state.shards.len() > 1 {
            // Here segments are RAM, and copies are cheap.
            return state.span_bytes() > held_bytes + held_bytes / 2 + segment_bytes;
        }
        segments as u64 * segment_bytes > 2 * held_bytes + SLACK_SEGMENTS * segment_bytes
    }

    /// Deletes all spare segments but one, to free storage.
    pub fn release_spares(&self) {
        self.inner.spares.release_surplus();
    }

    /// Starts to get rid of the purged entries, which remain in segment files and spares. The caller
    /// must then purge the entries that are held now, and call [`finish_wipe`](Self::finish_wipe).
    ///
    /// # Errors
    /// As [`append`](Self::append), or a new segment cannot be created.
    pub fn begin_wipe(&self) -> Result<()> {
        let blank = self.inner.spares.make_blank()?;
        let mut state = self.inner.state.lock();
        state.check_usable()?;
        state.begin_wipe(blank, &self.inner.spares);
        self.inner.dispatch(&mut state)
    }

    /// Returns true once no file is left that existed when the wipe began.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn finish_wipe(&self) -> Result<bool> {
        self.flush()?;
        let mut state = self.inner.state.lock();
        state.recycle(&self.inner.spares);
        let is_wiped = state.is_wiped();
        drop(state);
        self.inner.spares.remove_discarded().map(|()| is_wiped)
    }

    /// Returns the log's storage usage.
    #[must_use]
    pub fn usage(&self) -> LogUsage {
        let (segments, held_bytes) = self.inner.state.lock().in_use();
        let files = (segments + self.inner.spares.count()) as u64;
        LogUsage { file_bytes: files * self.inner.spares.segment_bytes, held_bytes }
    }

    /// Samples a shard's entries, one per `every_bytes` plus the last, each with the cumulative
    /// payload bytes.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn milestones(&self, shard: ShardId, every_bytes: u64) -> Result<Vec<(LogId, u64)>> {
        let (marks, last) = self.inner.state.lock().milestones(shard, every_bytes);
        let term_of = |(index, upto_bytes): (u64, u64)| {
            if let Some(last) = last.filter(|last| last.index.0 == index) {
                return Ok((last, upto_bytes));
            }
            let range = LogIndex(index)..LogIndex(index + 1);
            let found = self.inner.locate(shard, range, usize::MAX, 1)?;
            let (record, _) =
                found.into_iter().next().ok_or(LogError::Closed)?.read(&mut Vec::new())?;
            Ok((record.log_id(), upto_bytes))
        };
        marks.into_iter().map(term_of).collect()
    }

    /// Copies entries of the oldest segment to the log's end, up to `budget_bytes` but at least
    /// one, so that a shard which seldom purges does not pin it. Returns how many; 0 when the
    /// oldest segment is the newest. Repeat while [`segments`](Self::segments) is too high; the
    /// segment is freed by the next purge of any shard, or when the next one is opened.
    ///
    /// # Errors
    /// As [`append`](Self::append) and [`read`](Self::read).
    pub fn relocate(&self, budget_bytes: usize) -> Result<usize> {
        self.inner.relocate(budget_bytes)
    }

    /// Blocks until everything submitted so far is synced, even if appends do not wait for syncs.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn flush(&self) -> Result<()> {
        self.inner.flush()
    }

    /// Blocks until entry `index` of `shard`, if held, is synced, even if appends do not wait for
    /// syncs.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn wait_durable(&self, shard: ShardId, index: LogIndex) -> Result<()> {
        self.inner.wait_durable(shard, index)
    }

    /// Flushes and rejects further calls. Dropping the log does the same, but cannot report errors.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn close(&self) -> Result<()> {
        let flushed = self.inner.flush();
        self.inner.stop();
        flushed
    }
}

/// The log counts as sparse when its segments exceed twice the size of its live entries by more
/// than this many segments.
const SLACK_SEGMENTS: u64 = 4;
/// Payload bytes located per replay batch.
const REPLAY_BYTES: usize = 1 << 20;

impl Drop for Log {
    fn drop(&mut self) {
        let _ = self.close();
        let me = std::thread::current().id();
        for thread in self.threads.drain(..) {
            // A callback may drop the last handle. Its thread cannot join itself, and exits on its
            // own.
            if thread.thread().id() != me {
                let _ = thread.join();
            }
        }
    }
}

/// An entry's location and the source to read it from.
struct LocatedEntry {
    shard: ShardId,
    index: u64,
    loc: Loc,
    from: EntrySource,
}

enum EntrySource {
    /// A copy of a record that has not been written yet.
    Memory(Vec<u8>),
    /// The segment that contains the record. This reference prevents its reuse.
    Segment(Arc<Segment>),
}

impl LocatedEntry {
    /// Reads the record into `buf`. Returns its header and kind.
    fn read(self, buf: &mut Vec<u8>) -> Result<(Record, EntryKind)> {
        let bytes = layout::RECORD_BYTES + self.loc.len as usize;
        let segment = match self.from {
            EntrySource::Memory(record) => {
                *buf = record;
                return entry_of(buf).ok_or(LogError::Closed);
            }
            EntrySource::Segment(segment) => segment,
        };
        buf.resize(bytes, 0);
        let offset = u64::from(self.loc.offset);
        let file = segment.log_file()?;
        file.read_at(offset, buf)
            .map_err(|e| LogError::io("reading", segment.path(), offset, &e))?;
        let want = (self.shard, self.index, self.loc);
        let record = recovery::check_entry(buf, &segment, want)?;
        let kind = EntryKind::from_code(record.kind)
            .ok_or_else(|| LogError::corrupt(segment.path(), offset, "not an entry"))?;
        Ok((record, kind))
    }

    fn owned(self) -> Result<OwnedEntry> {
        let (shard, mut buf) = (self.shard, Vec::new());
        let (record, kind) = self.read(&mut buf)?;
        buf.drain(..layout::RECORD_BYTES);
        let (term, index) = (Term(record.term), LogIndex(record.index));
        Ok(OwnedEntry { shard, term, index, kind, payload: buf })
    }
}

/// Parses the header of an unwritten record, which has no checksum yet.
fn entry_of(bytes: &[u8]) -> Option<(Record, EntryKind)> {
    let record = Record::fields(bytes);
    Some((record, EntryKind::from_code(record.kind)?))
}

impl Inner {
    fn open(
        medium: Arc<dyn LogMedium>,
        options: &LogOptions,
        threads: bool,
    ) -> Result<(Self, Recovered)> {
        let allowed = layout::MIN_SEGMENT_BYTES..=layout::MAX_SEGMENT_BYTES;
        let aligned = options.segment_bytes.is_multiple_of(layout::SECTOR_BYTES as u64);
        if !allowed.contains(&options.segment_bytes) || !aligned {
            return Err(LogError::Options(format!(
                "segments of {} bytes: use a multiple of 512 between {} and {}",
                options.segment_bytes,
                allowed.start(),
                allowed.end()
            )));
        }
        let place = medium.location();
        let mut found = recovery::recover(&medium, options.uuid)?;
        let segment_bytes = found.segment_bytes.unwrap_or(options.segment_bytes);
        let uuid = found.recovered.uuid;
        let spares =
            Spares::new(medium, uuid, segment_bytes, threads, found.spares, found.next_number);
        // The boot id is stored in segment headers, so start a new segment after a reboot. If the
        // disk is full, keep the old segment and boot id.
        if !found.resume.must_rotate && found.recovered.boot_id != options.boot_id {
            found.resume.must_rotate = spares.ensure_spare();
        }
        let fixed = LogConfig {
            uuid,
            boot_id: options.boot_id,
            segment_bytes: segment_bytes as u32,
            max_payload: layout::max_payload_bytes(segment_bytes),
            place,
            lazy: options.kind == LogKind::FileEverySec,
        };
        let state = Mutex::new(State::new(fixed, found.resume));
        let (work, unsynced, progress) = Default::default();
        let (kind, is_manual) = (options.kind, !threads);
        let is_queued = AtomicBool::new(kind == LogKind::File);
        let inner = Self { kind, state, spares, is_manual, is_queued, work, unsynced, progress };
        Ok((inner, found.recovered))
    }

    fn immediate(&self) -> bool {
        !self.is_queued.load(Ordering::Relaxed)
    }

    /// Runs `change` to queue records, and arranges for `done` to be called.
    fn submit(&self, change: impl FnOnce(&mut State) -> Result<()>, done: Done) {
        let mut state = self.state.lock();
        let result = change(&mut state).and_then(|()| self.dispatch(&mut state));
        let (now, result) = match result {
            Ok(()) if self.immediate() => (Some(done), Ok(())),
            Ok(()) => (state.attach(done), Ok(())),
            // Queue the error too, so that callbacks still run in submission order.
            Err(e) if state.poison.is_none() && !self.immediate() => {
                let refuse = e.clone();
                let done: Done = Box::new(move |before| done(before.and(Err(refuse))));
                (state.attach(done), Ok(()))
            }
            Err(e) => (Some(done), Err(e)),
        };
        drop(state);
        if let Some(done) = now {
            done(result);
        }
    }

    /// Writes the queue inline, or wakes the log's thread.
    fn dispatch(&self, state: &mut MutexGuard<'_, State>) -> Result<()> {
        if self.immediate() {
            return self.drain(state);
        }
        self.work.notify_one();
        Ok(())
    }

    fn sync_early(&self, state: &State) {
        if self.kind == LogKind::FileEverySec && state.dirty_bytes() > SYNC_EARLY_BYTES {
            self.unsynced.notify_one();
        }
    }

    /// Syncs the data from earlier runs if needed, while holding the lock.
    fn sync_inherited_locked(&self, state: &mut State) -> Result<()> {
        let Some(inherited) = state.inherited.clone() else { return Ok(()) };
        if let Err(e) = inherited.make_durable() {
            return Err(self.poison(state, e));
        }
        state.mark_inherited_durable(&self.spares);
        Ok(())
    }

    /// Syncs the data from earlier runs, unless it is already durable. Returns whether a sync was
    /// attempted.
    fn sync_inherited(&self) -> bool {
        let Some(inherited) = self.state.lock().inherited.clone() else { return false };
        let outcome = inherited.make_durable();
        let mut state = self.state.lock();
        let failed = match &outcome {
            Ok(()) => {
                state.mark_inherited_durable(&self.spares);
                Vec::new()
            }
            Err(e) => state.fail(e),
        };
        self.progress.notify_all();
        drop(state);
        failed.into_iter().for_each(|done| done(outcome.clone()));
        true
    }

    /// Writes the oldest chunk without holding the lock, or first syncs the data from earlier runs.
    /// Returns whether there was any work.
    fn step(&self) -> bool {
        if self.sync_inherited() {
            return true;
        }
        let mut state = self.state.lock();
        let Some(mut chunk) = state.close_next() else { return false };
        let dones = std::mem::take(&mut chunk.dones).take();
        let chunk = Arc::new(chunk);
        // Readers find the chunk's entries here until it is written.
        state.inflight = Some(Arc::clone(&chunk));
        drop(state);
        let written = write(&chunk, &self.spares);
        let mut state = self.state.lock();
        state.inflight = None;
        let mut failed = Vec::new();
        match &written {
            Ok(()) => state.mark_written(&chunk, &self.spares),
            Err(e) => failed = state.fail(e),
        }
        // Readers copy under the lock, so this is the only reference.
        if let Some(chunk) = Arc::into_inner(chunk) {
            state.reuse(chunk.buf);
        }
        self.sync_early(&state);
        self.progress.notify_all();
        drop(state);
        for done in dones.into_iter().chain(failed) {
            done(written.clone());
        }
        true
    }

    /// The writer thread: one write is in flight, and records that arrive meanwhile form the next
    /// batch.
    fn run_writer(&self) {
        loop {
            while !self.immediate() && self.step() {}
            let mut state = self.state.lock();
            if !self.immediate() && !state.queue.is_empty() {
                continue;
            }
            if state.closed {
                return;
            }
            self.work.wait(&mut state);
        }
    }

    /// Runs the thread that syncs the log every second.
    fn run_syncer(&self) {
        let mut state = self.state.lock();
        while !state.closed {
            // Woken early by many dirty bytes or by shutdown. No clock is needed: a sync only has
            // to follow each write within a second.
            self.unsynced.wait_for(&mut state, SYNC_INTERVAL);
            if state.durable < state.written && state.poison.is_none() {
                MutexGuard::unlocked(&mut state, || self.sync());
            }
        }
    }

    /// Syncs everything written so far.
    fn sync(&self) {
        self.sync_inherited();
        let (segment, position) = {
            let state = self.state.lock();
            let Some(segment) = state.segment(state.written.0) else { return };
            (Arc::clone(segment), state.written)
        };
        let synced = segment.log_file().and_then(|file| {
            file.persist().map_err(|e| LogError::io("syncing", segment.path(), 0, &e))
        });
        drop(segment);
        let mut state = self.state.lock();
        let mut failed = Vec::new();
        match &synced {
            Ok(()) if position > state.durable => {
                state.mark_synced(position, &self.spares);
                state.queue_sync_marker();
                // An error poisons the log.
                let _ = self.dispatch(&mut state);
            }
            Ok(()) => state.recycle(&self.spares),
            Err(e) => failed = state.fail(e),
        }
        self.progress.notify_all();
        drop(state);
        failed.into_iter().for_each(|done| done(synced.clone()));
    }

    fn flush(&self) -> Result<()> {
        while self.is_manual && self.step() {}
        self.sync_inherited();
        let mut state = self.state.lock();
        if self.kind == LogKind::FileEverySec {
            let upto = state.head();
            state.check_usable()?;
            while !self.immediate() && state.written < upto {
                self.progress.wait(&mut state);
                state.check_usable()?;
            }
            drop(state);
            self.sync();
            return match &self.state.lock().poison {
                Some(e) => Err(e.clone()),
                None => Ok(()),
            };
        }
        let upto = state.head();
        while state.durable < upto {
            state.check_usable()?;
            self.progress.wait(&mut state);
        }
        match &state.poison {
            Some(e) => Err(e.clone()),
            None => Ok(()),
        }
    }

    fn wait_durable(&self, shard: ShardId, index: LogIndex) -> Result<()> {
        loop {
            let mut state = self.state.lock();
            let held = state.shards.get(&shard).and_then(|log| log.loc(index.0));
            if held.is_none_or(|loc| (loc.seq, loc.offset) < state.durable) {
                return Ok(());
            }
            state.check_usable()?;
            if self.kind != LogKind::File {
                drop(state);
                self.flush()?;
                continue;
            }
            if !self.is_manual {
                self.progress.wait(&mut state);
                continue;
            }
            drop(state);
            self.step();
        }
    }

    fn stop(&self) {
        self.state.lock().closed = true;
        self.work.notify_all();
        self.unsynced.notify_all();
        self.progress.notify_all();
        self.spares.stop();
    }

    /// Locates up to `max_entries` entries from the start of `range`. Stops at `max_bytes`, but
    /// always includes the first entry.
    fn locate(
        &self,
        shard: ShardId,
        range: Range<LogIndex>,
        max_bytes: usize,
        max_entries: usize,
    ) -> Result<Vec<LocatedEntry>> {
        let mut state = self.state.lock();
        while state.is_filling(shard, &range) {
            self.progress.wait(&mut state);
        }
        let mut found = Vec::new();
        let mut bytes = 0;
        for index in range.start.0..range.end.0 {
            let held = state.shards.get(&shard).and_then(|log| log.loc(index));
            let Some(loc) = held else {
                return Err(LogError::NotHeld { shard, index: LogIndex(index) });
            };
            bytes += loc.len as usize;
            if (bytes > max_bytes && !found.is_empty()) || found.len() == max_entries {
                break;
            }
            found.push(LocatedEntry { shard, index, loc, from: source_of(&state, loc)? });
        }
        Ok(found)
    }

    fn relocate(&self, budget_bytes: usize) -> Result<usize> {
        let old = {
            let state = self.state.lock();
            state.check_usable()?;
            let old = state.oldest_entries(budget_bytes);
            let found = old.iter().map(|(shard, index, loc)| {
                let (shard, index, loc) = (*shard, *index, *loc);
                Ok(LocatedEntry { shard, index, loc, from: source_of(&state, loc)? })
            });
            found.collect::<Result<Vec<_>>>()?
        };
        let mut moved = 0;
        for found in old {
            let (shard, loc, mut buf) = (found.shard, found.loc, Vec::new());
            let (record, _) = found.read(&mut buf)?;
            let mut state = self.state.lock();
            let payload = &buf[layout::RECORD_BYTES..];
            state.move_entry(shard, loc, &record, payload)?;
            self.dispatch(&mut state)?;
            moved += 1;
        }
        Ok(moved)
    }
}

/// Number of entries that a replay locates per lock acquisition.
const REPLAY_ENTRIES: usize = 1024;

/// Returns the source from which to read the record at `loc`.
fn source_of(state: &State, loc: Loc) -> Result<EntrySource> {
    if (loc.seq, loc.offset) < state.written {
        let segment = state.segment(loc.seq).ok_or(LogError::Closed)?;
        return Ok(EntrySource::Segment(Arc::clone(segment)));
    }
    let chunks = state.inflight.iter().map(|c| &**c).chain(&state.queue);
    let record = chunks.filter_map(|chunk| chunk.slice(loc)).next();
    // An unwritten entry is always in a queued or in-flight chunk, unless its write failed.
    record.map(|r| EntrySource::Memory(r.to_vec())).ok_or_else(|| match &state.poison {
        Some(e) => e.clone(),
        None => LogError::Closed,
    })
}

/// Poisons the log if one of its threads panics, so that waiters are notified.
struct PanicGuard<'a>(&'a Inner);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let dones = self.0.state.lock().fail(&LogError::Closed);
            self.0.progress.notify_all();
            for done in dones {
                done(Err(LogError::Closed));
            }
        }
    }
}
