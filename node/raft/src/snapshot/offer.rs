//! The snapshot currently offered to members, and retention of the log entries after it.
//!
//! If those entries were purged during the transfer, the member would need another snapshot. If
//! each attempt offered a new snapshot, a member on a flaky link would keep restarting. Either way,
//! a transfer would never finish under heavy writes.
//!
//! Retention is bounded: the offer is withdrawn once the entries are larger than a new snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_store::{Export, Head};
use parking_lot::Mutex;

use crate::runtime::{Executor, Instant};

/// How long a member may be silent during a transfer, or take to request entries after it. Then
/// normal log retention applies again.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// Writers do not wait for a transfer that has not advanced for this long. Exceeds the timeout of a
/// chunk, for which a member that is installing the snapshot may be silent.
const STALLED_AFTER: Duration = Duration::from_secs(15);
/// A transfer may retain this multiple of the normal log retention, however small the pool.
const RETENTION_FACTOR: u64 = 8;

/// Returns the maximum log retention for one member. Beyond it, a snapshot is cheaper.
pub fn max_retained_bytes(pool_bytes: u64, keep_bytes: u64) -> u64 {
    pool_bytes.max(keep_bytes.saturating_mul(RETENTION_FACTOR))
}

/// The current offer and the log retention for snapshot transfers.
pub struct Offers {
    state: Mutex<State>,
    executor: Weak<Executor>,
}

#[derive(Default)]
struct State {
    /// The snapshot shared by all members and attempts.
    offer: Option<Arc<Offer>>,
    /// Log ranges retained for members that have just received a snapshot.
    places: Vec<Retained>,
}

struct Retained {
    kept: RetainedRange,
    until: Instant,
}

/// The retained log range after a snapshot.
#[derive(Clone, Copy, Debug)]
struct RetainedRange {
    behind: LogIndex,
    /// The total size of applied entries when the snapshot was made. Retention ends when that total
    /// passes `upto_bytes`.
    from_bytes: u64,
    upto_bytes: u64,
}

/// A checkpoint of the pool that is available for transfer.
pub struct Offer {
    export: Export,
    kept: RetainedRange,
    tries: Mutex<Transfers>,
    executor: Weak<Executor>,
}

struct Transfers {
    /// Members with an unfinished transfer.
    wanting: BTreeSet<NodeId>,
    in_progress: usize,
    /// Each member's furthest progress, and when it was reached.
    furthest: BTreeMap<NodeId, (u64, Instant)>,
    /// Time of creation or of the last progress report.
    last: Instant,
    has_arrived: bool,
    is_withdrawn: bool,
}

/// A guard for one transfer attempt.
pub struct TransferAttempt<'a> {
    offer: &'a Offer,
    to: NodeId,
}

impl Offers {
    /// Creates an empty set that uses `executor`'s clock.
    pub fn new(executor: &Arc<Executor>) -> Offers {
        Offers { state: Mutex::default(), executor: Arc::downgrade(executor) }
    }

    /// Returns the current offer, or creates one with `export`. `applied_bytes` counts all applied
    /// entries, and `keep_bytes` is the normal log retention.
    pub fn offer(
        &self,
        applied_bytes: u64,
        keep_bytes: u64,
        export: impl FnOnce() -> Export,
    ) -> Arc<Offer> {
        let now = now(&self.executor);
        let mut state = self.state.lock();
        state.prune(now, applied_bytes);
        if let Some(offer) = &state.offer {
            return Arc::clone(offer);
        }
        let export = export();
        let may_take = max_retained_bytes(export.head().pool_bytes(), keep_bytes);
        let kept = RetainedRange {
            behind: export.head().applied().1,
            from_bytes: applied_bytes,
            upto_bytes: applied_bytes.saturating_add(may_take),
        };
        let tries = Transfers {
            wanting: BTreeSet::new(),
            in_progress: 0,
            furthest: BTreeMap::new(),
            last: now,
            has_arrived: false,
            is_withdrawn: false,
        };
        let (tries, executor) = (Mutex::new(tries), Weak::clone(&self.executor));
        let offer = Arc::new(Offer { export, kept, tries, executor });
        state.offer = Some(Arc::clone(&offer));
        offer
    }

