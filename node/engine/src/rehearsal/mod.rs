//! Operations that are tried out before they are agreed on: those that a script asks for.
//!
//! A script is executed once, by the shard's leader, on trial. The operations that changed something
//! there are recorded, and are what the group agrees on: one operation like that of a transaction.
//! Applied where the rehearsal began, with its time and its seed, they do and answer what they did and
//! answered in it. So no replica runs scripts, and none need have the same interpreter.
//!
//! A leader that needs nobody's agreement may keep the trial, and then applies nothing a second time.

mod calls;
mod interpreters;
mod limits;
mod names;
mod polls;
pub(crate) mod scripts;
mod stage;

pub use calls::Rights;
pub use interpreters::Scripts;
pub use polls::may_be_poll;
pub use scripts::Asks;
pub use scripts::cached_scripts;
pub(crate) use scripts::library_codes;
pub use stage::Stage;

use calls::Calls;
use limits::Admission;

use cairn_protocol::command::Spec;
use cairn_protocol::command::spec::{AnsweredBy, ChangedKeys, Effort, Space};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{database, fuel};
use cairn_store::{Db, StoreError};

use crate::base::effects::Effects;
use crate::base::failure::Fatal;
use crate::base::seed::{At, Draws, mix};
use crate::base::version::LONG_OPERATIONS;
use crate::entry::engine::Engine;
use crate::entry::transaction::encode_rehearsed;
use crate::keyspace::Touch;
use crate::keyspace::admission::Verdict;
use crate::keyspace::receipts::Kept;
use crate::room::margin::forks;

/// Bytes of operations that a script may come to, ...
const OPERATIONS_BYTES_MAX: usize = 1 << 30;
/// ... and while some member knows only entries that travel in one message.
const OPERATIONS_BYTES_ONCE: usize = 8 << 20;

/// The operations that a script, or a transaction that holds scripts, comes to.
#[derive(Debug)]
pub struct Rehearsal {
    at: At,
    /// When it takes place by the clock of its scripts.
    now_us: u64,
    /// From which the operations will draw, once they are one.
    draws: Draws,
    /// Reads so far: nobody need draw again what they drew.
    reads: u64,
    ops: Vec<u8>,
    /// Bytes that they may come to.
    max_bytes: usize,
    /// The version of the engine that all replicas have.
    engine_version: u16,
    effects: Effects,
    /// Its operations would do nothing more if they were applied.
    is_final: bool,
    admission: Admission,
}

impl Rehearsal {
    /// One whose operations will be one with the time and the seed of `at`, for replicas that all have such an
    /// engine.
    pub fn new(at: At, engine_version: u16) -> Rehearsal {
        Rehearsal {
            at,
            now_us: at.now_ms * 1000,
            draws: Draws::new(at.seed),
            reads: 0,
            ops: Vec::new(),
            max_bytes: match engine_version < LONG_OPERATIONS {
                true => OPERATIONS_BYTES_ONCE,
                false => OPERATIONS_BYTES_MAX,
            },
            engine_version,
            effects: Effects::default(),
            is_final: true,
            admission: Admission::default(),
        }
    }

    /// The same, which records its operations in a buffer that an earlier one has left.
    #[must_use]
    pub fn in_buffer(self, mut ops: Vec<u8>) -> Rehearsal {
        ops.clear();
        Rehearsal { ops, ..self }
    }

    /// Its buffer, for the next one.
    pub fn into_buffer(self) -> Vec<u8> {
        self.ops
    }

    /// Whether the trial has done all that applying its operations would do. Only then may it be
    /// [kept](Engine::keep_trial).
    pub fn is_final(&self) -> bool {
        self.is_final
    }

    /// The same, whose scripts are told by `TIME` that it is so many microseconds since the Unix epoch.
    #[must_use]
    pub fn by_clock(self, now_us: u64) -> Rehearsal {
        Rehearsal { now_us, ..self }
    }

