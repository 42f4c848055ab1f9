//! List chunks: consecutive elements in one block, modified in place if it belongs to the current
//! epoch.

use crate::error::{Result, StoreError};
use crate::heap::{Cell, Heap, Offset, expect, head};
use crate::layout::pool::{OFFSET_BITS, OFFSET_MASK, kind, list as layout};
use crate::persist::Mem;
use cairn_protocol::number::parse_i64;
use std::ops::Range;

/// Encoded size of a pointer to an element stored in its own blob.
const BLOB_POINTER_BYTES: usize = 8;

/// Encoded size of an element with a two-byte length.
fn middle_bytes(len: [u8; 2]) -> usize {
    usize::from(u16::from_le_bytes(len)) + 6
}

/// Encoded size of an element that is stored in its chunk.
pub(crate) fn inline_bytes(element: &[u8]) -> u64 {
    element.len() as u64 + if element.len() < layout::MIDDLE as usize { 2 } else { 6 }
}

/// An element as a chunk holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    /// The element's bytes, stored in the chunk.
    Inline(&'a [u8]),
    /// The offset of the blob that holds a large element.
    Long(Offset),
}

/// Totals for a run of elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sum {
    /// Number of elements.
    pub count: u64,
    /// Encoded size within chunks.
    pub bytes: u64,
    /// The size that the inline elements would have in a listpack.
    pub listpack: u64,
    /// Number of elements stored in blobs.
    pub long: u64,
    /// Accounted size of those blobs, in bytes.
    pub blobs: u64,
}

impl Sum {
    pub fn add(&mut self, other: Sum) {
        self.count += other.count;
        self.bytes += other.bytes;
        self.listpack += other.listpack;
        self.long += other.long;
        self.blobs += other.blobs;
    }

    fn less(self, other: Sum) -> Sum {
        Sum {
            count: self.count.wrapping_sub(other.count),
            bytes: self.bytes.wrapping_sub(other.bytes),
            listpack: self.listpack.wrapping_sub(other.listpack),
            long: self.long.wrapping_sub(other.long),
            blobs: self.blobs.wrapping_sub(other.blobs),
        }
    }
}

/// Returns an element's size in a listpack. Redis chooses a list's encoding by the listpack's size.
pub fn listpack_len(element: &[u8]) -> u64 {
    let len = element.len() as u64;
    let body = match (element.len() <= 20).then(|| parse_i64(element)).flatten() {
        Some(0..=127) => 1,
        Some(-4096..=4095) => 2,
        Some(n) if i16::try_from(n).is_ok() => 3,
        Some(-8_388_608..=8_388_607) => 4,
        Some(n) if i32::try_from(n).is_ok() => 5,
        Some(_) => 9,
        None if len < 64 => 1 + len,
        None if len < 4096 => 2 + len,
        None => 5 + len,
    };
    let back = match body {
        0..=127 => 1,
        128..=16_382 => 2,
        16_383..=2_097_150 => 3,
        2_097_151..=268_435_454 => 4,
        _ => 5,
    };
    body + back
}

/// Encodes an element so that it can be parsed from either end.
pub(crate) fn encode(mem: &Mem, item: Item<'_>, out: &mut Vec<u8>) -> Result<Sum> {
    let before = out.len();
    out.reserve(BLOB_POINTER_BYTES + if let Item::Inline(bytes) = item { bytes.len() } else { 0 });
    match item {
        Item::Inline(bytes) if bytes.len() < layout::MIDDLE as usize => {
            out.push(bytes.len() as u8);
            out.extend_from_slice(bytes);
            out.push(bytes.len() as u8);
        }
        Item::Inline(bytes) => {
            let len = (bytes.len() as u16).to_le_bytes();
            out.extend_from_slice(&[layout::MIDDLE, len[0], len[1]]);
            out.extend_from_slice(bytes);
            out.extend_from_slice(&[len[0], len[1], layout::MIDDLE]);
        }
        Item::Long(at) => {
            out.push(layout::LONG);
            out.extend_from_slice(&at.to_le_bytes()[..6]);
            out.push(layout::LONG);
        }
    }
    sum_of(mem, item, (out.len() - before) as u64)
}

