//! Linearizable follower reads (ReadIndex). In each turn, a thread's clients share one request per
//! leader node, for all its shards. A request covers only reads that arrived before it was sent. On
//! any failure the reads are forwarded.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cairn_engine::Touch;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use cairn_protocol::cluster::forward::{PeerRequest, READ_INDEX};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::read_index::{ReadIndex, decode_answers, encode_answers};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::runtime::PausePoint;
use cairn_replica::batch::Submission;
use cairn_replica::group_commit::yield_to_ready_tasks;
use cairn_replica::replica::{ReadIndexGuard, Replica};
use cairn_store::Db;
use cairn_transport::{BoxFuture, Class};
use futures_util::FutureExt;
use futures_util::future::{Shared, join_all};
use parking_lot::Mutex;

use super::Shards;
use super::forwarder::Forwarder;
use super::router::Router;

/// How long a shard without a lease may delay the reply for the other shards.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(20);

/// Each replica's read index; `None` if its reads must be forwarded.
type Answers = Arc<[(ReadIndexGuard, Option<ReadIndex>)]>;

#[derive(Debug)]
struct ReadIndexRequest {
    /// The requesting node. In a simulation, one thread runs many.
    from: NodeId,
    to: NodeId,
    replicas: Mutex<Vec<Arc<Replica>>>,
    sent: OnceLock<Shared<BoxFuture<Answers>>>,
}

thread_local! {
    /// The read index requests being collected in this event loop turn.
    static OPEN: RefCell<Vec<Weak<ReadIndexRequest>>> = RefCell::default();
}

impl ReadIndexRequest {
    /// Returns this thread's unsent request to `to`, creating it if needed.
    fn open(from: NodeId, to: NodeId) -> Arc<ReadIndexRequest> {
        OPEN.with_borrow_mut(|open| {
            open.retain(|it| it.upgrade().is_some_and(|it| it.sent.get().is_none()));
            let mut all = open.iter().filter_map(Weak::upgrade);
            all.find(|it| (it.from, it.to) == (from, to)).unwrap_or_else(|| {
                let (replicas, sent) = Default::default();
                let request = Arc::new(ReadIndexRequest { from, to, replicas, sent });
                open.push(Arc::downgrade(&request));
                request
            })
        })
    }

    fn send(&self) -> Shared<BoxFuture<Answers>> {
        let send = || {
            fetch_read_indexes(self.to, std::mem::take(&mut self.replicas.lock())).boxed().shared()
        };
        self.sent.get_or_init(send).clone()
    }
}

/// Requests the read indexes for these replicas, and waits briefly until they are applied.
async fn fetch_read_indexes(leader: NodeId, replicas: Vec<Arc<Replica>>) -> Answers {
    let Some(any_replica) = replicas.first().cloned() else { return Arc::new([]) };
    let forwarder = Forwarder { any_replica: &any_replica, shard: ShardId::FIRST };
    let request = PeerRequest::ReadIndex(replicas.iter().map(|replica| replica.shard()).collect());
    let (start, guards) =
        (forwarder.now(), Vec::from_iter(replicas.into_iter().map(ReadIndexGuard::begin)));
    let response = tokio::select! {
        biased;
        response = forwarder.send(leader, Class::Replication, request) => response.ok(),
        () = forwarder.sleep(forwarder.probe_timeout()) => None,
    };
    let mut answers = decode_answers(match &response {
        Some(Forwarded::Done { flags: READ_INDEX, payload, .. }) => payload,
        _ => &[],
    });
    let round_trip = forwarder.now() - start;
    let each = guards
        .into_iter()
        .map(|it| await_read_index(it, leader, answers.next().flatten(), round_trip));
    join_all(each).await.into()
}

/// Waits until a replica has applied its read index, but no longer than forwarding would take.
async fn await_read_index(
    guard: ReadIndexGuard,
    leader: NodeId,
    answer: Option<ReadIndex>,
    round_trip: Duration,
) -> (ReadIndexGuard, Option<ReadIndex>) {
    let (replica, mut waited) = (guard.replica(), Duration::ZERO);
    if let Some(ReadIndex { applied, .. }) = answer {
        replica.follow_read_index(leader, applied);
        if replica.applied() < applied.index {
            let start = replica.executor().now();
            replica.progress.applies_within(applied.index, round_trip).await;
            waited = replica.executor().now() - start;
        }
    }
    // The leader may have counted this node towards its majority.
    let answer = answer.filter(|answer| {
        replica.raft.is_voting_in(answer.applied.term)
            && replica.applied() >= answer.applied.index
            && replica.is_covered_by_leader()
    });
    match answer {
        None => replica.follower_reads.record_miss(round_trip + waited),
        Some(_) if waited > round_trip / 2 => replica.follower_reads.record_miss(waited),
        Some(_) => replica.follower_reads.record_hit(),
    }
    (guard, answer)
}

