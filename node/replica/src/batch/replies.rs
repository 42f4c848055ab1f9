//! Splits a batch's replies by command, to interleave those of several shards and to resend
//! misrouted commands.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::frame::{replies, reply_end};

use super::{Batch, Misrouted, Source, error_code, split_off};
use crate::pinned_read::PinnedRead;

impl Misrouted {
    /// Returns whether each of `count` steps was misrouted.
    pub fn marks(&self, count: usize) -> Vec<bool> {
        let mut marked = vec![false; count];
        for step in &self.0 {
            if let Some(marked) = marked.get_mut(*step as usize) {
                *marked = true;
            }
        }
        marked
    }
}

/// A command extracted from a batch, for resending to another shard.
#[derive(Clone, Debug)]
pub struct SentCommand {
    /// The encoded operation.
    pub op: Vec<u8>,
    /// Whether the command is logged.
    pub writes: bool,
}

impl SentCommand {
    /// Decodes the operation.
    pub fn operation(&self) -> OpRef<'_> {
        OpRef::decode(&self.op).expect("encode_op and OpRef::decode agree")
    }
}

/// A command that was executed.
#[derive(Clone, Copy, Debug)]
pub struct ExecutedCommand<'a> {
    /// Its command table entry.
    pub spec: &'static Spec,
    /// The command's arguments.
    pub argv: Argv<'a>,
    /// The size of the reply.
    pub reply_bytes: usize,
}

impl<'a> From<OpRef<'a>> for ExecutedCommand<'a> {
    fn from(op: OpRef<'a>) -> ExecutedCommand<'a> {
        ExecutedCommand { spec: op.command.spec(), argv: op.argv(), reply_bytes: 0 }
    }
}

/// A cursor over concatenated replies.
struct Replies<'a>(&'a [u8]);

impl<'a> Replies<'a> {
    /// Takes the next reply; nothing if `is_none`.
    fn take(&mut self, is_none: bool) -> &'a [u8] {
        if is_none {
            return &[];
        }
        // The last reply may be incomplete, because another node still holds the rest.
        let end = reply_end(self.0).unwrap_or(self.0.len());
        self.0.split_off(..end).unwrap_or_default()
    }

    /// Skips a transaction's array header. Returns false if its reply is a single error.
    fn enter(&mut self) -> bool {
        let head = memchr::memchr(b'\n', self.0).filter(|_| self.0.starts_with(b"*"));
        self.0 = &self.0[head.map_or(0, |end| end + 1)..];
        head.is_some()
    }
}

impl Batch {
    /// Returns the size of the replies available so far.
    pub fn reply_bytes(&self) -> usize {
        self.replies.len()
    }

