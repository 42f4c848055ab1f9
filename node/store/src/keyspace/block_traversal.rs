//! Generic block traversal: the length and child pointers of a block in any kind of tree.

use super::expiry::ExpiryTree;
use super::lazy_free::{entry_cell, kind_of, since_of};
use super::{Cell, Db, View, trees_of_row};
use crate::blob::{Chunks, Record, Value};
use crate::btree::chunk_len;
use crate::databases;
use crate::error::{Result, StoreError};
use crate::heap::{Offset, expect};
use crate::layout::pool::{
    self as layout, HEADER, OFFSET_BITS, OFFSET_MASK, btree, derived, dropped, kind, root, slots,
};
use crate::list::{self, Sequence};
use crate::trie;
use crate::zset_order::Order;

/// A block of any tree, with its child pointers and their kinds.
pub(crate) struct TreeBlock {
    pub(crate) at: Offset,
    pub(crate) len: usize,
    pub(crate) below: Vec<(u64, u64)>,
}

impl View<'_> {
    /// Reads the block at `pointer` and lists its children. Returns `None` for a null pointer.
    ///
    /// Children are freed in reverse order. A fork must outlive its descendants, because freeing
    /// them reads its blocks' birth epochs. So a fork is listed before its descendants, and older
    /// drop list pages before the trees on a newer page.
    pub(crate) fn tree_block(&self, pointer: u64, what: u64) -> Result<Option<TreeBlock>> {
        let (mem, at) = (self.mem, pointer & OFFSET_MASK);
        if at == 0 {
            return Ok(None);
        }
        let mut below = Vec::new();
        let (since, what) = (since_of(what), kind_of(what));
        let len = match what {
            dropped::ROOT => self.root_children(at, &mut below)?,
            dropped::BLOCK => {
                let len = (pointer >> OFFSET_BITS) as usize;
                if !(HEADER..=layout::BLOCK_MAX).contains(&len) {
                    return Err(StoreError::corrupt("a block with an invalid length", at));
                }
                len
            }
            dropped::TABLE..=dropped::UNSETTLED | dropped::MEMBERS => {
                databases::block_children(mem, at, what, &mut below)?
            }
            dropped::PAGES => self.page_children(at, &mut below)?,
            dropped::BARE_PAGES => {
                self.page_count(at)?;
                below.push((self.read_cell(Cell::new(at, HEADER / 8))?, what));
                dropped::LEN
            }
            dropped::SLOTS_HIGH => {
                mem.verify(at, slots::HIGH_LEN)?;
                expect(mem, at, kind::SLOTS_HIGH, "a block of slots")?;
                self.slot_children(at, 1, dropped::SLOTS_LOW, &mut below)?;
                slots::HIGH_LEN
            }
            dropped::SLOTS_LOW => {
                mem.verify(at, slots::LOW_LEN)?;
                expect(mem, at, kind::SLOTS_LOW, "a block of slots")?;
                self.slot_children(at, slots::ENTRY_WORDS, dropped::KEYS, &mut below)?;
                slots::LOW_LEN
            }
            dropped::KEYS => {
                let Some(node) = trie::node(mem, pointer)? else { return Ok(None) };
                below.extend(node.nodes.into_iter().map(|node| (node, dropped::KEYS)));
                below.extend(node.entries.into_iter().map(|blob| (blob, dropped::BLOB)));
                node.len
            }
            dropped::BLOB => {
                let record = Record::read(mem, at)?;
                if record.key_tree() != 0 {
                    below.push((record.key_tree(), dropped::CHUNKS));
                }
                match record.value() {
                    Value::Inline(_) => {}
                    Value::Chunked(chunks) => below.push((chunks.tree, dropped::CHUNKS)),
                    Value::Tree(roots) => roots.trees(record.ty(), &mut below)?,
                }
                record.len()
            }
            dropped::CHUNK => HEADER + chunk_len(mem, at)?,
            dropped::CHUNKS => {
                let (mut nodes, mut chunks) = (Vec::new(), Vec::new());
                Chunks::children(mem, at, &mut nodes, &mut chunks)?;
                below.extend(chunks.into_iter().map(|[chunk]| (chunk, dropped::CHUNK)));
                below.extend(nodes.into_iter().map(|node| (node, what)));
                btree::NODE_LEN
            }
            dropped::EXPIRY => {
                let mut nodes = Vec::new();
                ExpiryTree::children(mem, at, &mut nodes, &mut Vec::new())?;
                below.extend(nodes.into_iter().map(|node| (node, what)));
                btree::NODE_LEN
            }
            dropped::ORDER => {
                let mut nodes = Vec::new();
                Order::children(mem, at, &mut nodes, &mut Vec::new())?;
                below.extend(nodes.into_iter().map(|node| (node, what)));
                btree::NODE_LEN
            }
            dropped::LIST => {
                let (mut nodes, mut chunks) = (Vec::new(), Vec::new());
                Sequence::children(mem, at, &mut nodes, &mut chunks)?;
                below.extend(chunks.into_iter().map(|[chunk]| (chunk, dropped::LIST_CHUNK)));
                below.extend(nodes.into_iter().map(|node| (node, what)));
                Sequence::node_len(mem, at)?
            }
            dropped::LIST_CHUNK => {
                list::each_blob(mem, pointer, &mut |blob| {
                    below.push((blob, dropped::BLOB));
                    Ok(())
                })?;
                list::Chunk::len_at(mem, pointer)?
            }
            _ => return Err(StoreError::corrupt("a dropped tree of an unknown kind", at)),
        };
        below.retain(|&(pointer, _)| pointer & OFFSET_MASK != 0);
        if since > 0 {
            below.iter_mut().for_each(|(_, what)| *what |= since << dropped::KIND_BITS);
        }
        Ok(Some(TreeBlock { at, len, below }))
    }

    /// Appends a root's children, the trees of all databases and its dropped trees, to `below`.
    /// Returns the root's length.
    fn root_children(&self, at: Offset, below: &mut Vec<(u64, u64)>) -> Result<usize> {
        self.mem.verify(at, root::LEN)?;
        expect(self.mem, at, kind::ROOT, "the root of all databases")?;
        below.push((self.read_cell(Cell::new(at, root::TABLE))?, dropped::TABLE));
        let view = View::new(self.mem, at, self.hash_key);
        for db in Db::fixed() {
            let Some(row) = view.row(db)? else { continue };
            let since = view.shared_upto(db)? << dropped::KIND_BITS;
            below.extend(trees_of_row(self.mem, row)?.map(|(tree, what)| (tree, what | since)));
        }
        let derived = self.read_cell(Cell::new(at, root::DERIVED))?;
        below.push((derived | (derived::LEN as u64) << OFFSET_BITS, dropped::BLOCK));
        below.push((self.read_cell(Cell::new(at, root::DROPPED))?, dropped::PAGES));
        Ok(root::LEN)
    }

    pub(super) fn page_children(&self, page: Offset, below: &mut Vec<(u64, u64)>) -> Result<usize> {
        let count = self.page_count(page)?;
        below.push((self.read_cell(Cell::new(page, HEADER / 8))?, dropped::PAGES));
        for index in 0..count {
            let pointer = self.read_cell(entry_cell(page, index, 0))?;
            below.push((pointer, self.read_cell(entry_cell(page, index, 1))?));
        }
        Ok(dropped::LEN)
    }

    fn slot_children(
        &self,
        at: Offset,
        width: usize,
        what: u64,
        below: &mut Vec<(u64, u64)>,
    ) -> Result<()> {
        for index in 0..slots::FANOUT {
            below.push((self.read_cell(Cell::new(at, HEADER / 8 + index * width))?, what));
        }
        Ok(())
    }

    pub(super) fn page_count(&self, page: Offset) -> Result<usize> {
        self.mem.verify(page, dropped::LEN)?;
        let head = expect(self.mem, page, kind::DROPPED, "a page of dropped trees")?;
        if head.count as usize > dropped::ENTRIES {
            return Err(StoreError::corrupt("an overfull page of dropped trees", page));
        }
        Ok(head.count as usize)
    }

    fn read_cell(&self, cell: Cell) -> Result<u64> {
        self.mem.word(cell.at)
    }
}
