//! The route to a shard with a local replica, and the execution of batches while that leads.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::cluster::forward::{PeerRequest, index_of};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_raft::runtime::{Instant, PausePoint};
use cairn_replica::batch::{Submission, SubmissionOutcome};
use cairn_replica::replica::{Replica, Role};
use cairn_replica::tenant_scheduler::TenantPermit;
use cairn_transport::{CallError, Class};
use parking_lot::{Mutex, RwLock};

use super::chunked_replies::PendingReplies;
use super::forwarder::{AttemptError, ForwardLimit, Forwarder};
use super::leader_locator::Locator;
use super::remote_shard::RemoteShard;
use super::remote_watch::RemoteWatches;

/// How long one attempt waits for the local leader to regain its quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a leader that can report the acknowledged index.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between deadline checks while a local write is pending.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a follower waits to apply previously acknowledged writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// A batch's outcome is unknown: it may have been executed, or may be later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownOutcome;

/// The route to a shard with a local replica, and the state of requests from other nodes.
#[derive(Debug)]
pub struct Router {
    pub(super) replica: Arc<Replica>,
    /// The fallback route for when the local replica is unusable; `None` for the first shard, which
    /// all nodes have.
    fallback: RwLock<Option<Arc<RemoteShard>>>,
    pub(super) limit: ForwardLimit,
    pub(super) watches: RemoteWatches,
    /// Number of forwarded requests in progress.
    pub(super) serving: AtomicUsize,
    pub(super) pending: PendingReplies,
    /// The last submission of database accesses that was not logged in time.
    pub(super) late_accesses: Mutex<Option<Arc<Submission>>>,
    /// Held while a key access report is in flight to the leader.
    pub(super) reporting: tokio::sync::Mutex<()>,
}

impl Router {
    /// Creates the router for a replica.
    pub fn new(replica: Arc<Replica>) -> Arc<Router> {
        Arc::new(Router {
            replica,
            fallback: RwLock::default(),
            limit: ForwardLimit::default(),
            watches: RemoteWatches::default(),
            serving: AtomicUsize::new(0),
            pending: PendingReplies::default(),
            late_accesses: Mutex::default(),
            reporting: Default::default(),
        })
    }

    /// This node's own replica of the shard.
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Sets the fallback route.
    pub(super) fn set_fallback(&self, fallback: Arc<RemoteShard>) {
        *self.fallback.write() = Some(fallback);
    }

    /// Returns the fallback route if the local replica is removed, stopped or not yet admitted.
    pub(super) fn fallback(&self) -> Option<Arc<RemoteShard>> {
        let replica = &self.replica;
        let is_new = || replica.raft.role() == Role::Follower(None) && !replica.raft.is_member();
        let is_unusable = replica.raft.is_removed() || replica.stop_reason().is_some() || is_new();
        if is_unusable { self.fallback.read().clone() } else { None }
    }

    /// See [`RemoteShard::is_retired`].
    pub(super) fn is_retired(&self) -> bool {
        self.fallback.read().as_ref().is_some_and(|remote| remote.is_retired())
    }

