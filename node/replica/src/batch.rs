//! A batch: the commands that a connection submits to a shard, answered in order when applied.
//!
//! It holds writes, which are logged; reads that follow them on the same connection, which must see
//! those writes and so run unlogged at apply time; and precomputed replies. The connection fills
//! it, submits it, and collects the replies with [`Batch::take_replies`]. Each thread reuses its
//! [`Submission`], so the steady state allocates nothing.

mod accessed_databases;
pub mod codec;
mod cross_shard;
pub(crate) mod dedup_ids;
mod execute;
pub mod forwarded_reply;
pub mod merge;
mod order;
pub mod oversized;
pub mod replies;
mod script_reads;
pub mod speculation;
pub(crate) mod tenant_limits;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

pub use cairn_engine::first_key;
use cairn_engine::{
    Effects, Engine, Estimate, REPLY_BYTES, StagedOps, Touch, Watch, encode_exec, forks,
    is_amplifying, is_amplifying_command, redefines,
};
use cairn_protocol::Cause;
use cairn_protocol::command::spec::Effort;
use cairn_protocol::command::{AnsweredBy, CommandId, Flags, Spec};
use cairn_protocol::event;
use cairn_protocol::fence::Fence;
use cairn_protocol::ids::{NodeId, Term};
use cairn_protocol::op::{OpRef, encode_op, encode_op_staged, operations, set_fence};
use cairn_protocol::resp::{Argv, Proto, Writer, frame};
use cairn_protocol::slot::SlotId;
use cairn_protocol::transaction;
use cairn_store::{Db, Key};
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::execute::BatchProgress;
pub use self::replies::ExecutedCommand;
pub use self::script_reads::{ReadHook, ReadTracker};
use self::speculation::{BatchBody, RecordedReplies, SpeculationBuffers, SpeculationState};
use cairn_raft::runtime::Instant;

use self::tenant_limits::TenantState;
use super::group_commit::yield_to_ready_tasks;
use super::pinned_read::PinnedRead;
use super::replica::Replica;
use super::waiters::delivery_attempt::DeliveryAttempt;

/// The buffer that holds a step's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// In `writes`: an encoded operation.
    Write,
    /// In `reads`: an encoded operation that is not logged.
    Read,
    /// In `raw`: a finished reply.
    Raw,
    /// In `writes`: the effects of a script's speculation, if any. Its reply is already known.
    Speculation,
}

/// One command of a batch.
#[derive(Clone, Copy, Debug)]
struct Step {
    source: Source,
    /// Whether the reply is discarded (CLIENT REPLY OFF and SKIP).
    silent: bool,
    len: u32,
}

/// Returns EXEC's version of the error `text`. Like Redis, a BUSY script discards the transaction
/// with EXECABORT.
fn refusal_of_exec(text: &str) -> Cow<'_, str> {
    match Cause::of(text) == Some(Cause::Busy) {
        true => format!("EXECABORT Transaction discarded because of: {text}").into(),
        false => text.into(),
    }
}

/// The precondition for proposing a transaction (WATCH).
#[derive(Clone, Debug)]
pub struct WatchGuard {
    /// The keys that must be unchanged.
    pub watch: Arc<Watch>,
    /// The term in which the watch started. Changes under another leader are not tracked.
    pub term: Term,
}

