//! Handles a committed operation that this replica cannot apply.
//!
//! 1. The replica rolls back to its last epoch, replays up to the operation, and stalls there. Raft
//!    keeps running.
//! 2. The leader polls the members and logs an abort record if the [verdict](super::abort_decision) allows
//!    it. A standalone node does so immediately.
//! 3. The replica finds the abort record ahead in its log, skips the operation, and continues. If
//!    another member has applied the operation instead, the replica pulls its pool.
//!
//! From the failure until the abort record is applied, nothing is proposed and no epoch ends. So a
//! pool whose last entry is between the two has executed the operation.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_engine::{AbortCause, AbortedOp, ApplyError, Engine, Fatal, OpPosition, catch_panic};
use cairn_host::backoff::Backoff;
use cairn_host::metrics::Counter;
use cairn_protocol::checksum::ChecksummedBytes;
use cairn_protocol::cluster::forward::{PeerRequest, STUCK};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{LogIndex, NodeId, ShardId, Term};
use cairn_raft::consensus::Consensus;
use cairn_raft::runtime::{self, Instant};
use cairn_raft::standalone::StandaloneLeader;
use cairn_raft::state_machine::GroupError;
use cairn_store::StoreError;
use cairn_transport::{Call, Class};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::abort_decision::{Leaders, MemberReport, OpStatus, Verdict, decide_verdict};
use crate::failed_operation_marker::StuckNote;
use crate::replay::{Entries, Lookahead, Replayed, abort_cause, widen};
use crate::replica::full_sync::pull_pool_from;
use crate::replica::{GroupMember, Replica, shard_suffix};

/// Timeout for a member's reply. Also how long a follower waits for the leader's abort record
/// before polling the members itself.
const REPLY_TIMEOUT: Duration = Duration::from_millis(300);
/// After this long, the stall is reported to the operator and a lost proposal is retried.
const LONG_STALL: Duration = Duration::from_secs(2);
/// Number of recent terms whose leaders are remembered.
const MAX_TERMS: usize = 64;
/// The exit code of a process whose memory cannot be trusted (`EX_SOFTWARE`).
const EXIT_BROKEN: i32 = 70;

/// An operation that could not be applied.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(super) at: OpPosition,
    /// The term of its entry.
    term: Term,
    /// `None` if only an operator may abort the operation.
    cause: Option<AbortCause>,
    /// Set if this operation is the abort record of an operation that this replica has executed.
    executed: Option<AbortedOp>,
    /// Whether later transactions in the entry may be scripts that observed this operation's
    /// writes.
    may_have_scripts: bool,
    reason: String,
}

/// How a stalled replica resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resumption {
    /// Retry the failed operation, which is now aborted or has more space.
    Retry,
    /// Continue after the entries covered by a peer's pool.
    Replaced,
}

/// A replica's state for handling failed operations.
#[derive(Debug)]
pub struct Failures {
    shard: ShardId,
    /// Whether proposing entries and sealing epochs are suspended.
    is_held: AtomicBool,
    /// The failure on which the replica is stalled, and the status that it reports to peers.
    stalled: Mutex<Option<(Failure, OpStatus)>>,
    /// Last index covered by a pool pulled from a peer. openraft has yet to deliver these entries.
    pulled_upto: AtomicU64,
    /// Entries before this index may have been applied by a previous run.
    new_from: LogIndex,
    /// The last operation retried with more space, and whether the retry had at least as much space
    /// as any earlier attempt could have had.
    widened: Mutex<Option<(OpPosition, bool)>>,
    leaders: Mutex<VecDeque<(Term, NodeId)>>,
    /// Description of the last aborted operation.
    last_aborted: Mutex<Option<String>>,
}

impl Failures {
    pub(crate) fn new(shard: ShardId, new_from: LogIndex) -> Failures {
        Failures {
            shard,
            is_held: AtomicBool::new(false),
            stalled: Mutex::default(),
            pulled_upto: AtomicU64::new(0),
            new_from,
            widened: Mutex::default(),
            leaders: Mutex::default(),
            last_aborted: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::SeqCst)
    }

    /// Describes the operation the replica is stalled on, and what it waits for.
    pub fn stuck(&self) -> Option<String> {
        let stalled = self.stalled.lock();
        let (Failure { at, reason, .. }, _) = stalled.as_ref()?;
        Some(format!(
            "{at}{} cannot be applied: {reason}; the shard waits for a member that has applied \
             it, or for all later leaders to fail there too: start those that are down, or see \
             `cairn repair`",
            shard_suffix(self.shard)
        ))
    }

