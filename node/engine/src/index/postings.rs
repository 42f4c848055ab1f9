//! The elements of an index: values under names that stand in order, in the second list of a stream's record.
//!
//! | name | value |
//! |---|---|
//! | `k` key | number of the document |
//! | `d` number, key | how many fields are indexed of it, how many words it has |
//! | `t` term, 0, field, number | where the term stands in the field |
//! | `t` term, 0, field, number, part | the same, going on |
//! | `g` field, tag, 0, number | |
//! | `n` field, bits of a number, number | |
//! | `p` field, cell of a place, number | |
//! | `m` field, number | the document lacks the field |
//! | `e` and 0 to 1 | why the last document was left out, and its key |
//!
//! Vectors have their [codes](super::vector::codes) in the first list.
//!
//! Numbers stand with their first byte first, so that they have the same order as their bytes.

use std::collections::BTreeMap;

use cairn_protocol::number::parse_f64;

use super::definition::{Definition, Field, Kind, Source};
use super::document::{Value, each, mismatch};
use super::vector::codes;
use crate::query::text::terms::Terms;
use crate::values::geo::Position;

/// The number of a document.
pub(crate) type Number = u32;

pub(crate) const KEY: u8 = b'k';
pub(crate) const DOCUMENT: u8 = b'd';
pub(crate) const TERM: u8 = b't';
pub(crate) const TAG: u8 = b'g';
pub(crate) const NUMERIC: u8 = b'n';
pub(crate) const PLACE: u8 = b'p';
pub(crate) const MISSING: u8 = b'm';
pub(crate) const ERROR: u8 = b'e';

/// The longest tag: of a longer one only the beginning counts, here and in queries.
pub(crate) const TAG_MAX: usize = 4096;
/// The longest name of a key that is indexed.
pub(crate) const KEY_MAX: usize = 14_000;
/// Bytes of positions in one element.
const POSITIONS_MAX: usize = 900;

/// A tag or term as names have it: no 0 in it, which ends it, and in the same order.
pub(crate) fn push_word(name: &mut Vec<u8>, word: &[u8]) {
    for &byte in word {
        match byte {
            0 | 1 => name.extend_from_slice(&[1, byte + 1]),
            _ => name.push(byte),
        }
    }
}

/// The word that [`push_word`] has written.
pub(crate) fn read_word(bytes: &[u8]) -> Vec<u8> {
    let (mut word, mut bytes) = (Vec::with_capacity(bytes.len()), bytes.iter());
    while let Some(&byte) = bytes.next() {
        word.push(match byte {
            1 => bytes.next().map_or(0, |byte| byte.saturating_sub(1)),
            _ => byte,
        });
    }
    word
}

/// A tag as far as it counts.
pub(crate) fn cut(tag: &[u8]) -> &[u8] {
    &tag[..tag.len().min(TAG_MAX)]
}

/// Where the postings of a tag stand.
pub(crate) fn tag_name(field: usize, tag: &[u8]) -> Vec<u8> {
    let mut name = vec![TAG, field as u8];
    push_word(&mut name, cut(tag));
    name.push(0);
    name
}

/// Where the postings of a term stand, in any field.
pub(crate) fn term_name(term: &[u8]) -> Vec<u8> {
    let mut name = Vec::with_capacity(term.len() + 16);
    name.push(TERM);
    // A stem begins with the byte 1, which is not written as two.
    name.extend_from_slice(term);
    name.push(0);
    name
}

