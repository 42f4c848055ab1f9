//! A cache of parsed index definitions. The pool is authoritative: no result depends on the cache.
//! The `keyspace` methods that change definitions or whole databases invalidate it.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use cairn_store::{Db, Store, View};
use parking_lot::Mutex;

use super::database_indexes::IndexSet;

/// Cache budget for databases 16 and up, of which there may be millions. A single database may
/// exceed it.
const HEAP_BYTES_MAX: usize = 32 << 20;
/// Approximate overhead per cached database.
const DATABASE_BYTES: usize = 1024;

#[derive(Default)]
pub(crate) struct IndexCache {
    classic: [OnceLock<IndexSet>; Db::CLASSIC as usize],
    others: Mutex<BoundedCache>,
    /// The current speculative execution has changed definitions.
    is_tried: bool,
}

#[derive(Default)]
struct BoundedCache {
    sets: BTreeMap<Db, IndexSet>,
    heap_bytes: usize,
}

impl BoundedCache {
    fn take(&mut self, db: Db) -> Option<IndexSet> {
        let set = self.sets.remove(&db)?;
        self.heap_bytes -= set.heap_bytes() + DATABASE_BYTES;
        Some(set)
    }

    fn put(&mut self, db: Db, set: IndexSet) -> &IndexSet {
        self.heap_bytes += set.heap_bytes() + DATABASE_BYTES;
        // Evict the databases that follow `db`, wrapping around. Always evicting the lowest or
        // highest numbers would keep those databases from ever staying cached.
        while self.heap_bytes > HEAP_BYTES_MAX
            && let Some((&other, _)) = self.sets.range(db..).chain(&self.sets).next()
        {
            self.take(other);
        }
        self.sets.entry(db).or_insert(set)
    }
}

impl IndexCache {
    /// Whether `db` is known to have no indexes. Always false outside databases 0 to 15.
    #[inline]
    pub(crate) fn has_none(&self, db: Db) -> bool {
        self.cell(db).and_then(OnceLock::get).is_some_and(IndexSet::is_empty)
    }

    #[inline]
    fn cell(&self, db: Db) -> Option<&OnceLock<IndexSet>> {
        self.classic.get(usize::try_from(db.0).ok()?)
    }

    /// Calls `visit` with a database's indexes, loading them on a miss.
    pub(crate) fn with<T>(&self, view: &View<'_>, db: Db, visit: impl FnOnce(&IndexSet) -> T) -> T {
        if let Some(cell) = self.cell(db) {
            return visit(cell.get_or_init(|| IndexSet::read(view, db)));
        }
        // A zero total proves that there are no indexes only for a family's databases 0 to 15,
        // because it excludes snapshots and merge bases.
        let has_none = db.member() < Db::CLASSIC && view.totals().derived_bytes == 0;
        if has_none || !db.is_in_table() || view.is_empty(db.derived()) {
            return visit(&IndexSet::default());
        }
        let mut others = self.others.lock();
        match others.sets.get(&db) {
            Some(set) => visit(set),
            None => visit(others.put(db, IndexSet::read(view, db))),
        }
    }

    /// Calls `visit` with a database's indexes only if they are cached.
    pub(crate) fn peek<T>(&self, db: Db, visit: impl FnOnce(&IndexSet) -> T) -> Option<T> {
        match self.cell(db) {
            Some(cell) => cell.get().map(visit),
            None => self.others.lock().sets.get(&db).map(visit),
        }
    }

    fn take(&mut self, store: &Store, db: Db) -> Option<IndexSet> {
        self.is_tried |= store.is_speculating();
        match db.0 < Db::CLASSIC {
            true => self.classic[db.0 as usize].take(),
            false => self.others.get_mut().take(db),
        }
    }

    /// Reloads these index or alias names. Call when one is redefined or finishes backfilling.
    pub(crate) fn refresh<N: AsRef<[u8]>>(&mut self, store: &Store, db: Db, names: &[N]) {
        let view = store.view().with_cached_db(db);
        let mut set = self.take(store, db).unwrap_or_else(|| IndexSet::read(&view, db));
        names.iter().for_each(|name| set.refresh(&view, db, name.as_ref()));
        if db.0 < Db::CLASSIC {
            self.classic[db.0 as usize] = set.into();
        } else if !view.is_empty(db.derived()) {
            self.others.get_mut().put(db, set);
        }
    }

    /// Invalidates a database. Call when it is flushed or replaced.
    pub(crate) fn invalidate(&mut self, store: &Store, db: Db) {
        self.take(store, db);
    }

    /// Invalidates all databases.
    pub(crate) fn invalidate_all(&mut self, store: &Store) {
        let is_tried = store.is_speculating();
        *self = IndexCache { is_tried, ..IndexCache::default() };
    }

    /// Whether the current speculative execution has changed definitions.
    pub(crate) fn has_speculative_changes(&self) -> bool {
        self.is_tried
    }

    /// Call when speculative changes are hidden, restored or rolled back.
    pub(crate) fn invalidate_speculative(&mut self) {
        if self.is_tried {
            *self = IndexCache { is_tried: true, ..IndexCache::default() };
        }
    }

    /// Call when speculative execution ends.
    pub(crate) fn end_speculation(&mut self) {
        self.invalidate_speculative();
        self.is_tried = false;
    }
}