    /// Describes the last operation aborted since startup.
    pub fn last_aborted(&self) -> Option<String> {
        self.last_aborted.lock().clone()
    }

    /// Returns the last index covered by a pool pulled from a peer, or 0.
    pub(crate) fn pulled_upto(&self) -> LogIndex {
        LogIndex(self.pulled_upto.load(Ordering::Relaxed))
    }

    pub(crate) fn set_pulled_upto(&self, upto: LogIndex) {
        self.pulled_upto.store(upto.0, Ordering::Relaxed);
    }

    pub(crate) fn record_leader(&self, term: Term, leader: NodeId) {
        let mut leaders = self.leaders.lock();
        leaders.truncate(MAX_TERMS);
        leaders.push_front((term, leader));
    }

    /// Returns the nodes that have led since an entry of `term` was proposed. `ahead` summarizes
    /// the log after that entry.
    fn leaders(&self, term: Term, ahead: &Lookahead) -> Leaders {
        let known = self.leaders.lock();
        let leader = |term: &Term| known.iter().find(|(led, _)| led == term).map(|(_, node)| *node);
        match ahead.terms.iter().chain([&term]).map(leader).collect() {
            Some(leaders) => Leaders::Known(leaders),
            None if ahead.has_members => Leaders::Unknown,
            None => Leaders::AmongVoters,
        }
    }

    /// Makes the engine inaccessible until [`roll_back`] completes, if a rollback can help. The
    /// caller holds the write lock.
    pub(super) fn begin(
        &self,
        replica: &Replica,
        engine: &Engine,
        (at, term): (OpPosition, Term),
        why: &ApplyError,
        may_have_scripts: bool,
    ) -> Option<Failure> {
        let is_replay = at.entry < self.new_from;
        let (mut cause, executed) = match why {
            ApplyError::Failed(fatal) if !engine.is_aborted(at) => {
                let cause = abort_cause(fatal, engine.store(), is_replay)
                    .or_else(|| corruption_cause(replica, fatal));
                (Some(cause?), None)
            }
            ApplyError::Executed(void) if !replica.is_standalone() => (None, Some(*void)),
            _ => return None,
        };
        let had_all_space = *self.widened.lock() == Some((at, true));
        // An earlier run may have applied and acknowledged the operation, unless it cannot have fit.
        cause = cause.filter(|cause| !is_replay || *cause == AbortCause::NoSpace && had_all_space);
        let reason = why.to_string();
        tracing::error!("{at}{} could not be applied: {reason}", shard_suffix(replica.shard));
        let failure = Failure { at, term, cause, executed, may_have_scripts, reason };
        let status = if cause.is_some() { OpStatus::Fails } else { OpStatus::Stuck };
        *self.stalled.lock() = Some((failure.clone(), status));
        self.is_held.store(true, Ordering::SeqCst);
        replica.pool.engine.mark_torn();
        Some(failure)
    }

    /// Logs an abort record on a standalone node.
    pub(super) fn abort_standalone(
        &self,
        replica: &Replica,
        standalone: &Arc<StandaloneLeader>,
        failure: &Failure,
    ) -> Result<(), GroupError> {
        let void = failure.abort_record(failure.cause.unwrap_or(AbortCause::Panic));
        if replica.log.disk_full_error().is_none() {
            standalone.propose(ChecksummedBytes::new(void.entry(0)));
            let is_durable = replica.log.wait_durable(replica.shard, standalone.last()).is_ok();
            if is_durable && replica.stop_reason().is_none() {
                self.register_aborts(replica, failure, &[(void, standalone.last())]);
                return Ok(());
            }
        }
        let Failure { at, reason, .. } = failure;
        let reason = format!(
            "{at} could not be applied ({reason}), and the log has no space to record that: free \
             space there and start the node again"
        );
        replica.stop(reason.clone());
        Err(GroupError { reason })
    }

