//! One replica of one shard: timestamps, replicates, applies and answers submissions.
//!
//! **Flat combining.** Submissions are queued. The thread that gets the driver lock drains the
//! queue, builds entries, passes them to openraft and runs its tasks, which append and apply on
//! behalf of all. Other threads keep waiting; the holder rechecks after unlocking, so nothing is
//! missed. With an in-memory log, a standalone node applies an entry within its submitter's turn.
//! With a file, the log thread reports durable entries in order and wakes one waiter to drive. A
//! background thread drives timers and other work that no client waits for.
//!
//! A write passes three parts, each with private state: [`scripting`] dry-runs scripts,
//! [`proposing`] builds the entry, and [`applying`] applies it. `Replica` holds their shared state;
//! its other modules manage the group and the pool.
//!
//! Lock order: driver, engine, a submission's batch, the entries in flight, the queue (held only
//! for a push or swap). Readers take only the engine lock.

mod applying;
mod engine_lock;
mod epoch_pace;
mod feed;
mod full_disk;
mod in_flight;
mod initial_sync;
mod leadership;
mod log_retention;
mod long_work;
mod maintenance;
mod members;
mod membership_change;
mod peer_requests;
mod pool_space;
mod progress;
pub(crate) mod proposing;
mod read_index;
mod scripting;
mod start;
#[cfg(test)]
pub(crate) mod tests;
mod versions;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use cairn_engine::{Engine, Eviction, Recency};
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use cairn_store::log::Log;
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{Checkpointer, PoolOptions, Store};
use parking_lot::{Mutex, RwLockReadGuard};

use self::applying::Failures;
pub use self::engine_lock::DataGuard;
use self::engine_lock::EngineLock;
use self::epoch_pace::EpochPace;
pub(crate) use self::epoch_pace::EpochSize;
use self::feed::Feed;
pub(crate) use self::feed::ReaderStatus;
pub use self::feed::decode as decode_happening;
pub use self::full_disk::Unready;
use self::in_flight::InFlight;
use self::initial_sync::InitialSync;
use self::leadership::Leadership;
pub use self::leadership::Role;
use self::log_retention::LogRetention;
pub use self::long_work::LongWork;
use self::members::Membership;
pub use self::members::{GroupMember, GroupStatus};
use self::pool_space::PoolSpace;
use self::progress::Progress;
use self::proposing::Proposer;
use self::read_index::FollowerReads;
pub(crate) use self::read_index::ReadIndexGuard;
use self::scripting::Scripting;
pub use self::start::{ReplicaConfig, ReplicaParts};
use super::backup::Backups;
use super::batch::once::Senders;
use super::batch::{Batch, Submission, SubmissionOutcome};
use super::message_throttle::MessageThrottle;
use super::paging::Paging;
use super::pool_file::PoolLocation;
use super::snapshot_receive::IncomingSnapshot;
use super::tenant_scheduler::TenantScheduler;
use super::waiters::{WaitEnd, Waiters};
use crate::ops::config::MIN_MEMORY_BYTES;
use crate::ops::metrics::ThreadMetrics as Stats;
use crate::raft::consensus::Consensus;
use crate::raft::lease::LeaderView;
use crate::raft::pacing::Pacing;
use crate::raft::quorum_check::QuorumCheck;
use crate::raft::runtime::Executor;
use crate::raft::standalone::StandaloneLeader;
use crate::raft::state_machine::GroupError;
use crate::raft::timeouts::Timeouts;
use crate::transport::SharedTransport;