/// A sequence of commands from one connection and, once executed, their replies.
#[derive(Debug, Default)]
pub struct Batch {
    proto: Proto,
    /// Whether reads update their keys' access metadata.
    touch: Touch,
    /// The client's session, passed to change listeners; 0 for none.
    origin: u64,
    /// No step may overtake a misrouted one.
    keeps_order: bool,
    steps: Vec<Step>,
    writes: Vec<u8>,
    write_count: u32,
    /// Number of operations nested in transactions, excluding the transactions themselves.
    inner_count: u32,
    /// Some operations may need more pool space than their size suggests.
    wide: bool,
    /// Whether any operation is a script.
    scripts: bool,
    /// Some operations use snapshots or branches, which cannot be executed speculatively.
    forks: bool,
    /// The required engine version; 0 for any.
    engine_version: u16,
    /// Refers to the batch's operations if they exceed one log record and are therefore staged
    /// (stored in the pool in chunks beforehand).
    staged: Option<StagedOps>,
    /// Set if this node assigned dedup ids, so that the batch can be retried.
    sender: Option<dedup_ids::Sender>,
    /// Whether the client gave any operation a dedup id.
    has_client_ids: bool,
    /// Whether any logged operation is a read.
    logs_reads: bool,
    /// Whether the batch was answered without a log entry, because it was rejected or its WATCH
    /// failed.
    is_unlogged: bool,
    /// The space estimate, if precomputed.
    estimate: Option<Estimate>,
    /// Mean idle time of the keys that the batch evicts.
    pub(super) victims_idle_ms: u64,
    /// The client's original commands, saved when scripts had a speculation.
    sent: Option<BatchBody>,
    /// The replies recorded in the scripts' speculation.
    told: RecordedReplies,
    spare: SpeculationBuffers,
    /// Total time of its speculative executions, including discarded ones.
    speculation_nanos: u64,
    /// The tenant that sent it, if any.
    tenant: Option<TenantState>,
    /// The request for speculative execution, and its result.
    speculation: SpeculationState,
    /// Receives the keys that its scripts read.
    note_read: Option<ReadHook>,
    /// Its transaction's WATCH precondition.
    guard: Option<WatchGuard>,
    transaction_step: Option<transaction::Step>,
    /// Since when it waits for locks.
    pub(crate) parked_at: Option<Instant>,
    /// Since when it waits for a [roll call](super::waiters::roll_call).
    pub(crate) called_at: Option<Instant>,
    /// The end offset of each reply of the transaction, if the caller wants the replies separately
    /// instead of as an array.
    split: Option<Vec<usize>>,
    reads: Vec<u8>,
    raw: Vec<u8>,
    replies: Vec<u8>,
    /// Its commands, for the submitter's statistics.
    commands: Vec<&'static Spec>,
    /// The commands that failed, with their error codes.
    failed: Vec<(&'static Spec, String)>,
    /// Whether another node executed the batch. `failed` then lacks its errors.
    is_answered_remotely: bool,
    /// Deferred reads, each with its offset in `replies`.
    deferred: Vec<(usize, PinnedRead)>,
    /// The ticket for replies still held by another node.
    rest: Option<Ticket>,
    effects: Effects,
    /// Steps that were not executed because another shard owns their keys.
    misrouted: Misrouted,
    apply_nanos: u64,
    /// Delivery attempts for blocked clients, interleaved with its steps.
    delivery_attempts: Vec<DeliveryAttempt>,
    /// Cached slot and hash of the key of a single-step batch.
    located: Option<(SlotId, u64)>,
}

/// The zero-based indexes of a batch's steps that another shard has to execute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Misrouted(Vec<u32>);

impl Misrouted {
    #[cold]
    fn add(&mut self, step: usize) {
        // The cast cannot overflow: a batch's size limit also bounds its number of steps.
        self.0.push(step as u32);
    }
}

/// A handle to the rest of a reply that another node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The node that holds it.
    pub node: NodeId,
    /// Its id on that node.
    pub number: u64,
}

/// Buffers with a larger capacity are freed instead of reused for the next batch.
const KEEP_BYTES: usize = 256 << 10;

impl Batch {
    /// Whether the batch has no steps.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the bytes that the batch adds to a log entry.
    pub fn write_bytes(&self) -> usize {
        self.writes.len() + self.delivery_attempts.iter().map(|next| next.ops.len()).sum::<usize>()
    }

    /// Returns the total size of the batch's writes, reads and ready replies.
    pub fn held_bytes(&self) -> usize {
        self.writes.len() + self.reads.len() + self.raw.len()
    }

    /// Returns the total capacity of the batch's buffers.
    pub fn capacity_bytes(&self) -> usize {
        [&self.writes, &self.reads, &self.raw, &self.replies].map(Vec::capacity).iter().sum()
    }

    /// Returns the number of operations that the batch adds to a log entry.
    pub fn write_count(&self) -> u32 {
        self.write_count + self.delivery_attempts.iter().map(|next| next.count).sum::<u32>()
    }

    /// Returns the number of operations to execute, including those nested in transactions.
    pub(crate) fn work(&self) -> u32 {
        self.write_count() + self.inner_count
    }

    /// Whether it contains a transaction.
    pub(crate) fn has_transaction(&self) -> bool {
        self.inner_count > 0
    }

