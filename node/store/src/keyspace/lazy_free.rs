//! Lazy freeing: trees are detached whole and freed incrementally, so that FLUSHALL or deleting a
//! huge value does not block.
//!
//! The list of dropped trees is reachable from the root, so a crash loses none. They no longer
//! count as content, so replicas may free them at different times.

use super::{Cell, Store};
use crate::alloc::Leaked;
use crate::alloc::space_check::SLABS_FOR_SNAPSHOTS;
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::{BIRTH_MASK, HEADER, OFFSET_MASK, dropped, kind, root, state};
use crate::paging::MissingPages;

/// Maximum list pages needed to queue one node's children.
const LIST_PAGES_PER_NODE: usize = 8;
/// New slabs that freeing one node may need: for drop list pages, a copy of the root, and the lists
/// of dead blocks.
const SLABS_FOR_LISTS: u64 = 4;
/// Dead blocks to recycle while reclamation waits for space: about 100 us.
const WAITING_RECYCLES: usize = 1024;

/// A list of dropped trees, and the rule for which of their blocks to free.
#[derive(Clone, Copy)]
pub(crate) struct DropList {
    /// The cell that points to the first page, in an owned block. `None` for the live root's list.
    cell: Option<Cell>,
    /// Only blocks born after this epoch are freed; a snapshot or fork references the rest.
    since: u64,
    /// No whole-pool snapshot references the freed blocks or the list itself.
    is_unseen: bool,
}

impl DropList {
    /// The live root's list or, while a forked database is being modified, that database's list.
    pub(crate) const LIVE: DropList = DropList { cell: None, since: 0, is_unseen: false };

    /// The list for a root abandoned by a rollback to the snapshot of epoch `since`.
    pub(crate) fn abandoned(cell: Cell, since: u64) -> DropList {
        DropList { cell: Some(cell), since, is_unseen: true }
    }

    /// The list of a database or fork whose parent has epoch `since`.
    pub(crate) fn of_state(cell: Cell, since: u64) -> DropList {
        DropList { cell: Some(cell), since, is_unseen: false }
    }
}

/// Extracts the tree kind from a drop list entry.
pub(crate) fn kind_of(what: u64) -> u64 {
    what & ((1 << dropped::KIND_BITS) - 1)
}

/// Extracts a drop list entry's fork epoch. Blocks born in or before it belong to a fork and must
/// not be freed.
pub(crate) fn since_of(what: u64) -> u64 {
    what >> dropped::KIND_BITS
}

/// Whether an entry is freed together with its parent block.
fn is_freed_with_parent(what: u64) -> bool {
    matches!(kind_of(what), dropped::BLOB | dropped::CHUNK | dropped::BLOCK)
}

impl Store {
    fn dropped_cell(&self) -> Cell {
        Cell::new(self.root, root::DROPPED)
    }

    /// Returns a list's head cell, owned for writing.
    fn own_drop_list(&mut self, pile: DropList) -> Result<Cell> {
        if let Some(cell) = pile.cell {
            return Ok(cell);
        }
        if self.heap.shared_upto != 0
            && let Some(entered) = &self.entered
        {
            return Ok(Cell::new(entered.at, state::UNSORTED));
        }
        self.own_root()?;
        Ok(self.dropped_cell())
    }

    fn own_page(&mut self, pile: DropList, cell: Cell) -> Result<Offset> {
        match pile.is_unseen {
            true => self.heap.own_unshared_at(cell, dropped::LEN),
            false => self.heap.own_at(cell, dropped::LEN),
        }
    }

    fn free_listed(&mut self, pile: DropList, at: Offset, len: usize) -> Result<()> {
        match pile.is_unseen {
            true => self.heap.free_unshared(at, len),
            false => self.heap.free(at, len),
        }
    }

    /// Number of trees dropped for lazy freeing since the pool was opened.
    pub fn dropped_tree_count(&self) -> u64 {
        self.dropped_trees
    }

    /// Queues a tree on `pile` for lazy freeing.
    pub(crate) fn drop_tree(&mut self, pile: DropList, pointer: u64, what: u64) -> Result<()> {
        self.dropped_trees += u64::from(!self.heap.alloc.is_on_branch);
        self.push_tree(pile, pointer, what)
    }

