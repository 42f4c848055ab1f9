//! The allocator's handling of memory that is free again. This module is here because setting that is unsafe. Only the
//! node sets it.

/// Blocks up to this length come from memory that the process has.
#[cfg(target_env = "gnu")]
const REUSED_MAX: libc::c_int = 16 << 20;
/// So much of that stays with each of its arenas.
#[cfg(target_env = "gnu")]
const KEPT_MAX: libc::c_int = 48 << 20;

/// Has the buffers of long values used again. Each was given back to the system before, and cost fresh pages the next
/// time: half of what a value of 4 MiB took.
#[cfg(all(target_env = "gnu", not(miri)))]
pub fn reuse_long_buffers() {
    for (what, bytes) in [(libc::M_MMAP_THRESHOLD, REUSED_MAX), (libc::M_TRIM_THRESHOLD, KEPT_MAX)]
    {
        // SAFETY: mallopt takes two numbers and any time; it answers 0 where it keeps what it had.
        unsafe { libc::mallopt(what, bytes) };
    }
}

/// Other allocators have ways of their own.
#[cfg(not(all(target_env = "gnu", not(miri))))]
pub fn reuse_long_buffers() {}
