//! Leadership and the leader's read lease, cached in atomics because every read checks them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_protocol::ids::{NodeId, Term};
use parking_lot::Mutex;

use super::runtime::Instant;

/// A follower that has heard nothing for this long is partitioned or has stalled.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// For this long after a silence, the leader's messages may be old ones that queued up during it.
const BACKLOG_WINDOW: Duration = Duration::from_millis(300);
/// Each gap between two messages uses up at most this much of `BACKLOG_WINDOW`, because a
/// CPU-starved member reads its backlog slowly.
const MAX_MESSAGE_GAP: Duration = Duration::from_millis(100);

/// A leader's right to serve reads locally, valid for one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    term: u64,
}

/// A follower's record of its leader's messages.
#[derive(Debug, Default)]
struct LeaderContact {
    /// Time of the last message.
    last: Option<Instant>,
    /// Time of the latest message whose commit index is known to be applied.
    fresh: Option<Instant>,
    /// A commit index that covers all entries of earlier terms.
    whole: Option<u64>,
    /// Time and commit index of a message after `fresh`. It replaces `fresh` once that index is
    /// applied.
    next: Option<(Instant, u64)>,
    /// The highest commit index received. A delayed message carries a lower one.
    committed_max: u64,
    /// When contact resumed after the last long silence.
    back: Option<Instant>,
}

impl LeaderContact {
    /// Records the leader's commit index `agreed` at `now`, with the local index `applied`.
    fn record(&mut self, now: Instant, agreed: u64, applied: u64) {
        self.apply(applied);
        let heard = self.last.replace(now).filter(|last| now - *last <= SILENCE_TIMEOUT);
        self.back = Some(match heard.zip(self.back) {
            Some((last, back)) if last >= back + BACKLOG_WINDOW => back,
            Some((last, back)) => back + (now - last).saturating_sub(MAX_MESSAGE_GAP),
            None => now,
        });
        self.committed_max = self.committed_max.max(agreed);
        if self.next.is_none() {
            self.next = Some((now, self.committed_max));
        }
        self.apply(applied);
    }

    fn apply(&mut self, applied: u64) {
        if let Some((at, _)) = self.next.take_if(|(_, agreed)| *agreed <= applied) {
            self.fresh = Some(at);
        }
    }
}

/// A cached view of a group's leadership.
#[derive(Debug, Default)]
pub struct LeaderView {
    alone: AtomicBool,
    /// Whether lease reads are disabled.
    without_lease: AtomicBool,
    leads: AtomicBool,
    /// When this node became leader, in executor nanoseconds; 0 if it does not lead.
    leads_since: AtomicU64,
    /// Whether the local state reflects everything that this node has told clients, even before a
    /// restart.
    caught_up: AtomicBool,
    /// The leader's node id; 0 if unknown.
    leader: AtomicU64,
    term: AtomicU64,
    /// The lease's expiry time, in executor nanoseconds; 0 without a lease.
    lease_until: AtomicU64,
    /// Contact with the current leader.
    leader_contact: Mutex<LeaderContact>,
    /// When the group lost its leader, in executor nanoseconds; 0 if it has one.
    leaderless_since: AtomicU64,
    /// The term in which a leadership transfer started. That term has no lease any more.
    transfer_term: Mutex<Option<u64>>,
}

impl LeaderView {
    /// Marks this node as the permanent leader of a standalone group.
    pub fn set_standalone(&self) {
        self.alone.store(true, Ordering::Release);
        self.leads.store(true, Ordering::Release);
    }

    /// Enables or disables leases that depend on the clock. Call before the first
    /// [`LeaderView::update`].
    pub fn allow_lease(&self, allowed: bool) {
        self.without_lease.store(!allowed, Ordering::Release);
    }

    /// Whether a lease may depend on the clock.
    pub fn allows_lease(&self) -> bool {
        !self.without_lease.load(Ordering::Acquire)
    }

    /// Records the leader, the term and this node's lease expiry.
    pub fn update(&self, leads: bool, leader: Option<NodeId>, term: u64, until: Option<Instant>) {
        let transfer_term = self.transfer_term.lock();
        let until = until.filter(|_| *transfer_term != Some(term));
        // Clear the old lease before changing the term, and set the new one afterwards.
        if self.term.load(Ordering::Relaxed) != term || until.is_none() {
            self.lease_until.store(0, Ordering::SeqCst);
        }
        self.term.store(term, Ordering::SeqCst);
        self.lease_until.store(until.map_or(0, Instant::nanos), Ordering::SeqCst);
        self.leader.store(leader.map_or(0, |leader| leader.0), Ordering::Release);
        self.leads.store(leads, Ordering::Release);
    }