    /// Puts a tree on the list without counting it as dropped.
    pub(crate) fn push_tree(&mut self, pile: DropList, pointer: u64, what: u64) -> Result<()> {
        let cell = self.own_drop_list(pile)?;
        let (mut page, mut count) = self.own_counted_page(pile, cell)?.unwrap_or_default();
        if page == 0 || count == dropped::ENTRIES {
            let next = page;
            page = self.heap.make(kind::DROPPED, 0, 0, dropped::LEN)?;
            self.heap.set(Cell::new(page, HEADER / 8), next)?;
            self.heap.set(cell, page)?;
            count = 0;
        }
        self.heap.set(entry_cell(page, count, 0), pointer)?;
        self.heap.set(entry_cell(page, count, 1), what)?;
        self.heap.set_count(page, count as u32 + 1)
    }

    /// Makes a drop list's first page writable, if there is one. A corrupt page cannot be followed,
    /// so it leaks, along with its trees and all later pages.
    fn own_counted_page(&mut self, pile: DropList, cell: Cell) -> Result<Option<(Offset, usize)>> {
        let at = self.heap.get(cell)? & OFFSET_MASK;
        if at == 0 {
            return Ok(None);
        }
        let owned = self.own_page(pile, cell);
        match owned.and_then(|page| Ok((page, self.view().page_count(page)?))) {
            Ok((page, count)) if count > 0 => Ok(Some((page, count))),
            Ok(_) | Err(StoreError::Corrupt(_)) => {
                self.heap.alloc.leaked.record(at);
                self.heap.set(cell, 0)?;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Frees one node from a drop list and queues its children. Corrupt parts leak. If the pool is
    /// full, nothing changes. Returns the subtrees that were skipped because a snapshot or fork
    /// still references them.
    pub(crate) fn free_next(&mut self, pile: DropList) -> Result<Vec<(u64, u64)>> {
        let cell = self.own_drop_list(pile)?;
        let Some((page, count)) = self.own_counted_page(pile, cell)? else { return Ok(Vec::new()) };
        let last = count - 1;
        let pointer = self.heap.get(entry_cell(page, last, 0))?;
        let what = self.heap.get(entry_cell(page, last, 1))?;
        let mut cut = FreePlan::default();
        self.plan_free(pile, pointer, what, &mut cut);
        let mut fresh = self.make_pages(cut.trees.len().saturating_sub(dropped::ENTRIES - last))?;
        // No allocations after this point.
        for (at, len) in cut.blocks {
            let freed = self.free_listed(pile, at, len);
            self.or_leak(freed, at)?;
        }
        for at in cut.unread {
            let alloc = &mut self.heap.alloc;
            let freed = alloc.bytes_at(at).and_then(|bytes| alloc.mark_dead(at, bytes as usize));
            self.or_leak(freed, at)?;
        }
        let (mut page, mut count) = (page, last);
        for (pointer, what) in cut.trees {
            if count == dropped::ENTRIES {
                let next = fresh.pop().expect("a page for all that one cannot hold");
                self.heap.set(Cell::new(next, HEADER / 8), page)?;
                self.heap.set(cell, next)?;
                (page, count) = (next, 0);
            }
            self.heap.set(entry_cell(page, count, 0), pointer)?;
            self.heap.set(entry_cell(page, count, 1), what)?;
            count += 1;
            self.heap.set_count(page, count as u32)?;
        }
        if count > 0 {
            return self.heap.set_count(page, count as u32).map(|()| cut.older);
        }
        let next = self.heap.get(Cell::new(page, HEADER / 8))?;
        self.heap.set(cell, next)?;
        self.free_listed(pile, page, dropped::LEN).map(|()| cut.older)
    }

    /// Allocates empty pages for `trees` entries.
    fn make_pages(&mut self, trees: usize) -> Result<Vec<Offset>> {
        let mut pages = Vec::new();
        for _ in 0..trees.div_ceil(dropped::ENTRIES) {
            match self.heap.make(kind::DROPPED, 0, 0, dropped::LEN) {
                Ok(page) => pages.push(page),
                Err(error) => {
                    pages.into_iter().try_for_each(|page| self.heap.free(page, dropped::LEN))?;
                    return Err(error);
                }
            }
        }
        Ok(pages)
    }

    /// Collects the blocks to free and the subtrees to queue for one node. Corrupt parts leak.
    fn plan_free(&mut self, pile: DropList, pointer: u64, what: u64, cut: &mut FreePlan) {
        let at = pointer & OFFSET_MASK;
        let piece = match self.is_older(pile.since.max(since_of(what)), at) {
            Ok(true) => return cut.older.push((pointer, what)),
            is_older => is_older.and_then(|_| self.view().tree_block(pointer, what)),
        };
        let piece = match piece {
            Ok(Some(piece)) => piece,
            Ok(None) => return,
            Err(_) => return self.heap.alloc.leaked.record(at),
        };
        cut.blocks.push((piece.at, piece.len));
        let is_unread = self.frees_chunks_unread(pile, piece.at);
        for (pointer, what) in piece.below {
            match is_freed_with_parent(what) {
                true if is_unread && what == dropped::CHUNK => cut.unread.push(pointer),
                true => self.plan_free(pile, pointer, what, cut),
                false => cut.trees.push((pointer, what)),
            }
        }
    }

    /// Whether the chunks below a node are freed without reading and verifying them. Their birth does
    /// not matter if nothing retains blocks, and they are no younger than the node.
    fn frees_chunks_unread(&self, pile: DropList, node: Offset) -> bool {
        let heap = &self.heap;
        pile.cell.is_none()
            && heap.keep_upto == 0
            && heap.shared_upto == 0
            && heap.owns(node).is_ok_and(|is_owned| !is_owned)
    }

    /// Returns the pages that the next step of [`Self::reclaim`] would read from the disk.
    pub fn missing_for_reclaim(&self) -> MissingPages {
        let want = || -> Result<()> {
            let (view, page) = (self.view(), self.dropped_pages()? & OFFSET_MASK);
            let count = if page == 0 { 0 } else { view.page_count(page)? };
            // Include the next few, to save round trips.
            for index in count.saturating_sub(4)..count {
                let word = |word| self.heap.get(entry_cell(page, index, word));
                let Ok(Some(block)) = view.tree_block(word(0)?, word(1)?) else { continue };
                let is_unread = self.frees_chunks_unread(DropList::LIVE, block.at);
                for (pointer, what) in block.below {
                    if is_freed_with_parent(what) && !(is_unread && what == dropped::CHUNK) {
                        let _ = view.mem.check_resident(pointer & OFFSET_MASK, HEADER);
                    }
                }
            }
            Ok(())
        };
        self.mem().probe(want).err().unwrap_or_default()
    }

    /// Whether the block was born in or before `since`, a snapshot's or fork's epoch. False if
    /// `since` is 0.
    fn is_older(&self, since: u64, at: Offset) -> Result<bool> {
        Ok(since > 0 && self.mem().word(at)? & BIRTH_MASK <= since)
    }

    /// Turns a corruption error from freeing the block at `at` into a leak.
    pub(crate) fn or_leak(&mut self, freed: Result<()>, at: Offset) -> Result<()> {
        if let Err(StoreError::Corrupt(_)) = freed {
            self.heap.alloc.leaked.record(at);
            return Ok(());
        }
        freed
    }

    /// Returns the blocks leaked because of corruption since the pool was opened.
    pub fn leaked(&self) -> Leaked {
        self.heap.alloc.leaked
    }

    fn none_dropped(&self) -> Result<bool> {
        Ok(self.dropped_pages()? & OFFSET_MASK == 0)
    }

    /// Whether any dropped trees or snapshots are waiting to be freed.
    pub fn has_dropped(&self) -> bool {
        self.has_collectable_garbage()
            || self.has_fork_work()
            || !self.none_dropped().unwrap_or(true)
    }

    /// Whether dropped snapshots have left garbage that can be collected.
    fn has_collectable_garbage(&self) -> bool {
        !self.is_garbage_stuck && (self.has_garbage() || self.has_pending_unlink())
    }

    /// Frees up to `budget` nodes of dropped trees and snapshots. Returns whether more can be done
    /// right away. Without space for its lists, it waits for checkpoints or dropped snapshots to
    /// free some. Corrupt parts leak ([`Store::leaked`]), and the rest is freed.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the file cannot grow; no tree is lost, and the call can be retried.
    /// [`StoreError::Corrupt`] if the root is corrupt.
    pub fn reclaim(&mut self, budget: usize) -> Result<bool> {
        if self.is_speculating() {
            return Ok(false);
        }
        self.recycle(budget * 4);
        for _ in 0..budget {
            match self.reclaim_one() {
                Ok(true) => self.reclaim_waits = false,
                Ok(false) => return Ok(false),
                Err(StoreError::Full) => {
                    self.reclaim_waits = true;
                    return Ok(self.recycle_dead(WAITING_RECYCLES));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(self.has_dropped())
    }

    /// Frees one node. Returns false if there is none. If trees are waiting for space, snapshot
    /// garbage goes first, since it may be holding that space.
    fn reclaim_one(&mut self) -> Result<bool> {
        let mut waits = false;
        if !self.none_dropped()? {
            match self.ensure_drop_list_space(self.heap.keep_upto > 0) {
                Ok(()) => return self.free_next(DropList::LIVE).map(|_| true),
                Err(StoreError::Full) => waits = true,
                Err(error) => return Err(error),
            }
        }
        if !waits && self.has_fork_work() {
            match self.ensure_drop_list_space(self.heap.keep_upto > 0) {
                Ok(()) => return self.step_fork_work().map(|()| true),
                Err(StoreError::Full) => waits = true,
                Err(error) => return Err(error),
            }
        }
        if self.has_collectable_garbage() {
            let unlinked = self.has_pending_unlink().then(|| self.unlink_dropped());
            let sorted = match unlinked {
                // Collecting existing garbage frees space.
                None | Some(Err(StoreError::Full)) if self.has_garbage() => self.collect_garbage(),
                unlinked => unlinked.unwrap_or(Ok(())),
            };
            match sorted {
                Err(StoreError::Corrupt(corruption)) => {
                    // The path to the remaining garbage is corrupt, so all of it leaks.
                    self.heap.alloc.leaked.record(corruption.offset);
                    self.is_garbage_stuck = true;
                }
                sorted => sorted?,
            }
        } else if waits {
            return Err(StoreError::Full);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Ensures that a node's children fit on the list, so that freeing it cannot fail midway. Under
    /// a snapshot, freeing consumes space, which must not come from the reserves for deletes and
    /// for dropping snapshots.
    ///
    /// # Errors
    /// [`StoreError::Full`] (nothing is changed).
    pub(crate) fn ensure_drop_list_space(&mut self, keeps: bool) -> Result<()> {
        let spare = if keeps { SLABS_FOR_SNAPSHOTS + SLABS_FOR_LISTS } else { 0 };
        let has_slabs = self.heap.alloc.has_slabs(spare + SLABS_FOR_LISTS)?;
        let has_places = || {
            let alloc = &self.heap.alloc;
            alloc.has_free_blocks(dropped::LEN, LIST_PAGES_PER_NODE)
                && alloc.has_free_blocks(root::LEN, 1)
        };
        if has_slabs || !keeps && has_places() { Ok(()) } else { Err(StoreError::Full) }
    }

    /// Frees a block and queues its subtrees.
    pub(crate) fn free_tree_block(&mut self, pointer: u64, what: u64) -> Result<()> {
        let Some(piece) = self.view().tree_block(pointer, what)? else { return Ok(()) };
        self.heap.free(piece.at, piece.len)?;
        for (pointer, what) in piece.below {
            match is_freed_with_parent(what) {
                true => self.free_tree_block(pointer, what)?,
                false => self.drop_tree(DropList::LIVE, pointer, what)?,
            }
        }
        Ok(())
    }

    /// Frees a blob and queues its trees for lazy freeing.
    pub(crate) fn free_blob(&mut self, at: Offset) -> Result<()> {
        self.free_tree_block(at, dropped::BLOB)
    }

    /// Returns a drop list's pages and the trees on it.
    #[allow(clippy::type_complexity)]
    pub(crate) fn dropped_trees(&self, first: u64) -> Result<(Vec<Offset>, Vec<(u64, u64)>)> {
        let (mut pages, mut trees) = (Vec::new(), Vec::new());
        let mut page = first & OFFSET_MASK;
        while page != 0 {
            let first = trees.len();
            self.view().page_children(page, &mut trees)?;
            pages.push(page);
            // The first entry points to the next page.
            page = trees.remove(first).0 & OFFSET_MASK;
        }
        Ok((pages, trees))
    }

    /// Returns the first page of the live root's drop list.
    pub(crate) fn dropped_pages(&self) -> Result<u64> {
        if self.root == 0 { Ok(0) } else { self.heap.get(self.dropped_cell()) }
    }
}

/// The work needed to free one node.
#[derive(Default)]
struct FreePlan {
    /// The blocks to free, with their lengths.
    blocks: Vec<(Offset, usize)>,
    /// Chunks of earlier epochs, whose slabs tell their size.
    unread: Vec<Offset>,
    /// The subtrees of those blocks, to be queued for freeing.
    trees: Vec<(u64, u64)>,
    /// Subtrees that a snapshot or fork still references, and that must not be freed.
    older: Vec<(u64, u64)>,
}

pub(super) fn entry_cell(page: Offset, index: usize, word: usize) -> Cell {
    Cell::new(page, HEADER / 8 + 1 + index * 2 + word)
}
