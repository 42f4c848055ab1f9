//! The interpreters of one replica: one for each tenant that has run scripts of late, and one for all other clients.
//!
//! A tenant's scripts lie in the pool, so its interpreter may be dropped at any time. That loses what a change of the
//! leader loses too: the state of Lua.

use std::collections::BTreeMap;

use cairn_protocol::database;
use cairn_store::{Db, View};

use super::scripts::Interpreter;
use super::{Asks, Rehearsal, Stage};
use crate::base::failure::Fatal;
use crate::keyspace::admission::limit_of;
use crate::script::Machine;

/// The least that a tenant's Lua may take, its garbage included.
const LUA_BYTES_MIN: usize = 8 << 20;
/// About what an interpreter takes that Lua does not count.
const FIXED_BYTES: usize = 64 << 10;
/// An interpreter that was not used for so long is dropped.
const IDLE_MS: u64 = 300_000;

/// Executes scripts, and knows which there are.
pub struct Scripts {
    common: Interpreter,
    /// By their hidden databases.
    tenants: BTreeMap<Db, Box<OfTenant>>,
    /// The sum of their bytes.
    tenants_bytes: usize,
    /// Those whose scripts were changed by a trial that may still be taken back.
    unsettled: Vec<Db>,
    /// When idle ones were last looked for.
    swept_ms: u64,
    /// What [`Scripts::moment_us`] said last.
    last_us: u64,
}

struct OfTenant {
    interpreter: Interpreter,
    /// The state of the hidden database that the interpreter knows. A move or a rollback may have changed it.
    seen: Stamp,
    used_ms: u64,
    bytes: usize,
}

/// Tells the states of a hidden database apart.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Stamp {
    written_ms: u64,
    bytes: u64,
}

impl Stamp {
    fn of(view: View<'_>, db: Db) -> Stamp {
        let view = view.knowing(db);
        // Damage is told by whoever scrubs.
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
    /// One whose common machine takes so much memory at most. All tenants together keep as much between two scripts.
    pub fn new(memory_limit_bytes: usize) -> Scripts {
        Scripts {
            common: Interpreter::new(Machine::new(memory_limit_bytes), Db::STAGE),
            tenants: BTreeMap::new(),
            tenants_bytes: 0,
            unsettled: Vec::new(),
            swept_ms: 0,
            last_us: 0,
        }
    }

    /// What `TIME` tells the scripts that are executed next: the time of their operations, to the microsecond that
    /// the caller's clock shows, but no time that others were told. Programs take it for a name that no two calls
    /// of a script have in common.
    pub fn moment_us(&mut self, now_ms: u64, clock_us: u64) -> u64 {
        const SECOND_US: u64 = 1_000_000;
        let now_us = now_ms.saturating_mul(1000).saturating_add(clock_us % 1000);
        // So far back goes only a clock that was set back.
        let is_set_back = self.last_us.saturating_sub(now_us) > SECOND_US;
        self.last_us = if is_set_back { now_us } else { now_us.max(self.last_us + 1) };
        self.last_us
    }

    /// Says whether every replica keeps scripts: until then only this one does.
    pub fn set_shared(&mut self, is_shared: bool) {
        self.common.kept.set_shared(is_shared);
    }

    /// Takes note that what was done since the last time is agreed on, or about to be.
    pub fn settle(&mut self) {
        self.for_unsettled(|interpreter| interpreter.kept.settle());
    }

    /// Takes note that it is not, and never will be.
    pub fn give_up(&mut self) {
        self.for_unsettled(Interpreter::forget);
    }

    fn for_unsettled(&mut self, act: impl Fn(&mut Interpreter)) {
        let act = |interpreter: &mut Interpreter| {
            interpreter.kept.has_changed().then(|| act(interpreter))
        };
        act(&mut self.common);
        while let Some(db) = self.unsettled.pop() {
            self.tenants.get_mut(&db).and_then(|tenant| act(&mut tenant.interpreter));
        }
    }

    /// Forgets which scripts there are: somebody else may have changed that.
    pub fn forget(&mut self) {
        self.common.forget();
        self.tenants.values_mut().for_each(|tenant| tenant.interpreter.forget());
    }

    /// Executes a command, and appends its reply to `out`.
    ///
    /// # Errors
    /// As [`Rehearsal::execute`]: nothing that was rehearsed is of use.
    pub fn execute(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        asks: &Asks<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Fatal> {
        let db = Db(database::of_scripts(asks.db.0));
        if db == Db::STAGE {
            self.common.machine.set_user(asks.user.unwrap_or_default());
            return self.common.execute(stage, rehearsal, asks, out);
        }
        let now_ms = rehearsal.at.now_ms;
        let tenant = self.of_tenant(stage.engine()?.store.view(), db);
        let executed = cairn_protocol::fuel::catch(|| {
            tenant.interpreter.execute(stage, rehearsal, asks, out)?;
            if tenant.interpreter.kept.has_changed() {
                tenant.seen = Stamp::of(stage.engine()?.store.view(), db);
            }
            Ok(())
        });
        let interpreter = &mut tenant.interpreter;
        let bytes = FIXED_BYTES
            + interpreter.machine.tidy()
            + interpreter.functions_bytes()
            + tenant.seen.bytes as usize;
        tenant.used_ms = now_ms;
        let before_bytes = std::mem::replace(&mut tenant.bytes, bytes);
        self.tenants_bytes = self.tenants_bytes + bytes - before_bytes;
        self.make_room(now_ms);
        executed?
    }

    /// The interpreter for a tenant's hidden database, as that is now.
    fn of_tenant(&mut self, view: View<'_>, db: Db) -> &mut OfTenant {
        let limit_bytes =
            limit_of(&view, db).unwrap_or_default().map_or(usize::MAX, |it| it.0 as usize);
        let lua_bytes =
            limit_bytes.max(LUA_BYTES_MIN).min(self.common.machine.memory_limit_bytes());
        let seen = Stamp::of(view, db);
        let tenant = self.tenants.entry(db).or_insert_with(|| {
            let interpreter = Interpreter::new(Machine::strict(lua_bytes), db);
            Box::new(OfTenant { interpreter, seen, used_ms: 0, bytes: 0 })
        });
        if tenant.interpreter.machine.memory_limit_bytes() != lua_bytes {
            tenant.interpreter.machine = Machine::strict(lua_bytes);
        }
        if std::mem::replace(&mut tenant.seen, seen) != seen {
            tenant.interpreter.forget();
        }
        if self.unsettled.last() != Some(&db) {
            self.unsettled.push(db);
        }
        tenant
    }

    /// Drops one interpreter that is idle, and as many as take too much. Large ones go sooner than small ones.
    fn make_room(&mut self, now_ms: u64) {
        let idle_ms = |tenant: &OfTenant| now_ms.saturating_sub(tenant.used_ms);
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
            let waste =
                |tenant: &OfTenant| (idle_ms(tenant) + 1000).saturating_mul(tenant.bytes as u64);
            victim = self.tenants.iter().max_by_key(|(_, it)| waste(it)).map(|(db, _)| *db);
        }
    }
}
