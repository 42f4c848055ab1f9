//! Segment file storage: the interface between the log and the OS.
//!
//! The log writes a range, then asks the medium to persist it. On DAX a write also writes back its
//! cache lines, and [`LogFile::persist`] is the fence, which the writing thread must issue.

use super::spare_segments::TEMP_SUFFIX;
use crate::layout::log as layout;
use crate::layout::pool::PAGE;
use crate::media::cache_lines::{self, PersistOp, WriteBack};
use crate::media::mmap::{Map, Sharing};
use crate::media::{allocate, non_temporal_copy, uninterrupted};
use parking_lot::Mutex;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// Size of the writes that fill a new segment. Linux may cache each as one unit (a large folio), all of
/// whose blocks it then visits on every append and sync.
const ZERO_FILL_BYTES: usize = 32 << 10;

/// A directory of segment files.
pub trait LogMedium: Send + Sync {
    /// The directory's path, for messages.
    fn location(&self) -> String;
    /// Names of the files there, in no order.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates or replaces a fully allocated, zero-filled file of `bytes` bytes that starts with
    /// `head`. The contents are durable on return; the name only after
    /// [`sync_dir`](Self::sync_dir).
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, name: &str, bytes: u64, head: &[u8]) -> io::Result<Arc<dyn LogFile>>;
    /// Opens an existing file.
    ///
    /// # Errors
    /// Any I/O error.
    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>>;
    /// Renames a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creates, renames and removals durable, in this directory and its parent.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync_dir(&self) -> io::Result<()>;
}

/// A segment file. Reads and writes of disjoint ranges may run concurrently.
pub trait LogFile: Send + Sync {
    /// Its length in bytes, as the directory says.
    ///
    /// # Errors
    /// Any I/O error.
    fn len_bytes(&self) -> io::Result<u64>;
    /// Fills `into` from `offset`.
    ///
    /// # Errors
    /// Any I/O error; an unexpected end of file when the range is not there.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// Stores `bytes` at `offset`, within the file's length.
    ///
    /// # Errors
    /// Any I/O error.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Like [`write_at`](Self::write_at), at the end of the log. The rest of the last page may be
    /// zeroed.
    ///
    /// # Errors
    /// Any I/O error.
    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }
    /// Like [`write_at`](Self::write_at), for bytes that may be lost. Never waits for the device.
    ///
    /// # Errors
    /// Any I/O error.
    fn write_unsynced(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes this thread's earlier writes durable. Promises nothing about writes by other threads
    /// or earlier processes.
    ///
    /// # Errors
    /// Any I/O error. It is fatal, because a retried sync can report success for lost pages.
    fn persist(&self) -> io::Result<()>;
    /// Makes all dirty data durable, regardless of its writer. Data from a failed sync is no longer
    /// dirty, although it is still readable.
    ///
    /// # Errors
    /// As [`persist`](Self::persist).
    fn persist_all(&self) -> io::Result<()>;
    /// Durably replaces the segment header and the bytes after it. A crash leaves the old header,
    /// the new one or, on media that tear sectors, one marked as being replaced. The bytes after it
    /// are then arbitrary.
    ///
    /// # Errors
    /// As [`write_at`](Self::write_at) and [`persist`](Self::persist).
    fn replace_front(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_at(0, bytes)?;
        self.persist()
    }
    /// Prepares the file for fast writes, for example by prefaulting its pages. May be a no-op.
    fn warm(&self) {}
}

/// [`LogFile::replace_front`] for media with only 8-byte atomic writes: invalidates the magic word
/// first and restores it last.
pub(crate) fn replace_front_by_words(
    file: &(impl LogFile + ?Sized),
    bytes: &[u8],
) -> io::Result<()> {
    let (magic, rest) = bytes.split_at(layout::MAGIC.len());
    file.write_at(0, &layout::MAGIC_REPLACING)?;
    file.persist()?;
    file.write_at(magic.len() as u64, rest)?;
    file.persist()?;
    file.write_at(0, magic)?;
    file.persist()
}

/// How files of a [`DirMedium`] are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Memory-mapped. Stores count as durable immediately.
    Mapped,
    /// Mapped persistent memory. Stores are durable once written back with the given instruction.
    Dax(WriteBack, Sharing),
    /// Each write is durable when it returns (`O_DSYNC`).
    WriteThrough,
    /// Written to the page cache; durable when synced.
    PageCache,
    /// Read-only. Nothing in the directory is modified.
    ReadOnly,
}

/// A [`LogMedium`] backed by a file system directory.
pub(crate) struct DirMedium {
    dir: PathBuf,
    access: Access,
    unsynced: Arc<UnsyncedDescriptor>,
}

/// A descriptor without `O_DSYNC` for the segment that was last written, and its path. All files of
/// a directory share one, since a log can have hundreds of segments.
type UnsyncedDescriptor = Mutex<Option<(PathBuf, File)>>;

