//! Tests of one member against mock peers, on a manual clock.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use cairn_config::{Durability, Reads};
use cairn_engine::Watch;
use cairn_host::metrics::Metrics as Counts;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::checksum::ChecksummedBytes;
use cairn_protocol::cluster::envelope::{ENGINE_5, ENGINE_6};
use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::cluster::message::{
    AppendEntries, AppendReply, Entry, EntryKind, GroupHeartbeat, GroupHeartbeatReply, Heartbeat,
    HeartbeatReply, Hello, LogId as WireId, RefusedCode, SnapshotBegin, SnapshotChunk, SnapshotEnd,
    SnapshotId, TransferLeader, TransferReply, Vote as WireVote, VoteReply, VoteRequest,
};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{ClusterId, LogIndex, NodeId, ShardId, Term};
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_raft::runtime::Executor;
use cairn_raft::timeouts::Timeouts;
use cairn_raft::types;
use cairn_raft::vote::Vote;
use cairn_replica::batch::Submission;
use cairn_replica::batch::WatchGuard;
use cairn_replica::paging::{self, Resources};
use cairn_replica::recovery;
use cairn_replica::recovery::Options;
use cairn_replica::replica::proposing::internal_entries::UPGRADE_CHECK_INTERVAL;
use cairn_replica::replica::testing::entry_with_header;
use cairn_replica::replica::{Replica, ReplicaConfig, Unready};
use cairn_replica::start;
use cairn_store::log::Log;
use cairn_store::log::crash_disk::{CrashDisk, Unit};
use cairn_store::{Db, log};
use cairn_transport::SharedTransport;
use cairn_transport::{
    BoxFuture, Call, CallError, Handler, PeerStatus, RefusedCounts, Transport, refused,
};
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::ShardRoute;
use super::remote_shard::RemoteShard;
use super::router::Router;

const SELF: NodeId = NodeId(1);
const OTHERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

/// The mock peers. No reply arrives before the first tick, or a fast disk could let the member win
/// an election before the test gives it a leader.
#[derive(Debug, Default)]
struct MockPeers(Mutex<PeerBehaviour>, Arc<SetOnce<()>>);

#[derive(Debug, Default)]
struct PeerBehaviour {
    /// Unreachable peers.
    gone: BTreeSet<NodeId>,
    /// Peers without space for entries or a snapshot.
    full: BTreeSet<NodeId>,
    /// Peers that reject forwarded requests as busy.
    busy: BTreeSet<NodeId>,
    /// Targets of leadership transfers.
    transfer_targets: Vec<NodeId>,
    /// The feature bits that each peer advertises.
    features: BTreeMap<NodeId, u16>,
}

impl PeerBehaviour {
    fn answer(&mut self, to: NodeId, request: Request) -> Result<Reply, CallError> {
        if self.gone.contains(&to) {
            return Err(CallError::Unreachable { to, why: "it is gone".into() });
        }
        let granted =
            |asked: VoteRequest| VoteReply { vote: asked.vote, granted: true, last: None };
        match request {
            Request::PreVote(asked) => Ok(Reply::PreVote(granted(asked))),
            Request::Vote(asked) => Ok(Reply::Vote(granted(asked))),
            Request::Heartbeat(heartbeat) => {
                let followed =
                    |shard| GroupHeartbeatReply { shard, outcome: Some(AppendReply::Success) };
                let groups = heartbeat.groups.iter().map(|beat| followed(beat.shard)).collect();
                let (sequence, now_ms) = (heartbeat.sequence, heartbeat.now_ms);
                Ok(Reply::Heartbeat(HeartbeatReply { sequence, now_ms, groups }))
            }
            Request::Append(append) if append.entries.is_empty() || !self.full.contains(&to) => {
                Ok(Reply::Append(AppendReply::Success))
            }
            Request::Forward(_) if self.busy.contains(&to) => {
                Err(CallError::Refused { to, refused: refused(RefusedCode::Busy, "too many") })
            }
            Request::TransferLeader(asked) => {
                self.transfer_targets.push(asked.to);
                Ok(Reply::TransferLeader(TransferReply::Accepted))
            }
            _ => Err(CallError::Refused { to, refused: refused(RefusedCode::Failed, "no room") }),
        }
    }
}

impl Transport for MockPeers {
    fn node(&self) -> NodeId {
        SELF
    }

    fn call(&self, call: Call) -> BoxFuture<Result<Reply, CallError>> {
        let (answer, first_tick) =
            (self.0.lock().answer(call.to, call.request), Arc::clone(&self.1));
        Box::pin(async move {
            first_tick.wait().await;
            answer
        })
    }

    fn call_address(
        &self,
        _: &str,
        _: Request,
        _: Duration,
    ) -> BoxFuture<Result<(NodeId, Reply), CallError>> {
        Box::pin(std::future::pending())
    }

    fn close(&self) -> BoxFuture<()> {
        Box::pin(std::future::ready(()))
    }

    fn serve(&self, _: Arc<dyn Handler>) {}
    fn set_cluster(&self, _: ClusterId) {}
    fn set_peer(&self, _: NodeId, _: &str) {}
    fn remove_peer(&self, _: NodeId) {}

    fn peers(&self) -> Vec<PeerStatus> {
        let behaviour = self.0.lock();
        let response = behaviour.features.iter().map(|(node, features)| PeerStatus {
            node: *node,
            address: String::new(),
            hello: Some(Hello {
                features: *features,
                ..Hello::of_this_build(*node, ClusterId::NONE)
            }),
            links: Default::default(),
        });
        response.collect()
    }

