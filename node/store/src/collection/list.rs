//! Lists: elements addressed by index.

use super::{Edit, Tree};
use crate::blob::Value;
use crate::btree::Side;
use crate::error::Result;
use crate::keyspace::{DropList, Key};
use crate::layout::pool::{dropped, list as layout};
use crate::list::{self, Chunk, Item, List};
use crate::pool::Store;
use crate::value_types::Trees;
use cairn_protocol::compat::Rule;

/// Fixed overhead of a list: one chunk and one node.
pub(crate) const LIST_BYTES: u64 = 2560;

/// Selects one of a collection's two lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListPart {
    /// A list's elements or a stream's entries.
    Elements,
    /// A stream's second list, which holds named values.
    Secondary,
}

/// Accounted size of a list whose elements account for `bytes`.
pub(super) fn list_bytes(bytes: u64) -> u64 {
    if bytes == 0 { 0 } else { LIST_BYTES + bytes }
}

impl<'a> Tree<'a> {
    /// Visits list elements from `from_index` until `visit` returns `false`. With `reverse`, goes
    /// backwards, starting at the last element if `from_index` is past the end.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block on the path is corrupt; any error from `visit`.
    pub fn elements(
        &self,
        from_index: u64,
        reverse: bool,
        visit: &mut (impl FnMut(Value<'a>) -> Result<bool> + ?Sized),
    ) -> Result<()> {
        list::walk(self.mem(), self.roots.tree, from_index, reverse, visit)
    }

    /// Visits elements forwards, prefetching each next chunk. For long scans.
    ///
    /// # Errors
    /// As [`Tree::elements`].
    pub fn elements_prefetched(
        &self,
        from_index: u64,
        visit: &mut dyn FnMut(Value<'a>) -> Result<bool>,
    ) -> Result<()> {
        list::walk_prefetched(self.mem(), self.roots.tree, from_index, visit)
    }

    /// Returns the list element at `index`, if any.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn element(&self, index: u64) -> Result<Option<Value<'a>>> {
        match self.roots.len.checked_sub(1) == Some(index) {
            true => list::last(self.mem(), self.roots.tree),
            false => list::element(self.mem(), self.roots.tree, index),
        }
    }

    /// Returns the size that the list would have as a Redis listpack. Results above `limit` may be
    /// inexact.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn listpack_bytes(&self, limit: u64) -> Result<u64> {
        // Every element takes at least two bytes.
        if self.roots.len > limit / 2 {
            return Ok(u64::MAX);
        }
        list::listpack_bytes(self.mem(), self.roots.tree, limit)
    }
}

impl Edit<'_> {
    /// Whether the compact encodings of engine version 5 may be written.
    #[inline]
    pub fn is_compact(&self) -> bool {
        self.store.supports(Rule::CompactEncodings)
    }

