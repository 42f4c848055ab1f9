//! Routing of blocking commands: a blocked client joins the wait queue at its shard's leader, on
//! any node.
//!
//! Deliveries are committed through the log, and every replica keeps them until the client's node
//! has them. A leader failure therefore loses nothing: the successor reports past deliveries, and
//! unserved clients queue there again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_host::backoff::Backoff;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::cluster::deliveries::{DeliveryPage, DeliveryResult, QueuePosition};
use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_protocol::op::{OpRef, first_command};
use cairn_protocol::resp::Proto;
use cairn_replica::batch::Batch;
use cairn_replica::replica::Role;
use cairn_replica::waiters::delivery_attempt::Recipient;
use cairn_replica::waiters::{WaitEnd, Waiter};
use cairn_transport::{CallError, Class};

use super::blocked_clients::{RemoteWaitResult, WaitGuard};
use super::forwarder::{AttemptError, LEADER_BUSY, LeaderReply, NO_LEADER};
use super::leader_locator::{Leader, Locator};
use super::remote_shard::RemoteShard;
use super::router::{Router, UnknownOutcome};
use super::serve_blocking::LONG_POLL_TIMEOUT;

/// Minimum time between a client's dismissal from a queue and its next attempt.
const REQUEUE_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum timeout of a request for deliveries.
const MAX_POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The client of a blocking command.
pub struct BlockingCaller<'a> {
    /// The client's session id.
    pub session: u64,
    /// Its RESP version.
    pub proto: Proto,
    /// Set to cancel the wait. The setter must then poll the future.
    pub leaves: &'a AtomicBool,
    /// The calling thread's counters.
    pub stats: &'a Stats,
}

/// How a wait ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// Served, with the reply to the client's operation.
    Served(Bytes),
    /// A signal arrived for the wait with this id.
    Signalled(u64),
    /// Cancelled before anything was delivered.
    Cancelled,
    /// The keys migrated to another shard. Holds the operation to retry there.
    WrongShard(Vec<u8>),
    /// Failed with this error.
    Refused(String),
}

/// The outcome of waiting at one leader.
enum WaitAttempt {
    /// The wait is over.
    Done(WaitOutcome),
    /// A delivery arrived.
    Delivered(DeliveryResult),
    /// The client left this leader's queue without a delivery, as after a leader change.
    Dismissed,
    /// The node was unreachable or rejected the request.
    NoLeader,
    /// The leader is overloaded.
    Overloaded,
}

