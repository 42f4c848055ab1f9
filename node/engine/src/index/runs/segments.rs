//! Segments: the runs that hold term postings, each for a range of documents.
//!
//! With a single run, each of a document's many terms would dirty a different page. Instead, a new
//! document starts a segment, and eight segments of one level are merged into one of the next
//! level. Writes that add terms advance the merges in small steps. A merge moves the lowest
//! postings out of its inputs, so each posting is always in exactly one place.
//!
//! That leaves about twenty segments, and a search looks up each term in all of them. So when few
//! documents are added, the leader *consolidates* them into a few, with merges across levels.
//!
//! An older document is updated within its segment, so deletions free space immediately and counts
//! are exact.
//!
//! ```text
//! last run ID, last document, bytes merged in advance: 3 * u32; total postings u64
//! per segment: run u32, first document u32, level u8, inputs u8
//! ```
//!
//! `inputs` is the number of following segments that are merging into this one, with 1 for eight.

use std::ops::RangeInclusive;

use cairn_protocol::compat::Rule;
use cairn_store::{Edit, Result, Tree};

use super::block::{Block, Unpacked};
use super::page::{MergeInput, PAGE_BYTES, Page, PageWriter, corrupt_postings, merge};
use super::run::{Run, put_all};
use crate::index::postings::{DocId, SEGMENTS};

/// Number of segments per merge that a write starts.
const MERGE_FAN_IN: usize = 8;
/// Number of segments per consolidation. Each step rewrites a page of every input.
const CONSOLIDATION_INPUTS: RangeInclusive<usize> = 3..=32;
// The stored value 1 stands for eight inputs.
const _: () = assert!(*CONSOLIDATION_INPUTS.start() > 1);
/// Consolidation leaves a segment alone if it exceeds this multiple of all newer ones together.
const CONSOLIDATION_RATIO: u64 = 16;
/// At this many segments, new documents go into the last segment. Merging falls that far behind
/// only after a series of huge documents.
const SEGMENTS_MAX: usize = 80;
/// A new document is added to the last segment if their combined size is below this.
const YOUNG_BYTES: usize = 2 * PAGE_BYTES;
/// Bytes merged per byte written. This is enough for merging to keep up on all levels.
const MERGE_RATIO: usize = 8;
/// Bytes per merge step, about 0.2 ms. A large document causes a larger step.
const STEP_BYTES: usize = if cfg!(test) { 4 << 10 } else { 24 << 10 };
const STEP_BYTES_MAX: usize = 512 << 10;
const CONSOLIDATION_STEP_BYTES: usize = 4 * STEP_BYTES;

/// A list and a document's new positions in it.
pub(super) type PostingUpdate<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Clone, Copy)]
struct Segment {
    run: Run,
    first: DocId,
    level: u8,
    /// Number of following segments that are merging into this one.
    inputs: usize,
}

impl Segment {
    fn is_merging(&self) -> bool {
        self.inputs > 0
    }
}

/// An index's segments, in document order.
#[derive(Default)]
pub(super) struct Segments {
    last_run: u32,
    last_document: DocId,
    advance_bytes: u32,
    pub(super) postings: u64,
    all: Vec<Segment>,
}

impl Segments {
    /// Returns `None` for an unpacked index.
    pub(super) fn read(tree: &Tree<'_>) -> Result<Option<Segments>> {
        let Some(bytes) = tree.named(&[SEGMENTS])? else { return Ok(None) };
        let word = |bytes: &[u8], at: usize| u32::from_le_bytes(bytes.as_chunks().0[at]);
        let (head, rest) = bytes.split_first_chunk::<12>().ok_or_else(corrupt_postings)?;
        let (postings, rest) = rest.split_first_chunk().ok_or_else(corrupt_postings)?;
        let all = Vec::from_iter(rest.as_chunks::<10>().0.iter().map(|it| Segment {
            run: Run(word(it, 0)),
            first: word(it, 1),
            level: it[8],
            inputs: if it[9] == 1 { MERGE_FAN_IN } else { it[9].into() },
        }));
        if all.iter().rev().enumerate().any(|(newer, segment)| segment.inputs > newer) {
            return Err(corrupt_postings());
        }
        let [last_run, last_document, advance_bytes] = [0, 1, 2].map(|at| word(head, at));
        let postings = u64::from_le_bytes(*postings);
        Ok(Some(Segments { last_run, last_document, advance_bytes, postings, all }))
    }

    pub(super) fn write(&self, edit: &mut Edit<'_>) -> Result<()> {
        let mut bytes = Vec::with_capacity(20 + 10 * self.all.len());
        let head = [self.last_run, self.last_document, self.advance_bytes];
        bytes.extend_from_slice(head.map(u32::to_le_bytes).as_flattened());
        bytes.extend_from_slice(&self.postings.to_le_bytes());
        for &Segment { run, first, level, inputs } in &self.all {
            bytes.extend_from_slice([run.0, first].map(u32::to_le_bytes).as_flattened());
            bytes
                .extend_from_slice(&[level, if inputs == MERGE_FAN_IN { 1 } else { inputs as u8 }]);
        }
        edit.put_named(&[SEGMENTS], &bytes).map(drop)
    }

