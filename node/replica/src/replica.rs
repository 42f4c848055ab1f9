//! One replica of one shard: timestamps, replicates, applies and answers submissions.
//!
//! **Flat combining.** Submissions are queued. The thread that gets the driver lock drains the
//! queue, builds entries, passes them to openraft and runs its tasks, which append and apply on
//! behalf of all. Other threads keep waiting; the holder rechecks after unlocking, so nothing is
//! missed. With an in-memory log, a standalone node applies an entry within its submitter's turn.
//! With a file, the log thread reports durable entries in order and wakes one waiter to drive. A
//! background thread drives timers and other work that no client waits for.
//!
//! A write passes three parts, each with private state: [`scripting`] runs scripts speculatively,
//! [`proposing`] builds the entry, and [`applying`] applies it. They share the Raft [`group`], the
//! [`pool`], the [`queue`], the entries [in flight](in_flight) and the apply [`apply_progress`], none of
//! which knows the replica. `Replica`'s own methods coordinate several parts.
//!
//! Lock order: driver, engine, a submission's batch, the entries in flight, the queue (held only
//! for a push or swap). Readers take only the engine lock.

mod apply_progress;
mod applying;
mod checkpoint_schedule;
mod checkpointing;
mod engine_lock;
mod engine_version;
mod follower_pacing;
mod full_sync;
mod group;
mod in_flight;
mod key_event_feed;
mod leadership;
mod log_retention;
mod log_shipping;
mod membership_change;
pub mod node_memory;
mod peer_requests;
mod pool;
mod pool_space;
pub mod proposing;
mod queue;
mod quorum_reads;
mod read_index;
mod read_rounds;
mod readiness;
mod replicated_index;
pub mod scripting;
mod slow_write_tracker;
mod start;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transaction_state;

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use cairn_engine::{Engine, Eviction};
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use cairn_store::Db;
use cairn_store::log::Log;
use parking_lot::{Mutex, RwLockReadGuard};

use self::apply_progress::Progress;
use self::applying::Failures;
pub(crate) use self::checkpoint_schedule::EpochSize;
pub use self::engine_lock::DataGuard;
use self::follower_pacing::FollowerPacing;
use self::full_sync::Receiver;
pub use self::group::{GroupMember, GroupStatus, RaftGroup, Role};
use self::in_flight::InFlightEntries;
use self::key_event_feed::FeedBuffer;
pub use self::key_event_feed::ReaderStatus;
pub use self::key_event_feed::{Feed, decode as decode_happening};
use self::log_retention::LogRetention;
pub use self::log_shipping::LogPosition;
use self::membership_change::MembershipChange;
use self::pool::Pool;
use self::proposing::Proposer;
use self::queue::SubmissionQueue;
use self::transaction_state::TransactionState;

use self::quorum_reads::Confirmations;
use self::read_index::FollowerReads;
pub use self::read_index::ReadIndexGuard;
use self::read_rounds::ReadRounds;
pub use self::read_rounds::Round;
pub use self::readiness::Unready;
use self::scripting::{MAX_LOCK_HOLD, Scripting};
pub use self::slow_write_tracker::LongWork;
use self::slow_write_tracker::LongWorkTracker;
pub use self::start::{ReplicaConfig, ReplicaParts};
use cairn_host::clock;
use cairn_host::metrics::{LockKind, ThreadMetrics as Stats};
use cairn_raft::lease::LeaderView;
use cairn_raft::runtime::Executor;
use cairn_raft::state_machine::{APPLY_POLL_INTERVAL, GroupError};
use cairn_raft::timeouts::Timeouts;
use cairn_transport::SharedTransport;

use super::backup::Backups;
use super::batch::dedup_ids::Senders;
use super::batch::{Batch, Submission, SubmissionOutcome};
use super::paging::Paging;
use super::pinned_read::PinnedRoot;
use super::pool_file::PoolLocation;
use super::tenant_scheduler::TenantScheduler;
use super::waiters::{WaitEnd, Waiters};

