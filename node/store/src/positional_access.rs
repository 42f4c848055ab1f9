//! Reads a value's named elements (the second list of a `TwoLists` value) by index instead of
//! searching by name. This touches no other elements, and lets the caller prefetch large ones.

use std::ops::Range;

use crate::collection::Tree;
use crate::error::{Result, StoreError};
use crate::list::{Chunk, Item, Sequence, value};
use crate::persist::Mem;

const LINE_BYTES: usize = 64;

/// Up to `N` adjacent elements, located but not yet read.
#[derive(Clone, Copy)]
pub struct LocatedElements<'a, const N: usize> {
    mem: &'a Mem,
    items: [Item<'a>; N],
}

impl<'a> Tree<'a> {
    /// Locates the elements in an index range, as counted by [`Tree::names_before`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], also if there are fewer names.
    pub fn named_at<const N: usize>(&self, places: Range<u64>) -> Result<LocatedElements<'a, N>> {
        let (mem, root, mut items) = (self.mem(), self.roots.order, [Item::Inline(&[]); N]);
        let mut wanted = places.zip(&mut items).peekable();
        while let Some(&(place, _)) = wanted.peek() {
            let (_, [pointer], within) = Sequence::select(mem, root, place)?
                .ok_or_else(|| StoreError::corrupt("a list that ends too early", root))?;
            Chunk::prefetch(mem, pointer);
            let chunk = Chunk::read(mem, pointer)?;
            let (bytes, mut at) = (chunk.bytes(mem)?, chunk.position(mem, within)?);
            for (_, item) in wanted.by_ref() {
                (*item, at) = chunk.item_after(bytes, at)?;
                if at == bytes.len() {
                    break;
                }
            }
        }
        Ok(LocatedElements { mem, items })
    }
}

impl<'a, const N: usize> LocatedElements<'a, N> {
    /// Returns the value of an element that is expected to have this short name.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], also if it has another name.
    #[inline]
    pub fn read<const L: usize>(&self, at: usize, name: &[u8; L]) -> Result<&'a [u8]> {
        let element = value(self.mem, self.items[at])?.as_inline().unwrap_or_default();
        let found = element.strip_prefix(&[L as u8]).and_then(|rest| rest.strip_prefix(name));
        found.ok_or_else(|| StoreError::corrupt("an element that is not in its place", 0))
    }

    /// Prefetches `len_bytes` of an element's value into the CPU cache.
    #[inline]
    pub fn prefetch(&self, at: usize, len_bytes: usize) {
        if let Item::Long(blob) = self.items[at] {
            self.mem.prefetch_bytes(blob, LINE_BYTES + len_bytes);
        }
    }

    /// If the pool is larger than memory, reads `len_bytes` of each element from disk in one batch.
    pub fn fetch(&self, len_bytes: usize) {
        self.mem.read_ahead(|| {
            for item in self.items {
                if let Item::Long(blob) = item {
                    let _ = self.mem.check_resident(blob, len_bytes);
                }
            }
        });
    }
}
