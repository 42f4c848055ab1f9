//! Block sharing between databases. Snapshot, branch and rollback are all one operation: a database
//! takes on the state of another.
//!
//! That state becomes an unnamed *fork*, with both databases as its children. Forks form trees
//! whose leaves are databases. A block born after the parent's epoch belongs to the child; any
//! older block is shared with the parent. So the birth epoch determines ownership, and no reference
//! counts are needed.
//!
//! Each state lists the parent's blocks that it has released. Two rules free unreferenced blocks:
//!
//! - A fork without children frees its own blocks and is removed. A deleted database becomes such a
//!   fork.
//! - A fork with one child is removed too. Blocks on the child's list that belonged to the fork are
//!   freed; older ones join the fork's list, which the child inherits.
//!
//! Both run incrementally in the background, so forks may differ between replicas, invisibly to
//! clients.

use super::{PendingWorkTree, table_key};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset, head};
use crate::keyspace::{Db, DropList, trees_of_row, word_of};
use crate::layout::pool::{OFFSET_MASK, dropped, kind, root, state, table};
use crate::pool::Store;

/// Drop list entries processed per step, to amortize looking up the database or fork that holds the
/// list.
const ENTRIES_PER_STEP: usize = 2;
/// The words of a state that describe its ancestry.
const ANCESTRY_WORDS: [usize; 4] =
    [state::PARENT, state::PARENT_EPOCH, state::LEFT, state::UNSORTED];

/// A database's rows and ancestry, detached for moving to another block.
#[derive(Clone, Copy, Default)]
struct DbState {
    rows: [[u64; root::ROW_WORDS]; 2],
    parent: u64,
    parent_epoch: u64,
    left: u64,
    unsorted: u64,
}

/// The cells that hold a database's or fork's state, all in owned blocks.
#[derive(Clone, Copy)]
struct StateHolder {
    place: u64,
    at: Offset,
    rows: [Cell; 2],
}

impl StateHolder {
    fn of_block(place: u64, at: Offset) -> StateHolder {
        StateHolder {
            place,
            at,
            rows: [state::KEYS_ROW, state::DERIVED_ROW].map(|row| Cell::new(at, row)),
        }
    }

    fn cell(self, word: usize) -> Cell {
        Cell::new(self.at, word)
    }
}

impl Store {
    /// Replaces the contents of `to` with those of `from`, in O(1). Both must be in one family.
    ///
    /// # Errors
    /// [`StoreError::Full`] if even the reserve is exhausted; [`StoreError::Corrupt`].
    ///
    /// # Panics
    /// During speculative execution.
    pub fn fork_db(&mut self, from: Db, to: Db) -> Result<()> {
        if from == to {
            return Ok(());
        }
        if self.has_changed_in_this_epoch(from)? {
            self.end_generation();
        }
        self.own_block(from)?;
        self.own_block(to)?;
        let before = self.view().db_totals(to)?;
        self.discard_state(to)?;
        let (source, target) = (self.holder_of(from)?, self.holder_of(to)?);
        let (state, fork) = (self.take_state(source)?, self.make_fork()?);
        self.put_state(fork, state)?;
        let parent_epoch = self.heap.epoch - 1;
        let child =
            DbState { rows: state.rows, parent: fork.place, parent_epoch, ..DbState::default() };
        self.put_state(source, child)?;
        self.put_state(target, child)?;
        self.set_file_bytes(to, self.view().file_bytes(from)?)?;
        self.update_totals(to, before, self.view().db_totals(to)?)?;
        self.delete_db_if_unused(to)?;
        self.delete_db_if_unused(from)
    }

