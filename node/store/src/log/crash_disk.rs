//! A simulated disk that tracks unsynced writes and generates crash images, for tests and
//! simulations.
//!
//! After a crash, each unsynced unit independently holds any version written since its last sync.
//! An unsynced new file may be empty, and any prefix of the unsynced directory changes may survive.
//! A unit, a disk sector or a word of mapped memory, is never torn.
//!
//! The model is as harsh as real file systems. A write-through descriptor syncs only its own
//! writes, and a fence covers only its caller's stores. After a failed sync the data still reads
//! back, but no later sync covers it unless it is rewritten.

use super::LogKind;
use super::medium::{LogFile, LogMedium, replace_front_by_words};
use crate::media::CrashMedia;
use parking_lot::Mutex;
use std::backtrace::Backtrace;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The unit of atomic writes, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A disk sector.
    Sector = 512,
    /// A word of mapped memory.
    Word = 8,
}

impl Unit {
    /// Returns the unit for a kind of log.
    pub fn of(kind: LogKind) -> Self {
        match kind {
            LogKind::Dax | LogKind::Memory => Self::Word,
            LogKind::File | LogKind::FileEverySec => Self::Sector,
        }
    }
}

/// A seeded generator (SplitMix64), for this disk and for store and engine tests.
#[derive(Debug, Clone)]
pub struct Rng(pub u64);

impl Rng {
    /// Returns 64 random bits.
    #[allow(clippy::should_implement_trait)] // Not an iterator.
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number in `0..n`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.next() % n.max(1)
    }

    /// Returns true with probability `1 / n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Picks an element of a non-empty slice.
    pub fn pick<'a, T: ?Sized>(&mut self, from: &[&'a T]) -> &'a T {
        from[self.below(from.len() as u64) as usize]
    }
}

/// Kinds of syncs, by purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncKind {
    /// A sync of a new file, before it is renamed.
    NewFile,
    /// A directory sync.
    Dir,
    /// A sync after writing a segment header.
    Opening,
    /// Any other file sync.
    Batch,
}

/// A unit whose readable contents are not durable.
#[derive(Clone, Default)]
struct Unsynced {
    /// Versions written since it was last durable.
    versions: Vec<Vec<u8>>,
    /// Whether the next sync will persist this unit. False if a sync has failed since it was
    /// written.
    is_dirty: bool,
}

#[derive(Clone, Default)]
struct Inode {
    /// The currently readable contents.
    bytes: Vec<u8>,
    /// The durable contents.
    durable: Vec<u8>,
    /// Unsynced units, by number.
    pending: BTreeMap<usize, Unsynced>,
    /// The first sector was written since the last sync request, even an ignored one.
    opened: bool,
}

#[derive(Clone)]
enum Change {
    Link(String, usize),
    Rename(String, String),
    Remove(String),
}

#[derive(Clone, Default)]
struct Inner {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    changes: Vec<Change>,
}

impl Inner {
    fn inode(&mut self, name: &str) -> io::Result<&mut Inode> {
        let at = *self.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(&mut self.inodes[at])
    }
}

fn apply(names: &mut BTreeMap<String, usize>, change: &Change) {
    match change {
        Change::Link(name, at) => drop(names.insert(name.clone(), *at)),
        Change::Rename(from, to) => {
            if let Some(at) = names.remove(from) {
                names.insert(to.clone(), at);
            }
        }
        Change::Remove(name) => drop(names.remove(name)),
    }
}

/// Progress counters maintained by the log's caller.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// Entries submitted to the log.
    pub submitted: usize,
    /// Entries acknowledged as durable.
    pub acknowledged: usize,
}

/// A snapshot of the disk and of its caller's progress.
#[derive(Clone)]
pub struct DiskSnapshot {
    inner: Inner,
    unit: Unit,
    ignored: Option<SyncKind>,
    /// The caller's progress when the snapshot was taken.
    pub progress: Progress,
}

struct Shared {
    inner: Mutex<Inner>,
    /// Number of persist points (places where a crash can be simulated) reached so far.
    points: AtomicUsize,
    /// The persist point at which to take a snapshot.
    stash_at: AtomicUsize,
    stash: Mutex<Option<DiskSnapshot>>,
    progress: Mutex<Progress>,
    ignored: Option<SyncKind>,
    unit: Unit,
    /// Number of syncs left until the injected failure.
    fail_in: AtomicUsize,
    /// Call sites that requested a sync, if tracking is on.
    callers: Mutex<Option<Callers>>,
    journal: Mutex<Option<Journal>>,
    /// Called at each persist point.
    watcher: OnceLock<Box<dyn Fn() + Send + std::marker::Sync>>,
}

