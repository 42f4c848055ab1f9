//! A pool in a file: on a DAX file system, on tmpfs, or in the page cache.

use super::cache_lines::{self, PersistOp, WriteBack};
use super::huge_pages::{self, HUGE_PAGE_BYTES};
use super::mmap::{Map, Sharing, grants_map_sync};
use super::page_cache::PageCache;
use super::page_usage::PageUsage;
use super::syscalls::{allocate, exists, uninterrupted};
use super::{Dax, Holes, Media, Medium};
use crate::error::{Corrupt, Result, StoreError};
use crate::layout::pool::PAGE;
use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A file mapped into a reserved address range, so that it grows in place.
pub struct FileMedia {
    file: File,
    path: PathBuf,
    map: Map,
    sharing: Sharing,
    len: AtomicU64,
    /// High-water mark of the mapping. It survives a truncation, and is valid again once the file
    /// regrows.
    mapped: AtomicU64,
    /// Number of truncations by this process.
    cuts: AtomicU64,
    kind: FileKind,
    usage: PageUsage,
    direct_file: OnceLock<Option<File>>,
    /// Free slabs are holes, which even a read would fill.
    is_sparse: AtomicBool,
}

/// The backing of a file's pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// Persistent memory, made durable by cache-line write-back.
    Dax(WriteBack),
    /// Kernel memory.
    Tmpfs,
    /// The page cache of a disk.
    File,
}

impl FileKind {
    pub(crate) fn medium(self) -> Medium {
        match self {
            FileKind::Dax(_) => Medium::Dax,
            FileKind::Tmpfs => Medium::Tmpfs,
            FileKind::File => Medium::File,
        }
    }
}

const TMPFS_MAGIC: i64 = 0x0102_1994;
const RAMFS_MAGIC: i64 = 0x8584_58f6;
/// Zeros written per call when growing a file.
const ZERO_FILL_BYTES: usize = 256 << 10;

impl FileMedia {
    /// Opens or creates `path`, reserving address space to grow to `capacity_bytes`. Also returns
    /// whether the file existed.
    ///
    /// # Errors
    /// [`StoreError::Io`], naming the file.
    pub fn open(path: &Path, capacity_bytes: u64) -> Result<(FileMedia, bool)> {
        let looking = |e| fail(path, "looking for the pool", e);
        let existed = exists(path).map_err(looking)?;
        let file = open_rw(path)?;
        let kind = kind_of(&file).map_err(|e| fail(path, "detecting the file system of", e))?;
        if kind == FileKind::File && exists(&sync_failure_marker(path)).map_err(looking)? {
            evict_cached_pages(&file, path)
                .map_err(|e| fail(path, "rereading, after a failed sync,", e))?;
        }
        let sharing = if let FileKind::Dax(_) = kind { Sharing::Sync } else { Sharing::Shared };
        Ok((FileMedia::map(file, path, capacity_bytes, kind, sharing)?, existed))
    }

    /// Opens `path` as DAX regardless of its file system, so that tests can run the DAX path on
    /// tmpfs. Returns `None` if the CPU has no write-back instruction.
    ///
    /// # Errors
    /// As [`FileMedia::open`].
    #[cfg(any(test, feature = "testing"))]
    pub fn open_as_dax(path: &Path, capacity_bytes: u64) -> Result<Option<FileMedia>> {
        let Some(write_back) = WriteBack::of_this_cpu() else { return Ok(None) };
        let (file, kind) = (open_rw(path)?, FileKind::Dax(write_back));
        FileMedia::map(file, path, capacity_bytes, kind, Sharing::Shared).map(Some)
    }

    /// Opens `path` as a page-cached file, regardless of its file system. For tests.
    #[cfg(test)]
    pub(crate) fn open_as_file(path: &Path, capacity_bytes: u64) -> Result<FileMedia> {
        FileMedia::map(open_rw(path)?, path, capacity_bytes, FileKind::File, Sharing::Shared)
    }

    /// Opens `path` for inspection. Stores go to private memory and never reach the file.
    ///
    /// # Errors
    /// [`StoreError::Io`], naming the file.
    pub fn inspect(path: &Path) -> Result<FileMedia> {
        let file = File::open(path).map_err(|e| fail(path, "opening the pool", e))?;
        FileMedia::map(file, path, 0, FileKind::File, Sharing::Private)
    }

