//! The key event feed between nodes: served by a shard's leader, and polled by nodes without a
//! replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_engine::{EventClasses, Noted};
use cairn_protocol::cluster::feed::Page;
use cairn_protocol::cluster::forward::{Ask, FEED};
use cairn_protocol::cluster::message::{Forwarded, Refused};
use cairn_protocol::ids::{LogIndex, NodeId};
use futures_util::future::join_all;

use super::line::{Again, why_failed};
use super::remote::RemoteShard;
use super::router::Router;
use crate::shard::batch::answer::{Answer, Part};
use crate::shard::replica::{Reading, decode_happening};
use crate::transport::Class;

/// How long a long poll is held without events. Shorter than the caller's liveness check.
const HOLD: Duration = Duration::from_millis(150);
/// Interval between leadership checks during a long poll.
const LOOK: Duration = Duration::from_millis(50);

/// A page of a shard's key events.
#[derive(Debug)]
pub struct Heard {
    /// The feed restarted, and does not continue from earlier pages.
    pub is_new: bool,
    /// The page has all events after this entry.
    pub since: LogIndex,
    /// The last entry covered.
    pub upto: LogIndex,
    /// The events, in order.
    pub happenings: Vec<Noted>,
}

/// Why a poll of the feed failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unheard {
    /// Transient: retry at this or another node.
    Soon,
    /// The leader's build has no feed.
    Older,
}

impl Router {
    /// Serves a long poll for events. A follower only records which events to retain.
    pub(super) async fn tell_happenings(
        &self,
        from: NodeId,
        classes: EventClasses,
        upto: Option<LogIndex>,
    ) -> Result<Forwarded, Refused> {
        let replica = &self.replica;
        replica.stand_by().await;
        let reading = replica.note_reader(from, classes, upto);
        // An index that is known from before a crash may since have been given to another entry.
        let upto = upto.filter(|_| reading != Reading::New);
        // A new reader is answered immediately, because its clients wait for the first page.
        let mut is_due = reading != Reading::Same || upto.is_none();
        let until = self.now() + HOLD;
        loop {
            if !replica.leads() || replica.is_missed() {
                return Ok(self.nobody());
            }
            let news = replica.news();
            is_due |= self.now() >= until;
            if is_due || upto.is_some_and(|upto| replica.has_news(classes, upto)) {
                let page = Part::Ready(replica.feed_page(classes, upto).into());
                let count = upto.is_none().into();
                let answer = Answer { count, flags: FEED, parts: [page].into() };
                return self.pending.cut(from, answer, self.now());
            }
            tokio::select! {
                () = news => {}
                () = self.rest(LOOK) => {}
            }
        }
    }
}

impl RemoteShard {
    /// Long-polls for events of `classes` after the entry `upto`, or from now on if that is `None`.
    ///
    /// # Errors
    /// [`Unheard`].
    pub async fn hear(
        &self,
        classes: EventClasses,
        upto: Option<LogIndex>,
    ) -> Result<Heard, Unheard> {
        let leader = self.leader();
        let ask = Ask::Feed { classes: classes.bits(), upto };
        let heard = match self.ask(leader, Class::Messages, ask).await {
            Ok(Forwarded::Done { flags, .. }) if flags & FEED == 0 => return Err(Unheard::Older),
            Ok(Forwarded::Done { count, flags, payload }) => {
                let whole = self.line().whole(leader, flags, payload).await.ok();
                whole.and_then(|payload| read(&payload, count > 0))
            }
            Ok(Forwarded::NotLeader { leader: known }) => {
                self.pass_over(leader, known);
                None
            }
            Err(error) => {
                if !matches!(why_failed(&error, true), Again::Full) {
                    self.pass_over(leader, None);
                }
                None
            }
        };
        heard.ok_or(Unheard::Soon)
    }

    /// Asks the followers to retain the same events, in case of a failover.
    pub async fn have_kept(self: Arc<Self>, classes: EventClasses, upto: LogIndex) {
        let (leader, line) = (self.leader(), self.line());
        let others = self.nodes().into_iter().filter(|node| *node != leader);
        let ask = || Ask::Feed { classes: classes.bits(), upto: Some(upto) };
        // If this fails, a later gap in the feed is detected.
        join_all(others.map(|node| line.send(node, Class::Messages, ask()))).await;
    }
}

fn read(payload: &Bytes, is_new: bool) -> Option<Heard> {
    let Page { since, upto, items } = Page::decode(payload)?;
    Some(Heard { is_new, since, upto, happenings: items.iter().map(decode_happening).collect() })
}
