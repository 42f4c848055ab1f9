//! A replica's interpreters: one per recently active tenant, and one for all other clients.
//!
//! A tenant's scripts are stored in the pool, so its interpreter can be dropped at any time. Only
//! the Lua state is lost, as on a leader change.

use std::collections::BTreeMap;

use cairn_lua::LuaVm;
use cairn_protocol::database;
use cairn_store::{Db, Store, View};

use super::scripts::Interpreter;
use super::{ScriptEnv, ScriptRequest, Speculation};
use crate::base::failure::Fatal;
use crate::keyspace::admission::limit_of;

/// Lower bound of a tenant's Lua memory limit, which includes garbage.
const LUA_BYTES_MIN: usize = 8 << 20;
/// Approximate interpreter overhead that Lua does not count.
const FIXED_BYTES: usize = 64 << 10;
/// Idle time after which an interpreter is dropped.
const IDLE_MS: u64 = 300_000;

/// Executes scripts and tracks which are loaded.
pub struct Scripts {
    common: Interpreter,
    /// Tenant interpreters, keyed by hidden database.
    tenants: BTreeMap<Db, Box<TenantInterpreter>>,
    /// Total size of the tenant interpreters.
    tenants_bytes: usize,
    /// Tenants whose scripts may have speculative changes.
    unsettled: Vec<Db>,
    /// Time of the last sweep for idle interpreters.
    swept_ms: u64,
    /// The last result of [`Scripts::next_time_us`].
    last_us: u64,
    /// The pool's rollback count when the caches were last valid.
    rollbacks: u64,
}

struct TenantInterpreter {
    interpreter: Interpreter,
    /// The last seen state of the hidden database. Migration or rollback may have changed it.
    seen: Stamp,
    used_ms: u64,
    bytes: usize,
}

/// Detects changes to a hidden database.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Stamp {
    written_ms: u64,
    bytes: u64,
}

impl Stamp {
    fn of(view: View<'_>, db: Db) -> Stamp {
        let view = view.with_cached_db(db);
        // The scrubber reports any corruption.
        let (written_ms, _) = view.used_and_ttl_ms(db).unwrap_or_default().unwrap_or_default();
        Stamp { written_ms, bytes: view.content_bytes(db) }
    }
}

impl std::fmt::Debug for Scripts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scripts").field("tenants", &self.tenants.len()).finish_non_exhaustive()
    }
}

impl Scripts {
    /// Creates the interpreters. `memory_limit_bytes` limits the shared interpreter. It separately
    /// limits the total size of the tenants' interpreters, which is checked between scripts.
    pub fn new(memory_limit_bytes: usize) -> Scripts {
        Scripts {
            common: Interpreter::new(LuaVm::new(memory_limit_bytes), Db::STAGE),
            tenants: BTreeMap::new(),
            tenants_bytes: 0,
            unsettled: Vec::new(),
            swept_ms: 0,
            last_us: 0,
            rollbacks: 0,
        }
    }

    /// Returns `TIME` for the next scripts: their operations' timestamp plus the clock's
    /// microseconds. It is strictly increasing, because applications use it as a unique ID.
    pub fn next_time_us(&mut self, now_ms: u64, clock_us: u64) -> u64 {
        const SECOND_US: u64 = 1_000_000;
        let now_us = now_ms.saturating_mul(1000).saturating_add(clock_us % 1000);
        // If time went back by more than a second, the clock was reset, so follow it.
        let is_set_back = self.last_us.saturating_sub(now_us) > SECOND_US;
        self.last_us = if is_set_back { now_us } else { now_us.max(self.last_us + 1) };
        self.last_us
    }

    /// Sets whether scripts are replicated. While they are not, only this replica stores them.
    pub fn set_shared(&mut self, is_shared: bool) {
        self.common.registry.set_shared(is_shared);
    }

    /// Confirms the pending changes, which are or will be committed.
    pub fn confirm_pending(&mut self) {
        self.for_each_pending(|interpreter| interpreter.registry.confirm_pending());
    }

    /// Discards the pending changes, which will never be committed.
    pub fn discard_pending(&mut self) {
        self.for_each_pending(Interpreter::invalidate);
    }

    fn for_each_pending(&mut self, act: impl Fn(&mut Interpreter)) {
        let act = |interpreter: &mut Interpreter| {
            interpreter.registry.has_changed().then(|| act(interpreter))
        };
        act(&mut self.common);
        while let Some(db) = self.unsettled.pop() {
            self.tenants.get_mut(&db).and_then(|tenant| act(&mut tenant.interpreter));
        }
    }

