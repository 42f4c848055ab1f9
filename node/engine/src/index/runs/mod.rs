//! Posting lists: the documents that contain a term, tag or number.
//!
//! A list's name is that of its [postings](super::postings) without the document ID. Indexes
//! created before engine version 4 store one element per posting. Newer ones pack them:
//!
//! | module | holds |
//! |---|---|
//! | `block` | up to 128 postings of a list, as bit-packed columns |
//! | `page` | a kilobyte of blocks, in one element |
//! | `run` | sorted pages; one run holds all tags, numbers and geo points |
//! | `segments` | the runs for terms |
//!
//! Searches read both formats as blocks.

mod block;
mod page;
mod run;
mod segments;

#[cfg(test)]
mod tests;

use cairn_store::{Edit, Result, Tree};

pub(crate) use block::{Block, Column, POSTINGS_MAX};

use super::postings::{
    DocId, LENGTHS, OVERFLOW, POSITIONS_BYTES_MAX, TERM, push_positions, read_positions,
    split_posting, with_doc_id,
};
use block::Unpacked;
use run::{RUN_BYTES, Run};
use segments::Segments;

/// A source of posting lists, sorted by name.
#[derive(Clone, Copy)]
pub(crate) enum ListSource {
    Elements,
    Run(Run),
}

/// The posting lists of an index.
pub(crate) struct PostingLists(Option<Segments>);

impl PostingLists {
    pub(crate) fn of(tree: &Tree<'_>) -> Result<PostingLists> {
        Segments::read(tree).map(PostingLists)
    }

    /// Initializes a new index in the packed format.
    pub(crate) fn begin_packed(edit: &mut Edit<'_>) -> Result<()> {
        Segments::default().write(edit)
    }

