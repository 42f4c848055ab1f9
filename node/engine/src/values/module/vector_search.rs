//! Nearest-neighbour search in a vector set.

use std::collections::BinaryHeap;

use cairn_store::{Result, StoreError};

use super::vector_set::{Element, VectorSet, partitions};
use crate::base::failure::Outcome;
use crate::values::vectors::Query;

/// Sets up to this size are searched exactly, since all their partitions would be read anyway.
const EXACT_SEARCH_MAX: u64 = 1000;

/// A probe tests about three matches for each result, and a test by number costs as much as
/// filtering four elements in order.
const PROBE_COST: u64 = 12;
/// The tests that a probe makes before it estimates how selective its filter is.
const TESTS_MIN: u64 = 64;

/// Returns whether an element may be in the results.
pub(crate) type Filter<'f> = dyn FnMut(&Element<'_>) -> Outcome<bool> + 'f;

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
        mut filter: Option<&mut Filter<'_>>,
    ) -> Outcome<Vec<(f32, u32)>> {
        let (mut nearest, mut failed) = (Nearest { heap: BinaryHeap::new(), count }, None);
        let has_filter = filter.is_some();
        let mut takes = |element: &Element<'_>| {
            let Some(filter) = &mut filter else { return Ok(true) };
            filter(element).map_err(|failure| {
                failed = Some(failure);
                StoreError::Stopped("filtering".into())
            })
        };
        let (mut tested, mut taken, mut is_selective) = (0, 0, false);
        let mut takes_number = |number| {
            if !has_filter {
                return Ok(true);
            }
            is_selective = tested >= TESTS_MIN
                && tested / (taken + 1) > self.len() / PROBE_COST / count.max(1);
            if is_selective {
                return Err(StoreError::Stopped("probing".into()));
            }
            let is_taken = takes(&self.at(number)?)?;
            (tested, taken) = (tested + 1, taken + u64::from(is_taken));
            Ok(is_taken)
        };
        let effort = effort.filter(|_| self.len() > EXACT_SEARCH_MAX.max(count));
        let probed =
            effort.map(|effort| self.probe(vector, effort, &mut takes_number, &mut nearest));
        let searched = match probed {
            Some(probed) if !is_selective => probed,
            _ => self.scan(vector, is_selective, &mut takes, &mut nearest),
        };
        searched.map_err(|error| failed.unwrap_or(error.into()))?;
        let sorted = nearest.heap.into_sorted_vec().into_iter();
        Ok(sorted.map(|(bits, number)| (f32::from_bits(bits), number)).collect())
    }

    /// Searches exactly. A selective filter is applied before any distance is computed.
    fn scan(
        &self,
        vector: &[u8],
        is_selective: bool,
        takes: &mut impl FnMut(&Element<'_>) -> Result<bool>,
        nearest: &mut Nearest,
    ) -> Result<()> {
        let mut number = 0;
        self.tree.elements_prefetched(0, &mut |value| {
            let element = Element::read(self.format, number, value)?;
            if !is_selective || takes(&element)? {
                let distance = self.format.distance(vector, &element.vector()?);
                if distance < nearest.limit() && (is_selective || takes(&element)?) {
                    nearest.push(distance, number);
                }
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
