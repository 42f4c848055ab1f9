//! Branch merges and per-key diffs.

use cairn_protocol::resp::Value;

use super::databases::{Other, command, command_about, with_other};
use crate::client::Client;
use crate::database_id::DatabaseId;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, unexpected};

/// Number of changes requested per call.
const CHANGES_PER_PAGE: u64 = 1000;

/// The side that wins conflicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Winner {
    /// The origin database, into which the branch is merged.
    Ours,
    /// The branch.
    Theirs,
}

/// The options of a merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MergeOptions {
    /// The side that wins conflicts. With `None`, any conflict fails the merge.
    pub winner: Option<Winner>,
    /// Do not treat identical changes on both sides as a conflict. Unsuitable for counters, since
    /// two equal increments would be merged into one.
    pub allow_equal: bool,
    /// Report the conflicts without changing anything.
    pub dry_run: bool,
    /// Delete the branch after the merge.
    pub forget: bool,
}

/// The result of a merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Merged {
    /// Number of keys added to the origin.
    pub added: u64,
    /// Number of keys whose value or expiry time changed.
    pub changed: u64,
    /// Number of keys removed from the origin.
    pub removed: u64,
    /// Total number of conflicts.
    pub conflict_count: u64,
    /// The first 1000 conflicts.
    pub conflicts: Vec<Conflict>,
}

/// An item that both sides have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The name of a key, or of an index.
    pub key: Vec<u8>,
    /// The kind of conflict: `key`, `field`, `member`, `path` or `index`.
    pub kind: String,
    /// The conflicting field, member or path.
    pub part: Option<Vec<u8>>,
}

/// The differences between two states of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChanges {
    /// The key's type in the other state, as reported by TYPE.
    pub old_type: String,
    /// The key's type in this database.
    pub new_type: String,
    /// Expiry time in the other state, in ms since the Unix epoch.
    pub old_deadline_ms: Option<u64>,
    /// Expiry time in this database.
    pub new_deadline_ms: Option<u64>,
    /// Total number of changes.
    pub count: u64,
    /// One page of the changes.
    pub changes: Vec<Change>,
}

/// A change to one part of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The changed field, member, path, index or id; `None` for a whole string.
    pub part: Option<Vec<u8>>,
    /// The part's value in the other state, if present.
    pub old: Option<Vec<u8>>,
    /// The part's value in this database, if present.
    pub new: Option<Vec<u8>>,
}

fn triple<A: FromValue, B: FromValue, C: FromValue>(value: Value) -> Result<(A, B, C), Error> {
    match <[Value; 3]>::try_from(List::<Value>::from_value(value)?.0) {
        Ok([a, b, c]) => Ok((A::from_value(a)?, B::from_value(b)?, C::from_value(c)?)),
        Err(other) => unexpected("three values", &Value::Array(other)),
    }
}

impl FromValue for Conflict {
    fn from_value(value: Value) -> Result<Self, Error> {
        triple(value).map(|(key, kind, part)| Conflict { key, kind, part })
    }
}

impl FromValue for Change {
    fn from_value(value: Value) -> Result<Self, Error> {
        triple(value).map(|(part, old, new)| Change { part, old, new })
    }
}

impl FromValue for Merged {
    fn from_value(value: Value) -> Result<Self, Error> {
        let mut merged = Merged::default();
        for (name, value) in Pairs::<String, Value>::from_value(value)?.0 {
            match name.as_str() {
                "conflicts" => merged.conflicts = List::from_value(value)?.0,
                "conflict-count" => merged.conflict_count = u64::from_value(value)?,
                "added" => merged.added = u64::from_value(value)?,
                "changed" => merged.changed = u64::from_value(value)?,
                "removed" => merged.removed = u64::from_value(value)?,
                _ => {}
            }
        }
        Ok(merged)
    }
}

impl FromValue for KeyChanges {
    fn from_value(value: Value) -> Result<Self, Error> {
        let mut key = KeyChanges::default();
        let deadline_ms = |value| i64::from_value(value).map(|ms| u64::try_from(ms).ok());
        for (name, value) in Pairs::<String, Value>::from_value(value)?.0 {
            match name.as_str() {
                "old-type" => key.old_type = String::from_value(value)?,
                "new-type" => key.new_type = String::from_value(value)?,
                "old-deadline-ms" => key.old_deadline_ms = deadline_ms(value)?,
                "new-deadline-ms" => key.new_deadline_ms = deadline_ms(value)?,
                "count" => key.count = u64::from_value(value)?,
                "changes" => key.changes = List::from_value(value)?.0,
                _ => {}
            }
        }
        Ok(key)
    }
}

/// # Errors
/// All methods: see [`Error`]. A conflict has the [code](Error::code) `CONFLICT`.
impl Client {
    /// Atomically merges a branch into this database, its origin.
    pub async fn db_merge(
        &self,
        branch: impl Into<DatabaseId>,
        options: MergeOptions,
    ) -> Result<Merged, Error> {
        let flags = [
            ("OURS", options.winner == Some(Winner::Ours)),
            ("THEIRS", options.winner == Some(Winner::Theirs)),
            ("ALLOWEQUAL", options.allow_equal),
            ("DRYRUN", options.dry_run),
            ("FORGET", options.forget),
        ];
        let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
        self.call(flags.fold(command_about("MERGE", branch), |cmd, (word, _)| cmd.arg(word))).await
    }

    /// Replaces the database's contents with those of a branch, unless its own changes would be
    /// lost.
    pub async fn db_adopt_if_unchanged(&self, branch: impl Into<DatabaseId>) -> Result<(), Error> {
        self.call(command_about("ADOPT", branch).arg("IFUNCHANGED")).await
    }

    /// Returns up to 1000 differences between the key and its state in `other`, starting at
    /// `offset`. `None` compares with this branch's base.
    pub async fn db_changes(
        &self,
        key: impl AsRef<[u8]>,
        other: Option<Other<'_>>,
        offset: u64,
    ) -> Result<KeyChanges, Error> {
        let cmd = with_other(command("CHANGES").arg(key), other);
        self.call(cmd.arg("LIMIT").uint(offset).uint(CHANGES_PER_PAGE)).await
    }
}
