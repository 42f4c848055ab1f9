//! Helpers for tests, also those of other crates.

use std::sync::Arc;
use std::time::Duration;

use cairn_config::Durability;
use cairn_engine::ENGINE_VERSION;
use cairn_host::metrics::Metrics;
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::{EntryHeader, encode_entry_header};
use cairn_raft::runtime::Executor;
use cairn_store::Checkpointer;

use super::{Replica, ReplicaConfig};
use crate::recovery::{self, Options};
use crate::start;

/// Starts a standalone replica in `dir`.
pub(super) fn group_and_checkpointer(dir: &std::path::Path) -> (Arc<Replica>, Checkpointer) {
    let capacity_bytes = 64 << 20;
    let options = Options {
        dir,
        shard: ShardId::FIRST,
        durability: Durability::Always,
        capacity_bytes,
        member: None,
    };
    let recovery = recovery::recover(options).expect("recovers");
    let metrics = Metrics::new(0);
    let stats = [metrics.register_thread(), metrics.register_thread()];
    let (executor, on_stop) = (Executor::new(), Box::new(|_: &_| ()));
    let alone = ReplicaConfig::Standalone;
    let started = start::start(recovery, executor, alone, capacity_bytes, stats, on_stop);
    let (group, checkpointer, _) = started.expect("starts");
    (group, checkpointer)
}

/// Returns the result of `work`, or `None` if it waits for a slow write.
pub fn beside_a_slow_write<T: Send>(
    dir: &std::path::Path,
    work: impl Fn(&Arc<Replica>) -> T + Sync,
) -> Option<T> {
    let (replica, (sender, result)) = (group_and_checkpointer(dir).0, std::sync::mpsc::channel());
    std::thread::scope(|scope| {
        let mut engine = replica.pool.engine.write();
        replica.pool.engine.publish_read_snapshot(&mut engine);
        scope.spawn(|| sender.send(work(&replica)));
        result.recv_timeout(Duration::from_secs(20)).ok()
    })
}

/// Returns the encoded header of an entry with `count` operations.
pub fn entry_with_header(count: u32, now_ms: u64) -> Vec<u8> {
    let mut entry = Vec::new();
    let header = EntryHeader {
        engine_version: ENGINE_VERSION,
        count,
        now_ms,
        seed: 9,
        ..EntryHeader::default()
    };
    encode_entry_header(&mut entry, &header);
    entry
}
