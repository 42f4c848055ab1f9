//! Tracks this node's clients that are blocked on one shard: their wait ids, and the results
//! reported by other nodes. No I/O.
//!
//! A client gets a new id each time it is queued, so that a stale delivery is never mistaken for
//! its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use cairn_protocol::cluster::deliveries::{
    DeliveryAck, DeliveryPage, DeliveryResult, QueuePosition, WaitQueueId,
};
use cairn_protocol::ids::LogIndex;
use cairn_replica::waiters::INCARNATION_SHIFT;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// This node's blocked clients of one shard.
#[derive(Debug, Default)]
pub struct RemoteWaits {
    state: Mutex<State>,
    /// Notified when a client is queued at another node.
    stands: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The last wait id assigned.
    last: u64,
    /// Waits that were sent to another node.
    requested: BTreeMap<u64, Arc<Wait>>,
    /// Waits that no other node has confirmed as queued.
    unplaced: BTreeSet<u64>,
    /// Confirmed waits, each with its queue's id.
    queued: BTreeMap<u64, WaitQueueId>,
    /// The newest known queue.
    queue: WaitQueueId,
    /// All deliveries to queued clients up to this entry have been received.
    received_upto: LogIndex,
}

impl State {
    fn received(&self) -> DeliveryAck {
        let upto = if self.queued.is_empty() { LogIndex(u64::MAX) } else { self.received_upto };
        DeliveryAck { upto, below: self.unplaced.first().copied().unwrap_or(self.last + 1) }
    }
}

/// One wait of a blocked client, from joining a wait queue to leaving it.
#[derive(Debug)]
pub struct Wait {
    number: u64,
    /// No log entry up to this index has a delivery for this wait.
    since: LogIndex,
    state: Mutex<WaitState>,
}

#[derive(Debug, Default)]
struct WaitState {
    /// The blocked operation, with each `$` resolved to a stream id.
    op: Option<Vec<u8>>,
    end: Option<RemoteWaitResult>,
    waker: Option<Waker>,
}

/// The result of a wait, as reported by another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemoteWaitResult {
    /// A delivery arrived.
    Delivered(DeliveryResult),
    /// The leader dropped the wait queue before the client was served.
    Dismissed,
    /// A delivery may have been made, but its record is gone.
    Lost,
}

impl Wait {
    /// Returns the wait id.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Takes the blocked operation, once each `$` in it has been resolved to a stream id.
    pub fn take_op(&self) -> Option<Vec<u8>> {
        self.state.lock().op.take()
    }

    /// Takes the result, if the wait has ended.
    pub fn take_end(&self) -> Option<RemoteWaitResult> {
        self.state.lock().end.take()
    }

    /// Records a delivery.
    pub fn deliver(&self, found: DeliveryResult) {
        let end = match found {
            DeliveryResult::Ids(op) => {
                self.state.lock().op = Some(op.to_vec());
                return;
            }
            found => RemoteWaitResult::Delivered(found),
        };
        self.end(end);
    }

    /// Sets the result. A delivery is never overwritten.
    fn end(&self, end: RemoteWaitResult) {
        let mut state = self.state.lock();
        if !matches!(state.end, Some(RemoteWaitResult::Delivered(_))) {
            state.end = Some(end);
        }
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Waits for the result, or returns `None` once `leaves` is set. The setter must poll this
    /// future.
    pub async fn wait(&self, leaves: &AtomicBool) -> Option<RemoteWaitResult> {
        std::future::poll_fn(|cx| {
            let mut state = self.state.lock();
            if let Some(end) = state.end.take() {
                return Poll::Ready(Some(end));
            }
            if leaves.load(Ordering::Relaxed) {
                return Poll::Ready(None);
            }
            match &mut state.waker {
                Some(waker) => waker.clone_from(cx.waker()),
                none => *none = Some(cx.waker().clone()),
            }
            Poll::Pending
        })
        .await
    }
}

impl RemoteWaits {
    /// Starts a wait for `session`, which has no delivery up to the entry `since`. Dropping the
    /// guard ends it.
    pub fn begin(&self, session: u64, since: LogIndex) -> WaitGuard<'_> {
        let mut state = self.state.lock();
        // The high bits identify the node's incarnation.
        let sequence_mask = (1 << INCARNATION_SHIFT) - 1;
        state.last = session & !sequence_mask | (state.last + 1) & sequence_mask;
        let wait = Wait { number: state.last, since, state: Mutex::default() };
        state.unplaced.insert(wait.number);
        WaitGuard { waits: self, wait: Arc::new(wait) }
    }

