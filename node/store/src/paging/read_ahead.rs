//! Read-ahead for traversals that may block: one round trip to the disk serves many blocks.

use super::PROBE;
use crate::heap::Offset;
use crate::persist::Mem;

/// Maximum round trips per read-ahead. Whatever is still missing is read by page faults.
const ROUNDS_MAX: usize = 8;
/// The first and the largest window of a walk, in elements.
const WINDOW_MIN: u64 = 8;
const WINDOW_MAX: u64 = 4096;

impl Mem {
    /// Probes `work` and fetches its pages until none is missing. Does nothing within a probe, which
    /// must not block, or unless the pool is paged.
    #[inline]
    pub fn read_ahead(&self, work: impl Fn()) {
        if self.is_paged() {
            self.fetch_pages_of(&work);
        }
    }

    /// Reads ahead the blocks at these offsets.
    #[inline]
    pub(crate) fn read_blocks_ahead(&self, blocks: impl Iterator<Item = Offset> + Clone) {
        self.read_ahead(|| blocks.clone().for_each(|block| self.want(block)));
    }

    #[cold]
    fn fetch_pages_of(&self, work: &dyn Fn()) {
        let cache = self.media().page_cache().filter(|_| PROBE.with_borrow(Option::is_none));
        let Some(cache) = cache else { return };
        for _ in 0..ROUNDS_MAX {
            let Err(missing) = self.probe(work) else { return };
            cache.fetch(missing);
        }
    }
}

/// The read-ahead window of a walk whose length is unknown. It grows with the elements visited, so
/// a short walk reads little in vain, and a long one needs few round trips.
#[derive(Default)]
pub(crate) struct Window {
    visited: u64,
    covered: u64,
}

impl Window {
    /// Counts a visited element of a walk that began at rank `first`. Returns the ranks to read
    /// ahead, when the previous ones are used up.
    pub(crate) fn advance(&mut self, first: u64, reverse: bool) -> Option<std::ops::Range<u64>> {
        self.visited += 1;
        if self.visited < self.covered.max(2) {
            return None;
        }
        self.covered = self.visited + (4 * self.visited).clamp(WINDOW_MIN, WINDOW_MAX);
        let behind = |count: u64| (first + 1).saturating_sub(count);
        Some(match reverse {
            true => behind(self.covered)..behind(self.visited),
            false => first + self.visited..first + self.covered,
        })
    }
}
