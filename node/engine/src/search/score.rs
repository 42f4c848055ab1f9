//! How well documents match, as RediSearch 8 counts it. Scores are each node's own, and no part of the data.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::evaluate::{Evaluation, FIELD_WORK, LOOK_UP};
use crate::base::failure::{Failure, Outcome};
use crate::index::definition::Kind as FieldKind;
use crate::index::document::{Value, each, values_of};
use crate::index::elements::{Known, State, document};
use crate::index::postings::{DOCUMENT, Number, frequency, occurrence, term_name, term_posting};
use crate::query::syntax::ast::{Kind, Node};
use crate::query::text::terms::{STEM_MARK, Terms};

/// RediSearch keeps this constant as an f32.
const K1: f64 = 1.2f32 as f64;
/// The weight of a stem beside its word.
const STEM_WEIGHT: f64 = 0.2;

/// A formula for scores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25Std,
    /// BM25STD, divided by the best score.
    Bm25StdNorm,
    /// The hyperbolic tangent of a quarter of BM25STD.
    Bm25StdTanh,
    /// An older formula, which disregards the length of the document.
    Bm25,
    /// Frequency times rarity, divided by the frequency of the document's commonest term.
    TfIdf,
    /// The same, divided by the length of the document.
    TfIdfDocNorm,
    /// The sum of the frequencies; of alternatives the highest.
    DisMax,
    /// The SCORE of the index.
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

    /// The weight of a term that so many of all documents have.
    fn rarity(self, documents: f64, with_term: f64) -> f64 {
        match self {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                libm::log(1.0 + ((documents - with_term).max(0.0) + 0.5) / (with_term + 0.5))
            }
            Scorer::DisMax | Scorer::DocScore => 1.0,
            _ => libm::log2(1.0 + (documents + 1.0) / with_term.max(1.0)).floor(),
        }
    }

    /// The share of that weight for a document of `len` words, where documents have `average`.
    fn share(self, frequency: f64, len: f64, average: f64) -> f64 {
        match self {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                let fullness = if average > 0.0 { len / average } else { 1.0 };
                frequency * (K1 + 1.0) / (frequency + K1 * (0.25 + 0.75 * fullness))
            }
            Scorer::Bm25 => frequency / (frequency + K1 * (0.5 + 0.5 * average)),
            Scorer::TfIdfDocNorm => frequency / len.max(1.0),
            Scorer::TfIdf | Scorer::DisMax | Scorer::DocScore => frequency,
        }
    }
}

/// The counts that scores depend on. Those of several shards are added up first, so that a document scores the same
/// wherever it lies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) documents: u64,
    pub(crate) words: u64,
    /// The number of documents that have each term of the query.
    pub(crate) with_term: BTreeMap<Vec<u8>, u64>,
}

impl Counts {
    pub(crate) fn add(&mut self, other: Counts) {
        self.documents += other.documents;
        self.words += other.words;
        for (term, count) in other.with_term {
            *self.with_term.entry(term).or_default() += count;
        }
    }
}

/// The scores of documents, in the order of their numbers.
#[derive(Default)]
pub(crate) struct Scores {
    numbers: Vec<Number>,
    values: Vec<f64>,
}

impl Scores {
    pub(crate) fn of(&self, number: Number) -> f64 {
        self.numbers.binary_search(&number).map_or(0.0, |at| self.values[at])
    }

    pub(crate) fn highest(&self) -> f64 {
        self.values.iter().copied().fold(0.0, f64::max)
    }

    /// The documents with the highest scores; the older of two equal ones comes first.
    pub(crate) fn best(&self, most: usize) -> Vec<Number> {
        let mut places: Vec<usize> = (0..self.numbers.len()).collect();
        let compare = |one: &usize, other: &usize| {
            self.values[*other].total_cmp(&self.values[*one]).then(one.cmp(other))
        };
        if most < places.len() {
            places.select_nth_unstable_by(most, compare);
            places.truncate(most);
        }
        places.sort_unstable_by(compare);
        places.into_iter().map(|at| self.numbers[at]).collect()
    }
}

