//! FT.HYBRID: fuses the text and vector results.

use std::collections::BTreeMap;

use crate::base::failure::Outcome;
use crate::query::budget::Budget;
use crate::query::pipeline::set;
use crate::search::part::{Hit, SearchHits};
use crate::search::request::{Fusion, Method};

/// Replaces the hits with the union of both searches, sorted by fused score.
pub(super) fn fuse(fusion: &Fusion<'_>, all: &mut SearchHits, budget: &mut Budget) -> Outcome {
    let (mut by_text, mut by_vector) =
        (std::mem::take(&mut all.hits), std::mem::take(&mut all.neighbours));
    by_text.sort_by(|one, other| other.score.total_cmp(&one.score));
    by_text.truncate(fusion.window);
    by_vector.sort_by(|one, other| one.distance.total_cmp(&other.distance));
    by_vector.truncate(fusion.neighbours.min(fusion.window as u64) as usize);
    let mut fused: BTreeMap<Vec<u8>, Hit> = BTreeMap::new();
    for (hits, is_of_text) in [(by_text, true), (by_vector, false)] {
        let name = if is_of_text { fusion.text_score_as } else { fusion.vector_score_as };
        for (before, hit) in hits.into_iter().enumerate() {
            let own = hit.score;
            let hit = fused.entry(hit.key.clone()).or_insert(Hit { score: 0.0, ..hit });
            hit.score += match fusion.method {
                Method::Ranks { constant } => 1.0 / (constant + before as f64 + 1.0),
                Method::Linear { alpha, beta } => own * if is_of_text { alpha } else { beta },
            };
            name.into_iter().try_for_each(|name| set(&mut hit.properties, name, own, budget))?;
        }
    }
    all.hits = fused.into_values().collect();
    all.hits.sort_by(|one, other| {
        other.score.total_cmp(&one.score).then(one.number.cmp(&other.number))
    });
    let Some(name) = fusion.score_as else { return Ok(()) };
    all.hits.iter_mut().try_for_each(|hit| set(&mut hit.properties, name, hit.score, budget))
}
