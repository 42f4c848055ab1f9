//! Page cache control for a pool on disk: residency checks, batched reads and eviction.
//!
//! All of this is advisory. A wrong answer costs a page fault or a needless read, and changes no
//! data.

use super::mmap::Map;
use crate::layout::pool::PAGE;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Maximum pages per advice call. The kernel caps each at its read-ahead size, 128 KiB on most
/// disks.
const RUN_PAGES_MAX: usize = 32;

/// A lazily allocated bitmap of pages recently seen resident, to save system calls.
#[derive(Default)]
pub(super) struct ResidencyCache {
    words: OnceLock<Box<[AtomicU64]>>,
    exceeds_memory: AtomicBool,
}

/// A handle to the page cache of a shared file mapping. Pages are identified by number.
#[derive(Clone, Copy)]
pub struct PageCache<'a> {
    pub(super) file: &'a File,
    pub(super) map: &'a Map,
    pub(super) seen: &'a ResidencyCache,
    pub(super) len_bytes: u64,
}

impl PageCache<'_> {
    /// Whether a byte range can be read without disk I/O. Appends its non-resident pages to
    /// `missing`.
    pub(crate) fn is_resident(&self, offset: u64, len_bytes: u64, missing: &mut Vec<u64>) -> bool {
        let before = missing.len();
        missing
            .extend(self.pages_of(offset, len_bytes).filter(|&page| !self.is_page_resident(page)));
        missing.len() == before
    }

    fn is_page_resident(&self, page: u64) -> bool {
        let (word, bit) = self.bit_of(page);
        if word.load(Ordering::Relaxed) & bit != 0 {
            return true;
        }
        let mut state = [1];
        let _ = self.map.query_resident(page * PAGE, &mut state);
        if state[0] & 1 == 1 {
            word.fetch_or(bit, Ordering::Relaxed);
        }
        state[0] & 1 == 1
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
        pages.retain(|&page| page < self.len_bytes / PAGE);
        pages.sort_unstable();
        pages.dedup();
        for run in runs(&pages) {
            self.map.advise(run.start, run.end - run.start, libc::MADV_WILLNEED);
        }
        // Wait in reverse order: the last request usually completes last, so this thread sleeps
        // only once.
        for run in runs(&pages).rev() {
            self.map.advise(run.start, run.end - run.start, libc::MADV_POPULATE_READ);
        }
        for (word, bit) in pages.iter().map(|&page| self.bit_of(page)) {
            word.fetch_or(bit, Ordering::Relaxed);
        }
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

    /// Sets whether the pool exceeds memory. Only then do readers check for missing pages.
    pub fn set_exceeds_memory(&self, exceeds_memory: bool) {
        self.seen.exceeds_memory.store(exceeds_memory, Ordering::Relaxed);
    }

    pub(crate) fn exceeds_memory(&self) -> bool {
        self.seen.exceeds_memory.load(Ordering::Relaxed)
    }

    /// Clears the residency bitmap, since the kernel evicts pages without notice.
    pub fn reset_residency(&self) {
        let Some(words) = self.seen.words.get() else { return };
        let used = (self.len_bytes / PAGE).div_ceil(64) as usize;
        words.iter().take(used).for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// Returns the page numbers of a byte range, clamped to the file's length.
    fn pages_of(&self, offset: u64, len_bytes: u64) -> Range<u64> {
        offset / PAGE..offset.saturating_add(len_bytes).min(self.len_bytes).div_ceil(PAGE)
    }

    fn bit_of(&self, page: u64) -> (&AtomicU64, u64) {
        let count = (self.map.bytes() as u64 / PAGE).div_ceil(64);
        let words = self.seen.words.get_or_init(|| (0..count).map(|_| AtomicU64::new(0)).collect());
        (&words[(page / 64) as usize], 1 << (page % 64))
    }
}

/// Groups consecutive pages into byte ranges.
fn runs(pages: &[u64]) -> impl DoubleEndedIterator<Item = Range<u64>> {
    let runs = pages.chunk_by(|page, next| page + 1 == *next);
    let runs = runs.flat_map(|run| run.chunks(RUN_PAGES_MAX));
    runs.map(|run| run[0] * PAGE..(run[0] + run.len() as u64) * PAGE)
}