/// Poll interval while a slow entry is being applied.
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// One replica of one shard.
pub struct Replica {
    itself: Weak<Replica>,
    shard: ShardId,
    /// The apply progress.
    progress: Progress,
    follower_reads: FollowerReads,
    engine: EngineLock,
    /// Operations that could not be applied.
    pub(crate) failures: Failures,
    location: Arc<dyn PoolLocation>,
    filling: InitialSync,
    log: Arc<Log>,
    queue: Mutex<VecDeque<Arc<Submission>>>,
    driver: Mutex<Proposer>,
    /// The newest engine version that all members have advertised.
    common_version: AtomicU16,
    /// Local proposals that are not applied yet, in order.
    in_flight: Mutex<VecDeque<InFlight>>,
    /// Runs the Raft tasks.
    executor: Arc<Executor>,
    /// Set on a cluster member.
    consensus: OnceLock<Consensus>,
    /// Replaces `consensus` on a standalone node.
    alone: OnceLock<Arc<StandaloneLeader>>,
    view: LeaderView,
    /// Tracks whether this leader still has a quorum.
    quorum: Arc<QuorumCheck>,
    pacing: Arc<Pacing>,
    timeouts: Timeouts,
    /// The peer transport.
    transport: OnceLock<SharedTransport>,
    membership: Membership,
    leadership: Leadership,
    /// The snapshot being received.
    pub(crate) arriving: Mutex<Option<IncomingSnapshot>>,
    /// Throttles log messages about rejected snapshots.
    pub(crate) refused_pool: MessageThrottle,
    /// The state of the pool's backups.
    pub(crate) backups: Backups,
    /// Prefetch state for pools larger than memory.
    pub(crate) paging: Paging,
    stopped: AtomicBool,
    reason: OnceLock<GroupError>,
    on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
    /// The checkpointer of a newly installed pool, until the checkpoint thread takes it.
    replaced: Mutex<Option<Checkpointer>>,
    /// Key events for other nodes.
    feed: Feed,
    /// This node has left the shard, so requests are redirected.
    has_left: AtomicBool,
    /// An entry too large for one record is being staged in chunks.
    has_long: AtomicBool,
    /// Throttles log messages about a full disk.
    said_full: MessageThrottle,
    pace: EpochPace,
    pool_room: PoolSpace,
    retention: LogRetention,
    eviction: Mutex<Eviction>,
    /// Blocked clients.
    pub(crate) waiters: Arc<Waiters>,
    /// Assigns dedup ids to the batches that this node forwards.
    senders: Senders,
    /// Schedules tenants' batches.
    pub(crate) turns: TenantScheduler,
    /// Runs scripts.
    pub scripting: Scripting,
    /// Counters of the applying thread.
    stats: Arc<Stats>,
    /// Counters of the checkpoint thread.
    upkeep: Arc<Stats>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl Replica {
    pub(crate) fn transport(&self) -> Option<&SharedTransport> {
        self.transport.get()
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        self.timeouts
    }

    pub(crate) fn executor(&self) -> &Arc<Executor> {
        &self.executor
    }

    /// Returns Unix time in milliseconds from this machine's clock, or the members' median if the
    /// clock deviates too far from it.
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.executor.wall_ms()
    }

    pub(crate) fn location(&self) -> &dyn PoolLocation {
        &*self.location
    }

    pub(crate) fn view(&self) -> &LeaderView {
        &self.view
    }

    /// Assigns dedup ids that make a batch safe to retry, if it writes and all nodes support that.
    pub(crate) fn assign_dedup_ids(&self, batch: &mut Batch, is_binding: bool) {
        if batch.lacks_dedup_ids() && !self.is_standalone() && self.all_support_engine_v4() {
            let sender = self.senders.take(self.wall_ms(), || self.executor.seeds().next_seed());
            batch.assign_dedup_ids(sender, is_binding);
        }
    }

    /// Whether this is a standalone node's replica.
    pub fn is_standalone(&self) -> bool {
        self.view.is_standalone()
    }

    /// Fires timers and runs pending background work. Called by the driver thread or a simulation.
    pub fn run_due_work(self: &Arc<Self>) {
        self.executor.fire_timers();
        self.upgrade_when_idle();
        self.drive_briefly();
        self.check_consensus();
    }

    /// Wakes the driver thread.
    pub(crate) fn wake_driver_thread(&self) {
        self.executor.wake_timer_thread();
    }

