//! Access to a *paged* pool: one that is larger than memory.
//!
//! A page fault reads one page, and blocks everyone who waits for its thread or its locks. So work
//! first runs as a *probe*, in which reading a non-resident block fails and records its pages. The
//! caller fetches them together, without a lock, and probes again. Any read-only traversal can thus
//! serve as its own prefetcher.
//!
//! Probes hook into [`Mem::verify`], which precedes the use of every block. A pool in memory pays
//! nothing for them.

mod direct_reads;
mod read_ahead;
mod row_cache;
#[cfg(all(test, not(miri)))]
mod tests;

pub(crate) use direct_reads::RecentReads;
pub use direct_reads::{DIRECT_READ_BYTES_MIN, DirectCopy, release_idle_buffers};
pub(crate) use read_ahead::Window;
pub(crate) use row_cache::{BlobId, RowReader};
pub use row_cache::{CACHED_ROW_BYTES_MAX, RowCache};

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::alloc::slab_of;
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::{CLASS_BYTES, PAGE};
use crate::persist::Mem;

/// A probe ends once it has found this many missing pages: 16 MiB.
const PROBE_PAGES_MAX: usize = 4096;

/// Non-resident pages, by number.
pub type MissingPages = Vec<u64>;

/// The probe that a thread is running.
struct Probe {
    /// The address of the pool's [`Mem`].
    pool: usize,
    /// The work's result will be used, so it must verify checksums.
    is_final: bool,
    /// The work ends once so many pages are missing.
    pages_max: usize,
    missing: MissingPages,
}

thread_local! {
    static PROBE: RefCell<Option<Probe>> = const { RefCell::new(None) };
}

/// The payload with which a probe unwinds.
struct ProbeEnded;

impl Mem {
    /// Runs read-only `work` to find the pages that it lacks. Reading them fails with
    /// [`StoreError::NotResident`]; work that continues finds more of them at once. Checksums are not
    /// verified, so the result is only a hint.
    ///
    /// # Errors
    /// The missing pages.
    pub fn probe<T>(&self, work: impl FnOnce() -> T) -> std::result::Result<T, MissingPages> {
        self.probe_some(PROBE_PAGES_MAX, work)
    }

    /// Like [`Self::probe`], for work that would go on for long: ends it by unwinding once `pages_max`
    /// are missing.
    ///
    /// # Errors
    /// The missing pages.
    pub fn probe_some<T>(
        &self,
        pages_max: usize,
        work: impl FnOnce() -> T,
    ) -> std::result::Result<T, MissingPages> {
        self.run_probe((false, pages_max), work)
    }

    /// Runs read-only `work`, unless it needs the disk. It is then ended by unwinding, so it never
    /// sees a failed read.
    pub fn if_resident<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        self.run_probe((true, 1), work).ok()
    }

    fn run_probe<T>(
        &self,
        (is_final, pages_max): (bool, usize),
        work: impl FnOnce() -> T,
    ) -> std::result::Result<T, MissingPages> {
        let outer = PROBE.replace(Some(Probe {
            pool: self.id(),
            is_final,
            pages_max,
            missing: Vec::new(),
        }));
        let ended = catch_unwind(AssertUnwindSafe(work));
        let missing = PROBE.replace(outer).map_or_else(Vec::new, |probe| probe.missing);
        match ended {
            Err(panic) if !panic.is::<ProbeEnded>() => resume_unwind(panic),
            Ok(result) if missing.is_empty() => Ok(result),
            _ => Err(missing),
        }
    }

    /// Gives the pool extra capacity, in eighths of its limit, for the holes that make its writes
    /// cheap.
    pub fn set_spare_eighths(&self, eighths: u64) {
        self.spare_eighths.store(eighths, std::sync::atomic::Ordering::Relaxed);
    }

    /// Sets whether a pool that fits in RAM has enough of it to [keep its holes](Self::keeps_holes).
    pub fn set_roomy(&self, is_roomy: bool) {
        self.is_roomy.store(is_roomy, std::sync::atomic::Ordering::Relaxed);
    }

    /// Whether the pool leaves small holes unfilled, so that a checkpoint has fewer pages to write.
    pub(crate) fn keeps_holes(&self) -> bool {
        self.is_paged() || self.is_roomy.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Within a probe, checks that a range is resident. Returns whether the block's checksum matters.
    ///
    /// # Errors
    /// [`StoreError::NotResident`].
    pub(crate) fn check_resident(&self, at: Offset, len_bytes: usize) -> Result<bool> {
        self.check_range(at, len_bytes as u64, || 0)
    }

    /// Within a probe, checks that a block's header is resident. If not, all of the block is wanted:
    /// `len_bytes`, or a guess.
    ///
    /// # Errors
    /// [`StoreError::NotResident`].
    #[cold]
    #[inline(never)]
    pub(crate) fn check_header(&self, at: Offset, len_bytes: Option<usize>) -> Result<()> {
        let len_bytes = || len_bytes.map_or_else(|| block_bytes_max(at), |len| len as u64);
        if self.is_paged() { self.check_range(at, 1, len_bytes).map(drop) } else { Ok(()) }
    }

    fn check_range(&self, at: Offset, len: u64, wanted_len: impl FnOnce() -> u64) -> Result<bool> {
        PROBE.with_borrow_mut(|probe| {
            let probe = probe.as_mut().filter(|probe| probe.pool == self.id());
            let Some((probe, cache)) = probe.and_then(|it| Some((it, self.media().page_cache()?)))
            else {
                return Ok(true);
            };
            if cache.is_resident(at, len, &mut probe.missing) {
                return Ok(probe.is_final);
            }
            probe.missing.extend(at / PAGE + 1..(at + wanted_len()).div_ceil(PAGE));
            if probe.missing.len() >= probe.pages_max {
                resume_unwind(Box::new(ProbeEnded));
            }
            Err(StoreError::NotResident)
        })
    }

    /// Within a probe, records the pages of the block at `at`, unless its header is resident.
    pub(crate) fn want(&self, at: Offset) {
        let _ = self.check_header(at, None);
    }
}

/// Guesses the size of a block without reading it, so that one request can fetch all of it. Its class
/// must divide its position in the slab. Many large classes are multiples of medium ones, and the
/// smaller guess costs less when it is wrong.
fn block_bytes_max(at: Offset) -> u64 {
    const MEDIUM_BYTES: std::ops::RangeInclusive<u64> = 512..=2048;
    let Some((_, within @ 1..)) = slab_of(at) else { return 0 };
    let sizes = CLASS_BYTES.iter().rev().map(|bytes| u64::from(*bytes));
    let mut possible = sizes.filter(|bytes| within.is_multiple_of(*bytes));
    let medium = possible.clone().find(|bytes| MEDIUM_BYTES.contains(bytes));
    medium.or_else(|| possible.next()).unwrap_or(0)
}
