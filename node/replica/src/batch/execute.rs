//! Applies a committed batch: runs its steps in order, prefetching their keys.

use arrayvec::ArrayVec;
use cairn_engine::{
    ApplyError, Effects, Engine, EntryApplier, Fatal, Member, OpEnv, PREFETCH_WINDOW, Prefetch,
    ReplyParts, Touch, fetch_members, member_of,
};
use cairn_host::buffer_budget::BUFFERS;
use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::Writer;
use cairn_protocol::slot::SlotId;
use cairn_store::{Db, Key};

use super::{
    Batch, REPLY_BYTES, Source, Step, error_code, first_key, is_long, seed_of_read, split_off,
};
use crate::pinned_read::{PinnedRead, PinnedRoot};
use crate::write_guard::WriteGuard;

/// Progress through a batch, from which it resumes after a failed operation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchProgress {
    steps: usize,
    /// Number of commands in the completed steps.
    commands: usize,
    /// Number of completed steps that had a speculation.
    answers: usize,
    /// Completed delivery attempts, and completed operations of the next one.
    delivery_attempts: (usize, usize),
}

/// The unconsumed part of each of a batch's buffers.
struct RemainingBytes<'a> {
    writes: &'a [u8],
    reads: &'a [u8],
    raw: &'a [u8],
}

impl<'a> RemainingBytes<'a> {
    #[inline]
    fn take(&mut self, step: &Step) -> &'a [u8] {
        let bytes = match step.source {
            Source::Write | Source::Speculation => &mut self.writes,
            Source::Read => &mut self.reads,
            Source::Raw => &mut self.raw,
        };
        split_off(bytes, step.len)
    }
}

impl Batch {
    /// Returns its encoded writes, followed by its reads.
    pub(crate) fn copy_operations(&self) -> Vec<u8> {
        [&self.writes[..], &self.reads[..]].concat()
    }

    /// Applies the batch from `done` on; its operations must be the entry's next. Writes are read
    /// from `copy`, if given.
    ///
    /// A slow read, or one after many reply bytes, is pinned at this point and left to
    /// [`Batch::take_deferred`].
    ///
    /// # Errors
    /// As [`EntryApplier::next`]. Earlier replies are kept. The caller applies the batch again, or
    /// fails it with [`Batch::fail`].
    pub(crate) fn apply(
        &mut self,
        turn: &mut WriteGuard<'_>,
        applying: &mut EntryApplier,
        done: &mut BatchProgress,
        copy: Option<&[u8]>,
    ) -> Result<(), ApplyError> {
        debug_assert!(copy.is_none_or(|copy| copy == self.writes));
        turn.engine().watches().set_origin(self.origin);
        // Move the buffers out, so that the steps can borrow them while the batch is mutated.
        let bytes = [&mut self.writes, &mut self.reads, &mut self.raw].map(std::mem::take);
        let left =
            RemainingBytes { writes: copy.unwrap_or(&bytes[0]), reads: &bytes[1], raw: &bytes[2] };
        let applied = self.apply_steps(turn, applying, done, left);
        [self.writes, self.reads, self.raw] = bytes;
        turn.engine().watches().set_origin(0);
        applied
    }

    fn apply_steps(
        &mut self,
        turn: &mut WriteGuard<'_>,
        applying: &mut EntryApplier,
        done: &mut BatchProgress,
        mut left: RemainingBytes<'_>,
    ) -> Result<(), ApplyError> {
        for step in &self.steps[..done.steps] {
            left.take(step);
        }
        self.apply_deliveries(turn, applying, done)?;
        while done.steps < self.steps.len() {
            let steps = &self.steps[done.steps..self.steps.len().min(done.steps + PREFETCH_WINDOW)];
            let mut located = ArrayVec::<_, PREFETCH_WINDOW>::new();
            let mut keys = Prefetch::default();
            for step in steps {
                let (engine, bytes) = (turn.engine(), left.take(step));
                let at = match step.source {
                    Source::Raw => Located::Raw(bytes),
                    Source::Speculation if bytes.is_empty() || self.told.is_kept => {
                        Located::Raw(bytes)
                    }
                    _ => Located::operation_at(engine, bytes, self.located.take()),
                };
                keys.extend(at.key());
                located.push(at);
            }
            if located.len() > 1 {
                let engine = turn.engine();
                keys.fetch(engine.store().view(), engine.recency());
                fetch_members(engine.store().view(), located.iter().filter_map(Located::member));
            }
            for located in &located {
                let (step, start) = (self.steps[done.steps], self.replies.len());
                match located {
                    _ if step.source == Source::Speculation => {
                        self.apply_speculation_step(turn, applying, done, (step, located))?;
                    }
                    Located::Raw(reply) => self.replies.extend_from_slice(reply),
                    Located::Operation(op, _)
                        if op.command == CommandId::InternalExec || self.split.is_some() =>
                    {
                        self.apply_transaction(turn.engine(), applying, done, op)?;
                    }
                    Located::Operation(op, key) => {
                        self.apply_command(turn.engine(), applying, done, (step, op, *key))?;
                        turn.after_operation(op.command.spec(), step.len as usize);
                    }
                }
                if step.silent {
                    self.replies.truncate(start);
                }
                done.steps += 1;
                self.apply_deliveries(turn, applying, done)?;
            }
        }
        Ok(())
    }