    fn refused(&self) -> RefusedCounts {
        RefusedCounts::default()
    }
}

/// The member under test and its environment.
struct Scenario {
    replica: Arc<Replica>,
    router: Arc<Router>,
    others: Arc<MockPeers>,
    clock: Arc<AtomicU64>,
    stats: Arc<Stats>,
    _dir: tempfile::TempDir,
}

/// Returns a member's recovered state and configuration.
fn recovered(
    dir: &std::path::Path,
    others: &Arc<MockPeers>,
) -> (recovery::Recovery, ReplicaConfig) {
    recovered_of(ShardId::FIRST, dir, others)
}

fn recovered_of(
    shard: ShardId,
    dir: &std::path::Path,
    others: &Arc<MockPeers>,
) -> (recovery::Recovery, ReplicaConfig) {
    let capacity_bytes = 64 << 20;
    let member = Some(recovery::Member { node: SELF, hash_key: [3, 5] });
    let options = Options { dir, shard, durability: Durability::Always, capacity_bytes, member };
    let address = |node: NodeId| (node, format!("peer:{node}"));
    let config = ReplicaConfig::Member {
        transport: Arc::clone(others) as SharedTransport,
        first: Some([SELF].into_iter().chain(OTHERS).map(address).collect()),
        has_voted: false,
        keep_bytes: 1 << 20,
        reads: Reads::Lease,
        timeouts: Timeouts::default(),
    };
    (recovery::recover(options).expect("recovers"), config)
}

impl Scenario {
    fn new() -> Scenario {
        Scenario::with(|log| log)
    }

    /// Creates a scenario with a substituted log.
    fn with(log: impl FnOnce(Arc<Log>) -> Arc<Log>) -> Scenario {
        Scenario::of(ShardId::FIRST, true, log)
    }

    /// Creates a member that has not joined its group yet.
    fn new_joining() -> Scenario {
        Scenario::of(ShardId::FIRST, false, |log| log)
    }

    fn of(shard: ShardId, is_founder: bool, log: impl FnOnce(Arc<Log>) -> Arc<Log>) -> Scenario {
        let dir = tempfile::tempdir().expect("a directory");
        let (others, clock) = (Arc::<MockPeers>::default(), Arc::<AtomicU64>::default());
        clock.store(1_000_000_000, Ordering::Relaxed);
        let (mut recovery, mut config) = recovered_of(shard, dir.path(), &others);
        if let ReplicaConfig::Member { first, .. } = &mut config {
            first.take_if(|_| !is_founder);
        }
        recovery.log = log(recovery.log);
        let counts = Counts::new(0);
        let stats = [counts.register_thread(), counts.register_thread()];
        let (executor, on_stop) =
            (Executor::simulated(Arc::clone(&clock), 7), Box::new(|_: &_| ()));
        let started = start::start(recovery, executor, config, 64 << 20, stats, on_stop);
        let replica = started.expect("starts").0;
        let router = Router::new(Arc::clone(&replica));
        Scenario { replica, router, others, clock, stats: counts.register_thread(), _dir: dir }
    }

    fn peer_behaviour(&self) -> parking_lot::MutexGuard<'_, PeerBehaviour> {
        self.others.0.lock()
    }

    /// Advances the clock by one step.
    fn tick(&self) {
        let _ = self.others.1.set(());
        self.clock.fetch_add(2_000_000, Ordering::Relaxed);
        self.replica.run_due_work();
        // Wait for the log thread, which runs in real time, so that a busy disk cannot cause an
        // election. Log errors are reported elsewhere.
        let _ = self.replica.log().flush();
        std::thread::sleep(Duration::from_micros(100));
    }

    /// Ticks until `condition` holds, for at most `timeout`. Returns whether it does.
    fn eventually(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        let until = self.replica.executor().now() + timeout;
        while !condition() && self.replica.executor().now() < until {
            self.tick();
        }
        condition()
    }

    fn pass(&self, duration: Duration) {
        self.eventually(duration, || false);
    }

    /// Polls `future` with the clock frozen, except for openraft's occasional microsecond sleeps.
    fn poll_frozen<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        const MOMENT: Duration = Duration::from_micros(1);
        let (mut future, executor) = (pin!(future), self.replica.executor());
        (0..10_000).find_map(|round| {
            let soon = executor.next_timer().filter(|at| *at <= executor.now() + MOMENT);
            soon.inspect(|at| self.clock.store(at.nanos(), Ordering::Relaxed));
            self.replica.run_due_work();
            match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(done) => Some(done),
                Poll::Pending => {
                    // The log thread runs in real time.
                    std::thread::sleep(Duration::from_micros(round.min(100)));
                    None
                }
            }
        })
    }

    /// Ticks until `future` completes, for at most `timeout`.
    fn wait<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
        let (mut future, mut done) = (pin!(future), None);
        let until = self.replica.executor().now() + timeout;
        while done.is_none() && self.replica.executor().now() < until {
            self.tick();
            let polled: Poll<T> =
                Pin::as_mut(&mut future).poll(&mut Context::from_waker(Waker::noop()));
            if let Poll::Ready(value) = polled {
                done = Some(value);
            }
        }
        done
    }

    fn lead(&self) {
        assert!(self.eventually(SOON, || self.replica.leads()), "nobody else campaigns");
    }

    /// Whether the member leads and has applied all entries of earlier terms.
    fn is_established_leader(&self) -> bool {
        self.replica.leads() && self.replica.term() == self.replica.status().term
    }

    /// Sends the member an append from the leader of `term`.
    fn follow(&self, term: u64, prev: Option<WireId>, commit: u64, entries: Vec<Entry>) {
        let vote = WireVote { term: Term(term), node: Some(OTHERS[0]), committed: true };
        let commit = Some(id(term, commit)).filter(|id| id.index.0 > 0);
        let append = Request::Append(AppendEntries { vote, prev, commit, entries });
        let mut answer = self.replica.answer(append);
        // Keep the clock frozen however slow the disk is, or the member would campaign.
        let reply = (0..30).find_map(|_| self.poll_frozen(&mut answer)).expect("answered");
        assert_eq!(reply.expect("taken"), Reply::Append(AppendReply::Success));
    }

    fn value(&self, key: &str) -> Vec<u8> {
        let submission = Submission::new();
        submission.batch().push_read(
            CommandId::Get.spec(),
            0,
            Argv::from(&[&b"GET"[..], key.as_bytes()]),
            false,
        );
        self.reply_to(submission)
    }

    /// Executes a submission, whose outcome must be known, and returns its reply.
    fn reply_to(&self, mut submission: Arc<Submission>) -> Vec<u8> {
        let run = self.router.run(&mut submission, 0, &self.stats);
        self.wait(LATER, run).expect("it ends").expect("it is not lost");
        let mut reply = Vec::new();
        submission.batch().take_replies(&mut reply);
        reply
    }
}

