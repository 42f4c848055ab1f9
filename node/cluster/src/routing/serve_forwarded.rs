//! Executes requests that other nodes forward to this shard.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_engine::{EventClasses, Fatal, LOST_STAGE, OpEnv, StagedOps};
use cairn_host::buffer_budget::BUFFERS;
use cairn_host::in_progress_guard::CountGuard;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_host::{clock, entropy};
use cairn_protocol::cluster::forward::{
    BACKUP, ForwardedCommands, PeerRequest, REMOVE, SEVERAL, TIMED, WATCH_ABORTED,
    encode_replicated_count,
};
use cairn_protocol::cluster::message::{Forwarded, Refused, RefusedCode};
use cairn_protocol::cluster::multi_batch;
use cairn_protocol::ids::{LogIndex, NodeId, ShardId};
use cairn_protocol::resp::{Proto, Writer};
use cairn_replica::batch::codec::ReadProgress;
use cairn_replica::batch::forwarded_reply::{Answer, Part, ready_bytes, split_ready};
use cairn_replica::batch::oversized::{staged_in, with_staged};
use cairn_replica::batch::{Batch, Submission, WatchGuard};
use cairn_replica::paging::disk_wait::DiskWait;
use cairn_replica::pinned_read::{MAX_PIN_TIME, PinnedRead};
use cairn_replica::replica::{Replica, Role};
use cairn_transport::refused;
use futures_util::future::join_all;
use tokio::task::yield_now;

use super::chunked_replies::PAGED_CHUNK_BYTES;
use super::forwarder::AttemptError;
use super::router::Router;
use crate::compat::removed_refusal;

/// Interval between sweeps of pending replies.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// While requests wait for buffers, a reply that holds some is dropped unless it is being fetched.
const STALL_GRACE: Duration = Duration::from_secs(2);

impl Router {
    /// Whether any forwarded request or reply remainder is pending.
    pub fn is_serving(&self) -> bool {
        self.serving.load(Ordering::SeqCst) > 0 || self.pending.has_pending(self.now())
    }

    /// Sweeps pending replies forever: drops idle ones and releases old pins on the pool.
    pub async fn sweep_pending(&self, stats: &Stats) {
        loop {
            self.sleep(SWEEP_INTERVAL).await;
            let now = self.now();
            self.pending.forget_old(now);
            let pressure = BUFFERS.pressure(clock::now());
            if pressure.stuck >= STALL_GRACE / 2 || pressure.used_bytes > BUFFERS.limit_bytes() {
                self.pending.forget_stalled(STALL_GRACE, now);
            }
            while let Some(read) = self.pending.held_too_long(now) {
                let part = self.unpin_read(&read, stats).await;
                self.pending.replace_read(&read, part);
            }
        }
    }

    /// Releases a deferred read's old pin, by moving the read to the current root or copying its
    /// reply. Returns the part that replaces the read, unless the copy is too large.
    async fn unpin_read(&self, read: &Arc<PinnedRead>, stats: &Stats) -> Option<Part> {
        if read.silent {
            return Some(Part::Ready(Bytes::new()));
        }
        let (old, pinned) = (Arc::clone(read), read.is_brief().then(|| self.replica.pin(stats)));
        let now = self.now();
        let unpin = move || {
            let copied = BUFFERS.account().reservation().cover(|| {
                let (reply, _, lent) = old.run();
                let renew = |(pinned, lent)| old.renewed(pinned, &reply, lent);
                match pinned.zip(lent.as_ref()).and_then(renew) {
                    Some(fresh) => Ok((Vec::new(), Some(fresh))),
                    None => old.copy_part(reply, lent, u64::MAX),
                }
            });
            let (copied, reservation) = copied.ok()?;
            Some(match copied.ok()? {
                (_, Some(fresh)) => Part::Read(Arc::new(fresh), now),
                (copy, None) => Part::Ready(reservation.attach(copy)),
            })
        };
        self.replica.executor().offload(unpin).await?
    }

    /// Returns the number of remote clients that watch keys here.
    pub fn remote_watch_count(&self) -> usize {
        self.watches.len()
    }

