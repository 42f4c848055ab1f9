//! The lifetime of a tenant's named databases.
//!
//! They are members of the tenant's family, so its isolation, quota and migration cover them. As
//! with [other names](super::database_names), connections cache their numbers. Commands therefore
//! only empty such a database, and a two-phase sweep removes it.

use std::collections::BTreeSet;

use cairn_store::{Db, DbInfo, Role, Rules, Store, StoreError, View};

use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;
use crate::keyspace::database_names::VACANT_MS;

/// The `origin` of a named database that the next sweep may remove.
const VACANT: u64 = 1;
/// Maximum changes per sweep of one tenant, which holds the shard's lock.
pub(crate) const SWEEP_CHANGES_MAX: usize = 256;

/// Whether a name must be assigned again before its number is used.
pub(crate) fn is_vacant(info: &DbInfo) -> bool {
    info.role == Role::Plain && info.origin == VACANT
}

/// Returns a tenant's snapshots, branches and merge bases.
pub(crate) fn history(view: &View<'_>, tenant: Db) -> Result<Vec<(Db, DbInfo)>, StoreError> {
    let mut members = view.members_without_indexed_names(tenant)?;
    members.retain(|(_, info)| info.role != Role::Plain);
    Ok(members)
}

/// Returns the owners of a tenant's snapshots and branches.
pub(crate) fn with_history(view: &View<'_>, tenant: Db) -> Result<BTreeSet<Db>, StoreError> {
    history(view, tenant)?.into_iter().map(|(db, _)| view.owner(db)).collect()
}

/// Whether a database has neither keys, indexes nor settings.
pub(crate) fn is_blank(view: &View<'_>, db: Db, info: &DbInfo) -> bool {
    view.is_empty(db) && view.is_empty(db.derived()) && info.rules == Rules::default()
}

/// Returns the databases that a sweep at `now_ms` changes, each with its new metadata, or `None`
/// if it is removed.
///
/// # Errors
/// [`StoreError::Corrupt`].
pub fn swept(
    store: &Store,
    tenant: Db,
    now_ms: u64,
) -> Result<Vec<(Db, Option<DbInfo>)>, StoreError> {
    let view = store.view();
    let mut named = view.named_databases(tenant)?;
    named.retain(|(db, info)| is_vacant(info) || is_blank(&view, *db, info));
    if named.is_empty() {
        return Ok(Vec::new());
    }
    let mut in_use = with_history(&view, tenant)?;
    // A rollback of all data must not bring back a name that has another number by then.
    for snapshot in store.snapshots()? {
        if let Some(pin) = store.pin_snapshot(&snapshot.name)? {
            in_use.extend(pin.view().named_databases(tenant)?.into_iter().map(|(db, _)| db));
        }
    }
    let changes = named.into_iter().filter_map(|(db, info)| {
        let is_unused = is_blank(&view, db, &info) && !in_use.contains(&db);
        let is_old = now_ms.abs_diff(info.used_ms) >= VACANT_MS;
        match (is_vacant(&info), is_unused) {
            (true, true) if is_old => Some((db, None)),
            (true, false) => Some((db, Some(DbInfo { origin: 0, ..info }))),
            (false, true) if is_old => {
                Some((db, Some(DbInfo { origin: VACANT, used_ms: now_ms, ..info })))
            }
            _ => None,
        }
    });
    Ok(changes.take(SWEEP_CHANGES_MAX).collect())
}

impl WriteContext<'_> {
    /// Marks the current tenant's unused names, and removes those already marked.
    pub(crate) fn sweep_named_databases(&mut self) -> Outcome {
        for (db, info) in swept(&self.store, self.db, self.now_ms)? {
            match info {
                Some(info) => self.put_db_meta(db, &info)?,
                None => self.delete_single_db(db)?,
            }
        }
        Ok(())
    }

    /// Stores a named database's metadata without the vacant mark.
    pub(crate) fn renew_named_database(&mut self, db: Db, info: DbInfo) -> Outcome {
        self.put_db_meta(db, &DbInfo { origin: 0, used_ms: self.now_ms, ..info })
    }

    /// Deletes a named database's keys, and its settings unless `keeps_rules`.
    pub(crate) fn reset_named_database(&mut self, db: Db, keeps_rules: bool) -> Outcome {
        self.clear(db)?;
        let info = self.db_meta(db)?;
        let rules = if keeps_rules { info.rules } else { Rules::default() };
        self.renew_named_database(db, DbInfo { rules, ..info })
    }

    /// After a rollback of all data, keeps the names that existed `before` it valid.
    pub(crate) fn restore_named_databases(&mut self, before: Vec<(Db, DbInfo)>) -> Outcome {
        for (db, info) in before {
            match self.store.view().db_info(db)? {
                Some(restored) if !is_vacant(&restored) => {}
                Some(restored) => self.renew_named_database(db, restored)?,
                None => {
                    self.renew_named_database(db, DbInfo { rules: Rules::default(), ..info })?
                }
            }
        }
        Ok(())
    }
}
