//! Document sets: building them from postings, and rank lookup.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use crate::index::postings::DocId;
use crate::index::runs::{Block, Column, POSTINGS_MAX};

/// Maximum blocks buffered before a flush.
const WAITING_MAX: usize = 1 << 13;
/// A bitmap beats sorting or searching if at least one in this many IDs is present.
const SPREAD_MAX: usize = 64;

/// A load is faster than a shift by a variable.
const BITS: [u8; 8] = [1, 2, 4, 8, 16, 32, 64, 128];

/// Accumulates a document set from unordered postings.
#[derive(Default)]
pub(crate) struct Union<'a> {
    all: RoaringBitmap,
    waiting: Vec<Block<'a>>,
}

impl<'a> Union<'a> {
    #[inline]
    pub(crate) fn add(&mut self, block: &Block<'a>) {
        self.waiting.push(*block);
        if self.waiting.len() >= WAITING_MAX {
            self.flush();
        }
    }

    #[inline]
    pub(crate) fn extend(&mut self, numbers: impl IntoIterator<Item = DocId>) {
        numbers.into_iter().for_each(|number| self.add(&Block::of_one(number, &[])));
    }

    fn flush(&mut self) {
        let (mut first, mut last, mut count) = (DocId::MAX, 0, 0);
        for block in &self.waiting {
            (first, last, count) =
                (first.min(block.first) & !7, last.max(block.last), count + block.len());
        }
        let column = &mut [0; POSTINGS_MAX];
        let new = match last.checked_sub(first) {
            None => return,
            Some(span) if span as usize / SPREAD_MAX < count => {
                let mut bits = vec![0u8; span as usize / 8 + 1];
                let mut set = |number: DocId| {
                    if let Some(byte) = bits.get_mut(number.wrapping_sub(first) as usize / 8) {
                        *byte |= BITS[number as usize % 8];
                    }
                };
                for block in &self.waiting {
                    // Alternate between the halves, since updates of one byte wait for each other.
                    let (low, high) = block.doc_ids(column).split_at(block.len() / 2);
                    for (low, high) in low.iter().zip(high) {
                        set(*low);
                        set(*high);
                    }
                    set(block.last);
                }
                RoaringBitmap::from_lsb0_bytes(first, &bits)
            }
            Some(_) => {
                let mut numbers = Vec::with_capacity(count);
                self.waiting.iter().for_each(|block| numbers.extend(block.doc_ids(column)));
                // The stable sort merges the ascending runs of the lists.
                numbers.sort();
                numbers.dedup();
                RoaringBitmap::from_sorted_iter(numbers).expect("they are sorted")
            }
        };
        self.all |= new;
        self.waiting.clear();
    }

    pub(crate) fn finish(mut self) -> RoaringBitmap {
        self.flush();
        self.all
    }
}

/// Sorted document IDs with fast rank lookup.
pub(crate) struct Ranked {
    pub(crate) numbers: Vec<DocId>,
    /// One entry per eight consecutive IDs: the rank at which they start, and a bitmap of those
    /// present. Empty for a sparse set.
    eights: OnceCell<Vec<(u32, u8)>>,
    /// The postings that matching has already found for these documents, by term.
    pub(crate) known: BTreeMap<Vec<u8>, Vec<RankedPostings>>,
}

/// A term's postings in one field, for the documents of a [`Ranked`].
#[derive(Clone, Default)]
pub(crate) struct RankedPostings {
    pub(crate) field: u8,
    pub(crate) ranks: Vec<u32>,
    pub(crate) frequencies: Vec<u32>,
}

/// Population count per byte, since the CPU instruction may be unavailable.
const ONES: [u8; 256] = {
    let (mut ones, mut byte) = ([0; 256], 0);
    while byte < ones.len() {
        ones[byte] = byte.count_ones() as u8;
        byte += 1;
    }
    ones
};

impl Ranked {
    pub(crate) fn of(set: &RoaringBitmap) -> Ranked {
        let mut numbers = vec![0; set.len() as usize];
        let _ = set.iter().next_many(&mut numbers);
        Ranked::with_postings(numbers, BTreeMap::new())
    }

