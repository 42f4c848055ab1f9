//! Sorted set updates, including conversion from table to packed to tree form.

use cairn_store::{Edit, Encoding, Key, Meta, Record, Store, Type, View};

use super::WriteContext;
use crate::base::failure::Outcome;
use crate::values::encoding_limits::ListpackLimit;
use crate::values::hashes_and_sets::EditError;
use crate::values::integer_table::TableBuf;
use crate::values::packed::PackedBuf;
use crate::values::zset::{
    Member, ZSet, ZSetEdit, ZSetStorage, copy_of, encoding_of, member_cost, pack, put_all, sort,
    stored_score, tabulate,
};

/// How an update treats a missing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    Create,
    Leave,
}

/// Parameters of a sorted set update.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ZSetPlan {
    pub(crate) missing: Missing,
    /// Maximum growth in tree form. 0 marks a removal, which is never rejected.
    pub(crate) cost: u64,
}

impl ZSetPlan {
    /// The plan for an edit that only removes members.
    pub(crate) const REMOVAL: ZSetPlan = ZSetPlan { missing: Missing::Leave, cost: 0 };

    fn reserve(&self, cx: &mut WriteContext<'_>, bytes: u64) -> Outcome {
        if self.cost == 0 { Ok(()) } else { cx.reserve(bytes) }
    }
}

/// The state of a key before an edit.
struct Stored<T> {
    meta: Meta,
    /// Bytes of content, as the store counts them.
    bytes: u64,
    form: StoredForm<T>,
}

enum StoredForm<T> {
    /// A packed sorted set or a table.
    Inline,
    /// A tree, with its record's offset.
    Tree(u64),
    /// The edit is a no-op on this tree, with the given result.
    Unchanged(T),
}

impl<T> Stored<T> {
    fn nothing() -> Stored<T> {
        let meta = Meta { ty: Type::ZSet, encoding: Encoding::Listpack, deadline_ms: None };
        Stored { meta, bytes: 0, form: StoredForm::Inline }
    }
}

/// What an edit did to a packed sorted set or a table.
struct Edited {
    meta: Meta,
    recoded: bool,
    changed: bool,
}

impl Edited {
    fn of(draft: &ZSetEdit<'_, '_>, meta: Meta) -> Edited {
        let ZSetEdit { encoding, recoded, changed, .. } = *draft;
        Edited { meta: Meta { encoding, ..meta }, recoded, changed }
    }
}

