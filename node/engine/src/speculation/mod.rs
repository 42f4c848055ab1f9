//! Executes scripts speculatively, so that their effects can be replicated.
//!
//! Only the shard's leader runs a script, speculatively. The operations that changed something are
//! recorded and proposed as one transaction. Applied to the same state with the same timestamp and
//! seed, they produce the same effects and replies. So replicas never run scripts and need not have
//! the same interpreter.
//!
//! A leader that needs no other votes may keep the speculative writes instead of applying them
//! again.

mod database_names;
mod environment;
mod interpreters;
mod memory_admission;
mod no_op_writes;
mod script_calls;
pub(crate) mod scripts;

pub use environment::{DirectEnv, PermissionCheck, ScriptEnv};
pub use interpreters::Scripts;
pub use no_op_writes::may_be_poll;
pub use script_calls::{NOT_LOCAL, ScriptPermissions};
pub use scripts::ScriptRequest;
pub use scripts::cached_scripts;
pub use scripts::library_codes;
pub(crate) use scripts::library_names;
pub use scripts::registry::{AS_EVALUATED, stored_script_names};

use memory_admission::Admission;
use script_calls::CallDispatcher;

use cairn_protocol::command::Spec;
use cairn_protocol::command::spec::{AnsweredBy, ChangedKeys, Effort, Space};
use cairn_protocol::op::{OpRef, encode_op, op_chunks};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{WireError, database, fuel};
use cairn_store::{Db, StoreError};

use crate::base::compat::ENGINE_V6;
use crate::base::effects::Effects;
use crate::base::failure::Fatal;
use crate::base::seeded_rng::{OpEnv, SeededRng, mix};
use crate::capacity::limit_forecast::forks;
use crate::entry::engine::Engine;
use crate::entry::transaction::encode_script_writes;
use crate::keyspace::Touch;
use crate::keyspace::admission::AdmissionDecision;
use crate::keyspace::dedup::SavedOutcome;

/// Maximum size of a script's operations.
const OPERATIONS_BYTES_MAX: usize = 1 << 30;

/// Records the operations of a script, or of a transaction that contains scripts.
#[derive(Debug)]
pub struct Speculation {
    at: OpEnv,
    /// The time that scripts see.
    now_us: u64,
    /// Generates the same seeds that the operations will get when replicas apply them as a
    /// transaction.
    rng: SeededRng,
    /// Number of reads so far. They are seeded separately, since they are not replayed.
    reads: u64,
    ops: Vec<u8>,
    /// The engine version that all replicas support.
    engine_version: u16,
    effects: Effects,
    /// Whether the speculative writes already have the full effect of applying the operations.
    is_final: bool,
    admission: Admission,
}

impl Speculation {
    /// Starts a speculation for a transaction with the timestamp and seed of `at`. All replicas must
    /// support `engine_version`.
    pub fn new(at: OpEnv, engine_version: u16) -> Speculation {
        Speculation {
            at,
            now_us: at.now_ms * 1000,
            rng: SeededRng::new(at.seed),
            reads: 0,
            ops: Vec::new(),
            engine_version,
            effects: Effects::default(),
            is_final: true,
            admission: Admission::default(),
        }
    }

    /// Reuses an earlier speculation's buffer.
    #[must_use]
    pub fn with_buffer(self, mut ops: Vec<u8>) -> Speculation {
        ops.clear();
        Speculation { ops, ..self }
    }

    /// Returns the buffer for reuse.
    pub fn into_buffer(self) -> Vec<u8> {
        self.ops
    }

    /// Whether speculative execution had the operations' full effect. Only then may it be
    /// [kept](Engine::keep_speculation).
    pub fn is_final(&self) -> bool {
        self.is_final
    }

    /// Sets the Unix time in microseconds that `TIME` returns to scripts.
    #[must_use]
    pub fn with_clock(self, now_us: u64) -> Speculation {
        Speculation { now_us, ..self }
    }

    /// Returns the encoded operations that changed data, concatenated.
    pub fn operations(&self) -> &[u8] {
        &self.ops
    }

    /// Appends the transaction of all recorded operations, with the outcome for the dedup record.
    pub fn encode_all(&self, out: &mut Vec<u8>, outcome: Option<SavedOutcome<'_>>) {
        encode_script_writes(out, &self.ops, self.admission.is_logged, outcome);
    }

    /// Appends an empty transaction that only records the outcome, for speculative state that
    /// already has the writes.
    pub fn encode_outcome(out: &mut Vec<u8>, outcome: SavedOutcome<'_>) {
        encode_script_writes(out, &[], true, Some(outcome));
    }

    /// Returns the combined effects of all commands.
    pub fn effects(&self) -> Effects {
        self.effects
    }

