//! Hashes: the reported encoding, and limits on fields.
//!
//! As in Redis, a hash starts as a `listpack` and permanently becomes a `hashtable` once it has
//! many fields or a long one. The actual storage is independent of that: see
//! [`members`](super::hashes_and_sets).

use cairn_protocol::resp::Argv;
use cairn_store::layout::pool::blob::KEY_MAX;
use cairn_store::{Encoding, StoreError};

use super::encoding_limits::ListpackLimit;
use super::hashes_and_sets::MembersEdit;
use crate::base::failure::{Failure, Outcome};

/// Rejects a name that exceeds the store's maximum key length.
pub(crate) fn check_name(what: &'static str, name: &[u8]) -> Outcome {
    if name.len() <= KEY_MAX {
        return Ok(());
    }
    let (len_bytes, max_bytes) = (name.len() as u64, KEY_MAX as u64);
    Err(Failure::Store(StoreError::TooLong { what, len_bytes, max_bytes }))
}

/// Returns whether these arguments alone force the `hashtable` encoding, even if the fields exist.
#[inline]
pub(crate) fn are_large(limit: ListpackLimit, fields_and_values: Argv<'_>) -> bool {
    (fields_and_values.len() / 2) as u64 > limit.entries
        || fields_and_values.iter().any(|text| limit.is_long(text))
}

/// Updates the reported encoding after a write.
#[inline]
pub(crate) fn update_encoding(limit: ListpackLimit, hash: &mut MembersEdit<'_, '_>, large: bool) {
    if large || hash.len() > limit.entries {
        hash.set_encoding(Encoding::Hashtable);
    }
}
