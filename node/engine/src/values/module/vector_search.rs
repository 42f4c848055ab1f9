//! Nearest-neighbour search in a vector set.

use std::collections::BinaryHeap;

use cairn_store::{Result, StoreError};

use super::vector_set::{Element, VectorSet, partitions};
use crate::base::failure::Outcome;
use crate::values::vectors::Query;

/// Sets up to this size are searched exactly, since all their partitions would be read anyway.
const EXACT_SEARCH_MAX: u64 = 1000;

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
        let mut takes = |number| {
            let Some(filter) = &mut filter else { return Ok(true) };
            filter(&self.at(number)?).map_err(|failure| {
                failed = Some(failure);
                StoreError::Stopped("filtering".into())
            })
        };
        let searched = match effort.filter(|_| self.len() > EXACT_SEARCH_MAX.max(count)) {
            Some(effort) => self.probe(vector, effort, &mut takes, &mut nearest),
            None => self.scan(vector, &mut takes, &mut nearest),
        };
        searched.map_err(|error| failed.unwrap_or(error.into()))?;
        let sorted = nearest.heap.into_sorted_vec().into_iter();
        Ok(sorted.map(|(bits, number)| (f32::from_bits(bits), number)).collect())
    }

    fn scan(
        &self,
        vector: &[u8],
        takes: &mut dyn FnMut(u32) -> Result<bool>,
        nearest: &mut Nearest,
    ) -> Result<()> {
        let mut number = 0;
        self.tree.elements(0, false, &mut |value| {
            let distance =
                self.format.distance(vector, &Element::read(self.format, number, value)?.vector()?);
            if distance < nearest.limit() && takes(number)? {
                nearest.push(distance, number);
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
