//! Posting blocks: up to 128 postings of one list, sorted by document ID.
//!
//! ```text
//! one posting:  2 * document; its positions as deltas
//! several:      2 * first document + 1; last - first; count u8; the width of each column in bits, 3 * u8;
//!               the columns: the gap before each document, its frequency, and all positions
//! ```
//!
//! Numbers outside the columns are varints. A search reads only the columns that it needs.

use cairn_store::bit_unpacking::{bits_at, unpack};

use crate::index::postings::{DocId, frequency, push_positions, read_positions};
use crate::values::stream::varint::{push_varint, take_varint};

/// Maximum postings per block.
pub(crate) const POSTINGS_MAX: usize = 128;
/// Blocks with more positions are split, since each update rewrites the block.
const POSITIONS_MAX: usize = 512;
const VECTORIZED_POSITIONS_MIN: u32 = 16;

/// A buffer for one column of a block.
pub(crate) type Column = [u32; POSTINGS_MAX];

/// An encoded block, borrowed from the pool.
#[derive(Clone, Copy)]
pub(crate) struct Block<'a> {
    pub(crate) first: DocId,
    pub(crate) last: DocId,
    count: u8,
    widths: [u8; 3],
    bytes: &'a [u8],
}

impl<'a> Block<'a> {
    pub(crate) fn of_one(number: DocId, positions: &'a [u8]) -> Block<'a> {
        Block { first: number, last: number, count: 1, widths: [0; 3], bytes: positions }
    }

    #[inline]
    pub(super) fn read(mut bytes: &'a [u8]) -> Option<Block<'a>> {
        let head = take_varint(&mut bytes)?;
        let first = DocId::try_from(head >> 1).ok()?;
        if head & 1 == 0 {
            return Some(Block::of_one(first, bytes));
        }
        let last = first.checked_add(take_varint(&mut bytes)?.try_into().ok()?)?;
        let (&[count, gap, frequency, position], bytes) = bytes.split_first_chunk()?;
        let is_sound =
            (2..=POSTINGS_MAX).contains(&count.into()) && gap.max(position) <= 32 && frequency <= 8;
        is_sound.then_some(Block { first, last, count, widths: [gap, frequency, position], bytes })
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        push_varint(out, u64::from(self.first) << 1 | u64::from(self.count > 1));
        if self.count > 1 {
            push_varint(out, self.last.wrapping_sub(self.first).into());
            out.push(self.count);
            out.extend_from_slice(&self.widths);
        }
        out.extend_from_slice(self.bytes);
    }

    pub(crate) fn len(&self) -> usize {
        self.count.into()
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Decodes the document IDs.
    #[inline]
    pub(crate) fn doc_ids<'c>(&self, column: &'c mut Column) -> &'c [DocId] {
        match self.count {
            1 => column[0] = self.first,
            _ => unpack(self.bytes, 0, self.widths[0], Some(self.first), self.padded(column)),
        }
        &column[..self.len()]
    }

    /// Decodes each document's position count. For a term, 0 means that the positions
    /// [overflowed](super::PostingLists::overflow_positions).
    #[inline]
    pub(crate) fn frequencies<'c>(&self, column: &'c mut Column) -> &'c [u32] {
        let [gap, width, _] = self.widths;
        match self.count {
            1 => column[0] = frequency(self.bytes),
            _ => {
                unpack(self.bytes, self.len() * usize::from(gap), width, None, self.padded(column))
            }
        }
        &column[..self.len()]
    }

    /// Returns the part of a column to decode. Whole groups of eight are fastest, and the values
    /// past the last posting are ignored.
    #[inline]
    fn padded<'c>(&self, column: &'c mut Column) -> &'c mut [u32] {
        &mut column[..if self.len() < 8 { self.len() } else { self.len().next_multiple_of(8) }]
    }

    /// Decodes one of the [frequencies](Self::frequencies).
    #[inline]
    pub(crate) fn frequency(&self, posting: usize) -> u32 {
        if self.count == 1 {
            return frequency(self.bytes);
        }
        let [gap, width, _] = self.widths.map(usize::from);
        (bits_at(self.bytes, self.len() * gap + posting * width) & ((1 << width) - 1)) as u32
    }

    /// Returns an upper bound on the [frequencies](Self::frequencies), without decoding them.
    #[inline]
    pub(crate) fn max_frequency(&self) -> u32 {
        if self.count == 1 { self.bytes.len() as u32 } else { (1 << self.widths[1]) - 1 }
    }

    /// Appends `count` positions, skipping the first `before`. The range must cover whole postings.
    #[inline(always)]
    pub(crate) fn positions(&self, before: u32, count: u32, out: &mut Vec<u32>) {
        if self.count == 1 {
            return read_positions(self.bytes, 0, out);
        }
        let [gap, frequency, width] = self.widths.map(usize::from);
        let (first, mask) = (self.len() * (gap + frequency), (1 << width) - 1);
        if count >= VECTORIZED_POSITIONS_MIN {
            let (start, bit) = (out.len(), first + before as usize * width);
            out.resize(start + count as usize, 0);
            return unpack(self.bytes, bit, width as u8, None, &mut out[start..]);
        }
        // Most postings have one or two positions, for which a plain loop is fastest.
        for at in before..before + count {
            out.push((bits_at(self.bytes, first + at as usize * width) & mask) as u32);
        }
    }
}

