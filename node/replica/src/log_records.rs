//! The records of a continuous backup: committed entries of any shard, and restore points.
//!
//! ```text
//! bytes     field, little-endian
//!  0    1   kind: 0 operations, 1 membership, 2 blank, 3 restore point, 4 cancelled restore point
//!  1    4   shard
//!  5    8   term
//! 13    8   index
//! 21    4   length of the payload, which follows
//! ```

use cairn_protocol::ids::{LogIndex, ShardId, Term};
use cairn_store::log::{EntryKind, EntryRef, OwnedEntry};

const POINT: u8 = 3;
const CANCELLED: u8 = 4;

/// A decoded record.
#[derive(Clone, Copy, Debug)]
pub enum Record<'a> {
    /// A committed entry.
    Entry(EntryRef<'a>),
    /// An encoded restore point.
    Point(&'a [u8]),
    /// A restore point that cannot be used. It keeps the offsets of later records valid.
    Cancelled,
}

fn push(out: &mut Vec<u8>, kind: u8, shard: u32, id: [u64; 2], payload: &[u8]) {
    out.push(kind);
    out.extend_from_slice(&shard.to_le_bytes());
    out.extend_from_slice(id.map(u64::to_le_bytes).as_flattened());
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(payload);
}

/// Appends an entry's record.
pub fn push_entry(out: &mut Vec<u8>, entry: &OwnedEntry) {
    let kind = match entry.kind {
        EntryKind::Normal => 0,
        EntryKind::Membership => 1,
        EntryKind::Blank => 2,
    };
    push(out, kind, entry.shard.0, [entry.term.0, entry.index.0], &entry.payload);
}

/// Appends a restore point's record.
pub fn push_point(out: &mut Vec<u8>, point: &[u8]) {
    push(out, POINT, 0, [0; 2], point);
}

/// Cancels the restore point that `record` holds.
pub fn cancel_point(record: &mut [u8]) {
    record[0] = CANCELLED;
}

/// Copies an entry.
pub fn to_owned(entry: &EntryRef<'_>) -> OwnedEntry {
    let EntryRef { shard, term, index, kind, payload } = *entry;
    OwnedEntry { shard, term, index, kind, payload: payload.to_vec() }
}

fn split_first(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let (kind, rest) = bytes.split_first()?;
    let (shard, rest) = rest.split_first_chunk()?;
    let (term, rest) = rest.split_first_chunk()?;
    let (index, rest) = rest.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    let kinds = [EntryKind::Normal, EntryKind::Membership, EntryKind::Blank];
    let record = match *kind {
        POINT => Record::Point(payload),
        CANCELLED => Record::Cancelled,
        kind => Record::Entry(EntryRef {
            shard: ShardId(u32::from_le_bytes(*shard)),
            term: Term(u64::from_le_bytes(*term)),
            index: LogIndex(u64::from_le_bytes(*index)),
            kind: *kinds.get(usize::from(kind))?,
            payload,
        }),
    };
    Some((record, rest))
}

/// Returns all records, each with the offset of its end, or `None` if one is malformed.
pub fn decode(bytes: &[u8]) -> Option<Vec<(Record<'_>, u64)>> {
    let (mut rest, mut all) = (bytes, Vec::new());
    while !rest.is_empty() {
        let record;
        (record, rest) = split_first(rest)?;
        all.push((record, (bytes.len() - rest.len()) as u64));
    }
    Some(all)
}

/// Returns the entries among the records, or `None` if a record is malformed.
pub fn entries(bytes: &[u8]) -> Option<impl Iterator<Item = EntryRef<'_>>> {
    Some(decode(bytes)?.into_iter().filter_map(|(record, _)| match record {
        Record::Entry(entry) => Some(entry),
        _ => None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_its_documented_encoding_and_no_mutation_panics() {
        let (shard, term, index) = (ShardId(2), Term(3), LogIndex(4));
        let entry =
            OwnedEntry { shard, term, index, kind: EntryKind::Membership, payload: vec![9] };
        let (mut bytes, mut expected) = (Vec::new(), [0; 26]);
        push_entry(&mut bytes, &entry);
        for (at, byte) in [(0, 1), (1, 2), (5, 3), (13, 4), (21, 1), (25, 9)] {
            expected[at] = byte;
        }
        assert_eq!(bytes, expected);
        let read = |bytes: &[u8]| entries(bytes)?.next().as_ref().map(to_owned);
        assert_eq!(read(&bytes).as_ref(), Some(&entry));
        for at in 0..bytes.len() {
            assert_eq!(read(&bytes[..at]), None);
            for mask in 1..=255 {
                let mut mutated = expected;
                mutated[at] ^= mask;
                assert_ne!(read(&mutated).as_ref(), Some(&entry));
            }
        }
    }
}
