//! Executes a batch, once what it writes is agreed on: its steps in order, their keys fetched ahead.

use cairn_engine::{
    At, Effects, Engine, Fatal, Member, Prefetch, Sequence, Touch, Transaction, WINDOW,
    fetch_members, member_of,
};
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Proto;
use cairn_protocol::resp::Writer;
use cairn_protocol::slot::SlotId;
use cairn_store::{Db, Key};

use super::{Batch, REPLY_BYTES, Source, error_code, first_key, is_long, seed_of_read, split_off};
use crate::shard::pinned_read::{PinnedRead, PinnedRoot};
use crate::shard::write_guard::WriteGuard;

impl Batch {
    /// Applies the batch; its operations are the next ones of the entry.
    ///
    /// # Errors
    /// When the store is damaged or its medium fails: the replica must stop. Replies up to there
    /// are in place; whoever stops the replica answers the rest with [`Batch::fail`].
    ///
    /// A read that takes long, or comes after many bytes of replies, is left to
    /// [`Batch::take_deferred`], on the root of this moment.
    pub(crate) fn apply(
        &mut self,
        turn: &mut WriteGuard<'_>,
        sequence: &mut Sequence,
    ) -> Result<(), Fatal> {
        let At { now_ms, seed } = sequence.at();
        turn.engine().watches().set_origin(self.origin);
        let Batch { steps, writes, reads, raw, replies, split, hand_overs, elsewhere, .. } = self;
        let (mut writes, mut reads, mut raw) =
            (writes.as_slice(), reads.as_slice(), raw.as_slice());
        let mut answers = self.told.answers();
        let (mut commands, mut number) = (self.commands.iter(), 0);
        let mut given = hand_overs.iter().peekable();
        while let Some(next) = given.next_if(|next| next.behind == 0) {
            self.effects += next.apply(turn, sequence)?;
        }
        for steps in steps.chunks(WINDOW) {
            let mut located = [Located::Raw(&[]); WINDOW];
            let mut keys = Prefetch::default();
            for (step, at) in steps.iter().zip(&mut located) {
                let engine = turn.engine();
                *at = match step.source {
                    Source::Raw => Located::Raw(split_off(&mut raw, step.len)),
                    Source::Write => {
                        let known = self.located.take();
                        Located::operation_at(engine, split_off(&mut writes, step.len), known)
                    }
                    Source::Rehearsed if step.len == 0 || self.told.is_kept => Located::Raw(&[]),
                    Source::Rehearsed => {
                        Located::operation(engine, split_off(&mut writes, step.len))
                    }
                    Source::Read => Located::operation(engine, split_off(&mut reads, step.len)),
                };
                keys.extend(at.key());
            }
            keys.fetch(turn.engine());
            fetch_members(turn.engine(), located.iter().filter_map(Located::member));
            for (step, located) in steps.iter().zip(located) {
                let start = replies.len();
                number += 1;
                let at = match step.source {
                    Source::Read => At { now_ms, seed: seed_of_read(seed, number) },
                    _ => sequence.at(),
                };
                match located {
                    _ if step.source == Source::Rehearsed => {
                        let mut has_gone = false;
                        if let Located::Operation(op, _) = located {
                            let applied =
                                turn.engine().apply(&op, &at, &mut Writer::suppressed())?;
                            turn.ran(op.command.spec(), step.len as usize);
                            sequence.pass();
                            has_gone = applied.elsewhere > 0;
                        }
                        let answer = answers.next().expect("one for each such step");
                        let ends = split.as_mut();
                        let told = answer.give(replies, ends, &mut commands, &mut self.failed);
                        self.effects += told;
                        if has_gone || told.elsewhere > 0 {
                            elsewhere.add(number - 1);
                        }
                        if has_gone {
                            // Since it was rehearsed its keys have gone to another shard.
                            replies.truncate(start);
                            split.iter_mut().for_each(Vec::clear);
                            Writer::new(replies, self.proto).error(&WireError::Elsewhere);
                        }
                    }
                    Located::Raw(reply) => replies.extend_from_slice(reply),
                    Located::Operation(op, _) if op.command == CommandId::InternalExec => {
                        let parts = Transaction::new(&op, &at)?;
                        let own = usize::from(split.is_none());
                        if turn.engine().begin_exec(&op) {
                            if own > 0 {
                                Writer::new(replies, self.proto).array(parts.len());
                            }
                            let to = Parts {
                                proto: self.proto,
                                replies,
                                ends: split.as_mut(),
                                commands: &mut commands,
                                failed: &mut self.failed,
                            };
                            self.effects += to.run(turn.engine(), parts)?;
                            turn.engine().end_exec();
                            // EXEC itself.
                            commands.by_ref().take(own).for_each(drop);
                        } else {
                            // One error stands for the whole of it.
                            Writer::new(replies, self.proto).error(&WireError::Elsewhere);
                            elsewhere.add(number - 1);
                            commands.by_ref().take(parts.len() + own).for_each(drop);
                        }
                    }
                    Located::Operation(op, key) => {
                        let engine = turn.engine();
                        let mut writer = Writer::new(replies, self.proto);
                        let effects = match step.source {
                            Source::Read if start >= REPLY_BYTES && !lacks(engine, &op) => {
                                Effects { deferred: true, ..Effects::default() }
                            }
                            Source::Read => read(engine, &op, key, self.touch, &at, &mut writer)?,
                            _ => engine.apply_hashed(&op, key, &at, &mut writer)?,
                        };
                        if effects.deferred {
                            let command = (op.command.spec(), op.db, op.argv());
                            let pinned = PinnedRoot::of(engine).touching(self.touch);
                            let read =
                                PinnedRead::new(pinned, command, at, self.proto, step.silent);
                            self.deferred.push((start, read));
                        } else {
                            self.effects += effects;
                        }
                        if effects.elsewhere > 0 {
                            elsewhere.add(number - 1);
                        }
                        let spec = commands.next();
                        if let (Some(spec), Some(code)) = (spec, error_code(&replies[start..])) {
                            self.failed.push((spec, code.into_owned()));
                        }
                        turn.ran(op.command.spec(), step.len as usize);
                    }
                }
                if step.source == Source::Write {
                    sequence.pass();
                }
                if step.silent {
                    replies.truncate(start);
                }
                while let Some(next) = given.next_if(|next| next.behind == number) {
                    self.effects += next.apply(turn, sequence)?;
                }
            }
        }
        turn.engine().watches().set_origin(0);
        Ok(())
    }
}

