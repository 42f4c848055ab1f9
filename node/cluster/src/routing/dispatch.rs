//! Gets a client's batch or WATCH to its shard's leader, with or without a local replica.
//!
//! A batch that certainly was not executed is resent until a leader is found. One with an unknown
//! outcome is [retried with deduplication](super::retry).

use std::sync::Arc;

use bytes::Bytes;
use cairn_host::backoff::Backoff;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::NodeId;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_replica::batch::Submission;
use cairn_transport::Class;

use super::ShardRoute;
use super::forwarder::{AttemptError, LEADER_BUSY, RetryDeadline};
use super::leader_locator::{Leader, Locator};
use super::router::UnknownOutcome;

/// The route, deadline and backoff of one request's attempts to reach the leader.
pub(super) struct LeaderSearch<'a> {
    initial: Locator<'a>,
    replacement: Option<ShardRoute>,
    deadline: RetryDeadline,
    /// The backoff while waiting for the local replica to learn of a new leader.
    election_backoff: Backoff,
    request_backoff: Backoff,
    overload_backoff: Backoff,
}

impl<'a> LeaderSearch<'a> {
    #[inline]
    pub fn new(initial: Locator<'a>) -> LeaderSearch<'a> {
        LeaderSearch {
            initial,
            replacement: None,
            deadline: initial.forwarder().search_deadline(),
            election_backoff: Backoff::fast(),
            request_backoff: Backoff::request(),
            overload_backoff: Backoff::doubling(),
        }
    }

    #[inline]
    fn locator(&self) -> Locator<'_> {
        self.replacement.as_ref().map_or(self.initial, ShardRoute::locator)
    }

    /// Returns the locator for the next attempt. The deadline restarts if the local replica was
    /// added or removed.
    #[inline]
    pub fn reroute(&mut self) -> Locator<'_> {
        while let Some(route) = self.locator().replacement() {
            self.deadline = route.locator().forwarder().search_deadline();
            self.replacement = Some(route);
        }
        self.locator()
    }

    /// Sleeps before the next attempt. Returns false instead if `error` or the deadline rules it
    /// out.
    pub async fn wait_to_retry(&mut self, error: &AttemptError) -> bool {
        let delay = match (error, self.locator()) {
            (AttemptError::Rejected(_) | AttemptError::Unknown, _) => return false,
            (AttemptError::NoLeader, Locator::Raft(_)) => self.election_backoff.next_delay(),
            (AttemptError::Overloaded, _) => self.overload_backoff.next_delay(),
            _ => self.request_backoff.next_delay(),
        };
        let now = self.locator().forwarder().now();
        if self.deadline.has_expired(now) {
            return false;
        }
        self.locator().forwarder().sleep(delay).await;
        true
    }
}