    fn register_aborts(
        &self,
        replica: &Replica,
        failure: &Failure,
        voids: &[(AbortedOp, LogIndex)],
    ) {
        let mut engine = replica.pool.engine.write();
        for (void, logged_at) in voids {
            // An abort record for an earlier operation is detected as a conflict when its entry is
            // applied.
            if void.at >= failure.at && !engine.is_aborted(void.at) {
                engine.register_abort(*void, *logged_at);
                replica.stats.count(Counter::voided_operations, 1);
            }
        }
        drop(engine);
        let text =
            format!("{}{} is void: {}", failure.at, shard_suffix(replica.shard), failure.reason);
        tracing::warn!("{text}");
        *self.last_aborted.lock() = Some(text);
        *self.stalled.lock() = None;
    }

    /// Waits until a stalled member can resume. Must run on the executor.
    ///
    /// # Errors
    /// The replica has stopped.
    pub(super) async fn wait_until_resolved(
        &self,
        replica: &Arc<Replica>,
        failure: &Failure,
    ) -> Result<Resumption, GroupError> {
        let mut stall = Stall::new(failure, replica.executor.now());
        let (mut is_logged, mut backoff) = (false, Backoff::request());
        loop {
            if let Some(stopped) = replica.stop_reason() {
                return Err(stopped.clone());
            }
            if let Some(consensus) = replica.raft.consensus()
                && let Some(resumption) = stall.try_resolve(replica, consensus).await
            {
                *self.stalled.lock() = None;
                replica.location().set_stuck(None);
                return Ok(resumption);
            }
            if !replica.leads() {
                replica.queue.redirect();
            }
            let stalled_for = replica.executor.now() - stall.since;
            if stalled_for >= LONG_STALL && failure.executed.is_none() {
                self.sync_marker(replica, failure, !std::mem::replace(&mut is_logged, true));
            }
            runtime::sleep(backoff.next_delay()).await;
        }
    }

    /// Writes the marker for `cairn repair`, and checks it for an operator's decision to abort the
    /// operation.
    fn sync_marker(&self, replica: &Replica, failure: &Failure, is_first: bool) {
        if is_first {
            tracing::error!("{}", self.stuck().unwrap_or_default());
        }
        match replica.location().stuck().filter(|note| note.at == failure.at) {
            Some(note) if note.is_loss_accepted => {
                self.stalled
                    .lock()
                    .iter_mut()
                    .for_each(|(_, status)| *status = OpStatus::LossAccepted);
            }
            None if is_first => {
                replica.location().set_stuck(Some(&StuckNote::new(failure.at, &failure.reason)))
            }
            _ => {}
        }
    }

    /// Allows one retry with more space, if the operation ran out of space and an earlier run may
    /// have applied it.
    fn retry_with_more_space(&self, replica: &Replica, failure: &Failure) -> bool {
        let mut widened = self.widened.lock();
        let is_tried = widened.is_some_and(|(at, _)| at == failure.at);
        if is_tried || failure.cause.is_some() || failure.executed.is_some() {
            return false;
        }
        *widened = Some((failure.at, widen(replica.pool.engine.write().store_mut())));
        true
    }

    /// Polls all members until their replies yield a verdict.
    async fn poll_members(&self, replica: &Replica, at: OpPosition, leaders: &Leaders) -> Verdict {
        let Some(transport) = replica.transport() else { return Verdict::Wait };
        let own = transport.node();
        let report = |member: &GroupMember| {
            let status =
                if member.node == own { self.status_at(replica, at) } else { OpStatus::NoReport };
            MemberReport { node: member.node, is_voter: member.is_voter, status }
        };
        let mut members: Vec<MemberReport> = replica.members().iter().map(report).collect();
        let ask = |(number, member): (usize, &MemberReport)| {
            let reply = ask_status(replica, member.node, at);
            async move { (number, reply.await) }
        };
        let others = members.iter().enumerate().filter(|(_, member)| member.node != own);
        let mut replies: FuturesUnordered<_> = others.map(ask).collect();
        while decide_verdict(&members, leaders) == Verdict::Wait
            && let Some((number, reply)) = replies.next().await
        {
            members[number].status = reply;
        }
        decide_verdict(&members, leaders)
    }

    fn status_at(&self, replica: &Replica, at: OpPosition) -> OpStatus {
        // Read the applied index before `is_held`. That flag is set before an operation is skipped,
        // so this order never reports a skipped operation as applied.
        let applied = replica.applied();
        let is_past = applied >= at.entry
            && !self.is_held()
            && replica.stop_reason().is_none()
            && !replica.raft.lacks_pool();
        match &*self.stalled.lock() {
            Some((failure, status)) if failure.at == at => *status,
            _ if is_past => OpStatus::Applied(applied),
            _ => OpStatus::NoReport,
        }
    }