const SOON: Duration = Duration::from_secs(3);
const LATER: Duration = Duration::from_secs(15);

fn id(term: u64, index: u64) -> WireId {
    WireId { term: Term(term), index: LogIndex(index) }
}

fn set(term: u64, index: u64, value: &str) -> Entry {
    set_at(1_700_000_000_000, term, index, value)
}

/// Builds a SET entry with the timestamp `now_ms`.
fn set_at(now_ms: u64, term: u64, index: u64, value: &str) -> Entry {
    let mut payload = entry_with_header(1, now_ms);
    let argv = [&b"SET"[..], b"k", value.as_bytes()];
    encode_op(&mut payload, CommandId::Set, 0, Argv::from(&argv));
    Entry {
        id: id(term, index),
        kind: EntryKind::Operations,
        payload: ChecksummedBytes::new(payload),
    }
}

fn blank(term: u64, index: u64) -> Entry {
    Entry { id: id(term, index), kind: EntryKind::Blank, payload: ChecksummedBytes::default() }
}

/// The old leader acknowledged a write but died before sending the commit index. At its successor,
/// a transaction that watched the key must abort.
#[test]
fn a_transaction_waits_for_entries_of_earlier_terms() {
    let scene = Scenario::new();
    let (replica, born) = (&scene.replica, id(0, 0));
    scene.follow(5, Some(born), 2, vec![blank(5, 1), set(5, 2, "old")]);
    assert!(scene.eventually(SOON, || replica.applied() == LogIndex(2)));
    let watch = Arc::<Watch>::default();
    let engine = replica.read();
    let now_ms = engine.store().clock_ms();
    engine.watch(&watch, Db(0), b"k", now_ms).expect("watched");
    drop(engine);
    let guard = WatchGuard { watch, term: replica.term() };
    scene.follow(5, Some(id(5, 2)), 2, vec![set(5, 3, "acknowledged")]);
    scene.peer_behaviour().full = BTreeSet::from(OTHERS);
    scene.lead();
    assert_eq!((replica.applied(), replica.term()), (LogIndex(2), Term(5)));
    let (_, upto) = scene.wait(SOON, scene.router.replica_acks(None)).flatten().expect("it leads");
    assert!(upto >= LogIndex(3), "WAIT counts who has the entry {upto}, another was acknowledged");
    let mut submission = Submission::new();
    let mut body = Vec::new();
    encode_op(&mut body, CommandId::Set, 0, Argv::from(&[&b"SET"[..], b"k", b"over it"]));
    submission.batch().push_exec_alone(&body, &[CommandId::Set.spec()], Some(guard));
    let mut run = Box::pin(scene.router.run(&mut submission, 0, &scene.stats));
    let ran = scene.wait(Duration::from_millis(100), &mut run);
    scene.peer_behaviour().full.clear();
    ran.or_else(|| scene.wait(SOON, &mut run)).expect("it ends").expect("and is not lost");
    drop(run);
    assert_eq!(submission.batch().take_parts(), None, "it was proposed");
    assert_eq!(scene.value("k"), b"$12\r\nacknowledged\r\n");
}

/// Creates a new leader with a correct clock, in a shard whose previous leader was an hour ahead.
fn ahead() -> Scenario {
    let (scene, ahead_ms) = (Scenario::new(), 1_700_003_600_000);
    scene.follow(5, Some(id(0, 0)), 2, vec![blank(5, 1), set_at(ahead_ms, 5, 2, "old")]);
    assert!(scene.eventually(SOON, || scene.replica.applied() == LogIndex(2)));
    scene.lead();
    scene
}

impl Scenario {
    /// Whether the shard's clock is ahead after a write.
    fn is_ahead(&self) -> bool {
        let submission = Submission::new();
        let argv = [&b"SET"[..], b"k", b"v", b"PX", b"1000"];
        submission.batch().push_write(CommandId::Set.spec(), 0, Argv::from(&argv), false);
        assert_eq!(self.reply_to(submission), b"+OK\r\n");
        self.replica.is_clock_ahead()
    }
}

// Promise: reference/guarantees.md#expiry-and-clocks
#[test]
fn a_clock_that_was_ahead_is_set_back_with_the_next_write() {
    let scene = ahead();
    assert!(!scene.is_ahead());
    assert_eq!(scene.value("k"), b"$1\r\nv\r\n");
    scene.pass(Duration::from_millis(1100));
    assert_eq!(scene.value("k"), b"$-1\r\n", "time stands still");
}

