//! Converts values from Redis 8.6+ and Valkey 9.0+ to the format that all builds read.
//!
//! Most types are unchanged, and their payloads only need a new footer. These differ:
//!
//! ```text
//! Valkey 22: hash with field TTLs: count | each: field, value, expiry i64 (-1 without a TTL)
//! Redis 26:  a stream as 21 | IDMP duration | maximum IDs per producer
//!            producers, each: name | IDs, each: a string, the entry ID | added | duplicates   lengths
//! Redis 27:  the same, with the IDs of NACKed entries after each group's consumers
//! ```
//!
//! Hashes with [templates](super::hash_templates) become plain hashes, and CBOR documents become text.
//! Module metadata on keys is dropped. All values are [normalized](super::normalize).
//!
//! A stream's producers go to its [appendix](super::stream), and its NACKed entries to a placeholder
//! consumer, which RESTORE recognizes.

use super::modules::{self, ModuleId};
use super::normalize::{may_apply, normalized};
use super::skip::{skip, skip_counted, skip_lengths, skip_strings};
use super::stream::{APPENDIX_MAGIC, NO_PRODUCERS};
use super::{
    RdbError, Source, hash_field_ttls, hash_templates, payload, read_length, read_string,
    skip_string, write,
};

/// The newest supported RDB version, that of Redis 8.10.
pub const REDIS_MAX: u16 = 15;
/// The RDB version of Redis 8.8, which has [`STREAM_WITH_NACKS`].
pub(crate) const NACK_VERSION: u16 = 14;
/// From this version on, payloads that Redis sends to its replicas may have a zero checksum.
const OPTIONAL_CHECKSUM_VERSION: u16 = 15;
/// The RDB version of Valkey 9, which has its own numbering.
pub const VALKEY: u16 = 80;

/// Valkey's hash with field TTLs.
pub(crate) const VALKEY_HASH: u8 = 22;
/// A stream with idempotent producer state.
pub(super) const STREAM_WITH_PRODUCERS: u8 = 26;
/// A stream that can also have NACKed entries.
pub(crate) const STREAM_WITH_NACKS: u8 = 27;
/// The RDB type of arrays.
pub(super) const ARRAY: u8 = 28;
/// The RDB type of Redis 7.2 streams.
const STREAM: u8 = 21;

const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;
/// The placeholder consumer for NACKed entries.
pub(crate) const PLACEHOLDER_CONSUMER: &[u8] = b"nobody";

/// Converts a newer payload to the format that all builds read. Returns `None` if it is not newer
/// or is invalid, in which case RESTORE reports the error.
#[must_use]
pub fn downgrade_payload(given: &[u8]) -> Option<Vec<u8>> {
    let version = version_of(given)?;
    if !is_newer(given) || !matches!(version, 0..=REDIS_MAX | VALKEY) {
        return None;
    }
    let is_unsummed =
        (OPTIONAL_CHECKSUM_VERSION..=REDIS_MAX).contains(&version) && given.ends_with(&[0; 8]);
    let mut content = match is_unsummed {
        true => &given[..given.len() - payload::FOOTER_BYTES],
        false => payload::open_up_to(given, version)?,
    };
    if version != VALKEY && content.first() == Some(&modules::KEY_DATA) {
        content = &content[1..];
        modules::skip_key_data(&mut content).ok()?;
    }
    let (kind, value) = content.split_first()?;
    let known = downgrade_value(*kind, version == VALKEY, value).ok()?;
    Some(payload::seal(known.unwrap_or_else(|| content.to_vec()), payload::VERSION))
}

/// Returns whether a payload may need [`downgrade_json`].
#[must_use]
#[inline]
pub fn is_newer(given: &[u8]) -> bool {
    match (version_of(given), given) {
        // These versions can need conversion too: Redis 8.0 has vector sets, and listpacks can
        // change without a new RDB version.
        (Some(payload::VERSION_MAX..=hash_field_ttls::VERSION), [kind, value @ ..]) => {
            may_apply(*kind, value)
        }
        (version, _) => version.is_some_and(|version| version > hash_field_ttls::VERSION),
    }
}

fn version_of(given: &[u8]) -> Option<u16> {
    let footer = given.last_chunk::<{ payload::FOOTER_BYTES }>()?;
    Some(u16::from_le_bytes([footer[0], footer[1]]))
}

/// Returns the type byte and body in the format that all builds read, or `None` if no conversion is
/// needed.
pub(super) fn downgrade_value(
    kind: u8,
    is_valkey: bool,
    value: &[u8],
) -> Result<Option<Vec<u8>>, RdbError> {
    Ok(match downgrade_type(kind, is_valkey, value)? {
        Some(older) => Some(normalized(older[0], &older[1..]).unwrap_or(older)),
        None => normalized(kind, value),
    })
}

