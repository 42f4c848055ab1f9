//! Integers of arbitrary width and bit offset within a string, for BITFIELD.

use std::collections::BTreeMap;

use cairn_store::{Result, Value};

/// Maximum field width, in bits.
const BITS_MAX: u32 = 64;

/// The position and type of a bitfield integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Field {
    /// Bit offset of the field.
    pub(crate) offset: u64,
    pub(crate) kind: IntType,
}

/// An integer's width and signedness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IntType {
    pub(crate) bits: u32,
    is_signed: bool,
}

/// How to handle a result that does not fit in its field.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Overflow {
    /// Keep the low bits.
    #[default]
    Wrap,
    /// Clamp to the field's range.
    Saturate,
    /// Skip the write.
    Fail,
}

impl IntType {
    /// Parses `i` or `u` followed by a width of up to 64 bits if signed, or 63 if unsigned.
    pub(crate) fn parse(text: &[u8]) -> Option<IntType> {
        let (sign, width) = text.split_first()?;
        let is_signed = match sign {
            b'i' => true,
            b'u' => false,
            _ => return None,
        };
        let bits = cairn_protocol::number::parse_u64(width)?;
        let max = if is_signed { BITS_MAX } else { BITS_MAX - 1 };
        (1..=max.into()).contains(&bits).then_some(IntType { bits: bits as u32, is_signed })
    }

    fn mask(self) -> u64 {
        u64::MAX >> (BITS_MAX - self.bits)
    }

    /// Interprets the low bits of `raw` as this type.
    fn value(self, raw: u64) -> i64 {
        let unused = BITS_MAX - self.bits;
        if self.is_signed { (raw << unused) as i64 >> unused } else { (raw & self.mask()) as i64 }
    }

    /// Applies the overflow policy to an exact result. Returns `None` if it overflows under FAIL.
    pub(crate) fn fit(self, exact: i128, overflow: Overflow) -> Option<i64> {
        let (min, max) = match self.is_signed {
            true => (-1 << (self.bits - 1), (1 << (self.bits - 1)) - 1),
            false => (0, i128::from(self.mask())),
        };
        match overflow {
            _ if (min..=max).contains(&exact) => Some(exact as i64),
            Overflow::Wrap => Some(self.value(exact as u64)),
            Overflow::Saturate => Some(exact.clamp(min, max) as i64),
            Overflow::Fail => None,
        }
    }

    /// Interprets a SET operand as Redis does. For an unsigned field, a negative value is
    /// reinterpreted as a `u64`. For a signed field, a value more than `i64::MAX` below the field's
    /// maximum counts as above it.
    pub(crate) fn set_operand(self, value: i64) -> i128 {
        let is_far_below = self.is_signed
            && self.bits < BITS_MAX
            && (1i64 << (self.bits - 1)) - 1 > value.saturating_add(i64::MAX);
        if is_far_below || !self.is_signed { (value as u64).into() } else { value.into() }
    }
}

impl Field {
    /// Returns the exclusive end offset, in bits.
    pub(crate) fn end(self) -> u64 {
        self.offset + u64::from(self.kind.bits)
    }
}

/// A write buffer over a string. It holds modified 64-bit words, so a field spans at most two, and
/// the cost is independent of the string's length.
pub(crate) struct WordOverlay<'a> {
    value: Value<'a>,
    words: BTreeMap<u64, u64>,
}

/// Word size, in bytes.
pub(crate) const WORD_BYTES: u64 = 8;

