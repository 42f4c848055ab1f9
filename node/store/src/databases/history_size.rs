//! Measures the blocks and files retained only by a family's snapshots and branches.
//!
//! Databases that share blocks are the leaves of a tree of [forks](super::forks). The first leaf
//! counts in full. Every other block was either released by a state on the path to that leaf, or
//! belongs to a state off that path. So the cost is proportional to the history, not the data.
//! Replicas have different blocks, and so different results.

use std::collections::BTreeMap;

use super::{Role, table_key};
use crate::alloc::Alloc;
use crate::artifacts;
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset, head};
use crate::keyspace::{Db, View, kind_of, trees_of_row};
use crate::layout::pool::{OFFSET_MASK, dropped, state};

/// Accounted size of the root block and fork of a snapshot, branch or base.
pub const RELATIVE_BYTES: u64 = 512;

/// The measured size of a family's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistorySize {
    /// Bytes retained in addition to [`View::live_bytes`].
    pub bytes: u64,
    /// False while a deleted relative's blocks are still being freed in the background.
    pub is_settled: bool,
}

impl View<'_> {
    /// Measures the history of a database's family. Returns `None` if that would visit more than
    /// `blocks_max` blocks.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub fn measure_history(&self, db: Db, blocks_max: u64) -> Result<Option<HistorySize>> {
        let Some(blocks_left) = blocks_max.checked_sub(self.relatives(db)?.0) else {
            return Ok(None);
        };
        let mut scale = HistoryCounter { view: *self, blocks_left, bytes: 0 };
        let mut members = self.family(db)?;
        members.sort_by_key(|(_, facts)| facts.role.is_frozen());
        // For each fork, the number of its children through which this walk has reached it.
        let mut reached = BTreeMap::<u64, u64>::new();
        for (db, facts) in members {
            let (mut path, mut place) = (Vec::new(), table_key(db));
            let is_first = loop {
                let missing = || StoreError::corrupt("a database whose fork is missing", self.root);
                let at = self.state_at(place)?.ok_or_else(missing)?;
                path.push(at);
                place = scale.word(at, state::PARENT)?;
                if place == 0 || *reached.entry(place).and_modify(|it| *it += 1).or_insert(1) > 1 {
                    break place == 0;
                }
            };
            if is_first {
                scale.add(self.bytes_with_derived(db).saturating_add(self.file_bytes(db)?));
                path.into_iter().try_for_each(|at| scale.add_released(at))?;
            } else {
                path.into_iter().try_for_each(|at| scale.add_own(at))?;
            }
            scale.add(if facts.role == Role::Plain { 0 } else { RELATIVE_BYTES });
        }
        let bytes = scale.bytes.saturating_sub(self.live_bytes(db)?);
        let is_settled = reached.values().all(|children| *children > 1);
        Ok((scale.blocks_left > 0).then_some(HistorySize { bytes, is_settled }))
    }
}

struct HistoryCounter<'a> {
    view: View<'a>,
    blocks_left: u64,
    bytes: u64,
}

impl HistoryCounter<'_> {
    fn add(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    fn word(&self, at: Offset, index: usize) -> Result<u64> {
        self.view.mem.word(Cell::new(at, index).at)
    }

    /// Counts the blocks that a state's parent references but the state does not, plus the pages
    /// that list them.
    fn add_released(&mut self, at: Offset) -> Result<()> {
        let since = self.word(at, state::PARENT_EPOCH)?;
        if since == 0 {
            return Ok(());
        }
        let lists = [self.word(at, state::LEFT)?, self.word(at, state::UNSORTED)?];
        self.add_born(lists.map(|pages| (pages, dropped::PAGES)).into(), 0, since)
    }

    /// Counts the blocks that a state references but its parent does not.
    fn add_own(&mut self, at: Offset) -> Result<()> {
        let trees = |row| trees_of_row(self.view.mem, Cell::new(at, row));
        let trees = [trees(state::KEYS_ROW)?, trees(state::DERIVED_ROW)?].concat();
        self.add_born(trees, self.word(at, state::PARENT_EPOCH)?, u64::MAX)
    }

    /// Counts the blocks of `trees` whose birth epoch is in `(after, upto]`.
    fn add_born(&mut self, mut trees: Vec<(u64, u64)>, after: u64, upto: u64) -> Result<()> {
        let mem = self.view.mem;
        while let Some((pointer, what)) = trees.pop().filter(|_| self.blocks_left > 0) {
            self.blocks_left -= 1;
            let at = pointer & OFFSET_MASK;
            let birth = if at == 0 { 0 } else { head(mem, at)?.birth };
            // A block never points to a newer one, so an old block's whole subtree can be skipped.
            if birth > after
                && let Some(piece) = self.view.tree_block(pointer, what)?
            {
                if birth <= upto || kind_of(what) == dropped::PAGES {
                    self.add(Alloc::block_bytes(piece.len) as u64);
                    self.add(artifacts::blob_at(mem, at)?.map_or(0, |blob| blob.file_bytes()));
                }
                trees.extend(piece.below);
            }
        }
        Ok(())
    }
}
