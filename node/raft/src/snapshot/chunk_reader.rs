//! The source of a pool's chunks, for full syncs in either direction and for backups.

use cairn_store::{Export, TransferError};

use crate::state_machine::Applier;

/// Reads a chunk of a pinned checkpoint one slab at a time, to keep the engine's lock hold times
/// short. Returns `None` after the last chunk.
///
/// # Errors
/// The pool is corrupt, or has been replaced.
pub fn read_chunk(
    export: &Export,
    group: &dyn Applier,
    number: u64,
) -> Result<Option<Vec<u8>>, TransferError> {
    let Some(mut chunk) = export.begin(number) else { return Ok(None) };
    while export.gather(&group.store(), &mut chunk)? {}
    export.seal(chunk).map(Some)
}
