//! Nearest-neighbour search.

mod approximate;

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use cairn_store::{Lookup, Value as Element};
use roaring::RoaringBitmap;

use super::{Evaluation, FIELD_WORK, LOOKUP_WORK};
use crate::base::failure::{Failure, Outcome};
use crate::index::definition::{Field, FieldType};
use crate::index::field_values::{Value, decode_values, values_of};
use crate::index::incremental_update::document;
use crate::index::postings::DocId;
use crate::index::vector::quantized_codes::{self, Probe};
use crate::query::syntax::ast::{AnnOptions, HybridPolicy};

/// Number of candidates to collect before reading their vectors, most promising first.
const BATCH: usize = 4096;
/// Number of keys to prefetch at once from memory and from disk, respectively.
const PREFETCH_KEYS: usize = 8;
const DISK_PREFETCH_KEYS: usize = 64;
/// Work budget charged for a disk read.
const DISK_WORK: u64 = 1024;
/// Looking up one quantized vector costs as much as scanning this many.
const SEEK_COST: u64 = 64;
/// Number of dimensions charged to the work budget as one index element.
const DIMENSIONS_PER_ELEMENT: usize = 128;

/// Restricts the documents that a vector search may return.
#[derive(Clone, Copy)]
pub(crate) enum DocFilter<'a> {
    These(&'a RoaringBitmap),
    AllBut(&'a RoaringBitmap),
}

impl DocFilter<'_> {
    #[inline]
    fn has(self, number: DocId) -> bool {
        match self {
            DocFilter::These(found) => found.contains(number),
            DocFilter::AllBut(gone) => !gone.contains(number),
        }
    }
}

/// Limits on the number and distance of a vector search's results.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnnLimits {
    count: u64,
    radius: Option<f64>,
    ef_runtime: Option<u64>,
    /// The query forces exact search, even in an approximate field.
    is_exact: bool,
}

impl KnnLimits {
    pub(crate) fn new(count: u64, radius: Option<f64>, effort: &AnnOptions) -> KnnLimits {
        let ef_runtime = effort.ef_runtime.or(effort.search_window_size);
        KnnLimits {
            count,
            radius,
            ef_runtime,
            is_exact: effort.policy == Some(HybridPolicy::AdHoc),
        }
    }
}

/// A document and its distance. Ordered by distance, then by age, oldest first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Neighbour {
    pub(crate) distance: f64,
    pub(crate) number: DocId,
}

impl Ord for Neighbour {
    fn cmp(&self, other: &Neighbour) -> Ordering {
        self.distance.total_cmp(&other.distance).then(self.number.cmp(&other.number))
    }
}

impl PartialOrd for Neighbour {
    fn partial_cmp(&self, other: &Neighbour) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Neighbour {
    fn eq(&self, other: &Neighbour) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Neighbour {}

/// A search in progress.
struct KnnSearch<'a> {
    field: &'a Field,
    probe: &'a Probe,
    reach: KnnLimits,
    /// The nearest documents so far, as a max-heap by distance.
    best: BinaryHeap<Neighbour>,
    /// Documents that may be nearer, each with a lower bound on its distance.
    candidates: Vec<Neighbour>,
    /// The current distance cutoff.
    limit: f64,
    /// Work that has yet to be charged.
    work: u64,
}

impl<'a> KnnSearch<'a> {
    fn new(field: &'a Field, probe: &'a Probe, reach: KnnLimits) -> KnnSearch<'a> {
        let (best, limit) = (BinaryHeap::new(), reach.radius.unwrap_or(f64::INFINITY));
        KnnSearch { field, probe, reach, best, candidates: Vec::new(), limit, work: 0 }
    }

    #[inline]
    fn consider(&mut self, number: DocId, codes: &[u8]) {
        self.work += (codes.len() / DIMENSIONS_PER_ELEMENT) as u64;
        let distance = self.probe.distance_lower_bound(codes);
        if distance <= self.limit {
            self.candidates.push(Neighbour { distance, number });
        }
    }