    /// Executes the delivery attempts that follow the completed steps.
    #[inline]
    fn apply_deliveries(
        &mut self,
        turn: &mut WriteGuard<'_>,
        applying: &mut EntryApplier,
        done: &mut BatchProgress,
    ) -> Result<(), ApplyError> {
        let (given, ops) = &mut done.delivery_attempts;
        while let Some(next) =
            self.delivery_attempts.get(*given).filter(|next| next.behind == done.steps)
        {
            self.effects += next.apply(turn, applying, ops)?;
            (*given, *ops) = (*given + 1, 0);
        }
        Ok(())
    }

    #[inline]
    fn apply_command(
        &mut self,
        engine: &mut Engine,
        applying: &mut EntryApplier,
        done: &mut BatchProgress,
        (step, op, key): (Step, &OpRef<'_>, Option<Key<'_>>),
    ) -> Result<(), ApplyError> {
        let (start, at) = (self.replies.len(), applying.at());
        let at = OpEnv { seed: seed_of_read(at.seed, done.steps + 1), ..at };
        let mut writer = Writer::new(&mut self.replies, self.proto);
        let effects = match step.source {
            Source::Read
                if start >= REPLY_BYTES.min(BUFFERS.chunk_bytes()) && !lacks(engine, op) =>
            {
                Effects { deferred: true, ..Effects::default() }
            }
            Source::Read => read(engine, op, key, self.touch, &at, &mut writer)?,
            _ => applying.next(engine, op, key, &mut writer)?,
        };
        if effects.deferred {
            let command = (op.command.spec(), op.db, op.argv());
            let pinned = PinnedRoot::of(engine).touching(self.touch);
            let read = PinnedRead::new(pinned, command, at, self.proto, step.silent);
            self.deferred.push((start, read));
        } else {
            self.effects += effects;
        }
        if effects.misrouted > 0 {
            self.misrouted.add(done.steps);
        }
        if let (Some(spec), Some(code)) =
            (self.commands.get(done.commands), error_code(&self.replies[start..]))
        {
            self.failed.push((spec, code.into_owned()));
        }
        done.commands += 1;
        Ok(())
    }

    fn apply_transaction(
        &mut self,
        engine: &mut Engine,
        applying: &mut EntryApplier,
        done: &mut BatchProgress,
        op: &OpRef<'_>,
    ) -> Result<(), ApplyError> {
        let Batch { replies, split, failed, commands, .. } = self;
        let (is_array, failed_before, mut count) = (split.is_none(), failed.len(), 0);
        let mut answered = |reply: &[u8], end: usize| {
            if let (Some(spec), Some(code)) =
                (commands.get(done.commands + count), error_code(reply))
            {
                failed.push((spec, code.into_owned()));
            }
            split.iter_mut().for_each(|ends| ends.push(end));
            count += 1;
        };
        let parts = Some(ReplyParts { is_array, answered: &mut answered });
        let applied =
            applying.next_in_parts(engine, op, None, &mut Writer::new(replies, self.proto), parts);
        let effects = applied.inspect_err(|_| {
            failed.truncate(failed_before);
            split.iter_mut().for_each(Vec::clear);
        })?;
        if count == 0 {
            // A single error may replace the whole transaction.
            count = operations(op.argv().get(1).unwrap_or_default()).count();
            (effects.misrouted > 0).then(|| self.misrouted.add(done.steps));
        }
        self.effects += effects;
        // EXEC itself counts as a command if the reply is an array.
        done.commands += count + usize::from(is_array);
        Ok(())
    }

