//! Hashes and sets, with one interface for the packed, table and tree representations.
//!
//! A packed hash has two entries per field (name and value), and a packed set one per member.
//! [`Members`] reads and [`MembersEdit`] writes.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_store::{Edit, Encoding, Record, StoreError, Tree, Type, Value, View};

use super::integer_table::{Table, TableBuf};
use super::packed::{Entries, EntryOffset, Packed, PackedBuf, PackedCorruption};
use crate::base::failure::{Failure, Outcome};
use crate::base::seeded_rng::SeededRng;

/// Callback for a member and its value. Returns `false` to stop.
pub(crate) type Visit<'v> = dyn FnMut(&[u8], Value<'_>) -> cairn_store::Result<bool> + 'v;

/// Fails with WRONGTYPE unless the record has type `ty`.
#[inline]
pub(crate) fn require(record: &Record<'_>, ty: Type) -> Outcome {
    if record.ty() == ty { Ok(()) } else { Err(WireError::WrongType.into()) }
}

/// A read-only hash or set.
pub(crate) enum Members<'a> {
    Packed(Packed<'a>, Type),
    /// A set of integers.
    Table(Table<'a>),
    Tree(Tree<'a>),
}

impl<'a> Members<'a> {
    /// Opens the collection in `record`, which must have type `ty`.
    #[inline]
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>, ty: Type) -> Outcome<Members<'a>> {
        require(record, ty)?;
        Ok(match view.tree(record) {
            Some(tree) => Members::Tree(tree),
            None => match Table::of(record)? {
                Some(table) => Members::Table(table),
                None => Members::Packed(Packed::of(record)?, ty),
            },
        })
    }

    /// Returns the number of unexpired members.
    #[inline]
    pub(crate) fn len(&self) -> u64 {
        match self {
            Members::Packed(packed, ty) => (packed.len() / width(*ty)) as u64,
            Members::Table(table) => table.len() as u64,
            Members::Tree(tree) => tree.len(),
        }
    }

    /// Returns the number of expired fields not yet reclaimed. A full scan has to skip them.
    #[inline]
    pub(crate) fn expired_len(&self) -> u64 {
        match self {
            Members::Packed(..) | Members::Table(_) => 0,
            Members::Tree(tree) => tree.expired(),
        }
    }

    /// Returns the number of members, including expired ones.
    #[inline]
    pub(crate) fn stored_len(&self) -> u64 {
        self.len() + self.expired_len()
    }

    /// Returns a member's value, if the member exists.
    #[inline]
    pub(crate) fn get(&self, name: &[u8]) -> Outcome<Option<Value<'_>>> {
        match self {
            Members::Packed(packed, ty) => Ok(find(packed, *ty, name)?.map(|found| found.value())),
            Members::Table(table) => Ok(table.find(name).map(|_| Value::Inline(&[]))),
            Members::Tree(tree) => Ok(tree.member(name)?.map(|record| record.value())),
        }
    }

    /// Returns a field's expiry time: `Some(None)` if it has no TTL, or `None` if it does not
    /// exist.
    pub(crate) fn expiry_of(&self, name: &[u8]) -> Outcome<Option<Option<u64>>> {
        match self {
            // Fields with TTLs are always stored in a tree.
            Members::Packed(..) | Members::Table(_) => Ok(self.get(name)?.map(|_| None)),
            Members::Tree(tree) => Ok(tree.member(name)?.map(|record| record.deadline_ms())),
        }
    }

    #[inline]
    pub(crate) fn contains(&self, name: &[u8]) -> Outcome<bool> {
        Ok(self.get(name)?.is_some())
    }

    /// Calls `visit` for each member: in insertion order if packed, ascending in a table, and in hash
    /// order for a large collection.
    pub(crate) fn for_each(&self, visit: &mut Visit<'_>) -> Outcome {
        match self {
            Members::Packed(packed, ty) => {
                let mut entries = packed.iter();
                while let Some(name) = entries.next() {
                    let value = value_after(&mut entries, *ty)?;
                    if !visit(name?, Value::Inline(value))? {
                        break;
                    }
                }
                Ok(())
            }
            Members::Table(table) => {
                for index in 0..table.len() {
                    if !visit(table.name(index).as_bytes(), Value::Inline(&[]))? {
                        break;
                    }
                }
                Ok(())
            }
            Members::Tree(tree) => {
                Ok(tree.for_each_ordered(&mut |record| visit(&record.key()?, record.value()))?)
            }
        }
    }

    /// Calls `visit` for the members from `cursor` on, stopping after it returns `false`. Returns
    /// the next cursor. A packed collection or a table is visited in full.
    pub(crate) fn scan(&self, cursor: u64, visit: &mut Visit<'_>) -> Outcome<u64> {
        match self {
            Members::Packed(..) | Members::Table(_) => {
                self.for_each(&mut |name, value| visit(name, value).map(|_| true))?;
                Ok(0)
            }
            Members::Tree(tree) => {
                Ok(tree.scan(cursor, &mut |record| visit(&record.key()?, record.value()))?)
            }
        }
    }

    /// Calls `visit` for one uniformly random member.
    #[inline]
    pub(crate) fn random(&self, rng: &mut SeededRng, visit: &mut Visit<'_>) -> Outcome {
        match self {
            Members::Packed(packed, ty) => {
                let mut entries = packed.iter();
                for _ in 0..rng.below(self.len().max(1)) as usize * width(*ty) {
                    entries.next().transpose()?;
                }
                if let Some(name) = entries.next() {
                    let value = value_after(&mut entries, *ty)?;
                    visit(name?, Value::Inline(value))?;
                }
            }
            Members::Table(table) => {
                if table.len() > 0 {
                    let index = rng.below(table.len() as u64) as usize;
                    visit(table.name(index).as_bytes(), Value::Inline(&[]))?;
                }
            }
            Members::Tree(tree) => {
                if let Some(record) = tree.random(rng.bits())? {
                    visit(&record.key()?, record.value())?;
                }
            }
        }
        Ok(())
    }

    /// Calls `visit` for a uniform sample of up to `count` distinct members.
    pub(crate) fn sample(&self, count: u64, rng: &mut SeededRng, visit: &mut Visit<'_>) -> Outcome {
        match self {
            // Small sample: rejection sampling.
            Members::Tree(tree) if count.saturating_mul(3) < tree.len() => {
                let mut seen = BTreeSet::new();
                while (seen.len() as u64) < count {
                    let Some(record) = tree.random(rng.bits())? else { break };
                    if seen.insert(record.key()?) && !visit(&record.key()?, record.value())? {
                        break;
                    }
                }
                Ok(())
            }
            // Selection sampling in a single pass.
            _ => {
                let (mut left, mut wanted) = (self.len(), count.min(self.len()));
                self.for_each(&mut |name, value| {
                    if rng.below(left.max(1)) < wanted {
                        wanted -= 1;
                        visit(name, value)?;
                    }
                    left = left.saturating_sub(1);
                    Ok(wanted > 0)
                })
            }
        }
    }
}