    /// Counts a script that was not run because another shard owns its keys.
    pub fn count_misrouted(&mut self) {
        self.effects.misrouted += 1;
    }

    /// Aborts a script that needs more than this shard, so that it is undone and answered as
    /// misrouted. Its client's node then runs it across shards. Returns if it must go on here.
    ///
    /// # Errors
    /// The abort, which a script cannot catch.
    pub fn leave_shard(&self, stage: &mut dyn ScriptEnv) -> Result<(), Fatal> {
        if self.engine_version < ENGINE_V6 || stage.engine()?.current_part.id.is_some() {
            return Ok(());
        }
        let source = StoreError::Refused(WireError::WrongShard.text().into_owned());
        Err(Fatal { command: "script", source })
    }

    /// Ends a step that the shard has accepted. Of a speculative one, only `_step` is logged.
    pub fn end_step(&mut self, is_speculative: bool) {
        // All but one shard reject the cursor of a SCAN.
        self.effects.misrouted = 0;
        if is_speculative {
            let step_bytes = op_chunks(&self.ops, 1).next().map_or(0, <[u8]>::len);
            self.ops.truncate(step_bytes);
            (self.effects, self.is_final) = (Effects::default(), false);
        }
    }

    /// Returns the time set by [`Speculation::with_clock`], or else the speculation's timestamp.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Executes an engine command, whose arity has been checked, after [`Engine::begin_speculation`].
    ///
    /// # Errors
    /// As [`Engine::apply`], including [`StoreError::Full`]. The speculative writes must then be
    /// discarded.
    pub fn execute(
        &mut self,
        engine: &mut Engine,
        spec: &'static Spec,
        db: Db,
        argv: Argv<'_>,
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        if spec.answered_by == AnsweredBy::Read {
            let at = self.next_read_env();
            // Reading another shard's key gives the script an error. Clear `misrouted`, so that the
            // whole script is not rerouted.
            self.effects += Effects { misrouted: 0, ..engine.read(spec, db, argv, &at, w)? };
            return Ok(());
        }
        let start = self.encode(spec, db, argv)?;
        self.record(engine, start, w)
    }

    /// Records a message that each replica publishes to its clients on apply.
    ///
    /// # Errors
    /// The operations exceed the size limit.
    pub(crate) fn publish(
        &mut self,
        spec: &'static Spec,
        db: Db,
        argv: Argv<'_>,
    ) -> Result<(), Fatal> {
        self.encode(spec, Db(database::tenant(db.0).unwrap_or(0)), argv)?;
        self.is_final = false;
        // Publishing needs no randomness, but every operation in a transaction consumes a seed.
        self.rng.bits();
        Ok(())
    }

    /// Appends an operation and returns its start offset.
    fn encode(&mut self, spec: &'static Spec, db: Db, argv: Argv<'_>) -> Result<usize, Fatal> {
        let start = self.ops.len();
        let len_bytes = start + argv.total_bytes();
        fuel::check_size(len_bytes);
        if len_bytes > OPERATIONS_BYTES_MAX {
            let (len_bytes, max_bytes) = (len_bytes as u64, OPERATIONS_BYTES_MAX as u64);
            let source = StoreError::TooLong { what: "what a script writes", len_bytes, max_bytes };
            return Err(Fatal { command: spec.name, source });
        }
        encode_op(&mut self.ops, spec.id, db.0, argv);
        Ok(start)
    }

    /// Executes a read-only command. Returns false, without a reply, if it would be slow.
    ///
    /// # Errors
    /// As [`Engine::read`].
    pub fn read_or_defer(
        &mut self,
        engine: &Engine,
        spec: &'static Spec,
        db: Db,
        argv: Argv<'_>,
        w: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        if spec.effort == Effort::Long {
            return Ok(false);
        }
        let at = self.next_read_env();
        let effects = engine.read_or_defer(spec, db, argv, None, Touch::Use, &at, w)?;
        self.effects += Effects { deferred: false, ..effects };
        Ok(!effects.deferred)
    }

    fn next_read_env(&mut self) -> OpEnv {
        self.reads += 1;
        OpEnv { seed: mix(!self.at.seed.wrapping_add(self.reads)), ..self.at }
    }

