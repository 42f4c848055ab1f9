//! Dry-runs writes that [often change nothing](cairn_engine::may_be_poll), such as polling an empty
//! queue. A batch that changes nothing is answered without a log entry.

use std::iter;
use std::mem;

use cairn_engine::{Engine, OpEnv, Speculation, Touch, may_be_poll};
use cairn_protocol::command::CommandId;
use cairn_protocol::command::blocking::is_null_reply;
use cairn_protocol::ids::Term;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::Writer;

use super::{BatchBody, RecordedReplies, RecordedStep};
use crate::batch::{Batch, Source, Step};
use crate::capacity::leaf_operations;
use crate::waiters::delivery_attempt::DeliveryAttempt;

/// Maximum [effort](Engine::effort) for one batch's speculative execution: a few hundred
/// microseconds.
const EFFORT_BYTES_MAX: u64 = 256 << 10;

impl Batch {
    /// Whether every operation is a poll that could turn out to be a no-op.
    #[inline]
    pub(crate) fn may_be_polls(&self) -> bool {
        self.write_count > 0
            && leaf_operations(operations(&self.writes)).all(|op| may_be_poll(&op))
            && self.staged.is_none()
            && !self.has_deliveries()
            && !self.has_speculation()
            && (self.touch == Touch::Use || !self.logs_reads && !self.has_transaction())
    }

    /// Executes its operations speculatively. Returns true if nothing changed; the batch then holds
    /// only recorded replies, until [`Batch::undo_speculation`].
    pub(crate) fn speculate_polls(&mut self, engine: &mut Engine, at: OpEnv, version: u16) -> bool {
        let mut told = mem::take(&mut self.told);
        let mut effort_bytes = 0;
        let is_unchanged = operations(&self.writes).flatten().all(|op| {
            effort_bytes = engine.effort(&op).saturating_add(effort_bytes);
            // A retry must leave a dedup record, or a delayed earlier attempt could still execute.
            let needs_receipt = op.dedup_id().is_some_and(|once| {
                once.always_records_reply || !engine.is_first_attempt(&once, &at).unwrap_or(false)
            });
            effort_bytes <= EFFORT_BYTES_MAX
                && !needs_receipt
                && self.record_poll(engine, Speculation::new(at, version), &op, &mut told)
        });
        self.told = told;
        if !is_unchanged {
            self.told.clear();
            return false;
        }
        let answered = |step: &Step| match step.source {
            Source::Write => Step { source: Source::Speculation, len: 0, ..*step },
            _ => *step,
        };
        let steps = self.steps.iter().map(answered).collect();
        self.sent = Some(BatchBody {
            steps: mem::replace(&mut self.steps, steps),
            writes: mem::take(&mut self.writes),
            write_count: mem::take(&mut self.write_count),
            inner_count: mem::take(&mut self.inner_count),
            staged: None,
        });
        true
    }

    /// Speculatively executes a command or transaction and records its reply. Returns false if it
    /// needs a log entry.
    fn record_poll(
        &self,
        engine: &mut Engine,
        mut speculation: Speculation,
        op: &OpRef<'_>,
        told: &mut RecordedReplies,
    ) -> bool {
        let RecordedReplies { replies, ends, steps, .. } = told;
        let (start, first) = (replies.len(), ends.len());
        let body = op.argv().get(1).filter(|_| op.command == CommandId::InternalExec);
        let parts = || operations(body.unwrap_or_default()).flatten();
        let counts_exec = body.is_some() && self.split.is_none();
        if counts_exec {
            Writer::new(replies, self.proto).array(parts().count());
        }
        let from = replies.len();
        for part in parts().chain(iter::once(*op).filter(|_| body.is_none())) {
            // On failure, fall back to logging the operation. That path hits the same failure and
            // handles it.
            if !speculation
                .poll(engine, &part, &mut Writer::new(replies, self.proto))
                .unwrap_or(false)
            {
                return false;
            }
            ends.push(replies.len());
        }
        let (ends, effects) = (first..ends.len(), speculation.effects());
        steps.push(RecordedStep { start, from, ends, counts_exec, effects });
        true
    }

    /// Undoes [`Batch::speculate_polls`] and discards its replies.
    pub(crate) fn undo_polls(&mut self) {
        self.undo_speculation();
        self.discard_replies();
        self.failed.clear();
        self.split.iter_mut().for_each(Vec::clear);
    }

    /// Returns the first attempt of a blocking command, if the batch contains nothing else.
    pub(crate) fn first_attempt(&self) -> Option<&DeliveryAttempt> {
        match &self.delivery_attempts[..] {
            [only] if only.is_first && self.steps.is_empty() => Some(only),
            _ => None,
        }
    }

    /// Records that a majority confirmed the leader of `term` after [`Self::first_attempt`]
    /// arrived. Returns false if the batch is something else.
    pub(crate) fn confirm_first_attempt(&mut self, term: Term) -> bool {
        let is_attempt = self.first_attempt().is_some();
        self.delivery_attempts.iter_mut().for_each(|attempt| attempt.confirmed_in = Some(term));
        is_attempt
    }

    /// Whether [`Self::confirm_first_attempt`] was called for `term`.
    pub(crate) fn is_first_attempt_confirmed(&self, term: Term) -> bool {
        self.first_attempt().is_some_and(|attempt| attempt.confirmed_in == Some(term))
    }

    /// Speculatively executes [`Self::first_attempt`]. Returns true if it found no data and changed
    /// nothing.
    pub(crate) fn speculate_attempt(&self, engine: &mut Engine, at: OpEnv, version: u16) -> bool {
        let Some(attempt) = self.first_attempt() else { return false };
        let (op, mut reply) = (attempt.waiter.decoded_op(), Vec::new());
        let mut w = Writer::new(&mut reply, attempt.waiter.proto());
        engine.effort(&op) <= EFFORT_BYTES_MAX
            && Speculation::new(at, version).poll(engine, &op, &mut w).unwrap_or(false)
            && is_null_reply(&reply)
    }

    /// Adds the client of [`Self::first_attempt`] to the wait queue of `term`. Returns false if the
    /// attempt must be logged.
    pub(crate) fn enqueue_unlogged(&mut self, engine: &Engine, term: Term) -> bool {
        let is_queued = self.first_attempt().is_some_and(|it| it.enqueue_unlogged(engine, term));
        if is_queued {
            self.delivery_attempts.clear();
        }
        is_queued
    }
}
