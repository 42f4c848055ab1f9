//! Tree updates. Nodes are made writable (copy-on-write) on the way down, and their keys and
//! weights are updated on the way back up.

use super::descent::{AtLast, AtRank, BeforeRank, ByKey, Descent, ToOffset};
use super::{Btree, LEVELS_MAX, Node, Probe, too_deep};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Heap, Offset};
use crate::layout::pool::btree::{NODE_LEN, SMALL, SMALL_LEN};
use crate::layout::pool::{OFFSET_MASK, kind};
use crate::persist::Mem;

/// The subtrees and single values detached by a cut.
#[derive(Debug)]
pub struct Cut<const V: usize> {
    /// Roots of the detached subtrees.
    pub nodes: Vec<Offset>,
    /// Values of the individually removed entries.
    pub values: Vec<[u64; V]>,
}

/// Which side of a rank is cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Entries before the rank.
    Before,
    /// Entries at or after the rank.
    After,
}

type Change<'a, T> = dyn FnMut(&mut Heap, Cell, u64) -> Result<T> + 'a;

impl<const K: usize, const V: usize, const IS_DATA: bool> Btree<K, V, IS_DATA> {
    /// Inserts or replaces an entry, and returns the previous value. `root` must be in an owned
    /// block.
    ///
    /// # Errors
    /// [`crate::StoreError::Full`].
    pub fn insert(
        heap: &mut Heap,
        root: Cell,
        key: &[u64; K],
        value: &[u64; V],
    ) -> Result<Option<[u64; V]>> {
        Self::insert_by(heap, root, key, key, value)
    }

    /// Inserts or replaces the entry at `probe`'s position.
    ///
    /// # Errors
    /// As [`Btree::insert`].
    pub fn insert_by<P: Probe<K>>(
        heap: &mut Heap,
        root: Cell,
        probe: &P,
        key: &[u64; K],
        value: &[u64; V],
    ) -> Result<Option<[u64; V]>> {
        Self::insert_along(heap, root, &mut ByKey(probe), key, value)
    }

    /// Inserts an entry before the one that begins at `rank`, or at the end.
    ///
    /// # Errors
    /// As [`Btree::insert`].
    pub fn insert_before(
        heap: &mut Heap,
        root: Cell,
        rank: u64,
        key: &[u64; K],
        value: &[u64; V],
    ) -> Result<()> {
        Self::insert_along(heap, root, &mut BeforeRank(rank), key, value).map(|_| ())
    }

    /// Creates a sequence of one entry in a small leaf. `root` must be null.
    ///
    /// # Errors
    /// As [`Btree::insert`].
    pub fn create_small(heap: &mut Heap, root: Cell, value: &[u64; V]) -> Result<()> {
        const { assert!(K == 0, "only sequences have small nodes") };
        let leaf = heap.make(kind::TREE_LEAF, SMALL, 0, SMALL_LEN)?;
        heap.set(root, leaf)?;
        Self::insert_before(heap, root, 0, &[0; K], value)
    }

    /// Makes the node that `cell` points to writable.
    #[inline]
    fn own_node(heap: &mut Heap, cell: Cell) -> Result<Offset> {
        let len = if K == 0 { Self::node_len(&heap.mem, heap.get(cell)?)? } else { NODE_LEN };
        heap.own_at(cell, len)
    }

    /// Replaces a full small leaf, to which `cell` points, with one of the usual size.
    #[inline]
    fn enlarge_if_full(heap: &mut Heap, cell: Cell, leaf: Node) -> Result<Node> {
        if leaf.count != Self::SMALL_LEAF_MAX || Self::node_len(&heap.mem, leaf.at)? == NODE_LEN {
            return Ok(leaf);
        }
        let at = heap.make(kind::TREE_LEAF, 0, leaf.count as u32, NODE_LEN)?;
        let (large, bytes) = (Node { at, ..leaf }, leaf.count * Self::width(true) * 8);
        heap.shift(Self::word(&leaf, 0, 0), Self::word(&large, 0, 0), bytes)?;
        heap.set(cell, at)?;
        heap.free(leaf.at, SMALL_LEN)?;
        Ok(large)
    }

