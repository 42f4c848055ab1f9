//! The write primitives through which all changes to user keys pass.
//!
//! They capture a key's [derived](super::derived_updates) data before its first change, and notify
//! observers (WATCH, events, blocked and tracking clients) afterwards.

use std::ops::Deref;

use cairn_protocol::compat::Rule;
use cairn_protocol::slot::SlotId;
use cairn_store::{Db, Edit, Encoding, Key, Meta, Patch, Record, Store, StoreError};

use super::WriteContext;
use super::derived_updates::PendingDerived;
use crate::base::failure::Outcome;
use crate::index::derived::AllDerived;
use crate::observe::events::EventName;
use crate::observe::recency::db_scoped_hash;

/// Wraps the store so that handlers can read it directly but write only through the keyspace's
/// methods.
pub(crate) struct StoreWriter<'a> {
    pub(super) inner: &'a mut Store,
    pub(super) derived: &'a mut AllDerived,
    /// `None` for most writes, since dropping even an empty map is a function call.
    pub(super) pending: Option<PendingDerived>,
}

#[cold]
fn missing_trees() -> StoreError {
    StoreError::corrupt("a collection whose trees are missing", 0)
}

#[inline]
fn ordered<'e, 's>(edit: &'e mut Edit<'s>, engine_version: u16) -> &'e mut Edit<'s> {
    if Rule::OrderedFields.is_in(engine_version) {
        edit.keep_order();
    }
    edit
}

impl<'a> StoreWriter<'a> {
    pub(crate) fn new(store: &'a mut Store, derived: &'a mut AllDerived) -> StoreWriter<'a> {
        StoreWriter { inner: store, derived, pending: None }
    }
}

impl Deref for StoreWriter<'_> {
    type Target = Store;

    #[inline]
    fn deref(&self) -> &Store {
        self.inner
    }
}

impl StoreWriter<'_> {
    /// Removes a key from the expiry tree with [`Store::unlist`]. The change is invisible to
    /// clients.
    pub(crate) fn unlist(&mut self, db: Db, key: &Key<'_>) -> cairn_store::Result<bool> {
        self.inner.unlist(db, key)
    }

    /// Deletes the keys of a slot that has migrated away, without notifying clients.
    pub(crate) fn drop_slot(&mut self, db: Db, slot: SlotId) -> cairn_store::Result<()> {
        self.unindex_slot(db, slot, &|_| true)?;
        self.inner.drop_slot(db, slot)
    }

    /// Like [`Self::drop_slot`], for those of its keys that `has_left` selects.
    pub(crate) fn drop_keys(
        &mut self,
        db: Db,
        slot: SlotId,
        has_left: &dyn Fn(&[u8]) -> bool,
    ) -> cairn_store::Result<()> {
        let (view, mut names) = (self.inner.view(), Vec::new());
        view.changes_in_slot(None, db, slot, &mut |change| {
            if let cairn_store::Change::Put(record) = change {
                names.extend(Some(record.key()?).filter(|it| has_left(it)).map(|it| it.to_vec()));
            }
            Ok(())
        })?;
        match names.len() as u64 {
            0 => return Ok(()),
            count if count == view.slot_len(db, slot)? => return self.drop_slot(db, slot),
            _ => self.unindex_slot(db, slot, has_left)?,
        }
        names.sort_unstable();
        names.iter().try_for_each(|name| {
            let key = self.inner.key_in(slot, name);
            self.inner.remove(db, &key).map(drop)
        })
    }

    /// Deletes a database's keys without notifying clients.
    pub(crate) fn drop_db(&mut self, db: Db) -> cairn_store::Result<()> {
        self.invalidate_indexes(db);
        self.inner.drop_db(db)
    }

    /// Deletes a database with a root block without notifying clients. A sharded one keeps its
    /// keys, which are dropped by slot, and its policy.
    pub(crate) fn forget_db(&mut self, db: Db, is_sharded: bool) -> cairn_store::Result<()> {
        match is_sharded {
            true => {
                let (view, mut info) = (self.inner.view(), cairn_store::DbInfo::default());
                if self.inner.supports(cairn_protocol::compat::Rule::DatabasePolicies) {
                    info.rules = super::policies::Policy::own(&view, db)?.applied_to(info.rules);
                }
                self.inner.put_db_info(db, &info)
            }
            false => {
                self.invalidate_indexes(db);
                self.inner.delete_db(db)
            }
        }
    }
}

