//! CAIRN.DB DIFF and CHANGES over any [`Connection`].

use cairn_client::{List, Value};

use super::connection::{Command, Connection, command, parse};
use crate::base::Outcome;

/// A key, and whether it was `added`, `changed` or `removed`.
pub type ChangedKey = (Vec<u8>, &'static str);

/// The key prefix of the words and vectors that `cairn mcp` derives from memories and files.
pub const SEARCH_ENTRY_PREFIX: &str = "mcp:search:";

/// Whether a key is derived, and so not a change that a user has made.
pub fn is_search_entry(key: &[u8]) -> bool {
    key.starts_with(SEARCH_ENTRY_PREFIX.as_bytes())
}

/// Two database states.
pub struct Comparison<'a, C> {
    pub connection: &'a mut C,
    pub new: &'a str,
    /// `None` for the base of a branch.
    pub old: Option<String>,
}

impl<C: Connection> Comparison<'_, C> {
    fn old_state(&self) -> Command {
        self.old.as_ref().map_or_else(|| command!["BASE"], |db| command!["DB", db])
    }

    /// Returns the next cursor, which is `0` at the end, and about `count` changed keys.
    pub async fn page(&mut self, cursor: &str, count: usize) -> Outcome<(String, Vec<ChangedKey>)> {
        let diff = [
            command!["CAIRN.DB", "DIFF", cursor],
            self.old_state(),
            command!["COUNT", count.to_string()],
        ];
        let mut reply =
            self.connection.query::<List<Value>>(self.new, diff.concat()).await?.0.into_iter();
        let (cursor, mut keys) = (parse(reply.next().unwrap_or(Value::Null))?, Vec::new());
        for (found, change) in reply.zip(["added", "changed", "removed"]) {
            keys.extend(parse::<List<Vec<u8>>>(found)?.0.into_iter().map(|key| (key, change)));
        }
        Ok((cursor, keys))
    }

    /// Builds the command that reads `count` of a key's changes, with values cut to `bytes_max`.
    pub fn changes(&self, key: &[u8], offset: usize, count: usize, bytes_max: usize) -> Command {
        let limits = command![
            "LIMIT",
            offset.to_string(),
            count.to_string(),
            "MAXLEN",
            bytes_max.to_string()
        ];
        [command!["CAIRN.DB", "CHANGES", key], self.old_state(), limits].concat()
    }
}