    /// Replies to a member that is stuck at the encoded position `at`.
    pub fn answer_stuck_query(&self, replica: &Replica, at: &[u8]) -> Forwarded {
        let status =
            OpPosition::decode(at).map_or(OpStatus::NoReport, |at| self.status_at(replica, at));
        let applied = if let OpStatus::Applied(applied) = status { applied } else { LogIndex(0) };
        let payload = applied.0.to_le_bytes().to_vec().into();
        Forwarded::Done { count: status.code(), flags: STUCK, payload }
    }

    /// Re-enables sealing and proposing if nothing is pending after entry `index`.
    pub(crate) fn end_hold(&self, replica: &Replica, index: LogIndex) {
        let is_ahead = index < self.pulled_upto();
        if is_ahead || replica.read().has_pending_abort() {
            return;
        }
        // The aborted operation may have affected scripts. A running script is invalidated and
        // clears the cache itself.
        replica.scripting.try_invalidate_cache();
        // Stall writers until a checkpoint, to shorten the replay after the next failure.
        let waits = replica.pool.pace.has_begun();
        if waits {
            replica.pool.pace.pause();
        }
        self.is_held.store(false, Ordering::SeqCst);
        if waits {
            replica.pool.pace.request_checkpoint()
        } else {
            replica.executor().wake_timer_thread()
        }
    }
}

/// Returns the cause for aborting a client's command that met corrupt data on a standalone node. A
/// member must not abort it, since its peers can apply it. An internal operation, whose name starts
/// with an underscore, would be proposed again without end.
fn corruption_cause(replica: &Replica, fatal: &Fatal) -> Option<AbortCause> {
    let is_corrupt = matches!(fatal.source, StoreError::Corrupt(_));
    (is_corrupt && replica.is_standalone() && !fatal.command.starts_with('_'))
        .then_some(AbortCause::Corrupt)
}

/// Asks a member whether it has applied the operation `at`.
pub(crate) async fn ask_status(replica: &Replica, to: NodeId, at: OpPosition) -> OpStatus {
    let request = Request::Forward(PeerRequest::Stuck(at.encode().into()).into());
    let deadline = replica.timeouts().scale(REPLY_TIMEOUT, 2);
    let call = Call { to, class: Class::Snapshot, shard: replica.shard, request, deadline };
    if let Some(transport) = replica.transport()
        && let Ok(Reply::Forward(Forwarded::Done { count, flags, payload })) =
            transport.call(call).await
        && let (true, Some(applied)) = (flags & STUCK != 0, payload.first_chunk())
    {
        return OpStatus::from_code(count, LogIndex(u64::from_le_bytes(*applied)));
    }
    OpStatus::NoReport
}

fn entries(replica: &Replica) -> Entries<'_> {
    Entries { log: &replica.log, shard: replica.shard }
}

/// Rolls the engine back to just before the failed operation. Takes as long as a replay.
pub(super) fn roll_back(replica: &Replica, failure: &Failure) {
    replica.pool.engine.repair(|engine| {
        if let Some(void) = failure.executed {
            if engine.store().sealed_applied().1 >= void.at.entry {
                // The aborted operation's writes are in a sealed epoch and cannot be rolled back.
                // The replica must pull a peer's pool.
                return;
            }
            engine.register_abort(void, failure.at.entry);
        }
        let store = engine.store();
        let (capacity_bytes, most_bytes) =
            (store.usage().capacity_bytes, store.capacity_bytes_max());
        let replay = |engine: &mut Engine| {
            // Allow the maximum capacity for the replay: readers may still pin the blocks that
            // these entries allocated when they were first applied.
            engine.store_mut().set_capacity_bytes(most_bytes);
            let replayed =
                entries(replica).replay(engine, Some(failure.at), &mut Replayed::default());
            engine.store_mut().set_capacity_bytes(capacity_bytes);
            replayed.map_err(|stopped| stopped.to_string())
        };
        let gone_back = catch_panic(|| engine.rewind(replay)).and_then(|rewound| rewound);
        if let Err(why) = gone_back.unwrap_or_else(|error| Err(error.to_string())) {
            // The in-memory state lacks acknowledged writes and must not be served.
            eprintln!(
                "cairn: shard {} cannot roll back to {}: {why}; nothing is lost: start the node \
                 again",
                replica.shard, failure.at
            );
            std::process::exit(EXIT_BROKEN);
        }
    });
}

