//! The selected database as a whole: CAIRN.DB.

use std::time::Duration;

use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Value;

use super::millis;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::database_id::DatabaseId;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, unexpected};

/// The facts of a database, a branch or a snapshot. Fields that a reply lacks are zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Database {
    /// The number by which it is selected.
    pub db: u64,
    /// The name of a snapshot, or that by which a database or a branch is selected.
    pub name: Vec<u8>,
    /// Its keys.
    pub keys: u64,
    /// Their size.
    pub bytes: u64,
    /// When it was last used, in ms since the Unix epoch.
    pub used_ms: u64,
    /// For how long it stays after that; 0 is for ever.
    pub ttl_ms: u64,
    /// The branches of its family.
    pub branches: Vec<u64>,
}

/// Rules for a database. Those that are None stay as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseRules<'a> {
    /// For how long it stays after its last use.
    pub ttl: Option<Duration>,
    /// The limit of its family.
    pub max_bytes: Option<u64>,
    /// Which keys make room, in the words of `maxmemory-policy`.
    pub policy: Option<&'a str>,
    /// How many snapshots it keeps.
    pub keep: Option<u64>,
    /// How many branches it may have.
    pub branches: Option<u64>,
}

/// Another state than the selected database's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other<'a> {
    /// Its snapshot of that name.
    Snapshot(&'a [u8]),
    /// The database of that number.
    Database(u64),
}

/// A page of the keys in which a database differs from another state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// Where the next page begins; 0 after the last.
    pub cursor: u64,
    /// Keys that only the database has.
    pub added: Vec<Vec<u8>>,
    /// Keys with another type, value or deadline.
    pub changed: Vec<Vec<u8>>,
    /// Keys that only the other state has.
    pub removed: Vec<Vec<u8>>,
}

impl FromValue for Database {
    fn from_value(value: Value) -> Result<Self, Error> {
        let mut database = Database::default();
        for (name, value) in Pairs::<String, Value>::from_value(value)?.0 {
            match name.as_str() {
                "db" => database.db = u64::from_value(value)?,
                "name" => database.name = Vec::from_value(value)?,
                "keys" => database.keys = u64::from_value(value)?,
                "bytes" => database.bytes = u64::from_value(value)?,
                "used-ms" => database.used_ms = u64::from_value(value)?,
                "ttl-ms" => database.ttl_ms = u64::from_value(value)?,
                "branches" => database.branches = List::from_value(value)?.0,
                _ => {}
            }
        }
        Ok(database)
    }
}

/// A reply that has a cursor, and `N` lists after it.
fn page<T: FromValue, const N: usize>(reply: List<Value>) -> Result<(u64, [Vec<T>; N]), Error> {
    let mut parts = reply.0.into_iter();
    let cursor = parts.next().and_then(|cursor| cursor.as_bytes().and_then(parse_u64));
    let lists =
        parts.map(|list| Ok(List::from_value(list)?.0)).collect::<Result<Vec<_>, Error>>()?;
    match cursor.zip(lists.try_into().ok()) {
        Some(page) => Ok(page),
        None => unexpected("a cursor with its page", &Value::Null),
    }
}

pub(super) fn command(subcommand: &str) -> Cmd {
    Cmd::new("CAIRN.DB").arg(subcommand)
}

/// Adds the state to compare with. None is the base of a branch.
pub(super) fn with_other(cmd: Cmd, other: Option<Other<'_>>) -> Cmd {
    match other {
        Some(Other::Snapshot(name)) => cmd.arg("SNAPSHOT").arg(name),
        Some(Other::Database(db)) => cmd.arg("DB").uint(db),
        None => cmd.arg("BASE"),
    }
}

fn branch(snapshot: Option<&[u8]>, ttl: Option<Duration>) -> Cmd {
    let cmd =
        snapshot.into_iter().fold(command("BRANCH"), |cmd, name| cmd.arg("SNAPSHOT").arg(name));
    with_option(cmd, "TTL", ttl.map(millis))
}

/// A subcommand whose first argument is a database.
pub(super) fn command_about(subcommand: &str, database: impl Into<DatabaseId>) -> Cmd {
    database.into().with_text(|text| command(subcommand).arg(text))
}

pub(super) fn with_option(cmd: Cmd, name: &str, value: Option<u64>) -> Cmd {
    match value {
        Some(value) => cmd.arg(name).uint(value),
        None => cmd,
    }
}

