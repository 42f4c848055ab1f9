//! Shared test helpers.

pub use cairn_protocol::seeds::seeds;
use cairn_store::check::check;
pub use cairn_store::log::crash_disk::Rng;
use cairn_store::persist::Mem;
use cairn_store::{Checkpointer, Store};
use std::sync::Arc;

/// Checkpoints an epoch, which must have changes.
#[track_caller]
pub fn checkpoint(store: &mut Store, checkpointer: &mut Checkpointer) {
    let sealed = store.seal().expect("something has changed");
    store.release(checkpointer.checkpoint(sealed).unwrap());
}

/// Checks every block of a pool, and returns their number.
#[track_caller]
pub fn assert_consistent(mem: &Arc<Mem>) -> u64 {
    let report = check(mem.clone(), true, &mut |_, _| {}).unwrap();
    assert!(report.is_clean(), "{report:?}");
    report.blocks
}
