//! Small collections, stored contiguously as the key's value.
//!
//! ```text
//! count u16, then for each entry: length u8 below 254, or 254 and a length u16; bytes
//! ```
//!
//! Numbers are little-endian. The entries depend on the type: set members, list elements,
//! alternating hash fields and values, or alternating sorted set members and scores.
//!
//! [`Packed`] reads and [`PackedBuf`] writes: an edit copies the value to a stack buffer, modifies
//! it and writes it back whole. A collection that outgrows [`PACKED_BYTES_MAX`] becomes a tree.

use cairn_store::{Record, StoreError};

use crate::base::failure::{Failure, Outcome};

/// Maximum size of a packed collection.
pub(crate) const PACKED_BYTES_MAX: usize = cairn_store::PACKED_MAX_BYTES;

const COUNT_BYTES: usize = 2;
/// Marker for a two-byte length.
const LONG: u8 = 254;

/// A corrupt packed collection, with its offset in the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PackedCorruption(u64);

impl PackedCorruption {
    pub(super) fn at(offset: u64) -> PackedCorruption {
        PackedCorruption(offset)
    }
}

impl From<PackedCorruption> for StoreError {
    fn from(PackedCorruption(at): PackedCorruption) -> StoreError {
        StoreError::corrupt("a packed collection with malformed entries", at)
    }
}

impl From<PackedCorruption> for Failure {
    #[cold]
    #[inline(never)]
    fn from(corruption: PackedCorruption) -> Failure {
        Failure::Store(corruption.into())
    }
}

/// The byte offset of an entry. Edits at or before it invalidate it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryOffset(usize);

/// A read-only packed collection.
#[derive(Clone, Copy)]
pub(crate) struct Packed<'a> {
    bytes: &'a [u8],
    at: u64,
}

impl<'a> Packed<'a> {
    /// Opens the packed collection in `record`.
    #[inline]
    pub(crate) fn of(record: &Record<'a>) -> Outcome<Packed<'a>> {
        match record.value().as_inline() {
            Some(bytes) if (COUNT_BYTES..=PACKED_BYTES_MAX).contains(&bytes.len()) => {
                Ok(Packed { bytes, at: record.offset() })
            }
            _ => Err(PackedCorruption(record.offset()).into()),
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        count_of(self.bytes)
    }

    /// Iterates over the entries in order.
    #[inline]
    pub(crate) fn iter(&self) -> Entries<'a> {
        Entries { bytes: self.bytes, next: COUNT_BYTES, left: self.len(), at: self.at }
    }
}

#[inline]
fn count_of(bytes: &[u8]) -> usize {
    usize::from(u16::from_le_bytes([bytes[0], bytes[1]]))
}

/// Returns the start and end of the payload of the entry at offset `from`.
#[inline]
fn span_at(bytes: &[u8], from: usize) -> Option<(usize, usize)> {
    let (start, len) = match *bytes.get(from)? {
        LONG => {
            (from + 3, u16::from_le_bytes([*bytes.get(from + 1)?, *bytes.get(from + 2)?]).into())
        }
        255 => return None,
        len => (from + 1, usize::from(len)),
    };
    let end = start + len;
    (end <= bytes.len()).then_some((start, end))
}

/// Returns the encoded size of an entry of `len` bytes.
#[inline]
pub(crate) fn entry_bytes(len: usize) -> usize {
    len + if len < usize::from(LONG) { 1 } else { 3 }
}

/// Two consecutive entries: a field and its value, or a member and its score.
pub(crate) type Pair<'p> = (&'p [u8], &'p [u8]);

/// An iterator over packed entries. On corruption it yields an error and ends.
#[derive(Clone)]
pub(crate) struct Entries<'p> {
    bytes: &'p [u8],
    next: usize,
    left: usize,
    at: u64,
}

impl<'p> Entries<'p> {
    /// Returns the offset of the next entry, or the end offset.
    #[inline]
    pub(crate) fn offset(&self) -> EntryOffset {
        EntryOffset(self.next)
    }

    /// Returns the error to report if an expected entry is missing.
    pub(crate) fn corruption(&self) -> PackedCorruption {
        PackedCorruption(self.at)
    }

    /// Returns the next two entries.
    #[inline]
    pub(crate) fn next_pair(&mut self) -> Option<Result<Pair<'p>, PackedCorruption>> {
        let first = self.next()?;
        let second = self.next().unwrap_or(Err(self.corruption()));
        Some(first.and_then(|first| Ok((first, second?))))
    }

    #[cold]
    fn fail_corrupt(&mut self) -> Option<Result<&'p [u8], PackedCorruption>> {
        (self.left, self.next) = (0, self.bytes.len());
        Some(Err(PackedCorruption(self.at)))
    }
}

