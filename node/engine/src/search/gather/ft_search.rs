//! FT.SEARCH: selects the top documents in the requested order.

use std::collections::BTreeSet;

use super::order::SortedBy;
use super::{ShardSearch, has_words};
use crate::base::failure::Outcome;
use crate::index::definition::{Definition, Field, FieldType, Source};
use crate::index::postings::DocId;
use crate::query::arguments::Load;
use crate::query::expression::Value;
use crate::query::syntax::ast::Query;
use crate::query::text::excerpt::Marked;
use crate::search::part::{Hit, SearchHits};
use crate::search::request::{ForFields, Listing};
use crate::search::score::Scores;

/// Whether scores are needed, either for the reply or for ordering.
pub(super) fn is_scored(listing: &Listing<'_>, query: &Query, definition: &Definition) -> bool {
    let differ = has_words(&query.root) || definition.score_field.is_some();
    let decide = listing.sort_by.is_none() && query.knn.is_none() && differ;
    listing.count > 0 && (listing.with_scores || decide)
}

impl ShardSearch<'_> {
    pub(super) fn list(&mut self, listing: &Listing<'_>) -> Outcome<SearchHits> {
        let matches = self.matches()?;
        let sorted_by =
            listing.sort_by.map(|(name, _)| self.sorted_by(name, listing)).transpose()?;
        let is_scored = is_scored(listing, self.query, self.evaluation.definition);
        let is_by_score = sorted_by.is_none() && self.query.knn.is_none();
        let max = if is_by_score { listing.end() } else { usize::MAX };
        let scores = if is_scored { self.scores(&matches.all, max)? } else { Scores::default() };
        let (mut found, end) = (self.found(&matches, &scores), listing.end());
        let is_descending = listing.sort_by.is_some_and(|(_, is_descending)| is_descending);
        let by_number =
            |numbers: Vec<DocId>| numbers.into_iter().map(|number| (number, 0.0)).collect();
        let first: Vec<(DocId, f64)> = match (&sorted_by, &self.query.knn) {
            _ if end == 0 => Vec::new(),
            (_, Some(knn)) => {
                // Unless results are sorted by distance, return all `k` neighbours rather than one
                // page. Nearer documents on other shards may displace any of them.
                let is_by_distance = !is_scored
                    && listing.sort_by.is_none_or(|by| by == (&knn.distance_as[..], false));
                matches.in_order().take(if is_by_distance { end } else { usize::MAX }).collect()
            }
            (Some(by), None) => by_number(self.sorted(&matches.all, by, is_descending, end)?),
            (None, None) if is_scored => by_number(scores.best(end)),
            (None, None) => matches.in_order().take(end).collect(),
        };
        let loads = self.returned(listing, sorted_by.as_ref());
        let has_all = listing.has_content() && listing.returned.is_none();
        let columns = self.columns(&loads, has_all, false)?;
        let terms = match listing.highlight.is_some() || listing.summary.is_some() {
            true => Some(self.evaluation.terms_in(&self.query.root)?.into_iter().collect()),
            false => None,
        };
        self.load_hits(first.into_iter(), &columns, |this, mut hit| {
            hit.score = scores.of(hit.number);
            if let Some(by) = &sorted_by {
                hit.sort_key = this.sort_key(hit.number, by)?;
            }
            if let Some(terms) = &terms {
                this.excerpt(&mut hit, listing, terms)?;
            }
            found.hits.push(hit);
            Ok(())
        })?;
        found.marks_numbers = listing.returned.is_some()
            || self.evaluation.definition.source == Source::Json
            || !matches!(sorted_by, Some(SortedBy::Field(Field { sortable: false, .. })));
        Ok(found)
    }

    /// Returns the properties to load by name.
    fn returned(&self, listing: &Listing<'_>, sorted_by: Option<&SortedBy<'_>>) -> Vec<Load> {
        match &listing.returned {
            _ if !listing.has_content() => Vec::new(),
            Some(returned) => returned.clone(),
            None => {
                let mut loads: Vec<Load> = self.yielded().collect();
                // RediSearch returns the sort field alongside a whole JSON document.
                if let Some(SortedBy::Field(field)) = sorted_by
                    && self.evaluation.definition.source == Source::Json
                {
                    loads.push(Load::of(&field.name));
                }
                loads
            }
        }
    }

    /// Highlights and summarises the text fields of a document.
    fn excerpt(
        &mut self,
        hit: &mut Hit,
        listing: &Listing<'_>,
        terms: &BTreeSet<Vec<u8>>,
    ) -> Outcome {
        fn meant<T: Copy>(option: Option<&ForFields<'_, T>>, names: [&[u8]; 3]) -> Option<T> {
            let is_selected = |fields: &[&[u8]]| {
                fields.is_empty() || names.iter().any(|name| fields.contains(name))
            };
            option.filter(|(fields, _)| is_selected(fields)).map(|(_, option)| *option)
        }
        let definition = self.evaluation.definition;
        let named = listing.returned.as_ref().map_or(0, Vec::len)
            + listing.highlight.as_ref().map_or(0, |(fields, _)| fields.len())
            + listing.summary.as_ref().map_or(0, |(fields, _)| fields.len());
        for (name, value) in &mut hit.properties {
            self.evaluation.budget.step((named + definition.fields.len()) as u64)?;
            let load = listing.returned.iter().flatten().find(|load| load.name == *name);
            let path = load.map_or(&*name, |load| &load.path);
            let field =
                definition.fields.iter().find(|field| field.name == *path || field.path == *path);
            let (
                Some(field @ Field { kind: FieldType::Text { stemmed, .. }, .. }),
                Value::Text(text),
            ) = (field, value)
            else {
                continue;
            };
            let names = [&name[..], &field.name, &field.path];
            let tags = meant(listing.highlight.as_ref(), names);
            let summary = meant(listing.summary.as_ref(), names);
            if tags.is_some() || summary.is_some() {
                self.evaluation.charge(text.len() as u64)?;
                self.evaluation.budget.check_memory(Marked::max_memory_bytes(text))?;
                let marked = Marked::new(
                    text,
                    terms,
                    stemmed.then_some(self.evaluation.document_language(hit.number)?),
                    definition.analysis.version,
                );
                self.evaluation.budget.reserve(marked.max_output_bytes(tags, summary))?;
                *text = marked.render(tags, summary);
            }
        }
        Ok(())
    }
}
