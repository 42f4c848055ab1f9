//! Hashes with field TTLs, as written by Redis 7.4 and later.
//!
//! ```text
//! 24: earliest expiry u64 | field count | each: time, field, value
//!     time: a length; 0 without a TTL, else 1 + (expiry - earliest)
//! 25: earliest expiry u64 | a string: listpack of field, value, expiry (0 without a TTL)
//! 22: as 24, without the earliest expiry: the time is the expiry itself, or 0
//! 23: as 25, without the earliest expiry
//! ```
//!
//! Expiry times are Unix milliseconds, little-endian. Types 22 and 23 are from the release
//! candidates of Redis 7.4. As in Redis, they are read but never written.

use cairn_protocol::number::parse_u64;

use super::strings::bytes;
use super::{
    Part, PartVisitor, RdbError, Source, array, listpack, read_length, read_string, write,
};

/// The RDB type that is written, with individually encoded fields.
pub const KIND: u8 = 24;
/// The RDB type of a small hash in a listpack.
pub const KIND_PACKED: u8 = 25;
/// The corresponding pre-release types.
const EARLY_KIND: u8 = 22;
const EARLY_KIND_PACKED: u8 = 23;
/// The RDB version with these types: that of Redis 7.4 and 8.0.
pub const VERSION: u16 = 12;

/// Redis's maximum expiry time for a field.
const EXPIRY_MAX_MS: u64 = (1 << 48) - 1;

/// Returns whether `kind` is a hash type with field TTLs.
#[must_use]
pub const fn is_kind(kind: u8) -> bool {
    matches!(kind, KIND | KIND_PACKED | EARLY_KIND | EARLY_KIND_PACKED)
}

/// Reads a hash with field TTLs, of RDB type `kind`.
pub(super) fn read<E: From<RdbError>>(
    kind: u8,
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let earliest_ms = match kind {
        EARLY_KIND | EARLY_KIND_PACKED => None,
        _ => Some(u64::from_le_bytes(array(&mut bytes(source, 8)?)?)),
    };
    let (mut name, mut scratch) = (Vec::new(), Vec::new());
    if matches!(kind, KIND_PACKED | EARLY_KIND_PACKED) {
        let mut entries = listpack::entries(read_string(source, &mut scratch)?)?;
        while let Some(field) = entries.next() {
            let mut next = || entries.next().unwrap_or(Err(RdbError::Malformed));
            let (field, value, deadline) = (field?, next()?, next()?);
            let deadline_ms = parse_u64(deadline.as_bytes()).ok_or(RdbError::Malformed)?;
            emit_field(field.as_bytes(), value.as_bytes(), deadline_ms, each)?;
        }
        return Ok(());
    }
    for _ in 0..read_length(source)? {
        let deadline_ms = match (read_length(source)?, earliest_ms) {
            (0, _) => 0,
            (at_ms, None) => at_ms,
            (behind, Some(earliest_ms)) => {
                earliest_ms.checked_add(behind - 1).ok_or(RdbError::Malformed)?
            }
        };
        name.clear();
        name.extend_from_slice(read_string(source, &mut scratch)?);
        emit_field(&name, read_string(source, &mut scratch)?, deadline_ms, each)?;
    }
    Ok(())
}

fn emit_field<E: From<RdbError>>(
    field: &[u8],
    value: &[u8],
    deadline_ms: u64,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    match deadline_ms {
        0 => each(Part::Field(field, value)),
        1..=EXPIRY_MAX_MS => each(Part::Expiring(field, value, deadline_ms)),
        _ => Err(RdbError::Malformed.into()),
    }
}

/// Encodes a field's expiry time relative to the hash's `earliest_ms`.
#[must_use]
pub fn encode_expiry(deadline_ms: Option<u64>, earliest_ms: u64) -> write::EncodedInt {
    write::length(deadline_ms.map_or(0, |deadline_ms| deadline_ms - earliest_ms + 1))
}