impl WriteContext<'_> {
    /// Updates a sorted set, deleting it if it becomes empty. Returns `None` if the key is missing
    /// and must not be created.
    ///
    /// `settled` inspects a tree first; returning a result marks the update as a no-op and avoids
    /// copying the path. `change` is rerun on the next form if one cannot hold the result.
    pub(crate) fn change_zset<T>(
        &mut self,
        key: &Key<'_>,
        plan: ZSetPlan,
        settled: impl FnOnce(&ZSet<'_>) -> Outcome<Option<T>>,
        mut change: impl FnMut(&mut ZSetEdit<'_, '_>) -> Result<T, EditError>,
    ) -> Outcome<Option<T>> {
        let (mut buf, mut table) = (PackedBuf::new(), None);
        let found = self.find_in(self.db, key, |view, record| {
            stored(view, record, (&mut buf, &mut table), settled)
        })?;
        let Stored { meta, bytes, form } = match found {
            None if plan.missing == Missing::Leave => return Ok(None),
            None => {
                if self.may_store_table(key) {
                    table = Some(TableBuf::new(Type::ZSet));
                }
                Stored::nothing()
            }
            Some(found) => found,
        };
        let done = match form {
            StoredForm::Unchanged(done) => Ok(done),
            StoredForm::Tree(found) => {
                plan.reserve(self, plan.cost)?;
                let limit = self.limits.zset();
                self.edit_at(key, found, |edit| change_tree(edit, limit, &mut change))
            }
            StoredForm::Inline => {
                let done = match &mut table {
                    Some(table) => {
                        self.change_table_zset(key, plan, meta, table, bytes, &mut change)
                    }
                    None => self.change_packed_zset(key, plan, meta, &mut buf, bytes, &mut change),
                };
                match done {
                    Err(EditError::Outgrown) => self.promote_zset(key, plan, meta, &mut change),
                    done => done,
                }
            }
        };
        done.map(Some).map_err(EditError::into_failure)
    }

    fn change_table_zset<T>(
        &mut self,
        key: &Key<'_>,
        plan: ZSetPlan,
        meta: Meta,
        table: &mut TableBuf,
        bytes_before: u64,
        change: &mut impl FnMut(&mut ZSetEdit<'_, '_>) -> Result<T, EditError>,
    ) -> Result<T, EditError> {
        let mut draft = ZSetEdit::new(ZSetStorage::Table(table), self.limits.zset(), meta.encoding);
        let done = match change(&mut draft) {
            Err(EditError::Outgrown) => {
                let mut buf = self.table_as_packed(key)?.ok_or(EditError::Outgrown)?;
                return self.change_packed_zset(key, plan, meta, &mut buf, bytes_before, change);
            }
            done => done?,
        };
        let edited = Edited::of(&draft, meta);
        let value = (table.len() > 0).then(|| table.as_bytes());
        self.put_edited_zset(key, plan, edited, value, bytes_before)?;
        Ok(done)
    }

    fn change_packed_zset<T>(
        &mut self,
        key: &Key<'_>,
        plan: ZSetPlan,
        meta: Meta,
        buf: &mut PackedBuf,
        bytes_before: u64,
        change: &mut impl FnMut(&mut ZSetEdit<'_, '_>) -> Result<T, EditError>,
    ) -> Result<T, EditError> {
        let mut draft = ZSetEdit::new(ZSetStorage::Packed(buf), self.limits.zset(), meta.encoding);
        let done = change(&mut draft)?;
        let edited = Edited::of(&draft, meta);
        let value = (buf.len() > 0).then(|| buf.as_bytes());
        self.put_edited_zset(key, plan, edited, value, bytes_before)?;
        Ok(done)
    }

    /// Stores an edited sorted set in its key's blob. `value` is `None` if it is empty.
    #[inline]
    fn put_edited_zset(
        &mut self,
        key: &Key<'_>,
        plan: ZSetPlan,
        Edited { meta, recoded, changed }: Edited,
        value: Option<&[u8]>,
        bytes_before: u64,
    ) -> Outcome {
        match value {
            None if changed => self.remove(key).map(drop),
            Some(bytes) if changed || recoded => {
                let cost = Store::cost(key.bytes.len(), bytes.len() as u64);
                plan.reserve(self, cost.saturating_sub(bytes_before))?;
                match changed {
                    true => self.put(key, meta, bytes),
                    false => self.put_silently(key, meta, bytes),
                }
            }
            _ => Ok(()),
        }
    }

    /// Converts a packed sorted set or a table to a tree and reruns the change.
    fn promote_zset<T>(
        &mut self,
        key: &Key<'_>,
        plan: ZSetPlan,
        meta: Meta,
        change: &mut impl FnMut(&mut ZSetEdit<'_, '_>) -> Result<T, EditError>,
    ) -> Result<T, EditError> {
        let members =
            self.find_in(self.db, key, |view, record| copy_of(&ZSet::of(view, record)?))?;
        let members = members.unwrap_or_default();
        plan.reserve(self, tree_cost(key, &members) + plan.cost)?;
        let limit = self.limits.zset();
        let (done, _) = self.build(key, meta, |edit| {
            put_all(edit, &members)?;
            change_tree(edit, limit, change)
        })?;
        Ok(done)
    }

    /// Replaces the key with a sorted set of these distinct members, or deletes it if there are
    /// none.
    pub(crate) fn put_zset(&mut self, key: &Key<'_>, mut members: Vec<Member>) -> Outcome {
        if members.is_empty() {
            if self.exists(key)? {
                self.remove(key)?;
            }
            return Ok(());
        }
        let longest = members.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        let encoding = encoding_of(self.limits.zset(), members.len() as u64, longest);
        members.iter_mut().for_each(|(_, score)| *score = stored_score(*score, encoding));
        sort(&mut members);
        let meta = Meta { ty: Type::ZSet, encoding, deadline_ms: None };
        if self.may_store_table(key)
            && let Some(table) = tabulate(&members)
        {
            return self.put_table(key, meta, &table, true);
        }
        match pack(&members) {
            Some(buf) => {
                let bytes = buf.as_bytes();
                self.reserve(Store::cost(key.bytes.len(), bytes.len() as u64))?;
                self.put(key, meta, bytes)
            }
            None => {
                self.reserve(tree_cost(key, &members))?;
                self.build(key, meta, |edit| put_all(edit, &members))
            }
        }
    }
}

fn stored<'v, T>(
    view: &View<'v>,
    record: &Record<'v>,
    (buf, table): (&mut PackedBuf, &mut Option<TableBuf>),
    settled: impl FnOnce(&ZSet<'_>) -> Outcome<Option<T>>,
) -> Outcome<Stored<T>> {
    let form = match ZSet::of(view, record)? {
        ZSet::Packed(packed) => {
            buf.load(&packed);
            StoredForm::Inline
        }
        ZSet::Table(stored) => {
            table.insert(TableBuf::new(Type::ZSet)).load(&stored);
            StoredForm::Inline
        }
        tree @ ZSet::Tree(_) => match settled(&tree)? {
            Some(done) => StoredForm::Unchanged(done),
            None => StoredForm::Tree(record.offset()),
        },
    };
    Ok(Stored { meta: record.meta, bytes: record.bytes(), form })
}

/// Runs `change` on a tree. Returns its result and whether any member changed.
fn change_tree<T>(
    edit: &mut Edit<'_>,
    limit: ListpackLimit,
    change: &mut impl FnMut(&mut ZSetEdit<'_, '_>) -> Result<T, EditError>,
) -> Result<(T, bool), EditError> {
    let encoding = edit.encoding();
    let mut draft = ZSetEdit::new(ZSetStorage::Tree(edit), limit, encoding);
    let done = change(&mut draft)?;
    let ZSetEdit { encoding, recoded, changed, .. } = draft;
    if recoded {
        edit.set_encoding(encoding);
    }
    Ok((done, changed))
}

/// Returns the space needed to store `members` as a tree.
fn tree_cost(key: &Key<'_>, members: &[Member]) -> u64 {
    let members: u64 = members.iter().map(|(name, _)| member_cost(name)).sum();
    Store::cost(key.bytes.len(), 0) + members
}
