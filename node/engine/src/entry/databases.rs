//! Enforces a database's rules around each write and reports due maintenance to the leader.

use cairn_protocol::WireError;
use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::op::OpRef;
use cairn_store::{Db, StoreError};

use crate::entry::engine::Engine;
use crate::keyspace::admission::{Gauge, limit_of};
use crate::keyspace::policy::EvictionPolicy;
use crate::keyspace::rules::{
    TTL_PARTS, check_exists, check_writable, deadline_ms, is_about_selected, is_use_due, renew,
    with_family,
};
use crate::keyspace::tenants::{held_bytes, may_evict};

/// Extra space to evict, so that not every entry evicts: the limit divided by this, up to a cap in
/// bytes.
const AHEAD_PART: u64 = 32;

const AHEAD_BYTES: u64 = 64 << 10;

impl Engine {
    /// Returns the databases whose access must be logged before `db` is read at `now_ms`, or they
    /// could expire early.
    pub fn unlogged_uses(&self, db: Db, now_ms: u64) -> impl Iterator<Item = Db> {
        let (view, now_ms) = (self.store.view(), now_ms.max(self.store.clock_ms()));
        // The read reports any corruption.
        with_family(db).filter(move |db| {
            view.used_and_ttl_ms(*db).ok().flatten().is_some_and(|(used_ms, ttl_ms)| {
                ttl_ms > 0 && now_ms > used_ms.saturating_add(ttl_ms / TTL_PARTS)
            })
        })
    }

    /// Whether a read of `db` at `now_ms` should be logged, before it or soon after.
    pub fn is_use_due(&self, db: Db, now_ms: u64) -> bool {
        let (view, now_ms) = (self.store.view(), now_ms.max(self.store.clock_ms()));
        let mut rules = with_family(db).filter_map(|db| view.used_and_ttl_ms(db).ok().flatten());
        rules.any(|rule| is_use_due(rule, now_ms))
    }

    /// Checks a write against the rules of a database that may have a root block. Returns the
    /// rejection, if any.
    pub(crate) fn before_write(&self, op: &OpRef<'_>) -> Result<Option<WireError>, StoreError> {
        let (spec, db) = (op.command.spec(), Db(op.db));
        match spec.id {
            _ if self.puts.is_some() || !is_about_selected(spec) => Ok(None),
            CommandId::DbBranch | CommandId::DbForget => check_exists(&self.store.view(), db),
            _ => match check_writable(&self.store.view(), db)? {
                None => Gauge::check_growth(&self.store, op),
                refusal => Ok(refusal),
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
        for db in with_family(db).filter(|_| self.puts.is_none() && is_about_selected(spec)) {
            let ttl_ms = self.store.note_use(db, now_ms)?;
            if let Some(deadline_ms) = deadline_ms(now_ms, ttl_ms) {
                self.store.hasten(db, deadline_ms)?;
            }
        }
        if spec.space == Space::Definition && db.is_in_table() {
            renew(&mut self.store, &self.derived.indexes, db)?;
        }
        if self.store.is_on_trial() || self.puts.is_some() {
            return Ok(());
        }
        match self.excess_of(db)? {
            Some(_) => {
                self.crowded.insert(db.family());
                self.recency.serve_databases();
                self.store.hasten(db.family(), now_ms)
            }
            None => {
                self.crowded.remove(&db.family());
                Ok(())
            }
        }
    }

    /// Returns the bytes a family must evict and its policy, or None if eviction is unnecessary or
    /// not allowed.
    pub(crate) fn excess_of(&self, db: Db) -> Result<Option<(u64, EvictionPolicy)>, StoreError> {
        let view = self.store.view().knowing(db.family());
        let limit =
            limit_of(&view, db)?.filter(|(_, policy)| *policy != EvictionPolicy::NoEviction);
        let Some((limit_bytes, policy)) = limit else { return Ok(None) };
        if !may_evict(view.history(db)?.weighed_bytes, limit_bytes) {
            return Ok(None);
        }
        let excess = held_bytes(&view, db)?.saturating_sub(limit_bytes);
        Ok((excess > 0).then(|| (excess + (limit_bytes / AHEAD_PART).min(AHEAD_BYTES), policy)))
    }

    /// Whether a write has put a family over its quota, so that it must evict.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        !self.crowded.is_empty()
    }

    /// Whether a due database may lose its rules when it expires, unless it is a home.
    pub fn may_lose_rules(&self, db: Db) -> bool {
        let is_mortal = |rules: cairn_store::Rules| rules.ttl_ms > 0 && rules.limit_bytes == 0;
        self.store.has_fourth_engine()
            && db.member() == 0
            && self.store.view().facts(db).ok().flatten().is_some_and(|it| is_mortal(it.rules))
    }

    /// Returns up to `most` databases that are due for maintenance at `now_ms`.
    pub fn due_databases(&self, now_ms: u64, most: usize) -> Vec<Db> {
        // The scrubber reports any corruption.
        self.store.view().due_databases(now_ms, most).unwrap_or_default()
    }
}
