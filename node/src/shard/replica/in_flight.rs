//! Tracks entries that have been proposed but not yet applied.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use cairn_engine::{ENGINE_VERSION_BASE, StagedOps};
use cairn_protocol::checksum::ChecksummedBytes;
use cairn_protocol::ids::Term;
use cairn_protocol::op::EntryHeader;
use cairn_store::Demand;

use crate::shard::batch::{Submission, SubmissionOutcome};
use crate::shard::eviction::ProjectedUsage;
use crate::shard::replica::Replica;

/// An entry that was proposed here and is not applied yet.
#[derive(Debug)]
pub(super) struct InFlight {
    /// The term in which it was proposed.
    pub(super) term: Term,
    pub(super) now_ms: u64,
    /// The engine version that it requires.
    pub(super) engine_version: u16,
    /// The random seed of its operations, which also identifies the entry on this node.
    pub(super) seed: u64,
    /// The submissions that it contains, in order.
    pub(super) submissions: Vec<Arc<Submission>>,
    pub(super) foreseen: ProjectedUsage,
    /// It has potentially slow operations, or many.
    pub(super) may_take_long: bool,
    /// The stage that holds its last submission's operations, if any.
    pub(super) staged: Option<StagedOps>,
    /// Eviction makes up for its writes afterwards, so the shard's limit rejects none of them.
    pub(super) evicts_behind: bool,
    pub(super) long_values: Option<Box<LongValues>>,
}

/// The payload of an entry with large values. Its batches are applied from this buffer, to reuse
/// its checksums.
#[derive(Debug)]
pub(super) struct LongValues {
    pub(super) payload: ChecksummedBytes,
    /// The byte range of each submission's writes, unless they are staged or interleaved with
    /// deliveries.
    pub(super) writes: Vec<Option<Range<usize>>>,
}

impl LongValues {
    pub(super) fn writes_of(&self, submission: usize) -> Option<&[u8]> {
        self.writes.get(submission)?.clone().map(|range| &self.payload[range])
    }
}

impl InFlight {
    /// Creates an entry of these submissions, with defaults for the rest.
    pub(super) fn new(now_ms: u64, seed: u64, submissions: Vec<Arc<Submission>>) -> InFlight {
        let needed = submissions.iter().map(|submission| submission.batch().engine_version());
        let engine_version = needed.fold(ENGINE_VERSION_BASE, u16::max);
        let foreseen = ProjectedUsage::default();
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

    /// Builds the entry's header, for `count` operations.
    pub(super) fn header(&self, count: u32) -> EntryHeader {
        let InFlight { now_ms, engine_version, seed, evicts_behind, .. } = *self;
        EntryHeader { engine_version, count, now_ms, seed, evicts_behind, room_kib: 0 }
    }
}

impl Replica {
    /// Removes and returns an in-flight entry that will not be applied here.
    pub(super) fn take_in_flight(&self, seed: u64) -> Option<InFlight> {
        self.take_from(&mut self.in_flight.lock(), seed)
    }

    /// Takes an entry that is about to be applied. Its pool space stays reserved until then.
    pub(super) fn begin_applying(&self, seed: u64) -> Option<InFlight> {
        let mut in_flight = self.in_flight.lock();
        let own = self.take_from(&mut in_flight, seed)?;
        *self.progress.demand.lock() = own.foreseen.demand;
        Some(own)
    }

    fn take_from(&self, in_flight: &mut VecDeque<InFlight>, seed: u64) -> Option<InFlight> {
        let at = in_flight.iter().position(|entry| entry.seed == seed)?;
        self.pool_room.set_reserved(false);
        in_flight.remove(at)
    }

    /// Returns the batches proposed before `term` for retry, once an entry of that term is applied.
    /// No log can hold them after it, so they never execute.
    pub(super) fn reject_older_terms(&self, term: Term) {
        let is_older = |entry: &mut InFlight| entry.term < term && !self.is_standalone();
        let next = || self.in_flight.lock().pop_front_if(is_older);
        for entry in std::iter::from_fn(next) {
            self.pool_room.set_reserved(false);
            entry
                .submissions
                .iter()
                .for_each(|submission| submission.end(SubmissionOutcome::NotLeader));
        }
    }

    /// Returns the queued batches, so that they search for the leader again.
    pub(super) fn reject_queued(&self) {
        let queued = std::mem::take(&mut *self.queue.lock());
        queued.iter().for_each(|submission| submission.end(SubmissionOutcome::NotLeader));
    }

    /// Ends all entries in flight, when this replica will not learn their outcome.
    pub(super) fn abandon_in_flight(&self) {
        let in_flight = std::mem::take(&mut *self.in_flight.lock());
        self.pool_room.set_reserved(false);
        in_flight
            .iter()
            .flat_map(|entry| &entry.submissions)
            .for_each(|left| self.abandon_submission(left));
    }

    /// Returns the pool space reserved for this node's unapplied entries.
    pub(super) fn in_flight_demand(&self) -> Demand {
        let in_flight = self.in_flight.lock();
        let demands = in_flight.iter().map(|entry| entry.foreseen.demand);
        demands.fold(*self.progress.demand.lock(), Demand::and)
    }
}