    /// Applies the writes of a script's speculation, and emits the recorded reply.
    fn apply_speculation_step(
        &mut self,
        turn: &mut WriteGuard<'_>,
        applying: &mut EntryApplier,
        done: &mut BatchProgress,
        (step, located): (Step, &Located<'_>),
    ) -> Result<(), ApplyError> {
        let mut refusal = applying.cascading_abort_error(turn.engine());
        match located {
            Located::Operation(op, _) => {
                refusal = applying.abort_error(turn.engine(), op);
                let effects = applying.next(turn.engine(), op, None, &mut Writer::suppressed())?;
                turn.after_operation(op.command.spec(), step.len as usize);
                // Its keys may have migrated since the speculation.
                refusal = refusal.or((effects.misrouted > 0).then_some(WireError::WrongShard));
            }
            Located::Raw([]) => {}
            Located::Raw(_) => applying.skip_kept(),
        }
        let (start, answer) = (self.replies.len(), self.told.answer(done.answers));
        let mut commands = self.commands.get(done.commands..).unwrap_or_default().iter();
        let told =
            answer.emit(&mut self.replies, self.split.as_mut(), &mut commands, &mut self.failed);
        (done.commands, done.answers) = (self.commands.len() - commands.len(), done.answers + 1);
        self.effects += told;
        if told.misrouted > 0 || refusal.as_ref().is_some_and(WireError::is_wrong_shard) {
            self.misrouted.add(done.steps);
        }
        if let Some(refusal) = refusal {
            self.replies.truncate(start);
            self.split.iter_mut().for_each(Vec::clear);
            Writer::new(&mut self.replies, self.proto).error(&refusal);
        }
        Ok(())
    }
}

/// Whether another shard owns any of an operation's keys.
pub(super) fn lacks(engine: &Engine, op: &OpRef<'_>) -> bool {
    engine.is_misrouted(op.command.spec(), Db(op.db), op.argv())
}

/// Answers a read inline, or defers it.
pub(super) fn read(
    engine: &Engine,
    op: &OpRef<'_>,
    key: Option<Key<'_>>,
    touch: Touch,
    at: &OpEnv,
    w: &mut Writer<'_>,
) -> Result<Effects, Fatal> {
    if is_long(op.command.spec()) && !lacks(engine, op) {
        return Ok(Effects { deferred: true, ..Effects::default() });
    }
    engine.read_or_defer(op.command.spec(), Db(op.db), op.argv(), key, touch, at, w)
}

/// A decoded step, with its hashed key.
#[derive(Clone, Copy)]
pub(super) enum Located<'a> {
    Raw(&'a [u8]),
    Operation(OpRef<'a>, Option<Key<'a>>),
}

impl<'a> Located<'a> {
    pub(super) fn operation(engine: &Engine, bytes: &'a [u8]) -> Located<'a> {
        Located::operation_at(engine, bytes, None)
    }

    /// Decodes an operation, reusing its key's slot and hash if `known`.
    #[inline(always)]
    fn operation_at(engine: &Engine, bytes: &'a [u8], known: Option<(SlotId, u64)>) -> Located<'a> {
        let op = OpRef::decode(bytes).expect("encode_op and OpRef::decode agree");
        let key = first_key(op.command.spec(), op.argv()).map(|bytes| match known {
            Some((slot, hash)) => Key { bytes, slot, hash },
            None => engine.hash(bytes),
        });
        Located::Operation(op, key)
    }

    /// Returns the collection member that it accesses.
    pub(super) fn member(&self) -> Option<Member<'a>> {
        let Located::Operation(op, Some(key)) = self else { return None };
        member_of(op.command.spec(), op.argv(), (Db(op.db), *key))
    }

    pub(super) fn key(&self) -> Option<(Db, Key<'a>)> {
        match self {
            Located::Operation(op, Some(key)) => Some((Db(op.db), *key)),
            _ => None,
        }
    }
}