impl DirMedium {
    /// The directory `dir`, made when it is missing.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) fn new(dir: &Path, access: Access) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        Ok(Self { dir: dir.to_owned(), access, unsynced: Arc::default() })
    }

    /// Opens a directory read-only.
    pub(crate) fn read_only(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), access: Access::ReadOnly, unsynced: Arc::default() }
    }

    /// Returns the path that a segment has while in use. A new one is opened under a temporary name.
    fn final_path(&self, path: &Path) -> PathBuf {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.strip_suffix(TEMP_SUFFIX)
            .map_or_else(|| path.to_owned(), |stem| self.dir.join(format!("{stem}seg")))
    }

    fn adopt(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(self.access != Access::ReadOnly);
        Ok(match self.access {
            Access::Mapped => mapped(options.open(path)?, None, Sharing::Shared)?,
            Access::Dax(write_back, sharing) => {
                mapped(options.open(path)?, Some(write_back), sharing)?
            }
            Access::WriteThrough => {
                let unsynced = (self.final_path(path), Arc::clone(&self.unsynced));
                plain(options.custom_flags(libc::O_DSYNC).open(path)?, Some(unsynced))?
            }
            Access::PageCache | Access::ReadOnly => plain(options.open(path)?, None)?,
        })
    }
}

impl LogMedium for DirMedium {
    fn location(&self) -> String {
        self.dir.display().to_string()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            // Skip non-UTF-8 names, which cannot be segment files.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str, bytes: u64, head: &[u8]) -> io::Result<Arc<dyn LogFile>> {
        let path = self.dir.join(name);
        // Zeros are written, not merely allocated: a write into an unwritten extent would have to
        // sync metadata too, which costs more than the data.
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(&path)?;
        let zeros = vec![0u8; ZERO_FILL_BYTES];
        let mut left = bytes;
        while left > 0 {
            let n = usize::try_from(left).unwrap_or(usize::MAX).min(zeros.len());
            file.write_all(&zeros[..n])?;
            left -= n as u64;
        }
        file.write_all_at(head, 0)?;
        // Sync explicitly: unlike the descriptor used for appends, this one is not opened with
        // O_DSYNC.
        cache_lines::asked(PersistOp::Sync);
        file.sync_all()?;
        self.adopt(&path)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        self.adopt(&self.dir.join(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.dir.join(from), self.dir.join(to));
        uninterrupted(|| std::fs::rename(&from, &to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if self.access == Access::ReadOnly {
            // Recovery only removes unfinished files, which it also ignores, so a read-only open
            // can leave them.
            return Ok(());
        }
        std::fs::remove_file(self.dir.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        cache_lines::asked(PersistOp::Sync);
        File::open(&self.dir)?.sync_all()?;
        // Sync the parent too, for this directory's name and the pool's: the log may be purged
        // right after a pool file was replaced.
        match self.dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            Some(parent) => File::open(parent)?.sync_all(),
            None => Ok(()),
        }
    }
}

struct PlainFile {
    file: File,
    len: u64,
    /// If the file has `O_DSYNC`: its final path, and where to keep a descriptor without that flag.
    write_through: Option<WriteThrough>,
}

type WriteThrough = (PathBuf, Arc<UnsyncedDescriptor>);

fn plain(file: File, write_through: Option<WriteThrough>) -> io::Result<Arc<dyn LogFile>> {
    let len = uninterrupted(|| file.metadata())?.len();
    Ok(Arc::new(PlainFile { file, len, write_through }))
}

impl LogFile for PlainFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(uninterrupted(|| self.file.metadata())?.len())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(into, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.write_through.is_some() {
            cache_lines::asked(PersistOp::Sync);
        }
        self.file.write_all_at(bytes, offset)
    }

    /// Fills each page that it begins. Otherwise the kernel would first read the page's obsolete
    /// contents, if a reused segment is no longer cached.
    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];
        let end = offset + bytes.len() as u64;
        if end <= offset.next_multiple_of(PAGE) {
            return self.write_at(offset, bytes);
        }
        if self.write_through.is_some() {
            cache_lines::asked(PersistOp::Sync);
        }
        let padding = end.next_multiple_of(PAGE).min(self.len).saturating_sub(end);
        let parts = [IoSlice::new(bytes), IoSlice::new(&ZEROS[..padding as usize])];
        let written = uninterrupted(|| {
            // SAFETY: `IoSlice` has the layout of `iovec`, and both slices outlive the call.
            let written = unsafe {
                libc::pwritev(
                    self.file.as_raw_fd(),
                    parts.as_ptr().cast(),
                    2,
                    offset as libc::off_t,
                )
            };
            usize::try_from(written).map_err(|_| io::Error::last_os_error())
        })?;
        self.file.write_all_at(bytes.get(written..).unwrap_or_default(), offset + written as u64)
    }

    fn write_unsynced(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Some((path, shared)) = &self.write_through else { return self.write_at(offset, bytes) };
        let mut last = shared.lock();
        let (_, file) = match &mut *last {
            Some(open) if open.0 == *path => open,
            last => last.insert((path.clone(), OpenOptions::new().write(true).open(path)?)),
        };
        file.write_all_at(bytes, offset)
    }

