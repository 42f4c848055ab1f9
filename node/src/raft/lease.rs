//! Who leads, and until when its leader may answer reads by itself: what every read looks at, kept
//! where that costs a load or two.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_protocol::ids::{NodeId, Term};
use parking_lot::Mutex;

use super::runtime::Instant;

/// Who has heard nothing for so long was cut off, or has not followed.
const SILENT: Duration = Duration::from_secs(1);
/// For so long after that a leader's word may be an old one, which was on its way when the member stood still.
const OLD_WORDS: Duration = Duration::from_millis(300);
/// The wait for one word counts as so much of that at most: a member that gets no processor reads old words slowly.
const WORD_GAP_MAX: Duration = Duration::from_millis(100);

/// A leader's right to answer reads by itself, of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    term: u64,
}

/// What a follower heard from its leader.
#[derive(Debug, Default)]
struct Told {
    /// When last.
    last: Option<Instant>,
    /// When it had applied all that the leader had told it to be agreed by then.
    fresh: Option<Instant>,
    /// Up to where a leader had all agreed that there was before it led.
    whole: Option<u64>,
    /// What was agreed at a later moment, which it may not have applied yet.
    next: Option<(Instant, u64)>,
    /// The most that was said to be agreed. A message that was held up on its way says less.
    agreed_max: u64,
    /// Since when it has not been silent for long.
    back: Option<Instant>,
}

impl Told {
    /// At `now` the leader said that all up to `agreed` is; applied is all up to `applied`.
    fn note(&mut self, now: Instant, agreed: u64, applied: u64) {
        self.apply(applied);
        let heard = self.last.replace(now).filter(|last| now - *last <= SILENT);
        self.back = Some(match heard.zip(self.back) {
            Some((last, back)) if last >= back + OLD_WORDS => back,
            Some((last, back)) => back + (now - last).saturating_sub(WORD_GAP_MAX),
            None => now,
        });
        self.agreed_max = self.agreed_max.max(agreed);
        if self.next.is_none() {
            self.next = Some((now, self.agreed_max));
        }
        self.apply(applied);
    }

    fn apply(&mut self, applied: u64) {
        if let Some((at, _)) = self.next.take_if(|(_, agreed)| *agreed <= applied) {
            self.fresh = Some(at);
        }
    }
}

/// The last look at a group's openraft.
#[derive(Debug, Default)]
pub struct LeaderView {
    alone: AtomicBool,
    /// No lease is used.
    without_lease: AtomicBool,
    leads: AtomicBool,
    /// Nanoseconds of the executor's clock since when it does; 0: it does not.
    leads_since: AtomicU64,
    /// Nothing that this node has answered before, nor an earlier run of it, is newer than what it has.
    caught_up: AtomicBool,
    /// 0: not known.
    leader: AtomicU64,
    term: AtomicU64,
    /// Nanoseconds of the executor's clock; 0: there is no lease.
    lease_until: AtomicU64,
    /// What this node heard from the leader that it follows.
    told: Mutex<Told>,
    /// Nanoseconds of the executor's clock since when nobody leads; 0: somebody does.
    unled_since: AtomicU64,
    /// The term in which leadership was handed over, or is being: it has no lease any more.
    handed_over: Mutex<Option<u64>>,
}

impl LeaderView {
    /// There is nobody else, and never will be under this view.
    pub fn lead_for_ever(&self) {
        self.alone.store(true, Ordering::Release);
        self.leads.store(true, Ordering::Release);
    }

    /// Whether leases may be used. To be said before the first [`LeaderView::note`].
    pub fn allow_lease(&self, allowed: bool) {
        self.without_lease.store(!allowed, Ordering::Release);
    }

    /// Takes note of who leads which term, and of this node's lease.
    pub fn note(&self, leads: bool, leader: Option<NodeId>, term: u64, until: Option<Instant>) {
        let handed_over = self.handed_over.lock();
        let allowed = *handed_over != Some(term) && !self.without_lease.load(Ordering::Acquire);
        let until = until.filter(|_| allowed);
        // The lease goes before its term does, and comes after it.
        if self.term.load(Ordering::Relaxed) != term || until.is_none() {
            self.lease_until.store(0, Ordering::SeqCst);
        }
        self.term.store(term, Ordering::SeqCst);
        self.lease_until.store(until.map_or(0, Instant::nanos), Ordering::SeqCst);
        self.leader.store(leader.map_or(0, |leader| leader.0), Ordering::Release);
        self.leads.store(leads, Ordering::Release);
    }