/// One replica of one shard.
pub struct Replica {
    itself: Weak<Replica>,
    shard: ShardId,
    /// Runs the Raft tasks.
    executor: Arc<Executor>,

    /// The engine and its pool.
    pub pool: Pool,
    log: Arc<Log>,
    retention: LogRetention,
    follower_pacing: FollowerPacing,
    /// State for pools larger than memory.
    pub paging: Paging,
    eviction: Mutex<Eviction>,
    /// Set once the previous process's access metadata, if any, is in use.
    pub access_metadata_loaded: tokio::sync::SetOnce<()>,

    /// Assigns dedup ids to the batches that this node forwards.
    senders: Senders,
    pub(crate) tenant_scheduler: TenantScheduler,
    queue: SubmissionQueue,
    driver: Mutex<Proposer>,
    /// An entry too large for one record is being staged in chunks.
    has_large_entry: AtomicBool,
    /// Runs scripts.
    pub scripting: Scripting,
    pub(crate) in_flight: InFlightEntries,
    /// How far entries have been applied.
    pub progress: Progress,
    /// Slow work that is under way.
    pub long_work: LongWorkTracker,
    /// Operations that could not be applied.
    pub failures: Failures,
    /// Blocked clients.
    pub waiters: Arc<Waiters>,
    /// The parts of cross-shard transactions that are prepared here.
    pub transactions: TransactionState,
    /// Key events for other nodes.
    feed: FeedBuffer,
    /// Counters of the applying thread.
    stats: Arc<Stats>,

    /// Leadership and membership.
    pub raft: RaftGroup,
    /// The membership change that is under way.
    pub membership_change: MembershipChange,
    confirmations: Mutex<Confirmations>,
    read_rounds: ReadRounds,
    /// The state of linearizable reads while this replica is a follower.
    pub follower_reads: FollowerReads,
    /// Receives a peer's pool in a full sync.
    receiver: Receiver,
    /// The pool's running backup.
    pub backups: Backups,
    /// The end of the pause for a restore point, in executor nanoseconds; 0 without one.
    backup_pause_end: AtomicU64,
    /// The engine version of the last applied switch that was observed, or 0.
    switched_version: AtomicU16,
    /// The engine version that the first shard has switched to, which every node therefore
    /// supports.
    cluster_version: AtomicU16,

    /// This node has left the shard, so requests are redirected.
    has_left: AtomicBool,
    on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl Replica {
    /// Returns the transport, unless the node is standalone.
    pub fn transport(&self) -> Option<&SharedTransport> {
        self.raft.transport()
    }

    /// Returns the group's timeouts.
    pub fn timeouts(&self) -> Timeouts {
        self.raft.timeouts()
    }

    /// Returns the executor of openraft's tasks.
    pub fn executor(&self) -> &Arc<Executor> {
        &self.executor
    }

    /// Returns Unix time in milliseconds from this machine's clock, or the members' median if the
    /// clock deviates too far from it.
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.executor.wall_ms()
    }

    /// Returns where the pool is stored.
    #[inline]
    pub fn location(&self) -> &dyn PoolLocation {
        self.pool.location()
    }

    /// Returns what this replica knows of its group's leader.
    #[inline]
    pub fn view(&self) -> &LeaderView {
        self.raft.view()
    }

    /// Assigns dedup ids that make a batch safe to retry, if it writes.
    pub fn assign_dedup_ids(&self, batch: &mut Batch, always_records_reply: bool) {
        if batch.lacks_dedup_ids() && !self.is_standalone() {
            let sender = self.senders.take(self.wall_ms(), || self.executor.seeds().next_seed());
            batch.assign_dedup_ids(sender, always_records_reply);
        }
    }

    /// Whether this is a standalone node's replica.
    pub fn is_standalone(&self) -> bool {
        self.view().is_standalone()
    }

    /// Whether this node leads.
    pub fn leads(&self) -> bool {
        self.view().leads()
    }

