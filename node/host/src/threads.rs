//! Creates the node's threads.

use std::collections::BTreeMap;
use std::thread::Builder;

use cairn_lua::STACK_BYTES;
use parking_lot::Mutex;

/// Returns a thread builder with enough stack for scripts, which any thread that drives a replica
/// may run.
pub fn named(name: impl Into<String>) -> Builder {
    Builder::new().name(name.into()).stack_size(STACK_BYTES)
}

/// Runs `work` on all items, on up to 64 threads including this one, so that their waits for I/O
/// overlap. The results are in the order of the items.
pub fn map_concurrently<T: Send, R: Send>(
    name: &str,
    items: Vec<T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    const THREADS_MAX: usize = 64;
    let thread_count = items.len().min(THREADS_MAX);
    let queue = Mutex::new(items.into_iter().enumerate());
    let results = Mutex::new(BTreeMap::new());
    let drain = || {
        for (position, item) in std::iter::from_fn(|| queue.lock().next()) {
            let result = work(item);
            results.lock().insert(position, result);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..thread_count {
            // If it cannot be spawned, the other threads do its work.
            let _ = named(name).spawn_scoped(scope, drain);
        }
        drain();
    });
    results.into_inner().into_values().collect()
}