/// The read index requests for one client's pending reads. Their replicas defer commits until this
/// is cleared.
#[derive(Debug, Default)]
pub struct ReadIndexes(Vec<Arc<ReadIndexRequest>>);

impl ReadIndexes {
    /// Adds a replica's shard to the request to `leader`.
    pub fn add(&mut self, replica: &Arc<Replica>, leader: NodeId) {
        let Some(transport) = replica.transport() else { return };
        let at = self.0.iter().position(|request| request.to == leader).unwrap_or_else(|| {
            self.0.push(ReadIndexRequest::open(transport.node(), leader));
            self.0.len() - 1
        });
        let mut replicas = self.0[at].replicas.lock();
        if !replicas.iter().any(|known| Arc::ptr_eq(known, replica)) {
            replicas.push(Arc::clone(replica));
        }
    }

    /// Whether there are no requests.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sends the requests and awaits the replies. Yield first, so that other clients can join them.
    pub async fn send(&self) {
        match &self.0[..] {
            [only] => drop(only.send().await),
            all => drop(join_all(all.iter().map(|request| request.send())).await),
        }
    }

    /// Returns the leader's wall time from its reply, or `None` if the replica has not applied up
    /// to the read index. Check [`is_confirmed`] after reading.
    pub fn now_ms(&self, replica: &Replica) -> Option<u64> {
        let answered = self.0.iter().filter_map(|request| request.sent.get()?.peek());
        let mut all = answered.flat_map(|answers| answers.iter());
        let (_, answer) = all.find(|(guard, _)| std::ptr::eq(&**guard.replica(), replica))?;
        answer.map(|answer| answer.now_ms)
    }

    /// Discards the read indexes, which are not valid for later reads.
    #[inline]
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// Whether a follower may return the results of the reads that it has just executed.
pub fn is_confirmed(replica: &Replica) -> bool {
    let is_covered = replica.is_covered_by_leader();
    if !is_covered {
        replica.follower_reads.record_miss(Duration::ZERO);
    }
    is_covered
}

/// Adapts a client's `touch` mode to a follower read, whose key accesses must be reported to the
/// leader.
pub fn reported(touch: Touch) -> Touch {
    if touch == Touch::Use { Touch::Report } else { touch }
}

/// Whether a read of these databases must go to the leader so that the access is logged.
pub fn is_use_due(replica: &Replica, read: &[Db], now_ms: u64) -> bool {
    read.iter().any(|db| replica.read_data().should_log_access(*db, now_ms))
}

impl Router {
    /// Serves a read-only batch from this replica. Returns false if it must be forwarded.
    pub(super) async fn read_as_follower(&self, submission: &Submission, stats: &Stats) -> bool {
        let replica = &self.replica;
        if !submission.batch().commands().iter().all(|spec| spec.is_read_at_any_replica()) {
            return false;
        }
        let read = submission.batch().databases_read();
        let may_read = |now_ms: &u64| !is_use_due(replica, &read, *now_ms);
        let leader = replica.leader_to_ask().filter(|_| may_read(&replica.wall_ms()));
        let Some(leader) = leader else { return false };
        let mut indexes = ReadIndexes::default();
        indexes.add(replica, leader);
        yield_to_ready_tasks().await;
        indexes.send().await;
        let Some(now_ms) = indexes.now_ms(replica).filter(may_read) else { return false };
        replica.executor().may_pause(PausePoint::BeforeRead).await;
        let touch = submission.batch().touch();
        submission.batch().set_touch(reported(touch));
        let start = self.now();
        // On an error, forward: the corruption may be local to this pool.
        let is_read = self.try_reads(submission, Some(now_ms), stats).await.is_ok();
        submission.batch().set_touch(touch);
        // Forward a batch with several large replies. The leader can stream them, whereas this node
        // would have to copy them for a slow client.
        let is_too_long = submission.batch().deferred_count() > 1;
        let is_locked = submission.batch().has_hit_lock();
        if !is_read || is_too_long || is_locked || !is_confirmed(replica) {
            submission.batch().discard_replies();
            return false;
        }
        submission.batch().set_apply_nanos((self.now() - start).as_nanos() as u64);
        stats.count(Counter::follower_reads, submission.batch().commands().len() as u64);
        replica.executor().may_pause(PausePoint::AfterFollowerRead).await;
        true
    }
}

impl Shards {
    /// Handles [`PeerRequest::ReadIndex`].
    pub async fn serve_read_indexes(&self, from: NodeId, shards: &[ShardId]) -> Forwarded {
        let each = shards.iter().map(|shard| async move {
            let router =
                self.by_id(*shard).filter(|router| router.replica.raft.has_member(from))?;
            let within = router.replica.timeouts().scale(READ_INDEX_TIMEOUT, 1);
            tokio::select! {
                biased;
                index = router.replica.read_index(from) => index,
                () = router.sleep(within), if shards.len() > 1 => None,
            }
        });
        let payload = encode_answers(&join_all(each).await);
        Forwarded::Done { count: 0, flags: READ_INDEX, payload }
    }
}
