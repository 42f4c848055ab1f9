//! A replica whose files are a copy of an earlier state.
//!
//! It may have forgotten entries that it acknowledged, so its vote could elect a leader without
//! them. It abstains until it has all that a leader has committed, or until an operator accepts it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_protocol::cluster::message::LogId;
use cairn_protocol::ids::{LogIndex, Term};
use cairn_raft::runtime::Instant;
use parking_lot::Mutex;

/// An accepted copy listens to candidates for this many election timeouts before it votes.
const LISTENING_TIMEOUTS: u32 = 5;
/// It stops waiting for the best of them after this many, since that one may have failed.
const PREFERRING_TIMEOUTS: u32 = 30;

#[derive(Debug, Default)]
pub(super) struct CopiedState {
    is_copy: AtomicBool,
    /// The first commit index that a leader has sent to the copy.
    target: Mutex<Option<u64>>,
    accepted: Mutex<Option<Accepted>>,
}

/// The first election after an operator has accepted a copy. Any majority could win it, so the copy
/// votes only for the most complete log that it hears of.
#[derive(Debug)]
struct Accepted {
    votes_from: Instant,
    prefers_until: Instant,
    best: Option<(Term, LogIndex)>,
}

impl CopiedState {
    #[inline]
    pub fn is_copy(&self) -> bool {
        self.is_copy.load(Ordering::Acquire)
    }

    pub fn set(&self, is_copy: bool) {
        *self.target.lock() = None;
        self.is_copy.store(is_copy, Ordering::Release);
    }

    /// Whether the copy has caught up, given the leader's commit index and its own. The end of its
    /// log proves nothing, since those entries may be from an older term.
    pub fn has_caught_up(&self, leader_committed: u64, committed: u64) -> bool {
        committed >= *self.target.lock().get_or_insert(leader_committed)
    }

    pub fn accept(&self, now: Instant, election_timeout: Duration) {
        *self.accepted.lock() = Some(Accepted {
            votes_from: now + election_timeout * LISTENING_TIMEOUTS,
            prefers_until: now + election_timeout * PREFERRING_TIMEOUTS,
            best: None,
        });
        self.set(false);
    }

    /// Whether to withhold the vote from a candidate whose log ends with `last`.
    pub fn abstains(&self, now: Instant, last: Option<LogId>) -> bool {
        if self.is_copy() {
            return true;
        }
        let mut accepted = self.accepted.lock();
        let Some(accepted) = accepted.as_mut().filter(|it| now < it.prefers_until) else {
            return false;
        };
        let last = last.map(|last| (last.term, last.index));
        accepted.best = accepted.best.max(last);
        now < accepted.votes_from || last < accepted.best
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_accepted_copy_votes_for_the_most_complete_log() {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        let [old, new] = [7, 9].map(|index| Some(LogId { term: Term(2), index: LogIndex(index) }));
        let state = CopiedState::default();
        state.set(true);
        assert!(state.abstains(at(0), new));
        state.accept(at(0), Duration::from_secs(1));
        assert!(state.abstains(at(1), old) && state.abstains(at(2), new));
        assert!(state.abstains(at(6), old) && !state.abstains(at(6), new));
        assert!(!state.abstains(at(31), old));
    }
}
