//! Per-database metadata, and iteration over databases.

use cairn_protocol::database::MEMBERS;

use super::{
    DATABASE_FLAG, DueTree, StateTree, cursor_of, fixed_len, state_len, table_key, table_len,
};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset, head};
use crate::keyspace::{Db, View};
use crate::layout::pool::{OFFSET_BITS, OFFSET_MASK, root, state, table};
use crate::persist::Mem;

/// How a database was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// Created by a write, and removed when empty unless it has a name.
    #[default]
    Plain,
    /// Forked from another database. Exists until it is deleted.
    Branch,
    /// Like a branch, but read-only.
    Snapshot,
    /// A branch's merge base: its state when it was created or last merged. The base's database
    /// number is the branch's plus one, and its origin is the merge target. It is hidden from
    /// clients and excluded from totals.
    Base,
}

impl Role {
    /// Whether the database's keys never change, even by expiring.
    pub const fn is_frozen(self) -> bool {
        matches!(self, Role::Snapshot | Role::Base)
    }
}

/// A database's automatic snapshot schedule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Schedule {
    /// The period in seconds, below 2^22. 0 disables the schedule.
    pub seconds: u32,
    /// Number of these snapshots to keep, below 2^10.
    pub keep: u16,
}

impl Schedule {
    /// Encodes the schedule for the pool and the log.
    pub const fn to_bits(self) -> u32 {
        self.seconds << 10 | self.keep as u32
    }

    /// Decodes a schedule.
    pub const fn from_bits(bits: u32) -> Schedule {
        Schedule { seconds: bits >> 10, keep: (bits % (1 << 10)) as u16 }
    }

    /// Returns the start of the first period after `ms`, or `None` if there is no schedule.
    pub fn next_after(self, ms: u64) -> Option<u64> {
        ms.checked_add(1)?.checked_next_multiple_of(u64::from(self.seconds) * 1000)
    }
}

/// Operator settings for a database, stored here and enforced by the engine. 0 means unset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rules {
    /// Idle time after which the database is deleted.
    pub ttl_ms: u64,
    /// Memory limit for the family.
    pub limit_bytes: u64,
    /// Eviction policy for that limit.
    pub policy: u8,
    /// How many snapshots each database of the family keeps.
    pub keep: u16,
    /// The family's maximum number of branches plus one, so that 0 can mean unset.
    pub branches_below: u16,
    /// Automatic snapshot schedule.
    pub schedule: Schedule,
}

/// The metadata in a database's root block. Identical on all replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DbInfo {
    /// How it was created.
    pub role: Role,
    /// The name of a snapshot, a branch or a tenant's named database.
    pub name: Vec<u8>,
    /// The member of the family that a snapshot or a branch was made from. In a tenant's named
    /// database, 1 marks the name as vacant.
    pub origin: u64,
    /// Creation time of a snapshot or branch.
    pub created_ms: u64,
    /// The time of the last use that was replicated through the log.
    pub used_ms: u64,
    /// A branch's initial content size. Only growth beyond it counts against limits. In a merge
    /// base: the member number of the next [earlier one](View::saved_bases), or 0.
    pub inherited_bytes: u64,
    /// In a family's first database: the number to try for the next snapshot or branch. In a
    /// tenant's other databases: the member number of their [owner](View::owner).
    pub next_member: u64,
    /// The operator's rules.
    pub rules: Rules,
}

/// Totals for the databases that have no row in the root. Snapshots count only in `snapshots`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableSums {
    /// Number of databases.
    pub databases: u64,
    /// Number of snapshots, including those of databases 0 to 15.
    pub snapshots: u64,
    /// Number of keys.
    pub keys: u64,
    /// Keys with a TTL.
    pub expires: u64,
    /// Bytes charged to the memory limit.
    pub bytes: u64,
    /// Size of the derived data, including inherited data.
    pub derived_bytes: u64,
}

impl TableSums {
    /// Word index of each total in the table.
    pub(super) const WORDS: [usize; 6] = [
        table::DATABASES,
        table::SNAPSHOTS,
        table::KEYS,
        table::EXPIRES,
        table::BYTES,
        table::DERIVED_BYTES,
    ];

    /// Returns the field-wise saturating sum.
    #[must_use]
    pub fn and(self, other: TableSums) -> TableSums {
        let (own, other) = (self.to_words(), other.to_words());
        TableSums::of_words(std::array::from_fn(|at| own[at].saturating_add(other[at])))
    }

    fn of_words(
        [databases, snapshots, keys, expires, bytes, derived_bytes]: [u64; 6],
    ) -> TableSums {
        TableSums { databases, snapshots, keys, expires, bytes, derived_bytes }
    }