impl Failure {
    fn abort_record(&self, cause: AbortCause) -> AbortedOp {
        AbortedOp { at: self.at, cause, aborts_later_transactions: self.may_have_scripts }
    }
}

/// State of a member stalled on one operation.
struct Stall<'f> {
    failure: &'f Failure,
    since: Instant,
    /// Summary of the committed entries after the failed operation, up to `seen_upto`.
    committed_ahead: Lookahead,
    seen_upto: LogIndex,
    /// When this member last proposed the abort record or failed to pull a pool.
    tried: Option<Instant>,
}

impl<'f> Stall<'f> {
    fn new(failure: &'f Failure, since: Instant) -> Stall<'f> {
        Stall {
            failure,
            since,
            committed_ahead: Lookahead::default(),
            seen_upto: failure.at.entry,
            tried: None,
        }
    }

    /// Scans all later entries, committed or not.
    fn scan_log(&mut self, replica: &Replica, consensus: &Consensus) -> Lookahead {
        let committed = consensus.status().committed().unwrap_or_default();
        let entries = entries(replica);
        let mut committed_ahead = self.committed_ahead.clone();
        if entries.look_ahead(self.seen_upto.next()..committed.next(), &mut committed_ahead).is_ok()
        {
            (self.committed_ahead, self.seen_upto) =
                (committed_ahead, self.seen_upto.max(committed));
        }
        let mut all = self.committed_ahead.clone();
        // Entries overwritten by a new leader cannot be read. The set of leaders is then unknown.
        all.has_members |=
            entries.look_ahead(self.seen_upto.next()..entries.end(), &mut all).is_err();
        all
    }

    fn has_abort_record(&self, ahead: &Lookahead) -> bool {
        ahead.voids.iter().any(|(void, _)| void.at == self.failure.at)
    }

    async fn try_resolve(
        &mut self,
        replica: &Arc<Replica>,
        consensus: &Consensus,
    ) -> Option<Resumption> {
        let (failure, now) = (self.failure, replica.executor.now());
        if failure.executed.is_some_and(|void| replica.read().is_aborted(void.at)) {
            return Some(Resumption::Retry);
        }
        let (term, ahead) = (replica.view().term(), self.scan_log(replica, consensus));
        if self.has_abort_record(&self.committed_ahead) {
            replica.failures.register_aborts(replica, failure, &self.committed_ahead.voids);
            return Some(Resumption::Retry);
        }
        let is_due = replica.leads() || now - self.since >= REPLY_TIMEOUT;
        if self.has_abort_record(&ahead)
            || !is_due
            || self.tried.is_some_and(|at| now - at < LONG_STALL)
        {
            return None;
        }
        if replica.failures.retry_with_more_space(replica, failure) {
            return Some(Resumption::Retry);
        }
        let leaders = replica.failures.leaders(failure.term, &ahead);
        let verdict = replica.failures.poll_members(replica, failure.at, &leaders).await;
        // The log may have grown while waiting for replies.
        let later = self.scan_log(replica, consensus);
        if self.has_abort_record(&later) {
            return None;
        }
        // The current leader's log includes the entries of all earlier leaders.
        let last_term = ahead.terms.last().copied().unwrap_or(failure.term);
        let may_declare = replica.leads() && last_term == term;
        let cause = match verdict {
            Verdict::Abort if may_declare => failure.cause?,
            Verdict::AcceptLoss if may_declare => AbortCause::Operator,
            // The peer may have skipped the operation because of an abort record that has not
            // arrived here yet.
            Verdict::PullPool(_, upto)
                if upto > self.seen_upto && now - self.since < LONG_STALL =>
            {
                return None;
            }
            Verdict::PullPool(from, _) => {
                let is_taken = pull_pool_from(replica, from, failure.at.entry).await;
                self.tried = Some(replica.executor.now());
                return is_taken.then_some(Resumption::Replaced);
            }
            _ => return None,
        };
        let seed = replica.executor.seeds().next_seed();
        let proposer: Weak<Replica> = Arc::downgrade(replica);
        consensus.propose(
            ChecksummedBytes::new(failure.abort_record(cause).entry(seed)),
            term,
            proposer,
            seed,
        );
        self.tried = Some(now);
        None
    }
}
