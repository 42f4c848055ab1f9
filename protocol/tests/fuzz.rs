//! A short, seeded run of the fuzz targets. `CAIRN_SEED` replays one seed, and `CAIRN_ROUNDS` sets
//! the length. `tests/fuzz` runs the same targets under a coverage-guided fuzzer.

use cairn_protocol::fuzzing::{self, Rng, rounds};
use cairn_protocol::number::{parse_f64, push_f64};
use cairn_protocol::op::{EntryRef, OpError};
use cairn_protocol::resp::{Limits, Proto, ValueDecoder, Writer};

/// Runs `body` on valid and then corrupted input, each prefixed with two control bytes.
fn run_valid_and_corrupted(rng: &mut Rng, sample: Vec<u8>, body: fn(&[u8])) {
    let mut data = vec![rng.next_u64() as u8, rng.next_u64() as u8];
    data.extend(sample);
    body(&data);
    let mut tail = data.split_off(2);
    rng.corrupt(&mut tail);
    data.extend(tail);
    body(&data);
}

#[test]
fn requests_decode_alike_however_they_arrive() {
    rounds(40_000, |rng| {
        let sample = fuzzing::sample_requests(rng);
        run_valid_and_corrupted(rng, sample, fuzzing::requests);
        fuzzing::requests(&rng.bytes(60));
    });
}

#[test]
fn values_decode_alike_however_they_arrive() {
    rounds(40_000, |rng| {
        let mut sample = Vec::new();
        for _ in 0..=rng.below(3) {
            fuzzing::sample_value(rng, 4).encode(&mut Writer::new(&mut sample, Proto::Resp3));
        }
        run_valid_and_corrupted(rng, sample, fuzzing::values);
        fuzzing::values(&rng.bytes(60));
    });
}

#[test]
fn values_round_trip() {
    rounds(40_000, |rng| {
        let value = fuzzing::sample_value(rng, 4);
        let mut bytes = Vec::new();
        value.encode(&mut Writer::new(&mut bytes, Proto::Resp3));
        let decoded = ValueDecoder::new(Limits::default()).decode(&bytes).unwrap();
        assert_eq!(decoded, (bytes.len(), Some(value)));
    });
}

#[test]
fn doubles_round_trip() {
    rounds(200_000, |rng| {
        let value = fuzzing::sample_double(rng);
        let mut text = Vec::new();
        push_f64(&mut text, value);
        let back = parse_f64(&text).map(f64::to_bits);
        // A subnormal is rejected only if it rounds to zero, which cannot happen here.
        assert_eq!(back, Some(value.to_bits()), "{value:e} as {}", text.escape_ascii());
    });
}

#[test]
fn entries_round_trip_or_are_rejected() {
    rounds(40_000, |rng| {
        let mut bytes = fuzzing::sample_entry(rng);
        let ops = EntryRef::decode(&bytes).unwrap();
        assert_eq!(ops.ops().filter(Result::is_ok).count(), ops.header().count as usize);
        fuzzing::entries(&bytes);
        rng.corrupt(&mut bytes);
        fuzzing::entries(&bytes);
        fuzzing::entries(&rng.bytes(200));
    });
}

#[test]
fn peer_payloads_round_trip_or_are_rejected() {
    rounds(40_000, |rng| {
        let sample = fuzzing::sample_payload(rng);
        run_valid_and_corrupted(rng, sample, fuzzing::payloads);
    });
}

#[test]
fn declared_counts_are_not_trusted() {
    let mut bytes = vec![1, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];
    bytes.extend([0; 24]);
    let mut ops = EntryRef::decode(&bytes).unwrap().ops();
    assert!(matches!(ops.next(), Some(Err(OpError::Corrupt { .. }))));
    assert!(ops.next().is_none());
}

#[test]
fn inline_and_glob_properties_hold() {
    rounds(100_000, |rng| {
        fuzzing::inline(&rng.bytes(40));
        fuzzing::globs(&rng.bytes(24));
    });
}