    /// Revokes the lease for the rest of this term.
    pub fn revoke_lease(&self) {
        let mut transfer_term = self.transfer_term.lock();
        *transfer_term = Some(self.term.load(Ordering::SeqCst));
        self.lease_until.store(0, Ordering::SeqCst);
    }

    /// Whether the group is standalone.
    #[inline]
    pub fn is_standalone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    /// Whether this node leads.
    #[inline]
    pub fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }

    /// The term at the last update.
    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::SeqCst))
    }

    /// The leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.leader.load(Ordering::Acquire))).filter(|leader| leader.0 != 0)
    }

    /// Records a message from the leader with commit index `agreed`. `is_whole` means that this
    /// index is in the leader's own term, and so covers all earlier commits. `applied` is the local
    /// applied index.
    pub fn on_leader_message(&self, now: Instant, agreed: u64, is_whole: bool, applied: u64) {
        let mut leader_contact = self.leader_contact.lock();
        leader_contact.record(now, agreed, applied);
        if !self.has_caught_up() {
            leader_contact.whole = leader_contact.whole.or(is_whole.then_some(agreed));
            if leader_contact.whole.is_some_and(|whole| whole <= applied) {
                self.mark_caught_up();
            }
        }
    }

    /// Records that this node has applied up to a commit index that was current after it started.
    pub fn mark_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Whether this node has caught up since its start. Until then its state may be older than
    /// replies it sent before the restart.
    #[inline]
    pub fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// Returns how long this node has been the leader, or `None` if it is not.
    pub fn led_for(&self, now: Instant) -> Option<Duration> {
        let since = self.leads_since.load(Ordering::Relaxed);
        (since != 0).then(|| now - Instant::from_nanos(since))
    }

    /// Records whether this node leads at `now`.
    pub fn set_leading(&self, leads: bool, now: impl FnOnce() -> Instant) {
        match (leads, self.leads_since.load(Ordering::Relaxed)) {
            (true, 0) => self.leads_since.store(now().nanos(), Ordering::Relaxed),
            (false, 1..) => self.leads_since.store(0, Ordering::Relaxed),
            _ => {}
        }
    }

    /// Returns when the leader's messages began, or last resumed after a long silence.
    pub fn reconnected_at(&self) -> Option<Instant> {
        self.leader_contact.lock().back
    }

    /// Returns the time since the leader's last message, if any.
    pub fn heard_ago(&self, now: Instant) -> Option<Duration> {
        self.leader_contact.lock().last.map(|at| now - at)
    }

    /// Returns the time since the leader's last message (`None` if there was none), and the maximum
    /// staleness of the state at `applied` (`None` if this follower never caught up).
    pub fn silence(&self, now: Instant, applied: u64) -> (Option<Duration>, Option<Duration>) {
        let mut leader_contact = self.leader_contact.lock();
        leader_contact.apply(applied);
        (leader_contact.last.map(|at| now - at), leader_contact.fresh.map(|at| now - at))
    }

    /// Whether the state at `applied` recently matched the leader's commit index.
    pub fn is_in_sync(&self, now: Instant, applied: u64) -> bool {
        let mut leader_contact = self.leader_contact.lock();
        leader_contact.apply(applied);
        let Some((fresh, back)) = leader_contact.fresh.zip(leader_contact.back) else {
            return false;
        };
        now - fresh <= SILENCE_TIMEOUT && fresh >= back + BACKLOG_WINDOW
    }

    /// Records whether the group has a leader with a quorum at `now`.
    pub fn set_has_leader(&self, is_led: bool, now: Instant) {
        let since = self.leaderless_since.load(Ordering::Relaxed);
        let since = match (is_led, since) {
            (true, _) => 0,
            (false, 0) => now.nanos(),
            (false, since) => since,
        };
        self.leaderless_since.store(since, Ordering::Relaxed);
    }

    /// Returns how long the group has had no leader.
    pub fn leaderless_for(&self, now: Instant) -> Duration {
        match self.leaderless_since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => now - Instant::from_nanos(since),
        }
    }

    /// Returns the lease's remaining duration at `now`.
    pub fn lease_left(&self, now: Instant) -> Duration {
        let until = Instant::from_nanos(self.lease_until.load(Ordering::SeqCst));
        until - now
    }

    /// Returns the lease if it is valid at `now()`.
    #[inline]
    pub fn lease(&self, now: impl FnOnce() -> Instant) -> Option<Lease> {
        if self.is_standalone() {
            return Some(Lease { term: 0 });
        }
        let term = self.term.load(Ordering::SeqCst);
        let until = self.lease_until.load(Ordering::SeqCst);
        // Recheck the term: another term's lease may have been stored between the two loads.
        let holds = until != 0 && now().nanos() < until && self.term.load(Ordering::SeqCst) == term;
        holds.then_some(Lease { term })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_comes_late_does_not_make_a_follower_fresh() {
        let mut leader_contact = LeaderContact::default();
        for (at, agreed, applied) in [(1, 5, 0), (2, 9, 0), (3, 6, 7)] {
            leader_contact.record(Instant::from_nanos(at), agreed, applied);
        }
        assert_eq!(leader_contact.fresh, Some(Instant::from_nanos(1)));
    }

    fn at(nanos: u64) -> impl FnOnce() -> Instant {
        move || Instant::from_nanos(nanos)
    }

    // Promise: reference/guarantees.md#reads
    #[test]
    fn a_lease_ends_by_time_term_and_handing_over() {
        let view = LeaderView::default();
        assert_eq!(view.lease(at(1)), None);
        view.update(true, Some(NodeId(3)), 7, Some(Instant::from_nanos(100)));
        let lease = view.lease(at(99)).expect("a lease");
        assert_eq!(view.lease(at(100)), None);
        view.update(true, Some(NodeId(3)), 8, Some(Instant::from_nanos(200)));
        assert_ne!(view.lease(at(99)), Some(lease), "another term's");
        view.revoke_lease();
        assert_eq!(view.lease(at(99)), None);
        view.update(true, Some(NodeId(3)), 8, Some(Instant::from_nanos(300)));
        assert_eq!(view.lease(at(99)), None, "never again in that term");
        view.update(true, Some(NodeId(3)), 9, Some(Instant::from_nanos(400)));
        assert!(view.lease(at(99)).is_some());
        view.update(false, None, 9, None);
        assert_eq!((view.lease(at(99)), view.leader(), view.leads()), (None, None, false));
    }

    #[test]
    fn staleness_dates_from_the_last_applied_commit_index() {
        let view = LeaderView::default();
        let at = Instant::from_nanos;
        let ago = |nanos| Some(Duration::from_nanos(nanos));
        assert_eq!(view.silence(at(5), 9), (None, None));
        view.on_leader_message(at(10), 7, false, 7);
        assert_eq!(view.silence(at(15), 7), (ago(5), ago(5)));
        view.on_leader_message(at(20), 9, false, 7);
        view.on_leader_message(at(30), 10, true, 8);
        assert!(!view.has_caught_up());
        assert_eq!(view.silence(at(40), 8), (ago(10), ago(30)), "two of three are not applied");
        assert_eq!(view.silence(at(40), 9), (ago(10), ago(20)));
        view.on_leader_message(at(50), 10, false, 10);
        assert!(view.has_caught_up());
        assert_eq!(view.silence(at(60), 10), (ago(10), ago(10)));
    }

    #[test]
    fn a_partitioned_follower_is_in_sync_after_applying_recent_commits() {
        let (view, at) = (LeaderView::default(), |ms: u64| Instant::from_nanos(ms * 1_000_000));
        view.on_leader_message(at(100), 7, true, 7);
        assert!(!view.is_in_sync(at(100), 7), "it may have been on its way for long");
        [200, 300, 400].into_iter().for_each(|ms| view.on_leader_message(at(ms), 7, true, 7));
        assert!(view.is_in_sync(at(400), 7) && view.is_in_sync(at(1400), 7));
        assert!(!view.is_in_sync(at(1401), 7), "nothing is heard");
        view.on_leader_message(at(9000), 8, true, 8);
        assert!(!view.is_in_sync(at(9000), 8), "an old word");
        view.on_leader_message(at(9400), 8, true, 8);
        assert!(!view.is_in_sync(at(9400), 8), "another, which a starved member reads late");
        view.on_leader_message(at(9450), 50, true, 8);
        view.on_leader_message(at(9500), 60, true, 8);
        assert!(!view.is_in_sync(at(9600), 49));
        assert!(!view.is_in_sync(at(9600), 50), "that was agreed soon after it came back");
        view.on_leader_message(at(9700), 60, true, 60);
        assert!(view.is_in_sync(at(9700), 60));
    }

    #[test]
    fn leaderless_time_counts_from_first_detection() {
        let (view, at) = (LeaderView::default(), Instant::from_nanos);
        assert_eq!(view.leaderless_for(at(50)), Duration::ZERO);
        view.set_has_leader(false, at(10));
        view.set_has_leader(false, at(20));
        assert_eq!(view.leaderless_for(at(50)), Duration::from_nanos(40));
        view.set_has_leader(true, at(30));
        assert_eq!(view.leaderless_for(at(50)), Duration::ZERO);
    }
}
