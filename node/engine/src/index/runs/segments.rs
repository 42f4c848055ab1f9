//! Segments: the runs that hold term postings, each for a range of documents.
//!
//! With a single run, each of a document's many terms would dirty a different page. Instead, a new
//! document starts a segment, and eight segments of one level are merged into one of the next
//! level. Writes that add terms advance the merges in small steps. A merge moves the lowest
//! postings out of its inputs, so each posting is always in exactly one place.
//!
//! An older document is updated within its segment, so deletions free space immediately and counts
//! are exact.
//!
//! ```text
//! last run ID, last document, bytes merged in advance: 3 * u32; total postings u64
//! per segment: run u32, first document u32, level u8, whether the next eight merge into it u8
//! ```

use cairn_store::{Edit, Result, Tree};

use super::block::{Block, Unpacked};
use super::page::{MergeInput, PAGE_BYTES, Page, PageWriter, corrupt_postings, merge};
use super::run::{Run, put_all};
use crate::index::postings::{DocId, SEGMENTS};

/// Number of segments per merge.
const MERGE_FAN_IN: usize = 8;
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

/// A list and a document's new positions in it.
pub(super) type PostingUpdate<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Clone, Copy)]
struct Segment {
    run: Run,
    first: DocId,
    level: u8,
    is_merging: bool,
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
            is_merging: it[9] != 0,
        }));
        if all.iter().rev().take(MERGE_FAN_IN).any(|segment| segment.is_merging) {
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
        for Segment { run, first, level, is_merging } in &self.all {
            bytes.extend_from_slice([run.0, *first].map(u32::to_le_bytes).as_flattened());
            bytes.extend_from_slice(&[*level, u8::from(*is_merging)]);
        }
        edit.put_named(&[SEGMENTS], &bytes).map(drop)
    }

    /// Returns the runs in document order.
    pub(super) fn runs(&self) -> impl Iterator<Item = Run> {
        self.all.iter().map(|segment| segment.run)
    }

    /// Returns the index of a document's segment.
    fn segment_of(&self, number: DocId) -> Option<usize> {
        let first = || self.all.iter().position(|it| !it.is_merging);
        self.all.iter().rposition(|it| !it.is_merging && it.first <= number).or_else(first)
    }

    /// Returns the run that segment `at` is being merged into, if any.
    fn output_of(&self, at: usize) -> Option<Run> {
        self.all[at.saturating_sub(MERGE_FAN_IN)..at]
            .iter()
            .find(|it| it.is_merging)
            .map(|it| it.run)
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
        let merged = output.map(|run| run.last(&edit.tree()?)).transpose()?.flatten();
        for &(list, positions) in words {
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
        self.all.push(Segment { run, first: number, level: 0, is_merging: false });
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
            let is_same_level = |it: &Segment| it.level == self.all[at].level && !it.is_merging;
            self.all[at..at + MERGE_FAN_IN].iter().rev().all(is_same_level)
                && self.output_of(at).is_none()
        };
        // Leave the last segment out of merges, since it may still grow.
        if let Some(at) = (0..self.all.len().saturating_sub(MERGE_FAN_IN)).find(is_due) {
            let (run, Segment { first, level, .. }) = (self.new_run(), self.all[at]);
            self.all.insert(
                at,
                Segment { run, first, level: level.saturating_add(1), is_merging: true },
            );
        }
        // Within a level, finish the oldest merge first. Otherwise a newer segment could move up a
        // level early and never be merged with the older ones.
        let level = self.all.iter().rfind(|it| it.is_merging)?.level;
        self.all.iter().position(|it| it.is_merging && it.level == level)
    }

    /// Moves about `bytes` from a merge's inputs to its output. Returns the bytes written.
    fn step(&mut self, edit: &mut Edit<'_>, at: usize, bytes: usize) -> Result<usize> {
        let (tree, places) = (edit.tree()?, at + 1..=at + MERGE_FAN_IN);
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
            self.all[at].is_merging = false;
        }
        Ok(pages.len_bytes())
    }
}
