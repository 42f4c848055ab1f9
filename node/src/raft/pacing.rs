//! When a leader sends its next append to a follower.
//!
//! An append costs both nodes more than the short entries in it. Clients wait only for a majority, so only the quickest
//! followers get each entry at once. The others get all new entries at the next tick, and so does news of what is
//! agreed. All groups of a node have the same ticks, so that these appends travel together.
//!
//! Nothing here decides what is agreed. A mistake costs a wait for one tick.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_protocol::cluster::message::{AppendEntries, LogId};
use cairn_protocol::ids::{LogIndex, NodeId, Term};
use parking_lot::Mutex;

use super::runtime::Instant;

/// The time between two ticks: four round trips, rounded up to a power of two within these bounds.
const TICK_MS_MIN: u64 = 2;
const TICK_MS_MAX: u64 = 8;

/// For so long all followers get each entry at once after a client has needed one of them.
const HURRIED_FOR: Duration = Duration::from_secs(2);

/// An append of so many entries or bytes is worth its cost, and its follower may have more to catch up on.
const FULL_ENTRIES: usize = 128;
const FULL_BYTES: usize = 128 << 10;

/// The outcome of a follower's last append.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    pub round_trip: Duration,
    /// No client waited for its answer, so new entries wait for a tick too.
    pub is_spare: bool,
}

impl Pace {
    /// The first tick that is at least half a tick away.
    pub fn tick_after(self, now: Instant) -> Instant {
        let wanted_ms = (4 * self.round_trip.as_micros() as u64).div_ceil(1000);
        let tick_nanos = wanted_ms.clamp(TICK_MS_MIN, TICK_MS_MAX).next_power_of_two() * 1_000_000;
        Instant::from_nanos((now.nanos() + tick_nanos / 2).next_multiple_of(tick_nanos))
    }
}

/// Whether an append is so long that the next one is sent at once.
pub(super) fn is_full(append: &AppendEntries) -> bool {
    let len_bytes: usize = append.entries.iter().map(|entry| entry.payload.len()).sum();
    append.entries.len() >= FULL_ENTRIES || len_bytes >= FULL_BYTES
}

/// Finds the followers of a group that no client waits for.
#[derive(Debug)]
pub struct Pacing {
    /// The last entry that each voter has acknowledged to this node.
    voters: Mutex<BTreeMap<NodeId, Option<(Term, LogIndex)>>>,
    /// No follower is spare until then, in nanoseconds.
    hurried_until: AtomicU64,
}

impl Pacing {
    /// Where entries `wait_for_disk` no follower is ever spare: any disk may be the slow one, the leader's too.
    pub fn new(wait_for_disk: bool) -> Pacing {
        let hurried_until = AtomicU64::new(if wait_for_disk { u64::MAX } else { 0 });
        Pacing { voters: Mutex::default(), hurried_until }
    }

    /// Begins anew with these voters, the leader among them.
    pub fn set_voters(&self, voters: impl IntoIterator<Item = NodeId>) {
        *self.voters.lock() = voters.into_iter().map(|voter| (voter, None)).collect();
    }

    /// Has all followers get each entry at once for a while.
    pub fn hurry(&self, now: Instant) {
        self.hurried_until.fetch_max((now + HURRIED_FOR).nanos(), Ordering::Relaxed);
    }

    /// Notes that `node` has the entries up to `last`. Returns whether no client waited for that.
    pub(super) fn note_acknowledged(&self, node: NodeId, last: LogId, now: Instant) -> bool {
        let (mut voters, last) = (self.voters.lock(), Some((last.term, last.index)));
        let quicker = voters.iter().filter(|(other, has)| **other != node && **has >= last).count();
        voters.entry(node).and_modify(|has| *has = last);
        quicker >= voters.len() / 2 && now.nanos() >= self.hurried_until.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_spare_if_a_majority_was_quicker_and_nobody_needs_it() {
        let (pacing, start) = (Pacing::new(false), Instant::from_nanos(0));
        pacing.set_voters((1..=5).map(NodeId));
        // Node 1 leads, and node 9 has no vote.
        let spare = |index, order: [u64; 5], now| {
            let last = LogId { term: Term(1), index: LogIndex(index) };
            let is_spare = |node: &u64| pacing.note_acknowledged(NodeId(*node), last, now);
            order.into_iter().filter(is_spare).collect::<Vec<_>>()
        };
        assert_eq!(spare(1, [9, 2, 3, 4, 5], start), [4, 5]);
        assert_eq!(spare(2, [5, 2, 9, 4, 3], start), [9, 4, 3]);
        pacing.hurry(start);
        assert!(spare(3, [2, 3, 4, 5, 9], start).is_empty());
        assert_eq!(spare(4, [2, 3, 4, 5, 9], start + HURRIED_FOR), [4, 5, 9]);
    }

    #[test]
    fn groups_share_their_ticks_and_none_waits_for_longer_than_12_ms() {
        for (round_trip_us, now_us, tick_us) in
            [(100, 1001, 4000), (400, 3000, 4000), (700, 1000, 4000), (90_000, 4001, 16_000)]
        {
            let pace = Pace { round_trip: Duration::from_micros(round_trip_us), is_spare: true };
            assert_eq!(pace.tick_after(Instant::from_nanos(now_us * 1000)).nanos(), tick_us * 1000);
        }
    }
}
