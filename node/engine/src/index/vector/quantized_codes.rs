//! Scalar-quantized vector codes, stored in the first list of an index's record and sorted by field
//! and document.
//!
//! ```text
//! field u8, document u32 (big-endian), and for each vector of the field:
//!     step f32, error f32, length f32, one i8 for each dimension
//! ```
//!
//! A vector equals `step` times its bytes, plus a residual whose norm is at most `error`. For the
//! cosine metric it is normalized first. Only basic arithmetic and square roots are used, so all
//! replicas compute the same code.

use std::ops::Range;

use cairn_store::dot_product::dot;
use cairn_store::{Edit, SeekResult, Tree, Value};

use super::{Metric, VectorSpace, sum};
use crate::index::postings::DocId;

/// Size of an element's header, which precedes its codes.
const HEAD_BYTES: usize = 5;
/// Size of a code's header (step, error and length), which precedes its components.
const MEASURES_BYTES: usize = 12;
/// Relative margin that amply covers all f32 rounding.
const ROUNDING: f64 = 1e-6;

/// Returns the header of a document's element.
pub(crate) fn head(field: usize, number: DocId) -> [u8; HEAD_BYTES] {
    let [a, b, c, d] = number.to_be_bytes();
    [field as u8, a, b, c, d]
}

/// Splits an element into its field, document ID and codes.
#[inline]
pub(crate) fn split(element: &[u8]) -> Option<(usize, DocId, &[u8])> {
    let (&[field, a, b, c, d], codes) = element.split_first_chunk()?;
    Some((field.into(), DocId::from_be_bytes([a, b, c, d]), codes))
}

/// Finds the element with this header, or its insertion point.
pub(crate) fn seek(tree: &Tree<'_>, head: &[u8]) -> cairn_store::Result<SeekResult> {
    tree.seek(|element| Ok(element[..HEAD_BYTES.min(element.len())].cmp(head)))
}

/// Finds one field's elements for ascending document IDs.
///
/// IDs are mostly dense, so the previous element predicts the next one's position. A binary search
/// would read twenty chunks per lookup, each a page fault after a restart.
pub(crate) struct Finder<'a> {
    tree: Tree<'a>,
    field: usize,
    /// The last document sought, and the position of the first element at or after it.
    last: (DocId, u64),
}

impl<'a> Finder<'a> {
    /// Interpolation probes before falling back to binary search.
    const GUESSES: usize = 4;

    pub(crate) fn new(tree: Tree<'a>, field: usize) -> cairn_store::Result<Finder<'a>> {
        Ok(Finder { tree, field, last: (0, seek(&tree, &head(field, 0))?.place) })
    }

    /// Returns a document's element. IDs must not decrease between calls.
    pub(crate) fn element(&mut self, number: DocId) -> cairn_store::Result<Option<Value<'a>>> {
        let (last, mut place) = (self.last, self.last.1 + u64::from(number - self.last.0));
        for _ in 0..Self::GUESSES {
            let Some(element) = self.tree.element(place)? else { break };
            let Some((field, there, _)) = split(element.head()?) else { break };
            if field != self.field {
                break;
            }
            if there == number {
                self.last = (number, place);
                return Ok(Some(element));
            }
            let share = u64::from(number - last.0) * (place - last.1);
            let guess = last.1 + share / u64::from(there.saturating_sub(last.0)).max(1);
            place = if there > number {
                guess.min(place.saturating_sub(1))
            } else {
                guess.max(place + 1)
            };
            place = place.max(last.1);
        }
        let sought = seek(&self.tree, &head(self.field, number))?;
        self.last = (number, sought.place);
        if sought.is_there { self.tree.element(sought.place) } else { Ok(None) }
    }
}

/// Sets or removes the codes of a document's field.
pub(crate) fn put(
    edit: &mut Edit<'_>,
    head: &[u8],
    codes: Option<&[u8]>,
) -> cairn_store::Result<()> {
    let SeekResult { place, is_there: exists } = seek(&edit.tree()?, head)?;
    match (codes.map(|codes| [head, codes].concat()), exists) {
        (Some(element), true) => edit.list_set(place, &element).map(drop),
        (Some(element), false) => edit.list_insert(place, &element),
        (None, true) => edit.list_remove(place, 1),
        (None, false) => Ok(()),
    }
}

/// Returns the size of one vector's code.
pub(crate) fn code_bytes(dimensions: usize) -> usize {
    MEASURES_BYTES + dimensions
}

