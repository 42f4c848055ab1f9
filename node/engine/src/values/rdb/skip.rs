//! Skips over RDB values without decoding them.

use super::strings::{byte, bytes};
use super::{RdbError, Source, downgrade, read_length, skip_string};

/// Size of a raw stream entry ID.
const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

/// Skips a non-module value of RDB type `kind` without inspecting its strings. `is_valkey` selects
/// Valkey's type numbering.
///
/// # Errors
/// [`RdbError`] for an unknown type or a truncated value.
pub fn skip_value(kind: u8, is_valkey: bool, source: &mut impl Source) -> Result<(), RdbError> {
    match kind {
        downgrade::VALKEY_HASH if is_valkey => skip_counted(source, |source| {
            skip_strings(source, 2)?;
            skip(source, TIME_BYTES)
        }),
        downgrade::ARRAY => downgrade::skip_array(source),
        0 | 9..=13 | 16 | 17 | 20 | 23 => skip_string(source),
        1 | 2 | 14 => skip_counted(source, |source| skip_string(source)),
        4 => skip_counted(source, |source| skip_strings(source, 2)),
        3 => skip_counted(source, |source| {
            skip_string(source)?;
            match byte(source)? {
                253..=255 => Ok(()),
                len => skip(source, len.into()),
            }
        }),
        5 => skip_counted(source, |source| {
            skip_string(source)?;
            skip(source, size_of::<f64>() as u64)
        }),
        18 => skip_counted(source, |source| {
            read_length(source)?;
            skip_string(source)
        }),
        15 | 19 | 21 => skip_stream(kind, source),
        downgrade::STREAM_WITH_PRODUCERS | downgrade::STREAM_WITH_NACKS => {
            skip_stream(kind, source)?;
            downgrade::skip_producers(source)
        }
        // Hashes with field TTLs: the earliest expiry time (type 24 only), then one per field.
        22 | 24 => {
            skip(source, if kind == 24 { TIME_BYTES } else { 0 })?;
            skip_counted(source, |source| {
                read_length(source)?;
                skip_strings(source, 2)
            })
        }
        25 => {
            skip(source, TIME_BYTES)?;
            skip_string(source)
        }
        6 | 7 => Err(RdbError::Unknown("a module's type")),
        _ => Err(RdbError::Malformed),
    }
}

fn skip_stream(kind: u8, source: &mut impl Source) -> Result<(), RdbError> {
    skip_counted(source, |source| skip_strings(source, 2))?;
    skip_lengths(source, if kind > 15 { 8 } else { 3 })?;
    skip_counted(source, |source| {
        skip_string(source)?;
        skip_lengths(source, if kind > 15 { 3 } else { 2 })?;
        skip_counted(source, |source| {
            skip(source, ID_BYTES + TIME_BYTES)?;
            skip_lengths(source, 1)
        })?;
        skip_counted(source, |source| {
            skip_string(source)?;
            skip(source, if kind >= 21 { 2 * TIME_BYTES } else { TIME_BYTES })?;
            skip_counted(source, |source| skip(source, ID_BYTES))
        })?;
        match kind {
            downgrade::STREAM_WITH_NACKS => skip_counted(source, |source| skip(source, ID_BYTES)),
            _ => Ok(()),
        }
    })
}

/// Reads a count, then skips that many items.
pub(super) fn skip_counted<S: Source>(
    source: &mut S,
    mut skip_one: impl FnMut(&mut S) -> Result<(), RdbError>,
) -> Result<(), RdbError> {
    (0..read_length(source)?).try_for_each(|_| skip_one(source))
}

pub(super) fn skip_strings(source: &mut impl Source, count: u32) -> Result<(), RdbError> {
    (0..count).try_for_each(|_| skip_string(source))
}

pub(super) fn skip_lengths(source: &mut impl Source, count: u32) -> Result<(), RdbError> {
    (0..count).try_for_each(|_| read_length(source).map(drop))
}

pub(super) fn skip(source: &mut impl Source, len: u64) -> Result<(), RdbError> {
    bytes(source, len).map(drop)
}

/// Skips a module's serialized data.
pub(super) fn skip_module(source: &mut impl Source) -> Result<(), RdbError> {
    loop {
        match read_length(source)? {
            0 => return Ok(()),
            1 | 2 => skip_lengths(source, 1)?,
            3 => skip(source, size_of::<f32>() as u64)?,
            4 => skip(source, size_of::<f64>() as u64)?,
            5 => skip_string(source)?,
            _ => return Err(RdbError::Malformed),
        }
    }
}
