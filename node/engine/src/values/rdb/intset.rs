//! Small sets of integers: all of one width, in ascending order.
//!
//! ```text
//! width u32 (2, 4 or 8) | count u32 | integers       little-endian
//! ```

use super::{Entry, RdbError, array};

/// Iterates over an intset's members.
pub(super) fn entries(
    mut bytes: &[u8],
) -> Result<impl Iterator<Item = Result<Entry<'_>, RdbError>>, RdbError> {
    let width = u32::from_le_bytes(array(&mut bytes)?) as usize;
    let count = u32::from_le_bytes(array(&mut bytes)?) as usize;
    if !matches!(width, 2 | 4 | 8) || bytes.len() != width.saturating_mul(count) {
        return Err(RdbError::Malformed);
    }
    let mut last = None;
    Ok(bytes.chunks_exact(width).map(move |integer| {
        let negative = integer[width - 1] & 0x80 != 0;
        let mut wide = [if negative { 0xff } else { 0 }; 8];
        wide[..width].copy_from_slice(integer);
        let value = i64::from_le_bytes(wide);
        if last.replace(value).is_some_and(|last| last >= value) {
            return Err(RdbError::Malformed);
        }
        Ok(Entry::number(value))
    }))
}
