//! Non-temporal copies, which bypass the CPU caches. An ordinary store first reads its cache line
//! and evicts another. For large values written to the log and the pool, that costs as much as the
//! copy itself.

/// Minimum size of a non-temporal write. Smaller data is likely to be read again soon.
pub(crate) const THRESHOLD_BYTES: usize = 16 << 10;

const LINE: usize = super::cache_lines::LINE as usize;

/// Copies `bytes` to `to`. The copy is ordered before any later store.
///
/// # Safety
/// As [`std::ptr::copy_nonoverlapping`].
pub(crate) unsafe fn copy(bytes: &[u8], to: *mut u8) {
    // Stream only whole cache lines, since the CPU must read a partially written line anyway.
    let (head, rest) = bytes.split_at((to.addr().wrapping_neg() % LINE).min(bytes.len()));
    let (lines, tail) = rest.split_at(rest.len() / LINE * LINE);
    // SAFETY: the three parts cover exactly the range that the caller guarantees, and the second is
    // aligned to a cache line.
    unsafe {
        std::ptr::copy_nonoverlapping(head.as_ptr(), to, head.len());
        stream(lines, to.add(head.len()));
        fence();
        std::ptr::copy_nonoverlapping(tail.as_ptr(), to.add(head.len() + lines.len()), tail.len());
    }
}

/// Copies whole cache lines. A [`fence`] is required before they are read.
///
/// # Safety
/// As [`std::ptr::copy_nonoverlapping`]. `to` must also be aligned to a cache line.
#[inline]
unsafe fn stream(lines: &[u8], to: *mut u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    {
        use std::arch::x86_64::{__m128i, _mm_loadu_si128, _mm_stream_si128};
        let (from, to) = (lines.as_ptr().cast::<__m128i>(), to.cast::<__m128i>());
        for at in 0..lines.len() / size_of::<__m128i>() {
            // SAFETY: the caller guarantees the range and its alignment. Every x86-64 CPU has these
            // instructions.
            unsafe { _mm_stream_si128(to.add(at), _mm_loadu_si128(from.add(at))) };
        }
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    // SAFETY: guaranteed by the caller.
    unsafe {
        std::ptr::copy_nonoverlapping(lines.as_ptr(), to, lines.len());
    }
}

#[inline]
fn fence() {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: every x86-64 has this instruction.
    unsafe {
        std::arch::x86_64::_mm_sfence();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_exact_for_any_length_and_alignment() {
        const MOST: usize = 300;
        let bytes: Vec<u8> = (0..MOST).map(|at| (at % 251) as u8 + 1).collect();
        for (at, len) in (0..LINE).flat_map(|at| (0..=MOST).map(move |len| (at, len))) {
            let (mut found, mut wanted) = ([0; MOST + 100], [0; MOST + 100]);
            // SAFETY: `found` has at least `len` bytes after every offset tested.
            unsafe { copy(&bytes[..len], found.as_mut_ptr().add(at)) };
            wanted[at..at + len].copy_from_slice(&bytes[..len]);
            assert!(found == wanted, "{len} bytes at {at}");
        }
    }
}
