//! Wire encoding of a forwarded batch and of its replies.
//!
//! Each step is a tag byte (0 write, 1 read, 2 precomputed reply; +128: the reply is dropped), a
//! u32 length and the bytes. Replies return exactly as the client gets them. Those of a single
//! transaction are prefixed with their count (u32) and end offsets (u32 each). A list of the
//! commands that another shard must execute may come first, and before that the keys that scripts
//! have read. All integers are little-endian.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_engine::{Effects, Engine, Fatal, OpEnv, Touch, Transaction, is_amplifying};
use cairn_host::buffer_budget::{BUFFERS, SMALL_BYTES};
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::cluster::forward::{
    ELSEWHERE, ForwardedCommands, READ_KEYS, TIMED, UNLOGGED, WATCH_ABORTED,
};
use cairn_protocol::cluster::message::ForwardKind;
use cairn_protocol::command::spec::Effort;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::op::{OpRef, first_command};
use cairn_protocol::resp::{Proto, Writer};
use cairn_protocol::transaction;
use cairn_raft::runtime::Instant;

use super::execute::{Located, lacks, read};
use super::forwarded_reply::{Answer, Part};
use super::merge::MERGED_SESSION;
use super::speculation::holds_scripts;
use crate::batch::{
    Batch, Misrouted, READS_PER_LOCK, ReadHook, Source, Step, WatchGuard, is_brief, seed_of_read,
    split_off,
};
use crate::pinned_read::{PinnedRead, PinnedRoot};

const SILENT: u8 = 128;
pub(super) const STEP_HEADER_BYTES: usize = 5;
/// Maximum size of a batch that may be coalesced.
const SHORT_BYTES: usize = 4 << 10;

/// A deferred read, before it is pinned.
pub struct DeferredRead {
    op: Vec<u8>,
    at: OpEnv,
    silent: bool,
}

/// Progress through a batch's reads, and the deferred ones with their reply offsets.
#[derive(Default)]
pub struct ReadProgress {
    steps: usize,
    reads: usize,
    raw: usize,
    /// The deferred reads, each with its reply offset.
    pub deferred_reads: Vec<(usize, DeferredRead)>,
}

/// Forwarded steps that this build cannot decode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable(pub String);

fn unreadable(what: impl std::fmt::Display) -> Unreadable {
    Unreadable(format!("forwarded commands cannot be read: {what}"))
}

/// Whether forwarded commands are a step of a cross-shard transaction.
#[inline]
pub fn is_transaction_step(commands: &ForwardedCommands) -> bool {
    let op = commands.steps.get(STEP_HEADER_BYTES..).unwrap_or_default();
    first_command(op) == Some(CommandId::InternalExec.number())
        && OpRef::decode(op).is_ok_and(|op| transaction::Step::of(&op).is_some())
}

/// Appends a step's header.
pub(super) fn push_head(packed: &mut Vec<u8>, tag: u8, silent: bool, len: u32) {
    packed.push(tag | if silent { SILENT } else { 0 });
    packed.extend_from_slice(&len.to_le_bytes());
}

impl Batch {
    /// Whether the batch has no writes.
    pub fn is_read_only(&self) -> bool {
        self.write_count() == 0
    }

    /// Whether it is small and answered promptly, so that it can be coalesced with others.
    pub fn is_short(&self) -> bool {
        let is_brief =
            |spec: &&'static Spec| matches!(spec.effort, Effort::Short | Effort::ZeroCopy);
        // A tenant's other commands may be delayed by the tenant scheduler.
        let is_get = |spec: &&'static Spec| spec.effort == Effort::ZeroCopy;
        self.split.is_none()
            && (self.tenant.is_none() || self.commands.iter().all(is_get))
            && self.transaction_step().is_none_or(|step| !step.waits)
            && !self.wide
            && !self.scripts
            && self.held_bytes() <= SHORT_BYTES
            && self.commands.iter().all(is_brief)
    }

    /// Encodes the batch for forwarding on behalf of `session`.
    pub fn pack(&self, session: u64) -> ForwardedCommands {
        let packed = match self.staged() {
            Some(staged) => self.pack_staged(staged),
            None => self.pack_steps(),
        };
        ForwardedCommands {
            kind: if self.is_read_only() { ForwardKind::Read } else { ForwardKind::Write },
            session,
            resp: if self.proto == Proto::Resp3 { 3 } else { 2 },
            is_single_transaction: self.split.is_some(),
            checks_watches: self.guard.is_some(),
            touches: self.touch == Touch::Use,
            reports_reads: self.note_read.is_some(),
            keeps_order: self.keeps_order,
            count: u32::try_from(self.steps.len()).unwrap_or(u32::MAX),
            steps: Bytes::from(packed),
        }
    }

