//! An index of a tenant's databases by name, by owner and by size, so that work on one of its
//! thousands of named databases need not visit the others.
//!
//! A family is indexed once it gets a named database, or a snapshot or branch of one, under
//! [`Rule::MemberIndex`]. Other families are scanned, with the same results.

use std::ops::Range;

use cairn_protocol::compat::Rule;
use cairn_protocol::database::MEMBERS;

use super::{MemberTree, TableSums};
use crate::error::Result;
use crate::keyspace::{Db, View};
use crate::layout::pool::{member_group, table};
use crate::pool::Store;

/// The groups of the members that have no name of their own.
pub(super) const UNNAMED: Range<u64> = 0..MEMBERS;
/// The groups of the named databases.
const NAMED: Range<u64> = member_group::NAMES..member_group::END;

/// Returns the groups of the named databases that have keys, or keys with a TTL.
pub(super) fn size_classes(only_expiring: bool) -> Range<u64> {
    let first = if only_expiring { member_group::EXPIRES } else { member_group::KEYS };
    first..first + u64::from(u64::BITS)
}

/// Returns a named database's groups by size.
fn size_groups(totals: TableSums) -> [Option<u64>; 2] {
    [(false, totals.keys), (true, totals.expires)].map(|(only_expiring, count)| {
        Some(size_classes(only_expiring).start + u64::from(count.checked_ilog2()?))
    })
}

/// Returns the lowest key of a group in `db`'s family.
pub(super) fn start_of(db: Db, group: u64) -> [u64; 2] {
    [db.family().0 << 32 | group, 0]
}

fn entry(db: Db, group: u64) -> [u64; 2] {
    [start_of(db, group)[0], db.member()]
}

fn is_indexable(db: Db) -> bool {
    db.belongs_to_tenant() && db.member() > 0
}

impl View<'_> {
    pub(super) fn name_group(&self, name: &[u8]) -> u64 {
        NAMED.start + self.key(name).hash % (NAMED.end - NAMED.start)
    }

    /// Returns the first of `groups` that has a member of `db`'s family.
    pub(super) fn first_group(&self, db: Db, groups: Range<u64>) -> Result<Option<u64>> {
        let tree = self.table_word(table::MEMBERS)?;
        let found = MemberTree::seek(self.mem, tree, &start_of(db, groups.start))?;
        let found = found.filter(|(key, _)| *key < start_of(db, groups.end));
        Ok(found.map(|([key, _], _)| key - start_of(db, 0)[0]))
    }

    /// Whether `db`'s family is in the index.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn is_indexed(&self, db: Db) -> Result<bool> {
        Ok(db.belongs_to_tenant() && self.first_group(db, 0..member_group::END)?.is_some())
    }

    /// Returns the members of `db`'s family in `groups`, sorted by group and number.
    pub(super) fn members_in(&self, db: Db, groups: Range<u64>) -> Result<Vec<Db>> {
        let (tree, mut members) = (self.table_word(table::MEMBERS)?, Vec::new());
        MemberTree::visit(self.mem, tree, &start_of(db, groups.start), &mut |key, _| {
            let is_within = *key < start_of(db, groups.end);
            members.extend(is_within.then(|| db.relative(key[1] % MEMBERS)));
            Ok(is_within)
        })?;
        Ok(members)
    }

    /// Returns a member's group by name or owner, and its totals if it is a named database.
    fn listing(&self, db: Db) -> Result<(u64, TableSums)> {
        let view = self.with_cached_db(db);
        Ok(match view.block_of(db)? {
            Some(at) if view.is_named(db)? => {
                (view.name_group(view.name_at(db, at)?), view.db_totals(db)?)
            }
            _ => (view.owner(db)?.member(), TableSums::default()),
        })
    }

    /// Returns the entries that the index must have for a database with a root block.
    pub(crate) fn index_entries(&self, db: Db) -> Result<Vec<[u64; 2]>> {
        if !is_indexable(db) || !self.is_indexed(db)? {
            return Ok(Vec::new());
        }
        let (group, totals) = self.listing(db)?;
        let groups = size_groups(totals).into_iter().flatten().chain([group]);
        Ok(groups.map(|group| entry(db, group)).collect())
    }
}

impl Store {
    /// Adds a database with a root block to the index. The first brings in its family.
    pub(super) fn index_member(&mut self, db: Db) -> Result<()> {
        let view = self.view();
        let members = match is_indexable(db) {
            true if view.is_indexed(db)? => vec![db],
            true if self.supports(Rule::MemberIndex) && view.owner(db)? != db.family() => {
                view.family(db)?.into_iter().map(|(db, _)| db).collect()
            }
            _ => return Ok(()),
        };
        for db in members.into_iter().filter(|db| is_indexable(*db)) {
            let (group, totals) = self.view().listing(db)?;
            self.move_entry(db, None, Some(group))?;
            self.resize_named(db, TableSums::default(), totals)?;
        }
        Ok(())
    }

    /// Removes a database from the index, before its owner changes or its root block is deleted.
    pub(super) fn unindex_member(&mut self, db: Db) -> Result<()> {
        if !is_indexable(db) || !self.view().is_indexed(db)? {
            return Ok(());
        }
        let (group, totals) = self.view().listing(db)?;
        self.move_entry(db, Some(group), None)?;
        self.resize_named(db, totals, TableSums::default())
    }

    /// Applies the change in a named database's totals. Its entries move only when a count passes a
    /// power of two.
    pub(super) fn resize_named(
        &mut self,
        db: Db,
        before: TableSums,
        after: TableSums,
    ) -> Result<()> {
        let sums = [
            (table::NAMED_KEYS, after.keys.wrapping_sub(before.keys)),
            (table::NAMED_EXPIRES, after.expires.wrapping_sub(before.expires)),
        ];
        for (word, more) in sums.into_iter().filter(|(_, more)| *more != 0) {
            let sum = self.own_table(word)?;
            self.add_to(sum, more)?;
        }
        let mut moves = size_groups(before).into_iter().zip(size_groups(after));
        moves.try_for_each(|(from, to)| self.move_entry(db, from, to))
    }

    fn move_entry(&mut self, db: Db, from: Option<u64>, to: Option<u64>) -> Result<()> {
        if from == to {
            return Ok(());
        }
        let tree = self.own_table(table::MEMBERS)?;
        if let Some(group) = to {
            MemberTree::insert(&mut self.heap, tree, &entry(db, group), &[])?;
        }
        if let Some(group) = from {
            MemberTree::remove(&mut self.heap, tree, &entry(db, group))?;
        }
        Ok(())
    }
}
