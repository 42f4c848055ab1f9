//! Lists: a sequence of chunks below one root.
//!
//! A change touches one chunk and its neighbors, regardless of the list's length. Small neighbors
//! are merged to limit fragmentation. A trim detaches whole subtrees, which are freed later.
//!
//! From engine version 5, a list starts with a small root and a small chunk. The chunk grows to the
//! full size before the list gets a second one. While the list is short, new chunks start at half
//! the size.

mod chunk;
mod paging;
mod seek;

#[cfg(test)]
mod tests;

pub use chunk::listpack_len;
pub(crate) use chunk::{Chunk, Item, Sum};
pub(crate) use paging::want;
pub use seek::SeekResult;
pub(crate) use seek::{ListCursor, overwrite_found, seek, seek_all, seek_anywhere};

use crate::blob::{Record, Value};
use crate::btree::{Btree, Side};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Heap, Offset};
use crate::layout::pool::{OFFSET_MASK, list as layout};
use crate::persist::Mem;
use chunk::{encode, inline_bytes};
use std::ops::Range;

/// Pointers to chunks, in order.
pub(crate) type Sequence = Btree<0, 1>;

/// Per-element tree overhead, in bytes.
const ELEMENT_BYTES: u64 = 8;
/// Up to this accounted size, the free space in a new chunk is a significant part of a list.
const SHORT_LIST_BYTES: u64 = 16 << 10;

/// A list being modified. Detached blocks are collected in `gone`.
pub(crate) struct List<'h> {
    heap: &'h mut Heap,
    root: Cell,
    /// Accounted size of the elements.
    pub bytes: u64,
    pub gone: Detached,
    /// Whether small blocks may be written.
    pub is_compact: bool,
}

/// Blocks detached from a list.
#[derive(Debug, Default)]
pub(crate) struct Detached {
    /// Subtrees.
    pub nodes: Vec<u64>,
    /// Chunks to free, together with their elements' blobs.
    pub chunks: Vec<u64>,
    /// Individual element blobs to free.
    pub blobs: Vec<Offset>,
}

/// Accounted size of these elements, in bytes. Depends only on content.
pub(crate) fn content_bytes(sum: Sum) -> u64 {
    sum.bytes + sum.blobs + sum.count * ELEMENT_BYTES
}

/// Upper bound on one element's accounted size, in bytes.
pub(crate) fn element_bytes(len: u64) -> u64 {
    match len <= layout::INLINE_MAX as u64 {
        true => len + 6 + ELEMENT_BYTES,
        false => crate::blob::content_bytes(0, len, false) + 8 + ELEMENT_BYTES,
    }
}

/// Returns the number of elements in the list at `root`.
pub(crate) fn len(mem: &Mem, root: Offset) -> Result<u64> {
    Sequence::len(mem, root)
}

/// Totals for a range of whole chunks.
fn sum_between(mem: &Mem, root: Offset, range: Range<u64>) -> Result<Sum> {
    let mut sum = Sum::default();
    mem.read_ahead(|| want(mem, root, range.clone(), |_| {}));
    Sequence::walk(mem, root, range.start, false, &mut |_, &[pointer], rank| {
        if rank < range.end {
            sum.add(Chunk::read(mem, pointer)?.sum);
        }
        Ok(rank < range.end)
    })?;
    Ok(sum)
}

/// Returns the list's size as a listpack. Results above `limit` may be inexact.
///
/// # Errors
/// [`StoreError::Corrupt`].
pub(crate) fn listpack_bytes(mem: &Mem, root: Offset, limit: u64) -> Result<u64> {
    // The listpack's header and terminator.
    let mut total = 7;
    Sequence::walk(mem, root, 0, false, &mut |_, &[pointer], _| {
        let chunk = Chunk::read(mem, pointer)?;
        total += chunk.sum.listpack;
        // A chunk can point to hundreds of blobs, so read them only if they could fit.
        let min_total = total + chunk.sum.long * layout::COMPACT_INLINE_MAX as u64;
        if min_total > limit {
            total = min_total;
        } else if chunk.sum.long > 0 {
            each_blob(mem, pointer, &mut |at| {
                let len = Record::read(mem, at)?.value().len();
                // Add the largest possible entry header and back length.
                total += len + if len < 4096 { 4 } else { 10 };
                Ok(())
            })?;
        }
        Ok(total <= limit)
    })?;
    Ok(total)
}