/// # Errors
/// All methods: see [`Error`].
impl Client {
    /// Keeps the database as it is now under a name, in the place of a snapshot that has the name. Returns the number
    /// by which the snapshot is selected.
    pub async fn db_snapshot(&self, name: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(command("SNAPSHOT").arg(name).arg("REPLACE")).await
    }

    /// Its snapshots, the newest first.
    pub async fn db_snapshots(&self) -> Result<Vec<Database>, Error> {
        self.call(command("SNAPSHOTS")).await.map(|List(all)| all)
    }

    /// Deletes a snapshot.
    pub async fn db_drop(&self, name: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(command("DROP").arg(name)).await
    }

    /// Gives the database the keys of a snapshot again.
    pub async fn db_rollback(&self, name: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(command("ROLLBACK").arg(name)).await
    }

    /// Makes a new database of this one, or of a snapshot; returns its number. With a `ttl` it goes by itself.
    pub async fn db_branch(
        &self,
        snapshot: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<u64, Error> {
        self.call(branch(snapshot, ttl)).await
    }

    /// The same with a name, which no other branch of the family may have.
    pub async fn db_branch_named(
        &self,
        name: &str,
        snapshot: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<u64, Error> {
        self.call(branch(snapshot, ttl).arg("NAME").arg(name)).await
    }

    /// Gives the database the keys of a branch.
    pub async fn db_adopt(&self, branch: impl Into<DatabaseId>) -> Result<(), Error> {
        self.call(command_about("ADOPT", branch)).await
    }

    /// The page at `cursor` (0 begins) of the keys in which the database differs from `other`.
    pub async fn db_diff(&self, cursor: u64, other: Other<'_>) -> Result<Differences, Error> {
        self.differences(cursor, Some(other)).await
    }

    /// The same of the keys that this branch has changed since its fork, or its last merge.
    pub async fn db_diff_from_base(&self, cursor: u64) -> Result<Differences, Error> {
        self.differences(cursor, None).await
    }

    async fn differences(
        &self,
        cursor: u64,
        other: Option<Other<'_>>,
    ) -> Result<Differences, Error> {
        let cmd = with_other(command("DIFF").uint(cursor), other);
        let (cursor, [added, changed, removed]) = page(self.call(cmd).await?)?;
        Ok(Differences { cursor, added, changed, removed })
    }

    /// Sets its rules.
    pub async fn db_set(&self, rules: DatabaseRules<'_>) -> Result<(), Error> {
        let cmd =
            rules.policy.into_iter().fold(command("SET"), |cmd, it| cmd.arg("POLICY").arg(it));
        let options = [
            ("TTL", rules.ttl.map(millis)),
            ("MAXMEMORY", rules.max_bytes),
            ("KEEP", rules.keep),
            ("BRANCHES", rules.branches),
        ];
        self.call(options.into_iter().fold(cmd, |cmd, (name, it)| with_option(cmd, name, it))).await
    }

    /// Has it take a snapshot every so many seconds if it has changed, and keep so many of these. Two zeros end that.
    pub async fn db_schedule(&self, seconds: u64, keep: u64) -> Result<(), Error> {
        self.call(command("SET").arg("SCHEDULE").uint(seconds).uint(keep)).await
    }

    /// Its size, last use and rules.
    pub async fn db_info(&self) -> Result<Database, Error> {
        self.call(command("INFO")).await
    }

    /// Deletes it with its snapshots, and with its branches unless it is one.
    pub async fn db_forget(&self) -> Result<(), Error> {
        self.call(command("FORGET")).await
    }

    /// The page at `cursor` (0 begins) of the databases from 16 on and the branches, after the next cursor.
    pub async fn db_list(&self, cursor: u64) -> Result<(u64, Vec<Database>), Error> {
        let (cursor, [found]) = page(self.call(command("LIST").uint(cursor)).await?)?;
        Ok((cursor, found))
    }

    /// The same of those whose names begin with `prefix`. A page before the last may be empty.
    pub async fn db_list_named(
        &self,
        cursor: u64,
        prefix: &str,
    ) -> Result<(u64, Vec<Database>), Error> {
        let cmd = command("LIST").uint(cursor).arg("PREFIX").arg(prefix);
        page(self.call(cmd).await?).map(|(cursor, [found])| (cursor, found))
    }
}