    /// Whether the batch may add indexes or index fields, so that later writes cannot be estimated
    /// until it is applied.
    pub(crate) fn redefines(&self) -> bool {
        self.commands.iter().any(|spec| redefines(spec.id))
    }

    /// Whether some operations may need more pool space than their size suggests.
    pub(crate) fn is_wide(&self) -> bool {
        self.wide
    }

    /// Returns the required engine version; 0 for any.
    pub fn engine_version(&self) -> u16 {
        self.engine_version
    }

    /// The encoded operations, back to back.
    pub fn writes(&self) -> &[u8] {
        &self.writes
    }

    /// Returns the operations as logged, with delivery attempts interleaved.
    pub(crate) fn logged(&self) -> Cow<'_, [u8]> {
        if self.delivery_attempts.is_empty() {
            return Cow::Borrowed(&self.writes);
        }
        let (mut all, mut writes) = (Vec::with_capacity(self.write_bytes()), &self.writes[..]);
        let mut given = self.delivery_attempts.iter().peekable();
        for behind in 0..=self.steps.len() {
            if let Some(step) = behind.checked_sub(1).map(|last| self.steps[last])
                && step.source == Source::Write
            {
                all.extend_from_slice(split_off(&mut writes, step.len));
            }
            while let Some(next) = given.next_if(|next| next.behind == behind) {
                all.extend_from_slice(&next.ops);
            }
        }
        Cow::Owned(all)
    }

    /// Attaches delivery attempts, each positioned after a given number of steps.
    pub(crate) fn set_deliveries(&mut self, delivery_attempts: Vec<DeliveryAttempt>) {
        debug_assert!(delivery_attempts.is_sorted_by_key(|next| next.behind));
        self.wide |= delivery_attempts
            .iter()
            .flat_map(DeliveryAttempt::operations)
            .any(|op| is_amplifying(&op));
        let tried = delivery_attempts.iter().flat_map(DeliveryAttempt::operations);
        let needed = tried.map(|op| op.command.spec().engine_version);
        self.engine_version = needed.fold(self.engine_version, u16::max);
        self.delivery_attempts = delivery_attempts;
    }

    /// Whether it has delivery attempts for blocked clients.
    pub(crate) fn has_deliveries(&self) -> bool {
        !self.delivery_attempts.is_empty()
    }

    /// Cancels the delivery attempts attached to its steps, because the batch is not proposed yet.
    pub(crate) fn cancel_deliveries(&mut self) {
        if !self.steps.is_empty() {
            self.release_deliveries(SubmissionOutcome::NotLeader);
        }
    }

    fn release_deliveries(&mut self, outcome: SubmissionOutcome) {
        std::mem::take(&mut self.delivery_attempts).iter().for_each(|tried| tried.release(outcome));
    }

    /// Iterates over the write operations, each with its 1-based step number.
    pub(crate) fn steps_that_write(&self) -> impl Iterator<Item = (usize, OpRef<'_>)> {
        let steps = self.steps.iter().zip(1..).filter(|(step, _)| step.source == Source::Write);
        steps.map(|(_, behind)| behind).zip(operations(&self.writes).flatten())
    }

    /// Sets the RESP version of the replies. The batch must be empty.
    pub fn set_proto(&mut self, proto: Proto) {
        debug_assert!(self.is_empty());
        self.proto = proto;
    }

    /// Returns the RESP version of the replies.
    pub fn proto(&self) -> Proto {
        self.proto
    }

    /// Returns how reads update their keys' access metadata.
    pub fn touch(&self) -> Touch {
        self.touch
    }

    /// Sets how reads update their keys' access metadata.
    pub fn set_touch(&mut self, touch: Touch) {
        self.touch = touch;
    }

    /// Sets the client's session.
    pub fn set_origin(&mut self, origin: u64) {
        self.origin = origin;
    }

    /// Adds a write with all arguments inline.
    #[inline]
    pub fn push_write(&mut self, spec: &'static Spec, db: u64, argv: Argv<'_>, silent: bool) {
        self.push_write_staged(spec, db, argv, &[], silent);
    }

    /// Adds a client's write, signed with its user if the event log records it.
    #[inline]
    pub fn push_write_as(
        &mut self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
        user: &[u8],
        silent: bool,
    ) {
        match event::is_recorded(spec.id) {
            true => event::sign(argv, user, |argv| self.push_write(spec, db, argv, silent)),
            false => self.push_write(spec, db, argv, silent),
        }
    }

    /// Adds a write with staged arguments. `staged` lists their positions and stage ids.
    #[inline(always)]
    pub fn push_write_staged(
        &mut self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
        staged: &[(usize, u64)],
        silent: bool,
    ) {
        let start = self.writes.len();
        match staged {
            [] => encode_op(&mut self.writes, spec.id, db, argv),
            staged => encode_op_staged(&mut self.writes, spec.id, db, argv, staged),
        }
        self.wide |= !staged.is_empty() || is_amplifying_command(spec, argv);
        self.scripts |= spec.answered_by == AnsweredBy::Script;
        self.forks |= forks(spec.id);
        self.engine_version = self.engine_version.max(spec.engine_version);
        self.write_count += 1;
        self.push_step(Source::Write, silent, self.writes.len() - start);
        self.commands.push(spec);
        self.track_database(db);
    }

    /// Adds a script from the restricted user `user`.
    pub fn push_script_as(
        &mut self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
        user: &[u8],
        silent: bool,
    ) {
        let start = self.writes.len();
        encode_as(&mut self.writes, spec, db, argv, user);
        self.scripts = true;
        self.write_count += 1;
        self.push_step(Source::Write, silent, self.writes.len() - start);
        self.commands.push(spec);
        self.track_database(db);
    }

    /// Adds a read to be answered after the writes before it.
    pub fn push_read(&mut self, spec: &'static Spec, db: u64, argv: Argv<'_>, silent: bool) {
        let start = self.reads.len();
        encode_op(&mut self.reads, spec.id, db, argv);
        self.push_step(Source::Read, silent, self.reads.len() - start);
        self.track_database(db);
        self.commands.push(spec);
    }

    /// Adds a transaction: the operations in `body`, whose commands are `commands`.
    pub fn push_exec(&mut self, body: &[u8], commands: &[&'static Spec], silent: bool) {
        let start = self.writes.len();
        encode_exec(&mut self.writes, body);
        self.wide |= operations(body).flatten().any(|op| is_amplifying(&op));
        self.scripts |= commands.iter().any(|spec| spec.answered_by == AnsweredBy::Script);
        self.forks |= commands.iter().any(|spec| forks(spec.id));
        let needed = operations(body).flatten().map(|op| op.command.spec().engine_version);
        self.engine_version = needed.fold(self.engine_version, u16::max);
        self.write_count += 1;
        self.inner_count += commands.len() as u32;
        self.push_step(Source::Write, silent, self.writes.len() - start);
        self.track_transaction(body);
        self.track_step(body);
        self.commands.extend_from_slice(commands);
        if self.split.is_none() {
            self.commands.push(CommandId::Exec.spec());
        }
    }

    /// Adds a transaction as the batch's only step, to be proposed only if `guard` holds. Its
    /// replies are returned separately ([`Batch::take_parts`]), and EXEC itself is left out of the
    /// batch's command statistics.
    pub fn push_exec_alone(
        &mut self,
        body: &[u8],
        commands: &[&'static Spec],
        guard: Option<WatchGuard>,
    ) {
        debug_assert!(self.is_empty());
        self.guard = guard;
        self.split = Some(Vec::new());
        self.push_exec(body, commands, false);
    }

    /// Returns the precondition for proposing this batch.
    pub(crate) fn guard(&self) -> Option<&WatchGuard> {
        self.guard.as_ref()
    }

    /// Whether the batch may modify a key in `watch`.
    pub(crate) fn may_touch(&self, watch: &Watch) -> bool {
        operations(&self.writes).flatten().any(|op| watch.may_be_touched_by(&op))
    }

    /// Aborts the batch without proposing it, because its guard failed.
    pub(crate) fn abort(&mut self) {
        (self.split, self.is_unlogged) = (None, true);
        self.note_read.iter().for_each(ReadHook::mark_complete);
        self.commands.clear();
    }

    fn is_aborted(&self) -> bool {
        self.guard.is_some() && self.split.is_none()
    }

    /// Takes the end offsets of a single transaction's replies; `None` if it was aborted.
    pub fn take_parts(&mut self) -> Option<Vec<usize>> {
        self.split.take()
    }

    /// Adds an internal operation, written by `encode`.
    pub fn push_encoded(&mut self, spec: &'static Spec, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.writes.len();
        encode(&mut self.writes);
        // Internal operations are rare, so they always get a full estimate.
        self.wide = true;
        self.engine_version = self.engine_version.max(spec.engine_version);
        self.write_count += 1;
        self.push_step(Source::Write, false, self.writes.len() - start);
        self.commands.push(spec);
    }

    /// Attaches a fencing token to the most recently added write.
    pub fn fence_last(&mut self, fence: Fence) {
        let Some(step) = self.steps.last_mut() else { return };
        let start = self.writes.len() - step.len as usize;
        set_fence(&mut self.writes, start, fence);
        step.len = (self.writes.len() - start) as u32;
    }

    /// Adds a precomputed reply, written by `write`.
    pub fn push_reply(&mut self, silent: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.raw.len();
        write(&mut self.raw);
        self.push_step(Source::Raw, silent, self.raw.len() - start);
    }

    #[inline(always)]
    fn push_step(&mut self, source: Source, silent: bool, len: usize) {
        // Callers bound a batch far below 4 GiB: arguments over 1 MiB are staged.
        let len = u32::try_from(len).expect("a step is bounded");
        self.steps.push(Step { source, silent, len });
    }

    /// Hashes the key of a single-step batch, for prefetching across batches. Larger batches
    /// prefetch their own keys.
    pub(crate) fn locate(&mut self, engine: &Engine) -> Option<(Db, Key<'static>)> {
        let [Step { source: Source::Write, .. }] = self.steps[..] else { return None };
        let op = OpRef::decode(&self.writes).ok()?;
        let Key { slot, hash, .. } = engine.hash(first_key(op.command.spec(), op.argv())?);
        self.located = Some((slot, hash));
        Some((Db(op.db), Key { bytes: &[], slot, hash }))
    }

    /// Replaces all replies with the error `text`, since none of the batch is known to be durable.
    pub fn fail(&mut self, text: &str) {
        std::mem::take(&mut self.delivery_attempts).iter().for_each(|tried| tried.fail(text));
        self.is_unlogged = true;
        self.note_read.iter().for_each(ReadHook::mark_complete);
        self.undo_speculation();
        self.replies.clear();
        self.deferred.clear();
        self.misrouted = Misrouted::default();
        if let Some(ends) = &mut self.split {
            // One error replaces the whole transaction.
            ends.clear();
        }
        let exec_text = refusal_of_exec(text);
        let (mut raw_at, mut write_at) = (0, 0);
        for step in &self.steps {
            let writes = match step.source {
                Source::Write => write_at..write_at + step.len as usize,
                _ => write_at..write_at,
            };
            write_at = writes.end;
            if step.source == Source::Raw {
                let len = step.len as usize;
                if !step.silent {
                    self.replies.extend_from_slice(&self.raw[raw_at..raw_at + len]);
                }
                raw_at += len;
            } else if !step.silent {
                let op =
                    self.writes.get(writes).and_then(|bytes| operations(bytes).flatten().next());
                let is_exec = op.is_some_and(|op| op.command == CommandId::InternalExec);
                let text = if is_exec { &*exec_text } else { text };
                Writer::new(&mut self.replies, self.proto).error_text(text);
            }
        }
        let code = text.split(' ').next().unwrap_or_default();
        self.failed = self.commands.iter().map(|spec| (*spec, code.to_owned())).collect();
    }

    /// Records how long the batch took to apply.
    pub fn set_apply_nanos(&mut self, nanos: u64) {
        self.apply_nanos = nanos;
    }

    /// Records the round-trip time of a forwarded batch. A tenant is charged only the time that the
    /// leader reported.
    pub fn record_round_trip(&mut self, nanos: u64) {
        if self.tenant.is_none() {
            self.apply_nanos = nanos;
        }
    }

    /// Returns the number of keys that it evicted.
    pub(crate) fn evicted(&self) -> u32 {
        self.effects.evicted
    }

    /// The commands that ran (writes and reads), in order.
    pub fn commands(&self) -> &[&'static Spec] {
        &self.commands
    }

    /// Returns the commands that failed, with their error codes.
    pub fn failed(&self) -> &[(&'static Spec, String)] {
        &self.failed
    }

    /// Iterates over the codes of the error replies, also if another node executed the batch.
    pub fn error_codes(&self) -> impl Iterator<Item = &[u8]> {
        let is_remote = self.is_answered_remotely && self.failed.is_empty();
        let remote = frame::error_codes(if is_remote { &self.replies } else { &[] });
        self.failed.iter().map(|(_, code)| code.as_bytes()).chain(remote)
    }

    /// Returns the time spent on speculative execution and apply. For a forwarded batch this is the
    /// round trip, unless it is a tenant's.
    pub fn apply_nanos(&self) -> u64 {
        self.apply_nanos + self.speculation_nanos
    }

    /// Takes the deferred reads, each with its offset in the replies.
    pub fn take_deferred(&mut self) -> Vec<(usize, PinnedRead)> {
        std::mem::take(&mut self.deferred)
    }

    /// Stores the ticket for the remaining replies, for [`Batch::take_rest`].
    pub fn set_rest(&mut self, rest: Option<Ticket>) {
        self.rest = rest;
    }

    /// Takes the ticket for the replies that follow the local ones.
    pub fn take_rest(&mut self) -> Option<Ticket> {
        self.rest.take()
    }

    /// Appends the replies to `out` and resets the batch. Returns the summed effects of its
    /// operations.
    pub fn take_replies(&mut self, out: &mut Vec<u8>) -> Effects {
        if out.is_empty() {
            std::mem::swap(out, &mut self.replies);
        } else {
            out.extend_from_slice(&self.replies);
        }
        self.clear()
    }

    /// Like [`Self::take_replies`], but discards the replies.
    pub fn clear(&mut self) -> Effects {
        let is_tried = self.speculation.is_required || self.sent.is_some();
        if std::mem::take(&mut self.scripts) || is_tried || self.tenant.is_some() {
            self.undo_speculation();
            self.speculation = SpeculationState::default();
            (self.note_read, self.tenant, self.speculation_nanos) = (None, None, 0);
        }
        self.steps.clear();
        (self.write_count, self.inner_count, self.wide, self.forks) = (0, 0, false, false);
        self.engine_version = 0;
        (self.located, self.staged, self.estimate) = (None, None, None);
        (self.guard, self.split, self.rest) = (None, None, None);
        (self.sender, self.logs_reads, self.is_unlogged) = (None, false, false);
        self.keeps_order = false;
        (self.touch, self.origin, self.has_client_ids) = (Touch::Use, 0, false);
        (self.transaction_step, self.parked_at, self.called_at) = (None, None, None);
        self.commands.clear();
        self.failed.clear();
        self.is_answered_remotely = false;
        for buffer in [&mut self.writes, &mut self.reads, &mut self.raw, &mut self.replies] {
            buffer.clear();
            if buffer.capacity() > KEEP_BYTES {
                *buffer = Vec::new();
            }
        }
        self.apply_nanos = 0;
        self.delivery_attempts.clear();
        self.misrouted = Misrouted::default();
        std::mem::take(&mut self.effects)
    }
}

/// Appends an operation that runs a script as `user`.
pub fn encode_as(out: &mut Vec<u8>, spec: &Spec, db: u64, argv: Argv<'_>, user: &[u8]) {
    let mut script = Vec::new();
    encode_op(&mut script, spec.id, db, argv);
    let command = CommandId::InternalAs;
    let words: [&[u8]; 3] = [command.spec().name.as_bytes(), user, &script];
    encode_op(out, command, db, Argv::from(&words));
}

/// Maximum reads per acquisition of the shard's lock, which take tens of microseconds in total.
pub const READS_PER_LOCK: usize = 64;
/// Maximum arguments for a FAST command to count as brief.
const SHORT_ARGS: usize = 32;

/// Whether a read is fast enough for others to follow it without releasing the lock.
pub fn is_brief(spec: &Spec, argv: Argv<'_>) -> bool {
    argv.len() <= SHORT_ARGS && spec.flags.contains(Flags::FAST)
}

/// Whether a read command is always slow.
pub fn is_long(spec: &Spec) -> bool {
    spec.effort == Effort::Long
}

/// Returns a seed for read `number` that differs from those of all other steps. Reads are not
/// logged, so it need not be reproducible.
fn seed_of_read(seed: u64, number: usize) -> u64 {
    !seed.wrapping_add(number as u64)
}

/// Returns the code (first word) of an encoded error reply. As in Redis, a single-word message or a
/// very long code counts as `ERR`.
#[inline(always)]
pub fn error_code(reply: &[u8]) -> Option<Cow<'_, str>> {
    const CODE_BYTES_MAX: usize = 32;
    let [b'-', text @ ..] = reply else { return None };
    Some(match memchr::memchr2(b' ', b'\r', text) {
        Some(end) if text[end] == b' ' && end < CODE_BYTES_MAX => {
            String::from_utf8_lossy(&text[..end])
        }
        _ => Cow::Borrowed("ERR"),
    })
}

#[inline(always)]
fn split_off<'a>(bytes: &mut &'a [u8], len: u32) -> &'a [u8] {
    let (head, rest) = bytes.split_at(len as usize);
    *bytes = rest;
    head
}

