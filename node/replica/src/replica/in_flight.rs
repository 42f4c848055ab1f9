//! Tracks entries that have been proposed but not yet applied.

use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_engine::{ENGINE_VERSION_OLDEST, StagedOps};
use cairn_protocol::checksum::ChecksummedBytes;
use cairn_protocol::ids::Term;
use cairn_protocol::op::EntryHeader;
use cairn_store::Demand;
use parking_lot::Mutex;

use crate::batch::{Submission, SubmissionOutcome};
use crate::eviction::ProjectedUsage;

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
    pub(super) projected: ProjectedUsage,
    /// Whether the entry has many operations, or potentially slow ones.
    pub(super) may_take_long: bool,
    /// The stage that holds its last submission's operations, if any.
    pub(super) staged: Option<StagedOps>,
    /// Whether this entry may exceed the shard's memory limit, because the leader will evict keys
    /// afterwards.
    pub(super) evicts_afterwards: bool,
    pub(super) large_values: Option<Box<LongValues>>,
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
        let engine_version = needed.fold(ENGINE_VERSION_OLDEST, u16::max);
        let projected = ProjectedUsage::default();
        let (may_take_long, staged, evicts_afterwards) = (false, None, false);
        InFlight {
            term: Term(0),
            now_ms,
            engine_version,
            seed,
            submissions,
            projected,
            may_take_long,
            staged,
            evicts_afterwards,
            large_values: None,
        }
    }

    /// Builds the entry's header, for `count` operations.
    pub(super) fn header(&self, count: u32) -> EntryHeader {
        let InFlight { now_ms, engine_version, seed, evicts_afterwards, .. } = *self;
        EntryHeader { engine_version, count, now_ms, seed, evicts_afterwards, space_kib: 0 }
    }
}

/// This node's unapplied entries, in order, and the pool space reserved for them.
#[derive(Default)]
pub(crate) struct InFlightEntries {
    entries: Mutex<VecDeque<InFlight>>,
    /// The pool space reserved for the entry being applied.
    applying_demand: Mutex<Demand>,
    /// Whether proposals must wait because entries in flight have reserved too much space. Applying
    /// an entry usually releases most of its reservation.
    is_saturated: AtomicBool,
}

impl InFlightEntries {
    /// Locks the entries for inspection.
    #[inline]
    pub(super) fn lock(&self) -> impl Deref<Target = VecDeque<InFlight>> {
        self.entries.lock()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    #[inline]
    pub(super) fn push(&self, entry: InFlight) {
        let mut entries = self.entries.lock();
        // `reject_older_terms` looks only at the front, and replies are matched by seed.
        debug_assert!(entries.back().is_none_or(|last| last.term <= entry.term));
        debug_assert!(entries.iter().all(|other| other.seed != entry.seed));
        entries.push_back(entry);
    }

    /// Whether proposals must wait until an entry in flight is applied or dropped.
    #[inline]
    pub(super) fn is_saturated(&self) -> bool {
        self.is_saturated.load(Ordering::SeqCst)
    }

    /// Makes proposals wait until an entry in flight is applied or dropped.
    pub(super) fn mark_saturated(&self) {
        self.is_saturated.store(true, Ordering::SeqCst);
    }

    /// Removes and returns an entry that will not be applied here.
    pub(super) fn take(&self, seed: u64) -> Option<InFlight> {
        self.take_from(&mut self.entries.lock(), seed)
    }

    /// Takes an entry that is about to be applied. Its pool space stays reserved until
    /// [`Self::end_applying`].
    pub(super) fn begin_applying(&self, seed: u64) -> Option<InFlight> {
        let mut entries = self.entries.lock();
        let own = self.take_from(&mut entries, seed)?;
        *self.applying_demand.lock() = own.projected.demand;
        Some(own)
    }

    #[inline]
    pub(super) fn end_applying(&self) {
        *self.applying_demand.lock() = Demand::default();
    }

    fn take_from(&self, entries: &mut VecDeque<InFlight>, seed: u64) -> Option<InFlight> {
        let at = entries.iter().position(|entry| entry.seed == seed)?;
        self.is_saturated.store(false, Ordering::SeqCst);
        entries.remove(at)
    }

    /// Hands the batches proposed before `term` back to their submitters for a retry. Call once an
    /// entry of `term` is applied: unapplied entries of older terms can then never commit.
    pub(super) fn reject_older_terms(&self, term: Term) {
        let next = || self.entries.lock().pop_front_if(|entry| entry.term < term);
        for entry in std::iter::from_fn(next) {
            self.is_saturated.store(false, Ordering::SeqCst);
            for submission in &entry.submissions {
                submission.end(SubmissionOutcome::NotLeader);
            }
        }
    }

    /// Removes all entries, whose outcome this replica will not learn, and calls `end` on their
    /// submissions.
    pub(super) fn abandon(&self, end: impl FnMut(&Arc<Submission>)) {
        let entries = std::mem::take(&mut *self.entries.lock());
        self.is_saturated.store(false, Ordering::SeqCst);
        entries.iter().flat_map(|entry| &entry.submissions).for_each(end);
    }

    /// Returns the reserved pool space.
    pub(super) fn demand(&self) -> Demand {
        let entries = self.entries.lock();
        let demands = entries.iter().map(|entry| entry.projected.demand);
        demands.fold(*self.applying_demand.lock(), Demand::and)
    }
}
