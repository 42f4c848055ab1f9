//! Divides a node's shards among its workers. Each worker has a network thread and a Raft thread.

use std::cell::Cell;

use cairn_protocol::ids::ShardId;

use super::host;

/// The limit of `--raft-workers`.
pub const WORKERS_MAX: usize = 32;

thread_local! {
    static CURRENT: Cell<usize> = const { Cell::new(0) };
}

/// Returns the number of workers for `--raft-workers`. More workers send more and smaller packets,
/// so by default each has two cores.
pub fn count(setting: Option<usize>) -> usize {
    setting.unwrap_or_else(|| (host::cores() / 2).clamp(1, WORKERS_MAX))
}

/// Returns the worker that serves a shard. The first also serves everything outside of shards.
pub fn of_shard(shard: ShardId, workers: usize) -> usize {
    if shard == ShardId::NONE { 0 } else { shard.0 as usize % workers }
}

/// Returns the name of a worker's thread.
pub fn thread_name(role: &str, worker: usize) -> String {
    if worker == 0 { role.to_owned() } else { format!("{role}-{worker}") }
}

/// Marks this thread as the network thread of `worker`.
pub fn set_current(worker: usize) {
    CURRENT.set(worker);
}

/// Returns the worker whose network thread this is, or else 0.
pub fn current() -> usize {
    CURRENT.get()
}
