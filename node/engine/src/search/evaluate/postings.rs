//! Reads postings and charges them to the query's budget.

use std::rc::Rc;

use roaring::RoaringBitmap;

use super::{Evaluation, LOOKUP_WORK};
use crate::base::failure::Outcome;
use crate::index::postings::{DocId, TERM, term_name, word_of};
use crate::index::runs::{Block, Column, ListSource, POSTINGS_MAX};
use crate::query::budget::Budget;

/// Decoding this many packed postings costs one unit of the work budget.
pub(crate) const POSTINGS_PER_ELEMENT: u64 = 8;
const TERMS_PER_LOOKUP: usize = 16;
/// Memory per cached block.
pub(super) const BLOCK_BYTES: u64 = size_of::<(u8, Block<'_>)>() as u64;

/// A term's posting blocks with their fields, sorted by field and document.
pub(crate) type Blocks<'a> = Rc<Vec<(u8, Block<'a>)>>;

/// Returns the budget cost of decoding a block.
pub(crate) fn work_of(block: &Block<'_>) -> u64 {
    (block.len() as u64).div_ceil(POSTINGS_PER_ELEMENT)
}

/// Returns those of a term's blocks that belong to `field`.
pub(super) fn in_field<'b>(all: &'b [(u8, Block<'b>)], field: u8) -> &'b [(u8, Block<'b>)] {
    &all[all.partition_point(|it| it.0 < field)..all.partition_point(|it| it.0 <= field)]
}

impl<'a> Evaluation<'a> {
    /// Visits blocks from the list `from` onward, until `visit` returns `false`.
    pub(super) fn walk_in(
        &mut self,
        source: ListSource,
        from: &[u8],
        mut visit: impl FnMut(&[u8], Block<'a>, &mut Budget) -> Outcome<bool>,
    ) -> Outcome {
        self.charge(LOOKUP_WORK)?;
        let mut failure = None;
        source.walk(&self.tree, (from, false), &mut |list, block| {
            visit(list, block, &mut self.budget).unwrap_or_else(|it| {
                failure = Some(it);
                false
            })
        })?;
        failure.map_or(Ok(()), Err)
    }

    /// Returns the documents of the lists in `from..to` that `takes` accepts.
    pub(super) fn between(
        &mut self,
        [from, to]: [&[u8]; 2],
        takes: &dyn Fn(&[u8]) -> bool,
    ) -> Outcome<RoaringBitmap> {
        let mut found = self.expired.hits();
        for source in self.lists.sources(from) {
            self.walk_in(source, from, |list, block, budget| {
                let is_within = list < to;
                if is_within && takes(list) {
                    found.add(|| word_of(list).map_or(list[1], |(_, field)| field), &block);
                }
                budget.charge(work_of(&block)).map(|()| is_within)
            })?;
        }
        self.unexpired(found)
    }

    /// Returns a term's blocks. A packed index caches them, since matching, counting and scoring
    /// all need them.
    pub(crate) fn blocks(&mut self, term: &[u8]) -> Outcome<Blocks<'a>> {
        if let Some(known) = self.known_blocks.get(term).cloned() {
            return self.charge(1).map(|()| known);
        }
        Ok(self.read_blocks(&[term])?.swap_remove(0))
    }

    /// Caches the blocks of several terms, which is faster than one by one.
    pub(super) fn preload_blocks(&mut self, terms: &[impl AsRef<[u8]>]) -> Outcome {
        for terms in terms.chunks(TERMS_PER_LOOKUP) {
            let is_missing =
                |term: &&[u8]| self.lists.are_packed() && !self.known_blocks.contains_key(*term);
            let mut missing: Vec<_> = terms.iter().map(AsRef::as_ref).filter(is_missing).collect();
            missing.sort_unstable();
            missing.dedup();
            if !missing.is_empty() {
                self.read_blocks(&missing)?;
            }
        }
        Ok(())
    }

    fn read_blocks(&mut self, terms: &[&[u8]]) -> Outcome<Vec<Blocks<'a>>> {
        let names: Vec<_> = terms.iter().map(|term| term_name(term)).collect();
        let sources = self.lists.sources(&[TERM]).len() as u64;
        // Check that the budget also covers the document lookups that follow, so that a slow query
        // is deferred before it works under the lock.
        self.budget.check_deferral(4 * LOOKUP_WORK * sources)?;
        self.budget
            .check_memory(sources * names.iter().map(|name| name.len() as u64).sum::<u64>())?;
        self.charge(LOOKUP_WORK * sources * terms.len() as u64)?;
        let (mut all, mut charged, mut ahead) = (vec![Vec::new(); terms.len()], Ok(()), 0);
        self.lists.walk_terms(&self.tree, &names, |at, list, block| {
            all[at].extend(word_of(list).map(|(_, field)| (field, block)));
            // Expect to decode each block for matching and for scoring, so that a query for a frequent
            // term is deferred before it has found them all.
            ahead += 2 * work_of(&block);
            charged = (self.budget.charge(1))
                .and_then(|()| self.budget.check_deferral(ahead))
                .and_then(|()| self.budget.reserve(BLOCK_BYTES));
            charged.is_ok()
        })?;
        charged?;
        Ok(terms.iter().zip(all).map(|(term, all)| self.cache_blocks(term, all)).collect())
    }

    /// Sorts a term's blocks by field, and caches them if packed. They must be in source order and
    /// already charged.
    pub(super) fn cache_blocks(
        &mut self,
        term: &[u8],
        mut all: Vec<(u8, Block<'a>)>,
    ) -> Blocks<'a> {
        all.sort_by_key(|(field, _)| *field);
        let all = Rc::new(all);
        if !self.lists.are_packed()
            || self.known_blocks.insert(term.to_vec(), Rc::clone(&all)).is_some()
        {
            self.budget.release(all.len() as u64 * BLOCK_BYTES);
        }
        all
    }

    /// Returns the documents that contain any of `terms` in any of `fields`.
    pub(crate) fn with_terms(
        &mut self,
        terms: &[impl AsRef<[u8]>],
        fields: Option<&[u8]>,
    ) -> Outcome<RoaringBitmap> {
        self.preload_blocks(terms)?;
        let mut found = self.expired.hits();
        for term in terms {
            for (field, block) in self.blocks(term.as_ref())?.iter() {
                self.charge(work_of(block))?;
                if fields.is_none_or(|fields| fields.contains(field)) {
                    found.add(|| *field, block);
                }
            }
        }
        self.unexpired(found)
    }

    /// Appends a posting's positions that overflowed its block.
    #[cold]
    pub(crate) fn overflow_positions(
        &mut self,
        (term, field): (&[u8], u8),
        number: DocId,
        out: &mut Vec<u32>,
    ) -> Outcome {
        let (mut list, before) = (term_name(term), out.len());
        list.push(field);
        self.lists.overflow_positions(&self.tree, (&list, number), out)?;
        self.charge(LOOKUP_WORK + (out.len() - before) as u64 / POSTINGS_PER_ELEMENT)
    }
}

/// Reads the positions of a term in one field, for documents in ascending order.
pub(super) struct Positions<'a> {
    term: &'a [u8],
    /// The remaining blocks.
    blocks: &'a [(u8, Block<'a>)],
    /// Once the first block is decoded: the next posting's index, the document IDs, and each
    /// posting's end offset in the positions.
    next: Option<usize>,
    numbers: Column,
    ends: Column,
}

