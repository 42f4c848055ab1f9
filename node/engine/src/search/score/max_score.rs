//! Top-k pruning for BM25STD (block-max MaxScore).
//!
//! Scores are estimated one window of documents at a time, highest-weight term first. A block is
//! not decoded if it and all later terms cannot lift any of its documents into the top k. Its
//! highest score follows from the frequency width in its header and the window's shortest document.
//! A stored score would go stale when another field of a document changes. The remaining candidates
//! are scored exactly, so no reply depends on an estimate.

use roaring::RoaringBitmap;

use super::{CorpusStats, K1, Scorer, has_words, is_conjunction, is_in_one_field, term_weight};
use crate::base::failure::Outcome;
use crate::index::document_lengths::{self, DOCS_PER_ROW, LENGTH_CAP, Row};
use crate::index::postings::DocId;
use crate::index::runs::{Block, Column, POSTINGS_MAX, PostingLists};
use crate::query::syntax::ast::{Node, NodeKind};
use crate::search::evaluate::doc_sets::Union;
use crate::search::evaluate::postings::{Blocks, work_of};
use crate::search::evaluate::{Evaluation, LOOKUP_WORK};

/// Documents per window, sized to fit the L1 cache.
const WINDOW: usize = if cfg!(test) { 256 } else { 4096 };
/// Pruning is used only with at least this many matches per requested result, and at least one
/// match per `SPREAD_MAX` document IDs.
const MATCHES_MIN: u64 = if cfg!(test) { 2 } else { 64 };
const SPREAD_MAX: u64 = 64;
/// With this many postings per match, it pays to rule out the other documents first.
const SELECTIVITY_MIN: u64 = 4;
/// Maximum number of terms for pruning, since each term adds work to every window.
const TERMS_MAX: usize = 64;
/// An estimate is at least this fraction of the exact score.
const ROUNDING: f32 = 0.9999;
/// Number of score estimates compared at once.
const LANES: usize = 32;
/// Frequencies below this have their own score bounds.
const FREQUENCIES: usize = 9;

struct Term<'a> {
    /// Upper bound on the term's score.
    weight: f32,
    /// The same within the current window.
    window_max: f32,
    /// Whether the block headers bound its frequencies: it is in one field, and never overflowed.
    is_bounded: bool,
    blocks: Blocks<'a>,
    lists: Vec<List>,
}

/// The postings of a term in one field.
struct List {
    /// Indexes of the remaining blocks.
    left: std::ops::Range<usize>,
    /// How many of them overlap the current window.
    overlapping: usize,
    /// The weight of each occurrence.
    count: f32,
    is_selected: bool,
}

/// One window's estimates. A document whose length or frequency overflowed gets NaN and is always a
/// candidate.
struct Window<'a> {
    first: DocId,
    rows: [Row<'a>; WINDOW / DOCS_PER_ROW as usize],
    /// BM25 length normalization per word.
    damping: f32,
    /// The length of the shortest document.
    min_len: f32,
    sums: [f32; WINDOW],
    /// For a term in several fields: its frequency per document, and the documents that have it in
    /// a searched field.
    frequencies: Vec<f32>,
    selected: Vec<usize>,
}

impl<'a> Evaluation<'a> {
    /// Returns a superset of the best `max` matches, or `None` if all must be scored.
    pub(super) fn top_k_candidates(
        &mut self,
        (root, found): (&Node, &RoaringBitmap),
        max: usize,
        shared: Option<&CorpusStats>,
    ) -> Outcome<Option<RoaringBitmap>> {
        let (Some(first), Some(last)) = (found.min(), found.max()) else { return Ok(None) };
        let pays = self.lists.are_packed()
            && (1..=found.len() / MATCHES_MIN).contains(&(max as u64))
            && u64::from(last - first) / SPREAD_MAX < found.len();
        let (average, mut terms) = (self.totals(shared)?.1, Vec::new());
        if !pays || average <= 0.0 || !self.add_terms((root, root.weight), shared, &mut terms)? {
            return Ok(None);
        }
        terms.retain(|term| !term.lists.is_empty());
        terms.sort_by(|one, other| other.weight.total_cmp(&one.weight));
        let first = first - first % WINDOW as DocId;
        self.charge(u64::from(last - first) / SPREAD_MAX)?;
        let rows = document_lengths::rows(&self.tree, first, last)?;
        let mut window = Window {
            first,
            rows: Default::default(),
            damping: (0.75 * K1 / average) as f32,
            min_len: 0.0,
            sums: [0.0; WINDOW],
            frequencies: Vec::new(),
            selected: Vec::new(),
        };
        let mut best = TopK { max, ..TopK::default() };
        let blocks = terms.iter().flat_map(|term| term.blocks.iter());
        let postings: u64 = blocks.map(|(_, block)| block.len() as u64).sum();
        let selective = Some(found).filter(|found| found.len() < postings / SELECTIVITY_MIN);
        for (rows, first) in
            rows.chunks(window.rows.len()).zip((first..=DocId::MAX).step_by(WINDOW))
        {
            window.first = first;
            window.rows[..rows.len()].copy_from_slice(rows);
            window.min_len = rows.iter().map(Row::min_len).min().unwrap_or(0) as f32;
            terms.iter_mut().for_each(|term| window.enter(term));
            if terms.iter().map(|term| term.window_max).sum::<f32>() < best.threshold {
                continue;
            }
            window.reset(selective);
            for (at, term) in terms.iter().enumerate() {
                let to_come: f32 = terms[at + 1..].iter().map(|term| term.window_max).sum();
                self.charge(window.add(term, best.threshold - to_come))?;
            }
            best.take(&window, found);
        }
        best.prune();
        let mut all = Union::default();
        all.extend(best.known.into_iter().map(|(number, _)| number).chain(best.unknown));
        Ok(Some(all.finish()))
    }