    /// The operations that changed something, back to back.
    pub fn operations(&self) -> &[u8] {
        &self.ops
    }

    /// Appends the one operation that executes them, with the outcome that a receipt is to keep.
    pub fn encode_all(&self, out: &mut Vec<u8>, told: Option<Kept<'_>>) {
        encode_rehearsed(out, &self.ops, self.admission.is_logged, told);
    }

    /// Appends one that only leaves that outcome: for the trial, which has had the operations already.
    pub fn encode_outcome(out: &mut Vec<u8>, told: Kept<'_>) {
        encode_rehearsed(out, &[], true, Some(told));
    }

    /// What all commands did.
    pub fn effects(&self) -> Effects {
        self.effects
    }

    /// Takes note of a script that was not executed, for another shard has its keys.
    pub fn note_elsewhere(&mut self) {
        self.effects.elsewhere += 1;
    }

    /// The microseconds of [`Rehearsal::by_clock`], or else of the time that it was made with.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Executes a command that the engine answers, whose arity has been checked, in the trial that
    /// [`Engine::begin_trial`] has begun.
    ///
    /// # Errors
    /// As [`Engine::apply`]; [`StoreError::Full`] among them: what the trial has written is of no use then.
    pub fn execute(
        &mut self,
        engine: &mut Engine,
        spec: &'static Spec,
        db: Db,
        argv: Argv<'_>,
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        if spec.answered_by == AnsweredBy::Read {
            let at = self.at_of_read();
            // A key of another shard is an error to the script, and no reason to execute it there.
            self.effects += Effects { elsewhere: 0, ..engine.read(spec, db, argv, &at, w)? };
            return Ok(());
        }
        let start = self.encode(spec, db, argv)?;
        self.record(engine, start, w)
    }

    /// Has a message published when the operations are applied: by every replica, to its own clients.
    ///
    /// # Errors
    /// The operations come to too much.
    pub(crate) fn publish(
        &mut self,
        spec: &'static Spec,
        db: Db,
        argv: Argv<'_>,
    ) -> Result<(), Fatal> {
        self.encode(spec, Db(database::tenant(db.0).unwrap_or(0)), argv)?;
        self.is_final = false;
        // It draws nothing, and has its turn all the same.
        self.draws.bits();
        Ok(())
    }

    /// Appends an operation; returns where it begins.
    fn encode(&mut self, spec: &'static Spec, db: Db, argv: Argv<'_>) -> Result<usize, Fatal> {
        let start = self.ops.len();
        let len_bytes = start + argv.total_bytes();
        fuel::hold(len_bytes);
        if len_bytes > self.max_bytes {
            let (len_bytes, max_bytes) = (len_bytes as u64, self.max_bytes as u64);
            let source = StoreError::TooLong { what: "what a script writes", len_bytes, max_bytes };
            return Err(Fatal { command: spec.name, source });
        }
        encode_op(&mut self.ops, spec.id, db.0, argv);
        Ok(start)
    }

