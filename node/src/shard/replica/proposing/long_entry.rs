//! An entry that is too long for one record of the log: what a script writes may come to much. The leader proposes it
//! in pieces that are staged, one behind the other, and then the entry that names them. Nothing else is proposed in
//! between, for the script was executed on the data as they are before it.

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

/// Pieces that are on their way together.
const PIECES: usize = 16;
/// Bytes of operations that are weighed under one hold of the lock.
const RUN_BYTES: usize = 32 << 10;

/// An entry some of whose pieces have been proposed.
#[derive(Debug)]
pub(super) struct LongEntry {
    entry: InFlight,
    count: u32,
    id: u64,
    /// Bytes of the last batch's operations that have gone ahead.
    sent_bytes: usize,
}

/// Drops the stage of operations that the next submission of the entry holds: they find its room free.
pub(super) fn dropping(staged: Staged) -> Arc<Submission> {
    let submission = Submission::new();
    let spec = CommandId::InternalDropStages.spec();
    submission.batch().push_encoded(spec, |out| encode_drop_stages(out, &[staged.id]));
    submission
}

impl Proposer {
    /// Has an entry agreed on, in pieces where it is too long for one record.
    pub(super) fn send(&mut self, replica: &Arc<Replica>, entry: InFlight, count: u32) {
        let entry = InFlight { evicts_behind: self.evicts_behind, ..entry };
        let is_long = entry.submissions.last().is_some_and(|last| {
            let batch = last.batch();
            batch.is_rehearsed() && batch.staged().is_none() && batch.write_bytes() > RECORD_BYTES
        });
        // Until all members know such entries, no script may write so much.
        if !is_long || !replica.takes_version(LONG_OPERATIONS) {
            return propose(replica, entry, count);
        }
        let id = stage_id(|| self.seeds.next_seed());
        self.long = Some(LongEntry { entry, count, id, sent_bytes: 0 });
        replica.has_long.store(true, Ordering::SeqCst);
    }

    /// Goes on with the pieces of a long entry, if there is one. False when the rest of them has to wait.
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
                // Until one of them has been applied.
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
    /// The same for a batch that is about to be submitted, where it holds nobody up.
    pub(crate) async fn weigh_ahead(self: &Arc<Self>, submission: &Arc<Submission>) {
        let (replica, submission) = (Arc::clone(self), Arc::clone(submission));
        // Without it the batch is weighed as any other.
        self.executor.aside(move || weigh_long(&replica, &mut submission.batch())).await;
    }
}

/// Finds out what a long batch may take, a run of its operations at a time: in one go it would hold up whoever
/// writes, and the heartbeats.
fn weigh_long(replica: &Replica, batch: &mut Batch) {
    let whole = batch.writes();
    let is_transaction = |op: &OpRef<'_>| op.command == CommandId::InternalExec;
    let first = OpRef::decode(whole).ok().filter(is_transaction);
    let body = first.and_then(|op| op.argv().get(1)).unwrap_or(whole);
    let mut estimate = Estimate::default();
    runs(body, RUN_BYTES).for_each(|run| estimate.add_all(&replica.read(), operations(run)));
    batch.set_estimate(estimate);
}
