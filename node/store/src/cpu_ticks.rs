//! The CPU's timestamp counter. Used only by the node, but lives here because reading it is unsafe.

/// Reads the counter. Returns `None` on platforms without an unprivileged one.
#[cfg(all(target_arch = "x86_64", not(miri)))]
#[inline]
pub fn ticks() -> Option<u64> {
    // SAFETY: RDTSC reads a register and has no other effect. A kernel forbids it only to a process that
    // has asked for that (PR_SET_TSC), and this one does not.
    Some(unsafe { std::arch::x86_64::_rdtsc() })
}

/// Reads the counter. Returns `None` on platforms without an unprivileged one.
#[cfg(not(all(target_arch = "x86_64", not(miri))))]
pub fn ticks() -> Option<u64> {
    None
}