/// Call sites of syncs.
#[derive(Clone, Default)]
struct Callers {
    seen: BTreeSet<String>,
    /// The call site whose syncs are skipped.
    ignored: Option<String>,
}

/// Disk snapshots taken after every change. Each is marked in a pool's trace, so that log and pool
/// can be crashed at the same moment.
struct Journal {
    media: Arc<CrashMedia>,
    stashes: Vec<DiskSnapshot>,
}

/// Returns the calling line in the log's non-test code.
fn caller() -> String {
    let trace = Backtrace::force_capture().to_string();
    let places = trace.lines().filter_map(|line| line.trim().strip_prefix("at "));
    let not_the_logs = ["/tests/", "crash_disk.rs"];
    let is_the_logs = |place: &&str| {
        place.contains("src/log/") && !not_the_logs.iter().any(|other| place.contains(other))
    };
    let mut ours = places.filter(is_the_logs);
    let place = ours.next().unwrap_or_default();
    let place = place.rsplit("src/log/").next().unwrap_or_default();
    place.rsplit_once(':').map_or(place, |(line, _column)| line).to_owned()
}

/// A handle to a simulated disk. Clones share the same disk.
#[derive(Clone)]
pub struct CrashDisk(Arc<Shared>);

impl CrashDisk {
    /// Creates an empty disk that tears between `unit`s. Syncs of the `ignored` kind are skipped,
    /// to inject a bug that tests must catch.
    pub fn new(ignored: Option<SyncKind>, unit: Unit) -> Self {
        Self::of(Inner::default(), ignored, unit)
    }

    fn of(inner: Inner, ignored: Option<SyncKind>, unit: Unit) -> Self {
        Self(Arc::new(Shared {
            inner: Mutex::new(inner),
            points: AtomicUsize::new(0),
            stash_at: AtomicUsize::new(usize::MAX),
            stash: Mutex::new(None),
            progress: Mutex::new(Progress::default()),
            ignored,
            unit,
            fail_in: AtomicUsize::new(usize::MAX),
            callers: Mutex::new(None),
            journal: Mutex::new(None),
            watcher: OnceLock::new(),
        }))
    }

    /// Registers `watcher` to run at every later persist point, where it may inspect the disk. Call
    /// at most once.
    pub fn on_point(&self, watcher: impl Fn() + Send + std::marker::Sync + 'static) {
        // A second watcher is a bug in the test; keep the first.
        let _ = self.0.watcher.set(Box::new(watcher));
    }

    /// Starts tracking sync call sites, and skips the syncs from `ignored`.
    pub fn track_callers(&self, ignored: Option<String>) {
        *self.0.callers.lock() = Some(Callers { seen: BTreeSet::new(), ignored });
    }

    /// Returns the call sites that have synced.
    pub fn callers(&self) -> BTreeSet<String> {
        self.0.callers.lock().clone().unwrap_or_default().seen
    }

    /// Starts taking a snapshot after every change, and marks its number in the trace of `media`.
    pub fn start_journal(&self, media: Arc<CrashMedia>) {
        *self.0.journal.lock() = Some(Journal { media, stashes: Vec::new() });
        self.append_journal();
    }

    /// Stops journaling and returns the snapshots.
    pub fn take_journal(&self) -> Vec<DiskSnapshot> {
        self.0.journal.lock().take().map(|journal| journal.stashes).unwrap_or_default()
    }

    fn append_journal(&self) {
        if let Some(journal) = &mut *self.0.journal.lock() {
            journal.media.mark(journal.stashes.len(), 0);
            journal.stashes.push(self.snapshot_now());
        }
    }

    /// Whether this sync is to be skipped.
    fn ignores(&self, kind: SyncKind) -> bool {
        let of_caller = self.0.callers.lock().as_mut().is_some_and(|callers| {
            let who = caller();
            let ignored = callers.ignored.as_ref() == Some(&who);
            callers.seen.insert(who);
            ignored
        });
        of_caller || self.0.ignored == Some(kind)
    }

