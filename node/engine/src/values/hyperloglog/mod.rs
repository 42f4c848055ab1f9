//! HyperLogLogs, byte-compatible with Redis.
//!
//! | bytes | |
//! |---|---|
//! | 0..4 | `HYLL` |
//! | 4 | encoding: 0 dense, 1 sparse |
//! | 5..8 | unused |
//! | 8..16 | cached cardinality, little-endian; the highest bit marks it as stale |
//! | 16.. | 16384 registers: 6 bits each (dense), or [run-length encoded](sparse) |
//!
//! Source: the comment that opens Redis's hyperloglog.c, and Heule, Nunkesser, Hall, "HyperLogLog
//! in Practice", 2013.

mod estimate;
mod self_test;
mod sparse;

use std::borrow::Cow;

use cairn_store::{Record, Value};

use self::estimate::Histogram;
pub(crate) use self::self_test::check;
pub(crate) use self::sparse::Run;
use self::sparse::SearchStart;
use super::string;
use crate::base::failure::{Failure, Outcome};

/// Number of hash bits that select the register.
const INDEX_BITS: u32 = 14;
pub(crate) const REGISTERS: usize = 1 << INDEX_BITS;
/// The remaining hash bits. A register holds the position of the first set bit among them.
const RANK_BITS: u32 = 64 - INDEX_BITS;
const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
const COUNT_AT: usize = 8;
/// Offset of the highest byte of the cached cardinality.
const STALE_AT: usize = 15;
const STALE: u8 = 0x80;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// Size of a dense sketch, the largest encoding.
pub(crate) const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS / 4 * 3;
/// A sparse sketch above this size becomes dense (`hll-sparse-max-bytes`). It must be the same on
/// all replicas.
const SPARSE_BYTES_MAX: usize = 3000;

/// All registers, a byte each.
pub(crate) type Registers = [u8; REGISTERS];

/// A validated sketch: its runs cover exactly all registers.
#[derive(Debug, Clone)]
pub(crate) struct Sketch<'a>(Cow<'a, [u8]>);

/// An update of one register that avoids copying the sketch.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Patch {
    /// The register is unchanged.
    Nothing,
    /// Write these bytes at this offset in the string.
    At(u64, [u8; 3]),
}

impl Sketch<'static> {
    /// Creates an empty sketch.
    pub(crate) fn new() -> Sketch<'static> {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[..4].copy_from_slice(b"HYLL");
        bytes[ENCODING_AT] = SPARSE;
        Run { value: 0, len: REGISTERS }.push_to(&mut bytes);
        Sketch(bytes.into())
    }
}

impl<'a> Sketch<'a> {
    /// Reads and validates the sketch stored in `record`.
    pub(crate) fn of(record: &Record<'a>) -> Outcome<Sketch<'a>> {
        string::require(record)?;
        // For a chunked string, read only the header first.
        let len = record.value().len();
        let header = match record.value() {
            Value::Inline(bytes) => Cow::Borrowed(bytes),
            value => {
                let mut header = Vec::new();
                value.read(0..HEADER_BYTES as u64, |chunk| header.extend_from_slice(chunk))?;
                Cow::Owned(header)
            }
        };
        let is_one = match *header {
            [b'H', b'Y', b'L', b'L', DENSE, ..] => len == DENSE_BYTES as u64,
            [b'H', b'Y', b'L', b'L', SPARSE, ..] => header.len() >= HEADER_BYTES,
            _ => false,
        };
        if !is_one {
            return Err(Failure::reply("WRONGTYPE Key is not a valid HyperLogLog string value."));
        }
        // A sparse sketch needs at most one byte per register.
        if len <= (HEADER_BYTES + REGISTERS) as u64 {
            let sketch = Sketch(string::bytes(record)?);
            if sketch.is_dense() || sparse::is_valid(&sketch.0[HEADER_BYTES..]) {
                return Ok(sketch);
            }
        }
        Err(Failure::reply("INVALIDOBJ Corrupted HLL object detected"))
    }

    /// Returns the bytes to store.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0.into_owned()
    }

    pub(crate) fn is_dense(&self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    /// Calls `show` for each run of equal registers. A dense sketch yields one run per register.
    pub(crate) fn for_each(&self, mut show: impl FnMut(Run)) {
        let mut rest = &self.0[HEADER_BYTES..];
        if !self.is_dense() {
            while let Some((run, len)) = Run::first_of(rest) {
                show(run);
                rest = &rest[len..];
            }
            return;
        }
        self.unpacked().into_iter().for_each(|value| show(Run { value, len: 1 }));
    }

    /// Returns the registers of a dense sketch.
    fn unpacked(&self) -> Registers {
        let (mut registers, packed) = ([0; REGISTERS], self.0[HEADER_BYTES..].as_chunks().0);
        let groups = registers.as_chunks_mut().0.iter_mut();
        groups.zip(packed).for_each(|(eight, six)| *eight = unpack(*six));
        registers
    }

    /// Returns the estimated cardinality.
    pub(crate) fn count(&self) -> u64 {
        if self.0[STALE_AT] & STALE == 0 {
            let count = self.0[COUNT_AT..HEADER_BYTES].iter().rev();
            return count.fold(0, |count, byte| count << 8 | u64::from(*byte));
        }
        if self.is_dense() {
            return count_of(&self.unpacked());
        }
        let mut histogram = Histogram::default();
        self.for_each(|run| histogram.add(run.value, run.len));
        histogram.estimate()
    }

    /// Adds an element, and returns whether a register changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = index_and_rank(element);
        self.raise(index, rank)
    }

