//! LZF, Redis's string compression: literal runs and back references.

use super::{RdbError, split};

/// Maximum bytes allocated up front, since the declared uncompressed length is untrusted.
const PREALLOC_BYTES_MAX: u64 = 64 << 10;

/// Decompresses into `out`, replacing its contents. The result must be `len` bytes. The buffer
/// grows only as data is produced.
pub(super) fn decompress(mut packed: &[u8], len: u64, out: &mut Vec<u8>) -> Result<(), RdbError> {
    out.clear();
    out.reserve(len.min(PREALLOC_BYTES_MAX) as usize);
    while let Some((&control, tail)) = packed.split_first() {
        packed = tail;
        if control < 32 {
            out.extend_from_slice(split(&mut packed, usize::from(control) + 1)?);
        } else {
            let mut count = usize::from(control >> 5) + 2;
            if count == 9 {
                count += usize::from(split(&mut packed, 1)?[0]);
            }
            let back = usize::from(control & 31) << 8 | usize::from(split(&mut packed, 1)?[0]);
            let from = out.len().checked_sub(back + 1).ok_or(RdbError::Malformed)?;
            // A back reference may overlap its own output.
            while count > 0 {
                let now = count.min(out.len() - from);
                out.extend_from_within(from..from + now);
                count -= now;
            }
        }
        if out.len() as u64 > len {
            return Err(RdbError::Malformed);
        }
    }
    if out.len() as u64 == len { Ok(()) } else { Err(RdbError::Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_and_copies() {
        let mut out = Vec::new();
        let rows: [(&[u8], &[u8]); 4] = [
            (b"", b""),
            (b"\x02abc", b"abc"),
            // Back references of length 3 at distance 3, and of length 9 + 2 at distance 1.
            (b"\x02abc\x20\x02", b"abcabc"),
            (b"\x00a\xe0\x02\x00", b"aaaaaaaaaaaa"),
        ];
        for (packed, wanted) in rows {
            assert_eq!(decompress(packed, wanted.len() as u64, &mut out), Ok(()));
            assert_eq!(out, wanted);
            assert!(decompress(packed, wanted.len() as u64 + 1, &mut out).is_err());
        }
        for packed in
            [&b"\x02ab"[..], b"\x00a\x20", b"\x00a\x20\x01", b"\x00a\xe0", b"\xe0\x00\x00"]
        {
            assert!(decompress(packed, 3, &mut out).is_err(), "{}", packed.escape_ascii());
        }
    }
}
