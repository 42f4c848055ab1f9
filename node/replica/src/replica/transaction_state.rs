//! The state of cross-shard transactions that a replica's tasks share. It is not replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_protocol::ids::ShardId;
use cairn_protocol::transaction::TransactionId;
use cairn_raft::runtime::Instant;
use parking_lot::Mutex;

#[derive(Default)]
pub struct TransactionState {
    /// Number of prepared parts at the last check.
    prepared: AtomicU64,
    /// The transactions that have been prepared for too long, each with its deciding shard.
    blocked: Mutex<BTreeMap<TransactionId, ShardId>>,
    migration_delay: Mutex<Option<Instant>>,
}

impl TransactionState {
    pub fn prepared(&self) -> u64 {
        self.prepared.load(Ordering::Relaxed)
    }

    pub fn update(&self, prepared: usize, blocked: BTreeMap<TransactionId, ShardId>) {
        self.prepared.store(prepared as u64, Ordering::Relaxed);
        *self.blocked.lock() = blocked;
    }

    /// Returns a shard whose decision one of these transactions has long waited for.
    pub(super) fn blocker_of(&self, ids: &[TransactionId]) -> Option<ShardId> {
        let blocked = self.blocked.lock();
        ids.iter().find_map(|id| blocked.get(id).copied())
    }

    /// Returns all shards whose decisions are overdue.
    pub fn blockers(&self) -> BTreeSet<ShardId> {
        self.blocked.lock().values().copied().collect()
    }

    pub(super) fn delay_migration(&self, until: Instant) {
        let mut delay = self.migration_delay.lock();
        *delay = (*delay).max(Some(until));
    }

    /// Returns until when a transaction has asked that no keys change their owner.
    pub fn migration_delay(&self) -> Option<Instant> {
        *self.migration_delay.lock()
    }
}