    pub(super) fn with_postings(
        numbers: Vec<DocId>,
        known: BTreeMap<Vec<u8>, Vec<RankedPostings>>,
    ) -> Ranked {
        Ranked { numbers, eights: OnceCell::new(), known }
    }

    fn build_eights(&self) -> Vec<(u32, u8)> {
        let (numbers, mut eights) = (&self.numbers, Vec::new());
        if let [first, .., last] = numbers[..]
            && (last - first) as usize / SPREAD_MAX < numbers.len()
        {
            eights.resize((last - first) as usize / 8 + 1, (0, 0));
            for (place, number) in numbers.iter().enumerate().rev() {
                let (before, bits) = &mut eights[(number - first) as usize / 8];
                (*before, *bits) = (place as u32, *bits | 1 << ((number - first) % 8));
            }
        }
        eights
    }

    /// Returns a test of whether a block's range has any of these documents. It is fastest for
    /// ascending blocks.
    pub(crate) fn overlap_test(&self) -> impl FnMut(&Block<'_>) -> bool {
        // No document lies in `from..next`.
        let (mut from, mut next) = (0, 0);
        move |block| {
            if !(from..=next).contains(&u64::from(block.first)) || next == 0 {
                let at = self.numbers.partition_point(|number| *number < block.first);
                from = block.first.into();
                next = self.numbers.get(at).map_or(u64::MAX, |number| (*number).into());
            }
            next <= block.last.into()
        }
    }

    /// Intersects a block with this set, returning each match's rank and frequency. The block must
    /// [overlap](Self::overlap_test) it.
    #[inline]
    pub(crate) fn intersect<'c>(
        &self,
        block: &Block<'_>,
        [places, frequencies]: &'c mut [Column; 2],
    ) -> (&'c [u32], &'c mut [u32]) {
        let (mut len, from) = (0, self.numbers.partition_point(|number| *number < block.first));
        block.doc_ids(places);
        let (first, eights) = (self.numbers[0], self.eights.get_or_init(|| self.build_eights()));
        let overlap =
            &self.numbers[from..self.numbers.partition_point(|it| *it <= block.last).max(from)];
        if overlap.len() < block.len() / if eights.is_empty() { 1 } else { 8 } {
            // Typically the few candidates for the best results. No search depends on the previous
            // one, so the CPU overlaps them.
            let (numbers, mut ranks) = (&places[..block.len()], [0; POSTINGS_MAX]);
            for (place, number) in (from..).zip(overlap) {
                let posting = numbers.partition_point(|it| it < number);
                (ranks[len], frequencies[len]) = (place as u32, block.frequency(posting));
                len += usize::from(numbers.get(posting) == Some(number));
            }
            places[..len].copy_from_slice(&ranks[..len]);
            return (&places[..len], &mut frequencies[..len]);
        }
        block.frequencies(frequencies);
        if *overlap == places[..block.len()] {
            // Typically a query for one word.
            places.iter_mut().zip(from..).for_each(|(place, rank)| *place = rank as u32);
            return (&places[..block.len()], &mut frequencies[..block.len()]);
        }
        for posting in 0..block.len().min(POSTINGS_MAX) {
            let at = places[posting].wrapping_sub(first) as usize;
            let (place, exists) = match eights.get(at / 8) {
                Some(&(before, bits)) => (
                    before + u32::from(ONES[usize::from(bits) & !(0xff << (at % 8))]),
                    bits >> (at % 8) & 1 == 1,
                ),
                None => overlap
                    .binary_search(&places[posting])
                    .map_or((0, false), |at| ((from + at) as u32, true)),
            };
            // Branchless, since a branch here would often be mispredicted.
            (places[len % POSTINGS_MAX], frequencies[len % POSTINGS_MAX]) =
                (place, frequencies[posting]);
            len += usize::from(exists);
        }
        (&places[..len], &mut frequencies[..len])
    }
}
