//! Finds the parts that two sequences share.

use std::collections::BTreeMap;

use super::{Btree, LEVELS_MAX, too_deep};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::OFFSET_MASK;
use crate::persist::Mem;

/// The blocks on one level of a tree, each with its starting rank and its weight.
type Level = BTreeMap<Offset, (u64, u64)>;

impl Btree<0, 1> {
    /// Returns the subtrees and entries that both sequences contain: their starting rank in each,
    /// and their weight. Both ranks ascend. Reads only the nodes that are not shared.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a node is corrupt.
    pub(crate) fn shared_runs(mem: &Mem, roots: [Offset; 2]) -> Result<Vec<([u64; 2], u64)>> {
        let (roots, mut runs) = (roots.map(|root| root & OFFSET_MASK), Vec::new());
        if roots.contains(&0) {
            return Ok(runs);
        }
        // A shared block has the same height in both trees, so descend them level by level.
        let heights = [Self::height(mem, roots[0])?, Self::height(mem, roots[1])?];
        let mut levels = [Level::new(), Level::new()];
        for height in (0..=heights[0].max(heights[1])).rev() {
            for (side, level) in levels.iter_mut().enumerate() {
                *level = match heights[side] == height {
                    true => Level::from([(roots[side], (0, Self::len(mem, roots[side])?))]),
                    false => Self::level_below(mem, level)?,
                };
            }
            let [first, second] = &mut levels;
            first.retain(|at, (rank, weight)| {
                let shared = second.remove(at);
                runs.extend(shared.map(|(other_rank, _)| ([*rank, other_rank], *weight)));
                shared.is_none()
            });
        }
        // No write reorders blocks, so sorting by one rank sorts by both.
        runs.sort_unstable();
        debug_assert!(runs.is_sorted_by_key(|([_, rank], _)| *rank));
        Ok(runs)
    }

    /// Returns the number of nodes on a path from `root` to an entry.
    fn height(mem: &Mem, root: Offset) -> Result<usize> {
        let mut node = Self::node(mem, root)?;
        for height in 1..=LEVELS_MAX {
            if node.leaf {
                return Ok(height);
            }
            node = Self::node(mem, Self::child(mem, &node, 0)?)?;
        }
        Err(too_deep(root))
    }

    fn level_below(mem: &Mem, level: &Level) -> Result<Level> {
        let mut below = Level::new();
        for (&at, &(mut rank, _)) in level {
            let node = Self::node(mem, at)?;
            for (index, weight) in Self::weights(mem, &node)?.enumerate() {
                // A leaf's entry starts with a pointer too.
                below.insert(Self::child(mem, &node, index)?, (rank, weight));
                rank = rank.wrapping_add(weight);
            }
        }
        Ok(below)
    }
}
