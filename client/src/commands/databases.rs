//! Database management (CAIRN.DB).

use std::time::Duration;

use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Value;

use super::millis;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::database_id::DatabaseId;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, unexpected};

/// Information about a database, branch or snapshot. Fields missing from the reply are zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Database {
    /// The database number, as passed to SELECT.
    pub db: u64,
    /// The name of the snapshot, database or branch.
    pub name: Vec<u8>,
    /// Number of keys.
    pub keys: u64,
    /// Total size of the keys, in bytes.
    pub bytes: u64,
    /// Time of last use, in ms since the Unix epoch.
    pub used_ms: u64,
    /// Time to live after the last use, in ms; 0 means no expiry.
    pub ttl_ms: u64,
    /// Database numbers of the branches in this database's family.
    pub branches: Vec<u64>,
}

/// Database settings. `None` leaves a setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseRules<'a> {
    /// Time to live after the last use.
    pub ttl: Option<Duration>,
    /// Memory quota of the database with its snapshots and branches, in bytes.
    pub max_bytes: Option<u64>,
    /// Eviction policy, as for `maxmemory-policy`.
    pub policy: Option<&'a str>,
    /// Number of snapshots to retain.
    pub keep: Option<u64>,
    /// Maximum number of branches.
    pub branches: Option<u64>,
}

/// The state to compare the selected database with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other<'a> {
    /// One of its snapshots, by name.
    Snapshot(&'a [u8]),
    /// Another database, by number.
    Database(u64),
}

/// One page of the keys that differ between a database and the state it is compared with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// Cursor of the next page; 0 after the last.
    pub cursor: u64,
    /// Keys that only the database has.
    pub added: Vec<Vec<u8>>,
    /// Keys whose type, value or expiry time differs.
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

/// Parses a reply that consists of a cursor and `N` lists.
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

/// Appends the arguments that name the state to compare with. `None` means the branch's merge base.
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

/// Builds a subcommand whose first argument is a database.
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
    /// Takes a snapshot of the database, replacing any of the same name. Returns the snapshot's
    /// database number.
    pub async fn db_snapshot(&self, name: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(command("SNAPSHOT").arg(name).arg("REPLACE")).await
    }

    /// Lists the database's snapshots, newest first.
    pub async fn db_snapshots(&self) -> Result<Vec<Database>, Error> {
        self.call(command("SNAPSHOTS")).await.map(|List(all)| all)
    }

    /// Deletes a snapshot.
    pub async fn db_drop(&self, name: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(command("DROP").arg(name)).await
    }

    /// Rolls the database back to a snapshot.
    pub async fn db_rollback(&self, name: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(command("ROLLBACK").arg(name)).await
    }

    /// Creates a branch of this database or of a snapshot, and returns its number. With a `ttl`,
    /// the branch expires.
    pub async fn db_branch(
        &self,
        snapshot: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<u64, Error> {
        self.call(branch(snapshot, ttl)).await
    }

    /// Creates a named branch. The name must be unique within the family.
    pub async fn db_branch_named(
        &self,
        name: &str,
        snapshot: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<u64, Error> {
        self.call(branch(snapshot, ttl).arg("NAME").arg(name)).await
    }

    /// Replaces the database's contents with those of a branch.
    pub async fn db_adopt(&self, branch: impl Into<DatabaseId>) -> Result<(), Error> {
        self.call(command_about("ADOPT", branch)).await
    }

    /// Returns a page of the keys that differ from `other`. Start with cursor 0.
    pub async fn db_diff(&self, cursor: u64, other: Other<'_>) -> Result<Differences, Error> {
        self.differences(cursor, Some(other)).await
    }

    /// Returns a page of the keys that this branch has changed since it was forked or last merged.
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

    /// Changes the database's settings.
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

    /// Schedules a snapshot every `seconds` seconds if the database has changed, retaining `keep`
    /// of them. Two zeros cancel the schedule.
    pub async fn db_schedule(&self, seconds: u64, keep: u64) -> Result<(), Error> {
        self.call(command("SET").arg("SCHEDULE").uint(seconds).uint(keep)).await
    }

    /// Returns the database's size, last use and settings.
    pub async fn db_info(&self) -> Result<Database, Error> {
        self.call(command("INFO")).await
    }

    /// Deletes the database and its snapshots. Unless it is itself a branch, also deletes its
    /// branches.
    pub async fn db_forget(&self) -> Result<(), Error> {
        self.call(command("FORGET")).await
    }

    /// Lists branches and databases numbered 16 or higher. Returns the next cursor and a page;
    /// start with cursor 0.
    pub async fn db_list(&self, cursor: u64) -> Result<(u64, Vec<Database>), Error> {
        let (cursor, [found]) = page(self.call(command("LIST").uint(cursor)).await?)?;
        Ok((cursor, found))
    }

    /// Like [`Client::db_list`], for names that start with `prefix`. A page before the last may be
    /// empty.
    pub async fn db_list_named(
        &self,
        cursor: u64,
        prefix: &str,
    ) -> Result<(u64, Vec<Database>), Error> {
        let cmd = command("LIST").uint(cursor).arg("PREFIX").arg(prefix);
        page(self.call(cmd).await?).map(|(cursor, [found])| (cursor, found))
    }
}