    /// Executes a request forwarded by the node `from`.
    ///
    /// # Errors
    /// [`RefusedCode::Failed`] if the request may have been executed. Any other code means that it
    /// was not.
    pub async fn serve(
        self: Arc<Self>,
        from: NodeId,
        request: PeerRequest,
        stats: Arc<Stats>,
    ) -> Result<Forwarded, Refused> {
        if let PeerRequest::Feed { classes, upto } = request {
            // A long poll, which shutdown does not wait for.
            return self.serve_feed(from, EventClasses::from_bits(classes), upto).await;
        }
        if let PeerRequest::Deliveries { .. } | PeerRequest::Withdraw { .. } = request {
            // A former leader may have deliveries too.
            return self.serve_waits(from, request).await;
        }
        let _served = CountGuard::begin(&self.serving);
        match request {
            PeerRequest::NextChunk { ticket } => self.next_chunk((from, ticket), &stats).await,
            PeerRequest::KeepReplyAlive { ticket } => {
                self.pending.keep_alive((from, ticket), self.now());
                Ok(done())
            }
            PeerRequest::Backup { id, step } => {
                let chunk = self.replica.serve_backup(from, id, step).await;
                let chunk = chunk.map_err(|why| refused(RefusedCode::Failed, why))?;
                let (count, payload) = (chunk.is_some().into(), chunk.unwrap_or_default().into());
                Ok(Forwarded::Done { count, flags: BACKUP, payload })
            }
            PeerRequest::Stuck(at) => {
                Ok(self.replica.failures.answer_stuck_query(&self.replica, &at))
            }
            _ if !self.replica.leads() => Ok(self.not_leader()),
            // Tell a node that was removed while it was down, since it has no other way to find
            // out. Only the first shard can tell, because every node is a member of it.
            _ if self.replica.shard() == ShardId::FIRST && !self.replica.raft.has_member(from) => {
                Err(removed_refusal())
            }
            PeerRequest::Recency { since_ms, from } => {
                self.replica.wait_for_engine().await;
                Ok(self.serve_recency(since_ms, from))
            }
            PeerRequest::ApplyLag { applied_bytes } => {
                self.replica.pace_writes_for(from, applied_bytes);
                Ok(done())
            }
            PeerRequest::KeyAccesses(uses) => {
                self.recency().await.count_reported(&uses, self.replica.wall_ms());
                Ok(done())
            }
            PeerRequest::Remove { node } => {
                let error = self.replica.remove(node).await.err().unwrap_or_default();
                Ok(Forwarded::Done { count: 0, flags: REMOVE, payload: error.into() })
            }
            PeerRequest::ReplicatedCount { is_linearizable: true, .. }
                if !self.replica.confirm_leadership().await =>
            {
                Ok(self.not_leader())
            }
            PeerRequest::ReplicatedCount { upto, is_linearizable } => {
                Ok(self.count_replica_acks(upto, is_linearizable))
            }
            PeerRequest::Unwatch { session } => {
                self.watches.take((from, session));
                Ok(done())
            }
            PeerRequest::Watch { session, keys, is_first } => {
                if is_first {
                    self.watches.take((from, session));
                }
                Box::pin(self.replica.prefetch_operations(&keys, &stats)).await;
                self.replica.wait_for_engine().await;
                let client = (from, session);
                self.watches.watch(&self.replica, client, &keys, is_first).map(|()| done())
            }
            PeerRequest::Enqueue(..) if !self.has_majority().await => Ok(self.not_leader()),
            PeerRequest::Enqueue(..) => self.serve_waits(from, request).await,
            // These requests are handled by a higher layer or earlier in this function. If one gets
            // here, answer it like an empty batch.
            PeerRequest::Report
            | PeerRequest::NodeStatus
            | PeerRequest::MemoryReport(_)
            | PeerRequest::Admin(_)
            | PeerRequest::Artifacts(_)
            | PeerRequest::ContinuousBackup(_)
            | PeerRequest::Feed { .. }
            | PeerRequest::Deliveries { .. }
            | PeerRequest::Withdraw { .. }
            | PeerRequest::ReadIndex(_)
            | PeerRequest::Users { .. } => Ok(done()),
            PeerRequest::Commands(commands) => self.serve_commands(from, commands, &stats).await,
            PeerRequest::MultiBatch(all) => {
                let each = all.into_iter();
                let each = each.map(|commands| self.serve_commands(from, commands, &stats));
                let outcomes = join_all(each).await;
                let (count, payload) = (0, multi_batch::encode_outcomes(&outcomes));
                Ok(Forwarded::Done { count, flags: SEVERAL, payload })
            }
        }
    }

    async fn serve_commands(
        &self,
        from: NodeId,
        commands: ForwardedCommands,
        stats: &Stats,
    ) -> Result<Forwarded, Refused> {
        // Check for a quorum first. Executing consumes the client's watch, which a retry would
        // need.
        if !self.has_majority().await {
            return Ok(self.not_leader());
        }
        match self.execute(from, &commands, stats).await {
            Err(AttemptError::NoLeader | AttemptError::Overloaded) => Ok(self.not_leader()),
            Err(AttemptError::Rejected(why)) => Err(refused(RefusedCode::Malformed, why)),
            Err(AttemptError::Unknown) => {
                Err(refused(RefusedCode::Failed, "the outcome is unknown"))
            }
            Ok(None) => {
                Ok(Forwarded::Done { count: 0, flags: WATCH_ABORTED, payload: Bytes::new() })
            }
            Ok(Some(mut answer)) => {
                if answer.flags & TIMED != 0 {
                    Box::pin(self.read_ahead(&mut answer)).await;
                }
                self.pending.first_chunk(from, answer, self.now())
            }
        }
    }