/// The group starts without a switch, like the data of an old release. Engine 1 would roll the users
/// back.
// Promise: operations/upgrading.md#upgrading-from-an-older-release
#[test]
fn a_leader_switches_to_engine_5_before_its_first_write() {
    let scene = Scenario::new();
    scene.follow(5, Some(id(0, 0)), 2, vec![blank(5, 1), set(5, 2, "old")]);
    assert!(scene.eventually(SOON, || scene.replica.applied() == LogIndex(2)));
    assert_eq!(scene.replica.switched_version(), 0);
    scene.peer_behaviour().gone.insert(OTHERS[1]);
    scene.lead();
    for (command, words, reply) in [
        (CommandId::Set, "SET {acl}user:u old", "+OK\r\n"),
        (CommandId::SnapshotCreate, "CAIRN.SNAPSHOT CREATE s", "+OK\r\n"),
        (CommandId::Set, "SET {acl}user:u new", "+OK\r\n"),
        (CommandId::SnapshotRollback, "CAIRN.SNAPSHOT ROLLBACK s", "+OK\r\n"),
        (CommandId::GetDel, "GETDEL {acl}user:u", "$3\r\nnew\r\n"),
    ] {
        let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        let (submission, argv) = (Submission::new(), Argv::from(&words[..]));
        submission.batch().push_write(command.spec(), Db::STAGE.0, argv, false);
        assert_eq!(scene.reply_to(submission), reply.as_bytes(), "{command:?}");
        assert_eq!(scene.replica.switched_version(), 5);
    }
    assert_eq!(scene.value("k"), b"$3\r\nold\r\n");
}

// Promise: operations/upgrading.md#mixed-version-clusters
#[test]
fn the_switch_is_logged_without_a_write_once_every_member_knows_it() {
    let scene = Scenario::new();
    let [one, other] = OTHERS;
    let has = |version| scene.replica.switched_version() == version;
    let switches = || scene.eventually(5 * UPGRADE_CHECK_INTERVAL, || has(6));
    scene.peer_behaviour().features.insert(one, ENGINE_6);
    scene.lead();
    assert!(scene.eventually(SOON, || has(5)), "every supported release has it");
    assert!(!switches(), "nobody knows what the other knows");
    scene.peer_behaviour().features.insert(other, ENGINE_5);
    assert!(!switches() && !scene.replica.accepts_version(6), "it is of the previous release");
    scene.peer_behaviour().features.insert(other, ENGINE_6);
    assert!(scene.eventually(SOON, || has(6)), "it was upgraded");
    scene.peer_behaviour().features.clear();
    assert!(scene.replica.accepts_version(6), "nobody needs to say it again");
}

/// Other shards switch engine version when the first shard has. Checking their own members would
/// not do: any node may host a replica later, and a member may be down when the shard is created.
#[test]
fn other_shards_switch_after_the_first_whatever_their_members_say() {
    let scene = Scenario::of(ShardId(1), true, |log| log);
    let has = |version| scene.replica.switched_version() == version;
    scene.peer_behaviour().features = OTHERS.map(|node| (node, ENGINE_6)).into();
    scene.lead();
    assert!(scene.eventually(SOON, || has(5)));
    assert!(!scene.eventually(5 * UPGRADE_CHECK_INTERVAL, || has(6)));
    scene.peer_behaviour().features.clear();
    scene.peer_behaviour().gone.insert(OTHERS[1]);
    scene.replica.record_cluster_version(6);
    assert!(scene.eventually(SOON, || has(6)));
}

/// A leader proposes a joining node's promotion to voter and dies, and its successor drops that
/// entry.
#[test]
fn a_joining_node_never_reports_itself_removed() {
    let scene = Scenario::new_joining();
    let being_filled =
        Some(Unready::Other("it is not a voter yet: it is still syncing".to_owned()));
    assert_eq!(scene.replica.unready(), being_filled);
    let members = |term, index, voters: &[NodeId]| {
        let members = types::voters(voters.iter().map(|node| (*node, format!("peer:{node}"))));
        let payload = ChecksummedBytes::new(types::encode_membership(&members));
        Entry { id: id(term, index), kind: EntryKind::Membership, payload }
    };
    scene.follow(5, None, 1, vec![members(0, 0, &OTHERS), blank(5, 1)]);
    assert_eq!(scene.replica.unready(), being_filled);
    scene.follow(5, Some(id(5, 1)), 1, vec![members(5, 2, &[SELF, OTHERS[0], OTHERS[1]])]);
    scene.follow(6, Some(id(5, 1)), 2, vec![blank(6, 2)]);
    assert!(scene.eventually(SOON, || scene.replica.applied() == LogIndex(2)));
    assert_eq!(scene.replica.unready(), being_filled);
}

/// Until it learns the commit index, a restarted member's pool may be older than its earlier
/// replies.
// Promise: reference/guarantees.md#reads
#[test]
fn stale_reads_wait_until_a_restarted_member_has_caught_up() {
    let scene = Scenario::new();
    let replica = &scene.replica;
    replica.raft.set_has_voted();
    assert!(!replica.raft.is_populated());
    // A new leader, which does not know the commit index yet.
    scene.follow(5, Some(id(0, 0)), 0, vec![set(4, 1, "v")]);
    scene.follow(5, Some(id(4, 1)), 0, vec![blank(5, 2)]);
    assert!(!replica.raft.is_populated());
    scene.follow(5, Some(id(5, 2)), 2, Vec::new());
    assert!(scene.eventually(SOON, || replica.applied() == LogIndex(2)));
    scene.follow(5, Some(id(5, 2)), 2, Vec::new());
    assert!(replica.raft.is_populated());
}

