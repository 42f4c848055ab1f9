//! Decides when a leader sends its next append to a follower.
//!
//! An append costs both nodes more than the small entries in it. Clients wait only for a majority,
//! so only the fastest followers get each entry immediately. The others get new entries in a batch
//! at the next tick, which also carries commit index updates. All groups of a node share their
//! ticks, so that these appends are sent together.
//!
//! Pacing does not affect safety. A wrong decision costs one tick of latency.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_protocol::cluster::message::{AppendEntries, LogId};
use cairn_protocol::ids::{LogIndex, NodeId, Term};
use parking_lot::Mutex;

use super::runtime::Instant;

/// Bounds of the tick interval, which is four round trips rounded up to a power of two.
const TICK_MS_MIN: u64 = 2;
const TICK_MS_MAX: u64 = 8;

/// How long batching stays off after a client has waited for a follower.
const BATCHING_PAUSE: Duration = Duration::from_secs(2);

/// An append of this many entries or bytes counts as full: its follower may have a backlog.
const FULL_ENTRIES: usize = 128;
const FULL_BYTES: usize = 128 << 10;

/// The outcome of a follower's last append.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FollowerPace {
    pub round_trip: Duration,
    /// Whether no client was waiting for this follower's acknowledgment. If so, new entries are
    /// batched for it until the next tick.
    pub is_spare: bool,
}

impl FollowerPace {
    /// The first tick that is at least half a tick away.
    pub fn tick_after(self, now: Instant) -> Instant {
        let wanted_ms = (4 * self.round_trip.as_micros() as u64).div_ceil(1000);
        let tick_nanos = wanted_ms.clamp(TICK_MS_MIN, TICK_MS_MAX).next_power_of_two() * 1_000_000;
        Instant::from_nanos((now.nanos() + tick_nanos / 2).next_multiple_of(tick_nanos))
    }
}

/// Whether an append is so large that the next one is sent immediately.
pub(super) fn is_full(append: &AppendEntries) -> bool {
    let len_bytes: usize = append.entries.iter().map(|entry| entry.payload.len()).sum();
    append.entries.len() >= FULL_ENTRIES || len_bytes >= FULL_BYTES
}

/// Identifies the followers that are not on any client's critical path.
#[derive(Debug)]
pub struct Pacing {
    /// The last entry that each voter has acknowledged to this node.
    voters: Mutex<BTreeMap<NodeId, Option<(Term, LogIndex)>>>,
    /// Batching is off until this time, in nanoseconds.
    unbatched_until: AtomicU64,
}

impl Pacing {
    /// Creates the pacing state. `wait_for_disk` disables batching: any member's disk may stall,
    /// including the leader's, so any follower may be needed for the majority.
    pub fn new(wait_for_disk: bool) -> Pacing {
        let unbatched_until = AtomicU64::new(if wait_for_disk { u64::MAX } else { 0 });
        Pacing { voters: Mutex::default(), unbatched_until }
    }

    /// Resets the state for these voters, which include the leader.
    pub fn set_voters(&self, voters: impl IntoIterator<Item = NodeId>) {
        *self.voters.lock() = voters.into_iter().map(|voter| (voter, None)).collect();
    }

    /// Turns batching off for a while.
    pub fn pause_batching(&self, now: Instant) {
        self.unbatched_until.fetch_max((now + BATCHING_PAUSE).nanos(), Ordering::Relaxed);
    }

    /// Records that `node` has the entries up to `last`. Returns true if no client was waiting for
    /// this acknowledgment.
    pub(super) fn record_ack(&self, node: NodeId, last: LogId, now: Instant) -> bool {
        let (mut voters, last) = (self.voters.lock(), Some((last.term, last.index)));
        let quicker = voters.iter().filter(|(other, has)| **other != node && **has >= last).count();
        voters.entry(node).and_modify(|has| *has = last);
        quicker >= voters.len() / 2 && now.nanos() >= self.unbatched_until.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_spare_if_a_majority_was_quicker_and_nobody_needs_it() {
        let (pacing, start) = (Pacing::new(false), Instant::from_nanos(0));
        pacing.set_voters((1..=5).map(NodeId));
        // Node 1 is the leader, and node 9 is a learner.
        let spare = |index, order: [u64; 5], now| {
            let last = LogId { term: Term(1), index: LogIndex(index) };
            let is_spare = |node: &u64| pacing.record_ack(NodeId(*node), last, now);
            order.into_iter().filter(is_spare).collect::<Vec<_>>()
        };
        assert_eq!(spare(1, [9, 2, 3, 4, 5], start), [4, 5]);
        assert_eq!(spare(2, [5, 2, 9, 4, 3], start), [9, 4, 3]);
        pacing.pause_batching(start);
        assert!(spare(3, [2, 3, 4, 5, 9], start).is_empty());
        assert_eq!(spare(4, [2, 3, 4, 5, 9], start + BATCHING_PAUSE), [4, 5, 9]);
    }

    #[test]
    fn groups_share_their_ticks_and_none_waits_for_longer_than_12_ms() {
        for (round_trip_us, now_us, tick_us) in
            [(100, 1001, 4000), (400, 3000, 4000), (700, 1000, 4000), (90_000, 4001, 16_000)]
        {
            let pace =
                FollowerPace { round_trip: Duration::from_micros(round_trip_us), is_spare: true };
            assert_eq!(pace.tick_after(Instant::from_nanos(now_us * 1000)).nanos(), tick_us * 1000);
        }
    }
}
