//! Fair-share eviction among tenants.
//!
//! Each tenant is one party, and all other data forms another. The largest party is evicted from,
//! so large ones converge to equal shares and smaller ones lose nothing. A tenant's own policy
//! determines which of its keys are evictable. A tenant that evicts nothing may not outgrow the
//! party that would be evicted in its place. A [protected family](is_protected) belongs to no
//! party.

use cairn_protocol::database;
use cairn_store::{Db, StoreError};
use parking_lot::MutexGuard;

use super::selection::{EvictionScope, KEYS_MAX};
use super::{EvictingKeys, Eviction, Victims};
use crate::entry::engine::Engine;
use crate::keyspace::eviction_policy::EvictionPolicy;
use crate::keyspace::policies::{is_protected, protected_families};
use crate::keyspace::tenants::{TenantSize, TenantTracker, rules_of_all};

/// Maximum tenants considered per selection.
const TENANTS_PER_SELECTION: usize = 256;
/// A shard with eviction enabled counts as full when it has less free space than this, because it
/// starts evicting before it reaches its limit.
const FULL_WITHIN_BYTES: u64 = 512 << 10;

impl Engine {
    /// Whether any database in the database table has an evictable key. Returns false on
    /// corruption, which the next victim selection reports.
    pub(super) fn has_victims_in_table(&self, policy: EvictionPolicy) -> bool {
        self.tenant_sizes()
            .is_ok_and(|it| !it.evictable.is_empty() || self.shared_keys(&it, policy) > 0)
    }

    /// Whether letting the tenant grow would evict keys of a party that uses less memory.
    /// `share_bytes` is that party's size, if the shard's nodes have determined it. Corruption is
    /// left for the next victim selection to report.
    pub fn is_above_share(&self, tenant: Db, share_bytes: Option<u64>) -> bool {
        // Sizes are tracked only after the first eviction, and never in a read snapshot.
        if !self.evicts()
            || self.admission.tenants.lock().resized.is_none()
            || share_bytes.is_none() && self.store.fits_limit(FULL_WITHIN_BYTES)
        {
            return false;
        }
        let Ok(notes) = self.tenant_sizes() else { return false };
        let others_bytes = share_bytes.unwrap_or_else(|| self.shared_bytes(&notes));
        let paying_bytes = notes.evictable.last().map_or(0, |it| it.0).max(others_bytes);
        paying_bytes > 0 && notes.sizes.get(&tenant).is_some_and(|size| size.bytes > paying_bytes)
    }

    pub(super) fn choose_by_shares(
        &self,
        rules: Eviction,
        bytes: u64,
        draw: (u64, u64),
        but: &EvictingKeys,
        must_free: bool,
    ) -> Result<Victims, StoreError> {
        let mut victims = Victims::default();
        if !rules.is_on() {
            return Ok(victims);
        }
        for among in self.largest_parties(rules.policy)? {
            let policy = match among {
                EvictionScope::Family(db) => self.policy_of(db)?,
                EvictionScope::Shared(_) => rules.policy,
            };
            let (rules, lacking_bytes) = (Eviction { policy, ..rules }, bytes - victims.bytes());
            victims.join(self.choose(rules, lacking_bytes, draw, but, (among, must_free))?);
            // Smaller tenants must not make up for a selection that ended early.
            let keys_max = if self.is_chosen_in_steps(among) { 1 } else { KEYS_MAX };
            if victims.bytes() >= bytes || victims.len() >= keys_max {
                break;
            }
        }
        Ok(victims)
    }

    fn largest_parties(&self, policy: EvictionPolicy) -> Result<Vec<EvictionScope>, StoreError> {
        let notes = self.tenant_sizes()?;
        let largest = notes.evictable.iter().rev().take(TENANTS_PER_SELECTION);
        let mut parties: Vec<EvictionScope> =
            largest.clone().map(|(_, db)| EvictionScope::Family(*db)).collect();
        let shared_bytes = self.shared_bytes(&notes);
        let place = largest.take_while(|(bytes, _)| *bytes > shared_bytes).count();
        parties.insert(place, EvictionScope::Shared(self.shared_keys(&notes, policy)));
        Ok(parties)
    }

