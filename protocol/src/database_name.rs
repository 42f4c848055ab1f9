//! The names of databases and branches, as clients write them: `ada`, `ada/run1`, `4711/run1`,
//! `/run1`, and `@acme:ada` for the database `ada` of the tenant `acme`.

use crate::database::{self, CLASSIC, MEMBERS};
use crate::error::WireError;
use crate::slot::slot_of;

/// Maximum length of a database or branch name.
pub const NAME_BYTES_MAX: usize = 128;
/// The rule for names, for error messages.
pub const NAME_RULE: &str =
    r#"1 to 128 bytes of UTF-8 without spaces, control characters or any of /\,"(){}"#;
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
    /// The name of a database in that family, which is a tenant's.
    pub database: Option<&'a [u8]>,
    /// The name of a branch.
    pub branch: Option<&'a [u8]>,
}

impl<'a> DatabaseName<'a> {
    /// Parses a name. Returns `None` for a plain number or an invalid name.
    #[must_use]
    pub fn parse(text: &'a [u8]) -> Option<DatabaseName<'a>> {
        let mut parts = text.splitn(2, |byte| *byte == b'/');
        let (first, branch) = (parts.next()?, parts.next());
        let (first, database) = split_tenant(first);
        let family = match first {
            name if is_valid_database_name(name) => Family::Named(name),
            _ if branch.is_none() => return None,
            b"" => Family::Current,
            number => Family::Number(database::parse(number, CLASSIC).ok()?),
        };
        let is_valid = branch.is_none_or(is_valid_branch_name) && database.is_none_or(is_creatable);
        is_valid.then_some(DatabaseName { family, database, branch })
    }

    /// Returns the name as meant by a user with this home. A tenant's names are its own.
    #[must_use]
    pub fn in_home(self, home: Option<u64>) -> DatabaseName<'a> {
        match (self.family, home.and_then(database::tenant)) {
            (Family::Named(name), Some(tenant)) if tenant_in(name).is_none() => {
                DatabaseName { family: Family::Number(tenant), database: Some(name), ..self }
            }
            _ => self,
        }
    }

    /// Resolves the family number, given the user's home and the `current` database.
    ///
    /// # Errors
    /// If the family is given by name, returns that name for the caller to look up.
    pub fn family_number(&self, home: Option<u64>, current: u64) -> Result<u64, &'a [u8]> {
        self.start(home, current).map(database::family)
    }

    /// Returns the family member from which the rest of the name is resolved. It matters in a
    /// tenant, where each named database has its own branches.
    ///
    /// # Errors
    /// As [`DatabaseName::family_number`].
    pub fn start(&self, home: Option<u64>, current: u64) -> Result<u64, &'a [u8]> {
        let start = |db| if database::tenant(db).is_some() { db } else { database::family(db) };
        match self.in_home(home).family {
            Family::Current => Ok(start(current)),
            Family::Number(db) => Ok(start(database::resolve_in_home(home, db))),
            Family::Named(name) => Err(name),
        }
    }
}

/// Splits `@acme:ada` into `@acme` and `ada`. Other names are returned whole.
#[must_use]
pub fn split_tenant(name: &[u8]) -> (&[u8], Option<&[u8]>) {
    match tenant_in(name).and_then(|_| name.iter().position(|byte| *byte == b':')) {
        Some(colon) => (&name[..colon], Some(&name[colon + 1..])),
        None => (name, None),
    }
}

/// Whether a name may contain `character`. The others separate names and ACL rules, or are
/// invisible. Replicas must agree, so this uses none of the compiler's Unicode tables.
#[must_use]
pub const fn is_name_character(character: char) -> bool {
    !matches!(
        character,
        '\0'..=' ' | '/' | '\\' | ',' | '"' | '(' | ')' | '{' | '}' | '\x7f'..='\u{a0}'
            | '\u{1680}' | '\u{2000}'..='\u{200b}' | '\u{200e}' | '\u{200f}'
            | '\u{2028}'..='\u{202f}' | '\u{205f}'..='\u{206f}' | '\u{3000}' | '\u{feff}'
    )
}

/// Whether `name` is a valid branch name. Valid names need no quoting in ACL rules.
#[must_use]
pub fn is_valid_branch_name(name: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && str::from_utf8(name).is_ok_and(|text| text.chars().all(is_name_character))
}

/// Whether `name` is valid without [`ExtendedNames`](crate::compat::Rule::ExtendedNames).
#[must_use]
pub fn is_basic_name(name: &[u8]) -> bool {
    let is_allowed = |byte: &u8| {
        byte.is_ascii_alphanumeric()
            || matches!(byte, b'_' | b'-' | b'.' | b':' | b'@' | b'+' | b'=')
    };
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_allowed)
}

/// Whether `name` is a valid database name. It must contain a letter or a non-ASCII character, to
/// distinguish it from a number.
#[must_use]
pub fn is_valid_database_name(name: &[u8]) -> bool {
    is_valid_branch_name(name) && name.iter().any(|it| it.is_ascii_alphabetic() || !it.is_ascii())
}

/// Whether a client can create a database of this name.
#[must_use]
pub fn is_creatable(name: &[u8]) -> bool {
    is_valid_database_name(name) && tenant_in(name).is_none()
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
            ("auth0|123", Family::Named(b"auth0|123"), None),
            ("李/o'b", Family::Named("李".as_bytes()), Some(b"o'b")),
            ("/x", Family::Current, Some(b"x")),
        ] {
            let wanted = DatabaseName { family, database: None, branch };
            assert_eq!(DatabaseName::parse(text.as_bytes()), Some(wanted));
        }
        for text in
            ["", "7", "-1", "1.5", "a b", "{a}", "a/", "/", "a/b/c", "-1/x", &"a".repeat(129)]
        {
            assert_eq!(DatabaseName::parse(text.as_bytes()), None, "{text}");
        }
        for text in
            [&b"a\xff"[..], b"a,b", b"a)", "a\u{202e}".as_bytes(), b"@a:", b"@a:1", b"@a:@b"]
        {
            assert_eq!(DatabaseName::parse(text), None, "{}", text.escape_ascii());
        }
    }
}