/// Whether a part of a query tells documents apart that match it.
pub(crate) fn has_words(node: &Node) -> bool {
    match &node.kind {
        Kind::And(parts) | Kind::Or(parts) => parts.iter().any(has_words),
        Kind::Optional(part) => has_words(part),
        Kind::Word { .. } | Kind::Prefix(_) | Kind::Suffix(_) | Kind::Infix(_) => true,
        Kind::Wildcard(_) | Kind::Fuzzy { .. } | Kind::Phrase(_) => true,
        _ => false,
    }
}

/// All that the parts of one query are scored with.
struct Scoring<'s> {
    scorer: Scorer,
    /// The counts of all shards, if there are several.
    shared: Option<&'s Counts>,
    documents: f64,
    average: f64,
    numbers: &'s [Number],
    /// The words of each of these documents.
    lens: Vec<u32>,
}

impl Scoring<'_> {
    /// The score of a term for the document at this place.
    fn score(&self, at: usize, weight: f64, frequency: f64) -> f64 {
        weight * self.scorer.share(frequency, self.lens[at].into(), self.average)
    }
}

impl Evaluation<'_> {
    /// This shard's share of the counts that a query is scored with.
    pub(crate) fn counts(&mut self, root: &Node) -> Outcome<Counts> {
        let State { documents, words, .. } = State::of(&self.tree)?;
        let mut with_term = BTreeMap::new();
        for term in self.terms_in(root)? {
            let (count, _) = self.frequencies(&term, None, &RoaringBitmap::new())?;
            with_term.insert(term, count);
        }
        Ok(Counts { documents, words, with_term })
    }

    /// The scores of the documents that a query has found.
    pub(crate) fn scores(
        &mut self,
        root: &Node,
        found: &RoaringBitmap,
        (scorer, shared): (Scorer, Option<&Counts>),
    ) -> Outcome<Scores> {
        self.charge(found.len())?;
        let numbers: Vec<Number> = found.iter().collect();
        let (mut values, own) = (vec![0.0; numbers.len()], self.definition.score);
        if scorer == Scorer::DocScore {
            values.fill(own);
            return Ok(Scores { numbers, values });
        }
        let state = State::of(&self.tree)?;
        let (documents, words) =
            shared.map_or((state.documents, state.words), |all| (all.documents, all.words));
        let (documents, lens) = (documents as f64, self.lens(found, state.documents)?);
        let average = words as f64 / documents.max(1.0);
        let scoring = Scoring { scorer, shared, documents, average, numbers: &numbers, lens };
        self.add_scores(&scoring, (root, root.weight), found, &mut values)?;
        for (value, number) in values.iter_mut().zip(&numbers) {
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

    /// The words of each document.
    fn lens(&mut self, found: &RoaringBitmap, documents: u64) -> Outcome<Vec<u32>> {
        let mut lens = Vec::with_capacity(found.len() as usize);
        if found.len() * LOOK_UP > documents {
            self.walk(&[DOCUMENT], &mut |name, value| {
                let known = Known::read(name, value).filter(|known| found.contains(known.number));
                lens.extend(known.map(|known| known.words));
                true
            })?;
            lens.resize(found.len() as usize, 0);
            return Ok(lens);
        }
        for number in found {
            self.charge(LOOK_UP)?;
            lens.push(document(&self.tree, number)?.map_or(0, |(_, known)| known.words));
        }
        Ok(lens)
    }

    /// Adds the scores of a part to those of the documents, which all match it unless it is a single word or pattern.
    fn add_scores(
        &mut self,
        scoring: &Scoring<'_>,
        (node, weight): (&Node, f64),
        found: &RoaringBitmap,
        values: &mut [f64],
    ) -> Outcome {
        let is_union = !matches!(node.kind, Kind::And(_) | Kind::Phrase(_));
        // DISMAX counts only the best of alternatives.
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
            Kind::And(parts) | Kind::Or(parts) => &parts[..],
            Kind::Optional(part) => std::slice::from_ref(&**part),
            Kind::All => {
                self.charge(found.len())?;
                for at in
                    found.iter().filter_map(|number| scoring.numbers.binary_search(&number).ok())
                {
                    values[at] += scoring.score(at, weight, 1.0);
                }
                return Ok(());
            }
            _ => {
                let fields = self.fields_of(node);
                for term in self.terms_in(node)? {
                    let (with_term, frequencies) =
                        self.frequencies(&term, fields.as_deref(), found)?;
                    let shared = scoring.shared.and_then(|all| all.with_term.get(&term));
                    let with_term = shared.copied().unwrap_or(with_term) as f64;
                    let weight = weight * scoring.scorer.rarity(scoring.documents, with_term);
                    // A pattern may have many terms, so each touches only its own documents.
                    for (number, frequency) in frequencies {
                        let Ok(at) = scoring.numbers.binary_search(&number) else { continue };
                        let score = scoring.score(at, weight, frequency.into());
                        values[at] = match &best {
                            Some(before) => values[at].max(before[at] + score),
                            None => values[at] + score,
                        };
                    }
                }
                return Ok(());
            }
        };
        for part in parts.iter().filter(|part| has_words(part) || part.kind == Kind::All) {
            // Words that belong together count only where the document has them all.
            let is_whole = is_union && matches!(part.kind, Kind::And(_) | Kind::Phrase(_));
            let narrowed = if is_whole { Some(self.narrow(found, part)?) } else { None };
            let (found, weight) = (narrowed.as_ref().unwrap_or(found), weight * part.weight);
            alternative(values, &mut |values| {
                self.add_scores(scoring, (part, weight), found, values)
            })?;
        }
        Ok(())
    }

    /// The number of documents with a term, and its frequency in those found that have it in one of the fields. As in
    /// RediSearch the frequency is that of the whole document.
    fn frequencies(
        &mut self,
        term: &[u8],
        fields: Option<&[u8]>,
        found: &RoaringBitmap,
    ) -> Outcome<(u64, Vec<(Number, u32)>)> {
        let (definition, mut with_term, mut postings) =
            (self.definition, RoaringBitmap::new(), Vec::new());
        self.walk(&term_name(term), &mut |name, value| {
            let Some(posting) = term_posting(name) else { return true };
            with_term.insert(posting.number);
            if found.contains(posting.number)
                && let Some(field) = definition.fields.get(usize::from(posting.field))
            {
                let is_meant = fields.is_none_or(|fields| fields.contains(&posting.field));
                let frequency = frequency(value).saturating_mul(count_of(field.kind, term));
                postings.push((posting.number, frequency, is_meant));
            }
            true
        })?;
        postings.sort_by_key(|(number, ..)| *number);
        let documents = postings.chunk_by(|one, other| one.0 == other.0);
        let meant = documents.filter(|postings| postings.iter().any(|posting| posting.2));
        let sum = |postings: &[(Number, u32, bool)]| {
            (
                postings[0].0,
                postings.iter().fold(0u32, |sum, posting| sum.saturating_add(posting.1)),
            )
        };
        Ok((with_term.len(), meant.map(sum).collect()))
    }

    /// The frequency of a document's commonest term. Only TFIDF asks for it, so it is counted here and not kept.
    fn highest_frequency(&mut self, number: Number) -> Outcome<f64> {
        let Some((_, record)) = self.key_of(number)? else { return Ok(1.0) };
        let (definition, mut frequencies) = (self.definition, BTreeMap::<Vec<u8>, u64>::new());
        for field in definition.fields.iter().filter(|field| !field.unindexed) {
            let FieldKind::Text { stemmed, .. } = field.kind else { continue };
            let (values, mut terms) = (values_of(&self.view, &record, field)?, Terms::default());
            self.charge(FIELD_WORK + values.len() as u64)?;
            for value in each(&values) {
                if let Value::Text(text) = value {
                    terms.add(text, &definition.analysis, stemmed);
                }
            }
            for (term, positions) in terms.positions {
                let count = u64::from(count_of(field.kind, &term)) * positions.len() as u64;
                *frequencies.entry(term).or_default() += count;
            }
        }
        Ok(frequencies.into_values().max().unwrap_or(1) as f64)
    }
}

/// The count of each occurrence of a term in a field.
fn count_of(field: FieldKind, term: &[u8]) -> u32 {
    match field {
        FieldKind::Text { weight, .. } if term.first() == Some(&STEM_MARK) => {
            occurrence(weight * STEM_WEIGHT)
        }
        FieldKind::Text { weight, .. } => occurrence(weight),
        _ => 1,
    }
}
