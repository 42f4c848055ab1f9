//! Reads the fields of a thread's hash in both states, within a budget.
//!
//! A branch's base cannot be selected, so its changed fields come from CAIRN.DB CHANGES.

use std::collections::BTreeMap;

use cairn_client::List;
use cairn_client::commands::merges::KeyChanges;

use super::row::VALUE_BYTES_MAX;
use crate::base::Outcome;
use crate::history::comparison::Comparison;
use crate::history::connection::{Connection, command};

pub const OLD: usize = 0;
pub const NEW: usize = 1;

const NAMES_PER_PAGE: usize = 4000;
/// Bounds the memory and time for one thread, whatever its records claim.
const BUDGET_BYTES: usize = 32 << 20;
/// The bytes charged for a round trip, and for a name in memory.
const READ_BYTES: usize = 4 << 10;
pub const NAME_BYTES: usize = 128;

/// The thread's messages cannot be shown.
#[derive(Debug)]
pub struct Unreadable;

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("not all is shown: the thread is too large, is corrupt or has just changed")
    }
}

impl std::error::Error for Unreadable {}

pub struct ThreadFields<'a, 'b, C> {
    states: &'a mut Comparison<'b, C>,
    key: &'a [u8],
    /// Each changed field's position among the changes, and whether each side has it.
    changed: BTreeMap<Vec<u8>, (usize, [bool; 2])>,
    left_bytes: usize,
}

impl<'a, 'b, C: Connection> ThreadFields<'a, 'b, C> {
    pub async fn open(states: &'a mut Comparison<'b, C>, key: &'a [u8]) -> Outcome<Self> {
        let mut fields = Self { states, key, changed: BTreeMap::new(), left_bytes: BUDGET_BYTES };
        let mut at = 0;
        loop {
            let page = fields.changes(at, NAMES_PER_PAGE, 1).await?;
            for change in page.changes {
                let name = change.part.unwrap_or_default();
                fields.charge(name.len().max(NAME_BYTES))?;
                fields.changed.insert(name, (at, [change.old.is_some(), change.new.is_some()]));
                at += 1;
            }
            if at as u64 >= page.count {
                return Ok(fields);
            }
        }
    }

    pub fn charge(&mut self, bytes: usize) -> Result<(), Unreadable> {
        self.left_bytes = self.left_bytes.checked_sub(bytes).ok_or(Unreadable)?;
        Ok(())
    }

    pub fn has_changed(&self, name: &[u8]) -> bool {
        self.changed.contains_key(name)
    }

    /// Returns the changed fields with this prefix that a side has, in order.
    pub fn changed(&self, side: usize, prefix: &[u8]) -> Vec<Vec<u8>> {
        let all =
            self.changed.iter().filter(|(name, (_, has))| has[side] && name.starts_with(prefix));
        all.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the last member of the thread's index with this prefix that has not changed.
    pub async fn last_unchanged(&mut self, prefix: &[u8]) -> Outcome<Option<Vec<u8>>> {
        let index = [self.key, b":index"].concat();
        let (first, mut end) = ([b"[", prefix].concat(), [b"(", prefix, b"\xff"].concat());
        loop {
            let range = command!["ZREVRANGEBYLEX", index, end, first, "LIMIT", "0", "500"];
            let List::<Vec<u8>>(names) =
                self.states.connection.query(self.states.new, range).await?;
            let Some(last) = names.last() else { return Ok(None) };
            end = [b"(", &last[..]].concat();
            if let Some(name) = names.into_iter().find(|name| !self.has_changed(name)) {
                return Ok(Some(name));
            }
        }
    }

    /// Returns a field's value, or `None` if it is too large.
    pub async fn read(&mut self, side: usize, name: &[u8]) -> Outcome<Option<Vec<u8>>> {
        self.charge(READ_BYTES)?;
        let value = match self.changed.get(name) {
            Some(&(at, _)) if side == OLD => {
                let change = self.changes(at, 1, VALUE_BYTES_MAX + 1).await?.changes.pop();
                change.filter(|it| it.part.as_deref() == Some(name)).and_then(|it| it.old)
            }
            _ => {
                let Comparison { connection, new, .. } = self.states;
                let len: u64 = connection.query(new, command!["HSTRLEN", self.key, name]).await?;
                if len > VALUE_BYTES_MAX as u64 {
                    return Ok(None);
                }
                connection.query(new, command!["HGET", self.key, name]).await?
            }
        };
        let value: Vec<u8> = value.ok_or(Unreadable)?;
        self.charge(value.len())?;
        Ok((value.len() <= VALUE_BYTES_MAX).then_some(value))
    }

    async fn changes(&mut self, at: usize, count: usize, bytes_max: usize) -> Outcome<KeyChanges> {
        self.charge(READ_BYTES)?;
        let command = self.states.changes(self.key, at, count, bytes_max);
        self.states.connection.query(self.states.new, command).await
    }
}