impl<'p> Iterator for Entries<'p> {
    type Item = Result<&'p [u8], PackedCorruption>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return if self.next == self.bytes.len() { None } else { self.fail_corrupt() };
        }
        let Some((start, end)) = span_at(self.bytes, self.next) else { return self.fail_corrupt() };
        self.left -= 1;
        self.next = end;
        Some(Ok(&self.bytes[start..end]))
    }
}

/// A stack buffer for editing a packed collection.
///
/// An edit that would exceed the size limit returns `false` and changes nothing.
pub(crate) struct PackedBuf {
    bytes: [u8; PACKED_BYTES_MAX],
    len: usize,
    at: u64,
}

impl PackedBuf {
    /// Creates an empty collection.
    pub(crate) fn new() -> PackedBuf {
        PackedBuf { bytes: [0; PACKED_BYTES_MAX], len: COUNT_BYTES, at: 0 }
    }

    /// Copies in the entries of `packed`.
    #[inline]
    pub(crate) fn load(&mut self, packed: &Packed<'_>) {
        self.len = packed.bytes.len();
        self.bytes[..self.len].copy_from_slice(packed.bytes);
        self.at = packed.at;
    }

    /// Returns the encoded collection, for storing as the key's value.
    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// Returns a read-only view.
    #[inline]
    pub(crate) fn view(&self) -> Packed<'_> {
        Packed { bytes: self.as_bytes(), at: self.at }
    }

    /// Returns the number of entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        count_of(&self.bytes)
    }

    /// Returns the offset of entry `index`, which may equal the length.
    pub(crate) fn offset_of(&self, index: usize) -> Result<EntryOffset, PackedCorruption> {
        self.skip(EntryOffset(COUNT_BYTES), index)
    }

    /// Returns the entry at `spot`.
    pub(crate) fn entry(&self, spot: EntryOffset) -> Result<&[u8], PackedCorruption> {
        let (start, end) = span_at(self.as_bytes(), spot.0).ok_or(PackedCorruption(self.at))?;
        Ok(&self.bytes[start..end])
    }

    /// Appends an entry. Returns false if it does not fit.
    #[inline]
    pub(crate) fn push(&mut self, entry: &[u8]) -> bool {
        self.insert(EntryOffset(self.len), entry)
    }

    /// Inserts an entry before the one at `spot`. Returns false if it does not fit.
    #[inline]
    pub(crate) fn insert(&mut self, spot: EntryOffset, entry: &[u8]) -> bool {
        let added = self.splice(spot.0, spot.0, entry);
        self.set_len(self.len() + usize::from(added));
        added
    }

    /// Replaces the entry at `spot`.
    #[inline]
    pub(crate) fn replace(
        &mut self,
        spot: EntryOffset,
        entry: &[u8],
    ) -> Result<bool, PackedCorruption> {
        let EntryOffset(end) = self.skip(spot, 1)?;
        Ok(self.splice(spot.0, end, entry))
    }

    /// Removes `count` entries starting at `spot`.
    #[inline]
    pub(crate) fn remove(
        &mut self,
        spot: EntryOffset,
        count: usize,
    ) -> Result<(), PackedCorruption> {
        let EntryOffset(end) = self.skip(spot, count)?;
        let left = self.len().checked_sub(count).ok_or(PackedCorruption(self.at))?;
        self.bytes.copy_within(end..self.len, spot.0);
        self.len -= end - spot.0;
        self.set_len(left);
        Ok(())
    }

    fn skip(&self, from: EntryOffset, count: usize) -> Result<EntryOffset, PackedCorruption> {
        let mut at = from.0;
        for _ in 0..count {
            (_, at) = span_at(self.as_bytes(), at).ok_or(PackedCorruption(self.at))?;
        }
        Ok(EntryOffset(at))
    }

    /// Replaces bytes `start..end` with an entry. Returns false if it does not fit.
    #[inline]
    fn splice(&mut self, start: usize, end: usize, entry: &[u8]) -> bool {
        let grown = self.len - (end - start) + entry_bytes(entry.len());
        if grown > PACKED_BYTES_MAX {
            return false;
        }
        self.bytes.copy_within(end..self.len, start + entry_bytes(entry.len()));
        let body = start + entry_bytes(entry.len()) - entry.len();
        if entry.len() < usize::from(LONG) {
            self.bytes[start] = entry.len() as u8;
        } else {
            self.bytes[start] = LONG;
            self.bytes[start + 1..body].copy_from_slice(&(entry.len() as u16).to_le_bytes());
        }
        self.bytes[body..body + entry.len()].copy_from_slice(entry);
        self.len = grown;
        true
    }

    #[inline]
    fn set_len(&mut self, count: usize) {
        self.bytes[..COUNT_BYTES].copy_from_slice(&(count as u16).to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;

    fn entries(buf: &PackedBuf) -> Vec<Vec<u8>> {
        buf.view().iter().map(|entry| entry.unwrap().to_vec()).collect()
    }

    #[test]
    fn the_bytes_are_those_of_the_format() {
        let mut buf = PackedBuf::new();
        assert!(buf.push(b"ab") && buf.push(b"") && buf.push(&[b'x'; 254]));
        let mut wanted = vec![3, 0, 2, b'a', b'b', 0, 254, 254, 0];
        wanted.extend([b'x'; 254]);
        assert_eq!(buf.as_bytes(), wanted);
        let mut copy = PackedBuf::new();
        copy.load(&buf.view());
        assert_eq!(entries(&copy), entries(&buf));
    }

    #[test]
    fn edits_agree_with_a_vector() {
        for seed in 0..300 {
            let mut draws = SeededRng::new(seed);
            let (mut buf, mut model) = (PackedBuf::new(), Vec::<Vec<u8>>::new());
            for _ in 0..60 {
                let index = draws.below(model.len() as u64 + 1) as usize;
                let len = [0, 1, 5, 63, 253, 254, 300][draws.below(7) as usize];
                let entry = vec![draws.bits() as u8; len];
                let spot = buf.offset_of(index).unwrap();
                let bytes: usize = model.iter().map(|entry| entry_bytes(entry.len())).sum();
                let fits =
                    |gone: usize| COUNT_BYTES + bytes - gone + entry_bytes(len) <= PACKED_BYTES_MAX;
                match draws.below(4) {
                    0 | 1 => {
                        assert_eq!(buf.insert(spot, &entry), fits(0));
                        if fits(0) {
                            model.insert(index, entry);
                        }
                    }
                    2 if index < model.len() => {
                        let gone = entry_bytes(model[index].len());
                        assert_eq!(buf.replace(spot, &entry).unwrap(), fits(gone));
                        if fits(gone) {
                            model[index] = entry;
                        }
                    }
                    _ => {
                        let count = (draws.below(3) as usize).min(model.len() - index);
                        buf.remove(spot, count).unwrap();
                        model.drain(index..index + count);
                    }
                }
                assert_eq!(entries(&buf), model);
                assert_eq!(buf.len(), model.len());
            }
        }
    }

    #[test]
    fn pairs_come_in_turn() {
        let mut buf = PackedBuf::new();
        for entry in [b"a", b"1", b"b", b"2"] {
            assert!(buf.push(entry));
        }
        let packed = buf.view();
        let mut pairs = packed.iter();
        assert_eq!(pairs.next_pair(), Some(Ok((&b"a"[..], &b"1"[..]))));
        assert_eq!(pairs.offset(), buf.offset_of(2).unwrap());
        assert_eq!(pairs.next_pair(), Some(Ok((&b"b"[..], &b"2"[..]))));
        assert_eq!(pairs.next_pair(), None);
        let mut odd = PackedBuf::new();
        assert!(odd.push(b"a"));
        assert_eq!(odd.view().iter().next_pair(), Some(Err(PackedCorruption(0))));
    }

    #[test]
    fn corruption_is_detected_anywhere() {
        let mut whole = PackedBuf::new();
        assert!(whole.push(b"first") && whole.push(&[0xff; 300]) && whole.push(b"last"));
        let whole = whole.as_bytes().to_vec();
        let read = |bytes: &[u8]| {
            let packed = Packed { bytes, at: 7 };
            packed.iter().collect::<Result<Vec<_>, _>>().map(|entries| entries.len())
        };
        assert_eq!(read(&whole), Ok(3));
        for cut in 2..whole.len() {
            assert_eq!(read(&whole[..cut]), Err(PackedCorruption(7)), "cut at {cut}");
        }
        // Corrupt the count and each length. Payload bytes are covered by the checksum.
        for (at, values) in [(0, 0..=255), (2, 0..=255), (8, 0..=255), (9, 0..=255), (10, 0..=255)]
        {
            for value in values {
                let mut bytes = whole.clone();
                bytes[at] = value;
                let wanted = if bytes == whole { Ok(3) } else { Err(PackedCorruption(7)) };
                assert_eq!(read(&bytes), wanted, "{value} at {at}");
            }
        }
        let mut buf = PackedBuf::new();
        assert!(buf.push(b"a"));
        assert_eq!(buf.remove(EntryOffset(COUNT_BYTES), 2), Err(PackedCorruption(0)));
        assert_eq!(buf.offset_of(2), Err(PackedCorruption(0)));
        let error = StoreError::from(PackedCorruption(7)).to_string();
        assert!(error.contains("packed collection") && error.contains("at byte 7"), "{error}");
    }
}
