//! Searches a sorted list.

use super::{Chunk, Item, Sequence, chunk_of, len, listpack_len, value, walk, walk_prefetched};
use crate::blob::{Record, Value};
use crate::btree::MultiSearch;
use crate::error::Result;
use crate::heap::{Heap, Offset};
use crate::persist::Mem;
use std::cmp::Ordering;
use std::ops::Range;

/// Elements scanned linearly at the front of a chunk before the binary search.
const LINEAR_SCAN_ELEMENTS: u64 = 2;

/// The result of a search in a sorted list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeekResult {
    /// Index of the first element that is not less than the target.
    pub place: u64,
    /// Whether that element equals the target.
    pub is_there: bool,
}

/// A search result with its chunk position. Valid until the list changes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ListCursor {
    pub sought: SeekResult,
    /// The last chunk examined and the byte offset in it, which may be its end.
    within: Option<(Chunk, usize)>,
}

impl ListCursor {
    pub const FIRST: ListCursor =
        ListCursor { sought: SeekResult { place: 0, is_there: false }, within: None };

    /// Returns the matching element, if any.
    pub fn found<'a>(&self, mem: &'a Mem) -> Result<Option<Value<'a>>> {
        let Some((chunk, from)) = self.within.filter(|_| self.sought.is_there) else {
            return Ok(None);
        };
        value(mem, chunk.item_after(chunk.bytes(mem)?, from)?.0).map(Some)
    }

    /// Visits elements from here on until `visit` returns `false`.
    pub fn walk<'a>(
        &self,
        mem: &'a Mem,
        root: Offset,
        visit: &mut dyn FnMut(Value<'a>) -> Result<bool>,
    ) -> Result<()> {
        let mut place = self.sought.place;
        if let Some((chunk, mut from)) = self.within {
            let bytes = chunk.bytes(mem)?;
            while from < bytes.len() {
                let (item, end) = chunk.item_after(bytes, from)?;
                if !visit(value(mem, item)?)? {
                    return Ok(());
                }
                (from, place) = (end, place + 1);
            }
        }
        walk_prefetched(mem, root, place, visit)
    }

    /// Visits the elements before this position, backwards.
    pub fn walk_back<'a>(
        &self,
        mem: &'a Mem,
        root: Offset,
        visit: &mut dyn FnMut(Value<'a>) -> Result<bool>,
    ) -> Result<()> {
        let mut place = self.sought.place;
        if let Some((chunk, end @ 1..)) = self.within {
            if !visit(value(mem, chunk.item_before(chunk.bytes(mem)?, end)?.0)?)? {
                return Ok(());
            }
            place = place.saturating_sub(1);
        }
        place.checked_sub(1).map_or(Ok(()), |before| walk(mem, root, before, true, visit))
    }
}

/// Returns an element's bytes, or only its first chunk if it is chunked.
#[inline]
fn head<'a>(mem: &'a Mem, item: Item<'a>) -> Result<&'a [u8]> {
    match item {
        Item::Inline(bytes) => Ok(bytes),
        Item::Long(at) => Record::read(mem, at)?.value().head(),
    }
}

#[inline]
fn first_of<'a>(mem: &'a Mem, chunk: &Chunk) -> Result<&'a [u8]> {
    head(mem, chunk.first(mem)?)
}

/// Searches a list; `compare` compares an element with the target. Tries the last chunk first,
/// because most stream lookups are near the end.
///
/// # Errors
/// [`crate::StoreError::Corrupt`]; any error from `compare`.
pub(crate) fn seek<'a>(
    mem: &'a Mem,
    root: Offset,
    mut compare: impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<ListCursor> {
    let last = len(mem, root)?.saturating_sub(1);
    let Some((chunk, within)) = chunk_of(mem, root, last)? else { return Ok(ListCursor::FIRST) };
    match compare(first_of(mem, &chunk)?)?.is_le() {
        true => seek_in(mem, chunk, last - within, &mut compare),
        false => binary_search(mem, root, &mut compare),
    }
}

/// Like [`seek`], but tries the first chunk first: a stream's groups and consumers sort at the
/// front, and many lists have one chunk.
///
/// # Errors
/// As [`seek`].
pub(crate) fn seek_anywhere<'a>(
    mem: &'a Mem,
    root: Offset,
    mut compare: impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<ListCursor> {
    let Some((_, [pointer], _)) = Sequence::select(mem, root, 0)? else {
        return Ok(ListCursor::FIRST);
    };
    let first = Chunk::peek(mem, pointer)?;
    let bytes = first.bytes(mem)?;
    let is_beyond = compare(head(mem, first.item_before(bytes, bytes.len())?.0)?)?.is_lt();
    match is_beyond && first.sum.count < len(mem, root)? {
        true => binary_search(mem, root, &mut compare),
        false => seek_in(mem, Chunk::read(mem, pointer)?, 0, &mut compare),
    }
}

