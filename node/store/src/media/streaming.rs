//! Copies that go around the processor's caches. An ordinary store first reads the line that it changes, and pushes
//! another line out. For long values on their way into the log and the pool, that takes as long as the copy itself.

/// Bytes of one write from which it goes around the caches. A shorter one is likely to be read again soon.
pub(crate) const FROM_BYTES: usize = 128 << 10;

/// Copies `bytes` to `to`. All of them are stored before any store that follows.
///
/// # Safety
/// As [`std::ptr::copy_nonoverlapping`].
#[cfg(all(target_arch = "x86_64", not(miri)))]
pub(crate) unsafe fn copy(bytes: &[u8], to: *mut u8) {
    use std::arch::x86_64::{__m128i, _mm_loadu_si128, _mm_sfence, _mm_stream_si128};
    const LINE: usize = super::lines::LINE as usize;
    // Only whole lines are streamed: the processor would have to read the others all the same.
    let (head, rest) = bytes.split_at((to.addr().wrapping_neg() % LINE).min(bytes.len()));
    let (lines, tail) = rest.split_at(rest.len() / LINE * LINE);
    // SAFETY: the three parts cover `bytes`, and so the range that the caller vouches for. The streamed part begins
    // at a line, so its stores are aligned. Every x86-64 has these instructions.
    unsafe {
        std::ptr::copy_nonoverlapping(head.as_ptr(), to, head.len());
        let (from, to) = (lines.as_ptr().cast::<__m128i>(), to.add(head.len()));
        for at in 0..lines.len() / size_of::<__m128i>() {
            _mm_stream_si128(to.cast::<__m128i>().add(at), _mm_loadu_si128(from.add(at)));
        }
        _mm_sfence();
        std::ptr::copy_nonoverlapping(tail.as_ptr(), to.add(lines.len()), tail.len());
    }
}

/// An ordinary copy, on other processors.
///
/// # Safety
/// As [`std::ptr::copy_nonoverlapping`].
#[cfg(not(all(target_arch = "x86_64", not(miri))))]
pub(crate) unsafe fn copy(bytes: &[u8], to: *mut u8) {
    // SAFETY: the caller vouches for it.
    unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len()) };
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_length_arrives_at_any_place_and_nothing_beside_it() {
        let bytes: Vec<u8> = (1..=200).collect();
        for (at, len) in (0..64).flat_map(|at| (0..=200).map(move |len| (at, len))) {
            let (mut found, mut wanted) = ([0; 300], [0; 300]);
            // SAFETY: `found` has room for 200 bytes behind any of these places.
            unsafe { super::copy(&bytes[..len], found.as_mut_ptr().add(at)) };
            wanted[at..at + len].copy_from_slice(&bytes[..len]);
            assert_eq!(found, wanted, "{len} bytes at {at}");
        }
    }
}
