//! Finds words at fixed distances by intersecting their occurrences, a block at a time.

use roaring::RoaringBitmap;

use super::doc_sets::Union;
use super::postings::work_of;
use crate::base::failure::Outcome;
use crate::index::postings::DocId;
use crate::index::runs::{Block, Column, POSTINGS_MAX};
use crate::query::budget::Budget;

/// Blocks of the rarest word that are decoded at once, which bounds the memory.
const BLOCKS_PER_ROUND: usize = if cfg!(test) { 2 } else { 16 };
const TABLE_SLOTS: usize = if cfg!(test) { 64 } else { 4096 };

/// A word's postings in one field.
pub(super) struct PhraseWord<'b> {
    pub(super) blocks: &'b [(u8, Block<'b>)],
    /// The number of words that follow it in the phrase.
    pub(super) words_after: u32,
}

/// A document ID above the position at which the phrase would end.
type Occurrence = u64;

fn document_of(occurrence: &Occurrence) -> DocId {
    (occurrence >> u32::BITS) as DocId
}

/// Returns the documents that have the words at these distances, and those that remain undecided
/// because their positions overflowed a block.
pub(super) fn find(
    words: &mut [PhraseWord<'_>],
    budget: &mut Budget,
) -> Outcome<[RoaringBitmap; 2]> {
    words.sort_by_cached_key(|word| word.blocks.iter().map(|it| it.1.len()).sum::<usize>());
    let Some((rarest, others)) = words.split_first() else { return Ok(Default::default()) };
    let (mut found, mut undecided) = (Vec::new(), Union::default());
    let (mut decoder, mut candidates, mut occurrences) = (Decoder::new(), Vec::new(), Vec::new());
    let mut table = OccurrenceTable([0; TABLE_SLOTS]);
    for round in rarest.blocks.chunks(BLOCKS_PER_ROUND) {
        candidates.clear();
        for (_, block) in round {
            budget.charge(work_of(block))?;
            decoder.append(block, rarest.words_after, &mut candidates, |it| undecided.extend([it]));
        }
        for PhraseWord { blocks, words_after } in others {
            let (mut blocks, mut next, mut kept) = (*blocks, 0, 0);
            while let Some(first) = candidates.get(next).map(document_of)
                && let [(_, block), later @ ..] =
                    &blocks[blocks.partition_point(|it| it.1.last < first)..]
            {
                let end =
                    next + candidates[next..].partition_point(|it| document_of(it) <= block.last);
                let within = &candidates[next..end];
                occurrences.clear();
                decoder.append(block, *words_after, &mut occurrences, |number| {
                    let is_candidate = within.binary_search_by_key(&number, document_of).is_ok();
                    undecided.extend(is_candidate.then_some(number));
                });
                budget.charge(1)?;
                budget.step((occurrences.len() + within.len()) as u64)?;
                kept += table.intersect(&mut candidates[kept..end], next - kept, &occurrences);
                (blocks, next) = (later, end);
            }
            candidates.truncate(kept);
            if kept == 0 {
                break;
            }
        }
        candidates.dedup_by_key(|it| document_of(it));
        found.extend(candidates.iter().map(document_of));
    }
    let found = RoaringBitmap::from_sorted_iter(found.iter().copied())
        .unwrap_or_else(|_| RoaringBitmap::from_iter(found));
    Ok([found, undecided.finish()])
}

/// A hash table of indexes into a block's occurrences. Its lookups overlap in the CPU, whereas each
/// step of a merge would wait for the last. Hits are verified, so it is never cleared.
struct OccurrenceTable([u32; TABLE_SLOTS]);

impl OccurrenceTable {
    /// Moves those of `candidates[next..]` that are among `others` to the front, and counts them.
    fn intersect(
        &mut self,
        candidates: &mut [Occurrence],
        next: usize,
        others: &[Occurrence],
    ) -> usize {
        let slot_of = |it: Occurrence| {
            (it.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - TABLE_SLOTS.ilog2())) as usize
        };
        let Some(last) = others.len().checked_sub(1) else { return 0 };
        for (&other, at) in others.iter().zip(0..) {
            self.0[slot_of(other)] = at;
        }
        let mut kept = 0;
        for at in next..candidates.len() {
            let own = candidates[at];
            let other = others[last.min(self.0[slot_of(own)] as usize)];
            candidates[kept] = own;
            kept += usize::from(own == other);
            // A later occurrence may have taken the slot. One test, since a hit is unpredictable.
            if (slot_of(other) ^ slot_of(own)) | usize::from(other <= own) == 0 {
                kept += usize::from(others.binary_search(&own).is_ok());
            }
        }
        kept
    }
}

/// Buffers for decoding blocks.
struct Decoder {
    columns: [Column; 2],
    positions: Vec<u32>,
}

impl Decoder {
    fn new() -> Decoder {
        Decoder { columns: [[0; POSTINGS_MAX]; 2], positions: Vec::new() }
    }

    /// Appends a block's occurrences in order, and reports the documents that have theirs elsewhere.
    fn append(
        &mut self,
        block: &Block<'_>,
        words_after: u32,
        out: &mut Vec<Occurrence>,
        mut on_overflow: impl FnMut(DocId),
    ) {
        let [numbers, frequencies] = &mut self.columns;
        let (numbers, frequencies) = (block.doc_ids(numbers), block.frequencies(frequencies));
        self.positions.clear();
        block.positions(0, frequencies.iter().sum(), &mut self.positions);
        let start = out.len();
        out.resize(start + self.positions.len(), 0);
        // Mark each document's first occurrence and fill in the rest, since a loop for each document
        // would mispredict its end.
        let (out, mut at, mut document) = (&mut out[start..], 0, 0);
        for (&number, &frequency) in numbers.iter().zip(frequencies) {
            match frequency {
                0 => on_overflow(number),
                _ => out[at] = u64::from(number) << u32::BITS,
            }
            at += frequency as usize;
        }
        for (occurrence, position) in out.iter_mut().zip(&self.positions) {
            document = document.max(*occurrence);
            *occurrence = document | u64::from(position.wrapping_add(words_after));
        }
    }
}