/// Returns the element for a document's field, if the field has vectors.
fn find<'a>(
    tree: &Tree<'a>,
    field: usize,
    number: DocId,
) -> cairn_store::Result<Option<Value<'a>>> {
    let sought = seek(tree, &head(field, number))?;
    if sought.is_there { tree.element(sought.place) } else { Ok(None) }
}

/// Reads a byte range of a document field's codes, clamped to their length.
pub(crate) fn read(
    tree: &Tree<'_>,
    field: usize,
    number: DocId,
    range: Range<u64>,
) -> cairn_store::Result<Vec<u8>> {
    let [start, end] = [range.start, range.end].map(|at| at.saturating_add(HEAD_BYTES as u64));
    let mut codes = Vec::new();
    if let Some(element) = find(tree, field, number)? {
        element.read(start..end, |chunk| codes.extend_from_slice(chunk))?;
    }
    Ok(codes)
}

/// Appends the dequantized vector.
pub(crate) fn decode(code: &[u8], out: &mut Vec<f32>) {
    if let Some((measures, steps)) = code.split_first_chunk::<MEASURES_BYTES>() {
        let step = f32::from_le_bytes(measures.as_chunks().0[0]);
        out.extend(steps.iter().map(|&steps| step * f32::from(steps as i8)));
    }
}

/// Counts a field's vectors across all documents.
pub(crate) fn count(tree: &Tree<'_>, field: usize, dimensions: usize) -> cairn_store::Result<u64> {
    let mut bytes = 0;
    tree.elements_prefetched(seek(tree, &head(field, 0))?.place, &mut |element| {
        let is_of_field = split(element.head()?).is_some_and(|(own, ..)| own == field);
        bytes += if is_of_field { element.len() - HEAD_BYTES as u64 } else { 0 };
        Ok(is_of_field)
    })?;
    Ok(bytes / code_bytes(dimensions) as u64)
}

/// A quantized vector and its quantization error.
struct Quantized {
    step: f32,
    error: f32,
    length: f32,
    steps: Vec<i16>,
}

impl Quantized {
    /// Quantizes each component to an integer number of steps in `-max..=max`.
    fn of(space: VectorSpace, mut numbers: Vec<f64>, max: f64) -> Quantized {
        let length_of = |numbers: &[f64]| sum(numbers, numbers, |a, b| a * b).sqrt();
        if space.metric == Metric::Cosine {
            let length = length_of(&numbers);
            numbers.iter_mut().for_each(|number| *number /= length);
        }
        let length = length_of(&numbers) as f32;
        if !length.is_normal() {
            // An infinite error gives no bound on the distance, so searches always read the
            // original vector.
            let steps = vec![0; numbers.len()];
            return Quantized { step: 0.0, error: f32::INFINITY, length: 0.0, steps };
        }
        let largest = numbers.iter().fold(0.0, |largest: f64, number| largest.max(number.abs()));
        let step = ((largest / max) as f32).max(f32::MIN_POSITIVE);
        let mut steps = Vec::with_capacity(numbers.len());
        for number in &mut numbers {
            let exact = (*number / f64::from(step)).clamp(-max, max);
            let whole = (exact + 0.5f64.copysign(exact)) as i16;
            *number -= f64::from(whole) * f64::from(step);
            steps.push(whole);
        }
        Quantized { step, error: (length_of(&numbers) as f32).next_up(), length, steps }
    }
}

/// Quantizes a vector and appends its code to `out`.
pub(crate) fn push(space: VectorSpace, numbers: Vec<f64>, out: &mut Vec<u8>) {
    let Quantized { step, error, length, steps } = Quantized::of(space, numbers, i8::MAX.into());
    out.extend([step, error, length].into_iter().flat_map(f32::to_le_bytes));
    out.extend(steps.into_iter().map(|steps| steps as u8));
}

/// A query vector, prepared for comparison with codes.
pub(crate) struct Probe {
    pub(crate) space: VectorSpace,
    pub(crate) numbers: Vec<f64>,
    rounded: Quantized,
}

impl Probe {
    pub(crate) fn new(space: VectorSpace, numbers: Vec<f64>) -> Probe {
        Probe { space, rounded: Quantized::of(space, numbers.clone(), i16::MAX.into()), numbers }
    }

