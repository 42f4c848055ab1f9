//! Relevance scoring, compatible with RediSearch 8. Scores are computed locally and are not
//! replicated state.

mod max_score;

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::evaluate::doc_sets::{Ranked, RankedPostings};
use super::evaluate::postings::{Blocks, POSTINGS_PER_ELEMENT, work_of};
use super::evaluate::{Evaluation, FIELD_WORK, LOOKUP_WORK};
use crate::base::failure::{Failure, Outcome};
use crate::index::definition::FieldType as FieldKind;
use crate::index::document_lengths::{self, DOCS_PER_ROW};
use crate::index::field_values::{Value, decode_values, values_of};
use crate::index::incremental_update::{IndexState, document};
use crate::index::postings::{DocId, occurrence_weight};
use crate::index::runs::POSTINGS_MAX;
use crate::query::syntax::ast::{Node, NodeKind};
use crate::query::text::terms::{STEM_MARK, Terms};

/// BM25's `k1` parameter, rounded to f32 as in RediSearch.
const K1: f64 = 1.2f32 as f64;
/// The weight of a stem relative to its word.
const STEM_WEIGHT: f64 = 0.2;

/// A scoring function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25Std,
    /// BM25STD, divided by the best score.
    Bm25StdNorm,
    /// `tanh(BM25STD / 4)`.
    Bm25StdTanh,
    /// An older formula, which disregards the length of the document.
    Bm25,
    /// TF-IDF, divided by the document's maximum term frequency.
    TfIdf,
    /// TF-IDF, divided by the document's length.
    TfIdfDocNorm,
    /// The sum of term frequencies, taking the maximum within unions.
    DisMax,
    /// The document's own score: its SCORE_FIELD, or the index's default SCORE.
    DocScore,
}

impl Scorer {
    const NAMES: [(&str, Scorer); 8] = [
        ("BM25STD", Scorer::Bm25Std),
        ("BM25STD.NORM", Scorer::Bm25StdNorm),
        ("BM25STD.TANH", Scorer::Bm25StdTanh),
        ("BM25", Scorer::Bm25),
        ("TFIDF", Scorer::TfIdf),
        ("TFIDF.DOCNORM", Scorer::TfIdfDocNorm),
        ("DISMAX", Scorer::DisMax),
        ("DOCSCORE", Scorer::DocScore),
    ];

    pub(crate) fn named(name: &[u8]) -> Outcome<Scorer> {
        let found =
            Self::NAMES.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(_, scorer)| *scorer).ok_or_else(|| {
            let (name, known) = (name.escape_ascii(), Self::NAMES.map(|(name, _)| name).join(", "));
            Failure::text(format!("ERR no such scorer '{name}': there are {known}"))
        })
    }

    /// Returns a term's inverse document frequency.
    fn idf(self, documents: f64, with_term: f64) -> f64 {
        match self {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                libm::log(1.0 + ((documents - with_term).max(0.0) + 0.5) / (with_term + 0.5))
            }
            Scorer::DisMax | Scorer::DocScore => 1.0,
            _ => libm::log2(1.0 + (documents + 1.0) / with_term.max(1.0)).floor(),
        }
    }

    /// Returns the factors `[a, b]` in a term's score, `a * frequency / (b * frequency + norm)`.
    fn frequency_factors(self) -> [f64; 2] {
        match self {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => [K1 + 1.0, 1.0],
            Scorer::Bm25 => [1.0, 1.0],
            _ => [1.0, 0.0],
        }
    }

    /// Returns that `norm` for documents with these word counts, given the `average` count.
    fn norms(self, lens: &[u32], average: f64) -> Vec<f64> {
        let lens = lens.iter().map(|len| f64::from(*len));
        match self {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                let fullness = |len| if average > 0.0 { len / average } else { 1.0 };
                lens.map(|len| K1 * (0.25 + 0.75 * fullness(len))).collect()
            }
            Scorer::Bm25 => vec![K1 * (0.5 + 0.5 * average); lens.len()],
            Scorer::TfIdfDocNorm => lens.map(|len| len.max(1.0)).collect(),
            Scorer::TfIdf | Scorer::DisMax | Scorer::DocScore => vec![1.0; lens.len()],
        }
    }
}

