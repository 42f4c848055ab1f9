//! Assigns [dedup ids](cairn_protocol::once) to a batch's operations, so that it is safe to retry.

use std::sync::Arc;

use cairn_engine::{SavedOutcome, Touch, encode_recall};
use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::once::{DEDUP_ID_BYTES, DedupId, SenderKind};
use cairn_protocol::op::{OpRef, dedup_id_of, set_dedup_id};
use cairn_protocol::resp::Writer;
use cairn_protocol::slot_map::Unit;
use parking_lot::Mutex;

use super::replies::SentCommand;
use super::{Batch, Source, Step, split_off};

/// An idle sender is discarded if its last timestamp is this far in the future, which means that
/// the clock was set back.
const AHEAD_US: u64 = 10_000_000;
pub(super) const NOT_EXECUTED: &str = "TRYAGAIN the command was not executed: send it again";
/// The "not executed" error for a command whose dedup id came from the client. It cannot be
/// TRYAGAIN: dedup records do not store transient errors, so a delayed attempt could still execute.
const GIVEN_UP: &str = "NOONCE the command was not executed: send it again with a later time";

/// This node's idle senders, each with its last timestamp. Reuse is LIFO, which bounds the dedup
/// records by the peak number of concurrent batches.
#[derive(Clone, Debug, Default)]
pub(crate) struct Senders(Arc<Mutex<Vec<(u64, u64)>>>);

/// A sender id and its batch's timestamp. Returns to the free list on drop.
#[derive(Debug)]
pub(crate) struct Sender {
    free: Senders,
    id: u64,
    time_us: u64,
}

impl Senders {
    /// Takes an idle sender, or creates one with an id from `draw`.
    pub(crate) fn take(&self, now_ms: u64, draw: impl FnOnce() -> u64) -> Sender {
        let now_us = now_ms * 1000;
        let free = self.0.lock().pop().filter(|(_, last_us)| *last_us < now_us + AHEAD_US);
        let (id, last_us) = free.unwrap_or_else(|| (draw(), 0));
        Sender { free: self.clone(), id, time_us: now_us.max(last_us + 1) }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.free.0.lock().push((self.id, self.time_us));
    }
}

impl Batch {
    /// Sets the client's dedup id on the last write.
    #[inline]
    pub fn set_last_dedup_id(&mut self, once: Option<DedupId>) {
        let (Some(once), Some(step)) = (once, self.steps.last_mut()) else { return };
        let start = self.writes.len() - step.len as usize;
        set_dedup_id(&mut self.writes, start, Some(once));
        step.len += DEDUP_ID_BYTES as u32;
        self.has_client_ids = true;
        self.logs_reads |=
            self.commands.last().is_some_and(|it| it.answered_by == AnsweredBy::Read);
    }

    /// Adds the [recall operation](encode_recall) that replaces a client's command.
    pub fn push_recall(&mut self, once: DedupId, instead: SavedOutcome<'_>, unit: (Unit, u64)) {
        let encode = |out: &mut Vec<u8>| encode_recall(out, once, instead, Some(unit));
        self.push_encoded(CommandId::InternalRecall.spec(), encode);
    }

    /// Whether the batch needs [`Batch::assign_dedup_ids`] to be safe to retry. False for a staged
    /// batch, whose operations can no longer be changed.
    pub(crate) fn lacks_dedup_ids(&self) -> bool {
        let is_open = self.sender.is_none() && self.staged.is_none();
        is_open && self.write_count > 0 && self.steps.len() < u16::MAX.into()
    }

    /// Whether it is safe to retry.
    pub fn has_dedup_ids(&self) -> bool {
        self.sender.is_some()
    }

    /// Disables retries, because a replica still holds the batch.
    pub fn abandon(&mut self) {
        self.sender = None;
    }

