//! Lists, with one interface for the packed and tree representations.
//!
//! [`List`] reads and [`ListEdit`] writes. As in Redis, a list reports `listpack` until it exceeds
//! the limit, and again once it shrinks to half of it. The actual storage is independent of that.
//! Redis measures quicklist nodes; this measures the whole list.

use cairn_store::list::listpack_len;
use cairn_store::{Edit, Encoding, Record, Tree, Type, Value, View};

use super::encoding_limits::ListLimit;
use super::hashes_and_sets::{EditError, require};
use super::packed::{Packed, PackedBuf, PackedCorruption};
use crate::base::failure::Outcome;

/// Size of an empty listpack.
pub(crate) const LISTPACK_EMPTY_BYTES: u64 = 7;

/// Callback for an index and its element. Returns `false` to stop.
pub(crate) type Visit<'v> = dyn FnMut(u64, Value<'_>) -> cairn_store::Result<bool> + 'v;

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

/// A read-only list.
pub(crate) enum List<'a> {
    Packed(Packed<'a>),
    Tree(Tree<'a>),
}

impl<'a> List<'a> {
    /// Opens the list in `record`.
    #[inline]
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<List<'a>> {
        require(record, Type::List)?;
        Ok(match view.tree(record) {
            Some(tree) => List::Tree(tree),
            None => List::Packed(Packed::of(record)?),
        })
    }

    #[inline]
    pub(crate) fn len(&self) -> u64 {
        match self {
            List::Packed(packed) => packed.len() as u64,
            List::Tree(tree) => tree.len(),
        }
    }

    /// Resolves a possibly negative index. Returns `None` if it is out of range.
    pub(crate) fn resolve_index(&self, index: i64) -> Option<u64> {
        let from_end = if index < 0 { self.len() as i64 } else { 0 };
        u64::try_from(index.saturating_add(from_end)).ok().filter(|&place| place < self.len())
    }

    /// Calls `visit` for each element from index `from`, backwards if `reverse` is set, until it
    /// returns `false`.
    pub(crate) fn walk(&self, from: u64, reverse: bool, visit: &mut Visit<'_>) -> Outcome {
        self.walk_inlined(from, reverse, visit)
    }

    /// Calls `found` with the index of each element that equals `wanted`, until it returns `false`.
    /// Looks at no more than `count` elements, starting at `end`.
    pub(crate) fn find(
        &self,
        wanted: &[u8],
        (end, mut count): (End, u64),
        found: &mut dyn FnMut(u64) -> bool,
    ) -> Outcome {
        let reverse = end == End::Right;
        self.walk_inlined(if reverse { u64::MAX } else { 0 }, reverse, |place, element| {
            count = count.saturating_sub(1);
            Ok((!equals(element, wanted)? || found(place)) && count > 0)
        })
    }

    /// [`List::walk`] without an indirect call for each element.
    fn walk_inlined(
        &self,
        from: u64,
        reverse: bool,
        mut visit: impl FnMut(u64, Value<'_>) -> cairn_store::Result<bool>,
    ) -> Outcome {
        let mut place = if reverse { from.min(self.len().saturating_sub(1)) } else { from };
        let mut show = |element: Value<'_>| {
            let go_on = visit(place, element)?;
            place = if reverse { place.wrapping_sub(1) } else { place + 1 };
            Ok(go_on)
        };
        match self {
            List::Packed(packed) => walk_packed(packed, from as usize, reverse, &mut show),
            List::Tree(tree) => Ok(tree.elements(from, reverse, &mut show)?),
        }
    }

    /// Calls `visit` for the element at index `place`, if there is one.
    pub(crate) fn visit_at(&self, place: u64, visit: &mut Visit<'_>) -> Outcome {
        match self {
            List::Packed(_) => {
                self.walk(place, false, &mut |place, element| visit(place, element).map(|_| false))
            }
            List::Tree(tree) => {
                if let Some(element) = tree.element(place)? {
                    visit(place, element)?;
                }
                Ok(())
            }
        }
    }

    /// Calls `visit` for up to `count` elements, starting at `end`.
    pub(crate) fn walk_from_end(&self, end: End, count: u64, visit: &mut Visit<'_>) -> Outcome {
        let mut left = count.min(self.len());
        if left == 0 {
            return Ok(());
        }
        let reverse = end == End::Right;
        let from = if reverse { self.len() - 1 } else { 0 };
        if left == 1 {
            return self.visit_at(from, visit);
        }
        self.walk(from, reverse, &mut |place, element| {
            left -= 1;
            Ok(visit(place, element)? && left > 0)
        })
    }

    /// Returns the list's size as a listpack. Results above `limit` may be inexact.
    fn listpack_bytes(&self, limit: u64) -> Outcome<u64> {
        match self {
            List::Packed(packed) => packed
                .iter()
                .try_fold(LISTPACK_EMPTY_BYTES, |sum, entry| Ok(sum + listpack_len(entry?))),
            List::Tree(tree) => Ok(tree.listpack_bytes(limit)?),
        }
    }
}

