//! Root block updates. Every change to a database's keys goes through [`Store::within`], which
//! keeps the table consistent.

use super::metadata::role_at;
use super::{
    DbInfo, DueTree, PendingWorkTree, Role, StateTree, TableSums, fixed_len, state_len, table_key,
    table_len,
};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset};
use crate::keyspace::{Db, DropList};
use crate::layout::pool::{self, OFFSET_BITS, OFFSET_MASK, dropped, kind, root, state, table};
use crate::pool::Store;

/// A database that is being changed.
pub(crate) struct ActiveDb {
    pub(crate) db: Db,
    /// The database's root block, already owned.
    pub(crate) at: Offset,
    /// The earliest expiry time set by the change.
    pub(crate) due_ms: u64,
    /// Change in the total size of referenced artifacts.
    pub(crate) file_bytes: i64,
    before: TableSums,
    unsorted: u64,
}

impl Store {
    /// Runs `change` on one database's keys or derived data. It must not modify any other database.
    #[inline]
    pub(crate) fn within<T, E: From<StoreError>>(
        &mut self,
        db: Db,
        change: impl FnOnce(&mut Store) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        let enters = self.entered.is_none() && self.view().may_have_block(db);
        if enters {
            self.enter_database(db.of_keys())?;
        }
        let done = change(self);
        if enters {
            self.leave_database()?;
        }
        done
    }

    #[inline(never)]
    fn enter_database(&mut self, db: Db) -> Result<()> {
        let at = self.own_block(db)?;
        let word = |index| self.heap.get(Cell::new(at, index));
        let (shared_upto, unsorted) = (word(state::PARENT_EPOCH)?, word(state::UNSORTED)?);
        let before = self.view_of(db, at).db_totals(db)?;
        self.entered = Some(ActiveDb { db, at, due_ms: u64::MAX, file_bytes: 0, before, unsorted });
        self.heap.shared_upto = shared_upto;
        Ok(())
    }

    #[inline(never)]
    fn leave_database(&mut self) -> Result<()> {
        self.heap.shared_upto = 0;
        let Some(ActiveDb { db, at, due_ms, file_bytes, before, unsorted }) = self.entered.take()
        else {
            return Ok(());
        };
        self.record_released(at)?;
        self.count_files(db, file_bytes.cast_unsigned())?;
        let word = |store: &Store, index| store.heap.get(Cell::new(at, index));
        if unsorted == 0 && word(self, state::UNSORTED)? != 0 {
            self.queue_fork_work(table_key(db))?;
        }
        // Expiry in databases 0 to 15 does not use the table.
        if due_ms != u64::MAX && db.is_in_table() && !role_at(&self.heap.mem, at)?.is_frozen() {
            self.set_due_if_earlier(db, due_ms)?;
        }
        let after = self.view_of(db, at).db_totals(db)?;
        self.update_totals(db, before, after)?;
        if after.keys == 0 { self.delete_db_if_unused(db) } else { Ok(()) }
    }

