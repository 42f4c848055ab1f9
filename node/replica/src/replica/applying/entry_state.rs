//! State of an entry being applied: the source of its operations and the progress so far. It can
//! resume at a failed operation.

use std::sync::Arc;

use cairn_engine::{
    ApplyError, Engine, EntryApplier, Fatal, LOST_STAGE, OpExecutor, PREFETCH_WINDOW, Prefetch,
    StageChunk, apply_entry,
};
use cairn_host::metrics::Counter;
use cairn_protocol::checksum::{ChecksummedBytes, Checksums};
use cairn_protocol::op::{EntryRef as Operations, OpRef};
use cairn_protocol::resp::{Proto, Writer};
use cairn_store::{GarbageMark, Key};

use crate::batch::{BatchProgress, Submission};
use crate::replica::Replica;
use crate::replica::in_flight::InFlight;
use crate::waiters::Waiters;
use crate::waiters::delivery_attempt::{self, DeliveryHeader};
use crate::write_guard::WriteGuard;

/// An entry that is being applied.
pub(crate) struct EntryRun<'p> {
    pub(crate) applying: EntryApplier,
    pub(crate) source: EntrySource<'p>,
    /// Operations and bytes applied so far, for scheduling checkpoints.
    pub(crate) size: (u64, u64),
    /// The start of the entry, if work began before its first operation.
    pub(crate) garbage_mark: Option<GarbageMark>,
    /// Readers use a read snapshot while the entry is applied.
    pub(crate) is_long: bool,
}

/// Source of an entry's operations.
pub(crate) enum EntrySource<'p> {
    /// Locally proposed batches that await replies.
    Local(LocalBatches),
    /// The payload of an entry from another node or an earlier run.
    Remote(ChecksummedBytes, Option<DeliveryHeader>),
    /// A chunk in a connection's buffer, with its checksums and reply buffer.
    Chunk(StageChunk<'p>, Arc<Checksums>, Vec<u8>),
}

/// The batches of an entry proposed by this node.
pub(crate) struct LocalBatches {
    pub(super) entry: InFlight,
    /// Number of batches applied, and progress within the next.
    done: (usize, BatchProgress),
    /// Whether the staged operations existed at the start of the entry.
    has_staged: Option<bool>,
}

impl EntrySource<'_> {
    pub(crate) fn own(entry: InFlight) -> EntrySource<'static> {
        EntrySource::Local(LocalBatches { entry, done: Default::default(), has_staged: None })
    }

    /// Returns the checksums of the large values that this source keeps alive.
    pub(super) fn checksums(&self) -> Option<&Arc<Checksums>> {
        match self {
            EntrySource::Local(own) => own.entry.large_values.as_ref()?.payload.chunks(),
            EntrySource::Remote(payload, _) => payload.chunks(),
            EntrySource::Chunk(_, checksums, _) => Some(checksums),
        }
    }
}