    /// Runs a tenant's slow reads for the first chunk now, so that the answer can report their
    /// duration.
    async fn read_ahead(&self, answer: &mut Answer) {
        let mut bytes = ready_bytes(&answer.parts);
        for part in &mut answer.parts {
            let read = match part {
                Part::Read(read, _) if !read.is_brief() && bytes < BUFFERS.chunk_bytes() => {
                    Arc::clone(read)
                }
                _ => continue,
            };
            let (_permit, start, silent) = (read.turn().await, self.now(), read.silent);
            let Ok((reply, _)) = self.run_part(read, u64::MAX, None).await else { return };
            answer.count = answer.count.saturating_add((self.now() - start).as_micros() as u32);
            bytes += reply.len();
            *part = Part::Ready(if silent { Bytes::new() } else { reply });
        }
    }

    /// Runs a deferred read within the buffer budget. Returns its reply, with at most `bytes_max` of
    /// a large string, and a read for the remainder.
    async fn run_part(
        &self,
        read: Arc<PinnedRead>,
        bytes_max: u64,
        stats: Option<&Stats>,
    ) -> Result<(Bytes, Option<PinnedRead>), Refused> {
        let (account, executor, has_begun) =
            (BUFFERS.peer_account(), self.replica.executor(), read.has_begun());
        let run = move || DiskWait::of(read.is_paged(), || read.run_part(bytes_max));
        match account.run_with(run, |job| executor.offload(job)).await {
            Ok(((part, wait), reservation)) => {
                if let Some(stats) = stats {
                    wait.count_lookup(stats);
                }
                let (reply, remainder) = part
                    .map_err(|corruption| refused(RefusedCode::Failed, corruption.to_string()))?;
                Ok((reservation.attach(reply), remainder))
            }
            Err(error) if has_begun => Err(refused(RefusedCode::Failed, error.text())),
            Err(error) => {
                let mut reply = Vec::new();
                Writer::new(&mut reply, Proto::Resp2).error(&error);
                Ok((reply.into(), None))
            }
        }
    }

    /// Returns a `NotLeader` reply with a leader hint.
    pub(super) fn not_leader(&self) -> Forwarded {
        let leader = match self.replica.raft.role() {
            Role::Leader => None,
            Role::Follower(leader) => leader,
        };
        Forwarded::NotLeader { leader }
    }

    /// Executes forwarded commands. Returns `None` if the client's watch is unknown here, which
    /// aborts its transaction.
    async fn execute(
        &self,
        from: NodeId,
        commands: &ForwardedCommands,
        stats: &Stats,
    ) -> Result<Option<Answer>, AttemptError> {
        // Every transaction ends the client's watch, but the watch must stay active until execution
        // finishes.
        let watched = match commands.is_single_transaction {
            true => self.watches.take((from, commands.session)),
            false => None,
        };
        let guard = watched.as_ref().filter(|_| commands.checks_watches);
        let guard = guard.map(|session| session.guard.clone());
        if commands.checks_watches && guard.is_none() {
            // The keys were watched under another leader, or before this one restarted.
            return Ok(None);
        }
        let submission = Submission::new();
        match staged_in(commands) {
            None => {
                let unpacked = submission.batch().unpack(commands, guard);
                unpacked.map_err(|error| AttemptError::Rejected(error.0))?;
            }
            Some(staged) => {
                let (replica, to) = (Arc::clone(&self.replica), Arc::clone(&submission));
                let commands = commands.clone();
                // Offloaded, because this may be the replication thread.
                let opening =
                    move || unpack_staged(&replica, &commands, staged, guard, &mut to.batch());
                let opened = self.replica.executor().offload(opening).await;
                opened.unwrap_or(Err(AttemptError::Unknown))?;
            }
        }
        let needed = submission.batch().engine_version();
        if !self.replica.accepts_version(needed) {
            // If the shard or its leader is new, it will soon switch to the required engine
            // version, so let the sender retry.
            return Err(AttemptError::NoLeader);
        }
        self.run_local(&submission, stats).await?;
        Ok(Some(submission.batch().answer(commands.is_single_transaction, self.now())))
    }

    /// Answers reads a few per lock acquisition, as a connection does. Yields in between, because
    /// this may be the replication thread.
    pub(super) async fn answer_reads(&self, submission: &Submission, stats: &Stats) {
        if let Err(fatal) = self.try_reads(submission, None, stats).await {
            submission.batch().fail(&format!("CORRUPT {fatal}"));
        }
    }