/// Calls `visit` with the blobs of a chunk's elements.
pub(crate) fn each_blob(
    mem: &Mem,
    pointer: u64,
    visit: &mut dyn FnMut(Offset) -> Result<()>,
) -> Result<()> {
    let chunk = Chunk::read(mem, pointer)?;
    let (bytes, mut at) = (chunk.bytes(mem)?, 0);
    while at < bytes.len() {
        let (item, end) = chunk.item_after(bytes, at)?;
        if let Item::Long(blob) = item {
            visit(blob)?;
        }
        at = end;
    }
    Ok(())
}

/// Returns the chunk that contains element `index` and the index within it, or `None` past the end.
fn chunk_of(mem: &Mem, root: Offset, index: u64) -> Result<Option<(Chunk, u64)>> {
    let found = Sequence::select(mem, root, index)?;
    found.map(|(_, [pointer], within)| Ok((Chunk::read(mem, pointer)?, within))).transpose()
}

/// Returns the element at `index`, if any.
///
/// # Errors
/// [`StoreError::Corrupt`].
pub(crate) fn element(mem: &Mem, root: Offset, index: u64) -> Result<Option<Value<'_>>> {
    let Some((chunk, within)) = chunk_of(mem, root, index)? else { return Ok(None) };
    let (item, _) = chunk.item_after(chunk.bytes(mem)?, chunk.position(mem, within)?)?;
    value(mem, item).map(Some)
}

/// Returns the last element, if any.
pub(crate) fn last(mem: &Mem, root: Offset) -> Result<Option<Value<'_>>> {
    let Some([pointer]) = Sequence::last_value(mem, root)? else { return Ok(None) };
    let chunk = Chunk::read(mem, pointer)?;
    let bytes = chunk.bytes(mem)?;
    value(mem, chunk.item_before(bytes, bytes.len())?.0).map(Some)
}

#[inline]
pub(crate) fn value<'a>(mem: &'a Mem, item: Item<'a>) -> Result<Value<'a>> {
    match item {
        Item::Inline(bytes) => Ok(Value::Inline(bytes)),
        Item::Long(at) => Ok(Record::read(mem, at)?.value()),
    }
}