impl Locator<'_> {
    /// Executes a submission at the leader, leaving the replies or an error in its batch. Stops at
    /// the first attempt with an unknown outcome.
    pub async fn deliver(
        self,
        submission: &Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), UnknownOutcome> {
        let mut search = LeaderSearch::new(self);
        let error = loop {
            let locator = search.reroute();
            if let Some(text) = locator.permanent_error() {
                break AttemptError::Rejected(text);
            }
            let attempt = match locator.leader() {
                Leader::Local(router) if router.has_majority().await => {
                    router.run_local(submission, stats).await
                }
                Leader::Remote(leader) => locator.forward(leader, submission, session, stats).await,
                Leader::Local(_) | Leader::Unknown => Err(AttemptError::NoLeader),
            };
            let Err(error) = attempt else { return Ok(()) };
            if error == AttemptError::NoLeader && locator.is_retired() {
                submission.batch().fail_as_misrouted();
                return Ok(());
            }
            if locator.is_long_leaderless() || !search.wait_to_retry(&error).await {
                break error;
            }
        };
        let text = match error {
            AttemptError::Unknown => return Err(UnknownOutcome),
            AttemptError::Rejected(text) => text,
            AttemptError::Overloaded => LEADER_BUSY.to_owned(),
            AttemptError::NoLeader => search.locator().no_leader_error(),
        };
        submission.batch().fail(&text);
        Ok(())
    }

    /// Makes one attempt while another node leads.
    async fn forward(
        self,
        leader: NodeId,
        submission: &Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), AttemptError> {
        if let Locator::Raft(follower) = self {
            let is_client_read = session != 0 && submission.batch().is_read_only();
            if is_client_read && Box::pin(follower.read_as_follower(submission, stats)).await {
                return Ok(());
            }
            let needs_accesses =
                submission.batch().commands().iter().any(|spec| spec.needs_access_metadata);
            if needs_accesses && !follower.replica.progress.is_offloaded() {
                Box::pin(follower.report_accesses()).await;
            }
        }
        // Probe a node that may be down first. A write sent to a dead node has an unknown outcome,
        // whereas an unsent write can safely be retried or rejected.
        let (forwarder, needs_probe) = (self.forwarder(), self.needs_probe());
        if needs_probe && !Box::pin(forwarder.is_alive(leader)).await {
            self.skip_node(leader, None);
            return Err(AttemptError::NoLeader);
        }
        let (len_bytes, is_step) = {
            let batch = submission.batch();
            (batch.held_bytes(), batch.transaction_step().is_some())
        };
        let permit = tokio::select! {
            biased;
            // The batches that hold all permits may be waiting for its locks.
            () = std::future::ready(()), if is_step => None,
            permit = self.limit().take(len_bytes) => permit,
            () = forwarder.sleep(forwarder.request_timeout()) => {
                return Err(AttemptError::Overloaded);
            }
        };
        // The leader may have changed while waiting for a permit, so look it up again. After a
        // probe, keep the probed node, since only it is known to be up.
        let leader = match self.leader() {
            _ if needs_probe => leader,
            Leader::Remote(current) => current,
            Leader::Local(_) | Leader::Unknown => return Err(AttemptError::NoLeader),
        };
        let (request, kind) = forwarder.pack(submission, session);
        let start = forwarder.now();
        let response = self.ask(leader, Class::Replication, request).await;
        let (round_trip, call_failed) = (forwarder.now() - start, response.is_err());
        drop(permit);
        let reply = self.handle_response(leader, response, kind.is_read).inspect_err(|error| {
            if call_failed && matches!(error, AttemptError::NoLeader | AttemptError::Unknown) {
                self.set_needs_probe(true);
            }
        })?;
        if needs_probe {
            self.set_needs_probe(false);
        }
        forwarder.store_reply(leader, submission, kind, reply).await?;
        // The client's latency includes the round trip.
        submission.batch().record_round_trip(round_trip.as_nanos() as u64);
        Ok(())
    }

    /// See [`ShardRoute::watch`].
    pub async fn watch(self, session: u64, db: u64, argv: Argv<'_>, is_first: bool) -> bool {
        let mut keys = Vec::new();
        encode_op(&mut keys, CommandId::Watch, db, argv);
        let (keys, mut search) = (Bytes::from(keys), LeaderSearch::new(self));
        // Keep the same route for all attempts: a local replica added meanwhile would not have this
        // client's watch.
        while !self.is_long_leaderless() && self.permanent_error().is_none() {
            let attempt = match self.leader() {
                Leader::Local(_) => Ok(()),
                Leader::Remote(leader) => {
                    let request = PeerRequest::Watch { session, keys: keys.clone(), is_first };
                    let response = self.ask(leader, Class::Replication, request).await;
                    // Not idempotent: a delayed duplicate could restart the watch after a change.
                    self.handle_response(leader, response, false).map(drop)
                }
                Leader::Unknown => Err(AttemptError::NoLeader),
            };
            let Err(error) = attempt else { return true };
            if self.is_retired() || !search.wait_to_retry(&error).await {
                break;
            }
        }
        false
    }

    /// See [`ShardRoute::unwatch`].
    pub async fn unwatch(self, session: u64) {
        if let Leader::Remote(leader) = self.leader() {
            // Ignore errors: if the leader has changed, the new one has no watch to clear.
            let _ = self.ask(leader, Class::Replication, PeerRequest::Unwatch { session }).await;
        }
    }
}
