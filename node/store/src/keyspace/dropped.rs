//! Trees that were cut off whole and are taken apart later, a piece at a time, so that FLUSHALL
//! and the deletion of a huge value stop nobody.
//!
//! The list of them hangs under the root like everything else: a crash forgets no piece. What is
//! on it is no longer content, so when it is worked off differs between replicas and may.

use super::{Cell, Store};
use crate::alloc::Leaked;
use crate::alloc::room::SLABS_FOR_SNAPSHOTS;
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::{BIRTH_MASK, HEADER, OFFSET_MASK, dropped, kind, root, state};

/// Pages that the notes of a node and of all that hangs below it take at most.
const NOTE_PAGES: usize = 8;
/// Slabs that they, the root above them and what is kept may begin.
const SLABS_FOR_NOTES: u64 = 4;
/// Places made free again while reclaiming waits for some: some 100 us.
const WAITING_RECYCLES: usize = 1024;

/// A list of trees that are being taken apart, and what of them is to be freed.
#[derive(Clone, Copy)]
pub(crate) struct Pile {
    /// Holds the first page, in an owned block; `None` for the live root's list.
    cell: Option<Cell>,
    /// Only what was born after this epoch is freed: a snapshot or a fork sees the rest.
    since: u64,
    /// No snapshot of everything sees what is freed, or the list itself.
    is_unseen: bool,
}

impl Pile {
    /// The live root's. While a database that descends from a fork is changed, it stands for that database's list.
    pub(crate) const LIVE: Pile = Pile { cell: None, since: 0, is_unseen: false };

    /// Of a root that a rollback to the snapshot of epoch `since` left.
    pub(crate) fn abandoned(cell: Cell, since: u64) -> Pile {
        Pile { cell: Some(cell), since, is_unseen: true }
    }

    /// Of a database or a fork, whose parent has the epoch `since`.
    pub(crate) fn of_state(cell: Cell, since: u64) -> Pile {
        Pile { cell: Some(cell), since, is_unseen: false }
    }
}

/// The kind of an entry's tree.
pub(crate) fn kind_of(what: u64) -> u64 {
    what & ((1 << dropped::KIND_BITS) - 1)
}

/// The epoch up to which the blocks of an entry belong to a fork.
pub(crate) fn since_of(what: u64) -> u64 {
    what >> dropped::KIND_BITS
}

/// Whether an entry is freed together with the block that leads to it.
fn is_small(what: u64) -> bool {
    matches!(kind_of(what), dropped::BLOB | dropped::CHUNK | dropped::BLOCK)
}

impl Store {
    fn dropped_cell(&self) -> Cell {
        Cell::new(self.root, root::DROPPED)
    }

