//! Finds candidates for a query's nearest neighbours.

use cairn_store::{Result, Tree};

use super::layout::Reader;
use super::nearest_partitions::Walk;
use super::point::{NUMBER_MAX, Rotation, WIDTH_MAX};
use super::quantized_block::{Probe, Rank};
use super::{Metric, Partitions, VectorId};

/// The default search effort, which gives a recall above 0.95 on text embeddings.
pub(crate) const DEFAULT_EFFORT: u64 = 100;
/// At the default effort, a top-10 search scans this many codes times the square root of the vector
/// count.
const SCAN_FACTOR: f64 = 32.0;
/// Error margin of distance estimates at the default effort, in standard deviations. A neighbour
/// whose distance is overestimated by more may be missed.
const DEVIATIONS: f32 = 1.8;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Query<'q> {
    pub(crate) vector: &'q [f32],
    /// Number of results wanted.
    pub(crate) count: u64,
    /// Search effort. Quadrupling it doubles the codes scanned and widens the error margin.
    pub(crate) effort: u64,
    /// Approximate Euclidean distance between a vector as it was indexed and the version of it that
    /// the caller uses for reranking.
    pub(crate) blur: f32,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Candidate {
    pub(crate) number: u32,
    /// High-confidence lower bound on the distance.
    pub(crate) min: f32,
    /// Likely upper bound on the distance.
    max: f32,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct CandidateSet {
    /// Sorted by `min`, without duplicates. Has at least the requested count, or all that pass
    /// the filter.
    pub(crate) candidates: Vec<Candidate>,
    /// Number of codes scanned.
    pub(crate) scanned: u64,
    /// The index cannot distinguish the vectors near the query: they differ by less than `blur`, or
    /// their norms are too large.
    pub(crate) is_indistinguishable: bool,
}

impl Query<'_> {
    /// Returns how many codes to scan out of `vectors`, if the fraction `share` passes the filter.
    pub(crate) fn scan_budget(&self, vectors: u64, share: f64) -> u64 {
        let tens = (self.count as f64 / 10.0).max(1.0);
        (SCAN_FACTOR * (vectors as f64 * self.relative_effort() * tens.sqrt() / share).sqrt())
            as u64
    }

    fn relative_effort(&self) -> f64 {
        self.effort.max(1) as f64 / DEFAULT_EFFORT as f64
    }

    /// Returns the error margin of distance estimates for this query, in standard deviations.
    fn deviations(&self) -> f32 {
        DEVIATIONS * self.relative_effort().sqrt().sqrt().sqrt() as f32
    }
}

/// The candidates so far.
struct Shortlist {
    candidates: Vec<Candidate>,
    count: usize,
    /// The pruning threshold: enough candidates are probably nearer than this.
    limit: f32,
    /// The candidate count at which `limit` is recomputed.
    prune_at: usize,
    /// Whether several candidates may share a number (see [`VectorId`]), so that the list needs
    /// deduplication.
    has_parts: bool,
}

impl Shortlist {
    fn push(&mut self, id: VectorId, min: f32, max: f32) {
        self.has_parts |= id.part > 0;
        self.candidates.push(Candidate { number: id.number, min, max });
        if self.candidates.len() >= self.prune_at {
            self.prune();
        }
    }

    fn prune(&mut self) {
        let all = &mut self.candidates;
        if self.has_parts {
            all.sort_unstable_by_key(|candidate| candidate.number);
            all.dedup_by(|other, kept| {
                if other.number == kept.number {
                    (kept.min, kept.max) = (kept.min.min(other.min), kept.max.min(other.max));
                }
                other.number == kept.number
            });
        }
        if all.len() >= self.count {
            self.limit =
                all.select_nth_unstable_by(self.count - 1, |a, b| a.max.total_cmp(&b.max)).1.max;
            all.retain(|candidate| candidate.min <= self.limit);
        }
        self.prune_at = all.len() + all.len() / 2 + 1;
    }
}