/// Returns the number of packed entries per member.
#[inline]
fn width(ty: Type) -> usize {
    if ty == Type::Hash { 2 } else { 1 }
}

/// Reads the value after a name. It is empty for sets.
#[inline]
fn value_after<'p>(entries: &mut Entries<'p>, ty: Type) -> Result<&'p [u8], PackedCorruption> {
    if width(ty) == 1 {
        return Ok(&[]);
    }
    entries.next().unwrap_or(Err(entries.corruption()))
}

/// A member of a packed collection.
struct PackedMember<'p> {
    name: EntryOffset,
    value: (EntryOffset, &'p [u8]),
}

impl<'p> PackedMember<'p> {
    fn value(&self) -> Value<'p> {
        Value::Inline(self.value.1)
    }
}

#[inline]
fn find<'p>(
    packed: &'p Packed<'_>,
    ty: Type,
    name: &[u8],
) -> Result<Option<PackedMember<'p>>, PackedCorruption> {
    let mut entries = packed.iter();
    loop {
        let spot = entries.offset();
        let Some(entry) = entries.next() else { return Ok(None) };
        let value_spot = entries.offset();
        let value = value_after(&mut entries, ty)?;
        if entry? == name {
            return Ok(Some(PackedMember { name: spot, value: (value_spot, value) }));
        }
    }
}

