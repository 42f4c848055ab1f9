//! Storage backends (media) for a pool, and how each makes writes durable.
//!
//! A medium maps its bytes at a fixed address; growing never moves them. The pool stores through
//! that mapping, marks ranges with [`Media::flush`], and makes them durable with [`Media::fence`].
//! Only `persist` calls these two.
//!
//! * [`FileMedia`]: regular files.
//! * [`DeviceMedia`]: DAX devices.
//! * [`HeapMedia`]: process memory.
//! * `CrashMedia`: simulated crashes, with the feature `testing`.
//! * `mmap`: address reservations and mappings.
//! * `cache_lines`: cache-line write-back.
//! * `non_temporal_copy`: non-temporal copies.
//! * `direct_io`: reads that bypass the page cache.
//! * `syscalls`: system calls that retry on `EINTR`.
//! * [`PageCache`]: page residency of a file on disk.
//! * `page_usage`: its recently used pages.

pub(crate) mod cache_lines;
#[cfg(any(test, feature = "testing"))]
mod crash_simulation;
#[cfg(any(test, feature = "testing"))]
mod crash_trace;
mod devdax;
pub(crate) mod direct_io;
mod file;
mod heap;
mod holes;
pub(crate) mod huge_pages;
pub(crate) mod mmap;
pub(crate) mod non_temporal_copy;
mod page_cache;
mod page_usage;
mod residency;
mod sigbus;
mod syscalls;
mod writer_detection;

#[cfg(any(test, feature = "testing"))]
pub use crash_simulation::{CrashMedia, Granularity, Image};
#[cfg(any(test, feature = "testing"))]
pub use crash_trace::{Event, Pages, Persist, Replay, SkippedSite, Trace};
pub use devdax::{DeviceMedia, device_bytes, is_device};
use file::kind_in;
pub use file::{FileMedia, free_bytes_in};
pub use heap::HeapMedia;
pub use holes::Holes;
pub use page_cache::{PageCache, ThreadReads};
pub use residency::{hold_in_cache, is_cached};
pub use sigbus::EXIT_CODE as MEDIUM_FAILED_EXIT_CODE;
pub(crate) use syscalls::exists;
pub use syscalls::{allocate, try_lock, uninterrupted};
pub use writer_detection::has_writers;

use crate::error::{Result, StoreError};
use std::panic::Location;
use std::path::Path;

/// The call site of a flush or fence.
pub type Site = &'static Location<'static>;

/// Detects the kind of storage under `dir`.
///
/// # Errors
/// [`StoreError::Io`], naming the directory.
pub fn medium_in(dir: &Path) -> Result<Medium> {
    let kind = kind_in(dir).map_err(|e| {
        StoreError::io(format!("detecting the file system of {}", dir.display()), e)
    })?;
    Ok(kind.medium())
}

/// Maps the pool at `path`, a file or a devdax device, without modifying it.
///
/// # Errors
/// As [`FileMedia::inspect`] and [`DeviceMedia::inspect`].
pub fn inspect(path: &Path) -> Result<Box<dyn Media>> {
    Ok(match is_device(path) {
        true => Box::new(DeviceMedia::inspect(path)?),
        false => Box::new(FileMedia::inspect(path)?),
    })
}

/// A kind of storage, with its durability guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// Persistent memory, mapped: survives power loss. Durable once its cache lines are written
    /// back.
    Dax,
    /// tmpfs: survives a process crash but not a reboot. Durable when stored.
    Tmpfs,
    /// A page-cached file: durable once synced.
    File,
    /// Process memory.
    Heap,
    /// Process memory with crash simulation, for tests.
    Crash,
}

impl Medium {
    /// Whether stores become durable without a system call, which makes checkpoints and appends
    /// cheap.
    pub fn is_memory(self) -> bool {
        matches!(self, Medium::Dax | Medium::Tmpfs | Medium::Heap)
    }

    /// Display name, for INFO and the ready line.
    pub fn name(self) -> &'static str {
        match self {
            Medium::Dax => "dax",
            Medium::Tmpfs => "tmpfs",
            Medium::File => "file",
            Medium::Heap => "heap",
            Medium::Crash => "crash",
        }
    }
}

/// How a DAX medium is accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dax {
    /// Whether the kernel granted `MAP_SYNC`, which keeps file metadata as durable as the data.
    pub map_sync: bool,
    /// The instruction that writes a cache line back.
    pub instruction: &'static str,
}

