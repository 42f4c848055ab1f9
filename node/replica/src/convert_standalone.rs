//! Prepares a standalone node's data to seed a cluster, or a restored backup to start a node.
//!
//! Joining nodes must get the pools rather than replay the log from its start: the log lacks the
//! initial membership, and the hash key is stored in the pool.

use std::path::Path;
use std::sync::Arc;

use cairn_config::{Durability, MIN_MEMORY_BYTES};
use cairn_engine::{UnitsChange, encode_shard_map, encode_units, read_shard_map};
use cairn_host::metrics::Metrics;
use cairn_protocol::command::CommandId;
use cairn_protocol::fence::Fence;
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::{ShardPlacement, UnitRange};
use cairn_raft::runtime::{Alarm, Executor};
use cairn_store::layout::backup::backup_snapshot_name;
use cairn_store::log::LogId;
use cairn_store::resume_path;

use super::batch::{Batch, Submission};
use super::checkpoints::Checkpoints;
use super::recovery::{Recovery, STANDALONE_NODE, pool_path, recover_all};
use super::replica::{Replica, ReplicaConfig};
use super::start::{block_on, propose_limit, start};
use super::threads::driver::DriverThread;

/// Checkpoints all log entries into the pools in `dir` and purges the log. If the pools were just
/// restored from the sharded backup `restored`, rolls them back to its snapshot. Otherwise an
/// interruption loses nothing, and the node stays standalone.
///
/// # Errors
/// Any error that would prevent a standalone node from starting or accepting writes.
pub fn prepare_pools(
    dir: &Path,
    durability: Durability,
    capacity_bytes: u64,
    restored: Option<[u8; 16]>,
) -> Result<(), String> {
    let (mut all, alarm) = (Vec::new(), Arc::default());
    for recovery in recover_all(dir, durability, capacity_bytes)? {
        // Per-shard limits are recomputed once the node runs.
        let limit_bytes = match recovery.shard {
            ShardId::FIRST => capacity_bytes,
            _ => recovery.engine.store().limit_bytes().max(MIN_MEMORY_BYTES),
        };
        all.push(ShardConversion::begin(recovery, limit_bytes, &alarm)?);
    }
    let log = Arc::clone(all[0].replica.log());
    if let Some(id) = restored {
        all[0].place_all_here()?;
        all[1..].iter().try_for_each(|one| one.roll_back_to(&backup_snapshot_name(&id)))?;
    }
    let settled: Result<Vec<LogId>, String> =
        all.iter_mut().map(ShardConversion::checkpoint).collect();
    let settled = settled?;
    let replicas: Vec<Arc<Replica>> = all.iter().map(|one| Arc::clone(&one.replica)).collect();
    let driver_thread = DriverThread::start(replicas.clone())
        .map_err(|error| format!("cannot start the shard driver thread: {error}"))?;
    replicas.iter().for_each(|replica| block_on(replica.shut_down()));
    driver_thread.stop();
    for (replica, upto) in replicas.iter().zip(settled) {
        let shard = replica.shard();
        log.purge(shard, upto).map_err(|error| error.to_string())?;
        // Everything is checkpointed, so the savepoint is obsolete.
        let _ = std::fs::remove_file(resume_path(&pool_path(dir, shard)));
    }
    log.close().map_err(|error| format!("the log could not be closed: {error}"))
}

/// A shard whose pool is being converted.
struct ShardConversion {
    replica: Arc<Replica>,
    commits: Checkpoints,
    limit_bytes: u64,
}

impl ShardConversion {
    fn begin(
        recovery: Recovery,
        limit_bytes: u64,
        alarm: &Arc<Alarm>,
    ) -> Result<ShardConversion, String> {
        if let Some(reason) = recovery.found.halted {
            return Err(format!("{reason}; a cluster must be bootstrapped from intact data"));
        }
        let metrics = Metrics::new(0);
        let stats = [metrics.register_thread(), metrics.register_thread()];
        let (executor, on_stop) = (Executor::with_alarm(Arc::clone(alarm)), Box::new(|_: &_| ()));
        let started =
            start(recovery, executor, ReplicaConfig::Standalone, limit_bytes, stats, on_stop)?;
        let (replica, checkpointer, _) = started;
        let commits = Checkpoints::new(Arc::clone(&replica), checkpointer);
        Ok(ShardConversion { replica, commits, limit_bytes })
    }

    /// Checkpoints all entries and returns the purge point.
    fn checkpoint(&mut self) -> Result<LogId, String> {
        let mut commit = || {
            propose_limit(&self.replica, self.limit_bytes)?;
            self.commits.checkpoint().map_err(|error| error.to_string())?;
            self.replica.resume();
            Ok::<_, String>(self.replica.read().store().applied())
        };
        // Checkpoint twice: the log must extend back to the older of the pool's two roots.
        let (term, index) = commit()?;
        commit()?;
        Ok(LogId::new(term, index))
    }

    /// Places all shards on this node in the shard map.
    fn place_all_here(&self) -> Result<(), String> {
        let map = read_shard_map(&self.replica.read().store().view());
        let mut map = map.ok_or("the backup's shard map is missing: use another backup")?;
        for placed in map.shards.values_mut() {
            *placed = ShardPlacement { nodes: vec![STANDALONE_NODE], seed: None };
        }
        map.draining.clear();
        // Discard any cluster operation in progress: it is either the backup's own snapshot, or
        // began after that snapshot.
        map.operation = None;
        map.revision += 1;
        let spec = CommandId::InternalShardMap.spec();
        self.run(|batch| batch.push_encoded(spec, |out| encode_shard_map(out, &map)))
    }

    /// Rolls the shard back to a snapshot and drops it. Also unblocks the shard, which was blocked
    /// when the snapshot was taken.
    fn roll_back_to(&self, name: &[u8]) -> Result<(), String> {
        let change = |command: CommandId, words: &[&[u8]]| {
            let spec = command.spec();
            let head = [&b"CAIRN.SNAPSHOT"[..], spec.short_name().as_bytes()];
            let argv = [&head[..], words].concat();
            self.run(|batch| {
                batch.push_write(spec, 0, Argv::from(&argv[..]), false);
                batch.fence_last(Fence::RESET);
            })
        };
        change(CommandId::SnapshotRollback, &[name, b"DROPLATER"])?;
        let spec = CommandId::InternalUnits.spec();
        self.run(|batch| {
            batch.push_encoded(spec, |out| {
                encode_units(out, UnitsChange::Resume, UnitRange::ALL, 0)
            });
            batch.fence_last(Fence::RESET);
        })?;
        change(CommandId::SnapshotDrop, &[name])
    }

    /// Executes one operation on the shard.
    fn run(&self, fill: impl FnOnce(&mut Batch)) -> Result<(), String> {
        let (submission, mut reply) = (Submission::new(), Vec::new());
        fill(&mut submission.batch());
        self.replica.submit(&submission);
        block_on(submission.wait(&self.replica));
        submission.batch().take_replies(&mut reply);
        match reply.strip_prefix(b"-") {
            None => Ok(()),
            Some(why) => {
                let why = String::from_utf8_lossy(why).trim_end().to_owned();
                Err(format!("shard {}: {why}", self.replica.shard()))
            }
        }
    }
}