    /// Returns this disk as a medium for a log of this kind.
    pub fn medium(&self, kind: LogKind) -> Arc<dyn LogMedium> {
        Arc::new(DiskMedium { disk: self.clone(), kind })
    }

    /// Schedules a snapshot of the disk `n` persist points from now.
    pub fn snapshot_at(&self, n: usize) {
        let now = self.0.points.load(Ordering::Relaxed);
        self.0.stash_at.store(now.saturating_add(n), Ordering::Relaxed);
    }

    /// Returns the scheduled snapshot, once it has been taken.
    pub fn saved_snapshot(&self) -> Option<DiskSnapshot> {
        self.0.stash.lock().clone()
    }

    /// Returns a snapshot of the disk's current state.
    pub fn snapshot_now(&self) -> DiskSnapshot {
        let inner = self.0.inner.lock().clone();
        let (unit, ignored) = (self.0.unit, self.0.ignored);
        DiskSnapshot { inner, unit, ignored, progress: *self.0.progress.lock() }
    }

    /// Updates the caller's progress counters.
    pub fn progress(&self, f: impl FnOnce(&mut Progress)) {
        f(&mut self.0.progress.lock());
        self.append_journal();
    }

    /// Returns the number of persist points reached.
    pub fn points(&self) -> usize {
        self.0.points.load(Ordering::Relaxed)
    }

    /// Makes the `n`th sync from now fail.
    pub fn fail_in(&self, n: usize) {
        self.0.fail_in.store(n, Ordering::Relaxed);
    }

    /// Returns each file's name and length.
    pub fn files(&self) -> Vec<(String, usize)> {
        let inner = self.0.inner.lock();
        inner.names.iter().map(|(n, at)| (n.clone(), inner.inodes[*at].bytes.len())).collect()
    }

    /// Changes a file's bytes behind the log's back.
    pub fn tamper(&self, name: &str, f: impl FnOnce(&mut Vec<u8>)) {
        f(&mut self.0.inner.lock().inode(name).expect("the file is there").bytes);
    }

    /// Removes a file behind the log's back.
    pub fn remove_file(&self, name: &str) {
        self.0.inner.lock().names.remove(name);
    }

    fn point(&self) {
        let n = self.0.points.fetch_add(1, Ordering::Relaxed);
        if n == self.0.stash_at.load(Ordering::Relaxed) {
            *self.0.stash.lock() = Some(self.snapshot_now());
        }
        self.append_journal();
        if let Some(watcher) = self.0.watcher.get() {
            watcher();
        }
    }