/// Decoded postings, for editing or for merging into one block.
#[derive(Default)]
pub(super) struct Unpacked {
    numbers: Vec<DocId>,
    frequencies: Vec<u32>,
    positions: Vec<u32>,
    bytes: Vec<u8>,
}

impl Unpacked {
    pub(super) fn clear(&mut self) {
        self.numbers.clear();
        self.frequencies.clear();
        self.positions.clear();
    }

    /// Appends postings whose document IDs follow the existing ones.
    pub(super) fn push(&mut self, block: &Block<'_>) {
        let before = self.positions.len();
        if block.count == 1 {
            read_positions(block.bytes, 0, &mut self.positions);
            self.numbers.push(block.first);
            return self.frequencies.push((self.positions.len() - before) as u32);
        }
        let mut column = [0; POSTINGS_MAX];
        self.numbers.extend_from_slice(block.doc_ids(&mut column));
        let frequencies = block.frequencies(&mut column);
        self.frequencies.extend_from_slice(frequencies);
        block.positions(0, frequencies.iter().sum(), &mut self.positions);
    }

    fn positions_before(&self, at: usize) -> usize {
        self.frequencies[..at].iter().sum::<u32>() as usize
    }

    /// Sets a document's positions, or removes its posting.
    pub(super) fn set(&mut self, number: DocId, positions: Option<&[u8]>) {
        let at = self.numbers.partition_point(|other| *other < number);
        let before = self.positions_before(at);
        if self.numbers.get(at) == Some(&number) {
            self.numbers.remove(at);
            self.positions.drain(before..before + self.frequencies.remove(at) as usize);
        }
        if let Some(positions) = positions {
            let count = frequency(positions);
            self.numbers.insert(at, number);
            self.frequencies.insert(at, count);
            read_positions(positions, 0, &mut self.positions);
            self.positions[before..].rotate_right(count as usize);
        }
    }

    /// Packs the postings and passes each block to `visit`: none, one, or two halves on overflow.
    pub(super) fn pack(&mut self, mut visit: impl FnMut(&Block<'_>)) {
        let len = self.numbers.len();
        let fits = len <= POSTINGS_MAX && self.positions.len() <= POSITIONS_MAX;
        let middle = if fits { 0 } else { len / 2 };
        for part in [0..middle, middle..len].into_iter().filter(|part| !part.is_empty()) {
            let positions = self.positions_before(part.start)..self.positions_before(part.end);
            let (numbers, frequencies) = (&self.numbers[part.clone()], &self.frequencies[part]);
            visit(&pack([numbers, frequencies, &self.positions[positions]], &mut self.bytes));
        }
    }
}

fn pack<'b>([numbers, frequencies, positions]: [&[u32]; 3], bytes: &'b mut Vec<u8>) -> Block<'b> {
    bytes.clear();
    if let [number] = numbers {
        push_positions(bytes, 0, positions);
        return Block::of_one(*number, bytes);
    }
    let mut gaps = [0; POSTINGS_MAX];
    for (gap, pair) in gaps[1..].iter_mut().zip(numbers.windows(2)) {
        *gap = pair[1].wrapping_sub(pair[0]);
    }
    let (mut word, mut bits) = (0u64, 0);
    let widths = [&gaps[..numbers.len()], frequencies, positions].map(|column| {
        let width = u32::BITS - column.iter().fold(0, |all, value| all | value).leading_zeros();
        for &value in if width == 0 { &[] } else { column } {
            word |= u64::from(value) << bits;
            bits += width;
            if bits >= u32::BITS {
                bytes.extend_from_slice(&(word as u32).to_le_bytes());
                (word, bits) = (word >> u32::BITS, bits - u32::BITS);
            }
        }
        width as u8
    });
    bytes.extend_from_slice(&word.to_le_bytes()[..bits.div_ceil(8) as usize]);
    let (first, last) = (numbers[0], numbers[numbers.len() - 1]);
    Block { first, last, count: numbers.len() as u8, widths, bytes }
}
