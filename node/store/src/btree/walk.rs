//! Tree traversal: ascending from a key, in either direction from a rank, or in full for
//! verification.

use std::ops::Range;

use super::descent::{AtRank, Descent};
use super::{Btree, LEVELS_MAX, Node, Visit, VisitRanked, too_deep};
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::OFFSET_MASK;
use crate::persist::Mem;
use std::collections::VecDeque;

/// Prefetch distance, in entries.
const PREFETCH_DISTANCE: usize = 8;

/// Key comparator, which may dereference the keys.
pub type Comparator<'a, const K: usize> =
    dyn Fn(&Mem, &[u64; K], &[u64; K]) -> Result<std::cmp::Ordering> + 'a;

/// The entries of one leaf, from a given rank onward.
pub(crate) struct LeafAt<const V: usize> {
    /// Starting ranks and values of the entries.
    pub(crate) entries: Vec<(u64, [u64; V])>,
    /// Starting rank of the next leaf.
    pub(crate) next: u64,
}

/// The targets of [`Btree::distribute`], by their indexes.
pub(crate) trait MultiSearch<const V: usize> {
    /// Returns the first of `targets` that is not before the entry with this value, or their end.
    fn first_reached(&mut self, value: [u64; V], targets: Range<usize>) -> Result<usize>;

    /// Reports the entry that `targets` fall into, and its rank.
    fn found(&mut self, value: [u64; V], rank: u64, targets: Range<usize>) -> Result<()>;
}

impl<const K: usize, const V: usize, const IS_DATA: bool> Btree<K, V, IS_DATA> {
    /// Visits entries in order from the first at or above `from` until `visit` says to stop.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a node is corrupt; any error from `visit`.
    pub fn visit(
        mem: &Mem,
        root: Offset,
        from: &[u64; K],
        visit: &mut Visit<'_, K, V>,
    ) -> Result<()> {
        match root & OFFSET_MASK {
            0 => Ok(()),
            at => Self::visit_node(mem, at, from, visit, 0).map(|_| ()),
        }
    }

