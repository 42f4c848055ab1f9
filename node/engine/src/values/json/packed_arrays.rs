//! Homogeneous numeric arrays, without a tag per element.
//!
//! Packing is lossless unless a client requests a [`Precision`]. Arrays that mix integers and
//! floats are not packed, because the two print differently.

use half::{bf16, f16};

use super::binary_encoding::{Header, Number};

/// Maximum length of a packed array. It bounds the cost of an edit, which rewrites the whole array.
pub(super) const COUNT_MAX: usize = 4096;

/// The element type of a packed array. The variant order is part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PackedType {
    I8,
    I16,
    I32,
    I64,
    F64,
    /// Doubles that are exactly representable as f32, as in most embeddings.
    Narrowed,
    /// This and the next two types are lossy. A value represents the shortest decimal that rounds
    /// to it.
    F32,
    F16,
    Bf16,
}

/// The float type that FPHA rounds numeric arrays to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Precision(pub(super) PackedType);

impl Precision {
    pub(crate) fn named(name: &[u8]) -> Option<Precision> {
        let all = [
            ("FP64", PackedType::F64),
            ("FP32", PackedType::F32),
            ("FP16", PackedType::F16),
            ("BF16", PackedType::Bf16),
        ];
        let found = all.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(_, pack)| Precision(pack))
    }
}

impl PackedType {
    pub(super) const ALL: [PackedType; 9] = {
        use PackedType::*;
        [I8, I16, I32, I64, F64, Narrowed, F32, F16, Bf16]
    };

    #[inline]
    pub(super) fn width(self) -> usize {
        match self {
            PackedType::I8 => 1,
            PackedType::I16 | PackedType::F16 | PackedType::Bf16 => 2,
            PackedType::I32 | PackedType::Narrowed | PackedType::F32 => 4,
            PackedType::I64 | PackedType::F64 => 8,
        }
    }

    /// Decodes a number from [`width`](Self::width) bytes.
    #[inline]
    pub(super) fn number(self, bytes: &[u8]) -> Number {
        match self {
            PackedType::I8 | PackedType::I16 | PackedType::I32 | PackedType::I64 => {
                Number::Signed(signed(bytes))
            }
            PackedType::F64 | PackedType::Narrowed => Number::Float(self.exact(bytes)),
            PackedType::F32 | PackedType::F16 | PackedType::Bf16 => {
                Number::Float(self.shortest(self.exact(bytes)))
            }
        }
    }

    /// Decodes an element exactly, without searching for the shortest decimal.
    #[inline]
    pub(super) fn exact(self, bytes: &[u8]) -> f64 {
        let bits = signed(bytes);
        match self {
            PackedType::I8 | PackedType::I16 | PackedType::I32 | PackedType::I64 => bits as f64,
            PackedType::F64 => f64::from_bits(bits as u64),
            PackedType::Narrowed | PackedType::F32 => f32::from_bits(bits as u32).into(),
            PackedType::F16 => f16::from_bits(bits as u16).to_f32().into(),
            PackedType::Bf16 => bf16::from_bits(bits as u16).to_f32().into(),
        }
    }

    /// Encodes the nearest value. 16-bit floats are always rounded via `f32`, so that replicas
    /// agree across processors.
    #[inline]
    fn bits(self, number: Number) -> [u8; 8] {
        let value = number.as_f64();
        let bits = match (self, number) {
            (
                PackedType::I8 | PackedType::I16 | PackedType::I32 | PackedType::I64,
                Number::Signed(value),
            ) => value as u64,
            (PackedType::Narrowed | PackedType::F32, _) => (value as f32).to_bits().into(),
            (PackedType::F16, _) => f16::from_f32(value as f32).to_bits().into(),
            (PackedType::Bf16, _) => bf16::from_f32(value as f32).to_bits().into(),
            _ => value.to_bits(),
        };
        bits.to_le_bytes()
    }

    /// Rounds to the nearest value of this type, or to infinity if out of range.
    pub(super) fn round(self, value: f64) -> f64 {
        self.exact(&self.bits(Number::Float(value))[..self.width()])
    }

    fn shortest(self, exact: f64) -> f64 {
        if self == PackedType::F32 {
            return ryu::Buffer::new().format(exact as f32).parse().unwrap_or(exact);
        }
        let tried = (0..5).filter_map(|decimals| format!("{exact:.decimals$e}").parse().ok());
        tried.into_iter().find(|short| self.round(*short) == exact).unwrap_or(exact)
    }

    /// Returns `number` as it would be read back from an array of this type.
    pub(super) fn rounded(self, number: Number) -> Number {
        self.number(&self.bits(number)[..self.width()])
    }

    /// Returns the narrowest type that stores `numbers` losslessly.
    pub(super) fn narrowest_for(numbers: &[Number]) -> Option<PackedType> {
        if !(2..=COUNT_MAX).contains(&numbers.len()) {
            return None;
        }
        if let Number::Float(_) = numbers[0] {
            let mut is_narrow = true;
            for number in numbers {
                let Number::Float(value) = *number else { return None };
                is_narrow &= f64::from(value as f32) == value;
            }
            return Some(if is_narrow { PackedType::Narrowed } else { PackedType::F64 });
        }
        let (mut widest, mut tagged_bytes) = (PackedType::I8, 0);
        for number in numbers {
            let pack = match *number {
                Number::Signed(-0x80..0x80) => PackedType::I8,
                Number::Signed(-0x8000..0x8000) => PackedType::I16,
                Number::Signed(-0x8000_0000..0x8000_0000) => PackedType::I32,
                Number::Signed(_) => PackedType::I64,
                Number::Unsigned(_) | Number::Float(_) => return None,
            };
            tagged_bytes += 1 + pack.width();
            if pack.width() > widest.width() {
                widest = pack;
            }
        }
        // Do not pack if one wide number would make the array larger than with tags.
        (widest.width() * numbers.len() <= tagged_bytes).then_some(widest)
    }

    /// Returns whether this is a lossy type that still represents all `numbers` unchanged.
    pub(super) fn preserves(self, numbers: &[Number]) -> bool {
        matches!(self, PackedType::F32 | PackedType::F16 | PackedType::Bf16)
            && (1..=COUNT_MAX).contains(&numbers.len())
            && numbers.iter().all(|number| self.rounded(*number) == *number)
    }

    /// Appends an array of at most [`COUNT_MAX`] numbers.
    pub(super) fn write(self, numbers: &[Number], out: &mut Vec<u8>) {
        Header::Packed { pack: self, count: numbers.len() as u16 }.write(out);
        for number in numbers {
            out.extend_from_slice(&self.bits(*number)[..self.width()]);
        }
    }
}

#[inline]
fn signed(bytes: &[u8]) -> i64 {
    match *bytes {
        [a] => i8::from_le_bytes([a]).into(),
        [a, b] => i16::from_le_bytes([a, b]).into(),
        [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
        _ => bytes.first_chunk().map_or(0, |bytes| i64::from_le_bytes(*bytes)),
    }
}

/// Reads an array's body into `numbers`. Returns `false` if an element is not a number.
pub(super) fn read_numbers(mut body: &[u8], numbers: &mut Vec<Number>) -> bool {
    numbers.clear();
    while let Some((Header::Number(number), len)) = Header::read(body) {
        numbers.push(number);
        body = &body[len..];
    }
    body.is_empty()
}