    fn pack_steps(&self) -> Vec<u8> {
        let held = self.steps.len() * STEP_HEADER_BYTES + self.held_bytes();
        let mut packed = Vec::with_capacity(held);
        let (mut writes, mut reads, mut raw) = (&self.writes[..], &self.reads[..], &self.raw[..]);
        for step in &self.steps {
            let (tag, from) = match step.source {
                // A speculation's effects are never forwarded.
                Source::Write | Source::Speculation => (0, &mut writes),
                Source::Read => (1, &mut reads),
                Source::Raw => (2, &mut raw),
            };
            push_head(&mut packed, tag, step.silent, step.len);
            packed.extend_from_slice(split_off(from, step.len));
        }
        packed
    }

    /// Decodes forwarded commands into an empty batch. `guard` is their session's WATCH guard.
    ///
    /// # Errors
    /// Returns [`Unreadable`], after which the batch must be discarded.
    pub fn unpack(
        &mut self,
        commands: &ForwardedCommands,
        guard: Option<WatchGuard>,
    ) -> Result<(), Unreadable> {
        self.set_proto(if commands.resp == 3 { Proto::Resp3 } else { Proto::Resp2 });
        let mut rest = &commands.steps[..];
        if commands.session == MERGED_SESSION {
            self.writes.reserve(rest.len());
        }
        while !rest.is_empty() {
            let (head, tail) = rest
                .split_first_chunk::<STEP_HEADER_BYTES>()
                .ok_or_else(|| unreadable("cut short"))?;
            let [tag, a, b, c, d] = *head;
            let len = u32::from_le_bytes([a, b, c, d]);
            let bytes = tail.get(..len as usize).ok_or_else(|| unreadable("cut short"))?;
            rest = &tail[len as usize..];
            self.unpack_step(tag, len, bytes)?;
        }
        if commands.is_single_transaction {
            self.split = Some(Vec::new());
        }
        if !commands.touches {
            self.touch = Touch::Peek;
        }
        self.note_read = commands.reports_reads.then(|| ReadHook::Report(Box::default()));
        self.guard = guard;
        (self.origin, self.keeps_order) = (commands.session, commands.keeps_order);
        Ok(())
    }

    pub(super) fn unpack_step(
        &mut self,
        tag: u8,
        len: u32,
        bytes: &[u8],
    ) -> Result<(), Unreadable> {
        let silent = tag & SILENT != 0;
        let (source, to) = match tag & !SILENT {
            0 => (Source::Write, &mut self.writes),
            1 => (Source::Read, &mut self.reads),
            2 => (Source::Raw, &mut self.raw),
            other => return Err(unreadable(format_args!("step {other}"))),
        };
        to.extend_from_slice(bytes);
        self.steps.push(Step { source, silent, len });
        if source == Source::Raw {
            return Ok(());
        }
        let op = OpRef::decode(bytes).map_err(unreadable)?;
        let spec = op.command.spec();
        let is_read = spec.answered_by == AnsweredBy::Read;
        if if is_read { !spec.accepts(op.argv().len()) } else { source == Source::Read } {
            return Err(unreadable(format_args!("{} is not a read", spec.name)));
        }
        self.track_database(op.db);
        if source == Source::Read {
            self.commands.push(spec);
            return Ok(());
        }
        self.write_count += 1;
        self.logs_reads |= is_read;
        self.wide |= is_amplifying(&op);
        self.scripts |= holds_scripts(&op);
        self.engine_version = self.engine_version.max(spec.engine_version);
        if op.command == CommandId::InternalExec {
            let parts = Transaction::new(&op, &OpEnv { now_ms: 0, seed: 0 }).map_err(unreadable)?;
            for (part, _) in parts {
                let spec = part.command.spec();
                self.engine_version = self.engine_version.max(spec.engine_version);
                self.commands.push(spec);
                self.inner_count += 1;
            }
            let body = op.argv().get(1).unwrap_or_default();
            self.track_transaction(body);
            self.track_step(body);
        }
        self.commands.push(spec);
        Ok(())
    }

