//! Copies that go around the processor's caches. An ordinary store first reads the line that it changes, and pushes
//! another line out. For long values on their way into the log and the pool, that takes as long as the copy itself.

use crc32fast::Hasher;

/// Bytes of one write from which it goes around the caches. A shorter one is likely to be read again soon.
pub(crate) const FROM_BYTES: usize = 16 << 10;

/// Bytes that are summed before they are copied. So few are still on their way to memory while the next are summed,
/// and the checksum costs less than half.
const STEP_BYTES: usize = 4 << 10;

const LINE: usize = super::lines::LINE as usize;

/// Copies `bytes` to `to`, and adds them to `crc`. All of them are stored before any store that follows.
///
/// # Safety
/// As [`std::ptr::copy_nonoverlapping`].
pub(crate) unsafe fn copy_summed(bytes: &[u8], to: *mut u8, crc: &mut Hasher) {
    // Only whole lines are streamed: the processor would have to read the others all the same.
    let (head, rest) = bytes.split_at((to.addr().wrapping_neg() % LINE).min(bytes.len()));
    let (lines, tail) = rest.split_at(rest.len() / LINE * LINE);
    crc.update(head);
    // SAFETY: the three parts cover `bytes`, and so the range that the caller vouches for. Each step begins at a line.
    unsafe {
        std::ptr::copy_nonoverlapping(head.as_ptr(), to, head.len());
        let mut to = to.add(head.len());
        for step in lines.chunks(STEP_BYTES) {
            crc.update(step);
            stream(step, to);
            to = to.add(step.len());
        }
        fence();
        std::ptr::copy_nonoverlapping(tail.as_ptr(), to, tail.len());
    }
    crc.update(tail);
}

/// Copies whole lines. A [`fence`] must follow before anybody reads them.
///
/// # Safety
/// As [`std::ptr::copy_nonoverlapping`]; `to` is the beginning of a line.
#[inline]
unsafe fn stream(lines: &[u8], to: *mut u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    {
        use std::arch::x86_64::{__m128i, _mm_loadu_si128, _mm_stream_si128};
        let (from, to) = (lines.as_ptr().cast::<__m128i>(), to.cast::<__m128i>());
        for at in 0..lines.len() / size_of::<__m128i>() {
            // SAFETY: the caller vouches for the range and its alignment. Every x86-64 has these instructions.
            unsafe { _mm_stream_si128(to.add(at), _mm_loadu_si128(from.add(at))) };
        }
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    // SAFETY: the caller vouches for it.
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
    fn any_length_arrives_at_any_place_and_nothing_beside_it() {
        const MOST: usize = 2 * STEP_BYTES + 100;
        let bytes: Vec<u8> = (0..MOST).map(|at| (at % 251) as u8 + 1).collect();
        let lengths = || (0..=200).chain(MOST - 200..=MOST);
        for (at, len) in (0..LINE).flat_map(|at| lengths().map(move |len| (at, len))) {
            let (mut found, mut wanted) = ([0; MOST + 100], [0; MOST + 100]);
            let mut crc = Hasher::new();
            // SAFETY: `found` has room for all bytes behind any of these places.
            unsafe { copy_summed(&bytes[..len], found.as_mut_ptr().add(at), &mut crc) };
            wanted[at..at + len].copy_from_slice(&bytes[..len]);
            assert!(found == wanted, "{len} bytes at {at}");
            assert_eq!(crc.finalize(), crc32fast::hash(&bytes[..len]), "{len} bytes at {at}");
        }
    }
}