    /// Like [`Self::answer_reads`], at `now_ms` or else the local time. Fails on corruption.
    pub(super) async fn try_reads(
        &self,
        submission: &Submission,
        now_ms: Option<u64>,
        stats: &Stats,
    ) -> Result<(), Fatal> {
        self.prefetch(submission, stats).await;
        self.answer_or_pin(submission, now_ms, stats).await?;
        // Retry if keys migrated after a read checked their ownership but before it pinned the
        // root, since the pinned root lacks them.
        while submission.batch().defers_keys_of_others() {
            self.answer_or_pin(submission, now_ms, stats).await?;
        }
        Ok(())
    }

    async fn answer_or_pin(
        &self,
        submission: &Submission,
        now_ms: Option<u64>,
        stats: &Stats,
    ) -> Result<(), Fatal> {
        submission.batch().discard_replies();
        let mut upto = ReadProgress::default();
        loop {
            self.replica.wait_for_data().await;
            let now_ms = now_ms.unwrap_or_else(|| self.replica.wall_ms());
            if self.answer_some(&mut submission.batch(), now_ms, &mut upto)? {
                break;
            }
            yield_now().await;
        }
        let pin = |(start, read)| (start, read, self.replica.pin(stats));
        let deferred_reads = upto.deferred_reads.into_iter().map(pin).collect();
        submission.batch().defer(deferred_reads);
        Ok(())
    }

    fn answer_some(
        &self,
        batch: &mut Batch,
        now_ms: u64,
        upto: &mut ReadProgress,
    ) -> Result<bool, Fatal> {
        let engine = self.replica.read_data();
        let now_ms = now_ms.max(engine.store().clock_ms());
        // Reads are never replayed, so the seed can be random.
        let at = OpEnv { now_ms, seed: entropy::random_u64() };
        batch.answer_reads(&engine, &at, upto)
    }

    /// Returns the next chunk of a large reply, running any deferred reads in it.
    async fn next_chunk(&self, place: (NodeId, u64), stats: &Stats) -> Result<Forwarded, Refused> {
        let mut left = self.pending.take(place.0, place.1)?;
        let paged_limit = if self.replica.paging.is_on() { PAGED_CHUNK_BYTES } else { usize::MAX };
        let limit = BUFFERS.chunk_bytes().min(paged_limit);
        let mut chunk = Vec::new();
        loop {
            chunk.extend_from_slice(&split_ready(&mut left, limit - chunk.len()));
            if chunk.len() >= limit {
                break;
            }
            let Some(Part::Read(read, since)) = left.pop_front() else { break };
            // The sweep misses a reply that is being fetched.
            if read.is_brief() && self.now() - since >= MAX_PIN_TIME / 2 {
                let too_large = || refused(RefusedCode::Failed, "the reply is too large to copy");
                left.push_front(self.unpin_read(&read, stats).await.ok_or_else(too_large)?);
                continue;
            }
            let (silent, _permit, bytes) = (read.silent, read.turn().await, limit - chunk.len());
            let (reply, remainder) = self.run_part(read, bytes as u64, Some(stats)).await?;
            if !silent {
                if let Some(read) = remainder {
                    left.push_front(Part::Read(Arc::new(read), since));
                }
                left.push_front(Part::Ready(reply));
            }
        }
        Ok(self.pending.next_chunk(place, chunk.into(), left, self.now()))
    }

    /// Counts the other members that have the entry `upto`, which defaults to the last entry that
    /// may have been acknowledged.
    fn count_replica_acks(&self, upto: Option<LogIndex>, is_linearizable: bool) -> Forwarded {
        let voters = if is_linearizable { self.replica.raft.newest_voters() } else { Vec::new() };
        upto.inspect(|_| self.replica.raft.pause_append_batching());
        let upto = upto.unwrap_or_else(|| self.replica.acknowledged());
        Forwarded::Done {
            count: u32::try_from(self.replica.raft.replicas_with(upto)).unwrap_or(u32::MAX),
            flags: 0,
            payload: encode_replicated_count(upto, &voters),
        }
    }
}

fn done() -> Forwarded {
    Forwarded::Done { count: 0, flags: 0, payload: Bytes::new() }
}

/// Fills a batch with commands that were staged because they exceed a message.
fn unpack_staged(
    replica: &Replica,
    commands: &ForwardedCommands,
    staged: StagedOps,
    guard: Option<WatchGuard>,
    batch: &mut Batch,
) -> Result<(), AttemptError> {
    let ops = replica.read_data().staged_operations(staged);
    let ops = ops.map_err(|damage| AttemptError::Rejected(format!("CORRUPT {damage}")))?;
    let ops = ops.ok_or_else(|| AttemptError::Rejected(LOST_STAGE.to_owned()))?;
    let unpacked = batch.unpack(&with_staged(commands, &ops), guard);
    unpacked.map_err(|error| AttemptError::Rejected(error.0))?;
    batch.set_staged(staged.id);
    Ok(())
}
