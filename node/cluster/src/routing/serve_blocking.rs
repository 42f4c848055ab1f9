//! The leader's side of blocking commands from other nodes: queues their clients and reports
//! deliveries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_host::backoff::Backoff;
use cairn_protocol::cluster::deliveries::{
    DeliveryAck, DeliveryPage, DeliveryResult, QueuePosition, WaitQueueId,
};
use cairn_protocol::cluster::forward::{DELIVERIES, ENQUEUE, ForwardedCommands, PeerRequest};
use cairn_protocol::cluster::message::{Forwarded, Refused, RefusedCode};
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_protocol::op::OpRef;
use cairn_replica::batch::forwarded_reply::{Answer, Part};
use cairn_replica::batch::{Batch, Submission};
use cairn_replica::replica::Role;
use cairn_replica::waiters::delivery_attempt::Recipient;
use cairn_replica::waiters::{WaitEnd, Waiter};
use cairn_transport::refused;

use super::router::{Router, UnknownOutcome};

/// How long another node's long poll waits for a result for one of its blocked clients before
/// returning empty.
pub(super) const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// A node's clients are dropped after this much silence from it.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks for silent nodes.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Results of [`PeerRequest::Withdraw`]: no delivery, a delivery, or unknown.
const NOT_DELIVERED: u32 = 0;
const DELIVERED: u32 = 1;
const UNKNOWN: u32 = 2;

fn unknown() -> Refused {
    refused(RefusedCode::Failed, "the outcome is unknown")
}

impl Router {
    /// Builds a reply, chunked if it is large.
    fn answer_waits(
        &self,
        to: NodeId,
        (count, flags): (u32, u32),
        payload: Bytes,
    ) -> Result<Forwarded, Refused> {
        if self.is_own(to) {
            return Ok(Forwarded::Done { count, flags, payload });
        }
        let answer = Answer { count, flags, parts: [Part::Ready(payload)].into() };
        self.pending.first_chunk(to, answer, self.now())
    }

    fn answer_delivery(&self, to: NodeId, found: &DeliveryResult) -> Result<Forwarded, Refused> {
        let mut payload = Vec::with_capacity(1 + found.len_bytes());
        found.encode(&mut payload);
        self.answer_waits(to, (DELIVERED, ENQUEUE), payload.into())
    }

    fn is_own(&self, node: NodeId) -> bool {
        self.replica.transport().is_none_or(|transport| transport.node() == node)
    }

    /// Handles [`PeerRequest::Enqueue`], [`PeerRequest::Withdraw`] and [`PeerRequest::Deliveries`].
    pub(super) async fn serve_waits(
        &self,
        from: NodeId,
        request: PeerRequest,
    ) -> Result<Forwarded, Refused> {
        match request {
            PeerRequest::Enqueue(commands, received) => {
                self.enqueue(from, commands, received).await
            }
            PeerRequest::Withdraw { wait, since } => {
                self.withdraw(Recipient { node: from, wait }, since).await
            }
            PeerRequest::Deliveries { wait, received, queue } => {
                self.serve_deliveries(from, wait, received, queue).await
            }
            _ => Err(refused(RefusedCode::Malformed, "no such blocked client")),
        }
    }

    /// Records that the node that owns `wait` is alive, and proposes the writes that waited for it.
    fn answer_roll_call(&self, from: NodeId, wait: u64) {
        if self.replica.waiters.answer_roll_call(from, wait, self.now()) {
            self.replica.drive_briefly();
        }
    }

    /// Returns the wait queue for the node that owns `wait`, or `None` if this node does not lead.
    async fn queue_of(&self, from: NodeId, wait: u64) -> Option<WaitQueueId> {
        let (replica, start, mut backoff) = (&self.replica, self.now(), Backoff::fast());
        loop {
            let term = replica.view().term();
            if !replica.leads() || self.now() - start > self.request_timeout() {
                return None;
            }
            if let Some(queue) = replica.waiters.touch_node(from, wait, term, self.now()) {
                return Some(queue);
            }
            self.sleep(backoff.next_delay()).await;
        }
    }

