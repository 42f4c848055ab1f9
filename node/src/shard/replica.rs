//! One replica of one shard: stamps what is submitted, has its group agree on it, applies and answers it.
//!
//! **Flat combining.** Submissions go into a queue; whoever gets the driver's lock takes all that
//! is queued, makes entries of it, gives them to openraft and runs openraft's tasks, which append
//! what is proposed and apply what is committed, for everyone. Whoever does not get the lock goes
//! back to waiting: the holder looks once more after it let go, so nothing is left behind. On a
//! memory log a group of one has applied an entry when its submitter's turn ends, and nobody waits.
//! On a file the log's thread reports entries durable in order and wakes one waiter, which drives
//! for all. What wakes openraft when nobody waits for a reply, its timers first of all, is driven
//! by a thread of the replica's own.
//!
//! A write passes three parts, each with state that the others cannot see: [`scripting`] runs a script on trial,
//! [`proposing`] makes the entry, and [`applying`] gives it effect. `Replica` holds what they share, and its own
//! files are about the group and the pool.
//!
//! Lock order: driver, then engine, then a submission's batch, then what is in flight, then the
//! queue (held for a push or a swap only). Readers take the engine's lock alone.

mod applying;
mod change;
mod engine_lock;
mod epoch_pace;
mod feed;
mod filling;
mod full_disk;
mod in_flight;
mod leadership;
mod log_retention;
mod long_work;
mod members;
mod peer_requests;
mod pool_room;
mod progress;
pub(crate) mod proposing;
mod read_index;
mod scripting;
mod start;
#[cfg(test)]
pub(crate) mod tests;
mod upkeep;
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
use cairn_store::{Committer, PoolOptions, Store};
use parking_lot::{Mutex, RwLockReadGuard};

use self::applying::Failures;
pub use self::engine_lock::DataGuard;
use self::engine_lock::EngineLock;
use self::epoch_pace::EpochPace;
pub(crate) use self::epoch_pace::EpochSize;
use self::feed::Feed;
pub(crate) use self::feed::Reading;
pub use self::feed::decode as decode_happening;
use self::filling::Filling;
pub use self::full_disk::Unready;
use self::in_flight::InFlight;
use self::leadership::Leadership;
pub use self::leadership::Role;
use self::log_retention::LogRetention;
pub use self::long_work::LongWork;
use self::members::Membership;
pub use self::members::{GroupMember, GroupStatus};
use self::pool_room::PoolRoom;
use self::progress::Progress;
use self::proposing::Proposer;
pub(crate) use self::read_index::Asking;
use self::read_index::FollowerReads;
use self::scripting::Scripting;
pub use self::start::{ReplicaConfig, ReplicaParts};
use super::backup::Backups;
use super::batch::once::Senders;
use super::batch::{Batch, Outcome, Submission};
use super::message_throttle::MessageThrottle;
use super::paging::Paging;
use super::pool_file::PoolLocation;
use super::snapshot_receive::Arriving;
use super::tenant_turns::Turns;
use super::waiters::{WaitEnd, Waiters};
use crate::ops::config::MEMORY_MIN;
use crate::ops::metrics::Shard as Stats;
use crate::raft::alone::Alone;
use crate::raft::consensus::Consensus;
use crate::raft::lease::LeaderView;
use crate::raft::pacing::Pacing;
use crate::raft::quorum_check::QuorumCheck;
use crate::raft::runtime::Executor;
use crate::raft::state_machine::GroupError;
use crate::raft::timeouts::Timeouts;
use crate::transport::SharedTransport;

/// Between two looks whether an entry that takes long has been applied.
const STAND_BY: Duration = Duration::from_millis(2);

