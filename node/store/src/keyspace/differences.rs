//! Diffs two databases, or two states of one. Shared subtrees are skipped, so the cost is
//! proportional to the differences.

use super::client_cursor::PAGE_HASH_BITS;
use super::walk::slot_id;
use super::walk::{cursor_at, split_cursor};
use super::{Cell, Db, Record, View};
use crate::error::Result;
use crate::layout::pool::{HEADER, root, slots};
use crate::trie::{self, Position};

/// Callback with a key's new and old record, either of which may be missing. `false` ends the page.
pub type EachDifference<'e, 'a> =
    dyn FnMut(Option<&Record<'a>>, Option<&Record<'a>>) -> Result<bool> + 'e;

/// Cursor flag for the second phase, which scans the old side for removed keys.
const REMOVED: u64 = 1 << 62;

/// A database in a view.
type Side<'a> = (View<'a>, Db);

impl<'a> View<'a> {
    /// Visits the keys that `db` and `old` do not share, from `cursor` (0 to start), examining
    /// about `steps` nodes. Returns the next cursor, or 0 at the end. A key reported with both
    /// sides may still be equal.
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
        let (new, old) = ((self.with_cached_db(db), db), (old.0.with_cached_db(old.1), old.1));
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

    /// Returns the second-level slot table that contains `slot`, or 0 if there is none.
    fn low_table(&self, db: Db, slot: u64) -> Result<u64> {
        match self.row_word(db, root::SLOTS)? {
            high if high == 0 || db.is_flat() => Ok(0),
            high => self.mem.word(Cell::new(high, HEADER / 8 + slot as usize / slots::FANOUT).at),
        }
    }
}

/// Visits each key on the first side whose blob is not shared with `other`, along with `other`'s
/// record for that key. Returns the next cursor, which is nonzero, or `None` at the end.
fn unshared<'a>(
    (view, db): Side<'a>,
    (other, other_db): Side<'a>,
    cursor: u64,
    steps: &mut u64,
    each: &mut dyn FnMut(&Record<'a>, Option<&Record<'a>>) -> Result<bool>,
) -> Result<Option<u64>> {
    // Offsets in different pools are unrelated.
    let may_share = std::ptr::eq(view.mem, other.mem);
    let (mut slot, mut hash) = split_cursor(cursor);
    while let Some((found, trie)) = view.next_slot(db, slot)? {
        if found != slot {
            (slot, hash) = (found, 0);
        }
        let at = cursor_at(slot, hash);
        // A cursor holds only the upper hash bits, so end a page only where the remaining bits are
        // zero.
        if *steps == 0 && at != cursor && hash << PAGE_HASH_BITS == 0 {
            return Ok(Some(at));
        }
        *steps = steps.saturating_sub(1);
        let low = view.low_table(db, slot)?;
        if may_share && low != 0 && low == other.low_table(other_db, slot)? {
            (slot, hash) = ((slot + 1).next_multiple_of(slots::FANOUT as u64), 0);
            continue;
        }
        let theirs = if may_share { other.trie_of(other_db, slot_id(slot)?)? } else { 0 };
        let (entries, next) = trie::unshared_entries_at(view.mem, [trie, theirs], hash)?;
        if !entries.is_empty() {
            let should_continue = view.visit_leaf(&entries, hash, |own| {
                match other.get(other_db, &other.key(&own.key()?))? {
                    Some(same) if may_share && same.at == own.at => Ok(true),
                    theirs => each(own, theirs.as_ref()),
                }
            })?;
            *steps = if should_continue { steps.saturating_sub(entries.len() as u64) } else { 0 };
        }
        (slot, hash) = match next {
            Position::At(next) => (slot, next),
            Position::End => (slot + 1, 0),
        };
    }
    Ok(None)
}