    /// Registers a wait before it is sent to another node.
    pub fn mark_requested(&self, guard: &WaitGuard<'_>) {
        self.state.lock().requested.insert(guard.number, Arc::clone(&guard.wait));
    }

    /// Records that the wait is queued.
    pub fn mark_queued(&self, wait: &Wait, position: QueuePosition) {
        if !position.op.is_empty() {
            wait.deliver(DeliveryResult::Ids(position.op));
        }
        let mut state = self.state.lock();
        if state.queued.is_empty() {
            state.received_upto = position.since;
        }
        state.unplaced.remove(&wait.number);
        state.queued.insert(wait.number, position.queue);
        let is_gone = position.queue < state.queue;
        drop(state);
        if is_gone {
            // A newer queue has replaced this one, and all its deliveries have been received.
            wait.end(RemoteWaitResult::Dismissed);
        }
        self.stands.notify_one();
    }

    /// Returns the log index after which to search for a delivery to this wait.
    pub fn since(&self, wait: &Wait) -> LogIndex {
        let state = self.state.lock();
        if state.queued.contains_key(&wait.number) { state.received_upto } else { wait.since }
    }

    /// Returns the acknowledgement of received deliveries, which the replicas can then drop.
    pub fn received(&self) -> DeliveryAck {
        self.state.lock().received()
    }

    /// Waits until a client is queued on another node. Returns its wait id, the delivery
    /// acknowledgement and the newest queue.
    ///
    /// All three are read under one lock. Otherwise the last client could be served in between, the
    /// acknowledgement would cover all future deliveries, and the next client's delivery would be
    /// lost.
    pub async fn next_poll(&self) -> (u64, DeliveryAck, WaitQueueId) {
        loop {
            let stands = self.stands.notified();
            {
                let state = self.state.lock();
                if let Some((number, _)) = state.queued.first_key_value() {
                    return (*number, state.received(), state.queue);
                }
            }
            stands.await;
        }
    }

    /// Ends all waits, because no node can report their deliveries any more.
    pub fn abandon_all(&self) {
        self.state.lock().requested.values().for_each(|wait| wait.end(RemoteWaitResult::Lost));
    }

    /// Applies a page of deliveries from another node.
    pub fn apply_page(&self, page: DeliveryPage) {
        let mut state = self.state.lock();
        for (number, found) in page.deliveries {
            if let Some(wait) = state.requested.get(&number) {
                wait.deliver(found);
            }
        }
        let is_lost = page.since > state.received_upto;
        if is_lost || page.line > state.queue {
            for (number, _) in
                state.queued.iter().filter(|(_, queue)| is_lost || **queue < page.line)
            {
                let end =
                    if is_lost { RemoteWaitResult::Lost } else { RemoteWaitResult::Dismissed };
                state.requested.get(number).into_iter().for_each(|wait| wait.end(end.clone()));
            }
        }
        (state.received_upto, state.queue) = (page.upto, page.line.max(state.queue));
    }
}

/// A guard for a registered wait.
#[derive(Debug)]
pub struct WaitGuard<'a> {
    waits: &'a RemoteWaits,
    wait: Arc<Wait>,
}