    fn persist(&self) -> io::Result<()> {
        if self.write_through.is_some() {
            return Ok(());
        }
        self.persist_all()
    }

    fn persist_all(&self) -> io::Result<()> {
        cache_lines::asked(PersistOp::Sync);
        self.file.sync_data()
    }
}

/// A memory-backed file. It is read through its descriptor until the first write maps it, so that
/// opening the log does not fault in segments that are only read.
struct MappedFile {
    file: File,
    len: u64,
    map: OnceLock<Mapping>,
    /// The cache line write-back instruction, if the file is on DAX.
    write_back: Option<WriteBack>,
    sharing: Sharing,
}

fn mapped(
    file: File,
    write_back: Option<WriteBack>,
    sharing: Sharing,
) -> io::Result<Arc<dyn LogFile>> {
    let len = uninterrupted(|| file.metadata())?.len();
    Ok(Arc::new(MappedFile { file, len, map: OnceLock::new(), write_back, sharing }))
}

impl MappedFile {
    fn mapping(&self, populate: bool) -> io::Result<&Mapping> {
        if let Some(map) = self.map.get() {
            return Ok(map);
        }
        let map = Mapping::new(&self.file, self.len, populate, self.sharing)?;
        Ok(self.map.get_or_init(|| map))
    }
}

impl LogFile for MappedFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(uninterrupted(|| self.file.metadata())?.len())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        match self.map.get() {
            Some(map) => map.read(offset, into),
            None => self.file.read_exact_at(into, offset),
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.mapping(false)?.write(offset, bytes, self.write_back)
    }

    fn write_unsynced(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.mapping(false)?.write(offset, bytes, None)
    }

    fn persist(&self) -> io::Result<()> {
        if self.write_back.is_some() {
            cache_lines::fence();
        }
        Ok(())
    }

    fn persist_all(&self) -> io::Result<()> {
        // tmpfs has no backing store to sync.
        if self.write_back.is_none() {
            return Ok(());
        }
        cache_lines::asked(PersistOp::Sync);
        self.file.sync_data()
    }

    fn replace_front(&self, bytes: &[u8]) -> io::Result<()> {
        // This is needed on tmpfs too, since a process can be killed between two stores.
        replace_front_by_words(self, bytes)
    }

    fn warm(&self) {
        // A failure only costs speed: the first write retries the mapping and reports any error.
        let _ = self.mapping(true);
    }
}

/// A mapping of a whole file. By [`LogFile`]'s contract, concurrent reads and writes do not
/// overlap. No reference to the mapped bytes is ever created.
struct Mapping {
    map: Map,
    len: usize,
}

impl Mapping {
    fn new(file: &File, len: u64, populate: bool, sharing: Sharing) -> io::Result<Self> {
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::OutOfMemory)?;
        // A mapping beyond the end would fault when it is touched.
        let found = uninterrupted(|| file.metadata())?;
        if len == 0 || found.len() < len as u64 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if found.blocks() * 512 < found.len() {
            // A copied file may be sparse, and touching a hole on a full tmpfs would kill the
            // process.
            allocate(file, 0, len as u64)?;
        }
        let map = Map::reserve(len, PAGE as usize)?;
        map.map(file, 0, len as u64, sharing)?;
        if populate {
            map.advise(0, len as u64, libc::MADV_POPULATE_WRITE);
        }
        Ok(Self { map, len })
    }

    fn offset(&self, offset: u64, len: usize) -> io::Result<usize> {
        let start = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        match start.checked_add(len) {
            Some(end) if end <= self.len => Ok(start),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let start = self.offset(offset, into.len())?;
        // SAFETY: `offset` checked that the range lies within the mapping, which lives as long as
        // `self`; `into` is other memory, borrowed exclusively; no write overlaps the range (see
        // `Mapping`). The file keeps its length, so no page of it is missing.
        unsafe {
            std::ptr::copy_nonoverlapping(
                self.map.base().add(start),
                into.as_mut_ptr(),
                into.len(),
            );
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8], write_back: Option<WriteBack>) -> io::Result<()> {
        let start = self.offset(offset, bytes.len())?;
        let word = bytes.first_chunk::<8>().filter(|_| bytes.len() == 8 && start.is_multiple_of(8));
        // SAFETY: as in `read`, with source and destination swapped: the mapping is writable, and
        // no read or other write overlaps the range. A word is stored atomically: it is aligned,
        // since the mapping is page-aligned.
        unsafe {
            let at = self.map.base().add(start);
            match word {
                Some(word) => at.cast::<u64>().write_volatile(u64::from_ne_bytes(*word)),
                None if bytes.len() >= non_temporal_copy::THRESHOLD_BYTES => {
                    non_temporal_copy::copy(bytes, at)
                }
                None => std::ptr::copy_nonoverlapping(bytes.as_ptr(), at, bytes.len()),
            }
            if let Some(write_back) = write_back {
                write_back.write_back(at, bytes.len());
            }
        }
        Ok(())
    }
}
