//! Derived data: they follow from users' keys and are kept beside them, as an index is. They are part of the data, the
//! same on every replica, on branches and in replays.
//!
//! They lie in a database of their own ([`Db::derived`]), which is emptied and exchanged with the keys that they follow
//! from.

use std::sync::Arc;

use cairn_protocol::resp::Argv;
use cairn_store::{Db, Record, Store, View};

use crate::index::cache::IndexCache;

/// Something that follows from users' keys.
pub(crate) trait Derived: Send + Sync {
    /// The data derived from a key as it is stored, or from its absence. The key may have expired.
    fn of(&self, view: &View<'_>, record: Option<&Record<'_>>) -> cairn_store::Result<Vec<u8>>;

    /// Has what follows from a key now take the place of what did before, and returns the bytes that this adds. It
    /// gives up beyond `most_bytes`.
    fn change(
        &self,
        store: &mut Store,
        key: (Db, &[u8]),
        before_and_now: [&[u8]; 2],
        most_bytes: u64,
    ) -> cairn_store::Result<u64>;

    /// How many of a value's `bytes` it may cut into words, counted once for each time. A command that changes only
    /// the `fields` of a hash that it names gives its arguments.
    fn words_bytes(&self, bytes: u64, fields: Option<Argv<'_>>) -> u64;

    /// The content that it may add for a value of so many bytes beside its words, and the bytes that it may copy.
    fn upkeep(&self, _bytes: u64) -> (u64, u64) {
        (0, 0)
    }

    /// Whether it has left a key out so far. Any change may bring all of that key's value in.
    fn lacks(&self, _view: &View<'_>, _key: &[u8]) -> bool {
        false
    }

    /// The same, or it has yet to take in fields that were defined later.
    fn lacks_fields(&self, view: &View<'_>, key: &[u8]) -> bool {
        self.lacks(view, key)
    }
}

/// All that follows from the keys of a shard.
#[derive(Default)]
pub(crate) struct AllDerived {
    pub(crate) indexes: IndexCache,
    /// Data that no client defines. They follow from all keys of the databases 0 to 15.
    pub(crate) fixed: Vec<Arc<dyn Derived>>,
}

impl AllDerived {
    /// Whether anything follows from the keys of the databases 0 to 15.
    pub(crate) fn follow_classic(&self, view: &View<'_>) -> bool {
        let has_indexes = |db| self.indexes.with(view, db, |set| !set.is_empty());
        !self.fixed.is_empty() || Db::classic().any(has_indexes)
    }

    /// The data that follow from a key.
    pub(crate) fn of(&self, view: &View<'_>, db: Db, key: &[u8]) -> Vec<Arc<dyn Derived>> {
        let mut all: Vec<Arc<dyn Derived>> = self.indexes.with(view, db, |set| {
            set.covering(key).into_iter().map(|index| Arc::clone(index) as _).collect()
        });
        all.extend(self.fixed.iter().filter(|_| db.0 < Db::CLASSIC).cloned());
        all
    }
}
