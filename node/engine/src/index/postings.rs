//! Index elements: sorted name-value pairs, stored in the second list of a stream record.
//!
//! | name | value |
//! |---|---|
//! | `k` key | document ID |
//! | `d` ID, key | indexed field count, word count |
//! | `t` term, 0, field, ID | the term's positions in the field |
//! | `t` term, 0, field, ID, part | further positions |
//! | `g` field, tag, 0, ID | |
//! | `n` field, bits of a number, ID | |
//! | `p` field, geo cell, ID | |
//! | `m` field, ID | the document lacks the field |
//! | `e` and 0 to 1 | the last indexing error, and its key |
//!
//! A packed index stores the postings, `t` to `m`, in [runs](super::runs) instead:
//!
//! | name | value |
//! |---|---|
//! | `s` | its segments |
//! | `r` run, list, ID | a page |
//! | `o` term, 0, field, ID, optional part | positions that overflow a block |
//! | `l` top three bytes of an ID | document [lengths](super::document_lengths) |
//!
//! Vector [codes](super::vector::quantized_codes) are in the first list.
//!
//! Numbers are big-endian, so that they sort bytewise.

use cairn_protocol::number::parse_f64;

use super::definition::{Definition, Field, FieldType, Source};
use super::field_values::{Value, decode_values, language, mismatch};
use super::vector::{approximate, quantized_codes};
use crate::query::text::terms::Terms;
use crate::values::geo::Position;
use crate::values::stream::varint::push_varint;

/// A document ID.
pub(crate) type DocId = u32;

pub(crate) const KEY: u8 = b'k';
pub(crate) const DOCUMENT: u8 = b'd';
pub(crate) const TERM: u8 = b't';
pub(crate) const TAG: u8 = b'g';
pub(crate) const NUMERIC: u8 = b'n';
pub(crate) const GEO: u8 = b'p';
pub(crate) const MISSING: u8 = b'm';
pub(crate) const ERROR: u8 = b'e';
pub(crate) const SEGMENTS: u8 = b's';
pub(crate) const RUN: u8 = b'r';
pub(crate) const OVERFLOW: u8 = b'o';
pub(crate) const LENGTHS: u8 = b'l';

/// Longer tags are truncated, both when indexing and in queries.
pub(crate) const TAG_BYTES_MAX: usize = 4096;
/// Maximum length of an indexed key's name.
pub(crate) const KEY_BYTES_MAX: usize = 14_000;
/// Maximum size of the encoded positions in one element.
const PART_BYTES: usize = 900;
/// Maximum size of one posting's positions within a block.
pub(crate) const POSITIONS_BYTES_MAX: usize = 128;

/// Appends a tag or term, escaping the terminator 0 while preserving sort order.
pub(crate) fn push_word(name: &mut Vec<u8>, word: &[u8]) {
    for &byte in word {
        match byte {
            0 | 1 => name.extend_from_slice(&[1, byte + 1]),
            _ => name.push(byte),
        }
    }
}

/// Reverses the escaping of [`push_word`].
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

/// Truncates a tag to the indexed length.
pub(crate) fn truncate_tag(tag: &[u8]) -> &[u8] {
    &tag[..tag.len().min(TAG_BYTES_MAX)]
}

/// Returns the name prefix of a tag's postings.
pub(crate) fn tag_name(field: usize, tag: &[u8]) -> Vec<u8> {
    let mut name = vec![TAG, field as u8];
    push_word(&mut name, truncate_tag(tag));
    name.push(0);
    name
}

/// Returns the name prefix of a term's postings in all fields.
pub(crate) fn term_name(term: &[u8]) -> Vec<u8> {
    let mut name = Vec::with_capacity(term.len() + 16);
    name.push(TERM);
    // A stem begins with the byte 1, which is not escaped.
    name.extend_from_slice(term);
    name.push(0);
    name
}