fn walk_packed(
    packed: &Packed<'_>,
    from: usize,
    reverse: bool,
    show: &mut dyn FnMut(Value<'_>) -> cairn_store::Result<bool>,
) -> Outcome {
    if !reverse {
        for entry in packed.iter().skip(from) {
            if !show(Value::Inline(entry?))? {
                break;
            }
        }
        return Ok(());
    }
    let until = from.saturating_add(1).min(packed.len());
    let entries: Vec<&[u8]> = packed.iter().take(until).collect::<Result<_, PackedCorruption>>()?;
    for entry in entries.into_iter().rev() {
        if !show(Value::Inline(entry))? {
            break;
        }
    }
    Ok(())
}

/// Returns whether a stored element equals `bytes`.
#[inline]
fn equals(element: Value<'_>, bytes: &[u8]) -> cairn_store::Result<bool> {
    match element {
        // IDs often differ only at their end.
        Value::Inline(own) => Ok(own.last() == bytes.last() && own == bytes),
        _ => chunks_equal(element, bytes),
    }
}

#[cold]
fn chunks_equal(element: Value<'_>, bytes: &[u8]) -> cairn_store::Result<bool> {
    if element.len() != bytes.len() as u64 {
        return Ok(false);
    }
    let (mut at, mut same) = (0, true);
    element.read(0..element.len(), |chunk| {
        same &= bytes.get(at..at + chunk.len()) == Some(chunk);
        at += chunk.len();
    })?;
    Ok(same)
}

/// A mutable list.
pub(crate) enum ListEdit<'e, 's> {
    Packed { buf: &'e mut PackedBuf, encoding: &'e mut Encoding },
    Tree(&'e mut Edit<'s>),
}

impl ListEdit<'_, '_> {
    #[inline]
    pub(crate) fn len(&self) -> u64 {
        match self {
            ListEdit::Packed { buf, .. } => buf.len() as u64,
            ListEdit::Tree(edit) => edit.len(),
        }
    }

    fn listpack_bytes(&self, limit: u64) -> Result<u64, EditError> {
        Ok(match self {
            ListEdit::Packed { buf, .. } => List::Packed(buf.view()).listpack_bytes(limit)?,
            ListEdit::Tree(edit) => List::Tree(edit.tree()?).listpack_bytes(limit)?,
        })
    }

    fn encoding(&self) -> Encoding {
        match self {
            ListEdit::Packed { encoding, .. } => **encoding,
            ListEdit::Tree(edit) => edit.encoding(),
        }
    }

    fn set_encoding(&mut self, new: Encoding) {
        match self {
            ListEdit::Packed { encoding, .. } => **encoding = new,
            ListEdit::Tree(edit) => edit.set_encoding(new),
        }
    }

    /// Switches to `quicklist` if `added` elements totalling `added_bytes` would exceed the limit.
    /// Call before adding them.
    #[inline]
    pub(crate) fn before_grow(
        &mut self,
        limit: ListLimit,
        added: u64,
        added_bytes: u64,
    ) -> Result<(), EditError> {
        let fits_anyhow = match self {
            // A listpack entry takes at most twice its packed size.
            ListEdit::Packed { buf, .. } => {
                LISTPACK_EMPTY_BYTES + 2 * buf.as_bytes().len() as u64 + added_bytes <= limit.bytes
            }
            ListEdit::Tree(_) => false,
        };
        let many = self.len().saturating_add(added) > limit.elements;
        if fits_anyhow && !many || self.encoding() != Encoding::Listpack {
            return Ok(());
        }
        if many || self.listpack_bytes(limit.bytes)?.saturating_add(added_bytes) > limit.bytes {
            self.set_encoding(Encoding::Quicklist);
        }
        Ok(())
    }

    /// Switches back to `listpack` if the list is small enough. Call after removing elements.
    #[inline]
    pub(crate) fn after_shrink(&mut self, limit: ListLimit) -> Result<(), EditError> {
        let ListLimit { bytes, elements } = limit.shrunk();
        if self.encoding() == Encoding::Quicklist
            && (1..=elements).contains(&self.len())
            && (bytes == u64::MAX || self.listpack_bytes(bytes)? <= bytes)
        {
            self.set_encoding(Encoding::Listpack);
        }
        Ok(())
    }

    /// Pushes an element onto the given end.
    #[inline]
    pub(crate) fn push(&mut self, end: End, element: &[u8]) -> Result<(), EditError> {
        let place = if end == End::Left { 0 } else { self.len() };
        self.insert(place, element)
    }

    /// Pushes each element in turn onto the given end.
    #[inline]
    pub(crate) fn push_all<'e>(
        &mut self,
        end: End,
        mut elements: impl ExactSizeIterator<Item = &'e [u8]> + Clone,
    ) -> Result<(), EditError> {
        match self {
            ListEdit::Packed { .. } => elements.try_for_each(|element| self.push(end, element)),
            ListEdit::Tree(edit) => Ok(edit.list_push_all(end == End::Left, elements)?),
        }
    }

    /// Inserts an element at index `place`, which may equal the length.
    #[inline]
    pub(crate) fn insert(&mut self, place: u64, element: &[u8]) -> Result<(), EditError> {
        match self {
            ListEdit::Packed { buf, .. } => {
                let fits = if place == buf.len() as u64 {
                    buf.push(element)
                } else {
                    buf.insert(buf.offset_of(place as usize)?, element)
                };
                if fits { Ok(()) } else { Err(EditError::Outgrown) }
            }
            ListEdit::Tree(edit) => Ok(edit.list_insert(place, element)?),
        }
    }

    /// Replaces the element at index `place`.
    pub(crate) fn set(&mut self, place: u64, element: &[u8]) -> Result<(), EditError> {
        match self {
            ListEdit::Packed { buf, .. } => {
                let spot = buf.offset_of(place as usize)?;
                if buf.replace(spot, element)? { Ok(()) } else { Err(EditError::Outgrown) }
            }
            ListEdit::Tree(edit) => {
                edit.list_set(place, element)?;
                Ok(())
            }
        }
    }

    /// Removes `count` elements starting at index `from`.
    #[inline]
    pub(crate) fn remove(&mut self, from: u64, count: u64) -> Result<(), EditError> {
        match self {
            ListEdit::Packed { buf, .. } => {
                let spot = buf.offset_of(from as usize)?;
                Ok(buf.remove(spot, count as usize)?)
            }
            ListEdit::Tree(edit) => Ok(edit.list_remove(from, count)?),
        }
    }

    /// Removes up to `count` elements from the given end.
    #[inline]
    pub(crate) fn pop(&mut self, end: End, count: u64) -> Result<(), EditError> {
        let count = count.min(self.len());
        let from = if end == End::Left { 0 } else { self.len() - count };
        self.remove(from, count)
    }

    /// Removes the elements at the ascending indexes `places`.
    pub(crate) fn remove_each(&mut self, places: &[u64]) -> Result<(), EditError> {
        match self {
            ListEdit::Packed { buf, .. } => {
                for &place in places.iter().rev() {
                    let spot = buf.offset_of(place as usize)?;
                    buf.remove(spot, 1)?;
                }
                Ok(())
            }
            ListEdit::Tree(edit) => Ok(edit.list_remove_each(places)?),
        }
    }
}

/// Copies a packed list into a tree.
pub(crate) fn move_to_tree(buf: &PackedBuf, edit: &mut Edit<'_>) -> Outcome {
    for entry in buf.view().iter() {
        edit.list_push_back(entry?)?;
    }
    Ok(())
}
