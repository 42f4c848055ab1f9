//! Enforces a database's rules around each write and reports due maintenance to the leader.

use cairn_protocol::WireError;
use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::compat::Rule;
use cairn_protocol::op::OpRef;
use cairn_store::{Db, StoreError};

use crate::entry::engine::Engine;
use crate::keyspace::admission::{MemoryGauge, limit_of};
use crate::keyspace::database_rules::{
    TTL_SLACK_DIVISOR, check_exists, check_writable, db_expiry_ms, schedule_maintenance,
    should_log_access, uses_selected_db, with_family,
};
use crate::keyspace::eviction_policy::EvictionPolicy;
use crate::keyspace::policies::remote_bytes;
use crate::keyspace::tenants::{may_evict, quota_usage_bytes};

/// A family over its limit evicts an extra `limit / HEADROOM_DIVISOR` bytes, at most
/// `HEADROOM_BYTES_MAX`, so that it need not evict on every entry.
const HEADROOM_DIVISOR: u64 = 32;

const HEADROOM_BYTES_MAX: u64 = 64 << 10;

impl Engine {
    /// Returns the databases whose access must be logged before `db` is read at `now_ms`, or they
    /// could expire early.
    pub fn unlogged_accesses(&self, db: Db, now_ms: u64) -> impl Iterator<Item = Db> {
        let (view, now_ms) = (self.store.view(), now_ms.max(self.store.clock_ms()));
        // Ignore corruption here; the read itself reports it.
        with_family(&view, db).filter(move |db| {
            view.used_and_ttl_ms(*db).ok().flatten().is_some_and(|(used_ms, ttl_ms)| {
                ttl_ms > 0 && now_ms > used_ms.saturating_add(ttl_ms / TTL_SLACK_DIVISOR)
            })
        })
    }

    /// Whether a read of `db` at `now_ms` should be logged, before it or soon after.
    pub fn should_log_access(&self, db: Db, now_ms: u64) -> bool {
        let (view, now_ms) = (self.store.view(), now_ms.max(self.store.clock_ms()));
        let mut rules =
            with_family(&view, db).filter_map(|db| view.used_and_ttl_ms(db).ok().flatten());
        rules.any(|rule| should_log_access(rule, now_ms))
    }

    /// Checks a write against the rules of a database that may have a root block. Returns the
    /// rejection, if any.
    pub(crate) fn before_write(&self, op: &OpRef<'_>) -> Result<Option<WireError>, StoreError> {
        let (spec, db) = (op.command.spec(), Db(op.db));
        match spec.id {
            _ if self.puts.is_some() || !uses_selected_db(spec) => Ok(None),
            CommandId::DbBranch | CommandId::DbForget => check_exists(&self.store.view(), db),
            _ => match check_writable(&self.store.view(), db)? {
                None => MemoryGauge::check_growth(&self.store, op),
                rejection => Ok(rejection),
            },
        }
    }

    /// Records a write as an access to the database and schedules any resulting maintenance.
    pub(crate) fn after_write(
        &mut self,
        spec: &Spec,
        db: Db,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        self.admission.tenants.get_mut().note_resized(db);
        let accessed = with_family(&self.store.view(), db);
        for db in accessed.filter(|_| self.puts.is_none() && uses_selected_db(spec)) {
            let ttl_ms = self.store.touch_db(db, now_ms)?;
            if let Some(deadline_ms) = db_expiry_ms(now_ms, ttl_ms) {
                self.store.set_due_if_earlier(db, deadline_ms)?;
            }
        }
        if spec.space == Space::Definition && db.is_in_table() {
            schedule_maintenance(&mut self.store, &self.derived.indexes, db)?;
        }
        if self.store.is_speculating() || self.puts.is_some() {
            return Ok(());
        }
        match self.excess_of(db)? {
            Some(_) => {
                self.over_quota.insert(db.family());
                self.recency.mark_db_eviction();
                self.store.set_due_if_earlier(db.family(), now_ms)
            }
            None => {
                self.over_quota.remove(&db.family());
                Ok(())
            }
        }
    }

    /// Returns the bytes a family must evict and its policy, or None if eviction is unnecessary or
    /// not allowed.
    pub(crate) fn excess_of(&self, db: Db) -> Result<Option<(u64, EvictionPolicy)>, StoreError> {
        let view = self.store.view().with_cached_db(db.family());
        let limit =
            limit_of(&view, db)?.filter(|(_, policy)| *policy != EvictionPolicy::NoEviction);
        let Some((limit_bytes, policy)) = limit else { return Ok(None) };
        if !may_evict(view.history(db)?.measured_bytes, limit_bytes) {
            return Ok(None);
        }
        let used_bytes = quota_usage_bytes(&view, db)?.saturating_add(remote_bytes(&view, db));
        let excess = used_bytes.saturating_sub(limit_bytes);
        Ok((excess > 0)
            .then(|| (excess + (limit_bytes / HEADROOM_DIVISOR).min(HEADROOM_BYTES_MAX), policy)))
    }

    /// Whether a write has put a family over its quota, so that it must evict.
    #[inline]
    pub fn has_family_over_quota(&self) -> bool {
        !self.over_quota.is_empty()
    }

    /// Whether expiry would delete the database's settings along with its keys. If so, the caller
    /// must check whether it is a user's home, which keeps its settings.
    pub fn may_lose_rules(&self, db: Db) -> bool {
        let has_ttl = |rules: cairn_store::Rules| rules.ttl_ms > 0 && rules.limit_bytes == 0;
        self.store.supports(Rule::KeepDatabaseRules)
            && db.member() == 0
            && self.store.view().db_info(db).ok().flatten().is_some_and(|it| has_ttl(it.rules))
    }

    /// Returns up to `max` databases that are due for maintenance at `now_ms`.
    pub fn due_databases(&self, now_ms: u64, max: usize) -> Vec<Db> {
        // The scrubber reports any corruption.
        self.store.view().due_databases(now_ms, max).unwrap_or_default()
    }
}
