//! Intersects the words of a conjunction in one pass, and keeps the matches' term frequencies, so
//! that scoring need not decode the postings again.
//!
//! It takes one window of document IDs at a time, rarest word first. A document's mark counts the
//! words that it has so far. A block without a candidate in its range is not decoded.

use std::cell::Cell;
use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::Evaluation;
use super::doc_sets::{Ranked, RankedPostings};
use super::postings::work_of;
use crate::base::failure::Outcome;
use crate::index::incremental_update::IndexState;
use crate::index::postings::DocId;
use crate::index::runs::{Block, Column, POSTINGS_MAX};
use crate::query::syntax::ast::Node;

/// Documents per window, sized to fit the L1 cache.
const WINDOW: usize = if cfg!(test) { 256 } else { 8192 };
/// The rarest word must be in at least one of this many document IDs, since each window has a
/// fixed cost.
const SPREAD_MAX: u64 = 512;
/// The rarest word must be in at most one of this many documents, or most of its postings are
/// likely to match.
const SPREAD_MIN: u64 = if cfg!(test) { 2 } else { 4 };
/// The pass is abandoned with fewer postings per match. Bitmaps and top-k pruning are then faster.
const SELECTIVITY_MIN: u64 = if cfg!(test) { 3 } else { 10 };
/// Maximum number of words, and of their posting lists.
const LISTS_MAX: usize = 64;
/// Maximum postings kept for scoring. Their 32 MiB are not charged to the query.
const KEPT_MAX: u64 = 1 << 22;
/// The mark of a window's first match. The others follow in order.
const MATCHED: u16 = LISTS_MAX as u16 + 1;

type Marks = [u16; WINDOW];

/// The documents that contain all words of a conjunction.
pub(crate) struct Intersection {
    pub(crate) all: RoaringBitmap,
    pub(crate) ranked: Ranked,
}

/// The postings of a term in one field.
struct List<'b> {
    /// The word's position, rarest first.
    word: u16,
    /// The term's index among all terms.
    term: usize,
    /// Other fields match nothing, but count towards the term frequency.
    is_searched: bool,
    /// The remaining blocks.
    blocks: &'b [(u8, Block<'b>)],
    /// This window's postings of documents that have all earlier words: the frequency in the upper
    /// 16 bits, and the document's offset in the lower.
    candidates: Vec<u32>,
    kept: RankedPostings,
}

impl Evaluation<'_> {
    /// Returns the documents that contain all `words`, or `None` if a set per word is cheaper. The
    /// words come with their numbers of postings, in ascending order.
    pub(super) fn intersect(&mut self, words: &[(u64, &Node)]) -> Outcome<Option<RoaringBitmap>> {
        let [(rarest, _), _, ..] = *words else { return Ok(None) };
        let pays = (1..=IndexState::of(&self.tree)?.documents / SPREAD_MIN).contains(&rarest);
        if !pays || words.len() > LISTS_MAX || !self.lists.are_packed() || self.expired.exist() {
            return Ok(None);
        }
        let mut terms = Vec::new();
        for ((_, node), word) in words.iter().zip(0..) {
            for name in self.terms_in(node)? {
                terms.push((word, self.blocks(&name)?, name));
            }
        }
        let mut lists = Vec::new();
        for (term, &(word, ref blocks, _)) in terms.iter().enumerate() {
            let fields = self.fields_of(words[usize::from(word)].1);
            for blocks in blocks.chunk_by(|one, other| one.0 == other.0) {
                let field = blocks[0].0;
                let is_searched = fields.as_ref().is_none_or(|fields| fields.contains(&field));
                let kept = RankedPostings { field, ..RankedPostings::default() };
                lists.push(List { word, term, is_searched, blocks, candidates: Vec::new(), kept });
            }
        }
        let lasts = lists.iter().filter_map(|list| list.blocks.last());
        let last = lasts.map(|(_, block)| block.last).max().unwrap_or(0);
        let is_too_large = lists.len() > LISTS_MAX || rarest * lists.len() as u64 > KEPT_MAX;
        if is_too_large || rarest < u64::from(last) / SPREAD_MAX {
            return Ok(None);
        }
        let Some(numbers) = self.match_lists(&mut lists, words, last)? else { return Ok(None) };
        let mut kept = vec![Vec::new(); terms.len()];
        lists.into_iter().for_each(|list| kept[list.term].push(list.kept));
        let known = BTreeMap::from_iter(terms.into_iter().map(|(.., name)| name).zip(kept));
        let all = RoaringBitmap::from_sorted_iter(numbers.iter().copied()).expect("they ascend");
        let ranked = Ranked::with_postings(numbers, known);
        Ok(Some(self.intersection.insert(Intersection { all, ranked }).all.clone()))
    }

    /// Returns the documents up to `last` that are in a searched list of every word, or `None` as
    /// soon as they turn out to be too many.
    fn match_lists(
        &mut self,
        lists: &mut [List<'_>],
        words: &[(u64, &Node)],
        last: DocId,
    ) -> Outcome<Option<Vec<DocId>>> {
        let postings: u64 = words.iter().map(|(postings, _)| postings).sum();
        let windows = u64::from(last) / WINDOW as u64 + 1;
        let matches_per_window = postings.div_ceil(windows * SELECTIVITY_MIN) as usize;
        let (mut marks, mut columns) = ([0; WINDOW], [[0; POSTINGS_MAX]; 2]);
        let (mut numbers, mut offsets) = (Vec::new(), Vec::<u16>::new());
        for (window, first) in (0..=last).step_by(WINDOW).enumerate() {
            marks.fill(0);
            offsets.clear();
            for own in lists.chunk_by_mut(|one, other| one.word == other.word) {
                for list in own.iter_mut() {
                    self.charge(list.find_candidates(first, &marks, &mut columns))?;
                }
                for list in own.iter().filter(|list| list.is_searched) {
                    let (found, mark) = (list.candidates.iter(), list.word + 1);
                    match usize::from(mark) == words.len() {
                        true => offsets.extend(found.map(|it| *it as u16)),
                        false => found.for_each(|it| marks[*it as usize % WINDOW] = mark),
                    }
                }
            }
            // The stable sort merges the ascending runs of the lists.
            offsets.sort();
            offsets.dedup();
            // One window of slack, for matches that are not spread evenly.
            if numbers.len() + offsets.len()
                > matches_per_window * (window + 2).min(windows as usize)
            {
                return Ok(None);
            }
            for (offset, rank) in offsets.iter().zip(MATCHED..) {
                marks[usize::from(*offset) % WINDOW] = rank;
            }
            lists.iter_mut().for_each(|list| list.keep_matches(&marks, numbers.len() as u32));
            numbers.extend(offsets.iter().map(|offset| first + DocId::from(*offset)));
        }
        Ok(Some(numbers))
    }
}

