//! Expires old deduplication records, and keeps the records of clients within their budget.

use cairn_protocol::command::CommandId;
use cairn_protocol::once::SenderKind;

use crate::routing::shard_client::ShardClient;

/// Ticks between the starts of two sweeps.
const SWEEP_TICKS: u64 = 50;

/// The progress of a sweep over the deduplication records: one cursor per [`SenderKind`], or `None`
/// between sweeps.
#[derive(Debug, Default)]
pub struct Sweep([Option<u64>; 2]);

impl Sweep {
    /// Advances the sweep by one step.
    pub async fn step(&mut self, client: &mut ShardClient<'_>, tick: u64) {
        for (kind, cursor) in SenderKind::ALL.into_iter().zip(&mut self.0) {
            *cursor = cursor.or(tick.is_multiple_of(SWEEP_TICKS).then_some(0));
            let replica = client.replica();
            // Ignore read errors here: the scrubber reports corruption.
            let Ok(Some(op)) = replica.read().sweep_dedup_records(kind, cursor, replica.wall_ms())
            else {
                continue;
            };
            let spec = CommandId::InternalReceipts.spec();
            client.batch().push_encoded(spec, |out| out.extend_from_slice(&op));
            client.run().await;
            // Ignore errors: the next sweep finds the same records.
            client.batch().take_replies(&mut Vec::new());
        }
    }
}
