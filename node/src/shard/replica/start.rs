//! With whom a replica agrees, and how it starts.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use cairn_engine::{ENGINE_VERSION_USUAL, Engine};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_store::log::{Log, LogError};
use parking_lot::Mutex;

use super::applying::Failures;
use super::engine_lock::EngineLock;
use super::epoch_pace::EpochPace;
use super::leadership::Leadership;
use super::log_retention::LogRetention;
use super::members::Membership;
use super::pool_room::PoolRoom;
use super::progress::Progress;
use super::proposing::Proposer;
use super::scripting::Scripting;
use crate::ops::config::Reads;
use crate::ops::metrics::Shard as Stats;
use crate::raft::alone::Alone;
use crate::raft::consensus::Consensus;
use crate::raft::lease::LeaderView;
use crate::raft::log_store::LogStore;
use crate::raft::network::Network;
use crate::raft::pacing::Pacing;
use crate::raft::quorum_check::QuorumCheck;
use crate::raft::runtime::Executor;
use crate::raft::state_machine::GroupError;
use crate::raft::state_machine::StateMachine;
use crate::raft::timeouts::Timeouts;
use crate::raft::vote;
use crate::raft::vote::Vote;
use crate::shard::message_throttle::MessageThrottle;
use crate::shard::pool_file::PoolLocation;
use crate::shard::replay::Entries;
use crate::shard::replica::Replica;
use crate::shard::replica::filling::Filling;
use crate::shard::waiters::Waiters;
use crate::transport::SharedTransport;

/// With whom a replica agrees.
pub enum ReplicaConfig {
    /// With nobody: this node is its only voter, and leads it at once.
    Alone,
    /// With others, over this transport. A group that has neither log nor pool yet begins with the
    /// members in `first`, each with the address of its peer port, where that is given.
    Member {
        /// The way to them.
        transport: SharedTransport,
        /// The first members of a group that is being born.
        first: Option<Vec<(NodeId, String)>>,
        /// It has been a voter before: what it then promised must still be here.
        has_voted: bool,
        /// Bytes of entries that its log keeps for members that were away; one that was away for
        /// longer gets the whole pool.
        keep_bytes: u64,
        /// How it makes sure that it still leads when it answers a read.
        reads: Reads,
        /// How far apart the members are.
        timeouts: Timeouts,
    },
}

impl ReplicaConfig {
    fn timeouts(&self) -> Timeouts {
        match self {
            ReplicaConfig::Alone => Timeouts::default(),
            ReplicaConfig::Member { timeouts, .. } => *timeouts,
        }
    }
}

/// What a replica is made of: after recovery.
pub struct ReplicaParts {
    /// The shard.
    pub shard: ShardId,
    /// This node.
    pub node: NodeId,
    /// This boot of the machine, or zeros.
    pub boot_id: [u8; 16],
    /// The last run's writes are known to be here, whatever boot that was.
    pub has_all: bool,
    /// The engine, at an entry that the log holds or purged.
    pub engine: Engine,
    /// Where its pool lies.
    pub location: Arc<dyn PoolLocation>,
    /// The log.
    pub log: Arc<Log>,
    /// What runs openraft's tasks, and whose time and chance it lives by.
    pub executor: Arc<Executor>,
}