    fn map(
        file: File,
        path: &Path,
        capacity_bytes: u64,
        kind: FileKind,
        sharing: Sharing,
    ) -> Result<FileMedia> {
        let len = len_of(&file).map_err(|e| fail(path, "reading the size of the pool", e))?;
        // Map even an empty file; the pool reports what is wrong with it.
        let reserved = capacity_bytes.max(len).max(1).next_multiple_of(HUGE_PAGE_BYTES) as usize;
        let map = Map::reserve(reserved, HUGE_PAGE_BYTES as usize)
            .map_err(|e| reservation_error(path, reserved, e))?;
        let path = path.to_path_buf();
        let (len_now, mapped, cuts) = <(AtomicU64, AtomicU64, AtomicU64)>::default();
        let (direct_file, is_sparse) = Default::default();
        let media = FileMedia {
            file,
            path,
            map,
            sharing,
            len: len_now,
            mapped,
            cuts,
            kind,
            usage: PageUsage::new(reserved as u64),
            direct_file,
            is_sparse,
        };
        // Map only whole pages. The pool itself rejects a truncated file.
        media.map_upto(len / PAGE * PAGE)?;
        Ok(media)
    }

    fn map_upto(&self, len: u64) -> Result<()> {
        let mapped = self.mapped.load(Ordering::Acquire);
        if len > mapped {
            self.map
                .map(&self.file, mapped, len - mapped, self.sharing)
                .map_err(|e| self.fail("mapping the pool", e))?;
            // Disable read-ahead around cold keys. Use huge pages only where there is no writeback:
            // Linux 6.16 and later also grant them to files, and then write all 2 MiB when one byte
            // changes.
            self.map.advise(mapped, len - mapped, libc::MADV_RANDOM);
            if !matches!(self.kind, FileKind::File) {
                self.map.advise(mapped, len - mapped, libc::MADV_HUGEPAGE);
            }
            self.mapped.store(len, Ordering::Release);
        }
        self.len.fetch_max(len, Ordering::AcqRel);
        Ok(())
    }

    /// Prefetches a range and faults it into the mapping.
    fn populate(&self, offset: u64, len: u64) {
        let mapped = self.len.load(Ordering::Acquire);
        if offset.checked_add(len).is_none_or(|end| end > mapped) {
            return;
        }
        for advice in [libc::MADV_WILLNEED, libc::MADV_POPULATE_READ] {
            self.map.advise(offset, len, advice);
        }
    }

    /// Allocates a range. On DAX this writes zeros, because the first store to each merely
    /// preallocated page would wait for the file system's journal.
    fn allocate_backing(&self, offset: u64, len: u64) -> Result<()> {
        if !matches!(self.kind, FileKind::Dax(_)) {
            return self.allocate(offset, len);
        }
        let zeros = vec![0; ZERO_FILL_BYTES.min(len as usize)];
        let mut at = offset;
        while at < offset + len {
            let n = zeros.len().min((offset + len - at) as usize);
            self.file
                .write_all_at(&zeros[..n], at)
                .map_err(|e| self.fail("allocating space for the pool", e))?;
            at += n as u64;
        }
        Ok(())
    }

    fn allocate(&self, offset: u64, len: u64) -> Result<()> {
        allocate(&self.file, offset, len).map_err(|e| self.fail("allocating space for the pool", e))
    }

    /// Checks that no other process has truncated the file, before a checkpoint relies on the lost
    /// data. SIGBUS is not enough: the truncated part of the last page silently reads as zeros.
    fn check_not_truncated(&self) -> Result<()> {
        loop {
            let (cuts, mapped) = (self.cuts.load(Ordering::Acquire), self.len());
            let len = len_of(&self.file).map_err(|e| self.fail("reading the size of", e))?;
            if len >= mapped {
                return Ok(());
            }
            // The file is shorter than the mapping. Our own writer grows the file before the
            // mapping, and increments `cuts` before truncating. So if neither value has changed,
            // another process truncated the file.
            if self.len() == mapped && self.cuts.load(Ordering::Acquire) == cuts {
                return Err(self.truncated_error(len));
            }
        }
    }

