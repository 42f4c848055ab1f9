//! An RAII guard for counting activities in progress.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Keeps a counter incremented until dropped.
pub struct CountGuard<'a>(&'a AtomicUsize);

impl CountGuard<'_> {
    /// Increments `count`.
    pub fn begin(count: &AtomicUsize) -> CountGuard<'_> {
        count.fetch_add(1, Ordering::SeqCst);
        CountGuard(count)
    }
}

impl Drop for CountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
