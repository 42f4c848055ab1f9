//! Stream entry encodings.
//!
//! A *plain* entry is the ID, the field count, then alternating fields and values. Its first byte is
//! at most 8. A *compact* entry (engine version 5) is 128 plus the number of its
//! [list of names](super::field_names), the ID as two varints, then the
//! [values](super::compact_value). One stream can hold both.

use std::borrow::Cow;

use cairn_protocol::resp::Writer;
use cairn_store::{StoreError, Value};

use super::compact_value::{self, Text};
use super::field_names::FieldNames;
use super::id::StreamId;
use super::varint::{push_string, push_varint, take_string, take_varint, varint_len};

/// Maximum size of a plain entry's ID.
const ID_BYTES_MAX: u64 = 18;
/// The first byte of a compact entry that uses the first list of names.
const COMPACT: u8 = 128;

/// A stored entry, with the names that it may refer to.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) stored: Value<'a>,
    pub(super) names: FieldNames<'a>,
}

impl Entry<'_> {
    pub(crate) fn id(&self) -> cairn_store::Result<StreamId> {
        id_of(self.stored.head()?)
    }

    /// Returns the plain encoding of a compact entry, which is the same in every stream, or `None`
    /// if the entry is stored that way.
    pub(crate) fn to_plain(self) -> cairn_store::Result<Option<Vec<u8>>> {
        if self.stored.head()?.first() < Some(&COMPACT) {
            return Ok(None);
        }
        self.with_strings(|id, strings| Some(encode(id, strings.iter().copied())))
    }

    /// Calls `read` with the ID and the alternating fields and values.
    pub(crate) fn with_strings<T>(
        self,
        read: impl FnOnce(StreamId, &[&[u8]]) -> T,
    ) -> cairn_store::Result<T> {
        let bytes = bytes(self.stored)?;
        let (id, mut fields) = open(&bytes, self.names)?;
        let mut texts = Vec::with_capacity(2 * fields.count);
        for _ in 0..fields.count {
            let (name, value) = fields.take().ok_or_else(corrupt_entry)?;
            texts.extend([name.into(), value.into_bytes()]);
        }
        Ok(read(id, &texts.iter().map(|text| &**text).collect::<Vec<_>>()))
    }
}

impl<'a> From<Value<'a>> for Entry<'a> {
    /// Wraps a plain entry.
    fn from(stored: Value<'a>) -> Entry<'a> {
        Entry { stored, names: FieldNames::default() }
    }
}

/// Encodes a plain entry. `strings` alternates fields and values.
pub(crate) fn encode<'s>(id: StreamId, strings: impl Iterator<Item = &'s [u8]> + Clone) -> Vec<u8> {
    let (count, bytes) = strings.clone().fold((0, 0), |(n, sum), s| (n + 1, sum + s.len() + 5));
    let mut out = Vec::with_capacity(ID_BYTES_MAX as usize + 5 + bytes);
    id.push_to(&mut out);
    push_varint(&mut out, count / 2);
    strings.for_each(|string| push_string(&mut out, string));
    out
}

/// Encodes a compact entry whose fields are list `number` of the stream's names.
pub(super) fn encode_compact<'s>(
    id: StreamId,
    number: u8,
    values: impl Iterator<Item = &'s [u8]> + Clone,
) -> Vec<u8> {
    let bytes: usize = values.clone().map(|value| value.len() + 6).sum();
    let mut out = Vec::with_capacity(ID_BYTES_MAX as usize + 3 + bytes);
    out.push(COMPACT + number);
    push_varint(&mut out, id.ms);
    push_varint(&mut out, id.seq);
    values.for_each(|value| compact_value::push(&mut out, value));
    out
}

/// Returns the size of the result of [`encode`].
pub(crate) fn encoded_len<'s>(id: StreamId, strings: impl Iterator<Item = &'s [u8]>) -> u64 {
    let (count, bytes) = strings.fold((0, 0), |(count, sum), string| {
        (count + 1, sum + varint_len(string.len() as u64) + string.len())
    });
    (id.encoded_len() + varint_len(count / 2) + bytes) as u64
}

/// Returns the maximum encoded size of an entry with strings of these lengths.
pub(crate) fn max_encoded_len(lengths: impl Iterator<Item = u64>) -> u64 {
    lengths.fold(ID_BYTES_MAX + 5, |sum, len| {
        sum.saturating_add(len).saturating_add(varint_len(len) as u64)
    })
}

pub(super) fn corrupt_entry() -> StoreError {
    StoreError::corrupt("a malformed stream entry", 0)
}

/// Decodes an entry's ID, and the number of its list of names if it is compact.
#[inline(always)]
fn take_id(entry: &mut &[u8]) -> Option<(StreamId, Option<u8>)> {
    let Some(number) = entry.first()?.checked_sub(COMPACT) else {
        return Some((StreamId::take_from(entry)?, None));
    };
    *entry = &entry[1..];
    Some((StreamId { ms: take_varint(entry)?, seq: take_varint(entry)? }, Some(number)))
}

/// Decodes the ID from the first bytes of an entry.
pub(crate) fn id_of(mut head: &[u8]) -> cairn_store::Result<StreamId> {
    take_id(&mut head).map(|(id, _)| id).ok_or_else(corrupt_entry)
}