impl<'a> WordOverlay<'a> {
    pub(crate) fn new(value: Value<'a>) -> WordOverlay<'a> {
        WordOverlay { value, words: BTreeMap::new() }
    }

    fn word(&self, number: u64) -> Result<u64> {
        match self.words.get(&number) {
            Some(word) => Ok(*word),
            None => word_of(self.value, number),
        }
    }

    /// Returns the two words that hold `field`, the index of the first, and the field's shift
    /// within them.
    fn containing_words(&self, field: Field) -> Result<(u128, u64, u32)> {
        let first = field.offset / 64;
        let both = u128::from(self.word(first)?) << 64 | u128::from(self.word(first + 1)?);
        Ok((both, first, 128 - (field.offset % 64) as u32 - field.kind.bits))
    }

    /// Reads a field.
    pub(crate) fn get(&self, field: Field) -> Result<i64> {
        let (both, _, shift) = self.containing_words(field)?;
        Ok(field.kind.value((both >> shift) as u64))
    }

    /// Writes a field.
    pub(crate) fn set(&mut self, field: Field, value: i64) -> Result<()> {
        let (both, first, shift) = self.containing_words(field)?;
        let mask = u128::from(field.kind.mask());
        let both = both & !(mask << shift) | (value as u128 & mask) << shift;
        self.words.insert(first, (both >> 64) as u64);
        if field.end() > (first + 1) * 64 {
            self.words.insert(first + 1, both as u64);
        }
        Ok(())
    }

    /// Returns the modified words by index.
    pub(crate) fn into_words(self) -> BTreeMap<u64, u64> {
        self.words
    }
}

fn word_of(value: Value<'_>, number: u64) -> Result<u64> {
    let (mut word, mut at) = ([0; WORD_BYTES as usize], 0);
    let start = number * WORD_BYTES;
    value.read(start..start + WORD_BYTES, |chunk| {
        word[at..at + chunk.len()].copy_from_slice(chunk);
        at += chunk.len();
    })?;
    Ok(u64::from_be_bytes(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(text: &str) -> IntType {
        IntType::parse(text.as_bytes()).expect("a type")
    }

    #[test]
    fn types() {
        for bad in ["", "i", "u", "i0", "i65", "u0", "u64", "u-1", "x8", "I8", "8", "i 8", "u08"] {
            assert_eq!(IntType::parse(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(kind("i64"), IntType { bits: 64, is_signed: true });
        assert_eq!(kind("u63"), IntType { bits: 63, is_signed: false });
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        use Overflow::{Fail, Saturate, Wrap};
        let rows = [
            ("u8", 256, Some(0), Some(255)),
            ("u8", -1, Some(255), Some(0)),
            ("u1", 3, Some(1), Some(1)),
            ("u63", 1 << 63, Some(0), Some(i64::MAX)),
            ("i8", 128, Some(-128), Some(127)),
            ("i8", -129, Some(127), Some(-128)),
            ("i64", i128::from(i64::MAX) + 1, Some(i64::MIN), Some(i64::MAX)),
            ("i64", i128::from(i64::MIN) - 1, Some(i64::MAX), Some(i64::MIN)),
            ("i1", 1, Some(-1), Some(0)),
        ];
        for (ty, exact, wrapped, saturated) in rows {
            assert_eq!(kind(ty).fit(exact, Wrap), wrapped, "{ty} {exact}");
            assert_eq!(kind(ty).fit(exact, Saturate), saturated, "{ty} {exact}");
            assert_eq!(kind(ty).fit(exact, Fail), None, "{ty} {exact}");
        }
        for overflow in [Wrap, Saturate, Fail] {
            assert_eq!(kind("i64").fit(i64::MIN.into(), overflow), Some(i64::MIN));
            assert_eq!(kind("u63").fit(i64::MAX.into(), overflow), Some(i64::MAX));
        }
        for (ty, value, saturated) in [
            ("u8", -1, 255),
            ("i8", -1000, -128),
            ("i8", i64::MIN + 128, -128),
            ("i8", i64::MIN + 127, 127),
            ("i64", i64::MIN, i64::MIN),
        ] {
            assert_eq!(
                kind(ty).fit(kind(ty).set_operand(value), Saturate),
                Some(saturated),
                "{ty} {value}"
            );
        }
    }

    #[test]
    fn writes_change_only_their_field() {
        let ground: Vec<u8> = (0..40u8).map(|n| n.wrapping_mul(89)).collect();
        for offset in 0..130 {
            for bits in 1..=64 {
                let field = Field { offset, kind: IntType { bits, is_signed: true } };
                let mut canvas = WordOverlay::new(Value::Inline(&ground));
                let old = canvas.get(field).unwrap();
                let new = !old;
                canvas.set(field, new).unwrap();
                assert_eq!(canvas.get(field).unwrap(), new, "{field:?}");
                let mut bytes = ground.clone();
                for (number, word) in canvas.into_words() {
                    let at = (number * WORD_BYTES) as usize;
                    bytes[at..at + 8].copy_from_slice(&word.to_be_bytes());
                }
                // Exactly the field's bits must have changed.
                let changed = |bit: u64| {
                    let at = (bit / 8) as usize;
                    (ground[at] ^ bytes[at]) & 0x80 >> (bit % 8) != 0
                };
                for bit in 0..320 {
                    let is_within = (offset..field.end()).contains(&bit);
                    assert_eq!(changed(bit), is_within, "{field:?} {bit}");
                }
            }
        }
    }
}
