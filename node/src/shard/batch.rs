//! What a connection hands to its shard: a batch of steps that are answered in order, at apply.
//!
//! A batch holds writes (which go into the log), the reads that follow them on the same connection
//! (which must see those writes, so they are answered at apply, in place, and are not logged) and
//! ready replies between them. The connection fills it, submits it, and finds all replies in
//! [`Batch::take_replies`]. A [`Submission`] is used again and again by its thread: in the steady
//! state nothing is allocated.

pub mod answer;
pub mod codec;
mod execute;
pub(crate) mod once;
pub(crate) mod rehearsed;
pub mod replies;
pub mod staged;
pub(crate) mod tenant;
mod uses;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

pub use cairn_engine::first_key;
use cairn_engine::{
    Effects, Engine, Estimate, FIFTH_ENGINE, REPLY_BYTES, Staged, Touch, Watch, encode_exec, forks,
    is_wide, is_wide_with, redefines,
};
use cairn_protocol::Cause;
use cairn_protocol::command::spec::Effort;
use cairn_protocol::command::{AnsweredBy, CommandId, Flags, Spec};
use cairn_protocol::fence::Fence;
use cairn_protocol::ids::{NodeId, Term};
use cairn_protocol::op::{OpRef, encode_op, encode_op_staged, operations, set_fence};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::slot::SlotId;
use cairn_store::{Db, Key};
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::execute::Done;
pub use self::rehearsed::NoteRead;
use self::rehearsed::{Part, Told, Trial};
pub use self::replies::Ran;
use self::tenant::OfTenant;
use super::pinned_read::PinnedRead;
use super::replica::Replica;
use super::turn::let_others_go_first;
use super::waiters::hand_over::HandOver;

/// Where the bytes of a step lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// In `writes`: an encoded operation.
    Write,
    /// In `reads`: an encoded operation that is not logged.
    Read,
    /// In `raw`: a finished reply.
    Raw,
    /// In `writes`: what a script came to, if anything; its reply is known.
    Rehearsed,
}

/// One command of a batch.
#[derive(Clone, Copy, Debug)]
struct Step {
    source: Source,
    /// Its reply is dropped (CLIENT REPLY OFF and SKIP).
    silent: bool,
    len: u32,
}

/// What EXEC is answered where other writes are answered `text`. While a script runs too long Redis drops a
/// transaction, and says so.
fn refusal_of_exec(text: &str) -> Cow<'_, str> {
    match Cause::of(text) == Some(Cause::Busy) {
        true => format!("EXECABORT Transaction discarded because of: {text}").into(),
        false => text.into(),
    }
}

/// What must still hold when a transaction is proposed (WATCH).
#[derive(Clone, Debug)]
pub struct Guard {
    /// Nothing of this may have changed.
    pub watch: Arc<Watch>,
    /// The term in which it began: what another leader applied in between nobody here has seen.
    pub term: Term,
}

