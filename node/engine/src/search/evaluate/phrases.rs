//! Phrase and proximity queries.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringBitmap;

use super::Evaluation;
use super::adjacency::{self, PhraseWord};
use super::doc_sets::Union;
use super::postings::{BLOCK_BYTES, Blocks, Positions, in_field, work_of};
use super::proximity::{match_ordered, match_unordered};
use crate::base::failure::Outcome;
use crate::index::postings::DocId;
use crate::index::runs::POSTINGS_MAX;
use crate::query::syntax::ast::{Node, NodeKind};
use crate::search::score::has_words;

/// Memory overhead of one word's position list in a document.
const POSITIONS_OVERHEAD_BYTES: u64 = 400;

/// A word's sorted positions in each field of a document.
type FieldPositions = BTreeMap<u8, Vec<u32>>;
/// A query word: its terms and the fields to search.
type Word = (Vec<Vec<u8>>, Option<Vec<u8>>);

impl<'a> Evaluation<'a> {
    /// Returns the documents that contain these words consecutively.
    pub(super) fn phrase(&mut self, node: &Node, words: &[Vec<u8>]) -> Outcome<RoaringBitmap> {
        let fields = self.fields_of(node);
        if words.len() < 2 {
            return self.with_terms(words, fields.as_deref());
        }
        self.preload_blocks(words)?;
        let words_after: BTreeMap<_, u32> = words.iter().rev().zip(0..).collect();
        let (blocks, held_bytes) = self.hold_blocks(words_after.keys().copied())?;
        let (mut found, mut undecided) = (RoaringBitmap::new(), RoaringBitmap::new());
        for field in fields.unwrap_or_else(|| (0..self.definition.fields.len() as u8).collect()) {
            self.budget.step(blocks.len() as u64)?;
            let mut own = Vec::from_iter(blocks.values().zip(words_after.values()).map(
                |(all, &words_after)| PhraseWord { blocks: in_field(all, field), words_after },
            ));
            let [adjacent, overflowed] = adjacency::find(&mut own, &mut self.budget)?;
            found |= &adjacent - self.expired_in(field, &adjacent)?;
            undecided |= overflowed;
        }
        drop(blocks);
        self.budget.release(held_bytes);
        // Intersecting once for each repetition of a word would take quadratic time.
        if words_after.len() < words.len() {
            undecided |= std::mem::take(&mut found);
        }
        let words = self.words_of(node, [node].into_iter())?;
        Ok(self.with_words_near(undecided - &found, &words, Some(0), true)? | found)
    }