    /// Gives up this term's lease for good.
    pub fn hand_over(&self) {
        let mut handed_over = self.handed_over.lock();
        *handed_over = Some(self.term.load(Ordering::SeqCst));
        self.lease_until.store(0, Ordering::SeqCst);
    }

    /// Whether there is nobody else.
    #[inline]
    pub fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    /// Whether this node leads.
    #[inline]
    pub fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }

    /// The term it was in at that look.
    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::SeqCst))
    }

    /// Who leads, if that is known.
    pub fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.leader.load(Ordering::Acquire))).filter(|leader| leader.0 != 0)
    }

    /// Takes note that the leader was heard at `now`, which says that all up to `agreed` is agreed, and
    /// whether that `is_whole`: something of its own term is, and with it all that ever was; applied is
    /// all up to `applied`.
    pub fn hear(&self, now: Instant, agreed: u64, is_whole: bool, applied: u64) {
        let mut told = self.told.lock();
        told.note(now, agreed, applied);
        if !self.has_caught_up() {
            told.whole = told.whole.or(is_whole.then_some(agreed));
            if told.whole.is_some_and(|whole| whole <= applied) {
                self.note_caught_up();
            }
        }
    }

    /// Takes note that this node has applied all that was ever agreed before some moment of this run.
    pub fn note_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Whether it has. Until then what it has may be older than what it answered before it was started.
    #[inline]
    pub fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// For how long this node has led, if it does.
    pub fn led_for(&self, now: Instant) -> Option<Duration> {
        let since = self.leads_since.load(Ordering::Relaxed);
        (since != 0).then(|| now - Instant::from_nanos(since))
    }

    /// Takes note that it leads at `now`, or does not.
    pub fn note_leading(&self, leads: bool, now: impl FnOnce() -> Instant) {
        match (leads, self.leads_since.load(Ordering::Relaxed)) {
            (true, 0) => self.leads_since.store(now().nanos(), Ordering::Relaxed),
            (false, 1..) => self.leads_since.store(0, Ordering::Relaxed),
            _ => {}
        }
    }

    /// How long ago the leader was heard. None: never.
    pub fn heard_ago(&self, now: Instant) -> Option<Duration> {
        self.told.lock().last.map(|at| now - at)
    }

    /// How long ago the leader was heard, and how old at most what is applied is, which is all up to
    /// `applied`. None: it was never heard, or never all applied.
    pub fn silence(&self, now: Instant, applied: u64) -> (Option<Duration>, Option<Duration>) {
        let mut told = self.told.lock();
        told.apply(applied);
        (told.last.map(|at| now - at), told.fresh.map(|at| now - at))
    }

    /// Whether what is applied here, all up to `applied`, was all that is agreed a moment ago.
    pub fn is_in_step(&self, now: Instant, applied: u64) -> bool {
        let mut told = self.told.lock();
        told.apply(applied);
        let Some((fresh, back)) = told.fresh.zip(told.back) else { return false };
        now - fresh <= SILENT && fresh >= back + OLD_WORDS
    }

    /// Takes note of whether anybody leads at `now`, with a majority behind it.
    pub fn note_led(&self, is_led: bool, now: Instant) {
        let since = self.unled_since.load(Ordering::Relaxed);
        let since = match (is_led, since) {
            (true, _) => 0,
            (false, 0) => now.nanos(),
            (false, since) => since,
        };
        self.unled_since.store(since, Ordering::Relaxed);
    }

    /// For how long nobody has led.
    pub fn unled_for(&self, now: Instant) -> Duration {
        match self.unled_since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => now - Instant::from_nanos(since),
        }
    }

    /// For how long the lease lasts from `now` on, unless it is renewed.
    pub fn lease_left(&self, now: Instant) -> Duration {
        let until = Instant::from_nanos(self.lease_until.load(Ordering::SeqCst));
        until - now
    }

    /// The lease, if there is one at the moment `now` gives.
    #[inline]
    pub fn lease(&self, now: impl FnOnce() -> Instant) -> Option<Lease> {
        if self.is_alone() {
            return Some(Lease { term: 0 });
        }
        let term = self.term.load(Ordering::SeqCst);
        let until = self.lease_until.load(Ordering::SeqCst);
        // The term again: a lease of another one may have come between the two loads.
        let holds = until != 0 && now().nanos() < until && self.term.load(Ordering::SeqCst) == term;
        holds.then_some(Lease { term })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_comes_late_does_not_make_a_follower_fresh() {
        let mut told = Told::default();
        for (at, agreed, applied) in [(1, 5, 0), (2, 9, 0), (3, 6, 7)] {
            told.note(Instant::from_nanos(at), agreed, applied);
        }
        assert_eq!(told.fresh, Some(Instant::from_nanos(1)));
    }

    fn at(nanos: u64) -> impl FnOnce() -> Instant {
        move || Instant::from_nanos(nanos)
    }

    // Promise: consistency.md#reads
    #[test]
    fn a_lease_ends_by_time_term_and_handing_over() {
        let view = LeaderView::default();
        assert_eq!(view.lease(at(1)), None);
        view.note(true, Some(NodeId(3)), 7, Some(Instant::from_nanos(100)));
        let lease = view.lease(at(99)).expect("a lease");
        assert_eq!(view.lease(at(100)), None);
        view.note(true, Some(NodeId(3)), 8, Some(Instant::from_nanos(200)));
        assert_ne!(view.lease(at(99)), Some(lease), "another term's");
        view.hand_over();
        assert_eq!(view.lease(at(99)), None);
        view.note(true, Some(NodeId(3)), 8, Some(Instant::from_nanos(300)));
        assert_eq!(view.lease(at(99)), None, "never again in that term");
        view.note(true, Some(NodeId(3)), 9, Some(Instant::from_nanos(400)));
        assert!(view.lease(at(99)).is_some());
        view.note(false, None, 9, None);
        assert_eq!((view.lease(at(99)), view.leader(), view.leads()), (None, None, false));
    }

    #[test]
    fn what_is_applied_is_as_old_as_the_word_that_it_is_all() {
        let view = LeaderView::default();
        let at = Instant::from_nanos;
        let ago = |nanos| Some(Duration::from_nanos(nanos));
        assert_eq!(view.silence(at(5), 9), (None, None));
        view.hear(at(10), 7, false, 7);
        assert_eq!(view.silence(at(15), 7), (ago(5), ago(5)));
        view.hear(at(20), 9, false, 7);
        view.hear(at(30), 10, true, 8);
        assert!(!view.has_caught_up());
        assert_eq!(view.silence(at(40), 8), (ago(10), ago(30)), "two of three are not applied");
        assert_eq!(view.silence(at(40), 9), (ago(10), ago(20)));
        view.hear(at(50), 10, false, 10);
        assert!(view.has_caught_up());
        assert_eq!(view.silence(at(60), 10), (ago(10), ago(10)));
    }

    #[test]
    fn who_was_cut_off_is_in_step_once_it_has_what_was_agreed_since() {
        let (view, at) = (LeaderView::default(), |ms: u64| Instant::from_nanos(ms * 1_000_000));
        view.hear(at(100), 7, true, 7);
        assert!(!view.is_in_step(at(100), 7), "it may have been on its way for long");
        [200, 300, 400].into_iter().for_each(|ms| view.hear(at(ms), 7, true, 7));
        assert!(view.is_in_step(at(400), 7) && view.is_in_step(at(1400), 7));
        assert!(!view.is_in_step(at(1401), 7), "nothing is heard");
        view.hear(at(9000), 8, true, 8);
        assert!(!view.is_in_step(at(9000), 8), "an old word");
        view.hear(at(9400), 8, true, 8);
        assert!(!view.is_in_step(at(9400), 8), "another, which a starved member reads late");
        view.hear(at(9450), 50, true, 8);
        view.hear(at(9500), 60, true, 8);
        assert!(!view.is_in_step(at(9600), 49));
        assert!(!view.is_in_step(at(9600), 50), "that was agreed soon after it came back");
        view.hear(at(9700), 60, true, 60);
        assert!(view.is_in_step(at(9700), 60));
    }

    #[test]
    fn nobody_has_led_since_that_was_first_seen() {
        let (view, at) = (LeaderView::default(), Instant::from_nanos);
        assert_eq!(view.unled_for(at(50)), Duration::ZERO);
        view.note_led(false, at(10));
        view.note_led(false, at(20));
        assert_eq!(view.unled_for(at(50)), Duration::from_nanos(40));
        view.note_led(true, at(30));
        assert_eq!(view.unled_for(at(50)), Duration::ZERO);
    }

    #[test]
    fn who_may_not_use_leases_has_none() {
        let view = LeaderView::default();
        view.allow_lease(false);
        view.note(true, Some(NodeId(3)), 7, Some(Instant::from_nanos(100)));
        assert_eq!((view.lease(at(1)), view.leads()), (None, true));
    }
}
