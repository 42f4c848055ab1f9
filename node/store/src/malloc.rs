//! Tunes how malloc handles freed memory. Used only by the node, but lives here because it is
//! unsafe.

/// Makes malloc reuse large buffers instead of returning them to the OS. Faulting in fresh pages
/// would be half the cost of a 4 MiB value. Each of up to `arenas` may retain `retained_bytes`.
#[cfg(all(target_env = "gnu", not(miri)))]
pub fn reuse_long_buffers(arenas: u64, retained_bytes: u64) {
    for (what, value) in [
        (libc::M_ARENA_MAX, arenas),
        (libc::M_MMAP_THRESHOLD, retained_bytes / 3),
        (libc::M_TRIM_THRESHOLD, retained_bytes),
    ] {
        let value = libc::c_int::try_from(value).unwrap_or(libc::c_int::MAX);
        // SAFETY: mallopt takes two integers and may be called at any time; on failure it returns 0
        // and changes nothing.
        unsafe { libc::mallopt(what, value) };
    }
}

/// No-op for other allocators.
#[cfg(not(all(target_env = "gnu", not(miri))))]
pub fn reuse_long_buffers(_arenas: u64, _retained_bytes: u64) {}

/// Returns the free pages inside malloc's arenas to the OS. By itself it returns only their ends.
pub fn release_free_heap() {
    #[cfg(all(target_env = "gnu", not(miri)))]
    // SAFETY: malloc_trim locks each arena, and leaves allocated memory untouched.
    unsafe {
        libc::malloc_trim(0);
    }
}