/// A cursor over an entry's fields.
struct Fields<'e> {
    rest: &'e [u8],
    /// The remaining names of a compact entry.
    names: Option<&'e [u8]>,
    count: usize,
}

impl<'e> Fields<'e> {
    /// Returns the next name and value, or `None` if the entry is corrupt.
    #[inline(always)]
    fn take(&mut self) -> Option<(&'e [u8], Text<'e>)> {
        Some(match &mut self.names {
            None => (take_string(&mut self.rest)?, Text::Stored(take_string(&mut self.rest)?)),
            Some(names) => (take_string(names)?, compact_value::take(&mut self.rest)?),
        })
    }
}

/// Decodes an entry into its ID and its fields and values.
#[inline(always)]
fn open<'e>(
    mut entry: &'e [u8],
    names: FieldNames<'e>,
) -> cairn_store::Result<(StreamId, Fields<'e>)> {
    let (id, number) = take_id(&mut entry).ok_or_else(corrupt_entry)?;
    let (fields, names) = match number {
        Some(number) => names.get(number).map(|(fields, names)| (fields, Some(names))),
        None => take_varint(&mut entry).map(|fields| (fields, None)),
    }
    .ok_or_else(corrupt_entry)?;
    // Each stored string takes at least one byte.
    let fields_max = if names.is_some() { entry.len() } else { entry.len() / 2 };
    if fields > fields_max as u64 {
        return Err(corrupt_entry());
    }
    Ok((id, Fields { rest: entry, names, count: fields as usize }))
}

/// Returns an entry's bytes contiguously, copying only if needed.
#[inline]
fn bytes(entry: Value<'_>) -> cairn_store::Result<Cow<'_, [u8]>> {
    entry
        .as_inline()
        .map_or_else(|| entry.to_vec().map(Cow::Owned), |bytes| Ok(Cow::Borrowed(bytes)))
}

/// Writes an entry as a reply: its ID and an array of fields and values.
pub(crate) fn reply(entry: Entry<'_>, w: &mut Writer<'_>) -> cairn_store::Result<()> {
    reply_with(entry, &[], w)
}

/// Like [`reply`], with `numbers` appended.
pub(crate) fn reply_with(
    entry: Entry<'_>,
    numbers: &[i64],
    w: &mut Writer<'_>,
) -> cairn_store::Result<()> {
    let bytes = bytes(entry.stored)?;
    let (id, mut fields) = open(&bytes, entry.names)?;
    w.array(2 + numbers.len());
    id.reply(w);
    w.array(2 * fields.count);
    for _ in 0..fields.count {
        let (name, value) = fields.take().ok_or_else(corrupt_entry)?;
        w.bulk(name);
        value.reply(w);
    }
    numbers.iter().for_each(|number| w.int(*number));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;

    const ID: StreamId = StreamId { ms: 300, seq: 1 };
    const STRINGS: [&[u8]; 4] = [b"a", b"7", b"bc", b"x"];

    fn stored() -> (Vec<u8>, Vec<u8>) {
        let (number, names) = FieldNames::default().with(STRINGS.into_iter().step_by(2)).unwrap();
        (encode_compact(ID, number, STRINGS.into_iter().skip(1).step_by(2)), names)
    }

    fn plain(entry: &[u8], names: &[u8]) -> cairn_store::Result<Option<Vec<u8>>> {
        let names = FieldNames::of(names).unwrap_or_default();
        Entry { stored: Value::Inline(entry), names }.to_plain()
    }

    #[test]
    fn the_bytes_are_those_of_the_format() {
        let (entry, names) = stored();
        assert_eq!(entry, [128, 0xac, 2, 1, 7, 193, b'x']);
        assert_eq!(names, [255, 6, 2, 1, b'a', 2, b'b', b'c']);
        let wanted = [2, 1, 44, 1, 1, 2, 1, b'a', 1, b'7', 2, b'b', b'c', 1, b'x'];
        assert_eq!(plain(&entry, &names).unwrap().unwrap(), wanted);
    }

    /// Older log entries reserve exactly this many bytes.
    #[test]
    fn the_plain_length_is_exact() {
        let long = [b'x'; 128];
        for (ms, seq) in [(0, 0), (255, 256), (1 << 40, 0), (u64::MAX, u64::MAX)] {
            for count in [2, 254, 256] {
                let id = StreamId { ms, seq };
                let strings = (0..count).map(|n| &long[..n % 129]);
                assert_eq!(encoded_len(id, strings.clone()), encode(id, strings).len() as u64);
            }
        }
    }

    #[test]
    fn corrupt_entries_and_names_never_panic() {
        let (mut draws, mut errors) = (SeededRng::new(1), 0);
        for _ in 0..5000 {
            let (mut entry, mut names) = stored();
            let bytes = if draws.below(2) == 0 { &mut entry } else { &mut names };
            let at = draws.below(bytes.len() as u64) as usize;
            match draws.below(3) {
                0 => bytes.truncate(at),
                1 => bytes[at] = draws.bits() as u8,
                _ => bytes.insert(at, draws.bits() as u8),
            }
            errors += u32::from(plain(&entry, &names).is_err());
        }
        assert!(errors > 1000, "{errors}");
    }
}
