//! Issues transaction ids. Senders are reused, which bounds the decisions that shards store by the
//! number of concurrent transactions.

use cairn_protocol::transaction::TransactionId;
use parking_lot::Mutex;

use crate::shard::replica::Replica;

/// A sender is not reused after the clock was set back by more than this.
const AHEAD_US: u64 = 1_000_000;

/// The last id of each idle sender.
#[derive(Debug, Default)]
pub struct TransactionIds(Mutex<Vec<TransactionId>>);

impl TransactionIds {
    pub(super) fn issue(&self, clock: &Replica) -> TransactionId {
        let now_us = clock.wall_ms() * 1000;
        match self.0.lock().pop().filter(|last| last.time_us < now_us + AHEAD_US) {
            Some(last) => TransactionId { time_us: now_us.max(last.time_us + 1), ..last },
            None => TransactionId { sender: clock.executor().seed(), time_us: now_us },
        }
    }

    /// Frees the sender of a transaction that has aborted, or has committed on all shards.
    pub(super) fn release(&self, id: TransactionId) {
        self.0.lock().push(id);
    }
}
