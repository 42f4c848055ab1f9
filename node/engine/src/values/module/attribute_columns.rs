//! A vector set's attributes by column, so that a filter can skip elements without reading them.
//!
//! The first names that occur each get a column, for the life of the set. A column has a [`Cell`]
//! for each element with that attribute. Sets created before engine version 5 have no directory.
//!
//! ```text
//! directory: `v` -> {length u8, name} for each column
//! block:     `v` column u8, element number / 64 as big-endian u32 -> presence bits u64, cells
//! ```

use cairn_protocol::checksum;
use cairn_protocol::compat::Rule;
use cairn_store::{Edit, Result, Tree};

use super::attribute::{Value, is_name_byte};
use super::corrupt_value;
use crate::values::json::{self, Document, JsonType};

const PREFIX: u8 = b'v';
pub(crate) const COLUMNS_MAX: usize = 24;
/// Keeps the directory within one list element.
const NAME_BYTES_MAX: usize = 40;
pub(crate) const BLOCK_LEN: usize = u64::BITS as usize;

/// A summary of a value: a number, or a NaN with a kind and a 48-bit payload.
#[derive(Clone, Copy)]
pub(crate) struct Cell(pub(crate) f64);

impl Cell {
    /// Stands for any value. It has kind 0, like every NaN that arithmetic produces.
    pub(crate) const UNKNOWN: Cell = Cell::boxed(0, 0);
    const NULL: u64 = 1;
    /// The payload is a Bloom filter of the items.
    const LIST: u64 = 2;
    /// A string that converts to 0. The payload is its CRC-32.
    const TEXT: u64 = 3;
    /// Any other string, with the same payload.
    const NUMERIC_TEXT: u64 = 4;
    const PAYLOAD: u64 = (1 << 48) - 1;

    const fn boxed(kind: u64, payload: u64) -> Cell {
        Cell(f64::from_bits((0x7ff8 | kind) << 48 | payload))
    }

    pub(crate) fn of(value: &Value<'_>) -> Cell {
        match value {
            Value::Number(number) => Cell(*number),
            Value::Null => Cell::boxed(Cell::NULL, 0),
            Value::Text(text) => {
                let kind =
                    if value.number().to_bits() == 0 { Cell::TEXT } else { Cell::NUMERIC_TEXT };
                Cell::boxed(kind, checksum::update(0, text).into())
            }
            Value::List(items) => {
                let bits =
                    items.iter().map(|it| Cell::of(it).bloom_bits().unwrap_or(Cell::PAYLOAD));
                Cell::boxed(Cell::LIST, bits.fold(0, |all, bits| all | bits))
            }
        }
    }

    #[inline]
    fn kind(self) -> u64 {
        if self.0.is_nan() { self.0.to_bits() >> 48 & 7 } else { 0 }
    }

    /// Returns `None` for zeros and numeric strings, which equal values with other cells.
    #[inline]
    fn bloom_bits(self) -> Option<u64> {
        (self.kind() == Cell::TEXT || self.0.abs() > 0.0).then(|| {
            let bits = self.0.to_bits();
            let hash = (bits ^ bits >> 37).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            (1..4).fold(0, |all, at| all | 1 << ((hash >> (16 * at)) as u16 % 48))
        })
    }

    /// Like [`Value::number`], but NaN if unknown.
    #[inline]
    pub(crate) fn number(self) -> f64 {
        match self.kind() {
            0 => self.0,
            Cell::NULL | Cell::LIST | Cell::TEXT => 0.0,
            _ => Cell::UNKNOWN.0,
        }
    }

    /// Like [`Value::holds`], but `None` if unknown.
    #[inline]
    pub(crate) fn holds(self) -> Option<bool> {
        (!self.0.is_nan()).then_some(self.0 != 0.0)
    }

    /// Like [`Value::equals`], but `None` if unknown.
    #[inline]
    pub(crate) fn equals(self, other: Cell) -> Option<bool> {
        match (self.kind(), other.kind()) {
            (Cell::TEXT.., Cell::TEXT..) => {
                (self.0.to_bits() != other.0.to_bits()).then_some(false)
            }
            (one, two) => {
                let order = self.number().partial_cmp(&other.number())?;
                Some(order.is_eq() && (one == Cell::NULL) == (two == Cell::NULL))
            }
        }
    }

    /// Like [`Value::contains`], but `None` if unknown.
    #[inline]
    pub(crate) fn contains(self, part: Cell) -> Option<bool> {
        (self.kind() == Cell::LIST && part.bloom_bits()? & !self.0.to_bits() != 0).then_some(false)
    }
}

/// One column's cells for [`BLOCK_LEN`] consecutive elements.
#[derive(Clone, Copy, Default)]
pub(crate) struct Block<'a> {
    /// A bit for each element that has the attribute.
    pub(crate) present: u64,
    cells: &'a [[u8; 8]],
}

impl<'a> Block<'a> {
    fn name(column: u8, number: u32) -> [u8; 6] {
        let [a, b, c, d] = (number / u64::BITS).to_be_bytes();
        [PREFIX, column, a, b, c, d]
    }

