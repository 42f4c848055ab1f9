//! The leader's speculation of a batch before it is proposed.
//!
//! Each script, or transaction with scripts, becomes one operation with its effects, plus a
//! recorded reply. If the batch is not proposed or committed, it reverts to the client's commands.
//!
//! A batch without scripts is also executed speculatively if only that can show whether it fits the
//! memory limits, the pool, or its [tenant's limits](super::tenant_limits). A step that does not is
//! rejected atomically: the execution is rolled back and repeated without it.
//!
//! So is a script that needs other shards. It and all later steps are answered as misrouted, which
//! keeps the client's commands in order.

mod no_op_writes;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use cairn_engine::{
    ENGINE_V6, Effects, Engine, Fatal, OpEnv, PANICKED, PREFETCH_WINDOW, Prefetch,
    SMALL_REPLY_BYTES, SavedOutcome, ScriptEnv, ScriptRequest, Scripts, Shortage, Speculation,
    StagedOps, UnitState, catch_panic, encode_recall, forks,
};
use cairn_host::clock;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::fuel::{self, LimitExceeded};
use cairn_protocol::once::SenderKind;
use cairn_protocol::op::{OpRef, operations, set_dedup_id};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::transaction::{self, StepKind};
use cairn_protocol::{Cause, WireError};
use cairn_store::{Db, StoreError};

use super::dedup_ids::NOT_EXECUTED;
use super::{Batch, KEEP_BYTES, ReadHook, Source, Step, error_code, split_off};
use crate::capacity;

/// The context of a speculation.
pub struct SpeculationContext<'a> {
    /// The interpreters.
    pub scripts: &'a mut Scripts,
    /// What the scripts run their commands on.
    pub stage: &'a mut dyn ScriptEnv,
    /// The number of databases.
    pub databases: u64,
    /// The latest engine version that all members support.
    pub engine_version: u16,
    /// How long the speculation may hold the engine lock; `None` if it runs on a worker thread.
    pub hold: Option<Duration>,
}

impl SpeculationContext<'_> {
    /// Handles a step's memory shortage. Requests eviction if that can help, and returns the error
    /// reply if the step must be rejected.
    fn refusal_for(&mut self, shortage: Option<Shortage>) -> Result<Option<WireError>, Fatal> {
        let Some(shortage) = shortage else { return Ok(None) };
        if shortage.eviction_would_help {
            self.stage.request_eviction()?;
        }
        Ok(shortage.invalidates_speculation.then_some(shortage.refusal))
    }

    /// Fails the speculation unless the pool still has the headroom that `ops` require, plus space to
    /// stage the batch's `unstaged_bytes`.
    fn check_space(&mut self, ops: &[u8], unstaged_bytes: usize) -> Result<(), Fatal> {
        let stage = capacity::demand_of_stage(unstaged_bytes, false);
        match capacity::has_headroom_left(self.stage.engine()?, operations(ops), stage) {
            true => Ok(()),
            false => Err(Fatal { command: "script", source: StoreError::Full }),
        }
    }

    fn content_bytes(&mut self) -> Result<u64, Fatal> {
        Ok(self.stage.engine()?.store().content_bytes())
    }

    /// Drops the staged arguments of a rejected command.
    fn drop_stages(&mut self, speculation: &mut Speculation, op: &OpRef<'_>) -> Result<(), Fatal> {
        if !op.has_staged() {
            return Ok(());
        }
        let spec = CommandId::InternalDropStages.spec();
        let staged = op.argv().iter().enumerate().filter(|(at, _)| op.staged(*at).is_some());
        let mut words = vec![spec.name.as_bytes()];
        words.extend(staged.map(|(_, id)| id));
        let command = (spec, Db::STAGE, Argv::from(&words[..]));
        self.stage.execute(speculation, command, &mut Writer::suppressed())
    }
}

/// The result of a speculation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpeculationEnd {
    /// All steps ran.
    Complete,
    /// A step must be rejected. Roll back and run again.
    Retry,
    /// A step is too slow to run inline. Run the batch again on a worker thread.
    TooSlow,
}

