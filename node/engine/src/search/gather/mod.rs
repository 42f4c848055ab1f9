//! Computes one shard's partial result.

mod ft_hybrid;
mod ft_search;
mod order;
mod rows;

use cairn_protocol::glob;
use cairn_store::{Role, Store, Tree};
use roaring::RoaringBitmap;

use super::evaluate::{DocFilter, Evaluation, KnnLimits, Neighbour};
use super::part::{IndexInfo, ResultBody, SearchHits, ShardRequest};
use super::request::{MatchOptions, ReplyForm, Request, RequestKind, Search};
use super::score::{CorpusStats, Scorer, Scores, has_words};
use crate::base::failure::{Failure, Outcome};
use crate::index::catalogue;
use crate::index::definition::{Field, FieldType};
use crate::index::incremental_update::{Index, IndexState, doc_id_of};
use crate::index::postings::{ERROR, tag_name};
use crate::index::runs::PostingLists;
use crate::keyspace::ReadContext;
use crate::query::syntax::ast::{Node, NodeKind as Asked, Query, TagValue};
use crate::query::syntax::explain::explain;

/// Returns the encoded index definition and this shard's partial result.
pub(crate) fn gather(
    cx: &ReadContext<'_>,
    request: &Request<'_>,
    question: &ShardRequest,
) -> Outcome<(Vec<u8>, ResultBody)> {
    let (index, tree) = catalogue::find(&cx.view, cx.db, request.index)?;
    let may_read = |patterns: &Vec<Vec<u8>>| {
        let prefixes = &index.definition.prefixes;
        prefixes.iter().all(|prefix| patterns.iter().any(|pattern| covers(pattern, prefix)))
    };
    if !question.readable.as_ref().is_none_or(may_read) {
        return Ok((Vec::new(), ResultBody::Denied));
    }
    let mut evaluation = Evaluation::new(cx, &index.definition, tree)?;
    let body = match &request.asks {
        RequestKind::Info => {
            let mut facts = facts(cx, &index, &tree)?;
            // Subtract expired documents only in snapshots. Elsewhere the leader deletes them
            // promptly. Those in transit are on two shards.
            if cx.view.role(cx.db)? == Some(Role::Snapshot) || cx.units.hides_keys() {
                let gone = evaluation.invisible(cx, None)?.len();
                facts.state.documents = facts.state.documents.saturating_sub(gone);
            }
            ResultBody::Info(facts)
        }
        RequestKind::Tags(field) => ResultBody::Tags(tags(cx, &mut evaluation, field)?),
        RequestKind::Documents(search) => documents(cx, evaluation, search, question)?,
    };
    Ok((index.encoded, body))
}

/// Whether an ACL key pattern matches every name that starts with `prefix`.
fn covers(pattern: &[u8], prefix: &[u8]) -> bool {
    // Test the prefix both alone and with a suffix, to tell a trailing wildcard from an escaped
    // `*`.
    let names = [prefix.to_vec(), [prefix, b"\0\xff"].concat()];
    pattern == b"*"
        || pattern.ends_with(b"*") && names.iter().all(|name| glob::matches(pattern, name, false))
}

fn facts(cx: &ReadContext<'_>, index: &Index, tree: &Tree<'_>) -> Outcome<IndexInfo> {
    let record = catalogue::elements(&cx.view, cx.db, &index.name)?;
    let left_out = tree.named(&[ERROR, 0])?.zip(tree.named(&[ERROR, 1])?);
    let state = IndexState::of(tree)?;
    Ok(IndexInfo {
        name: index.name.clone(),
        aliases: catalogue::aliases(&cx.view, cx.db, &index.name)?,
        state,
        keys: cx.view.len(cx.db),
        elements: PostingLists::of(tree)?.elements(tree, state.documents)?,
        vectors: tree.len(),
        bytes: record.map_or(0, |record| Store::accounted_bytes(&record)),
        left_out: left_out.map(|(reason, key)| (reason.to_vec(), key.to_vec())),
    })
}

fn tags(
    cx: &ReadContext<'_>,
    evaluation: &mut Evaluation<'_>,
    name: &[u8],
) -> Outcome<Vec<Vec<u8>>> {
    let shown = name.escape_ascii();
    match evaluation.definition.field(name) {
        Some((at, Field { kind: FieldType::Tag(_), .. })) => {
            let all = evaluation.expand_tags(at, &TagValue::Infix(Vec::new()))?;
            let (gone, mut shown) = (evaluation.invisible(cx, None)?, Vec::new());
            if gone.is_empty() && !evaluation.expired.exist() {
                return Ok(all);
            }
            for tag in all {
                let is_gone = evaluation.with_prefix(&tag_name(at, &tag))?.is_subset(&gone);
                shown.extend((!is_gone).then_some(tag));
            }
            Ok(shown)
        }
        Some(_) => Err(Failure::text(format!("ERR Not a tag field: '{shown}'"))),
        None => Err(Failure::text(format!("ERR No such field: '{shown}'"))),
    }
}

