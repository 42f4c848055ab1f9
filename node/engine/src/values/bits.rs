//! Strings as bitmaps. Bit 0 is the most significant bit of the first byte. Bits past the end read
//! as zero.

use std::ops::Range;

use cairn_store::{Result, Value};
use fearless_simd::{Level, dispatch};

/// Bytes that a search reads between checks for a result.
const SCAN_CHUNK_BYTES: u64 = 256 << 10;

/// Returns the byte range that covers `bits`.
pub(crate) fn bytes_of(bits: &Range<u64>) -> Range<u64> {
    bits.start / 8..bits.end.div_ceil(8)
}

pub(crate) fn byte_at(value: Value<'_>, at: u64) -> Result<u8> {
    let mut byte = 0;
    value.read(at..at.saturating_add(1), |chunk| byte = chunk.first().copied().unwrap_or(0))?;
    Ok(byte)
}

pub(crate) fn bit_at(value: Value<'_>, at: u64) -> Result<bool> {
    Ok(byte_at(value, at / 8)? & 0x80 >> (at % 8) != 0)
}

/// Counts the set bits in the range.
pub(crate) fn count_ones(value: Value<'_>, bits: &Range<u64>) -> Result<u64> {
    if bits.is_empty() {
        return Ok(0);
    }
    let bytes = bytes_of(bits);
    let (mut ones, level) = (0, Level::new());
    value.read(bytes.clone(), |chunk| ones += dispatch!(level, _simd => ones_in(chunk)))?;
    // Subtract the bits of the first and last byte that are outside the range.
    let before = !(0xff >> (bits.start % 8));
    let behind = !(0xff00 >> ((bits.end + 7) % 8 + 1)) as u8;
    let first = byte_at(value, bytes.start)? & before;
    let last = byte_at(value, bytes.end - 1)? & behind;
    Ok(ones - u64::from(first.count_ones() + last.count_ones()))
}

// Inlining compiles this for the instruction set that `dispatch!` has chosen.
#[inline(always)]
fn ones_in(chunk: &[u8]) -> u64 {
    let (words, rest) = chunk.as_chunks();
    let of_words = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones()));
    of_words.sum::<u64>() + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// Finds the first set bit in the range, or the first clear bit if `ones` is false.
pub(crate) fn first_bit(value: Value<'_>, bits: &Range<u64>, ones: bool) -> Result<Option<u64>> {
    let others = if ones { 0 } else { 0xff };
    let bytes = bytes_of(bits);
    let found = |at: u64, byte: u8| {
        let bit = at * 8 + u64::from((byte ^ others).leading_zeros());
        (bit < bits.end).then_some(bit)
    };
    // Mask the first byte's bits before the range, so that they cannot match.
    let before = !(0xff >> (bits.start % 8));
    let first = byte_at(value, bytes.start)? & !before | others & before;
    if first != others {
        return Ok(found(bytes.start, first));
    }
    let mut at = bytes.start + 1;
    while at < bytes.end {
        let mut place = None;
        let end = bytes.end.min(at + SCAN_CHUNK_BYTES);
        value.read(at..end, |chunk| {
            if place.is_none() {
                place =
                    first_byte_not(chunk, others).map(|index| (at + index as u64, chunk[index]));
                at += chunk.len() as u64;
            }
        })?;
        if let Some((at, byte)) = place {
            return Ok(found(at, byte));
        }
        at = end;
    }
    Ok(None)
}

/// Returns the index of the first byte other than `others`.
fn first_byte_not(chunk: &[u8], others: u8) -> Option<usize> {
    let (words, _) = chunk.as_chunks::<8>();
    let equal = words.iter().take_while(|word| **word == [others; 8]).count() * 8;
    let rest = &chunk[equal..];
    rest.iter().position(|byte| *byte != others).map(|index| equal + index)
}

/// A BITOP operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BitOp {
    And,
    Or,
    Xor,
    /// Takes a single source.
    Not,
    /// Bits set in the first source and in no other.
    Diff,
    /// Bits set in another source but not in the first.
    Diff1,
    /// Bits set in the first source and in at least one other.
    AndOr,
    /// Bits set in exactly one source.
    One,
}

impl BitOp {
    /// Parses an operator, ignoring case.
    pub(crate) fn named(name: &[u8]) -> Option<BitOp> {
        let all = [
            ("and", BitOp::And),
            ("or", BitOp::Or),
            ("xor", BitOp::Xor),
            ("not", BitOp::Not),
            ("diff", BitOp::Diff),
            ("diff1", BitOp::Diff1),
            ("andor", BitOp::AndOr),
            ("one", BitOp::One),
        ];
        all.into_iter()
            .find(|(word, _)| name.eq_ignore_ascii_case(word.as_bytes()))
            .map(|(_, op)| op)
    }