/// A batch's state across speculative executions.
#[derive(Debug, Default)]
pub(super) struct SpeculationState {
    /// Speculative execution is required even without scripts.
    pub(super) is_required: bool,
    /// The pool may exceed its limit in the next run.
    may_exceed: bool,
    /// The last step that ran.
    last_step: usize,
    /// The rejected steps, with their errors.
    refused: BTreeMap<usize, WireError>,
    /// The first of the steps that are answered as misrouted.
    misrouted_from: Option<usize>,
    /// The rejected steps that hit a tenant limit. Their reads are rejected too.
    cut_off: Vec<usize>,
    /// The time spent on writes in the batch's last speculation on a worker thread.
    write_nanos: u64,
    /// The bytes that the part of its prepare step added in the last run.
    growth_bytes: Option<u64>,
}

impl SpeculationState {
    pub(super) fn cut_off(&mut self, step: usize, refusal: WireError) {
        self.is_required = true;
        self.refused.insert(step, refusal);
        self.cut_off.push(step);
    }
}

/// A batch whose speculative writes took at least this long is applied on another thread.
const SLOW_NANOS: u64 = 2_000_000;

/// The replies recorded in a speculation.
#[derive(Debug, Default)]
pub(super) struct RecordedReplies {
    /// The replies of all steps, back to back.
    replies: Vec<u8>,
    /// The end offset of each command's reply.
    ends: Vec<usize>,
    steps: Vec<RecordedStep>,
    /// The speculation had all the effects of applying the batch.
    is_final: bool,
    /// The speculative writes were kept, so the operations are not applied again.
    pub(super) is_kept: bool,
}

/// The recorded result of one step.
#[derive(Debug)]
struct RecordedStep {
    /// Offset of its reply.
    start: usize,
    /// Offset of its commands' replies, after a transaction's array header.
    from: usize,
    /// Its commands' range in `ends`.
    ends: Range<usize>,
    /// Whether EXEC itself is counted among the step's commands.
    counts_exec: bool,
    effects: Effects,
}

/// One step's view of the recorded replies.
pub(super) struct StepReply<'t> {
    told: &'t RecordedReplies,
    known: &'t RecordedStep,
}

/// Empty buffers for the batch's next speculation.
#[derive(Debug, Default)]
pub(super) struct SpeculationBuffers {
    steps: Vec<Step>,
    writes: Vec<u8>,
    operations: Vec<u8>,
}

/// Clears a buffer for reuse, or frees it if it is large.
fn emptied<T>(mut buffer: Vec<T>) -> Vec<T> {
    const SPARE_BYTES_MAX: usize = 16 << 10;
    buffer.clear();
    if buffer.capacity() * size_of::<T>() > SPARE_BYTES_MAX { Vec::new() } else { buffer }
}

/// Large script replies are logged only while the batch's logged bytes stay within this.
const LOGGED_REPLY_BYTES_MAX: usize = 3 << 20;

/// The fields of a batch that a speculation replaces.
#[derive(Debug, Default)]
pub(super) struct BatchBody {
    steps: Vec<Step>,
    writes: Vec<u8>,
    write_count: u32,
    inner_count: u32,
    staged: Option<StagedOps>,
}

impl Batch {
    /// Whether it has scripts that still need a speculation.
    pub fn has_scripts(&self) -> bool {
        self.scripts && self.sent.is_none()
    }

    /// Whether it must be executed speculatively before it is proposed.
    pub(crate) fn needs_speculation(&self) -> bool {
        (self.scripts || self.speculation.is_required) && self.sent.is_none()
    }

    /// Requires speculative execution even without scripts.
    pub fn require_speculation(&mut self) {
        self.speculation.is_required = true;
    }

    /// Answers `step` and all later ones as misrouted, which takes a speculative execution.
    pub(crate) fn misroute_from(&mut self, step: usize) {
        self.speculation.is_required = true;
        self.speculation.misrouted_from =
            Some(self.speculation.misrouted_from.unwrap_or(step).min(step));
    }

    /// Whether the batch has a client's snapshot or branch command, which speculative execution
    /// skips.
    pub(crate) fn has_forks(&self) -> bool {
        let is_sent = |op: &OpRef<'_>| !op.command.spec().is_internal();
        capacity::leaf_operations(operations(&self.writes))
            .take_while(is_sent)
            .any(|op| forks(op.command))
    }

