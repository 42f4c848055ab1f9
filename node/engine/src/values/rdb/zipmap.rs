//! Zipmaps: the encoding of small hashes before Redis 2.6.
//!
//! ```text
//! count u8 (254 or more: unknown) | alternating fields and values | 0xff
//! field: length, bytes               length: u8 under 254, or 254 and u32, little-endian
//! value: length, padding length u8, bytes, padding
//! ```

use super::{Entry, RdbError, array, split};

const END: u8 = 0xff;
const LONG: u8 = 254;

/// Iterates over the fields and values of the zipmap that fills `bytes`.
pub(super) fn entries(
    bytes: &[u8],
) -> Result<impl Iterator<Item = Result<Entry<'_>, RdbError>>, RdbError> {
    let mut rest = bytes;
    let [count] = array(&mut rest)?;
    let (mut seen, mut ended) = (0u64, false);
    Ok(std::iter::from_fn(move || {
        if ended {
            return None;
        }
        let is_value = seen % 2 == 1;
        if let ([END], false) = (rest, is_value) {
            ended = true;
            let adds_up = count >= LONG || u64::from(count) == seen / 2;
            return (!adds_up).then_some(Err(RdbError::Malformed));
        }
        seen += 1;
        let next = entry(is_value, &mut rest);
        ended = next.is_err();
        Some(next)
    }))
}

fn entry<'b>(is_value: bool, rest: &mut &'b [u8]) -> Result<Entry<'b>, RdbError> {
    let len = match array(rest)? {
        [LONG] => u32::from_le_bytes(array(rest)?) as usize,
        [END] => return Err(RdbError::Malformed),
        [short] => short.into(),
    };
    let [unused] = if is_value { array(rest)? } else { [0] };
    let text = split(rest, len)?;
    split(rest, unused.into())?;
    Ok(Entry::Text(text))
}
