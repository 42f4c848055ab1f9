//! Entries between proposing and applying.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use cairn_engine::{ENGINE_VERSION_USUAL, Staged};
use cairn_protocol::checksum::Summed;
use cairn_protocol::ids::Term;
use cairn_protocol::op::EntryHeader;
use cairn_store::Demand;

use crate::shard::batch::{Outcome, Submission};
use crate::shard::eviction::Foreseen;
use crate::shard::replica::Replica;

/// An entry that was proposed here and is not applied yet.
#[derive(Debug)]
pub(super) struct InFlight {
    /// The term in which it was proposed.
    pub(super) term: Term,
    pub(super) now_ms: u64,
    /// The engine that it needs.
    pub(super) engine_version: u16,
    /// The source of its operations' chance; no other entry of this node's has it.
    pub(super) seed: u64,
    /// Those whose operations it holds, in order.
    pub(super) submissions: Vec<Arc<Submission>>,
    pub(super) foreseen: Foreseen,
    /// Some of its operations may, or they are many.
    pub(super) may_take_long: bool,
    /// Where the operations of its last submission lie staged, if they do.
    pub(super) staged: Option<Staged>,
    /// Keys are evicted for what it adds, so the shard's limit refuses nothing of it.
    pub(super) evicts_behind: bool,
    pub(super) long_values: Option<Box<LongValues>>,
}

/// The bytes of an entry with long values. Its batches are applied from there, where the checksums are known.
#[derive(Debug)]
pub(super) struct LongValues {
    pub(super) payload: Summed,
    /// The place of each submission's writes, unless they are staged or mixed with hand-overs.
    pub(super) writes: Vec<Option<Range<usize>>>,
}

impl LongValues {
    pub(super) fn writes_of(&self, submission: usize) -> Option<&[u8]> {
        self.writes.get(submission)?.clone().map(|range| &self.payload[range])
    }
}

impl InFlight {
    /// One of these submissions, of which nothing else is known.
    pub(super) fn new(now_ms: u64, seed: u64, submissions: Vec<Arc<Submission>>) -> InFlight {
        let needed = submissions.iter().map(|submission| submission.batch().engine_version());
        let engine_version = needed.fold(ENGINE_VERSION_USUAL, u16::max);
        let foreseen = Foreseen::default();
        let (may_take_long, staged, evicts_behind) = (false, None, false);
        InFlight {
            term: Term(0),
            now_ms,
            engine_version,
            seed,
            submissions,
            foreseen,
            may_take_long,
            staged,
            evicts_behind,
            long_values: None,
        }
    }

    /// Its header, with `count` operations.
    pub(super) fn header(&self, count: u32) -> EntryHeader {
        let InFlight { now_ms, engine_version, seed, evicts_behind, .. } = *self;
        EntryHeader { engine_version, count, now_ms, seed, evicts_behind, room_kib: 0 }
    }
}

impl Replica {
    /// Takes an entry that will not be applied here.
    pub(super) fn take_in_flight(&self, seed: u64) -> Option<InFlight> {
        self.take_from(&mut self.in_flight.lock(), seed)
    }

    /// The same for an entry that is about to be applied: what it may take of the pool stays promised
    /// until it was.
    pub(super) fn begin_applying(&self, seed: u64) -> Option<InFlight> {
        let mut in_flight = self.in_flight.lock();
        let own = self.take_from(&mut in_flight, seed)?;
        *self.progress.demand.lock() = own.foreseen.demand;
        Some(own)
    }

    fn take_from(&self, in_flight: &mut VecDeque<InFlight>, seed: u64) -> Option<InFlight> {
        let at = in_flight.iter().position(|entry| entry.seed == seed)?;
        self.pool_room.set_promised(false);
        in_flight.remove(at)
    }

    /// Gives back the batches that were proposed before `term`, once an entry of that term is applied. No log can
    /// have them behind it, so they are never executed.
    pub(super) fn give_back_older(&self, term: Term) {
        let is_older = |entry: &mut InFlight| entry.term < term && !self.is_alone();
        let next = || self.in_flight.lock().pop_front_if(is_older);
        for entry in std::iter::from_fn(next) {
            self.pool_room.set_promised(false);
            entry.submissions.iter().for_each(|submission| submission.end(Outcome::NotLeader));
        }
    }

    /// Has the batches that are not proposed yet look for the leader again.
    pub(super) fn give_back_queued(&self) {
        let queued = std::mem::take(&mut *self.queue.lock());
        queued.iter().for_each(|submission| submission.end(Outcome::NotLeader));
    }

    /// Ends all that is in flight, where this replica will not see which of it is executed.
    pub(super) fn leave_in_flight(&self) {
        let in_flight = std::mem::take(&mut *self.in_flight.lock());
        self.pool_room.set_promised(false);
        in_flight.iter().flat_map(|entry| &entry.submissions).for_each(|left| self.leave(left));
    }

    /// The room that this node's entries may take, until they are applied.
    pub(super) fn in_flight_demand(&self) -> Demand {
        let in_flight = self.in_flight.lock();
        let demands = in_flight.iter().map(|entry| entry.foreseen.demand);
        demands.fold(*self.progress.demand.lock(), Demand::and)
    }
}
