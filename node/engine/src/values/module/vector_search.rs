//! Nearest-neighbour search in a vector set.

use std::collections::BinaryHeap;

use cairn_store::{Result, StoreError, Tree};

use super::vector_set::{Element, VectorSet, partitions};
use crate::base::failure::{Failure, Outcome};
use crate::values::vectors::Query;

/// Sets up to this size are searched exactly, since all their partitions would be read anyway.
const EXACT_SEARCH_MAX: u64 = 1000;

/// A probe tests about this many matches for each result.
const MATCHES_PER_RESULT: u64 = 3;
/// Reading an element by number costs as much as reading this many in order.
const LOOKUP_ELEMENTS: u64 = 4;
/// It also costs as much as scanning this many partition codes, or this many attribute cells.
const LOOKUP_CODES: u64 = 64;
const LOOKUP_CELLS: u64 = 512;
/// The tests that a probe makes before it estimates how selective its filter is.
const TESTS_MIN: u64 = 64;

/// Restricts a search to some elements.
pub(crate) trait Filter {
    fn takes(&mut self, element: &Element<'_>) -> Outcome<bool>;

    /// Returns a superset of the elements that it takes, if it can tell without reading them.
    fn candidates(&self, _set: &Tree<'_>) -> Result<Option<Candidates>> {
        Ok(None)
    }

    /// Returns the cells per element that [`Filter::candidates`] processes.
    fn operands(&self) -> u64 {
        0
    }
}

impl<F: FnMut(&Element<'_>) -> Outcome<bool>> Filter for F {
    fn takes(&mut self, element: &Element<'_>) -> Outcome<bool> {
        self(element)
    }
}

/// A bit for each element number.
pub(crate) struct Candidates(pub(crate) Vec<u64>);

impl Candidates {
    pub(crate) fn len(&self) -> u64 {
        self.0.iter().map(|bits| u64::from(bits.count_ones())).sum()
    }

    pub(crate) fn contains(&self, number: u32) -> bool {
        self.0.get(number as usize / 64).is_some_and(|bits| bits >> (number % 64) & 1 == 1)
    }

    /// Whether reading them by number beats both a probe and a pass over the set, even on disk.
    fn are_few(&self) -> bool {
        self.len() * LOOKUP_CODES <= 64 * self.0.len() as u64
    }

    fn iter(&self) -> impl Iterator<Item = u32> {
        let words = (0..).zip(&self.0).filter(|(_, bits)| **bits != 0);
        words.flat_map(|(at, bits)| {
            (0..64).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| 64 * at + bit)
        })
    }
}

/// A search's filter, and what the search has learned about its selectivity.
#[derive(Default)]
struct Selection<'f> {
    filter: Option<&'f mut dyn Filter>,
    failure: Option<Failure>,
    tested: u64,
    taken: u64,
    has_read_columns: bool,
    candidates: Option<Candidates>,
    /// The probe was stopped, because an exact search is cheaper.
    is_selective: bool,
}

impl Selection<'_> {
    fn takes(&mut self, element: &Element<'_>) -> Result<bool> {
        let Some(filter) = &mut self.filter else { return Ok(true) };
        filter.takes(element).map_err(|failure| {
            self.failure = Some(failure);
            StoreError::Stopped("filtering".into())
        })
    }

    /// Tests an element for a probe that wants `count` results, or stops the probe.
    fn takes_number(&mut self, set: &VectorSet<'_>, count: u64, number: u32) -> Result<bool> {
        let Some(filter) = &self.filter else { return Ok(true) };
        if self.candidates.as_ref().is_some_and(|all| !all.contains(number)) {
            return Ok(false);
        }
        if self.tested >= TESTS_MIN {
            let lookups =
                (self.tested / (self.taken + 1)).saturating_mul(MATCHES_PER_RESULT * count);
            let pass_lookups = set.len() / LOOKUP_ELEMENTS;
            let column_lookups = set.len() * filter.operands() / LOOKUP_CELLS;
            if !self.has_read_columns && column_lookups < lookups.min(pass_lookups) {
                (self.candidates, self.has_read_columns) = (filter.candidates(&set.tree)?, true);
                self.is_selective = self.candidates.as_ref().is_some_and(Candidates::are_few);
            }
            self.is_selective |= lookups > pass_lookups;
            if self.is_selective {
                return Err(StoreError::Stopped("probing".into()));
            }
        }
        let is_taken = self.takes(&set.at(number)?)?;
        self.tested += 1;
        self.taken += u64::from(is_taken);
        Ok(is_taken)
    }
}

