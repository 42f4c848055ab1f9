//! Listpacks: the compact encoding of small collections since Redis 7.
//!
//! ```text
//! total length u32 | count u16 (65535: unknown) | entries | 0xff            little-endian
//! entry: head, text | back length: the length of both, 7 bits per byte, highest first. All
//!        bytes but the first have the top bit set, since they are read backwards
//! head:  0 + 7 bits: that number        | 10 + 6 bits: text of that length
//!        110 + 13 bits, signed          | 1110 + 12 bits: text
//!        0xf0 u32: text | 0xf1 to 0xf4: i16, i24, i32, i64
//! ```
//!
//! Three lengths are [ambiguous](AMBIGUOUS_BYTES): older servers use one more byte for their back
//! length.

use cairn_protocol::number::parse_i64;

use super::{Entry, RdbError, array, i24, split};

const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;
const COUNT_UNKNOWN: u16 = u16::MAX;
/// Header size of a string entry of 4096 bytes or more.
const LARGE_HEAD_BYTES: usize = 5;
/// The entry lengths whose back length is encoded differently by different servers.
pub(super) const AMBIGUOUS_BYTES: [usize; 3] = [(1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1];

/// The back length encoding for an entry with one of the [`AMBIGUOUS_BYTES`] lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackLength {
    /// With a leading zero byte, as before Redis 8.8 and Valkey 9.1. [`entries`] reads only this form.
    Wide,
    /// Without the leading zero byte.
    Narrow,
}

/// Whether the entry for `text` would have an ambiguous back length.
pub(super) fn is_ambiguous(text: &[u8]) -> bool {
    AMBIGUOUS_BYTES.contains(&(text.len() + LARGE_HEAD_BYTES))
}

/// Rewrites a listpack with wide back lengths. Returns `None` if it has no narrow ones or is
/// malformed.
pub(super) fn widened(bytes: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut narrow_at) = (bytes.get(HEADER_BYTES..)?, Vec::new());
    while rest != [END] {
        let before = rest.len();
        head_and_text(&mut rest).ok()?;
        let len = before - rest.len();
        let is_narrow = AMBIGUOUS_BYTES.contains(&len) && rest.first() != Some(&0);
        narrow_at.extend(is_narrow.then_some(bytes.len() - rest.len()));
        let form = if is_narrow { BackLength::Narrow } else { BackLength::Wide };
        check_length(len, form, &mut rest).ok()?;
    }
    if narrow_at.is_empty() {
        return None;
    }
    let len = u32::from_le_bytes(*bytes.first_chunk()?).checked_add(narrow_at.len() as u32)?;
    let (mut out, mut from) = (len.to_le_bytes().to_vec(), size_of::<u32>());
    for at in narrow_at {
        out.extend_from_slice(&bytes[from..at]);
        out.extend([0, bytes[at] | 0x80]);
        from = at + 1;
    }
    out.extend_from_slice(&bytes[from..]);
    Some(out)
}

/// Iterates over a listpack that fills `bytes`. The last item is an error if it is inconsistent.
pub(super) fn entries(
    bytes: &[u8],
) -> Result<impl Iterator<Item = Result<Entry<'_>, RdbError>>, RdbError> {
    let mut rest = bytes;
    let len = u32::from_le_bytes(array(&mut rest)?);
    let count = u16::from_le_bytes(array(&mut rest)?);
    if len as usize != bytes.len() || bytes.len() <= HEADER_BYTES {
        return Err(RdbError::Malformed);
    }
    let (mut seen, mut ended) = (0u64, false);
    Ok(std::iter::from_fn(move || {
        if ended {
            return None;
        }
        if let [END] = rest {
            ended = true;
            let adds_up = count == COUNT_UNKNOWN || u64::from(count) == seen;
            return (!adds_up).then_some(Err(RdbError::Malformed));
        }
        seen += 1;
        let next = entry(&mut rest);
        ended = next.is_err();
        Some(next)
    }))
}

fn entry<'b>(rest: &mut &'b [u8]) -> Result<Entry<'b>, RdbError> {
    let before = rest.len();
    let entry = head_and_text(rest)?;
    check_length(before - rest.len(), BackLength::Wide, rest)?;
    Ok(entry)
}

fn head_and_text<'b>(rest: &mut &'b [u8]) -> Result<Entry<'b>, RdbError> {
    let [head] = array(rest)?;
    Ok(match head {
        0..=0x7f => Entry::number(head.into()),
        0x80..=0xbf => Entry::Text(split(rest, usize::from(head & 0x3f))?),
        0xc0..=0xdf => {
            let [low] = array(rest)?;
            // Sign-extend the 13-bit integer.
            let value = i16::from_be_bytes([head << 3 | low >> 5, low << 3]) >> 3;
            Entry::number(value.into())
        }
        0xe0..=0xef => {
            let [low] = array(rest)?;
            Entry::Text(split(rest, usize::from(head & 0x0f) << 8 | usize::from(low))?)
        }
        0xf0 => {
            let len = u32::from_le_bytes(array(rest)?);
            Entry::Text(split(rest, len as usize)?)
        }
        0xf1 => Entry::number(i16::from_le_bytes(array(rest)?).into()),
        0xf2 => Entry::number(i24(array(rest)?)),
        0xf3 => Entry::number(i32::from_le_bytes(array(rest)?).into()),
        0xf4 => Entry::number(i64::from_le_bytes(array(rest)?)),
        _ => return Err(RdbError::Malformed),
    })
}