/// Memory-mapped storage that outlives the process.
///
/// # Safety
/// `base` must be page-aligned, and stay valid for reads and writes of `len` bytes for the medium's
/// lifetime, even as `len` changes. Nothing else may write those bytes.
pub unsafe trait Media: Send + Sync {
    /// The kind of storage.
    fn medium(&self) -> Medium;
    /// Returns the mapping's start address.
    fn base(&self) -> *mut u8;
    /// Returns the number of bytes that are mapped and backed by allocated space.
    fn len(&self) -> u64;
    /// Whether nothing is mapped yet.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Size of the reserved address range, which limits growth.
    fn reserved(&self) -> u64;
    /// Grows to `file_bytes`, allocating space for the still unused (offset, length) ranges in
    /// `backed`. The rest may be sparse.
    ///
    /// # Errors
    /// [`crate::StoreError::Io`] if out of space; existing data stays usable.
    fn grow(&self, file_bytes: u64, backed: &[(u64, u64)]) -> Result<()>;
    /// Preallocates the (offset, length) ranges in `ahead`, past the end, so that growing into them
    /// succeeds. Shrinking releases them.
    ///
    /// # Errors
    /// [`crate::StoreError::Io`] if out of space; existing data stays usable.
    fn preallocate(&self, ahead: &[(u64, u64)]) -> Result<()> {
        let _ = ahead;
        Ok(())
    }
    /// Whether [`shrink`](Self::shrink) frees space. A device has a fixed size.
    fn can_shrink(&self) -> bool {
        false
    }
    /// Truncates to `file_bytes`, a page boundary, and frees the space. The range must no longer be
    /// accessed, and reads as zeros after regrowing. A crash may undo the truncation.
    ///
    /// # Errors
    /// [`crate::StoreError::Io`]; nothing is changed.
    fn shrink(&self, file_bytes: u64) -> Result<()> {
        let _ = file_bytes;
        Ok(())
    }
    /// Marks a range to become durable at this thread's next fence, or at any thread's next fence
    /// after this thread calls [`drain`](Self::drain). A [`fence_within`](Self::fence_within)
    /// counts only for its range.
    fn flush(&self, offset: u64, len: u64);
    /// Lets a fence on another thread make this thread's flushes durable. This is needed because a
    /// CPU fence waits only for its own thread's cache-line write-backs. Does nothing on media
    /// whose fence is a file sync.
    fn drain(&self) {}
    /// Blocks until all flushed ranges are durable.
    ///
    /// # Errors
    /// [`crate::StoreError::Io`], which is fatal: a retried sync can report success for lost pages.
    fn fence(&self) -> Result<()>;
    /// Blocks until the flushed part of this range is durable. Other ranges may not be until the
    /// next [`fence`](Self::fence).
    ///
    /// # Errors
    /// As [`fence`](Self::fence).
    fn fence_within(&self, offset: u64, len: u64) -> Result<()> {
        let _ = (offset, len);
        self.fence()
    }
    /// Called before each flush and fence with its source location, so that crash tests can omit
    /// one call site at a time and check that it is needed.
    fn set_call_site(&self, site: Site) {
        let _ = site;
    }
    /// Moves a range to huge pages, if any are readily available. Concurrent accesses stall for a
    /// millisecond or more.
    fn request_huge_pages(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }
    /// Faults in a range in advance.
    fn warm(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }
    /// The page cache, if the medium is a file on disk.
    fn page_cache(&self) -> Option<PageCache<'_>> {
        None
    }
    /// The holes, if the medium is a file on tmpfs.
    fn holes(&self) -> Option<Holes<'_>> {
        None
    }
    /// Access details, if the medium is DAX.
    fn dax(&self) -> Option<Dax> {
        None
    }
    /// Returns the backing file's path, for error messages.
    fn path(&self) -> Option<&Path> {
        None
    }
}

// SAFETY: delegates to a medium that upholds the contract; sharing does not affect it.
unsafe impl<M: Media + ?Sized> Media for std::sync::Arc<M> {
    fn medium(&self) -> Medium {
        (**self).medium()
    }

    fn base(&self) -> *mut u8 {
        (**self).base()
    }

    fn len(&self) -> u64 {
        (**self).len()
    }

    fn reserved(&self) -> u64 {
        (**self).reserved()
    }

    fn grow(&self, file_bytes: u64, backed: &[(u64, u64)]) -> Result<()> {
        (**self).grow(file_bytes, backed)
    }

    fn preallocate(&self, ahead: &[(u64, u64)]) -> Result<()> {
        (**self).preallocate(ahead)
    }

    fn can_shrink(&self) -> bool {
        (**self).can_shrink()
    }

    fn shrink(&self, file_bytes: u64) -> Result<()> {
        (**self).shrink(file_bytes)
    }

    fn flush(&self, offset: u64, len: u64) {
        (**self).flush(offset, len);
    }

    fn holes(&self) -> Option<Holes<'_>> {
        (**self).holes()
    }

    fn drain(&self) {
        (**self).drain();
    }

    fn dax(&self) -> Option<Dax> {
        (**self).dax()
    }

    fn fence(&self) -> Result<()> {
        (**self).fence()
    }

    fn fence_within(&self, offset: u64, len: u64) -> Result<()> {
        (**self).fence_within(offset, len)
    }

    fn set_call_site(&self, site: Site) {
        (**self).set_call_site(site);
    }

    fn warm(&self, offset: u64, len: u64) {
        (**self).warm(offset, len);
    }

    fn request_huge_pages(&self, offset: u64, len: u64) {
        (**self).request_huge_pages(offset, len);
    }

    fn page_cache(&self) -> Option<PageCache<'_>> {
        (**self).page_cache()
    }

    fn path(&self) -> Option<&Path> {
        (**self).path()
    }
}