    /// Returns each term's blocks, and the bytes to release when they are dropped.
    fn hold_blocks<'t>(
        &mut self,
        terms: impl Iterator<Item = &'t Vec<u8>>,
    ) -> Outcome<(BTreeMap<&'t Vec<u8>, Blocks<'a>>, u64)> {
        let (mut blocks, mut held_bytes) = (BTreeMap::new(), 0);
        for term in terms {
            let own = self.blocks(term)?;
            let bytes = size_of::<Positions<'_>>() as u64 + own.len() as u64 * BLOCK_BYTES;
            self.budget.reserve(bytes)?;
            held_bytes += bytes;
            blocks.insert(term, own);
        }
        Ok((blocks, held_bytes))
    }

    /// Filters `found` by the proximity of the words in `parts`.
    pub(super) fn retain_near(
        &mut self,
        found: RoaringBitmap,
        node: &Node,
        parts: &[Node],
        slop: Option<u32>,
        in_order: bool,
    ) -> Outcome<RoaringBitmap> {
        let words = self.words_of(
            node,
            parts.iter().filter(|part| !matches!(part.kind, NodeKind::Optional(_))),
        )?;
        self.with_words_near(found, &words, slop, in_order)
    }

    /// Filters `found` by the proximity of `words`, reading each distinct word's positions once.
    fn with_words_near(
        &mut self,
        found: RoaringBitmap,
        words: &[Word],
        slop: Option<u32>,
        in_order: bool,
    ) -> Outcome<RoaringBitmap> {
        if words.len() < 2 || found.is_empty() {
            return Ok(found);
        }
        let different = Vec::from_iter(words.iter().collect::<BTreeSet<&Word>>());
        let order: Vec<usize> =
            words.iter().map(|word| different.partition_point(|other| *other < word)).collect();
        let (blocks, held_bytes) =
            self.hold_blocks(different.iter().flat_map(|(terms, _)| terms))?;
        let mut kept = RoaringBitmap::new();
        for field in 0..self.definition.fields.len() as u8 {
            self.budget.step(blocks.len() as u64)?;
            let readers = different.iter().map(|(terms, fields)| {
                let is_selected = fields.as_ref().is_none_or(|fields| fields.contains(&field));
                let terms = terms.iter().filter(|_| is_selected);
                let all: Vec<_> =
                    terms.filter_map(|term| Positions::new(term, &blocks[term], field)).collect();
                (!all.is_empty()).then_some(all)
            });
            if let Some(mut readers) = readers.collect::<Option<Vec<_>>>() {
                let near =
                    self.near_in_field(&(&found - &kept), &mut readers, &order, (slop, in_order))?;
                kept |= &near - self.expired_in(field, &near)?;
            }
        }
        self.budget.release(held_bytes);
        Ok(kept)
    }

    /// Returns the documents in which the words occur within `slop` in one field. `order` lists the
    /// query's words as indexes into `readers`.
    fn near_in_field(
        &mut self,
        found: &RoaringBitmap,
        readers: &mut [Vec<Positions<'_>>],
        order: &[usize],
        (slop, in_order): (Option<u32>, bool),
    ) -> Outcome<RoaringBitmap> {
        let (mut places, mut kept) = (vec![Vec::new(); readers.len()], Union::default());
        let before = self.budget.reserved_bytes();
        'documents: for number in found {
            for (own, readers) in places.iter_mut().zip(&mut *readers) {
                let capacity = own.capacity();
                own.clear();
                readers.iter_mut().try_for_each(|reader| reader.read(self, number, own))?;
                self.charge(readers.len().max(own.len()) as u64)?;
                if own.capacity() > capacity {
                    self.budget.reserve(((own.capacity() - capacity) * size_of::<u32>()) as u64)?;
                }
                if own.is_empty() {
                    continue 'documents;
                }
                if readers.len() > 1 {
                    own.sort_unstable();
                }
                own.dedup();
            }
            let are_near = match (in_order, slop) {
                (true, _) => match_ordered(&places, order, slop, &mut self.budget)?,
                (false, Some(slop)) => match_unordered(&places, order, slop, &mut self.budget)?,
                (false, None) => true,
            };
            kept.extend(are_near.then_some(number));
        }
        self.budget.release_to(before);
        Ok(kept.finish())
    }

    /// Returns the distance between the query's words in each document. TFIDF and BM25 divide their
    /// scores by it.
    pub(crate) fn spans(&mut self, root: &Node, found: &RoaringBitmap) -> Outcome<Vec<u32>> {
        let words = match &root.kind {
            NodeKind::And(parts) | NodeKind::Or(parts) => {
                let parts: Vec<&Node> = parts.iter().filter(|part| has_words(part)).collect();
                match parts[..] {
                    // Only one clause has words. The others are filters.
                    [part] => return self.spans(part, found),
                    _ => self.words_of(root, parts.into_iter())?,
                }
            }
            NodeKind::Phrase(_) => self.words_of(root, [root].into_iter())?,
            _ => Vec::new(),
        };
        if words.len() < 2 {
            return Ok(vec![1; found.len() as usize]);
        }
        let mut all: BTreeMap<DocId, Vec<FieldPositions>> = BTreeMap::new();
        for word in &words {
            for (number, places) in self.positions_in(word, found)? {
                all.entry(number).or_default().push(places);
            }
        }
        Ok(found.iter().map(|number| all.get(&number).map_or(1, |words| span(words))).collect())
    }

    /// Returns a word's positions in the documents of `found`, with one pass per term.
    fn positions_in(
        &mut self,
        (terms, fields): &Word,
        found: &RoaringBitmap,
    ) -> Outcome<BTreeMap<DocId, FieldPositions>> {
        let mut all: BTreeMap<DocId, FieldPositions> = BTreeMap::new();
        let mut column = [0; POSTINGS_MAX];
        for term in terms {
            for one @ (field, block) in self.blocks(term)?.iter() {
                self.charge(work_of(block))?;
                let mut numbers =
                    block.doc_ids(&mut column).iter().filter(|it| found.contains(**it)).peekable();
                if fields.as_ref().is_none_or(|fields| fields.contains(field))
                    && numbers.peek().is_some()
                    && let Some(mut reader) =
                        Positions::new(term, std::slice::from_ref(one), *field)
                {
                    for &number in numbers {
                        let positions = all.entry(number).or_default().entry(*field).or_default();
                        let before = positions.len();
                        reader.read(self, number, positions)?;
                        self.budget.reserve(
                            POSITIONS_OVERHEAD_BYTES + size_of_val(&positions[before..]) as u64,
                        )?;
                    }
                }
            }
        }
        all.values_mut()
            .flat_map(FieldPositions::values_mut)
            .for_each(|positions| positions.sort_unstable());
        Ok(all)
    }

    /// Returns the words in the given query clauses.
    fn words_of<'n>(
        &mut self,
        node: &Node,
        parts: impl Iterator<Item = &'n Node>,
    ) -> Outcome<Vec<Word>> {
        let mut words = Vec::new();
        for part in parts {
            let fields = self.fields_of(if part.fields.is_some() { part } else { node });
            match &part.kind {
                NodeKind::Phrase(phrase) => {
                    words.extend(phrase.iter().map(|word| (vec![word.clone()], fields.clone())));
                }
                _ => {
                    // A node without words, such as a tag, has no position.
                    let terms = self.terms_in(part)?;
                    words.extend((!terms.is_empty()).then_some((terms, fields)));
                }
            }
        }
        Ok(words)
    }
}

/// Returns the Euclidean norm of the minimum distances between consecutive words, rounded down as
/// in RediSearch. Words with no field in common count as adjacent.
fn span(words: &[FieldPositions]) -> u32 {
    let square = |pair: &[FieldPositions]| {
        let shared = pair[0].iter().filter_map(|(field, one)| Some((one, pair[1].get(field)?)));
        let distances = shared.flat_map(|(one, other)| {
            one.iter().flat_map(|place| {
                let after = other.partition_point(|other| other < place);
                other
                    .iter()
                    .skip(after.saturating_sub(1))
                    .take(2)
                    .map(|other| other.abs_diff(*place))
            })
        });
        u64::from(distances.min().unwrap_or(1)).pow(2)
    };
    words.windows(2).map(square).fold(0, u64::saturating_add).isqrt().max(1) as u32
}
