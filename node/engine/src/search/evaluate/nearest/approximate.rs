//! Approximate vector search: partitions supply candidates, which are reranked by exact distance.

use super::{Among, Near, Neighbours, Reach, SEEK};
use crate::base::failure::Outcome;
use crate::index::vector::approximate::Approximate;
use crate::index::vector::codes::Probe;
use crate::search::evaluate::Evaluation;
use crate::values::vectors::{EFFORT_USUAL, Query};

/// RediSearch's default, which maps to the default effort. Client libraries send it implicitly.
const EF_RUNTIME_USUAL: u64 = 10;
/// Searches over at most this many documents are exact.
const FEW: u64 = 2000;
/// Searches for at least one in this many documents are exact.
const WANTED_PART: u64 = 32;
/// A radius search's initial neighbour count, and its growth factor whenever that many are found.
const WIDENING: u64 = 10;
/// Codes of partitions that count as one element of an index.
const CODES_AN_ELEMENT: u64 = 2;

impl Evaluation<'_> {
    /// Searches approximately. Returns `None` to fall back to exact search, when that is as fast or
    /// the only reliable option.
    pub(super) fn approximately(
        &mut self,
        at: usize,
        probe: &Probe,
        among: Among<'_>,
        reach: Reach,
    ) -> Outcome<Option<Vec<Near>>> {
        let approximate = Approximate::of(self.definition, at).filter(|_| !reach.is_exact);
        let Some((Approximate { partitions, .. }, blur)) = approximate.zip(probe.blur()) else {
            return Ok(None);
        };
        let (field, vectors) = (&self.definition.fields[at], partitions.len(&self.tree)?);
        let matches = match among {
            Among::These(found) => found.len().min(vectors),
            Among::AllBut(gone) => vectors.saturating_sub(gone.len()),
        };
        let ef_runtime =
            reach.ef_runtime.or(field.described.ef_runtime).unwrap_or(EF_RUNTIME_USUAL);
        let mut query = Query {
            vector: &probe.numbers.iter().map(|number| *number as f32).collect::<Vec<_>>(),
            count: reach.radius.map_or(reach.count, |_| reach.count.min(WIDENING)),
            effort: ef_runtime.saturating_mul(EFFORT_USUAL / EF_RUNTIME_USUAL),
            blur,
        };
        while matches > FEW && query.count < matches / WANTED_PART {
            let codes = query.codes(vectors, matches as f64 / vectors as f64);
            if codes > matches.saturating_mul(SEEK) {
                break;
            }
            // Charge first, so that a search under the shard's lock is deferred before doing the
            // work.
            self.charge(codes.min(vectors) / CODES_AN_ELEMENT)?;
            let found =
                partitions.candidates(&self.tree, &query, &mut |number| Ok(among.has(number)))?;
            self.charge(found.scanned.saturating_sub(codes) / CODES_AN_ELEMENT)?;
            if found.is_blurred {
                break;
            }
            let mut search = Neighbours::new(field, probe, Reach { count: query.count, ..reach });
            let candidates = found.candidates.iter();
            search
                .candidates
                .extend(candidates.map(|it| Near { distance: it.least.into(), number: it.number }));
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