    /// Answers the reads of a read-only batch from `upto` on, as many as fit in one hold of the
    /// engine lock. Returns true when done. Once a slow read is deferred, all later reads are
    /// deferred too, so that they cannot see older data than the slow read.
    ///
    /// # Errors
    /// [`Fatal`] if the store is corrupt.
    pub fn answer_reads(
        &mut self,
        engine: &Engine,
        at: &OpEnv,
        upto: &mut ReadProgress,
    ) -> Result<bool, Fatal> {
        let start = self.tenant.is_some().then(clock::now);
        let answered = self.answer_some_reads(engine, at, upto);
        self.apply_nanos += start.map_or(0, clock::nanos_since);
        answered
    }

    fn answer_some_reads(
        &mut self,
        engine: &Engine,
        at: &OpEnv,
        upto: &mut ReadProgress,
    ) -> Result<bool, Fatal> {
        let Batch { steps, reads, raw, replies, .. } = self;
        let (mut reads, mut raw) = (&reads[upto.reads..], &raw[upto.raw..]);
        let mut held = 0;
        for step in &steps[upto.steps..] {
            if held >= READS_PER_LOCK {
                return Ok(false);
            }
            upto.steps += 1;
            let at = OpEnv { seed: seed_of_read(at.seed, upto.steps), ..*at };
            let (start, silent) = (replies.len(), step.silent);
            match step.source {
                Source::Raw => {
                    replies.extend_from_slice(split_off(&mut raw, step.len));
                    upto.raw += step.len as usize;
                }
                Source::Write | Source::Speculation => {}
                Source::Read => {
                    let bytes = split_off(&mut reads, step.len);
                    upto.reads += step.len as usize;
                    let Located::Operation(op, key) = Located::operation(engine, bytes) else {
                        continue;
                    };
                    let mut writer = Writer::new(replies, self.proto);
                    let comes_late =
                        start >= BUFFERS.chunk_bytes() || !upto.deferred_reads.is_empty();
                    let effects = if self.keeps_order && !self.misrouted.0.is_empty() {
                        writer.error(&WireError::WrongShard);
                        Effects { misrouted: 1, ..Effects::default() }
                    } else if comes_late && !lacks(engine, &op) {
                        Effects { deferred: true, ..Effects::default() }
                    } else {
                        read(engine, &op, key, self.touch, &at, &mut writer)?
                    };
                    if effects.deferred {
                        upto.deferred_reads
                            .push((start, DeferredRead { op: bytes.to_vec(), at, silent }));
                    } else {
                        self.effects += effects;
                        if effects.misrouted > 0 {
                            self.misrouted.add(upto.steps - 1);
                        }
                        held +=
                            if is_brief(op.command.spec(), op.argv()) { 1 } else { READS_PER_LOCK };
                    }
                }
            }
            if silent {
                replies.truncate(start);
            }
        }
        Ok(true)
    }

    /// Stores reads with their pinned roots for [`Batch::take_deferred`].
    pub fn defer(&mut self, reads: Vec<(usize, DeferredRead, PinnedRoot)>) {
        let (proto, touch) = (self.proto, self.touch);
        self.deferred = reads
            .into_iter()
            .map(|(start, DeferredRead { op, at, silent }, pinned)| {
                (start, PinnedRead::of(pinned.touching(touch), op, at, proto, silent))
            })
            .collect();
    }

    /// Returns the number of deferred reads.
    pub fn deferred_count(&self) -> usize {
        self.deferred.len()
    }

    /// Whether another shard owns the keys of a deferred read.
    pub fn defers_keys_of_others(&self) -> bool {
        self.deferred.iter().any(|(_, read)| read.is_wrong_shard())
    }

    /// Discards the replies to its reads, before a retry.
    pub fn discard_replies(&mut self) {
        self.replies.clear();
        self.deferred.clear();
        self.misrouted = Misrouted::default();
        self.effects = Effects::default();
    }