    /// Ends the retention for completed transfers whose next entry all members have: `matched` is the
    /// slowest one's last. From there on, they count as ordinary followers.
    pub fn release_caught_up(&self, matched: LogIndex) {
        self.state.lock().places.retain(|place| place.kept.behind >= matched);
    }

    /// Returns the index after which entries must be retained, if any.
    pub fn retain_after(&self, applied_bytes: u64) -> Option<LogIndex> {
        let mut state = self.state.lock();
        state.prune(now(&self.executor), applied_bytes);
        let offered = state.offer.iter().map(|offer| offer.kept.behind);
        state.places.iter().map(|place| place.kept.behind).chain(offered).min()
    }
}

impl Offers {
    /// Ends all retention for transfers, because the log is about to exhaust the node's RAM.
    /// Returns whether there was any.
    pub fn withdraw_for_ram(&self) -> bool {
        let mut state = self.state.lock();
        let was_retaining = state.offer.is_some() || !state.places.is_empty();
        state.places.clear();
        if let Some(offer) = state.offer.take() {
            offer.withdraw();
            tracing::warn!(
                "this node lacks the RAM to retain the writes since the snapshot at entry {}: the \
                 transfer will restart, and writes will be throttled; give the node more RAM",
                offer.kept.behind
            );
        }
        was_retaining
    }

    /// Spreads `budget_bytes` of writes over the transfer, and returns the total size of applied
    /// entries that its progress allows. Returns `None` unless a transfer advances or has just ended.
    pub fn paced_bytes(&self, budget_bytes: u64) -> Option<u64> {
        let (now, state) = (now(&self.executor), self.state.lock());
        let sending = state.offer.as_ref().and_then(|offer| {
            let (tries, chunks) = (offer.tries.lock(), offer.head().chunks().max(1));
            let advancing = tries.furthest.values().filter(|(_, at)| now < *at + STALLED_AFTER);
            let sent = advancing.map(|(steps, _)| *steps).min()?.min(chunks);
            Some(offer.kept.from_bytes.saturating_add(budget_bytes.saturating_mul(sent) / chunks))
        });
        let arrived = state.places.iter().filter(|place| now < place.until);
        arrived.map(|place| place.kept.from_bytes.saturating_add(budget_bytes)).chain(sending).min()
    }

    /// Returns when a member last made new progress with the current offer.
    pub fn last_progress(&self, node: NodeId) -> Option<Instant> {
        let state = self.state.lock();
        let tries = state.offer.as_ref()?.tries.lock();
        tries.furthest.get(&node).map(|(_, at)| *at)
    }
}

impl State {
    /// Drops offers and retention that are unneeded or over their limit.
    fn prune(&mut self, now: Instant, applied_bytes: u64) {
        self.places.retain(|place| now < place.until && applied_bytes < place.kept.upto_bytes);
        let Some(offer) = &self.offer else { return };
        let mut tries = offer.tries.lock();
        if applied_bytes >= offer.kept.upto_bytes && !tries.is_withdrawn {
            let written = applied_bytes - offer.kept.from_bytes;
            tracing::warn!(
                "{written} bytes were written during the transfer of the snapshot at entry {}: \
                 the transfer will restart",
                offer.kept.behind
            );
            tries.is_withdrawn = true;
        }
        let until = tries.last + CATCH_UP_TIMEOUT;
        tries.is_withdrawn |= now >= until;
        let is_wanted = !tries.wanting.is_empty() || tries.in_progress > 0;
        if tries.has_arrived && !is_wanted && !tries.is_withdrawn {
            self.places.push(Retained { kept: offer.kept, until });
        }
        // Keep an unsent offer only while it is referenced: at startup, openraft requests a
        // snapshot just to read its metadata.
        let is_asked_for = Arc::strong_count(offer) > 1 && !tries.has_arrived;
        if tries.is_withdrawn || !is_wanted && !is_asked_for {
            drop(tries);
            self.offer = None;
        }
    }
}

