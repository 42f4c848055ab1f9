//! Tunes how malloc handles freed memory. Used only by the node, but lives here because it is
//! unsafe.

/// Makes malloc reuse large buffers instead of returning them to the OS. Faulting in fresh pages
/// would be half the cost of a 4 MiB value. Each arena may retain `retained_bytes`.
#[cfg(all(target_env = "gnu", not(miri)))]
pub fn reuse_long_buffers(retained_bytes: u64) {
    let retained_bytes = libc::c_int::try_from(retained_bytes).unwrap_or(libc::c_int::MAX);
    for (what, bytes) in
        [(libc::M_MMAP_THRESHOLD, retained_bytes / 3), (libc::M_TRIM_THRESHOLD, retained_bytes)]
    {
        // SAFETY: mallopt takes two integers and may be called at any time; on failure it returns 0
        // and changes nothing.
        unsafe { libc::mallopt(what, bytes) };
    }
}

/// No-op for other allocators.
#[cfg(not(all(target_env = "gnu", not(miri))))]
pub fn reuse_long_buffers(_retained_bytes: u64) {}

/// Returns the free pages inside malloc's arenas to the OS. By itself it returns only their ends.
pub fn release_free_heap() {
    #[cfg(all(target_env = "gnu", not(miri)))]
    // SAFETY: malloc_trim locks each arena, and leaves allocated memory untouched.
    unsafe {
        libc::malloc_trim(0);
    }
}
