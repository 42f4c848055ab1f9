//! A tenant's named databases: plain members of its family whose root block has a name.

use cairn_protocol::database::{self, MEMBERS};

use super::{DbInfo, cursor_of};
use crate::error::Result;
use crate::keyspace::{Db, View};
use crate::layout::pool::state;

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
        self.members_where(db, |member, view| Ok(view.owner(member)? == owner))
    }

    /// Returns the named databases of `db`'s tenant.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn named_databases(&self, db: Db) -> Result<Vec<(Db, DbInfo)>> {
        self.members_where(db, |member, view| view.is_named(member))
    }

    /// Finds a named database of `db`'s tenant, by a scan of the family.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn named_database(&self, db: Db, name: &[u8]) -> Result<Option<Db>> {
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
}
