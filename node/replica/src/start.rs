//! Starts a replica from recovered state. A standalone node also takes leadership, logs its memory
//! limit, and checkpoints that entry into a new pool.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use cairn_engine::{ENGINE_VERSION_OLDEST, encode_memory};
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::command::CommandId;
use cairn_raft::runtime::Executor;
use cairn_raft::state_machine::GroupError;
use cairn_store::Checkpointer;

use super::batch::Submission;
use super::recovery::{Recovery, RecoverySummary, STANDALONE_NODE, boot_id};
use super::replica::{Replica, ReplicaConfig, ReplicaParts};

/// A replica, its pool's checkpointer and the recovery summary.
pub type Started = (Arc<Replica>, Checkpointer, RecoverySummary);

/// Starts a replica with the memory limit `capacity_bytes`, running openraft on `executor`. See
/// [`Replica::start`] for `config`, `stats` and `on_stop`.
///
/// # Errors
/// A message with the problem, its location and the remedy.
pub fn start(
    recovery: Recovery,
    executor: Arc<Executor>,
    config: ReplicaConfig,
    capacity_bytes: u64,
    stats: [Arc<Stats>; 2],
    on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
) -> Result<Started, String> {
    let Recovery { shard, engine, location, mut checkpointer, log, found, has_all, .. } = recovery;
    let node = match &config {
        ReplicaConfig::Standalone => STANDALONE_NODE,
        ReplicaConfig::Member { .. } if found.halted.is_some() => {
            return Err(found.halted.as_deref().map(read_only_member_error).unwrap_or_default());
        }
        ReplicaConfig::Member { transport, .. } => transport.node(),
    };
    let boot_id = boot_id();
    let parts = ReplicaParts { shard, node, boot_id, has_all, engine, location, log, executor };
    if let Some(reason) = found.halted.clone() {
        return Ok((Replica::halted(parts, stats, on_stop, reason), checkpointer, found));
    }
    let replica = Replica::start(parts, config, stats, on_stop)?;
    if !checkpointer.is_writable() {
        // Suspend applying until the pool is writable. Nothing has been applied so far, since no
        // peer can reach this replica yet.
        replica.progress.set_offloaded(true);
    }
    if replica.is_standalone() && replica.read().store().limit_bytes() != capacity_bytes {
        propose_limit(&replica, capacity_bytes)?;
        // Checkpoint an entry into a new pool, so that recovery detects the loss of either pool or
        // log.
        if let Some(sealed) = replica.seal() {
            // The pool must never be ahead of the log.
            let durable = replica.log().wait_durable(shard, sealed.applied().1);
            durable.map_err(|error| error.to_string())?;
            let published = checkpointer.checkpoint(sealed).map_err(|error| error.to_string())?;
            replica.pool.release(published);
            replica.resume();
        }
    } else if replica.is_standalone() && replica.switched_version() < ENGINE_VERSION_OLDEST {
        // Any entry makes the replica switch first, so that no client meets an older engine.
        propose_limit(&replica, capacity_bytes)?;
    }
    Ok((replica, checkpointer, found))
}

/// Returns the error for a member with read-only data. It could neither follow nor vote, and would
/// serve stale reads although its peers have all data.
fn read_only_member_error(reason: &str) -> String {
    format!(
        "{reason}. That applies to a standalone node: a cluster member would serve stale data, so \
         it does not start. Move its --dir aside and start it with an empty --dir: it joins again \
         as a new member and resyncs from its peers. If no other member has the data, start the \
         old directory standalone, without --join and without the file node.json: it serves what \
         is readable"
    )
}

/// Logs the configured memory limit. It decides which writes are admitted, so replay depends on it.
pub(crate) fn propose_limit(replica: &Arc<Replica>, capacity_bytes: u64) -> Result<(), String> {
    let submission = Submission::new();
    let spec = CommandId::InternalMemory.spec();
    submission.batch().push_encoded(spec, |out| encode_memory(out, capacity_bytes));
    replica.submit(&submission);
    block_on(submission.wait(replica));
    match replica.stop_reason() {
        None => Ok(()),
        Some(stopped) => Err(stopped.reason.clone()),
    }
}

/// A waker that unparks a thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future on the calling thread.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    const MAX_PARK: Duration = Duration::from_millis(100);
    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return done;
        }
        std::thread::park_timeout(MAX_PARK);
    }
}
