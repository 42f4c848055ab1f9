//! Redis's serialization of vector sets, including the HNSW graph.
//!
//! ```text
//! set:      dimensions | count | quantization, M << 8 | flags | [input dimensions | matrix] | elements
//! element:  name | [attributes] | codes | integer count | id | top level, 1 << 24 | levels | norm, magnitude
//! level:    link count | link capacity | link ids | index and distance of the longest link
//! ```
//!
//! Redis uses the stored links without rebuilding them, so writing builds a graph. Reading discards
//! it.

use super::modules::{END, id, integer, string};
use super::vector_sets_and_suggestions::{VECTORS, four_integers, push_integers, push_string};
use super::{Part, PartVisitor, RdbError, Source, write};
use crate::base::failure::Outcome;
use crate::base::seeded_rng::mix;
use crate::values::module::ModuleType;
use crate::values::module::quantized::{VectorFormat, floats, parts};
use crate::values::module::vector_set::{self, Element, VectorSet};

/// Number of links that each element creates when it is inserted. Including links from other
/// elements, it has at most `LINKS_MAX`.
const LINKS: u64 = 16;
const LINKS_MAX: usize = 128;
/// A low search effort: links need not be the exact nearest neighbours.
const EFFORT: u64 = 20;
/// Maximum number of entries in the REDUCE matrix.
const MATRIX_MAX: usize = 1 << 24;

/// Builds the graph, and returns each element's neighbours as (distance, number) pairs.
///
/// Each element is linked to its nearest predecessors, forming a navigable small world. With a
/// random insertion order the early links are long-range, so one level suffices.
fn links(set: &VectorSet<'_>, order: &[u32]) -> Outcome<Vec<Vec<(f32, u32)>>> {
    let mut all: Vec<Vec<_>> = vec![Vec::new(); order.len()];
    for &number in order {
        let mut is_open = |other: &Element<'_>| {
            let has_capacity =
                all.get(other.number as usize).is_some_and(|it| it.len() < LINKS_MAX);
            Ok(has_capacity && shuffle_key(other.number) < shuffle_key(number))
        };
        let nearest =
            set.nearest(&set.at(number)?.vector()?, LINKS, Some(EFFORT), Some(&mut is_open))?;
        nearest.iter().for_each(|&(distance, other)| all[other as usize].push((distance, number)));
        all[number as usize] = nearest;
    }
    Ok(all)
}

fn shuffle_key(number: u32) -> u64 {
    mix(number.into())
}

/// Returns the RDB body, or `None` if the matrix is too large. Costs one search per element.
pub(crate) fn serialize(set: &VectorSet<'_>) -> Outcome<Option<Vec<u8>>> {
    if set.format.dimensions * set.format.input_dimensions > MATRIX_MAX {
        return Ok(None);
    }
    let mut order = (0..set.len() as u32)
        .map(|number| Ok(set.at(number)?.number))
        .collect::<Outcome<Vec<_>>>()?;
    order.sort_unstable_by_key(|number| shuffle_key(*number));
    let (links, [dimensions, input, quantization, m]) = (links(set, &order)?, set.format.words());
    let mut out = write::length(id(VECTORS, 0)).as_bytes().to_vec();
    push_integers(
        &mut out,
        [dimensions, set.len(), quantization | m << 8, 2 | u64::from(input > 0)],
    );
    if input > 0 {
        push_integers(&mut out, [input]);
        push_string(&mut out, &hadamard(set.format).flat_map(f32::to_le_bytes).collect::<Vec<_>>());
    }
    let pair = |low: u32, high: f32| u64::from(low) | u64::from(high.to_bits()) << 32;
    for number in order {
        let (element, links) = (set.at(number)?, &links[number as usize]);
        let (vector, count) = (element.vector()?, links.len() as u64);
        let (length, range, codes) = parts(&vector);
        for text in [&element.name()?, &element.attributes()?.unwrap_or_default(), codes] {
            push_string(&mut out, text);
        }
        let longest = (0..).zip(links).map(|(at, link)| pair(at, link.0)).max().unwrap_or(0);
        push_integers(
            &mut out,
            [count + 6, u64::from(number) + 1, 1 << 24, count, count.max(2 * m)],
        );
        push_integers(&mut out, links.iter().map(|link| u64::from(link.1) + 1));
        push_integers(&mut out, [longest, pair(length.to_bits(), range)]);
    }
    out.push(END as u8);
    Ok(Some(out))
}

pub(super) fn read<E: From<RdbError>>(
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let [dimensions, count, settings, flags] = four_integers(source)?;
    let (is_reduced, has_attributes) = (flags & 1 != 0, flags & 2 != 0);
    let words =
        [dimensions, if is_reduced { integer(source)? } else { 0 }, settings & 0xff, settings >> 8];
    let format = VectorFormat::from_words(words).ok_or(RdbError::Malformed)?;
    if is_reduced && !is_hadamard(&string(source)?, format) {
        return Err(RdbError::Unknown("a vector set with a random projection").into());
    }
    for _ in 0..count {
        let name = string(source)?;
        let attributes = if has_attributes { string(source)? } else { Vec::new() };
        let codes = string(source)?;
        let head = (0..integer(source)?).try_fold(0, |_, _| integer(source))?;
        let vector = [&head.to_le_bytes()[..], &codes].concat();
        if vector.len() != format.vector_bytes() {
            return Err(RdbError::Malformed.into());
        }
        let body = vector_set::body(vector, Some(&attributes[..]).filter(|it| !it.is_empty()));
        each(Part::Entry(ModuleType::Vectors(format), &name, &body))?;
    }
    Ok(())
}

/// Returns the matrix that [`VectorFormat::reduce`] applies, in row-major order.
fn hadamard(format: VectorFormat) -> impl Iterator<Item = f32> {
    let width = format.input_dimensions;
    let scale = (1.0 / (width as f64).sqrt()) as f32;
    (0..width * format.dimensions)
        .map(move |at| [scale, -scale][((at / width) & (at % width)).count_ones() as usize % 2])
}

fn is_hadamard(matrix: &[u8], format: VectorFormat) -> bool {
    matrix.len() == 4 * format.input_dimensions * format.dimensions
        && floats(matrix).zip(hadamard(format)).all(|(given, own)| (given - own).abs() < 1e-6)
}