    /// Returns the patch that adds `element`, or `None` unless the sketch is dense and its cached
    /// count is already stale.
    pub(crate) fn patch_for(&self, element: &[u8]) -> Option<Patch> {
        if !self.is_dense() || self.0[STALE_AT] & STALE == 0 {
            return None;
        }
        let (index, rank) = index_and_rank(element);
        if dense(&self.0, index) >= rank {
            return Some(Patch::Nothing);
        }
        let (at, shift) = group(index);
        Some(Patch::At(at as u64, with_register(*self.0[at..].first_chunk()?, shift, rank)))
    }

    /// Raises a register to at least `value`, and returns whether it changed.
    fn raise(&mut self, index: usize, value: u8) -> bool {
        self.raise_from(&mut { SearchStart::FIRST }, index, value)
    }

    /// Raises all registers to at least these values.
    pub(crate) fn raise_all(&mut self, registers: &Registers) {
        let (mut start, mut held) = (SearchStart::FIRST, registers.iter().enumerate());
        while !self.is_dense() {
            let Some((index, value)) = held.find(|(_, value)| **value > 0) else { return };
            self.raise_from(&mut start, index, *value);
        }
        let mut all = *registers;
        self.merge_into(&mut all);
        let packed = self.0.to_mut()[HEADER_BYTES..].as_chunks_mut().0;
        packed.iter_mut().zip(all.as_chunks().0).for_each(|(six, eight)| *six = pack(*eight));
    }

    fn raise_from(&mut self, start: &mut SearchStart, index: usize, value: u8) -> bool {
        if !self.is_dense() {
            match sparse::raise(&self.0, start, index, value) {
                sparse::RaiseResult::Unchanged => return false,
                sparse::RaiseResult::To(edit) => {
                    edit.apply(self.0.to_mut());
                    self.invalidate_count();
                    return true;
                }
                sparse::RaiseResult::NeedsDense => self.make_dense(),
            }
        }
        if dense(&self.0, index) >= value {
            return false;
        }
        set_dense(self.0.to_mut(), index, value);
        self.invalidate_count();
        true
    }

    /// Marks the cached cardinality as stale.
    pub(crate) fn invalidate_count(&mut self) {
        self.0.to_mut()[STALE_AT] |= STALE;
    }

    /// Converts to the dense encoding.
    pub(crate) fn make_dense(&mut self) {
        if self.is_dense() {
            return;
        }
        let mut bytes = vec![0; DENSE_BYTES];
        bytes[..HEADER_BYTES].copy_from_slice(&self.0[..HEADER_BYTES]);
        bytes[ENCODING_AT] = DENSE;
        let mut index = 0;
        self.for_each(|run| {
            if run.value > 0 {
                (index..index + run.len).for_each(|at| set_dense(&mut bytes, at, run.value));
            }
            index += run.len;
        });
        self.0 = bytes.into();
    }

    /// Merges into `registers`, taking the maximum of each.
    pub(crate) fn merge_into(&self, registers: &mut Registers) {
        if self.is_dense() {
            let own = self.unpacked();
            return registers.iter_mut().zip(&own).for_each(|(it, own)| *it = (*own).max(*it));
        }
        let mut index = 0;
        self.for_each(|run| {
            if run.value > 0 {
                let covered = &mut registers[index..index + run.len];
                covered.iter_mut().for_each(|register| *register = run.value.max(*register));
            }
            index += run.len;
        });
    }
}

/// Returns the estimated cardinality of merged registers.
pub(crate) fn count_of(registers: &Registers) -> u64 {
    // Neighbors are often equal, and each addition to one histogram would wait for the last.
    let mut histograms: [Histogram; 8] = Default::default();
    for values in registers.as_chunks::<8>().0 {
        histograms.iter_mut().zip(values).for_each(|(histogram, value)| histogram.add(*value, 1));
    }
    Histogram::sum(&histograms).estimate()
}

