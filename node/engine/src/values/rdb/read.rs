//! Streaming decoder for RDB values.

use cairn_protocol::number::parse_f64;

use super::strings::{byte, bytes};
use super::{
    Entry, RdbError, Source, StreamPart, array, downgrade, hash_field_ttls, intset, listpack,
    modules, read_length, read_string, stream, ziplist, zipmap,
};
use crate::values::module::ModuleType;

/// One decoded part of a value. The variant determines the value's type.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Part<'p> {
    /// A whole string.
    String(&'p [u8]),
    /// The next element of a list.
    Element(&'p [u8]),
    /// A member of a set.
    Member(&'p [u8]),
    /// A field of a hash, and its value.
    Field(&'p [u8], &'p [u8]),
    /// A hash field, its value and its expiry time in Unix milliseconds. A hash may mix fields with
    /// and without a TTL.
    Expiring(&'p [u8], &'p [u8], u64),
    /// A sorted set member and its score, which is never NaN.
    Scored(&'p [u8], f64),
    /// A part of a stream.
    Stream(StreamPart<'p>),
    /// A whole JSON document, as unvalidated text.
    Json(&'p [u8]),
    /// The name and unvalidated body of an entry in a vector set or suggestion dictionary.
    Entry(ModuleType, &'p [u8], &'p [u8]),
}

/// Callback for decoded parts. An error stops decoding.
pub type PartVisitor<'e, E> = dyn FnMut(Part<'_>) -> Result<(), E> + 'e;

type PairVisitor<'e, E> = dyn FnMut(&[u8], &[u8]) -> Result<(), E> + 'e;

/// Decodes a value of RDB type `kind` and calls `each` for every part. A valid value has at least
/// one.
///
/// `each` is responsible for detecting duplicate members and fields.
///
/// # Errors
/// [`RdbError`] for an invalid value, or any error from `each`. Some parts may already have been
/// visited.
pub fn read_value<E: From<RdbError>>(
    kind: u8,
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let mut is_empty = true;
    let mut each = |part: Part<'_>| {
        is_empty = false;
        each(part)
    };
    let mut scratch = Vec::new();
    match kind {
        0 => each(Part::String(read_string(source, &mut scratch)?))?,
        1..=5 => read_plain(kind, source, &mut each)?,
        downgrade::ARRAY => return Err(RdbError::Unknown("an array").into()),
        modules::KIND => modules::read(source, &mut each)?,
        6 => return Err(RdbError::Unknown("a module's type").into()),
        9..=13 | 16 | 17 | 20 => read_compact(kind, read_string(source, &mut scratch)?, &mut each)?,
        14 | 18 => {
            for _ in 0..read_length(source)? {
                let is_plain = kind == 18 && is_plain_node(source)?;
                let node = read_string(source, &mut scratch)?;
                match (is_plain, kind) {
                    (true, _) => each(Part::Element(node))?,
                    (false, 14) => elements(ziplist::entries(node)?, &mut each)?,
                    (false, _) => elements(listpack::entries(node)?, &mut each)?,
                }
            }
        }
        kind if hash_field_ttls::is_kind(kind) => hash_field_ttls::read(kind, source, &mut each)?,
        kind if stream::is_kind(kind) => stream::read(kind, source, &mut each)?,
        _ => return Err(RdbError::Malformed.into()),
    }
    if is_empty { Err(RdbError::Malformed.into()) } else { Ok(()) }
}

/// Decodes a collection stored as a count followed by separate strings.
fn read_plain<E: From<RdbError>>(
    kind: u8,
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let (mut name, mut scratch) = (Vec::new(), Vec::new());
    for _ in 0..read_length(source)? {
        let first = read_string(source, &mut scratch)?;
        match kind {
            1 => each(Part::Element(first))?,
            2 => each(Part::Member(first))?,
            _ => {
                name.clear();
                name.extend_from_slice(first);
                each(match kind {
                    3 => Part::Scored(&name, read_score_text(source)?),
                    4 => Part::Field(&name, read_string(source, &mut scratch)?),
                    _ => {
                        let score = f64::from_le_bytes(array(&mut bytes(source, 8)?)?);
                        Part::Scored(&name, require_number(Some(score))?)
                    }
                })?;
            }
        }
    }
    Ok(())
}

/// Decodes a compact collection: a zipmap, ziplist, intset or listpack.
fn read_compact<E: From<RdbError>>(
    kind: u8,
    chunk: &[u8],
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let mut field = |field: &[u8], value: &[u8]| each(Part::Field(field, value));
    match kind {
        9 => return pairs(zipmap::entries(chunk)?, &mut field),
        13 => return pairs(ziplist::entries(chunk)?, &mut field),
        16 => return pairs(listpack::entries(chunk)?, &mut field),
        _ => {}
    }
    let mut scored =
        |member: &[u8], score: &[u8]| each(Part::Scored(member, require_number(parse_f64(score))?));
    match kind {
        12 => return pairs(ziplist::entries(chunk)?, &mut scored),
        17 => return pairs(listpack::entries(chunk)?, &mut scored),
        _ => {}
    }
    match kind {
        10 => elements(ziplist::entries(chunk)?, each),
        11 => members(intset::entries(chunk)?, each),
        _ => members(listpack::entries(chunk)?, each),
    }
}

fn elements<'b, E: From<RdbError>>(
    entries: impl Iterator<Item = Result<Entry<'b>, RdbError>>,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    for entry in entries {
        each(Part::Element(entry?.as_bytes()))?;
    }
    Ok(())
}

fn members<'b, E: From<RdbError>>(
    entries: impl Iterator<Item = Result<Entry<'b>, RdbError>>,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    for entry in entries {
        each(Part::Member(entry?.as_bytes()))?;
    }
    Ok(())
}

fn pairs<'b, E: From<RdbError>>(
    mut entries: impl Iterator<Item = Result<Entry<'b>, RdbError>>,
    each: &mut PairVisitor<'_, E>,
) -> Result<(), E> {
    while let Some(first) = entries.next() {
        let (first, second) = (first?, entries.next().ok_or(RdbError::Malformed)??);
        each(first.as_bytes(), second.as_bytes())?;
    }
    Ok(())
}

/// Reads a quicklist node's type, and returns whether it is a single element too large for a
/// listpack.
fn is_plain_node(source: &mut impl Source) -> Result<bool, RdbError> {
    match read_length(source)? {
        1 => Ok(true),
        2 => Ok(false),
        _ => Err(RdbError::Malformed),
    }
}

/// Reads a score in the text format used before Redis 4.
fn read_score_text(source: &mut impl Source) -> Result<f64, RdbError> {
    require_number(match byte(source)? {
        253 => None,
        254 => Some(f64::INFINITY),
        255 => Some(f64::NEG_INFINITY),
        len => parse_f64(bytes(source, len.into())?),
    })
}

fn require_number(score: Option<f64>) -> Result<f64, RdbError> {
    score.filter(|score| !score.is_nan()).ok_or(RdbError::Malformed)
}
