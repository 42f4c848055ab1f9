//! Builds log entries from submitted batches and proposes them to Raft.

mod admission;
mod entry;
mod grants;
pub mod internal_entries;
mod keep_speculation;
mod large_argument_fast_path;
mod large_entry;
mod lock_waits;
mod no_op_writes;
mod reservations;
mod scheduling;
mod space;
mod speculation;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use cairn_host::entropy::Seeds;
use cairn_protocol::checksum::{CHUNK_BYTES, ChecksummedBytes};
use cairn_protocol::op::{ENTRY_HEADER_BYTES, encode_entry_header};
use cairn_raft::runtime::Executor;
use cairn_raft::runtime::Instant;

use self::grants::ProposedLimits;
use self::large_entry::LargeEntry;
use self::lock_waits::LockWaits;
use crate::batch::Submission;
use crate::capacity;
use crate::capacity::SpaceWait;
use crate::eviction::Reserve;
use crate::replica::Replica;
use crate::replica::in_flight::{InFlight, LongValues};
use crate::replica::node_memory::Budget;

/// An entry accepts no more submissions once its operations reach this size.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// An entry accepts no more submissions once it has this many operations, so that epochs end close
/// to their target size.
const MAX_ENTRY_OPS: u32 = 1024;

/// Roughly estimates how much live data `ops` operations of `bytes` encoded bytes may add.
fn content_bytes(bytes: usize, ops: u32) -> u64 {
    2 * (bytes as u64 + u64::from(ops) * capacity::SHORT_BYTES)
}

/// Proposal state. Its mutex is the driver lock.
#[derive(Debug)]
pub(super) struct Proposer {
    /// Timestamp of the entry being built, or of the last one.
    now_ms: u64,
    /// When to next check whether all members support the newest engine version. `None` after the
    /// switch.
    switch_due: Option<Instant>,
    /// A switch was proposed, and its outcome has not been checked yet.
    is_switching: bool,
    seeds: Seeds,
    /// Batches taken from the queue but not yet placed in an entry.
    taken: VecDeque<Arc<Submission>>,
    /// Tracks the wait for pool space.
    space_wait: SpaceWait,
    /// Space kept free for the next snapshot under an eviction policy.
    reserve: Reserve,
    /// Whether the entry being built may exceed the memory limit, because keys will be evicted
    /// afterwards. Also applies to its speculative execution.
    evicts_afterwards: bool,
    /// The memory granted for the entry being built, if the data is sharded.
    budget: Option<Budget>,
    proposed_limits: Option<ProposedLimits>,
    /// No entry has been built since a limit was proposed.
    has_fresh_limit: bool,
    /// Eviction rounds so far for the next script.
    script_evictions: u32,
    /// An entry too large for one log record. It is proposed before any other.
    long: Option<LargeEntry>,
    /// Until this time, no batch is executed speculatively to check whether it needs an entry.
    polls_from: Instant,
    /// Whether an in-flight entry changes a database's indexes, or takes locks after a speculation.
    awaits_in_flight: bool,
    lock_waits: LockWaits,
}

impl Proposer {
    pub(super) fn new(executor: &Executor) -> Proposer {
        Proposer {
            now_ms: 0,
            switch_due: Some(executor.now()),
            is_switching: false,
            seeds: executor.seeds(),
            taken: VecDeque::new(),
            space_wait: SpaceWait::default(),
            reserve: Reserve::default(),
            evicts_afterwards: false,
            budget: None,
            proposed_limits: None,
            has_fresh_limit: false,
            script_evictions: 0,
            long: None,
            polls_from: executor.now(),
            awaits_in_flight: false,
            lock_waits: LockWaits::default(),
        }
    }

