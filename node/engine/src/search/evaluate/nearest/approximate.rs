//! Approximate vector search: partitions supply candidates, which are reranked by exact distance.

use super::{DocFilter, KnnLimits, KnnSearch, Neighbour, SEEK_COST};
use crate::base::failure::Outcome;
use crate::index::vector::approximate::Approximate;
use crate::index::vector::quantized_codes::Probe;
use crate::search::evaluate::Evaluation;
use crate::values::vectors::{DEFAULT_EFFORT, Query};

/// RediSearch's default EF_RUNTIME, which client libraries send implicitly. It corresponds to
/// `DEFAULT_EFFORT`.
const EF_RUNTIME_DEFAULT: u64 = 10;
/// Searches over at most this many documents are exact.
const EXACT_DOCUMENTS_MAX: u64 = 2000;
/// A search is exact if it requests at least `1 / EXACT_RESULT_DIVISOR` of the matching documents.
const EXACT_RESULT_DIVISOR: u64 = 32;
/// A radius search first requests this many neighbours, and multiplies the count by this while all
/// of them are within the radius.
const WIDENING: u64 = 10;
/// Number of partition codes charged to the work budget as one index element.
const CODES_PER_ELEMENT: u64 = 2;

impl Evaluation<'_> {
    /// Searches approximately. Returns `None` to fall back to exact search, when that is as fast or
    /// the only reliable option.
    pub(super) fn search_approximate(
        &mut self,
        at: usize,
        probe: &Probe,
        among: DocFilter<'_>,
        reach: KnnLimits,
    ) -> Outcome<Option<Vec<Neighbour>>> {
        let approximate = Approximate::of(self.definition, at).filter(|_| !reach.is_exact);
        let Some((Approximate { partitions, .. }, blur)) =
            approximate.zip(probe.quantization_error())
        else {
            return Ok(None);
        };
        let (field, vectors) = (&self.definition.fields[at], partitions.len(&self.tree)?);
        let matches = match among {
            DocFilter::These(found) => found.len().min(vectors),
            DocFilter::AllBut(gone) => vectors.saturating_sub(gone.len()),
        };
        let ef_runtime =
            reach.ef_runtime.or(field.described.ef_runtime).unwrap_or(EF_RUNTIME_DEFAULT);
        let mut query = Query {
            vector: &probe.numbers.iter().map(|number| *number as f32).collect::<Vec<_>>(),
            count: reach.radius.map_or(reach.count, |_| reach.count.min(WIDENING)),
            effort: ef_runtime.saturating_mul(DEFAULT_EFFORT / EF_RUNTIME_DEFAULT),
            blur,
        };
        while matches > EXACT_DOCUMENTS_MAX && query.count < matches / EXACT_RESULT_DIVISOR {
            let codes = query.scan_budget(vectors, matches as f64 / vectors as f64);
            if codes > matches.saturating_mul(SEEK_COST) {
                break;
            }
            // Charge first, so that a search under the shard's lock is deferred before doing the
            // work.
            self.charge(codes.min(vectors) / CODES_PER_ELEMENT)?;
            let found =
                partitions.candidates(&self.tree, &query, &mut |number| Ok(among.has(number)))?;
            self.charge(found.scanned.saturating_sub(codes) / CODES_PER_ELEMENT)?;
            if found.is_indistinguishable {
                break;
            }
            let mut search =
                KnnSearch::new(field, probe, KnnLimits { count: query.count, ..reach });
            let candidates = found.candidates.iter();
            search.candidates.extend(
                candidates.map(|it| Neighbour { distance: it.min.into(), number: it.number }),
            );
            self.read_candidates(&mut search)?;
            // Vectors with undefined distance can be in any partition and may have displaced real
            // candidates.
            if search.best.peek().is_some_and(|farthest| !farthest.distance.is_finite()) {
                break;
            }
            if query.count == reach.count || (search.best.len() as u64) < query.count {
                return Ok(Some(search.best.into_sorted_vec()));
            }
            query.count = reach.count.min(query.count * WIDENING);
        }
        Ok(None)
    }
}
