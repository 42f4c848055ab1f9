//! Writes the short parts of a reply with stores of fixed size.
//!
//! Appending a header, a string and CRLF to a vector takes three capacity checks and a call to
//! `memcpy`. A window takes one check. Its stores may pass the end of the text.

use crate::number::{Decimal, FOUR_DIGITS};

/// The longest string that [`Window::short_bytes`] takes.
pub(super) const SHORT_BYTES_MAX: usize = 32;

/// `N` bytes at the end of a reply, of which `len` are text.
pub(super) struct Window<'a, const N: usize> {
    bytes: &'a mut [u8; N],
    len: usize,
}

impl<const N: usize> Window<'_, N> {
    /// Appends the text that `fill` writes, and CRLF.
    #[inline(always)]
    pub(super) fn append(out: &mut Vec<u8>, fill: impl FnOnce(&mut Window<'_, N>)) {
        let start = out.len();
        out.extend_from_slice(&[0; N]);
        let mut window = Window { bytes: out.last_chunk_mut().expect("just appended"), len: 0 };
        fill(&mut window);
        window.store(*b"\r\n", 2);
        let end = start + window.len;
        out.truncate(end);
    }

    /// Stores `bytes`, of which the first `len` are text.
    #[inline(always)]
    pub(super) fn store<const M: usize>(&mut self, bytes: [u8; M], len: usize) {
        self.bytes[self.len..][..M].copy_from_slice(&bytes);
        self.len += len;
    }

    /// Starts a bulk string of fewer than 100 bytes.
    #[inline(always)]
    pub(super) fn bulk_header(&mut self, len: usize) {
        if len < 10 {
            return self.store([b'$', b'0' + len as u8, b'\r', b'\n'], 4);
        }
        let [.., tens, ones] = FOUR_DIGITS[len];
        self.store(*b"$", 1);
        self.store([tens, ones], 2);
        self.store(*b"\r\n", 2);
    }

    /// Writes a number, which needs up to 24 bytes of the window.
    #[inline(always)]
    pub(super) fn decimal(&mut self, number: Decimal) {
        self.store(number.head.to_le_bytes(), number.head_len);
        if number.tail_len > 0 {
            self.store(number.tail[0].to_le_bytes(), 8);
            self.store(number.tail[1].to_le_bytes(), number.tail_len - 8);
        }
    }

    /// Copies up to [`SHORT_BYTES_MAX`] bytes.
    #[inline(always)]
    pub(super) fn short_bytes(&mut self, bytes: &[u8]) {
        match bytes.len() {
            16.. => self.both_ends::<16>(bytes),
            8.. => self.both_ends::<8>(bytes),
            4.. => self.both_ends::<4>(bytes),
            2.. => self.both_ends::<2>(bytes),
            _ => self.both_ends::<1>(bytes),
        }
    }

    /// Copies `M` to `2 * M` bytes with two stores, which may overlap.
    #[inline(always)]
    fn both_ends<const M: usize>(&mut self, bytes: &[u8]) {
        if let (Some(first), Some(last)) = (bytes.first_chunk::<M>(), bytes.last_chunk::<M>()) {
            self.store(*first, bytes.len() - M);
            self.store(*last, M);
        }
    }
}
