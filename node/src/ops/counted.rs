//! An RAII guard for counting activities in progress.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Keeps a counter incremented until dropped.
pub struct Counted<'a>(&'a AtomicUsize);

impl Counted<'_> {
    /// Increments `count`.
    pub fn begin(count: &AtomicUsize) -> Counted<'_> {
        count.fetch_add(1, Ordering::SeqCst);
        Counted(count)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