/// A search in progress on this shard.
struct ShardSearch<'a> {
    cx: &'a ReadContext<'a>,
    evaluation: Evaluation<'a>,
    matching: &'a MatchOptions<'a>,
    query: &'a Query,
    counts: Option<&'a CorpusStats>,
}

/// The documents that a query matches.
struct Matches {
    all: RoaringBitmap,
    /// The matches sorted by distance, for a KNN query.
    nearest: Option<Vec<Neighbour>>,
}

fn documents<'a>(
    cx: &'a ReadContext<'a>,
    mut evaluation: Evaluation<'a>,
    search: &'a Search<'a>,
    question: &'a ShardRequest,
) -> Outcome<ResultBody> {
    let Search { matching, form, .. } = search;
    let query = matching.query(evaluation.definition, search.query)?;
    (evaluation.slop, evaluation.in_order) = (matching.slop, matching.in_order);
    evaluation.name_distances(&query.root)?;
    let is_scored = match form {
        ReplyForm::Listing(listing) => ft_search::is_scored(listing, &query, evaluation.definition),
        ReplyForm::Aggregation(aggregation) => aggregation.adds_scores,
        ReplyForm::Fusion(..) => true,
    };
    let needs_counts = is_scored && !matches!(matching.scorer, Scorer::DisMax | Scorer::DocScore);
    if needs_counts && question.is_shared && question.counts.is_none() {
        return Ok(ResultBody::Counts(evaluation.counts(&query.root)?));
    }
    let counts = question.counts.as_ref();
    let mut gathering = ShardSearch { cx, evaluation, matching, query: &query, counts };
    let mut found = match form {
        ReplyForm::Listing(listing) => gathering.list(listing)?,
        ReplyForm::Aggregation(aggregation) => gathering.rows(aggregation)?,
        ReplyForm::Fusion(fusion, aggregation) => gathering.fuse(fusion, aggregation)?,
    };
    if search.is_profiled {
        (found.plan, found.work) = (explain(&query).into_bytes(), gathering.evaluation.budget.work);
    }
    Ok(ResultBody::Found(found))
}

impl ShardSearch<'_> {
    fn matches(&mut self) -> Outcome<Matches> {
        let Query { root, knn, .. } = self.query;
        let Some(knn) = knn else {
            return Ok(Matches { all: self.filtered(root)?, nearest: None });
        };
        let reach = KnnLimits::new(knn.k, None, &knn.effort);
        let nearest = self.nearest(root, (&knn.field, &knn.blob), reach)?;
        self.evaluation.yield_distances(&knn.distance_as, &nearest);
        Ok(Matches {
            all: nearest.iter().map(|near| near.number).collect(),
            nearest: Some(nearest),
        })
    }

    /// Returns the documents that match `filter` and are visible to clients.
    fn filtered(&mut self, filter: &Node) -> Outcome<RoaringBitmap> {
        let evaluation = &mut self.evaluation;
        let found = match &self.matching.in_keys {
            Some(keys) => {
                let mut named = RoaringBitmap::new();
                for key in keys {
                    named.extend(doc_id_of(&evaluation.tree, key)?);
                }
                evaluation.narrow(&named, filter)?
            }
            None => evaluation.matches(filter)?,
        };
        let gone = evaluation.invisible(self.cx, Some(&found))?;
        Ok(found - gone)
    }

    /// Returns the nearest visible documents that match `filter`.
    fn nearest(
        &mut self,
        filter: &Node,
        vector: (&[u8], &[u8]),
        reach: KnnLimits,
    ) -> Outcome<Vec<Neighbour>> {
        if filter.kind == Asked::All && self.matching.in_keys.is_none() {
            let gone = self.evaluation.invisible(self.cx, None)?;
            return self.evaluation.nearest(vector, DocFilter::AllBut(&gone), reach);
        }
        let found = self.filtered(filter)?;
        self.evaluation.nearest(vector, DocFilter::These(&found), reach)
    }

    /// Returns the scores of at least the top `max` documents.
    fn scores(&mut self, found: &RoaringBitmap, max: usize) -> Outcome<Scores> {
        self.evaluation.scores((&self.query.root, found), max, (self.matching.scorer, self.counts))
    }

    /// Builds a result without hits.
    fn found(&self, matches: &Matches, scores: &Scores) -> SearchHits {
        SearchHits {
            total: matches.all.len(),
            nearest: self.query.knn.as_ref().map(|knn| knn.k),
            highest_score: scores.highest(),
            ..SearchHits::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_covers_a_prefix_only_if_it_matches_all_its_keys() {
        for (pattern, prefix, wanted) in [
            ("*", "", true),
            ("app:*", "app:", true),
            ("app:*", "app:doc:", true),
            ("a?p*", "app:", true),
            ("app:*", "app", false),
            ("app:*", "", false),
            ("app:", "app:", false),
            ("app:?", "app:1", false),
            ("app:*x", "app:x", false),
            ("app\\*", "app*", false),
        ] {
            assert_eq!(covers(pattern.as_bytes(), prefix.as_bytes()), wanted, "{pattern} {prefix}");
        }
    }
}
