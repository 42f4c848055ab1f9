//! Hash and set updates, including conversion from table to packed to tree form.

use cairn_store::{Encoding, Key, Meta, Record, Store, Type, View};

use super::WriteContext;
use crate::base::failure::Outcome;
use crate::values::hashes_and_sets::{EditError, Members, MembersEdit, move_to_tree, require};
use crate::values::integer_table::{Table, TableBuf};
use crate::values::packed::{Packed, PackedBuf};
use crate::values::string_list::StringList;

/// Parameters of a hash or set update.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MembersPlan {
    pub(crate) ty: Type,
    /// The encoding to use if the collection is created.
    pub(crate) fresh: Encoding,
    /// Maximum growth in tree form. 0 marks a removal, which is never rejected.
    pub(crate) cost: u64,
}

/// A key's state before an update.
struct StoredMembers<T> {
    meta: Meta,
    /// Bytes of content, as the store counts them.
    bytes: u64,
    form: Form<T>,
}

enum Form<T> {
    /// A packed collection or a table.
    Inline,
    /// A tree, with its record's offset.
    Tree(u64),
    /// The change is a no-op on this tree, with the given result.
    Unchanged(T),
}

impl WriteContext<'_> {
    /// Updates a hash or set, creating it if missing and deleting it if it becomes empty.
    ///
    /// `settled` inspects a tree first; returning a result marks the update as a no-op and avoids
    /// copying the path. `change` returns its result and whether it changed anything. It is rerun
    /// on the next form if one cannot hold the result.
    #[inline]
    pub(crate) fn change_members<T>(
        &mut self,
        key: &Key<'_>,
        plan: MembersPlan,
        settled: impl FnOnce(&Members<'_>) -> Outcome<Option<T>>,
        mut change: impl FnMut(&mut MembersEdit<'_, '_>) -> Result<(T, bool), EditError>,
    ) -> Outcome<T> {
        let (mut buf, mut table) = (PackedBuf::new(), None);
        let held = self.find_in(self.db, key, |view, record| {
            load_members(view, record, plan.ty, (&mut buf, &mut table), settled)
        })?;
        let StoredMembers { meta, bytes, form } = held.unwrap_or_else(|| {
            if plan.fresh == Encoding::Intset && self.may_store_table(key) {
                table = Some(TableBuf::new(Type::Set));
            }
            let meta = Meta { ty: plan.ty, encoding: plan.fresh, deadline_ms: None };
            StoredMembers { meta, bytes: 0, form: Form::Inline }
        });
        match form {
            Form::Inline => match &mut table {
                Some(table) => self.change_table(key, plan, meta, bytes, table, change),
                None => self.change_packed(key, plan, meta, bytes, buf, change),
            },
            Form::Unchanged(answer) => Ok(answer),
            Form::Tree(found) => {
                self.reserve_unless_free(plan.cost, plan.cost)?;
                let done = self.edit_at(key, found, |edit| change(&mut MembersEdit::Tree(edit)));
                done.map_err(EditError::into_failure)
            }
        }
    }

    /// Calls `visit` with the hash or set at a key, if the key exists now.
    pub(crate) fn read_members<T>(
        &mut self,
        key: &Key<'_>,
        ty: Type,
        visit: impl FnOnce(&Members<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        self.find_in(self.db, key, |view, record| visit(&Members::of(view, record, ty)?))
    }

    /// Removes members, deleting the key if it becomes empty. Returns the number removed.
    pub(crate) fn remove_members<'n>(
        &mut self,
        key: &Key<'_>,
        ty: Type,
        names: impl Iterator<Item = &'n [u8]> + Clone,
    ) -> Outcome<i64> {
        // The encoding is unused, since a removal never creates the key.
        let plan = MembersPlan { ty, fresh: Encoding::Hashtable, cost: 0 };
        let none_is_there = |members: &Members<'_>| {
            for name in names.clone() {
                if members.contains(name)? {
                    return Ok(None);
                }
            }
            Ok(Some(0))
        };
        self.change_members(key, plan, none_is_there, |members| {
            let mut removed = 0;
            for name in names.clone() {
                removed += i64::from(members.remove(name)?);
            }
            Ok((removed, removed > 0))
        })
    }

    /// Replaces the key with a set of these distinct members, or deletes it if there are none.
    /// `refusable` subjects the write to the memory limits.
    pub(crate) fn put_set(
        &mut self,
        key: &Key<'_>,
        meta: Meta,
        members: &StringList,
        refusable: bool,
    ) -> Outcome {
        if members.len() == 0 {
            if self.exists(key)? {
                self.remove(key)?;
            }
            return Ok(());
        }
        if meta.encoding == Encoding::Intset && self.may_store_table(key) {
            let mut table = TableBuf::new(Type::Set);
            if members.iter().all(|member| table.add(member).is_some()) {
                return self.put_table(key, meta, &table, refusable);
            }
        }
        let mut buf = PackedBuf::new();
        if members.iter().all(|member| buf.push(member)) {
            if refusable {
                self.reserve(Store::cost(key.bytes.len(), buf.as_bytes().len() as u64))?;
            }
            self.put(key, meta, buf.as_bytes())
        } else {
            if refusable {
                let bytes = members.iter().map(|member| Store::member_cost(member.len(), 0));
                self.reserve(bytes.fold(Store::cost(key.bytes.len(), 0), u64::saturating_add))?;
            }
            self.build(key, meta, |edit| {
                for member in members.iter() {
                    edit.put(member, b"")?;
                }
                Ok(())
            })
        }
    }

    fn change_table<T>(
        &mut self,
        key: &Key<'_>,
        plan: MembersPlan,
        meta: Meta,
        bytes: u64,
        table: &mut TableBuf,
        mut change: impl FnMut(&mut MembersEdit<'_, '_>) -> Result<(T, bool), EditError>,
    ) -> Outcome<T> {
        let mut encoding = meta.encoding;
        match change(&mut MembersEdit::Table { buf: table, encoding: &mut encoding }) {
            Ok((answer, changed)) => {
                if changed {
                    let value = (table.len() > 0).then(|| table.as_bytes());
                    self.put_inline(key, plan.cost, Meta { encoding, ..meta }, bytes, value)?;
                }
                Ok(answer)
            }
            Err(EditError::Outgrown) => match self.table_as_packed(key)? {
                Some(buf) => self.change_packed(key, plan, meta, bytes, buf, change),
                None => self.promote_members(key, plan, PackedBuf::new(), change),
            },
            Err(EditError::Failure(failure)) => Err(failure),
        }
    }

    #[inline]
    fn change_packed<T>(
        &mut self,
        key: &Key<'_>,
        plan: MembersPlan,
        mut meta: Meta,
        bytes: u64,
        mut buf: PackedBuf,
        mut change: impl FnMut(&mut MembersEdit<'_, '_>) -> Result<(T, bool), EditError>,
    ) -> Outcome<T> {
        let encoding = &mut meta.encoding;
        match change(&mut MembersEdit::Packed { buf: &mut buf, ty: plan.ty, encoding }) {
            Ok((answer, changed)) => {
                if changed {
                    self.put_packed(key, plan.cost, meta, bytes, &buf)?;
                }
                Ok(answer)
            }
            Err(EditError::Outgrown) => self.promote_members(key, plan, buf, change),
            Err(EditError::Failure(failure)) => Err(failure),
        }
    }

    /// Stores a packed collection, or deletes the key if the collection is empty.
    pub(super) fn put_packed(
        &mut self,
        key: &Key<'_>,
        cost: u64,
        meta: Meta,
        old_bytes: u64,
        buf: &PackedBuf,
    ) -> Outcome {
        self.put_inline(key, cost, meta, old_bytes, (buf.len() > 0).then(|| buf.as_bytes()))
    }

    /// Stores a collection in its key's blob, or deletes the key if there is none.
    #[inline]
    fn put_inline(
        &mut self,
        key: &Key<'_>,
        cost: u64,
        meta: Meta,
        old_bytes: u64,
        value: Option<&[u8]>,
    ) -> Outcome {
        let Some(value) = value else { return self.remove(key).map(drop) };
        let new_bytes = Store::cost(key.bytes.len(), value.len() as u64);
        self.reserve_unless_free(cost, new_bytes.saturating_sub(old_bytes))?;
        self.put(key, meta, value)
    }

    /// Converts an overflowing packed collection or table to a tree and reruns the change.
    #[cold]
    fn promote_members<T>(
        &mut self,
        key: &Key<'_>,
        plan: MembersPlan,
        mut buf: PackedBuf,
        mut change: impl FnMut(&mut MembersEdit<'_, '_>) -> Result<(T, bool), EditError>,
    ) -> Outcome<T> {
        // Discard the failed attempt's buffer.
        let mut table = None;
        let held = self.find_in(self.db, key, |view, record| {
            load_members(view, record, plan.ty, (&mut buf, &mut table), |_| Ok(None::<T>))
        })?;
        let meta = match held {
            Some(held) => held.meta,
            None => {
                buf = PackedBuf::new();
                Meta { ty: plan.ty, encoding: plan.fresh, deadline_ms: None }
            }
        };
        let mut moved_bytes = Store::cost(key.bytes.len(), 0);
        let members = match &table {
            Some(table) => Members::Table(table.view()),
            None => Members::Packed(buf.view(), plan.ty),
        };
        members.for_each(&mut |name, value| {
            moved_bytes += Store::member_cost(name.len(), value.len());
            Ok(true)
        })?;
        self.reserve_unless_free(plan.cost, plan.cost.saturating_add(moved_bytes))?;
        let now_ms = self.now_ms;
        let done = self.build(key, meta, |edit| {
            move_to_tree(&members, edit)?;
            change(&mut MembersEdit::Tree(edit.at(now_ms)))
        });
        done.map(|(answer, _)| answer).map_err(EditError::into_failure)
    }

    /// Reserves `bytes`, unless `cost` is 0, which marks a removal. Removals are never rejected,
    /// even if they need space temporarily.
    #[inline]
    pub(super) fn reserve_unless_free(&mut self, cost: u64, bytes: u64) -> Outcome {
        if cost == 0 { Ok(()) } else { self.reserve(bytes) }
    }
}

#[inline]
fn load_members<'v, T>(
    view: &View<'v>,
    record: &Record<'v>,
    ty: Type,
    (buf, table): (&mut PackedBuf, &mut Option<TableBuf>),
    settled: impl FnOnce(&Members<'_>) -> Outcome<Option<T>>,
) -> Outcome<StoredMembers<T>> {
    require(record, ty)?;
    let form = match view.tree(record) {
        Some(tree) => match settled(&Members::Tree(tree))? {
            Some(answer) => Form::Unchanged(answer),
            None => Form::Tree(record.offset()),
        },
        None => {
            match Table::of(record)? {
                Some(stored) => table.insert(TableBuf::new(ty)).load(&stored),
                None => buf.load(&Packed::of(record)?),
            }
            Form::Inline
        }
    };
    Ok(StoredMembers { meta: record.meta, bytes: record.bytes(), form })
}