/// Commands of one connection in order, and later their replies.
#[derive(Debug, Default)]
pub struct Batch {
    proto: Proto,
    /// Whether its reads count as uses of their keys.
    touch: Touch,
    /// The session of the client whose commands they are, for those who are told of changes; 0: nobody's.
    origin: u64,
    steps: Vec<Step>,
    writes: Vec<u8>,
    write_count: u32,
    /// Operations inside transactions, beyond the transactions themselves.
    inner_count: u32,
    /// Some of its operations may take more of the pool than their bytes tell.
    wide: bool,
    /// Some of its operations are scripts.
    scripts: bool,
    /// Some of them work on snapshots or branches, which a trial cannot.
    forks: bool,
    /// The engine with which some of them do more, where every member has it; 0 for none.
    better_with: u16,
    /// The engine that its operations need; 0 for any.
    engine_version: u16,
    /// Where its operations lie staged, if they are too long for one record.
    staged: Option<Staged>,
    /// This node has named its operations, and may send it again.
    sender: Option<once::Sender>,
    /// Some of its operations are reads.
    logs_reads: bool,
    /// It was answered without an entry: refused, or given up for its guard.
    is_unlogged: bool,
    /// What they may take, where that was found out ahead.
    estimate: Option<Estimate>,
    /// For how long the keys that it evicts were not used, on average.
    pub(super) victims_idle_ms: u64,
    /// What its client sent, where scripts have been rehearsed, ...
    sent: Option<Part>,
    /// ... and what they answered.
    told: Told,
    /// The time of all its trials, also of those that came to nothing.
    rehearsal_nanos: u64,
    /// Whose it is, if it has commands of a tenant.
    tenant: Option<OfTenant>,
    /// What its leader has to find out on trial, and has found out.
    trial: Trial,
    /// Who wants to know what they read.
    note_read: Option<NoteRead>,
    /// What decides whether its transaction is proposed at all.
    guard: Option<Guard>,
    /// Its transaction's replies are wanted one by one: they end here, after no header.
    split: Option<Vec<usize>>,
    reads: Vec<u8>,
    raw: Vec<u8>,
    replies: Vec<u8>,
    /// Table numbers of the commands, for the statistics of whoever filled it.
    commands: Vec<&'static Spec>,
    /// Those that answered an error, with its code.
    failed: Vec<(&'static Spec, String)>,
    /// Reads that are still to be answered, each with the length of the replies before it.
    deferred: Vec<(usize, PinnedRead)>,
    /// Where the rest of its replies is to be fetched.
    rest: Option<Ticket>,
    effects: Effects,
    /// Steps that were not executed, for another shard has their keys.
    elsewhere: Elsewhere,
    apply_nanos: u64,
    /// What is tried for clients that wait, between its steps.
    hand_overs: Vec<HandOver>,
    /// Slot and hash of its only step's key, once it has been looked for.
    located: Option<(SlotId, u64)>,
}

/// Steps of a batch that another shard has to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Elsewhere {
    /// Those with these numbers, from 0.
    Steps(Vec<u32>),
    /// Those whose reply says so: a leader of an older build has answered them.
    ByReply,
}

impl Default for Elsewhere {
    fn default() -> Elsewhere {
        Elsewhere::Steps(Vec::new())
    }
}

impl Elsewhere {
    #[cold]
    fn add(&mut self, step: usize) {
        if let Elsewhere::Steps(steps) = self {
            // A batch is bounded by its bytes, each step having some.
            steps.push(step as u32);
        }
    }
}

/// For the rest of replies that another node keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// Which node.
    pub node: NodeId,
    /// Its name there.
    pub number: u64,
}

/// Capacity above which a batch's buffers are given back rather than kept for the next one.
const KEEP_BYTES: usize = 256 << 10;

impl Batch {
    /// Whether nothing waits in it.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Bytes it adds to an entry.
    pub fn write_bytes(&self) -> usize {
        self.writes.len() + self.hand_overs.iter().map(|next| next.ops.len()).sum::<usize>()
    }

    /// Bytes of everything it holds for its connection.
    pub fn held_bytes(&self) -> usize {
        self.writes.len() + self.reads.len() + self.raw.len()
    }

    /// Bytes that its buffers take, used or not.
    pub fn capacity_bytes(&self) -> usize {
        [&self.writes, &self.reads, &self.raw, &self.replies].map(Vec::capacity).iter().sum()
    }

    /// Operations it adds to an entry.
    pub fn write_count(&self) -> u32 {
        self.write_count + self.hand_overs.iter().map(|next| next.count).sum::<u32>()
    }

    /// Operations to execute, those inside of transactions too.
    pub(crate) fn work(&self) -> u32 {
        self.write_count() + self.inner_count
    }

    /// Whether some of its operations are to be done together or not at all.
    pub(crate) fn has_transaction(&self) -> bool {
        self.inner_count > 0
    }

    /// Whether the estimates of later writes have to wait until it is applied.
    pub(crate) fn redefines(&self) -> bool {
        self.commands.iter().any(|spec| redefines(spec.id))
    }

