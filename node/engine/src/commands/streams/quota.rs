//! Quota checks for consumers and pending entries. A family at its memory limit still delivers,
//! within a grace allowance.

use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;

/// Upper bound on the size of a pending entry, or of a consumer excluding its name.
const PENDING_BYTES: u64 = 160;

/// Returns how many entries may become pending for a consumer. Fails if that is fewer than `min`,
/// or if the consumer is new and does not fit.
pub(super) fn admit_consumer(
    cx: &mut WriteContext<'_>,
    (key, group, consumer): (&[u8], &[u8], &[u8]),
    min: u64,
) -> Outcome<u64> {
    let Some(gauge) = cx.grace(cx.db)? else { return Ok(u64::MAX) };
    let left_bytes = gauge.headroom_bytes(0).unwrap_or(0);
    let beside_bytes = left_bytes.checked_sub(2 * consumer.len() as u64 + PENDING_BYTES);
    if let Some(max) = beside_bytes.map(|bytes| bytes / PENDING_BYTES).filter(|it| *it >= min) {
        return Ok(max);
    }
    let known = cx.read_stream(&cx.key(key), |stream| {
        let Some(groups) = stream.groups() else { return Ok(None) };
        let Some(group) = groups.group(group)? else { return Ok(None) };
        Ok(groups.consumer(group.number, consumer)?)
    })?;
    // An existing consumer with no pending entries may always receive one more.
    let max = known.flatten().map(|known| u64::from(known.pending == 0));
    max.filter(|max| *max >= min).ok_or_else(|| gauge.oom_error().into())
}

/// Checks that `count` unowned pending entries fit.
pub(super) fn admit_pending(cx: &WriteContext<'_>, count: usize) -> Outcome {
    cx.admit_growth(cx.db, count as u64 * PENDING_BYTES)
}