fn sum_of(mem: &Mem, item: Item<'_>, bytes: u64) -> Result<Sum> {
    let mut sum = Sum { count: 1, bytes, ..Sum::default() };
    match item {
        Item::Inline(bytes) => sum.listpack = listpack_len(bytes),
        Item::Long(at) => {
            sum.long = 1;
            sum.blobs = crate::blob::Record::read(mem, at)?.bytes();
        }
    }
    Ok(sum)
}

/// A chunk's decoded header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Chunk {
    at: Offset,
    /// The block's length, in bytes.
    pub len: usize,
    /// Offset of the first element within the block.
    start: u64,
    /// Totals of its elements.
    pub sum: Sum,
}

impl Chunk {
    /// Reads and verifies the chunk at `pointer`, whose tag is the element count.
    #[inline]
    pub fn read(mem: &Mem, pointer: u64) -> Result<Chunk> {
        Chunk::read_as::<true>(mem, pointer)
    }

    /// Like [`Chunk::read`], for a chunk that a search only traverses. A trusted chunk is not verified.
    #[inline]
    pub fn peek(mem: &Mem, pointer: u64) -> Result<Chunk> {
        Chunk::read_as::<false>(mem, pointer)
    }

    #[inline(always)]
    fn read_as<const IS_DATA: bool>(mem: &Mem, pointer: u64) -> Result<Chunk> {
        let (at, count) = (pointer & OFFSET_MASK, pointer >> OFFSET_BITS);
        cairn_protocol::fuel::burn(8);
        let len = Chunk::len_at(mem, pointer)?;
        if IS_DATA { mem.verify_data(at, len) } else { mem.verify(at, len) }?;
        let head = expect(mem, at, kind::LIST_CHUNK, "a chunk of a list")?;
        let word = mem.word(at + layout::PLACE as u64)?;
        let (start, end) = (word & 0xffff, word >> 16 & 0xffff);
        let fits = layout::BODY as u64 <= start && start < end && end <= len as u64;
        if !fits || u64::from(head.count) != count || count == 0 {
            return Err(StoreError::corrupt("a malformed list chunk", at));
        }
        let sum = Sum {
            count,
            bytes: end - start,
            listpack: word >> 32 & 0xffff,
            long: word >> 48,
            blobs: mem.word(at + layout::BLOBS as u64)?,
        };
        Ok(Chunk { at, len, start, sum })
    }

    /// Returns the length of the chunk at `pointer`, from its unverified header.
    #[inline]
    pub fn len_at(mem: &Mem, pointer: u64) -> Result<usize> {
        mem.enter(pointer & OFFSET_MASK, Some(layout::BODY))?;
        let aux = head(mem, pointer & OFFSET_MASK)?.aux;
        Ok(layout::LENS.get(usize::from(aux)).copied().unwrap_or(layout::LEN))
    }

    /// Returns the bytes available for elements.
    pub fn capacity(&self) -> u64 {
        (self.len - layout::BODY) as u64
    }

    /// Returns the free bytes before and after the elements.
    pub fn free_bytes(&self) -> (u64, u64) {
        (self.start - layout::BODY as u64, self.len as u64 - self.start - self.sum.bytes)
    }

    /// Creates a chunk of these elements, with space for at least `capacity` bytes, and returns its
    /// pointer. With `grows_down` they go at the block's end, leaving space to prepend.
    pub fn make(
        heap: &mut Heap,
        capacity: usize,
        bytes: &[u8],
        sum: Sum,
        grows_down: bool,
    ) -> Result<u64> {
        Chunk::allocate(heap, sum.bytes.max(capacity as u64), sum, grows_down)?.fill(heap, bytes)
    }

    /// Allocates the smallest chunk with this capacity, for elements that the caller writes.
    fn allocate(heap: &mut Heap, capacity: u64, sum: Sum, grows_down: bool) -> Result<Chunk> {
        let fits = |len: &usize| (len - layout::BODY) as u64 >= capacity;
        let index = layout::LENS.iter().rposition(fits).unwrap_or(0);
        let len = layout::LENS[index];
        let at = heap.make(kind::LIST_CHUNK, index as u8, 0, len)?;
        let start = if grows_down { len as u64 - sum.bytes } else { layout::BODY as u64 };
        Ok(Chunk { at, len, start, sum })
    }