/// Maps a float to an integer with the same ordering; -0 equals 0.
pub(crate) fn ordered_bits(value: f64) -> u64 {
    let bits = (value + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The inverse of [`ordered_bits`].
pub(crate) fn number_of_bits(bits: u64) -> f64 {
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

/// Appends a document ID to a name.
pub(crate) fn with_doc_id(mut name: Vec<u8>, number: DocId) -> Vec<u8> {
    name.extend_from_slice(&number.to_be_bytes());
    name
}

/// Parses `longitude,latitude`.
pub(crate) fn parse_geo_point(text: &[u8]) -> Option<Position> {
    let at = text.iter().position(|&byte| byte == b',' || byte == b' ')?;
    let (longitude, latitude) = (text[..at].trim_ascii(), text[at + 1..].trim_ascii());
    Position::new(parse_f64(longitude)?, parse_f64(latitude)?)
}

/// A list of name-value pairs, stored contiguously.
#[derive(Default)]
pub(crate) struct Elements {
    bytes: Vec<u8>,
    /// Offset, name length and value length of each element.
    spans: Vec<(usize, u16, u16)>,
}

impl Elements {
    /// Adds an element whose name is the concatenation of `name`.
    #[inline]
    pub(crate) fn push(&mut self, name: &[&[u8]], value: &[u8]) {
        let begin = self.bytes.len();
        name.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.spans.push((begin, (self.bytes.len() - begin) as u16, value.len() as u16));
        self.bytes.extend_from_slice(value);
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.spans.iter().map(|&(begin, name, value)| {
            let (name, rest) = self.bytes[begin..].split_at(name.into());
            (name, &rest[..value.into()])
        })
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Sorts and deduplicates by name.
    fn sort(&mut self) {
        let name = |&(begin, len, _): &(usize, u16, u16)| &self.bytes[begin..][..len.into()];
        self.spans.sort_unstable_by_key(name);
        self.spans.dedup_by_key(|span| name(span));
    }
}

/// The postings of one field of a document.
#[derive(Default)]
pub(crate) struct Postings {
    /// The index elements, sorted by name.
    pub(crate) elements: Elements,
    /// The quantized codes of the field's vectors.
    pub(crate) codes: Vec<u8>,
    /// Word count, excluding stop words, multiplied by the field's weight.
    pub(crate) len: u32,
}

impl Postings {
    /// Builds the postings for a field's values.
    ///
    /// # Errors
    /// Returns a message if a value has the wrong type, in which case the document cannot be
    /// indexed.
    pub(crate) fn of(
        (definition, are_packed): (&Definition, bool),
        number: DocId,
        at: usize,
        values: &[u8],
    ) -> Result<Postings, String> {
        let (field, mut postings) = (&definition.fields[at], Postings::default());
        let mut is_missing = true;
        let mut terms = Terms::default();
        terms.language = language(values);
        for value in decode_values(values) {
            is_missing = false;
            if !field.unindexed {
                postings.add(definition, number, at, value, &mut terms)?;
            }
        }
        if is_missing && field.missing {
            postings.put(with_doc_id(vec![MISSING, at as u8], number));
        }
        if let FieldType::Text { weight, .. } = field.kind {
            postings.len = terms.len.saturating_mul(occurrence_weight(weight));
        }
        let ([a, b, c, d], mut value) = (number.to_be_bytes(), Vec::new());
        let end = [0, at as u8, a, b, c, d];
        terms.each(|term, positions| {
            value.clear();
            push_positions(
                &mut value,
                0,
                &positions[..positions.len().min(POSITIONS_BYTES_MAX + 1)],
            );
            if value.len() <= POSITIONS_BYTES_MAX {
                postings.elements.push(&[&[TERM], term, &end], &value);
            } else if are_packed {
                postings.elements.push(&[&[TERM], term, &end], &[]);
                postings.put_in_parts(&[&[OVERFLOW], term, &end].concat(), positions);
            } else {
                postings.put_in_parts(&[&[TERM], term, &end].concat(), positions);
            }
        });
        postings.elements.sort();
        Ok(postings)
    }

    fn put(&mut self, name: Vec<u8>) {
        self.elements.push(&[&name], &[]);
    }

    fn add(
        &mut self,
        definition: &Definition,
        number: DocId,
        at: usize,
        value: Value<'_>,
        terms: &mut Terms,
    ) -> Result<(), String> {
        let field: &Field = &definition.fields[at];
        match (field.kind, value) {
            (FieldType::Text { stemmed, .. }, Value::Text(text)) => {
                if text.is_empty() && field.empty {
                    terms.add_empty();
                }
                terms.add(text, &definition.analysis, stemmed);
            }
            (FieldType::Tag(_), Value::Text(b"")) => {
                if field.empty {
                    self.put(with_doc_id(tag_name(at, b""), number));
                }
            }
            (FieldType::Tag(rules), Value::Text(text)) => {
                for tag in rules.split(text).filter(|tag| !tag.is_empty()) {
                    self.put(with_doc_id(tag_name(at, &tag), number));
                }
            }
            (FieldType::Tag(_), Value::Bool(value)) => {
                let tag: &[u8] = if value { b"true" } else { b"false" };
                self.put(with_doc_id(tag_name(at, tag), number));
            }
            (FieldType::Numeric, value @ (Value::Number(_) | Value::Text(_))) => {
                let number_of = match value {
                    Value::Number(number) => Some(number),
                    // JSON strings are not parsed as numbers.
                    Value::Text(text) if definition.source == Source::Hash => parse_f64(text),
                    _ => None,
                };
                let bits = ordered_bits(number_of.ok_or_else(|| mismatch(field, value))?);
                let mut name = vec![NUMERIC, at as u8];
                name.extend_from_slice(&bits.to_be_bytes());
                self.put(with_doc_id(name, number));
            }
            (FieldType::Geo, Value::Text(text)) => {
                let place = parse_geo_point(text).ok_or_else(|| mismatch(field, value))?;
                let mut name = vec![GEO, at as u8];
                name.extend_from_slice(&ordered_bits(place.score()).to_be_bytes());
                self.put(with_doc_id(name, number));
            }
            (FieldType::Vector(space), Value::Text(blob)) => {
                let numbers = space.numbers(blob).ok_or_else(|| mismatch(field, value))?;
                quantized_codes::push(space, numbers, &mut self.codes);
                approximate::admit(definition, at, &self.codes)?;
            }
            _ => return Err(mismatch(field, value)),
        }
        Ok(())
    }

    fn put_in_parts(&mut self, name: &[u8], positions: &[u32]) {
        let (mut value, mut last, mut part) = (Vec::new(), 0, 0u16);
        let mut put = |part: u16, value: &[u8]| {
            self.elements.push(&[name, &part.to_be_bytes()[..if part > 0 { 2 } else { 0 }]], value);
        };
        for &position in positions {
            if value.len() + 5 > PART_BYTES {
                // Once the part numbers are exhausted, drop all further parts except the final one.
                if part < u16::MAX {
                    put(part, &value);
                    part += 1;
                }
                value.clear();
            }
            push_positions(&mut value, std::mem::replace(&mut last, position), &[position]);
        }
        put(part, &value);
    }
}

/// Appends positions as delta-encoded varints.
#[inline]
pub(crate) fn push_positions(value: &mut Vec<u8>, mut last: u32, positions: &[u32]) {
    for &position in positions {
        push_varint(value, position.wrapping_sub(std::mem::replace(&mut last, position)).into());
    }
}

/// Counts the encoded positions in `value`.
pub(crate) fn frequency(value: &[u8]) -> u32 {
    value.iter().filter(|&&byte| byte < 0x80).count() as u32
}

/// Decodes the output of [`push_positions`], appending to `positions`.
#[inline]
pub(crate) fn read_positions(value: &[u8], mut last: u32, positions: &mut Vec<u32>) {
    let (mut number, mut shift) = (0u32, 0);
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

/// Splits a posting's name into its posting list and document ID. Returns `None` for other
/// elements, including those that only hold a posting's further positions.
#[inline]
pub(crate) fn split_posting(name: &[u8]) -> Option<(&[u8], DocId)> {
    let (list, number) = name.split_last_chunk()?;
    let is_posting = match list {
        [TERM, term @ .., 0, _] => !term.contains(&0),
        [TAG | NUMERIC | GEO | MISSING, ..] => true,
        _ => false,
    };
    is_posting.then_some((list, DocId::from_be_bytes(*number)))
}

/// Returns a list's term, or its tag as escaped by [`push_word`], and its field.
#[inline]
pub(crate) fn word_of(list: &[u8]) -> Option<(&[u8], u8)> {
    match list {
        [TERM, word @ .., 0, field] | [TAG, field, word @ .., 0] => Some((word, *field)),
        _ => None,
    }
}

/// Returns the smallest name greater than all names with this prefix.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut name = prefix.to_vec();
    while name.last() == Some(&0xff) {
        name.pop();
    }
    if let Some(last) = name.last_mut() {
        *last += 1;
    }
    name
}

/// Returns the integer weight of one occurrence in a text field.
pub(crate) fn occurrence_weight(weight: f64) -> u32 {
    weight.clamp(1.0, 1e6) as u32
}
