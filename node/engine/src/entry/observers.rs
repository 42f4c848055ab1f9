//! The engine's side of watches and of the record of use.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_store::{Db, StoreError, Type};

use crate::base::expiry::{exists_at, has_passed};
use crate::entry::engine::Engine;
use crate::observe::recency::Recency;
use crate::observe::watch::{Watch, Watches};

impl Engine {
    /// The watches of all clients.
    pub fn watches(&self) -> &Arc<Watches> {
        &self.watches
    }

    /// What a key holds at `now_ms`; None when there is no such key, or
    /// it is damaged.
    pub fn holds(&self, db: Db, name: &[u8], now_ms: u64) -> Option<Type> {
        let record = self.store().get(db, &self.store().key(name)).ok()??;
        let now_ms = now_ms.max(self.store().clock_ms());
        exists_at(&self.store().view(), &record, now_ms).ok()?.then(|| record.ty())
    }

    /// Adds a key to what `watch` watches, from here on.
    ///
    /// # Errors
    /// When the key's place in the store is damaged.
    pub fn watch(
        &self,
        watch: &Arc<Watch>,
        db: Db,
        name: &[u8],
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let key = self.store().key(name);
        let record = self.store().get(db, &key)?;
        // One that has expired is as good as gone: that it is cleared away changes nothing.
        let deadline_ms = record
            .and_then(|record| record.deadline_ms())
            .filter(|at| !has_passed(Some(*at), now_ms));
        self.watches.add(watch, db, &key, deadline_ms);
        if !self.has(db, name) {
            watch.touched.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// When keys were used, for eviction and its policy.
    pub fn recency(&self) -> &Arc<Recency> {
        &self.recency
    }

    /// Puts a [successor](Recency::successor) in its place.
    pub fn set_recency(&mut self, recency: Arc<Recency>) {
        self.recency = recency;
    }

    /// Whether keys may be evicted by the record, so that it is worth keeping.
    pub fn needs_recency(&self) -> bool {
        self.evicts() || self.recency.serves_databases()
    }

    /// The length that the record's [cells](Recency::cells) should have for the keys that there are.
    pub fn recency_len(&self) -> usize {
        let view = self.store.view();
        let keys = Db::classic().map(|db| view.len(db)).sum::<u64>() + view.totals().keys;
        self.recency.len_for(keys, self.store.limit_bytes())
    }
}