    /// Tries a client's operation, and queues the client if it would block.
    async fn enqueue(
        &self,
        from: NodeId,
        commands: ForwardedCommands,
        received: DeliveryAck,
    ) -> Result<Forwarded, Refused> {
        let waiters = &self.replica.waiters;
        let who = Recipient { node: from, wait: commands.session };
        let (op, batch) = unpack(&commands)?;
        waiters.deliveries().acknowledge(from, who.wait, received);
        self.answer_roll_call(from, who.wait);
        let Some(queue) = self.queue_of(from, who.wait).await else { return Ok(self.not_leader()) };
        if waiters.was_withdrawn_early(who) {
            return Err(refused(RefusedCode::Malformed, "this wait has ended"));
        }
        let since = self.replica.applied();
        let waiter = waiters.add(who, op, batch.proto());
        self.try_first(&waiter).await?;
        match waiter.take_end() {
            None => {
                let op = waiter.resolved_op().map(|op| op.clone().into()).unwrap_or_default();
                let queue = WaitQueueId { term: waiter.term(), ..queue };
                self.answer_waits(
                    from,
                    (NOT_DELIVERED, ENQUEUE),
                    QueuePosition { queue, since, op }.encode(),
                )
            }
            Some(WaitEnd::Served(delivery)) => {
                waiters.deliveries().mark_answered(who);
                self.answer_delivery(from, &delivery)
            }
            Some(WaitEnd::Failed(why)) => Err(refused(RefusedCode::Malformed, why)),
            Some(WaitEnd::InDoubt) => Err(unknown()),
            Some(WaitEnd::Cancelled | WaitEnd::LeadershipLost) => Ok(self.not_leader()),
        }
    }

    async fn try_first(&self, waiter: &Arc<Waiter>) -> Result<(), Refused> {
        let first: Arc<Submission> = self.replica.waiters.first_attempt(waiter);
        self.replica.submit(&first);
        if !first.is_done() && self.with_timeout(first.wait(&self.replica)).await.is_err() {
            return Err(unknown());
        }
        Ok(())
    }

    /// Offers the element that a signal promised to `who` to the next client, if it is still there.
    /// Returns false if there was no promise.
    pub(super) fn end_promise(&self, who: Recipient) -> bool {
        let replica = &self.replica;
        let had_promise = replica.waiters.has_promise(who);
        if had_promise {
            replica.waiters.end_promise(who, &replica.read_data(), replica.wall_ms());
            replica.drive_briefly();
        }
        had_promise
    }

    /// Removes a client from the queue and reports any delivery after the entry `since`.
    async fn withdraw(&self, who: Recipient, since: LogIndex) -> Result<Forwarded, Refused> {
        if self.end_promise(who) {
            return self.answer_waits(who.node, (NOT_DELIVERED, ENQUEUE), Bytes::new());
        }
        let waiters = &self.replica.waiters;
        let known = waiters.client(who);
        if let Some(waiter) = &known {
            waiters.leave(waiter);
            // If this was the node's last client, the node stops polling.
            self.answer_roll_call(who.node, who.wait);
            match self.with_timeout(waiter.end()).await {
                Ok(WaitEnd::Cancelled) => {}
                Ok(WaitEnd::Served(delivery)) => return self.answer_delivery(who.node, &delivery),
                _ => return Ok(self.not_leader()),
            }
        } else {
            // Remember the withdrawal, since the client's enqueue request may still be in flight.
            waiters.withdraw_early(who);
            // Confirm leadership before answering, since the client may be queued at a newer
            // leader.
            let leads = self.replica.leads() && self.replica.is_in_term();
            if !leads
                || self.replica.raft.lease().is_none() && !self.replica.confirm_leadership().await
            {
                return Ok(self.not_leader());
            }
        }
        let (delivery, kept_since) = {
            let deliveries = waiters.deliveries();
            (deliveries.latest_for(who), deliveries.since(who.node))
        };
        let is_unknown = known.is_none() && kept_since > since;
        match delivery {
            Some(delivery) => self.answer_delivery(who.node, &delivery),
            None => {
                let count = if is_unknown { UNKNOWN } else { NOT_DELIVERED };
                self.answer_waits(who.node, (count, ENQUEUE), Bytes::new())
            }
        }
    }