impl List<'_> {
    /// Finds the candidates in the window that starts at `first`. Returns the work done.
    fn find_candidates(&mut self, first: DocId, marks: &Marks, columns: &mut [Column; 2]) -> u64 {
        let (last, word, mut work) = (first + (WINDOW as DocId - 1), self.word, 1);
        let [numbers, frequencies] = columns;
        self.candidates.clear();
        self.blocks = &self.blocks[self.blocks.iter().take_while(|it| it.1.last < first).count()..];
        for (_, block) in self.blocks.iter().take_while(|it| it.1.first <= last) {
            let [from, to] =
                [block.first, block.last].map(|it| (it.clamp(first, last) - first) as usize);
            if !marks[from..=to].contains(&word) {
                continue;
            }
            work += work_of(block);
            let numbers = block.doc_ids(numbers);
            let own = match first <= block.first && block.last <= last {
                true => 0..numbers.len(),
                false => {
                    numbers.partition_point(|it| *it < first)
                        ..numbers.partition_point(|it| *it <= last)
                }
            };
            let frequencies = block.frequencies(frequencies);
            let postings = numbers[own.clone()].iter().zip(&frequencies[own]);
            let pack = |(&number, &frequency): (&u32, &u32)| {
                (frequency << 16) | (number % WINDOW as DocId)
            };
            self.candidates.extend(postings.map(pack));
        }
        if word > 0 {
            self.retain_marked(marks, word);
        }
        work
    }

    /// Removes the candidates whose marks are below `min`.
    #[inline]
    fn retain_marked(&mut self, marks: &Marks, min: u16) {
        let (cells, mut len) = (Cell::from_mut(&mut self.candidates[..]).as_slice_of_cells(), 0);
        let mut retain = |candidate: u32| {
            // Branchless, since a branch here would often be mispredicted.
            cells[len].set(candidate);
            len += usize::from(marks[candidate as usize % WINDOW] >= min);
        };
        let (groups, rest) = cells.as_chunks::<8>();
        groups.iter().for_each(|group| group.iter().for_each(|it| retain(it.get())));
        rest.iter().for_each(|it| retain(it.get()));
        self.candidates.truncate(len);
    }

    /// Keeps the candidates that have all words. Earlier windows had `before` matches.
    fn keep_matches(&mut self, marks: &Marks, before: u32) {
        self.retain_marked(marks, MATCHED);
        let rank = |it: &u32| before + u32::from(marks[*it as usize % WINDOW] - MATCHED);
        self.kept.ranks.extend(self.candidates.iter().map(rank));
        self.kept.frequencies.extend(self.candidates.iter().map(|it| it >> 16));
    }
}