    fn fill(&self, heap: &mut Heap, bytes: &[u8]) -> Result<u64> {
        heap.mem.store(self.at + self.start, bytes)?;
        self.write(heap)
    }

    /// Moves a small chunk to a larger block, with space for `more` bytes. The caller must then
    /// [splice](Chunk::splice) it, which writes its header.
    pub fn enlarge(self, heap: &mut Heap, more: u64, grows_down: bool) -> Result<Chunk> {
        let capacity = (self.sum.bytes + more).max(self.capacity() + 1);
        let large = Chunk::allocate(heap, capacity, self.sum, grows_down)?;
        heap.mem.shift(self.at + self.start, large.at + large.start, self.sum.bytes as usize)?;
        heap.free(self.at, self.len)?;
        Ok(large)
    }

    /// Before a push of `more` bytes at an end that lacks the space, moves all free space there, so
    /// that the next pushes move nothing. The chunk must be owned, and then spliced.
    pub fn prepare_push(mut self, heap: &mut Heap, slot: u64, more: u64) -> Result<Chunk> {
        let ((before, after), from) = (self.free_bytes(), self.at + self.start);
        if slot == 0 && before < more {
            self.start += after;
        } else if slot == self.sum.count && after < more {
            self.start -= before;
        }
        heap.shift(from, self.at + self.start, self.sum.bytes as usize)?;
        self.clear_vacated(heap, from..from + self.sum.bytes)?;
        Ok(self)
    }

    /// Zeroes what the elements no longer cover of the range that they had `before`.
    #[inline]
    fn clear_vacated(&self, heap: &mut Heap, before: Range<Offset>) -> Result<()> {
        let start = self.at + self.start;
        heap.clear(before.start..before.end.min(start))?;
        heap.clear(before.start.max(start + self.sum.bytes)..before.end)
    }

    fn write(&self, heap: &mut Heap) -> Result<u64> {
        let Sum { count, bytes, listpack, long, blobs } = self.sum;
        let end = self.start + bytes;
        heap.set_count(self.at, count as u32)?;
        let word = self.start | end << 16 | listpack << 32 | long << 48;
        heap.set(Cell { at: self.at + layout::PLACE as u64 }, word)?;
        heap.set(Cell { at: self.at + layout::BLOBS as u64 }, blobs)?;
        Ok(self.at | count << OFFSET_BITS)
    }

    /// Visits each blob-backed element with its index, the position of its pointer in the block,
    /// and the blob's offset.
    pub fn each_blob_element(
        &self,
        mem: &Mem,
        visit: &mut dyn FnMut(u64, u64, Offset) -> Result<()>,
    ) -> Result<()> {
        if self.sum.long == 0 {
            return Ok(());
        }
        let (bytes, mut at, mut index) = (self.bytes(mem)?, 0, 0);
        while at < bytes.len() {
            let (item, end) = self.item_after(bytes, at)?;
            if let Item::Long(blob) = item {
                visit(index, self.start + at as u64 + 1, blob)?;
            }
            (at, index) = (end, index + 1);
        }
        Ok(())
    }

    /// Updates a blob pointer in an owned chunk, at a position reported by [`Chunk::each_blob_element`].
    pub fn set_blob_pointer(
        heap: &mut Heap,
        chunk: Offset,
        place: u64,
        blob: Offset,
    ) -> Result<()> {
        heap.store(chunk + place, &blob.to_le_bytes()[..6])
    }

    /// Overwrites the same-length element at `from`. Returns false if the chunk is not owned.
    pub fn overwrite(&self, heap: &mut Heap, from: usize, element: &[u8]) -> Result<bool> {
        if !heap.is_mutable_in_place(self.at)? {
            return Ok(false);
        }
        let rim = if element.len() < usize::from(layout::MIDDLE) { 1 } else { 3 };
        heap.store(self.at + self.start + (from + rim) as u64, element).map(|()| true)
    }

