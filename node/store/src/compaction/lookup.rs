//! Compaction fast path: empties a slab by looking up its keys.
//!
//! A walk costs time proportional to the pool, and frees no slab until it ends. Lookups cost only
//! what they move, and free slabs one by one. They cover key blobs and their ancestor nodes in
//! databases 0 to 15, which is nearly all of a typical cache. The walk handles the rest.

use super::{CompactionStats, any_must_move};
use crate::blob::Record;
use crate::error::Result;
use crate::heap::{Offset, head};
use crate::keyspace::{Db, Key};
use crate::layout::pool::{HEADER, OFFSET_MASK, SLABS_PER_EXTENT, kind};
use crate::pool::Store;
use crate::trie;

/// Blocks looked up per step, so that their cache misses overlap.
const BLOCKS_PER_STEP: usize = 16;
/// Maximum depth followed from a node down to a key.
const LEVELS: usize = 4;

/// Progress of the lookup phase.
#[derive(Default)]
pub(super) struct Lookups {
    next_slab: u64,
    /// Remaining blocks of the current slab.
    blocks: Vec<Offset>,
}

impl Store {
    /// Within a probe, visits the blocks that the next step looks up.
    pub(super) fn want_for_lookups(&self, lookups: &Lookups) {
        lookups.blocks.iter().for_each(|block| self.heap.mem.want(*block));
        for key in
            lookups.blocks.iter().rev().take(BLOCKS_PER_STEP).flat_map(|at| self.key_below(*at))
        {
            for db in Db::classic().filter(|db| !self.is_empty(*db)) {
                let root = self.view().trie_of(db, key.slot);
                let _ = root.and_then(|root| trie::leaf_at(&self.heap.mem, root, key.hash, |_| {}));
            }
        }
    }

    /// Moves some blocks. Returns false after the last slab. `left` is the remaining block budget.
    pub(super) fn look_up_next(
        &mut self,
        lookups: &mut Lookups,
        done: &mut CompactionStats,
        left: &mut usize,
    ) -> Result<bool> {
        if lookups.blocks.is_empty() {
            *left -= 1;
            if lookups.next_slab >= self.heap.alloc.extents() * SLABS_PER_EXTENT {
                return Ok(false);
            }
            lookups.blocks = self.heap.alloc.victim_blocks(lookups.next_slab);
            lookups.blocks.iter().for_each(|block| self.heap.mem.prefetch(*block));
            lookups.next_slab += 1;
            return Ok(true);
        }
        *left = left.saturating_sub(BLOCKS_PER_STEP);
        let blocks = lookups.blocks.drain(lookups.blocks.len().saturating_sub(BLOCKS_PER_STEP)..);
        let mut keys: Vec<_> = blocks.filter_map(|at| Some((Db(0), self.key_below(at)?))).collect();
        for db in Db::classic() {
            if self.is_empty(db) || self.view().shared_upto(db)? > 0 {
                continue;
            }
            keys.iter_mut().for_each(|key| key.0 = db);
            self.view().prefetch(&keys);
            keys.iter().try_for_each(|(_, key)| self.compact_path(db, key, done))?;
        }
        Ok(true)
    }

    /// Returns the slot and hash of a blob's key, or of the first key below a node. This is only a
    /// hint: the block may be dead and point anywhere, or belong to a collection.
    fn key_below(&self, mut block: Offset) -> Option<Key<'static>> {
        let mem = &*self.heap.mem;
        for _ in 0..LEVELS {
            mem.enter(block, None).ok()?;
            if !matches!(head(mem, block).ok()?.kind, kind::DIRECTORY | kind::LEAF) {
                break;
            }
            block = mem.word(block + HEADER as u64).ok()? & OFFSET_MASK;
        }
        let record = Record::read(mem, block).ok().filter(|record| record.key_tree() == 0)?;
        let name = record.key().ok()?;
        let Key { slot, hash, .. } = self.key(&name);
        Some(Key { bytes: &[], slot, hash })
    }

    /// Moves the nodes on the path to a key's leaf, and that leaf's blobs, as needed.
    fn compact_path(&mut self, db: Db, key: &Key<'_>, done: &mut CompactionStats) -> Result<()> {
        let (heap, mut is_leaving) = (&self.heap, false);
        let root = self.view().trie_of(db, key.slot)?;
        let visit_node = |node| is_leaving |= heap.must_move(node);
        let (Some(leaf), _) = trie::leaf_at(&heap.mem, root, key.hash, visit_node)? else {
            return Ok(());
        };
        let (entries, count) = trie::entries(&heap.mem, leaf)?;
        if is_leaving || any_must_move(heap, &entries[..count]) {
            self.move_leaf(db, key.slot, key.hash, done)?;
        }
        Ok(())
    }
}