    fn insert_along(
        heap: &mut Heap,
        root: Cell,
        descent: &mut impl Descent<K, V>,
        key: &[u64; K],
        value: &[u64; V],
    ) -> Result<Option<[u64; V]>> {
        if heap.get(root)? & OFFSET_MASK == 0 {
            let leaf = heap.make(kind::TREE_LEAF, 0, 0, NODE_LEN)?;
            heap.set(root, leaf)?;
        }
        let (old, split) = Self::insert_at(heap, root, descent, key, value, 0)?;
        if let Some(right) = split {
            let left = heap.get(root)? & OFFSET_MASK;
            let top = heap.make(kind::TREE_INNER, 0, 0, NODE_LEN)?;
            for (index, child) in [left, right].into_iter().enumerate() {
                Self::write_child(heap, top, index, child)?;
            }
            heap.set_count(top, 2)?;
            heap.set(root, top)?;
        }
        Ok(old)
    }

    /// Inserts into the subtree at `cell`. Returns the previous value and, if the node split, its
    /// new right sibling.
    fn insert_at(
        heap: &mut Heap,
        cell: Cell,
        descent: &mut impl Descent<K, V>,
        key: &[u64; K],
        value: &[u64; V],
        level: usize,
    ) -> Result<(Option<[u64; V]>, Option<Offset>)> {
        let at = Self::own_node(heap, cell)?;
        let node = Self::node(&heap.mem, at)?;
        if node.leaf {
            let node = Self::enlarge_if_full(heap, cell, node)?;
            return Self::insert_in_leaf(heap, node, descent, key, value);
        }
        if level > LEVELS_MAX {
            return Err(too_deep(at));
        }
        let index = descent.child(&heap.mem, &node)?;
        let child_cell = Cell { at: Self::word(&node, index, K) };
        let (old, split) = Self::insert_at(heap, child_cell, descent, key, value, level + 1)?;
        Self::refresh_child(heap, &node, index)?;
        let Some(right) = split else { return Ok((old, None)) };
        let (target, slot, up) = Self::open_gap_or_split(heap, node, index + 1)?;
        Self::write_child(heap, target.at, slot, right)?;
        Ok((old, up))
    }

    fn insert_in_leaf(
        heap: &mut Heap,
        node: Node,
        descent: &mut impl Descent<K, V>,
        key: &[u64; K],
        value: &[u64; V],
    ) -> Result<(Option<[u64; V]>, Option<Offset>)> {
        let (index, is_found) = descent.slot(&heap.mem, &node)?;
        let (target, slot, old, up) = if is_found {
            (node, index, Some(Self::value(&heap.mem, &node, index)?), None)
        } else {
            let (target, slot, up) = Self::open_gap_or_split(heap, node, index)?;
            (target, slot, None, up)
        };
        Self::write_key(heap, &target, slot, key)?;
        for (word, &part) in value.iter().enumerate() {
            heap.set(Cell { at: Self::word(&target, slot, K + word) }, part)?;
        }
        Ok((old, up))
    }

    /// Makes space for an entry at `index`, splitting the node if it is full. Returns the node and
    /// index for the new entry, and the new right sibling, if any. An insert at either end splits
    /// there instead of in the middle, so that sequential inserts leave full nodes.
    fn open_gap_or_split(
        heap: &mut Heap,
        node: Node,
        index: usize,
    ) -> Result<(Node, usize, Option<Offset>)> {
        let max = if node.leaf { Self::LEAF_MAX } else { Self::INNER_MAX };
        if node.count < max {
            Self::open_gap(heap, &node, index)?;
            return Ok((Node { count: node.count + 1, ..node }, index, None));
        }
        let keep = if index == node.count || index == 0 { index } else { node.count / 2 };
        let kind = if node.leaf { kind::TREE_LEAF } else { kind::TREE_INNER };
        let right_at = heap.make(kind, 0, 0, NODE_LEN)?;
        let right = Node { at: right_at, leaf: node.leaf, count: node.count - keep };
        let bytes = right.count * Self::width(node.leaf) * 8;
        heap.shift(Self::word(&node, keep, 0), Self::word(&right, 0, 0), bytes)?;
        heap.set_count(node.at, keep as u32)?;
        heap.set_count(right_at, right.count as u32)?;
        let left = Node { count: keep, ..node };
        let (target, slot) = if index < keep || (index == keep && keep < max && right.count > 0) {
            (left, index)
        } else {
            (right, index - keep)
        };
        Self::open_gap(heap, &target, slot)?;
        Ok((Node { count: target.count + 1, ..target }, slot, Some(right_at)))
    }

