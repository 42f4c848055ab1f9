//! Merges the shards' partial results into one reply. A single shard uses the same path, so its
//! reply is identical.

mod fusion;
mod info;
mod reply;

use std::collections::BTreeSet;

use cairn_protocol::resp::Writer;

pub use reply::Pages;

use super::part::{Hit, IndexInfo, ResultBody, SearchHits};
use super::request::{Aggregation, Listing, ReplyForm, Request, RequestKind, Search};
use super::score::Scorer;
use crate::base::failure::Outcome;
use crate::index::definition::Definition;
use crate::query::budget::Budget;
use crate::query::pipeline::{Rows, compare, set};

/// Context for building a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyContext {
    pub(crate) budget: Budget,
    /// Seed for random sampling.
    pub(crate) seed: u64,
    /// Time since the request arrived; 0 without a clock.
    pub(crate) elapsed_ms: f64,
}

/// Writes the reply. For a cursor query, returns the rows for paging instead.
pub(crate) fn answer(
    request: &Request<'_>,
    (definition, bodies): (&[u8], Vec<ResultBody>),
    context: ReplyContext,
    w: &mut Writer<'_>,
) -> Outcome<Option<Pages>> {
    let (mut info, mut tags, mut found) = (Vec::new(), BTreeSet::new(), Vec::new());
    for body in bodies {
        match body {
            ResultBody::Info(part) => info.push(part),
            ResultBody::Tags(part) => tags.extend(part),
            ResultBody::Found(part) => found.push(part),
            ResultBody::NoKeys | ResultBody::Denied | ResultBody::Counts(_) => {}
        }
    }
    match &request.asks {
        RequestKind::Info => {
            let info = info.into_iter().reduce(IndexInfo::add).unwrap_or_default();
            info::write(&Definition::decode(definition)?, &info, w);
        }
        RequestKind::Tags(_) => {
            w.set(tags.len());
            tags.iter().for_each(|tag| w.bulk(tag));
        }
        RequestKind::Documents(search) => return documents(search, found, context, w),
    }
    Ok(None)
}

fn documents(
    search: &Search<'_>,
    mut parts: Vec<SearchHits>,
    mut context: ReplyContext,
    w: &mut Writer<'_>,
) -> Outcome<Option<Pages>> {
    let mut all = merge_hits(&mut parts, search.matching.scorer);
    let (seed, budget) = (context.seed, &mut context.budget);
    let run = |aggregation: &Aggregation, all: SearchHits, budget: &mut Budget| -> Outcome<Pages> {
        let (names, mut rows) =
            (aggregation.score_names(), Rows { numeric: all.numeric, rows: Vec::new() });
        for Hit { score, mut properties, .. } in all.hits {
            names.iter().try_for_each(|name| set(&mut properties, name, score, budget))?;
            rows.rows.push(properties);
        }
        let total = rows.run(&aggregation.steps, seed, budget)?;
        Ok(Pages::new(rows.rows, total, aggregation.paging))
    };
    let profile = search.is_profiled.then_some(&parts[..]);
    match &search.form {
        ReplyForm::Listing(listing) => {
            page(listing, &mut all);
            reply::profiled(profile, context.elapsed_ms, w, |w| reply::listing(listing, &all, w));
        }
        ReplyForm::Aggregation(aggregation) => {
            let mut pages = run(aggregation, all, budget)?;
            if aggregation.paging.is_some() && !search.is_profiled {
                return Ok(Some(pages));
            }
            reply::profiled(profile, context.elapsed_ms, w, |w| pages.write_all(w));
        }
        ReplyForm::Fusion(fusion, aggregation) => {
            fusion::fuse(fusion, &mut all, budget)?;
            let pages = run(aggregation, all, budget)?;
            reply::profiled(profile, context.elapsed_ms, w, |w| {
                pages.write_fused(context.elapsed_ms, w)
            });
        }
    }
    Ok(None)
}

/// Merges the shards' hits as if one shard had found them. `parts` keep their statistics.
fn merge_hits(parts: &mut [SearchHits], scorer: Scorer) -> SearchHits {
    let mut all = SearchHits::default();
    for part in parts {
        all.total += part.total;
        all.highest_score = all.highest_score.max(part.highest_score);
        (all.nearest, all.marks_numbers) = (part.nearest, part.marks_numbers);
        all.numeric.append(&mut part.numeric);
        all.hits.append(&mut part.hits);
        all.neighbours.append(&mut part.neighbours);
    }
    if let Some(k) = all.nearest {
        all.total = all.total.min(k);
        all.hits.sort_by(|one, other| one.distance.total_cmp(&other.distance));
        all.hits.truncate(all.total as usize);
        all.highest_score = all.hits.iter().map(|hit| hit.score).fold(0.0, f64::max);
    }
    if scorer == Scorer::Bm25StdNorm && all.highest_score > 0.0 {
        // An infinite score gives NaN here, and `min` makes that 1.
        all.hits.iter_mut().for_each(|hit| hit.score = (hit.score / all.highest_score).min(1.0));
    }
    all
}

/// Sorts and applies FT.SEARCH's LIMIT. Ties keep shard order, so that pages do not overlap.
fn page(listing: &Listing<'_>, all: &mut SearchHits) {
    match listing.sort_by {
        Some((_, is_descending)) => {
            all.hits.sort_by(|one, other| compare(&one.sort_key, &other.sort_key, is_descending));
        }
        None if all.nearest.is_some() => {}
        None => all.hits.sort_by(|one, other| other.score.total_cmp(&one.score)),
    }
    all.hits.truncate(listing.end());
    all.hits.drain(..listing.offset.min(all.hits.len()));
}