    /// Locks the engine for reading. Hold the guard only for a bounded run of reads, and never
    /// across an await.
    pub fn read(&self) -> RwLockReadGuard<'_, Engine> {
        self.engine.read()
    }

    /// Like [`Self::read`], for callers that need only the data and not the slabs. During a slow
    /// write it returns a read snapshot from before that write.
    #[inline]
    pub fn read_data(&self) -> DataGuard<'_> {
        self.engine.read_data()
    }

    /// Non-blocking [`Self::read_data`], for callers that may already hold an engine lock.
    pub fn try_read_data(&self) -> Option<DataGuard<'_>> {
        self.engine.try_read_recursive()
    }

    /// Returns the shard's id.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Whether writes are acknowledged before they are synced (`--durability everysec`).
    pub fn acknowledges_early(&self) -> bool {
        self.log.is_lazy()
    }

    /// Syncs the log. Returns whether that succeeded.
    pub async fn sync_log(&self) -> bool {
        let log = Arc::clone(&self.log);
        let synced = self.executor.offload(move || log.flush().is_ok());
        synced.await.unwrap_or(false)
    }

    /// Returns the node's log.
    pub fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// The term of the last entry applied.
    pub fn term(&self) -> Term {
        Term(self.progress.term.load(Ordering::Acquire))
    }

    /// Returns " of shard N" for log messages; empty for the first shard.
    fn shard_suffix(&self) -> String {
        match self.shard {
            ShardId::FIRST => String::new(),
            shard => format!(" of shard {shard}"),
        }
    }

    /// Whether an entry of the current term, and so every earlier commit, has been applied.
    pub fn is_in_term(&self) -> bool {
        self.is_standalone() || self.term() == self.view.term()
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.progress.index.load(Ordering::Acquire))
    }

    /// Whether this node leads but has yet to apply entries of earlier terms, which may have been
    /// acknowledged.
    fn has_inherited_entries(&self) -> bool {
        !self.is_standalone() && self.leads() && self.view.term() != self.term()
    }

    /// On a leader: returns an index that covers all acknowledged writes.
    pub(crate) fn acknowledged(&self) -> LogIndex {
        let applied = self.applied();
        match self.has_inherited_entries() {
            true => self.status().last.unwrap_or_default().max(applied),
            false => applied,
        }
    }

    fn itself(&self) -> Arc<Replica> {
        // The caller holds a strong reference.
        self.itself.upgrade().expect("it is in use")
    }

    /// Whether the pool has ever referenced an artifact. Never blocks: returns true while the
    /// engine is write-locked.
    pub fn may_have_artifacts(&self) -> bool {
        self.engine.try_read().is_none_or(|engine| engine.store().has_artifacts())
    }

    /// Waits asynchronously while the [engine is busy](Self::is_engine_busy), for threads that
    /// should not block on it. They can still block on work that starts afterwards.
    pub async fn wait_for_engine(&self) {
        while self.is_engine_busy() {
            self.executor.sleep(APPLY_POLL_INTERVAL).await;
        }
    }

    /// Waits asynchronously until [`Replica::read_data`] would not block.
    pub async fn wait_for_data(&self) {
        while self.is_apply_offloaded() && self.engine.read_snapshot().is_none() {
            self.executor.sleep(APPLY_POLL_INTERVAL).await;
        }
    }

    /// Waits while an offloaded entry is partly applied, which makes the readable data outdated.
    pub async fn await_entry(&self) {
        while self.is_apply_offloaded() && self.progress.is_halfway.load(Ordering::Relaxed) {
            self.executor.sleep(APPLY_POLL_INTERVAL).await;
        }
    }

    /// Locks the engine for a caller that must be notified of every later change.
    pub fn read_to_watch(&self) -> DataGuard<'_> {
        // A read snapshot is safe during speculative execution, which changes nothing.
        let stand_in = self.engine.read_snapshot().filter(|_| !self.is_apply_offloaded());
        stand_in.unwrap_or_else(|| RwLockReadGuard::map(self.read(), |engine| engine))
    }

    /// Suspends or resumes applying, for a pool that is not writable yet.
    pub(crate) fn hold_applies(&self, is_held: bool) {
        self.progress.is_aside.store(is_held, Ordering::SeqCst);
    }

    /// Returns the number of operations applied since startup.
    pub fn applied_ops(&self) -> u64 {
        self.pace.applied_ops()
    }

    /// Why the replica stopped, if it did.
    pub fn stop_reason(&self) -> Option<&GroupError> {
        self.reason.get()
    }

    /// Returns the eviction settings.
    pub fn eviction(&self) -> Eviction {
        *self.eviction.lock()
    }

    /// Sets the eviction settings and the matching policy of the access metadata.
    pub fn set_eviction(&self, rules: Eviction) {
        *self.eviction.lock() = rules;
        let engine = self.read();
        engine.recency().set_policy(rules.policy.recency());
        engine.set_evicts(rules.is_on());
    }

    /// Replaces the engine's access metadata.
    pub(crate) fn set_recency(&self, recency: Arc<Recency>) {
        self.engine.write().set_recency(recency);
    }

    /// Releases the pool of a stopped replica, which idle connections may still reference.
    pub(crate) fn release_pool(&self) {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(MIN_MEMORY_BYTES))));
        let options = PoolOptions {
            capacity_bytes: MIN_MEMORY_BYTES,
            new_hash_key: [0; 2],
            new_uuid: [0; 16],
        };
        if let Ok((store, ..)) = Store::open(mem, &options) {
            let mut engine = Engine::new(store);
            engine.start_without_units();
            *self.engine.write() = engine;
        }
    }

    /// Stops the replica permanently and notifies the node. Pending and later requests fail with
    /// `reason`.
    pub fn stop(&self, reason: String) {
        if self.refuse_writes(reason)
            && let Some(reason) = self.reason.get()
        {
            (self.on_stop)(reason);
        }
    }

    /// Stops applying after an operation failed, since skipping it would fork the history. Reads
    /// are still served.
    pub fn halt(&self, reason: String) {
        tracing::error!("{reason}; readable data is still served");
        self.refuse_writes(reason);
        if let Some(consensus) = self.consensus.get().cloned() {
            // A leader that cannot apply would block the election of another.
            drop(self.executor.spawn(async move { consensus.stop().await }));
        }
    }

    /// Stops accepting writes. Returns false if they were already stopped for another reason.
    fn refuse_writes(&self, reason: String) -> bool {
        if self.reason.set(GroupError { reason }).is_err() {
            return false;
        }
        self.stopped.store(true, Ordering::Release);
        if !self.is_standalone() {
            self.view.update(false, None, 0, None);
        }
        self.pace.resume();
        self.abandon_in_flight();
        let queued = std::mem::take(&mut *self.queue.lock());
        queued.iter().for_each(|submission| self.refuse(submission));
        let why = self.reason.get().map_or("", |error| &error.reason);
        self.waiters.dismiss(&match self.has_left.load(Ordering::Acquire) {
            // Other replicas will serve these clients.
            true => WaitEnd::Dismissed,
            false => WaitEnd::Failed(format!("MISCONF {why}")),
        });
        true
    }

    /// Ends a proposal that will not be applied here. Other replicas may still apply it.
    fn abandon_submission(&self, submission: &Arc<Submission>) {
        match self.is_standalone() {
            true => self.refuse(submission),
            false => submission.end(SubmissionOutcome::Unknown),
        }
    }

    fn refuse(&self, submission: &Arc<Submission>) {
        if self.has_left.load(Ordering::Acquire) {
            // Redirect to the remaining replicas.
            return submission.end(SubmissionOutcome::NotLeader);
        }
        let reason = self.reason.get().map_or("the shard has stopped", |error| &error.reason);
        refuse(submission, &format!("MISCONF {reason}"));
    }
}

/// Answers all commands of a batch with an error.
fn refuse(submission: &Arc<Submission>, text: &str) {
    submission.batch().fail(text);
    submission.finish();
}
