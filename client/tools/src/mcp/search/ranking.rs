//! Fuses the results of the full-text search and the vector search.
//!
//! Reciprocal rank fusion would reward any shared word, however incidental. Scores keep the
//! information that a match covers little of the query, or that one neighbor is far ahead.

use indexmap::IndexMap;

use super::words::Term;

/// Only this many full-text matches are fused, so that the order is the same for every page.
pub const FUSED_MATCHES: usize = 50;
/// Above 1, so that a match of the whole query outranks the nearest vector.
const WORDS_WEIGHT: f64 = 1.5;
/// A name in at most this many documents identifies them.
pub const RARE_NAME_MATCHES_MAX: usize = 2;
/// Just enough to outrank the nearest vector. Models barely tell names and numbers apart.
const RARE_NAME_COVERAGE: f64 = 0.85;

/// A memory, or a passage of a file.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Hit {
    pub name: String,
    /// Empty for a memory.
    pub digest: String,
}

/// Hits with their scores, best first.
pub type Scores = IndexMap<Hit, f64>;

/// Converts BM25 scores to the share of the query that each match covers, in which rare terms count
/// most. `per_term` has the best matches of the first terms alone.
pub fn coverage(matches: Scores, terms: &[Term], per_term: &[Scores], documents: u64) -> Scores {
    // The score of a term that occurs in only one document.
    let unique_score = ((documents.max(1) as f64 + 1.0) / 1.5).ln();
    let best_score = |(at, term): (usize, &Term)| match per_term.get(at).and_then(Scores::first) {
        Some((_, score)) => *score,
        None if term.is_variant => 0.0,
        None => unique_score,
    };
    let ideal = terms.iter().enumerate().map(best_score).sum::<f64>().max(f64::EPSILON);
    let mut covered = Scores::new();
    for (term, best) in terms.iter().zip(per_term) {
        if term.is_name && best.len() <= RARE_NAME_MATCHES_MAX {
            covered.extend(best.keys().map(|hit| (hit.clone(), RARE_NAME_COVERAGE)));
        }
    }
    for (rank, (hit, score)) in matches.into_iter().enumerate() {
        let share = covered.entry(hit).or_default();
        if rank < FUSED_MATCHES {
            *share = share.max(score / ideal);
        }
    }
    covered
}

/// Orders the hits. `neighbors` are scored by similarity. If there are any, `matches` must be scored
/// by [`coverage`].
pub fn fuse(matches: &Scores, neighbors: &Scores) -> Vec<Hit> {
    let nearest = neighbors.first().map_or(0.0, |it| *it.1);
    let farthest = neighbors.last().map_or(0.0, |it| *it.1);
    // Models differ in the range of their similarities.
    let range = (nearest - farthest).max(f64::EPSILON);
    let scaled = neighbors.iter().map(|(hit, it)| (hit.clone(), 1.0 - (nearest - it) / range));
    let mut fused: Scores = scaled.collect();
    for (hit, share) in matches {
        *fused.entry(hit.clone()).or_default() += WORDS_WEIGHT * share * share;
    }
    fused.sort_by(|_, a, _, b| b.total_cmp(a));
    fused.into_keys().collect()
}