/// Converts a type that older builds do not know to one that they do. Returns `None` for other
/// types.
fn downgrade_type(
    kind: u8,
    is_valkey: bool,
    mut value: &[u8],
) -> Result<Option<Vec<u8>>, RdbError> {
    match kind {
        VALKEY_HASH if is_valkey => hash(value).map(Some),
        STREAM_WITH_PRODUCERS | STREAM_WITH_NACKS => stream(kind, value).map(Some),
        kind if hash_templates::is_kind(kind) && !is_valkey => {
            hash_templates::Templates::default().read_hash(kind, &mut value).map(Some)
        }
        modules::KIND if modules::is_cbor(value) => {
            modules::downgrade_json(&ModuleId::read(&mut value)?, &mut value).map(Some)
        }
        _ => Ok(None),
    }
}

fn hash(value: &[u8]) -> Result<Vec<u8>, RdbError> {
    let (mut all, mut earliest_ms) = (Vec::new(), u64::MAX);
    let mut rest = value;
    for _ in 0..read_length(&mut rest)? {
        let start = rest;
        skip_strings(&mut rest, 2)?;
        let strings = &start[..start.len() - rest.len()];
        let deadline = i64::from_le_bytes(super::array(&mut rest)?);
        let deadline_ms = match deadline {
            -1 => None,
            _ => Some(u64::try_from(deadline).map_err(|_| RdbError::Malformed)?),
        };
        earliest_ms = earliest_ms.min(deadline_ms.unwrap_or(u64::MAX));
        all.push((strings, deadline_ms));
    }
    if !rest.is_empty() {
        return Err(RdbError::Malformed);
    }
    let mut out = vec![hash_field_ttls::KIND];
    out.extend_from_slice(&earliest_ms.to_le_bytes());
    out.extend_from_slice(write::length(all.len() as u64).as_bytes());
    for (strings, deadline_ms) in all {
        let behind = deadline_ms.map_or(0, |deadline_ms| deadline_ms - earliest_ms + 1);
        out.extend_from_slice(write::length(behind).as_bytes());
        out.extend_from_slice(strings);
    }
    Ok(out)
}

fn stream(kind: u8, value: &[u8]) -> Result<Vec<u8>, RdbError> {
    let (mut out, mut rest) = (vec![STREAM], value);
    let copy = |rest: &mut &[u8], out: &mut Vec<u8>, pass: &mut Pass<'_>| {
        let start = *rest;
        pass(rest)?;
        out.extend_from_slice(&start[..start.len() - rest.len()]);
        Ok::<(), RdbError>(())
    };
    copy(&mut rest, &mut out, &mut |rest| {
        skip_counted(rest, |rest| skip_strings(rest, 2))?;
        skip_lengths(rest, 8)
    })?;
    let groups = read_length(&mut rest)?;
    out.extend_from_slice(write::length(groups).as_bytes());
    for _ in 0..groups {
        copy(&mut rest, &mut out, &mut |rest| {
            skip_string(rest)?;
            skip_lengths(rest, 3)?;
            skip_counted(rest, |rest| {
                skip(rest, ID_BYTES + TIME_BYTES)?;
                skip_lengths(rest, 1)
            })
        })?;
        let (consumers, start, mut names) = (read_length(&mut rest)?, rest, Vec::new());
        for _ in 0..consumers {
            names.push(read_string(&mut rest, &mut Vec::new())?.to_vec());
            skip(&mut rest, 2 * TIME_BYTES)?;
            skip_counted(&mut rest, |rest| skip(rest, ID_BYTES))?;
        }
        let them = &start[..start.len() - rest.len()];
        let returned = if kind == STREAM_WITH_NACKS { read_length(&mut rest)? } else { 0 };
        let ids = rest;
        (0..returned).try_for_each(|_| skip(&mut rest, ID_BYTES))?;
        let ids = &ids[..ids.len() - rest.len()];
        let more = u64::from(returned > 0);
        out.extend_from_slice(write::length(consumers + more).as_bytes());
        out.extend_from_slice(them);
        if returned > 0 {
            let mut name = PLACEHOLDER_CONSUMER.to_vec();
            while names.contains(&name) {
                name.push(b'_');
            }
            write::push_string(&mut out, &name);
            // Seen time 0; never active.
            out.extend_from_slice(&0i64.to_le_bytes());
            out.extend_from_slice(&(-1i64).to_le_bytes());
            out.extend_from_slice(write::length(returned).as_bytes());
            out.extend_from_slice(ids);
        }
    }
    if rest != NO_PRODUCERS {
        out.extend_from_slice(APPENDIX_MAGIC);
        out.extend_from_slice(rest);
        out.extend_from_slice(write::length(0).as_bytes());
    }
    skip_producers(&mut rest)?;
    if rest.is_empty() { Ok(out) } else { Err(RdbError::Malformed) }
}