    /// Returns the last element, if any.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn list_last(&self) -> Result<Option<Value<'_>>> {
        list::last(&self.store.heap.mem, self.store.heap.get(self.tree_cell())?)
    }

    /// Appends an element.
    ///
    /// # Errors
    /// [`crate::StoreError::Full`] or [`crate::StoreError::TooLong`].
    pub fn list_push_back(&mut self, element: &[u8]) -> Result<()> {
        self.list_insert(self.len, element)
    }

    /// Inserts an element before `index`, or appends it if `index` is at or past the end.
    ///
    /// # Errors
    /// As [`Edit::list_push_back`].
    pub fn list_insert(&mut self, index: u64, element: &[u8]) -> Result<()> {
        let len = self.len;
        self.with_element(ListPart::Elements, element, |list, item| {
            if index < len { list.insert(index, item) } else { list.push(len, item) }
        })?;
        self.len += 1;
        Ok(())
    }

    /// Pushes each element in turn, at the front or at the back.
    ///
    /// # Errors
    /// As [`Edit::list_push_back`].
    #[inline]
    pub fn list_push_all<'e>(
        &mut self,
        is_front: bool,
        mut elements: impl ExactSizeIterator<Item = &'e [u8]> + Clone,
    ) -> Result<()> {
        /// Fewer elements are quicker to push one by one.
        const FILLING_MIN: usize = 3;
        let side = if is_front { Side::Before } else { Side::After };
        while let Some(element) = elements.next() {
            self.list_insert(if is_front { 0 } else { self.len }, element)?;
            if elements.len() >= FILLING_MIN {
                let small =
                    elements.clone().take_while(|it| it.len() <= layout::COMPACT_INLINE_MAX);
                let (len, mut count) = (self.len, 0);
                self.change_list(ListPart::Elements, |list| {
                    list.fill(len, side, small).map(|filled| count = filled)
                })?;
                self.len += count;
                elements.by_ref().take(count as usize).for_each(drop);
            }
        }
        Ok(())
    }

    /// Inserts an element before the last one, at the cost of an append.
    ///
    /// # Errors
    /// As [`Edit::list_push_back`].
    pub fn list_insert_before_last(&mut self, element: &[u8]) -> Result<()> {
        let Some(last) = self.len.checked_sub(1) else { return self.list_push_back(element) };
        self.with_element(ListPart::Elements, element, |list, item| {
            list.insert_before_last(last, item)
        })?;
        self.len += 1;
        Ok(())
    }

    /// Replaces the element at `index`. Returns whether it exists.
    ///
    /// # Errors
    /// As [`Edit::list_push_back`].
    pub fn list_set(&mut self, index: u64, element: &[u8]) -> Result<bool> {
        if index >= self.len {
            return Ok(false);
        }
        self.with_element(ListPart::Elements, element, |list, item| list.set(index, item))?;
        Ok(true)
    }

    /// Removes up to `count` elements from `from_index` on. At either end, the cost is independent
    /// of `count`.
    ///
    /// # Errors
    /// [`crate::StoreError::Full`] when even the reserve is exhausted.
    pub fn list_remove(&mut self, from_index: u64, count: u64) -> Result<()> {
        let to = from_index.saturating_add(count).min(self.len);
        self.change_list(ListPart::Elements, |list| list.remove(from_index, count))?;
        self.len -= to.saturating_sub(from_index);
        Ok(())
    }

    /// Removes the elements at `indices`, which must be ascending.
    ///
    /// # Errors
    /// As [`Edit::list_remove`].
    pub fn list_remove_each(&mut self, indices: &[u64]) -> Result<()> {
        self.change_list(ListPart::Elements, |list| list.remove_each(indices))?;
        self.len -= indices.len() as u64;
        Ok(())
    }

    pub(crate) fn with_element(
        &mut self,
        part: ListPart,
        element: &[u8],
        change: impl FnOnce(&mut List<'_>, Item<'_>) -> Result<()>,
    ) -> Result<()> {
        // Two-list types search their elements, which is faster within a chunk.
        let is_wasteful = (layout::COMPACT_INLINE_MAX + 1..layout::PAIRED_MIN)
            .contains(&element.len())
            && self.ty.trees() == Trees::List
            && self.is_compact();
        if element.len() <= layout::INLINE_MAX && !is_wasteful {
            self.store.heap.alloc.ensure_headroom()?;
            return self.change_list(part, |list| change(list, Item::Inline(element)));
        }
        let blob = self.write_member(&Key::default(), element)?;
        self.change_list(part, |list| change(list, Item::Long(blob)))
    }

    pub(crate) fn change_list(
        &mut self,
        part: ListPart,
        change: impl FnOnce(&mut List<'_>) -> Result<()>,
    ) -> Result<()> {
        self.store.recycle(8);
        let secondary = if self.ty.has_two_lists() { self.second_list_bytes()? } else { 0 };
        let (cell, before) = match part {
            ListPart::Elements => (self.tree_cell(), self.bytes.saturating_sub(secondary)),
            ListPart::Secondary => (self.order_cell(), secondary),
        };
        let counted = before.saturating_sub(LIST_BYTES);
        let is_compact = self.is_compact();
        let mut list = List::new(&mut self.store.heap, cell, counted);
        list.is_compact = is_compact;
        let done = change(&mut list);
        let (gone, after) = (list.gone, list_bytes(list.bytes));
        self.bytes = self.bytes.saturating_sub(before) + after;
        if part == ListPart::Secondary {
            self.set_second_list_bytes(after)?;
        }
        for node in gone.nodes {
            self.store.drop_tree(DropList::LIVE, node, dropped::LIST)?;
        }
        for chunk in gone.chunks {
            self.store.drop_list_chunk(chunk)?;
        }
        gone.blobs.into_iter().try_for_each(|blob| self.store.free_blob(blob))?;
        done
    }
}

impl Store {
    /// Upper bound on the growth of [`Store::content_bytes`] from a new list element. Admission
    /// of older log entries depends on it, so it ignores that engine version 5 rounds an element of
    /// 513 to 939 bytes up to a size class. The admission margin covers that eighth.
    pub fn element_cost(len: u64) -> u64 {
        list::element_bytes(len)
    }

    /// Fixed overhead of a tree-backed list in [`Store::content_bytes`].
    pub fn list_cost() -> u64 {
        LIST_BYTES
    }

    /// Frees an unlinked list chunk. Deferred if it references blobs.
    pub(crate) fn drop_list_chunk(&mut self, pointer: u64) -> Result<()> {
        if Chunk::read(&self.heap.mem, pointer)?.sum.long > 0 {
            return self.drop_tree(DropList::LIVE, pointer, dropped::LIST_CHUNK);
        }
        self.free_tree_block(pointer, dropped::LIST_CHUNK)
    }
}