    pub(crate) fn to_words(self) -> [u64; 6] {
        [self.databases, self.snapshots, self.keys, self.expires, self.bytes, self.derived_bytes]
    }
}

/// Returns the role of the database whose root block is at `at`.
pub(super) fn role_at(mem: &Mem, at: Offset) -> Result<Role> {
    match head(mem, at)?.aux {
        0 => Ok(Role::Plain),
        1 => Ok(Role::Branch),
        2 => Ok(Role::Snapshot),
        3 => Ok(Role::Base),
        _ => Err(StoreError::corrupt("a database with an invalid role", at)),
    }
}

impl DbInfo {
    /// Encodes the metadata as (index, word) pairs of a root block.
    pub(super) fn words(&self) -> [(usize, u64); 7] {
        let Rules { ttl_ms, limit_bytes, policy, keep, branches_below, schedule } = self.rules;
        let counts = u64::from(keep) | u64::from(branches_below) << 16;
        [
            (state::USED_MS, self.used_ms),
            (state::CREATED_MS, self.created_ms),
            (state::TTL_MS, ttl_ms),
            (state::LIMIT_BYTES, limit_bytes),
            (state::INHERITED_BYTES, self.inherited_bytes),
            (state::MEMBERS, self.origin | self.next_member << 24 | u64::from(policy) << 48),
            (state::COUNTS, counts | u64::from(schedule.to_bits()) << 32),
        ]
    }
}

impl<'a> View<'a> {
    /// Returns the root's pointer to the database table.
    #[inline]
    pub(crate) fn table_pointer(&self) -> u64 {
        match self.root {
            0 => 0,
            // Opening the pool checked that the root is in bounds.
            root => self.mem.word(Cell::new(root, root::TABLE).at).unwrap_or(0),
        }
    }

    /// Reads a word of the database table, or returns 0 if there is no table or it ends earlier.
    pub(crate) fn table_word(&self, word: usize) -> Result<u64> {
        let at = self.table_pointer() & OFFSET_MASK;
        if at == 0 {
            return Ok(0);
        }
        self.mem.verify(self.root, root::LEN)?;
        let len = table_len(self.mem, at)?;
        self.mem.verify(at, len)?;
        if word * 8 < len { self.mem.word(Cell::new(at, word).at) } else { Ok(0) }
    }

    /// Cheaply checks whether a database may have a root block, without a table lookup. False for
    /// the staging database, and for any of the databases 0 to 15 that has none.
    #[inline]
    pub fn may_have_block(&self, db: Db) -> bool {
        match db.of_keys() {
            Db(classic @ ..Db::CLASSIC) => self.table_pointer() >> OFFSET_BITS >> classic & 1 == 1,
            db => db != Db::STAGE,
        }
    }

    /// The root block or fork at a table key.
    pub(crate) fn state_at(&self, place: u64) -> Result<Option<Offset>> {
        let found = StateTree::get(self.mem, self.table_word(table::BLOCKS)?, &[place])?;
        found.map(|[at]| state_len(self.mem, at).map(|_| at)).transpose()
    }

    /// Returns a database's root block, if it has one.
    #[inline]
    pub(crate) fn block_of(&self, db: Db) -> Result<Option<Offset>> {
        match self.known {
            (known, at) if known == db => Ok((at != 0).then_some(at)),
            _ if self.may_have_block(db) => self.state_at(table_key(db)),
            _ => Ok(None),
        }
    }

