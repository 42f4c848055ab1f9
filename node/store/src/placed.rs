//! Reads the second list of a record by place, for a reader that knows which names stand where. It touches no other
//! element on its way, and long elements can be asked for before they are needed.

use std::ops::Range;

use crate::collection::Tree;
use crate::error::{Result, StoreError};
use crate::list::{Chunk, Item, Sequence, value};
use crate::persist::Mem;

const LINE_BYTES: usize = 64;

/// Up to `N` neighbouring elements that were found, and are not read yet.
#[derive(Clone, Copy)]
pub struct Placed<'a, const N: usize> {
    mem: &'a Mem,
    items: [Item<'a>; N],
}

impl<'a> Tree<'a> {
    /// The elements at some places, as [`Tree::names_before`] counts them.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], also if there are fewer names.
    pub fn named_at<const N: usize>(&self, places: Range<u64>) -> Result<Placed<'a, N>> {
        let (mem, root, mut items) = (self.mem(), self.roots.order, [Item::Inline(&[]); N]);
        let mut wanted = places.zip(&mut items).peekable();
        while let Some(&(place, _)) = wanted.peek() {
            let (_, [pointer], within) = Sequence::select(mem, root, place)?
                .ok_or_else(|| StoreError::corrupt("a list that ends too early", root))?;
            Chunk::prefetch(mem, pointer);
            let chunk = Chunk::read(mem, pointer)?;
            let (bytes, mut at) = (chunk.bytes(mem)?, chunk.position(mem, within)?);
            for (_, item) in wanted.by_ref() {
                (*item, at) = chunk.after(bytes, at)?;
                if at == bytes.len() {
                    break;
                }
            }
        }
        Ok(Placed { mem, items })
    }
}

impl<'a, const N: usize> Placed<'a, N> {
    /// The value of an element, which has this short name.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], also if it has another name.
    #[inline]
    pub fn read<const L: usize>(&self, at: usize, name: &[u8; L]) -> Result<&'a [u8]> {
        let element = value(self.mem, self.items[at])?.as_inline().unwrap_or_default();
        let found = element.strip_prefix(&[L as u8]).and_then(|rest| rest.strip_prefix(name));
        found.ok_or_else(|| StoreError::corrupt("an element that is not in its place", 0))
    }

    /// Starts fetching so many bytes of an element's value into the processor's cache.
    #[inline]
    pub fn prefetch(&self, at: usize, len_bytes: usize) {
        if let Item::Long(blob) = self.items[at] {
            self.mem.prefetch_bytes(blob, LINE_BYTES + len_bytes);
        }
    }

    /// In a pool that is larger than memory: reads so many bytes of all elements from the disk together.
    pub fn fetch(&self, len_bytes: usize) {
        if let Some(cache) = self.mem.media().page_cache().filter(|cache| cache.is_scarce()) {
            let mut missing = Vec::new();
            for item in self.items {
                if let Item::Long(blob) = item {
                    cache.has(blob, len_bytes as u64, &mut missing);
                }
            }
            cache.fetch(missing);
        }
    }
}