/// One replica of one shard.
pub struct Replica {
    itself: Weak<Replica>,
    shard: ShardId,
    /// How far entries have been applied.
    progress: Progress,
    follower_reads: FollowerReads,
    engine: EngineLock,
    /// Operations that could not be applied.
    pub(crate) failures: Failures,
    location: Arc<dyn PoolLocation>,
    filling: Filling,
    log: Arc<Log>,
    queue: Mutex<VecDeque<Arc<Submission>>>,
    driver: Mutex<Proposer>,
    /// The newest engine that every member has, as far as they have said which they have.
    common_version: AtomicU16,
    /// What was proposed here, in order.
    in_flight: Mutex<VecDeque<InFlight>>,
    /// Runs the tasks of the consensus.
    executor: Arc<Executor>,
    /// Of a member of a cluster.
    consensus: OnceLock<Consensus>,
    /// What stands in its place where there is no other member.
    alone: OnceLock<Arc<Alone>>,
    view: LeaderView,
    /// Whether a majority answers this leader.
    quorum: Arc<QuorumCheck>,
    pacing: Arc<Pacing>,
    timeouts: Timeouts,
    /// The way to the other members.
    transport: OnceLock<SharedTransport>,
    membership: Membership,
    leadership: Leadership,
    /// A peer's pool that is on its way here.
    pub(crate) arriving: Mutex<Option<Arriving>>,
    /// When it was last said why a peer's pool is not taken, and why.
    pub(crate) refused_pool: MessageThrottle,
    /// The backup that is being taken of the pool.
    pub(crate) backups: Backups,
    /// Whether the pool is larger than memory.
    pub(crate) paging: Paging,
    stopped: AtomicBool,
    reason: OnceLock<GroupError>,
    on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
    /// Commits the pool that took the place of the one whose committer is at work.
    replaced: Mutex<Option<Committer>>,
    /// What happens to keys, for other nodes.
    feed: Feed,
    /// This node has no part in the shard any more: others answer what comes.
    has_left: AtomicBool,
    /// An entry that is too long for one record goes ahead in pieces.
    has_long: AtomicBool,
    /// What was last said of a medium without room.
    said_full: MessageThrottle,
    pace: EpochPace,
    pool_room: PoolRoom,
    retention: LogRetention,
    eviction: Mutex<Eviction>,
    /// Clients that wait for keys.
    pub(crate) waiters: Arc<Waiters>,
    /// Name the batches that this node forwards.
    senders: Senders,
    /// Lets the batches of tenants in.
    pub(crate) turns: Turns,
    /// Runs scripts.
    pub scripting: Scripting,
    /// Counted into by whoever applies.
    stats: Arc<Stats>,
    /// Counted into by the thread that commits.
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

    /// Milliseconds since the Unix epoch: this machine's clock, or the median of the members' where
    /// it is far off that.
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

    /// Makes a batch safe to send again, if it writes and all nodes keep receipts.
    pub(crate) fn name(&self, batch: &mut Batch, is_binding: bool) {
        if batch.lacks_names() && !self.is_alone() && self.all_have_fourth_engine() {
            let sender = self.senders.take(self.wall_ms(), || self.executor.seeds().next_seed());
            batch.name(sender, is_binding);
        }
    }

    /// Whether the group has one member by its nature.
    pub fn is_alone(&self) -> bool {
        self.view.is_alone()
    }

    /// Does what is due: openraft's timers, and what nobody else attends to. For the thread that drives
    /// replicas, or a simulation in its place.
    pub fn attend(self: &Arc<Self>) {
        self.executor.fire();
        self.upgrade_unasked();
        self.drive_briefly();
        self.look_after_consensus();
    }

    /// Ends a wait of the thread that drives it.
    pub(crate) fn hurry(&self) {
        self.executor.hurry();
    }

