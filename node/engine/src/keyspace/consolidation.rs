//! Applies the steps in which the leader merges an idle index's [segments](crate::index::runs).

use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::Outcome;
use crate::index::catalogue;
use crate::index::runs::PostingLists;
use crate::keyspace::WriteContext;

/// The most that a step copies: its output, and the path to a page of each input.
pub(crate) const STEP_COPY_BYTES: u64 = 512 << 10;

/// Performs one step. The argument is the index's name.
pub(crate) fn apply_step(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    // The index may have been dropped since this step was proposed.
    if let Ok((index, _)) = catalogue::find(&cx.store.view(), cx.db, &argv[1]) {
        cx.change_indexes(&[] as &[&[u8]], |store| {
            index.edit(store, |edit| PostingLists::of(&edit.tree()?)?.consolidate(edit))
        })?;
    }
    w.ok();
    Ok(())
}