impl<'p> EntryRun<'p> {
    pub(crate) fn new(applying: EntryApplier, source: EntrySource<'p>) -> EntryRun<'p> {
        EntryRun { applying, source, size: (0, 0), garbage_mark: None, is_long: false }
    }

    /// Executes the remaining operations.
    pub(super) fn execute(
        &mut self,
        replica: &Replica,
        guard: &mut WriteGuard<'_>,
    ) -> Result<(), ApplyError> {
        let applying = &mut self.applying;
        match &mut self.source {
            EntrySource::Local(own) => {
                return own.execute(replica, guard, applying, &mut self.size);
            }
            EntrySource::Remote(payload, next_for) => {
                let operations = Operations::decode(payload).map_err(ApplyError::Corrupt)?;
                let count = operations.header().count;
                let (waiters, each_bytes) =
                    (&*replica.waiters, payload.len() / count.max(1) as usize);
                let mut following = RemoteApplier { guard, waiters, next_for, each_bytes };
                apply_entry(&mut following, &operations, applying, None)?;
                self.size = (count.into(), payload.len() as u64);
            }
            EntrySource::Chunk(chunk, _, reply) => {
                let mut w = Writer::new(reply, Proto::Resp2);
                chunk.with_op(|op| applying.next(guard.engine(), op, None, &mut w))?;
                self.size = (1, chunk.bytes.len() as u64);
            }
        }
        guard.lap();
        Ok(())
    }

    /// Returns whether any of the entry's transactions may hold script writes.
    pub(super) fn may_have_scripts(&self) -> bool {
        let EntrySource::Local(own) = &self.source else { return true };
        own.entry.submissions.iter().any(|submission| submission.batch().has_speculation())
    }

    /// Completes the submissions once the entry is fully applied.
    pub(super) fn complete_submissions(&self) {
        if let EntrySource::Local(own) = &self.source {
            own.entry.submissions.iter().for_each(|submission| submission.finish());
        }
    }

    /// Completes the submissions of an entry whose remainder will not be applied here.
    pub(super) fn abandon(&mut self, replica: &Replica) {
        let EntrySource::Local(own) = &mut self.source else { return };
        for (at, submission) in std::mem::take(&mut own.entry.submissions).iter().enumerate() {
            // The first batches were logged and applied.
            if at < own.done.0 {
                submission.finish()
            } else {
                replica.abandon_submission(submission)
            }
        }
    }
}

impl LocalBatches {
    fn execute(
        &mut self,
        replica: &Replica,
        guard: &mut WriteGuard<'_>,
        applying: &mut EntryApplier,
        (ops, bytes): &mut (u64, u64),
    ) -> Result<(), ApplyError> {
        if let (Some(staged), None) = (self.entry.staged, self.has_staged) {
            let has_staged = guard.engine().has_staged(staged);
            self.has_staged =
                Some(has_staged.map_err(|source| Fatal { command: "_long", source })?);
        }
        let submissions = &self.entry.submissions;
        for (at, submission) in submissions.iter().enumerate().skip(self.done.0) {
            if at % PREFETCH_WINDOW == 0 {
                prefetch(guard.engine(), &submissions[at..]);
            }
            let (mut batch, is_last) = (submission.batch(), at + 1 == submissions.len());
            let writes = self.entry.large_values.as_ref().and_then(|long| long.writes_of(at));
            match self.has_staged {
                // The other replicas lack these operations too.
                Some(false) if is_last => batch.fail(LOST_STAGE),
                _ => batch.apply(guard, applying, &mut self.done.1, writes)?,
            }
            self.done = (at + 1, BatchProgress::default());
            *bytes += batch.write_bytes() as u64;
            *ops += u64::from(batch.work());
            if batch.evicted() > 0 {
                replica.stats.count(Counter::evicted_keys, batch.evicted().into());
                let idle_ms = batch.victims_idle_ms * u64::from(batch.evicted());
                replica.stats.count(Counter::evicted_keys_idle_ms, idle_ms);
            }
            batch.set_apply_nanos(guard.lap());
            drop(batch);
            if !is_last {
                // Yield the lock to waiting readers between batches.
                guard.yield_if_due();
            }
        }
        Ok(())
    }
}

/// Applies a remote entry and retains the results intended for blocked clients.
struct RemoteApplier<'f, 'g> {
    guard: &'f mut WriteGuard<'g>,
    waiters: &'f Waiters,
    /// The blocked client that the next operation serves.
    next_for: &'f mut Option<DeliveryHeader>,
    each_bytes: usize,
}

impl OpExecutor for RemoteApplier<'_, '_> {
    fn engine(&mut self) -> &mut Engine {
        self.guard.engine()
    }

    fn execute(
        &mut self,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        applying: &mut EntryApplier,
    ) -> Result<(), ApplyError> {
        let engine = self.guard.engine();
        match self.next_for.and_then(|to| Some((to, to.kept?))) {
            Some((to, kept)) => {
                let (found, _) =
                    delivery_attempt::execute(engine, op, to.is_first, kept.proto, applying)?;
                self.waiters.retain_foreign_delivery(engine, op, &to, found);
            }
            None => drop(applying.next(engine, op, key, &mut Writer::suppressed())?),
        }
        *self.next_for = DeliveryHeader::decode(op);
        self.guard.after_operation(op.command.spec(), self.each_bytes);
        Ok(())
    }
}

/// Prefetches the keys of upcoming single-command batches, which come from clients that do not
/// pipeline.
fn prefetch(engine: &Engine, next: &[Arc<Submission>]) {
    if next.len() < 2 {
        return;
    }
    let mut keys = Prefetch::default();
    keys.extend(next.iter().take(PREFETCH_WINDOW).filter_map(|next| next.batch().locate(engine)));
    keys.fetch(engine.store().view(), engine.recency());
}