    /// The engine for reading. Held for a bounded run of reads and never across an await.
    pub fn read(&self) -> RwLockReadGuard<'_, Engine> {
        self.engine.read()
    }

    /// The same for a caller that looks only at the data, and not at the pool's slabs. Beside a long write it gets the
    /// data from before that.
    #[inline]
    pub fn read_data(&self) -> DataGuard<'_> {
        self.engine.read_data()
    }

    /// The same for a caller that may hold this or another shard's engine already. It never waits.
    pub fn try_read_beside(&self) -> Option<DataGuard<'_>> {
        self.engine.try_read_recursive()
    }

    /// The shard's number.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Whether writes are acknowledged before the medium has them (`--durability everysec`).
    pub fn acknowledges_early(&self) -> bool {
        self.log.is_lazy()
    }

    /// Has the medium take all that was written so far; false when it does not.
    pub async fn sync_log(&self) -> bool {
        let log = Arc::clone(&self.log);
        let synced = self.executor.aside(move || log.flush().is_ok());
        synced.await.unwrap_or(false)
    }

    /// The log that holds its entries.
    pub fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// The term of the last entry applied.
    pub fn term(&self) -> Term {
        Term(self.progress.term.load(Ordering::Acquire))
    }

    /// The shard, for a line about its group; nothing for the first, which all nodes have.
    fn among_shards(&self) -> String {
        match self.shard {
            ShardId::FIRST => String::new(),
            shard => format!(" of shard {shard}"),
        }
    }

    /// Whether an entry of the term that this node is in has been applied here, and with it all that was
    /// agreed on before.
    pub fn is_in_term(&self) -> bool {
        self.is_alone() || self.term() == self.view.term()
    }

    /// The last entry applied.
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.progress.index.load(Ordering::Acquire))
    }

    /// Whether this node leads and has yet to apply what earlier leaders left: perhaps what they
    /// acknowledged.
    fn has_inherited(&self) -> bool {
        !self.is_alone() && self.leads() && self.view.term() != self.term()
    }

    /// All that was acknowledged lies up to here, on a leader.
    pub(crate) fn acknowledged(&self) -> LogIndex {
        let applied = self.applied();
        match self.has_inherited() {
            true => self.status().last.unwrap_or_default().max(applied),
            false => applied,
        }
    }

    fn itself(&self) -> Arc<Replica> {
        // Whoever calls holds one.
        self.itself.upgrade().expect("it is in use")
    }

    /// Whether the pool has ever named an artifact; true, too, while a writer has the engine. It never waits.
    pub fn may_have_artifacts(&self) -> bool {
        self.engine.try_read().is_none_or(|engine| engine.store().has_artifacts())
    }

    /// Waits while the [engine is taken](Self::is_engine_taken). For threads with more to do than to wait for the
    /// engine: what begins in between they do wait for.
    pub async fn stand_by(&self) {
        while self.is_engine_taken() {
            self.executor.rest(STAND_BY).await;
        }
    }

    /// The same before [`Replica::read_data`].
    pub async fn stand_by_for_data(&self) {
        while self.is_aside() && self.engine.stand_in().is_none() {
            self.executor.rest(STAND_BY).await;
        }
    }

    /// Waits while an entry is applied aside: the data that can be read are being changed then.
    pub async fn await_entry(&self) {
        while self.is_aside() && self.progress.is_halfway.load(Ordering::Relaxed) {
            self.executor.rest(STAND_BY).await;
        }
    }

    /// The engine for a caller that must learn of every change behind what it sees.
    pub fn read_to_watch(&self) -> DataGuard<'_> {
        // A trial changes nothing.
        let stand_in = self.engine.stand_in().filter(|_| !self.is_aside());
        stand_in.unwrap_or_else(|| RwLockReadGuard::map(self.read(), |engine| engine))
    }

    /// Whether the pool may not be changed yet: nothing is applied before it may.
    pub(crate) fn hold_applies(&self, is_held: bool) {
        self.progress.is_aside.store(is_held, Ordering::SeqCst);
    }

    /// Operations applied since the start.
    pub fn applied_ops(&self) -> u64 {
        self.pace.applied_ops()
    }

    /// Why the replica stopped, if it did.
    pub fn stop_reason(&self) -> Option<&GroupError> {
        self.reason.get()
    }

    /// How keys are chosen that go when memory is full.
    pub fn eviction(&self) -> Eviction {
        *self.eviction.lock()
    }

    /// Changes it, and what the record of use counts.
    pub fn set_eviction(&self, rules: Eviction) {
        *self.eviction.lock() = rules;
        let engine = self.read();
        engine.recency().set_policy(rules.policy.recency());
        engine.set_evicts(rules.is_on());
    }

    /// Puts another record of use in the place of the engine's.
    pub(crate) fn set_recency(&self, recency: Arc<Recency>) {
        self.engine.write().set_recency(recency);
    }

    /// Gives up the data, once the replica has ended: connections that were not used since still hold it.
    pub(crate) fn let_go(&self) {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(MEMORY_MIN))));
        let options =
            PoolOptions { capacity_bytes: MEMORY_MIN, new_hash_key: [0; 2], new_uuid: [0; 16] };
        if let Ok((store, ..)) = Store::open(mem, &options) {
            let mut engine = Engine::new(store);
            engine.begin_with_nothing();
            *self.engine.write() = engine;
        }
    }

    /// Stops the replica for good, and has the node told: what is in flight and all that comes is
    /// answered with the reason.
    pub fn stop(&self, reason: String) {
        if self.refuse_writes(reason)
            && let Some(reason) = self.reason.get()
        {
            (self.on_stop)(reason);
        }
    }

    /// Applies nothing more, for an operation could not be applied, and skipping it would be to
    /// invent another history. What can be read is served on.
    pub fn halt(&self, reason: String) {
        tracing::error!("{reason}; what can be read is served on");
        self.refuse_writes(reason);
        if let Some(consensus) = self.consensus.get().cloned() {
            // Who leads and applies nothing would keep another from leading.
            drop(self.executor.spawn(async move { consensus.stop().await }));
        }
    }

    /// False when writes are refused already, for another reason.
    fn refuse_writes(&self, reason: String) -> bool {
        if self.reason.set(GroupError { reason }).is_err() {
            return false;
        }
        self.stopped.store(true, Ordering::Release);
        if !self.is_alone() {
            self.view.note(false, None, 0, None);
        }
        self.pace.resume();
        self.leave_in_flight();
        let queued = std::mem::take(&mut *self.queue.lock());
        queued.iter().for_each(|submission| self.refuse(submission));
        let why = self.reason.get().map_or("", |error| &error.reason);
        self.waiters.dismiss(&match self.has_left.load(Ordering::Acquire) {
            // Others have the shard, and serve them.
            true => WaitEnd::Dismissed,
            false => WaitEnd::Failed(format!("MISCONF {why}")),
        });
        true
    }

    /// Ends what was proposed and will not be applied here: others may have it, and apply it.
    fn leave(&self, submission: &Arc<Submission>) {
        match self.is_alone() {
            true => self.refuse(submission),
            false => submission.end(Outcome::Unknown),
        }
    }

    fn refuse(&self, submission: &Arc<Submission>) {
        if self.has_left.load(Ordering::Acquire) {
            // Others have the shard: it is for them.
            return submission.end(Outcome::NotLeader);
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
