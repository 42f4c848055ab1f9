//! Holes in a pool's file on tmpfs, where every allocated page is RAM.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};

use super::mmap::Map;
use super::syscalls::uninterrupted;

/// Access to the holes of a file.
pub struct Holes<'a> {
    pub(super) file: &'a File,
    pub(super) map: &'a Map,
    pub(super) is_sparse: &'a AtomicBool,
}

impl Holes<'_> {
    /// Stops prefaulting the file, which would fill its holes.
    pub(crate) fn preserve(&self) {
        self.is_sparse.store(true, Ordering::Relaxed);
    }

    /// Allocates and maps the pages of a range, if there is space, so that stores there do not fault.
    pub(crate) fn fill(&self, offset: u64, len: u64) {
        self.map.advise(offset, len, libc::MADV_POPULATE_WRITE);
    }

    /// Frees the pages of an unused range. It must be allocated again before the next store.
    pub(crate) fn punch(&self, offset: u64, len: u64) {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        let (offset, len) = (offset as libc::off_t, len as libc::off_t);
        // SAFETY: a plain system call on an open descriptor. If it fails, the pages stay allocated,
        // which is harmless.
        unsafe { libc::fallocate(self.file.as_raw_fd(), mode, offset, len) };
    }

    /// Returns the size of the file's allocated pages.
    pub(crate) fn allocated_bytes(&self) -> Option<u64> {
        Some(uninterrupted(|| self.file.metadata()).ok()?.blocks() * 512)
    }

    /// Returns the file system's free space.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        super::file::free_bytes_beside(self.file).ok()
    }
}