    /// Executes the operation encoded at `start`, and keeps it if it changes anything.
    fn record(
        &mut self,
        engine: &mut Engine,
        start: usize,
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        let op = OpRef::decode(&self.ops[start..]).map_err(|error| Fatal {
            command: "script",
            source: StoreError::Stopped(error.to_string()),
        })?;
        let verdict = self.admission.before_write(engine, &op)?;
        let spec = op.command.spec();
        // Consumer group commands do not count all their changes, such as a consumer's last-seen
        // time.
        let may_hide_change =
            spec.space == Space::Groups && !engine.record_consumer_seen(&op, self.at.now_ms);
        let mut rng = self.rng.clone();
        let at = OpEnv { seed: rng.bits(), ..self.at };
        // Execute with the newest version that all replicas support. The log entry will require
        // that version if any operation depends on it.
        let version = std::mem::replace(&mut engine.version, self.engine_version);
        let progress = engine.store.speculation_progress();
        let reply_start = w.position();
        engine.admission.verdict = verdict;
        let applied = engine.apply(&op, &at, w);
        engine.admission.verdict = AdmissionDecision::Undecided;
        engine.version = version;
        let effects = applied?;
        self.admission.after_write(engine, w.since(reply_start));
        let expired = effects.expired > 0 || effects.expired_fields > 0;
        let changed = effects.changed > 0 || expired || effects.evicted > 0;
        // A write to a database that may have its own memory limit must be applied again, because
        // speculative writes do not trigger its eviction.
        let may_have_rules = engine.store.view().may_have_block(Db(op.db));
        self.is_final &= spec.changes == ChangedKeys::Named && !may_have_rules;
        // A command that changes more than its key arguments might not report those changes.
        let may_change = spec.changes != ChangedKeys::Named || may_hide_change;
        // Forks are rejected during speculative execution, so they must not be logged.
        if changed || may_change && !forks(op.command) {
            self.rng = rng;
        } else {
            self.ops.truncate(start);
            // This operation is not logged. If it modified the store anyway, such as by re-encoding
            // a value, the speculative state differs from a replay and cannot be kept.
            self.is_final &= engine.store.speculation_progress() == progress;
        }
        self.effects += effects;
        Ok(())
    }
}

impl Engine {
    /// Begins speculative execution, which [`end_speculation`](Self::end_speculation) rolls back. With
    /// `may_pause`, it can be temporarily hidden from readers.
    pub fn begin_speculation(&mut self, may_pause: bool) {
        self.store.begin_speculation(may_pause);
        self.enter_speculation();
    }

    /// Whether speculative execution is in progress.
    pub fn is_speculating(&self) -> bool {
        self.store.is_speculating()
    }

    /// Hides the speculative writes from readers.
    pub fn pause_speculation(&mut self) {
        self.store.pause_speculation();
        self.paused_part = self.current_part;
        self.derived.indexes.invalidate_speculative();
        self.leave_speculation();
    }

    /// Resumes speculative execution.
    pub fn resume_speculation(&mut self) {
        self.store.resume_speculation();
        self.current_part = std::mem::take(&mut self.paused_part);
        self.derived.indexes.invalidate_speculative();
        self.enter_speculation();
    }

    /// Whether the speculative writes may be kept, provided their speculations [are
    /// final](Speculation::is_final). They send no notifications, so there must be no observers.
    pub fn may_keep_speculation(&self) -> bool {
        // During speculative execution, the clients' watches are swapped into `no_watches`.
        let watches = &self.no_watches;
        self.store.may_keep_speculation()
            && !watches.has_observers()
            && !self.derived.indexes.has_speculative_changes()
    }

    /// Keeps the speculative writes as those of an entry, which
    /// [`finish_entry`](Self::finish_entry) ends.
    ///
    /// # Panics
    /// Unless they [may be kept](Self::may_keep_speculation).
    pub fn keep_speculation(&mut self) {
        self.store.keep_speculation();
        self.set_evicts_after(false);
        self.leave_speculation();
    }

    /// Rolls back speculative execution, if any.
    ///
    /// # Errors
    /// [`Fatal`] if the store is corrupt. The replica must stop applying.
    pub fn end_speculation(&mut self) -> Result<(), Fatal> {
        if self.store.is_speculating() {
            // Execution may have been interrupted at any point.
            self.abort_operation();
            self.dedup.discard();
        }
        let undone = self.store.undo_speculation();
        self.set_speculation_may_exceed(false);
        self.set_evicts_after(false);
        self.leave_speculation();
        self.derived.indexes.end_speculation();
        undone.map_err(|source| Fatal { command: "script", source })
    }

    /// Suppresses notifications for speculative changes.
    fn enter_speculation(&mut self) {
        self.set_muted(true);
        self.admission.reset_headroom();
    }

    fn leave_speculation(&mut self) {
        self.current_part = Default::default();
        self.set_muted(false);
        // The next entry numbers its operations from zero.
        self.number = 0;
        self.admission.reset_headroom();
        self.admission.verdict = AdmissionDecision::Undecided;
    }
}

#[cfg(test)]
mod tests;