    fn truncated_error(&self, len: u64) -> StoreError {
        StoreError::Corrupt(Corrupt {
            what: "the pool was cut short while the node had it open: it ends".into(),
            offset: len,
            path: Some(self.path.clone()),
        })
    }

    /// Makes flushed ranges durable, calling `sync` for a page-cached file.
    fn run_sync(&self, sync: impl FnOnce() -> std::io::Result<()>) -> Result<()> {
        self.check_not_truncated()?;
        match self.kind {
            FileKind::Tmpfs => Ok(()),
            FileKind::Dax(_) => {
                cache_lines::fence();
                Ok(())
            }
            FileKind::File => {
                cache_lines::asked(PersistOp::Sync);
                sync().map_err(|e| {
                    // The marker need not be durable: a reboot also clears the stale pages.
                    let _ = File::create(sync_failure_marker(&self.path));
                    self.fail("syncing the pool", e)
                })
            }
        }
    }

    fn fail(&self, operation: &str, e: std::io::Error) -> StoreError {
        fail(&self.path, operation, e)
    }
}

fn len_of(file: &File) -> std::io::Result<u64> {
    Ok(uninterrupted(|| file.metadata())?.len())
}

/// Path of the marker for a file whose last sync failed. The kernel keeps the unwritten pages and
/// marks them clean, so until they are evicted, reads may return data that is not on disk.
fn sync_failure_marker(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".unsynced");
    name.into()
}

/// Evicts a file from the page cache, so that reads come from the disk.
fn evict_cached_pages(file: &File, path: &Path) -> std::io::Result<()> {
    // Only clean pages can be evicted.
    file.sync_data()?;
    // SAFETY: a plain system call on an owned descriptor.
    match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
        0 => std::fs::remove_file(sync_failure_marker(path)),
        e => Err(std::io::Error::from_raw_os_error(e)),
    }
}

/// The error for a failed address reservation. It uses no memory, but counts against a process
/// limit.
fn reservation_error(path: &Path, bytes: usize, source: std::io::Error) -> StoreError {
    let operation = format!(
        "reserving {} MiB of addresses for the pool {}: raise `ulimit -v`, which counts them though \
         they take no memory (a node needs four times --memory), or lower --memory",
        bytes >> 20,
        path.display()
    );
    StoreError::io(operation, source)
}

fn fail(path: &Path, operation: &str, e: std::io::Error) -> StoreError {
    StoreError::io(format!("{operation} {}", path.display()), e)
}

fn open_rw(path: &Path) -> Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(|e| fail(path, "opening the pool", e))
}

/// Detects the backing of files in `dir`, using an unnamed temporary file.
///
/// # Errors
/// Any I/O error.
pub(crate) fn kind_in(dir: &Path) -> std::io::Result<FileKind> {
    let unnamed = OpenOptions::new().read(true).write(true).custom_flags(libc::O_TMPFILE).open(dir);
    match unnamed {
        Ok(file) => kind_of(&file),
        // A file system without `O_TMPFILE` has no `MAP_SYNC` either, so the directory suffices.
        Err(_) => kind_of(&File::open(dir)?),
    }
}

/// Bytes that an ordinary user may still write in `dir`.
///
/// # Errors
/// Any I/O error.
pub fn free_bytes_in(dir: &Path) -> std::io::Result<u64> {
    free_bytes_beside(&File::open(dir)?)
}

/// Like [`free_bytes_in`], for the file system of an open file.
pub(super) fn free_bytes_beside(file: &File) -> std::io::Result<u64> {
    let stat = statfs(file)?;
    // Some memory file systems are unbounded, and report zeros.
    let is_bounded = stat.f_blocks > 0;
    // `f_bsize` is only the best size for transfers: 1 MiB on Docker Desktop's mounts.
    Ok(if is_bounded { stat.f_bavail.saturating_mul(stat.f_frsize as u64) } else { u64::MAX })
}

