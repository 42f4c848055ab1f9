//! Checks the database table: each block must belong to one database or fork, and the totals must
//! match.

use std::collections::BTreeMap;

use super::statistics::DatabaseShape;
use super::{Checker, TreeOwner};
use crate::Role;
use crate::databases::{
    DueTree, MemberTree, PendingWorkTree, StateTree, state_len, table_key, table_len,
};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset, expect, head};
use crate::keyspace::{Db, trees_of_row, word_of};
use crate::layout::pool::{OFFSET_MASK, btree, dropped, kind, root, state, table};

/// The walk's counts, to be compared with the table's sums.
#[derive(Default)]
struct Sums {
    totals: [u64; 6],
    due: u64,
    named_totals: [u64; 2],
    /// The entries that the index of members must have, and how many of them it lacks.
    indexed: u64,
    unindexed: u64,
    /// Per fork: the number of children not yet visited, and the XOR of their table keys.
    children: BTreeMap<u64, (u64, u64)>,
    /// Per family: the number of snapshots and branches not yet visited, and their bytes.
    relatives: BTreeMap<Db, (u64, u64)>,
}

impl Checker<'_> {
    pub(super) fn table(&mut self) -> Result<()> {
        let (mem, at) = (self.mem(), self.word(self.store.root, root::TABLE)? & OFFSET_MASK);
        if at == 0 {
            return Ok(());
        }
        expect(&mem, at, kind::TABLE, "the table of databases")?;
        self.reach(at, table_len(&mem, at)?)?;
        let members = self.store.view().table_word(table::MEMBERS)?;
        let trees = [table::BLOCKS, table::DUE, table::UNSETTLED].map(|word| self.word(at, word));
        let [blocks, due, unsettled] = trees;
        let (blocks, reach) = (blocks?, &mut |node| self.reach(node, btree::NODE_LEN));
        StateTree::check(&mem, blocks, reach)?;
        let due = DueTree::check(&mem, due?, reach)?;
        PendingWorkTree::check(&mem, unsettled?, reach)?;
        let indexed = MemberTree::check(&mem, members, reach)?;
        let mut sums = Sums::default();
        StateTree::visit(&mem, blocks, &[0], &mut |&[place], &[state]| {
            self.try_part(|walk| walk.state(place, state, &mut sums));
            Ok(true)
        })?;
        self.report.shape.totals = self.store.view().totals();
        for (is_mismatch, what) in [
            (sums.totals != self.report.shape.totals.to_words(), "sums"),
            (sums.named_totals != self.store.view().named_totals(), "sums of named databases"),
            (sums.indexed != indexed || sums.unindexed > 0, "index entries"),
            (sums.due != due, "due times"),
            (sums.children.values().any(|left| *left != (0, 0)), "fork children"),
            (sums.relatives.values().any(|left| *left != (0, 0)), "family members"),
        ] {
            if is_mismatch {
                self.report.problem(format!("the database table has incorrect {what}"));
            }
        }
        Ok(())
    }

    /// Checks a root block or fork, and the blocks that belong to it.
    fn state(&mut self, place: u64, at: Offset, sums: &mut Sums) -> Result<()> {
        let mem = self.mem();
        self.reach(at, state_len(&mem, at)?)?;
        let word = |index| mem.word(Cell::new(at, index).at);
        let (parent, since) = (word(state::PARENT)?, word(state::PARENT_EPOCH)?);
        match sums.children.get_mut(&parent) {
            Some((count, places)) => (*count, *places) = (count.wrapping_sub(1), *places ^ place),
            None if parent | since == 0 => {}
            None => return Err(StoreError::corrupt("a database whose fork is missing", at)),
        }
        self.dropping = true;
        for list in [word(state::LEFT)?, word(state::UNSORTED)?] {
            let what = dropped::PAGES | since << dropped::KIND_BITS;
            self.try_part(|walk| walk.walk_blocks(list, what, TreeOwner::Descendant));
        }
        self.dropping = false;
        if head(&mem, at)?.kind == kind::FORK {
            sums.children.insert(place, (word(state::CHILDREN)?, word(state::CHILDREN_XOR)?));
            let mut rows = [state::KEYS_ROW, state::DERIVED_ROW].into_iter();
            return rows.try_for_each(|row| self.descendant(Cell::new(at, row), since, None));
        }
        let db = Db(word(state::NUMBER)?);
        if !cairn_protocol::database::exists(db.0) || table_key(db) != place {
            return Err(StoreError::corrupt("a database stored under the wrong number", at));
        }
        self.count_database(db, sums)?;
        sums.due += u64::from(word(state::DUE_MS)? != 0);
        if db.is_in_table() {
            let keys = self.report.keys;
            self.database(at, state::DERIVED_ROW, db.derived())?;
            self.report.keys = keys;
            self.database(at, state::KEYS_ROW, db)?;
            if self.store.view().role(db)?.is_some_and(Role::is_frozen) {
                self.report.keys = keys;
            }
            (self.progress)(self.report.keys, self.total);
        }
        Ok(())
    }

    fn count_database(&mut self, db: Db, sums: &mut Sums) -> Result<()> {
        let view = self.store.view().with_cached_db(db);
        let tally = view.db_totals(db)?;
        for (sum, more) in sums.totals.iter_mut().zip(tally.to_words()) {
            *sum = sum.wrapping_add(more);
        }
        if view.is_named(db)? && view.is_indexed(db)? {
            let [keys, expires] = sums.named_totals;
            sums.named_totals =
                [keys.wrapping_add(tally.keys), expires.wrapping_add(tally.expires)];
        }
        for entry in view.index_entries(db)? {
            let found = MemberTree::get(view.mem, view.table_word(table::MEMBERS)?, &entry)?;
            sums.indexed += 1;
            sums.unindexed += u64::from(found.is_none());
        }
        if db.member() > 0 {
            let (count, bytes) = sums.relatives.entry(db.family()).or_default();
            *count = count.wrapping_sub(tally.databases + tally.snapshots);
            *bytes = bytes.wrapping_sub(tally.bytes);
        } else if view.relatives(db)? != (0, 0) {
            sums.relatives.insert(db, view.relatives(db)?);
        }
        Ok(())
    }

    /// Checks the blocks of a database's or fork's row that were born after epoch `since`.
    pub(super) fn descendant(&mut self, row: Cell, since: u64, db: Option<Db>) -> Result<()> {
        let mem = self.mem();
        for (tree, what) in trees_of_row(&mem, row)? {
            let what = what | since << dropped::KIND_BITS;
            self.try_part(|walk| walk.walk_blocks(tree, what, TreeOwner::Descendant));
        }
        let Some(db) = db else { return Ok(()) };
        let word = |index| mem.word(word_of(row, index).at);
        let (keys, deadlines, bytes) =
            (word(root::KEYS)?, word(root::EXPIRES)? & !root::UNLISTED, word(root::BYTES)?);
        self.report.keys = self.report.keys.wrapping_add(keys);
        self.report.shape.database(DatabaseShape { db, slots: 0, keys, deadlines, bytes });
        Ok(())
    }

    /// Checks that a block shared with an ancestor was already visited while checking a fork.
    pub(super) fn inherit(&mut self, at: Offset) -> Result<()> {
        let (slab, word, bit) = self.locate_bit(at)?;
        match slab.reached[word] & bit {
            0 => Err(StoreError::corrupt("a database block that belongs to no fork", at)),
            _ => Ok(()),
        }
    }
}