impl RemoteShard {
    /// Blocks on the encoded operation `op` until it is served or cancelled. Calls `on_wait` once
    /// the client is queued.
    ///
    /// # Errors
    /// [`UnknownOutcome`]: a delivery may have been made, but its outcome is unknown.
    pub async fn wait_for_key(
        &self,
        mut op: Vec<u8>,
        caller: &BlockingCaller<'_>,
        on_wait: impl Fn(),
    ) -> Result<WaitOutcome, UnknownOutcome> {
        let (forwarder, mut backoff) = (self.forwarder(), Backoff::doubling());
        let mut deadline = forwarder.search_deadline();
        while !caller.leaves.load(Ordering::Relaxed) {
            if self.is_retired() {
                return Ok(WaitOutcome::WrongShard(op));
            }
            let router = self.local();
            let locator = self.locator(router.as_deref());
            if let Some(text) = locator.permanent_error() {
                return Ok(WaitOutcome::Refused(text));
            }
            let wait = self.waits.begin(caller.session, self.applied_locally());
            let attempt = match locator.leader() {
                Leader::Local(router) => match router.replica().stop_reason() {
                    Some(stopped) => return Ok(WaitOutcome::Refused(format!("MISCONF {stopped}"))),
                    None if router.replica().is_standalone() || router.has_majority().await => {
                        self.wait_local(router, &wait, &op, caller, &on_wait).await?
                    }
                    None => WaitAttempt::NoLeader,
                },
                Leader::Remote(leader) => {
                    self.wait_remote((locator, leader), &wait, &op, caller, &on_wait).await?
                }
                Leader::Unknown => WaitAttempt::NoLeader,
            };
            op = wait.take_op().unwrap_or(op);
            let number = wait.number();
            drop(wait);
            match attempt {
                WaitAttempt::Done(outcome) => return Ok(outcome),
                WaitAttempt::Delivered(DeliveryResult::Reply(_))
                    if first_command(&op) == Some(CommandId::InternalReady.number()) =>
                {
                    return Ok(WaitOutcome::Signalled(number));
                }
                WaitAttempt::Delivered(DeliveryResult::Reply(reply)) => {
                    return Ok(WaitOutcome::Served(reply));
                }
                WaitAttempt::Delivered(DeliveryResult::WrongShard) => {
                    return Ok(WaitOutcome::WrongShard(op));
                }
                WaitAttempt::Dismissed if !caller.leaves.load(Ordering::Relaxed) => {
                    // During a leadership transfer the leader dismisses clients immediately. Sleep
                    // before requeuing, to avoid a busy loop.
                    forwarder.sleep(REQUEUE_INTERVAL).await;
                    (deadline, backoff) = (forwarder.search_deadline(), Backoff::doubling());
                }
                WaitAttempt::Delivered(DeliveryResult::Ids(_)) | WaitAttempt::Dismissed => {
                    (deadline, backoff) = (forwarder.search_deadline(), Backoff::doubling());
                }
                WaitAttempt::NoLeader
                    if deadline.has_expired(forwarder.now()) || locator.is_long_leaderless() =>
                {
                    return Ok(WaitOutcome::Refused(NO_LEADER.to_owned()));
                }
                WaitAttempt::Overloaded if deadline.has_expired(forwarder.now()) => {
                    return Ok(WaitOutcome::Refused(LEADER_BUSY.to_owned()));
                }
                WaitAttempt::NoLeader | WaitAttempt::Overloaded => {
                    forwarder.sleep(backoff.next_delay()).await;
                }
            }
        }
        Ok(WaitOutcome::Cancelled)
    }

    /// Tells the leader that the client has acted on the signal for `wait`. If that fails, the
    /// leader notices by a timeout.
    pub(super) async fn acknowledge_signal(&self, wait: u64) {
        if let Some(router) = self.local().filter(|router| router.replica().leads()) {
            router.end_promise(Recipient { node: router.replica().waiters.node, wait });
            return;
        }
        let request = PeerRequest::Withdraw { wait, since: LogIndex(u64::MAX) };
        let timeout = self.forwarder().probe_timeout();
        drop(self.ask_for_waits(self.likely_leader(), request, timeout).await);
    }

    /// Returns the local replica's applied index, or 0 without a replica. A client that blocks now
    /// can only be served by a later entry.
    fn applied_locally(&self) -> LogIndex {
        self.local().map_or(LogIndex(0), |router| router.replica().applied())
    }

    /// Waits at the local leader.
    async fn wait_local(
        &self,
        router: &Router,
        wait: &WaitGuard<'_>,
        op: &[u8],
        caller: &BlockingCaller<'_>,
        on_wait: &impl Fn(),
    ) -> Result<WaitAttempt, UnknownOutcome> {
        let replica = router.replica();
        let who = Recipient { node: replica.waiters.node, wait: wait.number() };
        let waiter = replica.waiters.add(who, op.to_vec(), caller.proto);
        let end = router.wait_in_queue(&waiter, caller, on_wait).await;
        replica.waiters.forget(&waiter);
        if let Some(op) = waiter.resolved_op() {
            wait.deliver(DeliveryResult::Ids(op.clone().into()));
        }
        Ok(match end? {
            WaitEnd::Served(found) => WaitAttempt::Delivered(found),
            WaitEnd::Cancelled => WaitAttempt::Done(WaitOutcome::Cancelled),
            WaitEnd::Failed(why) => WaitAttempt::Done(WaitOutcome::Refused(why)),
            WaitEnd::LeadershipLost => WaitAttempt::Dismissed,
            WaitEnd::InDoubt => {
                self.waits.mark_requested(wait);
                self.withdraw_and_resolve(wait).await?
            }
        })
    }