/// Visits elements from `from` until `visit` returns `false`. With `reverse`, goes backwards,
/// starting at the last element if `from` is past the end.
///
/// # Errors
/// [`StoreError::Corrupt`]; any error from `visit`.
pub(crate) fn walk<'a>(
    mem: &'a Mem,
    root: Offset,
    from: u64,
    reverse: bool,
    visit: &mut (impl FnMut(Value<'a>) -> Result<bool> + ?Sized),
) -> Result<()> {
    match mem.is_paged() {
        true => paging::walk(mem, root, from, reverse, &mut |element| visit(element)),
        false => walk_chunks(mem, root, from, reverse, visit),
    }
}

fn walk_chunks<'a>(
    mem: &'a Mem,
    root: Offset,
    from: u64,
    reverse: bool,
    visit: &mut (impl FnMut(Value<'a>) -> Result<bool> + ?Sized),
) -> Result<()> {
    Sequence::walk(mem, root, from, reverse, &mut |_, &[pointer], rank| {
        let skipped = from.saturating_sub(rank);
        if !reverse {
            return walk_chunk(mem, pointer, skipped, visit);
        }
        let chunk = Chunk::read(mem, pointer)?;
        let bytes = chunk.bytes(mem)?;
        let mut at = chunk.position(mem, skipped.saturating_add(1).min(chunk.sum.count))?;
        while at > 0 {
            let (item, begin) = chunk.item_before(bytes, at)?;
            if !visit(value(mem, item)?)? {
                return Ok(false);
            }
            at = begin;
        }
        Ok(true)
    })
}

/// Like a forward [`walk`], but prefetches one chunk ahead.
///
/// # Errors
/// As [`walk`].
pub(crate) fn walk_prefetched<'a>(
    mem: &'a Mem,
    root: Offset,
    from: u64,
    visit: &mut dyn FnMut(Value<'a>) -> Result<bool>,
) -> Result<()> {
    if mem.is_paged() {
        return paging::walk(mem, root, from, false, visit);
    }
    let mut waiting = None;
    Sequence::walk(mem, root, from, false, &mut |_, &[pointer], rank| {
        Chunk::prefetch(mem, pointer);
        let go_on = match waiting {
            Some((pointer, skipped)) => walk_chunk(mem, pointer, skipped, visit)?,
            None => true,
        };
        waiting = go_on.then_some((pointer, from.saturating_sub(rank)));
        Ok(go_on)
    })?;
    waiting
        .map_or(Ok(true), |(pointer, skipped)| walk_chunk(mem, pointer, skipped, visit))
        .map(drop)
}

/// Visits a chunk's elements after the first `skipped`. Returns false if `visit` did.
#[inline]
fn walk_chunk<'a>(
    mem: &'a Mem,
    pointer: u64,
    skipped: u64,
    visit: &mut (impl FnMut(Value<'a>) -> Result<bool> + ?Sized),
) -> Result<bool> {
    let chunk = Chunk::read(mem, pointer)?;
    let bytes = chunk.bytes(mem)?;
    let mut at = chunk.position(mem, skipped.min(chunk.sum.count))?;
    while at < bytes.len() {
        let (item, end) = chunk.item_after(bytes, at)?;
        if !visit(value(mem, item)?)? {
            return Ok(false);
        }
        at = end;
    }
    Ok(true)
}

/// Where to insert, relative to an existing element.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Before,
    After,
    /// Before the list's last element, which counts as a push at the end.
    BeforeLast,
    AfterLast,
}

/// Outcome of inserting into a chunk.
#[derive(PartialEq, Eq)]
enum InsertOutcome {
    /// The elements were inserted.
    Done,
    /// The chunk is full, and the insert position is at its start. `End` and `Within` report a full
    /// chunk for the other positions.
    Start,
    End,
    Within,
}

impl<'h> List<'h> {
    /// Opens the list whose root is in a cell of an owned block. `bytes` is its accounted size.
    pub fn new(heap: &'h mut Heap, root: Cell, bytes: u64) -> List<'h> {
        List { heap, root, bytes, gone: Detached::default(), is_compact: false }
    }

    fn len(&self) -> Result<u64> {
        len(&self.heap.mem, self.heap.get(self.root)?)
    }

    /// Returns the chunk that contains element `index`, and the index within it.
    fn chunk_at(&self, index: u64) -> Result<(Chunk, u64)> {
        let root = self.heap.get(self.root)?;
        let found = chunk_of(&self.heap.mem, root, index)?;
        found.ok_or_else(|| StoreError::corrupt("a list that ends before its length", root))
    }

    /// Replaces the byte `range` in the chunk that contains element `index`.
    fn splice(
        &mut self,
        index: u64,
        range: Range<usize>,
        old: Sum,
        new: &[u8],
        sum: Sum,
    ) -> Result<()> {
        Sequence::update(self.heap, self.root, index, |heap, cell, _| {
            let chunk = Chunk::read(&heap.mem, heap.get(cell)?)?.own(heap)?;
            let pointer = chunk.splice(heap, range.clone(), old, new, sum)?;
            heap.set(cell, pointer)
        })
    }

    /// Inserts a new chunk before element `index`, which must be at a chunk boundary.
    fn insert_chunk(&mut self, index: u64, new: &[u8], sum: Sum, grows_down: bool) -> Result<()> {
        let is_short = self.is_compact && self.bytes <= SHORT_LIST_BYTES;
        let capacity = if is_short { layout::CAPACITY / 2 } else { layout::CAPACITY };
        let pointer = Chunk::make(self.heap, capacity, new, sum, grows_down)?;
        Sequence::insert_before(self.heap, self.root, index, &[], &[pointer])
    }

    /// Inserts an element before element `index`, or at the end.
    pub fn insert(&mut self, index: u64, item: Item<'_>) -> Result<()> {
        self.add(item, |list, new, sum| list.insert_encoded(index, Place::After, new, sum))
    }

    /// Appends an element to a list of `len` elements.
    pub fn push(&mut self, len: u64, item: Item<'_>) -> Result<()> {
        self.add(item, |list, new, sum| list.insert_encoded(len, Place::AfterLast, new, sum))
    }

    /// Pushes as many `elements` as fit in the free space at one end of a list of `len` elements, in
    /// one step. Returns their number.
    pub fn fill<'e>(
        &mut self,
        len: u64,
        side: Side,
        elements: impl Iterator<Item = &'e [u8]>,
    ) -> Result<u64> {
        let is_front = matches!(side, Side::Before);
        let index = if is_front { 0 } else { len.saturating_sub(1) };
        let (chunk, _) = self.chunk_at(index)?;
        let (before, after) = chunk.free_bytes();
        let mut left = Some(if is_front { before } else { after });
        let mut fitting = Vec::from_iter(elements.take_while(|element| {
            left = left.and_then(|left| left.checked_sub(inline_bytes(element)));
            left.is_some()
        }));
        if fitting.is_empty() {
            return Ok(0);
        }
        if is_front {
            fitting.reverse();
        }
        let (mut new, mut sum) = (Vec::with_capacity(chunk.len), Sum::default());
        for element in fitting {
            sum.add(encode(&self.heap.mem, Item::Inline(element), &mut new)?);
        }
        self.bytes += content_bytes(sum);
        let at = if is_front { 0 } else { chunk.sum.bytes as usize };
        self.splice(index, at..at, Sum::default(), &new, sum).map(|()| sum.count)
    }

    /// Encodes an element, and has `insert` place it.
    #[inline]
    fn add(
        &mut self,
        item: Item<'_>,
        insert: impl FnOnce(&mut Self, &[u8], Sum) -> Result<()>,
    ) -> Result<()> {
        let mut new = std::mem::take(&mut self.heap.element_buffer);
        new.clear();
        let sum = encode(&self.heap.mem, item, &mut new)?;
        self.bytes += content_bytes(sum);
        let inserted = insert(self, &new, sum);
        self.heap.element_buffer = new;
        inserted
    }

    fn insert_encoded(&mut self, index: u64, after: Place, new: &[u8], sum: Sum) -> Result<()> {
        if self.heap.get(self.root)? & OFFSET_MASK == 0 {
            if !self.is_compact {
                return self.insert_chunk(0, new, sum, false);
            }
            let pointer = Chunk::make(self.heap, 0, new, sum, false)?;
            return Sequence::create_small(self.heap, self.root, &[pointer]);
        }
        // Try the preceding element's chunk, or the first chunk when inserting at the front.
        let put = match index.checked_sub(1) {
            Some(before) => self.put_beside(before, after, new, sum)?,
            None => self.put_beside(0, Place::Before, new, sum)?,
        };
        match put {
            InsertOutcome::Done => Ok(()),
            InsertOutcome::Start => self.insert_chunk(0, new, sum, true),
            InsertOutcome::End => {
                if index < self.len()?
                    && self.put_beside(index, Place::Before, new, sum)? == InsertOutcome::Done
                {
                    return Ok(());
                }
                self.insert_chunk(index, new, sum, false)
            }
            InsertOutcome::Within => {
                self.split(index)?;
                for (anchor, place) in [(index - 1, Place::After), (index, Place::Before)] {
                    if self.put_beside(anchor, place, new, sum)? == InsertOutcome::Done {
                        return Ok(());
                    }
                }
                self.insert_chunk(index, new, sum, false)
            }
        }
    }

    /// Inserts an element before the last one, whose index is `last`. Unlike [`List::insert`], this
    /// fills chunks as appending does.
    pub fn insert_before_last(&mut self, last: u64, item: Item<'_>) -> Result<()> {
        self.add(item, |list, new, sum| {
            let mut put = list.put_beside(last, Place::BeforeLast, new, sum)?;
            if put == InsertOutcome::Within {
                list.split(last)?;
                put = list.put_beside(last, Place::BeforeLast, new, sum)?;
            }
            if put == InsertOutcome::Done {
                Ok(())
            } else {
                list.insert_chunk(last, new, sum, false)
            }
        })
    }

    /// Inserts elements next to the element at index `anchor`, if they fit in its chunk.
    fn put_beside(
        &mut self,
        anchor: u64,
        place: Place,
        new: &[u8],
        sum: Sum,
    ) -> Result<InsertOutcome> {
        let is_compact = self.is_compact;
        let put = |heap: &mut Heap, cell, within: u64| {
            let chunk = Chunk::read(&heap.mem, heap.get(cell)?)?;
            let slot = within + u64::from(matches!(place, Place::After | Place::AfterLast));
            let growing = if place == Place::BeforeLast { chunk.sum.count } else { slot };
            let has_space = chunk.has_space(growing, sum.bytes);
            if !has_space && chunk.len == layout::LEN {
                return Ok(match slot {
                    0 => InsertOutcome::Start,
                    _ if slot == chunk.sum.count => InsertOutcome::End,
                    _ => InsertOutcome::Within,
                });
            }
            let at = chunk.position(&heap.mem, slot)?;
            let chunk = match has_space {
                true if is_compact => chunk.own(heap)?.prepare_push(heap, growing, sum.bytes)?,
                true => chunk.own(heap)?,
                false => chunk.enlarge(heap, sum.bytes, growing == 0)?,
            };
            let pointer = chunk.splice(heap, at..at, Sum::default(), new, sum)?;
            heap.set(cell, pointer)?;
            Ok(InsertOutcome::Done)
        };
        match place {
            Place::BeforeLast | Place::AfterLast => {
                Sequence::update_last(self.heap, self.root, put)
            }
            Place::Before | Place::After => Sequence::update(self.heap, self.root, anchor, put),
        }
    }

    /// Splits a chunk before element `index`, which must not be its first.
    fn split(&mut self, index: u64) -> Result<()> {
        let (chunk, within) = self.chunk_at(index)?;
        let mem = &self.heap.mem;
        let at = chunk.position(mem, within)?;
        let right = chunk.bytes(mem)?[at..].to_vec();
        let range = at..at + right.len();
        let sum = chunk.sum_of(mem, range.clone())?;
        let pointer = Chunk::make(self.heap, layout::CAPACITY, &right, sum, false)?;
        self.splice(index, range, sum, &[], Sum::default())?;
        Sequence::insert_before(self.heap, self.root, index, &[], &[pointer])
    }

    /// Replaces the element at `index`.
    pub fn set(&mut self, index: u64, item: Item<'_>) -> Result<()> {
        let (chunk, within) = self.chunk_at(index)?;
        let mem = &self.heap.mem;
        let mut new = Vec::new();
        let sum = encode(mem, item, &mut new)?;
        let from = chunk.position(mem, within)?;
        let (old, to) = chunk.item_after(chunk.bytes(mem)?, from)?;
        let old_sum = chunk.sum_of(mem, from..to)?;
        if chunk.sum.bytes - old_sum.bytes + sum.bytes > chunk.capacity() {
            self.remove(index, 1)?;
            return self.insert(index, item);
        }
        if let Item::Long(blob) = old {
            self.gone.blobs.push(blob);
        }
        self.bytes = self.bytes + content_bytes(sum) - content_bytes(old_sum);
        self.splice(index, from..to, old_sum, &new, sum)
    }

    /// Removes up to `count` elements, starting at index `from`.
    pub fn remove(&mut self, from: u64, count: u64) -> Result<()> {
        let root = self.heap.get(self.root)?;
        let found = chunk_of(&self.heap.mem, root, from)?.filter(|_| count > 0);
        let Some((chunk, within)) = found else { return Ok(()) };
        if count <= chunk.sum.count - within {
            return self.take_from_chunk(&chunk, within, from, count);
        }
        let len = self.len()?;
        let to = from.saturating_add(count).min(len);
        if to == len {
            let left = if within == 0 { 0 } else { chunk.sum.count - within };
            self.cut(from + left, Side::After)?;
            return if left == 0 { Ok(()) } else { self.take(from, left) };
        }
        if from == 0 {
            let within = self.chunk_at(to)?.1;
            self.cut(to - within, Side::Before)?;
            return if within == 0 { Ok(()) } else { self.take(0, within) };
        }
        let mut left = to - from;
        while left > 0 {
            let (chunk, within) = self.chunk_at(from)?;
            let here = left.min(chunk.sum.count - within);
            self.take(from, here)?;
            left -= here;
        }
        Ok(())
    }

    /// Removes the elements at `indices`, which must be ascending.
    pub fn remove_each(&mut self, mut indices: &[u64]) -> Result<()> {
        while let Some(&last) = indices.last() {
            let (chunk, within) = self.chunk_at(last)?;
            let first = last - within;
            let (rest, here) = indices.split_at(indices.partition_point(|&index| index < first));
            if here.len() as u64 == chunk.sum.count {
                self.take(first, chunk.sum.count)?;
            } else {
                self.remove_some(&chunk, first, here)?;
            }
            indices = rest;
        }
        Ok(())
    }

    /// Removes some but not all elements of a chunk, whose first element has index `first`.
    fn remove_some(&mut self, chunk: &Chunk, first: u64, indices: &[u64]) -> Result<()> {
        let mem = &self.heap.mem;
        let bytes = chunk.bytes(mem)?;
        let (mut kept, mut old, mut at) = (Vec::with_capacity(bytes.len()), Sum::default(), 0);
        for index in first..first + chunk.sum.count {
            let (item, end) = chunk.item_after(bytes, at)?;
            if indices.binary_search(&index).is_err() {
                kept.extend_from_slice(&bytes[at..end]);
            } else {
                old.add(chunk.sum_of(mem, at..end)?);
                if let Item::Long(blob) = item {
                    self.gone.blobs.push(blob);
                }
            }
            at = end;
        }
        self.bytes -= content_bytes(old);
        self.splice(first, 0..at, old, &kept, Sum::default())?;
        self.merge_if_small(first, chunk.sum.bytes, kept.len() as u64)
    }

    /// Removes `count` elements starting at index `from`. They must all be in one chunk.
    fn take(&mut self, from: u64, count: u64) -> Result<()> {
        let (chunk, within) = self.chunk_at(from)?;
        self.take_from_chunk(&chunk, within, from, count)
    }

    /// Like `take`, given the chunk and the index of `from` within it.
    fn take_from_chunk(&mut self, chunk: &Chunk, within: u64, from: u64, count: u64) -> Result<()> {
        if count == chunk.sum.count {
            self.bytes -= content_bytes(chunk.sum);
            let gone = Sequence::remove_rank(self.heap, self.root, from)?;
            self.gone.chunks.extend(gone.into_iter().flatten());
            return Ok(());
        }
        let mem = &self.heap.mem;
        let bytes = chunk.bytes(mem)?;
        let begin = chunk.position(mem, within)?;
        let mut end = begin;
        for _ in 0..count {
            let (item, next) = chunk.item_after(bytes, end)?;
            if let Item::Long(blob) = item {
                self.gone.blobs.push(blob);
            }
            end = next;
        }
        let old = chunk.sum_of(mem, begin..end)?;
        self.bytes -= content_bytes(old);
        self.splice(from, begin..end, old, &[], Sum::default())?;
        self.merge_if_small(from - within, chunk.sum.bytes, chunk.sum.bytes - old.bytes)
    }

    /// Detaches everything on one side of `index`, which must be a chunk boundary.
    fn cut(&mut self, index: u64, side: Side) -> Result<()> {
        let len = self.len()?;
        let (off, left) = match side {
            Side::Before => (0..index, index..len),
            Side::After => (index..len, 0..index),
        };
        if off.is_empty() {
            return Ok(());
        }
        // Read only the shorter part to compute the remaining size.
        let root = self.heap.get(self.root)?;
        let few = off.end - off.start <= left.end - left.start;
        let read = if few { off } else { left };
        let sum = sum_between(&self.heap.mem, root, read)?;
        self.bytes = if few { self.bytes - content_bytes(sum) } else { content_bytes(sum) };
        let cut = Sequence::cut(self.heap, self.root, index, side)?;
        self.gone.nodes.extend(cut.nodes);
        self.gone.chunks.extend(cut.values.into_iter().flatten());
        Ok(())
    }

    /// Merges the chunk that starts at `first` with a neighbor, if shrinking from `before` to
    /// `after` bytes made it small and both fit in three quarters of a chunk.
    fn merge_if_small(&mut self, first: u64, before: u64, after: u64) -> Result<()> {
        const SMALL: u64 = layout::CAPACITY as u64 / 4;
        const FITS: u64 = layout::CAPACITY as u64 * 3 / 4;
        if before <= SMALL || after > SMALL {
            return Ok(());
        }
        let (chunk, _) = self.chunk_at(first)?;
        let next = first + chunk.sum.count;
        let neighbours = [(next < self.len()?).then_some(next), first.checked_sub(1)];
        for index in neighbours.into_iter().flatten() {
            let (neighbour, _) = self.chunk_at(index)?;
            if neighbour.sum.bytes + chunk.sum.bytes > FITS.min(neighbour.capacity()) {
                continue;
            }
            let bytes = chunk.bytes(&self.heap.mem)?.to_vec();
            let gone = Sequence::remove_rank(self.heap, self.root, first)?;
            for pointer in gone.into_iter().flatten() {
                self.heap.free(pointer & OFFSET_MASK, chunk.len)?;
            }
            let end = neighbour.sum.bytes as usize;
            let (index, at) = if index == next { (first, 0) } else { (index, end) };
            return self.splice(index, at..at, Sum::default(), &bytes, chunk.sum);
        }
        Ok(())
    }
}
