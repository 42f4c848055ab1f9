//! CheckQuorum (Ongaro, "Consensus: Bridging Theory and Practice", section 6.2). A leader that can
//! send but not receive would prevent elections forever. So a leader without replies from a
//! majority goes silent long enough for an election, then tries again.
//!
//! It does not step down, which openraft does not support. openraft's alternative only suppresses
//! heartbeats, and keeps resending unacknowledged entries.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::runtime::Instant;
use super::timeouts::Timeouts;

/// Tracks when a quorum last acknowledged the leader.
#[derive(Debug)]
pub struct QuorumCheck {
    /// How long a leader keeps sending without a quorum: two election timeouts.
    send_for: Duration,
    /// How long it then stays silent: enough for timeout, pre-vote and election.
    silent_for: Duration,
    /// When it became leader or sent the latest quorum-acknowledged message, in executor
    /// nanoseconds; 0 if it does not lead.
    at: AtomicU64,
}

impl QuorumCheck {
    /// Derives both periods from the election timeout.
    pub fn new(timeouts: Timeouts) -> QuorumCheck {
        let [send_for, silent_for] = [2, 3].map(|times| times * timeouts.election());
        QuorumCheck { send_for, silent_for, at: AtomicU64::new(0) }
    }

    /// Records whether this node leads, and the send time of the latest quorum-acknowledged
    /// message.
    pub fn update(&self, leads: bool, acked: Option<Instant>, now: impl FnOnce() -> Instant) {
        let was = self.at.load(Ordering::Relaxed);
        let at = match (leads, was) {
            (false, _) => 0,
            (true, 0) => now().nanos(),
            (true, was) => was.max(acked.map_or(0, Instant::nanos)),
        };
        self.at.store(at, Ordering::Relaxed);
    }

    /// Returns the time since the last quorum, if this node leads and that is at least two election
    /// timeouts.
    pub fn quorum_lost_for(&self, now: Instant) -> Option<Duration> {
        let at = self.at.load(Ordering::Relaxed);
        let unheard = now - Instant::from_nanos(at);
        (at != 0 && unheard >= self.send_for).then_some(unheard)
    }

    /// Whether this node leads but has lost its quorum.
    pub fn has_lost_quorum(&self, now: Instant) -> bool {
        self.quorum_lost_for(now).is_some()
    }

    /// Whether leader messages may be sent at `now`.
    pub fn may_send(&self, now: Instant) -> bool {
        let at = self.at.load(Ordering::Relaxed);
        let unheard = now.nanos().saturating_sub(at);
        let [send_for, silent_for] =
            [self.send_for, self.silent_for].map(|part| part.as_nanos() as u64);
        at == 0 || unheard % (send_for + silent_for) < send_for
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn a_leader_without_quorum_alternates_sending_and_silence() {
        let heard = QuorumCheck::new(Timeouts::default());
        assert!(heard.may_send(at(5000)), "no leader: nothing is held back");
        heard.update(true, None, || at(10_000));
        let [send_for, silent_for] =
            [heard.send_for, heard.silent_for].map(|part| part.as_millis() as u64);
        let mut turn = 10_000;
        for _ in 0..3 {
            assert!(heard.may_send(at(turn)) && heard.may_send(at(turn + send_for - 1)));
            turn += send_for;
            assert!(!heard.may_send(at(turn)) && !heard.may_send(at(turn + silent_for - 1)));
            assert!(heard.has_lost_quorum(at(turn)));
            turn += silent_for;
        }
        heard.update(true, Some(at(turn)), || at(turn + 50));
        assert!(heard.may_send(at(turn + send_for - 1)) && !heard.may_send(at(turn + send_for)));
        assert!(!heard.has_lost_quorum(at(turn + send_for - 1)));
        heard.update(false, Some(at(turn)), || at(turn + send_for));
        assert!(heard.may_send(at(turn + send_for)));
    }

    #[test]
    fn acks_from_an_earlier_term_do_not_silence_a_new_leader() {
        let heard = QuorumCheck::new(Timeouts::default());
        heard.update(true, Some(at(1)), || at(9000));
        assert!(heard.may_send(at(9001)));
        heard.update(true, Some(at(1)), || at(9100));
        assert!(heard.may_send(at(9101)));
    }
}
