//! The encoding of patches, which is part of the log format.
//!
//! Numbers are LEB128. An optional number is 0 or its value plus one. Byte strings follow their
//! length. A step is its tag followed by its fields.

use super::{PatchHeader, Step};
use crate::blob::{Encoding, Meta, Type};
use crate::collection::{ListPart, STREAM_WORDS};
use crate::keyspace::FIELD_EXPIRY_FLAG;

const PUT_MEMBER: u64 = 0;
const REMOVE_MEMBER: u64 = 1;
const INSERT_ELEMENT: u64 = 2;
const REMOVE_ELEMENTS: u64 = 3;
const PUT_CHUNK: u64 = 4;

fn push(out: &mut Vec<u8>, numbers: &[u64], strings: &[&[u8]]) {
    for mut number in numbers.iter().copied() {
        while number > 0x7f {
            out.push(number as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    }
    for bytes in strings {
        push(out, &[bytes.len() as u64], &[]);
        out.extend_from_slice(bytes);
    }
}

fn optional(number: Option<impl Into<u64>>) -> u64 {
    number.map_or(0, |number| number.into().saturating_add(1))
}

/// Each method returns `None` for malformed input.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return T::try_from(number).ok();
            }
        }
        None
    }

    fn optional<T: TryFrom<u64>>(&mut self) -> Option<Option<T>> {
        self.number::<u64>()?.checked_sub(1).map(T::try_from).transpose().ok()
    }

    fn deadline_ms(&mut self) -> Option<Option<u64>> {
        self.optional().filter(|ms| *ms < Some(FIELD_EXPIRY_FLAG))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len: usize = self.number()?;
        self.0.split_off(..len)
    }

    fn list(&mut self) -> Option<ListPart> {
        [ListPart::Elements, ListPart::Secondary].get(self.number::<usize>()?).copied()
    }

    fn step(&mut self) -> Option<Step<'a>> {
        Some(match self.number::<u64>()? {
            PUT_MEMBER => Step::PutMember {
                deadline_ms: self.deadline_ms()?,
                number: self.optional()?,
                name: self.bytes()?,
                value: self.bytes()?,
            },
            REMOVE_MEMBER => Step::RemoveMember { name: self.bytes()? },
            INSERT_ELEMENT => Step::InsertElement {
                list: self.list()?,
                index: self.number()?,
                element: self.bytes()?,
            },
            REMOVE_ELEMENTS => Step::RemoveElements {
                list: self.list()?,
                index: self.number()?,
                count: self.number()?,
            },
            PUT_CHUNK => Step::PutChunk { number: self.number()?, bytes: self.bytes()? },
            _ => return None,
        })
    }
}

impl PatchHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (Meta { ty, encoding, deadline_ms }, mut out) = (self.meta, Vec::new());
        push(&mut out, &[ty as u64, encoding as u64, optional(deadline_ms)], &[]);
        push(&mut out, &[optional(self.base_len), self.steps.into()], &[]);
        push(&mut out, &[self.string_bytes, self.next_number.into()], &[]);
        push(&mut out, &self.words, &[]);
        out
    }

    /// Decodes a header. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<PatchHeader> {
        let mut reader = Reader(bytes);
        let mut header = PatchHeader {
            meta: Meta {
                ty: Type::from_u8(reader.number()?)?,
                encoding: Encoding::from_u8(reader.number()?)?,
                deadline_ms: reader.deadline_ms()?,
            },
            base_len: reader.optional()?,
            steps: reader.number()?,
            string_bytes: reader.number()?,
            next_number: reader.number()?,
            words: [0; STREAM_WORDS],
        };
        for word in &mut header.words {
            *word = reader.number()?;
        }
        reader.0.is_empty().then_some(header)
    }
}

impl<'a> Step<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let id = |list| u64::from(list == ListPart::Secondary);
        match self {
            Step::PutMember { name, value, deadline_ms, number } => {
                push(out, &[PUT_MEMBER, optional(deadline_ms), optional(number)], &[name, value]);
            }
            Step::RemoveMember { name } => push(out, &[REMOVE_MEMBER], &[name]),
            Step::InsertElement { list, index, element } => {
                push(out, &[INSERT_ELEMENT, id(list), index], &[element])
            }
            Step::RemoveElements { list, index, count } => {
                push(out, &[REMOVE_ELEMENTS, id(list), index, count], &[])
            }
            Step::PutChunk { number, bytes } => push(out, &[PUT_CHUNK, number], &[bytes]),
        }
    }

    /// Decodes exactly `count` steps.
    pub(super) fn decode_all(bytes: &'a [u8], count: u16) -> Option<Vec<Step<'a>>> {
        let mut reader = Reader(bytes);
        let steps = (0..count).map(|_| reader.step()).collect::<Option<_>>()?;
        reader.0.is_empty().then_some(steps)
    }
}