    pub(crate) fn are_packed(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the sources of the lists with this prefix, in document order. Only terms have
    /// several.
    pub(crate) fn sources(&self, name: &[u8]) -> Vec<ListSource> {
        match &self.0 {
            Some(segments) if name.starts_with(&[TERM]) => {
                segments.runs().map(ListSource::Run).collect()
            }
            Some(_) => vec![ListSource::Run(Run::VALUES)],
            None => vec![ListSource::Elements],
        }
    }

    /// Visits the blocks whose lists start with one of the terms' `names`, each with the index of
    /// that name, until `visit` returns `false`. One descent finds all of them in all segments.
    pub(crate) fn walk_terms<'a>(
        &self,
        tree: &Tree<'a>,
        names: &[Vec<u8>],
        mut visit: impl FnMut(usize, &[u8], Block<'a>) -> bool,
    ) -> Result<()> {
        let mut continues = true;
        let mut visit = |at: usize, list: &[u8], block| {
            let is_own = list.starts_with(&names[at]);
            continues = continues && (!is_own || visit(at, list, block));
            continues && is_own
        };
        let Some(segments) = &self.0 else {
            return names.iter().enumerate().try_for_each(|(at, name)| {
                ListSource::Elements.walk(tree, (name, false), &mut |list, it| visit(at, list, it))
            });
        };
        let pairs = || segments.runs().flat_map(|run| (0..names.len()).map(move |at| (run, at)));
        let (mut sought, mut list) = (Vec::new(), Vec::with_capacity(32));
        pairs().for_each(|(run, at)| sought.extend(run.prefix().iter().chain(&names[at])));
        let mut rest = &sought[..];
        let starts = tree.seek_names(
            pairs().flat_map(|(_, at)| rest.split_off(..RUN_BYTES + names[at].len())),
        )?;
        pairs().zip(&starts).try_for_each(|((run, at), start)| {
            run.walk_at(tree, (&names[at], start), &mut list, |list, it| visit(at, list, it))
        })
    }

    /// Whether the positions of any term with this prefix overflowed their block, in a packed index.
    pub(crate) fn has_overflow(tree: &Tree<'_>, prefix: &[u8]) -> Result<bool> {
        let (name, mut exists) = ([&[OVERFLOW], prefix].concat(), false);
        tree.named_from(&name, false, &mut |there, _| {
            exists = there.starts_with(&name);
            Ok(false)
        })?;
        Ok(exists)
    }

    /// Estimates the number of postings in the lists `from..to`.
    pub(crate) fn count(&self, tree: &Tree<'_>, from: &[u8], to: &[u8]) -> Result<u64> {
        let count = |source| match source {
            ListSource::Elements => {
                Ok(tree.names_before(to)?.saturating_sub(tree.names_before(from)?))
            }
            ListSource::Run(run) => run.count(tree, from, to),
        };
        self.sources(from).into_iter().map(count).sum()
    }

    /// Returns the element count that the index would have with one element per posting.
    pub(crate) fn elements(&self, tree: &Tree<'_>, documents: u64) -> Result<u64> {
        match &self.0 {
            Some(segments) => Ok(segments.postings.saturating_add(2 * documents)),
            None => tree.names_before(&[0xff]),
        }
    }

    /// Recomputes the unpacked element count by reading all pages.
    pub(crate) fn count_elements(&self, tree: &Tree<'_>) -> Result<u64> {
        let mut count = tree.names_before(&[0xff])?;
        let Some(segments) = &self.0 else { return Ok(count) };
        for run in segments.runs().chain([Run::VALUES]) {
            // A page of an unknown run is not subtracted, so it shows up as an extra element.
            count -= run.page_count(tree)?;
            run.walk(tree, &[], &mut |_, block| {
                count += block.len() as u64;
                true
            })?;
        }
        Ok(count - 1 - (tree.names_before(&[LENGTHS + 1])? - tree.names_before(&[LENGTHS])?))
    }

    /// Returns the value of the posting called `name`.
    pub(crate) fn get(&self, tree: &Tree<'_>, name: &[u8]) -> Result<Option<Vec<u8>>> {
        let (Some(segments), Some((list, number))) = (&self.0, split_posting(name)) else {
            return Ok(tree.named(name)?.map(<[u8]>::to_vec));
        };
        let runs =
            if list[0] == TERM { segments.runs_of(number) } else { [Some(Run::VALUES), None] };
        let (mut column, mut positions, mut value) = ([0; POSTINGS_MAX], Vec::new(), Vec::new());
        for run in runs.into_iter().flatten() {
            if let Some(block) = run.block_of(tree, list, number)?
                && let Ok(at) = block.doc_ids(&mut column).binary_search(&number)
            {
                let frequencies = block.frequencies(&mut column);
                block.positions(frequencies[..at].iter().sum(), frequencies[at], &mut positions);
                push_positions(&mut value, 0, &positions);
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Appends a posting's positions that overflowed its block.
    pub(crate) fn overflow_positions(
        &self,
        tree: &Tree<'_>,
        (list, number): (&[u8], DocId),
        out: &mut Vec<u32>,
    ) -> Result<()> {
        let (mut name, before) = (with_doc_id(list.to_vec(), number), out.len());
        name[0] = if self.are_packed() { OVERFLOW } else { TERM };
        tree.named_from(&name, false, &mut |there, part| {
            let is_part = there.starts_with(&name);
            if is_part {
                read_positions(part, out[before..].last().copied().unwrap_or(0), out);
            }
            Ok(is_part)
        })
    }

    /// Updates one document's postings; a `None` value removes one. `more` is the net change in
    /// their count.
    pub(crate) fn change<'c>(
        &mut self,
        edit: &mut Edit<'_>,
        (number, more): (DocId, i64),
        postings: impl Iterator<Item = (&'c [u8], Option<&'c [u8]>)>,
    ) -> Result<()> {
        let (mut words, mut unpacked) =
            (Vec::with_capacity(postings.size_hint().0), Unpacked::default());
        for (name, value) in postings {
            match (split_posting(name).filter(|_| self.are_packed()), value) {
                (Some((list @ [TERM, ..], _)), _) => words.push((list, value)),
                (Some(posting), _) => Run::VALUES.set(edit, posting, value, &mut unpacked)?,
                (None, Some(value)) => drop(edit.put_named(name, value)?),
                (None, None) => drop(edit.remove_named(name)?),
            }
        }
        let Some(segments) = self.0.as_mut().filter(|_| more != 0 || !words.is_empty()) else {
            return Ok(());
        };
        if !words.is_empty() {
            words.sort_by_key(|(list, _)| *list);
            segments.change(edit, number, &words)?;
        }
        segments.postings = segments.postings.saturating_add_signed(more);
        segments.write(edit)
    }

    /// Whether merging segments would speed up searches.
    pub(crate) fn needs_consolidation(&self, tree: &Tree<'_>) -> Result<bool> {
        self.0.as_ref().map_or(Ok(false), |segments| segments.needs_consolidation(tree))
    }

    /// Merges segments for about a millisecond.
    pub(crate) fn consolidate(&mut self, edit: &mut Edit<'_>) -> Result<()> {
        let Some(segments) = &mut self.0 else { return Ok(()) };
        segments.consolidate(edit)?;
        segments.write(edit)
    }
}

impl ListSource {
    /// Visits blocks from the list `from` onward, or backwards before it, until `visit` returns
    /// `false`.
    pub(crate) fn walk<'a>(
        self,
        tree: &Tree<'a>,
        (from, reverse): (&[u8], bool),
        visit: &mut dyn FnMut(&[u8], Block<'a>) -> bool,
    ) -> Result<()> {
        match self {
            ListSource::Run(run) if reverse => run.walk_back(tree, from, visit),
            ListSource::Run(run) => run.walk(tree, from, visit),
            ListSource::Elements => tree.named_from(from, reverse, &mut |name, value| {
                // Skip elements that only hold a posting's further positions. They are read with
                // the posting.
                let Some((list, number)) = split_posting(name) else {
                    return Ok(name.starts_with(&[TERM]));
                };
                let is_whole = value.len() <= POSITIONS_BYTES_MAX;
                Ok(visit(list, Block::of_one(number, if is_whole { value } else { &[] })))
            }),
        }
    }
}
