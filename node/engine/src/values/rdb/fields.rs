//! Hashes whose fields have deadlines, as Redis writes them since 7.4.
//!
//! ```text
//! 24: earliest deadline u64 | how many fields | each: time, field, value
//!     time: a length, 0 without a deadline, else 1 + what the deadline is behind the earliest
//! 25: earliest deadline u64 | a string: the listpack of field, value, deadline of each; 0 without one
//! 22: as 24, without the earliest deadline: the time is the deadline itself, or 0
//! 23: as 25, without the earliest deadline
//! ```
//!
//! Deadlines are milliseconds since the Unix epoch, little-endian. 22 and 23 are of the release candidates of
//! Redis 7.4, and are only read, as Redis does.

use cairn_protocol::number::parse_u64;

use super::strings::bytes;
use super::{Each, Part, Refused, Source, array, listpack, read_length, read_string, write};

/// The kind that is written: each field for itself.
pub const KIND: u8 = 24;
/// The kind of a small hash, which lies in one piece.
pub const KIND_PACKED: u8 = 25;
/// The same from before Redis 7.4 was released.
const EARLY_KIND: u8 = 22;
const EARLY_KIND_PACKED: u8 = 23;
/// The version of the format that has them: that of Redis 7.4 and 8.0.
pub const VERSION: u16 = 12;

/// No deadline of Redis's is later.
const DEADLINE_MAX_MS: u64 = (1 << 48) - 1;

/// Whether a value of that kind may have such fields.
#[must_use]
pub const fn is_kind(kind: u8) -> bool {
    matches!(kind, KIND | KIND_PACKED | EARLY_KIND | EARLY_KIND_PACKED)
}

/// Reads a hash of any of these kinds.
pub(super) fn read<E: From<Refused>>(
    kind: u8,
    source: &mut impl Source,
    each: &mut Each<'_, E>,
) -> Result<(), E> {
    let earliest_ms = match kind {
        EARLY_KIND | EARLY_KIND_PACKED => None,
        _ => Some(u64::from_le_bytes(array(&mut bytes(source, 8)?)?)),
    };
    let (mut name, mut scratch) = (Vec::new(), Vec::new());
    if matches!(kind, KIND_PACKED | EARLY_KIND_PACKED) {
        let mut entries = listpack::entries(read_string(source, &mut scratch)?)?;
        while let Some(field) = entries.next() {
            let mut next = || entries.next().unwrap_or(Err(Refused::Malformed));
            let (field, value, deadline) = (field?, next()?, next()?);
            let deadline_ms = parse_u64(deadline.as_bytes()).ok_or(Refused::Malformed)?;
            show(field.as_bytes(), value.as_bytes(), deadline_ms, each)?;
        }
        return Ok(());
    }
    for _ in 0..read_length(source)? {
        let deadline_ms = match (read_length(source)?, earliest_ms) {
            (0, _) => 0,
            (at_ms, None) => at_ms,
            (behind, Some(earliest_ms)) => {
                earliest_ms.checked_add(behind - 1).ok_or(Refused::Malformed)?
            }
        };
        name.clear();
        name.extend_from_slice(read_string(source, &mut scratch)?);
        show(&name, read_string(source, &mut scratch)?, deadline_ms, each)?;
    }
    Ok(())
}

fn show<E: From<Refused>>(
    field: &[u8],
    value: &[u8],
    deadline_ms: u64,
    each: &mut Each<'_, E>,
) -> Result<(), E> {
    match deadline_ms {
        0 => each(Part::Field(field, value)),
        1..=DEADLINE_MAX_MS => each(Part::Expiring(field, value, deadline_ms)),
        _ => Err(Refused::Malformed.into()),
    }
}

/// What stands before a field's name, where the earliest deadline of the hash is `earliest_ms`.
#[must_use]
pub fn time(deadline_ms: Option<u64>, earliest_ms: u64) -> write::Short {
    write::length(deadline_ms.map_or(0, |deadline_ms| deadline_ms - earliest_ms + 1))
}