impl Offer {
    /// Returns the pool's header.
    pub fn head(&self) -> &Head {
        self.export.head()
    }

    /// Returns the exported pool.
    pub fn export(&self) -> &Export {
        &self.export
    }

    /// Starts or resumes a transfer to a member.
    pub fn begin(&self, to: NodeId) -> TransferAttempt<'_> {
        self.tries.lock().in_progress += 1;
        TransferAttempt { offer: self, to }
    }

    /// Whether the offer was withdrawn, so that transfers should stop.
    pub fn is_withdrawn(&self) -> bool {
        self.tries.lock().is_withdrawn
    }

    /// Withdraws the offer because it is unreadable.
    pub fn withdraw(&self) {
        self.tries.lock().is_withdrawn = true;
    }
}

impl TransferAttempt<'_> {
    /// Records the member's progress in `steps`, which renews the offer's timeout.
    pub fn record_progress(&self, steps: u64) {
        let now = now(&self.offer.executor);
        let mut tries = self.offer.tries.lock();
        tries.wanting.insert(self.to);
        tries.last = now;
        let furthest = tries.furthest.entry(self.to).or_insert((steps, now));
        if furthest.0 < steps {
            *furthest = (steps, now);
        }
    }

    /// Records that the member has installed the snapshot.
    pub fn arrived(&self) {
        let mut tries = self.offer.tries.lock();
        tries.wanting.remove(&self.to);
        tries.has_arrived = true;
    }
}

impl Drop for TransferAttempt<'_> {
    fn drop(&mut self) {
        self.offer.tries.lock().in_progress -= 1;
    }
}