    /// Returns those of the databases 0 to 15 to which the node's policy applies.
    pub(super) fn shared_classic(&self) -> impl Iterator<Item = Db> {
        Db::classic().filter(|db| !is_protected(&self.store.view(), *db))
    }

    /// Returns the size of the keys to which the node's policy applies, excluding user records and
    /// staged data.
    pub(super) fn shared_bytes(&self, notes: &TenantTracker) -> u64 {
        let view = self.store.view();
        let classic_bytes: u64 = self.shared_classic().map(|db| view.bytes_with_derived(db)).sum();
        (classic_bytes + view.totals().bytes).saturating_sub(notes.sum.bytes)
    }

    /// Counts the evictable non-tenant keys in the database table.
    pub(super) fn shared_keys(&self, notes: &TenantTracker, policy: EvictionPolicy) -> u64 {
        let view = self.store.view();
        let (totals, [named_keys, named_expires]) = (view.totals(), view.named_totals());
        match policy.is_volatile() {
            true => totals.expires.saturating_sub(notes.sum.expires + named_expires),
            false => totals.keys.saturating_sub(notes.sum.keys + named_keys),
        }
    }

    fn policy_of(&self, db: Db) -> Result<EvictionPolicy, StoreError> {
        Ok(EvictionPolicy::of_number(
            self.store.view().db_info(db)?.unwrap_or_default().rules.policy,
        ))
    }

    /// Refreshes and returns the tenants' sizes. Only the first call scans all tenants.
    pub(super) fn tenant_sizes(&self) -> Result<MutexGuard<'_, TenantTracker>, StoreError> {
        let mut notes = self.admission.tenants.lock();
        let resized = match notes.resized.take() {
            Some(resized) => resized,
            None => {
                (notes.sizes, notes.sum, notes.evictable) = Default::default();
                let view = self.store.view();
                rules_of_all(&view)?.into_keys().chain(protected_families(&view)?).collect()
            }
        };
        for db in resized {
            let is_apart = db.belongs_to_tenant() || is_protected(&self.store.view(), db);
            let (new, has_victims) =
                if is_apart { self.size_of_tenant(db)? } else { Default::default() };
            let old = if new.bytes > 0 || new.keys > 0 {
                notes.sizes.insert(db, new)
            } else {
                notes.sizes.remove(&db)
            };
            let (old, sum) = (old.unwrap_or_default(), notes.sum);
            notes.sum = TenantSize {
                bytes: sum.bytes + new.bytes - old.bytes,
                keys: sum.keys + new.keys - old.keys,
                expires: sum.expires + new.expires - old.expires,
            };
            notes.evictable.remove(&(old.bytes, db));
            if has_victims {
                notes.evictable.insert((new.bytes, db));
                self.recency.mark_db_eviction();
            }
        }
        notes.resized = Some(Default::default());
        Ok(notes)
    }

    /// Returns a tenant's size and whether it has evictable keys.
    fn size_of_tenant(&self, db: Db) -> Result<(TenantSize, bool), StoreError> {
        let (view, policy) = (self.store.view(), self.policy_of(db)?);
        let bytes = view.db_totals(db)?.bytes + view.relatives(db)?.1;
        let mut size = TenantSize { bytes, ..TenantSize::default() };
        let mut has_victims = view.has_named_keys(db, policy.is_volatile())?;
        for (member, _) in view.members_without_indexed_names(db)? {
            let tally = view.db_totals(member)?;
            size.keys += tally.keys;
            size.expires += tally.expires;
            let keys = if policy.is_volatile() { tally.expires } else { tally.keys };
            has_victims |= keys > 0 && tally.bytes > 0 && !database::is_hidden(member.0);
        }
        Ok((
            size,
            has_victims && policy != EvictionPolicy::NoEviction && self.units.is_family_visible(db),
        ))
    }
}