    fn take(&mut self, near: Neighbour) {
        if self.reach.radius.is_some_and(|radius| near.distance.total_cmp(&radius).is_gt()) {
            return;
        }
        self.best.push(near);
        if self.best.len() as u64 > self.reach.count {
            self.best.pop();
        }
        if self.best.len() as u64 == self.reach.count
            && let Some(farthest) = self.best.peek()
        {
            // A NaN distance leaves the cutoff unchanged.
            self.limit = self.limit.min(farthest.distance);
        }
    }
}

/// Calls `visit` with an element's bytes, copying only elements with thousands of dimensions.
#[inline]
fn with_bytes<T>(element: Element<'_>, visit: impl FnOnce(&[u8]) -> T) -> cairn_store::Result<T> {
    match element.as_inline() {
        Some(bytes) => Ok(visit(bytes)),
        None => Ok(visit(&element.to_vec()?)),
    }
}

impl<'a> Evaluation<'a> {
    /// Returns the documents nearest to a vector, within the limits of `reach`, nearest first.
    pub(crate) fn nearest(
        &mut self,
        (field, blob): (&[u8], &[u8]),
        among: DocFilter<'_>,
        reach: KnnLimits,
    ) -> Outcome<Vec<Neighbour>> {
        let (at, field, probe) = self.probe(field, blob)?;
        if reach.count == 0 {
            return Ok(Vec::new());
        }
        // Exclude expired vectors, which would displace live candidates in an approximate search.
        let adjusted;
        let among = match among {
            _ if !self.expired.exist() => among,
            DocFilter::These(found) => {
                adjusted = found - self.expired_in(at as u8, found)?;
                DocFilter::These(&adjusted)
            }
            DocFilter::AllBut(gone) => {
                let all = self.all()?;
                adjusted = gone | self.expired_in(at as u8, &all)?;
                DocFilter::AllBut(&adjusted)
            }
        };
        if let Some(found) = self.search_approximate(at, &probe, among, reach)? {
            return Ok(found);
        }
        let mut search = KnnSearch::new(field, &probe, reach);
        match among {
            DocFilter::These(found) if found.len() * SEEK_COST < self.tree.len() => {
                self.seek_codes(at, found, &mut search)?;
            }
            _ => self.scan_codes(at, among, &mut search)?,
        }
        self.read_candidates(&mut search)?;
        Ok(search.best.into_sorted_vec())
    }

    fn probe(&self, name: &[u8], blob: &[u8]) -> Outcome<(usize, &'a Field, Probe)> {
        let shown = name.escape_ascii();
        let Some((at, field @ Field { kind: FieldType::Vector(space), .. })) =
            self.definition.field(name)
        else {
            return Err(Failure::text(format!("ERR the index has no vector field '{shown}'")));
        };
        let numbers = space.numbers(blob).ok_or_else(|| {
            Failure::text(format!(
                "ERR query vector blob size ({}) does not match index's expected size ({}): field '{shown}' has {} \
                 dimensions of {}",
                blob.len(),
                space.blob_bytes(),
                space.dimensions,
                space.element.name()
            ))
        })?;
        Ok((at, field, Probe::new(*space, numbers)))
    }

    /// Scans all of a field's quantized codes.
    fn scan_codes(
        &mut self,
        at: usize,
        among: DocFilter<'_>,
        search: &mut KnnSearch<'_>,
    ) -> Outcome {
        let (tree, mut outcome) = (self.tree, Ok(()));
        let first = quantized_codes::seek(&tree, &quantized_codes::head(at, 0))?.place;
        tree.elements_prefetched(first, &mut |element| {
            let is_of_field =
                with_bytes(element, |element| match quantized_codes::split(element) {
                    Some((field, number, codes)) if field == at => {
                        if among.has(number) {
                            search.consider(number, codes);
                        }
                        true
                    }
                    _ => false,
                })?;
            search.work += 1;
            if search.work >= 256 {
                outcome = self.charge_and_flush(search);
            }
            Ok(is_of_field && outcome.is_ok())
        })?;
        outcome
    }

