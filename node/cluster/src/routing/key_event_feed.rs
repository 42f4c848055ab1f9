//! The key event feed between nodes: served by a shard's leader, and polled by nodes without a
//! replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_engine::{EventClasses, EventRecord};
use cairn_protocol::cluster::feed::FeedPage;
use cairn_protocol::cluster::forward::{FEED, PeerRequest};
use cairn_protocol::cluster::message::{Forwarded, Refused};
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_replica::batch::forwarded_reply::{Answer, Part};
use cairn_replica::replica::{ReaderStatus, decode_happening};
use cairn_transport::Class;
use futures_util::future::join_all;

use super::forwarder::LeaderReply;
use super::leader_locator::Locator;
use super::remote_shard::RemoteShard;
use super::router::Router;

/// How long a long poll is held without events. Shorter than the caller's liveness check.
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(150);
/// Interval between leadership checks during a long poll.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A page of a shard's key events.
#[derive(Debug)]
pub struct FeedUpdate {
    /// The feed restarted, and does not continue from earlier pages.
    pub is_new: bool,
    /// The page has all events after this entry.
    pub since: LogIndex,
    /// The last entry covered.
    pub upto: LogIndex,
    /// The events, in order.
    pub key_events: Vec<EventRecord>,
}

impl Router {
    /// Serves a long poll for events. A follower only records which events to retain.
    pub(super) async fn serve_feed(
        &self,
        from: NodeId,
        classes: EventClasses,
        upto: Option<LogIndex>,
    ) -> Result<Forwarded, Refused> {
        let replica = &self.replica;
        replica.wait_for_engine().await;
        let reading = replica.feed().register_reader(from, classes, upto);
        // The reader takes a position before its own for lost entries, and delivers them again. A
        // new leader must therefore first apply what its predecessor has committed.
        let is_behind = reading == ReaderStatus::New && upto > Some(replica.applied());
        if is_behind && !(replica.leads() && replica.confirm_leadership().await) {
            return Ok(self.not_leader());
        }
        // Ignore a new reader's position: after a crash, that index may belong to a different
        // entry.
        let upto = upto.filter(|_| reading != ReaderStatus::New);
        // A new reader is answered immediately, because its clients wait for the first page.
        let mut is_due = reading != ReaderStatus::Same || upto.is_none();
        let until = self.now() + LONG_POLL_TIMEOUT;
        loop {
            if !replica.leads() || replica.raft.has_lost_quorum() {
                return Ok(self.not_leader());
            }
            let changed = replica.feed().changed();
            is_due |= self.now() >= until;
            if is_due || upto.is_some_and(|upto| replica.feed().has_events(classes, upto)) {
                let page = Part::Ready(replica.feed().page(classes, upto).into());
                let count = upto.is_none().into();
                let answer = Answer { count, flags: FEED, parts: [page].into() };
                return self.pending.first_chunk(from, answer, self.now());
            }
            tokio::select! {
                () = changed => {}
                () = self.sleep(LEADER_CHECK_INTERVAL) => {}
            }
        }
    }
}

impl RemoteShard {
    /// Long-polls for events of `classes` after the entry `upto`, or from now on if that is `None`.
    /// Returns `None` after a transient failure.
    pub async fn poll_feed(
        &self,
        classes: EventClasses,
        upto: Option<LogIndex>,
    ) -> Option<FeedUpdate> {
        let (locator, leader) = (Locator::Hints(self), self.leader());
        let request = PeerRequest::Feed { classes: classes.bits(), upto };
        let response = locator.ask(leader, Class::Messages, request).await;
        let LeaderReply { count, flags, payload } =
            locator.handle_response(leader, response, true).ok()?;
        let page = self.forwarder().fetch_whole(leader, flags, payload).await.ok()?;
        decode_update(&page, count > 0)
    }

    /// Asks the followers to retain the same events, in case of a failover.
    pub async fn request_feed_retention(self: Arc<Self>, classes: EventClasses, upto: LogIndex) {
        let (leader, forwarder) = (self.leader(), self.forwarder());
        let others = self.nodes().into_iter().filter(|node| *node != leader);
        let request = || PeerRequest::Feed { classes: classes.bits(), upto: Some(upto) };
        // Ignore errors. If a follower drops events as a result, the reader detects the gap.
        join_all(others.map(|node| forwarder.send(node, Class::Messages, request()))).await;
    }
}

fn decode_update(payload: &Bytes, is_new: bool) -> Option<FeedUpdate> {
    let FeedPage { since, upto, items } = FeedPage::decode(payload)?;
    Some(FeedUpdate {
        is_new,
        since,
        upto,
        key_events: items.iter().map(decode_happening).collect(),
    })
}