    fn decode(bytes: &'a [u8]) -> Result<Block<'a>> {
        let (present, cells) = bytes.as_chunks().0.split_first().ok_or_else(corrupt_value)?;
        let present = u64::from_le_bytes(*present);
        (present.count_ones() as usize == cells.len())
            .then_some(Block { present, cells })
            .ok_or_else(corrupt_value)
    }

    /// Returns the cells, with zeros for missing attributes.
    pub(crate) fn cells(self) -> [Cell; BLOCK_LEN] {
        let (mut all, mut left) = ([Cell(0.0); BLOCK_LEN], self.present);
        for cell in self.cells {
            all[left.trailing_zeros() as usize % BLOCK_LEN] = Cell(f64::from_le_bytes(*cell));
            left &= left - 1;
        }
        all
    }
}

fn names(mut directory: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = *directory.split_off_first()?;
        directory.split_off(..usize::from(len))
    })
    .take(COLUMNS_MAX)
}

/// Returns the column of an attribute, if it has one.
pub(crate) fn find(tree: &Tree<'_>, name: &[u8]) -> Result<Option<u8>> {
    let directory = tree.named(&[PREFIX])?.unwrap_or_default();
    Ok(names(directory).position(|it| it == name).map(|at| at as u8))
}

/// Returns a column's blocks, including the empty ones.
pub(crate) fn blocks<'a>(tree: &Tree<'a>, column: u8) -> Result<Vec<Block<'a>>> {
    let mut all = vec![Block::default(); (tree.len() as usize).div_ceil(BLOCK_LEN)];
    tree.named_from(&[PREFIX, column], false, &mut |name, value| {
        let Some(&[a, b, c, d]) = name.strip_prefix(&[PREFIX, column]) else { return Ok(false) };
        let block = all.get_mut(u32::from_be_bytes([a, b, c, d]) as usize);
        *block.ok_or_else(corrupt_value)? = Block::decode(value)?;
        Ok(true)
    })?;
    Ok(all)
}

/// Returns the most that an element adds to the columns, with its share of the blocks' overhead.
pub(super) fn cost(attributes: &[u8]) -> u64 {
    let cells = memchr::memchr_iter(b':', attributes).take(COLUMNS_MAX).count();
    (cells * size_of::<Cell>() + COLUMNS_MAX / 2) as u64
}

/// Gives a new set its directory.
pub(super) fn create(edit: &mut Edit<'_>) -> Result<()> {
    if edit.supports(Rule::AttributeColumns) {
        edit.put_named(&[PREFIX], &[])?;
    }
    Ok(())
}

/// Sets all cells of an element. A new element has none to clear.
pub(super) fn put(
    edit: &mut Edit<'_>,
    number: u32,
    attributes: Option<&[u8]>,
    is_new: bool,
) -> Result<()> {
    let Some(mut directory) = edit.tree()?.named(&[PREFIX])?.map(<[u8]>::to_vec) else {
        return Ok(());
    };
    let old_bytes = directory.len();
    let cells = attributes.and_then(|text| cells_of(text, &mut directory)).unwrap_or_default();
    if directory.len() > old_bytes {
        edit.put_named(&[PREFIX], &directory)?;
    }
    for (column, cell) in (0..).zip(cells).take(names(&directory).count()) {
        if cell.is_some() || !is_new {
            replace(edit, column, number, cell)?;
        }
    }
    Ok(())
}

/// Returns the cells of a JSON object by column, and adds its new names to the directory.
fn cells_of(text: &[u8], directory: &mut Vec<u8>) -> Option<[Option<Cell>; COLUMNS_MAX]> {
    let parsed = json::parse(text, None).ok()?;
    let document = Document::of(&parsed.bytes);
    let object = document.root().ok().filter(|it| it.kind() == JsonType::Object)?;
    let mut cells = [None; COLUMNS_MAX];
    for (name, node) in object.entries().map_while(|entry| entry.ok()) {
        let column = names(directory).take_while(|it| **it != *name).count();
        if name.len() <= NAME_BYTES_MAX
            && name.iter().copied().all(is_name_byte)
            && let Some(cell @ None) = cells.get_mut(column)
            && let Some(value) = Value::of(&node)
        {
            *cell = Some(Cell::of(&value));
            if names(directory).nth(column).is_none() {
                directory.push(name.len() as u8);
                directory.extend_from_slice(&name);
            }
        }
    }
    Some(cells)
}

/// Removes the cells of element `gap`, and moves those of `last` into their place.
pub(super) fn swap_remove(edit: &mut Edit<'_>, gap: u32, last: u32) -> Result<()> {
    let columns = names(edit.tree()?.named(&[PREFIX])?.unwrap_or_default()).count();
    for column in 0..columns as u8 {
        let moved = replace(edit, column, last, None)?;
        if gap != last {
            replace(edit, column, gap, moved)?;
        }
    }
    Ok(())
}

/// Sets or clears a cell, and returns the old one.
fn replace(
    edit: &mut Edit<'_>,
    column: u8,
    number: u32,
    new: Option<Cell>,
) -> Result<Option<Cell>> {
    let (name, bit) = (Block::name(column, number), 1 << (number % u64::BITS));
    let block = edit.tree()?.named(&name)?.map(Block::decode).transpose()?.unwrap_or_default();
    let (before, mut after) =
        block.cells.split_at((block.present & (bit - 1)).count_ones() as usize);
    let old = if block.present & bit == 0 { None } else { after.split_off_first().copied() };
    let new = new.map(|cell| cell.0.to_le_bytes());
    if old != new {
        let present = if new.is_some() { block.present | bit } else { block.present & !bit };
        let words = [&[present.to_le_bytes()], before, new.as_slice(), after].concat();
        match present {
            0 => edit.remove_named(&name)?,
            _ => edit.put_named(&name, words.as_flattened())?,
        };
    }
    Ok(old.map(|bytes| Cell(f64::from_le_bytes(bytes))))
}
