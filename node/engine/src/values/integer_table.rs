//! Small sets and sorted sets of integers, stored as rows of fixed width (engine version 5).
//!
//! ```text
//! 0  member width in the low four bits, score width in the high four
//! 1  255, which is never the high byte of a packed collection's count
//! 2  rows of {member, score}
//! ```
//!
//! Members and scores are signed little-endian integers of 1 to 8 bytes, except that a score of
//! width 8 is a double, and a set's scores have width 0. A column widens when a value needs it, and
//! never narrows. Rows are in the order that Redis returns them: a set's by value, and a sorted
//! set's by score and then by the member's text.
//!
//! [`Table`] reads and [`TableBuf`] writes. Lookups compare integers, so only the members that are
//! returned are formatted.

use std::cmp::Ordering;
use std::ops::Range;

use cairn_protocol::number::{IntText, parse_i64};
use cairn_protocol::resp::Writer;
use cairn_store::layout::pool::blob::TABLE_MAX;
use cairn_store::{Edit, Record, Store, Type};

use super::packed::{PackedBuf, PackedCorruption};

const HEADER_BYTES: usize = 2;
const MARKER: u8 = 255;
/// The score width that denotes a double.
const DOUBLE_WIDTH: usize = 8;
/// Row limits, which are Redis's defaults for an intset and for a sorted set's listpack. They bound
/// the bytes that a write copies, and a sorted set's linear search by member.
const SET_ROWS_MAX: usize = 512;
const ZSET_ROWS_MAX: usize = 128;
const _: () = assert!(HEADER_BYTES + SET_ROWS_MAX * 8 <= TABLE_MAX);
const _: () = assert!(HEADER_BYTES + ZSET_ROWS_MAX * 16 <= TABLE_MAX);

/// Whether a table of any size fits in the blob of a key of `key_len` bytes.
#[inline]
pub(crate) fn always_fits(key_len: usize) -> bool {
    Store::fits_inline(key_len, TABLE_MAX as u64)
}

/// The widths of a row's columns, in bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Widths {
    member: usize,
    score: usize,
}

impl Widths {
    #[inline]
    fn row(self) -> usize {
        self.member + self.score
    }

    #[inline]
    fn row_offset(self, index: usize) -> usize {
        HEADER_BYTES + index * self.row()
    }

    #[inline]
    fn rows_max(self) -> usize {
        if self.score == 0 { SET_ROWS_MAX } else { ZSET_ROWS_MAX }
    }
}

/// Returns the bytes that a signed integer needs.
#[inline]
fn integer_width(value: i64) -> usize {
    (72 - (value ^ value >> 63).leading_zeros() as usize) / 8
}

/// Returns the width that stores `score` exactly, including the sign of a zero.
#[inline]
fn score_width(score: f64) -> usize {
    let whole = score as i64;
    if (whole as f64).to_bits() == score.to_bits() { integer_width(whole) } else { DOUBLE_WIDTH }
}

/// Reads the signed integer of `width` bytes that ends at offset `end`.
#[inline]
fn integer_before(bytes: &[u8], end: usize, width: usize) -> i64 {
    // Loading a whole word avoids a copy of variable length, except in the first rows.
    let word = match bytes[..end].last_chunk() {
        Some(word) => i64::from_le_bytes(*word),
        None => bytes[..end]
            .iter()
            .fold(0, |word, &byte| word >> 8 & !(-1 << 56) | i64::from(byte) << 56),
    };
    word >> (64 - 8 * width)
}

/// A read-only table. Row indexes must be below its length.
#[derive(Clone, Copy)]
pub(crate) struct Table<'a> {
    bytes: &'a [u8],
    widths: Widths,
    len: usize,
}