    /// Looks up the codes of a few documents.
    fn seek_codes(
        &mut self,
        at: usize,
        found: &RoaringBitmap,
        search: &mut KnnSearch<'_>,
    ) -> Outcome {
        let mut finder = quantized_codes::Finder::new(self.tree, at)?;
        for number in found {
            if let Some(element) = finder.element(number)? {
                with_bytes(element, |element| {
                    quantized_codes::split(element)
                        .map(|(_, _, codes)| search.consider(number, codes))
                })?;
            }
            search.work += LOOKUP_WORK;
            self.charge_and_flush(search)?;
        }
        Ok(())
    }

    fn charge_and_flush(&mut self, search: &mut KnnSearch<'_>) -> Outcome {
        self.charge(std::mem::take(&mut search.work))?;
        match search.candidates.len() < BATCH {
            true => Ok(()),
            false => self.read_candidates(search),
        }
    }

    /// Reads vectors from their keys, until no further candidate can be near enough.
    fn read_candidates(&mut self, search: &mut KnnSearch<'_>) -> Outcome {
        let mut candidates = std::mem::take(&mut search.candidates);
        candidates.sort_unstable();
        let mut rest = &candidates[..];
        while let Some(some) = self.next_candidates(&mut rest, search.limit) {
            let mut keys = Vec::with_capacity(some.len());
            for near in some {
                self.charge(LOOKUP_WORK)?;
                keys.extend(document(&self.tree, near.number)?.map(|(key, _)| (near, key)));
            }
            self.fetch(keys.iter().map(|(_, key)| *key), search.field)?;
            for (near, key) in keys {
                if near.distance <= search.limit
                    && let Some(distance) = self.distance(key, search)?
                {
                    search.take(Neighbour { distance, ..*near });
                }
            }
        }
        candidates.clear();
        search.candidates = candidates;
        Ok(())
    }

    /// Takes the next batch of candidates to prefetch.
    fn next_candidates<'c>(
        &self,
        rest: &mut &'c [Neighbour],
        limit: f64,
    ) -> Option<&'c [Neighbour]> {
        let max = if self.view.is_paged() { DISK_PREFETCH_KEYS } else { PREFETCH_KEYS };
        let count = rest.iter().take(max).take_while(|near| near.distance <= limit).count();
        rest.split_off(..count).filter(|some| !some.is_empty())
    }

    /// Prefetches these keys' vectors, so that their latencies overlap.
    fn fetch(&mut self, keys: impl Iterator<Item = &'a [u8]>, field: &Field) -> Outcome {
        let (view, db) = (self.view, self.db);
        if !view.is_paged() {
            view.prefetch(&keys.map(|key| (db, view.key(key))).collect::<Vec<_>>());
            return Ok(());
        }
        self.budget.defer_if_locked()?;
        self.charge(DISK_WORK)?;
        let (members, reach) = (vec![(&field.path[..], None)], cairn_store::Reach::Key);
        let lookup = |key| Lookup { db, key, members: members.clone(), reach, is_write: false };
        view.fetch(keys.collect::<Vec<_>>().iter().copied().map(lookup));
        Ok(())
    }

    /// Returns the distance to the nearest of a key's vectors.
    fn distance(&mut self, key: &[u8], search: &KnnSearch<'_>) -> Outcome<Option<f64>> {
        let Some(record) = self.view.get(self.db, &self.view.key(key))? else { return Ok(None) };
        let (values, space) = (values_of(&self.view, &record, search.field)?, search.probe.space);
        self.charge(FIELD_WORK + (values.len() / DIMENSIONS_PER_ELEMENT) as u64)?;
        let distances = decode_values(&values).filter_map(|value| match value {
            Value::Text(blob) => Some(space.distance(&search.probe.numbers, &space.numbers(blob)?)),
            _ => None,
        });
        Ok(distances.min_by(f64::total_cmp))
    }
}
