//! Page cache control for a pool on disk: residency checks, batched reads and eviction.
//!
//! All of this is advisory. A wrong answer costs a page fault or a needless read, and changes no
//! data.

use super::mmap::Map;
use super::page_usage::PageUsage;
use crate::layout::pool::{PAGE, SLAB};
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// Maximum pages per advice call. The kernel caps each at its read-ahead size, 128 KiB on most
/// disks.
const RUN_PAGES_MAX: usize = 32;
/// Reused pages are reported in batches of this size.
const REPORTED_PAGES_MAX: usize = 1024;

/// A handle to the page cache of a shared file mapping. Pages are identified by number.
#[derive(Clone, Copy)]
pub struct PageCache<'a> {
    pub(super) file: &'a File,
    pub(super) map: &'a Map,
    pub(super) usage: &'a PageUsage,
    pub(super) direct_file: &'a OnceLock<Option<File>>,
    pub(super) len_bytes: u64,
}

impl<'a> PageCache<'a> {
    /// Returns the file as opened for direct reads, if its file system supports them.
    pub(crate) fn direct_file(&self) -> Option<&'a File> {
        self.direct_file.get_or_init(|| super::direct_io::reopen(self.file).ok()).as_ref()
    }

    /// Whether a byte range can be read without disk I/O. Appends its non-resident pages to
    /// `missing`.
    pub(crate) fn is_resident(&self, offset: u64, len_bytes: u64, missing: &mut Vec<u64>) -> bool {
        let pages = self.pages_of(offset, len_bytes);
        pages.clone().all(|page| self.usage.is_recent(page)) || self.query(pages, missing)
    }

    fn query(&self, pages: Range<u64>, missing: &mut Vec<u64>) -> bool {
        const PAGES_PER_CALL: u64 = 16;
        let before = missing.len();
        for first in pages.clone().step_by(PAGES_PER_CALL as usize) {
            let mut states = [1; PAGES_PER_CALL as usize];
            let states = &mut states[..(pages.end - first).min(PAGES_PER_CALL) as usize];
            let _ = self.map.query_resident(first * PAGE, states);
            for (page, state) in (first..).zip(states) {
                if *state & 1 == 0 {
                    missing.push(page);
                } else if !self.usage.is_recent(page) {
                    self.usage.note_reuse(page);
                }
            }
        }
        missing.len() == before
    }

    /// Returns the non-resident pages of a byte range.
    pub fn missing(&self, offset: u64, len_bytes: u64) -> Vec<u64> {
        let pages = self.pages_of(offset, len_bytes);
        let mut states = vec![1; pages.clone().count()];
        let _ = self.map.query_resident(pages.start * PAGE, &mut states);
        pages.zip(states).filter(|(_, state)| state & 1 == 0).map(|(page, _)| page).collect()
    }

    /// Reads and maps `pages`, issuing all requests before waiting for any.
    pub fn fetch(&self, mut pages: Vec<u64>) {
        self.request(&mut pages);
        self.wait(&pages);
    }

    /// Sorts `pages`, removes duplicates, and starts to read them.
    pub fn request(&self, pages: &mut Vec<u64>) {
        pages.retain(|&page| page < self.len_bytes / PAGE);
        pages.sort_unstable();
        pages.dedup();
        for run in runs(pages) {
            self.map.advise(run.start, run.end - run.start, libc::MADV_WILLNEED);
        }
        self.usage.note_turnover(pages.len() as u64);
    }

    /// Waits for [requested](Self::request) pages, and maps them.
    pub fn wait(&self, pages: &[u64]) {
        self.usage.expire_period(self.len_bytes / PAGE);
        // Wait in reverse order: the last request usually completes last, so this thread sleeps
        // only once.
        for run in runs(pages).rev() {
            self.map.advise(run.start, run.end - run.start, libc::MADV_POPULATE_READ);
        }
        pages.iter().for_each(|page| self.usage.note_use(*page));
    }

    /// Tells the kernel which pages have been reused, if enough others have been read since the last
    /// time. Can take long, and wait for the disk.
    pub fn report_reuse(&self) {
        let mut reused = self.usage.take_reused(self.len_bytes / PAGE).peekable();
        while reused.peek().is_some() {
            for run in runs(&Vec::from_iter(reused.by_ref().take(REPORTED_PAGES_MAX))) {
                // Unlike a load, this counts as an access.
                self.map.advise(run.start, run.end - run.start, libc::MADV_POPULATE_READ);
            }
        }
    }

    /// Gives a free slab pages in memory without reading its obsolete contents, as a store would.
    pub(crate) fn prepare_free_slab(&self, offset: u64) {
        static ZEROS: [u8; SLAB as usize] = [0; SLAB as usize];
        // If this fails, the stores fault their pages in.
        if self.file.write_all_at(&ZEROS, offset).is_ok() {
            self.map.advise(offset, SLAB, libc::MADV_POPULATE_WRITE);
        }
        self.usage.note_turnover(SLAB / PAGE);
    }

    /// Evicts pages, given in ascending order. The kernel keeps dirty ones.
    pub fn evict(&self, pages: &[u64]) {
        for run in runs(pages) {
            // The mapping is shared, so unmapped pages keep their contents.
            self.map.advise(run.start, run.end - run.start, libc::MADV_DONTNEED);
        }
        let (Some(first), Some(last)) = (pages.first(), pages.last()) else { return };
        let (offset, len) =
            ((first * PAGE) as libc::off_t, ((last + 1 - first) * PAGE) as libc::off_t);
        // Other pages in the range stay cached while they are mapped.
        // SAFETY: the descriptor is open, and the call is only advisory.
        unsafe {
            libc::posix_fadvise(self.file.as_raw_fd(), offset, len, libc::POSIX_FADV_DONTNEED)
        };
    }

    /// Starts a period of [`PageUsage`], for a page cache of `cache_bytes`.
    pub(crate) fn start_period(&self, cache_bytes: u64) {
        self.usage.start_period(cache_bytes, self.len_bytes / PAGE);
    }

    /// Returns the page numbers of a byte range, clamped to the file's length.
    fn pages_of(&self, offset: u64, len_bytes: u64) -> Range<u64> {
        offset / PAGE..offset.saturating_add(len_bytes).min(self.len_bytes).div_ceil(PAGE)
    }
}

/// What the calling thread has read from disks since it started.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadReads {
    /// Page faults that waited for a disk.
    pub major_faults: u64,
    /// Bytes read, including read-ahead.
    pub bytes: u64,
}

impl ThreadReads {
    /// Returns the current counts.
    pub fn now() -> ThreadReads {
        // SAFETY: `rusage` is plain data, for which all zeros is a valid value.
        let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: `usage` is writable. The call cannot fail with these arguments.
        unsafe { libc::getrusage(libc::RUSAGE_THREAD, &mut usage) };
        ThreadReads { major_faults: usage.ru_majflt as u64, bytes: usage.ru_inblock as u64 * 512 }
    }
}

/// Groups consecutive pages into byte ranges.
fn runs(pages: &[u64]) -> impl DoubleEndedIterator<Item = Range<u64>> {
    let runs = pages.chunk_by(|page, next| page + 1 == *next);
    let runs = runs.flat_map(|run| run.chunks(RUN_PAGES_MAX));
    runs.map(|run| run[0] * PAGE..(run[0] + run.len() as u64) * PAGE)
}