    /// Invalidates the script caches, since the stored scripts may have changed.
    pub fn invalidate(&mut self) {
        self.common.invalidate();
        self.tenants.values_mut().for_each(|tenant| tenant.interpreter.invalidate());
    }

    /// Forgets all that scripts which are not shared have left behind. With the same seed, the same
    /// commands then make the same calls.
    pub fn rewind(&mut self, seed: u64) {
        self.invalidate();
        self.common.machine.rewind(seed as i32);
    }

    /// Invalidates the script caches if a rollback has restored the stored scripts.
    pub fn follow_rollbacks(&mut self, store: &Store) {
        if std::mem::replace(&mut self.rollbacks, store.rollback_count()) != self.rollbacks {
            self.invalidate();
        }
    }

    /// Executes a command and appends its reply to `out`.
    ///
    /// # Errors
    /// As [`Speculation::execute`]. The speculation must be discarded.
    pub fn execute(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Fatal> {
        let db = Db(database::scripts_db(asks.db.0));
        if db == Db::STAGE {
            self.common.machine.set_user(asks.user.unwrap_or_default());
            return self.common.execute(stage, speculation, asks, out);
        }
        let now_ms = speculation.at.now_ms;
        let tenant = self.of_tenant(stage.engine()?.store.view(), db);
        let executed = cairn_protocol::fuel::catch(|| {
            tenant.interpreter.execute(stage, speculation, asks, out)?;
            if tenant.interpreter.registry.has_changed() {
                tenant.seen = Stamp::of(stage.engine()?.store.view(), db);
            }
            Ok(())
        });
        let interpreter = &mut tenant.interpreter;
        let bytes = FIXED_BYTES
            + interpreter.machine.collect_garbage()
            + interpreter.functions_bytes()
            + tenant.seen.bytes as usize;
        tenant.used_ms = now_ms;
        let before_bytes = std::mem::replace(&mut tenant.bytes, bytes);
        self.tenants_bytes = self.tenants_bytes + bytes - before_bytes;
        self.evict_interpreters(now_ms);
        executed?
    }

    /// Returns an up-to-date interpreter for a tenant's hidden database.
    fn of_tenant(&mut self, view: View<'_>, db: Db) -> &mut TenantInterpreter {
        let limit_bytes =
            limit_of(&view, db).unwrap_or_default().map_or(usize::MAX, |it| it.0 as usize);
        let lua_bytes =
            limit_bytes.max(LUA_BYTES_MIN).min(self.common.machine.memory_limit_bytes());
        let seen = Stamp::of(view, db);
        let tenant = self.tenants.entry(db).or_insert_with(|| {
            let interpreter = Interpreter::new(LuaVm::strict(lua_bytes), db);
            Box::new(TenantInterpreter { interpreter, seen, used_ms: 0, bytes: 0 })
        });
        if tenant.interpreter.machine.memory_limit_bytes() != lua_bytes {
            tenant.interpreter.machine = LuaVm::strict(lua_bytes);
        }
        if std::mem::replace(&mut tenant.seen, seen) != seen {
            tenant.interpreter.invalidate();
        }
        if self.unsettled.last() != Some(&db) {
            self.unsettled.push(db);
        }
        tenant
    }

    /// Drops one idle interpreter, then more while over budget, preferring large and idle ones.
    fn evict_interpreters(&mut self, now_ms: u64) {
        let idle_ms = |tenant: &TenantInterpreter| now_ms.saturating_sub(tenant.used_ms);
        let mut victim = None;
        if now_ms.abs_diff(self.swept_ms) >= 100 {
            self.swept_ms = now_ms;
            victim = self.tenants.iter().find(|(_, it)| idle_ms(it) > IDLE_MS).map(|(db, _)| *db);
        }
        loop {
            self.tenants_bytes -=
                victim.and_then(|db| self.tenants.remove(&db)).map_or(0, |it| it.bytes);
            if self.tenants_bytes <= self.common.machine.memory_limit_bytes() {
                return;
            }
            let waste = |tenant: &TenantInterpreter| {
                (idle_ms(tenant) + 1000).saturating_mul(tenant.bytes as u64)
            };
            victim = self.tenants.iter().max_by_key(|(_, it)| waste(it)).map(|(db, _)| *db);
        }
    }
}