    /// Assigns dedup ids to operations without one from their client. Reads before the last write
    /// are logged too, since a retry would otherwise see that write.
    pub(crate) fn assign_dedup_ids(&mut self, sender: Sender, always_records_reply: bool) {
        let (time_us, proto, peeks) = (sender.time_us, self.proto, self.touch == Touch::Peek);
        let own = DedupId {
            sender: sender.id,
            time_us,
            proto,
            always_records_reply,
            peeks,
            ..DedupId::default()
        };
        self.sender = Some(sender);
        let count =
            self.steps.iter().rposition(|it| it.source == Source::Write).map_or(0, |at| at + 1);
        // Append the new operations after the old ones, to reuse the buffer.
        let old_bytes = if count == 1 { 0 } else { self.writes.len() };
        let (mut written, mut reads) = (0, &self.reads[..]);
        for (step, part) in self.steps[..count].iter_mut().zip(1..) {
            let mut start = self.writes.len();
            match step.source {
                Source::Write if count == 1 => start = 0,
                Source::Write => {
                    self.writes.extend_from_within(written..written + step.len as usize);
                    written += step.len as usize;
                }
                Source::Read => {
                    self.writes.extend_from_slice(split_off(&mut reads, step.len));
                    (self.write_count, self.logs_reads) = (self.write_count + 1, true);
                }
                Source::Raw | Source::Speculation => continue,
            }
            if dedup_id_of(&self.writes[start..]).is_none_or(|once| once.kind == SenderKind::Node) {
                set_dedup_id(&mut self.writes, start, Some(DedupId { part, ..own }));
            }
            (step.source, step.len) = (Source::Write, (self.writes.len() - start) as u32);
        }
        self.reads.drain(..self.reads.len() - reads.len());
        self.writes.drain(..old_bytes);
    }

    /// Resets the batch for a retry.
    pub fn reset_for_retry(&mut self) {
        self.undo_speculation();
        self.discard_replies();
        self.failed.clear();
        self.split.iter_mut().for_each(Vec::clear);
        self.is_unlogged = false;
        if let Some(sender) = self.sender.take() {
            self.assign_dedup_ids(sender, true);
        }
    }

    /// Whether the batch was rejected without being logged, so that its dedup record was never
    /// checked.
    pub fn is_unlogged(&self) -> bool {
        self.is_unlogged
    }

    /// Builds a recall batch. It fetches this batch's replies if an earlier attempt was executed,
    /// and otherwise prevents all attempts from executing.
    pub fn recall_batch(&mut self) -> Batch {
        let instead = [NOT_EXECUTED, GIVEN_UP].map(|text| {
            let mut reply = Vec::new();
            let mut w = Writer::new(&mut reply, self.proto);
            if self.is_aborted() {
                w.null_array()
            } else {
                w.error_text(text)
            }
            reply
        });
        let Batch { proto, touch, origin, write_count, .. } = *self;
        let mut recall = Batch { proto, touch, origin, write_count, ..Batch::default() };
        (recall.reads, recall.raw) = (self.reads.clone(), self.raw.clone());
        recall.split = (self.split.is_some() || self.is_aborted()).then(Vec::new);
        recall.sender = self.sender.take();
        let mut writes = &self.writes[..];
        for mut step in self.steps.iter().copied() {
            if let Step { source: Source::Write, len, .. } = &mut step {
                let once = dedup_id_of(split_off(&mut writes, *len)).expect("the batch is named");
                let start = recall.writes.len();
                encode_recall(
                    &mut recall.writes,
                    once,
                    SavedOutcome::Reply(proto, &instead[once.kind as usize]),
                    None,
                );
                *len = (recall.writes.len() - start) as u32;
            }
            recall.steps.push(step);
        }
        recall
    }

    /// Takes the replies of a recall batch.
    pub fn take_recalled(&mut self, recall: Batch) {
        self.reset_for_retry();
        (self.replies, self.split, self.deferred) = (recall.replies, recall.split, recall.deferred);
        (self.rest, self.misrouted) = (recall.rest, recall.misrouted);
    }
}

impl SentCommand {
    /// Converts a logged step back to the command that the client sent. A dedup id assigned by a
    /// node is removed, because it is valid in only one shard.
    pub(super) fn of_logged(op: &[u8]) -> SentCommand {
        let mut sent = SentCommand { op: op.to_vec(), writes: true };
        if dedup_id_of(op).is_some_and(|once| once.kind == SenderKind::Node) {
            set_dedup_id(&mut sent.op, 0, None);
            sent.writes = !is_read(&sent.operation());
        }
        sent
    }
}

pub(super) fn is_read(op: &OpRef<'_>) -> bool {
    op.command.spec().answered_by == AnsweredBy::Read
}
