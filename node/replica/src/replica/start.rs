//! Replica configuration and startup.

use std::sync::atomic::{AtomicBool, AtomicU16};
use std::sync::{Arc, Weak};

use cairn_config::Reads;
use cairn_engine::{ENGINE_VERSION_OLDEST, Engine};
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::append_pacing::Pacing;
use cairn_raft::consensus::Consensus;
use cairn_raft::log_store::LogStore;
use cairn_raft::runtime::Executor;
use cairn_raft::standalone::StandaloneLeader;
use cairn_raft::state_machine::{GroupError, StateMachine};
use cairn_raft::timeouts::Timeouts;
use cairn_raft::vote;
use cairn_raft::vote::Vote;
use cairn_store::log::{Log, LogError};
use cairn_transport::SharedTransport;
use parking_lot::Mutex;

use super::apply_progress::Progress;
use super::applying::Failures;
use super::group::RaftGroup;
use super::log_retention::LogRetention;
use super::membership_change::MembershipChange;
use super::pool::Pool;
use super::proposing::Proposer;
use super::read_index::FollowerReads;
use super::slow_write_tracker::LongWorkTracker;
use crate::backup::Backups;
use crate::pool_file::PoolLocation;
use crate::replay::Entries;
use crate::replica::Replica;
use crate::waiters::Waiters;

/// How a replica reaches consensus.
pub enum ReplicaConfig {
    /// Standalone: this node is the only voter and becomes leader immediately.
    Standalone,
    /// Member of a Raft group. A group without log or pool is bootstrapped with the members in
    /// `first`, if given.
    Member {
        /// Transport to the other members.
        transport: SharedTransport,
        /// Initial members of a new group, with their peer addresses.
        first: Option<Vec<(NodeId, String)>>,
        /// The replica has been a voter before, so its vote and log must still exist.
        has_voted: bool,
        /// Log bytes retained for lagging members. A member that is further behind needs a snapshot
        /// transfer.
        keep_bytes: u64,
        /// How the leader confirms its leadership for reads.
        reads: Reads,
        /// Raft timeouts, scaled to the latency between members.
        timeouts: Timeouts,
    },
}

impl ReplicaConfig {
    fn timeouts(&self) -> Timeouts {
        match self {
            ReplicaConfig::Standalone => Timeouts::default(),
            ReplicaConfig::Member { timeouts, .. } => *timeouts,
        }
    }
}

/// The recovered state from which a replica is built.
pub struct ReplicaParts {
    /// The shard.
    pub shard: ShardId,
    /// This node's id.
    pub node: NodeId,
    /// The machine's boot id, or zeros.
    pub boot_id: [u8; 16],
    /// All writes of the previous run are known to be on disk, regardless of the boot id.
    pub has_all: bool,
    /// The engine. Its last applied entry is in the log or has been purged.
    pub engine: Engine,
    /// Location of the pool.
    pub location: Arc<dyn PoolLocation>,
    /// The log.
    pub log: Arc<Log>,
    /// Runs openraft's tasks and provides time and randomness.
    pub executor: Arc<Executor>,
}

impl Replica {
    /// Starts a replica. `on_stop` is called once if it stops because its log or pool failed.
    /// `stats` record write lock hold times: the first for the apply path, the second for the
    /// checkpointer. On return, a standalone replica is leader and has applied its whole log.
    ///
    /// # Errors
    /// Startup or self-election failed, or a member has lost its persistent Raft state.
    pub fn start(
        parts: ReplicaParts,
        config: ReplicaConfig,
        stats: [Arc<Stats>; 2],
        on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
    ) -> Result<Arc<Replica>, String> {
        let (shard, node, boot_id, log) =
            (parts.shard, parts.node, parts.boot_id, Arc::clone(&parts.log));
        let has_all = parts.has_all;
        let vote = log.vote(shard);
        let is_new = vote.is_none() && parts.engine.store().membership().is_empty();
        // A replica that crashed between its first entry and its first vote is already
        // bootstrapped.
        let is_unborn = is_new && log.last(shard).is_none();
        let is_lazy = log.is_lazy();
        let kept = vote.as_deref().and_then(Vote::decode);
        let has_voted = vote.is_some();
        let timeouts = config.timeouts();
        let replica = Replica::new(parts, timeouts, stats, on_stop);
        replica.install_wake_hook();
        replica.raft.set_lacks_pool(replica.read().store().is_placeholder());
        let weak = Arc::downgrade(&replica);
        let on_error = Arc::new(move |what: &str, error: &LogError| {
            if let Some(replica) = weak.upgrade() {
                replica.stop(format!(
                    "{what}: {error}; writes are refused until the node is restarted on a healthy \
                     device"
                ));
            }
        });
        let kept_in = Arc::clone(&log);
        let log = LogStore::new(log, shard, boot_id, on_error);
        let weak: Weak<Replica> = Arc::downgrade(&replica);
        // Set if a former voter has lost all its state.
        let mut is_gone = false;
        // Holding the driver lock keeps other threads from running the tasks.
        let driver = replica.driver.lock();
        replica.executor.block_on(async {
            let (transport, first) = match config {
                ReplicaConfig::Standalone => {
                    replica.raft.set_standalone(StandaloneLeader::lead(log, node, weak).await?);
                    return Ok(());
                }
                ReplicaConfig::Member {
                    transport, first, has_voted, keep_bytes, reads, ..
                } => {
                    is_gone = has_voted && is_new;
                    replica.raft.set_copy(replica.location().is_copy());
                    if has_voted {
                        replica.raft.set_has_voted();
                    }
                    let (_, applied) = replica.read().store().applied();
                    let kept =
                        replica.retention.set_retention(keep_bytes, (&kept_in, shard), applied);
                    kept.map_err(|error| error.to_string())?;
                    replica.view().allow_lease(reads == Reads::Lease);
                    (transport, first)
                }
            };
            replica.waiters.share();
            let positions = Arc::clone(&replica.retention.positions);
            let network = replica.raft.connect(transport, positions, &log);
            let machine = StateMachine::new(weak);
            let consensus = Consensus::start(node, timeouts, network, log, machine).await?;
            let [votes_alone, is_only] = consensus.sole_voter_and_member(node).await;
            // No peer depends on the unsynced log tail of a sole member.
            vote::check_no_data_loss(is_gone, kept, boot_id, is_lazy && !is_only && !has_all)?;
            vote::update_boot_id(&kept_in, shard, boot_id)?;
            if let Some(first) = first.filter(|_| is_unborn && !replica.raft.is_in_initial_sync()) {
                consensus.initialize(first).await?;
            }
            replica.raft.set_consensus(consensus);
            if has_voted {
                replica.abstain(votes_alone && !replica.raft.is_syncing());
            } else {
                replica.raft.resume_elections();
            }
            replica.spawn_heartbeats();
            Ok::<(), String>(())
        })?;
        replica.refresh_view();
        drop(driver);
        Ok(replica)
    }