    /// The encoded elements.
    pub fn bytes<'a>(&self, mem: &'a Mem) -> Result<&'a [u8]> {
        mem.bytes(self.at + self.start, self.sum.bytes as usize)
    }

    #[cold]
    fn corrupt_error(&self) -> StoreError {
        StoreError::corrupt("malformed list elements", self.at)
    }

    /// Returns the offset `count` elements after `from`, reading only lengths.
    #[inline]
    pub fn skip(&self, bytes: &[u8], mut from: usize, count: u64) -> Result<usize> {
        for _ in 0..count {
            from += match bytes.get(from..) {
                Some(&[len, ..]) if len < layout::MIDDLE => usize::from(len) + 2,
                Some(&[layout::MIDDLE, low, high, ..]) => middle_bytes([low, high]),
                Some(&[layout::LONG, ..]) => BLOB_POINTER_BYTES,
                _ => return Err(self.corrupt_error()),
            };
        }
        if from <= bytes.len() { Ok(from) } else { Err(self.corrupt_error()) }
    }

    /// Returns the offset at which the last `count` elements start.
    #[inline]
    fn skip_back(&self, mut bytes: &[u8], count: u64) -> Result<usize> {
        for _ in 0..count {
            let len = match *bytes {
                [.., len] if len < layout::MIDDLE => usize::from(len) + 2,
                [.., low, high, layout::MIDDLE] => middle_bytes([low, high]),
                [.., layout::LONG] => BLOB_POINTER_BYTES,
                _ => return Err(self.corrupt_error()),
            };
            bytes = &bytes[..bytes.len().checked_sub(len).ok_or_else(|| self.corrupt_error())?];
        }
        Ok(bytes.len())
    }

    /// Prefetches a whole chunk. Its elements are parsed sequentially, so each would otherwise
    /// stall.
    #[inline]
    pub fn prefetch(mem: &Mem, pointer: u64) {
        mem.prefetch_bytes(pointer & OFFSET_MASK, layout::LEN);
    }

    /// Returns the first element for comparison, without validating a long element's trailer.
    #[inline]
    pub fn first<'a>(&self, mem: &'a Mem) -> Result<Item<'a>> {
        match self.bytes(mem)? {
            [layout::MIDDLE, low, high, rest @ ..] => {
                let body = rest.get(..u16::from_le_bytes([*low, *high]).into());
                body.map(Item::Inline).ok_or_else(|| self.corrupt_error())
            }
            bytes => Ok(self.item_after(bytes, 0)?.0),
        }
    }

    /// Returns the element that starts at `from`, and its end offset.
    #[inline]
    pub fn item_after<'a>(&self, bytes: &'a [u8], from: usize) -> Result<(Item<'a>, usize)> {
        let mark = *bytes.get(from).ok_or_else(|| self.corrupt_error())?;
        let (body, rim) = match mark {
            layout::LONG => (6, 1),
            layout::MIDDLE => {
                let len = bytes.get(from + 1..from + 3).ok_or_else(|| self.corrupt_error())?;
                (usize::from(len[0]) | usize::from(len[1]) << 8, 3)
            }
            len => (usize::from(len), 1),
        };
        self.item(bytes, mark, from + rim..from + rim + body, rim)
            .map(|item| (item, from + body + 2 * rim))
    }

    /// Returns the element that ends at `end`, and its start offset.
    #[inline]
    pub fn item_before<'a>(&self, bytes: &'a [u8], end: usize) -> Result<(Item<'a>, usize)> {
        let mark = end.checked_sub(1).and_then(|last| bytes.get(last));
        let mark = *mark.ok_or_else(|| self.corrupt_error())?;
        let (body, rim) = match mark {
            layout::LONG => (6, 1),
            layout::MIDDLE => {
                let len = end.checked_sub(3).and_then(|from| bytes.get(from..from + 2));
                let len = len.ok_or_else(|| self.corrupt_error())?;
                (usize::from(len[0]) | usize::from(len[1]) << 8, 3)
            }
            len => (usize::from(len), 1),
        };
        let from = end.checked_sub(body + 2 * rim).ok_or_else(|| self.corrupt_error())?;
        self.item(bytes, mark, from + rim..from + rim + body, rim).map(|item| (item, from))
    }

    #[inline]
    fn item<'a>(
        &self,
        bytes: &'a [u8],
        mark: u8,
        body: Range<usize>,
        rim: usize,
    ) -> Result<Item<'a>> {
        let opens = bytes.get(body.start - rim) == Some(&mark);
        let closes = bytes.get(body.end + rim - 1) == Some(&mark);
        match bytes.get(body).filter(|_| opens && closes) {
            Some(body) if mark == layout::LONG => {
                let mut word = [0; 8];
                word[..6].copy_from_slice(body);
                Ok(Item::Long(u64::from_le_bytes(word)))
            }
            Some(body) => Ok(Item::Inline(body)),
            None => Err(self.corrupt_error()),
        }
    }

    /// Returns the byte offset of element `index`, or the end if `index` equals the count.
    pub fn position(&self, mem: &Mem, index: u64) -> Result<usize> {
        let bytes = self.bytes(mem)?;
        match index <= self.sum.count / 2 {
            true => self.skip(bytes, 0, index),
            false => self.skip_back(bytes, self.sum.count.saturating_sub(index)),
        }
    }

    /// Totals of the elements in a byte range.
    pub fn sum_of(&self, mem: &Mem, range: Range<usize>) -> Result<Sum> {
        let (bytes, mut at, mut sum) = (self.bytes(mem)?, range.start, Sum::default());
        while at < range.end {
            let (item, end) = self.item_after(bytes, at)?;
            sum.add(sum_of(mem, item, (end - at) as u64)?);
            at = end;
        }
        Ok(sum)
    }

    /// Whether `more` bytes may be inserted before element `slot`. Pushing at an end with no free
    /// space shifts all elements, so it is allowed only if a quarter of the chunk is free at the
    /// other end. Otherwise a queue would shift on nearly every push.
    pub fn has_space(&self, slot: u64, more: u64) -> bool {
        let used = self.sum.bytes + more;
        let (before, after) = self.free_bytes();
        let pays = self.capacity() / 4;
        used <= self.capacity()
            && (slot != 0 || before >= more || after >= pays.max(more))
            && (slot != self.sum.count || after >= more || before >= pays.max(more))
    }

    /// Replaces a byte range with `new` elements, in an owned chunk with enough space. Returns its
    /// pointer. If the chunk becomes empty, the caller must free it.
    pub fn splice(
        mut self,
        heap: &mut Heap,
        range: Range<usize>,
        old: Sum,
        new: &[u8],
        sum: Sum,
    ) -> Result<u64> {
        let (head, tail) = (range.start as u64, self.sum.bytes - range.end as u64);
        let bytes = head + new.len() as u64 + tail;
        let (start, end) = (self.start, self.start + self.sum.bytes);
        let body_range = layout::BODY as u64..self.len as u64;
        // Shift the shorter side if it has space; otherwise shift both.
        let by_tail = start + bytes <= body_range.end;
        let by_head = end >= body_range.start + bytes;
        self.start = match (by_head, by_tail) {
            (true, true) if head < tail => end - bytes,
            (_, true) => start,
            (true, false) => end - bytes,
            (false, false) if head == 0 => body_range.end - bytes,
            (false, false) if tail == 0 => body_range.start,
            (false, false) => body_range.start + (self.capacity() - bytes) / 2,
        };
        let (to_head, from_tail) = (self.at + self.start, self.at + end - tail);
        let to_tail = self.at + self.start + bytes - tail;
        // Order the moves so that neither overwrites the other's source.
        if to_tail > from_tail {
            heap.shift(from_tail, to_tail, tail as usize)?;
            heap.shift(self.at + start, to_head, head as usize)?;
        } else {
            heap.shift(self.at + start, to_head, head as usize)?;
            heap.shift(from_tail, to_tail, tail as usize)?;
        }
        heap.store(to_head + head, new)?;
        self.sum = self.sum.less(old);
        self.sum.add(sum);
        self.clear_vacated(heap, self.at + start..self.at + end)?;
        self.write(heap)
    }

    /// Makes the chunk writable, copying it if needed.
    pub fn own(mut self, heap: &mut Heap) -> Result<Chunk> {
        self.at = heap.own(self.at, self.len)?;
        Ok(self)
    }
}
