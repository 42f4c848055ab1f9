//! A counted B+tree: entries of `K` key words and `V` value words, in nodes of 512 bytes.
//!
//! An inner entry holds a child's first key, offset and total weight, so a rank query costs one
//! path. Nodes have a fixed capacity, and merge with a sibling when both fit in three quarters of a
//! node.
//!
//! There are three variants. Most trees compare keys word by word. Others use a [`Probe`], which
//! may dereference the key; so inner keys must always belong to existing entries, and a removal
//! refreshes them on its way up. With `K` = 0 the tree is a *sequence*: entries are addressed by
//! position, and an entry's weight is the tag of its first value word. Otherwise every entry has
//! weight 1. A sequence can start as a small leaf, which is replaced by a full one when it overflows.

mod descent;
mod shared_runs;
mod walk;
mod write;

#[cfg(test)]
mod tests;

pub use descent::Probe;
pub use walk::Comparator;
pub(crate) use walk::MultiSearch;
pub use write::{Cut, Side};

use crate::error::{Result, StoreError};
use crate::heap::{Offset, expect};
use crate::layout::pool::btree::{NODE_LEN, SMALL, SMALL_LEN, WORDS};
use crate::layout::pool::{CHUNK_BYTES, HEADER, OFFSET_BITS, OFFSET_MASK, kind};
use crate::persist::Mem;
use descent::Descent;
use std::array;

/// Depth limit, more than a tree of 2^48 entries needs.
const LEVELS_MAX: usize = 24;

/// A B+tree with keys of `K` words and values of `V`.
///
/// `IS_DATA`: the keys are part of a value, as scores are, so nodes are verified on every access.
pub struct Btree<const K: usize, const V: usize, const IS_DATA: bool = false>;

/// Callback for each entry; `false` stops the walk.
pub type Visit<'a, const K: usize, const V: usize> =
    dyn FnMut(&[u64; K], &[u64; V]) -> Result<bool> + 'a;

/// Callback for each entry and its starting rank; `false` stops the walk.
pub type VisitRanked<'a, const K: usize, const V: usize> =
    dyn FnMut(&[u64; K], &[u64; V], u64) -> Result<bool> + 'a;

/// An entry found by rank: its key, its value, and the rank's offset within it. The offset is
/// nonzero only in sequences, where an entry spans several ranks.
pub type Selected<const K: usize, const V: usize> = ([u64; K], [u64; V], u64);

/// A node's offset and decoded header.
#[derive(Clone, Copy)]
struct Node {
    at: Offset,
    leaf: bool,
    count: usize,
}

/// The error for a pointer cycle.
fn too_deep(at: Offset) -> StoreError {
    StoreError::corrupt("a tree that exceeds the maximum depth", at & OFFSET_MASK)
}

impl<const K: usize, const V: usize, const IS_DATA: bool> Btree<K, V, IS_DATA> {
    const LEAF_MAX: usize = WORDS / (K + V);
    const INNER_MAX: usize = WORDS / (K + 2);
    const SMALL_LEAF_MAX: usize = (SMALL_LEN - HEADER) / 8 / (K + V);

    /// Returns the length of the node that `pointer` refers to. Only sequences have small nodes.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline]
    pub fn node_len(mem: &Mem, pointer: u64) -> Result<usize> {
        if K == 0 {
            mem.enter(pointer & OFFSET_MASK, Some(SMALL_LEN))?;
        }
        let is_small = K == 0 && crate::heap::head(mem, pointer & OFFSET_MASK)?.aux == SMALL;
        Ok(if is_small { SMALL_LEN } else { NODE_LEN })
    }