/// Corpus statistics for scoring. They are summed across shards first, so that a document scores
/// the same on any shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CorpusStats {
    pub(crate) documents: u64,
    pub(crate) words: u64,
    /// The document frequency of each query term.
    pub(crate) with_term: BTreeMap<Vec<u8>, u64>,
}

impl CorpusStats {
    pub(crate) fn add(&mut self, other: CorpusStats) {
        self.documents += other.documents;
        self.words += other.words;
        for (term, count) in other.with_term {
            *self.with_term.entry(term).or_default() += count;
        }
    }
}

/// Document scores, sorted by ID.
#[derive(Default)]
pub(crate) struct Scores {
    numbers: Vec<DocId>,
    values: Vec<f64>,
}

impl Scores {
    pub(crate) fn of(&self, number: DocId) -> f64 {
        self.numbers.binary_search(&number).map_or(0.0, |at| self.values[at])
    }

    pub(crate) fn highest(&self) -> f64 {
        self.values.iter().fold(0.0, |max, &value| if value > max { value } else { max })
    }

    /// Returns the top `max` documents by score. On a tie, the older document comes first.
    pub(crate) fn best(&self, max: usize) -> Vec<DocId> {
        let keep_best = |places: &mut Vec<usize>| {
            places.sort_by(|one, other| self.values[*other].total_cmp(&self.values[*one]));
            places.truncate(max);
        };
        // Comparisons with NaN are false, so every document is accepted until there are enough to
        // set a real minimum score.
        let (mut places, mut min) = (Vec::new(), f64::NAN);
        for (at, &value) in self.values.iter().enumerate() {
            if value <= min {
                continue;
            }
            places.push(at);
            if places.len() / 2 > max {
                keep_best(&mut places);
                min = places.last().map_or(f64::INFINITY, |last| self.values[*last]);
            }
        }
        keep_best(&mut places);
        places.into_iter().map(|at| self.numbers[at]).collect()
    }
}

/// Whether a node has text terms, and so can rank its matches.
pub(crate) fn has_words(node: &Node) -> bool {
    match &node.kind {
        NodeKind::And(parts) | NodeKind::Or(parts) => parts.iter().any(has_words),
        NodeKind::Optional(part) => has_words(part),
        NodeKind::Word { .. } | NodeKind::Prefix(_) | NodeKind::Suffix(_) | NodeKind::Infix(_) => {
            true
        }
        NodeKind::Wildcard(_) | NodeKind::Fuzzy { .. } | NodeKind::Phrase(_) => true,
        _ => false,
    }
}

/// Whether a node is a conjunction.
fn is_conjunction(node: &Node) -> bool {
    matches!(node.kind, NodeKind::And(_) | NodeKind::Phrase(_))
}

/// Shared inputs for scoring one query.
struct Scoring<'s> {
    scorer: Scorer,
    /// Global statistics, if there are several shards.
    shared: Option<&'s CorpusStats>,
    ranked: &'s Ranked,
    /// The length normalization of each document in `ranked`.
    norms: Vec<f64>,
}

impl Scoring<'_> {
    /// Returns a function from a document's rank and term frequency to the term's score.
    fn of_term(&self, weight: f64) -> impl Fn(usize, u32) -> f64 {
        let ([a, b], norms) = (self.scorer.frequency_factors(), &self.norms[..]);
        move |at, frequency| {
            let frequency = f64::from(frequency);
            weight * (a * frequency / (b * frequency + norms[at]))
        }
    }
}