/// During an offloaded apply, any number of commits can queue up while heartbeats and appends are
/// still answered.
// Promise: reference/failure-modes.md#slow-disks-commands-and-networks
#[test]
#[ignore = "slow"]
fn a_member_keeps_answering_during_a_slow_apply() {
    let scene = Scenario::new();
    scene.follow(5, Some(id(0, 0)), 0, vec![blank(5, 1)]);
    for index in 2..1500 {
        let vote = WireVote { term: Term(5), node: Some(OTHERS[0]), committed: true };
        let (prev, commit) = (Some(id(5, index - 1)), Some(id(5, index - 1)));
        let entries = vec![set(5, index, "v")];
        let append = Request::Append(AppendEntries { vote, prev, commit, entries });
        // The clock is frozen, so an offloaded apply never finishes.
        let reply = scene.poll_frozen(scene.replica.answer(append));
        assert_eq!(reply, Some(Ok(Reply::Append(AppendReply::Success))), "entry {index}");
    }
    assert!(scene.replica.applied() < LogIndex(1400), "none was set aside: this shows nothing");
}

/// Heartbeats are answered while a slow disk writes earlier entries; otherwise the leader would be
/// deposed.
// Promise: reference/failure-modes.md#slow-disks-commands-and-networks
#[test]
fn heartbeats_do_not_wait_for_the_disk() {
    let scene = Scenario::with(|_| manual_log(&left_by_a_kill()));
    let write_log = || while scene.replica.log().write_next() {};
    write_log();
    let vote = WireVote { term: Term(5), node: Some(OTHERS[0]), committed: true };
    let (entries, prev) = (vec![set(5, 2, "v")], Some(id(5, 1)));
    let append = Request::Append(AppendEntries { vote, prev, commit: None, entries });
    let mut appended = scene.replica.answer(append);
    let replica = GroupHeartbeat { shard: ShardId(0), vote, prev, commit: None };
    let beat = Heartbeat { sequence: 1, now_ms: 1_700_000_000_000, groups: vec![replica] };
    let beaten = scene.poll_frozen(scene.replica.answer(Request::Heartbeat(beat)));
    let Some(Ok(Reply::Heartbeat(reply))) = beaten else { panic!("{beaten:?}") };
    assert_eq!(reply.groups[0].outcome, Some(AppendReply::Success));
    let polled = appended.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending(), "the entry is not durable yet");
    write_log();
    assert_eq!(scene.poll_frozen(appended), Some(Ok(Reply::Append(AppendReply::Success))));
}

/// Returns the disk of a killed member, with a vote and two entries.
fn left_by_a_kill() -> CrashDisk {
    let disk = CrashDisk::new(None, Unit::Sector);
    let log = manual_log(&disk);
    let vote = Vote { term: Term(5), node: OTHERS[0], committed: true, boot_id: [0; 16] };
    log.save_vote(ShardId(0), &vote.encode(), Box::new(drop));
    let members = types::voters([SELF].into_iter().chain(OTHERS).map(|node| (node, String::new())));
    let entry = |term, index, kind, payload: &[&[u8]]| {
        let (term, index) = (Term(term), LogIndex(index));
        log.append(
            &[log::Entry { shard: ShardId(0), term, index, kind, payload, crc: None }],
            Box::new(drop),
        );
    };
    entry(0, 0, log::EntryKind::Membership, &[&types::encode_membership(&members)[..]]);
    entry(5, 1, log::EntryKind::Blank, &[]);
    while log.write_next() {}
    disk.snapshot_now().after_kill()
}

fn manual_log(disk: &CrashDisk) -> Arc<Log> {
    let mut options = log::LogOptions::new("a disk", log::LogKind::File);
    options.segment_bytes = 64 << 10;
    Arc::new(Log::open_without_threads(disk.medium(options.kind), &options).expect("opens").0)
}

/// The member has the entry, but possibly only in the page cache, so it must not acknowledge it
/// yet.
#[test]
#[ignore = "slow"]
fn a_member_acknowledges_only_durable_entries() {
    let scene = Scenario::with(|_| manual_log(&left_by_a_kill()));
    let vote = WireVote { term: Term(5), node: Some(OTHERS[0]), committed: true };
    let (prev, entries) = (Some(id(0, 0)), vec![blank(5, 1)]);
    let append = Request::Append(AppendEntries { vote, prev, commit: None, entries });
    let mut answer = scene.replica.answer(append);
    assert_eq!(scene.poll_frozen(answer.as_mut()), None, "nothing was synced");
    while scene.replica.log().write_next() {}
    assert_eq!(scene.poll_frozen(answer), Some(Ok(Reply::Append(AppendReply::Success))));
}

