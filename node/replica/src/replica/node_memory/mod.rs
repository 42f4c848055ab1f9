//! The memory that a node's shards share.
//!
//! Every replica records its [`usage`] in the node's [`ledger`] after each entry. The node grants
//! each shard all the memory that its other shards do not use, and sends the grants to its peers in
//! a [`report`]. A leader combines its shard's grants into a [`Budget`], and logs the resulting limit
//! ahead of the writes, so that all replicas still admit the same ones.

mod ledger;
pub mod migration_space;
pub mod report;
mod usage;

use std::sync::Arc;

use cairn_engine::Engine;
use cairn_protocol::ids::ShardId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub use self::ledger::{Budget, Ledger};
use self::usage::UsageMeter;

/// Returns how far a node may exceed its memory while eviction or a migration catches up.
pub fn reserve_bytes(memory_bytes: u64) -> u64 {
    (memory_bytes / 16).min(256 << 20)
}

/// A node's ledger, shared by its replicas.
#[derive(Debug)]
pub struct SharedLedger {
    /// Locked a few times per entry, and never while another lock is acquired.
    ledger: Mutex<Ledger>,
    /// Signals that the grants are out of date.
    pub changed: Notify,
}

impl SharedLedger {
    /// Creates the ledger of a node with this `--memory`.
    pub fn new(memory_bytes: u64) -> Arc<SharedLedger> {
        Arc::new(SharedLedger { ledger: Ledger::new(memory_bytes).into(), changed: Notify::new() })
    }

    /// Locks the ledger.
    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }
}

/// One replica's access to its node's memory.
#[derive(Debug)]
pub struct ShardMemory {
    /// The node's memory.
    pub node: Arc<SharedLedger>,
    shard: ShardId,
    meter: Mutex<UsageMeter>,
    /// Why the leader's keys cannot migrate, and what would help.
    pub migration_obstacle: Mutex<Option<String>>,
}

impl ShardMemory {
    pub(crate) fn new(node: Arc<SharedLedger>, shard: ShardId) -> ShardMemory {
        ShardMemory { node, shard, meter: Mutex::default(), migration_obstacle: Mutex::default() }
    }

    /// Records the replica's usage.
    pub(crate) fn record(&self, engine: &Engine) {
        if engine.store().is_speculating() {
            return;
        }
        let (usage, has_migrated) = self.meter.lock().measure(engine);
        let is_report_due = self.node.ledger().record_usage(self.shard, usage, has_migrated);
        if is_report_due {
            self.node.changed.notify_one();
        }
    }

    /// Returns what the shard may use, or `None` if the replica is being removed.
    pub fn budget(&self) -> Option<Budget> {
        self.node.ledger().budget(self.shard)
    }
}