    /// Builds the answer to a completed forwarded batch. Its deferred reads count as pinned since
    /// `now`.
    pub fn answer(&mut self, alone: bool, now: Instant) -> Answer {
        let (mut count, ends, deferred) =
            (self.commands.len(), self.take_parts(), self.take_deferred());
        let mut parts = VecDeque::new();
        let mut flags = if alone && ends.is_none() { WATCH_ABORTED } else { 0 };
        flags |= if self.is_unlogged { UNLOGGED } else { 0 };
        if self.tenant.is_some() {
            (flags, count) = (flags | TIMED, self.apply_nanos().div_ceil(1000) as usize);
        }
        if let Some(report) = self.note_read.as_ref().and_then(ReadHook::encode_report) {
            flags |= READ_KEYS;
            parts.push_back(Part::Ready(report.into()));
        }
        if let steps @ [_, ..] = &self.misrouted.0[..] {
            flags |= ELSEWHERE;
            let numbers = std::iter::once(steps.len() as u32).chain(steps.iter().copied());
            let head: Vec<u8> = numbers.flat_map(u32::to_le_bytes).collect();
            parts.push_back(Part::Ready(head.into()));
        }
        if let Some(ends) = &ends {
            let mut head = (ends.len() as u32).to_le_bytes().to_vec();
            ends.iter().for_each(|end| head.extend_from_slice(&(*end as u32).to_le_bytes()));
            parts.push_back(Part::Ready(head.into()));
        }
        let mut replies = Vec::new();
        self.take_replies(&mut replies);
        let replies = match replies.len() > SMALL_BYTES {
            true => BUFFERS.lasting().attach(replies),
            false => Bytes::from(replies),
        };
        let mut from = 0;
        for (at, read) in deferred {
            parts.push_back(Part::Ready(replies.slice(from..at)));
            parts.push_back(Part::Read(Arc::new(read), now));
            from = at;
        }
        parts.push_back(Part::Ready(replies.slice(from..)));
        Answer { count: u32::try_from(count).unwrap_or(u32::MAX), flags, parts }
    }

    /// Decodes the answer to a batch sent with [`Batch::pack`].
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn take_answer(&mut self, flags: u32, payload: &[u8]) -> Result<(), Unreadable> {
        let mut rest = payload;
        self.is_unlogged = flags & UNLOGGED != 0;
        let read_keys = (flags & READ_KEYS != 0).then(|| take_keys(&mut rest)).transpose()?;
        if let Some(hook) = &self.note_read {
            hook.take_report(read_keys);
        }
        if flags & ELSEWHERE != 0 {
            if flags & ELSEWHERE != ELSEWHERE {
                return Err(unreadable("the misrouted commands are not listed"));
            }
            self.misrouted = Misrouted(take_list(&mut rest)?);
        }
        if flags & WATCH_ABORTED != 0 {
            self.abort();
        } else if let Some(ends) = &mut self.split {
            ends.extend(take_list(&mut rest)?.into_iter().map(|end| end as usize));
            if ends.last().is_some_and(|end| *end > rest.len()) || !ends.is_sorted() {
                return Err(unreadable("replies extend past the end of the message"));
            }
        }
        self.replies.extend_from_slice(rest);
        self.is_answered_remotely = true;
        Ok(())
    }
}

/// Reads a list of lengths, and then that many bytes for each.
fn take_keys<'a>(rest: &mut &'a [u8]) -> Result<Vec<&'a [u8]>, Unreadable> {
    let lengths = take_list(rest)?.into_iter();
    lengths
        .map(|len| rest.split_off(..len as usize).ok_or_else(|| unreadable("cut short")))
        .collect()
}

/// Reads a count-prefixed list of numbers.
fn take_list(rest: &mut &[u8]) -> Result<Vec<u32>, Unreadable> {
    let count = take_u32(rest)? as usize;
    if count > rest.len() / 4 {
        return Err(unreadable("cut short"));
    }
    (0..count).map(|_| take_u32(rest)).collect()
}

