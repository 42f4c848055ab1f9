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
use cairn_protocol::cluster::deliveries::{Found, Page, PlaceInLine};
use cairn_protocol::cluster::envelope::KEEPS_DELIVERIES;
use cairn_protocol::cluster::forward::{Ask, DELIVERIES, ENQUEUE};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::command::blocking::is_nothing;
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Proto;

use super::line::{Again, LEADER_BUSY, why_failed};
use super::remote::RemoteShard;
use super::remote_waits::{Begun, Heard};
use super::router::{Lost, Router, TAKEN_OUT};
use super::serve_waits::HOLD;
use crate::ops::metrics::Shard as Stats;
use crate::shard::batch::replies::Sent;
use crate::shard::batch::{Batch, Submission};
use crate::shard::replica::Role;
use crate::shard::waiters::hand_over::Addressee;
use crate::shard::waiters::{WaitEnd, Waiter};
use crate::transport::{CallError, Class};

/// Initial and maximum delay between searches for a leader. All blocked clients search at the same
/// time.
const PAUSE: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Maximum timeout of a request for deliveries.
const LONGEST: Duration = Duration::from_secs(5);

/// The client of a blocking command.
pub struct Asked<'a> {
    /// Its connection.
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
pub enum Waited {
    /// With the reply to the client's operation.
    Served(Bytes),
    /// Cancelled before anything was delivered.
    Left,
    /// The keys migrated to another shard. Holds the operation to retry there.
    Elsewhere(Vec<u8>),
    /// Failed with this error.
    Refused(String),
}

/// The outcome of waiting at one leader.
enum Tried {
    /// The wait is over.
    Over(Waited),
    /// A delivery arrived.
    Found(Found),
    /// The client left this leader's queue without a delivery, as after a leader change.
    Dismissed,
    /// The node was unreachable or rejected the request.
    NotTaken,
    /// The leader is overloaded.
    Busy,
}

impl RemoteShard {
    /// Blocks on the encoded operation `op` until it is served or cancelled. Calls `on_wait` once
    /// the client is queued.
    ///
    /// # Errors
    /// [`Lost`]: a delivery may have been made, but its outcome is unknown.
    pub async fn wait_for_key(
        &self,
        mut op: Vec<u8>,
        asked: &Asked<'_>,
        on_wait: impl Fn(),
    ) -> Result<Waited, Lost> {
        let (line, mut pause) = (self.line(), PAUSE);
        let mut patience = line.search();
        while !asked.leaves.load(Ordering::Relaxed) {
            let here = self.here();
            let wait = self.waits.begin(asked.session, self.applied_here());
            let tried = match &here {
                Some(here) if here.replica().is_taken_out() => {
                    return Ok(Waited::Refused(format!("CLUSTERDOWN {TAKEN_OUT}")));
                }
                Some(here) => match (here.replica().role(), here.replica().stop_reason()) {
                    (Role::Leader, Some(stopped)) | (Role::Follower(None), Some(stopped)) => {
                        return Ok(Waited::Refused(format!("MISCONF {stopped}")));
                    }
                    (Role::Leader, _) if here.replica().is_alone() || here.has_majority().await => {
                        self.wait_here(here, &wait, &op, asked, &on_wait).await?
                    }
                    (Role::Follower(Some(leader)), _) => {
                        self.wait_there(leader, &wait, &op, asked, &on_wait).await?
                    }
                    _ => Tried::NotTaken,
                },
                None => self.wait_there(self.leader(), &wait, &op, asked, &on_wait).await?,
            };
            op = wait.take_op().unwrap_or(op);
            drop(wait);
            let is_unled = || here.as_ref().is_some_and(|here| here.is_long_unled());
            match tried {
                Tried::Over(waited) => return Ok(waited),
                Tried::Found(Found::Reply(reply)) => return Ok(Waited::Served(reply)),
                Tried::Found(Found::Elsewhere) => return Ok(Waited::Elsewhere(op)),
                Tried::Dismissed if !asked.leaves.load(Ordering::Relaxed) => {
                    // A leader in a leadership transfer dismisses immediately, so avoid spinning on
                    // its thread.
                    line.rest(PAUSE).await;
                    (patience, pause) = (line.search(), PAUSE);
                }
                Tried::Found(Found::Ids(_)) | Tried::Dismissed => {
                    (patience, pause) = (line.search(), PAUSE);
                }
                Tried::NotTaken if patience.is_over(line.now()) || is_unled() => {
                    let text = "CLUSTERDOWN no leader is known for this shard: a majority of its \
                                nodes cannot be reached";
                    return Ok(Waited::Refused(text.to_owned()));
                }
                Tried::Busy if patience.is_over(line.now()) => {
                    return Ok(Waited::Refused(LEADER_BUSY.to_owned()));
                }
                Tried::NotTaken | Tried::Busy => {
                    line.rest(pause).await;
                    pause = PAUSE_MAX.min(pause * 2);
                }
            }
        }
        Ok(Waited::Left)
    }

