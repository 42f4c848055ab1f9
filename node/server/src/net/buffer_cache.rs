//! A short-lived cache of buffers for large requests. Faulting in fresh pages costs more than all
//! copies of a large value together, and a growing buffer is copied repeatedly.

use std::cell::RefCell;

use cairn_host::buffer_budget::BUFFERS;

/// Maximum cached bytes per thread, and the same as a part of the buffer budget.
const CACHED_BYTES_MAX: usize = 256 << 20;
const BUDGET_DIVISOR: u64 = 16;
/// A request gets a cached buffer only once 1/N of its announced size has arrived.
const MIN_RECEIVED_DIVISOR: usize = 16;

/// One thread's idle buffers, each flagged if it was returned since the last sweep.
#[derive(Debug, Default)]
pub(crate) struct LargeBufferCache(RefCell<Vec<(Vec<u8>, bool)>>);

impl LargeBufferCache {
    /// Caches a buffer unless the cache is full.
    pub(crate) fn keep(&self, mut buffer: Vec<u8>) {
        let mut all = self.0.borrow_mut();
        let kept_bytes: usize = all.iter().map(|(buffer, _)| buffer.capacity()).sum();
        let bytes_max = CACHED_BYTES_MAX.min((BUFFERS.limit_bytes() / BUDGET_DIVISOR) as usize);
        if kept_bytes + buffer.capacity() <= bytes_max {
            buffer.clear();
            all.push((buffer, true));
        }
    }

    /// Takes the smallest buffer with one to two times the request's size. Returns `None` until
    /// enough of the request has arrived.
    pub(crate) fn take(&self, arrived_bytes: usize, len_bytes: usize) -> Option<Vec<u8>> {
        if arrived_bytes < len_bytes / MIN_RECEIVED_DIVISOR {
            return None;
        }
        let mut all = self.0.borrow_mut();
        let capacities = all.iter().map(|(buffer, _)| buffer.capacity()).zip(0..);
        let (_, at) = capacities
            .filter(|(capacity, _)| *capacity >= len_bytes && capacity / 2 <= len_bytes)
            .min()?;
        Some(all.swap_remove(at).0)
    }

    /// Frees the buffers that were unused since the last call.
    pub(crate) fn drop_idle(&self) {
        self.0.borrow_mut().retain_mut(|(_, is_recent)| std::mem::take(is_recent));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_reused_by_size_and_freed_when_idle() {
        let buffers = LargeBufferCache::default();
        [400, 150, 120, CACHED_BYTES_MAX]
            .into_iter()
            .for_each(|capacity| buffers.keep(Vec::with_capacity(capacity)));
        assert_eq!(buffers.take(5, 100), None);
        let take =
            |len_bytes| buffers.take(len_bytes / 16, len_bytes).map(|buffer| buffer.capacity());
        assert_eq!([take(100), take(160), take(CACHED_BYTES_MAX)], [Some(120), None, None]);
        buffers.drop_idle();
        assert_eq!(take(100), Some(150));
        buffers.drop_idle();
        assert_eq!(take(400), None);
    }
}