    /// Appends a node's terms and returns whether its score is simply their sum.
    fn add_terms(
        &mut self,
        (node, weight): (&Node, f64),
        shared: Option<&CorpusStats>,
        terms: &mut Vec<Term<'a>>,
    ) -> Outcome<bool> {
        let parts = match &node.kind {
            NodeKind::And(parts) | NodeKind::Or(parts) => &parts[..],
            NodeKind::Optional(part) => std::slice::from_ref(&**part),
            // Extreme weights would lose precision in an f32.
            NodeKind::Word { .. } | NodeKind::Phrase(_) if (1e-9..1e9).contains(&weight) => {
                for name in self.terms_in(node)? {
                    terms.push(self.term(&name, (node, weight), shared)?);
                }
                return Ok(terms.len() <= TERMS_MAX);
            }
            _ => return Ok(false),
        };
        for part in parts.iter().filter(|part| has_words(part) || part.kind == NodeKind::All) {
            let counts_only_whole = !is_conjunction(node) && is_conjunction(part);
            if counts_only_whole || !self.add_terms((part, weight * part.weight), shared, terms)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn term(
        &mut self,
        name: &[u8],
        (node, weight): (&Node, f64),
        shared: Option<&CorpusStats>,
    ) -> Outcome<Term<'a>> {
        let (blocks, fields) = (self.blocks(name)?, self.fields_of(node));
        let rarity = self.idf((name, &blocks), (Scorer::Bm25Std, shared))?;
        let (mut lists, mut end) = (Vec::new(), 0);
        for own in blocks.chunk_by(|one, other| one.0 == other.0) {
            end += own.len();
            lists.extend(self.definition.fields.get(usize::from(own[0].0)).map(|field| List {
                left: end - own.len()..end,
                overlapping: 0,
                count: term_weight(field.kind, name) as f32,
                is_selected: fields.as_ref().is_none_or(|fields| fields.contains(&own[0].0)),
            }));
        }
        if !lists.iter().any(|list| list.is_selected) {
            lists.clear();
        }
        let weight = if lists.is_empty() { 0.0 } else { weight * rarity * (K1 + 1.0) } as f32;
        self.charge(LOOKUP_WORK)?;
        let is_bounded = !lists.is_empty()
            && is_in_one_field(&blocks)
            && !PostingLists::has_overflow(&self.tree, &[name, &[0]].concat())?;
        Ok(Term { weight, window_max: weight, is_bounded, blocks, lists })
    }
}

impl Window<'_> {
    /// Clears the estimates. Documents that are not among `matches` will not be scored.
    fn reset(&mut self, matches: Option<&RoaringBitmap>) {
        let Some(matches) = matches else { return self.sums.fill(0.0) };
        self.sums.fill(f32::NEG_INFINITY);
        let own = matches.range(self.first..=self.first + (WINDOW as DocId - 1));
        own.for_each(|number| self.sums[number as usize % WINDOW] = 0.0);
    }

    /// Advances a term to this window.
    fn enter(&self, term: &mut Term<'_>) {
        let (last, mut frequency) = (self.first + (WINDOW as DocId - 1), None);
        for List { left, overlapping, .. } in &mut term.lists {
            left.start +=
                term.blocks[left.clone()].iter().take_while(|it| it.1.last < self.first).count();
            let blocks = term.blocks[left.clone()].iter().take_while(|it| it.1.first <= last);
            *overlapping = blocks.clone().count();
            frequency = frequency.max(blocks.map(|(_, block)| block.max_frequency()).max());
        }
        term.window_max = frequency.map_or(0.0, |frequency| self.max_score(term, frequency));
    }

    /// Returns an upper bound on a term's score in a posting with at most this frequency.
    #[inline]
    fn max_score(&self, term: &Term<'_>, frequency: u32) -> f32 {
        match term.is_bounded {
            true => {
                term.weight * self.tf_factor(frequency as f32 * term.lists[0].count, self.min_len)
            }
            false => term.weight,
        }
    }

    #[inline]
    fn tf_factor(&self, frequency: f32, len: f32) -> f32 {
        frequency / (frequency + (0.25 * K1) as f32 + self.damping * len)
    }