/// Where the replies of a transaction's operations go.
struct Parts<'a, 'c> {
    proto: Proto,
    replies: &'a mut Vec<u8>,
    ends: Option<&'a mut Vec<usize>>,
    commands: &'a mut std::slice::Iter<'c, &'static Spec>,
    failed: &'a mut Vec<(&'static Spec, String)>,
}

impl Parts<'_, '_> {
    /// Executes all operations under the hold that there is.
    fn run(mut self, engine: &mut Engine, mut parts: Transaction<'_>) -> Result<Effects, Fatal> {
        let mut effects = Effects::default();
        loop {
            let mut window = [None; WINDOW];
            let mut keys = Prefetch::default();
            for (slot, (op, at)) in window.iter_mut().zip(&mut parts) {
                let key = first_key(op.command.spec(), op.argv()).map(|key| engine.hash(key));
                keys.extend(key.map(|key| (Db(op.db), key)));
                *slot = Some((op, at, key));
            }
            keys.fetch(engine);
            for (op, at, key) in window.into_iter().map_while(|slot| slot) {
                effects += self.run_one(engine, &op, &at, key)?;
            }
            if parts.len() == 0 {
                return Ok(effects);
            }
        }
    }

    fn run_one(
        &mut self,
        engine: &mut Engine,
        op: &OpRef<'_>,
        at: &At,
        key: Option<Key<'_>>,
    ) -> Result<Effects, Fatal> {
        let start = self.replies.len();
        let mut writer = Writer::new(self.replies, self.proto);
        let effects = engine.apply_hashed(op, key, at, &mut writer)?;
        if let (Some(spec), Some(code)) = (self.commands.next(), error_code(&self.replies[start..]))
        {
            self.failed.push((spec, code.into_owned()));
        }
        if let Some(ends) = &mut self.ends {
            ends.push(self.replies.len());
        }
        Ok(effects)
    }
}

/// Whether another shard has keys of an operation.
pub(super) fn lacks(engine: &Engine, op: &OpRef<'_>) -> bool {
    engine.lacks(op.command.spec(), Db(op.db), op.argv())
}

/// Answers a read in place, or puts it off.
pub(super) fn read(
    engine: &Engine,
    op: &OpRef<'_>,
    key: Option<Key<'_>>,
    touch: Touch,
    at: &At,
    w: &mut Writer<'_>,
) -> Result<Effects, Fatal> {
    if is_long(op.command.spec()) && !lacks(engine, op) {
        return Ok(Effects { deferred: true, ..Effects::default() });
    }
    engine.read_or_defer(op.command.spec(), Db(op.db), op.argv(), key, touch, at, w)
}

/// A step's bytes, and what was found in them.
#[derive(Clone, Copy)]
pub(super) enum Located<'a> {
    Raw(&'a [u8]),
    Operation(OpRef<'a>, Option<Key<'a>>),
}

impl<'a> Located<'a> {
    pub(super) fn operation(engine: &Engine, bytes: &'a [u8]) -> Located<'a> {
        Located::operation_at(engine, bytes, None)
    }

    /// The same, where slot and hash of its key may be `known`.
    fn operation_at(engine: &Engine, bytes: &'a [u8], known: Option<(SlotId, u64)>) -> Located<'a> {
        let op = OpRef::decode(bytes).expect("encode_op and OpRef::decode agree");
        let key = first_key(op.command.spec(), op.argv()).map(|bytes| match known {
            Some((slot, hash)) => Key { bytes, slot, hash },
            None => engine.hash(bytes),
        });
        Located::Operation(op, key)
    }

    /// The member that it is about.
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