/// A batch with its completion state.
#[derive(Debug, Default)]
pub struct Submission {
    batch: Mutex<Batch>,
    done: AtomicBool,
    outcome: Mutex<SubmissionOutcome>,
    waker: Mutex<Option<Waker>>,
}

/// The outcome of a completed submission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SubmissionOutcome {
    /// The replies are in the batch.
    #[default]
    Answered,
    /// Not executed, because this node does not lead the shard. Safe to retry.
    NotLeader,
    /// It may have been executed, or may be later.
    Unknown,
}

impl Submission {
    /// Whether `commands` must go in the next batch. Snapshot and branch commands cannot be
    /// executed speculatively, so a script in the same batch would not see their effects.
    #[inline(always)]
    pub fn is_closed_to(&self, commands: &[&'static Spec]) -> bool {
        commands.iter().any(|spec| match spec.answered_by {
            AnsweredBy::Script => self.batch().forks,
            _ => forks(spec.id) && self.batch().may_need_speculation(),
        })
    }

    /// Creates an empty submission.
    pub fn new() -> Arc<Submission> {
        Arc::default()
    }

    /// Locks the batch. The owner may use it only before submission and after completion.
    pub fn batch(&self) -> MutexGuard<'_, Batch> {
        self.batch.lock()
    }