    /// Adds a term's scores, possibly skipping documents whose estimate would stay below `needed`.
    /// Returns the work done.
    fn add(&mut self, term: &Term<'_>, needed: f32) -> u64 {
        let (first, last) = (self.first, self.first + (WINDOW as DocId - 1));
        let (is_whole, mut work) = (is_in_one_field(&term.blocks), term.lists.len() as u64);
        if !is_whole {
            self.frequencies.clear();
            self.frequencies.resize(WINDOW, 0.0);
        }
        // The estimate that a document needs before this term, by frequency. The last is for all
        // higher frequencies.
        let mut needed_before = [needed - term.window_max; FREQUENCIES];
        for (needed_before, frequency) in needed_before[..FREQUENCIES - 1].iter_mut().zip(0..) {
            *needed_before = needed - self.max_score(term, frequency);
        }
        let needed_for = |frequency: u32| needed_before[(frequency as usize).min(FREQUENCIES - 1)];
        let [places, frequencies] = &mut [[0; POSTINGS_MAX]; 2];
        for List { left, overlapping, count, is_selected } in &term.lists {
            for (_, block) in &term.blocks[left.start..][..*overlapping] {
                let [from, to] =
                    [block.first, block.last].map(|it| (it.clamp(first, last) - first) as usize);
                let needed = needed_for(block.max_frequency());
                // A sparse block is cheaper to decode than to rule out.
                let is_dense = to - from < LANES * block.len();
                if is_dense
                    && self.sums[from..=to].chunks(LANES).all(|sums| are_below(sums, needed))
                {
                    continue;
                }
                work += work_of(block);
                let len = self.promising(block, [places, frequencies], needed_for);
                for (&at, &frequency) in places[..len].iter().zip(&*frequencies) {
                    let at = at as usize % WINDOW;
                    let frequency =
                        if frequency == 0 { f32::NAN } else { frequency as f32 * count };
                    if is_whole {
                        self.score(at, term.weight, frequency);
                    } else {
                        self.frequencies[at] += frequency;
                        self.selected.extend(is_selected.then_some(at));
                    }
                }
            }
        }
        while let Some(at) = self.selected.pop() {
            let frequency = std::mem::take(&mut self.frequencies[at]);
            self.score(at, term.weight, frequency);
        }
        work
    }

    #[inline]
    fn score(&mut self, at: usize, weight: f32, frequency: f32) {
        let len = match self.rows[at / DOCS_PER_ROW as usize].of(self.first + at as DocId) {
            Some(len @ ..LENGTH_CAP) => len as f32,
            _ => f32::NAN,
        };
        self.sums[at] += weight * self.tf_factor(frequency, len);
    }

    /// Decodes the offsets and frequencies of the postings in this window whose documents have the
    /// estimate that they need. Returns their number.
    #[inline]
    fn promising(
        &self,
        block: &Block<'_>,
        [places, frequencies]: [&mut Column; 2],
        needed_for: impl Fn(u32) -> f32,
    ) -> usize {
        block.doc_ids(places);
        block.frequencies(frequencies);
        let mut len = 0;
        for posting in 0..block.len().min(POSTINGS_MAX) {
            let (at, frequency) = (places[posting].wrapping_sub(self.first), frequencies[posting]);
            // Branchless, since a branch here would often be mispredicted.
            (places[len % POSTINGS_MAX], frequencies[len % POSTINGS_MAX]) = (at, frequency);
            len += usize::from(
                (at < WINDOW as u32) & (self.sums[at as usize % WINDOW] >= needed_for(frequency)),
            );
        }
        len
    }
}

/// Whether all sums are below `bound`. There is no early exit, so that the loop vectorizes.
#[inline]
fn are_below(sums: &[f32], bound: f32) -> bool {
    sums.iter().fold(true, |are, sum| are & (*sum < bound))
}

/// The top-k candidates so far.
#[derive(Default)]
struct TopK {
    max: usize,
    /// The pruning threshold.
    threshold: f32,
    known: Vec<(DocId, f32)>,
    /// Candidates left after the last pruning; more than `max` on ties.
    retained: usize,
    unknown: Vec<DocId>,
}

impl TopK {
    /// Collects a window's candidates.
    fn take(&mut self, window: &Window<'_>, found: &RoaringBitmap) {
        let firsts = (window.first..=DocId::MAX).step_by(LANES);
        for (sums, first) in window.sums.as_chunks::<LANES>().0.iter().zip(firsts) {
            if are_below(sums, self.threshold) {
                continue;
            }
            for (&sum, number) in sums.iter().zip(first..=DocId::MAX) {
                match sum.is_nan() {
                    _ if sum < self.threshold || !found.contains(number) => {}
                    true => self.unknown.push(number),
                    false => self.known.push((number, sum)),
                }
            }
            if self.known.len() > 2 * self.retained {
                self.prune();
            }
        }
    }

    fn prune(&mut self) {
        if self.known.len() >= self.max {
            let (_, last, _) = self
                .known
                .select_nth_unstable_by(self.max - 1, |one, other| other.1.total_cmp(&one.1));
            self.threshold = last.1 * ROUNDING;
            self.known.retain(|(_, sum)| *sum >= self.threshold);
        }
        self.retained = self.known.len();
    }
}
