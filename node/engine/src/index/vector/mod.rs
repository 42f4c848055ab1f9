//! Vector fields: storage and distances.
//!
//! A vector stays in its key. The index holds a quantized [code](codes), one byte per dimension,
//! which gives a lower bound on the distance. A search scans the codes and reads only vectors that
//! may be near enough, so results are exact. An [approximate] field also has partitions, and a
//! search reads only the nearest ones.

pub(crate) mod approximate;
pub(crate) mod quantized_codes;

use half::{bf16, f16};

pub(crate) use crate::values::vectors::Metric;

/// Maximum number of dimensions.
pub(crate) const DIMENSIONS_MAX: usize = 32_768;

/// A field's vector space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VectorSpace {
    pub(crate) dimensions: usize,
    pub(crate) element: ElementType,
    pub(crate) metric: Metric,
}

/// The numeric type of a vector's components.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElementType {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

impl ElementType {
    pub(crate) const ALL: [ElementType; 6] =
        [Self::Float32, Self::Float64, Self::Float16, Self::BFloat16, Self::Int8, Self::UInt8];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Float32 => "FLOAT32",
            Self::Float64 => "FLOAT64",
            Self::Float16 => "FLOAT16",
            Self::BFloat16 => "BFLOAT16",
            Self::Int8 => "INT8",
            Self::UInt8 => "UINT8",
        }
    }

    fn len_bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Int8 | Self::UInt8 => 1,
        }
    }

    /// Appends a JSON array element to a blob. Returns false if the type cannot represent it.
    pub(crate) fn push(self, number: f64, blob: &mut Vec<u8>) -> bool {
        // Convert 16-bit floats via f32: `half` rounds an f64 once or twice, depending on the CPU.
        match self {
            Self::Float32 => blob.extend((number as f32).to_le_bytes()),
            Self::Float64 => blob.extend(number.to_le_bytes()),
            Self::Float16 => blob.extend(f16::from_f32(number as f32).to_le_bytes()),
            Self::BFloat16 => blob.extend(bf16::from_f32(number as f32).to_le_bytes()),
            Self::Int8 if f64::from(number as i8) == number => blob.push(number as i8 as u8),
            Self::UInt8 if f64::from(number as u8) == number => blob.push(number as u8),
            Self::Int8 | Self::UInt8 => return false,
        }
        true
    }
}

impl Metric {
    pub(crate) const ALL: [Metric; 3] = [Self::L2, Self::InnerProduct, Self::Cosine];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::L2 => "L2",
            Self::InnerProduct => "IP",
            Self::Cosine => "COSINE",
        }
    }

    /// Converts a distance to a score, higher for nearer vectors: 0 to 1 for unit vectors.
    pub(crate) fn similarity(self, distance: f64) -> f64 {
        match self {
            Self::L2 => 1.0 / (1.0 + distance),
            Self::InnerProduct | Self::Cosine => (2.0 - distance) / 2.0,
        }
    }
}

impl VectorSpace {
    /// Returns the size of a vector blob as clients send it.
    pub(crate) fn blob_bytes(self) -> usize {
        self.dimensions * self.element.len_bytes()
    }

    /// Decodes a blob into its components. Returns `None` if its length is wrong.
    pub(crate) fn numbers(self, blob: &[u8]) -> Option<Vec<f64>> {
        fn each<const N: usize>(blob: &[u8], read: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            blob.as_chunks().0.iter().map(|bytes| read(*bytes)).collect()
        }
        (blob.len() == self.blob_bytes()).then(|| match self.element {
            ElementType::Float32 => each(blob, |bytes| f32::from_le_bytes(bytes).into()),
            ElementType::Float64 => each(blob, f64::from_le_bytes),
            ElementType::Float16 => each(blob, |bytes| f16::from_le_bytes(bytes).into()),
            ElementType::BFloat16 => each(blob, |bytes| bf16::from_le_bytes(bytes).into()),
            ElementType::Int8 => each(blob, |bytes| i8::from_le_bytes(bytes).into()),
            ElementType::UInt8 => each(blob, |bytes| u8::from_le_bytes(bytes).into()),
        })
    }

    /// Returns the distance between two vectors. The cosine distance to a zero vector is NaN.
    pub(crate) fn distance(self, one: &[f64], other: &[f64]) -> f64 {
        let dot = |one, other| sum(one, other, |a, b| a * b);
        let distance = match self.metric {
            Metric::L2 => sum(one, other, |a, b| (a - b) * (a - b)),
            Metric::InnerProduct => 1.0 - dot(one, other),
            Metric::Cosine => {
                let lengths = (dot(one, one) * dot(other, other)).sqrt();
                (1.0 - dot(one, other) / lengths).clamp(0.0, 2.0)
            }
        };
        match self.element {
            // The sign of a NaN differs between CPUs and affects the sort order.
            _ if distance.is_nan() => f64::NAN.abs(),
            ElementType::Float64 => distance,
            _ => f64::from(distance as f32),
        }
    }
}

/// Sums `term` over all dimensions. The lane count is fixed, so that every CPU adds in the same
/// order.
#[inline]
fn sum(one: &[f64], other: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    const LANES: usize = 8;
    let ((one, one_rest), (other, other_rest)) = (one.as_chunks(), other.as_chunks());
    let mut lanes = [0.0; LANES];
    let mut add = |one: &[f64], other: &[f64]| {
        for ((lane, a), b) in lanes.iter_mut().zip(one).zip(other) {
            *lane += term(*a, *b);
        }
    };
    one.iter().zip(other).for_each(|(one, other): (&[f64; LANES], &[f64; LANES])| add(one, other));
    add(one_rest, other_rest);
    lanes.iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_keeps_its_numbers_and_has_the_three_distances() {
        for element in ElementType::ALL {
            let read = |metric, numbers: [f64; 3]| {
                let mut blob = Vec::new();
                assert!(numbers.iter().all(|number| element.push(*number, &mut blob)));
                let space = VectorSpace { dimensions: 3, element, metric };
                assert_eq!(space.numbers(&blob[1..]), None);
                (space, space.numbers(&blob).expect("three numbers"))
            };
            for (metric, wanted) in Metric::ALL.into_iter().zip([26.0, -11.0, 0.5]) {
                let (space, one) = read(metric, [0.0, 4.0, 4.0]);
                let (_, other) = read(metric, [3.0, 3.0, 0.0]);
                assert_eq!(space.distance(&one, &other), wanted, "{element:?} {metric:?}");
            }
        }
    }

    #[test]
    fn integer_types_reject_unrepresentable_values() {
        for (element, number, fits) in [
            (ElementType::Int8, -128.0, true),
            (ElementType::Int8, 128.0, false),
            (ElementType::UInt8, 255.0, true),
            (ElementType::UInt8, -1.0, false),
            (ElementType::UInt8, 0.5, false),
        ] {
            assert_eq!(element.push(number, &mut Vec::new()), fits, "{element:?} {number}");
        }
    }
}
