//! The keys in which two databases differ, or two states of one. Subtrees that both share are passed over, so the
//! work grows with the differences.

use super::walk::slot_id;
use super::walk::{cursor_at, split_cursor};
use super::{CURSOR_HASH_BITS, Cell, Db, Record, View};
use crate::error::Result;
use crate::layout::pool::{HEADER, root, slots};
use crate::trie::{self, Position};

/// Is shown a key as the new side has it and as the old side has it; one of the two may lack it. `false` ends the page.
pub type EachDifference<'e, 'a> =
    dyn FnMut(Option<&Record<'a>>, Option<&Record<'a>>) -> Result<bool> + 'e;

/// Set in a cursor that goes through the old side, for the keys that the new side lacks. That comes second.
const REMOVED: u64 = 1 << 62;

/// A database in a view.
type Side<'a> = (View<'a>, Db);

impl<'a> View<'a> {
    /// Shows `each` the keys that `db` and `old` do not share, from `cursor` (0 begins) on, and
    /// looks at some `steps` nodes. Returns the cursor to go on from, 0 at the end. Keys that are
    /// shown with both sides may still be equal.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block on the path is corrupt; any error from `each`.
    pub fn differences(
        &self,
        db: Db,
        old: Side<'a>,
        cursor: u64,
        mut steps: u64,
        each: &mut EachDifference<'_, 'a>,
    ) -> Result<u64> {
        let (new, old) = ((self.knowing(db), db), (old.0.knowing(old.1), old.1));
        if cursor & REMOVED == 0 {
            let put = &mut |own: &Record<'a>, other: Option<&Record<'a>>| each(Some(own), other);
            if let Some(next) = unshared(new, old, cursor, &mut steps, put)? {
                return Ok(next);
            }
        }
        let gone = &mut |own: &Record<'a>, other: Option<&Record<'a>>| match other {
            Some(_) => Ok(true),
            None => each(None, Some(own)),
        };
        let from = if cursor & REMOVED == 0 { 0 } else { cursor & !REMOVED };
        if cursor & REMOVED == 0 && steps == 0 {
            return Ok(REMOVED);
        }
        Ok(unshared(old, new, from, &mut steps, gone)?.map_or(0, |next| next | REMOVED))
    }

    /// The lower table of slots that has this slot; 0 where there is none.
    fn low_table(&self, db: Db, slot: u64) -> Result<u64> {
        match self.row_word(db, root::SLOTS)? {
            high if high == 0 || db.is_flat() => Ok(0),
            high => self.mem.word(Cell::new(high, HEADER / 8 + slot as usize / slots::FANOUT).at),
        }
    }
}

/// Shows `each` the keys of `own` that `other` does not share, with what it has under their names. Returns the cursor
/// to go on from, which is not 0; None at the end.
fn unshared<'a>(
    (view, db): Side<'a>,
    (other, other_db): Side<'a>,
    cursor: u64,
    steps: &mut u64,
    each: &mut dyn FnMut(&Record<'a>, Option<&Record<'a>>) -> Result<bool>,
) -> Result<Option<u64>> {
    // Places in different pools have nothing in common.
    let may_share = std::ptr::eq(view.mem, other.mem);
    let (mut slot, mut hash) = split_cursor(cursor);
    while let Some((found, trie)) = view.next_slot(db, slot)? {
        if found != slot {
            (slot, hash) = (found, 0);
        }
        let at = cursor_at(slot, hash);
        // A leaf so deep that a cursor cannot name it does not end a page.
        if *steps == 0 && at != cursor && hash << CURSOR_HASH_BITS == 0 {
            return Ok(Some(at));
        }
        *steps = steps.saturating_sub(1);
        let low = view.low_table(db, slot)?;
        if may_share && low != 0 && low == other.low_table(other_db, slot)? {
            (slot, hash) = ((slot + 1).next_multiple_of(slots::FANOUT as u64), 0);
            continue;
        }
        let theirs = if may_share { other.trie_of(other_db, slot_id(slot)?)? } else { 0 };
        let (leaf, next) = trie::unshared_leaf_at(view.mem, [trie, theirs], hash)?;
        if let Some(leaf) = leaf {
            let (entries, count) = trie::entries(view.mem, leaf)?;
            let goes_on = view.visit_leaf(&entries[..count], hash, |own| {
                match other.get(other_db, &other.key(&own.key()?))? {
                    Some(same) if may_share && same.at == own.at => Ok(true),
                    theirs => each(own, theirs.as_ref()),
                }
            })?;
            *steps = if goes_on { steps.saturating_sub(count as u64) } else { 0 };
        }
        (slot, hash) = match next {
            Position::At(next) => (slot, next),
            Position::End => (slot + 1, 0),
        };
    }
    Ok(None)
}
