use super::*;
use crate::base::seeded_rng::mix;
use crate::commands::test::TestEngine;

const START_MS: u64 = 1_700_000_000_000;

/// Builds a table in which each key `n` below `keys` was accessed at `START_MS + n`.
fn with_keys(buckets: usize, keys: u64) -> Recency {
    let recency = Recency::default().successor(Cells::new(1 + buckets), START_MS).unwrap();
    (0..keys).for_each(|n| recency.touch(mix(n), START_MS + n));
    recency
}

/// Counts the keys whose access time is exact.
fn known(recency: &Recency, keys: u64) -> u64 {
    let idle_ms = |n: u64| recency.idle_ms(mix(n), START_MS + keys);
    (0..keys).filter(|n| idle_ms(*n) == keys - n).count() as u64
}

#[test]
fn idle_time_counts_from_the_last_use_or_from_the_start() {
    let (recency, [one, other]) = (Recency::default(), [1, 2].map(mix));
    assert_eq!(recency.idle_seconds(one, START_MS), 0);
    assert_eq!(recency.idle_seconds(one, START_MS + 5_000), 5);
    recency.touch(one, START_MS + 5_000);
    assert_eq!(recency.idle_seconds(one, START_MS + 5_999), 0);
    assert_eq!(recency.idle_seconds(one, START_MS + 12_000), 7);
    assert_eq!(recency.idle_seconds(other, START_MS + 12_000), 12);
}

#[test]
fn times_wrap() {
    let (recency, wrap_ms) = (Recency::default(), 100 << 34);
    recency.touch(1, wrap_ms - 2_000);
    assert_eq!(recency.idle_seconds(1, wrap_ms + 3_000), 5);
}

#[test]
fn future_access_counts_as_current() {
    let recency = Recency::default();
    recency.touch(1, START_MS + 3_600_000);
    assert_eq!(recency.idle_seconds(1, START_MS), 0);
    assert_eq!(recency.frequency(1, START_MS), USES_INITIAL);
    recency.clear();
    assert_eq!(recency.idle_seconds(1, START_MS), 0);
    assert_eq!(recency.idle_seconds(1, START_MS + 5_000), 5);
}

#[test]
fn frequency_rises_with_use_and_falls_with_time() {
    let recency = Recency::default();
    recency.set_policy(RecencyPolicy::Frequency);
    assert_eq!(recency.frequency(1, START_MS), USES_INITIAL);
    for n in 0..10_000 {
        recency.touch(1, START_MS + n);
    }
    let busy = recency.frequency(1, START_MS + 10_000);
    assert!((20..200).contains(&busy), "{busy}");
    assert_eq!(recency.frequency(1, START_MS + 10_000 + 3 * 60_000), busy - 3);
    assert_eq!(recency.frequency(1, START_MS + 1_000 * 60_000), 0);
}

#[test]
#[ignore = "slow"]
fn a_flood_of_new_keys_does_not_wipe_out_what_was_used_often() {
    for policy in [RecencyPolicy::Frequency, RecencyPolicy::Lrfu] {
        let recency = Recency::default();
        recency.set_policy(policy);
        (0..100).for_each(|n| recency.touch(u64::MAX, START_MS + n));
        (0..1_000_000).for_each(|n| recency.touch(mix(n), START_MS + 100 + n / 1000));
        let [often, once] =
            [u64::MAX, mix(0)].map(|hash| recency.coldness(hash, policy, START_MS + 1100));
        assert!(often < once, "{policy:?}");
    }
}

#[test]
fn stamps_survive_resizing() {
    let first = with_keys(BUCKETS.start, 10_000);
    assert!(known(&first, 10_000) > 9_950);
    let larger = first.successor(Cells::new(70_001), START_MS).unwrap();
    let smaller = larger.successor(Cells::new(BUCKETS.start + 8), START_MS).unwrap();
    assert!(known(&smaller, 10_000) > 9_900);
    let crowded = with_keys(BUCKETS.start, 100_000);
    assert!(known(&crowded, 100_000) > 32_000);
    assert!((0..100_000).all(|n| crowded.idle_ms(mix(n), START_MS + 100_000) <= 100_000 - n));
}

#[test]
fn invalid_cells_are_rejected() {
    let other = Cells::new(BUCKETS_MIN);
    other[0].0[0].store(1, Relaxed);
    for cells in [Cells::new(0), Cells::new(BUCKETS.start), other] {
        assert!(Recency::default().successor(cells, START_MS).is_none());
    }
}

#[test]
fn accesses_sync_incrementally() {
    let (leader, follower) = (with_keys(50_000, 20_000), with_keys(BUCKETS_MIN, 15_000));
    let (now_ms, mut told, mut from) = (START_MS + 20_000, Vec::new(), None);
    while from != Some(0) {
        from = Some(leader.export_chunk(START_MS + 15_000, from.unwrap_or(0), now_ms, &mut told));
    }
    assert_eq!(told.len(), 5_000 * 10);
    follower.import_chunk(&told, now_ms);
    assert!(known(&follower, 20_000) > 19_990);
    assert_eq!(
        (leader.export_chunk(now_ms, 0, now_ms, &mut told), told.len()),
        (0, 50_000),
        "no news"
    );
    // Invalid bytes and cursors are harmless.
    follower.import_chunk(&[0xff; 25], now_ms);
    assert_eq!(leader.export_chunk(0, u64::MAX, now_ms, &mut told), 0);
}

#[test]
#[ignore = "slow"]
fn table_grows_with_keys_within_its_budget() {
    let mut fixture = TestEngine::new();
    fixture.engine.store_mut().set_limit_bytes(64 << 20);
    assert_eq!(fixture.engine.recency_len(), 1 + BUCKETS_MIN);
    for n in 0..160_000 {
        fixture.run(&[b"SET", n.to_string().as_bytes(), b""]);
    }
    assert_eq!(fixture.engine.recency_len(), 1 + 30_000);
    fixture.engine.store_mut().set_limit_bytes(20 << 20);
    assert_eq!(fixture.engine.recency_len(), 1 + 20_480);
}
