//! Data derived from user keys, such as indexes. It is replicated state, identical on every
//! replica, on branches and on replay.
//!
//! It lives in a companion database ([`Db::derived`]) that is flushed and swapped together with its
//! source keys.

use std::sync::Arc;

use cairn_protocol::resp::Argv;
use cairn_store::{Db, Record, Store, View};

use crate::index::cache::IndexCache;

/// A structure derived from user keys.
pub(crate) trait Derived: Send + Sync {
    /// Returns the data derived from a stored key, which may have expired. `record` is `None` for a
    /// missing key.
    fn of(&self, view: &View<'_>, record: Option<&Record<'_>>) -> cairn_store::Result<Vec<u8>>;

    /// Replaces a key's old derived data with the new and returns the bytes added. Gives up beyond
    /// `max_bytes`.
    fn change(
        &self,
        store: &mut Store,
        key: (Db, &[u8]),
        before_and_now: [&[u8]; 2],
        max_bytes: u64,
    ) -> cairn_store::Result<u64>;

    /// Returns an upper bound on the bytes tokenized to index a value of size `bytes`. Text
    /// tokenized twice counts twice. For a command that changes only named hash fields, `fields`
    /// holds its arguments.
    fn tokenized_bytes(&self, bytes: u64, fields: Option<Argv<'_>>) -> u64;

    /// Returns two upper bounds for indexing a value of this size: the bytes added (excluding
    /// terms) and the bytes copied.
    fn maintenance_bytes(&self, _bytes: u64) -> (u64, u64) {
        (0, 0)
    }

    /// Whether the key is not yet indexed, so that any change may index its whole value.
    fn lacks(&self, _view: &View<'_>, _key: &[u8]) -> bool {
        false
    }

    /// Whether the key is not yet indexed, or lacks fields that were defined later.
    fn lacks_fields(&self, view: &View<'_>, key: &[u8]) -> bool {
        self.lacks(view, key)
    }
}

/// All derived data of a shard.
#[derive(Default)]
pub(crate) struct AllDerived {
    pub(crate) indexes: IndexCache,
    /// Built-in derived data, covering all keys of databases 0 to 15.
    pub(crate) fixed: Vec<Arc<dyn Derived>>,
}

impl AllDerived {
    /// Whether any of databases 0 to 15 has derived data.
    pub(crate) fn covers_classic(&self, view: &View<'_>) -> bool {
        let has_indexes = |db| self.indexes.with(view, db, |set| !set.is_empty());
        !self.fixed.is_empty() || Db::classic().any(has_indexes)
    }

    /// Returns the derived structures that cover a key.
    pub(crate) fn of(&self, view: &View<'_>, db: Db, key: &[u8]) -> Vec<Arc<dyn Derived>> {
        let mut all: Vec<Arc<dyn Derived>> = self.indexes.with(view, db, |set| {
            set.covering(key).into_iter().map(|index| Arc::clone(index) as _).collect()
        });
        all.extend(self.fixed.iter().filter(|_| db.0 < Db::CLASSIC).cloned());
        all
    }
}