    fn open_gap(heap: &mut Heap, node: &Node, index: usize) -> Result<()> {
        let bytes = (node.count - index) * Self::width(node.leaf) * 8;
        heap.shift(Self::word(node, index, 0), Self::word(node, index + 1, 0), bytes)?;
        heap.set_count(node.at, node.count as u32 + 1)
    }

    fn write_key(heap: &mut Heap, node: &Node, index: usize, key: &[u64; K]) -> Result<()> {
        for (word, &part) in key.iter().enumerate() {
            heap.set(Cell { at: Self::word(node, index, word) }, part)?;
        }
        Ok(())
    }

    fn write_child(heap: &mut Heap, inner: Offset, index: usize, child: Offset) -> Result<()> {
        let node = Node { at: inner, leaf: false, count: 0 };
        heap.set(Cell { at: Self::word(&node, index, K) }, child)?;
        Self::refresh_child(heap, &node, index)
    }

    /// Updates the key and weight stored for a child.
    fn refresh_child(heap: &mut Heap, node: &Node, index: usize) -> Result<()> {
        let child = Self::node(&heap.mem, Self::child(&heap.mem, node, index)?)?;
        let first = Self::key(&heap.mem, &child, 0)?;
        let total = Self::total(&heap.mem, &child)?;
        Self::write_key(heap, node, index, &first)?;
        heap.set(Cell { at: Self::word(node, index, K + 1) }, total)
    }

    /// Owns the path to the entry that contains `rank`, calls `change` with its first value word
    /// and the offset within it, and updates the weights above. The entry must exist and keep a
    /// nonzero weight.
    ///
    /// # Errors
    /// [`crate::StoreError::Full`]; any error from `change`.
    pub fn update<T>(
        heap: &mut Heap,
        root: Cell,
        rank: u64,
        mut change: impl FnMut(&mut Heap, Cell, u64) -> Result<T>,
    ) -> Result<T> {
        Self::update_at(heap, root, AtRank(rank), &mut change, 0).map(|(done, _)| done)
    }

    /// Like [`Btree::update`], for the last rank.
    pub(crate) fn update_last<T>(
        heap: &mut Heap,
        root: Cell,
        mut change: impl FnMut(&mut Heap, Cell, u64) -> Result<T>,
    ) -> Result<T> {
        Self::update_at(heap, root, AtLast::default(), &mut change, 0).map(|(done, _)| done)
    }

    /// The recursive step of `update`. Also returns the change in the entry's weight, as a wrapping
    /// difference.
    fn update_at<T>(
        heap: &mut Heap,
        cell: Cell,
        mut descent: impl Descent<K, V> + ToOffset,
        change: &mut Change<'_, T>,
        level: usize,
    ) -> Result<(T, u64)> {
        let at = Self::own_node(heap, cell)?;
        let node = Self::node(&heap.mem, at)?;
        if node.leaf {
            let (index, is_found) = Descent::<K, V>::slot(&mut descent, &heap.mem, &node)?;
            if !is_found {
                return Err(StoreError::corrupt("a tree that ends before its weight", at));
            }
            let before = Self::weight(&heap.mem, &node, index)?;
            let done = change(heap, Cell { at: Self::word(&node, index, K) }, descent.offset())?;
            return Ok((done, Self::weight(&heap.mem, &node, index)?.wrapping_sub(before)));
        }
        if level > LEVELS_MAX {
            return Err(too_deep(at));
        }
        let index = Descent::<K, V>::child(&mut descent, &heap.mem, &node)?;
        let child_cell = Cell { at: Self::word(&node, index, K) };
        let (done, more) = Self::update_at(heap, child_cell, descent, change, level + 1)?;
        let weight = Cell { at: Self::word(&node, index, K + 1) };
        heap.set(weight, heap.get(weight)?.wrapping_add(more))?;
        Ok((done, more))
    }

    /// Removes a key and returns its value. `root` must be in an owned block.
    ///
    /// # Errors
    /// [`crate::StoreError::Full`] if the path cannot be copied even using the reserve.
    pub fn remove(heap: &mut Heap, root: Cell, key: &[u64; K]) -> Result<Option<[u64; V]>> {
        Ok(Self::remove_by(heap, root, key)?.map(|(_, value)| value))
    }

