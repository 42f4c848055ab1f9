//! Stream entry encoding: the ID, the field count, then alternating fields and values.

use std::borrow::Cow;

use cairn_protocol::resp::Writer;
use cairn_store::{StoreError, Value};

use super::id::StreamId;
use super::varint::{push_string, push_varint, take_string, take_varint, varint_len};

/// Maximum size of an encoded ID.
const ID_BYTES_MAX: u64 = 18;

/// Encodes an entry. `strings` alternates fields and values.
pub(crate) fn encode<'s>(id: StreamId, strings: impl Iterator<Item = &'s [u8]> + Clone) -> Vec<u8> {
    let (count, bytes) = strings.clone().fold((0, 0), |(n, sum), s| (n + 1, sum + s.len() + 5));
    let mut out = Vec::with_capacity(ID_BYTES_MAX as usize + 5 + bytes);
    id.push_to(&mut out);
    push_varint(&mut out, count / 2);
    strings.for_each(|string| push_string(&mut out, string));
    out
}

/// Returns the maximum encoded size of an entry with strings of these lengths.
pub(crate) fn max_encoded_len(lengths: impl Iterator<Item = u64>) -> u64 {
    lengths.fold(ID_BYTES_MAX + 5, |sum, len| {
        sum.saturating_add(len).saturating_add(varint_len(len) as u64)
    })
}

fn corrupt_entry() -> StoreError {
    StoreError::corrupt("a malformed stream entry", 0)
}

/// Decodes the ID from the first bytes of an entry.
pub(crate) fn id_of(mut head: &[u8]) -> cairn_store::Result<StreamId> {
    StreamId::take_from(&mut head).ok_or_else(corrupt_entry)
}

/// Iterator over an entry's alternating fields and values.
pub(crate) struct Strings<'e> {
    rest: &'e [u8],
    left: usize,
}

impl<'e> Iterator for Strings<'e> {
    type Item = cairn_store::Result<&'e [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        Some(take_string(&mut self.rest).ok_or_else(corrupt_entry))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

/// Decodes an entry into its ID and its fields and values.
pub(crate) fn open(mut entry: &[u8]) -> cairn_store::Result<(StreamId, Strings<'_>)> {
    let id = StreamId::take_from(&mut entry).ok_or_else(corrupt_entry)?;
    let strings =
        take_varint(&mut entry).and_then(|fields| usize::try_from(fields).ok()?.checked_mul(2));
    // Each string takes at least one length byte.
    let left = strings.filter(|strings| *strings <= entry.len()).ok_or_else(corrupt_entry)?;
    Ok((id, Strings { rest: entry, left }))
}

/// Returns an entry's bytes contiguously, copying only if needed.
pub(crate) fn bytes(entry: Value<'_>) -> cairn_store::Result<Cow<'_, [u8]>> {
    entry
        .as_inline()
        .map_or_else(|| entry.to_vec().map(Cow::Owned), |bytes| Ok(Cow::Borrowed(bytes)))
}

/// Writes an entry as a reply: its ID and an array of fields and values.
pub(crate) fn reply(entry: Value<'_>, w: &mut Writer<'_>) -> cairn_store::Result<()> {
    reply_with(entry, &[], w)
}

/// Like [`reply`], with `numbers` appended.
pub(crate) fn reply_with(
    entry: Value<'_>,
    numbers: &[i64],
    w: &mut Writer<'_>,
) -> cairn_store::Result<()> {
    let entry = bytes(entry)?;
    let (id, strings) = open(&entry)?;
    w.array(2 + numbers.len());
    id.reply(w);
    w.array(strings.left);
    for string in strings {
        w.bulk(string?);
    }
    numbers.iter().for_each(|number| w.int(*number));
    Ok(())
}