/// The member was restored from an old copy, and the leader knows that it had acknowledged later
/// entries.
// Promise: reference/failure-modes.md#copied-directories
#[test]
fn a_reverted_member_abstains_or_stops_if_its_leader_cannot_catch_it_up() {
    let scene = Scenario::new();
    let beat = |index| {
        let vote = WireVote { term: Term(5), node: Some(OTHERS[0]), committed: true };
        let replica =
            GroupHeartbeat { shard: ShardId(0), vote, prev: Some(id(5, index)), commit: None };
        let beat = Heartbeat { sequence: 1, now_ms: 1_700_000_000_000, groups: vec![replica] };
        let reply = scene.wait(SOON, scene.replica.answer(Request::Heartbeat(beat)));
        reply.expect("answered").expect("taken")
    };
    scene.follow(5, Some(id(0, 0)), 2, vec![blank(5, 1), set(5, 2, "v")]);
    beat(2);
    assert!(!scene.replica.raft.is_copy());
    beat(3);
    assert!(scene.replica.raft.is_copy());
    assert_eq!(scene.replica.stop_reason(), None);
    scene.peer_behaviour().features = [(OTHERS[0], ENGINE_5)].into();
    beat(3);
    let stopped = scene.replica.stop_reason().expect("entry 3 is gone");
    assert!(stopped.reason.contains("empty --dir"), "{stopped}");
}

/// Returns the messages of a snapshot transfer: its start and its chunks.
fn pool_of_a_peer() -> (SnapshotBegin, Vec<SnapshotChunk>) {
    let dir = tempfile::tempdir().expect("a directory");
    let options = Options {
        shard: ShardId::FIRST,
        dir: dir.path(),
        durability: Durability::Always,
        capacity_bytes: 64 << 20,
        member: None,
    };
    let recovery = recovery::recover(options).expect("recovers");
    let counts = Counts::new(0);
    let stats = [counts.register_thread(), counts.register_thread()];
    let (executor, on_stop) = (Executor::new(), Box::new(|_: &_| ()));
    let (peer, mut checkpointer, _) =
        start::start(recovery, executor, ReplicaConfig::Standalone, 64 << 20, stats, on_stop)
            .expect("starts");
    for _ in 0..5 {
        let submission = Submission::new();
        let argv = [&b"SET"[..], b"k", b"theirs"];
        submission.batch().push_write(CommandId::Set.spec(), 0, Argv::from(&argv), false);
        peer.submit(&submission);
        start::block_on(submission.wait(&peer));
    }
    let published = checkpointer.checkpoint(peer.seal().expect("new")).expect("commits");
    assert!(peer.pool.release(published));
    let engine = peer.read();
    let export = engine.store().export();
    let (head, snapshot) = (export.head(), SnapshotId([7; 16]));
    let vote = WireVote { term: Term(5), node: Some(OTHERS[0]), committed: true };
    let begin = SnapshotBegin {
        id: snapshot,
        vote,
        last: None,
        membership_at: None,
        reserve_bytes: head.pool_bytes(),
        head: Bytes::from(head.encode()),
    };
    let chunk = |chunk| {
        let payload = export.chunk(engine.store(), chunk).expect("no damage").expect("it is there");
        SnapshotChunk { id: snapshot, vote, chunk, records: 1, payload: payload.into() }
    };
    let chunks = (0..head.chunks()).map(chunk).collect();
    (begin, chunks)
}

/// openraft ignored a snapshot because the leader changed during verification. The next leader must
/// not be told that it is installed.
// Promise: reference/failure-modes.md#lost-raft-state
#[test]
fn an_ignored_snapshot_is_not_reported_installed() {
    let scene = Scenario::new();
    let ask = |request| scene.wait(SOON, scene.replica.answer(request)).expect("answered");
    let (begin, chunks) = pool_of_a_peer();
    let vote = |term| WireVote { term: Term(term), node: Some(OTHERS[0]), committed: true };
    let mut installed = Vec::new();
    scene.follow(7, Some(id(0, 0)), 0, Vec::new());
    for term in [5, 7] {
        let vote = vote(term);
        let Ok(Reply::SnapshotBegin(progress)) =
            ask(Request::SnapshotBegin(SnapshotBegin { vote, ..begin.clone() }))
        else {
            panic!("it is refused")
        };
        for piece in &chunks[progress.next_chunk as usize..] {
            ask(Request::SnapshotChunk(SnapshotChunk { vote, ..piece.clone() })).expect("taken");
        }
        let end = SnapshotEnd { id: begin.id, vote, chunks: chunks.len() as u64 };
        let reply = ask(Request::SnapshotEnd(end));
        installed.push(matches!(reply, Ok(Reply::SnapshotEnd(end)) if end.installed));
    }
    assert_eq!(installed, [false, true]);
    assert_eq!(scene.replica.stop_reason(), None);
    let engine = scene.replica.read();
    assert!(engine.store().applied().1 > LogIndex(1), "it is said to be there, and is not");
}

/// A founding member that crashed before its first vote has the initial entry, and can restart.
// Promise: reference/failure-modes.md#lost-raft-state
#[test]
fn a_member_that_crashed_during_bootstrap_starts() {
    let dir = tempfile::tempdir().expect("a directory");
    let (recovery, config) = recovered(dir.path(), &Arc::default());
    let nodes = [SELF].into_iter().chain(OTHERS);
    let first = types::voters(nodes.map(|node| (node, format!("peer:{node}"))));
    let entry = log::Entry {
        shard: ShardId(0),
        term: Term(0),
        index: LogIndex(0),
        kind: log::EntryKind::Membership,
        payload: &[&types::encode_membership(&first)],
        crc: None,
    };
    recovery.log.append(&[entry], Box::new(|appended| appended.expect("durable")));
    let counts = Counts::new(0);
    let stats = [counts.register_thread(), counts.register_thread()];
    let clock = Arc::new(AtomicU64::new(1_000_000_000));
    let (executor, on_stop) = (Executor::simulated(clock, 7), Box::new(|_: &_| ()));
    let started = start::start(recovery, executor, config, 64 << 20, stats, on_stop);
    assert_eq!(started.err(), None);
}

