//! Proposes an entry too large for one log record, as a script's writes can be. The leader stages
//! it in consecutive chunks, then proposes an entry that references them. Nothing else is proposed
//! in between, because the script ran against the preceding state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_engine::{Estimate, StagedOps, encode_drop_stages, encode_stage};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, op_chunks, operations};

use super::reservations::add_reservations;
use super::{Proposer, propose};
use crate::batch::oversized::stage_id;
use crate::batch::{Batch, Submission};
use crate::capacity::{RECORD_BYTES, STAGE_CHUNK_BYTES};
use crate::replica::Replica;
use crate::replica::in_flight::InFlight;

/// Maximum number of chunks in flight.
const MAX_CHUNKS_IN_FLIGHT: usize = 16;
/// Bytes of operations estimated per lock hold.
const ESTIMATE_SLICE_BYTES: usize = 32 << 10;

/// A large entry whose chunks are being proposed.
#[derive(Debug)]
pub(super) struct LargeEntry {
    entry: InFlight,
    count: u32,
    id: u64,
    /// Bytes of the last batch's operations proposed so far.
    sent_bytes: usize,
}

/// Returns a submission that deletes the staged copy of the next submission's operations, so that
/// those operations can reuse its space.
pub(super) fn drop_stage_submission(staged: StagedOps) -> Arc<Submission> {
    let submission = Submission::new();
    let spec = CommandId::InternalDropStages.spec();
    submission.batch().push_encoded(spec, |out| encode_drop_stages(out, &[staged.id]));
    submission
}

impl Proposer {
    /// Proposes an entry, in chunks if it is too large for one record.
    pub(super) fn send(&mut self, replica: &Arc<Replica>, entry: InFlight, count: u32) {
        let mut entry = InFlight { evicts_afterwards: self.evicts_afterwards, ..entry };
        let count = count + add_reservations(replica, &mut entry);
        let is_long = entry.submissions.last().is_some_and(|last| {
            let batch = last.batch();
            batch.has_speculation()
                && batch.staged().is_none()
                && batch.write_bytes() > RECORD_BYTES
        });
        if !is_long {
            return propose(replica, entry, count);
        }
        let id = stage_id(|| self.seeds.next_seed());
        self.long = Some(LargeEntry { entry, count, id, sent_bytes: 0 });
        replica.has_large_entry.store(true, Ordering::SeqCst);
    }

    /// Proposes more chunks of the pending large entry, if any. Returns false if the rest must
    /// wait.
    pub(super) fn continue_large_entry(&mut self, replica: &Arc<Replica>) -> bool {
        while let Some(mut long) = self.long.take() {
            if replica.stop_reason().is_some() || replica.log.disk_full_error().is_some() {
                replica.has_large_entry.store(false, Ordering::SeqCst);
                self.discard_speculations(replica, long.entry.submissions.into_iter());
                return true;
            }
            let last = Arc::clone(long.entry.submissions.last().expect("it was long"));
            let batch = last.batch();
            let rest = &batch.writes()[long.sent_bytes..];
            if rest.is_empty() {
                drop(batch);
                last.batch().set_staged(long.id);
                replica.has_large_entry.store(false, Ordering::SeqCst);
                propose(replica, long.entry, long.count);
                return true;
            }
            let chunk = &rest[..rest.len().min(STAGE_CHUNK_BYTES)];
            let submission = Submission::new();
            let spec = CommandId::InternalStage.spec();
            let offset = long.sent_bytes as u64;
            submission.batch().push_encoded(spec, |out| encode_stage(out, long.id, offset, chunk));
            long.sent_bytes += chunk.len();
            drop(batch);
            let seed = self.seeds.next_seed();
            let staging = InFlight::new(long.entry.now_ms, seed, vec![submission]);
            self.long = Some(long);
            propose(replica, staging, 1);
            if replica.in_flight.lock().len() >= MAX_CHUNKS_IN_FLIGHT {
                // Pause until one of the chunks in flight is applied.
                replica.in_flight.mark_saturated();
                return false;
            }
            if replica.log.lacks_spare() {
                return false;
            }
        }
        true
    }
}

impl Replica {
    /// Estimates a large batch on a worker thread before it is submitted.
    pub async fn precompute_estimate(self: &Arc<Self>, submission: &Arc<Submission>) {
        let (replica, submission) = (Arc::clone(self), Arc::clone(submission));
        // If this fails, the batch is estimated the usual way.
        self.executor
            .offload(move || estimate_large_batch(&replica, &mut submission.batch()))
            .await;
    }
}

/// Estimates a large batch's space demand in slices. A single lock hold would stall writers and
/// heartbeats.
fn estimate_large_batch(replica: &Replica, batch: &mut Batch) {
    let whole = batch.writes();
    let is_transaction = |op: &OpRef<'_>| op.command == CommandId::InternalExec;
    let first = OpRef::decode(whole).ok().filter(is_transaction);
    let body = first.and_then(|op| op.argv().get(1)).unwrap_or(whole);
    let mut estimate = Estimate::default();
    op_chunks(body, ESTIMATE_SLICE_BYTES)
        .for_each(|run| estimate.add_all(&replica.read(), operations(run)));
    batch.set_estimate(estimate);
}
