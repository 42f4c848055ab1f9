//! Routes batches to one shard's leader, local or remote.
//!
//! A batch that certainly was not executed is resent until a leader is found. One with an unknown
//! outcome is [retried with deduplication](super::retry).

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::forward::{PeerRequest, REMOVE, index_of};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::forwarder::{AttemptError, Forwarder, LEADER_BUSY, classify_error};
use super::remote::RemoteShard;
use super::remote_watch::RemoteWatches;
use super::reply_parts::PendingReplies;
use super::retry::RetryTarget;
use crate::ops::metrics::ThreadMetrics as Stats;
use crate::raft::runtime::{Instant, PausePoint};
use crate::shard::batch::{Submission, SubmissionOutcome, Ticket};
use crate::shard::replica::{Replica, Role};
use crate::shard::tenant_scheduler::TenantPermit;
use crate::transport::{CallError, Class};

/// Delay between searches for a leader.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
/// Maximum retry delay while the leader is overloaded.
const MAX_BACKOFF: Duration = Duration::from_millis(200);
/// Permits for batches in flight to the leader; slightly below the transport's limit, so that
/// control messages always get through. A batch takes one per started `PERMIT_BYTES`.
const PERMITS: u32 = 1000;
const PERMIT_BYTES: usize = 64 << 10;
/// Interval between leadership checks while a reply is pending.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How long one attempt waits for the local leader to regain its quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(1);
/// How long to wait for a leader that can report the acknowledged index.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// A batch's outcome is unknown: it may have been executed, or may be later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownOutcome;

/// The route to a shard with a local replica, and the state of requests from other nodes.
#[derive(Debug)]
pub struct Router {
    pub(super) replica: Arc<Replica>,
    /// The fallback route for when the local replica is unusable; `None` for the first shard, which
    /// all nodes have.
    others: RwLock<Option<Arc<RemoteShard>>>,
    limit: ForwardLimit,
    pub(super) watches: RemoteWatches,
    /// Number of forwarded requests in progress.
    pub(super) serving: AtomicUsize,
    pub(super) pending: PendingReplies,
    /// The last submission of database accesses that was not logged in time.
    pub(super) late_uses: Mutex<Option<Arc<Submission>>>,
    /// Held while a key access report is in flight to the leader.
    pub(super) reporting: tokio::sync::Mutex<()>,
}

/// Backpressure for forwarded batches: a fair semaphore.
#[derive(Debug)]
pub struct ForwardLimit(Semaphore);

impl Default for ForwardLimit {
    fn default() -> ForwardLimit {
        ForwardLimit(Semaphore::new(PERMITS as usize))
    }
}

impl ForwardLimit {
    /// Acquires the permits for a batch of `len_bytes`.
    pub(super) async fn take(&self, len_bytes: usize) -> Option<SemaphorePermit<'_>> {
        let begun = u32::try_from(len_bytes / PERMIT_BYTES + 1).unwrap_or(PERMITS);
        // The semaphore is never closed.
        self.0.acquire_many(begun.min(PERMITS)).await.ok()
    }
}

impl Router {
    /// Creates the router for a local replica.
    pub fn new(replica: Arc<Replica>) -> Arc<Router> {
        Arc::new(Router {
            replica,
            others: RwLock::default(),
            limit: ForwardLimit::default(),
            watches: RemoteWatches::default(),
            serving: AtomicUsize::new(0),
            pending: PendingReplies::default(),
            late_uses: Mutex::default(),
            reporting: Default::default(),
        })
    }

    /// This node's own replica of the shard.
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Sets the fallback route.
    pub(super) fn set_fallback(&self, others: Arc<RemoteShard>) {
        *self.others.write() = Some(others);
    }

    /// Returns the fallback route if the local replica is removed, stopped or not yet admitted.
    pub(super) fn fallback(&self) -> Option<Arc<RemoteShard>> {
        let replica = &self.replica;
        let is_new = || replica.role() == Role::Follower(None) && !replica.is_member();
        let is_left = replica.is_removed() || replica.stop_reason().is_some() || is_new();
        if is_left { self.others.read().clone() } else { None }
    }