fn take_u32(rest: &mut &[u8]) -> Result<u32, Unreadable> {
    let (head, tail) = rest.split_first_chunk().ok_or_else(|| unreadable("cut short"))?;
    *rest = tail;
    Ok(u32::from_le_bytes(*head))
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;
    use cairn_protocol::resp::Argv;
    use cairn_store::media::HeapMedia;
    use cairn_store::persist::Mem;
    use cairn_store::{PoolOptions, Store};

    use super::*;
    use crate::batch::forwarded_reply::split_ready;

    fn push(batch: &mut Batch, command: &str) {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let spec = resolve(argv).expect("a command");
        match spec.answered_by {
            AnsweredBy::Write => batch.push_write(spec, 3, argv, false),
            _ => batch.push_read(spec, 3, argv, true),
        }
    }

    fn engine() -> Engine {
        let capacity_bytes = 64 << 20;
        let options = PoolOptions { capacity_bytes, new_hash_key: [3, 5], new_uuid: [9; 16] };
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(capacity_bytes))));
        Engine::new(Store::open(mem, &options).expect("a new pool").0)
    }

    #[test]
    fn the_lock_is_released_between_runs_and_after_slow_reads() {
        let engine = engine();
        let holds = |command: &str, count: usize| {
            let (mut batch, mut upto) = (Batch::default(), ReadProgress::default());
            (0..count).for_each(|_| push(&mut batch, command));
            let at = OpEnv { now_ms: 1, seed: 1 };
            (1..).find(|_| batch.answer_reads(&engine, &at, &mut upto).expect("a sound pool"))
        };
        assert_eq!([64, 65, 512].map(|count| holds("GET a", count)), [Some(1), Some(2), Some(8)]);
        assert_eq!(holds("SMEMBERS a", 3), Some(3));
    }

    #[test]
    fn a_batch_round_trips() {
        let mut batch = Batch::default();
        batch.set_proto(Proto::Resp3);
        push(&mut batch, "SET a 1");
        batch.push_reply(false, |out| out.extend_from_slice(b"+PONG\r\n"));
        push(&mut batch, "GET a");
        push(&mut batch, "INCR a");
        batch.set_touch(Touch::Peek);
        let packed = batch.pack(7);
        assert_eq!((packed.kind, packed.session, packed.count), (ForwardKind::Write, 7, 4));
        let mut there = Batch::default();
        there.unpack(&packed, None).expect("it reads back");
        assert_eq!(there.pack(7), packed);
        assert_eq!((there.commands().len(), there.touch), (3, Touch::Peek));
        for len in 0..packed.steps.len() {
            let cut = ForwardedCommands { steps: packed.steps.slice(..len), ..packed.clone() };
            let mut there = Batch::default();
            // A cut between two steps leaves a valid, shorter batch.
            if there.unpack(&cut, None).is_ok() {
                assert!(there.commands().len() < 3);
            }
        }
    }

    #[test]
    fn replies_from_an_expired_lease_are_discarded() {
        let mut batch = Batch { replies: b"$3\r\nold\r\n".to_vec(), ..Batch::default() };
        batch.discard_replies();
        batch.take_answer(0, b"$3\r\nnew\r\n").expect("it reads back");
        let mut told = Vec::new();
        batch.take_replies(&mut told);
        assert_eq!(told, b"$3\r\nnew\r\n");
    }

    #[test]
    fn misrouted_steps_are_identified_by_index_not_reply_text() {
        let text = b"-ELSEWHERE another shard has this key\r\n";
        let replies = [&text[..], text, b":1\r\n"].concat();
        let misrouted = Misrouted(vec![1]);
        let mut there = Batch { replies: replies.clone(), misrouted, ..Batch::default() };
        let Answer { flags, mut parts, .. } = there.answer(false, Instant::from_nanos(1));
        assert_eq!(flags, 4 | 8, "release 0.1.0 reads both");
        let mut asked = Batch::default();
        asked.take_answer(flags, &split_ready(&mut parts, usize::MAX)).expect("it reads back");
        assert_eq!(asked.take_misrouted().expect("one is").marks(3), [false, true, false]);
        let mut told = Vec::new();
        asked.take_replies(&mut told);
        assert_eq!(told, replies);
    }

    #[test]
    fn a_write_does_not_pass_for_a_read() {
        let mut batch = Batch::default();
        push(&mut batch, "SET a 1");
        let packed = batch.pack(0);
        let mut bytes = packed.steps.to_vec();
        bytes[0] = 1;
        let forged = ForwardedCommands { steps: Bytes::from(bytes), ..packed };
        assert!(Batch::default().unpack(&forged, None).is_err());
    }

    #[test]
    fn replies_of_a_transaction_come_one_by_one() {
        let mut asked = Batch { split: Some(Vec::new()), ..Batch::default() };
        let mut there = Batch {
            split: Some(vec![5, 9]),
            replies: b"+OK\r\n:1\r\n".to_vec(),
            ..Batch::default()
        };
        let Answer { flags, mut parts, .. } = there.answer(true, Instant::from_nanos(1));
        let payload = split_ready(&mut parts, usize::MAX);
        asked.take_answer(flags, &payload).expect("it reads back");
        assert_eq!(asked.take_parts(), Some(vec![5, 9]));
        let mut broken = Batch { split: Some(Vec::new()), ..Batch::default() };
        broken.take_answer(WATCH_ABORTED, &[]).expect("it reads back");
        assert_eq!(broken.take_parts(), None);
        let mut hostile = Batch { split: Some(Vec::new()), ..Batch::default() };
        assert!(hostile.take_answer(0, &[0xff; 8]).is_err());
    }
}
