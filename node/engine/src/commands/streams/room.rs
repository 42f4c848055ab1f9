//! The room of consumers and pending entries under a family's limit. A full family still delivers, within its grace.

use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;

/// A pending entry takes so much at most, and so does a consumer beside its name.
const PENDING_BYTES: u64 = 160;

/// How many entries of a stream may become pending for a consumer. The command is refused if they are fewer than
/// `least`, or if the consumer is new and does not fit.
pub(super) fn admit_consumer(
    cx: &mut WriteContext<'_>,
    (key, group, consumer): (&[u8], &[u8], &[u8]),
    least: u64,
) -> Outcome<u64> {
    let Some(gauge) = cx.grace(cx.db)? else { return Ok(u64::MAX) };
    let left_bytes = gauge.left_bytes(0).unwrap_or(0);
    let beside_bytes = left_bytes.checked_sub(2 * consumer.len() as u64 + PENDING_BYTES);
    if let Some(most) = beside_bytes.map(|bytes| bytes / PENDING_BYTES).filter(|it| *it >= least) {
        return Ok(most);
    }
    let known = cx.read_stream(&cx.key(key), |stream| {
        let Some(groups) = stream.groups() else { return Ok(None) };
        let Some(group) = groups.group(group)? else { return Ok(None) };
        Ok(groups.consumer(group.number, consumer)?)
    })?;
    // A worker that acknowledges its entries always gets one more.
    let most = known.flatten().map(|known| u64::from(known.pending == 0));
    most.filter(|most| *most >= least).ok_or_else(|| gauge.refusal().into())
}

/// Makes sure that so many entries may become pending for nobody.
pub(super) fn admit_pending(cx: &WriteContext<'_>, count: usize) -> Outcome {
    cx.admit_growth(cx.db, count as u64 * PENDING_BYTES)
}