/// An error from editing a collection.
#[derive(Debug)]
pub(crate) enum EditError {
    /// This form cannot hold the result, so the edit is retried on the next: table, packed, tree.
    Outgrown,
    /// Any other failure.
    Failure(Failure),
}

impl From<Failure> for EditError {
    fn from(failure: Failure) -> EditError {
        EditError::Failure(failure)
    }
}

impl From<StoreError> for EditError {
    fn from(error: StoreError) -> EditError {
        EditError::Failure(error.into())
    }
}

impl From<PackedCorruption> for EditError {
    fn from(corruption: PackedCorruption) -> EditError {
        EditError::Failure(corruption.into())
    }
}

impl From<WireError> for EditError {
    fn from(error: WireError) -> EditError {
        EditError::Failure(error.into())
    }
}

impl EditError {
    /// Converts to a failure, for callers that cannot retry on a tree.
    pub(crate) fn into_failure(self) -> Failure {
        match self {
            EditError::Failure(failure) => failure,
            EditError::Outgrown => {
                Failure::reply("ERR the collection is too large for its encoding")
            }
        }
    }
}

/// A mutable hash or set.
pub(crate) enum MembersEdit<'e, 's> {
    Packed { buf: &'e mut PackedBuf, ty: Type, encoding: &'e mut Encoding },
    Table { buf: &'e mut TableBuf, encoding: &'e mut Encoding },
    Tree(&'e mut Edit<'s>),
}

impl MembersEdit<'_, '_> {
    #[inline]
    pub(crate) fn len(&self) -> u64 {
        match self {
            MembersEdit::Packed { buf, ty, .. } => (buf.len() / width(*ty)) as u64,
            MembersEdit::Table { buf, .. } => buf.len() as u64,
            MembersEdit::Tree(edit) => edit.len(),
        }
    }

    /// Returns the encoding reported to clients.
    #[inline]
    pub(crate) fn encoding(&self) -> Encoding {
        match self {
            MembersEdit::Packed { encoding, .. } | MembersEdit::Table { encoding, .. } => {
                **encoding
            }
            MembersEdit::Tree(edit) => edit.encoding(),
        }
    }

    /// Sets the encoding reported to clients.
    pub(crate) fn set_encoding(&mut self, new: Encoding) {
        match self {
            MembersEdit::Packed { encoding, .. } | MembersEdit::Table { encoding, .. } => {
                **encoding = new
            }
            MembersEdit::Tree(edit) => edit.set_encoding(new),
        }
    }

