//! Finding an element in a list whose elements stand in some order.

use super::{Chunk, Item, Sequence, chunk_of, len, listpack_len, value, walk, walk_far};
use crate::blob::{Record, Value};
use crate::error::Result;
use crate::heap::{Heap, Offset};
use crate::persist::Mem;
use std::cmp::Ordering;

/// Elements at the front of a chunk that are looked at one by one, before the rest is halved.
const FRONT: u64 = 2;

/// Where what is sought stands in a list, or would stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sought {
    /// The place: that of the first element that does not stand before it.
    pub place: u64,
    /// Whether that element is it.
    pub is_there: bool,
}

/// The same, with the way to it. It holds until the list changes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Spot {
    pub sought: Sought,
    /// The chunk that was looked at last, and the place's offset in its bytes. That may be their end.
    within: Option<(Chunk, usize)>,
}

impl Spot {
    const FIRST: Spot = Spot { sought: Sought { place: 0, is_there: false }, within: None };

    /// The element that was sought, if it is there.
    pub fn found<'a>(&self, mem: &'a Mem) -> Result<Option<Value<'a>>> {
        let Some((chunk, from)) = self.within.filter(|_| self.sought.is_there) else {
            return Ok(None);
        };
        value(mem, chunk.after(chunk.bytes(mem)?, from)?.0).map(Some)
    }

    /// Shows `visit` the elements from here on, until it says `false`.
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
                let (item, end) = chunk.after(bytes, from)?;
                if !visit(value(mem, item)?)? {
                    return Ok(());
                }
                (from, place) = (end, place + 1);
            }
        }
        walk_far(mem, root, place, visit)
    }

    /// The same for the elements before it, backwards.
    pub fn walk_back<'a>(
        &self,
        mem: &'a Mem,
        root: Offset,
        visit: &mut dyn FnMut(Value<'a>) -> Result<bool>,
    ) -> Result<()> {
        let mut place = self.sought.place;
        if let Some((chunk, end @ 1..)) = self.within {
            if !visit(value(mem, chunk.before(chunk.bytes(mem)?, end)?.0)?)? {
                return Ok(());
            }
            place = place.saturating_sub(1);
        }
        place.checked_sub(1).map_or(Ok(()), |before| walk(mem, root, before, true, visit))
    }
}

/// An element's bytes, or those of its first chunk.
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

/// Where an element stands. `judge` says how one of the list's stands to it. Nearly all entries of
/// a stream are sought at its end, so the last chunk is looked at first.
///
/// # Errors
/// [`crate::StoreError::Corrupt`]; any error from `judge`.
pub(crate) fn seek<'a>(
    mem: &'a Mem,
    root: Offset,
    mut judge: impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<Spot> {
    let last = len(mem, root)?.saturating_sub(1);
    let Some((chunk, within)) = chunk_of(mem, root, last)? else { return Ok(Spot::FIRST) };
    match judge(first_of(mem, &chunk)?)?.is_le() {
        true => seek_in(mem, chunk, last - within, &mut judge),
        false => seek_by_halves(mem, root, &mut judge),
    }
}

/// The same for what may stand anywhere. The groups and consumers of a stream stand at the front, and many lists have
/// one chunk, so the first chunk is looked at first.
///
/// # Errors
/// As [`seek`].
pub(crate) fn seek_anywhere<'a>(
    mem: &'a Mem,
    root: Offset,
    mut judge: impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<Spot> {
    let Some((chunk, _)) = chunk_of(mem, root, 0)? else { return Ok(Spot::FIRST) };
    let spot = seek_in(mem, chunk, 0, &mut judge)?;
    if spot.sought.place < chunk.sum.count || chunk.sum.count == len(mem, root)? {
        Ok(spot)
    } else {
        seek_by_halves(mem, root, &mut judge)
    }
}

fn seek_by_halves<'a>(
    mem: &'a Mem,
    root: Offset,
    judge: &mut impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<Spot> {
    let reaches =
        |&[pointer]: &[u64; 1]| Ok(judge(first_of(mem, &Chunk::read(mem, pointer)?)?)?.is_le());
    match Sequence::last_where(mem, root, reaches)? {
        Some(([pointer], place)) => {
            Chunk::prefetch(mem, pointer);
            seek_in(mem, Chunk::read(mem, pointer)?, place, judge)
        }
        None => Ok(Spot::FIRST),
    }
}

/// Seeks within a chunk, whose first element stands at `place`. Its elements are reached only by walking, so its ends
/// come first: new names mostly go behind the last element, and old ones are taken from the front.
fn seek_in<'a>(
    mem: &'a Mem,
    chunk: Chunk,
    place: u64,
    judge: &mut impl FnMut(&'a [u8]) -> Result<Ordering>,
) -> Result<Spot> {
    let spot = |index, is_there, from| {
        Ok(Spot { sought: Sought { place: place + index, is_there }, within: Some((chunk, from)) })
    };
    let (bytes, mut high) = (chunk.bytes(mem)?, chunk.sum.count - 1);
    let (last, last_from) = chunk.before(bytes, bytes.len())?;
    match judge(head(mem, last)?)? {
        Ordering::Less => return spot(high + 1, false, bytes.len()),
        Ordering::Equal => return spot(high, true, last_from),
        Ordering::Greater => {}
    }
    let (mut low, mut low_from) = (0, 0);
    while low < high {
        let middle = if low < FRONT { low } else { u64::midpoint(low, high) };
        let from = chunk.skip(bytes, low_from, middle - low)?;
        let (item, end) = chunk.after(bytes, from)?;
        match judge(head(mem, item)?)? {
            Ordering::Less => (low, low_from) = (middle + 1, end),
            Ordering::Equal => return spot(middle, true, from),
            Ordering::Greater => high = middle,
        }
    }
    spot(low, false, low_from)
}

/// Writes an element over the one that was just found, where nothing but its own bytes changes by that: the chunk is
/// this epoch's, and both elements count the same. False where it takes more.
///
/// # Errors
/// [`crate::StoreError::Corrupt`].
pub(crate) fn write_over(heap: &mut Heap, spot: &Spot, element: &[u8]) -> Result<bool> {
    let Some((chunk, from)) = spot.within.filter(|_| spot.sought.is_there) else {
        return Ok(false);
    };
    let Item::Inline(old) = chunk.after(chunk.bytes(&heap.mem)?, from)?.0 else { return Ok(false) };
    if old.len() != element.len() || listpack_len(old) != listpack_len(element) {
        return Ok(false);
    }
    chunk.write_over(heap, from, element)
}
