//! Decides when the pending batch must be submitted before more commands join it.

use cairn_engine::redefines;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_replica::batch::Batch;

use super::pending_batches::ShardBatches;
use super::routes::Routes;
use crate::commands::session::Session;

/// The size at which a batch is submitted, counting its writes, reads and ready replies.
pub(super) const SUBMIT_BYTES: usize = 1 << 20;
/// Batch limits while free space is low. They are small because a batch of deletes must fit in the
/// space that compaction leaves.
const LOW_SPACE_BATCH_WRITES: u32 = 8;
const LOW_SPACE_BATCH_BYTES: usize = 8 << 10;

/// Returns a batch's size in bytes. A batch that fills its tenant's time slice counts as full.
#[inline]
pub(super) fn weight_bytes(batch: &Batch) -> usize {
    if batch.fills_turn() { SUBMIT_BYTES } else { batch.held_bytes() }
}

/// Whether free space is low and the pending batch has reached the smaller limits for that case.
/// Even a batch of deletes must fit as a whole before it frees any space.
#[inline(always)]
pub(super) fn exceeds_low_space_limit(
    routes: &Routes,
    batches: &ShardBatches,
    held_bytes: usize,
) -> bool {
    if !routes.replica().is_some_and(|replica| replica.pool.is_space_low()) {
        return false;
    }
    let writes = batches.current().write_count();
    writes >= LOW_SPACE_BATCH_WRITES || held_bytes >= LOW_SPACE_BATCH_BYTES
}

/// Whether the command may add indexes that the space estimates of later writes in the batch
/// would miss.
#[inline(always)]
pub(super) fn may_add_indexes(routes: &Routes, spec: &Spec) -> bool {
    let has_indexes = || routes.replica().is_none_or(|it| it.read_data().has_derived());
    redefines(spec.id)
        || matches!(spec.id, CommandId::DbMerge | CommandId::DbBranch) && has_indexes()
}

/// Whether a write may unblock clients that are blocked on its keys.
#[inline(always)]
pub(super) fn may_unblock_clients(
    session: &Session,
    routes: &Routes,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> bool {
    let Some(replica) = routes.replica() else { return false };
    let (waiters, db) = (&replica.waiters, session.db);
    !waiters.is_idle() && waiters.may_be_served_by(&replica.read_data(), spec, db, argv)
}