/// Spreads eight registers of six bits over a byte each.
fn unpack([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    let word = u64::from_le_bytes([a, b, c, 0, d, e, f, 0]);
    let word = word & 0x0000_0fff_0000_0fff | (word & 0x00ff_f000_00ff_f000) << 4;
    (word & 0x003f_003f_003f_003f | (word & 0x0fc0_0fc0_0fc0_0fc0) << 2).to_le_bytes()
}

/// The inverse of [`unpack`].
fn pack(registers: [u8; 8]) -> [u8; 6] {
    let word = u64::from_le_bytes(registers);
    let word = word & 0x003f_003f_003f_003f | word >> 2 & 0x0fc0_0fc0_0fc0_0fc0;
    let word = word & 0x0000_0fff_0000_0fff | word >> 4 & 0x00ff_f000_00ff_f000;
    let [a, b, c, _, d, e, f, _] = word.to_le_bytes();
    [a, b, c, d, e, f]
}

/// Returns a register's byte offset and shift. Four registers share three bytes, lowest bits first.
fn group(index: usize) -> (usize, usize) {
    (HEADER_BYTES + index / 4 * 3, index % 4 * 6)
}

/// Returns register `index` of a dense sketch, or 0 if it is out of range.
fn dense(bytes: &[u8], index: usize) -> u8 {
    let (at, shift) = group(index);
    let Some(&[a, b, c]) = bytes.get(at..).and_then(|rest| rest.first_chunk()) else { return 0 };
    (u32::from_le_bytes([a, b, c, 0]) >> shift) as u8 & 0x3f
}

fn set_dense(bytes: &mut [u8], index: usize, value: u8) {
    let (at, shift) = group(index);
    if let Some(three) = bytes.get_mut(at..).and_then(|rest| rest.first_chunk_mut()) {
        *three = with_register(*three, shift, value);
    }
}

fn with_register([a, b, c]: [u8; 3], shift: usize, value: u8) -> [u8; 3] {
    let four = u32::from_le_bytes([a, b, c, 0]) & !(0x3f << shift);
    let [a, b, c, _] = (four | u32::from(value) << shift).to_le_bytes();
    [a, b, c]
}

/// Returns an element's register index and rank.
fn index_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = estimate::hash(element);
    // A sentinel bit bounds the rank if the remaining bits are all zero.
    let rest = hash >> INDEX_BITS | 1 << RANK_BITS;
    (hash as usize & (REGISTERS - 1), rest.trailing_zeros() as u8 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registers(sketch: &Sketch<'_>) -> Vec<u8> {
        let mut registers = Vec::new();
        sketch.for_each(|run| registers.extend(vec![run.value; run.len]));
        registers
    }

    #[test]
    fn both_encodings_hold_the_same() {
        let (mut sketch, mut plain) = (Sketch::new(), vec![0; REGISTERS]);
        let mut was_sparse = 0;
        for n in 0..20_000u32 {
            let (index, rank) = index_and_rank(&n.to_le_bytes());
            let is_more = rank > plain[index];
            plain[index] = plain[index].max(rank);
            assert_eq!(sketch.add(&n.to_le_bytes()), is_more);
            if !sketch.is_dense() {
                assert!(sketch.0.len() <= SPARSE_BYTES_MAX);
                assert!(sparse::is_valid(&sketch.0[HEADER_BYTES..]));
                was_sparse = n;
            }
            if n % 500 == 0 {
                assert_eq!(registers(&sketch), plain, "{n}");
                let mut dense = sketch.clone();
                dense.make_dense();
                assert_eq!((registers(&dense), dense.count()), (plain.clone(), sketch.count()));
            }
        }
        assert!((1000..3000).contains(&was_sparse), "{was_sparse}");
        assert_eq!(sketch.0.len(), DENSE_BYTES);
    }

    #[test]
    fn a_merge_has_the_bytes_of_raising_each_register() {
        let sketch_of = |numbers: std::ops::Range<u32>, spread: usize| {
            let mut sketch = Sketch::new();
            for (index, rank) in numbers.map(|n| index_and_rank(&n.to_le_bytes())) {
                sketch.raise(index % spread, rank);
            }
            sketch
        };
        let cases = [(0, 900), (40, 60), (300, 300), (900, 900), (100, 9000), (9000, 9000)];
        // Crowded registers make runs that join.
        for ((own, other), spread) in cases.into_iter().flat_map(|it| [(it, 400), (it, REGISTERS)])
        {
            let (mut merged, mut all) = (sketch_of(0..own, spread), [0; REGISTERS]);
            sketch_of(own..own + other, spread).merge_into(&mut all);
            let mut wanted = merged.clone();
            for (index, value) in all.iter().enumerate().filter(|(_, value)| **value > 0) {
                wanted.raise(index, *value);
            }
            merged.raise_all(&all);
            assert_eq!(merged.0, wanted.0, "{own} and {other} in {spread}");
        }
    }

    #[test]
    fn counts_are_about_right() {
        let mut sketch = Sketch::new();
        assert_eq!(sketch.count(), 0);
        for n in 1..=300_000u64 {
            sketch.add(&n.to_le_bytes());
            if [1, 10, 100, 1000, 10_000, 100_000, 300_000].contains(&n) {
                let error = sketch.count().abs_diff(n);
                assert!(error * 40 <= n, "{n}: {}", sketch.count());
            }
        }
    }

    #[test]
    fn merge_counts_the_union() {
        let (mut registers, mut all) = ([0; REGISTERS], Sketch::new());
        for from in [0u64, 500, 5000] {
            let mut one = Sketch::new();
            for n in from..from + 10 + from * 2 {
                one.add(&n.to_le_bytes());
                all.add(&n.to_le_bytes());
            }
            one.merge_into(&mut registers);
        }
        assert_eq!(count_of(&registers), all.count());
    }
}
