//! Linearizable follower reads. A follower may answer a read from any state that its leader had
//! after the read arrived.
//!
//! The follower must therefore have applied the leader's [`ReadIndex`]. It also must not be ahead
//! of the leader, or a client could see a write on the follower and then read older data on the
//! leader. So a read is valid only if the leader is known to have applied every entry that the read
//! may have seen.
//!
//! That would rarely hold under steady writes, so a follower briefly delays applying newer commits
//! while reads are pending. This delay is only an optimization.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::cluster::Request;
use cairn_protocol::cluster::envelope::ENGINE_6;
use cairn_protocol::cluster::message::{LogId, Vote};
use cairn_protocol::cluster::read_index::ReadIndex;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::runtime;
use cairn_raft::runtime::Executor;
use parking_lot::Mutex;

use super::Replica;
use super::group::Commit;

/// How long a leader waits for the entry being applied. This also delays the reply for other
/// shards.
const APPLY_WAIT: Duration = Duration::from_millis(2);
/// A commit is deferred for one to two times this duration, unless a read index covers it sooner.
const COMMIT_DEFERRAL: Duration = Duration::from_millis(5);
/// After a failed follower read, reads are forwarded to the leader for this multiple of the time
/// wasted. The period doubles with each consecutive failure.
const PAUSE_FACTOR: u32 = 16;
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 10;

/// The state of linearizable follower reads.
pub struct FollowerReads {
    shard: ShardId,
    executor: Arc<Executor>,
    /// The highest applied index reported by a leader. No later leader reports less.
    leader_applied: AtomicU64,
    /// Number of read index requests with pending reads.
    pending_requests: AtomicUsize,
    commits: Mutex<Commits>,
    /// Reads are forwarded until this time, in executor nanoseconds; 0 if not paused.
    paused_until: AtomicU64,
    consecutive_misses: AtomicU32,
}

#[derive(Default)]
struct Commits {
    /// The commit that corresponds to `leader_applied`.
    answered: Option<Commit>,
    /// The last deferred commit, while a task is scheduled to release it.
    held: Option<Commit>,
}

/// A guard for a pending read index request. The replica defers commits while it lives.
#[derive(Debug)]
pub struct ReadIndexGuard(Arc<Replica>);

impl ReadIndexGuard {
    /// Counts a read-index request as pending until the guard is dropped.
    pub fn begin(replica: Arc<Replica>) -> ReadIndexGuard {
        replica.follower_reads.pending_requests.fetch_add(1, Ordering::Relaxed);
        ReadIndexGuard(replica)
    }

    /// Returns the replica that made the request.
    pub fn replica(&self) -> &Arc<Replica> {
        &self.0
    }
}

impl Drop for ReadIndexGuard {
    fn drop(&mut self) {
        self.0.follower_reads.pending_requests.fetch_sub(1, Ordering::Relaxed);
    }
}

impl FollowerReads {
    pub(super) fn new(shard: ShardId, executor: &Arc<Executor>) -> FollowerReads {
        FollowerReads {
            shard,
            executor: Arc::clone(executor),
            leader_applied: AtomicU64::new(0),
            pending_requests: AtomicUsize::new(0),
            commits: Mutex::default(),
            paused_until: AtomicU64::new(0),
            consecutive_misses: AtomicU32::new(0),
        }
    }

    fn record_read_index(&self, commit: Commit) {
        let (mut commits, index) = (self.commits.lock(), commit.1.index.0);
        if self.leader_applied.fetch_max(index, Ordering::AcqRel) < index {
            commits.answered = Some(commit);
        }
    }

    fn is_paused(&self) -> bool {
        let until = self.paused_until.load(Ordering::Relaxed);
        until != 0 && self.executor.now().nanos() < until
    }

    /// Forwards reads for a while, after a local attempt wasted the time `lost`.
    pub fn record_miss(&self, lost: Duration) {
        if self.is_paused() {
            return;
        }
        let misses = self.consecutive_misses.fetch_add(1, Ordering::Relaxed);
        let pause = (lost * PAUSE_FACTOR).max(PAUSE_MIN) * (1 << misses.min(DOUBLINGS_MAX));
        let until = self.executor.now() + pause.min(PAUSE_MAX);
        self.paused_until.store(until.nanos(), Ordering::Relaxed);
    }

    /// Records a successful follower read, which resets the backoff.
    pub fn record_hit(&self) {
        if self.consecutive_misses.load(Ordering::Relaxed) > 0 && !self.is_paused() {
            self.consecutive_misses.store(0, Ordering::Relaxed);
            self.paused_until.store(0, Ordering::Relaxed);
        }
    }

