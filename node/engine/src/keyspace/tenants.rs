//! Tenant memory accounting, and tenant state that outlives the data.
//!
//! The blocks retained by snapshots and branches, the *history*, differ between replicas. So the
//! leader [measures](View::measure_history) them and logs the result. Until then, replicas count the bytes
//! that writes may have replaced. That greatly overestimates frequently written keys, so it only
//! serves to stop a tenant that outpaces the leader.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::database;
use cairn_store::databases::{History, RELATIVE_BYTES};
use cairn_store::{Db, DbInfo, Rules, StoreError, View};

use crate::base::failure::Outcome;
use crate::keyspace::database_names::name_of;
use crate::keyspace::system_records::HAS_TENANTS;
use crate::keyspace::{WriteContext, tenant_databases};

/// Delay before a changed history is measured. The due time is replicated, so a new leader also
/// learns of it.
pub(crate) const MEASURE_WITHIN_MS: u64 = 1000;

/// The leader's tenant bookkeeping. Replicated decisions never depend on it.
#[derive(Debug, Default)]
pub(crate) struct TenantTracker {
    /// Tenants whose history has changed.
    pub(crate) unmeasured: BTreeSet<Db>,
    /// Families resized since eviction last checked; None if all must be checked.
    pub(crate) resized: Option<BTreeSet<Db>>,
    /// The sizes that eviction last saw, of tenants and of protected families.
    pub(crate) sizes: BTreeMap<Db, TenantSize>,
    /// The sum of `sizes`.
    pub(crate) sum: TenantSize,
    /// Tenants with evictable keys, ordered by size in bytes.
    pub(crate) evictable: BTreeSet<(u64, Db)>,
}

/// A tenant's total bytes, and its keys and keys with a TTL outside the indexed named databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TenantSize {
    pub(crate) bytes: u64,
    pub(crate) keys: u64,
    pub(crate) expires: u64,
}

impl TenantTracker {
    pub(crate) fn note_resized(&mut self, db: Db) {
        if let Some(resized) = &mut self.resized {
            resized.insert(db.family());
        }
    }
}

/// Returns the bytes charged to a tenant's quota in its shard. Corruption is left for the scrubber
/// to report.
pub fn tenant_bytes(view: &View<'_>, db: Db) -> u64 {
    quota_usage_bytes(view, db).unwrap_or(0)
}

/// Returns the bytes charged to a family's quota.
pub(crate) fn quota_usage_bytes(view: &View<'_>, db: Db) -> Result<u64, StoreError> {
    let view = view.with_cached_db(db.family());
    Ok(view.live_bytes(db)?.saturating_add(view.history(db)?.measured_bytes))
}

/// Returns the history size assumed for admission: the last measurement, plus any unmeasured bytes
/// beyond half the limit, capped at the largest possible size.
pub(crate) fn presumed_bytes(history: &History, limit_bytes: u64) -> u64 {
    let uncertain_bytes = history.unmeasured_bytes().saturating_sub(limit_bytes / 2);
    history.measured_bytes.saturating_add(uncertain_bytes).min(history.bytes_max)
}

/// Whether a family with this much history may evict. Evicting a key retained by a snapshot frees
/// nothing, so a large history would evict every key.
pub(crate) fn may_evict(history_bytes: u64, limit_bytes: u64) -> bool {
    history_bytes <= limit_bytes / 2
}

/// Recomputes [`History::bytes_max`].
pub(crate) fn history_bytes_max(view: &View<'_>, db: Db) -> Result<u64, StoreError> {
    let mut sum = 0u64;
    for (db, info) in tenant_databases::history(view, db)? {
        let bytes =
            if info.role.is_frozen() { view.bytes_with_derived(db) } else { info.inherited_bytes };
        sum = sum.saturating_add(view.file_bytes(db)?).saturating_add(bytes + RELATIVE_BYTES);
    }
    Ok(sum)
}

/// Whether the shard has ever had a tenant.
pub(crate) fn has_tenants(view: &View<'_>) -> Result<bool, StoreError> {
    Ok(view.get(Db::STAGE, &view.key(HAS_TENANTS))?.is_some())
}

/// Returns the rules of all tenants that have a root block.
pub(crate) fn rules_of_all(view: &View<'_>) -> Result<BTreeMap<Db, Rules>, StoreError> {
    let mut all = BTreeMap::new();
    if has_tenants(view)? {
        view.databases(0, &mut |db, view| {
            if db.belongs_to_tenant() && db.member() == 0 {
                all.extend(view.db_info(db)?.map(|info| (db, info.rules)));
            }
            Ok(true)
        })?;
    }
    Ok(all)
}

impl WriteContext<'_> {
    /// Records the leader's history measurement, unless a later one exists.
    pub(crate) fn record_history_size(
        &mut self,
        measured_bytes: u64,
        replaced_at_measurement: u64,
    ) -> Outcome {
        let history = self.store.view().history(self.db)?;
        let replaced_at_measurement = if self.is_importing {
            history.replaced_at_measurement
        } else {
            replaced_at_measurement
        };
        if (history.replaced_at_measurement..=history.replaced_bytes)
            .contains(&replaced_at_measurement)
        {
            self.store.inner.put_history(
                self.db,
                History { measured_bytes, replaced_at_measurement, ..history },
            )?;
        }
        Ok(())
    }

    /// Deletes all databases, except tenants' rules, scripts and database names.
    pub(super) fn delete_all_except_tenants(&mut self) -> Outcome {
        let mut all = Vec::new();
        self.store.view().databases(0, &mut |db, view| {
            let is_tenant_root = db.belongs_to_tenant() && db.member() == 0;
            if !database::is_hidden(db.0)
                && (!is_tenant_root || quota_usage_bytes(view, db)? + view.relatives(db)?.0 > 0)
            {
                all.push((db, is_tenant_root));
            }
            Ok(true)
        })?;
        // Delete a family's other databases before its first.
        for (db, is_tenant_root) in all.into_iter().rev() {
            if is_tenant_root {
                let History { replaced_bytes, .. } = self.store.view().history(db)?;
                let none = History {
                    replaced_bytes,
                    replaced_at_measurement: replaced_bytes,
                    ..History::default()
                };
                self.store.inner.put_history(db, none)?;
                self.store.inner.drop_db(db)?;
            } else if self.store.view().is_named(db)? {
                self.reset_named_database(db, false)?;
            } else {
                self.store.inner.delete_db(db)?;
            }
        }
        Ok(Db::classic().try_for_each(|db| self.store.inner.drop_db(db))?)
    }

    /// After a rollback of all data, restores the tenants' rules from `before` and removes deleted
    /// tenants that the rollback brought back.
    pub(crate) fn restore_tenant_rules(&mut self, mut before: BTreeMap<Db, Rules>) -> Outcome {
        for db in rules_of_all(&self.store.view())?.into_keys() {
            match name_of(&self.store.view(), db)? {
                Some(_) => _ = before.entry(db).or_default(),
                None => self.delete_db(db)?,
            }
        }
        for (db, rules) in before {
            let info = self.db_meta(db)?;
            if info.rules != rules {
                self.put_db_meta(db, &DbInfo { rules, ..info })?;
            }
        }
        Ok(())
    }
}
