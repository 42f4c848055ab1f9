//! Properties that must hold for arbitrary input, one function per decoder. Run by the fuzzer
//! (`tests/fuzz`) and, with seeds, by `cargo test`. For tests only: the functions panic on a
//! violation.

mod peers;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::glob;
use crate::once::DedupId;
use crate::op::{self, EntryRef};
use crate::resp::inline_split;
use crate::resp::{Frames, Limits, Proto, RequestDecoder, Value, ValueDecoder, Writer};
use crate::seeds;

pub use peers::{payloads, sample_payload};

/// Limits small enough for short inputs to reach.
const TIGHT: Limits = Limits {
    max_bulk_bytes: 300,
    max_args: 20,
    max_inline_bytes: 200,
    max_query_bytes: 2000,
    max_depth: 5,
    authenticated: false,
};

/// The request decoder yields the same requests and error however the input is split, and its
/// memory is proportional to the input.
pub fn requests(data: &[u8]) {
    let [control, cut, bytes @ ..] = data else { return };
    let limits = if control & 1 == 0 { Limits::AUTHENTICATED } else { TIGHT };
    let whole = feed_requests(limits, [bytes].into_iter());
    assert_eq!(whole, feed_requests(limits, bytes.chunks(1)), "byte by byte");
    let (front, back) = bytes.split_at(usize::from(*cut) * bytes.len() / 255);
    assert_eq!(whole, feed_requests(limits, [front, back].into_iter()), "in two pieces");
    let piece = usize::from(control >> 1) + 1;
    assert_eq!(whole, feed_requests(limits, bytes.chunks(piece)), "pieces of {piece}");
}

/// The decoded requests, and the error message if decoding failed.
type Requests = (Vec<Vec<Vec<u8>>>, Option<String>);

fn feed_requests<'a>(limits: Limits, pieces: impl Iterator<Item = &'a [u8]>) -> Requests {
    let mut decoder = RequestDecoder::new(limits);
    let (mut buf, mut frames, mut requests) = (Vec::new(), Frames::new(), Vec::new());
    for piece in pieces {
        buf.extend_from_slice(piece);
        frames.clear();
        let outcome = decoder.decode(&buf, &mut frames, usize::MAX);
        for i in 0..frames.len() {
            let argv = frames.argv(i, &buf);
            assert!(!argv.is_empty());
            requests.push(argv.iter().map(<[u8]>::to_vec).collect());
        }
        match outcome {
            Err(error) => return (requests, Some(error.to_string())),
            Ok(consumed) => drop(buf.drain(..consumed)),
        }
        // An argument takes at least six bytes of input and eight of bookkeeping; a vector may
        // double.
        assert!(decoder.held_bytes() <= 64 + buf.len() * 8 / 6 * 2, "{}", decoder.held_bytes());
    }
    (requests, None)
}

/// The value decoder yields the same replies however the input is split, and they round-trip.
pub fn values(data: &[u8]) {
    let [control, cut, bytes @ ..] = data else { return };
    let limits = if control & 1 == 0 { Limits::AUTHENTICATED } else { TIGHT };
    let whole = feed_values(limits, [bytes].into_iter());
    assert_eq!(whole, feed_values(limits, bytes.chunks(1)), "byte by byte");
    let (front, back) = bytes.split_at(usize::from(*cut) * bytes.len() / 255);
    assert_eq!(whole, feed_values(limits, [front, back].into_iter()), "in two pieces");
    let again = feed_values(Limits::AUTHENTICATED, [&whole.0[..]].into_iter());
    assert_eq!((&again.0, again.1), (&whole.0, None), "written again");
}

/// Returns the decoded replies, re-encoded so that NaN compares equal, and the final error, if any.
fn feed_values<'a>(
    limits: Limits,
    pieces: impl Iterator<Item = &'a [u8]>,
) -> (Vec<u8>, Option<String>) {
    let mut decoder = ValueDecoder::new(limits);
    let (mut buf, mut values) = (Vec::new(), Vec::new());
    for piece in pieces {
        buf.extend_from_slice(piece);
        loop {
            match decoder.decode(&buf) {
                Err(error) => return (values, Some(error.to_string())),
                Ok((taken, value)) => {
                    buf.drain(..taken);
                    match value {
                        Some(value) => value.encode(&mut Writer::new(&mut values, Proto::Resp3)),
                        None => break,
                    }
                }
            }
        }
    }
    (values, None)
}