    fn node(mem: &Mem, at: Offset) -> Result<Node> {
        cairn_protocol::fuel::burn(1);
        let len = Self::node_len(mem, at)?;
        if IS_DATA { mem.verify_data(at, len) } else { mem.verify(at, len) }?;
        let head = crate::heap::head(mem, at)?;
        let leaf = match head.kind {
            kind::TREE_LEAF => true,
            kind::TREE_INNER => false,
            other => {
                let what = format!("a block of kind {other} where a tree node should be");
                return Err(StoreError::corrupt(what, at));
            }
        };
        let node = Node { at, leaf, count: head.count as usize };
        let max = match (leaf, len) {
            (true, NODE_LEN) => Self::LEAF_MAX,
            (false, NODE_LEN) => Self::INNER_MAX,
            (true, _) => Self::SMALL_LEAF_MAX,
            (false, _) => 0,
        };
        if node.count > max || (node.count == 0 && !leaf) {
            return Err(StoreError::corrupt(format!("a tree node of {} entries", node.count), at));
        }
        Ok(node)
    }

    fn width(leaf: bool) -> usize {
        if leaf { K + V } else { K + 2 }
    }

    fn word(node: &Node, index: usize, word: usize) -> Offset {
        node.at + (HEADER + (index * Self::width(node.leaf) + word) * 8) as u64
    }

    fn key(mem: &Mem, node: &Node, index: usize) -> Result<[u64; K]> {
        let mut key = [0; K];
        for (word, part) in key.iter_mut().enumerate() {
            *part = mem.word(Self::word(node, index, word))?;
        }
        Ok(key)
    }

    fn value(mem: &Mem, node: &Node, index: usize) -> Result<[u64; V]> {
        let mut value = [0; V];
        for (word, part) in value.iter_mut().enumerate() {
            *part = mem.word(Self::word(node, index, K + word))?;
        }
        Ok(value)
    }

    fn entry(mem: &Mem, leaf: &Node, index: usize) -> Result<([u64; K], [u64; V])> {
        Ok((Self::key(mem, leaf, index)?, Self::value(mem, leaf, index)?))
    }

    fn child(mem: &Mem, node: &Node, index: usize) -> Result<Offset> {
        Ok(mem.word(Self::word(node, index, K))? & OFFSET_MASK)
    }

