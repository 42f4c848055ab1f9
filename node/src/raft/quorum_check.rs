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
    speak: Duration,
    /// How long it then stays silent: enough for timeout, pre-vote and election.
    keep_still: Duration,
    /// When it became leader or sent the latest quorum-acknowledged message, in executor
    /// nanoseconds; 0 if it does not lead.
    at: AtomicU64,
}

impl QuorumCheck {
    /// Derives both periods from the election timeout.
    pub fn new(timeouts: Timeouts) -> QuorumCheck {
        let [speak, keep_still] = [2, 3].map(|times| times * timeouts.election());
        QuorumCheck { speak, keep_still, at: AtomicU64::new(0) }
    }

    /// Records whether this node leads, and the send time of the latest quorum-acknowledged
    /// message.
    pub fn note(&self, leads: bool, acked: Option<Instant>, now: impl FnOnce() -> Instant) {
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
    pub fn missed_for(&self, now: Instant) -> Option<Duration> {
        let at = self.at.load(Ordering::Relaxed);
        let unheard = now - Instant::from_nanos(at);
        (at != 0 && unheard >= self.speak).then_some(unheard)
    }

    /// Whether this node leads but has lost its quorum.
    pub fn is_missed(&self, now: Instant) -> bool {
        self.missed_for(now).is_some()
    }

    /// Whether leader messages may be sent at `now`.
    pub fn may_speak(&self, now: Instant) -> bool {
        let at = self.at.load(Ordering::Relaxed);
        let unheard = now.nanos().saturating_sub(at);
        let [speak, keep_still] = [self.speak, self.keep_still].map(|part| part.as_nanos() as u64);
        at == 0 || unheard % (speak + keep_still) < speak
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn who_is_not_answered_speaks_and_keeps_still_by_turns() {
        let heard = QuorumCheck::new(Timeouts::default());
        assert!(heard.may_speak(at(5000)), "no leader: nothing is held back");
        heard.note(true, None, || at(10_000));
        let [speak, keep_still] =
            [heard.speak, heard.keep_still].map(|part| part.as_millis() as u64);
        let mut turn = 10_000;
        for _ in 0..3 {
            assert!(heard.may_speak(at(turn)) && heard.may_speak(at(turn + speak - 1)));
            turn += speak;
            assert!(!heard.may_speak(at(turn)) && !heard.may_speak(at(turn + keep_still - 1)));
            assert!(heard.is_missed(at(turn)));
            turn += keep_still;
        }
        heard.note(true, Some(at(turn)), || at(turn + 50));
        assert!(heard.may_speak(at(turn + speak - 1)) && !heard.may_speak(at(turn + speak)));
        assert!(!heard.is_missed(at(turn + speak - 1)));
        heard.note(false, Some(at(turn)), || at(turn + speak));
        assert!(heard.may_speak(at(turn + speak)));
    }

    #[test]
    fn answers_of_an_earlier_term_do_not_make_a_new_leader_unheard() {
        let heard = QuorumCheck::new(Timeouts::default());
        heard.note(true, Some(at(1)), || at(9000));
        assert!(heard.may_speak(at(9001)));
        heard.note(true, Some(at(1)), || at(9100));
        assert!(heard.may_speak(at(9101)));
    }
}