impl<'a> Table<'a> {
    /// Opens the set or sorted set in `record`, or returns `None` if it is not a table.
    #[inline]
    pub(crate) fn of(record: &Record<'a>) -> Result<Option<Table<'a>>, PackedCorruption> {
        match record.value().as_inline() {
            Some(bytes @ [_, MARKER, ..]) => {
                let table = Table::parse(bytes, record.ty());
                table.map(Some).ok_or(PackedCorruption::at(record.offset()))
            }
            _ => Ok(None),
        }
    }

    #[inline]
    fn parse(bytes: &'a [u8], ty: Type) -> Option<Table<'a>> {
        let (&[both, _], rows) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let widths = Widths { member: usize::from(both & 15), score: usize::from(both >> 4) };
        let has_type = matches!((ty, widths.score), (Type::Set, 0) | (Type::ZSet, 1..=8));
        if !has_type || !(1..=8).contains(&widths.member) {
            return None;
        }
        let len = rows.len() / widths.row();
        let is_whole = len * widths.row() == rows.len() && len <= widths.rows_max();
        is_whole.then_some(Table { bytes, widths, len })
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn member(&self, index: usize) -> i64 {
        let width = self.widths.member;
        integer_before(self.bytes, self.widths.row_offset(index) + width, width)
    }

    /// Writes the members of the existing rows in `span` as bulk strings.
    pub(crate) fn reply_members(self, span: Range<u64>, reverse: bool, w: &mut Writer<'_>) {
        for index in self.rows(span, reverse) {
            w.bulk_int(self.member(index));
        }
    }

    /// Iterates over the indexes of the existing rows in `span`.
    #[inline]
    pub(crate) fn rows(&self, span: Range<u64>, reverse: bool) -> impl Iterator<Item = usize> {
        let [start, end] = [span.start, span.end].map(|it| it.min(self.len as u64) as usize);
        (start..end).map(move |index| if reverse { start + end - 1 - index } else { index })
    }

    /// Returns a row's member as text.
    #[inline]
    pub(crate) fn name(&self, index: usize) -> IntText {
        IntText::signed(self.member(index))
    }

    /// Returns a row's score, which is 0 in a set.
    #[inline]
    pub(crate) fn score(&self, index: usize) -> f64 {
        let end = self.widths.row_offset(index + 1);
        match self.widths.score {
            0 => 0.0,
            DOUBLE_WIDTH => f64::from_bits(integer_before(self.bytes, end, DOUBLE_WIDTH) as u64),
            width => integer_before(self.bytes, end, width) as f64,
        }
    }

    /// Returns the row of a member.
    #[inline]
    pub(crate) fn find(&self, name: &[u8]) -> Option<usize> {
        let member = parse_i64(name)?;
        if self.widths.score > 0 {
            return (0..self.len).find(|&index| self.member(index) == member);
        }
        let index = self.partition_point(|index| self.member(index) < member);
        (index < self.len && self.member(index) == member).then_some(index)
    }

    /// Returns the first row for which `is_before` is false.
    #[inline]
    pub(crate) fn partition_point(&self, is_before: impl Fn(usize) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = usize::midpoint(low, high);
            if is_before(middle) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Copies the rows to an empty packed collection. Returns false if they do not fit.
    pub(crate) fn copy_to_packed(&self, buf: &mut PackedBuf) -> bool {
        (0..self.len).all(|index| {
            buf.push(self.name(index).as_bytes())
                && (self.widths.score == 0 || buf.push(&self.score(index).to_le_bytes()))
        })
    }

    /// Copies the rows to a tree.
    pub(crate) fn copy_to_tree(&self, edit: &mut Edit<'_>) -> cairn_store::Result<()> {
        (0..self.len).try_for_each(|index| {
            let name = self.name(index);
            match self.widths.score {
                0 => edit.put(name.as_bytes(), b"").map(drop),
                _ => edit.zset_put(name.as_bytes(), self.score(index)).map(drop),
            }
        })
    }
}

/// A stack buffer for editing a table.
pub(crate) struct TableBuf {
    bytes: [u8; TABLE_MAX],
    widths: Widths,
    len: usize,
}

impl TableBuf {
    /// Creates an empty set, or an empty sorted set.
    #[inline]
    pub(crate) fn new(ty: Type) -> TableBuf {
        let widths = Widths { member: 1, score: usize::from(ty == Type::ZSet) };
        TableBuf { bytes: [0; TABLE_MAX], widths, len: 0 }
    }

    /// Copies in the rows of `table`.
    #[inline]
    pub(crate) fn load(&mut self, table: &Table<'_>) {
        self.bytes[..table.bytes.len()].copy_from_slice(table.bytes);
        (self.widths, self.len) = (table.widths, table.len);
    }

    /// Returns the encoded table, for storing as the key's value. It must not be empty.
    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.widths.row_offset(self.len)]
    }

    #[inline]
    pub(crate) fn view(&self) -> Table<'_> {
        Table { bytes: self.as_bytes(), widths: self.widths, len: self.len }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a member to a set, and returns whether it is new. Returns `None`, and changes nothing,
    /// if it is not an integer or the table is full.
    #[inline]
    pub(crate) fn add(&mut self, name: &[u8]) -> Option<bool> {
        let (member, table) = (parse_i64(name)?, self.view());
        let index = table.partition_point(|index| table.member(index) < member);
        if index < table.len && table.member(index) == member {
            return Some(false);
        }
        self.insert(index, member, None).then_some(true)
    }

    /// Adds a member that a sorted set does not have. Returns false, and changes nothing, if it is
    /// not an integer or the table is full.
    #[inline]
    pub(crate) fn add_scored(&mut self, name: &[u8], score: f64) -> bool {
        let (Some(member), table) = (parse_i64(name), self.view()) else { return false };
        let index = table.partition_point(|index| match table.score(index).partial_cmp(&score) {
            Some(Ordering::Equal) => table.name(index).as_bytes() < name,
            order => order == Some(Ordering::Less),
        });
        self.insert(index, member, Some(score))
    }

    /// Removes a member, and returns whether it existed.
    #[inline]
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        self.view().find(name).map(|index| self.remove_rows(index..index + 1)).is_some()
    }

    /// Removes rows, which must exist.
    #[inline]
    pub(crate) fn remove_rows(&mut self, rows: Range<usize>) {
        let [to, from, end] = [rows.start, rows.end, self.len].map(|it| self.widths.row_offset(it));
        self.bytes.copy_within(from..end, to);
        self.len -= rows.len();
    }

    #[inline]
    fn insert(&mut self, index: usize, member: i64, score: Option<f64>) -> bool {
        if self.len == self.widths.rows_max() {
            return false;
        }
        let widths = Widths {
            member: self.widths.member.max(integer_width(member)),
            score: self.widths.score.max(score.map_or(0, score_width)),
        };
        if widths != self.widths {
            self.widen(widths);
        }
        let (from, end) = (widths.row_offset(index), widths.row_offset(self.len));
        self.bytes.copy_within(from..end, from + widths.row());
        self.write_row(widths, index, member, score.unwrap_or_default());
        self.bytes[..HEADER_BYTES]
            .copy_from_slice(&[(widths.member | widths.score << 4) as u8, MARKER]);
        self.len += 1;
        true
    }

    /// Rewrites the rows from the last to the first, so that none is overwritten before it is read.
    fn widen(&mut self, widths: Widths) {
        for index in (0..self.len).rev() {
            let old = self.view();
            self.write_row(widths, index, old.member(index), old.score(index));
        }
        self.widths = widths;
    }

    #[inline]
    fn write_row(&mut self, widths: Widths, index: usize, member: i64, score: f64) {
        let score =
            if widths.score == DOUBLE_WIDTH { score.to_bits() as i64 } else { score as i64 };
        let row = &mut self.bytes[widths.row_offset(index)..widths.row_offset(index + 1)];
        row[..widths.member].copy_from_slice(&member.to_le_bytes()[..widths.member]);
        row[widths.member..].copy_from_slice(&score.to_le_bytes()[..widths.score]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;

    #[test]
    fn the_bytes_are_those_of_the_format() {
        let mut set = TableBuf::new(Type::Set);
        assert_eq!([set.add(b"5"), set.add(b"-1"), set.add(b"5")], [true, true, false].map(Some));
        assert_eq!(set.as_bytes(), [1, 255, 255, 5]);
        assert_eq!([set.add(b"128"), set.add(b"05"), set.add(b"-0")], [Some(true), None, None]);
        assert_eq!(set.as_bytes(), [2, 255, 255, 255, 5, 0, 128, 0]);
        let mut zset = TableBuf::new(Type::ZSet);
        assert!(zset.add_scored(b"9", 256.0) && zset.add_scored(b"10", 256.0));
        assert_eq!(zset.as_bytes(), [0x21, 255, 10, 0, 1, 9, 0, 1]);
    }

    #[test]
    fn widths_change_at_the_boundaries() {
        for width in 1..8 {
            let max = (1 << (8 * width - 1)) - 1;
            let widths = [max, -max - 1, max + 1, -max - 2].map(integer_width);
            assert_eq!(widths, [width, width, width + 1, width + 1]);
        }
        assert_eq!([0, i64::MAX, i64::MIN].map(integer_width), [1, 8, 8]);
        let doubles = [-0.0, 0.5, f64::INFINITY, f64::NEG_INFINITY, 2f64.powi(55), 2f64.powi(63)];
        assert_eq!(doubles.map(score_width), [DOUBLE_WIDTH; 6]);
    }

    #[test]
    fn arbitrary_bytes_are_rejected_or_usable() {
        let (mut draws, mut accepted) = (SeededRng::new(1), 0);
        for _ in 0..4000 {
            let ty = [Type::Set, Type::ZSet, Type::Hash][draws.below(3) as usize];
            let len = if draws.below(50) == 0 { draws.below(5000) } else { draws.below(40) };
            let bytes: Vec<u8> = (0..len).map(|_| draws.bits() as u8).collect();
            let Some(table) = Table::parse(&bytes, ty) else { continue };
            accepted += 1;
            table.copy_to_packed(&mut PackedBuf::new());
            let mut buf = TableBuf::new(ty);
            buf.load(&table);
            let name = i64::MIN.to_string();
            if ty == Type::Set {
                buf.add(name.as_bytes());
            } else {
                buf.add_scored(name.as_bytes(), 0.5);
            }
            buf.remove(b"7");
            assert!(Table::parse(buf.as_bytes(), ty).is_some());
        }
        assert!(accepted > 20, "{accepted}");
    }
}
