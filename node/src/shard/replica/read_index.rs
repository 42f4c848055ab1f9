//! A follower may answer a read with any state that its leader had after the read arrived.
//!
//! The leader's [`ReadIndex`] is the lower bound. There is also an upper bound: a follower may
//! apply an entry before its leader does, and a client that saw it here could then read older data
//! there. So a read is valid only if the leader is known to have applied all that it may have seen.
//! That would rarely hold under steady writes, so a follower briefly defers later commits while
//! reads are pending. The deferral affects only performance.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::cluster::Request;
use cairn_protocol::cluster::message::{AppendEntries, LogId, Vote};
use cairn_protocol::cluster::read_index::ReadIndex;
use cairn_protocol::ids::NodeId;
use parking_lot::Mutex;

use super::Replica;
use crate::raft::runtime;

/// How long a leader waits for the entry being applied. This also delays the reply for other
/// shards.
const APPLY_WAIT: Duration = Duration::from_millis(2);
/// A commit is deferred this long, at most twice that, unless a read index covers it sooner.
const COMMIT_DEFERRAL: Duration = Duration::from_millis(5);
/// After a miss, reads are forwarded for this multiple of its cost, doubling with each consecutive
/// miss.
const PAUSE_FACTOR: u32 = 16;
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 10;

/// A leader's vote and commit index.
type Commit = (Vote, LogId);

/// The state of linearizable follower reads.
#[derive(Default)]
pub(super) struct FollowerReads {
    /// The highest applied index reported by a leader. No later leader reports less.
    leader_applied: AtomicU64,
    /// Number of read index requests with pending reads.
    asking: AtomicUsize,
    commits: Mutex<Commits>,
    /// Reads are forwarded until this time, in executor nanoseconds; 0 if not paused.
    paused_until: AtomicU64,
    misses_in_a_row: AtomicU32,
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
pub(crate) struct ReadIndexGuard(Arc<Replica>);

impl ReadIndexGuard {
    pub(crate) fn begin(replica: Arc<Replica>) -> ReadIndexGuard {
        replica.follower_reads.asking.fetch_add(1, Ordering::Relaxed);
        ReadIndexGuard(replica)
    }

    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.0
    }
}

