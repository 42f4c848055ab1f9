//! Converts hashes with shared field names (templates, Redis 8.10 and later) to plain hashes.
//!
//! ```text
//! in a file, before the keys: template ID | name count | names
//! 29: names | listpack         30: listpack                  listpack: template ID, values
//! 31: names | values           32: template ID | values
//! names: 0, a listpack | 1, count, each name
//! ```
//!
//! Payloads use the self-contained types 29 and 31. Files use 30 and 32.

use std::collections::BTreeMap;

use cairn_protocol::number::parse_u64;

use super::{RdbError, STRING_BYTES_MAX, Source, listpack, read_length, read_string, write};

const PACKED: u8 = 29;
const PACKED_BY_NUMBER: u8 = 30;
const PLAIN: u8 = 31;
const PLAIN_BY_NUMBER: u8 = 32;

/// Whether `kind` is the RDB type of a template hash.
pub(super) fn is_kind(kind: u8) -> bool {
    (PACKED..=PLAIN_BY_NUMBER).contains(&kind)
}

/// A list of strings in one buffer.
#[derive(Default)]
struct Strings {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl Strings {
    /// Reads `count` RDB strings.
    fn read(source: &mut impl Source, count: u64) -> Result<Strings, RdbError> {
        let (mut strings, mut scratch) = (Strings::default(), Vec::new());
        (0..count).try_for_each(|_| strings.push(read_string(source, &mut scratch)?))?;
        Ok(strings)
    }

    /// Reads the entries of a listpack.
    fn read_packed(source: &mut impl Source) -> Result<Strings, RdbError> {
        let (mut strings, mut scratch) = (Strings::default(), Vec::new());
        let packed = read_string(source, &mut scratch)?;
        let widened = listpack::widened(packed);
        for entry in listpack::entries(widened.as_deref().unwrap_or(packed))? {
            strings.push(entry?.as_bytes())?;
        }
        Ok(strings)
    }

    /// Appends a string. Decompression can expand the input greatly, so the total is limited to the
    /// maximum payload size.
    fn push(&mut self, string: &[u8]) -> Result<(), RdbError> {
        let end = self.bytes.len() + string.len();
        if end as u64 > STRING_BYTES_MAX {
            return Err(RdbError::Malformed);
        }
        self.bytes.extend_from_slice(string);
        self.ends.push(end as u32);
        Ok(())
    }

    fn len(&self) -> u64 {
        self.ends.len() as u64
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start as usize..*end as usize])
    }
}

/// Field names of the templates that a file has defined so far, by template ID.
#[derive(Default)]
pub(super) struct Templates(BTreeMap<u64, Strings>);

impl Templates {
    /// Reads and stores a template definition.
    pub(super) fn add(&mut self, source: &mut impl Source) -> Result<(), RdbError> {
        let (number, count) = (read_length(source)?, read_length(source)?);
        self.0.insert(number, Strings::read(source, count)?);
        Ok(())
    }

    /// Reads a template hash and returns it as a plain hash, including the type byte.
    pub(super) fn read_hash(
        &self,
        kind: u8,
        source: &mut impl Source,
    ) -> Result<Vec<u8>, RdbError> {
        let named = |number: Option<u64>| {
            number.and_then(|number| self.0.get(&number)).ok_or(RdbError::Malformed)
        };
        let own;
        let (names, values) = match kind {
            PACKED => {
                own = read_names(source)?;
                (&own, Strings::read_packed(source)?)
            }
            PLAIN => {
                own = read_names(source)?;
                (&own, Strings::read(source, own.len())?)
            }
            PACKED_BY_NUMBER => {
                let values = Strings::read_packed(source)?;
                let number = values.iter().next().and_then(parse_u64);
                (named(number)?, values)
            }
            _ => {
                let names = named(Some(read_length(source)?))?;
                (names, Strings::read(source, names.len())?)
            }
        };
        let has_number = matches!(kind, PACKED | PACKED_BY_NUMBER);
        if values.len() != names.len() + u64::from(has_number) {
            return Err(RdbError::Malformed);
        }
        let mut out = vec![write::HASH];
        out.extend_from_slice(write::length(names.len()).as_bytes());
        for (name, value) in names.iter().zip(values.iter().skip(has_number.into())) {
            write::push_string(&mut out, name);
            write::push_string(&mut out, value);
        }
        Ok(out)
    }
}

fn read_names(source: &mut impl Source) -> Result<Strings, RdbError> {
    match read_length(source)? {
        0 => Strings::read_packed(source),
        1 => {
            let count = read_length(source)?;
            Strings::read(source, count)
        }
        _ => Err(RdbError::Malformed),
    }
}
