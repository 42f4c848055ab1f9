//! `_patch`: imports one piece of a large value, or of its changes, from another shard.

use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Patch, PatchHeader};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;

/// Appends an operation that applies `patch` to `key`. The reply is OK.
pub(crate) fn encode(out: &mut Vec<u8>, db: Db, key: &[u8], patch: Patch<'_>) {
    let words = [&b"_patch"[..], key, patch.header, patch.steps];
    encode_op(out, CommandId::InternalPatch, db.0, Argv::from(&words));
}

/// Returns the header of a `_patch` operation. Unlike the steps, it is too small to be staged.
pub(crate) fn header_of(op: &OpRef<'_>) -> Option<PatchHeader> {
    PatchHeader::decode(op.argv().get(2)?)
}

/// Applies a [`Patch`]. Syntax: `_PATCH key header steps`.
pub(super) fn patch(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    // Otherwise an incomplete value could be read, or could expire.
    if !cx.is_importing || !cx.store.supports(Rule::ValuePatches) {
        return Err(Failure::reply(
            "ERR the target shard is not ready to import large values; the migration will retry",
        ));
    }
    let key = cx.key(&argv[1]);
    if !cx.apply_patch(&key, Patch { header: &argv[2], steps: &argv[3] })? {
        return Err(Failure::reply(
            "ERR a patch does not match the target shard's copy of its key; the migration will retry",
        ));
    }
    w.ok();
    Ok(())
}
