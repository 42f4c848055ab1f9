//! The names of databases and branches, as clients write them: `ada`, `ada/run1`, `4711/run1` and `/run1`.

use crate::database::{self, CLASSIC, MEMBERS};
use crate::error::WireError;
use crate::slot::slot_of;

/// Maximum length of a database or branch name.
pub const NAME_BYTES_MAX: usize = 128;
/// Sentinel member index for a branch name that was not found. Never allocated.
pub const NO_BRANCH: u64 = MEMBERS - 1;
/// The error for an unknown branch name.
pub const NO_SUCH_BRANCH: WireError = WireError::Static(
    "NOSUCHDB the database has no branch of that name: CAIRN.DB BRANCH NAME makes one",
);
/// The error for an unknown name in a command that does not create a database.
pub const NO_SUCH_NAME: WireError = WireError::Static(
    "NOSUCHDB no database has that name here: write to it first; a branch is written database/branch, or /branch",
);

/// The error for any name while some node of the cluster runs an older engine.
pub const NOT_UPGRADED: WireError = WireError::Static(
    "ERR databases can have names once all nodes of the cluster run this version",
);

/// The part of a name before its slash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family<'a> {
    /// Empty: the family of the command's current database.
    Current,
    /// A user-visible database number.
    Number(u64),
    /// A database name.
    Named(&'a [u8]),
}

/// A database argument other than a plain number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseName<'a> {
    /// The database family: the part before the slash.
    pub family: Family<'a>,
    /// The name of a branch in that family.
    pub branch: Option<&'a [u8]>,
}

impl<'a> DatabaseName<'a> {
    /// Parses a name. Returns `None` for a plain number or an invalid name.
    #[must_use]
    pub fn parse(text: &'a [u8]) -> Option<DatabaseName<'a>> {
        let mut parts = text.splitn(2, |byte| *byte == b'/');
        let (first, branch) = (parts.next()?, parts.next());
        let family = match first {
            name if is_valid_database_name(name) => Family::Named(name),
            _ if branch.is_none() => return None,
            b"" => Family::Current,
            number => Family::Number(database::parse(number, CLASSIC).ok()?),
        };
        branch.is_none_or(is_valid_branch_name).then_some(DatabaseName { family, branch })
    }

    /// Resolves the family number, given the user's home and the `current` database.
    ///
    /// # Errors
    /// If the family is given by name, returns that name for the caller to look up.
    pub fn family_number(&self, home: Option<u64>, current: u64) -> Result<u64, &'a [u8]> {
        match self.family {
            Family::Current => Ok(database::family(current)),
            Family::Number(db) => Ok(database::family(database::resolve_in_home(home, db))),
            Family::Named(name) => Err(name),
        }
    }
}

/// Whether `name` is a valid branch name. Valid names need no quoting in a shell, a URL path or ACL
/// rules.
#[must_use]
pub fn is_valid_branch_name(name: &[u8]) -> bool {
    let is_allowed = |byte: &u8| {
        byte.is_ascii_alphanumeric()
            || matches!(byte, b'_' | b'-' | b'.' | b':' | b'@' | b'+' | b'=')
    };
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_allowed)
}

/// Whether `name` is a valid database name. It must contain a letter, to distinguish it from a
/// number.
#[must_use]
pub fn is_valid_database_name(name: &[u8]) -> bool {
    is_valid_branch_name(name) && name.iter().any(u8::is_ascii_alphabetic)
}

/// Returns the name of a tenant's database: `@acme` for the tenant `acme`.
#[must_use]
pub fn of_tenant(tenant: &[u8]) -> Vec<u8> {
    [b"@", tenant].concat()
}

/// Returns the tenant of a database name such as `@acme`.
#[must_use]
pub fn tenant_in(name: &[u8]) -> Option<&[u8]> {
    name.strip_prefix(b"@")
}

/// Returns the placeholder database for a name that has no number yet.
#[must_use]
pub fn placeholder(name: &[u8]) -> u64 {
    database::placeholder(slot_of(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_rejects_numbers_and_invalid_names() {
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