    /// Returns the executed commands, with transactions flattened. Omits commands with staged
    /// arguments and deferred reads. Meant for the few batches that are observed.
    pub fn executed_commands(&self) -> Vec<ExecutedCommand<'_>> {
        let ran = self.replies_by_operation().into_iter();
        ran.filter(|(op, _)| !op.has_staged() && op.command != CommandId::InternalExec)
            .map(|(op, it)| ExecutedCommand { reply_bytes: it.len(), ..ExecutedCommand::from(op) })
            .collect()
    }

    /// Returns the failures that [`Self::failed`] lacks because another node executed the batch.
    pub fn remote_failures(&self) -> Vec<(&'static Spec, String)> {
        // Most batches have no line that could be an error, and need not be parsed.
        let starts_line = |at: usize| at == 0 || self.replies[at - 1] == b'\n';
        if !(self.is_answered_remotely
            && self.failed.is_empty()
            && memchr::memchr_iter(b'-', &self.replies).any(starts_line))
        {
            return Vec::new();
        }
        let failures = self.replies_by_operation().into_iter().filter_map(|(op, reply)| {
            let is_exec = op.command == CommandId::InternalExec;
            let command = if is_exec { CommandId::Exec } else { op.command };
            Some((command.spec(), error_code(reply)?.into_owned()))
        });
        failures.collect()
    }

    /// Pairs operations with their replies. A transaction's commands take its place, and it follows
    /// them only if it failed as a whole.
    fn replies_by_operation(&self) -> Vec<(OpRef<'_>, &[u8])> {
        let (steps, mut writes) = self.as_sent();
        let (mut reads, mut replies) = (&self.reads[..], Replies(&self.replies));
        let mut deferred_reads = self.deferred.iter().peekable();
        let mut ran = Vec::new();
        for step in steps {
            let bytes = match step.source {
                Source::Write | Source::Speculation => split_off(&mut writes, step.len),
                Source::Read => split_off(&mut reads, step.len),
                Source::Raw => {
                    replies.take(step.silent);
                    continue;
                }
            };
            let at = self.replies.len() - replies.0.len();
            let is_this =
                |next: &&(usize, PinnedRead)| next.0 == at && next.1.silent == step.silent;
            let op = OpRef::decode(bytes).expect("encode_op and OpRef::decode agree");
            if super::dedup_ids::is_read(&op) && deferred_reads.next_if(is_this).is_some() {
                continue;
            }
            let inner = match op.command {
                CommandId::InternalExec => op.argv().get(1),
                CommandId::InternalAs => op.argv().get(2),
                _ => None,
            };
            let Some(inner) = inner else {
                ran.push((op, replies.take(step.silent)));
                continue;
            };
            let is_exec = op.command == CommandId::InternalExec && self.split.is_none();
            let is_one_error = is_exec && !step.silent && !replies.enter();
            let is_none = step.silent || is_one_error;
            ran.extend(operations(inner).flatten().map(|op| (op, replies.take(is_none))));
            if is_one_error {
                ran.push((op, replies.take(false)));
            }
        }
        ran
    }

    /// Returns the number of steps, including precomputed replies.
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// Whether some commands were not executed because another shard owns their keys.
    pub fn is_misrouted(&self) -> bool {
        self.misrouted != Misrouted::default()
    }

    /// Answers all commands as a shard would that owns none of their keys.
    pub fn fail_as_misrouted(&mut self) {
        self.fail(&WireError::WrongShard.text());
        let commands = (0..).zip(&self.steps).filter(|(_, step)| step.source != Source::Raw);
        self.misrouted = Misrouted(commands.map(|(at, _)| at).collect());
    }

    /// Takes the misrouted steps, if any.
    pub fn take_misrouted(&mut self) -> Option<Misrouted> {
        self.is_misrouted().then(|| std::mem::take(&mut self.misrouted))
    }

    /// Returns, for each step, whether its reply is suppressed.
    pub fn silent_steps(&self) -> Vec<bool> {
        self.steps.iter().map(|step| step.silent).collect()
    }

    /// Returns the client's command for each step; `None` for a precomputed reply.
    pub fn sent(&self) -> Vec<Option<SentCommand>> {
        let (steps, mut writes) = self.as_sent();
        let (mut reads, mut sent) = (&self.reads[..], Vec::with_capacity(steps.len()));
        for step in steps {
            sent.push(match step.source {
                Source::Raw => None,
                Source::Read => Some(SentCommand {
                    op: split_off(&mut reads, step.len).to_vec(),
                    writes: false,
                }),
                Source::Write | Source::Speculation => {
                    Some(SentCommand::of_logged(split_off(&mut writes, step.len)))
                }
            });
        }
        sent
    }

    /// Whether the client gave any command a dedup id.
    pub fn has_client_ids(&self) -> bool {
        self.has_client_ids
    }

    /// Returns the concatenated operations of its writes and reads.
    pub fn operations_in_order(&self) -> Vec<u8> {
        let (mut writes, mut reads) = (&self.writes[..], &self.reads[..]);
        let mut all = Vec::with_capacity(writes.len() + reads.len());
        for step in self.steps.iter().filter(|step| step.source != Source::Raw) {
            let from = if step.source == Source::Read { &mut reads } else { &mut writes };
            all.extend_from_slice(split_off(from, step.len));
        }
        all
    }

    /// Answers the batch, given the replies to [`Self::operations_in_order`]. Returns `None` if
    /// some are missing.
    pub fn set_replies(&mut self, all: &[u8]) -> Option<()> {
        let (mut raw, mut each) = (&self.raw[..], self.commands.iter().zip(replies(all)));
        for step in &self.steps {
            let reply = match step.source {
                Source::Raw => split_off(&mut raw, step.len),
                _ => {
                    let (spec, reply) = each.next()?;
                    self.failed.extend(error_code(reply).map(|code| (*spec, code.into_owned())));
                    reply
                }
            };
            if !step.silent {
                self.replies.extend_from_slice(reply);
            }
        }
        Some(())
    }

    /// Adds a command that was first sent to another shard.
    pub fn push_again(&mut self, sent: &SentCommand) {
        // Decode it like a forwarded step, which derives the batch's flags.
        let len = u32::try_from(sent.op.len()).expect("a step is bounded");
        let unpacked = self.unpack_step(u8::from(!sent.writes), len, &sent.op);
        debug_assert!(unpacked.is_ok(), "this node has packed it");
    }
}

