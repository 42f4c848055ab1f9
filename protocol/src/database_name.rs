//! The names of databases and branches, as clients write them: `ada`, `ada/run1`, `4711/run1` and `/run1`.

use crate::database::{self, CLASSIC, MEMBERS};
use crate::error::WireError;
use crate::slot::slot_of;

/// The longest name of a database, and of a branch.
pub const NAME_BYTES_MAX: usize = 128;
/// The member that stands for a branch whose name was not found. No family gives this number.
pub const NO_BRANCH: u64 = MEMBERS - 1;
/// The refusal of that member.
pub const NO_SUCH_BRANCH: WireError = WireError::Static(
    "NOSUCHDB the database has no branch of that name: CAIRN.DB BRANCH NAME makes one",
);
/// The refusal of an unknown name by a command that begins no database.
pub const NO_SUCH_NAME: WireError = WireError::Static(
    "NOSUCHDB no database has that name here: write to it first; a branch is written database/branch, or /branch",
);

/// The refusal of any name while a node of the cluster has an older engine.
pub const NOT_UPGRADED: WireError = WireError::Static(
    "ERR databases can have names once all nodes of the cluster run this version",
);

/// The part of a name before its slash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family<'a> {
    /// Nothing: the family of the database in which the command is executed.
    Current,
    /// A number, as the client's user knows it.
    Number(u64),
    /// A name.
    Named(&'a [u8]),
}

/// An argument that names a database otherwise than by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseName<'a> {
    /// Its family.
    pub family: Family<'a>,
    /// The name of a branch in that family.
    pub branch: Option<&'a [u8]>,
}

impl<'a> DatabaseName<'a> {
    /// None for a number, and for a text that is no name.
    #[must_use]
    pub fn parse(text: &'a [u8]) -> Option<DatabaseName<'a>> {
        let mut parts = text.splitn(2, |byte| *byte == b'/');
        let (first, branch) = (parts.next()?, parts.next());
        let family = match first {
            name if is_of_database(name) => Family::Named(name),
            _ if branch.is_none() => return None,
            b"" => Family::Current,
            number => Family::Number(database::parse(number, CLASSIC).ok()?),
        };
        branch.is_none_or(is_of_branch).then_some(DatabaseName { family, branch })
    }

    /// The family's number for a user with that home, in the database `current`.
    ///
    /// # Errors
    /// The name that has to be looked up for that.
    pub fn family_number(&self, home: Option<u64>, current: u64) -> Result<u64, &'a [u8]> {
        match self.family {
            Family::Current => Ok(database::family(current)),
            Family::Number(db) => Ok(database::family(database::seen_from(home, db))),
            Family::Named(name) => Err(name),
        }
    }
}

/// Whether a branch may have that name. Its bytes need no quotes in a shell, a URL's path or a user's rules.
#[must_use]
pub fn is_of_branch(name: &[u8]) -> bool {
    let is_allowed = |byte: &u8| {
        byte.is_ascii_alphanumeric()
            || matches!(byte, b'_' | b'-' | b'.' | b':' | b'@' | b'+' | b'=')
    };
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_allowed)
}

/// Whether a database may. The letter tells a name from a number.
#[must_use]
pub fn is_of_database(name: &[u8]) -> bool {
    is_of_branch(name) && name.iter().any(u8::is_ascii_alphabetic)
}

/// The name of a tenant's database: `@acme` for the tenant `acme`.
#[must_use]
pub fn of_tenant(tenant: &[u8]) -> Vec<u8> {
    [b"@", tenant].concat()
}

/// The tenant that such a name stands for.
#[must_use]
pub fn tenant_in(name: &[u8]) -> Option<&[u8]> {
    name.strip_prefix(b"@")
}

/// The database that stands for a name until that has a number.
#[must_use]
pub fn placeholder(name: &[u8]) -> u64 {
    database::placeholder(slot_of(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_told_from_numbers_and_from_nonsense() {
        for (text, family, branch) in [
            ("7a@b.c", Family::Named(b"7a@b.c"), None),
            ("ada/1", Family::Named(b"ada"), Some(&b"1"[..])),
            ("4711/x", Family::Number(4711), Some(b"x")),
            ("/x", Family::Current, Some(b"x")),
        ] {
            assert_eq!(DatabaseName::parse(text.as_bytes()), Some(DatabaseName { family, branch }));
        }
        for text in
            ["", "7", "-1", "1.5", "a b", "{a}", "a/", "/", "a/b/c", "-1/x", &"a".repeat(129)]
        {
            assert_eq!(DatabaseName::parse(text.as_bytes()), None, "{text}");
        }
    }
}