    /// Removes and returns the entry that matches `probe`.
    ///
    /// # Errors
    /// As [`Btree::remove`].
    pub fn remove_by<P: Probe<K>>(
        heap: &mut Heap,
        root: Cell,
        probe: &P,
    ) -> Result<Option<([u64; K], [u64; V])>> {
        let found = Self::get_by(&heap.mem, heap.get(root)?, probe)?;
        if found.is_some() {
            Self::remove_at(heap, root, &mut ByKey(probe), 0)?;
            Self::collapse_root(heap, root)?;
        }
        Ok(found)
    }

    /// Removes the entry that contains `rank`, and returns its value.
    ///
    /// # Errors
    /// As [`Btree::remove`].
    pub fn remove_rank(heap: &mut Heap, root: Cell, rank: u64) -> Result<Option<[u64; V]>> {
        let found = Self::select(&heap.mem, heap.get(root)?, rank)?;
        if found.is_some() {
            Self::remove_at(heap, root, &mut AtRank(rank), 0)?;
            Self::collapse_root(heap, root)?;
        }
        Ok(found.map(|(_, value, _)| value))
    }

    /// Removes roots that are empty or have a single child.
    fn collapse_root(heap: &mut Heap, root: Cell) -> Result<()> {
        loop {
            let top = Self::node_or_empty(&heap.mem, heap.get(root)? & OFFSET_MASK)?;
            let only = match (top.leaf, top.count) {
                (_, 0) => 0,
                (false, 1) => Self::child(&heap.mem, &top, 0)?,
                _ => return Ok(()),
            };
            heap.set(root, only)?;
            heap.free(top.at, Self::node_len(&heap.mem, top.at)?)?;
            if only == 0 {
                return Ok(());
            }
        }
    }

    fn remove_at(
        heap: &mut Heap,
        cell: Cell,
        descent: &mut impl Descent<K, V>,
        level: usize,
    ) -> Result<()> {
        let at = Self::own_node(heap, cell)?;
        let node = Self::node(&heap.mem, at)?;
        if level > LEVELS_MAX {
            return Err(too_deep(at));
        }
        if node.leaf {
            let (index, is_found) = descent.slot(&heap.mem, &node)?;
            return if is_found { Self::close_gap(heap, &node, index) } else { Ok(()) };
        }
        let index = descent.child(&heap.mem, &node)?;
        let child_cell = Cell { at: Self::word(&node, index, K) };
        Self::remove_at(heap, child_cell, descent, level + 1)?;
        Self::rebalance(heap, &node, index)
    }

    /// Fixes up a node after child `index` lost entries: refreshes the child's entry, frees it if
    /// empty, or merges it with a sibling if both are small.
    fn rebalance(heap: &mut Heap, node: &Node, index: usize) -> Result<()> {
        let child = Self::node_or_empty(&heap.mem, Self::child(&heap.mem, node, index)?)?;
        if child.count == 0 {
            Self::close_gap(heap, node, index)?;
            return heap.free(child.at, NODE_LEN);
        }
        Self::refresh_child(heap, node, index)?;
        let max = if child.leaf { Self::LEAF_MAX } else { Self::INNER_MAX };
        if child.count * 2 > max {
            // Do not try to merge: a child this full rarely can be, and reading its siblings
            // usually misses the CPU cache.
            Ok(())
        } else if index > 0 {
            Self::merge_children(heap, node, index - 1)
        } else if node.count > 1 {
            Self::merge_children(heap, node, 0)
        } else {
            Ok(())
        }
    }

    /// Like [`Self::node`], but accepts an inner node whose last entry was just removed.
    fn node_or_empty(mem: &Mem, at: Offset) -> Result<Node> {
        let head = crate::heap::head(mem, at)?;
        if head.kind == kind::TREE_INNER && head.count == 0 {
            return Ok(Node { at, leaf: false, count: 0 });
        }
        Self::node(mem, at)
    }

    fn close_gap(heap: &mut Heap, node: &Node, index: usize) -> Result<()> {
        let bytes = (node.count - index - 1) * Self::width(node.leaf) * 8;
        heap.shift(Self::word(node, index + 1, 0), Self::word(node, index, 0), bytes)?;
        heap.set_count(node.at, node.count as u32 - 1)
    }

