//! Sorted set mutation.

use std::ops::Range;

use cairn_store::{Edit, Encoding, Store, Type};

use super::{Member, Pairs, SCORE_BYTES, ZSet, order, stored_score};
use crate::base::failure::Outcome;
use crate::values::encoding_limits::ListpackLimit;
use crate::values::hashes_and_sets::EditError;
use crate::values::integer_table::TableBuf;
use crate::values::packed::{PACKED_BYTES_MAX, PackedBuf, PackedCorruption, entry_bytes};

/// A sorted set being changed.
pub(crate) struct ZSetEdit<'e, 's> {
    form: ZSetStorage<'e, 's>,
    limit: ListpackLimit,
    pub(crate) encoding: Encoding,
    /// The encoding has changed.
    pub(crate) recoded: bool,
    /// Whether any member has changed.
    pub(crate) changed: bool,
}

pub(crate) enum ZSetStorage<'e, 's> {
    Packed(&'e mut PackedBuf),
    Table(&'e mut TableBuf),
    Tree(&'e mut Edit<'s>),
}

impl<'e, 's> ZSetEdit<'e, 's> {
    pub(crate) fn new(
        form: ZSetStorage<'e, 's>,
        limit: ListpackLimit,
        encoding: Encoding,
    ) -> ZSetEdit<'e, 's> {
        ZSetEdit { form, limit, encoding, recoded: false, changed: false }
    }

    /// Returns a read-only view of the set's current state.
    pub(crate) fn view(&self) -> Outcome<ZSet<'_>> {
        Ok(match &self.form {
            ZSetStorage::Packed(buf) => ZSet::Packed(buf.view()),
            ZSetStorage::Table(buf) => ZSet::Table(buf.view()),
            ZSetStorage::Tree(edit) => ZSet::Tree(edit.tree()?),
        })
    }

    /// Converts the encoding up front if `members` exceeds the listpack limit, as Redis does.
    pub(crate) fn apply_size_hint(&mut self, members: usize) {
        if members as u64 > self.limit.entries {
            self.recode();
        }
    }

    /// Sets a member's score. `old` must be its current one, or `None` if it does not exist.
    pub(crate) fn put(
        &mut self,
        name: &[u8],
        score: f64,
        old: Option<f64>,
    ) -> Result<(), EditError> {
        let is_new = old.is_none();
        if is_new && (self.limit.is_long(name) || self.view()?.len() >= self.limit.entries) {
            self.recode();
        }
        let score = stored_score(score, self.encoding);
        match &mut self.form {
            ZSetStorage::Packed(buf) => put_packed(buf, name, score, is_new)?,
            ZSetStorage::Table(buf) => {
                if !is_new {
                    buf.remove(name);
                }
                if !buf.add_scored(name, score) {
                    return Err(EditError::Outgrown);
                }
            }
            ZSetStorage::Tree(edit) => edit.zset_replace(name, old, score)?,
        }
        self.changed = true;
        Ok(())
    }

    /// Removes a member and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<bool, EditError> {
        let removed = match &mut self.form {
            ZSetStorage::Packed(buf) => remove_packed(buf, name)?,
            ZSetStorage::Table(buf) => buf.remove(name),
            ZSetStorage::Tree(edit) => edit.zset_remove(name)?.is_some(),
        };
        self.changed |= removed;
        Ok(removed)
    }

    /// Removes the members in `span`, which must be in bounds.
    pub(crate) fn remove_span(&mut self, span: Range<u64>) -> Result<(), EditError> {
        if span.is_empty() {
            return Ok(());
        }
        let count = span.end - span.start;
        match &mut self.form {
            ZSetStorage::Packed(buf) => {
                let from = buf.offset_of(span.start as usize * 2)?;
                buf.remove(from, count as usize * 2)?;
            }
            ZSetStorage::Table(buf) => buf.remove_rows(span.start as usize..span.end as usize),
            ZSetStorage::Tree(edit) => remove_from_tree(edit, span)?,
        }
        self.changed = true;
        Ok(())
    }

    fn recode(&mut self) {
        self.recoded |= self.encoding == Encoding::Listpack;
        self.encoding = Encoding::Skiplist;
    }
}

/// Batch size for removal from a tree. Each batch's names are copied first.
const REMOVE_BATCH_MEMBERS: u64 = 1024;

fn remove_from_tree(edit: &mut Edit<'_>, span: Range<u64>) -> Result<(), EditError> {
    let mut left = span.end - span.start;
    let mut members = Vec::new();
    while left > 0 {
        let count = left.min(REMOVE_BATCH_MEMBERS);
        let some = span.start..span.start + count;
        let collect = &mut |name: &[u8], score| members.push((name.to_vec(), score));
        ZSet::Tree(edit.tree()?).visit(some, false, collect)?;
        for (name, score) in members.drain(..) {
            edit.zset_remove_scored(&name, score)?;
        }
        left -= count;
    }
    Ok(())
}

fn put_packed(buf: &mut PackedBuf, name: &[u8], score: f64, is_new: bool) -> Result<(), EditError> {
    if !is_new {
        remove_packed(buf, name)?;
    }
    let packed = buf.view();
    let mut pairs = Pairs::of(&packed);
    let mut spot = pairs.spot();
    while let Some(pair) = pairs.next() {
        let (member, its_score) = pair?;
        if order((its_score, member), (score, name)).is_gt() {
            break;
        }
        spot = pairs.spot();
    }
    // Insert the score first, then the member in front of it.
    if buf.insert(spot, &score.to_le_bytes()) && buf.insert(spot, name) {
        Ok(())
    } else {
        Err(EditError::Outgrown)
    }
}

fn remove_packed(buf: &mut PackedBuf, name: &[u8]) -> Result<bool, PackedCorruption> {
    let packed = buf.view();
    let mut pairs = Pairs::of(&packed);
    loop {
        let spot = pairs.spot();
        match pairs.next() {
            None => return Ok(false),
            Some(pair) if pair?.0 != name => {}
            Some(_) => {
                buf.remove(spot, 2)?;
                return Ok(true);
            }
        }
    }
}

/// Returns the most bytes that a member stored in a tree counts against the memory limit.
pub(crate) fn member_cost(name: &[u8]) -> u64 {
    Store::zset_member_cost(name.len())
}

/// Inserts `members` into a tree-backed sorted set.
pub(crate) fn put_all(edit: &mut Edit<'_>, members: &[Member]) -> Outcome {
    for (name, score) in members {
        edit.zset_put(name, *score)?;
    }
    Ok(())
}

/// Returns distinct members as a table, or `None` if there are too many or one is not an integer.
pub(crate) fn tabulate(members: &[Member]) -> Option<TableBuf> {
    let mut buf = TableBuf::new(Type::ZSet);
    members.iter().all(|(name, score)| buf.add_scored(name, *score)).then_some(buf)
}

/// Packs sorted members, or returns `None` if they do not fit.
pub(crate) fn pack(members: &[Member]) -> Option<PackedBuf> {
    // Check the size first, to avoid partially packing a large set.
    let mut left = PACKED_BYTES_MAX;
    for (name, _) in members {
        left = left.checked_sub(entry_bytes(name.len()) + entry_bytes(SCORE_BYTES))?;
    }
    let mut buf = PackedBuf::new();
    let mut push = |(name, score): &Member| buf.push(name) && buf.push(&score.to_le_bytes());
    members.iter().all(&mut push).then_some(buf)
}