    /// Returns the local replica's applied index, or 0. Any delivery to a new client comes after
    /// it.
    fn applied_here(&self) -> LogIndex {
        self.here().map_or(LogIndex(0), |here| here.replica().applied())
    }

    /// Waits at the local leader.
    async fn wait_here(
        &self,
        here: &Arc<Router>,
        wait: &Begun<'_>,
        op: &[u8],
        asked: &Asked<'_>,
        on_wait: &impl Fn(),
    ) -> Result<Tried, Lost> {
        let replica = here.replica();
        let who = Addressee { node: replica.waiters.node, wait: wait.number() };
        let waiter = replica.waiters.add(who, op.to_vec(), asked.proto);
        let end = here.stand_in_line(&waiter, asked, on_wait).await;
        replica.waiters.forget(&waiter);
        if let Some(op) = waiter.settled_op() {
            wait.hear(Found::Ids(op.clone().into()));
        }
        Ok(match end? {
            WaitEnd::Found(found) => Tried::Found(found),
            WaitEnd::Left => Tried::Over(Waited::Left),
            WaitEnd::Failed(why) => Tried::Over(Waited::Refused(why)),
            WaitEnd::Dismissed => Tried::Dismissed,
            WaitEnd::Doubted => {
                self.waits.ask(wait);
                self.learn(wait).await?
            }
        })
    }

    /// Waits at a remote leader.
    async fn wait_there(
        &self,
        leader: NodeId,
        wait: &Begun<'_>,
        op: &[u8],
        asked: &Asked<'_>,
        on_wait: &impl Fn(),
    ) -> Result<Tried, Lost> {
        match self.keeps_deliveries(leader).await {
            Some(true) => {}
            Some(false) => return self.try_again(op, asked, on_wait).await,
            None => {
                self.pass_over(leader, None);
                return Ok(Tried::NotTaken);
            }
        }
        let mut batch = Batch::default();
        batch.set_proto(asked.proto);
        let tried = OpRef::decode(op).map_err(|_| Lost)?.command.spec();
        batch.push_encoded(tried, |out| out.extend_from_slice(op));
        let ask = Ask::Enqueue(batch.pack(wait.number()), self.waits.received());
        self.waits.ask(wait);
        let place = match self.ask(leader, Class::Replication, ask).await {
            Ok(Forwarded::Done { flags, count, payload }) if flags & ENQUEUE != 0 => {
                match (self.line().whole(leader, flags, payload).await, count) {
                    (Ok(payload), 0) => PlaceInLine::decode(payload).ok_or(Lost)?,
                    (Ok(payload), _) => {
                        return Found::decode(payload).map(Tried::Found).ok_or(Lost);
                    }
                    (Err(_), _) => return self.learn(wait).await,
                }
            }
            Ok(Forwarded::Done { .. }) => return Err(Lost),
            Ok(Forwarded::NotLeader { leader: known }) => {
                self.pass_over(leader, known);
                return Ok(Tried::NotTaken);
            }
            Err(error) => match why_failed(&error, false) {
                Again::Never(why) => return Ok(Tried::Over(Waited::Refused(why))),
                Again::Full => return Ok(Tried::Busy),
                Again::Soon => {
                    self.pass_over(leader, None);
                    return Ok(Tried::NotTaken);
                }
                Again::Unknown => return self.learn(wait).await,
            },
        };
        self.waits.place(wait, place);
        on_wait();
        match wait.wait(asked.leaves).await {
            Some(Heard::Found(found)) => Ok(Tried::Found(found)),
            Some(Heard::Dismissed) => Ok(Tried::Dismissed),
            Some(Heard::Lost) => Err(Lost),
            None => self.learn(wait).await,
        }
    }