impl Replica {
    /// A replica, started. `on_stop` is told once when it stops because its log or its pool failed;
    /// `stats` take the holds of the write lock, the first those of applying, the second those of
    /// the thread that commits. Alone it leads when this returns, and has applied what its log holds.
    ///
    /// # Errors
    /// It could not start, or not elect itself; or a member has lost what it promised.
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
        // One that died between the first entry and its first vote has begun: it goes on.
        let is_unborn = is_new && log.last(shard).is_none();
        let is_lazy = log.is_lazy();
        let kept = vote.as_deref().and_then(Vote::decode);
        let has_voted = vote.is_some();
        let timeouts = config.timeouts();
        let replica = Replica::new(parts, timeouts, stats, on_stop);
        replica.hear_the_bell();
        let weak = Arc::downgrade(&replica);
        let on_error = Arc::new(move |what: &str, error: &LogError| {
            if let Some(replica) = weak.upgrade() {
                replica.stop(format!(
                    "{what}: {error}; writes are refused until the node is restarted on a working \
                     medium"
                ));
            }
        });
        let kept_in = Arc::clone(&log);
        let log = LogStore::new(log, shard, boot_id, on_error);
        let weak: Weak<Replica> = Arc::downgrade(&replica);
        // It was a voter, and nothing is here.
        let mut is_gone = false;
        // Nobody else runs the tasks while the driver's lock is held.
        let driver = replica.driver.lock();
        replica.executor.block_on(async {
            let (transport, first) = match config {
                ReplicaConfig::Alone => {
                    // It is set here alone.
                    let _ = replica.alone.set(Alone::lead(log, node, weak).await?);
                    replica.view.lead_for_ever();
                    return Ok(());
                }
                ReplicaConfig::Member {
                    transport, first, has_voted, keep_bytes, reads, ..
                } => {
                    is_gone = has_voted && is_new;
                    replica.membership.has_voted.store(has_voted, Ordering::Relaxed);
                    let (_, applied) = replica.read().store().applied();
                    let kept = replica.retention.keep(keep_bytes, (&kept_in, shard), applied);
                    kept.map_err(|error| error.to_string())?;
                    replica.view.allow_lease(reads == Reads::Lease);
                    (transport, first)
                }
            };
            replica.waiters.share();
            // It is set here alone.
            let _ = replica.transport.set(Arc::clone(&transport));
            let (quorum, pacing) = (Arc::clone(&replica.quorum), Arc::clone(&replica.pacing));
            let positions = Arc::clone(&replica.retention.positions);
            let network =
                Network::new(shard, transport, quorum, pacing, positions, log.steady(), timeouts);
            let machine = StateMachine::new(weak);
            let consensus = Consensus::start(node, timeouts, network, log, machine).await?;
            let [votes_alone, is_only] = consensus.is_by_itself(node).await;
            // Nobody else counts on the last second of one that has nobody else.
            vote::check_kept(is_gone, kept, boot_id, is_lazy && !is_only && !has_all)?;
            vote::cast_again(&kept_in, shard, boot_id)?;
            if let Some(first) = first.filter(|_| is_unborn && !replica.filling.is_on()) {
                consensus.begin(first).await?;
            }
            // It is set here alone.
            let _ = replica.consensus.set(consensus);
            if has_voted {
                replica.abstain(votes_alone && !replica.filling.is_on());
            } else if replica.filling.is_on() {
                replica.may_campaign_again();
            }
            replica.keep_beating();
            Ok::<(), String>(())
        })?;
        replica.look();
        drop(driver);
        Ok(replica)
    }

    /// A replica for reading alone: its log cannot be applied, for `reason`.
    pub fn halted(
        parts: ReplicaParts,
        stats: [Arc<Stats>; 2],
        on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
        reason: String,
    ) -> Arc<Replica> {
        let replica = Replica::new(parts, Timeouts::default(), stats, on_stop);
        replica.view.lead_for_ever();
        replica.halt(reason);
        replica
    }

    fn new(
        parts: ReplicaParts,
        timeouts: Timeouts,
        [stats, upkeep]: [Arc<Stats>; 2],
        on_stop: Box<dyn Fn(&GroupError) + Send + Sync>,
    ) -> Arc<Replica> {
        let ReplicaParts { shard, node, engine, location, log, executor, .. } = parts;
        let (term, index) = engine.store().applied();
        let waiters = Arc::new(Waiters::new(node, Arc::clone(engine.watches()), (term, index)));
        Arc::new_cyclic(|itself| Replica {
            itself: Weak::clone(itself),
            shard,
            progress: Progress::new((term, index)),
            follower_reads: Default::default(),
            engine: EngineLock::new(engine),
            failures: Failures::new(Entries { log: &log, shard }.end()),
            filling: Filling::new(location.is_filling()),
            pacing: Arc::new(Pacing::new(!log.is_immediate())),
            location,
            log,
            queue: Mutex::default(),
            driver: Mutex::new(Proposer::new(&executor)),
            common_version: AtomicU16::new(ENGINE_VERSION_USUAL),
            in_flight: Mutex::default(),
            senders: Default::default(),
            retention: LogRetention::new(&executor),
            backups: Default::default(),
            paging: Default::default(),
            executor,
            consensus: OnceLock::new(),
            alone: OnceLock::new(),
            view: LeaderView::default(),
            quorum: Arc::new(QuorumCheck::new(timeouts)),
            timeouts,
            transport: OnceLock::new(),
            membership: Membership::default(),
            leadership: Leadership::default(),
            pace: EpochPace::default(),
            pool_room: PoolRoom::default(),
            arriving: Mutex::default(),
            refused_pool: MessageThrottle::default(),
            stopped: AtomicBool::new(false),
            reason: OnceLock::new(),
            on_stop,
            replaced: Mutex::default(),
            feed: Default::default(),
            has_left: AtomicBool::new(false),
            has_long: AtomicBool::new(false),
            said_full: MessageThrottle::default(),
            eviction: Mutex::default(),
            waiters,
            turns: Default::default(),
            scripting: Scripting::default(),
            stats,
            upkeep,
        })
    }

    /// Has somebody drive when a task is woken from elsewhere: whoever waits for a reply, or else
    /// the replica's own thread.
    fn hear_the_bell(self: &Arc<Self>) {
        let (weak, executor) = (Arc::downgrade(self), Arc::downgrade(&self.executor));
        self.executor.set_bell(Box::new(move || {
            // While an entry is applied aside whoever waits may be waiting for the engine.
            let replica =
                weak.upgrade().filter(|replica| !replica.progress.is_aside.load(Ordering::SeqCst));
            let waiting = replica.and_then(|replica| {
                replica
                    .in_flight
                    .lock()
                    .front()
                    .and_then(|entry| entry.submissions.first().cloned())
            });
            let Some(executor) = executor.upgrade() else { return };
            match waiting {
                None => executor.nudge(),
                Some(waiting) if waiting.wake() => {}
                Some(_) => executor.hurry(),
            }
        }));
    }
}
