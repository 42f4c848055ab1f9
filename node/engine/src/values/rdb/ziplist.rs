//! Ziplists: the encoding of small collections before Redis 7.
//!
//! ```text
//! total length u32 | offset of the last entry u32 | count u16 (65535: unknown) | entries | 0xff
//! entry:  previous entry's length: u8 under 254, or 254 and u32 | header | string or integer
//! header: 00 + 6 bits, 01 + 14 bits, 0x80 + u32, all big-endian: a string of that length
//!         0xc0 i16 | 0xd0 i32 | 0xe0 i64 | 0xf0 i24 | 0xfe i8 | 0xf1 to 0xfd: 0 to 12
//! ```

use super::{Entry, RdbError, array, i24, split};

const HEADER_BYTES: usize = 10;
const END: u8 = 0xff;
const LONG: u8 = 254;
const COUNT_UNKNOWN: u16 = u16::MAX;

/// Iterates over the ziplist that fills `bytes`. The last item is an error if the entries do not
/// match the header.
pub(super) fn entries(
    bytes: &[u8],
) -> Result<impl Iterator<Item = Result<Entry<'_>, RdbError>>, RdbError> {
    let mut rest = bytes;
    let len = u32::from_le_bytes(array(&mut rest)?);
    let last = u32::from_le_bytes(array(&mut rest)?) as usize;
    let count = u16::from_le_bytes(array(&mut rest)?);
    if len as usize != bytes.len() || bytes.len() <= HEADER_BYTES {
        return Err(RdbError::Malformed);
    }
    // `before` is the offset of the previous entry.
    let (mut before, mut seen, mut ended) = (HEADER_BYTES, 0u64, false);
    Ok(std::iter::from_fn(move || {
        if ended {
            return None;
        }
        if let [END] = rest {
            ended = true;
            let adds_up = count == COUNT_UNKNOWN || u64::from(count) == seen;
            return (!adds_up || before != last).then_some(Err(RdbError::Malformed));
        }
        seen += 1;
        let at = bytes.len() - rest.len();
        let next = entry(at - before, &mut rest);
        before = at;
        ended = next.is_err();
        Some(next)
    }))
}

/// Reads an entry. `len_before` is the length of the previous one.
fn entry<'b>(len_before: usize, rest: &mut &'b [u8]) -> Result<Entry<'b>, RdbError> {
    let declared = match array(rest)? {
        [LONG] => u32::from_le_bytes(array(rest)?) as usize,
        [END] => return Err(RdbError::Malformed),
        [short] => short.into(),
    };
    if declared != len_before {
        return Err(RdbError::Malformed);
    }
    let [head] = array(rest)?;
    Ok(match head {
        0..=0x3f => Entry::Text(split(rest, head.into())?),
        0x40..=0x7f => {
            let [low] = array(rest)?;
            Entry::Text(split(rest, usize::from(head & 0x3f) << 8 | usize::from(low))?)
        }
        0x80 => {
            let len = u32::from_be_bytes(array(rest)?);
            Entry::Text(split(rest, len as usize)?)
        }
        0xc0 => Entry::number(i16::from_le_bytes(array(rest)?).into()),
        0xd0 => Entry::number(i32::from_le_bytes(array(rest)?).into()),
        0xe0 => Entry::number(i64::from_le_bytes(array(rest)?)),
        0xf0 => Entry::number(i24(array(rest)?)),
        0xfe => Entry::number(i8::from_le_bytes(array(rest)?).into()),
        0xf1..=0xfd => Entry::number(i64::from(head) - 0xf1),
        _ => return Err(RdbError::Malformed),
    })
}