    /// Creates a read-only replica whose log cannot be applied, for `reason`.
    pub fn halted(
        parts: ReplicaParts,
        stats: [Arc<Stats>; 2],
        on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
        reason: String,
    ) -> Arc<Replica> {
        let replica = Replica::new(parts, Timeouts::default(), stats, on_stop);
        replica.view().set_standalone();
        replica.halt(reason);
        replica
    }

    fn new(
        parts: ReplicaParts,
        timeouts: Timeouts,
        [stats, checkpoint_stats]: [Arc<Stats>; 2],
        on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
    ) -> Arc<Replica> {
        let ReplicaParts { shard, node, engine, location, log, executor, .. } = parts;
        let (term, index) = engine.store().applied();
        let waiters = Arc::new(Waiters::new(node, Arc::clone(engine.watches()), (term, index)));
        let pacing = Pacing::new(!log.is_immediate());
        Arc::new_cyclic(|itself| Replica {
            itself: Weak::clone(itself),
            shard,
            raft: RaftGroup::new(shard, &executor, timeouts, pacing, location.is_in_initial_sync()),
            pool: Pool::new(engine, location, &log, &executor, checkpoint_stats),
            retention: LogRetention::new(&executor),
            follower_pacing: super::FollowerPacing::new(),
            driver: Mutex::new(Proposer::new(&executor)),
            progress: Progress::new((term, index), &executor),
            long_work: LongWorkTracker::new(shard, &executor),
            failures: Failures::new(shard, Entries { log: &log, shard }.end()),
            membership_change: MembershipChange::new(shard, &executor),
            follower_reads: FollowerReads::new(shard, &executor),
            backups: Backups::new(&executor),
            backup_pause_end: Default::default(),
            switched_version: AtomicU16::new(0),
            cluster_version: AtomicU16::new(ENGINE_VERSION_OLDEST),
            has_large_entry: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            paging: Default::default(),
            access_metadata_loaded: Default::default(),
            eviction: Default::default(),
            senders: Default::default(),
            tenant_scheduler: Default::default(),
            queue: Default::default(),
            transactions: Default::default(),
            scripting: Default::default(),
            in_flight: Default::default(),
            feed: Default::default(),
            confirmations: Default::default(),
            read_rounds: Default::default(),
            receiver: Default::default(),
            executor,
            log,
            waiters,
            stats,
            on_stop,
        })
    }

    /// Ensures that the replica is driven when a task is woken externally: by a connection waiting
    /// for a reply, or else by the driver thread.
    fn install_wake_hook(self: &Arc<Self>) {
        let (weak, executor) = (Arc::downgrade(self), Arc::downgrade(&self.executor));
        self.executor.set_wake_hook(Box::new(move || {
            // During an offloaded apply, the waiting connection may be blocked on the engine lock.
            let replica = weak.upgrade().filter(|replica| !replica.progress.is_offloaded());
            let waiting = replica.and_then(|replica| {
                replica
                    .in_flight
                    .lock()
                    .front()
                    .and_then(|entry| entry.submissions.first().cloned())
            });
            let Some(executor) = executor.upgrade() else { return };
            match waiting {
                None => executor.wake_timer_thread_lazily(),
                Some(waiting) if waiting.wake() => {}
                Some(_) => executor.wake_timer_thread(),
            }
        }));
    }
}
