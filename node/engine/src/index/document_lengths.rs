//! Document lengths of a packed index, stored contiguously because scoring needs one per match.
//!
//! Each element holds a u16 for each of 256 IDs, up to the last in use: 0 if unused, otherwise the
//! word count plus one. Longer documents saturate the u16; their own elements have the exact
//! length.

use cairn_store::{Edit, Result, Tree};

use super::postings::{DocId, LENGTHS};

/// Document IDs per element.
pub(crate) const DOCS_PER_ROW: DocId = 256;
/// Stored lengths saturate at this word count.
pub(crate) const LENGTH_CAP: u32 = u16::MAX as u32 - 1;

fn name(number: DocId) -> [u8; 4] {
    let [a, b, c, _] = number.to_be_bytes();
    [LENGTHS, a, b, c]
}

/// Sets or clears a document's word count.
pub(crate) fn set(edit: &mut Edit<'_>, number: DocId, words: Option<u32>) -> Result<()> {
    let (name, at) = (name(number), (number % DOCS_PER_ROW) as usize);
    let mut row = [[0; 2]; DOCS_PER_ROW as usize];
    let old = edit.tree()?.named(&name)?.unwrap_or_default().as_chunks().0;
    row.iter_mut().zip(old).for_each(|(new, old)| *new = *old);
    row[at] = words.map_or(0, |words| words.min(LENGTH_CAP) as u16 + 1).to_le_bytes();
    match row.iter().rposition(|it| *it != [0; 2]) {
        Some(last) => edit.put_named(&name, row[..=last].as_flattened()).map(drop),
        None => edit.remove_named(&name).map(drop),
    }
}

/// The document lengths stored in one index element.
#[derive(Clone, Copy, Default)]
pub(crate) struct Row<'a> {
    pub(crate) first: DocId,
    lengths: &'a [[u8; 2]],
}

impl Row<'_> {
    /// Returns a document's word count, capped at [`LENGTH_CAP`].
    #[inline]
    pub(crate) fn of(&self, number: DocId) -> Option<u32> {
        let length = self.lengths.get(number.wrapping_sub(self.first) as usize)?;
        u32::from(u16::from_le_bytes(*length)).checked_sub(1)
    }

    /// Returns a lower bound on the documents' word counts.
    pub(crate) fn min_len(&self) -> u32 {
        // Flip the top bit, because SSE2 has a minimum only for signed 16-bit lanes.
        let lens = self.lengths.iter().map(|it| i16::from_le_bytes(*it).wrapping_sub(1) ^ i16::MIN);
        (lens.fold(i16::MAX, i16::min) ^ i16::MIN).cast_unsigned().into()
    }

    pub(crate) fn documents(&self) -> impl Iterator<Item = DocId> {
        let all = (self.first..=self.first + (DOCS_PER_ROW - 1)).zip(self.lengths);
        all.filter(|(_, length)| **length != [0; 2]).map(|(number, _)| number)
    }
}

/// Returns the rows from the one containing `first` to the one containing `last`, with empty ones
/// for unused IDs.
pub(crate) fn rows<'a>(tree: &Tree<'a>, first: DocId, last: DocId) -> Result<Vec<Row<'a>>> {
    let [first_row, last_row] = [first, last].map(|it| (it / DOCS_PER_ROW) as usize);
    let mut rows = vec![Row::default(); last_row - first_row + 1];
    walk(tree, first, |row| {
        let at = (row.first / DOCS_PER_ROW) as usize;
        rows.get_mut(at.wrapping_sub(first_row)).map(|it| *it = row).is_some() && at < last_row
    })?;
    Ok(rows)
}

/// Visits rows, starting with the one containing `from`, until `visit` returns `false`.
pub(crate) fn walk<'a>(
    tree: &Tree<'a>,
    from: DocId,
    mut visit: impl FnMut(Row<'a>) -> bool,
) -> Result<()> {
    tree.named_from(&name(from), false, &mut |name, value| {
        let &[LENGTHS, a, b, c] = name else { return Ok(false) };
        Ok(visit(Row { first: DocId::from_be_bytes([a, b, c, 0]), lengths: value.as_chunks().0 }))
    })
}
