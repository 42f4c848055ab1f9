//! Makes entries of the batches that are submitted, and gives them to Raft.

mod admission;
mod driving;
mod entry;
mod keep;
mod long_entry;
mod piece;
mod polls;
pub(crate) mod switches;
mod trials;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use cairn_engine::{FOURTH_ENGINE, LONG_OPERATIONS};
use cairn_protocol::checksum::{CHUNK_BYTES, Summed};
use cairn_protocol::op::{ENTRY_HEADER_BYTES, encode_entry_header};

use self::long_entry::LongEntry;
use crate::ops::entropy::Seeds;
use crate::raft::runtime::Executor;
use crate::raft::runtime::Instant;
use crate::shard::batch::Submission;
use crate::shard::eviction::Reserve;
use crate::shard::replica::Replica;
use crate::shard::replica::in_flight::{InFlight, LongValues};
use crate::shard::room;
use crate::shard::room::RoomWait;

/// Bytes of operations after which an entry takes no further submission.
const ENTRY_BYTES: usize = 1 << 20;
/// Operations after which it takes none, so that an epoch ends about when it should.
const ENTRY_OPS: u32 = 1024;

/// The bytes that operations of so many encoded bytes may add to the content, by and large.
fn content_bytes(bytes: usize, ops: u32) -> u64 {
    2 * (bytes as u64 + u64::from(ops) * room::SHORT_BYTES)
}

/// The state of proposing. Its lock is the driver's lock.
#[derive(Debug)]
pub(super) struct Proposer {
    /// The time of the entry that is made, or was last.
    now_ms: u64,
    /// Since when the shard's clock is ahead, while some member may not know how to set it back.
    ahead_since: Option<Instant>,
    /// From when on to ask (again) whether all members have the newest engine; None after the switch to it.
    upgrade_due: Option<Instant>,
    seeds: Seeds,
    /// Batches that were taken from the queue and have no entry yet.
    taken: VecDeque<Arc<Submission>>,
    /// With what finds no room in the pool.
    room_wait: RoomWait,
    /// The room that is left free for the next snapshot under an evicting policy.
    reserve: Reserve,
    /// Keys are evicted behind the entry that is made. Its trial goes by the same rule.
    evicts_behind: bool,
    /// How often keys were evicted for the script that comes next.
    script_evictions: u32,
    /// An entry that is too long for one record, and goes ahead of all others.
    long: Option<LongEntry>,
    /// Until then no batch has a trial to see whether it needs an entry.
    polls_from: Instant,
    /// An entry in flight changes which indexes cover a database.
    awaits_indexes: bool,
}

impl Proposer {
    pub(super) fn new(executor: &Executor) -> Proposer {
        Proposer {
            now_ms: 0,
            ahead_since: None,
            upgrade_due: Some(executor.now()),
            seeds: executor.seeds(),
            taken: VecDeque::new(),
            room_wait: RoomWait::default(),
            reserve: Reserve::default(),
            evicts_behind: false,
            script_evictions: 0,
            long: None,
            polls_from: executor.now(),
            awaits_indexes: false,
        }
    }

    /// Makes entries of all that is queued and gives them to openraft.
    fn propose_queued(&mut self, replica: &Arc<Replica>) {
        if replica.holds_back() {
            return;
        }
        if !self.go_on_with_long(replica) {
            return self.give_back(replica);
        }
        if replica.scripting.has_ended() {
            self.propose_script(replica);
            // If it has to wait, it comes first.
            self.give_back(replica);
            if !self.go_on_with_long(replica) {
                return;
            }
        }
        std::mem::swap(&mut self.taken, &mut *replica.queue.lock());
        if replica.waiters.has_news() {
            // Before anybody else takes what came for those who wait.
            let now_ms = replica.executor.wall_ms();
            let follow_up = replica.waiters.follow_up(&replica.engine.read(), now_ms);
            follow_up.into_iter().for_each(|first| self.taken.push_front(first));
        }
        while !self.taken.is_empty() {
            if replica.scripting.is_running() {
                return self.give_back(replica);
            }
            if replica.stopped.load(Ordering::Acquire) {
                self.taken.drain(..).for_each(|submission| replica.refuse(&submission));
                return;
            }
            if let Some(refusal) = replica.log.refusal() {
                return self.await_segment(replica, &refusal);
            }
            self.now_ms = self.next_ms(replica);
            self.upgrade(replica);
            let Some((entry, count)) = self.stamp(replica) else {
                return self.wait_for_room(replica);
            };
            if !entry.submissions.is_empty() {
                self.send(replica, entry, count);
            }
            if !self.go_on_with_long(replica) {
                return self.give_back(replica);
            }
            if replica.log.is_short() {
                // How much is left of it shows once this entry is appended.
                return self.give_back(replica);
            }
        }
    }

    /// Puts what was taken from the queue back, in front.
    fn give_back(&mut self, replica: &Replica) {
        let mut queue = replica.queue.lock();
        while let Some(submission) = self.taken.pop_back() {
            queue.push_front(submission);
        }
    }
}

/// Has an entry agreed on.
fn propose(replica: &Arc<Replica>, mut entry: InFlight, mut count: u32) {
    entry.staged = entry.submissions.last().and_then(|last| last.batch().staged());
    if let Some(staged) = entry.staged {
        // One operation stands for those of the last submission, and one before it drops their stage.
        let last = entry.submissions.len() - 1;
        count = count + 2 - entry.submissions[last].batch().write_count();
        entry.submissions.insert(last, long_entry::dropping(staged));
        entry.engine_version = entry.engine_version.max(LONG_OPERATIONS);
    }
    let (payload, seed) = (payload_of(replica, &mut entry, count), entry.seed);
    let term = replica.view.term();
    replica.in_flight.lock().push_back(InFlight { term, ..entry });
    if let Some(alone) = replica.alone.get() {
        alone.propose(payload);
    } else if let Some(consensus) = replica.consensus.get() {
        // The checks that the entry has passed hold only in this term.
        let answers: Weak<Replica> = Arc::downgrade(replica);
        consensus.propose(payload, term, answers, seed);
    }
}

/// The bytes of an entry of `count` operations. They ask for the best engine that all members have.
fn payload_of(replica: &Replica, entry: &mut InFlight, count: u32) -> Summed {
    let (mut bytes, mut better_with) = (0, 0);
    for submission in &entry.submissions {
        let batch = submission.batch();
        bytes += if batch.staged().is_none() { batch.write_bytes() } else { 0 };
        better_with = better_with.max(batch.better_with());
    }
    if better_with > entry.engine_version && replica.have_all(better_with) {
        entry.engine_version = better_with;
    }
    let mut payload = Vec::with_capacity(ENTRY_HEADER_BYTES + bytes);
    let mut header = entry.header(count);
    if replica.common_version.load(Ordering::Relaxed) >= FOURTH_ENGINE {
        header.room_kib =
            entry.foreseen.demand.bytes.div_ceil(1 << 10).try_into().unwrap_or(u32::MAX);
    }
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
    let payload = Summed::new(payload);
    entry.long_values =
        payload.chunks().map(|_| Box::new(LongValues { payload: payload.clone(), writes }));
    payload
}