    /// Whether the submission has completed.
    pub fn is_done(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }

    pub(crate) fn start(&self) {
        *self.outcome.lock() = SubmissionOutcome::Answered;
        self.done.store(false, Ordering::Relaxed);
    }

    /// Returns the outcome. Valid once it is done.
    pub fn outcome(&self) -> SubmissionOutcome {
        *self.outcome.lock()
    }

    /// Completes the submission with `outcome` and no replies.
    pub(crate) fn end(&self, outcome: SubmissionOutcome) {
        let mut batch = self.batch();
        batch.release_deliveries(outcome);
        batch.undo_speculation();
        drop(batch);
        *self.outcome.lock() = outcome;
        self.finish();
    }

    /// Marks the submission as done, and wakes its owner if it is waiting.
    pub(crate) fn finish(&self) {
        self.done.store(true, Ordering::Release);
        self.wake();
    }

    /// Wakes the submitting task, either to collect its replies or to apply entries that have
    /// become durable. Returns whether the task was waiting.
    pub(crate) fn wake(&self) -> bool {
        let waker = self.waker.lock().take();
        let waits = waker.is_some();
        if let Some(waker) = waker {
            waker.wake();
        }
        waits
    }

    /// Waits until the submitted batch is answered.
    pub async fn wait(&self, replica: &Arc<Replica>) {
        if !self.is_done() {
            yield_to_ready_tasks().await;
            self.drive_until_done(replica).await;
        }
    }

    /// Like [`Submission::wait`], without yielding first. The waiter drives the replica on behalf
    /// of all submissions.
    pub(super) async fn drive_until_done(&self, replica: &Arc<Replica>) {
        std::future::poll_fn(|cx| {
            if self.is_done() {
                return Poll::Ready(());
            }
            *self.waker.lock() = Some(cx.waker().clone());
            replica.drive_for_replies();
            if self.is_done() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        *self.waker.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_a_code() {
        for (reply, code) in [
            (&b"-WRONGTYPE Operation against a key\r\n"[..], Some("WRONGTYPE")),
            (b"-\xffBAD oops\r\n", Some("\u{fffd}BAD")),
            (b"-oops\r\n", Some("ERR")),
            (b"+OK\r\n", None),
        ] {
            assert_eq!(error_code(reply).as_deref(), code, "{}", reply.escape_ascii());
        }
    }
}
