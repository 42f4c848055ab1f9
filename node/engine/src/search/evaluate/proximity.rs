//! Proximity checks within one field of a document.
//!
//! `places` holds each distinct word's ascending positions. `order` lists the query's words as
//! indexes into `places`.

use std::collections::BTreeMap;

use crate::base::failure::Outcome;
use crate::query::budget::Budget;

/// Whether the words occur in order, with at most `slop` others between the first and the last.
pub(super) fn match_ordered(
    places: &[impl AsRef<[u32]>],
    order: &[usize],
    slop: Option<u32>,
    budget: &mut Budget,
) -> Outcome<bool> {
    let Some((&first, rest)) = order.split_first() else { return Ok(true) };
    let slop = u64::from(slop.unwrap_or(u32::MAX));
    let place_from = |word: usize, min: u64| {
        let own = places[word].as_ref();
        own.get(own.partition_point(|&place| u64::from(place) < min)).map(|&place| u64::from(place))
    };
    let mut min = 0;
    'starts: while let Some(start) = place_from(first, min) {
        let mut place = start;
        for (before, &word) in (1..).zip(rest) {
            budget.charge(1)?;
            // The word does not occur again, so no later starting position can match either.
            let Some(next) = place_from(word, place + 1) else { return Ok(false) };
            place = next;
            if place - start > before + slop {
                min = place - before - slop;
                continue 'starts;
            }
        }
        return Ok(true);
    }
    Ok(false)
}

/// Whether the words occur in any order in a window with at most `slop` others. The window must
/// contain each word as often as the query does, at as many distinct positions as the query has
/// words.
pub(super) fn match_unordered(
    places: &[impl AsRef<[u32]>],
    order: &[usize],
    slop: u32,
    budget: &mut Budget,
) -> Outcome<bool> {
    let count: usize = places.iter().map(|word| word.as_ref().len()).sum();
    budget.charge((order.len() + count) as u64)?;
    budget.check_memory((count * size_of::<(u32, u32)>()) as u64)?;
    // Words with identical positions, such as two forms of one stem, count as one.
    let mut firsts = BTreeMap::new();
    let same: Vec<usize> = places
        .iter()
        .enumerate()
        .map(|(word, own)| *firsts.entry(own.as_ref()).or_insert(word))
        .collect();
    let mut missing = vec![0i64; places.len()];
    order.iter().for_each(|&word| missing[same[word]] += 1);
    let mut all: Vec<(u32, u32)> = Vec::with_capacity(count);
    for (own, word) in firsts {
        all.extend(own.iter().map(|&place| (place, word as u32)));
    }
    all.sort_unstable();
    let width = u64::from(slop) + order.len() as u64;
    let (mut lacking, mut different, mut first) = (order.len(), 0, 0);
    for (last, &(place, word)) in all.iter().enumerate() {
        different += usize::from(last == 0 || all[last - 1].0 != place);
        lacking -= usize::from(missing[word as usize] > 0);
        missing[word as usize] -= 1;
        while u64::from(place - all[first].0) >= width {
            let (place, word) = all[first];
            first += 1;
            different -= usize::from(all[first].0 != place);
            missing[word as usize] += 1;
            lacking += usize::from(missing[word as usize] > 0);
        }
        if lacking == 0 && different >= order.len() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;

    /// Tries every assignment of distinct positions to the query's words.
    fn can_choose(
        text: &[usize],
        rest: &[usize],
        chosen: &mut Vec<usize>,
        slop: usize,
        in_order: bool,
    ) -> bool {
        let Some((word, rest)) = rest.split_first() else {
            let (first, last) = (chosen.iter().min().unwrap(), chosen.iter().max().unwrap());
            return last - first < slop + chosen.len() && (!in_order || chosen.is_sorted());
        };
        (0..text.len()).any(|place| {
            text[place] == *word && !chosen.contains(&place) && {
                chosen.push(place);
                let can = can_choose(text, rest, chosen, slop, in_order);
                chosen.pop();
                can
            }
        })
    }

    #[test]
    fn proximity_matches_brute_force() {
        for seed in 0..5000 {
            let (mut draws, budget) = (SeededRng::new(seed), &mut Budget::new(false));
            let text: Vec<usize> = (0..draws.below(12)).map(|_| draws.below(4) as usize).collect();
            let order: Vec<usize> =
                (0..2 + draws.below(3)).map(|_| draws.below(3) as usize).collect();
            let slop = draws.below(4) as u32;
            let places_of = |word| {
                let is_there = |at: &u32| text[*at as usize] == word && order.contains(&word);
                (0..text.len() as u32).filter(is_there).collect::<Vec<u32>>()
            };
            let places = [0, 1, 2].map(places_of);
            let places = [&places[0][..], &places[1], &places[2]];
            let found = [
                match_unordered(&places, &order, slop, budget).unwrap(),
                match_ordered(&places, &order, Some(slop), budget).unwrap(),
            ];
            let can =
                |in_order| can_choose(&text, &order, &mut Vec::new(), slop as usize, in_order);
            assert_eq!(found, [false, true].map(can), "seed {seed}: {order:?} in {text:?}, {slop}");
        }
    }

    #[test]
    fn words_need_distinct_positions() {
        let budget = &mut Budget::new(false);
        assert!(!match_unordered(&[&[5], &[5]], &[0, 1], 0, budget).unwrap());
        assert!(!match_unordered(&[&[5][..], &[5, 9]], &[0, 1], 0, budget).unwrap());
        assert!(match_unordered(&[&[0, 1], &[0, 1]], &[0, 1], 0, budget).unwrap());
    }
}
