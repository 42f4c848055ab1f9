//! Partial sort.

use std::cmp::Ordering;

/// Partition depth at which to fall back to a full sort, so that adversarial input cannot take
/// quadratic time. With median pivots, ordinary input needs at most half this depth.
const DEPTH_MAX: u32 = 64;

/// Moves the `wanted` smallest items to the front, in order.
///
/// Ties are ordered as in Redis. That order results from the swaps of Bentley and McIlroy's
/// quicksort ("Engineering a Sort Function", 1993), and decides which of several members at the
/// same position are among the `COUNT` nearest.
pub(super) fn partial_sort<T>(
    items: &mut [T],
    wanted: usize,
    compare: &mut impl FnMut(&T, &T) -> Ordering,
) {
    if wanted >= items.len() {
        // For a full sort Redis uses a merge sort, which is stable.
        return items.sort_by(compare);
    }
    sort_part(items, wanted, DEPTH_MAX, compare);
}

fn sort_part<T>(
    mut items: &mut [T],
    mut wanted: usize,
    mut depth_left: u32,
    compare: &mut impl FnMut(&T, &T) -> Ordering,
) {
    while wanted > 0 {
        if items.len() < 7 {
            return insertion_sort(items, compare);
        }
        let Some(left) = depth_left.checked_sub(1) else { return items.sort_by(compare) };
        depth_left = left;
        let (less, greater) = partition(items, compare);
        let behind = items.len() - greater;
        sort_part(&mut items[..less], wanted, depth_left, compare);
        items = &mut items[behind..];
        wanted = wanted.saturating_sub(behind);
    }
}

fn insertion_sort<T>(items: &mut [T], compare: &mut impl FnMut(&T, &T) -> Ordering) {
    for end in 1..items.len() {
        let mut at = end;
        while at > 0 && compare(&items[at - 1], &items[at]).is_gt() {
            items.swap(at - 1, at);
            at -= 1;
        }
    }
}

/// Three-way partition. Returns the numbers of items less than and greater than the pivot.
fn partition<T>(items: &mut [T], compare: &mut impl FnMut(&T, &T) -> Ordering) -> (usize, usize) {
    let (len, middle) = (items.len(), choose_pivot(items, compare));
    items.swap(0, middle);
    // Items equal to the pivot first collect at both ends: before `less_from` and after
    // `greater_to`.
    let (mut less_from, mut low) = (1, 1);
    let (mut high, mut greater_to) = (len - 1, len - 1);
    loop {
        while low <= high {
            match compare(&items[low], &items[0]) {
                Ordering::Greater => break,
                Ordering::Equal => {
                    items.swap(less_from, low);
                    less_from += 1;
                }
                Ordering::Less => {}
            }
            low += 1;
        }
        while low <= high {
            match compare(&items[high], &items[0]) {
                Ordering::Less => break,
                Ordering::Equal => {
                    items.swap(high, greater_to);
                    greater_to -= 1;
                }
                Ordering::Greater => {}
            }
            high -= 1;
        }
        if low > high {
            break;
        }
        items.swap(low, high);
        low += 1;
        high -= 1;
    }
    let (less, greater) = (low - less_from, greater_to - high);
    swap_ends(&mut items[..low], less_from.min(less));
    swap_ends(&mut items[low..], greater.min(len - 1 - greater_to));
    (less, greater)
}

/// Swaps the first `count` items with the last `count`.
fn swap_ends<T>(items: &mut [T], count: usize) {
    let behind = items.len() - count;
    (0..count).for_each(|at| items.swap(at, behind + at));
}

/// Returns the pivot's index: the median of three, or of three medians for large inputs.
fn choose_pivot<T>(items: &[T], compare: &mut impl FnMut(&T, &T) -> Ordering) -> usize {
    let (len, middle) = (items.len(), items.len() / 2);
    let mut median = |a: usize, b: usize, c: usize| {
        let mut is = |a: usize, b: usize| compare(&items[a], &items[b]);
        match is(a, b) {
            Ordering::Less if is(b, c).is_lt() => b,
            Ordering::Less if is(a, c).is_lt() => c,
            Ordering::Less => a,
            _ if is(b, c).is_gt() => b,
            _ if is(a, c).is_lt() => a,
            _ => c,
        }
    };
    match len {
        ..=7 => middle,
        8..=40 => median(0, middle, len - 1),
        _ => {
            let apart = len / 8;
            let low = median(0, apart, 2 * apart);
            let high = median(len - 1 - 2 * apart, len - 1 - apart, len - 1);
            let middle = median(middle - apart, middle, middle + apart);
            median(low, middle, high)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;

    #[test]
    fn prefix_matches_a_full_sort() {
        for seed in 0..2000 {
            let mut draws = SeededRng::new(seed);
            let len = [6, 7, 8, 41, 300][draws.below(5) as usize] + draws.below(40) as usize;
            let kinds = 1 + draws.below(2 * len as u64);
            let mut items: Vec<u64> = (0..len).map(|_| draws.below(kinds)).collect();
            let mut sorted = items.clone();
            sorted.sort_unstable();
            let wanted = draws.below(len as u64 + 2) as usize;
            partial_sort(&mut items, wanted, &mut u64::cmp);
            let first = wanted.min(len);
            assert_eq!(items[..first], sorted[..first], "seed {seed}");
            items.sort_unstable();
            assert_eq!(items, sorted, "seed {seed}");
        }
    }

    /// McIlroy's "A Killer Adversary for Quicksort": the comparator makes every pivot one of the
    /// smallest items.
    #[test]
    fn an_adversary_gets_no_quadratic_time() {
        const LEN: usize = 50_000;
        let (mut values, mut solid, mut candidate) = (vec![usize::MAX; LEN], 0, 0);
        let mut comparisons = 0u64;
        let mut items: Vec<usize> = (0..LEN).collect();
        partial_sort(&mut items, LEN - 1, &mut |&a: &usize, &b: &usize| {
            comparisons += 1;
            if values[a] == usize::MAX && values[b] == usize::MAX {
                values[if a == candidate { a } else { b }] = solid;
                solid += 1;
            }
            if values[a] == usize::MAX {
                candidate = a;
            } else if values[b] == usize::MAX {
                candidate = b;
            }
            values[a].cmp(&values[b])
        });
        assert!(comparisons < 150 * LEN as u64, "{comparisons}");
    }
}