    /// Returns the group's members, as known to this node.
    pub fn members(&self) -> Vec<GroupMember> {
        self.raft.members()
    }

    /// Returns the group's Raft status.
    pub fn status(&self) -> GroupStatus {
        self.raft.status()
    }

    /// Fires timers and runs pending background work. Called by the driver thread or a simulation.
    pub fn run_due_work(self: &Arc<Self>) {
        self.executor.fire_timers();
        self.switch_engine_when_idle();
        self.drive_briefly();
        self.check_consensus();
    }

    /// Locks the engine for reading. Hold the guard only for a bounded run of reads, and never
    /// across an await.
    pub fn read(&self) -> RwLockReadGuard<'_, Engine> {
        self.pool.engine.read()
    }

    /// Like [`Self::read`], for callers that need only the data and not the allocator's state.
    /// During a slow write, returns a read snapshot from before that write.
    #[inline]
    pub fn read_data(&self) -> DataGuard<'_> {
        self.pool.engine.read_data()
    }

    /// Non-blocking [`Self::read_data`], for callers that may already hold an engine lock.
    pub fn try_read_data(&self) -> Option<DataGuard<'_>> {
        self.pool.engine.try_read_recursive()
    }

    /// Pins the current root for a slow, lock-free read. `stats` belong to the calling thread.
    pub fn pin(&self, stats: &Stats) -> PinnedRoot {
        self.pool.engine.pin(|engine| {
            let start = clock::now();
            let pinned = PinnedRoot::of(engine);
            stats.record_lock_hold(LockKind::Write, clock::nanos_since(start));
            pinned
        })
    }

    /// Runs `work` under the read lock or, if it needs the disk, again on another thread with a read
    /// snapshot. Returns `None` if that thread fails.
    pub async fn read_cold<T: Send + 'static>(
        &self,
        work: impl Fn(&Engine) -> T + Send + 'static,
    ) -> Option<T> {
        if !self.paging.is_on() {
            return Some(work(&self.read()));
        }
        self.wait_for_engine().await;
        let resident = {
            let engine = self.read();
            engine.store().view().if_resident(|| work(&engine))
        };
        if resident.is_some() {
            return resident;
        }
        let (snapshot, pin) = self.pool.engine.pin(Engine::read_snapshot);
        self.executor.offload(move || (work(&snapshot), pin).0).await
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
        self.progress.term()
    }

    /// Whether an entry of the current term, and so every earlier commit, has been applied.
    pub fn is_in_term(&self) -> bool {
        self.is_standalone() || self.term() == self.view().term()
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        self.progress.applied()
    }

    /// Whether this node leads but has yet to apply entries of earlier terms, which may have been
    /// acknowledged.
    fn has_inherited_entries(&self) -> bool {
        !self.is_standalone() && self.leads() && self.view().term() != self.term()
    }

    /// On a leader: returns an index that covers all acknowledged writes.
    pub fn acknowledged(&self) -> LogIndex {
        let applied = self.applied();
        match self.has_inherited_entries() {
            true => self.status().last.unwrap_or_default().max(applied),
            false => applied,
        }
    }

    /// Returns how many other members have all acknowledged writes: counted on the leader, inferred
    /// from the quorum size elsewhere.
    pub fn replicas_in_sync(&self) -> usize {
        match self.leads() {
            true => self.raft.replicas_with(self.acknowledged()),
            false => self.members().iter().filter(|member| member.is_voter).count() / 2,
        }
    }

    fn itself(&self) -> Arc<Replica> {
        self.itself.upgrade().expect("the caller holds a strong reference")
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
        while self.progress.is_offloaded() && self.pool.engine.read_snapshot().is_none() {
            self.executor.sleep(APPLY_POLL_INTERVAL).await;
        }
    }

    /// Waits while an offloaded entry is partly applied, which makes the readable data outdated.
    pub async fn await_entry(&self) {
        while self.progress.is_offloaded() && self.progress.is_partly_applied() {
            self.executor.sleep(APPLY_POLL_INTERVAL).await;
        }
    }

    /// Whether a reader would block for long: an apply is offloaded, or a speculation is in a slow
    /// command.
    pub fn is_engine_busy(&self) -> bool {
        self.progress.is_offloaded()
            || self.scripting.is_running() && !self.pool.engine.is_free_within(4 * MAX_LOCK_HOLD)
    }

    /// Whether any work is waiting for an entry to be applied. Never blocks on the engine lock.
    pub fn has_waiting(&self) -> bool {
        self.progress.is_offloaded() || self.has_pending_submissions()
    }

    /// Kills the running slow script, if any, like SCRIPT KILL.
    pub fn kill_script(&self) {
        self.read_data().running().kill(Db(0));
    }

    /// Publishes the last applied entry.
    fn publish_applied(&self, term: Term, index: LogIndex) {
        let before = self.progress.replace_term(term);
        // Record the deliveries first, so that a thread that sees the entry as applied also sees
        // them.
        let has_unreported_deliveries = self.waiters.on_applied(index);
        self.progress.set_applied(index);
        if has_unreported_deliveries {
            self.waiters.publish_deliveries();
        }
        if before != term {
            if !self.is_standalone() {
                self.in_flight.reject_older_terms(term);
            }
            self.waiters.begin_term(term);
        }
    }

    /// Locks the engine for a caller that must be notified of every later change.
    pub fn read_to_watch(&self) -> DataGuard<'_> {
        // A read snapshot is safe during speculative execution, which changes nothing.
        let snapshot = self.pool.engine.read_snapshot().filter(|_| !self.progress.is_offloaded());
        snapshot.unwrap_or_else(|| RwLockReadGuard::map(self.read(), |engine| engine))
    }

    /// Why the replica stopped, if it did.
    pub fn stop_reason(&self) -> Option<&GroupError> {
        self.raft.stop_reason()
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
        if let Some(memory) = self.memory() {
            memory.node.changed.notify_one();
        }
    }

    /// Stops the replica permanently and notifies the node. Pending and later requests fail with
    /// `reason`.
    pub fn stop(&self, reason: String) {
        if self.refuse_writes(reason)
            && let Some(reason) = self.raft.stop_reason()
        {
            (self.on_stop)(reason);
        }
    }

    /// Stops applying after an operation failed, since skipping it would fork the history. Reads
    /// are still served.
    pub fn halt(&self, reason: String) {
        tracing::error!("{reason}; readable data is still served");
        self.refuse_writes(reason);
        if let Some(consensus) = self.raft.consensus().cloned() {
            // Stop Raft too: a leader that cannot apply entries would prevent the election of
            // another.
            drop(self.executor.spawn(async move { consensus.stop().await }));
        }
    }

    /// Stops accepting writes. Returns false if they were already stopped for another reason.
    fn refuse_writes(&self, reason: String) -> bool {
        if !self.raft.mark_stopped(reason) {
            return false;
        }
        self.pool.pace.resume();
        self.in_flight.abandon(|submission| self.abandon_submission(submission));
        self.queue.reject(|submission| self.refuse(submission));
        self.settle_unconfirmed(usize::MAX, None);
        let why = self.raft.stop_reason().map_or("", |error| &error.reason);
        self.waiters.dismiss(&match self.has_left.load(Ordering::Acquire) {
            // Other replicas will serve these clients.
            true => WaitEnd::LeadershipLost,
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
        let reason = self.raft.stop_reason().map_or("the shard has stopped", |error| &error.reason);
        refuse(submission, &format!("MISCONF {reason}"));
    }
}

/// Answers all commands of a batch with an error.
fn refuse(submission: &Arc<Submission>, text: &str) {
    submission.batch().fail(text);
    submission.finish();
}

/// Returns " of shard N" for log messages; empty for the first shard.
fn shard_suffix(shard: ShardId) -> String {
    match shard {
        ShardId::FIRST => String::new(),
        shard => format!(" of shard {shard}"),
    }
}