/// Returns the end offset of each step's reply; a silent step has an empty one. `None` if the
/// counts differ.
pub fn ends(replies: &[u8], silent: &[bool]) -> Option<Vec<usize>> {
    let mut end = 0;
    let ends: Option<Vec<usize>> = silent
        .iter()
        .map(|is_silent| {
            if !is_silent {
                end += reply_end(replies.get(end..)?)?;
            }
            Some(end)
        })
        .collect();
    ends.filter(|_| end == replies.len())
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;
    use cairn_protocol::op::encode_op;

    use super::*;

    #[test]
    fn each_command_has_the_bytes_of_its_own_reply() {
        let mut batch = Batch::default();
        let words = |text: &'static str| text.split(' ').map(str::as_bytes).collect::<Vec<_>>();
        let push = |batch: &mut Batch, text, silent| {
            let words = words(text);
            let argv = Argv::from(&words[..]);
            let spec = resolve(argv).expect("a command");
            match spec.is_write() {
                true => batch.push_write(spec, 0, argv, silent),
                false => batch.push_read(spec, 0, argv, silent),
            }
        };
        push(&mut batch, "SET a 1", false);
        push(&mut batch, "SET b 1", true);
        batch.push_reply(false, |out| out.extend_from_slice(b"+PONG\r\n"));
        push(&mut batch, "GET a", false);
        let (mut body, spec) = (Vec::new(), CommandId::Incr.spec());
        (0..2).for_each(|_| encode_op(&mut body, spec.id, 0, Argv::from(&words("INCR a")[..])));
        batch.push_exec(&body, &[spec; 2], false);
        push(&mut batch, "GET b", false);
        let bytes = |batch: &Batch| {
            batch
                .executed_commands()
                .iter()
                .map(|ran| (ran.spec.name, ran.reply_bytes))
                .collect::<Vec<_>>()
        };
        batch.replies = b"+OK\r\n+PONG\r\n$1\r\n1\r\n*2\r\n:2\r\n:10\r\n$-1\r\n".to_vec();
        let mut wanted =
            vec![("set", 5), ("set", 0), ("get", 7), ("incr", 4), ("incr", 5), ("get", 5)];
        assert_eq!(bytes(&batch), wanted);
        // A rejected transaction has a single error reply.
        batch.replies = b"+OK\r\n+PONG\r\n$1\r\n1\r\n-BUSY no\r\n$-1\r\n".to_vec();
        (wanted[3].1, wanted[4].1) = (0, 0);
        assert_eq!(bytes(&batch), wanted);
    }
}
