//! Rewrites payloads that some servers produce but RESTORE rejects. RESTORE is replayed from the
//! log, so its rules are frozen and payloads must be normalized before logging.
//!
//! - Redis 8.8 and Valkey 9.1 write narrower back lengths in [listpacks](super::listpack).
//! - Redis leaves the range of a vector uninitialized unless the vector is quantized to bytes.

use super::modules::{self, integer, string};
use super::skip::skip;
use super::strings::{byte, skip_string};
use super::vector_sets_and_suggestions::{VECTORS, four_integers, push_integers};
use super::{RdbError, STRING_BYTES_MAX, listpack, read_length, read_string, write};
use crate::values::module::quantized::Quantization;

/// The prefix of a string that is compressed with LZF.
const COMPRESSED: u8 = 0xc3;
/// Maximum expansion factor of LZF decompression.
const EXPANSION_MAX: usize = 88;

/// Whether [`normalized`] may change a value, judged by its first bytes and its length.
pub(super) fn may_apply(kind: u8, mut value: &[u8]) -> bool {
    match kind {
        modules::KIND => read_length(&mut value) == Ok(modules::id(VECTORS, 0)),
        15..=21 | 23 | 25 => value.len() >= listpack::AMBIGUOUS_BYTES[0] / EXPANSION_MAX,
        _ => false,
    }
}

/// Returns the RDB type followed by the rewritten value. Returns `None` if nothing changes or if
/// the value is malformed, which RESTORE reports.
pub(super) fn normalized(kind: u8, value: &[u8]) -> Option<Vec<u8>> {
    if !may_apply(kind, value) {
        return None;
    }
    let mut rewrite = Rewrite { uncopied: value, rest: value, out: vec![kind] };
    rewrite.value(kind).ok()?;
    let Rewrite { uncopied, mut out, .. } = rewrite;
    (uncopied.len() < value.len()).then(|| {
        out.extend_from_slice(uncopied);
        out
    })
}

/// A pass over a value that copies nothing until a part has to be replaced.
struct Rewrite<'v> {
    /// The input after the last replaced part.
    uncopied: &'v [u8],
    /// The unread input.
    rest: &'v [u8],
    out: Vec<u8>,
}

impl Rewrite<'_> {
    fn value(&mut self, kind: u8) -> Result<(), RdbError> {
        match kind {
            modules::KIND => self.vectors(),
            // Each stream node is preceded by its master ID.
            15 | 19 | 21 => (0..read_length(&mut self.rest)?).try_for_each(|_| {
                skip_string(&mut self.rest)?;
                self.listpack()
            }),
            // A node of a list is a single element (1) or a listpack.
            18 => (0..read_length(&mut self.rest)?).try_for_each(|_| {
                match read_length(&mut self.rest)? {
                    1 => skip_string(&mut self.rest),
                    _ => self.listpack(),
                }
            }),
            25 => {
                skip(&mut self.rest, size_of::<u64>() as u64)?;
                self.listpack()
            }
            _ => self.listpack(),
        }
    }

    /// Omits the input read since `start` from the output. Returns the output buffer, to which the
    /// caller appends the replacement.
    fn replace_from(&mut self, start: &[u8]) -> &mut Vec<u8> {
        self.out.extend_from_slice(&self.uncopied[..self.uncopied.len() - start.len()]);
        self.uncopied = self.rest;
        &mut self.out
    }

    fn listpack(&mut self) -> Result<(), RdbError> {
        let start = self.rest;
        if string_len(start)? < listpack::AMBIGUOUS_BYTES[0] as u64 {
            return skip_string(&mut self.rest);
        }
        let widened = listpack::widened(read_string(&mut self.rest, &mut Vec::new())?);
        let Some(widened) = widened else { return Ok(()) };
        // The output is uncompressed and must fit in a request.
        if (self.out.len() + widened.len()) as u64 > STRING_BYTES_MAX {
            return Err(RdbError::Malformed);
        }
        write::push_string(self.replace_from(start), &widened);
        Ok(())
    }

    /// See [`graph`](super::hnsw_graph) for the layout.
    fn vectors(&mut self) -> Result<(), RdbError> {
        read_length(&mut self.rest)?;
        let [_, count, settings, flags] = four_integers(&mut self.rest)?;
        if settings & 0xff == Quantization::Byte as u64 {
            return Ok(());
        }
        if flags & 1 != 0 {
            integer(&mut self.rest)?;
            string(&mut self.rest)?;
        }
        let strings = if flags & 2 != 0 { 3 } else { 2 };
        for _ in 0..count {
            (0..strings).try_for_each(|_| string(&mut self.rest).map(drop))?;
            for _ in 1..integer(&mut self.rest)? {
                integer(&mut self.rest)?;
            }
            let (start, length_and_range) = (self.rest, integer(&mut self.rest)?);
            let length = length_and_range & u64::from(u32::MAX);
            if length != length_and_range {
                push_integers(self.replace_from(start), [length]);
            }
        }
        Ok(())
    }
}

