//! Identifies a database by number or name.

use std::sync::Arc;

use cairn_protocol::database::CLASSIC;
use cairn_protocol::database_name::{DatabaseName, is_name_character, placeholder};
use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::slot_map::Unit;

/// Identifies a database, branch or snapshot. Converts from numbers and strings.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DatabaseId {
    /// A database number.
    Number(u64),
    /// A name such as `ada`, or `ada/run1` for a branch. Only Cairn supports named databases.
    Name(Arc<str>),
}

impl DatabaseId {
    /// Returns the database for an external ID, such as a user's: `id:` and the ID, with characters
    /// that a name cannot contain percent-encoded. No ID selects a number, a branch or a tenant.
    /// The server rejects a result above 128 bytes.
    pub fn from_id(id: impl std::fmt::Display) -> Self {
        let mut name = String::from("id:");
        for character in id.to_string().chars() {
            if is_name_character(character) && character != '%' {
                name.push(character);
            } else {
                name.extend(character.to_string().bytes().map(|byte| format!("%{byte:02X}")));
            }
        }
        Self::Name(name.into())
    }

    /// Calls `take` with the id formatted as a command argument.
    pub(crate) fn with_text<T>(&self, take: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Self::Number(number) => take(IntText::unsigned(*number).as_bytes()),
            Self::Name(name) => take(name.as_bytes()),
        }
    }

    /// Returns the migration unit whose leader should get the commands on `key` of this database.
    pub(crate) fn unit(&self, key: &[u8]) -> Option<Unit> {
        match self {
            // A sharded database's slots are with those of database 0. CLUSTER SLOTS does not locate
            // an unsharded one, for which any node is as good a guess as another.
            Self::Number(0..CLASSIC) => Some(Unit::of(0, key)),
            Self::Number(number) => Some(Unit::of(*number, key)),
            Self::Name(name) => {
                let family = DatabaseName::parse(name.as_bytes())?.family_number(None, 0);
                Some(Unit::of_family(family.unwrap_or_else(placeholder)))
            }
        }
    }

    /// Resolves a relative name such as `/run1` against the family of `current`.
    pub(crate) fn resolve_relative(self, current: impl FnOnce() -> Self) -> Self {
        match &self {
            Self::Name(branch) if branch.starts_with('/') => match current() {
                Self::Number(number) => format!("{number}{branch}").into(),
                Self::Name(name) => {
                    format!("{}{branch}", name.split('/').next().unwrap_or_default()).into()
                }
            },
            _ => self,
        }
    }
}

impl From<u64> for DatabaseId {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<&str> for DatabaseId {
    fn from(text: &str) -> Self {
        parse_u64(text.as_bytes()).map_or_else(|| Self::Name(text.into()), Self::Number)
    }
}

impl From<String> for DatabaseId {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_id_gives_a_name() {
        assert_eq!(DatabaseId::from_id(7), "id:7".into());
        assert_eq!(DatabaseId::from_id("@é/a b%\u{a0}"), "id:@é%2Fa%20b%25%C2%A0".into());
    }

    #[test]
    fn databases_that_can_be_sharded_are_routed_by_slot() {
        for db in [0, 1, 15] {
            assert_eq!(DatabaseId::Number(db).unit(b"foo"), Unit::new(12_182));
        }
        assert_eq!(DatabaseId::Number(42).unit(b"foo"), Some(Unit::of_family(42)));
    }
}