impl std::ops::Deref for WaitGuard<'_> {
    type Target = Wait;

    fn deref(&self) -> &Wait {
        &self.wait
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let (mut state, number) = (self.waits.state.lock(), self.wait.number);
        state.requested.remove(&number);
        state.unplaced.remove(&number);
        state.queued.remove(&number);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Context;

    use bytes::Bytes;
    use cairn_protocol::ids::Term;

    use super::*;

    const LIFE: u64 = 7 << INCARNATION_SHIFT;

    fn queue(term: u64, number: u64) -> WaitQueueId {
        WaitQueueId { term: Term(term), number }
    }

    fn queued<'a>(waits: &'a RemoteWaits, queue: WaitQueueId, since: u64) -> WaitGuard<'a> {
        let guard = waits.begin(LIFE + 99, LogIndex(0));
        waits.mark_requested(&guard);
        waits
            .mark_queued(&guard, QueuePosition { queue, since: LogIndex(since), op: Bytes::new() });
        guard
    }

    fn page(
        queue: WaitQueueId,
        since: u64,
        upto: u64,
        deliveries: &[(u64, DeliveryResult)],
    ) -> DeliveryPage {
        let (since, upto) = (LogIndex(since), LogIndex(upto));
        DeliveryPage { line: queue, leader: None, since, upto, deliveries: deliveries.to_vec() }
    }

    fn reply() -> DeliveryResult {
        DeliveryResult::Reply(Bytes::from_static(b"+x"))
    }

    #[test]
    fn clients_of_an_old_queue_are_served_or_dismissed() {
        let waits = RemoteWaits::default();
        let [first, second] = [3, 4].map(|since| queued(&waits, queue(1, 1), since));
        waits.apply_page(page(queue(1, 1), 0, 6, &[(first.number(), reply())]));
        assert_eq!(
            (first.take_end(), second.take_end()),
            (Some(RemoteWaitResult::Delivered(reply())), None)
        );
        // The leader changes.
        let third = queued(&waits, queue(2, 1), 8);
        waits.apply_page(page(queue(2, 1), 0, 9, &[(second.number(), reply())]));
        assert_eq!(
            (second.take_end(), third.take_end()),
            (Some(RemoteWaitResult::Delivered(reply())), None)
        );
        waits.apply_page(page(queue(2, 2), 0, 9, &[]));
        assert_eq!(
            third.take_end(),
            Some(RemoteWaitResult::Dismissed),
            "the leader had forgotten this node"
        );
        let late = queued(&waits, queue(2, 1), 9);
        assert_eq!(late.take_end(), Some(RemoteWaitResult::Dismissed));
    }

    #[test]
    fn a_gap_in_deliveries_makes_waits_lost() {
        let waits = RemoteWaits::default();
        let first = queued(&waits, queue(1, 1), 5);
        waits.apply_page(page(queue(2, 1), 5, 7, &[]));
        assert_eq!(
            first.take_end(),
            Some(RemoteWaitResult::Dismissed),
            "all behind the fifth is known"
        );
        let second = queued(&waits, queue(2, 1), 7);
        waits.apply_page(page(queue(3, 1), 8, 9, &[]));
        assert_eq!(second.take_end(), Some(RemoteWaitResult::Lost));
    }

    #[test]
    fn unconfirmed_waits_are_not_acknowledged() {
        let waits = RemoteWaits::default();
        let all = LogIndex(u64::MAX);
        assert_eq!(waits.received().upto, all);
        let requested = waits.begin(LIFE + 3, LogIndex(0));
        assert_eq!(waits.received(), DeliveryAck { upto: all, below: requested.number() });
        let waiting = queued(&waits, queue(1, 1), 5);
        let received = DeliveryAck { upto: LogIndex(5), below: requested.number() };
        assert_eq!(waits.received(), received);
        let asked = |waits: &RemoteWaits| {
            pin!(waits.next_poll()).poll(&mut Context::from_waker(Waker::noop()))
        };
        assert_eq!(
            asked(&waits),
            Poll::Ready((waiting.number(), received, WaitQueueId::default()))
        );
        drop(requested);
        assert_eq!(waits.received().below, waiting.number() + 1);
        assert_eq!(waiting.number() >> INCARNATION_SHIFT, 7);
        drop(waiting);
        assert_eq!(asked(&waits), Poll::Pending, "nobody asks as one that knows all");
    }
}