/// A decoded entry re-encodes to the same bytes, up to the first corruption.
pub fn entries(data: &[u8]) {
    let Ok(entry) = EntryRef::decode(data) else { return };
    let mut again = Vec::new();
    op::encode_entry_header(&mut again, entry.header());
    for op in entry.ops() {
        let Ok(op) = op else { return };
        let argv = op.argv();
        let staged: Vec<_> =
            (0..argv.len()).filter_map(|i| op.staged(i).map(|id| (i, id))).collect();
        let start = again.len();
        op::encode_op_staged(&mut again, op.command, op.db, argv, &staged);
        if let Some(fence) = op.fence() {
            op::set_fence(&mut again, start, fence);
        }
        op::set_dedup_id(&mut again, start, op.dedup_id());
        assert!(data.starts_with(&again), "{op:?} is written as other bytes");
    }
    assert_eq!(again.len(), data.len());
}

/// The arguments of an inline command round-trip when every byte is escaped.
pub fn inline(data: &[u8]) {
    let Some(words) = inline_split(data) else { return };
    let mut line = String::new();
    for word in &words {
        let escaped: String = word.iter().map(|b| format!("\\x{b:02x}")).collect();
        line.push_str(&format!("\"{escaped}\" "));
    }
    assert_eq!(inline_split(line.as_bytes()), Some(words));
}

/// Glob matching agrees with its definition.
pub fn globs(data: &[u8]) {
    let [len, rest @ ..] = data else { return };
    let (pattern, text) = rest.split_at(usize::from(*len).min(rest.len()).min(12));
    let text = &text[..text.len().min(12)];
    let starts = (0..=text.len()).filter(|_| pattern.first() == Some(&b'*'));
    let found = glob::matches(pattern, text, false);
    if text.is_empty() {
        assert_eq!(found, pattern.is_empty());
    } else if let Some((b'*', rest)) = pattern.split_first().map(|(b, rest)| (*b, rest)) {
        // A leading `*` matches if the rest of the pattern matches any suffix. Only stars match the
        // empty suffix.
        let mut starts = starts;
        let tail_matches = |tail: &[u8]| match tail {
            [] => rest.iter().all(|&byte| byte == b'*'),
            tail => glob::matches(rest, tail, false),
        };
        assert_eq!(found, starts.any(|from| tail_matches(&text[from..])));
    }
    let lower = |bytes: &[u8]| bytes.to_ascii_lowercase();
    if !pattern.iter().any(|b| matches!(b, b'[' | b'\\')) {
        assert_eq!(
            glob::matches(pattern, text, true),
            glob::matches(&lower(pattern), &lower(text), false)
        );
    }
}

/// Runs `body` with `count` consecutive seeds, and reports the seed of a failure. The quick tier
/// runs 1% of them.
///
/// `CAIRN_ROUNDS` overrides the count. See [`crate::seeds`] for the other variables.
pub fn rounds(count: u64, mut body: impl FnMut(&mut Rng)) {
    let count =
        seeds::setting("CAIRN_ROUNDS").unwrap_or(seeds::by_tier(count.div_ceil(100), count));
    for seed in seeds::exactly(count) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| body(&mut Rng(seed)))) {
            eprintln!("CAIRN_SEED={seed} repeats it");
            resume_unwind(panic);
        }
    }
}

/// A small generator (SplitMix64) for the seeded runs.
#[derive(Clone, Debug)]
pub struct Rng(pub u64);

impl Rng {
    /// Returns the next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number in `0..n`. `n` must not be 0.
    pub fn below(&mut self, n: usize) -> usize {
        (self.next_u64() % n as u64) as usize
    }

    /// Returns up to `max` random bytes, biased towards protocol syntax.
    pub fn bytes(&mut self, max: usize) -> Vec<u8> {
        const ALPHABET: &[u8] = b"*$+-:_,#(!=%~>|0123456789\r\n\r\n \"'\\xatf?[]^";
        let len = self.below(max + 1);
        (0..len)
            .map(|_| match self.below(4) {
                0 => self.next_u64() as u8,
                _ => ALPHABET[self.below(ALPHABET.len())],
            })
            .collect()
    }