    /// Returns this shard's forwarder.
    pub(super) fn forwarder(&self) -> Forwarder<'_> {
        Forwarder { any_replica: &self.replica, shard: self.replica.shard() }
    }

    pub(super) fn now(&self) -> Instant {
        self.replica.executor().now()
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.replica.executor().sleep(duration).await;
    }

    /// Executes a submission at the shard's leader, leaving the replies in its batch. `session` is
    /// the client's connection, and `stats` is the calling thread's.
    ///
    /// # Errors
    /// [`UnknownOutcome`]. The submission may still be in flight, and is replaced by an empty one.
    pub async fn run(
        &self,
        submission: &mut Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), UnknownOutcome> {
        if self.replica.is_standalone() {
            loop {
                let permit = self.prepare(submission, stats).await;
                submission.execute(&self.replica).await;
                if !permit.is_some_and(|permit| permit.end(&self.replica, submission)) {
                    return Ok(());
                }
            }
        }
        match Locator::Raft(self).deliver(submission, session, stats).await {
            Ok(()) => Ok(()),
            Err(UnknownOutcome) => {
                Box::pin(Locator::Raft(self).retry(submission, session, stats)).await
            }
        }
    }

    /// How long a batch searches for a leader, and waits once a leader has accepted it.
    pub(super) fn request_timeout(&self) -> Duration {
        self.forwarder().request_timeout()
    }

    /// Whether the shard has been leaderless for so long that requests should fail fast.
    pub(super) fn is_long_leaderless(&self) -> bool {
        self.replica.view().leaderless_for(self.now()) > self.request_timeout()
    }

    /// Waits briefly for this leader to have a quorum. A proposal without one would commit late or
    /// never, with an unknown outcome.
    pub(super) async fn has_majority(&self) -> bool {
        let (start, mut backoff) = (self.now(), Backoff::fast());
        while self.replica.raft.has_lost_quorum() {
            let now = self.now();
            let timeout = self.replica.timeouts().scale(QUORUM_TIMEOUT, 2);
            if now - start > timeout || self.is_long_leaderless() {
                return false;
            }
            self.sleep(backoff.next_delay()).await;
        }
        true
    }

    /// Reads what a batch will need from disk, if the pool is larger than memory.
    #[inline]
    pub(super) async fn prefetch(&self, submission: &Submission, stats: &Stats) {
        if self.replica.paging.is_on() {
            Box::pin(self.replica.prefetch_batch(submission, stats)).await;
        }
    }

    /// Estimates the space that a staged batch needs before it is proposed, where the estimate
    /// would delay other batches. For a tenant's write, also acquires the tenant's permit.
    async fn prepare(&self, submission: &Arc<Submission>, stats: &Stats) -> Option<TenantPermit> {
        self.prefetch(submission, stats).await;
        let (staged, tenant) = {
            let batch = submission.batch();
            (batch.staged(), batch.tenant().filter(|_| !batch.is_read_only()))
        };
        if staged.is_some() {
            self.replica.precompute_estimate(submission).await;
        }
        Some(Box::pin(TenantPermit::for_write(&self.replica, tenant?, submission)).await)
    }

    pub(super) async fn run_local(
        &self,
        submission: &Arc<Submission>,
        stats: &Stats,
    ) -> Result<(), AttemptError> {
        let read = submission.batch().databases_read();
        if !read.is_empty() {
            Box::pin(self.log_accesses(&read)).await;
        }
        let is_read_only = submission.batch().is_read_only();
        if is_read_only {
            self.read_local(submission, stats).await?;
            if !submission.batch().has_hit_lock() {
                return Ok(());
            }
            // Queue up with the writes, since a hot key is unlocked only within an entry.
            submission.batch().discard_replies();
        }
        loop {
            let permit = self.prepare(submission, stats).await;
            // Keep waiting during a partition: the next leader's log will show whether this entry
            // was committed.
            let timed_out = async {
                let mut deadline = self.forwarder().in_doubt_deadline();
                while !deadline.has_expired(self.now()) {
                    self.sleep(DEADLINE_CHECK_INTERVAL).await;
                    // Restart the deadline while a script or a slow entry is running, since it may
                    // be this batch.
                    if self.replica.scripting.is_running() || self.replica.progress.is_offloaded() {
                        deadline = self.forwarder().in_doubt_deadline();
                    }
                }
            };
            tokio::select! {
                biased;
                () = submission.execute(&self.replica) => {}
                () = timed_out => {
                    submission.batch().abandon();
                    return Err(AttemptError::Unknown);
                }
            }
            if !permit.is_some_and(|permit| permit.end(&self.replica, submission)) {
                break;
            }
        }
        match submission.outcome() {
            SubmissionOutcome::Answered => Ok(()),
            SubmissionOutcome::NotLeader => Err(AttemptError::NoLeader),
            SubmissionOutcome::Unknown if is_read_only => Err(AttemptError::NoLeader),
            SubmissionOutcome::Unknown => {
                let shard = self.replica.shard();
                tracing::debug!("the outcome of a write to shard {shard} is unknown");
                Err(AttemptError::Unknown)
            }
        }
    }

    /// Answers reads under the lease, or after confirming leadership with a quorum.
    async fn read_local(
        &self,
        submission: &Arc<Submission>,
        stats: &Stats,
    ) -> Result<(), AttemptError> {
        let (lease, term) = (self.replica.raft.lease(), self.replica.view().term());
        // A round fails at once on a new leader. openraft waits for the term's first entry instead.
        if lease.is_none()
            && self.replica.confirm_reads().await.is_none()
            && !self.replica.confirm_leadership().await
        {
            return Err(AttemptError::NoLeader);
        }
        self.replica.executor().may_pause(PausePoint::BeforeRead).await;
        self.answer_reads(submission, stats).await;
        self.replica
            .executor()
            .may_pause(PausePoint::AfterRead { by_lease: lease.is_some() })
            .await;
        // Recheck leadership after reading. A node deposed meanwhile may have applied entries that
        // the new leader has not, so a later read there could return older data.
        let raft = &self.replica.raft;
        if lease.map_or_else(|| raft.is_voting_in(term), |lease| raft.still_holds(lease)) {
            return Ok(());
        }
        // Discard the replies, so that the retry does not append to them.
        submission.batch().discard_replies();
        Err(AttemptError::NoLeader)
    }

    /// Sends a request to `leader`, and waits for the reply only while it is alive.
    pub(crate) async fn ask_leader(
        &self,
        leader: NodeId,
        request: PeerRequest,
    ) -> Result<Forwarded, CallError> {
        Locator::Raft(self).ask(leader, Class::Replication, request).await
    }

    /// Asks the leader to remove a member permanently.
    ///
    /// # Errors
    /// As [`Replica::remove`], or the leader is unreachable.
    pub async fn remove(&self, node: NodeId) -> Result<(), String> {
        let leader = match self.replica.raft.role() {
            Role::Leader => return self.replica.remove(node).await,
            Role::Follower(leader) => leader,
        };
        let leader =
            leader.ok_or("there is currently no leader to remove the member: try again")?;
        let response = self.ask_leader(leader, PeerRequest::Remove { node }).await;
        match response {
            Ok(Forwarded::Done { payload, .. }) if payload.is_empty() => Ok(()),
            Ok(Forwarded::Done { payload, .. }) => {
                Err(String::from_utf8_lossy(&payload).into_owned())
            }
            Ok(Forwarded::NotLeader { .. }) => Err("the leader has just changed: try again".into()),
            Err(error) => Err(format!(
                "{error}; the member may still have been removed: check CAIRN.RAFT STATUS"
            )),
        }
    }

    /// Returns how many other members have the entry `upto`, together with its index. `upto`
    /// defaults to the last entry that the leader may have acknowledged. Returns `None` if no
    /// leader is reachable.
    pub async fn replica_acks(&self, upto: Option<LogIndex>) -> Option<(usize, LogIndex)> {
        let leader = match self.replica.raft.role() {
            Role::Leader => {
                // A repeated request means that a client is waiting for replication.
                upto.inspect(|_| self.replica.raft.pause_append_batching());
                let upto = upto.unwrap_or_else(|| self.replica.acknowledged());
                return Some((self.replica.raft.replicas_with(upto), upto));
            }
            Role::Follower(leader) => leader?,
        };
        let response = self
            .ask_leader(leader, PeerRequest::ReplicatedCount { upto, is_linearizable: false })
            .await
            .ok()?;
        let Forwarded::Done { count, payload, .. } = response else { return None };
        let upto = index_of(&payload)?;
        Some((count as usize, upto))
    }

    /// Returns an index that covers all writes acknowledged before this call, waiting for a leader
    /// if needed.
    ///
    /// # Errors
    /// There is no leader, or this node has stopped.
    pub async fn find_acknowledged(&self) -> Result<LogIndex, String> {
        let (start, mut backoff) = (self.now(), Backoff::request());
        loop {
            if let Some(stopped) = self.replica.stop_reason() {
                return Err(format!("this node no longer accepts writes ({stopped})"));
            }
            if self.replica.raft.is_removed() {
                return Err("this node was taken out of its cluster: ask another".to_owned());
            }
            if let Some(upto) = self.acknowledged_anywhere().await {
                return Ok(upto);
            }
            if self.now() - start > LEADER_TIMEOUT {
                let text = "this cluster has no leader to confirm the acknowledged writes: check \
                            which of its members are down";
                return Err(text.to_owned());
            }
            self.sleep(backoff.next_delay()).await;
        }
    }

    /// Waits until the replica has applied all previously acknowledged writes. Returns false on
    /// timeout.
    pub async fn catch_up(&self) -> bool {
        let Ok(upto) = self.find_acknowledged().await else { return false };
        self.replica.progress.applies_within(upto, CATCH_UP_TIMEOUT).await
            && self.replica.raft.is_populated()
    }

    /// Returns an index that covers all writes acknowledged by any node so far, or `None` without a
    /// leader.
    async fn acknowledged_anywhere(&self) -> Option<LogIndex> {
        let leader = match self.replica.raft.role() {
            Role::Leader if self.replica.is_standalone() => {
                return Some(self.replica.acknowledged());
            }
            Role::Leader => {
                return self
                    .replica
                    .confirm_leadership()
                    .await
                    .then(|| self.replica.acknowledged());
            }
            Role::Follower(leader) => leader?,
        };
        let response = self
            .ask_leader(leader, PeerRequest::ReplicatedCount { upto: None, is_linearizable: true })
            .await
            .ok()?;
        let Forwarded::Done { payload, .. } = response else { return None };
        index_of(&payload)
    }
}