    /// Estimates the quantization error of a similar vector. `None` if it has no usable code.
    pub(crate) fn quantization_error(&self) -> Option<f32> {
        let step = self.rounded.step * f32::from(i16::MAX) / f32::from(i8::MAX);
        // An error distributed uniformly over one step has variance step^2 / 12.
        (step > 0.0).then(|| step * (self.space.dimensions as f32 / 12.0).sqrt())
    }

    /// Returns a lower bound on the distance to an element's vectors.
    #[inline]
    pub(crate) fn distance_lower_bound(&self, mut codes: &[u8]) -> f64 {
        let mut min = f64::INFINITY;
        while let Some((measures, rest)) = codes.split_first_chunk::<MEASURES_BYTES>()
            && let Some((steps, behind)) = rest.split_at_checked(self.space.dimensions)
        {
            let measure = |at: usize| f32::from_le_bytes(measures.as_chunks().0[at]).into();
            min = min.min(self.bound([measure(0), measure(1), measure(2)], steps));
            codes = behind;
        }
        min
    }

    /// Returns a lower bound on the distance to one quantized vector. By Cauchy-Schwarz,
    /// quantization changes a dot product by at most the error's norm times the other vector's
    /// norm.
    #[inline]
    fn bound(&self, [step, error, length]: [f64; 3], steps: &[u8]) -> f64 {
        let own = &self.rounded;
        let (own_length, own_error) = (f64::from(own.length), f64::from(own.error));
        let rounded = dot(steps, &own.steps) as f64 * step * f64::from(own.step);
        let max = rounded + own_length * error + (length + error) * own_error;
        let squares = own_length * own_length + length * length;
        let bound = match self.space.metric {
            Metric::L2 => squares - 2.0 * max - 4.0 * ROUNDING * squares,
            _ => 1.0 - max - ROUNDING * (1.0 + own_length * length),
        };
        // Infinity times zero is NaN, and distances below the smallest f32 round to zero.
        if bound.is_nan() { f64::NEG_INFINITY } else { bound - f64::from(f32::MIN_POSITIVE) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;
    use crate::index::vector::ElementType;

    fn bound_and_distance(space: VectorSpace, one: &[f64], other: &[f64]) -> (f64, f64) {
        let mut code = Vec::new();
        push(space, one.to_vec(), &mut code);
        (Probe::new(space, other.to_vec()).distance_lower_bound(&code), space.distance(one, other))
    }

    fn any(draws: &mut SeededRng, dimensions: usize, offset: f64, size: f64) -> Vec<f64> {
        let number = |_| (offset + draws.below(2001) as f64 / 1000.0 - 1.0) * size;
        (0..dimensions).map(number).collect()
    }

    #[test]
    fn codes_give_a_lower_bound() {
        for seed in 0..20_000 {
            let draws = &mut SeededRng::new(seed);
            let mut pick = |all: &[f64]| all[draws.below(all.len() as u64) as usize];
            let sizes =
                [1.0, 1.0, 1.0, 0.0, 1e-3, 1e-20, 1e-42, 1e-200, 1e6, 1e25, 1e200, f64::NAN];
            let (size, other_size, offset) = (pick(&sizes), pick(&sizes), pick(&[0.0, 1.0, 1e4]));
            let dimensions = pick(&[1.0, 2.0, 3.0, 17.0, 100.0]) as usize;
            let element = [ElementType::Float32, ElementType::Float64][seed as usize % 2];
            let space = VectorSpace { dimensions, element, metric: Metric::ALL[seed as usize % 3] };
            let one = any(draws, dimensions, offset, size);
            let others = [any(draws, dimensions, offset, other_size), one.clone()];
            for other in others {
                let (bound, distance) = bound_and_distance(space, &one, &other);
                let holds = bound.total_cmp(&distance).is_le() || distance == f64::NEG_INFINITY;
                assert!(holds, "seed {seed}: {bound} > {distance}");
            }
        }
    }

    #[test]
    fn codes_of_embeddings_are_off_by_less_than_two_hundredths() {
        let space =
            VectorSpace { dimensions: 384, element: ElementType::Float32, metric: Metric::Cosine };
        let draws = &mut SeededRng::new(1);
        for _ in 0..100 {
            let (one, other) = (any(draws, 384, 0.0, 1.0), any(draws, 384, 0.0, 1.0));
            let (bound, distance) = bound_and_distance(space, &one, &other);
            assert!(distance - bound < 0.02, "{bound} for {distance}");
        }
    }
}