    /// Returns the words of all of a node's entries, with a single bounds check.
    #[inline]
    fn words<'m>(mem: &'m Mem, node: &Node) -> Result<&'m [[u8; 8]]> {
        let len = node.count * Self::width(node.leaf) * 8;
        Ok(mem.bytes(Self::word(node, 0, 0), len)?.as_chunks().0)
    }

    /// Returns the word index and bit shift of an entry's weight. Keyed leaf entries store none;
    /// their weight is 1.
    #[inline]
    fn weight_word(leaf: bool) -> (usize, u32) {
        if leaf { (0, OFFSET_BITS) } else { (K + 1, 0) }
    }

    /// Iterates over the weights of a node's entries. Not valid for a leaf whose entries have keys.
    #[inline]
    fn weights<'m>(mem: &'m Mem, node: &Node) -> Result<impl Iterator<Item = u64> + 'm> {
        let (word, bits) = Self::weight_word(node.leaf);
        let entries = Self::words(mem, node)?.chunks_exact(Self::width(node.leaf));
        Ok(entries.map(move |entry| u64::from_le_bytes(entry[word]) >> bits))
    }

    /// Returns the index of the entry that contains `rank`, or the entry count if none does, and
    /// reduces `rank` to the offset within that entry. With `ends`, a rank on the boundary between
    /// two entries selects the earlier one.
    fn at_rank(mem: &Mem, node: &Node, rank: &mut u64, ends: bool) -> Result<usize> {
        if node.leaf && K > 0 {
            let index = rank.saturating_sub(ends.into()).min(node.count as u64);
            *rank -= index;
            return Ok(index as usize);
        }
        for (index, weight) in Self::weights(mem, node)?.enumerate() {
            if *rank < weight || ends && *rank == weight {
                return Ok(index);
            }
            *rank -= weight;
        }
        Ok(node.count)
    }

    /// Like `at_rank` for an inner node, but a rank past the end maps to the last child.
    fn child_at_rank(mem: &Mem, node: &Node, rank: &mut u64, ends: bool) -> Result<usize> {
        Self::at_rank(mem, &Node { count: node.count - 1, ..*node }, rank, ends)
    }

    /// Weight of a leaf or inner entry.
    #[inline]
    fn weight(mem: &Mem, node: &Node, index: usize) -> Result<u64> {
        if node.leaf && K > 0 {
            return Ok(1);
        }
        let (word, bits) = Self::weight_word(node.leaf);
        Ok(mem.word(Self::word(node, index, word))? >> bits)
    }

    /// Total weight of a node's entries.
    fn total(mem: &Mem, node: &Node) -> Result<u64> {
        if node.leaf && K > 0 {
            return Ok(node.count as u64);
        }
        Ok(Self::weights(mem, node)?.fold(0, u64::wrapping_add))
    }

    /// Returns the first index whose key is not below the probe, and whether it is equal.
    fn lower_bound<P: Probe<K>>(mem: &Mem, node: &Node, probe: &P) -> Result<(usize, bool)> {
        let (words, width) = (Self::words(mem, node)?, Self::width(node.leaf));
        let (mut low, mut high, mut exact) = (0, node.count, false);
        while low < high {
            let middle = (low + high) / 2;
            let key = array::from_fn(|word| u64::from_le_bytes(words[middle * width + word]));
            let ordering = probe.compare(mem, &key)?;
            if ordering.is_lt() {
                low = middle + 1;
            } else {
                (high, exact) = (middle, ordering.is_eq());
            }
        }
        Ok((low, exact))
    }

    /// Returns the last child whose first key is not above the probe.
    fn child_for<P: Probe<K>>(mem: &Mem, node: &Node, probe: &P) -> Result<usize> {
        let (at, exact) = Self::lower_bound(mem, node, probe)?;
        Ok(if exact { at } else { at.saturating_sub(1) })
    }

    /// The value of `key` below `root` (0: an empty tree).
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a node on the path is corrupt.
    pub fn get(mem: &Mem, root: Offset, key: &[u64; K]) -> Result<Option<[u64; V]>> {
        Ok(Self::find(mem, root, &mut descent::ByKey(key))?.map(|(_, value)| value))
    }

    /// Returns the entry that matches `probe`.
    ///
    /// # Errors
    /// As [`Btree::get`].
    pub fn get_by<P: Probe<K>>(
        mem: &Mem,
        root: Offset,
        probe: &P,
    ) -> Result<Option<([u64; K], [u64; V])>> {
        Self::find(mem, root, &mut descent::ByKey(probe))
    }

    /// Returns the entry that contains `rank`, and the offset within it.
    ///
    /// # Errors
    /// As [`Btree::get`].
    pub fn select(mem: &Mem, root: Offset, rank: u64) -> Result<Option<Selected<K, V>>> {
        let mut descent = descent::AtRank(rank);
        let found = Self::find(mem, root, &mut descent)?;
        Ok(found.map(|(key, value)| (key, value, descent.0)))
    }

    /// Returns the value of the last entry.
    pub(crate) fn last_value(mem: &Mem, root: Offset) -> Result<Option<[u64; V]>> {
        Ok(Self::find(mem, root, &mut descent::AtLast::default())?.map(|(_, value)| value))
    }

    fn find(
        mem: &Mem,
        root: Offset,
        descent: &mut impl Descent<K, V>,
    ) -> Result<Option<([u64; K], [u64; V])>> {
        let mut at = root & OFFSET_MASK;
        for _ in 0..LEVELS_MAX {
            if at == 0 {
                return Ok(None);
            }
            let node = Self::node(mem, at)?;
            if node.leaf {
                let (index, is_found) = descent.slot(mem, &node)?;
                return if is_found { Self::entry(mem, &node, index).map(Some) } else { Ok(None) };
            }
            at = Self::child(mem, &node, descent.child(mem, &node)?)?;
        }
        Err(too_deep(root))
    }

    /// Returns the first entry whose key is at least `key`.
    ///
    /// # Errors
    /// As [`Btree::get`].
    pub fn seek(mem: &Mem, root: Offset, key: &[u64; K]) -> Result<Option<([u64; K], [u64; V])>> {
        let mut at = root & OFFSET_MASK;
        // The right sibling at the lowest level that has one. The search continues there if the
        // leaf ends before `key`.
        let mut right = 0;
        for _ in 0..LEVELS_MAX {
            if at == 0 {
                return Ok(None);
            }
            let node = Self::node(mem, at)?;
            if !node.leaf {
                let index = Self::child_for(mem, &node, key)?;
                if index + 1 < node.count {
                    right = Self::child(mem, &node, index + 1)?;
                }
                at = Self::child(mem, &node, index)?;
                continue;
            }
            let (index, _) = Self::lower_bound(mem, &node, key)?;
            if index < node.count {
                return Self::entry(mem, &node, index).map(Some);
            }
            (at, right) = (right, 0);
        }
        Err(too_deep(root))
    }

    /// Total weight of the tree: the number of entries, except in sequences.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the root is not a tree node.
    pub fn len(mem: &Mem, root: Offset) -> Result<u64> {
        match root & OFFSET_MASK {
            0 => Ok(0),
            at => Self::total(mem, &Self::node(mem, at)?),
        }
    }

    /// Counts the entries below the probe.
    ///
    /// # Errors
    /// As [`Btree::get`].
    pub fn rank<P: Probe<K>>(mem: &Mem, root: Offset, probe: &P) -> Result<u64> {
        Ok(Self::locate(mem, root, probe)?.0)
    }

    /// Returns the rank of the entry that matches the probe, if any.
    ///
    /// # Errors
    /// As [`Btree::get`].
    pub fn rank_of<P: Probe<K>>(mem: &Mem, root: Offset, probe: &P) -> Result<Option<u64>> {
        let (rank, is_found) = Self::locate(mem, root, probe)?;
        Ok(is_found.then_some(rank))
    }

    fn locate<P: Probe<K>>(mem: &Mem, root: Offset, probe: &P) -> Result<(u64, bool)> {
        let (mut at, mut rank) = (root & OFFSET_MASK, 0u64);
        for _ in 0..LEVELS_MAX {
            if at == 0 {
                return Ok((rank, false));
            }
            let node = Self::node(mem, at)?;
            if node.leaf {
                let (index, is_found) = Self::lower_bound(mem, &node, probe)?;
                return Ok((rank.wrapping_add(index as u64), is_found));
            }
            let index = Self::child_for(mem, &node, probe)?;
            for before in 0..index {
                rank = rank.wrapping_add(Self::weight(mem, &node, before)?);
            }
            at = Self::child(mem, &node, index)?;
        }
        Err(too_deep(root))
    }
}

/// Checks that the block at `at` is a chunk and returns how many bytes it holds.
///
/// # Errors
/// [`StoreError::Corrupt`] when it is not.
pub fn chunk_len(mem: &Mem, at: Offset) -> Result<usize> {
    let len = stated_chunk_len(mem, at)?;
    mem.verify_data(at, HEADER + len).map(|()| len)
}

/// Like [`chunk_len`], for a chunk that the caller has just verified. A trusted one is not verified
/// again.
pub(crate) fn verified_chunk_len(mem: &Mem, at: Offset) -> Result<usize> {
    let len = stated_chunk_len(mem, at)?;
    mem.verify(at, HEADER + len).map(|()| len)
}

#[inline]
fn stated_chunk_len(mem: &Mem, at: Offset) -> Result<usize> {
    mem.enter(at, Some(HEADER + CHUNK_BYTES))?;
    let len = expect(mem, at, kind::CHUNK, "a chunk")?.count as usize;
    if len > CHUNK_BYTES {
        return Err(StoreError::corrupt("a chunk that exceeds the maximum length", at));
    }
    cairn_protocol::fuel::burn_bytes(len);
    Ok(len)
}