    /// Returns a view that caches one database's root block, for repeated access.
    #[must_use]
    #[inline]
    pub fn with_cached_db(self, db: Db) -> View<'a> {
        match self.block_of(db.of_keys()) {
            Ok(at) => View { known: (db.of_keys(), at.unwrap_or(0)), ..self },
            // The next access reports the corruption.
            Err(_) => self,
        }
    }

    /// Reads a word of a database's root block, or returns 0 if it has no root block.
    pub(crate) fn block_word(&self, db: Db, word: usize) -> Result<u64> {
        match self.block_of(db.of_keys())? {
            Some(at) => self.mem.word(Cell::new(at, word).at),
            None => Ok(0),
        }
    }

    /// The epoch of the fork that a database descends from; 0 without one. It differs between
    /// replicas.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the table is corrupt on the path to the database.
    pub fn shared_upto(&self, db: Db) -> Result<u64> {
        self.block_word(db, state::PARENT_EPOCH)
    }

    /// Returns a database's role, or `None` without a root block.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn role(&self, db: Db) -> Result<Option<Role>> {
        self.block_of(db)?.map(|at| role_at(self.mem, at)).transpose()
    }

    /// Returns a database's last-used time and TTL, or `None` without a root block.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn used_and_ttl_ms(&self, db: Db) -> Result<Option<(u64, u64)>> {
        let Some(at) = self.block_of(db)? else { return Ok(None) };
        let word = |index| self.mem.word(Cell::new(at, index).at);
        Ok(Some((word(state::USED_MS)?, word(state::TTL_MS)?)))
    }

    /// Returns a database's metadata, or `None` without a root block.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn db_info(&self, db: Db) -> Result<Option<DbInfo>> {
        let Some(at) = self.block_of(db)? else { return Ok(None) };
        let word = |index| self.mem.word(Cell::new(at, index).at);
        let (members, counts) = (word(state::MEMBERS)?, word(state::COUNTS)?);
        Ok(Some(DbInfo {
            role: role_at(self.mem, at)?,
            name: self.name_at(db, at)?.to_vec(),
            origin: members % MEMBERS,
            created_ms: word(state::CREATED_MS)?,
            used_ms: word(state::USED_MS)?,
            inherited_bytes: word(state::INHERITED_BYTES)?,
            next_member: (members >> 24) % MEMBERS,
            rules: Rules {
                ttl_ms: word(state::TTL_MS)?,
                limit_bytes: word(state::LIMIT_BYTES)?,
                policy: (members >> 48) as u8,
                keep: counts as u16,
                branches_below: (counts >> 16) as u16,
                schedule: Schedule::from_bits((counts >> 32) as u32),
            },
        }))
    }

    pub(super) fn name_at(&self, db: Db, at: Offset) -> Result<&'a [u8]> {
        let len = state_len(self.mem, at)?.saturating_sub(fixed_len(db));
        self.mem.bytes(at + fixed_len(db) as u64, len)
    }

    /// Returns a branch's [merge base](Role::Base). Branches created before engine version 4 have
    /// none.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn base_of(&self, branch: Db) -> Result<Option<(Db, DbInfo)>> {
        let base = branch.relative((branch.member() + 1) % MEMBERS);
        Ok(self.db_info(base)?.filter(|facts| facts.role == Role::Base).map(|facts| (base, facts)))
    }

    /// Returns a branch's earlier merge bases, newest first. They are kept for the origin's
    /// snapshots.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn saved_bases(&self, branch: Db) -> Result<Vec<(Db, DbInfo)>> {
        let (mut saved, mut newer) = (Vec::new(), MEMBERS);
        let mut next = self.base_of(branch)?.map_or(0, |(_, info)| info.inherited_bytes);
        while (1..newer).contains(&next)
            && let Some(info) = self.db_info(branch.relative(next))?
            && info.role == Role::Base
        {
            (newer, next) = (next, info.inherited_bytes);
            saved.push((branch.relative(newer), info));
        }
        Ok(saved)
    }

    /// Returns when a database next needs maintenance, if ever.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn due_ms(&self, db: Db) -> Result<Option<u64>> {
        Ok(Some(self.block_word(db, state::DUE_MS)?).filter(|due_ms| *due_ms > 0))
    }

    /// Returns a database's size, including its derived data.
    pub fn bytes_with_derived(&self, db: Db) -> u64 {
        let view = self.with_cached_db(db);
        view.content_bytes(db).saturating_add(view.content_bytes(db.derived()))
    }

    /// Returns a database's contribution to the table's totals.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn db_totals(&self, db: Db) -> Result<TableSums> {
        let view = self.with_cached_db(db);
        Ok(match view.role(db)? {
            Some(Role::Snapshot) => TableSums { snapshots: 1, ..TableSums::default() },
            Some(Role::Plain | Role::Branch) if db.is_in_table() => TableSums {
                databases: 1,
                snapshots: 0,
                keys: view.len(db),
                expires: view.expires(db),
                bytes: view
                    .bytes_with_derived(db)
                    .saturating_sub(view.block_word(db, state::INHERITED_BYTES)?),
                derived_bytes: view.content_bytes(db.derived()),
            },
            _ => TableSums::default(),
        })
    }

    /// Returns the number and accounted size of the relatives of a family's first database.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn relatives(&self, db: Db) -> Result<(u64, u64)> {
        let word = self.block_word(db.family(), state::RELATIVES)?;
        Ok((word >> OFFSET_BITS, word & OFFSET_MASK))
    }

    /// Returns the total content size of `db`'s family.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn family_bytes(&self, db: Db) -> Result<u64> {
        let view = self.with_cached_db(db.family());
        Ok(view.bytes_with_derived(db.family()).saturating_add(view.relatives(db)?.1))
    }

    /// Returns the table's totals. Corruption reads as 0; other table accesses report it.
    pub fn totals(&self) -> TableSums {
        if self.table_pointer() & OFFSET_MASK == 0 {
            return TableSums::default();
        }
        TableSums::of_words(TableSums::WORDS.map(|word| self.table_word(word).unwrap_or(0)))
    }

    /// Returns the number of user keys in all databases, excluding snapshots.
    pub fn all_keys(&self) -> u64 {
        Db::classic().map(|db| self.len(db)).fold(self.totals().keys, u64::saturating_add)
    }

    /// Visits the databases that have a root block, from a [cursor](cursor_of) on, until `visit`
    /// returns false. The view passed to it caches that database's root block.
    ///
    /// # Errors
    /// As [`View::shared_upto`]; any error from `visit`.
    pub fn databases(
        &self,
        cursor: u64,
        visit: &mut dyn FnMut(Db, &View<'a>) -> Result<bool>,
    ) -> Result<()> {
        let tree = self.table_word(table::BLOCKS)?;
        StateTree::visit(self.mem, tree, &[DATABASE_FLAG | cursor], &mut |_, &[at]| {
            let db = self.number_at(at)?;
            visit(db, &View { known: (db, at), ..*self })
        })
    }

    fn number_at(&self, at: Offset) -> Result<Db> {
        state_len(self.mem, at)?;
        let number = self.mem.word(Cell::new(at, state::NUMBER).at)?;
        match cairn_protocol::database::exists(number) {
            true => Ok(Db(number)),
            false => Err(StoreError::corrupt("a database with an invalid number", at)),
        }
    }

    /// Returns the first database at or after `cursor` that has a root block.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn database_from(&self, cursor: u64) -> Result<Option<Db>> {
        let tree = self.table_word(table::BLOCKS)?;
        let found = StateTree::seek(self.mem, tree, &[DATABASE_FLAG | cursor])?;
        found.map(|(_, [at])| self.number_at(at)).transpose()
    }

    /// Returns the next client-writable database: 0 to 15, then those in the table.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn database_after(&self, db: Db) -> Result<Option<Db>> {
        if db.0 + 1 < Db::CLASSIC {
            return Ok(Some(Db(db.0 + 1)));
        }
        let (from, mut next) = (if db.is_in_table() { cursor_of(db) + 1 } else { 0 }, None);
        self.databases(from, &mut |db, view| {
            next = (db.is_in_table() && !view.role(db)?.is_some_and(Role::is_frozen)).then_some(db);
            Ok(next.is_none())
        })?;
        Ok(next)
    }

    /// Returns the members of `db`'s family that have a root block, sorted by number.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn family(&self, db: Db) -> Result<Vec<(Db, DbInfo)>> {
        self.members_where(db, |_, _| Ok(true))
    }

    /// Returns the members of `db`'s family that pass `filter`, sorted by number.
    ///
    /// # Errors
    /// As [`View::shared_upto`]; any error from `filter`.
    pub(super) fn members_where(
        &self,
        db: Db,
        filter: impl Fn(Db, &View<'a>) -> Result<bool>,
    ) -> Result<Vec<(Db, DbInfo)>> {
        let mut members = Vec::new();
        self.databases(cursor_of(db.family()), &mut |member, view| {
            let is_related = member.family() == db.family();
            if is_related && filter(member, view)? {
                members.extend(view.db_info(member)?.map(|facts| (member, facts)));
            }
            Ok(is_related)
        })?;
        Ok(members)
    }

    /// Picks a random database with a root block.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn random_database(&self, seed: u64) -> Result<Option<Db>> {
        let tree = self.table_word(table::BLOCKS)?;
        let forks = StateTree::rank(self.mem, tree, &[DATABASE_FLAG])?;
        let count = StateTree::len(self.mem, tree)?.saturating_sub(forks);
        let found = StateTree::select(self.mem, tree, forks + seed % count.max(1))?;
        found.map(|(_, [at], _)| self.number_at(at)).transpose()
    }

    /// Returns up to `most` databases that are due at `now_ms`, earliest first.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn due_databases(&self, now_ms: u64, most: usize) -> Result<Vec<Db>> {
        let mut due = Vec::new();
        DueTree::visit(
            self.mem,
            self.table_word(table::DUE)?,
            &[0, 0],
            &mut |&[due_ms, db], _| {
                let is_due = due_ms <= now_ms && due.len() < most;
                due.extend(is_due.then_some(Db(db)));
                Ok(is_due)
            },
        )?;
        Ok(due)
    }
}