fn statfs(file: &File) -> std::io::Result<libc::statfs> {
    // SAFETY: `statfs` is plain data, for which all zeros is a valid value.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    uninterrupted(|| {
        // SAFETY: the descriptor is open and `stat` is writable.
        match unsafe { libc::fstatfs(file.as_raw_fd(), &mut stat) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        }
    })?;
    Ok(stat)
}

/// Detects whether a file is on DAX, on tmpfs or page-cached.
fn kind_of(file: &File) -> std::io::Result<FileKind> {
    let stat = statfs(file)?;
    if let TMPFS_MAGIC | RAMFS_MAGIC = stat.f_type as i64 {
        return Ok(FileKind::Tmpfs);
    }
    let write_back = WriteBack::of_this_cpu().filter(|_| grants_map_sync(file));
    Ok(write_back.map_or(FileKind::File, FileKind::Dax))
}

// SAFETY: the reservation never moves; `len` covers only pages mapped read-write onto the file,
// whose length was set beforehand. The lock file keeps other nodes away from the file.
unsafe impl Media for FileMedia {
    fn medium(&self) -> Medium {
        self.kind.medium()
    }

    fn dax(&self) -> Option<Dax> {
        let FileKind::Dax(write_back) = self.kind else { return None };
        Some(Dax { map_sync: self.sharing == Sharing::Sync, instruction: write_back.name() })
    }

    fn base(&self) -> *mut u8 {
        self.map.base()
    }

    fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    fn warm(&self, offset: u64, len: u64) {
        if !self.is_sparse.load(Ordering::Relaxed) {
            self.populate(offset, len);
        }
    }

