//! The state shared by the transactions that a node coordinates.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use cairn_protocol::ids::ShardId;
use cairn_protocol::slot_map::Unit;
use cairn_protocol::transaction::TransactionId;
use cairn_replica::replica::Replica;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A sender is not reused after the clock was set back by more than this.
const AHEAD_US: u64 = 1_000_000;

/// Attempts that a node lets wait for locks at once. Each occupies one of a peer's 1,024 calls, which
/// replication needs too.
const WAITING_MAX: usize = 256;
/// Of those, the attempts that share a slot. The others queue here, where waiting costs nothing: a
/// shard checks all that wait there again whenever it releases a lock.
const WAITING_PER_SLOT_MAX: usize = 4;
/// Slots share this many queues.
const SLOT_QUEUES: usize = 1024;

#[derive(Debug)]
pub struct NodeTransactions {
    /// The last id of each idle sender. Reusing senders bounds the decisions that shards store by
    /// the number of concurrent transactions.
    idle: Mutex<Vec<TransactionId>>,
    waiting: Semaphore,
    waiting_by_slot: Box<[Semaphore]>,
    contended: AtomicU32,
}

impl Default for NodeTransactions {
    fn default() -> NodeTransactions {
        NodeTransactions {
            idle: Mutex::default(),
            waiting: Semaphore::new(WAITING_MAX),
            waiting_by_slot: (0..SLOT_QUEUES)
                .map(|_| Semaphore::new(WAITING_PER_SLOT_MAX))
                .collect(),
            contended: AtomicU32::new(u32::MAX),
        }
    }
}

impl NodeTransactions {
    /// Admits an attempt that may wait for locks in these units. It must not hold any yet.
    pub(super) async fn admit_waiting(
        &self,
        units: impl Iterator<Item = Unit>,
    ) -> Vec<SemaphorePermit<'_>> {
        // The common order rules out deadlocks.
        let queues: BTreeSet<_> = units.map(|unit| usize::from(unit.get()) % SLOT_QUEUES).collect();
        let mut permits = Vec::with_capacity(queues.len() + 1);
        for queue in queues.into_iter().map(|at| &self.waiting_by_slot[at]).chain([&self.waiting]) {
            permits.extend(queue.acquire().await.ok());
        }
        permits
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