    /// Computes the bytes `range` of the result. Shorter sources are zero-padded.
    pub(crate) fn result(self, sources: &[Value<'_>], range: Range<u64>) -> Result<Vec<u8>> {
        match self {
            BitOp::Diff | BitOp::Diff1 | BitOp::AndOr => {
                return self.first_against_rest(sources, range);
            }
            BitOp::One => return exactly_one(sources, range),
            BitOp::And | BitOp::Or | BitOp::Xor | BitOp::Not => {}
        }
        let mut result = vec![0; (range.end - range.start) as usize];
        for (number, source) in sources.iter().enumerate() {
            let mut at = 0;
            source.read(range.clone(), |chunk| {
                let into = &mut result[at..at + chunk.len()];
                at += chunk.len();
                let pairs = into.iter_mut().zip(chunk);
                match self {
                    _ if number == 0 => into.copy_from_slice(chunk),
                    BitOp::And => pairs.for_each(|(byte, other)| *byte &= other),
                    BitOp::Xor => pairs.for_each(|(byte, other)| *byte ^= other),
                    _ => pairs.for_each(|(byte, other)| *byte |= other),
                }
            })?;
            if self == BitOp::And {
                // Past its end, a source reads as zeros.
                result[at..].fill(0);
            }
        }
        if self == BitOp::Not {
            result.iter_mut().for_each(|byte| *byte = !*byte);
        }
        Ok(result)
    }

    /// Computes DIFF, DIFF1 or ANDOR, which combine the first source with the OR of the others.
    fn first_against_rest(self, sources: &[Value<'_>], range: Range<u64>) -> Result<Vec<u8>> {
        let Some((first, others)) = sources.split_first() else { return Ok(Vec::new()) };
        let first = BitOp::Or.result(&[*first], range.clone())?;
        let mut result = BitOp::Or.result(others, range)?;
        for (others, first) in result.iter_mut().zip(first) {
            *others = match self {
                BitOp::Diff => first & !*others,
                BitOp::Diff1 => !first & *others,
                _ => first & *others,
            };
        }
        Ok(result)
    }
}

fn exactly_one(sources: &[Value<'_>], range: Range<u64>) -> Result<Vec<u8>> {
    let mut in_any = vec![0u8; (range.end - range.start) as usize];
    let mut in_several = in_any.clone();
    for source in sources {
        let mut at = 0;
        source.read(range.clone(), |chunk| {
            for byte in chunk {
                in_several[at] |= in_any[at] & byte;
                in_any[at] |= byte;
                at += 1;
            }
        })?;
    }
    in_any.iter_mut().zip(in_several).for_each(|(any, several)| *any &= !several);
    Ok(in_any)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands bytes into bits, most significant first.
    fn bits(bytes: &[u8]) -> Vec<bool> {
        bytes.iter().flat_map(|byte| (0..8).map(move |bit| byte & 0x80 >> bit != 0)).collect()
    }

    #[test]
    fn count_and_search_match_a_bitwise_model() {
        let all = [0, 0, 0xff, 0x80, 0xff, 0xff, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x7f, 0xfe];
        for from in 0..all.len() {
            let bytes = &all[from..];
            let (value, plain) = (Value::Inline(bytes), bits(bytes));
            for start in 0..plain.len() {
                for end in start..=plain.len() {
                    let range = start as u64..end as u64;
                    let part = &plain[start..end];
                    let ones = part.iter().filter(|bit| **bit).count() as u64;
                    assert_eq!(count_ones(value, &range).unwrap(), ones, "{from} {range:?}");
                    if range.is_empty() {
                        continue;
                    }
                    for wanted in [false, true] {
                        let place = part.iter().position(|bit| *bit == wanted);
                        let place = place.map(|index| (start + index) as u64);
                        let found = first_bit(value, &range, wanted).unwrap();
                        assert_eq!(found, place, "{from} {range:?} {wanted}");
                    }
                }
            }
        }
    }

    #[test]
    fn short_sources_are_zero_padded() {
        let sources = [&[0xf0, 0x0f, 0xff][..], &[0xff], &[0x3c, 0xff]].map(Value::Inline);
        for (op, wanted) in [
            (BitOp::And, [0x30, 0, 0]),
            (BitOp::Or, [0xff, 0xff, 0xff]),
            (BitOp::Xor, [0x33, 0xf0, 0xff]),
            (BitOp::Diff, [0, 0, 0xff]),
            (BitOp::Diff1, [0x0f, 0xf0, 0]),
            (BitOp::AndOr, [0xf0, 0x0f, 0]),
            (BitOp::One, [0x03, 0xf0, 0xff]),
        ] {
            assert_eq!(op.result(&sources, 0..3).unwrap(), wanted, "{op:?}");
            assert_eq!(op.result(&sources, 1..3).unwrap(), wanted[1..], "{op:?}");
        }
        assert_eq!(BitOp::Not.result(&sources[..1], 0..3).unwrap(), [0x0f, 0xf0, 0]);
    }
}