    /// Corrupts `bytes` in up to three places.
    pub fn corrupt(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..self.below(4) {
            let at = self.below(bytes.len() + 1);
            match self.below(4) {
                0 => bytes.truncate(at),
                1 => drop(bytes.splice(at..at, self.bytes(6))),
                2 if at < bytes.len() => drop(bytes.remove(at)),
                _ if at < bytes.len() => bytes[at] = self.bytes(1).first().copied().unwrap_or(0),
                _ => {}
            }
        }
    }
}

/// Generates multibulk and inline requests.
pub fn sample_requests(rng: &mut Rng) -> Vec<u8> {
    let mut out = Vec::new();
    for _ in 0..=rng.below(4) {
        if rng.below(3) == 0 {
            out.extend(rng.bytes(20));
            out.extend_from_slice(b"\r\n");
            continue;
        }
        let args: Vec<Vec<u8>> = (0..rng.below(5)).map(|_| rng.bytes(12)).collect();
        crate::resp::encode::push_request(&mut out, args.iter().map(Vec::as_slice));
    }
    out
}

/// Generates a random reply of any type.
pub fn sample_value(rng: &mut Rng, depth: usize) -> Value {
    let text = |rng: &mut Rng| String::from_utf8_lossy(&rng.bytes(8)).replace(['\r', '\n'], " ");
    let items = |rng: &mut Rng| -> Vec<Value> {
        (0..rng.below(4)).map(|_| sample_value(rng, depth.saturating_sub(1))).collect()
    };
    match rng.below(if depth == 0 { 9 } else { 13 }) {
        0 => Value::Null,
        1 => Value::Simple(text(rng)),
        2 => Value::Error(text(rng)),
        3 => Value::Int(rng.next_u64() as i64 >> rng.below(64)),
        4 => Value::Bulk(rng.bytes(20)),
        5 => Value::Double(sample_double(rng)),
        6 => Value::Bool(rng.below(2) == 0),
        7 => Value::BigNumber(rng.next_u64().to_string()),
        8 => Value::Verbatim { format: *b"txt", text: text(rng) },
        9 => Value::Array(items(rng)),
        10 => Value::Set(items(rng)),
        11 => Value::Push(items(rng)),
        _ => {
            let keys = items(rng);
            Value::Map(keys.into_iter().map(|key| (key, sample_value(rng, depth - 1))).collect())
        }
    }
}

/// Generates a double other than NaN.
pub fn sample_double(rng: &mut Rng) -> f64 {
    match rng.below(3) {
        0 => (rng.next_u64() as i64 >> rng.below(64)) as f64,
        1 => (rng.next_u64() as i64 >> rng.below(64)) as f64 / 1000.0,
        _ => Some(f64::from_bits(rng.next_u64())).filter(|d| !d.is_nan()).unwrap_or(f64::INFINITY),
    }
}

/// Generates a random entry with a few operations, some with staged arguments.
pub fn sample_entry(rng: &mut Rng) -> Vec<u8> {
    use crate::command::CommandId;
    use crate::database;
    use crate::fence::Fence;
    use crate::resp::Argv;
    let count = rng.below(4) as u32;
    let header = op::EntryHeader {
        engine_version: rng.next_u64() as u16,
        count,
        now_ms: rng.next_u64(),
        seed: rng.next_u64(),
        evicts_afterwards: count == 3,
        space_kib: rng.next_u64() as u32,
    };
    let mut out = Vec::new();
    op::encode_entry_header(&mut out, &header);
    for _ in 0..count {
        let args: Vec<Vec<u8>> = (0..rng.below(5)).map(|_| rng.bytes(12)).collect();
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let staged: Vec<_> = match rng.below(3) {
            0 if !args.is_empty() => vec![(rng.below(args.len()), rng.next_u64())],
            _ => vec![],
        };
        let command = CommandId::ALL[rng.below(CommandId::ALL.len())];
        let start = out.len();
        op::encode_op_staged(
            &mut out,
            command,
            [rng.below(16) as u64, database::STAGE, rng.next_u64() % database::FAMILIES]
                [rng.below(3)],
            Argv::from(&args[..]),
            &staged,
        );
        if let Some(fence) = Fence::from_bytes((rng.below(3) as u64).to_le_bytes()) {
            op::set_fence(&mut out, start, fence);
        }
        op::set_dedup_id(&mut out, start, (rng.below(3) == 0).then(|| sample_once(rng)));
    }
    out
}

fn sample_once(rng: &mut Rng) -> DedupId {
    DedupId::decode(&std::array::from_fn(|_| rng.next_u64() as u8))
}
