//! A follower may answer a read with a state that its leader had at some moment since the read arrived.
//!
//! The leader's [`ReadIndex`] is the lower bound. There is an upper one, too. A follower may apply an entry before its
//! leader does, and a client that saw it here could next read older data there. So a read counts only if the leader is
//! known to have applied all that the read may have seen. Under steady writes that would rarely hold, so a follower
//! puts later commits off for a moment while reads are under way. Only speed depends on that.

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

/// A leader waits so long for the end of an entry that it is applying. The answer for other shards waits with it.
const ENDS_WITHIN: Duration = Duration::from_millis(2);
/// A commit is put off for this long, and twice that at most, unless an answer brings it sooner.
const HELD_FOR: Duration = Duration::from_millis(5);
/// After a miss reads are forwarded for so many times as long as it cost. That doubles with each miss in a row.
const PAUSE_FACTOR: u32 = 16;
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 10;

/// A leader, and an entry that it has said to be agreed.
type Commit = (Vote, LogId);

/// The state of a follower's fresh reads.
#[derive(Default)]
pub(super) struct FollowerReads {
    /// The greatest index that a leader has said to have applied. No later leader answers with less.
    leader_applied: AtomicU64,
    /// Questions whose reads are not done.
    asking: AtomicUsize,
    commits: Mutex<Commits>,
    /// Reads are forwarded until then, in nanoseconds of the executor's clock; 0 for no pause.
    paused_until: AtomicU64,
    misses_in_a_row: AtomicU32,
}

#[derive(Default)]
struct Commits {
    /// The one of `leader_applied`.
    answered: Option<Commit>,
    /// The last one that was put off, for as long as a task sees to it.
    held: Option<Commit>,
}

/// A replica whose leader is asked. It puts commits off while this lives.
#[derive(Debug)]
pub(crate) struct Asking(Arc<Replica>);

impl Asking {
    pub(crate) fn begin(replica: Arc<Replica>) -> Asking {
        replica.follower_reads.asking.fetch_add(1, Ordering::Relaxed);
        Asking(replica)
    }

    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.0
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        self.0.follower_reads.asking.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Replica {
    /// As the leader: a state with all that any client was told before this call. None if it cannot say that soon.
    pub(crate) async fn read_index(self: &Arc<Self>) -> Option<ReadIndex> {
        self.hurry_followers();
        let (term, lease) = (self.term(), self.lease());
        let may_lead = || self.leads() && self.is_in_term() && !self.is_missed();
        if lease.is_none() && !(may_lead() && self.confirm().await) {
            return None;
        }
        if !self.applies_within(self.visible(), ENDS_WITHIN).await {
            return None;
        }
        let (index, now_ms) = (self.applied(), self.wall_ms());
        // An entry's term is stored before its index, so an unchanged term is that of `index`.
        let holds = self.term() == term && lease.is_none_or(|lease| self.still_holds(lease));
        holds.then_some(ReadIndex { applied: LogId { term, index }, now_ms })
    }

    /// The leader to ask for a read index, unless forwarding a read is likely to be faster.
    pub(crate) fn leader_to_ask(&self) -> Option<NodeId> {
        // A pool that is larger than memory has its hot pages at the leader.
        let is_fit = !self.leads()
            && self.view.has_caught_up()
            && self.is_sound()
            && !self.is_aside()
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

    /// Has reads forwarded for a while, because one has `lost` some time by being tried here.
    pub(crate) fn note_read_missed(&self, lost: Duration) {
        if self.are_reads_paused() {
            return;
        }
        let misses = self.follower_reads.misses_in_a_row.fetch_add(1, Ordering::Relaxed);
        let pause = (lost * PAUSE_FACTOR).max(PAUSE_MIN) * (1 << misses.min(DOUBLINGS_MAX));
        let until = self.executor.now() + pause.min(PAUSE_MAX);
        self.follower_reads.paused_until.store(until.nanos(), Ordering::Relaxed);
    }

    /// Ends a row of misses.
    pub(crate) fn note_read_in_time(&self) {
        let reads = &self.follower_reads;
        if reads.misses_in_a_row.load(Ordering::Relaxed) > 0 && !self.are_reads_paused() {
            reads.misses_in_a_row.store(0, Ordering::Relaxed);
            reads.paused_until.store(0, Ordering::Relaxed);
        }
    }

    /// Whether a leader has applied all that a read may have seen here. To be asked after the read.
    #[inline]
    pub(crate) fn is_covered_by_leader(&self) -> bool {
        let leader_applied = &self.follower_reads.leader_applied;
        self.visible().0 <= leader_applied.load(Ordering::Acquire) && self.is_sound()
    }

    /// Takes a leader's answer, and applies the entries up to it: their commit may not have been sent yet.
    pub(crate) fn follow_read_index(self: &Arc<Self>, leader: NodeId, applied: LogId) {
        let commit = (Vote { term: applied.term, node: Some(leader), committed: true }, applied);
        let (reads, index) = (&self.follower_reads, applied.index.0);
        let mut commits = reads.commits.lock();
        if reads.leader_applied.fetch_max(index, Ordering::AcqRel) < index {
            commits.answered = Some(commit);
        }
        drop(commits);
        if let Some(told) = self.tell_commit(commit) {
            drop(self.executor.within(|| self.executor.spawn(told)));
            self.drive();
        }
    }

    /// Gives the consensus the empty append that the leader would send for a commit. It does nothing where the entry
    /// has yet to arrive.
    fn tell_commit(&self, (vote, id): Commit) -> Option<impl Future<Output = ()> + Send + use<>> {
        let consensus = self.consensus.get().filter(|_| self.applied() < id.index)?;
        let look = consensus.look();
        let is_news = (look.term(), look.leader()) == (vote.term, vote.node)
            && look.committed() < Some(id.index);
        drop(look);
        let append = AppendEntries { vote, prev: Some(id), commit: Some(id), entries: Vec::new() };
        let (consensus, shard) = (is_news.then(|| consensus.clone())?, self.shard);
        Some(async move { drop(consensus.answer(shard, Request::Append(append)).await) })
    }

    /// While reads are under way, a leader's message commits what that leader has answered last, and no more.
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
            runtime::sleep(HELD_FOR).await;
            let Some(replica) = weak.upgrade() else { return };
            drop(replica.tell_commit(due).map(|told| replica.executor.spawn(told)));
            let mut commits = replica.follower_reads.commits.lock();
            commits.held.take_if(|held| *held == due);
            next = commits.held;
        }
    }
}
