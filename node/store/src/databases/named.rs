//! A tenant's named databases: plain members of its family whose root block has a name.

use cairn_protocol::database::{self, MEMBERS};

use super::member_index::{UNNAMED, size_classes, start_of};
use super::{DbInfo, MemberTree, cursor_of};
use crate::error::Result;
use crate::keyspace::{Db, View};
use crate::layout::pool::{state, table};

impl View<'_> {
    /// Returns the named database that `db` is, or descends from. For all others, this is the
    /// family's first database.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn owner(&self, db: Db) -> Result<Db> {
        if !db.belongs_to_tenant() || db.member() < Db::CLASSIC {
            return Ok(db.family());
        }
        if database::is_placeholder(db.0) {
            return Ok(db);
        }
        Ok(db.relative((self.block_word(db, state::MEMBERS)? >> 24) % MEMBERS))
    }

    /// Whether `db` is a tenant's named database.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn is_named(&self, db: Db) -> Result<bool> {
        Ok(db.member() >= Db::CLASSIC && self.owner(db)? == db)
    }

    /// Returns the family members that have the same [owner](View::owner) as `db`.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn with_same_owner(&self, db: Db) -> Result<Vec<(Db, DbInfo)>> {
        let owner = self.owner(db)?;
        if !self.is_indexed(db)? {
            return self.members_where(db, |member, view| Ok(view.owner(member)? == owner));
        }
        self.described(owner, self.members_in(db, owner.member()..owner.member() + 1)?)
    }

    /// Returns the members of `db`'s family, except for the named databases in the index, which
    /// [`View::sample_named`] finds.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn members_without_indexed_names(&self, db: Db) -> Result<Vec<(Db, DbInfo)>> {
        if !self.is_indexed(db)? {
            return self.family(db);
        }
        self.described(db.family(), self.members_in(db, UNNAMED)?)
    }

    /// Returns the metadata of `owner` and `members`, sorted by number.
    fn described(&self, owner: Db, mut members: Vec<Db>) -> Result<Vec<(Db, DbInfo)>> {
        members.push(owner);
        members.sort_unstable();
        let describe = |db| Ok(self.db_info(db)?.map(|info| (db, info)));
        members.into_iter().map(describe).filter_map(Result::transpose).collect()
    }

    /// Returns the named databases of `db`'s tenant.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn named_databases(&self, db: Db) -> Result<Vec<(Db, DbInfo)>> {
        self.members_where(db, |member, view| view.is_named(member))
    }

    /// Finds a named database of `db`'s tenant.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn named_database(&self, db: Db, name: &[u8]) -> Result<Option<Db>> {
        if !self.is_indexed(db)? {
            return self.scan_for_name(db, name);
        }
        let group = self.name_group(name);
        for member in self.members_in(db, group..group + 1)? {
            if let Some(at) = self.block_of(member)?
                && self.name_at(member, at)? == name
            {
                return Ok(Some(member));
            }
        }
        Ok(None)
    }

    fn scan_for_name(&self, db: Db, name: &[u8]) -> Result<Option<Db>> {
        let mut found = None;
        self.databases(cursor_of(db.relative(Db::CLASSIC)), &mut |member, view| {
            let Some(at) = view.block_of(member)?.filter(|_| member.family() == db.family()) else {
                return Ok(false);
            };
            found = (view.name_at(member, at)? == name && view.is_named(member)?).then_some(member);
            Ok(found.is_none())
        })?;
        Ok(found)
    }

    /// Returns the number of keys, and of keys with a TTL, in all indexed named databases.
    /// Corruption reads as 0; other table accesses report it.
    pub fn named_totals(&self) -> [u64; 2] {
        [table::NAMED_KEYS, table::NAMED_EXPIRES].map(|word| self.table_word(word).unwrap_or(0))
    }

    /// Whether an indexed named database of `db`'s tenant has a key, or a key with a TTL.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn has_named_keys(&self, db: Db, only_expiring: bool) -> Result<bool> {
        Ok(self.first_group(db, size_classes(only_expiring))?.is_some())
    }

    /// Draws about `count` of the indexed named databases of `db`'s tenant that have keys, or keys
    /// with a TTL. Each size class gets its share by keys, so a large database is found among
    /// thousands of small ones. Returns all if there are at most `all_upto`. Each comes with the
    /// number of databases that it represents.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn sample_named(
        &self,
        db: Db,
        only_expiring: bool,
        (count, all_upto): (u64, u64),
        seed: u64,
    ) -> Result<Vec<(Db, u64)>> {
        let (tree, all) = (self.table_word(table::MEMBERS)?, size_classes(only_expiring));
        let rank = |group| MemberTree::rank(self.mem, tree, &start_of(db, group));
        // Each class's first rank, its number of databases, and about its number of keys.
        let (mut classes, mut from) = (Vec::new(), all.start);
        while let Some(group) = self.first_group(db, from..all.end)? {
            let first = rank(group)?;
            let len = rank(group + 1)?.saturating_sub(first).max(1);
            classes.push((first, len, u128::from(len) << (group - all.start)));
            from = group + 1;
        }
        let takes_all = classes.iter().map(|(_, len, _)| len).sum::<u64>() <= all_upto;
        let all_keys: u128 = classes.iter().map(|(_, _, keys)| keys).sum();
        let mut sample = Vec::new();
        for (first, len, keys) in classes {
            let share = (keys * u128::from(count)).div_ceil(all_keys) as u64;
            let drawn = if takes_all { len } else { share.min(len) };
            for nth in 0..drawn {
                let rank = first + (seed % len + nth * len / drawn) % len;
                if let Some(([_, member], _, _)) = MemberTree::select(self.mem, tree, rank)? {
                    sample.push((db.relative(member % MEMBERS), len.div_ceil(drawn)));
                }
            }
        }
        Ok(sample)
    }
}
