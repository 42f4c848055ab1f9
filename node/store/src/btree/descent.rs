//! Descent strategies: by key, to the entry at a rank, or to the gap before it.

use super::{Btree, Node};
use crate::error::Result;
use crate::persist::Mem;
use std::cmp::Ordering;

/// A search target.
pub trait Probe<const K: usize> {
    /// Compares `key`, from the tree, with the target.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] if the block that the key points to is corrupt.
    fn compare(&self, mem: &Mem, key: &[u64; K]) -> Result<Ordering>;
}

/// Keys that are compared word by word.
impl<const K: usize> Probe<K> for [u64; K] {
    #[inline]
    fn compare(&self, _: &Mem, key: &[u64; K]) -> Result<Ordering> {
        Ok(key.cmp(self))
    }
}

/// Chooses the next step at each node of a path.
pub(super) trait Descent<const K: usize, const V: usize> {
    /// Returns the child to descend into.
    fn child(&mut self, mem: &Mem, node: &Node) -> Result<usize>;

    /// Returns the position in a leaf, and whether its entry matches.
    fn slot(&mut self, mem: &Mem, leaf: &Node) -> Result<(usize, bool)>;
}

/// Descends to a key's entry or its insertion point.
pub(super) struct ByKey<'a, P>(pub &'a P);

impl<const K: usize, const V: usize, P: Probe<K>> Descent<K, V> for ByKey<'_, P> {
    fn child(&mut self, mem: &Mem, node: &Node) -> Result<usize> {
        Btree::<K, V>::child_for(mem, node, self.0)
    }

    fn slot(&mut self, mem: &Mem, leaf: &Node) -> Result<(usize, bool)> {
        Btree::<K, V>::lower_bound(mem, leaf, self.0)
    }
}

/// Descends to the entry that contains a rank. Afterwards, the field holds the rank's offset within
/// that entry.
pub(super) struct AtRank(pub u64);

/// A descent that ends within an entry.
pub(super) trait ToOffset {
    fn offset(&self) -> u64;
}

impl ToOffset for AtRank {
    fn offset(&self) -> u64 {
        self.0
    }
}

impl<const K: usize, const V: usize> Descent<K, V> for AtRank {
    fn child(&mut self, mem: &Mem, node: &Node) -> Result<usize> {
        Btree::<K, V>::child_at_rank(mem, node, &mut self.0, false)
    }

    fn slot(&mut self, mem: &Mem, leaf: &Node) -> Result<(usize, bool)> {
        let index = Btree::<K, V>::at_rank(mem, leaf, &mut self.0, false)?;
        Ok((index, index < leaf.count))
    }
}

/// Like [`AtRank`] with the last rank, without adding up all the weights before it.
#[derive(Default)]
pub(super) struct AtLast(u64);

impl ToOffset for AtLast {
    fn offset(&self) -> u64 {
        self.0
    }
}

impl<const K: usize, const V: usize> Descent<K, V> for AtLast {
    fn child(&mut self, _: &Mem, node: &Node) -> Result<usize> {
        Ok(node.count - 1)
    }

    fn slot(&mut self, mem: &Mem, leaf: &Node) -> Result<(usize, bool)> {
        let Some(last) = leaf.count.checked_sub(1) else { return Ok((0, false)) };
        self.0 = Btree::<K, V>::weight(mem, leaf, last)?.saturating_sub(1);
        Ok((last, true))
    }
}

/// Descends to the insertion point before the entry that starts at a rank, or to the end. At a leaf
/// boundary it picks the left leaf, so that a leaf that just split there fills up.
pub(super) struct BeforeRank(pub u64);

impl<const K: usize, const V: usize> Descent<K, V> for BeforeRank {
    fn child(&mut self, mem: &Mem, node: &Node) -> Result<usize> {
        Btree::<K, V>::child_at_rank(mem, node, &mut self.0, true)
    }

    fn slot(&mut self, mem: &Mem, leaf: &Node) -> Result<(usize, bool)> {
        for index in 0..leaf.count {
            if self.0 == 0 {
                return Ok((index, false));
            }
            let weight = Btree::<K, V>::weight(mem, leaf, index)?;
            self.0 = self.0.saturating_sub(weight);
        }
        Ok((leaf.count, false))
    }
}