    /// Serves a long poll for the deliveries to the node that owns `wait`.
    async fn serve_deliveries(
        &self,
        from: NodeId,
        wait: u64,
        received: DeliveryAck,
        known: WaitQueueId,
    ) -> Result<Forwarded, Refused> {
        let (replica, waiters) = (&self.replica, &self.replica.waiters);
        waiters.deliveries().acknowledge(from, wait, received);
        self.answer_roll_call(from, wait);
        let (until, mut backoff) = (self.now() + LONG_POLL_TIMEOUT, Backoff::fast());
        loop {
            let changed = waiters.changed();
            let queue = match replica.leads() && !self.is_own(from) {
                // `None` until the first entry of the leader's term is applied.
                true => waiters.touch_node(from, wait, replica.view().term(), self.now()),
                false => Some(waiters.follower_queue_id()),
            };
            let applied = replica.applied();
            if let Some(queue) = queue {
                let ((found, upto), since) = {
                    let deliveries = waiters.deliveries();
                    (deliveries.page(from, received.upto, applied), deliveries.since(from))
                };
                let is_due = self.now() >= until || queue.number == 0 || queue != known;
                if is_due || !found.is_empty() || waiters.is_called(from) {
                    let leader = match replica.raft.role() {
                        Role::Leader => Some(replica.status().node),
                        Role::Follower(leader) => leader,
                    };
                    // Reporting a newer queue dismisses the old queue's clients, so do that only on
                    // the last page of deliveries.
                    let queue = match upto < applied {
                        true => WaitQueueId { number: known.number.max(1), ..known },
                        false => queue,
                    };
                    let page = DeliveryPage { line: queue, leader, since, upto, deliveries: found };
                    return self.answer_waits(from, (0, DELIVERIES), page.encode());
                }
            } else if self.now() >= until {
                return Ok(self.not_leader());
            }
            let delay = if queue.is_some() { until - self.now() } else { backoff.next_delay() };
            tokio::select! {
                biased;
                () = changed => {}
                () = self.sleep(delay) => {}
            }
        }
    }

    /// Drops the blocked clients of silent nodes. Never returns.
    pub async fn expire_silent_waiters(&self) {
        loop {
            self.sleep(SILENCE_CHECK_INTERVAL).await;
            if self.replica.leads() {
                self.replica.waiters.forget_silent(self.now(), SILENCE_TIMEOUT);
            }
        }
    }

    /// Awaits `done` for at most the request timeout.
    pub(super) async fn with_timeout<T>(
        &self,
        done: impl Future<Output = T>,
    ) -> Result<T, UnknownOutcome> {
        tokio::select! {
            biased;
            done = done => Ok(done),
            () = self.sleep(self.request_timeout()) => Err(UnknownOutcome),
        }
    }
}

/// Decodes a forwarded blocking operation, and returns it with its batch.
fn unpack(commands: &ForwardedCommands) -> Result<(Vec<u8>, Batch), Refused> {
    let mut batch = Batch::default();
    let unpacked = batch.unpack(commands, None);
    unpacked.map_err(|error| refused(RefusedCode::Malformed, error.0))?;
    let op = batch.writes().to_vec();
    match OpRef::decode(&op) {
        Ok(_) => Ok((op, batch)),
        Err(_) => Err(refused(RefusedCode::Malformed, "a client waits for one operation")),
    }
}
