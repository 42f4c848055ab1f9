//! Compacts the database table: its trees, root blocks and forks.

use crate::btree::Btree;
use crate::databases::StateTree;
use crate::error::Result;
use crate::keyspace::Db;
use crate::layout::pool::{root, table};
use crate::pool::Store;

/// The table's trees, in the order that a pass visits them.
pub(super) const TREES: [usize; 4] = [table::BLOCKS, table::DUE, table::UNSETTLED, table::MEMBERS];

impl Store {
    /// Compacts one leaf of the tree at table word `word`. Returns the next leaf's rank.
    pub(super) fn compact_table(&mut self, word: usize, rank: u64) -> Result<Option<u64>> {
        let next = match word {
            table::BLOCKS => self.compact_table_leaf::<1, 1>(word, rank)?,
            table::DUE | table::MEMBERS => return self.compact_table_leaf::<2, 0>(word, rank),
            _ => return self.compact_table_leaf::<1, 0>(word, rank),
        };
        for rank in rank..next.unwrap_or(0) {
            let tree = self.view().table_word(word)?;
            if let Some(([place], [at], _)) = StateTree::select(&self.heap.mem, tree, rank)?
                && self.heap.must_move(at)
            {
                self.own_state(place)?;
            }
        }
        Ok(next)
    }

    fn compact_table_leaf<const K: usize, const V: usize>(
        &mut self,
        word: usize,
        rank: u64,
    ) -> Result<Option<u64>> {
        let (heap, mut leaving) = (&self.heap, false);
        let tree = self.view().table_word(word)?;
        let leaf = Btree::<K, V>::leaf_at(&heap.mem, tree, rank, |node| {
            leaving |= heap.must_move(node);
        })?;
        if leaving && leaf.is_some() {
            let tree = self.own_table(word)?;
            Btree::<K, V>::update(&mut self.heap, tree, rank, |_, _, _| Ok(()))?;
        }
        Ok(leaf.map(|leaf| leaf.next))
    }

    /// Returns the next database to compact. Skips snapshots, which own no blocks.
    pub(super) fn next_to_compact(&self, db: Db) -> Result<Option<Db>> {
        let has_derived =
            || self.view().row_word(db.derived(), root::SLOTS).is_ok_and(|top| top != 0);
        if !db.is_derived() && has_derived() {
            return Ok(Some(db.derived()));
        }
        if db == Db::STAGE {
            return Ok(None);
        }
        Ok(Some(self.view().database_after(db.of_keys())?.unwrap_or(Db::STAGE)))
    }
}