    /// Builds and proposes entries for all queued submissions.
    fn propose_queued(&mut self, replica: &Arc<Replica>) {
        if replica.is_proposing_paused() {
            return;
        }
        if !self.continue_large_entry(replica) {
            return self.requeue(replica);
        }
        if replica.scripting.has_ended() {
            self.propose_script(replica);
            // If the script must wait, it stays at the head of the queue.
            self.requeue(replica);
            if !self.continue_large_entry(replica) {
                return;
            }
        }
        replica.queue.swap(&mut self.taken);
        self.refresh_locks(replica);
        replica.waiters.end_roll_call();
        if replica.waiters.has_ready_keys() {
            // Serve blocked clients before other writes can take their data.
            let (now_ms, roll_call) = (replica.executor.wall_ms(), replica.roll_call(None));
            let follow_up =
                replica.waiters.follow_up(&replica.pool.engine.read(), now_ms, roll_call);
            follow_up.into_iter().for_each(|first| self.taken.push_front(first));
        }
        while !self.taken.is_empty() {
            if replica.scripting.is_running() || replica.is_calling_roll() {
                return self.requeue(replica);
            }
            if replica.raft.is_stopped() {
                self.taken.drain(..).for_each(|submission| replica.refuse(&submission));
                return;
            }
            if let Some(refusal) = replica.log.disk_full_error() {
                return self.await_segment(replica, &refusal);
            }
            if !self.switch_engine(replica) {
                return self.wait_for_space(replica);
            }
            self.now_ms = self.next_timestamp_ms(replica);
            self.follow_budget(replica);
            let Some((entry, count)) = self.build_entry(replica) else {
                return self.wait_for_space(replica);
            };
            self.has_fresh_limit = false;
            if !entry.submissions.is_empty() {
                self.send(replica, entry, count);
            }
            if !self.continue_large_entry(replica) {
                return self.requeue(replica);
            }
            if replica.log.lacks_spare() {
                // The remaining log space is known only after this entry is appended.
                return self.requeue(replica);
            }
        }
    }

    /// Returns the dequeued submissions to the front of the queue.
    fn requeue(&mut self, replica: &Replica) {
        replica.queue.put_back(&mut self.taken);
    }
}

/// Proposes an entry.
fn propose(replica: &Arc<Replica>, mut entry: InFlight, mut count: u32) {
    entry.staged = entry.submissions.last().and_then(|last| last.batch().staged());
    if let Some(staged) = entry.staged {
        // The last submission's operations are logged as just two: one that drops the stage, then a
        // reference to the staged operations.
        let last = entry.submissions.len() - 1;
        count = count + 2 - entry.submissions[last].batch().write_count();
        entry.submissions.insert(last, large_entry::drop_stage_submission(staged));
    }
    let (payload, seed) = (encode_payload(&mut entry, count), entry.seed);
    let term = replica.view().term();
    replica.in_flight.push(InFlight { term, ..entry });
    if let Some(standalone) = replica.raft.standalone() {
        standalone.propose(payload);
    } else if let Some(consensus) = replica.raft.consensus() {
        // The entry's admission checks are valid only in this term.
        let answers: Weak<Replica> = Arc::downgrade(replica);
        consensus.propose(payload, term, answers, seed);
    }
}

/// Encodes an entry of `count` operations.
fn encode_payload(entry: &mut InFlight, count: u32) -> ChecksummedBytes {
    let mut bytes = 0;
    for submission in &entry.submissions {
        let batch = submission.batch();
        bytes += if batch.staged().is_none() { batch.write_bytes() } else { 0 };
    }
    let mut payload = Vec::with_capacity(ENTRY_HEADER_BYTES + bytes);
    let mut header = entry.header(count);
    header.space_kib =
        entry.projected.demand.bytes.div_ceil(1 << 10).try_into().unwrap_or(u32::MAX);
    encode_entry_header(&mut payload, &header);
    let mut writes = Vec::new();
    for submission in &entry.submissions {
        let (batch, start) = (submission.batch(), payload.len());
        let proposed = batch.proposed();
        payload.extend_from_slice(&proposed);
        if bytes > CHUNK_BYTES {
            writes.push(matches!(proposed, Cow::Borrowed(_)).then_some(start..payload.len()));
        }
    }
    let payload = ChecksummedBytes::new(payload);
    entry.large_values =
        payload.chunks().map(|_| Box::new(LongValues { payload: payload.clone(), writes }));
    payload
}