type Pass<'p> = dyn FnMut(&mut &[u8]) -> Result<(), RdbError> + 'p;

/// Skips a stream's idempotent producer state.
pub(super) fn skip_producers(source: &mut impl Source) -> Result<(), RdbError> {
    skip_lengths(source, 2)?;
    skip_counted(source, |source| {
        skip_string(source)?;
        skip_counted(source, |source| {
            skip_string(source)?;
            skip_lengths(source, 2)
        })
    })?;
    skip_lengths(source, 2)
}

/// Skips an array: the element count, an optional insert position, then each element's index and
/// value (a string, integer, double or short string).
pub(super) fn skip_array(source: &mut impl Source) -> Result<(), RdbError> {
    let count = read_length(source)?;
    let has_next = read_length(source)?;
    skip_lengths(source, u32::from(has_next > 0))?;
    for _ in 0..count {
        skip_lengths(source, 1)?;
        match super::strings::byte(source)? {
            0 | 3 => skip_string(source)?,
            1 | 2 => skip(source, 8)?,
            _ => return Err(RdbError::Malformed),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;
    use crate::commands::test::TestEngine;
    use crate::values::rdb::tests::mutated;

    fn bytes(hex: &str) -> Vec<u8> {
        let digit = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex digits");
        (0..hex.len()).step_by(2).map(digit).collect()
    }

    /// Dumps from redis-server 8.8.0 and valkey-server 9.1, with checks of the restored values.
    const PAYLOADS: [(&str, &[(&str, &str)]); 7] = [
        ("000568656c6c6f0e00112907093607347b", &[("GET k", "$5|hello")]),
        ("000568656c6c6f5000ac5816e7fb6647fe", &[("GET k", "$5|hello")]),
        ("100d0d0000000200816602817602ff0e0052aae53b70671cec", &[("HGETALL k", "*2|$1|f|$1|v")]),
        (
            "1900d8c32cbb0300001f1f0000000600816602817602f400d8c32cbb030000098167028177020001ff0e003d1b3537211f66a1",
            &[("HPEXPIRETIME k FIELDS 2 f g", "*2|:4102444800000|:-1"), ("HGET k g", "$1|w")],
        ),
        (
            "16020166017600d8c32cbb03000001670177ffffffffffffffff5000e60a2f75e1b45a59",
            &[("HPEXPIRETIME k FIELDS 2 f g", "*2|:4102444800000|:-1"), ("HGET k g", "$1|w")],
        ),
        // Two producers have sent an entry each.
        (
            "1b0110000001a2a03ffabc000000000000000028280000000f00020100010101816602000102010001000181760204010201\
             060100018176020401ff0281000001a2a03ffac20081000001a2a03ffabc000000020040644064010270310202693181000001\
             a2a03ffabc00106e95729ee727f0814aedffba5573007981000001a2a03ffac20002000e007791a0823f505c5a",
            &[
                ("XADD k IDMP p1 i1 * f v", "$15|1797984877244-0"),
                ("XLEN k", ":2"),
                (
                    "XADD k 1 f v",
                    "-ERR The ID specified in XADD is equal or smaller than the target stream top item",
                ),
            ],
        ),
        // Two of four pending entries were NACKed.
        (
            "1b011000000000000000010000000000000001c3333a113a0000001900040100010101816102000102200a40010004200900012\
             00900016009401500026009000320130003200900ff0404010101000004010267310401040400000000000000010000000000\
             000001000000000000000001000000000000000200000000000000010f7e40a0a201000001000000000000000300000000000\
             00001000000000000000001000000000000000400000000000000010f7e40a0a201000001010263310f7e40a0a20100000f7e\
             40a0a20100000200000000000000020000000000000001000000000000000400000000000000010200000000000000010000\
             00000000000100000000000000030000000000000001406440640000000e00560fbdb24a9fc30e",
            &[
                ("XPENDING k g1", "*4|:4|$3|1-1|$3|4-1|*1|*2|$2|c1|$1|2"),
                ("XAUTOCLAIM k g1 c2 1 0 JUSTID", "*3|$3|0-0|*4|$3|1-1|$3|2-1|$3|3-1|$3|4-1|*0"),
            ],
        ),
    ];

    fn restore(fixture: &mut TestEngine, payload: &[u8]) -> Vec<u8> {
        fixture.run(&[b"RESTORE", b"k", b"0", payload])
    }

    #[test]
    fn restores_recent_redis_and_valkey_dumps() {
        for (payload, wanted) in PAYLOADS {
            let payload = bytes(payload);
            let known = downgrade_payload(&payload).expect("a newer payload");
            assert!(is_newer(&payload) && !is_newer(&known));
            let mut fixture = TestEngine::new();
            // Shortly after the dumps were made.
            fixture.advance_ms(1_797_984_920_000 - fixture.now_ms());
            assert_eq!(restore(&mut fixture, &known), b"+OK\r\n", "{}", payload.escape_ascii());
            fixture.check(wanted);
        }
    }

    /// `{"a":[1,-2],"f":[0.5]}` with typed arrays, as a value of RedisJSON's version 4.
    const DOCUMENT: &str = "078145e25238df912c04050fa26161d8484201fe6166d85442003800";
    const SHOWN: (&str, &str) = ("JSON.GET k", r#"$22|{"a":[1,-2],"f":[0.5]}"#);

    // Promise: reference/redis-compatibility.md#dump-restore-and-migrate
    #[test]
    fn values_of_version_15_are_restored() {
        let hash = ("HGETALL k", "*4|$1|a|$1|x|$1|b|$1|7");
        for (content, wanted) in [
            (DOCUMENT, SHOWN),
            ("1f0102016101620178c007", hash),
            ("1d000d0d0000000200816102816202ff0e0e000000030005018178020701ff", hash),
            // A module has attached the number 5 to the key.
            ("f3016b6d6574020500000176", ("GET k", "$1|v")),
        ] {
            let sealed = payload::seal(bytes(content), 15);
            let unsummed = [&sealed[..sealed.len() - 8], &[0; 8]].concat();
            for given in [sealed, unsummed] {
                let mut fixture = TestEngine::before_upgrade();
                fixture.engine.begin_entry(3);
                let known = downgrade_payload(&given).expect("a newer payload");
                assert_eq!(restore(&mut fixture, &known), b"+OK\r\n", "{content}");
                fixture.check(&[wanted]);
            }
        }
        assert_eq!(downgrade_payload(b"\x00\x01v\x0e\0\0\0\0\0\0\0\0\0"), None);
        assert_eq!(
            downgrade_payload(&payload::seal(bytes("20050178"), 15)),
            None,
            "only files have those"
        );
    }

    #[test]
    fn cbor_document_is_restored_from_engine_version_4() {
        let given = payload::seal(bytes(DOCUMENT), payload::VERSION);
        let mut fixture = TestEngine::new();
        assert_eq!(restore(&mut fixture, &given), b"+OK\r\n");
        fixture.check(&[SHOWN]);
        let mut fixture = TestEngine::before_upgrade();
        fixture.engine.begin_entry(3);
        assert!(
            restore(&mut fixture, &given).starts_with(b"-ERR the payload holds a module's type")
        );
    }

    #[test]
    fn error_names_the_unsupported_type() {
        for (payload, wanted) in [
            ("1c020100000303696e73020301630e002580f86e521e8724", "an array"),
            (
                // A vector set in a version that does not exist.
                "0781bde72da2bb1eb40702030201025001020005016505032a557f02060201028001000000020002200200028\
                 13f4d41b2406f7751000e00cd3101fe1372308a",
                "a module's type",
            ),
        ] {
            let known = downgrade_payload(&bytes(payload)).expect("a newer payload");
            let reply = restore(&mut TestEngine::new(), &known);
            let reply = String::from_utf8_lossy(&reply);
            assert!(reply.contains(wanted), "{reply}");
        }
    }

    #[test]
    fn corrupt_payloads_have_bounded_output() {
        let mut refused = 0;
        for seed in 0..50_000 {
            let mut draws = SeededRng::new(seed);
            let whole = bytes(PAYLOADS[draws.below(PAYLOADS.len() as u64) as usize].0);
            let version = version_of(&whole).expect("a payload");
            let content = payload::open_up_to(&whole, version).expect("it is sound");
            let damaged = payload::seal(mutated(&mut draws, content), version);
            match downgrade_payload(&damaged) {
                Some(known) => assert!(known.len() <= 2 * damaged.len() + 64, "seed {seed}"),
                None => refused += 1,
            }
        }
        assert!(refused > 1000, "{refused}");
    }
}