    /// Returns this shard's forwarder.
    pub(super) fn forwarder(&self) -> Forwarder<'_> {
        Forwarder { near: &self.replica, shard: self.replica.shard() }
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
                let turn = self.prepare(submission).await;
                submission.execute(&self.replica).await;
                if !turn.is_some_and(|turn| turn.end(&self.replica, submission)) {
                    return Ok(());
                }
            }
        }
        match self.deliver(submission, session, stats).await {
            Ok(()) => Ok(()),
            Err(UnknownOutcome) => {
                Box::pin(RetryTarget::Here(self).retry(submission, session, stats)).await
            }
        }
    }

    /// Like [`Self::run`], but stops at the first attempt with an unknown outcome.
    pub(super) async fn deliver(
        &self,
        submission: &Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), UnknownOutcome> {
        let (mut patience, mut pause) = (self.forwarder().search_deadline(), MIN_BACKOFF);
        loop {
            if let Some(others) = self.fallback() {
                return others.deliver(submission, session, stats).await;
            }
            if self.replica.is_removed() {
                submission.batch().fail(&format!("CLUSTERDOWN {NODE_REMOVED}"));
                return Ok(());
            }
            let tried = match (self.replica.role(), self.replica.stop_reason()) {
                (Role::Leader, _) if !self.has_majority().await => Err(AttemptError::Soon),
                (Role::Leader, _) => self.run_local(submission, stats).await,
                (Role::Follower(Some(leader)), _) => {
                    self.run_remote(leader, submission, session, stats).await
                }
                // A stopped replica will never learn of a leader.
                (Role::Follower(None), Some(stopped)) => {
                    submission.batch().fail(&format!("MISCONF {stopped}"));
                    return Ok(());
                }
                (Role::Follower(None), None) => Err(AttemptError::Soon),
            };
            match tried {
                Ok(()) => return Ok(()),
                Err(AttemptError::Unknown) => return Err(UnknownOutcome),
                Err(AttemptError::Never(why)) => {
                    submission.batch().fail(&why);
                    return Ok(());
                }
                Err(again) if patience.has_expired(self.now()) || self.is_long_leaderless() => {
                    submission.batch().fail(match again {
                        AttemptError::Full => LEADER_BUSY,
                        _ => {
                            "CLUSTERDOWN no leader is known for this shard: a majority of its nodes \
                             cannot be reached"
                        }
                    });
                    return Ok(());
                }
                Err(AttemptError::Full) => {
                    self.sleep(pause).await;
                    pause = MAX_BACKOFF.min(pause * 2);
                }
                Err(AttemptError::Soon) => self.sleep(MIN_BACKOFF).await,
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
        let start = self.now();
        while self.replica.has_lost_quorum() {
            let now = self.now();
            let missed = self.replica.timeouts().scale(QUORUM_WAIT, 2);
            if now - start > missed || self.is_long_leaderless() {
                return false;
            }
            self.sleep(LEADER_CHECK_INTERVAL).await;
        }
        true
    }

    /// Estimates a large batch's space before it can delay others. A tenant's writes also wait for
    /// their turn.
    async fn prepare(&self, submission: &Arc<Submission>) -> Option<TenantPermit> {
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
        if submission.batch().is_read_only() {
            return self.read_local(submission, stats).await;
        }
        loop {
            let turn = self.prepare(submission).await;
            // A partitioned leader learns the fate of its entries from its successor's.
            let too_late = async {
                let mut patience = self.forwarder().in_doubt_deadline();
                while !patience.has_expired(self.now()) {
                    self.sleep(QUORUM_WAIT).await;
                    // The batch may itself be the long-running script or entry.
                    if self.replica.scripting.is_running() || self.replica.is_apply_offloaded() {
                        patience = self.forwarder().in_doubt_deadline();
                    }
                }
            };
            tokio::select! {
                biased;
                () = submission.execute(&self.replica) => {}
                () = too_late => {
                    submission.batch().abandon();
                    return Err(AttemptError::Unknown);
                }
            }
            if !turn.is_some_and(|turn| turn.end(&self.replica, submission)) {
                break;
            }
        }
        match submission.outcome() {
            SubmissionOutcome::Answered => Ok(()),
            SubmissionOutcome::NotLeader => Err(AttemptError::Soon),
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
        let (lease, term) = (self.replica.lease(), self.replica.view().term());
        if lease.is_none() && !self.replica.confirm_leadership().await {
            return Err(AttemptError::Soon);
        }
        self.replica.executor().may_pause(PausePoint::BeforeRead).await;
        self.answer_reads(submission, stats).await;
        self.replica
            .executor()
            .may_pause(PausePoint::AfterRead { by_lease: lease.is_some() })
            .await;
        // A leader deposed since the confirmation may have applied more than its successor.
        if lease.map_or_else(|| self.replica.term() <= term, |it| self.replica.still_holds(it)) {
            return Ok(());
        }
        // Discard the replies, so that the retry does not append to them.
        submission.batch().discard_replies();
        Err(AttemptError::Soon)
    }

    async fn run_remote(
        &self,
        leader: NodeId,
        submission: &Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), AttemptError> {
        let is_clients_read = session != 0 && submission.batch().is_read_only();
        if is_clients_read && Box::pin(self.read_as_follower(submission, stats)).await {
            return Ok(());
        }
        let is_about_use = submission.batch().commands().iter().any(|spec| spec.is_about_use);
        if is_about_use && !self.replica.is_apply_offloaded() {
            Box::pin(self.report_accesses()).await;
        }
        let len_bytes = submission.batch().held_bytes();
        let place = tokio::select! {
            biased;
            place = self.limit.take(len_bytes) => place,
            () = self.sleep(self.request_timeout()) => return Err(AttemptError::Full),
        };
        if self.replica.role() != Role::Follower(Some(leader)) {
            return Err(AttemptError::Soon);
        }
        let (ask, kind) = self.forwarder().pack(submission, session);
        let start = self.now();
        let forwarded = self.ask_leader(leader, ask).await;
        let forwarded = forwarded.map_err(|error| classify_error(&error, kind.0))?;
        let took = self.now() - start;
        drop(place);
        self.forwarder().store_reply(leader, submission, kind, forwarded).await?;
        // The client's latency includes the round trip.
        submission.batch().record_round_trip(took.as_nanos() as u64);
        Ok(())
    }

    /// Fetches a reply's next chunk, and the ticket for the rest.
    ///
    /// # Errors
    /// The rest is unavailable. The commands were still executed.
    pub async fn fetch_rest(&self, from: Ticket) -> Result<(Bytes, Option<Ticket>), CallError> {
        self.forwarder().fetch_rest(from).await
    }

    /// Sleeps, then sends a keepalive for the rest of a reply. Call in a loop while the client
    /// reads the earlier part.
    pub async fn keep_reply_alive(&self, rest: Ticket) {
        self.forwarder().keep_reply_alive(rest).await;
    }

    /// Waits until `leader` is neither the leader nor alive. After a leadership transfer it still
    /// answers accepted requests, however busy it is. A leader replaced for its silence is not
    /// probed.
    async fn wait_until_gone(&self, leader: NodeId) {
        let (mut silence, farewell) = (Duration::ZERO, self.forwarder().probe_timeout());
        while self.replica.role() == Role::Follower(Some(leader)) {
            silence = self.replica.view().heard_ago(self.now()).unwrap_or_default();
            self.sleep(LEADER_CHECK_INTERVAL).await;
        }
        while silence < farewell && self.forwarder().is_alive(leader).await {
            self.sleep(LEADER_CHECK_INTERVAL).await;
        }
    }

    /// Sends a request to `leader`, and waits for the reply only while it is alive.
    pub(super) async fn ask_leader(
        &self,
        leader: NodeId,
        ask: PeerRequest,
    ) -> Result<Forwarded, CallError> {
        let line = self.forwarder();
        tokio::select! {
            biased;
            forwarded = line.send(leader, Class::Replication, ask) => forwarded,
            () = self.wait_until_gone(leader) => {
                Err(CallError::Timeout { to: leader, after: line.probe_timeout() })
            }
        }
    }

    /// Registers `session`'s WATCH at the leader, waiting for one if needed; `is_first` replaces
    /// earlier keys. On false, its transaction must abort.
    pub async fn watch_at_leader(
        &self,
        session: u64,
        db: u64,
        argv: Argv<'_>,
        is_first: bool,
    ) -> bool {
        let mut payload = Vec::new();
        encode_op(&mut payload, CommandId::Watch, db, argv);
        let keys = Bytes::from(payload);
        let ask = || PeerRequest::Watch { session, keys: keys.clone(), is_first };
        let mut patience = self.forwarder().search_deadline();
        while !patience.has_expired(self.now())
            && !self.is_long_leaderless()
            && !self.replica.is_removed()
        {
            match self.replica.role() {
                Role::Leader => return true,
                // A stopped replica will never learn of a leader.
                Role::Follower(None) if self.replica.stop_reason().is_some() => return false,
                Role::Follower(None) => {}
                Role::Follower(Some(leader)) => {
                    let told = self.ask_leader(leader, ask()).await;
                    match told.map_err(|error| classify_error(&error, false)) {
                        Ok(Forwarded::Done { .. }) => return true,
                        Ok(Forwarded::NotLeader { .. })
                        | Err(AttemptError::Soon | AttemptError::Full) => {}
                        // No retry: a delayed duplicate could restart the watch after a change.
                        Err(AttemptError::Never(_) | AttemptError::Unknown) => return false,
                    }
                }
            }
            self.sleep(MIN_BACKOFF).await;
        }
        false
    }

    /// Clears `session`'s WATCH at the leader.
    pub async fn unwatch_at_leader(&self, session: u64) {
        if let Role::Follower(Some(leader)) = self.replica.role() {
            // A new leader does not know the session anyway.
            let _ = self.ask_leader(leader, PeerRequest::Forget { session }).await;
        }
    }

    /// Asks the leader to remove a member permanently.
    ///
    /// # Errors
    /// As [`Replica::remove`], or the leader is unreachable.
    pub async fn remove(&self, node: NodeId) -> Result<(), String> {
        let leader = match self.replica.role() {
            Role::Leader => return self.replica.remove(node).await,
            Role::Follower(leader) => leader,
        };
        let leader =
            leader.ok_or("there is currently no leader to remove the member: try again")?;
        let said = self.ask_leader(leader, PeerRequest::Remove { node }).await;
        match said {
            Ok(Forwarded::Done { flags, payload, .. }) if flags & REMOVE != 0 => {
                match payload.is_empty() {
                    true => Ok(()),
                    false => Err(String::from_utf8_lossy(&payload).into_owned()),
                }
            }
            Ok(Forwarded::Done { .. }) => Err(format!(
                "the leader, node {leader}, runs an older build: send the command to it \
                       directly"
            )),
            Ok(Forwarded::NotLeader { .. }) => Err("the leader has just changed: try again".into()),
            Err(error) => Err(format!(
                "{error}; the member may still have been removed: check CAIRN.RAFT STATUS"
            )),
        }
    }

    /// Returns how many other members have the entry `upto`, and that index. It defaults to the
    /// last one that the leader may have acknowledged. `None` if no leader is reachable.
    pub async fn replica_acks(&self, upto: Option<LogIndex>) -> Option<(usize, LogIndex)> {
        let leader = match self.replica.role() {
            Role::Leader => {
                // A repeated request means that a client is waiting for replication.
                upto.inspect(|_| self.replica.pause_append_batching());
                let upto = upto.unwrap_or_else(|| self.replica.acknowledged());
                return Some((self.replica.replicas_with(upto), upto));
            }
            Role::Follower(leader) => leader?,
        };
        let said =
            self.ask_leader(leader, PeerRequest::InStep { upto, is_proven: false }).await.ok()?;
        let Forwarded::Done { count, payload, .. } = said else { return None };
        let upto = index_of(&payload)?;
        Some((count as usize, upto))
    }

    /// Returns an index that covers all writes acknowledged before this call, waiting for a leader
    /// if needed.
    ///
    /// # Errors
    /// There is no leader, or this node has stopped.
    pub async fn find_acknowledged(&self) -> Result<LogIndex, String> {
        let start = self.now();
        loop {
            if let Some(stopped) = self.replica.stop_reason() {
                return Err(format!("this node no longer accepts writes ({stopped})"));
            }
            if self.replica.is_removed() {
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
            self.sleep(MIN_BACKOFF * 10).await;
        }
    }

    /// Waits until the replica has applied all previously acknowledged writes. Returns false on
    /// timeout.
    pub async fn catch_up(&self) -> bool {
        let Ok(upto) = self.find_acknowledged().await else { return false };
        self.replica.applies_within(upto, CATCH_UP_TIMEOUT).await && self.replica.is_populated()
    }

    /// Returns an index that covers all writes acknowledged by any node so far, or `None` without a
    /// leader.
    async fn acknowledged_anywhere(&self) -> Option<LogIndex> {
        let leader = match self.replica.role() {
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
        let said = self
            .ask_leader(leader, PeerRequest::InStep { upto: None, is_proven: true })
            .await
            .ok()?;
        let Forwarded::Done { payload, .. } = said else { return None };
        index_of(&payload)
    }
}

/// How long a follower waits to apply previously acknowledged writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The error for a removed node. Released builds match this exact text, so it must not change.
pub const NODE_REMOVED: &str = "this node was taken out of its cluster: ask another, or start this one with an \
                         empty --dir to have it join again";

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn batches_take_permits_by_size() {
        let places = ForwardLimit::default();
        let take = |len_bytes| places.take(len_bytes).now_or_never().flatten();
        let mut taken: Vec<_> = (1..PERMITS).map(|_| take(100).expect("a place")).collect();
        assert!(take(PERMIT_BYTES).is_none(), "it needs two");
        let last = take(0).expect("the last");
        assert!(take(0).is_none());
        drop(last);
        taken.pop();
        assert!(take(PERMIT_BYTES).is_some());
        taken.clear();
        assert!(take(usize::MAX).is_some(), "alone, whatever its length");
    }
}
