//! The bytes that a tenant's limit counts, and the parts of a tenant that outlive its data.
//!
//! Replicas differ in the blocks that snapshots and branches keep. So the leader [weighs](View::weigh) this *history*,
//! and puts the result into the log. Until then all replicas count the bytes that writes may have replaced. That count
//! is far too high for a key that is written often, and so only stops a tenant who would outrun the leader.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::database;
use cairn_store::databases::{History, RELATIVE_BYTES};
use cairn_store::{Db, Facts, Role, Rules, StoreError, View};

use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;
use crate::keyspace::names::name_of;
use crate::keyspace::system::HAS_TENANTS;

/// A history that has changed is due after so long. A new leader learns of it that way.
pub(crate) const WEIGH_WITHIN_MS: u64 = 1000;

/// The families of tenants that the leader has to look at again. No decision of a replica depends on them.
#[derive(Debug, Default)]
pub(crate) struct TenantNotes {
    /// Their history has changed.
    pub(crate) unweighed: BTreeSet<Db>,
    /// Their size has changed since eviction has looked; None if it has to look at all.
    pub(crate) resized: Option<BTreeSet<Db>>,
    /// The sizes that it saw.
    pub(crate) sizes: BTreeMap<Db, Size>,
    /// The sum of those.
    pub(crate) sum: Size,
    /// The tenants that have keys to evict, by their bytes.
    pub(crate) evictable: BTreeSet<(u64, Db)>,
}

/// A tenant's part of the table's sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    pub(crate) keys: u64,
    pub(crate) expires: u64,
}

impl TenantNotes {
    pub(crate) fn note_resized(&mut self, db: Db) {
        if let Some(resized) = &mut self.resized {
            resized.insert(db.family());
        }
    }
}

/// All that a tenant's memory limit counts in its shard. Damage is told by whoever scrubs.
pub fn tenant_bytes(view: &View<'_>, db: Db) -> u64 {
    held_bytes(view, db).unwrap_or(0)
}

/// All that the limit of any family counts.
pub(crate) fn held_bytes(view: &View<'_>, db: Db) -> Result<u64, StoreError> {
    let view = view.knowing(db.family());
    Ok(view.live_bytes(db)?.saturating_add(view.history(db)?.weighed_bytes))
}

/// The bytes that a history counts as when a write is admitted.
pub(crate) fn presumed_bytes(history: &History, limit_bytes: u64) -> u64 {
    let doubted_bytes = history.unweighed_bytes().saturating_sub(limit_bytes / 2);
    history.weighed_bytes.saturating_add(doubted_bytes).min(history.bytes_max)
}

/// Whether a family evicts beside such a history. A key that a snapshot has gives no room, so all keys would go.
pub(crate) fn may_evict(history_bytes: u64, limit_bytes: u64) -> bool {
    history_bytes <= limit_bytes / 2
}

/// [`History::bytes_max`] as it is now.
pub(crate) fn history_bytes_max(view: &View<'_>, db: Db) -> Result<u64, StoreError> {
    let mut sum = 0u64;
    for (db, facts) in view.family(db)?.into_iter().filter(|(_, it)| it.role != Role::Plain) {
        let bytes =
            if facts.role.is_frozen() { view.whole_bytes(db) } else { facts.inherited_bytes };
        sum = sum.saturating_add(view.file_bytes(db)?).saturating_add(bytes + RELATIVE_BYTES);
    }
    Ok(sum)
}

/// Whether the shard has ever had a tenant.
pub(crate) fn has_tenants(view: &View<'_>) -> Result<bool, StoreError> {
    Ok(view.get(Db::STAGE, &view.key(HAS_TENANTS))?.is_some())
}

/// The rules of all tenants that have a root block.
pub(crate) fn rules_of_all(view: &View<'_>) -> Result<BTreeMap<Db, Rules>, StoreError> {
    let mut all = BTreeMap::new();
    if has_tenants(view)? {
        view.databases(0, &mut |db, view| {
            if db.is_of_tenant() && db.member() == 0 {
                all.extend(view.facts(db)?.map(|facts| (db, facts.rules)));
            }
            Ok(true)
        })?;
    }
    Ok(all)
}

impl WriteContext<'_> {
    /// Takes a leader's weighing, unless a later one is known.
    pub(crate) fn note_weight(&mut self, weighed_bytes: u64, weighed_at: u64) -> Outcome {
        let history = self.store.view().history(self.db)?;
        let weighed_at = if self.is_arriving { history.weighed_at } else { weighed_at };
        if (history.weighed_at..=history.replaced_bytes).contains(&weighed_at) {
            self.store
                .inner
                .put_history(self.db, History { weighed_bytes, weighed_at, ..history })?;
        }
        Ok(())
    }

    /// Deletes all databases, but for the rules and scripts of tenants.
    pub(super) fn forget_all_but_tenants(&mut self) -> Outcome {
        let mut all = Vec::new();
        self.store.view().databases(0, &mut |db, view| {
            let stays = db.is_of_tenant() && db.member() == 0;
            if !database::is_hidden(db.0)
                && (!stays || held_bytes(view, db)? + view.relatives(db)?.0 > 0)
            {
                all.push((db, stays));
            }
            Ok(true)
        })?;
        // Relatives go before the first of their family.
        for (db, stays) in all.into_iter().rev() {
            if stays {
                let History { replaced_bytes, .. } = self.store.view().history(db)?;
                let none =
                    History { replaced_bytes, weighed_at: replaced_bytes, ..History::default() };
                self.store.inner.put_history(db, none)?;
                self.store.inner.drop_db(db)?;
            } else {
                self.store.inner.forget_db(db)?;
            }
        }
        Ok(Db::classic().try_for_each(|db| self.store.inner.drop_db(db))?)
    }

    /// After a rollback of all data: tenants get the rules that they had `before` it, and deleted ones go again.
    pub(crate) fn keep_tenants(&mut self, mut before: BTreeMap<Db, Rules>) -> Outcome {
        for db in rules_of_all(&self.store.view())?.into_keys() {
            match name_of(&self.store.view(), db)? {
                Some(_) => _ = before.entry(db).or_default(),
                None => self.forget(db)?,
            }
        }
        for (db, rules) in before {
            let facts = self.facts(db)?;
            if facts.rules != rules {
                self.put_facts(db, &Facts { rules, ..facts })?;
            }
        }
        Ok(())
    }
}