    fn may_fail(&self) -> io::Result<()> {
        let left = self.0.fail_in.load(Ordering::Relaxed);
        if left != usize::MAX {
            if left == 0 {
                return Err(io::Error::other("injected"));
            }
            self.0.fail_in.store(left - 1, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl DiskSnapshot {
    /// Generates a possible post-crash disk.
    pub fn image(&self, rng: &mut Rng, ignored: Option<SyncKind>) -> CrashDisk {
        let mut names = self.inner.durable_names.clone();
        let survive = rng.below(self.inner.changes.len() as u64 + 1) as usize;
        for change in &self.inner.changes[..survive] {
            apply(&mut names, change);
        }
        // Keep all, none or a random subset of the unsynced writes. The extremes are the most
        // likely to expose bugs.
        let mode = rng.below(4);
        let mut inodes = Vec::new();
        for inode in &self.inner.inodes {
            let bytes = inode.after_crash(mode, rng, self.unit);
            inodes.push(Inode { durable: bytes.clone(), bytes, ..Inode::default() });
        }
        let durable_names = names.clone();
        let inner = Inner { inodes, names, durable_names, changes: Vec::new() };
        CrashDisk::of(inner, ignored, self.unit)
    }

    /// Returns a disk with only the durable contents.
    #[must_use]
    pub fn durable(&self) -> CrashDisk {
        let whole = |inode: &Inode| {
            let mut bytes = inode.durable.clone();
            bytes.resize(inode.bytes.len(), 0);
            Inode { bytes, ..Inode::default() }
        };
        let Inner { inodes, durable_names, .. } = &self.inner;
        let (inodes, durable_names) = (inodes.iter().map(whole).collect(), durable_names.clone());
        let names = durable_names.clone();
        CrashDisk::of(Inner { inodes, names, durable_names, changes: Vec::new() }, None, self.unit)
    }

    /// Returns a copy of the readable contents, as `cp` makes it: nothing is durable.
    #[must_use]
    pub fn copied(&self) -> CrashDisk {
        let Inner { inodes, names, .. } = &self.inner;
        let copy = |inode: &Inode| {
            let mut copy = Inode { bytes: inode.bytes.clone(), ..Inode::default() };
            // This cannot fail, since it stays within the file's length.
            copy.write(0, &inode.bytes, self.unit).map(|()| copy).unwrap_or_default()
        };
        let inodes = inodes.iter().map(copy).collect();
        let changes = names.iter().map(|(name, at)| Change::Link(name.clone(), *at)).collect();
        let (names, durable_names) = (names.clone(), BTreeMap::new());
        CrashDisk::of(Inner { inodes, names, durable_names, changes }, self.ignored, self.unit)
    }

    /// Returns the disk as a killed process leaves it: everything is readable, synced or not.
    #[must_use]
    pub fn after_kill(&self) -> CrashDisk {
        CrashDisk::of(self.inner.clone(), self.ignored, self.unit)
    }
}

impl Inode {
    fn after_crash(&self, mode: u64, rng: &mut Rng, unit: Unit) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        if bytes.is_empty() && (mode == 0 || rng.one_in(2)) {
            return bytes;
        }
        bytes.resize(self.bytes.len(), 0);
        for (number, Unsynced { versions, .. }) in &self.pending {
            let n = versions.len() as u64;
            let pick = match mode {
                0 => 0,
                1 => n,
                _ => rng.below(n + 1),
            };
            if let Some(version) = pick.checked_sub(1).map(|v| &versions[v as usize]) {
                let at = number * unit as usize;
                bytes[at..at + version.len()].copy_from_slice(version);
            }
        }
        bytes
    }

    fn write(&mut self, offset: usize, bytes: &[u8], unit: Unit) -> io::Result<()> {
        let end = offset + bytes.len();
        self.opened |= offset == 0;
        self.bytes.get_mut(offset..end).ok_or(io::ErrorKind::UnexpectedEof)?.copy_from_slice(bytes);
        for number in units(offset, bytes.len(), unit) {
            let version = self.bytes[self.unit_range(number, unit)].to_vec();
            let unsynced = self.pending.entry(number).or_default();
            unsynced.versions.push(version);
            unsynced.is_dirty = true;
        }
        Ok(())
    }

    fn unit_range(&self, number: usize, unit: Unit) -> Range<usize> {
        let at = number * unit as usize;
        at..(at + unit as usize).min(self.bytes.len())
    }

    /// Makes the dirty `units` durable or, if the sync fails, marks them clean without persisting
    /// them.
    fn sync(&mut self, units: Range<usize>, unit: Unit, fails: bool) {
        if !fails {
            self.durable.resize(self.bytes.len(), 0);
        }
        let dirty = self.pending.range(units).filter(|(_, unsynced)| unsynced.is_dirty);
        for number in dirty.map(|(number, _)| *number).collect::<Vec<_>>() {
            if fails {
                self.pending.entry(number).or_default().is_dirty = false;
                continue;
            }
            let place = self.unit_range(number, unit);
            self.durable[place.clone()].copy_from_slice(&self.bytes[place]);
            self.pending.remove(&number);
        }
    }

    /// Classifies a sync of this file.
    fn sync_kind(&mut self, name: &str) -> SyncKind {
        match std::mem::take(&mut self.opened) {
            _ if name.ends_with(".tmp") => SyncKind::NewFile,
            true => SyncKind::Opening,
            false => SyncKind::Batch,
        }
    }
}

fn units(offset: usize, len: usize, unit: Unit) -> Range<usize> {
    offset / unit as usize..(offset + len).div_ceil(unit as usize)
}

/// Adapts a [`CrashDisk`] to the write semantics of one [`LogKind`].
struct DiskMedium {
    disk: CrashDisk,
    kind: LogKind,
}

impl DiskMedium {
    fn file(&self, at: usize) -> Arc<DiskFile> {
        Arc::new(DiskFile {
            disk: self.disk.clone(),
            at,
            kind: self.kind,
            stored: Mutex::default(),
        })
    }
}

impl LogMedium for DiskMedium {
    fn location(&self) -> String {
        "disk".to_owned()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.disk.0.inner.lock().names.keys().cloned().collect())
    }

    fn create(&self, name: &str, bytes: u64, head: &[u8]) -> io::Result<Arc<dyn LogFile>> {
        let at = {
            let mut inner = self.disk.0.inner.lock();
            let mut inode = Inode { bytes: vec![0; bytes as usize], ..Inode::default() };
            inode.write(0, head, self.disk.0.unit)?;
            inner.inodes.push(inode);
            let at = inner.inodes.len() - 1;
            inner.names.insert(name.to_owned(), at);
            inner.changes.push(Change::Link(name.to_owned(), at));
            at
        };
        self.disk.point();
        let file = self.file(at);
        file.sync_units(0..usize::MAX)?;
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        let at = *self.disk.0.inner.lock().names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.file(at))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let change = Change::Rename(from.to_owned(), to.to_owned());
        let mut inner = self.disk.0.inner.lock();
        apply(&mut inner.names, &change);
        inner.changes.push(change);
        drop(inner);
        self.disk.point();
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let change = Change::Remove(name.to_owned());
        let mut inner = self.disk.0.inner.lock();
        apply(&mut inner.names, &change);
        inner.changes.push(change);
        drop(inner);
        self.disk.point();
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.may_fail()?;
        self.disk.point();
        if self.disk.ignores(SyncKind::Dir) {
            return Ok(());
        }
        let mut inner = self.disk.0.inner.lock();
        let Inner { durable_names, changes, .. } = &mut *inner;
        for change in changes.drain(..) {
            apply(durable_names, &change);
        }
        drop(inner);
        self.disk.point();
        Ok(())
    }
}

struct DiskFile {
    disk: CrashDisk,
    at: usize,
    kind: LogKind,
    /// Units written through this handle since the last fence.
    stored: Mutex<Vec<Range<usize>>>,
}

impl DiskFile {
    /// Syncs `units`, unless fault injection fails or skips the sync.
    fn sync_units(&self, units: Range<usize>) -> io::Result<()> {
        let failed = self.disk.may_fail();
        self.disk.point();
        let mut inner = self.disk.0.inner.lock();
        let name = inner.names.iter().find(|(_, at)| **at == self.at).map(|(name, _)| name.clone());
        let inode = &mut inner.inodes[self.at];
        let kind = inode.sync_kind(name.as_deref().unwrap_or_default());
        if failed.is_ok() && self.disk.ignores(kind) {
            return Ok(());
        }
        inode.sync(units, self.disk.0.unit, failed.is_err());
        drop(inner);
        self.disk.point();
        failed
    }
}

impl LogFile for DiskFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.disk.0.inner.lock().inodes[self.at].bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let inner = self.disk.0.inner.lock();
        let offset = offset as usize;
        let bytes = inner.inodes[self.at].bytes.get(offset..offset + into.len());
        into.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let unit = self.disk.0.unit;
        self.disk.0.inner.lock().inodes[self.at].write(offset as usize, bytes, unit)?;
        self.disk.point();
        let written = units(offset as usize, bytes.len(), unit);
        match self.kind {
            LogKind::File => self.sync_units(written),
            LogKind::FileEverySec => Ok(()),
            LogKind::Dax | LogKind::Memory => {
                self.stored.lock().push(written);
                Ok(())
            }
        }
    }

    fn write_unsynced(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let unit = self.disk.0.unit;
        self.disk.0.inner.lock().inodes[self.at].write(offset as usize, bytes, unit)
    }

    fn replace_front(&self, bytes: &[u8]) -> io::Result<()> {
        match self.disk.0.unit {
            Unit::Word => replace_front_by_words(self, bytes),
            Unit::Sector => {
                self.write_at(0, bytes)?;
                self.persist()
            }
        }
    }

    fn persist(&self) -> io::Result<()> {
        match self.kind {
            LogKind::File => Ok(()),
            LogKind::FileEverySec => self.sync_units(0..usize::MAX),
            LogKind::Dax | LogKind::Memory => {
                let stored = std::mem::take(&mut *self.stored.lock());
                stored.into_iter().try_for_each(|units| self.sync_units(units))
            }
        }
    }

    fn persist_all(&self) -> io::Result<()> {
        self.sync_units(0..usize::MAX)
    }
}