/// A number by whose bits numbers stand in order; -0 is 0.
pub(crate) fn ordered_bits(value: f64) -> u64 {
    let bits = (value + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The number that [`ordered_bits`] has written.
pub(crate) fn number_of_bits(bits: u64) -> f64 {
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

/// Adds the number of a document to a name.
pub(crate) fn with_number(mut name: Vec<u8>, number: Number) -> Vec<u8> {
    name.extend_from_slice(&number.to_be_bytes());
    name
}

/// A place as a field of a hash has it: `longitude,latitude`.
pub(crate) fn place(text: &[u8]) -> Option<Position> {
    let at = text.iter().position(|&byte| byte == b',' || byte == b' ')?;
    let (longitude, latitude) = (text[..at].trim_ascii(), text[at + 1..].trim_ascii());
    Position::new(parse_f64(longitude)?, parse_f64(latitude)?)
}

/// The postings of one field of a document.
#[derive(Default)]
pub(crate) struct Postings {
    pub(crate) elements: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The codes of its vectors.
    pub(crate) codes: Vec<u8>,
    /// Words, without stop words, each as often as its field's weight says.
    pub(crate) len: u32,
}

impl Postings {
    /// The postings that the values of a field give.
    ///
    /// # Errors
    /// Why the document cannot be indexed: a value has the wrong type.
    pub(crate) fn of(
        definition: &Definition,
        number: Number,
        at: usize,
        values: &[u8],
    ) -> Result<Postings, String> {
        let (field, mut postings) = (&definition.fields[at], Postings::default());
        let mut is_missing = true;
        let mut terms = Terms::default();
        for value in each(values) {
            is_missing = false;
            if !field.unindexed {
                postings.add(definition, number, at, value, &mut terms)?;
            }
        }
        if is_missing && field.missing {
            postings.put(with_number(vec![MISSING, at as u8], number));
        }
        if let Kind::Text { weight, .. } = field.kind {
            postings.len = terms.len.saturating_mul(occurrence(weight));
        }
        for (term, positions) in terms.positions {
            let mut name = term_name(&term);
            name.push(at as u8);
            postings.put_positions(with_number(name, number), &positions);
        }
        Ok(postings)
    }

    fn put(&mut self, name: Vec<u8>) {
        self.elements.insert(name, Vec::new());
    }

    fn add(
        &mut self,
        definition: &Definition,
        number: Number,
        at: usize,
        value: Value<'_>,
        terms: &mut Terms,
    ) -> Result<(), String> {
        let field: &Field = &definition.fields[at];
        match (field.kind, value) {
            (Kind::Text { stemmed, .. }, Value::Text(text)) => {
                if text.is_empty() && field.empty {
                    terms.positions.entry(Vec::new()).or_default().push(0);
                }
                terms.add(text, &definition.analysis, stemmed);
            }
            (Kind::Tag(_), Value::Text(b"")) => {
                if field.empty {
                    self.put(with_number(tag_name(at, b""), number));
                }
            }
            (Kind::Tag(rules), Value::Text(text)) => {
                for tag in rules.split(text).filter(|tag| !tag.is_empty()) {
                    self.put(with_number(tag_name(at, &tag), number));
                }
            }
            (Kind::Tag(_), Value::Bool(value)) => {
                let tag: &[u8] = if value { b"true" } else { b"false" };
                self.put(with_number(tag_name(at, tag), number));
            }
            (Kind::Numeric, value @ (Value::Number(_) | Value::Text(_))) => {
                let number_of = match value {
                    Value::Number(number) => Some(number),
                    // A document's strings are no numbers.
                    Value::Text(text) if definition.source == Source::Hash => parse_f64(text),
                    _ => None,
                };
                let bits = ordered_bits(number_of.ok_or_else(|| mismatch(field, value))?);
                let mut name = vec![NUMERIC, at as u8];
                name.extend_from_slice(&bits.to_be_bytes());
                self.put(with_number(name, number));
            }
            (Kind::Geo, Value::Text(text)) => {
                let place = place(text).ok_or_else(|| mismatch(field, value))?;
                let mut name = vec![PLACE, at as u8];
                name.extend_from_slice(&ordered_bits(place.score()).to_be_bytes());
                self.put(with_number(name, number));
            }
            (Kind::Vector(space), Value::Text(blob)) => {
                let numbers = space.numbers(blob).ok_or_else(|| mismatch(field, value))?;
                codes::push(space, numbers, &mut self.codes);
            }
            _ => return Err(mismatch(field, value)),
        }
        Ok(())
    }

    /// Positions as differences, seven bits a byte.
    fn put_positions(&mut self, name: Vec<u8>, positions: &[u32]) {
        let (mut value, mut last, mut part) = (Vec::new(), 0, 0u16);
        for &position in positions {
            if value.len() + 5 > POSITIONS_MAX {
                self.elements.insert(part_of(&name, part), std::mem::take(&mut value));
                part = part.saturating_add(1);
            }
            let mut left = position.wrapping_sub(last);
            last = position;
            while left >= 0x80 {
                value.push(left as u8 | 0x80);
                left >>= 7;
            }
            value.push(left as u8);
        }
        self.elements.insert(part_of(&name, part), value);
    }
}

fn part_of(name: &[u8], part: u16) -> Vec<u8> {
    let mut name = name.to_vec();
    if part > 0 {
        name.extend_from_slice(&part.to_be_bytes());
    }
    name
}

/// How often a term stands in a part of its positions.
pub(crate) fn frequency(value: &[u8]) -> u32 {
    value.iter().filter(|&&byte| byte < 0x80).count() as u32
}

/// Adds the positions of the next part to those before.
pub(crate) fn read_positions(value: &[u8], positions: &mut Vec<u32>) {
    let (mut last, mut number, mut shift) = (positions.last().copied().unwrap_or(0), 0u32, 0);
    for &byte in value {
        number |= u32::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
        shift += 7;
        if byte < 0x80 {
            last = last.wrapping_add(number);
            positions.push(last);
            (number, shift) = (0, 0);
        }
    }
}

/// A posting of a term.
pub(crate) struct Posting<'a> {
    pub(crate) term: &'a [u8],
    pub(crate) field: u8,
    pub(crate) number: Number,
}

/// Reads the name of an element below [`TERM`].
pub(crate) fn term_posting(name: &[u8]) -> Option<Posting<'_>> {
    let end = name.iter().position(|&byte| byte == 0)?;
    let (field, rest) = name.get(end + 1..)?.split_first()?;
    let number = Number::from_be_bytes(*rest.first_chunk()?);
    Some(Posting { term: &name[1..end], field: *field, number })
}

/// Reads the tag of an element below [`TAG`], as [`push_word`] has written it.
pub(crate) fn tag_of(name: &[u8]) -> Option<&[u8]> {
    let tag = name.get(2..)?;
    tag.get(..tag.iter().position(|&byte| byte == 0)?)
}

/// The number of the document with which a name ends.
pub(crate) fn last_number(name: &[u8]) -> Option<Number> {
    name.last_chunk::<4>().map(|number| Number::from_be_bytes(*number))
}

/// The first name behind all that begin with this one.
pub(crate) fn behind(prefix: &[u8]) -> Vec<u8> {
    let mut name = prefix.to_vec();
    while name.last() == Some(&0xff) {
        name.pop();
    }
    if let Some(last) = name.last_mut() {
        *last += 1;
    }
    name
}

/// The count of each occurrence in a text field: a whole number.
pub(crate) fn occurrence(weight: f64) -> u32 {
    weight.clamp(1.0, 1e6) as u32
}
