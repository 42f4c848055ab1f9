//! Tunes how malloc handles freed memory. Used only by the node, but lives here because it is
//! unsafe.

/// Allocations up to this size come from the heap instead of `mmap`.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD_BYTES: libc::c_int = 16 << 20;
/// Free memory that each arena may retain.
#[cfg(target_env = "gnu")]
const TRIM_THRESHOLD_BYTES: libc::c_int = 48 << 20;

/// Makes malloc reuse large buffers instead of returning them to the OS. Faulting in fresh pages
/// would be half the cost of a 4 MiB value.
#[cfg(all(target_env = "gnu", not(miri)))]
pub fn reuse_long_buffers() {
    for (what, bytes) in [
        (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES),
        (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES),
    ] {
        // SAFETY: mallopt takes two integers and may be called at any time; on failure it returns 0
        // and changes nothing.
        unsafe { libc::mallopt(what, bytes) };
    }
}

/// No-op for other allocators.
#[cfg(not(all(target_env = "gnu", not(miri))))]
pub fn reuse_long_buffers() {}