    /// Calls `read` with the current contents.
    pub(crate) fn read<T>(
        &self,
        read: impl FnOnce(&Members<'_>) -> Outcome<T>,
    ) -> Result<T, EditError> {
        Ok(match self {
            MembersEdit::Packed { buf, ty, .. } => read(&Members::Packed(buf.view(), *ty))?,
            MembersEdit::Table { buf, .. } => read(&Members::Table(buf.view()))?,
            MembersEdit::Tree(edit) => read(&Members::Tree(edit.tree()?))?,
        })
    }

    /// Like [`put`](Self::put), with an expiry time for the field.
    pub(crate) fn put_with_expiry(
        &mut self,
        name: &[u8],
        value: &[u8],
        deadline_ms: u64,
    ) -> Result<bool, EditError> {
        self.use_ttl_encoding();
        match self {
            MembersEdit::Packed { .. } | MembersEdit::Table { .. } => Err(EditError::Outgrown),
            MembersEdit::Tree(edit) => Ok(edit.put_with_expiry(name, value, Some(deadline_ms))?),
        }
    }

    /// Like [`put`](Self::put), but keeps the field's TTL.
    #[inline]
    pub(crate) fn put_keep_ttl(&mut self, name: &[u8], value: &[u8]) -> Result<bool, EditError> {
        match self {
            MembersEdit::Packed { .. } | MembersEdit::Table { .. } => self.put(name, value),
            MembersEdit::Tree(edit) => {
                let deadline_ms = edit.expiry_of(name)?;
                Ok(edit.put_with_expiry(name, value, deadline_ms)?)
            }
        }
    }

    /// Sets or clears the expiry time of an existing field.
    pub(crate) fn set_expiry_of(
        &mut self,
        name: &[u8],
        deadline_ms: Option<u64>,
    ) -> Result<(), EditError> {
        if deadline_ms.is_some() {
            self.use_ttl_encoding();
        }
        match self {
            MembersEdit::Packed { .. } | MembersEdit::Table { .. } if deadline_ms.is_none() => {
                Ok(())
            }
            MembersEdit::Packed { .. } | MembersEdit::Table { .. } => Err(EditError::Outgrown),
            MembersEdit::Tree(edit) => Ok(edit.set_expiry_of(name, deadline_ms).map(|_| ())?),
        }
    }

    /// A small hash reports `listpackex` once a field has had a TTL.
    fn use_ttl_encoding(&mut self) {
        if self.encoding() == Encoding::Listpack {
            self.set_encoding(Encoding::ListpackEx);
        }
    }

    /// Adds a member, or replaces its value and clears its TTL. Returns whether it is new.
    #[inline]
    pub(crate) fn put(&mut self, name: &[u8], value: &[u8]) -> Result<bool, EditError> {
        match self {
            MembersEdit::Packed { buf, ty, .. } => put_packed(buf, *ty, name, value),
            MembersEdit::Table { buf, .. } => buf.add(name).ok_or(EditError::Outgrown),
            MembersEdit::Tree(edit) => Ok(edit.put(name, value)?),
        }
    }

    /// Removes a member, and returns whether it existed.
    #[inline]
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<bool, EditError> {
        match self {
            MembersEdit::Packed { buf, ty, .. } => {
                let Some(spot) = find(&buf.view(), *ty, name)?.map(|found| found.name) else {
                    return Ok(false);
                };
                buf.remove(spot, width(*ty))?;
                Ok(true)
            }
            MembersEdit::Table { buf, .. } => Ok(buf.remove(name)),
            MembersEdit::Tree(edit) => Ok(edit.remove(name)?),
        }
    }

    /// Removes a uniformly random member, and passes it to `visit`.
    #[inline]
    pub(crate) fn take_random(
        &mut self,
        rng: &mut SeededRng,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), EditError> {
        match self {
            MembersEdit::Packed { buf, ty, .. } => {
                let members = (buf.len() / width(*ty)) as u64;
                let index = rng.below(members.max(1)) as usize * width(*ty);
                let spot = buf.offset_of(index)?;
                visit(buf.entry(spot)?);
                buf.remove(spot, width(*ty))?;
            }
            MembersEdit::Table { buf, .. } => {
                if buf.len() > 0 {
                    let index = rng.below(buf.len() as u64) as usize;
                    visit(buf.view().name(index).as_bytes());
                    buf.remove_rows(index..index + 1);
                }
            }
            MembersEdit::Tree(edit) => {
                let Some(record) = edit.tree()?.random(rng.bits())? else { return Ok(()) };
                let name = record.key()?.into_owned();
                visit(&name);
                edit.remove(&name)?;
            }
        }
        Ok(())
    }
}

fn put_packed(buf: &mut PackedBuf, ty: Type, name: &[u8], value: &[u8]) -> Result<bool, EditError> {
    let found = find(&buf.view(), ty, name)?.map(|found| found.value.0);
    let fits = match found {
        Some(_) if width(ty) == 1 => true,
        Some(spot) => buf.replace(spot, value)?,
        None => buf.push(name) && (width(ty) == 1 || buf.push(value)),
    };
    if fits { Ok(found.is_none()) } else { Err(EditError::Outgrown) }
}

/// Copies a packed collection or a table into a tree.
pub(crate) fn move_to_tree(members: &Members<'_>, edit: &mut Edit<'_>) -> Outcome {
    members.for_each(&mut |name, value| {
        // Packed values are always inline.
        edit.put(name, value.as_inline().unwrap_or_default())?;
        Ok(true)
    })
}
