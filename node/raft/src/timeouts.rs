//! Timeouts scaled to the round-trip time between members.
//!
//! They do not affect safety: the lease and the vote delay after a restart are fixed
//! ([`super::consensus`]). Members with different settings only start elections at different times.
//! If the round trip exceeds the lease, the leader confirms reads with a quorum.

use std::time::Duration;

/// Round trips up to this use the base timeouts.
const BASE_RTT: Duration = Duration::from_millis(100);

/// Timeouts derived from the maximum round-trip time between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts(Duration);

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts(BASE_RTT)
    }
}

impl Timeouts {
    /// Creates the timeouts for this round-trip time.
    pub fn of(round_trip: Duration) -> Timeouts {
        Timeouts(round_trip)
    }

    /// Returns the round-trip time in excess of the base.
    fn extra_rtt(self) -> Duration {
        self.0.saturating_sub(BASE_RTT)
    }

    /// Scales the base timeout `near` of an operation that takes `round_trips` round trips.
    pub fn scale(self, near: Duration, round_trips: u32) -> Duration {
        near + self.extra_rtt() * round_trips
    }

    fn extra_rtt_ms(self) -> u64 {
        self.extra_rtt().as_millis() as u64
    }

    /// Returns the heartbeat timeout.
    pub(crate) fn heartbeat_limit_ms(self) -> u64 {
        160 + self.extra_rtt_ms()
    }

    /// Returns the minimum and maximum election timeout. After hearing from its leader, a follower
    /// grants no vote for the maximum, and campaigns a random timeout after that: by default a dead
    /// leader is detected within 620 ms. Candidates that start within half a round trip split the
    /// vote, so the range spans several round trips.
    pub fn election_ms(self) -> (u64, u64) {
        (220 + 3 * self.extra_rtt_ms(), 310 + 6 * self.extra_rtt_ms())
    }

    /// Returns the maximum election timeout.
    pub fn election(self) -> Duration {
        Duration::from_millis(self.election_ms().1)
    }

    /// Returns the minimum and maximum append timeout, excluding transfer time. If the timeout is
    /// too long, a dead member blocks log purging. If it is too short, appends to a distant member
    /// always time out.
    pub(crate) fn append(self) -> (Duration, Duration) {
        // The first attempt must last long enough for a reply.
        (
            Duration::from_millis(75) + self.extra_rtt() * 3 / 2,
            self.scale(Duration::from_millis(600), 2),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_votes_stay_unlikely_at_any_round_trip() {
        assert_eq!(Timeouts::default().election_ms(), (220, 310));
        for ms in [0, 1, 100, 110, 150, 400, 2000, 5000] {
            let timeouts = Timeouts::of(Duration::from_millis(ms));
            let (least, most) = timeouts.election_ms();
            assert!(least >= 2 * ms && most >= least + 90, "{ms} ms: {least} to {most}");
            assert!(ms <= 150 || most - least > 2 * ms, "{ms} ms: {least} to {most}");
            let limit = timeouts.heartbeat_limit_ms();
            assert!(ms < limit && limit < least, "{ms} ms: {limit} for a heartbeat");
            let (least, most) = timeouts.append();
            assert!(least < most && most.as_millis() as u64 > ms);
            assert!(ms <= 150 || least.as_millis() as u64 > ms, "{ms} ms: {least:?}");
        }
    }
}