    /// Merges children `index` and `index + 1` if together they fill at most three quarters of a
    /// node.
    fn merge_children(heap: &mut Heap, node: &Node, index: usize) -> Result<()> {
        let left = Self::node(&heap.mem, Self::child(&heap.mem, node, index)?);
        let right = Self::node(&heap.mem, Self::child(&heap.mem, node, index + 1)?);
        let (left, right) = match (left, right) {
            // One child was just modified successfully, so the corruption is in its sibling. Skip
            // the merge rather than fail the write.
            (Err(StoreError::Corrupt(_)), _) | (_, Err(StoreError::Corrupt(_))) => return Ok(()),
            (left, right) => (left?, right?),
        };
        let max = if left.leaf { Self::LEAF_MAX } else { Self::INNER_MAX };
        if left.leaf != right.leaf || (left.count + right.count) * 4 > max * 3 {
            return Ok(());
        }
        let cell = Cell { at: Self::word(node, index, K) };
        let left = Node { at: heap.own_at(cell, NODE_LEN)?, ..left };
        let bytes = right.count * Self::width(left.leaf) * 8;
        heap.shift(Self::word(&right, 0, 0), Self::word(&left, left.count, 0), bytes)?;
        heap.set_count(left.at, (left.count + right.count) as u32)?;
        heap.free(right.at, NODE_LEN)?;
        Self::close_gap(heap, node, index + 1)?;
        Self::refresh_child(heap, node, index)
    }

    /// Detaches all entries on one side of `rank`, which must be an entry boundary, for the caller
    /// to free. Costs one path, regardless of their number.
    ///
    /// # Errors
    /// As [`Btree::remove`].
    pub fn cut(heap: &mut Heap, root: Cell, rank: u64, side: Side) -> Result<Cut<V>> {
        let mut cut = Cut { nodes: Vec::new(), values: Vec::new() };
        if heap.get(root)? & OFFSET_MASK != 0 {
            Self::cut_at(heap, root, rank, side, &mut cut, 0)?;
            Self::collapse_root(heap, root)?;
        }
        Ok(cut)
    }

    fn cut_at(
        heap: &mut Heap,
        cell: Cell,
        rank: u64,
        side: Side,
        cut: &mut Cut<V>,
        level: usize,
    ) -> Result<()> {
        let at = Self::own_node(heap, cell)?;
        let node = Self::node(&heap.mem, at)?;
        if level > LEVELS_MAX {
            return Err(too_deep(at));
        }
        // Count in `whole` the entries that end at or before the rank. The rank may lie inside the
        // next entry.
        let (mut whole, mut before) = (0, 0u64);
        while whole < node.count {
            let weight = Self::weight(&heap.mem, &node, whole)?;
            if before.wrapping_add(weight) > rank {
                break;
            }
            before += weight;
            whole += 1;
        }
        let within = !node.leaf && whole < node.count && before < rank;
        let off = match side {
            Side::Before => 0..whole,
            Side::After => whole + usize::from(within)..node.count,
        };
        for index in off.clone() {
            if node.leaf {
                cut.values.push(Self::value(&heap.mem, &node, index)?);
            } else {
                cut.nodes.push(Self::child(&heap.mem, &node, index)?);
            }
        }
        if within {
            let child = Cell { at: Self::word(&node, whole, K) };
            Self::cut_at(heap, child, rank - before, side, cut, level + 1)?;
        }
        let left = Node { count: node.count - off.len(), ..node };
        let bytes = (node.count - off.end) * Self::width(node.leaf) * 8;
        let (from, to) = (Self::word(&node, off.end, 0), Self::word(&node, off.start, 0));
        heap.shift(from, to, bytes)?;
        heap.set_count(node.at, left.count as u32)?;
        if within {
            let index = if side == Side::Before { 0 } else { left.count - 1 };
            Self::rebalance(heap, &left, index)?;
        }
        Ok(())
    }

    /// Appends an inner node's children to `nodes`, or a leaf's values to `values`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if `at` is not a tree node.
    pub fn children(
        mem: &Mem,
        at: Offset,
        nodes: &mut Vec<Offset>,
        values: &mut Vec<[u64; V]>,
    ) -> Result<()> {
        let node = Self::node(mem, at & OFFSET_MASK)?;
        for index in 0..node.count {
            if node.leaf {
                values.push(Self::value(mem, &node, index)?);
            } else {
                nodes.push(Self::child(mem, &node, index)?);
            }
        }
        Ok(())
    }
}
