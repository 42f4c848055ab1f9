//! Finds the databases that share the most blocks, by their places in the tree of
//! [forks](super::forks).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::table_key;
use crate::error::Result;
use crate::heap::Cell;
use crate::keyspace::{Db, View};
use crate::layout::pool::state;

/// A growing set of databases. Adding all members of a family visits each fork once.
#[derive(Debug, Default)]
pub struct Relatives {
    /// For each fork, the first database added below it.
    first_below: BTreeMap<u64, Db>,
}

impl Relatives {
    /// Adds a database. Returns the earlier one with which it has the nearest common ancestor, if it
    /// has one with any.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`](crate::StoreError::Corrupt).
    pub fn add(&mut self, view: &View<'_>, db: Db) -> Result<Option<Db>> {
        let mut place = table_key(db);
        while let Some(at) = view.state_at(place)? {
            place = view.mem.word(Cell::new(at, state::PARENT).at)?;
            match self.first_below.entry(place) {
                _ if place == 0 => break,
                Entry::Occupied(first) => return Ok(Some(*first.get()).filter(|it| *it != db)),
                Entry::Vacant(entry) => entry.insert(db),
            };
        }
        Ok(None)
    }
}
