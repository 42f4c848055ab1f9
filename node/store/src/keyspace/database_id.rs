//! Database identifiers.

use cairn_protocol::database;

/// The flag bit of the hidden database that holds another database's derived data.
const DERIVED: u64 = 1 << 63;

/// Identifies a [numbered](database) database, the hidden staging database, or a database's derived
/// data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Db(pub u64);

impl std::fmt::Display for Db {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            Db::STAGE => f.write_str("the hidden database"),
            db if db.is_derived() => write!(f, "the derived data of {}", db.of_keys()),
            Db(number) => write!(f, "database {number}"),
        }
    }
}

impl Db {
    /// Number of databases whose rows are in the root block.
    pub const CLASSIC: u64 = database::CLASSIC;
    /// The hidden database that holds staged arguments.
    pub const STAGE: Db = Db(database::STAGE);

    /// Iterates over databases 0 to 15.
    pub fn classic() -> impl DoubleEndedIterator<Item = Db> + Clone {
        (0..Self::CLASSIC).map(Db)
    }

    /// The databases that every pool has rows for: 0 to 15, their derived data, and the staging
    /// database.
    pub fn fixed() -> impl DoubleEndedIterator<Item = Db> {
        Db::classic().chain([Db::STAGE]).chain(Db::classic().map(Db::derived))
    }

    /// The hidden database for this one's derived data, such as indexes. It is flushed and swapped
    /// along with the keys.
    #[must_use]
    pub const fn derived(self) -> Db {
        Db(self.0 | DERIVED)
    }

    /// Whether this database holds derived data.
    pub const fn is_derived(self) -> bool {
        self.0 & DERIVED != 0
    }

    /// Returns the database that this one is derived from, or `self` if it is not derived.
    #[must_use]
    pub const fn of_keys(self) -> Db {
        Db(self.0 & !DERIVED)
    }

    /// Returns the first database of this database's family.
    #[must_use]
    pub const fn family(self) -> Db {
        Db(database::family(self.0))
    }

    /// Returns this database's member number within its family.
    pub const fn member(self) -> u64 {
        database::member(self.of_keys().0)
    }

    /// Returns the database numbered `member` in the same family.
    #[must_use]
    pub const fn relative(self, member: u64) -> Db {
        Db(database::relative(self.0, member))
    }

    /// Whether this database belongs to a tenant.
    #[inline]
    pub const fn belongs_to_tenant(self) -> bool {
        database::tenant(self.0).is_some()
    }

    /// Whether this database's rows (tree roots and counts) are in its own root block, rather than
    /// in the pool's root.
    #[inline]
    pub const fn is_in_table(self) -> bool {
        database::is_extended(self.of_keys().0)
    }

    /// Whether all keys are in one trie, rather than one per slot. This is uniform within a family,
    /// so that its members can share blocks.
    #[inline]
    pub const fn is_flat(self) -> bool {
        database::is_extended(self.family().0)
    }
}
