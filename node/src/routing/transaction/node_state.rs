//! The state shared by the transactions that a node coordinates.

use std::sync::atomic::{AtomicU32, Ordering};

use cairn_protocol::ids::ShardId;
use cairn_protocol::transaction::TransactionId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::shard::replica::Replica;

/// A sender is not reused after the clock was set back by more than this.
const AHEAD_US: u64 = 1_000_000;

/// Attempts that a node lets wait for locks at once. Each occupies one of a peer's 1,024 calls, which
/// replication needs too.
const WAITING_MAX: usize = 256;

#[derive(Debug)]
pub struct NodeTransactions {
    /// The last id of each idle sender. Reusing senders bounds the decisions that shards store by
    /// the number of concurrent transactions.
    idle: Mutex<Vec<TransactionId>>,
    waiting: Semaphore,
    contended: AtomicU32,
}

impl Default for NodeTransactions {
    fn default() -> NodeTransactions {
        NodeTransactions {
            idle: Mutex::default(),
            waiting: Semaphore::new(WAITING_MAX),
            contended: AtomicU32::new(u32::MAX),
        }
    }
}

impl NodeTransactions {
    /// Admits an attempt that may wait for locks. It must not hold any yet.
    pub(super) async fn admit_waiting(&self) -> Option<SemaphorePermit<'_>> {
        self.waiting.acquire().await.ok()
    }

    /// Returns the shard on which an attempt last found a key locked.
    pub(super) fn contended(&self) -> ShardId {
        ShardId(self.contended.load(Ordering::Relaxed))
    }

    pub(super) fn set_contended(&self, shard: ShardId) {
        self.contended.store(shard.0, Ordering::Relaxed);
    }

    pub(super) fn issue(&self, clock: &Replica) -> TransactionId {
        let now_us = clock.wall_ms() * 1000;
        match self.idle.lock().pop().filter(|last| last.time_us < now_us + AHEAD_US) {
            Some(last) => TransactionId { time_us: now_us.max(last.time_us + 1), ..last },
            None => TransactionId { sender: clock.executor().seed(), time_us: now_us },
        }
    }

    /// Frees the sender of a transaction that has aborted, or has committed on all shards.
    pub(super) fn release(&self, id: TransactionId) {
        self.idle.lock().push(id);
    }
}
