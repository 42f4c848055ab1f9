//! Reserves the memory that a prepared part of a cross-shard transaction needs for its commit.

use std::sync::Arc;

use cairn_engine::encode_reserve;
use cairn_protocol::command::CommandId;

use super::admission::unmeasured_bytes_max;
use crate::batch::Submission;
use crate::capacity;
use crate::replica::Replica;
use crate::replica::in_flight::InFlight;

/// A prepared part may add this much beyond its own size without a reservation.
const UNRESERVED_BYTES_MAX: u64 = 1 << 10;

/// Precedes each prepare step of an entry with the amount that it must reserve for its commit.
/// Returns the number of operations added.
pub(super) fn add_reservations(replica: &Replica, entry: &mut InFlight) -> u32 {
    if replica.memory().is_none() {
        // The data is unsharded.
        return 0;
    }
    let (spec, mut added) = (CommandId::InternalReserve.spec(), 0);
    // A denial names the operations of the next batch by their positions.
    let is_denial = |first: &Arc<Submission>| {
        first.batch().commands().first().is_some_and(|spec| spec.id == CommandId::InternalDeny)
    };
    for at in (0..entry.submissions.len()).rev() {
        let batch = entry.submissions[at].batch();
        let Some(id) = batch.transaction_step().filter(|_| batch.prepares()).map(|it| it.id) else {
            continue;
        };
        if replica.read().upgraded_version() < Some(spec.engine_version) {
            return 0;
        }
        let growth_bytes = batch.measured_growth_bytes().or_else(|| {
            let estimate = capacity::estimate(&replica.read(), &batch);
            let bytes = estimate
                .added_bytes()
                .min(unmeasured_bytes_max(&batch))
                .max(estimate.requested_bytes);
            // The stored part takes as much as a small one adds.
            Some(bytes).filter(|bytes| *bytes > batch.write_bytes() as u64 + UNRESERVED_BYTES_MAX)
        });
        drop(batch);
        let Some(bytes) = growth_bytes.filter(|_| at != 1 || !is_denial(&entry.submissions[0]))
        else {
            continue;
        };
        let submission = Submission::new();
        submission.batch().push_encoded(spec, |out| encode_reserve(out, id, bytes));
        entry.submissions.insert(at, submission);
        entry.engine_version = entry.engine_version.max(spec.engine_version);
        added += 1;
    }
    added
}