/// A new leader does not know the client's earlier watched keys, so it must not accept additional
/// ones.
#[test]
fn a_new_leader_rejects_extending_an_unknown_watch() {
    let scene = Scenario::new();
    scene.lead();
    assert!(scene.eventually(SOON, || scene.is_established_leader()));
    let mut payload = Vec::new();
    encode_op(&mut payload, CommandId::Watch, 0, Argv::from(&[&b"WATCH"[..], b"b"]));
    let watch = |is_first| {
        let ask = PeerRequest::Watch { session: 17, keys: payload.clone().into(), is_first };
        let router = Arc::clone(&scene.router);
        let told = router.serve(OTHERS[1], ask, Arc::clone(&scene.stats));
        scene.wait(SOON, told).expect("it ends")
    };
    let more = watch(false);
    assert!(more.is_err(), "of what came before nothing is known: {more:?}");
    assert_eq!(scene.router.remote_watch_count(), 0);
    watch(true).expect("the first keys");
    watch(false).expect("and more");
}

/// WATCH waits for a leader if none is known. Otherwise its transaction would abort needlessly.
#[test]
fn watch_looks_for_a_leader() {
    let scene = Scenario::new();
    let argv = [&b"WATCH"[..], b"k"];
    let told =
        super::leader_locator::Locator::Raft(&scene.router).watch(17, 0, Argv::from(&argv), true);
    assert_eq!(scene.wait(SOON, told), Some(true));
}