    /// While follower reads are in flight, caps the commit index of a leader's message at that
    /// leader's last read index. Calls `schedule_release` when a deferral begins.
    pub(super) fn hold_back_commit(
        &self,
        mut request: Request,
        schedule_release: impl Fn(Commit),
    ) -> Request {
        if self.pending_requests.load(Ordering::Relaxed) == 0 {
            return request;
        }
        match &mut request {
            Request::Append(append) => {
                append.commit = self.hold_back(append.vote, append.commit, &schedule_release)
            }
            Request::Heartbeat(heartbeat) => {
                let own = heartbeat.groups.iter_mut().filter(|beat| beat.shard == self.shard);
                own.for_each(|beat| {
                    beat.commit = self.hold_back(beat.vote, beat.commit, &schedule_release)
                });
            }
            _ => {}
        }
        request
    }

    fn hold_back(
        &self,
        vote: Vote,
        commit: Option<LogId>,
        schedule_release: &impl Fn(Commit),
    ) -> Option<LogId> {
        let mut commits = self.commits.lock();
        let Some((_, answered)) = commits.answered.filter(|(leader, _)| *leader == vote) else {
            return commit;
        };
        let known = commits.held.map_or(answered.index, |(_, held)| held.index.max(answered.index));
        if let Some(commit) = commit.filter(|commit| commit.index > known)
            && commits.held.replace((vote, commit)).is_none()
        {
            drop(commits);
            schedule_release((vote, commit));
        }
        Some(answered)
    }

    /// Ends the deferral of `due`. Returns the commit that was deferred since, if any.
    fn release(&self, due: Commit) -> Option<Commit> {
        let mut commits = self.commits.lock();
        commits.held.take_if(|held| *held == due);
        commits.held
    }
}

impl Replica {
    /// On the leader: returns a read index for `follower` that covers all earlier replies, or
    /// `None` if that is not possible promptly.
    pub async fn read_index(self: &Arc<Self>, follower: NodeId) -> Option<ReadIndex> {
        self.raft.pause_append_batching();
        let (term, lease) = (self.established_term()?, self.raft.lease());
        if lease.is_none() && !self.is_majority_with(follower) {
            self.confirm_reads().await.filter(|confirmed| *confirmed == term)?;
        }
        if !self.progress.applies_within(self.progress.visible(), APPLY_WAIT).await {
            return None;
        }
        let (index, now_ms) = (self.applied(), self.wall_ms());
        // An entry's term is stored before its index, so an unchanged term is that of `index`.
        let holds = self.term() == term && lease.is_none_or(|lease| self.raft.still_holds(lease));
        holds.then_some(ReadIndex { applied: LogId { term, index }, now_ms })
    }

    /// Whether this leader and `follower` confirm a read index without a round: they are a
    /// majority, and the follower's build checks its own vote before it uses the index.
    fn is_majority_with(&self, follower: NodeId) -> bool {
        self.raft.consensus().zip(self.transport()).is_some_and(|(consensus, transport)| {
            transport.has_feature(follower, ENGINE_6)
                && consensus.status().is_quorum(&[transport.node(), follower])
        })
    }

    /// The leader to ask for a read index, unless forwarding a read is likely to be faster.
    pub fn leader_to_ask(&self) -> Option<NodeId> {
        // If the pool exceeds memory, its hot pages are cached on the leader.
        let is_fit = !self.leads()
            && self.view().has_caught_up()
            && self.is_sound()
            && !self.progress.is_offloaded()
            && !self.paging.is_on();
        self.view().leader().filter(|_| is_fit && !self.follower_reads.is_paused())
    }

    fn is_sound(&self) -> bool {
        !self.raft.is_stopped() && !self.raft.lacks_pool() && !self.failures.is_held()
    }

    /// Whether a leader has applied all that a local read may have seen. Call after the read.
    #[inline]
    pub fn is_covered_by_leader(&self) -> bool {
        let leader_applied = &self.follower_reads.leader_applied;
        self.progress.visible().0 <= leader_applied.load(Ordering::Acquire) && self.is_sound()
    }

    /// Records a read index and applies the entries up to it, whose commit may not have been sent
    /// yet.
    pub fn follow_read_index(self: &Arc<Self>, leader: NodeId, applied: LogId) {
        let commit = (Vote { term: applied.term, node: Some(leader), committed: true }, applied);
        self.follower_reads.record_read_index(commit);
        if let Some(append) = self.raft.inject_commit(commit, self.applied()) {
            drop(self.executor.within(|| self.executor.spawn(append)));
            self.drive();
        }
    }

    /// Spawns the task that releases deferred commits, starting with `first`.
    pub(super) fn release_commits(&self, first: Commit) {
        let weak = Weak::clone(&self.itself);
        let task = async move {
            let mut next = Some(first);
            while let Some(due) = next {
                runtime::sleep(COMMIT_DEFERRAL).await;
                let Some(replica) = weak.upgrade() else { return };
                let append = replica.raft.inject_commit(due, replica.applied());
                drop(append.map(|append| replica.executor.spawn(append)));
                next = replica.follower_reads.release(due);
            }
        };
        drop(self.executor.within(|| self.executor.spawn(task)));
    }
}