impl<'a> Positions<'a> {
    /// Creates a reader, or returns `None` if no document has the term in `field`.
    pub(super) fn new(
        term: &'a [u8],
        all: &'a [(u8, Block<'a>)],
        field: u8,
    ) -> Option<Positions<'a>> {
        let blocks = in_field(all, field);
        let [numbers, ends] = [[0; POSTINGS_MAX]; 2];
        (!blocks.is_empty()).then_some(Positions { term, blocks, next: None, numbers, ends })
    }

    /// Appends a document's positions.
    #[inline(always)]
    pub(super) fn read(
        &mut self,
        evaluation: &mut Evaluation<'_>,
        number: DocId,
        out: &mut Vec<u32>,
    ) -> Outcome {
        if self.blocks.first().is_some_and(|(_, block)| block.last < number) {
            self.blocks =
                &self.blocks[self.blocks.partition_point(|(_, block)| block.last < number)..];
            self.next = None;
        }
        let Some((field, block)) = self.blocks.first().filter(|(_, block)| block.first <= number)
        else {
            return Ok(());
        };
        if self.next.is_none() {
            evaluation.charge(work_of(block))?;
            block.doc_ids(&mut self.numbers);
            block.frequencies(&mut self.ends);
            let mut sum = 0;
            for end in &mut self.ends[..block.len()] {
                sum += *end;
                *end = sum;
            }
        }
        let (numbers, next) = (&self.numbers[..block.len()], self.next.get_or_insert(0));
        *next += numbers[*next..].iter().take_while(|it| **it < number).count();
        let Some(at) = Some(*next).filter(|at| numbers.get(*at) == Some(&number)) else {
            return Ok(());
        };
        let before = at.checked_sub(1).map_or(0, |at| self.ends[at]);
        match self.ends[at] - before {
            0 => return evaluation.overflow_positions((self.term, *field), number, out),
            count => block.positions(before, count, out),
        }
        Ok(())
    }
}
