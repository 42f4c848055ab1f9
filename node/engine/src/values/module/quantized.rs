//! Vector quantization as in Redis's vector sets: the L2 norm, and the quantized unit vector.
//!
//! ```text
//! vector: norm f32 | largest absolute component of the unit vector f32, or 0 | codes
//! ```

/// Maximum number of dimensions.
pub(crate) const DIMENSIONS_MAX: usize = 65_536;
/// Size of the header that precedes the codes.
const HEAD_BYTES: usize = 8;
/// The code for the component with the largest magnitude.
const CODE_MAX: f32 = 127.0;

/// The encoding of one component. The discriminants match Redis's dumps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quantization {
    Float = 0,
    Byte = 1,
    /// Only the sign. The bits are padded to whole 64-bit words.
    Bit = 2,
}

impl Quantization {
    pub(crate) fn name(self) -> &'static str {
        ["f32", "int8", "bin"][self as usize]
    }
}

/// The format shared by all vectors in a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VectorFormat {
    pub(crate) dimensions: usize,
    /// Number of dimensions before REDUCE, or 0 if the set is not reduced.
    pub(crate) input_dimensions: usize,
    pub(crate) quantization: Quantization,
    /// The M parameter, which sets the number of HNSW links in Redis.
    pub(crate) links: u16,
}

impl VectorFormat {
    pub(crate) fn words(self) -> [u64; 4] {
        [
            self.dimensions as u64,
            self.input_dimensions as u64,
            self.quantization as u64,
            self.links.into(),
        ]
    }

    pub(crate) fn from_words(
        [dimensions, input, quantization, links]: [u64; 4],
    ) -> Option<VectorFormat> {
        let all = [Quantization::Float, Quantization::Byte, Quantization::Bit];
        let format = VectorFormat {
            dimensions: dimensions as usize,
            input_dimensions: input as usize,
            quantization: all.into_iter().find(|it| *it as u64 == quantization)?,
            links: links.try_into().ok()?,
        };
        let fits = (1..=DIMENSIONS_MAX as u64).contains(&dimensions)
            && (input == 0 || (dimensions..=DIMENSIONS_MAX as u64).contains(&input));
        fits.then_some(format)
    }

    #[inline]
    pub(crate) fn vector_bytes(self) -> usize {
        HEAD_BYTES
            + match self.quantization {
                Quantization::Float => 4 * self.dimensions,
                Quantization::Byte => self.dimensions,
                Quantization::Bit => self.dimensions.div_ceil(64) * 8,
            }
    }

    /// Multiplies by the first rows of a Hadamard matrix, as REDUCE does in Redis.
    pub(crate) fn reduce(self, numbers: &[f32]) -> Vec<f32> {
        let mut sums: Vec<f64> = numbers.iter().map(|it| f64::from(*it)).collect();
        sums.resize(numbers.len().next_power_of_two(), 0.0);
        for half in (0..sums.len().ilog2()).map(|level| 1 << level) {
            for (low, high) in sums.chunks_mut(2 * half).map(|both| both.split_at_mut(half)) {
                low.iter_mut().zip(high).for_each(|(a, b)| (*a, *b) = (*a + *b, *a - *b));
            }
        }
        let root = (numbers.len() as f64).sqrt();
        sums.iter().take(self.dimensions).map(|sum| (sum / root) as f32).collect()
    }

    /// Normalizes and quantizes a vector. Returns `None` if its norm is not finite.
    pub(crate) fn encode(self, numbers: &[f32]) -> Option<Vec<u8>> {
        let length =
            numbers.iter().map(|it| f64::from(*it) * f64::from(*it)).sum::<f64>().sqrt() as f32;
        let direction = numbers.iter().map(|it| if length > 0.0 { it / length } else { 0.0 });
        let mut vector = vec![0; self.vector_bytes()];
        let (head, codes) = vector.split_at_mut(HEAD_BYTES);
        head[..4].copy_from_slice(&length.to_le_bytes());
        match self.quantization {
            Quantization::Float => {
                codes
                    .as_chunks_mut()
                    .0
                    .iter_mut()
                    .zip(direction)
                    .for_each(|(code, it)| *code = it.to_le_bytes());
            }
            Quantization::Byte => {
                let range = direction.clone().map(f32::abs).fold(0.0, f32::max);
                head[4..].copy_from_slice(&range.to_le_bytes());
                let scale = CODE_MAX / range;
                codes
                    .iter_mut()
                    .zip(direction)
                    .for_each(|(code, it)| *code = (it * scale).round() as i8 as u8);
            }
            Quantization::Bit => {
                direction
                    .enumerate()
                    .for_each(|(at, it)| codes[at / 8] |= u8::from(it > 0.0) << (at % 8));
            }
        }
        length.is_finite().then_some(vector)
    }