/// Returns the uncompressed length of the string at the start of `bytes`.
fn string_len(mut bytes: &[u8]) -> Result<u64, RdbError> {
    if bytes.first() == Some(&COMPRESSED) {
        byte(&mut bytes)?;
        read_length(&mut bytes)?;
    }
    read_length(&mut bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;
    use crate::commands::test::TestEngine;
    use crate::values::rdb::downgrade::{downgrade_payload, is_newer};
    use crate::values::rdb::listpack::{BackLength, Builder};
    use crate::values::rdb::payload;
    use crate::values::rdb::tests::mutated;

    /// Builds a payload body whose listpack holds `long`, then `others`.
    fn content(head: &[u8], form: BackLength, long: &[u8], others: &[&str]) -> Vec<u8> {
        let (mut pack, mut out) = (Builder::new(form), head.to_vec());
        pack.push(long);
        others.iter().for_each(|text| pack.push(text.as_bytes()));
        write::push_string(&mut out, &pack.finish());
        out
    }

    /// For each RDB type: the bytes before its listpack, and the listpack's entries after the
    /// first.
    const TYPES: [(&[u8], &[&str]); 6] = [
        (&[16], &["value"]),
        (&[17], &["1.5"]),
        (&[18, 2, 1, 1, b'x', 2], &["element"]),
        (&[20], &["member"]),
        (&[23], &["value", "4102444800000"]),
        (&[25, 0, 0, 0, 0, 0, 0, 0, 0], &["value", "4102444800000"]),
    ];

    #[test]
    #[ignore = "slow"]
    fn narrow_back_lengths_of_every_type_are_widened_before_the_log() {
        for len in [122, 123, 16_377, 16_378, 16_379, 2_097_145, 2_097_146, 2_097_147] {
            for ((head, others), version) in TYPES.into_iter().zip([11, 12, 14, 15, 12, 14]) {
                let [narrow, wide] = [BackLength::Narrow, BackLength::Wide]
                    .map(|form| content(head, form, &vec![b'x'; len], others));
                assert_eq!(narrow != wide, matches!(len, 16_378 | 2_097_146));
                assert_eq!(normalized(wide[0], &wide[1..]), None);
                let given = payload::seal(narrow, version);
                let known = downgrade_payload(&given).unwrap_or(given);
                assert!(!is_newer(&known));
                assert!(payload::open_up_to(&known, 12) == Some(&wide), "{head:?}, {len}");
            }
        }
    }

    #[test]
    fn the_log_refuses_narrow_back_lengths_as_released_builds_do() {
        let narrow = content(TYPES[2].0, BackLength::Narrow, &[b'x'; 16_378], &[]);
        let given = payload::seal(narrow, payload::VERSION);
        let reply = TestEngine::new().run(&[b"RESTORE", b"k", b"0", &given]);
        assert_eq!(reply, b"-ERR Bad data format\r\n");
    }

    /// Serializes a one-dimensional vector set whose elements have the given ranges.
    fn vector_set(quantization: Quantization, ranges: &[f32]) -> Vec<u8> {
        let id = write::length(modules::id(VECTORS, 0));
        let mut out = [&[modules::KIND], id.as_bytes()].concat();
        push_integers(&mut out, [1, ranges.len() as u64, quantization as u64 | 16 << 8, 0]);
        for (name, range) in (b'a'..).zip(ranges) {
            let codes: &[u8] = match quantization {
                Quantization::Float => &1f32.to_le_bytes(),
                Quantization::Byte => &[127],
                Quantization::Bit => &1u64.to_le_bytes(),
            };
            for text in [&[name], codes] {
                super::super::vector_sets_and_suggestions::push_string(&mut out, text);
            }
            let last = u64::from(1f32.to_bits()) | u64::from(range.to_bits()) << 32;
            push_integers(&mut out, [2, name.into(), last]);
        }
        out.push(modules::END as u8);
        out
    }

    #[test]
    fn the_range_of_a_vector_counts_only_where_it_is_quantized_to_bytes() {
        for version in [12, 14] {
            for (quantization, is_restored) in [
                (Quantization::Float, true),
                (Quantization::Bit, true),
                (Quantization::Byte, false),
            ] {
                let given = vector_set(quantization, &[0.0, f32::NAN, 1e30, 0.5]);
                let known =
                    downgrade_payload(&payload::seal(given, version)).expect("it is rewritten");
                let reply = TestEngine::new().run(&[b"RESTORE", b"k", b"0", &known]);
                assert_eq!(reply == b"+OK\r\n", is_restored, "{}", reply.escape_ascii());
            }
        }
    }

    #[test]
    fn corrupt_values_do_not_panic() {
        let list = content(TYPES[2].0, BackLength::Narrow, &[b'x'; 16_378], TYPES[2].1);
        let vectors = vector_set(Quantization::Float, &[f32::NAN; 3]);
        let mut rewritten = 0;
        for seed in 0..4000 {
            let given = mutated(&mut SeededRng::new(seed), [&list, &vectors][seed as usize % 2]);
            if let Some((kind, value)) = given.split_first() {
                rewritten += usize::from(normalized(*kind, value).is_some());
            }
        }
        assert!((100..3900).contains(&rewritten), "{rewritten}");
    }
}