    /// Waits at a remote leader.
    async fn wait_remote(
        &self,
        (locator, leader): (Locator<'_>, NodeId),
        wait: &WaitGuard<'_>,
        op: &[u8],
        caller: &BlockingCaller<'_>,
        on_wait: &impl Fn(),
    ) -> Result<WaitAttempt, UnknownOutcome> {
        let mut batch = Batch::default();
        batch.set_proto(caller.proto);
        let spec = OpRef::decode(op).map_err(|_| UnknownOutcome)?.command.spec();
        batch.push_encoded(spec, |out| out.extend_from_slice(op));
        let request = PeerRequest::Enqueue(batch.pack(wait.number()), self.waits.received());
        self.waits.mark_requested(wait);
        let response = locator.ask(leader, Class::Replication, request).await;
        let position = match locator.handle_response(leader, response, false) {
            Ok(LeaderReply { flags, count, payload }) => {
                match (self.forwarder().fetch_whole(leader, flags, payload).await, count) {
                    (Ok(payload), 0) => QueuePosition::decode(payload).ok_or(UnknownOutcome)?,
                    (Ok(payload), _) => {
                        return DeliveryResult::decode(payload)
                            .map(WaitAttempt::Delivered)
                            .ok_or(UnknownOutcome);
                    }
                    (Err(_), _) => return self.withdraw_and_resolve(wait).await,
                }
            }
            Err(AttemptError::Rejected(why)) => {
                return Ok(WaitAttempt::Done(WaitOutcome::Refused(why)));
            }
            Err(AttemptError::Overloaded) => return Ok(WaitAttempt::Overloaded),
            Err(AttemptError::NoLeader) => return Ok(WaitAttempt::NoLeader),
            Err(AttemptError::Unknown) => return self.withdraw_and_resolve(wait).await,
        };
        self.waits.mark_queued(wait, position);
        on_wait();
        match wait.wait(caller.leaves).await {
            Some(RemoteWaitResult::Delivered(found)) => Ok(WaitAttempt::Delivered(found)),
            Some(RemoteWaitResult::Dismissed) => Ok(WaitAttempt::Dismissed),
            Some(RemoteWaitResult::Lost) => Err(UnknownOutcome),
            None => self.withdraw_and_resolve(wait).await,
        }
    }

    /// Withdraws a client from the queue, and asks the current leader whether anything was
    /// delivered.
    async fn withdraw_and_resolve(
        &self,
        wait: &WaitGuard<'_>,
    ) -> Result<WaitAttempt, UnknownOutcome> {
        let (forwarder, mut backoff) = (self.forwarder(), Backoff::doubling());
        let (start, mut timeout) = (forwarder.now(), LONG_POLL_TIMEOUT + forwarder.probe_timeout());
        loop {
            let leader = self.likely_leader();
            let request =
                PeerRequest::Withdraw { wait: wait.number(), since: self.waits.since(wait) };
            let response = self.ask_for_waits(leader, request, timeout).await;
            // Allow more time for the next attempt: the leader may be busy or waiting for entries
            // in flight.
            timeout = MAX_POLL_TIMEOUT.min(timeout * 2);
            // Prefer a result that arrived during the request. The replicas drop a delivery once it
            // is received, so the response may not include it.
            match (wait.take_end(), response) {
                (Some(RemoteWaitResult::Delivered(found)), _) => {
                    return Ok(WaitAttempt::Delivered(found));
                }
                (Some(RemoteWaitResult::Dismissed), _) => return Ok(WaitAttempt::Dismissed),
                (Some(RemoteWaitResult::Lost), _) => return Err(UnknownOutcome),
                (None, Ok(Forwarded::Done { flags, count, payload })) => {
                    match (self.forwarder().fetch_whole(leader, flags, payload).await, count) {
                        (_, 0) => return Ok(WaitAttempt::Dismissed),
                        (Ok(payload), 1) => {
                            let found = DeliveryResult::decode(payload).ok_or(UnknownOutcome)?;
                            if matches!(found, DeliveryResult::Ids(_)) {
                                wait.deliver(found);
                                return Ok(WaitAttempt::Dismissed);
                            }
                            return Ok(WaitAttempt::Delivered(found));
                        }
                        // Retry.
                        (Err(_), 1) => {}
                        _ => return Err(UnknownOutcome),
                    }
                }
                (None, Ok(Forwarded::NotLeader { leader: hint })) => self.skip_node(leader, hint),
                (None, _) => self.skip_node(leader, None),
            }
            if forwarder.now() - start > forwarder.request_timeout() {
                return Err(UnknownOutcome);
            }
            forwarder.sleep(backoff.next_delay()).await;
        }
    }

    fn locator<'a>(&'a self, local: Option<&'a Router>) -> Locator<'a> {
        local.map_or(Locator::Hints(self), Locator::Raft)
    }

    /// Returns the presumed leader.
    fn likely_leader(&self) -> NodeId {
        match self.local().map(|router| router.replica().raft.role()) {
            Some(Role::Leader) => self.any_replica.transport().map_or(NodeId(0), |own| own.node()),
            Some(Role::Follower(Some(leader))) => leader,
            _ => self.leader(),
        }
    }

    /// Sends a request about blocked clients to `node`, which may be this node.
    async fn ask_for_waits(
        &self,
        node: NodeId,
        request: PeerRequest,
        timeout: Duration,
    ) -> Result<Forwarded, CallError> {
        let is_own = self.any_replica.transport().is_some_and(|own| own.node() == node);
        let local = self.local();
        if let Some(router) = local.as_ref().filter(|_| is_own) {
            let answered = router.serve_waits(node, request).await;
            return answered.map_err(|refused| CallError::Refused { to: node, refused });
        }
        let (locator, forwarder) = (self.locator(local.as_deref()), self.forwarder());
        tokio::select! {
            biased;
            response = locator.ask(node, Class::Messages, request) => response,
            () = forwarder.sleep(timeout) => Err(CallError::Timeout { to: node, after: timeout }),
        }
    }

    /// Long-polls forever for deliveries to local clients that are queued at another node.
    pub async fn poll_deliveries(self: Arc<Self>) {
        let (mut backoff, min_timeout) =
            (Backoff::request(), LONG_POLL_TIMEOUT + self.forwarder().probe_timeout());
        // The timeout grows after each expiry, since the leader may be busy.
        let mut timeout = min_timeout;
        loop {
            let (wait, received, queue) = self.waits.next_poll().await;
            let leader = self.likely_leader();
            let request = PeerRequest::Deliveries { wait, received, queue };
            let response = self.ask_for_waits(leader, request, timeout).await;
            timeout = match &response {
                Err(CallError::Timeout { .. }) => MAX_POLL_TIMEOUT.min(timeout * 2),
                _ => min_timeout,
            };
            let page = match response {
                Ok(Forwarded::Done { flags, payload, .. }) => {
                    let whole = self.forwarder().fetch_whole(leader, flags, payload).await.ok();
                    whole.and_then(DeliveryPage::decode)
                }
                Ok(Forwarded::NotLeader { leader: hint }) => {
                    self.skip_node(leader, hint);
                    None
                }
                _ => {
                    self.skip_node(leader, None);
                    None
                }
            };
            let leads = page.as_ref().is_some_and(|page| page.line.number > 0);
            if let Some(page) = page {
                if !leads {
                    self.skip_node(leader, page.leader);
                }
                self.waits.apply_page(page);
            }
            if leads {
                backoff.reset();
            } else {
                self.forwarder().sleep(backoff.next_delay()).await;
            }
        }
    }
}

impl Router {
    /// Queues a local client until it is served or cancels.
    async fn wait_in_queue(
        &self,
        waiter: &Arc<Waiter>,
        caller: &BlockingCaller<'_>,
        on_wait: &impl Fn(),
    ) -> Result<WaitEnd, UnknownOutcome> {
        let first = self.replica.waiters.first_attempt(waiter);
        self.replica.submit(&first);
        if !first.is_done() {
            self.with_timeout(first.wait(&self.replica)).await?;
        }
        if !waiter.has_ended() {
            on_wait();
        }
        if let Some(end) = waiter.end_or_leave(caller.leaves).await {
            return Ok(end);
        }
        self.replica.waiters.leave(waiter);
        // A delivery may be in flight, and the client must still get it.
        self.with_timeout(waiter.end()).await
    }
}