    /// Whether a database has blocks from the current epoch, which would be modified in place.
    fn has_changed_in_this_epoch(&self, db: Db) -> Result<bool> {
        for db in [db, db.derived()] {
            for word in [root::SLOTS, root::EXPIRY] {
                let top = self.view().row_word(db, word)? & OFFSET_MASK;
                if top != 0 && self.heap.owns(top)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Swaps the contents of two databases. Rules and snapshots stay with the database numbers.
    pub(crate) fn swap_states(&mut self, a: Db, b: Db) -> Result<()> {
        let holders = [self.holder_of(a)?, self.holder_of(b)?];
        let before = [self.view().db_totals(a)?, self.view().db_totals(b)?];
        let states = [self.take_state(holders[0])?, self.take_state(holders[1])?];
        self.put_state(holders[0], states[1])?;
        self.put_state(holders[1], states[0])?;
        let file_bytes = [self.view().file_bytes(a)?, self.view().file_bytes(b)?];
        self.set_file_bytes(a, file_bytes[1])?;
        self.set_file_bytes(b, file_bytes[0])?;
        self.update_totals(a, before[0], self.view().db_totals(a)?)?;
        self.update_totals(b, before[1], self.view().db_totals(b)?)?;
        self.delete_db_if_unused(a)?;
        self.delete_db_if_unused(b)
    }

    /// Clears a database's keys and parent. The caller updates the totals.
    pub(super) fn discard_state(&mut self, db: Db) -> Result<()> {
        let holder = self.holder_of(db)?;
        let descent = ANCESTRY_WORDS.into_iter().map(|word| self.heap.get(holder.cell(word)));
        if descent.collect::<Result<Vec<u64>>>()? == [0; 4] {
            return self.drop_rows(holder, DropList::LIVE);
        }
        let (state, fork) = (self.take_state(holder)?, self.make_fork()?);
        self.put_state(fork, state)?;
        self.queue_fork_work(fork.place)
    }

    /// Queues the holder's trees on `pile` for lazy freeing.
    fn drop_rows(&mut self, holder: StateHolder, pile: DropList) -> Result<()> {
        for row in holder.rows {
            for (tree, what) in trees_of_row(&self.heap.mem, row)? {
                if tree != 0 {
                    self.drop_tree(pile, tree, what)?;
                }
            }
            (0..root::ROW_WORDS).try_for_each(|word| self.heap.set(word_of(row, word), 0))?;
        }
        Ok(())
    }

    fn holder_of(&mut self, db: Db) -> Result<StateHolder> {
        let at = self.own_block(db)?;
        let rows = [self.own_row(db)?, self.own_row(db.derived())?];
        Ok(StateHolder { place: table_key(db), at, rows })
    }

    /// Makes a root block or fork writable. It must exist, because another root block or fork
    /// references it.
    fn own_referenced(&mut self, place: u64) -> Result<StateHolder> {
        let missing = StoreError::corrupt("a fork whose parent or child is missing", self.root);
        Ok(StateHolder::of_block(place, self.own_state(place)?.ok_or(missing)?))
    }

    fn make_fork(&mut self) -> Result<StateHolder> {
        let counter = self.own_table(table::FORKS)?;
        self.add_to(counter, 1)?;
        let place = self.heap.get(counter)?;
        let at = self.heap.make(kind::FORK, 0, 0, state::FORK_LEN)?;
        self.put_in_table(place, at, state::FORK_LEN)?;
        Ok(StateHolder::of_block(place, at))
    }

    fn take_word(&mut self, cell: Cell) -> Result<u64> {
        let word = self.heap.get(cell)?;
        self.heap.set(cell, 0).map(|()| word)
    }

    /// Takes the state out of its holder, detaching the holder from its parent.
    fn take_state(&mut self, holder: StateHolder) -> Result<DbState> {
        let mut state = DbState {
            parent: self.take_word(holder.cell(state::PARENT))?,
            parent_epoch: self.take_word(holder.cell(state::PARENT_EPOCH))?,
            left: self.take_word(holder.cell(state::LEFT))?,
            unsorted: self.take_word(holder.cell(state::UNSORTED))?,
            ..DbState::default()
        };
        for (words, row) in state.rows.iter_mut().zip(holder.rows) {
            for (index, word) in words.iter_mut().enumerate() {
                *word = self.take_word(word_of(row, index))?;
            }
        }
        self.count_child(state.parent, holder.place, false)?;
        Ok(state)
    }

    /// Puts a state into an empty holder.
    fn put_state(&mut self, holder: StateHolder, state: DbState) -> Result<()> {
        for (words, row) in state.rows.into_iter().zip(holder.rows) {
            for (index, word) in words.into_iter().enumerate() {
                self.heap.set(word_of(row, index), word)?;
            }
        }
        let descent = [state.parent, state.parent_epoch, state.left, state.unsorted];
        for (index, word) in ANCESTRY_WORDS.into_iter().zip(descent) {
            self.heap.set(holder.cell(index), word)?;
        }
        if state.unsorted != 0 {
            self.queue_fork_work(holder.place)?;
        }
        self.count_child(state.parent, holder.place, true)
    }

    /// Adds `child` to the fork `parent` if `comes`, or else removes it. Does nothing for parent 0.
    /// A fork stores only the count and XOR of its children's table keys, which identifies the
    /// child when just one remains.
    fn count_child(&mut self, parent: u64, child: u64, comes: bool) -> Result<()> {
        if parent == 0 {
            return Ok(());
        }
        let fork = self.own_referenced(parent)?;
        self.add_to(fork.cell(state::CHILDREN), if comes { 1 } else { u64::MAX })?;
        let children = fork.cell(state::CHILDREN_XOR);
        let others = self.heap.get(children)?;
        self.heap.set(children, others ^ child)
    }

    /// Whether the table has pending background work.
    pub(crate) fn has_fork_work(&self) -> bool {
        !self.are_forks_stuck
            && self.view().table_word(table::UNSETTLED).is_ok_and(|tree| tree != 0)
    }

    /// Does one step of fork cleanup. On corruption, cleanup stops and the forks' blocks leak.
    pub(crate) fn step_fork_work(&mut self) -> Result<()> {
        // Space was checked earlier, and a step must not fail midway.
        let was_applying_committed =
            std::mem::replace(&mut self.heap.alloc.is_applying_committed, true);
        let settled = self.process_first_pending();
        self.heap.alloc.is_applying_committed = was_applying_committed;
        if let Err(StoreError::Corrupt(corruption)) = &settled {
            self.heap.alloc.leaked.record(corruption.offset);
            self.are_forks_stuck = true;
            return Ok(());
        }
        settled
    }

    fn process_first_pending(&mut self) -> Result<()> {
        let tree = self.view().table_word(table::UNSETTLED)?;
        let Some(([place], [])) = PendingWorkTree::seek(&self.heap.mem, tree, &[0])? else {
            return Err(StoreError::corrupt("an empty tree of unsettled databases", tree));
        };
        let holder = self.own_referenced(place)?;
        let word = |store: &Store, index| store.heap.get(holder.cell(index));
        if word(self, state::UNSORTED)? != 0 {
            return self.process_unsorted(holder);
        }
        let is_fork = head(&self.heap.mem, holder.at)?.kind == kind::FORK;
        match word(self, state::CHILDREN)? {
            0 if is_fork => self.remove_childless_fork(holder),
            1 if is_fork => self.collapse_fork(holder),
            _ => {
                let tree = self.own_table(table::UNSETTLED)?;
                PendingWorkTree::remove(&mut self.heap, tree, &[place]).map(drop)
            }
        }
    }

    /// Processes a few of a database's or fork's dropped trees. Frees the blocks that belong to it,
    /// and records those shared with its parent as released.
    fn process_unsorted(&mut self, holder: StateHolder) -> Result<()> {
        let since = self.heap.get(holder.cell(state::PARENT_EPOCH))?;
        let unsorted = DropList::of_state(holder.cell(state::UNSORTED), since);
        let left = DropList::of_state(holder.cell(state::LEFT), 0);
        for _ in 0..ENTRIES_PER_STEP {
            for (tree, what) in self.free_next(unsorted)? {
                self.push_tree(left, tree, what)?;
            }
        }
        Ok(())
    }

    /// Drops a childless fork's trees, and removes the fork once they are processed.
    fn remove_childless_fork(&mut self, fork: StateHolder) -> Result<()> {
        self.drop_rows(fork, DropList::of_state(fork.cell(state::UNSORTED), 0))?;
        if self.heap.get(fork.cell(state::UNSORTED))? != 0 {
            return Ok(());
        }
        let DbState { parent, left, .. } = self.take_state(fork)?;
        if left != 0 {
            self.push_tree(DropList::LIVE, left, dropped::BARE_PAGES)?;
        }
        if parent != 0 {
            self.queue_fork_work(parent)?;
        }
        self.take_from_table(fork.place, fork.at)
    }

    /// Replaces a fork with its only child. Each of the fork's blocks is either still used by the
    /// child or on the child's list of released blocks.
    fn collapse_fork(&mut self, fork: StateHolder) -> Result<()> {
        let child = self.own_referenced(self.heap.get(fork.cell(state::CHILDREN_XOR))?)?;
        let left = self.heap.get(child.cell(state::LEFT))?;
        if left != 0 {
            self.push_tree(
                DropList::of_state(child.cell(state::UNSORTED), 0),
                left,
                dropped::PAGES,
            )?;
            self.queue_fork_work(child.place)?;
        }
        let DbState { parent, parent_epoch, left, .. } = self.take_state(fork)?;
        self.heap.set(child.cell(state::PARENT), parent)?;
        self.heap.set(child.cell(state::PARENT_EPOCH), parent_epoch)?;
        self.heap.set(child.cell(state::LEFT), left)?;
        self.count_child(parent, child.place, true)?;
        self.take_from_table(fork.place, fork.at)
    }
}