/// Searches for all `keys`, which must be ascending. `key_of` returns an element's key.
///
/// # Errors
/// As [`seek`].
pub(crate) fn seek_all<'a>(
    mem: &'a Mem,
    root: Offset,
    keys: &[&[u8]],
    key_of: impl Fn(&'a [u8]) -> Result<&'a [u8]>,
) -> Result<Vec<ListCursor>> {
    let mut search = SortedKeys { mem, keys, key_of, cursors: vec![ListCursor::FIRST; keys.len()] };
    Sequence::distribute(mem, root, 0..keys.len(), &mut search)?;
    Ok(search.cursors)
}

struct SortedKeys<'a, 'k, F> {
    mem: &'a Mem,
    keys: &'k [&'k [u8]],
    key_of: F,
    cursors: Vec<ListCursor>,
}

impl<'a, F: Fn(&'a [u8]) -> Result<&'a [u8]>> MultiSearch<1> for SortedKeys<'a, '_, F> {
    fn first_reached(&mut self, [pointer]: [u64; 1], targets: Range<usize>) -> Result<usize> {
        let first = (self.key_of)(first_of(self.mem, &Chunk::peek(self.mem, pointer)?)?)?;
        Ok(targets.start + self.keys[targets].partition_point(|key| *key < first))
    }

    fn found(&mut self, [pointer]: [u64; 1], rank: u64, targets: Range<usize>) -> Result<()> {
        Chunk::prefetch(self.mem, pointer);
        let chunk = Chunk::read(self.mem, pointer)?;
        for at in targets {
            let mut compare = |element| Ok((self.key_of)(element)?.cmp(self.keys[at]));
            self.cursors[at] = seek_in(self.mem, chunk, rank, &mut compare)?;
        }
        Ok(())
    }
}

fn binary_search<'a>(
    mem: &'a Mem,
    root: Offset,
    compare: &mut impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<ListCursor> {
    let reaches =
        |&[pointer]: &[u64; 1]| Ok(compare(first_of(mem, &Chunk::peek(mem, pointer)?)?)?.is_le());
    match Sequence::last_where(mem, root, reaches)? {
        Some(([pointer], place)) => {
            Chunk::prefetch(mem, pointer);
            seek_in(mem, Chunk::read(mem, pointer)?, place, compare)
        }
        None => Ok(ListCursor::FIRST),
    }
}

/// Searches a chunk whose first element has index `place`. Access is sequential, so the ends are
/// tried first: new names are mostly appended, and old ones removed from the front.
fn seek_in<'a>(
    mem: &'a Mem,
    chunk: Chunk,
    place: u64,
    compare: &mut impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<ListCursor> {
    let spot = |index, is_found, from| {
        Ok(ListCursor {
            sought: SeekResult { place: place + index, is_there: is_found },
            within: Some((chunk, from)),
        })
    };
    let (bytes, mut high) = (chunk.bytes(mem)?, chunk.sum.count - 1);
    let (last, last_from) = chunk.item_before(bytes, bytes.len())?;
    match compare(head(mem, last)?)? {
        Ordering::Less => return spot(high + 1, false, bytes.len()),
        Ordering::Equal => return spot(high, true, last_from),
        Ordering::Greater => {}
    }
    let (mut low, mut low_from) = (0, 0);
    while low < high {
        let middle = if low < LINEAR_SCAN_ELEMENTS { low } else { u64::midpoint(low, high) };
        let from = chunk.skip(bytes, low_from, middle - low)?;
        let (item, end) = chunk.item_after(bytes, from)?;
        match compare(head(mem, item)?)? {
            Ordering::Less => (low, low_from) = (middle + 1, end),
            Ordering::Equal => return spot(middle, true, from),
            Ordering::Greater => high = middle,
        }
    }
    spot(low, false, low_from)
}

/// Overwrites the element just found, if its chunk is owned and the sizes are equal. Otherwise
/// returns false.
///
/// # Errors
/// [`crate::StoreError::Corrupt`].
pub(crate) fn overwrite_found(heap: &mut Heap, spot: &ListCursor, element: &[u8]) -> Result<bool> {
    let Some((chunk, from)) = spot.within.filter(|_| spot.sought.is_there) else {
        return Ok(false);
    };
    let Item::Inline(old) = chunk.item_after(chunk.bytes(&heap.mem)?, from)?.0 else {
        return Ok(false);
    };
    if old.len() != element.len() || listpack_len(old) != listpack_len(element) {
        return Ok(false);
    }
    chunk.overwrite(heap, from, element)
}