impl Partitions {
    /// Returns the candidates for a query that pass `filter`. The filter is only called for vectors
    /// that are near enough. The more it rejects, the wider the search.
    pub(crate) fn candidates(
        self,
        tree: &Tree<'_>,
        query: &Query<'_>,
        filter: &mut dyn FnMut(u32) -> Result<bool>,
    ) -> Result<CandidateSet> {
        let count = usize::try_from(query.count).unwrap_or(usize::MAX);
        if count == 0 {
            return Ok(CandidateSet::default());
        }
        let (reader, point) =
            (Reader::new(self, tree)?, Rotation::new(self).point(query.vector.to_vec()));
        let by_product = self.metric == Metric::InnerProduct;
        let probe =
            Probe::new(&point, if by_product { Rank::Product } else { Rank::SquaredDistance });
        let (candidates, limit) = (Vec::new(), f32::INFINITY);
        let mut list = Shortlist { candidates, count, limit, prune_at: count, has_parts: false };
        let (mut walk, deviations) = (Walk::new(&reader, &probe, 0), query.deviations());
        let (mut scanned, mut asked, mut taken) = (0, 0.0, 0.0);
        let (mut nearest, mut farthest) = (f32::INFINITY, f32::NEG_INFINITY);
        let mut next = walk.next()?;
        while (list.limit == f32::INFINITY
            || scanned < query.scan_budget(reader.state.vectors, taken / asked))
            && let Some((partition, rank)) = next
        {
            next = walk.next()?;
            (nearest, farthest) = (nearest.min(rank), farthest.max(rank));
            let margin = deviations * probe.deviation(rank);
            let slack = deviations * self.deviation_of_points(&probe, rank, query.blur);
            partition.blocks(next.as_ref().map(|next| &next.0), |block| {
                scanned += block.len() as u64;
                let estimates = probe.estimates(&block, rank - slack, margin);
                // A few SIMD instructions reject most blocks here.
                if !estimates.iter().fold(false, |any, min| any | (*min <= list.limit)) {
                    return Ok(());
                }
                for (lane, &min) in estimates[..block.len()].iter().enumerate() {
                    if min <= list.limit {
                        let id = VectorId::of(block.member(lane));
                        asked += 1.0;
                        if filter(id.number)? {
                            taken += 1.0;
                            list.push(id, min, min + 1.5 * (slack + margin * block.scale(lane)));
                        }
                    }
                }
                Ok(())
            })?;
        }
        list.prune();
        let mut candidates = list.candidates;
        for Candidate { min, max, .. } in &mut candidates {
            (*min, *max) = (self.distance(*min), self.distance(*max));
        }
        candidates.sort_unstable_by(|a, b| a.min.total_cmp(&b.min).then(a.number.cmp(&b.number)));
        let is_clear =
            farthest - nearest > 4.0 * self.deviation_of_blur(&probe, farthest, query.blur);
        Ok(CandidateSet {
            candidates,
            scanned,
            is_indistinguishable: !is_clear || probe.length >= NUMBER_MAX / 2.0,
        })
    }

    /// Returns the standard deviation of the error caused by ranking points instead of the original
    /// vectors: rounding, truncated dimensions and `blur`.
    fn deviation_of_points(self, probe: &Probe<'_>, rank: f32, blur: f32) -> f32 {
        let share = if self.dimensions > WIDTH_MAX { 1.0 / 40.0 } else { 1e-6 };
        share * rank.abs() + self.deviation_of_blur(probe, rank, blur)
    }

    fn deviation_of_blur(self, probe: &Probe<'_>, rank: f32, blur: f32) -> f32 {
        let share = 2.0 * blur / (self.dimensions as f32).sqrt();
        match probe.rank {
            Rank::SquaredDistance => share * rank.sqrt() + blur * blur,
            Rank::Product => share * probe.length,
        }
    }

    fn distance(self, rank: f32) -> f32 {
        match self.metric {
            Metric::L2 => rank,
            Metric::Cosine => rank / 2.0,
            Metric::InnerProduct => 1.0 + rank / 2.0,
        }
    }
}
