//! Points: vectors after a fixed rotation, which spreads their magnitude evenly over the
//! dimensions.

use std::array::from_fn;

use cairn_store::{Result, Tree};

use super::{Member, Metric, Partitions, VectorId, VectorSource, corrupt_vector_index};
use crate::base::seeded_rng::mix;

/// Points are padded to a multiple of this many dimensions.
const WIDTH_STEP: usize = 64;
/// Points are truncated to this many dimensions, so that a block of codes fits in a blob. This
/// changes squared distances by about 2.5%.
pub(super) const WIDTH_MAX: usize = 3072;
/// Components are clamped to this magnitude, so that all sums of squares are finite.
pub(super) const NUMBER_MAX: f32 = 1e14;
const ROUNDS: usize = 2;

impl Partitions {
    /// Returns the number of dimensions in a point.
    pub(super) fn width(self) -> usize {
        self.dimensions.next_multiple_of(WIDTH_STEP).min(WIDTH_MAX)
    }
}

/// Alternating rounds of random sign flips and Hadamard transforms.
pub(super) struct Rotation {
    index: Partitions,
    /// For each round and dimension: the sign, times the transform's normalization factor.
    factors: Vec<f32>,
    steps: u32,
    scratch: Vec<f32>,
}

impl Rotation {
    pub(super) fn new(index: Partitions) -> Rotation {
        let len = index.dimensions.next_multiple_of(WIDTH_STEP);
        let steps = (len / 4).next_power_of_two().ilog2();
        let size = 1.0 / (len.next_power_of_two() as f32).sqrt();
        let fours: [[f32; 4]; 16] = from_fn(|bits| from_fn(|at| [size, -size][bits >> at & 1]));
        let mut factors = Vec::with_capacity(ROUNDS * len);
        for bits in (1..=(ROUNDS * len / 64) as u64).map(mix) {
            (0..64)
                .step_by(4)
                .for_each(|at| factors.extend_from_slice(&fours[(bits >> at & 15) as usize]));
        }
        Rotation { index, factors, steps, scratch: vec![0.0; len] }
    }

    /// Reads an indexed vector and returns its point.
    pub(super) fn read(
        &mut self,
        tree: &Tree<'_>,
        member: Member,
        source: VectorSource<'_>,
    ) -> Result<Vec<f32>> {
        let mut vector = Vec::with_capacity(self.scratch.len());
        source(tree, VectorId::of(member), &mut vector)?;
        if vector.len() != self.index.dimensions {
            return Err(corrupt_vector_index("a member that has no vector"));
        }
        Ok(self.point(vector))
    }

    pub(super) fn point(&mut self, mut vector: Vec<f32>) -> Vec<f32> {
        let len = self.scratch.len();
        vector.resize(len, 0.0);
        sanitize(&mut vector, self.index.metric);
        for factors in self.factors.chunks_exact(len) {
            vector.iter_mut().zip(factors).for_each(|(number, factor)| *number *= factor);
            for four in vector.as_chunks_mut().0 {
                let [a, b, c, d] = *four;
                *four =
                    [(a + b) + (c + d), (a - b) + (c - d), (a + b) - (c + d), (a - b) - (c - d)];
            }
            for _ in 0..self.steps {
                butterflies(vector.as_chunks().0, self.scratch.as_chunks_mut().0);
                std::mem::swap(&mut vector, &mut self.scratch);
            }
        }
        if len > WIDTH_MAX {
            vector.truncate(WIDTH_MAX);
            scale(&mut vector, (len as f32 / WIDTH_MAX as f32).sqrt());
        }
        vector
    }
}

/// Makes all components finite, and normalizes the vector for the cosine metric. A vector with
/// undefined distances is placed far from all others.
fn sanitize(vector: &mut [f32], metric: Metric) {
    let square = dot(vector, vector);
    match metric {
        Metric::Cosine if square.is_normal() => scale(vector, 1.0 / square.sqrt()),
        Metric::Cosine => {
            let length = vector.iter().map(|&it| f64::from(it) * f64::from(it)).sum::<f64>().sqrt();
            vector.iter_mut().for_each(|number| *number = (f64::from(*number) / length) as f32);
            if !length.is_normal() {
                vector.fill(1.0);
            }
        }
        _ if square < NUMBER_MAX * NUMBER_MAX => {}
        Metric::L2 if square.is_nan() => vector.fill(NUMBER_MAX),
        Metric::InnerProduct if square.is_nan() => vector.fill(0.0),
        _ => vector.iter_mut().for_each(|number| *number = number.clamp(-NUMBER_MAX, NUMBER_MAX)),
    }
}

/// One butterfly (sum and difference) pass of the Hadamard transform, four dimensions at a time for
/// SIMD. Sums and differences are interleaved in the output, so the length need not be a power of
/// two.
fn butterflies(from: &[[f32; 4]], to: &mut [[f32; 4]]) {
    let (low, high) = from.split_at(from.len() / 2);
    for ((pair, a), b) in to.as_chunks_mut().0.iter_mut().zip(low).zip(high) {
        *pair = [
            [a[0] + b[0], a[1] + b[1], a[2] + b[2], a[3] + b[3]],
            [a[0] - b[0], a[1] - b[1], a[2] - b[2], a[3] - b[3]],
        ];
    }
}

pub(super) fn scale(point: &mut [f32], factor: f32) {
    point.iter_mut().for_each(|number| *number *= factor);
}

/// Sums `term` over all dimensions. The lane count is fixed, so that every CPU adds in the same
/// order.
#[inline]
pub(super) fn sum<T: Copy>(one: &[f32], other: &[T], term: impl Fn(f32, T) -> f32) -> f32 {
    const LANES: usize = 16;
    let mut lanes = [0.0; LANES];
    for (one, other) in one.as_chunks::<LANES>().0.iter().zip(other.as_chunks::<LANES>().0) {
        for lane in 0..LANES {
            lanes[lane] += term(one[lane], other[lane]);
        }
    }
    lanes.iter().sum()
}

pub(super) fn dot(one: &[f32], other: &[f32]) -> f32 {
    sum(one, other, |a, b| a * b)
}

pub(super) fn squared_distance(one: &[f32], other: &[f32]) -> f32 {
    sum(one, other, |a, b| (a - b) * (a - b))
}