    /// Appends the dequantized components, without scaling by the norm.
    pub(crate) fn push_direction(self, vector: &[u8], out: &mut Vec<f32>) {
        let (_, range, codes) = parts(vector);
        let (step, sign) =
            (range / CODE_MAX, |at: usize| f32::from(codes[at / 8] >> (at % 8) & 1) * 2.0 - 1.0);
        match self.quantization {
            Quantization::Float => out.extend(floats(codes)),
            Quantization::Byte => {
                out.extend(codes.iter().map(|code| f32::from(*code as i8) * step))
            }
            Quantization::Bit => out.extend((0..self.dimensions).map(sign)),
        }
    }

    /// Reconstructs the components, as far as quantization allows.
    pub(crate) fn decode(self, vector: &[u8]) -> Vec<f32> {
        let (mut numbers, (length, ..)) = (Vec::new(), parts(vector));
        self.push_direction(vector, &mut numbers);
        if self.quantization != Quantization::Bit {
            numbers.iter_mut().for_each(|number| *number *= length);
        }
        numbers
    }

    /// Validates a vector from a dump. No component of a unit vector is much above 1.
    pub(super) fn is_vector(self, vector: &[u8]) -> bool {
        vector.len() == self.vector_bytes() && {
            let (length, range, codes) = parts(vector);
            let codes = if self.quantization == Quantization::Float { codes } else { &[] };
            length.is_finite() && floats(codes).chain([range]).all(|it| it.abs() <= 2.0)
        }
    }

    /// Returns the cosine distance, from 0 to 2.
    pub(crate) fn distance(self, one: &[u8], other: &[u8]) -> f32 {
        let ((_, range, one), (_, other_range, other)) = (parts(one), parts(other));
        let distance = match self.quantization {
            Quantization::Float => 1.0 - dot(one, other),
            Quantization::Byte => {
                let products =
                    one.iter().zip(other).map(|(a, b)| i32::from(*a as i8) * i32::from(*b as i8));
                1.0 - products.sum::<i32>() as f32 * (range / CODE_MAX * (other_range / CODE_MAX))
            }
            Quantization::Bit => {
                let unlike: u32 = one.iter().zip(other).map(|(a, b)| (a ^ b).count_ones()).sum();
                2.0 * unlike as f32 / self.dimensions as f32
            }
        };
        distance.clamp(0.0, 2.0)
    }
}

/// Splits a vector into its norm, largest absolute component and codes.
#[inline]
pub(crate) fn parts(vector: &[u8]) -> (f32, f32, &[u8]) {
    let (head, _) = vector.as_chunks();
    (f32::from_le_bytes(head[0]), f32::from_le_bytes(head[1]), &vector[HEAD_BYTES..])
}

pub(crate) fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

/// Dot product with sixteen fixed accumulators, so that the result is the same for any SIMD width.
fn dot(one: &[u8], other: &[u8]) -> f32 {
    let mut sums = [0.0; 16];
    let mut add = |one: &[u8], other: &[u8]| {
        sums.iter_mut().zip(floats(one).zip(floats(other))).for_each(|(sum, (a, b))| *sum += a * b);
    };
    let ((one, rest), (other, other_rest)) = (one.as_chunks::<64>(), other.as_chunks::<64>());
    one.iter().zip(other).for_each(|(one, other)| add(one, other));
    add(rest, other_rest);
    sums.iter().sum()
}