fn now(executor: &Weak<Executor>) -> Instant {
    // If the executor is gone, so is the group, and the time does not matter.
    executor.upgrade().map_or(Instant::from_nanos(0), |executor| executor.now())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use cairn_store::{PoolOptions, Store};

    use super::*;

    /// A manual clock, the offers under test, and a pool.
    struct Fixture {
        clock: Arc<AtomicU64>,
        _executor: Arc<Executor>,
        keeping: Offers,
        store: Store,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        fn new() -> Fixture {
            let dir = tempfile::tempdir().expect("a directory");
            let options =
                PoolOptions { capacity_bytes: 16 << 20, new_hash_key: [1; 2], new_uuid: [9; 16] };
            let pool = dir.path().join("pool");
            let (store, _, _) = Store::open_file(&pool, &options).expect("a pool");
            let clock = Arc::<AtomicU64>::default();
            let executor = Executor::simulated(Arc::clone(&clock), 1);
            let keeping = Offers::new(&executor);
            Fixture { clock, _executor: executor, keeping, store, _dir: dir }
        }

        fn offer(&self, applied_bytes: u64) -> Arc<Offer> {
            self.keeping.offer(applied_bytes, 100, || self.store.export())
        }

        fn keeps(&self) -> bool {
            self.keeping.retain_after(0).is_some()
        }

        fn sleep(&self, duration: Duration) {
            self.clock.fetch_add(duration.as_nanos() as u64, Ordering::Relaxed);
        }
    }

    const SHORT: Duration = Duration::from_secs(29);
    const LONG: Duration = Duration::from_secs(31);

    #[test]
    fn the_same_pool_is_offered_until_all_who_want_it_have_it() {
        let bench = Fixture::new();
        assert!(!bench.keeps());
        let offer = bench.offer(0);
        offer.begin(NodeId(1)).record_progress(0);
        bench.sleep(SHORT);
        assert!(Arc::ptr_eq(&bench.offer(0), &offer), "for the next try");
        let (first, second) = (offer.begin(NodeId(1)), offer.begin(NodeId(2)));
        for sending in [&first, &second, &first] {
            sending.record_progress(0);
            bench.sleep(SHORT);
            assert!(Arc::ptr_eq(&bench.offer(0), &offer), "it is on its way");
        }
        first.arrived();
        drop((first, second));
        assert!(Arc::ptr_eq(&bench.offer(0), &offer), "the other has begun with it");
        let second = offer.begin(NodeId(2));
        second.record_progress(0);
        second.arrived();
        drop(second);
        bench.sleep(SHORT);
        assert!(bench.keeps(), "it will ask for the entries behind it");
        assert!(!Arc::ptr_eq(&bench.offer(0), &offer), "nobody needs that one any more");
    }

    #[test]
    fn retention_ends_once_the_member_follows_the_log() {
        let bench = Fixture::new();
        let offer = bench.offer(0);
        offer.begin(NodeId(1)).arrived();
        for (ahead, keeps) in [(0, true), (1, false)] {
            assert!(bench.keeps());
            bench.keeping.release_caught_up(LogIndex(offer.kept.behind.0 + ahead));
            assert_eq!(bench.keeps(), keeps);
        }
    }

    #[test]
    fn an_unused_offer_retains_nothing() {
        let bench = Fixture::new();
        let offer = bench.offer(0);
        assert!(bench.keeps(), "it may be about to be sent");
        drop(offer);
        assert!(!bench.keeps());
    }

    #[test]
    fn an_offer_to_a_silent_member_expires() {
        let bench = Fixture::new();
        let offer = bench.offer(0);
        offer.begin(NodeId(1)).record_progress(0);
        bench.sleep(SHORT);
        // An attempt that gets no reply.
        let sending = offer.begin(NodeId(1));
        bench.sleep(SHORT);
        assert!(!bench.keeps() && offer.is_withdrawn());
        drop(sending);
        assert!(!Arc::ptr_eq(&bench.offer(0), &offer));
        let offer = bench.offer(0);
        offer.begin(NodeId(1)).arrived();
        assert!(bench.keeps());
        bench.sleep(LONG);
        assert!(!bench.keeps());
    }

    #[test]
    fn restarts_do_not_count_as_progress() {
        let bench = Fixture::new();
        let (offer, node) = (bench.offer(0), NodeId(1));
        assert_eq!(bench.keeping.last_progress(node), None);
        let begin = || now(&offer.executor);
        for (steps, gets_further) in [(0, true), (1, true), (1, false), (0, false), (2, true)] {
            bench.sleep(SHORT);
            offer.begin(node).record_progress(steps);
            assert_eq!(bench.keeping.last_progress(node) == Some(begin()), gets_further, "{steps}");
        }
    }

    #[test]
    fn an_offer_over_the_retention_limit_is_withdrawn() {
        let bench = Fixture::new();
        let offer = bench.offer(5);
        let limit = 5 + offer.head().pool_bytes().max(800);
        let sending = offer.begin(NodeId(1));
        assert!(bench.keeping.retain_after(limit - 1).is_some() && !offer.is_withdrawn());
        assert!(bench.keeping.retain_after(limit).is_none() && offer.is_withdrawn());
        assert!(!Arc::ptr_eq(&bench.offer(limit), &offer));
        drop(sending);
        let offer = bench.offer(limit);
        offer.withdraw();
        assert!(!Arc::ptr_eq(&bench.offer(limit), &offer), "it cannot be read");
        let offer = bench.offer(0);
        offer.begin(NodeId(1)).arrived();
        assert!(bench.keeping.retain_after(limit * 2).is_none());
    }

    #[test]
    fn only_a_transfer_that_advances_paces_writes() {
        let bench = Fixture::new();
        let (offer, paced) = (bench.offer(5), || bench.keeping.paced_bytes(100));
        assert_eq!(paced(), None, "the member may refuse it");
        offer.begin(NodeId(1)).record_progress(0);
        assert_eq!(paced(), Some(5));
        bench.sleep(STALLED_AFTER);
        assert_eq!(paced(), None);
        offer.begin(NodeId(1)).record_progress(offer.head().chunks() + 3);
        assert_eq!(paced(), Some(105));
        offer.begin(NodeId(1)).arrived();
        assert!(bench.keeps());
        assert_eq!(paced(), Some(105), "the member still needs the entries");
        assert!(bench.keeping.withdraw_for_ram());
        assert_eq!(paced(), None);
        assert!(!bench.keeping.withdraw_for_ram());
    }
}
