//! Compares the members' wall clocks, so that one bad clock does not decide when keys expire. A
//! leader whose clock has jumped uses the median for entry timestamps and reads.
//!
//! A peer's clock is stored as an offset from the local monotonic clock. It stays usable while the
//! peer is down, and is unaffected by jumps of the local wall clock.

use std::sync::atomic::{AtomicI64, Ordering};

use cairn_protocol::ids::NodeId;
use parking_lot::Mutex;

use super::runtime::Instant;

/// Maximum distance from the median at which the local clock is trusted.
const MAX_SKEW_MS: u64 = 1000;
/// Sentinel for no group time yet.
const UNKNOWN: i64 = i64::MIN;
/// Maximum number of tracked clocks; more than a group has members.
const PEERS_MAX: usize = 64;

/// The members' wall clocks, as offsets from the local monotonic clock in milliseconds.
#[derive(Debug)]
pub struct ClockSync {
    peers: Mutex<Vec<(NodeId, i64)>>,
    /// Offset of the group time: received from the leader, or the local median.
    agreed: AtomicI64,
}

impl Default for ClockSync {
    fn default() -> ClockSync {
        ClockSync { peers: Mutex::default(), agreed: AtomicI64::new(UNKNOWN) }
    }
}

impl ClockSync {
    /// On the leader: records that at `now`, `peer`'s wall clock read `peer_ms` and the local one
    /// `own_ms`.
    pub fn record_peer(&self, peer: NodeId, peer_ms: u64, own_ms: u64, now: Instant) {
        let mut peers = self.peers.lock();
        let heard = difference(peer_ms, now);
        match peers.iter().position(|(node, _)| *node == peer) {
            Some(at) => peers[at].1 = heard,
            None if peers.len() < PEERS_MAX => peers.push((peer, heard)),
            None => return,
        }
        let own = difference(own_ms, now);
        let mut all: Vec<i64> = peers.iter().map(|(_, known)| *known).chain([own]).collect();
        let last = match self.agreed.load(Ordering::Relaxed) {
            UNKNOWN => own,
            last => last,
        };
        self.agreed.store(median(&mut all, last), Ordering::Relaxed);
    }

    /// On a follower: adopts the leader's time, which this node starts from if it is elected.
    pub fn follow(&self, agreed_ms: u64, now: Instant) {
        self.agreed.store(difference(agreed_ms, now), Ordering::Relaxed);
    }

    /// Returns the group time at `now`, given the local wall time `own_ms`.
    #[inline]
    pub fn group_time_ms(&self, own_ms: u64, now: impl FnOnce() -> Instant) -> u64 {
        let agreed = self.agreed.load(Ordering::Relaxed);
        if agreed == UNKNOWN {
            return own_ms;
        }
        let agreed_ms = u64::try_from(monotonic_ms(now()).saturating_add(agreed)).unwrap_or(0);
        if own_ms.abs_diff(agreed_ms) <= MAX_SKEW_MS { own_ms } else { agreed_ms }
    }
}

fn monotonic_ms(now: Instant) -> i64 {
    i64::try_from(now.nanos() / 1_000_000).unwrap_or(i64::MAX)
}

fn difference(wall_ms: u64, now: Instant) -> i64 {
    i64::try_from(wall_ms).unwrap_or(i64::MAX).saturating_sub(monotonic_ms(now))
}

/// Returns the median. Of two middle values, picks the one nearer to `last`, since two clocks
/// cannot show which is wrong.
fn median(all: &mut [i64], last: i64) -> i64 {
    all.sort_unstable();
    let (low, high) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
    if last.abs_diff(low) <= last.abs_diff(high) { low } else { high }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const WALL_MS: u64 = 1_700_000_000_000;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    // Promise: reference/guarantees.md#expiry-and-clocks
    #[test]
    fn a_local_clock_jump_is_ignored_once_two_peers_are_known() {
        for own_ms in [WALL_MS + HOUR_MS, WALL_MS - HOUR_MS] {
            let clocks = ClockSync::default();
            assert_eq!(clocks.group_time_ms(own_ms, || at(50)), own_ms, "nobody else is known");
            clocks.record_peer(NodeId(2), WALL_MS, WALL_MS, at(50));
            clocks.record_peer(NodeId(3), WALL_MS + 20, WALL_MS, at(50));
            // The local clock jumps before the next sample.
            let agreed_ms = clocks.group_time_ms(own_ms + 70, || at(120));
            assert!(agreed_ms.abs_diff(WALL_MS + 70) <= 20, "{agreed_ms}");
            clocks.record_peer(NodeId(2), WALL_MS + 100, own_ms + 100, at(150));
            let agreed_ms = clocks.group_time_ms(own_ms + 5100, || at(5150));
            assert!(agreed_ms.abs_diff(WALL_MS + 5100) <= 20, "{agreed_ms}");
        }
    }

    // Promise: reference/guarantees.md#expiry-and-clocks
    #[test]
    fn the_local_clock_wins_over_a_peers_jump_and_small_skew() {
        let clocks = ClockSync::default();
        clocks.record_peer(NodeId(2), WALL_MS + HOUR_MS, WALL_MS, at(0));
        assert_eq!(clocks.group_time_ms(WALL_MS + 5, || at(5)), WALL_MS + 5, "one against one");
        clocks.record_peer(NodeId(3), WALL_MS + 900, WALL_MS, at(0));
        assert_eq!(clocks.group_time_ms(WALL_MS + 5, || at(5)), WALL_MS + 5);
        clocks.record_peer(NodeId(3), WALL_MS - 900, WALL_MS, at(0));
        assert_eq!(clocks.group_time_ms(WALL_MS + 5, || at(5)), WALL_MS + 5);
    }

    // Promise: reference/guarantees.md#expiry-and-clocks
    #[test]
    fn a_new_leader_with_a_bad_clock_keeps_the_previous_leaders_time() {
        let clocks = ClockSync::default();
        clocks.follow(WALL_MS, at(0));
        let own_ms = WALL_MS + HOUR_MS;
        assert_eq!(clocks.group_time_ms(own_ms + 10, || at(10)), WALL_MS + 10);
        clocks.record_peer(NodeId(2), WALL_MS + 20, own_ms + 20, at(20));
        assert_eq!(clocks.group_time_ms(own_ms + 30, || at(30)), WALL_MS + 30, "one against one");
    }

    #[test]
    fn rubbish_from_peers_stays_within_bounds() {
        let clocks = ClockSync::default();
        for node in 0..1000 {
            clocks.record_peer(NodeId(node), u64::MAX, 0, at(u64::MAX / 2_000_000));
        }
        assert!(clocks.peers.lock().len() <= PEERS_MAX);
        clocks.group_time_ms(u64::MAX, || Instant::from_nanos(u64::MAX));
    }
}