/// Returns the size of the back length for an entry of `len` bytes.
fn length_bytes(len: usize, form: BackLength) -> usize {
    let leading_zero = form == BackLength::Wide && AMBIGUOUS_BYTES.contains(&len);
    (len.max(1).ilog2() / 7) as usize + 1 + usize::from(leading_zero)
}

/// Encodes the back length for an entry of `len` bytes.
fn encode_back_length(len: usize, form: BackLength) -> impl Iterator<Item = u8> {
    let width = length_bytes(len, form);
    (0..width).map(move |at| {
        let bits = (len >> (7 * (width - 1 - at))) as u8 & 0x7f;
        if at == 0 { bits } else { bits | 0x80 }
    })
}

/// Consumes and verifies the back length for an entry of `len` bytes.
fn check_length(len: usize, form: BackLength, rest: &mut &[u8]) -> Result<(), RdbError> {
    let written = split(rest, length_bytes(len, form))?;
    let is_right = written.iter().copied().eq(encode_back_length(len, form));
    if is_right { Ok(()) } else { Err(RdbError::Malformed) }
}

/// A listpack under construction.
pub(crate) struct Builder {
    bytes: Vec<u8>,
    count: u64,
    form: BackLength,
}

impl Builder {
    /// Creates an empty listpack.
    pub(crate) fn new(form: BackLength) -> Builder {
        Builder { bytes: vec![0; HEADER_BYTES], count: 0, form }
    }

    /// Returns the current size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Overwrites the first entry. The old and new values must both be integers below 128.
    pub(crate) fn set_first(&mut self, number: u8) {
        self.bytes[HEADER_BYTES] = number;
    }

    /// Appends an integer entry.
    pub(crate) fn push_number(&mut self, value: i64) {
        let start = self.bytes.len();
        let wide = value.to_le_bytes();
        let mut put = |head: u8, width: usize| {
            self.bytes.push(head);
            self.bytes.extend_from_slice(&wide[..width]);
        };
        match value {
            0..=127 => put(value as u8, 0),
            -4096..=4095 => {
                let bits = value as u16 & 0x1fff;
                put(0xc0 | (bits >> 8) as u8, 1);
            }
            -0x8000..=0x7fff => put(0xf1, 2),
            -0x80_0000..=0x7f_ffff => put(0xf2, 3),
            -0x8000_0000..=0x7fff_ffff => put(0xf3, 4),
            _ => put(0xf4, 8),
        }
        self.end_entry(start);
    }

    /// Appends a string, encoded as an integer if it is one, as Redis does.
    pub(crate) fn push(&mut self, text: &[u8]) {
        if let Some(value) = parse_i64(text) {
            return self.push_number(value);
        }
        let (start, len) = (self.bytes.len(), text.len());
        match len {
            0..=0x3f => self.bytes.push(0x80 | len as u8),
            0x40..=0xfff => {
                self.bytes.extend_from_slice(&[0xe0 | (len >> 8) as u8, len as u8]);
            }
            _ => {
                self.bytes.push(0xf0);
                self.bytes.extend_from_slice(&(len as u32).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(text);
        self.end_entry(start);
    }

    fn end_entry(&mut self, start: usize) {
        self.bytes.extend(encode_back_length(self.bytes.len() - start, self.form));
        self.count += 1;
    }

    /// Returns the finished listpack.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let len = self.bytes.len() as u32;
        let count = u16::try_from(self.count).unwrap_or(COUNT_UNKNOWN);
        self.bytes[..4].copy_from_slice(&len.to_le_bytes());
        self.bytes[4..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip() {
        let numbers: Vec<i64> = (0..63)
            .flat_map(|bit| [1i64 << bit, (1 << bit) - 1, -(1 << bit), -(1 << bit) - 1])
            .chain([0, i64::MIN, i64::MAX])
            .collect();
        let mut texts: Vec<Vec<u8>> =
            [0, 1, 63, 64, 120, 130, 4095, 4096, 16_380, 16_381, 16_390, 2_097_150]
                .map(|len| vec![b'x'; len])
                .into();
        texts.extend(["007", "-0", "+5", "18446744073709551615"].map(|text| text.into()));
        let mut pack = Builder::new(BackLength::Wide);
        numbers.iter().for_each(|number| pack.push_number(*number));
        texts.iter().for_each(|text| pack.push(text));
        let bytes = pack.finish();
        let read: Result<Vec<Entry<'_>>, RdbError> = entries(&bytes).expect("a listpack").collect();
        let read = read.expect("sound entries");
        let wanted = numbers.iter().map(|number| number.to_string().into_bytes());
        let wanted: Vec<Vec<u8>> = wanted.chain(texts).collect();
        assert!(read.iter().map(Entry::as_bytes).eq(wanted.iter().map(Vec::as_slice)));
    }
}