    /// Whether the pool may exceed its limit during speculative execution.
    pub(crate) fn may_exceed(&self) -> bool {
        self.speculation.may_exceed
    }

    pub(crate) fn allow_excess(&mut self) {
        self.speculation.may_exceed = true;
    }

    /// Rejects the step at which the last speculation ended. Returns false if it was already rejected.
    pub(crate) fn refuse_last_step(&mut self, refusal: WireError) -> bool {
        self.speculation.refused.insert(self.speculation.last_step, refusal).is_none()
    }

    /// Records the time that a speculation on a worker thread spent on writes and on rollback.
    pub(crate) fn record_long_speculation(&mut self, write_nanos: u64, undo_nanos: u64) {
        self.speculation.write_nanos = write_nanos;
        self.speculation_nanos += undo_nanos;
    }

    /// Returns what the part of its prepare step added when it was executed speculatively.
    pub(crate) fn measured_growth_bytes(&self) -> Option<u64> {
        self.speculation.growth_bytes
    }

    /// Whether speculative execution showed that it is slow to apply.
    pub(crate) fn was_slow(&self) -> bool {
        self.speculation.write_nanos >= SLOW_NANOS
    }

    /// Ends a speculation whose last step exceeded a limit. If a step was already cut off, for any
    /// reason, all later potentially slow steps are rejected too, to bound the number of reruns.
    fn end_at(&mut self, why: LimitExceeded, with: &SpeculationContext<'_>) -> SpeculationEnd {
        let is_late = why == LimitExceeded::Time && with.hold.is_some();
        let Some(allowance) = self.allowance().filter(|_| !is_late) else {
            return SpeculationEnd::TooSlow;
        };
        let (refusal, meter, last) =
            (allowance.limit_error(why), self.meter(None), self.speculation.last_step);
        let is_hit = |step, op: &OpRef<'_>| {
            step == last || step > last && !self.speculation.cut_off.is_empty() && meter.counts(op)
        };
        let steps = self.steps_that_write().map(|(behind, op)| (behind - 1, op));
        let steps: Vec<usize> =
            steps.filter_map(|(step, op)| is_hit(step, &op).then_some(step)).collect();
        steps.into_iter().for_each(|step| self.speculation.cut_off(step, refusal.clone()));
        SpeculationEnd::Retry
    }

    /// Sets the receiver of its scripts' reads.
    pub fn set_read_hook(&mut self, note: Option<ReadHook>) {
        self.note_read = note;
    }

    /// Prefetches the first key of each of the batch's first few scripts. Does nothing for a single
    /// script, which would not benefit.
    pub(crate) fn fetch_keys(&self, engine: &Engine) {
        if self.write_count < 2 {
            return;
        }
        let mut keys = Prefetch::default();
        keys.extend(operations(&self.writes).flatten().take(PREFETCH_WINDOW).filter_map(|op| {
            let first = keys_of(op.command.spec(), op.argv()).next()?;
            Some((Db(op.db), engine.hash(op.argv().get(first)?)))
        }));
        keys.fetch(engine.store().view(), engine.recency());
    }

    /// Dry-runs the batch: executes all writes and records those of scripts. Operations use seeds
    /// from `at.seed` on. If the stage aborted a script, restore the batch with
    /// [`Batch::undo_speculation`].
    ///
    /// # Errors
    /// As [`Speculation::execute`]; nothing has changed then.
    pub fn speculate(
        &mut self,
        with: &mut SpeculationContext<'_>,
        at: &OpEnv,
    ) -> Result<SpeculationEnd, Fatal> {
        let start = clock::now();
        let outcome = catch_panic(|| self.speculate_steps(with, at));
        self.speculation_nanos += clock::nanos_since(start);
        let ended = outcome.unwrap_or_else(|source| Err(Fatal { command: "script", source }));
        let refusal = match ended.as_ref().map_err(|fatal| &fatal.source) {
            Err(StoreError::Panicked(_)) => WireError::Static(PANICKED),
            Err(StoreError::Refused(reply)) if Cause::of(reply) == Some(Cause::WrongShard) => {
                self.misroute_from(self.speculation.last_step);
                return Ok(SpeculationEnd::Retry);
            }
            Err(StoreError::Refused(reply)) => WireError::Custom(reply.clone()),
            _ => return ended,
        };
        // Only the step that failed gets an error.
        if self.refuse_last_step(refusal) { Ok(SpeculationEnd::Retry) } else { ended }
    }

    fn speculate_steps(
        &mut self,
        with: &mut SpeculationContext<'_>,
        at: &OpEnv,
    ) -> Result<SpeculationEnd, Fatal> {
        let mut meter = self.meter(with.hold);
        let SpeculationBuffers { steps, writes, operations: mut buffer } =
            mem::take(&mut self.spare);
        let mut made = BatchBody { steps, writes, ..BatchBody::default() };
        let mut told = RecordedReplies { is_final: true, ..mem::take(&mut self.told) };
        let (mut writes, mut needed) = (&self.writes[..], self.engine_version);
        let (mut needs_entry, prepares) = (false, self.prepares());
        self.speculation.growth_bytes = None;
        for (number, step) in self.steps.iter().enumerate() {
            let is_misrouted = self.speculation.misrouted_from.is_some_and(|from| number >= from);
            if is_misrouted && step.source == Source::Read {
                told.push_misrouted(self.proto);
                made.steps.push(Step { source: Source::Speculation, len: 0, ..*step });
                continue;
            }
            if step.source != Source::Write {
                // A read must see the state between the writes around it, so the speculation is not
                // final.
                told.is_final &= step.source == Source::Raw;
                made.steps.push(*step);
                continue;
            }
            let bytes = split_off(&mut writes, step.len);
            let op = OpRef::decode(bytes).expect("encode_op and OpRef::decode agree");
            let at = OpEnv { seed: at.seed.wrapping_add(made.write_count.into()), ..*at };
            self.speculation.last_step = number;
            let refusal = is_misrouted.then_some(&WireError::WrongShard);
            let refusal = refusal.or_else(|| self.speculation.refused.get(&number));
            let is_cut_off = is_misrouted || self.speculation.cut_off.contains(&number);
            let counts = !is_cut_off && meter.counts(&op);
            if refusal.is_none() && !holds_scripts(&op) {
                if let Some(staged) = self.staged {
                    // Mirror the log entry, which also drops the stage first.
                    let (spec, id) =
                        (CommandId::InternalDropStages.spec(), staged.id.to_le_bytes());
                    let words = [spec.name.as_bytes(), &id];
                    with.stage
                        .speculate(&OpRef::new(spec.id, Db::STAGE.0, Argv::from(&words)), &at)?;
                }
                let before_bytes = prepares.then(|| with.content_bytes()).transpose()?;
                let speculate = || match self.prepares_scripts() {
                    true => self.try_part(with, &op, at),
                    false => with.stage.speculate(&op, &at),
                };
                let shortage = match meter.run(counts, speculate) {
                    Ok(shortage) => shortage?,
                    Err(why) => return Ok(self.end_at(why, with)),
                };
                if let Some(refusal) = with.refusal_for(shortage)? {
                    self.refuse_last_step(refusal);
                    return Ok(SpeculationEnd::Retry);
                }
                if let Some(before_bytes) = before_bytes {
                    self.speculation.growth_bytes =
                        Some(with.content_bytes()?.saturating_sub(before_bytes));
                }
                (told.is_final, needs_entry) = (false, true);
                made.writes.extend_from_slice(bytes);
                // A staged batch has only one step, so its staged copy is still valid.
                made.staged = self.staged;
                with.check_space(bytes, if self.staged.is_some() { 0 } else { made.writes.len() })?;
                made.steps.push(*step);
                made.write_count += 1;
                continue;
            }
            let (once, from) = (op.dedup_id(), made.writes.len());
            // A client's retry of a misrouted command is settled where it goes next.
            let once = once.filter(|once| !is_misrouted || once.kind == SenderKind::Node);
            if let Some(once) = once
                && !with.stage.engine()?.is_first_attempt(&once, &at)?
            {
                if once.kind == SenderKind::Client && self.may_span_shards(with, &op)? {
                    // The first attempt's reply may be saved in parts, on several shards.
                    Speculation::new(at, with.engine_version).leave_shard(with.stage)?;
                }
                // This is a retry. The first attempt may be part of this same speculation, so log a
                // recall operation, which fetches that attempt's reply at apply time.
                let instead = format!("-{NOT_EXECUTED}\r\n");
                let instead = SavedOutcome::Reply(self.proto, instead.as_bytes());
                encode_recall(&mut made.writes, once, instead, None);
                made.steps.push(Step { len: (made.writes.len() - from) as u32, ..*step });
                made.write_count += 1;
                (told.is_final, needs_entry) = (false, true);
                continue;
            }
            let now_us = with.scripts.next_time_us(at.now_ms, clock::wall_us());
            let mut speculation =
                Speculation::new(at, with.engine_version).with_clock(now_us).with_buffer(buffer);
            if is_misrouted {
                speculation.count_misrouted();
            }
            if let Some(refusal) = self.growth_refusal(&op) {
                speculation.deny_growth(refusal);
            }
            match meter.run(counts, || {
                self.record_step(with, &mut speculation, &op, (refusal, is_cut_off), &mut told)
            }) {
                Ok(told) => told?,
                Err(why) => return Ok(self.end_at(why, with)),
            }
            let is_transaction = op.command == CommandId::InternalExec;
            let shortage = speculation.shortage(with.stage.engine()?.store(), is_transaction)?;
            if let Some(refusal) = with.refusal_for(shortage)? {
                self.refuse_last_step(refusal);
                return Ok(SpeculationEnd::Retry);
            }
            let body = speculation.operations();
            with.stage.engine()?.command_samples.offer(&op, body);
            needs_entry |= !body.is_empty() || once.is_some_and(|once| once.always_records_reply);
            if !body.is_empty() || once.is_some() {
                let reply = once.map(|_| told.last_reply(is_transaction, self.proto));
                let kept = reply.as_deref().map(|reply| match reply.len() {
                    _ if body.is_empty() && speculation.effects().misrouted > 0 => {
                        SavedOutcome::WrongShard
                    }
                    len if len > SMALL_REPLY_BYTES && from + len > LOGGED_REPLY_BYTES_MAX => {
                        SavedOutcome::NoReply
                    }
                    _ => SavedOutcome::Reply(self.proto, reply),
                });
                if let Some(kept) = kept {
                    Speculation::encode_outcome(&mut made.writes, kept);
                    set_dedup_id(&mut made.writes, from, once);
                    let outcome = OpRef::decode(&made.writes[from..]);
                    with.stage
                        .speculate(&outcome.expect("encode_op and OpRef::decode agree"), &at)?;
                    made.writes.truncate(from);
                }
                speculation.encode_all(&mut made.writes, kept);
                set_dedup_id(&mut made.writes, from, once);
                with.check_space(body, made.writes.len())?;
                made.write_count += 1;
                for part in operations(body).flatten() {
                    made.inner_count += 1;
                    needed = needed.max(part.command.spec().engine_version);
                }
            }
            let len = (made.writes.len() - from) as u32;
            made.steps.push(Step { source: Source::Speculation, len, ..*step });
            told.is_final &= speculation.is_final();
            buffer = speculation.into_buffer();
        }
        if !needs_entry {
            // Scripts that wrote nothing can be rerun, and need no dedup records.
            let scripts = made.steps.iter_mut().filter(|step| step.source == Source::Speculation);
            scripts.for_each(|step| step.len = 0);
            made.writes.clear();
            made.write_count = 0;
        }
        mem::swap(&mut self.steps, &mut made.steps);
        mem::swap(&mut self.writes, &mut made.writes);
        mem::swap(&mut self.write_count, &mut made.write_count);
        mem::swap(&mut self.inner_count, &mut made.inner_count);
        mem::swap(&mut self.staged, &mut made.staged);
        self.estimate = None;
        self.engine_version = needed;
        self.told = told;
        self.sent = Some(made);
        self.spare.operations = emptied(buffer);
        Ok(SpeculationEnd::Complete)
    }

    /// Whether a client's operation has scripts that could use other shards.
    fn may_span_shards(
        &self,
        with: &mut SpeculationContext<'_>,
        op: &OpRef<'_>,
    ) -> Result<bool, Fatal> {
        Ok(self.transaction_step().is_none()
            && self.tenant.is_none()
            && holds_scripts(op)
            && !with.stage.engine()?.units().owns_all())
    }

    /// Runs the part of a prepare step, with its scripts, only to learn what it adds and whether that
    /// fits. They run again when it commits.
    fn try_part(
        &self,
        with: &mut SpeculationContext<'_>,
        op: &OpRef<'_>,
        at: OpEnv,
    ) -> Result<Option<Shortage>, Fatal> {
        let now_us = with.scripts.next_time_us(at.now_ms, clock::wall_us());
        let mut speculation = Speculation::new(at, with.engine_version).with_clock(now_us);
        self.record_step(
            with,
            &mut speculation,
            op,
            (None, false),
            &mut RecordedReplies::default(),
        )?;
        with.scripts.discard_pending();
        speculation.shortage(with.stage.engine()?.store(), true)
    }

    /// Whether the speculation had all the effects of applying the batch.
    pub(crate) fn is_final(&self) -> bool {
        self.told.is_final
    }

    /// Marks the speculative writes as kept, so that apply only emits the replies.
    pub(crate) fn mark_kept(&mut self) {
        self.told.is_kept = true;
    }

    /// Executes a script or a transaction with scripts, and records its reply. With a `refusal`
    /// only its reads run, and with `is_cut_off` nothing does.
    fn record_step(
        &self,
        with: &mut SpeculationContext<'_>,
        speculation: &mut Speculation,
        op: &OpRef<'_>,
        (refusal, is_cut_off): (Option<&WireError>, bool),
        told: &mut RecordedReplies,
    ) -> Result<(), Fatal> {
        let RecordedReplies { replies, ends, steps, .. } = told;
        let (start, first) = (replies.len(), ends.len());
        let is_transaction = op.command == CommandId::InternalExec;
        let (mut refusal, mut is_cut_off) = (refusal, is_cut_off);
        if let Some(step) = self.transaction_step() {
            if !with.stage.engine()?.accepts_step(op, step)? {
                refusal = Some(&WireError::WrongShard);
                speculation.count_misrouted();
            }
            is_cut_off |= refusal.is_some();
            if step.kind == StepKind::Commit || step.is_speculative {
                speculation.admit_as_prepared();
            }
        }
        let counts_exec = is_transaction && self.split.is_none();
        let body = op.argv().get(1).filter(|_| is_transaction).unwrap_or_default();
        let parts = || operations(body).flatten();
        if counts_exec {
            Writer::new(replies, self.proto).array(parts().count());
        }
        // A script's calls are checked, so its declared keys matter only for finding a client's id.
        let may_be_anywhere = !is_transaction
            && with.engine_version >= ENGINE_V6
            && op.dedup_id().is_none_or(|once| once.kind == SenderKind::Node);
        let from = replies.len();
        for part in parts().chain((!is_transaction).then_some(*op)) {
            fuel::check()?;
            match refusal
                .filter(|_| is_cut_off || part.command.spec().answered_by != AnsweredBy::Read)
            {
                Some(refusal) => {
                    with.drop_stages(speculation, &part)?;
                    Writer::new(replies, self.proto).error(refusal);
                }
                None => {
                    self.record_command(with, speculation, (&part, may_be_anywhere), replies)?
                }
            }
            fuel::check_size(replies.len());
            ends.push(replies.len());
        }
        if let Some(step) = self.transaction_step().filter(|_| refusal.is_none()) {
            speculation.end_step(step.is_speculative);
            if step.is_speculative {
                with.scripts.discard_pending();
            }
        }
        let (ends, effects) = (first..ends.len(), speculation.effects());
        steps.push(RecordedStep { start, from, ends, counts_exec, effects });
        Ok(())
    }

    fn record_command(
        &self,
        with: &mut SpeculationContext<'_>,
        speculation: &mut Speculation,
        (op, may_be_anywhere): (&OpRef<'_>, bool),
        reply: &mut Vec<u8>,
    ) -> Result<(), Fatal> {
        let argv = op.argv();
        if op.command == CommandId::InternalAs {
            let script = operations(&argv[2]).flatten().next();
            return match script {
                Some(script) => self.record_script(
                    with,
                    speculation,
                    (&script, may_be_anywhere),
                    Some(&argv[1]),
                    reply,
                ),
                None => Ok(()),
            };
        }
        let (spec, db, proto) = (op.command.spec(), Db(op.db), self.proto);
        if spec.answered_by == AnsweredBy::Script {
            return self.record_script(with, speculation, (op, may_be_anywhere), None, reply);
        }
        if self.transaction_step().is_none() && with.stage.is_misrouted((spec, db, argv)) {
            speculation.leave_shard(with.stage)?;
        }
        let mut w = Writer::new(reply, proto);
        if let Some(refusal) = speculation.admit(with.stage, (spec, db, argv))? {
            w.error(&refusal);
            return Ok(());
        }
        with.stage.execute(speculation, (spec, db, argv), &mut w)
    }

    /// Executes a script. `user` is set for a restricted user.
    fn record_script(
        &self,
        with: &mut SpeculationContext<'_>,
        speculation: &mut Speculation,
        (op, may_be_anywhere): (&OpRef<'_>, bool),
        user: Option<&[u8]>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Fatal> {
        let (spec, db, argv, proto) = (op.command.spec(), Db(op.db), op.argv(), self.proto);
        // Unless a database is sharded, all its keys are in one shard and a script need not declare
        // them. Use a dummy key to check that this shard owns the database.
        let words = [&b"get"[..], b""];
        let any_key = (CommandId::Get.spec(), db, Argv::from(&words));
        let runs_in_family = !spec.keys.is_empty();
        // A shard that is paused, or still empty, may not have the current functions.
        let is_serving = |engine: &Engine| {
            engine.units().sharded().contains(db.0)
                && engine.units().runs().any(|(_, state)| state == UnitState::Owned)
        };
        if with.stage.is_misrouted((spec, db, argv))
            && !(may_be_anywhere && is_serving(with.stage.engine()?))
            || runs_in_family
                && with.stage.is_misrouted(any_key)
                && !with.stage.engine()?.units().sharded().contains(db.0)
        {
            speculation.leave_shard(with.stage)?;
            Writer::new(reply, proto).error(&WireError::WrongShard);
            speculation.count_misrouted();
            return Ok(());
        }
        let SpeculationContext { databases, engine_version, .. } = *with;
        let hook = self.note_read.as_ref().inspect(|hook| hook.mark_complete());
        let note =
            hook.map(|hook| move |spec: &'static Spec, argv: Argv<'_>| hook.note(spec, argv));
        let note_read = note.as_ref().map(|note| note as &dyn Fn(&'static Spec, Argv<'_>));
        let asks =
            ScriptRequest { spec, db, argv, proto, databases, engine_version, user, note_read };
        with.scripts.execute(with.stage, speculation, &asks, reply)
    }

    /// Returns the text of the last error reply of its scripts.
    pub fn last_error(&self) -> Option<String> {
        let replies = self.told.answers().rev().flat_map(|answer| answer.of_commands());
        let errors = replies.filter_map(|reply| reply.strip_prefix(b"-")).last();
        errors.map(|text| String::from_utf8_lossy(text).trim_end().to_owned())
    }

    /// Restores the client's original commands.
    pub(crate) fn undo_speculation(&mut self) {
        let Some(sent) = self.sent.take() else { return };
        self.spare.steps = emptied(mem::replace(&mut self.steps, sent.steps));
        self.spare.writes = emptied(mem::replace(&mut self.writes, sent.writes));
        (self.write_count, self.inner_count) = (sent.write_count, sent.inner_count);
        (self.staged, self.estimate) = (sent.staged, None);
        self.told.clear();
    }

    /// Returns the steps and writes as the client sent them, before any speculation.
    pub(super) fn as_sent(&self) -> (&[Step], &[u8]) {
        let sent = self.sent.as_ref().map(|sent| (&sent.steps[..], &sent.writes[..]));
        sent.unwrap_or((&self.steps, &self.writes))
    }
}

impl RecordedReplies {
    /// Returns the recorded reply of each step.
    pub(super) fn answers(&self) -> impl DoubleEndedIterator<Item = StepReply<'_>> {
        self.steps.iter().map(|known| StepReply { told: self, known })
    }

    /// Returns the recorded reply of step `number`.
    pub(super) fn answer(&self, number: usize) -> StepReply<'_> {
        StepReply { told: self, known: &self.steps[number] }
    }

    /// Returns the last step's complete reply, adding the array header to a split transaction.
    fn last_reply(&self, is_transaction: bool, proto: Proto) -> Cow<'_, [u8]> {
        let Some(known) = self.steps.last() else { return Cow::default() };
        if !is_transaction || known.counts_exec {
            return Cow::Borrowed(&self.replies[known.start..]);
        }
        let mut reply = Vec::new();
        Writer::new(&mut reply, proto).array(known.ends.len());
        reply.extend_from_slice(&self.replies[known.start..]);
        Cow::Owned(reply)
    }

    /// Records that the next step is misrouted.
    fn push_misrouted(&mut self, proto: Proto) {
        let (start, ends) = (self.replies.len(), self.ends.len()..self.ends.len() + 1);
        Writer::new(&mut self.replies, proto).error(&WireError::WrongShard);
        self.ends.push(self.replies.len());
        let effects = Effects { misrouted: 1, ..Effects::default() };
        self.steps.push(RecordedStep { start, from: start, ends, counts_exec: false, effects });
    }

    /// Clears the recorded replies for reuse.
    fn clear(&mut self) {
        if self.replies.capacity() > KEEP_BYTES {
            *self = RecordedReplies::default();
        }
        self.replies.clear();
        self.ends.clear();
        self.steps.clear();
        (self.is_final, self.is_kept) = (false, false);
    }
}