    /// Withdraws a client from the queue, and asks the current leader whether anything was
    /// delivered.
    async fn learn(&self, wait: &Begun<'_>) -> Result<Tried, Lost> {
        let (line, mut pause) = (self.line(), PAUSE);
        let (start, mut longest) = (line.now(), HOLD + line.farewell());
        loop {
            let leader = self.likely_leader();
            let ask = Ask::Withdraw { wait: wait.number(), since: self.waits.since(wait) };
            let said = self.ask_for_waits(leader, ask, longest).await;
            // A slow leader may be busy or waiting for entries in flight.
            longest = LONGEST.min(longest * 2);
            // A result received meanwhile takes precedence: the replicas no longer keep it.
            match (wait.take_end(), said) {
                (Some(Heard::Found(found)), _) => return Ok(Tried::Found(found)),
                (Some(Heard::Dismissed), _) => return Ok(Tried::Dismissed),
                (Some(Heard::Lost), _) => return Err(Lost),
                (None, Ok(Forwarded::Done { flags, count, payload })) if flags & ENQUEUE != 0 => {
                    match (self.line().whole(leader, flags, payload).await, count) {
                        (_, 0) => return Ok(Tried::Dismissed),
                        (Ok(payload), 1) => {
                            let found = Found::decode(payload).ok_or(Lost)?;
                            if matches!(found, Found::Ids(_)) {
                                wait.hear(found);
                                return Ok(Tried::Dismissed);
                            }
                            return Ok(Tried::Found(found));
                        }
                        // Retry.
                        (Err(_), 1) => {}
                        _ => return Err(Lost),
                    }
                }
                (None, Ok(Forwarded::NotLeader { leader: known })) => self.pass_over(leader, known),
                // An older build keeps no deliveries. Another node may have them.
                (None, _) => self.pass_over(leader, None),
            }
            if line.now() - start > line.patience() {
                return Err(Lost);
            }
            line.rest(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Returns the presumed leader.
    fn likely_leader(&self) -> NodeId {
        let here = self.here();
        match here.as_ref().map(|here| here.replica().role()) {
            Some(Role::Leader) => self.near.transport().map_or(NodeId(0), |own| own.node()),
            Some(Role::Follower(Some(leader))) => leader,
            _ => self.leader(),
        }
    }

    /// Sends a request about blocked clients to `node`, which may be this node.
    async fn ask_for_waits(
        &self,
        node: NodeId,
        ask: Ask,
        longest: Duration,
    ) -> Result<Forwarded, CallError> {
        let is_own = self.near.transport().is_some_and(|own| own.node() == node);
        if let Some(here) = self.here().filter(|_| is_own) {
            let answered = here.serve_waits(node, ask).await;
            return answered.map_err(|refused| CallError::Refused { to: node, refused });
        }
        let line = self.line();
        tokio::select! {
            biased;
            said = line.send(node, Class::Messages, ask) => said,
            () = line.rest(longest) => Err(CallError::Timeout { to: node, after: longest }),
        }
    }

    /// Whether a node's build keeps deliveries for remote clients; `None` if it is unreachable.
    async fn keeps_deliveries(&self, node: NodeId) -> Option<bool> {
        if self.known.load(Ordering::Relaxed) == node.0 && node.0 != 0 {
            return Some(true);
        }
        let transport = self.near.transport()?;
        for is_asked in [false, true] {
            if is_asked && !self.line().still_answers(node).await {
                return None;
            }
            let peer = transport.peers().into_iter().find(|peer| peer.node == node);
            if let Some(hello) = peer.and_then(|peer| peer.hello) {
                let keeps = hello.features & KEEPS_DELIVERIES != 0;
                if keeps {
                    self.known.store(node.0, Ordering::Relaxed);
                }
                return Some(keeps);
            }
        }
        None
    }

    /// Polls a leader whose build cannot queue remote clients.
    async fn try_again(
        &self,
        op: &[u8],
        asked: &Asked<'_>,
        on_wait: &impl Fn(),
    ) -> Result<Tried, Lost> {
        let mut submission = Submission::new();
        {
            let mut batch = submission.batch();
            batch.set_proto(asked.proto);
            batch.push_again(&Sent { op: op.to_vec(), writes: true });
        }
        self.run(&mut submission, asked.session, asked.stats).await?;
        let (mut reply, is_elsewhere) = (Vec::new(), submission.batch().is_elsewhere());
        submission.batch().take_replies(&mut reply);
        if is_elsewhere {
            return Ok(Tried::Found(Found::Elsewhere));
        }
        if !is_nothing(&reply) {
            return Ok(Tried::Found(Found::Reply(reply.into())));
        }
        on_wait();
        let end = self.line().now() + PAUSE_MAX / 2;
        while self.line().now() < end && !asked.leaves.load(Ordering::Relaxed) {
            self.line().rest(PAUSE).await;
        }
        Ok(Tried::Dismissed)
    }

    /// Long-polls forever for deliveries to local clients that are queued at another node.
    pub async fn hear_of_waits(self: Arc<Self>) {
        let (mut pause, shortest) = (PAUSE, HOLD + self.line().farewell());
        // The timeout grows after each expiry, since the leader may be busy.
        let mut longest = shortest;
        loop {
            let (wait, received, line) = self.waits.standing().await;
            let leader = self.likely_leader();
            let ask = Ask::Deliveries { wait, received, line };
            let said = self.ask_for_waits(leader, ask, longest).await;
            longest = match &said {
                Err(CallError::Timeout { .. }) => LONGEST.min(longest * 2),
                _ => shortest,
            };
            let page = match said {
                Ok(Forwarded::Done { flags, payload, .. }) if flags & DELIVERIES != 0 => {
                    let whole = self.line().whole(leader, flags, payload).await.ok();
                    whole.and_then(Page::decode)
                }
                Ok(Forwarded::NotLeader { leader: known }) => {
                    self.pass_over(leader, known);
                    None
                }
                _ => {
                    self.pass_over(leader, None);
                    None
                }
            };
            let leads = page.as_ref().is_some_and(|page| page.line.number > 0);
            if let Some(page) = page {
                if !leads {
                    self.pass_over(leader, page.leader);
                }
                self.waits.take(page);
            }
            if leads {
                pause = PAUSE;
            } else {
                self.line().rest(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
            }
        }
    }
}

impl Router {
    /// Queues a local client until it is served or cancels.
    async fn stand_in_line(
        &self,
        waiter: &Arc<Waiter>,
        asked: &Asked<'_>,
        on_wait: &impl Fn(),
    ) -> Result<WaitEnd, Lost> {
        let first = self.replica.waiters.first(waiter);
        self.replica.submit(&first);
        if !first.is_done() {
            self.in_time(first.wait(&self.replica)).await?;
        }
        if !waiter.has_ended() {
            on_wait();
        }
        if let Some(end) = waiter.end_or_leave(asked.leaves).await {
            return Ok(end);
        }
        self.replica.waiters.leave(waiter);
        // A delivery may be in flight, and the client must still get it.
        self.in_time(waiter.end()).await
    }
}
