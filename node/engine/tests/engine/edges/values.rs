//! Boundary lengths and numbers of the store and the engine.

use std::sync::LazyLock;

use cairn_store::layout::pool::{CHUNK_BYTES, blob, list, named};

use crate::harness::Rng;

/// The maximum length of each representation.
const LIMITS: [usize; 14] = [
    0,
    // The maximum lengths of an `embstr` and of a listpack element.
    44,
    64,
    // The limits of one-byte lengths, snapshot names, field names and words.
    253,
    255,
    list::INLINE_MAX,
    blob::PACKED_MAX,
    4080,
    // The maximum lengths of a tag and of an indexed key.
    4096,
    14_000,
    blob::KEY_INLINE_MAX,
    // Also the maximum size of an unchunked JSON document.
    named::ELEMENT_MAX,
    CHUNK_BYTES,
    u16::MAX as usize,
];

/// Additional length limits, tested only in the thorough run.
const RARE_LIMITS: [usize; 8] = [32, 127, 900, list::CAPACITY, 3000, 5119, 8192, 2 * CHUNK_BYTES];

/// Lengths for numeric arguments: empty, at and above the limits for a stream ID and a long double,
/// and larger than a chunk.
const DIGITS: [usize; 6] = [0, 127, 128, 5119, 5120, CHUNK_BYTES + 1];

/// Boundary values of the numeric types, and of counts, offsets and times.
pub const NUMBERS: [&str; 50] = [
    "0",
    "1",
    "-1",
    "2",
    "-2",
    "63",
    "64",
    "65",
    "127",
    "128",
    "255",
    "256",
    "1000",
    "1001",
    "1024",
    "4096",
    "16368",
    "32768",
    "32769",
    "65535",
    "65536",
    "-4097",
    "1000001",
    "536870911",
    "536870912",
    "2147483647",
    "2147483648",
    "-2147483648",
    "-2147483649",
    "4294967295",
    "4294967296",
    "281474976710655",
    "281474976710656",
    "9007199254740993",
    "9223372036854775",
    "576460752303423487",
    "4611686018427387904",
    "-4611686018427387904",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
    "0.5",
    "5e-324",
    "1.7976931348623157e308",
    "inf",
    "-inf",
    "nan",
];

/// Repetition counts that probe the limits on nesting depth and element count.
pub const REPEATS: [usize; 14] =
    [0, 31, 33, 99, 101, 126, 127, 128, 201, 256, 900, 1001, 4096, 4097];

/// Whether the thorough run is enabled.
pub fn is_thorough() -> bool {
    static IS_THOROUGH: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("CAIRN_EDGES").is_some());
    *IS_THOROUGH
}

/// Returns the lengths to test. Headers and key names may count towards a limit, so the thorough
/// run adds the lengths just below each one.
pub fn lengths() -> Vec<usize> {
    if !is_thorough() {
        return LIMITS.iter().flat_map(|limit| [*limit, limit + 1]).collect();
    }
    let near =
        LIMITS.iter().chain(&RARE_LIMITS).flat_map(|limit| limit.saturating_sub(48)..limit + 3);
    near.chain([256 << 10, 1 << 20, blob::KEY_MAX, blob::KEY_MAX + 1]).collect()
}

/// The kind of value at a position in a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ArgKind {
    /// A key's name.
    Name,
    Text,
    Number,
    /// A bound of a score, rank or member range.
    Bound,
    /// A stream entry ID.
    Id,
    /// A JSON value.
    Json,
    /// A part that may repeat any number of times.
    Repeated,
}

/// Whether the stream command argument called `name` is an entry ID.
pub fn is_id(name: &str) -> bool {
    matches!(name, "start" | "end" | "threshold")
        || name.ends_with("id") && !matches!(name, "pid" | "iid")
}

impl ArgKind {
    /// Infers the kind from a sample value.
    pub fn of(usual: &[u8]) -> ArgKind {
        let is_number = str::from_utf8(usual).is_ok_and(|text| text.parse::<f64>().is_ok());
        if is_number { ArgKind::Number } else { ArgKind::Text }
    }

    /// Returns the templates for a number in this kind of argument, with `#` as the placeholder.
    fn shapes(self) -> &'static [&'static str] {
        match self {
            ArgKind::Number | ArgKind::Json => &["#"],
            ArgKind::Bound => &["#", "(#"],
            ArgKind::Id => &["#", "#-#"],
            ArgKind::Name | ArgKind::Text | ArgKind::Repeated => &[],
        }
    }

    /// Returns a value of `len` bytes that starts like `usual`, so that indexes and parsers accept
    /// it.
    fn of_length(self, usual: &[u8], len: usize) -> Vec<u8> {
        let (start, filler): (&[u8], _) = match self {
            ArgKind::Json => return [&b"\""[..], &vec![b'v'; len], b"\""].concat(),
            ArgKind::Bound => (b"[", b'v'),
            ArgKind::Number | ArgKind::Id => (usual, b'1'),
            _ => (usual, b'v'),
        };
        let start = &start[..start.len().min(len)];
        [start, &vec![filler; len - start.len()]].concat()
    }

    /// Returns all boundary values of this kind.
    pub fn values(self, usual: &[u8]) -> Vec<Vec<u8>> {
        let is_number = matches!(self, ArgKind::Number | ArgKind::Id) && !is_thorough();
        let lengths = if is_number { DIGITS.to_vec() } else { lengths() };
        let mut values: Vec<_> =
            lengths.into_iter().map(|len| self.of_length(usual, len)).collect();
        for shape in self.shapes() {
            values.extend(NUMBERS.map(|number| shape.replace('#', number).into_bytes()));
        }
        if self == ArgKind::Text {
            // Numeric strings are stored as integers.
            values.extend([i64::MIN, i64::MAX].map(|number| number.to_string().into_bytes()));
        }
        values
    }

    /// Returns a random boundary value.
    pub fn any(self, usual: &[u8], rng: &mut Rng) -> Vec<u8> {
        match self.shapes() {
            [] => self.of_length(
                usual,
                (LIMITS[rng.below(LIMITS.len() as u64) as usize] + 1)
                    .saturating_sub(rng.below(40) as usize),
            ),
            shapes => rng.pick(shapes).replace('#', rng.pick(&NUMBERS)).into_bytes(),
        }
    }
}