/// A max-heap of the nearest elements so far. Distances are non-negative, so their bits sort
/// numerically.
struct Nearest {
    heap: BinaryHeap<(u32, u32)>,
    count: u64,
}

impl Nearest {
    /// Returns the distance beyond which an element cannot enter the results.
    fn limit(&self) -> f32 {
        let farthest = self.heap.peek().filter(|_| self.heap.len() as u64 >= self.count);
        farthest.map_or(f32::INFINITY, |(bits, _)| f32::from_bits(*bits))
    }

    fn push(&mut self, distance: f32, number: u32) {
        self.heap.push((distance.to_bits(), number));
        if self.heap.len() as u64 > self.count {
            self.heap.pop();
        }
    }
}

impl VectorSet<'_> {
    /// Returns distances and element numbers, nearest first. The search is exact if `effort` is
    /// `None`.
    pub(crate) fn nearest(
        &self,
        vector: &[u8],
        count: u64,
        effort: Option<u64>,
        filter: Option<&mut dyn Filter>,
    ) -> Outcome<Vec<(f32, u32)>> {
        let mut nearest = Nearest { heap: BinaryHeap::new(), count };
        let mut selection = Selection { filter, ..Selection::default() };
        let mut takes = |number| selection.takes_number(self, count, number);
        let effort = effort.filter(|_| self.len() > EXACT_SEARCH_MAX.max(count));
        let searched =
            match effort.map(|effort| self.probe(vector, effort, &mut takes, &mut nearest)) {
                Some(probed) if !selection.is_selective => probed,
                _ => self.scan(vector, &mut selection, &mut nearest),
            };
        searched.map_err(|error| selection.failure.unwrap_or(error.into()))?;
        let sorted = nearest.heap.into_sorted_vec().into_iter();
        Ok(sorted.map(|(bits, number)| (f32::from_bits(bits), number)).collect())
    }

    /// Searches exactly. A selective filter is applied before any distance is computed.
    fn scan(
        &self,
        vector: &[u8],
        selection: &mut Selection<'_>,
        nearest: &mut Nearest,
    ) -> Result<()> {
        let candidates = selection.candidates.take();
        let few = candidates.as_ref().filter(|all| all.are_few());
        let filters_first = selection.is_selective && few.is_none();
        let mut consider = |element: Element<'_>| {
            if !filters_first || selection.takes(&element)? {
                let distance = self.format.distance(vector, &element.vector()?);
                if distance < nearest.limit() && (filters_first || selection.takes(&element)?) {
                    nearest.push(distance, element.number);
                }
            }
            Ok(())
        };
        if let Some(few) = few {
            return few.iter().try_for_each(|number| consider(self.at(number)?));
        }
        let mut number = 0;
        self.tree.elements_prefetched(0, &mut |value| {
            if candidates.as_ref().is_none_or(|all| all.contains(number)) {
                consider(Element::read(self.format, number, value)?)?;
            }
            number += 1;
            Ok(true)
        })
    }

    fn probe(
        &self,
        vector: &[u8],
        effort: u64,
        takes: &mut dyn FnMut(u32) -> Result<bool>,
        nearest: &mut Nearest,
    ) -> Result<()> {
        let mut direction = Vec::new();
        self.format.push_direction(vector, &mut direction);
        let query = Query { vector: &direction, count: nearest.count, effort, blur: 0.0 };
        for candidate in partitions(self.format).candidates(&self.tree, &query, takes)?.candidates {
            if candidate.min > nearest.limit() {
                break;
            }
            let other = self.at(candidate.number)?.vector()?;
            nearest.push(self.format.distance(vector, &other), candidate.number);
        }
        Ok(())
    }
}