impl Evaluation<'_> {
    /// Returns this shard's scoring statistics for a query.
    pub(crate) fn counts(&mut self, root: &Node) -> Outcome<CorpusStats> {
        let IndexState { documents, words, .. } = IndexState::of(&self.tree)?;
        let mut with_term = BTreeMap::new();
        for term in self.terms_in(root)? {
            let blocks = self.blocks(&term)?;
            let count = self.documents_with(&term, &blocks)?;
            with_term.insert(term, count);
        }
        Ok(CorpusStats { documents, words, with_term })
    }

    /// Returns the global document count and average document length.
    fn totals(&self, shared: Option<&CorpusStats>) -> Outcome<(f64, f64)> {
        let state = IndexState::of(&self.tree)?;
        let (documents, words) =
            shared.map_or((state.documents, state.words), |all| (all.documents, all.words));
        Ok((documents as f64, words as f64 / documents.max(1) as f64))
    }

    /// Returns a term's inverse document frequency.
    fn idf(
        &mut self,
        (term, blocks): (&[u8], &Blocks<'_>),
        (scorer, shared): (Scorer, Option<&CorpusStats>),
    ) -> Outcome<f64> {
        let with_term = match shared.and_then(|all| all.with_term.get(term)) {
            Some(shared) => *shared,
            None => self.documents_with(term, blocks)?,
        };
        Ok(scorer.idf(self.totals(shared)?.0, with_term as f64))
    }

    /// Scores the matches, covering at least the best `max`.
    pub(crate) fn scores(
        &mut self,
        (root, found): (&Node, &RoaringBitmap),
        max: usize,
        (scorer, shared): (Scorer, Option<&CorpusStats>),
    ) -> Outcome<Scores> {
        let is_plain_sum = matches!(scorer, Scorer::Bm25Std | Scorer::Bm25StdNorm)
            && self.definition.score == 1.0
            && self.definition.score_field.is_none();
        let known = self.intersection.take().filter(|it| it.all == *found).map(|it| it.ranked);
        let contenders = match is_plain_sum && known.is_none() {
            true => self.top_k_candidates((root, found), max, shared)?,
            false => None,
        };
        let found = contenders.as_ref().unwrap_or(found);
        self.charge(2 * found.len() / POSTINGS_PER_ELEMENT)?;
        let ranked = known.unwrap_or_else(|| Ranked::of(found));
        if scorer == Scorer::DocScore {
            let values = found.iter().map(|it| self.document_score(it)).collect::<Outcome<_>>()?;
            return Ok(Scores { numbers: ranked.numbers, values });
        }
        let lens = self.lens(&ranked.numbers, IndexState::of(&self.tree)?.documents)?;
        let norms = scorer.norms(&lens, self.totals(shared)?.1);
        let scoring = Scoring { scorer, shared, ranked: &ranked, norms };
        let mut values = vec![0.0; ranked.numbers.len()];
        self.add_scores(&scoring, (root, root.weight), found, &mut values)?;
        let numbers = ranked.numbers;
        if is_plain_sum {
            return Ok(Scores { numbers, values });
        }
        for (value, number) in values.iter_mut().zip(&numbers) {
            let own = self.document_score(*number)?;
            *value = match scorer {
                Scorer::DisMax => *value,
                Scorer::Bm25StdTanh => libm::tanh(*value * own / 4.0),
                Scorer::TfIdf if *value > 0.0 => *value * own / self.highest_frequency(*number)?,
                _ => *value * own,
            };
        }
        if matches!(scorer, Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm) {
            let spans = self.spans(root, found)?;
            values.iter_mut().zip(spans).for_each(|(value, span)| *value /= f64::from(span));
        }
        Ok(Scores { numbers, values })
    }

    /// Returns each document's word count.
    fn lens(&mut self, numbers: &[DocId], documents: u64) -> Outcome<Vec<u32>> {
        let mut lens = Vec::with_capacity(numbers.len());
        if self.lists.are_packed() {
            // Within such a run, walking the rows is cheaper than looking each one up.
            let is_near =
                |one: &DocId, next: &DocId| u64::from((next - one) / DOCS_PER_ROW) < LOOKUP_WORK;
            for run in numbers.chunk_by(is_near) {
                self.charge(LOOKUP_WORK)?;
                let rows = document_lengths::rows(&self.tree, run[0], run[run.len() - 1])?;
                let row_of = |it| &rows[(it / DOCS_PER_ROW - run[0] / DOCS_PER_ROW) as usize];
                lens.extend(run.iter().map(|&it| row_of(it).of(it).unwrap_or(0)));
            }
        } else if numbers.len() as u64 * LOOKUP_WORK > documents {
            self.each_document(documents, |known| {
                lens.extend(
                    (numbers.get(lens.len()) == Some(&known.number)).then_some(known.words),
                );
            })?;
        }
        lens.resize(numbers.len(), document_lengths::LENGTH_CAP);
        if lens.contains(&document_lengths::LENGTH_CAP) {
            for (len, number) in lens
                .iter_mut()
                .zip(numbers)
                .filter(|(len, _)| **len == document_lengths::LENGTH_CAP)
            {
                self.charge(LOOKUP_WORK)?;
                *len = document(&self.tree, *number)?.map_or(0, |(_, known)| known.words);
            }
        }
        Ok(lens)
    }

    /// Adds a node's scores to `values`. All of `found` must match it, unless it is a single word
    /// or pattern.
    fn add_scores(
        &mut self,
        scoring: &Scoring<'_>,
        (node, weight): (&Node, f64),
        found: &RoaringBitmap,
        values: &mut [f64],
    ) -> Outcome {
        let is_union = !is_conjunction(node);
        // DISMAX counts only the best-scoring branch of a union.
        let copied = if scoring.scorer == Scorer::DisMax { size_of_val(values) as u64 } else { 0 };
        self.budget.read(copied)?;
        let best = (scoring.scorer == Scorer::DisMax && is_union).then(|| values.to_vec());
        let alternative = |values: &mut [f64], add: &mut dyn FnMut(&mut [f64]) -> Outcome| {
            let Some(before) = &best else { return add(values) };
            let mut own = before.clone();
            add(&mut own)?;
            values.iter_mut().zip(own).for_each(|(value, own)| *value = value.max(own));
            Ok(())
        };
        let parts = match &node.kind {
            NodeKind::And(parts) | NodeKind::Or(parts) => &parts[..],
            NodeKind::Optional(part) => std::slice::from_ref(&**part),
            NodeKind::All => {
                self.charge(found.len())?;
                for at in found
                    .iter()
                    .filter_map(|number| scoring.ranked.numbers.binary_search(&number).ok())
                {
                    values[at] += scoring.of_term(weight)(at, 1);
                }
                return Ok(());
            }
            _ => {
                let (fields, numbers) = (self.fields_of(node), &scoring.ranked.numbers);
                let has_all = found.len() == numbers.len() as u64;
                for term in self.terms_in(node)? {
                    let blocks = self.blocks(&term)?;
                    let weight =
                        weight * self.idf((&term, &blocks), (scoring.scorer, scoring.shared))?;
                    // A pattern may have many terms, so each touches only its own documents.
                    let add = |places: &[u32], frequencies: &[u32]| {
                        let all = places.iter().map(|at| *at as usize).zip(frequencies);
                        let score = scoring.of_term(weight);
                        if has_all && best.is_none() {
                            return all.for_each(|(at, count)| values[at] += score(at, *count));
                        }
                        for (at, &frequency) in
                            all.filter(|(at, _)| has_all || found.contains(numbers[*at]))
                        {
                            let score = score(at, frequency);
                            values[at] = match &best {
                                Some(before) => values[at].max(before[at] + score),
                                None => values[at] + score,
                            };
                        }
                    };
                    self.frequencies((&term, &blocks), fields.as_deref(), scoring.ranked, add)?;
                }
                return Ok(());
            }
        };
        for part in parts.iter().filter(|part| has_words(part) || part.kind == NodeKind::All) {
            // A conjunction scores only documents that match all of it.
            let is_whole = is_union && is_conjunction(part);
            let narrowed = if is_whole { Some(self.narrow(found, part)?) } else { None };
            let (found, weight) = (narrowed.as_ref().unwrap_or(found), weight * part.weight);
            alternative(values, &mut |values| {
                self.add_scores(scoring, (part, weight), found, values)
            })?;
        }
        Ok(())
    }

    /// Returns the number of documents that contain `term`.
    fn documents_with(&mut self, term: &[u8], blocks: &Blocks<'_>) -> Outcome<u64> {
        if is_in_one_field(blocks) {
            return Ok(blocks.iter().map(|(_, block)| block.len() as u64).sum());
        }
        if !self.known_counts.contains_key(term) {
            let count = self.with_terms(&[term], None)?.len();
            self.known_counts.insert(term.to_vec(), count);
        }
        Ok(self.known_counts[term])
    }

    /// Visits, in batches, the rank and term frequency of each document with the term in one of
    /// `fields`. As in RediSearch, the frequency covers the whole document.
    fn frequencies(
        &mut self,
        (term, blocks): (&[u8], &Blocks<'_>),
        fields: Option<&[u8]>,
        ranked: &Ranked,
        mut visit: impl FnMut(&[u32], &[u32]),
    ) -> Outcome {
        let (is_whole, mut parts) = (is_in_one_field(blocks), Vec::new());
        let is_selected = |field: u8| fields.is_none_or(|fields| fields.contains(&field));
        if is_whole && !blocks.first().is_some_and(|(field, _)| is_selected(*field)) {
            return Ok(());
        }
        let mut add = |this: &mut Self, field: u8, places: &[u32], frequencies: &mut [u32]| {
            let Some(own) = this.definition.fields.get(usize::from(field)) else { return Ok(()) };
            let count = term_weight(own.kind, term);
            if count > 1 || frequencies.contains(&0) {
                for (&at, frequency) in places.iter().zip(&mut *frequencies) {
                    let mut apart = Vec::new();
                    if *frequency == 0 {
                        let number = ranked.numbers[at as usize];
                        this.overflow_positions((term, field), number, &mut apart)?;
                    }
                    *frequency = (*frequency + apart.len() as u32).saturating_mul(count);
                }
            }
            let is_selected = is_selected(field);
            match is_whole {
                true => visit(places, frequencies),
                false => parts
                    .extend(places.iter().zip(frequencies).map(|it| (*it.0, *it.1, is_selected))),
            }
            Outcome::Ok(())
        };
        if let Some(known) = ranked.known.get(term) {
            for RankedPostings { field, ranks, frequencies } in known {
                self.budget.step(ranks.len() as u64)?;
                add(self, *field, ranks, &mut frequencies.clone())?;
            }
        } else {
            let (mut columns, mut overlaps) = ([[0; POSTINGS_MAX]; 2], ranked.overlap_test());
            self.budget.step(blocks.len() as u64)?;
            for (field, block) in blocks.iter().filter(|(_, block)| overlaps(block)) {
                self.charge(work_of(block))?;
                let (places, frequencies) = ranked.intersect(block, &mut columns);
                add(self, *field, places, frequencies)?;
            }
        }
        parts.sort_by_key(|(at, ..)| *at);
        let documents = parts.chunk_by(|one, other| one.0 == other.0);
        let (places, frequencies): (Vec<_>, Vec<_>) = documents
            .filter(|own| own.iter().any(|it| it.2))
            .map(|own| (own[0].0, own.iter().fold(0u32, |sum, it| sum.saturating_add(it.1))))
            .unzip();
        visit(&places, &frequencies);
        Ok(())
    }

    /// Returns a document's maximum term frequency. Only TFIDF needs it, so it is computed on
    /// demand.
    fn highest_frequency(&mut self, number: DocId) -> Outcome<f64> {
        let Some((_, record)) = self.key_of(number)? else { return Ok(1.0) };
        let (definition, mut frequencies) = (self.definition, BTreeMap::<Vec<u8>, u64>::new());
        for field in definition.fields.iter().filter(|field| !field.unindexed) {
            let FieldKind::Text { stemmed, .. } = field.kind else { continue };
            let (values, mut terms) = (values_of(&self.view, &record, field)?, Terms::default());
            self.charge(FIELD_WORK + values.len() as u64)?;
            terms.language = definition.language_of(&self.view, &record)?;
            for value in decode_values(&values) {
                if let Value::Text(text) = value {
                    terms.add(text, &definition.analysis, stemmed);
                }
            }
            terms.each(|term, positions| {
                let count = u64::from(term_weight(field.kind, term)) * positions.len() as u64;
                *frequencies.entry(term.to_vec()).or_default() += count;
            });
        }
        Ok(frequencies.into_values().max().unwrap_or(1) as f64)
    }
}

fn is_in_one_field(blocks: &Blocks<'_>) -> bool {
    blocks.first().map(|(field, _)| field) == blocks.last().map(|(field, _)| field)
}

/// Returns the weight of one occurrence of a term in a field.
fn term_weight(field: FieldKind, term: &[u8]) -> u32 {
    match field {
        FieldKind::Text { weight, .. } if term.first() == Some(&STEM_MARK) => {
            occurrence_weight(weight * STEM_WEIGHT)
        }
        FieldKind::Text { weight, .. } => occurrence_weight(weight),
        _ => 1,
    }
}