    /// Whether some of its operations may take more of the pool than their bytes tell.
    pub(crate) fn is_wide(&self) -> bool {
        self.wide
    }

    /// The version of the engine with which its operations do more, if every member has that.
    pub(crate) fn better_with(&self) -> u16 {
        self.better_with
    }

    /// The version of the engine that its operations need; 0 for any.
    pub(crate) fn engine_version(&self) -> u16 {
        self.engine_version
    }

    /// The encoded operations, back to back.
    pub fn writes(&self) -> &[u8] {
        &self.writes
    }

    /// The same with what is tried between them for clients that wait: what an entry holds of it.
    pub(crate) fn logged(&self) -> Cow<'_, [u8]> {
        if self.hand_overs.is_empty() {
            return Cow::Borrowed(&self.writes);
        }
        let (mut all, mut writes) = (Vec::with_capacity(self.write_bytes()), &self.writes[..]);
        let mut given = self.hand_overs.iter().peekable();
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

    /// Has something tried for clients that wait, each time behind as many steps as it says.
    pub(crate) fn set_hand_overs(&mut self, hand_overs: Vec<HandOver>) {
        debug_assert!(hand_overs.is_sorted_by_key(|next| next.behind));
        self.wide |= hand_overs.iter().flat_map(HandOver::operations).any(|op| is_wide(&op));
        let tried = hand_overs.iter().flat_map(HandOver::operations);
        let needed = tried.map(|op| op.engine_version());
        self.engine_version = needed.fold(self.engine_version, u16::max);
        let better = hand_overs.iter().flat_map(HandOver::operations);
        let better = better.map(|op| op.command.spec().better_with);
        self.better_with = better.fold(self.better_with, u16::max);
        self.hand_overs = hand_overs;
    }

    /// Whether something is tried for clients that wait.
    pub(crate) fn has_hand_overs(&self) -> bool {
        !self.hand_overs.is_empty()
    }

    /// Gives up what was to be tried behind its own steps, for the batch is not proposed yet.
    pub(crate) fn take_back_hand_overs(&mut self) {
        if !self.steps.is_empty() {
            self.release_hand_overs(Outcome::NotLeader);
        }
    }

    fn release_hand_overs(&mut self, outcome: Outcome) {
        std::mem::take(&mut self.hand_overs).iter().for_each(|tried| tried.release(outcome));
    }

    /// The operations of its steps, each with the number of steps up to it.
    pub(crate) fn steps_that_write(&self) -> impl Iterator<Item = (usize, OpRef<'_>)> {
        let steps = self.steps.iter().zip(1..).filter(|(step, _)| step.source == Source::Write);
        steps.map(|(_, behind)| behind).zip(operations(&self.writes).flatten())
    }

    /// Sets the protocol that replies are written in. The batch must be empty.
    pub fn set_proto(&mut self, proto: Proto) {
        debug_assert!(self.is_empty());
        self.proto = proto;
    }

    /// The protocol that replies are written in.
    pub fn proto(&self) -> Proto {
        self.proto
    }

    /// Whether its reads count as uses of their keys.
    pub fn touch(&self) -> Touch {
        self.touch
    }

    /// Sets whether its reads count as uses of their keys.
    pub fn set_touch(&mut self, touch: Touch) {
        self.touch = touch;
    }

    /// Says by its session which client its commands are of.
    pub fn set_origin(&mut self, origin: u64) {
        self.origin = origin;
    }

    /// Adds a write, all of whose arguments travel with it.
    #[inline]
    pub fn push_write(&mut self, spec: &'static Spec, db: u64, argv: Argv<'_>, silent: bool) {
        self.push_write_staged(spec, db, argv, &[], silent);
    }