    /// The cell of a pile, to write in.
    fn own_pile(&mut self, pile: Pile) -> Result<Cell> {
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

    fn own_page(&mut self, pile: Pile, cell: Cell) -> Result<Offset> {
        match pile.is_unseen {
            true => self.heap.own_unseen_at(cell, dropped::LEN),
            false => self.heap.own_at(cell, dropped::LEN),
        }
    }

    fn free_of(&mut self, pile: Pile, at: Offset, len: usize) -> Result<()> {
        match pile.is_unseen {
            true => self.heap.free_unseen(at, len),
            false => self.heap.free(at, len),
        }
    }

    /// How many trees were cut off whole since the pool was opened, to be freed piece by piece.
    pub fn trees_cut_off(&self) -> u64 {
        self.dropped_trees
    }

    /// Puts a tree on the list.
    pub(crate) fn drop_tree(&mut self, pile: Pile, pointer: u64, what: u64) -> Result<()> {
        self.dropped_trees += u64::from(!self.heap.alloc.is_on_branch);
        self.push_tree(pile, pointer, what)
    }

    /// The same for a tree that is not counted as cut off.
    pub(crate) fn push_tree(&mut self, pile: Pile, pointer: u64, what: u64) -> Result<()> {
        let cell = self.own_pile(pile)?;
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

    /// Owns the first page of a list; `None` when there is none. A damaged one leaks with all that is
    /// on it and behind it, for nobody can say what that is.
    fn own_counted_page(&mut self, pile: Pile, cell: Cell) -> Result<Option<(Offset, usize)>> {
        let at = self.heap.get(cell)? & OFFSET_MASK;
        if at == 0 {
            return Ok(None);
        }
        let owned = self.own_page(pile, cell);
        match owned.and_then(|page| Ok((page, self.view().page_count(page)?))) {
            Ok((page, count)) if count > 0 => Ok(Some((page, count))),
            Ok(_) | Err(StoreError::Corrupt(_)) => {
                self.heap.alloc.leaked.note(at);
                self.heap.set(cell, 0)?;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Takes one piece of a list apart. What cannot be read of it leaks; without room nothing has
    /// changed. Returns the trees that were left alone because they are older.
    pub(crate) fn free_next(&mut self, pile: Pile) -> Result<Vec<(u64, u64)>> {
        let cell = self.own_pile(pile)?;
        let Some((page, count)) = self.own_counted_page(pile, cell)? else { return Ok(Vec::new()) };
        let last = count - 1;
        let pointer = self.heap.get(entry_cell(page, last, 0))?;
        let what = self.heap.get(entry_cell(page, last, 1))?;
        let mut cut = Cut::default();
        self.cut_piece(pile, pointer, what, &mut cut);
        let mut fresh = self.make_pages(cut.trees.len().saturating_sub(dropped::ENTRIES - last))?;
        // From here on nothing is made any more.
        for (at, len) in cut.blocks {
            let freed = self.free_of(pile, at, len);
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
        self.free_of(pile, page, dropped::LEN).map(|()| cut.older)
    }

    /// Empty pages for so many trees.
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

    /// Notes what a piece comes to when it is taken apart; what is damaged of it leaks.
    fn cut_piece(&mut self, pile: Pile, pointer: u64, what: u64, cut: &mut Cut) {
        let at = pointer & OFFSET_MASK;
        let piece = match self.is_older(pile.since.max(since_of(what)), at) {
            Ok(true) => return cut.older.push((pointer, what)),
            is_older => is_older.and_then(|_| self.view().piece(pointer, what)),
        };
        let piece = match piece {
            Ok(Some(piece)) => piece,
            Ok(None) => return,
            Err(_) => return self.heap.alloc.leaked.note(at),
        };
        cut.blocks.push((piece.at, piece.len));
        for (pointer, what) in piece.below {
            match is_small(what) {
                true => self.cut_piece(pile, pointer, what, cut),
                false => cut.trees.push((pointer, what)),
            }
        }
    }

    /// Whether the block was born by the epoch of a snapshot or a fork; 0 is none.
    fn is_older(&self, since: u64, at: Offset) -> Result<bool> {
        Ok(since > 0 && self.mem().word(at)? & BIRTH_MASK <= since)
    }

    /// Goes on where damage has kept the block at `at` from being freed: it leaks.
    pub(crate) fn or_leak(&mut self, freed: Result<()>, at: Offset) -> Result<()> {
        if let Err(StoreError::Corrupt(_)) = freed {
            self.heap.alloc.leaked.note(at);
            return Ok(());
        }
        freed
    }

    /// What has died since the pool was opened and is not given back, for there is damage on the way
    /// to it.
    pub fn leaked(&self) -> Leaked {
        self.heap.alloc.leaked
    }

    fn none_dropped(&self) -> Result<bool> {
        Ok(self.dropped_pages()? & OFFSET_MASK == 0)
    }

    /// Whether dropped trees or snapshots wait to be freed.
    pub fn has_dropped(&self) -> bool {
        self.has_sortable_garbage() || self.has_unsettled() || !self.none_dropped().unwrap_or(true)
    }

    /// Whether snapshots that were dropped have left something that can be dealt with.
    fn has_sortable_garbage(&self) -> bool {
        !self.is_garbage_stuck && (self.has_garbage() || self.has_unlinking())
    }

    /// Frees up to `budget` nodes of dropped trees and snapshots; says whether there is more to do
    /// at once. What finds no room for its notes waits for commits to bring some, and for snapshots
    /// to be dropped. What cannot be freed for damage leaks ([`Store::leaked`]), and the rest is
    /// freed.
    ///
    /// # Errors
    /// [`StoreError::Io`] when the file cannot grow for what freeing writes: no tree is lost, and
    /// it can be tried again. [`StoreError::Corrupt`] when the root is corrupt.
    pub fn reclaim(&mut self, budget: usize) -> Result<bool> {
        if self.is_on_trial() {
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

    /// Frees one node; false when there is none. Where trees must wait for room, what snapshots have
    /// left goes first: that may be what holds it.
    fn reclaim_one(&mut self) -> Result<bool> {
        let mut waits = false;
        if !self.none_dropped()? {
            match self.ensure_notes(self.heap.keep_upto > 0) {
                Ok(()) => return self.free_next(Pile::LIVE).map(|_| true),
                Err(StoreError::Full) => waits = true,
                Err(error) => return Err(error),
            }
        }
        if !waits && self.has_unsettled() {
            match self.ensure_notes(self.heap.keep_upto > 0) {
                Ok(()) => return self.settle_next().map(|()| true),
                Err(StoreError::Full) => waits = true,
                Err(error) => return Err(error),
            }
        }
        if self.has_sortable_garbage() {
            let unlinked = self.has_unlinking().then(|| self.unlink_dropped());
            let sorted = match unlinked {
                // What is garbage already gives room.
                None | Some(Err(StoreError::Full)) if self.has_garbage() => self.sort_garbage(),
                unlinked => unlinked.unwrap_or(Ok(())),
            };
            match sorted {
                Err(StoreError::Corrupt(damage)) => {
                    // What leads to the rest is damaged: all of it stays where it is.
                    self.heap.alloc.leaked.note(damage.offset);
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

    /// Makes sure that what hangs below a node finds room on the list, so that it is never cut off
    /// half. Under a snapshot freeing takes room for good, which is not to be had from what is left
    /// to deletes and to the dropping of snapshots.
    ///
    /// # Errors
    /// [`StoreError::Full`] (nothing is changed).
    pub(crate) fn ensure_notes(&mut self, keeps: bool) -> Result<()> {
        let spare = if keeps { SLABS_FOR_SNAPSHOTS + SLABS_FOR_NOTES } else { 0 };
        let has_slabs = self.heap.alloc.has_slabs(spare + SLABS_FOR_NOTES)?;
        let has_places = || {
            let alloc = &self.heap.alloc;
            alloc.has_places(dropped::LEN, NOTE_PAGES) && alloc.has_places(root::LEN, 1)
        };
        if has_slabs || !keeps && has_places() { Ok(()) } else { Err(StoreError::Full) }
    }

    /// Frees a block and puts what hangs below it on the list.
    pub(crate) fn free_piece(&mut self, pointer: u64, what: u64) -> Result<()> {
        let Some(piece) = self.view().piece(pointer, what)? else { return Ok(()) };
        self.heap.free(piece.at, piece.len)?;
        for (pointer, what) in piece.below {
            match is_small(what) {
                true => self.free_piece(pointer, what)?,
                false => self.drop_tree(Pile::LIVE, pointer, what)?,
            }
        }
        Ok(())
    }

    /// Frees a blob; what hangs below it goes to the dropped trees.
    pub(crate) fn free_blob(&mut self, at: Offset) -> Result<()> {
        self.free_piece(at, dropped::BLOB)
    }

    /// The pages of a list and the trees on it.
    #[allow(clippy::type_complexity)]
    pub(crate) fn dropped_trees(&self, first: u64) -> Result<(Vec<Offset>, Vec<(u64, u64)>)> {
        let (mut pages, mut trees) = (Vec::new(), Vec::new());
        let mut page = first & OFFSET_MASK;
        while page != 0 {
            let first = trees.len();
            self.view().below_page(page, &mut trees)?;
            pages.push(page);
            // The first one leads to the next page.
            page = trees.remove(first).0 & OFFSET_MASK;
        }
        Ok((pages, trees))
    }

    /// The first page of the live root's list.
    pub(crate) fn dropped_pages(&self) -> Result<u64> {
        if self.root == 0 { Ok(0) } else { self.heap.get(self.dropped_cell()) }
    }
}

/// What taking a piece apart comes to.
#[derive(Default)]
struct Cut {
    /// Blocks that are freed, with their lengths.
    blocks: Vec<(Offset, usize)>,
    /// Trees that hang below them.
    trees: Vec<(u64, u64)>,
    /// Trees that are left alone.
    older: Vec<(u64, u64)>,
}

pub(super) fn entry_cell(page: Offset, index: usize, word: usize) -> Cell {
    Cell::new(page, HEADER / 8 + 1 + index * 2 + word)
}
