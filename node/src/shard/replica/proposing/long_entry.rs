//! Proposes an entry too large for one log record, as a script's writes can be. The leader stages
//! it in consecutive chunks, then proposes an entry that references them. Nothing else is proposed
//! in between, because the script ran against the preceding state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_engine::{Estimate, LONG_OPERATIONS, Staged, encode_drop_stages, encode_stage};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, operations, runs};

use super::{Proposer, propose};
use crate::shard::batch::staged::stage_id;
use crate::shard::batch::{Batch, Submission};
use crate::shard::replica::Replica;
use crate::shard::replica::in_flight::InFlight;
use crate::shard::room::{PIECE_BYTES, RECORD_BYTES};

/// Maximum number of chunks in flight.
const PIECES: usize = 16;
/// Bytes of operations estimated per lock hold.
const RUN_BYTES: usize = 32 << 10;

/// A large entry whose chunks are being proposed.
#[derive(Debug)]
pub(super) struct LongEntry {
    entry: InFlight,
    count: u32,
    id: u64,
    /// Bytes of the last batch's operations proposed so far.
    sent_bytes: usize,
}

/// Returns a submission that drops the stage of the next submission's operations, so they can reuse
/// its space.
pub(super) fn dropping(staged: Staged) -> Arc<Submission> {
    let submission = Submission::new();
    let spec = CommandId::InternalDropStages.spec();
    submission.batch().push_encoded(spec, |out| encode_drop_stages(out, &[staged.id]));
    submission
}

impl Proposer {
    /// Proposes an entry, in chunks if it is too large for one record.
    pub(super) fn send(&mut self, replica: &Arc<Replica>, entry: InFlight, count: u32) {
        let entry = InFlight { evicts_behind: self.evicts_behind, ..entry };
        let is_long = entry.submissions.last().is_some_and(|last| {
            let batch = last.batch();
            batch.is_rehearsed() && batch.staged().is_none() && batch.write_bytes() > RECORD_BYTES
        });
        // Scripts cannot write this much until all members support such entries.
        if !is_long || !replica.takes_version(LONG_OPERATIONS) {
            return propose(replica, entry, count);
        }
        let id = stage_id(|| self.seeds.next_seed());
        self.long = Some(LongEntry { entry, count, id, sent_bytes: 0 });
        replica.has_long.store(true, Ordering::SeqCst);
    }

    /// Proposes more chunks of the pending large entry, if any. Returns false if the rest must
    /// wait.
    pub(super) fn go_on_with_long(&mut self, replica: &Arc<Replica>) -> bool {
        while let Some(mut long) = self.long.take() {
            if replica.stop_reason().is_some() || replica.log.refusal().is_some() {
                replica.has_long.store(false, Ordering::SeqCst);
                self.rehearse_again(replica, long.entry.submissions.into_iter());
                return true;
            }
            let last = Arc::clone(long.entry.submissions.last().expect("it was long"));
            let batch = last.batch();
            let rest = &batch.writes()[long.sent_bytes..];
            if rest.is_empty() {
                drop(batch);
                last.batch().set_staged(long.id);
                replica.has_long.store(false, Ordering::SeqCst);
                propose(replica, long.entry, long.count);
                return true;
            }
            let piece = &rest[..rest.len().min(PIECE_BYTES)];
            let submission = Submission::new();
            let spec = CommandId::InternalStage.spec();
            let offset = long.sent_bytes as u64;
            submission.batch().push_encoded(spec, |out| encode_stage(out, long.id, offset, piece));
            long.sent_bytes += piece.len();
            drop(batch);
            let seed = self.seeds.next_seed();
            let staging = InFlight::new(long.entry.now_ms, seed, vec![submission]);
            self.long = Some(long);
            propose(replica, InFlight { engine_version: LONG_OPERATIONS, ..staging }, 1);
            if replica.in_flight.lock().len() >= PIECES {
                // Pause until one of them is applied.
                replica.pool_room.set_promised(true);
                return false;
            }
            if replica.log.is_short() {
                return false;
            }
        }
        true
    }
}

impl Replica {
    /// Estimates a large batch on a worker thread before it is submitted.
    pub(crate) async fn weigh_ahead(self: &Arc<Self>, submission: &Arc<Submission>) {
        let (replica, submission) = (Arc::clone(self), Arc::clone(submission));
        // If this fails, the batch is estimated the usual way.
        self.executor.aside(move || weigh_long(&replica, &mut submission.batch())).await;
    }
}

/// Estimates a large batch's space demand in slices. A single lock hold would stall writers and
/// heartbeats.
fn weigh_long(replica: &Replica, batch: &mut Batch) {
    let whole = batch.writes();
    let is_transaction = |op: &OpRef<'_>| op.command == CommandId::InternalExec;
    let first = OpRef::decode(whole).ok().filter(is_transaction);
    let body = first.and_then(|op| op.argv().get(1)).unwrap_or(whole);
    let mut estimate = Estimate::default();
    runs(body, RUN_BYTES).for_each(|run| estimate.add_all(&replica.read(), operations(run)));
    batch.set_estimate(estimate);
}