    /// Adds a write, the arguments at the positions in `staged` having been staged under those ids.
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
        self.wide |= !staged.is_empty() || is_wide_with(spec, argv);
        self.scripts |= spec.answered_by == AnsweredBy::Script;
        self.forks |= forks(spec.id);
        self.better_with = self.better_with.max(spec.better_with);
        self.engine_version = self.engine_version.max(spec.engine_version_in(db, argv));
        self.write_count += 1;
        self.push_step(Source::Write, silent, self.writes.len() - start);
        self.commands.push(spec);
        self.note_database(db);
    }

    /// Adds a script that `user` sent, who may not do everything.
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
        self.note_database(db);
    }

    /// Adds a read to be answered after the writes before it.
    pub fn push_read(&mut self, spec: &'static Spec, db: u64, argv: Argv<'_>, silent: bool) {
        let start = self.reads.len();
        encode_op(&mut self.reads, spec.id, db, argv);
        self.push_step(Source::Read, silent, self.reads.len() - start);
        self.note_database(db);
        self.commands.push(spec);
    }

    /// Adds a transaction: the operations in `body`, whose commands are `commands`.
    pub fn push_exec(&mut self, body: &[u8], commands: &[&'static Spec], silent: bool) {
        let start = self.writes.len();
        encode_exec(&mut self.writes, body);
        self.wide |= operations(body).flatten().any(|op| is_wide(&op));
        self.scripts |= commands.iter().any(|spec| spec.answered_by == AnsweredBy::Script);
        self.forks |= commands.iter().any(|spec| forks(spec.id));
        let needed = operations(body).flatten().map(|op| op.engine_version());
        self.engine_version = needed.fold(self.engine_version, u16::max);
        let better = commands.iter().map(|spec| spec.better_with);
        self.better_with = better.fold(self.better_with, u16::max);
        self.write_count += 1;
        self.inner_count += commands.len() as u32;
        self.push_step(Source::Write, silent, self.writes.len() - start);
        self.note_transaction(body);
        self.commands.extend_from_slice(commands);
        if self.split.is_none() {
            self.commands.push(CommandId::Exec.spec());
        }
    }

    /// The same, the only one of an empty batch: it is proposed if `guard` allows, its replies come
    /// one by one ([`Batch::take_parts`]), and the EXEC itself is not counted here.
    pub fn push_exec_alone(
        &mut self,
        body: &[u8],
        commands: &[&'static Spec],
        guard: Option<Guard>,
    ) {
        debug_assert!(self.is_empty());
        self.guard = guard;
        self.split = Some(Vec::new());
        self.push_exec(body, commands, false);
    }

    /// What must hold for this batch to be proposed.
    pub(crate) fn guard(&self) -> Option<&Guard> {
        self.guard.as_ref()
    }

    /// Whether an operation of this batch may change what `watch` watches.
    pub(crate) fn may_touch(&self, watch: &Watch) -> bool {
        operations(&self.writes).flatten().any(|op| watch.may_be_touched_by(&op))
    }

    /// Gives the batch up, unproposed: its guard does not hold.
    pub(crate) fn abort(&mut self) {
        (self.split, self.is_unlogged) = (None, true);
        self.commands.clear();
    }

    /// Whether it was.
    fn is_aborted(&self) -> bool {
        self.guard.is_some() && self.split.is_none()
    }

    /// Where each reply of the transaction ends that was pushed alone; None if it was not proposed.
    pub fn take_parts(&mut self) -> Option<Vec<usize>> {
        self.split.take()
    }

    /// Adds an operation of the node's own, which `encode` appends to what it is given.
    pub fn push_encoded(&mut self, spec: &'static Spec, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.writes.len();
        encode(&mut self.writes);
        // The node's own are few, and not counted by their bytes.
        self.wide = true;
        self.engine_version = self.engine_version.max(spec.engine_version);
        self.write_count += 1;
        self.push_step(Source::Write, false, self.writes.len() - start);
        self.commands.push(spec);
    }

    /// Gives the write that was added last a fencing token.
    pub fn fence_last(&mut self, fence: Fence) {
        let Some(step) = self.steps.last_mut() else { return };
        let start = self.writes.len() - step.len as usize;
        set_fence(&mut self.writes, start, fence);
        step.len = (self.writes.len() - start) as u32;
        self.engine_version = self.engine_version.max(FIFTH_ENGINE);
    }

    /// Adds a reply that is known already: `write` appends it to what it is given.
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

    /// Where the key of its only step lies, so that it can be fetched with those of other batches. One with
    /// more steps fetches theirs together.
    pub(crate) fn locate(&mut self, engine: &Engine) -> Option<(Db, Key<'static>)> {
        let [Step { source: Source::Write, .. }] = self.steps[..] else { return None };
        let op = OpRef::decode(&self.writes).ok()?;
        let Key { slot, hash, .. } = engine.hash(first_key(op.command.spec(), op.argv())?);
        self.located = Some((slot, hash));
        Some((Db(op.db), Key { bytes: &[], slot, hash }))
    }

    /// Answers every command of the batch with the error `text`, in place of what it replied so
    /// far: nothing of it is known to be durable.
    pub(crate) fn fail(&mut self, text: &str) {
        std::mem::take(&mut self.hand_overs).iter().for_each(|tried| tried.fail(text));
        self.is_unlogged = true;
        self.unrehearse();
        self.replies.clear();
        self.deferred.clear();
        self.elsewhere = Elsewhere::default();
        if let Some(ends) = &mut self.split {
            // The error stands for the whole of it.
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

    pub(crate) fn set_apply_nanos(&mut self, nanos: u64) {
        self.apply_nanos = nanos;
    }

    /// Takes note of how long another node took to answer it. A tenant is charged only what that node has said.
    pub(crate) fn note_round_trip(&mut self, nanos: u64) {
        if self.tenant.is_none() {
            self.apply_nanos = nanos;
        }
    }

    /// Keys that its operations deleted to make room.
    pub(crate) fn evicted(&self) -> u32 {
        self.effects.evicted
    }

    /// The commands that ran (writes and reads), in order.
    pub fn commands(&self) -> &[&'static Spec] {
        &self.commands
    }

    /// Those of them that answered an error, with its code.
    pub fn failed(&self) -> &[(&'static Spec, String)] {
        &self.failed
    }

    /// Nanoseconds that its trials and applying it took. For a forwarded batch they are the whole wait, unless it is a
    /// tenant's.
    pub fn apply_nanos(&self) -> u64 {
        self.apply_nanos + self.rehearsal_nanos
    }

    /// The reads that are still to be answered, each with the length of the replies before it.
    pub fn take_deferred(&mut self) -> Vec<(usize, PinnedRead)> {
        std::mem::take(&mut self.deferred)
    }

    /// Leaves the rest of its replies to [`Batch::take_rest`].
    pub(crate) fn set_rest(&mut self, rest: Option<Ticket>) {
        self.rest = rest;
    }

    /// Where the rest of its replies is to be fetched, behind those that are there.
    pub fn take_rest(&mut self) -> Option<Ticket> {
        self.rest.take()
    }

    /// Moves the replies behind what is in `out` and empties the batch for its next use; returns
    /// what its operations did, added up.
    pub fn take_replies(&mut self, out: &mut Vec<u8>) -> Effects {
        if out.is_empty() {
            std::mem::swap(out, &mut self.replies);
        } else {
            out.extend_from_slice(&self.replies);
        }
        let is_tried = self.trial.is_asked_for || self.sent.is_some();
        if std::mem::take(&mut self.scripts) || is_tried || self.tenant.is_some() {
            self.unrehearse();
            self.trial = Trial::default();
            (self.note_read, self.tenant, self.rehearsal_nanos) = (None, None, 0);
        }
        self.steps.clear();
        (self.write_count, self.inner_count, self.wide, self.forks) = (0, 0, false, false);
        (self.engine_version, self.better_with) = (0, 0);
        (self.located, self.staged, self.estimate) = (None, None, None);
        (self.guard, self.split, self.rest) = (None, None, None);
        (self.sender, self.logs_reads, self.is_unlogged) = (None, false, false);
        (self.touch, self.origin) = (Touch::Use, 0);
        self.commands.clear();
        self.failed.clear();
        for buffer in [&mut self.writes, &mut self.reads, &mut self.raw, &mut self.replies] {
            buffer.clear();
            if buffer.capacity() > KEEP_BYTES {
                *buffer = Vec::new();
            }
        }
        self.apply_nanos = 0;
        self.hand_overs.clear();
        self.elsewhere = Elsewhere::default();
        std::mem::take(&mut self.effects)
    }
}

/// Appends the operation that has a script executed for `user`.
pub fn encode_as(out: &mut Vec<u8>, spec: &Spec, db: u64, argv: Argv<'_>, user: &[u8]) {
    let mut script = Vec::new();
    encode_op(&mut script, spec.id, db, argv);
    let command = CommandId::InternalAs;
    let words: [&[u8]; 3] = [command.spec().name.as_bytes(), user, &script];
    encode_op(out, command, db, Argv::from(&words));
}

/// Reads under one hold of the shard's lock: some tens of microseconds.
pub const HOLD_READS: usize = 64;
/// Arguments up to which a command that is fast for each of them is fast.
const SHORT_ARGS: usize = 32;

/// Whether others may follow a read under the same hold of the lock.
pub fn is_brief(spec: &Spec, argv: Argv<'_>) -> bool {
    argv.len() <= SHORT_ARGS && spec.flags.contains(Flags::FAST)
}

/// Whether a read always takes long.
pub fn is_long(spec: &Spec) -> bool {
    spec.effort == Effort::Long
}

/// From what the read with this number in its batch draws: nothing that another of its steps draws
/// from. It is not logged, so nobody need draw the same again.
fn seed_of_read(seed: u64, number: usize) -> u64 {
    !seed.wrapping_add(number as u64)
}

/// The code of an encoded reply that is an error: its first word. Redis counts a text of one word as `ERR`, and
/// a very long word too.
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

/// A batch on its way through its shard.
#[derive(Debug, Default)]
pub struct Submission {
    batch: Mutex<Batch>,
    done: AtomicBool,
    outcome: Mutex<Outcome>,
    waker: Mutex<Option<Waker>>,
}

/// What became of a submission that is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// Its replies are in the batch.
    #[default]
    Answered,
    /// Nothing of it was executed, for this node does not lead its shard: it may be submitted again.
    NotLeader,
    /// It may have been executed, or may yet be, and nobody here will know.
    Unknown,
}

impl Submission {
    /// Whether commands must wait for the next batch. All writes beside a script are executed on trial, and the
    /// script would not see what a trial cannot do.
    #[inline(always)]
    pub fn is_closed_to(&self, commands: &[&'static Spec]) -> bool {
        commands.iter().any(|spec| match spec.answered_by {
            AnsweredBy::Script => self.batch().forks,
            _ => forks(spec.id) && self.batch().may_need_trial(),
        })
    }

    /// An empty one.
    pub fn new() -> Arc<Submission> {
        Arc::default()
    }

    /// The batch: the owner's until it is submitted and again once it is done.
    pub fn batch(&self) -> MutexGuard<'_, Batch> {
        self.batch.lock()
    }

    /// Whether the replies are there.
    pub fn is_done(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }

    pub(crate) fn start(&self) {
        *self.outcome.lock() = Outcome::Answered;
        self.done.store(false, Ordering::Relaxed);
    }

    /// What became of it, once it is done.
    pub fn outcome(&self) -> Outcome {
        *self.outcome.lock()
    }

    /// Ends it without replies.
    pub(crate) fn end(&self, outcome: Outcome) {
        let mut batch = self.batch();
        batch.release_hand_overs(outcome);
        batch.unrehearse();
        drop(batch);
        *self.outcome.lock() = outcome;
        self.finish();
    }

    /// Marks it done and wakes its owner, if that waits.
    pub(crate) fn finish(&self) {
        self.done.store(true, Ordering::Release);
        self.wake();
    }

    /// Wakes the owner, be it to apply what has become durable; says whether it waits.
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
            let_others_go_first().await;
            self.drive_until_done(replica).await;
        }
    }

    /// As [`Submission::wait`], without letting others go first. Whoever waits also helps: it drives the
    /// replica, for all.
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