/// A leader whose followers are alive but accept no entries cannot establish its commit index.
#[test]
#[ignore = "slow"]
fn reads_time_out_at_a_leader_that_cannot_commit() {
    let scene = Scenario::new();
    scene.peer_behaviour().full = BTreeSet::from(OTHERS);
    scene.lead();
    let start = scene.replica.executor().now();
    let reply = scene.value("k");
    assert!(reply.starts_with(b"-CLUSTERDOWN"), "{}", reply.escape_ascii());
    let took = scene.replica.executor().now() - start;
    assert!(took < Duration::from_secs(12), "{took:?}");
    scene.peer_behaviour().full.clear();
    assert_eq!(scene.value("k"), b"$-1\r\n");
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_replica_tells_a_busy_leader_from_none() {
    let scene = Scenario::new();
    let remote = RemoteShard::new(ShardId(3), Arc::clone(&scene.replica));
    remote.set_replicas(&OTHERS, None);
    let write = || {
        let (mut submission, argv) = (Submission::new(), [&b"SET"[..], b"k", b"v"]);
        submission.batch().push_write(CommandId::Set.spec(), 0, Argv::from(&argv), false);
        let run = remote.run(&mut submission, 1, &scene.stats);
        scene.wait(LATER, run).expect("it ends").expect("it is not lost");
        let mut reply = Vec::new();
        submission.batch().take_replies(&mut reply);
        String::from_utf8(reply).expect("text")
    };
    scene.peer_behaviour().busy.extend(OTHERS);
    let reply = write();
    assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
    scene.peer_behaviour().gone.extend(OTHERS);
    let reply = write();
    assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
}

#[test]
fn a_batch_switches_to_a_replica_that_is_added_during_its_search() {
    let scene = Scenario::new();
    scene.lead();
    let remote = RemoteShard::new(ShardId(3), Arc::clone(&scene.replica));
    remote.set_replicas(&OTHERS, None);
    scene.peer_behaviour().busy.extend(OTHERS);
    let (mut submission, argv) = (Submission::new(), [&b"SET"[..], b"k", b"v"]);
    submission.batch().push_write(CommandId::Set.spec(), 0, Argv::from(&argv), false);
    let mut run = Box::pin(remote.run(&mut submission, 1, &scene.stats));
    assert_eq!(scene.wait(Duration::from_millis(50), &mut run), None);
    assert_eq!(remote.leader(), OTHERS[0], "an overloaded leader is not skipped");
    remote.set_replicas(&OTHERS, Some(&scene.router));
    assert_eq!(scene.wait(SOON, run), Some(Ok(())));
    assert_eq!(scene.value("k"), b"$1\r\nv\r\n");
}

#[test]
fn a_watch_with_an_unknown_outcome_is_not_resent_and_skips_the_node() {
    let scene = Scenario::new();
    let remote = Arc::new(RemoteShard::new(ShardId(3), Arc::clone(&scene.replica)));
    remote.set_replicas(&OTHERS, None);
    let (route, argv) = (ShardRoute::Remote(remote), [&b"WATCH"[..], b"k"]);
    assert_eq!(scene.wait(SOON, route.watch(17, 0, Argv::from(&argv), true)), Some(false));
    assert_eq!(route.leader(), Some(OTHERS[1]));
}

/// An uncommitted proposal would have an unknown outcome. After a long time without a quorum,
/// clients fail fast.
#[test]
#[ignore = "slow"]
fn a_leader_without_quorum_proposes_nothing() {
    let scene = Scenario::new();
    scene.lead();
    assert!(scene.eventually(SOON, || scene.is_established_leader()));
    scene.peer_behaviour().gone.extend(OTHERS);
    scene.pass(Duration::from_secs(1));
    let last = scene.replica.status().last;
    let write = || {
        let submission = Submission::new();
        let argv = [&b"SET"[..], b"k", b"v"];
        submission.batch().push_write(CommandId::Set.spec(), 0, Argv::from(&argv), false);
        scene.reply_to(submission)
    };
    for limit in [12, 1].map(Duration::from_secs) {
        let start = scene.replica.executor().now();
        let reply = write();
        assert!(reply.starts_with(b"-CLUSTERDOWN"), "{}", reply.escape_ascii());
        let took = scene.replica.executor().now() - start;
        assert!(took < limit, "{took:?}");
    }
    assert_eq!(scene.replica.status().last, last);
    scene.peer_behaviour().gone.clear();
    assert!(scene.eventually(SOON, || scene.replica.status().stale_ms == Some(0)));
    assert_eq!(write(), b"+OK\r\n");
}

/// A node without space for the snapshot does not block other joins.
#[test]
#[ignore = "slow"]
fn a_stalled_learner_is_abandoned() {
    let scene = Scenario::new();
    scene.lead();
    assert!(scene.eventually(SOON, || scene.is_established_leader()));
    let is_voter =
        |node| scene.replica.members().iter().any(|m| m.node == NodeId(node) && m.is_voter);
    scene.peer_behaviour().full.insert(NodeId(4));
    scene.replica.admit(NodeId(4), "peer:4");
    assert!(scene.eventually(SOON, || scene.replica.members().len() == 4));
    // Both nodes repeat their join requests, as real nodes do.
    let long = Duration::from_millis(500);
    for _ in 0..100 {
        scene.replica.admit(NodeId(4), "peer:4");
        scene.replica.admit(NodeId(5), "peer:5");
        scene.pass(long);
        if is_voter(5) {
            break;
        }
    }
    assert!(is_voter(5) && !is_voter(4), "{:?}", scene.replica.members());
}

/// In an idle cluster all members have the same log, including dead ones.
#[test]
fn leadership_is_transferred_to_a_live_member() {
    for gone in OTHERS {
        let scene = Scenario::new();
        scene.lead();
        assert!(scene.eventually(SOON, || scene.replica.replicas_in_sync() == 2));
        scene.peer_behaviour().gone.insert(gone);
        scene.pass(Duration::from_secs(2));
        assert!(scene.replica.leads());
        scene.wait(SOON, scene.replica.transfer_leadership(None)).expect("it ends");
        let told = &scene.peer_behaviour().transfer_targets;
        assert!(!told.is_empty() && !told.contains(&gone), "{told:?}, gone is {gone}");
    }
}

/// A transfer to a member that is receiving a snapshot would force an election and restart the
/// snapshot, endlessly if it is the preferred leader.
#[test]
#[ignore = "slow"]
fn leadership_is_not_transferred_to_a_lagging_member() {
    let scene = Scenario::new();
    scene.lead();
    let [behind, _] = OTHERS;
    let is_in_step = || scene.replica.replicas_in_sync() == 2;
    assert!(scene.eventually(SOON, is_in_step));
    scene.peer_behaviour().full.insert(behind);
    (0..300).for_each(|_| assert!(!scene.is_ahead()));
    let hand_over =
        || scene.wait(SOON, scene.replica.transfer_leadership(Some(behind))).expect("it ends");
    assert!(!hand_over() && scene.replica.leads());
    assert_eq!(scene.peer_behaviour().transfer_targets, []);
    scene.peer_behaviour().full.clear();
    assert!(scene.eventually(SOON, is_in_step));
    hand_over();
    assert!(scene.peer_behaviour().transfer_targets.contains(&behind));
}

#[cairn_needs::needs(disk)]
#[test]
fn a_paged_member_accepts_leadership_while_it_applies_on_another_thread() {
    let scene = Scenario::new();
    scene.lead();
    let submission = Submission::new();
    let set = [&b"SET"[..], b"key", b"value"];
    submission.batch().push_write(CommandId::Set.spec(), 0, Argv::from(&set), false);
    scene.reply_to(submission);
    scene.replica.progress.set_offloaded(true);
    let is_refused = || {
        let from = WireVote { term: Term(9), node: Some(OTHERS[0]), committed: true };
        let transfer = TransferLeader { from, to: scene.replica.status().node, last: None };
        scene
            .wait(SOON, scene.replica.answer(Request::TransferLeader(transfer)))
            .expect("answered")
            .is_err()
    };
    assert!(is_refused());
    let resources = Resources { cache_bytes: 1, limit_bytes: 64 << 20, free_bytes: 0 };
    paging::review(&[Arc::clone(&scene.replica)], resources);
    assert!(scene.replica.paging.is_on() && !is_refused());
}

/// A standalone node serves what it can of a corrupt pool. A cluster member refuses to start
/// instead, because it would serve stale data and its peers can take over.
#[test]
fn a_member_does_not_start_on_a_read_only_pool() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut recovery, config) = recovered(dir.path(), &Arc::default());
    recovery.found.halted = Some("the catalogue of snapshots is damaged".into());
    let counts = Counts::new(0);
    let stats = [counts.register_thread(), counts.register_thread()];
    let on_stop = Box::new(|_: &_| ());
    let started = start::start(recovery, Executor::new(), config, 64 << 20, stats, on_stop);
    let refusal = started.err().expect("it does not start");
    assert!(refusal.contains("the catalogue of snapshots is damaged"), "{refusal}");
    assert!(refusal.contains("empty --dir"), "{refusal}");
}

/// If openraft stops, the replica must stop too, or it would silently commit nothing.
#[test]
fn the_replica_stops_when_raft_stops() {
    let scene = Scenario::new();
    scene.lead();
    scene.wait(SOON, scene.replica.end_consensus()).expect("it ends");
    assert!(scene.eventually(SOON, || scene.replica.stop_reason().is_some()));
    let stopped = scene.replica.stop_reason().expect("it has stopped");
    assert!(stopped.reason.contains("restart the node"), "{stopped}");
}