    /// Returns the runs in document order.
    pub(super) fn runs(&self) -> impl Iterator<Item = Run> {
        self.all.iter().map(|segment| segment.run)
    }

    /// Returns the index of a document's segment.
    fn segment_of(&self, number: DocId) -> Option<usize> {
        let first = || self.all.iter().position(|it| !it.is_merging());
        self.all.iter().rposition(|it| !it.is_merging() && it.first <= number).or_else(first)
    }

    /// Returns the run that segment `at` is being merged into, if any.
    fn output_of(&self, at: usize) -> Option<Run> {
        let output = self.all[..at].iter().rposition(Segment::is_merging)?;
        (at <= output + self.all[output].inputs).then_some(self.all[output].run)
    }

    /// Returns the runs that may hold a document's term postings.
    pub(super) fn runs_of(&self, number: DocId) -> [Option<Run>; 2] {
        self.segment_of(number).map_or([None; 2], |at| [Some(self.all[at].run), self.output_of(at)])
    }

    fn new_run(&mut self) -> Run {
        loop {
            self.last_run = self.last_run.wrapping_add(1);
            let new = Run(self.last_run);
            if self.runs().chain([Run::VALUES]).all(|run| run != new) {
                return new;
            }
        }
    }

    /// Updates a document's term postings. `words` must be sorted.
    pub(super) fn change(
        &mut self,
        edit: &mut Edit<'_>,
        number: DocId,
        words: &[PostingUpdate<'_>],
    ) -> Result<()> {
        let is_new = number > self.last_document || self.all.is_empty();
        match self.segment_of(number) {
            Some(at) if !is_new || self.all.len() >= SEGMENTS_MAX => {
                self.change_in(edit, at, number, words)?
            }
            _ => self.append(edit, number, words)?,
        }
        if is_new {
            self.last_document = number;
            let bytes = words.iter().map(|(list, new)| list.len() + new.map_or(0, <[u8]>::len) + 4);
            self.merge_for(edit, bytes.sum())?;
        }
        Ok(())
    }

    fn change_in(
        &mut self,
        edit: &mut Edit<'_>,
        at: usize,
        number: DocId,
        words: &[PostingUpdate<'_>],
    ) -> Result<()> {
        let (own, output, mut unpacked) =
            (self.all[at].run, self.output_of(at), Unpacked::default());
        let renames_pages = edit.supports(Rule::RenamedPostingPages);
        let merged = output.map(|run| run.last(&edit.tree()?)).transpose()?.flatten();
        // A page that loses its first list is rewritten under a new name. In descending order,
        // removals cause that once, instead of once for each term.
        let goes_first = |word: &&PostingUpdate<'_>| word.1.is_none() && renames_pages;
        let later = words.iter().filter(|word| !goes_first(word));
        for &(list, positions) in words.iter().rev().filter(goes_first).chain(later) {
            let is_merged = merged.as_ref().is_some_and(|last| (list, number) <= (&last.0, last.1));
            let run = output.filter(|_| is_merged).unwrap_or(own);
            run.set(edit, (list, number), positions, &mut unpacked)?;
        }
        if output.is_none() && own.first_pages(&edit.tree()?, 0)?.is_empty() {
            self.all.remove(at);
        }
        Ok(())
    }

    fn append(
        &mut self,
        edit: &mut Edit<'_>,
        number: DocId,
        words: &[PostingUpdate<'_>],
    ) -> Result<()> {
        let run = self.new_run();
        let mut writer = PageWriter::new(run);
        for (list, positions) in words.iter().filter_map(|(list, new)| Some((list, (*new)?))) {
            writer.push(list, &Block::of_one(number, positions));
        }
        let new = writer.finish();
        if let Some(last) = self.all.last().filter(|last| last.level == 0)
            && self.output_of(self.all.len() - 1).is_none()
            && let old = last.run.first_pages(&edit.tree()?, YOUNG_BYTES)?
            && old.iter().map(Page::len_bytes).sum::<usize>() + new.len_bytes() < YOUNG_BYTES
        {
            let new = new.iter().map(|(name, bytes)| Page { name, bytes }).collect();
            let both =
                merge(&mut [MergeInput::new(old)?, MergeInput::new(new)?], last.run, usize::MAX)?;
            last.run.trim(edit, None)?;
            return put_all(edit, &both);
        }
        self.all.push(Segment { run, first: number, level: 0, inputs: 0 });
        put_all(edit, &new)
    }

    /// Performs merge work proportional to `new_bytes`.
    fn merge_for(&mut self, edit: &mut Edit<'_>, new_bytes: usize) -> Result<()> {
        let due_bytes = new_bytes.saturating_mul(MERGE_RATIO).min(STEP_BYTES_MAX);
        let mut done_bytes = self.advance_bytes as usize;
        while done_bytes < due_bytes
            && let Some(at) = self.next_merge()
        {
            done_bytes += self.step(edit, at, STEP_BYTES.max(due_bytes - done_bytes))?;
        }
        self.advance_bytes = done_bytes.saturating_sub(due_bytes) as u32;
        Ok(())
    }

    /// Starts a merge if one is due and returns the one to advance: the newest, since it is the
    /// smallest.
    fn next_merge(&mut self) -> Option<usize> {
        let is_due = |&at: &usize| {
            let is_same_level = |it: &Segment| it.level == self.all[at].level && !it.is_merging();
            self.all[at..at + MERGE_FAN_IN].iter().rev().all(is_same_level)
                && self.output_of(at).is_none()
        };
        // Leave the last segment out of merges, since it may still grow.
        if let Some(at) = (0..self.all.len().saturating_sub(MERGE_FAN_IN)).find(is_due) {
            self.start_merge(at, MERGE_FAN_IN, self.all[at].level.saturating_add(1));
        }
        // Within a level, finish the oldest merge first. Otherwise a newer segment could move up a
        // level early and never be merged with the older ones.
        let level = self.all.iter().rfind(|it| it.is_merging())?.level;
        self.all.iter().position(|it| it.is_merging() && it.level == level)
    }

    fn start_merge(&mut self, at: usize, inputs: usize, level: u8) {
        let (run, first) = (self.new_run(), self.all[at].first);
        self.all.insert(at, Segment { run, first, level, inputs });
    }

    /// Whether [`Self::consolidate`] has work to do.
    pub(super) fn needs_consolidation(&self, tree: &Tree<'_>) -> Result<bool> {
        Ok(self.all.iter().any(Segment::is_merging) || self.next_consolidation(tree)?.is_some())
    }

    /// Performs one step of a merge in progress, or else of a new consolidation.
    pub(super) fn consolidate(&mut self, edit: &mut Edit<'_>) -> Result<()> {
        if !self.all.iter().any(Segment::is_merging)
            && let Some((at, pages)) = self.next_consolidation(&edit.tree()?)?
        {
            // Raise the level with the size. Otherwise writes would soon merge a large segment with
            // seven small ones, and that would hold up the other merges of their level.
            let level =
                (pages / (YOUNG_BYTES / PAGE_BYTES) as u64).max(1).ilog(MERGE_FAN_IN as u64);
            self.start_merge(at, self.all.len() - at, self.all[at].level.max(level as u8));
        }
        match self.all.iter().rposition(Segment::is_merging) {
            Some(at) => self.step(edit, at, CONSOLIDATION_STEP_BYTES).map(drop),
            None => Ok(()),
        }
    }

    /// Returns the index from which on the segments are worth consolidating, and their page count.
    fn next_consolidation(&self, tree: &Tree<'_>) -> Result<Option<(usize, u64)>> {
        let (mut found, mut newer_pages) = (None, 0);
        for (at, segment) in self.all.iter().enumerate().rev().take(*CONSOLIDATION_INPUTS.end()) {
            let pages = segment.run.page_count(tree)?;
            let is_worthwhile = pages <= CONSOLIDATION_RATIO * newer_pages;
            newer_pages += pages;
            if is_worthwhile && CONSOLIDATION_INPUTS.contains(&(self.all.len() - at)) {
                found = Some((at, newer_pages));
            }
        }
        Ok(found)
    }

    /// Moves about `bytes` from a merge's inputs to its output. Returns the bytes written.
    fn step(&mut self, edit: &mut Edit<'_>, at: usize, bytes: usize) -> Result<usize> {
        let (tree, places) = (edit.tree()?, at + 1..=at + self.all[at].inputs);
        let read = |it: &Segment| MergeInput::new(it.run.first_pages(&tree, bytes)?);
        let mut inputs = self.all[places.clone()].iter().map(read).collect::<Result<Vec<_>>>()?;
        let pages = merge(&mut inputs, self.all[at].run, bytes)?;
        let copy = |page: Page<'_>| [page.name, page.bytes].map(<[u8]>::to_vec);
        let left: Vec<_> = inputs.into_iter().map(|input| input.left().map(copy)).collect();
        for (input, left) in self.all[places.clone()].iter().zip(&left) {
            input.run.trim(edit, left.as_ref().map(|[name, bytes]| Page { name, bytes }))?;
        }
        put_all(edit, &pages)?;
        if left.iter().all(Option::is_none) {
            self.all.drain(places);
            self.all[at].inputs = 0;
        }
        Ok(pages.len_bytes())
    }
}
