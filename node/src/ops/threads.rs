//! Creates the node's threads.

use std::thread::Builder;

use cairn_engine::script::STACK_BYTES;

/// A thread with enough stack to run scripts, which any thread that drives a replica may do.
pub fn named(name: impl Into<String>) -> Builder {
    Builder::new().name(name.into()).stack_size(STACK_BYTES)
}