    fn holes(&self) -> Option<Holes<'_>> {
        let FileMedia { file, map, is_sparse, .. } = self;
        (self.kind == FileKind::Tmpfs).then_some(Holes { file, map, is_sparse })
    }

    fn page_cache(&self) -> Option<PageCache<'_>> {
        let FileMedia { file, map, usage, direct_file, .. } = self;
        let is_cached = self.kind == FileKind::File && self.sharing == Sharing::Shared;
        is_cached.then(|| PageCache { file, map, usage, direct_file, len_bytes: self.len() })
    }

    fn request_huge_pages(&self, offset: u64, len: u64) {
        if self.kind == FileKind::Tmpfs && offset + len <= self.len() {
            huge_pages::collapse(&self.map, offset, len);
        }
    }

    fn reserved(&self) -> u64 {
        self.map.bytes() as u64
    }

    fn grow(&self, file_bytes: u64, backed: &[(u64, u64)]) -> Result<()> {
        if file_bytes > self.reserved() {
            return Err(StoreError::Full);
        }
        for &(offset, len) in backed {
            self.allocate_backing(offset, len)?;
        }
        let now = len_of(&self.file).map_err(|e| self.fail("reading the size of", e))?;
        if now < file_bytes {
            self.file.set_len(file_bytes).map_err(|e| self.fail("growing the pool", e))?;
        }
        if let FileKind::Dax(_) = self.kind {
            // DAX fences do not sync metadata, so sync the new size explicitly.
            cache_lines::asked(PersistOp::Sync);
            self.file.sync_all().map_err(|e| self.fail("growing the pool", e))?;
        }
        self.map_upto(file_bytes)
    }

    fn preallocate(&self, ahead: &[(u64, u64)]) -> Result<()> {
        ahead.iter().try_for_each(|&(offset, len)| self.allocate(offset, len))
    }

    fn can_shrink(&self) -> bool {
        true
    }

    fn shrink(&self, file_bytes: u64) -> Result<()> {
        let len = self.len();
        if file_bytes >= len {
            return Ok(());
        }
        self.cuts.fetch_add(1, Ordering::AcqRel);
        self.len.store(file_bytes, Ordering::Release);
        // No sync: regrowing syncs, and it is harmless if a crash undoes the truncation.
        self.file.set_len(file_bytes).map_err(|e| {
            self.len.store(len, Ordering::Release);
            self.fail("truncating the unused end of", e)
        })
    }

    fn flush(&self, offset: u64, len: u64) {
        // On other media the kernel tracks dirty pages, and the fence syncs them.
        let FileKind::Dax(write_back) = self.kind else { return };
        let mapped = self.len.load(Ordering::Acquire);
        assert!(offset.checked_add(len).is_some_and(|end| end <= mapped), "a flush out of bounds");
        // SAFETY: the range lies in the mapping (asserted), which lives as long as `self`.
        unsafe { write_back.write_back(self.base().add(offset as usize), len as usize) };
    }

    fn drain(&self) {
        if let FileKind::Dax(_) = self.kind {
            cache_lines::fence();
        }
    }

    fn fence(&self) -> Result<()> {
        self.run_sync(|| self.file.sync_data())
    }

    fn fence_within(&self, offset: u64, len: u64) -> Result<()> {
        self.run_sync(|| self.map.sync(offset, len))
    }

    fn path(&self) -> Option<&Path> {
        Some(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the file's pages in the page cache.
    fn resident(media: &FileMedia) -> usize {
        let len = media.len() as usize;
        let mut pages = vec![0u8; len / PAGE as usize];
        // SAFETY: the range is mapped, and there is a byte for each of its pages.
        let failed = unsafe { libc::mincore(media.base().cast(), len, pages.as_mut_ptr()) };
        assert_eq!(failed, 0);
        pages.iter().filter(|page| **page & 1 == 1).count()
    }

    #[cairn_needs::needs(disk)]
    #[test]
    fn reads_come_from_disk_after_a_failed_sync() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(kind_in(dir.path()).expect("a file system"), FileKind::File);
        let path = dir.path().join("pool");
        std::fs::write(&path, vec![7; 1 << 20]).expect("written");
        let open = || FileMedia::open(&path, 1 << 20).expect("opens").0;
        let media = open();
        assert!(resident(&media) > 0);
        let failed = media.run_sync(|| Err(std::io::Error::other("injected")));
        assert!(failed.is_err());
        drop(media);
        assert_eq!(resident(&open()), 0, "it is read from the disk");
        std::fs::read(&path).expect("there");
        assert!(resident(&open()) > 0, "and once only");
    }

    const STEP: u64 = 64 << 10;
    const STEPS: u64 = 2000;

    #[test]
    fn resize_during_a_fence_is_not_reported_as_truncation() {
        let file = tempfile::NamedTempFile::new_in("/dev/shm").expect("a file");
        let (media, _) = FileMedia::open(file.path(), STEP * STEPS).expect("a pool");
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for step in 1..=STEPS {
                    media.grow(step * STEP, &[]).expect("it grows");
                    if step > 1 {
                        media.shrink((step - 1) * STEP).expect("it shrinks");
                        media.grow(step * STEP, &[]).expect("it grows again");
                    }
                }
            });
            while !writer.is_finished() {
                media.fence().expect("nobody cut it");
            }
        });
        file.as_file().set_len(STEP).expect("the file can be cut");
        let error = media.fence().expect_err("it was cut").to_string();
        assert!(error.contains("cut short") && error.contains(&STEP.to_string()), "{error}");
    }

    #[test]
    fn truncated_range_regrows_as_zeros() {
        let file = tempfile::NamedTempFile::new_in("/dev/shm").expect("a file");
        let (media, _) = FileMedia::open(file.path(), 8 * STEP).expect("a pool");
        media.grow(4 * STEP, &[(0, 4 * STEP)]).expect("it grows");
        // SAFETY: the byte lies in the mapping, which nobody else uses.
        let byte = |at: u64| unsafe { &mut *media.base().add(at as usize) };
        (0..4).for_each(|step| *byte(step * STEP) = 7);
        let blocks = |file: &tempfile::NamedTempFile| {
            std::os::unix::fs::MetadataExt::blocks(&file.as_file().metadata().expect("a file"))
        };
        assert_eq!(blocks(&file) * 512, 4 * STEP);
        media.shrink(2 * STEP).expect("it shrinks");
        assert_eq!((media.len(), blocks(&file) * 512), (2 * STEP, 2 * STEP));
        media.grow(6 * STEP, &[]).expect("it grows again");
        assert_eq!([0, 1, 2, 3, 5].map(|step| *byte(step * STEP)), [7, 7, 0, 0, 0]);
        media.shrink(7 * STEP).expect("there is nothing to do");
        assert_eq!(media.len(), 6 * STEP);
    }
}