impl WriteContext<'_> {
    /// Sets the key's value, overwriting any existing one.
    #[inline]
    pub(crate) fn put(&mut self, key: &Key<'_>, meta: Meta, value: &[u8]) -> Outcome {
        self.put_silently(key, meta, value)?;
        self.record_change(self.db, key);
        Ok(())
    }

    /// Stores a value without notifications, as when re-encoding it.
    #[inline]
    pub(crate) fn put_silently(&mut self, key: &Key<'_>, meta: Meta, value: &[u8]) -> Outcome {
        self.track_derived(self.db, key)?;
        Ok(self.store.inner.put(self.db, key, meta, value)?)
    }

    /// Replaces the key with a tree-backed collection built by `fill`. An empty result leaves no
    /// key.
    pub(crate) fn build<T, E: From<StoreError>>(
        &mut self,
        key: &Key<'_>,
        meta: Meta,
        fill: impl FnOnce(&mut Edit<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.track_derived(self.db, key)?;
        let version = self.version;
        let done =
            self.store.inner.build(self.db, key, meta, |edit| fill(ordered(edit, version)))?;
        self.record_change(self.db, key);
        Ok(done)
    }

    /// Edits a tree-backed collection, deleting the key if it becomes empty. `change` returns its
    /// result and whether to notify.
    #[inline]
    pub(crate) fn edit<T, E: From<StoreError>>(
        &mut self,
        key: &Key<'_>,
        change: impl FnOnce(&mut Edit<'_>) -> Result<(T, bool), E>,
    ) -> Result<T, E> {
        let found = self.store.get(self.db, key)?.ok_or_else(missing_trees)?.offset();
        self.edit_at(key, found, change)
    }

    /// Like [`Self::edit`], for a key that has just been read. `found` is its record's offset.
    #[inline]
    pub(crate) fn edit_at<T, E: From<StoreError>>(
        &mut self,
        key: &Key<'_>,
        found: u64,
        change: impl FnOnce(&mut Edit<'_>) -> Result<(T, bool), E>,
    ) -> Result<T, E> {
        self.track_derived(self.db, key)?;
        let (now_ms, version) = (self.now_ms, self.version);
        let change = |edit: &mut Edit<'_>| change(ordered(edit, version).at(now_ms));
        let done = self.store.inner.edit_at(self.db, key, found, change)?;
        let (done, has_changed) = done.ok_or_else(missing_trees)?;
        if has_changed {
            self.record_change(self.db, key);
        }
        Ok(done)
    }

    /// Writes one or more ranges of a string, creating the key if needed.
    #[inline]
    pub(crate) fn edit_string(
        &mut self,
        key: &Key<'_>,
        write: impl FnOnce(&mut StringEdit<'_>) -> Outcome,
    ) -> Outcome {
        self.track_derived(self.db, key)?;
        write(&mut StringEdit { store: self.store.inner, db: self.db, key })?;
        self.record_change(self.db, key);
        Ok(())
    }

    /// Sets an existing string's encoding to `raw`, as Redis does after an edit that changes no
    /// bytes.
    pub(crate) fn make_raw(&mut self, key: &Key<'_>) -> Outcome {
        self.store.inner.write_at(self.db, key, Encoding::Raw, 0, &[])?;
        // The stored value differs, so count a change; otherwise a script's write would not be
        // replicated. Invalidate watches, but emit no event.
        self.effects.changed += 1;
        if self.watches.has_observers() {
            self.watches.touch(self.db, key.hash);
        }
        Ok(())
    }

    /// Applies a patch from another shard. Returns false if it does not match the stored value.
    pub(crate) fn apply_patch(&mut self, key: &Key<'_>, patch: Patch<'_>) -> Outcome<bool> {
        self.admission.reset_headroom();
        self.track_derived(self.db, key)?;
        let is_applied = self.store.inner.apply_patch(self.db, key, patch)?;
        if is_applied {
            self.record_change(self.db, key);
        }
        Ok(is_applied)
    }

    /// Moves a system record's value to the key.
    pub(crate) fn adopt(&mut self, record: &Key<'_>, key: &Key<'_>, meta: Meta) -> Outcome {
        self.admission.reset_headroom();
        self.track_derived(self.db, key)?;
        self.store.inner.adopt(Db::STAGE, record, self.db, key, meta)?;
        self.record_change(self.db, key);
        Ok(())
    }

    /// Copies an existing key, overwriting the destination.
    pub(crate) fn copy(&mut self, (db, from): (Db, &Key<'_>), to_db: Db, to: &Key<'_>) -> Outcome {
        self.track_derived(to_db, to)?;
        if self.watches.has_observers() {
            self.watches.events.count_keys(&self.store, to_db);
        }
        if !self.copy_table_as_tree((db, from), (to_db, to))? {
            self.store.inner.copy(db, from, to_db, to)?;
        }
        self.record_change(to_db, to);
        Ok(())
    }

    /// Moves an existing key, overwriting the destination.
    pub(crate) fn rename(&mut self, from: &Key<'_>, to_db: Db, to: &Key<'_>) -> Outcome {
        self.admission.reset_headroom();
        self.track_derived(self.db, from)?;
        self.track_derived(to_db, to)?;
        match self.copy_table_as_tree((self.db, from), (to_db, to))? {
            true => self.store.inner.remove(self.db, from)?,
            false => self.store.inner.rename(self.db, from, to_db, to)?,
        };
        self.effects.changed += 1;
        self.versions.touch(from.hash);
        self.versions.touch(to.hash);
        self.recency.touch(db_scoped_hash(to_db, to.hash), self.now_ms);
        if self.watches.has_observers() {
            self.watches.touch(self.db, from.hash);
            self.watches.touch(to_db, to.hash);
            self.watches.events.record_moved(&self.store, (self.db, from), (to_db, to));
        }
        Ok(())
    }

    /// Deletes the key if it is stored, and returns whether it was.
    pub(crate) fn remove(&mut self, key: &Key<'_>) -> Outcome<bool> {
        let removed = self.remove_silently(key)?;
        if removed {
            self.effects.changed += 1;
            self.versions.touch(key.hash);
            if self.watches.has_observers() {
                self.notify_change(self.db, key, true);
            }
        }
        Ok(removed)
    }

    /// Deletes a key without notifications, because the same command recreates it.
    pub(super) fn remove_silently(&mut self, key: &Key<'_>) -> Outcome<bool> {
        self.track_derived(self.db, key)?;
        Ok(self.store.inner.remove(self.db, key)?)
    }

    /// Deletes an expired key. `fields` is the field count if it is a hash whose fields have all
    /// expired.
    pub(crate) fn expire(&mut self, db: Db, key: &Key<'_>, fields: Option<u64>) -> Outcome {
        self.track_derived(db, key)?;
        self.store.inner.remove(db, key)?;
        match fields {
            Some(count) => self.record_expired_fields(db, key, count),
            None => {
                self.effects.expired += 1;
                if self.watches.has_observers() {
                    self.watches.touch_expired(db, key.hash);
                    self.watches.events.record_expired(&self.store, db, key.bytes);
                }
            }
        }
        Ok(())
    }

    /// Removes up to `max` expired fields from a tree-backed hash and returns the count.
    pub(crate) fn expire_fields(&mut self, key: &Key<'_>, max: u64) -> Outcome<u64> {
        self.track_derived(self.db, key)?;
        let now_ms = self.now_ms;
        let removed =
            self.store.inner.edit(self.db, key, |edit| edit.at(now_ms).remove_expired(max))?;
        let removed = removed.unwrap_or(0);
        if removed > 0 {
            self.record_expired_fields(self.db, key, removed);
        }
        Ok(removed)
    }

    /// Sets or clears an existing key's expiry time. A past time deletes the key.
    pub(crate) fn set_expiry(&mut self, key: &Key<'_>, deadline_ms: Option<u64>) -> Outcome {
        if self.expires_immediately(deadline_ms) {
            self.remove(key)?;
            return Ok(());
        }
        self.admission.reset_headroom();
        self.track_derived(self.db, key)?;
        self.store.inner.set_expiry(self.db, key, deadline_ms)?;
        self.set_event(if deadline_ms.is_some() { EventName::EXPIRE } else { EventName::PERSIST });
        self.record_change(self.db, key);
        Ok(())
    }

    /// Deletes all keys of a database.
    pub(crate) fn clear(&mut self, db: Db) -> Outcome {
        if db.is_in_table() && self.store.view().role(db)?.is_none() {
            return Ok(());
        }
        let keys = u32::try_from(self.store.len(db)).unwrap_or(u32::MAX);
        self.versions.touch_all();
        self.watches.touch_all(self.store.view(), self.now_ms, db, None)?;
        self.update_derived()?;
        self.store.drop_db(db)?;
        self.store.set_remote_bytes(db, 0)?;
        self.effects.changed = self.effects.changed.saturating_add(keys);
        Ok(())
    }

    /// Swaps two databases.
    pub(crate) fn swap(&mut self, first: Db, second: Db) -> Outcome {
        for (one, other) in [(first, second), (second, first)] {
            self.versions.touch_all();
            self.watches.touch_all(self.store.view(), self.now_ms, one, Some(other))?;
        }
        self.update_derived()?;
        self.admission.reset_headroom();
        self.store.invalidate_indexes(first);
        self.store.invalidate_indexes(second);
        self.store.inner.swap_db(first, second)?;
        self.reschedule(first)?;
        self.reschedule(second)
    }

    /// Counts a change, updates access metadata and notifies observers.
    #[inline]
    fn record_change(&mut self, db: Db, key: &Key<'_>) {
        self.effects.changed += 1;
        self.versions.touch(key.hash);
        self.recency.touch(db_scoped_hash(db, key.hash), self.now_ms);
        if self.watches.has_observers() {
            self.notify_change(db, key, false);
        }
    }

    #[cold]
    fn notify_change(&self, db: Db, key: &Key<'_>, is_removed: bool) {
        self.watches.touch(db, key.hash);
        let named = (self.command, self.named);
        self.watches.events.record_change(&self.store, named, db, key, is_removed);
    }

    /// Counts expired hash fields and notifies observers.
    #[cold]
    fn record_expired_fields(&mut self, db: Db, key: &Key<'_>, count: u64) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.versions.touch(key.hash);
        self.effects.expired_fields = self.effects.expired_fields.saturating_add(count);
        if self.watches.has_observers() {
            self.watches.touch(db, key.hash);
            let named = (self.command, Some(EventName::HEXPIRED));
            self.watches.events.record_change(&self.store, named, db, key, false);
        }
    }
}

/// A handle for editing a string in place.
pub(crate) struct StringEdit<'e> {
    store: &'e mut Store,
    db: Db,
    key: &'e Key<'e>,
}

impl StringEdit<'_> {
    /// Overwrites bytes starting at `offset`.
    #[inline]
    pub(crate) fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Outcome {
        self.store.write_at(self.db, self.key, Encoding::Raw, offset, bytes)?;
        Ok(())
    }

    /// Returns the string's current record.
    pub(crate) fn record(&self) -> cairn_store::Result<Option<Record<'_>>> {
        self.store.get(self.db, self.key)
    }
}