    fn visit_node(
        mem: &Mem,
        at: Offset,
        from: &[u64; K],
        visit: &mut Visit<'_, K, V>,
        level: usize,
    ) -> Result<bool> {
        let node = Self::node(mem, at)?;
        if level > LEVELS_MAX {
            return Err(too_deep(at));
        }
        if node.leaf {
            for index in Self::lower_bound(mem, &node, from)?.0..node.count {
                let (key, value) = Self::entry(mem, &node, index)?;
                if !visit(&key, &value)? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        for index in Self::child_for(mem, &node, from)?..node.count {
            let child = Self::child(mem, &node, index)?;
            if !Self::visit_node(mem, child, from, visit, level + 1)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Visits entries from the one that contains rank `from` until `visit` returns `false`. With
    /// `reverse`, descends, starting at the last entry if `from` is past the end. Each entry's last
    /// word must be a pointer; its target is prefetched.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a node is corrupt; any error from `visit`.
    pub fn walk(
        mem: &Mem,
        root: Offset,
        from: u64,
        reverse: bool,
        visit: &mut VisitRanked<'_, K, V>,
    ) -> Result<()> {
        match root & OFFSET_MASK {
            0 => Ok(()),
            at => Self::walk_node(mem, at, (0, from), reverse, visit, 0).map(|_| ()),
        }
    }

    /// Within a [probe](crate::paging), visits the resident entries that overlap `ranks`. Unlike a walk
    /// it continues after a missing node, so each round finds a whole level.
    pub(crate) fn want(
        mem: &Mem,
        root: Offset,
        ranks: &Range<u64>,
        visit: &mut VisitRanked<'_, K, V>,
    ) {
        if root & OFFSET_MASK != 0 {
            let _ = Self::want_node(mem, root & OFFSET_MASK, (0, ranks), visit, 0);
        }
    }

    fn want_node(
        mem: &Mem,
        at: Offset,
        (begin, ranks): (u64, &Range<u64>),
        visit: &mut VisitRanked<'_, K, V>,
        level: usize,
    ) -> Result<bool> {
        let node = Self::node(mem, at)?;
        if level > LEVELS_MAX {
            return Err(too_deep(at));
        }
        let start = Self::walk_start(mem, &node, begin, ranks.start, false)?;
        let (mut index, mut rank) = start.unwrap_or((node.count, begin));
        while index < node.count && rank < ranks.end {
            let visited = if node.leaf {
                let (key, value) = Self::entry(mem, &node, index)?;
                visit(&key, &value, rank)
            } else {
                Self::want_node(
                    mem,
                    Self::child(mem, &node, index)?,
                    (rank, ranks),
                    visit,
                    level + 1,
                )
            };
            if !matches!(visited, Ok(true) | Err(StoreError::NotResident)) {
                return visited;
            }
            rank = rank.saturating_add(Self::weight(mem, &node, index)?);
            index += 1;
        }
        Ok(true)
    }

    /// Walks the node that begins at rank `begin`.
    fn walk_node(
        mem: &Mem,
        at: Offset,
        (begin, from): (u64, u64),
        reverse: bool,
        visit: &mut VisitRanked<'_, K, V>,
        level: usize,
    ) -> Result<bool> {
        let node = Self::node(mem, at)?;
        if level > LEVELS_MAX {
            return Err(too_deep(at));
        }
        let Some((mut index, mut rank)) = Self::walk_start(mem, &node, begin, from, reverse)?
        else {
            return Ok(true);
        };
        for ahead in 0..PREFETCH_DISTANCE {
            Self::prefetch_target(mem, &node, index, ahead, reverse);
        }
        loop {
            Self::prefetch_target(mem, &node, index, PREFETCH_DISTANCE, reverse);
            let go_on = if node.leaf {
                let (key, value) = Self::entry(mem, &node, index)?;
                visit(&key, &value, rank)?
            } else {
                let child = Self::child(mem, &node, index)?;
                Self::walk_node(mem, child, (rank, from), reverse, visit, level + 1)?
            };
            if !go_on {
                return Ok(false);
            }
            if reverse {
                if index == 0 {
                    return Ok(true);
                }
                index -= 1;
                rank = rank.wrapping_sub(Self::weight(mem, &node, index)?);
            } else {
                rank = rank.wrapping_add(Self::weight(mem, &node, index)?);
                index += 1;
                if index == node.count {
                    return Ok(true);
                }
            }
        }
    }

    /// Returns the index and rank of a walk's first entry: the one that contains `from`, or the
    /// nearest.
    fn walk_start(
        mem: &Mem,
        node: &Node,
        begin: u64,
        from: u64,
        reverse: bool,
    ) -> Result<Option<(usize, u64)>> {
        let from = from.max(begin);
        let mut within = from - begin;
        let index = Self::at_rank(mem, node, &mut within, false)?;
        Ok(match (index < node.count, reverse) {
            (true, _) => Some((index, from - within)),
            (false, true) if index > 0 => {
                let last = Self::weight(mem, node, index - 1)?;
                Some((index - 1, (from - within).wrapping_sub(last)))
            }
            (false, _) => None,
        })
    }

    /// Prefetches the block that the entry `ahead` positions from `index` points to.
    fn prefetch_target(mem: &Mem, node: &Node, index: usize, ahead: usize, reverse: bool) {
        let target = if reverse { index.checked_sub(ahead) } else { Some(index + ahead) };
        let Some(target) = target.filter(|&target| target < node.count) else { return };
        let word = if node.leaf { K + V - 1 } else { K };
        if let Ok(pointer) = mem.word(Self::word(node, target, word)) {
            mem.prefetch(pointer & OFFSET_MASK);
        }
    }

    /// Binary-searches for the last entry that satisfies `reaches`, and returns it with its
    /// starting rank. `reaches` must hold for a prefix of the entries. For trees sorted by
    /// something other than their keys.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a node is corrupt; any error from `reaches`.
    pub(crate) fn last_where(
        mem: &Mem,
        root: Offset,
        mut reaches: impl FnMut(&[u64; V]) -> Result<bool>,
    ) -> Result<Option<([u64; V], u64)>> {
        let (mut at, mut rank) = (root & OFFSET_MASK, 0u64);
        for _ in 0..LEVELS_MAX {
            if at == 0 {
                return Ok(None);
            }
            let node = Self::node(mem, at)?;
            // Count the entries whose first value satisfies the predicate. An inner node's first
            // child is tested further down.
            let (mut low, mut high) = (usize::from(!node.leaf), node.count);
            while low < high {
                let middle = (low + high) / 2;
                // Each binary search step would miss the CPU cache, so prefetch both candidates for
                // the next step.
                for next in [(low + middle) / 2, (middle + 1 + high) / 2] {
                    Self::prefetch_target(mem, &node, next, 0, false);
                }
                match reaches(&Self::first_below(mem, &node, middle)?)? {
                    true => low = middle + 1,
                    false => high = middle,
                }
            }
            let Some(index) = low.checked_sub(1) else { return Ok(None) };
            rank = rank.wrapping_add(Self::total(mem, &Node { count: index, ..node })?);
            if node.leaf {
                return Ok(Some((Self::value(mem, &node, index)?, rank)));
            }
            at = Self::child(mem, &node, index)?;
        }
        Err(too_deep(root))
    }

    /// Does [`Btree::last_where`] for many sorted targets in one descent, which reads no entry twice.
    /// Targets before the first entry count as within it.
    pub(crate) fn distribute(
        mem: &Mem,
        root: Offset,
        targets: Range<usize>,
        search: &mut impl MultiSearch<V>,
    ) -> Result<()> {
        if root & OFFSET_MASK == 0 {
            return Ok(());
        }
        let node = Self::node(mem, root & OFFSET_MASK)?;
        // A queue visits the branches in turn, so that their cache misses overlap.
        let mut pending = VecDeque::with_capacity(targets.len() + 2);
        pending.push_back((node, 0..node.count, 0u64, 0, targets));
        while let Some((node, entries, rank, level, targets)) = pending.pop_front() {
            let mut visit_later =
                |node: Node, entries: Range<usize>, rank, level, targets: Range<usize>| {
                    if !targets.is_empty() && !entries.is_empty() {
                        Self::prefetch_target(
                            mem,
                            &node,
                            entries.start.midpoint(entries.end),
                            0,
                            false,
                        );
                        pending.push_back((node, entries, rank, level, targets));
                    }
                };
            if entries.len() > 1 {
                let middle = entries.start.midpoint(entries.end);
                let split = search
                    .first_reached(Self::first_below(mem, &node, middle)?, targets.clone())?;
                visit_later(node, entries.start..middle, rank, level, targets.start..split);
                visit_later(node, middle..entries.end, rank, level, split..targets.end);
            } else if level > LEVELS_MAX {
                return Err(too_deep(root));
            } else if !entries.is_empty() {
                let rank =
                    rank.wrapping_add(Self::total(mem, &Node { count: entries.start, ..node })?);
                if node.leaf {
                    search.found(Self::value(mem, &node, entries.start)?, rank, targets)?;
                } else {
                    let child = Self::node(mem, Self::child(mem, &node, entries.start)?)?;
                    visit_later(child, 0..child.count, rank, level + 1, targets);
                }
            }
        }
        Ok(())
    }

    /// Returns the first value in the subtree at entry `index` of `node`.
    fn first_below(mem: &Mem, node: &Node, index: usize) -> Result<[u64; V]> {
        let (mut node, mut index) = (*node, index);
        for _ in 0..LEVELS_MAX {
            if node.leaf {
                return Self::value(mem, &node, index);
            }
            (node, index) = (Self::node(mem, Self::child(mem, &node, index)?)?, 0);
        }
        Err(too_deep(node.at))
    }

    /// Returns the entries from `rank` to the end of its leaf, or `None` past the last. Calls
    /// `block` for each node on the path, including the leaf.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a node is corrupt.
    pub(crate) fn leaf_at(
        mem: &Mem,
        root: Offset,
        rank: u64,
        mut block: impl FnMut(Offset),
    ) -> Result<Option<LeafAt<V>>> {
        let (mut at, mut descent) = (root & OFFSET_MASK, AtRank(rank));
        for _ in 0..LEVELS_MAX {
            if at == 0 {
                return Ok(None);
            }
            block(at);
            let node = Self::node(mem, at)?;
            if node.leaf {
                return Self::entries_from(mem, &node, rank - descent.0, rank);
            }
            at = Self::child(mem, &node, Descent::<K, V>::child(&mut descent, mem, &node)?)?;
        }
        Err(too_deep(root))
    }

    /// Returns a leaf's entries from `rank` onward. The leaf starts at rank `begin`.
    fn entries_from(mem: &Mem, leaf: &Node, begin: u64, rank: u64) -> Result<Option<LeafAt<V>>> {
        let (mut entries, mut next) = (Vec::with_capacity(leaf.count), begin);
        for index in 0..leaf.count {
            let start = next;
            next = next.wrapping_add(Self::weight(mem, leaf, index)?);
            if next > rank {
                entries.push((start, Self::value(mem, leaf, index)?));
            }
        }
        Ok((next > rank).then_some(LeafAt { entries, next }))
    }

    /// Checks order, weights and depth below `root`, calling `block` for every node. Returns the
    /// total weight.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] naming the first node that breaks an invariant.
    pub fn check(
        mem: &Mem,
        root: Offset,
        block: &mut dyn FnMut(Offset) -> Result<()>,
    ) -> Result<u64> {
        Self::check_by(mem, root, &|_, a, b| Ok(a.cmp(b)), block)
    }

    /// Like [`Btree::check`], with a custom key order.
    ///
    /// # Errors
    /// As [`Btree::check`].
    pub fn check_by(
        mem: &Mem,
        root: Offset,
        order: &Comparator<'_, K>,
        block: &mut dyn FnMut(Offset) -> Result<()>,
    ) -> Result<u64> {
        match root & OFFSET_MASK {
            0 => Ok(0),
            at => Self::check_node(mem, at, (None, &mut None), order, block, 0),
        }
    }

    /// Checks a node and its subtree. `first` is the node's first key according to its parent, and
    /// `last` is the previous key visited.
    fn check_node(
        mem: &Mem,
        at: Offset,
        (first, last): (Option<[u64; K]>, &mut Option<[u64; K]>),
        order: &Comparator<'_, K>,
        block: &mut dyn FnMut(Offset) -> Result<()>,
        level: usize,
    ) -> Result<u64> {
        let node = Self::node(mem, at)?;
        block(at)?;
        if level > LEVELS_MAX || node.count == 0 {
            return Err(StoreError::corrupt("an invalid tree node", at));
        }
        if first.is_some_and(|first| Self::key(mem, &node, 0).ok() != Some(first)) {
            return Err(StoreError::corrupt("a tree node with an incorrect first key", at));
        }
        let mut total = 0u64;
        for index in 0..node.count {
            let key = Self::key(mem, &node, index)?;
            let weight = Self::weight(mem, &node, index)?;
            if node.leaf {
                let sorted = match last {
                    Some(last) if K > 0 => order(mem, last, &key)?.is_lt(),
                    _ => true,
                };
                if !sorted || weight == 0 {
                    return Err(StoreError::corrupt("a tree node out of order", at));
                }
                *last = Some(key);
            } else {
                let child = Self::child(mem, &node, index)?;
                let parts = (Some(key), &mut *last);
                if Self::check_node(mem, child, parts, order, block, level + 1)? != weight {
                    return Err(StoreError::corrupt("a tree node with a wrong count", at));
                }
            }
            total = total.wrapping_add(weight);
        }
        Ok(total)
    }
}