    fn view_of(&self, db: Db, at: Offset) -> crate::View<'_> {
        crate::View { known: (db, at), ..self.view() }
    }

    /// Runs `change` with fork sharing disabled, for blocks that never belong to a fork, however
    /// old they are.
    pub(crate) fn without_fork<T>(
        &mut self,
        change: impl FnOnce(&mut Store) -> Result<T>,
    ) -> Result<T> {
        let shared_upto = std::mem::take(&mut self.heap.shared_upto);
        let done = change(self);
        self.heap.shared_upto = shared_upto;
        done
    }

    /// Adds the fork blocks that the database no longer references to its list of released blocks.
    /// `at` is its root block, which must be writable.
    pub(crate) fn record_released(&mut self, at: Offset) -> Result<()> {
        let pile = DropList::of_state(Cell::new(at, state::LEFT), 0);
        while let Some(block) = self.heap.left.pop() {
            if let Err(error) = self.push_tree(pile, block, dropped::BLOCK) {
                // Leak the remaining blocks. Otherwise they would go on the list of the next
                // database modified, and be freed too early.
                self.heap.left.clear();
                return Err(error);
            }
        }
        Ok(())
    }

    /// Makes the database table writable, creating or extending it if needed, and returns the cell
    /// for its word `word`. Extending it invalidates earlier cells.
    pub(crate) fn own_table(&mut self, word: usize) -> Result<Cell> {
        let cell = Cell::new(self.own_root()?, root::TABLE);
        if self.heap.get(cell)? == 0 {
            self.features |= pool::DATABASES;
            let made = self.heap.make(kind::TABLE, 0, 0, table::SHORT_LEN)?;
            self.heap.set(cell, made)?;
        }
        let len = table_len(&self.heap.mem, self.heap.get(cell)? & OFFSET_MASK)?;
        let at = self.heap.own_at(cell, len)?;
        Ok(Cell::new(if word * 8 < len { at } else { self.extend_table(cell, at)? }, word))
    }

    /// Replaces the short table, which is writable and to which `cell` points, with a full one.
    #[cold]
    fn extend_table(&mut self, cell: Cell, short: Offset) -> Result<Offset> {
        let more = (table::LEN - table::SHORT_LEN) as u32;
        let at = self.heap.make(kind::TABLE, 0, more, table::LEN)?;
        for word in table::BLOCKS..table::MEMBERS {
            self.heap.set(Cell::new(at, word), self.heap.get(Cell::new(short, word))?)?;
        }
        self.heap.set(cell, self.heap.get(cell)? & !OFFSET_MASK | at)?;
        self.heap.free(short, table::SHORT_LEN).map(|()| at)
    }

    /// Makes the root block or fork at a table key writable. If it is already writable, so is the
    /// path to it.
    pub(crate) fn own_state(&mut self, place: u64) -> Result<Option<Offset>> {
        let Some(at) = self.view().state_at(place)? else { return Ok(None) };
        if self.heap.is_mutable_in_place(at)? {
            return Ok(Some(at));
        }
        let len = state_len(&self.heap.mem, at)?;
        let copy = self.heap.copy(at, len)?;
        self.put_in_table(place, copy, len)?;
        self.heap.free(at, len)?;
        Ok(Some(copy))
    }

    /// Points a table key at a new block of `len` bytes. Frees the block on error.
    pub(super) fn put_in_table(&mut self, place: u64, at: Offset, len: usize) -> Result<()> {
        let put = self
            .own_table(table::BLOCKS)
            .and_then(|tree| StateTree::insert(&mut self.heap, tree, &[place], &[at]));
        if put.is_err() {
            self.heap.free(at, len)?;
        }
        put.map(drop)
    }

    /// Removes an owned block from the table and frees it.
    pub(super) fn take_from_table(&mut self, place: u64, at: Offset) -> Result<()> {
        let tree = self.own_table(table::BLOCKS)?;
        StateTree::remove(&mut self.heap, tree, &[place])?;
        let tree = self.own_table(table::UNSETTLED)?;
        PendingWorkTree::remove(&mut self.heap, tree, &[place])?;
        self.heap.free(at, state_len(&self.heap.mem, at)?)
    }

    /// Makes a database's root block writable, copying or creating it if needed.
    pub(crate) fn own_block(&mut self, db: Db) -> Result<Offset> {
        match &self.entered {
            Some(entered) if entered.db == db => Ok(entered.at),
            _ => match self.own_state(table_key(db))? {
                Some(at) => Ok(at),
                None => self.make_block(db, Role::Plain, b""),
            },
        }
    }

    fn make_block(&mut self, db: Db, role: Role, name: &[u8]) -> Result<Offset> {
        let len = fixed_len(db) + name.len();
        let at = self.heap.make(kind::DATABASE, role as u8, (len - state::LEN) as u32, len)?;
        self.heap.set(Cell::new(at, state::NUMBER), db.0)?;
        self.heap.mem.store(at + fixed_len(db) as u64, name)?;
        self.put_in_table(table_key(db), at, len)?;
        self.mark_classic(db, true)?;
        self.index_member(db)?;
        self.update_totals(db, TableSums::default(), self.view().db_totals(db)?)?;
        Ok(at)
    }

    /// Records in the data root whether one of the databases 0 to 15 has a root block. The root
    /// must be owned.
    fn mark_classic(&mut self, db: Db, has_block: bool) -> Result<()> {
        if db.is_in_table() {
            return Ok(());
        }
        let (cell, bit) = (Cell::new(self.root, root::TABLE), 1 << db.0 << OFFSET_BITS);
        let others = self.heap.get(cell)? & !bit;
        self.heap.set(cell, if has_block { others | bit } else { others })
    }

    /// Applies the change in a database's totals to the table and to its family.
    pub(super) fn update_totals(
        &mut self,
        db: Db,
        before: TableSums,
        after: TableSums,
    ) -> Result<()> {
        if before == after {
            return Ok(());
        }
        let table = self.own_table(0)?.at;
        let changes = before.to_words().into_iter().zip(after.to_words());
        for (word, (before, after)) in TableSums::WORDS.into_iter().zip(changes) {
            self.add_to(Cell::new(table, word), after.wrapping_sub(before))?;
        }
        if db.member() == 0 {
            return Ok(());
        }
        if (before.keys, before.expires) != (after.keys, after.expires)
            && self.view().is_named(db)?
            && self.view().is_indexed(db)?
        {
            self.resize_named(db, before, after)?;
        }
        let word = |sums: TableSums| (sums.databases + sums.snapshots) << OFFSET_BITS | sums.bytes;
        let first = self.own_block(db.family())?;
        self.add_to(Cell::new(first, state::RELATIVES), word(after).wrapping_sub(word(before)))
    }

    pub(super) fn add_to(&mut self, cell: Cell, more: u64) -> Result<()> {
        let sum = self.heap.get(cell)?.wrapping_add(more);
        self.heap.set(cell, sum)
    }

    /// Deletes a database if it has no keys, name, rules or relatives.
    ///
    /// # Errors
    /// As [`Store::delete_db`].
    pub fn delete_db_if_unused(&mut self, db: Db) -> Result<()> {
        let view = self.view().with_cached_db(db);
        let is_plain = |facts: DbInfo| {
            facts.role == Role::Plain && facts.name.is_empty() && facts.rules == Default::default()
        };
        let is_nothing = db.is_in_table()
            && view.is_empty(db)
            && view.is_empty(db.derived())
            && view.block_word(db, state::RELATIVES)? == 0
            && view.db_info(db)?.is_some_and(is_plain);
        if is_nothing { self.delete_db(db) } else { Ok(()) }
    }

    /// Deletes a database and its rules in O(1). A family's first database must be deleted after
    /// its relatives.
    ///
    /// # Errors
    /// [`StoreError::Full`] when even the reserve is exhausted; [`StoreError::Corrupt`].
    pub fn delete_db(&mut self, db: Db) -> Result<()> {
        if self.view().block_of(db)?.is_none() {
            return if db.is_in_table() { Ok(()) } else { self.drop_db(db) };
        }
        let before = self.view().db_totals(db)?;
        self.set_file_bytes(db, 0)?;
        self.unindex_member(db)?;
        self.discard_state(db)?;
        self.set_due(db, None)?;
        let at = self.own_block(db)?;
        self.take_from_table(table_key(db), at)?;
        self.mark_classic(db, false)?;
        self.update_totals(db, before, TableSums::default())?;
        if db.member() > 0 { self.delete_db_if_unused(db.family()) } else { Ok(()) }
    }

    /// Deletes all databases but the hidden one, with their rules and relatives, in O(1).
    ///
    /// # Errors
    /// As [`Store::delete_db`].
    pub fn delete_all_dbs(&mut self) -> Result<()> {
        let since: Vec<u64> =
            Db::classic().map(|db| self.view().shared_upto(db)).collect::<Result<_>>()?;
        if self.root != 0 && self.heap.get(Cell::new(self.root, root::TABLE))? != 0 {
            let cell = Cell::new(self.own_root()?, root::TABLE);
            self.drop_tree(DropList::LIVE, self.heap.get(cell)? & OFFSET_MASK, dropped::TABLE)?;
            self.heap.set(cell, 0)?;
        }
        // The drop list is processed newest first. Queue these databases after the table, so that
        // they are freed before the forks they descend from.
        for (db, since) in Db::classic().zip(since) {
            self.drop_row(db.derived(), since)?;
            self.drop_row(db, since)?;
        }
        Ok(())
    }

    /// Writes a database's metadata. An existing root block keeps its role and name.
    ///
    /// # Errors
    /// [`StoreError::TooLong`] for the name; as [`Store::delete_db`].
    pub fn put_db_info(&mut self, db: Db, facts: &DbInfo) -> Result<()> {
        if facts.name.len() > state::NAME_MAX {
            return Err(StoreError::TooLong {
                what: "the name of a snapshot",
                len_bytes: facts.name.len() as u64,
                max_bytes: state::NAME_MAX as u64,
            });
        }
        let at = match self.own_state(table_key(db))? {
            Some(at) => at,
            None => self.make_block(db, facts.role, &facts.name)?,
        };
        let before = self.view().db_totals(db)?;
        let has_new_owner =
            db.member() >= Db::CLASSIC && self.view().owner(db)?.member() != facts.next_member;
        if has_new_owner {
            self.unindex_member(db)?;
        }
        for (word, value) in facts.words() {
            self.heap.set(Cell::new(at, word), value)?;
        }
        if has_new_owner {
            self.index_member(db)?;
        }
        self.update_totals(db, before, self.view().db_totals(db)?)
    }

    /// Updates the last-used time of a database with a root block. Returns its TTL in ms, or 0.
    ///
    /// # Errors
    /// As [`Store::delete_db`].
    pub fn touch_db(&mut self, db: Db, now_ms: u64) -> Result<u64> {
        let Some(at) = self.own_state(table_key(db))? else { return Ok(0) };
        self.heap.set(Cell::new(at, state::USED_MS), now_ms)?;
        self.heap.get(Cell::new(at, state::TTL_MS))
    }

    /// Moves a database's due time to `due_ms`, unless it is already earlier.
    ///
    /// # Errors
    /// As [`Store::delete_db`].
    pub fn set_due_if_earlier(&mut self, db: Db, due_ms: u64) -> Result<()> {
        match self.view().block_word(db, state::DUE_MS)? {
            was_ms if was_ms != 0 && was_ms <= due_ms.max(1) => Ok(()),
            _ => self.set_due(db, Some(due_ms)),
        }
    }

    /// Sets or clears the due time of a database with a root block.
    ///
    /// # Errors
    /// As [`Store::delete_db`].
    pub fn set_due(&mut self, db: Db, due_ms: Option<u64>) -> Result<()> {
        let due_ms = due_ms.map_or(0, |due_ms| due_ms.max(1));
        let was_ms = self.view().block_word(db, state::DUE_MS)?;
        if was_ms == due_ms {
            return Ok(());
        }
        let Some(at) = self.own_state(table_key(db))? else { return Ok(()) };
        let tree = self.own_table(table::DUE)?;
        if due_ms != 0 {
            DueTree::insert(&mut self.heap, tree, &[due_ms, db.0], &[])?;
        }
        if was_ms != 0 {
            DueTree::remove(&mut self.heap, tree, &[was_ms, db.0])?;
        }
        self.heap.set(Cell::new(at, state::DUE_MS), due_ms)
    }

    /// Queues background work for a table key.
    pub(super) fn queue_fork_work(&mut self, place: u64) -> Result<()> {
        let tree = self.own_table(table::UNSETTLED)?;
        PendingWorkTree::insert(&mut self.heap, tree, &[place], &[]).map(drop)
    }
}