impl Drop for ReadIndexGuard {
    fn drop(&mut self) {
        self.0.follower_reads.asking.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Replica {
    /// On the leader: returns a read index that covers all earlier replies, or `None` if that is
    /// not possible promptly.
    pub(crate) async fn read_index(self: &Arc<Self>) -> Option<ReadIndex> {
        self.pause_append_batching();
        let (term, lease) = (self.term(), self.lease());
        let may_lead = || self.leads() && self.is_in_term() && !self.has_lost_quorum();
        if lease.is_none() && !(may_lead() && self.confirm_leadership().await) {
            return None;
        }
        if !self.applies_within(self.visible(), APPLY_WAIT).await {
            return None;
        }
        let (index, now_ms) = (self.applied(), self.wall_ms());
        // An entry's term is stored before its index, so an unchanged term is that of `index`.
        let holds = self.term() == term && lease.is_none_or(|lease| self.still_holds(lease));
        holds.then_some(ReadIndex { applied: LogId { term, index }, now_ms })
    }

    /// The leader to ask for a read index, unless forwarding a read is likely to be faster.
    pub(crate) fn leader_to_ask(&self) -> Option<NodeId> {
        // If the pool exceeds memory, its hot pages are cached on the leader.
        let is_fit = !self.leads()
            && self.view.has_caught_up()
            && self.is_sound()
            && !self.is_apply_offloaded()
            && !self.paging.is_on();
        self.view.leader().filter(|_| is_fit && !self.are_reads_paused())
    }

    fn is_sound(&self) -> bool {
        !self.stopped.load(Ordering::Acquire) && !self.failures.is_held()
    }

    fn are_reads_paused(&self) -> bool {
        let until = self.follower_reads.paused_until.load(Ordering::Relaxed);
        until != 0 && self.executor.now().nanos() < until
    }

    /// Forwards reads for a while, after a local attempt wasted the time `lost`.
    pub(crate) fn record_read_miss(&self, lost: Duration) {
        if self.are_reads_paused() {
            return;
        }
        let misses = self.follower_reads.misses_in_a_row.fetch_add(1, Ordering::Relaxed);
        let pause = (lost * PAUSE_FACTOR).max(PAUSE_MIN) * (1 << misses.min(DOUBLINGS_MAX));
        let until = self.executor.now() + pause.min(PAUSE_MAX);
        self.follower_reads.paused_until.store(until.nanos(), Ordering::Relaxed);
    }

    /// Resets the count of consecutive misses.
    pub(crate) fn record_read_hit(&self) {
        let reads = &self.follower_reads;
        if reads.misses_in_a_row.load(Ordering::Relaxed) > 0 && !self.are_reads_paused() {
            reads.misses_in_a_row.store(0, Ordering::Relaxed);
            reads.paused_until.store(0, Ordering::Relaxed);
        }
    }

    /// Whether a leader has applied all that a local read may have seen. Call after the read.
    #[inline]
    pub(crate) fn is_covered_by_leader(&self) -> bool {
        let leader_applied = &self.follower_reads.leader_applied;
        self.visible().0 <= leader_applied.load(Ordering::Acquire) && self.is_sound()
    }

    /// Records a read index and applies the entries up to it, whose commit may not have been sent
    /// yet.
    pub(crate) fn follow_read_index(self: &Arc<Self>, leader: NodeId, applied: LogId) {
        let commit = (Vote { term: applied.term, node: Some(leader), committed: true }, applied);
        let (reads, index) = (&self.follower_reads, applied.index.0);
        let mut commits = reads.commits.lock();
        if reads.leader_applied.fetch_max(index, Ordering::AcqRel) < index {
            commits.answered = Some(commit);
        }
        drop(commits);
        if let Some(told) = self.inject_commit(commit) {
            drop(self.executor.within(|| self.executor.spawn(told)));
            self.drive();
        }
    }

    /// Feeds openraft the empty append that the leader would send for this commit. No effect if the
    /// entry has not arrived.
    fn inject_commit(&self, (vote, id): Commit) -> Option<impl Future<Output = ()> + Send + use<>> {
        let consensus = self.consensus.get().filter(|_| self.applied() < id.index)?;
        let look = consensus.status();
        let is_news = (look.term(), look.leader()) == (vote.term, vote.node)
            && look.committed() < Some(id.index);
        drop(look);
        let append = AppendEntries { vote, prev: Some(id), commit: Some(id), entries: Vec::new() };
        let (consensus, shard) = (is_news.then(|| consensus.clone())?, self.shard);
        Some(async move { drop(consensus.answer(shard, Request::Append(append)).await) })
    }

    /// While follower reads are in flight, caps the commit index of a leader's message at that
    /// leader's last read index.
    pub(super) fn hold_back_commit(&self, mut request: Request) -> Request {
        if self.follower_reads.asking.load(Ordering::Relaxed) == 0 {
            return request;
        }
        match &mut request {
            Request::Append(append) => append.commit = self.hold_back(append.vote, append.commit),
            Request::Heartbeat(heartbeat) => {
                let own = heartbeat.groups.iter_mut().filter(|beat| beat.shard == self.shard);
                own.for_each(|beat| beat.commit = self.hold_back(beat.vote, beat.commit));
            }
            _ => {}
        }
        request
    }

    fn hold_back(&self, vote: Vote, commit: Option<LogId>) -> Option<LogId> {
        let mut commits = self.follower_reads.commits.lock();
        let Some((_, answered)) = commits.answered.filter(|(leader, _)| *leader == vote) else {
            return commit;
        };
        let known = commits.held.map_or(answered.index, |(_, held)| held.index.max(answered.index));
        if let Some(commit) = commit.filter(|commit| commit.index > known)
            && commits.held.replace((vote, commit)).is_none()
        {
            drop(commits);
            let releasing = Replica::release_commits(Weak::clone(&self.itself), (vote, commit));
            drop(self.executor.within(|| self.executor.spawn(releasing)));
        }
        Some(answered)
    }

    async fn release_commits(weak: Weak<Replica>, first: Commit) {
        let mut next = Some(first);
        while let Some(due) = next {
            runtime::sleep(COMMIT_DEFERRAL).await;
            let Some(replica) = weak.upgrade() else { return };
            drop(replica.inject_commit(due).map(|told| replica.executor.spawn(told)));
            let mut commits = replica.follower_reads.commits.lock();
            commits.held.take_if(|held| *held == due);
            next = commits.held;
        }
    }
}
