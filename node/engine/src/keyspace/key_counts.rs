//! Live key counts: stored keys minus expired keys not yet reclaimed, which are counted one by one.

use cairn_store::{Db, View};

use super::ownership::{ALL, Units};

/// Sample size for the average TTL.
const SAMPLES: u64 = 256;
/// Maximum expired keys visited by a quick count, about a millisecond.
pub(crate) const DUE_MAX: u64 = 2000;

/// A database's key counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// Live keys.
    pub keys: u64,
    /// Live keys with a TTL.
    pub expires: u64,
    /// The scan limit was reached, so the counts include some expired keys.
    pub(crate) is_approximate: bool,
}

impl KeyCounts {
    /// Counts the keys of `db` at `now_ms` in bounded time. Expired keys hidden by corruption count
    /// as live.
    pub fn of(view: &View<'_>, db: Db, now_ms: u64) -> KeyCounts {
        KeyCounts::within(view, &ALL, db, now_ms, DUE_MAX)
    }

    /// Like [`Self::of`], but expired keys that are not in memory count as live. Replicas differ in
    /// that, so this is only for monitoring.
    pub fn estimate(view: &View<'_>, db: Db, now_ms: u64) -> KeyCounts {
        let mut counts =
            KeyCounts { keys: view.len(db), expires: view.expires(db), is_approximate: true };
        let count = || counts = KeyCounts::of(view, db, now_ms);
        counts.is_approximate |= !view.without_disk(count);
        counts
    }

    /// Counts keys, visiting at most the given number of expired ones. Keys that `units` hides
    /// count as live, so that the caller can subtract them all.
    pub(crate) fn within(
        view: &View<'_>,
        units: &Units,
        db: Db,
        now_ms: u64,
        due_max: u64,
    ) -> KeyCounts {
        let (mut due, mut visited) = (0, 0);
        let search = view.unlisted((db, 0), now_ms, &mut |found| {
            visited += u64::from(found.is_ok());
            due += u64::from(found.and_then(|it| units.is_key_visible(db, &it)).unwrap_or(false));
            visited < due_max
        });
        due += view.listed(db, now_ms).unwrap_or_default();
        let [keys, expires] = [view.len(db), view.expires(db)].map(|all| all.saturating_sub(due));
        KeyCounts { keys, expires, is_approximate: search.is_break() }
    }

    /// Estimates the average remaining TTL by sampling keys that have one and are in memory.
    pub fn mean_ttl_ms(view: &View<'_>, db: Db, now_ms: u64) -> u64 {
        let mut deadlines = Vec::new();
        view.without_disk(|| KeyCounts::sample_deadlines(view, db, &mut deadlines));
        deadlines.retain(|ms| *ms > now_ms);
        let sum: u128 = deadlines.iter().map(|ms| u128::from(ms - now_ms)).sum();
        (sum / deadlines.len().max(1) as u128) as u64
    }

    fn sample_deadlines(view: &View<'_>, db: Db, deadlines: &mut Vec<u64>) {
        let (all, listed) = (view.expires(db).max(1), view.listed(db, u64::MAX).unwrap_or(0));
        let samples = (SAMPLES.saturating_mul(listed) / all).min(listed).min(SAMPLES);
        let ranks =
            (0..samples).map(|sample| listed.saturating_mul(2 * sample + 1) / (2 * samples));
        deadlines.extend(ranks.filter_map(|rank| Some(view.expiry_entry(db, rank).ok()??.ms())));
        // Hash order gives an unbiased sample.
        let _ = view.unlisted((db, 0), u64::MAX, &mut |found| {
            deadlines.extend(found.ok().and_then(|record| record.deadline_ms()));
            deadlines.len() < SAMPLES as usize
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test::TestEngine;

    fn census(fixture: &TestEngine) -> (u64, u64, u64) {
        let (view, now_ms) = (fixture.engine.store().view(), fixture.now_ms());
        let census = KeyCounts::of(&view, Db(0), now_ms);
        (census.keys, census.expires, KeyCounts::mean_ttl_ms(&view, Db(0), now_ms))
    }

    #[test]
    fn expired_keys_are_not_counted() {
        let mut fixture = TestEngine::new();
        assert_eq!(census(&fixture), (0, 0, 0));
        fixture.check(&[("SET a 1", "+OK"), ("SET b 1 PX 10", "+OK"), ("SET c 1 PX 30", "+OK")]);
        assert_eq!(census(&fixture), (3, 2, 20));
        fixture.advance_ms(9);
        assert_eq!(census(&fixture), (3, 2, 11));
        fixture.advance_ms(1);
        assert_eq!(census(&fixture), (2, 1, 20));
        fixture.advance_ms(20);
        assert_eq!(census(&fixture), (1, 0, 0));
    }

    #[test]
    fn sampled_mean_ttl_is_accurate() {
        let mut fixture = TestEngine::new();
        for n in 1..=1000 {
            fixture.check(&[(&format!("SET key{n} x PX {}", n * 1000), "+OK")]);
        }
        let (_, expires, mean_ms) = census(&fixture);
        assert_eq!(expires, 1000);
        // The tolerance is three standard errors of the sample mean.
        assert!((450_000..=550_000).contains(&mean_ms), "{mean_ms}");
    }
}