    /// Executes a command that only reads; false when it would take long, and then nothing was answered.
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
        let at = self.at_of_read();
        let effects = engine.read_or_defer(spec, db, argv, None, Touch::Use, &at, w)?;
        self.effects += Effects { deferred: false, ..effects };
        Ok(!effects.deferred)
    }

    fn at_of_read(&mut self) -> At {
        self.reads += 1;
        At { seed: mix(!self.at.seed.wrapping_add(self.reads)), ..self.at }
    }

    /// Executes the operation that was written behind `start`, and keeps it if it changes anything.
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
        // Commands on consumer groups do not count all their changes, such as the time of a consumer.
        let may_hide_change =
            spec.space == Space::Groups && !engine.note_consumer(&op, self.at.now_ms);
        let mut draws = self.draws.clone();
        let at = At { seed: draws.bits(), ..self.at };
        // The entry will ask for this version if an operation does more with it.
        let version = std::mem::replace(&mut engine.version, self.engine_version);
        let progress = engine.store.trial_progress();
        let reply_start = w.position();
        engine.room.verdict = verdict;
        let applied = engine.apply(&op, &at, w);
        engine.room.verdict = Verdict::Open;
        engine.version = version;
        let effects = applied?;
        self.admission.after_write(engine, w.since(reply_start));
        let expired = effects.expired > 0 || effects.expired_fields > 0;
        let changed = effects.changed > 0 || expired || effects.evicted > 0;
        // On trial nobody acts on the limit of a database that has rules.
        let may_have_rules = engine.store.view().may_have_block(Db(op.db));
        self.is_final &= spec.changes == ChangedKeys::Named && !may_have_rules;
        // A command that changes more than its named keys may not count its changes.
        let may_change = spec.changes != ChangedKeys::Named || may_hide_change;
        // A trial has refused a fork, and the log must not do it after all.
        if changed || may_change && !forks(op.command) {
            self.draws = draws;
        } else {
            self.ops.truncate(start);
            // A replay will not see it, although it may have given a value another encoding.
            self.is_final &= engine.store.trial_progress() == progress;
        }
        self.effects += effects;
        Ok(())
    }
}

impl Engine {
    /// Begins a trial: what is applied from here on, [`end_trial`](Self::end_trial) takes
    /// back. One that `may_pause` can be hidden from readers now and then.
    pub fn begin_trial(&mut self, may_pause: bool) {
        self.store.begin_trial(may_pause);
        self.enter_trial();
    }

    /// Whether a trial is under way.
    pub fn is_on_trial(&self) -> bool {
        self.store.is_on_trial()
    }

    /// Shows readers the data as they were before the trial.
    pub fn pause_trial(&mut self) {
        self.store.pause_trial();
        self.derived.indexes.forget_tried();
        self.leave_trial();
    }

    /// Goes on with the trial.
    pub fn resume_trial(&mut self) {
        self.store.resume_trial();
        self.derived.indexes.forget_tried();
        self.enter_trial();
    }

    /// Whether the trial may be kept, if its rehearsals [are final](Rehearsal::is_final). A trial tells no watcher of
    /// its changes, so it is kept only while there are none.
    pub fn may_keep_trial(&self) -> bool {
        // The two are exchanged during a trial.
        let watches = &self.no_watches;
        self.store.may_keep_trial() && !watches.is_attended() && !self.derived.indexes.is_tried()
    }

    /// Has the trial's writes count as those of an entry, which [`finish_entry`](Self::finish_entry) ends.
    ///
    /// # Panics
    /// Unless it [may be kept](Self::may_keep_trial).
    pub fn keep_trial(&mut self) {
        self.store.keep_trial();
        self.set_evicts_behind(false);
        self.leave_trial();
    }

    /// Takes the trial back; does nothing without one.
    ///
    /// # Errors
    /// [`Fatal`] when the store is damaged: this replica must apply nothing more.
    pub fn end_trial(&mut self) -> Result<(), Fatal> {
        if self.store.is_on_trial() {
            // It may have been cut off anywhere.
            self.break_off();
            self.receipts.discard();
        }
        let undone = self.store.undo_trial();
        self.set_trial_may_exceed(false);
        self.set_evicts_behind(false);
        self.leave_trial();
        self.derived.indexes.end_trial();
        undone.map_err(|source| Fatal { command: "script", source })
    }

    /// Nobody is told of changes that do not last.
    fn enter_trial(&mut self) {
        self.set_deaf(true);
        self.room.forget();
    }

    fn leave_trial(&mut self) {
        self.set_deaf(false);
        // Whoever counts the operations of the next entry begins anew.
        self.number = 0;
        self.room.forget();
        self.room.verdict = Verdict::Open;
    }
}

#[cfg(test)]
mod tests;
