//! Creates the node's threads.

use std::thread::Builder;

use cairn_engine::script::STACK_BYTES;

/// Returns a thread builder with enough stack for scripts, which any thread that drives a replica
/// may run.
pub fn named(name: impl Into<String>) -> Builder {
    Builder::new().name(name.into()).stack_size(STACK_BYTES)
}
