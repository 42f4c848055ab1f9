//! The engine's interface to watches and access metadata.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_store::{Db, StoreError, Type};

use crate::base::expiry::{exists_at, has_passed};
use crate::entry::engine::Engine;
use crate::observe::recency::Recency;
use crate::observe::watch::{Watch, Watches};

impl Engine {
    /// Returns the registry of all clients' watched keys.
    pub fn watches(&self) -> &Arc<Watches> {
        &self.watches
    }

    /// Returns a key's type at `now_ms`, or None if it is missing or corrupt.
    pub fn key_type(&self, db: Db, name: &[u8], now_ms: u64) -> Option<Type> {
        let record = self.store().get(db, &self.store().key(name)).ok()??;
        let now_ms = now_ms.max(self.store().clock_ms());
        exists_at(&self.store().view(), &record, now_ms).ok()?.then(|| record.ty())
    }

    /// Adds a key to `watch`.
    ///
    /// # Errors
    /// The lookup hit corruption.
    pub fn watch(
        &self,
        watch: &Arc<Watch>,
        db: Db,
        name: &[u8],
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let key = self.store().key(name);
        let record = self.store().get(db, &key)?;
        // An expired key counts as missing, so deleting it must not invalidate the watch.
        let deadline_ms = record
            .and_then(|record| record.deadline_ms())
            .filter(|at| !has_passed(Some(*at), now_ms));
        self.watches.add(watch, db, &key, deadline_ms);
        if !self.owns(db, name) {
            watch.touched.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Returns the access metadata used for eviction.
    pub fn recency(&self) -> &Arc<Recency> {
        &self.recency
    }

    /// Replaces the access metadata with its [successor](Recency::successor).
    pub fn set_recency(&mut self, recency: Arc<Recency>) {
        self.recency = recency;
    }

    /// Whether eviction may need access metadata.
    pub fn needs_recency(&self) -> bool {
        self.evicts() || self.recency.has_db_eviction()
    }

    /// Returns the appropriate length of the access metadata's [cells](Recency::cells) for the
    /// current key count.
    pub fn recency_len(&self) -> usize {
        let view = self.store.view();
        let keys = view.all_keys();
        self.recency.len_for(keys, self.store.limit_bytes(), self.store.content_bytes())
    }
}