impl<'t> StepReply<'t> {
    fn ends(&self) -> &'t [usize] {
        &self.told.ends[self.known.ends.clone()]
    }

    /// Iterates over the replies to the step's commands.
    fn of_commands(&self) -> impl Iterator<Item = &'t [u8]> + use<'t> {
        let (replies, ends) = (&self.told.replies, self.ends());
        let starts = std::iter::once(&self.known.from).chain(ends);
        starts.zip(ends).map(move |(from, to)| &replies[*from..*to])
    }

    /// Emits the recorded reply of a step whose operation has been applied.
    pub(super) fn emit(
        &self,
        replies: &mut Vec<u8>,
        ends: Option<&mut Vec<usize>>,
        commands: &mut std::slice::Iter<'_, &'static Spec>,
        failed: &mut Vec<(&'static Spec, String)>,
    ) -> Effects {
        let RecordedStep { start, from, counts_exec, effects, .. } = *self.known;
        if let Some(ends) = ends {
            ends.extend(self.ends().iter().map(|end| replies.len() + end - start));
        }
        let end = self.ends().last().map_or(from, |end| *end);
        replies.extend_from_slice(&self.told.replies[start..end]);
        for reply in self.of_commands() {
            if let (Some(&spec), Some(code)) = (commands.next(), error_code(reply)) {
                failed.push((spec, code.into_owned()));
            }
        }
        if counts_exec {
            commands.next();
        }
        effects
    }
}

/// Whether an operation is a script, a transaction that contains one, or a speculative step.
pub(super) fn holds_scripts(op: &OpRef<'_>) -> bool {
    let is_script = |op: &OpRef<'_>| op.command.spec().answered_by == AnsweredBy::Script;
    // A prepared part's scripts run when it commits.
    if let Some(step) = transaction::Step::of(op).filter(|step| step.kind.acquires_locks()) {
        return step.is_speculative;
    }
    match op.command {
        CommandId::InternalExec => {
            operations(op.argv().get(1).unwrap_or_default()).flatten().any(|part| is_script(&part))
        }
        _ => is_script(op),
    }
}
